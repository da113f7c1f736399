//! Renders a Base into Descriptions: the objects that one cluster receives for one Subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::base_state::{BaseState, Progress};
use fleet_api::cause::{self, Message};
use fleet_api::chart_archive;
use fleet_api::clusters::{ManagedCluster, OUTDATED_AGENT};
use fleet_api::entry::{Digest, Entry};
use fleet_api::payloads::Grant;
use fleet_api::run::RUN_ID;
use fleet_api::teams::Tenancy;
use fleet_api::{annotations, apps, finalizers, payloads, reasons, secret};
use machinery::meta;
use serde_json::{Value, json};

use crate::action::{Action, Next, Plan, add_finalizer, remove_finalizers, update_patch};
use crate::dividing::division::{self, Division};
use crate::feed::{self, Feed};
use crate::overrides::Overrides;
use crate::render::description::{RenderError, Rendered, render};
use crate::render::drops::{self, Drops};
use crate::render::pack::Packing;
use crate::render::{kept, release, run, team};
use crate::revision::version::Version;

/// The maximum length in bytes of a Base's blocked reason and of a Description's list of overrides.
const TEXT_LIMIT: usize = 500;
/// The annotations that are kept in sync on a Description.
const SYNCED_ANNOTATIONS: [&str; 8] = [
    fleet_api::run::ORDERED,
    fleet_api::retention::PERIOD,
    annotations::DIRECTORY,
    chart_archive::CHART_ARCHIVES,
    annotations::MOVED_OBJECTS,
    annotations::VERSION,
    annotations::OVERRIDES,
    annotations::DROPPED_OVERRIDES,
];

/// The source of a Base's content.
#[derive(Clone)]
pub enum Content<'a> {
    /// The current templates, when no Rollout manages the Base.
    Current,
    /// The version that a Rollout assigned.
    Version(&'a Version),
    /// The existing Descriptions, unchanged for now, with a human-readable reason.
    Held(String),
    /// The same while another Subscription must go first. The status reports this reason, and a deletion waits too.
    Waiting(String),
}

impl<'a> Content<'a> {
    pub fn version(&self) -> Option<&'a Version> {
        match self {
            Self::Version(version) => Some(version),
            Self::Current | Self::Held(_) | Self::Waiting(_) => None,
        }
    }
}

/// The inputs of [`plan`].
#[derive(Clone)]
pub struct View<'a> {
    pub base: &'a Value,
    pub content: Content<'a>,
    /// Looks up a feed's template.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    /// The Descriptions that are labelled with the Base's UID or have one of its Description names. The member can edit
    /// labels, but names are immutable. They are [expanded](fleet_api::index), unless their index is lost.
    pub descriptions: &'a [Arc<Value>],
    pub overrides: &'a Overrides<'a>,
    pub packing: &'a Packing<'a>,
    pub tenancy: &'a Tenancy,
    pub drops: Drops<'a>,
}

/// The two kinds of Descriptions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DescriptionKind {
    Helm,
    Generic,
}

impl DescriptionKind {
    const ALL: [Self; 2] = [Self::Helm, Self::Generic];

    fn suffix(self) -> &'static str {
        match self {
            Self::Helm => "-helm",
            Self::Generic => "-generic",
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Helm => "Helm",
            Self::Generic => "Generic",
        }
    }

    pub(super) fn name(self, base: &str) -> String {
        format!("{base}{}", self.suffix())
    }
}

/// Returns the names of a Base's Descriptions, whether or not they exist.
pub fn description_names(base: &str) -> impl Iterator<Item = String> {
    DescriptionKind::ALL
        .into_iter()
        .map(move |deployer| deployer.name(base))
}

/// Returns the name of the Base that a Description belongs to.
pub fn base_name(description: &str) -> Option<&str> {
    DescriptionKind::ALL
        .into_iter()
        .find_map(|deployer| description.strip_suffix(deployer.suffix()))
}

/// Returns the name of a Description's Subscription, without its namespace.
pub fn subscription_name(description: &str) -> Option<&str> {
    Some(base_name(description)?.rsplit_once('-')?.0)
}

/// Returns the name of the other Description of the same Base.
pub fn sibling_name(description: &str) -> Option<String> {
    description_names(base_name(description)?).find(|it| it != description)
}

/// Reconciles a Base.
pub fn plan(view: &View<'_>) -> Plan {
    plan_without(view, &[])
}

