//! Folds the status of one template over its clusters, so that tools can wait for the fleet as for one cluster.
//!
//! The result is the status of the worst cluster, with replica counts that relate to the template's `spec.replicas`.

use fleet_api::apps::Description;
use fleet_api::apps::Manifest;
use fleet_api::cause::Reason;
use fleet_api::kstatus::{self, Health, RECONCILING, STALLED};
use fleet_api::{annotations, apps};
use machinery::json::{items, text};
use machinery::meta;
use serde_json::{Value, json};

use super::{Aggregate, Causes, Member, View, health, object_count, shorten};
use crate::action::{Action, Plan};
use crate::dividing::moves;
use crate::feed::Feed;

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

fn in_cluster(member: &Member<'_>, feed: &Feed, objects: usize, is_rendered: bool) -> Folded {
    let mut descriptions = member.counts.iter().map(|it| Description::view(it.description()));
    let entry = descriptions.find_map(|it| it.status_of(feed));
    let entry = entry.unwrap_or(fleet_api::apps::ManifestStatus::view(&Value::Null));
    let mut status = entry.observed_status().as_object().cloned().unwrap_or_default();
    status.retain(|field, _| {
        !(field.contains('/') || member.is_offline && READY_COUNTS.contains(&field.as_str()))
    });
    let is_behind = entry.observed_status()["observedGeneration"]
        .as_i64()
        .is_some_and(|it| Some(it) < entry.generation());
    let row = member.row(feed, objects);
    let pending = member
        .unapplied
        .clone()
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

/// Folds a template's status over a Subscription's clusters. `is_rendered` tells whether the Descriptions in a cluster
/// namespace have the current templates.
pub fn fold(view: &View<'_>, manifest: &Value, is_rendered: &dyn Fn(&str) -> bool) -> Folded {
    let (template, mut aggregate) = (Manifest::view(manifest).template(), Aggregate::default());
    let feed = Feed::from_object(template);
    let members = aggregate.add_clusters(view, Some(&feed));
    let objects = object_count(&Feed::all_from_spec(view.subscription));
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
    let is_divided = moves::shares(view.subscription, &feed).is_some_and(|it| !it.is_empty());

    let (mut all, mut causes) = (Vec::new(), Causes::default());
    for member in &members {
        let mut one = in_cluster(
            member,
            &feed,
            objects,
            was_observed || is_rendered(meta::namespace(&member.cluster)),
        );
        if has_replicas && !is_divided {
            one.scale(
                member.counts.iter().find_map(|it| it.required_replicas(&feed)),
                desired,
            );
        }
        if one.health != Health::Ready {
            causes.add(&one.message, meta::name(&member.cluster));
        }
        all.push(one);
    }
    let mut folded = match worst(&all) {
        Some(folded) if all.len() == aggregate.bound => Folded {
            message: causes.to_text(all.len()),
            ..folded
        },
        _ if aggregate.bound == 0 => Folded::unknown("not bound to any cluster"),
        _ => Folded::unknown("a bound cluster is not known"),
    };
    for field in COUNTS
        .into_iter()
        .filter(|field| is_divided && all.iter().any(|it| it.count(field) > 0))
    {
        folded.status[field] = json!(
            all.iter()
                .map(|it| it.count(field))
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
