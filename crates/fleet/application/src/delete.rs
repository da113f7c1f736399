//! Deletes objects or an application: checks every deletion, performs them, and waits until the objects are gone.

use std::time::Duration;

use distribution::sync;
use fleet_api::annotations::{FEED_PROTECTION, KEEP};
use fleet_api::apps::{MANIFESTS, SUBSCRIPTIONS, Subscription};
use fleet_api::change_set::{Hold, Verb};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::feed::Feed;
use fleet_api::finalizers;
use fleet_api::resolver::Resolver;
use fleet_client::resolve::Selection;
use k8s_client::{DeleteOptions, DryRun, ListOptions};
use machinery::meta;
use machinery::meta::namespaced_name;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::DryRunMode;
use crate::applied::{self, contains_feed, feed_of};
use crate::charts::Chart;
use crate::confinement::Confinement;
use crate::data_loss::{DataLoss, is_kept};
use crate::desired::resolve;
use crate::error::Failures;
use crate::hold::{self, Held, PlannedWrites};
use crate::observer::{Event, Observer};
use crate::{Error, kept_objects};
use fleet_client::resolve::{ApiDiscovery, ObjectRef, SHADOW};
use fleet_client::sanitize;
use fleet_client::{Hub, SubscriptionName};

/// The initial and maximum interval between two polls of terminating objects. The interval doubles each time.
const POLL_BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));
/// How long to wait before reporting what blocks a deletion.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// What happens to a deleted Subscription's objects in the member clusters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cascade {
    /// They are deleted.
    #[default]
    Background,
    /// They are released, and keep running.
    Orphan,
}

/// How objects are deleted.
#[derive(Debug, Clone, Default)]
pub struct Delete {
    /// Whether a missing object is not an error.
    pub ignore_not_found: bool,
    pub dry_run: DryRunMode,
    /// How long to wait until they are gone; `None` does not wait.
    pub wait: Option<Duration>,
    pub cascade: Cascade,
    /// A Subscription to delete with the objects that were applied with it. Those that another Subscription uses are
    /// kept.
    pub subscription: Option<SubscriptionName>,
}

/// Deletes the objects that are given or selected, and waits until they are gone.
///
/// # Errors
/// Returns an [`Error`] for every object that would be rejected or is in use, and deletes nothing. A missing object is
/// an error too, but does not block the others, so that an interrupted command can run again.
pub async fn delete(
    hub: &Hub,
    objects: Vec<Value>,
    selection: &Selection,
    flags: &Delete,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    // A mistyped name must not hide that other Subscriptions use the objects.
    let hub = &match &flags.subscription {
        Some(name) if applied::read(hub, &name.object_ref()).await?.is_some() => hub.for_application(name),
        Some(_) | None => hub.clone(),
    };
    let has_objects = !objects.is_empty();
    let discovery = hub.discover().await?;
    let (mut rejections, mut missing, mut named) = (Failures::default(), Failures::default(), Vec::new());
    let confinement = Confinement::read(hub, flags.subscription.as_ref()).await?;
    for desired in confinement.skip_namespaces(resolve(&discovery, &hub.scope, objects)) {
        rejections.record(desired.map(|it| {
            named.push(ObjectRef {
                name: it.name().to_owned(),
                resource: it.resource,
                namespace: it.namespace,
            });
        }))?;
    }
    let selected = ObjectRef::find(hub, &discovery, selection).await?;
    if selected.is_empty() && !selection.is_empty() {
        observer.notify(Event::NothingSelected)?;
    }
    named.extend(selected);
    let hold = Hold::new(Verb::Delete, named.iter().map(ObjectRef::title));
    let mut plan = DeletePlan::new(hub, flags).await?;
    for object in named {
        match applied::read_existing(hub, &object).await {
            Ok(live) => plan.add(object, live),
            Err(error) if error.is_not_found() && flags.ignore_not_found => {}
            Err(error) if error.is_not_found() => missing.record(Err(delete_error(&object)(error)))?,
            Err(error) => rejections.record(Err(delete_error(&object)(error)))?,
        }
    }
    if let Some(name) = &flags.subscription {
        plan.add_application(&discovery, name, has_objects, observer)
            .await?;
    }
    plan.check(&mut rejections).await?;
    let mut losses = plan.losses();
    for (_, source) in plan
        .objects
        .iter()
        .filter(|it| it.0.resource == fleet_api::sources::SOURCES)
    {
        let applications = crate::source::roots::deleted_with(hub, source).await;
        rejections.record(applications.map(|all| all.iter().for_each(|it| losses.delete(it))))?;
    }
    if let Err(error) = rejections.finish() {
        return Err(Error::Several(vec![error, Error::NothingDeleted]));
    }
    if flags.dry_run == DryRunMode::No {
        losses.confirm(hub, observer).await?;
    }
    missing.record(plan.delete(&discovery, hold, observer).await)?;
    missing.finish()
}

