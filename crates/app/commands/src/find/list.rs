//! Lists and watches the objects that match.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clock::Env;
use kubeio::WatchEvent;
use machinery::age;
use machinery::meta;
use serde_json::Value;

use super::print::Printer;
use super::sort::{SortBy, limit};
use super::{FindOptions, Output, PAGE_SIZE, Search, cluster_of, continue_token, search_error, take_items};
use fleet_client::sanitize;
use crate::{Error, Format, Hub};

/// The duration of one watch request. Each request returns the current warnings about stale clusters.
const WATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a watch is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) const NO_OBJECTS: &str =
    "No objects found. `kubectl get pediaclusters` lists the clusters that are searched.";

pub(super) async fn list(
    search: &mut Search<'_>,
    options: &FindOptions,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let sort_by = options.sort_by.as_deref().map(SortBy::parse).transpose()?;
    let uses = sort_by.as_ref().and_then(SortBy::parameter);
    let min_count = options.limit.filter(|_| sort_by.is_none());
    let (mut objects, _) = read(search, uses.as_slice(), min_count).await?;
    if let Some(sort_by) = sort_by {
        objects = sort_by.sort(objects, options.reverse)?;
    }
    limit(search, options, &mut objects);
    let mut printer = Printer::new(options);
    if objects.is_empty() && printer.report_empty(NO_OBJECTS)? {
        return Ok(());
    }
    print(&mut printer, env, None, objects, out)
}

/// Prints the results of a query as CSV, in the server's order. It holds one page of objects at a time.
///
/// # Errors
/// Returns an [`Error`] if the search fails or has more than `max_rows` results.
pub async fn export(
    hub: &Hub,
    query: &str,
    max_rows: usize,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let options = FindOptions {
        query: Some(query.to_owned()),
        output: Output::Csv,
        ..FindOptions::default()
    };
    let (mut search, mut printer) = (Search::new(hub, &options), Printer::new(&options));
    let (mut token, mut seen) = (String::new(), BTreeSet::new());
    loop {
        let mut page = search.get(&[("limit", PAGE_SIZE), ("continue", &token)]).await?;
        let mut objects = take_items(&mut page);
        objects.retain(|it| seen.insert(sort_key(it).join("/") + meta::uid(it)));
        if seen.len() > max_rows {
            return Err(Error::Usage(format!(
                "the query has more than {max_rows} results: narrow it, or use `tombolo find -o csv`"
            )));
        }
        print(&mut printer, env, None, objects, out)?;
        token = continue_token(&page);
        if token.is_empty() {
            return Ok(());
        }
    }
}

/// Lists the objects, sorted by cluster, namespace, kind and name, and returns the list's resourceVersion. With
/// `min_count`, it may stop once it has more than that many.
async fn read(
    search: &mut Search<'_>,
    parameters: &[(&str, &str)],
    min_count: Option<usize>,
) -> Result<(Vec<Value>, String), Error> {
    let (mut objects, mut token, mut seen) = (Vec::new(), String::new(), BTreeSet::new());
    let version = loop {
        let mut page = search
            .get(&[parameters, &[("limit", PAGE_SIZE), ("continue", &token)]].concat())
            .await?;
        // A custom resource may be stored in several versions.
        let is_new = |object: &Value| {
            seen.insert([cluster_of(object), meta::uid(object), meta::name(object)].map(str::to_owned))
        };
        objects.extend(take_items(&mut page).into_iter().filter(is_new));
        token = continue_token(&page);
        // The server sorts a namespace by name, so the first objects by kind are known only at the end of the
        // namespace.
        let last_wanted = min_count.and_then(|count| objects.get(count.saturating_sub(1)));
        let has_enough = last_wanted
            .zip(objects.last())
            .is_some_and(|(wanted, last)| sort_key(wanted)[..2] != sort_key(last)[..2]);
        if token.is_empty() || has_enough {
            break meta::resource_version(&page).to_owned();
        }
    };
    objects.sort_by_cached_key(|object| sort_key(object).map(str::to_owned));
    Ok((objects, version))
}

