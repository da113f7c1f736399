//! Expands a cluster's indexed Descriptions. The last index of each stays in memory, as its payloads do.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use clock::MutexExt as _;
use fleet_api::entry::Digest;
use fleet_api::index::{self, Index};
use k8s_client::ObjectKey;
use serde_json::Value;

use super::{ContentError, Contents, MISSING};
use crate::plan::ObjectId;
use crate::problem::Problem;

impl Contents {
    /// Returns a Description in the plain form if its index is in memory, and otherwise as it is.
    pub(crate) fn expand_held(&self, mut description: Arc<Value>) -> Arc<Value> {
        if let Some(reference) = index::reference(&description)
            && let Some(index) = self.indexes.locked().get(&ObjectKey::from_object(&description))
            && index.digest == reference.digest
        {
            index.expand(Arc::make_mut(&mut description));
        }
        description
    }

    /// Converts a Description to the plain form, and fetches its index if necessary.
    ///
    /// # Errors
    /// If the index cannot be fetched. The Description then stays as it is.
    pub(crate) async fn expand(&self, description: &mut Arc<Value>) -> Result<(), Problem> {
        *description = self.expand_held(Arc::clone(description));
        let Some(reference) = index::reference(description) else {
            return Ok(());
        };
        let key = ObjectKey::from_object(description);
        let fetched = self.source.fetch(&key, &[&reference]).await.and_then(|all| {
            let payload = all.iter().find(|it| Digest::from_bytes(it) == reference.digest);
            payload
                .and_then(|it| parse_once(&reference.digest, it))
                .ok_or_else(|| MISSING.to_owned())
        });
        let index = fetched.map_err(|message| Problem::Unavailable {
            id: ObjectId::from_feed(&reference.object),
            cause: ContentError::Payload(message),
        })?;
        index.expand(Arc::make_mut(description));
        self.indexes.locked().insert(key, index);
        Ok(())
    }

    /// Drops all that is held for a Description.
    pub(crate) fn forget(&self, description: &ObjectKey) {
        self.held.locked().remove(description);
        self.indexes.locked().remove(description);
    }
}

/// Returns the copy that the deployers of all clusters in this process share.
fn parse_once(digest: &Digest, payload: &[u8]) -> Option<Arc<Index>> {
    static PARSED: Mutex<BTreeMap<Digest, Weak<Index>>> = Mutex::new(BTreeMap::new());
    let mut parsed = PARSED.locked();
    parsed.get(digest).and_then(Weak::upgrade).or_else(|| {
        let index = Arc::new(Index::parse(payload)?);
        parsed.retain(|_, it| it.strong_count() > 0);
        parsed.insert(digest.clone(), Arc::downgrade(&index));
        Some(index)
    })
}
