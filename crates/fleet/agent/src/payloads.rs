//! Fetches the payloads that Descriptions refer to from the hub.

use std::io::Read as _;
use std::sync::Arc;

use deployer::Contents;
use deployer::contents::{Fetched, MAX_PAYLOAD_BYTES, Source};
use flate2::read::MultiGzDecoder;
use fleet_api::entry::Reference;
use fleet_api::payloads::PREFIX_DIGITS;
use fleet_api::proxies;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use k8s_client::{Client, ObjectKey};
use machinery::ApiError;
use runtime::Chain;
use sealing::KeyRing;

/// Returns the resolver for a cluster's referenced and sealed entries.
pub(crate) fn contents(client: &Client, cluster_id: &str, ring: Arc<KeyRing>) -> Contents {
    let source = HubPayloads {
        client: client.clone(),
        cluster_id: cluster_id.to_owned(),
    };
    Contents::new(Arc::new(source), ring)
}

/// A client of the hub's `sockets/{id}/payloads` endpoint.
struct HubPayloads {
    client: Client,
    cluster_id: String,
}

impl HubPayloads {
    async fn get(&self, query: &str) -> Result<Vec<u8>, String> {
        let path = format!("{}?{query}", proxies::path(proxies::PAYLOADS, &self.cluster_id));
        let request = Request::get(path)
            .body(Vec::new())
            .map_err(|error| error.to_string())?;
        // Compression adds a little to what it cannot shorten.
        let limit = usize::try_from(2 * MAX_PAYLOAD_BYTES).unwrap_or(usize::MAX);
        let response = self
            .client
            .request_at_most(request, limit)
            .await
            .map_err(|error| Chain(&error).to_string())?;
        if response.status() != StatusCode::OK {
            let error = ApiError::from_body(response.status().as_u16(), response.body());
            return Err(format!("the hub returned {}: {}", error.code, error.message));
        }
        Ok(response.into_body().into())
    }
}

impl Source for HubPayloads {
    fn fetch<'a>(
        &'a self,
        description: &'a ObjectKey,
        references: &'a [&'a Reference],
    ) -> BoxFuture<'a, Result<Fetched, String>> {
        Box::pin(async move {
            let prefixes =
                Vec::from_iter(references.iter().map(|it| &it.digest.hex()[..PREFIX_DIGITS])).join(",");
            let query = format!("description={}&digests={prefixes}", description.name);
            let compressed = self.get(&query).await?;
            if compressed.is_empty() {
                return Ok(Vec::new());
            }
            let (size, mut lines) = (references.iter().map(|it| it.size + 1).sum(), Vec::new());
            let read = MultiGzDecoder::new(&*compressed)
                .take(size)
                .read_to_end(&mut lines);
            read.map_err(|error| format!("the hub's response is not valid gzip: {error}"))?;
            Ok(lines.split(|byte| *byte == b'\n').map(Arc::from).collect())
        })
    }
}
