//! Runs builds, and caches what each has read, so that a commit starts a build only for the Sources that it touches.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use adoption::Fingerprint;
use clock::MutexExt as _;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::roots::cluster_inputs;
use super::{Reconciler, key_of};
use crate::backend::{Backend, Checkout};
use crate::build::sops::Plaintexts;
use crate::build::{Build, Context, ReadSet, Settings};
use crate::fetch::tree::Tree;
use crate::plan::siblings::SourceInfo;
use crate::plan::status::{Reason, Unsynced};
use crate::plan::{self, BuildSummary, settings_digest};
use crate::remotes::{Attempt, Remotes, Resolved};
use crate::{Keys, secrets};

/// A build without its objects, which would not fit in memory for all Sources.
pub(crate) struct CachedBuild {
    settings_digest: String,
    read_set: Option<ReadSet>,
    plaintexts: Plaintexts,
    /// They may have moved, which [`BuildCache::get`] does not check.
    pub(crate) remotes: Resolved,
    pub(crate) summary: BuildSummary,
}

/// A build that would fail again with the same input.
struct FailedBuild {
    /// A fingerprint of the settings and clusters, and the last request for a sync.
    arguments: (Fingerprint, Option<Instant>),
    read_set: Arc<ReadSet>,
    remotes: Resolved,
    message: String,
}

#[derive(Default)]
pub(crate) struct BuildCache {
    /// The last successful build of each Source.
    builds: Mutex<BTreeMap<ObjectKey, Arc<CachedBuild>>>,
    /// The last build of each Source, if it has failed permanently.
    failures: Mutex<BTreeMap<ObjectKey, FailedBuild>>,
}

impl BuildCache {
    /// Builds a Source's directory, unless that has failed permanently with the same input since the sync was `requested`.
    async fn build(
        &self,
        backend: &dyn Backend,
        source: &Value,
        tree: &Arc<Tree>,
        context: &Context,
        requested: Option<Instant>,
    ) -> Result<Build, String> {
        let key = ObjectKey::from_object(source);
        let clusters = Vec::from_iter(context.clusters.iter().map(|it| cluster_inputs(it)));
        let arguments = (Fingerprint::of(&(settings_digest(source), clusters)), requested);
        let last = self.failures.locked().remove(&key).filter(|it| {
            it.arguments == arguments
                && it.read_set.is_unchanged_in(tree)
                && context.remotes.with_own_record().are_unchanged(&it.remotes)
        });
        if let Some(failed) = last {
            return Err(self
                .failures
                .locked()
                .entry(key)
                .or_insert(failed)
                .message
                .clone());
        }
        let (message, read_set) = match backend.build(tree, &Settings::of(source), context).await {
            Ok(mut build) => {
                build
                    .directory
                    .select(source, context.clusters.iter().map(|it| &**it));
                match build.directory.failure() {
                    Some(message) => (message, build.read_set.map(Arc::new)),
                    None => return Ok(build),
                }
            }
            Err(problems) => (problems.to_string(), context.refused_input.get().cloned()),
        };
        if let Some(read_set) = read_set.filter(|_| !context.remotes.attempt.is_pending()) {
            let failed = FailedBuild {
                arguments,
                read_set,
                remotes: context.remotes.resolved(),
                message: message.clone(),
            };
            self.failures.locked().insert(key, failed);
        }
        Err(message)
    }

    /// Returns a Source's last build, if one with these settings and files would have the same result.
    pub(crate) fn get(
        &self,
        source: &ObjectKey,
        settings_digest: &str,
        tree: &Tree,
    ) -> Option<Arc<CachedBuild>> {
        let cached = self.builds.locked().get(source).cloned()?;
        (cached.settings_digest == settings_digest && cached.read_set.as_ref()?.is_unchanged_in(tree))
            .then_some(cached)
    }

    /// Returns whether a Source's last successful build depends on a file.
    pub(crate) fn has_read(&self, source: &ObjectKey, file: &std::path::Path) -> bool {
        self.builds
            .locked()
            .get(source)
            .and_then(|it| it.read_set.as_ref())
            .is_some_and(|it| it.has(file))
    }

    fn plaintexts(&self, source: &ObjectKey) -> Plaintexts {
        self.builds
            .locked()
            .get(source)
            .map(|it| it.plaintexts.clone())
            .unwrap_or_default()
    }

    pub(crate) fn forget(&self, source: &ObjectKey) {
        self.builds.locked().remove(source);
        self.failures.locked().remove(source);
    }
}

impl Reconciler {
    pub(crate) async fn keys(&self, source: &Value) -> Result<Option<Keys>, Unsynced> {
        let identity = self
            .cloud_identity
            .as_ref()
            .filter(|_| self.team(meta::namespace(source)).is_none());
        secrets::keys(self.context.client(), source, identity)
            .await
            .map_err(|it| Reason::InvalidSecret.with(it))
    }

    pub(crate) async fn remotes_of(&self, source: &Value, attempt: &Attempt) -> Result<Remotes, Unsynced> {
        let team = self.team(meta::namespace(source));
        // The remotes of a sibling are checked without reconciling it.
        plan::admit_urls(source, &self.local, team.as_deref())?;
        let helpers = self.credential_helpers(source);
        let credentials =
            secrets::for_remotes(self.credentials(source).await?, source, helpers.as_ref()).await;
        Ok(Remotes::new(
            source,
            credentials.map_err(|it| Reason::InvalidSecret.with(it))?,
            team.is_some(),
            attempt.clone(),
        ))
    }

