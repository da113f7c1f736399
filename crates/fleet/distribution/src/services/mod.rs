//! Multi-cluster Services. A member's agent copies the EndpointSlices of an exported Service into its cluster namespace
//! on the hub ([`export`]), where a ServiceImport gathers those of all clusters behind a derived Service ([`import`]).
//!
//! This module has the names that both sides derive and the Kubernetes version that they require.

pub mod backends;
pub mod export;
pub mod import;
pub mod outage;
mod slice;

use fleet_api::labels;
use machinery::meta;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

/// The label that links an EndpointSlice to its Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// On copies on the hub: a message that describes how the Service differs between clusters.
pub const CONFLICT: &str = "services.clusternet.io/conflict";
const DERIVED_PREFIX: &str = "derived-";
/// The number of digest characters in a name.
const DIGEST_LENGTH: usize = 10;
const SERVICE_NAME_LIMIT: usize = 63;
const SLICE_NAME_LIMIT: usize = 253;

/// An exported Service. Services with the same namespace and name are the same Service in all clusters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceId {
    pub namespace: String,
    pub name: String,
}

impl ServiceId {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Returns the Service that an object's labels name.
    pub fn from_labels(object: &Value) -> Option<Self> {
        let label = |key| meta::label(object, key).filter(|value| !value.is_empty());
        let namespace = label(labels::MULTI_CLUSTER_SERVICE_NAMESPACE)?;
        Some(Self::new(namespace, label(labels::MULTI_CLUSTER_SERVICE_NAME)?))
    }

    /// Returns the name of the derived Service on the hub, a DNS label: `derived-`, the namespace, a hyphen and ten
    /// base32hex characters of the name's SHA-256. A namespace longer than 44 characters is truncated and included in
    /// the hash.
    pub fn derived_name(&self) -> String {
        const MAX_NAMESPACE: usize = SERVICE_NAME_LIMIT - DERIVED_PREFIX.len() - 1 - DIGEST_LENGTH;
        let Self { namespace, name } = self;
        if namespace.len() <= MAX_NAMESPACE {
            return format!("{DERIVED_PREFIX}{namespace}-{}", digest(name));
        }
        let stem = truncate(namespace, MAX_NAMESPACE);
        format!(
            "{DERIVED_PREFIX}{stem}-{}",
            digest(&format!("{namespace}/{name}"))
        )
    }

    /// Returns the labels of an object that `creator` creates for this Service.
    fn labels(&self, creator: &str) -> Map<String, Value> {
        let pairs = [
            (labels::MULTI_CLUSTER_SERVICE_NAME, json!(self.name)),
            (labels::MULTI_CLUSTER_SERVICE_NAMESPACE, json!(self.namespace)),
            (labels::CREATED_BY, json!(creator)),
        ];
        pairs
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }

    /// Returns whether `creator` created an object for this Service.
    fn owns(&self, object: &Value, creator: &str) -> bool {
        meta::label(object, labels::CREATED_BY) == Some(creator)
            && Self::from_labels(object).as_ref() == Some(self)
    }
}

/// Returns the name of an EndpointSlice's copy: its source namespace, a hyphen and its name. A digest of both is
/// appended if the result is too long or taken (`a-b` and `c` give the same name as `a` and `b-c`).
fn copy_name(namespace: &str, slice: &str, is_taken: &dyn Fn(&str) -> bool) -> String {
    let plain = format!("{namespace}-{slice}");
    if plain.len() <= SLICE_NAME_LIMIT && !is_taken(&plain) {
        return plain;
    }
    let stem = truncate(&plain, SLICE_NAME_LIMIT - 1 - DIGEST_LENGTH);
    let salted = |salt: u32| format!("{stem}-{}", digest(&format!("{namespace}/{slice}/{salt}")));
    let mut salt = 0;
    while is_taken(&salted(salt)) && salt < u32::MAX {
        salt += 1;
    }
    salted(salt)
}

