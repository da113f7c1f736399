//! The scenario of two applications with the same object names, one for each [`side`]. Under faults they are applied,
//! undone and deleted by the commands' own code, which is sometimes killed halfway, and clusters move between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use application::apply::{Apply, Prune, apply};
use application::delete::{Delete, delete};
use application::subscription::{ClusterSelector, SubscriptionArgs};
use application::write::Tracking;
use application::{DryRunMode, Error, Unattended, applied, history};
use distribution::revision::{self, Snapshot};
use fleet_api::entry::{self, Entry};
use fleet_api::feed::Feed;
use fleet_api::kstatus::Health;
use fleet_api::resolver::{Resolver, Slot};
use fleet_api::{apps, clusters, labels, revisions};
use fleet_client::resolve::Selection;
use fleet_client::{Hub, SubscriptionName};
use machinery::meta;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::fixtures::NAMESPACE;
use super::fleet::{SIDE, side};
use super::handover::{hub_object, in_namespace};
use super::run::Run;
use super::trace::Trace;
use super::world::{
    Change, DESCRIPTIONS, HUB, MANIFESTS, REVISIONS, SECRETS, SUBSCRIPTIONS, World, deployment, key_of, owner,
};
use super::{SimConfig, helm, invariants};

/// What the invariants know of the applications.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    /// The data of all ConfigMaps, for each apply of each application.
    contents: BTreeMap<String, Vec<Vec<Value>>>,
    /// The application that the current step does not write.
    untouched: Option<String>,
}

fn application_of(description: &Value) -> &str {
    meta::label(description, labels::SUBSCRIPTION_NAME).unwrap_or_default()
}

/// A Description has the whole of one apply of its own application, and a member only what such a Description has.
pub(crate) fn runs_own_content(world: &World, change: &Change<'_>) -> Option<String> {
    let (key, new, contents) = (change.key, change.new?, &world.applications.contents);
    if change.cluster != HUB {
        let is_taken = change.old.is_some_and(|it| it["data"] == new["data"]);
        let application = application_of(world.description(owner(new)?)?);
        let is_own = contents
            .get(application)?
            .iter()
            .flatten()
            .any(|it| *it == new["data"]);
        return (meta::kind(new) == "ConfigMap" && !is_own && !is_taken).then(|| {
            format!(
                "{key} of {} has {}, which {application} never had",
                change.cluster, new["data"]
            )
        });
    }
    let applied = contents
        .get(application_of(new))
        .filter(|_| key.resource.as_str() == DESCRIPTIONS && !apps::Description::view(new).is_helm())?;
    let data = Vec::from_iter(entry::entries(new).filter_map(|it| match it {
        Entry::Object(object) => object.get("data").cloned(),
        Entry::Reference(_) | Entry::Sealed(_) => None,
    }));
    (!applied.contains(&data)).then(|| format!("{key} has {}, which its application never had", json!(data)))
}

/// A write to one application changes no Description of another.
pub(crate) fn changes_no_other_application(world: &World, change: &Change<'_>) -> Option<String> {
    let (key, old, new) = (change.key, change.old?, change.new?);
    let is_changed = key.resource.as_str() == DESCRIPTIONS && meta::generation(old) != meta::generation(new);
    (is_changed && world.applications.untouched.as_deref() == Some(application_of(new)))
        .then(|| format!("{key} changed with a write to another application"))
}

