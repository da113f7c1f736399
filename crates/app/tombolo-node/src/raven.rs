//! The `raven` command, whose flags are those of Raven's agent.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ::raven::{Config, Keepalive, PresharedKey};
use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Subcommand};
use clock::Env;
use edge_api::raven::{HEALTH_PORT, METRICS_PORT, TUNNEL_PORT};
use raven_plan::network::MTU_RANGE;
use runtime::CancellationToken;

use crate::flags::{ClusterArgs, LogArgs, client};
use crate::process::Failure;
use crate::raven_diagnose::{self, DiagnoseArgs};
use crate::raven_proxy::ProxyFlags;

/// Runs the agent of the pod network across regions.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct RavenArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Logging flags.
    #[command(flatten)]
    pub log: LogArgs,
    #[command(flatten)]
    agent: AgentFlags,
    #[command(flatten)]
    proxy: ProxyFlags,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Shows the path to each region, with its handshake age, NAT type and MTU, and why a path is not direct. The exit
    /// code is 1 if a path is down or an agent reports an error.
    Diagnose(DiagnoseArgs),
    /// Removes the links, routes, rules and nftables table of this agent and of Raven's from this machine. Stop the
    /// agent first.
    Cleanup,
}

/// Values are parsed here and not by clap, because an empty value, as from a ConfigMap, means the default.
#[derive(Debug, Args)]
struct AgentFlags {
    /// The name of this node (required).
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    node_name: Option<String>,
    /// Its InternalIP (required).
    #[arg(long, value_name = "IP", env = "NODE_IP")]
    node_ip: Option<String>,
    /// Where the private key and the last known Gateways are stored.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/raven")]
    state_dir: PathBuf,
    /// Only `wireguard`, the default. Its optional pre-shared key is read from $VPN_CONNECTION_PSK.
    #[arg(long, value_name = "DRIVER", env = "VPN_DRIVER")]
    vpn_driver: Option<String>,
    /// Only `vxlan`, the default.
    #[arg(long, value_name = "DRIVER")]
    route_driver: Option<String>,
    /// Where WireGuard listens [default: 4500].
    #[arg(long, value_name = "[IP:]PORT", env = "VPN_BIND_ADDRESS")]
    vpn_bind_port: Option<String>,
    #[arg(long, env = "VPN_CONNECTION_PSK", hide = true, value_parser = preshared_key)]
    vpn_connection_psk: Option<OptionalKey>,
    /// Detects the NAT type, and connects regions behind NAT directly where their types allow it [default: false].
    #[arg(long, value_name = "BOOL", env = "NAT_TRAVERSAL", num_args = 0..=1, default_missing_value = "true")]
    nat_traversal: Option<String>,
    /// STUN servers, separated by commas [default: the agents of the public regions].
    #[arg(long, value_name = "HOST[:PORT]", env = "STUN_SERVERS")]
    stun_servers: Option<String>,
    /// Routes the addresses of nodes across regions too [default: false].
    #[arg(long, value_name = "BOOL", env = "FORWARD_NODE_IP", num_args = 0..=1, default_missing_value = "true")]
    forward_node_ip: Option<String>,
    /// The MTU of the tunnel [default: that of the default route's link, less 80].
    #[arg(long, value_name = "BYTES", env = "TUNNEL_MTU")]
    tunnel_mtu: Option<String>,
    /// The time between two keepalives to a peer; 0 means 5.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    keep_alive_interval: u16,
    /// The silence after which a direct path counts as down; 0 means three intervals.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    keep_alive_timeout: u16,
    /// The first two bytes of the VXLAN MAC addresses.
    #[arg(long, value_name = "XX:XX", default_value = "aa:0f")]
    customized_mac_prefix: String,
    /// Where /metrics and /report are served; without an IP, on 127.0.0.1 [default: 10265].
    #[arg(long, value_name = "[IP:]PORT", env = "METRIC_BIND_ADDR")]
    metric_bind_addr: Option<String>,
    /// Where /healthz and /readyz are served; without an IP, on the node's [default: 10275].
    #[arg(long, value_name = "[IP:]PORT")]
    health_probe_addr: Option<String>,
}

