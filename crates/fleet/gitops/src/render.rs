//! Reads the objects of a Source's directory in a checkout: its kustomization or chart, or else its manifests and
//! subdirectories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use application::source::Directory;
use distribution::cluster_path::ClusterPath;
use fleet_api::sources::Spec;
use helm::Helm;
use serde_json::Value;

use crate::charts::{Charts, Located};
use crate::checkout::resolve;
use crate::inputs::Inputs;
use crate::pack::{Chart, Packed};
use crate::{marks, per_cluster, tool};

/// The limit on the manifests of one revision.
pub(crate) const MAX_BYTES: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Argo CD does not read a file that has this text.
const ARGO_SKIP_FILE: &str = "+argocd:skip-file-rendering";

/// Reads a working copy as a Source reads a revision. `directory` is the repository's root, or the Source's path in it.
///
/// # Errors
/// Names the file that cannot be read.
pub async fn render_checkout(source: &Value, directory: &Path, helm: &Helm) -> Result<Directory, String> {
    let root = &checkout_root(source, directory)?;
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
    Ok(render(root, source, helm, ignored).await?.directory)
}

/// Returns the root of a checkout.
pub(crate) fn checkout_root(source: &Value, directory: &Path) -> Result<PathBuf, String> {
    let written = Spec::parse(source)?.path;
    let path = PathBuf::from_iter(Path::new(written).iter().filter(|it| *it != "."));
    let directory = directory
        .canonicalize()
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    let root = if ClusterPath::parse(written)?.is_template() {
        let has_start = |it: &&Path| path.iter().next().is_some_and(|start| it.join(start).is_dir());
        directory
            .ancestors()
            .find(|it| it.join(".git").exists() || has_start(it))
    } else if directory.join(".git").exists() || !directory.ends_with(&path) {
        None
    } else {
        directory.ancestors().nth(path.iter().count())
    };
    Ok(root.unwrap_or(&directory).to_owned())
}

#[derive(Default)]
pub(crate) struct Rendered {
    pub(crate) directory: Directory,
    /// The files that were read, relative to the root.
    pub(crate) files: BTreeSet<PathBuf>,
}

/// `uncommitted` are the files and directories that a commit would not have.
pub(crate) async fn render(
    root: &Path,
    source: &Value,
    helm: &Helm,
    uncommitted: Vec<PathBuf>,
) -> Result<Rendered, String> {
    let root = root.canonicalize().map_err(|error| error.to_string())?;
    let reader = Reader {
        root,
        source,
        helm,
        uncommitted,
        packed: tokio::sync::Mutex::default(),
    };
    let written = Spec::parse(source)?.path;
    let path = ClusterPath::parse(written).map_err(|problem| format!("spec.path: {problem}"))?;
    if path.is_template() {
        per_cluster::render(&reader, &path, written).await
    } else {
        reader.render(&reader.root.join(written)).await
    }
}

/// Reads the directories of one checkout for a Source.
pub(crate) struct Reader<'a> {
    /// A canonical path.
    pub(crate) root: PathBuf,
    pub(crate) source: &'a Value,
    helm: &'a Helm,
    pub(crate) uncommitted: Vec<PathBuf>,
    packed: tokio::sync::Mutex<BTreeMap<Chart, Result<Packed, String>>>,
}

impl Reader<'_> {
    /// Packs a chart once for all directories.
    pub(crate) async fn pack(&self, chart: Chart) -> Result<Packed, String> {
        let mut packed = self.packed.lock().await;
        if !packed.contains_key(&chart) {
            packed.insert(chart.clone(), chart.clone().pack(self.helm).await);
        }
        packed[&chart].clone()
    }

    /// Reads one directory. Its errors and warnings name files relative to the root.
    pub(crate) async fn render(&self, path: &Path) -> Result<Rendered, String> {
        let mut rendered = render_directory(self, path.to_owned())
            .await
            .map_err(|it| self.relative(&it))?;
        rendered
            .directory
            .warnings
            .iter_mut()
            .for_each(|it| *it = self.relative(it));
        Ok(rendered)
    }

    pub(crate) fn relative(&self, text: &str) -> String {
        let root = self.root.display().to_string();
        text.replace(&format!("{root}/"), "").replace(&root, ".")
    }
}

/// Returns the text of a manifest, or the output of a kustomization.
async fn load(root: &Path, input: &Path) -> Result<Vec<u8>, String> {
    if !input.is_dir() {
        return read(root, input);
    }
    let mut workspace = tool::workspace()?;
    workspace.set("GIT_ALLOW_PROTOCOL", "none");
    match tool::run(
        &workspace,
        "kustomize",
        &["build", &input.display().to_string()],
        TIMEOUT,
    )
    .await
    {
        Err(error) if error.contains("is not in or below") => Err(format!(
            "{error}; a kustomization reads only files below its own directory, so give the other directory a kustomization \
             and list that, or copy the file"
        )),
        built => built.map(String::into_bytes),
    }
}

