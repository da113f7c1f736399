//! Generates or edits a directory's kustomization as Flux does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use adoption::{Describe as _, Finding};
use machinery::json::{entries, items, strings, text};
use serde_json::{Value, json};

use crate::build::files::Files;
use crate::build::kustomize::{self, Stage};
use crate::build::{Findings, MAX_BYTES, parse, too_large};

pub(super) enum Prepared {
    /// Objects that kustomize would not change, their files, and the warnings about those.
    Plain(Vec<Value>, BTreeSet<PathBuf>, BTreeSet<String>),
    Staged(Box<Stage>),
}

/// Returns the manifests and kustomizations below a directory.
fn resources(repo: &Files, directory: &Path) -> Result<BTreeSet<PathBuf>, Finding> {
    let nested = std::cell::RefCell::new(BTreeSet::new());
    let files = repo.walk(directory, |it| {
        !(repo.is_dir(it) && kustomize::find(repo, it).is_some() && nested.borrow_mut().insert(it.to_owned()))
    })?;
    let mut found = nested.take();
    for file in files {
        // This fails for a submodule that may not be fetched.
        found.extend(
            Some(repo.resolve(&file)?)
                .filter(|it| it.extension().is_some_and(|it| it == "yaml" || it == "yml")),
        );
    }
    Ok(found)
}

/// Returns whether kustomize may read a file differently than kubectl. It takes `yes` for text, completes dates, makes
/// annotations text, and acts on some.
fn needs_kustomize(bytes: &[u8], objects: &[Value]) -> bool {
    let content = machinery::encoding::decode_lossy(bytes);
    let lines = content
        .lines()
        .filter_map(|it| it.split(" #").next())
        .filter(|it| !it.starts_with('#'));
    let mut scalars = lines
        .flat_map(|it| it.split([':', ',', '[', ']', '{', '}']))
        .map(|it| it.trim().trim_start_matches("- "));
    let is_date = |it: &str| {
        it.split_once('-')
            .is_some_and(|it| it.0.len() == 4 && it.0.parse::<u16>().is_ok())
    };
    let mut annotations = objects
        .iter()
        .flat_map(|it| entries(&it["metadata"]["annotations"]));
    scalars.any(|scalar| {
        is_date(scalar)
            || ["y", "n", "yes", "no", "on", "off"]
                .iter()
                .any(|it| scalar.eq_ignore_ascii_case(it))
    }) || annotations.any(|(key, value)| !value.is_string() || key.contains("config.k"))
}

/// Returns the objects of files, unless it takes kustomize to read them.
fn read_plain(repo: &Files, files: &BTreeSet<PathBuf>) -> Result<Option<Vec<Value>>, Findings> {
    let (mut objects, mut problems, mut size) = (Vec::new(), Findings::default(), 0);
    for file in files {
        let bytes = repo.read(file)?;
        size += bytes.len();
        if size > MAX_BYTES {
            return Err(too_large(file).into());
        } else if let Some(parsed) = problems.record(parse(&file.to_string_lossy(), &bytes).permanent()) {
            if needs_kustomize(&bytes, &parsed) {
                return Ok(None);
            }
            objects.extend(parsed);
        }
    }
    problems.finish().map(|()| Some(objects))
}

/// Leaves a field of the wrong type for kustomize to refuse.
fn append(list: &mut Value, item: Value) {
    if let Value::Array(all) = list {
        all.push(item);
    } else if list.is_null() {
        *list = json!([item]);
    }
}

fn set_image(images: &mut Value, image: &Value) {
    let Some(Value::Object(known)) = images
        .as_array_mut()
        .and_then(|all| all.iter_mut().find(|it| it["name"] == image["name"]))
    else {
        return append(images, image.clone());
    };
    for fields in [&["newName"][..], &["newTag", "digest"]] {
        if fields.iter().any(|it| !text(&image[it]).is_empty()) {
            known.extend(
                fields
                    .iter()
                    .map(|it| ((*it).to_owned(), text(&image[it]).into())),
            );
        }
    }
}

/// `settings` has fields of a Kustomization's `spec`.
pub(super) fn prepare(repo: &Files, directory: &Path, settings: &Value) -> Result<Prepared, Findings> {
    let mut document = if let Some(file) = kustomize::find(repo, directory) {
        let documents = application::documents(&repo.read(&file)?, &mut |_| {})
            .in_file(file.display())
            .permanent()?;
        let mut written = documents.into_iter().next().unwrap_or(json!({}));
        if !written.is_object() {
            return Err("it is not a kustomization".in_file(file.display()).into());
        } else if written["resources"][0].is_null() {
            // Flux does this so that an empty file is valid. It also marks what the file generates.
            written["buildMetadata"] = json!(["originAnnotations"]);
        }
        written
    } else {
        repo.list(directory)?;
        let files = resources(repo, directory)?;
        let is_plain =
            entries(settings).next().is_none() || files.is_empty() && settings["components"].is_null();
        if is_plain
            && !files.iter().any(|it| repo.is_dir(it))
            && let Some(objects) = read_plain(repo, &files)?
        {
            return Ok(Prepared::Plain(objects, files, BTreeSet::new()));
        }
        json!({"resources": Vec::from_iter(files.iter().flat_map(|it| it.strip_prefix(directory)).map(|it| format!("./{}", it.display())))})
    };
    for (field, value) in entries(settings) {
        match &**field {
            "targetNamespace" => document["namespace"] = value.clone(),
            "patches" => items(value).for_each(|it| {
                append(
                    &mut document[field],
                    json!({"patch": it["patch"], "target": it["target"]}),
                )
            }),
            "images" => items(value).for_each(|it| set_image(&mut document[field], it)),
            "components" | "ignoreMissingComponents" => {}
            _ => document[field] = value.clone(),
        }
    }
    for component in strings(&settings["components"]) {
        match repo.existing(&directory.join(component)) {
            Ok(_) => append(&mut document["components"], format!("./{component}").into()),
            Err(_) if settings["ignoreMissingComponents"] == true => {}
            Err(error) => return Err(error.at("spec.components").into()),
        }
    }
    let stage = Stage::collect_as(repo, directory, Some(document))?;
    if stage.has_charts {
        return Err("Flux does not build helmCharts"
            .remedy("use a HelmRelease")
            .in_file(directory.display())
            .into());
    }
    Ok(Prepared::Staged(stage.into()))
}
