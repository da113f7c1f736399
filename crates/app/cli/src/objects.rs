//! Reads objects from files, directories and standard input.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use application::desired::{DesiredObject, resolve};
use application::manifest::parse;
use serde_json::Value;

use crate::{Error, KubectlArgs};
use fleet_client::Hub;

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

/// Reads the objects in the files that match `--selector`. Fails if there are none.
pub(crate) fn read_selected(hub: &Hub, sources: &[Source]) -> Result<Vec<Value>, Error> {
    let mut objects = read_with(sources, &|warning| hub.warn(warning))?;
    if objects.is_empty() {
        return Err(Error::Usage(
            "no objects found in the given files; subdirectories are read only with -R".into(),
        ));
    }
    objects.retain(|object| hub.selector.matches_labels(&object["metadata"]["labels"]));
    if objects.is_empty() {
        let selector = hub.selector.to_string();
        return Err(Error::Missing(format!(
            "no object in the given files matches {selector:?}"
        )));
    }
    Ok(objects)
}

/// Reads and resolves the objects in the files; see [`resolve`].
pub(crate) async fn read_desired(
    hub: &Hub,
    sources: &[Source],
) -> Result<Vec<Result<DesiredObject, application::Error>>, Error> {
    let objects = read_selected(hub, sources)?;
    Ok(resolve(&hub.discover().await?, &hub.scope, objects))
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
