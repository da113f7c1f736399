//! The main scenario: a fleet starts, and an application is deployed, changed and deleted under faults.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::SplitMix;
use fleet_api::clusters::{ManagedCluster, is_ready};
use fleet_api::{annotations, apps, clusters, kubernetes, names, reasons};
use futures::FutureExt as _;
use k8s_client::{Client, DeleteOptions, Error, Patch};
use machinery::{ApiResource, meta};
use placement::outage::{FLAPPING, FLAPPING_COOLDOWN};
use runtime::{BoxError, CancellationToken};
use serde_json::{Value, json};
use storage_api::{Key, Resource};
use tokio::task::JoinSet;

use super::fault::{Fault, FaultWindow, PlannedFault, plan};
use super::fleet::{Extensions, Fleet, SIDE, side};
use super::invariants::{Application, Goal, NOTE, unmet_goals};
use super::trace::Trace;
use super::world::{APP_LABEL, CLUSTERS, HUB, MANIFESTS, SUBSCRIPTIONS, World, key_of};
use super::{SimConfig, is_heartbeat};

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

/// The number of clusters that are queried through the hub's proxy in one poll.
const PROXY_CHECKS_PER_POLL: usize = 12;

/// The number of Event writes that are tolerated during the quiet period.
const MAX_QUIET_EVENTS: usize = 6;

/// The sample application: the same shape as `examples/nginx`.
pub(crate) const NAMESPACE: &str = "web";
pub(crate) const NAME: &str = "nginx";

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (mut run, _roles) = Run::start(config, trace).await?;
    let stop = CancellationToken::new();
    let _guard = stop.clone().drop_guard();
    let counter = tokio::spawn(run_counter(run.admin.clone(), stop.clone()));
    run.begin().await?;
    run.change_template().await?;
    if run.random.coin() {
        run.round().await?;
    }
    while run.has_time_left() {
        run.round().await?;
    }
    run.delete_application().await?;
    stop.cancel();
    match counter.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(lost)) => Err(lost),
        Err(error) => Err(format!("the counting client failed: {error}")),
    }
}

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
    weights: [u64; 2],
    /// The number of rounds of proxy checks so far, which rotates the sampled clusters.
    proxy_check_round: usize,
}

/// How replicas are assigned to clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// Each cluster gets all.
    Replicated,
    /// Each cluster gets its share, and `floor` percent of the replicas must be ready at any time.
    Divided { floor: Option<u64> },
}

impl Strategy {
    fn choose(random: &mut SplitMix) -> Self {
        match random.below(4) {
            0 | 1 => Self::Replicated,
            2 => Self::Divided { floor: None },
            _ => Self::Divided {
                floor: Some(50 + random.below(51) as u64),
            },
        }
    }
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
    /// Deploys the application while the fleet starts.
    async fn begin(&mut self) -> Result<(), String> {
        let strategy = Strategy::choose(&mut self.random);
        let divided = strategy != Strategy::Replicated;
        self.trace.line("-", &format!("{strategy:?}"));
        // Registration begins immediately, and the Subscription follows.
        let (template_delay, pause) = (self.random_delay(5_000), self.random_delay(20_000));
        let window = FaultWindow {
            total: Duration::from_secs(60),
            busy: &[Duration::ZERO, template_delay + pause, template_delay + pause],
        };
        let faults = self.faults(self.config.faults, window);
        tokio::time::sleep(template_delay).await;
        let replicas = 2 * self.divisor(divided);
        for object in templates(replicas) {
            self.create(&shadow(&object), namespace(&object), &object).await?;
        }
        tokio::time::sleep(pause).await;
        self.goal.application = Some(Application {
            weights: BTreeMap::new(),
            divided,
            replicas,
            notes: BTreeMap::new(),
            objects: templates(0).iter().map(key_of).collect(),
        });
        self.update_placement();
        self.create(
            &apps::SUBSCRIPTIONS,
            Some("default"),
            &subscription(strategy, self.weights),
        )
        .await?;
        self.trace.line("-", "subscription created");
        self.converge(faults, "everything runs").await?;
        self.check_quiet().await
    }

