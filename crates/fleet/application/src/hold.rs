//! Freezes Subscriptions while a command writes several of their objects, so that members get all of the writes or
//! none.
//!
//! A [`Hold`] is a change set that only the Subscription carries, and that never completes. A
//! command that is killed leaves it in place, and the same command removes it when it runs again. A released hold
//! leaves no trace on any object, so controllers without change set support have nothing to record.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet_api::annotations::{APPLIED_OBJECTS, OVERRIDES_REVISION};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::change_set::{self, Hold, held_by};
use fleet_api::feed::Feed;
use fleet_api::resolver::{Resolver, Slot};
use k8s_client::Patch;
use machinery::meta;
use machinery::meta::namespaced_name;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::applied::{self, contains_feed};
use crate::{DryRunMode, Error};
use fleet_client::Hub;
use fleet_client::resolve::ObjectRef;

/// How long the controllers get to acknowledge a write. If they are down, they will start with all writes in their
/// caches.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// The writes that a command is about to make.
#[derive(Default)]
pub(crate) struct PlannedWrites<'a> {
    /// The command's hold.
    pub(crate) hold: Hold,
    /// The objects that it creates, changes or deletes.
    pub(crate) changes: Vec<&'a Value>,
    /// The Subscription that the changed overrides are applied with.
    pub(crate) owner: Option<&'a Value>,
    /// Whether the command writes the owner's whole application, and so supersedes any interrupted command.
    pub(crate) is_full_apply: bool,
    /// The Subscriptions that the files put into a change set of their own.
    pub(crate) exempt: Vec<String>,
}

impl PlannedWrites<'_> {
    fn is_owner(&self, subscription: &Value) -> bool {
        self.owner
            .is_some_and(|it| namespaced_name(it) == namespaced_name(subscription))
    }

    /// Whether the overrides applied with a Subscription change. They then take effect regardless of their policy.
    fn changes_overrides_of(&self, subscription: &Value) -> bool {
        self.is_owner(subscription)
            && self
                .changes
                .iter()
                .any(|it| applied::is_override(&Feed::from_object(it)))
    }

    /// Returns the number of changes that concern a Subscription.
    fn count_changes(&self, subscription: &Value) -> usize {
        let key = namespaced_name(subscription);
        let is_this_subscription =
            |it: &Value| applied::is_subscription(&Feed::from_object(it)) && namespaced_name(it) == key;
        let states = self.changes.iter().copied().filter(|it| is_this_subscription(it));
        let feeds: Vec<Feed> = states
            .chain([subscription])
            .flat_map(Feed::all_from_spec)
            .collect();
        let concerns = |it: &Value| match applied::feed_of(it) {
            feed if applied::is_override(&feed) => {
                fleet_api::overrides::belongs_to(it, subscription)
                    || contains_feed(&feeds, &fleet_api::apps::Globalization::view(it).target())
            }
            feed if applied::is_rollout(&feed) => {
                feed.namespace == meta::namespace(subscription)
                    && fleet_api::rollouts::Rollout::view(it).spec().subscription()
                        == meta::name(subscription)
            }
            feed => {
                let reads = || Resolver::new(subscription).is_changed_by(&Slot::of_shown(it), &feed);
                is_this_subscription(it) || contains_feed(&feeds, &feed) && reads()
            }
        };
        self.changes.iter().filter(|it| concerns(it)).count()
    }

    fn decide(&self, subscription: &Value) -> Decision {
        // No write reaches another application, whose own interrupted command may have the same ID.
        if self.owner.is_some()
            && !self.is_owner(subscription)
            && Resolver::new(subscription).is_application()
        {
            return Decision::Skip;
        }
        match held_by(subscription) {
            Some(hold) if self.completes(&hold) => Decision::Hold,
            Some(_) if self.count_changes(subscription) > 0 => Decision::HeldByAnother,
            None if !self.has_user_change_set(subscription) && self.needs_hold(subscription) => {
                Decision::Hold
            }
            Some(_) | None => Decision::Skip,
        }
    }

    /// Whether this command is a rerun of an interrupted one, or supersedes it.
    fn completes(&self, interrupted: &Hold) -> bool {
        let superseded = self.owner.filter(|_| self.is_full_apply).and_then(held_by);
        *interrupted == self.hold || superseded.as_ref() == Some(interrupted)
    }

    /// Whether a Subscription without a hold waits for a change set, or the files put it into one.
    fn has_user_change_set(&self, subscription: &Value) -> bool {
        let is_waiting =
            change_set::from_object(subscription).is_some() && change_set::is_frozen(subscription);
        is_waiting || self.exempt.contains(&namespaced_name(subscription))
    }

    /// Whether a Subscription's clusters could otherwise get a part of the writes. A Source that edits one object makes
    /// two changes, because it also annotates its Subscription.
    fn needs_hold(&self, subscription: &Value) -> bool {
        self.changes_overrides_of(subscription)
            || match self.count_changes(subscription) {
                0 => false,
                // A dependent must not start before the other writes, which may be for its dependencies.
                1 => self.changes.len() > 1 && distribution::ordering::dependencies::has_any(subscription),
                _ => true,
            }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Hold,
    /// A single write is atomic, and a user's own change set must not be replaced.
    Skip,
    /// Releasing the Subscription would deliver another command's partial writes.
    HeldByAnother,
}

