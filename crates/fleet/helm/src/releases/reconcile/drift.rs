//! Decides when the deployer checks a deployed release for drift, and when it repairs it.

use std::time::Duration;

use clock::MutexExt as _;
use deployer::plan::ObjectId;
use deployer::{DriftPolicy, ReleaseDrift, Restore};
use fleet_api::annotations;
use helm_plan::stored::StoredRevision;
use k8s_client::EventType;
use machinery::meta;
use runtime::Chain;

use super::{Pass, PassError};

/// The resync interval of a deployed release, which may have been changed by hand.
pub(super) const RESYNC: Duration = Duration::from_mins(10);
/// The same if drift is repaired, or has been found.
pub(super) const SHORT_RESYNC: Duration = Duration::from_mins(1);
/// The delay of the check after Helm has run. The member may have dropped a field, and an upgrade may have left one that
/// the chart removed.
const AFTER_RUN: Duration = Duration::from_secs(5);

impl Pass<'_> {
    /// Returns the last `tombolo sync` as the annotation that marks it as done on Helm's Secret, so that a restart does
    /// not repeat it. HelmReleases that share a release each have their own key.
    pub(super) fn sync_request(&self) -> Option<(String, &str)> {
        let request = meta::annotation(&self.release, annotations::SYNC)?;
        Some((
            format!("{}-{}", annotations::SYNC, meta::uid(&self.release)),
            request,
        ))
    }

    pub(super) fn is_sync_due(&self, stored: &StoredRevision) -> bool {
        self.sync_request()
            .is_some_and(|(key, request)| meta::annotation(&stored.secret, &key) != Some(request))
    }

    pub(super) fn previous_drift(&self) -> ReleaseDrift {
        let records = self.controller.records();
        let record = records.get(meta::name(&self.release));
        record.map(|it| it.drift.clone()).unwrap_or_default()
    }

    /// Returns the drift, and the time until the next check.
    pub(super) async fn check_drift(
        &self,
        stored: &StoredRevision,
    ) -> Result<(ReleaseDrift, Duration), PassError> {
        let policy = match DriftPolicy::of(&self.release) {
            Ok(policy) => policy,
            Err(problem) => {
                let mut drift = ReleaseDrift::default();
                drift.remaining.push(format!("drift is not checked: {problem}"));
                return Ok((drift, RESYNC));
            }
        };
        if self.has_run {
            return Ok((ReleaseDrift::default(), AFTER_RUN));
        }
        let (effective, mut previous) = if self.is_sync_due(stored) {
            (DriftPolicy::Repair, ReleaseDrift::default())
        } else {
            (policy, self.previous_drift())
        };
        let member = self.identity(meta::namespace(&stored.secret)).await?.deploying;
        let (name, holders) = (meta::name(&self.release), &self.controller.holders);
        let is_holder = holders.locked().remove(name);
        if is_holder {
            previous.check_again();
        }
        let deployer = &self.controller.config.deployer;
        let check = deployer.check_release(&member, &self.release, stored, effective, previous);
        let checked = check
            .await
            .inspect_err(|_| holders.locked().extend(is_holder.then(|| name.to_owned())));
        let mut drift = checked.map_err(PassError::Member)?;
        if !drift.returned.is_empty() {
            let (target, objects) = (&stored.target(), &stored.objects());
            for object in &drift.returned {
                let restore = Restore {
                    is_moved: false,
                    target,
                    objects,
                    object,
                    earlier: &[],
                };
                match deployer.restore(&member, restore).await {
                    Err(error) if error.api().is_some() => drift.remaining.push(format!(
                        "{} cannot be taken back from a manifest: {}",
                        ObjectId::from_object(object),
                        Chain(&error)
                    )),
                    result => result.map_err(PassError::Member)?,
                }
            }
        }
        drift.redact(|it| self.redactor.apply(it));
        for message in &drift.repaired {
            self.event(EventType::Normal, "DriftRepaired", message);
        }
        if drift.awaits_return || !drift.returned.is_empty() && self.previous_drift().returned.is_empty() {
            return Ok((drift, AFTER_RUN));
        }
        let is_watched = policy == DriftPolicy::Repair || !drift.remaining.is_empty();
        Ok((drift, if is_watched { SHORT_RESYNC } else { RESYNC }))
    }
}
