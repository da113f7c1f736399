//! Prints the result of `--count-by`.

use std::io::Write;

use find::{Counts, Group};
use fleet_client::sanitize;
use serde_json::json;

use super::FindOptions;
use super::list::NO_OBJECTS;
use super::print::Printer;
use crate::{Error, Format};

pub(super) fn count(options: &FindOptions, counts: &Counts, out: &mut dyn Write) -> Result<(), Error> {
    let mut printer = Printer::new(options);
    if counts.groups.is_empty() && printer.report_empty(NO_OBJECTS)? {
        return Ok(());
    }
    let absent = if printer.is_csv() { "" } else { "<none>" };
    let rows = counts.groups.iter().map(|group| group.cells(absent));
    if printer.is_table() {
        let header = counts.header();
        return printer.rows(
            out,
            &Vec::from_iter(header.iter().map(String::as_str)),
            rows.collect(),
        );
    }
    if printer.is(&Format::Name) {
        for row in rows {
            writeln!(out, "{}", sanitize(&row[..row.len() - 1].join("/")))?;
        }
        return Ok(());
    }
    let item = |group: &Group| {
        let mut item = json!({"values": counts.values_of(group), "count": group.count});
        if let Some(origin) = &group.origin {
            item["source"] = origin.to_value();
        }
        item
    };
    printer.values(out, counts.groups.iter().map(item).collect())
}
