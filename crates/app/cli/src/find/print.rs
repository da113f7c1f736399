//! The output formats of `find`.

use std::io::Write;
use std::str::FromStr;

use serde_json::Value;

use super::FindOptions;
use crate::output::{Columns, custom_rows, print_objects};
use crate::{Error, Format};

/// `-o` of `find`.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// A format that other commands support too.
    Format(Format),
    /// The wide table, as in RFC 4180.
    Csv,
    /// The Prometheus configuration that scrapes a count.
    Prometheus,
}

impl Default for Output {
    fn default() -> Self {
        Self::Format(Format::Table)
    }
}

impl FromStr for Output {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text == "csv" {
            return Ok(Self::Csv);
        } else if text == "prometheus" {
            return Ok(Self::Prometheus);
        }
        let with_own_formats = |error: Error| {
            Error::Usage(
                error
                    .to_string()
                    .replace("wide, json", "wide, csv, prometheus, json"),
            )
        };
        text.parse().map(Self::Format).map_err(with_own_formats)
    }
}

/// Prints one table or list, possibly in several parts.
pub(super) struct Printer<'a> {
    output: &'a Output,
    needs_header: bool,
    columns: Columns,
}

impl<'a> Printer<'a> {
    pub(super) fn new(options: &'a FindOptions) -> Self {
        Self {
            output: &options.output,
            needs_header: !options.no_headers,
            columns: Columns::default(),
        }
    }

    /// Whether it takes [`Self::rows`] rather than [`Self::values`].
    pub(super) fn is_table(&self) -> bool {
        self.is_wide() || self.is(&Format::Table)
    }

    pub(super) fn is_wide(&self) -> bool {
        self.is_csv() || self.is(&Format::Wide)
    }

    pub(super) fn is_csv(&self) -> bool {
        *self.output == Output::Csv
    }

    pub(super) fn is(&self, format: &Format) -> bool {
        matches!(self.output, Output::Format(current) if current == format)
    }

    /// Reports an empty result on standard error, unless the format is machine-readable. Returns whether it did.
    pub(super) fn report_empty(&self, message: &str) -> Result<bool, Error> {
        let is_text = self.is_table() && !self.is_csv();
        if is_text {
            writeln!(std::io::stderr(), "{message}")?;
        }
        Ok(is_text)
    }

    /// Prints rows, preceded by the header on the first call. In text an empty cell is `-`, so that `awk` finds the
    /// columns.
    pub(super) fn rows(
        &mut self,
        out: &mut dyn Write,
        header: &[&str],
        mut rows: Vec<Vec<String>>,
    ) -> Result<(), Error> {
        if std::mem::take(&mut self.needs_header) {
            rows.insert(0, header.iter().copied().map(str::to_owned).collect());
        }
        if self.is_csv() {
            for row in &rows {
                write!(out, "{}", find::csv::line(row))?;
            }
            return Ok(());
        }
        for cell in rows.iter_mut().flatten().filter(|cell| cell.is_empty()) {
            cell.push('-');
        }
        self.columns.print(out, &rows)
    }

    /// Prints values as one `List`, or in custom columns.
    pub(super) fn values(&mut self, out: &mut dyn Write, values: Vec<Value>) -> Result<(), Error> {
        self.print(out, values, false)
    }

    /// Prints one value as a document of its own, or in custom columns.
    pub(super) fn value(&mut self, out: &mut dyn Write, value: Value) -> Result<(), Error> {
        self.print(out, vec![value], true)
    }

    fn print(&mut self, out: &mut dyn Write, values: Vec<Value>, is_single: bool) -> Result<(), Error> {
        match self.output {
            Output::Format(Format::Columns(columns)) => {
                let header: Vec<&str> = columns.iter().map(|(header, _)| header.as_str()).collect();
                self.rows(out, &header, custom_rows(columns, &values))
            }
            Output::Format(format) => print_objects(out, format, values, is_single),
            Output::Csv | Output::Prometheus => print_objects(out, &Format::Json, values, is_single),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unknown_format_error_mentions_csv() {
        let error = "tsv".parse::<Output>().expect_err("no such format").to_string();
        assert!(error.contains("wide, csv, prometheus, json"), "{error}");
    }
}
