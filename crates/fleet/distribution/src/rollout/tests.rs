//! Tests of complete rollouts against the fake API server, with the Rollout and Base plans, fake agents and a fake
//! clock.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet_api::{annotations, apps, clusters, labels, rollouts};
use serde_json::json;

use super::*;
use crate::action::Plan;
use crate::dividing::division::Division;
use crate::feed::FeedIndex;
use crate::overrides::Overrides;
use crate::render::base;
use crate::render::pack::Packing;
use crate::revision::version::Version;
use crate::world::World;

mod assignment;
mod checks;
mod completion;
mod gates;
mod lifecycle;
mod pre_pull;
mod properties;

const RESERVED: &str = "reserved";

/// A fleet whose clusters are named by letters and which runs one Deployment with an image.
struct Fleet {
    world: World,
    now: Timestamp,
    /// The cluster namespace in which a dependency is not available.
    lacks_dependency: &'static str,
    /// Since when clusters are disconnected, by namespace.
    disconnected: BTreeMap<&'static str, Timestamp>,
    /// What search answers: its history, and why that is incomplete.
    search: (Vec<super::checks::Change>, Option<String>),
}

fn image_of(object: &Value) -> String {
    object["spec"]["image"].as_str().unwrap_or_default().to_owned()
}

/// Returns a plan's writes, one per line.
fn writes_of(plan: &Plan) -> String {
    let lines = plan.actions.iter().filter_map(|action| match action {
        Action::Create { object, .. } => Some(format!("create {}", meta::name(object))),
        Action::Patch { target, patch, .. } => Some(format!("patch {} {patch}", target.name)),
        Action::Apply { .. } => panic!("unexpected server-side apply"),
        Action::Delete { target, .. } => Some(format!("delete {}", target.name)),
        Action::Event { .. } => None,
    });
    lines.collect::<Vec<_>>().join("\n")
}

impl Fleet {
    /// Creates a fleet with these clusters, a Rollout with this spec, and the image `1`.
    fn new(names: &str, spec: &Value) -> Self {
        let mut fleet = Self {
            world: World::default(),
            lacks_dependency: "",
            disconnected: BTreeMap::new(),
            search: Default::default(),
            now: "2026-03-01T00:00:00.7Z".parse().unwrap(),
        };
        for name in names.chars() {
            fleet.join(name);
        }
        fleet.set_rollout("ro", spec);
        fleet.set_image("1");
        fleet.bind(names);
        fleet
    }

    fn set_rollout(&mut self, name: &str, spec: &Value) {
        let mut rollout = match self.world.get(&rollouts::ROLLOUTS, "default", name) {
            Some(current) => Value::clone(current),
            None => json!({"metadata": {"namespace": "default", "name": name}}),
        };
        rollout["spec"] = spec.clone();
        rollout["spec"]["subscription"] = json!("app");
        self.world.put(&rollouts::ROLLOUTS, rollout);
    }

    fn join(&mut self, name: char) {
        self.world.put(
            &clusters::MANAGED_CLUSTERS,
            json!({
                "metadata": {"namespace": format!("ns-{name}"), "name": name.to_string(),
                    "labels": {"stage": if name == 'c' { "canary" } else { "usual" }}},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            }),
        );
    }

    fn set_ready(&mut self, name: char, ready: bool) {
        let key = (format!("ns-{name}"), name.to_string());
        let current = self
            .world
            .get(&clusters::MANAGED_CLUSTERS, &key.0, &key.1)
            .unwrap();
        let mut cluster = Value::clone(current);
        cluster["status"]["conditions"][0]["status"] = json!(if ready { "True" } else { "Unknown" });
        self.world.put(&clusters::MANAGED_CLUSTERS, cluster);
    }

