//! The scenario of delivery from Git: the real controller of Sources follows a repository in memory.
//!
//! A run has a few rounds. In each, commits, reverts, force-pushes, undos, pauses and relabels follow each other under faults,
//! without waiting for the fleet. Then the user repairs what they broke, and the fleet must converge on the newest commit.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use application::Unattended;
use application::rollout::{self, RolloutOperation};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::pause;
use fleet_api::sources::{FETCH, FORCE, SOURCES, SYNCED, Source};
use fleet_client::Hub;
use machinery::{conditions, meta};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::fault::Fault;
use super::fleet::{CONTROLLERS, SIDE, side};
use super::run::Run;
use super::trace::Trace;
use super::transport::KillPoint;
use super::world::{self, HUB, World};
use super::{SimConfig, invariants};

mod argocd;
pub(crate) mod checks;
mod edits;
mod flux;
mod layout;
mod reports;
mod server;
mod signatures;

use self::checks::{Round, commit_of, describe};
use self::edits::{Author, pick};
use self::layout::{Flaw, Layout, ROOT};
use self::server::{Commit, MAIN, Outage, Server};

const ROUNDS: usize = 2;
const MAX_STEPS_PER_ROUND: usize = 4;
/// The namespace of the Sources.
const DEFAULT: Option<&str> = Some("default");

struct Git<'a> {
    run: Run<'a>,
    server: Arc<Server>,
    author: Author,
    paused: BTreeSet<String>,
    faults: JoinSet<()>,
    _roles: JoinSet<()>,
}

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (mut git, mut rounds) = (Box::pin(Git::start(config, trace)).await?, 0);
    if clock::SplitMix::named(config.seed, "reports").below(3) == 0 {
        Box::pin(git.start_reports()).await?;
    }
    while rounds < ROUNDS || git.run.has_time_left() {
        Box::pin(git.round()).await?;
        rounds += 1;
    }
    if clock::SplitMix::named(config.seed, "signatures").below(6) == 0 && git.author.layout.format.is_none() {
        Box::pin(git.require_signatures()).await?;
    }
    // Waiting is much of a run's cost.
    if config.seed.is_multiple_of(3) {
        git.run.check_quiet().await?;
    }
    Ok(())
}

impl<'a> Git<'a> {
    /// Starts a fleet, and delivers the first commit.
    async fn start(config: &'a SimConfig, trace: &'a Trace) -> Result<Self, String> {
        let server = Arc::new(Server::new(config.seed));
        let sources = gitops::Sources {
            cloud_identity: None,
            console_url: None,
            local: gitops::LocalRepositories::Only(None),
            backend: server.clone(),
            webhooks: Mutex::default(),
        };
        let (run, roles) = Run::start_with(config, trace, vec![Arc::new(sources)]).await?;
        let sides = (1..)
            .zip(&run.fleet.members)
            .map(|(index, it)| (it.cluster.name().to_owned(), vec![side(index)]));
        trace.with_world(|world| world.git.sides = sides.collect());
        let mut git = Self {
            run,
            server,
            author: Author::new(config.seed),
            paused: BTreeSet::new(),
            faults: JoinSet::new(),
            _roles: roles,
        };
        git.poll("the clusters have joined", async || {
            Ok(trace.with_world(|it| invariants::unmet_fleet_goals(it, &git.run.goal)))
        })
        .await?;
        git.commit(&format!("{:?}", git.author.layout)).await?;
        git.run
            .create(&SOURCES, DEFAULT, &git.author.layout.source(ROOT))
            .await?;
        git.poll("the first commit runs", async || {
            Ok(trace.with_world(|it| git.unmet(it)))
        })
        .await?;
        Ok(git)
    }

    async fn round(&mut self) -> Result<(), String> {
        self.faults = self.run.start_faults().await?;
        for _ in 0..=self.run.random.below(MAX_STEPS_PER_ROUND) {
            self.start_git_fault();
            Box::pin(self.step()).await?;
            let limit = [300, 2_000, 12_000][self.run.random.below(3)];
            sleep(self.run.random_delay(limit)).await;
        }
        self.repair().await?;
        self.poll("the Sources have the newest commit", async || {
            self.unblock().await
        })
        .await?;
        self.run.wait_for_faults(std::mem::take(&mut self.faults)).await?;
        self.wait("the newest commit runs", |it| self.unmet(it)).await?;
        self.poll("the commits have their statuses", async || {
            Ok(self.wrong_statuses())
        })
        .await?;
        let now = self.run.trace.elapsed_ms();
        self.record(|it| *it = it.next(now));
        self.run.trace.with_world(World::clear_manual_changes);
        Ok(())
    }

