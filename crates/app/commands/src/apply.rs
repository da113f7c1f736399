//! The `apply` and `create` commands. An apply dry-runs every write before making the first, and writes under a
//! [`Hold`].

use std::io::Write;

use api::apps::{SUBSCRIPTIONS, Subscription};
use api::annotations::{CHANGE_SET, FROZEN_BY};
use api::change_set;
use api::feed::Feed;
use api::overrides::OVERRIDES;

use kubeio::{Client, Patch};
use machinery::meta;
use machinery::meta::namespaced_name;
use machinery::patch::merge_diff;
use serde_json::{Value, json};

use crate::applied;
use crate::dangling::{self, KnownFeeds};
use crate::data_loss::DataLoss;
use crate::desired::{DesiredObject, read_desired, reject_null_selectors};
use crate::error::Failures;
use crate::history::HistoryRecorder;
use crate::hold::{self, Hold, PlannedWrites};
use crate::output::ResultPrinter;
use fleet_client::resolve::{ApiDiscovery, ObjectRef, SHADOW, by_kind};
use crate::subscription::SubscriptionArgs;
use crate::teams::Confinement;
use crate::three_way::{Merge, with_last_applied};
use crate::{Confirm, DryRunMode, Error, Format, Hub, Source, shared_feed};

/// How the applied fields are tracked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tracking {
    /// In an annotation on the object, as with `kubectl apply`.
    Annotation,
    /// By the hub (server-side apply).
    FieldManager {
        /// The name under which the fields are owned.
        manager: String,
        /// Take fields over from other managers.
        force: bool,
    },
}

/// The options that `apply` and `create` share.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// `--dry-run`.
    pub dry_run: DryRunMode,
    /// Prints the resulting objects in this form, instead of a line for each.
    pub output: Option<Format>,
}

/// Whether `apply --subscription` removes the Subscription's objects that are not in the files (`--prune`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prune {
    /// Their feeds and the overrides are removed.
    Yes,
    /// They are kept.
    No,
}

/// The flags of `apply`.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyOptions {
    /// `--server-side`.
    pub tracking: Tracking,
    /// `--subscription`.
    pub subscribe: Option<SubscriptionArgs>,
    /// `--prune`.
    pub prune: Prune,
    /// `--yes`.
    pub confirm: Confirm,
    /// `--dry-run` and `--output`.
    pub write: WriteOptions,
}

/// The object that a real or dry-run write returned, and the action to print, such as `created`.
pub(crate) struct WriteResult {
    pub(crate) object: Value,
    pub(crate) action: &'static str,
}

/// Creates or updates the objects in the files and, if requested, the Subscription that feeds them.
///
/// # Errors
/// Returns an [`Error`] for every object that would be rejected, and writes nothing. If a write fails despite its dry
/// run, the Subscriptions stay frozen until the command succeeds.
pub async fn apply(
    hub: &Hub,
    sources: &[Source],
    options: &ApplyOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let all = read_desired(hub, sources).await?;
    let mut reporter = Reporter::new(hub, &options.write, out);
    let name = options.subscribe.as_ref().map(|it| &it.name);
    let confinement = Confinement::read(hub, name).await?;
    let all = confinement.skip_namespaces(all);
    confinement.check(&all, options.subscribe.as_ref()).await?;
    let subscriptions = applied::subscriptions(hub, name).await?;
    let owner = name.and_then(|it| it.find(&subscriptions));
    let mut plan = ApplyPlan::new(hub, all, options, &subscriptions, owner, &mut reporter.failures).await?;
    if options.write.dry_run != DryRunMode::No {
        for Step {
            desired,
            dry_run_result,
            ..
        } in plan.steps
        {
            reporter.record(&desired.title(), Ok(dry_run_result))?;
        }
        reporter.subscription(options.subscribe.as_ref().zip(plan.subscription), &plan.pruned)?;
        return reporter.finish();
    }
    if let Err(error) = std::mem::take(&mut reporter.failures).finish() {
        return Err(Error::Several(vec![
            error,
            Error::Failed("nothing was changed".into()),
        ]));
    }
    plan.losses(&subscriptions).confirm(hub, options.confirm).await?;
    // The objects are listed before they are written, so that an undo finds them if this command is killed.
    let owner = match owner {
        Some(owner) => Some(hold::record_applied(hub, owner, &plan.objects, &[]).await?),
        None => None,
    };
    let history = HistoryRecorder::start(hub, name, &subscriptions, &plan.objects).await;
    let hold = Hold::begin(hub, &subscriptions, &plan.writes(owner.as_ref(), options.prune)).await?;
    let writes = plan.write(hub, options, &mut reporter).await;
    hold.release(hub, writes).await?;
    let source = options
        .subscribe
        .as_ref()
        .and_then(|it| it.source_metadata.as_ref());
    history
        .record(
            hub,
            source.and_then(|it| it["annotations"][api::sources::COMMIT].as_str()),
        )
        .await;
    reporter.finish()
}

