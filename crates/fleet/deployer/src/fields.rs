//! Which fields of an object the deployer owns, and which it leaves alone. Pure.

pub(crate) mod argocd;
pub(crate) mod flux;
pub(crate) mod foreign;
pub(crate) mod helm;
pub(crate) mod scaling;

use fleet_api::{annotations, labels, names};
use machinery::json::items;
use machinery::managed::{FieldSet, PathElement};
use machinery::meta;
use serde_json::{Value, json};

use crate::desired;
use crate::plan::ObjectId;

/// The field managers of client-side writes: our agent's and controllers', which are also Clusternet's.
const CLIENT_SIDE_MANAGERS: [&str; 3] = [names::AGENT, names::CONTROLLERS, labels::CREATED_BY_HUB];

/// Immutable fields that the member fills in. Older templates carried them, and they cannot be removed again.
const IMMUTABLE_DEFAULTS: [(&str, &[&str]); 4] = [
    ("PersistentVolumeClaim", &["spec", "volumeName"]),
    ("PersistentVolumeClaim", &["spec", "storageClassName"]),
    ("Job", &["spec", "selector"]),
    ("Job", &["spec", "template", "metadata", "labels", "job-name"]),
];

/// Returns the JSON pointers in an object's ignore-fields annotation.
pub(crate) fn ignored(object: &Value) -> impl Iterator<Item = &str> {
    let listed = meta::annotation(object, annotations::IGNORE_FIELDS).unwrap_or_default();
    listed
        .split(|c: char| c == ',' || c.is_whitespace())
        .filter(|pointer| !pointer.is_empty())
}

/// Returns the first ignored field that is not a JSON pointer.
pub(crate) fn malformed_ignore(object: &Value) -> Option<String> {
    ignored(object)
        .find(|pointer| !pointer.starts_with('/'))
        .map(str::to_owned)
}

/// Copies the live values of the fields that must not change into a configuration.
pub(crate) fn carry_over(object: &mut Value, live: &Value) {
    let mut pointers: Vec<String> = ignored(object).map(str::to_owned).collect();
    pointers.extend(argocd::fields_of_ignored_managers(object, live));
    copy_all(object, live, &pointers);
    if !ObjectId::from_object(object).is_built_in() {
        return;
    }
    for (_, path) in IMMUTABLE_DEFAULTS
        .iter()
        .filter(|(kind, _)| *kind == meta::kind(live))
    {
        let steps: Vec<PathElement> = path.iter().map(|field| PathElement::field(field)).collect();
        let is_owned = entries(live).any(|entry| is_ours(entry) && field_set(entry).contains(&steps));
        let pointer = format!("/{}", path.join("/"));
        if let Some(value) = live.pointer(&pointer)
            && let Some((last, parents)) = path.split_last()
            && is_owned
            && object.pointer(&pointer).is_none()
        {
            set(object, parents, last, value.clone());
        }
    }
}

/// Copies the live values at these JSON pointers into a configuration.
pub(crate) fn copy_all(object: &mut Value, live: &Value, pointers: &[String]) {
    for path in pointers.iter().filter_map(|pointer| parse_pointer(pointer)) {
        copy(object, live, &path);
    }
}

/// Returns the keys and indexes of a JSON pointer.
pub(crate) fn parse_pointer(pointer: &str) -> Option<Vec<String>> {
    // A Secret's `stringData` is applied as `data`.
    let pointer = pointer
        .strip_prefix("/stringData")
        .map_or_else(|| pointer.to_owned(), |it| format!("/data{it}"));
    let steps = pointer.strip_prefix('/')?.split('/');
    Some(steps.map(|it| it.replace("~1", "/").replace("~0", "~")).collect())
}

/// The inverse of [`parse_pointer`].
pub(crate) fn format_pointer(path: &[String]) -> String {
    let steps = path.iter().map(|it| it.replace('~', "~0").replace('/', "~1"));
    steps.flat_map(|it| ["/".to_owned(), it]).collect()
}

/// Adds the live values of `replicas` and of the ignored fields to a configuration that omits them, because applying it
/// would remove them. Those that only another manager has set stay anyway, and owning them would cause it conflicts.
pub(crate) fn keep_omitted(object: &mut Value, live: &Value, replicas: Option<&str>) {
    let mut paths = Vec::new();
    for pattern in ignored(object).chain(replicas).filter_map(parse_pointer) {
        expand(live, &pattern, &mut Vec::new(), &mut paths);
    }
    paths.retain(|path| match path[0].as_str() {
        "metadata" => path
            .get(1)
            .is_some_and(|it| it == "labels" || it == "annotations"),
        field => field != "status",
    });
    if paths.is_empty() {
        return;
    }
    let applied = desired::last_applied(live);
    let (ours, others) = (owned(live, is_ours), owned(live, |it| !is_ours(it)));
    for path in paths {
        let has_part = |set: &[Vec<String>]| set.iter().any(|it| it.starts_with(&path));
        if has_part(&ours) || !has_part(&others) || applied.pointer(&format_pointer(&path)).is_some() {
            insert(object, live, &path);
        }
    }
}

