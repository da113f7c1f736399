//! Applies and creates objects. An apply dry-runs every write before making the first, and writes under a
//! [`Hold`].

use std::collections::BTreeSet;

use fleet_api::apps::{SUBSCRIPTIONS, Subscription};
use fleet_api::change_set::{self, Hold, Verb};
use fleet_api::feed::Feed;
use fleet_api::resolver;
use fleet_api::retention;
use fleet_api::revisions::{Name, Origin, Request};
use futures::TryFutureExt as _;

use futures::future::{OptionFuture, join_all};
use machinery::meta;
use machinery::meta::namespaced_name;
use serde_json::Value;

use crate::applied;
use crate::cached::Unchanged;
use crate::confinement::Confinement;
use crate::dangling::{self, KnownFeeds};
use crate::data_loss::DataLoss;
use crate::desired::{DesiredObject, resolve};
use crate::error::Failures;
use crate::history::{Recorder, observe};
use crate::hold::{self, Held, PlannedWrites};
use crate::manifest::marks;
use crate::observer::{Event, Observer};
use crate::ownership::Fence;
use crate::subscription::{SubscriptionArgs, for_recipients};
use crate::write::{Tracking, WriteResult, comparable_content, write};
use crate::{DryRunMode, Error};
use fleet_client::Hub;
use fleet_client::resolve::{ApiDiscovery, ObjectRef, SHADOW, by_kind};

/// Whether an apply removes the Subscription's objects that it does not include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prune {
    /// Their feeds and the overrides are removed.
    Yes,
    /// They are kept.
    No,
}

/// How objects are applied.
#[derive(Debug, Clone)]
pub struct Apply {
    pub tracking: Tracking,
    /// The Subscription that delivers them, which makes them an application.
    pub subscribe: Option<SubscriptionArgs>,
    pub prune: Prune,
    pub dry_run: DryRunMode,
}

/// Creates or updates objects and, if requested, the Subscription that feeds them.
///
/// # Errors
/// Returns an [`Error`] for every object that would be rejected, and writes nothing. If a write fails despite its dry
/// run, the Subscriptions stay frozen until the same apply succeeds.
pub async fn apply(
    hub: &Hub,
    objects: Vec<Value>,
    options: &Apply,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    marks::check(&objects).map_err(|it| Error::Several(vec![it, Error::NothingChanged]))?;
    apply_from(Origin::default(), hub, objects, options, observer).await
}

/// Like [`apply`], with the commits that the revision comes from.
pub(crate) async fn apply_from(
    origin: Origin,
    hub: &Hub,
    objects: Vec<Value>,
    options: &Apply,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let name = options.subscribe.as_ref().map(|it| &it.name);
    let hub = &hub.for_application_if(name);
    let all = resolve(&*hub.discover_for(&objects).await?, &hub.scope, objects);
    let mut failures = Failures::default();
    let hub = &for_recipients(hub, options.subscribe.as_ref(), &all);
    let confinement = Confinement::read(hub, name).await?;
    let all = confinement.skip_namespaces(all);
    confinement.check(&all, options.subscribe.as_ref()).await?;
    let mut subscriptions = applied::subscriptions(hub, name).await?;
    // The hub may answer the command's reads from the Subscriptions as they were before its writes.
    let (after_writes, hub) = (hub, &hub.for_command(&subscriptions));
    let owner = name.and_then(|it| it.find(&subscriptions));
    let mut plan = ApplyPlan::new(hub, all, options, &subscriptions, owner, &mut failures, observer).await?;
    if options.dry_run != DryRunMode::No {
        for step in plan.steps {
            report(observer, &step.desired.title(), step.dry_run_result)?;
        }
        report_subscription(
            observer,
            options.subscribe.as_ref().zip(plan.subscription),
            &plan.pruned,
        )?;
        return failures.finish();
    }
    if let Err(error) = failures.finish() {
        return Err(Error::Several(vec![error, Error::NothingChanged]));
    }
    plan.losses(&subscriptions).confirm(hub, observer).await?;
    // The objects are listed before they are written, so that an undo finds them if this command is killed.
    let owner = match (owner, &options.subscribe) {
        (Some(owner), _) => Some(hold::record_applied(hub, owner, &plan.objects, &[]).await?),
        // One that is being deleted exists, and is not listed.
        (None, Some(subscribe)) if plan.is_new() => {
            subscriptions.push(subscribe.announce(hub, &plan.hold(), &plan.objects).await?);
            subscriptions.last().cloned()
        }
        (None, _) => None,
    };
    let (planned, mut seen) = (plan.writes(owner.as_ref(), options.prune), plan.seen());
    let is_recorded = |it: &Value| Name::current(it).is_some() && change_set::held_by(it).is_none();
    let mut recorder = Recorder::default();
    let is_change = !planned.changes.is_empty() || owner.as_ref().is_some_and(|it| !is_recorded(it));
    // A Source repeats an apply that was interrupted, perhaps after its last write and before its request.
    if is_change || origin.commit_id.is_some() {
        recorder = Recorder::new(hub, owner.as_ref(), &subscriptions, &planned.changes, origin).await;
    }
    if is_change {
        recorder.record_before(hub, &subscriptions, &seen).await;
    }
    let mut hold = Held::begin(hub, &subscriptions, &planned).await?;
    let writes = plan.write(hub, options, observer, &mut seen).await;
    if writes.is_ok() {
        recorder.request(hub, &seen, &mut hold).await;
    }
    hold.release(hub, writes).await?;
    recorder.finish(after_writes).await;
    owner.map_or(Ok(()), |it| plan.unchanged.confirm(hub, &it))
}

