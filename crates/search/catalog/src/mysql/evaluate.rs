//! Evaluates `whereSQL` and sort keys in Rust, with the same semantics as the other databases' SQL.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::cmp::Ordering;

use query::{Column, Gvr, Operand, Order, Predicate};
use serde_json::Value;

use super::wire::Row;
use crate::Error;
use crate::page::BorrowedRow;

/// The columns that a [`Candidate`] reads after [`crate::page::OBJECT_COLUMNS`].
pub(crate) const CANDIDATE_COLUMNS: &str =
    "o.uid, o.owner_uid, o.resource_version, o.created_at, o.synced_at, o.deleted_at";

/// A value other than NULL. Only values of one type are ever compared.
#[derive(PartialEq, PartialOrd)]
pub(super) enum Scalar {
    Text(String),
    Number(f64),
    Time(i64),
}

/// A row that passed the SQL prefilter.
pub(super) struct Candidate<'a> {
    pub(super) stored: BorrowedRow<'a>,
    pub(super) gvr: &'a Gvr,
    uid: &'a str,
    owner_uid: &'a str,
    resource_version: &'a str,
    created_at: Option<i64>,
    synced_at: Option<i64>,
    deleted_at: Option<i64>,
    document: Cow<'a, str>,
    object: OnceCell<Value>,
}

impl<'a> Candidate<'a> {
    pub(super) fn new(row: &Row<'a>, stored: BorrowedRow<'a>, gvr: &'a Gvr) -> Result<Self, Error> {
        let text = |column| row.optional_text(column).map(Option::unwrap_or_default);
        let time = |column| row.optional_integer(column);
        let json = row.text(6)?;
        Ok(Self {
            stored,
            gvr,
            uid: text(7)?,
            owner_uid: text(8)?,
            resource_version: text(9)?,
            created_at: time(10)?,
            synced_at: time(11)?,
            deleted_at: time(12)?,
            document: crate::record::searchable_copy(json).map_or(json.into(), Into::into),
            object: OnceCell::new(),
        })
    }

    pub(super) fn object(&self) -> &Value {
        self.object
            .get_or_init(|| serde_json::from_str(&self.document).unwrap_or_default())
    }

    /// Evaluates a predicate. `None` is SQL's UNKNOWN.
    pub(super) fn evaluate_predicate(&self, predicate: &Predicate) -> Option<bool> {
        match predicate {
            Predicate::And(parts) => {
                sql_or(parts.iter().map(|it| self.evaluate_predicate(it).map(|it| !it))).map(|it| !it)
            }
            Predicate::Or(parts) => sql_or(parts.iter().map(|it| self.evaluate_predicate(it))),
            Predicate::Not(inner) => self.evaluate_predicate(inner).map(|it| !it),
            Predicate::Compare(left, operator, right) => Some(operator.contains(
                match self.value(left)?.partial_cmp(&self.value(right)?)? {
                    Ordering::Less => '<',
                    Ordering::Equal => '=',
                    Ordering::Greater => '>',
                },
            )),
            Predicate::In(left, values) => {
                let left = self.value(left)?;
                sql_or(values.iter().map(|it| Some(self.value(it)? == left)))
            }
            Predicate::Like(text, pattern) => Some(matches_like(&self.text(text)?, pattern)),
            Predicate::IsNull(operand) => Some(self.value(operand).is_none()),
        }
    }

    pub(super) fn value(&self, operand: &Operand) -> Option<Scalar> {
        Some(match operand {
            Operand::Column(column) => self.column(*column)?,
            Operand::Field(path) => Scalar::Text(crate::record::field_text(path.steps(), self.object())?),
            Operand::Text(text) => Scalar::Text(text.clone()),
            Operand::Number(number) => Scalar::Number(*number),
            Operand::Time(micros) => Scalar::Time(*micros),
            Operand::Null => return None,
            Operand::ToNumber(text) => Scalar::Number(query::parse_number(&self.text(text)?)?),
            Operand::SortText(text) => Scalar::Text(query::sort_text(&self.text(text)?)),
            Operand::Lower(text) => Scalar::Text(self.text(text)?.to_ascii_lowercase()),
            Operand::Upper(text) => Scalar::Text(self.text(text)?.to_ascii_uppercase()),
            Operand::Length(text) => Scalar::Number(self.text(text)?.chars().count() as f64),
            Operand::Coalesce(operands) => operands.iter().find_map(|it| self.value(it))?,
        })
    }

