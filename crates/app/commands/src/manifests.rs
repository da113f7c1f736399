//! The `install` and `crds` commands, and the RBAC manifests of a member.

use std::io::Write;

use api::install::{HubClusterOptions, MemberOptions, hub_cluster, member};
use serde_json::Value;

use crate::Error;

/// Prints objects as a YAML stream.
///
/// # Errors
/// Returns [`Error::Output`] if writing fails.
pub fn print(out: &mut (dyn Write + Send), objects: &[Value]) -> Result<(), Error> {
    for object in objects {
        write!(out, "---\n{}", codec::yaml::to_string(object))?;
    }
    Ok(())
}

/// Prints the manifests of each component whose options are given, for `kubectl apply --server-side -f -`.
///
/// # Errors
/// Returns [`Error::Output`] if writing fails.
pub fn install(
    fleet: Option<&HubClusterOptions>,
    search: Option<&search_api::install::Options>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    print(out, &fleet.map(hub_cluster).unwrap_or_default())?;
    print(
        out,
        &search.map(search_api::install::manifests).unwrap_or_default(),
    )
}

/// Prints the fleet's CRDs.
///
/// # Errors
/// Returns [`Error::Output`] if writing fails.
pub fn crds(out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &api::crds())
}

/// Prints the CRDs of search.
///
/// # Errors
/// Returns [`Error::Output`] if writing fails.
pub fn search_crds(out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &search_api::crds())
}

/// Prints the namespace, ServiceAccounts and RBAC permissions of an agent.
///
/// # Errors
/// Returns [`Error::Output`] if writing fails.
pub fn print_rbac(options: &MemberOptions, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &member(options))
}
