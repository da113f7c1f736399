//! Sorts, filters and groups objects by their labels, as the parameters `sort`, `q` and `group` say. Pure.

use std::collections::{BTreeMap, BTreeSet};

use fleet_status::overview::{qualified_name, text};
use machinery::meta;
use machinery::selector::LabelSelector;
use serde_json::Value;

use super::{Location, ROWS};
use crate::view::{Block, Cell, Column, Field, Health, Status, Tile, link};

/// A label is offered for grouping if it has at most this many values.
const MAX_GROUPS: usize = 50;
const MAX_CHOICES: usize = 8;

/// A part of a name, or a label selector.
pub(super) struct Filter<'a> {
    text: &'a str,
    selector: Option<LabelSelector>,
    location: &'a Location,
}

impl<'a> Filter<'a> {
    pub(super) fn new(location: &'a Location) -> Self {
        let text = location.get("q");
        Self {
            text,
            selector: LabelSelector::parse(text).ok(),
            location,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub(super) fn matches(&self, object: &Value) -> bool {
        if meta::kind(object) == fleet_api::apps::SUBSCRIPTIONS.kind {
            let selects = |it: &LabelSelector| it.matches(|key| meta::label(object, key));
            return qualified_name(object).contains(self.text) || self.selector.as_ref().is_some_and(selects);
        }
        let selects = |it: &LabelSelector| it.matches(|key| fleet_api::clusters::label(object, key));
        meta::name(object).contains(self.text) || self.selector.as_ref().is_some_and(selects)
    }

    pub(super) fn field(&self) -> Block {
        Block::Field(Field {
            label: "Filter",
            name: "q",
            placeholder: "Filter: a name, or env=prod",
            value: self.text.to_owned(),
            kept: self.location.kept(&["sort", "group"]),
        })
    }

    pub(super) fn no_match(&self) -> Block {
        let invalid = if self.selector.is_none() {
            ", which is not a valid label selector"
        } else {
            ""
        };
        Block::text(format!("Nothing matches {:?}{invalid}.", self.text))
    }
}

/// Orders the numbers in a text by value, so that `edge-9` precedes `edge-10`.
fn natural(text: &str) -> Vec<(usize, String)> {
    let chunks = text
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let key = |it: &[u8]| {
        (
            if it[0].is_ascii_digit() {
                it.len()
            } else {
                usize::MAX
            },
            String::from_utf8_lossy(it).into_owned(),
        )
    };
    chunks.map(key).collect()
}

fn sort_key(cell: &Cell) -> (i128, Vec<(usize, String)>) {
    match cell {
        Cell::Text(text) | Cell::Time(text) | Cell::Deadline(text) => (0, natural(text)),
        Cell::Link(link) | Cell::Branch(_, _, link) => (0, natural(&link.text)),
        Cell::Status(status) => (status.health as i128, natural(&status.text)),
        Cell::Meter(part, whole, _) => ((whole << 32) + part, Vec::new()),
        Cell::Code(_) | Cell::Names(..) => (0, Vec::new()),
    }
}

/// The label that objects are grouped by.
pub(super) struct Grouping<'a> {
    /// Empty for none.
    key: &'a str,
    choices: Vec<&'a str>,
    location: &'a Location,
}

impl<'a> Grouping<'a> {
    /// Without the parameter, it takes the first of `preferred` that divides the objects.
    pub(super) fn new(objects: &[&'a Value], preferred: &[&'a str], location: &'a Location) -> Self {
        let mut labels: BTreeMap<&str, (usize, BTreeSet<&str>)> = BTreeMap::new();
        for (key, value) in objects
            .iter()
            .flat_map(|it| meta::labels(it).into_iter().flatten())
        {
            if distribution::labels::is_reference_label(key, value) {
                continue;
            }
            let (count, values) = labels.entry(key).or_default();
            *count += 1;
            values.extend((values.len() <= MAX_GROUPS).then(|| text(value)));
        }
        labels.retain(|key, (count, values)| {
            let groups = values.len() + usize::from(*count < objects.len());
            !key.contains("clusternet.io/") && (2..=MAX_GROUPS).contains(&groups) && groups < objects.len()
        });
        let mut choices = Vec::from_iter(labels.keys().copied());
        choices.sort_by_key(|it| (!preferred.contains(it), std::cmp::Reverse(labels[it].0)));
        choices.truncate(MAX_CHOICES);
        let key = match location.get("group") {
            "" => preferred
                .iter()
                .copied()
                .find(|it| choices.contains(it))
                .unwrap_or_default(),
            "-" => "",
            key => key,
        };
        choices.extend((!key.is_empty() && !choices.contains(&key)).then_some(key));
        Self {
            key,
            choices,
            location,
        }
    }

    pub(super) fn tabs(&self) -> Option<Block> {
        let tab = |text: &str, key: &str| {
            (
                link(text, self.location.with("group", key)),
                self.key == key.trim_start_matches('-'),
            )
        };
        let tabs = [tab("nothing", "-")]
            .into_iter()
            .chain(self.choices.iter().map(|it| tab(it, it)));
        (!self.choices.is_empty()).then(|| Block::Tabs("Group by", tabs.collect()))
    }

