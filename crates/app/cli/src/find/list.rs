//! Prints the objects that match, once or as they change.

use std::io::Write;

use clock::Env;
use find::{EventType, Kinds, Row, Search};
use fleet_client::sanitize;
use machinery::age;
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
    let has_hint =
        printer.is(&Format::Wide) && objects.iter().any(|it| find::application_of(it).contains('/'));
    print(&mut printer, &mut Kinds::default(), env, None, objects, out)?;
    if has_hint {
        out.flush()?;
        writeln!(
            std::io::stderr(),
            "Add --count-by app to see where each application is in Git."
        )?;
    }
    Ok(())
}

pub(super) async fn watch(
    search: &mut Search<'_>,
    options: &FindOptions,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut printer = Printer::new(options);
    let mut kinds = Kinds::default();
    let report = |event, objects| {
        let event = match event {
            EventType::Added => "ADDED",
            EventType::Modified => "MODIFIED",
            EventType::Deleted => "DELETED",
        };
        print(&mut printer, &mut kinds, env, Some(event), objects, out)?;
        Ok(out.flush()?)
    };
    search.watch(report).await
}

/// Prints objects; `event` is set in a watch. `kinds` has those of all objects so far.
fn print(
    printer: &mut Printer<'_>,
    kinds: &mut Kinds,
    env: &Env,
    event: Option<&str>,
    objects: Vec<Value>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let rows = Vec::from_iter(objects.iter().map(Row::of));
    kinds.extend(rows.iter().map(Row::kind_and_group));
    if printer.is_table() {
        let is_csv = printer.is_csv();
        let width = match event {
            _ if !printer.is_wide() => Row::NARROW,
            Some(_) => Row::WATCHED,
            None => usize::MAX,
        };
        let header = Row::header(if is_csv { "CREATED" } else { "AGE" })
            .into_iter()
            .take(width);
        let header = Vec::from_iter(event.map(|_| "EVENT").into_iter().chain(header));
        let cells = |row: Row| {
            let time = if is_csv {
                row.created.clone()
            } else {
                age::since(&row.created, env.now())
            };
            let cells = row.cells(kinds, &time).into_iter().take(width);
            event.map(str::to_owned).into_iter().chain(cells).collect()
        };
        return printer.rows(out, &header, rows.into_iter().map(cells).collect());
    }
    if printer.is(&Format::Name) {
        for row in &rows {
            writeln!(out, "{}", sanitize(&row.name(kinds)))?;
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
