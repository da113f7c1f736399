//! A pod's volumes, and the sources that they share with PersistentVolumes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::downward;
use crate::formats::{dns_label, dns_subdomain, problem_unless};
use crate::paths::Literal::{Bool, Int, Object, Text};
use crate::paths::{Defaults, apply_defaults, edit};
use crate::{Field, Rule, claim, default_field};

/// The volume sources. If several are set, the first in this order is validated and the others are rejected.
const VOLUME_SOURCES: [(&str, Rule); 29] = [
    ("emptyDir", validate_empty_dir),
    ("hostPath", validate_host_path),
    ("gitRepo", validate_git_repo),
    ("gcePersistentDisk", validate_gce_persistent_disk),
    ("awsElasticBlockStore", validate_aws_elastic_block_store),
    ("secret", |source| validate_key_projection(source, "secretName")),
    ("nfs", validate_nfs),
    ("iscsi", validate_iscsi),
    ("glusterfs", validate_glusterfs),
    ("flocker", validate_flocker),
    ("persistentVolumeClaim", |source| {
        require_fields(source, &["claimName"])
    }),
    ("rbd", validate_rbd),
    ("cinder", validate_cinder),
    ("cephfs", validate_cephfs),
    ("quobyte", validate_quobyte),
    ("downwardAPI", validate_downward_api),
    ("fc", validate_fc),
    ("flexVolume", validate_flex_volume),
    ("configMap", |source| validate_key_projection(source, "name")),
    ("azureFile", validate_azure_file),
    ("vsphereVolume", validate_vsphere_volume),
    ("photonPersistentDisk", validate_photon_persistent_disk),
    ("portworxVolume", validate_portworx_volume),
    ("azureDisk", validate_azure_disk),
    ("storageos", validate_storageos),
    ("projected", validate_projected),
    ("scaleIO", validate_scale_io),
    ("csi", validate_csi),
    ("ephemeral", validate_ephemeral),
];

const SOURCE_DEFAULTS: &Defaults = &[
    ("azureDisk.cachingMode", Text("ReadWrite")),
    ("azureDisk.fsType", Text("ext4")),
    ("azureDisk.kind", Text("Shared")),
    ("azureDisk.readOnly", Bool(false)),
    ("configMap.defaultMode", Int(0o644)),
    ("downwardAPI.defaultMode", Int(0o644)),
    ("downwardAPI.items.*.fieldRef.apiVersion", Text("v1")),
    ("ephemeral.volumeClaimTemplate.spec", Object),
    ("hostPath.type", Text("")),
    ("iscsi.iscsiInterface", Text("default")),
    ("projected.defaultMode", Int(0o644)),
    (
        "projected.sources.*.downwardAPI.items.*.fieldRef.apiVersion",
        Text("v1"),
    ),
    (
        "projected.sources.*.serviceAccountToken.expirationSeconds",
        Int(3_600),
    ),
    ("rbd.keyring", Text("/etc/ceph/keyring")),
    ("rbd.pool", Text("rbd")),
    ("rbd.user", Text("admin")),
    ("scaleIO.fsType", Text("xfs")),
    ("scaleIO.storageMode", Text("ThinProvisioned")),
    ("secret.defaultMode", Int(0o644)),
];

/// Defaults the source of a volume or PersistentVolume spec.
pub(crate) fn default_source(volume: &mut Value) {
    apply_defaults(volume, SOURCE_DEFAULTS);
}

pub(super) fn default_volume(volume: &mut Value) {
    if volume
        .as_object()
        .is_some_and(|fields| fields.keys().all(|field| field == "name"))
    {
        default_field(volume, "emptyDir", Object);
    }
    default_source(volume);
    edit(volume, "ephemeral.volumeClaimTemplate.spec", claim::default_spec);
}

