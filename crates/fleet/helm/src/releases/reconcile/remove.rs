//! Removes a release that its HelmRelease has abandoned. The deployer decides whether it is uninstalled.

use deletion::{KeepReason, ObjectId};
use deployer::{RemovalResult, account};
use fleet_api::apps::HelmRelease;
use fleet_api::helm_values::layers;
use fleet_api::releases::{self, Release};
use fleet_api::{apps, finalizers, reasons};
use futures::future::OptionFuture;
use helm_plan::command::Operation;
use helm_plan::spec::Target;
use helm_plan::status::State;
use helm_plan::{markers, ownership, plan};
use k8s_client::{EventType, Outcome, Patch};
use machinery::meta;
use serde_json::json;
use tokio::time::Instant;

use super::guard::{Run, lists};
use super::{Controller, Pass, PassError, failed};

impl Pass<'_> {
    pub(super) async fn remove(&mut self) -> Result<Outcome, PassError> {
        if !meta::has_finalizer(&self.release, finalizers::APP) {
            return Ok(Outcome::Done);
        }
        let Controller { config, releases, .. } = self.controller;
        if let Some(target) = plan::abandoned(&self.release) {
            self.await_last_step().await?;
            self.remove_release(&target).await?;
        }
        let (namespace, name) = (Some(config.namespace.as_str()), meta::name(&self.release));
        let Some(latest) = releases.get(namespace, name) else {
            return Ok(Outcome::Done);
        };
        let remaining: Vec<&str> = meta::finalizers(&latest)
            .filter(|it| *it != finalizers::APP)
            .collect();
        let patch = json!({"metadata": {"finalizers": remaining, "resourceVersion": meta::resource_version(&latest)}});
        match config
            .hub
            .patch(&apps::HELM_RELEASES, namespace, name, None, Patch::Merge, &patch)
            .await
        {
            Err(error) if !error.is_not_found() => Err(PassError::Hub(error)),
            Ok(_) | Err(_) => Ok(Outcome::Done),
        }
    }

    pub(super) async fn remove_release(&mut self, target: &Target) -> Result<(), PassError> {
        let config = self.controller.config;
        let account = Release::of(&self.release)
            .and_then(|it| Some(format!("{}/{}", it.definition[0], it.service_account?)));
        let is_missing =
            OptionFuture::from(account.as_ref().map(|it| account::is_missing(&config.member, it)));
        let is_missing = is_missing.await == Some(true);
        let without_account = || {
            config
                .deployer
                .keep_release(target, KeepReason::NoAccount(account.clone().unwrap_or_default()))
        };
        let mut result = match self.read(target).await {
            Ok(None) => return Ok(()),
            // Flux too leaves a release whose ServiceAccount was removed first.
            Ok(Some(_)) if is_missing => without_account().await,
            Ok(Some(stored)) => {
                self.mark(&stored, markers::origin(&self.release, &stored), None)
                    .await?;
                // A failed upgrade leaves the claims guarded.
                self.unguard_data(&stored).await?;
                config.deployer.remove_release(&self.release, target).await
            }
            Err(PassError::Member(error)) if account.is_some() && error.is_forbidden() => {
                without_account().await
            }
            Err(error) => return Err(error),
        };
        if result == RemovalResult::Uninstall
            && let Err(error @ crate::Error::NoBinary(_)) = config.helm.check().await
        {
            result = config
                .deployer
                .keep_release(target, KeepReason::NoHelm(error.to_string()))
                .await;
        }
        let kept_message =
            |reason: &dyn std::fmt::Display| format!("release {target} stays in the cluster: {reason}");
        match result {
            RemovalResult::Uninstall => return Box::pin(self.uninstall(target)).await,
            RemovalResult::Waiting(blocker) => {
                return Err(PassError::Waiting(format!(
                    "its uninstall is waiting for {blocker}"
                )));
            }
            RemovalResult::WaitingForRelease(release) => {
                return Err(PassError::Waiting(format!(
                    "its uninstall is waiting for {release} to be deployed, which may take it over"
                )));
            }
            RemovalResult::Failed(problem) => return Err(failed(problem.reason(), problem)),
            RemovalResult::Released(reason @ KeepReason::NoHelm(_)) => {
                self.event(
                    EventType::Warning,
                    reasons::HELM_RELEASE_FAILURE,
                    &kept_message(&reason),
                );
            }
            RemovalResult::Released(reason) => {
                self.event(EventType::Normal, reasons::OBJECT_KEPT, &kept_message(&reason))
            }
            RemovalResult::Held(reason) => {
                self.event(EventType::Normal, reasons::OBJECT_KEPT, &kept_message(&reason))
            }
            RemovalResult::Absent
            | RemovalResult::Deleted
            | RemovalResult::HandedOver(_)
            | RemovalResult::Deferred
            | RemovalResult::Pending(_)
            | RemovalResult::Queued => {}
        }
        Ok(())
    }

    async fn uninstall(&mut self, target: &Target) -> Result<(), PassError> {
        if let Some(retry) = self.retry.as_ref().filter(|it| it.due > Instant::now()) {
            return Err(PassError::BackingOff(retry.due - Instant::now()));
        }
        let Some(stored) = self.read(target).await? else {
            return Ok(());
        };
        let declared = helm_plan::spec::values(HelmRelease::view(&self.release).spec().overrides());
        if declared.is_ok_and(|it| it.get(layers::KEY).is_some()) || releases::is_stopped(&self.release) {
            self.public_values = Some(json!({}));
        }
        self.mask_values(&stored.values);
        if let Some(owner) = meta::controller(&self.release).filter(|_| !stored.omitted().is_empty()) {
            // Without an origin, a manifest adopts the object and never deletes it.
            let manifests = self
                .controller
                .config
                .deployer
                .manifests_of(&owner.name, true)
                .await
                .unwrap_or_default();
            self.patch_objects(target, stored.omitted(), |_, live| {
                (ownership::belongs_to(live, target) && lists(&manifests, &ObjectId::from_object(live)))
                    .then(|| ownership::origin_patch(live, &self.origin))
            })
            .await?;
        }
        self.patch_objects(target, stored.omitted(), |_, live| {
            ownership::release_patch(live, target)
        })
        .await?;
        self.publish(
            &State::Running(Operation::Uninstall),
            Some((target, Some(&stored))),
        )
        .await?;
        let mut run = Run::new(Operation::Uninstall, target, Some(&stored));
        match self.execute(&mut run, None).await {
            Err(PassError::Failed(failure)) if stored.has_hook("pre-delete") => {
                let message = format!(
                    "cannot uninstall: {}; restore the chart to keep the release, or skip its hooks with `helm uninstall {} \
                     --namespace {} --no-hooks`",
                    failure.message, target.name, target.namespace
                );
                Err(failed(failure.reason, message))
            }
            result => result,
        }
    }
}