/// One object from the files, and the result of its dry run.
struct Step {
    desired: DesiredObject,
    live: Option<Value>,
    dry_run_result: WriteResult,
}

impl Step {
    fn is_change(&self) -> bool {
        self.live
            .as_ref()
            .is_none_or(|live| comparable_content(live) != comparable_content(&self.dry_run_result.object))
    }

    /// Refuses a change that would reach another Subscription's clusters.
    fn check_not_shared(&self, subscribe: &SubscriptionArgs, subscriptions: &[Value]) -> Result<(), Error> {
        let Some(live) = self.live.as_ref().filter(|_| self.is_change()) else {
            return Ok(());
        };
        if subscribe.source_metadata.is_some() {
            return crate::sources::check_exclusive(&subscribe.name, Some(live), subscriptions);
        }
        shared_feed::check_unchanged(&subscribe.name, live, &self.dry_run_result.object, subscriptions)
    }
}

/// The writes of an apply, each checked by a dry run.
#[derive(Default)]
struct ApplyPlan {
    /// In the order of the files, but with Subscriptions last.
    steps: Vec<Step>,
    /// The objects of the files.
    objects: Vec<Feed>,
    /// With `--subscription`, the Subscription's feeds and the result of its dry run.
    feeds: Vec<Value>,
    subscription: Option<WriteResult>,
    /// The Subscription's overrides that are not in the files, and the subset that will be deleted.
    dropped: Vec<Feed>,
    pruned: Vec<(ObjectRef, Value)>,
}

impl ApplyPlan {
    /// Dry-runs every write and adds the rejections to `failures`.
    async fn new(
        hub: &Hub,
        all: Vec<Result<DesiredObject, Error>>,
        options: &ApplyOptions,
        subscriptions: &[Value],
        owner: Option<&Value>,
        failures: &mut Failures,
    ) -> Result<Self, Error> {
        let dry_run = if options.write.dry_run == DryRunMode::Client {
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
                    plan.dropped = applied::dropped_overrides(owner, &plan.objects);
                    plan.pruned =
                        applied::exclusive_overrides(hub, subscriptions, owner, &plan.dropped, &plan.objects)
                            .await?;
                    failures.record(hold::prune(hub, &plan.pruned, dry_run).await)?;
                }
                (None, _) => {}
            }
            plan.subscription = Some(subscribe.write(hub, &plan.feeds, dry_run).await?);
        }
        for desired in known {
            let step = plan.dry_run_step(hub, desired, &options.tracking, dry_run).await;
            failures.record(step.map(|it| plan.steps.push(it)))?;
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
        for step in &plan.steps {
            if let Some(subscribe) = &options.subscribe {
                failures.record(step.check_not_shared(subscribe, subscriptions))?;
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
        let live = match desired.live(hub).await {
            // Server-side apply needs no permission to read.
            Err(_) if *tracking != Tracking::Annotation => None,
            live => live?,
        };
        let role = &desired.object["roleRef"];
        let own_role = self
            .objects
            .iter()
            .find(|it| role["kind"] == it.kind && role["name"] == it.name);
        let binds_own_role =
            own_role.is_some_and(|it| earlier(&it.kind, &it.name).is_none_or(Step::is_change));
        let dry_run_result = match write(hub, &desired, live.as_ref(), Some(tracking), dry_run).await {
            // The hub can check whether the user may bind a role only once the role is stored.
            Err(Error::Client(fleet_client::Error::Hub { source, .. }))
                if binds_own_role && (source.is_forbidden() || source.is_not_found()) =>
            {
                write(hub, &desired, live.as_ref(), Some(tracking), DryRunMode::Client).await?
            }
            dry_run_result => dry_run_result?,
        };
        Ok(Step {
            desired,
            live,
            dry_run_result,
        })
    }

    fn losses<'a>(&self, subscriptions: &'a [Value]) -> DataLoss<'a> {
        let mut losses = DataLoss::new(subscriptions);
        for step in &self.steps {
            losses.write(step.live.as_ref(), &step.dry_run_result.object);
        }
        if let Some(subscription) = &self.subscription {
            losses.write(None, &subscription.object);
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
            command: hold::command_id("apply", self.objects.iter().map(Feed::to_string)),
            changes: written.chain(self.pruned.iter().map(|it| &it.1)).collect(),
            owner,
            is_full_apply: prune == Prune::Yes,
            exempt: exempt.map(|it| namespaced_name(&it.object)).collect(),
        }
    }

    /// Performs the writes, stopping at the first failure.
    async fn write(
        &mut self,
        hub: &Hub,
        options: &ApplyOptions,
        reporter: &mut Reporter<'_>,
    ) -> Result<(), Error> {
        let (mut discovery, mut written) = (None, Vec::new());
        for step in std::mem::take(&mut self.steps) {
            let feed = Feed::from_object(&step.desired.object);
            let is_unchanged = step.dry_run_result.action == "unchanged"
                && !step.is_change()
                && !applied::contains_feed(&written, &feed);
            let Step {
                mut desired,
                mut dry_run_result,
                ..
            } = step;
            if !is_unchanged {
                use_served_name(hub, &mut desired, &mut discovery).await?;
                let is_client_side = options.tracking == Tracking::Annotation;
                let live = if is_client_side {
                    desired.live(hub).await?
                } else {
                    None
                };
                dry_run_result = write(
                    hub,
                    &desired,
                    live.as_ref(),
                    Some(&options.tracking),
                    DryRunMode::No,
                )
                .await?;
                written.push(feed);
            }
            reporter.record(&desired.title(), Ok(dry_run_result))?;
        }
        let Some(subscribe) = &options.subscribe else {
            return Ok(());
        };
        hold::prune(hub, &self.pruned, DryRunMode::No).await?;
        let mut written = subscribe.write(hub, &self.feeds, DryRunMode::No).await?;
        written.object = hold::record_applied(hub, &written.object, &self.objects, &self.dropped).await?;
        reporter.subscription(Some((subscribe, written)), &self.pruned)
    }
}

