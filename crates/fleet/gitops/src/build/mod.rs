//! Builds the objects of a Source's directory: its kustomization or chart, or else its manifests and subdirectories. The
//! entry is [`build`].

mod charts;
pub(crate) mod files;
mod filter;
mod foreign;
pub(crate) mod inputs;
mod kustomize;
mod locations;
mod marks;
pub(crate) mod pack;
mod per_cluster;

mod read_set;
pub(crate) mod requests;
mod settings;
mod skipped;
pub(crate) mod sops;
pub(crate) mod working_copy;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use adoption::Findings;
use adoption::{Describe as _, Finding};
use application::source::Directory;
use distribution::cluster_path::ClusterPath;
use serde_json::Value;

pub use self::charts::check_charts;
use self::charts::{Charts, Located};
use self::files::Files;
pub(crate) use self::foreign::Definitions;
use self::inputs::Inputs;
use self::locations::Locations;
use self::pack::{Chart, Packed};

pub(crate) use self::read_set::ReadSet;
pub use self::settings::{Context, Settings};
use self::sops::Decryptor;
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
    pub(crate) plaintexts: sops::Plaintexts,
    repo: Files,
    locations: OnceLock<Locations>,
}

impl Build {
    /// Returns a build whose objects were made from these files of a commit.
    pub(crate) fn from_parts(directory: Directory, repo: Files, files: BTreeSet<PathBuf>) -> Self {
        Self {
            directory,
            files,
            repo,
            ..Self::default()
        }
    }

    fn locations(&self) -> &Locations {
        self.locations
            .get_or_init(|| Locations::new(&self.repo, &self.files))
    }
}

/// Builds a directory of a commit.
///
/// # Errors
/// All that is wrong with its files. A build also fails while its remotes are being downloaded.
pub async fn build(tree: &Arc<Tree>, settings: &Settings, context: &Context) -> Result<Build, Findings> {
    let repo = Files::of_commit(tree, context.remotes.own_url(), &context.remotes);
    let result = build_from(repo.clone(), settings, context).await;
    if result.as_ref().is_err_and(Findings::are_permanent)
        && let Some(read_set) = repo.read_set()
    {
        context.refused_input.get_or_init(|| read_set.into());
    }
    result
}

/// Returns the objects that are written in the files of a directory that does not build.
pub(crate) fn written_objects(repo: &Files, path: &str) -> Vec<Value> {
    let repo = repo.fork(&crate::remotes::Remotes::default());
    let directories = ClusterPath::parse(path.trim_matches('/'))
        .ok()
        .and_then(|it| inputs::matches(&repo, &repo.root, &it).ok());
    let found = directories
        .into_iter()
        .flatten()
        .flat_map(|it| Inputs::find(&repo, &repo.root.join(it)));
    let mut files = BTreeSet::from_iter(found.flat_map(|it| it.found));
    files.extend(repo.read_paths());
    let texts = files
        .iter()
        .filter(|it| is_manifest(it))
        .flat_map(|it| repo.read(&repo.root.join(it)));
    let documents = texts
        .flat_map(|it| application::documents(&it, &mut |_| {}))
        .flatten();
    documents
        .flat_map(|it| {
            it["items"]
                .as_array()
                .cloned()
                .unwrap_or_default()
                .into_iter()
                .chain([it])
        })
        .collect()
}

/// Repeats a build until it has all its remotes. The controller requeues the Source instead.
pub(crate) async fn with_downloads<F: Future>(context: &Context, build: impl Fn() -> F) -> F::Output {
    loop {
        let result = build().await;
        if !context.remotes.attempt.is_pending() {
            return result;
        }
        context.remotes.attempt.wait().await;
    }
}

