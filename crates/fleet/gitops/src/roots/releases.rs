//! What the releases of an application take from its stored variants. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use adoption::{Finding, Object};
use application::source::Directory;
use distribution::directories::{self, Directories};
use distribution::variants::without_copies;
use fleet_api::apps::HelmChart;
use fleet_api::feed::Feed;
use fleet_api::releases::{self, Release};
use fleet_api::{chart_archive, drops};
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::applications::{Applications, Live, add_new};

const MAX_NAMED_FIELDS: usize = 6;

/// Returns the objects that a directory has, with any copies.
fn objects<'a>(stored: &'a Directories, directory: &'a str) -> impl Iterator<Item = &'a directories::Object> {
    let listings = stored
        .directories
        .iter()
        .filter(move |it| without_copies(it.0) == without_copies(directory));
    listings
        .flat_map(|it| &it.1.objects)
        .filter_map(|it| stored.objects.get(*it))
}

/// The Sources that have each HelmChart, or have dropped it and still wait. `None` stands for a drop that lists no objects.
pub(super) type Owners = BTreeMap<Option<Feed>, Vec<Arc<Value>>>;

pub(super) fn owners(live: &BTreeMap<String, Live>) -> Owners {
    let mut all = Owners::new();
    for Live { source, subscription } in live.values() {
        let dropped = drops::of(subscription).into_iter().map(|it| it.objects);
        for feeds in dropped.chain([Some(Feed::all_from_spec(subscription))]) {
            let charts = feeds.map_or(vec![None], |it| {
                it.into_iter().filter(Feed::is_chart).map(Some).collect()
            });
            for chart in charts {
                all.entry(chart).or_default().push(Arc::clone(source));
            }
        }
    }
    all
}

impl Applications {
    /// Returns the other Sources from which a release may move to an application, and whose archive it would then keep.
    pub fn givers<'a>(&'a self, name: &'a str, stored: &Directories) -> Vec<&'a Value> {
        let mut all = BTreeMap::new();
        for (directory, application) in self.variants(name) {
            let arriving = application
                .content
                .parts
                .iter()
                .flat_map(|it| &it.objects)
                .filter(|it| {
                    Release::of(it).is_some_and(|it| it.versioned_source.is_some() || it.is_stopped())
                })
                .map(|it| Feed::from_object(it))
                .filter(|feed| objects(stored, directory).all(|it| it.feed != *feed));
            let owners = arriving
                .flat_map(|it| [Some(it), None])
                .filter_map(|it| self.chart_owners.get(&it));
            all.extend(owners.flatten().map(|it| (meta::name(it), &**it)));
        }
        all.remove(name);
        all.into_values().collect()
    }
}

/// Returns the HelmChart that a directory had, from the first of `stored` with one. If none knows the directory, it may have
/// been renamed.
fn earlier<'a>(
    stored: &[&'a Directories],
    directory: &'a str,
    feed: &Feed,
) -> Option<(&'a Value, &'a Directories)> {
    let mut names = stored.iter().flat_map(|it| it.directories.keys());
    let is_known = names.any(|it| without_copies(it) == without_copies(directory));
    stored.iter().find_map(|stored| {
        let mut all = objects(stored, directory).chain(stored.objects.iter().filter(|_| !is_known));
        Some((all.find(|it| it.feed == *feed)?.content.as_ref()?, *stored))
    })
}

/// Returns a HelmChart with the archive that it had before, if its files have changed and its version has not. Flux releases
/// such an edit only with `reconcileStrategy: Revision`. A stopped release remembers its archive for the same reason.
pub(super) fn released(
    chart: &Value,
    stored: &[&Directories],
    directory: &str,
    build: &mut Directory,
) -> Option<Object> {
    let identity = |it: &Value| {
        let options = HelmChart::view(it).spec().options();
        Some((
            Release::of(it)?.versioned_source?,
            options.chart().to_owned(),
            options.version()?.to_owned(),
        ))
    };
    let (mut release, feed) = (Release::of(chart)?, Feed::from_object(chart));
    let (earlier, stored) = earlier(stored, directory, &feed)?;
    let (earlier, digest) = (identity(earlier)?, chart_archive::archive_of(earlier)?);
    let (archive, mut released) = (stored.archives.get(&digest)?, chart.clone());
    if release.is_stopped() {
        release.versioned_source = Some(earlier.0);
        meta::set_annotation(&mut released, releases::ANNOTATION, &json!(release).to_string());
        merge_patch(
            &mut released["spec"],
            &json!({"chart": earlier.1, "version": earlier.2}),
        );
    } else if identity(chart)? == earlier && chart_archive::archive_of(chart)? != digest {
        let warning = format!(
            "{feed}: its files have changed, but are not released while its version is {}; raise that, or set reconcileStrategy: Revision",
            earlier.2
        );
        add_new(&mut build.warnings, &[warning]);
    } else {
        return None;
    }
    released["spec"]["repo"] = chart_archive::repo(&digest).into();
    build.archives.insert(digest, archive.clone());
    Some(released.into())
}

/// Fails if a directory with a held release loses an object. That may have moved into the release, or be the release itself
/// under a misspelt name.
pub(super) fn check_drops<'a>(
    hold: &Finding,
    own: impl Iterator<Item = &'a Value>,
    stored: &Directories,
    directory: &str,
) -> Result<(), String> {
    let own = BTreeSet::from_iter(own.map(|it| Feed::from_object(it).identity_text()));
    let dropped = objects(stored, directory).find(|it| !own.contains(&it.feed.identity_text()));
    dropped.map_or(Ok(()), |it| {
        Err(format!(
            "{hold}; nothing is updated, because {} would be removed meanwhile",
            it.feed
        ))
    })
}

/// Names the fields in which a new translation of the same definitions differs from the stored one.
pub(crate) fn corrections(build: &Directory, stored: &Directories) -> String {
    let mut all = Vec::new();
    for (directory, members) in build
        .per_cluster
        .iter()
        .flatten()
        .filter_map(|it| Some((it.0, it.1.as_ref().ok()?)))
    {
        for chart in members
            .objects
            .iter()
            .map(|it| &build.objects[*it])
            .filter(|it| releases::is_translated(it))
        {
            let feed = Feed::from_object(chart);
            let before = objects(stored, directory)
                .find(|it| it.feed == feed)
                .and_then(|it| it.content.as_ref());
            for field in ["spec", releases::VALUES] {
                let changed =
                    machinery::patch::changed_paths(&before.unwrap_or_default()[field], &chart[field], &[]);
                add_new(
                    &mut all,
                    &Vec::from_iter(changed.iter().map(|it| format!("/{field}{it} of {feed}"))),
                );
            }
        }
    }
    match all.split_at_checked(MAX_NAMED_FIELDS) {
        _ if all.is_empty() => "its objects".to_owned(),
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        Some(_) | None => all.join(", "),
    }
}