#[derive(Debug, Clone, Copy)]
struct OptionalKey(Option<PresharedKey>);

#[expect(clippy::unnecessary_wraps, reason = "the signature of a value parser")]
fn preshared_key(text: &str) -> Result<OptionalKey, std::convert::Infallible> {
    Ok(OptionalKey(PresharedKey::derive(text)))
}

/// Runs the agent until `shutdown`, or one of the subcommands.
pub async fn run(args: RavenArgs, shutdown: CancellationToken) -> Result<(), Failure> {
    match &args.action {
        Some(Action::Diagnose(args)) => {
            let printed = shutdown.run_until_cancelled(raven_diagnose::print(args)).await;
            return Ok(printed.context("interrupted")??);
        }
        Some(Action::Cleanup) => return Ok(::raven::cleanup().await.map_err(anyhow::Error::from)?),
        None => {}
    }
    let config = args.agent.config().map_err(Failure::Usage)?;
    let proxy = args.proxy.config(&config.settings.node, config.node_ip.into());
    let (proxy, client) = (proxy.map_err(Failure::Usage)?, client(&args.cluster).await?);
    let client = client.with_long_watches();
    let gateways = ::raven::watch_gateways(client.clone());
    let tls = proxy.tls.clone();
    let proxy = ::raven_proxy::run(
        proxy,
        client.clone(),
        gateways.clone(),
        Env::system(),
        shutdown.clone(),
    );
    // Separate tasks, so that a panic in one layer does not stop the other.
    let (layer3, layer7) = tokio::join!(
        tokio::spawn(::raven::run(config, client, gateways, Env::system(), shutdown)),
        tokio::spawn(async move { crate::tls::report_during(&tls, None, proxy).await }),
    );
    Ok(layer3.and(layer7).context("a layer of the agent failed")?)
}

impl AgentFlags {
    fn config(&self) -> anyhow::Result<Config> {
        let node = non_empty(&self.node_name).context("--node-name or NODE_NAME is required")?;
        let node_ip = non_empty(&self.node_ip).context("--node-ip or NODE_IP is required")?;
        let node_ip: Ipv4Addr = (node_ip.parse().ok()).with_context(|| {
            format!(
                "--node-ip {node_ip:?} is not an IPv4 address: {}",
                edge_api::gateway::IPV4_ONLY
            )
        })?;
        match non_empty(&self.vpn_driver) {
            None | Some("wireguard") => {}
            Some("libreswan") => bail!(
                "--vpn-driver=libreswan is not supported: set vpn-driver to wireguard in the ConfigMap \
                 raven-agent-config and restart all agents. It uses the same UDP port and needs no kernel module"
            ),
            Some(other) => bail!("--vpn-driver {other:?} is unknown; use wireguard"),
        }
        if let Some(other) = non_empty(&self.route_driver).filter(|driver| *driver != "vxlan") {
            bail!("--route-driver {other:?} is unknown; use vxlan");
        }
        let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, TUNNEL_PORT));
        let (bind_ip, port) = match address("--vpn-bind-port", non_empty(&self.vpn_bind_port), any) {
            Ok(SocketAddr::V4(address)) if address.port() != 0 => (*address.ip(), address.port()),
            // Raven does the same, so its deployments may hold such a value.
            Ok(_) | Err(_) => {
                let value = self.vpn_bind_port.as_deref();
                tracing::warn!(value, "--vpn-bind-port is not [IP:]PORT; using port 4500");
                (Ipv4Addr::UNSPECIFIED, TUNNEL_PORT)
            }
        };
        let tunnel_mtu = non_empty(&self.tunnel_mtu).map(|text| {
            let (min, max) = MTU_RANGE.into_inner();
            let mtu = text.parse().ok().filter(|mtu| MTU_RANGE.contains(mtu));
            mtu.with_context(|| format!("--tunnel-mtu {text:?} is not a number from {min} to {max}"))
        });
        let stun_servers = non_empty(&self.stun_servers)
            .unwrap_or_default()
            .split([',', ' ', '\n']);
        let stun_servers = stun_servers
            .map(str::trim)
            .filter(|it| !it.is_empty())
            .map(stun_server);
        let health = SocketAddr::from((node_ip, HEALTH_PORT));
        Ok(Config {
            settings: raven_plan::Settings {
                node: node.to_owned(),
                nat_traversal: boolean("--nat-traversal", non_empty(&self.nat_traversal))?,
                forward_node_ip: boolean("--forward-node-ip", non_empty(&self.forward_node_ip))?,
                port,
                mac_prefix: mac_prefix(&self.customized_mac_prefix)?,
                tunnel_mtu: tunnel_mtu.transpose()?,
            },
            node_ip,
            bind_ip,
            preshared_key: self.vpn_connection_psk.and_then(|key| key.0),
            keepalive: self.keepalive()?,
            stun_servers: stun_servers.collect::<Result<_, _>>()?,
            state_dir: self.state_dir.clone(),
            metrics_address: metrics_address(non_empty(&self.metric_bind_addr))?,
            health_address: address("--health-probe-addr", non_empty(&self.health_probe_addr), health)?,
        })
    }

    fn keepalive(&self) -> anyhow::Result<Keepalive> {
        let or_default = |seconds: u16, default| if seconds == 0 { default } else { u64::from(seconds) };
        let interval = or_default(self.keep_alive_interval, 5);
        let timeout = or_default(self.keep_alive_timeout, 3 * interval);
        if timeout <= interval {
            bail!("--keep-alive-timeout {timeout} must be greater than --keep-alive-interval {interval}");
        }
        Ok(Keepalive {
            interval: Duration::from_secs(interval),
            timeout: Duration::from_secs(timeout),
        })
    }
}

