//! Encodes objects for a Description's `spec.raw`: inline, as references to payloads that all clusters share, or, for
//! Secrets, encrypted to their recipient.
//!
//! An object that makes a Description too large for the hub is left out or keeps its previous content, so that the
//! other objects are still delivered.
//!
//! Only Tombolo's agents get references or sealed objects; all others get every object inline. An
//! unchanged entry is reused, so that planning again yields no writes. A Description whose objects are inline gets
//! shared payloads with its next edit, so that an upgrade rewrites nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::chart_values::SealedValues;
use fleet_api::clusters::ManagedCluster;
use fleet_api::entry::{self, Digest, Entry, Sealed};
use fleet_api::payloads::Grant;
use fleet_api::{apps, outline, payloads};
use machinery::resource;
use serde_json::{Map, Value, json};

use crate::action::{Action, Plan};
use crate::dividing::moves::REPLICAS_PATH;
use crate::feed::Feed;
use crate::render::object::{RenderCache, RenderedObject};
use crate::render::run::Revision;
use crate::sync;

/// Objects larger than this are stored as payloads.
const LARGE_OBJECT_BYTES: usize = 32 << 10;
/// While a Description's entries exceed this size, smaller objects are stored as payloads too, largest first.
const MAX_INLINE_BYTES: usize = 1 << 20;

/// Shared payloads, and an index, must save this much of a Description, because they cost each agent a request.
pub(super) const MIN_SAVED_BYTES: usize = 4 << 10;

/// Every hub can store a Description whose entries are smaller than this; etcd's limit is 1.5 MiB.
const ALWAYS_STORABLE_BYTES: usize = 1_400_000;

/// Encrypts Secrets.
pub trait Seal {
    /// Returns the hub's own public key, for clusters that the hub pushes to.
    fn hub_key(&self) -> String;

    /// Encrypts an object's JSON to a public key, given in the form in which its owner publishes it.
    ///
    /// # Errors
    /// A human-readable reason why encryption failed.
    fn seal(&self, key: &str, object: &Feed, json: &[u8]) -> Result<Sealed, String>;

    /// Returns whether a sealed object is unmodified and holds this content for this key.
    fn matches(&self, sealed: &Sealed, key: &str, json: &[u8]) -> bool;
}

/// Why an object cannot be encrypted. It is then not delivered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{object} cannot be encrypted for its cluster: {reason}")]
pub struct PackError {
    pub object: Feed,
    pub reason: String,
}

/// Returns whether the Payload with this name is stored, and its data has this digest.
pub type IsStored<'a> = &'a dyn Fn(&str, &Digest) -> bool;

/// The dependencies of packing.
#[derive(Clone, Copy, Default)]
pub struct Packing<'a> {
    /// If `None`, payloads cannot be stored and only existing references are reused.
    pub stored: Option<IsStored<'a>>,
    /// Whether objects of any size may be payloads, listed in an [index](fleet_api::index). A preview needs their content.
    pub shares_payloads: bool,
    /// Returns whether the controllers read more of an object than its outline, so that it must be inline.
    pub is_read: Option<&'a dyn Fn(&Feed) -> bool>,
    pub cache: Option<&'a RenderCache>,
    /// Returns the revision that is being rendered. It is called only for a Description whose Jobs depend on that.
    pub revision: Option<&'a dyn Fn() -> Revision>,
    /// Encrypts Secrets. If `None`, the result must not be delivered.
    pub seal: Option<&'a dyn Seal>,
    /// The size in bytes of the entries of a Description that the hub rejected as too large.
    pub rejected_size: Option<usize>,
}

/// Returns the size of the largest Description that a plan writes, if the hub might reject it as too large.
pub fn oversize_candidate(plan: &Plan) -> Option<usize> {
    let written = plan.actions.iter().filter_map(|action| match action {
        Action::Create { resource, object } | Action::Apply { resource, object } => Some((resource, object)),
        Action::Patch { resource, patch, .. } => Some((resource, patch)),
        Action::Delete { .. } | Action::Event { .. } => None,
    });
    let descriptions = written.filter(|(resource, _)| **resource == apps::DESCRIPTIONS);
    let sizes =
        descriptions.map(|(_, object)| Description::view(object).spec().raw().iter().map(length).sum());
    sizes.max().filter(|size| *size > ALWAYS_STORABLE_BYTES)
}

pub(super) fn length(entry: &Value) -> usize {
    entry.as_str().map_or(0, str::len)
}

/// An object to deliver.
pub(crate) struct Item<'a> {
    pub(crate) object: Arc<RenderedObject>,
    /// The path of its replicas, if they are divided.
    pub(crate) divided: Option<&'a str>,
}

