//! The syntax of `tombolo find`, which the parameter `q` holds: `kind:pod (image:nginx* OR -status:Running)`. This file
//! combines terms; `term` reads one.

mod attribute;
mod field;
mod lookalike;
mod term;
mod words;

use std::iter::Peekable;
use std::vec::IntoIter;

use machinery::ApiError;

pub use self::attribute::{Attribute, PathSegment};
use self::field::Field;
pub(crate) use self::lookalike::lookalike_warnings;
pub use self::words::find_query;
use self::words::{Token, tokenize};
use crate::parameters::{Context, first_value};
use crate::{Clause, Filter, Format, Pattern, Test, invalid_parameter};

const MAX_DEPTH: usize = 8;

/// Whether a request selects clusters by label, so that [`Context::cluster_labels`] is needed.
pub fn needs_cluster_labels(parameters: &[(String, String)]) -> bool {
    let tokens = tokenize(first_value(parameters, "q").unwrap_or_default()).unwrap_or_default();
    tokens
        .iter()
        .any(|token| matches!(token, Token::Term(term) if term.selects_clusters_by_label()))
}

/// Parses a query into the filters, and the fields that must be checked.
pub(crate) fn parse(
    text: &str,
    context: &Context<'_>,
    format: Format,
) -> Result<(Vec<Filter>, Vec<Clause>), ApiError> {
    let tokens = tokenize(text).map_err(|problem| invalid_parameter("q", text, problem))?;
    if tokens.is_empty() {
        return Ok(Default::default());
    }
    for window in tokens.windows(3) {
        if let Token::Term(term) = &window[1]
            && ["or", "and", "not", "|", "||", "&", "&&"].contains(&term.text.to_lowercase().as_str())
        {
            let problem = "the operators are OR, AND and NOT; quote the word to find it in names";
            return Err(invalid_parameter("q term", term.text, problem));
        }
    }
    let mut parser = Parser {
        text,
        context,
        format,
        tokens: tokens.into_iter().peekable(),
        fields: Vec::new(),
    };
    let filters = parser.parse_group(0)?;
    Ok((filters, parser.fields))
}

/// An operand of AND.
enum AndOperand {
    /// Filters that must all match.
    Filters(Vec<Filter>),
    /// A field term. Sibling terms determine which list element it applies to.
    Field(Field),
}

impl AndOperand {
    fn is_kind_filter(&self) -> bool {
        matches!(self, Self::Filters(filters) if filters.iter().any(|it| matches!(it.required_test(), Some(Test::Resource(_)))))
    }
}

struct Parser<'a> {
    text: &'a str,
    context: &'a Context<'a>,
    format: Format,
    tokens: Peekable<IntoIter<Token<'a>>>,
    fields: Vec<Clause>,
}

