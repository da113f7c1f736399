//! Checks of single fields. Each returns its field, so that they chain.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::LazyLock;

use machinery::Cause;
use serde_json::Value;

use super::formats::{self, Format};
use super::{Field, NULL};

impl Field<'_> {
    /// Takes an absent text for `""`.
    pub fn or_empty(self) -> Self {
        static EMPTY: Value = Value::String(String::new());
        if self.is_set() {
            self
        } else {
            self.with_value(&EMPTY)
        }
    }

    /// Takes an absent number for 0.
    pub fn or_zero(self) -> Self {
        static ZERO: LazyLock<Value> = LazyLock::new(|| Value::from(0));
        if self.is_set() {
            self
        } else {
            self.with_value(&ZERO)
        }
    }

    /// Takes what is empty for absent.
    pub fn optional(self) -> Self {
        if self.is_empty() {
            self.with_value(&NULL)
        } else {
            self
        }
    }

    /// Takes 0 for absent.
    pub fn nonzero(self) -> Self {
        if self.int() == Some(0) {
            self.with_value(&NULL)
        } else {
            self
        }
    }

    /// None of some fields is there.
    pub fn without(self, names: &[&str], why: &str) -> Self {
        for name in names {
            self.at(name).absent(why);
        }
        self
    }

    /// None of some fields is below zero.
    pub fn counts(self, names: &[&str]) -> Self {
        for name in names {
            self.at(name).not_negative();
        }
        self
    }

    /// Every text of a list has a format.
    pub fn all(self, format: Format) -> Self {
        for item in self.items() {
            item.is(format);
        }
        self
    }

    /// It is there, and no empty text or list. If not, the checks that follow pass over it.
    pub fn required(self) -> Self {
        self.required_as("")
    }

    /// The same with a reason.
    pub fn required_as(self, why: &str) -> Self {
        if self.is_empty() && !self.value.is_object() {
            self.missing(why);
            return self.with_value(&NULL);
        }
        self
    }

    /// It is not there.
    pub fn absent(self, why: impl Display) -> Self {
        self.then(|field| field.forbidden(why))
    }

    /// A condition holds, or else it is invalid, there or not.
    pub fn must(self, holds: bool, why: impl Display) -> Self {
        if !holds {
            self.invalid(why);
        }
        self
    }

    /// A text has a format.
    pub fn is(self, format: Format) -> Self {
        for problem in self.value.as_str().map(format).unwrap_or_default() {
            self.invalid(problem);
        }
        self
    }

    /// Another text, such as a map's key, has a format; it is reported here.
    pub fn with_text(self, text: &str, format: Format) -> Self {
        for problem in format(text) {
            self.with_value(&Value::from(text)).invalid(problem);
        }
        self
    }

    /// A text is one of a few.
    pub fn one_of(self, supported: &[&str]) -> Self {
        if self.is_set() && !supported.contains(&self.text()) {
            self.unsupported(supported);
        }
        self
    }

    /// A number is within bounds, both included.
    pub fn between(self, min: i64, max: i64) -> Self {
        let holds = self.int().is_none_or(|number| (min..=max).contains(&number));
        self.must(holds, format_args!("must be between {min} and {max}, inclusive"))
    }

    /// A number is not below another.
    pub fn at_least(self, min: i64) -> Self {
        let holds = self.int().is_none_or(|number| number >= min);
        self.must(holds, format_args!("must be greater than or equal to {min}"))
    }

    /// A number is not above another.
    pub fn at_most(self, max: i64) -> Self {
        let holds = self.int().is_none_or(|number| number <= max);
        self.must(holds, format_args!("must be less than or equal to {max}"))
    }

    /// A number or a quantity is not below zero.
    pub fn not_negative(self) -> Self {
        self.must(self.sign() != Some(-1), "must be greater than or equal to 0")
    }

    /// A number or a quantity is above zero.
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

    /// A port's number or name.
    pub fn port(self) -> Self {
        self.between(1, 65_535).is(formats::port_name)
    }

    /// A count, or a percentage of up to a hundred.
    pub fn count_or_percent(self) -> Self {
        let is_share = formats::percentage(self.text()).is_none_or(|percent| percent <= 100);
        self.at_least(0)
            .is(formats::percent)
            .must(is_share, "must not be greater than 100%")
    }

    /// A text has so many bytes at most (`Too long`).
    pub fn max_length(self, limit: usize) -> Self {
        if self.len() > limit {
            self.report(|problems| problems.extend(vec![Cause::too_long(&self.to_string(), limit as u64)]));
        }
        self
    }

    /// A list or a map has so many items at most (`Too many`).
    pub fn max_items(self, limit: usize) -> Self {
        if self.len() > limit {
            let cause = Cause::too_many(&self.to_string(), self.len() as u64, limit as u64);
            self.report(|problems| problems.extend(vec![cause]));
        }
        self
    }

    /// No text of a list comes twice.
    pub fn unique(self) -> Self {
        let mut seen = BTreeSet::new();
        for item in self.items().filter(|item| !seen.insert(item.text())) {
            item.duplicate();
        }
        self
    }

    /// No two items of a list have the same text at a path, empty ones apart.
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

    /// The same where the empty text is one like any other.
    pub fn distinct_by(self, path: &str) -> Self {
        let mut seen = BTreeSet::new();
        for item in self.items().filter(|item| !seen.insert(item.text_at(path))) {
            item.at(path).duplicate();
        }
        self
    }

    /// How many of some fields are there.
    pub fn count_of(&self, names: &[&str]) -> usize {
        names.iter().filter(|name| self.has(name)).count()
    }

    /// Exactly one of the members of a union is there, and follows its rule. `what` is such as "volume type".
    pub fn exactly_one_of(self, what: &str, members: &[(&str, super::Rule)]) -> Self {
        let mut present = members.iter().filter(|(name, _)| self.has(name));
        match present.next() {
            Some((name, rule)) => rule(self.at(name)),
            None => self.missing(&format!("must specify a {what}")),
        }
        for (name, _) in present {
            self.at(name)
                .forbidden(format_args!("may not specify more than 1 {what}"));
        }
        self
    }

    /// An update leaves it as it is.
    pub fn immutable(self) -> Self {
        self.must(
            !self.is_update() || !crate::paths::differ(self.value, self.old()),
            "field is immutable",
        )
    }
}
