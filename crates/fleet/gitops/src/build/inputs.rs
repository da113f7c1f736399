//! Finds the manifests, kustomizations and charts below a directory of a checkout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use adoption::{Describe as _, Finding};
use distribution::cluster_path::ClusterPath;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::Findings;
use super::files::Files;
use super::is_manifest;
use super::kustomize::{self, Stage};
use super::pack::CHART_FILE;

pub(crate) const IGNORE_FILE: &str = ".sourceignore";
/// In a chart that is a Source's directory, the file with its Overrides and Rollout.
pub(crate) const SETTINGS_FILE: &str = "tombolo.yaml";
/// The warning about such a file anywhere else.
pub(crate) const UNREAD_SETTINGS: &str = "it is not read, so its Overrides and Rollout have no effect; only a Source whose path is this chart reads it";
/// The limit on the paths that one template can name.
const MAX_MATCHES: usize = 10_000;

#[derive(Default)]
pub(crate) struct Inputs {
    /// The manifest files, and the directories with a kustomization.
    pub(crate) found: BTreeSet<PathBuf>,
    /// The directory itself, if it is a chart.
    pub(crate) own_chart: Option<PathBuf>,
    /// The charts below it.
    pub(crate) charts: BTreeSet<PathBuf>,
    /// The manifests and kustomizations that a `.sourceignore` excludes.
    pub(crate) skipped: BTreeSet<PathBuf>,
    /// All files that decide what is delivered.
    pub(crate) files: BTreeSet<PathBuf>,
    pub(crate) warnings: BTreeSet<String>,
    /// What each kustomization reads.
    pub(crate) stages: BTreeMap<PathBuf, Stage>,
    pub(crate) problems: Findings,
}

/// Returns a directory's [`SETTINGS_FILE`] in all its spellings, such as `.Tombolo.yml`.
pub(crate) fn settings_files(repo: &Files, directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let is_settings = |file: &PathBuf| {
        let stem = file.file_stem().unwrap_or_default().to_string_lossy();
        is_manifest(file) && stem.trim_start_matches('.').eq_ignore_ascii_case("tombolo")
    };
    Vec::from_iter(
        repo.list(directory)
            .into_iter()
            .flatten()
            .map(|it| directory.join(it))
            .filter(is_settings),
    )
    .into_iter()
}

/// Reads a file in the format of `.gitignore`, if it exists.
pub(crate) fn patterns(repo: &Files, directory: &Path, name: &str) -> Result<Option<Gitignore>, Finding> {
    if !repo.has(directory, name) {
        return Ok(None);
    }
    let file = &directory.join(name);
    let failed = |problem: String| problem.in_file(file.display());
    let mut patterns = GitignoreBuilder::new(directory);
    for line in machinery::encoding::decode_lossy(&repo.read(file)?).lines() {
        patterns
            .add_line(None, line)
            .map_err(|error| failed(error.to_string()))?;
    }
    patterns
        .build()
        .map(Some)
        .map_err(|error| failed(error.to_string()))
}

/// Returns the entries that a path can name for any cluster, relative to `base` and as [`ClusterPath::expand`] spells them.
/// Hidden and uncommitted ones are left out.
pub(crate) fn matches(repo: &Files, base: &Path, path: &ClusterPath) -> Result<Vec<String>, Finding> {
    let mut found = vec![PathBuf::new()];
    for segment in path.segments() {
        let mut next = Vec::new();
        for parent in found {
            let Ok(directory) = repo.resolve(&base.join(&parent)) else {
                continue;
            };
            if let Some(name) = segment.literal() {
                next.push(parent.join(name));
                continue;
            }
            let names = repo
                .list(&directory)
                .into_iter()
                .flatten()
                .filter(|it| !repo.uncommitted.contains(&directory.join(it)))
                .filter_map(|it| it.into_string().ok());
            next.extend(
                names
                    .filter(|it| !it.starts_with('.') && segment.may_match(it))
                    .map(|it| parent.join(it)),
            );
            if next.len() > MAX_MATCHES {
                return Err(format!("the template matches more than {MAX_MATCHES} paths")
                    .in_file(base.join(parent).display()));
            }
        }
        found = next;
    }
    found.retain(|it| repo.resolve(&base.join(it)).is_ok());
    found.sort();
    Ok(found.iter().map(|it| it.to_string_lossy().into_owned()).collect())
}

/// Returns whether the `.sourceignore` files above an entry exclude it. As in Git, the nearest one decides.
fn is_excluded(repo: &Files, entry: &Path, files: &mut BTreeSet<PathBuf>) -> Result<bool, Finding> {
    for directory in entry
        .ancestors()
        .skip(1)
        .take_while(|it| it.starts_with(&repo.root))
    {
        let Some(patterns) = patterns(repo, directory, IGNORE_FILE)? else {
            continue;
        };
        files.insert(directory.join(IGNORE_FILE));
        let matched = patterns.matched_path_or_any_parents(entry, repo.is_dir(entry));
        if !matched.is_none() {
            return Ok(matched.is_ignore());
        }
    }
    Ok(false)
}

