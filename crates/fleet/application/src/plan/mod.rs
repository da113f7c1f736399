//! Previews what an edit would change in the clusters.
//!
//! Dry runs on the hub complete the objects in the files, as for `apply`. The scheduler's and the controllers' own
//! functions then compute the consequences locally, from the hub's current state. Nothing is written.

mod charts;
mod compare;
mod conflicts;
mod dry_run;
mod error;
pub mod fields;
pub mod live;
mod moves;
mod note;
mod remaining;
mod render;

pub use self::compare::{ChangeKind, ClusterChange, ObjectChange, PlannedReplicas, Replicas, Transition};
pub use self::dry_run::{SubscriptionPlan, read_payload};
pub use self::error::PlanError;
pub use self::fields::changed_fields;
pub use self::note::Note;
pub use self::remaining::Sibling;
pub use self::render::{Rendered, masked, render};
pub use deployer::contents::expand_all;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use distribution::cleanup::protection::{self, InUse};
use distribution::dividing::replicas::CustomKind;
use distribution::overrides::values_from;
use distribution::{Feed, FeedIndex, Next, overrides::deferred};
use fleet_api::apps::{
    BASES, DESCRIPTIONS, FEED_INVENTORIES, GLOBALIZATIONS, Globalization, HELM_CHARTS, LOCALIZATIONS,
    MANIFESTS, OverridePolicy, SUBSCRIPTIONS,
};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::overrides::{OVERRIDES, belongs_to};
use fleet_api::resolver::{Resolver, Slot};
use fleet_api::{annotations, finalizers, kubernetes, labels, names};
use fleet_client::Hub;
use fleet_client::resolve::{ObjectRef, SHADOW};
use k8s_client::{DeleteOptions, DryRun, ListOptions};
use machinery::{ApiResource, meta};
use placement::Config;
use serde_json::{Value, json};

use self::dry_run::{HubObjects, LiveState, SimulationConfig, simulate};
use crate::confinement::Confinement;
use crate::desired::{DesiredObject, resolve};
use crate::error::Failures;
use crate::ownership::Fence;
use crate::subscription::{SubscriptionArgs, for_recipients};
use crate::write::apply_client_side;
use crate::{DryRunMode, Error, Unattended, applied};

/// The operation to plan for the objects in the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Apply,
    Delete,
}

/// How the scheduler and the controllers of the hub are configured.
#[derive(Debug, Clone, Default)]
pub struct PlanOptions {
    /// The scheduler's configuration.
    pub placement: Config,
    /// Custom kinds that can be divided. Those that are already divided are inferred.
    pub custom_kinds: Vec<CustomKind>,
    /// The time at which the scheduler decides. If `None`, every cluster that is not ready counts as lost.
    pub now: Option<jiff::Timestamp>,
    /// The Subscription that is applied or deleted with the objects.
    pub subscribe: Option<SubscriptionArgs>,
    /// The other Sources of the same commit. The commit may create some.
    pub siblings: Vec<Sibling>,
    /// Renders the charts that change. Without it, a plan shows only their HelmCharts and values.
    pub helm: Option<helm::Helm>,
    pub shared: Arc<SharedWork>,
}

/// What the plans of one commit's applications need of each other, so that each computes it once.
#[derive(Debug, Default)]
pub struct SharedWork {
    /// The objects of charts, by all that decides them.
    rendered: Mutex<BTreeMap<String, Result<Vec<Value>, String>>>,
    /// The planned Descriptions of each sibling that changes.
    descriptions: Mutex<BTreeMap<String, SiblingPlan>>,
}

type SiblingPlan = Result<Option<Vec<Arc<Value>>>, String>;

/// Everything that an edit would change.
#[derive(Debug, Default)]
pub struct Plan {
    pub subscriptions: Vec<SubscriptionPlan>,
    /// Remarks that concern no single Subscription.
    pub notes: Vec<Note>,
    /// The name of each of the hub's clusters, if a Subscription is affected. Clusters can share a name.
    pub cluster_names: Vec<String>,
    descriptions: Descriptions,
}

/// The planned Descriptions of each Subscription, by `NAMESPACE/NAME`.
type Descriptions = BTreeMap<String, Vec<Arc<Value>>>;

