//! The `find` command, which searches the objects of every cluster, and the kubeconfig that lets other tools search.

mod compare;
mod count;
mod history;
mod list;
mod print;
mod scrape;
#[cfg(test)]
mod tests;

use std::io::Write;

use application::ErrorKind;
use clock::Env;
pub use find::Coverage;
use find::{API, OptionNames, Order, Search, search_error};
use fleet_client::Hub;

pub use self::history::History;
pub use self::print::Output;
use self::print::Printer;
use crate::{Error, Format};

const FLAGS: OptionNames = OptionNames {
    sort_by: "--sort-by",
    count_by: "--count-by",
    compare: "--compare",
    since: "--changed-since",
    before: "--changed-before",
};

/// The options of `find`.
#[derive(Debug, Clone, Default)]
pub struct FindOptions {
    /// The terms of the query.
    pub terms: Vec<String>,
    /// What is reported about the objects that match.
    pub mode: Mode,
    pub output: Output,
    /// Whether table headers are omitted.
    pub no_headers: bool,
    /// The field that orders the rows.
    pub sort_by: Option<String>,
    /// Whether the order is descending.
    pub reverse: bool,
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
    let mut search = Search::new(hub, query::find_query(&options.terms));
    let order = options.sort_by.as_deref().map(|field| Order {
        field,
        reverse: options.reverse,
    });
    match &options.mode {
        _ if options.output == Output::Prometheus => {
            scrape::print_config(hub, &mut search, options, out).await?
        }
        Mode::List => {
            if Printer::new(options).is_wide() {
                search.include_applications();
            }
            let mut objects = search.list(order, options.limit).await?;
            limit(hub, options, &mut objects);
            list::list(options, env, objects, out)?;
        }
        Mode::Watch => list::watch(&mut search, options, env, out).await?,
        Mode::Count(fields) => {
            let mut counts = search.count(fields, order).await?;
            limit(hub, options, &mut counts.groups);
            if !matches!(options.output, Output::Format(Format::Table | Format::Name)) {
                counts.add_origins(hub).await;
            }
            count::count(options, &counts, out)?;
        }
        Mode::History(filter) => history::history(hub, &mut search, options, filter, out).await?,
        Mode::Compare => compare::compare(&mut search, options, out).await?,
    }
    Ok(search.coverage())
}

/// Applies `--limit`, and warns if that leaves something out.
fn limit<T>(hub: &Hub, options: &FindOptions, rows: &mut Vec<T>) {
    if let Some(limit) = options.limit.filter(|limit| *limit < rows.len()) {
        rows.truncate(limit);
        hub.warn(&format!("there are more results than --limit {limit} shows"));
    }
}

impl From<find::Error> for Error {
    fn from(error: find::Error) -> Self {
        if let find::Error::Client(error) = error {
            return error.into();
        }
        let message = error.message(&FLAGS);
        match error.kind() {
            Some(ErrorKind::Usage) => Self::Usage(message),
            Some(ErrorKind::Missing) => Self::Missing(message),
            Some(ErrorKind::Failed) | None => Self::Failed(message),
        }
    }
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