    fn set_image(&mut self, image: &str) {
        let feed = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"});
        self.world.put(
            &apps::MANIFESTS,
            json!({
                "metadata": {"namespace": RESERVED, "name": "web", "uid": "m", "labels": {
                    labels::CONFIG_GROUP: "apps", labels::CONFIG_VERSION: "v1", labels::CONFIG_KIND: "Deployment",
                    labels::CONFIG_NAMESPACE: "shop", labels::CONFIG_NAME: "web"}},
                "template": {"apiVersion": "apps/v1", "kind": "Deployment",
                    "metadata": {"namespace": "shop", "name": "web"}, "spec": {"image": image}},
            }),
        );
        let mut subscription = self.subscription();
        subscription["spec"]["feeds"] = json!([feed]);
        self.world.put(&apps::SUBSCRIPTIONS, subscription);
    }

    fn subscription(&self) -> Value {
        match self.world.get(&apps::SUBSCRIPTIONS, "default", "app") {
            Some(current) => Value::clone(current),
            None => json!({"metadata": {"namespace": "default", "name": "app", "uid": "u"}}),
        }
    }

    /// Binds the Subscription to these clusters, with a Base in each.
    fn bind(&mut self, names: &str) {
        let mut subscription = self.subscription();
        let bound: Vec<String> = names.chars().map(|name| format!("ns-{name}/{name}")).collect();
        subscription["status"]["bindingClusters"] = json!(bound);
        self.world.put(&apps::SUBSCRIPTIONS, subscription);
        for base in self.world.list(&apps::BASES) {
            let namespace = meta::namespace(&base);
            if !bound.iter().any(|it| it.starts_with(&format!("{namespace}/"))) {
                self.world.delete(&apps::BASES, namespace, "app-x");
                for description in self.world.list(&apps::DESCRIPTIONS) {
                    if meta::namespace(&description) == namespace {
                        self.world
                            .delete(&apps::DESCRIPTIONS, namespace, meta::name(&description));
                        let name = meta::name(&description);
                        self.world
                            .release(&apps::DESCRIPTIONS, namespace, name, fleet_api::finalizers::APP);
                    }
                }
                self.world
                    .release(&apps::BASES, namespace, "app-x", fleet_api::finalizers::APP);
            }
        }
        for name in names.chars() {
            let namespace = format!("ns-{name}");
            if self.world.get(&apps::BASES, &namespace, "app-x").is_none() {
                let feeds = self.subscription()["spec"]["feeds"].clone();
                self.world.put(
                    &apps::BASES,
                    json!({"metadata": {"namespace": namespace, "name": "app-x", "finalizers": [fleet_api::finalizers::APP],
                        "labels": {labels::SUBSCRIPTION_UID: "u"}}, "spec": {"feeds": feeds}}),
                );
            }
        }
    }

    fn secret(&self, name: &str) -> Option<Arc<Value>> {
        self.world.get(&kubernetes::SECRETS, RESERVED, name).cloned()
    }

    fn templates(&self) -> FeedIndex {
        let mut index = FeedIndex::default();
        self.world
            .list(&apps::MANIFESTS)
            .iter()
            .for_each(|it| index.insert(it));
        index
    }