/// Returns what an edit would change for each affected Subscription: its clusters, replica counts and object fields.
///
/// # Errors
/// Returns an [`Error`] if planning fails or the hub would reject the edit.
pub async fn plan(
    hub: &Hub,
    objects: Vec<Value>,
    intent: Intent,
    options: &PlanOptions,
) -> Result<Plan, Error> {
    if intent == Intent::Apply {
        crate::manifest::marks::check(&objects)?;
    }
    let name = options.subscribe.as_ref().map(|it| &it.name);
    let hub = &hub.for_application_if(name);
    let (mut failures, mut edits) = (Failures::default(), Vec::new());
    let all = last_of_each(resolve(&hub.discover().await?, &hub.scope, objects));
    let hub = &for_recipients(hub, options.subscribe.as_ref(), &all);
    let confinement = Confinement::read(hub, name).await?;
    let all = confinement.skip_namespaces(all);
    if intent == Intent::Apply {
        confinement.check(&all, options.subscribe.as_ref()).await?;
        let files = Vec::from_iter(all.iter().flatten().map(|it| &it.object));
        if let Some(subscribe) = &options.subscribe {
            let owner = subscribe.empty_object().object;
            for object in files
                .iter()
                .filter(|it| !fleet_api::overrides::belongs_to(it, &owner))
            {
                failures.record(crate::dangling::check_target(hub, object, Some(&owner), &[]))?;
            }
        }
        crate::dangling::warn_of_other_overrides(hub, &files, &applied::subscriptions(hub, None).await?, &[])
            .await;
    }
    if let Some(subscribe) = &options.subscribe {
        let feeds = subscribe.feeds(all.iter().flatten())?;
        edits.extend(Edit::for_subscription(hub, subscribe, &feeds, intent).await?);
        edits.extend(Edit::for_dropped_overrides(hub, subscribe, &all).await?);
    }
    let subscriptions = match name {
        Some(_) => applied::subscriptions(hub, name).await?,
        None => Vec::new(),
    };
    // A copy goes with its Subscription, and what another application reads stays.
    let stays = |desired: &DesiredObject| {
        let feed = Feed::from_object(&desired.object);
        name.is_some_and(|name| {
            name.find(&subscriptions)
                .is_some_and(|it| Resolver::new(it).owns(&feed))
                || crate::ownership::rival(name, &subscriptions, &feed).is_some()
        })
    };
    for desired in all
        .into_iter()
        .filter(|it| intent == Intent::Apply || !it.as_ref().is_ok_and(stays))
    {
        let edit = async {
            let desired = desired?;
            if let Some(name) =
                name.filter(|_| intent == Intent::Apply && desired.resource == fleet_api::rollouts::ROLLOUTS)
                && let live = desired.live(hub).await?
                && let written = apply_client_side(hub, &desired, live.as_ref(), DryRunMode::Client).await?
            {
                Fence::new(hub, name, &subscriptions)
                    .check(live.as_ref(), &written.object)
                    .await?;
            }
            let edit = Edit::new(hub, &desired, intent).await?;
            // The hub does not see an object whose CRD is in the files.
            if desired.crd.is_none()
                && let (
                    Some(name),
                    Some(Edit {
                        before,
                        after: Some(after),
                        ..
                    }),
                    Intent::Apply,
                ) = (name, &edit, intent)
            {
                Fence::new(hub, name, &subscriptions)
                    .check(before.as_ref(), after)
                    .await?;
            }
            Ok(edit)
        };
        failures.record(edit.await.map(|edit| edits.extend(edit)))?;
    }
    failures.finish()?;
    if edits.is_empty() {
        return Ok(Plan::default());
    }
    Edits(edits).plan(hub, options).await
}

/// Keeps only the last occurrence of each object in the files, since that is what `apply` would leave.
fn last_of_each(all: Vec<Result<DesiredObject, Error>>) -> Vec<Result<DesiredObject, Error>> {
    let mut unique: Vec<Result<DesiredObject, Error>> = Vec::new();
    for desired in all {
        if let Ok(new) = &desired {
            let same = |old: &DesiredObject| {
                (&old.resource, &old.namespace) == (&new.resource, &new.namespace)
                    && meta::name(&old.object) == meta::name(&new.object)
            };
            unique.retain(|old| !old.as_ref().is_ok_and(same));
        }
        unique.push(desired);
    }
    unique
}

