//! The `crds` command, and the RBAC manifests of a member.

use std::io::Write;

use fleet_api::install::{MemberOptions, member};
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

/// Prints the fleet's CRDs.
///
/// # Errors
/// Returns [`Error::Output`] if writing fails.
pub fn crds(out: &mut (dyn Write + Send)) -> Result<(), Error> {
    print(out, &fleet_api::crds())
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
