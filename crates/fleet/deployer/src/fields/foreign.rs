//! The fields of other managers that need attention: what somebody added to a pod template with kubectl, and what makes
//! an edit invalid. Pure.

use std::collections::{BTreeMap, BTreeSet};

use deletion::marks::Origin;
use fleet_api::annotations::{SYNC, SYNC_FORCE};
use jiff::Timestamp;
use machinery::json::{items, text};
use machinery::managed::{FieldSet, PathElement};
use machinery::{ApiError, meta, patch};
use serde_json::{Value, json};

use crate::desired::{self, Desired};
use crate::drift::format_paths;
use crate::fields::{self, field_set, locate};

/// Holds [`kubectl_entries`] in a [`view`](crate::drift::view).
pub(crate) const KUBECTL_ENTRIES: &str = "kubectlEntries";
const POD_TEMPLATES: [&str; 2] = ["/spec/template", "/spec/jobTemplate/spec/template"];
/// The annotation of `kubectl rollout restart`.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
/// The field managers with which kubectl creates objects. They own the defaults, and what an object had before its adoption.
const INSTALLERS: [&str; 3] = ["kubectl", "kubectl-client-side-apply", "kubectl-create"];

/// A field of another manager.
struct Foreign<'a> {
    /// Its entry of `managedFields`.
    entry: &'a Value,
    path: Vec<PathElement>,
}

fn all_fields<'a>(entries: impl Iterator<Item = &'a Value>) -> Vec<Foreign<'a>> {
    let of_entry = |entry| {
        field_set(entry)
            .paths()
            .into_iter()
            .map(move |path| Foreign { entry, path })
    };
    entries.flat_map(of_entry).collect()
}

/// Returns a phrase for each manager, such as `field manager "a" added .spec.b`.
fn describe(fields: &[Foreign<'_>], verb: &str) -> Vec<String> {
    let mut paths: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for field in fields {
        let path = field.path.iter().map(ToString::to_string).collect();
        paths.entry(text(&field.entry["manager"])).or_default().push(path);
    }
    let phrase = |(manager, paths)| format!("field manager {manager:?} {verb} {}", format_paths(paths));
    paths.into_iter().map(phrase).collect()
}

/// Returns kubectl's entries of `managedFields`, reduced to the fields of the pod template in which no other manager has a
/// part. Their time is at least that of the deployer's last write, so that a forced sync ends with the next one.
pub(crate) fn kubectl_entries(live: &Value) -> Option<Value> {
    let is_kubectl = |entry: &&Value| {
        let manager = text(&entry["manager"]);
        manager.starts_with("kubectl")
            && !fields::is_ours(entry)
            && !(INSTALLERS.contains(&manager) && Origin::from_object(live) == Origin::Adopted)
    };
    fields::entries(live).find(is_kubectl)?;
    let (kubectl, others): (Vec<&Value>, Vec<&Value>) = fields::entries(live).partition(is_kubectl);
    let ours = others.iter().filter(|it| fields::is_ours(it));
    let written = ours.map(|it| text(&it["time"])).max()?;
    let has_containers = |it: &&str| live.pointer(&format!("{it}/spec/containers")).is_some();
    let template = POD_TEMPLATES.into_iter().find(has_containers)?;
    let template = Vec::from_iter(template.split('/').skip(1).map(PathElement::field));
    let restart = ["metadata", "annotations", RESTARTED_AT].map(PathElement::field);
    let mut kept = Vec::from_iter(others.iter().flat_map(|it| field_set(it).paths()));
    kept.push([&template[..], &restart].concat());
    let reduce = |entry: &Value| {
        let mut added = FieldSet::default();
        for path in field_set(entry).paths() {
            if path.starts_with(&template) && !kept.iter().any(|it| it.starts_with(&path)) {
                added.insert(&path);
            }
        }
        let time = written.max(text(&entry["time"]));
        (!added.is_empty())
            .then(|| json!({"manager": entry["manager"], "time": time, "fieldsV1": added.to_value()}))
    };
    let reduced = Vec::from_iter(kubectl.into_iter().filter_map(reduce));
    (!reduced.is_empty()).then(|| reduced.into())
}

/// Returns the outermost fields that were added with kubectl, and that the template neither has nor ignores.
fn additions<'a>(desired: &Desired, view: &'a Value) -> Vec<Foreign<'a>> {
    let overlaps_ignored = |path: &[String]| {
        let mut patterns = fields::ignored(&desired.object).filter_map(fields::parse_pointer);
        patterns.any(|it| it.iter().zip(path).all(|(step, key)| step == "*" || step == key))
    };
    let mut added = all_fields(items(&view["metadata"][KUBECTL_ENTRIES]));
    added.retain(|it| {
        locate(&desired.object, &it.path).is_none()
            && locate(view, &it.path).is_some_and(|it| !overlaps_ignored(&it))
    });
    let paths = BTreeSet::from_iter(added.iter().map(|it| it.path.clone()));
    added.retain(|it| !(1..it.path.len()).any(|end| paths.contains(&it.path[..end])));
    added
}

