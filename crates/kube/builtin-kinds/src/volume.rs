//! PersistentVolumes. Their sources are those of pod volumes, but without a namespace.

use serde_json::{Value, json};

use crate::formats::{dns_label, dns_subdomain};
use crate::paths::{default_at, edit, remove_fields_at};
use crate::pod::{scheduling, volumes, warnings};
use crate::{Field, Rule, Strategy, claim, set_field};

const RECLAIM_POLICY_FIELD: &str = "persistentVolumeReclaimPolicy";
const TRANSITION_TIME_FIELD: &str = "lastPhaseTransitionTime";
/// The deprecated predecessor of `mountOptions`.
const MOUNT_OPTIONS_ANNOTATION: &str = "volume.beta.kubernetes.io/mount-options";

pub(crate) static PERSISTENT_VOLUME: Strategy = Strategy {
    default: Some(|volume| {
        default_at(
            volume,
            "spec",
            &json!({RECLAIM_POLICY_FIELD: "Retain", "volumeMode": "Filesystem"}),
        );
        edit(volume, "spec", volumes::default_source);
        claim::default_phase(volume);
    }),
    create: Some(|volume| {
        let status =
            json!({"phase": "Pending", TRANSITION_TIME_FIELD: volume["metadata"]["creationTimestamp"]});
        set_field(volume, "status", status);
    }),
    update_status: Some(|volume, old, now| {
        edit(volume, "status", |status| {
            set_transition_time(status, &old["status"], now)
        })
    }),
    validate: Some(validate),
    validate_update: Some(validate_update),
    warn: Some(warn),
    returns_deleted: true,
    ..Strategy::PLAIN
};

/// The volume sources. If several are set, the first is validated and the others are rejected.
const VOLUME_SOURCES: [(&str, Rule); 22] = [
    ("hostPath", volumes::validate_host_path),
    ("gcePersistentDisk", |disk| {
        volumes::validate_gce_persistent_disk(disk.reported_as("persistentDisk"))
    }),
    ("awsElasticBlockStore", volumes::validate_aws_elastic_block_store),
    ("glusterfs", |source| {
        volumes::validate_glusterfs(source);
        source.at("endpointsNamespace").is(dns_label);
    }),
    ("flocker", volumes::validate_flocker),
    ("nfs", volumes::validate_nfs),
    ("rbd", volumes::validate_rbd),
    ("quobyte", volumes::validate_quobyte),
    ("cephfs", volumes::validate_cephfs),
    ("iscsi", validate_iscsi),
    ("cinder", |source| {
        volumes::validate_cinder(source);
        require_secret_field(source, "secretRef.namespace");
    }),
    ("fc", volumes::validate_fc),
    ("flexVolume", volumes::validate_flex_volume),
    ("azureFile", |source| {
        volumes::validate_azure_file(source);
        source.get("secretNamespace").map(Field::required);
    }),
    ("vsphereVolume", volumes::validate_vsphere_volume),
    ("photonPersistentDisk", volumes::validate_photon_persistent_disk),
    ("portworxVolume", volumes::validate_portworx_volume),
    ("azureDisk", volumes::validate_azure_disk),
    ("scaleIO", volumes::validate_scale_io),
    ("local", volumes::validate_host_path),
    ("storageos", |source| {
        volumes::validate_storageos(source);
        require_secret_field(source, "secretRef.namespace");
    }),
    ("csi", validate_csi),
];

/// The sources that support [`MOUNT_OPTIONS_ANNOTATION`].
const SOURCES_WITH_MOUNT_OPTIONS: [&str; 13] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "gcePersistentDisk",
    "glusterfs",
    "iscsi",
    "nfs",
    "photonPersistentDisk",
    "quobyte",
    "rbd",
    "vsphereVolume",
];

/// Sets the time of the last phase transition, unless the client set it.
fn set_transition_time(status: &mut Value, old: &Value, now: jiff::Timestamp) {
    if !status[TRANSITION_TIME_FIELD].is_null() && status[TRANSITION_TIME_FIELD] != old[TRANSITION_TIME_FIELD]
    {
        return;
    }
    let transition_time = if status["phase"] == old["phase"] {
        old[TRANSITION_TIME_FIELD].clone()
    } else {
        format!("{now:.0}").into()
    };
    set_field(status, TRANSITION_TIME_FIELD, transition_time);
}

