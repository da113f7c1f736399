//! The scenario of going back under faults: rollbacks by a Rollout, undos, reverts, and uninstalls that fail and are reverted.
//!
//! One application has claims, a Deployment and a `before` Job, and each release of it has a serial number. The other has a
//! chart with a claim. The seed decides whether the first has a Rollout, whether that pulls images in advance, and whether both
//! retain their data.

use std::collections::BTreeSet;
use std::time::Duration;

use application::apply::{Apply, Prune, apply};
use application::rollout::RolloutOperation;
use application::subscription::{ClusterSelector, SubscriptionArgs};
use application::write::Tracking;
use application::{DryRunMode, Error, Unattended, history};
use clock::SplitMix;
use fleet_api::apps::{Description, SUBSCRIPTIONS};
use fleet_api::rollouts::{ROLLOUTS, Rollout, RolloutPhase};
use fleet_api::run::RUN;
use fleet_client::Hub;
use k8s_client::DeleteOptions;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};
use storage_api::Key;
use tokio::task::JoinSet;

use super::applications::subscription_name;
use super::fixtures::{NAMESPACE, templates};
use super::handover::{hub_object, in_namespace};
use super::run::{Run, error_text};
use super::trace::Trace;
use super::world::{CLAIMS, DESCRIPTIONS, HUB, NAMESPACES, World, deployment, key_of};
use super::{SimConfig, helm, invariants};

pub(crate) mod checks;

use self::checks::{RETAIN_DATA, RETAINED_UNTIL, SERIAL, serial};

/// The name of the first application, its Rollout and its Deployment.
const SHOP: &str = "shop";
/// The name of the second application, its release and its namespace.
const STORE: &str = "store";
const RETENTION: Duration = Duration::from_mins(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    Pods,
    Migration,
    Image,
}

/// The files of the first application.
#[derive(Debug, Clone)]
struct Release {
    serial: usize,
    /// The serial numbers of the releases that have added its claims.
    claims: Vec<usize>,
    flaw: Option<Flaw>,
}

impl Release {
    fn files(&self) -> Vec<Value> {
        let [namespace, _, mut workload] = templates(1);
        let metadata =
            |name| json!({"namespace": NAMESPACE, "name": name, "labels": {SERIAL: self.serial.to_string()}});
        workload["metadata"] = metadata(SHOP);
        workload["spec"]["template"]["spec"]["containers"][0]["image"] = match self.flaw {
            Some(Flaw::Image) => json!(checks::MISSING_IMAGE),
            Some(Flaw::Pods | Flaw::Migration) | None => json!(format!("shop:{}", self.serial)),
        };
        let containers = json!([{"name": "main", "image": format!("migrate:{}", self.serial)}]);
        let mut job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata("migrate"),
            "spec": {"backoffLimit": 0, "template": {"spec": {"restartPolicy": "Never", "containers": containers}}}});
        meta::set_annotation(&mut job, RUN, "before");
        let annotate = |object: &mut Value, key, value| {
            meta::set_annotation(&mut object["spec"]["template"], key, value)
        };
        match self.flaw {
            Some(Flaw::Pods) => annotate(&mut workload, "members.tombolo.io/fail", "NotReady"),
            Some(Flaw::Migration) => annotate(&mut job, "members.tombolo.io/exit-code", "1"),
            Some(Flaw::Image) | None => false,
        };
        let claims = self
            .claims
            .iter()
            .map(|it| in_namespace(helm::claim(&format!("data-{it}")), NAMESPACE));
        [namespace, workload, job].into_iter().chain(claims).collect()
    }

    /// Returns its claims and their Namespace.
    fn data(&self) -> BTreeSet<Key> {
        let keys = self.files().iter().map(key_of).collect::<Vec<_>>().into_iter();
        keys.filter(|it| [CLAIMS, NAMESPACES].contains(&it.resource.as_str()))
            .collect()
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Release,
    /// A release whose pods fail is rolled back or undone.
    FailPods,
    /// So is one whose migration fails. Without a Rollout, the first undo goes to another such release.
    FailMigration,
    /// A healthy release is undone. Without a Rollout, it is one that a cluster may have missed.
    Undo,
    /// The files of an earlier release are applied again.
    Revert,
    /// The chart is dropped, its uninstall fails, and it is wanted again.
    FailUninstall,
    /// A release whose image does not exist fails while it is pulled.
    FailPull,
}

