//! Base → Descriptions: everything one cluster gets of one Subscription, as the objects that it is to have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::entry::{self, Entry};
use api::{annotations, apps, finalizers, payloads, reasons, stateful};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use machinery::meta::{self, OwnerReference};
use serde_json::{Value, json};

use crate::action::{Action, Next, Plan, add_finalizer, correction, remove_finalizers};
use crate::division::{self, Division};
use crate::feed::{self, Feed};
use crate::floor;
use crate::kept;
use crate::labels as names;
use crate::overrides::{self, Applied, OverrideError, Overrides};
use crate::pack::{self, Item, PackError, Packing, TooLarge};
use crate::release;
use crate::version::Version;

/// The longest reason that is kept with a Base, in bytes, and the longest list of overrides with a Description.
const TEXT_LIMIT: usize = 500;
/// What we note on a Description.
const NOTES: [&str; 3] = [
    annotations::VERSION,
    annotations::OVERRIDES,
    annotations::DROPPED_OVERRIDES,
];

/// What a Base's Descriptions are made of.
#[derive(Clone)]
pub enum Content<'a> {
    /// The templates as they are now: no Rollout has a say.
    Current,
    /// A version, as a Rollout says.
    Version(&'a Version),
    /// What they are made of now, for the time being; why, for people.
    Held(String),
}

/// What one plan may look at.
#[derive(Clone)]
pub struct View<'a> {
    /// The Base.
    pub base: &'a Value,
    /// What it is made of.
    pub content: Content<'a>,
    /// The template of a feed.
    pub template: &'a dyn Fn(&Feed) -> Option<Arc<Value>>,
    /// Every Description that carries the Base's uid, or has the name of one of its Descriptions: labels are the child's
    /// to write, and names nobody's to change.
    pub descriptions: &'a [Arc<Value>],
    /// What changes templates on their way.
    pub overrides: &'a Overrides<'a>,
    /// What large objects are kept with.
    pub packing: &'a Packing<'a>,
}

/// The two kinds of Descriptions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deployer {
    Helm,
    Generic,
}

impl Deployer {
    const ALL: [Self; 2] = [Self::Helm, Self::Generic];

    fn suffix(self) -> &'static str {
        match self {
            Self::Helm => "-helm",
            Self::Generic => "-generic",
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Helm => "Helm",
            Self::Generic => "Generic",
        }
    }

    fn name(self, base: &str) -> String {
        format!("{base}{}", self.suffix())
    }
}

/// The names that a Base's Descriptions have, whether they are there or not.
pub fn description_names(base: &str) -> impl Iterator<Item = String> {
    Deployer::ALL.into_iter().map(move |deployer| deployer.name(base))
}

/// The name of the Base that a Description of this name is made of.
pub fn name_of_base(description: &str) -> Option<&str> {
    Deployer::ALL
        .into_iter()
        .find_map(|deployer| description.strip_suffix(deployer.suffix()))
}

/// What to do about a Base.
pub fn plan(view: &View<'_>) -> Plan {
    plan_without(view, &[])
}

/// What to do about a Base whose cluster is not to get some of its feeds yet.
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
    if matches!(view.content, Content::Current) {
        for key in [
            annotations::VERSION,
            annotations::WAITING_SINCE,
            annotations::LAST_HEARTBEAT,
        ] {
            if meta::annotation(base, key).is_some() {
                patch["metadata"]["annotations"][key] = Value::Null;
            }
        }
    }
    let mut rest = Plan::default();
    let blocked = fill(view, withheld, &mut rest).err().map(short);
    if meta::annotation(base, annotations::BLOCKED) != blocked.as_deref() {
        patch["metadata"]["annotations"][annotations::BLOCKED] = json!(blocked);
    }
    if patch != json!({"metadata": {}}) {
        plan.push(Action::patch(&apps::BASES, base, patch));
    }
    plan.actions.append(&mut rest.actions);
    plan.next = rest.next;
    plan
}

