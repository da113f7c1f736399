//! Which objects of a resource a list or watch selects, and whether one selection contains another.

use machinery::raw::Fields;
use machinery::selector::{FieldSelector, LabelSelector};
use serde_json::{Value, json};

/// A namespace and selectors. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// The namespace, empty for all.
    pub namespace: String,
    pub labels: LabelSelector,
    pub fields: FieldSelector,
}

impl Scope {
    /// Selects one object.
    #[must_use]
    pub fn object(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            labels: LabelSelector::everything(),
            fields: FieldSelector::name(name),
        }
    }

    /// Whether everything that `other` selects is certain to be selected by this scope.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        fn is_subset<T: PartialEq>(terms: &[T], superset: &[T]) -> bool {
            terms.iter().all(|term| superset.contains(term))
        }
        (self.namespace.is_empty() || self.namespace == other.namespace)
            && is_subset(self.fields.requirements(), other.fields.requirements())
            && is_subset(self.labels.requirements(), other.labels.requirements())
    }

    /// Whether the proxy can evaluate the field selector itself. That is the case if [`Self::matches`] treats every
    /// selected field of this resource as kube-apiserver does.
    #[must_use]
    pub fn can_match_locally(&self, group: &str, resource: &str) -> bool {
        let supported_fields = selectable_fields(group, resource);
        let mut paths = self.fields.requirements().iter().map(|term| term.path.as_str());
        paths.all(|path| is_name_or_namespace(path) || supported_fields.contains(&path))
    }

    /// Whether an object is selected. Its JSON is parsed only if the selectors need more than its name.
    #[must_use]
    pub fn matches(&self, namespace: &str, name: &str, json: &[u8]) -> bool {
        #[derive(serde::Deserialize)]
        struct Labelled {
            metadata: Labels,
        }
        #[derive(serde::Deserialize)]
        struct Labels {
            #[serde(default)]
            labels: Value,
        }
        if !self.namespace.is_empty() && self.namespace != namespace {
            return false;
        }
        if !self.labels.is_everything()
            && !serde_json::from_slice::<Labelled>(json)
                .is_ok_and(|object| self.labels.matches_labels(&object.metadata.labels))
        {
            return false;
        }
        let mut terms = self.fields.requirements().iter();
        let object = if terms.all(|term| is_name_or_namespace(&term.path)) {
            Value::Null
        } else {
            serde_json::from_slice(json).unwrap_or_default()
        };
        self.fields.matches(|path| match path {
            "metadata.name" => Some(name),
            "metadata.namespace" => Some(namespace),
            path => path.split('.').fold(&object, |value, key| &value[key]).as_str(),
        })
    }
}

/// Reduces an object's JSON to its labels and selectable fields. [`Scope::matches`] needs nothing more, provided that
/// the scope passes [`Scope::can_match_locally`].
#[must_use]
pub fn selectable_subset(group: &str, resource: &str, json: &[u8]) -> Box<[u8]> {
    let (object, mut subset) = (Fields::from_json(json).unwrap_or_default(), json!({}));
    for path in ["metadata.labels"]
        .iter()
        .chain(selectable_fields(group, resource))
    {
        match path.split_once('.') {
            None => subset[path] = object.parse(path).unwrap_or_default(),
            Some((outer, inner)) => {
                let value = Fields::from_json(object.text(outer)).and_then(|fields| fields.parse(inner));
                subset[outer][inner] = value.unwrap_or_default();
            }
        }
    }
    subset.to_string().into_bytes().into()
}

/// Returns the field selectors that kube-apiserver supports for a resource, besides name and namespace.
fn selectable_fields(group: &str, resource: &str) -> &'static [&'static str] {
    match (group, resource) {
        ("", "services") => &["spec.clusterIP", "spec.type"],
        ("", "secrets") => &["type"],
        ("", "namespaces") => &["status.phase"],
        ("", "pods") => &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "status.nominatedNodeName",
            "status.phase",
            "status.podIP",
        ],
        ("iot.openyurt.io", "devices" | "deviceprofiles" | "deviceservices") => &["spec.nodePool"],
        ("resource.k8s.io", "resourceslices") => &["spec.driver", "spec.nodeName"],
        _ => &[],
    }
}

fn is_name_or_namespace(path: &str) -> bool {
    matches!(path, "metadata.name" | "metadata.namespace")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `NAMESPACE|LABELS|FIELDS`.
    fn scope(text: &str) -> Scope {
        let parts: Vec<&str> = text.split('|').collect();
        Scope {
            namespace: parts[0].to_owned(),
            labels: LabelSelector::parse(parts[1]).unwrap(),
            fields: FieldSelector::parse(parts[2]).unwrap(),
        }
    }

    #[test]
    fn a_scope_covers_narrower_scopes() {
        for (wide, narrow, expected) in [
            ("||", "a|app=web|spec.type=NodePort", true),
            ("a||", "a|app=web|", true),
            ("a||", "||", false),
            ("a||", "b||", false),
            ("|app=web|", "|tier=1,app=web|", true),
            ("|app=web|", "|app=db|", false),
            ("||spec.nodeName=n", "||", false),
        ] {
            assert_eq!(scope(wide).covers(&scope(narrow)), expected, "{wide} {narrow}");
        }
    }

    #[test]
    fn selects_by_namespace_labels_and_fields() {
        let json = br#"{"metadata":{"labels":{"app":"web"}},"spec":{"clusterIP":"None"}}"#;
        for (text, expected) in [
            ("||", true),
            ("b||", false),
            ("a|app in (web,db),!skip|metadata.name=x", true),
            ("|app!=web|", false),
            ("||spec.clusterIP!=None", false),
            ("||spec.type=", true),
            ("||metadata.namespace=b", false),
        ] {
            assert_eq!(scope(text).matches("a", "x", json), expected, "{text}");
        }
        assert!(scope("||spec.type=x").can_match_locally("", "services"));
        assert!(!scope("||spec.type=x").can_match_locally("", "pods"));
    }

    #[test]
    fn selectable_fields_match_like_the_full_object() {
        let pod = br#"{"metadata":{"labels":{"a":"b"},"annotations":{"x":"bulk"}},"spec":{"nodeName":"n","containers":["bulk"]}}"#;
        let cases: [(&str, &[u8], &[&str]); 3] = [
            (
                "pods",
                pod,
                &[
                    "|a=b|",
                    "|!a|",
                    "||spec.nodeName=n",
                    "||spec.nodeName=m",
                    "||status.phase=",
                ],
            ),
            (
                "secrets",
                br#"{"metadata":{},"type":"t","data":{"k":"bulk"}}"#,
                &["||type=t", "||type!=t", "|!a|", "|a|"],
            ),
            (
                "configmaps",
                br#"{"metadata":{"name":"x"}}"#,
                &["||metadata.name=x", "|a!=b|"],
            ),
        ];
        for (resource, json, scopes) in cases {
            let part = selectable_subset("", resource, json);
            assert!(!String::from_utf8_lossy(&part).contains("bulk"));
            for text in scopes {
                let matches = |json| scope(text).matches("", "x", json);
                assert_eq!(matches(&part), matches(json), "{resource} {text}");
            }
        }
    }
}