async fn build_from(repo: Files, settings: &Settings, context: &Context) -> Result<Build, Findings> {
    let reader = Reader {
        repo,
        settings,
        context,
        decryptor: Decryptor::new(context),
        packed: tokio::sync::Mutex::default(),
    };
    let (repo, written) = (&reader.repo, settings.path());
    let path = ClusterPath::parse(written).at("spec.path")?;
    let build = if path.is_template() {
        per_cluster::build(&reader, &path, written).await?
    } else {
        reader.build(&repo.root.join(written)).await?
    };
    reader.check_downloaded()?;
    repo.check_complete()?;
    let directory = Box::pin(charts::finish(&reader, &path, build.directory)).await;
    Ok(Build {
        directory: directory.map_err(|it| Locations::new(repo, &build.files).locate(it))?,
        read_set: repo.read_set(),
        plaintexts: reader.decryptor.map(Decryptor::finish).unwrap_or_default(),
        repo: reader.repo,
        ..build
    })
}

/// Reads the directories of one checkout for a Source.
pub(crate) struct Reader<'a> {
    pub(crate) repo: Files,
    pub(crate) settings: &'a Settings,
    pub(crate) context: &'a Context,
    decryptor: Option<Decryptor<'a>>,
    packed: tokio::sync::Mutex<BTreeMap<Chart, Result<Packed, Findings>>>,
}

impl Reader<'_> {
    /// Packs a chart once for all directories.
    pub(crate) async fn pack(&self, chart: Chart) -> Result<Packed, Findings> {
        let mut packed = self.packed.lock().await;
        if !packed.contains_key(&chart) {
            // A Source from before `remotes` goes on pulling from any chart repository.
            let is_limited = self.settings.charts_as_objects || !self.settings.remotes.is_empty();
            packed.insert(
                chart.clone(),
                chart
                    .clone()
                    .pack_from(
                        self.repo.clone(),
                        &self.context.helm,
                        is_limited.then_some(&self.context.remotes),
                    )
                    .await,
            );
        }
        packed[&chart].clone()
    }

    /// Reads one directory. Its errors and warnings name files relative to the root.
    pub(crate) async fn build(&self, path: &Path) -> Result<Build, Findings> {
        let mut built = build_directory(self, path.components().collect())
            .await
            .edit(|it| it.rename(|it| self.relative(it)))?;
        built
            .directory
            .warnings
            .iter_mut()
            .for_each(|it| *it = self.relative(it));
        Ok(built)
    }

    /// Stops a build that is going to be repeated.
    fn check_downloaded(&self) -> Result<(), Finding> {
        if self.context.remotes.attempt.is_pending() {
            Err("its remotes are being downloaded".into())
        } else {
            Ok(())
        }
    }

    pub(crate) fn relative(&self, text: &str) -> String {
        let root = self.repo.root.display().to_string();
        text.replace(&format!("{root}/"), "").replace(&root, ".")
    }
}

/// Returns the text of a manifest, or the output of a kustomization.
async fn load(reader: &Reader<'_>, inputs: &mut Inputs, input: &Path) -> Result<Vec<u8>, Findings> {
    let Some(mut stage) = inputs.stages.remove(input) else {
        return Ok(reader.repo.read(input)?);
    };
    if let Some(decryptor) = &reader.decryptor {
        stage.decrypt(decryptor, &mut inputs.warnings).await?;
    }
    stage.build(&mut inputs.warnings).await
}

