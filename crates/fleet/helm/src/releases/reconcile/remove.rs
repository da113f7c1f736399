//! A release that its HelmRelease has abandoned: asks the deployer what becomes of it, and uninstalls it if told to.

use api::{apps, finalizers, reasons};
use charts::command::Operation;
use charts::spec::Target;
use charts::status::State;
use charts::{marks, plan};
use deployer::{KeepReason, RemovalResult};
use kubeio::{EventType, Outcome, Patch};
use machinery::meta;
use serde_json::json;

use super::{Controller, Halt, Pass, failed};

impl Pass<'_> {
    pub(super) async fn remove(&mut self) -> Result<Outcome, Halt> {
        if !meta::has_finalizer(&self.release, finalizers::APP) {
            return Ok(Outcome::Done);
        }
        let Controller { parts, releases, .. } = self.controller;
        if let Some(target) = plan::abandoned(&self.release) {
            self.dispose(&target).await?;
        }
        let (namespace, name) = (Some(parts.namespace.as_str()), meta::name(&self.release));
        let Some(latest) = releases.get(namespace, name) else {
            return Ok(Outcome::Done);
        };
        let left: Vec<&str> = meta::finalizers(&latest)
            .filter(|it| *it != finalizers::APP)
            .collect();
        let patch =
            json!({"metadata": {"finalizers": left, "resourceVersion": meta::resource_version(&latest)}});
        match parts
            .parent
            .patch(&apps::HELM_RELEASES, namespace, name, None, Patch::Merge, &patch)
            .await
        {
            Err(error) if !error.is_not_found() => Err(Halt::Parent(error)),
            Ok(_) | Err(_) => Ok(Outcome::Done),
        }
    }

    pub(super) async fn dispose(&mut self, target: &Target) -> Result<(), Halt> {
        let parts = self.controller.parts;
        let Some(stored) = self.read(target).await? else {
            return Ok(());
        };
        self.mark(&stored, marks::origin(&self.release, &stored), None)
            .await?;
        // A failed upgrade leaves them guarded.
        self.unguard_claims(&stored).await?;
        let mut fate = parts.deployer.remove_release(&self.release, target).await;
        if fate == RemovalResult::Uninstall
            && let Err(error @ crate::Error::NoProgram(_)) = parts.helm.check().await
        {
            fate = parts
                .deployer
                .keep_release(target, KeepReason::NoHelm(error.to_string()))
                .await;
        }
        let stays = |why: &dyn std::fmt::Display| format!("release {target} stays in the cluster: {why}");
        match fate {
            RemovalResult::Uninstall => return self.uninstall(target).await,
            RemovalResult::Waiting(what) => {
                return Err(Halt::Waiting(format!("its uninstall is waiting for {what}")));
            }
            RemovalResult::Failed(problem) => return Err(failed(problem.reason(), problem)),
            RemovalResult::Released(why @ KeepReason::NoHelm(_)) => {
                self.event(EventType::Warning, reasons::HELM_RELEASE_FAILURE, &stays(&why));
            }
            RemovalResult::Released(why) => self.event(EventType::Normal, reasons::OBJECT_KEPT, &stays(&why)),
            RemovalResult::Held(subscription) => {
                let note = stays(&format_args!("Subscription {subscription} needs it"));
                self.event(EventType::Normal, reasons::OBJECT_KEPT, &note);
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

    pub(super) async fn uninstall(&mut self, target: &Target) -> Result<(), Halt> {
        let Some(stored) = self.read(target).await? else {
            return Ok(());
        };
        self.publish(
            &State::Running(Operation::Uninstall),
            Some((target, Some(&stored))),
        )
        .await?;
        self.execute(Operation::Uninstall, target, None).await
    }
}
