//! The flags of `join --edge` and `leave --edge`, shared by both programs.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::ProxyVariables;

/// The heading of all these flags in `--help`.
pub const HELP_HEADING: &str = "Edge node";

/// Which machine is converted or reverted, and how its services are controlled.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = HELP_HEADING)]
pub struct HostArgs {
    /// Act on this machine: `join` puts the edge proxy between its kubelet and the API server, and
    /// `leave` removes it.
    #[arg(long)]
    pub edge: bool,
    /// The name of the Node. By default, that of the kubelet's credential, or the host name of a new node.
    #[arg(long, value_name = "NAME", requires = "edge")]
    pub node_name: Option<String>,
    /// Prefix every path with this directory, also the paths written into files. For trials; needs --systemctl.
    #[arg(long, value_name = "DIR", requires_all = ["edge", "systemctl"], conflicts_with = "chroot")]
    pub root: Option<PathBuf>,
    /// Change the root directory first. For a privileged container that has the host's root file system mounted there.
    #[arg(long, value_name = "DIR", requires = "edge")]
    pub chroot: Option<PathBuf>,
    /// The program to run in place of systemctl.
    #[arg(long, value_name = "PROGRAM", requires = "edge")]
    pub systemctl: Option<PathBuf>,
    /// The program to run in place of crictl, which restarts containers. With --root there is no default.
    #[arg(long, value_name = "PROGRAM", requires = "edge")]
    pub crictl: Option<PathBuf>,
    /// Do not restart containers. Until they restart, they use the API server address that they started with.
    #[arg(long, requires = "edge")]
    pub keep_containers: bool,
    /// Do not change the labels of the Node.
    #[arg(long, requires = "edge")]
    pub keep_labels: bool,
    /// How long to wait for the proxy, and for the kubelet, to become healthy.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration, requires = "edge")]
    pub timeout: Duration,
    /// The proxy variables of the shell that runs the command.
    #[arg(skip = ProxyVariables::read(|name| std::env::var(name).ok()))]
    pub shell: ProxyVariables,
}

/// How a node is converted.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = HELP_HEADING)]
#[group(id = "edge-join")]
pub struct JoinArgs {
    /// The machine.
    #[command(flatten)]
    pub host: HostArgs,
    /// The NodePool that the node joins.
    #[arg(long, value_name = "NAME", required_if_eq("edge", "true"), requires = "edge")]
    pub nodepool_name: Option<String>,
    /// The namespace of the edge proxy's ConfigMaps.
    #[arg(long, value_name = "NAME", default_value = edge_api::NAMESPACE, requires = "edge")]
    pub namespace: String,
    /// The loopback port on which the proxy serves the kubelet.
    #[arg(long, value_name = "PORT", default_value_t = 10261, requires = "edge")]
    pub proxy_port: u16,
    /// The loopback port of the proxy's health checks and metrics.
    #[arg(long, value_name = "PORT", default_value_t = 10267, requires = "edge")]
    pub serve_port: u16,
    /// A further flag for `tombolo edge`, such as --edge-arg=--lb-mode=priority. Can be repeated. By default, a
    /// converted node keeps those that it has; --edge-arg= removes them.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, requires = "edge")]
    pub edge_arg: Vec<String>,
    /// How the machine becomes a node first.
    #[command(flatten)]
    pub bootstrap: crate::BootstrapArgs,
}

/// Where the proxy and the kubelet are probed.
pub(crate) const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;

fn duration(text: &str) -> Result<Duration, &'static str> {
    let parsed = machinery::duration::parse(text).and_then(|duration| Duration::try_from(duration).ok());
    parsed.ok_or("expected a duration such as 90s or 5m")
}
