//! The builds that a translation asks for.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleet_api::chart_archive::Archives;
use fleet_api::roots::Location;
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
    /// One list with the relative paths of its files.
    Names { is_recursive: bool },
    /// One list with the text of each of these files. That is null if it is missing, and empty for a directory.
    Texts(Vec<String>),
    /// The objects in these files, as Argo CD reads them.
    Manifests(Vec<String>),
    /// The objects of its kustomization, or of this one in its place.
    Kustomized(Option<Object>),
    /// The objects of its chart.
    Rendered(Rendering),
}

/// The arguments of `helm template`.
#[derive(Debug, Clone, Serialize)]
pub struct Rendering {
    /// Only renderings of the same owner share what they generate.
    pub owner: String,
    pub name: String,
    pub namespace: String,
    pub values: Object,
    /// `PATH=NUMBER` for the values that must not become floats.
    pub integers: Vec<String>,
    pub skips_crds: bool,
    /// `[version, APIs]`. Without them, a chart that reads them yields only [`Built::needs_capabilities`].
    pub capabilities: Option<Object>,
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
    /// Whether it is an unfiltered checkout, which is fetched like the root's other remotes.
    pub is_whole: bool,
}

impl Artifact {
    /// Returns the directories in repositories that one of its own is made of.
    pub(crate) fn locate(&self, path: &str) -> Vec<Location> {
        let (repository, reference) = match &self.origin {
            Origin::Root => Default::default(),
            Origin::RootAt(reference) => (String::new(), reference.clone()),
            Origin::Other(it) | Origin::Chart(it, _) => (normalize(&it.url), it.reference.clone()),
            Origin::Copies(copies) => return locate_in(copies, Path::new(&clean(path))),
        };
        vec![Location {
            repository,
            reference,
            path: clean(path),
        }]
    }

    /// Returns whether all its files are from the root's repository.
    pub(crate) fn is_of_root(&self) -> bool {
        match &self.origin {
            Origin::Root | Origin::RootAt(_) => true,
            Origin::Other(_) | Origin::Chart(..) => false,
            Origin::Copies(copies) => copies.iter().all(|it| it.artifact.is_of_root()),
        }
    }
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
    /// The `sourceRepos` of its AppProject. Any other URL that its files name gets none of the root's credentials.
    pub source_repos: Option<Vec<String>>,
    /// The name of that project.
    pub project: String,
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

fn locate_in(copies: &[Copied], path: &Path) -> Vec<Location> {
    let mut locations = Vec::new();
    for copy in copies.iter().rev() {
        let mut to = PathBuf::from(&copy.to);
        to.extend(Path::new(&copy.from).file_name().filter(|_| copy.keeps_name));
        if let Ok(rest) = path.strip_prefix(&to) {
            locations.extend(copy.artifact.locate(&format!("{}/{}", copy.from, rest.display())));
            break;
        } else if to.starts_with(path) {
            locations.extend(copy.artifact.locate(&copy.from));
        }
    }
    locations
}

/// Returns a URL without scheme, user, default port and `.git`.
pub fn normalize(url: &str) -> String {
    let rest = url
        .split_once("://")
        .map_or_else(|| url.replacen(':', "/", 1), |it| it.1.to_owned());
    let (host, path) = rest.split_once('/').unwrap_or((&rest, ""));
    let host = [":22", ":80", ":443"]
        .iter()
        .fold(host.rsplit('@').next().unwrap_or(host), |host, it| {
            host.trim_end_matches(it)
        });
    format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase()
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
    /// The files and directories of the root's commit in which an edit may change it, including those that are missing.
    pub paths: BTreeSet<String>,
    /// What each remote resolved to.
    pub remotes: Vec<String>,
    /// Whether a kustomization names another repository.
    pub has_remote_base: bool,
    pub needs_capabilities: bool,
    /// See [`Self::finish`].
    pub fingerprint: Fingerprint,
}

impl Built {
    /// Adds what another build has read, and its warnings.
    pub(crate) fn add_inputs(&mut self, other: &Self) {
        self.files.extend(other.files.iter().cloned());
        self.paths.extend(other.paths.iter().cloned());
        self.remotes.extend_from_slice(&other.remotes);
        self.warnings.extend_from_slice(&other.warnings);
    }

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
                &self.paths,
                &self.remotes,
                self.needs_capabilities,
            )),
            ..self
        }
    }
}

#[cfg(test)]
mod location_tests {
    use super::*;

    #[test]
    fn a_path_leads_back_through_copies() {
        let copy = |origin, from: &str, to: &str, keeps_name| {
            let artifact = Artifact {
                origin,
                ..Artifact::default()
            };
            Copied {
                artifact,
                from: from.into(),
                to: to.into(),
                keeps_name,
            }
        };
        let copies = vec![
            copy(Origin::Root, "apps", "", false),
            copy(Origin::RootAt("v1".into()), "shared/base", "vendor/", true),
        ];
        let artifact = Artifact {
            origin: Origin::Copies(copies),
            ..Artifact::default()
        };
        for (path, expected) in [
            ("./production", ":apps/production"),
            ("vendor/base/web", "v1:shared/base/web"),
            (".", "v1:shared/base :apps"),
        ] {
            let found = artifact
                .locate(path)
                .into_iter()
                .map(|it| format!("{}:{}", it.reference, it.path));
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
    }
}
