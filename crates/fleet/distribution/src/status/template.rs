//! Folds the status of one template over its clusters, so that tools can wait for the fleet as for one cluster.
//!
//! The result is the status of the worst cluster, with replica counts that relate to the template's `spec.replicas`.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::apps::Manifest;
use fleet_api::cause::Reason;
use fleet_api::kstatus::{self, Health, RECONCILING, STALLED};
use fleet_api::{annotations, apps};
use machinery::json::{items, text};
use machinery::{ObjectKey, meta};
use serde_json::{Value, json};

use super::clusters::Group;
use super::{Causes, Clusters, health, shorten};
use crate::action::{Action, Plan};
use crate::dividing::moves;
use crate::feed::Feed;
use crate::rows::DescriptionRow;

/// The counts that equal `spec.replicas` when a workload is complete.
const COUNTS: [&str; 6] = [
    "replicas",
    "updatedReplicas",
    "readyReplicas",
    "availableReplicas",
    "currentReplicas",
    "fullyLabeledReplicas",
];
const READY_COUNTS: [&str; 4] = [
    "readyReplicas",
    "availableReplicas",
    "numberReady",
    "numberAvailable",
];
/// Of a larger status only numbers and flags are kept, because an object's annotations are limited to 256 KiB.
const MAX_BYTES: usize = 64 << 10;

/// A template's status in one cluster, or in all clusters of a Subscription.
#[derive(Debug, Clone)]
pub struct Folded {
    status: Value,
    health: Health,
    message: String,
    /// Whether the status is about the template's current generation.
    is_current: bool,
}

impl Folded {
    fn unknown(message: &str) -> Self {
        Self {
            status: json!({}),
            health: Health::Reconciling,
            message: message.to_owned(),
            is_current: false,
        }
    }

    fn count(&self, field: &str) -> i64 {
        self.status[field].as_i64().unwrap_or(0).clamp(0, i32::MAX.into())
    }

    /// Is greatest for the worst. Tools also wait for what counts as available here: a running Job, or a missing address.
    fn badness(&self) -> impl Ord + use<> {
        let status = &self.status;
        let is_pending = status["phase"] == "Pending" || status["loadBalancer"] == json!({});
        let is_finished =
            status["phase"] == "Succeeded" || health::with_status(status, "Complete", "True").is_some();
        (
            self.health,
            is_pending,
            !is_finished,
            -self.count("availableReplicas"),
            -self.count("updatedReplicas"),
        )
    }

    /// Scales the counts from a cluster's desired replicas to the template's, rounding away from completion.
    fn scale(&mut self, from: Option<i64>, to: i64) {
        let from = from
            .unwrap_or_else(|| self.count("replicas"))
            .clamp(1, i32::MAX.into());
        for field in COUNTS {
            let rounding = if field == "replicas" { from - 1 } else { 0 };
            let scaled = (self.count(field) * to + rounding) / from;
            self.status[field] = json!(if self.health == Health::Ready { to } else { scaled });
        }
    }

    /// Keeps the counts from looking complete, since `kubectl rollout status` and Argo CD read nothing else.
    fn mark_incomplete(&mut self, total: i64, updated: &str) {
        if self.count(updated) >= total.max(self.count("replicas")) {
            for field in READY_COUNTS {
                if self.count(field) >= total.max(1) {
                    self.status[field] = json!((total - 1).max(0));
                }
            }
        }
    }
}

/// Returns the part of an object's status that decides which cluster is the worst, and what the counts add up to.
pub(crate) fn progress(status: &Value) -> Value {
    let counts = COUNTS
        .into_iter()
        .filter_map(|field| Some((field, status.get(field)?.clone())));
    let mut progress = Value::from_iter(counts);
    if status["phase"] == "Pending" || status["loadBalancer"] == json!({}) {
        progress["phase"] = json!("Pending");
    }
    if status["phase"] == "Succeeded" || health::with_status(status, "Complete", "True").is_some() {
        progress["conditions"] = json!([{"type": "Complete", "status": "True"}]);
    }
    progress
}

/// Returns a template's status in the clusters of a group. Without the `observed` status, it has only the [`progress`].
fn in_group(
    group: &Group<'_>,
    feed: &Feed,
    objects: usize,
    is_rendered: bool,
    observed: Option<&Value>,
) -> Folded {
    let object = group.descriptions.iter().find_map(|it| it.same_object(feed));
    let status = observed
        .or(object.map(|it| &it.progress))
        .and_then(Value::as_object);
    let mut status = status.cloned().unwrap_or_default();
    status.retain(|field, _| {
        !(field.contains('/') || group.is_offline && READY_COUNTS.contains(&field.as_str()))
    });
    let is_behind = object.is_some_and(|it| it.is_behind);
    let row = group.feed_report(feed, objects);
    let pending = group
        .unapplied
        .as_ref()
        .map(ToString::to_string)
        .or_else(|| (!is_rendered).then(|| Reason::Outdated.to_string()));
    let is_current = pending.is_none() && !is_behind && !row.undelivered && !row.is_unreported;
    let cause = pending.or(row.cause);
    let health = match cause {
        None => Health::Ready,
        Some(_) if row.has_failed && is_current => Health::Stalled,
        Some(_) => Health::Reconciling,
    };
    Folded {
        status: status.into(),
        health,
        message: cause.unwrap_or_default(),
        is_current,
    }
}

