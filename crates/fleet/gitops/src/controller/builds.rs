//! Runs builds, and caches what each has read, so that a commit starts a build only for the Sources that it touches.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use super::{Reconciler, key_of};
use crate::backend::Checkout;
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

/// The last successful build of each Source.
#[derive(Default)]
pub(crate) struct BuildCache(Mutex<BTreeMap<ObjectKey, Arc<CachedBuild>>>);

impl BuildCache {
    /// Returns a Source's last build, if one with these settings and files would have the same result.
    pub(crate) fn get(
        &self,
        source: &ObjectKey,
        settings_digest: &str,
        tree: &Tree,
    ) -> Option<Arc<CachedBuild>> {
        let cached = self.0.locked().get(source).cloned()?;
        (cached.settings_digest == settings_digest && cached.read_set.as_ref()?.is_unchanged_in(tree))
            .then_some(cached)
    }

    /// Returns whether a Source's last successful build depends on a file.
    pub(crate) fn has_read(&self, source: &ObjectKey, file: &std::path::Path) -> bool {
        self.0
            .locked()
            .get(source)
            .and_then(|it| it.read_set.as_ref())
            .is_some_and(|it| it.has(file))
    }

    fn plaintexts(&self, source: &ObjectKey) -> Plaintexts {
        self.0
            .locked()
            .get(source)
            .map(|it| it.plaintexts.clone())
            .unwrap_or_default()
    }

    pub(crate) fn forget(&self, source: &ObjectKey) {
        self.0.locked().remove(source);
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
            builds: Arc::default(),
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
        let built = self
            .backend
            .build(&checkout.tree, &Settings::of(source), &context)
            .await;
        let (mut build, remotes) = (
            built.map_err(|it| Reason::RenderFailed.with(it.to_string()))?,
            context.remotes.resolved(),
        );
        let directory = &mut build.directory;
        directory.select(source, context.clusters.iter().map(|it| &**it));
        directory
            .failure()
            .map_or(Ok(()), |it| Err(Reason::RenderFailed.with(it)))?;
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
        self.builds
            .0
            .locked()
            .insert(ObjectKey::from_object(source), Arc::clone(&cached));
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
