//! The `edge` command, whose flags are those of YurtHub.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ::edge::Config;
use ::edge::config::{
    Balance, Bootstrap, Dummy, Mode, Probing, TokenBootstrap, pool_scope_resource, server_url,
};
use anyhow::{Context as _, anyhow, bail};
use clap::{ArgAction, Args, Subcommand, ValueEnum};
use clock::Env;
use kube_http::pki::Secret;
use runtime::CancellationToken;

use crate::flags::{LogArgs, duration};
use crate::process::Failure;
use crate::{edge_status, edge_upgrade};

/// Runs the proxy of an edge node.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct EdgeArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// The name of this node.
    #[arg(long, value_name = "NAME", required = true)]
    node_name: Option<String>,
    /// The name of the node's NodePool. The Node's label apps.openyurt.io/nodepool takes precedence.
    #[arg(long, value_name = "NAME", required = true)]
    nodepool_name: Option<String>,
    /// The only IP address at which the node serves its pool [default: all, with a certificate for the Node's
    /// InternalIPs].
    #[arg(long, value_name = "IP")]
    node_ip: Option<String>,
    /// `edge` caches responses on disk and serves them offline; `cloud` is for nodes next to the control plane.
    #[arg(long, value_name = "MODE", default_value = "edge")]
    working_mode: WorkingMode,
    /// The namespace of the ConfigMaps yurt-hub-cfg and leader-hub-POOL.
    #[arg(long, value_name = "NAME", default_value = "kube-system")]
    namespace: String,
    /// The directory for certificates and keys.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/yurthub")]
    root_dir: PathBuf,
    /// The directory of the object cache.
    #[arg(long, value_name = "DIR", default_value = "/etc/kubernetes/cache/")]
    disk_cache_path: PathBuf,
    /// The kubelet's static pod manifests, for OTA upgrades.
    #[arg(long, value_name = "DIR", default_value = "/etc/kubernetes/manifests")]
    static_pod_path: PathBuf,
    /// Minutes between two garbage collections of the cache; 0 means 60.
    #[arg(long, value_name = "MINUTES", default_value_t = 120)]
    gc_frequency: u32,
    /// A watch without a timeout ends after between one and two times this duration.
    #[arg(long, value_name = "DURATION", default_value = "30m")]
    min_request_timeout: String,
    /// Additional resources to read through the pool leader, as GROUP/VERSION/RESOURCE separated by commas. Services
    /// and EndpointSlices always are.
    #[arg(long, value_name = "RESOURCE", value_delimiter = ',', value_parser = pool_scope_resource)]
    pool_scope_resources: Vec<(String, String, String)>,
    /// Leases that their holder on this node may renew offline, as NAMESPACE/NAME separated by commas. A candidate
    /// on another node can then lead at the same time.
    #[arg(long, value_name = "LEASE", value_delimiter = ',')]
    offline_leases: Vec<String>,
    /// Logging flags.
    #[command(flatten)]
    pub log: LogArgs,
    #[command(flatten, next_help_heading = "API servers")]
    servers: ServerArgs,
    #[command(flatten, next_help_heading = "Credential")]
    credential: CredentialArgs,
    #[command(flatten, next_help_heading = "Listeners")]
    listeners: ListenerArgs,
    #[command(flatten, next_help_heading = "Filters")]
    filters: FilterArgs,
    #[command(flatten)]
    tls: crate::tls::TlsArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show whether the proxy on this machine is online, its streams, its queued writes and the pool leader.
    Status(edge_status::EdgeStatusArgs),
    /// Check whether this node would survive a reboot offline now. Exits with 1 on a problem, and if something cannot
    /// be checked.
    Check(edge_status::EdgeStatusArgs),
    /// Make the proxy on this machine read its whole mirror from the cloud again.
    Resync(crate::edge_resync::EdgeResyncArgs),
    /// Upgrade the proxies of a cluster's edge nodes, pool by pool. A node whose new proxy fails rolls back by itself.
    Upgrade(edge_upgrade::EdgeUpgradeArgs),
    /// The first step of an upgrade Job: copy this program to a file.
    #[command(hide = true)]
    CopyProgram { destination: PathBuf },
    /// The second step: make the program of this container's image the host's proxy.
    #[command(hide = true)]
    ReplaceProgram(node_convert::HostArgs),
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum WorkingMode {
    Edge,
    Cloud,
    #[value(hide = true)]
    Local,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum LbMode {
    Rr,
    Priority,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum BootstrapMode {
    Token,
    Kubeletcertificate,
}

#[derive(Debug, Args)]
struct ServerArgs {
    /// The API servers, as `https://HOST:PORT` separated by commas [default: the server of --kubeconfig].
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = server_url)]
    server_addr: Vec<String>,
    /// How a healthy server is chosen: round robin, or by priority.
    #[arg(long, value_name = "MODE", default_value = "rr")]
    lb_mode: LbMode,
    /// The interval of health probes, and of renewals of the node's Lease.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    heartbeat_interval_seconds: u32,
    /// The timeout of a health probe.
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    heartbeat_timeout_seconds: u32,
    /// Consecutive failed probes after which a server is unhealthy.
    #[arg(long, value_name = "N", default_value_t = 3)]
    heartbeat_failed_retry: u32,
    /// Consecutive successful probes after which it is healthy again.
    #[arg(long, value_name = "N", default_value_t = 2)]
    heartbeat_healthy_threshold: u32,
    /// How long the node's Lease is renewed after the kubelet last wrote it.
    #[arg(long, value_name = "DURATION", default_value = "40s")]
    kubelet_health_grace_period: String,
}