impl Item<'_> {
    /// Returns whether a reference without an outline may stand for it.
    fn is_opaque(&self) -> bool {
        !self.object.is_workload && self.divided.is_none()
    }

    /// Returns whether a reference with an outline may. Agents merge Namespaces without fetching them.
    fn is_outlined(&self) -> bool {
        let feed = &self.object.feed;
        if outline::covers_workload(feed) {
            return self.divided.is_none_or(|path| path == REPLICAS_PATH);
        }
        self.is_opaque() && !self.object.is_divisible && feed.kind != "Namespace"
    }
}

/// The entries of a Description.
#[derive(Debug, Default)]
pub(crate) struct Packed {
    /// `spec.raw`.
    pub(crate) raw: Vec<Value>,
    /// The indexed form of `raw`, if it has changed and is to be stored so.
    pub(crate) indexed: Option<Vec<Value>>,
    /// The payload chunks that must be stored first.
    pub(crate) chunks: Vec<Value>,
    /// What the Base must record first.
    pub(crate) grant: Option<Grant>,
    /// The objects that do not fit.
    pub(crate) too_large: Vec<TooLarge>,
}

/// An object whose current content is too large to deliver.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{object} is too large: it takes {size} bytes of a Description, and the hub can only store Descriptions \
     below {rejected_size} bytes; make it smaller, or give it its own Subscription"
)]
pub(crate) struct TooLarge {
    object: Feed,
    size: usize,
    rejected_size: usize,
}

/// Returns whether an object must be encrypted.
fn is_secret(object: &Feed) -> bool {
    resource::split_api_version(&object.api_version).0.is_empty() && object.kind == "Secret"
}

/// Returns the key that a cluster's Secrets are encrypted to, which belongs to the component that applies them, or
/// `None` if the agent publishes no key. Until the agent has reported, the cluster gets no Secrets.
fn recipient(cluster: Option<&Value>, seal: &dyn Seal) -> Result<Option<String>, &'static str> {
    let cluster = cluster.ok_or("the cluster is not known yet")?;
    let status = ManagedCluster::view(cluster).status();
    if let Some(key) = status.encryption_key().filter(|key| !key.is_empty()) {
        return Ok(Some(match sync::deployer_of(cluster) {
            sync::Deployer::Hub => seal.hub_key(),
            sync::Deployer::Agent | sync::Deployer::Blocked(_) => key.to_owned(),
        }));
    }
    if status.last_observed_time().is_none() {
        return Err("the cluster's agent has not reported yet");
    }
    Ok(None)
}

/// Encrypted objects, each with its entry.
type SealedEntries<'a> = BTreeMap<Feed, (Sealed, &'a Value)>;

fn sealed_entries(raw: &[Value]) -> SealedEntries<'_> {
    let read = |raw| match Entry::read(raw) {
        Ok(Entry::Sealed(sealed)) => Some((sealed.object.clone(), (sealed, raw))),
        Ok(Entry::Object(_) | Entry::Reference(_)) | Err(_) => None,
    };
    raw.iter()
        .filter(|it| entry::is_sealed(it))
        .filter_map(read)
        .collect()
}

/// Returns the entry with a Secret encrypted to one recipient, reusing the existing entry if it still matches.
fn sealed(
    feed: &Feed,
    text: &str,
    key: &str,
    current: &SealedEntries<'_>,
    seal: &dyn Seal,
) -> Result<Value, PackError> {
    if let Some((_, raw)) = current
        .get(feed)
        .filter(|it| seal.matches(&it.0, key, text.as_bytes()))
    {
        return Ok(Value::clone(raw));
    }
    match seal.seal(key, feed, text.as_bytes()) {
        Ok(sealed) => Ok(Entry::Sealed(sealed).to_raw()),
        Err(reason) => Err(PackError {
            object: feed.clone(),
            reason,
        }),
    }
}

/// Returns the entry of a Secret for a cluster. `current` are the entries that it has.
pub(super) fn seal_secret(
    secret: &Value,
    cluster: Option<&Value>,
    current: &[Value],
    seal: &dyn Seal,
) -> Result<Value, PackError> {
    let object = Feed::from_object(secret);
    match recipient(cluster, seal) {
        Ok(Some(key)) => sealed(&object, &secret.to_string(), &key, &sealed_entries(current), seal),
        Ok(None) => Ok(Entry::Object(secret.clone()).to_raw()),
        Err(reason) => Err(PackError {
            object,
            reason: reason.to_owned(),
        }),
    }
}