    /// The faults of the other scenarios do not reach the Git server, and rarely the middle of an apply.
    fn start_git_fault(&mut self) {
        let duration = self.run.random_delay(20_000);
        let Run {
            random,
            fleet,
            trace,
            config,
            ..
        } = &mut self.run;
        match random.below(8) {
            choice @ (0 | 1) if config.faults > 0 => {
                let outage = [Outage::Slow, Outage::Down][choice];
                trace.fault("git", &format!("{outage:?} for {duration:?}"));
                self.server.begin_outage(outage, duration);
                self.faults.spawn(sleep(duration));
            }
            2 if config.faults > 0 => {
                let (fleet, after_writes) = (Arc::clone(fleet), 1 + random.below(30) as u32);
                let fault = Fault::KillRole {
                    role: CONTROLLERS,
                    after_writes,
                    moment: KillPoint::After,
                };
                self.faults.spawn(async move { fault.inject(&fleet).await });
            }
            _ => {}
        }
    }

    async fn step(&mut self) -> Result<(), String> {
        let head = self.head();
        match (self.run.random.below(20), &head.parent) {
            (0 | 1, Some(parent)) => {
                self.author.layout = parent.layout.clone();
                self.commit("revert").await
            }
            (2 | 3, Some(parent)) => {
                self.author.layout = parent.layout.clone();
                let subject = format!("force-push: {}", self.author.edit());
                self.push(Some(Arc::clone(parent)), &subject).await
            }
            (4 | 5, _) => {
                let flaw =
                    [Flaw::Syntax, Flaw::UnknownField, Flaw::Pods, Flaw::Pods][self.run.random.below(4)];
                let (subject, source) = (self.author.edit(), self.author.any_source());
                self.author.release(&source, Some(flaw));
                self.commit(&format!("{subject}; break {source}: {flaw:?}")).await
            }
            (6 | 7, Some(_)) => {
                self.undo().await;
                Ok(())
            }
            (8, _) => self.pause().await,
            (9 | 10, _) => self.relabel().await,
            (11, _) => {
                self.run.trace.line("-", "another branch is pushed");
                self.server
                    .push("refs/heads/topic", Some(head), Layout::default());
                Ok(())
            }
            _ => {
                let edits = Vec::from_iter((0..=self.run.random.below(2)).map(|_| self.author.edit()));
                self.commit(&edits.join("; ")).await
            }
        }
    }

    fn head(&self) -> Arc<Commit> {
        self.server.head().expect("a run starts with a commit")
    }

    fn sources(&self) -> Vec<Value> {
        self.run
            .trace
            .with_world(|it| it.all(HUB, world::SOURCES).map(|it| it.1.clone()).collect())
    }

    /// Tells the invariants of a step, before the hub learns of it.
    fn record(&self, step: impl FnOnce(&mut Round)) {
        self.run.trace.with_world(|world| {
            step(&mut world.git);
            world.desired = world.git.protected();
        });
    }

    async fn commit(&mut self, subject: &str) -> Result<(), String> {
        self.push(self.server.head(), subject).await
    }

