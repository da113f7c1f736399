//! Test objects, and helpers that act as other writers in a member.

use std::time::Duration;

use fleet_api::{apps, names};
use k8s_client::{Client, Mapper, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE};

/// An object named `name` in the namespace `shop`, with further top-level fields.
pub(crate) fn object(api_version: &str, kind: &str, name: &str, mut body: Value) -> Value {
    let identity =
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}});
    machinery::patch::merge_patch(&mut body, &identity);
    body
}

pub(crate) fn config_map(name: &str, data: Value) -> Value {
    object("v1", "ConfigMap", name, json!({"data": data}))
}

pub(crate) fn deployment() -> Value {
    let pod = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "main", "image": "web:1"}]}});
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": pod});
    object("apps/v1", "Deployment", "web", json!({"spec": spec}))
}

pub(crate) fn pvc() -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    object("v1", "PersistentVolumeClaim", "data", json!({"spec": spec}))
}

/// The CRD of [`queue`]; the last version is stored.
pub(crate) fn queue_crd(versions: &[(&str, bool)]) -> Value {
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "size": {"type": "integer"}, "tags": {"type": "array", "items": {"type": "string"}}}}}});
    let versions = versions.iter().enumerate().map(|(index, (name, served))| {
        json!({"name": name, "served": served, "storage": index + 1 == versions.len(), "schema": {"openAPIV3Schema": schema}})
    });
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "queues.x.io"},
        "spec": {"group": "x.io", "scope": "Namespaced", "names": {"plural": "queues", "kind": "Queue"},
            "versions": versions.collect::<Vec<_>>()}})
}

pub(crate) fn queue(name: &str) -> Value {
    object("x.io/v1", "Queue", name, json!({"spec": {"size": 1}}))
}

/// An object with a merge patch applied.
pub(crate) fn with(mut object: Value, patch: Value) -> Value {
    machinery::patch::merge_patch(&mut object, &patch);
    object
}

pub(crate) fn annotated(object: Value, key: &str, value: &str) -> Value {
    with(object, json!({"metadata": {"annotations": {key: value}}}))
}

fn namespace_of(object: &Value) -> Option<&str> {
    Some(meta::namespace(object)).filter(|it| !it.is_empty())
}

/// The message of a Description's condition; empty if there is none.
pub(crate) fn message<'a>(description: &'a Value, kind: &str) -> &'a str {
    let mut conditions = machinery::json::items(&description["status"]["conditions"]);
    let found = conditions.find(|it| it["type"] == kind);
    found.and_then(|it| it["message"].as_str()).unwrap_or_default()
}

impl Fixture {
    async fn resource(&self, object: &Value) -> Option<ApiResource> {
        let has_kind = |it: &&ApiResource| it.kind == meta::kind(object);
        if let Some(known) = fleet_api::kubernetes::ALL.iter().find(has_kind) {
            return Some(known.clone());
        }
        Mapper::new(self.member.clone())
            .resource(&meta::gvk(object))
            .await
            .unwrap()
    }

    /// A client of the member with another field manager.
    fn writer(&self, manager: &'static str) -> Client {
        self.member.clone().with_user_agent(manager)
    }

    /// The object of this kind and name in the member.
    pub(crate) async fn live(&self, object: &Value) -> Option<Value> {
        let resource = self.resource(object).await?;
        self.member
            .get_opt(&resource, namespace_of(object), meta::name(object))
            .await
            .unwrap()
    }

    pub(crate) async fn await_live(&self, object: &Value, condition: impl Fn(&Value) -> bool) -> Value {
        let resource = self.resource(object).await.unwrap();
        self.wait(
            &self.member,
            &resource,
            namespace_of(object),
            meta::name(object),
            condition,
        )
        .await
    }

    pub(crate) async fn await_deleted(&self, object: &Value) {
        if let Some(resource) = self.resource(object).await {
            self.await_gone(&self.member, &resource, namespace_of(object), meta::name(object))
                .await;
        }
    }

    pub(crate) async fn create_as(&self, manager: &'static str, object: &Value) -> Value {
        let resource = self.resource(object).await.unwrap();
        self.writer(manager)
            .create(&resource, namespace_of(object), object)
            .await
            .unwrap()
    }

    /// Creates an object client-side for the Description `app`, as older agents and Clusternet's do.
    pub(crate) async fn create_client_side(&self, object: &Value) -> Value {
        let mut object = annotated(
            object.clone(),
            fleet_api::annotations::OWNED_BY_DESCRIPTION,
            &format!("{NAMESPACE}.app"),
        );
        meta::set_label(
            &mut object,
            fleet_api::labels::CREATED_BY,
            fleet_api::labels::CREATED_BY_CONTROLLERS,
        );
        let applied = object.to_string();
        self.create_as(
            names::AGENT,
            &annotated(object, fleet_api::annotations::LAST_APPLIED, &applied),
        )
        .await
    }

    /// Sends a merge patch as `manager`, to the status subresource if it sets `status`.
    pub(crate) async fn patch_as(&self, manager: &'static str, object: &Value, patch: Value) {
        let resource = self.resource(object).await.unwrap();
        let subresource = patch.get("status").map(|_| "status");
        let (writer, namespace) = (self.writer(manager), namespace_of(object));
        writer
            .patch(
                &resource,
                namespace,
                meta::name(object),
                subresource,
                Patch::Merge,
                &patch,
            )
            .await
            .unwrap();
    }

    pub(crate) async fn remove(&self, object: &Value) {
        let resource = self.resource(object).await.unwrap();
        self.delete(&self.member, &resource, namespace_of(object), meta::name(object))
            .await;
    }

    /// Waits for a state of a Description.
    pub(crate) async fn await_description(&self, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.wait(&self.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name, condition)
            .await
    }

    /// Writes a Description and waits until its new generation is applied.
    pub(crate) async fn deliver(&self, name: &str, objects: &[Value]) -> Value {
        self.set_description(name, objects).await;
        let is_applied = |it: &Value| {
            it["status"]["phase"] == "Success" && it["status"]["observedGeneration"] == meta::generation(it)
        };
        self.await_description(name, is_applied).await
    }

    pub(crate) async fn start_withdrawal(&self, name: &str) {
        self.delete(&self.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name)
            .await;
    }

    /// Deletes a Description and waits until it is gone.
    pub(crate) async fn withdraw(&self, name: &str) {
        self.start_withdrawal(name).await;
        self.await_gone(&self.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name)
            .await;
    }

    /// Advances the paused clock and returns the agent's writes to the member, except those in its own namespace.
    pub(crate) async fn writes_during(&self, period: Duration) -> Vec<String> {
        self.requests.lock().unwrap().clear();
        tokio::time::sleep(period).await;
        let is_write = |line: &&String| !line.starts_with("GET") && !line.contains("clusternet-system");
        self.requests
            .lock()
            .unwrap()
            .iter()
            .filter(is_write)
            .cloned()
            .collect()
    }

    /// Checks that the agent writes nothing for longer than any of its retry periods.
    pub(crate) async fn assert_no_writes(&self) {
        assert_eq!(self.writes_during(Duration::from_secs(130)).await, [""; 0]);
    }
}
