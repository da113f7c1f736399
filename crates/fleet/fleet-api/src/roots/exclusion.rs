//! The entries of a root's `spec.exclude`.

use serde_json::Value;

use crate::sources::Source;

const KINDS: [&str; 5] = [
    "Kustomization",
    "HelmRelease",
    "ResourceSet",
    "Application",
    "ApplicationSet",
];

/// Names definitions. A part that is `None` matches any.
#[derive(Debug, Clone, Copy)]
pub struct Exclusion<'a> {
    kind: Option<&'a str>,
    namespace: Option<&'a str>,
    name: &'a str,
}

impl<'a> Exclusion<'a> {
    /// # Errors
    /// If it can name no definition.
    pub fn parse(text: &'a str) -> Result<Self, String> {
        let mut parts = text.rsplit('/');
        let (name, namespace, kind) = (parts.next().unwrap_or_default(), parts.next(), parts.next());
        if parts.next().is_some()
            || [name]
                .into_iter()
                .chain(namespace)
                .any(|it| machinery::names::is_dns1123_subdomain(it).is_err())
        {
            Err("expected NAME, NAMESPACE/NAME or KIND/NAMESPACE/NAME".to_owned())
        } else if kind.is_some_and(|kind| !KINDS.iter().any(|it| it.eq_ignore_ascii_case(kind))) {
            Err(format!("the kind must be one of {}", KINDS.join(", ")))
        } else {
            Ok(Self {
                kind,
                namespace,
                name,
            })
        }
    }

    pub fn matches(self, kind: &str, namespace: &str, name: &str) -> bool {
        self.name == name
            && self.namespace.is_none_or(|it| it == namespace)
            && self.kind.is_none_or(|it| it.eq_ignore_ascii_case(kind))
    }
}

/// Returns whether a root excludes a definition.
pub fn is_excluded(root: &Value, kind: &str, namespace: &str, name: &str) -> bool {
    let mut all = Source::view(root)
        .spec()
        .exclude()
        .iter()
        .flat_map(Exclusion::parse);
    all.any(|it| it.matches(kind, namespace, name))
}

#[test]
fn an_entry_matches_whole_names() {
    for (entry, expected) in [
        ("db", Some(true)),
        ("shop/db", Some(true)),
        ("helmrelease/shop/db", Some(true)),
        ("Kustomization/shop/db", Some(false)),
        ("other/db", Some(false)),
        ("d", Some(false)),
        ("", None),
        ("db*", None),
        ("/db", None),
        ("HelmRelease/db", None),
        ("Deployment/shop/db", None),
        ("a/HelmRelease/shop/db", None),
    ] {
        let found = Exclusion::parse(entry).map(|it| it.matches("HelmRelease", "shop", "db"));
        assert_eq!(found.ok(), expected, "{entry}");
    }
}
