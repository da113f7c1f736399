//! Serves an agent the payloads that the controllers have rendered for its cluster.
//!
//! RBAC on `sockets/payloads` checks by name that the caller is that cluster.

use std::collections::BTreeSet;
use std::io::Write as _;

use deployer::contents::{ReadError, Store};
use flate2::Compression;
use flate2::write::GzEncoder;
use fleet_api::entry::Reference;
use fleet_api::payloads::PREFIX_DIGITS;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, Uri};
use k8s_client::{Client, ObjectKey};
use kube_http::Body;
use kube_http::query::Query;
use machinery::{ApiError, meta};

use super::Clusters;

pub(super) struct Payloads(Store);

impl Payloads {
    pub(super) fn new(client: Client) -> Self {
        Self(Store::new(client, compress))
    }

    /// Answers with the payloads in the parameter `digests`.
    pub(super) async fn get(
        &self,
        clusters: &Clusters,
        id: &str,
        uri: &Uri,
    ) -> Result<Response<Body>, ApiError> {
        let prefixes = parameter(uri, "digests")
            .ok_or_else(|| ApiError::bad_request("the query parameter digests=PREFIX,... is required"))?;
        let name = parameter(uri, "description")
            .ok_or_else(|| ApiError::bad_request("the query parameter description=NAME is required"))?;
        let cluster = clusters
            .find(id)
            .await?
            .ok_or_else(|| ApiError::not_found("clusters.clusternet.io", "managedclusters", id))?;
        let description = ObjectKey::new(meta::namespace(&cluster), name.as_str());
        let granted = self
            .0
            .granted(&description)
            .await
            .map_err(extension::to_api_error)?;
        let bytes = self.batch(&granted, &prefixes).await?;
        let mut response = Response::new(Body::from(bytes));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/gzip"));
        Ok(response)
    }

    /// Returns a gzip stream with one line for each payload whose digest starts with one of the comma-separated `prefixes`.
    /// It omits those that are damaged or not granted.
    async fn batch(&self, granted: &[Reference], prefixes: &str) -> Result<Vec<u8>, ApiError> {
        let mut prefixes = BTreeSet::from_iter(prefixes.split(','));
        let wanted = Vec::from_iter(
            granted
                .iter()
                .filter(|it| prefixes.remove(&it.digest.hex()[..PREFIX_DIGITS])),
        );
        let mut body = Vec::new();
        for read in self.0.read_all(&wanted).await {
            match read {
                Ok(compressed) => body.extend_from_slice(&compressed),
                Err(ReadError::Damaged(_)) => {}
                Err(ReadError::Request(error)) => return Err(extension::to_api_error(error)),
            }
        }
        Ok(body)
    }
}

/// Returns a payload and a newline as a gzip member. Members can be concatenated, so each is compressed only once.
fn compress(mut payload: Vec<u8>) -> Vec<u8> {
    payload.push(b'\n');
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder
        .write_all(&payload)
        .and_then(|()| encoder.finish())
        .expect("writing to memory cannot fail")
}

/// Returns a query parameter that has only the characters of names and lists of digests.
fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let query = Query::parse(uri.query()?);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-.,".contains(&byte);
    let value = query.get(name)?;
    (!value.is_empty() && value.bytes().all(is_allowed)).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_description_name() {
        for (query, expected) in [
            // kube-apiserver encodes the commas of a query that it forwards.
            ("?description=ab%2Ccd", Some("ab,cd")),
            ("?description=app-1.x-generic", Some("app-1.x-generic")),
            ("?a=b&description=d", Some("d")),
            ("?description=", None),
            ("?description=..%2fx", None),
            ("?name=d", None),
            ("", None),
        ] {
            let uri: Uri = format!("/x{query}").parse().unwrap();
            assert_eq!(parameter(&uri, "description").as_deref(), expected, "{query}");
        }
    }
}
