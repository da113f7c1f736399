//! Reports a release that keeps what it runs: a held or suspended one, or one whose new values wait for a window.

use std::time::Duration;

use deployer::ReleaseDrift;
use fleet_api::reasons;
use fleet_api::releases::Release;
use helm_plan::spec::Target;
use helm_plan::status::{Failure, State};
use helm_plan::stored::StoredRevision;
use helm_plan::{markers, testing};
use jiff::Timestamp;
use k8s_client::Outcome;
use machinery::meta;

use super::drift::{RESYNC, SHORT_RESYNC};
use super::{Pass, PassError};

fn warning(text: String) -> ReleaseDrift {
    let mut drift = ReleaseDrift::default();
    drift.skipped.push(text);
    drift
}

impl Pass<'_> {
    /// Its Source reports a hold, so a healthy release delays nothing that does not depend on it.
    pub(super) async fn leave_alone(&mut self, release: &Release) -> Result<Outcome, PassError> {
        let target = Target::from_release(&self.release)?;
        let stored = self
            .read_newest(&target)
            .await?
            .filter(|it| it.info.status != "uninstalled");
        let why = if release.is_held { "held" } else { "suspended" };
        let Some(stored) = stored else {
            self.write_status(&State::waiting(format!("it is {why}")), None)
                .await?;
            self.record_with(
                State::Deployed,
                Vec::new(),
                warning(format!("it is {why}, and not installed")),
            );
            return Ok(Outcome::After(RESYNC));
        };
        if !stored.is_pending() {
            self.mark(&stored, markers::origin(&self.release, &stored), None)
                .await?;
        }
        self.report_stopped(&stored, why).await
    }

    /// Returns whether a release was suspended by a revision from which its application has gone back. Git still suspends it.
    pub(super) async fn is_still_suspended(&self, stored: &StoredRevision) -> Result<bool, PassError> {
        let owner = meta::controller(&self.release).filter(|_| markers::was_suspended(stored));
        let Some(owner) = owner else { return Ok(false) };
        let demand = self.controller.config.deployer.demand().await;
        Ok(demand.map_err(PassError::Waiting)?.has_gone_back(&owner.name))
    }

    /// Helm's own text about a failure is not reported, because the values that it may quote are unknown.
    pub(super) async fn report_stopped(
        &mut self,
        stored: &StoredRevision,
        why: &str,
    ) -> Result<Outcome, PassError> {
        let (target, status) = (stored.target(), &stored.info.status);
        let note = format!(
            "it is {why}, and stays at its {status} revision {}",
            stored.revision
        );
        let failure = if status == "deployed" {
            testing::recorded_failure(&self.release, stored)
        } else {
            Some(Failure {
                reason: reasons::HELM_RELEASE_FAILURE,
                message: "see `helm history` in the cluster".to_owned(),
            })
        };
        if let Some(mut failure) = failure {
            failure.message = format!("{note}; {}", failure.message);
            self.write_status(&State::Failed(failure.clone()), Some((&target, Some(stored))))
                .await?;
            return Err(PassError::Failed(failure));
        }
        self.report_deployed(&target, stored, warning(note)).await?;
        Ok(Outcome::After(SHORT_RESYNC))
    }

    pub(super) async fn await_window(
        &mut self,
        stored: &StoredRevision,
        opens: Timestamp,
    ) -> Result<Outcome, PassError> {
        let mut drift = warning("its values have changed in the cluster, and wait for a window".to_owned());
        drift.skipped.extend(self.check_tests(stored, false).await?);
        self.report_deployed(&stored.target(), stored, drift).await?;
        let remaining = Duration::try_from(opens.duration_since(self.controller.config.env.now()));
        Ok(Outcome::After(remaining.unwrap_or_default().min(RESYNC)))
    }
}