/// An object on the hub before and after the edit.
#[derive(Debug)]
struct Edit {
    title: String,
    resource: ApiResource,
    before: Option<Value>,
    after: Option<Value>,
}

impl Edit {
    /// Returns `None` if the object would not change.
    async fn new(hub: &Hub, desired: &DesiredObject, intent: Intent) -> Result<Option<Self>, Error> {
        let known = [
            OVERRIDES,
            SUBSCRIPTIONS,
            GLOBALIZATIONS,
            LOCALIZATIONS,
            HELM_CHARTS,
            MANIFESTS,
        ];
        let DesiredObject { resource, object, .. } = desired;
        // A Rollout changes when content arrives, and a plan shows the final state.
        if *resource == fleet_api::rollouts::ROLLOUTS {
            return Ok(None);
        }
        if resource.group != SHADOW && !known.contains(resource) {
            return Err(Error::Plan(PlanError::UnsupportedKind {
                title: desired.title(),
                kind: meta::kind(object).to_owned(),
            }));
        }
        let before = desired.live(hub).await?;
        let after = match intent {
            Intent::Apply => match Self::applied(hub, desired, before.as_ref()).await? {
                None => return Ok(None),
                after => after,
            },
            Intent::Delete => Self::deleted(hub, desired, before.as_ref()).await?,
        };
        Ok(Some(Self {
            title: desired.title(),
            resource: resource.clone(),
            before,
            after,
        }))
    }

    /// Returns the edit of the objects' own Subscription, or `None` if the Subscription would not change.
    async fn for_subscription(
        hub: &Hub,
        subscribe: &SubscriptionArgs,
        feeds: &[Value],
        intent: Intent,
    ) -> Result<Option<Self>, Error> {
        let (namespace, name) = (&subscribe.name.namespace, &subscribe.name.name);
        let before = hub.client.get_opt(&SUBSCRIPTIONS, Some(namespace), name).await;
        let before = before.map_err(Error::hub(format!("cannot get Subscription {}", subscribe.name)))?;
        let after = match intent {
            Intent::Apply => Some(
                subscribe
                    .write(hub, feeds, DryRunMode::Server, &mut Unattended)
                    .await?
                    .object,
            ),
            Intent::Delete => {
                Some(mark_deleting(before.as_ref().ok_or_else(|| {
                    PlanError::NoSubscription(subscribe.name.clone())
                })?))
            }
        };
        let is_same = intent == Intent::Apply
            && before.as_ref().map(|it| &it["spec"]) == after.as_ref().map(|it| &it["spec"]);
        Ok((!is_same).then(|| Self {
            title: subscribe.title(),
            resource: SUBSCRIPTIONS,
            before,
            after,
        }))
    }

    /// Returns the deletions of the overrides that were applied with the Subscription and are not in the files.
    async fn for_dropped_overrides(
        hub: &Hub,
        subscribe: &SubscriptionArgs,
        files: &[Result<DesiredObject, Error>],
    ) -> Result<Vec<Self>, Error> {
        let all = applied::subscriptions(hub, Some(&subscribe.name)).await?;
        let Some(owner) = subscribe.name.find(&all) else {
            return Ok(Vec::new());
        };
        let files: Vec<Feed> = files
            .iter()
            .flatten()
            .map(|it| Feed::from_object(&it.object))
            .collect();
        let pruned = applied::exclusive_overrides(
            hub,
            &all,
            owner,
            &applied::dropped_overrides(owner, &files),
            &files,
        )
        .await?;
        let edit = |(object, live): (ObjectRef, Value)| Self {
            title: object.title(),
            resource: object.resource,
            before: Some(live),
            after: None,
        };
        Ok(pruned.into_iter().map(edit).collect())
    }

    /// Returns the object as `apply` would leave it, or `None` if it would not change.
    async fn applied(
        hub: &Hub,
        desired: &DesiredObject,
        live: Option<&Value>,
    ) -> Result<Option<Value>, Error> {
        let written = apply_client_side(hub, desired, live, DryRunMode::Server).await?;
        Ok((written.action != "unchanged").then_some(written.object))
    }

