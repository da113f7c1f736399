//! Stores, repairs and deletes Payloads.
//!
//! A Payload is deleted only after neither a Description nor a rendering has needed it for a grace period. That period
//! starts anew with the process, so it also covers a write of the previous one that is still in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use distribution::cleanup::payload::Usage;
use distribution::{Action, Feed, Plan, render::base, render::restore};
use fleet_api::entry::Digest;
use fleet_api::payloads::{self, NAMESPACE, PAYLOADS, Payload};
use fleet_api::{apps, reasons};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_client::{Cache, ObjectKey, Outcome};
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Delivery, Job};
use crate::index::IndexKey;

/// How long changes are batched before unused Payloads are looked for.
pub(super) const SWEEP_DELAY: Duration = Duration::from_mins(1);
const CONCURRENCY: usize = 32;

pub(super) struct Ledger {
    started: Instant,
    usage: Mutex<Usage>,
    /// Held while Payloads are written, so that a create neither overtakes a delete nor repeats another create. Has the
    /// resource version of each write that the cache may not have yet.
    writes: tokio::sync::Mutex<BTreeMap<String, u64>>,
    /// The Payloads that were deleted or edited since the last sweep.
    damaged: Mutex<BTreeSet<Digest>>,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            usage: Mutex::default(),
            writes: tokio::sync::Mutex::default(),
            damaged: Mutex::default(),
        }
    }

    pub(super) fn mark_damaged(&self, digest: Digest) {
        self.damaged.locked().insert(digest);
    }
}

/// Replaces a chunk's data by its digest, which is all that the controllers compare. An index keeps its data.
pub(crate) fn project(mut chunk: Value) -> Value {
    let data = payloads::data(&chunk).unwrap_or_default();
    let index = fleet_api::index::is_document(&data).then(|| Payload::view(&chunk).spec().data().clone());
    let metadata = ["namespace", "name", "uid", "resourceVersion", "deletionTimestamp"];
    meta::ensure_metadata(&mut chunk).retain(|field, _| metadata.contains(&field.as_str()));
    chunk["spec"] = json!({"digest": Digest::from_bytes(&data).to_string(), "data": index});
    chunk
}

impl Delivery {
    fn payload_cache(&self) -> &Cache {
        self.shared.cache(&PAYLOADS)
    }

    /// Returns whether a chunk is stored intact, and if so keeps it for another grace period.
    pub(super) fn claim_payload(&self, name: &str, digest: &Digest) -> bool {
        let chunk = self.payload_cache().get(Some(NAMESPACE), name);
        let is_available = self.payloads.usage.locked().claim(name, chunk.as_deref());
        let has_data = |it: &Value| Payload::view(it).spec().digest().ends_with(digest.hex());
        is_available && chunk.is_some_and(|it| has_data(&it))
    }

    /// Takes the Payloads out of a plan and stores them.
    pub(super) async fn store_payloads(&self, plan: &mut Plan) -> Result<(), k8s_client::Error> {
        let is_payload =
            |it: &mut Action| matches!(it, Action::Create { resource, .. } if *resource == PAYLOADS);
        let mut chunks = BTreeMap::new();
        for action in plan.actions.extract_if(.., is_payload) {
            if let Action::Create { object, .. } = action {
                chunks.insert(meta::name(&object).to_owned(), object);
            }
        }
        if chunks.is_empty() {
            return Ok(());
        }
        let mut writes = self.payloads.writes.lock().await;
        writes.retain(|_, version| !self.payload_cache().has_observed(*version));
        chunks.retain(|name, chunk| {
            let digest = || Digest::from_bytes(&payloads::data(chunk).unwrap_or_default());
            !writes.contains_key(name) && !self.claim_payload(name, &digest())
        });
        let stores = Vec::from_iter(chunks.values().map(|it| self.store_chunk(it)));
        let mut stored = futures::stream::iter(stores).buffer_unordered(CONCURRENCY);
        while let Some(chunk) = stored.try_next().await? {
            self.payload_indexes.learn(&chunk);
            self.payloads.usage.locked().stored(meta::name(&chunk));
            if let Ok(version) = meta::resource_version(&chunk).parse() {
                writes.insert(meta::name(&chunk).to_owned(), version);
            }
        }
        Ok(())
    }

