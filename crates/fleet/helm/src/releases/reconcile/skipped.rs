//! Reports what Helm did not do, and replaces the CRDs in a chart's `crds/`, which Helm only creates.

use deletion::{Cause, ObjectId};
use fleet_api::apps::{HelmOptions, HelmRelease};
use fleet_api::releases::Release;
use fleet_api::{kubernetes, reasons};
use helm_plan::command::Operation;
use helm_plan::spec::DesiredRelease;
use helm_plan::stored::StoredRevision;
use helm_plan::{archive, output, skipped};
use k8s_client::Patch;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use super::guard::Run;
use super::{Pass, PassError, failed};
use crate::pull::Chart;

impl Pass<'_> {
    fn skips_crds(&self) -> bool {
        HelmRelease::view(&self.release).spec().options().skip_crds() == Some(true)
    }

    fn replaces_crds(&self) -> bool {
        HelmRelease::view(&self.release).spec().options().replace_crds() == Some(true) && !self.skips_crds()
    }

    /// Notes what a run and those before it did not do. `deployed` is its chart, if it has succeeded.
    pub(super) async fn collect_skipped(
        &mut self,
        run: &Run<'_>,
        deployed: Option<&Chart>,
    ) -> Result<(), PassError> {
        let member = self.identity(&run.target.namespace).await?.existing;
        let mut all = run.deletions.kept_hooks.clone();
        all.dedup();
        for entry in run.before.map(skipped::entries).unwrap_or_default() {
            let is_replaced = all.contains(&entry) || deployed.is_some() && skipped::is_outdated(&entry);
            let live = self.get(&member, &entry).await?;
            if !is_replaced && live.is_some_and(|it| skipped::holds(&entry, &it, run.target)) {
                all.push(entry);
            }
        }
        // Only the archive has the CRDs of subcharts. One that is missing belongs to a subchart that is disabled.
        let chart = deployed.filter(|_| !self.skips_crds() && !self.replaces_crds());
        for crd in chart
            .and_then(|it| archive::crds(&it.archive, None).ok())
            .unwrap_or_default()
        {
            let live = self.get(&member, &crd).await?;
            all.extend(
                live.filter(|it| skipped::crd_differs(&crd, it))
                    .as_ref()
                    .map(skipped::outdated),
            );
        }
        self.skipped = all;
        Ok(())
    }

    /// Returns a warning for each thing that is still not done. With `replaceCRDs`, an edit or a sync replaces the CRDs.
    pub(super) async fn check_skipped(
        &self,
        desired: &DesiredRelease,
        stored: &StoredRevision,
    ) -> Result<Vec<String>, PassError> {
        let (target, mut remaining) = (&desired.target, Vec::<Value>::new());
        let member = self.identity(&target.namespace).await?.existing;
        let recorded = [self.skipped.clone(), skipped::entries(stored)].concat();
        for entry in recorded {
            if self
                .get(&member, &entry)
                .await?
                .is_some_and(|it| skipped::holds(&entry, &it, target))
            {
                remaining.push(entry);
            }
        }
        let left = Vec::from_iter(
            remaining
                .extract_if(.., |it| skipped::is_left_behind(it))
                .map(|it| ObjectId::from_object(&it)),
        );
        if !left.is_empty() {
            self.drop_objects(target, Cause::Upgrade, &left, None).await?;
        }
        for crd in stored.crds() {
            let resource = &kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
            match member.get_opt(resource, None, meta::name(&crd)).await {
                Ok(Some(live)) if !skipped::crd_differs(&crd, &live) => {}
                Ok(_) => remaining.push(skipped::outdated(&crd)),
                Err(error) if error.is_forbidden() => {}
                Err(error) => return Err(PassError::Member(error)),
            }
        }
        let is_replacing =
            self.replaces_crds() && !self.has_run && (self.is_edited || self.is_sync_due(stored));
        if is_replacing && remaining.iter().any(skipped::is_outdated) {
            let chart = self.pull(desired, stored.published_version().to_owned()).await?;
            self.write_crds(Operation::Upgrade, &chart, desired).await?;
        }
        remaining.retain(|it| !(skipped::is_outdated(it) && (is_replacing || self.skips_crds())));
        let mut warnings = Vec::from_iter(
            remaining
                .iter()
                .map(|it| skipped::warning(it, self.replaces_crds())),
        );
        if Release::of(&self.release).is_some() {
            for warning in &mut warnings {
                *warning = warning.replace(
                    skipped::CRD_REMEDY,
                    "set the HelmRelease's upgrade.crds to CreateReplace",
                );
            }
        }
        warnings.sort();
        warnings.dedup();
        Ok(warnings)
    }

    /// Writes the CRDs that an operation's options ask for. Only a root's release has `createCRDs`.
    pub(super) async fn write_crds(
        &self,
        operation: Operation,
        chart: &Chart,
        desired: &DesiredRelease,
    ) -> Result<(), PassError> {
        let spec = operation.spec(&self.release);
        let (options, only_creates) = (HelmOptions::view(&spec), spec["createCRDs"] == true);
        if options.skip_crds() == Some(true) || options.replace_crds() != Some(true) && !only_creates {
            return Ok(());
        }
        let member = self.identity(&desired.target.namespace).await?.deploying;
        let values = Release::of(&self.release).map(|_| &desired.values);
        for crd in archive::crds(&chart.archive, values)
            .map_err(|error| failed(reasons::HELM_RELEASE_FAILURE, error))?
        {
            if only_creates && self.get(&member, &crd).await?.is_some() {
                continue;
            }
            let patch = Patch::Apply {
                manager: "helm".to_owned(),
                force: true,
            };
            let (resource, name) = (&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, meta::name(&crd));
            match member.patch(resource, None, name, None, patch, &crd).await {
                Err(error) if error.api().is_some() => {
                    let message = format!(
                        "cannot replace CRD {name}: {}",
                        output::with_remedy(&Chain(&error).to_string())
                    );
                    return Err(failed(reasons::HELM_RELEASE_FAILURE, message));
                }
                other => other.map(drop).map_err(PassError::Member)?,
            }
        }
        Ok(())
    }
}
