//! PersistentVolumeClaims.

use machinery::json::text;
use machinery::quantity::Quantity;
use serde_json::{Value, json};

use crate::formats::{dns_label, dns_subdomain, qualified_name};
use crate::paths::{differ, edit, remove_fields_at};
use crate::{Field, Strategy, default_field, field_mut, set_field};

/// The deprecated predecessor of `storageClassName`.
const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

pub(crate) static PERSISTENT_VOLUME_CLAIM: Strategy = Strategy {
    default: Some(|claim| {
        edit(claim, "spec", default_spec);
        default_phase(claim);
    }),
    create: Some(|claim| {
        default_phase(claim);
        edit(claim, "spec", |spec| sync_data_sources(spec, &Value::Null));
    }),
    adds_default_on_read: Some(|_| true),
    update: Some(|claim, old| edit(claim, "spec", |spec| sync_data_sources(spec, &old["spec"]))),
    validate: Some(|claim| validate_spec(claim.at("spec"))),
    validate_update: Some(validate_update),
    validate_status: Some(|claim| validate_status(claim.at("status"))),
    warn: Some(|claim| {
        warn_class_annotation(claim);
        warn_spec(claim.at("spec"));
    }),
    returns_deleted: true,
    ..Strategy::PLAIN
};

/// Defaults the spec of a claim or claim template.
pub(crate) fn default_spec(spec: &mut Value) {
    default_field(spec, "volumeMode", "Filesystem");
}

/// Defaults the phase of a claim or volume to `Pending`.
pub(crate) fn default_phase(object: &mut Value) {
    if let Some(status) = field_mut(object, "status") {
        default_field(status, "phase", "Pending");
    }
}

/// Keeps `dataSource` and `dataSourceRef` in sync: if only one is set, it is copied to the other.
///
/// Two values are dropped, unless the stored claim already sets that field. One is a `dataSourceRef` with a namespace,
/// which is behind a feature gate. The other is a lone `dataSource` that names neither a PersistentVolumeClaim nor a
/// VolumeSnapshot.
fn sync_data_sources(spec: &mut Value, old: &Value) {
    if old["dataSourceRef"].is_null() && is_cross_namespace(&spec["dataSourceRef"]) {
        set_field(spec, "dataSourceRef", Value::Null);
    }
    let (source, reference) = (spec["dataSource"].clone(), &spec["dataSourceRef"]);
    if reference.is_null() {
        let kind = (text(&source["apiGroup"]), text(&source["kind"]));
        let is_supported = matches!(
            kind,
            ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
        );
        if is_supported || !old["dataSource"].is_null() {
            set_field(spec, "dataSourceRef", source);
        } else {
            set_field(spec, "dataSource", Value::Null);
        }
    } else if source.is_null() && !is_cross_namespace(reference) {
        let source = without_namespace(reference);
        set_field(spec, "dataSource", source);
    }
}

fn is_cross_namespace(reference: &Value) -> bool {
    reference["namespace"]
        .as_str()
        .is_some_and(|name| !name.is_empty())
}

fn without_namespace(reference: &Value) -> Value {
    let mut source = reference.clone();
    set_field(&mut source, "namespace", Value::Null);
    source
}

/// Validates the spec of a claim or claim template.
pub(crate) fn validate_spec(spec: Field) {
    validate_access_modes(
        spec.at("accessModes")
            .required_as("at least 1 access mode is required"),
    );
    spec.at("selector").validate_label_selector();
    spec.at("resources.requests.storage")
        .reported_as("resources[storage]")
        .required()
        .positive();
    spec.at("storageClassName").optional().is(dns_subdomain);
    spec.at("volumeMode").one_of(&["Block", "Filesystem"]);
    let [source, reference] =
        ["dataSource", "dataSourceRef"].map(|name| spec.at(name).then(validate_data_source));
    if source.is_set() && reference.is_set() {
        let error_field = spec.with_value(source.value);
        if is_cross_namespace(reference.value) {
            error_field.invalid("may not be specified when dataSourceRef.namespace is specified");
        } else if *source.value != without_namespace(reference.value) {
            error_field.invalid("must match dataSourceRef");
        }
    }
    spec.at("volumeAttributesClassName").optional().is(dns_subdomain);
}