/// The objects that a command deletes.
struct DeletePlan<'a> {
    hub: &'a Hub,
    flags: &'a Delete,
    /// The hub's Subscriptions before the command.
    subscriptions: Vec<Value>,
    objects: Vec<(ObjectRef, Value)>,
    /// Templates that were dropped from the files. They are deleted first, because only the Subscription records them.
    leftovers: Vec<(ObjectRef, Value)>,
    /// The application's copies, which the controllers delete with its Subscription.
    copies: Vec<ObjectRef>,
}

impl<'a> DeletePlan<'a> {
    async fn new(hub: &'a Hub, flags: &'a Delete) -> Result<Self, Error> {
        Ok(Self {
            hub,
            flags,
            subscriptions: applied::subscriptions(hub, flags.subscription.as_ref()).await?,
            objects: Vec::new(),
            leftovers: Vec::new(),
            copies: Vec::new(),
        })
    }

    fn contains(&self, feed: &Feed) -> bool {
        self.objects.iter().any(|(_, it)| feed_of(it).is_same(feed))
    }

    fn add(&mut self, object: ObjectRef, live: Value) {
        if !self.contains(&feed_of(&live)) {
            self.objects.push((object, live));
        }
    }

    fn remaining(&self) -> Vec<Value> {
        let remains = |it: &&Value| !self.contains(&Feed::from_object(it));
        self.subscriptions.iter().filter(remains).cloned().collect()
    }

    fn deleted_subscriptions(&self) -> impl Iterator<Item = &Value> {
        let subscriptions = self.objects.iter().filter(|it| it.0.resource == SUBSCRIPTIONS);
        subscriptions.map(|it| &it.1)
    }

    /// Adds the request's Subscription and the objects applied with it, except those that other Subscriptions
    /// use.
    async fn add_application(
        &mut self,
        discovery: &ApiDiscovery,
        name: &SubscriptionName,
        has_objects: bool,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let subscription = applied::read(self.hub, &name.object_ref()).await?;
        if let Some(subscription) = &subscription {
            self.add(name.object_ref(), subscription.clone());
        }
        let remaining = self.remaining();
        let user = |feed: &Feed| applied::find_user(remaining.iter(), feed);
        match &subscription {
            Some(subscription) => {
                let feeds = Feed::all_from_spec(subscription);
                for feed in applied::objects_of(subscription) {
                    // A kind that is not served has no templates left.
                    let Ok(object) = applied::locate(discovery, &feed) else {
                        continue;
                    };
                    let is_copy = Resolver::new(subscription).owns(&feed);
                    if self.contains(&feed) || !is_copy && user(&feed).is_some() {
                        continue;
                    }
                    if is_copy {
                        self.copies.push(object);
                        continue;
                    }
                    let is_leftover = applied::is_template(&object.resource) && !contains_feed(&feeds, &feed);
                    let list = if is_leftover {
                        &mut self.leftovers
                    } else {
                        &mut self.objects
                    };
                    list.extend(applied::read(self.hub, &object).await?.map(|live| (object, live)));
                }
            }
            None if self.flags.ignore_not_found => {}
            // The name may be mistyped. Otherwise an interrupted command has deleted the Subscription.
            None if !has_objects
                || self
                    .objects
                    .iter()
                    .any(|it| it.1["kind"] != "Namespace" && user(&feed_of(&it.1)).is_some()) =>
            {
                fleet_client::subscriptions::explain_absence(self.hub, Some(&name.namespace), &name.name)
                    .await?;
                return Err(Error::NoSubscription(name.clone()));
            }
            None => self
                .hub
                .warn(&format!("subscription {:?} not found", name.to_string())),
        }
        for (object, live) in std::mem::take(&mut self.objects) {
            if subscription
                .as_ref()
                .is_some_and(|it| Resolver::new(it).owns(&feed_of(&live)))
            {
                self.copies.push(object);
                continue;
            }
            let user = user(&feed_of(&live)).or_else(|| applied::find_override_user(remaining.iter(), &live));
            match user.map(namespaced_name) {
                Some(user) => observer.notify(Event::Kept {
                    name: &discovery.name_of(&object),
                    user: &user,
                })?,
                None => self.objects.push((object, live)),
            }
        }
        Ok(())
    }

