//! Fleet search: [`sync`] copies the objects of every PediaCluster into a [`catalog::Catalog`], and [`Api`] serves
//! `clusterpedia.io/v1beta1` from it. The two share only the catalog and the status of PediaClusters, so they can run
//! in different processes. The `import` crate creates PediaClusters.

mod api;
mod applications;
mod config;
pub mod sync;

pub use api::{Api, Unavailable};
pub use applications::{Applications, Claim, Inventory, MarkedObject, Marks};
pub use config::{Config, FlagError, Forwarding, Gates};

/// The annotation that names an object's cluster.
pub const CLUSTER_ANNOTATION: &str = "shadow.clusterpedia.io/cluster-name";
/// Holds the member's own resourceVersion where `metadata.resourceVersion` is the fleet's sequence number.
pub const VERSION_ANNOTATION: &str = "search.tombolo.io/resource-version";

/// Checks the syntax of a query of `tombolo find`. Kinds and clusters can be validated only by a running server.
///
/// # Errors
/// A message with the invalid term.
pub fn check_syntax(text: &str) -> Result<(), String> {
    let context = query::Context {
        now: jiff::Timestamp::UNIX_EPOCH,
        cluster: None,
        namespace: None,
        raw_sql: false,
        parameterized_sql: false,
        remaining_count_by_default: false,
        resolve_kind: &|_| vec![query::ResourceFilter::default()],
        cluster_labels: &[],
    };
    let parameters = [("q".to_owned(), text.to_owned())];
    if query::needs_cluster_labels(&parameters) {
        return Err(format!(
            "{text:?} selects clusters by label, which is not supported here"
        ));
    }
    let parsed = query::Query::parse(&parameters, &context);
    // Treat warnings as errors: a stored query would otherwise silently match nothing.
    let warnings = parsed.map_err(|error| error.message)?.warnings;
    warnings.into_iter().next().map_or(Ok(()), Err)
}
