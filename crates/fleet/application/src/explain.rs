//! Explains why a Subscription is scheduled to its clusters, and what would change that.
//!
//! It reruns the scheduler's decision on the hub's current state, and writes nothing.

use std::collections::BTreeMap;
use std::fmt::Display;

use std::sync::Arc;

use distribution::rollout;
use fleet_api::apps::{BASES, FEED_INVENTORIES, SUBSCRIPTIONS};
use fleet_api::base_state::BaseState;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use fleet_api::{annotations, labels, reasons};
use fleet_client::{Hub, Lister, sanitize};
use jiff::Timestamp;

use machinery::meta;
use placement::explain::{ClusterExplanation, examples, explain as rows};
use placement::reservations::{Reservations, Reserved};
use placement::{
    Cluster, ClusterKey, Config, Decision, FailOver, Fleet, Inventory, KeyInterner, Snapshot, Strategy,
    Subscription, UNDIVIDED_MESSAGE, Verdict, place, predict,
};
use serde_json::Value;

use crate::{Error, ErrorKind};

/// Why a Subscription cannot be explained.
#[derive(Debug, thiserror::Error)]
pub enum ExplainError {
    #[error("Subscription {name:?}: {reason}")]
    InvalidSubscription { name: String, reason: String },
    /// The scheduler's configuration lacks the profile that the Subscription names.
    #[error(
        "Subscription {name:?}: spec.schedulerName {scheduler_name:?} is not a profile of the default scheduler \
         configuration"
    )]
    UnknownProfile { name: String, scheduler_name: String },
}

impl ExplainError {
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::InvalidSubscription { .. } | Self::UnknownProfile { .. } => ErrorKind::Usage,
        }
    }
}

/// Why a Subscription is or is not scheduled to each cluster.
#[derive(Debug)]
pub struct Explanation {
    /// A row for each cluster that the scheduler considered.
    pub rows: Vec<ClusterExplanation>,
    /// The outcome and any other problems, one sentence per line.
    pub conclusion: String,
    pub subscription: Subscription,
    /// By cluster namespace.
    pub rollout_states: BTreeMap<String, RolloutState>,
    /// The number of clusters that the hub has.
    pub clusters: usize,
}

impl Explanation {
    /// Computes the decision that a scheduler with this configuration would make.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub cannot be read or the Subscription is invalid.
    pub async fn read(
        hub: &Hub,
        lister: &dyn Lister,
        object: &Value,
        config: &Config,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let (namespace, name) = (Some(meta::namespace(object)), meta::name(object));
        let inventory = hub
            .client
            .get_opt(&FEED_INVENTORIES, namespace, name)
            .await
            .map_err(Error::hub("cannot get its FeedInventory"))?;
        let members = lister
            .objects(&MANAGED_CLUSTERS, None, "")
            .await
            .map_err(Error::hub("cannot list the clusters"))?;
        let rollout_states = rollout_states(lister, object, &members).await?;

        let tenancy = fleet_client::teams::tenancy(lister).await?;
        let config = &config.clone().with_recorded_rules([object]);
        let subscription = config
            .subscription(object, &mut KeyInterner::default())
            .and_then(|it| it.confine(&tenancy))
            .map_err(|error| ExplainError::InvalidSubscription {
                name: name.to_owned(),
                reason: error.to_string(),
            })?;
        let profile =
            config
                .profile(&subscription.scheduler_name)
                .ok_or_else(|| ExplainError::UnknownProfile {
                    name: name.to_owned(),
                    scheduler_name: subscription.scheduler_name.clone(),
                })?;
        let clusters: Fleet = members.iter().filter_map(|it| config.cluster(it)).collect();
        let inventory = inventory.as_ref().map(Inventory::from_value);
        let mut snapshot = Snapshot {
            inventory: inventory.as_ref(),
            percentage_to_score: config.percentage_to_score,
            now: Some(now),
            fail_over: fail_over(object),
            ..Snapshot::new(&subscription, &clusters, profile)
        };
        let (mut predictions, mut reserved) = (BTreeMap::new(), Reserved::new());
        if let Some(inventory) = inventory
            .as_ref()
            .filter(|_| subscription.strategy == Strategy::DynamicDividing)
        {
            let (requests, asked) = (predict::requests(inventory), worth_predicting(&snapshot));
            reserved = reservations(lister, &clusters, now).await?;
            predictions = scheduler::predict(&hub.client, &profile.predictor, &requests, &asked).await;
        }
        (snapshot.predictions, snapshot.reserved) = (&predictions, &reserved);
        let placement = place(&snapshot);
        let rows = rows(&snapshot, &placement);
        let conclusion = [conclusion(object, &placement.decision)]
            .into_iter()
            .chain(placement.obstacles.iter().map(|it| format!("Note: {it}.")))
            .chain(content_problems(object))
            .collect::<Vec<_>>()
            .join("\n");
        Ok(Self {
            rows,
            conclusion,
            rollout_states,
            clusters: clusters.len(),
            subscription,
        })
    }

