//! The `iot` command, whose flags are those of YurtIoTDock.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::{ArgAction, Args, ValueEnum};
use clock::Env;
use edge_api::builtin::NAMESPACES;
use edge_api::device::DOCK_ACCOUNT;
use iot::edgex::EdgeX;
use iot::{Bus, Config, Dock, Scope};
use k8s_client::controller::Manager;
use k8s_client::{Client, Connection, ElectorConfig, Trust};
use machinery::names;
use runtime::CancellationToken;
use tokio::task::JoinSet;

use crate::flags::{self, Address, ClusterArgs, LogArgs, address, duration};
use crate::process::Failure;

const POD_NAME_FILE: &str = "/etc/hostname";
const POD_NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
/// The releases of EdgeX before API v3.
const OLD_VERSIONS: [&str; 5] = ["hanoi", "ireland", "jakarta", "kamakura", "levski"];
/// How long the check of the namespace may delay the start.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(5);

/// The flags of `iot`.
#[derive(Debug, Args)]
pub struct IotArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Logging flags.
    #[command(flatten)]
    pub log: LogArgs,
    /// The pool whose objects are synchronized [default: the pool of this pod's node].
    #[arg(long, value_name = "NAME")]
    nodepool: Option<String>,
    /// The namespace of the objects.
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// EdgeX's core-metadata: HOST:PORT, or an http or https URL with an optional path.
    #[arg(long, value_name = "ADDRESS", default_value = "edgex-core-metadata:59881")]
    core_metadata_address: String,
    /// EdgeX's core-command, likewise.
    #[arg(long, value_name = "ADDRESS", default_value = "edgex-core-command:59882")]
    core_command_address: String,
    /// The CA certificates (PEM) of EdgeX and its message bus [default: the system's, for EdgeX only].
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// A file with the bearer token for EdgeX. It is read again every period.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How long a request to EdgeX may take.
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    request_timeout: String,
    /// Seconds between two lists of EdgeX, and between two readings of a device.
    #[arg(long, value_name = "SECONDS", default_value = "5")]
    edge_sync_period: NonZeroU32,
    /// Which properties are read into the status of a Device.
    #[arg(long, value_name = "WHICH", default_value = "all")]
    read_properties: Properties,
    /// How many devices are read per second at most.
    #[arg(long, value_name = "N", default_value = "50")]
    read_rate: NonZeroU32,
    /// The MQTT broker with EdgeX's system events: tcp://HOST:PORT or ssl://HOST:PORT.
    #[arg(long, value_name = "URL")]
    message_bus_address: Option<String>,
    /// EdgeX's base topic.
    #[arg(long, value_name = "TOPIC", default_value = "edgex")]
    message_bus_topic: String,
    /// A file with USER:PASSWORD for the broker.
    #[arg(long, value_name = "FILE", requires = "message_bus_address")]
    message_bus_credentials_file: Option<PathBuf>,
    /// Where /metrics is served, over HTTP; 0 for nowhere.
    #[arg(long, value_name = "[HOST]:PORT", default_value = ":8080", value_parser = address)]
    metrics_bind_address: Address,
    /// Where /healthz and /readyz are served, over HTTP; 0 for nowhere.
    #[arg(long, value_name = "[HOST]:PORT", default_value = ":8081", value_parser = address)]
    health_probe_bind_address: Address,
    /// Work only while holding the Lease yurt-iot-dock-POOL, so that several replicas can run.
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    leader_elect: bool,
    /// EdgeX's release. It is not needed: EdgeX 3 and 4 have the same API. Older releases are refused.
    #[arg(long = "version", value_name = "NAME")]
    release: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Properties {
    /// All but binary ones.
    All,
    /// Those in spec.deviceProperties.
    Listed,
}

fn read(flag: &str, path: &Path) -> anyhow::Result<String> {
    let context = || format!("{flag} {}", path.display());
    let bytes = std::fs::read(path).with_context(context)?;
    machinery::encoding::decode(&bytes).with_context(context)
}

impl IotArgs {
    fn ca(&self) -> anyhow::Result<Option<Vec<u8>>> {
        self.ca_file
            .as_deref()
            .map(|path| Ok(read("--ca-file", path)?.into_bytes()))
            .transpose()
    }

