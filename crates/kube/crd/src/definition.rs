//! A complete CRD: its names, versions and conversion.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::Version;

/// A CustomResourceDefinition.
#[derive(Debug, Clone, Copy)]
pub struct Crd<'a> {
    /// The API group.
    pub group: &'a str,
    /// The kind; the singular name and the list kind follow from it.
    pub kind: &'a str,
    /// The lower-case plural of URLs.
    pub plural: &'a str,
    /// Whether its objects are namespaced.
    pub scope: Scope,
    /// Short names for kubectl.
    pub short_names: &'a [&'a str],
    /// Categories for kubectl, such as `all`.
    pub categories: &'a [&'a str],
    /// The versions, in the order of the manifest.
    pub versions: &'a [Version<'a>],
    /// How objects convert between the versions.
    pub conversion: Conversion<'a>,
}

/// Whether the objects of a kind are namespaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// In namespaces.
    Namespaced,
    /// Cluster-scoped.
    Cluster,
}

/// `spec.conversion`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conversion<'a> {
    /// Only `apiVersion` changes.
    None,
    /// A webhook behind port 443 of a Service converts. Whoever serves it must add `caBundle` to the CRD.
    Webhook {
        /// The Service's namespace.
        namespace: &'a str,
        /// The Service's name.
        service: &'a str,
        /// The URL path.
        path: &'a str,
        /// The versions of ConversionReview that it understands, the preferred one first.
        review_versions: &'a [&'a str],
    },
}

/// Why kube-apiserver would reject a CRD.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The CRD has no storage version, or several.
    #[error("CRD {crd}: spec.versions must have exactly one storage version, but has {found:?}")]
    StorageVersions {
        /// The CRD's name.
        crd: String,
        /// The versions that are marked as stored.
        found: Vec<String>,
    },
    /// Two versions have the same name.
    #[error("CRD {crd}: spec.versions lists {version:?} twice")]
    DuplicateVersion {
        /// The CRD's name.
        crd: String,
        /// The repeated name.
        version: String,
    },
    /// The webhook understands no ConversionReview that kube-apiserver sends.
    #[error(
        "CRD {crd}: spec.conversion.webhook.conversionReviewVersions must include v1 or v1beta1, but is {found:?}"
    )]
    ReviewVersions {
        /// The CRD's name.
        crd: String,
        /// The versions that are listed.
        found: Vec<String>,
    },
}

impl Crd<'_> {
    /// Generates the manifest in `apiextensions.k8s.io/v1`.
    ///
    /// # Errors
    /// When the versions or the conversion are invalid. Names and JSONPaths are not checked.
    pub fn generate(&self) -> Result<Value, Error> {
        self.validate()?;
        let mut names = json!({
            "kind": self.kind,
            "listKind": format!("{}List", self.kind),
            "plural": self.plural,
            "singular": self.kind.to_lowercase(),
        });
        for (field, list) in [("shortNames", self.short_names), ("categories", self.categories)] {
            if !list.is_empty() {
                names[field] = json!(list);
            }
        }
        let mut spec = json!({
            "group": self.group,
            "names": names,
            "scope": match self.scope {
                Scope::Namespaced => "Namespaced",
                Scope::Cluster => "Cluster",
            },
            "versions": self.versions.iter().map(|it| it.to_json()).collect::<Value>(),
        });
        if let Conversion::Webhook {
            namespace,
            service,
            path,
            review_versions,
        } = self.conversion
        {
            spec["conversion"] = json!({"strategy": "Webhook", "webhook": {
                "clientConfig": {"service": {"namespace": namespace, "name": service, "path": path}},
                "conversionReviewVersions": review_versions,
            }});
        }
        Ok(json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": self.name()},
            "spec": spec,
        }))
    }

    fn name(&self) -> String {
        format!("{}.{}", self.plural, self.group)
    }

    fn validate(&self) -> Result<(), Error> {
        let crd = self.name();
        let mut version_names = BTreeSet::new();
        if let Some(repeated) = self.versions.iter().find(|it| !version_names.insert(it.name)) {
            let version = repeated.name.to_owned();
            return Err(Error::DuplicateVersion { crd, version });
        }
        let stored = self.versions.iter().filter(|it| it.storage);
        let found: Vec<String> = stored.map(|it| it.name.to_owned()).collect();
        if found.len() != 1 {
            return Err(Error::StorageVersions { crd, found });
        }
        if let Conversion::Webhook { review_versions, .. } = self.conversion
            && !review_versions.iter().any(|it| ["v1", "v1beta1"].contains(it))
        {
            let found = review_versions.iter().map(|it| (*it).to_owned()).collect();
            return Err(Error::ReviewVersions { crd, found });
        }
        Ok(())
    }
}