/// One object from the files, and the result of its dry run.
struct Step {
    desired: DesiredObject,
    live: Option<Value>,
    dry_run_result: WriteResult,
    /// Whether the result is a template that the hub has not seen.
    is_local: bool,
}

impl Step {
    fn is_change(&self) -> bool {
        self.live
            .as_ref()
            .is_none_or(|live| comparable_content(live) != comparable_content(&self.dry_run_result.object))
    }

    async fn write(&self, hub: &Hub, tracking: &Tracking) -> Result<WriteResult, Error> {
        let over = |live| write(hub, &self.desired, live, Some(tracking), DryRunMode::No);
        if *tracking != Tracking::Annotation {
            return over(None).await;
        }
        // What the dry run has not found is read again only if somebody has created it since.
        if self.live.is_none() {
            match over(None).await {
                Err(Error::Client(error))
                    if error.request_error().is_some_and(|it| it.is_already_exists()) => {}
                result => return result,
            }
        }
        let live = self.desired.live(hub).await?;
        over(live.as_ref()).await
    }
}

/// The most objects that are sent at a time. Concurrent writes share a sync of the hub's disk.
pub(crate) const BATCH_SIZE: usize = 16;

/// The hub checks other templates against CRDs and roles, and its own objects against each other.
pub(crate) fn is_independent(desired: &DesiredObject) -> bool {
    applied::is_template(&desired.resource)
        && desired.crd.is_none()
        && !matches!(
            &*meta::gvk(&desired.object).group,
            "apiextensions.k8s.io" | "rbac.authorization.k8s.io"
        )
}

/// Splits the objects, in order, into batches in which none depends on another.
fn batches<T>(items: Vec<T>, size: usize, desired: impl Fn(&T) -> &DesiredObject) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    for item in items {
        let feed = Feed::from_object(&desired(&item).object);
        let fits = |batch: &&mut Vec<T>| {
            let is_unrelated =
                |it: &DesiredObject| is_independent(it) && !Feed::from_object(&it.object).is_same(&feed);
            batch.len() < size
                && is_independent(desired(&item))
                && batch.iter().map(&desired).all(is_unrelated)
        };
        match batches.last_mut().filter(fits) {
            Some(batch) => batch.push(item),
            None => batches.push(vec![item]),
        }
    }
    batches
}

/// The writes of an apply, each checked by a dry run.
#[derive(Default)]
struct ApplyPlan {
    /// In the order of the files, but with Subscriptions last.
    steps: Vec<Step>,
    /// The objects that need no step.
    unchanged: Unchanged,
    /// The objects of the files.
    objects: Vec<Feed>,
    /// For an application, the Subscription's feeds and the result of its dry run.
    feeds: Vec<Value>,
    subscription: Option<WriteResult>,
    /// The Subscription's overrides that are not in the files, and the subset that will be deleted.
    dropped: Vec<Feed>,
    pruned: Vec<(ObjectRef, Value)>,
    /// Whether it replaces the content that an undo has restored, and so decides about the data that the undo has left.
    ends_undo: bool,
}

