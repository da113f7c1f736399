//! Describes a scenario's objects, hooks and applications as lines that do not depend on the tool. Pure.

use std::collections::BTreeMap;

use machinery::json::entries;
use machinery::meta;
use rig::{list, text};
use serde_json::{Value, json};

use crate::scenario::Lines;

/// The ConfigMaps whose changes are listed in order, along with the hooks.
const ORDERED: &str = "step-";

/// What the watches have delivered for one scenario.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// By title.
    objects: BTreeMap<String, Value>,
    /// The UIDs at the end of the last step.
    earlier: BTreeMap<String, String>,
    /// What has happened since, by cluster and resource version.
    events: BTreeMap<(usize, u64), String>,
}

/// Returns the fields that a scenario can vary.
fn content(object: &Value) -> Value {
    let (spec, mut all) = (&object["spec"], json!({}));
    let own = |field: &str| {
        let own = entries(&object["metadata"][field]).filter(|it| !it.0.contains('/') && it.0 != "name");
        Value::from_iter(own.map(|it| (it.0, it.1.clone())))
    };
    for (field, value) in [
        ("data", object["data"].clone()),
        ("replicas", spec["replicas"].clone()),
        (
            "image",
            spec["template"]["spec"]["containers"][0]["image"].clone(),
        ),
        ("serviceName", spec["serviceName"].clone()),
        ("labels", own("labels")),
        ("annotations", own("annotations")),
    ] {
        if !value.is_null() && value != json!({}) {
            all[field] = value;
        }
    }
    all
}

/// Returns whether Kubernetes or a tool has made an object for its own ends.
fn is_internal(object: &Value) -> bool {
    let is_hook = ["argocd.argoproj.io/hook", "helm.sh/hook"]
        .iter()
        .any(|it| meta::annotation(object, it).is_some());
    meta::controller(object).is_some()
        || is_hook && ["Job", "Pod"].contains(&meta::kind(object))
        || ["kube-root-ca.crt", "default"].contains(&meta::name(object))
        || object["type"] == "helm.sh/release.v1"
}

impl Observed {
    /// Notes a watch event. `id` is the scenario's, and `cluster` counts from 0.
    pub(crate) fn note(&mut self, id: &str, cluster: usize, event: &str, object: &Value) {
        let (kind, name) = (meta::kind(object), meta::name(object));
        let place = if cluster == 0 {
            String::new()
        } else {
            format!(" in member-{}", cluster + 1)
        };
        let namespace = Some(meta::namespace(object)).filter(|it| !it.is_empty() && *it != id);
        // A ReplicaSet that has lost its owner is named after a hash.
        let short = if kind == "ReplicaSet" {
            name.rsplit_once('-').map_or(name, |it| it.0)
        } else {
            name
        };
        let title = format!(
            "{kind} {}{short}{place}",
            namespace.map(|it| format!("{it}/")).unwrap_or_default()
        );
        let before = match event {
            "DELETED" => self.objects.remove(&title),
            _ if name == id => None,
            _ => self.objects.insert(title, object.clone()),
        };
        let happened = match (kind, event) {
            ("Pod", "ADDED") if object["spec"]["restartPolicy"] != "Always" => {
                format!("run {}", text(&list(&object["spec"]["containers"])[0]["image"]))
            }
            ("ConfigMap", _) if !name.starts_with(ORDERED) => return,
            ("ConfigMap", "DELETED") => format!("delete {name}"),
            ("ConfigMap", _) if before.is_none_or(|it| it["data"] != object["data"]) => {
                format!("apply {name}")
            }
            _ => return,
        };
        let version = meta::resource_version(object).parse().unwrap_or_default();
        self.events.insert((cluster, version), happened + &place);
    }

    /// Returns the state, with these applications and whether each is ready.
    pub(crate) fn lines(&self, id: &str, applications: &BTreeMap<String, bool>) -> Lines {
        let objects = self
            .objects
            .iter()
            .filter(|it| !is_internal(it.1))
            .map(|(title, object)| {
                let notes = [
                    Some(content(object))
                        .filter(|it| *it != json!({}))
                        .map(|it| format!(" {it}").replace('"', "")),
                    self.earlier
                        .get(title)
                        .filter(|it| *it != meta::uid(object))
                        .map(|_| " recreated".to_owned()),
                    meta::is_deleting(object).then(|| " terminating".to_owned()),
                ];
                format!("{title}{}", String::from_iter(notes.into_iter().flatten()))
            });
        let deployed = self
            .objects
            .values()
            .filter(|it| it["type"] == "helm.sh/release.v1" && meta::label(it, "status") == Some("deployed"));
        let releases = deployed.map(|it| {
            format!(
                "release {} is deployed",
                meta::label(it, "name").unwrap_or_default()
            )
        });
        let order = (!self.events.is_empty()).then(|| {
            format!(
                "in order {}",
                Vec::from_iter(self.events.values().cloned()).join("; ")
            )
        });
        let readiness = applications.iter().map(|(name, is_ready)| {
            format!(
                "application {name} is {}ready",
                if *is_ready { "" } else { "not " }
            )
        });
        let all = objects.chain(releases).chain(order).chain(readiness);
        let mut all = Lines::from_iter(all.map(|it| it.replace(id, "$NS")));
        all.sort();
        all
    }

    pub(crate) fn end_step(&mut self) {
        self.events.clear();
        self.earlier = self
            .objects
            .iter()
            .map(|it| (it.0.clone(), meta::uid(it.1).to_owned()))
            .collect();
    }
}
