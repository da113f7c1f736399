//! The contract between `tombolo edge upgrade` and the controller that upgrades edge proxies.

use std::num::{NonZeroU64, NonZeroUsize};

use machinery::conditions::condition;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::keys::OFFLINE_READY_CONDITION;

/// The ConfigMap in the working namespace that holds a [`Request`] under each pool's name. The request is not part of
/// the NodePool, because whoever writes it runs a program as root on the nodes.
pub const CONFIG_MAP: &str = "tombolo-edge-upgrade";
/// A NodePool condition: the progress of its request.
pub const CONDITION: &str = "ProxyUpgraded";
/// On a Node: the image from which its proxy was upgraded.
pub const IMAGE_ANNOTATION: &str = "edge.tombolo.io/proxy-image";
/// On a Node: the [`reported_version`] of the proxy from that image.
pub const VERSION_ANNOTATION: &str = "edge.tombolo.io/proxy-version";
/// On a Node: `true` excludes it from upgrades.
pub const SKIP_LABEL: &str = "edge.tombolo.io/skip-proxy-upgrade";

/// Returns the version of the proxy that runs on a node. Every release begins its `OfflineReady` message with it.
pub fn reported_version(node: &Value) -> Option<&str> {
    let message = condition(node, OFFLINE_READY_CONDITION)?["message"].as_str()?;
    Some(message.strip_prefix("tombolo-edge ")?.split_once(',')?.0)
}

/// The proxy that a pool's nodes should run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    pub image: String,
    /// Counts the pool's requests. A new revision retries the nodes that failed.
    pub revision: u64,
    /// How many nodes are upgraded at a time, after the first.
    pub max_unavailable: NonZeroUsize,
    /// How long a node waits for the new proxy before it rolls back.
    pub rollback_after_seconds: NonZeroU64,
}

impl Request {
    /// Reads a pool's entry of the ConfigMap, if it has one.
    pub fn of_pool(config_map: &Value, pool: &str) -> Option<serde_json::Result<Self>> {
        config_map["data"][pool].as_str().map(serde_json::from_str)
    }

    /// How the condition's message begins once the controller has seen this request.
    pub fn message_prefix(&self) -> String {
        format!("{} (revision {}): ", self.image, self.revision)
    }
}

/// The reasons of the [`CONDITION`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// Another pool is being upgraded to the same image, or has failed.
    Waiting,
    Upgrading,
    /// Only nodes that are not ready remain.
    NodesOffline,
    Upgraded,
    UpgradeFailed,
}