/// The Subscriptions that a command has frozen. They stay frozen unless the hold is released.
#[must_use]
pub(crate) struct Held {
    held: Vec<Value>,
    /// The Subscription whose overrides take effect on release.
    overridden: Option<Value>,
    /// Annotations to write with the release, by `NAMESPACE/NAME`.
    on_release: BTreeMap<String, Value>,
}

impl Held {
    /// Freezes the Subscriptions that need it, and waits until the controllers have observed that.
    pub(crate) async fn begin(
        hub: &Hub,
        subscriptions: &[Value],
        plan: &PlannedWrites<'_>,
    ) -> Result<Self, Error> {
        let mut held = Vec::new();
        // The owner is frozen last, because until then it names the interrupted command that this one supersedes.
        let (owner, others): (Vec<&Value>, _) = subscriptions.iter().partition(|it| plan.is_owner(it));
        for subscription in others.into_iter().chain(owner) {
            match plan.decide(subscription) {
                // It was created with the hold.
                Decision::Hold
                    if held_by(subscription).as_ref() == Some(&plan.hold)
                        && !has_tombolo_controllers(subscription) =>
                {
                    held.push(subscription.clone())
                }
                Decision::Hold => {
                    held.extend(annotate(hub, subscription, &plan.hold.annotations(subscription)).await?);
                }
                Decision::HeldByAnother => hub.warn(&format!(
                    "subscription {:?} does not get this change yet: {}",
                    namespaced_name(subscription),
                    change_set::interrupted(subscription).unwrap_or_default()
                )),
                Decision::Skip => {}
            }
        }
        // Templates reach the controllers through another watch, which may overtake that of the Subscriptions.
        let deadline = Instant::now() + ACK_TIMEOUT;
        for subscription in held.iter().filter(|it| has_tombolo_controllers(it)) {
            let is_acknowledged = |it: &Value| plan.hold.is_acknowledged(it);
            wait(hub, &object_ref(subscription), deadline, is_acknowledged).await?;
        }
        // An interrupted command may have written the overrides already.
        let has_feeds = |it: &Value| !Feed::all_from_spec(it).is_empty();
        let must_apply =
            |it: &&Value| plan.changes_overrides_of(it) || held_by(it).is_some() && has_feeds(it);
        let overridden = plan.owner.filter(must_apply).cloned();
        Ok(Self {
            held,
            overridden,
            on_release: BTreeMap::new(),
        })
    }

    /// Has the release of a Subscription write these annotations too. Returns `false` if it is not held.
    pub(crate) fn annotate_on_release(&mut self, name: &str, annotations: &Value) -> bool {
        self.on_release.insert(name.to_owned(), annotations.clone());
        self.held.iter().any(|it| namespaced_name(it) == name)
    }