#[derive(Debug, Args)]
struct CredentialArgs {
    /// A kubeconfig with the node's credential, in place of --bootstrap-mode. It is read again when it changes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["bootstrap_mode", "bootstrap_file", "join_token"])]
    kubeconfig: Option<PathBuf>,
    /// `token` requests a certificate with a bootstrap token and rotates it; `kubeletcertificate` uses the kubelet's.
    #[arg(long, value_name = "MODE", default_value = "token")]
    bootstrap_mode: BootstrapMode,
    /// A kubeconfig with a bootstrap token.
    #[arg(long, value_name = "FILE")]
    bootstrap_file: Option<String>,
    /// A bootstrap token, instead of --bootstrap-file.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "TOMBOLO_JOIN_TOKEN",
        hide_env_values = true
    )]
    join_token: Option<String>,
    /// The hash of the cluster CA's public key, sha256:HEX, as for `kubeadm join`; several are separated by commas.
    #[arg(long, value_name = "HASH", value_delimiter = ',')]
    discovery_token_ca_cert_hash: Vec<String>,
    /// Trust the CA without verifying its hash. Anyone who knows the token can then impersonate the cluster.
    #[arg(long, value_name = "BOOL", default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    discovery_token_unsafe_skip_ca_verification: bool,
    /// Additional organizations of the client certificate, separated by commas; openyurt:tenant:NAMESPACE names a
    /// tenant.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    hub_cert_organizations: Vec<String>,
    /// The CA that signs the nodes' client certificates, where that is not the cluster CA, as in k3s.
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    /// The cluster CA, with kubeletcertificate.
    #[arg(long, value_name = "FILE", default_value = "/etc/kubernetes/pki/ca.crt")]
    kubelet_ca_file: PathBuf,
    /// The kubelet's certificate and key, with kubeletcertificate.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/var/lib/kubelet/pki/kubelet-client-current.pem"
    )]
    kubelet_certificate_file: PathBuf,
}

#[derive(Debug, Args)]
struct ListenerArgs {
    /// The address of the health, metrics, status and upgrade endpoints.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind_address: IpAddr,
    /// The port of the health, metrics, status and upgrade endpoints.
    #[arg(long, value_name = "PORT", default_value_t = 10_267)]
    serve_port: u16,
    /// The address of the proxy without TLS. Only callers on loopback get the node's identity.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind_proxy_address: IpAddr,
    /// The port of the proxy without TLS, also on the dummy interface.
    #[arg(long, value_name = "PORT", default_value_t = 10_261)]
    proxy_port: u16,
    /// The port of the proxy with TLS, on the dummy interface or else on --bind-proxy-address.
    #[arg(long, value_name = "PORT", default_value_t = 10_268)]
    proxy_secure_port: u16,
    /// The port at which pool leaders serve their followers.
    #[arg(long, value_name = "PORT", default_value_t = 10_269)]
    multiplexer_port: u16,
    /// Serve pods at a fixed address on a dummy interface. Needs CAP_NET_ADMIN.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_dummy_if: bool,
    /// The address of the dummy interface [default: 169.254.2.1, and fd00::2:1 in an IPv6 cluster].
    #[arg(long, value_name = "IP")]
    dummy_if_ip: Option<String>,
    /// The name of the dummy interface. An existing interface is used, whatever its type.
    #[arg(long, value_name = "NAME", default_value = "hub-dummy0")]
    dummy_if_name: String,
}

