//! The custom resource types and the API's well-known labels, annotations, finalizers, reasons and names.
//!
//! Each API group has a module ([`apps`], [`clusters`], [`mcs`], [`payloads`], [`proxies`], [`rollouts`]), and
//! [`kubernetes`] lists the built-in kinds that the roles use. [`crds`] returns the CRDs that [`generate_crds`]
//! generated from the types. This crate does no I/O and enforces no rule that a schema cannot express.

pub mod agent_cas;
pub mod annotations;
pub mod apps;
pub mod argocd;
pub mod attachments;
pub mod authors;
pub mod base_state;
pub mod cause;
pub mod change_set;
pub mod chart_archive;
pub mod chart_values;
pub mod chart_version;
pub mod clusters;
pub mod copies;
mod crd_spec;
pub mod data;
pub mod descriptions;
pub mod drops;
pub mod entry;
pub mod exported;
pub mod feed;
pub mod finalizers;
pub mod flux;
pub mod gates;
pub mod helm_values;
pub mod hooks;
pub mod index;
pub mod install;
pub mod kstatus;
pub mod kubernetes;
pub mod labels;
pub mod mcs;
pub mod names;
pub mod outline;
pub mod overrides;
mod patterns;
pub mod pause;
pub mod payloads;
pub mod pre_pull;
pub mod problems;
pub mod proxies;
pub mod reasons;
pub mod recovery;
pub mod releases;
pub mod resolver;
pub mod retention;
pub mod revisions;
pub mod rollouts;
pub mod roots;
pub mod run;
pub mod secret;
pub mod selectors;
pub mod settle;
pub mod shadow_url;
pub mod sources;
pub mod spec_hash;
pub mod stateful;
pub mod teams;
pub mod terms;
pub mod transitions;

pub use crd::view;
use serde_json::Value;

/// Returns whether an API group is Clusternet's or Tombolo's. Its objects live on the hub and are never templates.
pub fn is_own_group(group: &str) -> bool {
    group.ends_with(".clusternet.io") || group.ends_with(".tombolo.io")
}

/// Returns the CRDs of all fleet kinds.
pub fn crds() -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).expect("each line is a CRD");
    include_str!("crds.jsonl").lines().map(parse).collect()
}

/// Generates the CRDs from the types. This adds 5 MB of code, so the binary uses [`crds`] instead: `cargo xtask codegen
/// crds` stores the output, and a test checks that it is current.
pub fn generate_crds() -> Vec<Value> {
    [
        apps::CRD_SPECS,
        clusters::CRD_SPECS,
        mcs::CRD_SPECS,
        payloads::CRD_SPECS,
        rollouts::CRD_SPECS,
        teams::CRD_SPECS,
        overrides::CRD_SPECS,
        sources::CRD_SPECS,
        revisions::CRD_SPECS,
    ]
    .into_iter()
    .flatten()
    .map(|spec| {
        let mut crd = spec.crd();
        selectors::keep_nulls(&mut crd);
        crd
    })
    .collect()
}
