//! Draws what an application depends on, directly or not, and what depends on it directly. Pure.

use std::collections::BTreeMap;

use distribution::ordering::dependencies::direct;
use machinery::meta;
use serde_json::Value;

use super::health::Application;
use super::href;
use crate::view::{Block, Drawing, Health, Line, Section};

const MAX_DEPENDENTS: usize = 10;
/// The distance between the centres of boxes, and half a box's size.
const STEP: (i32, i32) = (190, 62);
const HALF_BOX: (i32, i32) = (66, 24);

type Key<'a> = (&'a str, &'a str);

fn key(subscription: &Value) -> Key<'_> {
    (meta::namespace(subscription), meta::name(subscription))
}

/// Gives each dependency a depth beyond that of all its dependents, except in a cycle.
fn descend<'a>(
    node: Key<'a>,
    all: &BTreeMap<Key<'a>, &'a Application<'a>>,
    path: &mut Vec<Key<'a>>,
    depths: &mut BTreeMap<Key<'a>, usize>,
) {
    if path.contains(&node) || depths.get(&node) >= Some(&path.len()) {
        return;
    }
    depths.insert(node, path.len());
    path.push(node);
    for dependency in all.get(&node).into_iter().flat_map(|it| direct(it.object)) {
        descend(dependency, all, path, depths);
    }
    path.pop();
}

pub(super) fn section<'a>(subscription: &'a Value, applications: &'a [Application<'a>]) -> Section {
    let (own, mut depths) = (key(subscription), BTreeMap::new());
    let all = BTreeMap::from_iter(applications.iter().map(|it| (key(it.object), it)));
    // The dependents have depth 0.
    descend(own, &all, &mut vec![("", "")], &mut depths);
    let dependents = all
        .iter()
        .filter(|(key, it)| !depths.contains_key(key) && direct(it.object).any(|it| it == own));
    let dependents = Vec::from_iter(dependents.map(|(key, _)| (*key, 0)));
    depths.extend(dependents.iter().take(MAX_DEPENDENTS).copied());
    if depths.len() < 2 {
        return Section::default();
    }
    let mut columns: BTreeMap<usize, Vec<Key<'_>>> = BTreeMap::new();
    depths
        .iter()
        .for_each(|(key, depth)| columns.entry(*depth).or_default().push(*key));
    let height = columns.values().map(Vec::len).max().unwrap_or(0) as i32 * STEP.1;
    let mut centres = BTreeMap::new();
    for (column, keys) in (0..).zip(columns.values().rev()) {
        let top = (height - (keys.len() as i32 - 1) * STEP.1) / 2;
        centres.extend(
            (0..)
                .zip(keys)
                .map(|(row, key)| (*key, (HALF_BOX.0 + 2 + column * STEP.0, top + row * STEP.1))),
        );
    }
    let status = |key: &Key<'_>| match all.get(key) {
        Some(it) => it
            .status
            .health
            .status(key.1)
            .note(&it.status.text)
            .link(href::application(it.object)),
        None => Health::Neutral.status(key.1).note("missing or not yours"),
    };
    let mut lines = Vec::new();
    for (key, to) in &centres {
        let dependencies = all.get(key).into_iter().flat_map(|it| direct(it.object));
        lines.extend(dependencies.filter_map(|dependency| {
            let from = centres.get(&dependency)?;
            Some(Line {
                from: (from.0 + HALF_BOX.0, from.1),
                to: (to.0 - HALF_BOX.0, to.1),
                caption_at: None,
                status: status(&dependency).note(format!("{} depends on {}", key.1, dependency.1)),
            })
        }));
    }
    let drawing = Drawing {
        label: Vec::from_iter(lines.iter().map(|it| &*it.status.note)).join("; "),
        width: (columns.len() as i32 - 1) * STEP.0 + 2 * HALF_BOX.0 + 4,
        height,
        boxes: centres.iter().map(|(key, at)| (*at, status(key))).collect(),
        lines,
    };
    let more = dependents.len().saturating_sub(MAX_DEPENDENTS);
    let more = (more > 0).then(|| Block::text(format!("{more} more applications depend on it.")));
    Section::new("Dependencies", [Block::Drawing(drawing)].into_iter().chain(more))
        .subtitled("delivered from left to right")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleet_status::overview::{self, Snapshot};
    use serde_json::json;

    use super::super::health;
    use super::*;

    #[test]
    fn draws_each_application_once_and_after_its_dependencies() {
        let subscription = |(name, depends_on): (&str, &str)| {
            let annotations = json!({fleet_api::annotations::DEPENDS_ON: depends_on});
            Arc::new(json!({"metadata": {"namespace": "n", "name": name, "annotations": annotations}}))
        };
        let graph = [
            ("app", "certs,issuer"),
            ("issuer", "certs"),
            ("certs", "gone,app"),
            ("ui", "app"),
            ("other", "certs"),
        ];
        let snapshot = Snapshot {
            subscriptions: graph.map(subscription).into(),
            ..Snapshot::default()
        };
        let report = overview::report(&snapshot);
        let section = section(
            &snapshot.subscriptions[0],
            &health::applications(&snapshot, &report),
        );
        let [Block::Drawing(drawing)] = &section.blocks[..] else {
            panic!("{section:?}");
        };
        let order = BTreeMap::from_iter(drawing.boxes.iter().map(|(at, status)| (*at, &*status.text)));
        assert_eq!(
            Vec::from_iter(order.into_values()),
            ["gone", "certs", "issuer", "app", "ui"]
        );
    }
}