impl Parser<'_> {
    fn syntax_error(&self, problem: impl std::fmt::Display) -> ApiError {
        invalid_parameter("q", self.text, problem)
    }

    /// Parses everything up to the closing parenthesis, or at depth 0 to the end.
    fn parse_group(&mut self, depth: usize) -> Result<Vec<Filter>, ApiError> {
        let (mut alternatives, mut operands) = (Vec::new(), vec![self.parse_operand(depth)?]);
        loop {
            let is_operator = |token: &Token<'_>| matches!(token, Token::Or | Token::And | Token::Close);
            match (self.tokens.next_if(is_operator), self.tokens.peek()) {
                (Some(Token::Close), _) if depth == 0 => return Err(self.syntax_error("a ) has no (")),
                (None, None) if depth > 0 => return Err(self.syntax_error("a ( is not closed")),
                (Some(Token::Close), _) | (None, None) => break,
                (Some(Token::Or), _) => alternatives.push(std::mem::take(&mut operands)),
                _ => {}
            }
            operands.push(self.parse_operand(depth)?);
        }
        alternatives.push(operands);
        combine_or(alternatives).map_err(|problem| self.syntax_error(problem))
    }

    fn parse_operand(&mut self, depth: usize) -> Result<AndOperand, ApiError> {
        if depth > MAX_DEPTH {
            return Err(self.syntax_error(format!(
                "parentheses and NOT are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        match self.tokens.next() {
            Some(Token::Term(term)) => term
                .to_operand(self.context, self.format, &mut self.fields)
                .map_err(|problem| invalid_parameter("q term", term.text, problem)),
            Some(Token::Open) => self.parse_group(depth + 1).map(AndOperand::Filters),
            Some(Token::Not) => {
                let is_group = matches!(self.tokens.peek(), Some(Token::Open));
                let operand = self.parse_operand(depth + usize::from(!is_group))?;
                let filters = combine_and(vec![operand]).map_err(|problem| self.syntax_error(problem))?;
                Ok(AndOperand::Filters(vec![!Filter::all(filters)]))
            }
            Some(Token::Or | Token::And | Token::Close) | None => {
                Err(self.syntax_error("a term is missing beside OR, AND or NOT, or in parentheses"))
            }
        }
    }
}

/// Combines the alternatives of an OR. Mixing OR with AND without parentheses is an error, because search engines and
/// SQL give them opposite precedence. The one exception is a leading `kind:` term, which applies to all alternatives.
fn combine_or(mut alternatives: Vec<Vec<AndOperand>>) -> Result<Vec<Filter>, String> {
    let mut shared = alternatives.remove(0);
    if alternatives.is_empty() {
        return combine_and(shared);
    }
    let has_no_other_kind = !alternatives.iter().flatten().any(AndOperand::is_kind_filter);
    let shared_count = usize::from(has_no_other_kind && shared.len() > 1 && shared[0].is_kind_filter());
    alternatives.insert(0, shared.split_off(shared_count));
    if alternatives.iter().any(|operands| operands.len() > 1) {
        return Err("OR beside other terms is ambiguous: write a (b OR c), or (a b) OR c".into());
    }
    let alternatives = alternatives
        .into_iter()
        .map(|operands| combine_and(operands).map(Filter::all));
    let any = Test::Any(alternatives.collect::<Result<_, _>>()?);
    shared.push(AndOperand::Filters(vec![any.into()]));
    combine_and(shared)
}

fn combine_and(operands: Vec<AndOperand>) -> Result<Vec<Filter>, String> {
    let (mut filters, mut fields) = (Vec::new(), Vec::new());
    for operand in operands {
        match operand {
            AndOperand::Filters(group) => filters.extend(group),
            AndOperand::Field(field) => fields.push(field),
        }
    }
    let negates_any_condition_status = |filter: &Filter| {
        filter.negated
            && matches!(&filter.test, Test::Field(path, _) if path.to_string() == "status.conditions.status")
    };
    if filters.iter().any(negates_any_condition_status) && fields.iter().any(Field::is_condition_type) {
        return Err("a negated term applies to all conditions: select one, as in -status.conditions[type=Ready].status:True".into());
    }
    filters.extend(field::filters(fields)?);
    let required: Vec<&Test> = filters.iter().filter_map(Filter::required_test).collect();
    for (at, test) in required.iter().enumerate() {
        if let Some((attribute, example)) = required[..at]
            .iter()
            .find_map(|other| find_contradiction(test, other))
        {
            return Err(format!(
                "an object has one {attribute}: list alternatives as {example}"
            ));
        }
    }
    Ok(filters)
}

/// If two tests contradict each other, returns the conflicting attribute and the syntax for matching either value.
fn find_contradiction(test: &Test, other: &Test) -> Option<(&'static str, &'static str)> {
    let are_disjoint = |a: &[Pattern], b: &[Pattern]| {
        Pattern::exact_texts(a).is_some_and(|names| !names.iter().any(|name| Pattern::any_matches(b, name)))
            && Pattern::exact_texts(b).is_some()
    };
    match (test, other) {
        (Test::Resource(_), Test::Resource(_)) => Some(("kind", "kind:pod,service")),
        (Test::Cluster(a), Test::Cluster(b)) if are_disjoint(a, b) => Some((
            "cluster, and no cluster matches all of the cluster: terms",
            "cluster:a,b",
        )),
        (Test::Namespace(a), Test::Namespace(b)) if are_disjoint(a, b) => Some(("namespace", "ns:a,b")),
        (Test::Name(a), Test::Name(b)) if are_disjoint(a, b) => Some(("name", "name:a,b")),
        (Test::Label(key, a), Test::Label(other_key, b))
            if key == other_key && !a.iter().any(|it| b.contains(it)) =>
        {
            Some(("value of a label", "label:app=a,b"))
        }
        _ => None,
    }
}
