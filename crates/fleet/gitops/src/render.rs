//! Reads the objects of a directory in a checkout: its kustomization, or else its manifests and subdirectories.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::checkout::resolve;
use crate::{kustomization, tool};

/// The limit on the manifests of one revision.
const MAX_BYTES: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Reads a working copy as a Source reads a revision. `directory` is the repository's root, or the Source's path in it.
///
/// # Errors
/// Names the file that cannot be read.
pub async fn render_checkout(source: &Value, directory: &Path) -> Result<Vec<Value>, String> {
    let (root, path) = &checkout_root(source, directory)?;
    let mut ignored = String::new();
    if root.join(".git").exists() {
        let arguments = [
            "-c",
            "safe.directory=*",
            "-c",
            "core.fsmonitor=",
            "-C",
            &root.to_string_lossy(),
            "ls-files",
            "-oiz",
            "--directory",
            "--exclude-standard",
        ];
        ignored = tool::run(&tool::workspace()?, "git", &arguments, TIMEOUT).await?;
    }
    let ignored = ignored.split_terminator('\0').map(|it| root.join(it)).collect();
    Ok(render(root, path, ignored).await?.objects)
}

/// Returns the root of a checkout, and the Source's path in it.
pub(crate) fn checkout_root(source: &Value, directory: &Path) -> Result<(PathBuf, PathBuf), String> {
    let path: PathBuf = Path::new(fleet_api::sources::Spec::parse(source)?.path)
        .iter()
        .filter(|it| *it != ".")
        .collect();
    let directory = directory
        .canonicalize()
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    let is_root = directory.join(".git").exists() || !directory.ends_with(&path);
    let depth = if is_root { 0 } else { path.iter().count() };
    Ok((
        directory.ancestors().nth(depth).unwrap_or(&directory).to_owned(),
        path,
    ))
}

pub(crate) struct Rendered {
    pub(crate) objects: Vec<Value>,
    /// The files that were read, relative to the root.
    pub(crate) files: BTreeSet<PathBuf>,
}

/// `ignored` are the files and directories that a commit would not have.
pub(crate) async fn render(root: &Path, path: &Path, ignored: Vec<PathBuf>) -> Result<Rendered, String> {
    let root = root.canonicalize().map_err(|error| error.to_string())?;
    let rendered = render_directory(&root, root.join(path), ignored).await;
    let root = root.display().to_string();
    rendered.map_err(|error| error.replace(&format!("{root}/"), "").replace(&root, "."))
}

async fn render_directory(
    root: &Path,
    directory: PathBuf,
    ignored: Vec<PathBuf>,
) -> Result<Rendered, String> {
    let (mut objects, mut size, owned_root) = (Vec::new(), 0, root.to_owned());
    let [inputs, files] = tool::blocking(move || inputs(&owned_root, &directory, &ignored)).await?;
    for input in inputs {
        let name = input.display().to_string();
        let bytes = if input.is_dir() {
            let mut workspace = tool::workspace()?;
            workspace.set("GIT_ALLOW_PROTOCOL", "none");
            tool::run(&workspace, "kustomize", &["build", &name], TIMEOUT)
                .await?
                .into_bytes()
        } else {
            read(root, &input)?
        };
        size += bytes.len();
        if size > MAX_BYTES {
            return Err(too_large(&input));
        }
        objects.extend(tool::blocking(move || parse(&name, &bytes)).await?);
    }
    if objects.is_empty() {
        return Err("there are no objects; to remove the application, delete the Source".to_owned());
    }
    let files = files
        .iter()
        .filter_map(|it| Some(it.strip_prefix(root).ok()?.to_owned()))
        .collect();
    Ok(Rendered { objects, files })
}

fn parse(name: &str, bytes: &[u8]) -> Result<Vec<Value>, String> {
    // Repositories hold JSON for other tools, such as `renovate.json`.
    let is_foreign = |it: Value| it.get("kind").is_none() && !it.to_string().contains("\"apiVersion\":");
    if serde_json::from_slice(bytes).is_ok_and(is_foreign) {
        return Ok(Vec::new());
    }
    // Nobody would see a warning, such as the one for a duplicate key after a bad merge.
    let warning = std::cell::Cell::new(None);
    let objects = application::manifest::parse(name, bytes, &|it| {
        warning.set(it.split(';').next().map(str::to_owned))
    });
    warning
        .take()
        .map_or(objects.map_err(|error| error.to_string()), Err)
}

fn too_large(path: &Path) -> String {
    format!(
        "{}: the manifests are larger than {} MiB",
        path.display(),
        MAX_BYTES >> 20
    )
}

pub(crate) fn read(root: &Path, file: &Path) -> Result<Vec<u8>, String> {
    let resolved = resolve(root, file)?;
    if resolved.metadata().is_ok_and(|it| it.len() > MAX_BYTES as u64) {
        return Err(too_large(file));
    }
    fs::read(resolved).map_err(|error| format!("{}: {error}", file.display()))
}