/// Reconciles a Base, leaving out the feeds that its cluster must not receive yet.
pub fn plan_without(view: &View<'_>, withheld: &[Feed]) -> Plan {
    let base = view.base;
    if meta::is_deleting(base) {
        return plan_deletion(view);
    }
    let mut plan = Plan::default();
    let mut patch = add_finalizer(base, finalizers::APP).unwrap_or_else(|| json!({"metadata": {}}));
    if meta::label(base, meta::uid(base)).is_none() {
        patch["metadata"]["labels"] = json!({meta::uid(base): apps::BASES.kind});
    }
    let (state, mut rest) = (BaseState::of(base), Plan::default());
    if matches!(view.content, Content::Current) {
        patch_base(view, state.set_progress(&Progress::default()), &mut rest);
    }
    let blocked = sync_descriptions(view, withheld, &mut rest).err().map(shorten);
    patch_base(view, state.set_blocked(blocked.as_ref()), &mut rest);
    // One write of the Base has the annotations that its Descriptions need.
    for action in rest.actions.extract_if(
        ..,
        |it| matches!(it, Action::Patch { resource, .. } if *resource == apps::BASES),
    ) {
        if let Action::Patch { patch: later, .. } = action {
            for (key, value) in machinery::json::entries(&later["metadata"]["annotations"]) {
                patch["metadata"]["annotations"][key] = value.clone();
            }
        }
    }
    if patch != json!({"metadata": {}}) {
        plan.push(Action::patch(&apps::BASES, base, patch));
    }
    plan.actions.append(&mut rest.actions);
    plan.next = rest.next;
    plan
}

fn patch_base(view: &View<'_>, patch: Option<Value>, plan: &mut Plan) {
    plan.actions
        .extend(patch.map(|it| Action::patch(&apps::BASES, view.base, it)));
}

/// Returns whether the Descriptions of a cluster namespace must stay as they are, because its agent is outdated. The removal of
/// the cluster does not wait for that.
pub fn is_frozen(clusters: &[Arc<Value>]) -> bool {
    clusters
        .iter()
        .any(|it| ManagedCluster::view(it).has_outdated_agent() && !meta::is_deleting(it))
}

/// Plans the writes that bring a Base's Descriptions up to date.
///
/// # Errors
/// Why they cannot be updated now. [`Content::Held`] is not an error.
fn sync_descriptions(view: &View<'_>, withheld: &[Feed], plan: &mut Plan) -> Result<(), Message> {
    if is_frozen(view.overrides.clusters) {
        plan.next = Next::Blocked(OUTDATED_AGENT.to_owned());
        return Err(Message::Text(OUTDATED_AGENT.to_owned()));
    }
    let base = view.base;
    let feeds = Feed::all_from_spec(base);
    team::admit(view.tenancy, base, &feeds, view.overrides.clusters)
        .inspect_err(|refusal| plan.next = Next::Blocked(refusal.clone()))
        .map_err(Message::Text)?;
    let found: Vec<(&Feed, Option<Arc<Value>>)> =
        feeds.iter().map(|feed| (feed, (view.template)(feed))).collect();
    if let Some(division) = view.overrides.division {
        division::plan_localizations(base, division, view.overrides.localizations, plan);
        if let Division::Unknown { reason, message } = division {
            plan.next = Next::Blocked(message.clone());
            let Some(reason) = reason else {
                return Ok(());
            };
            plan.push(Action::warning(base, reason, message.clone()));
            return Err(Message::Text(message.clone()));
        }
    }
    let result = match &view.content {
        Content::Current => templates(base, &found, plan)
            .and_then(|templates| render_and_sync(view, templates, withheld, plan)),
        Content::Version(version) => {
            let overrides = Overrides {
                globalizations: version.globalizations(),
                ..*view.overrides
            };
            let templates: Vec<(&Feed, &Value)> = version.templates().collect();
            let view = View {
                overrides: &overrides,
                ..view.clone()
            };
            render_and_sync(&view, templates, withheld, plan)
        }
        Content::Waiting(message) => Err(Message::Text(message.clone())),
        Content::Held(message) => {
            plan.next = Next::Blocked(message.clone());
            Ok(())
        }
    };
    if let Err(message) = &result {
        plan.next = Next::Blocked(message.to_string());
    }
    result
}

