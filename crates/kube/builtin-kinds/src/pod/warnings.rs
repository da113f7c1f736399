//! Warnings about deprecated or probably mistaken settings in pods and pod templates.

use std::collections::{BTreeMap, BTreeSet};

use super::annotations::{
    APP_ARMOR_ANNOTATION_PREFIX, POD_SECCOMP_ANNOTATION, SECCOMP_ANNOTATION_PREFIX, profile_from_annotation,
};
use super::scheduling::{PREFERRED_TERMS, REQUIRED_TERMS, each_affinity_term};
use super::{each_container, resources};
use crate::Field;
use crate::formats::{dns_label, label_value};
use crate::ip::warn_ip;

/// Deprecated node labels, each with the version that deprecated it and its replacement.
pub(crate) const DEPRECATED_NODE_LABELS: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "v1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "v1.14", "kubernetes.io/os"),
    (
        "beta.kubernetes.io/instance-type",
        "v1.17",
        "node.kubernetes.io/instance-type",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "v1.17",
        "topology.kubernetes.io/region",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "v1.17",
        "topology.kubernetes.io/zone",
    ),
];
/// Deprecated volume sources, with their deprecation versions.
pub(crate) const DEPRECATED_VOLUME_SOURCES: [(&str, &str); 9] = [
    ("cephfs", "v1.28, non-functional in v1.31+"),
    ("flocker", "v1.22, non-functional in v1.25+"),
    ("gitRepo", "v1.11, and disabled by default in v1.33+"),
    ("glusterfs", "v1.25, non-functional in v1.26+"),
    ("photonPersistentDisk", "v1.11, non-functional in v1.16+"),
    ("quobyte", "v1.22, non-functional in v1.25+"),
    ("rbd", "v1.28, non-functional in v1.31+"),
    ("scaleIO", "v1.16, non-functional in v1.22+"),
    ("storageos", "v1.22, non-functional in v1.25+"),
];
/// Non-functional annotations, each with the version that disabled it and the field that replaces it.
const NON_FUNCTIONAL_ANNOTATIONS: [(&str, &str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "v1.16",
        "priorityClassName",
    ),
    ("security.alpha.kubernetes.io/sysctls", "v1.11", "sysctls"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "v1.11", "sysctls"),
];

/// Warns about a pod on create only, because the affected fields are immutable.
pub(super) fn warn_pod(pod: Field) {
    if !pod.is_update() {
        warn_name(pod, "the Pod's hostname");
        warn_template(pod);
    }
}

pub(super) fn warn_status(pod: Field) {
    warn_addresses(pod.at("status.podIPs"));
    warn_addresses(pod.at("status.hostIPs"));
}

fn warn_addresses(list: Field) {
    list.each(|entry| warn_ip(entry.at("ip")));
}

/// Warns if a new object's name is unsuitable for the host names derived from it.
pub(crate) fn warn_name(object: Field, used_in: &str) {
    let name = object.at("metadata.name");
    let problems = dns_label(name.text());
    if !object.is_update() && !problems.is_empty() {
        name.warn(format_args!("this is used in {used_in}, which can result in surprising behavior; a DNS label is recommended: [{}]", problems.join(" ")));
    }
}

/// Warns about a template when its owner is created or its generation changes.
pub(crate) fn warn_template(template: Field) {
    if !template.root().at("metadata.generation").changed() {
        return;
    }
    let spec = template.at("spec");
    warn_scheduling(spec);
    template
        .at("metadata.annotations")
        .then(|annotations| warn_annotations(annotations, spec));
    for volume in spec.at("volumes").items() {
        volume
            .at("ephemeral.volumeClaimTemplate.spec")
            .then(crate::claim::warn_spec);
        for (source, deprecation) in DEPRECATED_VOLUME_SOURCES
            .into_iter()
            .filter(|(source, _)| volume.has(source))
        {
            volume
                .at(if source == "storageos" {
                    "storageOS"
                } else {
                    source
                })
                .warn(format_args!("deprecated in {deprecation}"));
        }
    }
    for (list, key) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        for item in duplicate_items(&spec.at(list), key) {
            item.at(key)
                .warn(format_args!("duplicate {key} {:?}", item.text_at(key)));
        }
    }
    for secret in spec
        .at("imagePullSecrets")
        .items()
        .filter(|secret| secret.at("name").is_empty())
    {
        secret.at("name").warn("invalid empty name \"\"");
    }
    warn_fractional_bytes(spec.at("overhead"));
    each_container(spec, warn_container);
    warn_ports(spec);
    warn_addresses(spec.at("hostAliases"));
    spec.at("dnsConfig.nameservers").each(warn_ip);
    if spec.int_at("terminationGracePeriodSeconds") < 0 {
        spec.at("terminationGracePeriodSeconds")
            .warn("must be >= 0; negative values are invalid and will be treated as 1");
    }
}

/// Returns the list items that repeat an earlier item's key.
fn duplicate_items<'a>(list: &'a Field, key: &'a str) -> impl Iterator<Item = Field<'a>> {
    let mut seen = BTreeSet::new();
    list.items().filter(move |item| !seen.insert(item.text_at(key)))
}

/// Returns the warning for a deprecated node label.
pub(crate) fn node_label_warning(key: &str) -> Option<String> {
    if key == "node-role.kubernetes.io/master" {
        return Some("use \"node-role.kubernetes.io/control-plane\" instead".to_owned());
    }
    let (_, since, successor) = DEPRECATED_NODE_LABELS.iter().find(|(label, ..)| *label == key)?;
    Some(format!("deprecated since {since}; use {successor:?} instead"))
}

/// Warns at a field if `key` is a deprecated node label.
pub(crate) fn warn_node_label(warning_field: Field, key: &str) {
    if let Some(advice) = node_label_warning(key) {
        warning_field.warn(advice);
    }
}