/// What the clusters must come to run.
#[derive(Debug, Clone, Copy)]
enum Goal<'a> {
    /// The newest release, and none of the data that it has dropped.
    Newest(&'a Release),
    Earlier(&'a Release),
    /// What they have, because the migration of this release has failed.
    Blocked(&'a Release),
}

struct GoingBack<'a> {
    run: Run<'a>,
    hub: Hub,
    has_rollout: bool,
    pulls_first: bool,
    /// The healthy releases that have run everywhere, in that order.
    healthy: Vec<Release>,
    serial: usize,
}

/// Runs the scenario: every step once, in the seed's order, and at most `limit` of them.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace, limit: usize) -> Result<(), String> {
    let (run, _roles) = Run::start(config, trace).await?;
    let mut scenario = GoingBack {
        hub: Hub::from_client(run.admin.clone()),
        run,
        has_rollout: config.seed & 16 != 0,
        pulls_first: config.seed & 16 != 0 && config.seed & 512 != 0,
        healthy: Vec::new(),
        serial: 0,
    };
    Box::pin(scenario.begin(config.seed & 32 != 0)).await?;
    let mut steps = vec![
        Step::Release,
        Step::FailPods,
        Step::FailMigration,
        Step::Undo,
        Step::Revert,
        Step::FailUninstall,
    ];
    steps.extend(scenario.pulls_first.then_some(Step::FailPull));
    let mut order = SplitMix::named(config.seed, "steps");
    for _ in 0..limit.min(steps.len()) {
        let step = steps.remove(order.below(steps.len()));
        trace.line("-", &format!("{step:?} begins"));
        Box::pin(scenario.step(step))
            .await
            .map_err(|error| format!("{step:?}: {error}"))?;
    }
    Box::pin(scenario.end()).await
}

fn store_files(has_chart: bool) -> Vec<Value> {
    let chart = json!({"repo": "https://charts.sim", "chart": helm::CHART, "version": "1.0.0", "targetNamespace": STORE});
    let settings =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "default", "name": STORE}});
    let chart = has_chart.then(|| hub_object("HelmChart", "default", STORE, &chart));
    chart.into_iter().chain([settings]).collect()
}

fn store_claim() -> Key {
    let [claim, _] = helm::render(STORE, "", &Value::Null);
    key_of(&in_namespace(claim, STORE))
}

/// Returns an admission policy and its binding, which make the uninstall of the release fail before it deletes the claim.
fn protection() -> [(ApiResource, Value); 2] {
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["deployments"], "resourceNames": [STORE]});
    let policy =
        json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]});
    let binding = json!({"policyName": STORE, "validationActions": ["Deny"]});
    [
        ("validatingadmissionpolicies", "ValidatingAdmissionPolicy", policy),
        ("validatingadmissionpolicybindings", "ValidatingAdmissionPolicyBinding", binding),
    ]
    .map(|(plural, kind, spec)| {
        let resource = ApiResource::cluster("admissionregistration.k8s.io", "v1", plural, kind);
        let object = json!({"apiVersion": resource.api_version(), "kind": kind, "metadata": {"name": STORE}, "spec": spec});
        (resource, object)
    })
}

