//! Converts between objects and Manifests.

use fleet_api::annotations::FEED_PROTECTION;
use fleet_api::apps::Manifest;
use fleet_api::copies;
use fleet_api::feed::Feed;
use fleet_api::labels::{
    CONFIG_GROUP, CONFIG_KIND, CONFIG_NAME, CONFIG_NAMESPACE, CONFIG_VERSION, CREATED_BY, CREATED_BY_HUB,
};
use fleet_api::resolver;
use machinery::names::{is_dns1123_subdomain, validate_label_value};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

/// Returns a Manifest's name: `<plural>.<namespace>.<name>`, or `<plural>.<name>`. An invalid name (too long, or with
/// characters such as the colon in RBAC names) is sanitized and gets a digest.
pub(crate) fn manifest_name(plural: &str, namespace: &str, name: &str) -> String {
    let joined = if namespace.is_empty() {
        format!("{plural}.{name}")
    } else {
        format!("{plural}.{namespace}.{name}")
    };
    if is_dns1123_subdomain(&joined).is_ok() {
        return joined;
    }
    let sanitize = |c: char| {
        if c.is_ascii_lowercase() || c.is_ascii_digit() || c == '.' {
            c
        } else {
            '-'
        }
    };
    let prefix: String = joined.chars().take(200).map(sanitize).collect();
    let prefix = prefix
        .trim_matches(['-', '.'])
        .replace(".-", "-")
        .replace("-.", "-");
    let readable = format!("{prefix}.x{}", digest(&joined));
    match is_dns1123_subdomain(&readable) {
        Ok(()) => readable,
        Err(_) => format!("{plural}.x{}", digest(&joined)),
    }
}

/// Returns the Manifest name for a kind whose bare plural belongs to another group.
pub(crate) fn qualified_name(group: &str, plural: &str, namespace: &str, name: &str) -> String {
    let suffix = digest(&format!("{group}/{namespace}/{name}"));
    manifest_name(plural, namespace, &format!("{name}.{suffix}"))
}

/// Returns the names that an object's Manifest may have. The last, with hyphens, is the format of older Clusternet
/// hubs.
pub(crate) fn candidate_names(resource: &ApiResource, namespace: &str, name: &str) -> Vec<String> {
    let ApiResource { group, plural, .. } = resource;
    let mut names = vec![
        manifest_name(plural, namespace, name),
        qualified_name(group, plural, namespace, name),
    ];
    // It may have been stored before the hub had its CRD.
    let assumed = super::unknown::assumed_plural(&resource.kind);
    names.extend(
        (assumed != *plural && group.contains('.')).then(|| qualified_name(group, &assumed, namespace, name)),
    );
    let legacy = if namespace.is_empty() {
        format!("{plural}-{name}")
    } else {
        format!("{plural}-{namespace}-{name}")
    };
    names.extend(is_dns1123_subdomain(&legacy).is_ok().then_some(legacy));
    names
}

/// Returns the names that the Manifest of a copy may have. A new one gets the first.
pub(crate) fn copy_names(resource: &ApiResource, owner: &str, feed: &Feed) -> Vec<String> {
    let mut plurals = vec![resource.plural.to_string()];
    // It may have been stored before the hub had its CRD.
    plurals.extend(Some(super::unknown::assumed_plural(&resource.kind)).filter(|it| *it != resource.plural));
    plurals
        .iter()
        .map(|it| manifest_name(it, &feed.namespace, &copies::name(owner, feed)))
        .collect()
}

/// Narrows a label selector of Manifests to the shared templates.
pub(crate) fn only_shared(selector: &str) -> String {
    format!("{selector},!{}", copies::LABEL)
}

