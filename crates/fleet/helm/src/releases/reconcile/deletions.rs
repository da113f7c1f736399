//! Asks the deployer about each object that Helm is about to delete, unless it moves within its application.

use deletion::{Cause, KeepReason, ObjectId, Permit};
use deployer::{Dropped, RemovalResult, plan, release};
use fleet_api::annotations::ORIGIN;
use helm_plan::command::Operation;
use helm_plan::spec::Target;
use helm_plan::stored::StoredRevision;
use helm_plan::{markers, ownership, skipped};
use k8s_client::{Client, EventType};
use machinery::meta;
use serde_json::Value;

use super::guard::{Run, ids, lists};
use super::{Pass, PassError};
use crate::admission::Verdict;

/// What a run may delete.
pub(super) struct Deletions {
    pub(super) cause: Cause,
    /// The objects of the revision that is being applied.
    rendered: Vec<ObjectId>,
    hooks: Vec<ObjectId>,
    /// The objects that Helm deletes next, if any.
    dropped: Vec<ObjectId>,
    /// The answer about those. They are decided together, because one may use another.
    permits: Option<Vec<Permit>>,
    /// The objects that the application's other charts render.
    pub(super) of_charts: Vec<ObjectId>,
    /// The objects that its manifests list.
    pub(super) of_manifests: Vec<ObjectId>,
    /// The [entries](skipped::kept_hook) of the hooks that were not replaced.
    pub(super) kept_hooks: Vec<Value>,
}

fn hooks_of(revision: &StoredRevision) -> Vec<ObjectId> {
    revision.hooks().iter().map(ObjectId::from_object).collect()
}

impl Deletions {
    pub(super) fn new(operation: Operation, before: Option<&StoredRevision>) -> Self {
        let cause = match operation {
            Operation::Install => Cause::FailedInstall,
            Operation::Upgrade | Operation::Rollback(_) | Operation::PostInstall | Operation::Test => {
                Cause::Upgrade
            }
            Operation::Uninstall => Cause::Uninstall,
        };
        Self {
            cause,
            rendered: Vec::new(),
            hooks: before.map(hooks_of).unwrap_or_default(),
            dropped: ids(before.filter(|_| cause == Cause::Uninstall)),
            permits: None,
            of_charts: Vec::new(),
            of_manifests: Vec::new(),
            kept_hooks: Vec::new(),
        }
    }

    pub(super) fn stepping_back(failed: &StoredRevision) -> Self {
        Self {
            cause: Cause::FailedInstall,
            ..Self::new(Operation::Uninstall, Some(failed))
        }
    }

    /// Notes a new revision, and the objects of the one that Helm compares it with. An install deletes only if it fails.
    pub(super) fn begin(&mut self, base: &[ObjectId], new: &StoredRevision) {
        (self.rendered, self.hooks) = (ids([new]), hooks_of(new));
        self.expect(if self.cause == Cause::FailedInstall {
            self.rendered.clone()
        } else {
            base.iter()
                .filter(|it| !lists(&self.rendered, it))
                .cloned()
                .collect()
        });
    }

    /// Notes the revision that undoes a failed one.
    pub(super) fn roll_back(&mut self, new: &StoredRevision) {
        let failed = std::mem::take(&mut self.rendered);
        self.begin(&failed, new);
    }

    pub(super) fn expect(&mut self, dropped: Vec<ObjectId>) {
        (self.dropped, self.permits) = (dropped, None);
    }

    pub(super) fn permit(&self, live: &Value) -> Option<&Permit> {
        let id = ObjectId::from_object(live);
        self.permits
            .iter()
            .flatten()
            .find(|it| it.uid() == meta::uid(live) && it.id().is_same_object(&id))
    }
}

