//! Decides which files of a repository are in the artifact that Flux makes of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex};

use adoption::request::Artifact;
use clock::MutexExt as _;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::files::Files;
use super::inputs::IGNORE_FILE;
use crate::remotes::Remotes;

static GIT_FILES: LazyLock<Gitignore> =
    LazyLock::new(|| compile(".git .gitattributes .gitignore .gitmodules".split(' ')));
/// Excluded only from a repository that has no pattern of its own.
static DEFAULTS: LazyLock<Gitignore> = LazyLock::new(|| {
    let all = "*.flv *.gif *.jpeg *.jpg *.png *.tar.gz *.wmv *.zip .circleci/ .drone.yml .flux.yaml .github/ .gitlab-ci.yml \
        .goreleaser.yml .sops.yaml .travis.yml appveyor.yml cloudbuild.yaml codeship-services.yml codeship-steps.yml";
    compile(all.split(' '))
});

fn compile<'a>(lines: impl IntoIterator<Item = &'a str>) -> Gitignore {
    let mut builder = GitignoreBuilder::new(".");
    for line in lines {
        let _never_matches_if_invalid = builder.add_line(None, line);
    }
    builder.build().unwrap_or_else(|_| Gitignore::empty())
}

/// Each line is compiled alone, because unlike in Git the last that matches a path or any of its parents decides.
pub(super) fn patterns(bytes: &[u8]) -> Vec<Gitignore> {
    machinery::encoding::decode_lossy(bytes)
        .lines()
        .map(|it| compile([it]))
        .filter(|it| !it.is_empty())
        .collect()
}

fn decide(patterns: &[Gitignore], path: &Path, is_dir: bool) -> Option<bool> {
    patterns
        .iter()
        .map(|it| it.matched_path_or_any_parents(path, is_dir))
        .rfind(|it| !it.is_none())
        .map(|it| it.is_ignore())
}

pub(super) struct Filter {
    /// Without this filter.
    repo: Files,
    ignore: Vec<Gitignore>,
    prefixes: Vec<String>,
    /// What fetches submodules, if the artifact has them.
    pub(super) submodules: Option<Remotes>,
    /// The patterns of each directory's `.sourceignore`.
    directories: Mutex<BTreeMap<PathBuf, Vec<Gitignore>>>,
}

impl Filter {
    pub(super) fn new(repo: &Files, artifact: &Artifact) -> Self {
        Self {
            repo: repo.clone(),
            ignore: patterns(artifact.ignore.as_bytes()),
            prefixes: artifact.prefixes.clone(),
            submodules: artifact.has_submodules.then(|| repo.remotes.clone()),
            directories: Mutex::default(),
        }
    }

    /// A directory that is excluded can still have files that are not.
    pub(super) fn excludes(&self, entry: &Path, is_dir: bool) -> bool {
        let (repo, mut directories) = (&self.repo, self.directories.locked());
        let path = entry.strip_prefix(&repo.root).unwrap_or(entry);
        let in_directory = |directory: &Path| {
            let read = || {
                patterns(
                    &repo
                        .read(&repo.root.join(directory).join(IGNORE_FILE))
                        .unwrap_or_default(),
                )
            };
            decide(
                directories.entry(directory.to_owned()).or_insert_with(read),
                path.strip_prefix(directory).ok()?,
                is_dir,
            )
        };
        let is_in = |all: &Gitignore| all.matched_path_or_any_parents(path, is_dir).is_ignore();
        let decided =
            decide(&self.ignore, path, is_dir).or_else(|| path.ancestors().skip(1).find_map(in_directory));
        decided.unwrap_or_else(|| {
            is_in(&GIT_FILES) || is_in(&DEFAULTS) && self.ignore.is_empty() && !repo.has_ignore_patterns()
        }) || !self.prefixes.is_empty()
            && !self
                .prefixes
                .iter()
                .any(|it| path.to_string_lossy().starts_with(it))
    }
}
