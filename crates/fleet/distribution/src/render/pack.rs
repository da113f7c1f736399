//! Encodes objects for a Description's `spec.raw`: inline, as references to payloads that all clusters share, or, for
//! Secrets, encrypted to their recipient.
//!
//! An object that makes a Description too large for the hub is left out or keeps its previous content, so that the
//! other objects are still delivered.
//!
//! Only agents that advertise support get references or sealed objects; all others get every object inline. An
//! unchanged entry is reused, so that planning again yields no writes.

use std::collections::BTreeMap;

use fleet_api::apps::Description;
use fleet_api::chart_values::{self, SealedValues};
use fleet_api::clusters::ManagedCluster;
use fleet_api::entry::{self, Digest, Entry, Reference, Sealed};
use fleet_api::{apps, payloads, secret};
use machinery::{meta, resource};
use serde_json::{Value, json};

use crate::action::{Action, Plan};
use crate::feed::Feed;
use crate::sync;

/// Objects larger than this are stored as payloads.
const LARGE_OBJECT_BYTES: usize = 32 << 10;
/// While a Description's entries exceed this size, smaller objects are stored as payloads too, largest first.
const MAX_INLINE_BYTES: usize = 1 << 20;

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

/// The dependencies of packing.
#[derive(Clone, Copy, Default)]
pub struct Packing<'a> {
    /// Returns whether a payload chunk with this name is stored. If `None`, payloads cannot be stored and only existing
    /// references are reused.
    pub stored: Option<&'a dyn Fn(&str) -> bool>,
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

fn length(entry: &Value) -> usize {
    entry.as_str().map_or(0, str::len)
}

/// An object to deliver.
pub(crate) struct Item {
    pub(crate) object: Value,
    /// Whether the controllers read the object's content, such as its replicas, so that it cannot be a reference.
    pub(crate) must_inline: bool,
}

