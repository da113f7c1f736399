//! `find`: searches the objects of every cluster; and the kubeconfig with which other tools do.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clock::Env;
use kubeio::{WatchEvent, query_string};
use machinery::meta;
use machinery::table::age;
use serde_json::Value;

use crate::output::{Columns, plain, print_objects};
use crate::{Error, Format, Hub};

const API: &str = "/apis/clusterpedia.io/v1beta1";
const CLUSTER_ANNOTATION: &str = "shadow.clusterpedia.io/cluster-name";
const SEARCHED_ANNOTATION: &str = "search.tombolo.io/searched-clusters";
const PAGE: &str = "500";
/// How long one watch request lasts. Each brings the current warnings about stale clusters.
const WATCH: Duration = Duration::from_secs(10);
/// The pause before a watch is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// What `find` is asked.
#[derive(Debug, Clone)]
pub struct Find {
    /// The terms of the query.
    pub words: Vec<String>,
    /// How objects are printed.
    pub format: Format,
    /// Whether changes are printed too, until the command is ended.
    pub watch: bool,
}

/// How many clusters an answer covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Searched {
    /// Those of which nothing is missing.
    pub complete: usize,
    /// All that the query includes.
    pub in_scope: usize,
}

impl Searched {
    fn of(page: &Value) -> Option<Self> {
        let (complete, in_scope) = meta::annotation(page, SEARCHED_ANNOTATION)?.split_once('/')?;
        Some(Self {
            complete: complete.parse().ok()?,
            in_scope: in_scope.parse().ok()?,
        })
    }

    /// How many clusters a warning names.
    pub fn missing(&self) -> usize {
        self.in_scope.saturating_sub(self.complete)
    }
}

/// Prints the objects that match. Returns what the least complete page covered, which an older server does not report.
///
/// # Errors
/// [`Error::Usage`] for a query that the server refuses; [`Error`] if it does not answer.
pub async fn find(
    hub: &Hub,
    asked: &Find,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<Option<Searched>, Error> {
    let mut searched = None;
    while list_and_watch(hub, asked, env, &mut searched, out).await? == End::Expired {
        hub.warn("the watch fell too far behind, or the database was replaced; listing all objects again");
    }
    Ok(searched)
}

#[derive(PartialEq)]
enum End {
    Done,
    Expired,
}

async fn list_and_watch(
    hub: &Hub,
    asked: &Find,
    env: &Env,
    searched: &mut Option<Searched>,
    out: &mut (dyn Write + Send),
) -> Result<End, Error> {
    let query = query::find_query(&asked.words);
    let path = |more: &[(&str, &str)]| search_path(&[&[("q", &*query)], more].concat());
    let (mut objects, mut token, mut seen) = (Vec::new(), String::new(), BTreeSet::new());
    let mut version = loop {
        let mut page = hub
            .client
            .get_path(&path(&[("limit", PAGE), ("continue", &token)]))
            .await
            .map_err(search_error)?;
        *searched = searched
            .iter()
            .copied()
            .chain(Searched::of(&page))
            .max_by_key(Searched::missing);
        // A custom resource may be stored in several versions.
        let is_new = |object: &Value| {
            seen.insert([cluster_of(object), meta::uid(object), meta::name(object)].map(str::to_owned))
        };
        objects.extend(
            page["items"]
                .as_array_mut()
                .map(std::mem::take)
                .into_iter()
                .flatten()
                .filter(is_new),
        );
        page["continue"]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut token);
        if token.is_empty() {
            break meta::resource_version(&page).to_owned();
        }
    };
    let mut printer = Printer {
        asked,
        env,
        columns: None,
    };
    if objects.is_empty() && !asked.watch && matches!(asked.format, Format::Table | Format::Wide) {
        writeln!(
            std::io::stderr(),
            "No objects found. `kubectl get pediaclusters` lists the clusters that are searched."
        )?;
        return Ok(End::Done);
    }
    objects.sort_by_cached_key(|it| {
        [
            cluster_of(it),
            meta::namespace(it),
            meta::kind(it),
            meta::name(it),
        ]
        .map(str::to_owned)
    });
    printer.print(out, "ADDED", objects)?;
    if !asked.watch {
        return Ok(End::Done);
    }
    loop {
        out.flush()?;
        let seconds = WATCH.as_secs().to_string();
        let path = path(&[
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", &seconds),
            ("resourceVersion", &version),
        ]);
        let earliest = tokio::time::Instant::now() + RETRY;
        match follow(hub, &path, &mut version, &mut printer, out).await? {
            Some(error) if error.is_expired() => return Ok(End::Expired),
            Some(error) if error.api().is_some_and(|error| error.code < 500) => {
                return Err(search_error(error));
            }
            Some(_) => hub.warn("the connection to the hub was lost; the watch resumes when it is back"),
            None => {}
        }
        tokio::time::sleep_until(earliest).await;
    }
}

