//! Runs one operation of Helm, and leaves the release in a state that the next can start from.

use fleet_api::releases::Release;
use fleet_api::{annotations, reasons};
use helm_plan::command::Operation;
use helm_plan::patches::Patches;
use helm_plan::remediation::ROLLED_BACK;
use helm_plan::spec::{DesiredRelease, Target};
use helm_plan::status::State;
use helm_plan::stored::StoredRevision;
use helm_plan::{markers, output, plan};
use k8s_client::EventType;
use machinery::meta;
use serde_json::json;

use super::guard::Run;
use super::{Controller, Pass, PassError, failed};
use crate::admission::Admission;
use crate::gateway::Edits;
use crate::program::Job;
use crate::pull::Chart;

impl Pass<'_> {
    /// Returns the new revision, or remediates its failure.
    pub(super) async fn install_or_upgrade(
        &mut self,
        operation: Operation,
        desired: &DesiredRelease,
        chart: &Chart,
        before: Option<&StoredRevision>,
    ) -> Result<StoredRevision, PassError> {
        let target = &desired.target;
        Patches::new(&self.release["spec"], &target.namespace).map_err(|it| failed("InvalidSpec", it))?;
        if let Some(before) = before.filter(|it| {
            plan::is_downgrade_at_takeover(&self.release, desired, it, &chart.version)
                && !self.is_sync_due(it)
        }) {
            let (deployed, wanted) = (&before.chart.version, &chart.version);
            let message = format!(
                "Flux has deployed version {deployed} of release {target}, and a takeover does not go back to {wanted}; correct the \
                 version, or confirm it with `tombolo sync`"
            );
            return Err(failed("Downgrade", message));
        }
        match Box::pin(self.apply(operation, target, Some((chart, desired)), before)).await {
            Err(PassError::Failed(failure)) if self.has_revision => {
                Err(Box::pin(self.remediate(operation, target, failure)).await)
            }
            result => result,
        }
    }

    pub(super) async fn unlock(
        &self,
        target: &Target,
        pending: &StoredRevision,
    ) -> Result<Option<StoredRevision>, PassError> {
        self.write(&self.interrupted(pending).await?).await?;
        let note = format!(
            "revision {} of release {target} was left {}",
            pending.revision, pending.info.status
        );
        self.event(EventType::Warning, "HelmReleaseUnlocked", &note);
        match self.read(target).await? {
            Some(stored) if stored.is_pending() => {
                Err(PassError::Waiting(format!("release {target} is locked again")))
            }
            stored => Ok(stored),
        }
    }

    /// Installs, upgrades or rolls back, and returns the new revision.
    pub(super) async fn apply(
        &mut self,
        operation: Operation,
        target: &Target,
        content: Option<(&Chart, &DesiredRelease)>,
        before: Option<&StoredRevision>,
    ) -> Result<StoredRevision, PassError> {
        let chart = content.map(|it| it.0);
        if let Some((chart, desired)) = content {
            self.write_crds(operation, chart, desired).await?;
        }
        // Set the origin label first: Helm copies it to the new revision, even if this process dies.
        if let Some(before) = before.filter(|_| operation != Operation::Install) {
            self.mark(before, &self.origin, None).await?;
        }
        self.publish(&State::Running(operation), Some((target, before)))
            .await?;
        let mut run = Run::new(operation, target, before);
        let mut result = self.execute(&mut run, content).await;
        let has_error = |result: &Result<(), PassError>, test: fn(&str) -> bool| matches!(result, Err(PassError::Failed(it)) if test(&it.message));
        if has_error(&result, output::is_ownership_conflict) {
            run.takes_ownership = true;
            let second = self.execute(&mut run, content).await;
            if !has_error(&second, output::is_unknown_flag) {
                result = second;
            }
        }
        self.has_revision = run.has_revision;
        if result.is_ok() || run.leftovers.has_updated && matches!(result, Err(PassError::Failed(_))) {
            Box::pin(self.delete_leftovers(&mut run)).await?;
        }
        self.collect_skipped(&run, chart.filter(|_| result.is_ok()))
            .await?;
        let mut after = self.read(target).await?;
        // `--replace` supersedes the uninstalled revision first. If no new one follows, Helm refuses the name for good.
        if let Some(before) =
            before.filter(|_| operation == Operation::Install && after.is_none() && !run.has_revision)
        {
            let mut secret = before.secret.clone();
            meta::ensure_metadata(&mut secret).remove("resourceVersion");
            self.write(&secret).await?;
            after = self.read(target).await?;
        }
        match (result, after) {
            (_, Some(stored)) if run.is_unchanged => Ok(stored),
            (Ok(()), Some(stored)) if stored.info.status == "deployed" => {
                let note = format!(
                    "revision {} of release {target} has chart version {}",
                    stored.revision, stored.chart.version
                );
                self.event(EventType::Normal, reasons::HELM_RELEASE_UPDATED, &note);
                Ok(stored)
            }
            (Ok(()), _) => Err(PassError::Waiting(format!(
                "release {target} was changed concurrently"
            ))),
            (Err(PassError::Failed(failure)), mut after) => {
                if let Some(chart) = chart {
                    self.controller.config.helm.0.pulls.evict(chart);
                }
                // A Helm that was killed leaves its revision pending.
                if let Some(pending) = after
                    .as_ref()
                    .filter(|it| it.is_pending() && !output::is_locked(&failure.message))
                {
                    after = self.unlock(target, pending).await?;
                }
                if let Some(after) = after
                    .as_ref()
                    .filter(|it| !it.is_pending() && it.info.status != "uninstalled")
                {
                    let is_rolled_back = run.has_revision && after.info.status == "deployed";
                    let inputs = before.and_then(StoredRevision::inputs).unwrap_or(ROLLED_BACK);
                    self.mark(after, &self.origin, is_rolled_back.then_some(inputs))
                        .await?;
                    // The rollback of an atomic upgrade has brought back what that had left behind.
                    if is_rolled_back {
                        Box::pin(self.unguard_data(after)).await?;
                    }
                }
                self.publish(&State::Failed(failure.clone()), Some((target, after.as_ref())))
                    .await?;
                Err(PassError::Failed(failure))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Runs Helm, and decides on its writes meanwhile.
    pub(super) async fn execute(
        &mut self,
        run: &mut Run<'_>,
        content: Option<(&Chart, &DesiredRelease)>,
    ) -> Result<(), PassError> {
        let (operation, target) = (run.operation, run.target);
        let Controller { config, stop, .. } = self.controller;
        let identity = self.identity(&target.namespace).await?;
        let member = if operation == Operation::Uninstall {
            identity.existing
        } else {
            identity.deploying
        };
        let mut spec = operation.spec(&self.release);
        // Helm fails if it may not create the namespace, even one that exists.
        if identity.is_team {
            spec["createNamespace"] = json!(false);
        }
        if let Some(before) = run
            .before
            .filter(|_| operation == Operation::Install && spec["replace"] != true)
        {
            if meta::label(&before.secret, annotations::ORIGIN).is_none() {
                let message = format!(
                    "release {target} was uninstalled with --keep-history; set the HelmChart's replace to true to reuse its name"
                );
                return Err(failed(reasons::HELM_RELEASE_FAILURE, message));
            }
            spec["replace"] = json!(true);
        }
        let (admission, requests) = Admission::channel();
        let job = Job {
            operation,
            target,
            spec: &spec,
            content,
            admission: if run.needs_admission() {
                admission
            } else {
                Admission::default()
            },
            takes_ownership: run.takes_ownership,
            edits: Edits {
                labels: Release::of(&self.release)
                    .iter()
                    .flat_map(Release::labels)
                    .collect(),
                is_adopted: self.origin != markers::CREATED,
                revision: run.revision.clone(),
            },
        };
        let result = tokio::select! {
            biased;
            result = config.helm.execute(&job, &member, &config.env, stop) => result,
            never = Box::pin(self.admit(run, requests)) => match never {},
        };
        self.teams = Default::default();
        if let Some((chart, _)) = content.filter(|_| result.is_err()) {
            self.mask_defaults(&helm_plan::archive::default_values(&chart.archive));
        }
        if let Some(before) = run.before.filter(|_| result.is_err()) {
            self.mask_defaults(&before.defaults);
        }
        if run.is_abandoned && result.is_err() {
            self.has_run = true;
            return Err(failed(
                reasons::HELM_RELEASE_FAILURE,
                "it had not become ready when a newer change arrived",
            ));
        }
        let refusal = run
            .refusal
            .take()
            .filter(|_| result.is_err() && !run.has_revision);
        self.has_run = refusal.is_none() && !run.is_unchanged;
        tracing::info!(namespace = config.namespace, release = %target, ?operation, succeeded = result.is_ok(), "helm ran");
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        result.map_err(|error| {
            PassError::from_helm(error.redacted(&self.redactor), reasons::HELM_RELEASE_FAILURE, "")
        })
    }
}