    pub(crate) fn clusters_of(&self, source: &Value) -> Result<Vec<Arc<Value>>, Unsynced> {
        Ok(application::source::selected_clusters(
            source,
            &self.owner(source)?,
            self.clusters.list(),
        ))
    }

    pub(crate) async fn build_context(&self, source: &Value, attempt: &Attempt) -> Result<Context, Unsynced> {
        Ok(Context {
            helm: self.backend.helm(),
            clusters: self.clusters_of(source)?,
            keys: self.keys(source).await?,
            plaintexts: self.builds.plaintexts(&ObjectKey::from_object(source)),
            remotes: self.remotes_of(source, attempt).await?,
            ..Context::default()
        })
    }

    /// Builds a Source's directory. Of a directory for each cluster, only those that clusters select must be valid.
    pub(crate) async fn build(
        &self,
        source: &Value,
        checkout: &Checkout,
        attempt: &Attempt,
    ) -> Result<(Build, Arc<CachedBuild>), Unsynced> {
        let context = self.build_context(source, attempt).await?;
        let _permit = self.build_permits.acquire().await;
        let key = ObjectKey::from_object(source);
        let requested = self.with_signals(&key, |it| it.requested);
        let built = self
            .builds
            .build(&*self.backend, source, &checkout.tree, &context, requested);
        let mut build = built.await.map_err(|it| Reason::RenderFailed.with(it))?;
        let (directory, remotes) = (&build.directory, context.remotes.resolved());
        let cached = Arc::new(CachedBuild {
            settings_digest: settings_digest(source),
            read_set: build.read_set.take(),
            plaintexts: std::mem::take(&mut build.plaintexts),
            summary: BuildSummary {
                digest: directory.digest().to_string(),
                warnings: directory.warnings.clone(),
                remotes: remotes.describe(),
            },
            remotes,
        });
        self.builds.builds.locked().insert(key, Arc::clone(&cached));
        Ok((build, cached))
    }

    /// Removes a Source's build from the cache if one of its remotes has moved, or cannot be checked.
    pub(crate) async fn forget_outdated_build(
        &self,
        source: &SourceInfo,
        checkout: &Checkout,
        attempt: &Attempt,
    ) {
        let key = key_of(source);
        if let Some(cached) = self.builds.get(&key, &source.settings_digest, &checkout.tree)
            && let Some(source) = self.sources.get_key(&key)
            && !self
                .remotes_of(&source, attempt)
                .await
                .is_ok_and(|it| it.are_unchanged(&cached.remotes))
            && !attempt.is_pending()
        {
            self.builds.forget(&key);
        }
    }

    /// Is false only if the cache shows that a commit gives a Source the objects that it has applied.
    pub(crate) fn is_changed_by(&self, source: &SourceInfo, checkout: &Checkout) -> bool {
        let cached = self
            .builds
            .get(&key_of(source), &source.settings_digest, &checkout.tree);
        cached.is_none_or(|it| it.summary.digest != source.rendered_digest)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::backend::Tools;
    use crate::build::files::tests::{alias_bomb, commit};

    #[tokio::test]
    async fn only_a_permanent_failure_is_remembered_until_its_input_changes_or_a_sync_is_requested() {
        let (bomb, backend) = (
            &*alias_bomb(9),
            Tools {
                helm: Default::default(),
            },
        );
        for path in ["app/a", "app/{{ .cluster.name }}"] {
            for (kustomization, is_permanent) in [
                ("resources: [../../bomb.yaml]", true),
                (bomb, true),
                // Only kustomize finds this, and it may fail for other reasons.
                ("resources: [../../twice.yaml]", false),
            ] {
                let source = json!({"spec": {"url": "/", "path": path, "clusterSelector": {}}});
                let (cache, now) = (BuildCache::default(), Some(Instant::now()));
                let twice = "{apiVersion: v1, kind: A, metadata: {name: a}}\n---\n".repeat(2);
                let is_built = async |unrelated, comment, labels: Value, requested| {
                    let kustomization = format!("{kustomization}\n{comment}");
                    let tree = commit([
                        ("app/a/kustomization.yaml", &*kustomization),
                        ("bomb.yaml", bomb),
                        ("twice.yaml", &*twice),
                        ("README.md", unrelated),
                    ]);
                    let context = Context {
                        clusters: vec![json!({"metadata": {"name": "a", "labels": labels}}).into()],
                        ..Context::default()
                    };
                    cache
                        .failures
                        .locked()
                        .values_mut()
                        .for_each(|it| it.message.clear());
                    let result = cache.build(&backend, &source, &tree, &context, requested).await;
                    !result.err().unwrap().is_empty()
                };
                let built = [
                    is_built("", "", json!({}), None).await,
                    is_built("", "", json!({}), None).await,
                    is_built("edited", "", json!({}), None).await,
                    is_built("", "# edited", json!({}), None).await,
                    is_built("", "# edited", json!({"a": "b"}), None).await,
                    is_built("", "# edited", json!({"a": "b"}), now).await,
                    is_built("", "# edited", json!({"a": "b"}), now).await,
                ];
                let again = !is_permanent;
                assert_eq!(
                    built,
                    [true, again, again, true, true, true, again],
                    "{path} {kustomization}"
                );
            }
        }
    }
}