/// What folding reads beyond the rows. It serves all templates of a Subscription, and reads each Description once.
pub struct Lookups<'a> {
    is_rendered: &'a dyn Fn(&str) -> bool,
    description: &'a dyn Fn(&DescriptionRow) -> Option<Arc<Value>>,
    /// The observed statuses, by Description and by the identity of their objects.
    observed: BTreeMap<ObjectKey, BTreeMap<String, Value>>,
}

impl<'a> Lookups<'a> {
    /// `is_rendered` returns whether the Descriptions in a cluster namespace have the current templates. `description`
    /// is asked only for the worst cluster of a template.
    pub fn new(
        is_rendered: &'a dyn Fn(&str) -> bool,
        description: &'a dyn Fn(&DescriptionRow) -> Option<Arc<Value>>,
    ) -> Self {
        Self {
            is_rendered,
            description,
            observed: BTreeMap::new(),
        }
    }

    fn observed_status(&mut self, row: &DescriptionRow, feed: &Feed) -> Option<&Value> {
        let all = self
            .observed
            .entry(ObjectKey::new(&*row.namespace, &*row.name))
            .or_insert_with(|| {
                let description = (self.description)(row).unwrap_or_default();
                let current = super::jobs::of_current_run(&description);
                let (entries, mut all) = (
                    Description::view(&current).status().manifest_statuses(),
                    BTreeMap::new(),
                );
                for entry in entries.iter() {
                    all.entry(entry.feed().identity_text())
                        .or_insert_with(|| entry.observed_status().clone());
                }
                all
            });
        all.get(&feed.identity_text())
    }
}

/// Folds a template's status over a Subscription's clusters.
pub fn fold(clusters: &Clusters<'_>, manifest: &Value, lookups: &mut Lookups<'_>) -> Folded {
    let template = Manifest::view(manifest).template();
    let feed = Feed::from_object(template);
    let was_observed = observed_generation(manifest) == meta::generation(manifest);
    let is_builtin = matches!(&*feed.api_version, "v1" | "apps/v1");
    let has_replicas = is_builtin
        && matches!(
            &*feed.kind,
            "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController"
        );
    let desired = template["spec"]["replicas"]
        .as_i64()
        .unwrap_or(1)
        .clamp(0, i32::MAX.into());
    let is_divided = moves::shares(clusters.subscription, &feed).is_some_and(|it| !it.is_empty());

    let in_group = |(group, is_rendered): (usize, bool), observed: Option<&Value>| {
        let group = &clusters.groups[group];
        let mut one = in_group(group, &feed, clusters.object_count, is_rendered, observed);
        if has_replicas && !is_divided {
            one.scale(group.required_replicas(&feed), desired);
        }
        one
    };
    // In the order of their first clusters, each with that cluster and the number of all.
    let (mut all, mut indexes, mut causes) = (Vec::new(), BTreeMap::new(), Causes::default());
    let has_feed = Vec::from_iter(
        clusters
            .groups
            .iter()
            .map(|it| !it.feed_report(&feed, clusters.object_count).is_absent),
    );
    let is_anywhere = has_feed.contains(&true);
    for member in clusters
        .members
        .iter()
        .filter(|it| has_feed[it.group] || !is_anywhere)
    {
        let key = (
            member.group,
            was_observed || (lookups.is_rendered)(member.namespace),
        );
        let index = *indexes.entry(key).or_insert_with(|| {
            all.push((in_group(key, None), (key, member), 0));
            all.len() - 1
        });
        let (one, _, size) = &mut all[index];
        *size += 1;
        if one.health != Health::Ready {
            causes.add(&one.message, member.name);
        }
    }
    let mut folded = match all.iter().rev().max_by_key(|it| it.0.badness()) {
        Some((_, (key, member), _)) if clusters.unknown.is_empty() => {
            let row = member
                .descriptions
                .iter()
                .find(|it| it.state.same_object(&feed).is_some());
            let observed = row.and_then(|it| lookups.observed_status(it, &feed));
            Folded {
                message: causes.to_text(clusters.bound()),
                is_current: all.iter().all(|it| it.0.is_current),
                ..in_group(*key, Some(observed.unwrap_or(&Value::Null)))
            }
        }
        _ if clusters.bound() == 0 => Folded::unknown("not bound to any cluster"),
        _ => Folded::unknown("a bound cluster is not known"),
    };
    for field in COUNTS
        .into_iter()
        .filter(|field| is_divided && all.iter().any(|it| it.0.count(field) > 0))
    {
        folded.status[field] = json!(
            all.iter()
                .map(|(one, _, size)| one.count(field) * size)
                .sum::<i64>()
                .min(i32::MAX.into())
        );
    }
    if has_replicas && folded.health != Health::Ready {
        folded.mark_incomplete(desired, "updatedReplicas");
    } else if is_builtin && feed.kind == "DaemonSet" && folded.health != Health::Ready {
        let total = folded.count("desiredNumberScheduled").max(1);
        folded.status["desiredNumberScheduled"] = json!(total);
        folded.mark_incomplete(total, "updatedNumberScheduled");
    }
    if has_replicas {
        folded.status["unavailableReplicas"] = json!((desired - folded.count("availableReplicas")).max(0));
        if let Some(schema) =
            machinery::builtin::schema(&meta::gvk(template)).and_then(|it| it.property("status"))
        {
            schema.prune(&mut folded.status);
        }
    }
    folded
}

