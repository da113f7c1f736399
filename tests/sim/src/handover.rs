//! The scenario in which manifests and Helm releases change owners under faults. Clusters are relabelled, leave and
//! rejoin. Subscriptions are renamed, overlap, exchange feeds and are deleted, also while a member is offline.
//!
//! [`Intent`] is the reference model of the desired objects in each member. An object that is desired both before and
//! after a step must keep its UID (`invariants::keeps_its_uid`). Once the step has converged, the members hold exactly
//! the desired objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fleet_api::{apps, clusters, kubernetes, reasons};
use kube_http::UserInfo;
use machinery::meta;
use serde_json::{Value, json};
use storage_api::{Key, Resource};
use tokio::task::JoinSet;

use super::fixtures::{NAME, NAMESPACE, feed, namespace, shadow, templates};
use super::fleet::{REMOTE_LATENCY, SIDE, bootstrap_token, side};
use super::link::Link;
use super::run::Run;
use super::trace::Trace;
use super::world::{HUB, SECRETS, SUBSCRIPTIONS, World, deployment, key_of};
use super::{SimConfig, helm, invariants};

/// The namespace and version of each of the two HelmCharts for the release `store`.
const STORES: [(&str, &str); 2] = [("default", "1.0.0"), ("next", "1.1.0")];

/// The feeds that a Subscription may have besides the Namespace, which all of them have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Feed {
    /// A Service and a Deployment.
    Web,
    /// A PersistentVolumeClaim.
    Claim,
    /// The release `store` in the same namespace, from one of [`STORES`].
    Store(usize),
    /// The release `archive` in a namespace of its own. Its claim has Helm's `resource-policy: keep`.
    Archive,
    /// The claim of the release `store`, as a manifest.
    StoreClaim,
}

impl Feed {
    const ALL: [Self; 6] = [
        Self::Web,
        Self::Claim,
        Self::Store(0),
        Self::Store(1),
        Self::Archive,
        Self::StoreClaim,
    ];

    /// Returns the feed's templates, or its HelmChart.
    fn templates(self) -> Vec<Value> {
        let chart = |name: &str, (namespace, version): (&str, &str), target: &str| {
            let spec = json!({"repo": "https://charts.sim", "chart": helm::CHART, "version": version, "targetNamespace": target});
            vec![hub_object("HelmChart", namespace, name, &spec)]
        };
        let claim = |name: &str| vec![in_namespace(helm::claim(name), NAMESPACE)];
        match self {
            Self::Web => templates(1)[1..].to_vec(),
            Self::Claim => claim("data"),
            Self::Store(index) => chart("store", STORES[index], NAMESPACE),
            Self::Archive => chart("archive", STORES[0], "archive"),
            Self::StoreClaim => claim("store-data"),
        }
    }

    /// Returns the objects that the feed creates in a member, each with its chart's version.
    fn objects(self) -> Vec<(Key, Option<String>)> {
        let objects = self.templates().into_iter().flat_map(|template| {
            let spec = apps::HelmChart::view(&template).spec();
            let Some(version) = spec.options().version() else {
                return vec![(key_of(&template), None)];
            };
            let rendered = helm::render(meta::name(&template), version, &Value::Null);
            rendered
                .map(|it| {
                    (
                        key_of(&in_namespace(it, spec.target_namespace())),
                        Some(version.to_owned()),
                    )
                })
                .to_vec()
        });
        objects.collect()
    }
}

pub(crate) fn in_namespace(mut object: Value, namespace: &str) -> Value {
    object["metadata"]["namespace"] = json!(namespace);
    object
}

pub(crate) fn hub_object(kind: &str, namespace: &str, name: &str, spec: &Value) -> Value {
    let metadata = json!({"namespace": namespace, "name": name});
    json!({"apiVersion": apps::SUBSCRIPTIONS.api_version(), "kind": kind, "metadata": metadata, "spec": spec})
}

