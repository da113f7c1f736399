//! Opens the agent's sockets to the hub.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Any byte stream.
pub type BoxIo = Box<dyn Io>;

/// Opens the socket that a tunnel runs on: TCP and TLS in production, a pipe in a simulation.
pub trait Connector: Send + Sync {
    /// Connects to a hub; `host` and `tls` come from its URL, so an IPv6 address is in brackets.
    fn connect(&self, host: &str, port: u16, tls: bool) -> BoxFuture<'static, io::Result<BoxIo>>;
}

/// Connects over TCP, with TLS if the URL's scheme requires it.
#[derive(Debug, Clone)]
pub struct TlsConnector {
    config: Arc<rustls::ClientConfig>,
}

impl TlsConnector {
    /// Creates a connector with the CAs and client certificate in `config`.
    pub fn new(config: Arc<rustls::ClientConfig>) -> Self {
        Self { config }
    }
}

impl Connector for TlsConnector {
    fn connect(&self, host: &str, port: u16, tls: bool) -> BoxFuture<'static, io::Result<BoxIo>> {
        let config = Arc::clone(&self.config);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Box::pin(async move {
            let socket = TcpStream::connect((host.as_str(), port)).await?;
            socket.set_nodelay(true)?;
            if !tls {
                return Ok(Box::new(socket) as BoxIo);
            }
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            let socket = tokio_rustls::TlsConnector::from(config)
                .connect(name, socket)
                .await?;
            Ok(Box::new(socket) as BoxIo)
        })
    }
}