async fn render_directory(reader: &Reader<'_>, path: PathBuf) -> Result<Rendered, String> {
    let (root, mut directory, mut size) = (&reader.root, Directory::default(), 0);
    let (owned_root, uncommitted) = (root.clone(), reader.uncommitted.clone());
    let mut inputs = tool::blocking(move || Inputs::find(&owned_root, &path, &uncommitted)).await?;
    let (mut objects, mut invalid) = (Vec::<Located>::new(), Vec::new());
    for input in std::mem::take(&mut inputs.found) {
        let (name, bytes) = (input.display().to_string(), load(root, &input).await?);
        size += bytes.len();
        if size > MAX_BYTES {
            return Err(too_large(&input));
        }
        let is_skipped =
            !input.is_dir() && application::decode_text(&bytes).is_ok_and(|it| it.contains(ARGO_SKIP_FILE));
        match tool::blocking(move || parse(&name, &bytes)).await {
            parsed if is_skipped => directory.skipped.extend(parsed.unwrap_or_default()),
            Ok(parsed) => objects.extend(parsed.into_iter().map(|it| (it, input.clone()))),
            Err(error) => invalid.push((input, error)),
        }
    }
    // A values file is no manifest, but only the manifests say which files are.
    let charts = Charts::find(reader, &mut inputs, &mut objects);
    let charts = charts.map_err(|error| {
        invalid
            .first()
            .map_or(error.clone(), |it| format!("{error}; also, {}", it.1))
    })?;
    if let Some((_, error)) = invalid
        .into_iter()
        .find(|it| !charts.values_files.contains(&it.0))
    {
        return Err(error);
    }
    directory.archives = charts.pack(&mut objects).await?;
    directory.objects.extend(objects.into_iter().map(|it| it.0));
    // These need not be valid. They are read to tell an object that is skipped from one that was removed.
    for input in inputs.skipped {
        let bytes = load(root, &input).await.unwrap_or_default();
        size += bytes.len();
        if size > MAX_BYTES {
            break;
        }
        directory.skipped.extend(
            tool::blocking(move || parse("", &bytes))
                .await
                .unwrap_or_default(),
        );
    }
    directory.warnings.extend(inputs.warnings);
    let directory = tool::blocking(move || marks::translate(directory)).await?;
    if directory.objects.is_empty() {
        let advice = directory.warnings.first().map_or(
            "if a plugin generates them, commit its output; to remove the application, delete the Source",
            |it| it,
        );
        return Err(format!("there are no objects; {advice}"));
    }
    let files = inputs
        .files
        .iter()
        .filter_map(|it| Some(it.strip_prefix(root).ok()?.to_owned()))
        .collect();
    Ok(Rendered { directory, files })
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

pub(crate) fn too_large(path: &Path) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_settings_file_is_read_in_any_spelling_or_reported() {
        let chart = "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nspec: {chart: web}";
        let mut archives = BTreeSet::new();
        for name in ["tombolo.yaml", "tombolo.yml", "Tombolo.YAML", ".tombolo.yaml"] {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("web")).unwrap();
            for (file, content) in [
                ("chart.yaml", chart),
                ("web/Chart.yaml", "name: web\nversion: 1.0.0"),
                (
                    &format!("web/{name}"),
                    "apiVersion: apps.tombolo.io/v1alpha1\nkind: Rollout",
                ),
            ] {
                fs::write(root.path().join(file), content).unwrap();
            }
            let read = async |path: &str| {
                let source = serde_json::json!({"spec": {"url": "/", "path": path, "clusterSelector": {}}});
                render(root.path(), &source, &Helm::default(), Vec::new())
                    .await
                    .unwrap()
                    .directory
            };
            let own = read("web").await;
            assert_eq!((own.objects.len(), own.warnings.len()), (2, 0), "{name}");
            archives.extend(own.archives.into_keys());
            let warnings = read(".").await.warnings;
            assert!(
                warnings
                    .concat()
                    .starts_with(&format!("web/{name}: it is not read")),
                "{warnings:?}"
            );
        }
        assert_eq!(archives.len(), 1);
    }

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
            (
                "app/b.yaml",
                "# +argocd:skip-file-rendering\nreplicas: 1",
                "1 objects, 0 skipped",
            ),
            (
                "app/b.yaml",
                "# +argocd:skip-file-rendering\napiVersion: v1\nkind: Secret",
                "1 objects, 1 skipped",
            ),
            (
                "app/fleet.yaml",
                "namespace: shop",
                "app/fleet.yaml: Rancher Fleet's settings are not read",
            ),
            (
                "app/main.jsonnet",
                "{}",
                "app/main.jsonnet: Jsonnet is not evaluated",
            ),
            (".sourceignore", "\u{feff}/app/*\r\n", "there are no objects"),
            (".sourceignore", "/*\n!/app\n", "1 objects"),
            ("app/.sourceignore", "*.yaml\n!a.yaml", "1 objects"),
            ("app/a.yaml", "# nothing", "there are no objects"),
            (
                "app/Chart.yaml",
                "name: web\nversion: 1.0.0",
                "1 objects, 0 skipped []",
            ),
            (
                "app/b.yaml",
                "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nspec: {chart: ../..}",
                "not found in the repository",
            ),
            (
                "app/b.yaml",
                "apiVersion: apps.clusternet.io/v1alpha1\nkind: HelmChart\nspec: {repo: 'oci://h'}\n---\n\
                 apiVersion: apps.tombolo.io/v1alpha1\nkind: Override\nspec: {valuesFiles: ['../../{{ .cluster.name }}.yaml']}",
                "not found in the repository",
            ),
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
            let source = serde_json::json!({"spec": {"url": "/", "path": "app", "clusterSelector": {}}});
            let outcome = render(&root, &source, &Helm::default(), Vec::new())
                .await
                .map(|it| it.directory)
                .map_or_else(
                    |it| it,
                    |it| {
                        format!(
                            "{} objects, {} skipped {:?}",
                            it.objects.len(),
                            it.skipped.len(),
                            it.warnings
                        )
                    },
                );
            assert!(outcome.contains(expected), "{content}: {outcome}");
        }
    }
}
