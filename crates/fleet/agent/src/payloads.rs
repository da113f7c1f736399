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
use tokio::time::Instant;

use crate::metered::POLL_INTERVAL;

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

/// The features of this agent, each after the resource that the hub must serve for it.
const FEATURES: &[(&str, &str)] = &[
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

/// The last result of [`features`].
#[derive(Default)]
pub(crate) struct Features {
    pub(crate) served: Vec<&'static str>,
    read_at: Option<Instant>,
}

impl Features {
    /// Reads the hub's discovery, and keeps the last result if that fails. A hub that serves every feature is asked
    /// rarely, because its upgrade cannot add one.
    pub(crate) async fn refresh(&mut self, hub: &Client) {
        let is_recent = self.read_at.is_some_and(|at| at.elapsed() < POLL_INTERVAL);
        if is_recent && self.served.len() == FEATURES.len() {
            return;
        }
        if let Some(served) = features(hub).await {
            (self.served, self.read_at) = (served, Some(Instant::now()));
        }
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
    FEATURES
        .iter()
        .filter(|(resource, _)| serves(resource))
        .map(|(_, feature)| *feature)
        .collect()
}

pub(crate) fn api_root() -> String {
    format!("/apis/{}/{}", proxies::GROUP, proxies::VERSION)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use http_body_util::Full;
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

    #[tokio::test(start_paused = true)]
    async fn asks_a_hub_that_serves_every_feature_only_hourly() {
        for (missing, expected) in [(0, 2), (1, 40)] {
            let resources = Vec::from_iter(FEATURES[missing..].iter().map(|(name, _)| json!({"name": name})));
            let (body, requests) = (
                json!({"resources": resources}).to_string(),
                Arc::new(AtomicUsize::new(0)),
            );
            let counter = requests.clone();
            let hub = Client::from_service(tower::service_fn(move |_: Request<Full<Bytes>>| {
                counter.fetch_add(1, Ordering::Relaxed);
                std::future::ready(Ok::<_, Infallible>(http::Response::new(Full::new(Bytes::from(
                    body.clone(),
                )))))
            }));
            let mut features = Features::default();
            for _ in 0..40 {
                features.refresh(&hub).await;
                tokio::time::advance(POLL_INTERVAL / 20).await;
            }
            assert_eq!(features.served.len(), FEATURES.len() - missing);
            assert_eq!(requests.load(Ordering::Relaxed), expected);
        }
    }
}
