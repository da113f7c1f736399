//! Prints the objects that match, once or as they change.

use std::io::Write;

use clock::Env;
use find::{EventType, Row, Search, cluster_of};
use fleet_client::sanitize;
use machinery::{age, meta};
use serde_json::Value;

use super::FindOptions;
use super::print::Printer;
use crate::{Error, Format};

pub(super) const NO_OBJECTS: &str =
    "No objects found. `kubectl get pediaclusters` lists the clusters that are searched.";

/// Prints a list of objects.
pub(super) fn list(
    options: &FindOptions,
    env: &Env,
    objects: Vec<Value>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let mut printer = Printer::new(options);
    if objects.is_empty() && printer.report_empty(NO_OBJECTS)? {
        return Ok(());
    }
    print(&mut printer, env, None, objects, out)
}

pub(super) async fn watch(
    search: &mut Search<'_>,
    options: &FindOptions,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut printer = Printer::new(options);
    let report = |event, objects| {
        let event = match event {
            EventType::Added => "ADDED",
            EventType::Modified => "MODIFIED",
            EventType::Deleted => "DELETED",
        };
        print(&mut printer, env, Some(event), objects, out)?;
        Ok(out.flush()?)
    };
    search.watch(report).await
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
        // Only a wide table has the last column.
        let (is_csv, width) = (printer.is_csv(), 6 + usize::from(printer.is_wide()));
        let header = Row::header(if is_csv { "CREATED" } else { "AGE" })
            .into_iter()
            .take(width);
        let header = Vec::from_iter(event.map(|_| "EVENT").into_iter().chain(header));
        let cells = |row: Row<'_>| {
            let time = if is_csv {
                row.created.to_owned()
            } else {
                age::since(row.created, env.now())
            };
            let cells = row.cells(&time).into_iter().take(width);
            event.into_iter().chain(cells).map(str::to_owned).collect()
        };
        return printer.rows(out, &header, objects.iter().map(Row::of).map(cells).collect());
    }
    if printer.is(&Format::Name) {
        for object in &objects {
            let (cluster, namespace) = (cluster_of(object), meta::namespace(object));
            let (kind, name) = (meta::kind(object).to_lowercase(), meta::name(object));
            writeln!(
                out,
                "{}",
                sanitize(&format!("{cluster}/{namespace}/{kind}/{name}"))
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
