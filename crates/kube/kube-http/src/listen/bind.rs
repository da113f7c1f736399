//! Binding a listener as Go does.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket};

/// Linux caps this at `net.core.somaxconn`.
const BACKLOG: u32 = 4_096;

/// Listens on an address. `0.0.0.0` and `::` both mean dual-stack, or IPv4 on a host without IPv6.
///
/// # Errors
/// The address cannot be bound.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if !address.ip().is_unspecified() {
        return TcpListener::bind(address).await;
    }
    match dual_stack(address.port()) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        listener => listener,
    }
}

fn dual_stack(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn an_unspecified_address_of_either_family_serves_both() {
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok();
        for unspecified in ["0.0.0.0:0", "[::]:0"] {
            let listener = bind(unspecified.parse().unwrap()).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            let ipv6 = has_ipv6.then_some(IpAddr::from(Ipv6Addr::LOCALHOST));
            for client in ipv6.into_iter().chain([Ipv4Addr::LOCALHOST.into()]) {
                let _connection = TcpStream::connect((client, port)).await.unwrap();
                assert_eq!(listener.accept().await.unwrap().1.ip().to_canonical(), client);
            }
            let second_bind = bind((Ipv4Addr::UNSPECIFIED, port).into()).await;
            assert_eq!(second_bind.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
