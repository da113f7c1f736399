//! The slow part of a snapshot: why pods fail, and whether there is a revision to roll back to.

use std::collections::{BTreeMap, BTreeSet};

use api::reasons::AVAILABLE;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use machinery::meta;
use overview::{FailingPod, Probe, Snapshot, condition};

use super::members;
use crate::{Hub, Objects, history};

/// For how many unavailable Subscriptions the history is read.
const MAX_HISTORIES: usize = 20;

/// What a snapshot shows to be unavailable.
#[derive(Debug)]
pub struct Suspects {
    probes: Vec<Probe>,
    subscriptions: Objects,
}

/// What members and histories say about [`Suspects`].
#[derive(Debug, Clone, Default)]
pub struct Causes {
    pods: BTreeMap<Probe, Result<Option<FailingPod>, String>>,
    revertible: BTreeSet<String>,
}

impl Suspects {
    /// Those of a snapshot.
    pub fn of(snapshot: &Snapshot) -> Self {
        let probes = overview::probes(snapshot);
        let mut subscriptions = snapshot.subscriptions.clone();
        subscriptions.retain(|it| condition(it, AVAILABLE)["status"] == "False");
        subscriptions.sort_by_key(|it| !probes.iter().any(|probe| probe.subscription == meta::uid(it)));
        subscriptions.truncate(MAX_HISTORIES);
        Self {
            probes,
            subscriptions,
        }
    }

    /// Asks the members about pods, and reads the histories.
    pub async fn inspect(self, hub: &Hub) -> Causes {
        let probes = self.probes.into_iter().map(|probe| async move {
            let outcome = members::inspect(hub, &probe).await;
            (probe, outcome)
        });
        let pods = FuturesUnordered::from_iter(probes).collect().await;
        let mut revertible = BTreeSet::new();
        for subscription in self.subscriptions {
            // Whoever may not read the history cannot roll back either.
            if history::can_undo(hub, &subscription).await.unwrap_or(false) {
                revertible.insert(meta::uid(&subscription).to_owned());
            }
        }
        Causes { pods, revertible }
    }
}

impl Causes {
    /// Completes a snapshot.
    pub fn add_to(self, snapshot: &mut Snapshot) {
        (snapshot.pods, snapshot.revertible) = (self.pods, self.revertible);
    }
}