    /// Returns the object as a deletion would leave it: terminating if it has finalizers, otherwise `None`.
    async fn deleted(
        hub: &Hub,
        desired: &DesiredObject,
        live: Option<&Value>,
    ) -> Result<Option<Value>, Error> {
        let options = DeleteOptions {
            dry_run: DryRun::All,
            ..DeleteOptions::background()
        };
        let name = meta::name(&desired.object);
        let request = hub
            .client
            .delete(&desired.resource, desired.namespace.as_deref(), name, &options);
        let failed = Error::hub(format!("cannot delete {}", desired.title()));
        request.await.map_err(failed)?;
        // For a template, the finalizers that count are on its Manifest.
        let has_own_finalizers = desired.resource.group != SHADOW;
        let terminating = live.filter(|live| has_own_finalizers && meta::finalizers(live).next().is_some());
        Ok(terminating.map(mark_deleting))
    }

    fn states(&self) -> impl Iterator<Item = &Value> {
        self.before.iter().chain(&self.after)
    }

    fn is_override(&self) -> bool {
        [GLOBALIZATIONS, OVERRIDES, LOCALIZATIONS].contains(&self.resource)
    }

    fn is_override_of(&self, subscription: &Value) -> bool {
        self.states().any(|it| belongs_to(it, subscription))
    }

    fn is_template(&self) -> bool {
        self.resource != SUBSCRIPTIONS && !self.is_override()
    }

    /// Returns the slot that the edit writes.
    fn slot(&self) -> Slot {
        self.after
            .as_ref()
            .filter(|_| self.resource != MANIFESTS)
            .map_or(Slot::Shared, Slot::of_shown)
    }

    /// Whether the edit changes what a Subscription delivers. `application` is the one that is applied.
    fn affects(&self, changed: &[Feed], subscription: &Value, application: Option<String>) -> bool {
        let key = meta::namespaced_name(subscription);
        let (content, slot) = (Resolver::new(subscription), self.slot());
        let is_spared =
            slot == Slot::Shared && application.is_some_and(|it| it != key) && content.is_application();
        let reads = || !is_spared && changed.iter().all(|it| content.is_changed_by(&slot, it));
        self.is_override_of(subscription)
            || uses(&Feed::all_from_spec(subscription), changed) && (!self.is_template() || reads())
    }

    /// Returns the feeds whose objects the edit changes.
    fn feeds(&self) -> Vec<Feed> {
        let feed_of = |object: &Value| {
            if self.is_override() {
                return Some(Globalization::view(object).target());
            }
            if self.resource == SUBSCRIPTIONS {
                return None;
            }
            if self.resource == MANIFESTS {
                return Feed::from_template(object);
            }
            Some(Feed::from_object(object))
        };
        self.states().filter_map(feed_of).collect()
    }
}

async fn list(
    hub: &Hub,
    resource: &ApiResource,
    namespace: Option<&str>,
    selector: &str,
) -> Result<Vec<Arc<Value>>, Error> {
    let list = hub
        .client
        .list_all(resource, namespace, &ListOptions::labels(selector))
        .await
        .map_err(Error::hub(format!("cannot list {}", resource.plural)))?;
    Ok(list.items.into_iter().map(Arc::new).collect())
}

struct Edits(Vec<Edit>);

