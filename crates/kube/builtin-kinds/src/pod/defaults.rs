//! Defaults of pods and pod templates, and removal of fields whose feature gate is off.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{CONTAINER_LISTS, is_sidecar, resources, volumes};
use crate::paths::Literal::{Bool, Int, Object, Text};
use crate::paths::{Defaults, apply_defaults, edit, remove};
use crate::{default_field, items_mut, set_field};

const SPEC_DEFAULTS: &Defaults = &[
    ("dnsPolicy", Text("ClusterFirst")),
    ("restartPolicy", Text("Always")),
    ("schedulerName", Text("default-scheduler")),
    ("securityContext", Object),
    ("terminationGracePeriodSeconds", Int(30)),
];
const CONTAINER_DEFAULTS: &Defaults = &[
    ("env.*.valueFrom.fieldRef.apiVersion", Text("v1")),
    ("env.*.valueFrom.fileKeyRef.optional", Bool(false)),
    ("ports.*.protocol", Text("TCP")),
    ("resources", Object),
    ("terminationMessagePath", Text("/dev/termination-log")),
    ("terminationMessagePolicy", Text("File")),
];
const PROBE_DEFAULTS: &Defaults = &[
    ("failureThreshold", Int(3)),
    ("periodSeconds", Int(10)),
    ("successThreshold", Int(1)),
    ("timeoutSeconds", Int(1)),
];
const HANDLER_DEFAULTS: &Defaults = &[
    ("grpc.service", Text("")),
    ("httpGet.path", Text("/")),
    ("httpGet.scheme", Text("HTTP")),
];

const DISABLED_IN_SPEC: [&str; 3] = [
    "hostnameOverride",
    "volumes.*.projected.sources.*.clusterTrustBundle",
    "volumes.*.projected.sources.*.podCertificate",
];
const DISABLED_IN_CONTAINER: [&str; 2] = ["env.*.valueFrom.fileKeyRef", "restartPolicyRules"];

/// Defaults a pod, which has more defaults than a pod template.
pub(super) fn default_pod(pod: &mut Value) {
    apply_defaults(pod, &[("spec", Object), ("spec.enableServiceLinks", Bool(true))]);
    edit(pod, "status", sync_pod_ips);
    edit(pod, "spec", |spec| {
        default_pod_spec(spec);
        resources::default_requests(spec);
        if spec["terminationGracePeriodSeconds"]
            .as_i64()
            .is_some_and(i64::is_negative)
        {
            set_field(spec, "terminationGracePeriodSeconds", 1);
        }
        if spec["hostNetwork"] == true {
            edit(spec, "containers.*.ports.*", default_host_port);
            edit(spec, "initContainers.*.ports.*", default_host_port);
        }
    });
}

fn default_host_port(port: &mut Value) {
    if let Some(number) = port["containerPort"].as_i64().filter(|number| *number != 0) {
        default_field(port, "hostPort", number);
    }
}

/// Syncs `podIP` with the first of `podIPs`. `podIP` wins if they disagree.
fn sync_pod_ips(status: &mut Value) {
    let (address, first) = (status["podIP"].clone(), status["podIPs"][0]["ip"].clone());
    if !address.is_null() && address != first {
        set_field(status, "podIPs", json!([{"ip": address}]));
    } else if first != "" {
        set_field(status, "podIP", first);
    }
}

/// Defaults an object's `template` field.
pub(crate) fn default_template(owner: &mut Value) {
    apply_defaults(
        owner,
        &[
            ("template", Object),
            ("template.metadata", Object),
            ("template.spec", Object),
        ],
    );
    edit(owner, "template.spec", default_pod_spec);
}

fn default_pod_spec(spec: &mut Value) {
    apply_defaults(spec, SPEC_DEFAULTS);
    // `serviceAccount` is a deprecated alias, so `serviceAccountName` wins.
    if let Some(account) = spec
        .get("serviceAccountName")
        .or(spec.get("serviceAccount"))
        .cloned()
    {
        set_field(spec, "serviceAccount", account.clone());
        set_field(spec, "serviceAccountName", account);
    }
    for list in CONTAINER_LISTS {
        items_mut(spec, &[list]).for_each(default_container);
    }
    edit(spec, "volumes.*", volumes::default_volume);
}