/// Validates the access modes of a claim or a volume.
pub(crate) fn validate_access_modes(modes: Field) {
    const MODES: [&str; 4] = [
        "ReadOnlyMany",
        "ReadWriteMany",
        "ReadWriteOnce",
        "ReadWriteOncePod",
    ];
    for mode in modes.list() {
        modes.with_value(mode).one_of(&MODES);
    }
    let [shared @ .., exclusive] = MODES.map(|supported| modes.list().iter().any(|mode| mode == supported));
    if exclusive && shared.contains(&true) {
        modes.forbidden("may not use ReadWriteOncePod with other access modes");
    }
}

fn validate_data_source(source: Field) {
    source.at("name").required();
    let kind = source.at("kind").required().or_empty();
    let group = source.at("apiGroup").optional();
    // A stored `apiGroup` is immutable, so it is not revalidated.
    if group.old().is_null() {
        group.is(dns_subdomain);
    }
    source.with_value(kind.value).must(
        group.is_set() || kind.text() == "PersistentVolumeClaim",
        "must be 'PersistentVolumeClaim' when referencing the default apiGroup",
    );
    source.at("namespace").optional().is(dns_label);
}

/// Validates an update. The spec is immutable, with two exceptions: `volumeName` and `storageClassName` may be set
/// once, and a bound claim may change its storage request and its `volumeAttributesClassName`.
fn validate_update(claim: Field) {
    let (spec, annotations) = (claim.at("spec"), claim.at("metadata.annotations"));
    let (class, class_annotation) = (
        spec.at("storageClassName"),
        annotations.key(STORAGE_CLASS_ANNOTATION),
    );
    let may_set_class =
        class.old().is_null() && (class_annotation.old().is_null() || class_annotation.old() == class.value);
    let moved_into_field = may_set_class && !class_annotation.is_set();
    if !moved_into_field && class_annotation.text() != class_annotation.old().as_str().unwrap_or_default() {
        class_annotation
            .or_empty()
            .reported_as(STORAGE_CLASS_ANNOTATION)
            .invalid("field is immutable");
    }
    let amount = |value: &Value| Quantity::from_json(value).unwrap_or_else(|_| Quantity::zero());
    let size = spec.at("resources.requests.storage");
    let (new_size, old_size) = (amount(size.value), amount(size.old()));
    let is_bound = claim.at("status.phase").text() == "Bound";
    let mutable_fields = [
        ("", "volumeName", spec.at("volumeName").old().is_null()),
        ("", "storageClassName", may_set_class),
        ("", "volumeAttributesClassName", is_bound),
        ("resources.requests", "storage", is_bound || new_size == old_size),
    ];
    let immutable_part = |spec: &Value| {
        let mut spec = spec.clone();
        for (parent, field, _) in mutable_fields.iter().filter(|(.., is_mutable)| *is_mutable) {
            remove_fields_at(&mut spec, parent, &[field]);
        }
        edit(&mut spec, "resources", |resources| {
            default_field(resources, "requests", json!({}))
        });
        spec
    };
    if differ(&immutable_part(spec.value), &immutable_part(spec.old())) {
        spec.forbidden(
            "spec is immutable after creation except resources.requests and \
             volumeAttributesClassName for bound claims",
        );
    }
    if new_size < old_size && new_size <= amount(claim.at("status.capacity.storage").value) {
        size.forbidden("field can not be less than status.capacity");
    }
    check_volume_mode_unchanged(claim);
    let attributes_class = spec.at("volumeAttributesClassName");
    if attributes_class.changed()
        && attributes_class.is_empty()
        && claim.has("status.currentVolumeAttributesClassName")
    {
        let new_value = if attributes_class.is_set() {
            "empty string"
        } else {
            "nil"
        };
        attributes_class.forbidden(format_args!(
            "update to {new_value} is forbidden when status.currentVolumeAttributesClassName is not nil"
        ));
    }
}

