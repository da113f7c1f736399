//! The selectors of a list, watch or deletecollection, evaluated on keys and indexed metadata only.

use std::cell::LazyCell;

use kube_http::options::ListOptions;
use machinery::ApiError;
use machinery::selector::{FieldSelector, LabelSelector};
use storage_api::Object;

use crate::crds::VersionView;
use crate::registry::ServedResource;

/// The selectable fields of `events.k8s.io`, each with its name in the core group, under which it is stored.
const EVENT_FIELD_ALIASES: &[(&str, &str)] = &[
    ("reason", "reason"),
    ("regarding.apiVersion", "involvedObject.apiVersion"),
    ("regarding.fieldPath", "involvedObject.fieldPath"),
    ("regarding.kind", "involvedObject.kind"),
    ("regarding.name", "involvedObject.name"),
    ("regarding.namespace", "involvedObject.namespace"),
    ("regarding.resourceVersion", "involvedObject.resourceVersion"),
    ("regarding.uid", "involvedObject.uid"),
    ("reportingController", "reportingComponent"),
    ("type", "type"),
];

/// Additional selectable fields of pods, each with its stored name. `status.podIPs` is accepted but never stored, so
/// it is empty for every pod, as it is in Kubernetes.
const POD_FIELD_ALIASES: &[(&str, &str)] =
    &[("spec.host", "spec.nodeName"), ("status.podIPs", "status.podIPs")];

/// The limit on both selectors' terms combined. Each term is evaluated for every object and event.
const MAX_TERMS: usize = 500;

/// A label and a field selector.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    labels: LabelSelector,
    fields: FieldSelector,
    /// Field aliases, each with the stored name.
    aliases: &'static [(&'static str, &'static str)],
}

impl Selection {
    /// Builds the selection from list options.
    ///
    /// # Errors
    /// 400 for a field that is not selectable, or too many terms.
    pub(crate) fn new(served: &ServedResource, options: &ListOptions) -> Result<Self, ApiError> {
        let terms = options.labels.requirements().len() + options.fields.requirements().len();
        if terms > MAX_TERMS {
            return Err(ApiError::bad_request(format!(
                "labelSelector and fieldSelector have {terms} terms, the limit is {MAX_TERMS}: \
                 combine the values of a label in one term, as in `key notin (a,b)`"
            )));
        }
        let is_events = served.group == "events.k8s.io";
        let aliases = if is_events {
            EVENT_FIELD_ALIASES
        } else if served.group.is_empty() && served.plural == "pods" {
            POD_FIELD_ALIASES
        } else {
            &[]
        };
        for requirement in options.fields.requirements() {
            let path = requirement.path.as_str();
            let is_selectable = path == "metadata.name"
                || (path == "metadata.namespace"
                    && (served.namespaced || served.selectable.is_empty() && served.custom.is_none()))
                || aliases.iter().any(|(alias, _)| *alias == path)
                || (!is_events && served.selectable.iter().any(|field| field == path));
            if !is_selectable {
                return Err(ApiError::bad_request(
                    if served.selectable.is_empty() && served.custom.is_none() {
                        format!(
                            "\"{path}\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                        )
                    } else {
                        format!("field label not supported: {path}")
                    },
                ));
            }
        }
        Ok(Self {
            labels: options.labels.clone(),
            fields: options.fields.clone(),
            aliases,
        })
    }

    /// Selects exactly one name.
    pub(crate) fn for_name(name: &str) -> Self {
        Self {
            labels: LabelSelector::everything(),
            fields: FieldSelector::name(name),
            aliases: &[],
        }
    }

    /// Whether the selection matches every object.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// The view of a custom resource for this selection.
    pub(crate) fn view(&self, served: &ServedResource) -> Option<VersionView> {
        Some(served.view()?.for_name(self.fields.exact_name()))
    }

    /// The one namespace that is selected, if there is only one.
    pub(crate) fn exact_namespace(&self) -> Option<&str> {
        self.fields.exact("metadata.namespace")
    }

    pub(crate) fn matches(&self, object: &Object) -> bool {
        // Decode the fields lazily: they are stored after the labels, which may be many.
        let fields = LazyCell::new(|| object.metadata.fields());
        self.labels.matches_sorted(object.metadata.labels())
            && self.fields.matches(|path| match path {
                "metadata.name" => Some(object.key.name.as_str()),
                "metadata.namespace" => Some(object.key.namespace.as_str()),
                other => {
                    let aliases = self.aliases.iter().find(|(name, _)| *name == other);
                    let stored = aliases.map_or(other, |(_, stored)| stored);
                    (*fields)
                        .clone()
                        .find_map(|(path, value)| (path == stored).then_some(value))
                }
            })
    }
}
