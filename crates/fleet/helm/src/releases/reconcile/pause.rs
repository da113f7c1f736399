//! Observes a paused release, and confirms the pause once all releases of its Description have seen it.

use deployer::{DriftPolicy, ReleaseDrift};
use fleet_api::annotations::SYNC;
use fleet_api::cause::Reason;
use fleet_api::pause::{self, Confirmation};
use fleet_api::recovery;
use helm_plan::plan::{self, Step};
use helm_plan::spec::Target;
use helm_plan::status::{self, State};
use helm_plan::testing;
use k8s_client::Outcome;
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

use super::drift::SHORT_RESYNC;
use super::{Controller, Pass, PassError, Record, generation};

fn title(release: &Value) -> String {
    let name =
        Target::from_release(release).map_or_else(|_| meta::name(release).to_owned(), |it| it.to_string());
    format!("release {name}")
}

impl Controller<'_> {
    /// Returns the pauses of a HelmRelease's Description, if it has any.
    pub(super) fn pauses_of(&self, release: &Value) -> Option<String> {
        let (config, owner) = (self.config, meta::controller(release)?);
        let Some(description) = config.descriptions.get(Some(&config.namespace), &owner.name) else {
            // A recovery creates the HelmReleases of a held Description, which this cache may not have yet.
            let is_recovered =
                meta::annotation(release, recovery::RECOVERED).is_some() && !meta::is_deleting(release);
            return is_recovered.then(|| recovery::HOLD.to_owned());
        };
        pause::in_effect(&description).map(str::to_owned)
    }

    /// Returns the confirmation of a Description's pauses, unless Helm may still be running for it.
    pub(in crate::releases) fn confirmation(&self, description: &Value) -> Option<Confirmation> {
        let pauses = pause::in_effect(description)?.to_owned();
        let (owned, mut changes) = (self.releases_of(description), Vec::new());
        let charts = Vec::from_iter(status::charts(description).filter(|_| !meta::is_deleting(description)));
        for release in &owned {
            let own = self
                .records()
                .get(meta::name(release))?
                .pause
                .clone()
                .filter(|it| it.pauses == pauses)?;
            match charts.iter().position(|it| it.1 == meta::name(release)) {
                None => changes.push(format!("remove {}", title(release))),
                Some(index) if status::is_current(description, index, release) => {
                    changes.extend(own.changes);
                    // A paused HelmRelease is not updated, so it has not seen the request.
                    let requested = meta::annotation(description, SYNC);
                    if requested.is_some() && requested != meta::annotation(release, SYNC) {
                        changes.push(format!(
                            "revert all drift of {}, as `tombolo sync` requested",
                            title(release)
                        ));
                    }
                }
                Some(_) => changes.push(format!("upgrade {}", title(release))),
            }
        }
        let new = charts
            .iter()
            .filter(|(_, name)| owned.iter().all(|it| meta::name(it) != name));
        changes.extend(new.map(|(chart, _)| format!("install HelmChart {}", text(&chart["name"]))));
        Some(Confirmation { pauses, changes })
    }
}

impl Pass<'_> {
    /// Records the state of a paused release without changing it.
    pub(super) async fn observe(mut self, pauses: String) -> Outcome {
        let mut record = Record {
            generation: generation(&self.release),
            state: State::Waiting(Reason::Paused),
            workloads: Vec::new(),
            retry: None,
            failed_test: None,
            drift: ReleaseDrift::default(),
            pause: None,
        };
        let changes = Box::pin(self.pending_changes(&mut record)).await;
        let changes = changes.unwrap_or_else(|_| vec![format!("cannot compare {}", title(&self.release))]);
        record.pause = Some(Confirmation { pauses, changes });
        self.record(record);
        Outcome::After(SHORT_RESYNC)
    }

    /// Returns what a resume would change, and fills in the record.
    async fn pending_changes(&mut self, record: &mut Record) -> Result<Vec<String>, PassError> {
        if fleet_api::releases::is_stopped(&self.release) {
            let target = Target::from_release(&self.release)?;
            if let Some(stored) = self.read(&target).await? {
                record.workloads = self.read_workloads(&target, &stored).await?;
                if stored.info.status != "deployed"
                    || testing::recorded_failure(&self.release, &stored).is_some()
                {
                    return Ok(Vec::new());
                }
            }
            record.state = State::Deployed;
            return Ok(Vec::new());
        }
        let mut desired = self.declared()?;
        self.compose_values(&mut desired).await?;
        let (config, release) = (self.controller.config, &self.release);
        let Some(stored) = self.read(&desired.target).await? else {
            return Ok(vec![format!("install {}", title(release))]);
        };
        record.workloads = self.read_workloads(&desired.target, &stored).await?;
        let step = plan::step(&plan::View {
            release,
            desired: &desired,
            stored: Some(&stored),
            pulled: None,
            now: config.env.now(),
        });
        if !matches!(step, Step::UpToDate | Step::Adopt) {
            return Ok(vec![format!(
                "upgrade {} from its revision {}",
                title(release),
                stored.revision
            )]);
        }
        record.state = testing::recorded_failure(release, &stored).map_or(State::Deployed, State::Failed);
        let policy = DriftPolicy::of(release).unwrap_or(DriftPolicy::Ignore);
        let repairs = policy == DriftPolicy::Repair || self.is_sync_due(&stored);
        let read_only = if repairs { DriftPolicy::Report } else { policy };
        let member = self.identity(&desired.target.namespace).await?.deploying;
        let check =
            config
                .deployer
                .check_release(&member, release, &stored, read_only, self.previous_drift());
        record.drift = check.await.map_err(PassError::Member)?;
        record.drift.redact(|it| self.redactor.apply(it));
        let reverted = record.drift.remaining.iter().filter(|_| repairs);
        Ok(reverted.map(|it| format!("revert {it}")).collect())
    }
}