#[derive(Debug, Args)]
struct FilterArgs {
    /// Enable the filters that rewrite responses for the node's components.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_resource_filter: bool,
    /// Filters to disable, separated by commas; * for all.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    disabled_resource_filters: Vec<String>,
    /// Service topology reads the pool's nodes from its NodePool.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_node_pool: bool,
    /// Service topology reads the pool's nodes from NodeBuckets.
    #[arg(long, value_name = "BOOL", default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_pool_service_topology: bool,
}

/// Runs the proxy until `shutdown`, or a subcommand.
pub async fn run(args: EdgeArgs, shutdown: CancellationToken) -> Result<(), Failure> {
    if let Some(action) = &args.action {
        let done = shutdown.run_until_cancelled(Box::pin(run_action(action))).await;
        return Ok(done.context("interrupted")??);
    }
    let config = config(args).map_err(Failure::Usage)?;
    let tls = config.tls.clone();
    let running = crate::tls::report_during(&tls, None, ::edge::run(config, Env::system(), shutdown));
    Ok(running.await.map_err(anyhow::Error::from)?)
}

async fn run_action(action: &Action) -> anyhow::Result<()> {
    match action {
        Action::Status(args) => edge_status::print(args).await,
        Action::Check(args) => edge_status::check(args).await,
        Action::Resync(args) => crate::edge_resync::run(args).await,
        Action::Upgrade(args) => edge_upgrade::run(args).await,
        Action::CopyProgram { destination } => edge_upgrade::copy_program(destination),
        Action::ReplaceProgram(args) => edge_upgrade::replace_program(args).await,
    }
}

fn config(args: EdgeArgs) -> anyhow::Result<Config> {
    let EdgeArgs {
        servers,
        credential,
        listeners,
        filters,
        ..
    } = args;
    let mut defaults = Config::for_node(
        &args.node_name.unwrap_or_default(),
        &args.nodepool_name.unwrap_or_default(),
    );
    for resource in args.pool_scope_resources {
        if !defaults.pool_scope.contains(&resource) {
            defaults.pool_scope.push(resource);
        }
    }
    let seconds = |count: u32| Duration::from_secs(count.into());
    let dummy_ip = address("--dummy-if-ip", listeners.dummy_if_ip)?;
    let config = Config {
        node_ip: address("--node-ip", args.node_ip)?,
        namespace: args.namespace,
        mode: match args.working_mode {
            WorkingMode::Edge => Mode::Edge,
            WorkingMode::Cloud => Mode::Cloud,
            WorkingMode::Local => bail!(
                "--working-mode local is not supported: put a load balancer in front of the tenant's API servers, \
                 or name them all in --server-addr with --working-mode cloud"
            ),
        },
        servers: servers.server_addr,
        balance: match servers.lb_mode {
            LbMode::Rr => Balance::RoundRobin,
            LbMode::Priority => Balance::Priority,
        },
        probing: Probing {
            interval: seconds(servers.heartbeat_interval_seconds),
            timeout: seconds(servers.heartbeat_timeout_seconds),
            attempts: servers.heartbeat_failed_retry,
            healthy_threshold: servers.heartbeat_healthy_threshold,
            kubelet_grace: duration(
                "--kubelet-health-grace-period",
                &servers.kubelet_health_grace_period,
            )?,
        },
        organizations: non_empty(&credential.hub_cert_organizations).collect(),
        client_ca_pem: credential.client_ca_file.as_deref().map(client_ca).transpose()?,
        offline_leases: non_empty(&args.offline_leases).collect(),
        bootstrap: bootstrap(credential),
        root_dir: args.root_dir,
        cache_dir: args.disk_cache_path,
        static_pod_dir: args.static_pod_path,
        admin_address: (listeners.bind_address, listeners.serve_port).into(),
        proxy_address: (listeners.bind_proxy_address, listeners.proxy_port).into(),
        secure_port: listeners.proxy_secure_port,
        multiplexer_port: listeners.multiplexer_port,
        dummy: listeners.enable_dummy_if.then(|| Dummy {
            name: listeners.dummy_if_name,
            ips: dummy_ip.map_or_else(|| Dummy::default_ips(listeners.bind_address), |ip| vec![ip]),
        }),
        min_request_timeout: duration("--min-request-timeout", &args.min_request_timeout)?,
        gc_period: 60
            * seconds(if args.gc_frequency == 0 {
                60
            } else {
                args.gc_frequency
            }),
        disabled_filters: match filters.enable_resource_filter {
            true => non_empty(&filters.disabled_resource_filters).collect(),
            false => vec!["*".to_owned()],
        },
        tls: args.tls.options(),
        node_pool_topology: filters.enable_node_pool,
        node_bucket_topology: filters.enable_pool_service_topology,
        ..defaults
    };
    config.check().map_err(|problems| anyhow!(problems.join("; ")))?;
    Ok(config)
}

