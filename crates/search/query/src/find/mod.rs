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

pub use self::attribute::{Attribute, Hop};
use self::field::Field;
pub(crate) use self::lookalike::lookalike_warnings;
pub use self::words::find_query;
use self::words::{Token, tokenize};
use crate::parameters::{Context, first_value};
use crate::{Clause, Filter, Pattern, Test, invalid_parameter};

const MAX_DEPTH: usize = 8;

/// Whether a request selects clusters by label, so that [`Context::cluster_labels`] is needed.
pub fn needs_cluster_labels(parameters: &[(String, String)]) -> bool {
    let tokens = tokenize(first_value(parameters, "q").unwrap_or_default()).unwrap_or_default();
    tokens
        .iter()
        .any(|token| matches!(token, Token::Term(term) if term.selects_clusters_by_label()))
}

/// Parses a query into the filters, and the fields that must be checked.
pub(crate) fn parse(text: &str, context: &Context<'_>) -> Result<(Vec<Filter>, Vec<Clause>), ApiError> {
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
        tokens: tokens.into_iter().peekable(),
        fields: Vec::new(),
    };
    let filters = parser.parse_group(0)?;
    Ok((filters, parser.fields))
}

/// An operand of AND.
enum Item {
    /// Filters that must all match.
    Filters(Vec<Filter>),
    /// A field term. Sibling terms determine which list element it applies to.
    Field(Field),
}

impl Item {
    fn is_kind(&self) -> bool {
        matches!(self, Self::Filters(filters) if filters.iter().any(|it| matches!(it.required(), Some(Test::Resource(_)))))
    }
}

struct Parser<'a> {
    text: &'a str,
    context: &'a Context<'a>,
    tokens: Peekable<IntoIter<Token<'a>>>,
    fields: Vec<Clause>,
}

impl Parser<'_> {
    fn syntax_error(&self, problem: impl std::fmt::Display) -> ApiError {
        invalid_parameter("q", self.text, problem)
    }

    /// Parses everything up to the closing parenthesis, or at depth 0 to the end.
    fn parse_group(&mut self, depth: usize) -> Result<Vec<Filter>, ApiError> {
        let (mut alternatives, mut items) = (Vec::new(), vec![self.item(depth)?]);
        loop {
            let is_operator = |token: &Token<'_>| matches!(token, Token::Or | Token::And | Token::Close);
            match (self.tokens.next_if(is_operator), self.tokens.peek()) {
                (Some(Token::Close), _) if depth == 0 => return Err(self.syntax_error("a ) has no (")),
                (None, None) if depth > 0 => return Err(self.syntax_error("a ( is not closed")),
                (Some(Token::Close), _) | (None, None) => break,
                (Some(Token::Or), _) => alternatives.push(std::mem::take(&mut items)),
                _ => {}
            }
            items.push(self.item(depth)?);
        }
        alternatives.push(items);
        combine_or(alternatives).map_err(|problem| self.syntax_error(problem))
    }

    fn item(&mut self, depth: usize) -> Result<Item, ApiError> {
        if depth > MAX_DEPTH {
            return Err(self.syntax_error(format!(
                "parentheses and NOT are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        match self.tokens.next() {
            Some(Token::Term(term)) => term
                .item(self.context, &mut self.fields)
                .map_err(|problem| invalid_parameter("q term", term.text, problem)),
            Some(Token::Open) => self.parse_group(depth + 1).map(Item::Filters),
            Some(Token::Not) => {
                let is_group = matches!(self.tokens.peek(), Some(Token::Open));
                let item = self.item(depth + usize::from(!is_group))?;
                let filters = combine_and(vec![item]).map_err(|problem| self.syntax_error(problem))?;
                Ok(Item::Filters(vec![!Filter::all(filters)]))
            }
            Some(Token::Or | Token::And | Token::Close) | None => {
                Err(self.syntax_error("a term is missing beside OR, AND or NOT, or in parentheses"))
            }
        }
    }
}

/// Search engines bind OR tighter than AND and SQL does the opposite, so a mix of them needs parentheses. Only a
/// leading `kind:` is clearly meant for all alternatives.
fn combine_or(mut alternatives: Vec<Vec<Item>>) -> Result<Vec<Filter>, String> {
    let mut shared = alternatives.remove(0);
    if alternatives.is_empty() {
        return combine_and(shared);
    }
    let has_one_kind = !alternatives.iter().flatten().any(Item::is_kind);
    let count = usize::from(has_one_kind && shared.len() > 1 && shared[0].is_kind());
    alternatives.insert(0, shared.split_off(count));
    if alternatives.iter().any(|items| items.len() > 1) {
        return Err("OR beside other terms is ambiguous: write a (b OR c), or (a b) OR c".into());
    }
    let alternatives = alternatives
        .into_iter()
        .map(|items| combine_and(items).map(Filter::all));
    let any = Test::Any(alternatives.collect::<Result<_, _>>()?);
    shared.push(Item::Filters(vec![any.into()]));
    combine_and(shared)
}

fn combine_and(items: Vec<Item>) -> Result<Vec<Filter>, String> {
    let (mut filters, mut fields) = (Vec::new(), Vec::new());
    for item in items {
        match item {
            Item::Filters(group) => filters.extend(group),
            Item::Field(field) => fields.push(field),
        }
    }
    let is_of_all_conditions = |filter: &Filter| {
        filter.negated
            && matches!(&filter.test, Test::Field(path, _) if path.to_string() == "status.conditions.status")
    };
    if filters.iter().any(is_of_all_conditions) && fields.iter().any(Field::is_condition_type) {
        return Err("a negated term is about all conditions: select one, as in -status.conditions[type=Ready].status:True".into());
    }
    filters.extend(field::filters(fields)?);
    let required: Vec<&Test> = filters.iter().filter_map(Filter::required).collect();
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
        Pattern::all_exact(a).is_some_and(|names| !names.iter().any(|name| Pattern::any(b, name)))
            && Pattern::all_exact(b).is_some()
    };
    match (test, other) {
        (Test::Resource(_), Test::Resource(_)) => Some(("kind", "kind:pod,service")),
        (Test::Cluster(a), Test::Cluster(b)) if are_disjoint(a, b) => {
            Some(("cluster, and none matches every cluster: term", "cluster:a,b"))
        }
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