/// Copies a Subscription's sync request and health rules to its Descriptions.
pub fn plan_sync(subscription: &Value, descriptions: &[Arc<Value>]) -> Plan {
    let copied = |it: &Value| {
        Value::from_iter(
            [annotations::SYNC, annotations::HEALTH_CHECKS].map(|key| (key, meta::annotation(it, key))),
        )
    };
    let desired = copied(subscription);
    let outdated = descriptions.iter().filter(|it| copied(it) != desired);
    outdated
        .map(|it| {
            let mut patch = json!({"metadata": {"annotations": desired}});
            if let Some(id) = run::retry_id(subscription, it) {
                meta::set_annotation(&mut patch, RUN_ID, &id);
            }
            Action::patch(&apps::DESCRIPTIONS, it, patch)
        })
        .collect()
}

/// Gives the Descriptions that a plan creates their Subscription's health rules, so that no report is judged without them.
pub fn add_health_checks(plan: &mut Plan, subscription: &Value) {
    for action in &mut plan.actions {
        if let Action::Create { resource, object } = action
            && *resource == apps::DESCRIPTIONS
            && let Some(rules) = meta::annotation(subscription, annotations::HEALTH_CHECKS)
        {
            meta::set_annotation(object, annotations::HEALTH_CHECKS, rules);
        }
    }
}

/// Returns whether a plan creates or deletes one of a Base's several Descriptions. Until the informer shows that, the others
/// would pass for all, so the Base counts as rendered only after the reconcile that the watch event starts.
pub fn adds_or_removes(plan: &Plan, descriptions: &[Arc<Value>]) -> bool {
    let is_either = |it: &&Action| matches!(it, Action::Create { resource, .. } | Action::Delete { resource, .. } if *resource == apps::DESCRIPTIONS);
    let count = plan.actions.iter().filter(is_either).count();
    count > 0 && count + descriptions.len() > 1
}

/// Returns the only Description that a plan writes, as it will be stored, if the Base needs no reconcile after that.
pub fn final_description(
    plan: &Plan,
    subscription: &Value,
    descriptions: &[Arc<Value>],
) -> Option<Arc<Value>> {
    let mut writes = plan.actions.iter().filter(|action| match action {
        Action::Create { resource, .. }
        | Action::Apply { resource, .. }
        | Action::Patch { resource, .. }
        | Action::Delete { resource, .. } => *resource == apps::DESCRIPTIONS,
        Action::Event { .. } => false,
    });
    let written = Arc::new(match (writes.next()?, writes.next(), &plan.next) {
        (Action::Create { object, .. }, None, Next::Done) if descriptions.is_empty() => object.clone(),
        (Action::Patch { target, patch, .. }, None, Next::Done) => {
            let mut object = Value::clone(descriptions.iter().find(|it| meta::name(it) == target.name)?);
            machinery::patch::merge_patch(&mut object, patch);
            object
        }
        _ => return None,
    });
    (!plan_sync(subscription, std::slice::from_ref(&written)).has_writes()).then_some(written)
}

/// Truncates a message so that it fits in an annotation.
pub(super) fn truncate(mut message: String) -> String {
    if message.len() > TEXT_LIMIT {
        message.truncate(message.floor_char_boundary(TEXT_LIMIT));
        message.push('…');
    }
    message
}

/// Cuts the reason why a Base is blocked to about [`TEXT_LIMIT`].
fn shorten(mut message: Message) -> Message {
    if let Message::Causes(causes) = &mut message {
        cause::keep_within(causes, TEXT_LIMIT);
    }
    message.edit(|text| truncate(text.to_owned()))
}

/// Deletes the Descriptions and, once they are gone, removes the Base's finalizer.
fn plan_deletion(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    if !view.descriptions.is_empty() {
        let waiting = if let Content::Waiting(message) = &view.content {
            Some(Message::Text(message.clone()))
        } else {
            is_frozen(view.overrides.clusters).then(|| Message::Text(OUTDATED_AGENT.to_owned()))
        };
        patch_base(
            view,
            BaseState::of(view.base).set_blocked(waiting.as_ref()),
            &mut plan,
        );
        for description in view
            .descriptions
            .iter()
            .filter(|it| waiting.is_none() && !meta::is_deleting(it))
        {
            delete_description(view, description, &mut plan);
        }
        plan.next = Next::Blocked(format!(
            "waiting for {} Description(s) to be deleted",
            view.descriptions.len()
        ));
        return plan;
    }
    if let Some(patch) = remove_finalizers(view.base, &[finalizers::APP]) {
        plan.push(Action::patch(&apps::BASES, view.base, patch));
    }
    plan
}

