//! Fetches the payloads that Descriptions refer to from the hub.

use std::sync::Arc;

use deployer::Contents;
use deployer::contents::{MAX_PAYLOAD_BYTES, Source};
use fleet_api::entry::{self, Reference};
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

impl Source for HubPayloads {
    fn fetch<'a>(
        &'a self,
        description: &'a ObjectKey,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let path = format!(
                "{}/sockets/{}/payloads/{}?description={}",
                api_root(),
                self.cluster_id,
                reference.digest,
                description.name
            );
            let request = Request::get(path)
                .body(Vec::new())
                .map_err(|error| error.to_string())?;
            let limit = usize::try_from(MAX_PAYLOAD_BYTES).unwrap_or(usize::MAX);
            let response = self
                .client
                .request_at_most(request, limit)
                .await
                .map_err(|error| Chain(&error).to_string())?;
            if response.status() == StatusCode::OK {
                return Ok(response.into_body().into());
            }
            let error = ApiError::from_body(response.status().as_u16(), response.body());
            Err(format!("the hub returned {}: {}", error.code, error.message))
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
        (proxies::DEMAND, proxies::DEMAND_FEATURE),
        // This needs no route of its own, only a Tombolo hub.
        (proxies::DEMAND, fleet_api::chart_values::FEATURE),
        (fleet_api::teams::AS_CALLER, fleet_api::teams::FEATURE),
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