/// A Subscription that is ready at its newest revision, as its Source would report, runs that in all its clusters.
pub(crate) fn is_ready_only_with_its_revision(world: &World, change: &Change<'_>) -> Option<String> {
    let is_ready =
        |it: &Value| Health::of(it) == Health::Ready && revisions::is_observed(it) && !meta::is_deleting(it);
    let (key, new) = (
        change.key,
        change
            .new
            .filter(|it| change.key.resource.as_str() == SUBSCRIPTIONS && is_ready(it))?,
    );
    let (name, number) = (meta::name(new), revisions::Name::current(new)?.number);
    if !world.applications.contents.contains_key(name)
        || change.old.is_some_and(|it| {
            is_ready(it) && revisions::Name::current(it).is_some_and(|it| it.number == number)
        })
    {
        return None;
    }
    let secret = |name: &str| {
        world
            .all(HUB, SECRETS)
            .find(|it| meta::name(it.1) == name)
            .map(|it| Arc::new(it.1.clone()))
    };
    let records = world
        .all(HUB, REVISIONS)
        .filter(|it| meta::label(it.1, labels::SUBSCRIPTION_UID) == Some(meta::uid(new)));
    let history = revision::history(&Vec::from_iter(records.map(|it| Arc::new(it.1.clone()))), &[]);
    let Some(Ok(recorded)) = history
        .iter()
        .find(|it| it.spec.number == number)
        .map(|it| Snapshot::load(&it.spec, new, &secret))
    else {
        return Some(format!(
            "{key} is ready at revision {number}, which is not stored"
        ));
    };
    let own = recorded
        .content
        .templates
        .iter()
        .find(|it| meta::name(it) == "own")?;
    let lacks = |cluster: &&str| {
        world
            .get(cluster, &key_of(own))
            .is_none_or(|it| it["data"] != own["data"])
    };
    // A cluster that has just been relabelled may run the other application already.
    let mut clusters = apps::Subscription::view(new)
        .status()
        .bound_clusters()
        .map(|it| it.1)
        .filter(|_| world.applications.untouched.is_some());
    Some(format!(
        "{key} is ready at revision {number}, which {} does not run",
        clusters.find(lacks)?
    ))
}

/// Whether a Manifest is an application's, and no Subscription reads it any more.
pub(crate) fn is_unused(world: &World, manifest: &Value) -> bool {
    let reads = |it: &Value| {
        Feed::from_template(manifest).is_some_and(|feed| Resolver::new(it).delivers(&feed, manifest))
            && !meta::is_deleting(it)
    };
    (world.git.has_begun() || !world.applications.contents.is_empty())
        && !world.all(HUB, SUBSCRIPTIONS).any(|it| reads(it.1))
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Apply,
    Undo,
    Relabel,
    Recreate,
}

/// An application's files. The claim is always equal in both, and the second ConfigMap and the chart often are.
fn files(name: &str, serial: usize, variant: usize) -> Vec<Value> {
    let settings = |name: &str, data: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": name}, "data": data});
    let chart = json!({"repo": "https://charts.sim", "chart": helm::CHART, "version": format!("1.{variant}.0"), "targetNamespace": NAMESPACE});
    vec![
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": {"env": name}}}),
        settings("own", json!({"application": name, "serial": serial.to_string()})),
        settings("common", json!({"variant": variant.to_string()})),
        in_namespace(helm::claim("data"), NAMESPACE),
        hub_object("HelmChart", "default", "store", &chart),
    ]
}

pub(crate) fn subscription_name(name: &str) -> SubscriptionName {
    SubscriptionName {
        namespace: "default".to_owned(),
        name: name.to_owned(),
        is_bare: false,
    }
}

struct Applications<'a> {
    run: Run<'a>,
    hub: Hub,
    /// The application of each cluster.
    sides: BTreeMap<String, &'static str>,
    /// The files that each application must deliver.
    current: BTreeMap<&'static str, Vec<Value>>,
    /// The files of each apply, by its serial number.
    applies: Vec<Vec<Value>>,
}

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (run, _roles) = Run::start(config, trace).await?;
    let sides = (1..)
        .zip(&run.fleet.members)
        .map(|(index, it)| (it.cluster.name().to_owned(), side(index)))
        .collect();
    let mut all = Applications {
        hub: Hub::from_client(run.admin.clone()),
        run,
        sides,
        current: BTreeMap::new(),
        applies: Vec::new(),
    };
    for index in 0..2 {
        all.apply(side(index)).await?;
    }
    all.converge(JoinSet::new(), "both applications run").await?;
    let mut steps = vec![
        Step::Apply,
        Step::Apply,
        Step::Apply,
        Step::Undo,
        Step::Undo,
        Step::Relabel,
        Step::Recreate,
    ];
    while !steps.is_empty() {
        let step = steps.remove(all.run.random.below(steps.len()));
        all.step(step).await?;
    }
    Ok(())
}

