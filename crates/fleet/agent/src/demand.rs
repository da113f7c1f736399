//! Asks the hub what its Subscriptions want in this cluster.

use api::proxies;
use deployer::demand::{Demand, Source};
use futures::future::BoxFuture;
use kubeio::Client;
use runtime::Chain;

use crate::payloads;

/// The hub, as one cluster asks it.
#[derive(Debug)]
pub(crate) struct Hub {
    pub(crate) parent: Client,
    pub(crate) cluster_id: String,
}

impl Source for Hub {
    fn demand<'a>(&'a self, _namespace: &'a str) -> BoxFuture<'a, Result<Option<Demand>, String>> {
        Box::pin(async move {
            let path = format!("{}/sockets/{}/demand", payloads::root(), self.cluster_id);
            match self.parent.get_path(&path).await {
                Ok(answer) => serde_json::from_value(answer)
                    .map(Some)
                    .map_err(|error| error.to_string()),
                // The controllers of Clusternet and of earlier releases do not grant it, and their hubs do not serve it.
                Err(error) if error.is_forbidden() || error.is_not_found() => Ok(None),
                Err(error) => match payloads::features(&self.parent).await {
                    Some(features) if !features.contains(&proxies::DEMAND_FEATURE) => Ok(None),
                    Some(_) | None => Err(Chain(&error).to_string()),
                },
            }
        })
    }
}