async fn build_directory(reader: &Reader<'_>, path: PathBuf) -> Result<Build, Findings> {
    let (repo, mut directory, mut size) = (&reader.repo, Directory::default(), 0);
    let shared = repo.clone();
    let (mut inputs, (has_flux, unapplied)) = tool::blocking(move || {
        Ok::<_, Finding>((Inputs::find(&shared, &path)?, shared.foreign_settings(&path)))
    })
    .await?;
    reader.check_downloaded()?;
    let (mut objects, mut invalid, mut problems) = (
        Vec::<Located>::new(),
        Vec::new(),
        std::mem::take(&mut inputs.problems),
    );
    for input in std::mem::take(&mut inputs.found) {
        let (name, Some(bytes)) = (
            input.display().to_string(),
            problems.record(load(reader, &mut inputs, &input).await),
        ) else {
            continue;
        };
        size += bytes.len();
        if size > MAX_BYTES {
            return Err(too_large(&input).into());
        }
        let is_skipped =
            !repo.is_dir(&input) && machinery::encoding::decode_lossy(&bytes).contains(ARGO_SKIP_FILE);
        if is_skipped {
            directory
                .skipped
                .extend(tool::blocking(move || Ok::<_, String>(skipped::objects(&bytes))).await?);
            continue;
        }
        match tool::blocking(move || parse(&name, &bytes)).await {
            Ok(parsed) => objects.extend(parsed.into_iter().map(|it| (it, input.clone()))),
            // A chart in a kustomization may have a random result.
            Err(error) if repo.is_dir(&input) => invalid.push((input, error)),
            Err(error) => invalid.push((input, error.permanent())),
        }
    }
    if let Some(decryptor) = &reader.decryptor {
        problems.add(decryptor.objects(&mut objects, &mut inputs.warnings).await);
    }
    if let Some(charts) = problems.record(Charts::find(reader, &mut inputs, &mut objects)) {
        // A values file is no manifest, but only the manifests say which files are.
        invalid.retain(|it| !charts.values_files.contains(&it.0));
        directory.archives = problems
            .record(charts.pack(&mut objects).await)
            .unwrap_or_default();
    }
    for (_, error) in invalid {
        problems.add(error);
    }
    directory.objects.extend(objects.into_iter().map(|it| it.0));
    for input in std::mem::take(&mut inputs.skipped) {
        let bytes = load(reader, &mut inputs, &input).await.unwrap_or_default();
        size += bytes.len();
        if size > MAX_BYTES {
            break;
        }
        directory
            .skipped
            .extend(tool::blocking(move || Ok::<_, String>(skipped::objects(&bytes))).await?);
    }
    directory
        .warnings
        .extend(inputs.warnings.into_iter().chain(unapplied));
    let directory = problems
        .record(tool::blocking(move || marks::translate(directory, has_flux)).await)
        .unwrap_or_default();
    let files = inputs
        .files
        .iter()
        .filter_map(|it| Some(it.strip_prefix(&repo.root).ok()?.to_owned()))
        .collect();
    problems
        .finish()
        .map_err(|it| Locations::new(repo, &files).locate(it))?;
    if directory.objects.is_empty() {
        let advice = directory.warnings.first().map_or(
            "if a plugin generates them, commit its output; to remove the application, delete the Source",
            |it| it,
        );
        return Err("there are no objects".remedy(advice).into());
    }
    Ok(Build {
        directory,
        files,
        ..Build::default()
    })
}

/// Refuses what causes a warning, such as a duplicate key after a bad merge.
fn parse(name: &str, bytes: &[u8]) -> Result<Vec<Value>, Finding> {
    let warning = std::cell::Cell::new(None);
    let objects = parse_leniently(name, bytes, &|it| {
        warning.set(it.split(';').next().map(Finding::from))
    });
    warning.take().map_or(objects, Err)
}

fn parse_leniently(name: &str, bytes: &[u8], warn: &dyn Fn(&str)) -> Result<Vec<Value>, Finding> {
    // Repositories hold JSON for other tools, such as `renovate.json`.
    let is_foreign = |it: Value| it.get("kind").is_none() && !it.to_string().contains("\"apiVersion\":");
    if serde_json::from_slice(bytes).is_ok_and(is_foreign) {
        return Ok(Vec::new());
    }
    // A file of such a name may also hold one of Flux's Kustomizations.
    let is_kustomization = |it: &Value| {
        it["apiVersion"]
            .as_str()
            .is_none_or(|it| it.starts_with("kustomize.config.k8s.io/"))
    };
    if let Some(remedy) = kustomize::misnamed(name.as_ref())
        && application::documents(bytes, &mut |_| {}).is_ok_and(|it| it.first().is_some_and(is_kustomization))
    {
        return Err(remedy.in_file(name));
    }
    application::manifest::parse(name, bytes, warn).map_err(|it| it.to_string().into())
}

pub(crate) fn too_large(path: &Path) -> Finding {
    format!("the manifests are larger than {} MiB", MAX_BYTES >> 20).in_file(path.display())
}

pub(crate) fn is_manifest(file: &Path) -> bool {
    file.extension().is_some_and(|it| {
        ["yaml", "yml", "json"]
            .iter()
            .any(|known| it.eq_ignore_ascii_case(known))
    })
}

#[cfg(test)]
mod tests;