impl ApplyPlan {
    /// Dry-runs every write and adds the rejections to `failures`.
    async fn new(
        hub: &Hub,
        all: Vec<Result<DesiredObject, Error>>,
        options: &Apply,
        subscriptions: &[Value],
        owner: Option<&Value>,
        failures: &mut Failures,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let dry_run = if options.dry_run == DryRunMode::Client {
            DryRunMode::Client
        } else {
            DryRunMode::Server
        };
        let (mut plan, mut known) = (Self::default(), Vec::new());
        for desired in all {
            failures.record(desired.map(|it| known.push(it)))?;
        }
        known.sort_by_key(|it| it.resource == SUBSCRIPTIONS);
        plan.objects = known.iter().map(|it| Feed::from_object(&it.object)).collect();
        if let Some(subscribe) = options.subscribe.as_ref().filter(|_| failures.is_empty()) {
            plan.feeds = subscribe.feeds(known.iter())?;
            match (owner, options.prune) {
                (Some(owner), Prune::No) => plan.feeds = with_live_feeds(owner, &plan.feeds),
                (Some(owner), Prune::Yes) => {
                    plan.ends_undo = retention::undone(owner).is_some();
                    plan.dropped = applied::dropped_overrides(owner, &plan.objects);
                    plan.pruned =
                        applied::exclusive_overrides(hub, subscriptions, owner, &plan.dropped, &plan.objects)
                            .await?;
                    failures.record(hold::delete_and_wait(hub, &plan.pruned, dry_run).await)?;
                }
                (None, _) => {}
            }
            plan.subscription = Some(subscribe.write(hub, &plan.feeds, dry_run, observer).await?);
        }
        if let Some(owner) = owner {
            plan.unchanged = Unchanged::take_from(hub, owner, &mut known);
        }
        for batch in batches(known, BATCH_SIZE, |it| it) {
            let steps = batch.into_iter().map(|it| {
                let about = Error::about(&it.object);
                plan.dry_run_step(hub, it, &options.tracking, dry_run)
                    .map_err(about)
            });
            for step in join_all(steps).await {
                failures.record(step.map(|it| plan.steps.push(it)))?;
            }
        }
        let after = plan.losses(subscriptions).after;
        let in_files = plan.steps.iter().map(|it| applied::feed_of(&it.desired.object));
        let feeds = KnownFeeds {
            known: (after.iter().flat_map(Feed::all_from_spec).chain(in_files))
                .chain(plan.objects.iter().cloned())
                .collect(),
            is_application: options.subscribe.is_some(),
        };
        let named = plan.subscription.as_ref().map(|it| &it.object);
        let written = Vec::from_iter(plan.steps.iter().map(|it| &it.dry_run_result.object).chain(named));
        failures.record(dangling::check_dependencies(hub, &written, &after))?;
        dangling::warn_of_values_sources(hub, &written).await;
        if options.prune == Prune::Yes {
            dangling::warn_of_other_overrides(hub, &written, subscriptions, &plan.dropped).await;
        }
        let fence = options
            .subscribe
            .as_ref()
            .map(|it| Fence::new(hub, &it.name, subscriptions));
        if let Some((fence, named)) = fence.as_ref().zip(named) {
            fence.warn_of_policies(named).await;
        }
        for step in &plan.steps {
            if let Some(fence) = fence.as_ref().filter(|_| !step.is_local) {
                let checked = fence.check(step.live.as_ref(), &step.dry_run_result.object).await;
                failures.record(checked.map_err(Error::about(&step.desired.object)))?;
            }
            failures.record(dangling::check_target(
                hub,
                &step.dry_run_result.object,
                named,
                &after,
            ))?;
            failures.record(
                feeds
                    .check(hub, step.live.as_ref(), &step.dry_run_result.object)
                    .await,
            )?;
        }
        Ok(plan)
    }

