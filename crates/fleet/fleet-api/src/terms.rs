//! The [terms](crate::roots::Terms) of a variant, as annotations that the controllers set on both of its Descriptions.

use machinery::meta;
use serde_json::Value;

/// The tool that must be stopped, as in `Source.spec.format`.
pub const REPLACES: &str = "apps.tombolo.io/replaces";
/// Who applies and deletes the manifests, as `NAMESPACE/NAME`.
pub const SERVICE_ACCOUNT: &str = "apps.tombolo.io/service-account";
/// The comma-separated Subscriptions whose operators must outlive its custom objects.
pub const REQUIRES: &str = "apps.tombolo.io/requires";
/// `true` if the application is no longer defined for the cluster. The other annotations are then from when it was.
pub const LEAVING: &str = "apps.tombolo.io/leaving";
/// The comma-separated kinds that must be namespaced.
pub const NAMESPACED_KINDS: &str = "apps.tombolo.io/namespaced-kinds";
pub const ANNOTATIONS: [&str; 5] = [NAMESPACED_KINDS, REPLACES, SERVICE_ACCOUNT, REQUIRES, LEAVING];

pub fn is_from_root(description: &Value) -> bool {
    meta::annotation(description, REPLACES).is_some()
}

pub fn replaces(description: &Value) -> Option<crate::sources::SourceFormat> {
    serde_json::from_value(meta::annotation(description, REPLACES)?.into()).ok()
}

pub fn replaces_argocd(description: &Value) -> bool {
    meta::annotation(description, REPLACES) == Some("argocd")
}

pub fn replaces_flux(description: &Value) -> bool {
    meta::annotation(description, REPLACES) == Some("flux")
}

pub fn account(description: &Value) -> Option<&str> {
    meta::annotation(description, SERVICE_ACCOUNT)
}

/// Returns the user name of the ServiceAccount `NAMESPACE/NAME`.
pub fn account_user(account: &str) -> String {
    format!("system:serviceaccount:{}", account.replacen('/', ":", 1))
}

/// Returns whether an object is delivered only where its kind is served.
pub fn is_optional(object: &Value) -> bool {
    meta::annotation(object, crate::roots::IF_SERVED) == Some("true")
}
