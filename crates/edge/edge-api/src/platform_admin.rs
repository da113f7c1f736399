//! PlatformAdmin: an EdgeX instance and `tombolo iot` in each listed pool.

use crd::{Column, Conversion, Crd, Scope, Version};
use machinery::ApiResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::app_set::LenientCondition;
use crate::device::{GROUP, schemas};

/// PlatformAdmins.
pub const PLATFORM_ADMINS: ApiResource =
    ApiResource::namespaced(GROUP, "v1beta1", "platformadmins", "PlatformAdmin");
/// On the objects that a PlatformAdmin creates: `Framework`, `Configmap`, `Service`, `Deployment` or `Account`.
pub const GENERATED_LABEL: &str = "iot.openyurt.io/generate";
/// The ConfigMap with the components of a namespace's PlatformAdmins, which users edit.
pub const FRAMEWORK_CONFIG_MAP: &str = "platformadmin-framework";

crd::kind! {
    /// Runs EdgeX and `tombolo iot` in each listed node pool.
    PlatformAdmin {
        /// The version, the pools and the components.
        spec: Option<Spec>,
        /// Which components are ready.
        status: Option<Status>,
    }
}

schemas! {
    /// The version, the pools and the components.
    Spec {
        /// `napa` (EdgeX 3.1, the default) or `minnesota` (3.0).
        version: Option<String>,
        /// Only `edgex`.
        platform: Option<String>,
        /// The NodePools. A pool can be in one PlatformAdmin only.
        nodepools: Option<Vec<String>>,
        /// The registry prefix for the standard images.
        image_registry: Option<String>,
        /// Components besides the required ones.
        components: Option<Vec<Component>>,
        /// EdgeX's secure mode, which is not supported.
        security: Option<bool>,
    }

    /// An optional component.
    Component {
        /// A standard component, or one of the ConfigMap `platformadmin-framework`.
        name: String,
    }

    /// Which components are ready.
    Status {
        /// Whether every component is ready in every pool.
        ready: Option<bool>,
        /// Whether the controller has reconciled this object.
        initialized: Option<bool>,
        /// How many components are ready in every pool.
        ready_component_num: Option<i32>,
        /// The number of components that are not ready in every pool.
        unready_component_num: Option<i32>,
        /// The readiness of each pool.
        pools: Option<Vec<PoolStatus>>,
        /// `ConfigmapAvailable` and `ComponentAvailable`.
        conditions: Option<Vec<LenientCondition>>,
    }

    /// The readiness of one pool.
    PoolStatus {
        /// The NodePool.
        name: String,
        /// Whether every component is ready in the pool.
        ready: bool,
        /// The components that are not ready in the pool.
        unready_components: Option<Vec<String>>,
    }
}

pub(crate) fn crd() -> Value {
    // A CRD that OpenYurt installed may list the old versions in `status.storedVersions`, so they must stay defined.
    let retired = |name| Version {
        served: false,
        ..Version::new(name, PlatformAdmin::json_schema)
    };
    let crd = Crd {
        group: GROUP,
        kind: "PlatformAdmin",
        plural: "platformadmins",
        scope: Scope::Namespaced,
        short_names: &["pa"],
        categories: &["yurt"],
        versions: &[
            retired("v1alpha1"),
            retired("v1alpha2"),
            Version {
                storage: true,
                status: true,
                columns: &[
                    Column::new("READY", ".status.ready", "boolean"),
                    Column::new("ReadyComponentNum", ".status.readyComponentNum", "integer"),
                    Column::new("UnreadyComponentNum", ".status.unreadyComponentNum", "integer"),
                    Column::wide("MESSAGE", ".status.conditions[?(@.message)].message"),
                ],
                ..Version::new("v1beta1", PlatformAdmin::json_schema)
            },
        ],
        conversion: Conversion::None,
    };
    crd.generate().expect("the CRD has one storage version")
}
