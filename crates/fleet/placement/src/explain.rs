//! Explains a decision: whether each cluster was selected, why, and what would change that.

use std::collections::BTreeMap;

use fleet_api::labels;

use crate::config::Plugin;
use crate::decision::{Placement, PluginScore, Snapshot, Verdict};
use crate::model::{Cluster, ClusterKey, Subscription};
use crate::reservations::{self, Footprint};
use crate::{rules, taints};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterExplanation {
    pub cluster: ClusterKey,
    /// Whether the Subscription is currently bound to the cluster.
    pub bound: bool,
    /// One word for the verdict: `chosen`, `fits`, `rejected`, `unmatched`, `leaving` or `skipped`.
    pub verdict: &'static str,
    /// The reason for the verdict, which may be empty.
    pub message: String,
    /// What would change the verdict, which may be empty.
    pub remedy: String,
    /// Each scoring plugin's score, if the cluster is feasible.
    pub scores: Vec<PluginScore>,
    /// The weighted sum of the scores.
    pub total: Option<i64>,
    /// How many more replicas of each divided feed fit in the cluster, if a prediction was made.
    pub capacity: BTreeMap<String, u32>,
}

/// Returns an explanation for each cluster in a decision, in key order.
pub fn explain(snapshot: &Snapshot<'_>, placement: &Placement<'_>) -> Vec<ClusterExplanation> {
    let subscription = snapshot.subscription;
    placement
        .verdicts
        .iter()
        .map(|(key, verdict)| {
            let mut explanation = ClusterExplanation {
                cluster: key.clone(),
                bound: subscription.bound.contains(key),
                verdict: "",
                message: String::new(),
                remedy: String::new(),
                scores: Vec::new(),
                total: None,
                capacity: BTreeMap::new(),
            };
            if let Some(cluster) = snapshot.clusters.get(key) {
                describe(subscription, cluster, verdict, &mut explanation);
            }
            describe_capacity(snapshot, key, &mut explanation);
            explanation
        })
        .collect()
}

impl ClusterExplanation {
    fn add(&mut self, reason: &str) {
        self.message = if self.message.is_empty() {
            reason.to_owned()
        } else {
            format!("{}; {reason}", self.message)
        };
    }
}

/// Adds a cluster's prediction, and what lowers it.
fn describe_capacity(snapshot: &Snapshot<'_>, key: &ClusterKey, explanation: &mut ClusterExplanation) {
    let (capacity, inventory) = match (snapshot.predictions.get(key), snapshot.inventory) {
        (Some(Ok(capacity)), Some(inventory)) => (capacity, inventory),
        (Some(Err(message)), _) => {
            explanation.add(&format!("{}: {message}", Plugin::Predictor.name()));
            explanation.remedy = "check the cluster's predictor, or divide by weight".to_owned();
            return;
        }
        (Some(Ok(_)) | None, _) => return,
    };
    let claims = snapshot.reserved.get(key).map_or(&[][..], Vec::as_slice);
    let estimates = || {
        inventory
            .feeds
            .iter()
            .zip(capacity)
            .filter_map(|(entry, it)| Some((entry, it.as_ref()?)))
    };
    for (entry, estimate) in estimates() {
        let reserved =
            reservations::displaced(&Footprint::of(entry), claims).saturating_add(estimate.pending);
        explanation
            .capacity
            .insert(entry.feed.key(), estimate.room().saturating_sub(reserved));
        let name = &entry.feed.name;
        if let Some(note) = &estimate.note {
            explanation.add(&format!("{name}: {note}"));
        }
        if let Some(pods) = estimate.pods.filter(|it| it.unschedulable > 0) {
            explanation.add(&format!(
                "{name}: {} pod(s) have been unschedulable for five minutes",
                pods.unschedulable
            ));
        }
        if estimate.pending > 0 {
            explanation.add(&format!(
                "{name}: pods that wait for a node may take the room of {}",
                estimate.pending
            ));
        }
    }
    if !claims.is_empty() {
        let claims = Vec::from_iter(
            claims
                .iter()
                .map(|it| format!("{} replica(s) of {}", it.replicas, it.workload.subscription)),
        );
        explanation.add(&format!(
            "capacity is reserved until the cluster reports {}",
            examples(&claims)
        ));
    }
    if estimates().any(|it| !it.1.is_extended) {
        explanation.add(
            "its predictor counts only nodes, and reports no quotas, anti-affinity or unschedulable pods",
        );
        if explanation.remedy.is_empty() {
            "upgrade its agent, and use the built-in predictor".clone_into(&mut explanation.remedy);
        }
    }
}