/// Returns a Subscription's feeds in their order, updated and extended by `feeds`.
fn with_live_feeds(subscription: &Value, feeds: &[Value]) -> Vec<Value> {
    let mut all = Subscription::view(subscription).spec().feeds().as_slice().to_vec();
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
    sources: &[Source],
    options: &WriteOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (mut reporter, mut discovery) = (Reporter::new(hub, options, out), None);
    for desired in read_desired(hub, sources).await? {
        let mut desired = match desired {
            Ok(desired) => desired,
            Err(error) => {
                reporter.failures.record(Err(error))?;
                continue;
            }
        };
        warn_if_managed(hub, &desired);
        if options.dry_run == DryRunMode::No {
            use_served_name(hub, &mut desired, &mut discovery).await?;
        }
        reporter.record(
            &desired.title(),
            write(hub, &desired, None, None, options.dry_run).await,
        )?;
    }
    reporter.finish()
}

/// Collects and prints the result for each object.
struct Reporter<'a> {
    hub: &'a Hub,
    options: &'a WriteOptions,
    out: &'a mut (dyn Write + Send),
    failures: Failures,
    results: ResultPrinter<'a>,
}

impl<'a> Reporter<'a> {
    fn new(hub: &'a Hub, options: &'a WriteOptions, out: &'a mut (dyn Write + Send)) -> Self {
        if let Some(subscription) = &hub.scoped_to {
            hub.warn(&format!(
                "the kubeconfig's subscription {subscription:?} applies to kubectl and Helm only: this command changes \
                 feeds only with --subscription"
            ));
        }
        Self {
            hub,
            options,
            out,
            failures: Failures::default(),
            results: ResultPrinter::new(options.output.as_ref()),
        }
    }

    /// Reports the Subscription of `--subscription` and its pruned overrides.
    fn subscription(
        &mut self,
        written: Option<(&SubscriptionArgs, WriteResult)>,
        pruned: &[(ObjectRef, Value)],
    ) -> Result<(), Error> {
        for (_, object) in pruned {
            let feed = Feed::from_object(object);
            self.hub.warn(&format!(
                "{feed} is not in the files: it is deleted (unless --prune=false)"
            ));
        }
        written.map_or(Ok(()), |(subscribe, written)| {
            self.record(&subscribe.title(), Ok(written))
        })
    }

    fn record(&mut self, title: &str, outcome: Result<WriteResult, Error>) -> Result<(), Error> {
        let WriteResult { mut object, action } = match outcome {
            Ok(written) => written,
            Err(error) => return self.failures.record(Err(error)),
        };
        if meta::is_deleting(&object) {
            self.hub.warn(&format!(
                "{title} is being deleted, and applying it does not cancel that: apply it again once it is gone"
            ));
        }
        // Applying the printed output must not freeze the Subscription.
        if change_set::held_by(&object).is_some() {
            meta::ensure_annotations(&mut object).retain(|key, _| key != CHANGE_SET && key != FROZEN_BY);
        }
        let line = format!("{title} {action}{}", self.options.dry_run.suffix());
        self.results.add(self.out, &line, object)
    }