    async fn dry_run_step(
        &self,
        hub: &Hub,
        mut desired: DesiredObject,
        tracking: &Tracking,
        dry_run: DryRunMode,
    ) -> Result<Step, Error> {
        warn_if_managed(hub, &desired);
        let earlier = |kind: &str, name: &str| {
            let mut steps = self.steps.iter();
            steps.rfind(|it| meta::kind(&it.desired.object) == kind && it.desired.name() == name)
        };
        // If the hub already has this exact CRD, its dry run checks more than local validation, such as the user's
        // permissions.
        let crd = desired
            .crd
            .as_deref()
            .and_then(|it| earlier(meta::kind(it), meta::name(it)));
        if crd.is_some_and(|it| !it.is_change()) {
            desired.crd = None;
        }
        // The objects of a new application rarely exist, and a creation finds that out too.
        if self.is_new()
            && (tracking, dry_run) == (&Tracking::Annotation, DryRunMode::Server)
            && is_independent(&desired)
            && let Ok(dry_run_result) = write(hub, &desired, None, Some(tracking), dry_run).await
        {
            return Ok(Step {
                desired,
                live: None,
                dry_run_result,
                is_local: false,
            });
        }
        let live = match desired.live(hub).await {
            // Server-side apply needs no permission to read.
            Err(_) if *tracking != Tracking::Annotation => None,
            live => live?,
        };
        let role = &desired.object["roleRef"];
        let own_role = self
            .objects
            .iter()
            .take_while(|_| role.is_object())
            .find(|it| role["kind"] == it.kind && role["name"] == it.name);
        let binds_own_role =
            own_role.is_some_and(|it| earlier(&it.kind, &it.name).is_none_or(Step::is_change));
        let mut is_local =
            desired.crd.is_some() || dry_run == DryRunMode::Client && applied::is_template(&desired.resource);
        let dry_run_result = match write(hub, &desired, live.as_ref(), Some(tracking), dry_run).await {
            // The hub can check whether the user may bind a role only once the role is stored.
            Err(Error::Client(fleet_client::Error::Hub { source, .. }))
                if binds_own_role && (source.is_forbidden() || source.is_not_found()) =>
            {
                is_local = true;
                write(hub, &desired, live.as_ref(), Some(tracking), DryRunMode::Client).await?
            }
            dry_run_result => dry_run_result?,
        };
        Ok(Step {
            desired,
            live,
            dry_run_result,
            is_local,
        })
    }

    /// Whether the apply creates its Subscription.
    fn is_new(&self) -> bool {
        self.subscription
            .as_ref()
            .is_some_and(|it| it.action == "created")
    }

    /// Returns what the dry runs have read.
    fn seen(&self) -> Request {
        let mut seen = Request::default();
        let steps = self
            .steps
            .iter()
            .filter_map(|it| Some((&it.desired.resource, it.live.as_ref()?)));
        for (resource, object) in steps.chain(self.pruned.iter().map(|it| (&it.0.resource, &it.1))) {
            observe(&mut seen, resource, object);
        }
        seen
    }

    fn hold(&self) -> Hold {
        Hold::new(Verb::Apply, self.objects.iter().map(Feed::to_string))
    }