/// Appends the paths in `value` that a pattern matches to `found`.
fn expand(value: &Value, pattern: &[String], at: &mut Vec<String>, found: &mut Vec<Vec<String>>) {
    let Some((step, rest)) = pattern.split_first() else {
        return found.push(at.clone());
    };
    let fields = machinery::json::entries(value).map(|(key, it)| (key.clone(), it));
    let children = fields.chain(
        items(value)
            .enumerate()
            .map(|(index, it)| (index.to_string(), it)),
    );
    for (key, child) in children.filter(|(key, _)| step == "*" || step == key) {
        at.push(key);
        expand(child, rest, at, found);
        at.pop();
    }
}

/// Adds the value at `path` in `live` to `desired`, unless that has one, or lacks the list item that holds it.
fn insert(desired: &mut Value, live: &Value, path: &[String]) {
    let Some((step, rest)) = path.split_first() else {
        return;
    };
    if let Some(map) = desired.as_object_mut()
        && let Some(live) = live.get(step)
    {
        if let Some(value) = map.get_mut(step) {
            return insert(value, live, rest);
        }
        let mut value = if rest.is_empty() { live.clone() } else { json!({}) };
        insert(&mut value, live, rest);
        if rest.is_empty() || value != json!({}) {
            map.insert(step.clone(), value);
        }
    } else if let Some(list) = desired.as_array_mut()
        && let Ok(index) = step.parse::<usize>()
    {
        let item = match live[index].get("name") {
            Some(name) => list.iter_mut().find(|it| it["name"] == *name),
            None => list.get_mut(index),
        };
        item.into_iter().for_each(|it| insert(it, &live[index], rest));
    }
}

/// Returns the keys and indexes at which an object has a field of `managedFields`, if it has that.
pub(crate) fn locate(object: &Value, path: &[PathElement]) -> Option<Vec<String>> {
    let mut at = object;
    let descend = |element: &PathElement| {
        if let PathElement::Field(name) = element {
            at = at.get(name.as_str())?;
            return Some(name.to_string());
        }
        let key: Value = serde_json::from_str(element.serialize().get(2..)?).ok()?;
        let index = items(at).enumerate().position(|(index, item)| match element {
            // A template may omit a key that has a default, such as a port's protocol.
            PathElement::Key(_) => machinery::json::entries(&key)
                .all(|(field, value)| item.get(field).is_none_or(|it| it == value)),
            PathElement::Index(_) => key == index,
            PathElement::Field(_) | PathElement::Value(_) => key == *item,
        })?;
        at = &at[index];
        Some(index.to_string())
    };
    path.iter().map(descend).collect()
}

/// Returns where a live object has the fields of some of its managers.
pub(crate) fn owned(live: &Value, is_wanted: impl Fn(&Value) -> bool) -> Vec<Vec<String>> {
    let paths = entries(live)
        .filter(|it| is_wanted(it))
        .flat_map(|it| field_set(it).paths());
    paths.filter_map(|it| locate(live, &it)).collect()
}

/// Replaces the value at `path` in `desired` with the one in `live`. List items are matched by name if they have one.
fn copy(desired: &mut Value, live: &Value, path: &[String]) {
    let Some((step, rest)) = path.split_first() else {
        return desired.clone_from(live);
    };
    if let Some(map) = desired.as_object_mut() {
        map.retain(|key, value| match live.get(key) {
            _ if step != "*" && step != key => true,
            Some(live) => {
                copy(value, live, rest);
                true
            }
            None => !rest.is_empty(),
        });
    } else if let Some(list) = desired.as_array_mut() {
        for (index, item) in list.iter_mut().enumerate() {
            let other = match item.get("name") {
                Some(name) => items(live).find(|other| other["name"] == *name),
                None => live.get(index),
            };
            if let Some(other) = other.filter(|_| step == "*" || *step == index.to_string()) {
                copy(item, other, rest);
            }
        }
    }
}

pub(crate) fn entries(live: &Value) -> impl Iterator<Item = &Value> {
    items(&live["metadata"]["managedFields"])
}

