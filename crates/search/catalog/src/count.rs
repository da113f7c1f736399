//! Counts of objects by [`Query::count_by`]. The database groups by columns as they are stored; this module splits
//! multi-valued columns and merges the resulting groups.

use std::collections::{BTreeMap, BTreeSet};

use machinery::ApiError;
use query::{Attribute, Query, normalized_image, text_of};
use serde_json::Value;

use crate::Error;
use crate::page::MAX_PAGE_BYTES;

/// The maximum number of groups in a result.
const MAX_GROUPS: usize = 50_000;

/// The result of [`Catalog::count`](crate::Catalog::count).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counts {
    /// Object counts by combination of attribute values (`None` if absent). An object with several values counts once
    /// in each of their groups.
    pub groups: BTreeMap<Vec<Option<String>>, u64>,
    pub total: u64,
}

pub(crate) struct CountsBuilder<'a> {
    attributes: &'a [Attribute],
    counts: Counts,
    bytes: usize,
}

impl<'a> CountsBuilder<'a> {
    pub(crate) fn new(query: &'a Query) -> Self {
        Self {
            attributes: &query.count_by,
            counts: Counts {
                groups: BTreeMap::new(),
                total: 0,
            },
            bytes: 0,
        }
    }

    /// Adds a row of [`crate::sql::groups`]: a number of objects, and a column for each attribute. A field's column is
    /// a JSON array.
    pub(crate) fn push(&mut self, count: i64, columns: &[Option<&str>]) -> Result<(), Error> {
        let lists = self
            .attributes
            .iter()
            .zip(columns)
            .map(|(attribute, column)| distinct_values(attribute, *column));
        let lists: Vec<Vec<String>> = lists.collect::<Result<_, _>>()?;
        let combinations = lists
            .iter()
            .fold(1_usize, |product, list| product.saturating_mul(list.len().max(1)));
        self.counts.total += count.cast_unsigned();
        for mut number in 0..combinations {
            let pick = |list: &Vec<String>| {
                let value = list.get(number.checked_rem(list.len())?).cloned();
                number /= list.len();
                value
            };
            let entry = self.counts.groups.entry(lists.iter().map(pick).collect());
            *entry.or_insert_with_key(|group| {
                self.bytes += group.iter().flatten().map(String::len).sum::<usize>();
                0
            }) += count.cast_unsigned();
            if self.counts.groups.len() > MAX_GROUPS || self.bytes > MAX_PAGE_BYTES {
                return Err(Error::Query(ApiError::bad_request(format!(
                    "countBy gives more than {MAX_GROUPS} groups or {} MiB of values: count by fewer fields, or narrow the query",
                    MAX_PAGE_BYTES >> 20
                ))));
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Counts {
        self.counts
    }
}

/// The distinct values in a column.
fn distinct_values(attribute: &Attribute, column: Option<&str>) -> Result<Vec<String>, Error> {
    let Some(text) = column.filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };
    let distinct: BTreeSet<String> = match attribute {
        Attribute::Cluster | Attribute::Namespace | Attribute::Kind | Attribute::Name | Attribute::Status => {
            return Ok(vec![text.to_owned()]);
        }
        Attribute::Image => text.lines().map(normalized_image).collect(),
        Attribute::Field(_) => {
            let list: Vec<Value> = serde_json::from_str(text)
                .map_err(|error| Error::Unavailable(format!("cannot read the values of a field: {error}")))?;
            list.iter().filter_map(text_of).map(Into::into).collect()
        }
    };
    Ok(distinct.into_iter().collect())
}
