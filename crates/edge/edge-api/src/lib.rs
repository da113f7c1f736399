//! The edge API kinds, compatible with OpenYurt's: their types and CRDs ([`crds`]), and the well-known labels and
//! annotations ([`keys`]). No I/O.

pub mod app_set;
pub mod autonomy;
pub mod builtin;
pub mod device;
pub mod gateway;
pub mod health;
pub mod keys;
pub mod node_bucket;
pub mod node_pool;
pub mod platform_admin;
pub mod pool_service;
pub mod proxy_upgrade;
pub mod raven;
mod rbac;
pub mod static_set;

use crd::Conversion;
use machinery::ApiResource;
use serde_json::Value;

pub use crd::view;
pub use rbac::Rule;

/// The default working namespace of the controllers.
pub const NAMESPACE: &str = "kube-system";
/// The ServiceAccount of the controllers, in the working namespace.
pub const SERVICE_ACCOUNT: &str = "tombolo-pools";
/// The Service in front of the webhooks, in the working namespace.
pub const WEBHOOK_SERVICE: &str = "yurt-manager-webhook-service";
/// The URL path of the conversion webhook.
pub const CONVERSION_PATH: &str = "/convert";

/// The API group of pools and their workloads.
pub const APPS_GROUP: &str = "apps.openyurt.io";
/// The API group of PoolServices.
pub const NETWORK_GROUP: &str = "network.openyurt.io";

pub const NODE_POOLS: ApiResource = ApiResource::cluster(APPS_GROUP, "v1beta2", "nodepools", "NodePool");
pub const NODE_BUCKETS: ApiResource =
    ApiResource::cluster(APPS_GROUP, "v1alpha1", "nodebuckets", "NodeBucket");
pub const YURT_APP_SETS: ApiResource =
    ApiResource::namespaced(APPS_GROUP, "v1beta1", "yurtappsets", "YurtAppSet");
pub const YURT_STATIC_SETS: ApiResource =
    ApiResource::namespaced(APPS_GROUP, "v1alpha1", "yurtstaticsets", "YurtStaticSet");
pub const POOL_SERVICES: ApiResource =
    ApiResource::namespaced(NETWORK_GROUP, "v1alpha1", "poolservices", "PoolService");

/// `spec.conversion` of a kind with several versions.
const WEBHOOK_CONVERSION: Conversion<'static> = Conversion::Webhook {
    namespace: NAMESPACE,
    service: WEBHOOK_SERVICE,
    path: CONVERSION_PATH,
    review_versions: &["v1", "v1beta1"],
};

/// The CustomResourceDefinitions of the edge.
pub fn crds() -> Vec<Value> {
    let kinds: &[fn() -> Value] = &[
        // Traffic.
        pool_service::crd,
        gateway::crd,
        // Pools and their members.
        node_pool::crd,
        node_bucket::crd,
        // Workloads.
        app_set::crd,
        static_set::crd,
        // Devices.
        device::device_crd,
        device::service_crd,
        device::profile_crd,
        platform_admin::crd,
    ];
    kinds.iter().map(|crd| crd()).collect()
}
