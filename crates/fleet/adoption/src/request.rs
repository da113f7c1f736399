//! The builds that a translation asks for.

use std::collections::BTreeSet;
use std::path::PathBuf;

use fleet_api::chart_archive::Archives;
use serde::Serialize;

use crate::{Fingerprint, Object};

/// All that decides a build besides the root and its commit. Equal requests are built once.
#[derive(Debug, Clone, Serialize)]
pub struct Request {
    pub artifact: Artifact,
    /// Like every path here, it is relative and has no `..`.
    pub path: String,
    pub output: Output,
}

/// What is made of a directory.
#[derive(Debug, Clone, Serialize)]
pub enum Output {
    /// Its objects, as Flux builds them. `settings` has fields of a Kustomization's `spec`.
    Kustomization {
        settings: Object,
        decryption: Option<Decryption>,
    },
    /// Its chart, with these files of the artifact in place of `values.yaml`.
    Chart {
        values_files: Vec<String>,
        ignores_missing: bool,
    },
}

/// Whose keys decrypt.
#[derive(Debug, Clone, Serialize)]
pub enum Decryption {
    Root,
    Secret(Object),
}

/// The files that a build can read.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Artifact {
    pub origin: Origin,
    /// Patterns that override those of its `.sourceignore` files.
    pub ignore: String,
    /// If there are any, each path starts with one.
    pub prefixes: Vec<String>,
    pub has_submodules: bool,
}

#[derive(Debug, Clone, Default, Serialize)]
pub enum Origin {
    /// The root's commit.
    #[default]
    Root,
    /// Another ref of the root's repository.
    RootAt(String),
    Other(Repository),
    /// A chart of a chart repository, by name.
    Chart(Repository, String),
    /// A later one overwrites an earlier one.
    Copies(Vec<Copied>),
}

/// A repository that the root's `remotes` must allow.
#[derive(Debug, Clone, Serialize)]
pub struct Repository {
    pub url: String,
    /// As a Source's `ref`, or a chart's version.
    pub reference: String,
    /// Its only credentials.
    pub secrets: Vec<Object>,
    pub insecure: bool,
}

/// A file or directory from another artifact.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Copied {
    pub artifact: Artifact,
    pub from: String,
    pub to: String,
    /// Whether it goes below `to` if either is a directory. A final slash makes `to` one.
    pub keeps_name: bool,
}

/// Resolves `.` and `..`, which stops at the root.
pub(crate) fn clean(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            _ => names.push(name),
        }
    }
    names.join("/")
}

/// The result of a [`Request`].
#[derive(Debug, Clone, Default)]
pub struct Built {
    /// For a chart, the one object `{repo, chart, version}`.
    pub objects: Vec<Object>,
    /// For each object, `FILE: line N` if it is written in a file.
    pub positions: Vec<Option<String>>,
    pub archives: Archives,
    pub warnings: Vec<String>,
    /// What it has read from the root's repository.
    pub files: BTreeSet<PathBuf>,
    /// What each remote resolved to.
    pub remotes: Vec<String>,
    /// Whether a kustomization names another repository.
    pub has_remote_base: bool,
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
