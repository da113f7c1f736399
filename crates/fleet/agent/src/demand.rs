//! Queries the hub for what its Subscriptions need in this cluster.

use deployer::demand::{Demand, Source};
use fleet_api::proxies;
use futures::future::BoxFuture;
use k8s_client::Client;
use runtime::Chain;

use crate::payloads;

/// A client of the hub's `sockets/{id}/demand` endpoint.
#[derive(Debug)]
pub(crate) struct HubDemand {
    pub(crate) client: Client,
    pub(crate) cluster_id: String,
}

impl Source for HubDemand {
    fn demand<'a>(&'a self, _namespace: &'a str) -> BoxFuture<'a, Result<Option<Demand>, String>> {
        Box::pin(async move {
            let path = format!(
                "{}/sockets/{}/demand?{}=true",
                payloads::api_root(),
                self.cluster_id,
                fleet_api::pause::FEATURE
            );
            match self.client.get_path(&path).await {
                Ok(response) => serde_json::from_value(response)
                    .map(Some)
                    .map_err(|error| error.to_string()),
                // Clusternet's hub and older releases neither serve this subresource nor grant access to it.
                Err(error) if error.is_forbidden() || error.is_not_found() => Ok(None),
                Err(error) => match payloads::features(&self.client).await {
                    Some(features) if !features.contains(&proxies::DEMAND_FEATURE) => Ok(None),
                    Some(_) | None => Err(Chain(&error).to_string()),
                },
            }
        })
    }
}