    /// Adds to `rejections` each deletion that the hub would reject, or block because the object is in use.
    async fn check(&self, rejections: &mut Failures) -> Result<(), Error> {
        let (hub, remaining) = (self.hub, self.remaining());
        let is_orphaning = self.flags.cascade == Cascade::Orphan;
        if is_orphaning && self.flags.subscription.is_none() && self.deleted_subscriptions().next().is_none()
        {
            let root = self.objects.iter().find(|it| {
                it.0.resource == fleet_api::sources::SOURCES
                    && fleet_api::sources::Source::view(&it.1).is_root()
            });
            let problem = "to delete a root and keep its objects, use `tombolo source hand-back`";
            return Err(root.map_or(Error::NothingToOrphan, |it| {
                Error::invalid(&feed_of(&it.1), problem)
            }));
        }
        for subscription in self.deleted_subscriptions() {
            let key = namespaced_name(subscription);
            if meta::annotation(subscription, fleet_api::sources::MANAGED).is_some()
                && let Some(source) = crate::source::of_subscription(hub, &key.parse()?).await?
                && !meta::is_deleting(&source)
            {
                rejections.record(Err(Error::ManagedBySource(key.clone())))?;
            }
            if is_orphaning {
                rejections.record(check_orphaning(hub, subscription).await)?;
            } else if is_kept(subscription)
                && let Err(error @ Error::CannotOrphan { .. }) = check_orphaning(hub, subscription).await
            {
                rejections.record(Err(error))?;
            } else if is_kept(subscription) {
                hub.warn(&format!(
                    "subscription {key:?} is annotated {KEEP}: its objects stay in the member clusters"
                ));
            }
        }
        for (object, live) in self.objects.iter().chain(&self.leftovers) {
            if self.flags.dry_run == DryRunMode::Client {
                break;
            }
            let feed = feed_of(live);
            let user = applied::find_user(remaining.iter(), &feed).filter(|_| !applied::is_override(&feed));
            if let Some(user) = user
                && is_protected(hub, object, live).await
            {
                rejections.record(Err(Error::InUse {
                    title: title(object),
                    user: namespaced_name(user),
                }))?;
            }
            match send_delete(hub, object, DryRunMode::Server).await {
                Err(error) if error.is_not_found() => {}
                result => rejections.record(result.map_err(delete_error(object)))?,
            }
        }
        Ok(())
    }

    fn losses(&self) -> DataLoss<'_> {
        let (mut losses, remaining) = (DataLoss::new(&self.subscriptions), self.remaining());
        for (object, live) in &self.objects {
            let feed = feed_of(live);
            // A template that only deleted Subscriptions use is accounted for with those Subscriptions.
            let is_lost = if object.resource == SUBSCRIPTIONS {
                self.flags.cascade != Cascade::Orphan
            } else {
                !fleet_api::data::needs_confirmation(&feed)
                    || applied::find_user(remaining.iter(), &feed).is_some()
            };
            if is_lost {
                losses.delete(live);
            }
        }
        losses
    }

    /// Deletes Subscriptions before their overrides, since deleting an override first would change what the members
    /// run.
    async fn delete(
        self,
        discovery: &ApiDiscovery,
        hold: Hold,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let (hub, flags, started) = (self.hub, self.flags, Instant::now());
        let is_real = flags.dry_run == DryRunMode::No;
        let mut descriptions = Vec::new();
        let (deleted_subscriptions, rest): (Vec<_>, Vec<_>) =
            self.objects.iter().partition(|it| it.0.resource == SUBSCRIPTIONS);
        for (object, _) in deleted_subscriptions.iter().filter(|_| is_real) {
            descriptions.extend(kept_objects::description_uids(hub, object).await);
            if flags.cascade == Cascade::Orphan {
                let namespace = object.namespace.as_deref();
                let keep = json!({"metadata": {"annotations": {KEEP: "true"}}});
                let patched = hub.client.patch(
                    &object.resource,
                    namespace,
                    &object.name,
                    None,
                    k8s_client::Patch::Merge,
                    &keep,
                );
                patched.await.map_err(Error::hub(format!(
                    "cannot annotate {}; nothing was deleted",
                    title(object)
                )))?;
            }
        }
        let first: Vec<_> = deleted_subscriptions.into_iter().chain(&self.leftovers).collect();
        send_deletes(hub, &first, flags).await?;
        let gone = wait_until_deleted(hub, discovery, &first, flags, started, observer).await;
        kept_objects::warn(hub, &descriptions).await;
        if let Err(error) = gone {
            return Err(if rest.is_empty() {
                error
            } else {
                Error::Several(vec![error, Error::RestNotDeleted])
            });
        }
        for object in self.copies.iter().rev() {
            observer.notify(Event::Deleted {
                object,
                name: &discovery.name_of(object),
            })?;
        }
        let planned = PlannedWrites {
            hold,
            changes: rest.iter().map(|it| &it.1).collect(),
            ..PlannedWrites::default()
        };
        let remaining = if is_real { self.remaining() } else { Vec::new() };
        let hold = Held::begin(hub, &remaining, &planned).await?;
        hold.release(hub, send_deletes(hub, &rest, flags).await).await?;
        wait_until_deleted(hub, discovery, &rest, flags, started, observer).await
    }
}

