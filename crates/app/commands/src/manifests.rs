//! `install`, `crds`, and the rights of a child.

use std::io::Write;

use api::install::{HubClusterOptions, MemberOptions, hub_cluster, member};
use serde_json::Value;

use crate::Error;

/// Prints objects as a YAML stream.
///
/// # Errors
/// [`Error::Output`].
pub fn print(out: &mut (dyn Write + Send), objects: &[Value]) -> Result<(), Error> {
    for object in objects {
        write!(out, "---\n{}", codec::yaml::to_string(object))?;
    }
    Ok(())
}

/// Prints everything that a real cluster needs for the products with options, for `kubectl apply --server-side -f -`.
///
/// # Errors
/// [`Error::Output`].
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
/// [`Error::Output`].
pub fn crds(out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &api::crds())
}

/// Prints the CRDs of search.
///
/// # Errors
/// [`Error::Output`].
pub fn search_crds(out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &search_api::crds())
}

/// Prints the namespace, identities and rights of an agent.
///
/// # Errors
/// [`Error::Output`].
pub fn print_rights(options: &MemberOptions, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &member(options))
}