fn worst(all: &[Folded]) -> Option<Folded> {
    let worst = all.iter().rev().max_by_key(|it| it.badness())?.clone();
    Some(Folded {
        is_current: all.iter().all(|it| it.is_current),
        ..worst
    })
}

fn observed_generation(manifest: &Value) -> i64 {
    kstatus::fleet_status(manifest)
        .and_then(|it| it["observedGeneration"].as_i64())
        .unwrap_or(0)
}

/// Returns whether a [`plan`] only reports progress: the template was reconciling or new, and still is reconciling, so no
/// waiting tool would stop.
pub fn is_progress(manifest: &Value, plan: &Plan) -> bool {
    let is_reconciling = |it: &Value| {
        kstatus::fleet_status(it).is_some_and(|it| health::with_status(&it, RECONCILING, "True").is_some())
    };
    let is_new = kstatus::fleet_status(manifest).is_none();
    matches!(&plan.actions[..], [Action::Patch { patch, .. }] if is_reconciling(patch) && (is_new || is_reconciling(manifest)))
}

/// Stores on a Manifest the worst of its Subscriptions' statuses, or removes the status if nothing delivers it.
pub fn plan(manifest: &Value, subscriptions: &[Folded]) -> Plan {
    let status = worst(subscriptions).map(|Folded { mut status, health, message, is_current }| {
        if shorten::size(&status) > MAX_BYTES && let Some(fields) = status.as_object_mut() {
            fields.retain(|_, value| value.is_number() || value.is_boolean());
        }
        let generation = if is_current { meta::generation(manifest) } else { observed_generation(manifest) };
        let own = (health != Health::Ready).then(|| {
            json!({"type": health.condition_type(), "status": "True", "reason": "ClustersNotAvailable", "message": message})
        });
        let reported = items(&status["conditions"]).filter(|it| own.is_none() || ![RECONCILING, STALLED].contains(&text(&it["type"])));
        let mut conditions: Vec<Value> = reported.chain(&own).cloned().collect();
        for observed in conditions.iter_mut().filter_map(|it| it.get_mut("observedGeneration")) {
            *observed = json!(generation);
        }
        if !conditions.is_empty() {
            status["conditions"] = json!(conditions);
        }
        status["observedGeneration"] = json!(generation);
        status
    });
    Plan::from_iter((status != kstatus::fleet_status(manifest)).then(|| {
        let metadata = json!({
            "resourceVersion": meta::resource_version(manifest),
            "annotations": {annotations::STATUS: status.map(|it| it.to_string())},
        });
        Action::patch(&apps::MANIFESTS, manifest, json!({"metadata": metadata}))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_that_is_still_reconciling_is_progress() {
        let manifest = |status: &Option<Value>| json!({"metadata": {"annotations": {annotations::STATUS: status.as_ref().map(Value::to_string)}}});
        let with = |kind: &str| Some(json!({"conditions": [{"type": kind, "status": "True"}]}));
        let states = [None, with(RECONCILING), with(STALLED), Some(json!({}))];
        for (from, old) in states.iter().map(manifest).enumerate() {
            for (to, new) in states.iter().map(manifest).enumerate() {
                let plan = Plan::from_iter([Action::patch(&apps::MANIFESTS, &old, new)]);
                assert_eq!(is_progress(&old, &plan), from <= 1 && to == 1, "{from} to {to}");
            }
        }
    }

    #[test]
    fn scaled_counts_look_complete_only_if_the_cluster_is() {
        for case in 0..5_i64.pow(5) {
            let [from, to, replicas, updated, available] = [1, 5, 25, 125, 625].map(|it| case / it % 5);
            for health in [Health::Ready, Health::Reconciling] {
                let status =
                    json!({"replicas": replicas, "updatedReplicas": updated, "availableReplicas": available});
                let (mut it, to) = (
                    Folded {
                        status,
                        health,
                        ..Folded::unknown("")
                    },
                    to + 1,
                );
                it.scale(Some(from), to);
                if health != Health::Ready {
                    it.mark_incomplete(to, "updatedReplicas");
                }
                let updated = it.count("updatedReplicas");
                let satisfies_kubectl = updated >= to
                    && it.count("replicas") <= updated
                    && it.count("availableReplicas") >= updated;
                assert_eq!(
                    satisfies_kubectl,
                    health == Health::Ready,
                    "{from} to {to}: {it:?}"
                );
            }
        }
    }
}
