//! Well-known pod annotations, most of them predecessors of fields.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{CONTAINER_LISTS, each_container, item_names, scheduling, security, volumes};
use crate::{Field, Problems, default_field, field_mut, items_mut};

pub(super) const MIRROR_POD_ANNOTATION: &str = "kubernetes.io/config.mirror";
pub(super) const POD_SECCOMP_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// The seccomp annotation's prefix, followed by a container name.
pub(super) const SECCOMP_ANNOTATION_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
/// The AppArmor annotation's prefix, followed by a container name.
pub(super) const APP_ARMOR_ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const DELETION_COST_ANNOTATION: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/tolerations";
/// The tolerations annotation is parsed up to this many bytes. Larger annotations are rejected anyway.
const MAX_TOLERATIONS_BYTES: usize = 256 * 1_024;

pub(super) fn validate(annotations: Field, spec: Field) {
    if annotations.is_empty() {
        return;
    }
    let containers: BTreeSet<&str> = CONTAINER_LISTS
        .iter()
        .flat_map(|list| item_names(&spec.value[list]))
        .collect();
    for (key, entry) in annotations.entries() {
        let text = entry.text();
        if key == MIRROR_POD_ANNOTATION {
            entry.must(
                spec.has("nodeName"),
                "must set spec.nodeName if mirror pod annotation is set",
            );
        } else if key == DELETION_COST_ANNOTATION {
            let is_canonical = text == "0" || !text.starts_with(['+', '0']);
            entry.must(
                is_canonical && text.parse::<i32>().is_ok(),
                "must be a 32bit integer",
            );
        } else if key == TOLERATIONS_ANNOTATION && (1..=MAX_TOLERATIONS_BYTES).contains(&text.len()) {
            match serde_json::from_str::<Vec<Value>>(text) {
                Ok(list) => scheduling::validate_tolerations(entry.reported_as(key).with_value(&list.into())),
                Err(error) => annotations.with_value(&key.into()).invalid(error),
            }
        } else if key == POD_SECCOMP_ANNOTATION || key.starts_with(SECCOMP_ANNOTATION_PREFIX) {
            entry
                .reported_as(key)
                .must(seccomp_profile(text).is_some(), "must be a valid seccomp profile")
                .check_text(
                    text.strip_prefix("localhost/").unwrap_or_default(),
                    volumes::relative_path_problems,
                );
        } else if let Some(container) = key.strip_prefix(APP_ARMOR_ANNOTATION_PREFIX) {
            entry
                .with_value(&container.into())
                .must(containers.contains(container), "container not found");
            entry.must(
                text.is_empty() || profile_from_annotation(text).is_some(),
                format_args!("invalid AppArmor profile name: {text:?}"),
            );
        }
    }
}

/// Rejects changes to annotations that the kubelet has already acted on.
pub(super) fn validate_update(annotations: Field) {
    let old = annotations.with_value(annotations.old());
    let removed = old
        .entries()
        .filter(|(key, _)| annotations.value.get(key).is_none());
    for (key, _) in annotations.entries().chain(removed) {
        let description = match key {
            MIRROR_POD_ANNOTATION => "mirror pod annotation",
            _ if key.starts_with(APP_ARMOR_ANNOTATION_PREFIX) => "AppArmor annotations",
            _ => continue,
        };
        let entry = annotations.key(key);
        if entry.changed() {
            let verb = if entry.old().is_null() {
                "add"
            } else {
                "remove or update"
            };
            entry.forbidden(format_args!("may not {verb} {description}"));
        }
    }
}

/// Converts an annotation value to the equivalent profile field.
pub(super) fn profile_from_annotation(annotation: &str) -> Option<Value> {
    Some(match annotation {
        "unconfined" => json!({"type": "Unconfined"}),
        "runtime/default" => json!({"type": "RuntimeDefault"}),
        _ => json!({"type": "Localhost", "localhostProfile": annotation.strip_prefix("localhost/")?}),
    })
}

fn seccomp_profile(annotation: &str) -> Option<Value> {
    profile_from_annotation(if annotation == "docker/default" {
        "runtime/default"
    } else {
        annotation
    })
}

/// Checks that a profile's annotation and field agree if both are set.
pub(super) fn check_annotations_match_fields(pod: Field) {
    let (Some(annotations), spec) = (pod.get("metadata.annotations"), pod.at("spec")) else {
        return;
    };
    let check_match = |field: Field,
                       key: &str,
                       profile_kind: &str,
                       parse_profile: fn(&str) -> Option<Value>| {
        let Some(annotation_profile) = annotations.value[key]
            .as_str()
            .map(|text| parse_profile(text).unwrap_or_default())
        else {
            return;
        };
        match field.text_at("type") {
            kind @ ("Localhost" | "RuntimeDefault" | "Unconfined") if annotation_profile["type"] != kind => {
                field.at("type").forbidden(format_args!(
                    "{profile_kind} type in annotation and field must match"
                ));
            }
            "Localhost" if annotation_profile != *field.value => {
                field.at("localhostProfile").forbidden(format_args!(
                    "{profile_kind} profile in annotation and field must match"
                ));
            }
            _ => {}
        }
    };
    check_match(
        spec.at("securityContext.seccompProfile"),
        POD_SECCOMP_ANNOTATION,
        "seccomp",
        seccomp_profile,
    );
    let mut seen_containers = BTreeSet::new();
    each_container(spec, |container| {
        let name = container.text_at("name");
        if !seen_containers.insert(name.to_owned()) {
            return;
        }
        check_match(
            container.at("securityContext.seccompProfile"),
            &format!("{SECCOMP_ANNOTATION_PREFIX}{name}"),
            "seccomp",
            seccomp_profile,
        );
        if spec.text_at("os.name") != "windows" {
            let [container_profile, pod_profile] =
                [&container, &spec].map(|owner| owner.at("securityContext.appArmorProfile"));
            let field = if container_profile.is_set() {
                container_profile
            } else {
                container_profile.with_value(pod_profile.value)
            };
            check_match(
                field,
                &format!("{APP_ARMOR_ANNOTATION_PREFIX}{name}"),
                "apparmor",
                profile_from_annotation,
            );
        }
    });
}

/// Copies a new pod's AppArmor annotations to the containers that lack the profile field.
pub(super) fn app_armor_to_fields(pod: &mut Value) {
    if pod["spec"]["os"]["name"] == "windows" {
        return;
    }
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    let mut profiles: serde_json::Map<String, Value> = annotations
        .filter_map(|(key, value)| {
            Some((
                key.strip_prefix(APP_ARMOR_ANNOTATION_PREFIX)?.to_owned(),
                profile_from_annotation(value.as_str()?)?,
            ))
        })
        .filter(|(_, profile)| {
            let mut problems = Problems::default();
            problems.check(profile, None, security::validate_app_armor);
            problems.count() == 0 && *profile != pod["spec"]["securityContext"]["appArmorProfile"]
        })
        .collect();
    for list in CONTAINER_LISTS {
        for container in items_mut(pod, &["spec", list]) {
            if let Some(profile) = container["name"].as_str().and_then(|name| profiles.remove(name))
                && let Some(context) = field_mut(container, "securityContext")
            {
                default_field(context, "appArmorProfile", profile);
            }
        }
    }
}