    /// Describes the scheduling strategy.
    pub fn strategy(&self) -> &'static str {
        strategy(self.subscription.strategy)
    }

    /// A cluster's share of the divided feeds, such as `3 of web`; `-` for none.
    pub fn share(&self, cluster: &ClusterKey) -> String {
        format_counts(&replicas(&self.subscription, cluster))
    }

    /// The wave of the cluster with this namespace, under a Rollout.
    pub fn wave(&self, namespace: &str) -> Option<&str> {
        self.rollout_states.get(namespace)?.wave.as_deref()
    }

    /// Why the cluster with this namespace lacks the newest content.
    pub fn waiting(&self, namespace: &str) -> Option<&str> {
        self.rollout_states.get(namespace)?.waiting.as_deref()
    }
}

/// Returns the clusters that a decision asks for their capacity or, if it needs none, those that it has chosen.
fn worth_predicting(snapshot: &Snapshot<'_>) -> Vec<Arc<Cluster>> {
    let placement = place(snapshot);
    let keys = if let Decision::Predict(keys) = placement.decision {
        keys
    } else {
        let is_chosen = |it: &Verdict| {
            matches!(
                it,
                Verdict::Feasible {
                    chosen: true,
                    kept_despite: None,
                    ..
                }
            )
        };
        placement
            .verdicts
            .iter()
            .filter(|it| is_chosen(it.1))
            .map(|it| it.0)
            .collect()
    };
    keys.into_iter()
        .filter_map(|key| snapshot.clusters.get_shared(key))
        .collect()
}

/// Returns the reservations of all Subscriptions, or none if the user may not list those.
async fn reservations(lister: &dyn Lister, clusters: &Fleet, now: Timestamp) -> Result<Reserved, Error> {
    let mut lists = Vec::new();
    for resource in [&SUBSCRIPTIONS, &FEED_INVENTORIES] {
        match lister.objects(resource, None, "").await {
            Err(error) if error.is_forbidden() => return Ok(Reserved::new()),
            listed => lists.push(listed.map_err(Error::hub("cannot list the other applications"))?),
        }
    }
    let inventories = BTreeMap::from_iter(lists[1].iter().map(|it| (meta::namespaced_name(it), it)));
    let mut reservations = Reservations::default();
    for object in lists[0].iter().filter(|it| !meta::is_deleting(it)) {
        if let Some(inventory) = inventories.get(&meta::namespaced_name(object))
            && let Ok(subscription) = Subscription::from_value(object)
        {
            reservations.observe((&subscription, &Inventory::from_value(inventory)), clusters, now);
        }
    }
    Ok(reservations.since(reservations.version(), now))
}

/// Returns whether the scheduler moves replicas away from clusters that are not ready, according to its condition.
fn fail_over(subscription: &Value) -> FailOver {
    let mut conditions = fleet_api::apps::Subscription::view(subscription)
        .status()
        .conditions()
        .iter();
    if conditions.any(|it| it["type"] == reasons::FAIL_OVER && it["reason"] == placement::outage::OFF) {
        FailOver::Off
    } else {
        FailOver::On
    }
}

/// A cluster's version and wave under a Rollout, and what it is waiting for.
#[derive(Debug, Default)]
pub struct RolloutState {
    /// The short form of its version.
    pub version: Option<String>,
    /// The revision of that version.
    pub revision: Option<fleet_api::revisions::Name>,
    pub wave: Option<String>,
    /// Why it lacks the newest content.
    pub waiting: Option<String>,
}

