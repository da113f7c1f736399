//! Reconciles CRDs. A CRD write applies its effects synchronously; this controller finishes what a crash or a
//! disconnected client left undone.

use std::sync::{Arc, Weak};

use machinery::ApiError;
use smol_str::SmolStr;

use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::crds::reconcile;
use crate::error;
use crate::server::ApiServer;

pub(super) struct CrdController {
    server: Weak<ApiServer>,
}

impl CrdController {
    pub(super) fn new(server: &Arc<ApiServer>) -> Self {
        Self {
            server: Arc::downgrade(server),
        }
    }
}

impl Controller for CrdController {
    type Key = SmolStr;
    const NAME: &'static str = "crds";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        if let WatchEvent::Put(object) | WatchEvent::Deleted(object) = event {
            dirty.push(object.key.name.clone());
        }
    }

    async fn reconcile(&self, name: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        let Some(server) = self.server.upgrade() else {
            return Ok(Requeue::No);
        };
        let is_pending = reconcile(&server, name).await.map_err(error::from_source)?;
        Ok(if is_pending { Requeue::Backoff } else { Requeue::No })
    }
}