    fn text(&self, operand: &Operand) -> Option<String> {
        match self.value(operand)? {
            Scalar::Text(text) => Some(text),
            Scalar::Number(_) | Scalar::Time(_) => None,
        }
    }

    fn column(&self, column: Column) -> Option<Scalar> {
        let text = match column {
            Column::Id => return Some(Scalar::Number(self.stored.sequence as f64)),
            Column::CreatedAt => return self.created_at.map(Scalar::Time),
            Column::SyncedAt => return self.synced_at.map(Scalar::Time),
            Column::DeletedAt => return self.deleted_at.map(Scalar::Time),
            Column::Group => &self.gvr.group,
            Column::Version => &self.gvr.version,
            Column::Resource => &self.gvr.resource,
            Column::Kind => self.stored.kind,
            Column::Cluster => self.stored.cluster,
            Column::Namespace => self.stored.namespace,
            Column::Name => self.stored.name,
            Column::Uid => self.uid,
            Column::OwnerUid => self.owner_uid,
            Column::ResourceVersion => self.resource_version,
            Column::Object => &self.document,
        };
        Some(Scalar::Text(text.to_owned()))
    }
}

/// Whether an operand needs the JSON.
pub(super) fn reads_object(operand: &Operand) -> bool {
    match operand {
        Operand::Column(column) => *column == Column::Object,
        Operand::Field(_) => true,
        Operand::Text(_) | Operand::Number(_) | Operand::Time(_) | Operand::Null => false,
        Operand::ToNumber(inner)
        | Operand::SortText(inner)
        | Operand::Lower(inner)
        | Operand::Upper(inner)
        | Operand::Length(inner) => reads_object(inner),
        Operand::Coalesce(operands) => operands.iter().any(reads_object),
    }
}

/// Whether a predicate needs the JSON.
pub(super) fn predicate_reads_object(predicate: &Predicate) -> bool {
    match predicate {
        Predicate::And(parts) | Predicate::Or(parts) => parts.iter().any(predicate_reads_object),
        Predicate::Not(inner) => predicate_reads_object(inner),
        Predicate::Compare(left, _, right) => reads_object(left) || reads_object(right),
        Predicate::In(left, values) => reads_object(left) || values.iter().any(reads_object),
        Predicate::Like(operand, _) | Predicate::IsNull(operand) => reads_object(operand),
    }
}

/// The order of two rows by the values of their sort keys. NULL comes last in both directions.
pub(super) fn compare(order: &[Order], left: &[Option<Scalar>], right: &[Option<Scalar>]) -> Ordering {
    let orderings = order
        .iter()
        .zip(left.iter().zip(right))
        .map(|(key, values)| match values {
            (Some(left), Some(right)) if key.descending => right.partial_cmp(left),
            (Some(left), Some(right)) => left.partial_cmp(right),
            (left, right) => Some(left.is_none().cmp(&right.is_none())),
        });
    orderings
        .flatten()
        .find(|it| it.is_ne())
        .unwrap_or(Ordering::Equal)
}

/// SQL's `OR`.
fn sql_or(parts: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for part in parts {
        match part {
            Some(true) => return part,
            Some(false) => {}
            None => result = None,
        }
    }
    result
}

/// SQL's `LIKE`. On a mismatch it backtracks only to the last `%`, which bounds the work.
fn matches_like(text: &str, pattern: &str) -> bool {
    let (mut text, mut pattern, mut retry) = (text.chars(), pattern.chars(), None);
    loop {
        let matches = match pattern.next() {
            None if text.as_str().is_empty() => return true,
            None => false,
            Some('%') => {
                retry = Some((text.clone(), pattern.clone()));
                true
            }
            Some('_') => text.next().is_some(),
            Some('\\') => pattern.next().is_some_and(|it| text.next() == Some(it)),
            literal => text.next() == literal,
        };
        if !matches {
            let Some((retry_text, retry_pattern)) = &mut retry else {
                return false;
            };
            if retry_text.next().is_none() {
                return false;
            }
            (text, pattern) = (retry_text.clone(), retry_pattern.clone());
        }
    }
}