fn warn_label_key(key: Field) {
    if let Some(advice) = node_label_warning(key.text()) {
        key.warn(format_args!("{} is {advice}", key.text()));
    }
}

pub(crate) fn warn_node_selector_term(term: Field) {
    term.at("matchExpressions")
        .each(|requirement| warn_label_key(requirement.at("key")));
}

fn warn_scheduling(spec: Field) {
    for (key, entry) in spec.at("nodeSelector").entries() {
        warn_node_label(entry, key);
    }
    let node_affinity = spec.at("affinity.nodeAffinity");
    node_affinity
        .at(REQUIRED_TERMS)
        .at("nodeSelectorTerms")
        .each(warn_node_selector_term);
    node_affinity
        .at(PREFERRED_TERMS)
        .each(|preferred| warn_preference(preferred.at("preference")));
    spec.at("topologySpreadConstraints")
        .each(|constraint| warn_label_key(constraint.at("topologyKey")))
        .each(warn_pod_selector);
    each_affinity_term(spec, warn_pod_selector);
}

/// Warns about invalid label values, which a preferred term may contain.
fn warn_preference(term: Field) {
    warn_node_selector_term(term);
    for requirement in term.at("matchExpressions").items() {
        for value in requirement.at("values").items() {
            for problem in label_value(value.text()) {
                value.warn(format_args!("{} is invalid, {problem}", value.text()));
            }
        }
    }
}

fn warn_pod_selector(term: Field) {
    if !term.has("labelSelector") {
        term.at("labelSelector")
            .warn("a null labelSelector results in matching no pod");
    }
}

fn warn_annotations(annotations: Field, spec: Field) {
    let warn_replaced = |key: &str, since: &str, field: &str| {
        annotations.key(key).then(|entry| {
            entry.warn(format_args!(
                "non-functional in {since}+; use the {field:?} field instead"
            ))
        });
    };
    let warn_seccomp = |owner: Field, key: &str| {
        if !owner.has("securityContext.seccompProfile") {
            warn_replaced(key, "v1.27", "seccompProfile");
        }
    };
    for (key, since, field) in NON_FUNCTIONAL_ANNOTATIONS {
        warn_replaced(key, since, field);
    }
    warn_seccomp(spec, POD_SECCOMP_ANNOTATION);
    // In a template, a container with `appArmorProfile` gets no warning about the AppArmor annotation. In a pod it
    // does, because the server may have filled in that field from the annotation.
    let is_pod = spec.root().text_at("kind") == "Pod";
    each_container(spec, |container| {
        const APP_ARMOR_FIELD: &str = "securityContext.appArmorProfile";
        let name = container.text_at("name");
        warn_seccomp(container, &format!("{SECCOMP_ANNOTATION_PREFIX}{name}"));
        annotations
            .key(&format!("{APP_ARMOR_ANNOTATION_PREFIX}{name}"))
            .then(|entry| {
                if (is_pod || !container.has(APP_ARMOR_FIELD))
                    && profile_from_annotation(entry.text()).as_ref() != Some(spec.at(APP_ARMOR_FIELD).value)
                {
                    entry.warn("deprecated since v1.30; use the \"appArmorProfile\" field instead");
                }
            });
    });
}

fn warn_fractional_bytes(list: Field) {
    for amount in ["memory", "ephemeral-storage"].map(|name| list.key(name)) {
        if resources::is_fractional_quantity(amount) {
            amount.warn(format_args!(
                "fractional byte value {} is invalid, must be an integer",
                amount.value
            ));
        }
    }
}

fn warn_container(container: Field) {
    warn_fractional_bytes(container.at("resources.limits"));
    warn_fractional_bytes(container.at("resources.requests"));
    for variable in duplicate_items(&container.at("env"), "name") {
        let (name, value) = (variable.text_at("name"), variable.text_at("value"));
        let reference = format!("$({name})");
        let references_previous_value = value != reference && value.contains(&reference);
        if !references_previous_value {
            variable.warn(format_args!(
                "hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
}

/// Warns about ports that repeat the number or name of an earlier port in the pod.
fn warn_ports(spec: Field) {
    let lists = super::CONTAINER_LISTS.map(|list| spec.at(list));
    let containers: Vec<Field> = lists.iter().flat_map(Field::items).collect();
    let ports: Vec<Field> = containers
        .iter()
        .filter_map(|container| container.get("ports"))
        .collect();
    let (mut numbers, mut names) = (BTreeMap::new(), BTreeMap::new());
    for port in ports.iter().flat_map(Field::items) {
        let is_different_entry = |first: Field| !std::ptr::eq(first.value, port.value);
        let first = *numbers
            .entry((port.int_at("containerPort"), port.text_at("protocol")))
            .or_insert(port);
        if let Some(conflict) = port_conflict(port, first).filter(|_| is_different_entry(first)) {
            port.warn(format_args!("{conflict} port definition with {first}"));
        }
        let name = port.text_at("name");
        let first = *names.entry(name).or_insert(port);
        if !name.is_empty() && is_different_entry(first) {
            port.warn(format_args!("duplicate port name {name:?} with {first}, services and probes that select ports by name will use {first}"));
        }
    }
}

fn port_conflict(one: Field, other: Field) -> Option<&'static str> {
    match [one, other].map(|port| (port.text_at("hostIP"), port.int_at("hostPort"))) {
        [one, other] if one == other => Some("duplicate"),
        [(_, 0), _] | [_, (_, 0)] => Some("overlapping"),
        [("", one), (_, other)] | [(_, one), ("", other)] if one == other => Some("dangerously ambiguous"),
        _ => None,
    }
}
