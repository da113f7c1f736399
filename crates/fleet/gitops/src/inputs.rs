//! Finds the manifests and kustomizations below a directory of a checkout.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use ignore::gitignore::GitignoreBuilder;

use crate::checkout::resolve;
use crate::kustomization;
use crate::render::{is_manifest, read};

const IGNORE_FILE: &str = ".sourceignore";

#[derive(Default)]
pub(crate) struct Inputs {
    /// The manifest files, and the directories with a kustomization.
    pub(crate) found: BTreeSet<PathBuf>,
    /// Those that a `.sourceignore` excludes.
    pub(crate) skipped: BTreeSet<PathBuf>,
    /// All files that decide what is delivered.
    pub(crate) files: BTreeSet<PathBuf>,
    pub(crate) warnings: BTreeSet<String>,
}

/// Returns whether the `.sourceignore` files above an entry exclude it. As in Git, the nearest one decides.
fn is_excluded(root: &Path, entry: &Path, files: &mut BTreeSet<PathBuf>) -> Result<bool, String> {
    for directory in entry.ancestors().skip(1).take_while(|it| it.starts_with(root)) {
        let file = directory.join(IGNORE_FILE);
        if file.symlink_metadata().is_err() {
            continue;
        }
        let failed = |problem: String| format!("{}: {problem}", file.display());
        let mut patterns = GitignoreBuilder::new(directory);
        for line in application::decode_text(&read(root, &file)?)
            .map_err(failed)?
            .lines()
        {
            patterns
                .add_line(None, line)
                .map_err(|error| failed(error.to_string()))?;
        }
        let patterns = patterns.build().map_err(|error| failed(error.to_string()))?;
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
            let settings = Some(path.join("fleet.yaml")).filter(|it| !is_excluded && it.exists());
            self.warnings.extend(settings.and_then(|it| foreign_file(&it)));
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
