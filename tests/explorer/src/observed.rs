//! What the judge needs to know of a live object, read from its JSON.

use std::time::Duration;

pub(crate) use rig::{list, text};
use serde_json::Value;

use crate::model::{Key, Kind, MARKS, Mark, Namespace};
use crate::render::{FOREIGN, VERSION};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Object {
    pub(crate) key: Key,
    pub(crate) uid: String,
    /// The UIDs of its owners.
    pub(crate) owners: Vec<String>,
    pub(crate) marks: Vec<Mark>,
    /// What it uses by the rule's definition: nothing once it has finished.
    pub(crate) uses: Vec<Key>,
    pub(crate) version: u8,
    /// Whether the explorer created it, in the role of somebody else.
    pub(crate) is_foreign: bool,
    pub(crate) has_deadline: bool,
    pub(crate) is_terminating: bool,
}

/// A write in a member.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// Orders the writes of all kinds, because a member has one store.
    pub(crate) resource_version: u64,
    /// When the watch delivered it, since the start of the run.
    pub(crate) time: Duration,
    pub(crate) object: Object,
    pub(crate) is_gone: bool,
}

/// The ID of the history that an object belongs to, and the object.
pub(crate) fn parse(kind: Kind, json: &Value) -> Option<(String, Object)> {
    let metadata = &json["metadata"];
    let name = text(&metadata["name"]);
    let (id, key) = if kind == Kind::Crd {
        (
            name.strip_prefix("widgets.")?.strip_suffix(".example.com")?,
            Key::crd(),
        )
    } else {
        let (id, suffix) = metadata["namespace"].as_str().unwrap_or(name).split_once('-')?;
        let namespace = if suffix == "delivered" {
            Namespace::Delivered
        } else {
            Namespace::Existing
        };
        if json["type"] == "helm.sh/release.v1" {
            (
                id,
                Key::new(
                    Kind::Release,
                    namespace,
                    text(&metadata["labels"]["name"]).split_once('-')?.1,
                ),
            )
        } else {
            (
                id,
                Key::new(kind, namespace, if kind == Kind::Namespace { "" } else { name }),
            )
        }
    };
    let annotations = &metadata["annotations"];
    let object = Object {
        uid: text(&metadata["uid"]).to_owned(),
        owners: list(&metadata["ownerReferences"])
            .iter()
            .map(|it| text(&it["uid"]).to_owned())
            .collect(),
        marks: MARKS
            .into_iter()
            .filter(|(name, value)| annotations[name] == *value)
            .collect(),
        uses: uses(&key, json),
        version: text(&json["spec"]["template"]["metadata"]["annotations"][VERSION])
            .parse()
            .unwrap_or_default(),
        is_foreign: annotations[FOREIGN].is_string(),
        has_deadline: annotations["apps.tombolo.io/retained-until"].is_string(),
        is_terminating: metadata["deletionTimestamp"].is_string(),
        key,
    };
    Some((id.to_owned(), object))
}

fn uses(key: &Key, json: &Value) -> Vec<Key> {
    let status = &json["status"];
    let has_ended = |it: &Value| matches!(text(&it["type"]), "Complete" | "Failed") && it["status"] == "True";
    let is_finished = matches!(text(&status["phase"]), "Succeeded" | "Failed")
        || list(&status["conditions"]).iter().any(has_ended);
    // Every ReplicaSet here has an owner, and its pods speak for it.
    if is_finished || key.kind == Kind::ReplicaSet {
        return Vec::new();
    }
    let pod = if key.kind == Kind::Pod {
        &json["spec"]
    } else {
        &json["spec"]["template"]["spec"]
    };
    let volumes = list(&pod["volumes"]).iter().flat_map(|it| {
        [
            (Kind::Claim, &it["persistentVolumeClaim"]["claimName"]),
            (Kind::ConfigMap, &it["configMap"]["name"]),
            (Kind::Secret, &it["secret"]["secretName"]),
        ]
    });
    let named = volumes.chain([(Kind::ServiceAccount, &pod["serviceAccountName"])]);
    let named = named.filter_map(|(kind, name)| Some(Key::new(kind, key.namespace, name.as_str()?)));
    let templates = list(&json["spec"]["volumeClaimTemplates"]).iter();
    let claims = templates.map(|it| format!("{}-{}-0", text(&it["metadata"]["name"]), key.name));
    named
        .chain(claims.map(|name| Key::new(Kind::Claim, key.namespace, &name)))
        .collect()
}
