//! Lets a plan build only the applications that an edit can change. Pure.
//!
//! The root records on an application's Source what its build has read. A plan skips those whose files are untouched, and then
//! checks that the rest of the tree still gives each what the record says.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use adoption::{Application, Fingerprint, Lookups};
use fleet_api::feed::Feed;
use fleet_api::roots::TRANSLATION;
use fleet_api::sources::{RENDERED_DIGEST, SYNCED, Source};
use machinery::{conditions, meta};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Applications, Live};
use crate::build::inputs::IGNORE_FILE;

const ANNOTATION: &str = "apps.tombolo.io/inputs";
/// An application with a larger record has none, and is always built.
const MAX_BYTES: usize = 16 << 10;

/// What decides an application's objects.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    paths: BTreeSet<String>,
    pub(super) lookups: Lookups,
    /// Of its [contexts](Application::context) in all directories.
    digest: String,
}

/// The applications that a plan does not build.
pub(crate) type Skipped = BTreeMap<String, Record>;

fn digest(directories: &[(&str, Option<&Application>)]) -> Option<String> {
    let context = |&(directory, application): &(&str, Option<&Application>)| {
        let running =
            application.filter(|it| it.holds.is_empty() && it.suspended_by.is_none() && !it.is_excluded)?;
        Some((directory.to_owned(), running.context?))
    };
    Some(Fingerprint::of(&directories.iter().map(context).collect::<Option<Vec<_>>>()?).to_string())
}

/// Annotates the planned Source of an application with these variants.
pub(super) fn record(source: &mut Value, directories: &[(&str, Option<&Application>)]) {
    let (Some(digest), all) = (digest(directories), || directories.iter().filter_map(|it| it.1)) else {
        return;
    };
    let builds = all().flat_map(|it| &it.content.parts).flat_map(|it| &it.built);
    let lookups = BTreeSet::from_iter(all().flat_map(|it| &*it.lookups));
    let record = Record {
        paths: BTreeSet::from_iter(builds.flat_map(|it| &it.paths))
            .into_iter()
            .cloned()
            .collect(),
        lookups: lookups.into_iter().cloned().collect(),
        digest,
    };
    let text = json!(record).to_string();
    if text.len() <= MAX_BYTES {
        meta::set_annotation(source, ANNOTATION, &text);
    }
}

fn is_synced(source: &Value) -> bool {
    application::source::has_reported(source)
        && conditions::condition(source, SYNCED).is_some_and(|it| it["status"] == "True")
}

/// Returns the applications that have the root's commit, and have read none of the files that differ from it.
pub(crate) fn untouched(root: &Value, live: &BTreeMap<String, Live>, edited: &[PathBuf]) -> Skipped {
    if !is_synced(root)
        || edited
            .iter()
            .any(|it| it.ends_with(IGNORE_FILE) || it.ends_with(".gitmodules"))
    {
        return Skipped::new();
    }
    let is_edited = |path: &String| {
        edited
            .iter()
            .any(|it| it.starts_with(path) || Path::new(path).starts_with(it))
    };
    let record = |Live { source, subscription }: &Live| {
        let revision = Source::view(source).status().revision();
        let is_current = is_synced(source)
            && revision.id() == Source::view(root).status().revision().id()
            && revision.translation() == Some(TRANSLATION.into())
            && meta::annotation(subscription, RENDERED_DIGEST) == Some(revision.rendered_digest());
        let record: Record =
            serde_json::from_str(meta::annotation(source, ANNOTATION).filter(|_| is_current)?).ok()?;
        (!record.paths.iter().any(is_edited)).then_some(record)
    };
    live.iter()
        .filter_map(|(name, it)| Some((name.clone(), record(it)?)))
        .collect()
}

impl Applications {
    /// Returns whether an application is known to be unchanged, and so was not built.
    pub fn is_skipped(&self, name: &str) -> bool {
        self.expansion.skipped.contains_key(name)
    }

    /// Returns those of the skipped applications that need no build after all.
    pub(crate) fn still_skipped(&self, live: &BTreeMap<String, Live>) -> Skipped {
        let (mut skipped, mut wanted) = (self.expansion.skipped.clone(), BTreeSet::new());
        skipped.retain(|name, record| {
            self.planned.get(name).is_some_and(|planned| {
                let variants = BTreeMap::from_iter(self.variants(name));
                let own = Vec::from_iter(
                    planned
                        .directories
                        .iter()
                        .map(|it| (&**it, variants.get(&**it).copied())),
                );
                planned.problems().is_empty() && digest(&own).as_ref() == Some(&record.digest)
            })
        });
        let none = Live::default();
        for (name, planned) in self
            .planned
            .iter()
            .filter(|it| !self.is_skipped(it.0) && !it.1.is_stopped())
        {
            let Live { source, subscription } = live.get(name).unwrap_or(&none);
            let was_held = conditions::condition(source, SYNCED).is_some_and(|it| it["reason"] == "Held");
            if !planned.problems().is_empty() && !was_held {
                // What it misses may be in any of them.
                return Skipped::new();
            } else if meta::annotation(subscription, RENDERED_DIGEST) != Some(&planned.digest.to_string()) {
                let objects = self.parts(name).into_iter().flat_map(|it| &it.objects);
                wanted.extend(objects.map(|it| [meta::kind(it), meta::namespace(it), meta::name(it)]));
                let lookups = self.variants(name).flat_map(|it| &*it.1.lookups);
                wanted.extend(lookups.map(|(kind, id)| [&**kind, &id.namespace, &id.name]));
            }
        }
        // A changed application may conflict with one of their objects, or may have begun to read it.
        wanted.retain(|it| it[0] != "Namespace");
        skipped.retain(|name, _| {
            let feeds = Feed::all_from_spec(&live[name].subscription);
            !feeds
                .iter()
                .any(|it| wanted.contains(&[&*it.kind, &it.namespace, &it.name]))
        });
        skipped
    }
}
