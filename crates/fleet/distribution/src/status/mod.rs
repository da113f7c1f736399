//! Aggregates the status of Descriptions into a Subscription's `status.aggregatedStatuses` and its conditions `Applied`
//! and `Available`.
//!
//! Objects are matched by UID labels, because long names do not fit in name labels. Unknown clusters and objects are
//! omitted from the details. A cluster that is not ready, has not reported on the latest edit, or lacks part of it is
//! neither applied nor available. The size of the status is bounded for any number of clusters and feeds; see
//! [`shorten`].

mod causes;
mod deletion;
mod health;
mod health_checks;
mod observed;
mod readiness;
mod report;
mod shorten;
mod stale;
pub mod template;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::{Description, Subscription};
use fleet_api::cause::{Cause, Reason};
use fleet_api::{annotations, apps, change_set, labels, reasons};
use jiff::Timestamp;
use machinery::json::{items, text};
use machinery::{conditions, meta};
use serde_json::{Map, Value, json};

pub use self::causes::Causes;
pub use self::health_checks::validate_health_checks;
pub use self::observed::observed_generation;
pub use self::report::unapplied;
use self::report::{ClusterReport, FeedReport, ReplicaNumbers};
use self::shorten::{Detail, Entry};
pub use self::stale::mark_stale;
use crate::action::{Action, Next, Plan, Target};
use crate::dividing::moves::{self, ReplicaCounts};
use crate::feed::{self, Feed};

/// The maximum size of a Subscription to write. etcd's default limit is 1.5 MiB, and the API server adds managed
/// fields.
const MAX_OBJECT_BYTES: usize = 1_400_000;

/// The conditions that are present only while they are `True`.
const NOTICES: [&str; 5] = [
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
    pub descriptions: &'a [Arc<ReplicaCounts>],
    /// The Bases that are labelled with the Subscription's UID.
    pub bases: &'a [Arc<Value>],
    /// Returns whether a Base has edits that are not in its Descriptions yet.
    pub is_outdated: &'a dyn Fn(&Value) -> bool,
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedState {
    /// Why the feed is unavailable, or `None` if it is available.
    pub cause: Option<String>,
    /// The ready and total replicas, if the feed is a workload.
    pub replicas: Option<(i64, i64)>,
}

/// Returns the state of each of a Subscription's `feeds` in one cluster, by the same rules as [`plan`] but without
/// truncation. `descriptions` are the Subscription's in that cluster's namespace.
pub fn feed_states(
    subscription: &Value,
    feeds: &[Feed],
    cluster: &Arc<Value>,
    descriptions: &[Arc<Value>],
) -> Vec<FeedState> {
    let view = View {
        subscription,
        descriptions: &[],
        bases: &[],
        dependency_problem: None,
        is_outdated: &|_| false,
        cluster: &|_, _| None,
        template: &|_| None,
        generation: None,
        revision: None,
        now: Timestamp::UNIX_EPOCH,
    };
    let counts: Vec<ReplicaCounts> = descriptions.iter().map(ReplicaCounts::new).collect();
    let member = Member::new(&view, cluster.clone(), &[], counts.iter().collect(), None);
    let state = |row: FeedReport| {
        let ready = row.numbers.get("readyReplicas").copied().unwrap_or(0);
        FeedState {
            replicas: row.numbers.get("replicas").map(|all| (ready, *all)),
            cause: member
                .unapplied
                .clone()
                .filter(|_| row.is_unreported)
                .or(row.cause),
        }
    };
    member.rows(feeds).into_iter().map(state).collect()
}

/// Returns why the hub withholds a Subscription's edits from one cluster. The cluster's Descriptions do not show
/// that. `bases` are those in the cluster's namespace.
pub fn blocked<'a>(subscription: &Value, bases: &'a [Arc<Value>]) -> Option<&'a str> {
    bases
        .iter()
        .filter(|it| meta::label(it, labels::SUBSCRIPTION_UID) == Some(meta::uid(subscription)))
        .find_map(|it| meta::annotation(it, annotations::BLOCKED))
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

/// One bound cluster.
struct Member<'a> {
    cluster: Arc<Value>,
    counts: Vec<&'a ReplicaCounts>,
    report: ClusterReport,
    is_offline: bool,
    /// Why the cluster's report does not count: it is not ready or lacks the latest edit.
    stale: Option<String>,
    /// Why not everything is applied in the cluster.
    unapplied: Option<String>,
}

