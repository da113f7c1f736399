//! Queries the hub for what its Subscriptions need in this cluster.

use deployer::demand::{Demand, Source};
use fleet_api::proxies;
use futures::future::BoxFuture;
use k8s_client::Client;
use runtime::Chain;

/// A client of the hub's `sockets/{id}/demand` endpoint.
#[derive(Debug)]
pub(crate) struct HubDemand {
    pub(crate) client: Client,
    pub(crate) cluster_id: String,
}

impl Source for HubDemand {
    fn demand<'a>(&'a self, _namespace: &'a str) -> BoxFuture<'a, Result<Option<Demand>, String>> {
        Box::pin(async move {
            let path = proxies::path(proxies::DEMAND, &self.cluster_id);
            match self.client.get_path(&path).await {
                Ok(response) => serde_json::from_value(response)
                    .map(Some)
                    .map_err(|error| error.to_string()),
                // Clusternet's hub neither serves this subresource nor grants access to it.
                Err(error) if error.is_forbidden() || error.is_not_found() => Ok(None),
                Err(error) => match is_served(&self.client).await {
                    Some(false) => Ok(None),
                    Some(true) | None => Err(Chain(&error).to_string()),
                },
            }
        })
    }
}

/// Returns whether the hub serves the demand, as Tombolo's does and Clusternet's does not, or `None` if discovery fails.
pub(crate) async fn is_served(hub: &Client) -> Option<bool> {
    let path = format!("/apis/{}", proxies::SOCKETS.api_version());
    match hub.get_path(&path).await {
        Ok(list) => Some(machinery::json::items(&list["resources"]).any(|it| it["name"] == proxies::DEMAND)),
        // The hub does not serve this API group.
        Err(error) if error.is_not_found() => Some(false),
        Err(_) => None,
    }
}
