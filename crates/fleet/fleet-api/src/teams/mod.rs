//! Team (`apps.tombolo.io/v1alpha1`), a kind that Clusternet does not have. A Team confines its members to some
//! namespaces in some clusters. [`Tenancy`] tells who owns a namespace on the hub.

mod tenancy;
mod types;

use machinery::{ApiResource, meta};
use serde_json::Value;

pub use self::tenancy::{Bounds, Owner, Tenancy};
pub use self::types::*;
use crate::rollouts::{GROUP, VERSION};

pub const TEAMS: ApiResource = ApiResource::cluster(GROUP, VERSION, "teams", "Team");
/// The label with a Team's name. On a Namespace it outlives the Team. On a Description or HelmRelease it makes the
/// deployer act as the Team's ServiceAccount.
pub const LABEL: &str = "apps.tombolo.io/team";
/// The label with a Team's name on the Description that creates its namespaces and RBAC objects in a member.
pub const SETUP_LABEL: &str = "apps.tombolo.io/team-setup";
/// On a Team: `true` disables the hub's checks, to verify that the members' RBAC confines the Team by itself.
pub const SKIP_HUB_CHECKS: &str = "apps.tombolo.io/unsafe-skip-hub-checks";
/// On a Team's Namespace in a member: `true` if its Pod Security level is the default, which a stricter one overrules.
pub const DEFAULT_POD_SECURITY: &str = "apps.tombolo.io/default-pod-security";
/// In `ManagedCluster.status.features`: the cluster was joined with `--teams`, and its agent supports that.
pub const FEATURE: &str = "teams";
/// The namespace in a member with the Teams' ServiceAccounts. Only `join --teams` creates it.
pub const ACCOUNTS_NAMESPACE: &str = "tombolo-teams";
/// In `ManagedCluster.status.features`: [`ADMINISTRATORS_GROUP`] has the deployer's permissions in the cluster.
pub const ADMINISTRATORS_FEATURE: &str = "administrators";
/// The group in a member of those who may act as the deployer. It lacks [`IDENTITY_PREFIX`], so no group on the hub is it.
pub const ADMINISTRATORS_GROUP: &str = "tombolo:administrators";
/// On [`ACCOUNTS_NAMESPACE`], once `join` has bound [`ADMINISTRATORS_GROUP`].
pub const ADMINISTRATORS_BOUND: &str = "tombolo.io/administrators-bound";
/// The prefix that the hub's users and groups have in a member.
pub const IDENTITY_PREFIX: &str = "tombolo:hub:";
/// The subresource in `proxies.clusternet.io` that forwards a request to a member under the caller's own identity.
/// kube-apiserver ends streams after a minute, unless the subresource is named `proxy`.
pub const AS_CALLER: &str = "members/proxy";
/// The subresource in `proxies.clusternet.io` that serves a Team's part of the hub's objects, read-only.
pub const VIEW: &str = "teams/proxy";

/// Returns the value of an object's [`LABEL`].
pub fn of(object: &Value) -> Option<&str> {
    meta::label(object, LABEL)
}

/// Returns the Team that a Description sets up in its member, if it is such a Description.
pub fn set_up_by(description: &Value) -> Option<&str> {
    meta::label(description, SETUP_LABEL)
}

/// Returns whether a ManagedCluster announces [`FEATURE`].
pub fn is_supported(cluster: &Value) -> bool {
    crate::clusters::ManagedCluster::view(cluster).has_feature(FEATURE)
}

/// Returns the user name of a Team's ServiceAccount in a member.
pub fn account_user(team: &str) -> String {
    format!("system:serviceaccount:{ACCOUNTS_NAMESPACE}:{team}")
}

/// Explains a member's RBAC error, if it is about a Team's ServiceAccount.
pub fn explain_denial(message: &str) -> Option<String> {
    let (_, rest) = message.split_once(&format!("\"{}", account_user("")))?;
    let (team, _) = rest.split_once('"')?;
    Some(format!(
        "Team {team:?} has only its memberRole, in its own namespaces and clusters"
    ))
}

/// Returns the group that keeps the Team's role in one namespace of a member, so that Helm releases can be uninstalled
/// after the Team is gone.
pub fn cleanup_group(namespace: &str) -> String {
    format!("tombolo:cleanup:{namespace}")
}
