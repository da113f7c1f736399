//! The [payload indexes](fleet_api::index) that Descriptions name. Informers hold the stored form, and plans get the expanded one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fleet_api::entry::Digest;
use fleet_api::index::{self, Index};
use fleet_api::payloads::{self, NAMESPACE};
use k8s_client::Cache;
use serde_json::Value;

/// The indexes in use. Each is known before its Payload's watch event, and after that Payload is deleted by mistake.
pub(super) struct PayloadIndexes {
    payloads: Cache,
    known: Mutex<BTreeMap<Digest, Arc<Index>>>,
}

impl PayloadIndexes {
    pub(super) fn new(payloads: &Cache) -> Arc<Self> {
        Arc::new(Self {
            payloads: payloads.clone(),
            known: Mutex::default(),
        })
    }

    /// Remembers a Payload if it is an index.
    pub(super) fn learn(&self, chunk: &Value) -> Option<Arc<Index>> {
        let index = Arc::new(Index::parse(&payloads::data(chunk)?)?);
        self.known
            .locked()
            .insert(index.digest.clone(), Arc::clone(&index));
        Some(index)
    }

    /// Returns the index of a Description, unless it has none or that is lost.
    pub(super) fn of(&self, description: &Value) -> Option<Arc<Index>> {
        let digest = index::reference(description)?.digest;
        let known = self.known.locked().get(&digest).cloned();
        let stored = || self.learn(&*self.payloads.get(Some(NAMESPACE), &payloads::name(&digest, 0))?);
        known.or_else(stored).filter(|it| it.digest == digest)
    }

    pub(super) fn expand(&self, mut description: Arc<Value>) -> Arc<Value> {
        if let Some(index) = self.of(&description) {
            index.expand(Arc::make_mut(&mut description));
        }
        description
    }

    pub(super) fn retain(&self, is_needed: impl Fn(&Digest) -> bool) {
        self.known.locked().retain(|digest, _| is_needed(digest));
    }
}