impl<'a> Member<'a> {
    fn new(
        view: &View<'_>,
        cluster: Arc<Value>,
        bases: &[&Arc<Value>],
        counts: Vec<&'a ReplicaCounts>,
        only: Option<&Feed>,
    ) -> Self {
        let descriptions: Vec<&Arc<Value>> = counts.iter().map(|it| it.description()).collect();
        let report = ClusterReport::from_descriptions(&descriptions, only);
        // A cluster without a heartbeat yet becomes `Unknown` after its grace period.
        let ready =
            health::condition(&cluster["status"], reasons::READY).and_then(|it| it["status"].as_str());
        let stale = if let Some(ready) = ready.filter(|ready| *ready != "True") {
            Some(Reason::ClusterNotReady(ready.to_owned()).to_string())
        } else if change_set::is_frozen(view.subscription) {
            let message = change_set::interrupted(view.subscription);
            Some(message.map_or_else(|| Reason::ChangeSetIncomplete.to_string(), str::to_owned))
        } else {
            let is_outdated = report.is_outdated || bases.iter().any(|base| (view.is_outdated)(base));
            is_outdated.then(|| Reason::Outdated.to_string())
        };
        let blocked = bases.iter().find_map(|base| {
            let gate = meta::annotation(base, annotations::WAITING_FOR).filter(|_| descriptions.is_empty());
            meta::annotation(base, annotations::BLOCKED).or(gate)
        });
        let unapplied = blocked.or(stale.as_deref()).or(report.unapplied.as_deref());
        Self {
            unapplied: unapplied.map(str::to_owned),
            is_offline: ready.is_some_and(|it| it != "True"),
            cluster,
            counts,
            report,
            stale,
        }
    }

    fn row(&self, feed: &Feed, object_count: usize) -> FeedReport {
        let mut row = self.report.feed_report(feed, object_count);
        if self.stale.is_some() {
            row.cause.clone_from(&self.stale);
            row.is_unreported = false;
        }
        row.require_replicas(feed, &self.counts);
        row
    }

    /// Returns the status of each feed, with refused updates.
    fn rows(&self, feeds: &[Feed]) -> Vec<FeedReport> {
        let object_count = object_count(feeds);
        let mut rows = Vec::from_iter(feeds.iter().map(|it| self.row(it, object_count)));
        self.report.mark_refused(feeds, &mut rows);
        rows
    }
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
    /// The number of bound clusters.
    bound: usize,
    unapplied: Causes,
    unavailable: Causes,
    dropped: Causes,
    warnings: Causes,
    drift: Causes,
    /// Whether an object has failed in some cluster.
    has_failed: bool,
}

impl Aggregate {
    fn new(view: &View<'_>) -> Self {
        let mut aggregate = Self::default();
        let members = aggregate.add_clusters(view, None);
        let mut completed: Vec<bool> = members.iter().map(|it| it.unapplied.is_none()).collect();
        let mut entries = Vec::new();
        let feeds = Feed::all_from_spec(view.subscription);
        let mut by_member = Vec::from_iter(members.iter().map(|it| it.rows(&feeds).into_iter()));
        for feed in feeds {
            let rows: Vec<FeedReport> = by_member.iter_mut().filter_map(Iterator::next).collect();
            let blocker = if rows.iter().any(|row| row.undelivered) {
                feed::blocker(&feed, (view.template)(&feed).as_deref())
            } else {
                None
            };
            for ((completed, row), member) in completed.iter_mut().zip(&rows).zip(&members) {
                *completed &= row.is_available();
                aggregate.has_failed |= row.has_failed && member.unapplied.is_none();
                let Some(state) = row.cause.as_ref().filter(|_| member.stale.is_none()) else {
                    continue;
                };
                let message = match &blocker {
                    Some(blocker) if row.undelivered => blocker.note.clone(),
                    Some(_) | None => unavailable(&feed, state.clone()),
                };
                // The cluster's own cause already covers this, and a line per object would crowd it out.
                if member
                    .unapplied
                    .as_ref()
                    .is_some_and(|cause| row.is_unreported || row.is_refused || *cause == message)
                {
                    continue;
                }
                if row.undelivered {
                    aggregate.unapplied.add(&message, meta::name(&member.cluster));
                }
                aggregate.unavailable.add(&message, meta::name(&member.cluster));
            }
            let mut head = feed.to_value();
            head["feedStatusSummary"] = summary(&rows);
            let details = members.iter().zip(rows).map(|(member, row)| Detail {
                cluster: &member.cluster,
                report: row,
            });
            entries.push(Entry {
                head,
                details: details.collect(),
            });
        }
        (aggregate.aggregated, aggregate.shortened) = shorten::fit(entries);
        aggregate.completed = completed.into_iter().filter(|completed| *completed).count();
        aggregate
    }

