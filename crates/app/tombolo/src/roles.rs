//! Runs one role against a cluster, after converting its flags to a validated configuration.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use clock::Env;
use fleet_api::names;
use k8s_client::{Client, ElectorConfig};
use runtime::CancellationToken;
use tombolo_node::flags::{client, identity, lease};
use tombolo_node::status::{StatusServer, listen};
use tombolo_node::tls::{EventTarget, report_during};

use crate::args::{ControllersArgs, HubRoleArgs, RoleArgs, SchedulerArgs};
use crate::run::Failure;

/// The default port on which hub replicas listen for each other.
const PEER_PORT: u16 = 8_123;

async fn from_kubeconfig(path: &Path) -> anyhow::Result<Client> {
    Client::from_kubeconfig_file(path)
        .await
        .with_context(|| path.display().to_string())
}

/// Returns a role's leader election configuration, if it uses one.
pub(crate) fn election(role: &RoleArgs, name: &str, env: &Env) -> anyhow::Result<Option<ElectorConfig>> {
    role.leader_elect
        .then(|| lease(&role.lease, name, identity(env)))
        .transpose()
}

pub(crate) async fn hub(args: HubRoleArgs, shutdown: CancellationToken) -> Result<(), Failure> {
    let mut config = ::hub::ServeConfig::default();
    config.hub = config
        .hub
        .with_gates(&args.feature_gates)
        .map_err(|error| Failure::usage(error.into()))?;
    config.hub.reserved_namespace = args.reserved_namespace;
    config.query_syntax = Some(::search::check_syntax);
    let address = SocketAddr::from((args.bind_address, args.secure_port));
    let listener = listen(address).await?;
    let client = client(&args.cluster).await?;
    config.peers = match (args.peers.peer_advertise_address, args.peers.peer_port) {
        (None, None) => None,
        (advertise, port) => Some(::hub::PeerConfig {
            listen: SocketAddr::from((args.bind_address, port.unwrap_or(PEER_PORT))),
            advertise: match advertise {
                Some(advertise) => advertise,
                None => local_address(client.server())?,
            },
        }),
    };
    let tls = args.tls.options();
    config.tls = tls.clone();
    let target = EventTarget {
        client: &client,
        namespace: names::SYSTEM_NAMESPACE,
        role: names::HUB,
    };
    let serving = ::hub::serve(config, client.clone(), listener, Env::system(), shutdown);
    Ok(report_during(&tls, Some(target), serving)
        .await
        .map_err(anyhow::Error::from)?)
}

/// Returns the local address from which this host reaches a server, without sending anything.
fn local_address(server: &str) -> anyhow::Result<String> {
    let find = || {
        let authority = server
            .parse::<http::Uri>()
            .ok()
            .and_then(|uri| uri.into_parts().authority);
        let authority = authority.ok_or_else(|| std::io::Error::other("the URL has no host"))?;
        let host = authority.host().trim_matches(['[', ']']);
        let port = authority.port_u16().unwrap_or(443);
        let targets = (host, port).to_socket_addrs()?;
        let mut found = Err(std::io::Error::other("the host name does not resolve"));
        for target in targets {
            let any: IpAddr = if target.is_ipv6() {
                Ipv6Addr::UNSPECIFIED.into()
            } else {
                Ipv4Addr::UNSPECIFIED.into()
            };
            let socket = UdpSocket::bind((any, 0))?;
            found = socket.connect(target).and_then(|()| socket.local_addr());
            if found.is_ok() {
                break;
            }
        }
        found
    };
    let address = find().with_context(|| {
        format!("cannot find a local address with a route to {server:?}: set --peer-advertise-address")
    })?;
    Ok(address.ip().to_string())
}

pub(crate) async fn scheduler(args: SchedulerArgs, shutdown: CancellationToken) -> Result<(), Failure> {
    let env = Env::system();
    let config = scheduler_config(&args, &env).map_err(Failure::usage)?;
    let client = client(&args.role.cluster).await?;
    let metrics = config.metrics.clone();
    let status = StatusServer {
        name: names::SCHEDULER,
        default_port: 10_659,
        client: client.clone(),
        metrics: Box::new(move || metrics.render()),
    };
    let running = ::scheduler::run(config, client, env, shutdown.clone());
    Ok(status.serve_during(&args.status, running, shutdown).await?)
}

