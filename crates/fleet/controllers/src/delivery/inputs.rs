//! The digest of what a Base was rendered from, and of the result. After a restart, a Base whose digest still matches is not rendered.
//!
//! It is recorded only with a write that the Base needs anyway, so one that is absent or stale merely costs a rendering.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use distribution::overrides::deferred::EffectiveOverrides;
use distribution::{Action, Feed, Plan};
use fleet_api::annotations::{HEALTH_CHECKS, INPUTS_DIGEST};
use fleet_api::base_state::BaseState;
use fleet_api::clusters::ManagedCluster;
use fleet_api::{apps, payloads};
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::Value;

use super::Delivery;
use super::rendering::compared_fields;
use crate::index::IndexKey;

/// Returns all that rendering reads of a ManagedCluster.
pub(super) fn of_cluster(cluster: &Value) -> impl Hash + PartialEq + use<'_> {
    let status = ManagedCluster::view(cluster).status();
    let is_outdated = ManagedCluster::view(cluster).has_outdated_agent();
    let deployer = std::mem::discriminant(&distribution::sync::deployer_of(cluster));
    (
        (
            &cluster["metadata"]["labels"],
            status.features().json(),
            is_outdated.then(|| meta::is_deleting(cluster)),
            status.served_apis().json(),
        ),
        (
            status.encryption_key(),
            status.k8s_version(),
            status.last_observed_time().is_some(),
            deployer,
        ),
    )
}

/// What an undivided Base with objects, but no charts or Jobs, is rendered from.
pub(super) struct Inputs<'a> {
    pub(super) subscription: &'a Value,
    /// See [`content_id`](super::status::content_id).
    pub(super) content: u64,
    pub(super) templates: &'a [(Feed, Option<Arc<Value>>)],
    pub(super) overrides: &'a EffectiveOverrides,
    pub(super) clusters: &'a [Arc<Value>],
}

/// Collects the bytes that values hash. Another compiler may produce others, which only causes a rendering.
#[derive(Default)]
struct Transcript(Vec<u8>);

impl Hasher for Transcript {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        clock::fnv1a(self.0.iter().copied())
    }
}

impl Delivery {
    /// It is keyed, because overrides may hold secrets that the readers of a Base could otherwise guess.
    fn inputs_digest(&self, inputs: &Inputs<'_>, base: &Value, description: &Value) -> String {
        let Inputs {
            subscription,
            content,
            overrides,
            clusters,
            ..
        } = *inputs;
        let mut transcript = Transcript::default();
        let state = Vec::from_iter(BaseState::of(base).rendered_annotations());
        let tenancy = self.tenancy();
        let health_checks = meta::annotation(subscription, HEALTH_CHECKS);
        let metadata = ["uid", "generation", "labels", "finalizers"].map(|it| &base["metadata"][it]);
        (env!("CARGO_PKG_VERSION"), &self.custom_kinds, tenancy).hash(&mut transcript);
        (
            meta::uid(subscription),
            health_checks,
            content,
            &overrides.globalizations,
            &overrides.localizations,
        )
            .hash(&mut transcript);
        Vec::from_iter(clusters.iter().map(|it| of_cluster(it))).hash(&mut transcript);
        (metadata, state, compared_fields(description)).hash(&mut transcript);
        self.sealer.digest(&transcript.0)
    }

    /// Returns whether rendering would write nothing.
    pub(super) fn is_unchanged(&self, inputs: &Inputs<'_>, base: &Value) -> bool {
        let stored = self.stored_descriptions_of(base);
        let (Some(recorded), [description]) = (BaseState::of(base).inputs_digest(), &stored[..]) else {
            return false;
        };
        let rows = self
            .indexes()
            .descriptions
            .find(&IndexKey::Uid(meta::uid(base).to_owned()));
        // A payload of several chunks does not pass, and is verified by rendering it.
        inputs.overrides.actions.is_empty()
            && inputs
                .templates
                .iter()
                .all(|it| it.1.as_deref().is_some_and(|it| !meta::is_deleting(it)))
            && recorded == self.inputs_digest(inputs, base, description)
            && rows
                .iter()
                .flat_map(|it| it.payloads())
                .all(|it| self.claim_payload(&payloads::name(it, 0), it))
    }

    /// Adds the digest to the plan's last patch of the Base, if it has one. `description` is as the plan will store it.
    pub(super) fn record_inputs(
        &self,
        inputs: &Inputs<'_>,
        base: &Value,
        description: &Value,
        plan: &mut Plan,
    ) {
        let (mut patched, mut last) = (Value::from_iter([("metadata", base["metadata"].clone())]), None);
        for action in &mut plan.actions {
            if let Action::Patch { resource, patch, .. } = action
                && *resource == apps::BASES
            {
                merge_patch(&mut patched, patch);
                last = Some(patch);
            }
        }
        if let Some(patch) = last.filter(|_| !apps::Description::view(description).is_helm()) {
            meta::set_annotation(
                patch,
                INPUTS_DIGEST,
                &self.inputs_digest(inputs, &patched, description),
            );
        }
    }
}