    /// Releases the Subscriptions if all `writes` succeeded.
    pub(crate) async fn release(self, hub: &Hub, writes: Result<(), Error>) -> Result<(), Error> {
        if let Err(error) = writes {
            let note = |it: &Value| {
                let reason = change_set::interrupted(it).unwrap_or_default();
                Error::LeftFrozen {
                    subscription: namespaced_name(it),
                    reason: reason.to_owned(),
                }
            };
            let notes: Vec<Error> = self.held.iter().map(note).collect();
            return Err(if notes.is_empty() {
                error
            } else {
                Error::Several([error].into_iter().chain(notes).collect())
            });
        }
        if let Some(owner) = &self.overridden {
            annotate(
                hub,
                owner,
                &json!({OVERRIDES_REVISION: meta::resource_version(owner)}),
            )
            .await?;
        }
        for subscription in &self.held {
            let live = applied::read(hub, &object_ref(subscription)).await?;
            let mut annotations = self
                .on_release
                .get(&namespaced_name(subscription))
                .and_then(Value::as_object)
                .cloned()
                .unwrap_or_default();
            match live.filter(|it| held_by(it).is_some()) {
                Some(live) if held_by(&live) == held_by(subscription) => {
                    annotations.extend(Hold::removal().as_object().cloned().unwrap_or_default());
                }
                Some(_) => hub.warn(&format!(
                    "another command is changing subscription {:?} at the same time",
                    namespaced_name(subscription)
                )),
                None => {}
            }
            if !annotations.is_empty() {
                annotate(hub, subscription, &annotations.into()).await?;
            }
        }
        Ok(())
    }
}

/// Deletes objects, and waits until the controllers have removed their finalizers.
pub(crate) async fn delete_and_wait(
    hub: &Hub,
    objects: &[(ObjectRef, Value)],
    dry_run: DryRunMode,
) -> Result<(), Error> {
    for (object, _) in objects {
        match crate::delete::send_delete(hub, object, dry_run).await {
            Err(error) if error.is_not_found() => {}
            outcome => outcome.map_err(Error::hub(format!("cannot delete {}", object.title())))?,
        }
    }
    let deadline = Instant::now() + ACK_TIMEOUT;
    for (object, _) in objects.iter().filter(|_| dry_run == DryRunMode::No) {
        wait(hub, object, deadline, |it| !meta::is_deleting(it)).await?;
    }
    Ok(())
}

/// Whether Tombolo's controllers have reported on a Subscription. Clusternet's controllers write no conditions.
pub(crate) fn has_tombolo_controllers(subscription: &Value) -> bool {
    machinery::conditions::condition(subscription, fleet_api::reasons::APPLIED).is_some()
}

fn object_ref(subscription: &Value) -> ObjectRef {
    ObjectRef {
        resource: SUBSCRIPTIONS,
        namespace: Some(meta::namespace(subscription).to_owned()),
        name: meta::name(subscription).to_owned(),
    }
}

/// Waits until an object is gone or `is_done`, at most until the deadline.
async fn wait(
    hub: &Hub,
    object: &ObjectRef,
    deadline: Instant,
    is_done: impl Fn(&Value) -> bool,
) -> Result<(), Error> {
    while Instant::now() < deadline
        && let Some(live) = applied::read(hub, object).await?
        && !is_done(&live)
    {
        crate::cached::next_poll(hub, &live, deadline, &is_done).await;
    }
    Ok(())
}

/// Updates the [list of objects](applied) that were applied with a Subscription, and returns the updated Subscription.
pub(crate) async fn record_applied(
    hub: &Hub,
    subscription: &Value,
    added: &[Feed],
    removed: &[Feed],
) -> Result<Value, Error> {
    let text = applied::updated_annotation(subscription, added, removed);
    if meta::annotation(subscription, APPLIED_OBJECTS) == Some(&text) {
        return Ok(subscription.clone());
    }
    let patched = annotate(hub, subscription, &json!({APPLIED_OBJECTS: text})).await?;
    Ok(patched.unwrap_or_else(|| subscription.clone()))
}

