//! Flags that several roles share, and their parsing.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, ValueEnum};
use clock::Env;
use k8s_client::{Client, ElectorConfig};
use runtime::LogFormat;

/// Logging flags of every command.
#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// The log filter, such as `info` or `warn,tunnel=debug` [default: warnings, and clusters that join].
    #[arg(long, global = true, env = "TOMBOLO_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Log in JSON.
    #[arg(long, global = true, env = "TOMBOLO_LOG_JSON")]
    pub log_json: bool,
}

impl GlobalArgs {
    /// Returns the log filter and format. These flags override those of a role.
    pub fn logging(&self, role: Option<&LogArgs>) -> (&str, LogFormat) {
        let by_level = match role.and_then(|role| role.v) {
            // Both hub and agent log that a cluster has joined. `up` is not a role, and the hub's line covers its
            // simulated agents. The console logs sign-ins and actions.
            None if role.is_some() => "warn,joined=info",
            None => "warn,joined::hub=info,console=info",
            Some(0..=3) => "info",
            // The network libraries log every frame. A target is a prefix, so `hyper` covers `hyper_util`.
            Some(4..) => "debug,h2=info,hyper=info,rustls=info,tower=info",
        };
        let json = self.log_json || role.is_some_and(|role| role.logging_format == LoggingFormat::Json);
        let format = if json { LogFormat::Json } else { LogFormat::Text };
        (self.log.as_deref().unwrap_or(by_level), format)
    }
}

/// The cluster that a role connects to.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// The cluster's kubeconfig [default: the files of $KUBECONFIG merged, else the pod's service account].
    #[arg(long, value_name = "FILE", env = "TOMBOLO_KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    #[arg(long, env = "KUBECONFIG", hide = true)]
    environment: Option<String>,
}

impl ClusterArgs {
    /// Returns the kubeconfig files. An empty list means the pod's service account.
    pub fn files(&self) -> Vec<PathBuf> {
        if let Some(file) = &self.kubeconfig {
            return vec![file.clone()];
        }
        let listed = std::env::split_paths(self.environment.as_deref().unwrap_or_default());
        listed.filter(|file| !file.as_os_str().is_empty()).collect()
    }
}

/// A role's logging flags, named as in Clusternet's daemons.
#[derive(Debug, Args)]
pub struct LogArgs {
    /// The log level, unless --log is set: info up to 3, debug from 4.
    #[arg(short, long, value_name = "LEVEL", overrides_with = "v")]
    pub v: Option<u8>,
    /// The log format; `json` is the same as --log-json.
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub logging_format: LoggingFormat,
}

/// A log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LoggingFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Leader election flags.
#[derive(Debug, Args)]
pub struct LeaseArgs {
    /// The namespace of the leader election Lease.
    #[arg(long, value_name = "NAME", default_value = fleet_api::names::SYSTEM_NAMESPACE)]
    pub leader_elect_resource_namespace: String,
    /// The name of the leader election Lease [default: clusternet-agent, clusternet-scheduler,
    /// clusternet-controller-manager].
    #[arg(long, value_name = "NAME")]
    pub leader_elect_resource_name: Option<String>,
    /// How long other replicas wait before they take over a Lease that is not renewed.
    #[arg(long, value_name = "DURATION", default_value = "15s")]
    pub leader_elect_lease_duration: String,
    /// How long the leader tries to renew its Lease before it stops leading.
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub leader_elect_renew_deadline: String,
    /// The interval between attempts to acquire or renew the Lease.
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    pub leader_elect_retry_period: String,
}

/// Flags for a role's health and metrics endpoints.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The HTTPS port of /healthz, /livez, /readyz and /metrics; 0 disables it [default: 10650 for the agent, 10659 for
    /// the scheduler, 10660 for the controllers].
    #[arg(long, env = "TOMBOLO_SECURE_PORT")]
    pub secure_port: Option<u16>,
    /// The address for --secure-port.
    #[arg(long, default_value = "0.0.0.0", env = "TOMBOLO_BIND_ADDRESS")]
    pub bind_address: IpAddr,
    #[command(flatten)]
    pub tls: crate::tls::TlsArgs,
}

