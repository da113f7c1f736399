//! Status back from the clusters: Descriptions → `Subscription.status.aggregatedStatuses`, and the conditions `Applied`
//! and `Available`.
//!
//! Objects are matched by uid labels, never by name labels, which long names do not have. A cluster or an object
//! that nobody knows is left out of the details. A cluster that is not ready, has not reported on the latest edit, or
//! lacks part of it, is neither applied nor available. What is written is bounded, however many clusters and feeds there
//! are: see [`shorten`].

mod deletion;
mod health;
mod observed;
mod report;
mod shorten;
mod tell;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::{annotations, apps, change_set, reasons};
use jiff::Timestamp;
use machinery::{conditions, meta};
use serde_json::{Map, Value, json};

pub use self::observed::observed_generation;
use self::report::{Numbers, Report, Row};
use self::shorten::{Detail, Entry};
use self::tell::Causes;
use crate::action::{Action, Next, Plan, Target};
use crate::feed::{self, Feed};
use crate::moves::{self, Tally};

/// The largest Subscription that is written: etcd takes 1.5 MiB by default, and the server adds who manages which
/// fields.
const STORABLE: usize = 1_400_000;

/// The conditions that are only there while they are `True`.
const NOTICES: [&str; 3] = [reasons::SHORTENED, reasons::OVERRIDES_DROPPED, reasons::WARNINGS];

/// What one plan may look at.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The Subscription.
    pub subscription: &'a Value,
    /// Every Description that carries its uid.
    pub descriptions: &'a [Arc<Tally>],
    /// Every Base that carries its uid.
    pub bases: &'a [Arc<Value>],
    /// Whether a Base has edits that its Descriptions do not show yet.
    pub is_outdated: &'a dyn Fn(&Value) -> bool,
    /// The ManagedCluster of a binding: namespace and name.
    pub cluster: &'a dyn Fn(&str, &str) -> Option<Arc<Value>>,
    /// The template of a feed.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    /// Which of its generations the Descriptions belong to: [`observed_generation`].
    pub generation: Option<i64>,
    /// The time of a condition that changes.
    pub now: Timestamp,
}

/// What to write into the Subscription's status.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let (subscription, status) = (view.subscription, &view.subscription["status"]);
    if meta::is_deleting(subscription) {
        return plan_deletion(view);
    }
    if !status["bindingClusters"].is_array() {
        return plan;
    }
    // Agents tell it of their Descriptions, but who looks at those?
    for why in declined(view.descriptions) {
        plan.push(Action::warning(subscription, reasons::CHARTS_NOT_EXECUTED, why));
    }
    let sum = Sum::of(view);
    let conditions = json!(sum.merged(status, view.generation, view.now));
    let mut patch = Map::new();
    for (field, value) in [
        ("aggregatedStatuses", sum.aggregated),
        ("completedReleases", json!(sum.completed)),
        ("conditions", conditions),
    ] {
        if status[field] != value {
            patch.insert(field.to_owned(), value);
        }
    }
    if patch.is_empty() {
        return plan;
    }
    if let Err(why) = storable(subscription, &patch) {
        plan.push(Action::warning(
            subscription,
            reasons::FAILED_AGGREGATE_STATUS,
            why.clone(),
        ));
        plan.next = Next::Blocked(why);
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
            sum.completed, sum.bound
        );
        plan.push(Action::normal(subscription, reasons::AGGREGATE_STATUS, note));
    }
    plan
}

/// One feed in one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedState {
    /// Why it is not available; `None` if it is.
    pub cause: Option<String>,
    /// Its ready replicas and all of them, if it is a workload.
    pub replicas: Option<(i64, i64)>,
}