#[derive(Debug, Clone)]
struct Subscription {
    /// The value of the label [`SIDE`] that it selects.
    side: &'static str,
    feeds: BTreeSet<Feed>,
}

impl Subscription {
    fn spec(&self) -> Value {
        let selected = self.feeds.iter().flat_map(|it| it.templates());
        let feeds: Vec<Value> = templates(1)
            .into_iter()
            .take(1)
            .chain(selected)
            .map(|it| feed(&it))
            .collect();
        json!({"subscribers": [{"clusterAffinity": {"matchLabels": {SIDE: self.side}}}], "feeds": feeds})
    }

    fn objects(&self) -> impl Iterator<Item = (Key, Option<String>)> {
        let selected = self.feeds.iter().flat_map(|it| it.objects());
        selected.chain([(key_of(&templates(1)[0]), None)])
    }
}

/// An object in a member.
type MemberKey = (String, Key);

/// The user's desired state.
#[derive(Debug, Clone, Default)]
struct Intent {
    /// The clusters of the fleet, each with its label.
    sides: BTreeMap<String, &'static str>,
    subscriptions: BTreeMap<String, Subscription>,
    /// The objects that outlive their Subscriptions, because they were kept or existed before.
    kept: BTreeSet<MemberKey>,
}

impl Intent {
    /// Returns the desired objects, each with its desired chart versions.
    fn desired(&self) -> BTreeMap<MemberKey, BTreeSet<String>> {
        let mut desired = BTreeMap::<_, BTreeSet<String>>::new();
        for (cluster, side) in &self.sides {
            let selecting = self.subscriptions.values().filter(|it| it.side == *side);
            for (key, version) in selecting.flat_map(Subscription::objects) {
                desired.entry((cluster.clone(), key)).or_default().extend(version);
            }
        }
        desired
    }

    /// Returns the objects that must not be deleted. A fault may replace the Deployment, which then no longer counts as
    /// preexisting.
    fn protected(&self) -> BTreeSet<MemberKey> {
        let kept = self
            .kept
            .iter()
            .filter(|(_, key)| *key != deployment(NAMESPACE, NAME));
        self.desired().into_keys().chain(kept.cloned()).collect()
    }

    /// Returns how the members and the Subscriptions' statuses differ from the intent.
    fn unmet(&self, world: &World) -> Vec<String> {
        let (desired, mut missing) = (self.desired(), Vec::new());
        for ((cluster, key), versions) in &desired {
            match world.get(cluster, key).map(|it| meta::label(it, helm::VERSION)) {
                None => missing.push(format!("{cluster} has no {key}")),
                Some(found) if versions.is_empty() || found.is_some_and(|it| versions.contains(it)) => {}
                Some(found) => missing.push(format!(
                    "{key} of {cluster} has version {found:?}, not {versions:?}"
                )),
            }
        }
        let has_conflict = desired.values().any(|versions| versions.len() > 1);
        let mut allowed: BTreeSet<MemberKey> = desired.into_keys().chain(self.kept.iter().cloned()).collect();
        for (key, live) in world.all(HUB, SUBSCRIPTIONS) {
            let Some(subscription) = self.subscriptions.get(key.name.as_str()) else {
                missing.push(format!("{key} is left"));
                continue;
            };
            let status = apps::Subscription::view(live).status();
            let applied = status
                .conditions()
                .iter()
                .find(|it| it["type"] == reasons::APPLIED);
            if !self.sides.values().any(|side| *side == subscription.side) {
                // A Subscription that selects no cluster stays in its last ones.
                for (_, cluster) in status.bound_clusters() {
                    allowed.extend(subscription.objects().map(|(key, _)| (cluster.to_owned(), key)));
                }
            } else if !has_conflict && applied.is_none_or(|it| it["status"] != "True") {
                missing.push(format!(
                    "{key} is not applied: {}",
                    applied.unwrap_or(&Value::Null)
                ));
            }
        }
        for cluster in world.clusters().filter(|it| *it != HUB) {
            // The claim with a resource policy always stays.
            let objects = delivered(world, cluster).filter(|key| *key != Feed::Archive.objects()[0].0);
            let revisions = world.all(cluster, SECRETS).filter_map(|(key, secret)| {
                Some((
                    key.clone(),
                    deployment(&key.namespace, meta::label(secret, "name")?),
                ))
            });
            for (key, owner_key) in objects.map(|key| (key.clone(), key)).chain(revisions) {
                if !allowed.contains(&(cluster.to_owned(), owner_key)) {
                    missing.push(format!("{key} is left in {cluster}"));
                }
            }
        }
        missing
    }
}

