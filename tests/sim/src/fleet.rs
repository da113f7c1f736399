//! The simulated fleet: a hub with its roles, and members whose agents dial out to it.

use std::sync::Arc;
use std::time::Duration;

use agent::{Credential, HubConnector, MemberCluster};
use clock::{Env, SplitMix};
use fake_nodes::NodeSpec;
use fleet_api::clusters::SyncMode;
use fleet_api::names;
use jiff::SignedDuration;
use k8s_client::Client;
use kube_http::UserInfo;
use runtime::{BoxError, CancellationToken};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::cluster::{CA_PEM, Cluster, ClusterSpec, CrashKind, Role, RunningRole};
use super::link::Link;
use super::trace::Trace;
use super::transport::{Endpoint, Identity, KillSwitch, SocketConnector, Transport};
use super::world::{APP_LABEL, FOREIGN_NAMESPACE};

/// Whether the hub pushes to this member. The other members' agents pull.
fn is_push_mode(index: usize) -> bool {
    index % 10 == 3
}

/// The label that assigns a cluster to the left or right side of the fleet.
pub(crate) const SIDE: &str = "side";

/// Returns the side of the cluster with this index.
pub(crate) fn side(index: usize) -> &'static str {
    if index.is_multiple_of(2) { "right" } else { "left" }
}

/// The token with which the agents register.
const BOOTSTRAP_TOKEN: (&str, &str) = ("abcdef", "0123456789abcdef");

/// The maximum latency between a role and its own cluster.
const LOCAL_LATENCY: Duration = Duration::from_millis(2);
/// The maximum latency between clusters.
pub(crate) const REMOTE_LATENCY: Duration = Duration::from_millis(40);

/// A member and its links to the hub.
pub(crate) struct Member {
    pub(crate) cluster: Arc<Cluster>,
    /// The link for the agent's requests.
    pub(crate) requests: Link,
    /// The link for the agent's tunnel.
    pub(crate) tunnel: Link,
    /// The number of nodes.
    pub(crate) nodes: usize,
    pub(crate) agent: Arc<Role>,
}

pub(crate) type Extensions = Vec<Arc<dyn controllers::Extension>>;

/// The index of the controllers in [`Fleet::roles`].
pub(crate) const CONTROLLERS: usize = 1;

/// Everything that is simulated.
pub(crate) struct Fleet {
    pub(crate) trace: Trace,
    pub(crate) hub: Arc<Cluster>,
    pub(crate) members: Vec<Member>,
    pub(crate) roles: Vec<Arc<Role>>,
    pub(crate) timing: AgentTiming,
}

/// The heartbeat intervals of a fleet's agents. They are longer in a large fleet, as they would be in production.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AgentTiming {
    /// The interval between two status reports.
    pub(crate) report: Duration,
    /// The duration of an agent's own Lease.
    lease: Duration,
}

impl AgentTiming {
    fn for_fleet_size(clusters: usize) -> Self {
        let large = clusters > 30;
        Self {
            report: Duration::from_secs(if large { 60 } else { 10 }),
            lease: Duration::from_secs(if large { 60 } else { 15 }),
        }
    }
}

/// Picks a cluster's initial clock skew: up to 1.5 seconds, or for one cluster in four up to 10 minutes.
fn skew(random: &mut SplitMix) -> SignedDuration {
    let max = if random.below(4) == 0 { 600_000 } else { 1_500 };
    SignedDuration::from_millis(random.below(2 * max) as i64 - max as i64)
}

/// Returns a member's initial objects: the agent's manifests, and foreign objects.
fn member_objects() -> Vec<Value> {
    let mut objects = fleet_api::install::member(&fleet_api::install::MemberOptions {
        team_roles: Some(Vec::new()),
        ..Default::default()
    });
    let metadata = |name: &str| json!({"name": name, "namespace": FOREIGN_NAMESPACE});
    let labels = json!({"app": "theirs"});
    objects.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": FOREIGN_NAMESPACE}}));
    objects.push(
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata("nginx"), "data": {"a": "b"}}),
    );
    // A Deployment with the application's name, in another namespace.
    objects.push(json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata("nginx"),
        "spec": {"replicas": 1, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"containers": [{"name": "theirs", "image": "theirs:1"}]},
        }},
    }));
    objects
}

