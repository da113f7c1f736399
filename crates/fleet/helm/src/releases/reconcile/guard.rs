//! Decides on Helm's writes during a run.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use deployer::plan::ObjectId;
use fleet_api::apps::HelmRelease;
use helm_plan::command::Operation;
use helm_plan::spec::Target;
use helm_plan::stored::{self, StoredRevision};
use helm_plan::{markers, ownership};
use k8s_client::{Client, Patch};
use machinery::meta;
use serde_json::Value;

use super::deletions::Deletions;
use super::leftovers::Leftovers;
use super::{Pass, PassError, failed};
use crate::admission::{Requests, Verdict, Write};

/// One operation on a release, and what its admission has seen.
pub(super) struct Run<'a> {
    pub(super) operation: Operation,
    pub(super) target: &'a Target,
    /// The newest revision before it.
    pub(super) before: Option<&'a StoredRevision>,
    /// Whether Helm's own check of who owns existing objects is off.
    pub(super) takes_ownership: bool,
    /// The Secret that Helm sees in place of the release's revisions.
    pub(super) revision: Option<Arc<Mutex<Value>>>,
    /// Whether Helm's wait was ended for a newer change.
    pub(super) is_abandoned: bool,
    /// Whether a revision was admitted.
    pub(super) has_revision: bool,
    /// Whether Helm was stopped because another tool has deployed the same content.
    pub(super) is_unchanged: bool,
    /// Why a write was refused.
    pub(super) refusal: Option<PassError>,
    pub(super) deletions: Deletions,
    /// The objects that joined the release in this run, and existed before it.
    pub(super) existing: Vec<ObjectId>,
    /// Those among them that another release had.
    pub(super) moved: Vec<ObjectId>,
    /// Whether the objects of the release are already running as manifests.
    pub(super) is_running: bool,
    pub(super) leftovers: Leftovers,
}

impl<'a> Run<'a> {
    pub(super) fn new(operation: Operation, target: &'a Target, before: Option<&'a StoredRevision>) -> Self {
        Self {
            operation,
            target,
            before,
            takes_ownership: false,
            revision: None,
            is_abandoned: false,
            has_revision: false,
            is_unchanged: false,
            refusal: None,
            deletions: Deletions::new(operation, before),
            existing: Vec::new(),
            moved: Vec::new(),
            is_running: false,
            leftovers: Leftovers::default(),
        }
    }

    /// Returns an uninstall that undoes a failure.
    pub(super) fn stepping_back(target: &'a Target, failed: &'a StoredRevision) -> Self {
        Self {
            deletions: Deletions::stepping_back(failed),
            ..Self::new(Operation::Uninstall, target, Some(failed))
        }
    }

    /// The deployer has just decided on an uninstall and each of its objects. Only a hook lets that become outdated, and only
    /// custom objects must go before Helm would delete them.
    pub(super) fn needs_admission(&self) -> bool {
        self.deletions.cause != deletion::Cause::Uninstall
            || self
                .before
                .is_some_and(|it| !it.hooks().is_empty() || ids([it]).iter().any(ObjectId::is_custom))
    }
}

/// Returns whether a list has an object. In a manifest, a cluster-scoped object has the release's namespace.
pub(super) fn lists(all: &[ObjectId], id: &ObjectId) -> bool {
    all.iter().any(|it| {
        let namespaces = it.key.namespace().zip(id.key.namespace());
        it.key.name == id.key.name
            && it.is(&id.kind.group, &id.kind.kind)
            && namespaces.is_none_or(|(a, b)| a == b)
    })
}

/// Returns the objects in the manifests of revisions.
pub(super) fn ids<'a>(revisions: impl IntoIterator<Item = &'a StoredRevision>) -> Vec<ObjectId> {
    let objects = revisions.into_iter().flat_map(StoredRevision::objects);
    objects.map(|it| ObjectId::from_object(&it)).collect()
}

