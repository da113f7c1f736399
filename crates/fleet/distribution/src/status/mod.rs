//! Aggregates the status of Descriptions into a Subscription's `status.aggregatedStatuses` and its conditions `Applied`
//! and `Available`.
//!
//! Objects are matched by UID labels, because long names do not fit in name labels. Unknown clusters and objects are
//! omitted from the details. A cluster that is not ready, has not reported on the latest edit, or lacks part of it is
//! neither applied nor available. The size of the status is bounded for any number of clusters and feeds; see
//! [`shorten`].

mod causes;
mod clusters;
mod deletion;
mod health;
mod health_checks;
pub mod jobs;
mod observed;
mod pools;
mod readiness;
mod report;
mod shorten;
mod stale;
pub mod template;

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::apps::Subscription;
use fleet_api::base_state::BaseState;
use fleet_api::cause::{Cause, Message, Reason};
use fleet_api::resolver;
use fleet_api::{apps, labels, reasons, revisions};
use jiff::Timestamp;
use machinery::json::items;
use machinery::{conditions, meta};
use serde_json::{Map, Value, json};

pub use self::causes::Causes;
pub use self::clusters::Clusters;
use self::clusters::{Group, State};
pub(crate) use self::deletion::foreign_finalizers;
pub use self::health_checks::{rules_naming, validate_health_checks};
pub use self::observed::observed_generation;
pub use self::report::unapplied;
use self::report::{ClusterReport, ReplicaNumbers};
pub(crate) use self::report::{FeedReport, Notices, parse_entry};
use self::shorten::{Detail, Entry};
pub use self::stale::mark_stale;
use crate::action::{Action, Next, Plan, Target};
use crate::feed::{self, Feed};
use crate::rows::{BaseRow, DescriptionRow};

/// The maximum size of a Subscription to write. etcd's default limit is 1.5 MiB, and the API server adds managed
/// fields.
const MAX_OBJECT_BYTES: usize = 1_400_000;

/// The conditions that are present only while they are `True`.
const NOTICES: [&str; 6] = [
    reasons::PRUNING,
    reasons::DRIFTED,
    reasons::INVALID_DEPENDENCIES,
    reasons::SHORTENED,
    reasons::OVERRIDES_DROPPED,
    reasons::WARNINGS,
];

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub subscription: &'a Value,
    /// The Descriptions that are labelled with the Subscription's UID.
    pub descriptions: &'a [Arc<DescriptionRow>],
    /// The Bases that are labelled with the Subscription's UID.
    pub bases: &'a [Arc<BaseRow>],
    /// Returns whether a Base has edits that are not in its Descriptions yet.
    pub is_outdated: &'a dyn Fn(&BaseRow) -> bool,
    /// Looks up a ManagedCluster by namespace and name.
    pub cluster: &'a dyn Fn(&str, &str) -> Option<Arc<Value>>,
    /// Looks up a feed's template.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    /// The Subscription's generation that the Descriptions belong to; see [`observed_generation`].
    pub generation: Option<i64>,
    /// `status.observedRevision`.
    pub revision: Option<u64>,
    /// See [`crate::ordering::dependencies::Graph::problem`].
    pub dependency_problem: Option<&'a str>,
    /// The transition time for conditions that change.
    pub now: Timestamp,
}

const AGGREGATED: &str = "aggregatedStatuses";

/// Replaces a cached Subscription's aggregated statuses with their JSON text, which takes a fraction of the memory.
/// [`plan`] only compares them.
pub fn compact(subscription: &mut Value) {
    let status = subscription.get_mut("status");
    if let Some(aggregated) = status.and_then(|it| it.get_mut(AGGREGATED)) {
        // Copied, because an allocator may not shrink in place.
        *aggregated = aggregated.to_string().as_str().into();
    }
}

