//! The scenario of an application whose objects are Payloads. The hub, or with other seeds all agents, are killed after the first write
//! of an edit, after the second write of the next edit, and so on until an edit is complete before that. The same goes for
//! the collection of unused Payloads. The editions alternate, two by two, between the plain and the indexed form.

use std::time::Duration;

use fleet_api::apps;
use fleet_api::entry;
use fleet_api::index::{self, Index};
use fleet_api::kstatus::Health;
use fleet_api::payloads::{self, Grant};
use machinery::meta;
use serde_json::{Value, json};
use storage_api::{Key, Resource};

use super::SimConfig;
use super::cluster::CrashKind;
use super::fixtures::{NAME, NAMESPACE, feed, namespace, shadow};
use super::handover::hub_object;
use super::invariants;
use super::run::Run;
use super::trace::Trace;
use super::world::{BASES, Change, DESCRIPTIONS, HUB, PAYLOADS, SUBSCRIPTIONS, World, key_of};

/// An edit has ended when nothing was written for this long.
const EDIT_PAUSE: Duration = Duration::from_secs(4);
/// A collection has ended, or has nothing to delete, after this long.
const COLLECTION_PAUSE: Duration = Duration::from_mins(12);

/// The field in which [`expand`] notes a Description's index.
const EXPANDED_FROM: &str = "expandedFrom";

/// Converts a Description to the plain form. If its index does not exist, [`referenced_payloads_exist`] then fails.
pub(crate) fn expand(world: &World, description: &mut Value) {
    let index = index::reference(description).and_then(|it| {
        let key = Key::new(
            &Resource::from(PAYLOADS),
            payloads::NAMESPACE,
            &payloads::name(&it.digest, 0),
        );
        Index::parse(&payloads::data(world.get(HUB, &key)?)?)
    });
    if let Some(index) = index {
        index.expand(description);
        description[EXPANDED_FROM] = json!(index.digest.to_string());
    }
}

/// Returns the index that an expanded Description is stored with.
pub(crate) fn index_of(description: &Value) -> Option<entry::Digest> {
    description[EXPANDED_FROM].as_str()?.parse().ok()
}

/// The Payloads that a Description references exist, and its Base grants them.
pub(crate) fn referenced_payloads_exist(world: &World, change: &Change<'_>) -> Option<String> {
    let key = change.key;
    if key.resource.as_str() == PAYLOADS && change.is_deletion() {
        let digest = payloads::digest_from_name(&key.name)?;
        let user = world
            .requested
            .iter()
            .find(|it| it.1.payloads.contains(&digest))?
            .0;
        return Some(format!(
            "{key} was deleted while the Description {user} references it"
        ));
    }
    let description = change.new.filter(|_| key.resource.as_str() == DESCRIPTIONS)?;
    let exists = |name: String| {
        world
            .get(
                HUB,
                &Key::new(&Resource::from(PAYLOADS), payloads::NAMESPACE, &name),
            )
            .is_some()
    };
    if let Some(missing) = entry::references(description).find(|it| !exists(payloads::name(&it.digest, 0))) {
        return Some(format!(
            "{key} references {}, whose Payload does not exist",
            missing.object
        ));
    }
    let base = Key::new(
        &Resource::from(BASES),
        &key.namespace,
        distribution::render::base::base_name(&key.name)?,
    );
    let is_granted = Grant::for_description(description)?.is_recorded_on(world.get(HUB, &base)?);
    (!is_granted).then(|| format!("{key} references payloads that {base} does not grant"))
}

#[derive(Debug, Clone, Copy)]
enum Victim {
    /// Its control plane and its controllers.
    Hub,
    Agents,
}

fn config_map(name: &str, serial: usize) -> Value {
    let data = json!({"serial": serial.to_string(), "fill": "x".repeat(3_000)});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": name}, "data": data})
}

/// With these, an edition is just below the size from which it gets an index.
const CONSTANTS: usize = 10;

/// Returns the objects that every edition has.
fn lasting_objects(serial: usize) -> Vec<Value> {
    let mut all = vec![
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}),
        config_map("changed", serial),
    ];
    all.extend((0..CONSTANTS).map(|it| config_map(&format!("constant-{it}"), 0)));
    all
}

fn is_indexed(serial: usize) -> bool {
    serial % 4 < 2
}

/// Returns the objects that only this edition has.
fn replaced_objects(serial: usize) -> Vec<Value> {
    let names = &["replaced", "further"][..=usize::from(is_indexed(serial))];
    Vec::from_iter(
        names
            .iter()
            .map(|it| config_map(&format!("{it}-{serial}"), serial)),
    )
}

fn objects(serial: usize) -> Vec<Value> {
    [lasting_objects(serial), replaced_objects(serial)].concat()
}

fn feeds(serial: usize) -> Value {
    json!(Vec::from_iter(objects(serial).iter().map(feed)))
}

struct Scenario<'a> {
    run: Run<'a>,
    /// The edition that the clusters must run.
    serial: usize,
    /// The latest edition so far.
    newest: usize,
}

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (run, _roles) = Run::start(config, trace).await?;
    let mut scenario = Scenario {
        run,
        serial: 0,
        newest: 0,
    };
    scenario.start().await?;
    // Every 64th seed selects this scenario.
    if (config.seed / 64).is_multiple_of(2) {
        scenario.interrupt_collections().await?;
        scenario.interrupt_edits(Victim::Hub).await
    } else {
        scenario.interrupt_edits(Victim::Agents).await
    }
}

