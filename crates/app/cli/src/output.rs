//! Prints objects and tables in the output formats.

use std::borrow::Cow;
use std::io::Write;
use std::str::FromStr;

use application::ownership::Contents;
use fleet_client::Hub;
use fleet_client::resolve::{ApiDiscovery, ObjectRef, Selection};
use fleet_client::sanitize;
use machinery::json::items;
use machinery::jsonpath::{JsonPath, Template, to_text};
use machinery::meta;
use serde_json::{Value, json};

use crate::Error;

/// The value of `-o`.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Format {
    /// A human-readable table.
    #[default]
    Table,
    /// All columns.
    Wide,
    /// One JSON document.
    Json,
    /// One YAML document.
    Yaml,
    /// `TYPE/NAME` lines.
    Name,
    /// A JSONPath template (`jsonpath=TEMPLATE`).
    JsonPath(Template),
    /// Custom columns, each with a header and a path (`custom-columns=NAME:PATH,…`).
    Columns(Vec<(String, JsonPath)>),
}

impl FromStr for Format {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |problem: String| Error::Usage(format!("{text:?}: {problem}"));
        let (word, argument) = match text.split_once('=') {
            Some((word, argument)) => (word, Some(argument)),
            None => (text, None),
        };
        match (word, argument) {
            ("table", None) => Ok(Self::Table),
            ("wide", None) => Ok(Self::Wide),
            ("json", None) => Ok(Self::Json),
            ("yaml", None) => Ok(Self::Yaml),
            ("name", None) => Ok(Self::Name),
            ("jsonpath", Some(template)) if !template.is_empty() => Template::parse(template)
                .map(Self::JsonPath)
                .map_err(|error| invalid(error.to_string())),
            ("custom-columns", Some(columns)) if !columns.is_empty() => columns
                .split(',')
                .map(column)
                .collect::<Result<_, _>>()
                .map(Self::Columns)
                .map_err(invalid),
            ("jsonpath", _) => Err(invalid(
                "write jsonpath=TEMPLATE, such as jsonpath={.spec.replicas}".into(),
            )),
            ("custom-columns", _) => Err(invalid(
                "write custom-columns=HEADER:PATH,…, such as custom-columns=NAME:.metadata.name".into(),
            )),
            _ => Err(invalid(
                "expected table, wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADER:PATH,…"
                    .into(),
            )),
        }
    }
}

fn column(text: &str) -> Result<(String, JsonPath), String> {
    match text.split_once(':') {
        Some((header, path)) if !header.is_empty() && !path.is_empty() => match JsonPath::parse(path) {
            Ok(path) => Ok((header.to_owned(), path)),
            Err(error) => Err(format!("the path of the column {header:?}: {error}")),
        },
        _ => Err(format!("the column {text:?} is not HEADER:PATH")),
    }
}

/// Prints rows of cells, padded as in kubectl. Later rows reuse the column widths of earlier ones.
#[derive(Default)]
pub(crate) struct Columns {
    widths: Vec<usize>,
}