/// Returns why a file of another tool is not read.
fn foreign_file(file: &Path) -> Option<String> {
    let reason = if ["fleet.yaml", "fleet.yml"].iter().any(|it| file.ends_with(it)) {
        "Rancher Fleet's settings are not read; set the Source's defaultNamespace and clusterSelector, and use Overrides"
    } else if file.extension().is_some_and(|it| it == "jsonnet") {
        "Jsonnet is not evaluated; commit its output"
    } else {
        return None;
    };
    Some(format!("{}: {reason}", file.display()))
}

impl Inputs {
    /// Hidden entries are left out, and so are the uncommitted files and directories.
    pub(crate) fn find(repo: &Files, directory: &Path) -> Result<Self, Finding> {
        let mut inputs = Self::default();
        inputs.warn_of_argo_source(repo, directory);
        let (mut seen, mut pending) = (BTreeSet::new(), vec![directory.to_owned()]);
        while let Some(entry) = pending.pop() {
            if repo.uncommitted.contains(&entry) {
                continue;
            }
            let is_excluded = is_excluded(repo, &entry, &mut inputs.files)?;
            match inputs.visit(repo, &entry, is_excluded) {
                Ok(Some(chart)) if !is_excluded && inputs.is_chart(repo, &entry)? => {
                    if entry == directory {
                        pending.extend(settings_files(repo, &chart));
                        inputs.warn_of_settings(repo, &chart);
                        inputs.own_chart = Some(chart);
                    } else {
                        inputs.charts.insert(chart);
                    }
                }
                Ok(Some(directory)) if seen.insert((directory.clone(), is_excluded)) => {
                    let names = repo
                        .list(&directory)?
                        .into_iter()
                        .filter(|it| !it.as_encoded_bytes().starts_with(b"."));
                    pending.extend(names.map(|it| directory.join(it)));
                }
                Err(error) if !is_excluded => inputs.problems.add(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(inputs)
    }

    fn is_chart(&mut self, repo: &Files, directory: &Path) -> Result<bool, Finding> {
        let file = directory.join(CHART_FILE);
        Ok(repo.is_file(&file) && !is_excluded(repo, &file, &mut self.files)?)
    }

    fn warn_of_argo_source(&mut self, repo: &Files, directory: &Path) {
        let names = repo
            .list(directory)
            .into_iter()
            .flatten()
            .filter(|it| it.as_encoded_bytes().starts_with(b".argocd-source"));
        let advice =
            "Argo CD's parameter overrides are not applied; move them into the kustomization or an Override";
        self.warnings
            .extend(names.map(|it| format!("{}: {advice}", directory.join(it).display())));
    }

    fn warn_of_settings(&mut self, repo: &Files, directory: &Path) {
        let settings = Some(directory.join("fleet.yaml")).filter(|it| repo.is_file(it));
        self.warnings.extend(settings.and_then(|it| foreign_file(&it)));
    }

    /// Adds an entry, or returns the directory whose entries must be visited instead.
    fn visit(&mut self, repo: &Files, entry: &Path, is_excluded: bool) -> Result<Option<PathBuf>, Findings> {
        let path = repo.resolve(entry)?;
        if !repo.is_dir(&path) {
            if let Some(warning) = foreign_file(entry) {
                self.warnings.extend((!is_excluded).then_some(warning));
                return Ok(None);
            } else if !is_manifest(entry) {
                return Ok(None);
            }
            self.files.extend([entry.to_owned(), path.clone()]);
        } else if kustomize::find(repo, &path).is_some() {
            let stage = Stage::collect(repo, &path)?;
            self.files.extend(stage.read.iter().cloned());
            self.warnings
                .extend(stage.warnings.iter().filter(|_| !is_excluded).cloned());
            self.stages.insert(path.clone(), stage);
            if self.stages.values().map(|it| it.bytes).sum::<usize>() > kustomize::MAX_INPUT_BYTES {
                self.stages.remove(&path);
                return Err(kustomize::too_large().in_file(path.display()).into());
            }
            if !is_excluded {
                self.warn_of_settings(repo, &path);
                let unlisted = settings_files(repo, &path)
                    .filter(|it| repo.resolve(it).is_ok_and(|it| !self.files.contains(&it)));
                let advice = "it is not read; list it in the kustomization's resources";
                self.warnings
                    .extend(unlisted.map(|it| format!("{}: {advice}", it.display())));
            }
        } else {
            return Ok(Some(path));
        }
        if is_excluded {
            &mut self.skipped
        } else {
            &mut self.found
        }
        .insert(path);
        Ok(None)
    }
}
