//! Populates `kubernetes.io/service-account-token` Secrets, and deletes them with their account.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::MutexExt as _;
use machinery::{ApiError, meta};
use serde_json::{Value, json};
use smol_str::SmolStr;
use storage_api::{Key, ObjectSource, Resource};

use super::ca_conflict::CaConflict;
use super::loopback::{Loopback, delete_options};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::error;
use crate::server::ApiServer;
use crate::tokens::{TokenKeys, secret_token};

const SECRET_TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

/// Namespace and name.
type NamespacedName = (SmolStr, SmolStr);

pub(super) struct TokenController {
    source: Arc<dyn ObjectSource>,
    api: Loopback,
    tokens: Arc<TokenKeys>,
    ca_pem: Option<String>,
    ca_conflict: CaConflict,
    /// The Secrets of each account.
    secrets_by_account: Mutex<BTreeMap<NamespacedName, BTreeSet<SmolStr>>>,
}

/// What to do with a Secret.
#[derive(Debug, PartialEq)]
enum SecretAction {
    Keep,
    /// The ServiceAccount was deleted or recreated.
    Delete,
    /// Add the missing fields with this merge patch.
    Populate(Value),
}

/// Plans for a Secret and the account that it names. `sign_token` signs a new token.
fn plan(
    secret: &Value,
    account: Option<&Value>,
    ca_pem: Option<&str>,
    sign_token: impl FnOnce(&Value, &str) -> Result<String, ApiError>,
) -> Result<SecretAction, ApiError> {
    let uid = meta::annotation(secret, ACCOUNT_UID_ANNOTATION).unwrap_or_default();
    let account = account.filter(|account| uid.is_empty() || uid == meta::uid(account));
    let Some(account) = account else {
        return Ok(SecretAction::Delete);
    };
    let mut data = serde_json::Map::new();
    let has_data = |key: &str| secret["data"][key].as_str().is_some_and(|text| !text.is_empty());
    if let Some(pem) = ca_pem {
        let encoded = STANDARD.encode(pem);
        if secret["data"]["ca.crt"] != encoded.as_str() {
            data.insert("ca.crt".into(), json!(encoded));
        }
    }
    if !has_data("namespace") {
        data.insert(
            "namespace".into(),
            json!(STANDARD.encode(meta::namespace(secret))),
        );
    }
    if !has_data("token") {
        let token = sign_token(account, meta::name(secret))?;
        data.insert("token".into(), json!(STANDARD.encode(token)));
    }
    if data.is_empty() && !uid.is_empty() {
        return Ok(SecretAction::Keep);
    }
    Ok(SecretAction::Populate(json!({
        "metadata": {
            "resourceVersion": meta::resource_version(secret),
            "annotations": {ACCOUNT_UID_ANNOTATION: meta::uid(account)},
        },
        "data": data,
    })))
}

impl TokenController {
    pub(super) fn new(
        server: &Arc<ApiServer>,
        api: Loopback,
        tokens: Arc<TokenKeys>,
        ca_pem: Option<String>,
    ) -> Self {
        Self {
            source: server.source().clone(),
            api,
            tokens,
            ca_pem,
            ca_conflict: CaConflict::new(server.env()),
            secrets_by_account: Mutex::default(),
        }
    }