impl Edits {
    async fn plan(&self, hub: &Hub, options: &PlanOptions) -> Result<Plan, Error> {
        let mut notes = Vec::new();
        let subscriptions = self.subscriptions(hub, options, &mut notes).await?;
        let (mut plans, mut cluster_names, mut descriptions) = (Vec::new(), Vec::new(), Descriptions::new());
        if !subscriptions.is_empty() {
            let (hub_objects, mut unedited) = (self.hub_objects(hub).await?, None);
            cluster_names.extend(hub_objects.clusters.iter().map(|it| meta::name(it).to_owned()));
            let config = SimulationConfig {
                placement: &options.placement,
                custom_kinds: &options.custom_kinds,
                now: options.now,
            };
            for subscription in &self.apply_template_deletions(subscriptions, &hub_objects, &mut notes) {
                let mut live = read_live_state(hub, subscription).await?;
                if live.has_hidden_objects() {
                    let unedited = match &mut unedited {
                        Some(hub_objects) => hub_objects,
                        None => unedited.insert(Self(Vec::new()).hub_objects(hub).await?),
                    };
                    let mut before = unedited.subscriptions.iter();
                    let before = before.find(|it| meta::uid(it) == meta::uid(subscription));
                    live.render(before.unwrap_or(subscription), unedited);
                    live.read_payloads(&hub.client)
                        .await
                        .map_err(Error::hub("cannot get a Payload"))?;
                }
                let mut subscription = Value::clone(subscription);
                let own = Slot::Private(meta::namespaced_name(&subscription));
                for feed in self.0.iter().filter(|it| it.slot() == own).flat_map(Edit::feeds) {
                    own.assign(&mut subscription, &feed);
                }
                // The overrides that are applied with a Subscription release all of its waiting overrides.
                let owner = options.subscribe.as_ref().map(|it| &it.name);
                if owner.is_some_and(|it| it.find(std::slice::from_ref(&subscription)).is_some())
                    && self.0.iter().any(Edit::is_override)
                {
                    meta::set_annotation(&mut subscription, annotations::OVERRIDES_REVISION, "planned");
                }
                let (mut plan, planned) = simulate(&subscription, &live, &hub_objects, &config)?;
                let others = remaining::others(&subscription, &hub_objects, &options.siblings);
                remaining::mark_moves(&mut plan.clusters, &others);
                let finder = conflicts::Finder {
                    hub,
                    hub_objects: &hub_objects,
                    options,
                    config: &config,
                };
                for giver in &others {
                    if let Err(error) =
                        moves::show_edits(hub, &hub_objects, giver, &planned, &mut plan.clusters).await
                    {
                        let (name, cause) = (&giver.name, runtime::Chain(&error));
                        plan.notes.push(Note::Remark(format!(
                            "The edits of what moves from Subscription {name} are not shown: {cause}."
                        )));
                    }
                }
                let mut renderer = options.helm.as_ref().map(|helm| charts::Renderer {
                    hub,
                    helm,
                    states: [&hub_objects].into_iter().chain(&unedited).collect(),
                    payloads: &live.payloads,
                    siblings: &options.siblings,
                    shared: &options.shared,
                });
                if let Some(renderer) = &mut renderer {
                    renderer.expand(&mut plan).await;
                    remaining::mark_moves(&mut plan.clusters, &others);
                    moves::mark_moves_into_charts(&finder, &others, &mut plan.clusters).await;
                }
                let conflicts = finder.notes(&plan.clusters, &planned, &others, renderer.as_mut());
                plan.notes.extend(conflicts.await);
                descriptions.insert(meta::namespaced_name(&subscription), planned);
                remaining::mark_namespaces(&mut plan.clusters, &others, &hub_objects.templates);
                plan.notes.extend(charts::data_notes(&plan.clusters));
                remaining::mark_waits(&mut plan.clusters, &others, &hub_objects.templates);
                plans.push(plan);
            }
        }
        Ok(Plan {
            subscriptions: plans,
            notes,
            cluster_names,
            descriptions,
        })
    }