/// Patches a Subscription's annotations. Returns `None` if it is gone, or if the user may write only templates.
pub(crate) async fn annotate(
    hub: &Hub,
    subscription: &Value,
    annotations: &Value,
) -> Result<Option<Value>, Error> {
    let (namespace, name) = (meta::namespace(subscription), meta::name(subscription));
    let (patch, key) = (
        json!({"metadata": {"annotations": annotations}}),
        namespaced_name(subscription),
    );
    match hub
        .client
        .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
        .await
    {
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) if error.is_forbidden() => {
            hub.warn(&format!(
                "without the permission to patch subscription {key:?}, its clusters may get these changes one by one"
            ));
            Ok(None)
        }
        patched => patched
            .map(Some)
            .map_err(Error::hub(format!("cannot annotate subscription {key:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use fleet_api::annotations::CHANGE_SET;

    use super::*;

    #[test]
    fn an_apply_neither_holds_nor_releases_another_application() {
        let maps = ["a", "b"]
            .map(|name| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}));
        let feeds = maps.each_ref().map(|it| Feed::from_object(it).to_value());
        let subscription = |name: &str, annotations: Value| json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"feeds": feeds}});
        let staging = subscription("staging", json!({APPLIED_OBJECTS: "[]"}));
        let plan = PlannedWrites {
            hold: "apply-1".into(),
            changes: maps.iter().collect(),
            owner: Some(&staging),
            ..PlannedWrites::default()
        };
        for (annotations, expected) in [
            (json!({}), Decision::Hold),
            (json!({APPLIED_OBJECTS: "[]"}), Decision::Skip),
            (
                json!({APPLIED_OBJECTS: "[]", CHANGE_SET: Hold::from("apply-1").change_set("uid")}),
                Decision::Skip,
            ),
        ] {
            let other = subscription("other", annotations);
            assert_eq!(plan.decide(&other), expected, "{other}");
        }
    }

    #[test]
    fn holds_for_several_writes_and_releases_only_what_it_completes() {
        let api = "apps.clusternet.io/v1alpha1";
        let map = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        let (a, b, foreign) = (map("a"), map("b"), map("foreign"));
        let feeds = [&a, &b].map(|it| Feed::from_object(it).to_value());
        let values = json!({"apiVersion": api, "kind": "Globalization", "spec": {"feed": feeds[0]}});
        let held = |command: &str| Hold::from(command).change_set("uid");
        for (set, changes, role, expected) in [
            (String::new(), vec![&a, &foreign], "", Decision::Skip),
            (String::new(), vec![&a, &b], "", Decision::Hold),
            (String::new(), vec![&b, &values], "", Decision::Hold),
            (String::new(), vec![&values], "", Decision::Skip),
            (String::new(), vec![&values], "owner", Decision::Hold),
            (String::new(), vec![&a, &b], "exempt", Decision::Skip),
            ("waiting/3".into(), vec![&a, &b], "", Decision::Skip),
            ("done/3".into(), vec![&a, &b], "", Decision::Hold),
            (held("apply-1"), vec![], "", Decision::Hold),
            (held("apply-2"), vec![&a], "", Decision::HeldByAnother),
            (held("apply-2"), vec![&a], "owner", Decision::HeldByAnother),
            (held("apply-2"), vec![&foreign], "", Decision::Skip),
            (held("apply-2"), vec![], "whole", Decision::Hold),
        ] {
            let mut it = json!({"apiVersion": api, "kind": "Subscription", "spec": {"feeds": feeds}});
            it["metadata"] = json!({"namespace": "n", "name": "app", "annotations": {
                fleet_api::annotations::COMPLETED_CHANGE_SETS: "done/3", CHANGE_SET: (!set.is_empty()).then_some(&set)}});
            let plan = PlannedWrites {
                hold: "apply-1".into(),
                changes,
                owner: matches!(role, "owner" | "whole").then_some(&it),
                is_full_apply: role == "whole",
                exempt: Vec::from_iter((role == "exempt").then(|| "n/app".to_owned())),
            };
            assert_eq!(plan.decide(&it), expected, "{set} {role} {:?}", plan.changes);
        }
    }
}
