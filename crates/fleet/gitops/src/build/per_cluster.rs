//! Builds every directory that a Source's path can name, each once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use application::source::Members;
use distribution::cluster_path::ClusterPath;
use fleet_api::entry::Digest;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;

use super::inputs::matches;
use super::{Build, MAX_BYTES, Reader, too_large};

const CONCURRENT_BUILDS: usize = 4;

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

/// A directory that cannot be built is no error here, because no cluster may select it.
pub(crate) async fn build(reader: &Reader<'_>, path: &ClusterPath, written: &str) -> Result<Build, String> {
    let repo = &reader.repo;
    // Several names may be links to one directory.
    let mut names: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for name in matches(repo, &repo.root, path).map_err(|it| reader.relative(&it))? {
        if let Some(directory) = repo
            .resolve(&repo.root.join(&name))
            .ok()
            .filter(|it| repo.is_dir(it))
        {
            names.entry(directory).or_default().push(name);
        }
    }
    if names.is_empty() {
        return Err(format!("{written}: it matches no directory of the repository"));
    }
    let (mut all, mut results, mut warnings) = (Build::default(), BTreeMap::new(), BTreeSet::new());
    let (mut objects, mut skipped) = (Distinct::default(), Distinct::default());
    let builds = Vec::from_iter(
        names
            .iter()
            .map(|(directory, names)| reader.build(directory).map(move |it| (names, it)).boxed()),
    );
    let mut builds = futures::stream::iter(builds).buffered(CONCURRENT_BUILDS);
    while let Some((names, built)) = builds.next().await {
        // A failure may be transient, and a cluster may select the directory later.
        let members = built
            .inspect_err(|_| repo.mark_volatile())
            .map_err(|it| it.to_string())
            .map(|Build { directory, files, .. }| {
                all.files.extend(files);
                all.directory.archives.extend(directory.archives);
                warnings.extend(directory.warnings);
                Members {
                    objects: objects.add(directory.objects),
                    skipped: skipped.add(directory.skipped),
                }
            });
        results.extend(names.iter().map(|it| (it.clone(), members.clone())));
        if objects.bytes + skipped.bytes > MAX_BYTES {
            return Err(too_large(written.as_ref()));
        }
    }
    let directory = &mut all.directory;
    (directory.objects, directory.skipped) = (objects.objects, skipped.objects);
    (directory.per_cluster, directory.warnings) = (Some(results), Vec::from_iter(warnings));
    Ok(all)
}
