//! `whereSQL` as a typed tree. Both sides of a comparison have one type, so that every database gives the same result
//! and none fails at run time.

use crate::{FieldPath, time};

/// A column of Clusterpedia's table `resources`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column {
    Id,
    Group,
    Version,
    Resource,
    Kind,
    Cluster,
    Namespace,
    Name,
    OwnerUid,
    Uid,
    ResourceVersion,
    Object,
    CreatedAt,
    SyncedAt,
    DeletedAt,
}

const COLUMNS: [(&str, Column); 15] = [
    ("id", Column::Id),
    ("group", Column::Group),
    ("version", Column::Version),
    ("resource", Column::Resource),
    ("kind", Column::Kind),
    ("cluster", Column::Cluster),
    ("namespace", Column::Namespace),
    ("name", Column::Name),
    ("owner_uid", Column::OwnerUid),
    ("uid", Column::Uid),
    ("resource_version", Column::ResourceVersion),
    ("object", Column::Object),
    ("created_at", Column::CreatedAt),
    ("synced_at", Column::SyncedAt),
    ("deleted_at", Column::DeletedAt),
];

impl Column {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        COLUMNS
            .iter()
            .find(|(column_name, _)| *column_name == name)
            .map(|(_, column)| *column)
    }

    pub(crate) fn names() -> String {
        COLUMNS.map(|(name, _)| name).join(", ")
    }
}

/// A value, which may be SQL's NULL.
#[derive(Debug, Clone, PartialEq)]
pub enum Operand {
    /// A column; times are microseconds since the epoch.
    Column(Column),
    /// The text of the first value at a path; of an object or a list, its JSON.
    Field(FieldPath),
    Text(String),
    Number(f64),
    /// Microseconds since the epoch.
    Time(i64),
    /// NULL, as a text.
    Null,
    /// A text converted with [`crate::parse_number`].
    ToNumber(Box<Operand>),
    /// A text converted with [`crate::sort_text`].
    SortText(Box<Operand>),
    /// A text with its ASCII letters in lower case.
    Lower(Box<Operand>),
    /// A text with its ASCII letters in upper case.
    Upper(Box<Operand>),
    /// The number of characters in a text.
    Length(Box<Operand>),
    /// The first non-NULL operand, of two or more.
    Coalesce(Vec<Operand>),
}

/// A condition in SQL's three-valued logic.
#[derive(Debug, Clone, PartialEq)]
pub enum Predicate {
    /// A conjunction; true if empty.
    And(Vec<Predicate>),
    /// A disjunction; false if empty.
    Or(Vec<Predicate>),
    Not(Box<Predicate>),
    /// A comparison by `=`, `<>`, `<`, `<=`, `>` or `>=`.
    Compare(Operand, &'static str, Operand),
    /// SQL's `IN`, with a non-empty list.
    In(Operand, Vec<Operand>),
    /// Case-sensitive `LIKE`, with the backslash as escape character.
    Like(Operand, String),
    IsNull(Operand),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Type {
    Text,
    Number,
    Time,
}

impl Operand {
    pub(crate) fn type_of(&self) -> Type {
        match self {
            Self::Column(Column::CreatedAt | Column::SyncedAt | Column::DeletedAt) | Self::Time(_) => {
                Type::Time
            }
            Self::Column(Column::Id) | Self::Number(_) | Self::ToNumber(_) | Self::Length(_) => Type::Number,
            Self::Coalesce(operands) => operands.first().map_or(Type::Text, Self::type_of),
            Self::Column(_)
            | Self::Field(_)
            | Self::Text(_)
            | Self::Null
            | Self::SortText(_)
            | Self::Lower(_)
            | Self::Upper(_) => Type::Text,
        }
    }

    /// Converts the operand to another type. Any text converts to a number, but only a text literal converts to a
    /// time.
    pub(crate) fn convert(self, to: Type) -> Result<Self, String> {
        match (self.type_of(), to, self) {
            (from, to, same) if from == to => Ok(same),
            (Type::Text, Type::Number, text) => {
                if let Self::Text(literal) = &text {
                    crate::parse_number(literal)
                        .map(crate::compare::check_exact_bound)
                        .transpose()?;
                }
                Ok(Self::ToNumber(Box::new(text)))
            }
            (Type::Text, Type::Time, Self::Text(text)) => time::parse_instant(&text)
                .map(Self::Time)
                .map_err(|problem| format!("{text:?} is not a time: {problem}")),
            (from, to, _) => Err(format!("a {from:?} value cannot be used as a {to:?} value").to_lowercase()),
        }
    }
}

/// Converts operands to the most specific type among them.
pub(crate) fn unify(operands: Vec<Operand>) -> Result<Vec<Operand>, String> {
    let common = operands.iter().map(Operand::type_of).max().unwrap_or(Type::Text);
    operands
        .into_iter()
        .map(|operand| operand.convert(common))
        .collect()
}

pub(crate) fn compare(left: Operand, operator: &'static str, right: Operand) -> Result<Predicate, String> {
    let common = left.type_of().max(right.type_of());
    Ok(Predicate::Compare(
        left.convert(common)?,
        operator,
        right.convert(common)?,
    ))
}
