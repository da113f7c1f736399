//! Parses the Kubernetes objects of a YAML or JSON file.

pub mod marks;

use std::path::Path;

use serde_json::Value;

use crate::text;

/// A file is not the YAML or JSON of Kubernetes objects.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct ParseError {
    pub path: String,
    /// What is wrong, with line and column where known.
    pub problem: String,
}

/// Parses the objects of a file with any number of documents.
///
/// # Errors
/// The first problem.
pub fn parse(path: &str, bytes: &[u8], warn: &dyn Fn(&str)) -> Result<Vec<Value>, ParseError> {
    let failed = |problem: String| ParseError {
        path: path.to_owned(),
        problem,
    };
    let documents = text::documents(bytes, &mut |warning| warn(&format!("{path}: {warning}")));
    let is_kustomization = Path::new(path)
        .file_stem()
        .is_some_and(|stem| stem == "kustomization");
    let mut objects = Vec::new();
    for (index, document) in documents.map_err(failed)?.into_iter().enumerate() {
        if fleet_api::overrides::is_override(&document) {
            validate_override(&document, bytes, index).map_err(failed)?;
        }
        for object in items(document) {
            let api_version = object["apiVersion"].as_str();
            if api_version.map_or(is_kustomization, |it| it.starts_with("kustomize.config.k8s.io/")) {
                if object["spec"].is_object() {
                    return Err(failed(format!(
                        "Kustomization {}: apiVersion {} is that of kustomize; Flux has kustomize.toolkit.fluxcd.io/v1",
                        object["metadata"]["name"], object["apiVersion"]
                    )));
                }
                return Err(failed(
                    "this is a kustomization; pass its directory with `-k` instead of `-f`, or pipe `kubectl kustomize DIR` into `-f -`"
                        .into(),
                ));
            }
            for field in ["apiVersion", "kind"] {
                if object[field].as_str().is_none_or(str::is_empty) {
                    let start = codec::yaml::locate(&machinery::encoding::decode_lossy(bytes), index, "");
                    let line = start.map(|it| format!(" (line {})", it.0)).unwrap_or_default();
                    return Err(failed(format!("document {} has no {field}{line}", index + 1)));
                }
            }
            objects.push(object);
        }
    }
    Ok(objects)
}

/// The hub refuses an invalid Override too, but it does not have the file to point into.
fn validate_override(object: &Value, file: &[u8], document: usize) -> Result<(), String> {
    let Err(problem) = distribution::overrides::scoped::validate(object) else {
        return Ok(());
    };
    let field = problem.split(": ").next().unwrap_or_default();
    // A partial object is enough to delete one.
    if field == "spec" {
        return Ok(());
    }
    let position = codec::yaml::locate(
        &machinery::encoding::decode_lossy(file),
        document,
        &format!(".{field}"),
    );
    let position = position.map_or_else(String::new, |(line, column)| {
        format!("line {line}, column {column}: ")
    });
    Err(format!(
        "{position}Override {}: {problem}",
        object["metadata"]["name"]
    ))
}

/// Returns the items of a list, or the document itself. The items of a typed list such as `RoleList` may omit their
/// type.
fn items(mut document: Value) -> Vec<Value> {
    let item_kind = document["kind"]
        .as_str()
        .and_then(|kind| kind.strip_suffix("List"));
    let (kind, list) = match (item_kind.map(ToOwned::to_owned), document.get_mut("items")) {
        (Some(kind), Some(Value::Array(list))) => (kind, std::mem::take(list)),
        (Some(_), Some(Value::Null)) => return Vec::new(),
        _ => return Vec::from_iter(Some(document).filter(|document| !document.is_null())),
    };
    let typed = |mut item: Value| {
        if let Some(item) = item.as_object_mut().filter(|_| !kind.is_empty()) {
            item.entry("kind").or_insert_with(|| kind.as_str().into());
            item.entry("apiVersion")
                .or_insert_with(|| document["apiVersion"].clone());
        }
        item
    };
    list.into_iter().map(typed).flat_map(items).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_override_is_located_in_its_file() {
        for (spec, expected) in [
            (
                "patch:\n  - {op: remove, path: /a}\n  - op: ad\n    path: /b",
                "line 12, column 5: Override \"o\": spec.patch[1]",
            ),
            ("patch: [{op: add}]", "line 10, column 11"),
            ("patch: [{op: add, path: a, value: 1}]", "must start with /"),
            ("patch: [{op: add, path: /a}]", "value is missing"),
            (
                "template: true\n  values: {a: 1, a.b: [x, '{{ if']}",
                "line 11, column 27",
            ),
        ] {
            let text = format!(
                "---\n# empty\n---\n{{apiVersion: v1, kind: Secret}}\n---\napiVersion: apps.tombolo.io/v1alpha1\nkind: Override\nmetadata: {{name: o}}\nspec:\n  {spec}\n"
            );
            for saved in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text] {
                let error = parse("o.yaml", saved.as_bytes(), &|_| {})
                    .unwrap_err()
                    .to_string();
                assert!(error.contains(expected), "{error}");
            }
        }
    }

    #[test]
    fn splits_documents_and_flattens_lists() {
        let text = "apiVersion: v1\nkind: A\n---\n---\napiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: B}\n\
            - {apiVersion: v1, kind: CList, items: [{}]}\n---\n{apiVersion: v1, kind: DList, items: null}\n\
            ---\n{apiVersion: v1, kind: AccessList}\n";
        let kinds: Vec<String> = parse("x", text.as_bytes(), &|_| {})
            .expect("it parses")
            .iter()
            .map(|object| object["kind"].as_str().unwrap_or_default().to_owned())
            .collect();
        assert_eq!(kinds, ["A", "B", "C", "AccessList"]);
    }

    #[test]
    fn names_the_file_and_the_document_without_a_kind() {
        let error = parse("web.yaml", b"apiVersion: v1\nkind: A\n---\na: 1\n", &|_| {}).expect_err("no kind");
        assert_eq!(
            error.to_string(),
            "web.yaml: document 2 has no apiVersion (line 4)"
        );
    }
}