/// Reads and validates a scheduler configuration file, or returns the default configuration.
pub(crate) fn placement_config(file: Option<&Path>) -> anyhow::Result<::scheduler::PlacementConfig> {
    let Some(path) = file else {
        return Ok(::scheduler::PlacementConfig::default());
    };
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let file = codec::yaml::parse_one(&text).with_context(|| path.display().to_string())?;
    ::scheduler::PlacementConfig::parse(&file).map_err(|errors| {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        anyhow!("{}: {}", path.display(), errors.join("; "))
    })
}

/// Converts the flags to a validated configuration.
fn scheduler_config(args: &SchedulerArgs, env: &Env) -> anyhow::Result<::scheduler::Config> {
    Ok(::scheduler::Config {
        placement: placement_config(args.config.as_deref())?,
        election: election(&args.role, names::SCHEDULER, env)?,
        settle: args.settle,
        direct_access: ::scheduler::DirectAccess::from_networks(args.predictor_direct_access_cidrs.clone()),
        ..::scheduler::Config::default().with_gates(&args.feature_gates)?
    })
}

pub(crate) async fn extensions(
    sources: &crate::args::SourceControllerArgs,
    helm: &helm::Helm,
    demo_repository: Option<std::path::PathBuf>,
) -> Result<Vec<Arc<dyn ::controllers::Extension>>, Failure> {
    Ok(vec![
        crate::sources::controller(sources, helm, demo_repository).await?,
        Arc::new(fleet_status::monitoring::Exporter::default()),
    ])
}

pub(crate) async fn controllers(
    mut args: ControllersArgs,
    shutdown: CancellationToken,
) -> Result<(), Failure> {
    let env = Env::system();
    let mut config = controllers_config(&args, &env).map_err(Failure::usage)?;
    args.sources.console = args.console_url.take();
    config.extensions = extensions(&args.sources, &config.helm, None).await?;
    let client = client(&args.role.cluster).await?;
    let cluster_api = match &args.cluster_api_kubeconfig {
        Some(path) => Some(from_kubeconfig(path).await?),
        None => None,
    };
    let (metrics, queues) = (config.metrics_renderer(), config.queue_metrics.clone());
    let status = StatusServer {
        name: names::CONTROLLERS,
        default_port: 10_660,
        client: client.clone(),
        metrics: Box::new(move || metrics() + &queues.render()),
    };
    let clients = ::controllers::Clients {
        hub: client,
        cluster_api,
    };
    let running = ::controllers::run(config, clients, env, shutdown.clone());
    Ok(status.serve_during(&args.status, running, shutdown).await?)
}

/// Converts the flags to a validated configuration.
fn controllers_config(args: &ControllersArgs, env: &Env) -> anyhow::Result<::controllers::Config> {
    let names = args.controllers.iter().map(String::as_str);
    let mut config = ::controllers::Config::default()
        .with_controllers(names)?
        .with_gates(&args.feature_gates)?;
    config.admin_namespaces.clone_from(&args.teams.admin_namespaces);
    config.workers = usize::from(args.threadiness);
    config.reserved_namespace.clone_from(&args.reserved_namespace);
    config.custom_kinds = args.replica_path.iter().cloned().collect();
    config.election = election(&args.role, names::CONTROLLERS, env)?;
    config.settle = args.settle;
    config.retain_data.clone_from(&args.delivery.retain_data);
    config
        .profile_namespace
        .clone_from(&args.cluster_profile_namespace);
    config.profile_server.clone_from(&args.cluster_profile_server);
    config.helm = args.helm.on_hub(&args.sources.credential_helper);
    Ok(config)
}