impl Columns {
    pub(crate) fn print(&mut self, out: &mut dyn Write, rows: &[Vec<String>]) -> Result<(), Error> {
        let rows: Vec<Vec<Cow<'_, str>>> = rows
            .iter()
            .map(|row| row.iter().map(|cell| sanitize(cell)).collect())
            .collect();
        for row in &rows {
            self.widths.resize(self.widths.len().max(row.len()), 0);
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }
        for row in &rows {
            let mut line = String::new();
            for (index, (cell, width)) in row.iter().zip(&self.widths).enumerate() {
                line.push_str(cell);
                if index + 1 < row.len() {
                    line.extend(std::iter::repeat_n(' ', width - cell.chars().count() + 3));
                }
            }
            writeln!(out, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// Prints a header and lines of cells.
pub(crate) fn print_table(out: &mut dyn Write, header: &[String], rows: &[Vec<String>]) -> Result<(), Error> {
    Columns::default().print(out, &[&[header.to_vec()], rows].concat())
}

/// Returns the selected objects, and prints a message if there are none.
pub(crate) async fn find_or_report(
    hub: &Hub,
    discovery: &ApiDiscovery,
    selection: &Selection,
    out: &mut (dyn Write + Send),
) -> Result<Vec<(ObjectRef, Result<Hub, Error>)>, Error> {
    let mut found = ObjectRef::find(hub, discovery, selection).await?;
    let is_needed = hub.application().is_some()
        || found
            .iter()
            .any(|it| application::applied::is_template(&it.resource));
    let contents = if is_needed {
        Contents::read(hub).await?
    } else {
        Contents::default()
    };
    if !selection.has_names() {
        contents.retain_own(hub, &mut found);
    }
    if found.is_empty() && !selection.is_empty() {
        writeln!(out, "No resources found")?;
    }
    let connect = |object| {
        let hub = contents.connect(hub, &object).map_err(Error::from);
        (object, hub)
    };
    Ok(found.into_iter().map(connect).collect())
}

/// The options for showing a server-side table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TableView {
    /// Whether low-priority columns are shown.
    pub(crate) wide: bool,
    /// Whether a first column shows each object's namespace.
    pub(crate) namespaces: bool,
    /// The prefix of each name, such as `deployment.apps/`.
    pub(crate) prefix: String,
    /// Whether a last column shows each object's labels.
    pub(crate) labels: bool,
}

impl TableView {
    /// Returns the indexes and headers of the columns to show.
    pub(crate) fn header(&self, table: &Value) -> (Vec<usize>, Vec<String>) {
        let shown = items(&table["columnDefinitions"])
            .enumerate()
            .filter(|(_, column)| self.wide || column["priority"].as_i64().unwrap_or(0) == 0);
        let (indexes, mut header): (Vec<usize>, Vec<String>) = shown
            .map(|(index, column)| (index, column["name"].as_str().unwrap_or_default().to_uppercase()))
            .unzip();
        if self.namespaces {
            header.insert(0, "NAMESPACE".into());
        }
        header.extend(self.labels.then(|| "LABELS".to_owned()));
        (indexes, header)
    }

    /// Returns the cells of a table's rows at the given indexes. An extra cell marks an object that is being deleted.
    pub(crate) fn rows(&self, table: &Value, indexes: &[usize]) -> Vec<Vec<String>> {
        let row = |row: &Value| {
            let mut cells: Vec<String> = indexes.iter().map(|index| cell(&row["cells"][*index])).collect();
            if let (Some(first), Some(0)) = (cells.first_mut(), indexes.first()) {
                first.insert_str(0, &self.prefix);
            }
            if self.namespaces {
                cells.insert(0, meta::namespace(&row["object"]).to_owned());
            }
            cells.extend(self.labels.then(|| labels_cell(&row["object"])));
            if meta::is_deleting(&row["object"]) && !cells.iter().any(|cell| cell == "Terminating") {
                cells.push("(Terminating)".into());
            }
            cells
        };
        items(&table["rows"]).map(row).collect()
    }
}

fn labels_cell(object: &Value) -> String {
    let labels = meta::labels(object).into_iter().flatten();
    let mut pairs: Vec<String> = labels
        .map(|(key, value)| format!("{key}={}", cell(value)))
        .collect();
    pairs.sort();
    if pairs.is_empty() {
        "<none>".into()
    } else {
        pairs.join(",")
    }
}

/// Reports what a command did: a line for each object, or with `--output` the objects at the end.
pub(crate) struct ResultPrinter<'a> {
    format: Option<&'a Format>,
    objects: Vec<Value>,
}

impl<'a> ResultPrinter<'a> {
    pub(crate) fn new(format: Option<&'a Format>) -> Self {
        Self {
            format: format.filter(|format| !matches!(format, Format::Table | Format::Wide)),
            objects: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, out: &mut dyn Write, line: &str, object: Value) -> Result<(), Error> {
        match self.format {
            Some(_) => self.objects.push(object),
            None => writeln!(out, "{line}")?,
        }
        Ok(())
    }

    pub(crate) fn finish(self, out: &mut dyn Write) -> Result<(), Error> {
        match (self.format, self.objects.len()) {
            (None, _) | (_, 0) => Ok(()),
            (Some(format), count) => print_objects(out, format, self.objects, count == 1),
        }
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "<none>".into(),
        Value::String(text) if text.is_empty() => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Prints objects in a machine-readable format: one object by itself if `is_single`, otherwise a `List`.
pub(crate) fn print_objects(
    out: &mut dyn Write,
    format: &Format,
    mut objects: Vec<Value>,
    is_single: bool,
) -> Result<(), Error> {
    match format {
        Format::Name => {
            for object in &objects {
                let kind = meta::kind(object).to_lowercase();
                let group = meta::gvk(object).group;
                let dot = if group.is_empty() { "" } else { "." };
                writeln!(out, "{kind}{dot}{group}/{}", meta::name(object))?;
            }
            return Ok(());
        }
        Format::Columns(columns) => {
            let header: Vec<String> = columns.iter().map(|(header, _)| header.clone()).collect();
            return print_table(out, &header, &custom_rows(columns, &objects));
        }
        Format::Table | Format::Wide | Format::Json | Format::Yaml | Format::JsonPath(_) => {}
    }
    let document = match (is_single, objects.pop()) {
        (true, Some(object)) => object,
        (_, last) => {
            objects.extend(last);
            json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": objects})
        }
    };
    match format {
        Format::Yaml => write!(out, "{}", codec::yaml::to_string(&document))?,
        Format::JsonPath(template) => {
            let text = template.render(&document);
            let text =
                text.map_err(|error| Error::Usage(format!("cannot execute the jsonpath template: {error}")))?;
            write!(out, "{text}")?;
        }
        Format::Table | Format::Wide | Format::Json | Format::Name | Format::Columns(_) => {
            writeln!(out, "{document:#}")?;
        }
    }
    Ok(out.flush()?)
}

/// Returns the cells of custom columns.
pub(crate) fn custom_rows(columns: &[(String, JsonPath)], objects: &[Value]) -> Vec<Vec<String>> {
    let cell = |path: &JsonPath, object: &Value| match path.find(object).as_deref() {
        Ok([]) | Err(_) => "<none>".to_owned(),
        Ok(found) => found
            .iter()
            .map(|value| to_text(value))
            .collect::<Vec<_>>()
            .join(","),
    };
    objects
        .iter()
        .map(|object| columns.iter().map(|(_, path)| cell(path, object)).collect())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_stays_in_its_cell() {
        for (text, expected) in [
            ("v1.34.1", "v1.34.1"),
            ("größer", "größer"),
            ("a\tb", "a b"),
            ("v1\u{1b}[31mred\u{7}", "v1^[[31mred\u{fffd}"),
            ("v1\u{9b}2J", "v1\u{fffd}2J"),
            ("fine\r\nedge-2   True", "fine..."),
            ("a\u{202e}b", "a\u{fffd}b"),
            ("\n", "..."),
            ("", ""),
        ] {
            assert_eq!(sanitize(text), expected, "{text:?}");
            let mut out = Vec::new();
            let row = vec![text.to_owned(), "|".to_owned()];
            print_table(&mut out, &["A".to_owned(), "B".to_owned()], &[row]).unwrap();
            let printed = String::from_utf8(out).expect("UTF-8");
            assert_eq!(printed.lines().count(), 2, "{printed:?}");
            assert!(
                printed.lines().flat_map(str::chars).all(|c| !c.is_control()),
                "{printed:?}"
            );
        }
    }

    #[test]
    fn pads_columns_and_hides_low_priorities() {
        let table = json!({
            "columnDefinitions": [{"name": "Name"}, {"name": "Ready"}, {"name": "Image", "priority": 1}],
            "rows": [
                {"cells": ["web", "1/2", "nginx"], "object": {"metadata": {"namespace": "a"}}},
                {"cells": ["database", null, "pg"], "object": {"metadata": {"namespace": "b"}}},
            ],
        });
        let view = TableView {
            namespaces: true,
            prefix: "deployment.apps/".into(),
            ..TableView::default()
        };
        let (indexes, header) = view.header(&table);
        let (mut out, mut columns) = (Vec::new(), Columns::default());
        let rows = [vec![header], view.rows(&table, &indexes)].concat();
        columns.print(&mut out, &rows).unwrap();
        let late = [["c".to_owned(), "deployment.apps/x".to_owned(), "0/1".to_owned()].to_vec()];
        columns.print(&mut out, &late).unwrap();
        let text = String::from_utf8(out).expect("UTF-8");
        assert_eq!(
            text,
            "NAMESPACE   NAME                       READY\n\
             a           deployment.apps/web        1/2\n\
             b           deployment.apps/database   <none>\n\
             c           deployment.apps/x          0/1\n"
        );
    }

    #[test]
    fn an_invalid_format_error_shows_the_syntax() {
        for (text, part) in [
            ("csv", "expected table"),
            ("json=x", "expected table"),
            ("jsonpath", "jsonpath=TEMPLATE"),
            ("jsonpath=", "jsonpath=TEMPLATE"),
            ("jsonpath={.a", "unclosed"),
            ("custom-columns", "HEADER:PATH"),
            ("custom-columns=NAME", "\"NAME\" is not HEADER:PATH"),
            ("custom-columns=A:.a,B:", "\"B:\" is not HEADER:PATH"),
            ("custom-columns=A:.a[", "the path of the column \"A\""),
        ] {
            let error = text.parse::<Format>().expect_err(text).to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn objects_are_printed_in_every_format() {
        let object = |name: &str, replicas: Value| {
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
                "spec": {"replicas": replicas, "ports": [1, 2]}})
        };
        let two = vec![object("a", json!(3)), object("b", Value::Null)];
        let print = |format: &str, objects: &[Value], is_single: bool| {
            let mut out = Vec::new();
            let format: Format = format.parse().expect(format);
            print_objects(&mut out, &format, objects.to_vec(), is_single).unwrap();
            String::from_utf8(out).expect("UTF-8")
        };
        for (format, expected) in [
            ("name", "deployment.apps/a\ndeployment.apps/b\n"),
            ("jsonpath={.items[*].metadata.name}", "a b"),
            (
                "jsonpath={range .items[*]}{.metadata.name}={.spec.replicas};{end}",
                "a=3;b=null;",
            ),
            (
                "custom-columns=NAME:.metadata.name,PORTS:spec.ports[*],NONE:.x.y",
                "NAME   PORTS   NONE\na      1,2     <none>\nb      1,2     <none>\n",
            ),
        ] {
            assert_eq!(print(format, &two, false), expected, "{format}");
        }
        assert_eq!(print("jsonpath={.spec.replicas}", &two[..1], true), "3");
        assert!(print("yaml", &two[..1], true).starts_with("apiVersion: apps/v1\n"));
        assert!(print("json", &[], false).contains("\"items\": []"));
    }
}
