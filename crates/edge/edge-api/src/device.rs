//! Device, DeviceService and DeviceProfile: the metadata of one pool's EdgeX as objects, and their well-known keys.

use std::collections::BTreeMap;

use crd::{Column, Conversion, Crd, Scope, Version};
use machinery::ApiResource;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Rule;
use crate::app_set::LenientCondition;

/// The API group of devices and PlatformAdmins.
pub const GROUP: &str = "iot.openyurt.io";
/// Devices.
pub const DEVICES: ApiResource = ApiResource::namespaced(GROUP, "v1alpha1", "devices", "Device");
/// DeviceServices.
pub const DEVICE_SERVICES: ApiResource =
    ApiResource::namespaced(GROUP, "v1alpha1", "deviceservices", "DeviceService");
/// DeviceProfiles.
pub const DEVICE_PROFILES: ApiResource =
    ApiResource::namespaced(GROUP, "v1alpha1", "deviceprofiles", "DeviceProfile");

/// The object's name in EdgeX.
pub const NAME_LABEL: &str = "yurt-iot-dock/edgex-object.name";
/// The object's name in EdgeX, if it is not a valid label value. It takes precedence over the label.
pub const NAME_ANNOTATION: &str = "edge.tombolo.io/edgex-name";
/// The ClusterRole of `tombolo iot`, and the ServiceAccount and RoleBinding that a PlatformAdmin creates for it.
pub const DOCK_ACCOUNT: &str = "tombolo-iot";

/// The selectable field with an object's pool.
pub const POOL_FIELD: &str = "spec.nodePool";

/// Returns the selectable field with an object's id in EdgeX.
pub fn id_field(resource: &ApiResource) -> &'static str {
    if *resource == DEVICE_PROFILES {
        "status.id"
    } else {
        "status.edgeId"
    }
}

/// The RBAC rules that `tombolo iot` needs in its namespace.
pub const DOCK_RULES: &[Rule] = &[
    Rule::new(
        GROUP,
        &["devices", "deviceservices", "deviceprofiles"],
        &["list", "watch", "create", "patch", "delete"],
    ),
    Rule::new(
        GROUP,
        &["devices/status", "deviceservices/status", "deviceprofiles/status"],
        &["patch"],
    ),
    Rule::new("", &["events"], &["create", "patch"]),
    Rule::new("coordination.k8s.io", &["leases"], &["get", "create", "update"]),
];

crd::kind! {
    /// A device of one pool's EdgeX.
    Device {
        /// The device, and the values that its properties should have.
        spec: Option<DeviceSpec>,
        /// The state reported by EdgeX.
        status: Option<DeviceStatus>,
    }
}

crd::kind! {
    /// A device service of one pool's EdgeX: the driver of some devices.
    DeviceService {
        /// The service.
        spec: Option<ServiceSpec>,
        /// The state reported by EdgeX.
        status: Option<ServiceStatus>,
    }
}

crd::kind! {
    /// A device profile of one pool's EdgeX: the resources and commands of a type of device.
    DeviceProfile {
        /// The profile.
        spec: Option<ProfileSpec>,
        /// The state reported by EdgeX.
        status: Option<ProfileStatus>,
    }
}

