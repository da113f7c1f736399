//! The flags of the roles, which are those of Clusternet's programs.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tombolo_node::flags::{ClusterArgs, LeaseArgs, LogArgs, StatusArgs};

/// The flags that the roles with leader election share.
#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    /// Use leader election, so that several replicas can run.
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
    /// The namespace that stores templates as Manifests.
    #[arg(
        long,
        default_value = "clusternet-reserved",
        env = "TOMBOLO_RESERVED_NAMESPACE"
    )]
    pub(crate) reserved_namespace: String,
    #[command(flatten)]
    pub(crate) peers: PeerArgs,
    #[command(flatten)]
    pub(crate) tls: tombolo_node::tls::TlsArgs,
    /// Feature gates, NAME=true|false separated by commas: ShadowAPI (templates), SocketConnection (tunnels and the
    /// cluster proxy).
    #[arg(long, default_value = "", env = "TOMBOLO_FEATURE_GATES")]
    pub(crate) feature_gates: String,
}

#[derive(Debug, Args)]
pub(crate) struct PeerArgs {
    /// The host name or address at which other hub replicas reach this one [default: with --peer-port, the source
    /// address of its connection to the API server; otherwise it runs without peers].
    #[arg(long, value_name = "HOST", env = "TOMBOLO_PEER_ADVERTISE_ADDRESS")]
    pub(crate) peer_advertise_address: Option<String>,
    /// The port for other hub replicas [default: 8123].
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
    /// How long edits of a delivered Subscription must pause before they take effect, such as 250ms or 2s; 0 for no
    /// delay. The Subscription's annotation apps.tombolo.io/settle takes precedence.
    #[arg(long, value_name = "TIME", default_value = "250ms", value_parser = fleet_api::settle::parse, env = "TOMBOLO_SETTLE")]
    pub(crate) settle: Duration,
    /// CIDRs, separated by commas, in which the scheduler may call a predictor without the tunnel. Member clusters
    /// report these addresses themselves [default: any but loopback, link-local and multicast addresses].
    #[arg(
        long,
        value_name = "CIDR",
        value_delimiter = ',',
        env = "TOMBOLO_PREDICTOR_DIRECT_ACCESS_CIDRS"
    )]
    pub(crate) predictor_direct_access_cidrs: Vec<scheduler::Network>,
    /// Feature gates, NAME=true|false separated by commas: FailOver (move replicas out of clusters that are not ready),
    /// FeasibleClustersToleration (schedule even if some clusters fail to report their free capacity).
    #[arg(long, default_value = "", env = "TOMBOLO_FEATURE_GATES")]
    pub(crate) feature_gates: String,
}

#[derive(Debug, Args)]
pub(crate) struct ControllersArgs {
    #[command(flatten)]
    pub(crate) role: RoleArgs,
    #[command(flatten)]
    pub(crate) status: StatusArgs,
    /// The controllers to run: NAME enables one, `-NAME` disables it, and `*` enables all others.
    #[arg(long, default_value = "*", value_delimiter = ',', allow_hyphen_values = true)]
    pub(crate) controllers: Vec<String>,
    /// The namespace that stores templates as Manifests, and the revisions of Rollouts.
    #[arg(
        long,
        default_value = "clusternet-reserved",
        env = "TOMBOLO_RESERVED_NAMESPACE"
    )]
    pub(crate) reserved_namespace: String,
    #[command(flatten)]
    pub(crate) teams: super::local::TeamArgs,
    #[command(flatten)]
    pub(crate) delivery: super::local::DeliveryArgs,
    /// The number of workers of each controller.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) threadiness: u16,
    /// A custom kind whose replicas can be divided, as `KIND.GROUP=REPLICAS[:TEMPLATE]` with JSON pointers to the
    /// replica count and the pod template, such as Rollout.argoproj.io=/spec/replicas:/spec/template. May be repeated.
    #[arg(long, value_name = "KIND")]
    pub(crate) replica_path: Vec<controllers::CustomKind>,
    /// The kubeconfig of a Cluster API management cluster. Its workload clusters join automatically, as configured in
    /// its Secret capi-system/clusternet-cluster-api.
    #[arg(long, value_name = "FILE", env = "TOMBOLO_CLUSTER_API_KUBECONFIG")]
    pub(crate) cluster_api_kubeconfig: Option<PathBuf>,
    /// The namespace of the members' ClusterProfiles, which are published while their CRD is installed.
    #[arg(long, value_name = "NAME", default_value = "clusternet-system")]
    pub(crate) cluster_profile_namespace: String,
    /// The URL at which the consumers of ClusterProfiles reach the hub's API server.
    #[arg(long, value_name = "URL", default_value = "https://kubernetes.default.svc")]
    pub(crate) cluster_profile_server: String,
    /// How long edits of a delivered Subscription must pause before they take effect, such as 250ms or 2s; 0 for no
    /// delay. The Subscription's annotation apps.tombolo.io/settle takes precedence.
    #[arg(long, value_name = "TIME", default_value = "250ms", value_parser = fleet_api::settle::parse, env = "TOMBOLO_SETTLE")]
    pub(crate) settle: Duration,
    /// Feature gates, NAME=true|false separated by commas: ClusterInit (new clusters wait for their init workload),
    /// Deployer (the deployer controller), FeedInUseProtection (a template in use cannot be deleted), FeedInventory,
    /// MultiClusterService (fill ServiceImports from the Services that clusters export).
    #[arg(long, default_value = "", env = "TOMBOLO_FEATURE_GATES")]
    pub(crate) feature_gates: String,
    #[command(flatten, next_help_heading = "Sources")]
    pub(crate) sources: super::SourceControllerArgs,
    /// The URL of the console, which commit statuses link to.
    #[arg(long, value_name = "URL", env = "TOMBOLO_CONSOLE_URL")]
    pub(crate) console_url: Option<console::Origin>,
    #[command(flatten, next_help_heading = "Helm")]
    pub(crate) helm: tombolo_node::helm::HelmArgs,
}