fn default_container(container: &mut Value) {
    apply_defaults(container, CONTAINER_DEFAULTS);
    if container["imagePullPolicy"].is_null() {
        let uses_latest_tag = uses_latest_tag(container["image"].as_str().unwrap_or_default());
        set_field(
            container,
            "imagePullPolicy",
            if uses_latest_tag { "Always" } else { "IfNotPresent" },
        );
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        edit(container, probe, |probe| {
            apply_defaults(probe, PROBE_DEFAULTS);
            apply_defaults(probe, HANDLER_DEFAULTS);
        });
    }
    for hook in ["lifecycle.postStart", "lifecycle.preStop"] {
        edit(container, hook, |handler| {
            apply_defaults(handler, HANDLER_DEFAULTS)
        });
    }
}

/// Whether a string is an image reference with the tag `latest`, or with neither tag nor digest.
fn uses_latest_tag(image: &str) -> bool {
    let is_sha256_hex = |text: &str| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let name = match image.split_once(":latest@sha256:") {
        Some((name, digest)) if is_sha256_hex(digest) => name,
        Some(_) | None => image.strip_suffix(":latest").unwrap_or(image),
    };
    let path = name
        .split_once('/')
        .filter(|(host, _)| is_registry(host))
        .map_or(name, |(_, path)| path);
    let implicit_prefix = if name.contains('/') { "" } else { "library/" };
    !is_sha256_hex(image)
        && implicit_prefix.len() + path.len() <= 255
        && path.split('/').all(is_repository_part)
}

fn is_registry(text: &str) -> bool {
    let (host, port) = text.split_once(':').unwrap_or((text, "0"));
    port.parse::<u32>().is_ok()
        && machinery::names::dns1123_subdomain_problems(&host.to_ascii_lowercase()).is_empty()
}

fn is_repository_part(part: &str) -> bool {
    let is_lower_alphanumeric = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    part.starts_with(is_lower_alphanumeric)
        && part.ends_with(is_lower_alphanumeric)
        && part.split(is_lower_alphanumeric).all(is_separator)
}

/// Drops the fields of a pod or template whose feature gates are off by default.
pub(crate) fn drop_disabled_fields(pod: &mut Value) {
    edit(pod, "spec", |spec| {
        remove(spec, &DISABLED_IN_SPEC);
        let mut image_volumes = BTreeSet::new();
        drop_items(spec, "volumes", |volume| {
            let is_image = !volume["image"].is_null();
            image_volumes.extend(is_image.then(|| volume["name"].as_str().unwrap_or_default().to_owned()));
            is_image
        });
        for list in CONTAINER_LISTS {
            for container in items_mut(spec, &[list]) {
                remove(container, &DISABLED_IN_CONTAINER);
                drop_items(container, "volumeMounts", |mount| {
                    image_volumes.contains(mount["name"].as_str().unwrap_or_default())
                });
                if list != "initContainers" || !is_sidecar(container) {
                    remove(container, &["restartPolicy"]);
                }
                if let Some(lifecycle) = container.get_mut("lifecycle").and_then(Value::as_object_mut)
                    && lifecycle.remove("stopSignal").is_some()
                    && lifecycle.is_empty()
                {
                    remove(container, &["lifecycle"]);
                }
            }
        }
    });
}

/// Drops the matching items of a list, and the list itself if that empties it.
fn drop_items(parent: &mut Value, list: &str, mut is_dropped: impl FnMut(&Value) -> bool) {
    if let Some(items) = parent.get_mut(list).and_then(Value::as_array_mut) {
        items.retain(|item| !is_dropped(item));
        if items.is_empty() {
            remove(parent, &[list]);
        }
    }
}
