//! The node pool controllers and their webhooks inside `up`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use clock::Env;
use edge_api::{NAMESPACE, SERVICE_ACCOUNT};
use k8s_client::Client;
use k8s_client::controller::{Manager, Metrics};
use kube_http::UserInfo;
use kube_http::pki::CertificateAuthority;
use pools::{Config, Endpoint, Server, ServingCa, install};
use runtime::Supervisor;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::{ControlPlane, Error};

/// Returns a configuration with the controllers that `install` enables.
pub(crate) fn config() -> Config {
    Config {
        controllers: install::DEFAULT_CONTROLLERS.map(str::to_owned).into(),
        ..Config::default()
    }
}

/// Returns the manifests that the embedded control plane needs for node pools.
pub(crate) fn manifests() -> Vec<Value> {
    let mut crds = edge_api::crds();
    // The webhook server sets the conversion, because its port differs from start to start.
    for spec in crds.iter_mut().filter_map(|crd| crd["spec"].as_object_mut()) {
        spec.remove("conversion");
    }
    [
        crds,
        install::controller_roles(&config()),
        install::proxy_objects(),
    ]
    .concat()
}

/// Starts the controllers, and the webhooks on a loopback port. Returns after their first registration attempt.
pub(crate) async fn start(
    plane: &ControlPlane,
    config: Config,
    env: &Env,
    queues: &Metrics,
    tasks: &mut Supervisor,
) -> Result<(), Error> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let failed = |source| Error::Listen {
        address: address.to_string(),
        source,
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let account = plane
        .server
        .client_service(UserInfo::service_account(NAMESPACE, SERVICE_ACCOUNT));
    let (registered, mut attempts) = watch::channel(false);
    let server = Server {
        metrics: plane.server.metrics().clone(),
        config: Arc::new(config),
        manager: Manager {
            metrics: queues.clone(),
            ..Manager::new(Client::from_service(account), env.clone(), SERVICE_ACCOUNT)
        },
        endpoint: Endpoint::Url {
            host: address.ip().to_string(),
            port: listener.local_addr().map_err(failed)?.port(),
        },
        ca: ServingCa::Own(Box::new(CertificateAuthority::create(
            SERVICE_ACCOUNT,
            env.now(),
            env,
        )?)),
        registered,
    };
    tasks.spawn("pools", server.run(listener, tasks.shutdown().clone()));
    // If the task has failed instead, the supervisor reports that.
    attempts.changed().await.ok();
    Ok(())
}
