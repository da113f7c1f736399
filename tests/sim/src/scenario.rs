//! The main scenario: a fleet starts, and an application is deployed, changed and deleted under faults.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fleet_api::clusters::ManagedCluster;
use fleet_api::{apps, clusters, kubernetes, names};
use futures::FutureExt as _;

use k8s_client::{Client, Patch};
use machinery::meta;
use runtime::CancellationToken;
use serde_json::{Value, json};
use storage_api::{Key, Resource};
use tokio::task::JoinSet;

use super::SimConfig;
use super::fault::FaultWindow;
use super::fixtures::{
    NAME, NAMESPACE, Strategy, localization, namespace, shadow, subscribers, subscription, templates,
};
use super::fleet::side;
use super::invariants::{Application, NOTE, unmet_goals};
use super::run::{Run, error_text};
use super::trace::Trace;
use super::world::{APP_LABEL, HUB, MANIFESTS, SUBSCRIPTIONS, World, key_of};

/// The number of clusters that are queried through the hub's proxy in one poll.
const PROXY_CHECKS_PER_POLL: usize = 12;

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

    /// Removes one cluster from the Subscription's selector, and then adds it back, at times to a subgroup that is full.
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
        let has_subgroups = when.as_millis().is_multiple_of(2);
        if has_subgroups {
            self.fill_subgroups().await?;
        }
        let (when, mut faults) = self.next_phase();
        tokio::time::sleep(when).await;
        self.patch(
            clusters,
            Some(&cluster_namespace),
            &name,
            &label(json!(APP_LABEL.1)),
        )
        .await?;
        self.trace.line(&name, "is meant again");
        if has_subgroups {
            self.converge(
                std::mem::take(&mut faults),
                "it displaces no cluster from its subgroup",
            )
            .await?;
            self.check_quiet().await?;
            let patch = json!({"spec": {"schedulingBySubGroup": null}});
            self.patch(&apps::SUBSCRIPTIONS, Some("default"), NAME, &patch)
                .await?;
        }
        self.update_placement();
        self.converge(faults, "it is everywhere again").await
    }

    /// Makes each side a subgroup that its bound clusters fill exactly, and waits for the scheduler to observe that.
    async fn fill_subgroups(&mut self) -> Result<(), String> {
        let mut subscribers = subscribers(self.weights);
        for (position, name) in ["left", "right"].into_iter().enumerate() {
            let members = (1..).zip(&self.fleet.members).filter(|(index, member)| {
                side(*index) == name && self.application().weights.contains_key(member.cluster.name())
            });
            subscribers[position]["subGroupStrategy"] = json!({"minClusters": members.count()});
        }
        let patch = json!({"spec": {"schedulingBySubGroup": true, "subscribers": subscribers}});
        self.patch(&apps::SUBSCRIPTIONS, Some("default"), NAME, &patch)
            .await?;
        self.trace.line("-", "subgroups are full");
        self.wait_until("the scheduler has observed the subgroups", |run| {
            Box::pin(async {
                run.trace.with_world(|world| {
                    let is_stale = |it: &Value| {
                        let hash = apps::Subscription::view(it).status().spec_hash();
                        fleet_api::view::unsigned(hash) != Some(fleet_api::spec_hash::compute(&it["spec"]))
                    };
                    let stale = world.all(HUB, SUBSCRIPTIONS).filter(|it| is_stale(it.1));
                    stale
                        .map(|(key, _)| format!("{key} has an earlier specHash"))
                        .collect()
                })
            })
        })
        .await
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

    /// Waits until the faults are over, and then until nothing is missing.
    async fn converge(&mut self, faults: JoinSet<()>, what: &str) -> Result<(), String> {
        self.wait_for_faults(faults).await?;
        self.proxy_check_round += 1;
        self.wait_until(what, |run| Box::pin(run.unmet())).await?;
        self.trace.with_world(World::clear_manual_changes);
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
