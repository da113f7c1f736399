//! Dials targets in the member cluster on the hub's request.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::net::sockopt;
use tokio::net::TcpStream;

use crate::connector::BoxIo;

/// How long a dial may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A dial error, whose message is sent to the hub.
#[derive(Debug, thiserror::Error)]
pub enum DialerError {
    /// The address is not in the allow list.
    #[error("{address} is not on the agent's allow list")]
    NotAllowed { address: String },
    /// Only TCP is dialed.
    #[error("protocol {proto:?} is not supported")]
    Protocol { proto: String },
    /// The connection attempt failed.
    #[error("dial {address}: {source}")]
    Failed {
        address: String,
        /// The I/O error. It is part of the message, because only the message crosses the tunnel.
        source: io::Error,
    },
}

/// Connects to the target of a Connect frame.
pub trait Dialer: Send + Sync {
    /// Dials `address` (`host:port`) over `proto` (`tcp`).
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>>;
}

/// Dials TCP from this host.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpDialer;

impl Dialer for TcpDialer {
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        let proto = proto.to_owned();
        let address = address.to_owned();
        Box::pin(async move {
            if proto != "tcp" {
                return Err(DialerError::Protocol { proto });
            }
            let dialed = match tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect(&address)).await {
                Ok(Ok(socket)) => configure(&socket).map(|()| socket),
                Ok(Err(source)) => Err(source),
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
            };
            match dialed {
                Ok(socket) => Ok(Box::new(socket) as BoxIo),
                Err(source) => Err(DialerError::Failed { address, source }),
            }
        })
    }
}

/// Keepalives detect a target that disappears during an idle watch, and keep a load balancer from dropping the
/// connection.
fn configure(socket: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(15))?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(3))?;
    socket.set_nodelay(true)
}

/// Dials only the listed addresses. Otherwise the hub could connect to anything that the agent can reach.
#[derive(Debug, Clone)]
pub struct AllowList<D> {
    targets: BTreeSet<String>,
    inner: D,
}

impl<D> AllowList<D> {
    /// Allows these `host:port` targets, compared case-insensitively; `*` allows all.
    pub fn new(targets: impl IntoIterator<Item = String>, inner: D) -> Self {
        Self {
            targets: targets
                .into_iter()
                .map(|target| target.to_ascii_lowercase())
                .collect(),
            inner,
        }
    }

    /// Whether an address is allowed.
    pub fn allows(&self, address: &str) -> bool {
        self.targets.contains(&address.to_ascii_lowercase()) || self.targets.contains("*")
    }
}

impl<D: Dialer> Dialer for AllowList<D> {
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        if self.allows(address) {
            self.inner.dial(proto, address)
        } else {
            let address = address.to_owned();
            Box::pin(async move { Err(DialerError::NotAllowed { address }) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_listed_targets() {
        let list = AllowList::new(
            ["10.0.0.1:443".to_owned(), "API.local:6443".to_owned()],
            TcpDialer,
        );
        assert!(list.allows("10.0.0.1:443"));
        assert!(list.allows("api.LOCAL:6443"));
        for rejected in [
            "10.0.0.1:444",
            "10.0.0.10:443",
            "10.0.0.1",
            "169.254.169.254:80",
            "",
        ] {
            assert!(!list.allows(rejected), "{rejected}");
        }
        assert!(AllowList::new(["*".to_owned()], TcpDialer).allows("10.0.0.1:444"));
    }
}
