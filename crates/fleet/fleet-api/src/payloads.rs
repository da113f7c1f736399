//! Payloads (`apps.tombolo.io/v1alpha1`): Description content that is stored once and shared by all clusters.

use crd::Column;
use crd_derive::View;
use k8s_openapi::ByteString;
use machinery::ApiResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base_state::BaseState;
use crate::crd_spec::CrdSpec;
use crate::entry::{self, Digest};
use crate::names::RESERVED_NAMESPACE;
use crate::secret;

pub const GROUP: &str = "apps.tombolo.io";
pub const VERSION: &str = "v1alpha1";
pub const PAYLOADS: ApiResource = ApiResource::namespaced(GROUP, VERSION, "payloads", "Payload");
/// The namespace of all Payloads.
pub const NAMESPACE: &str = RESERVED_NAMESPACE;
/// The size of a chunk in bytes, chosen so that a Payload fits in etcd with base64 encoding and metadata.
pub const CHUNK_SIZE: usize = 900 << 10;

/// The number of a digest's digits by which an agent asks for a payload. The hub compares them with the cluster's own
/// payloads only, and the agent verifies the whole digest.
pub const PREFIX_DIGITS: usize = 16;

/// A digest of the list of payloads that the controllers have rendered into a Description. They record it on the Base,
/// which a member cannot write, so a member that edits its Description gets no payload at all.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Grant(String);

impl Grant {
    /// Returns `None` for an empty list, which needs no grant.
    pub fn new<'a>(digests: impl IntoIterator<Item = &'a Digest>) -> Option<Self> {
        let list = String::from_iter(digests.into_iter().map(Digest::hex));
        (!list.is_empty()).then(|| Self(Digest::from_bytes(list.as_bytes()).hex().to_owned()))
    }

    /// Returns the grant that a Description's references need.
    pub fn for_description(description: &Value) -> Option<Self> {
        Self::new(&Vec::from_iter(
            entry::references(description).map(|it| it.digest),
        ))
    }

    pub fn is_recorded_on(&self, base: &Value) -> bool {
        BaseState::of(base)
            .payload_grants()
            .is_some_and(|all| all.split(',').any(|it| it == self.0))
    }

    /// Returns the Base's annotation with the `desired` grants. Those of the `current` Descriptions stay valid if they
    /// were, because the Base is written first.
    pub fn annotation<'a>(
        desired: &[Self],
        base: &Value,
        current: impl Iterator<Item = &'a Value>,
    ) -> String {
        let previous = current.filter_map(Self::for_description);
        let previous = previous.filter(|it| it.is_recorded_on(base) && !desired.contains(it));
        Vec::from_iter(desired.iter().cloned().chain(previous).map(|it| it.0)).join(",")
    }
}

crd::kind! {
    /// A Payload is a chunk of an object's JSON, which Descriptions reference by digest. Created by the
    /// controllers; do not edit.
    Payload {
        /// The chunk.
        spec: PayloadSpec,
    }
}

/// A chunk of an object's JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, View)]
#[serde(rename_all = "camelCase")]
pub struct PayloadSpec {
    /// Digest of the whole object: `sha256:` and hexadecimal digits.
    pub digest: String,
    /// Index of the chunk, starting at 0.
    #[schemars(extend("minimum" = 0))]
    pub index: i32,
    /// The chunk's bytes.
    #[schemars(schema_with = "crd::schema::bytes")]
    pub data: ByteString,
}

pub(crate) const CRD_SPECS: &[CrdSpec] = &[CrdSpec {
    resource: PAYLOADS,
    short_names: &[],
    categories: &["clusternet"],
    status: false,
    columns: &[Column::text("DIGEST", ".spec.digest"), Column::age("AGE")],
    schema: Payload::json_schema,
}];

/// Returns the number of chunks for `size` bytes.
pub fn count(size: u64) -> u64 {
    size.div_ceil(CHUNK_SIZE as u64)
}

/// Returns the name of a chunk's Payload.
pub fn name(digest: &Digest, index: u64) -> String {
    format!("sha256-{}-{index}", digest.hex())
}

/// Parses the digest from a Payload's name.
pub fn digest_from_name(name: &str) -> Option<Digest> {
    let (hex, index) = name.strip_prefix("sha256-")?.split_once('-')?;
    index.parse::<u64>().ok()?;
    format!("sha256:{hex}").parse().ok()
}

/// Splits bytes into Payload objects, in order.
pub fn chunks(digest: &Digest, bytes: &[u8]) -> Vec<Value> {
    let chunk = |(index, data): (usize, &[u8])| {
        json!({
            "apiVersion": PAYLOADS.api_version(), "kind": PAYLOADS.kind,
            "metadata": {"namespace": NAMESPACE, "name": name(digest, index as u64)},
            "spec": {"digest": digest.to_string(), "index": index, "data": secret::encode(data)},
        })
    };
    bytes.chunks(CHUNK_SIZE).enumerate().map(chunk).collect()
}

/// Returns the decoded bytes of a Payload.
pub fn data(chunk: &Value) -> Option<Vec<u8>> {
    secret::decode(Payload::view(chunk).spec().data())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_fit_in_etcd_and_reassemble() {
        for size in [1, CHUNK_SIZE, CHUNK_SIZE + 1, 3 * CHUNK_SIZE] {
            let bytes: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
            let digest = Digest::from_bytes(&bytes);
            let chunks = chunks(&digest, &bytes);
            assert_eq!(chunks.len() as u64, count(size as u64), "{size}");
            let joined: Vec<u8> = chunks.iter().flat_map(|chunk| data(chunk).unwrap()).collect();
            assert_eq!(joined, bytes);
            for (index, chunk) in chunks.iter().enumerate() {
                assert!(chunk.to_string().len() < 1_400_000);
                let chunk_name = chunk["metadata"]["name"].as_str().unwrap();
                assert_eq!(chunk_name, name(&digest, index as u64));
                assert_eq!(digest_from_name(chunk_name).as_ref(), Some(&digest));
            }
        }
        for other in [
            "",
            "sha256-1-0",
            "web",
            &format!("sha256-{}", Digest::from_bytes(b"").hex()),
        ] {
            assert_eq!(digest_from_name(other), None, "{other}");
        }
    }
}