    fn finish(self) -> Result<(), Error> {
        self.results.finish(self.out)?;
        self.failures.finish()
    }
}

/// Applies an object; without `tracking`, creates it. Only a client-side apply needs the `live` one.
async fn write(
    hub: &Hub,
    desired: &DesiredObject,
    live: Option<&Value>,
    tracking: Option<&Tracking>,
    dry_run: DryRunMode,
) -> Result<WriteResult, Error> {
    let (object, action) = match tracking {
        None => {
            let dry_run = effective_dry_run(hub, desired, dry_run)?;
            let created = post(&hub.client, desired, &desired.object, dry_run).await;
            let failed = Error::hub(format!("cannot create {}", desired.title()));
            (created.map_err(failed)?, "created")
        }
        Some(Tracking::Annotation) => return apply_client_side(hub, desired, live, dry_run).await,
        Some(Tracking::FieldManager { manager, force }) => {
            let apply = Patch::Apply {
                manager: manager.clone(),
                force: *force,
            };
            let object = match effective_dry_run(hub, desired, dry_run)? {
                DryRunMode::Client => Ok(desired.object.clone()),
                dry_run @ (DryRunMode::No | DryRunMode::Server) => {
                    patch(&hub.client, desired, apply, &desired.object, dry_run).await
                }
            };
            (object.map_err(apply_error(desired))?, "serverside-applied")
        }
    };
    Ok(WriteResult { object, action })
}

/// Applies one object over the `live` one, as `kubectl apply` does.
pub(crate) async fn apply_client_side(
    hub: &Hub,
    desired: &DesiredObject,
    live: Option<&Value>,
    dry_run: DryRunMode,
) -> Result<WriteResult, Error> {
    let dry_run = effective_dry_run(hub, desired, dry_run)?;
    let Some(live) = live else {
        let created = post(&hub.client, desired, &with_last_applied(&desired.object), dry_run).await;
        return Ok(WriteResult {
            object: created.map_err(apply_error(desired))?,
            action: "created",
        });
    };
    let merge = Merge::new(&desired.object, live).map_err(|error| {
        Error::Missing(format!("cannot compute a patch for {}: {error}", desired.title()))
    })?;
    let object = if merge.is_empty() || dry_run == DryRunMode::Client {
        merge.merged
    } else {
        send_merge(&hub.client, desired, live, &merge, dry_run)
            .await
            .map_err(apply_error(desired))?
    };
    let same = comparable_content(&object) == comparable_content(live);
    Ok(WriteResult {
        object,
        action: if same { "unchanged" } else { "configured" },
    })
}

/// Returns an object without its status and the metadata that changes as a side effect of a write.
pub(crate) fn comparable_content(object: &Value) -> Value {
    let mut object = object.clone();
    let metadata = meta::ensure_metadata(&mut object);
    for field in ["generation", "managedFields", "resourceVersion"] {
        metadata.remove(field);
    }
    object.as_object_mut().expect("it has metadata").remove("status");
    object
}

/// Validates what the hub may not: selectors, Overrides, and an object whose CRD is only dry-run in the same command.
/// Returns the dry-run mode to use for the write.
fn effective_dry_run(hub: &Hub, desired: &DesiredObject, dry_run: DryRunMode) -> Result<DryRunMode, Error> {
    reject_null_selectors(&desired.object)?;
    let invalid = |problem| Error::Failed(format!("{}: {problem}", Feed::from_object(&desired.object)));
    hub::validate(&Value::Null, &desired.object).map_err(invalid)?;
    if desired.resource == api::apps::HELM_CHARTS {
        deployer::DriftPolicy::of(&desired.object).map_err(invalid)?;
    }
    if dry_run == DryRunMode::Server && desired.crd.is_some() {
        desired.validate_locally(hub)?;
        return Ok(DryRunMode::Client);
    }
    Ok(dry_run)
}

fn apply_error(desired: &DesiredObject) -> impl FnOnce(kubeio::Error) -> Error {
    Error::hub(format!("cannot apply {}", desired.title()))
}

pub(crate) async fn post(
    client: &Client,
    desired: &DesiredObject,
    object: &Value,
    dry_run: DryRunMode,
) -> Result<Value, kubeio::Error> {
    let (resource, namespace) = (&desired.resource, desired.namespace.as_deref());
    match dry_run {
        DryRunMode::No => client.create(resource, namespace, object).await,
        DryRunMode::Server => client.dry_run_create(resource, namespace, object).await,
        DryRunMode::Client => Ok(object.clone()),
    }
}

