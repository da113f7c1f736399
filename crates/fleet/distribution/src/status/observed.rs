//! Determines the generation that a Subscription's conditions refer to, because `kubectl wait` ignores conditions of an
//! earlier one.
//!
//! Right after an edit, all clusters still run the old content and report that it is healthy. A new feed or cluster
//! changes the conditions anyway, but a pending scheduling decision or replica move does not.

use std::sync::Arc;

use fleet_api::apps::{FeedInventory, Subscription};
use fleet_api::{reasons, spec_hash};
use machinery::meta;
use serde_json::Value;

use crate::dividing::moves;
use crate::rows::DescriptionRow;

/// Returns the `observedGeneration` of `Applied` and `Available`. It advances to the current generation once the
/// scheduler has bound the current spec and the Descriptions have their shares. It is `None` if the scheduler does not
/// write the `Scheduled` condition.
pub fn observed_generation(
    subscription: &Value,
    inventory: Option<&Value>,
    counts: &[Arc<DescriptionRow>],
) -> Option<i64> {
    let status = Subscription::view(subscription).status();
    let condition = |kind: &str| status.conditions().iter().find(|it| it["type"] == kind);
    let scheduled = condition(reasons::SCHEDULED_CONDITION)?;
    let reported = condition(reasons::APPLIED).and_then(|it| it["observedGeneration"].as_i64());
    let (reported, current) = (reported.unwrap_or(0), meta::generation(subscription));
    let has_caught_up = reported != current
        && scheduled["status"] == "True"
        && fleet_api::view::unsigned(status.spec_hash()) == Some(spec_hash::compute(&subscription["spec"]))
        && inventory.is_none_or(|it| have_shares(subscription, it, counts));
    Some(if has_caught_up { current } else { reported })
}

/// Returns whether every bound cluster's Descriptions deliver exactly its share.
fn have_shares(subscription: &Value, inventory: &Value, counts: &[Arc<DescriptionRow>]) -> bool {
    let by_cluster = moves::by_namespace(counts);
    let mut entries = FeedInventory::view(inventory).spec().feeds().iter();
    entries.all(|entry| {
        let feed = entry.feed();
        let path = entry.replica_json_path().unwrap_or_default();
        let shares = moves::shares(subscription, &feed).unwrap_or_default();
        shares.into_iter().all(|(namespace, share)| {
            let mut own = by_cluster.get(namespace).into_iter().flatten();
            own.all(|it| {
                it.delivered_replicas(&feed, path)
                    .is_none_or(|sent| sent == share)
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_is_observed_when_it_is_bound_and_its_replicas_have_moved() {
        let feed = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "n", "name": "web",
                          "replicaJsonPath": "/spec/replicas"});
        let spec = json!({"schedulingStrategy": "Dividing"});
        let inventory = json!({"spec": {"feeds": [feed]}});
        let current_hash = spec_hash::compute(&spec);
        for (case, scheduled, hash, sent, expected) in [
            ("caught up", Some("True"), current_hash, 3, Some(2)),
            ("old spec hash", Some("True"), 1, 3, Some(1)),
            ("no cluster fits", Some("False"), current_hash, 3, Some(1)),
            ("replicas have not moved", Some("True"), current_hash, 5, Some(1)),
            ("another scheduler", None, 1, 3, None),
        ] {
            let mut conditions = vec![json!({"type": "Applied", "observedGeneration": 1})];
            conditions.extend(scheduled.map(|status| json!({"type": "Scheduled", "status": status})));
            let subscription = json!({"metadata": {"generation": 2}, "spec": spec, "status": {
                "conditions": conditions, "specHash": hash, "bindingClusters": ["ns/a"],
                "replicas": {crate::Feed::from_value(&feed).key(): [3]},
            }});
            let object = json!({"apiVersion": "apps/v1", "kind": "Deployment",
                                "metadata": {"namespace": "n", "name": "web"}, "spec": {"replicas": sent}});
            let raw = fleet_api::secret::encode(object.to_string());
            let description = Arc::new(json!({"metadata": {"namespace": "ns"}, "spec": {"raw": [raw]}}));
            let counts = [Arc::new(DescriptionRow::new(&description))];
            let observed = observed_generation(&subscription, Some(&inventory), &counts);
            assert_eq!(observed, expected, "{case}");
        }
    }
}