    /// Returns the affected Subscriptions with their planned spec and current status.
    async fn subscriptions(
        &self,
        hub: &Hub,
        options: &PlanOptions,
        notes: &mut Vec<Note>,
    ) -> Result<Vec<Value>, Error> {
        let mut affected: Vec<Value> = Vec::new();
        for edit in self.0.iter().filter(|edit| edit.resource == SUBSCRIPTIONS) {
            let mut after = match (&edit.after, &edit.before) {
                (Some(after), _) => after.clone(),
                // It is deleted immediately, and its Bases with it.
                (None, Some(before)) => mark_deleting(before),
                (None, None) => continue,
            };
            after["status"] = edit
                .before
                .as_ref()
                .map_or_else(|| json!({}), |it| it["status"].clone());
            affected.push(after);
        }
        let templates = self.0.iter().filter(|edit| edit.resource != SUBSCRIPTIONS);
        let changes: Vec<(&Edit, Vec<Feed>)> = templates.map(|edit| (edit, edit.feeds())).collect();
        if changes.is_empty() {
            return Ok(affected);
        }
        let application = || options.subscribe.as_ref().map(|it| it.name.to_string());
        let same =
            |a: &Value, b: &Value| meta::namespace(a) == meta::namespace(b) && meta::name(a) == meta::name(b);
        for subscription in list(hub, &SUBSCRIPTIONS, None, "").await? {
            if affected.iter().any(|it| same(it, &subscription)) {
                continue;
            }
            let uses =
                |(edit, changed): &(&Edit, Vec<Feed>)| edit.affects(changed, &subscription, application());
            if !meta::is_deleting(&subscription) && changes.iter().any(uses) {
                affected.push(Value::clone(&subscription));
            }
        }
        let mut is_new_and_unused = false;
        for (edit, changed) in &changes {
            if !affected.iter().any(|it| edit.affects(changed, it, application())) {
                notes.push(Note::Remark(format!("No Subscription uses {}.", edit.title)));
                is_new_and_unused |= edit.is_template() && edit.before.is_none();
            }
        }
        if is_new_and_unused {
            notes.push(Note::NewApplication);
        }
        let waits = |edit: &&Edit| {
            let mut states = edit.states();
            edit.is_override()
                && edit.resource != OVERRIDES
                && states
                    .all(|it| Globalization::view(it).spec().override_policy() != OverridePolicy::ApplyNow)
        };
        let waiting: Vec<&str> = self.0.iter().filter(waits).map(|it| &*it.title).collect();
        // Overrides that are applied with a Subscription take effect with it.
        if !waiting.is_empty() && options.subscribe.is_none() {
            notes.push(Note::Remark(format!(
                "These are ApplyLater, and take effect with the next change of their templates or Subscriptions: {}.",
                waiting.join(", ")
            )));
        }
        Ok(affected)
    }

    /// Reads the hub's objects and applies the edits to them.
    async fn hub_objects(&self, hub: &Hub) -> Result<HubObjects, Error> {
        let overrides = match list(hub, &OVERRIDES, None, "").await {
            Err(Error::Client(fleet_client::Error::Hub { source, .. })) if source.is_not_found() => {
                Vec::new()
            }
            listed => listed?,
        };
        let mut hub_objects = HubObjects {
            overrides: self.apply_to(&OVERRIDES, overrides),
            clusters: list(hub, &MANAGED_CLUSTERS, None, "").await?,
            tenancy: fleet_client::teams::tenancy(&hub.client).await?,
            globalizations: self.apply_to(&GLOBALIZATIONS, list(hub, &GLOBALIZATIONS, None, "").await?),
            subscriptions: self.apply_to(&SUBSCRIPTIONS, list(hub, &SUBSCRIPTIONS, None, "").await?),
            ..HubObjects::default()
        };
        for object in &hub_objects.overrides {
            for source in values_from::sources(object).unwrap_or_default() {
                hub_objects.values_sources.insert(
                    dry_run::source_key(&source),
                    crate::dangling::look_up(hub, &source).await,
                );
            }
        }
        for localization in self.apply_to(&LOCALIZATIONS, list(hub, &LOCALIZATIONS, None, "").await?) {
            let in_namespace = hub_objects
                .localizations
                .entry(meta::namespace(&localization).to_owned());
            in_namespace.or_default().push(localization);
        }
        for resource in [HELM_CHARTS, MANIFESTS] {
            for mut template in self.apply_to(&resource, list(hub, &resource, None, "").await?) {
                if resource == HELM_CHARTS {
                    // No controller resolves the version range of an edit that is only planned.
                    template = Arc::new(distribution::render::chart::frozen(&template));
                }
                hub_objects.templates.insert(&template);
                hub_objects.feeds.extend(Feed::from_template(&template));
            }
        }
        for edit in self.0.iter().filter(|edit| edit.resource.group == SHADOW) {
            apply_template_edit(edit, &mut hub_objects.templates);
            hub_objects.feeds.extend(edit.feeds());
        }
        Ok(hub_objects)
    }