pub(crate) fn non_empty(value: &Option<String>) -> Option<&str> {
    value.as_deref().map(str::trim).filter(|value| !value.is_empty())
}

pub(crate) fn boolean(flag: &str, text: Option<&str>) -> anyhow::Result<bool> {
    match text.unwrap_or("false").to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        other => bail!("{flag} {other:?} is neither true nor false"),
    }
}

pub(crate) fn metrics_address(text: Option<&str>) -> anyhow::Result<SocketAddr> {
    address(
        "--metric-bind-addr",
        text,
        (Ipv4Addr::LOCALHOST, METRICS_PORT).into(),
    )
}

/// `PORT`, `:PORT` or `IP:PORT`.
pub(crate) fn address(flag: &str, text: Option<&str>, default: SocketAddr) -> anyhow::Result<SocketAddr> {
    let Some(text) = text else {
        return Ok(default);
    };
    let with_ip = |ip: IpAddr| {
        text.strip_prefix(':')
            .unwrap_or(text)
            .parse()
            .map(|port| SocketAddr::new(ip, port))
    };
    let address = text.parse().or_else(|_| with_ip(default.ip()));
    address.map_err(|_| anyhow!("{flag} {text:?} is not [IP:]PORT"))
}

fn stun_server(text: &str) -> anyhow::Result<String> {
    let server = text.strip_prefix("stun:").unwrap_or(text);
    let (host, port) = server.split_once(':').unwrap_or((server, "3478"));
    if host.is_empty() || !port.parse::<u16>().is_ok_and(|port| port != 0) {
        bail!("--stun-servers: {text:?} is not HOST[:PORT]");
    }
    Ok(format!("{host}:{port}"))
}

