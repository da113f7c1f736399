//! Translates every directory of a root, and runs the builds that this asks for.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use adoption::argocd::{self, Instance, Translation};
use adoption::flux;
use adoption::parents::Record;
use adoption::{
    Application, Built, DefinitionLimit, Describe as _, Finding, Findings, Fingerprint, Id, Inputs, Interner,
    Lookups, Object, Request, Tree,
};
use clock::MutexExt as _;
use distribution::cluster_path::ClusterPath;
use distribution::status::validate_health_checks;
use distribution::variants;
use fleet_api::sources::{Source, SourceFormat};
use futures::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};

use super::{Copies, Records, Skipped};
use crate::Target;
use crate::build::files::Files;
use crate::build::inputs::matches;
use crate::build::requests::{self, Outcome};
use crate::build::written_objects;
use crate::remotes::{Attempt, Prefixes};
use crate::{Context, Settings};

const CONCURRENT_BUILDS: usize = 4;

/// What a commit of a root defines.
#[derive(Default)]
pub struct Expansion {
    /// All that the root's path can name, so that a cluster that joins changes no application. For Argo CD, each cluster's name.
    pub directories: BTreeMap<String, Result<Tree, Findings>>,
    /// For those of `directories` that are built with some clusters' own copies, the IDs of these clusters.
    pub(super) clusters: BTreeMap<String, BTreeSet<String>>,
    /// For Argo CD: each cluster's instance by its name, or the central one with an empty name. Their trees are in `directories`.
    pub instances: BTreeMap<String, Translation>,
    /// The directories that wait for a download, and whose holds are not final.
    pub(crate) pending: BTreeSet<String>,
    /// Whether the same commit may have another result later, because a build has remotes or has failed.
    pub(crate) is_volatile: bool,
    /// The records of parents, if it depends on them.
    pub(crate) records: Option<Records>,
    /// The applications that are not built, and have no objects here.
    pub(super) skipped: Skipped,
    pub(super) commit: String,
    pub(super) repo: Files,
    /// See [`Self::written`], by path.
    written: Mutex<BTreeMap<String, Arc<[Value]>>>,
}

impl Expansion {
    /// Returns the key in [`Self::directories`] of a ManagedCluster whose path names this directory.
    pub fn variant(&self, directory: String, cluster: &Value) -> String {
        variants::find_of_copies(&self.clusters, &directory, cluster, |it| it)
            .map_or(directory, |it| it.0.clone())
    }

    /// Returns the Argo CD that delivers to a cluster.
    pub(super) fn instance(&self, cluster: &str) -> Option<&Translation> {
        self.instances.get(cluster).or(self.instances.get(""))
    }

    /// Returns what can define the applications of a directory.
    pub(super) fn parents(&self, directory: &str) -> Option<&Tree> {
        self.instance(directory)
            .map(|it| &it.parents)
            .or(self.directories.get(directory)?.as_ref().ok())
    }

    fn add_instance(
        &mut self,
        name: &str,
        instance: Option<&Instance>,
        mut result: Result<Translation, Findings>,
    ) {
        for cluster in instance.map_or(vec![name], |it| it.clusters.iter().map(|it| &*it.name).collect()) {
            let tree = result
                .as_mut()
                .map(|it| it.trees.remove(cluster).unwrap_or_default());
            self.directories
                .insert(cluster.to_owned(), tree.map_err(|it| it.clone()));
        }
        self.instances.extend(result.map(|it| (name.to_owned(), it)));
    }

    /// Returns the objects in the files of an application that could not be built, without what a build would change.
    pub(super) fn written(&self, application: &Application) -> Arc<[Value]> {
        let read = |path: &str| {
            let mut known = self.written.locked();
            Arc::clone(
                known
                    .entry(path.to_owned())
                    .or_insert_with(|| written_objects(&self.repo, path).into()),
            )
        };
        application
            .path()
            .filter(|_| application.content.parts.is_empty())
            .map(read)
            .unwrap_or_default()
    }
}

type Results = BTreeMap<Fingerprint, Result<Outcome, Findings>>;
type Requests = BTreeMap<Fingerprint, Arc<Request>>;

/// Expands the commits of one root. It keeps each build for as long as a definition asks for it.
#[derive(Default)]
pub(crate) struct Expander {
    flux: flux::Translator,
    argocd: argocd::Translator,
    /// Those that are valid for the current commit and attempt.
    results: Results,
    previous: BTreeMap<Fingerprint, Outcome>,
    /// Replaces the format's limit, in tests.
    pub(super) max_definitions: Option<usize>,
    /// Only a plan has any.
    pub(crate) skipped: Skipped,
}

