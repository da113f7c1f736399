//! Reads payloads from the hub's Payload objects, for one cluster at a time.

use std::sync::{Arc, Mutex};

use clock::{LruCache, MutexExt as _};
use distribution::render::base::base_name;
use fleet_api::apps::{BASES, DESCRIPTIONS, Description};
use fleet_api::entry::{self, Digest, Reference};
use fleet_api::index::{self, Index};
use fleet_api::payloads::{self, Grant, NAMESPACE, PAYLOADS};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use k8s_client::{Client, ObjectKey};
use runtime::Chain;
use serde_json::{Value, json};

use super::{Fetched, MAX_PAYLOAD_BYTES, Source};

/// The capacity of a [`Store`]'s cache.
const CACHE_BYTES: usize = 32 << 20;
/// About how much memory a [`Reference`] takes.
const REFERENCE_BYTES: usize = 512;
const CONCURRENCY: usize = 8;

/// Why a payload cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Request(#[from] k8s_client::Error),
    /// It is missing or was edited. The controllers store it again.
    #[error("{0}")]
    Damaged(String),
}

/// Reads a payload and verifies it, whoever it was rendered for.
///
/// # Errors
/// See [`ReadError`].
pub async fn read(client: &Client, reference: &Reference) -> Result<Vec<u8>, ReadError> {
    let Reference { digest, size, .. } = reference;
    let mut bytes = Vec::new();
    for index in 0..payloads::count(MAX_PAYLOAD_BYTES.min(*size)) {
        let name = payloads::name(digest, index);
        let chunk = client.get_opt(&PAYLOADS, Some(NAMESPACE), &name).await?;
        let chunk = chunk.ok_or_else(|| ReadError::Damaged(format!("Payload {name} was not found")))?;
        bytes.extend(payloads::data(&chunk).unwrap_or_default());
    }
    if Digest::from_bytes(&bytes) != *digest {
        return Err(ReadError::Damaged(format!(
            "the Payload of {digest} has other content"
        )));
    }
    Ok(bytes)
}

/// The indexes that were read recently.
type Indexes = Mutex<LruCache<Digest, Arc<Index>>>;

/// Converts a Description to the plain form, and returns the reference to the index that it had.
async fn expand(
    client: &Client,
    known: &Indexes,
    description: &mut Value,
) -> Result<Option<Reference>, ReadError> {
    let Some(reference) = index::reference(description) else {
        return Ok(None);
    };
    let cached = known.locked().get(&reference.digest);
    let index = if let Some(index) = cached {
        index
    } else {
        let index = Index::parse(&read(client, &reference).await?).map(Arc::new);
        let index =
            index.ok_or_else(|| ReadError::Damaged(format!("{} is not an index", reference.digest)))?;
        known
            .locked()
            .insert(reference.digest.clone(), Arc::clone(&index), 3 * index.json.len());
        index
    };
    index.expand(description);
    Ok(Some(reference))
}

/// Converts Descriptions to the plain form, with the client's permission to get Payloads.
///
/// # Errors
/// If an index cannot be read. After a damaged one, the others are still expanded.
pub async fn expand_all(client: &Client, descriptions: &mut [Value]) -> Result<(), ReadError> {
    let (known, mut result) = (Mutex::new(LruCache::new(CACHE_BYTES)), Ok(()));
    for description in descriptions {
        match expand(client, &known, description).await {
            Ok(_) => {}
            Err(error @ ReadError::Damaged(_)) => result = Err(error),
            Err(error @ ReadError::Request(_)) => return Err(error),
        }
    }
    result
}

/// A Description's references, and the grant that they need.
type Listed = (Option<Grant>, Arc<[Reference]>);

fn list(expanded: &Value, index: Option<Reference>) -> Listed {
    let references = Vec::from_iter(entry::references(expanded));
    (
        Grant::new(references.iter().map(|it| &it.digest)),
        references.into_iter().chain(index).collect(),
    )
}

/// Gives each cluster the payloads that were rendered for it, from a cache that all share.
#[derive(Debug)]
pub struct Store {
    client: Client,
    /// Converts a payload into the form in which it is cached and returned.
    encode: fn(Vec<u8>) -> Vec<u8>,
    cache: Mutex<LruCache<Digest, Arc<[u8]>>>,
    indexes: Indexes,
    /// By the digest of the references in an indexed Description, which equal clusters share.
    lists: Mutex<LruCache<Digest, Listed>>,
    /// Held while the cache is filled, because all clusters ask for a new payload at once.
    filling: tokio::sync::Mutex<()>,
}