pub(crate) fn field_set(entry: &Value) -> FieldSet {
    FieldSet::from_value(&entry["fieldsV1"]).unwrap_or_default()
}

fn is_main_resource(entry: &Value) -> bool {
    entry["subresource"].as_str().is_none_or(str::is_empty)
}

/// Whether an entry of `managedFields` is that of our server-side apply.
pub(crate) fn is_our_apply(entry: &Value) -> bool {
    entry["manager"] == names::FIELD_MANAGER && entry["operation"] == "Apply" && is_main_resource(entry)
}

/// Whether an entry is that of a client-side write of a Description's object. Clusternet's manager is the name of its
/// executable, so an entry that owns the last applied configuration counts under any name.
pub(crate) fn is_client_side(entry: &Value) -> bool {
    let owned = &entry["fieldsV1"]["f:metadata"]["f:annotations"];
    let is_known = CLIENT_SIDE_MANAGERS.iter().any(|name| entry["manager"] == *name)
        || owned.get(format!("f:{}", annotations::LAST_APPLIED)).is_some();
    entry["operation"] == "Update" && is_main_resource(entry) && is_known
}

/// Whether an entry is that of any write of the deployer.
pub(crate) fn is_ours(entry: &Value) -> bool {
    is_our_apply(entry) || is_client_side(entry)
}

/// Returns the field manager, other than the deployer, that last wrote to an object.
pub(crate) fn last_other_manager(live: &Value) -> Option<&str> {
    let others = entries(live).filter(|entry| !is_ours(entry) && entry["subresource"] != "status");
    others.max_by_key(|entry| entry["time"].as_str())?["manager"].as_str()
}

/// Returns the first other manager that lost fields to a write, and those fields.
pub(crate) fn overwritten_fields<'a>(before: &'a Value, after: &Value) -> Option<(&'a str, Vec<String>)> {
    entries(before).filter(|entry| !is_ours(entry)).find_map(|entry| {
        let same = entries(after).filter(|other| other["manager"] == entry["manager"]);
        let lost = same.fold(field_set(entry), |lost, other| lost.difference(&field_set(other)));
        let paths = lost
            .paths()
            .into_iter()
            .map(|path| path.iter().map(ToString::to_string).collect());
        (!lost.is_empty()).then_some((entry["manager"].as_str()?, paths.collect()))
    })
}

/// Returns the `managedFields` to set before a configuration is applied, or `None` if they need no change. Server-side
/// apply removes only what our entry owns, so that entry takes over the fields written client-side and the defaults
/// that the configuration makes stale.
pub(crate) fn migrate_managed_fields(configuration: &Value, live: &Value) -> Option<Value> {
    let stale = entries(live).fold(
        stale_defaults(configuration, live, &desired::last_applied(live)),
        |stale, entry| stale.difference(&field_set(entry)),
    );
    let (ours, mut all): (Vec<&Value>, Vec<&Value>) = entries(live).partition(|entry| is_ours(entry));
    let first = ours.iter().find(|entry| is_our_apply(entry)).or(ours.first())?;
    if stale.is_empty() && ours.iter().all(|entry| is_our_apply(entry)) {
        return None;
    }
    let mut merged = (*first).clone();
    merged["manager"] = json!(names::FIELD_MANAGER);
    merged["apiVersion"] = configuration["apiVersion"].clone();
    merged["operation"] = json!("Apply");
    merged["fieldsV1"] = ours
        .iter()
        .fold(stale, |set, entry| set.union(&field_set(entry)))
        .to_value();
    all.push(&merged);
    Some(json!(all))
}

/// Returns an object's `managedFields` as if all were written in the version that it was read in, unless they are.
pub(crate) fn in_own_version(live: &Value) -> Option<Value> {
    entries(live).find(|it| it["apiVersion"] != live["apiVersion"])?;
    let moved = entries(live).cloned().map(|mut entry| {
        entry["apiVersion"] = live["apiVersion"].clone();
        entry
    });
    Some(moved.collect())
}

/// Whether applying a configuration may need the `managedFields` or last applied configuration that `view` lacks.
pub(crate) fn needs_history(configuration: &Value, view: &Value) -> bool {
    IMMUTABLE_DEFAULTS
        .iter()
        .any(|(kind, _)| *kind == meta::kind(view))
        || ignored(configuration).next().is_some()
        || meta::annotation(configuration, annotations::IGNORE_MANAGERS).is_some()
        || !stale_defaults(configuration, view, view).is_empty()
}

