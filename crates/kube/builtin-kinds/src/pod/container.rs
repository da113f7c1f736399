//! Validates a regular, init or ephemeral container: ports, environment and mounts.

use std::collections::{BTreeMap, BTreeSet};

use machinery::names::mask_trailing_dash;
use serde_json::Value;

use super::volumes::{backstep_problems, relative_path_problems};
use super::{downward, is_sidecar, probes, resources, security};
use crate::Field;
use crate::formats::{config_key, dns_label, dns_subdomain, env_name, port_name};

const PROBES_AND_LIFECYCLE: [&str; 4] = ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"];

/// The parts of a pod that its containers can reference.
pub(super) struct PodContext<'a> {
    pub(super) spec: Field<'a>,
    /// The volumes that are valid, by name.
    pub(super) volumes: BTreeMap<&'a str, &'a Value>,
    pub(super) claims: BTreeSet<&'a str>,
}

impl PodContext<'_> {
    pub(super) fn validate_regular(&self, container: Field) {
        self.validate_common(container);
        probes::validate(container, self.spec);
    }

    pub(super) fn validate_init(&self, container: Field) {
        self.validate_common(container);
        if is_sidecar(container.value) {
            probes::validate(container, self.spec);
        } else {
            container.forbid_fields(
                &PROBES_AND_LIFECYCLE,
                "may not be set for init containers without restartPolicy=Always",
            );
        }
    }

    pub(super) fn validate_ephemeral(&self, container: Field) {
        const FORBIDDEN_MESSAGE: &str = "cannot be set for an Ephemeral Container";
        self.validate_common(container);
        container
            .at("resources")
            .optional()
            .forbid_if_set(FORBIDDEN_MESSAGE);
        container
            .forbid_fields(&["ports", "resizePolicy"], FORBIDDEN_MESSAGE)
            .forbid_fields(&PROBES_AND_LIFECYCLE, FORBIDDEN_MESSAGE);
        for mount in container.at("volumeMounts").items() {
            mount.forbid_fields(&["subPath", "subPathExpr"], FORBIDDEN_MESSAGE);
        }
    }

    fn validate_common(&self, container: Field) {
        container.at("name").required().is(dns_label);
        container.at("image").required();
        container
            .at("terminationMessagePolicy")
            .one_of(&["File", "FallbackToLogsOnError"]);
        container.at("ports").unique_by("name").each(validate_port);
        container.at("env").each(validate_env_var);
        validate_env_from(container.at("envFrom"));
        self.validate_mounts(container);
        self.validate_devices(container);
        container
            .at("imagePullPolicy")
            .one_of(&["Always", "IfNotPresent", "Never"]);
        resources::validate_container(container.at("resources"), &self.claims);
        self.validate_resize_policy(container.at("resizePolicy"));
        container
            .at("securityContext")
            .then(|context| security::validate_container(context, self.spec));
    }

    fn validate_mounts(&self, container: Field) {
        let (mounts, devices) = (container.at("volumeMounts"), container.at("volumeDevices"));
        let (device_names, device_paths) = names_and_paths(devices, "devicePath");
        let mut paths = BTreeSet::new();
        for mount in mounts.items() {
            let name = mount.at("name").required().or_empty();
            if !self.volumes.contains_key(name.text()) {
                name.not_found();
            }
            name.must(
                !device_names.contains(name.text()),
                "must not already exist in volumeDevices",
            );
            let path = mount.text_at("mountPath");
            mount
                .at("mountPath")
                .required()
                .or_empty()
                .must(paths.insert(path), "must be unique")
                .must(
                    !device_paths.contains(path),
                    "must not already exist as a path in volumeDevices",
                );
            if let Some(expression) = mount.get("subPathExpr") {
                expression.must(
                    !mount.has("subPath"),
                    "subPathExpr and subPath are mutually exclusive",
                );
            }
            validate_mount_options(mounts.with_value(mount.value), container);
        }
    }

    fn validate_devices(&self, container: Field) {
        let Some(devices) = container.get("volumeDevices") else {
            return;
        };
        let (mount_names, mount_paths) = names_and_paths(container.at("volumeMounts"), "mountPath");
        let (mut names, mut paths) = (BTreeSet::new(), BTreeSet::new());
        for device in devices.items() {
            let name = device.at("name").required().or_empty();
            name.must(names.insert(device.text_at("name")), "must be unique")
                .must(
                    !mount_names.contains(name.text()),
                    "must not already exist in volumeMounts",
                );
            match self.volumes.get(name.text()) {
                None => name.not_found(),
                Some(volume)
                    if volume["persistentVolumeClaim"].is_null() && volume["ephemeral"].is_null() =>
                {
                    name.invalid("can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode");
                }
                Some(_) => {}
            }
            let path = device.text_at("devicePath");
            device
                .at("devicePath")
                .required()
                .or_empty()
                .must(paths.insert(path), "must be unique")
                .must(
                    backstep_problems(path).is_empty(),
                    "can not contain backsteps ('..')",
                )
                .must(
                    !mount_paths.contains(path),
                    "must not already exist as a path in volumeMounts",
                );
        }
    }

    fn validate_resize_policy(&self, policies: Field) {
        let mut seen = BTreeSet::new();
        for policy in policies.items() {
            let [resource, restart] =
                ["resourceName", "restartPolicy"].map(|name| policies.with_value(&policy.value[name]));
            if !seen.insert(resource.text()) {
                policy.with_value(resource.value).duplicate();
            }
            resource.required().one_of(&["cpu", "memory"]);
            restart.required().one_of(&["NotRequired", "RestartContainer"]);
            if self.spec.text_at("restartPolicy") == "Never" && restart.text() != "NotRequired" {
                restart
                    .or_empty()
                    .invalid("must be 'NotRequired' when `restartPolicy` is 'Never'");
            }
        }
    }
}

