//! The rendered manifest that Helm stores with a revision, which lists what an uninstall deletes.

use codec::yaml::{self, Duplicates};
use machinery::meta;
use serde_json::Value;

/// The YAML document separator that Helm writes.
pub(crate) const SEPARATOR: &str = "\n---";

/// Starts the comment that holds an object which an uninstall must not delete. Helm keeps comments when it rewrites a
/// revision, unlike annotations and unknown fields.
const OMITTED: &str = "# apps.tombolo.io/omitted: ";

/// The named objects of one document.
pub(crate) fn objects(document: &str, namespace: &str) -> Vec<Value> {
    let mut objects = parse(document, namespace);
    objects.retain(|it| !meta::name(it).is_empty());
    objects
}

/// The objects of a hook. One that has only a `generateName` is named by that prefix and `xxxxx`.
pub(crate) fn hook_objects(document: &str, namespace: &str) -> Vec<Value> {
    let mut objects = parse(document, namespace);
    for object in objects.iter_mut().filter(|it| meta::name(it).is_empty()) {
        let prefix = object["metadata"]["generateName"].as_str().unwrap_or_default();
        let name = format!("{prefix:.58}xxxxx");
        meta::set_text(object, "name", &name);
    }
    objects
}

/// The objects of one document, which may be a list. Those without a namespace get the release's, whatever their scope.
fn parse(document: &str, namespace: &str) -> Vec<Value> {
    let parsed = yaml::parse_with(document, Duplicates::LastWins, &Default::default()).unwrap_or_default();
    let flattened = parsed
        .into_iter()
        .flat_map(|object| match object["items"].as_array() {
            Some(items) => items.clone(),
            None => vec![object],
        });
    let mut objects: Vec<Value> = flattened.filter(|it| it["metadata"].is_object()).collect();
    for object in objects.iter_mut().filter(|it| meta::namespace(it).is_empty()) {
        meta::set_text(object, "namespace", namespace);
    }
    objects
}

/// Finds a document that cannot be parsed, and returns the comment that names its template, if any.
pub(crate) fn unreadable(manifest: &str) -> Option<&str> {
    let mut documents = manifest.split(SEPARATOR);
    let document =
        documents.find(|it| yaml::parse_with(it, Duplicates::LastWins, &Default::default()).is_err())?;
    Some(
        document
            .lines()
            .find(|it| it.starts_with("# Source:"))
            .unwrap_or_default(),
    )
}

/// The objects of all documents.
pub fn all_objects(manifest: &str, namespace: &str) -> Vec<Value> {
    manifest
        .split(SEPARATOR)
        .flat_map(|it| objects(it, namespace))
        .collect()
}

/// The objects that [`without`] has omitted.
pub(crate) fn omitted(manifest: &str) -> Vec<Value> {
    let comments = manifest.lines().filter_map(|it| it.strip_prefix(OMITTED));
    comments
        .filter_map(|it| serde_json::from_slice(&fleet_api::secret::decode(&it.into())?).ok())
        .collect()
}

/// Undoes [`without`].
pub(crate) fn restored(manifest: &str) -> String {
    let lines = manifest.split('\n').map(|line| match omitted(line).first() {
        Some(object) => object.to_string(),
        None => line.to_owned(),
    });
    Vec::from_iter(lines).join("\n")
}

/// A manifest in which the objects that `is_kept` selects are comments. All other documents keep their text.
pub(crate) fn without(manifest: &str, namespace: &str, is_kept: impl Fn(&Value) -> bool) -> String {
    let mut documents = Vec::new();
    for document in manifest.split(SEPARATOR) {
        let objects = objects(document, namespace);
        if objects.iter().any(&is_kept) {
            documents.extend(objects.iter().map(|it| {
                if is_kept(it) {
                    format!("\n{OMITTED}{}", fleet_api::secret::encode(it.to_string()))
                } else {
                    format!("\n{it}")
                }
            }));
        } else {
            documents.push(document.to_owned());
        }
    }
    documents.join(SEPARATOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_document_that_cannot_be_parsed() {
        let manifest = "---\n# Source: a\nkind: A\n---\n# Source: empty\n";
        assert_eq!(unreadable(manifest), None);
        assert_eq!(
            unreadable(&format!("{manifest}---\n# Source: b\nkind: [B")),
            Some("# Source: b")
        );
    }

    #[test]
    fn removes_only_the_kept_objects_and_restores_them() {
        let manifest = "---\n# Source: a\nkind: A\nmetadata: {name: a}\n---\nkind: List\nitems:\n\
            - {kind: B, metadata: {name: b}}\n- {kind: C, metadata: {name: c, namespace: other}}\n---\n\
            kind: D\nmetadata: {name: d}\n";
        for (kept, expected) in [
            ("", "shop/a shop/b other/c shop/d"),
            ("a", "shop/b other/c shop/d"),
            ("b", "shop/a other/c shop/d"),
            ("abcd", ""),
        ] {
            let remaining = without(manifest, "shop", |it| kept.contains(meta::name(it)));
            assert_eq!(omitted(&remaining).len(), kept.len());
            assert_eq!(
                all_objects(&restored(&remaining), "shop"),
                all_objects(manifest, "shop")
            );
            let remaining = remaining.split(SEPARATOR).flat_map(|it| objects(it, "shop"));
            let names: Vec<_> = remaining.map(|it| meta::namespaced_name(&it)).collect();
            assert_eq!(names.join(" "), expected);
        }
    }
}