impl Store {
    pub fn new(client: Client, encode: fn(Vec<u8>) -> Vec<u8>) -> Self {
        Self {
            client,
            encode,
            cache: Mutex::new(LruCache::new(CACHE_BYTES)),
            indexes: Mutex::new(LruCache::new(CACHE_BYTES / 4)),
            lists: Mutex::new(LruCache::new(CACHE_BYTES / 4)),
            filling: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the references of a Description and that of its index, or none unless its Base has their [`Grant`].
    ///
    /// # Errors
    /// If the Description does not exist, or a request fails.
    pub async fn granted(&self, description: &ObjectKey) -> Result<Arc<[Reference]>, k8s_client::Error> {
        let namespace = description.namespace();
        let object = self
            .client
            .get(&DESCRIPTIONS, namespace, &description.name)
            .await?;
        let (grant, references) = match self.references_of(&object).await {
            Ok(listed) => listed,
            Err(ReadError::Damaged(_)) => return Ok(Arc::default()),
            Err(ReadError::Request(error)) => return Err(error),
        };
        let Some((grant, name)) = grant.zip(base_name(&description.name)) else {
            return Ok(Arc::default());
        };
        let metadata_client = self.client.clone().with_metadata_responses();
        let base = metadata_client.get_opt(&BASES, namespace, name).await?;
        Ok(if base.is_some_and(|it| grant.is_recorded_on(&it)) {
            references
        } else {
            Arc::default()
        })
    }

    async fn references_of(&self, description: &Value) -> Result<Listed, ReadError> {
        if index::reference(description).is_none() {
            return Ok(list(description, None));
        }
        // The result is computed from the cache key alone, so no member can influence another's.
        let raw = Description::view(description).spec().raw().iter();
        let mut shared =
            json!({"spec": {"raw": Vec::from_iter(raw.map(|it| entry::is_reference(it).then_some(it)))}});
        let key = Digest::from_bytes(shared.to_string().as_bytes());
        let cached = self.lists.locked().get(&key);
        if let Some(listed) = cached {
            return Ok(listed);
        }
        let index = expand(&self.client, &self.indexes, &mut shared).await?;
        let listed = list(&shared, index);
        self.lists
            .locked()
            .insert(key, listed.clone(), listed.1.len() * REFERENCE_BYTES);
        Ok(listed)
    }

    /// Returns the payloads of [granted](Self::granted) references, in order.
    pub async fn read_all(&self, references: &[&Reference]) -> Vec<Result<Arc<[u8]>, ReadError>> {
        let cached = |it: &&Reference| self.cache.locked().get(&it.digest).map(Ok);
        if let Some(all) = references.iter().map(cached).collect() {
            return all;
        }
        let _filling = self.filling.lock().await;
        let reads = Vec::from_iter(references.iter().map(|it| self.read_one(it)));
        futures::stream::iter(reads).buffered(CONCURRENCY).collect().await
    }

    async fn read_one(&self, reference: &Reference) -> Result<Arc<[u8]>, ReadError> {
        let cached = self.cache.locked().get(&reference.digest);
        if let Some(bytes) = cached {
            return Ok(bytes);
        }
        let bytes = Arc::<[u8]>::from((self.encode)(read(&self.client, reference).await?));
        self.cache
            .locked()
            .insert(reference.digest.clone(), Arc::clone(&bytes), bytes.len());
        Ok(bytes)
    }
}

impl Source for Store {
    fn fetch<'a>(
        &'a self,
        description: &'a ObjectKey,
        references: &'a [&'a Reference],
    ) -> BoxFuture<'a, Result<Fetched, String>> {
        Box::pin(async move {
            let granted = self
                .granted(description)
                .await
                .map_err(|error| Chain(&error).to_string())?;
            let wanted = std::collections::BTreeSet::from_iter(references.iter().map(|it| &it.digest));
            let granted = Vec::from_iter(granted.iter().filter(|it| wanted.contains(&it.digest)));
            let mut found = Vec::new();
            for read in self.read_all(&granted).await {
                match read {
                    Ok(bytes) => found.push(bytes),
                    Err(ReadError::Damaged(_)) => {}
                    Err(ReadError::Request(error)) => return Err(Chain(&error).to_string()),
                }
            }
            Ok(found)
        })
    }
}