    /// Counts the bound clusters and records their cluster-wide problems. Returns the clusters that exist, with the
    /// status of `only` that feed if it is given.
    fn add_clusters<'a>(&mut self, view: &View<'a>, only: Option<&Feed>) -> Vec<Member<'a>> {
        let counts = moves::by_namespace(view.descriptions);
        let mut bases: BTreeMap<&str, Vec<&Arc<Value>>> = BTreeMap::new();
        for base in view.bases {
            bases.entry(meta::namespace(base)).or_default().push(base);
        }

        let mut members = Vec::new();
        for (namespace, name) in Subscription::view(view.subscription).status().bound_clusters() {
            self.bound += 1;
            let Some(cluster) = (view.cluster)(namespace, name) else {
                self.unapplied.add(&Reason::ClusterUnknown, name);
                self.unavailable.add(&Reason::ClusterUnknown, name);
                continue;
            };
            let (bases, counts) = (bases.get(namespace), counts.get(namespace).cloned());
            let member = Member::new(
                view,
                cluster,
                bases.map_or(&[], |own| own),
                counts.unwrap_or_default(),
                only,
            );
            if let Some(message) = &member.unapplied {
                self.unapplied.add(message, name);
                self.unavailable.add(message, name);
            }
            // The rest is delivered and runs, so availability and Rollouts do not wait for a dropped override.
            for message in &member.report.dropped {
                self.unapplied.add(&format!("dropped {message}"), name);
                self.dropped.add(message, name);
            }
            for warning in &member.report.warnings {
                self.warnings.add(warning, name);
            }
            for counts in &member.counts {
                if let Some(drift) =
                    health::with_status(&counts.description()["status"], reasons::DRIFTED, "True")
                {
                    self.drift.add(text(&drift["message"]), name);
                }
            }
            members.push(member);
        }
        members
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
pub(crate) fn first_unavailable(descriptions: &[Arc<Value>], feeds: &[Feed]) -> Option<String> {
    let own: Vec<&Arc<Value>> = descriptions.iter().collect();
    let report = ClusterReport::from_descriptions(&own, None);
    let object_count = object_count(feeds);
    let message = |feed: &Feed| {
        report
            .feed_report(feed, object_count)
            .cause
            .map(|state| unavailable(feed, state))
    };
    feeds.iter().find_map(message)
}

/// Returns the message for a feed that is in an unhealthy `state`.
fn unavailable(feed: &Feed, state: String) -> String {
    Cause::about(feed.clone(), Reason::Unavailable(state)).to_string()
}

/// Returns the number of feeds that are not charts.
fn object_count(feeds: &[Feed]) -> usize {
    feeds.iter().filter(|feed| !feed.is_chart()).count()
}

/// Returns the distinct messages of deployers that have no `helm` binary.
fn missing_helm(descriptions: &[Arc<ReplicaCounts>]) -> BTreeSet<&str> {
    let lacks_helm = |description: &Value| {
        let mut conditions = Description::view(description).status().conditions().iter();
        conditions.any(|it| it["reason"] == reasons::CHARTS_NOT_EXECUTED)
    };
    let affected = descriptions
        .iter()
        .map(|it| it.description())
        .filter(|it| lacks_helm(it));
    affected
        .filter_map(|it| Description::view(it).status().reason())
        .collect()
}

/// Sums the replica counts and takes the newest generation. A feed is available if it is available in every cluster.
fn summary(rows: &[FeedReport]) -> Value {
    let mut numbers = ReplicaNumbers::new();
    for (field, n) in rows.iter().flat_map(|row| &row.numbers) {
        let total = numbers.entry(field).or_insert(0);
        *total = if *field == "observedGeneration" {
            (*total).max(*n)
        } else {
            total.saturating_add(*n)
        };
    }
    json!({"available": !rows.is_empty() && rows.iter().all(FeedReport::is_available), "replicaStatus": numbers})
}

#[cfg(test)]
mod tests;
