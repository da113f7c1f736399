//! What every scenario runs on: a fleet, its faults, requests that retry, and waits for convergence.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clock::SplitMix;
use fleet_api::clusters::is_ready;
use fleet_api::{apps, reasons};
use futures::FutureExt as _;
use k8s_client::{Client, DeleteOptions, Error, Patch};
use machinery::{ApiResource, meta};
use placement::outage::{FLAPPING, FLAPPING_COOLDOWN};
use runtime::BoxError;
use serde_json::Value;
use storage_api::Key;
use tokio::task::JoinSet;

use super::SimConfig;
use super::fault::{Fault, FaultWindow, PlannedFault, plan};
use super::fleet::{Extensions, Fleet};
use super::invariants::Goal;
use super::report::is_heartbeat;
use super::trace::Trace;
use super::world::{CLUSTERS, HUB, MANIFESTS, SUBSCRIPTIONS};

/// How long convergence may take once the faults have ended.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay before converged state is checked again. It is longer than a watch waits before it reconnects, so every
/// component has caught up.
const RECHECK_DELAY: Duration = Duration::from_secs(20);
/// The number of polls between two progress messages about what is missing.
const POLLS_PER_PROGRESS: usize = 30;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long nothing may be written after convergence.
const QUIET_PERIOD: Duration = Duration::from_secs(45);
/// A template's status follows its Subscriptions' after a second, so it may be written early in the quiet period.
const TEMPLATE_STATUS_LAG: Duration = Duration::from_secs(2);

/// How long a member stays offline beyond the time that the hub takes to notice.
const OFFLINE_MARGIN: Duration = Duration::from_secs(5);

/// The number of Event writes that are tolerated during the quiet period.
const MAX_QUIET_EVENTS: usize = 6;

/// Whether a trace line concerns a member's credential. The member eventually exchanges it for an expiring one, and the
/// hub then removes the first.
fn is_credential(line: &str) -> bool {
    line.contains(" secrets \"clusternet-")
        || line.contains(" clusters.clusternet.io/clusterregistrationrequests ")
}

fn random_delay(random: &mut SplitMix, millis: usize) -> Duration {
    Duration::from_millis(random.below(millis) as u64)
}

fn with_context(what: &str, error: &BoxError) -> String {
    format!("{what}: {}", runtime::Chain(&**error))
}

pub(crate) type Check<'a> = futures::future::BoxFuture<'a, Vec<String>>;

/// The state of a scenario run.
pub(crate) struct Run<'a> {
    pub(crate) config: &'a SimConfig,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) trace: &'a Trace,
    /// A client of the hub.
    pub(crate) admin: Client,
    pub(crate) random: SplitMix,
    /// The state to converge to.
    pub(crate) goal: Goal,
    /// The weight of a cluster on the left and on the right side, if replicas are divided.
    pub(crate) weights: [u64; 2],
    /// The number of rounds of proxy checks so far, which rotates the sampled clusters.
    pub(crate) proxy_check_round: usize,
}

impl<'a> Run<'a> {
    /// Starts a fleet. Its roles run until the returned set is dropped.
    pub(crate) async fn start(
        config: &'a SimConfig,
        trace: &'a Trace,
    ) -> Result<(Self, JoinSet<()>), String> {
        Self::start_with(config, trace, Vec::new()).await
    }

    /// Like [`Self::start`], with further controllers.
    pub(crate) async fn start_with(
        config: &'a SimConfig,
        trace: &'a Trace,
        extensions: Extensions,
    ) -> Result<(Self, JoinSet<()>), String> {
        let fleet = Fleet::start(config.seed, config.clusters, trace, extensions).await;
        let fleet = fleet.map_err(|error| with_context("the fleet does not start", &error))?;
        let mut roles = JoinSet::new();
        fleet.run_roles(config.seed, &mut roles);
        Ok((Self::new(config, fleet, trace), roles))
    }

    fn new(config: &'a SimConfig, fleet: Fleet, trace: &'a Trace) -> Self {
        let admin = fleet.hub.admin_client();
        Self {
            random: SplitMix::named(config.seed, "scenario"),
            goal: Goal {
                fleet: (fleet.members.iter())
                    .map(|it| (it.cluster.name().to_owned(), it.nodes))
                    .collect(),
                application: None,
            },
            weights: [1, 1],
            proxy_check_round: 0,
            config,
            fleet: Arc::new(fleet),
            trace,
            admin,
        }
    }
}