impl Scenario<'_> {
    async fn interrupt_collections(&mut self) -> Result<(), String> {
        // Each edit leaves at least two Payloads unused.
        for writes in 1..=2 {
            let collected = self.serial;
            self.edit().await?;
            self.converge().await?;
            if !self.await_writes(writes, COLLECTION_PAUSE).await {
                return Err("the unused Payloads are not deleted".to_owned());
            }
            // What is being collected is needed again at once.
            self.stop(Victim::Hub);
            self.restart(Victim::Hub).await?;
            self.deliver(collected).await?;
            self.converge().await?;
        }
        Ok(())
    }

    async fn interrupt_edits(&mut self, victim: Victim) -> Result<(), String> {
        for writes in 1.. {
            self.edit().await?;
            if !self.await_writes(writes, EDIT_PAUSE).await {
                break;
            }
            self.stop(victim);
            if matches!(victim, Victim::Agents) {
                // An object that no status lists leaves the Description before its agent returns.
                self.edit().await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            self.restart(victim).await?;
            self.converge().await?;
        }
        self.converge().await
    }

    async fn start(&mut self) -> Result<(), String> {
        let run = &self.run;
        let has_joined = |world: &mut World| invariants::unmet_fleet_goals(world, &run.goal);
        run.wait_until("the clusters have joined", |run| {
            Box::pin(std::future::ready(run.trace.with_world(has_joined)))
        })
        .await?;
        for object in objects(0) {
            run.create(&shadow(&object), namespace(&object), &object).await?;
        }
        let spec = json!({"subscribers": [{"clusterAffinity": {}}], "feeds": feeds(0)});
        run.create(
            &apps::SUBSCRIPTIONS,
            Some("default"),
            &hub_object("Subscription", "default", NAME, &spec),
        )
        .await?;
        self.converge().await?;
        let clusters = run.goal.fleet.keys();
        let desired = clusters.flat_map(|cluster| {
            lasting_objects(0)
                .into_iter()
                .map(|it| (cluster.clone(), key_of(&it)))
        });
        run.trace.with_world(|world| world.desired = desired.collect());
        Ok(())
    }

    async fn edit(&mut self) -> Result<(), String> {
        self.newest += 1;
        self.deliver(self.newest).await
    }

    async fn deliver(&mut self, serial: usize) -> Result<(), String> {
        let (run, changed) = (&self.run, &config_map("changed", serial));
        for replaced in &replaced_objects(serial) {
            run.create(&shadow(replaced), Some(NAMESPACE), replaced).await?;
        }
        run.patch(
            &shadow(changed),
            Some(NAMESPACE),
            "changed",
            &json!({"data": changed["data"]}),
        )
        .await?;
        let feeds = json!({"spec": {"feeds": feeds(serial)}});
        self.serial = serial;
        run.patch(&apps::SUBSCRIPTIONS, Some("default"), NAME, &feeds)
            .await
    }

    /// Waits for this many writes in any cluster, and returns `false` if there is a pause before that.
    async fn await_writes(&self, count: u64, pause: Duration) -> bool {
        let mut writes = self.run.trace.delivery_writes();
        let last = *writes.borrow_and_update() + count;
        while *writes.borrow_and_update() < last {
            if tokio::time::timeout(pause, writes.changed()).await.is_err() {
                return false;
            }
        }
        true
    }

    fn set_enabled(&self, victim: Victim, is_enabled: bool) {
        let name = match victim {
            Victim::Hub => "controllers",
            Victim::Agents => "agent",
        };
        for role in self.run.fleet.roles.iter().filter(|it| it.name == name) {
            role.enabled.send_replace(is_enabled);
        }
    }

    fn stop(&self, victim: Victim) {
        self.run.trace.fault("-", &format!("killed: {victim:?}"));
        self.set_enabled(victim, false);
        if matches!(victim, Victim::Hub) {
            self.run.fleet.hub.crash(CrashKind::Kill);
        }
    }

    async fn restart(&self, victim: Victim) -> Result<(), String> {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if matches!(victim, Victim::Hub) {
            self.run
                .fleet
                .hub
                .start()
                .await
                .map_err(|error| format!("the hub does not start again: {error}"))?;
        }
        self.set_enabled(victim, true);
        Ok(())
    }

    /// Waits until each cluster has exactly the current edition, and the Subscription says so.
    async fn converge(&self) -> Result<(), String> {
        let unmet = |world: &mut World| {
            let mut unmet = invariants::unmet_fleet_goals(world, &self.run.goal);
            let expected = Vec::from_iter(
                objects(self.serial)
                    .into_iter()
                    .skip(1)
                    .map(|it| (key_of(&it), it["data"].clone())),
            );
            for cluster in self.run.goal.fleet.keys() {
                let all = world
                    .all(cluster, "configmaps")
                    .filter(|it| it.0.namespace == NAMESPACE && it.0.name != "kube-root-ca.crt");
                let found = Vec::from_iter(all.map(|(key, it)| (key.clone(), it["data"].clone())));
                if found.len() != expected.len() || !expected.iter().all(|it| found.contains(it)) {
                    unmet.push(format!(
                        "{cluster} has {:?}",
                        Vec::from_iter(found.iter().map(|it| &it.0.name))
                    ));
                }
            }

            let other_form = world
                .all(HUB, DESCRIPTIONS)
                .filter(|it| index_of(it.1).is_some() != is_indexed(self.serial));
            unmet.extend(other_form.map(|it| format!("{} has the other form", it.0)));
            let waiting = world
                .all(HUB, SUBSCRIPTIONS)
                .filter(|it| Health::of(it.1) != Health::Ready);
            unmet.extend(waiting.map(|(_, it)| format!("{} is not ready", meta::name(it))));
            unmet
        };
        let what = format!("edition {} is everywhere", self.serial);
        self.run
            .wait_until(&what, |run| {
                Box::pin(std::future::ready(run.trace.with_world(unmet)))
            })
            .await
    }
}
