//! The grammar that label and field selectors share. Unlike Kubernetes' own parser it keeps the written order, which
//! the search label `orderby` needs, and takes field paths as keys.

use machinery::selector::LabelOp;

use crate::{Condition, Pattern, parse_number};

pub(crate) struct Requirement<'a> {
    pub(crate) key: &'a str,
    pub(crate) op: LabelOp,
    pub(crate) values: Vec<&'a str>,
}

impl Requirement<'_> {
    pub(crate) fn is_negated(&self) -> bool {
        matches!(
            self.op,
            LabelOp::NotEquals | LabelOp::NotIn | LabelOp::DoesNotExist
        )
    }

    pub(crate) fn patterns(&self) -> Vec<Pattern> {
        self.values.iter().copied().map(Pattern::exact).collect()
    }

    /// The condition without its negation.
    pub(crate) fn condition(&self) -> Result<Condition, String> {
        let bound = || {
            let text = self.values.first().copied().unwrap_or_default();
            parse_number(text)
                .ok_or_else(|| format!("{} is compared with {text:?}, which is not a number", self.key))
                .and_then(crate::compare::check_exact_bound)
        };
        Ok(match self.op {
            LabelOp::Exists | LabelOp::DoesNotExist => Condition::Exists,
            LabelOp::GreaterThan => Condition::Greater(bound()?),
            LabelOp::LessThan => Condition::Less(bound()?),
            LabelOp::Equals | LabelOp::DoubleEquals | LabelOp::NotEquals | LabelOp::In | LabelOp::NotIn => {
                Condition::OneOf(self.patterns())
            }
        })
    }
}

const OPERATORS: [(&str, LabelOp); 7] = [
    ("==", LabelOp::DoubleEquals),
    ("=", LabelOp::Equals),
    ("!=", LabelOp::NotEquals),
    (">", LabelOp::GreaterThan),
    ("<", LabelOp::LessThan),
    ("in", LabelOp::In),
    ("notin", LabelOp::NotIn),
];

pub(crate) fn parse(text: &str) -> Result<Vec<Requirement<'_>>, String> {
    let mut input = Input {
        remaining: text.trim(),
    };
    let mut requirements = Vec::new();
    while !input.remaining.is_empty() {
        if !requirements.is_empty() {
            input.expect(",")?;
        }
        requirements.push(input.requirement()?);
    }
    Ok(requirements)
}

/// The remaining input, without leading whitespace.
struct Input<'a> {
    remaining: &'a str,
}

impl<'a> Input<'a> {
    fn requirement(&mut self) -> Result<Requirement<'a>, String> {
        let requires_absence = self.consume("!");
        let key = self.word();
        if key.is_empty() {
            return Err(self.expected_error("a key"));
        }
        if requires_absence || self.remaining.is_empty() || self.remaining.starts_with(',') {
            let op = if requires_absence {
                LabelOp::DoesNotExist
            } else {
                LabelOp::Exists
            };
            return Ok(Requirement {
                key,
                op,
                values: Vec::new(),
            });
        }
        let Some((_, op)) = OPERATORS.into_iter().find(|(token, _)| self.consume(token)) else {
            return Err(self.expected_error("one of =, ==, !=, >, <, in, notin"));
        };
        let is_list = matches!(op, LabelOp::In | LabelOp::NotIn);
        if is_list {
            self.expect("(")?;
        }
        let mut values = vec![self.word()];
        while is_list && !self.consume(")") {
            self.expect(",")?;
            values.push(self.word());
        }
        Ok(Requirement { key, op, values })
    }

    fn word(&mut self) -> &'a str {
        let end = self
            .remaining
            .find(|c: char| c.is_whitespace() || "=!(),<>".contains(c));
        let (word, rest) = self.remaining.split_at(end.unwrap_or(self.remaining.len()));
        self.remaining = rest.trim_start();
        word
    }

    fn consume(&mut self, token: &str) -> bool {
        self.remaining
            .strip_prefix(token)
            .map(|rest| self.remaining = rest.trim_start())
            .is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.consume(token) {
            Ok(())
        } else {
            Err(self.expected_error(&format!("{token:?}")))
        }
    }

    fn expected_error(&self, what: &str) -> String {
        match &self.remaining[..self.remaining.floor_char_boundary(40)] {
            "" => format!("expected {what} at the end"),
            rest => format!("expected {what} before {rest:?}"),
        }
    }
}
