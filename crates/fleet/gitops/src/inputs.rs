//! Finds the manifests, kustomizations and charts below a directory of a checkout.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use distribution::cluster_path::ClusterPath;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::checkout::resolve;
use crate::kustomization;
use crate::pack::CHART_FILE;
use crate::render::{is_manifest, read};

const IGNORE_FILE: &str = ".sourceignore";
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
}

/// Returns a directory's [`SETTINGS_FILE`] in all its spellings, such as `.Tombolo.yml`.
pub(crate) fn settings_files(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let is_settings = |file: &PathBuf| {
        let stem = file.file_stem().unwrap_or_default().to_string_lossy();
        is_manifest(file) && stem.trim_start_matches('.').eq_ignore_ascii_case("tombolo")
    };
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    BTreeSet::from_iter(entries.map(|it| it.path()).filter(is_settings)).into_iter()
}

/// Reads a file in the format of `.gitignore`, if it exists.
pub(crate) fn patterns(root: &Path, file: &Path) -> Result<Option<Gitignore>, String> {
    if file.symlink_metadata().is_err() {
        return Ok(None);
    }
    let failed = |problem: String| format!("{}: {problem}", file.display());
    let mut patterns = GitignoreBuilder::new(file.parent().unwrap_or(root));
    for line in application::decode_text(&read(root, file)?)
        .map_err(failed)?
        .lines()
    {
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
/// Hidden and `uncommitted` ones are left out.
pub(crate) fn matches(
    root: &Path,
    base: &Path,
    path: &ClusterPath,
    uncommitted: &[PathBuf],
) -> Result<Vec<String>, String> {
    let mut found = vec![PathBuf::new()];
    for segment in path.segments() {
        let mut next = Vec::new();
        for parent in found {
            let Ok(directory) = resolve(root, &base.join(&parent)) else {
                continue;
            };
            if let Some(name) = segment.literal() {
                next.push(parent.join(name));
                continue;
            }
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let names = entries
                .filter(|it| !uncommitted.contains(&it.path()))
                .filter_map(|it| it.file_name().into_string().ok());
            next.extend(
                names
                    .filter(|it| !it.starts_with('.') && segment.may_match(it))
                    .map(|it| parent.join(it)),
            );
            if next.len() > MAX_MATCHES {
                return Err(format!(
                    "{}: the template matches more than {MAX_MATCHES} paths",
                    base.join(parent).display()
                ));
            }
        }
        found = next;
    }
    found.retain(|it| resolve(root, &base.join(it)).is_ok());
    found.sort();
    Ok(found.iter().map(|it| it.to_string_lossy().into_owned()).collect())
}

/// Returns whether the `.sourceignore` files above an entry exclude it. As in Git, the nearest one decides.
fn is_excluded(root: &Path, entry: &Path, files: &mut BTreeSet<PathBuf>) -> Result<bool, String> {
    for directory in entry.ancestors().skip(1).take_while(|it| it.starts_with(root)) {
        let file = directory.join(IGNORE_FILE);
        let Some(patterns) = patterns(root, &file)? else {
            continue;
        };
        files.insert(file);
        let matched = patterns.matched_path_or_any_parents(entry, entry.is_dir());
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

fn submodules(root: &Path) -> Vec<PathBuf> {
    let text =
        String::from_utf8_lossy(&read(root, &root.join(".gitmodules")).unwrap_or_default()).into_owned();
    let paths = text
        .lines()
        .filter_map(|it| it.split_once('='))
        .filter(|it| it.0.trim() == "path");
    paths.map(|it| root.join(it.1.trim().trim_matches('"'))).collect()
}

impl Inputs {
    /// Hidden entries are left out, and so are the `uncommitted` files and directories.
    pub(crate) fn find(root: &Path, directory: &Path, uncommitted: &[PathBuf]) -> Result<Self, String> {
        let (mut inputs, submodules) = (Self::default(), submodules(root));
        let (mut seen, mut pending) = (BTreeSet::new(), vec![directory.to_owned()]);
        while let Some(entry) = pending.pop() {
            if uncommitted.contains(&entry) {
                continue;
            }
            let is_excluded = is_excluded(root, &entry, &mut inputs.files)?;
            match inputs.visit(root, &entry, is_excluded, &submodules) {
                Ok(Some(chart)) if !is_excluded && inputs.is_chart(root, &entry)? => {
                    if entry == directory {
                        pending.extend(settings_files(&chart));
                        inputs.warn_of_settings(&chart);
                        inputs.own_chart = Some(chart);
                    } else {
                        inputs.charts.insert(chart);
                    }
                }
                Ok(Some(directory)) if seen.insert((directory.clone(), is_excluded)) => {
                    let failed = |error: std::io::Error| format!("{}: {error}", entry.display());
                    for child in fs::read_dir(&directory).map_err(failed)? {
                        let child = child.map_err(failed)?;
                        pending.extend(
                            (!child.file_name().as_encoded_bytes().starts_with(b".")).then(|| child.path()),
                        );
                    }
                }
                Err(error) if !is_excluded => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(inputs)
    }

    fn is_chart(&mut self, root: &Path, directory: &Path) -> Result<bool, String> {
        let file = directory.join(CHART_FILE);
        Ok(file.is_file() && !is_excluded(root, &file, &mut self.files)?)
    }

    fn warn_of_settings(&mut self, directory: &Path) {
        let settings = Some(directory.join("fleet.yaml")).filter(|it| it.exists());
        self.warnings.extend(settings.and_then(|it| foreign_file(&it)));
    }

    /// Adds an entry, or returns the directory whose entries must be visited instead.
    fn visit(
        &mut self,
        root: &Path,
        entry: &Path,
        is_excluded: bool,
        submodules: &[PathBuf],
    ) -> Result<Option<PathBuf>, String> {
        let path = resolve(root, entry)?;
        if submodules.iter().any(|it| path.starts_with(it)) {
            return Err(format!(
                "{}: submodules are not fetched; give it its own Source",
                entry.display()
            ));
        } else if !path.is_dir() {
            if let Some(warning) = foreign_file(entry) {
                self.warnings.extend((!is_excluded).then_some(warning));
                return Ok(None);
            } else if !is_manifest(entry) {
                return Ok(None);
            }
            self.files.extend([entry.to_owned(), path.clone()]);
        } else if kustomization::find(&path).is_some() {
            kustomization::check(root, &path, &mut self.files)?;
            if !is_excluded {
                self.warn_of_settings(&path);
                let unlisted = settings_files(&path)
                    .filter(|it| resolve(root, it).is_ok_and(|it| !self.files.contains(&it)));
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