fn client_ca(path: &std::path::Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("--client-ca-file {}", path.display()))
}

fn bootstrap(args: CredentialArgs) -> Bootstrap {
    match (args.kubeconfig, args.bootstrap_mode) {
        (Some(path), _) => Bootstrap::Kubeconfig(path),
        (None, BootstrapMode::Kubeletcertificate) => Bootstrap::KubeletCertificate {
            ca_file: args.kubelet_ca_file,
            certificate_file: args.kubelet_certificate_file,
        },
        (None, BootstrapMode::Token) => Bootstrap::Token(TokenBootstrap {
            file: non_empty(&args.bootstrap_file).next().map(PathBuf::from),
            join_token: non_empty(&args.join_token).next().map(Secret::new),
            ca_hashes: non_empty(&args.discovery_token_ca_cert_hash).collect(),
            skip_ca_verification: args.discovery_token_unsafe_skip_ca_verification,
        }),
    }
}

/// Skips empty values, which templates of systemd units and static pods leave behind as `--flag=`.
fn non_empty<'a>(values: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = String> {
    let trimmed = values.into_iter().map(|value| value.trim().to_owned());
    trimmed.filter(|value| !value.is_empty())
}

fn address(flag: &str, text: Option<String>) -> anyhow::Result<Option<IpAddr>> {
    let parse = |text: String| {
        text.parse()
            .map_err(|_| anyhow!("{flag} {text:?} is not an IP address"))
    };
    non_empty(&text).next().map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        edge: EdgeArgs,
    }

    const NODE: &str = "--node-name foo --nodepool-name a";
    const BASE: &str =
        "--node-name foo --nodepool-name a --server-addr api:6443 --bootstrap-mode kubeletcertificate";

    fn parse(line: &str) -> Result<Config, String> {
        let args = format!("yurthub {line}")
            .split_whitespace()
            .map(Into::into)
            .collect();
        let (args, _) = crate::compat::filter_args(args);
        let cli = Cli::try_parse_from(&args[1..]).map_err(|error| error.to_string())?;
        config(cli.edge).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn errors_name_the_invalid_flag() {
        let token = format!("{NODE} --server-addr api --join-token abcdef.0123456789abcdef");
        let hash = format!("--discovery-token-ca-cert-hash sha256:{}", "0f".repeat(32));
        for (base, more, expected) in [
            ("", "", "--node-name"),
            ("--node-name foo", "--kubeconfig k", "--nodepool-name"),
            (
                "--node-name ../foo --nodepool-name a",
                "--kubeconfig k",
                "--node-name",
            ),
            (NODE, "--kubeconfig k", ""),
            (NODE, "--bootstrap-mode kubeletcertificate", "--server-addr"),
            (NODE, "--server-addr api", "--bootstrap-file"),
            (NODE, "--server-addr api --bootstrap-file f", ""),
            (NODE, "--kubeconfig k --server-addr http://api", "--server-addr"),
            (
                NODE,
                "--server-addr api --bootstrap-file f --join-token short",
                "--join-token",
            ),
            (&token, "--working-mode cloud", "--discovery-token-ca-cert-hash"),
            (
                &token,
                "--discovery-token-ca-cert-hash md5:00",
                "--discovery-token-ca-cert-hash",
            ),
            (&token, "--discovery-token-unsafe-skip-ca-verification", ""),
            (&token, &hash, ""),
            (BASE, "--working-mode cloud", ""),
            (
                BASE,
                "--working-mode local --host-control-plane-address a:1",
                "local is not supported",
            ),
            (BASE, "--lb-mode round-robin", "--lb-mode"),
            (BASE, "--dummy-if-ip 169.250.0.0", "--dummy-if-ip"),
            (BASE, "--dummy-if-ip 169.254.31.1", "--dummy-if-ip"),
            (BASE, "--dummy-if-ip 169.254.1.1", "--dummy-if-ip"),
            (BASE, "--dummy-if-ip invalid", "--dummy-if-ip"),
            (BASE, "--dummy-if-ip fd00::2:1", ""),
            (BASE, "--dummy-if-name 0123456789abcdef", "--dummy-if-name"),
            (BASE, "--pool-scope-resources group1/v1", "--pool-scope-resources"),
            (BASE, "--pool-scope-resources=", "--pool-scope-resources"),
            (
                BASE,
                "--disabled-resource-filters nonsense",
                "--disabled-resource-filters",
            ),
            (
                BASE,
                "--heartbeat-interval-seconds 0",
                "--heartbeat-interval-seconds",
            ),
            (
                BASE,
                "--node-ip= --dummy-if-ip= --hub-cert-organizations= --join-token= --bootstrap-file=",
                "",
            ),
            (
                BASE,
                "--v=2 --profiling=false --max-requests-in-flight 9 --enable-iptables --add_dir_header",
                "",
            ),
        ] {
            let problem = parse(&format!("{base} {more}")).err().unwrap_or_default();
            assert!(
                problem.contains(expected) && problem.is_empty() == expected.is_empty(),
                "{base} {more}: {problem}"
            );
        }
    }

    #[test]
    fn flag_defaults_match_config_defaults() {
        let mut parsed = parse(BASE).unwrap();
        assert_eq!(std::mem::take(&mut parsed.servers), ["https://api:6443"]);
        let defaults = Config::for_node("foo", "a");
        assert_eq!(parsed.cache_dir, defaults.cache_dir);
        (parsed.bootstrap, parsed.cache_dir) = (defaults.bootstrap.clone(), defaults.cache_dir.clone());
        assert_eq!(format!("{parsed:#?}"), format!("{defaults:#?}"));
    }

    #[test]
    fn the_unit_and_the_static_pod_have_valid_command_lines() {
        let unit = include_str!("../../../../deploy/edge/tombolo-edge.service");
        let (_, flags) = unit.split_once("tombolo-node edge").unwrap();
        let (flags, _) = flags.split_once("$EXTRA_ARGS").unwrap();
        let flags = flags.replace('\\', "").replace("${NODE_NAME}", "n");
        parse(&flags.replace("${NODEPOOL_NAME}", "p")).unwrap();

        let pod = codec::yaml::parse_one(include_str!("../../../../deploy/edge/static-pod.yaml")).unwrap();
        let command = pod["spec"]["containers"][0]["command"].as_array().unwrap();
        let flags: Vec<&str> = command[2..].iter().map(|word| word.as_str().unwrap()).collect();
        parse(&flags.join(" ").replace("$(NODE_NAME)", "n")).unwrap();
    }

    #[test]
    fn pool_scope_resources_add_to_the_defaults() {
        let config = parse(&format!(
            "{BASE} --pool-scope-resources g/v2/r,/v1/services,/v1/nodes"
        ))
        .unwrap();
        let names = config
            .pool_scope
            .iter()
            .map(|(group, version, name)| format!("{group}/{version}/{name}"));
        let expected = [
            "/v1/services",
            "discovery.k8s.io/v1/endpointslices",
            "g/v2/r",
            "/v1/nodes",
        ];
        assert_eq!(names.collect::<Vec<_>>(), expected);
        assert_eq!(pool_scope_resource(" g/v2/r").unwrap().0, "g");
    }
}
