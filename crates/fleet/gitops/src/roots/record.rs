//! What the Source of an application records of its definitions, for the commit that removes them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use adoption::{Application, Id};
use distribution::variants::without_copies;
use fleet_api::feed::Feed;
use fleet_api::sources::Definition;

use super::Expansion;

/// Returns the entries of a list in a [`Definition`] that apply to a directory.
pub(super) fn entries<'a>(list: &'a [String], directory: &'a str) -> impl Iterator<Item = &'a str> {
    list.iter().filter_map(move |entry| match entry.split_once(':') {
        Some((name, only)) => (without_copies(only) == without_copies(directory)).then_some(name),
        None => Some(entry.as_str()),
    })
}

/// Starts an entry of [`Definition::orphaned_by`] that names an Application of Argo CD, with `*` for the cluster's name.
const APPLICATION: &str = "Application/";

/// Returns the Application in such an entry. While it exists, Argo CD deletes nothing in a cluster that it has left.
pub(super) fn application(entry: &str, cluster: &str) -> Option<(String, Id)> {
    let (namespace, name) = entry.strip_prefix(APPLICATION)?.split_once('/')?;
    Some((
        "Application".to_owned(),
        Id {
            namespace: namespace.to_owned(),
            name: name.replace('*', cluster),
        },
    ))
}

/// Returns an object's entry in [`Definition::kept`].
fn key(kind: &str, name: &str) -> String {
    format!("{kind}/{}", name.replace(':', "%3A"))
}

/// Returns the objects that entries of [`Definition::kept`] mean. One that ends in `*` was read from a file, and a build may have
/// added to its name: it means the closest matches.
pub(super) fn resolve<'a>(entries: &[&str], objects: &BTreeSet<&'a Feed>) -> BTreeSet<&'a Feed> {
    let mut all = BTreeSet::new();
    for (kind, name) in entries.iter().filter_map(|it| it.split_once('/')) {
        let name = name.replace("%3A", ":");
        let matches = objects.iter().filter(|it| {
            it.kind == kind
                && name
                    .strip_suffix('*')
                    .map_or(it.name == name, |part| it.name.contains(part))
        });
        let shortest = matches.clone().map(|it| it.name.len()).min();
        all.extend(matches.filter(|it| Some(it.name.len()) == shortest));
    }
    all
}

/// The directories that each name applies to.
type Scopes<'a> = BTreeMap<String, BTreeSet<&'a str>>;

fn to_list(scopes: Scopes<'_>, directories: usize) -> Vec<String> {
    let spell = |(name, own): (String, BTreeSet<&str>)| {
        if own.len() == directories {
            vec![name]
        } else {
            own.iter().map(|it| format!("{name}:{it}")).collect()
        }
    };
    scopes.into_iter().flat_map(spell).collect()
}

/// Updates the record from the directories of an application's clusters. One that no longer defines it, or cannot be read,
/// keeps its entries. So does a kept object that is gone, until its removal `is_settled`.
pub(super) fn update(
    root: &str,
    stored: Definition,
    directories: &[(&str, Option<&Application>)],
    is_settled: bool,
    expansion: &Expansion,
) -> Definition {
    let Some(id) = directories.iter().find_map(|it| it.1).map(Application::id) else {
        return stored;
    };
    let (mut ancestors, mut orphaned_by, mut kept) = (Vec::new(), Scopes::new(), Scopes::new());
    // Otherwise the marks reach the clusters.
    let is_held = directories.iter().filter_map(|it| it.1).any(|it| {
        let mut charts = it.content.parts.iter().skip(1).flat_map(|it| it.objects.first());
        !it.holds.is_empty() || charts.any(|it| fleet_api::releases::is_stopped(it))
    });
    for &(directory, defined) in directories {
        let earlier = defined.is_none_or(|it| !it.is_read).then_some(&stored);
        ancestors.extend(
            defined
                .iter()
                .flat_map(|it| &it.ancestors)
                .chain(earlier.iter().flat_map(|it| &it.ancestors)),
        );
        let itself = defined
            .filter(|it| it.definition["kind"] == "Application")
            .map(Application::id);
        let itself = itself.map(|it| {
            format!(
                "{APPLICATION}{}/{}",
                it.namespace,
                it.name.replace(directory, "*")
            )
        });
        let own = defined
            .iter()
            .flat_map(|it| &it.orphaned_by)
            .chain(&itself)
            .map(String::as_str);
        for name in own.chain(earlier.iter().flat_map(|it| entries(&it.orphaned_by, directory))) {
            orphaned_by.entry(name.to_owned()).or_default().insert(directory);
        }
        let mut names = BTreeSet::from_iter(
            entries(&stored.kept, directory)
                .filter(|_| !is_settled || earlier.is_some())
                .map(str::to_owned),
        );
        let guards = defined
            .filter(|_| is_held || !names.is_empty())
            .into_iter()
            .flat_map(Application::guards);
        let (marked, unmarked): (Vec<_>, Vec<_>) =
            guards.map(|it| (key(it.0, &it.1), it.2)).partition(|it| it.1);
        let written = defined.map(|it| expansion.written(it)).unwrap_or_default();
        names.extend(
            written
                .iter()
                .map(adoption::guard)
                .filter(|it| it.2)
                .map(|it| key(it.0, &it.1) + "*"),
        );
        names.retain(|name| unmarked.iter().all(|it| it.0 != name.trim_end_matches('*')));
        for name in names.into_iter().chain(marked.into_iter().map(|it| it.0)) {
            kept.entry(name).or_default().insert(directory);
        }
    }
    let mut seen = BTreeSet::new();
    Definition {
        root: root.to_owned(),
        namespace: id.namespace,
        name: id.name,
        ancestors: ancestors
            .into_iter()
            .filter(|it| seen.insert(*it))
            .cloned()
            .collect(),
        orphaned_by: to_list(orphaned_by, directories.len()),
        kept: to_list(kept, directories.len()),
    }
}
