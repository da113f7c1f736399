//! The builds that a translation asks for.

use std::collections::BTreeSet;
use std::path::PathBuf;

use fleet_api::chart_archive::Archives;
use serde::Serialize;

use crate::{Fingerprint, Object};

/// All that decides a build besides the root and its commit. Equal requests are built once.
#[derive(Debug, Clone, Serialize)]
pub struct Request {
    pub path: String,
}

/// The result of a [`Request`].
#[derive(Debug, Clone, Default)]
pub struct Built {
    /// For a chart, the one object `{repo, chart, version}`.
    pub objects: Vec<Object>,
    /// For each object that is of the other tool's kinds, `FILE: line N`.
    pub positions: Vec<Option<String>>,
    pub archives: Archives,
    pub warnings: Vec<String>,
    /// What it has read from the root's repository.
    pub files: BTreeSet<PathBuf>,
    /// What each remote resolved to.
    pub remotes: Vec<String>,
    /// See [`Self::finish`].
    pub fingerprint: Fingerprint,
}

impl Built {
    /// Computes the fingerprint.
    #[must_use]
    pub fn finish(self) -> Self {
        let files = Vec::from_iter(self.files.iter().map(|it| it.to_string_lossy()));
        Self {
            fingerprint: Fingerprint::of(&(
                &self.objects,
                &self.positions,
                &self.warnings,
                files,
                &self.remotes,
            )),
            ..self
        }
    }
}
