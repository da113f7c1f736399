//! The commands that grant a member cluster's deployer the RBAC permissions that it reports as missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::cause::{Group, Remedy};
use machinery::{meta, names};
use serde_json::Value;

use super::model::Problem;

/// Adds hints for the first bound cluster for which a cause reports a missing permission.
pub(super) fn add_hints(problem: &mut Problem, groups: &[Group], bound: &[&Arc<Value>]) {
    let Some(group) = groups.iter().find(|it| remedies(it).any(Remedy::is_grant)) else {
        return;
    };
    let context = first_cluster(group, bound).unwrap_or("CONTEXT");
    let command =
        |flags: &str| format!("tombolo join --print-rights {flags} | kubectl --context {context} apply -f -");
    let (all, narrow) = (command("--allow-all"), narrow_flags(group).map(|it| command(&it)));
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

fn remedies(group: &Group) -> impl Iterator<Item = &Remedy> {
    group.causes.iter().filter_map(|it| it.remedy.as_ref())
}

/// Returns a group's first cluster, if it is bound and the group's line ends with its clusters.
fn first_cluster<'a>(group: &'a Group, bound: &[&Arc<Value>]) -> Option<&'a str> {
    let name = group
        .clusters
        .examples
        .first()
        .filter(|_| group.omitted == 0)?
        .as_str();
    bound.iter().any(|it| meta::name(it) == name).then_some(name)
}

/// Returns the `--allow` flags that a group suggests, or `None` if they would not suffice or a name is invalid.
fn narrow_flags(group: &Group) -> Option<String> {
    let mut resources = BTreeSet::<&String>::new();
    for remedy in remedies(group) {
        match remedy {
            Remedy::Allow(some) => resources.extend(some),
            Remedy::AllowAll => return None,
            Remedy::IgnoreFields | Remedy::Recreate => {}
        }
    }
    let flag = |resource: &String| {
        // To write a role or a binding, the deployer must also hold the permissions that it grants.
        let is_rbac = resource.starts_with("rbac.authorization.k8s.io/");
        let is_valid = resource
            .split('/')
            .all(|it| names::is_dns1123_subdomain(it).is_ok());
        (is_valid && !is_rbac).then(|| format!("--allow {resource}"))
    };
    let flags: Vec<String> = resources.into_iter().map(flag).collect::<Option<_>>()?;
    Some(flags.join(" "))
}