fn sort_key(object: &Value) -> [&str; 4] {
    [
        cluster_of(object),
        meta::namespace(object),
        meta::kind(object),
        meta::name(object),
    ]
}

pub(super) async fn watch(
    search: &mut Search<'_>,
    options: &FindOptions,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (hub, mut printer) = (search.hub, Printer::new(options));
    loop {
        let (objects, mut version) = read(search, &[], None).await?;
        print(&mut printer, env, Some("ADDED"), objects, out)?;
        loop {
            out.flush()?;
            let path = search.path(&[
                ("watch", "true"),
                ("allowWatchBookmarks", "true"),
                ("timeoutSeconds", &WATCH_TIMEOUT.as_secs().to_string()),
                ("resourceVersion", &version),
            ]);
            let earliest = tokio::time::Instant::now() + RETRY_DELAY;
            match follow(hub, &path, &mut version, &mut printer, env, out).await? {
                Some(error) if error.is_expired() => break,
                Some(error) if error.api().is_some_and(|error| error.code < 500) => {
                    return Err(search_error(error));
                }
                Some(_) => hub.warn("the connection to the hub was lost; the watch resumes when it is back"),
                None => {}
            }
            tokio::time::sleep_until(earliest).await;
        }
        hub.warn("the watch fell too far behind, or the database was replaced; listing all objects again");
    }
}

/// Prints the events of one watch request, and returns the error that ended it, if any.
async fn follow(
    hub: &Hub,
    path: &str,
    version: &mut String,
    printer: &mut Printer<'_>,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<Option<kubeio::Error>, Error> {
    let mut events = match hub
        .client
        .watch_path(path, kubeio::ResponseFormat::Objects, WATCH_TIMEOUT)
        .await
    {
        Ok(events) => events,
        Err(error) => return Ok(Some(error)),
    };
    loop {
        let event = match events.next().await.transpose() {
            Ok(Some(event)) => event,
            ended => return Ok(ended.err()),
        };
        event.resource_version().clone_into(version);
        let (event, object) = match event {
            WatchEvent::Added(object) => ("ADDED", object),
            WatchEvent::Modified(object) => ("MODIFIED", object),
            WatchEvent::Deleted(object) => ("DELETED", object),
            WatchEvent::Bookmark(_) => continue,
        };
        print(printer, env, Some(event), vec![object], out)?;
        out.flush()?;
    }
}

/// Prints objects; `event` is set in a watch.
fn print(
    printer: &mut Printer<'_>,
    env: &Env,
    event: Option<&str>,
    objects: Vec<Value>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    if printer.is_table() {
        let (is_csv, shown) = (
            printer.is_csv(),
            usize::from(event.is_none())..7 + usize::from(printer.is_wide()),
        );
        let time = if is_csv { "CREATED" } else { "AGE" };
        let header = [
            "EVENT",
            "CLUSTER",
            "NAMESPACE",
            "KIND",
            "NAME",
            "STATUS",
            time,
            "IMAGES",
        ];
        let row = |object: &Value| {
            let ([cluster, namespace, kind, name], created) =
                (sort_key(object), meta::creation_timestamp(object));
            let time = if is_csv {
                created.to_owned()
            } else {
                age::since(created, env.now())
            };
            let (status, images) = (
                query::status(object).unwrap_or_default(),
                query::images(object).join(","),
            );
            let cells = [
                event.unwrap_or_default(),
                cluster,
                namespace,
                kind,
                name,
                &status,
                &time,
                &images,
            ];
            cells[shown.clone()].iter().copied().map(str::to_owned).collect()
        };
        return printer.rows(out, &header[shown.clone()], objects.iter().map(row).collect());
    }
    if printer.is(&Format::Name) {
        for [cluster, namespace, kind, name] in objects.iter().map(sort_key) {
            writeln!(
                out,
                "{}",
                sanitize(&format!("{cluster}/{namespace}/{}/{name}", kind.to_lowercase()))
            )?;
        }
        return Ok(());
    }
    if event.is_none() {
        return printer.values(out, objects);
    }
    for object in objects {
        if printer.is(&Format::Yaml) {
            writeln!(out, "---")?;
        }
        printer.value(out, object)?;
    }
    Ok(())
}