    fn losses<'a>(&self, subscriptions: &'a [Value]) -> DataLoss<'a> {
        let mut losses = DataLoss::new(subscriptions);
        for step in &self.steps {
            losses.write(step.live.as_ref(), &step.dry_run_result.object);
        }
        if let Some(subscription) = &self.subscription {
            let mut object = subscription.object.clone();
            if self.ends_undo {
                meta::ensure_annotations(&mut object).remove(retention::UNDONE);
            }
            losses.write(None, &object);
        }
        losses
    }

    fn writes<'a>(&'a self, owner: Option<&'a Value>, prune: Prune) -> PlannedWrites<'a> {
        let steps = self
            .steps
            .iter()
            .filter(|it| it.is_change())
            .map(|it| &it.dry_run_result);
        let subscription = self.subscription.iter().filter(|it| it.action != "unchanged");
        let written = steps.chain(subscription).map(|it| &it.object);
        let in_files = self.steps.iter().map(|it| &it.desired);
        let exempt = in_files
            .filter(|it| it.resource == SUBSCRIPTIONS && change_set::from_object(&it.object).is_some());
        PlannedWrites {
            hold: self.hold(),
            changes: written.chain(self.pruned.iter().map(|it| &it.1)).collect(),
            owner,
            is_full_apply: prune == Prune::Yes,
            exempt: exempt.map(|it| namespaced_name(&it.object)).collect(),
        }
    }

    /// Performs the writes, stopping after the first batch with a failure.
    async fn write(
        &mut self,
        hub: &Hub,
        options: &Apply,
        observer: &mut dyn Observer,
        seen: &mut Request,
    ) -> Result<(), Error> {
        let (mut discovery, mut written) = (None, BTreeSet::new());
        // Only an application's hold hides the order of the writes from the clusters.
        let size = options.subscribe.as_ref().map_or(1, |_| BATCH_SIZE);
        for mut batch in batches(std::mem::take(&mut self.steps), size, |it| &it.desired) {
            let mut writes = Vec::new();
            for step in &mut batch {
                let feed = Feed::from_object(&step.desired.object);
                let is_unchanged = step.dry_run_result.action == "unchanged"
                    && !step.is_change()
                    && !written.contains(&feed.identity_text());
                if !is_unchanged {
                    use_served_name(hub, &mut step.desired, &mut discovery).await?;
                    written.insert(feed.identity_text());
                }
                writes.push(OptionFuture::from(
                    (!is_unchanged).then(|| step.write(hub, &options.tracking)),
                ));
            }
            let (results, mut failure) = (join_all(writes).await, None);
            for (step, result) in batch.into_iter().zip(results) {
                match result {
                    None => report(observer, &step.desired.title(), step.dry_run_result)?,
                    Some(Ok(result)) => {
                        observe(seen, &step.desired.resource, &result.object);
                        report(observer, &step.desired.title(), result)?;
                    }
                    Some(Err(error)) => failure = failure.or(Some(error)),
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
        let Some(subscribe) = &options.subscribe else {
            return Ok(());
        };
        hold::delete_and_wait(hub, &self.pruned, DryRunMode::No).await?;
        seen.deleted
            .extend(self.pruned.iter().map(|it| meta::uid(&it.1).to_owned()));
        let mut written = subscribe
            .write(hub, &self.feeds, DryRunMode::No, observer)
            .await?;
        if self.is_new() {
            written.action = "created";
        }
        if self.ends_undo {
            written.object = subscribe.end_undo(hub).await?;
        }
        written.object = hold::record_applied(hub, &written.object, &self.objects, &self.dropped).await?;
        report_subscription(observer, Some((subscribe, written)), &self.pruned)
    }
}

fn report(observer: &mut dyn Observer, title: &str, result: WriteResult) -> Result<(), Error> {
    if !resolver::is_object(&Feed::from_object(&result.object)) {
        return Ok(());
    }
    Ok(observer.notify(Event::Written { title, result })?)
}

/// Reports an application's Subscription and its pruned overrides.
fn report_subscription(
    observer: &mut dyn Observer,
    written: Option<(&SubscriptionArgs, WriteResult)>,
    pruned: &[(ObjectRef, Value)],
) -> Result<(), Error> {
    for (_, object) in pruned {
        observer.notify(Event::OverridePruned(&Feed::from_object(object)))?;
    }
    written.map_or(Ok(()), |(subscribe, result)| {
        report(observer, &subscribe.title(), result)
    })
}

/// Returns a Subscription's feeds in their order, updated and extended by `feeds`.
fn with_live_feeds(subscription: &Value, feeds: &[Value]) -> Vec<Value> {
    let mut all = Subscription::view(subscription)
        .spec()
        .feeds()
        .as_slice()
        .to_vec();
    for feed in feeds {
        match all
            .iter_mut()
            .find(|it| Feed::from_value(it).is_same(&Feed::from_value(feed)))
        {
            Some(known) => known.clone_from(feed),
            None => all.push(feed.clone()),
        }
    }
    all
}

fn warn_if_managed(hub: &Hub, desired: &DesiredObject) {
    if let Some(owner) = meta::controller(&desired.object).filter(|_| desired.resource.group == SHADOW) {
        let (title, kind, name) = (desired.title(), owner.kind, owner.name);
        hub.warn(&format!(
            "{title} is managed by {kind} {name:?}; deliver only the {kind}"
        ));
    }
}

/// Switches to the resource name that the hub gave a kind once its CRD is stored. RBAC rules refer to that name.
async fn use_served_name(
    hub: &Hub,
    desired: &mut DesiredObject,
    discovery: &mut Option<ApiDiscovery>,
) -> Result<(), Error> {
    if desired.crd.is_some() {
        let discovery = match discovery {
            Some(discovery) => discovery,
            None => discovery.insert(hub.discover().await?),
        };
        if let Ok(resource) = by_kind(discovery, &meta::gvk(&desired.object)) {
            desired.resource = resource;
        }
    }
    Ok(())
}

/// Creates objects that must not exist yet.
///
/// # Errors
/// Returns an [`Error`] for the objects that fail; the others are created.
pub async fn create(
    hub: &Hub,
    objects: Vec<Value>,
    dry_run: DryRunMode,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    marks::check(&objects)?;
    let (mut failures, mut discovery) = (Failures::default(), None);
    for desired in resolve(&hub.discover().await?, &hub.scope, objects) {
        let mut desired = match desired {
            Ok(desired) => desired,
            Err(error) => {
                failures.record(Err(error))?;
                continue;
            }
        };
        warn_if_managed(hub, &desired);
        if dry_run == DryRunMode::No {
            use_served_name(hub, &mut desired, &mut discovery).await?;
        }
        let result = write(hub, &desired, None, None, dry_run).await;
        failures.record(result.and_then(|result| report(observer, &desired.title(), result)))?;
    }
    failures.finish()
}
