//! Opens a connection to a server: TCP, then a proxy's handshake if there is one, then TLS.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::{HeaderValue, Uri};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::GaiResolver;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tower::Service;

use super::proxy::{Protocol, Proxy};
use super::traffic::CountingStream;
use super::{Connection, tls};
use crate::error::{BoxError, Error};

/// The TCP timeout, split among a host's addresses so that an unresponsive one leaves time for the next.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// The total timeout for the TCP, proxy and TLS handshakes.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection to the server or to a proxy.
type FirstHop = MaybeHttpsStream<TokioIo<TcpStream>>;

/// Opens connections with the CAs and the proxy that a [`Client`](crate::Client) of the same server uses.
#[derive(Clone)]
pub struct Dialer {
    tls: ClientConfig,
    server_name: Option<ServerName<'static>>,
    route: Route,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl Dialer {
    /// Creates a dialer for a connection's server. The token is not used.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid address, CA or proxy.
    pub fn new(connection: &Connection) -> Result<Self, Error> {
        let config = connection.config()?;
        Self::from_config(&config, Proxy::from_config(&config)?).map_err(Error::Config)
    }

    pub(super) fn from_config(config: &kube::Config, proxy: Option<Proxy>) -> Result<Self, BoxError> {
        let server_name = config.tls_server_name.as_ref().map(|name| {
            ServerName::try_from(name.clone())
                .map_err(|_| format!("tls-server-name: {name:?} is neither a DNS name nor an IP address"))
        });
        let route = match proxy {
            None => Route::Direct,
            Some(proxy) => {
                let tls =
                    HttpsConnectorBuilder::new().with_tls_config(tls::for_proxy(config, &proxy.address)?);
                let connector = tls.https_or_http().enable_http1();
                let connector = connector.wrap_connector(tcp_connector(GaiResolver::new()));
                Route::Proxied(Arc::new((proxy, connector)))
            }
        };
        Ok(Self {
            tls: tls::for_server(config)?,
            server_name: server_name.transpose()?,
            route,
        })
    }

    /// Opens a byte stream for HTTP/1.1 or a protocol that upgrades from it, with TLS if the scheme is `https`.
    ///
    /// # Errors
    /// If the server or the proxy cannot be reached or refuses, or the server's certificate is not trusted.
    pub async fn connect(&self, url: Uri) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let stream = self.connector(Alpn::Http1).call(url).await;
        stream.map(TokioIo::new).map_err(io::Error::other)
    }

    /// Returns a copy with a client certificate. `self` must have none.
    pub(super) fn with_certificate(&self, certificate: Option<Arc<CertifiedKey>>) -> Self {
        let mut dialer = self.clone();
        // Start with an empty TLS session cache. A resumed session would keep the identity of an earlier certificate.
        dialer.tls.resumption = Resumption::default();
        if let Some(certificate) = certificate {
            dialer.tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
        }
        dialer
    }

    pub(super) fn connector(&self, alpn: Alpn) -> HttpsConnector<Route> {
        let https = HttpsConnectorBuilder::new().with_tls_config(self.tls.clone());
        let mut https = https.https_or_http();
        if let Some(name) = &self.server_name {
            https = https.with_server_name_resolver(FixedServerNameResolver::new(name.clone()));
        }
        match alpn {
            Alpn::Http1 => https.enable_http1().wrap_connector(self.route.clone()),
            Alpn::Http2AndHttp1 => https.enable_all_versions().wrap_connector(self.route.clone()),
        }
    }
}

/// The HTTP versions that are offered in the TLS handshake.
#[derive(Debug, Clone, Copy)]
pub(super) enum Alpn {
    Http1,
    Http2AndHttp1,
}

/// Races IPv6 against IPv4 (RFC 8305), and tries the addresses of one family in turn.
fn tcp_connector<R>(resolver: R) -> HttpConnector<R> {
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(TCP_TIMEOUT));
    connector
}

#[derive(Clone)]
pub(super) enum Route {
    Direct,
    Proxied(Arc<(Proxy, HttpsConnector<HttpConnector>)>),
}

#[derive(Debug, thiserror::Error)]
#[error("cannot connect through the proxy {proxy}")]
struct ProxyError {
    proxy: String,
    source: BoxError,
}

impl Service<Uri> for Route {
    type Response = TokioIo<CountingStream<TokioIo<FirstHop>>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let route = self.clone();
        Box::pin(async move {
            let first_hop = match route {
                Self::Direct => {
                    MaybeHttpsStream::Http(tcp_connector(GaiResolver::new()).call(server.clone()).await?)
                }
                Self::Proxied(proxied) => {
                    let (proxy, connector) = (*proxied).clone();
                    let address = proxy.address.authority().map(ToString::to_string);
                    proxy_handshake(proxy, connector, server.clone())
                        .await
                        .map_err(|source| {
                            let proxy = address.unwrap_or_default();
                            ProxyError { proxy, source }
                        })?
                }
            };
            Ok(TokioIo::new(CountingStream::new(
                TokioIo::new(first_hop),
                &server,
            )))
        })
    }
}

/// Opens a tunnel to the server through a proxy. The proxy resolves the server's name.
async fn proxy_handshake(
    proxy: Proxy,
    connector: HttpsConnector<HttpConnector>,
    server: Uri,
) -> Result<FirstHop, BoxError> {
    let default_port = if server.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    let (host, port) = (
        server.host().unwrap_or_default(),
        server.port_u16().unwrap_or(default_port),
    );
    let server = Uri::try_from(format!("{host}:{port}"))?;
    match proxy.protocol {
        Protocol::Connect => {
            let mut tunnel = Tunnel::new(proxy.address, connector);
            if let Some((user, password)) = proxy.login {
                let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
                tunnel = tunnel.with_auth(HeaderValue::try_from(basic)?);
            }
            // hyper-util does not expose the status code.
            tunnel.call(server).await.map_err(|error| match error.to_string().ends_with("unsuccessful") {
                true => "the HTTP proxy refused CONNECT: check its user name and password, and that it allows this host and port".into(),
                false => error.into(),
            })
        }
        Protocol::Socks5 => {
            let mut socks = SocksV5::new(proxy.address, connector);
            if let Some((user, password)) = proxy.login {
                socks = socks.with_auth(user, password);
            }
            Ok(socks.call(server).await?)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_second_address_is_tried_when_the_first_does_not_respond() {
        // A listener whose backlog is full drops further connection attempts without an answer.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let unresponsive = socket.listen(0).unwrap();
        let _queued = std::net::TcpStream::connect(unresponsive.local_addr().unwrap()).unwrap();
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [unresponsive.local_addr().unwrap(), working.local_addr().unwrap()];
        let resolver = tower::service_fn(move |_| std::future::ready(io::Result::Ok(addresses.into_iter())));

        let connecting = tcp_connector(resolver).call(Uri::from_static("https://two.test"));
        let stream = tokio::time::timeout(DIAL_TIMEOUT, connecting).await.unwrap();
        assert_eq!(stream.unwrap().inner().peer_addr().unwrap(), addresses[1]);
    }
}