/// The state of each of a Subscription's `feeds` in one cluster, by the rules of [`plan`], whose output is shortened in a
/// large fleet. `descriptions` are the Subscription's in that cluster's namespace.
pub fn in_cluster(
    subscription: &Value,
    feeds: &[Feed],
    cluster: &Arc<Value>,
    descriptions: &[Arc<Value>],
) -> Vec<FeedState> {
    let view = View {
        subscription,
        descriptions: &[],
        bases: &[],
        is_outdated: &|_| false,
        cluster: &|_, _| None,
        template: &|_| None,
        generation: None,
        now: Timestamp::UNIX_EPOCH,
    };
    let tallies: Vec<Tally> = descriptions.iter().map(Tally::of).collect();
    let member = Member::of(&view, cluster.clone(), &[], tallies.iter().collect());
    let objects = objects(feeds);
    let state = |feed| {
        let row = member.row(feed, objects);
        let ready = row.numbers.get("readyReplicas").copied().unwrap_or(0);
        FeedState {
            replicas: row.numbers.get("replicas").map(|all| (ready, *all)),
            cause: member.unapplied.clone().filter(|_| row.is_unseen()).or(row.why),
        }
    };
    feeds.iter().map(state).collect()
}

/// Says in `Applied` and `Available` what the deletion waits for.
fn plan_deletion(view: &View<'_>) -> Plan {
    let (subscription, mut plan) = (view.subscription, Plan::default());
    let Some(message) = deletion::waits_for(view) else {
        return plan;
    };
    let have = &subscription["status"]["conditions"];
    let mut all = have.as_array().cloned().unwrap_or_default();
    for kind in [reasons::APPLIED, reasons::AVAILABLE] {
        let mut condition = tell::condition(kind, "False", reasons::DELETING, &message, view.now);
        condition["observedGeneration"] = json!(meta::generation(subscription));
        all = conditions::merge(&all, condition);
    }
    if have.as_array() != Some(&all) {
        plan.push(status_patch(subscription, &json!({"conditions": all})));
    }
    plan
}

/// Writes fields of the status. The scheduler writes conditions too, so those go only onto the state that was read.
fn status_patch(subscription: &Value, fields: &Value) -> Action {
    let mut patch = json!({"status": fields});
    if fields.get("conditions").is_some() && !meta::resource_version(subscription).is_empty() {
        patch["metadata"] = json!({"resourceVersion": meta::resource_version(subscription)});
    }
    Action::Patch {
        resource: apps::SUBSCRIPTIONS,
        target: Target::of(subscription),
        subresource: Some("status"),
        patch,
    }
}

/// Whether a Subscription with these fields in its status can be stored. If not, what is there stays.
fn storable(subscription: &Value, fields: &Map<String, Value>) -> Result<(), String> {
    let mut wanted = subscription.clone();
    for (field, value) in fields {
        wanted["status"][field] = value.clone();
    }
    let bytes = shorten::size(&wanted);
    if bytes <= STORABLE {
        return Ok(());
    }
    Err(format!(
        "status not updated: the Subscription would have {bytes} bytes (limit {STORABLE}); split its feeds \
         or clusters among several Subscriptions"
    ))
}

/// One bound cluster.
struct Member<'a> {
    cluster: Arc<Value>,
    tallies: Vec<&'a Tally>,
    report: Report,
    /// Why its report does not count: it is not ready, or does not have the latest edit.
    stale: Option<String>,
    /// Why not everything is applied there.
    unapplied: Option<String>,
}

impl<'a> Member<'a> {
    fn of(view: &View<'_>, cluster: Arc<Value>, bases: &[&Arc<Value>], tallies: Vec<&'a Tally>) -> Self {
        let descriptions: Vec<&Arc<Value>> = tallies.iter().map(|it| it.description()).collect();
        let report = Report::of(&descriptions);
        // One that has sent no heartbeat yet becomes `Unknown` after its grace period.
        let ready =
            health::condition(&cluster["status"], reasons::READY).and_then(|it| it["status"].as_str());
        let stale = if let Some(ready) = ready.filter(|ready| *ready != "True") {
            Some(format!("the cluster is not ready (Ready is {ready})"))
        } else if change_set::is_frozen(view.subscription) {
            let why = change_set::interrupted(view.subscription);
            Some(
                why.unwrap_or("edits are waiting for an incomplete change set")
                    .to_owned(),
            )
        } else {
            let is_outdated = report.is_outdated || bases.iter().any(|base| (view.is_outdated)(base));
            is_outdated.then(|| report::OUTDATED.to_owned())
        };
        let blocked = bases
            .iter()
            .find_map(|base| meta::annotation(base, annotations::BLOCKED));
        let unapplied = blocked.or(stale.as_deref()).or(report.unapplied.as_deref());
        Self {
            unapplied: unapplied.map(str::to_owned),
            cluster,
            tallies,
            report,
            stale,
        }
    }