/// Validates a pod's volumes and returns the valid ones.
pub(super) fn validate(volumes: Field<'_>) -> BTreeMap<&str, &Value> {
    let mut valid = BTreeMap::new();
    for ((volume, value), name) in volumes
        .items()
        .zip(volumes.list())
        .zip(super::item_names(volumes.value))
    {
        let is_valid = volume.passes(|volume| {
            validate_source(volume);
            volume.at("name").required().is(dns_label);
            if valid.contains_key(name) {
                volume.at("name").duplicate();
            }
        });
        if is_valid {
            valid.insert(name, value);
        }
    }
    valid
}

fn validate_source(volume: Field) {
    let mut present = VOLUME_SOURCES.iter().filter(|(name, _)| volume.has(name));
    match present.next() {
        Some(("gcePersistentDisk", rule)) => {
            rule(volume.at("gcePersistentDisk").reported_as("persistentDisk"))
        }
        Some((name, rule)) => rule(volume.at(name)),
        None => volume.report_required("must specify a volume type"),
    }
    for (name, _) in present {
        // Kubernetes' error paths use these spellings.
        let name = match *name {
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            name => name,
        };
        volume
            .at(name)
            .forbidden("may not specify more than 1 volume type");
    }
    if volume.has("iscsi.initiatorName")
        && volume.at("name").len() + volume.at("iscsi.targetPortal").len() >= 64
    {
        volume.at("name").invalid(
            "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is \
             specified.",
        );
    }
}

/// Checks that a path has no `..`.
pub(crate) fn backstep_problems(path: &str) -> Vec<String> {
    problem_unless(path.split('/').all(|step| step != ".."), "must not contain '..'")
}

/// Checks that a path is relative and stays inside its base directory.
pub(super) fn relative_path_problems(path: &str) -> Vec<String> {
    [
        problem_unless(!path.starts_with('/'), "must be a relative path"),
        backstep_problems(path),
    ]
    .concat()
}

fn require_fields(source: Field, fields: &[&str]) {
    for field in fields {
        source.at(field).required();
    }
}

fn validate_secret_ref(reference: Field) {
    reference.then(|reference| require_fields(reference, &["name"]));
}

fn validate_file_mode(mode: Field) {
    mode.must(
        (0..=0o777).contains(&mode.int().unwrap_or(0)),
        "must be a number between 0 and 0777 (octal), both inclusive",
    );
}

/// Validates a file that the kubelet writes. Names that start with `..` are reserved.
pub(super) fn validate_file(file: Field) {
    let path = file.at("path").required().is(relative_path_problems);
    path.must(
        !path.text().starts_with("..") || path.text().starts_with("../"),
        "must not start with '..'",
    );
    validate_file_mode(file.at("mode"));
}

/// Validates a source that projects Secret or ConfigMap keys to files.
fn validate_key_projection(source: Field, name: &str) {
    source.at(name).required();
    validate_file_mode(source.at("defaultMode"));
    for item in source.at("items").items() {
        item.at("key").required();
        validate_file(item);
    }
}

fn validate_downward_api(source: Field) {
    validate_file_mode(source.at("defaultMode"));
    downward::validate_files(source);
}

fn validate_projected(volume: Field) {
    validate_file_mode(volume.at("defaultMode"));
    let sources = volume.at("sources");
    let mut paths = BTreeSet::new();
    for source in sources.items() {
        source
            .at("secret")
            .then(|secret| validate_key_projection(secret, "name"));
        source
            .at("configMap")
            .then(|map| validate_key_projection(map, "name"));
        source.at("downwardAPI").then(downward::validate_files);
        for (_, projection) in source.value.as_object().into_iter().flatten() {
            for path in super::items(&projection["items"]).map(|item| volume.with_value(&item["path"])) {
                path.must(
                    path.is_empty() || paths.insert(path.text()),
                    "conflicting duplicate paths",
                );
            }
        }
        if let Some(token) = source.get("serviceAccountToken") {
            let seconds = token.int_at("expirationSeconds");
            token
                .at("expirationSeconds")
                .must(seconds >= 600, "may not specify a duration less than 10 minutes")
                .must(
                    seconds <= 1 << 32,
                    "may not specify a duration larger than 2^32 seconds",
                );
            validate_file(volume.with_value(token.value));
        }
        if source.len() > 1 {
            source.forbidden("may not specify more than 1 volume type per source");
        }
    }
}

