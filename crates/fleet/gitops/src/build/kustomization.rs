//! Checks that a kustomization reads nothing outside its checkout.
//!
//! kustomize confines files to the directory of their kustomization, and runs no plugins unless asked. But it follows
//! bases anywhere, and loads any path that is a URL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use machinery::json::{entries, items};
use serde_json::Value;

use super::files::Files;

/// Returns the kustomization file of a directory.
pub(crate) fn find(repo: &Files, directory: &Path) -> Option<PathBuf> {
    let mut names = ["kustomization.yaml", "kustomization.yml", "Kustomization"].into_iter();
    Some(directory.join(names.find(|it| repo.has(directory, it))?))
}

/// Joins paths as kustomize does: `..` removes the name before it, even that of a link.
fn join(directory: &Path, entry: &str) -> PathBuf {
    let mut path = directory.to_owned();
    for part in Path::new(entry) {
        if part == ".." {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

/// Checks the kustomization of a canonical directory, and those that it includes. Adds the files that they name to `files`.
pub(crate) fn check(repo: &Files, directory: &Path, files: &mut BTreeSet<PathBuf>) -> Result<(), String> {
    let (mut pending, mut seen) = (vec![directory.to_owned()], BTreeSet::new());
    while let Some(directory) = pending.pop() {
        let Some(file) = find(repo, &directory).filter(|it| seen.insert(it.clone())) else {
            continue;
        };
        repo.include_subtree(&directory);
        let failed = |problem: String| format!("{}: {problem}", file.display());
        let document = parse(&repo.read(&file)?).map_err(failed)?;
        add_files(repo, &directory, &document, files);
        files.extend(repo.resolve(&file));
        // kustomize matches field names regardless of case.
        for (field, value) in items(&document)
            .flat_map(entries)
            .map(|(field, value)| (fold_case(field), value))
        {
            for entry in items(value).filter_map(Value::as_str) {
                match &*field {
                    "resources" | "bases" | "components" => {
                        let is_remote = entry.contains("://")
                            || entry.starts_with("github.com")
                            || entry.starts_with("git@");
                        if is_remote {
                            return Err(failed(remote_error(&field)));
                        }
                        let missing = |_| {
                            let entry = directory.join(entry);
                            failed(format!(
                                "{}: not found in the repository; if a plugin generates it, commit it",
                                entry.display()
                            ))
                        };
                        pending.push(repo.resolve(&join(&directory, entry)).map_err(missing)?);
                    }
                    "generators" | "transformers" | "validators" => {
                        let configuration = if entry.contains('\n') {
                            entry.into()
                        } else {
                            repo.read(&join(&directory, entry)).map_err(failed)?
                        };
                        let configuration = parse(&configuration).map_err(failed)?;
                        reject_urls("", &configuration).map_err(failed)?;
                        add_files(repo, &directory, &configuration, files);
                    }
                    _ => {}
                }
            }
            if field.starts_with("helmchart") {
                return Err(failed(
                    "helmCharts is not supported; add a HelmChart to the resources".to_owned(),
                ));
            }
            reject_urls(&field, value).map_err(failed)?;
        }
    }
    Ok(())
}

/// Adds the files that any string in `value` names, also as `KEY=PATH`.
fn add_files(repo: &Files, directory: &Path, value: &Value, files: &mut BTreeSet<PathBuf>) {
    if let Some(text) = value.as_str() {
        let path = join(directory, text.split_once('=').map_or(text, |it| it.1));
        files.extend(repo.resolve(&path).ok().filter(|it| repo.is_file(it)));
    }
    for it in items(value).chain(entries(value).map(|it| it.1)) {
        add_files(repo, directory, it, files);
    }
}

fn parse(bytes: &[u8]) -> Result<Value, String> {
    codec::yaml::parse(&application::decode_text(bytes)?)
        .map(Value::from)
        .map_err(|error| error.to_string())
}

fn fold_case(field: &str) -> String {
    field.to_uppercase().to_lowercase()
}

/// The URL is not quoted, because it may hold a token.
fn remote_error(field: &str) -> String {
    format!("{field} has a remote entry; copy it into the repository, for example with `kustomize localize`")
}

fn reject_urls(field: &str, value: &Value) -> Result<(), String> {
    const PATHS: [&str; 12] = [
        "path",
        "paths",
        "files",
        "env",
        "envs",
        "crds",
        "configurations",
        "patchesstrategicmerge",
        "targetfilepath",
        "generators",
        "transformers",
        "validators",
    ];
    let is_url = |text: &str| text.lines().next().is_some_and(|it| it.contains("://"));
    if PATHS.contains(&field) && value.as_str().is_some_and(is_url) {
        return Err(remote_error(field));
    }
    items(value).try_for_each(|it| reject_urls(field, it))?;
    entries(value).try_for_each(|(field, it)| reject_urls(&fold_case(field), it))
}