fn describe(
    subscription: &Subscription,
    cluster: &Cluster,
    verdict: &Verdict,
    explanation: &mut ClusterExplanation,
) {
    match verdict {
        Verdict::Deleting => {
            explanation.verdict = "leaving";
            explanation.message = "the cluster is being removed from the fleet".to_owned();
        }
        Verdict::Unmatched => {
            explanation.verdict = "unmatched";
            (explanation.message, explanation.remedy) = closest_mismatch(subscription, cluster);
        }
        Verdict::Unsampled => {
            explanation.verdict = "skipped";
            explanation.message = "enough other feasible clusters were found".to_owned();
            explanation.remedy = "raise the scheduler's percentageOfClustersToScore".to_owned();
        }
        Verdict::Unstable => {
            explanation.verdict = "skipped";
            explanation.message =
                "the cluster is ready again, but not for long enough to get replicas back".to_owned();
            explanation.remedy = "wait until it is stable".to_owned();
        }
        Verdict::Rejected { plugin, reason } => {
            explanation.verdict = "rejected";
            let text = reason.trim_start_matches("cluster(s) ");
            explanation.message = format!("{}: {text}", plugin.name());
            if *plugin == Plugin::TaintToleration {
                explanation.remedy = taint_remedy(subscription, cluster);
            }
        }
        Verdict::RejectedByRule(rules::Rejection { rule, error }) => {
            explanation.verdict = "rejected";
            explanation.message = match error {
                None => format!("the rule {rule} is false"),
                Some(error) => format!("the rule {rule} fails: {error}"),
            };
            explanation.remedy = "change what the rule reads; status.schedulerRules has its text".to_owned();
        }
        Verdict::Feasible {
            rule_errors,
            scores,
            total,
            chosen,
            kept_despite,
        } => {
            explanation.verdict = if *chosen { "chosen" } else { "fits" };
            explanation.scores.clone_from(scores);
            explanation.total = Some(*total);
            if kept_despite.as_ref().is_some_and(taints::Taint::is_cordon) {
                explanation.message =
                    "the cluster is cordoned: it stays bound, and gets no more replicas".to_owned();
            } else if let Some(taint) = kept_despite {
                explanation.message =
                    format!("it stays bound, although the cluster now has the taint {taint}");
            } else if !chosen && subscription.by_sub_group {
                explanation.message =
                    "the matching subgroups are filled by clusters that are bound or rank higher".to_owned();
                explanation.remedy = "raise subGroupStrategy.minClusters".to_owned();
            }
            if scores.iter().any(|it| it.name != Plugin::TaintToleration.name()) {
                let scores = scores
                    .iter()
                    .map(|it| format!("{} {} × {}", it.name, it.score, it.weight));
                explanation.add(&format!("scores: {}", Vec::from_iter(scores).join(", ")));
            }
            for (rule, error) in rule_errors {
                explanation.add(&format!("the rule {rule} fails: {error}"));
            }
            describe_constraints(subscription, cluster, explanation);
        }
    }
}

fn describe_constraints(
    subscription: &Subscription,
    cluster: &Cluster,
    explanation: &mut ClusterExplanation,
) {
    let Some(constraints) = &subscription.constraints else {
        return;
    };
    if let weight @ 1.. = constraints.preference(&cluster.labels) {
        explanation.add(&format!("preferredClusters gives it the weight {weight}"));
    }
    if let Some(key) = constraints.missing_key(&cluster.labels) {
        explanation.add(&format!(
            "topologySpreadConstraints: it has no label {key}, so it gets no replicas"
        ));
        explanation.remedy = format!("tombolo clusters label {} {key}=VALUE", cluster.key.name);
    }
}

