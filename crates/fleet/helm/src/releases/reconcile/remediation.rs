//! Counts failed attempts, undoes them, and ends one that a newer desired state has made pointless.

use deletion::Cause;
use fleet_api::apps::{HelmRelease, RemediationStrategy};
use fleet_api::reasons;
use helm_plan::command::Operation;
use helm_plan::remediation;
use helm_plan::spec::{self, Target};
use helm_plan::status::{Failure, State};
use machinery::meta;
use serde_json::json;

use super::guard::{Run, ids, lists};
use super::{Pass, PassError, failed, generation, retry_key};

impl Pass<'_> {
    /// Returns a digest of all whose change allows new attempts.
    fn desired_state(&self) -> String {
        spec::digest(&json!([
            retry_key(&self.release),
            self.controller.sources.digests(meta::name(&self.release))
        ]))
    }

    /// Returns the last failure if no retry is left.
    pub(super) fn exhausted(&self) -> Option<PassError> {
        remediation::failures(&self.release, &self.desired_state()).filter(|it| it.exhausted)?;
        let reason = if self.failed_test.is_some() {
            reasons::TEST_FAILED
        } else {
            reasons::HELM_RELEASE_FAILURE
        };
        Some(failed(reason, HelmRelease::view(&self.release).status().notes()?))
    }

    /// Returns whether the next pass has something else to deploy.
    pub(super) fn is_superseded(&self) -> bool {
        let (controller, name) = (self.controller, meta::name(&self.release));
        let latest = controller.releases.get(Some(&controller.config.namespace), name);
        latest.is_some_and(|it| generation(&it) != generation(&self.release))
            || controller.sources.has_newer(name) && self.closed_until().is_none()
    }

    /// Responds to the failure of a new revision or of its tests, and returns what the pass reports.
    pub(super) async fn remediate(
        &mut self,
        operation: Operation,
        target: &Target,
        mut failure: Failure,
    ) -> PassError {
        let response = remediation::respond(&self.release, operation, &self.desired_state());
        let Some(response) = response.filter(|_| !self.is_superseded()) else {
            return PassError::Failed(failure);
        };
        if response.failures.exhausted {
            failure.message += &format!(
                "; after {} attempt(s), it waits for a change or `tombolo sync`",
                response.failures.count
            );
        }
        let status = json!({"status": {"failures": response.failures, "notes": failure.message}});
        if self.patch_status(status).await.is_err() {
            tracing::debug!(
                name = meta::name(&self.release),
                "a failed attempt is not counted"
            );
        }
        let undone = match response.undo {
            Some(RemediationStrategy::Rollback) => self.undo_by_rollback(target).await,
            Some(RemediationStrategy::Uninstall) => self.undo_by_uninstall(target).await,
            None => Ok(None),
        };
        let note = match undone {
            Ok(note) => note,
            Err(PassError::Failed(Failure { message, .. }) | PassError::Waiting(message)) => {
                Some(format!("it could not be undone: {message}"))
            }
            Err(error) => return error,
        };
        failure.message.extend(note.map(|it| format!("; {it}")));
        PassError::Failed(failure)
    }

    async fn undo_by_rollback(&mut self, target: &Target) -> Result<Option<String>, PassError> {
        let history = self.history(target).await?;
        let Some(good) = remediation::last_good(&history) else {
            return Ok(None);
        };
        let newest = history.iter().max_by_key(|it| it.revision);
        let restored = Box::pin(self.apply(Operation::Rollback(good.revision), target, None, newest)).await?;
        self.mark(
            &restored,
            &self.origin,
            Some(good.inputs().unwrap_or(remediation::ROLLED_BACK)),
        )
        .await?;
        self.unguard_data(&restored).await?;
        self.publish(
            &State::Running(Operation::Rollback(good.revision)),
            Some((target, Some(&restored))),
        )
        .await?;
        Ok(Some(format!("it was rolled back to revision {}", good.revision)))
    }

    /// This is a step back, so the deployer keeps all data.
    async fn undo_by_uninstall(&mut self, target: &Target) -> Result<Option<String>, PassError> {
        let history = self.history(target).await?;
        let Some(newest) = history
            .iter()
            .max_by_key(|it| it.revision)
            .filter(|it| it.info.status != "uninstalled")
        else {
            return Ok(None);
        };
        // Helm knows only the newest revision, which may have failed before it deleted what it lacks.
        let (known, mut earlier) = (
            ids([newest]),
            ids(history.iter().filter(|it| it.info.status == "deployed")),
        );
        earlier.retain(|it| !lists(&known, it));
        let mut run = Run::stepping_back(target, newest);
        self.publish(
            &State::Running(Operation::Uninstall),
            Some((target, Some(newest))),
        )
        .await?;
        Box::pin(self.execute(&mut run, None)).await?;
        if !earlier.is_empty() {
            let member = self.identity(&target.namespace).await?.existing;
            for permit in self
                .drop_objects(target, Cause::FailedInstall, &earlier, None)
                .await?
            {
                self.delete(&member, &permit).await?;
            }
        }
        self.publish(&State::Running(Operation::Uninstall), Some((target, None)))
            .await?;
        Ok(Some("it was uninstalled, and its data stays".to_owned()))
    }
}
