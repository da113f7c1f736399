//! Counts of objects by [`Query::count_by`]. The database groups by columns as they are stored; this module splits
//! multi-valued columns and merges the resulting groups.

use std::collections::{BTreeMap, BTreeSet};

use machinery::ApiError;
use query::{Attribute, Deliveries, Kinds, Query, normalized_image, text_of};
use serde_json::Value;

use crate::Error;
use crate::page::{MAX_PAGE_BYTES, Snapshot};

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
    deliveries: Option<&'a dyn Deliveries>,
    snapshot: &'a Snapshot,
    counts: Counts,
    bytes: usize,
}

impl<'a> CountsBuilder<'a> {
    pub(crate) fn new(query: &'a Query, snapshot: &'a Snapshot) -> Self {
        Self {
            attributes: &query.count_by,
            deliveries: query.deliveries.as_deref(),
            snapshot,
            counts: Counts {
                groups: BTreeMap::new(),
                total: 0,
            },
            bytes: 0,
        }
    }

    /// Adds a row of [`crate::sql::groups`]: a number of objects, and a column for each attribute. A field's column is
    /// a JSON array, a kind's is `TYPE_ID KIND`, and an application's is `CLUSTER/UID`.
    pub(crate) fn push(&mut self, count: i64, columns: &[Option<&str>]) -> Result<(), Error> {
        let lists =
            self.attributes.iter().zip(columns).map(|(attribute, column)| {
                distinct_values(self.snapshot, self.deliveries, attribute, *column)
            });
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

    /// A kind keeps its API group only if another group has that kind too.
    pub(crate) fn finish(mut self) -> Counts {
        for column in (0..self.attributes.len()).filter(|it| self.attributes[*it] == Attribute::Kind) {
            let groups = std::mem::take(&mut self.counts.groups);
            let kinds = Kinds::from_iter(
                groups
                    .keys()
                    .filter_map(|it| it[column].as_ref()?.rsplit_once('/')),
            );
            for (mut values, count) in groups {
                let pair = values[column].as_ref().and_then(|it| it.rsplit_once('/'));
                values[column] = pair.map(|(kind, group)| kinds.name(kind, group));
                *self.counts.groups.entry(values).or_default() += count;
            }
        }
        self.counts
    }
}

/// The distinct values in a column. A kind is `KIND/GROUP`.
fn distinct_values(
    snapshot: &Snapshot,
    deliveries: Option<&dyn Deliveries>,
    attribute: &Attribute,
    column: Option<&str>,
) -> Result<Vec<String>, Error> {
    let Some(text) = column.filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };
    let distinct: BTreeSet<String> = match attribute {
        Attribute::Cluster | Attribute::Namespace | Attribute::Name | Attribute::Status => {
            return Ok(vec![text.to_owned()]);
        }
        Attribute::Kind => {
            let (type_id, kind) = text.split_once(' ').unwrap_or_default();
            let gvr = snapshot.gvr(type_id.parse().unwrap_or_default())?;
            return Ok(vec![format!("{kind}/{}", gvr.group)]);
        }
        Attribute::App => {
            let (cluster, uid) = text.split_once('/').unwrap_or_default();
            let delivery = deliveries.map(|it| it.of_uid(cluster, uid)).unwrap_or_default();
            return Ok(delivery
                .applications
                .iter()
                .map(|it| String::from(&**it))
                .collect());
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