fn validate(volume: Field) {
    let spec = volume.at("spec");
    claim::validate_access_modes(spec.at("accessModes").required());
    let capacity = spec.at("capacity").optional().required();
    if capacity.len() != 1 || !capacity.has("storage") {
        capacity.unsupported(&["storage"]);
    }
    capacity
        .entries()
        .for_each(|(_, amount)| claim::validate_capacity(amount.positive()));
    let policy = spec
        .at(RECLAIM_POLICY_FIELD)
        .one_of(&["Delete", "Recycle", "Retain"]);
    if spec.has("nodeAffinity") {
        spec.at("nodeAffinity.required")
            .required_as("must specify required node constraints")
            .then(scheduling::validate_node_selector);
    }
    validate_source(spec);
    if policy.text() == "Recycle" && is_root_path(spec.at("hostPath.path").text()) {
        policy.forbidden("may not be 'recycle' for a hostPath mount of '/'");
    }
    spec.at("storageClassName").is(dns_subdomain);
    spec.at("volumeMode").one_of(&["Block", "Filesystem"]);
    if let Some(class) = spec.get("volumeAttributesClassName") {
        class
            .required_as("an empty string is disallowed")
            .is(dns_subdomain);
        spec.at("csi")
            .required_as("has to be specified when using volumeAttributesClassName");
    }
    if spec.count_set_fields(&SOURCES_WITH_MOUNT_OPTIONS) == 0 {
        volume
            .at("metadata.annotations")
            .key(MOUNT_OPTIONS_ANNOTATION)
            .reported_as(MOUNT_OPTIONS_ANNOTATION)
            .forbid_if_set("may not specify mount options for this volume type");
    }
}

/// Validates a VolumeAttachment's `inlineVolumeSpec`.
pub(crate) fn validate_inline(spec: Field) {
    const INLINE: &str = "in the context of inline volumes";
    for field in ["claimRef", "capacity", "nodeAffinity", "storageClassName"] {
        spec.at(field)
            .forbid_if_set(format_args!("may not be specified {INLINE}"));
    }
    spec.at("csi")
        .required_as(&format!("has to be specified {INLINE}"));
    claim::validate_access_modes(spec.at("accessModes").required());
    for (field, allowed, why) in [
        (RECLAIM_POLICY_FIELD, "Retain", "may only be"),
        (
            "volumeMode",
            "Filesystem",
            "may not specify volumeMode other than",
        ),
    ] {
        if spec.at(field).text() != allowed {
            spec.at(field)
                .forbid_if_set(format_args!("{why} {allowed} {INLINE}"));
        }
    }
    validate_source(spec);
}

fn validate_source(spec: Field) {
    let mut present = VOLUME_SOURCES.iter().filter(|(name, _)| spec.has(name));
    let Some((first, rule)) = present.next() else {
        return spec.report_required("must specify a volume type");
    };
    rule(spec.at(first));
    if *first == "local" {
        spec.at("nodeAffinity")
            .required_as("Local volume requires node affinity");
    }
    for &(name, rule) in present {
        const MULTIPLE_SOURCES: &str = "may not specify more than 1 volume type";
        match name {
            // Kubernetes accepts `flexVolume` as a second source.
            "flexVolume" => rule(spec.at(name)),
            "cephfs" => spec.at("cephFS").forbidden(MULTIPLE_SOURCES),
            _ => spec.at(name).forbidden(MULTIPLE_SOURCES),
        }
    }
}

fn is_root_path(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|step| matches!(step, "" | "." | ".."))
}

fn require_secret_field(source: Field, path: &str) {
    if source.has("secretRef") {
        source.at(path).required();
    }
}

fn validate_iscsi(source: Field) {
    volumes::validate_iscsi(source);
    require_secret_field(source, "secretRef.name");
    let portal = source.at("targetPortal").reported_as("targetportal");
    portal.must(
        !source.has("initiatorName") || source.root().at("metadata.name").len() + portal.len() < 64,
        "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters \
         if iscsi.initiatorName is specified.",
    );
}

fn validate_csi(source: Field) {
    volumes::validate_csi_driver_name(source.at("driver"));
    source.at("volumeHandle").required();
    for name in [
        "controllerPublishSecretRef",
        "controllerExpandSecretRef",
        "nodePublishSecretRef",
        "nodeExpandSecretRef",
    ] {
        source.at(name).then(|secret| {
            secret.at("name").required().is(dns_subdomain);
            secret.at("namespace").required().is(dns_label);
        });
    }
}

