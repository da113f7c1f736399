//! The proxy server: its certificates, its four listeners, and the tunnels that end here.
//!
//! The server calls kubelets and the API server as the user `tunnel-proxy-client`. The agents' ServiceAccount, whose
//! token is on every edge node, therefore needs no access to Pods, Nodes or reviews.

mod access;
mod forward;
mod listen;
mod route;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::{Backoff, MutexExt as _};
use edge_api::NAMESPACE;
use edge_api::builtin::{CONFIG_MAPS, NODES, SERVICES};
use edge_api::raven::{INTERNAL_SERVICE, PROXY_USER, SERVER_USER};
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use k8s_client::{BoxError, Cache, CacheOptions, CancellationToken, Client, ConfigOverrides, Kubeconfig};
use kube_http::listen::{Handle, Limits};
use kube_http::negotiate::Encoding;
use kube_http::pki::{Identity, ServingCertificate};
use kube_http::{Body, Peer, respond};
use machinery::ApiError;
use runtime::Chain;
use serde_json::json;
use tokio::net::TcpListener;
use tunnel::Registry;

use crate::certificates::{self, CertificateSpec, CurrentIdentity};
use crate::{Agent, config_map_value, server_name, watch_by_name};
use access::AccessControl;

/// State shared by the listeners.
struct Server {
    agent: Arc<Agent>,
    client: Client,
    nodes: Cache<route::Node>,
    access: AccessControl,
    tunnels: Registry,
    client_certificate_pem: String,
    serving_identity: CurrentIdentity,
    backend_tls: tokio_rustls::TlsConnector,
    /// Request counts by status code.
    request_counts: Mutex<BTreeMap<u16, u64>>,
    /// Closes the connections when cancelled.
    stop: CancellationToken,
}

/// Runs the server whenever the node has the server role. Never returns.
pub(crate) async fn run(agent: &Arc<Agent>) {
    loop {
        agent.wait_for_roles(|roles| roles.is_server).await;
        tokio::select! {
            biased;
            () = agent.wait_for_roles(|roles| !roles.is_server) => {}
            () = run_server_role(agent) => {}
        }
        // These certificates grant access to kubelets, so a node that no longer serves does not keep them.
        for name in [CLIENT_CERTIFICATE_FILE, SERVING_CERTIFICATE_FILE] {
            let _ignored_if_missing = std::fs::remove_file(agent.config.server_cert_dir.join(name));
        }
    }
}

const CLIENT_CERTIFICATE_FILE: &str = "tombolo-proxy-user.pem";
const SERVING_CERTIFICATE_FILE: &str = "tombolo-proxy-server.pem";

async fn run_server_role(agent: &Arc<Agent>) {
    let (client_identity, serving_identity) = (CurrentIdentity::default(), CurrentIdentity::default());
    let path = agent.config.server_cert_dir.join(CLIENT_CERTIFICATE_FILE);
    let desired = || CertificateSpec {
        common_name: PROXY_USER,
        names: BTreeSet::new(),
    };
    let restart = async {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
        loop {
            let identity = certificates::wait_for_certificate(&client_identity).await;
            let mut rotated = client_identity.subscribe();
            tokio::select! {
                biased;
                _ = rotated.changed() => {}
                result = serve(agent, &identity, &serving_identity) => if let Err(error) = result {
                    tracing::error!(error = %Chain(&*error), "the layer 7 proxy cannot serve, retrying");
                    tokio::time::sleep(backoff.next_delay(agent.env.random_u64())).await;
                },
            }
        }
    };
    tokio::join!(
        certificates::keep_renewed(agent, &path, desired, &client_identity),
        restart
    );
}

/// Serves until the cluster's client CA changes.
async fn serve(
    agent: &Arc<Agent>,
    client_identity: &Identity,
    serving_identity: &CurrentIdentity,
) -> Result<(), BoxError> {
    let config = &agent.config;
    let client = client_with_identity(agent, client_identity).await?;
    let service = watch_by_name(&client, SERVICES, INTERNAL_SERVICE);
    let authentication = watch_by_name(&client, CONFIG_MAPS, "extension-apiserver-authentication");
    let nodes = Cache::start_with_transform(
        client.clone(),
        NODES,
        CacheOptions::default(),
        route::Node::from_object,
    );
    tokio::join!(service.ready(), authentication.ready(), nodes.ready());
    let client_ca = || config_map_value(&authentication, "client-ca-file").unwrap_or_else(|| agent.root_ca());

    let listen = async {
        let mut renewed = serving_identity.subscribe();
        let (certificate, ca) = (
            ServingCertificate::new(&certificates::wait_for_certificate(serving_identity).await)?,
            client_ca(),
        );
        // The API server dials nodes by any name, and trusts only the cluster's CA.
        let mut tls = config
            .tls
            .server_config(certificate.clone(), vec!["*".to_owned()], &[&ca])?;
        // Upgrades need HTTP/1.1.
        Arc::make_mut(&mut tls).alpn_protocols = vec![b"http/1.1".to_vec()];
        let server = Arc::new(Server {
            agent: agent.clone(),
            access: AccessControl::new(&ca, client.clone(), agent.env.clone())?,
            client,
            nodes,
            tunnels: Registry::new(agent.env.clone(), tunnel::Limits::default()),
            backend_tls: forward::tls_connector(client_identity)?,
            request_counts: Mutex::default(),
            client_certificate_pem: client_identity.certificate_pem.clone(),
            serving_identity: serving_identity.clone(),
            stop: CancellationToken::new(),
        });
        let _stop = server.stop.clone().drop_guard();
        let external = bind("--proxy-external-addr", config.external_address).await?;
        let secure = bind("--proxy-internal-secure-addr", config.secure_address).await?;
        let insecure = bind("--proxy-internal-insecure-addr", config.insecure_address).await?;
        let metrics = bind("--proxy-metric-bind-addr", config.metrics_address).await?;
        tracing::info!(address = %config.secure_address, "the layer 7 proxy is serving");
        let watch_certificates = async {
            let mut changes = authentication.subscribe();
            while client_ca() == ca {
                tokio::select! {
                    biased;
                    _ = changes.next() => {}
                    _ = renewed.changed() => {
                        certificate.replace(&certificates::wait_for_certificate(serving_identity).await)?;
                    }
                }
            }
            Ok::<(), BoxError>(())
        };
        tokio::select! {
            biased;
            result = watch_certificates => result,
            () = kube_http::listen::serve(external, tls.clone(), server.clone(), Limits::default(), server.stop.clone()) => Ok(()),
            () = listen::serve(secure, Some(tls), &server, Server::proxy) => Ok(()),
            () = listen::serve(insecure, None, &server, Server::proxy) => Ok(()),
            () = listen::serve(metrics, None, &server, Server::metrics) => Ok(()),
        }
    };
    let path = config.server_cert_dir.join(SERVING_CERTIFICATE_FILE);
    let desired = || serving_certificate_spec(agent, &service);
    tokio::select! {
        biased;
        result = listen => result,
        () = certificates::keep_renewed(agent, &path, desired, serving_identity) => Ok(()),
    }
}

