//! Fetches the payloads that Descriptions refer to from the hub.

use std::io::Read as _;
use std::sync::Arc;

use deployer::Contents;
use deployer::contents::{Fetched, MAX_PAYLOAD_BYTES, Source};
use flate2::read::MultiGzDecoder;
use fleet_api::entry::{self, Reference};
use fleet_api::payloads::PREFIX_DIGITS;
use fleet_api::proxies;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use k8s_client::{Client, ObjectKey};
use machinery::ApiError;
use runtime::Chain;
use sealing::KeyRing;
use serde_json::Value;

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
    /// Returns the response's body, or else its status.
    async fn get(&self, rest: &str) -> Result<Result<Vec<u8>, ApiError>, String> {
        let path = format!("{}/sockets/{}/payloads{rest}", api_root(), self.cluster_id);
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
        Ok(if response.status() == StatusCode::OK {
            Ok(response.into_body().into())
        } else {
            Err(ApiError::from_body(response.status().as_u16(), response.body()))
        })
    }

    /// Asks a hub of an earlier release, which serves one payload at a time.
    async fn fetch_each(&self, description: &str, references: &[&Reference]) -> Result<Fetched, String> {
        let mut fetched = Vec::new();
        for reference in references {
            match self
                .get(&format!("/{}?description={description}", reference.digest))
                .await?
            {
                Ok(bytes) => fetched.push(bytes.into()),
                Err(error) if references.len() == 1 => return Err(describe(&error)),
                Err(_) => {}
            }
        }
        Ok(fetched)
    }
}

fn describe(error: &ApiError) -> String {
    format!("the hub returned {}: {}", error.code, error.message)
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
            let compressed = match self
                .get(&format!("?description={}&digests={prefixes}", description.name))
                .await?
            {
                Ok(compressed) if compressed.is_empty() => return Ok(Vec::new()),
                Ok(compressed) => compressed,
                Err(error) if error.code == 400 => {
                    return self.fetch_each(&description.name, references).await;
                }
                Err(error) => return Err(describe(&error)),
            };
            let (size, mut lines) = (references.iter().map(|it| it.size + 1).sum(), Vec::new());
            let read = MultiGzDecoder::new(&*compressed)
                .take(size)
                .read_to_end(&mut lines);
            read.map_err(|error| format!("the hub's response is not valid gzip: {error}"))?;
            Ok(lines.split(|byte| *byte == b'\n').map(Arc::from).collect())
        })
    }
}

/// Returns the features that the hub serves and this agent supports, or `None` if discovery fails.
pub(crate) async fn features(client: &Client) -> Option<Vec<&'static str>> {
    match client.get_path(&api_root()).await {
        Ok(resources) => Some(served(&resources)),
        // The hub does not serve this API group.
        Err(error) if error.is_not_found() => Some(Vec::new()),
        Err(_) => None,
    }
}

fn served(resources: &Value) -> Vec<&'static str> {
    let serves = |name: &str| machinery::json::items(&resources["resources"]).any(|it| it["name"] == name);
    let features = [
        (proxies::PAYLOADS, entry::PAYLOAD_REFERENCES),
        (proxies::PAYLOAD_BATCHES, entry::SHARED_PAYLOADS),
        (proxies::PAYLOAD_INDEXES, fleet_api::index::FEATURE),
        (proxies::DEMAND, proxies::DEMAND_FEATURE),
        // These need no route of their own, only a Tombolo hub.
        (proxies::DEMAND, fleet_api::chart_values::FEATURE),
        (proxies::DEMAND, fleet_api::run::FEATURE),
        (proxies::DEMAND, fleet_api::run::STEPS_FEATURE),
        (proxies::DEMAND, fleet_api::terms::FEATURE),
        (proxies::DEMAND, fleet_api::argocd::FEATURE),
        (proxies::DEMAND, fleet_api::pause::FEATURE),
        (proxies::DEMAND, fleet_api::pre_pull::FEATURE),
        (proxies::DEMAND, fleet_api::retention::FEATURE),
        (proxies::DEMAND, fleet_api::drops::FEATURE),
        (proxies::DEMAND, fleet_api::releases::FEATURE),
        (proxies::DEMAND, proxies::KEEPALIVE_FEATURE),
        (proxies::PAYLOAD_BATCHES, fleet_api::chart_archive::CHART_FEATURE),
        (fleet_api::teams::AS_CALLER, fleet_api::teams::FEATURE),
        (proxies::MEMBER_TOKEN, fleet_api::teams::ADMINISTRATORS_FEATURE),
    ];
    features
        .into_iter()
        .filter(|(resource, _)| serves(resource))
        .map(|(_, feature)| feature)
        .collect()
}

pub(crate) fn api_root() -> String {
    format!("/apis/{}/{}", proxies::GROUP, proxies::VERSION)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn derives_features_from_discovery() {
        for (resources, expected) in [
            (json!([{"name": "sockets"}, {"name": "sockets/payloads"}]), 1),
            (json!([{"name": "sockets"}]), 0),
            (json!(null), 0),
        ] {
            assert_eq!(
                served(&json!({"resources": resources})).len(),
                expected,
                "{resources}"
            );
        }
    }
}
