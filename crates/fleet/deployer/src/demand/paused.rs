//! Keeps an agent that does not know pauses, as after a downgrade, from deleting what a pause holds. Pure.
//!
//! An agent deletes nothing without the demand, so the hub withholds it.

use fleet_api::pause::{self, Pause};
use fleet_api::teams;
use machinery::meta;
use serde_json::Value;

use crate::plan;

/// Returns whether to withhold the demand. That stops all deletions in the cluster, so a Team's own pause does not count.
/// No pause delays the revocation of a Team or the removal of a cluster.
pub(super) fn holds_deletions(cluster: &Value, descriptions: &[Value]) -> bool {
    let is_paused = |it: &Value| pause::in_effect(it).is_some() && teams::of(it).is_none();
    let is_revocation = |it: &Value| {
        teams::set_up_by(it).is_some()
            && (meta::is_deleting(it) || !plan::leftovers(it, [], &plan::desired_ids(it)).is_empty())
    };
    (Pause::of_cluster(cluster).is_some() || descriptions.iter().any(is_paused))
        && !meta::is_deleting(cluster)
        && !descriptions.iter().any(is_revocation)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_team_cannot_hold_others_and_no_revocation_waits() {
        let deleted = |mut object: Value| {
            meta::set_text(&mut object, "deletionTimestamp", "2026-01-01T00:00:00Z");
            object
        };
        let cluster = json!({"metadata": {"annotations": {pause::CLUSTER: "hotfix"}}});
        let paused =
            |labels: Value| json!({"metadata": {"labels": labels, "annotations": {pause::IN_EFFECT: "1"}}});
        let setup = json!({"metadata": {"labels": {teams::SETUP_LABEL: "shop"}}});
        let mut narrowed = setup.clone();
        narrowed["status"] =
            json!({"manifestStatuses": [{"apiVersion": "v1", "kind": "Namespace", "name": "shop"}]});
        for (cluster, description, expected) in [
            (json!({}), json!({}), false),
            (json!({}), deleted(paused(json!({}))), true),
            (json!({}), paused(json!({teams::LABEL: "shop"})), false),
            (cluster.clone(), setup.clone(), true),
            (cluster.clone(), deleted(setup), false),
            (cluster.clone(), narrowed, false),
            (deleted(cluster), paused(json!({})), false),
        ] {
            let descriptions = [description];
            assert_eq!(
                holds_deletions(&cluster, &descriptions),
                expected,
                "{cluster} {descriptions:?}"
            );
        }
    }
}
