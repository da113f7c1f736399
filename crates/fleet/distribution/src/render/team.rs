//! Checks a Team's bounds when a Base is rendered. A refused Base keeps its last Descriptions.

use std::sync::Arc;

use fleet_api::labels;
use fleet_api::teams::{self, Bounds, Owner, Tenancy};
use machinery::meta;
use serde_json::Value;

use crate::feed::Feed;

/// Why a cluster gets nothing of a Team. Its agent would apply it with the deployer's permissions.
pub const UNSUPPORTED: &str =
    "the cluster does not support Teams; upgrade its agent and run `tombolo join --teams`";

/// Checks that a Base may deliver these feeds to its cluster, and returns the owner of its Subscription's namespace.
pub(crate) fn admit<'a>(
    tenancy: &Tenancy,
    base: &Value,
    feeds: impl IntoIterator<Item = &'a Feed>,
    clusters: &[Arc<Value>],
) -> Result<Owner, String> {
    // Only an administrator can create a Base without a Subscription.
    let Some(namespace) = meta::label(base, labels::SUBSCRIPTION_NAMESPACE) else {
        return Ok(Owner::Admin);
    };
    let owner = tenancy.admit(namespace, feeds)?;
    if let Some(bounds) = owner.bounds().filter(|it| excludes(it, clusters)) {
        return Err(bounds.outside_clusters("the cluster"));
    }
    if owner.team().is_some() && !clusters.iter().any(|it| teams::is_supported(it)) {
        return Err(UNSUPPORTED.to_owned());
    }
    Ok(owner)
}

/// Returns whether the ManagedCluster of a cluster namespace is known, and is not one of the Team's.
pub fn excludes(bounds: &Bounds, clusters: &[Arc<Value>]) -> bool {
    !clusters.is_empty() && !clusters.iter().any(|it| bounds.selects(it))
}

/// Checks a HelmChart after overrides.
pub(crate) fn check_chart(bounds: &Bounds, feed: &Feed, chart: &Value) -> Result<(), String> {
    let spec = fleet_api::apps::HelmChart::view(chart).spec();
    for (field, namespace) in [
        ("targetNamespace", spec.target_namespace()),
        (
            "chartPullSecret.namespace",
            spec.options().chart_pull_secret().namespace().unwrap_or_default(),
        ),
    ] {
        if !namespace.is_empty() && !bounds.namespaces.contains(namespace) {
            return Err(bounds.outside_namespaces(format_args!("{feed}: spec.{field} {namespace:?}")));
        }
    }
    Ok(())
}

/// Checks that overrides have kept an object's identity. A change is an error for an object in a Team's namespace,
/// whoever delivers it, and a warning for any other.
pub(crate) fn check_identity(
    tenancy: &Tenancy,
    owner: &Owner,
    feed: &Feed,
    rendered: &Feed,
) -> Result<Option<String>, String> {
    if feed.is_same(rendered) {
        return Ok(None);
    }
    let change = format!("an override turns {feed} into {rendered}");
    match owner.bounds().or(tenancy.owner(&feed.namespace).bounds()) {
        Some(bounds) => Err(format!(
            "{change}, but no override may move or rename an object of Team {:?}",
            bounds.team
        )),
        None => Ok(Some(format!("{change}, whose status is not reported"))),
    }
}
