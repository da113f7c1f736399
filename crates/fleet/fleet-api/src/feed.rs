//! Feeds: references from a Subscription to the objects that it delivers.

use std::collections::BTreeSet;
use std::fmt;

use crd::view::Field;
use machinery::{meta, resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::labels;

/// The kind of a chart feed. Every other feed is stored as a Manifest.
pub const HELM_CHART: &str = "HelmChart";

/// A reference to an object that is delivered to member clusters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Feed {
    /// Kind of the object.
    pub kind: String,
    /// API group and version of the object.
    pub api_version: String,
    /// Namespace of the object; unset for a cluster-scoped object.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Name of the object.
    pub name: String,
}

/// Views hand out a feed as a value, because it is compared and kept as a whole.
impl Field for Feed {
    type View<'a> = Self;
    type Optional<'a> = Option<Self>;

    fn read(json: &Value) -> Self {
        Self::from_value(json)
    }

    fn read_optional(json: &Value) -> Option<Self> {
        json.is_object().then(|| Self::from_value(json))
    }
}

impl Feed {
    /// Reads any value with the four fields, even an incomplete one.
    pub fn from_value(value: &Value) -> Self {
        let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        Self {
            kind: text("kind"),
            api_version: text("apiVersion"),
            namespace: text("namespace"),
            name: text("name"),
        }
    }

    /// Returns the feed that refers to an object.
    pub fn from_object(object: &Value) -> Self {
        Self {
            kind: meta::kind(object).to_owned(),
            api_version: meta::api_version(object).to_owned(),
            namespace: meta::namespace(object).to_owned(),
            name: meta::name(object).to_owned(),
        }
    }

    /// Returns `spec.feeds` of a Subscription, Base or FeedInventory.
    pub fn all_from_spec(object: &Value) -> Vec<Self> {
        crate::apps::Base::view(object).spec().feeds().iter().collect()
    }

    /// Returns the feed that refers to a HelmChart or a Manifest, or `None` if the Manifest lacks its labels.
    pub fn from_template(object: &Value) -> Option<Self> {
        if meta::kind(object) == HELM_CHART {
            let mut feed = Self::from_object(object);
            if let Some(name) = crate::resolver::shown_name(object) {
                name.clone_into(&mut feed.name);
            }
            return Some(feed);
        }
        let label = |key: &str| meta::label(object, key).unwrap_or_default();
        // A name that is not a valid label value is in the annotation of the same key; the label then holds a digest.
        let full = |key: &str| meta::annotation(object, key).unwrap_or_else(|| label(key));
        let (kind, name) = (label(labels::CONFIG_KIND), full(labels::CONFIG_NAME));
        if kind.is_empty() || name.is_empty() {
            return None;
        }
        Some(Self {
            kind: kind.to_owned(),
            api_version: resource::join_api_version(
                label(labels::CONFIG_GROUP),
                full(labels::CONFIG_VERSION),
            ),
            namespace: full(labels::CONFIG_NAMESPACE).to_owned(),
            name: name.to_owned(),
        })
    }

    /// Returns the JSON form, omitting an empty namespace.
    pub fn to_value(&self) -> Value {
        let mut value = json!({"kind": self.kind, "apiVersion": self.api_version, "name": self.name});
        if !self.namespace.is_empty() {
            value["namespace"] = json!(self.namespace);
        }
        value
    }

    /// Returns the key in `status.replicas`: `<apiVersion>/<Kind>/<namespace>/<name>`, omitting an empty namespace.
    pub fn key(&self) -> String {
        if self.namespace.is_empty() {
            format!("{}/{}/{}", self.api_version, self.kind, self.name)
        } else {
            format!(
                "{}/{}/{}/{}",
                self.api_version, self.kind, self.namespace, self.name
            )
        }
    }

    /// Returns whether this is a Clusternet HelmChart. The Flux and k3s kinds of that name are ordinary templates.
    pub fn is_chart(&self) -> bool {
        self.kind == HELM_CHART && self.distinct_group().is_empty()
    }

