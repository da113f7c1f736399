//! Searches the objects of every cluster through a hub. The entry type is [`Search`].
//!
//! It returns values, which the CLI and the console each present: objects, [`Counts`], [`Change`]s or a
//! [`Comparison`]. Both offer the same [`csv`].

mod compare;
mod count;
pub mod csv;
mod error;
mod history;
mod list;
mod origin;
mod row;
mod sort;

use fleet_client::Hub;
use k8s_client::query_string;
use machinery::meta;
use serde_json::Value;

pub use compare::{Comparison, Variant};
pub use count::{Counts, Group};
pub use error::{Error, OptionNames, search_error};
pub use history::{Change, History, warn_if_late};
pub use list::EventType;
pub use origin::Origin;
pub use query::{Attribute, Kinds};
pub use row::{Row, pod_cells, status};
pub use sort::Order;

/// The URL path of the search API.
pub const API: &str = "/apis/clusterpedia.io/v1beta1";
/// Names the cluster that a search result comes from.
pub const CLUSTER_ANNOTATION: &str = "shadow.clusterpedia.io/cluster-name";
/// The parameter that makes a list or a history name the [application](application_of) of each object.
pub const WITH_APPLICATIONS: (&str, &str) = ("withApplications", "true");
const SEARCHED_ANNOTATION: &str = "search.tombolo.io/searched-clusters";
const PAGE_SIZE: &str = "500";

/// The number of clusters that a response covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage {
    /// The clusters that were searched completely.
    pub complete: usize,
    /// All clusters that the query includes.
    pub in_scope: usize,
}

impl Coverage {
    fn from_page(page: &Value) -> Option<Self> {
        let (complete, in_scope) = meta::annotation(page, SEARCHED_ANNOTATION)?.split_once('/')?;
        Some(Self {
            complete: complete.parse().ok()?,
            in_scope: in_scope.parse().ok()?,
        })
    }

    /// Returns the number of incompletely searched clusters, which a warning names.
    pub fn missing(&self) -> usize {
        self.in_scope.saturating_sub(self.complete)
    }
}

/// The requests for one query.
pub struct Search<'a> {
    hub: &'a Hub,
    query: String,
    coverage: Option<Coverage>,
    has_applications: bool,
}

impl<'a> Search<'a> {
    pub fn new(hub: &'a Hub, query: impl Into<String>) -> Self {
        Self {
            hub,
            query: query.into(),
            coverage: None,
            has_applications: false,
        }
    }

    /// Makes lists and histories name the application of each object, which a watch cannot.
    pub fn include_applications(&mut self) {
        self.has_applications = true;
    }

    /// Returns the coverage of the least complete page so far, which an older server does not report.
    pub fn coverage(&self) -> Option<Coverage> {
        self.coverage
    }

    fn path(&self, parameters: &[(&str, &str)]) -> String {
        let applications = self.has_applications.then_some(WITH_APPLICATIONS);
        search_path(&[&[("q", &*self.query)], applications.as_slice(), parameters].concat())
    }

    async fn get(&mut self, parameters: &[(&str, &str)]) -> Result<Value, Error> {
        self.get_path(&self.path(parameters)).await
    }

    async fn get_path(&mut self, path: &str) -> Result<Value, Error> {
        let page = self.hub.client.get_path(path).await.map_err(search_error)?;
        let all = self.coverage.into_iter().chain(Coverage::from_page(&page));
        self.coverage = all.max_by_key(Coverage::missing);
        Ok(page)
    }
}

/// Moves the items out of a page.
pub fn take_items(page: &mut Value) -> Vec<Value> {
    let items = page.get_mut("items").and_then(Value::as_array_mut);
    items.map(std::mem::take).unwrap_or_default()
}

/// Returns the token for the next page; empty on the last.
fn continue_token(page: &Value) -> String {
    page["continue"].as_str().unwrap_or_default().to_owned()
}

/// The URL path of a search across all resources.
pub fn search_path(parameters: &[(&str, &str)]) -> String {
    let parameters = [&[("groups", "*")], parameters].concat();
    format!("{API}/collectionresources/any{}", query_string(&parameters))
}

/// The cluster that a search result comes from.
pub fn cluster_of(object: &Value) -> &str {
    meta::annotation(object, CLUSTER_ANNOTATION).unwrap_or_default()
}

/// Returns the application of a search result: `NAMESPACE/NAME`, only `NAME` once it is deleted, `<hidden>`, `<unknown>`
/// or nothing. Unless the request had [`WITH_APPLICATIONS`], this is whatever the object claims.
pub fn application_of(object: &Value) -> &str {
    meta::annotation(object, query::APPLICATION_ANNOTATION).unwrap_or_default()
}

/// Removes the [application](application_of) from a search result, and returns it.
pub fn take_application(object: &mut Value) -> String {
    let application = application_of(object).to_owned();
    if !application.is_empty() {
        let annotations = meta::ensure_annotations(object);
        annotations.remove(query::APPLICATION_ANNOTATION);
        if annotations.is_empty() {
            meta::ensure_metadata(object).remove("annotations");
        }
    }
    application
}

/// Returns the API group of an `apiVersion`.
pub fn group_of(api_version: &str) -> &str {
    machinery::resource::split_api_version(api_version).0
}