async fn bind(flag: &str, address: SocketAddr) -> Result<TcpListener, BoxError> {
    let bound = kube_http::listen::bind(address).await;
    Ok(bound.map_err(|error| format!("{flag}: cannot listen on {address}: {error}"))?)
}

/// A client of the same API server with another identity.
async fn client_with_identity(agent: &Agent, client_identity: &Identity) -> Result<Client, BoxError> {
    let kubeconfig = Kubeconfig::from_value(json!({
        "current-context": "proxy",
        "contexts": [{"name": "proxy", "context": {"cluster": "proxy", "user": "proxy"}}],
        "clusters": [{"name": "proxy", "cluster": {
            "server": agent.client.server(), "certificate-authority-data": STANDARD.encode(agent.root_ca()),
        }}],
        "users": [{"name": "proxy", "user": {
            "client-certificate-data": STANDARD.encode(&client_identity.certificate_pem),
            "client-key-data": STANDARD.encode(client_identity.key_pem.expose()),
        }}],
    }))?;
    Ok(kubeconfig.resolve(&ConfigOverrides::default()).await?.client)
}

fn serving_certificate_spec(agent: &Agent, service: &Cache) -> CertificateSpec {
    let config = &agent.config;
    let mut names = BTreeSet::from([
        INTERNAL_SERVICE.to_owned(),
        format!("{INTERNAL_SERVICE}.{NAMESPACE}"),
        server_name(),
        format!("{}.cluster.local", server_name()),
        config.node_name.clone(),
        config.node_ip.to_string(),
        "127.0.0.1".to_owned(),
    ]);
    names.extend(config.server_cert_dns_names.iter().cloned());
    names.extend(config.server_cert_ips.iter().map(ToString::to_string));
    names.extend(
        service
            .list()
            .iter()
            .filter_map(|it| it["spec"]["clusterIP"].as_str().map(str::to_owned)),
    );
    CertificateSpec {
        common_name: SERVER_USER,
        names,
    }
}

impl Server {
    fn accept_tunnel(
        self: Arc<Self>,
        mut request: Request<Body>,
        peer: &Peer,
    ) -> Result<Response<Body>, ApiError> {
        let node = self.access.agent_node(peer)?;
        let response = tunnel::switch_protocols(request.headers())
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            if let Ok(socket) = upgrade.await {
                self.tunnels.serve(&node, TokioIo::new(socket)).await;
            }
        }));
        Ok(response.map(|()| Body::empty()))
    }

    fn metrics(self: Arc<Self>, _: Request<Body>, _: listen::Caller) -> BoxFuture<'static, Response<Body>> {
        let mut text = format!(
            "# HELP raven_proxy_tunnels Agents that have a tunnel to this server.\n# TYPE raven_proxy_tunnels gauge\n\
             raven_proxy_tunnels {}\n\
             # HELP raven_proxy_requests_total Proxied requests.\n# TYPE raven_proxy_requests_total counter\n",
            self.tunnels.metrics().sessions
        );
        let mut gauges = kube_http::metrics::Gauges::default();
        gauges.add_certificate("client", &self.client_certificate_pem);
        self.serving_identity
            .borrow()
            .iter()
            .for_each(|it| gauges.add_certificate("serving", &it.certificate_pem));
        text.insert_str(0, &gauges.to_text());
        let request_counts = self.request_counts.locked();
        text.extend(
            request_counts
                .iter()
                .map(|(code, count)| format!("raven_proxy_requests_total{{code=\"{code}\"}} {count}\n")),
        );
        Box::pin(std::future::ready(respond::bytes(
            StatusCode::OK,
            "text/plain; version=0.0.4",
            text.into(),
        )))
    }
}

impl Handle for Server {
    fn handle(self: Arc<Self>, request: Request<Body>, peer: Peer) -> BoxFuture<'static, Response<Body>> {
        let response = self.accept_tunnel(request, &peer);
        Box::pin(std::future::ready(
            response.unwrap_or_else(|error| respond::error(&error, Encoding::Json)),
        ))
    }
}