    /// Deletes the application, possibly while one member is offline.
    async fn delete_application(&mut self) -> Result<(), String> {
        let with_outage = self.random.coin() && self.config.faults > 0;
        let faults = self.start_phase(with_outage).await?;
        self.delete(&apps::SUBSCRIPTIONS, Some("default"), NAME).await?;
        self.trace.line("-", "subscription deleted");
        self.goal.application = None;
        self.converge(faults, "everything is taken back").await?;
        for object in templates(2) {
            self.delete(&shadow(&object), namespace(&object), meta::name(&object))
                .await?;
        }
        self.wait_until("the templates are gone", |run| {
            Box::pin(async {
                run.trace.with_world(|world| {
                    let left = world.all(HUB, MANIFESTS);
                    left.map(|(key, it)| format!("{key} {}", it["metadata"]["finalizers"]))
                        .collect()
                })
            })
        })
        .await?;
        self.check_quiet().await
    }

    /// Whether there is time left for another round.
    pub(crate) fn has_time_left(&self) -> bool {
        let elapsed = Duration::from_millis(self.trace.elapsed_ms());
        self.config.duration.is_some_and(|duration| elapsed < duration)
    }

    /// Makes one random change under faults, and waits for convergence.
    async fn round(&mut self) -> Result<(), String> {
        match self.random.below(6) {
            0 => self.change_template().await,
            1 => self.deselect_and_reselect().await,
            2 => self.override_one().await,
            3 => self.leave_and_rejoin().await,
            4 if self.config.faults > 0 => self.go_offline_and_return().await,
            _ if self.application().divided => self.change_weights().await,
            _ => self.change_template().await,
        }
    }

    fn application(&self) -> &Application {
        let application = &self.goal.application;
        application.as_ref().expect("the application is deployed")
    }

    fn edit_goal(&mut self, change: impl FnOnce(&mut Application)) {
        if let Some(application) = &mut self.goal.application {
            change(application);
        }
    }

    /// Sets the goal that the application runs in every cluster of the fleet.
    fn update_placement(&mut self) {
        let fleet = self.fleet.clone();
        let weights = self.weights;
        let known = self.goal.fleet.clone();
        let targets = (1..).zip(&fleet.members).map(|(index, member)| {
            let weight = weights[usize::from(side(index) == "right")];
            (member.cluster.name().to_owned(), weight)
        });
        let targets = targets.filter(|(name, _)| known.contains_key(name)).collect();
        self.edit_goal(|application| application.weights = targets);
    }

    /// Returns the number of clusters that share the template's replicas.
    fn divisor(&self, divided: bool) -> u64 {
        if divided {
            self.fleet.members.len() as u64
        } else {
            1
        }
    }

    pub(crate) fn random_delay(&mut self, millis: usize) -> Duration {
        random_delay(&mut self.random, millis)
    }

