//! Namespaces. Their `spec.finalizers` change only through `/finalize`.

use serde_json::{Value, json};

use crate::formats::{dns_label, qualified_name};
use crate::{Field, Strategy, default_field, field_mut, set_field};

/// The label that holds a namespace's name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The finalizer of the namespace controller, which empties a terminating namespace.
const KUBERNETES_FINALIZER: &str = "kubernetes";

pub(crate) static NAMESPACE: Strategy = Strategy {
    name: dns_label,
    default: Some(default),
    create: Some(create),
    undeletable: Some(|name| {
        matches!(name, "default" | "kube-public" | "kube-system")
            .then_some("this namespace may not be deleted")
    }),
    update: Some(|new, old| set_field(new, "spec", old["spec"].clone())),
    validate: Some(validate),
    validate_status: Some(validate_status),
    returns_deleted: true,
    ..Strategy::PLAIN
};

fn default(namespace: &mut Value) {
    if let Some(metadata) = namespace.get_mut("metadata")
        && let Some(name) = metadata.get("name").cloned()
        && let Some(labels) = field_mut(metadata, "labels")
    {
        set_field(labels, NAME_LABEL, name);
    }
    if let Some(status) = field_mut(namespace, "status") {
        default_field(status, "phase", "Active");
    }
}

fn create(namespace: &mut Value) {
    // Default again, because the name may have been generated and the status was cleared.
    default(namespace);
    let Some(spec) = field_mut(namespace, "spec") else {
        return;
    };
    default_field(spec, "finalizers", json!([]));
    if let Some(list) = spec.get_mut("finalizers").and_then(Value::as_array_mut)
        && !list.iter().any(|finalizer| finalizer == KUBERNETES_FINALIZER)
    {
        list.push(Value::from(KUBERNETES_FINALIZER));
    }
}

fn validate(namespace: Field) {
    let finalizers = namespace.at("spec.finalizers");
    for finalizer in finalizers.items() {
        // Only errors from `/finalize` include the item's index.
        let error_field = if namespace.is_update() {
            finalizer
        } else {
            finalizers.with_value(finalizer.value)
        };
        let name = finalizer.text();
        error_field.is(qualified_name).must(
            name.contains('/') || [KUBERNETES_FINALIZER, "orphan", "foregroundDeletion"].contains(&name),
            "name is neither a standard finalizer name nor is it fully qualified",
        );
    }
}

fn validate_status(namespace: Field) {
    let is_terminating = namespace.has("metadata.deletionTimestamp");
    let (expected_phase, when) = if is_terminating {
        ("Terminating", "not empty")
    } else {
        ("Active", "empty")
    };
    let phase = namespace.at("status.phase").reported_as("status.Phase");
    phase.must(
        phase.text() == expected_phase,
        format_args!("may only be '{expected_phase}' if `deletionTimestamp` is {when}"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn a_new_namespace_is_active_with_finalizer_and_label() {
        let mut namespace = json!({"metadata": {"name": "n"}, "spec": {"finalizers": ["x"]}});
        create(&mut namespace);
        assert_eq!(namespace["spec"]["finalizers"], json!(["x", "kubernetes"]));
        assert_eq!(namespace["metadata"]["labels"][NAME_LABEL], "n");
        assert_eq!(rejections(validate, &namespace, None), "Invalid spec.finalizers");
        assert_eq!(rejections(validate_status, &namespace, None), "");
        namespace["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(
            rejections(validate_status, &namespace, None),
            "Invalid status.Phase"
        );
    }
}
