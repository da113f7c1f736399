//! Which generation of a Subscription its conditions speak of: `kubectl wait` believes none that is about an earlier one.
//!
//! Just after an edit all clusters still have what they had, and say that all is well. A new feed or a new cluster shows in
//! the conditions by itself; that the scheduler has not answered, or that replicas have not moved yet, does not.

use std::sync::Arc;

use api::{reasons, spec_hash};
use machinery::meta;
use serde_json::Value;

use crate::feed::Feed;
use crate::moves::{self, Tally};

/// The `observedGeneration` of `Applied` and `Available`: the present one once the scheduler has bound the present spec and
/// the Descriptions (`tallies`) have their shares, until then the one that they have. `None` beside a scheduler that does
/// not say whether it could bind.
pub fn observed_generation(
    subscription: &Value,
    inventory: Option<&Value>,
    tallies: &[Arc<Tally>],
) -> Option<i64> {
    let status = &subscription["status"];
    let conditions = status["conditions"].as_array()?;
    let condition = |kind: &str| conditions.iter().find(|it| it["type"] == kind);
    let scheduled = condition(reasons::SCHEDULED_CONDITION)?;
    let told = condition(reasons::APPLIED).and_then(|it| it["observedGeneration"].as_i64());
    let (told, present) = (told.unwrap_or(0), meta::generation(subscription));
    let has_caught_up = told != present
        && scheduled["status"] == "True"
        && status["specHash"] == spec_hash::compute(&subscription["spec"])
        && inventory.is_none_or(|it| have_shares(subscription, it, tallies));
    Some(if has_caught_up { present } else { told })
}

/// Whether no bound cluster is sent another number of replicas than its share.
fn have_shares(subscription: &Value, inventory: &Value, tallies: &[Arc<Tally>]) -> bool {
    let of_home = moves::by_home(tallies);
    let mut entries = inventory["spec"]["feeds"].as_array().into_iter().flatten();
    entries.all(|entry| {
        let feed = Feed::from_value(entry);
        let path = entry["replicaJsonPath"].as_str().unwrap_or_default();
        let shares = moves::shares(subscription, &feed).unwrap_or_default();
        shares.into_iter().all(|(home, share)| {
            let mut own = of_home.get(home).into_iter().flatten();
            own.all(|it| it.delivers(&feed, path).is_none_or(|sent| sent == share))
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
        let answered = spec_hash::compute(&spec);
        for (case, scheduled, hash, sent, expected) in [
            ("all has followed", Some("True"), answered, 3, Some(2)),
            ("not decided yet", Some("True"), 1, 3, Some(1)),
            ("no cluster fits", Some("False"), answered, 3, Some(1)),
            ("replicas have not moved", Some("True"), answered, 5, Some(1)),
            ("another scheduler", None, 1, 3, None),
        ] {
            let mut conditions = vec![json!({"type": "Applied", "observedGeneration": 1})];
            conditions.extend(scheduled.map(|status| json!({"type": "Scheduled", "status": status})));
            let subscription = json!({"metadata": {"generation": 2}, "spec": spec, "status": {
                "conditions": conditions, "specHash": hash, "bindingClusters": ["home/a"],
                "replicas": {Feed::from_value(&feed).key(): [3]},
            }});
            let object = json!({"apiVersion": "apps/v1", "kind": "Deployment",
                                "metadata": {"namespace": "n", "name": "web"}, "spec": {"replicas": sent}});
            let raw = api::secret::encode(object.to_string());
            let description = Arc::new(json!({"metadata": {"namespace": "home"}, "spec": {"raw": [raw]}}));
            let tallies = [Arc::new(Tally::of(&description))];
            let observed = observed_generation(&subscription, Some(&inventory), &tallies);
            assert_eq!(observed, expected, "{case}");
        }
    }
}