/// The entries of a Description.
#[derive(Debug, Default)]
pub(crate) struct Packed {
    /// `spec.raw`.
    pub(crate) raw: Vec<Value>,
    /// The payload chunks that must be stored first.
    pub(crate) chunks: Vec<Value>,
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

/// Returns whether a cluster's agent supports payload references.
pub fn supports_references(cluster: &Value) -> bool {
    ManagedCluster::view(cluster).has_feature(entry::PAYLOAD_REFERENCES)
}

/// Returns whether an object must be encrypted.
fn is_secret(object: &Value) -> bool {
    let group = resource::split_api_version(meta::api_version(object)).0;
    group.is_empty() && meta::kind(object) == "Secret"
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

/// Returns the entry with a Secret encrypted to one recipient, reusing the existing entry if it still matches.
fn sealed(
    object: &Value,
    text: &str,
    key: &str,
    current: &[Value],
    seal: &dyn Seal,
) -> Result<Value, PackError> {
    let feed = Feed::from_object(object);
    let existing = current.iter().find(|raw| match Entry::read(raw) {
        Ok(Entry::Sealed(sealed)) => sealed.object == feed && seal.matches(&sealed, key, text.as_bytes()),
        Ok(Entry::Object(_) | Entry::Reference(_)) | Err(_) => false,
    });
    if let Some(existing) = existing {
        return Ok(existing.clone());
    }
    match seal.seal(key, &feed, text.as_bytes()) {
        Ok(sealed) => Ok(Entry::Sealed(sealed).to_raw()),
        Err(reason) => Err(PackError { object: feed, reason }),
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
    let is_supported = cluster.is_some_and(|it| {
        sync::deployer_of(it) == sync::Deployer::Hub
            || ManagedCluster::view(it).has_feature(chart_values::FEATURE)
    });
    let key = recipient(cluster, seal).map_err(refuse)?.filter(|_| is_supported);
    let key = key.ok_or_else(|| refuse("its agent does not support values from a Secret; upgrade it"))?;
    let metadata = json!({"namespace": chart.namespace, "name": chart.name});
    let object =
        json!({"apiVersion": chart.api_version, "kind": chart.kind, "metadata": metadata, "values": values});
    let current = current
        .into_iter()
        .flat_map(raw_entries)
        .filter_map(|it| Some(SealedValues::read(it)?.sealed));
    sealed(&object, &object.to_string(), &key, &Vec::from_iter(current), seal)
}

/// Packs objects for a cluster. `current` is the existing Description.
pub(crate) fn pack(
    items: Vec<Item>,
    cluster: Option<&Value>,
    current: Option<&Value>,
    packing: &Packing<'_>,
) -> Result<Packed, PackError> {
    let mut packed = Packed::default();
    let supports_references = cluster.is_some_and(supports_references);
    let referenced: Vec<Digest> = current.into_iter().flat_map(entry::digests).collect();
    let mut texts: Vec<String> = Vec::new();
    let mut raw: Vec<Value> = Vec::new();
    let recipient = packing.seal.map(|seal| (seal, recipient(cluster, seal)));
    for Item { object, .. } in &items {
        let text = object.to_string();
        let inline = || json!(secret::encode(&text));
        raw.push(match &recipient {
            Some((seal, key)) if is_secret(object) => match key {
                Ok(Some(key)) => sealed(object, &text, key, current.map_or(&[], raw_entries), *seal)?,
                Ok(None) => inline(),
                Err(reason) => {
                    let (object, reason) = (Feed::from_object(object), (*reason).to_owned());
                    return Err(PackError { object, reason });
                }
            },
            Some(_) | None => inline(),
        });
        texts.push(text);
    }
    let mut total: usize = raw.iter().map(length).sum();
    // Largest first, with ties in their original order.
    let mut order: Vec<usize> = (0..items.len()).collect();
    order.sort_by_key(|index| std::cmp::Reverse(texts[*index].len()));
    for index in order {
        let (item, text) = (&items[index], &texts[index]);
        let is_large = text.len() > LARGE_OBJECT_BYTES || total > MAX_INLINE_BYTES;
        // A Secret never goes into a payload, because payloads are shared between clusters.
        if !supports_references || item.must_inline || is_secret(&item.object) || !is_large {
            continue;
        }
        let digest = Digest::from_bytes(text.as_bytes());
        let reference = Entry::Reference(Reference {
            digest: digest.clone(),
            size: text.len() as u64,
            object: Feed::from_object(&item.object),
        })
        .to_raw();
        if length(&reference) >= length(&raw[index]) {
            continue;
        }
        match packing.stored {
            Some(is_stored) => {
                let count = payloads::count(text.len() as u64);
                if !(0..count).all(|chunk| is_stored(&payloads::name(&digest, chunk))) {
                    let missing = payloads::chunks(&digest, text.as_bytes()).into_iter();
                    let missing = missing.filter(|it| !is_stored(meta::name(it)));
                    packed.chunks.extend(missing);
                }
            }
            None if referenced.contains(&digest) => {}
            None => continue,
        }
        total -= length(&raw[index]) - length(&reference);
        raw[index] = reference;
    }
    if let Some(rejected_size) = packing
        .rejected_size
        .filter(|rejected_size| total >= *rejected_size)
    {
        packed.too_large = shrink_to_fit(&mut raw, &items, current, rejected_size);
    }
    packed.raw = raw;
    Ok(packed)
}

/// Omits the largest entries until the rest is below the rejected size. An object that the cluster already has keeps
/// its previous entry.
fn shrink_to_fit(
    raw: &mut Vec<Value>,
    items: &[Item],
    current: Option<&Value>,
    rejected_size: usize,
) -> Vec<TooLarge> {
    let old: BTreeMap<Feed, &Value> = current
        .into_iter()
        .flat_map(raw_entries)
        .filter_map(|raw| Some((Entry::read(raw).ok()?.feed(), raw)))
        .collect();
    let mut total: usize = raw.iter().map(length).sum();
    let mut order: Vec<usize> = (0..raw.len()).collect();
    order.sort_by_key(|index| std::cmp::Reverse(length(&raw[*index])));
    let mut too_large = Vec::new();
    for index in order {
        let object = Feed::from_object(&items[index].object);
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
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn config_map(name: &str, bytes: usize) -> Item {
        Item {
            object: json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": name},
                "data": {"x": "y".repeat(bytes)}}),
            must_inline: false,
        }
    }

    fn supporting_cluster() -> Value {
        json!({"status": {"features": ["payload-references"]}})
    }

    /// Returns `O` for each inline object, `R` for each reference and `S` for each sealed object.
    fn shape(packed: &Packed) -> String {
        let letter = |raw: &Value| match Entry::read(raw).unwrap() {
            Entry::Object(_) => 'O',
            Entry::Reference(_) => 'R',
            Entry::Sealed(_) => 'S',
        };
        packed.raw.iter().map(letter).collect()
    }

    fn none(_: &str) -> bool {
        false
    }

    fn storing() -> Packing<'static> {
        Packing {
            stored: Some(&none),
            seal: None,
            rejected_size: None,
        }
    }

    /// A fake whose ciphertext is the number of times that it has sealed.
    #[derive(Default)]
    struct CountingSeal(std::cell::Cell<u8>);

    impl Seal for CountingSeal {
        fn hub_key(&self) -> String {
            "parent".to_owned()
        }

        fn seal(&self, key: &str, object: &Feed, json: &[u8]) -> Result<Sealed, String> {
            if key == "bad" {
                return Err("it is no key".to_owned());
            }
            self.0.set(self.0.get() + 1);
            Ok(Sealed {
                object: object.clone(),
                key: key.to_owned(),
                fingerprint: String::from_utf8(json.to_vec()).unwrap(),
                enc: vec![1],
                ciphertext: vec![self.0.get()],
            })
        }

        fn matches(&self, sealed: &Sealed, key: &str, json: &[u8]) -> bool {
            sealed.key == key && sealed.fingerprint.as_bytes() == json
        }
    }

    fn secret(value: &str) -> Item {
        Item {
            object: json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "shop", "name": "s"},
                "stringData": {"a": value}}),
            must_inline: false,
        }
    }

    /// Returns the first entry's recipient and sequence number, or `clear` if it is inline.
    fn seal_of(packed: &Packed) -> String {
        match Entry::read(&packed.raw[0]).unwrap() {
            Entry::Sealed(sealed) => format!("{} {}", sealed.key, sealed.ciphertext[0]),
            Entry::Object(_) => "clear".to_owned(),
            Entry::Reference(_) => "reference".to_owned(),
        }
    }

    #[test]
    fn encrypts_secrets_to_the_deployer() {
        let counting = CountingSeal::default();
        let packing = Packing {
            stored: Some(&none),
            seal: Some(&counting),
            rejected_size: None,
        };
        let cluster = |key: &str, mode: &str| {
            json!({"spec": {"syncMode": mode}, "status": {"encryptionKey": key, "appPusher": true,
                "features": ["payload-references"], "lastObservedTime": "2026-01-01T00:00:00Z"}})
        };
        let large = || secret(&"x".repeat(100_000));
        for (case, item, cluster, expected) in [
            ("pull mode", secret("1"), cluster("agent", "Pull"), "agent 1"),
            ("push mode", secret("1"), cluster("agent", "Push"), "parent 2"),
            ("large Secret", large(), cluster("agent", "Pull"), "agent 3"),
            (
                "an agent without a key",
                secret("1"),
                cluster("", "Push"),
                "clear",
            ),
            ("large, no key", large(), cluster("", "Pull"), "clear"),
            (
                "a third-party agent",
                secret("1"),
                json!({"status": {"lastObservedTime": "2026-01-01T00:00:00Z"}}),
                "clear",
            ),
            (
                "not a Secret",
                config_map("a", 10),
                cluster("agent", "Pull"),
                "clear",
            ),
        ] {
            let packed = pack(vec![item], Some(&cluster), None, &packing).unwrap();
            assert_eq!(seal_of(&packed), expected, "{case}");
        }
        for (cluster, expected) in [
            (Some(cluster("bad", "Pull")), "it is no key"),
            (
                Some(json!({"status": {}})),
                "the cluster's agent has not reported yet",
            ),
            (None, "the cluster is not known yet"),
        ] {
            let error = pack(vec![secret("1")], cluster.as_ref(), None, &packing).unwrap_err();
            assert_eq!(
                error.to_string(),
                format!("Secret shop/s cannot be encrypted for its cluster: {expected}")
            );
            let packed = pack(vec![config_map("a", 10)], cluster.as_ref(), None, &packing).unwrap();
            assert_eq!(seal_of(&packed), "clear", "other kinds need no key");
        }
    }

    #[test]
    fn reseals_only_when_content_or_recipient_changes() {
        let counting = CountingSeal::default();
        let packing = Packing {
            stored: None,
            seal: Some(&counting),
            rejected_size: None,
        };
        let mut current = json!({"spec": {"raw": []}});
        for (value, key, expected) in [
            ("1", "a", "a 1"),
            ("1", "a", "a 1"),
            ("2", "a", "a 2"),
            ("2", "b", "b 3"),
            ("2", "b", "b 3"),
        ] {
            let cluster = json!({"status": {"encryptionKey": key}});
            let packed = pack(vec![secret(value)], Some(&cluster), Some(&current), &packing).unwrap();
            assert_eq!(seal_of(&packed), expected);
            current["spec"]["raw"] = json!(packed.raw);
        }
    }

    /// Descriptions can overflow because encrypted objects are never payloads and some agents get every object inline.
    #[test]
    fn an_oversized_object_does_not_block_the_others() {
        let config_maps = |sizes: &[(&str, usize)]| -> Vec<Item> {
            sizes
                .iter()
                .map(|(name, bytes)| config_map(name, *bytes))
                .collect()
        };
        let packing = |rejected_size| Packing {
            rejected_size,
            ..Packing::default()
        };
        let names = |packed: &Packed| -> String {
            let entries = packed.raw.iter().map(|raw| match Entry::read(raw).unwrap() {
                Entry::Object(object) => format!(
                    "{}{}",
                    meta::name(&object),
                    object["data"]["x"].as_str().unwrap().len()
                ),
                Entry::Reference(_) | Entry::Sealed(_) => "?".to_owned(),
            });
            entries.collect::<Vec<_>>().join(" ")
        };
        let before = pack(config_maps(&[("a", 10), ("b", 5)]), None, None, &packing(None)).unwrap();
        let current = json!({"spec": {"raw": before.raw}});
        for (case, current, rejected_size, sizes, expected, too_large) in [
            (
                "no size was rejected",
                None,
                None,
                &[("a", 10), ("b", 9_000)][..],
                "a10 b9000",
                0,
            ),
            (
                "below the rejected size",
                None,
                Some(20_000),
                &[("a", 10), ("b", 9_000)],
                "a10 b9000",
                0,
            ),
            (
                "the largest is left out",
                None,
                Some(9_000),
                &[("b", 9_000), ("a", 10)],
                "a10",
                1,
            ),
            (
                "the previous entry is kept",
                Some(&current),
                Some(9_000),
                &[("a", 11), ("b", 9_000)],
                "a11 b5",
                1,
            ),
            (
                "the two largest are left out",
                None,
                Some(9_000),
                &[("a", 10), ("b", 9_000), ("c", 8_000)],
                "a10",
                2,
            ),
        ] {
            let packed = pack(config_maps(sizes), None, current, &packing(rejected_size)).unwrap();
            assert_eq!(
                (&*names(&packed), packed.too_large.len()),
                (expected, too_large),
                "{case}"
            );
            let again = json!({"spec": {"raw": packed.raw.clone()}});
            let again = pack(config_maps(sizes), None, Some(&again), &packing(rejected_size)).unwrap();
            assert_eq!(again.raw, packed.raw, "{case}: not idempotent");
        }
        let packed = pack(config_maps(&[("b", 9_000)]), None, None, &packing(Some(9_000))).unwrap();
        let reason = packed.too_large[0].to_string();
        assert!(
            reason.starts_with("ConfigMap shop/b is too large") && reason.contains("9000"),
            "{reason}"
        );
    }

    #[test]
    fn references_large_objects_if_the_agent_supports_it() {
        let storing = storing();
        let workload = Item {
            must_inline: true,
            ..config_map("read", 100_000)
        };
        for (case, items, cluster, packing, expected, chunks) in [
            (
                "small",
                vec![config_map("a", 10)],
                Some(supporting_cluster()),
                &storing,
                "O",
                0,
            ),
            (
                "large",
                vec![config_map("a", 10), config_map("b", 40_000)],
                Some(supporting_cluster()),
                &storing,
                "OR",
                1,
            ),
            (
                "two chunks",
                vec![config_map("a", 1_000_000)],
                Some(supporting_cluster()),
                &storing,
                "R",
                2,
            ),
            (
                "a third-party agent",
                vec![config_map("a", 40_000)],
                Some(json!({"status": {}})),
                &storing,
                "O",
                0,
            ),
            (
                "no cluster",
                vec![config_map("a", 40_000)],
                None,
                &storing,
                "O",
                0,
            ),
            (
                "must be inline",
                vec![workload],
                Some(supporting_cluster()),
                &storing,
                "O",
                0,
            ),
            (
                "no payload store",
                vec![config_map("a", 40_000)],
                Some(supporting_cluster()),
                &Packing::default(),
                "O",
                0,
            ),
        ] {
            let packed = pack(items, cluster.as_ref(), None, packing).unwrap();
            assert_eq!(
                (shape(&packed).as_str(), packed.chunks.len()),
                (expected, chunks),
                "{case}"
            );
        }
    }

    #[test]
    fn references_small_objects_in_a_full_description() {
        let items: Vec<Item> = (0..100)
            .map(|index| config_map(&format!("m-{index}"), 20_000))
            .collect();
        let storing = storing();
        let packed = pack(items, Some(&supporting_cluster()), None, &storing).unwrap();
        let size: usize = packed.raw.iter().map(|raw| raw.as_str().unwrap().len()).sum();
        assert!(size <= MAX_INLINE_BYTES, "{size}");
        let shape = shape(&packed);
        assert!(shape.contains('R') && shape.contains('O'), "{shape}");
    }

    #[test]
    fn stores_only_missing_chunks_and_keeps_references() {
        let objects = || vec![config_map("a", 1_000_000)];
        let storing = storing();
        let first = pack(objects(), Some(&supporting_cluster()), None, &storing).unwrap();
        let names: BTreeSet<&str> = first.chunks.iter().map(machinery::meta::name).collect();
        let some = |name: &str| names.contains(name) && name.ends_with("-0");
        let again = pack(
            objects(),
            Some(&supporting_cluster()),
            None,
            &Packing {
                stored: Some(&some),
                seal: None,
                rejected_size: None,
            },
        )
        .unwrap();
        assert_eq!((again.raw == first.raw, again.chunks.len()), (true, 1));
        let all = |name: &str| names.contains(name);
        let again = pack(
            objects(),
            Some(&supporting_cluster()),
            None,
            &Packing {
                stored: Some(&all),
                seal: None,
                rejected_size: None,
            },
        )
        .unwrap();
        assert_eq!((again.raw == first.raw, again.chunks.len()), (true, 0));
        // While the stored chunks are unknown, an existing reference is kept.
        let current = json!({"spec": {"raw": first.raw}});
        let again = pack(
            objects(),
            Some(&supporting_cluster()),
            Some(&current),
            &Packing::default(),
        )
        .unwrap();
        assert_eq!((again.raw == first.raw, again.chunks.len()), (true, 0));
        let other = pack(
            vec![config_map("a", 999_999)],
            Some(&supporting_cluster()),
            Some(&current),
            &Packing::default(),
        )
        .unwrap();
        assert_eq!(shape(&other), "O");
    }
}