    /// Chooses faults and starts injecting them.
    fn faults(&mut self, max: usize, window: FaultWindow<'_>) -> JoinSet<()> {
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
    async fn start_phase(&mut self, with_outage: bool) -> Result<JoinSet<()>, String> {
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

    /// Changes the template's replicas.
    async fn change_template(&mut self) -> Result<(), String> {
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        let per_cluster = 1 + self.random.below(4) as u64;
        let replicas = per_cluster * self.divisor(self.application().divided);
        let deployment = &templates(0)[2];
        let patch = json!({"spec": {"replicas": replicas}});
        self.patch(&shadow(deployment), namespace(deployment), NAME, &patch)
            .await?;
        self.trace
            .line("-", &format!("template changed to {replicas} replicas"));
        self.edit_goal(|application| application.replicas = replicas);
        self.converge(faults, "the change is everywhere").await
    }

    /// Changes the weights, which moves replicas from one side to the other.
    async fn change_weights(&mut self) -> Result<(), String> {
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        self.weights = [0; 2].map(|_| 1 + self.random.below(5) as u64);
        let patch = json!({"spec": {"subscribers": subscribers(self.weights)}});
        self.patch(&apps::SUBSCRIPTIONS, Some("default"), NAME, &patch)
            .await?;
        self.trace.line("-", &format!("weights are {:?}", self.weights));
        self.update_placement();
        self.converge(faults, "the replicas have moved").await
    }

    /// Creates, changes or deletes the Localization of one cluster.
    async fn override_one(&mut self) -> Result<(), String> {
        let member = self.random.below(self.fleet.members.len());
        let name = self.fleet.members[member].cluster.name().to_owned();
        let (cluster_namespace, _) = self.find_cluster(&name)?;
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        let note = format!("{}", self.random.below(1_000));
        let (resource, exists) = (&apps::LOCALIZATIONS, self.application().notes.contains_key(&name));
        if exists && self.random.coin() {
            self.delete(resource, Some(&cluster_namespace), NOTE).await?;
            self.edit_goal(|application| {
                application.notes.remove(&name);
            });
        } else {
            let object = localization(&cluster_namespace, &note);
            if exists {
                self.patch(
                    resource,
                    Some(&cluster_namespace),
                    NOTE,
                    &json!({"spec": object["spec"]}),
                )
                .await?;
            } else {
                self.create(resource, Some(&cluster_namespace), &object).await?;
            }
            self.edit_goal(|application| {
                application.notes.insert(name.clone(), note);
            });
        }
        self.trace.line(&name, "has another override");
        self.converge(faults, "the override counts").await
    }

    /// Removes one cluster from the Subscription's selector, and then adds it back.
    async fn deselect_and_reselect(&mut self) -> Result<(), String> {
        let member = self.random.below(self.fleet.members.len());
        let name = self.fleet.members[member].cluster.name().to_owned();
        let (cluster_namespace, _) = self.find_cluster(&name)?;
        let label = |value: Value| json!({"metadata": {"labels": {APP_LABEL.0: value}}});
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        let clusters = &clusters::MANAGED_CLUSTERS;
        self.patch(clusters, Some(&cluster_namespace), &name, &label(Value::Null))
            .await?;
        self.trace.line(&name, "is no longer meant");
        self.edit_goal(|application| {
            application.weights.remove(&name);
        });
        self.converge(faults, "it is gone from where it is not meant")
            .await?;
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        self.patch(
            clusters,
            Some(&cluster_namespace),
            &name,
            &label(json!(APP_LABEL.1)),
        )
        .await?;
        self.trace.line(&name, "is meant again");
        self.update_placement();
        self.converge(faults, "it is everywhere again").await
    }

    /// Makes one cluster leave the fleet as `tombolo leave` does, and join again.
    async fn leave_and_rejoin(&mut self) -> Result<(), String> {
        let fleet = self.fleet.clone();
        let member = &fleet.members[self.random.below(fleet.members.len())];
        let name = member.cluster.name().to_owned();
        let (cluster_namespace, _) = self.find_cluster(&name)?;
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        member.agent.enabled.send_replace(false);
        let cluster = Key::new(
            &Resource::new(clusters::GROUP, "managedclusters"),
            &cluster_namespace,
            &name,
        );
        self.trace.with_world(|world| {
            world.allow_manual_change(HUB, cluster);
            for part in &self.application().objects {
                world.allow_manual_change(&name, part.clone());
            }
        });
        let (member_client, admin) = (member.cluster.admin_client(), self.admin.clone());
        self.retry("a cluster leaves the fleet", || async {
            let options = agent::LeaveOptions::default();
            match agent::leave(&member_client, Some(&admin), &options).await {
                Ok(left) if left.remaining.is_empty() => Ok(()),
                Ok(left) => Err(left.remaining.join("; ")),
                Err(error) => Err(runtime::Chain(&error).to_string()),
            }
        })
        .await?;
        self.trace.line(&name, "has left the fleet");
        let nodes = self.goal.fleet.remove(&name).unwrap_or_default();
        self.edit_goal(|application| {
            application.weights.remove(&name);
            application.notes.remove(&name);
        });
        self.converge(faults, "it is gone from the fleet").await?;
        let (when, faults) = self.next_phase();
        tokio::time::sleep(when).await;
        member.agent.enabled.send_replace(true);
        self.goal.fleet.insert(name.clone(), nodes);
        self.update_placement();
        self.trace.line(&name, "joins again");
        self.converge(faults, "it is in the fleet again").await
    }

    /// Takes one cluster offline until the hub notices, and brings it back.
    async fn go_offline_and_return(&mut self) -> Result<(), String> {
        let (_, offline) = self.take_offline().await?;
        let (_, mut faults) = self.next_phase();
        faults.spawn(offline.join_all().map(drop));
        self.converge(faults, "it is there again").await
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

    /// Waits until the faults are over, and then until nothing is missing.
    async fn converge(&mut self, faults: JoinSet<()>, what: &str) -> Result<(), String> {
        self.wait_for_faults(faults).await?;
        self.proxy_check_round += 1;
        self.wait_until(what, |run| Box::pin(run.unmet())).await?;
        self.trace.with_world(World::clear_manual_changes);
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

    /// Returns the unmet goals.
    async fn unmet(&self) -> Vec<String> {
        let mut missing = self.trace.with_world(|world| unmet_goals(world, &self.goal));
        let (tunnels, fleet) = (self.fleet.hub.tunnels(), self.goal.fleet.len());
        if tunnels != fleet {
            missing.push(format!("{tunnels} of {fleet} tunnels"));
        }
        if !missing.is_empty() || self.goal.application.is_none() {
            return missing;
        }
        let targets: Vec<&String> = self.application().weights.keys().collect();
        let stride = targets.len().div_ceil(PROXY_CHECKS_PER_POLL);
        for name in targets
            .iter()
            .skip(self.proxy_check_round % stride.max(1))
            .step_by(stride.max(1))
        {
            let reached = match self.find_cluster(name) {
                Ok((_, cluster)) => self.check_proxy(&cluster).await,
                Err(problem) => Err(problem),
            };
            if let Err(problem) = reached {
                missing.push(format!("{name} is not reached through the hub: {problem}"));
            }
        }
        missing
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

    /// Reads the application's namespace in a member as a user of the hub does.
    async fn check_proxy(&self, cluster: &Value) -> Result<(), String> {
        let cluster_namespace = Some(meta::namespace(cluster));
        let secret = self
            .admin
            .get(
                &kubernetes::SECRETS,
                cluster_namespace,
                names::CHILD_DEPLOYER_SECRET,
            )
            .await
            .map_err(|error| error_text(&error))?;
        let token = secret["data"]["token"]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok())
            .unwrap_or_default();
        let id = ManagedCluster::view(cluster).spec().cluster_id();
        let path = format!(
            "/apis/{}/{}/sockets/{id}/proxy/direct/api/v1/namespaces/{NAMESPACE}",
            fleet_api::proxies::GROUP,
            fleet_api::proxies::VERSION
        );
        let request = http::Request::get(path)
            .header("Impersonate-User", "clusternet")
            .header("Impersonate-Extra-Clusternet-Token", token.as_slice())
            .body(Vec::new())
            .map_err(|error| error.to_string())?;
        let response = self
            .admin
            .request(request)
            .await
            .map_err(|error| error_text(&error))?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if response.status().is_success() && meta::name(&body) == NAMESPACE {
            return Ok(());
        }
        Err(format!("{} {body}", response.status()))
    }
}

pub(crate) fn error_text(error: &Error) -> String {
    runtime::Chain(error).to_string()
}

pub(crate) fn templates(replicas: u64) -> [Value; 3] {
    let app = json!({"app": NAME});
    [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}),
        json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": app},
            "spec": {"selector": app, "ports": [{"name": "http", "port": 80, "targetPort": 80}]},
        }),
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": app},
            "spec": {
                "replicas": replicas, "selector": {"matchLabels": app},
                "template": {
                    "metadata": {"labels": app},
                    "spec": {"containers": [{"name": "nginx", "image": "nginx:1.29", "resources": {
                        "requests": {"cpu": "100m", "memory": "64Mi"},
                    }}]},
                },
            },
        }),
    ]
}

