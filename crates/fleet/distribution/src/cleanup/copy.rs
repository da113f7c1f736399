//! Deletes the private templates and HelmCharts that no application reads.

use std::sync::Arc;
use std::time::Duration;

use fleet_api::resolver::Resolver;
use jiff::Timestamp;
use machinery::meta;
use serde_json::Value;

use super::protection::resource_of;
use crate::action::{Action, Next, Plan};

/// The minimum age of a copy that is deleted because nothing lists it. A copy is created before it is listed, and a
/// restore may create it before its Subscription.
pub const GRACE: Duration = Duration::from_mins(10);

/// Deletes the copies of a Subscription that is about to be gone.
pub fn delete_all<'a>(copies: impl Iterator<Item = &'a Arc<Value>>) -> Vec<Action> {
    copies
        .filter(|it| !meta::is_deleting(it))
        .map(|it| Action::delete(&resource_of(it), it))
        .collect()
}

/// Returns the plan that deletes a copy which an interrupted write has left, and otherwise `plan`.
pub fn collect(copy: &Value, owner: Option<&Value>, now: Timestamp, mut plan: Plan) -> Plan {
    if meta::is_deleting(copy) || owner.is_some_and(|it| Resolver::new(it).reads(copy)) {
        return plan;
    }
    let created = meta::creation_timestamp(copy).parse().unwrap_or(now);
    let age = Duration::try_from(now.duration_since(created)).unwrap_or_default();
    if age >= GRACE {
        return Plan::from_iter([Action::delete(&resource_of(copy), copy)]);
    }
    plan.next = Next::RequeueAfter(GRACE - age);
    plan
}

#[cfg(test)]
mod tests {
    use fleet_api::feed::Feed;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_old_copy_that_is_not_listed_is_deleted() {
        let created: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let mut copy =
            json!({"kind": "HelmChart", "metadata": {"name": "web", "creationTimestamp": created}});
        let recreated = json!({"metadata": {"namespace": "shop", "name": "staging"}});
        let (slot, mut owner) = (
            fleet_api::resolver::Slot::Private("shop/staging".into()),
            recreated.clone(),
        );
        slot.assign(&mut owner, &Feed::from_object(&copy));
        slot.assume(&mut copy);
        for (owner, age, is_deleted) in [
            (Some(&owner), GRACE, false),
            (Some(&recreated), GRACE, true),
            (None, GRACE, true),
            (None, GRACE / 2, false),
        ] {
            let plan = collect(&copy, owner, created + age, Plan::default());
            assert_eq!(plan.has_writes(), is_deleted, "{owner:?} {age:?}");
            assert_eq!(plan.next == Next::RequeueAfter(GRACE / 2), age < GRACE);
        }
    }
}
