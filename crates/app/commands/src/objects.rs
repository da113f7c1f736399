//! Reads objects from files, directories and standard input.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::{Error, Hub, KubectlArgs, text};

/// Where objects come from (`-f`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// Standard input (`-`).
    Stdin,
    /// A file, or a directory whose `.yaml`, `.yml` and `.json` files are read.
    Path(PathBuf),
    /// Like `Path`, but recursive (`-R`).
    Tree(PathBuf),
    /// The output of `kubectl create` for arguments such as `deployment web --image nginx`.
    Generated {
        /// The kubectl executable.
        kubectl: String,
        args: KubectlArgs,
    },
    /// The output of `kubectl kustomize` (`-k`).
    Kustomization { kubectl: String, dir: PathBuf },
    /// Objects that were built from flags.
    Objects(Vec<Value>),
}

impl From<&str> for Source {
    fn from(text: &str) -> Self {
        if text == "-" {
            Self::Stdin
        } else {
            Self::Path(text.into())
        }
    }
}

/// Reads all objects, in order; `List` objects are flattened.
///
/// # Errors
/// [`Error::Read`] and [`Error::Parse`], naming the file.
pub fn read(sources: &[Source]) -> Result<Vec<Value>, Error> {
    read_with(sources, &|warning| {
        tracing::warn!(warning, "a file was read leniently")
    })
}

impl Hub {
    /// Reads the objects in the files that match `--selector`. Fails if there are none.
    pub(crate) fn read(&self, sources: &[Source]) -> Result<Vec<Value>, Error> {
        let mut objects = read_with(sources, &|warning| self.warn(warning))?;
        if objects.is_empty() {
            return Err(Error::Usage(
                "no objects found in the given files; subdirectories are read only with -R".into(),
            ));
        }
        objects.retain(|object| self.selector.matches_labels(&object["metadata"]["labels"]));
        if objects.is_empty() {
            let selector = self.selector.to_string();
            return Err(Error::Missing(format!(
                "no object in the given files matches {selector:?}"
            )));
        }
        Ok(objects)
    }
}

fn read_with(sources: &[Source], warn: &dyn Fn(&str)) -> Result<Vec<Value>, Error> {
    let mut objects = Vec::new();
    for source in sources {
        match source {
            Source::Generated { kubectl, args } => {
                let bytes = crate::member::generate(kubectl, args)?;
                objects.extend(parse("kubectl's output", &bytes, warn)?);
            }
            Source::Kustomization { kubectl, dir } => {
                let bytes = crate::member::kustomize(kubectl, dir)?;
                objects.extend(parse(&dir.display().to_string(), &bytes, warn)?);
            }
            Source::Objects(built) => objects.extend_from_slice(built),
            Source::Stdin => {
                let (name, mut bytes) = ("standard input", Vec::new());
                let read = std::io::stdin().read_to_end(&mut bytes);
                read.map_err(read_error(Path::new(name)))?;
                objects.extend(parse(name, &bytes, warn)?);
            }
            Source::Path(path) | Source::Tree(path) => {
                for file in files(path, source)? {
                    let bytes = std::fs::read(&file).map_err(read_error(&file))?;
                    objects.extend(parse(&file.display().to_string(), &bytes, warn)?);
                }
            }
        }
    }
    Ok(objects)
}

pub(crate) fn read_error(path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |source| Error::Read {
        path: path.to_owned(),
        source,
    }
}

/// Returns the manifest files in lexical order. As with kubectl, symbolic links to subdirectories are not followed.
fn files(path: &Path, source: &Source) -> Result<Vec<PathBuf>, Error> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).map_err(read_error(path))? {
        let file = entry.map_err(read_error(path))?.path();
        let is_manifest = file
            .extension()
            .is_some_and(|extension| extension == "yaml" || extension == "yml" || extension == "json");
        if is_manifest && file.is_file() {
            found.push(file);
        } else if matches!(source, Source::Tree(_)) && file.is_dir() && !file.is_symlink() {
            found.extend(files(&file, source)?);
        }
    }
    found.sort();
    Ok(found)
}

/// Parses the objects of a file with any number of documents.
///
/// # Errors
/// [`Error::Parse`], naming `path`.
pub fn parse(path: &str, bytes: &[u8], warn: &dyn Fn(&str)) -> Result<Vec<Value>, Error> {
    let failed = |problem: String| Error::Parse {
        path: path.to_owned(),
        problem,
    };
    let documents = text::documents(bytes, &mut |warning| warn(&format!("{path}: {warning}")));
    let is_kustomization = Path::new(path)
        .file_stem()
        .is_some_and(|stem| stem == "kustomization");
    let mut objects = Vec::new();
    for (index, document) in documents.map_err(failed)?.into_iter().enumerate() {
        if api::overrides::is_override(&document) {
            validate_override(&document, bytes, index).map_err(failed)?;
        }
        for object in items(document) {
            let api_version = object["apiVersion"].as_str();
            if api_version.map_or(is_kustomization, |it| it.starts_with("kustomize.config.k8s.io/")) {
                return Err(failed(
                    "this is a kustomization; use `tombolo apply -k DIR`, or pipe `kubectl kustomize DIR` into `-f -`"
                        .into(),
                ));
            }
            for field in ["apiVersion", "kind"] {
                if object[field].as_str().is_none_or(str::is_empty) {
                    return Err(failed(format!("document {} has no {field}", index + 1)));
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
    let position = codec::yaml::locate(&text::decode_text(file)?, document, &format!(".{field}"));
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
    fn subdirectories_are_read_only_recursively() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("b/deep")).unwrap();
        for (file, kind) in [
            ("c.yml", "C"),
            ("b/deep/x.json", "B"),
            ("a.yaml", "A"),
            ("b/notes.txt", "X"),
        ] {
            std::fs::write(
                root.path().join(file),
                format!("{{apiVersion: v1, kind: {kind}}}"),
            )
            .unwrap();
        }
        std::os::unix::fs::symlink(root.path(), root.path().join("b/loop")).unwrap();
        let kinds = |source| -> String {
            read(&[source])
                .unwrap()
                .iter()
                .map(machinery::meta::kind)
                .collect()
        };
        assert_eq!(kinds(Source::Path(root.path().into())), "AC");
        assert_eq!(kinds(Source::Tree(root.path().into())), "ABC");
    }

    #[test]
    fn names_the_file_and_the_document_without_a_kind() {
        let error = parse("web.yaml", b"apiVersion: v1\nkind: A\n---\na: 1\n", &|_| {}).expect_err("no kind");
        assert_eq!(error.to_string(), "web.yaml: document 2 has no apiVersion");
    }
}