    /// Divides items into groups, each with its label selector, which is empty without grouping.
    pub(super) fn divide<T>(&self, items: Vec<T>, object: impl Fn(&T) -> &'a Value) -> Vec<(String, Vec<T>)> {
        let mut groups: BTreeMap<Option<&str>, Vec<T>> = BTreeMap::new();
        for item in items {
            groups
                .entry(meta::label(object(&item), self.key))
                .or_default()
                .push(item);
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_cached_key(|(value, _)| (value.is_none(), value.map(natural)));
        let selector = |value: Option<&str>| match value {
            _ if self.key.is_empty() => String::new(),
            Some(value) => format!("{}={value}", self.key),
            None => format!("!{}", self.key),
        };
        groups
            .into_iter()
            .map(|(value, items)| (selector(value), items))
            .collect()
    }
}

pub(super) fn group_title(selector: &str) -> String {
    selector
        .strip_prefix('!')
        .map_or_else(|| selector.to_owned(), |key| format!("without {key}"))
}

/// Summarizes a group by its worst member.
pub(super) fn tally(healths: &[Health]) -> Status {
    let healthy = healths.iter().filter(|it| **it == Health::Ok).count();
    let worst = healths.iter().copied().min().unwrap_or_default();
    worst.status(format!("{healthy} of {} healthy", healths.len()))
}

pub(super) struct Row<'a> {
    pub(super) object: &'a Value,
    pub(super) health: Health,
    pub(super) cells: Vec<Cell>,
}

/// Returns a table with its controls. By default the worst rows come first, and otherwise they keep their order.
pub(super) fn blocks(
    noun: &str,
    titles: &[&'static str],
    mut rows: Vec<Row<'_>>,
    location: &Location,
) -> Vec<Block> {
    let (filter, objects) = (
        Filter::new(location),
        Vec::from_iter(rows.iter().map(|it| it.object)),
    );
    let grouping = Grouping::new(&objects, &[], location);
    let mut blocks = Vec::from_iter([filter.field()].into_iter().chain(grouping.tabs()));
    rows.retain(|it| filter.matches(it.object));
    if rows.is_empty() {
        blocks.push(filter.no_match());
        return blocks;
    }
    let sort = Some(location.get("sort"))
        .filter(|it| !it.is_empty())
        .unwrap_or("status");
    let (sorted_by, is_descending) = sort.strip_prefix('-').map_or((sort, false), |it| (it, true));
    if let Some(index) = titles.iter().position(|it| it.eq_ignore_ascii_case(sorted_by)) {
        rows.sort_by_cached_key(|it| sort_key(&it.cells[index]));
        if is_descending {
            rows.reverse();
        }
    }
    let groups = grouping.divide(rows, |it| it.object);
    let tile = |(selector, rows): &(String, Vec<Row<'_>>)| Tile {
        link: link(
            group_title(selector),
            location.with(
                "q",
                &match filter
                    .selector
                    .as_ref()
                    .filter(|_| filter.text.contains(['=', '!', '(']))
                {
                    Some(_) if !filter.text.contains(selector) => format!("{},{selector}", filter.text),
                    Some(_) => filter.text.to_owned(),
                    None => selector.clone(),
                },
            ),
        ),
        status: tally(&Vec::from_iter(rows.iter().map(|it| it.health))),
    };
    blocks.extend(
        (2..=MAX_GROUPS)
            .contains(&groups.len())
            .then(|| Block::Tiles(groups.iter().map(tile).collect())),
    );
    let all = Vec::from_iter(
        groups
            .iter()
            .flat_map(|(selector, rows)| rows.iter().map(move |it| (selector, it))),
    );
    let (shown, pager) = location.paginate(noun, &all, ROWS);
    let mut table = Vec::new();
    for group in shown.chunk_by(|a, b| a.0 == b.0) {
        table.extend((!group[0].0.is_empty()).then(|| vec![group_title(group[0].0).into()]));
        table.extend(group.iter().map(|(_, row)| row.cells.clone()));
    }
    let column = |title: &&'static str| {
        let is_sorted = title.eq_ignore_ascii_case(sorted_by);
        let sign = if is_sorted && !is_descending { "-" } else { "" };
        Column {
            title: (*title).to_owned(),
            href: location.with("sort", &format!("{sign}{}", title.to_lowercase())),
            order: match (is_sorted, is_descending) {
                (false, _) => "none",
                (true, false) => "ascending",
                (true, true) => "descending",
            },
        }
    };
    blocks.push(Block::Table(titles.iter().map(column).collect(), table));
    blocks.extend(pager);
    blocks
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sorts_filters_and_groups() {
        let objects = [
            ("e-10", Some("prod")),
            ("e-9", Some("prod")),
            ("e-2", None),
            ("x", Some("dev")),
        ]
        .map(|(name, env)| json!({"metadata": {"name": name, "labels": env.map(|it| json!({"env": it}))}}));
        for (query, expected) in [
            ("", "x e-10 e-9 e-2"),
            ("sort=name", "e-2 e-9 e-10 x"),
            ("sort=-name&q=e-", "e-10 e-9 e-2"),
            ("sort=name&q=env%3Dprod", "e-9 e-10"),
            (
                "sort=name&group=env",
                "env=dev x env=prod e-9 e-10 without env e-2",
            ),
            ("sort=nothing&q=!env", "e-2"),
        ] {
            let row = |object| {
                let health = Health::Error.ok_or(meta::name(object) != "x");
                Row {
                    object,
                    health,
                    cells: vec![meta::name(object).into(), health.status("").into()],
                }
            };
            let location = Location::from_uri(&format!("/?{query}").parse().unwrap());
            let Some(Block::Table(_, rows)) = blocks(
                "rows",
                &["Name", "Status"],
                objects.iter().map(row).collect(),
                &location,
            )
            .pop() else {
                panic!("no table for {query}");
            };
            let names = rows.iter().map(|it| {
                if let Cell::Text(name) = &it[0] {
                    &**name
                } else {
                    ""
                }
            });
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{query}");
        }
    }
}
