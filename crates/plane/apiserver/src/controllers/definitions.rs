//! Custom resource definitions. A write to one does at once what follows from it; this heals what a crash, or a client
//! that went away, left undone.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use machinery::ApiError;
use smol_str::SmolStr;

use super::feed::Notice;
use super::work::{Controller, Next};
use crate::definitions::follow;
use crate::error;
use crate::server::ApiServer;

/// See the module.
pub(super) struct Definitions(Weak<ApiServer>);

impl Definitions {
    pub(super) fn new(server: &Arc<ApiServer>) -> Self {
        Self(Arc::downgrade(server))
    }

    async fn tend(&self, name: &SmolStr) -> Result<Next, ApiError> {
        let Some(server) = self.0.upgrade() else {
            return Ok(Next::Done);
        };
        let waits = follow(&server, name).await.map_err(error::of_source)?;
        Ok(if waits { Next::Retry } else { Next::Done })
    }
}

impl Controller for Definitions {
    type Key = SmolStr;
    const NAME: &'static str = "definitions";

    fn observe(&self, notice: &Notice, wanted: &mut Vec<SmolStr>) {
        if let Notice::Put(object) | Notice::Gone(object) = notice {
            wanted.push(object.key.name.clone());
        }
    }

    fn look<'a>(
        &'a self,
        key: &'a SmolStr,
        _: &'a mut Vec<SmolStr>,
    ) -> BoxFuture<'a, Result<Next, ApiError>> {
        Box::pin(self.tend(key))
    }
}