/// Returns how a cluster differs from a goal.
fn unmet(world: &World, cluster: &str, goal: Goal<'_>) -> Vec<String> {
    let release = match goal {
        Goal::Blocked(release) => {
            let job = world.get(cluster, &key_of(&release.files()[2]));
            let has_failed = job.is_some_and(|it| {
                serial(it) == Some(release.serial) && conditions::condition(it, "Failed").is_some()
            });
            return Vec::from_iter(
                (!has_failed).then(|| format!("the migration has not failed in {cluster}")),
            );
        }
        Goal::Newest(release) | Goal::Earlier(release) => release,
    };
    let (data, mut unmet) = (release.data(), Vec::new());
    let running = world.get(cluster, &deployment(NAMESPACE, SHOP)).and_then(serial);
    unmet.extend((running != Some(release.serial)).then(|| format!("{cluster} runs {running:?}")));
    let is_in_use = |it: &Value| meta::annotation(it, RETAINED_UNTIL).is_none();
    let missing = data
        .iter()
        .filter(|it| !world.get(cluster, it).is_some_and(is_in_use));
    unmet.extend(missing.map(|it| format!("{it} of {cluster} is missing or has a deadline")));
    let dropped = world.all(cluster, CLAIMS).filter(|(key, it)| {
        matches!(goal, Goal::Newest(_)) && key.namespace == NAMESPACE && !data.contains(key) && is_in_use(it)
    });
    unmet.extend(dropped.map(|it| format!("{} is left in {cluster}", it.0)));
    unmet
}

