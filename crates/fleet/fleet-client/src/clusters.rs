//! Lists member clusters and finds one by its name.

use std::collections::BTreeSet;

use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::proxies::SOCKETS;
use k8s_client::ListOptions;
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::{Error, Hub, Lister};

/// Returns the ManagedClusters that match a label selector, sorted by name.
pub async fn list(hub: &Hub, selector: &str) -> Result<Vec<Value>, Error> {
    LabelSelector::parse(selector)
        .map_err(|error| Error::Usage(format!("--selector {selector:?}: {error}")))?;
    let options = ListOptions::labels(selector);
    let listed = hub.client.list_all(&MANAGED_CLUSTERS, None, &options).await;
    let mut clusters = listed.map_err(Error::hub("cannot list the clusters"))?.items;
    // The server sorts by the generated cluster namespaces.
    clusters.sort_by(|a, b| meta::name(a).cmp(meta::name(b)));
    Ok(clusters)
}

/// Returns the IDs of the clusters that currently have a tunnel to any replica of the hub.
///
/// # Errors
/// Fails if the hub cannot list them.
pub async fn tunnels(hub: &dyn Lister) -> Result<BTreeSet<String>, k8s_client::Error> {
    let sockets = hub.objects(&SOCKETS, None, "").await?;
    Ok(sockets.iter().map(|it| meta::name(it).to_owned()).collect())
}

/// Returns the only cluster that matches a name, `NAMESPACE/NAME` or cluster ID.
pub async fn find(hub: &Hub, name: &str) -> Result<Value, Error> {
    find_by_name(&list(hub, "").await?, name).cloned()
}

pub fn find_by_name<'a>(clusters: &'a [Value], name: &str) -> Result<&'a Value, Error> {
    let is_match = |cluster: &&Value| {
        let qualified = meta::namespaced_name(cluster);
        meta::name(cluster) == name
            || qualified == name
            || ManagedCluster::view(cluster).spec().cluster_id() == name
    };
    let mut found = clusters.iter().filter(is_match);
    let first = found
        .next()
        .ok_or_else(|| Error::UnknownCluster(name.to_owned()))?;
    match found.next() {
        None => Ok(first),
        Some(second) => Err(Error::Usage(format!(
            "several clusters are named {name:?}: use {}/{name} or {}/{name}",
            meta::namespace(first),
            meta::namespace(second)
        ))),
    }
}