/// Truncates a name so that a suffix can be appended.
fn truncate(name: &str, limit: usize) -> &str {
    let end = (0..=limit.min(name.len()))
        .rev()
        .find(|end| name.is_char_boundary(*end));
    name[..end.unwrap_or(0)].trim_end_matches(['-', '.'])
}

/// Returns the first characters of the lower-case base32hex encoding of a text's SHA-256.
fn digest(text: &str) -> String {
    const ALPHABET: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";
    let hash = Sha256::digest(text.as_bytes());
    let bits = hash
        .iter()
        .take(8)
        .fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte));
    (1..=DIGEST_LENGTH)
        .map(|character| {
            let five = bits >> (64 - 5 * character) & 31;
            char::from(ALPHABET[usize::try_from(five).expect("below 32")])
        })
        .collect()
}

/// Returns whether a Kubernetes version (`gitVersion`) has the required APIs: 1.21.0-beta.1 and later.
pub fn is_supported_version(version: &str) -> bool {
    let number = version.strip_prefix('v').unwrap_or(version);
    let number = number.split('+').next().unwrap_or_default();
    let (release, stage) = number.split_once('-').unwrap_or((number, ""));
    let parts: Vec<u64> = release.split('.').map_while(|part| part.parse().ok()).collect();
    let [major, minor, patch] = parts.as_slice() else {
        return false;
    };
    match [*major, *minor, *patch].cmp(&[1, 21, 0]) {
        std::cmp::Ordering::Less => false,
        std::cmp::Ordering::Greater => true,
        // Any other pre-release tag, including a distribution's own, sorts after alpha and beta.
        std::cmp::Ordering::Equal => !stage.starts_with("alpha") && stage != "beta.0",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_the_name_of_a_service() {
        let long = "n".repeat(63);
        for (namespace, expected) in [
            ("test", "derived-test-sgvukfmp95".to_owned()),
            (&"n".repeat(44), format!("derived-{}-sgvukfmp95", "n".repeat(44))),
            ("", "derived--sgvukfmp95".to_owned()),
        ] {
            let id = ServiceId::new(namespace, "my-service");
            assert_eq!(id.derived_name(), expected, "{namespace}");
        }
        let names = [
            ServiceId::new(&long, "my-service"),
            ServiceId::new(&long, "other"),
            ServiceId::new(&long[1..], "my-service"),
            ServiceId::new("n".repeat(44), "my-service"),
        ]
        .map(|id| id.derived_name());
        for name in &names {
            assert!(machinery::names::is_dns1035_label(name).is_ok(), "{name}");
        }
        let distinct: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(distinct.len(), names.len(), "truncated names stay distinct");
    }

    #[test]
    fn copy_names_do_not_collide() {
        let free = |_: &str| false;
        assert_eq!(copy_name("a", "b-c", &free), "a-b-c");
        let taken = |name: &str| name == "a-b-c";
        let (one, other) = (copy_name("a", "b-c", &taken), copy_name("a-b", "c", &taken));
        assert_ne!(one, other);
        assert!(one.starts_with("a-b-c-") && one.len() == 16, "{one}");
        let both = |name: &str| taken(name) || name == one;
        let next = copy_name("a", "b-c", &both);
        assert!(next != one && !both(&next), "{next}");

        let long = "s".repeat(253);
        let name = copy_name("ns", &long, &free);
        assert_eq!(name.len(), 253);
        assert!(machinery::names::is_dns1123_subdomain(&name).is_ok());
        assert_ne!(copy_name("ns", &long[1..], &free), name);
    }

    #[test]
    fn requires_kubernetes_1_21() {
        for (version, expected) in [
            ("v1.21.0-beta.1", true),
            ("v1.21.0", true),
            ("v1.21.0-rc.0", true),
            ("v1.34.1+k3s1", true),
            ("v1.30.2-eks-1552ad0", true),
            ("v2.0.0-alpha.1", true),
            ("v1.21.0-beta.0", false),
            ("v1.21.0-alpha.3", false),
            ("v1.20.15", false),
            ("v1.9.0", false),
            ("", false),
            ("v1.34", false),
        ] {
            assert_eq!(is_supported_version(version), expected, "{version}");
        }
    }
}
