//! Serves an agent the payloads that its cluster's Descriptions reference.
//!
//! Payloads are stored once for all clusters. A cluster may read only those referenced by the Descriptions in its
//! cluster namespace. RBAC on `sockets/payloads` checks by name that the caller is that cluster.

use fleet_api::apps::DESCRIPTIONS;
use fleet_api::entry::{self, Digest, Entry, Reference};
use fleet_api::payloads::{self, NAMESPACE, PAYLOADS};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, Uri};
use k8s_client::Client;
use kube_http::Body;
use machinery::{ApiError, Reason, meta};
use serde_json::Value;

use super::Clusters;

const MAX_PAYLOAD_BYTES: u64 = 8 << 20;

pub(super) async fn get(
    client: &Client,
    clusters: &Clusters,
    id: &str,
    digest: &str,
    uri: &Uri,
) -> Result<Response<Body>, ApiError> {
    let digest: Digest = digest
        .parse()
        .map_err(|error: entry::InvalidDigest| ApiError::bad_request(error.to_string()))?;
    let name = description_name(uri)
        .ok_or_else(|| ApiError::bad_request("the query parameter description=NAME is required"))?;
    let cluster = clusters
        .find(id)
        .await?
        .ok_or_else(|| ApiError::not_found("clusters.clusternet.io", "managedclusters", id))?;
    let namespace = meta::namespace(&cluster);
    let description = client
        .get_opt(&DESCRIPTIONS, Some(namespace), name)
        .await
        .map_err(extension::to_api_error)?
        .ok_or_else(|| ApiError::not_found(DESCRIPTIONS.group.as_ref(), &DESCRIPTIONS.plural, name))?;
    let reference = find_reference(&description, &digest)
        .ok_or_else(|| ApiError::not_found(PAYLOADS.group.as_ref(), &PAYLOADS.plural, &digest.to_string()))?;
    let bytes = read(client, &reference).await?;
    let mut response = Response::new(Body::from(bytes));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

/// Returns the `description` query parameter. Valid names need no percent-encoding.
fn description_name(uri: &Uri) -> Option<&str> {
    let pairs = uri.query()?.split('&');
    let names = pairs.filter_map(|pair| pair.strip_prefix("description="));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    names
        .into_iter()
        .next()
        .filter(|name| !name.is_empty() && name.bytes().all(is_allowed))
}

fn find_reference(description: &Value, digest: &Digest) -> Option<Reference> {
    entry::entries(description).find_map(|entry| match entry {
        Entry::Reference(reference) if reference.digest == *digest => Some(reference),
        Entry::Reference(_) | Entry::Object(_) | Entry::Sealed(_) => None,
    })
}

async fn read(client: &Client, reference: &Reference) -> Result<Vec<u8>, ApiError> {
    let Reference { digest, size, .. } = reference;
    if *size > MAX_PAYLOAD_BYTES {
        return Err(ApiError::bad_request(format!(
            "payload {digest} declares {size} bytes (limit {MAX_PAYLOAD_BYTES})"
        )));
    }
    let mut bytes = Vec::new();
    for index in 0..payloads::count(*size) {
        let name = payloads::name(digest, index);
        let chunk = client
            .get_opt(&PAYLOADS, Some(NAMESPACE), &name)
            .await
            .map_err(extension::to_api_error)?;
        let data = chunk.as_ref().and_then(payloads::data).ok_or_else(|| {
            ApiError::new(
                Reason::ServiceUnavailable,
                format!("piece {name} of payload {digest} was not found"),
            )
        })?;
        bytes.extend(data);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use fleet_api::feed::Feed;
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_description_name() {
        for (query, expected) in [
            ("?description=app-1.x-generic", Some("app-1.x-generic")),
            ("?a=b&description=d", Some("d")),
            ("?description=", None),
            ("?description=..%2fx", None),
            ("?name=d", None),
            ("", None),
        ] {
            let uri: Uri = format!("/x{query}").parse().unwrap();
            assert_eq!(description_name(&uri), expected, "{query}");
        }
    }

    #[test]
    fn finds_only_referenced_payloads() {
        let (referenced, other) = (Digest::from_bytes(b"a"), Digest::from_bytes(b"b"));
        let entry = Entry::Reference(Reference {
            digest: referenced.clone(),
            size: 1,
            object: Feed {
                api_version: "v1".to_owned(),
                kind: "ConfigMap".to_owned(),
                namespace: String::new(),
                name: "a".to_owned(),
            },
        });
        let description = json!({"spec": {"raw": ["?", entry.to_raw()]}});
        assert_eq!(
            find_reference(&description, &referenced).map(|it| it.size),
            Some(1)
        );
        assert_eq!(find_reference(&description, &other), None);
    }
}
