//! Reads the files of a directory as they are.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use adoption::{Built, Describe as _, Finding};
use serde_json::Value;

use super::kustomization::Prepared;
use crate::build::files::Files;
use crate::build::{Findings, MAX_BYTES, parse_leniently, too_large};

/// Argo CD skips a file that has this comment.
const SKIP: &str = "+argocd:skip-file-rendering";

pub(super) fn names(repo: &Files, directory: &Path, is_recursive: bool) -> Result<Built, Finding> {
    repo.list(directory)?;
    let files = repo.walk(directory, |it| is_recursive || !repo.is_dir(it))?;
    let names = files
        .iter()
        .flat_map(|it| it.strip_prefix(directory))
        .map(Path::to_string_lossy);
    Ok(Built {
        objects: vec![Value::from_iter(names).into()],
        ..Built::default()
    })
}

pub(super) fn texts(repo: &Files, directory: &Path, names: &[String]) -> Result<Built, Finding> {
    let (mut built, mut texts, mut size) = (Built::default(), Vec::new(), 0);
    for file in names.iter().map(|it| directory.join(it)) {
        if !repo.is_file(&file) {
            texts.push(repo.is_dir(&file).then(String::new));
            continue;
        }
        let text = machinery::encoding::decode(&repo.read(&file)?)
            .map_err(|it| it.to_string())
            .in_file(file.display())?;
        size += text.len();
        if size > MAX_BYTES {
            return Err(too_large(&file));
        }
        texts.push(Some(text.to_string()));
        built.files.insert(file);
    }
    built.objects.push(Value::from(texts).into());
    Ok(built)
}

/// A file that does not parse is skipped unless it looks like a manifest, because values files may lie beside those.
pub(super) fn manifests(repo: &Files, directory: &Path, names: &[String]) -> Result<Prepared, Findings> {
    let (read, mut objects, mut problems) = (texts(repo, directory, names)?, Vec::new(), Findings::default());
    let warnings = RefCell::new(BTreeSet::new());
    for (name, text) in names
        .iter()
        .zip(machinery::json::items(&read.objects[0]).map(machinery::json::text))
    {
        let parsed = parse_leniently(&directory.join(name).to_string_lossy(), text.as_bytes(), &|it| {
            warnings.borrow_mut().insert(it.to_owned());
        });
        if !text.contains(SKIP)
            && (parsed.is_ok()
                || ["apiVersion", "kind", "metadata"]
                    .iter()
                    .filter(|it| text.contains(&format!("{it}:")) || text.contains(&format!("{it}\":")))
                    .count()
                    > 1)
        {
            objects.extend(problems.record(parsed).into_iter().flatten());
        }
    }
    problems
        .finish()
        .map(|()| Prepared::Plain(objects, read.files, warnings.take()))
}
