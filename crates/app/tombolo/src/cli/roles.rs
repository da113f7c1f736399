//! Roles, with the flags of Clusternet's programs.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tombolo_node::flags::{ClusterArgs, LeaseArgs, LogArgs, StatusArgs};

/// What scheduler and controllers take.
#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    /// Works only while it holds the role's Lease, so that several replicas can run.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) leader_elect: bool,
    #[command(flatten)]
    pub(crate) lease: LeaseArgs,
}

#[derive(Debug, Args)]
pub(crate) struct HubRoleArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    /// The port of the aggregated API.
    #[arg(long, default_value_t = 443, env = "TOMBOLO_SECURE_PORT")]
    pub(crate) secure_port: u16,
    /// The address to listen on.
    #[arg(long, default_value = "0.0.0.0", env = "TOMBOLO_BIND_ADDRESS")]
    pub(crate) bind_address: IpAddr,
    /// Where Manifests are kept.
    #[arg(
        long,
        default_value = "clusternet-reserved",
        env = "TOMBOLO_RESERVED_NAMESPACE"
    )]
    pub(crate) reserved_namespace: String,
    #[command(flatten)]
    pub(crate) peers: PeerArgs,
    /// What is switched on or off, NAME=true|false separated by commas: ShadowAPI (templates), SocketConnection (tunnels
    /// and the proxy).
    #[arg(long, default_value = "", env = "TOMBOLO_FEATURE_GATES")]
    pub(crate) feature_gates: String,
}

#[derive(Debug, Args)]
pub(crate) struct PeerArgs {
    /// The host name or address under which other hubs of the parent reach this one [default: with --peer-port the
    /// address from which it reaches the parent, else it works alone].
    #[arg(long, value_name = "HOST", env = "TOMBOLO_PEER_ADVERTISE_ADDRESS")]
    pub(crate) peer_advertise_address: Option<String>,
    /// The port for them [default: 8123].
    #[arg(long, env = "TOMBOLO_PEER_PORT")]
    pub(crate) peer_port: Option<u16>,
}

#[derive(Debug, Args)]
pub(crate) struct SchedulerArgs {
    #[command(flatten)]
    pub(crate) role: RoleArgs,
    #[command(flatten)]
    pub(crate) status: StatusArgs,
    /// Profiles and plugins, in the file format of Clusternet's scheduler.
    #[arg(long, value_name = "FILE", env = "TOMBOLO_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// For how long edits of what is distributed already have to be still before they take effect, such as 250ms or 2s;
    /// 0 for not at all. A Subscription's annotation apps.tombolo.io/settle goes before.
    #[arg(long, value_name = "TIME", default_value = "250ms", value_parser = api::settle::parse, env = "TOMBOLO_SETTLE")]
    pub(crate) settle: Duration,
    /// The networks in which clusters' predictors may be asked without the tunnel, such as 10.0.0.0/8, separated by
    /// commas: where they are is the clusters' word [default: any but loopback, link-local and multicast addresses].
    #[arg(
        long,
        value_name = "CIDR",
        value_delimiter = ',',
        env = "TOMBOLO_PREDICTOR_DIRECT_ACCESS_CIDRS"
    )]
    pub(crate) predictor_direct_access_cidrs: Vec<scheduler::Network>,
    /// What is switched on or off, NAME=true|false separated by commas: FailOver (replicas leave a
    /// cluster that is not ready), FeasibleClustersToleration (some clusters may fail to say what room they have).
    #[arg(long, default_value = "", env = "TOMBOLO_FEATURE_GATES")]
    pub(crate) feature_gates: String,
}

#[derive(Debug, Args)]
pub(crate) struct ControllersArgs {
    #[command(flatten)]
    pub(crate) role: RoleArgs,
    #[command(flatten)]
    pub(crate) status: StatusArgs,
    /// Which controllers run: names, `*` for all, `-NAME` for all but one.
    #[arg(long, default_value = "*", value_delimiter = ',', allow_hyphen_values = true)]
    pub(crate) controllers: Vec<String>,
    /// Where Manifests are kept, and what Rollouts may go back to.
    #[arg(
        long,
        default_value = "clusternet-reserved",
        env = "TOMBOLO_RESERVED_NAMESPACE"
    )]
    pub(crate) reserved_namespace: String,
    /// How many objects of one controller are worked on at a time.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) threadiness: u16,
    /// A custom kind whose replicas can be divided, as `KIND.GROUP=REPLICAS[:TEMPLATE]` with JSON pointers to the number
    /// and to the pod template, such as Rollout.argoproj.io=/spec/replicas:/spec/template. May be given several times.
    #[arg(long, value_name = "KIND")]
    pub(crate) replica_path: Vec<controllers::OwnKind>,
    /// A kubeconfig of a management cluster of Cluster API: its clusters join by themselves, as the Secret
    /// clusternet-cluster-api in its namespace capi-system says (docs/cluster-api.md).
    #[arg(long, value_name = "FILE", env = "TOMBOLO_CLUSTER_API_KUBECONFIG")]
    pub(crate) cluster_api_kubeconfig: Option<PathBuf>,
    /// For how long edits of what is distributed already have to be still before they take effect, such as 250ms or 2s;
    /// 0 for not at all. A Subscription's annotation apps.tombolo.io/settle goes before.
    #[arg(long, value_name = "TIME", default_value = "250ms", value_parser = api::settle::parse, env = "TOMBOLO_SETTLE")]
    pub(crate) settle: Duration,
    /// What is switched on or off, NAME=true|false separated by commas: ClusterInit (new clusters wait for their init
    /// workload), Deployer (the controller of that name), FeedInUseProtection (a template in use cannot be deleted), FeedInventory, MultiClusterService
    /// (ServiceImports get what clusters export).
    #[arg(long, default_value = "", env = "TOMBOLO_FEATURE_GATES")]
    pub(crate) feature_gates: String,
    #[command(flatten, next_help_heading = "Helm")]
    pub(crate) helm: tombolo_node::helm::HelmArgs,
}