/// Encrypts a chart's values for a cluster. `current` is the existing Description.
pub(crate) fn seal_values(
    chart: &Feed,
    values: &Value,
    cluster: Option<&Value>,
    current: Option<&Value>,
    packing: &Packing<'_>,
) -> Result<Value, PackError> {
    let Some(seal) = packing.seal else {
        return Ok(Value::Null);
    };
    let refuse = |reason: &str| PackError {
        object: chart.clone(),
        reason: reason.to_owned(),
    };
    let is_supported = cluster.is_some_and(sync::deploys_extensions);
    let key = recipient(cluster, seal).map_err(refuse)?.filter(|_| is_supported);
    let key = key.ok_or_else(|| refuse("its agent does not support values from a Secret; upgrade it"))?;
    let metadata = json!({"namespace": chart.namespace, "name": chart.name});
    let object =
        json!({"apiVersion": chart.api_version, "kind": chart.kind, "metadata": metadata, "values": values});
    let current = current
        .into_iter()
        .flat_map(raw_entries)
        .filter_map(|it| Some(SealedValues::read(it)?.sealed));
    sealed(
        chart,
        &object.to_string(),
        &key,
        &sealed_entries(&Vec::from_iter(current)),
        seal,
    )
}

/// Packs objects for a cluster. `current` is the existing Description.
pub(crate) fn pack(
    items: &[Item<'_>],
    base: &Value,
    cluster: Option<&Value>,
    current: Option<&Value>,
    packing: &Packing<'_>,
) -> Result<Packed, PackError> {
    let references = cluster.is_some_and(|it| ManagedCluster::view(it).has_extensions());
    let current_raw = current.map_or(&[][..], raw_entries);
    let packer = Packer {
        items,
        secrets: seal_secrets(items, cluster, current_raw, packing)?,
        packing,
        references,
        existing: (packing.stored.is_none()).then(|| {
            current
                .into_iter()
                .flat_map(entry::references)
                .map(|it| it.digest)
                .collect()
        }),
    };
    let saved = items.iter().filter(|it| packer.is_shared(it));
    let saved: usize = saved
        .map(|it| it.object.inline_length() - length(&it.object.reference))
        .sum();
    let shares = packing.shares_payloads && saved >= MIN_SAVED_BYTES;
    let mut raw = packer.entries(shares);
    // Only shared payloads stand for workloads. Seeing one saves encoding every object.
    let was_shared = items
        .iter()
        .zip(current_raw)
        .any(|(item, old)| !item.is_opaque() && entry::is_reference(old));
    if shares
        && current.is_some()
        && !was_shared
        && raw != current_raw
        && packer.entries(false) == current_raw
    {
        raw = current_raw.to_vec();
    }
    let mut packed = Packed::default();
    let referenced = items.iter().zip(&raw).filter(|it| entry::is_reference(it.1));
    let referenced = Vec::from_iter(referenced.map(|it| &*it.0.object));
    if let Some(is_stored) = packing.stored {
        packed
            .chunks
            .extend(referenced.iter().flat_map(|it| missing_chunks(it, is_stored)));
    }
    packed.grant = Grant::new(referenced.iter().map(|it| &it.digest));
    let total: usize = raw.iter().map(length).sum();
    if let Some(rejected_size) = packing.rejected_size.filter(|it| total >= *it) {
        // The member may have written the references that the Description has now.
        let is_granted = current
            .and_then(Grant::for_description)
            .is_some_and(|it| it.is_recorded_on(base));
        packed.too_large = shrink_to_fit(&mut raw, items, current, rejected_size, is_granted);
        packed.grant = Grant::for_description(&json!({"spec": {"raw": raw}}));
    } else if raw != current_raw
        && packing.shares_payloads
        && let Some((indexed, chunks)) = super::index::pack(items, &raw, packing)
    {
        packed.chunks.extend(chunks);
        if indexed == current_raw {
            // The Description could not be expanded, and lacks only the Payload of its index.
            raw = indexed;
        } else {
            packed.indexed = Some(indexed);
        }
    }
    packed.raw = raw;
    Ok(packed)
}

/// Returns the Payloads of an object that are not stored intact.
pub(super) fn missing_chunks(object: &RenderedObject, is_stored: IsStored<'_>) -> Vec<Value> {
    let is_missing = Vec::from_iter(
        object
            .chunks
            .iter()
            .map(|(name, digest)| !is_stored(name, digest)),
    );
    if !is_missing.contains(&true) {
        return Vec::new();
    }
    let chunks = payloads::chunks(&object.digest, object.json.as_bytes()).into_iter();
    chunks.zip(is_missing).filter(|it| it.1).map(|it| it.0).collect()
}

/// Returns the sealed entry of each item that is a Secret, if the cluster has a key.
fn seal_secrets(
    items: &[Item<'_>],
    cluster: Option<&Value>,
    current: &[Value],
    packing: &Packing<'_>,
) -> Result<Vec<Option<Value>>, PackError> {
    let recipient = packing.seal.map(|seal| (seal, recipient(cluster, seal)));
    let current = sealed_entries(current);
    let seal = |Item { object, .. }: &Item<'_>| match recipient.as_ref().filter(|_| is_secret(&object.feed)) {
        Some((seal, Ok(Some(key)))) => sealed(&object.feed, &object.json, key, &current, *seal).map(Some),
        Some((_, Err(reason))) => Err(PackError {
            object: object.feed.clone(),
            reason: (*reason).to_owned(),
        }),
        Some((_, Ok(None))) | None => Ok(None),
    };
    items.iter().map(seal).collect()
}

/// Chooses the form of each entry.
struct Packer<'a> {
    items: &'a [Item<'a>],
    /// For each item, its sealed entry.
    secrets: Vec<Option<Value>>,
    packing: &'a Packing<'a>,
    /// Whether the agent supports references.
    references: bool,
    /// The payloads that may be referenced, if no others can be stored.
    existing: Option<BTreeSet<Digest>>,
}