/// Returns the set of names and the set of paths in a list of volume mounts or volume devices. If a name appears more
/// than once, only its last path is included.
fn names_and_paths<'a>(list: Field<'a>, path: &str) -> (BTreeSet<&'a str>, BTreeSet<&'a str>) {
    let items = list.list().iter().map(|item| list.with_value(item));
    let by_name: BTreeMap<_, _> = items
        .map(|item| (item.text_at("name"), item.text_at(path)))
        .collect();
    by_name.into_iter().unzip()
}

/// Validates the volume mount fields whose errors Kubernetes reports without an index.
fn validate_mount_options(mount: Field, container: Field) {
    mount.at("subPath").is(relative_path_problems);
    mount.at("subPathExpr").is(relative_path_problems);
    let propagation = mount
        .at("mountPropagation")
        .one_of(&["Bidirectional", "HostToContainer", "None"]);
    if propagation.text() == "Bidirectional" && !container.at("securityContext.privileged").is_true() {
        propagation.forbidden("Bidirectional mount propagation is available only to privileged containers");
    }
    let recursive = mount
        .at("recursiveReadOnly")
        .one_of(&["Disabled", "Enabled", "IfPossible"]);
    if matches!(recursive.text(), "Enabled" | "IfPossible") {
        if !mount.at("readOnly").is_true() {
            recursive.forbidden("may only be specified when readOnly is true");
        }
        if propagation.is_set() && propagation.text() != "None" {
            recursive.forbidden("may only be specified when mountPropagation is None or not specified");
        }
    }
}

fn validate_port(port: Field) {
    port.at("name").is(port_name);
    port.at("containerPort")
        .zero_as_absent()
        .required()
        .validate_port();
    port.at("hostPort").validate_port();
    port.at("protocol").one_of(&["SCTP", "TCP", "UDP"]);
}

fn validate_env_var(variable: Field) {
    variable.at("name").required().is(env_name);
    let Some(source) = variable.get("valueFrom") else {
        return;
    };
    source
        .at("fieldRef")
        .then(|reference| downward::validate_field_ref(reference, downward::ENV_FIELD_PATHS));
    source
        .at("resourceFieldRef")
        .then(downward::validate_resource_ref);
    for reference in ["configMapKeyRef", "secretKeyRef"]
        .into_iter()
        .filter_map(|name| source.get(name))
    {
        reference.at("name").or_empty().is(dns_subdomain);
        reference.at("key").required().is(config_key);
    }
    let why = match source.len() {
        0 => "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`",
        _ if variable.has("value") => "may not be specified when `value` is not empty",
        1 => return,
        _ => "may not have more than one field specified at a time",
    };
    source.with_value(&Value::from("")).invalid(why);
}

fn validate_env_from(sources: Field) {
    const SOURCE_FIELDS: [&str; 2] = ["configMapRef", "secretRef"];
    for source in sources.items() {
        source.at("prefix").is(env_name);
        for reference in SOURCE_FIELDS.into_iter().filter_map(|name| source.get(name)) {
            reference
                .at("name")
                .required()
                .is(|name| dns_subdomain(&mask_trailing_dash(name)));
        }
        let why = match source.count_set_fields(&SOURCE_FIELDS) {
            0 => "must specify one of: `configMapRef` or `secretRef`",
            1 => continue,
            _ => "may not have more than one field specified at a time",
        };
        sources.with_value(&Value::from("")).invalid(why);
    }
}
