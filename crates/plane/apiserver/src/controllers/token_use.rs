//! Labels a Secret with the date of its token's last use, and records when tracking began. Administrators and
//! kube-controller-manager's cleaner use both to find unused tokens.

use clock::Env;
use serde_json::json;
use storage_api::Key;
use tokio::sync::mpsc;

use super::Loopback;
use crate::authn::{LAST_USED_LABEL, utc_date};
use crate::bootstrap_policy::DefaultObject;

/// The ConfigMap that records when tracking began.
pub(super) fn tracking_config_map(env: &Env) -> DefaultObject {
    DefaultObject {
        collection: "/api/v1/namespaces/kube-system/configmaps".to_owned(),
        object: json!({
            "metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking"},
            "data": {"since": utc_date(env.now())},
        }),
    }
}

/// Labels the reported Secrets. A failed update is retried on the token's next use.
pub(super) async fn label_secrets(api: Loopback, env: Env, mut used_secrets: mpsc::Receiver<Key>) {
    while let Some(key) = used_secrets.recv().await {
        let path = format!("/api/v1/namespaces/{}/secrets/{}", key.namespace, key.name);
        let patch = json!({"metadata": {"labels": {LAST_USED_LABEL: utc_date(env.now())}}});
        if let Err(error) = api.merge(&path, &patch).await {
            tracing::debug!(%error, %key, "cannot record a token's last use");
        }
    }
}
