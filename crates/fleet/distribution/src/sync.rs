//! Decides which component applies a Description's objects to a member. Only this module interprets the sync mode, and
//! both the agent and the hub use it, so they never both apply.

use std::fmt;

use fleet_api::clusters::{ManagedCluster, SyncMode};
use fleet_api::names;
use serde_json::Value;

/// The component that applies objects to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deployer {
    Agent,
    /// The controllers on the hub.
    Hub,
    /// Neither: the cluster is in `Push` mode, but the hub may not push.
    Blocked(PushBlocked),
}

/// Why the hub cannot push to a cluster in `Push` mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushBlocked {
    /// The agent has not yet reported whether the hub may push.
    NotReported,
    /// The agent does not allow the hub to push.
    Forbidden,
}

impl fmt::Display for PushBlocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotReported => {
                "the cluster's sync mode is Push, but its agent has not yet reported that the hub may push"
            }
            Self::Forbidden => {
                "the cluster's sync mode is Push, but its agent does not allow the hub to push: enable the \
                 agent's feature gate AppPusher, or set spec.syncMode to Pull"
            }
        })
    }
}

/// Returns the deployer for a sync mode. `app_pusher` is whether the agent allows the hub to push (its feature gate,
/// `status.appPusher`), or `None` until it has reported.
pub fn deployer(mode: SyncMode, app_pusher: Option<bool>) -> Deployer {
    match (mode, app_pusher) {
        (SyncMode::Push | SyncMode::Dual, Some(true)) => Deployer::Hub,
        (SyncMode::Pull, _) | (SyncMode::Dual, Some(false) | None) => Deployer::Agent,
        (SyncMode::Push, Some(false)) => Deployer::Blocked(PushBlocked::Forbidden),
        (SyncMode::Push, None) => Deployer::Blocked(PushBlocked::NotReported),
    }
}

/// Returns a ManagedCluster's sync mode, if it is valid.
pub fn mode(cluster: &Value) -> Option<SyncMode> {
    fleet_api::clusters::ManagedCluster::view(cluster)
        .spec()
        .sync_mode()
        .known()
}

/// Returns the deployer of a ManagedCluster, as the hub sees it.
pub fn deployer_of(cluster: &Value) -> Deployer {
    let app_pusher = ManagedCluster::view(cluster).status().app_pusher();
    deployer(mode(cluster).unwrap_or(SyncMode::Pull), app_pusher)
}

/// Returns whether the deployer of a ManagedCluster supports what Tombolo adds to Clusternet's API.
pub fn deploys_extensions(cluster: &Value) -> bool {
    deployer_of(cluster) == Deployer::Hub || ManagedCluster::view(cluster).has_extensions()
}

/// Returns whether the hub must prune obsolete objects although the agent applies. Clusternet's agent never prunes, and
/// Tombolo's identifies itself in `status.agentVersion`.
pub fn hub_prunes(cluster: &Value) -> bool {
    let agent = ManagedCluster::view(cluster)
        .status()
        .agent_version()
        .unwrap_or_default();
    deployer_of(cluster) == Deployer::Agent
        && !agent.is_empty()
        && !agent.starts_with(names::AGENT_VERSION_PREFIX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selects_the_deployer_for_each_sync_mode() {
        use Deployer::{Agent, Blocked, Hub};
        use PushBlocked::{Forbidden, NotReported};
        for (mode, pusher, expected) in [
            (json!("Pull"), json!(true), Agent),
            (json!("Pull"), json!(false), Agent),
            (json!("Pull"), json!(null), Agent),
            (json!("Push"), json!(true), Hub),
            (json!("Push"), json!(false), Blocked(Forbidden)),
            (json!("Push"), json!(null), Blocked(NotReported)),
            (json!("Dual"), json!(true), Hub),
            (json!("Dual"), json!(false), Agent),
            (json!("Dual"), json!(null), Agent),
            (json!(null), json!(true), Agent),
            (json!("push"), json!(true), Agent),
        ] {
            let cluster = json!({"spec": {"syncMode": mode}, "status": {"appPusher": pusher}});
            assert_eq!(deployer_of(&cluster), expected, "{cluster}");
        }
    }

    #[test]
    fn the_hub_prunes_for_clusternet_agents() {
        for (mode, agent, expected) in [
            ("Pull", "v0.18.0", true),
            ("Pull", "tombolo/0.7.0", false),
            ("Pull", "", false),
            ("Dual", "v0.18.0", true),
            ("Push", "v0.18.0", false),
        ] {
            let status = json!({"appPusher": mode == "Push", "agentVersion": agent});
            let cluster = json!({"spec": {"syncMode": mode}, "status": status});
            assert_eq!(hub_prunes(&cluster), expected, "{cluster}");
        }
    }
}