pub(crate) async fn patch(
    client: &Client,
    desired: &DesiredObject,
    patch_type: Patch,
    body: &Value,
    dry_run: DryRunMode,
) -> Result<Value, kubeio::Error> {
    let (resource, namespace, name) = (&desired.resource, desired.namespace.as_deref(), desired.name());
    // A null in an Override removes a field in the members, and a merge patch cannot store one.
    let (patch_type, body) = if *resource == OVERRIDES && patch_type == Patch::Merge {
        let mut merged = client.get(resource, namespace, name).await?;
        machinery::patch::merge_patch(&mut merged, body);
        for field in ["patch", "values"] {
            if let Some(content) = desired.object["spec"].get(field) {
                merged["spec"][field] = content.clone();
            }
        }
        (
            Patch::Json,
            &json!(
                ["metadata", "spec"]
                    .map(|it| json!({"op": "replace", "path": format!("/{it}"), "value": merged[it]}))
            ),
        )
    } else {
        (patch_type, body)
    };
    match dry_run {
        DryRunMode::No => {
            client
                .patch(resource, namespace, name, None, patch_type, body)
                .await
        }
        DryRunMode::Client | DryRunMode::Server => {
            client
                .dry_run_patch(resource, namespace, name, patch_type, body)
                .await
        }
    }
}

/// Sends a merge. Clusternet's hub has no types for templates and rejects strategic patches, so it gets a JSON merge
/// patch.
async fn send_merge(
    client: &Client,
    desired: &DesiredObject,
    live: &Value,
    merge: &Merge,
    dry_run: DryRunMode,
) -> Result<Value, kubeio::Error> {
    let sent = patch(client, desired, merge.patch_type.clone(), &merge.patch, dry_run).await;
    match &sent {
        Err(kubeio::Error::Api(error))
            if merge.patch_type == Patch::Strategic && matches!(error.code, 400 | 415) =>
        {
            patch(
                client,
                desired,
                Patch::Merge,
                &merge_diff(live, &merge.merged),
                dry_run,
            )
            .await
        }
        Ok(_) | Err(_) => sent,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http_body_util::BodyExt as _;
    use machinery::ApiResource;
    use machinery::patch::merge_patch;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn falls_back_to_merge_patch_if_strategic_is_rejected() {
        let deployment = |image: &str| {
            json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
                "spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}},
            })
        };
        let desired = |image: &str| DesiredObject {
            resource: ApiResource::namespaced("shadow", "v1alpha1", "deployments", "Deployment"),
            namespace: Some("default".into()),
            object: deployment(image),
            crd: None,
        };
        let mut live = with_last_applied(&deployment("old"));
        live["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        let desired = desired("new");
        for (status_code, attempts) in [(400, 2), (415, 2), (403, 1), (409, 1)] {
            let content_types = Arc::new(Mutex::new(Vec::new()));
            let (requests, before) = (Arc::clone(&content_types), live.clone());
            let client = Client::from_service(tower::service_fn(
                move |request: http::Request<http_body_util::Full<bytes::Bytes>>| {
                    let (requests, before) = (Arc::clone(&requests), before.clone());
                    async move {
                        let kind = request.headers()["content-type"].to_str().unwrap().to_owned();
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        let strategic = kind.starts_with("application/strategic-merge-patch");
                        requests.lock().unwrap().push(kind);
                        let mut after = before;
                        merge_patch(&mut after, &serde_json::from_slice(&body).unwrap());
                        let response = http::Response::builder().header("content-type", "application/json");
                        Ok::<_, std::convert::Infallible>(if strategic {
                            let status = json!({"kind": "Status", "apiVersion": "v1", "code": status_code,
                                "message": "strategic merge patch format is not supported"});
                            response.status(status_code).body(status.to_string()).unwrap()
                        } else {
                            response.body(after.to_string()).unwrap()
                        })
                    }
                },
            ));
            let merge = Merge::new(&desired.object, &live).unwrap();
            let sent = send_merge(&client, &desired, &live, &merge, DryRunMode::No).await;
            assert_eq!(content_types.lock().unwrap().len(), attempts, "{status_code}");
            assert_eq!(sent.is_ok(), attempts == 2, "{status_code}");
            if let Ok(stored) = sent {
                let container = &stored["spec"]["template"]["spec"]["containers"][0];
                let expected = json!({"name": "web", "image": "new", "imagePullPolicy": "Always"});
                assert_eq!(*container, expected, "server defaults are preserved");
            }
        }
    }
}
