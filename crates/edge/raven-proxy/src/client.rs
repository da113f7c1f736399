//! The reverse tunnels of a node to the servers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use edge_api::raven::AGENT_USER;
use futures::future::BoxFuture;
use k8s_client::{CancellationToken, CountingStream};
use kube_http::pki::client_config;
use rustls::pki_types::ServerName;
use tunnel::client::ClientConfig;
use tunnel::{BoxIo, Connector, Dialer, DialerError, TcpDialer};

use crate::certificates::{self, CertificateSpec, CurrentIdentity};
use crate::{Agent, server_name};

/// Opens this node's connections: tunnels to the servers, and TCP connections to the nodes of its region.
struct NodeDialer {
    agent: Arc<Agent>,
    certificate: CurrentIdentity,
}

/// Maintains one tunnel to each server. Never returns. A change to one server does not affect the other tunnels.
pub(crate) async fn run(agent: &Arc<Agent>) {
    agent.wait_for_roles(|roles| !roles.servers.is_empty()).await;
    let dialer = Arc::new(NodeDialer {
        agent: agent.clone(),
        certificate: CurrentIdentity::default(),
    });
    let path = agent.config.client_cert_dir.join("tombolo-agent.pem");
    let desired = || CertificateSpec {
        common_name: AGENT_USER,
        names: [agent.config.node_name.clone()].into(),
    };
    let connect = async {
        certificates::wait_for_certificate(&dialer.certificate).await;
        let mut tunnels = BTreeMap::new();
        loop {
            let servers = agent.roles.borrow().servers.clone();
            tunnels.retain(|server, _| servers.contains(server));
            for server in &servers {
                tunnels
                    .entry(*server)
                    .or_insert_with(|| start_tunnel(&dialer, *server).drop_guard());
            }
            agent.wait_for_roles(|roles| roles.servers != servers).await;
        }
    };
    tokio::join!(
        certificates::keep_renewed(agent, &path, desired, &dialer.certificate),
        connect
    );
}

fn start_tunnel(dialer: &Arc<NodeDialer>, server: SocketAddr) -> CancellationToken {
    let (stop, agent) = (CancellationToken::new(), &dialer.agent);
    let config = ClientConfig {
        backoff_max: Duration::from_secs(10),
        ..ClientConfig::new(format!("wss://{server}/tunnel"), &agent.config.node_name)
    };
    tokio::spawn(tunnel::client::run(
        config,
        dialer.clone(),
        dialer.clone(),
        agent.env.clone(),
        stop.clone(),
    ));
    stop
}

impl Connector for NodeDialer {
    fn connect(&self, host: &str, port: u16, _: bool) -> BoxFuture<'static, io::Result<BoxIo>> {
        let tls = client_config(&self.agent.root_ca(), self.certificate.borrow().as_ref());
        let address = format!("{host}:{port}");
        Box::pin(async move {
            let tls = tokio_rustls::TlsConnector::from(Arc::new(tls.map_err(io::Error::other)?));
            let name = ServerName::try_from(server_name()).map_err(io::Error::other)?;
            let socket = tokio::net::TcpStream::connect(&address).await?;
            socket.set_nodelay(true)?;
            let socket = CountingStream::new(socket, &address.parse().unwrap_or_default());
            Ok(Box::new(tls.connect(name, socket).await?) as BoxIo)
        })
    }
}

impl Dialer for NodeDialer {
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        if address
            .parse()
            .is_ok_and(|address| self.agent.roles.borrow().may_dial(address))
        {
            return TcpDialer.dial(proto, address);
        }
        let address = address.to_owned();
        Box::pin(async { Err(DialerError::NotAllowed { address }) })
    }
}
