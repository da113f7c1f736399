//! The `find` command, which searches the objects of every cluster, and the kubeconfig that lets other tools search.

mod compare;
mod count;
mod history;
mod list;
mod print;
mod sort;
#[cfg(test)]
mod tests;

use std::io::Write;

use clock::Env;
use kubeio::query_string;
use machinery::meta;
use serde_json::Value;

pub use self::history::{History, recent_changes};
pub use self::list::export;
pub use self::print::Output;
use fleet_client::sanitize;
use crate::{Error, Hub};

const API: &str = "/apis/clusterpedia.io/v1beta1";
const CLUSTER_ANNOTATION: &str = "shadow.clusterpedia.io/cluster-name";
const SEARCHED_ANNOTATION: &str = "search.tombolo.io/searched-clusters";
const PAGE_SIZE: &str = "500";

/// The options of `find`.
#[derive(Debug, Clone, Default)]
pub struct FindOptions {
    /// The terms of the query.
    pub terms: Vec<String>,
    /// A whole query, instead of `terms`.
    pub query: Option<String>,
    /// What is reported about the objects that match.
    pub mode: Mode,
    pub output: Output,
    /// Whether table headers are omitted.
    pub no_headers: bool,
    /// The field that orders the rows.
    pub sort_by: Option<String>,
    /// Whether the order is descending.
    pub reverse: bool,
    /// The number of changes beyond which a history is refused instead of read into memory.
    pub max_changes: Option<usize>,
    /// The maximum number of rows to print.
    pub limit: Option<usize>,
}

/// What `find` reports.
#[derive(Debug, Clone, Default)]
pub enum Mode {
    /// The objects.
    #[default]
    List,
    /// The objects and then their changes, until the command is interrupted.
    Watch,
    /// The number of objects for each value of these comma-separated fields.
    Count(String),
    /// How one object differs between clusters.
    Compare,
    /// What was created, changed and deleted.
    History(History),
}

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

/// Prints the results of a query. Returns the coverage of the least complete page, which an older server does not
/// report.
///
/// # Errors
/// Returns [`Error::Usage`] if the server rejects the query, and another [`Error`] if it does not respond.
pub async fn find(
    hub: &Hub,
    options: &FindOptions,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<Option<Coverage>, Error> {
    let mut search = Search::new(hub, options);
    match &options.mode {
        Mode::List => list::list(&mut search, options, env, out).await?,
        Mode::Watch => list::watch(&mut search, options, env, out).await?,
        Mode::Count(fields) => count::count(&mut search, options, fields, out).await?,
        Mode::History(filter) => history::history(&mut search, options, filter, out).await?,
        Mode::Compare => compare::compare(&mut search, options, out).await?,
    }
    Ok(search.coverage)
}

/// The requests of one `find`.
struct Search<'a> {
    hub: &'a Hub,
    query: String,
    /// The coverage of the least complete response.
    coverage: Option<Coverage>,
}

impl<'a> Search<'a> {
    fn new(hub: &'a Hub, options: &FindOptions) -> Self {
        let query = options
            .query
            .clone()
            .unwrap_or_else(|| query::find_query(&options.terms));
        Self {
            hub,
            query,
            coverage: None,
        }
    }

    fn path(&self, parameters: &[(&str, &str)]) -> String {
        search_path(&[&[("q", &*self.query)], parameters].concat())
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
fn take_items(page: &mut Value) -> Vec<Value> {
    let items = page.get_mut("items").and_then(Value::as_array_mut);
    items.map(std::mem::take).unwrap_or_default()
}

/// Returns the token for the next page; empty on the last.
fn continue_token(page: &Value) -> String {
    page["continue"].as_str().unwrap_or_default().to_owned()
}

/// Returns the error for a server that ignored the parameter of a flag.
fn unsupported(flag: &str) -> Error {
    Error::Missing(format!("{flag}: the search server is too old for it; upgrade it"))
}

/// The URL path of a search across all resources.
pub fn search_path(parameters: &[(&str, &str)]) -> String {
    let parameters = [&[("groups", "*")], parameters].concat();
    format!("{API}/collectionresources/any{}", query_string(&parameters))
}

/// Explains a failed search. An invalid query is [`Error::Usage`].
pub fn search_error(error: kubeio::Error) -> Error {
    match error.api() {
        Some(status) if status.code == 400 => Error::Usage(sanitize(&status.message).into_owned()),
        Some(status) if status.code == 404 => Error::Missing(
            "this server does not serve search, or is still starting: on real Kubernetes, add it with `tombolo install --components search`; if this kubeconfig is from `kubeconfig --search`, use the hub's own".to_owned(),
        ),
        Some(status) if status.code == 503 => Error::Failed(format!("search is unavailable: {}", sanitize(&status.message))),
        Some(_) | None => Error::hub("the search failed")(error),
    }
}

/// The cluster that a search result comes from.
pub fn cluster_of(object: &Value) -> &str {
    meta::annotation(object, CLUSTER_ANNOTATION).unwrap_or_default()
}

/// Returns the value of the STATUS column.
pub fn short_status(object: &Value) -> String {
    query::status(object).unwrap_or_else(|| "-".to_owned())
}

/// Prints a kubeconfig with the caller's own credential whose server is the search API, of one cluster or of all.
///
/// # Errors
/// [`Error`] if the hub does not serve search, or does not know the cluster.
pub async fn search_kubeconfig(
    hub: &Hub,
    cluster: Option<&str>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let path = format!(
        "{API}/resources{}",
        cluster
            .map(|name| format!("/clusters/{name}"))
            .unwrap_or_default()
    );
    hub.client
        .get_path(&format!("{path}/api"))
        .await
        .map_err(search_error)?;
    let (kubeconfig, overrides) = hub.kubeconfig()?;
    let document = kubeconfig
        .with_server_path(overrides, &path, cluster.unwrap_or("search"))
        .map_err(Error::hub("cannot copy the kubeconfig"))?;
    Ok(write!(out, "{}", codec::yaml::to_string(&document))?)
}