/// Returns the warnings about what was added to an object's pod template with kubectl.
pub(crate) fn warnings(desired: &Desired, view: &Value) -> Vec<String> {
    let phrases = describe(&additions(desired, view), "added").into_iter();
    phrases
        .map(|it| format!("{it} (`tombolo sync --force` removes that)"))
        .collect()
}

/// Returns the JSON patch that removes what was added before a Description's forced sync, if there is such a thing.
pub(crate) fn removal(desired: &Desired, view: &Value, description: &Value) -> Option<Value> {
    let request = meta::annotation(description, SYNC)?.strip_suffix(SYNC_FORCE)?;
    let requested: Timestamp = request.parse().ok()?;
    let is_earlier = |it: &Foreign<'_>| {
        text(&it.entry["time"])
            .parse()
            .is_ok_and(|it: Timestamp| it <= requested)
    };
    let added = additions(desired, view).into_iter().filter(is_earlier);
    let mut paths = Vec::from_iter(added.filter_map(|it| locate(view, &it.path)));
    // Later items go first, so that the indexes of the others stay valid.
    paths.sort_by_cached_key(|path| Vec::from_iter(path.iter().map(|it| (it.len(), it.clone()))));
    paths.dedup();
    let removals = paths
        .iter()
        .rev()
        .map(|it| json!({"op": "remove", "path": fields::format_pointer(it)}));
    let precondition =
        json!({"op": "replace", "path": "/metadata/resourceVersion", "value": meta::resource_version(view)});
    (!paths.is_empty()).then(|| [precondition].into_iter().chain(removals).collect())
}

/// Other managers' fields that may be the reason why the member rejected a configuration.
pub(crate) struct Suspects {
    /// Names the managers and the fields.
    pub(crate) summary: String,
    /// The merge patch that applies the configuration without them. If the member accepts it, they are the reason.
    pub(crate) patch: Value,
}

/// Returns the fields that only other managers have, and that are nearest to those that a rejection names.
pub(crate) fn suspects(configuration: &Value, live: &Value, rejection: &ApiError) -> Option<Suspects> {
    let mut all = all_fields(fields::entries(live).filter(|it| !fields::is_ours(it)));
    let parents = BTreeSet::from_iter(
        all.iter()
            .flat_map(|it| (1..it.path.len()).map(|end| it.path[..end].to_vec())),
    );
    all.retain(|it| !parents.contains(&it.path) && locate(configuration, &it.path).is_none());
    let mut nearest = BTreeSet::new();
    for cause in &rejection.causes {
        let ranks = Vec::from_iter(all.iter().map(|it| rank(&it.path, &cause.field, configuration)));
        let best = ranks.iter().max().filter(|it| it.is_some());
        nearest.extend((0..all.len()).filter(|index| Some(&ranks[*index]) == best));
    }
    let all = all.into_iter().enumerate().filter(|it| nearest.contains(&it.0));
    let all = Vec::from_iter(all.map(|it| it.1));
    // A merge patch replaces lists, which drops what others have in them.
    let mut patch = patch::json_merge_diff(&desired::last_applied(live), configuration, live);
    for Foreign { path, .. } in &all {
        let end = (1..=path.len()).find(|end| locate(configuration, &path[..*end]).is_none())?;
        let names = Vec::from_iter(field_names(&path[..end]));
        if let Some((last, parents)) = names.split_last().filter(|_| names.len() == end) {
            fields::set(&mut patch, parents, last, Value::Null);
        }
    }
    let summary = describe(&all, "has set").join(", and ");
    (!all.is_empty()).then_some(Suspects { summary, patch })
}

fn field_names(path: &[PathElement]) -> impl Iterator<Item = &str> {
    path.iter().filter_map(|it| match it {
        PathElement::Field(name) => Some(name.as_str()),
        PathElement::Key(_) | PathElement::Value(_) | PathElement::Index(_) => None,
    })
}

/// Ranks a field that is within the parent of an invalid one: by whether it is in a list item of the configuration, and then
/// by the length of the common path. The indexes in `invalid` are those of an object that was never stored.
fn rank(path: &[PathElement], invalid: &str, configuration: &Value) -> Option<(bool, usize)> {
    let invalid = Vec::from_iter(invalid.split('.').filter_map(|it| it.split('[').next()));
    let common = field_names(path)
        .zip(&invalid)
        .take_while(|(a, b)| a == *b)
        .count();
    let item = path.iter().rposition(|it| !matches!(it, PathElement::Field(_)));
    let is_merged = item.is_none_or(|end| locate(configuration, &path[..=end]).is_some());
    (common > 0 && common + 1 >= invalid.len()).then_some((is_merged, common))
}