/// Makes a client-side patch remove the defaults that a configuration makes stale.
pub(crate) fn remove_stale_defaults(patch: &mut Value, configuration: &Value, live: &Value) {
    for path in stale_defaults(configuration, live, &desired::last_applied(live)).paths() {
        let names = path.iter().map(|step| match step {
            PathElement::Field(name) => Some(name.as_str()),
            PathElement::Key(_) | PathElement::Value(_) | PathElement::Index(_) => None,
        });
        if let Some(names) = names.collect::<Option<Vec<&str>>>()
            && let Some((last, parents)) = names.split_last()
            && configuration.pointer(&format!("/{}", names.join("/"))).is_none()
        {
            set(patch, parents, last, Value::Null);
        }
    }
}

/// Sets a field, creating its parent maps. Nothing is set below a `null`.
pub(crate) fn set(object: &mut Value, parents: &[&str], field: &str, value: Value) {
    let parent = parents.iter().try_fold(object, |at, name| {
        Some(at.as_object_mut()?.entry(*name).or_insert_with(|| json!({})))
    });
    if let Some(map) = parent.and_then(Value::as_object_mut) {
        map.insert(field.to_owned(), value);
    }
}

/// Returns the defaulted fields that a configuration makes stale. The API server does not default them again while they
/// are set: `rollingUpdate` makes `type: Recreate` invalid, and `serviceAccount` restores a removed
/// `serviceAccountName`.
fn stale_defaults(desired: &Value, live: &Value, applied: &Value) -> FieldSet {
    let id = ObjectId::from_object(desired);
    let pod = match (id.kind.group.as_str(), id.kind.kind.as_str()) {
        ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet")
        | ("", "ReplicationController") => "/spec/template/spec",
        ("batch", "CronJob") => "/spec/jobTemplate/spec/template/spec",
        _ => return FieldSet::default(),
    };
    let fields = |pointer: &str| {
        pointer
            .split('/')
            .skip(1)
            .map(PathElement::field)
            .collect::<Vec<_>>()
    };
    let mut stale = FieldSet::default();
    for strategy in ["strategy", "updateStrategy"] {
        let kind = desired["spec"][strategy]["type"].as_str();
        if kind.is_some_and(|kind| kind != "RollingUpdate")
            && let Some(rolling) = live["spec"][strategy]["rollingUpdate"].as_object()
        {
            let pointer = format!("/spec/{strategy}/rollingUpdate");
            stale.insert(&fields(&pointer));
            for field in rolling.keys() {
                stale.insert(&fields(&format!("{pointer}/{field}")));
            }
        }
    }
    let had_account = applied.pointer(&format!("{pod}/serviceAccountName")).is_some();
    let (Some(desired), Some(live)) = (desired.pointer(pod), live.pointer(pod)) else {
        return stale;
    };
    if had_account && desired["serviceAccountName"].is_null() {
        stale.insert(&fields(&format!("{pod}/serviceAccount")));
        stale.insert(&fields(&format!("{pod}/serviceAccountName")));
    }
    for list in ["containers", "initContainers"] {
        for container in items(&desired[list]) {
            let old = items(&live[list]).find(|old| old["name"] == container["name"]);
            if old.is_some_and(|old| is_latest(&old["image"]) != is_latest(&container["image"]))
                && let Ok(Some(key)) =
                    PathElement::parse(&format!("k:{}", json!({"name": container["name"]})))
            {
                let mut path = fields(&format!("{pod}/{list}"));
                path.extend([key, PathElement::field("imagePullPolicy")]);
                stale.insert(&path);
            }
        }
    }
    stale
}