impl Applications<'_> {
    async fn step(&mut self, step: Step) -> Result<(), String> {
        let (when, faults) = self.run.next_phase();
        tokio::time::sleep(when).await;
        let index = self.run.random.below(2);
        let name = side(index);
        self.run.trace.line("-", &format!("{step:?} of {name}"));
        let untouched = (!matches!(step, Step::Relabel)).then(|| side(index + 1).to_owned());
        self.run
            .trace
            .with_world(|world| world.applications.untouched = untouched);
        match step {
            Step::Apply => self.apply(name).await?,
            Step::Undo => self.undo(name).await?,
            Step::Relabel => self.relabel().await?,
            Step::Recreate => {
                self.delete(name).await?;
                self.apply(name).await?;
            }
        }
        self.converge(faults, &format!("{step:?} of {name} has settled"))
            .await
    }

    /// Runs a command until it succeeds. Every other time, it is killed first, and nobody runs it again for a while.
    async fn command<F>(&mut self, what: &str, command: impl Fn() -> F) -> Result<(), String>
    where
        F: Future<Output = Result<(), Error>>,
    {
        if self.run.random.coin() {
            let lifetime = Duration::from_millis(self.run.random.below(150) as u64);
            if tokio::time::timeout(lifetime, command()).await.is_err() {
                self.run.trace.line("-", &format!("{what} is killed"));
                tokio::time::sleep(Duration::from_secs(10)).await;
            }
        }
        self.run
            .retry(what, || async {
                command().await.map_err(|it| runtime::Chain(&it).to_string())
            })
            .await
    }

    async fn apply(&mut self, name: &'static str) -> Result<(), String> {
        let objects = files(name, self.applies.len(), self.run.random.below(2));
        let data = Vec::from_iter(objects.iter().filter_map(|it| it.get("data").cloned()));
        self.run.trace.with_world(|world| {
            world
                .applications
                .contents
                .entry(name.to_owned())
                .or_default()
                .push(data)
        });
        self.applies.push(objects.clone());
        self.current.insert(name, objects.clone());
        let to = Some(ClusterSelector(json!({"matchLabels": {SIDE: name}})));
        let options = Apply {
            tracking: Tracking::Annotation,
            subscribe: Some(SubscriptionArgs {
                name: subscription_name(name),
                to,
                depends_on: None,
                source_metadata: None,
            }),
            prune: Prune::Yes,
            dry_run: DryRunMode::No,
        };
        let hub = self.hub.clone();
        self.command("apply", || async {
            apply(&hub, objects.clone(), &options, &mut Unattended).await
        })
        .await
    }

    /// Restores the oldest revision, which may be the current one.
    async fn undo(&mut self, name: &'static str) -> Result<(), String> {
        let hub = self.hub.for_application(&subscription_name(name));
        let undo = || async {
            let subscription = fleet_client::subscriptions::get(
                &hub,
                &format!("default/{name}"),
                fleet_client::definitions::Access::Write,
            )
            .await?;
            // A fault may have kept the applies from recording one.
            let oldest = history::revision_log(&hub, &subscription)
                .await?
                .first()
                .map(|it| it.number);
            match oldest {
                Some(number) => history::undo(&hub, &subscription, Some(number), &mut Unattended)
                    .await
                    .map(drop),
                None => Ok(()),
            }
        };
        self.command("undo", undo).await?;
        let (feed, serial) = (
            Feed::from_object(&self.current[name][1]),
            std::cell::Cell::new(None),
        );
        let read = || async {
            let own = applied::get(&hub, &hub.discover().await?, &feed)
                .await?
                .unwrap_or_default();
            serial.set(
                machinery::json::text(&own["data"]["serial"])
                    .parse::<usize>()
                    .ok(),
            );
            Ok::<_, Error>(())
        };
        self.run.retry("the restored content is read", read).await?;
        let restored = serial
            .get()
            .and_then(|it| self.applies.get(it))
            .ok_or("the undo has lost a template")?;
        self.current.insert(name, restored.clone());
        Ok(())
    }

    async fn delete(&mut self, name: &'static str) -> Result<(), String> {
        let key = key_of(&hub_object("Subscription", "default", name, &Value::Null));
        self.run.trace.with_world(|world| {
            world.allow_manual_change(HUB, key);
            world.desired.retain(|(cluster, _)| self.sides[cluster] != name);
        });
        let options = Delete {
            ignore_not_found: true,
            wait: Some(Duration::from_mins(2)),
            subscription: Some(subscription_name(name)),
            ..Delete::default()
        };
        let hub = self.hub.clone();
        self.command("delete", || async {
            delete(&hub, Vec::new(), &Selection::default(), &options, &mut Unattended).await
        })
        .await?;
        let copies_left = |world: &mut World| {
            let left = world
                .all(HUB, MANIFESTS)
                .filter(|it| Slot::of_stored(it.1) == Slot::Private(format!("default/{name}")));
            left.map(|it| format!("{} is left", it.0)).collect()
        };
        self.run
            .wait_until("its copies are gone", |run| {
                Box::pin(std::future::ready(run.trace.with_world(copies_left)))
            })
            .await
    }

    async fn relabel(&mut self) -> Result<(), String> {
        let member = self.run.random.below(self.sides.len());
        let name = self.run.fleet.members[member].cluster.name().to_owned();
        let other = side(usize::from(self.sides[&name] == side(0)));
        self.sides.insert(name.clone(), other);
        let (namespace, _) = self.run.find_cluster(&name)?;
        let patch = json!({"metadata": {"labels": {SIDE: other}}});
        self.run
            .patch(&clusters::MANAGED_CLUSTERS, Some(&namespace), &name, &patch)
            .await
    }

    /// Returns how a cluster differs from the files of its application.
    fn unmet(&self, world: &World, cluster: &str, name: &str) -> Vec<String> {
        let differs = |object: &Value| {
            let (key, label, expected) = match apps::HelmChart::view(object).spec().options().version() {
                Some(version) => (deployment(NAMESPACE, "store"), helm::VERSION, Some(version)),
                None => (key_of(object), "env", meta::label(object, "env")),
            };
            let is_met = world
                .get(cluster, &key)
                .is_some_and(|it| it["data"] == object["data"] && meta::label(it, label) == expected);
            (!is_met).then(|| format!("{key} of {cluster} is not that of {name}"))
        };
        self.current[name].iter().filter_map(differs).collect()
    }

    /// Waits until each cluster runs its application. From then on, its claims must keep their UIDs.
    async fn converge(&mut self, faults: JoinSet<()>, what: &str) -> Result<(), String> {
        self.run.wait_for_faults(faults).await?;
        let unmet = |world: &mut World| {
            let mut unmet = invariants::unmet_fleet_goals(world, &self.run.goal);
            unmet.extend(
                self.sides
                    .iter()
                    .flat_map(|(cluster, name)| self.unmet(world, cluster, name)),
            );
            unmet
        };
        self.run
            .wait_until(what, |run| {
                Box::pin(std::future::ready(run.trace.with_world(unmet)))
            })
            .await?;
        self.run.trace.with_world(|world| {
            world.clear_manual_changes();
            let claims = self.sides.keys().flat_map(|cluster| {
                world
                    .all(cluster, "persistentvolumeclaims")
                    .map(move |it| (cluster.clone(), it.0.clone()))
            });
            world.desired = BTreeSet::from_iter(claims);
        });
        Ok(())
    }
}