/// Returns the rollout state of each cluster, by cluster namespace.
async fn rollout_states(
    lister: &dyn Lister,
    subscription: &Value,
    members: &[Arc<Value>],
) -> Result<BTreeMap<String, RolloutState>, Error> {
    let selector = format!("{}={}", labels::SUBSCRIPTION_UID, meta::uid(subscription));
    let bases = lister.objects(&BASES, None, &selector).await;
    let bases = bases.map_err(Error::hub("cannot list its Bases"))?;
    let rollouts = match lister
        .objects(&ROLLOUTS, Some(meta::namespace(subscription)), "")
        .await
    {
        // The hub was installed by a version without the Rollout CRD.
        Err(error) if error.is_not_found() => Vec::new(),
        rollouts => rollouts.map_err(Error::hub("cannot list its Rollouts"))?,
    };
    let targets_subscription =
        |it: &Arc<Value>| Rollout::view(it).spec().subscription() == meta::name(subscription);
    let rollouts: Vec<Arc<Value>> = rollouts.into_iter().filter(targets_subscription).collect();
    let members: BTreeMap<(&str, &str), &Arc<Value>> = members
        .iter()
        .map(|it| ((meta::namespace(it), meta::name(it)), it))
        .collect();
    let member = |namespace: &str, name: &str| members.get(&(namespace, name)).map(|it| Arc::clone(it));
    let mut rollout_states: BTreeMap<String, RolloutState> = BTreeMap::new();
    for base in &bases {
        if let Some(version) = BaseState::of(base).version() {
            let state = rollout_states
                .entry(meta::namespace(base).to_owned())
                .or_default();
            state.version = Some(fleet_api::rollouts::short_version(version).to_owned());
            state.revision =
                rollout::active(&rollouts).and_then(|it| Rollout::view(it).status().revision_of(version));
        }
    }
    for (cluster_namespace, wave) in rollout::waves(&rollouts, subscription, &bases, &member) {
        rollout_states.entry(cluster_namespace).or_default().wave = Some(wave);
    }
    for base in &bases {
        let wave = rollout_states
            .get(meta::namespace(base))
            .and_then(|it| it.wave.as_deref());
        if let Some(waiting) = waiting(base, wave, rollout::active(&rollouts).map(|it| &**it)) {
            rollout_states
                .entry(meta::namespace(base).to_owned())
                .or_default()
                .waiting = Some(waiting);
        }
    }
    Ok(rollout_states)
}

/// Returns why a Base's cluster lacks the newest content.
fn waiting(base: &Value, wave: Option<&str>, rollout: Option<&Value>) -> Option<String> {
    let state = BaseState::of(base);
    if let Some(cause) = state.waiting_for().or(state.blocked()) {
        return Some(cause.to_owned());
    }
    let rollout = rollout.filter(|it| Rollout::view(it).status().target_version() != state.version())?;
    match Rollout::view(rollout).status().phase().known()? {
        RolloutPhase::Progressing => Some(format!("waiting for its turn in wave {}", wave?)),
        RolloutPhase::Paused => Some("waiting for the Rollout to be resumed".to_owned()),
        RolloutPhase::Complete
        | RolloutPhase::Failed
        | RolloutPhase::RollingBack
        | RolloutPhase::RolledBack => None,
    }
}

/// Describes a scheduling strategy.
pub fn strategy(strategy: Strategy) -> &'static str {
    match strategy {
        Strategy::Replication => "replicated",
        Strategy::StaticDividing => "divided by weight",
        Strategy::DynamicDividing => "divided by free capacity",
    }
}

/// Returns a cluster's number of replicas for each divided feed.
pub fn replicas<'a>(subscription: &'a Subscription, cluster: &ClusterKey) -> BTreeMap<&'a str, i64> {
    let bound = &subscription.bound;
    let divided = bound.replicas.values().map(Vec::len).max().unwrap_or(0);
    let Some(index) = bound
        .clusters
        .iter()
        .take(divided)
        .position(|key| **key == *cluster)
    else {
        return BTreeMap::new();
    };
    let entry = |(feed, list): (&'a String, &'a Vec<i64>)| Some((feed.as_str(), *list.get(index)?));
    bound.replicas.iter().filter_map(entry).collect()
}

/// Formats counts as `3 of web, 1 of api`.
pub fn format_counts(by_feed: &BTreeMap<impl AsRef<str>, impl Display>) -> String {
    let name = |feed: &str| feed.rsplit('/').next().unwrap_or(feed).to_owned();
    let text: Vec<String> = by_feed
        .iter()
        .map(|(feed, count)| format!("{count} of {}", name(feed.as_ref())))
        .collect();
    if text.is_empty() {
        "-".to_owned()
    } else {
        text.join(", ")
    }
}

