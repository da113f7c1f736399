//! Builds every directory that a Source's path can name, and collects the distinct objects of a build's variants.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use adoption::{Describe as _, Finding};
use application::source::{Directory, Members};
use distribution::cluster_path::ClusterPath;
use fleet_api::chart_archive::Archives;
use fleet_api::entry::Digest;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;

use super::inputs::matches;
use super::{Build, MAX_BYTES, Reader, too_large};

pub(crate) const CONCURRENT_BUILDS: usize = 4;

/// Objects, each once.
#[derive(Default)]
struct Distinct {
    objects: Vec<Value>,
    indexes: BTreeMap<Digest, usize>,
    bytes: usize,
}

impl Distinct {
    fn add(&mut self, objects: Vec<Value>) -> Vec<usize> {
        let add = |object: Value| {
            let text = machinery::json::serialize(&object);
            *self
                .indexes
                .entry(Digest::from_bytes(text.as_bytes()))
                .or_insert_with(|| {
                    self.bytes += text.len();
                    self.objects.push(object);
                    self.objects.len() - 1
                })
        };
        objects.into_iter().map(add).collect()
    }
}

/// The variants that are built so far.
#[derive(Default)]
pub(crate) struct Collector {
    objects: Distinct,
    skipped: Distinct,
    archives: Archives,
    warnings: BTreeSet<String>,
    results: BTreeMap<String, Result<Members, String>>,
}

impl Collector {
    pub(crate) fn add(
        &mut self,
        names: &[String],
        directory: Directory,
        clusters: BTreeSet<String>,
    ) -> Result<(), Finding> {
        self.archives.extend(directory.archives);
        self.warnings.extend(directory.warnings);
        let members = Members {
            objects: self.objects.add(directory.objects),
            skipped: self.skipped.add(directory.skipped),
            clusters,
            ..Members::default()
        };
        self.results
            .extend(names.iter().map(|it| (it.clone(), Ok(members.clone()))));
        if self.objects.bytes + self.skipped.bytes > MAX_BYTES {
            return Err(too_large("spec.path".as_ref()));
        }
        Ok(())
    }

    pub(crate) fn add_failure(&mut self, name: &str, error: String) {
        self.results.insert(name.to_owned(), Err(error));
    }

    pub(crate) fn finish(self) -> Directory {
        Directory {
            objects: self.objects.objects,
            skipped: self.skipped.objects,
            archives: self.archives,
            warnings: Vec::from_iter(self.warnings),
            per_cluster: Some(self.results),
            ..Directory::default()
        }
    }
}

/// A directory that was built.
pub(crate) struct Built<'a> {
    pub(crate) name: String,
    pub(crate) objects: Vec<&'a Value>,
    pub(crate) skipped: Vec<&'a Value>,
    /// The clusters that select it, or else one `None`.
    pub(crate) clusters: Vec<Option<&'a Value>>,
}

/// Returns the directories of a build, which may be only one.
pub(crate) fn directories<'a>(reader: &Reader<'a>, build: &'a Directory) -> Result<Vec<Built<'a>>, Finding> {
    let (path, mut clusters) = (
        ClusterPath::parse(reader.settings.path())?,
        BTreeMap::<_, Vec<_>>::new(),
    );
    for cluster in &reader.context.clusters {
        if let Ok(name) = path.expand(cluster) {
            clusters.entry(name).or_default().push(Some(&**cluster));
        }
    }
    let mut built = |name: String, objects, skipped| Built {
        clusters: clusters.remove(&name).unwrap_or(vec![None]),
        name,
        objects,
        skipped,
    };
    let Some(all) = &build.per_cluster else {
        return Ok(vec![built(
            path.expand(&Value::Null)?,
            Vec::from_iter(&build.objects),
            Vec::from_iter(&build.skipped),
        )]);
    };
    let pick = |all: &'a [Value], indexes: &[usize]| indexes.iter().map(|it| &all[*it]).collect();
    let valid = all.iter().filter_map(|it| Some((it.0, it.1.as_ref().ok()?)));
    Ok(valid
        .map(|(name, it)| {
            built(
                name.clone(),
                pick(&build.objects, &it.objects),
                pick(&build.skipped, &it.skipped),
            )
        })
        .collect())
}

/// A directory that cannot be built is no error here, because no cluster may select it.
pub(crate) async fn build(reader: &Reader<'_>, path: &ClusterPath, written: &str) -> Result<Build, Finding> {
    let repo = &reader.repo;
    // Several names may be links to one directory.
    let mut names: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for name in matches(repo, &repo.root, path).map_err(|it| it.rename(|it| reader.relative(it)))? {
        if let Some(directory) = repo
            .resolve(&repo.root.join(&name))
            .ok()
            .filter(|it| repo.is_dir(it))
        {
            names.entry(directory).or_default().push(name);
        }
    }
    if names.is_empty() {
        return Err("it matches no directory of the repository".in_file(written));
    }
    let (mut all, mut files) = (Collector::default(), BTreeSet::new());
    let builds = Vec::from_iter(
        names
            .iter()
            .map(|(directory, names)| reader.build(directory).map(move |it| (names, it)).boxed()),
    );
    let mut builds = futures::stream::iter(builds).buffered(CONCURRENT_BUILDS);
    let mut failed = BTreeSet::new();
    while let Some((names, built)) = builds.next().await {
        match built {
            Ok(built) => {
                files.extend(built.files);
                all.add(names, built.directory, BTreeSet::new())?;
            }
            Err(problems) => {
                if !problems.are_permanent() {
                    repo.mark_volatile();
                }
                failed.extend(names);
                names
                    .iter()
                    .for_each(|it| all.add_failure(it, problems.to_string()));
            }
        }
    }
    // The build must not be cached as a success, because a cluster may select such a directory later.
    let mut selected = reader.context.clusters.iter().flat_map(|it| path.expand(it));
    if !failed.is_empty() && !selected.any(|it| failed.contains(&it)) {
        repo.mark_volatile();
    }
    Ok(Build {
        directory: all.finish(),
        files,
        ..Build::default()
    })
}
