//! Builds the objects of a Source's directory: its kustomization or chart, or else its manifests and subdirectories. The
//! entry is [`build`].

mod charts;
mod files;
mod inputs;
mod kustomization;
mod marks;
pub(crate) mod pack;
mod per_cluster;
pub(crate) mod working_copy;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use application::source::Directory;
use distribution::cluster_path::ClusterPath;
use fleet_api::sources::Spec;
use helm::Helm;
use serde_json::Value;

use self::charts::{Charts, Located};
use self::files::Files;
pub(crate) use self::files::ReadSet;
use self::inputs::Inputs;
use self::pack::{Chart, Packed};
use crate::fetch::tree::Tree;
use crate::tool;

/// The limit on the manifests of one revision.
pub(crate) const MAX_BYTES: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Argo CD does not read a file that has this text.
const ARGO_SKIP_FILE: &str = "+argocd:skip-file-rendering";

/// What a Source's directory yields.
#[derive(Default)]
pub struct Build {
    pub directory: Directory,
    /// The files that the objects come from, relative to the root. A revision lists the commits that wrote them.
    pub(crate) files: BTreeSet<PathBuf>,
    /// `None` if the build must not be cached.
    pub(crate) read_set: Option<ReadSet>,
}

/// Builds a Source's directory in a commit.
///
/// # Errors
/// Names the file that is invalid.
pub async fn build(tree: &Arc<Tree>, source: &Value, helm: &Helm) -> Result<Build, String> {
    let repo = Files::of_commit(tree);
    let build = build_from(repo.clone(), source, helm).await?;
    Ok(Build {
        read_set: repo.read_set(),
        ..build
    })
}

async fn build_from(repo: Files, source: &Value, helm: &Helm) -> Result<Build, String> {
    let reader = Reader {
        repo,
        source,
        helm,
        packed: tokio::sync::Mutex::default(),
    };
    let written = Spec::parse(source)?.path;
    let path = ClusterPath::parse(written).map_err(|problem| format!("spec.path: {problem}"))?;
    if path.is_template() {
        per_cluster::build(&reader, &path, written).await
    } else {
        reader.build(&reader.repo.root.join(written)).await
    }
}

/// Reads the directories of one checkout for a Source.
pub(crate) struct Reader<'a> {
    pub(crate) repo: Files,
    pub(crate) source: &'a Value,
    helm: &'a Helm,
    packed: tokio::sync::Mutex<BTreeMap<Chart, Result<Packed, String>>>,
}

impl Reader<'_> {
    /// Packs a chart once for all directories.
    pub(crate) async fn pack(&self, chart: Chart) -> Result<Packed, String> {
        let mut packed = self.packed.lock().await;
        if !packed.contains_key(&chart) {
            packed.insert(
                chart.clone(),
                chart.clone().pack_from(self.repo.clone(), self.helm).await,
            );
        }
        packed[&chart].clone()
    }

    /// Reads one directory. Its errors and warnings name files relative to the root.
    pub(crate) async fn build(&self, path: &Path) -> Result<Build, String> {
        let mut built = build_directory(self, path.to_owned())
            .await
            .map_err(|it| self.relative(&it))?;
        built
            .directory
            .warnings
            .iter_mut()
            .for_each(|it| *it = self.relative(it));
        Ok(built)
    }

    pub(crate) fn relative(&self, text: &str) -> String {
        let root = self.repo.root.display().to_string();
        text.replace(&format!("{root}/"), "").replace(&root, ".")
    }
}

/// Returns the text of a manifest, or the output of a kustomization.
async fn load(repo: &Files, input: &Path) -> Result<Vec<u8>, String> {
    if !repo.is_dir(input) {
        return repo.read(input);
    }
    let repo = repo.clone();
    tool::blocking(move || repo.extract()).await?;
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

async fn build_directory(reader: &Reader<'_>, path: PathBuf) -> Result<Build, String> {
    let (repo, mut directory, mut size) = (&reader.repo, Directory::default(), 0);
    let shared = repo.clone();
    let mut inputs = tool::blocking(move || Inputs::find(&shared, &path)).await?;
    let (mut objects, mut invalid) = (Vec::<Located>::new(), Vec::new());
    for input in std::mem::take(&mut inputs.found) {
        let (name, bytes) = (input.display().to_string(), load(repo, &input).await?);
        size += bytes.len();
        if size > MAX_BYTES {
            return Err(too_large(&input));
        }
        let is_skipped = !repo.is_dir(&input)
            && application::decode_text(&bytes).is_ok_and(|it| it.contains(ARGO_SKIP_FILE));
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
        let bytes = load(repo, &input).await.unwrap_or_default();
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
        .filter_map(|it| Some(it.strip_prefix(&repo.root).ok()?.to_owned()))
        .collect();
    Ok(Build {
        directory,
        files,
        read_set: None,
    })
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

pub(crate) fn is_manifest(file: &Path) -> bool {
    file.extension().is_some_and(|it| {
        ["yaml", "yml", "json"]
            .iter()
            .any(|known| it.eq_ignore_ascii_case(known))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::working_copy::render_checkout;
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
                render_checkout(&source, root.path(), &Helm::default())
                    .await
                    .unwrap()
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
            let commit =
                files::tests::commit([("app/a.yaml", "apiVersion: v1\nkind: ConfigMap"), (name, content)]);
            for built in [
                render_checkout(&source, &root, &Helm::default()).await,
                build(&commit, &source, &Helm::default())
                    .await
                    .map(|it| it.directory),
            ] {
                let outcome = built.map_or_else(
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
}
