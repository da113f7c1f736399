//! Tracks whether the mirror has all that the node's pods have read.
//!
//! A client reads some objects only when it starts. If the mirror loses them, or did not exist yet, the client runs on, but
//! would not start again offline. So each loss records the containers that run at that time, and a pod that uses the API is
//! incomplete until they are replaced.

use std::collections::BTreeSet;

use machinery::json::{items, text};
use machinery::meta;
use serde_json::Value;

use super::Proxy;
use super::identity::SERVICE_ACCOUNT_PREFIX;

/// The cache key of the IDs of the containers that ran during a loss, one per line.
const INCOMPLETE_KEY: &str = "incomplete-containers";

/// The cache key that marks a service account as a client of this proxy.
fn client_key(principal: &str) -> String {
    format!("client/{principal}")
}

fn principal_of(pod: &Value) -> String {
    let account = text(&pod["spec"]["serviceAccountName"]);
    format!("{SERVICE_ACCOUNT_PREFIX}{}:{account}", meta::namespace(pod))
}

fn running_containers(pod: &Value) -> impl Iterator<Item = &str> {
    let statuses =
        items(&pod["status"]["containerStatuses"]).chain(items(&pod["status"]["initContainerStatuses"]));
    let running = statuses.filter(|status| status["state"]["running"].is_object());
    running.filter_map(|status| status["containerID"].as_str())
}

impl Proxy {
    fn parsed_pods(&self) -> impl Iterator<Item = Value> {
        let pods = self.node_pods().into_iter().flatten();
        pods.map(|pod| serde_json::from_slice(&pod.bytes).unwrap_or_default())
    }

    fn incomplete_containers(&self) -> BTreeSet<String> {
        let stored = self.mirror.cache_get(INCOMPLETE_KEY).unwrap_or_default();
        String::from_utf8_lossy(&stored)
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// The users that the node's pods run as.
    pub(super) fn pod_principals(&self) -> BTreeSet<String> {
        self.parsed_pods().map(|pod| principal_of(&pod)).collect()
    }

    pub(super) fn record_client(&self, principal: &str) {
        if principal.starts_with(SERVICE_ACCOUNT_PREFIX) {
            self.mirror.cache_put(&client_key(principal), b"seen");
        }
    }

    /// Records that the mirror lacks something that the selected principals have read.
    pub(super) fn record_loss(&self, is_affected: impl Fn(&str) -> bool) {
        let (earlier, mut containers) = (self.incomplete_containers(), Vec::new());
        for pod in self.parsed_pods() {
            let is_affected = is_affected(&principal_of(&pod));
            let incomplete = running_containers(&pod).filter(|id| is_affected || earlier.contains(*id));
            containers.extend(incomplete.map(str::to_owned));
        }
        if !containers.is_empty() {
            self.mirror
                .cache_put(INCOMPLETE_KEY, containers.join("\n").as_bytes());
        }
    }

    /// The pods, as `NAMESPACE/POD`, that use the API and have run since before a loss.
    pub fn incomplete_clients(&self) -> Vec<String> {
        let containers = self.incomplete_containers();
        let incomplete = self.parsed_pods().filter(|pod| {
            running_containers(pod).any(|id| containers.contains(id))
                && self.mirror.cache_get(&client_key(&principal_of(pod))).is_some()
        });
        let name = |pod: Value| format!("{}/{}", meta::namespace(&pod), meta::name(&pod));
        incomplete.map(name).collect()
    }
}