pub async fn client(cluster: &ClusterArgs) -> anyhow::Result<Client> {
    let files = cluster.files();
    if files.is_empty() {
        return Client::in_cluster()
            .context("no --kubeconfig or KUBECONFIG is set, and there is no in-cluster service account");
    }
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    Client::from_kubeconfig_files(files)
        .await
        .context(names.join(":"))
}

/// Returns the leader election identity as client-go forms it: the host name and a random suffix. In a pod the
/// suffix is its UID, so that a restarted container need not wait for its own Lease to expire.
pub fn identity(env: &Env) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let suffix = std::env::var("TOMBOLO_POD_UID").ok().filter(|it| !it.is_empty());
    format!(
        "{}_{}",
        host.trim(),
        suffix.unwrap_or_else(|| env.uuid().to_string())
    )
}

/// Builds and validates the leader election configuration. `name` is the default Lease name.
pub fn lease(args: &LeaseArgs, name: &str, identity: String) -> anyhow::Result<ElectorConfig> {
    let name = args.leader_elect_resource_name.as_deref().unwrap_or(name);
    let mut config = ElectorConfig::new(&args.leader_elect_resource_namespace, name, identity);
    config.lease_duration = duration("--leader-elect-lease-duration", &args.leader_elect_lease_duration)?;
    config.renew_deadline = duration("--leader-elect-renew-deadline", &args.leader_elect_renew_deadline)?;
    config.retry_period = duration("--leader-elect-retry-period", &args.leader_elect_retry_period)?;
    if !(config.retry_period < config.renew_deadline && config.renew_deadline < config.lease_duration) {
        bail!("--leader-elect-*: retry period < renew deadline < lease duration must hold");
    }
    Ok(config)
}

/// A listen address, or `None` if disabled.
#[derive(Debug, Clone, Copy)]
pub struct Address(pub Option<SocketAddr>);

/// Parses an address as Go does: an empty host means all interfaces.
pub fn address(text: &str) -> Result<Address, String> {
    if ["", "0"].contains(&text) {
        return Ok(Address(None));
    }
    let found = match text.strip_prefix(':') {
        Some(port) => port
            .parse::<u16>()
            .ok()
            .map(|port| (Ipv4Addr::UNSPECIFIED, port).into()),
        None => text
            .to_socket_addrs()
            .ok()
            .and_then(|mut addresses| addresses.next()),
    };
    found
        .map(Some)
        .map(Address)
        .ok_or_else(|| "expected :PORT, HOST:PORT or 0".to_owned())
}

/// Parses a non-negative Go duration, such as `90s`, `1m30s` or `1.5h`.
pub fn duration(flag: &str, text: &str) -> anyhow::Result<Duration> {
    machinery::duration::parse(text)
        .and_then(|parsed| Duration::try_from(parsed).ok())
        .ok_or_else(|| anyhow!("{flag} {text:?} is not a duration such as 90s, 3m or 1m30s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_overrides_the_kubeconfig_variable() {
        for (flag, variable, expected) in [
            (None, None, &[][..]),
            (None, Some(""), &[]),
            (None, Some("a::b"), &["a", "b"]),
            (Some("c"), Some("a"), &["c"]),
        ] {
            let cluster = ClusterArgs {
                kubeconfig: flag.map(PathBuf::from),
                environment: variable.map(str::to_owned),
            };
            assert_eq!(
                cluster.files(),
                expected.iter().map(PathBuf::from).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn parses_durations() {
        for (text, seconds) in [
            ("90s", 90.0),
            ("3m", 180.0),
            ("1m30s", 90.0),
            ("500ms", 0.5),
            ("1h", 3_600.0),
            ("1.5h", 5_400.0),
            ("0", 0.0),
        ] {
            assert_eq!(
                duration("--x", text).expect(text).as_secs_f64(),
                seconds,
                "{text}"
            );
        }
        for invalid in ["", "5", "s", "-1s", "1.5", "1d"] {
            assert!(duration("--x", invalid).is_err(), "{invalid}");
        }
    }
}