/// Raven also accepts more than two bytes. Here the node's address fills the other four.
fn mac_prefix(text: &str) -> anyhow::Result<[u8; 2]> {
    let bytes: Option<Vec<u8>> = text
        .split(':')
        .map(|part| u8::from_str_radix(part, 16).ok())
        .collect();
    let prefix = bytes.and_then(|bytes| bytes.first_chunk::<2>().copied());
    let prefix = prefix.filter(|[first, _]| first & 1 == 0);
    prefix.with_context(|| {
        format!("--customized-mac-prefix {text:?} is not the start of a unicast MAC address, such as aa:0f")
    })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, FromArgMatches as _, Parser};

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        raven: RavenArgs,
    }

    fn config(flags: &str) -> Result<Config, String> {
        let args = format!("tombolo raven {flags}")
            .split_whitespace()
            .map(Into::into)
            .collect();
        let (args, _) = crate::compat::filter_args(args);
        let command = Cli::command().mut_args(|argument| argument.env(None));
        let matches = command
            .try_get_matches_from(&args[1..])
            .map_err(|error| error.to_string())?;
        Cli::from_arg_matches(&matches)
            .unwrap()
            .raven
            .agent
            .config()
            .map_err(|error| error.to_string())
    }

    const NODE: &str = "--node-name=n1 --node-ip=192.168.1.10";

    #[test]
    fn errors_name_the_flag_and_value() {
        assert!(config("--node-ip=10.0.0.1").unwrap_err().contains("--node-name"));
        assert!(
            config("--node-name=n1 --node-ip=")
                .unwrap_err()
                .contains("--node-ip")
        );
        assert!(
            config("--node-name=n1 --node-ip=fd00::1")
                .unwrap_err()
                .contains("\"fd00::1\"")
        );
        for (flag, expected) in [
            ("--vpn-driver=x", "--vpn-driver \"x\""),
            ("--vpn-driver=libreswan", "set vpn-driver to wireguard"),
            ("--route-driver=ipip", "--route-driver \"ipip\""),
            ("--customized-mac-prefix=aa:0g", "\"aa:0g\""),
            ("--customized-mac-prefix=aa", "\"aa\""),
            ("--customized-mac-prefix=01:00", "unicast"),
            ("--tunnel-mtu=100", "\"100\" is not a number from 576 to 9000"),
            ("--nat-traversal=yes", "--nat-traversal \"yes\""),
            ("--stun-servers=a,b:c", "\"b:c\""),
            ("--metric-bind-addr=x", "--metric-bind-addr \"x\""),
            (
                "--keep-alive-interval=9 --keep-alive-timeout=9",
                "must be greater",
            ),
        ] {
            let error = config(&format!("{NODE} {flag}")).unwrap_err();
            assert!(error.contains(expected), "{flag}: {error}");
        }
    }

    #[test]
    fn accepts_the_command_line_of_ravens_chart() {
        let flags = "--v=2 --vpn-driver=wireguard --forward-node-ip=true --nat-traversal --metric-bind-addr=:10265 \
            --health-probe-addr=:10275 --vpn-bind-port=:4500 --keep-alive-interval=15 --keep-alive-timeout=30 \
            --sync-raven-rules=true --sync-raven-rules-period=30m --customized-mac-prefix=AA:0F:12:34 \
            --stun-servers=stun:a.example,b.example:19302, --tunnel-mtu=";
        let config = config(&format!("{NODE} {flags}")).unwrap();
        assert!(config.settings.nat_traversal && config.settings.forward_node_ip);
        assert_eq!(config.settings.mac_prefix, [0xaa, 0x0f]);
        assert_eq!(config.stun_servers, ["a.example:3478", "b.example:19302"]);
        assert_eq!(config.metrics_address.to_string(), "127.0.0.1:10265");
        assert_eq!(config.health_address.to_string(), "192.168.1.10:10275");
        assert_eq!(config.keepalive.timeout.as_secs(), 30);
        assert!(
            config.preshared_key.is_none(),
            "there is no default pre-shared key"
        );
    }

    #[test]
    fn a_bad_vpn_port_falls_back_to_4500() {
        for (text, port) in [
            ("4501", 4501),
            (":4501", 4501),
            ("10.0.0.1:4501", 4501),
            ("abc", 4500),
            ("0", 4500),
        ] {
            assert_eq!(
                config(&format!("{NODE} --vpn-bind-port={text}"))
                    .unwrap()
                    .settings
                    .port,
                port,
                "{text}"
            );
        }
    }
}