impl Packer<'_> {
    /// A Secret never goes into a payload, because payloads are shared between clusters.
    fn may_reference(&self, object: &RenderedObject) -> bool {
        self.references
            && !is_secret(&object.feed)
            && self
                .existing
                .as_ref()
                .is_none_or(|it| it.contains(&object.digest))
            && !self.packing.is_read.is_some_and(|is_read| is_read(&object.feed))
    }

    fn is_shared(&self, item: &Item<'_>) -> bool {
        let object = &item.object;
        item.is_outlined() && length(&object.reference) < object.inline_length() && self.may_reference(object)
    }

    /// Returns `spec.raw`. Unless it `shares` payloads, only large objects are references.
    fn entries(&self, shares: bool) -> Vec<Value> {
        let (items, mut raw) = (self.items, self.secrets.clone());
        for (raw, item) in raw
            .iter_mut()
            .zip(items)
            .filter(|it| shares && self.is_shared(it.1))
        {
            *raw = Some(item.object.reference.clone());
        }
        let lengths = raw.iter().zip(items);
        let mut total: usize = lengths
            .map(|(raw, item)| raw.as_ref().map_or(item.object.inline_length(), length))
            .sum();
        // Largest first, with ties in their original order.
        let mut order =
            Vec::from_iter((0..items.len()).filter(|it| raw[*it].is_none() && items[*it].is_opaque()));
        order.sort_by_key(|index| std::cmp::Reverse(items[*index].object.json.len()));
        for index in order {
            let object = &items[index].object;
            if (object.json.len() > LARGE_OBJECT_BYTES || total > MAX_INLINE_BYTES)
                && self.may_reference(object)
            {
                let reference = object.reference_with(Map::new());
                if length(&reference) < object.inline_length() {
                    total -= object.inline_length() - length(&reference);
                    raw[index] = Some(reference);
                }
            }
        }
        let entries = raw.into_iter().zip(items);
        entries
            .map(|(raw, item)| raw.unwrap_or_else(|| item.object.inline()))
            .collect()
    }
}

/// Omits the largest entries until the rest is below the rejected size. An object that the cluster already has keeps
/// its previous entry.
fn shrink_to_fit(
    raw: &mut Vec<Value>,
    items: &[Item<'_>],
    current: Option<&Value>,
    rejected_size: usize,
    may_keep_references: bool,
) -> Vec<TooLarge> {
    let old: BTreeMap<Feed, &Value> = current
        .into_iter()
        .flat_map(raw_entries)
        .filter(|raw| may_keep_references || !entry::is_reference(raw))
        .filter_map(|raw| Some((Entry::read(raw).ok()?.feed(), raw)))
        .collect();
    let mut total: usize = raw.iter().map(length).sum();
    let mut order: Vec<usize> = (0..raw.len()).collect();
    order.sort_by_key(|index| std::cmp::Reverse(length(&raw[*index])));
    let mut too_large = Vec::new();
    for index in order {
        let object = items[index].object.feed.clone();
        let (size, old) = (length(&raw[index]), old.get(&object).copied().cloned());
        let kept = old.as_ref().map_or(0, length);
        if total >= rejected_size && kept < size {
            total -= size - kept;
            raw[index] = old.unwrap_or_default();
            too_large.push(TooLarge {
                object,
                size,
                rejected_size,
            });
        }
    }
    raw.retain(|entry| !entry.is_null());
    too_large
}

fn raw_entries(description: &Value) -> &[Value] {
    fleet_api::apps::Description::view(description)
        .spec()
        .raw()
        .as_slice()
}

#[cfg(test)]
#[path = "pack_tests.rs"]
mod tests;
