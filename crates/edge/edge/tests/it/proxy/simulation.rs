//! Simulates a pool through 90 days of network outages, power losses, clock steps, expiring certificates and restores
//! of the cloud.
//!
//! Each round injects a fault, changes the cloud, lets the proxies run for the time in which they must converge, and
//! checks them. The hours between two rounds pass in one step. The simulation itself performs the health probes and
//! renews the certificates. `EDGE_SEEDS=50` tries more seeds.

use clock::SplitMix;
use jiff::SignedDuration;

use super::faults::seeds;
use super::restore::{Reflector, objects_by_name};
use super::*;

const DAYS: u64 = 90;
/// The poll interval plus a margin.
const CONVERGENCE_TIME: Duration = Duration::from_secs(70);
const CERTIFICATE_LIFETIME: SignedDuration = SignedDuration::from_hours(72);
const DEFAULT_NAMESPACE: &str = "/api/v1/namespaces/default";

struct PoolMember {
    node: Node,
    kubelet: Reflector,
    kube_proxy: Reflector,
    expected: ExpectedState,
}

/// The cloud's state when a node was last connected.
#[derive(Default)]
struct ExpectedState {
    /// The node's pods, by name.
    pods: BTreeMap<String, Value>,
    /// The objects that the pods reference, by path; `None` for one that does not exist.
    references: BTreeMap<String, Option<Value>>,
}

impl PoolMember {
    fn new(node: Node) -> Self {
        let name = &node.config.node_name;
        Self {
            kubelet: Reflector::new(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}")),
            kube_proxy: Reflector::new(SERVICES),
            expected: ExpectedState::default(),
            node,
        }
    }

    fn has_expired_certificate(&self) -> bool {
        self.node
            .link
            .state()
            .expires
            .is_some_and(|time| time < self.node.cluster.env.now())
    }
}

struct Simulation {
    cluster: Arc<TestCluster>,
    random: SplitMix,
    /// The pool's nodes, leader first.
    members: Vec<PoolMember>,
    backup: SimDisk,
    /// The API paths of the objects that a pod needs in order to mount the PVC.
    claim_paths: [String; 3],
    /// How often each fault has happened.
    faults: BTreeMap<&'static str, usize>,
}

/// An object, or `None` if it is known not to exist.
fn optional_object(reply: Reply) -> Result<Option<Value>, String> {
    match reply.code {
        200 => Ok(Some(reply.value)),
        404 => Ok(None),
        _ => Err(reply.value["message"].to_string()),
    }
}

impl Simulation {
    async fn start(seed: u64) -> Self {
        let cluster = TestCluster::seeded(seed).await;
        cluster.elect_leader().await;
        let claim_paths = cluster.create_bound_claim("data", "o0").await;
        let mut members = Vec::new();
        for number in 1..=3 {
            members.push(PoolMember::new(cluster.start_node(number).await));
        }
        Self {
            backup: cluster.backup(),
            random: SplitMix::new(seed),
            faults: BTreeMap::new(),
            cluster,
            members,
            claim_paths,
        }
    }

    /// Creates, changes or deletes a few objects. A pod's annotation lists the paths that it needs.
    async fn change_cloud(&mut self) {
        for _ in 0..self.random.below(8) {
            let resource = ["pods", "secrets", "configmaps", "services"][self.random.below(4)];
            let [name, secret, config_map] = [(); 3].map(|()| format!("o{}", self.random.below(5)));
            let mut object =
                json!({"metadata": {"name": name, "labels": {"n": self.random.below(1 << 30).to_string()}}});
            let request = match self.random.below(4) {
                0 => req(format!(
                    "DELETE {DEFAULT_NAMESPACE}/{resource}/{name}?gracePeriodSeconds=0"
                )),
                1 => req(format!("PATCH {DEFAULT_NAMESPACE}/{resource}/{name}")).json(&object),
                _ => {
                    if resource == "services" {
                        object["spec"] = json!({"ports": [{"port": 80}]});
                    } else if resource == "pods" {
                        self.add_pod_spec(&mut object, &secret, &config_map);
                    }
                    req(format!("POST {DEFAULT_NAMESPACE}/{resource}")).json(&object)
                }
            };
            let reply = self.cluster.send(request).await;
            assert!(matches!(reply.code, 200..300 | 404 | 409), "{reply:?}");
        }
    }

