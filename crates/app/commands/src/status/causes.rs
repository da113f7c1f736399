//! Collects the slow part of a snapshot: why pods fail, whether there is a revision to roll back to, and the hub's own
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::names::HUB_STATE_PATH;
use api::reasons::AVAILABLE;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use machinery::meta;
use overview::{FailingPod, HubState, Probe, Scope, Snapshot, condition};

use super::members;
use crate::{Hub, Objects, history, search_path};

/// The maximum number of unavailable Subscriptions whose history is read.
const MAX_HISTORIES: usize = 20;
/// How long search may take to find one object.
const SEARCH_DEADLINE: Duration = Duration::from_secs(10);

/// The feeds and Subscriptions that a snapshot shows as unavailable.
#[derive(Debug)]
pub struct UnavailableItems {
    probes: Vec<Probe>,
    subscriptions: Objects,
    covers_search: bool,
}

/// The results of inspecting [`UnavailableItems`] in members and histories.
#[derive(Debug, Clone, Default)]
pub struct Causes {
    pods: BTreeMap<Probe, Result<Option<FailingPod>, String>>,
    revertible: BTreeSet<String>,
    hub: HubState,
}

impl UnavailableItems {
    pub fn from_snapshot(snapshot: &Snapshot) -> Self {
        let probes = overview::probes(snapshot);
        let mut subscriptions = snapshot.subscriptions.clone();
        subscriptions.retain(|it| condition(it, AVAILABLE)["status"] == "False");
        subscriptions.sort_by_key(|it| !probes.iter().any(|probe| probe.subscription == meta::uid(it)));
        subscriptions.truncate(MAX_HISTORIES);
        Self {
            probes,
            subscriptions,
            covers_search: snapshot.scope != Scope::Subscriptions,
        }
    }

    /// Queries the members for pods, and reads the histories.
    pub async fn inspect(self, hub: &Hub) -> Causes {
        let probes = self.probes.into_iter().map(|probe| async move {
            let outcome = members::inspect(hub, &probe).await;
            (probe, outcome)
        });
        let pods = FuturesUnordered::from_iter(probes).collect().await;
        let mut revertible = BTreeSet::new();
        for subscription in self.subscriptions {
            // A user who may not read the history cannot roll back either.
            if history::can_undo(hub, &subscription).await.unwrap_or(false) {
                revertible.insert(meta::uid(&subscription).to_owned());
            }
        }
        // A hub on Kubernetes has no such path.
        let state = hub.client.get_path(HUB_STATE_PATH).await;
        let hub = HubState {
            is_disk_full: state.is_ok_and(|it| it["diskFull"] == true),
            search_error: if self.covers_search {
                search_error(hub).await
            } else {
                None
            },
        };
        Causes {
            pods,
            revertible,
            hub,
        }
    }
}

/// Returns the error with which search fails, unless it is not installed or the user may not use it. PediaClusters do
/// not show this, because their conditions stay unchanged while search is down.
async fn search_error(hub: &Hub) -> Option<String> {
    let path = search_path(&[("onlyMetadata", "true"), ("limit", "1")]);
    let Ok(response) = tokio::time::timeout(SEARCH_DEADLINE, hub.client.get_path(&path)).await else {
        return Some(format!(
            "no response within {}s: check its database",
            SEARCH_DEADLINE.as_secs()
        ));
    };
    Some(response.err()?.api().filter(|it| it.code >= 500)?.message.clone())
}

impl Causes {
    /// Completes a snapshot.
    pub fn add_to(self, snapshot: &mut Snapshot) {
        (snapshot.pods, snapshot.revertible, snapshot.hub) = (self.pods, self.revertible, self.hub);
    }
}