/// Returns the reason and remedy for an unmatched cluster, from the subscriber with the fewest unmet terms.
fn closest_mismatch(subscription: &Subscription, cluster: &Cluster) -> (String, String) {
    if let Some(team) = subscription
        .team
        .as_ref()
        .filter(|_| subscription.excludes(cluster))
    {
        let remedy = "ask an administrator to label the cluster or to change the Team";
        return (team.outside_clusters("the cluster"), remedy.to_owned());
    }
    let label = |key: &str| cluster.labels.get(key).map(String::as_str);
    let missing = |affinity: &machinery::selector::LabelSelector| -> Vec<String> {
        let terms = affinity.requirements().iter();
        terms
            .filter(|term| !term.matches(label(term.key())))
            .map(ToString::to_string)
            .collect()
    };
    let subscribers = subscription.subscribers.iter().enumerate();
    let closest = subscribers
        .map(|(index, subscriber)| (index, missing(&subscriber.affinity)))
        // A subscriber that does not match but has no unmet terms has no affinity.
        .filter(|(_, missing)| !missing.is_empty())
        .min_by_key(|(_, missing)| missing.len());
    let Some((index, missing)) = closest else {
        return (
            "no subscriber has a clusterAffinity".to_owned(),
            "set clusterAffinity in one of spec.subscribers".to_owned(),
        );
    };
    let terms = missing.join(",");
    let keys = subscription.subscribers[index].affinity.requirements().iter();
    let failing: Vec<_> = keys.filter(|term| !term.matches(label(term.key()))).collect();
    let actual: Vec<String> = failing
        .iter()
        .map(|term| match label(term.key()) {
            Some(value) => format!("{}={value}", term.key()),
            None => format!("no {}", term.key()),
        })
        .collect();
    let message = format!(
        "subscribers[{index}] requires {terms}, but the cluster has {}",
        actual.join(", ")
    );
    let identity = [labels::CLUSTER_ID, labels::CLUSTER_NAME];
    let remedy = if failing.iter().any(|term| identity.contains(&term.key())) {
        format!("change subscribers[{index}]: a cluster's name and id are immutable")
    } else {
        format!("label the cluster to match {terms}, or change the subscriber")
    };
    (message, remedy)
}

/// Returns the remedy for all taints that repel a Subscription.
fn taint_remedy(subscription: &Subscription, cluster: &Cluster) -> String {
    let taints = cluster
        .taints
        .iter()
        .filter(|taint| taints::repels(taint, &subscription.tolerations));
    let (user_taints, not_ready): (Vec<_>, Vec<_>) = taints.partition(|taint| !taint.is_not_ready());
    let (cordons, user_taints): (Vec<_>, Vec<_>) =
        user_taints.into_iter().partition(|taint| taint.is_cordon());
    let mut steps = Vec::new();
    if !cordons.is_empty() {
        steps.push(format!("tombolo clusters uncordon {}", cluster.key.name));
    }
    if !not_ready.is_empty() {
        steps.push("wait until the cluster is ready".to_owned());
    }
    if !user_taints.is_empty() {
        let names: Vec<String> = user_taints
            .iter()
            .map(|taint| format!("{}={}:{}", taint.key, taint.value, taint.effect))
            .collect();
        steps.push(format!(
            "tolerate {} in spec.clusterTolerations, or remove the taint from the cluster",
            names.join(" and ")
        ));
    }
    steps.join("; ")
}