/// Declares structs that are used to generate CRD schemas and views.
macro_rules! schemas {
    ($($(#[$doc:meta])* $name:ident { $($(#[$meta:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, crd_derive::View)]
        #[serde(rename_all = "camelCase")]
        pub struct $name { $($(#[$meta])* $field: $type,)* }
    )*};
}
pub(crate) use schemas;

schemas! {
    /// The spec fields of all three kinds.
    CommonSpec {
        /// The pool whose EdgeX instance holds this object.
        node_pool: Option<String>,
        /// If true, this spec is written to EdgeX. Otherwise EdgeX overwrites this spec.
        managed: Option<bool>,
        /// Free text.
        description: Option<String>,
        /// The object's labels in EdgeX.
        labels: Option<Vec<String>>,
    }

    /// The status fields of all three kinds.
    CommonStatus {
        /// Whether the object has been synchronized with EdgeX. The conditions say whether it is current.
        synced: Option<bool>,
        /// `POOL/NAME` of the EdgeX object that `synced` refers to.
        synced_as: Option<String>,
        /// `KINDSynced` and `KINDManaging`; for a Device also `DevicePropertiesSynced`.
        conditions: Option<Vec<LenientCondition>>,
    }

    /// A device.
    DeviceSpec {
        #[serde(flatten)]
        common: CommonSpec,
        /// The EdgeX name of its device service.
        service_name: String,
        /// The EdgeX name of its device profile.
        profile_name: String,
        /// `LOCKED` or `UNLOCKED`. If absent, it is left to EdgeX.
        admin_state: Option<String>,
        /// `UP`, `DOWN` or `UNKNOWN`. If absent, it is left to EdgeX.
        operating_state: Option<String>,
        /// The connection settings for the device, by protocol.
        protocols: Option<BTreeMap<String, BTreeMap<String, String>>>,
        /// The device's location.
        location: Option<String>,
        /// The sources that the device service reads periodically. If absent, it is left to EdgeX.
        auto_events: Option<Vec<AutoEvent>>,
        /// Required by OpenYurt's schema, and without effect.
        notify: bool,
        /// Desired values by property. They are written only if `managed` is true.
        device_properties: Option<BTreeMap<String, DesiredProperty>>,
    }

    /// A periodic reading.
    AutoEvent {
        /// The resource or command.
        source_name: String,
        /// A duration, such as `30s`.
        interval: String,
        /// Publish only values that have changed.
        on_change: Option<bool>,
    }

    /// The value that a property should have.
    DesiredProperty {
        /// The resource or command of the profile.
        name: String,
        /// The value; a JSON object for a command with several resources. If empty, the property is only read.
        desired_value: String,
        /// A URL whose last path segment names the command that is written instead of `name`.
        #[serde(rename = "putURL")]
        put_url: Option<String>,
    }

    /// The state of a device, as reported by EdgeX.
    DeviceStatus {
        #[serde(flatten)]
        common: ServiceStatus,
        /// `UP`, `DOWN` or `UNKNOWN`.
        operating_state: Option<String>,
        /// The values that were last read, by property.
        device_properties: Option<BTreeMap<String, ActualProperty>>,
    }

    /// The value of a property.
    ActualProperty {
        /// The resource or command of the profile.
        name: String,
        /// The value that was last read.
        actual_value: String,
        /// The read URL that core-command reports.
        #[serde(rename = "getURL")]
        get_url: Option<String>,
        /// A desired value that was written and has not been read back. It is not written again.
        written_value: Option<String>,
    }

    /// A device service.
    ServiceSpec {
        #[serde(flatten)]
        common: CommonSpec,
        /// The URL at which core-command reaches the service.
        base_address: String,
        /// `LOCKED` or `UNLOCKED`. If absent, it is left to EdgeX.
        admin_state: Option<String>,
    }

    /// The state of a device service or a device, as reported by EdgeX.
    ServiceStatus {
        #[serde(flatten)]
        common: CommonStatus,
        /// The object's ID in EdgeX.
        edge_id: Option<String>,
        /// `LOCKED` or `UNLOCKED`.
        admin_state: Option<String>,
        /// Never set: EdgeX 3 and 4 do not report it.
        last_connected: Option<i64>,
        /// Never set: EdgeX 3 and 4 do not report it.
        last_reported: Option<i64>,
    }

    /// A device profile.
    ProfileSpec {
        #[serde(flatten)]
        common: CommonSpec,
        /// The device manufacturer.
        manufacturer: Option<String>,
        /// The device model.
        model: Option<String>,
        /// The values that a device has.
        device_resources: Option<Vec<Resource>>,
        /// Resources that are read or written together.
        device_commands: Option<Vec<Command>>,
    }

    /// One value of a device.
    Resource {
        /// The resource name, unique in the profile.
        name: String,
        /// Free text.
        description: String,
        /// If true, the resource has no command of its own.
        is_hidden: bool,
        /// Not sent to EdgeX, which has no such field since version 3.
        tag: Option<String>,
        /// The value's type and limits.
        properties: ResourceProperties,
        /// Settings for the device service.
        attributes: Option<BTreeMap<String, String>>,
    }

    /// The type and limits of a value. Numbers are written as strings.
    ResourceProperties {
        /// The value type, such as `Int16`, `Float32`, `Bool` or `String`.
        value_type: Option<String>,
        /// `R`, `W` or `RW`.
        read_write: Option<String>,
        /// The unit of measure.
        units: Option<String>,
        /// The minimum value that can be written.
        minimum: Option<String>,
        /// The maximum value that can be written.
        maximum: Option<String>,
        /// Written when a command gives no value.
        default_value: Option<String>,
        /// A bit mask for readings.
        mask: Option<String>,
        /// Bits by which readings are shifted.
        shift: Option<String>,
        /// A factor for readings.
        scale: Option<String>,
        /// An offset added to readings.
        offset: Option<String>,
        /// A base that is raised to the power of each reading.
        base: Option<String>,
        /// The expected reading. Any other marks the device as down.
        assertion: Option<String>,
        /// The media type of a binary value.
        media_type: Option<String>,
    }

    /// Resources that are read or written together.
    Command {
        /// The command name, unique in the profile.
        name: String,
        /// If true, core-command does not expose the command.
        is_hidden: bool,
        /// `R`, `W` or `RW`.
        read_write: String,
        /// The command's resources.
        resource_operations: Vec<ResourceOperation>,
    }

    /// One resource of a command.
    ResourceOperation {
        /// The name of the resource.
        device_resource: Option<String>,
        /// Written when the command gives no value.
        default_value: String,
        /// Replacements for values that are read.
        mappings: Option<BTreeMap<String, String>>,
    }

    /// The state of a device profile, as reported by EdgeX.
    ProfileStatus {
        #[serde(flatten)]
        common: CommonStatus,
        /// The profile's ID in EdgeX.
        id: Option<String>,
    }
}

/// Returns the spec fields that a Device, a DeviceService and a DeviceProfile share.
pub fn common_spec(object: &Value) -> CommonSpecView<'_> {
    Device::view(object).spec().common()
}

/// Returns the status fields that a Device, a DeviceService and a DeviceProfile share.
pub fn common_status(object: &Value) -> CommonStatusView<'_> {
    DeviceService::view(object).status().common()
}

impl CommonSpecView<'_> {
    /// Returns whether the spec takes precedence over the object in EdgeX.
    pub fn is_managed(self) -> bool {
        self.managed() == Some(true)
    }
}

pub(crate) fn device_crd() -> Value {
    crd(&DEVICES, "dev", Device::json_schema)
}

pub(crate) fn service_crd() -> Value {
    crd(&DEVICE_SERVICES, "dsvc", DeviceService::json_schema)
}

pub(crate) fn profile_crd() -> Value {
    crd(&DEVICE_PROFILES, "dp", DeviceProfile::json_schema)
}

fn crd(resource: &ApiResource, short_name: &str, schema: fn(&mut SchemaGenerator) -> Schema) -> Value {
    let mut columns = vec![
        Column::text("NODEPOOL", ".spec.nodePool"),
        Column::new("SYNCED", ".status.synced", "boolean"),
        Column {
            priority: 1,
            ..Column::new("MANAGED", ".spec.managed", "boolean")
        },
        Column::age("AGE"),
        Column::wide("MESSAGE", ".status.conditions[?(@.message)].message"),
    ];
    if *resource == DEVICE_PROFILES {
        // OpenYurt's columns keep their positions.
        columns.swap(2, 3);
    }
    let crd = Crd {
        group: GROUP,
        kind: &resource.kind,
        plural: &resource.plural,
        scope: Scope::Namespaced,
        short_names: &[short_name],
        categories: &[],
        versions: &[Version {
            storage: true,
            status: true,
            columns: &columns,
            ..Version::new("v1alpha1", schema)
        }],
        conversion: Conversion::None,
    };
    let mut crd = crd.generate().expect("its only version is the storage version");
    let selectable = [POOL_FIELD, id_field(resource)].map(|field| json!({"jsonPath": format!(".{field}")}));
    crd["spec"]["versions"][0]["selectableFields"] = json!(selectable);
    crd
}