/// Describes the outcome of a scheduling decision.
fn conclusion(object: &Value, decision: &Decision<'_>) -> String {
    if meta::is_deleting(object) {
        return "It is being deleted.".to_owned();
    }
    if fleet_api::change_set::is_frozen(object) {
        return "Its placement is frozen, without fail-over, while a change set is incomplete.".to_owned();
    }
    match decision {
        Decision::Bind {
            binding,
            unscheduled,
            is_undivided,
        } => {
            let mut text = if placement::status_patch(&object["status"], binding).is_some() {
                let names: Vec<String> = binding.clusters().iter().map(ToString::to_string).collect();
                format!("The scheduler is about to bind it to {}.", examples(&names))
            } else {
                "Nothing is about to change.".to_owned()
            };
            for (feed, count) in unscheduled {
                text.push_str(&format!(
                    " No cluster has capacity for {count} replica(s) of {feed}."
                ));
            }
            if *is_undivided {
                text.push_str(&format!(" But {UNDIVIDED_MESSAGE}."));
            }
            text
        }
        Decision::Predict(clusters) => format!(
            "The placement depends on the free capacity that {} cluster(s) report to the scheduler.",
            clusters.len()
        ),
        Decision::Unschedulable { error, kept } => {
            let bound = fleet_api::apps::Subscription::view(object)
                .status()
                .binding_clusters()
                .len();
            match kept.as_ref().map_or(bound, |kept| kept.clusters().len()) {
                0 => error.to_string(),
                left => format!("{error} The current binding to {left} cluster(s) is kept."),
            }
        }
        Decision::Failed(failure) => format!("It cannot be scheduled: {failure}."),
        Decision::Waiting(_) => {
            "The scheduler is waiting for its FeedInventory: check that every feed has a template.".to_owned()
        }
    }
}

/// Returns the problems of a Subscription's content, which are independent of its placement.
fn content_problems(object: &Value) -> Vec<String> {
    let frozen = meta::annotation(object, annotations::FROZEN_BY).filter(|sets| !sets.is_empty());
    let frozen = frozen.map(|sets| format!("Edits wait until these change sets are complete: {sets}."));
    let frozen = frozen.or(fleet_api::change_set::interrupted(object).map(|it| format!("Edits wait: {it}.")));
    let message = |kind: &str, status: &str| {
        let mut conditions = object["status"]["conditions"].as_array()?.iter();
        conditions.find(|it| it["type"] == kind && it["status"] == status)?["message"].as_str()
    };
    let unapplied = message(reasons::APPLIED, "False");
    let unavailable = message(reasons::AVAILABLE, "False").filter(|it| Some(*it) != unapplied);
    let lines = [
        ("Not applied", unapplied),
        ("Not available", unavailable),
        (
            "Overrides dropped because a path is missing",
            message(reasons::OVERRIDES_DROPPED, "True"),
        ),
        ("Warnings", message(reasons::WARNINGS, "True")),
        ("Drifted", message(reasons::DRIFTED, "True")),
        (
            "Invalid dependencies",
            message(reasons::INVALID_DEPENDENCIES, "True"),
        ),
    ];
    let lines = lines
        .into_iter()
        .filter_map(|(title, message)| Some(format!("{title}: {}", sanitize(message?))));
    frozen.into_iter().chain(lines).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn subscription() -> Value {
        json!({
            "metadata": {"namespace": "default", "name": "app"},
            "spec": {"subscribers": [{"clusterAffinity": {"matchLabels": {"a": "b"}}}]},
            "status": {"bindingClusters": ["ns/x"], "replicas": {"apps/v1/Deployment/shop/web": [3]}},
        })
    }

    #[test]
    fn reports_frozen_and_unapplied_content() {
        let mut object = subscription();
        assert_eq!(content_problems(&object), Vec::<String>::new());
        meta::set_annotation(&mut object, annotations::FROZEN_BY, "r9/2");
        let decision = Decision::Bind {
            binding: placement::Binding::default(),
            unscheduled: BTreeMap::new(),
            is_undivided: false,
        };
        assert!(conclusion(&subscription(), &decision).contains("about to bind"));
        assert!(conclusion(&object, &decision).contains("without fail-over"));
        object["status"]["conditions"] =
            json!([{"type": "Applied", "status": "False", "message": "1 of 2 cluster(s): no (a)"}]);
        let [frozen, unapplied] = &content_problems(&object)[..] else {
            panic!()
        };
        assert!(frozen.contains("r9/2"), "{frozen}");
        assert_eq!(unapplied, "Not applied: 1 of 2 cluster(s): no (a)");
    }

    #[test]
    fn reports_dropped_overrides_warnings_and_unavailable_objects() {
        let mut object = subscription();
        object["status"]["conditions"] = json!([
            {"type": "Available", "status": "False", "message": "a"},
            {"type": "OverridesDropped", "status": "True", "message": "b"},
            {"type": "Warnings", "status": "True", "message": "c"},
        ]);
        assert_eq!(
            content_problems(&object),
            [
                "Not available: a",
                "Overrides dropped because a path is missing: b",
                "Warnings: c"
            ]
        );
    }
}