/// Returns the objects of any feed that exist in a member.
fn delivered(world: &World, cluster: &str) -> impl Iterator<Item = Key> {
    let keys: BTreeSet<Key> = Feed::ALL
        .iter()
        .flat_map(|it| it.objects())
        .map(|(key, _)| key)
        .collect();
    keys.into_iter()
        .filter(move |key| world.get(cluster, key).is_some())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Relabel,
    Rename,
    Overlap,
    MoveFeed,
    Unsubscribe,
    Leave,
}

struct Handover<'a> {
    run: Run<'a>,
    intent: Intent,
    /// The number of Subscriptions created so far.
    created: usize,
}

/// Runs the scenario: every step once, in the seed's order, and again while there is time.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (run, _roles) = Run::start(config, trace).await?;
    let mut handover = Handover {
        run,
        intent: Intent::default(),
        created: 0,
    };
    handover.begin().await?;
    loop {
        let mut steps = vec![
            Step::Relabel,
            Step::Rename,
            Step::Overlap,
            Step::MoveFeed,
            Step::Unsubscribe,
            Step::Leave,
        ];
        while !steps.is_empty() {
            let step = steps.remove(handover.run.random.below(steps.len()));
            handover.step(step).await?;
        }
        if !handover.run.has_time_left() {
            return handover.end().await;
        }
    }
}