/// Returns all templates, or why the Base is blocked. One missing feed blocks all of them.
fn templates<'a>(
    base: &Value,
    found: &'a [(&'a Feed, Option<Arc<Value>>)],
    plan: &mut Plan,
) -> Result<Vec<(&'a Feed, &'a Value)>, Message> {
    let mut templates = Vec::new();
    let mut problems = Vec::new();
    for (feed, template) in found {
        if let Some(blocker) = feed::blocker(feed, template.as_deref()) {
            plan.push(blocker.event(base));
            problems.push(blocker.cause);
        } else if let Some(template) = template.as_deref() {
            templates.push((*feed, template));
        }
    }
    if problems.is_empty() {
        Ok(templates)
    } else {
        Err(Message::Causes(problems))
    }
}

/// Renders the templates and plans the writes to the Base's Descriptions.
///
/// # Errors
/// Why the templates cannot be rendered.
fn render_and_sync(
    view: &View<'_>,
    mut templates: Vec<(&Feed, &Value)>,
    withheld: &[Feed],
    plan: &mut Plan,
) -> Result<(), Message> {
    templates.retain(|(feed, _)| !withheld.contains(feed));
    let rendered = render(view, &templates);
    let is_held = rendered.as_ref().is_err_and(RenderError::is_hold);
    let held_version = view.content.version().filter(|_| is_held).map(Version::name);
    let state = BaseState::of(view.base);
    patch_base(view, state.set_held_version(held_version), plan);
    let Rendered {
        descriptions: desired,
        chunks,
        indexed,
        grants,
        too_large,
        order,
        skipped,
        ..
    } = rendered.map_err(|error| {
        let message = error.to_string();
        let reason = reasons::FAILED_APPLYING_OVERRIDES;
        plan.push(Action::warning(view.base, reason, message.clone()));
        Message::Text(message)
    })?;
    let charts = desired.iter().find(|it| Description::view(it).is_helm());
    let digest = charts.map(release::digest);
    patch_base(view, state.set_charts_digest(digest.as_deref()), plan);
    if grants.iter().any(|it| !it.is_recorded_on(view.base)) {
        let grants = Grant::annotation(&grants, view.base, view.descriptions.iter().map(|it| &**it));
        patch_base(view, state.set_payload_grants(Some(&grants)), plan);
    }
    // Payloads are created before the Description that references them.
    for object in chunks {
        let resource = payloads::PAYLOADS;
        plan.push(Action::Create { resource, object });
    }
    let template = |feed: &Feed| {
        let is_skipped = skipped.iter().any(|it| it.is_same(feed));
        (is_skipped || super::retention::needs_keep(view, feed) && feed.kind != "StatefulSet")
            .then(kept::annotated_template)
            .or_else(|| (view.template)(feed))
    };
    let view = &View {
        template: &template,
        ..view.clone()
    };
    plan.actions.extend(drops::relabel_request(view, &desired));
    for object in &desired {
        let is_generic = !Description::view(object).is_helm();
        let indexed = indexed.as_deref().filter(|_| is_generic);
        sync_description(view, object, indexed, order.runs_jobs && is_generic, plan);
    }
    for description in view.descriptions {
        let is_desired = desired
            .iter()
            .any(|object| meta::name(object) == meta::name(description));
        if !is_desired && !meta::is_deleting(description) {
            delete_description(view, description, plan);
        }
    }
    if too_large.is_empty() {
        return Ok(());
    }
    let message: Vec<String> = too_large.iter().map(ToString::to_string).collect();
    let message = message.join("; ");
    plan.push(Action::warning(
        view.base,
        reasons::FAILED_SYNCING_DESCRIPTION,
        message.clone(),
    ));
    Err(Message::Text(message))
}

pub(super) fn current_generic<'a>(view: &View<'a>) -> Option<&'a Value> {
    let name = DescriptionKind::Generic.name(meta::name(view.base));
    view.descriptions
        .iter()
        .find(|it| meta::name(it) == name)
        .map(|it| &**it)
}

fn delete_description(view: &View<'_>, description: &Value, plan: &mut Plan) {
    let kept = kept::annotation(description, &Value::Null, view.template);
    if meta::annotation(description, kept::ANNOTATION) != kept.as_deref() {
        let patch = json!({"metadata": {"annotations": {kept::ANNOTATION: kept}}});
        plan.push(Action::patch(&apps::DESCRIPTIONS, description, patch));
    }
    plan.push(Action::delete(&apps::DESCRIPTIONS, description));
}