/// Reconciles a Subscription's status.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let (subscription, status) = (view.subscription, &view.subscription["status"]);
    if meta::is_deleting(subscription) {
        return plan_deletion(view);
    }
    if !Subscription::view(view.subscription).status().is_scheduled() {
        plan.actions.extend(readiness::unscheduled(view));
        return plan;
    }
    // Agents report this on their Descriptions, which users rarely read.
    for message in missing_helm(view.descriptions) {
        plan.push(Action::warning(
            subscription,
            reasons::CHARTS_NOT_EXECUTED,
            message,
        ));
    }
    let aggregate = Aggregate::new(view);
    let mut conditions = aggregate.conditions_for(view);
    let generation = readiness::set(view, &mut conditions, aggregate.has_failed);
    let available = aggregate.available_revisions(view);
    let mut patch = Map::from_iter(
        [
            (AGGREGATED, aggregate.aggregated),
            ("completedReleases", json!(aggregate.completed)),
            ("conditions", json!(conditions)),
            ("observedGeneration", json!(generation)),
            ("observedRevision", json!(view.revision)),
        ]
        .map(|(field, value)| (field.to_owned(), value)),
    );
    patch.extend(available.map(|it| ("availableRevisions".to_owned(), json!(it))));
    let size = check_size(subscription, &patch);
    patch.retain(|field, value| match status[field].as_str() {
        Some(compacted) => value.to_string().as_str() != compacted,
        None => status[field] != *value,
    });
    if patch.is_empty() {
        return plan;
    }
    if let Err(message) = size {
        plan.push(Action::warning(
            subscription,
            reasons::FAILED_AGGREGATE_STATUS,
            message.clone(),
        ));
        plan.next = Next::Blocked(message);
        return plan;
    }
    let progressed = patch.contains_key("completedReleases");
    let dropped = |status: &Value| {
        let condition = health::condition(status, reasons::OVERRIDES_DROPPED)?;
        condition["message"].as_str().map(str::to_owned)
    };
    let patch = Value::Object(patch);
    let newly_dropped = dropped(&patch).filter(|note| Some(note) != dropped(status).as_ref());
    plan.push(status_patch(subscription, &patch));
    if let Some(note) = newly_dropped {
        plan.push(Action::warning(subscription, reasons::OVERRIDES_DROPPED, note));
    }
    if progressed {
        let note = format!(
            "{} of {} cluster(s) have everything available",
            aggregate.completed, aggregate.bound
        );
        plan.push(Action::routine(subscription, reasons::AGGREGATE_STATUS, note));
    }
    plan
}

/// The state of one feed in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedState {
    /// Why the feed is unavailable, or `None` if it is available. The feed's own state is a cause without an object.
    pub cause: Option<Message>,
    /// The ready and total replicas, if the feed is a workload.
    pub replicas: Option<(i64, i64)>,
    /// Whether the cluster is not meant to have it: it is an attachment, or in other directories only.
    pub is_absent: bool,
}

/// Returns the state of each of a Subscription's `feeds` in one cluster, by the same rules as [`plan`] but without
/// truncation. `descriptions` are the Subscription's in that cluster's namespace.
pub fn feed_states(
    subscription: &Value,
    feeds: &[Feed],
    cluster: &Arc<Value>,
    descriptions: &[Arc<Value>],
) -> Vec<FeedState> {
    let rows = Vec::from_iter(descriptions.iter().map(|it| DescriptionRow::new(it)));
    states_in(
        &Group::new(subscription, &State::new(cluster, &Vec::from_iter(&rows))),
        feeds,
    )
}

/// Returns `present` of the [`feed_states`] of each ManagedCluster with its Descriptions. Both are computed once for
/// clusters in the same state.
pub fn map_feed_states<T: Clone>(
    subscription: &Value,
    feeds: &[Feed],
    clusters: &[(&Value, &[Arc<Value>])],
    present: impl Fn(Vec<FeedState>) -> T,
) -> Vec<T> {
    let mut shared = crate::rows::Rows::default();
    let mut derive = |descriptions: &[Arc<Value>]| {
        Vec::from_iter(descriptions.iter().map(|it| shared.description(it, None)))
    };
    let rows = Vec::from_iter(clusters.iter().map(|it| derive(it.1)));
    let mut known = std::collections::HashMap::new();
    let presented = clusters.iter().zip(&rows).map(|((cluster, _), rows)| {
        let entry = known.entry(State::new(cluster, &Vec::from_iter(rows)));
        entry
            .or_insert_with_key(|state| present(states_in(&Group::new(subscription, state), feeds)))
            .clone()
    });
    presented.collect()
}

fn states_in(group: &Group<'_>, feeds: &[Feed]) -> Vec<FeedState> {
    let state = |row: FeedReport| {
        let ready = row.numbers.get("readyReplicas").copied().unwrap_or(0);
        let of_cluster = if row.is_unreported {
            &group.unapplied
        } else if row.is_refused {
            &group.report.refusal
        } else {
            &group.stale
        };
        FeedState {
            is_absent: row.is_absent,
            replicas: row.numbers.get("replicas").map(|all| (ready, *all)),
            cause: row.cause.map(|state| {
                of_cluster
                    .clone()
                    .unwrap_or_else(|| Reason::Unavailable(state).into())
            }),
        }
    };
    group.feed_reports(feeds).into_iter().map(state).collect()
}