/// Makes a Base's Descriptions what they should be.
///
/// # Errors
/// Why they are not what is wanted now. That somebody holds them back is no error.
fn fill(view: &View<'_>, withheld: &[Feed], plan: &mut Plan) -> Result<(), String> {
    let base = view.base;
    let feeds = Feed::all_from_spec(base);
    let found: Vec<(&Feed, Option<Arc<Value>>)> =
        feeds.iter().map(|feed| (feed, (view.template)(feed))).collect();
    if let Some(division) = view.overrides.division {
        division::plan_localizations(base, division, view.overrides.localizations, plan);
        if let Division::Unknown { reason, why } = division {
            plan.next = Next::Blocked(why.clone());
            let Some(reason) = reason else {
                return Ok(());
            };
            plan.push(Action::warning(base, reason, why.clone()));
            return Err(why.clone());
        }
    }
    let done = match &view.content {
        Content::Current => {
            templates(base, &found, plan).and_then(|templates| describe(view, templates, withheld, plan))
        }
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
            describe(&view, templates, withheld, plan)
        }
        Content::Held(why) => {
            plan.next = Next::Blocked(why.clone());
            Ok(())
        }
    };
    if let Err(why) = &done {
        plan.next = Next::Blocked(why.clone());
    }
    done
}

/// A text that fits among annotations.
fn short(mut why: String) -> String {
    if why.len() > TEXT_LIMIT {
        let end = (0..=TEXT_LIMIT).rev().find(|end| why.is_char_boundary(*end));
        why.truncate(end.unwrap_or(0));
        why.push('…');
    }
    why
}

/// Descriptions go first, then the references, then the Base.
fn plan_deletion(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    if !view.descriptions.is_empty() {
        for description in view.descriptions.iter().filter(|it| !meta::is_deleting(it)) {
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

/// Every template that goes out, or why nothing of the Base is delivered: one missing feed holds back all of them.
fn templates<'a>(
    base: &Value,
    found: &'a [(&'a Feed, Option<Arc<Value>>)],
    plan: &mut Plan,
) -> Result<Vec<(&'a Feed, &'a Value)>, String> {
    let mut templates = Vec::new();
    let mut problems = Vec::new();
    for (feed, template) in found {
        if let Some(trouble) = feed::trouble(feed, template.as_deref()) {
            plan.push(trouble.event(base));
            problems.push(trouble.note);
        } else if let Some(template) = template.as_deref() {
            templates.push((*feed, template));
        }
    }
    if problems.is_empty() {
        Ok(templates)
    } else {
        Err(problems.join("; "))
    }
}

/// Makes a Base's Descriptions of its templates.
///
/// # Errors
/// Why they cannot be made of them.
fn describe(
    view: &View<'_>,
    mut templates: Vec<(&Feed, &Value)>,
    withheld: &[Feed],
    plan: &mut Plan,
) -> Result<(), String> {
    templates.retain(|(feed, _)| !withheld.contains(feed));
    let Built {
        descriptions: wanted,
        pieces,
        left,
    } = build(view, &templates).map_err(|error| {
        let why = error.to_string();
        let reason = reasons::FAILED_APPLYING_OVERRIDES;
        plan.push(Action::warning(view.base, reason, why.clone()));
        why
    })?;
    let charts = wanted
        .iter()
        .find(|it| it["spec"]["deployer"] == Deployer::Helm.as_str());
    let digest = charts.map(release::digest);
    if meta::annotation(view.base, annotations::CHARTS_DIGEST) != digest.as_deref() {
        let patch = json!({"metadata": {"annotations": {annotations::CHARTS_DIGEST: digest}}});
        plan.push(Action::patch(&apps::BASES, view.base, patch));
    }
    // What a Description refers to is there before it.
    for object in pieces {
        let resource = payloads::PAYLOADS;
        plan.push(Action::Create { resource, object });
    }
    for object in &wanted {
        sync_description(view, object, plan);
    }
    for description in view.descriptions {
        let kept = wanted
            .iter()
            .any(|object| meta::name(object) == meta::name(description));
        if !kept && !meta::is_deleting(description) {
            delete_description(view, description, plan);
        }
    }
    if left.is_empty() {
        return Ok(());
    }
    let why: Vec<String> = left.iter().map(ToString::to_string).collect();
    let why = why.join("; ");
    plan.push(Action::warning(
        view.base,
        reasons::FAILED_SYNCING_DESCRIPTION,
        why.clone(),
    ));
    Err(why)
}