    async fn store_chunk(&self, chunk: &Value) -> Result<Value, k8s_client::Error> {
        let client = &self.shared.client;
        match client.create(&PAYLOADS, Some(NAMESPACE), chunk).await {
            Err(error) if error.is_already_exists() => {
                let (name, patch) = (meta::name(chunk), json!({"spec": chunk["spec"]}));
                client
                    .patch(
                        &PAYLOADS,
                        Some(NAMESPACE),
                        name,
                        None,
                        k8s_client::Patch::Merge,
                        &patch,
                    )
                    .await
            }
            created => created,
        }
    }

    /// Renders the Bases whose payloads are missing or were edited, and deletes the unused Payloads.
    pub(super) async fn sweep_payloads(&self) -> Outcome {
        let mut writes = self.payloads.writes.lock().await;
        self.complete_rows();
        let referenced = self.indexes().referenced_payloads();
        writes.retain(|_, version| !self.payload_cache().has_observed(*version));
        self.payload_indexes
            .retain(|it| referenced.contains_key(it) || writes.contains_key(&payloads::name(it, 0)));
        self.repair_payloads(&referenced);
        let (chunks, now) = (self.payload_cache().list(), self.payloads.started.elapsed());
        let plan = self.payloads.usage.locked().plan(&chunks, &referenced, now);
        if plan.has_writes() {
            writes.clear();
        }
        let subject = json!({"kind": PAYLOADS.kind, "metadata": {"namespace": NAMESPACE}});
        self.execute(&subject, reasons::FAILED_SYNCED, plan).await
    }

    /// Reads the Descriptions again whose index has appeared, so that its payloads count as referenced.
    fn complete_rows(&self) {
        let mut rows = self.indexes().descriptions.find(&IndexKey::HasPayloads);
        rows.retain(|it| it.is_partial());
        for row in rows {
            if let Some(description) = self
                .description_of(&row)
                .filter(|it| fleet_api::index::reference(it).is_none())
            {
                self.indexes()
                    .descriptions
                    .refresh(&ObjectKey::from_object(&description));
                self.enqueue_subscription(&description, Job::Status);
                if let Some(name) = base::base_name(&row.name) {
                    self.queue.add(Job::Base(ObjectKey::new(&*row.namespace, name)));
                }
            }
        }
    }

    fn repair_payloads(&self, referenced: &BTreeMap<Digest, u64>) {
        let edited = std::mem::take(&mut *self.payloads.damaged.locked());
        let is_missing = |name: String| self.payload_cache().get(Some(NAMESPACE), &name).is_none();
        let is_damaged = |(digest, size): &(&Digest, &u64)| {
            edited.contains(digest)
                || (0..payloads::count(**size)).any(|it| is_missing(payloads::name(digest, it)))
        };
        let damaged = BTreeSet::from_iter(referenced.iter().filter(is_damaged).map(|it| it.0));
        if damaged.is_empty() {
            return;
        }
        for row in self.indexes().descriptions.find(&IndexKey::HasPayloads) {
            if let Some(name) =
                base::base_name(&row.name).filter(|_| row.payloads().any(|it| damaged.contains(it)))
            {
                let key = ObjectKey::new(&*row.namespace, name);
                self.queue.add(Job::Base(key.clone()));
                self.queue.add(Job::RestorePayloads(key));
            }
        }
    }

    /// Stores a Description's missing Payloads, whatever holds its Base.
    pub(super) async fn restore_payloads(&self, key: &ObjectKey) -> Outcome {
        let base = self.shared.cache(&apps::BASES).get_key(key);
        let Some((subscription, base)) = base.and_then(|it| Some((self.subscription_of(&it)?, it))) else {
            return Outcome::Done;
        };
        self.load_values(&subscription).await;
        let templates = self
            .indexes()
            .templates_for(&subscription, Feed::all_from_spec(&base));
        let source = self.base_source(&base, Some(&subscription));
        let rendered = source.templates(&templates);
        let effective = self.effective_overrides(&base, &subscription, &rendered, source.version());
        let mut plan = self.with_current_replicas(&base, &subscription, &rendered, &effective, |view| {
            restore::plan(view, &rendered, &|name, digest| self.claim_payload(name, digest))
        });
        for index in self
            .stored_descriptions_of(&base)
            .iter()
            .filter_map(|it| self.payload_indexes.of(it))
        {
            for object in payloads::chunks(&index.digest, &index.json) {
                plan.push(Action::Create {
                    resource: PAYLOADS,
                    object,
                });
            }
        }
        match self.store_payloads(&mut plan).await {
            Ok(()) => Outcome::Done,
            Err(error) => self
                .shared
                .report_failure(&base, reasons::FAILED_SYNCING_DESCRIPTION, &error),
        }
    }
}
