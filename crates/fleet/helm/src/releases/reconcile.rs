//! Reconciles one HelmRelease: reads what Helm stored, runs the steps that `helm_plan::plan` returns and writes the
//! status.

mod deletions;
mod dependencies;
mod drift;
mod guard;
mod hooks;
mod identity;
mod import;
mod leftovers;
mod operation;
mod pause;
mod pull;
mod remediation;
mod remove;
mod siblings;
mod skipped;
mod stopped;
mod takeover;
mod testing;
mod values;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::{Backoff, MutexExt as _};
use distribution::mask::Redactor;
use fleet_api::apps::HelmRelease;
use fleet_api::feed::Feed;
use fleet_api::releases::Release;
use fleet_api::{annotations, apps, kubernetes, reasons};
use futures::future::BoxFuture;
use helm_plan::command::Operation;
use helm_plan::patches::Patches;
use helm_plan::plan::{self, Step};
use helm_plan::spec::{DesiredRelease, SpecError, Target};
use helm_plan::status::{self, Failure, State};
use helm_plan::stored::{self, StoredRevision};
use helm_plan::workload::Workload;
use helm_plan::{markers, output};
use k8s_client::{EventType, ListOptions, Outcome, Patch};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::report::read_workload;
use super::{Controller, Mode, Record, Retry, generation, retry_key};
use crate::error::Error;
use crate::pull::Chart;

/// The polling interval for a release that another process has locked.
const LOCK_POLL: Duration = Duration::from_secs(10);

/// Whose content a release gets.
#[derive(PartialEq, Eq)]
enum Owner {
    Own,
    /// A commit has given the release to another application, so this one only reports its state.
    Peer,
}
/// The delay after the first failure. It doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum delay after a failed operation, each of which adds a revision and may restart pods.
const MAX_BACKOFF: Duration = Duration::from_hours(1);
/// The maximum delay after any other failure.
const MAX_IDLE_BACKOFF: Duration = Duration::from_mins(5);

/// How often the deployer is asked about an uninstall that has failed, because the release may be wanted again.
const UNINSTALL_POLL: Duration = Duration::from_secs(15);

/// Why a pass ended early.
enum PassError {
    /// The release failed, and backs off.
    Failed(Failure),
    /// The pass waits for something that should happen soon.
    Waiting(String),
    /// A request to the member failed. The status is left unchanged, because it may be the only record of an
    /// interrupted run.
    Member(k8s_client::Error),
    /// A request to the hub failed.
    Hub(k8s_client::Error),
    /// An uninstall that has failed is still due, and is tried again after this time.
    BackingOff(Duration),
    /// The controller is stopping.
    Interrupted,
}

fn failed(reason: &'static str, message: impl ToString) -> PassError {
    let message = message.to_string();
    PassError::Failed(Failure { reason, message })
}

impl From<SpecError> for PassError {
    fn from(error: SpecError) -> Self {
        failed("InvalidSpec", error)
    }
}

impl From<stored::DecodeError> for PassError {
    fn from(error: stored::DecodeError) -> Self {
        failed(reasons::HELM_RELEASE_FAILURE, error)
    }
}

impl PassError {
    fn from_helm(error: Error, reason: &'static str, context: &str) -> Self {
        match error {
            Error::NoBinary(_) => failed(reasons::CHARTS_NOT_EXECUTED, error),
            Error::Failed(text) => failed(reason, format!("{context}{text}")),
            Error::Interrupted => Self::Interrupted,
        }
    }
}

/// An exclusive lock on some releases for one pass.
struct Lock<'a>(&'a Mutex<Vec<Target>>, Vec<Target>);

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.0.locked().retain(|it| !self.1.contains(it));
    }
}