impl Fleet {
    /// Builds a fleet and starts its control planes; no role runs yet.
    pub(crate) async fn start(
        seed: u64,
        clusters: usize,
        trace: &Trace,
        extensions: Extensions,
    ) -> Result<Self, BoxError> {
        let mut random = SplitMix::named(seed, "fleet");
        let timing = AgentTiming::for_fleet_size(clusters);
        let hub = Arc::new(Cluster::new(
            ClusterSpec {
                name: "parent".to_owned(),
                seed,
                skew: SignedDuration::ZERO,
                objects: hub_objects(),
                hub: true,
            },
            trace.clone(),
        )?);
        hub.start().await?;
        let mut roles = vec![scheduler(seed, &hub), controllers(seed, &hub, extensions)];
        let mut members = Vec::new();
        for index in 1..=clusters {
            let name = format!("member-{index}");
            let spec = ClusterSpec {
                name: name.clone(),
                seed,
                skew: skew(&mut random),
                objects: member_objects(),
                hub: false,
            };
            let cluster = Arc::new(Cluster::new(spec, trace.clone())?);
            cluster.start().await?;
            let nodes = 1 + random.below(2);
            let links = [
                Link::new(seed, &format!("{name} requests"), REMOTE_LATENCY),
                Link::new(seed, &format!("{name} tunnel"), REMOTE_LATENCY),
            ];
            let agent = agent_role(seed, (index, timing), &cluster, &links, &hub);
            roles.push(workloads(seed, &cluster, nodes));
            roles.push(agent.clone());
            let [requests, tunnel] = links;
            members.push(Member {
                cluster,
                requests,
                tunnel,
                nodes,
                agent,
            });
            if index % 100 == 0 {
                trace.line("-", &format!("{index} of {clusters} clusters are up"));
            }
        }
        Ok(Self {
            trace: trace.clone(),
            hub,
            members,
            roles,
            timing,
        })
    }

    /// Runs the roles; they end when the set is dropped.
    pub(crate) fn run_roles(&self, seed: u64, tasks: &mut JoinSet<()>) {
        for role in &self.roles {
            let (role, trace) = (role.clone(), self.trace.clone());
            let mut random = SplitMix::named(seed, &format!("{} {} pauses", role.cluster, role.name));
            tasks.spawn(async move { role.supervise(&trace, &mut random).await });
        }
    }
}

impl Drop for Fleet {
    /// Breaks the reference cycles between servers and their handlers, so that nothing outlives the run.
    fn drop(&mut self) {
        for cluster in self
            .members
            .iter()
            .map(|member| &member.cluster)
            .chain([&self.hub])
        {
            cluster.crash(CrashKind::Kill);
        }
    }
}

fn hub_objects() -> Vec<Value> {
    let mut objects = fleet_api::crds();
    objects.extend(fleet_api::install::roles(
        &fleet_api::install::HubClusterOptions::default(),
    ));
    objects.push(bootstrap_token());
    objects
}

/// Returns the Secret of [`BOOTSTRAP_TOKEN`].
pub(crate) fn bootstrap_token() -> Value {
    let (id, secret) = BOOTSTRAP_TOKEN;
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{id}"), "namespace": "kube-system"},
        "stringData": {
            "token-id": id, "token-secret": secret, "usage-bootstrap-authentication": "true",
            "auth-extra-groups": names::BOOTSTRAP_GROUP,
        },
    })
}

fn account(name: &str) -> UserInfo {
    UserInfo::service_account(names::SYSTEM_NAMESPACE, name)
}

