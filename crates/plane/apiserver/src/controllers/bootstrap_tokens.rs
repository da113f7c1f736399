//! Deletes bootstrap tokens once they have expired.

use std::sync::Arc;
use std::time::Duration;

use machinery::{ApiError, meta};
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::{Key, ObjectSource, Resource};

use super::loopback::{Loopback, delete_options};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::authn::bootstrap::{NAMESPACE, SECRET_TYPE, expiration};
use crate::error;
use crate::server::ApiServer;

pub(super) struct TokenCleaner {
    source: Arc<dyn ObjectSource>,
    api: Loopback,
    env: clock::Env,
}

impl TokenCleaner {
    pub(super) fn new(server: &Arc<ApiServer>, api: Loopback) -> Self {
        Self {
            source: server.source().clone(),
            api,
            env: server.env().clone(),
        }
    }
}

impl Controller for TokenCleaner {
    type Key = SmolStr;
    const NAME: &'static str = "bootstrap-tokens";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        if let WatchEvent::Put(object) = event
            && object.key.namespace == NAMESPACE
            && object.key.name.starts_with("bootstrap-token-")
        {
            dirty.push(object.key.name.clone());
        }
    }

    async fn reconcile(&self, name: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        let key = Key::new(&Resource::new("", "secrets"), NAMESPACE, name);
        let Some(stored) = self.source.get(&key).await.map_err(error::from_source)? else {
            return Ok(Requeue::No);
        };
        let secret: Value = serde_json::from_slice(&stored.json).unwrap_or(Value::Null);
        if secret["type"] != SECRET_TYPE || meta::is_deleting(&secret) {
            return Ok(Requeue::No);
        }
        // Leave an unparsable expiration to the administrator: the token is rejected anyway.
        let Some(expires_at) = expiration(&secret) else {
            return Ok(Requeue::No);
        };
        let remaining = expires_at.duration_since(self.env.now());
        if remaining.is_positive() {
            let remaining = Duration::try_from(remaining).unwrap_or(Duration::from_secs(1));
            // The wall clock can jump, so recheck periodically.
            return Ok(Requeue::After(
                remaining
                    .min(Duration::from_secs(600))
                    .max(Duration::from_millis(100)),
            ));
        }
        let object_path = format!("/api/v1/namespaces/{NAMESPACE}/secrets/{name}");
        match self
            .api
            .delete(&object_path, &delete_options(meta::uid(&secret), None))
            .await
        {
            Err(error) if error.code == 404 => Ok(Requeue::No),
            result => result.map(|_| Requeue::No),
        }
    }
}