fn validate_empty_dir(source: Field) {
    let limit = source.at("sizeLimit");
    if limit.quantity().is_some_and(|limit| limit.signum() < 0) {
        limit.forbidden("SizeLimit field must be a valid resource quantity");
    }
}

fn validate_ephemeral(source: Field) {
    source.at("volumeClaimTemplate").required().then(|template| {
        template.at("metadata").validate_template_metadata();
        claim::validate_spec(template.at("spec"));
    });
}

fn validate_git_repo(source: Field) {
    source.at("repository").required();
    source.at("directory").is(relative_path_problems);
}

fn validate_csi(source: Field) {
    validate_csi_driver_name(source.at("driver"));
    if let Some(secret) = source.get("nodePublishSecretRef") {
        secret.at("name").required();
        source
            .at("name")
            .with_value(&secret.value["name"])
            .is(dns_subdomain);
    }
}

pub(crate) fn validate_csi_driver_name(name: Field) {
    name.required()
        .or_empty()
        .max_length(63)
        .is(|name| dns_subdomain(&name.to_lowercase()));
}

pub(crate) fn validate_host_path(source: Field) {
    if source.at("path").required().is(backstep_problems).is_set() {
        source.at("type").one_of(&[
            "",
            "BlockDevice",
            "CharDevice",
            "Directory",
            "DirectoryOrCreate",
            "File",
            "FileOrCreate",
            "Socket",
        ]);
    }
}

pub(crate) fn validate_nfs(source: Field) {
    require_fields(source, &["server", "path"]);
    source.at("path").or_empty().must(
        source.text_at("path").starts_with('/'),
        "must be an absolute path",
    );
}

pub(crate) fn validate_iscsi(source: Field) {
    source.at("targetPortal").required();
    source.at("iqn").required().is(iscsi_name_problems);
    source.at("lun").between(0, 255);
    if source.count_set_fields(&["chapAuthDiscovery", "chapAuthSession"]) > 0 {
        source.at("secretRef").required();
    }
    source
        .at("initiatorName")
        .reported_as("initiatorname")
        .is(iscsi_name_problems);
}

