//! Go's `text/template` with the [sprig](https://masterminds.github.io/sprig/) v3 functions, over JSON values and safe
//! for untrusted templates. It knows nothing of Kubernetes and does no I/O. The entry type is [`Template`].
//!
//! ```
//! use gotemplate::{Inputs, Template};
//!
//! let template = Template::parse(r#"{{ .name | trimPrefix "vc-" }}/{{ .absent.key }}"#)?;
//! let data = serde_json::json!({"name": "vc-blue"});
//! let inputs = Inputs { now: jiff::Timestamp::UNIX_EPOCH, random: &|bytes| bytes.fill(7) };
//! assert_eq!(template.render(&data, inputs)?, "blue/<no value>");
//! assert_eq!(template.render_missing_as_empty(&data, inputs)?, "blue/");
//! # Ok::<(), gotemplate::Error>(())
//! ```
//!
//! Data has the Go types of an unstructured Kubernetes object: a JSON integer is an `int64`, any other number a
//! `float64`. Missing keys follow Go's `missingkey=default`, and nothing is HTML-escaped. `set`, `unset` and `merge`
//! change a copy of the data that lasts for one rendering. The resource limits are in [`limits`].
//!
//! # Differences from Go
//!
//! The reference is Go 1.26 with sprig 3.3.0; `tests/recorder` records its output.
//!
//! - These functions fail when called: `env`, `expandenv` and `getHostByName`; `genPrivateKey`, `buildCustomCert`,
//!   `genCA`, `genSelfSignedCert`, `genSignedCert` and their `WithKey` forms; and the password hashes `bcrypt`,
//!   `htpasswd` and `derivePassword`, which are slow by design.
//! - Errors are worded differently. They name types and never quote data, which may be secret; only `fail` does.
//! - Bytes of the output that are not UTF-8 become U+FFFD. Strings inside a template hold any bytes.
//! - There are no complex numbers. `printf` has no `%p`, and does not show the inside of a time or a version.
//! - `keys` and `values` are in key order, where Go's is random. Lists never share storage: `sortAlpha` leaves its
//!   argument unsorted, and `slice` cannot reach past the end. `chunk` needs a positive size. `merge` treats the result
//!   of `split` as a value, not as a dict to descend into.
//! - `fromJson` refuses unpaired surrogates and nesting deeper than 128.
//! - The local time zone is UTC, and years range from -9999 to 9999. A time has the methods `Format`, `String`, `UTC`,
//!   `IsZero`, `Unix`, `UnixMilli`, `UnixNano`, `Year`, `YearDay`, `Day`, `Hour`, `Minute`, `Second`, `Before`, `After`
//!   and `Equal`. A version has `Major`, `Minor`, `Patch`, `Prerelease`, `Metadata`, `Original`, `String`, `Compare`,
//!   `LessThan`, `GreaterThan`, `Equal`, `IncMajor`, `IncMinor` and `IncPatch`.
//! - Regular expressions run on the `regex` crate: it accepts some patterns that Go refuses, such as `a**`, and `.` and
//!   classes do not match bytes that are not UTF-8.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a function takes a few types and treats all others alike"
)]

mod ast;
mod exec;
mod format;
mod functions;
pub mod fuzz;
mod lex;
pub mod limits;
mod number;
mod parse;
mod runtime;
mod strict;
mod text;
mod value;

pub use functions::semver::highest_version;

/// The text that Go prints for a missing key or a null.
const NO_VALUE: &str = "<no value>";

/// A parsed template, with the templates that it defines. It can be rendered many times and from many threads.
#[derive(Debug)]
pub struct Template {
    source: String,
    templates: ast::Templates,
}

/// The time and randomness available to a rendering.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    /// The time of `now`, `ago` and the like.
    pub now: jiff::Timestamp,
    /// Fills a buffer with random bytes, for `randAlpha`, `uuidv4` and the like.
    pub random: &'a dyn Fn(&mut [u8]),
}

/// Renders templates that have five more functions: `normalize`, `slugify`, `toYaml`, `fromYaml` and `fromYamlArray`. Those that use
/// time or randomness fail. Every number in the data is a `float64`.
#[derive(Clone, Copy)]
pub struct Host {
    pub missing_key: MissingKey,
    /// Whether the maps directly in this one have the type `map[string]string`.
    pub has_string_maps: fn(&serde_json::Value) -> bool,
    /// Implements the five.
    pub call: fn(&str, &[serde_json::Value]) -> Result<serde_json::Value, String>,
}

/// Go's option `missingkey`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MissingKey {
    Default,
    Zero,
    Error,
}

impl Host {
    /// # Errors
    /// As [`Template::parse`] and [`Template::render`].
    pub fn render(self, source: &str, data: &serde_json::Value) -> Result<String, Error> {
        let result = parse::parse(source, true).and_then(|it| exec::execute(&it, data, None, Some(self)));
        result
            .map(|it| it.0)
            .map_err(|error| error.with_line_and_column(source))
    }
}

/// Why a template could not be parsed or rendered, and where in its text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {message}")]
pub struct Error {
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// The error message, without the position.
    pub message: String,
}

impl Template {
    /// Parses the text of a template.
    ///
    /// # Errors
    /// On bad syntax, an unknown function or variable, or a text beyond the [`limits`].
    pub fn parse(source: &str) -> Result<Self, Error> {
        let templates = parse::parse(source, false).map_err(|error| error.with_line_and_column(source))?;
        let source = source.to_owned();
        Ok(Self { source, templates })
    }

    /// Renders the template with `data` as dot. A missing key or a null prints as `<no value>`, as in Go.
    ///
    /// # Errors
    /// Where Go's execution fails, when a disabled function is called, and at one of the [`limits`].
    pub fn render(&self, data: &serde_json::Value, inputs: Inputs<'_>) -> Result<String, Error> {
        exec::render(&self.templates, data, inputs).map_err(|error| error.with_line_and_column(&self.source))
    }

    /// Renders the template in strict mode: functions that use time or randomness fail, and so does reading a missing
    /// key, including through `index`. If the template is a single action that yields a number or a boolean, the
    /// result has that type. Otherwise the result is a string.
    ///
    /// # Errors
    /// As [`Template::render`], and also if the template uses time, randomness or a missing key.
    pub fn evaluate_strictly(&self, data: &serde_json::Value) -> Result<serde_json::Value, Error> {
        exec::evaluate_strictly(&self.templates, data)
            .map_err(|error| error.with_line_and_column(&self.source))
    }

    /// Renders the template and deletes every `<no value>` from the output, as Clusterpedia and Helm do.
    ///
    /// # Errors
    /// As [`Template::render`].
    pub fn render_missing_as_empty(
        &self,
        data: &serde_json::Value,
        inputs: Inputs<'_>,
    ) -> Result<String, Error> {
        Ok(self.render(data, inputs)?.replace(NO_VALUE, ""))
    }
}

/// An error at a byte offset of the source.
#[derive(Debug)]
struct OffsetError {
    offset: usize,
    message: String,
}

impl OffsetError {
    fn new(offset: usize, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { offset, message }
    }

    fn with_line_and_column(self, source: &str) -> Error {
        let Self { offset, mut message } = self;
        let before = &source[..source.floor_char_boundary(offset)];
        if message.len() > limits::MAX_MESSAGE_BYTES {
            message.truncate(message.floor_char_boundary(limits::MAX_MESSAGE_BYTES - 3));
            message.push_str("...");
        }
        Error {
            line: before.matches('\n').count() + 1,
            column: before.chars().rev().take_while(|c| *c != '\n').count() + 1,
            message,
        }
    }
}