/// Checks that the `volumeMode` of a claim or volume is unchanged.
pub(crate) fn check_volume_mode_unchanged(object: Field) {
    let mode = object.at("spec.volumeMode");
    mode.reported_as("volumeMode")
        .must(!mode.changed(), "field is immutable");
}

fn validate_status(status: Field) {
    const RESIZE_STATUSES: [&str; 5] = [
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];
    status
        .at("capacity")
        .entries()
        .for_each(|(_, amount)| validate_capacity(amount));
    let states = status.at("allocatedResourceStatuses");
    for (name, state) in states.entries() {
        let name = json!(name);
        validate_resource_name(states.with_value(&name));
        if !RESIZE_STATUSES.contains(&state.text()) {
            states.with_value(&name).unsupported(&RESIZE_STATUSES);
        }
    }
    let allocated = status.at("allocatedResources");
    for (name, amount) in allocated.entries() {
        if allocated.with_value(&json!(name)).passes(validate_resource_name) {
            validate_capacity(amount);
        }
    }
}

/// Validates a storage quantity.
pub(crate) fn validate_capacity(amount: Field) {
    amount.must(
        amount.quantity().is_none_or(|amount| amount.signum() >= 0),
        "must be a valid resource quantity",
    );
}

/// Validates a resource name. The only native resource of a claim is `storage`.
fn validate_resource_name(name: Field) {
    let text = name.is(qualified_name).text();
    if machinery::names::qualified_name_problems(text).is_empty()
        && (!text.contains('/') || text.contains("kubernetes.io/"))
    {
        name.one_of(&["storage"]);
    }
}

/// Warns about the deprecated storage class annotation on a claim or volume.
pub(crate) fn warn_class_annotation(object: Field) {
    object
        .at("metadata.annotations")
        .key(STORAGE_CLASS_ANNOTATION)
        .then(|class| class.warn("deprecated since v1.8; use \"storageClassName\" attribute instead"));
}

/// Warns about fractional byte values in the spec of a claim or claim template.
pub(crate) fn warn_spec(spec: Field) {
    for list in ["resources.requests", "resources.limits"].map(|path| spec.at(path)) {
        let size = list.key("storage");
        if size.quantity().is_some_and(|size| size.milli() % 1_000 != 0) {
            size.warn(format_args!(
                "fractional byte value {} is invalid, must be an integer",
                size.value
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn only_a_bound_claim_resizes_and_only_above_its_capacity() {
        for (phase, size, rejected) in [
            ("Pending", "3221225472", ""),
            ("Pending", "4Gi", "Forbidden spec"),
            ("Bound", "4Gi", ""),
            ("Bound", "2Gi", ""),
            ("Bound", "1Gi", "Forbidden spec.resources.requests.storage"),
        ] {
            let status = json!({"phase": phase, "capacity": {"storage": "1Gi"}});
            let claim =
                |size| json!({"spec": {"resources": {"requests": {"storage": size}}}, "status": status});
            assert_eq!(
                rejections(validate_update, &claim(size), Some(&claim("3Gi"))),
                rejected,
                "{phase} {size}"
            );
        }
    }

    #[test]
    fn the_storage_class_may_move_from_the_annotation_to_the_field() {
        let old = json!({"metadata": {"annotations": {STORAGE_CLASS_ANNOTATION: "fast"}}, "spec": {}});
        let moved = |class| {
            rejections(
                validate_update,
                &json!({"spec": {"storageClassName": class}}),
                Some(&old),
            )
        };
        assert_eq!(moved("fast"), "");
        assert_eq!(
            moved("slow"),
            format!("Invalid metadata.annotations.{STORAGE_CLASS_ANNOTATION}, Forbidden spec")
        );
    }
}