/// Validates an iSCSI name (RFC 3720, 3.2.6.3, and RFC 3980).
fn iscsi_name_problems(name: &str) -> Vec<String> {
    let is_id = |length| {
        name.get(4..)
            .is_some_and(|id| id.len() == length && id.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    };
    let is_valid = match name.get(..3) {
        Some("iqn") => is_iqn(name),
        Some("eui") => is_id(16),
        Some("naa") => is_id(32),
        _ => return vec!["must be valid format starting with iqn, eui, or naa".to_owned()],
    };
    problem_unless(is_valid, "must be valid format")
}

fn is_iqn(name: &str) -> bool {
    const PREFIX_PATTERN: &str = "iqn.0000-00.";
    let Some((prefix, rest)) = name.split_at_checked(PREFIX_PATTERN.len()) else {
        return false;
    };
    let (authority, target) = rest.split_once(':').unwrap_or_default();
    prefix.replace(|letter: char| letter.is_ascii_digit(), "0") == PREFIX_PATTERN
        && !authority.is_empty()
        && authority
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        && !target.is_empty()
        && !target
            .bytes()
            .any(|byte| byte.is_ascii_whitespace() || b",;*&$|".contains(&byte))
}

pub(crate) fn validate_fc(source: Field) {
    let targets = source.at("targetWWNs");
    if targets.is_set() {
        targets.must(
            !source.has("wwids"),
            "targetWWNs and wwids can not be specified simultaneously",
        );
        source
            .at("lun")
            .required_as("lun is required if targetWWNs is specified")
            .between(0, 255);
    } else if !source.has("wwids") {
        targets.report_required("must specify either targetWWNs or wwids, but not both");
    }
}

pub(crate) fn validate_gce_persistent_disk(source: Field) {
    source.at("pdName").required();
    source.at("partition").between(1, 255);
}

pub(crate) fn validate_aws_elastic_block_store(source: Field) {
    source.at("volumeID").required();
    source.at("partition").between(1, 255);
}

pub(crate) fn validate_flocker(source: Field) {
    match source.count_set_fields(&["datasetName", "datasetUUID"]) {
        0 => source.report_required("one of datasetName and datasetUUID is required"),
        1 => {}
        _ => source.invalid("datasetName and datasetUUID can not be specified simultaneously"),
    }
    source
        .at("datasetName")
        .is(|name| problem_unless(!name.contains('/'), "must not contain '/'"));
}

pub(crate) fn validate_quobyte(source: Field) {
    const REGISTRY_FORMAT_MESSAGE: &str = "must be a host:port pair or multiple pairs separated by commas";
    let is_pair = |pair: &str| {
        pair.rsplit_once(':')
            .is_some_and(|(host, _)| !host.contains(':') || host.starts_with('[') && host.ends_with(']'))
    };
    source
        .at("registry")
        .required_as(REGISTRY_FORMAT_MESSAGE)
        .then(|registry| {
            if source.at("tenant").len() > 64 {
                source
                    .at("tenant")
                    .report_required("must be a UUID and may not exceed a length of 64 characters");
            } else {
                registry.must(registry.text().split(',').all(is_pair), REGISTRY_FORMAT_MESSAGE);
            }
        });
    source.at("volume").required();
}

pub(crate) fn validate_flex_volume(source: Field) {
    source.at("driver").required();
    for (key, option) in source.at("options").entries() {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            option
                .with_value(&Value::from(key))
                .invalid("kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

pub(crate) fn validate_azure_disk(source: Field) {
    require_fields(source, &["diskName", "diskURI"]);
    source
        .at("cachingMode")
        .one_of(&["None", "ReadOnly", "ReadWrite"]);
    let uri_pattern = match source
        .at("kind")
        .one_of(&["Dedicated", "Managed", "Shared"])
        .text()
    {
        "Managed" => {
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}"
        }
        _ => "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd",
    };
    let uri = source.at("diskURI").or_empty();
    if !uri
        .text()
        .starts_with(uri_pattern.split('{').next().unwrap_or_default())
    {
        uri.unsupported(&[uri_pattern]);
    }
}

pub(crate) fn validate_cinder(source: Field) {
    source.at("volumeID").required();
    validate_secret_ref(source.at("secretRef"));
}

pub(crate) fn validate_storageos(source: Field) {
    source.at("volumeName").required().is(dns_label);
    source.at("volumeNamespace").is(dns_label);
    validate_secret_ref(source.at("secretRef"));
}

pub(crate) fn validate_azure_file(source: Field) {
    require_fields(source, &["secretName", "shareName"]);
}

pub(crate) fn validate_cephfs(source: Field) {
    require_fields(source, &["monitors"]);
}

pub(crate) fn validate_glusterfs(source: Field) {
    require_fields(source, &["endpoints", "path"]);
}

pub(crate) fn validate_photon_persistent_disk(source: Field) {
    require_fields(source, &["pdID"]);
}

pub(crate) fn validate_portworx_volume(source: Field) {
    require_fields(source, &["volumeID"]);
}

pub(crate) fn validate_rbd(source: Field) {
    require_fields(source, &["monitors", "image"]);
}

pub(crate) fn validate_scale_io(source: Field) {
    require_fields(source, &["gateway", "system", "volumeName"]);
}

pub(crate) fn validate_vsphere_volume(source: Field) {
    require_fields(source, &["volumePath"]);
}