impl Run<'_> {
    /// Whether there is time left for another round.
    pub(crate) fn has_time_left(&self) -> bool {
        let elapsed = Duration::from_millis(self.trace.elapsed_ms());
        self.config.duration.is_some_and(|duration| elapsed < duration)
    }

    pub(crate) fn random_delay(&mut self, millis: usize) -> Duration {
        random_delay(&mut self.random, millis)
    }

    /// Chooses faults and starts injecting them.
    pub(crate) fn faults(&mut self, max: usize, window: FaultWindow<'_>) -> JoinSet<()> {
        let mut faults = JoinSet::new();
        for PlannedFault { at, fault } in plan(&mut self.random, &self.fleet, max, window) {
            let fleet = self.fleet.clone();
            faults.spawn(async move {
                tokio::time::sleep(at).await;
                fault.inject(&fleet).await;
            });
        }
        faults
    }

    /// Picks the delay until the next change, and starts the faults around it.
    pub(crate) fn next_phase(&mut self) -> (Duration, JoinSet<()>) {
        let when = self.random_delay(10_000);
        let window = FaultWindow {
            total: Duration::from_secs(30),
            busy: &[when],
        };
        (when, self.faults(self.config.faults / 2, window))
    }

    /// Starts the faults around a step; one time in three a member is offline for it.
    pub(crate) async fn start_faults(&mut self) -> Result<JoinSet<()>, String> {
        let with_outage = self.config.faults > 0 && self.random.below(3) == 0;
        self.start_phase(with_outage).await
    }

    /// Starts a phase's faults, and waits until its step is due.
    pub(crate) async fn start_phase(&mut self, with_outage: bool) -> Result<JoinSet<()>, String> {
        let offline = if with_outage {
            self.take_offline().await?.1
        } else {
            JoinSet::new()
        };
        let (when, mut faults) = self.next_phase();
        faults.spawn(offline.join_all().map(drop));
        tokio::time::sleep(when).await;
        Ok(faults)
    }

    /// Returns the cluster namespace and the ManagedCluster of a member.
    pub(crate) fn find_cluster(&self, name: &str) -> Result<(String, Value), String> {
        let found = self.trace.with_world(|world| {
            let mut all = world.all(HUB, CLUSTERS).filter(|(key, _)| key.name == name);
            all.next()
                .map(|(key, it)| (key.namespace.to_string(), it.clone()))
        });
        found.ok_or_else(|| format!("{name} is not registered"))
    }

    fn check(&self) -> Result<(), String> {
        self.trace.first_violation().map_or(Ok(()), Err)
    }

    /// Waits until the faults are over.
    pub(crate) async fn wait_for_faults(&self, mut faults: JoinSet<()>) -> Result<(), String> {
        while let Some(result) = faults.join_next().await {
            result.map_err(|error| format!("a fault failed: {error}"))?;
            self.check()?;
        }
        self.trace.line("-", "no more faults");
        Ok(())
    }

    /// Returns how long convergence may take once the faults have ended.
    fn convergence_timeout(&self) -> Duration {
        CONVERGENCE_TIMEOUT + self.fleet.timing.report * 5
    }

    /// Whether the Subscription reports that it holds replicas back from a flapping cluster.
    fn is_waiting_for_flapping_cluster(&self) -> bool {
        self.trace.with_world(|world| {
            world.all(HUB, SUBSCRIPTIONS).any(|(_, it)| {
                let mut conditions = apps::Subscription::view(it).status().conditions().iter();
                conditions.any(|it| it["type"] == reasons::FAIL_OVER && it["reason"] == FLAPPING)
            })
        })
    }

    /// Waits until nothing is missing.
    pub(crate) async fn wait_until(
        &self,
        what: &str,
        poll: impl for<'b> Fn(&'b Self) -> Check<'b>,
    ) -> Result<(), String> {
        let start = tokio::time::Instant::now();
        let mut since = start;
        let mut is_recheck = false;
        for polls in 1_usize.. {
            let missing = poll(self).await;
            self.check()?;
            if polls.is_multiple_of(POLLS_PER_PROGRESS) && !missing.is_empty() {
                let (count, first) = (missing.len(), &missing[0]);
                self.trace.report_progress(&format!(
                    "{count} things are missing until {what}, such as: {first}"
                ));
            }
            if missing.is_empty() && is_recheck {
                self.trace.line("-", what);
                return Ok(());
            }
            if missing.is_empty() {
                // A component that was disconnected may still act on what it missed, so the state must be correct
                // twice.
                is_recheck = true;
                tokio::time::sleep(RECHECK_DELAY).await;
                continue;
            }
            is_recheck = false;
            if self.is_waiting_for_flapping_cluster() && start.elapsed() < FLAPPING_COOLDOWN * 2 {
                since = tokio::time::Instant::now();
            }
            if since.elapsed() > self.convergence_timeout() {
                return Err(format!(
                    "not within {} virtual seconds: {what}; missing: {}",
                    self.convergence_timeout().as_secs(),
                    missing
                        .iter()
                        .take(8)
                        .map(String::as_str)
                        .collect::<Vec<_>>()
                        .join("; ")
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Checks that an idle fleet writes nothing but heartbeats.
    pub(crate) async fn check_quiet(&self) -> Result<(), String> {
        let from = self.trace.len();
        tokio::time::sleep(TEMPLATE_STATUS_LAG).await;
        let (mut lines, settled) = (self.trace.lines_from(from), self.trace.len());
        lines.retain(|line| !line.contains(" update apps.clusternet.io/manifests "));
        tokio::time::sleep(QUIET_PERIOD.saturating_sub(TEMPLATE_STATUS_LAG)).await;
        self.check()?;
        lines.extend(self.trace.lines_from(settled));
        let writes = lines.into_iter().filter(|line| !is_heartbeat(line));
        // Events are written late if the hub was down, and expire after an hour.
        let (events, writes): (Vec<String>, Vec<String>) = writes.partition(|line| line.contains(" events "));
        let writes: Vec<String> = writes.into_iter().filter(|line| !is_credential(line)).collect();
        if events.len() > MAX_QUIET_EVENTS {
            return Err(format!(
                "{} events though nothing happens, such as: {}",
                events.len(),
                events[0]
            ));
        }
        if writes.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{} writes though nothing happens, such as: {}",
            writes.len(),
            writes[..writes.len().min(6)].join(" | ")
        ))
    }

    /// Retries an operation until it succeeds, since the server may be down.
    pub(crate) async fn retry<F, E>(&self, what: &str, attempt: impl Fn() -> F) -> Result<(), String>
    where
        F: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        let deadline = tokio::time::Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let Err(error) = attempt().await else {
                return Ok(());
            };
            self.check()?;
            if tokio::time::Instant::now() > deadline {
                return Err(format!("{what}: {error}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes a member offline until the hub notices; it then comes back by itself. Deletions in the meantime proceed
    /// without it.
    pub(crate) async fn take_offline(&mut self) -> Result<(String, JoinSet<()>), String> {
        let member = self.random.below(self.fleet.members.len());
        let duration = self.fleet.timing.report * 4 + OFFLINE_MARGIN + self.random_delay(40_000);
        let fault = if self.random.coin() {
            Fault::Silence { member, duration }
        } else {
            Fault::Partition { member, duration }
        };
        let (mut offline, fleet) = (JoinSet::new(), self.fleet.clone());
        offline.spawn(async move { fault.inject(&fleet).await });
        let name = self.fleet.members[member].cluster.name().to_owned();
        let online_at = tokio::time::Instant::now() + duration;
        while tokio::time::Instant::now() < online_at {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.check()?;
            if self.find_cluster(&name).is_ok_and(|(_, it)| !is_ready(&it)) {
                self.trace.line(&name, "is known to be away");
                break;
            }
        }
        Ok((name, offline))
    }

    pub(crate) async fn patch(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        patch: &Value,
    ) -> Result<(), String> {
        self.retry(&format!("{name} is changed"), || async {
            let patched = self
                .admin
                .patch(resource, namespace, name, None, Patch::Merge, patch);
            patched.await.map(drop).map_err(|error| error_text(&error))
        })
        .await
    }

    pub(crate) async fn create(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        object: &Value,
    ) -> Result<(), String> {
        self.retry(&format!("{} is created", meta::name(object)), || async {
            match self.admin.create(resource, namespace, object).await {
                Err(error) if error.is_already_exists() => Ok(()),
                other => other.map(drop).map_err(|error| error_text(&error)),
            }
        })
        .await
    }

    pub(crate) async fn delete(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<(), String> {
        self.trace.with_world(|world| {
            for resource in [SUBSCRIPTIONS, MANIFESTS] {
                let keys: Vec<Key> = world.all(HUB, resource).map(|(key, _)| key.clone()).collect();
                keys.into_iter()
                    .for_each(|key| world.allow_manual_change(HUB, key));
            }
        });
        self.retry(&format!("{name} is deleted"), || async {
            match self
                .admin
                .delete(resource, namespace, name, &DeleteOptions::background())
                .await
            {
                Err(error) if error.is_not_found() => Ok(()),
                other => other.map_err(|error| error_text(&error)),
            }
        })
        .await
    }
}

pub(crate) fn error_text(error: &Error) -> String {
    runtime::Chain(error).to_string()
}