fn validate_update(volume: Field) {
    let spec = volume.at("spec");
    let mut sources = spec.value.clone();
    if spec.at("csi.controllerExpandSecretRef").old().is_null() {
        remove_fields_at(&mut sources, "csi", &["controllerExpandSecretRef"]);
    }
    if VOLUME_SOURCES
        .iter()
        .any(|(name, _)| sources[name] != spec.old()[name])
    {
        spec.at("persistentvolumesource")
            .forbidden("spec.persistentvolumesource is immutable after creation");
    }
    claim::check_volume_mode_unchanged(volume);
    let affinity = volume.at("spec.nodeAffinity");
    affinity.reported_as("nodeAffinity").must(
        affinity.old().is_null() || is_equivalent_affinity(affinity.value, affinity.old()),
        "field is immutable, except for updating from beta label to GA",
    );
    let attributes_class = spec.at("volumeAttributesClassName");
    if attributes_class.changed() && !attributes_class.is_set() {
        attributes_class.forbidden("update from non-nil value to nil is forbidden");
    }
}

/// Returns whether two node affinities are equal once beta labels are replaced by their stable names.
fn is_equivalent_affinity(new: &Value, old: &Value) -> bool {
    let extract_keys = |affinity: &Value| {
        let (mut rest, mut keys) = (affinity.clone(), Vec::new());
        edit(
            &mut rest,
            "required.nodeSelectorTerms.*.matchExpressions.*",
            |requirement| keys.push(requirement["key"].take()),
        );
        (rest, keys)
    };
    let ((new, new_keys), (old, old_keys)) = (extract_keys(new), extract_keys(old));
    let is_same_or_stable = |(new, old): (&Value, &Value)| {
        new == old
            || warnings::DEPRECATED_NODE_LABELS
                .iter()
                .any(|(beta, _, stable)| old == beta && new == stable)
    };
    new == old && new_keys.iter().zip(&old_keys).all(is_same_or_stable)
}

fn warn(volume: Field) {
    let spec = volume.at("spec");
    claim::warn_class_annotation(volume);
    volume
        .at("metadata.annotations")
        .key(MOUNT_OPTIONS_ANNOTATION)
        .then(|options| options.warn("deprecated since v1.31; use \"mountOptions\" attribute instead"));
    if spec.at(RECLAIM_POLICY_FIELD).text() == "Recycle" {
        spec.at(RECLAIM_POLICY_FIELD).warn(
            "The Recycle reclaim policy is deprecated. \
             Instead, the recommended approach is to use dynamic provisioning.",
        );
    }
    spec.at("nodeAffinity.required.nodeSelectorTerms")
        .each(warnings::warn_node_selector_term);
    for (source, deprecation) in warnings::DEPRECATED_VOLUME_SOURCES {
        if spec.has(source) && !matches!(source, "flocker" | "quobyte") {
            spec.at(if source == "storageos" {
                "storageOS"
            } else {
                source
            })
            .warn(format_args!("deprecated in {deprecation}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn an_affinity_changes_only_from_beta_labels_to_stable_ones() {
        let [beta, stable] = ["beta.kubernetes.io/os", "kubernetes.io/os"].map(|key| {
            let terms = json!([{"matchExpressions": [{"key": key, "operator": "Exists"}]}]);
            json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}})
        });
        assert_eq!(rejections(validate_update, &stable, Some(&beta)), "");
        assert_eq!(
            rejections(validate_update, &beta, Some(&stable)),
            "Invalid nodeAffinity"
        );
    }

    #[test]
    fn the_transition_time_defaults_to_the_phase_change() {
        let old = json!({"phase": "Pending", TRANSITION_TIME_FIELD: "old"});
        for (phase, sent, expected) in [
            ("Pending", None, "old"),
            ("Bound", Some("old"), "1970-01-01T00:00:00Z"),
            ("Bound", Some("explicit"), "explicit"),
        ] {
            let mut status = json!({"phase": phase, TRANSITION_TIME_FIELD: sent});
            set_transition_time(&mut status, &old, jiff::Timestamp::UNIX_EPOCH);
            assert_eq!(status[TRANSITION_TIME_FIELD], expected);
        }
    }
}