    /// Updates the Subscriptions that use deleted templates: a protected template stays in their feeds, and any other
    /// is dropped.
    fn apply_template_deletions(
        &self,
        users: Vec<Value>,
        hub_objects: &HubObjects,
        notes: &mut Vec<Note>,
    ) -> Vec<Arc<Value>> {
        let mut users: Vec<Arc<Value>> = users.into_iter().map(Arc::new).collect();
        for edit in self.0.iter().filter(|edit| edit.is_template()) {
            let feeds = edit.feeds();
            let template = feeds.iter().find_map(|feed| hub_objects.templates.shared(feed));
            let Some(template) = template.filter(|template| meta::is_deleting(template)) else {
                continue;
            };
            let plan = protection::plan(&protection::View {
                template,
                subscriptions: &users,
                bases: &[],
                in_use: if meta::has_finalizer(template, finalizers::FEED_PROTECTION) {
                    InUse::Protect
                } else {
                    InUse::Drop
                },
            });
            if matches!(plan.next, Next::Blocked(_)) {
                notes.push(Note::Remark(format!(
                    "{} is in use, so `tombolo delete` refuses it; deleted otherwise, it is still delivered until no \
                     Subscription uses it.",
                    edit.title
                )));
            }
            users = dry_run::apply_actions(users, &SUBSCRIPTIONS, plan.actions);
        }
        users
    }

    /// Applies the edits to the objects of one resource.
    fn apply_to(&self, resource: &ApiResource, mut objects: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
        for edit in self.0.iter().filter(|edit| edit.resource == *resource) {
            let mut after = edit.after.clone();
            if let Some(after) = &mut after {
                edit.slot().assume(after);
            }
            let edited = after.as_ref().or(edit.before.as_ref()).map(meta::namespaced_name);
            objects.retain(|it| Some(meta::namespaced_name(it)) != edited);
            // A planned override is previewed whatever its policy; a note says when it takes effect.
            if let Some(after) = after.as_mut().filter(|_| edit.is_override()) {
                after["spec"]["overridePolicy"] = json!("ApplyNow");
            }
            objects.extend(after.map(Arc::new));
        }
        objects
    }
}

fn uses(feeds: &[Feed], changed: &[Feed]) -> bool {
    feeds
        .iter()
        .any(|feed| changed.iter().any(|other| other.is_same(feed)))
}

