//! Borrowed reads of the common fields of untyped Subscriptions and Descriptions. A list that is absent or is not a
//! list reads as empty. [`crate::entry`] reads a Description's `spec.raw`.

use machinery::ApiResource;
use machinery::json::list;
use serde_json::Value;

/// Returns `spec.feeds` of a Subscription, Base or FeedInventory.
pub fn feeds(object: &Value) -> &[Value] {
    list(&object["spec"]["feeds"])
}

/// Returns whether a Subscription's `spec.schedulingStrategy` is `Dividing`.
pub fn is_dividing(subscription: &Value) -> bool {
    subscription["spec"]["schedulingStrategy"] == "Dividing"
}

/// Returns whether a Subscription has `status.bindingClusters`, even if it is empty.
pub fn is_scheduled(subscription: &Value) -> bool {
    subscription["status"]["bindingClusters"].is_array()
}

/// Returns a Subscription's `status.bindingClusters`, whose positions match those in `status.replicas`.
pub fn binding_clusters(subscription: &Value) -> &[Value] {
    list(&subscription["status"]["bindingClusters"])
}

/// Returns the `NAMESPACE/NAME` keys of a Subscription's clusters.
pub fn bound_keys(subscription: &Value) -> impl Iterator<Item = &str> {
    binding_clusters(subscription).iter().filter_map(Value::as_str)
}

/// Returns the namespace and name of each of a Subscription's clusters. Malformed keys are skipped.
pub fn bound_clusters(subscription: &Value) -> impl Iterator<Item = (&str, &str)> {
    bound_keys(subscription).filter_map(|key| key.split_once('/'))
}

/// Returns the namespaces of a Subscription's clusters, in binding order.
pub fn bound_namespaces(subscription: &Value) -> impl Iterator<Item = &str> {
    bound_clusters(subscription).map(|(namespace, _)| namespace)
}

/// The entries of available clusters in a Subscription's status, as a path for lists to omit. They are most of its size.
pub const AVAILABLE_DETAILS: &[&str] = &["status", "aggregatedStatuses", "feedStatusDetails", "available"];

/// Returns the path for lists of any resource to omit: [`AVAILABLE_DETAILS`] for Subscriptions, and else none.
pub fn available_details(resource: &ApiResource) -> &'static [&'static str] {
    if *resource == super::SUBSCRIPTIONS {
        AVAILABLE_DETAILS
    } else {
        &[]
    }
}

/// Returns a Subscription's `status.aggregatedStatuses`.
pub fn aggregated_statuses(subscription: &Value) -> &[Value] {
    list(&subscription["status"]["aggregatedStatuses"])
}

/// Returns whether a Description's `spec.deployer` is `Helm`.
pub fn is_helm(description: &Value) -> bool {
    description["spec"]["deployer"] == "Helm"
}

/// Returns a Description's `spec.charts`.
pub fn charts(description: &Value) -> &[Value] {
    list(&description["spec"]["charts"])
}

/// Returns whether a Description's `status.phase` is `Success`, for any generation.
pub fn is_success(description: &Value) -> bool {
    description["status"]["phase"] == "Success"
}

/// Returns a Description's `status.manifestStatuses`.
pub fn manifest_statuses(description: &Value) -> &[Value] {
    list(&description["status"]["manifestStatuses"])
}