/// Whether an image's default pull policy is `Always`.
fn is_latest(image: &Value) -> bool {
    let last = image.as_str().and_then(|image| image.rsplit('/').next());
    let last = last.unwrap_or_default();
    let name = last.split('@').next().unwrap_or_default();
    name.ends_with(":latest") || !last.contains(':')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_fields_keep_their_live_values() {
        let live = json!({"hooks": [{"name": "b", "ca": "live-b"}, {"name": "a", "ca": "live-a"}], "a/b": 2, "n": [5]});
        let desired = json!({"hooks": [{"name": "a", "ca": "x"}, {"name": "b", "ca": "x"}, {"name": "new", "ca": "x"}],
            "a/b": 1, "gone": 1, "n": [1, 2]});
        for (pointers, at, expected) in [
            ("/hooks/*/ca", "/hooks/0/ca", Some(json!("live-a"))),
            ("/hooks/*/ca", "/hooks/2/ca", Some(json!("x"))),
            ("/hooks/1/ca", "/hooks/1/ca", Some(json!("live-b"))),
            ("/hooks/1/ca", "/hooks/0/ca", Some(json!("x"))),
            ("/n/0, /a~1b", "/a~1b", Some(json!(2))),
            ("/n/0\n/a~1b", "/n", Some(json!([5, 2]))),
            ("/gone", "/gone", None),
            ("/nothing/here", "/gone", Some(json!(1))),
        ] {
            let mut object = desired.clone();
            meta::set_annotation(&mut object, annotations::IGNORE_FIELDS, pointers);
            carry_over(&mut object, &live);
            assert_eq!(object.pointer(at), expected.as_ref(), "{pointers} at {at}");
        }
    }

    #[test]
    fn ignored_fields_that_the_template_omits_keep_their_live_values() {
        let others = json!([{"manager": "injector", "fieldsV1": {"f:spec": {"f:injected": {}}}}]);
        let live = json!({"metadata": {"uid": "u", "managedFields": others}, "status": {"a": 1},
            "spec": {"n": 6, "injected": 1, "limits": {"cpu": 1, "memory": 2}, "gone": [{"ca": 1}],
                "hooks": [{"name": "b", "ca": "live-b"}, {"name": "a", "ca": "live-a"}]}});
        for (pointers, added) in [
            ("/spec/n", json!({"n": 6})),
            ("/spec/limits/cpu", json!({"limits": {"cpu": 1}})),
            (
                "/spec/hooks/*/ca",
                json!({"hooks": [{"name": "a", "ca": "live-a"}]}),
            ),
            (
                "/spec/hooks/* /spec/gone/*/ca /spec/injected /spec/absent",
                json!({}),
            ),
            ("/status /metadata/*", json!({})),
        ] {
            let mut object = json!({"spec": {"hooks": [{"name": "a"}]}});
            meta::set_annotation(&mut object, annotations::IGNORE_FIELDS, pointers);
            let mut expected = object.clone();
            machinery::patch::merge_patch(&mut expected["spec"], &added);
            keep_omitted(&mut object, &live, None);
            assert_eq!(object, expected, "{pointers}");
        }
    }

    fn entry(manager: &str, operation: &str, field: &str) -> Value {
        json!({"manager": manager, "operation": operation, "fieldsV1": {"f:spec": {format!("f:{field}"): {}}}})
    }

    #[test]
    fn client_side_entries_become_our_apply_and_others_stay() {
        let mut scale = entry(names::AGENT, "Update", "replicas");
        scale["subresource"] = json!("scale");
        let mut renamed = entry("renamed-agent", "Update", "c");
        renamed["fieldsV1"]["f:metadata"] =
            json!({"f:annotations": {format!("f:{}", annotations::LAST_APPLIED): {}}});
        let others = [entry("kubectl-edit", "Update", "x"), scale];
        let ours = [
            entry(names::AGENT, "Update", "a"),
            entry(names::CONTROLLERS, "Update", "b"),
            renamed,
        ];
        let mut live = json!({"metadata": {"managedFields": others.iter().chain(&ours).collect::<Vec<_>>()}});
        let all = migrate_managed_fields(&json!({}), &live).unwrap();
        assert_eq!(all.as_array().unwrap()[..2], others);
        assert!(is_our_apply(&all[2]) && all[3].is_null());
        assert_eq!(
            all[2]["fieldsV1"]["f:spec"],
            json!({"f:a": {}, "f:b": {}, "f:c": {}})
        );
        live["metadata"]["managedFields"] = all;
        assert_eq!(migrate_managed_fields(&json!({}), &live), None);
    }

    #[test]
    fn all_entries_move_to_the_version_of_the_object() {
        let entries = |versions: [&str; 2]| Value::from_iter(versions.map(|it| json!({"apiVersion": it})));
        let live =
            |versions| json!({"apiVersion": "x.io/v2", "metadata": {"managedFields": entries(versions)}});
        assert_eq!(
            in_own_version(&live(["x.io/v2", "x.io/v1"])),
            Some(entries(["x.io/v2"; 2]))
        );
        assert_eq!(in_own_version(&live(["x.io/v2"; 2])), None);
    }

    #[test]
    fn an_immutable_field_that_we_own_is_not_removed() {
        for (manager, expected) in [
            (names::AGENT, json!("pv-1")),
            ("kube-controller-manager", Value::Null),
        ] {
            let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {}});
            let mut live = claim.clone();
            live["spec"]["volumeName"] = json!("pv-1");
            live["metadata"] = json!({"managedFields": [entry(manager, "Update", "volumeName")]});
            carry_over(&mut claim, &live);
            assert_eq!(claim["spec"]["volumeName"], expected, "{manager}");
        }
    }
}