pub(crate) fn subscription(strategy: Strategy, weights: [u64; 2]) -> Value {
    let feeds: Vec<Value> = templates(0).iter().map(feed).collect();
    let mut subscription = json!({
        "apiVersion": apps::SUBSCRIPTIONS.api_version(), "kind": "Subscription",
        "metadata": {"name": NAME, "namespace": "default"},
        "spec": {"schedulingStrategy": "Replication", "subscribers": subscribers(weights), "feeds": feeds},
    });
    if let Strategy::Divided { floor } = strategy {
        subscription["spec"]["schedulingStrategy"] = json!("Dividing");
        subscription["spec"]["dividingScheduling"] = json!({"type": "Static"});
        if let Some(floor) = floor {
            subscription["metadata"]["annotations"] =
                json!({annotations::MIN_AVAILABLE: format!("{floor}%")});
        }
    }
    subscription
}

pub(crate) fn feed(object: &Value) -> Value {
    let mut feed = json!({
        "apiVersion": object["apiVersion"], "kind": object["kind"], "name": meta::name(object),
    });
    if !meta::namespace(object).is_empty() {
        feed["namespace"] = json!(meta::namespace(object));
    }
    feed
}

/// Returns the subscribers that select the application's clusters, one for each side.
fn subscribers(weights: [u64; 2]) -> Value {
    let subscriber = |side: &str, weight: u64| json!({"clusterAffinity": {"matchLabels": {APP_LABEL.0: APP_LABEL.1, SIDE: side}}, "weight": weight});
    json!([subscriber("left", weights[0]), subscriber("right", weights[1])])
}