    fn edgex(&self) -> anyhow::Result<EdgeX> {
        if let Some(old) = self.release.as_deref().filter(|it| OLD_VERSIONS.contains(it)) {
            bail!("--version {old:?}: only EdgeX 3 (minnesota) and later are supported");
        }
        let client = |flag: &str, address: &str| {
            let server = if address.contains("://") {
                address.to_owned()
            } else {
                format!("http://{address}")
            };
            ensure!(
                !address.contains('@'),
                "{flag}: credentials belong in --token-file"
            );
            let connection = Connection {
                server,
                trust: self.ca()?.map_or(Trust::System, Trust::Ca),
                token: String::new(),
            };
            let client = Client::from_token(&connection).with_context(|| format!("{flag} {address:?}"))?;
            Ok(client.with_user_agent(DOCK_ACCOUNT))
        };
        let metadata = client("--core-metadata-address", &self.core_metadata_address)?;
        let command = client("--core-command-address", &self.core_command_address)?;
        let timeout = duration("--request-timeout", &self.request_timeout)?;
        ensure!(!timeout.is_zero(), "--request-timeout must be more than 0");
        EdgeX::new(metadata, command, timeout, self.token_file.clone()).context("--token-file")
    }

    fn bus(&self) -> anyhow::Result<Option<Bus>> {
        let Some(url) = &self.message_bus_address else {
            return Ok(None);
        };
        ensure!(
            !url.contains('@'),
            "--message-bus-address: credentials belong in --message-bus-credentials-file"
        );
        let invalid =
            || anyhow!("--message-bus-address {url:?}: expected tcp://HOST[:PORT] or ssl://HOST[:PORT]");
        let (scheme, rest) = url.split_once("://").unwrap_or(("tcp", url));
        let (default_port, ca) = match scheme {
            "tcp" | "mqtt" => (1883, None),
            "ssl" | "tls" | "mqtts" => (
                8883,
                Some(self.ca()?.context("--message-bus-address: TLS needs --ca-file")?),
            ),
            _ => return Err(invalid()),
        };
        let rest = rest.trim_end_matches('/');
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
            None => (rest, default_port),
        };
        ensure!(!host.is_empty() && !host.contains('/'), invalid());
        let topic = self.message_bus_topic.trim_end_matches('/');
        ensure!(
            !topic.is_empty() && !topic.contains('#'),
            "--message-bus-topic {topic:?}: expected a prefix such as edgex"
        );
        let login = self.message_bus_credentials_file.as_deref().map(|path| {
            let flag = "--message-bus-credentials-file";
            let text = read(flag, path)?;
            let login = text.trim_end_matches(['\r', '\n']).split_once(':');
            let (user, password) =
                login.with_context(|| format!("{flag} {}: expected USER:PASSWORD", path.display()))?;
            anyhow::Ok((user.to_owned(), password.to_owned()))
        });
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Some(Bus {
            host,
            port,
            ca,
            login: login.transpose()?,
            base_topic: topic.to_owned(),
        }))
    }

    /// Builds the configuration. The pool is empty if it must be discovered.
    fn config(&self) -> anyhow::Result<Config> {
        let (pool, namespace) = (self.nodepool.clone().unwrap_or_default(), self.namespace.clone());
        if !pool.is_empty() {
            names::is_dns1123_subdomain(&pool)
                .map_err(|problem| anyhow!("--nodepool {pool:?}: {problem}"))?;
        }
        names::is_dns1123_label(&namespace)
            .map_err(|problem| anyhow!("--namespace {namespace:?}: {problem}"))?;
        Ok(Config {
            pool,
            namespace,
            period: Duration::from_secs(self.edge_sync_period.get().into()),
            properties: match self.read_properties {
                Properties::All => Scope::All,
                Properties::Listed => Scope::Listed,
            },
            devices_per_second: self.read_rate,
            bus: self.bus()?,
        })
    }
}

