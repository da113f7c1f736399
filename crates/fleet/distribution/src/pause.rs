//! Puts [pauses](fleet_api::pause) into effect on Descriptions, and removes those that have expired.
//!
//! Rendering goes on during a pause, so that a cluster goes straight to the current content when it is resumed.

use std::sync::Arc;

use fleet_api::pause::{self, Confirmation, IN_EFFECT, Pause};
use fleet_api::recovery::{self, HOLD, RECOVERED};
use fleet_api::teams::{self, Owner};
use fleet_api::{apps, reasons};
use jiff::Timestamp;
use machinery::{ApiResource, meta};
use serde_json::{Map, Value, json};

use crate::action::{Action, Next, Plan};

/// The pauses of one Subscription in one cluster.
#[derive(Debug)]
pub struct Pauses {
    ids: Vec<String>,
    /// The open recovery in which the cluster has returned. It holds each new Description.
    recovery: Option<String>,
    /// Whether the cluster is being removed, or the Subscription's Team has lost it. A deletion does not wait then.
    is_revoked: bool,
}

impl Pauses {
    /// `owner` is that of the Subscription's namespace.
    pub fn new(subscription: &Value, owner: &Owner, cluster: &Value) -> Self {
        Self {
            ids: Pause::all(subscription, cluster).iter().map(Pause::id).collect(),
            recovery: meta::annotation(cluster, RECOVERED).map(str::to_owned),
            is_revoked: meta::is_deleting(cluster)
                || matches!(owner, Owner::Frozen(_))
                || owner.bounds().is_some_and(|it| !it.selects(cluster)),
        }
    }

    fn list(&self, is_held: bool) -> Option<String> {
        let all = Vec::from_iter(
            is_held
                .then_some(HOLD)
                .into_iter()
                .chain(self.ids.iter().map(String::as_str)),
        );
        (!all.is_empty()).then(|| all.join(","))
    }

    /// Returns the patch that brings a Description's list of pauses up to date, if it needs one.
    pub fn patch(&self, description: &Value) -> Option<Action> {
        let is_exempt =
            teams::set_up_by(description).is_some() || self.is_revoked && meta::is_deleting(description);
        // A held Description has applied nothing, so its deletion removes nothing.
        let is_held = recovery::is_held(description)
            && !meta::is_deleting(description)
            && !Confirmation::of(description).is_some_and(|it| it.changes.is_empty());
        let ids = self.list(is_held).filter(|_| !is_exempt);
        let ids = ids.as_deref();
        let version = meta::resource_version(description);
        let patch = || json!({"metadata": {"resourceVersion": version, "annotations": {IN_EFFECT: ids}}});
        (pause::in_effect(description) != ids)
            .then(|| Action::patch(&apps::DESCRIPTIONS, description, patch()))
    }

    /// Extends a Base's plan, so that a deployer sees none of its writes before the pauses.
    pub fn add_to(&self, plan: &mut Plan, descriptions: &[Arc<Value>]) {
        let Some(ids) = &self.list(self.recovery.is_some()) else {
            return;
        };
        for action in &mut plan.actions {
            if let Action::Create { resource, object } = action
                && *resource == apps::DESCRIPTIONS
            {
                meta::set_annotation(object, IN_EFFECT, ids);
                if let Some(recovery) = &self.recovery {
                    meta::set_annotation(object, RECOVERED, recovery);
                }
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
    fn a_recovery_holds_a_new_description_until_it_would_change_nothing() {
        let cluster = json!({"metadata": {"annotations": {RECOVERED: "r", pause::CLUSTER: "hotfix"}}});
        let pauses = Pauses::new(&Value::Null, &Owner::default(), &cluster);
        let mut plan = Plan::from_iter([Action::Create {
            resource: apps::DESCRIPTIONS,
            object: json!({}),
        }]);
        pauses.add_to(&mut plan, &[]);
        let Some(Action::Create { mut object, .. }) = plan.actions.pop() else {
            panic!("expected a create")
        };
        assert!(recovery::is_held(&object) && pauses.patch(&object).is_none());
        for (changes, expected) in [
            (vec!["update".to_owned()], None),
            (vec![], Some(json!(Pause::default().id()))),
        ] {
            let confirmation = Confirmation {
                pauses: HOLD.to_owned(),
                changes,
            };
            object["status"] = json!({"conditions": [confirmation.to_condition(Timestamp::UNIX_EPOCH)]});
            let written = pauses.patch(&object).map(|action| {
                let Action::Patch { patch, .. } = action else {
                    panic!("expected a patch")
                };
                patch["metadata"]["annotations"][IN_EFFECT].clone()
            });
            assert_eq!(written, expected);
        }
        // One that was released is not held again.
        meta::set_annotation(&mut object, IN_EFFECT, &Pause::default().id());
        object["status"] = Value::Null;
        assert!(pauses.patch(&object).is_none());
    }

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
