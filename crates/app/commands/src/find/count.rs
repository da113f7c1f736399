//! `--count-by`. The server counts; the groups are ordered here.

use std::io::Write;

use machinery::json::list;
use query::Attribute;
use serde_json::{Map, Value, json};

use super::list::NO_OBJECTS;
use super::print::Printer;
use super::sort::{limit, sorted};
use super::{FindOptions, Search, unsupported};
use fleet_client::sanitize;
use crate::{Error, Format};

pub(super) async fn count(
    search: &mut Search<'_>,
    options: &FindOptions,
    fields: &str,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let names = Attribute::split(fields);
    let position = |name| sort_position(&names, name);
    let sort_by = options.sort_by.as_deref().map(position).transpose()?;
    let response = search
        .get(&[("countBy", fields), ("onlyMetadata", "true")])
        .await?;
    let groups = response["counts"]
        .as_array()
        .ok_or_else(|| unsupported("--count-by"))?;
    let mut groups: Vec<&Value> = groups.iter().collect();
    // The sorts are stable, so the last one is the primary key.
    let by_count = Some((names.len(), true)).filter(|_| sort_by.is_none());
    let by_values = (0..names.len()).rev().map(|index| (index, false));
    for (index, descending) in by_values
        .chain(by_count)
        .chain(sort_by.map(|index| (index, options.reverse)))
    {
        let column: Vec<Vec<String>> = groups
            .iter()
            .map(|group| Vec::from_iter(cells(group).nth(index).flatten()))
            .collect();
        groups = sorted(groups, names.get(index).unwrap_or(&"count"), &column, descending);
    }
    limit(search, options, &mut groups);
    let mut printer = Printer::new(options);
    if groups.is_empty() && printer.report_empty(NO_OBJECTS)? {
        return Ok(());
    }
    let absent = if printer.is_csv() { "" } else { "<none>" };
    let row =
        |group: &&Value| Vec::from_iter(cells(group).map(|cell| cell.unwrap_or_else(|| absent.to_owned())));
    if printer.is_table() {
        let header: Vec<String> = names.iter().map(|name| name.to_uppercase()).collect();
        let header: Vec<&str> = header.iter().map(String::as_str).chain(["COUNT"]).collect();
        return printer.rows(out, &header, groups.iter().map(row).collect());
    }
    if printer.is(&Format::Name) {
        for row in groups.iter().map(row) {
            writeln!(out, "{}", sanitize(&row[..row.len() - 1].join("/")))?;
        }
        return Ok(());
    }
    let item = |group: &&Value| {
        let values = names.iter().zip(list(&group["values"]));
        let values: Map<_, _> = values
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        json!({"values": values, "count": group["count"]})
    };
    printer.values(out, groups.iter().map(item).collect())
}

/// Returns the index of the column that `--sort-by` names. The count is the last column.
fn sort_position(names: &[&str], name: &str) -> Result<usize, Error> {
    let attribute = Attribute::parse(name).ok();
    let is_named =
        |other: &&str| *other == name || attribute.is_some() && Attribute::parse(other).ok() == attribute;
    names.iter().chain(&["count"]).position(is_named).ok_or_else(|| {
        Error::Usage(format!(
            "--sort-by {name:?}: with --count-by it takes {} or count",
            names.join(", ")
        ))
    })
}

/// Returns a group's values, then its count.
fn cells(group: &Value) -> impl Iterator<Item = Option<String>> {
    let values = list(&group["values"]).iter().chain([&group["count"]]);
    values.map(|value| query::text_of(value).map(Into::into))
}