fn delete_description(view: &View<'_>, description: &Value, plan: &mut Plan) {
    let kept = kept::annotation(description, &Value::Null, view.template);
    if meta::annotation(description, kept::ANNOTATION) != kept.as_deref() {
        let patch = json!({"metadata": {"annotations": {kept::ANNOTATION: kept}}});
        plan.push(Action::patch(&apps::DESCRIPTIONS, description, patch));
    }
    plan.push(Action::delete(&apps::DESCRIPTIONS, description));
}

fn sync_description(view: &View<'_>, object: &Value, plan: &mut Plan) {
    let name = format!("{}/{}", meta::namespace(object), meta::name(object));
    let Some(have) = view
        .descriptions
        .iter()
        .find(|have| meta::name(have) == meta::name(object))
    else {
        plan.push(Action::Create {
            resource: apps::DESCRIPTIONS,
            object: object.clone(),
        });
        let note = format!("Description {name} created");
        plan.push(Action::normal(view.base, reasons::DESCRIPTION_CREATED, note));
        return;
    };
    if meta::is_deleting(have) {
        plan.next = Next::Blocked(format!("waiting for Description {name} to be deleted"));
        return;
    }
    let mut patch = correction(have, object, &object["spec"]);
    if let Some(patch) = patch.as_mut().filter(|it| it.get("spec").is_some()) {
        let kept = kept::annotation(have, &object["spec"], view.template);
        if meta::annotation(have, kept::ANNOTATION) != kept.as_deref() {
            patch["metadata"]["annotations"][kept::ANNOTATION] = json!(kept);
        }
    }
    for note in NOTES {
        let text = meta::annotation(object, note);
        if meta::annotation(have, note) != text {
            let patch = patch.get_or_insert_with(|| json!({"metadata": {}}));
            patch["metadata"]["annotations"][note] = json!(text);
        }
    }
    if let Some(patch) = patch {
        plan.push(Action::patch(&apps::DESCRIPTIONS, have, patch));
        let note = format!("Description {name} updated");
        plan.push(Action::normal(view.base, reasons::DESCRIPTION_UPDATED, note));
    }
}