    fn row(&self, feed: &Feed, objects: usize) -> Row {
        let mut row = self.report.row(feed, objects);
        if self.stale.is_some() {
            row.why.clone_from(&self.stale);
        }
        row.require_replicas(feed, &self.tallies);
        row
    }
}

/// All clusters together.
#[derive(Default)]
struct Sum {
    /// `aggregatedStatuses`.
    aggregated: Value,
    /// What of the details is left out, if anything.
    shortened: Option<String>,
    /// In how many clusters everything is available.
    completed: usize,
    /// How many clusters are bound.
    bound: usize,
    unapplied: Causes,
    unavailable: Causes,
    dropped: Causes,
    warnings: Causes,
}

impl Sum {
    fn of(view: &View<'_>) -> Self {
        let mut sum = Self::default();
        let members = sum.add_clusters(view);
        let mut completed: Vec<bool> = members.iter().map(|it| it.unapplied.is_none()).collect();
        let mut entries = Vec::new();
        let feeds = Feed::all_from_spec(view.subscription);
        let objects = objects(&feeds);
        for feed in feeds {
            let rows: Vec<Row> = members.iter().map(|it| it.row(&feed, objects)).collect();
            let trouble = if rows.iter().any(|row| row.undelivered) {
                feed::trouble(&feed, (view.template)(&feed).as_deref())
            } else {
                None
            };
            for ((completed, row), member) in completed.iter_mut().zip(&rows).zip(&members) {
                *completed &= row.is_available();
                let Some(why) = row.why.as_ref().filter(|_| member.stale.is_none()) else {
                    continue;
                };
                let why = match &trouble {
                    Some(trouble) if row.undelivered => trouble.note.clone(),
                    Some(_) | None => format!("{feed} {why}"),
                };
                // The cluster's own cause says it already, and one line for each object would crowd that out.
                if member
                    .unapplied
                    .as_ref()
                    .is_some_and(|cause| row.is_unseen() || *cause == why)
                {
                    continue;
                }
                if row.undelivered {
                    sum.unapplied.add(&why, meta::name(&member.cluster));
                }
                sum.unavailable.add(&why, meta::name(&member.cluster));
            }
            let mut head = feed.to_value();
            head["feedStatusSummary"] = summary(&rows);
            let details = members.iter().zip(rows).map(|(member, row)| Detail {
                cluster: &member.cluster,
                row,
            });
            entries.push(Entry {
                head,
                details: details.collect(),
            });
        }
        (sum.aggregated, sum.shortened) = shorten::fit(entries);
        sum.completed = completed.into_iter().filter(|completed| *completed).count();
        sum
    }

