//! A simulated member: a control plane of its own, its nodes and pods, and an agent that dials out.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use agent::{HubConnector, MemberCluster};
use clock::Env;
use fake_nodes::{NodeSpec, SimulatedMetrics, SimulatedPods};
use fleet_api::install::{MemberOptions, member};
use fleet_api::{mcs, names};
use runtime::Supervisor;
use tunnel::TcpDialer;

use crate::hub_roles::install;
use crate::{ControlPlane, Error, HttpsHub, Settings};

/// How often a member's agent reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The configuration of a simulated member.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    pub name: String,
    /// The number of nodes.
    pub nodes: usize,
    /// The labels of its ManagedCluster.
    pub labels: BTreeMap<String, String>,
    /// A bootstrap token of the hub.
    pub token: String,
    /// See [`Settings::encryption_config`]. Delivered Secrets are stored in the member's data directory too.
    pub encryption_config: Option<PathBuf>,
    /// See [`Settings::event_ttl`].
    pub event_ttl: Option<std::time::Duration>,
    /// Whether the deployer gets all RBAC permissions, as with `join --allow-all`.
    pub allow_all: bool,
    /// The hub's Helm, whose binary and limits its agent shares.
    pub helm: helm::Helm,
    /// Its agent's feature gates.
    pub gates: agent::Gates,
}

/// Starts a member in `data_dir`, and joins it to `hub`.
///
/// # Errors
/// Returns the [`Error`] of the component that fails to start.
pub async fn start_member(
    config: MemberConfig,
    data_dir: &Path,
    hub: HttpsHub,
    env: &Env,
    planes: &mut Supervisor,
    roles: &mut Supervisor,
) -> Result<ControlPlane, Error> {
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let name = config.name.clone();
    let plane = ControlPlane::start(
        &name,
        data_dir,
        listen,
        env,
        Some(Arc::new(SimulatedPods)),
        &Settings {
            encryption_config: config.encryption_config.clone(),
            event_ttl: config.event_ttl,
            ..Settings::default()
        },
        planes,
    )
    .await?;
    let (allow_all, exports) = (config.allow_all, config.gates.multi_cluster_service);
    let objects = move || {
        let mut options = MemberOptions {
            allow_all,
            team_roles: Some(vec!["admin".to_owned()]),
            ..MemberOptions::default()
        };
        options.allow.extend(exports.then(mcs::export_resources));
        member(&options)
            .into_iter()
            .chain(exports.then(mcs::export_crd))
            .collect()
    };
    install(&plane.admin_client(), objects, roles).await?;

    let metrics = SimulatedMetrics::new(plane.admin_client(), env.clone());
    plane.server.add_group(Arc::new(metrics));
    let nodes = (1..=config.nodes)
        .map(|index| NodeSpec::named(format!("{name}-node-{index}")))
        .collect();
    let simulated = fake_nodes::run(
        fake_nodes::Config { nodes },
        plane.admin_client(),
        env.clone(),
        roles.shutdown().clone(),
    );
    roles.spawn(format!("{name}: nodes"), simulated);

    // The data directory's lock keeps a second agent out, so this one may reacquire its own Lease immediately after a
    // crash.
    let mut agent_config = agent::Config::new(hub.url.clone(), config.token, format!("{name}_embedded"));
    agent_config.cluster_name = Some(name.clone());
    agent_config.cluster_labels = config.labels;
    agent_config.helm = config.helm.for_simulated_member();
    agent_config.gates = config.gates;
    agent_config.use_metrics_server = true;
    agent_config.report_interval = REPORT_INTERVAL;
    agent_config.collect_interval = REPORT_INTERVAL / 2;
    agent_config.member_url.clone_from(&plane.url);
    agent_config.member_ca = plane.ca_pem.clone().into_bytes();
    let member = MemberCluster {
        client: plane.account(names::AGENT).with_server(&plane.url),
        dialer: Arc::new(TcpDialer),
    };
    let agent_metrics = agent_config.metrics.clone();
    plane
        .server
        .metrics()
        .add_scrape_hook(move |text| text.push_str(&agent_metrics.render()));
    let connector: Arc<dyn HubConnector> = Arc::new(hub);
    let agent = agent::run(
        agent_config,
        member,
        connector,
        env.clone(),
        roles.shutdown().clone(),
    );
    roles.spawn(format!("{name}: agent"), agent);
    Ok(plane)
}