/// Prints the events of one watch request; returns what it failed with.
async fn follow(
    hub: &Hub,
    path: &str,
    version: &mut String,
    printer: &mut Printer<'_>,
    out: &mut (dyn Write + Send),
) -> Result<Option<kubeio::Error>, Error> {
    let mut events = match hub.client.watch_path(path, kubeio::Form::Objects, WATCH).await {
        Ok(events) => events,
        Err(error) => return Ok(Some(error)),
    };
    loop {
        let event = match events.next().await.transpose() {
            Ok(Some(event)) => event,
            ended => return Ok(ended.err()),
        };
        event.resource_version().clone_into(version);
        match event {
            WatchEvent::Added(object) => printer.print(out, "ADDED", vec![object])?,
            WatchEvent::Modified(object) => printer.print(out, "MODIFIED", vec![object])?,
            WatchEvent::Deleted(object) => printer.print(out, "DELETED", vec![object])?,
            WatchEvent::Bookmark(_) => {}
        }
        out.flush()?;
    }
}

/// The URL path of a search across all resources.
pub fn search_path(parameters: &[(&str, &str)]) -> String {
    let parameters = [&[("groups", "*")], parameters].concat();
    format!("{API}/collectionresources/any{}", query_string(&parameters))
}

/// Explains a failed search. An invalid query is [`Error::Usage`].
pub fn search_error(error: kubeio::Error) -> Error {
    match error.api() {
        Some(refusal) if refusal.code == 400 => Error::Usage(plain(&refusal.message).into_owned()),
        Some(refusal) if refusal.code == 404 => Error::Missing(
            "this server does not serve search: on real Kubernetes, add it with `tombolo install --components search`; if this kubeconfig is from `kubeconfig --search`, use the hub's own".to_owned(),
        ),
        Some(refusal) if refusal.code == 503 => Error::Failed(format!("search is unavailable: {}", plain(&refusal.message))),
        Some(_) | None => Error::hub("the search failed")(error),
    }
}

/// The cluster that a search result comes from.
pub fn cluster_of(object: &Value) -> &str {
    meta::annotation(object, CLUSTER_ANNOTATION).unwrap_or_default()
}

/// The column STATUS.
pub fn short_status(object: &Value) -> String {
    query::status(object).unwrap_or_else(|| "-".to_owned())
}

struct Printer<'a> {
    asked: &'a Find,
    env: &'a Env,
    /// `None` before the header is printed.
    columns: Option<Columns>,
}

impl Printer<'_> {
    fn print(&mut self, out: &mut dyn Write, event: &str, objects: Vec<Value>) -> Result<(), Error> {
        let Find { format, watch, .. } = self.asked;
        match format {
            Format::Table | Format::Wide => {}
            Format::Name => {
                for object in &objects {
                    let (kind, namespace) = (meta::kind(object).to_lowercase(), meta::namespace(object));
                    let name = format!("{}/{namespace}/{kind}/{}", cluster_of(object), meta::name(object));
                    writeln!(out, "{}", plain(&name))?;
                }
                return Ok(());
            }
            Format::Json | Format::Yaml | Format::JsonPath(_) | Format::Columns(_) if *watch => {
                return objects.into_iter().try_for_each(|object| {
                    write!(
                        out,
                        "{}",
                        if matches!(format, Format::Yaml) {
                            "---\n"
                        } else {
                            ""
                        }
                    )?;
                    print_objects(out, format, vec![object], true)
                });
            }
            Format::Json | Format::Yaml | Format::JsonPath(_) | Format::Columns(_) => {
                return print_objects(out, format, objects, false);
            }
        }
        let shown = usize::from(!watch)..if matches!(format, Format::Wide) { 8 } else { 7 };
        let header = [
            "EVENT",
            "CLUSTER",
            "NAMESPACE",
            "KIND",
            "NAME",
            "STATUS",
            "AGE",
            "IMAGES",
        ];
        let mut rows = Vec::from_iter(
            self.columns
                .is_none()
                .then(|| header.map(str::to_owned)[shown.clone()].to_vec()),
        );
        rows.extend(objects.iter().map(|object| {
            let namespace = Some(meta::namespace(object))
                .filter(|name| !name.is_empty())
                .unwrap_or("-");
            let (status, age) = (
                short_status(object),
                age(meta::creation_timestamp(object), self.env.now()),
            );
            let images = query::images(object).join(",");
            let cells = [
                event,
                cluster_of(object),
                namespace,
                meta::kind(object),
                meta::name(object),
                &status,
                &age,
                &images,
            ];
            cells.map(str::to_owned)[shown.clone()].to_vec()
        }));
        self.columns.get_or_insert_default().print(out, &rows)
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
    let (kubeconfig, choice) = &hub.source;
    let document = kubeconfig
        .below(choice, &path, cluster.unwrap_or("search"))
        .map_err(Error::hub("cannot copy the kubeconfig"))?;
    Ok(write!(out, "{}", codec::yaml::to_string(&document))?)
}
