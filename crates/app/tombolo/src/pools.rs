//! The `pools` command: runs the node pool controllers and their webhooks against a cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use clock::Env;
use k8s_client::controller::Manager;
use pools::{Server, ServingCa, serve_status};
use runtime::CancellationToken;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tombolo_node::flags::client;

use crate::args::PoolsArgs;
use crate::roles::election;
use crate::run::Failure;

pub(crate) async fn run(args: PoolsArgs, shutdown: CancellationToken) -> Result<(), Failure> {
    let env = Env::system();
    let config = args.config().map_err(Failure::usage)?;
    let mut election = election(&args.role, "yurt-manager", &env).map_err(Failure::usage)?;
    if let Some(election) = election.as_mut().filter(|it| it.namespace.is_empty()) {
        election.namespace.clone_from(&config.working_namespace);
    }
    let client = client(&args.role.cluster).await?;
    let manager = Manager {
        election,
        ..Manager::new(client, env, edge_api::SERVICE_ACCOUNT)
    };
    let (metrics, queues) = (kube_http::metrics::Metrics::new(), manager.metrics.clone());
    metrics.add_scrape_hook(move |text| text.push_str(&queues.render()));

    let listen = async |flag: &str, address: SocketAddr| {
        kube_http::listen::bind(address)
            .await
            .with_context(|| format!("{flag}: cannot listen on {address}"))
    };
    let listener = listen(
        "--webhook-port",
        SocketAddr::from((args.bind_address, args.webhook_port)),
    )
    .await?;
    let registered = watch::Sender::new(false);
    // Dropping the set stops the status servers.
    let mut status = JoinSet::new();
    for (flag, address, metrics) in [
        ("--health-probe-addr", args.health_probe_addr, None),
        ("--metrics-addr", args.metrics_addr, Some(metrics.clone())),
    ] {
        if let Some(address) = address.0 {
            status.spawn(serve_status(
                listen(flag, address).await?,
                registered.subscribe(),
                metrics,
            ));
        }
    }
    let tls = config.tls.clone();
    let server = Server {
        metrics,
        config: Arc::new(config),
        manager,
        endpoint: args.endpoint(),
        ca: ServingCa::Secret,
        registered,
    };
    let served = tombolo_node::tls::report_during(&tls, None, server.run(listener, shutdown)).await;
    Ok(served.with_context(|| {
        format!(
            "the webhooks have no certificate: check --webhook-host and the Secret {}",
            pools::install::CA_SECRET
        )
    })?)
}