impl Pass<'_> {
    pub(super) async fn admit(&self, run: &mut Run<'_>, mut requests: Requests) -> Infallible {
        while let Some((write, reply)) = requests.recv().await {
            let verdict = match write {
                Write::Revision(secret) => self.admit_revision(run, secret).await,
                Write::Delete(live) => self.admit_deletion(run, &live).await,
                // Helm reads each new object before it changes anything.
                Write::Update(path) if path.starts_with("/api/") && !path.starts_with("/api/v1") => {
                    let name = path.rsplit('/').next().unwrap_or_default();
                    let message = format!("the chart's object {name:?} has no apiVersion");
                    Err(failed(fleet_api::reasons::HELM_RELEASE_FAILURE, message))
                }
                Write::Update(path) => self.admit_update(run, &path).await,
                Write::Unscale(path) => Ok(self.admit_unscaling(run, &path).await),
            };
            let verdict = verdict.unwrap_or_else(|refusal| {
                run.refusal = Some(refusal);
                Verdict::Refuse
            });
            // Helm may have given up.
            reply.send(verdict).ok();
        }
        std::future::pending().await
    }

    async fn admit_revision(&self, run: &mut Run<'_>, mut secret: Value) -> Result<Verdict, PassError> {
        meta::set_text(&mut secret, "namespace", &run.target.namespace);
        let new = StoredRevision::from_secret(secret);
        // This is the rollback of an atomic upgrade, or a Secret of the chart.
        if run.has_revision {
            if let Some(new) = new.ok().filter(|it| it.target() == *run.target) {
                run.leftovers = Leftovers::default();
                run.deletions.roll_back(&new);
            }
            return Ok(Verdict::Allow);
        }
        let new = new?;
        let foreign = run
            .before
            .filter(|it| it.info.status == "deployed" && it.inputs().is_none());
        let is_patched = !HelmRelease::view(&self.release)
            .spec()
            .options()
            .patches()
            .is_empty();
        // Flux has applied the same patches.
        if foreign.is_some_and(|it| {
            it.has_content_of(
                &new,
                is_patched && !markers::is_rendered_by_flux(&self.release, it),
            )
        }) {
            run.is_unchanged = true;
            return Ok(Verdict::Refuse);
        }
        let mut history = Vec::new();
        for secret in self.list(run.target, stored::selector(run.target)).await? {
            history.extend(
                StoredRevision::from_secret(secret)
                    .ok()
                    .filter(|it| it.info.status != "uninstalled"),
            );
        }
        // The revision that Helm compares with.
        let base = ids(history
            .iter()
            .max_by_key(|it| (it.info.status == "deployed", it.revision)));
        let rendered = ids([&new]);
        let obstacle = self.take_over(run, &new, &base, &ids(&history)).await?;
        self.publish_rendered(rendered.clone());
        if let Some(obstacle) = obstacle {
            return Err(obstacle);
        }
        if run.operation == Operation::Install && !run.existing.is_empty() {
            Box::pin(self.take_over_hooks(run, &new)).await?;
        }
        run.leftovers = self.find_leftovers(&new, &history, &base).await?;
        if !run.leftovers.dropped.is_empty() || base.iter().any(|it| !lists(&rendered, it)) {
            run.deletions.of_charts = self.rendered_by_siblings().await?;
            if let Some(owner) = meta::controller(&self.release) {
                let manifests = self
                    .controller
                    .config
                    .deployer
                    .manifests_of(&owner.name, false)
                    .await;
                run.deletions.of_manifests = manifests.map_err(PassError::Waiting)?;
            }
        }
        run.deletions.begin(&base, &new);
        run.has_revision = true;
        Ok(Verdict::Allow)
    }

    /// Makes the objects that an upgrade left behind, and that a revision has again, ordinary objects of the release.
    pub(super) async fn unguard_data(&self, stored: &StoredRevision) -> Result<(), PassError> {
        self.patch_objects(&stored.target(), stored.objects(), ownership::unguard_patch)
            .await
    }

    /// Applies the merge patch that `patch` derives from the rendered and the live state of each object.
    pub(super) async fn patch_objects(
        &self,
        target: &Target,
        objects: Vec<Value>,
        patch: impl Fn(&Value, &Value) -> Option<Value>,
    ) -> Result<(), PassError> {
        let member = self.identity(&target.namespace).await?.existing;
        for rendered in objects {
            if let Some(live) = self.get(&member, &rendered).await?
                && let Some(patch) = patch(&rendered, &live)
            {
                self.patch(&member, &live, &patch).await?;
            }
        }
        Ok(())
    }

    /// Returns the live state of an object. Helm neither takes nor deletes what it may not read.
    pub(super) async fn get(&self, member: &Client, object: &Value) -> Result<Option<Value>, PassError> {
        let resource = self.controller.config.deployer.resource_of(object).await;
        let Some(resource) = resource.map_err(PassError::Member)? else {
            return Ok(None);
        };
        let namespace = resource.namespaced.then(|| meta::namespace(object));
        match member.get_opt(&resource, namespace, meta::name(object)).await {
            Err(error) if error.is_forbidden() => Ok(None),
            live => live.map_err(PassError::Member),
        }
    }

    pub(super) async fn patch(&self, member: &Client, live: &Value, patch: &Value) -> Result<(), PassError> {
        let resource = self.controller.config.deployer.resource_of(live).await;
        if let Some(resource) = resource.map_err(PassError::Member)? {
            let namespace = resource.namespaced.then(|| meta::namespace(live));
            let patched = member
                .patch(&resource, namespace, meta::name(live), None, Patch::Merge, patch)
                .await;
            patched.map_err(PassError::Member)?;
        }
        Ok(())
    }
}
