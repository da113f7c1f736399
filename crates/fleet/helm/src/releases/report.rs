//! The status of Helm Descriptions, kept current by watches of the releases' workloads.

use std::time::Duration;

use fleet_api::apps;
use fleet_api::apps::{Description, DescriptionPhase, HelmRelease};
use futures::future::BoxFuture;
use helm_plan::status::{self, Entry, State};
use helm_plan::workload::{self, Workload};
use k8s_client::{Cache, CacheOptions, Change, Outcome, Patch};
use machinery::meta;
use runtime::Chain;
use serde_json::{Value, json};

use super::{Controller, Mode, generation};

/// The polling interval for workloads whose watch has not synced.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The delay between a workload's edit or deletion and the check of its release, which Helm may be changing by hand.
const EDIT_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn read_workload(
    member: &k8s_client::Client,
    it: &Workload,
) -> Result<Option<Value>, k8s_client::Error> {
    let live = member.get_opt(it.resource, Some(&it.namespace), &it.name).await?;
    Ok(live.map(workload::project))
}

impl Controller<'_> {
    pub(super) fn workload_changed(&self, kind: &str, change: &Change) {
        let matches = |it: &Workload| {
            it.resource.kind == kind && it.namespace == change.key.namespace && it.name == change.key.name
        };
        for (name, record) in self.records().iter() {
            if record.workloads.iter().any(|(it, _)| matches(it))
                && let Some(release) = self.releases.get(Some(&self.config.namespace), name)
            {
                self.enqueue_report(&release);
                let generations = [&change.old, &change.new].map(|it| it.as_deref().map(meta::generation));
                if change.old.is_some() && generations[0] != generations[1] {
                    self.queue.add_after(name.clone(), EDIT_DELAY);
                }
            }
        }
    }

    /// Boxed because the compiler cannot prove that a future borrowed through a closure is `Send`.
    pub(super) fn report(&self, name: String) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            self.write_report(&name).await.unwrap_or_else(|error| {
                tracing::debug!(name, error = %Chain(&error), "Description not updated");
                Outcome::Retry
            })
        })
    }

    async fn write_report(&self, name: &str) -> Result<Outcome, k8s_client::Error> {
        let (config, namespace) = (self.config, Some(self.config.namespace.as_str()));
        let should_report = |it: &Value| {
            Description::view(it).is_helm() && (self.mode == Mode::Deploy || meta::is_deleting(it))
        };
        let Some(description) = config
            .descriptions
            .get(namespace, name)
            .filter(|it| should_report(it))
        else {
            return Ok(Outcome::Done);
        };
        let Some(found) = self.entries(&description) else {
            return Ok(Outcome::Done);
        };
        let (mut entries, mut outcome) = (Vec::new(), Outcome::Done);
        for (mut entry, workloads) in found {
            for (workload, written) in workloads {
                let cache = self.watches.cache(&*workload.resource.kind, || {
                    let options = CacheOptions {
                        project: workload::project,
                        ..CacheOptions::labels(workload::SELECTOR)
                    };
                    Cache::start(config.member.clone(), workload.resource.clone(), options)
                });
                let cached = cache
                    .get(Some(&workload.namespace), &workload.name)
                    .filter(|_| cache.is_ready());
                // A watch that lags behind Helm would show the previous revision as available.
                let is_recent = |live: &Value| {
                    written.as_ref().is_none_or(|it| {
                        meta::uid(it) == meta::uid(live) && meta::generation(it) <= meta::generation(live)
                    })
                };
                let live = match cached.filter(|it| is_recent(it)) {
                    Some(live) => Some(Value::clone(&live)),
                    None => read_workload(&config.member, &workload).await?,
                };
                if !cache.is_ready() {
                    outcome = Outcome::After(POLL_INTERVAL);
                }
                entry.workloads.extend(workload.report(live.as_ref()));
            }
            entries.push(entry);
        }
        let pause = self.confirmation(&description);
        if let Some(mut patch) = status::description(&description, &entries, pause.as_ref(), config.env.now())
        {
            // With Clusternet's CRD, only this precondition ties the status to a generation.
            patch["metadata"] = json!({"resourceVersion": meta::resource_version(&description)});
            let written = config
                .hub
                .patch(
                    &apps::DESCRIPTIONS,
                    namespace,
                    name,
                    Some("status"),
                    Patch::Merge,
                    &patch,
                )
                .await?;
            config.descriptions.put(written);
        }
        Ok(outcome)
    }

    /// Returns the releases of a Description with their workloads, or `None` after a restart until each of them has
    /// been reconciled, so that the stored status is kept.
    #[expect(clippy::type_complexity, reason = "mirrors `Record::workloads`")]
    fn entries(&self, description: &Value) -> Option<Vec<(Entry, Vec<(Workload, Option<Value>)>)>> {
        let owned = self.releases_of(description);
        let records = self.records();
        let status = Description::view(description).status();
        let is_reported = status.observed_generation() == Some(meta::generation(description))
            && matches!(
                status.phase().known(),
                Some(DescriptionPhase::Success | DescriptionPhase::Failure)
            );
        if is_reported && owned.iter().any(|it| !records.contains_key(meta::name(it))) {
            return None;
        }
        let record = |release: &Value| {
            records
                .get(meta::name(release))
                .filter(|it| it.generation == generation(release))
        };
        let mut entries = Vec::new();
        let charts = status::charts(description).filter(|_| !meta::is_deleting(description));
        for (index, (chart, name)) in charts.enumerate() {
            let release = owned.iter().find(|it| meta::name(it) == name);
            let is_current = release.is_some_and(|it| status::is_current(description, index, it));
            // A paused release keeps running its earlier revision, whose health is still reported.
            let record = release
                .and_then(|it| record(it))
                .filter(|it| is_current || it.pause.is_some());
            let text = |field: &str| chart[field].as_str().unwrap_or_default();
            let entry = Entry {
                chart: chart.clone(),
                title: format!(
                    "{} {}/{}",
                    apps::HELM_CHARTS.kind,
                    text("namespace"),
                    text("name")
                ),
                state: record
                    .filter(|_| is_current)
                    .map_or_else(|| State::waiting("not deployed yet"), |it| it.state.clone()),
                workloads: Vec::new(),
                failed_test: record
                    .filter(|_| is_current)
                    .and_then(|it| it.failed_test.clone()),
                drift: record.map(|it| it.drift.remaining.clone()).unwrap_or_default(),
                warnings: record
                    .map(|it| [&it.drift.skipped[..], &it.drift.warnings].concat())
                    .unwrap_or_default(),
            };
            entries.push((entry, record.map(|it| it.workloads.clone()).unwrap_or_default()));
        }
        // The hub deletes a dropped HelmRelease a moment later, or after a pause.
        let is_dropped = |it: &Value| status::charts(description).all(|(_, name)| name != meta::name(it));
        for release in owned.iter().filter(|it| meta::is_deleting(it) || is_dropped(it)) {
            let state = record(release)
                .map(|it| it.state.clone())
                .filter(|it| *it != State::Deployed);
            let entry = Entry {
                chart: Value::Null,
                title: format!(
                    "release {}",
                    HelmRelease::view(release)
                        .spec()
                        .release_name()
                        .unwrap_or(meta::name(release))
                ),
                state: if meta::is_deleting(release) {
                    state.unwrap_or(State::Running(helm_plan::command::Operation::Uninstall))
                } else {
                    State::waiting("not uninstalled yet")
                },
                workloads: Vec::new(),
                failed_test: None,
                drift: Vec::new(),
                warnings: Vec::new(),
            };
            entries.push((entry, Vec::new()));
        }
        Some(entries)
    }
}
