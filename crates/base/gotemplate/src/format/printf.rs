//! Parses a format string. As in Go, errors are reported in the output, for example as `%!d(MISSING)`.

use super::{FormatSpec, write};
use crate::runtime::{Result, Runtime};
use crate::text::{self, Buffer};
use crate::value::Value;

/// Go's limit on a width or a precision.
const MAX_WIDTH: usize = 1_000_000;

struct Scanner<'a> {
    rest: &'a [u8],
    values: &'a [Value],
    /// The index of the argument for the next verb or `*`.
    next_index: usize,
    /// Whether the format has had an index such as `[2]`.
    is_reordered: bool,
    /// Whether the current verb has an index that is malformed, misplaced or out of range.
    has_bad_index: bool,
}

pub(crate) fn printf(runtime: &Runtime<'_>, format: &[u8], values: &[Value]) -> Result<Buffer> {
    let mut out = Buffer::default();
    let mut scanner = Scanner {
        rest: format,
        values,
        next_index: 0,
        is_reordered: false,
        has_bad_index: false,
    };
    while let Some(at) = memchr::memchr(b'%', scanner.rest) {
        out.push(&scanner.rest[..at])?;
        scanner.rest = &scanner.rest[at + 1..];
        runtime.charge_steps(1)?;
        match scanner.read_spec(runtime, &mut out)? {
            None => out.push("%!(NOVERB)")?,
            Some(FormatSpec { verb: '%', .. }) => out.push("%")?,
            Some(spec) if scanner.has_bad_index => out.push(format!("%!{}(BADINDEX)", spec.verb))?,
            Some(spec) => match scanner.next_argument() {
                Some(value) => spec.write_value(runtime, &mut out, value, 0)?,
                None => out.push(format!("%!{}(MISSING)", spec.verb))?,
            },
        }
    }
    out.push(scanner.rest)?;
    if !scanner.is_reordered && scanner.next_index < values.len() {
        out.push("%!(EXTRA ")?;
        out.join(&values[scanner.next_index..], ", ", |out, value| {
            if !value.is_nil() {
                out.push(format!("{}=", value.type_name()))?;
            }
            write(runtime, out, value)
        })?;
        out.push(")")?;
    }
    Ok(out)
}

impl<'a> Scanner<'a> {
    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.rest.first() == Some(&byte);
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }

    fn next_argument(&mut self) -> Option<&'a Value> {
        let value = self.values.get(self.next_index)?;
        self.next_index += 1;
        Some(value)
    }

    /// Consumes the argument for a `*` width or precision.
    fn take_star_argument(&mut self) -> Option<i128> {
        self.next_argument()?
            .as_integer()
            .filter(|number| number.unsigned_abs() <= MAX_WIDTH as u128)
    }

    fn read_number(&mut self) -> Option<usize> {
        let mut number = None;
        while let Some((digit @ b'0'..=b'9', rest)) = self.rest.split_first() {
            if number > Some(MAX_WIDTH) {
                self.rest = &[];
                return None;
            }
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            self.rest = rest;
        }
        number
    }

    /// Reads an index such as `[2]`, and returns whether there was a well-formed one.
    fn read_index(&mut self, runtime: &Runtime<'_>) -> Result<bool> {
        if !self.accept(b'[') {
            return Ok(false);
        }
        self.is_reordered = true;
        let end = memchr::memchr(b']', self.rest).filter(|_| self.rest.len() > 1);
        runtime.charge_scan(end.unwrap_or(self.rest.len()))?;
        let mut index = None;
        if let Some(end) = end {
            let after = &self.rest[end + 1..];
            index = self.read_number().filter(|_| self.accept(b']'));
            self.rest = after;
        }
        match index.filter(|index| (1..=self.values.len()).contains(index)) {
            Some(index) => self.next_index = index - 1,
            None => self.has_bad_index = true,
        }
        Ok(index.is_some())
    }

    /// Reads the flags, width, precision and verb after a `%`.
    fn read_spec(&mut self, runtime: &Runtime<'_>, out: &mut Buffer) -> Result<Option<FormatSpec>> {
        self.has_bad_index = false;
        let (flags, rest) = self.rest.split_at(
            self.rest
                .iter()
                .take_while(|byte| b"+-# 0".contains(byte))
                .count(),
        );
        self.rest = rest;
        let mut spec = FormatSpec {
            plus: flags.contains(&b'+'),
            minus: flags.contains(&b'-'),
            sharp: flags.contains(&b'#'),
            space: flags.contains(&b' '),
            zero: flags.contains(&b'0'),
            ..FormatSpec::default()
        };
        let mut follows_index = self.read_index(runtime)?;
        if self.accept(b'*') {
            follows_index = false;
            match self.take_star_argument() {
                Some(width) => {
                    (spec.width, spec.minus) = (width.unsigned_abs() as usize, spec.minus || width < 0)
                }
                None => out.push("%!(BADWIDTH)")?,
            }
        } else if let Some(width) = self.read_number() {
            spec.width = width;
            self.has_bad_index |= follows_index;
        }
        if self.rest.len() > 1 && self.accept(b'.') {
            self.has_bad_index |= follows_index;
            follows_index = self.read_index(runtime)?;
            if self.accept(b'*') {
                follows_index = false;
                spec.precision = self
                    .take_star_argument()
                    .and_then(|precision| precision.try_into().ok());
                if spec.precision.is_none() {
                    out.push("%!(BADPREC)")?;
                }
            } else {
                spec.precision = self.read_number().or(Some(0));
            }
        }
        if !follows_index {
            self.read_index(runtime)?;
        }
        let Some((verb, bytes)) = text::runes(self.rest).next() else {
            return Ok(None);
        };
        self.rest = &self.rest[bytes.len()..];
        if matches!(verb, 'v' | 'w') {
            (spec.go_syntax, spec.sharp, spec.plus) = (spec.sharp, false, false);
        }
        Ok(Some(spec.with_verb(verb)))
    }
}