/// Rejects orphaning if the objects would be deleted anyway.
async fn check_orphaning(hub: &Hub, subscription: &Value) -> Result<(), Error> {
    let clusters = hub
        .client
        .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
        .await;
    let clusters = clusters
        .map_err(Error::hub("cannot check that the clusters' agents can orphan"))?
        .items;
    can_orphan(subscription, &clusters)
}

fn can_orphan(subscription: &Value, clusters: &[Value]) -> Result<(), Error> {
    let bound = Subscription::view(subscription).status().binding_clusters();
    let would_delete =
        |cluster: &&Value| bound.contains(&namespaced_name(cluster)) && !sync::deploys_extensions(cluster);
    let reason = if meta::is_deleting(subscription) && !is_kept(subscription) {
        "it is being deleted already".to_owned()
    } else if !bound.is_empty() && !hold::has_tombolo_controllers(subscription) {
        "it has no condition Applied yet, and only Tombolo's controllers, which set that, can orphan"
            .to_owned()
    } else if let Some(cluster) = clusters.iter().find(would_delete) {
        format!(
            "the agent of cluster {:?} would delete them; upgrade it",
            meta::name(cluster)
        )
    } else {
        return Ok(());
    };
    Err(Error::CannotOrphan {
        subscription: namespaced_name(subscription),
        reason,
    })
}

/// Whether the hub blocks the deletion of a template that is in use. Without the feature gate `FeedInUseProtection`,
/// the template is removed from the feeds instead.
async fn is_protected(hub: &Hub, object: &ObjectRef, live: &Value) -> bool {
    let is_dropped = |it: &Value| {
        meta::has_finalizer(it, finalizers::APP) && !meta::has_finalizer(it, finalizers::FEED_PROTECTION)
    };
    if object.resource.group != SHADOW {
        return !is_dropped(live);
    }
    // A template does not show its Manifest's finalizers. The gate applies to all Manifests, so any one will do.
    let first_only = ListOptions {
        limit: 1,
        ..ListOptions::default()
    };
    let manifests = hub.client.list(&MANIFESTS, None, &first_only).await;
    !manifests.is_ok_and(|it| it.items.iter().any(is_dropped))
}

fn delete_error(object: &ObjectRef) -> impl FnOnce(k8s_client::Error) -> Error {
    Error::hub(format!("cannot delete {}", title(object)))
}

/// An object whose deletion was accepted.
struct Pending<'a> {
    object: &'a ObjectRef,
    /// The blocker that was last reported.
    reported: String,
}

/// Names an object as messages about its deletion do.
pub fn title(object: &ObjectRef) -> String {
    format!("{} {:?}", object.resource.kind.to_lowercase(), object.name)
}

/// Sends the delete requests in reverse order of creation.
async fn send_deletes(hub: &Hub, objects: &[&(ObjectRef, Value)], flags: &Delete) -> Result<(), Error> {
    for (object, _) in objects.iter().rev().filter(|_| flags.dry_run == DryRunMode::No) {
        match send_delete(hub, object, DryRunMode::No).await {
            Err(error) if error.is_not_found() => {}
            outcome => outcome.map_err(delete_error(object))?,
        }
    }
    Ok(())
}

