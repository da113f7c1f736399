//! Accepts the TCP connections of every server, under one overload policy: beyond the [`Limits`] on connections and
//! file descriptors a new connection is closed at once, and open ones are never disturbed. The last eighth of each
//! limit is reserved for addresses that have few connections, so that one unauthenticated client cannot hold them all.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use futures::FutureExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::Limits;
use crate::throttled_log::ThrottledLog;

/// Only an address with fewer connections than this may use the reserved ones.
const FEW_CONNECTIONS: usize = 16;

/// Runs `serve` in a task for each connection. Never returns; dropping the future closes the connections.
pub async fn serve_connections<F, E>(
    listener: &TcpListener,
    limits: Limits,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display,
{
    let (limiter, mut tasks) = (Limiter::default(), JoinSet::new());
    loop {
        let (stream, address, permit) = tokio::select! {
            biased;
            Some(_) = tasks.join_next() => continue,
            accepted = limiter.accept(listener, &limits) => accepted,
        };
        // An async block would hold two copies of the connection's future.
        tasks.spawn(serve(stream, address).map(move |result| {
            drop(permit);
            if let Err(error) = result {
                tracing::debug!(%error, peer = %address, "connection closed with an error");
            }
        }));
    }
}

/// Applies the overload policy to one listener.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    connections: Arc<Mutex<Connections>>,
    pub(super) log: ThrottledLog,
}

impl Limiter {
    /// Waits for the next connection that the limits allow. Cancel safe.
    pub(super) async fn accept(
        &self,
        listener: &TcpListener,
        limits: &Limits,
    ) -> (TcpStream, SocketAddr, Permit) {
        loop {
            let (stream, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.log.warn("cannot accept connections", &error);
                    // Usually file descriptors ran out, so wait for some to be closed.
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            // A dual-stack listener reports IPv4 clients as mapped IPv6 addresses.
            let address = SocketAddr::new(address.ip().to_canonical(), address.port());
            let descriptor = stream.as_raw_fd().unsigned_abs() as usize;
            if !self.connections.locked().admit(address.ip(), descriptor, limits) {
                self.log
                    .warn("too many open connections: closing a new one", &address);
                continue;
            }
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(%error, "cannot set TCP_NODELAY");
            }
            let permit = Permit {
                connections: self.connections.clone(),
                address: address.ip(),
            };
            return (stream, address, permit);
        }
    }
}

/// Counts a connection until it is dropped.
pub(super) struct Permit {
    connections: Arc<Mutex<Connections>>,
    address: IpAddr,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.connections.locked().close(self.address);
    }
}

#[derive(Debug, Default)]
struct Connections {
    total: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

impl Connections {
    /// Counts a new connection and returns `true` if the limits allow it. `descriptor` is the connection's file
    /// descriptor. The kernel assigns the lowest free number, so it shows how many files the process has open,
    /// including tunnels and other listeners' connections.
    fn admit(&mut self, address: IpAddr, descriptor: usize, limits: &Limits) -> bool {
        let count = self.by_address.get(&address).copied().unwrap_or(0);
        let cap = |limit: usize| {
            if count < FEW_CONNECTIONS {
                limit
            } else {
                limit - limit / 8
            }
        };
        let has_capacity = self.total < cap(limits.connections) && descriptor < cap(limits.file_descriptors);
        if has_capacity {
            self.total += 1;
            self.by_address.insert(address, count + 1);
        }
        has_capacity
    }

    fn close(&mut self, address: IpAddr) {
        self.total -= 1;
        if let Some(count @ 2..) = self.by_address.remove(&address) {
            self.by_address.insert(address, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn overload_closes_new_connections_until_an_open_one_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let limits = Limits {
            connections: 1,
            ..Limits::default()
        };
        let echo_once = |mut stream: TcpStream, _| async move {
            let byte = stream.read_u8().await?;
            stream.write_u8(byte).await
        };
        let connect = async || TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let clients = async {
            for _ in 0..2 {
                let (mut open, mut refused) = (connect().await, connect().await);
                assert!(refused.read_u8().await.is_err());
                open.write_u8(7).await.unwrap();
                let mut echoed = Vec::new();
                open.read_to_end(&mut echoed).await.unwrap();
                assert_eq!(echoed, [7]);
            }
        };
        tokio::select! {
            () = serve_connections(&listener, limits, echo_once) => panic!("the server stopped"),
            done = tokio::time::timeout(Duration::from_secs(60), clients) => done.unwrap(),
        }
    }

    #[test]
    fn one_address_cannot_use_up_the_reserved_connections() {
        let mut connections = Connections::default();
        let limits = Limits {
            connections: 160,
            file_descriptors: 800,
            ..Limits::default()
        };
        let addresses = [1, 2, 3, 4].map(|last| IpAddr::from([192, 0, 2, last]));
        let admitted = addresses.map(|address| {
            (0..500)
                .filter(|_| connections.admit(address, 0, &limits))
                .count()
        });
        assert_eq!(admitted, [140, FEW_CONNECTIONS, 4, 0]);
        for (address, count) in addresses.into_iter().zip(admitted) {
            (0..count).for_each(|_| connections.close(address));
        }
        assert_eq!((connections.total, connections.by_address.len()), (0, 0));
        for (descriptor, count) in [(800, 0), (700, FEW_CONNECTIONS)] {
            assert_eq!(
                (0..500)
                    .filter(|_| connections.admit(addresses[0], descriptor, &limits))
                    .count(),
                count
            );
        }
    }
}
