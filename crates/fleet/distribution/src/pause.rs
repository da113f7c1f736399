//! Puts [pauses](fleet_api::pause) into effect on Descriptions, and removes those that have expired.
//!
//! Rendering goes on during a pause, so that a cluster goes straight to the current content when it is resumed.

use std::sync::Arc;

use fleet_api::pause::{self, IN_EFFECT, Pause};
use fleet_api::teams::{self, Owner};
use fleet_api::{apps, reasons};
use jiff::Timestamp;
use machinery::{ApiResource, meta};
use serde_json::{Map, Value, json};

use crate::action::{Action, Next, Plan};

/// The pauses of one Subscription in one cluster.
#[derive(Debug)]
pub struct Pauses {
    ids: Option<String>,
    /// Whether the cluster is being removed, or the Subscription's Team has lost it. A deletion does not wait then.
    is_revoked: bool,
}

impl Pauses {
    /// `owner` is that of the Subscription's namespace.
    pub fn new(subscription: &Value, owner: &Owner, cluster: &Value) -> Self {
        let ids = Vec::from_iter(Pause::all(subscription, cluster).iter().map(Pause::id));
        Self {
            ids: (!ids.is_empty()).then(|| ids.join(",")),
            is_revoked: meta::is_deleting(cluster)
                || matches!(owner, Owner::Frozen(_))
                || owner.bounds().is_some_and(|it| !it.selects(cluster)),
        }
    }

    /// Returns the patch that brings a Description's list of pauses up to date, if it needs one.
    pub fn patch(&self, description: &Value) -> Option<Action> {
        let is_exempt =
            teams::set_up_by(description).is_some() || self.is_revoked && meta::is_deleting(description);
        let ids = self.ids.as_deref().filter(|_| !is_exempt);
        let version = meta::resource_version(description);
        let patch = || json!({"metadata": {"resourceVersion": version, "annotations": {IN_EFFECT: ids}}});
        (pause::in_effect(description) != ids)
            .then(|| Action::patch(&apps::DESCRIPTIONS, description, patch()))
    }

    /// Extends a Base's plan, so that a deployer sees none of its writes before the pauses.
    pub fn add_to(&self, plan: &mut Plan, descriptions: &[Arc<Value>]) {
        let Some(ids) = &self.ids else {
            return;
        };
        for action in &mut plan.actions {
            if let Action::Create { resource, object } = action
                && *resource == apps::DESCRIPTIONS
            {
                meta::set_annotation(object, IN_EFFECT, ids);
            }
        }
        plan.actions
            .splice(..0, descriptions.iter().filter_map(|it| self.patch(it)));
    }
}

/// Removes the expired pauses of a ManagedCluster or Subscription, and requeues it for the others.
pub fn plan_expiry(resource: &ApiResource, object: &Value, now: Timestamp) -> Plan {
    let own = Pause::of_subscription(object).map(|(namespace, it)| (pause::subscription_key(namespace), it));
    let all = own.chain(Pause::of_cluster(object).map(|it| (pause::CLUSTER.to_owned(), it)));
    let ends = all.filter_map(|(key, it)| Some((key, it.until?)));
    let (expired, remaining): (Vec<_>, Vec<_>) = ends.partition(|it| it.1 <= now);
    let mut plan = Plan::default();
    if !expired.is_empty() {
        let note = format!("the pause of {} cluster(s) has expired", expired.len());
        let cleared = Map::from_iter(expired.into_iter().map(|it| (it.0, Value::Null)));
        plan.push(Action::patch(
            resource,
            object,
            json!({"metadata": {"resourceVersion": meta::resource_version(object), "annotations": cleared}}),
        ));
        plan.push(Action::normal(object, reasons::PAUSE_EXPIRED, note));
    }
    if let Some(end) = remaining.iter().map(|it| it.1).min() {
        // Timers do not follow changes of the wall clock.
        plan.next = Next::RequeueAfter(
            end.duration_since(now)
                .unsigned_abs()
                .min(std::time::Duration::from_mins(1)),
        );
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_delays_no_revocation_and_no_removal_of_a_cluster() {
        let team = |env: &str| {
            let team = json!({"metadata": {"name": "shop"}, "spec": {"clusterSelector": {"matchLabels": {"env": env}}}});
            Owner::Team(Arc::new(teams::Bounds::new(&team, |_| true).unwrap()))
        };
        let cluster =
            json!({"metadata": {"labels": {"env": "a"}, "annotations": {pause::CLUSTER: "by hand"}}});
        let mut removed = cluster.clone();
        removed["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let setup = json!({"metadata": {"labels": {teams::SETUP_LABEL: "shop"}}});
        for (owner, cluster, holds_deletion) in [
            (Owner::Admin, &cluster, true),
            (team("a"), &cluster, true),
            (team("b"), &cluster, false),
            (Owner::Frozen(String::new()), &cluster, false),
            (Owner::Admin, &removed, false),
        ] {
            let pauses = Pauses::new(&Value::Null, &owner, cluster);
            let paused = [&json!({}), &deleted, &setup].map(|it| pauses.patch(it).is_some());
            assert_eq!(paused, [true, holds_deletion, false], "{owner:?}");
        }
    }
}