/// Returns why the hub withholds a Subscription's edits from one cluster. The cluster's Descriptions do not show
/// that. `bases` are those in the cluster's namespace.
pub fn blocked(subscription: &Value, bases: &[Arc<Value>]) -> Option<Message> {
    bases
        .iter()
        .filter(|it| meta::label(it, labels::SUBSCRIPTION_UID) == Some(meta::uid(subscription)))
        .find_map(|it| BaseState::of(it).blocked_message())
}

/// Reports in `Applied` and `Available` what the deletion is waiting for.
fn plan_deletion(view: &View<'_>) -> Plan {
    let (subscription, mut plan) = (view.subscription, Plan::default());
    let Some(message) = deletion::waiting_message(view) else {
        return plan;
    };
    let current = &subscription["status"]["conditions"];
    let mut all = current.as_array().cloned().unwrap_or_default();
    for kind in [reasons::APPLIED, reasons::AVAILABLE] {
        let mut condition = causes::condition(kind, "False", reasons::DELETING, &message, view.now);
        condition["observedGeneration"] = json!(meta::generation(subscription));
        all = conditions::merge(&all, condition);
    }
    let cause = json!({"reason": reasons::DELETING, "message": message});
    fleet_api::kstatus::Health::Reconciling.set(&mut all, &cause, meta::generation(subscription), view.now);
    if current.as_array() != Some(&all) {
        plan.push(status_patch(subscription, &json!({"conditions": all})));
    }
    plan
}

/// Returns a status patch. The scheduler also writes conditions, so a patch with conditions has a resourceVersion
/// precondition.
fn status_patch(subscription: &Value, fields: &Value) -> Action {
    let mut patch = json!({"status": fields});
    if fields.get("conditions").is_some() && !meta::resource_version(subscription).is_empty() {
        patch["metadata"] = json!({"resourceVersion": meta::resource_version(subscription)});
    }
    Action::Patch {
        resource: apps::SUBSCRIPTIONS,
        target: Target::from_object(subscription),
        subresource: Some("status"),
        patch,
    }
}

/// Checks that the Subscription can be stored with these status fields. If not, the old status is kept.
fn check_size(subscription: &Value, fields: &Map<String, Value>) -> Result<(), String> {
    let mut updated = subscription.clone();
    for field in fields.keys() {
        updated["status"][field] = json!(0);
    }
    // Each value takes the place of a one-byte placeholder.
    let bytes = shorten::size(&updated) + fields.values().map(|it| shorten::size(it) - 1).sum::<usize>();
    if bytes <= MAX_OBJECT_BYTES {
        return Ok(());
    }
    Err(format!(
        "status not updated: the Subscription would have {bytes} bytes (limit {MAX_OBJECT_BYTES}); split its feeds \
         or clusters among several Subscriptions"
    ))
}

/// The status of all clusters combined.
#[derive(Default)]
struct Aggregate {
    /// `aggregatedStatuses`.
    aggregated: Value,
    /// A description of the omitted details, if any.
    shortened: Option<String>,
    /// The number of clusters in which everything is available.
    completed: usize,
    /// The number of the other clusters that are not ready or are paused.
    away: usize,
    /// The number of bound clusters.
    bound: usize,
    unapplied: Causes,
    unavailable: Causes,
    dropped: Causes,
    warnings: Causes,
    drift: Causes,
    pruning: Causes,
    /// Whether an object has failed in some cluster.
    has_failed: bool,
}

