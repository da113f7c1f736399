//! Checks that a kustomization reads nothing outside its checkout.
//!
//! kustomize confines files to the directory of their kustomization, and runs no plugins unless asked. But it follows
//! bases anywhere, and loads any path that is a URL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use machinery::json::{entries, items};
use serde_json::Value;

use crate::checkout::resolve;
use crate::render::read;

/// Returns the kustomization file of a directory.
pub(crate) fn find(directory: &Path) -> Option<PathBuf> {
    let files = ["kustomization.yaml", "kustomization.yml", "Kustomization"].map(|it| directory.join(it));
    files.into_iter().find(|it| it.symlink_metadata().is_ok())
}

/// Checks the kustomization of a canonical directory, and those that it includes. Adds the files that they name to `files`.
pub(crate) fn check(root: &Path, directory: &Path, files: &mut BTreeSet<PathBuf>) -> Result<(), String> {
    let (mut pending, mut seen) = (vec![directory.to_owned()], BTreeSet::new());
    while let Some(directory) = pending.pop() {
        let Some(file) = find(&directory).filter(|it| seen.insert(it.clone())) else {
            continue;
        };
        let failed = |problem: String| format!("{}: {problem}", file.display());
        let document = parse(&read(root, &file)?).map_err(failed)?;
        add_files(root, &directory, &document, files);
        files.extend(resolve(root, &file));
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
                        let missing = |it| failed(format!("{it}; if a plugin generates it, commit it"));
                        pending.push(resolve(root, &directory.join(entry)).map_err(missing)?);
                    }
                    "generators" | "transformers" | "validators" => {
                        let configuration = if entry.contains('\n') {
                            entry.into()
                        } else {
                            read(root, &directory.join(entry)).map_err(failed)?
                        };
                        let configuration = parse(&configuration).map_err(failed)?;
                        reject_urls("", &configuration).map_err(failed)?;
                        add_files(root, &directory, &configuration, files);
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
fn add_files(root: &Path, directory: &Path, value: &Value, files: &mut BTreeSet<PathBuf>) {
    if let Some(text) = value.as_str() {
        let path = directory.join(text.split_once('=').map_or(text, |it| it.1));
        files.extend(resolve(root, &path).ok().filter(|it| it.is_file()));
    }
    for it in items(value).chain(entries(value).map(|it| it.1)) {
        add_files(root, directory, it, files);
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
