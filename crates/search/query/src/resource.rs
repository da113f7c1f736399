//! Resources, resource filters and read grants.

use std::fmt;

use machinery::ApiError;

use crate::invalid_parameter;
use crate::parameters::first_value;

/// A resource in one version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gvr {
    /// The API group, empty for the core group.
    pub group: String,
    pub version: String,
    /// The plural name.
    pub resource: String,
}

impl fmt::Display for Gvr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.group.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}/{}", self.group, self.version, self.resource)
    }
}

/// A set of resources; a part that is `None` matches anything.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceFilter {
    /// The API group, empty for the core group.
    pub group: Option<String>,
    /// The version.
    pub version: Option<String>,
    /// The plural name.
    pub resource: Option<String>,
}

impl ResourceFilter {
    pub fn matches(&self, gvr: &Gvr) -> bool {
        let part_matches = |expected: &Option<String>, part: &str| {
            expected.as_deref().is_none_or(|expected| expected == part)
        };
        part_matches(&self.resource, &gvr.resource)
            && part_matches(&self.group, &gvr.group)
            && part_matches(&self.version, &gvr.version)
    }

    /// Whether any filter matches the resource. An empty list matches everything.
    pub fn any_matches(filters: &[Self], gvr: &Gvr) -> bool {
        filters.is_empty() || filters.iter().any(|filter| filter.matches(gvr))
    }

    pub(crate) fn from_parts(group: &str, version: &str, resource: &str) -> Self {
        let part = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Self {
            group: Some(group.to_owned()),
            version: part(version),
            resource: part(resource),
        }
    }
}

impl From<&Gvr> for ResourceFilter {
    fn from(gvr: &Gvr) -> Self {
        Self {
            group: Some(gvr.group.clone()),
            version: Some(gvr.version.clone()),
            resource: Some(gvr.resource.clone()),
        }
    }
}

/// Objects that a caller may read.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Grant {
    /// Exact names; empty means no cluster.
    pub clusters: Vec<String>,
    /// Empty means any resource.
    pub resources: Vec<ResourceFilter>,
    /// `None` means every namespace and the cluster-scoped objects, whose namespace is the empty string.
    pub namespaces: Option<Vec<String>>,
}

impl Grant {
    /// Whether the grant covers the objects of a resource in a cluster's namespace.
    pub fn allows(&self, cluster: &str, gvr: &Gvr, namespace: &str) -> bool {
        ResourceFilter::any_matches(&self.resources, gvr)
            && self
                .namespaces
                .as_ref()
                .is_none_or(|namespaces| namespaces.iter().any(|name| name == namespace))
            && self.clusters.iter().any(|name| name == cluster)
    }
}

/// The resources of the collection `any`, from the parameters `groups` and `resources`.
///
/// # Errors
/// 400 if both are missing, or for a malformed entry.
pub fn any_collection(parameters: &[(String, String)]) -> Result<Vec<ResourceFilter>, ApiError> {
    let entries = |name: &str| -> Vec<String> {
        let list = first_value(parameters, name).unwrap_or_default().replace(' ', "");
        list.split(',')
            .filter(|entry| !entry.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let mut filters = Vec::new();
    for entry in entries("groups") {
        filters.push(match entry.split('/').collect::<Vec<_>>()[..] {
            ["*"] => ResourceFilter::default(),
            [group] => ResourceFilter::from_parts(group, "", ""),
            [group, version] => ResourceFilter::from_parts(group, version, ""),
            _ => {
                return Err(invalid_parameter(
                    "groups",
                    &entry,
                    "expected GROUP, GROUP/VERSION or *",
                ));
            }
        });
    }
    for entry in entries("resources") {
        filters.push(match entry.split('/').collect::<Vec<_>>()[..] {
            [group, resource] if !resource.is_empty() => ResourceFilter::from_parts(group, "", resource),
            [group, version, resource] if !resource.is_empty() => {
                ResourceFilter::from_parts(group, version, resource)
            }
            _ => {
                return Err(invalid_parameter(
                    "resources",
                    &entry,
                    "expected GROUP/RESOURCE or GROUP/VERSION/RESOURCE",
                ));
            }
        });
    }
    if filters.is_empty() {
        return Err(ApiError::bad_request(
            "url query - `groups` or `resources` is required",
        ));
    }
    Ok(filters)
}