    /// Returns the API group if it distinguishes kinds of the same name. Groups without a domain (`apps`, `extensions`)
    /// cannot belong to CRDs, so they and Clusternet's own group all map to the empty string.
    fn distinct_group(&self) -> &str {
        let (group, _) = resource::split_api_version(&self.api_version);
        if group.contains('.') && group != crate::apps::GROUP {
            group
        } else {
            ""
        }
    }

    /// Returns whether both feeds refer to the same object. The API group is compared, the version is not.
    pub fn is_same(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    /// Like [`Self::is_same`], for an object that a member reports. That has no namespace if its custom kind is
    /// cluster-scoped, which the hub may not know.
    pub fn is_reported_as(&self, reported: &Self) -> bool {
        self.is_same(reported)
            || !self.distinct_group().is_empty()
                && Identity {
                    namespace: "",
                    ..self.identity()
                } == reported.identity()
    }

    /// Like [`Self::is_same`] for the JSON of a feed, and cheap where the names differ.
    pub fn is_same_as_json(&self, json: &Value) -> bool {
        json["name"] == self.name && Self::from_value(json).is_same(self)
    }

    /// Returns a text that is equal for the feeds that are [the same](Self::is_same). Names of stored copies derive from it.
    pub fn identity_text(&self) -> String {
        format!(
            "{}/{}/{}/{}",
            self.distinct_group(),
            self.kind,
            self.namespace,
            self.name
        )
    }

    fn identity(&self) -> Identity<'_> {
        Identity {
            group: self.distinct_group(),
            kind: &self.kind,
            namespace: &self.namespace,
            name: &self.name,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Identity<'a> {
    group: &'a str,
    kind: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl fmt::Display for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            write!(f, "{} {}", self.kind, self.name)
        } else {
            write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
        }
    }
}

/// Returns the old feeds that are not among the new ones, in order.
pub fn obsolete<'a>(old: &'a [Feed], new: &[Feed]) -> Vec<&'a Feed> {
    let kept: BTreeSet<Identity<'_>> = new.iter().map(Feed::identity).collect();
    old.iter()
        .filter(|feed| !kept.contains(&feed.identity()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `apiVersion Kind [namespace/]name`.
    fn feed(text: &str) -> Feed {
        let words: Vec<&str> = text.split(' ').collect();
        let (namespace, name) = words[2].split_once('/').unwrap_or(("", words[2]));
        Feed {
            api_version: words[0].into(),
            kind: words[1].into(),
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    #[test]
    fn formats_for_display_and_as_a_key() {
        assert_eq!(feed("v1 Guess what").to_string(), "Guess what");
        assert_eq!(feed("v1 Guess demo/what").to_string(), "Guess demo/what");
        assert_eq!(
            feed("apps/v1 Deployment shop/web").key(),
            "apps/v1/Deployment/shop/web"
        );
        assert_eq!(feed("v1 Namespace shop").key(), "v1/Namespace/shop");
    }

    #[test]
    fn kinds_of_one_name_differ_by_group() {
        let istio = feed("networking.istio.io/v1 Gateway a/x");
        assert!(istio.is_same(&feed("networking.istio.io/v1beta1 Gateway a/x")));
        assert!(!istio.is_same(&feed("gateway.networking.k8s.io/v1 Gateway a/x")));
        assert!(!feed("v1 Service a/x").is_same(&feed("serving.knative.dev/v1 Service a/x")));
        assert!(feed("apps/v1 Deployment a/x").is_same(&feed("extensions/v1beta1 Deployment a/x")));
        assert!(feed("apps.clusternet.io/v1alpha1 HelmChart a/x").is_chart());
        assert!(!feed("helm.cattle.io/v1 HelmChart a/x").is_chart());
    }

    #[test]
    fn finds_obsolete_feeds() {
        let old = [feed("v1 Abc a/x"), feed("v1 Def a/x")];
        assert_eq!(
            obsolete(&old, &[old[1].clone(), old[0].clone()]),
            [] as [&Feed; 0]
        );
        assert_eq!(obsolete(&old, &[old[0].clone(), feed("v1 Jkl a/x")]), [&old[1]]);
        assert_eq!(
            obsolete(&old, &[feed("v2 Abc a/x"), feed("v9 Def a/x")]),
            [] as [&Feed; 0]
        );
    }
}
