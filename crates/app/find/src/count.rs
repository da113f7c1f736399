//! Counts the objects for each value of some fields. The server counts; the groups are ordered here.

use machinery::json::{list, text};
use query::Attribute;
use serde_json::{Map, Value};

use crate::sort::sorted;
use crate::{Error, Order, Origin, Search};

/// The number of objects for each combination of values.
#[derive(Debug, Clone)]
pub struct Counts {
    /// The fields that the objects are grouped by.
    pub fields: Vec<String>,
    pub groups: Vec<Group>,
    pub(crate) has_origins: bool,
}

/// The objects that have the same values.
#[derive(Debug, Clone)]
pub struct Group {
    /// A value for each of [`Counts::fields`]; null if the objects lack the field.
    pub values: Vec<Value>,
    pub count: u64,
    /// Set by [`Counts::add_origins`].
    pub origin: Option<Origin>,
}

impl Search<'_> {
    /// Counts by these comma-separated fields. By default, the largest group comes first.
    ///
    /// # Errors
    /// Returns an [`Error`] if the search fails, or if `order` names neither one of the fields nor `count`.
    pub async fn count(&mut self, fields: &str, order: Option<Order<'_>>) -> Result<Counts, Error> {
        let names = Attribute::split(fields);
        let (primary, reverse) = match order {
            Some(order) => (sort_position(&names, order.field)?, order.reverse),
            None => (names.len(), true),
        };
        let response = self.get(&[("countBy", fields), ("onlyMetadata", "true")]).await?;
        let groups = response["counts"].as_array().ok_or(Error::CountsUnsupported)?;
        let mut groups = Vec::from_iter(groups.iter().map(|group| Group {
            values: list(&group["values"]).to_vec(),
            count: group["count"].as_u64().unwrap_or_default(),
            origin: None,
        }));
        // The sorts are stable, so the last one is the primary key.
        let by_values = (0..names.len()).rev().map(|index| (index, false));
        for (index, descending) in by_values.chain([(primary, reverse)]) {
            let column: Vec<Vec<String>> = groups
                .iter()
                .map(|group| Vec::from_iter(group.texts().nth(index).flatten()))
                .collect();
            groups = sorted(groups, names.get(index).unwrap_or(&"count"), &column, descending);
        }
        let fields = names.into_iter().map(str::to_owned).collect();
        Ok(Counts {
            fields,
            groups,
            has_origins: false,
        })
    }
}

impl Counts {
    /// Returns the header of [`Group::cells`].
    pub fn header(&self) -> Vec<String> {
        let fields = self.fields.iter().map(|name| name.to_uppercase());
        let origin = Origin::HEADER.into_iter().filter(|_| self.has_origins);
        fields
            .chain(["COUNT"].into_iter().chain(origin).map(str::to_owned))
            .collect()
    }

    /// Returns the index of an attribute in [`Self::fields`].
    pub fn position(&self, attribute: &Attribute) -> Option<usize> {
        self.fields
            .iter()
            .position(|it| Attribute::parse(it).is_ok_and(|it| it == *attribute))
    }

    /// Returns a group's values by field.
    pub fn values_of(&self, group: &Group) -> Map<String, Value> {
        self.fields.iter().cloned().zip(group.values.clone()).collect()
    }
}

impl Group {
    /// Returns the values, with `absent` for a missing one, and then the count and the origin.
    pub fn cells(&self, absent: &str) -> Vec<String> {
        let values = self.texts().map(|text| text.unwrap_or_else(|| absent.to_owned()));
        values.chain(self.origin.iter().flat_map(Origin::cells)).collect()
    }

    /// Returns the value of a field that is text, or nothing.
    pub(crate) fn value(&self, index: usize) -> &str {
        self.values.get(index).map_or("", text)
    }

    fn texts(&self) -> impl Iterator<Item = Option<String>> {
        let values = self
            .values
            .iter()
            .map(|value| query::text_of(value).map(Into::into));
        values.chain([Some(self.count.to_string())])
    }
}

/// Returns the index of the column with this name. The count is the last column.
fn sort_position(names: &[&str], name: &str) -> Result<usize, Error> {
    let attribute = Attribute::parse(name).ok();
    let is_named =
        |other: &&str| *other == name || attribute.is_some() && Attribute::parse(other).ok() == attribute;
    names
        .iter()
        .chain(&["count"])
        .position(is_named)
        .ok_or_else(|| Error::UncountedSortField {
            field: name.to_owned(),
            counted: names.iter().copied().map(str::to_owned).collect(),
        })
}
