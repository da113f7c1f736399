//! Locates the replica count and the pod template in workloads.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde_json::Value;

use crate::feed::Feed;
use machinery::resource;

/// The paths of a workload's replica count and pod template.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReplicaPaths {
    /// The JSON pointer to the replica count.
    pub replicas: String,
    /// The JSON pointer to the pod template, if it is known.
    pub template: Option<String>,
}

impl ReplicaPaths {
    fn new(replicas: &str, template: &str) -> Self {
        Self {
            replicas: replicas.to_owned(),
            template: Some(template.to_owned()),
        }
    }
}

/// The custom kinds that can be divided, by group and kind. Built-in kinds need no entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct CustomKinds(BTreeMap<(String, String), ReplicaPaths>);

/// A custom kind that can be divided: `KIND.GROUP=REPLICAS[:TEMPLATE]`, such as
/// `Rollout.argoproj.io=/spec/replicas:/spec/template`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CustomKind {
    kind: String,
    group: String,
    paths: ReplicaPaths,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not KIND.GROUP=/path/to/replicas[:/path/to/template]")]
pub struct InvalidCustomKind(pub String);

impl FromStr for CustomKind {
    type Err = InvalidCustomKind;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidCustomKind(text.to_owned());
        let (name, pointers) = text.split_once('=').ok_or_else(invalid)?;
        let (kind, group) = name.split_once('.').ok_or_else(invalid)?;
        let (replicas, template) = match pointers.split_once(':') {
            Some((replicas, template)) => (replicas, Some(template)),
            None => (pointers, None),
        };
        let is_path = |path: &str| path.len() > 1 && path.starts_with('/');
        let is_valid =
            !kind.is_empty() && !group.is_empty() && is_path(replicas) && template.is_none_or(is_path);
        is_valid
            .then(|| Self {
                kind: kind.to_owned(),
                group: group.to_owned(),
                paths: ReplicaPaths {
                    replicas: replicas.to_owned(),
                    template: template.map(str::to_owned),
                },
            })
            .ok_or_else(invalid)
    }
}

impl FromIterator<CustomKind> for CustomKinds {
    fn from_iter<T: IntoIterator<Item = CustomKind>>(kinds: T) -> Self {
        let kinds = kinds.into_iter();
        Self(kinds.map(|it| ((it.group, it.kind), it.paths)).collect())
    }
}

impl CustomKinds {
    pub fn contains(&self, feed: &Feed) -> bool {
        let (group, _) = resource::split_api_version(&feed.api_version);
        self.0.keys().any(|it| it.0 == group && it.1 == feed.kind)
    }

    /// Returns an object's paths, or `None` if it cannot be divided.
    pub fn paths(&self, feed: &Feed, object: &Value) -> Option<ReplicaPaths> {
        let (group, _) = resource::split_api_version(&feed.api_version);
        let custom = self.0.get(&(group.to_owned(), feed.kind.clone()));
        custom.cloned().or_else(|| builtin_paths(feed, object))
    }
}

/// Returns the replica count at a JSON pointer. A built-in workload without `spec.replicas` has 1.
pub fn count(object: &Value, path: &str) -> Option<u64> {
    match object.pointer(path) {
        None | Some(Value::Null) => has_default(object, path).then_some(1),
        Some(replicas) => replicas.as_u64(),
    }
}

/// Sets the replica count at a JSON pointer, if the object has one there explicitly or by default.
pub(crate) fn set(object: &mut Value, path: &str, count: u64) {
    if let Some(replicas) = object.pointer_mut(path) {
        *replicas = count.into();
    } else if has_default(object, path) {
        object["spec"]["replicas"] = count.into();
    }
}

fn has_default(object: &Value, path: &str) -> bool {
    path == "/spec/replicas"
        && object["spec"].is_object()
        && builtin_paths(&Feed::from_object(object), object).is_some_and(|it| it.replicas == path)
}

/// Returns the paths of a built-in kind. A DaemonSet's size depends on its cluster, so it is never divided.
fn builtin_paths(feed: &Feed, object: &Value) -> Option<ReplicaPaths> {
    let plain = || Some(ReplicaPaths::new("/spec/replicas", "/spec/template"));
    match (feed.kind.as_str(), feed.api_version.as_str()) {
        (
            "Deployment" | "StatefulSet",
            "apps/v1" | "apps/v1beta1" | "apps/v1beta2" | "extensions/v1beta1",
        )
        | ("ReplicaSet", "apps/v1" | "extensions/v1beta1")
        | ("ReplicationController", "v1") => plain(),
        ("Job", "batch/v1") => job_paths(&object["spec"], "/spec"),
        ("CronJob", "batch/v1" | "batch/v1beta1") => {
            job_paths(&object["spec"]["jobTemplate"]["spec"], "/spec/jobTemplate/spec")
        }
        _ => None,
    }
}