impl Aggregate {
    fn new(view: &View<'_>) -> Self {
        let (clusters, feeds) = (Clusters::new(view), Feed::all_from_spec(view.subscription));
        let mut aggregate = Self::default();
        aggregate.add_clusters(&clusters);
        let by_group = Vec::from_iter(clusters.groups.iter().map(|it| it.feed_reports(&feeds)));
        let mut entries = Vec::new();
        for (index, feed) in feeds.iter().enumerate() {
            let reports = Vec::from_iter(by_group.iter().map(|it| &it[index]));
            if !resolver::is_object(feed) || !reports.is_empty() && reports.iter().all(|it| it.is_absent) {
                continue;
            }
            aggregate.add_feed(view, &clusters, feed, &reports);
            let mut head = feed.to_value();
            head["feedStatusSummary"] = summary(&reports, &clusters.groups);
            let details = clusters.members.iter().map(|member| Detail {
                cluster: &member.cluster,
                report: reports[member.group],
            });
            entries.push(Entry {
                head,
                details: details.filter(|it| !it.report.is_absent).collect(),
            });
        }
        (aggregate.aggregated, aggregate.shortened) = shorten::fit(entries);
        let applied = clusters
            .groups
            .iter()
            .zip(&by_group)
            .filter(|it| it.0.unapplied.is_none());
        // A step that fails leaves the later ones unapplied.
        let current = clusters.groups.iter().filter(|it| it.stale.is_none());
        aggregate.has_failed = current
            .flat_map(|it| &it.report.descriptions)
            .any(|it| it.notices.has_failed_step);
        for (group, reports) in applied {
            aggregate.has_failed |= reports.iter().any(|it| it.has_failed);
            if reports.iter().all(FeedReport::is_available) {
                aggregate.completed += group.size;
            }
        }
        let is_away = |it: &&Group<'_>| {
            it.is_offline || it.unapplied.is_some() && it.descriptions.iter().any(|it| it.is_paused)
        };
        aggregate.away = clusters.groups.iter().filter(is_away).map(|it| it.size).sum();
        aggregate
    }

    /// Returns `availableRevisions`, if the newest revision has become one of them.
    fn available_revisions(&self, view: &View<'_>) -> Option<Vec<u64>> {
        let newest = revisions::Name::current(view.subscription)?.number;
        let known = Subscription::view(view.subscription)
            .status()
            .available_revisions();
        let mut all = Vec::from_iter(known.iter());
        let is_available = self.completed > 0 && self.completed + self.away >= self.bound;
        (is_available && view.revision == Some(newest) && !all.contains(&newest)).then(|| {
            all.push(newest);
            all.split_off(all.len().saturating_sub(crate::revision::MAX_REVISIONS))
        })
    }

    /// Counts the bound clusters and records their cluster-wide problems.
    fn add_clusters(&mut self, clusters: &Clusters<'_>) {
        self.bound = clusters.bound();
        for name in &clusters.unknown {
            self.unapplied.add_message(&Reason::ClusterUnknown.into(), name);
            self.unavailable.add_message(&Reason::ClusterUnknown.into(), name);
        }
        for member in &clusters.members {
            let (group, name) = (&clusters.groups[member.group], member.name);
            for message in group.unapplied.iter().chain(&group.held_failure) {
                self.unapplied.add_message(message, name);
                self.unavailable.add_message(message, name);
            }
            for notices in group.report.descriptions.iter().map(|it| &it.notices) {
                // The rest is delivered and runs, so availability and Rollouts do not wait for a dropped override.
                for message in &notices.dropped {
                    self.unapplied
                        .add_message(&Reason::Other(format!("dropped {message}")).into(), name);
                    self.dropped.add(message, name);
                }
                if let Some(objects) = &notices.pruning {
                    self.pruning.add(objects, name);
                }
                for warning in &notices.warnings {
                    self.warnings.add(warning, name);
                }
            }
            for drift in group
                .descriptions
                .iter()
                .filter_map(|it| it.notices.drift.as_ref())
            {
                self.drift.add(drift, name);
            }
        }
    }

    /// Records why a feed is unavailable. `reports` has one for each group.
    fn add_feed(&mut self, view: &View<'_>, clusters: &Clusters<'_>, feed: &Feed, reports: &[&FeedReport]) {
        let is_undelivered = reports.iter().any(|it| it.undelivered);
        let blocker = is_undelivered
            .then(|| feed::blocker(feed, (view.template)(feed).as_deref()))
            .flatten();
        let message = |(group, report): (&Group<'_>, &&FeedReport)| {
            if let Some(state) = group.last_failure(feed) {
                return Some(unavailable(feed, state));
            }
            let state = report.cause.as_ref().filter(|_| group.stale.is_none())?;
            let message = match &blocker {
                Some(blocker) if report.undelivered => Message::from(blocker.cause.clone()),
                Some(_) | None => unavailable(feed, state.clone()),
            };
            // The cluster's own cause already covers this, and a line per object would crowd it out.
            let covers = |cause: &Message| {
                report.is_unreported || report.is_refused || cause.to_string() == message.to_string()
            };
            (!group.unapplied.as_ref().is_some_and(covers)).then_some(message)
        };
        let messages = Vec::from_iter(clusters.groups.iter().zip(reports).map(message));
        for member in &clusters.members {
            if let Some(message) = &messages[member.group] {
                if reports[member.group].undelivered {
                    self.unapplied.add_message(message, member.name);
                }
                self.unavailable.add_message(message, member.name);
            }
        }
    }

    /// Returns the Subscription's conditions, with this controller's updated and all others unchanged.
    fn conditions_for(&self, view: &View<'_>) -> Vec<Value> {
        let (status, generation, now) = (&view.subscription["status"], view.generation, view.now);
        let (applied, available) = (
            ("NotApplied", "have everything applied"),
            (reasons::NOT_AVAILABLE, "have everything available"),
        );
        let mut own = vec![
            self.unapplied
                .condition(reasons::APPLIED, applied, self.bound, now),
            self.unavailable
                .condition(reasons::AVAILABLE, available, self.bound, now),
        ];
        if let Some(generation) = generation {
            for condition in &mut own {
                condition["observedGeneration"] = json!(generation);
            }
        }
        let shortened = self.shortened.as_ref();
        own.extend(
            shortened.map(|details| causes::condition(reasons::SHORTENED, "True", "TooLarge", details, now)),
        );
        own.extend(
            self.dropped
                .notice(reasons::OVERRIDES_DROPPED, "MissingPath", self.bound, now),
        );
        own.extend(
            self.warnings
                .notice(reasons::WARNINGS, "ServerWarnings", self.bound, now),
        );
        own.extend(
            self.drift
                .notice(reasons::DRIFTED, "ReleaseChanged", self.bound, now),
        );
        own.extend(
            view.dependency_problem
                .map(|it| causes::condition(reasons::INVALID_DEPENDENCIES, "True", "Unsatisfiable", it, now)),
        );
        own.extend(
            self.pruning
                .notice(reasons::PRUNING, reasons::PRUNING, self.bound, now),
        );
        let is_cleared = |kind: &Value| {
            NOTICES.iter().any(|notice| kind == notice) && own.iter().all(|it| it["type"] != *kind)
        };
        let current = items(&status["conditions"]);
        let current: Vec<Value> = current.filter(|it| !is_cleared(&it["type"])).cloned().collect();
        own.into_iter()
            .fold(current, |all, condition| conditions::merge(&all, condition))
    }
}