    fn plan(&self) -> Plan {
        let subscription = self.world.get(&apps::SUBSCRIPTIONS, "default", "app");
        let (templates, secrets) = (self.templates(), self.world.list(&kubernetes::SECRETS));
        plan(&View {
            subscription: subscription.map(|it| &**it),
            rollouts: &self.world.list(&rollouts::ROLLOUTS),
            bases: &self.world.list(&apps::BASES),
            descriptions: &Vec::from_iter(
                self.world
                    .list(&apps::DESCRIPTIONS)
                    .iter()
                    .map(|it| Arc::new(DescriptionRow::new(it))),
            ),
            description: &|row| {
                self.world
                    .get(&apps::DESCRIPTIONS, &row.namespace, &row.name)
                    .cloned()
            },
            payload: &|_| None,
            cluster: &|namespace, name| {
                self.world
                    .get(&clusters::MANAGED_CLUSTERS, namespace, name)
                    .cloned()
            },
            template: &|feed| templates.shared(feed).cloned(),
            globalizations: &self.world.list(&apps::GLOBALIZATIONS),
            changed_feeds: &|base, version| {
                let mut descriptions = self.world.list(&apps::DESCRIPTIONS);
                descriptions.retain(|it| meta::namespace(it) == meta::namespace(base));
                let view = base::View {
                    drops: Default::default(),
                    tenancy: &fleet_api::teams::Tenancy::default(),
                    base,
                    content: base::Content::Current,
                    template: &|_| None,
                    descriptions: &descriptions,
                    overrides: &Overrides::default(),
                    packing: &Packing::default(),
                };
                base::changed_feeds(&view, &version.templates().collect::<Vec<_>>())
            },
            disconnected_since: &|namespace| self.disconnected.get(namespace).copied(),
            unmet_dependency: &|namespace| {
                (namespace == self.lacks_dependency).then(|| "waiting for dns".to_owned())
            },
            search: &|request| {
                let (changes, problem) = self.search.clone();
                Some(Arc::new(super::checks::Answer {
                    request: request.clone(),
                    time: self.now,
                    changes,
                    problem,
                }))
            },
            secrets: &secrets.iter().map(|it| (meta::name(it), it)).collect(),
            recorded_secrets: Some(&BTreeSet::new()),
            history: &[],
            reserved_namespace: RESERVED,
            now: self.now,
        })
    }

    /// Executes the Rollout's plan and checks that planning again yields no writes.
    fn reconcile_rollout(&mut self) {
        let plan = self.plan();
        self.world.apply(&plan);
        let again = self.plan();
        assert!(!again.has_writes(), "{}", writes_of(&again));
    }

    /// Executes every Base's plan.
    fn reconcile_bases(&mut self) {
        for base in self.world.list(&apps::BASES) {
            let templates = self.templates();
            let rollouts = self.world.list(&rollouts::ROLLOUTS);
            let subscription = self.subscription();
            let version;
            let content = match assignment(&base, &Value::Null, &rollouts) {
                Assignment::Current => base::Content::Current,
                Assignment::Wait(reason) => base::Content::Held(reason),
                Assignment::Version(name) => match Version::load(&name, &subscription, &|it| self.secret(it))
                {
                    Ok(loaded) => {
                        version = loaded;
                        base::Content::Version(&version)
                    }
                    Err(error) => panic!(
                        "{} is assigned a missing version: {error}",
                        meta::namespace(&base)
                    ),
                },
            };
            let mut descriptions = self.world.list(&apps::DESCRIPTIONS);
            descriptions.retain(|it| meta::namespace(it) == meta::namespace(&base));
            let plan = base::plan(&base::View {
                drops: Default::default(),
                tenancy: &fleet_api::teams::Tenancy::default(),
                base: &base,
                content,
                template: &|feed| templates.shared(feed).cloned(),
                descriptions: &descriptions,
                overrides: &Overrides {
                    globalizations: &self.world.list(&apps::GLOBALIZATIONS),
                    division: Some(&Division::Undivided),
                    ..Overrides::default()
                },
                packing: &Packing::default(),
            });
            self.world.apply(&plan);
        }
    }

    /// Returns the object that a Description delivers.
    fn delivered(description: &Value) -> Option<Value> {
        serde_json::from_slice(&fleet_api::secret::decode(&description["spec"]["raw"][0])?).ok()
    }

    /// Reports status from the ready clusters. The image `bad` is unavailable everywhere, and `bad-ab` in a and b.
    fn report(&mut self) {
        for description in self.world.list(&apps::DESCRIPTIONS) {
            let namespace = meta::namespace(&description).to_owned();
            let name = namespace.trim_start_matches("ns-");
            let cluster = self
                .world
                .get(&clusters::MANAGED_CLUSTERS, &namespace, name)
                .unwrap();
            if cluster["status"]["conditions"][0]["status"] != "True" {
                continue;
            }
            let image = Self::delivered(&description)
                .map(|it| image_of(&it))
                .unwrap_or_default();
            let is_bad = image
                .strip_prefix("bad")
                .is_some_and(|affected| affected.is_empty() || affected.contains(name));
            let available = i64::from(!is_bad);
            let mut status = json!({
                "phase": "Success", "observedGeneration": meta::generation(&description),
                "manifestStatuses": [{
                    "apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web",
                    "observedStatus": {"observedGeneration": 1, "replicas": 1, "updatedReplicas": 1,
                        "availableReplicas": available, "unavailableReplicas": 1 - available},
                }],
            });
            if let Some(pull) = description["status"].get("prePull") {
                status["prePull"] = pull.clone();
            }
            if description["status"] != status {
                let mut description = Value::clone(&description);
                description["status"] = status;
                self.world.put(&apps::DESCRIPTIONS, description);
            }
        }
    }