    fn add_pod_spec(&mut self, pod: &mut Value, secret: &str, config_map: &str) {
        let mut referenced_paths = vec![
            format!("{DEFAULT_NAMESPACE}/secrets/{secret}"),
            format!("{DEFAULT_NAMESPACE}/configmaps/{config_map}"),
        ];
        let mut volumes = vec![json!({"name": "m", "configMap": {"name": config_map}})];
        if self.random.below(3) == 0 {
            volumes.push(json!({"name": "c", "persistentVolumeClaim": {"claimName": "data"}}));
            referenced_paths.extend(self.claim_paths.clone());
        }
        let container = json!({"name": "c", "image": "i", "envFrom": [{"secretRef": {"name": secret}}]});
        let node = format!("edge-{}", 1 + self.random.below(3));
        pod["metadata"]["annotations"] = json!({"needs": referenced_paths.join(" ")});
        pod["spec"] = json!({"nodeName": node, "containers": [container], "volumes": volumes});
    }

    async fn inject_fault(&mut self) -> &'static str {
        let index = self.random.below(self.members.len());
        let node = &self.members[index].node;
        match self.random.below(12) {
            0 | 1 => {
                node.set_online(false).await;
                "disconnect"
            }
            2..=5 => {
                node.set_online(true).await;
                node.link.state().break_after_bytes = Some(self.random.below(2_000));
                "reconnect"
            }
            6 | 7 => {
                let PoolMember { node, expected, .. } = self.members.remove(index);
                let (is_online, old) = (node.cloud.is_online(), node.link.clone());
                node.pool_link.reset();
                let node = node.crash_offline(self.random.next()).await;
                {
                    let (old, mut new) = (old.state(), node.link.state());
                    (new.certificate, new.expires) = (old.certificate.clone(), old.expires);
                }
                node.set_online(is_online).await;
                self.members.insert(
                    index,
                    PoolMember {
                        expected,
                        ..PoolMember::new(node)
                    },
                );
                "power loss"
            }
            8 => {
                let days = [0, 0, -2, 40, -54 * 365, 20 * 365][self.random.below(6)];
                self.cluster.set_skew(&node.config.node_name, days * 86_400);
                "clock step"
            }
            9 => {
                self.backup = self.cluster.backup();
                "backup"
            }
            _ => {
                let (old, _server) = (self.cluster.revision(), self.cluster.restore(&self.backup).await);
                self.change_cloud().await;
                if self.random.coin() {
                    return "restore";
                }
                self.cluster.advance_past(old).await;
                "restore that passes the old version"
            }
        }
    }

    /// Renews the certificate of each node that reaches the cloud. An expired certificate needs an administrator, so
    /// its renewal is randomly delayed. Returns whether an expired certificate was replaced.
    fn renew_certificates(&mut self) -> bool {
        let mut replaced_expired = false;
        for member in &self.members {
            let Node {
                link, config, cloud, ..
            } = &member.node;
            if member.has_expired_certificate() {
                *self.faults.entry("expired certificate").or_default() += 1;
            }
            if cloud.is_online() && (!member.has_expired_certificate() || self.random.coin()) {
                replaced_expired |= member.has_expired_certificate();
                let user = format!("system:node:{}", config.node_name);
                let mut state = link.state();
                state.certificate = self
                    .cluster
                    .certificate_for(&user, "system:nodes", CERTIFICATE_LIFETIME);
                state.expires = Some(self.cluster.env.now() + CERTIFICATE_LIFETIME);
            } else if member.has_expired_certificate() {
                link.reset();
            }
        }
        replaced_expired
    }

    /// Checks a node's offline responses.
    async fn check_node(&mut self, index: usize) -> Result<(), String> {
        let (cluster, member) = (&self.cluster, &mut self.members[index]);
        let is_online = member.node.cloud.is_online();
        if is_online && !member.has_expired_certificate() {
            for client in [&mut member.kubelet, &mut member.kube_proxy] {
                if !client.is_current(&member.node).await {
                    return Err(format!("a client of {} differs from the cloud", client.target));
                }
            }
            member.expected = ExpectedState {
                pods: member.kubelet.objects.clone(),
                references: BTreeMap::new(),
            };
            for pod in member.expected.pods.values() {
                for path in pod["metadata"]["annotations"]["needs"]
                    .as_str()
                    .unwrap()
                    .split(' ')
                {
                    member
                        .expected
                        .references
                        .insert(path.to_owned(), optional_object(cluster.send(path).await)?);
                }
            }
        }
        let (node, ExpectedState { pods, references }) = (&member.node, &member.expected);
        node.set_online(false).await;
        let served = optional_object(node.send(&member.kubelet.target).await)?;
        let served = served.as_ref().map(objects_by_name);
        if served.as_ref() != Some(pods) {
            return Err(format!(
                "the node's pods are {served:?} offline instead of {pods:?}"
            ));
        }
        for (path, expected) in references {
            let served = optional_object(node.send(path).await)?;
            if served != *expected {
                return Err(format!("{path} is {served:?} offline instead of {expected:?}"));
            }
        }
        node.set_online(is_online).await;
        Ok(())
    }

    /// Gives the proxies the time in which they must converge, and checks them.
    async fn converge(&mut self, began: tokio::time::Instant, cause: &str) -> Result<(), String> {
        sleep(CONVERGENCE_TIME).await;
        for index in 0..self.members.len() {
            let day = began.elapsed().as_secs() / 86_400;
            let checked = self.check_node(index).await;
            checked.map_err(|why| format!("day {day}, after {cause}, edge-{}: {why}", index + 1))?;
        }
        Ok(())
    }

    /// Runs the simulation, and returns the first invariant violation. Requests that match `failing_target` fail.
    async fn run(&mut self, failing_target: Option<&'static str>) -> Result<(), String> {
        let (began, mut fault) = (tokio::time::Instant::now(), "start");
        while began.elapsed().as_secs() < DAYS * 86_400 {
            self.change_cloud().await;
            for member in &mut self.members {
                member.node.link.state().failing_target = failing_target;
                member.kubelet.poll(&member.node).await;
                member.kube_proxy.poll(&member.node).await;
            }
            // The last connection reset may happen late and add a backoff delay.
            sleep(CONVERGENCE_TIME / 7).await;
            for member in &self.members {
                member.node.link.state().break_after_bytes = None;
            }
            self.converge(began, fault).await?;
            tokio::time::advance(Duration::from_hours(self.random.below(40) as u64)).await;
            if self.renew_certificates() {
                self.converge(began, "a new certificate").await?;
            }
            // Let overdue timers fire first, so that they do not hide the fault.
            sleep(Duration::from_secs(15)).await;
            fault = self.inject_fault().await;
            *self.faults.entry(fault).or_default() += 1;
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_pool_serves_pods_offline_and_converges_online_for_90_days() {
    for seed in seeds(1) {
        let mut simulation = Simulation::start(seed).await;
        assert_eq!(simulation.run(None).await, Ok(()), "seed {seed}");
        assert_eq!(simulation.faults.len(), 8, "seed {seed}: {:?}", simulation.faults);
        for member in simulation.members {
            member.node.stop.cancel();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_simulation_fails_if_proxies_cannot_read_references_or_list_metadata() {
    for (failing_target, symptom) in [
        ("/secrets/", "is not stored on this node"),
        // `limit=2000` identifies the metadata lists with which a proxy verifies its stored objects.
        ("limit=2000", "differs from the cloud"),
    ] {
        let mut simulation = Simulation::start(0).await;
        let violation = simulation.run(Some(failing_target)).await.unwrap_err();
        assert!(violation.contains(symptom), "{violation}");
        for member in simulation.members {
            member.node.stop.cancel();
        }
    }
}