struct Directory<'a> {
    name: &'a str,
    /// The ID of a cluster whose own copies it is built with.
    cluster: Option<&'a str>,
    results: &'a Results,
    copies: &'a Copies,
    /// Its key in [`Expansion::directories`].
    key: &'a str,
    records: &'a Records,
    has_read_records: &'a AtomicBool,
    skipped: &'a Skipped,
    prefixes: &'a Prefixes,
    lacking: RefCell<Requests>,
}

impl Inputs for Directory<'_> {
    fn built(&self, key: Fingerprint, request: &Arc<Request>) -> Option<Result<Arc<Built>, Findings>> {
        let Some(result) = self.results.get(&key) else {
            self.lacking.borrow_mut().insert(key, Arc::clone(request));
            return None;
        };
        Some(
            result
                .as_ref()
                .map_err(Findings::clone)
                .and_then(|it| it.built.clone()),
        )
    }

    fn copy(&self, kind: &str, id: &Id) -> Option<Object> {
        self.copies.get(kind, id, self.name, self.cluster)
    }

    fn skipped(&self, application: &str) -> Option<&Lookups> {
        Some(&self.skipped.get(application)?.lookups)
    }

    fn repositories_of(&self, project: &str) -> Vec<String> {
        self.prefixes.repositories_of(project)
    }

    fn record(&self, application: &str, cluster: Option<&str>) -> Record<'_> {
        self.has_read_records.store(true, Ordering::Relaxed);
        self.records.get(application, cluster.unwrap_or(self.key))
    }

    fn top_record(&self, cluster: Option<&str>) -> Record<'_> {
        self.has_read_records.store(true, Ordering::Relaxed);
        self.records.top(cluster.unwrap_or(self.key))
    }
}

/// Returns all directories that a root's path can name.
fn directories(root: &Value, repo: &Files) -> Result<Vec<String>, Finding> {
    let settings = Settings::of(root);
    let path = ClusterPath::parse(settings.path()).at("spec.path")?;
    let mut names = matches(repo, &repo.root, &path)?;
    names.retain(|it| repo.is_dir(&repo.root.join(it)));
    if names.is_empty() {
        return Err("it matches no directory of the repository".in_file(settings.path()));
    }
    Ok(Vec::from_iter(names))
}

/// The hub would refuse the Source of an application with an invalid health rule, and with that the root's commit.
fn hold_invalid_rules(mut tree: Tree) -> Tree {
    for application in tree.values_mut().filter(|it| !it.health_checks.is_empty()) {
        if let Err(problem) = validate_health_checks(&json!(application.health_checks).to_string()) {
            application.health_checks.clear();
            application.hold(problem.at("spec.healthCheckExprs"));
        }
    }
    tree
}

impl Expander {
    /// Must precede another commit or attempt.
    pub(crate) fn invalidate(&mut self) {
        let results = std::mem::take(&mut self.results).into_iter();
        self.previous
            .extend(results.filter_map(|it| Some((it.0, it.1.ok()?))));
    }

    /// Has the builds that have failed permanently run again. Must follow [`Self::invalidate`].
    pub(crate) fn forget_failures(&mut self) {
        self.previous.retain(|_, it| it.built.is_ok());
    }

    fn sweep(&mut self) {
        self.previous.clear();
        self.flux.sweep();
        self.argocd.sweep();
    }

    fn is_volatile(&self) -> bool {
        let is_final = |it: &Outcome| it.built.as_ref().is_ok_and(|it| it.remotes.is_empty());
        !self.results.values().all(|it| it.as_ref().is_ok_and(is_final))
    }