impl Pass<'_> {
    pub(super) async fn admit_deletion(&self, run: &mut Run<'_>, live: &Value) -> Result<Verdict, PassError> {
        let (id, deletions) = (ObjectId::from_object(live), &run.deletions);
        if ownership::is_hook(live) || lists(&deletions.hooks, &id) && !lists(&deletions.dropped, &id) {
            return self.admit_replacement(run, live).await;
        }
        let member = self.identity(&run.target.namespace).await?.existing;
        if ownership::release_of(live).is_some_and(|it| it != *run.target) {
            return Ok(Verdict::Skip);
        }
        let is_manifest = plan::owner(live).is_some()
            && meta::annotation(live, fleet_api::annotations::APPLIED_HASH).is_some();
        let goes_to_manifest =
            is_manifest && !lists(&run.existing, &id) || lists(&deletions.of_manifests, &id);
        if goes_to_manifest && !lists(&deletions.of_charts, &id) {
            self.patch(&member, live, &ownership::hand_over_patch(live, &self.origin))
                .await?;
            return Ok(Verdict::Skip);
        }
        if run.deletions.permits.is_none() {
            let permits = self.ask_deployer(run).await?;
            // Helm would delete their operator first.
            for permit in permits.iter().filter(|it| it.id().is_custom()) {
                self.delete(&member, permit).await?;
            }
            run.deletions.permits = Some(permits);
        }
        Ok(run
            .deletions
            .permit(live)
            .map_or(Verdict::Skip, |_| Verdict::Allow))
    }

    async fn ask_deployer(&self, run: &Run<'_>) -> Result<Vec<Permit>, PassError> {
        let (deployer, deletions) = (&self.controller.config.deployer, &run.deletions);
        if deletions.cause == Cause::Uninstall
            && run.before.is_some_and(|it| it.has_hook("pre-delete"))
            && deployer.remove_release(&self.release, run.target).await != RemovalResult::Uninstall
        {
            return Err(PassError::Waiting(
                "its uninstall was stopped after its hooks".to_owned(),
            ));
        }
        let mut dropped = deletions.dropped.clone();
        dropped.retain(|it| !lists(&deletions.of_manifests, it));
        self.drop_objects(run.target, deletions.cause, &dropped, Some(run))
            .await
    }

    /// Returns the permits of those objects that may be deleted now. The deployer collects the others later.
    pub(super) async fn drop_objects(
        &self,
        target: &Target,
        cause: Cause,
        ids: &[ObjectId],
        run: Option<&Run<'_>>,
    ) -> Result<Vec<Permit>, PassError> {
        let dropped = Dropped {
            release: &release::id(target),
            cause,
            ids,
            of_siblings: run.map_or(&[], |it| &it.deletions.of_charts),
            existing: run.map_or(&[], |it| &it.existing),
            origin: &self.origin,
            is_postponed: false,
        };
        let decided = self
            .controller
            .config
            .deployer
            .drop_from_release(&self.release, dropped)
            .await;
        decided.map_err(|cause| {
            let note = format!("cannot delete what release {target} has dropped: {cause}");
            self.event(
                EventType::Warning,
                fleet_api::reasons::UNSUCCESSFULLY_PRUNING_FEED,
                &note,
            );
            PassError::Waiting(note)
        })
    }

    /// Helm replaces a hook at each run. If it stays, the gateway answers its creation with it.
    async fn admit_replacement(&self, run: &mut Run<'_>, live: &Value) -> Result<Verdict, PassError> {
        Ok(match self.may_replace(run.target, live).await? {
            Ok(_) => Verdict::Allow,
            // Nothing is wrong with its new content.
            Err(KeepReason::Inherited(_)) => Verdict::Update,
            Err(KeepReason::Annotated | KeepReason::Hook) if !ObjectId::from_object(live).is_run() => {
                Verdict::Skip
            }
            Err(reason) => {
                run.deletions
                    .kept_hooks
                    .push(skipped::kept_hook(live, &reason.to_string()));
                Verdict::Skip
            }
        })
    }

    /// Decides on a live object with the name of a hook. It is ours if an earlier run, or the release, has created it.
    pub(super) async fn may_replace(
        &self,
        target: &Target,
        live: &Value,
    ) -> Result<Result<Permit, KeepReason>, PassError> {
        let mut live = live.clone();
        let origin = match meta::annotation(&live, ORIGIN) {
            _ if plan::owner(&live).is_some()
                && !ownership::is_hook(&live)
                && !ownership::belongs_to(&live, target) =>
            {
                markers::ADOPTED
            }
            Some(origin) => origin,
            None if ownership::is_hook(&live) => markers::CREATED,
            None if ownership::belongs_to(&live, target) => &self.origin,
            None => markers::ADOPTED,
        }
        .to_owned();
        meta::set_annotation(&mut live, ORIGIN, &origin);
        let decided = self
            .controller
            .config
            .deployer
            .replace_hook(&self.release, &live)
            .await;
        decided.map_err(|problem| PassError::Waiting(problem.to_string()))
    }

    pub(super) async fn delete(&self, member: &Client, permit: &Permit) -> Result<(), PassError> {
        let object = permit.id().to_json();
        match self
            .controller
            .config
            .deployer
            .resource_of(&object)
            .await
            .map_err(PassError::Member)?
        {
            Some(resource) => deployer::delete(member, &resource, permit)
                .await
                .map_err(PassError::Member),
            None => Ok(()),
        }
    }
}
