//! The search [`Query`]: parsing it from Clusterpedia's URL parameters and search labels and from the syntax of
//! `tombolo find`, and evaluating it against one object. It is independent of HTTP and of the database.

mod check;
mod compare;
mod delivery;
mod expression;
mod filter;
mod find;
mod format;
pub mod fuzz;
mod history;
mod image;
mod kinds;
mod order;
mod page;
mod parameters;
mod path;
mod reads;
mod resource;
mod selectable;
pub mod selection;
mod selector;
mod sort;
mod status;
mod time;
mod where_sql;

use std::sync::Arc;

use machinery::ApiError;
use serde_json::Value;

pub use check::SuspectTerm;
pub use compare::{Comparison, QUANTITY, TIMESTAMP, VERSION};
pub use delivery::{
    APPLICATION_ANNOTATION, Deliveries, Delivery, DeliveryTerm, DeliveryTest, HIDDEN_APPLICATION,
    UNKNOWN_APPLICATION, delivery_uid,
};
pub use expression::{Column, Operand, Predicate};
pub use filter::{Clause, Condition, Filter, Pattern, Test, parse_number, text_of, without_nul};
pub use find::{Attribute, PathSegment, find_query, needs_cluster_labels};
pub use format::{Format, MAX_SERIES};
pub use history::{Period, duration_micros, remove_volatile_fields};
pub use image::{ImageFilter, ImagePattern, images, normalized_image};
pub use kinds::Kinds;
pub use order::{Order, sort_text};
pub use page::{PageKey, PagePosition};
pub use parameters::Context;
pub use path::{FieldPath, Step, select};
pub use resource::{Grant, Gvr, ResourceFilter, any_collection};
pub use sort::{SortKey, sort_keys};
pub use status::{is_unhealthy, status, status_words};
pub use time::timestamp_micros;

/// A search request: filters, sort order and page position.
#[derive(Debug, Default, Clone)]
pub struct Query {
    /// The resources to search; empty means any resource. The server sets it from the path.
    pub resources: Vec<ResourceFilter>,
    /// The caller's read permissions; `None` means unrestricted. They also apply to intermediate objects of an owner
    /// search.
    pub grants: Option<Vec<Grant>>,
    /// The response holds only metadata.
    pub only_metadata: bool,
    /// Continue tokens are decimal offsets, as Clusterpedia's are.
    pub with_continue: bool,
    /// The response counts the objects after its page.
    pub with_remaining_count: bool,
    /// The response's objects carry their Events.
    pub inject_events: bool,
    /// The response's objects carry their application.
    pub with_applications: bool,
    /// Set by [`Query::bind`].
    pub deliveries: Option<Arc<dyn Deliveries>>,
    /// The page size limit; never 0.
    pub limit: Option<usize>,
    /// The filters, combined with AND.
    pub filters: Vec<Filter>,
    /// The fields named in `q`, `countBy` and `uses`, which [`Query::suspect_terms`] checks for mistakes. Empty if the
    /// request continues an earlier list or resumes a watch.
    pub fields_to_check: Vec<Clause>,
    /// The response is the number of objects for each combination of these attributes.
    pub count_by: Vec<Attribute>,
    /// The form of the response.
    pub format: Format,
    /// The attributes that the client reads from the returned objects, for example to sort them.
    pub client_attributes: Vec<Attribute>,
    /// The client compares whole objects between clusters.
    pub is_comparison: bool,
    /// A search along controller owner references.
    pub owner: Option<OwnerSearch>,
    /// `whereSQL`, parsed and type-checked.
    pub where_sql: Option<Predicate>,
    /// Sort keys applied before the default order, which is cluster, namespace, name and resource.
    pub order: Vec<Order>,
    /// Where the page starts.
    pub position: PagePosition,
    /// Warnings about parts of the request that are ignored or look mistaken.
    pub warnings: Vec<String>,
}

/// A walk along controller owner references within one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerSearch {
    pub cluster: String,
    /// Where the walk starts.
    pub start: OwnerStart,
    pub direction: OwnerDirection,
    /// The number of ownership levels to skip: 0 finds the direct dependents or the direct owner.
    pub seniority: u8,
}

/// The object that an owner search starts from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerStart {
    /// The object with this UID.
    Uid(String),
    /// The objects with this name, among the query's namespaces and the cluster-scoped objects.
    Name { name: String, resource: ResourceFilter },
}

/// The direction of an owner search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerDirection {
    /// Towards dependents.
    ToDependents,
    /// Towards owners.
    ToOwners,
}