    async fn read(&self, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, ApiError> {
        let key = Key::new(&Resource::new("", plural), namespace, name);
        let found = self.source.get(&key).await.map_err(error::from_source)?;
        Ok(found.map(|found| serde_json::from_slice(&found.json).unwrap_or(Value::Null)))
    }

    fn with_account_index<T>(
        &self,
        f: impl FnOnce(&mut BTreeMap<NamespacedName, BTreeSet<SmolStr>>) -> T,
    ) -> T {
        f(&mut self.secrets_by_account.locked())
    }
}

impl Controller for TokenController {
    type Key = NamespacedName;
    const NAME: &'static str = "token-secrets";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<NamespacedName>) {
        let (object, is_deleted) = match event {
            WatchEvent::Put(object) => (object, false),
            WatchEvent::Deleted(object) => (object, true),
            WatchEvent::Reset(_) | WatchEvent::Synced => return,
        };
        let name = (object.key.namespace.clone(), object.key.name.clone());
        if object.key.resource.as_str() == "secrets" {
            if is_deleted {
                self.with_account_index(|index| {
                    index.retain(|(namespace, _), secrets| {
                        if *namespace == object.key.namespace {
                            secrets.remove(&object.key.name);
                        }
                        !secrets.is_empty()
                    });
                });
            } else if object
                .metadata
                .field("type")
                .is_none_or(|kind| kind == SECRET_TYPE)
            {
                // If the source does not index the Secret's type, `reconcile` checks it.
                dirty.push(name);
            }
            return;
        }
        let namespace = object.key.namespace.clone();
        let secrets = self.with_account_index(|index| index.get(&name).cloned().unwrap_or_default());
        dirty.extend(secrets.into_iter().map(|secret| (namespace.clone(), secret)));
    }

    async fn reconcile(
        &self,
        (namespace, name): &NamespacedName,
        _: &mut Vec<NamespacedName>,
    ) -> Result<Requeue, ApiError> {
        let Some(secret) = self.read("secrets", namespace, name).await? else {
            return Ok(Requeue::No);
        };
        if secret["type"] != SECRET_TYPE || meta::is_deleting(&secret) {
            return Ok(Requeue::No);
        }
        let account_name = meta::annotation(&secret, ACCOUNT_NAME_ANNOTATION)
            .unwrap_or_default()
            .to_owned();
        self.with_account_index(|index| {
            let account_key = (namespace.clone(), SmolStr::new(&account_name));
            index.entry(account_key).or_default().insert(name.clone());
        });
        let account = self.read("serviceaccounts", namespace, &account_name).await?;
        let sign = |account: &Value, name: &str| secret_token(&self.tokens, account, name);
        let object_path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
        let result = match plan(&secret, account.as_ref(), self.ca_pem.as_deref(), sign)? {
            SecretAction::Keep => return Ok(Requeue::No),
            SecretAction::Populate(patch) => match patch["data"]
                .get("ca.crt")
                .and_then(|_| self.ca_conflict.defer_repair(&secret))
            {
                Some(requeue) => return Ok(requeue),
                None => self.api.merge(&object_path, &patch).await,
            },
            SecretAction::Delete => {
                self.api
                    .delete(&object_path, &delete_options(meta::uid(&secret), None))
                    .await
            }
        };
        match result {
            Err(error) if error.code == 404 => Ok(Requeue::No),
            result => result.map(|_| Requeue::No),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn populates_a_secret_once_and_deletes_it_with_its_account() {
        let account = json!({"metadata": {"name": "robot", "uid": "u"}});
        let mut secret = json!({"metadata": {
            "name": "t", "namespace": "shop", "resourceVersion": "7", "annotations": {ACCOUNT_NAME_ANNOTATION: "robot"},
        }});
        let plan = |secret: &Value, account: Option<&Value>| {
            super::plan(secret, account, Some("PEM"), |_, name| {
                Ok(format!("token of {name}"))
            })
            .unwrap()
        };
        let SecretAction::Populate(patch) = plan(&secret, Some(&account)) else {
            panic!()
        };
        assert_eq!(patch["data"]["token"], STANDARD.encode("token of t"));
        assert_eq!(patch["data"]["ca.crt"], STANDARD.encode("PEM"));
        secret["data"] = patch["data"].clone();
        secret["metadata"]["annotations"][ACCOUNT_UID_ANNOTATION] = json!("u");
        assert_eq!(plan(&secret, Some(&account)), SecretAction::Keep);
        assert_eq!(plan(&secret, None), SecretAction::Delete);
        let replaced = json!({"metadata": {"name": "robot", "uid": "other"}});
        assert_eq!(plan(&secret, Some(&replaced)), SecretAction::Delete);
    }
}
