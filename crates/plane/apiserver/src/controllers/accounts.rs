//! Ensures that every namespace has the `default` service account and the `kube-root-ca.crt` ConfigMap.

use std::sync::Arc;

use machinery::{ApiError, Cause};
use serde_json::{Value, json};
use smol_str::SmolStr;
use storage_api::{Key, ObjectSource, Resource};

use super::ca_conflict::CaConflict;
use super::loopback::Loopback;
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::error;
use crate::server::ApiServer;

const DEFAULT_ACCOUNT: &str = "default";
const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";

pub(super) struct AccountController {
    source: Arc<dyn ObjectSource>,
    api: Loopback,
    ca_pem: Option<String>,
    ca_conflict: CaConflict,
}

impl AccountController {
    pub(super) fn new(server: &Arc<ApiServer>, api: Loopback, ca_pem: Option<String>) -> Self {
        Self {
            source: server.source().clone(),
            api,
            ca_pem,
            ca_conflict: CaConflict::new(server.env()),
        }
    }

    async fn create(&self, namespace: &str, plural: &str, object: &Value) -> Result<(), ApiError> {
        let is_terminating = |cause: &Cause| cause.reason == "NamespaceTerminating";
        match self
            .api
            .create(&format!("/api/v1/namespaces/{namespace}/{plural}"), object)
            .await
        {
            Err(error) if error.code == 409 => Ok(()),
            // The namespace is deleted or terminating. Other admission denials are retried.
            Err(error) if error.code == 404 || error.causes.iter().any(is_terminating) => Ok(()),
            result => result.map(drop),
        }
    }
}

impl Controller for AccountController {
    type Key = SmolStr;
    const NAME: &'static str = "accounts";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        match event {
            WatchEvent::Put(object) => match object.key.resource.as_str() {
                "namespaces" if !object.metadata.deleting => dirty.push(object.key.name.clone()),
                "configmaps" if object.key.name == ROOT_CA_CONFIG_MAP => {
                    dirty.push(object.key.namespace.clone())
                }
                _ => {}
            },
            WatchEvent::Deleted(object) => match (object.key.resource.as_str(), object.key.name.as_str()) {
                ("serviceaccounts", DEFAULT_ACCOUNT) | ("configmaps", ROOT_CA_CONFIG_MAP) => {
                    dirty.push(object.key.namespace.clone());
                }
                _ => {}
            },
            WatchEvent::Reset(_) | WatchEvent::Synced => {}
        }
    }

    async fn reconcile(&self, namespace: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        let get = async |plural: &str, namespace: &str, name: &str| {
            let key = Key::new(&Resource::new("", plural), namespace, name);
            self.source.get(&key).await.map_err(error::from_source)
        };
        let stored = get("namespaces", "", namespace).await?;
        if stored.is_none_or(|stored| stored.metadata.deleting) {
            return Ok(Requeue::No);
        }
        if get("serviceaccounts", namespace, DEFAULT_ACCOUNT)
            .await?
            .is_none()
        {
            let account = json!({
                "apiVersion": "v1", "kind": "ServiceAccount",
                "metadata": {"name": DEFAULT_ACCOUNT, "namespace": namespace.as_str()},
            });
            self.create(namespace, "serviceaccounts", &account).await?;
        }
        let Some(pem) = &self.ca_pem else {
            return Ok(Requeue::No);
        };
        match get("configmaps", namespace, ROOT_CA_CONFIG_MAP).await? {
            None => {
                let map = json!({
                    "apiVersion": "v1", "kind": "ConfigMap", "data": {"ca.crt": pem},
                    "metadata": {
                        "name": ROOT_CA_CONFIG_MAP, "namespace": namespace.as_str(),
                        "annotations": {
                            "kubernetes.io/description": "Contains a CA bundle that can be used to verify the \
                                kube-apiserver when using internal endpoints such as the internal service IP or \
                                kubernetes.default.svc. No other usage is guaranteed across distributions of \
                                Kubernetes clusters.",
                        },
                    },
                });
                self.create(namespace, "configmaps", &map).await?;
            }
            Some(stored) => {
                let value: Value = serde_json::from_slice(&stored.json).unwrap_or(Value::Null);
                if value["data"]["ca.crt"] != pem.as_str() {
                    if let Some(requeue) = self.ca_conflict.defer_repair(&value) {
                        return Ok(requeue);
                    }
                    let object_path =
                        format!("/api/v1/namespaces/{namespace}/configmaps/{ROOT_CA_CONFIG_MAP}");
                    self.api
                        .merge(&object_path, &json!({"data": {"ca.crt": pem}}))
                        .await?;
                }
            }
        }
        Ok(Requeue::No)
    }
}