impl Query {
    /// The exact cluster names that the request asks for, sorted. Globs may select further clusters.
    pub fn named_clusters(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self
            .positive_tests()
            .flat_map(|test| {
                if let Test::Cluster(patterns) = test {
                    &patterns[..]
                } else {
                    &[]
                }
            })
            .filter_map(Pattern::as_exact)
            .collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The clusters, sorted, if the request is confined to exact names.
    pub fn confined_clusters(&self) -> Option<Vec<&str>> {
        intersection(self.cluster_lists())
    }

    /// The namespaces, sorted, if the request is confined to exact names.
    pub fn confined_namespaces(&self) -> Option<Vec<&str>> {
        intersection(self.required_tests().filter_map(|test| {
            let Test::Namespace(patterns) = test else {
                return None;
            };
            Some(patterns.as_slice())
        }))
    }

    /// Returns the namespace names and globs that the request asks for, including those inside an OR.
    pub fn requested_namespaces(&self) -> Vec<&Pattern> {
        let patterns = self.positive_tests().flat_map(|test| {
            if let Test::Namespace(patterns) = test {
                &patterns[..]
            } else {
                &[]
            }
        });
        patterns.collect()
    }

    /// Returns the resources of each `kind:` term that the request asks for, including those inside an OR.
    pub fn requested_kinds(&self) -> impl Iterator<Item = &ResourceFilter> {
        self.positive_tests().flat_map(|test| {
            if let Test::Resource(resources) = test {
                &resources[..]
            } else {
                &[]
            }
        })
    }

    /// Whether an object of this cluster could be in the response.
    pub fn includes_cluster(&self, name: &str) -> bool {
        let known_result = |test: &Test| {
            let Test::Cluster(patterns) = test else {
                return None;
            };
            Some(Pattern::any_matches(patterns, name))
        };
        self.may_match(&known_result) && self.is_granted(|grant| grant.clusters.iter().any(|c| c == name))
    }

    /// Whether an object of this resource could be in the response.
    pub fn includes_resource(&self, gvr: &Gvr) -> bool {
        let known_result = |test: &Test| {
            let Test::Resource(resources) = test else {
                return None;
            };
            Some(ResourceFilter::any_matches(resources, gvr))
        };
        ResourceFilter::any_matches(&self.resources, gvr)
            && self.may_match(&known_result)
            && self.is_granted(|grant| ResourceFilter::any_matches(&grant.resources, gvr))
    }

    /// Checks that [`Query::matches`] can evaluate the whole query.
    ///
    /// # Errors
    /// 400 for an owner search, `whereSQL` and the terms about delivery, whose result can change without the object.
    pub fn check_watchable(&self) -> Result<(), ApiError> {
        let unsupported = match (&self.owner, &self.where_sql) {
            (None, None) if self.delivery_terms().next().is_none() => return Ok(()),
            (None, None) => "a query with app:, is:unmanaged or is:retained",
            (Some(_), _) => "an owner search (ownerUID, ownerName, ownerOfUID, ownerOfName)",
            (None, Some(_)) => "whereSQL",
        };
        Err(ApiError::bad_request(format!(
            "{unsupported} cannot be watched: list instead"
        )))
    }

    /// Whether a list would hold this object, for a query that passes [`Query::check_watchable`].
    pub fn matches(&self, cluster: &str, gvr: &Gvr, object: &Value) -> bool {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
        ResourceFilter::any_matches(&self.resources, gvr)
            && self
                .filters
                .iter()
                .all(|filter| filter.matches(cluster, gvr, object))
            && self.is_granted(|grant| grant.allows(cluster, gvr, namespace))
    }

    fn is_granted(&self, allows: impl Fn(&Grant) -> bool) -> bool {
        self.grants
            .as_ref()
            .is_none_or(|grants| grants.iter().any(allows))
    }

    fn required_tests(&self) -> impl Iterator<Item = &Test> {
        self.filters.iter().filter_map(Filter::required_test)
    }

    /// Returns the leaf tests of all filters, at any depth, except for negated ones.
    fn positive_tests(&self) -> impl Iterator<Item = &Test> {
        self.filters
            .iter()
            .flat_map(|filter| filter.positive_leaves(false))
    }

    fn may_match(&self, known_result: &dyn Fn(&Test) -> Option<bool>) -> bool {
        self.filters
            .iter()
            .all(|filter| filter.evaluate_partially(known_result) != Some(false))
    }

    fn cluster_lists(&self) -> impl Iterator<Item = &[Pattern]> {
        self.required_tests().filter_map(|test| {
            let Test::Cluster(patterns) = test else {
                return None;
            };
            Some(patterns.as_slice())
        })
    }
}

/// Intersects lists of exact names. Lists that contain a glob are ignored. Returns `None` if no list remains.
fn intersection<'a>(lists: impl Iterator<Item = &'a [Pattern]>) -> Option<Vec<&'a str>> {
    let sets = lists
        .filter_map(Pattern::exact_texts)
        .map(std::collections::BTreeSet::from_iter);
    Some(sets.reduce(|a, b| &a & &b)?.into_iter().collect())
}

/// Returns a 400 for an invalid parameter value, truncating long values.
fn invalid_parameter(parameter: &str, value: &str, problem: impl std::fmt::Display) -> ApiError {
    let truncated = &value[..value.floor_char_boundary(200)];
    let ellipsis = if truncated.len() < value.len() { "..." } else { "" };
    ApiError::bad_request(format!("invalid {parameter} {truncated:?}{ellipsis}: {problem}"))
}