/// Returns a Localization that annotates the Deployment in one cluster.
fn localization(namespace: &str, note: &str) -> Value {
    let deployment = feed(&templates(0)[2]);
    let value = json!({"metadata": {"annotations": {NOTE: note}}});
    json!({
        "apiVersion": apps::LOCALIZATIONS.api_version(), "kind": "Localization",
        "metadata": {"name": NOTE, "namespace": namespace},
        "spec": {"overridePolicy": "ApplyNow", "feed": deployment, "overrides": [
            {"name": NOTE, "type": "MergePatch", "value": value.to_string()},
        ]},
    })
}

/// Returns the shadow resource for an object's kind, where a write creates a template.
pub(crate) fn shadow(object: &Value) -> ApiResource {
    let ApiResource {
        plural,
        kind,
        namespaced,
        ..
    } = super::helm::resource(object).clone();
    ApiResource {
        group: "shadow".into(),
        version: "v1alpha1".into(),
        plural,
        kind,
        namespaced,
    }
}

pub(crate) fn namespace(object: &Value) -> Option<&str> {
    Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty())
}

/// Increments a counter in a ConfigMap, and fails if an acknowledged value is lost.
async fn run_counter(client: Client, stop: CancellationToken) -> Result<(), String> {
    let config_maps = &kubernetes::CONFIG_MAPS;
    let (mut next, mut acknowledged) = (1_u64, 0_u64);
    while !stop.is_cancelled() {
        tokio::time::sleep(Duration::from_millis(1_300)).await;
        let found = match client.get_opt(config_maps, Some("default"), "count").await {
            Ok(found) => found,
            Err(_) => continue,
        };
        let number = found
            .as_ref()
            .and_then(|map| map["data"]["number"].as_str()?.parse().ok())
            .unwrap_or(0_u64);
        if number < acknowledged {
            return Err(format!(
                "a client counted to {acknowledged}, and the parent has {number}"
            ));
        }
        let map = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "count", "namespace": "default"},
            "data": {"number": next.to_string()},
        });
        let written = match found {
            None => client.create(config_maps, Some("default"), &map).await,
            Some(_) => {
                client
                    .patch(config_maps, Some("default"), "count", None, Patch::Merge, &map)
                    .await
            }
        };
        if written.is_ok() {
            acknowledged = next;
        }
        next += 1;
    }
    Ok(())
}
