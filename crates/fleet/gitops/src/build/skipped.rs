//! Identifies the objects in a file that is skipped, to tell them from those that were removed. The file need not be valid.

use machinery::meta;
use serde_json::Value;

use super::parse;

/// How many lines of a broken document are searched for its kind and name.
const MAX_HEAD_LINES: usize = 40;

/// Returns the objects of a file. Of a broken one, it returns the part that names it.
pub(super) fn objects(bytes: &[u8]) -> Vec<Value> {
    parse("", bytes).unwrap_or_else(|_| {
        let text = machinery::encoding::decode_lossy(bytes);
        let lines = Vec::from_iter(text.lines());
        lines
            .split(|it| it.starts_with("---"))
            .flat_map(salvage)
            .collect()
    })
}

fn salvage(document: &[&str]) -> Vec<Value> {
    let read = |lines: &[&str]| {
        let objects = parse("", lines.join("\n").as_bytes()).ok()?;
        objects.first().filter(|it| !meta::name(it).is_empty())?;
        Some(objects)
    };
    let head = || {
        (1..document.len().min(MAX_HEAD_LINES))
            .rev()
            .find_map(|end| read(&document[..end]))
    };
    read(document)
        .or_else(|| read(&identity(document)))
        .or_else(head)
        .unwrap_or_default()
}

/// Returns the first line of each field that identifies an object in block style.
fn identity<'a>(document: &[&'a str]) -> Vec<&'a str> {
    let first = |lines: &[&'a str], key: &str| lines.iter().copied().find(|it| it.starts_with(key));
    let metadata = document
        .iter()
        .copied()
        .skip_while(|it| !it.starts_with("metadata:"))
        .skip(1);
    let metadata = metadata.filter(|it| !it.trim_start().is_empty() && !it.trim_start().starts_with('#'));
    // A merge conflict has markers in the first column.
    let metadata = Vec::from_iter(metadata.take_while(|it| !it.starts_with(char::is_alphabetic)));
    let indent = metadata
        .iter()
        .map(|it| &it[..it.len() - it.trim_start().len()])
        .find(|it| !it.is_empty());
    let outer = ["apiVersion:", "kind:", "metadata:"].map(|key| first(document, key));
    let inner = ["name:", "namespace:"].map(|key| first(&metadata, &format!("{}{key}", indent?)));
    outer.into_iter().chain(inner).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_file_still_names_its_objects() {
        let block = "apiVersion: v1\ndata:\n  name: x\nkind: Secret\nmetadata:\n  labels:\n    name: y\n  name: a\n  namespace: shop\n";
        let flow = "{apiVersion: v1, kind: Secret, metadata: {name: a, namespace: shop}}\n";
        for broken in [
            format!("{flow}  unfinished: ["),
            format!("{block}  unfinished: ["),
            format!("{block}  name: a"),
            block.replace("name: x", "name: {{ .Values.x }}\n\tother: 'x"),
            block.replace("  labels:", "<<<<<<< HEAD\n  labels:"),
            format!("\u{feff}{block}: [").replace('\n', "\r\n"),
        ] {
            let file = format!("{broken}\n---\n{}", flow.replace("name: a", "name: b"));
            let found = objects(file.as_bytes());
            assert_eq!(
                Vec::from_iter(found.iter().map(meta::namespaced_name)),
                ["shop/a", "shop/b"],
                "{file}"
            );
        }
    }
}