pub(crate) async fn search(
    args: crate::args::SearchRoleArgs,
    shutdown: CancellationToken,
) -> Result<(), Failure> {
    let env = Env::system();
    let config = search_config(&args, &env).map_err(Failure::usage)?;
    let listener = listen(SocketAddr::from((args.bind_address, args.secure_port))).await?;
    let client = client(&args.role.cluster).await?;
    let (tls, target) = (
        config.tls.clone(),
        EventTarget {
            client: &client,
            namespace: &args.namespace,
            role: search_api::install::NAME,
        },
    );
    let serving = standalone::serve_search(config, &args.data_dir, client.clone(), listener, env, shutdown);
    Ok(report_during(&tls, Some(target), serving).await?)
}

/// The Leases have Clusterpedia's names, so that its managers and ours never run concurrently.
fn search_config(args: &crate::args::SearchRoleArgs, env: &Env) -> anyhow::Result<standalone::SearchConfig> {
    let mut config = args.search.config()?;
    config.tls = args.tls.options();
    config.search.namespace.clone_from(&args.namespace);
    config.search.sharding_name.clone_from(&args.sharding_name);
    if args.page_size > 0 {
        config.search.page_size = args.page_size;
    }
    config.without = args.without.iter().copied().map(Into::into).collect();
    let runs = |part| !config.without.contains(&part);
    if config.storage.is_none() && runs(standalone::SearchPart::Api) != runs(standalone::SearchPart::Sync) {
        bail!(
            "--without: running the API and synchronization separately needs PostgreSQL or MySQL; set --storage-config"
        );
    }
    config.sync_election = election(&args.role, "clusterpedia-clustersynchro-manager", env)?;
    config.import_election = config.sync_election.clone().map(|election| ElectorConfig {
        name: "clusterpedia-controller-manager".to_owned(),
        ..election
    });
    if let Some(election) = config
        .sync_election
        .as_mut()
        .filter(|_| !args.sharding_name.is_empty())
    {
        election.name = format!("{}-{}", election.name, args.sharding_name);
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use tombolo_node::agent::agent_config;

    use super::*;
    use crate::args::{Cli, Command, RoleCommand};

    /// Returns the error for an agent's command line; empty if it is valid.
    fn agent_error(flags: &str) -> String {
        let parsed = Cli::try_parse_from(["tombolo", "agent"].into_iter().chain(flags.split_whitespace()));
        let cli = match parsed {
            Ok(cli) => cli,
            Err(error) => return error.to_string(),
        };
        let Command::Role(RoleCommand::Agent(args)) = cli.command else {
            panic!("expected the agent command");
        };
        agent_config(&args, &Env::system()).map_or_else(|error| format!("{error:#}"), |_| String::new())
    }

    #[test]
    fn errors_name_the_invalid_agent_flags() {
        let required = "--cluster-reg-parent-url https://parent --cluster-reg-token abcdef.0123456789abcdef";
        for (more, flags) in [
            ("", &[][..]),
            ("--leader-elect", &[]),
            ("--leader-elect=true", &[]),
            ("--leader-elect=false", &["--leader-elect=false"]),
            ("--cluster-sync-mode Push", &["--cluster-sync-mode"]),
            ("--cluster-sync-mode Push --feature-gates AppPusher=true", &[]),
            ("--cluster-sync-mode Dual", &[]),
            ("--feature-gates AppPusher", &["--feature-gates"]),
            (
                "--cluster-reg-name No_ --cluster-sync-mode push",
                &["--cluster-reg-name", "--cluster-sync-mode"],
            ),
            ("--cluster-labels a", &[]),
            ("--tunnel-targets web.shop:80,db:5432 --tunnel-targets *", &[]),
            ("--tunnel-targets web.shop", &["--tunnel-targets"]),
        ] {
            let error = agent_error(&format!("{required} {more}"));
            assert_eq!(error.is_empty(), flags.is_empty(), "{more}: {error}");
            for flag in flags {
                assert!(error.contains(flag), "{more}: {error}");
            }
        }
        for (incomplete, flag) in [
            ("--cluster-reg-parent-url https://parent", "--cluster-reg-token"),
            ("--cluster-reg-token a.b.c", "--cluster-reg-parent-url"),
        ] {
            let error = agent_error(incomplete);
            assert!(error.contains(flag), "{incomplete}: {error}");
        }
    }

    #[test]
    fn clusternets_flags_keep_their_meaning() {
        let parse = |line: &str| {
            let mut cli = Cli::parse_from(["tombolo"].into_iter().chain(line.split_whitespace()));
            // Ignore the log filter from the environment.
            cli.global.log = None;
            cli
        };
        let timing = "--leader-elect-lease-duration=60s --leader-elect-renew-deadline=40s --leader-elect-retry-period=8s \
            --leader-elect-resource-name=other --leader-elect-resource-namespace=edge";
        let expected = ("edge", "other", 60, 40, 8);

        let line = format!("scheduler {timing} -v 4 --logging-format=json");
        let cli = parse(&line);
        let filter = "debug,h2=info,hyper=info,rustls=info,tower=info";
        assert_eq!(cli.logging(), (filter, runtime::LogFormat::Json));
        let Command::Role(RoleCommand::Scheduler(args)) = cli.command else {
            panic!("expected the scheduler command");
        };
        let lease = scheduler_config(&args, &Env::system()).unwrap().election.unwrap();
        let actual = (
            &*lease.namespace,
            &*lease.name,
            lease.lease_duration.as_secs(),
            lease.renew_deadline.as_secs(),
            lease.retry_period.as_secs(),
        );
        assert_eq!(actual, expected);

        let line = format!(
            "agent {timing} --cluster-reg-parent-url https://p --cluster-reg-token a.b.c --kube-api-qps=5 \
             --kube-api-burst=7 --use-metrics-server=false --labels-aggregate-prefix=a/,b/ --tunnel-targets=a:1,b:2 \
             --tunnel-targets=c:3 --service-cidr=10.96.0.0/12 --cluster-cidr=10.244.0.0/16"
        );
        let cli = parse(&line);
        assert_eq!(cli.logging(), ("warn,joined=info", runtime::LogFormat::Text));
        let Command::Role(RoleCommand::Agent(args)) = cli.command else {
            panic!("expected the agent command");
        };
        let config = agent_config(&args, &Env::system()).unwrap();
        let actual = (
            &*config.namespace,
            &*config.lease_name,
            config.lease_duration.as_secs(),
            config.renew_deadline.as_secs(),
            config.retry_period.as_secs(),
        );
        assert_eq!(actual, expected);
        assert_eq!((config.kube_qps, config.kube_burst), (5.0, 7));
        assert!(!config.use_metrics_server);
        assert_eq!(config.promotion.prefixes, ["a/", "b/"]);
        assert_eq!(config.tunnel_targets, ["a:1", "b:2", "c:3"]);
        let cidrs = (config.service_cidr.as_deref(), config.cluster_cidr.as_deref());
        assert_eq!(cidrs, (Some("10.96.0.0/12"), Some("10.244.0.0/16")));

        let parse = |line: &str| {
            let Command::Role(RoleCommand::Controllers(args)) = parse(line).command else {
                panic!("expected the controllers command");
            };
            controllers_config(&args, &Env::system())
        };
        assert!(parse("controllers").unwrap().election.is_some());
        assert!(
            parse("controllers --leader-elect=false")
                .unwrap()
                .election
                .is_none()
        );
        let error = parse("controllers --leader-elect-retry-period=20s").unwrap_err();
        assert!(error.to_string().contains("--leader-elect"), "{error}");
    }

    #[test]
    fn finds_the_local_address_with_a_route_to_the_hub() {
        for (server, expected) in [
            ("https://127.0.0.1:6443", Some("127.0.0.1")),
            ("https://127.0.0.1", Some("127.0.0.1")),
            ("/no/host", None),
            ("", None),
        ] {
            let found = local_address(server);
            assert_eq!(found.as_deref().ok(), expected, "{server}");
            if let Err(error) = found {
                assert!(error.to_string().contains("--peer-advertise-address"), "{error}");
            }
        }
    }
}