/// Returns the first feed that is unavailable according to a cluster's Descriptions, and why.
pub(crate) fn first_unavailable(descriptions: &[Arc<DescriptionRow>], feeds: &[Feed]) -> Option<String> {
    let report = ClusterReport::new(descriptions.iter().map(|it| &*it.state));
    let object_count = object_count(feeds);
    let message = |feed: &Feed| {
        report
            .feed_report(feed, object_count)
            .cause
            .map(|state| unavailable(feed, state).to_string())
    };
    feeds.iter().find_map(message)
}

/// Why an object is unavailable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unavailable {
    pub feed: Feed,
    /// A predicate, such as `has 1 of 2 replicas ready`.
    pub state: String,
    /// Whether the object's controller has given up.
    pub has_failed: bool,
}

/// Returns the objects in a Description's status that are unavailable.
pub fn unavailable_objects(description: &Value) -> Vec<Unavailable> {
    let row = DescriptionRow::new(description);
    let judge = |feed: Feed| {
        let mut report = row.state.object(&feed)?.report.clone();
        report.require_replicas(|| row.state.required_replicas(&feed));
        Some(Unavailable {
            feed,
            state: report.cause?,
            has_failed: report.has_failed,
        })
    };
    let entries = apps::Description::view(description)
        .status()
        .manifest_statuses()
        .iter();
    entries.map(|it| it.feed()).filter_map(judge).collect()
}

/// Returns the message for a feed that is in an unhealthy `state`.
fn unavailable(feed: &Feed, state: String) -> Message {
    Cause::about(feed.clone(), Reason::Unavailable(state)).into()
}

/// Returns the number of feeds that are neither charts nor attachments.
fn object_count(feeds: &[Feed]) -> usize {
    feeds
        .iter()
        .filter(|it| !it.is_chart() && resolver::is_object(it))
        .count()
}

/// Returns the distinct messages of deployers that have no `helm` binary.
fn missing_helm(descriptions: &[Arc<DescriptionRow>]) -> BTreeSet<&str> {
    let affected = descriptions.iter().filter(|it| it.state.notices.lacks_helm);
    affected.filter_map(|it| it.state.reason.as_deref()).collect()
}

/// Sums the replica counts and takes the newest generation. A feed is available if it is available in every cluster.
fn summary(reports: &[&FeedReport], groups: &[Group<'_>]) -> Value {
    let mut numbers = ReplicaNumbers::new();
    for (report, group) in reports.iter().zip(groups) {
        for (field, n) in &report.numbers {
            let total = numbers.entry(field).or_insert(0);
            *total = if *field == "observedGeneration" {
                (*total).max(*n)
            } else {
                total.saturating_add(n.saturating_mul(group.size.try_into().unwrap_or(i64::MAX)))
            };
        }
    }
    json!({"available": !reports.is_empty() && reports.iter().all(|it| it.is_available()), "replicaStatus": numbers})
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