    /// Pushes the working copy. The user first applies the Sources that are not in Git, so that objects can move to them.
    async fn push(&mut self, parent: Option<Arc<Commit>>, subject: &str) -> Result<(), String> {
        let layout = &self.author.layout;
        for (name, _) in layout
            .apps
            .iter()
            .filter(|it| !it.1.is_child && layout.format.is_none())
        {
            let source = layout.source(name);
            if let Some(live) = self.sources().iter().find(|it| meta::name(it) == name) {
                if live["spec"]["path"] != source["spec"]["path"] {
                    self.record(|it| it.repointed.extend([name.clone()]));
                }
                self.run.patch(&SOURCES, DEFAULT, name, &source).await?;
                continue;
            }
            self.run.create(&SOURCES, DEFAULT, &source).await?;
            let is_unseen =
                |it: &&Value| meta::name(it) == name && conditions::condition(it, SYNCED).is_none();
            self.poll("a new Source has a status", async || {
                Ok(self.sources().iter().filter(is_unseen).map(describe).collect())
            })
            .await?;
        }
        let commit = self.server.push(MAIN, parent, layout.clone());
        self.run
            .trace
            .line("-", &format!("commit {:.8}: {subject}", commit.id));
        self.record(|it| it.commits.push(commit));
        // Most pushes have a webhook, and the others wait for the next poll.
        let sources = self.sources();
        match pick(&mut self.run.random, &sources) {
            Some(source) if self.run.random.below(4) > 0 => self.request(meta::name(source), FETCH).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Sets an annotation of the webhook or of `source sync`.
    async fn request(&self, source: &str, annotation: &str) -> Result<(), String> {
        let patch =
            json!({"metadata": {"annotations": {annotation: self.run.trace.elapsed_ms().to_string()}}});
        self.run.patch(&SOURCES, DEFAULT, source, &patch).await
    }

    /// Runs `rollout undo` once. It may be refused, or be interrupted by a fault.
    async fn undo(&mut self) {
        let (source, hub) = (self.author.any_source(), Hub::from_client(self.run.admin.clone()));
        self.record(|it| it.undone.extend([source.clone()]));
        let source = if self.author.layout.format.is_some() {
            format!("{ROOT}.{source}")
        } else {
            source
        };
        let outcome = rollout::perform(
            &hub,
            &format!("default/{source}"),
            RolloutOperation::Undo(None),
            &mut Unattended,
        )
        .await;
        let outcome = outcome.map_or_else(|it| runtime::Chain(&it).to_string(), |_| "done".to_owned());
        self.run.trace.line("-", &format!("undo of {source}: {outcome}"));
    }

    async fn patch_cluster(&self, cluster: &str, metadata: Value) -> Result<(), String> {
        let (namespace, _) = self.run.find_cluster(cluster)?;
        self.run.trace.line("-", &format!("{cluster} gets {metadata}"));
        self.run
            .patch(
                &MANAGED_CLUSTERS,
                Some(&namespace),
                cluster,
                &json!({"metadata": metadata}),
            )
            .await
    }

    async fn pause(&mut self) -> Result<(), String> {
        let cluster = pick(&mut self.run.random, self.run.goal.fleet.keys()).expect("a fleet has a cluster");
        self.paused.insert(cluster.clone());
        self.patch_cluster(cluster, json!({"annotations": {pause::CLUSTER: "{}"}}))
            .await
    }

    /// Moves a cluster to the other side. The first one stays, so that every Source selects a cluster.
    async fn relabel(&mut self) -> Result<(), String> {
        let Some(cluster) = pick(&mut self.run.random, self.run.goal.fleet.keys().skip(1)) else {
            return Ok(());
        };
        let other = self
            .run
            .trace
            .with_world(|it| side(usize::from(it.git.sides[cluster].ends_with(&[side(0)]))));
        self.record(|it| it.sides.entry(cluster.clone()).or_default().push(other));
        self.patch_cluster(cluster, json!({"labels": {SIDE: other}}))
            .await
    }

    /// Resumes the clusters, and commits a fix for each Source that is broken or was undone.
    async fn repair(&mut self) -> Result<(), String> {
        let mut broken = self.run.trace.with_world(|it| it.git.undone.clone());
        broken.extend(
            self.author
                .layout
                .apps
                .iter()
                .filter(|it| it.1.flaw.is_some())
                .map(|it| it.0.clone()),
        );
        if !(broken.is_empty() && self.paused.is_empty()) && self.run.random.coin() {
            self.run.wait_for_faults(std::mem::take(&mut self.faults)).await?;
            self.wait("no Source is wrongly Ready", checks::all_wrongly_ready)
                .await?;
        }
        for cluster in std::mem::take(&mut self.paused) {
            self.patch_cluster(&cluster, json!({"annotations": {pause::CLUSTER: null}}))
                .await?;
        }
        if broken.is_empty() {
            return Ok(());
        }
        for source in &broken {
            self.author.release(source, None);
        }
        self.commit(&format!("fix {broken:?}")).await
    }

    /// Does what only a user can: accepts a force-push, and deletes the Sources that have left the repository once the
    /// others have taken their objects. Returns the Sources that lack the newest commit.
    async fn unblock(&self) -> Result<Vec<String>, String> {
        let (head, mut behind) = (self.head(), self.sources());
        // A root deletes its applications itself.
        let are_all_created = head.layout.format.is_none()
            && head
                .layout
                .apps
                .keys()
                .all(|name| behind.iter().any(|it| meta::name(it) == name));
        behind.retain(|it| commit_of(it) != head.id && !meta::is_deleting(it));
        let is_wanted = |it: &&Value| meta::name(it) == ROOT || head.layout.apps.contains_key(meta::name(it));
        let (wanted, removed): (Vec<_>, Vec<_>) = behind.iter().partition(is_wanted);
        for source in &wanted {
            let is_refused =
                conditions::condition(source, SYNCED).is_some_and(|it| it["reason"] == "ForcePushed");
            if is_refused
                && !head.history().any(|it| it.id == commit_of(source))
                && meta::annotation(source, FORCE) == Source::view(source).status().last_handled_force()
            {
                self.run
                    .trace
                    .line("-", &format!("{} is synced by force", meta::name(source)));
                self.record(|it| it.forced.extend([meta::name(source).to_owned()]));
                self.request(meta::name(source), FORCE).await?;
            }
        }
        // A Source without a directory does not build, so one that drops data waits for it.
        if are_all_created
            && wanted
                .iter()
                .all(|it| Source::view(it).status().pending().id() == head.id)
        {
            for name in removed.into_iter().map(meta::name) {
                self.run.trace.line("-", &format!("{name} is deleted"));
                self.record(|it| it.forced.extend((!wanted.is_empty()).then(|| name.to_owned())));
                self.run.delete(&SOURCES, DEFAULT, name).await?;
            }
        }
        Ok(behind.iter().map(describe).collect())
    }

    fn unmet(&self, world: &World) -> Vec<String> {
        let mut unmet = checks::unmet(world, &self.head());
        invariants::check_clusters(world, &self.run.goal, &mut unmet);
        invariants::check_deletions(world, &mut unmet);
        unmet
    }

    /// Waits until nothing is missing for a moment.
    async fn poll(
        &self,
        what: &str,
        missing: impl AsyncFn() -> Result<Vec<String>, String>,
    ) -> Result<(), String> {
        let attempt = || async {
            let missing = missing().await?;
            missing.is_empty().then_some(()).ok_or_else(|| missing.join("; "))
        };
        self.run.retry(&format!("timed out before {what}"), attempt).await
    }

    /// Waits until nothing is missing, and that has lasted.
    async fn wait(&self, what: &str, missing: impl Fn(&World) -> Vec<String>) -> Result<(), String> {
        self.run
            .wait_until(what, |run| {
                Box::pin(std::future::ready(run.trace.with_world(|it| missing(it))))
            })
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catches_a_source_that_is_ready_with_a_stale_build() {
        let config = SimConfig {
            clusters: 1,
            ..SimConfig::new(1)
        };
        let outcome = crate::simulation::record(&config, Trace::default(), |config, trace| {
            Box::pin(async move {
                let mut git = Git::start(config, trace).await?;
                git.server.freeze_builds();
                git.author.release(layout::BASE, None);
                git.commit("edit").await?;
                git.wait("the edit runs", |it| git.unmet(it)).await
            })
        });
        let violation = outcome.unwrap_err().violation;
        assert!(
            violation.starts_with(
                r#"Source base is Ready at c0000002, but configmaps "web/base" of member-1 is v1"#
            ),
            "{violation}"
        );
    }

    #[test]
    fn an_edited_chart_moves_from_a_source_to_its_dependency() {
        let config = SimConfig {
            clusters: 1,
            ..SimConfig::new(11)
        };
        let outcome = crate::simulation::record(&config, Trace::default(), |config, trace| {
            Box::pin(async move {
                let mut git = Git::start(config, trace).await?;
                let Layout { items, apps, .. } = &mut git.author.layout;
                let chart = items
                    .values_mut()
                    .find(|it| it.kind == layout::Kind::Chart && apps[&it.source].is_dependent)
                    .unwrap();
                (chart.source, chart.version) = (layout::BASE.to_owned(), 100);
                git.commit("move").await?;
                git.wait("the chart has moved", |it| git.unmet(it)).await
            })
        });
        outcome.unwrap_or_else(|failure| panic!("{failure}"));
    }
}
