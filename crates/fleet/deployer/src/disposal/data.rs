//! The part of the deletion decision that concerns data: only a step forward deletes it, and only after its retention period.

use fleet_api::retention::{self, FROM, HOLDERS, PERIOD, UNTIL};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use super::{Disposal, Installing, KeepReason, Needs, contains, protection};
use crate::claims::Data;
use crate::order::Stage;
use crate::plan::{self, ObjectId};
use crate::release;

/// The annotations that an object has only while it is retained.
pub(crate) const RETAINED: [&str; 3] = [UNTIL, FROM, HOLDERS];

/// The state of the release or StatefulSet that an object belongs or belonged to.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    /// There is none, or it does not use the object any more.
    #[default]
    Gone,
    /// It is wanted or still being removed, so it may use the object again.
    Undecided,
    /// It exists and has the object.
    Present(ObjectId),
}

/// Returns the releases and StatefulSets that an object names as its holders.
pub(crate) fn holders(live: &Value) -> Vec<ObjectId> {
    let listed: Vec<Value> = meta::annotation(live, HOLDERS)
        .and_then(|it| serde_json::from_str(it).ok())
        .unwrap_or_default();
    listed
        .iter()
        .filter_map(ObjectId::from_json)
        .chain(release::installed_by(live))
        .collect()
}

/// Returns the period that applies to an object. Its own annotation outlives its Subscription and Description.
pub(crate) fn period<'a>(live: &'a Value, needs: &'a Needs) -> Option<&'a str> {
    needs.period.as_deref().or(meta::annotation(live, PERIOD))
}

/// Returns whether [`decide`] depends on the object's data. Reading that costs requests.
pub(crate) fn depends_on_data(live: &Value, needs: &Needs) -> bool {
    let id = ObjectId::from_object(live);
    Stage::for_object(&id) <= Stage::Crds
        || needs.rollback.is_some()
        || needs.gone_back.is_some()
        || needs.installing.is_some()
        || !needs.receivers.is_empty()
        || needs.newest.iter().any(|it| it.is_same_object(&id))
        || period(live, needs).is_some() && !release::is_release(&id)
}

/// Decides about an object or release that nothing else keeps.
pub(crate) fn decide(live: &Value, data: &Data, holder: &Holder, needs: &Needs, now: Timestamp) -> Disposal {
    if let Holder::Present(holder) = holder {
        return Disposal::Release(KeepReason::TakenOver(holder.to_string()));
    }
    let (id, deadline) = (ObjectId::from_object(live), retention::deadline(live));
    let is_purged = needs
        .purged
        .contains(&retention::token(meta::uid(live), meta::annotation(live, UNTIL)));
    let is_data = data.exists && !is_purged;
    if is_data && deadline.is_none() && is_left_by_rollback(&id, needs) {
        return Disposal::Leave;
    }
    let is_newest = || {
        needs
            .newest
            .iter()
            .any(|it| it.is_same_object(&id) || contains(live, it))
    };
    let is_revocable = needs.rollback.is_some() && deadline.is_none();
    let may_operate = needs.has_held_operand && Stage::for_object(&id) < Stage::CustomResources;
    let is_behind = needs.rollback.is_some() || needs.gone_back.is_some();
    // It ran before the version that failed, and its earlier application no longer has it.
    let has_moved = is_behind && !is_purged && crate::desired::is_taken_over(live);
    if (is_data || has_moved) && is_newest() || is_revocable && (is_data || may_operate) {
        return Disposal::Hold(needs.subscription.clone());
    }
    let managed = Vec::from_iter(data.contents.iter().filter(|it| plan::owner(it).is_some()));
    if let Some(until) = deadline {
        // What a chart renders is unknown until it is deployed.
        let may_return = needs.installing.is_some()
            || !needs.receivers.is_empty()
            || is_behind && needs.newest.iter().any(release::is_release);
        let is_due =
            (is_purged || until <= now && !may_return) && *holder == Holder::Gone && managed.is_empty();
        return if is_due {
            Disposal::Delete
        } else {
            Disposal::Retain(until)
        };
    }
    // Another object may be what the release fails on, such as a Service with its port.
    let is_from_chart =
        meta::label(live, "app.kubernetes.io/managed-by") == Some("Helm") && !release::is_release(&id);
    if let Some(installing) = needs
        .installing
        .as_ref()
        .filter(|it| data.exists || is_from_chart || !it.has_failed)
    {
        return Disposal::Wait(format!(
            "{} to be deployed, which may take it over",
            installing.release
        ));
    }
    // Waiting would keep this application from being ready, on which the other may depend.
    // Data that is going to be retained can be taken over later.
    let is_retained = period(live, needs).and_then(retention::duration).is_some();
    let may_take = |it: &Installing| {
        let is_near = it.may_receive(&id);
        if is_data {
            is_near || !is_retained
        } else {
            is_near && !release::is_release(&id) && (is_from_chart || !it.has_failed)
        }
    };
    if let Some((_, subscription)) = needs.receivers.iter().find(|it| may_take(&it.0)) {
        return Disposal::Hold(subscription.clone());
    }
    let own = period(live, needs)
        .and_then(retention::duration)
        .filter(|_| is_data && !release::is_release(&id));
    let own = own.map(|it| now.checked_add(it).unwrap_or(Timestamp::MAX));
    match own
        .into_iter()
        .chain(managed.iter().filter_map(|it| retention::deadline(it)))
        .max()
    {
        Some(until) => Disposal::Retain(whole_seconds(until)),
        None if managed.is_empty() => Disposal::Delete,
        None => Disposal::Defer,
    }
}

fn is_left_by_rollback(id: &ObjectId, needs: &Needs) -> bool {
    needs
        .gone_back
        .as_ref()
        .is_some_and(|it| !it.confirmed.iter().any(|feed| id.is_from_feed(feed)))
}

/// Rounds up, because an annotation has no fractions and a period must not be cut short.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second() + i64::from(time.subsec_nanosecond() > 0)).unwrap_or(time)
}

/// Returns the merge patch that gives a wanted object its retention period, and ends its retention.
pub(crate) fn wanted_patch(live: &Value, period: Option<&str>) -> Option<Value> {
    let period = period.filter(|it| retention::duration(it).is_some() && protection(live).is_none());
    let desired = RETAINED
        .map(|key| (key, None))
        .into_iter()
        .chain([(PERIOD, period)]);
    let changed = Vec::from_iter(desired.filter(|(key, value)| meta::annotation(live, key) != *value));
    (!changed.is_empty()).then(|| json!({"metadata": {"annotations": Value::from_iter(changed)}}))
}

#[cfg(test)]
mod tests;