impl Controller<'_> {
    /// Boxed because the compiler cannot prove that a future borrowed through a closure is `Send`.
    pub(super) fn reconcile(&self, name: String) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let Some(release) = self.releases.get(Some(&self.config.namespace), &name) else {
                self.records().remove(&name);
                self.rendered.locked().remove(&name);
                self.sources
                    .record(&name, Default::default(), &self.config.member);
                let records = self.records();
                let workloads = || records.values().flat_map(|it| &it.workloads);
                self.watches
                    .retain(|kind| workloads().any(|it| it.0.resource.kind == *kind));
                return Outcome::Done;
            };
            if self.mode == Mode::Uninstall && !meta::is_deleting(&release) {
                return Outcome::Done;
            }
            let retry = self.records().get(&name).and_then(|it| it.retry.clone());
            let pauses = self.pauses_of(&release);
            let retry = retry.filter(|it| {
                pauses.is_none() && it.retry_key == retry_key(&release) && !self.sources.has_newer(&name)
            });
            if let Some(retry) = retry
                .as_ref()
                .filter(|it| it.due > Instant::now() && !meta::is_deleting(&release))
            {
                return Outcome::After(retry.due - Instant::now());
            }
            let Some(_lock) = self.lock(&release) else {
                return Outcome::After(Duration::from_secs(1));
            };
            let pass = Pass {
                controller: self,
                release: Value::clone(&release),
                is_edited: retry.is_some()
                    || HelmRelease::view(&release)
                        .status()
                        .observed_generation()
                        .is_some_and(|it| it != meta::generation(&release)),
                retry,
                has_run: false,
                has_revision: false,
                failed_test: None,
                declared_inputs: None,
                public_values: None,
                origin: markers::CREATED.to_owned(),
                skipped: Vec::new(),
                redactor: Redactor::default(),
                teams: Mutex::default(),
            };
            match pauses {
                Some(pauses) => pass.observe(pauses).await,
                None => pass.run().await,
            }
        })
    }

    fn lock(&self, release: &Value) -> Option<Lock<'_>> {
        let targets: Vec<Target> = Target::from_release(release)
            .into_iter()
            .chain(Target::claimed_by(release))
            .collect();
        let mut locked = self.locks.locked();
        if targets.iter().any(|it| locked.contains(it)) {
            return None;
        }
        locked.extend(targets.iter().cloned());
        Some(Lock(&self.locks, targets))
    }
}

/// One pass over a HelmRelease.
struct Pass<'a> {
    controller: &'a Controller<'a>,
    /// The HelmRelease at the start of the pass, with the status that the pass has written.
    release: Value,
    /// Set if an attempt with the same retry key has failed.
    retry: Option<Retry>,
    /// Whether the spec has changed since the release was last deployed.
    is_edited: bool,
    /// Whether Helm was run on the release.
    has_run: bool,
    /// Whether its last run has made a revision.
    has_revision: bool,
    failed_test: Option<Feed>,
    /// If some values are in the member, the inputs without those.
    declared_inputs: Option<String>,
    /// The values that messages may quote, unless all may.
    public_values: Option<Value>,
    /// The origin of the desired release: created or adopted.
    origin: String,
    /// What the run of this pass did not do; see [`helm_plan::skipped`].
    skipped: Vec<Value>,
    redactor: Redactor,
    /// The Teams of the namespaces that were read since Helm last ran.
    teams: Mutex<BTreeMap<String, Option<String>>>,
}

