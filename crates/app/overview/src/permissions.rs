//! The commands that grant a member cluster's deployer the RBAC permissions that it reports as missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use machinery::{meta, names};
use serde_json::Value;

use crate::model::Problem;

/// The prefix of the missing flag in the agent's messages. It is followed by `-all` or ` GROUP/RESOURCE`, then a
/// backtick.
const MARKER: &str = "`tombolo join --allow";

/// Adds hints for the first bound cluster for which a cause reports a missing permission.
pub(crate) fn add_hints(problem: &mut Problem, bound: &[&Arc<Value>]) {
    let Some(cause) = problem.causes.iter().find(|it| it.contains(MARKER)) else {
        return;
    };
    let context = first_cluster(cause, bound).unwrap_or("CONTEXT");
    let command =
        |flags: &str| format!("tombolo join --print-rights {flags} | kubectl --context {context} apply -f -");
    let (all, narrow) = (command("--allow-all"), narrow_flags(cause).map(|it| command(&it)));
    problem.causes.push(
        "the agent lacks RBAC permissions: grant them in each of these clusters, with its kubectl context, and wait \
         for the agent to retry"
            .to_owned(),
    );
    problem.hint("Grant full permissions", all);
    if let Some(narrow) = narrow {
        problem.hint("Or only these (add the cluster's earlier --allow flags)", narrow);
    }
}

/// Returns the first cluster that a cause names. A cause ends with example clusters in parentheses.
fn first_cluster<'a>(cause: &'a str, bound: &[&Arc<Value>]) -> Option<&'a str> {
    let name = cause.rsplit_once('(')?.1.split([',', ')', ' ']).next()?;
    bound.iter().any(|it| meta::name(it) == name).then_some(name)
}

/// Returns the `--allow` flags that a cause suggests, or `None` if they would not suffice or a name is invalid.
fn narrow_flags(cause: &str) -> Option<String> {
    let mut flags = BTreeSet::new();
    for rest in cause.split(MARKER).skip(1) {
        let resource = rest.strip_prefix(' ')?.split_once('`')?.0;
        // To write a role or a binding, the deployer must also hold the permissions that it grants.
        let is_rbac = resource.starts_with("rbac.authorization.k8s.io/");
        if is_rbac
            || resource
                .split('/')
                .any(|it| names::is_dns1123_subdomain(it).is_err())
        {
            return None;
        }
        flags.insert(format!("--allow {resource}"));
    }
    Some(Vec::from_iter(flags).join(" "))
}
