//! The clusters that a Source is built for.

use std::sync::Arc;

use fleet_api::sources::Source;
use fleet_api::teams::Owner;
use fleet_client::Hub;
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::Error;

/// Returns the ManagedClusters that both a Source and the owner of its namespace select.
pub fn selected_clusters(source: &Value, owner: &Owner, mut all: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    let selector = LabelSelector::from_value(Source::view(source).spec().cluster_selector());
    all.retain(|cluster| {
        owner.bounds().is_none_or(|it| it.selects(cluster))
            && selector
                .as_ref()
                .is_ok_and(|it| it.matches(|key| fleet_api::clusters::label(cluster, key)))
    });
    all
}

/// Reads the [`selected_clusters`] from the hub.
///
/// # Errors
/// If the hub cannot be read.
pub async fn list_clusters(hub: &Hub, source: &Value) -> Result<Vec<Arc<Value>>, Error> {
    let owner = fleet_client::teams::tenancy(&hub.client)
        .await?
        .owner(meta::namespace(source));
    let all = fleet_client::clusters::list(hub, "").await?;
    Ok(selected_clusters(
        source,
        &owner,
        all.into_iter().map(Arc::new).collect(),
    ))
}