impl Pass<'_> {
    async fn run(mut self) -> Outcome {
        let result = if meta::is_deleting(&self.release) {
            self.remove().await
        } else {
            self.deploy().await
        };
        match result {
            Ok(outcome) => outcome,
            Err(PassError::Failed(failure)) => self.fail(failure).await,
            Err(PassError::Waiting(reason)) => {
                self.set_state(State::waiting(reason));
                Outcome::Retry
            }
            Err(PassError::Member(error)) => {
                let unconfirmed = deployer::explain_identity(&error);
                let reason = if error.api().is_some() || unconfirmed.is_some() {
                    "Refused"
                } else {
                    "Unreachable"
                };
                let message = unconfirmed
                    .unwrap_or_else(|| output::with_remedy(&self.redactor.apply(&Chain(&error).to_string())));
                self.set_state(State::Failed(Failure { reason, message }));
                Outcome::Retry
            }
            Err(PassError::Hub(error)) => {
                tracing::debug!(name = meta::name(&self.release), error = %Chain(&error), "HelmRelease not updated");
                Outcome::Retry
            }
            Err(PassError::BackingOff(delay)) => Outcome::After(delay.min(UNINSTALL_POLL)),
            Err(PassError::Interrupted) => Outcome::Done,
        }
    }

    async fn deploy(&mut self) -> Result<Outcome, PassError> {
        let deployer = &self.controller.config.deployer;
        if let Some(reason) = deployer.predecessor_hold(&self.release).await {
            self.set_state(State::waiting(reason));
            return Ok(Outcome::After(LOCK_POLL));
        }
        if let Some(release) = Release::of(&self.release).filter(Release::is_stopped) {
            return Box::pin(self.leave_alone(&release)).await;
        }
        let mut desired = self.declared()?;
        if self.check_owner(&desired).await? == Owner::Peer {
            return self.follow_peer(&desired.target).await;
        }
        Box::pin(self.compose_values(&mut desired)).await?;
        Box::pin(self.converge(&desired)).await
    }

    /// Returns the desired state without the values in the member.
    fn declared(&self) -> Result<DesiredRelease, PassError> {
        let opened = self.controller.open(&self.release);
        let opened = opened.map_err(|error| PassError::Waiting(format!("values: {error}")))?;
        Ok(DesiredRelease::from_release(&opened)?)
    }

    /// Runs the steps towards the desired state.
    async fn converge(&mut self, desired: &DesiredRelease) -> Result<Outcome, PassError> {
        let (config, target) = (self.controller.config, &desired.target);
        let mut stored = self.read_newest(target).await?;
        if let Some(stored) = stored.as_ref().filter(|it| it.info.status != "uninstalled") {
            self.mask_values(&stored.values);
            self.mask_defaults(&stored.defaults);
            self.origin = markers::origin(&self.release, stored).to_owned();
            if self.is_still_suspended(stored).await? {
                return Box::pin(self.report_stopped(stored, "suspended by a later revision")).await;
            }
        }
        let mut chart: Option<Arc<Chart>> = None;
        loop {
            let step = plan::step(&plan::View {
                release: &self.release,
                desired,
                stored: stored.as_ref(),
                pulled: chart.as_ref().map(|it| it.version.as_str()),
                now: config.env.now(),
            });
            // Every install and upgrade begins with a pull.
            if matches!(step, Step::Pull(_)) {
                if let Some(stored) = stored.as_ref().filter(|it| self.has_only_new_values(it))
                    && let Some(opens) = self.closed_until()
                {
                    return self.await_window(stored, opens).await;
                }
                self.exhausted().map_or(Ok(()), Err)?;
                self.await_step()?;
                self.await_dependencies(target).await?;
            }
            // Remove the release in the previous namespace only once its successor can be installed.
            if !matches!(step, Step::Pull(_) | Step::Conflict(_))
                && let Some(old) = plan::abandoned(&self.release)
            {
                self.remove_release(&old).await?;
                self.publish(
                    &State::Running(Operation::Install),
                    Some((target, stored.as_ref())),
                )
                .await?;
            }
            match (step, &stored, &chart) {
                (Step::Pull(version), ..) => match self.pull(desired, version).await {
                    Err(PassError::Failed(failure)) => {
                        return self.roll_back(desired, stored.as_ref(), failure).await;
                    }
                    pulled => chart = Some(self.as_flux_packed(pulled?, stored.as_ref())),
                },
                (Step::UpToDate | Step::Adopt, Some(stored), _) => {
                    return self.deployed(desired, stored).await;
                }
                (step @ (Step::Install | Step::Upgrade), _, Some(chart)) => {
                    let operation = if step == Step::Install {
                        Operation::Install
                    } else {
                        Operation::Upgrade
                    };
                    let stored =
                        Box::pin(self.install_or_upgrade(operation, desired, chart, stored.as_ref())).await?;
                    return self.deployed(desired, &stored).await;
                }
                (Step::Unlock, Some(pending), _) => stored = self.unlock(target, pending).await?,
                (Step::Restore, Some(begun), _) => {
                    self.write(&begun.restored()?).await?;
                    let note = format!("release {target} is wanted again, and is not uninstalled");
                    self.event(EventType::Normal, reasons::OBJECT_KEPT, &note);
                    stored = self.read(target).await?;
                }
                (Step::Wait(remaining), Some(stored), _) => {
                    let reason = format!(
                        "revision {} is {} by another Helm process; it is considered abandoned {} s after it started",
                        stored.revision,
                        stored.info.status,
                        desired.timeout.as_secs() * 2
                    );
                    self.publish(&State::waiting(reason), Some((target, Some(stored))))
                        .await?;
                    return Ok(Outcome::After(remaining.min(LOCK_POLL)));
                }
                (Step::Conflict(other), ..) => {
                    let advice = "uninstall it, or rename the HelmChart";
                    let message =
                        format!("release {target} already exists with the chart {other:?}; {advice}");
                    return Err(failed("OwnedByAnother", message));
                }
                _ => {
                    return Err(PassError::Waiting(format!(
                        "release {target} is being changed by another process"
                    )));
                }
            }
        }
    }

    /// Reports the state of a release that another application deploys.
    async fn follow_peer(&mut self, target: &Target) -> Result<Outcome, PassError> {
        let stored = self.read(target).await?;
        let stored = stored.ok_or_else(|| PassError::Waiting(format!("release {target} is being moved")))?;
        self.report_deployed(target, &stored, deployer::ReleaseDrift::default())
            .await?;
        Ok(Outcome::After(LOCK_POLL))
    }

    /// Fails if another HelmRelease owns the release with a different chart or values.
    async fn check_owner(&self, desired: &DesiredRelease) -> Result<Owner, PassError> {
        let mut all = self.controller.releases.list();
        all.retain(|it| Target::from_release(it).as_ref() == Ok(&desired.target));
        for release in &mut all {
            if let Ok(opened) = self.controller.open(release) {
                *release = Arc::new(opened);
            }
        }
        if !plan::is_contested(&all, desired) {
            return Ok(Owner::Own);
        }
        let demand = self
            .controller
            .config
            .deployer
            .demand()
            .await
            .map_err(PassError::Waiting)?;
        // Having dropped the release decides only among Subscriptions that are otherwise equal.
        let rank = |it: &Value| {
            (
                meta::controller(it).is_some_and(|owner| demand.yields(&owner.name)),
                fleet_api::teams::of(it).is_some(),
            )
        };
        let are_equal = all.iter().all(|it| rank(it) == rank(&self.release));
        let id = deployer::release::id(&desired.target);
        let yields = |it: &Value| {
            self.controller.pauses_of(it).is_none()
                && meta::controller(it).is_some_and(|owner| {
                    demand.yields(&owner.name) || are_equal && demand.has_dropped(&owner.name, &id)
                })
        };
        let Some(owner) = plan::other_owner(&all, &self.release, desired, yields) else {
            return Ok(Owner::Own);
        };
        let other = all
            .iter()
            .find(|it| meta::name(it) == owner)
            .and_then(|it| meta::controller(it));
        let descriptions = meta::controller(&self.release).zip(other);
        if descriptions.is_some_and(|(from, to)| demand.has_given(&from.name, &to.name, &id)) {
            return Ok(Owner::Peer);
        }
        let target = &desired.target;
        let message =
            format!("release {target} belongs to HelmRelease {owner}, which has a different chart or values");
        Err(failed("OwnedByAnother", message))
    }

    /// Handles a chart that cannot be pulled by rolling back to a stored revision with that chart and the desired
    /// values, if one exists.
    async fn roll_back(
        &mut self,
        desired: &DesiredRelease,
        current: Option<&StoredRevision>,
        failure: Failure,
    ) -> Result<Outcome, PassError> {
        let history = self.history(&desired.target).await?;
        // If the current revision matches, only the repository changed, so a rollback would not help.
        let revision = plan::earlier_revision(desired, &history).filter(|revision| {
            current.is_some_and(|it| it.revision != *revision && it.info.status != "uninstalled")
        });
        let Some(revision) = revision.filter(|_| plan::abandoned(&self.release).is_none()) else {
            return Err(PassError::Failed(failure));
        };
        let stored =
            Box::pin(self.apply(Operation::Rollback(revision), &desired.target, None, current)).await?;
        self.deployed(desired, &stored).await
    }

    async fn list(&self, target: &Target, selector: String) -> Result<Vec<Value>, PassError> {
        let (member, options) = (
            self.identity(&target.namespace).await?.existing,
            ListOptions::labels(selector),
        );
        let listed = member
            .list(&kubernetes::SECRETS, Some(&target.namespace), &options)
            .await;
        Ok(listed.map_err(PassError::Member)?.items)
    }

    async fn read(&self, target: &Target) -> Result<Option<StoredRevision>, PassError> {
        Ok(StoredRevision::newest(
            self.list(target, stored::selector(target)).await?,
        )?)
    }

    /// Like [`Self::read`], also for a release that the HelmRelease has not claimed yet.
    async fn read_newest(&self, target: &Target) -> Result<Option<StoredRevision>, PassError> {
        if Target::claimed_by(&self.release).as_ref() == Some(target) {
            self.read(target).await
        } else {
            Box::pin(self.read_unclaimed(target)).await
        }
    }

    async fn history(&self, target: &Target) -> Result<Vec<StoredRevision>, PassError> {
        let secrets = self.list(target, stored::history_selector(target)).await?;
        Ok(secrets
            .into_iter()
            .flat_map(StoredRevision::from_secret)
            .collect())
    }

    /// Marks a revision with its owner and origin, and with its inputs if it is in the desired state.
    async fn mark(
        &self,
        stored: &StoredRevision,
        origin: &str,
        inputs: Option<&str>,
    ) -> Result<(), PassError> {
        let mut secret = markers::marked(stored, origin, &self.release, &self.controller.releases.list());
        helm_plan::skipped::record(&mut secret, &self.skipped);
        if let Some(inputs) = inputs {
            meta::set_annotation(&mut secret, annotations::RELEASE_INPUTS, inputs);
            meta::ensure_annotations(&mut secret).remove(values::DECLARED_INPUTS);
            if let Some(declared) = self.declared_inputs.as_ref() {
                meta::set_annotation(&mut secret, values::DECLARED_INPUTS, declared);
            }
            if let Some((key, request)) = self.sync_request() {
                meta::set_annotation(&mut secret, &key, request);
            }
        }
        if secret == stored.secret {
            return Ok(());
        }
        self.write(&secret).await
    }

    async fn write(&self, secret: &Value) -> Result<(), PassError> {
        let (member, namespace) = (&self.controller.config.member, Some(meta::namespace(secret)));
        match member
            .replace(&kubernetes::SECRETS, namespace, meta::name(secret), secret)
            .await
        {
            Err(error) if error.is_conflict() => Err(PassError::Waiting(
                "the release was changed concurrently".to_owned(),
            )),
            other => other.map(drop).map_err(PassError::Member),
        }
    }

    async fn deployed(
        &mut self,
        desired: &DesiredRelease,
        stored: &StoredRevision,
    ) -> Result<Outcome, PassError> {
        let inputs = desired.inputs();
        if stored.inputs() != Some(&inputs) {
            self.unguard_data(stored).await?;
        }
        let finished = Box::pin(self.finish_install(desired, stored)).await?;
        let stored = finished.as_ref().unwrap_or(stored);
        let (mut drift, next_check) = self.check_drift(stored).await?;
        drift.skipped = Box::pin(self.check_skipped(desired, stored)).await?;
        if drift.has_recreated
            && HelmRelease::view(&self.release).spec().options().disable_hooks() != Some(true)
            && stored.has_hook("post-upgrade")
        {
            // With other inputs, the next pass upgrades to the same version, which runs the hooks.
            self.mark(stored, &self.origin, Some(&format!("{inputs}.hooks")))
                .await?;
            return Err(PassError::Waiting("its hooks must run after a repair".to_owned()));
        }
        let is_sync = self.is_sync_due(stored);
        self.mark(stored, &self.origin, Some(&inputs)).await?;
        drift
            .skipped
            .extend(Box::pin(self.check_tests(stored, is_sync)).await?);
        let patches = Patches::new(&self.release["spec"], &desired.target.namespace)
            .ok()
            .filter(|it| !it.is_empty());
        drift
            .skipped
            .extend(patches.iter().flat_map(|it| it.warnings(&stored.objects())));
        self.report_deployed(&desired.target, stored, drift).await?;
        Ok(Outcome::After(next_check))
    }

    async fn report_deployed(
        &mut self,
        target: &Target,
        stored: &StoredRevision,
        drift: deployer::ReleaseDrift,
    ) -> Result<(), PassError> {
        let workloads = self.read_workloads(target, stored).await?;
        self.write_status(&State::Deployed, Some((target, Some(stored))))
            .await?;
        self.retry = None;
        self.record_with(State::Deployed, workloads, drift);
        self.controller
            .rendered
            .locked()
            .remove(meta::name(&self.release));
        self.requeue_dependents();
        Ok(())
    }

    async fn read_workloads(
        &self,
        target: &Target,
        stored: &StoredRevision,
    ) -> Result<Vec<(Workload, Option<Value>)>, PassError> {
        let member = self.identity(&target.namespace).await?.existing;
        let mut workloads = Vec::new();
        for workload in &stored.workloads {
            let live = read_workload(&member, workload)
                .await
                .map_err(PassError::Member)?;
            workloads.push((workload.clone(), live));
        }
        Ok(workloads)
    }

    async fn fail(&mut self, failure: Failure) -> Outcome {
        let mut backoff = self
            .retry
            .take()
            .map_or_else(|| Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF), |it| it.backoff);
        let mut delay = backoff.next_delay(self.controller.config.env.random_u64());
        if !self.has_run || meta::is_deleting(&self.release) {
            delay = delay.min(MAX_IDLE_BACKOFF);
        }
        self.event(EventType::Warning, failure.reason, &failure.message);
        // Rechecking an ownership conflict is cheap, and must happen as soon as the owner changes.
        let backs_off = failure.reason != "OwnedByAnother";
        let state = State::Failed(failure);
        if self.write_status(&state, None).await.is_err() && !self.has_run {
            return Outcome::Retry;
        }
        self.retry = backs_off.then(|| Retry {
            retry_key: retry_key(&self.release),
            backoff,
            due: Instant::now() + delay,
        });
        self.set_state(state);
        if self.has_run && meta::is_deleting(&self.release) {
            delay = delay.min(UNINSTALL_POLL);
        }
        Outcome::After(if backs_off { delay } else { Duration::from_mins(1) })
    }

    async fn publish(
        &mut self,
        state: &State,
        claim: Option<(&Target, Option<&StoredRevision>)>,
    ) -> Result<(), PassError> {
        self.write_status(state, claim).await?;
        // During a retry, the Description keeps showing the last error.
        if self.retry.is_none() {
            self.set_state(state.clone());
        }
        Ok(())
    }

    async fn write_status(
        &mut self,
        state: &State,
        claim: Option<(&Target, Option<&StoredRevision>)>,
    ) -> Result<(), PassError> {
        match status::release(&self.release, state, claim) {
            Some(patch) => self.patch_status(patch).await,
            None => Ok(()),
        }
    }

    async fn patch_status(&mut self, mut patch: Value) -> Result<(), PassError> {
        patch["metadata"] = json!({"uid": meta::uid(&self.release)});
        let Controller { config, releases, .. } = self.controller;
        let (namespace, name) = (Some(config.namespace.as_str()), meta::name(&self.release));
        let written = config
            .hub
            .patch(
                &apps::HELM_RELEASES,
                namespace,
                name,
                Some("status"),
                Patch::Merge,
                &patch,
            )
            .await
            .map_err(PassError::Hub)?;
        self.release["status"] = written["status"].clone();
        releases.put(written);
        Ok(())
    }

    fn set_state(&self, state: State) {
        self.record_with(state, Vec::new(), deployer::ReleaseDrift::default());
    }

    fn record_with(
        &self,
        state: State,
        workloads: Vec<(Workload, Option<Value>)>,
        drift: deployer::ReleaseDrift,
    ) {
        self.record(Record {
            generation: generation(&self.release),
            failed_test: self.failed_test.clone(),
            retry: self.retry.clone(),
            pause: None,
            state,
            workloads,
            drift,
        });
    }

    fn record(&self, record: Record) {
        self.controller
            .records()
            .insert(meta::name(&self.release).to_owned(), record);
        self.controller.enqueue_report(&self.release);
    }

    fn event(&self, event_type: EventType, reason: &str, note: &str) {
        self.controller
            .recorder
            .record(&self.release, event_type, reason, note);
    }
}