/// Creates a role that talks only to its own cluster. `run` starts it.
fn role(
    seed: u64,
    cluster: &Cluster,
    (name, link): (&'static str, &str),
    user: UserInfo,
    run: impl Fn(Client, Env) -> RunningRole + Send + Sync + 'static,
) -> Arc<Role> {
    let kill_switch = Arc::new(KillSwitch::default());
    let link = Link::new(seed, link, LOCAL_LATENCY);
    let client = cluster.client(user, &link, &kill_switch);
    let env = cluster.environment(name);
    Arc::new(Role {
        cluster: cluster.name().to_owned(),
        name,
        kill_switch,
        link,
        enabled: watch::Sender::new(true),
        run: Box::new(move || run(client.clone(), env.clone())),
    })
}

fn scheduler(seed: u64, hub: &Cluster) -> Arc<Role> {
    let names = ("scheduler", "scheduler");
    role(seed, hub, names, account(names::SCHEDULER), |client, env| {
        let mut config = scheduler::Config::default();
        // Every selected cluster must be bound, however many there are.
        config.placement.percentage_to_score = 100;
        boxed(scheduler::run(config, client, env, CancellationToken::new()))
    })
}

fn controllers(seed: u64, hub: &Cluster, extensions: Extensions) -> Arc<Role> {
    let names = ("controllers", "controllers");
    role(
        seed,
        hub,
        names,
        account(names::CONTROLLERS),
        move |client, env| {
            let config = controllers::Config {
                helm: super::helm::helm(),
                extensions: extensions.clone(),
                ..controllers::Config::default()
            };
            boxed(controllers::run(config, client, env, CancellationToken::new()))
        },
    )
}

fn workloads(seed: u64, cluster: &Cluster, nodes: usize) -> Arc<Role> {
    let config = fake_nodes::Config {
        nodes: (1..=nodes)
            .map(|node| NodeSpec::named(format!("node-{node}")))
            .collect(),
    };
    let link = format!("{} workloads", cluster.name());
    let names = ("workloads", link.as_str());
    role(seed, cluster, names, UserInfo::loopback(), move |client, env| {
        boxed(fake_nodes::run(
            config.clone(),
            client,
            env,
            CancellationToken::new(),
        ))
    })
}

fn agent_role(
    seed: u64,
    (index, timing): (usize, AgentTiming),
    cluster: &Arc<Cluster>,
    [requests, tunnel]: &[Link; 2],
    hub: &Cluster,
) -> Arc<Role> {
    let kill_switch = Arc::new(KillSwitch::default());
    let link = Link::new(seed, &format!("{} agent", cluster.name()), LOCAL_LATENCY);
    let member = MemberCluster {
        client: cluster.client(account(names::AGENT), &link, &kill_switch),
        dialer: Arc::new(Dialer(SocketConnector {
            endpoint: cluster.endpoint.clone(),
            link: link.clone(),
        })),
    };
    let connector = Arc::new(Connector {
        endpoint: hub.endpoint.clone(),
        requests: requests.clone(),
        tunnel: tunnel.clone(),
        kill_switch: kill_switch.clone(),
    });
    let env = cluster.environment("agent");
    let name = cluster.name().to_owned();
    let run = move || {
        let (id, secret) = BOOTSTRAP_TOKEN;
        let mut config = agent::Config::new(
            "https://parent.sim:6443",
            format!("{id}.{secret}"),
            format!("{name}_{}", env.uuid()),
        );
        config.cluster_name = Some(name.clone());
        for (key, value) in [APP_LABEL, (SIDE, side(index))] {
            config.cluster_labels.insert(key.to_owned(), value.to_owned());
        }
        if is_push_mode(index) {
            config.sync_mode = SyncMode::Push;
            config.gates.app_pusher = true;
        }
        config.helm = super::helm::helm();
        config.report_interval = timing.report;
        config.lease_duration = timing.lease;
        config.renew_deadline = timing.lease * 2 / 3;
        config.retry_period = timing.lease * 2 / 15;
        config.collect_interval = Duration::from_secs(5);
        // Without TLS, which is neither simulated nor deterministic.
        config.member_url = format!("http://{name}.sim:6443");
        config.member_ca = CA_PEM.as_bytes().to_vec();
        boxed(agent::run(
            config,
            member.clone(),
            connector.clone(),
            env.clone(),
            CancellationToken::new(),
        ))
    };
    Arc::new(Role {
        cluster: cluster.name().to_owned(),
        name: "agent",
        kill_switch,
        link,
        enabled: watch::Sender::new(true),
        run: Box::new(run),
    })
}

fn boxed<E: Into<BoxError>>(running: impl Future<Output = Result<(), E>> + Send + 'static) -> RunningRole {
    Box::pin(async move { running.await.map_err(Into::into) })
}

/// Connects an agent to the hub.
struct Connector {
    endpoint: Arc<Endpoint>,
    requests: Link,
    tunnel: Link,
    kill_switch: Arc<KillSwitch>,
}

impl HubConnector for Connector {
    fn connect(&self, credential: &Credential) -> Result<Client, k8s_client::Error> {
        Ok(Client::from_service(Transport {
            endpoint: self.endpoint.clone(),
            identity: Identity::Token(credential.token.clone()),
            link: self.requests.clone(),
            kill_switch: self.kill_switch.clone(),
            process: None,
        }))
    }

    fn tunnel(&self, _: &Credential) -> Result<Arc<dyn tunnel::Connector>, BoxError> {
        Ok(Arc::new(SocketConnector {
            endpoint: self.endpoint.clone(),
            link: self.tunnel.clone(),
        }))
    }
}

/// Dials the agent's own cluster on behalf of the hub, whatever the address.
struct Dialer(SocketConnector);

impl tunnel::Dialer for Dialer {
    fn dial(
        &self,
        _: &str,
        address: &str,
    ) -> futures::future::BoxFuture<'static, Result<tunnel::BoxIo, tunnel::DialerError>> {
        let dialing = tunnel::Connector::connect(&self.0, "", 0, false);
        let address = address.to_owned();
        Box::pin(async move {
            dialing
                .await
                .map_err(|source| tunnel::DialerError::Failed { address, source })
        })
    }
}
