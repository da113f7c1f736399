//! `whereSQL` and sort keys as SQL over the row `o`.

use query::{Column, Operand, Predicate};

use super::conditions::SEARCHABLE_JSON;
use super::mysql::EVALUATED_IN_RUST;
use super::postgres::json_path;
use super::{Builder, Callback, Dialect, Param, all, any};

impl Builder<'_> {
    pub(super) fn predicate(&mut self, predicate: &Predicate) -> String {
        match predicate {
            Predicate::And(parts) => all(&parts.iter().map(|part| self.predicate(part)).collect::<Vec<_>>()),
            Predicate::Or(parts) => any(&parts.iter().map(|part| self.predicate(part)).collect::<Vec<_>>()),
            Predicate::Not(inner) => format!("NOT ({})", self.predicate(inner)),
            Predicate::Compare(left, operator, right) => {
                format!("{} {operator} {}", self.operand(left), self.operand(right))
            }
            Predicate::In(left, values) => format!("{} IN ({})", self.operand(left), self.operands(values)),
            Predicate::Like(text, pattern) => {
                let escape = match self.dialect {
                    Dialect::Sqlite => " ESCAPE '\\'",
                    Dialect::Postgres => "",
                    Dialect::Mysql => unreachable!("{EVALUATED_IN_RUST}"),
                };
                format!("{} LIKE {}{escape}", self.operand(text), self.bind_text(pattern))
            }
            Predicate::IsNull(operand) => format!("{} IS NULL", self.operand(operand)),
        }
    }

    pub(super) fn operand(&mut self, operand: &Operand) -> String {
        // Texts compare by their bytes, whatever the database's locale.
        let bytewise = match self.dialect {
            Dialect::Sqlite => "",
            Dialect::Postgres => " COLLATE \"C\"",
            Dialect::Mysql => unreachable!("{EVALUATED_IN_RUST}"),
        };
        match operand {
            Operand::Column(name) => column(*name),
            Operand::Field(path) => match self.dialect {
                Dialect::Sqlite => self.callback(Callback::FieldText(path.clone()), SEARCHABLE_JSON),
                Dialect::Postgres => {
                    let path = self.bind_text(&json_path(path));
                    format!(
                        "((jsonb_path_query_first({SEARCHABLE_JSON}::jsonb, {path}::jsonpath) #>> '{{}}'){bytewise})"
                    )
                }
                Dialect::Mysql => unreachable!("{EVALUATED_IN_RUST}"),
            },
            Operand::Text(text) => format!("({}{bytewise})", self.bind_text(text)),
            Operand::Number(number) => self.bind(Param::Real(*number)),
            Operand::Time(micros) => self.bind(Param::Integer(*micros)),
            Operand::Null => "CAST(NULL AS text)".into(),
            Operand::ToNumber(text) => {
                let text = self.operand(text);
                self.number(&text)
            }
            Operand::SortText(text) => {
                let text = self.operand(text);
                match self.dialect {
                    Dialect::Sqlite => self.callback(Callback::SortText, &text),
                    // `OFFSET 0` keeps the planner from evaluating the text once for each use.
                    Dialect::Postgres => format!(
                        "((SELECT CASE WHEN t ~ '^[0-9]{{16,30}}$' THEN lpad(t, 30, '0') WHEN t ~ '^-[0-9]{{16,30}}$' \
                         THEN translate(lpad(substr(t, 2), 30, '0'), '0123456789', '9876543210') ELSE t END \
                         FROM (SELECT {text} AS t OFFSET 0) AS operand){bytewise})"
                    ),
                    Dialect::Mysql => unreachable!("{EVALUATED_IN_RUST}"),
                }
            }
            Operand::Lower(text) => format!("lower({})", self.operand(text)),
            Operand::Upper(text) => format!("upper({})", self.operand(text)),
            Operand::Length(text) => format!("length({})", self.operand(text)),
            Operand::Coalesce(all) => format!("coalesce({})", self.operands(all)),
        }
    }

    fn operands(&mut self, operands: &[Operand]) -> String {
        operands
            .iter()
            .map(|operand| self.operand(operand))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

fn column(column: Column) -> String {
    let of_type = |name: &str| format!("(SELECT t.{name} FROM search_types t WHERE t.id = o.type)");
    match column {
        Column::Group => return of_type("\"group\""),
        Column::Version => return of_type("version"),
        Column::Resource => return of_type("resource"),
        Column::Id => "o.sequence",
        Column::Kind => "o.kind",
        Column::Cluster => "o.cluster",
        Column::Namespace => "o.namespace",
        Column::Name => "o.name",
        Column::OwnerUid => "coalesce(o.owner_uid, '')",
        Column::Uid => "coalesce(o.uid, '')",
        Column::ResourceVersion => "o.resource_version",
        Column::Object => SEARCHABLE_JSON,
        Column::CreatedAt => "o.created_at",
        Column::SyncedAt => "o.synced_at",
        Column::DeletedAt => "o.deleted_at",
    }
    .to_owned()
}