impl Handover<'_> {
    /// Creates a Subscription of all feeds for each side, with its own version of `store`.
    async fn begin(&mut self) -> Result<(), String> {
        let run = &self.run;
        let next = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": STORES[1].0}});
        run.create(&kubernetes::NAMESPACES, None, &next).await?;
        let values = json!({
            "overridePolicy": "ApplyNow", "feed": feed(&Feed::Archive.templates()[0]),
            "overrides": [{"name": "values", "type": "Helm", "value": "keep: true"}],
        });
        run.create(
            &apps::GLOBALIZATIONS,
            None,
            &hub_object("Globalization", "", "archive", &values),
        )
        .await?;
        for object in templates(1)
            .into_iter()
            .take(1)
            .chain(Feed::ALL.iter().flat_map(|it| it.templates()))
        {
            let resource = if meta::kind(&object) == "HelmChart" {
                apps::HELM_CHARTS
            } else {
                shadow(&object)
            };
            run.create(&resource, namespace(&object), &object).await?;
        }
        for (index, member) in (1..).zip(&run.fleet.members) {
            self.intent
                .sides
                .insert(member.cluster.name().to_owned(), side(index));
        }
        for index in 0..2 {
            let feeds = [Feed::Web, Feed::Claim, self.random_store(), Feed::Archive].into();
            self.subscribe(Subscription {
                side: side(index),
                feeds,
            })
            .await?;
        }
        self.converge(JoinSet::new(), "everything runs").await
    }

    fn random_store(&mut self) -> Feed {
        Feed::Store(self.run.random.below(STORES.len()))
    }

    async fn step(&mut self, step: Step) -> Result<(), String> {
        let faults = self.run.start_faults().await?;
        let member = self.run.random.below(self.run.fleet.members.len());
        let all = &self.intent.subscriptions;
        let chosen = all.iter().nth(self.run.random.below(all.len()));
        let (name, mut old) = chosen
            .map(|(name, it)| (name.clone(), it.clone()))
            .expect("at least one Subscription exists");
        let mut new = old.clone();
        if old.feeds.iter().any(|it| matches!(it, Feed::Store(_))) {
            new.feeds.retain(|it| !matches!(it, Feed::Store(_)));
            new.feeds.insert(self.random_store());
        }
        match step {
            Step::Leave => return self.leave_and_join(member, faults).await,
            Step::Relabel => self.relabel(member).await?,
            Step::Rename => {
                self.subscribe(new).await?;
                self.unsubscribe(&name).await?;
            }
            Step::Overlap => drop(self.subscribe(new).await?),
            Step::MoveFeed => {
                let moved = old
                    .feeds
                    .iter()
                    .copied()
                    .nth(self.run.random.below(old.feeds.len().max(1)));
                old.feeds.retain(|it| Some(*it) != moved);
                new.feeds.clear();
                let receiver = self.subscribe(new.clone()).await?;
                // Sometimes the receiver is already in the members when it gets the feed.
                tokio::time::sleep(Duration::from_secs(self.run.random.below(3) as u64)).await;
                new.feeds.extend(moved);
                self.edit(&receiver, new).await?;
                self.edit(&name, old).await?;
            }
            Step::Unsubscribe if self.intent.subscriptions.len() > 1 => self.unsubscribe(&name).await?,
            Step::Unsubscribe => {}
        }
        self.converge(faults, &format!("{step:?} has settled")).await
    }

    /// Deletes every Subscription, right after a new one has requested the claim of a release.
    async fn end(&mut self) -> Result<(), String> {
        let faults = self.run.start_faults().await?;
        let names: Vec<String> = self.intent.subscriptions.keys().cloned().collect();
        let (side, feeds) = (side(self.run.random.below(2)), [Feed::StoreClaim].into());
        self.subscribe(Subscription { side, feeds }).await?;
        for name in names {
            self.unsubscribe(&name).await?;
        }
        self.converge(faults, "everything else is removed").await?;
        self.run.check_quiet().await
    }

    /// Changes the intent before the hub learns of it. Objects that are no longer desired lose their protection.
    fn update_intent(&mut self, what: &str, change: impl FnOnce(&mut Intent)) {
        change(&mut self.intent);
        let protected = self.intent.protected();
        self.run.trace.line("-", what);
        self.run
            .trace
            .with_world(|world| world.desired.retain(|it| protected.contains(it)));
    }

    async fn subscribe(&mut self, subscription: Subscription) -> Result<String, String> {
        self.created += 1;
        let name = format!("app-{}", self.created);
        let object = hub_object("Subscription", "default", &name, &subscription.spec());
        self.update_intent(&format!("{name} is created: {subscription:?}"), |it| {
            it.subscriptions.insert(name.clone(), subscription);
        });
        self.run
            .create(&apps::SUBSCRIPTIONS, Some("default"), &object)
            .await?;
        Ok(name)
    }

    async fn edit(&mut self, name: &str, subscription: Subscription) -> Result<(), String> {
        let patch = json!({"spec": subscription.spec()});
        self.update_intent(&format!("{name} is edited: {subscription:?}"), |it| {
            it.subscriptions.insert(name.to_owned(), subscription);
        });
        self.run
            .patch(&apps::SUBSCRIPTIONS, Some("default"), name, &patch)
            .await
    }

    async fn unsubscribe(&mut self, name: &str) -> Result<(), String> {
        self.update_intent(&format!("{name} is deleted"), |it| {
            drop(it.subscriptions.remove(name))
        });
        self.run.delete(&apps::SUBSCRIPTIONS, Some("default"), name).await
    }

    async fn relabel(&mut self, member: usize) -> Result<(), String> {
        let name = self.run.fleet.members[member].cluster.name().to_owned();
        let (cluster_namespace, _) = self.run.find_cluster(&name)?;
        let other = side(usize::from(self.intent.sides[&name] == side(0)));
        self.update_intent(&format!("{name} is relabelled to {other}"), |it| {
            it.sides.insert(name.clone(), other);
        });
        let patch = json!({"metadata": {"labels": {SIDE: other}}});
        self.run
            .patch(
                &clusters::MANAGED_CLUSTERS,
                Some(&cluster_namespace),
                &name,
                &patch,
            )
            .await
    }

    /// Makes a member leave as `tombolo leave` does, and rejoin. If the member keeps its objects, its agent runs until
    /// `leave` has returned.
    async fn leave_and_join(&mut self, index: usize, faults: JoinSet<()>) -> Result<(), String> {
        let (fleet, trace) = (self.run.fleet.clone(), self.run.trace);
        let member = &fleet.members[index];
        let name = member.cluster.name().to_owned();
        let (cluster_namespace, _) = self.run.find_cluster(&name)?;
        let options = agent::LeaveOptions {
            remove_objects: self.run.random.coin(),
            helm: helm::helm(),
            ..agent::LeaveOptions::default()
        };
        let keep = !options.remove_objects;
        let cluster = Key::new(
            &Resource::new(clusters::GROUP, "managedclusters"),
            &cluster_namespace,
            &name,
        );
        let present: Vec<Key> = trace.with_world(|world| {
            world.allow_manual_change(HUB, cluster);
            world.leaving = Some(name.clone());
            delivered(world, &name).collect()
        });
        self.update_intent(&format!("{name} leaves, keeping its objects: {keep}"), |it| {
            it.sides.remove(&name);
            it.kept.extend(
                present
                    .into_iter()
                    .filter(|_| keep)
                    .map(|key| (name.clone(), key)),
            );
        });
        let token = bootstrap_token();
        self.run
            .delete(&kubernetes::SECRETS, namespace(&token), meta::name(&token))
            .await?;
        let link = Link::new(self.run.config.seed, "leave", REMOTE_LATENCY);
        let [member_client, hub_client] =
            [&member.cluster, &fleet.hub].map(|it| it.client(UserInfo::loopback(), &link, &Arc::default()));
        let leave = || async {
            match agent::leave(&member_client, Some(&hub_client), &options).await {
                Ok(left) if left.remaining.is_empty() => Ok(()),
                Ok(left) => Err(left.remaining.join("; ")),
                Err(error) => Err(runtime::Chain(&error).to_string()),
            }
        };
        if keep {
            self.run
                .retry("a cluster with a running agent leaves", leave)
                .await?;
        }
        member.agent.enabled.send_replace(false);
        self.run.retry("a cluster leaves", leave).await?;
        let nodes = self.run.goal.fleet.remove(&name).unwrap_or_default();
        self.converge(faults, "it has left").await?;

        self.run
            .create(&kubernetes::SECRETS, namespace(&token), &token)
            .await?;
        self.run.goal.fleet.insert(name.clone(), nodes);
        self.update_intent(&format!("{name} joins again"), |it| {
            it.sides.insert(name.clone(), side(index + 1));
        });
        member.agent.enabled.send_replace(true);
        self.converge(JoinSet::new(), "it is in the fleet again").await
    }

    /// Waits until the faults are over and the members match the intent, then protects their objects.
    async fn converge(&mut self, faults: JoinSet<()>, what: &str) -> Result<(), String> {
        self.run.wait_for_faults(faults).await?;
        let intent = &mut self.intent;
        let unmet = |world: &mut World| {
            [
                invariants::unmet_fleet_goals(world, &self.run.goal),
                intent.unmet(world),
            ]
            .concat()
        };
        self.run
            .wait_until(what, |run| {
                Box::pin(std::future::ready(run.trace.with_world(unmet)))
            })
            .await?;
        self.run.trace.with_world(|world| {
            let (claim, _) = Feed::Archive.objects().remove(0);
            let clusters = world.clusters().filter(|it| world.get(it, &claim).is_some());
            intent
                .kept
                .extend(clusters.map(|it| (it.to_owned(), claim.clone())));
            world.clear_manual_changes();
            world.desired = intent.protected();
        });
        Ok(())
    }
}
