//! The standard components of EdgeX 3 without security: their images, ports and settings.

use edge_api::device::DOCK_ACCOUNT;
use edge_api::keys::POOL_NAME_LABEL;
use serde_json::{Value, json};

/// The supported versions, the default first.
pub(super) const VERSIONS: [&str; 2] = ["napa", "minnesota"];
/// The component that runs `tombolo iot`, under YurtIoTDock's name.
pub(super) const IOT_DOCK: &str = "yurt-iot-dock";
/// The placeholder for Tombolo's own image in the framework.
pub(super) const TOMBOLO_IMAGE_PLACEHOLDER: &str = "tombolo";
/// The ConfigMap from which every EdgeX component takes environment variables.
pub(super) const VARIABLES_CONFIG_MAP: &str = "common-variables";

/// The component that writes the common configuration into Consul.
pub(super) const BOOTSTRAPPER: &str = "edgex-core-common-config-bootstrapper";
/// Runs the bootstrapper image's command in a loop, because a new Consul pod starts empty. It writes nothing if the
/// configuration exists.
pub(super) const BOOTSTRAPPER_ARGS: [&str; 6] = [
    "sh",
    "-c",
    r#"while :; do "$@"; sleep 30; done"#,
    "sh",
    "/core-common-config-bootstrapper",
    "-cp=consul.http://edgex-core-consul:8500",
];

const METADATA: &str = "edgex-core-metadata";
const REDIS: &str = "edgex-redis";
const CONSUL: &str = "edgex-core-consul";
const EDGEX_TAGS: [&str; 2] = ["3.1.1", "3.0.0"];
const DOCK_HEALTH_PORT: u16 = 8081;

/// A standard component.
pub(super) struct StandardComponent {
    pub(super) name: &'static str,
    pub(super) is_required: bool,
    repository: &'static str,
    /// The image tags, in the order of [`VERSIONS`].
    tags: [&'static str; 2],
    port: Option<u16>,
    args: &'static [&'static str],
    env: &'static [(&'static str, &'static str)],
    /// The directory that the component writes to.
    data_directory: Option<&'static str>,
}

const fn optional(name: &'static str, repository: &'static str, port: u16) -> StandardComponent {
    StandardComponent {
        name,
        is_required: false,
        repository,
        tags: EDGEX_TAGS,
        port: Some(port),
        args: &[],
        env: &[],
        data_directory: None,
    }
}

const fn required(name: &'static str, repository: &'static str, port: u16) -> StandardComponent {
    StandardComponent {
        is_required: true,
        ..optional(name, repository, port)
    }
}

pub(super) const STANDARD_COMPONENTS: &[StandardComponent] = &[
    StandardComponent {
        tags: ["1.16.6", "1.15.2"],
        args: &["agent", "-server", "-bootstrap", "-client", "0.0.0.0"],
        data_directory: Some("/consul/data"),
        ..required(CONSUL, "hashicorp/consul", 8500)
    },
    StandardComponent {
        tags: ["7.0.15-alpine", "7.0.11-alpine"],
        data_directory: Some("/data"),
        ..required(REDIS, "library/redis", 6379)
    },
    StandardComponent {
        port: None,
        env: &[
            ("ALL_SERVICES_DATABASE_HOST", REDIS),
            ("ALL_SERVICES_MESSAGEBUS_HOST", REDIS),
            ("ALL_SERVICES_REGISTRY_HOST", CONSUL),
            ("APP_SERVICES_CLIENTS_CORE_METADATA_HOST", METADATA),
            ("DEVICE_SERVICES_CLIENTS_CORE_METADATA_HOST", METADATA),
        ],
        ..required(BOOTSTRAPPER, "edgexfoundry/core-common-config-bootstrapper", 0)
    },
    required(METADATA, "edgexfoundry/core-metadata", 59_881),
    required("edgex-core-command", "edgexfoundry/core-command", 59_882),
    optional("edgex-core-data", "edgexfoundry/core-data", 59_880),
    optional("edgex-device-virtual", "edgexfoundry/device-virtual", 59_900),
    optional("edgex-device-rest", "edgexfoundry/device-rest", 59_986),
    optional(
        "edgex-support-notifications",
        "edgexfoundry/support-notifications",
        59_860,
    ),
    StandardComponent {
        env: &[
            ("INTERVALACTIONS_SCRUBAGED_HOST", "edgex-core-data"),
            ("INTERVALACTIONS_SCRUBPUSHED_HOST", "edgex-core-data"),
        ],
        ..optional(
            "edgex-support-scheduler",
            "edgexfoundry/support-scheduler",
            59_861,
        )
    },
    StandardComponent {
        tags: ["3.1.1", "3.0.1"],
        env: &[("EDGEX_PROFILE", "rules-engine")],
        ..optional(
            "edgex-app-rules-engine",
            "edgexfoundry/app-service-configurable",
            59_701,
        )
    },
    StandardComponent {
        tags: ["1.11.5-alpine", "1.9.2-alpine"],
        env: &[
            ("EDGEX__DEFAULT__TYPE", "redis"),
            ("EDGEX__DEFAULT__PROTOCOL", "redis"),
            ("EDGEX__DEFAULT__SERVER", REDIS),
            ("EDGEX__DEFAULT__PORT", "6379"),
            ("EDGEX__DEFAULT__TOPIC", "edgex/rules-events"),
            ("KUIPER__BASIC__CONSOLELOG", "true"),
            ("KUIPER__BASIC__RESTPORT", "59720"),
        ],
        data_directory: Some("/kuiper/data"),
        ..optional("edgex-kuiper", "lfedge/ekuiper", 59_720)
    },
    StandardComponent {
        tags: ["3.1.0", "3.0.0"],
        ..optional("edgex-ui-go", "edgexfoundry/edgex-ui", 4000)
    },
];