impl GoingBack<'_> {
    async fn begin(&mut self, retains_data: bool) -> Result<(), String> {
        if self.has_rollout {
            let spec = json!({"subscription": SHOP, "waves": [{"count": 1}], "prePull": self.pulls_first});
            let rollout = json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": {"name": SHOP}, "spec": spec});
            self.run.create(&ROLLOUTS, Some("default"), &rollout).await?;
        }
        self.wait("the clusters have joined", |_, _| Vec::new()).await?;
        self.apply_store(true).await?;
        let release = self.next(None);
        self.apply(&release).await?;
        if retains_data {
            let patch =
                json!({"metadata": {"annotations": {RETAIN_DATA: format!("{}s", RETENTION.as_secs())}}});
            for name in [SHOP, STORE] {
                self.run
                    .patch(&SUBSCRIPTIONS, Some("default"), name, &patch)
                    .await?;
            }
        }
        self.converge(JoinSet::new(), Goal::Newest(&release)).await?;
        self.healthy.push(release);
        self.run
            .trace
            .with_world(|world| world.going_back.retention = retains_data.then_some(RETENTION));
        Ok(())
    }

    /// Deletes both applications, whose data must go in the end.
    async fn end(&mut self) -> Result<(), String> {
        let faults = self.run.start_faults().await?;
        self.want(NAMESPACE, &BTreeSet::new());
        self.want(STORE, &BTreeSet::new());
        for name in [SHOP, STORE] {
            self.run.delete(&SUBSCRIPTIONS, Some("default"), name).await?;
        }
        self.run.wait_for_faults(faults).await?;
        self.wait("all data is deleted", |world, cluster| {
            Vec::from_iter(
                world
                    .all(cluster, CLAIMS)
                    .map(|it| format!("{} is left in {cluster}", it.0)),
            )
        })
        .await
    }

    fn running(&self) -> Release {
        self.healthy
            .last()
            .cloned()
            .expect("the first release is healthy")
    }

    /// Returns a new release, which adds a claim and keeps some of those that run.
    fn next(&mut self, flaw: Option<Flaw>) -> Release {
        self.serial += 1;
        let mut claims = self
            .healthy
            .last()
            .map(|it| it.claims.clone())
            .unwrap_or_default();
        claims.retain(|_| self.run.random.coin());
        claims.push(self.serial);
        Release {
            serial: self.serial,
            claims,
            flaw,
        }
    }

    async fn step(&mut self, step: Step) -> Result<(), String> {
        let (running, faults) = (self.running(), self.run.start_faults().await?);
        match step {
            Step::Release => {
                let release = self.next(None);
                self.release(release, faults).await
            }
            Step::Revert => {
                // The hub still has the files of a release that its Rollout has undone, so applying them changes nothing.
                let mut earlier = self.healthy.clone();
                earlier.retain(|it| {
                    !self.has_rollout || it.serial != self.serial || it.serial == running.serial
                });
                let release = earlier.swap_remove(self.run.random.below(earlier.len()));
                self.release(release, faults).await
            }
            Step::FailPods | Step::FailMigration if self.has_rollout => {
                let release = self.next(Some(if matches!(step, Step::FailPods) {
                    Flaw::Pods
                } else {
                    Flaw::Migration
                }));
                self.expect_no_run(&running);
                self.apply(&release).await?;
                self.converge(faults, Goal::Earlier(&running)).await
            }
            Step::FailPods => {
                let release = self.next(Some(Flaw::Pods));
                self.apply(&release).await?;
                self.converge(faults, Goal::Newest(&release)).await?;
                self.go_back(&running).await
            }
            Step::FailMigration => {
                let [first, second] = [(); 2].map(|()| self.next(Some(Flaw::Migration)));
                self.apply(&first).await?;
                self.converge(faults, Goal::Blocked(&first)).await?;
                self.apply(&second).await?;
                self.converge(JoinSet::new(), Goal::Blocked(&second)).await?;
                self.undo(&first).await?;
                self.converge(JoinSet::new(), Goal::Blocked(&first)).await?;
                self.go_back(&running).await
            }
            Step::Undo if self.has_rollout => {
                let release = self.next(None);
                self.release(release, faults).await?;
                self.healthy.push(running.clone());
                self.go_back(&running).await
            }
            Step::Undo => self.undo_to_missed(faults).await,
            Step::FailUninstall => self.fail_uninstall(faults).await,
            Step::FailPull => self.fail_pull(faults).await,
        }
    }

    async fn release(&mut self, release: Release, faults: JoinSet<()>) -> Result<(), String> {
        self.apply(&release).await?;
        self.converge(faults, Goal::Newest(&release)).await?;
        self.healthy.push(release);
        Ok(())
    }

    /// Returns to a release that has run everywhere.
    async fn go_back(&mut self, release: &Release) -> Result<(), String> {
        let faults = self.run.start_faults().await?;
        self.expect_no_run(release);
        self.undo(release).await?;
        self.converge(faults, Goal::Earlier(release)).await
    }

    /// Applies two releases at once, and returns to the first.
    async fn undo_to_missed(&mut self, faults: JoinSet<()>) -> Result<(), String> {
        let (first, mut second) = (self.next(None), self.next(None));
        // A claim that the first has dropped may be on its way out.
        second.claims = [&first.claims[..], &[second.serial]].concat();
        self.apply(&first).await?;
        self.release(second, faults).await?;
        if self.revision_of(&first).await?.is_some() {
            self.undo(&first).await?;
            self.converge(JoinSet::new(), Goal::Earlier(&first)).await?;
            self.healthy.push(first);
        }
        Ok(())
    }

    async fn fail_pull(&mut self, faults: JoinSet<()>) -> Result<(), String> {
        let (running, release) = (self.running(), self.next(Some(Flaw::Image)));
        self.expect_no_run(&running);
        self.apply(&release).await?;
        self.run.wait_for_faults(faults).await?;
        self.run
            .wait_until("the pull has failed", |run| {
                Box::pin(async move {
                    let rollout = run
                        .admin
                        .get(&ROLLOUTS, Some("default"), SHOP)
                        .await
                        .unwrap_or_default();
                    let status = Rollout::view(&rollout).status();
                    let has_failed = status
                        .failures()
                        .iter()
                        .any(|it| it.reason().contains(checks::MISSING_IMAGE));
                    Vec::from_iter((!has_failed).then(|| status.json().to_string()))
                })
            })
            .await?;
        self.converge(JoinSet::new(), Goal::Earlier(&running)).await
    }

    async fn fail_uninstall(&mut self, faults: JoinSet<()>) -> Result<(), String> {
        let members = Vec::from_iter(self.run.fleet.members.iter().map(|it| it.cluster.admin_client()));
        self.run.wait_for_faults(faults).await?;
        for (member, (resource, object)) in members
            .iter()
            .flat_map(|it| protection().map(|policy| (it, policy)))
        {
            member
                .create(&resource, None, &object)
                .await
                .map_err(|it| error_text(&it))?;
        }
        self.apply_store(false).await?;
        let is_uninstalling = |it: &Value| meta::label(it, "status") == Some("uninstalling");
        self.wait("the uninstall has failed", |world, cluster| {
            let has_begun = world.objects_in(cluster).any(|it| is_uninstalling(it.1));
            Vec::from_iter((!has_begun).then(|| format!("{cluster} has not tried it")))
        })
        .await?;
        let faults = self.run.start_faults().await?;
        self.apply_store(true).await?;
        self.run.wait_for_faults(faults).await?;
        // An attempt that has already asked the hub must fail as well.
        tokio::time::sleep(Duration::from_secs(10)).await;
        for (member, (resource, _)) in members
            .iter()
            .flat_map(|it| protection().map(|policy| (it, policy)))
        {
            let deleted = member
                .delete(&resource, None, STORE, &DeleteOptions::background())
                .await;
            deleted.map_err(|it| error_text(&it))?;
        }
        self.converge(JoinSet::new(), Goal::Earlier(&self.running()))
            .await
    }

    fn expect_no_run(&self, release: &Release) {
        self.run
            .trace
            .with_world(|world| world.going_back.completed = Some(release.serial));
    }

    /// Announces the data that the next revision has in a namespace. What it adds is wanted once it has been applied.
    fn want(&self, namespace: &str, data: &BTreeSet<Key>) {
        let now = self.run.trace.elapsed_ms();
        self.run
            .trace
            .with_world(|world| checks::drop_data(world, namespace, data, now));
    }

    async fn apply_files(
        &self,
        name: &str,
        namespace: &str,
        files: Vec<Value>,
        data: BTreeSet<Key>,
    ) -> Result<(), String> {
        let options = Apply {
            tracking: Tracking::Annotation,
            subscribe: Some(SubscriptionArgs {
                name: subscription_name(name),
                to: Some(ClusterSelector(json!({}))),
                depends_on: None,
                source_metadata: None,
            }),
            prune: Prune::Yes,
            dry_run: DryRunMode::No,
        };
        self.want(namespace, &data);
        self.command("apply", || async {
            apply(&self.hub, files.clone(), &options, &mut Unattended).await
        })
        .await?;
        self.run
            .trace
            .with_world(|world| world.going_back.newest.extend(data));
        Ok(())
    }

    async fn apply_store(&self, has_chart: bool) -> Result<(), String> {
        let data = BTreeSet::from_iter(has_chart.then(store_claim));
        self.apply_files(STORE, STORE, store_files(has_chart), data).await
    }

    async fn apply(&self, release: &Release) -> Result<(), String> {
        self.run.trace.line("-", &format!("{release:?} is applied"));
        if self.has_rollout {
            // No fault may fail a healthy release.
            let fails_late = matches!(release.flaw, Some(Flaw::Pods | Flaw::Migration));
            let patch = json!({"spec": {"progressDeadline": if fails_late { "20s" } else { "1h" }}});
            self.run.patch(&ROLLOUTS, Some("default"), SHOP, &patch).await?;
        }
        self.apply_files(SHOP, NAMESPACE, release.files(), release.data())
            .await
    }

    async fn command<F: Future<Output = Result<(), Error>>>(
        &self,
        what: &str,
        command: impl Fn() -> F,
    ) -> Result<(), String> {
        let attempt = || async { command().await.map_err(|it| runtime::Chain(&it).to_string()) };
        self.run.retry(what, attempt).await
    }

    async fn subscription(&self) -> Result<Value, Error> {
        Ok(fleet_client::subscriptions::get(
            &self.hub,
            &format!("default/{SHOP}"),
            fleet_client::definitions::Access::Write,
        )
        .await?)
    }

    /// Returns the newest revision that has changed to a release. A fault may have kept its apply from recording one.
    async fn revision_of(&self, release: &Release) -> Result<Option<u64>, String> {
        let (image, found) = (format!("(shop:{})", release.serial), std::cell::Cell::new(None));
        let read = || async {
            let log = history::revision_log(&self.hub, &self.subscription().await?).await?;
            let mut changes = log
                .iter()
                .filter(|it| it.changes.iter().any(|it| it.ends_with(&image)));
            found.set(changes.next_back().map(|it| it.number));
            Ok(())
        };
        self.command("the history is read", read)
            .await
            .map(|()| found.get())
    }

    async fn undo(&self, release: &Release) -> Result<(), String> {
        self.run
            .trace
            .line("-", &format!("an undo returns to {release:?}"));
        if self.has_rollout {
            let undo = || async {
                let rollout = application::rollout::find(&self.hub, &format!("default/{SHOP}"))
                    .await?
                    .rollout()?;
                let undo = RolloutOperation::Undo(None);
                if undo.applies_to(&rollout) {
                    undo.send(&self.hub, &rollout).await?;
                }
                Ok(())
            };
            return self.command("undo", undo).await;
        }
        let number = self
            .revision_of(release)
            .await?
            .ok_or("the history lacks the release")?;
        let undo = || async {
            let subscription = self.subscription().await?;
            history::undo(&self.hub, &subscription, Some(number), &mut Unattended)
                .await
                .map(drop)
        };
        self.command("undo", undo).await
    }

    /// Waits until nothing is missing in any cluster.
    async fn wait(&self, what: &str, unmet: impl Fn(&World, &str) -> Vec<String>) -> Result<(), String> {
        let unmet = |world: &mut World| {
            let mut all = Vec::new();
            invariants::check_clusters(world, &self.run.goal, &mut all);
            all.extend(self.run.goal.fleet.keys().flat_map(|it| unmet(world, it)));
            all
        };
        self.run
            .wait_until(what, |run| {
                Box::pin(std::future::ready(run.trace.with_world(unmet)))
            })
            .await
    }

    /// Waits until the clusters have reached a goal and reported that, and the Rollout has ended.
    async fn converge(&self, faults: JoinSet<()>, goal: Goal<'_>) -> Result<(), String> {
        self.run.wait_for_faults(faults).await?;
        let missing = |world: &mut World| {
            let mut all = Vec::new();
            for cluster in self.run.goal.fleet.keys() {
                all.extend(unmet(world, cluster, goal));
                let pulls = world
                    .objects_in(cluster)
                    .filter(|it| meta::label(it.1, fleet_api::pre_pull::LABEL).is_some());
                all.extend(pulls.map(|it| format!("{} is left in {cluster}", it.0)));
                let store = [store_claim(), deployment(STORE, STORE)].into_iter();
                all.extend(
                    store
                        .filter(|it| world.get(cluster, it).is_none())
                        .map(|it| format!("{cluster} has no {it}")),
                );
            }
            let is_reported = |it: &Value| {
                let view = Description::view(it);
                view.is_observed() && (view.is_success() || matches!(goal, Goal::Blocked(_)))
            };
            let unreported = world.all(HUB, DESCRIPTIONS).filter(|it| !is_reported(it.1));
            all.extend(
                unreported
                    .map(|(key, it)| format!("{key} has {:?}", Description::view(it).status().reason())),
            );
            all
        };
        let (has_rollout, is_newest) = (self.has_rollout, matches!(goal, Goal::Newest(_)));
        let what = format!("the clusters have reached {goal:?}");
        self.run
            .wait_until(&what, |run| {
                let mut missing = run.trace.with_world(missing);
                Box::pin(async move {
                    if has_rollout && missing.is_empty() {
                        let rollout = run
                            .admin
                            .get(&ROLLOUTS, Some("default"), SHOP)
                            .await
                            .unwrap_or_default();
                        let status = Rollout::view(&rollout).status();
                        let has_ended = status.phase() == RolloutPhase::Complete
                            || !is_newest && status.phase() == RolloutPhase::RolledBack;
                        missing.extend((!has_ended).then(|| status.json().to_string()));
                    }
                    missing
                })
            })
            .await?;
        self.run
            .trace
            .with_world(|world| world.going_back.completed = None);
        Ok(())
    }
}
