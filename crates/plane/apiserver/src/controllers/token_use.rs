//! Labels a Secret with the day on which its token was last used, and notes since when that is done: people, and
//! kube-controller-manager's cleaner, tell from both which tokens nobody needs.

use clock::Env;
use serde_json::json;
use source::Key;
use tokio::sync::mpsc;

use super::Local;
use crate::authn::{LAST_USED, day};
use crate::bootstrap_policy::DefaultObject;

/// The ConfigMap that says since when uses are noted.
pub(super) fn beginning(env: &Env) -> DefaultObject {
    DefaultObject {
        collection: "/api/v1/namespaces/kube-system/configmaps".to_owned(),
        object: json!({
            "metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking"},
            "data": {"since": day(env.now())},
        }),
    }
}

/// Labels the Secrets that are reported. One that fails is reported again with the next use.
pub(super) async fn label(api: Local, env: Env, mut used: mpsc::Receiver<Key>) {
    while let Some(key) = used.recv().await {
        let path = format!("/api/v1/namespaces/{}/secrets/{}", key.namespace, key.name);
        let patch = json!({"metadata": {"labels": {LAST_USED: day(env.now())}}});
        if let Err(error) = api.merge(&path, &patch).await {
            tracing::debug!(%error, %key, "the use of a token is not noted");
        }
    }
}