    /// Runs the controllers and agents once.
    fn step(&mut self) {
        self.reconcile_rollout();
        self.reconcile_bases();
        self.report();
    }

    /// Steps until nothing changes.
    fn converge(&mut self) {
        for _ in 0..100 {
            let before = self.summary();
            self.step();
            if self.summary() == before && !self.plan().has_writes() {
                return;
            }
        }
        panic!("did not converge: {}", self.summary());
    }

    fn pass_time(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    fn rollout(&self) -> Arc<Value> {
        Arc::clone(self.world.get(&rollouts::ROLLOUTS, "default", "ro").unwrap())
    }

    /// Returns the phase, the wave, the updated count and each cluster's image.
    fn summary(&self) -> String {
        let mut parts = match self.world.get(&rollouts::ROLLOUTS, "default", "ro") {
            Some(rollout) => ["phase", "wave", "updated"]
                .map(|field| rollout["status"][field].as_str().unwrap_or("-").to_owned())
                .to_vec(),
            None => vec!["gone".to_owned()],
        };
        let mut images: BTreeMap<String, String> = BTreeMap::new();
        for base in self.world.list(&apps::BASES) {
            images.insert(meta::namespace(&base).to_owned(), "-".to_owned());
        }
        for description in self.world.list(&apps::DESCRIPTIONS) {
            let delivered = Self::delivered(&description).map(|it| image_of(&it));
            images.insert(
                meta::namespace(&description).to_owned(),
                delivered.unwrap_or_default(),
            );
        }
        parts.extend(
            images
                .into_iter()
                .map(|(namespace, image)| format!("{}={image}", &namespace[3..])),
        );
        parts.join(" ")
    }

    #[track_caller]
    fn check(&mut self, expected: &str) {
        self.converge();
        assert_eq!(self.summary(), expected);
    }

    fn annotate(&mut self, key: &str) {
        let mut rollout = Value::clone(&self.rollout());
        let target = rollout["status"]["targetVersion"].as_str().unwrap().to_owned();
        meta::set_annotation(&mut rollout, key, &target);
        self.world.put(&rollouts::ROLLOUTS, rollout);
    }

    fn condition(&self, kind: &str) -> String {
        let rollout = self.rollout();
        let conditions = rollout["status"]["conditions"].as_array().unwrap().clone();
        let found = conditions.iter().find(|it| it["type"] == kind).unwrap();
        let text = |field: &str| found[field].as_str().unwrap_or_default().to_owned();
        format!("{} {}: {}", text("status"), text("reason"), text("message"))
    }
}

/// Returns a spec with a canary wave, a wave of one cluster and the rest, each with a success time of one minute.
fn three_waves() -> Value {
    json!({
        "waves": [
            {"name": "canary", "clusterSelector": {"matchLabels": {"stage": "canary"}}},
            {"name": "first", "count": 1},
        ],
        "successTime": "1m", "progressDeadline": "5m",
    })
}

/// Returns a fleet in which all clusters run version `1`.
fn stable(names: &str, spec: &Value) -> Fleet {
    let mut fleet = Fleet::new(names, &json!({}));
    fleet.converge();
    fleet.set_rollout("ro", spec);
    fleet.converge();
    assert!(fleet.summary().starts_with("Complete"), "{}", fleet.summary());
    fleet
}