impl StandardComponent {
    /// Returns the component's entry in the framework. The image has no tag, so that it follows the version.
    pub(super) fn framework_entry(&self) -> Value {
        let edgex_env = [
            ("EDGEX_SECURITY_SECRET_STORE", "false"),
            ("SERVICE_HOST", self.name),
        ];
        let edgex_env = edgex_env
            .iter()
            .filter(|_| self.repository.starts_with("edgexfoundry/"));
        let env = edgex_env
            .chain(self.env)
            .map(|(name, value)| json!({"name": name, "value": value}));
        let mut container = json!({
            "name": self.name, "image": self.repository, "env": env.collect::<Value>(),
            "envFrom": [{"configMapRef": {"name": VARIABLES_CONFIG_MAP}}],
        });
        // An EdgeX service listens on the host name in its `SERVICE_HOST`. Set the pod's hostname to that name, so
        // that it resolves to the pod's own address.
        let (mut pod, mut entry) = (
            json!({"hostname": self.name, "automountServiceAccountToken": false}),
            json!({}),
        );
        if !self.args.is_empty() {
            container["args"] = json!(self.args);
        }
        if let Some(data_directory) = self.data_directory {
            container["volumeMounts"] = json!([{"name": "data", "mountPath": data_directory}]);
            pod["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
        }
        if let Some(port) = self.port {
            container["ports"] = json!([{"containerPort": port}]);
            container["readinessProbe"] = json!({"tcpSocket": {"port": port}});
            let ports =
                json!([{"name": format!("tcp-{port}"), "port": port, "targetPort": port, "protocol": "TCP"}]);
            entry["service"] = json!({"selector": {"app": self.name}, "ports": ports});
        }
        entry["name"] = json!(self.name);
        entry["deployment"] = deployment(json!({"app": self.name}), pod, container);
        entry
    }

    /// Returns `image` with the tag for `version`, which is an index of [`VERSIONS`].
    ///
    /// Returns `None` unless `image` is a standard image of this component. A standard image is either the component's
    /// repository without a tag, or OpenYurt's mirror with the tag of any supported version.
    pub(super) fn versioned_image(&self, image: &str, version: usize) -> Option<String> {
        let (_, name) = self.repository.split_once('/')?;
        let mirror = format!("openyurt/{name}");
        if self.tags.iter().any(|tag| image == format!("{mirror}:{tag}")) {
            return Some(format!("{mirror}:{}", self.tags[version]));
        }
        (image == self.repository).then(|| format!("{image}:{}", self.tags[version]))
    }
}

/// Returns the framework entry of the dock (`tombolo iot`, which replaces YurtIoTDock).
pub(super) fn iot_dock_entry() -> Value {
    let field =
        |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let probe = |path: &str| json!({"httpGet": {"path": path, "port": DOCK_HEALTH_PORT}});
    let container = json!({
        "name": IOT_DOCK, "image": TOMBOLO_IMAGE_PLACEHOLDER,
        "args": ["iot", "--nodepool=$(POOL)", "--namespace=$(NAMESPACE)"],
        "env": [field("POOL", &format!("metadata.labels['{POOL_NAME_LABEL}']")), field("NAMESPACE", "metadata.namespace")],
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "resources": {"requests": {"cpu": "50m", "memory": "32Mi"}},
        "livenessProbe": probe("/healthz"), "readinessProbe": probe("/readyz"),
    });
    let pod = json!({
        "serviceAccountName": DOCK_ACCOUNT,
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
    });
    json!({"name": IOT_DOCK, "deployment": deployment(json!({"app": IOT_DOCK}), pod, container)})
}

fn deployment(labels: Value, mut pod: Value, container: Value) -> Value {
    pod["containers"] = Value::Array(vec![container]);
    // EdgeX reads its settings from environment variables, which service links could collide with.
    pod["enableServiceLinks"] = json!(false);
    json!({
        "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod},
        // Two databases must not serve one pool at once.
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},
    })
}