/// Why Descriptions cannot be made.
#[derive(Debug, thiserror::Error)]
enum BuildError {
    #[error(transparent)]
    Override(#[from] OverrideError),
    #[error(transparent)]
    Pack(#[from] PackError),
    #[error("{0} cannot be delivered: it would be mistaken for a payload reference or an encrypted object")]
    Document(Feed),
}

/// The objects that a cluster would get anew, otherwise or no more, were its Descriptions made of these templates.
pub fn changes(view: &View<'_>, templates: &[(&Feed, &Value)]) -> BTreeSet<Feed> {
    let have = entries(view.descriptions.iter().map(|it| &**it));
    let Ok(built) = build(view, templates) else {
        return have.into_keys().collect();
    };
    let wanted = entries(built.descriptions.iter());
    let differs = |feed: &&Feed| have.get(feed) != wanted.get(feed);
    have.keys()
        .chain(wanted.keys())
        .filter(differs)
        .cloned()
        .collect()
}

/// What Descriptions have of each object.
fn entries<'a>(descriptions: impl Iterator<Item = &'a Value>) -> BTreeMap<Feed, [&'a Value; 2]> {
    let mut entries = BTreeMap::new();
    for description in descriptions {
        let spec = &description["spec"];
        for (index, chart) in spec["charts"].as_array().into_iter().flatten().enumerate() {
            entries.insert(
                feed::of_chart(chart),
                [&spec["raw"][index], &spec["chartRaw"][index]],
            );
        }
        if spec["deployer"] != Deployer::Helm.as_str() {
            let read = entry::raw(description).iter();
            let read = read.filter_map(|raw| Some((Entry::read(raw).ok()?.feed(), raw)));
            entries.extend(read.map(|(feed, raw)| (feed, [raw, &Value::Null])));
        }
    }
    entries
}

/// What comes of a Base.
#[derive(Default)]
struct Built {
    /// The Descriptions as they should be.
    descriptions: Vec<Value>,
    /// The pieces of payloads that they need and that are not there.
    pieces: Vec<Value>,
    /// What is not in them as it is now.
    left: Vec<TooLarge>,
}

fn build(view: &View<'_>, templates: &[(&Feed, &Value)]) -> Result<Built, BuildError> {
    let (mut charts, mut manifests) = (Vec::new(), Vec::new());
    for (feed, template) in templates {
        if feed.is_chart() {
            charts.push((*feed, *template));
        } else {
            manifests.push((*feed, *template));
        }
    }
    let mut built = Built::default();
    if !charts.is_empty() {
        let (mut names, mut raw, mut chart_raw) = (Vec::new(), Vec::new(), Vec::new());
        let mut applied = Applied::default();
        for (feed, chart) in charts {
            names.push(json!({"namespace": feed.namespace, "name": feed.name}));
            let (values, chart) = overrides::chart(view.overrides, feed, chart, &mut applied)?;
            // A definition's bytes are at least one (format `byte`): no values are a blank, as Clusternet writes them.
            let values = if values.is_empty() { " " } else { values.as_str() };
            raw.push(json!(BASE64.encode(values)));
            chart_raw.push(encode(&chart));
        }
        let spec = json!({"charts": names, "raw": raw, "chartRaw": chart_raw});
        built
            .descriptions
            .push(description(view, Deployer::Helm, spec, &applied));
    }
    if !manifests.is_empty() {
        let (mut items, mut applied) = (Vec::new(), Applied::default());
        for (feed, manifest) in manifests {
            let object = overrides::manifest(view.overrides, feed, manifest, &mut applied)?;
            let becomes = Feed::from_object(&object);
            if entry::is_document(&becomes) {
                return Err(BuildError::Document(becomes));
            }
            let division = view.overrides.division;
            let is_read = floor::tells_readiness(feed)
                || feed.kind == "DaemonSet"
                || object["spec"]["replicas"].is_u64()
                || stateful::is_stateful_object(&object)
                || division.is_some_and(|it| it.share(feed).is_some());
            items.push(Item { object, is_read });
        }
        let name = Deployer::Generic.name(meta::name(view.base));
        let have = view.descriptions.iter().find(|it| meta::name(it) == name);
        let clusters = view.overrides.clusters;
        let packed = pack::pack(
            items,
            clusters.first().map(|it| &**it),
            have.map(|it| &**it),
            view.packing,
        )?;
        (built.pieces, built.left) = (packed.pieces, packed.left);
        let spec = json!({"raw": packed.raw});
        built
            .descriptions
            .push(description(view, Deployer::Generic, spec, &applied));
    }
    Ok(built)
}

fn encode(object: &Value) -> Value {
    json!(BASE64.encode(object.to_string()))
}

fn description(view: &View<'_>, deployer: Deployer, mut spec: Value, applied: &Applied) -> Value {
    let base = view.base;
    spec["deployer"] = json!(deployer.as_str());
    let mut owner = OwnerReference::controller_of(base);
    owner.api_version = apps::BASES.api_version();
    owner.kind = apps::BASES.kind.to_string();
    let mut object = json!({
        "apiVersion": apps::DESCRIPTIONS.api_version(), "kind": apps::DESCRIPTIONS.kind,
        "metadata": {
            "namespace": meta::namespace(base), "name": deployer.name(meta::name(base)),
            "labels": names::descent(&apps::BASES, base), "finalizers": [finalizers::APP],
            "ownerReferences": [owner.to_value()],
        },
        "spec": spec,
    });
    if let Content::Version(version) = view.content {
        meta::set_annotation(&mut object, annotations::VERSION, version.name());
    }
    if !applied.dropped().is_empty() {
        let dropped = short(applied.dropped().join("\n"));
        meta::set_annotation(&mut object, annotations::DROPPED_OVERRIDES, &dropped);
    }
    let applied = applied.to_string();
    if !applied.is_empty() {
        meta::set_annotation(&mut object, annotations::OVERRIDES, &short(applied));
    }
    object
}

#[cfg(test)]
#[path = "base_tests.rs"]
mod tests;