pub(crate) fn feed(resource: &ApiResource, namespace: &str, name: &str) -> Feed {
    Feed {
        kind: resource.kind.to_string(),
        api_version: resource.api_version(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

pub(crate) fn label_value(text: &str) -> String {
    match validate_label_value(text) {
        Ok(()) => text.to_owned(),
        Err(_) => format!("x{}", digest(text)),
    }
}

fn digest(text: &str) -> String {
    format!("{:016x}", clock::fnv1a(text.bytes()))
}

fn identity_labels(
    resource: &ApiResource,
    version: &str,
    namespace: &str,
    name: &str,
) -> Vec<(&'static str, String)> {
    vec![
        (CREATED_BY, CREATED_BY_HUB.to_owned()),
        (CONFIG_GROUP, resource.group.to_string()),
        (CONFIG_VERSION, version.to_owned()),
        (CONFIG_KIND, resource.kind.to_string()),
        (CONFIG_NAME, label_value(name)),
        (CONFIG_NAMESPACE, label_value(namespace)),
    ]
}

/// Metadata that a template takes from its Manifest instead of storing it. The UID is also shown from the Manifest, but
/// Clusternet's templates store one too.
const MANIFEST_METADATA: [&str; 5] = [
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];

/// Builds an object's Manifest. Of the labels on the current Manifest `old`, those added by others are kept and those
/// removed from the object are dropped.
pub fn to_manifest(resource: &ApiResource, reserved: &str, mut object: Value, old: Option<&Value>) -> Value {
    builtin_kinds::set_field(&mut object, "status", Value::Null);
    resolver::strip_shown(&mut object);
    meta::ensure_metadata(&mut object).retain(|field, _| !MANIFEST_METADATA.contains(&field.as_str()));
    if let Some(annotations) = object
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(FEED_PROTECTION);
    }
    let namespace = if resource.namespaced {
        meta::namespace(&object).to_owned()
    } else {
        String::new()
    };
    let name = meta::name(&object).to_owned();
    let version = meta::gvk(&object).version;
    let mut manifest = old.cloned().unwrap_or_else(|| {
        json!({
            "apiVersion": fleet_api::apps::MANIFESTS.api_version(), "kind": "Manifest",
            "metadata": {"name": manifest_name(&resource.plural, &namespace, &name), "namespace": reserved},
        })
    });
    let mut labels = meta::labels(&manifest).cloned().unwrap_or_default();
    if let Some(old) = old {
        let old_labels = meta::labels(&old["template"]).cloned().unwrap_or_default();
        labels.retain(|key, value| old_labels.get(key) != Some(value));
    }
    labels.extend(meta::labels(&object).cloned().unwrap_or_default());
    for (key, value) in identity_labels(resource, &version, &namespace, &name) {
        labels.insert(key.to_owned(), Value::String(value));
    }
    labels.remove(copies::LABEL);
    manifest["metadata"]["labels"] = Value::Object(labels);
    if let Some(owner) = old.and_then(copies::owner) {
        copies::mark_manifest(&mut manifest, owner);
    }
    // A name that is not a valid label value is stored in an annotation with the same key.
    for (key, value) in [(CONFIG_NAME, &name), (CONFIG_NAMESPACE, &namespace)] {
        if manifest["metadata"]["labels"][key] != value.as_str() {
            meta::set_annotation(&mut manifest, key, value);
        }
    }
    match old.map(|old| meta::uid(&old["template"])) {
        Some(uid) if !uid.is_empty() => object["metadata"]["uid"] = json!(uid),
        Some(_) | None => {}
    }
    manifest["template"] = object;
    manifest
}

/// Returns the object as the shadow API shows it: the template with the Manifest's metadata.
pub fn to_object(manifest: &Value) -> Value {
    let mut object = Manifest::view(manifest).template().clone();
    let metadata = meta::ensure_metadata(&mut object);
    for field in MANIFEST_METADATA.into_iter().chain(["uid"]) {
        match manifest["metadata"].get(field) {
            Some(value) => {
                metadata.insert(field.to_owned(), value.clone());
            }
            None => {
                metadata.remove(field);
            }
        }
    }
    if let Some(protection) = meta::annotation(manifest, FEED_PROTECTION) {
        meta::set_annotation(&mut object, FEED_PROTECTION, protection);
    }
    if let Some(owner) = copies::owner(manifest) {
        meta::set_annotation(&mut object, copies::OWNER, owner);
    }
    object
}

/// Returns whether a Manifest stores this object. The name alone is ambiguous when groups share a plural.
pub(crate) fn is_manifest_of(manifest: &Value, resource: &ApiResource, namespace: &str, name: &str) -> bool {
    let template = Manifest::view(manifest).template();
    meta::gvk(template).group == *resource.group
        && meta::kind(template) == &*resource.kind
        && meta::name(template) == name
        && (!resource.namespaced || meta::namespace(template) == namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEPLOYMENTS: ApiResource = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");

    fn web(labels: Value) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {
            "name": "web", "namespace": "shop", "labels": labels, "uid": "dry-run", "resourceVersion": "7",
        }, "spec": {}, "status": {}})
    }

    /// Includes names that Clusternet rejects.
    #[test]
    fn manifest_names_are_valid_subdomains() {
        assert_eq!(
            manifest_name("foos", "kube-system", "abc"),
            "foos.kube-system.abc"
        );
        assert_eq!(manifest_name("bars", "", "abc"), "bars.abc");
        let colon = manifest_name("clusterroles", "", "system:node");
        assert!(is_dns1123_subdomain(&colon).is_ok(), "{colon}");
        assert_ne!(colon, manifest_name("clusterroles", "", "system-node"));
        for unusual in ["a..b", "a:.:.:b", "A ?#b", "é"] {
            let name = manifest_name("clusterroles", "", unusual);
            assert!(is_dns1123_subdomain(&name).is_ok(), "{name}");
        }
        let long = manifest_name("foos", &"n".repeat(63), &"a".repeat(253));
        assert!(is_dns1123_subdomain(&long).is_ok(), "{long}");
    }

    #[test]
    fn hashes_names_that_are_invalid_label_values() {
        assert_eq!(label_value("web"), "web");
        assert_eq!(label_value(""), "");
        assert_eq!(label_value("system:node"), "x95fe5e7357e7594e");
        for name in ["a".repeat(64), "system:node".to_owned()] {
            assert!(validate_label_value(&label_value(&name)).is_ok());
        }
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {
            "name": "a".repeat(64), "namespace": "b",
        }});
        let resource = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
        let manifest = to_manifest(&resource, "r", object, None);
        assert_eq!(
            meta::annotation(&manifest, "apps.clusternet.io/config.name"),
            Some("a".repeat(64).as_str())
        );
        assert_eq!(
            meta::annotation(&manifest, "apps.clusternet.io/config.namespace"),
            None
        );
    }

    #[test]
    fn object_round_trips_through_a_manifest() {
        let mut manifest = to_manifest(
            &DEPLOYMENTS,
            "clusternet-reserved",
            web(json!({"app": "web"})),
            None,
        );
        assert_eq!(
            manifest,
            json!({
                "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Manifest",
                "metadata": {"name": "deployments.shop.web", "namespace": "clusternet-reserved", "labels": {
                    "app": "web", "clusternet.io/created-by": "clusternet-hub",
                    "apps.clusternet.io/config.group": "apps", "apps.clusternet.io/config.version": "v1",
                    "apps.clusternet.io/config.kind": "Deployment", "apps.clusternet.io/config.name": "web",
                    "apps.clusternet.io/config.namespace": "shop",
                }},
                "template": {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {
                    "name": "web", "namespace": "shop", "labels": {"app": "web"}, "uid": "dry-run",
                }, "spec": {}},
            })
        );
        for (field, value) in [
            ("uid", json!("m")),
            ("resourceVersion", json!("9")),
            ("generation", json!(2)),
        ] {
            manifest["metadata"][field] = value;
        }
        meta::set_annotation(&mut manifest, FEED_PROTECTION, "in use by shop/app");
        let object = to_object(&manifest);
        assert_eq!(
            (
                meta::uid(&object),
                meta::resource_version(&object),
                meta::generation(&object)
            ),
            ("m", "9", 2)
        );
        assert_eq!(
            meta::annotation(&object, FEED_PROTECTION),
            Some("in use by shop/app")
        );
        assert!(is_manifest_of(&manifest, &DEPLOYMENTS, "shop", "web"));
        let other = ApiResource::namespaced("other.io", "v1", "deployments", "Deployment");
        assert!(!is_manifest_of(&manifest, &other, "shop", "web"));
    }

    #[test]
    fn update_drops_removed_labels_and_keeps_foreign_ones() {
        let mut old = to_manifest(
            &DEPLOYMENTS,
            "r",
            web(json!({"app": "web", "tier": "front"})),
            None,
        );
        let base = "11111111-1111-4111-8111-111111111111";
        meta::set_label(&mut old, base, "Base");
        let mut changed = to_object(&old);
        changed["metadata"]["labels"] = json!({"app": "web2"});
        let new = to_manifest(&DEPLOYMENTS, "r", changed, Some(&old));
        assert_eq!(meta::label(&new, "app"), Some("web2"));
        assert_eq!(meta::label(&new, "tier"), None);
        assert_eq!(meta::label(&new, base), Some("Base"));
        assert_eq!(meta::uid(&new["template"]), "dry-run");
    }
}
