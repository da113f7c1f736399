//! Reports a release that keeps what it runs: a held or suspended one, or one whose new values wait for a window.

use std::time::Duration;

use deployer::ReleaseDrift;
use fleet_api::releases::Release;
use helm_plan::markers;
use helm_plan::spec::Target;
use helm_plan::status::State;
use helm_plan::stored::StoredRevision;
use jiff::Timestamp;
use k8s_client::Outcome;

use super::drift::RESYNC;
use super::{Pass, PassError};

fn warning(text: String) -> ReleaseDrift {
    let mut drift = ReleaseDrift::default();
    drift.skipped.push(text);
    drift
}

impl Pass<'_> {
    /// Its Source reports a hold, so the release itself delays nothing that does not depend on it.
    pub(super) async fn leave_alone(&mut self, release: &Release) -> Result<Outcome, PassError> {
        let target = Target::from_release(&self.release)?;
        let stored = self
            .read_newest(&target)
            .await?
            .filter(|it| it.info.status != "uninstalled");
        let why = if release.is_held { "held" } else { "suspended" };
        let Some(stored) = stored else {
            self.write_status(&State::Waiting(format!("it is {why}")), None)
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
        let note = format!(
            "it is {why}, and stays at its {} revision {}",
            stored.info.status, stored.revision
        );
        self.report_deployed(&target, &stored, warning(note)).await?;
        Ok(Outcome::After(RESYNC))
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