/// Polls the objects, and reports each once it is gone or what blocks it.
async fn wait_until_deleted(
    hub: &Hub,
    discovery: &ApiDiscovery,
    objects: &[&(ObjectRef, Value)],
    flags: &Delete,
    started: Instant,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let (mut failures, mut pending) = (Failures::default(), Vec::new());

    for (object, _) in objects.iter().rev() {
        if flags.dry_run == DryRunMode::No {
            let reported = String::new();
            pending.push(Pending { object, reported });
        } else {
            let name = &discovery.name_of(object);
            observer.notify(Event::Deleted { object, name })?;
        }
    }
    let (waiting_since, mut pause) = (Instant::now(), POLL_BACKOFF.0);
    while !pending.is_empty() {
        let is_last_poll = flags.wait.is_none_or(|limit| started.elapsed() >= limit);
        for Pending { object, mut reported } in std::mem::take(&mut pending) {
            let (title, name) = (title(object), &discovery.name_of(object));
            let live = hub
                .client
                .get_opt(&object.resource, object.namespace.as_deref(), &object.name)
                .await;
            let live = match live {
                Ok(live) => live.filter(meta::is_deleting),
                Err(error) => {
                    failures.record(Err(Error::hub(format!("cannot get {title} after deleting it"))(
                        error,
                    )))?;
                    continue;
                }
            };
            // An object of that name that is not terminating was recreated in the meantime.
            let Some(live) = live else {
                observer.notify(Event::Deleted { object, name })?;
                continue;
            };
            let reason = blocked_by(object, &live);
            if let Some(limit) = flags.wait.filter(|_| is_last_poll) {
                failures.record(Err(Error::StillTerminating {
                    title,
                    limit,
                    blocker: reason,
                }))?;
                continue;
            }
            let is_news = reason != reported && (is_last_poll || waiting_since.elapsed() >= PROGRESS_DELAY);
            observer.notify(Event::Terminating {
                object,
                name,
                blocker: is_news.then_some(&reason),
                is_last: is_last_poll,
            })?;
            if is_news {
                reported = reason;
            }
            if !is_last_poll {
                pending.push(Pending { object, reported });
            }
        }
        if !pending.is_empty() {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(POLL_BACKOFF.1);
        }
    }
    failures.finish()
}

pub(crate) async fn send_delete(
    hub: &Hub,
    object: &ObjectRef,
    mode: DryRunMode,
) -> Result<(), k8s_client::Error> {
    let chart = Chart::of(hub, object).await?;
    let stored = chart.as_ref().map_or_else(|| object.clone(), Chart::stored);
    let (resource, namespace, name) = (&stored.resource, stored.namespace.as_deref(), &stored.name);
    let dry_run = match mode {
        DryRunMode::Client => return hub.client.get(resource, namespace, name).await.map(drop),
        DryRunMode::No => DryRun::No,
        DryRunMode::Server => DryRun::All,
    };
    let options = DeleteOptions {
        dry_run,
        ..DeleteOptions::background()
    };
    hub.client.delete(resource, namespace, name, &options).await?;
    match chart.filter(|_| mode == DryRunMode::No) {
        Some(chart) => chart.forget_copy().await,
        None => Ok(()),
    }
}

/// Describes what blocks the deletion of a terminating object.
fn blocked_by(object: &ObjectRef, live: &Value) -> String {
    if let Some(users) = meta::annotation(live, FEED_PROTECTION) {
        return format!("the Subscriptions that use it: {}", sanitize(users));
    }
    // A template's own finalizers are for the members. Its Manifest's finalizers block the deletion.
    if object.resource.group == SHADOW {
        return "the finalizers of its Manifest".to_owned();
    }
    let finalizers: Vec<&str> = meta::finalizers(live).collect();
    let mut reason = format!("its finalizers ({})", sanitize(&finalizers.join(", ")));
    let conditions = live["status"]["conditions"].as_array().into_iter().flatten();
    let unmet = conditions.filter(|condition| condition["status"] != "True");
    for message in unmet
        .filter_map(|condition| condition["message"].as_str())
        .map(sanitize)
    {
        if !reason.contains(&*message) {
            reason = format!("{reason}; {message}");
        }
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_orphaning_if_the_objects_would_be_deleted() {
        let cluster = |name: &str, features: &[&str]| {
            json!({"metadata": {"namespace": "n", "name": name}, "spec": {"syncMode": "Pull"},
                "status": {"features": features}})
        };
        let clusters = [
            cluster("new", &[fleet_api::proxies::DEMAND_FEATURE]),
            cluster("old", &[]),
        ];
        let (applied, deleting) = (json!([{"type": "Applied"}]), json!("2026-01-01T00:00:00Z"));
        for (bound, conditions, deleted_at, expected) in [
            ("n/new", &applied, &Value::Null, ""),
            (
                "n/old",
                &applied,
                &Value::Null,
                "the agent of cluster \"old\" would delete them",
            ),
            ("n/new", &Value::Null, &Value::Null, "no condition Applied"),
            ("n/new", &applied, &deleting, "being deleted already"),
        ] {
            let subscription = json!({"metadata": {"deletionTimestamp": deleted_at},
                "status": {"bindingClusters": [bound], "conditions": conditions}});
            let found = can_orphan(&subscription, &clusters)
                .err()
                .map(|it| it.to_string())
                .unwrap_or_default();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{found}"
            );
        }
    }
}
