//! Checks of single fields. Each returns its field, so that they chain.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::LazyLock;

use machinery::Cause;
use serde_json::Value;

use super::formats::{self, Format};
use super::{Field, NULL};

impl Field<'_> {
    /// Treats an absent string as `""`.
    pub fn or_empty(self) -> Self {
        static EMPTY: Value = Value::String(String::new());
        if self.is_set() {
            self
        } else {
            self.with_value(&EMPTY)
        }
    }

    /// Treats an absent number as 0.
    pub fn or_zero(self) -> Self {
        static ZERO: LazyLock<Value> = LazyLock::new(|| Value::from(0));
        if self.is_set() {
            self
        } else {
            self.with_value(&ZERO)
        }
    }

    /// Treats an empty value as absent.
    pub fn optional(self) -> Self {
        if self.is_empty() {
            self.with_value(&NULL)
        } else {
            self
        }
    }

    /// Treats 0 as absent.
    pub fn zero_as_absent(self) -> Self {
        if self.int() == Some(0) {
            self.with_value(&NULL)
        } else {
            self
        }
    }

    /// Checks that none of the named fields is set.
    pub fn forbid_fields(self, names: &[&str], why: &str) -> Self {
        for name in names {
            self.at(name).forbid_if_set(why);
        }
        self
    }

    /// Checks that none of the named fields is negative.
    pub fn not_negative_fields(self, names: &[&str]) -> Self {
        for name in names {
            self.at(name).not_negative();
        }
        self
    }

    /// Checks that every string in a list matches `format`.
    pub fn all(self, format: Format) -> Self {
        for item in self.items() {
            item.is(format);
        }
        self
    }

    /// Checks that the field is set and is not an empty string or list. On failure, chained checks are skipped.
    pub fn required(self) -> Self {
        self.required_as("")
    }

    /// Like [`Self::required`], with a detail message.
    pub fn required_as(self, why: &str) -> Self {
        if self.is_empty() && !self.value.is_object() {
            self.report_required(why);
            return self.with_value(&NULL);
        }
        self
    }

    /// Checks that the field is not set.
    pub fn forbid_if_set(self, why: impl Display) -> Self {
        self.then(|field| field.forbidden(why))
    }

    /// Reports the field as invalid unless the condition holds, even if the field is absent.
    pub fn must(self, is_valid: bool, why: impl Display) -> Self {
        if !is_valid {
            self.invalid(why);
        }
        self
    }

    /// Checks that a string matches `format`.
    pub fn is(self, format: Format) -> Self {
        for problem in self.value.as_str().map(format).unwrap_or_default() {
            self.invalid(problem);
        }
        self
    }

    /// Checks another string, such as a map key, against `format`, and reports errors at this field.
    pub fn check_text(self, text: &str, format: Format) -> Self {
        for problem in format(text) {
            self.with_value(&Value::from(text)).invalid(problem);
        }
        self
    }

    /// Checks that a string is one of `supported`.
    pub fn one_of(self, supported: &[&str]) -> Self {
        if self.is_set() && !supported.contains(&self.text()) {
            self.unsupported(supported);
        }
        self
    }

    /// Checks that a number is in `min..=max`.
    pub fn between(self, min: i64, max: i64) -> Self {
        let is_valid = self.int().is_none_or(|number| (min..=max).contains(&number));
        self.must(
            is_valid,
            format_args!("must be between {min} and {max}, inclusive"),
        )
    }

    /// Checks that a number is at least `min`.
    pub fn at_least(self, min: i64) -> Self {
        let is_valid = self.int().is_none_or(|number| number >= min);
        self.must(is_valid, format_args!("must be greater than or equal to {min}"))
    }

    /// Checks that a number is at most `max`.
    pub fn at_most(self, max: i64) -> Self {
        let is_valid = self.int().is_none_or(|number| number <= max);
        self.must(is_valid, format_args!("must be less than or equal to {max}"))
    }

    /// Checks that a number or quantity is not negative.
    pub fn not_negative(self) -> Self {
        self.must(self.sign() != Some(-1), "must be greater than or equal to 0")
    }

    /// Checks that a number or quantity is positive.
    pub fn positive(self) -> Self {
        self.must(
            self.sign().is_none_or(|sign| sign > 0),
            "must be greater than zero",
        )
    }

    fn sign(&self) -> Option<i64> {
        self.int()
            .map(i64::signum)
            .or_else(|| Some(self.quantity()?.signum().into()))
    }

    /// Validates a port number or name.
    pub fn validate_port(self) -> Self {
        self.between(1, 65_535).is(formats::port_name)
    }

    /// Validates a count, or a percentage of at most 100.
    pub fn validate_count_or_percent(self) -> Self {
        let is_at_most_100 = formats::parse_percentage(self.text()).is_none_or(|percent| percent <= 100);
        self.at_least(0)
            .is(formats::percent)
            .must(is_at_most_100, "must not be greater than 100%")
    }

    /// Checks that a string has at most `limit` bytes (`Too long`).
    pub fn max_length(self, limit: usize) -> Self {
        if self.len() > limit {
            self.report(|problems| problems.extend(vec![Cause::too_long(&self.to_string(), limit as u64)]));
        }
        self
    }

    /// Checks that a list or map has at most `limit` items (`Too many`).
    pub fn max_items(self, limit: usize) -> Self {
        if self.len() > limit {
            let cause = Cause::too_many(&self.to_string(), self.len() as u64, limit as u64);
            self.report(|problems| problems.extend(vec![cause]));
        }
        self
    }

    /// Checks that a list has no duplicate strings.
    pub fn unique(self) -> Self {
        let mut seen = BTreeSet::new();
        for item in self.items().filter(|item| !seen.insert(item.text())) {
            item.duplicate();
        }
        self
    }

    /// Checks that no two list items have the same non-empty string at `path`.
    pub fn unique_by(self, path: &str) -> Self {
        let mut seen = BTreeSet::new();
        for item in self.items().filter(|_| self.len() > 1) {
            let key = super::lookup(item.value, path).as_str().unwrap_or_default();
            if !key.is_empty() && !seen.insert(key) {
                item.at(path).duplicate();
            }
        }
        self
    }

    /// Like [`Self::unique_by`], but empty strings can be duplicates too.
    pub fn unique_by_including_empty(self, path: &str) -> Self {
        let mut seen = BTreeSet::new();
        for item in self.items().filter(|item| !seen.insert(item.text_at(path))) {
            item.at(path).duplicate();
        }
        self
    }

    /// Returns how many of the named fields are set.
    pub fn count_set_fields(&self, names: &[&str]) -> usize {
        names.iter().filter(|name| self.has(name)).count()
    }

    /// Checks that exactly one member of a union is set, and validates it. `union_name` is its name in errors,
    /// such as "volume type".
    pub fn exactly_one_of(self, union_name: &str, members: &[(&str, super::Rule)]) -> Self {
        let mut present = members.iter().filter(|(name, _)| self.has(name));
        match present.next() {
            Some((name, rule)) => rule(self.at(name)),
            None => self.report_required(&format!("must specify a {union_name}")),
        }
        for (name, _) in present {
            self.at(name)
                .forbidden(format_args!("may not specify more than 1 {union_name}"));
        }
        self
    }

    /// Checks that an update leaves the field unchanged.
    pub fn immutable(self) -> Self {
        self.must(
            !self.is_update() || !crate::paths::differ(self.value, self.old()),
            "field is immutable",
        )
    }
}
