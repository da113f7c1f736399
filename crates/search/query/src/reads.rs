//! The fields that a query's result depends on.

use crate::check::path_keys;
use crate::image::image_fields;
use crate::status::{health_fields, status_fields};
use crate::{Attribute, Clause, Condition, FieldPath, Query, Test};

const DELIVERY_FIELDS: [&str; 2] = ["metadata.annotations", "metadata.ownerReferences.uid"];

impl Query {
    /// The key path of each field that is tested, counted or used in objects of a kind.
    pub fn fields_read_in(&self, kind: &str) -> Vec<Vec<String>> {
        self.fields_including(&status_fields(kind), &health_fields(kind))
    }

    /// Like [`Query::fields_read_in`], but without the fields that `status:` and `is:` read. Those two terms work on
    /// every version of a kind.
    pub fn explicit_fields(&self) -> Vec<Vec<String>> {
        self.fields_including(&[], &[])
    }

    fn fields_including(&self, status: &[String], health: &[String]) -> Vec<Vec<String>> {
        let mut fields = Vec::new();
        let mut dotted_paths = Vec::from_iter(
            self.owner
                .as_ref()
                .map(|_| "metadata.ownerReferences.uid".to_owned()),
        );
        for test in self.filters.iter().flat_map(|filter| filter.test.leaves()) {
            match test {
                Test::Field(path, condition) => {
                    collect_condition_paths(&join_path(&[], path), condition, &mut fields)
                }
                Test::Label(key, _) => fields.push(join_path(&[], &FieldPath::label(key))),
                Test::Since(_) | Test::Before(_) => {
                    dotted_paths.push("metadata.creationTimestamp".to_owned())
                }
                Test::Image(_) => dotted_paths.extend(image_fields()),
                Test::Status(_) => dotted_paths.extend_from_slice(status),
                Test::Unhealthy => dotted_paths.extend_from_slice(health),
                Test::Controller(_) | Test::Delivery(_) => {
                    dotted_paths.extend(DELIVERY_FIELDS.map(str::to_owned))
                }
                Test::Cluster(_)
                | Test::Resource(_)
                | Test::Namespace(_)
                | Test::Name(_)
                | Test::Any(_)
                | Test::All(_) => {}
            }
        }
        for attribute in self.count_by.iter().chain(&self.client_attributes) {
            match attribute {
                Attribute::Field(segments) => {
                    let mut path = Vec::new();
                    for segment in segments {
                        path = join_path(&path, &segment.path);
                        collect_clause_paths(&path, &segment.selector, &mut fields);
                    }
                    fields.push(path);
                }
                Attribute::Image => dotted_paths.extend(image_fields()),
                Attribute::Status => dotted_paths.extend_from_slice(status),
                Attribute::App => dotted_paths.extend(DELIVERY_FIELDS.map(str::to_owned)),
                Attribute::Cluster | Attribute::Namespace | Attribute::Kind | Attribute::Name => {}
            }
        }
        fields.extend(
            dotted_paths
                .iter()
                .map(|path| path.split('.').map(str::to_owned).collect()),
        );
        fields
    }
}

impl FieldPath {
    /// Returns whether this path equals `field` or is an ancestor of it. `field` is a key path from
    /// [`Query::fields_read_in`].
    pub fn contains(&self, field: &[String]) -> bool {
        field.starts_with(&join_path(&[], self))
    }
}

fn join_path(parents: &[String], path: &FieldPath) -> Vec<String> {
    let keys = path_keys(path).into_iter().map(str::to_owned);
    parents.iter().cloned().chain(keys).collect()
}

fn collect_condition_paths(path: &[String], condition: &Condition, fields: &mut Vec<Vec<String>>) {
    fields.push(path.to_vec());
    if let Condition::Element(clauses) = condition {
        collect_clause_paths(path, clauses, fields);
    }
}

fn collect_clause_paths(list: &[String], clauses: &[Clause], fields: &mut Vec<Vec<String>>) {
    for clause in clauses {
        collect_condition_paths(&join_path(list, &clause.path), &clause.condition, fields);
    }
}