pub(crate) fn is_manifest(file: &Path) -> bool {
    file.extension().is_some_and(|it| {
        ["yaml", "yml", "json"]
            .iter()
            .any(|known| it.eq_ignore_ascii_case(known))
    })
}

/// Returns the manifest files and the directories with a kustomization, in lexical order, and all files that those read.
/// Hidden entries are skipped.
fn inputs(root: &Path, directory: &Path, ignored: &[PathBuf]) -> Result<[BTreeSet<PathBuf>; 2], String> {
    let mut files = BTreeSet::new();
    let submodules =
        String::from_utf8_lossy(&read(root, &root.join(".gitmodules")).unwrap_or_default()).into_owned();
    let settings = submodules
        .lines()
        .filter_map(|it| it.split_once('='))
        .filter(|it| it.0.trim() == "path");
    let submodules = Vec::from_iter(settings.map(|it| root.join(it.1.trim().trim_matches('"'))));
    let (mut found, mut seen, mut pending) = (BTreeSet::new(), BTreeSet::new(), vec![directory.to_owned()]);
    while let Some(entry) = pending.pop() {
        if ignored.contains(&entry) {
            continue;
        }
        let path = resolve(root, &entry)?;
        let failed = |error: std::io::Error| format!("{}: {error}", entry.display());
        if submodules.iter().any(|it| path.starts_with(it)) {
            return Err(format!(
                "{}: submodules are not fetched; give it its own Source",
                entry.display()
            ));
        } else if !path.is_dir() {
            if is_manifest(&entry) {
                files.extend([entry.clone(), path.clone()]);
                found.insert(path);
            }
        } else if kustomization::find(&path).is_some() {
            kustomization::check(root, &path, &mut files)?;
            found.insert(path);
        } else if seen.insert(path.clone()) {
            for child in fs::read_dir(&path).map_err(failed)? {
                let child = child.map_err(failed)?;
                pending
                    .extend((!child.file_name().as_encoded_bytes().starts_with(b".")).then(|| child.path()));
            }
        }
    }
    Ok([found, files])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_is_read_whole_or_refused() {
        let kustomization = "app/kustomization.yaml";
        for (name, content, expected) in [
            (
                "app/b.YML",
                "\u{feff}apiVersion: v1\r\nkind: Secret\r\n",
                "2 objects",
            ),
            ("app/renovate.json", "{\"extends\": []}", "1 objects"),
            (
                "app/b.json",
                r#"[{"apiVersion": "v1", "kind": "Secret"}]"#,
                "app/b.json: ",
            ),
            ("app/.ci.yaml", "on: push", "1 objects"),
            ("app/loop", "-> .", "1 objects"),
            ("app/a.yaml", "# nothing", "there are no objects"),
            ("app/b.yaml", "a: 1\nb: [", "app/b.yaml: yaml: line"),
            (
                "app/b.yaml",
                "apiVersion: v1\nkind: A\nkind: B",
                "app/b.yaml: line 3",
            ),
            (
                "app/b.yaml",
                "-> ../../outside.yaml",
                "app/b.yaml: not found in the repository",
            ),
            ("app/up", "-> ../..", "app/up: not found in the repository"),
            (
                ".gitmodules",
                "[submodule \"a\"]\n\tpath = app",
                "submodules are not fetched",
            ),
            (
                kustomization,
                "-> ../../outside.yaml",
                "not found in the repository",
            ),
            (kustomization, "resources: [../..]", "not found in the repository"),
            (kustomization, "Baſes: [/]", "not found in the repository"),
            (
                kustomization,
                "resources: ['http://127.0.0.1:1/a']",
                "remote entry",
            ),
            (
                kustomization,
                "secretGenerator: [{files: ['a=http://127.0.0.1:1/a']}]",
                "remote entry",
            ),
            (
                kustomization,
                "transformers: [\"kind: PatchTransformer\\npath: http://127.0.0.1:1/a\"]",
                "remote entry",
            ),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let root = folder.path().join("root");
            fs::create_dir_all(root.join("app")).unwrap();
            for file in ["app/a.yaml", "../outside.yaml"] {
                fs::write(root.join(file), "apiVersion: v1\nkind: ConfigMap").unwrap();
            }
            match content.strip_prefix("-> ") {
                Some(target) => std::os::unix::fs::symlink(target, root.join(name)).unwrap(),
                None => fs::write(root.join(name), content).unwrap(),
            }
            let outcome = render(&root, Path::new("app"), Vec::new())
                .await
                .map_or_else(|it| it, |it| format!("{} objects", it.objects.len()));
            assert!(outcome.contains(expected), "{content}: {outcome}");
        }
    }
}
