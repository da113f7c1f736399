//! Records on the Source of a [parent](adoption::parents) what it has last applied in each directory. Pure.

use std::collections::BTreeMap;

use adoption::parents::{Applied, Record};
use adoption::{Application, Fingerprint};
use fleet_api::roots::FIRST_TRANSLATION;
use fleet_api::sources::Source;
use machinery::meta;
use serde_json::{Value, json};

use super::Live;

const APPLIED: &str = "apps.tombolo.io/applied-definitions";
/// Without a record, the children of a parent stop with it.
const MAX_BYTES: usize = 200 << 10;

type ByDirectory = BTreeMap<String, Applied>;

/// Returns `None` if it is not known, because an earlier release has created the Source or the record was too large.
fn read(source: &Value) -> Option<ByDirectory> {
    match meta::annotation(source, APPLIED) {
        Some(text) => serde_json::from_str(text).ok(),
        None => {
            (source.is_null() || meta::annotation(source, FIRST_TRANSLATION).is_some()).then(ByDirectory::new)
        }
    }
}

/// The records of a root's applications, without the empty ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Records {
    all: BTreeMap<String, Option<ByDirectory>>,
    /// Those of them that have no parent.
    tops: Vec<String>,
    /// Whether a parent of Argo CD without a record counts as synced.
    pub(crate) assumes_sync: bool,
}

impl Records {
    pub(crate) fn new(live: &BTreeMap<String, Live>) -> Self {
        let all = live.iter().map(|(name, it)| (name, read(&it.source)));
        let all = BTreeMap::from_iter(
            all.filter(|it| it.1.as_ref().is_none_or(|it| !it.is_empty()))
                .map(|it| (it.0.clone(), it.1)),
        );
        let is_top = |name: &&String| {
            Source::view(&live[*name].source)
                .spec()
                .definition()
                .ancestors()
                .is_empty()
        };
        Self {
            tops: all.keys().filter(is_top).cloned().collect(),
            all,
            assumes_sync: false,
        }
    }

    pub(super) fn top(&self, directory: &str) -> Record<'_> {
        let mut all = self.tops.iter().map(|it| self.get(it, directory));
        all.find(|it| matches!(it, Record::Applied(_)))
            .unwrap_or(Record::Never)
    }

    pub(super) fn get(&self, application: &str, directory: &str) -> Record<'_> {
        match self.all.get(application) {
            None if self.assumes_sync => Record::Assumed,
            None => Record::Never,
            Some(None) => Record::Unknown,
            Some(Some(all)) => all.get(directory).map_or(Record::Never, Record::Applied),
        }
    }
}

/// Annotates a planned Source. A parent that is synced by hand has applied its definitions once it `is_settled`. Returns whether it
/// has yet to.
pub(super) fn record(
    source: &mut Value,
    live: &Value,
    directories: &[(&str, Option<&Application>)],
    is_settled: bool,
    commit: &str,
) -> bool {
    let (earlier, mut all, mut awaits_sync) = (read(live).unwrap_or_default(), ByDirectory::new(), false);
    for &(directory, application) in directories {
        let old = earlier.get(directory);
        let defines = application
            .filter(|it| !it.is_excluded)
            .and_then(|it| it.defines)
            .filter(|it| old.is_some() || *it != Fingerprint::default());
        let new = defines
            .map(|it| it.to_string())
            .filter(|it| old.is_none_or(|old| old.fingerprint != *it));
        let waits =
            new.is_some() && !is_settled && application.is_some_and(|it| it.gate.approval == Some(true));
        awaits_sync |= waits;
        let new = new.filter(|_| !waits).map(|fingerprint| Applied {
            commit: commit.to_owned(),
            fingerprint,
        });
        all.extend(new.or(old.cloned()).map(|it| (directory.to_owned(), it)));
    }
    let text = json!(all).to_string();
    if !all.is_empty() {
        meta::set_annotation(
            source,
            APPLIED,
            if text.len() <= MAX_BYTES { &text } else { "null" },
        );
    }
    awaits_sync
}
