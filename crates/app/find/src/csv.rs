//! Results as CSV, as in RFC 4180. Object text is untrusted, so a cell must not become a terminal escape, a second row or
//! a spreadsheet formula.

use std::collections::BTreeSet;

use fleet_client::sanitize;
use machinery::meta;

use crate::list::sort_key;
use crate::{Change, Counts, Error, Kinds, PAGE_SIZE, Row, Search, continue_token, take_items};

/// Formats one row, with its line ending.
pub fn line(cells: &[impl AsRef<str>]) -> String {
    Vec::from_iter(cells.iter().map(|cell| csv_cell(cell.as_ref()))).join(",") + "\r\n"
}

/// Searches for objects and formats them, in the server's order. It holds one page of objects at a time.
///
/// # Errors
/// Returns an [`Error`] if the search fails or has more than `max_rows` results.
pub async fn objects(search: &mut Search<'_>, max_rows: usize) -> Result<String, Error> {
    search.include_applications();
    let mut rows = Vec::new();
    let (mut token, mut seen) = (String::new(), BTreeSet::new());
    loop {
        let mut page = search.get(&[("limit", PAGE_SIZE), ("continue", &token)]).await?;
        let mut objects = take_items(&mut page);
        objects.retain(|it| seen.insert(sort_key(it).join("/") + meta::uid(it)));
        if seen.len() > max_rows {
            return Err(Error::TooManyResults(max_rows));
        }
        rows.extend(objects.iter().map(Row::of));
        token = continue_token(&page);
        if token.is_empty() {
            break;
        }
    }
    let kinds = Kinds::from_iter(rows.iter().map(Row::kind_and_group));
    let mut csv = line(&Row::header("CREATED"));
    csv.extend(rows.into_iter().map(|row| line(&row.cells(&kinds, &row.created))));
    Ok(csv)
}

/// Formats counts, with a row for each group.
pub fn counts(counts: &Counts) -> String {
    let mut csv = line(&counts.header());
    csv.extend(counts.groups.iter().map(|group| line(&group.cells(""))));
    csv
}

/// Formats changes, each with the paths of its fields and its application.
pub fn changes(changes: &[Change]) -> String {
    let mut csv = line(&Change::header(&["FIELDS", "APP"]));
    csv.extend(
        changes
            .iter()
            .map(|it| line(&it.cells([it.paths(usize::MAX), it.application.clone()]))),
    );
    csv
}

/// A spreadsheet evaluates a cell that starts with a sign, also in quotes and after blanks, unless an apostrophe comes
/// first. In many locales it also starts a cell at each semicolon.
fn csv_cell(text: &str) -> String {
    let line = text.replace('\r', "\\r").replace('\n', "\\n");
    let line = line.replace('\u{b}', "\\v").replace('\u{c}', "\\f");
    let mut cell = String::new();
    for part in sanitize(&line).split_inclusive(';') {
        let start = part
            .trim_start_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\u{feff}' | '\u{200b}'));
        if start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
            cell.push('\'');
        }
        cell.push_str(part);
    }
    if cell.contains([',', '"']) {
        format!("\"{}\"", cell.replace('"', "\"\""))
    } else {
        cell
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_csv_cell_is_a_formula_an_escape_or_a_row() {
        for (text, expected) in [
            ("web-1", "web-1"),
            ("", ""),
            ("a,b", "\"a,b\""),
            ("say \"hi\"", "\"say \"\"hi\"\"\""),
            ("=1+1", "'=1+1"),
            ("+1", "'+1"),
            ("-1", "'-1"),
            ("@SUM(A1,A2)", "\"'@SUM(A1,A2)\""),
            ("＝1", "'＝1"),
            (" \u{a0}=1", "' \u{a0}=1"),
            ("\t=1", "' =1"),
            ("\r=1", "\\r=1"),
            ("a\r\n=1", "a\\r\\n=1"),
            ("\0=1", "\u{fffd}=1"),
            ("a; =1;b", "a;' =1;b"),
            ("a;\"=1", "\"a;'\"\"=1\""),
            ("\u{1b}[2J", "^[[2J"),
        ] {
            assert_eq!(csv_cell(text), expected, "{text:?}");
        }
    }
}