/// A Job is divided by its completions or, if it uses a work queue, by its parallelism. A single-pod Job, such as a
/// migration, runs in every cluster. So does an indexed Job, whose indexes would start at 0 in each cluster.
fn job_paths(spec: &Value, path: &str) -> Option<ReplicaPaths> {
    let field = if spec["completions"].is_null() {
        "parallelism"
    } else {
        "completions"
    };
    let is_divisible = spec[field].as_u64().is_some_and(|n| n > 1) && spec["completionMode"] != "Indexed";
    is_divisible.then(|| ReplicaPaths::new(&format!("{path}/{field}"), &format!("{path}/template")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_replicas_of_built_in_kinds() {
        let empty = json!({});
        let job = |spec: Value| json!({"spec": spec});
        for (api_version, kind, object, expected) in [
            ("apps/v1", "Deployment", empty.clone(), Some("/spec/replicas")),
            (
                "extensions/v1beta1",
                "ReplicaSet",
                empty.clone(),
                Some("/spec/replicas"),
            ),
            ("apps/v1beta1", "ReplicaSet", empty.clone(), None),
            (
                "apps/v1beta2",
                "StatefulSet",
                empty.clone(),
                Some("/spec/replicas"),
            ),
            (
                "v1",
                "ReplicationController",
                empty.clone(),
                Some("/spec/replicas"),
            ),
            ("apps/v1", "DaemonSet", empty.clone(), None),
            ("example.com/v1", "Deployment", empty, None),
            ("batch/v1", "Job", job(json!({})), None),
            (
                "batch/v1",
                "Job",
                job(json!({"completions": 1, "parallelism": 4})),
                None,
            ),
            (
                "batch/v1",
                "Job",
                job(json!({"completions": 6, "parallelism": 2})),
                Some("/spec/completions"),
            ),
            (
                "batch/v1",
                "Job",
                job(json!({"completions": 6, "completionMode": "Indexed"})),
                None,
            ),
            (
                "batch/v1",
                "Job",
                job(json!({"parallelism": 4})),
                Some("/spec/parallelism"),
            ),
            (
                "batch/v1",
                "CronJob",
                job(json!({"jobTemplate": {"spec": {"parallelism": 4}}})),
                Some("/spec/jobTemplate/spec/parallelism"),
            ),
        ] {
            let feed = Feed::from_value(&json!({"apiVersion": api_version, "kind": kind, "name": "x"}));
            let paths = CustomKinds::default().paths(&feed, &object);
            assert_eq!(
                paths.map(|it| it.replicas).as_deref(),
                expected,
                "{api_version} {kind} {object}"
            );
        }
    }

    #[test]
    fn finds_replicas_of_custom_kinds() {
        let custom: CustomKinds = [
            "Rollout.argoproj.io=/spec/replicas:/spec/template",
            "Shard.db.example.com=/spec/count",
        ]
        .map(|text| text.parse::<CustomKind>().unwrap())
        .into_iter()
        .collect();
        let paths = |api_version: &str, kind: &str| {
            let feed = Feed::from_value(&json!({"apiVersion": api_version, "kind": kind, "name": "x"}));
            custom.paths(&feed, &json!({}))
        };
        assert_eq!(
            paths("argoproj.io/v1alpha1", "Rollout"),
            Some(ReplicaPaths::new("/spec/replicas", "/spec/template"))
        );
        let shard = paths("db.example.com/v2", "Shard").unwrap();
        assert_eq!((shard.replicas.as_str(), shard.template), ("/spec/count", None));
        assert_eq!(paths("example.com/v2", "Shard"), None);
        for invalid in [
            "",
            "Rollout=/x",
            "Rollout.argoproj.io",
            "Rollout.argoproj.io=spec",
            ".g=/x",
            "K.g=/x:y",
            "K.=/x",
        ] {
            assert!(invalid.parse::<CustomKind>().is_err(), "{invalid}");
        }
    }
}