    /// If a directory is pending, so is the context's attempt.
    pub(crate) async fn expand(
        &mut self,
        root: &Value,
        target: &Target,
        repo: Files,
        context: &Context,
        copies: &Copies,
        records: &Records,
    ) -> Result<Expansion, Finding> {
        let (reference, has_read_records) = (&*target.reference, &AtomicBool::new(false));
        let prefixes = &Arc::new(copies.prefixes(root)?);
        let context = &Context {
            remotes: context.remotes.with_prefixes(prefixes),
            ..context.clone()
        };
        let is_argocd = Source::view(root).spec().format() == SourceFormat::Argocd;
        let (instances, max) = if is_argocd {
            (
                super::instances::of(root, &context.clusters)?,
                argocd::MAX_DEFINITIONS,
            )
        } else {
            (BTreeMap::new(), flux::MAX_DEFINITIONS)
        };
        let limit = &mut DefinitionLimit::new(self.max_definitions.unwrap_or(max));
        let mut names = if is_argocd {
            instances.keys().cloned().collect()
        } else {
            directories(root, &repo)?
        };
        let (mut all, mut pending) = (Expansion::default(), BTreeSet::new());
        all.clusters = names
            .iter()
            .filter(|_| !is_argocd)
            .flat_map(|it| copies.variants(it))
            .collect();
        names.extend(all.clusters.keys().cloned());
        let (mut requested, mut downloads) = (BTreeSet::new(), Vec::new());
        while !names.is_empty() {
            let mut requests = Requests::new();
            for name in std::mem::take(&mut names) {
                let mut lacking = {
                    let (directory, cluster) = (
                        variants::without_copies(&name),
                        all.clusters.get(&name).and_then(BTreeSet::first).cloned(),
                    );
                    let inputs = Directory {
                        name: directory,
                        cluster: cluster.as_deref(),
                        results: &self.results,
                        copies,
                        key: &name,
                        records,
                        has_read_records,
                        skipped: &self.skipped,
                        prefixes,
                        lacking: RefCell::default(),
                    };
                    if let Some(instance) = instances.get(&name).map(Result::as_ref) {
                        let result = instance
                            .map_err(|it| it.clone().into())
                            .and_then(|it| self.argocd.translate(root, reference, it, &inputs, limit));
                        all.add_instance(&name, instance.ok(), result);
                    } else {
                        let tree = self.flux.translate(root, reference, directory, &inputs, limit);
                        all.directories.insert(name.clone(), tree.map(hold_invalid_rules));
                    }
                    inputs.lacking.take()
                };
                limit.check().inspect_err(|_| self.sweep())?;
                pending.extend(
                    lacking
                        .keys()
                        .any(|it| requested.contains(it))
                        .then(|| name.clone()),
                );
                lacking.retain(|key, _| !requested.contains(key));
                names.extend((!lacking.is_empty()).then_some(name));
                requests.extend(lacking);
                tokio::task::yield_now().await;
            }
            requested.extend(requests.keys().copied());
            downloads.extend(self.build(requests, &repo, context).await);
        }
        context.remotes.attempt.await_any(downloads);
        if pending.is_empty() {
            self.sweep();
        }
        if is_argocd && pending.remove("") {
            pending.extend(all.directories.keys().cloned());
        }
        Ok(Expansion {
            pending,
            is_volatile: self.is_volatile(),
            records: has_read_records.load(Ordering::Relaxed).then(|| records.clone()),
            skipped: self.skipped.clone(),
            commit: target.id.clone(),
            repo,
            ..all
        })
    }

    /// Returns the attempts of those that wait for a download.
    async fn build(&mut self, requests: Requests, repo: &Files, context: &Context) -> Vec<Attempt> {
        let builds = Vec::from_iter(requests.into_iter().map(|(key, request)| {
            let previous = self.previous.get(&key);
            async move {
                let context = Context {
                    remotes: context.remotes.fork(),
                    ..context.clone()
                };
                let result = requests::build(repo.fork(&context.remotes), &request, &context, previous).await;
                (key, result, context.remotes.attempt)
            }
            .boxed()
        }));
        let mut builds = futures::stream::iter(builds).buffer_unordered(CONCURRENT_BUILDS);
        let (mut pending, mut interner) = (Vec::new(), Interner::default());
        while let Some((key, mut result, attempt)) = builds.next().await {
            if let Some(built) = result
                .as_mut()
                .ok()
                .and_then(|it| Arc::get_mut(it.built.as_mut().ok()?))
            {
                built.objects.iter_mut().for_each(|it| interner.share(it));
            }
            if attempt.is_pending() {
                pending.push(attempt);
            } else {
                context.builds.fetch_add(1, Ordering::Relaxed);
                self.results.insert(key, result);
            }
        }
        pending
    }
}

#[cfg(test)]
impl Expander {
    /// Replaces the findings of the permanent failures, which shows whether they are built again.
    pub(crate) fn replace_failures(&mut self, cause: &str) {
        let outcomes = self.results.values_mut().flatten();
        outcomes
            .filter(|it| it.built.is_err())
            .for_each(|it| it.built = Err(cause.into()));
    }
}
