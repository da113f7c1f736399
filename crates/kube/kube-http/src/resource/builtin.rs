//! The descriptors of built-in resources.

use std::sync::{Arc, LazyLock};

use smol_str::SmolStr;

use super::{Descriptor, ScalePaths, SchemaRef, Subresource, api_version};

/// The fields that field selectors support besides name and namespace, by group and plural.
const SELECTABLE: &[(&str, &str, &[&str])] = &[
    (
        "",
        "pods",
        &[
            "spec.hostNetwork",
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "status.nominatedNodeName",
            "status.phase",
            "status.podIP",
        ],
    ),
    (
        "",
        "events",
        &[
            "involvedObject.apiVersion",
            "involvedObject.fieldPath",
            "involvedObject.kind",
            "involvedObject.name",
            "involvedObject.namespace",
            "involvedObject.resourceVersion",
            "involvedObject.uid",
            "reason",
            "reportingComponent",
            "source",
            "type",
        ],
    ),
    ("", "secrets", &["type"]),
    ("", "namespaces", &["status.phase"]),
    ("", "nodes", &["spec.unschedulable"]),
    ("", "replicationcontrollers", &["status.replicas"]),
    ("", "services", &["spec.clusterIP", "spec.type"]),
    (
        "resource.k8s.io",
        "resourceslices",
        &["spec.driver", "spec.nodeName"],
    ),
    ("batch", "jobs", &["status.successful"]),
    (
        "certificates.k8s.io",
        "certificatesigningrequests",
        &["spec.signerName"],
    ),
];

pub fn all() -> &'static [Arc<Descriptor>] {
    static ALL: LazyLock<Vec<Arc<Descriptor>>> = LazyLock::new(|| {
        machinery::builtin::resources()
            .iter()
            .map(descriptor)
            .map(Arc::new)
            .collect()
    });
    &ALL
}

pub fn find(group: &str, version: &str, plural: &str) -> Option<&'static Arc<Descriptor>> {
    all()
        .iter()
        .find(|it| it.plural == plural && it.group == group && it.version == version)
}

fn descriptor(resource: &'static machinery::builtin::Resource) -> Descriptor {
    let (group, version, plural, kind) = (resource.group, resource.version, resource.plural, resource.kind);
    // Both Event groups share their storage, as do both HorizontalPodAutoscaler versions.
    let (storage_group, storage_version) = match (group, plural) {
        ("events.k8s.io", _) => ("", "v1"),
        ("autoscaling", "horizontalpodautoscalers") => (group, "v2"),
        _ => (group, version),
    };
    let to_names = |names: &[&'static str]| names.iter().map(|name| SmolStr::new_static(name)).collect();
    Descriptor {
        group: SmolStr::new_static(group),
        version: SmolStr::new_static(version),
        plural: SmolStr::new_static(plural),
        singular: SmolStr::new_static(resource.singular),
        kind: SmolStr::new_static(kind),
        list_kind: smol_str::format_smolstr!("{kind}List"),
        // Only core Events get short names. kubectl would print a warning if both Event kinds had the same one.
        short_names: if group == "events.k8s.io" {
            Vec::new()
        } else {
            to_names(&resource.short_names)
        },
        categories: to_names(&resource.categories),
        namespaced: resource.namespaced,
        verbs: &resource.verbs,
        subresources: resource.subresources.iter().map(subresource).collect(),
        api_version: api_version(group, version),
        storage_version: api_version(storage_group, storage_version),
        storage: storage_api::Resource::new(storage_group, plural),
        has_status: resource.subresource("status").is_some(),
        scale: resource.subresource("scale").map(|_| scale_paths()),
        schema: machinery::builtin::schema(&machinery::Gvk {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
        })
        .map(SchemaRef::Static),
        selectable: SELECTABLE
            .iter()
            .find(|(entry_group, name, _)| *entry_group == storage_group && *name == plural)
            .map(|(_, _, fields)| fields.iter().map(|field| SmolStr::new_static(field)).collect())
            .unwrap_or_default(),
        strategy: builtin_kinds::for_resource(storage_group, plural),
        custom: None,
    }
}

fn subresource(subresource: &'static machinery::builtin::Subresource) -> Subresource {
    Subresource {
        name: SmolStr::new_static(subresource.name),
        kind: SmolStr::new_static(subresource.kind),
        group_version: Some((
            SmolStr::new_static(subresource.group),
            SmolStr::new_static(subresource.version),
        )),
        verbs: &subresource.verbs,
    }
}

fn scale_paths() -> ScalePaths {
    let path = |text: &str| text.split('.').map(str::to_owned).collect();
    ScalePaths {
        replicas: path("spec.replicas"),
        status_replicas: path("status.replicas"),
        selector: Some(path("spec.selector")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_load_with_sorted_selectable_fields() {
        let all = all();
        assert!(all.len() > 50);
        for descriptor in all {
            assert!(descriptor.selectable.is_sorted(), "{}", descriptor.plural);
            assert!(descriptor.kind.starts_with(|c: char| c.is_ascii_uppercase()));
        }
        for (group, plural, _) in SELECTABLE {
            assert!(
                all.iter()
                    .any(|descriptor| descriptor.group == *group && descriptor.plural == *plural),
                "{plural}"
            );
        }
    }
}
