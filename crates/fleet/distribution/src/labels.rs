//! The labels that link the objects of one Subscription, and generated names.

use fleet_api::labels;
use machinery::{ApiResource, meta};
use serde_json::{Map, Value, json};

pub const LABEL_VALUE_LIMIT: usize = 63;
const NAME_LIMIT: usize = 253;
/// The length that a Base's name adds to its Subscription's: a hyphen and a suffix.
const BASE_SUFFIX: usize = 1 + fleet_api::names::SUFFIX_LENGTH;
/// The maximum length that a Description's name adds to its Base's: `-generic`.
const DESCRIPTION_SUFFIX: usize = 8;
/// The characters that Kubernetes uses for generated suffixes.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Returns a Base's name: the Subscription's name and a suffix, short enough to derive Description names from.
pub fn base_name(subscription: &str, suffix: &str) -> String {
    let limit = NAME_LIMIT - BASE_SUFFIX - DESCRIPTION_SUFFIX;
    let mut stem = subscription;
    if stem.len() > limit {
        stem = stem.get(..limit).unwrap_or(stem).trim_end_matches(['-', '.']);
    }
    format!("{stem}-{suffix}")
}

/// Returns a deterministic suffix in Kubernetes' alphabet.
///
/// With a deterministic name, a repeated create cannot produce a duplicate, however stale a cache is.
pub fn suffix(texts: &[&str], salt: u32) -> String {
    let bytes = texts.iter().flat_map(|text| text.bytes().chain([0]));
    let mut hash = clock::fnv1a(bytes.chain(salt.to_le_bytes()));
    let base = ALPHABET.len() as u64;
    (0..fleet_api::names::SUFFIX_LENGTH)
        .map(|_| {
            let digit = usize::try_from(hash % base).expect("a remainder is small");
            hash /= base;
            char::from(ALPHABET[digit])
        })
        .collect()
}

/// Sets a label unless its value is empty or too long.
pub(crate) fn set_if_fits(map: &mut Map<String, Value>, key: &str, value: &str, limit: usize) {
    if !value.is_empty() && value.len() <= limit {
        map.insert(key.to_owned(), json!(value));
    }
}

/// Returns the desired labels that are missing or different on an object, for a merge patch.
pub(crate) fn missing(object: &Value, desired: &Map<String, Value>) -> Map<String, Value> {
    let current = meta::labels(object);
    let differs = |key: &String, value: &Value| current.and_then(|current| current.get(key)) != Some(value);
    let desired = desired.iter().filter(|(key, value)| differs(key, value));
    desired.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns the labels of an object derived from a Base or Description, which identify its owner, cluster and
/// Subscription.
pub(crate) fn inherited(resource: &ApiResource, owner: &Value) -> Map<String, Value> {
    let mut map = Map::from_iter([created_by()]);
    let mut set = |key: &str, value: &str| set_if_fits(&mut map, key, value, LABEL_VALUE_LIMIT);
    set(labels::CONFIG_KIND, &resource.kind);
    set(labels::CONFIG_NAME, meta::name(owner));
    set(labels::CONFIG_NAMESPACE, meta::namespace(owner));
    set(labels::CONFIG_UID, meta::uid(owner));
    for key in [
        labels::CLUSTER_ID,
        labels::CLUSTER_NAME,
        labels::SUBSCRIPTION_NAME,
        labels::SUBSCRIPTION_NAMESPACE,
        labels::SUBSCRIPTION_UID,
        fleet_api::teams::LABEL,
    ] {
        set(key, meta::label(owner, key).unwrap_or_default());
    }
    map
}

/// Returns the `created-by` label of the controllers.
pub(crate) fn created_by() -> (String, Value) {
    (
        labels::CREATED_BY.to_owned(),
        json!(labels::CREATED_BY_CONTROLLERS),
    )
}

/// Returns whether a label key has the form of a UID.
pub(crate) fn is_uid(key: &str) -> bool {
    let parts: Vec<&str> = key.split('-').collect();
    let hex = |part: &&str| part.bytes().all(|byte| byte.is_ascii_hexdigit());
    parts.iter().map(|part| part.len()).eq([8, 4, 4, 4, 12]) && parts.iter().all(hex)
}

/// Returns whether a label records that a Base or Subscription uses the object. The key is checked too, because a
/// template's kind label or a user's label may have the same value.
pub fn is_reference_label(key: &str, value: &Value) -> bool {
    is_uid(key) && (value == "Base" || value == "Subscription")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_names_fit_the_length_limit() {
        assert_eq!(base_name("app", "x7k2p"), "app-x7k2p");
        let long = format!("{}.{}", "a".repeat(238), "b".repeat(14));
        let name = base_name(&long, "x7k2p");
        assert_eq!(name, format!("{}-x7k2p", "a".repeat(238)));
        assert!(name.len() + DESCRIPTION_SUFFIX <= NAME_LIMIT);
    }

    #[test]
    fn suffixes_are_deterministic() {
        assert_eq!(suffix(&["uid", "ns"], 1), "mhhx9");
        assert_ne!(suffix(&["uid", "ns"], 0), suffix(&["uid", "ns"], 1));
        assert_ne!(suffix(&["uid", "ns"], 0), suffix(&["uidn", "s"], 0));
        assert!(suffix(&["a"], 3).bytes().all(|byte| ALPHABET.contains(&byte)));
    }
}