/// Formats the first few names in sorted order, followed by the number of remaining ones.
pub fn examples(names: &[String]) -> String {
    const SHOWN: usize = 3;
    let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.sort_unstable();
    match names.split_at_checked(SHOWN) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{Config, Fleet, Inventory, place};

    fn rows(spec: &Value, status: &Value, clusters: &[Value]) -> Vec<(String, bool, String, String)> {
        let object = json!({"metadata": {"name": "s"}, "spec": spec, "status": status});
        let subscription = Subscription::from_value(&object).unwrap();
        let clusters = clusters.iter().map(|object| Cluster::from_value(object).unwrap());
        let clusters: Fleet = clusters.collect();
        let config = Config::default();
        let snapshot = Snapshot::new(&subscription, &clusters, config.profile("default").unwrap());
        explain(&snapshot, &place(&snapshot))
            .into_iter()
            .map(|explanation| {
                let message = format!("{}|{}", explanation.verdict, explanation.message);
                (
                    explanation.cluster.name,
                    explanation.bound,
                    message,
                    explanation.remedy,
                )
            })
            .collect()
    }

    fn cluster(name: &str, labels: &Value, taints: &Value) -> Value {
        json!({"metadata": {"namespace": "ns", "name": name, "labels": labels}, "spec": {"taints": taints}})
    }

    #[test]
    fn explains_each_cluster_with_a_remedy() {
        let spec = json!({"subscribers": [
            {"clusterAffinity": {"matchLabels": {"demo": "nginx", "region": "north"}}},
            {"clusterAffinity": {"matchLabels": {"demo": "nginx"}}},
        ]});
        let demo = json!({"demo": "nginx"});
        let taint = |key: &str| json!([{"key": key, "value": "x", "effect": "NoSchedule"}]);
        let mut terminating = cluster("e", &demo, &json!([]));
        terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let clusters = [
            cluster("a", &demo, &json!([])),
            cluster("b", &json!({"demo": "web"}), &json!([])),
            cluster("c", &json!({}), &json!([])),
            cluster("d", &demo, &taint("dedicated")),
            terminating,
            cluster("f", &demo, &taint(fleet_api::reasons::TAINT_UNSCHEDULABLE)),
            cluster("g", &demo, &taint(fleet_api::reasons::TAINT_UNSCHEDULABLE)),
        ];
        let status = json!({"bindingClusters": ["ns/a", "ns/g"]});
        let unschedulable = fleet_api::reasons::TAINT_UNSCHEDULABLE;
        let expected = [
            ("a", true, "chosen|".to_owned(), ""),
            (
                "b",
                false,
                "unmatched|subscribers[1] requires demo=nginx, but the cluster has demo=web".to_owned(),
                "label the cluster to match demo=nginx, or change the subscriber",
            ),
            (
                "c",
                false,
                "unmatched|subscribers[1] requires demo=nginx, but the cluster has no demo".to_owned(),
                "label the cluster to match demo=nginx, or change the subscriber",
            ),
            (
                "d",
                false,
                "rejected|TaintToleration: had taint {dedicated: x}, that the subscription didn't tolerate"
                    .to_owned(),
                "tolerate dedicated=x:NoSchedule in spec.clusterTolerations, or remove the taint from the cluster",
            ),
            (
                "e",
                false,
                "leaving|the cluster is being removed from the fleet".to_owned(),
                "",
            ),
            (
                "f",
                false,
                format!(
                    "rejected|TaintToleration: had taint {{{unschedulable}: x}}, that the subscription didn't tolerate"
                ),
                "wait until the cluster is ready",
            ),
            (
                "g",
                true,
                format!("chosen|it stays bound, although the cluster now has the taint {{{unschedulable}: x}}"),
                "",
            ),
        ]
        .map(|(name, bound, message, remedy)| (name.to_owned(), bound, message, remedy.to_owned()));
        assert_eq!(rows(&spec, &status, &clusters), expected);
    }

    #[test]
    fn reports_predicted_capacity() {
        let feed =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "desiredReplicas": 9});
        let inventory = Inventory::from_value(&json!({"spec": {"feeds": [feed]}}));
        let object = json!({"spec": {"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Dynamic"},
            "feeds": [feed], "subscribers": [{"clusterAffinity": {}}]}});
        let subscription = Subscription::from_value(&object).unwrap();
        let clusters = ["a", "b"].map(|name| cluster(name, &json!({}), &json!([])));
        let clusters: Fleet = clusters.iter().filter_map(Cluster::from_value).collect();
        let predictions = BTreeMap::from([
            (ClusterKey::new("ns", "a"), Ok(vec![Some(3.into())])),
            (ClusterKey::new("ns", "b"), Err("no answer".to_owned())),
        ]);
        let config = Config::default();
        let snapshot = Snapshot {
            inventory: Some(&inventory),
            predictions: &predictions,
            ..Snapshot::new(&subscription, &clusters, config.profile("default").unwrap())
        };
        let rows = explain(&snapshot, &place(&snapshot));
        assert_eq!(
            rows[0].capacity,
            BTreeMap::from([("apps/v1/Deployment/web".to_owned(), 3)])
        );
        assert_eq!(rows[1].message, "Predictor: no answer");
    }

    #[test]
    fn does_not_suggest_changing_identity_labels() {
        let affinity = json!({"matchLabels": {labels::CLUSTER_NAME: "member-1"}});
        let mut other = cluster("member-2", &json!({}), &json!([]));
        other["spec"]["clusterId"] = json!("id");
        let found = rows(
            &json!({"subscribers": [{"clusterAffinity": affinity}]}),
            &json!({}),
            &[other],
        );
        assert_eq!(
            found[0].3,
            "change subscribers[0]: a cluster's name and id are immutable"
        );
    }

    #[test]
    fn a_subscriber_without_affinity_matches_nothing() {
        let found = rows(
            &json!({"subscribers": [{}]}),
            &json!({}),
            &[cluster("a", &json!({}), &json!([]))],
        );
        assert_eq!(found[0].2, "unmatched|no subscriber has a clusterAffinity");
    }

    #[test]
    fn a_full_subgroup_leaves_the_rest_out() {
        let group = json!({"clusterAffinity": {"matchLabels": {"city": "x"}}, "subGroupStrategy": {"minClusters": 1}});
        let spec = json!({"schedulingBySubGroup": true, "subscribers": [group]});
        let city = json!({"city": "x"});
        let found = rows(
            &spec,
            &json!({}),
            &[cluster("a", &city, &json!([])), cluster("b", &city, &json!([]))],
        );
        assert_eq!(found[0].2, "chosen|");
        assert!(found[1].2.starts_with("fits|the matching subgroups"), "{found:?}");
        assert_eq!(found[1].3, "raise subGroupStrategy.minClusters");
    }
}