/// Runs the dock until `shutdown`.
///
/// # Errors
/// Fails for invalid flags, a missing namespace, a pool that cannot be discovered, or a port in use.
pub async fn run(args: IotArgs, shutdown: CancellationToken) -> Result<(), Failure> {
    let mut config = args.config().map_err(Failure::Usage)?;
    let edgex = args.edgex().map_err(Failure::Usage)?;
    let client = flags::client(&args.cluster).await?.with_user_agent(DOCK_ACCOUNT);
    if config.pool.is_empty() {
        let pool = iot::discover_pool(&client, POD_NAME_FILE.as_ref(), POD_NAMESPACE_FILE.as_ref()).await;
        config.pool = pool.context("no --nodepool is given, and the pool cannot be discovered")?;
    }
    // Other failures are ignored: the dock needs no permission to read namespaces, and may start offline.
    if let Ok(Ok(None)) = tokio::time::timeout(
        PREFLIGHT_TIMEOUT,
        client.get_opt(&NAMESPACES, None, &config.namespace),
    )
    .await
    {
        return Err(anyhow!("--namespace {:?}: it does not exist", config.namespace).into());
    }
    let env = Env::system();
    let lease = || {
        ElectorConfig::new(
            &config.namespace,
            format!("yurt-iot-dock-{}", config.pool),
            flags::identity(&env),
        )
    };
    let manager = Manager {
        election: args.leader_elect.then(lease),
        ..Manager::new(client, env, DOCK_ACCOUNT)
    };
    let dock = Dock::new(config, edgex, manager);
    let running = dock.clone().run(shutdown);
    // Dropping the set stops the servers.
    let mut servers = JoinSet::new();
    for (flag, address, has_metrics) in [
        (
            "--health-probe-bind-address",
            args.health_probe_bind_address,
            false,
        ),
        ("--metrics-bind-address", args.metrics_bind_address, true),
    ] {
        if let Some(address) = address.0 {
            let listener = kube_http::listen::bind(address)
                .await
                .with_context(|| format!("{flag}: cannot listen on {address}"))?;
            let dock = dock.clone();
            servers.spawn(kube_http::plain::serve(listener, 0, move |request| {
                if has_metrics {
                    dock.metrics(request)
                } else {
                    dock.probe(request)
                }
            }));
        }
    }
    // Run on a worker thread, together with its connections.
    Ok(tokio::spawn(running).await.context("the dock has failed")?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    enum Cli {
        Iot(IotArgs),
    }

    fn check(line: &str) -> anyhow::Result<Config> {
        let (argv, _) = crate::compat::filter_args(line.split_whitespace().map(Into::into).collect());
        let Cli::Iot(args) = Cli::try_parse_from(argv)?;
        args.edgex()?;
        args.config()
    }

    #[test]
    fn accepts_the_command_line_of_yurt_iot_dock() {
        let config = check(
            "/usr/local/bin/yurt-iot-dock --health-probe-bind-address=:8081 --metrics-bind-address=127.0.0.1:8080 \
             --leader-elect=false --namespace=plant --version=napa --nodepool hz --core-data-address=edgex-core-data:59880 \
             --core-metadata-address=m:59881 --core-command-address=c:59882 --edge-sync-period=7 --v=4 --logtostderr",
        )
        .unwrap();
        assert_eq!(
            (&*config.pool, &*config.namespace, config.period.as_secs()),
            ("hz", "plant", 7)
        );
    }

    #[test]
    fn parses_the_message_bus_address() {
        for (url, host, port) in [
            ("tcp://broker", "broker", 1883),
            ("broker:1", "broker", 1),
            ("mqtt://[::1]/", "::1", 1883),
        ] {
            let bus = check(&format!("tombolo iot --message-bus-address={url}"))
                .unwrap()
                .bus
                .unwrap();
            assert_eq!((&*bus.host, bus.port), (host, port));
        }
    }

    #[test]
    fn errors_name_the_invalid_flag() {
        for flag in [
            "--version=levski",
            "--edge-sync-period=0",
            "--read-rate=0",
            "--request-timeout=0",
            "--nodepool=Harbor",
            "--namespace=a.b",
            "--core-metadata-address=",
            "--core-command-address=ftp://host",
            "--core-command-address=http://user:secret@host",
            "--token-file=/nonexistent",
            "--ca-file=/nonexistent",
            "--message-bus-address=redis://host",
            "--message-bus-address=ssl://host",
            "--message-bus-address=tcp://host:x",
            "--message-bus-address=tcp://user:secret@host",
        ] {
            let error = format!("{:#}", check(&format!("tombolo iot {flag}")).unwrap_err());
            assert!(
                error.contains(flag.split('=').next().unwrap()) && !error.contains("secret"),
                "{flag}: {error}"
            );
        }
    }
}
