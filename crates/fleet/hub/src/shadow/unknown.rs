//! Templates of custom kinds whose CRD only the members have, for example from a chart, and of any kind with `skip-validating`.
//!
//! The first template of such a kind is written to [`assumed_resource`], which makes the catalog list the kind. Its real
//! scope is unknown, so each template is namespaced if its URL has a namespace.

use machinery::{ApiResource, Gvk, builtin, names};

use super::catalog;

/// The category under which discovery lists these kinds.
pub const UNKNOWN_CATEGORY: &str = "without-crd";

/// Returns the plural that a CRD would usually have. Only the hub uses it: a deployer finds a resource by its kind.
pub(super) fn assumed_plural(kind: &str) -> String {
    let kind = kind.to_lowercase();
    match kind
        .strip_suffix('y')
        .filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u']))
    {
        Some(stem) => format!("{stem}ies"),
        None if ["s", "x", "ch", "sh"].iter().any(|it| kind.ends_with(it)) => format!("{kind}es"),
        None => format!("{kind}s"),
    }
}

/// Returns whether a CRD could define a kind, and it does not look like a misspelt built-in one.
pub fn is_custom(gvk: &Gvk) -> bool {
    gvk.group.split_once('.').is_some_and(|(first_label, domain)| {
        !builtin::resources().iter().any(|it| {
            let is_similar_group =
                domain == "k8s.io" || it.group.split_once('.').is_some_and(|it| it.0 == first_label);
            it.group == gvk.group || it.kind == gvk.kind && is_similar_group
        })
    })
}

/// Returns the resource of a kind that the hub does not know, or `None` if its names are invalid or taken.
pub fn assumed_resource(gvk: &Gvk, namespaced: bool) -> Option<ApiResource> {
    let plural = assumed_plural(&gvk.kind);
    let is_taken = builtin::resources()
        .iter()
        .any(|it| it.group == gvk.group && it.plural == plural);
    let is_valid = (gvk.group.is_empty() || names::is_dns1123_subdomain(&gvk.group).is_ok())
        && [&gvk.version, &plural]
            .iter()
            .all(|it| names::is_dns1123_label(it).is_ok())
        && gvk.kind.starts_with(|it: char| it.is_ascii_uppercase());
    (is_valid && !is_taken && !catalog::is_skipped(&gvk.group)).then(|| ApiResource {
        group: gvk.group.clone().into(),
        version: gvk.version.clone().into(),
        plural: plural.into(),
        kind: gvk.kind.clone().into(),
        namespaced,
    })
}

#[test]
fn accepts_custom_kinds_and_refuses_misspelt_built_in_ones() {
    for (api_version, kind, expected) in [
        ("cert-manager.io/v1", "ClusterIssuer", "clusterissuers"),
        ("gateway.networking.k8s.io/v1", "Gateway", "gateways"),
        ("gateway.networking.k8s.io/v1", "GatewayClass", "gatewayclasses"),
        ("projectcalico.org/v3", "NetworkPolicy", "networkpolicies"),
        ("apps.kruise.io/v1beta1", "StatefulSet", "statefulsets"),
        ("v1", "Configmap", ""),
        ("app/v1", "Deployment", ""),
        ("apps.k8s.io/v1", "Deployment", ""),
        ("networking.k8s.io/v1", "Ingres", ""),
        ("rbac.authorisation.k8s.io/v1", "Role", ""),
        ("apps.tombolo.io/v1alpha1", "Overide", ""),
        ("example.com/v1", "A/b", ""),
    ] {
        let gvk = Gvk::new(api_version, kind);
        let resource = assumed_resource(&gvk, true).filter(|_| is_custom(&gvk));
        assert_eq!(
            resource.map(|it| it.plural).unwrap_or_default(),
            expected,
            "{kind}"
        );
    }
}