    /// Counts the bound clusters and what is wrong with each as a whole. Returns those that are known.
    fn add_clusters<'a>(&mut self, view: &View<'a>) -> Vec<Member<'a>> {
        let tallies = moves::by_home(view.descriptions);
        let mut bases: BTreeMap<&str, Vec<&Arc<Value>>> = BTreeMap::new();
        for base in view.bases {
            bases.entry(meta::namespace(base)).or_default().push(base);
        }
        let keys = view.subscription["status"]["bindingClusters"]
            .as_array()
            .into_iter()
            .flatten();
        let mut members = Vec::new();
        for (namespace, name) in keys.filter_map(|key| key.as_str()?.split_once('/')) {
            self.bound += 1;
            let Some(cluster) = (view.cluster)(namespace, name) else {
                self.unapplied.add("the cluster is not known", name);
                self.unavailable.add("the cluster is not known", name);
                continue;
            };
            let (bases, tallies) = (bases.get(namespace), tallies.get(namespace).cloned());
            let member = Member::of(
                view,
                cluster,
                bases.map_or(&[], |own| own),
                tallies.unwrap_or_default(),
            );
            if let Some(why) = &member.unapplied {
                self.unapplied.add(why, name);
                self.unavailable.add(why, name);
            }
            // The rest is delivered and runs, so availability and Rollouts do not wait for a dropped override.
            for why in &member.report.dropped {
                self.unapplied.add(&format!("dropped {why}"), name);
                self.dropped.add(why, name);
            }
            for warning in &member.report.warnings {
                self.warnings.add(warning, name);
            }
            members.push(member);
        }
        members
    }

    /// The conditions of a Subscription: those that are ours as they are now, and those of others as they are.
    fn merged(&self, status: &Value, generation: Option<i64>, now: Timestamp) -> Vec<Value> {
        let (applied, available) = (
            ("NotApplied", "have everything applied"),
            ("NotAvailable", "have everything available"),
        );
        let mut ours = vec![
            self.unapplied
                .condition(reasons::APPLIED, applied, self.bound, now),
            self.unavailable
                .condition(reasons::AVAILABLE, available, self.bound, now),
        ];
        if let Some(generation) = generation {
            for condition in &mut ours {
                condition["observedGeneration"] = json!(generation);
            }
        }
        let shortened = self.shortened.as_ref();
        ours.extend(shortened.map(|what| tell::condition(reasons::SHORTENED, "True", "TooLarge", what, now)));
        ours.extend(
            self.dropped
                .notice(reasons::OVERRIDES_DROPPED, "MissingPath", self.bound, now),
        );
        ours.extend(
            self.warnings
                .notice(reasons::WARNINGS, "ServerWarnings", self.bound, now),
        );
        let is_over = |kind: &Value| {
            NOTICES.iter().any(|notice| kind == notice) && ours.iter().all(|it| it["type"] != *kind)
        };
        let have = status["conditions"].as_array().into_iter().flatten();
        let have: Vec<Value> = have.filter(|it| !is_over(&it["type"])).cloned().collect();
        ours.into_iter()
            .fold(have, |all, condition| conditions::merge(&all, condition))
    }
}

/// The first of some feeds that is not available, as the Descriptions of a cluster say, and why.
pub(crate) fn first_unavailable(descriptions: &[Arc<Value>], feeds: &[Feed]) -> Option<String> {
    let own: Vec<&Arc<Value>> = descriptions.iter().collect();
    let report = Report::of(&own);
    let objects = objects(feeds);
    let why = |feed: &Feed| report.row(feed, objects).why.map(|why| format!("{feed} {why}"));
    feeds.iter().find_map(why)
}

/// How many feeds are no charts.
fn objects(feeds: &[Feed]) -> usize {
    feeds.iter().filter(|feed| !feed.is_chart()).count()
}

/// What deployers without a Helm program say about charts, each saying once.
fn declined(descriptions: &[Arc<Tally>]) -> BTreeSet<&str> {
    let says = |description: &Value| {
        let mut conditions = description["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten();
        conditions.any(|it| it["reason"] == reasons::CHARTS_NOT_EXECUTED)
    };
    let declined = descriptions
        .iter()
        .map(|it| it.description())
        .filter(|it| says(it));
    declined
        .filter_map(|it| it["status"]["reason"].as_str())
        .collect()
}

/// Numbers are summed, generations are not: the newest counts. Available is what is available everywhere.
fn summary(rows: &[Row]) -> Value {
    let mut numbers = Numbers::new();
    for (field, n) in rows.iter().flat_map(|row| &row.numbers) {
        let sum = numbers.entry(field).or_insert(0);
        *sum = if *field == "observedGeneration" {
            (*sum).max(*n)
        } else {
            sum.saturating_add(*n)
        };
    }
    json!({"available": !rows.is_empty() && rows.iter().all(Row::is_available), "replicaStatus": numbers})
}

#[cfg(test)]
#[path = "status/tests.rs"]
mod tests;