/// Returns a copy of an object that has a deletion timestamp.
fn mark_deleting(object: &Value) -> Value {
    let mut marked = object.clone();
    if !meta::is_deleting(&marked) {
        // The time does not matter.
        marked["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
    }
    marked
}

/// Replaces a template's Manifest with the one that the edit would produce.
fn apply_template_edit(edit: &Edit, templates: &mut FeedIndex) {
    let old = edit
        .states()
        .find_map(|it| templates.in_slot(&Feed::from_object(it), edit.slot()))
        .cloned();
    if let Some(old) = &old {
        templates.remove(old);
    }
    let mut new = match (&edit.after, &old) {
        (Some(after), old) => {
            let gvk = meta::gvk(after);
            let resource = ApiResource {
                group: gvk.group.into(),
                version: gvk.version.into(),
                ..edit.resource.clone()
            };
            hub::shadow::to_manifest(
                &resource,
                names::RESERVED_NAMESPACE,
                after.clone(),
                old.as_deref(),
            )
        }
        (None, Some(old)) if meta::finalizers(old).next().is_some() => mark_deleting(old),
        (None, _) => return,
    };
    edit.slot().assume(&mut new);
    templates.insert(&Arc::new(new));
}

/// Reads a Subscription's FeedInventory, Bases, Descriptions and stored overrides.
async fn read_live_state(hub: &Hub, subscription: &Value) -> Result<LiveState, Error> {
    let (namespace, name, uid) = (
        meta::namespace(subscription),
        meta::name(subscription),
        meta::uid(subscription),
    );
    let inventory = hub
        .client
        .get_opt(&FEED_INVENTORIES, Some(namespace), name)
        .await
        .map_err(Error::hub("cannot get its FeedInventory"))?;
    if uid.is_empty() {
        return Ok(LiveState {
            inventory,
            ..LiveState::default()
        });
    }
    let selector = format!("{}={uid}", labels::SUBSCRIPTION_UID);
    let listed = list(hub, &DESCRIPTIONS, None, &selector).await?;
    let mut descriptions = Vec::from_iter(listed.into_iter().map(Arc::unwrap_or_clone));
    fleet_client::teams::require_content(&descriptions)?;
    expand_all(&hub.client, &mut descriptions)
        .await
        .map_err(|error| {
            fleet_client::Error::Missing(format!(
                "cannot read what subscription \"{namespace}/{name}\" delivers: {}",
                runtime::Chain(&error)
            ))
        })?;
    let mut live = LiveState {
        inventory,
        bases: list(hub, &BASES, None, &selector).await?,
        descriptions: descriptions.into_iter().map(Arc::new).collect(),
        ..LiveState::default()
    };
    if live.has_waiting_overrides() {
        let selector = format!("{selector},{}={}", labels::REVISION, deferred::REVISION_KIND);
        match list(hub, &kubernetes::SECRETS, None, &selector).await {
            Ok(secrets) => live.stored_overrides = secrets,
            Err(error) => hub.warn(&format!(
                "the plan shows the waiting override edits of subscription \"{namespace}/{name}\" as applied: {}",
                runtime::Chain(&error)
            )),
        }
    }
    Ok(live)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_map(value: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": "web",
            "resourceVersion": "7", "uid": "of-the-manifest"}, "data": {"a": value}})
    }

    fn edit(before: Option<Value>, after: Option<Value>) -> Edit {
        Edit {
            title: "configmap/web".into(),
            resource: ApiResource::namespaced(SHADOW, "v1alpha1", "configmaps", "ConfigMap"),
            before,
            after,
        }
    }

    #[test]
    fn the_last_duplicate_wins() {
        let desired = |name: &str, value: u32| {
            Ok(DesiredObject {
                resource: LOCALIZATIONS,
                namespace: Some("ns".into()),
                object: json!({"metadata": {"name": name}, "value": value}),
                crd: None,
            })
        };
        let bad = || Err(Error::Unnamed { kind: "bad".into() });
        let unique = last_of_each(vec![desired("a", 1), bad(), desired("b", 2), desired("a", 3)]);
        let found: Vec<Option<u64>> = unique
            .iter()
            .map(|it| it.as_ref().ok()?.object["value"].as_u64())
            .collect();
        assert_eq!(found, [None, Some(2), Some(3)]);
    }

    fn feed() -> Feed {
        Feed::from_object(&config_map(""))
    }

    fn subscription() -> Value {
        json!({"kind": "Subscription", "metadata": {"namespace": "default", "name": "app"},
            "spec": {"feeds": [feed().to_value()]}})
    }

    #[test]
    fn converts_a_template_to_a_manifest_like_the_hub() {
        let mut templates = FeedIndex::default();
        apply_template_edit(&edit(None, Some(config_map("1"))), &mut templates);
        let created = templates.shared(&feed()).cloned().expect("it is created");
        assert_eq!(created["template"]["data"], json!({"a": "1"}));
        assert_eq!(created["template"]["metadata"]["resourceVersion"], json!(null));
        let change = edit(Some(config_map("1")), Some(config_map("2")));
        apply_template_edit(&change, &mut templates);
        let changed = templates.shared(&feed()).cloned().expect("it exists");
        assert_eq!(changed["template"]["data"], json!({"a": "2"}));
        assert_eq!(changed["metadata"], created["metadata"]);
        apply_template_edit(&edit(Some(config_map("2")), None), &mut templates);
        assert_eq!(templates.shared(&feed()), None);
    }

    #[test]
    fn a_deleted_template_is_protected_or_dropped_from_feeds() {
        for (finalizer, feeds, expected) in [
            (
                finalizers::FEED_PROTECTION,
                1,
                "configmap/web is in use, so `tombolo delete` refuses it; deleted otherwise, it is still delivered until \
                 no Subscription uses it.",
            ),
            (finalizers::APP, 0, ""),
        ] {
            let mut hub_objects = HubObjects::default();
            apply_template_edit(&edit(None, Some(config_map("1"))), &mut hub_objects.templates);
            let mut manifest = hub_objects
                .templates
                .shared(&feed())
                .map(|it| Value::clone(it))
                .expect("it is created");
            hub_objects.templates.remove(&manifest);
            manifest["metadata"]["finalizers"] = json!([finalizer]);
            hub_objects.templates.insert(&Arc::new(manifest));
            let edits = Edits(vec![edit(Some(config_map("1")), None)]);
            apply_template_edit(&edits.0[0], &mut hub_objects.templates);
            let mut notes = Vec::new();
            let users = edits.apply_template_deletions(vec![subscription()], &hub_objects, &mut notes);
            assert_eq!(Feed::all_from_spec(&users[0]).len(), feeds, "{finalizer}");
            assert_eq!(
                Vec::from_iter(notes.iter().map(Note::to_string)).join(" "),
                expected
            );
        }
    }
}
