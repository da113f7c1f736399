//! A member and a hub to ask the rule about.

use deletion::{Cause, Facts, Holder, Hub, Member, Neighbor, Progress, Surroundings, Verdict};
use fleet_api::annotations::{APPLIED_HASH, ORIGIN, OWNED_BY_DESCRIPTION};
use jiff::Timestamp;
use machinery::meta::{self, OwnerReference};
use machinery::patch::merge_patch;
use serde_json::{Value, json};

/// Returns somebody else's object.
pub(crate) fn foreign(kind: &str, name: &str) -> Value {
    let api_version = match kind {
        "Deployment" | "StatefulSet" | "ReplicaSet" | "DaemonSet" => "apps/v1",
        "Job" | "CronJob" => "batch/v1",
        "Role" => "rbac.authorization.k8s.io/v1",
        "CustomResourceDefinition" => "apiextensions.k8s.io/v1",
        "Database" => "example.com/v1",
        _ => "v1",
    };
    let is_namespaced = !["Namespace", "CustomResourceDefinition", "PersistentVolume"].contains(&kind);
    let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "uid": format!("{kind}/{name}")}});
    if is_namespaced {
        meta::set_text(&mut object, "namespace", "shop");
    } else if kind == "CustomResourceDefinition" {
        object["spec"] = json!({"group": "example.com", "names": {"kind": "Database"}});
    }
    object
}

/// Returns an object that the deployer has created.
pub(crate) fn ours(kind: &str, name: &str) -> Value {
    annotated(
        foreign(kind, name),
        json!({ORIGIN: "created", OWNED_BY_DESCRIPTION: "cluster.shop", APPLIED_HASH: "1"}),
    )
}

pub(crate) fn with(mut object: Value, changes: &Value) -> Value {
    merge_patch(&mut object, changes);
    object
}

pub(crate) fn annotated(object: Value, annotations: Value) -> Value {
    with(
        object,
        &Value::from_iter([("metadata", Value::from_iter([("annotations", annotations)]))]),
    )
}

pub(crate) fn owned(object: Value, owner: &Value) -> Value {
    with(
        object,
        &json!({"metadata": {"ownerReferences": [OwnerReference::controller_of(owner).to_value()]}}),
    )
}

pub(crate) fn claim() -> Value {
    foreign("PersistentVolumeClaim", "data")
}

#[derive(Default)]
pub(crate) struct World {
    pub(crate) hub: Hub,
    pub(crate) surroundings: Surroundings,
    pub(crate) progress: Progress,
    pub(crate) holder: Holder,
    pub(crate) predecessor: Option<fleet_api::sources::SourceFormat>,
}

impl World {
    pub(crate) fn new<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut world = Self::default();
        objects
            .into_iter()
            .filter_map(Neighbor::new)
            .for_each(|it| world.surroundings.add(it));
        world
    }

    /// Decides at second 1000.
    pub(crate) fn decide(&self, cause: Cause, live: &Value) -> Verdict {
        let member = Member {
            surroundings: &self.surroundings,
            holder: &self.holder,
            progress: &self.progress,
            release_has_claims: false,
            predecessor: self.predecessor,
        };
        let now = Timestamp::from_second(1000).unwrap();
        deletion::decide(
            live,
            &Facts {
                cause,
                hub: &self.hub,
                barred: &[],
                member: Some(member),
                now,
            },
        )
    }

    pub(crate) fn deletes(&self, cause: Cause, live: &Value) -> bool {
        matches!(self.decide(cause, live), Verdict::Delete(_) | Verdict::Detach(..))
    }
}