fn sync_description(
    view: &View<'_>,
    object: &Value,
    indexed: Option<&[Value]>,
    runs_jobs: bool,
    plan: &mut Plan,
) {
    let name = meta::namespaced_name(object);
    let revision = runs_jobs.then(|| view.packing.revision.map(|it| it()).unwrap_or_default());
    let Some(current) = view
        .descriptions
        .iter()
        .find(|current| meta::name(current) == meta::name(object))
    else {
        let mut object = object.clone();
        if let Some(raw) = indexed {
            object["spec"]["raw"] = raw.into();
        }
        for (key, value) in run::for_new_spec(None, revision.as_ref()) {
            if let Some(value) = value {
                meta::set_annotation(&mut object, key, &value);
            }
        }
        plan.push(Action::Create {
            resource: apps::DESCRIPTIONS,
            object,
        });
        let note = format!("Description {name} created");
        plan.push(Action::routine(view.base, reasons::DESCRIPTION_CREATED, note));
        return;
    };
    if meta::is_deleting(current) {
        plan.next = Next::Blocked(format!("waiting for Description {name} to be deleted"));
        return;
    }
    let mut patch = update_patch(current, object, &object["spec"]);
    if let Some(patch) = patch.as_mut().filter(|it| it.get("spec").is_some()) {
        if !Description::view(object).is_helm() {
            super::index::adjust_patch(patch, current, indexed);
        }
        let kept = kept::annotation(current, &object["spec"], view.template);
        let runs = run::for_new_spec(Some(current), revision.as_ref());
        for (key, value) in runs.into_iter().chain([(kept::ANNOTATION, kept)]) {
            if meta::annotation(current, key) != value.as_deref() {
                patch["metadata"]["annotations"][key] = json!(value);
            }
        }
    } else if let Some(revision) = &revision {
        for (key, value) in run::for_same_spec(current, revision) {
            patch.get_or_insert_with(|| json!({}))["metadata"]["annotations"][key] = json!(value);
        }
    }
    for key in SYNCED_ANNOTATIONS
        .into_iter()
        .chain(fleet_api::terms::ANNOTATIONS)
    {
        let text = meta::annotation(object, key);
        if meta::annotation(current, key) != text {
            let patch = patch.get_or_insert_with(|| json!({"metadata": {}}));
            patch["metadata"]["annotations"][key] = json!(text);
        }
    }
    if let Some(patch) = patch {
        plan.push(Action::patch(&apps::DESCRIPTIONS, current, patch));
        let note = format!("Description {name} updated");
        plan.push(Action::routine(view.base, reasons::DESCRIPTION_UPDATED, note));
    }
}

/// Returns the feeds that would be added, changed or removed if the Descriptions were rendered from `templates`. A drop that
/// waits is no change.
pub fn changed_feeds(view: &View<'_>, templates: &[(&Feed, &Value)]) -> BTreeSet<Feed> {
    let current = entries(view.descriptions.iter().map(|it| &**it));
    let Ok(rendered) = render(view, templates) else {
        return current.into_keys().collect();
    };
    let desired = entries(rendered.descriptions.iter());
    let may_return = view.drops.may_return();
    let differs = |feed: &&Feed| {
        current.get(feed) != desired.get(feed) && (desired.contains_key(feed) || !may_return(feed))
    };
    current
        .keys()
        .chain(desired.keys())
        .filter(differs)
        .cloned()
        .collect()
}

/// What a Description has for one feed.
#[derive(PartialEq)]
pub(super) enum Delivered<'a> {
    /// The digest of an object's JSON, whether it is inline or a reference.
    Object(Digest),
    Sealed(&'a Value),
    /// The values and the HelmChart.
    Chart(&'a Value, &'a Value),
}

pub(super) fn entries<'a>(descriptions: impl Iterator<Item = &'a Value>) -> BTreeMap<Feed, Delivered<'a>> {
    let mut entries = BTreeMap::new();
    for description in descriptions {
        let spec = Description::view(description).spec();
        for (index, chart) in spec.charts().iter().enumerate() {
            entries.insert(
                chart.feed(),
                Delivered::Chart(spec.raw().at(index), spec.chart_raw().at(index)),
            );
        }
        for raw in spec
            .raw()
            .iter()
            .filter(|_| !Description::view(description).is_helm())
        {
            let Ok(entry) = Entry::read(raw) else { continue };
            let delivered = match &entry {
                Entry::Object(_) => {
                    Delivered::Object(Digest::from_bytes(&secret::decode(raw).unwrap_or_default()))
                }
                Entry::Reference(reference) => Delivered::Object(reference.digest.clone()),
                Entry::Sealed(_) => Delivered::Sealed(raw),
            };
            entries.insert(entry.feed(), delivered);
        }
    }
    entries
}

#[cfg(test)]
#[path = "base_tests.rs"]
mod tests;
