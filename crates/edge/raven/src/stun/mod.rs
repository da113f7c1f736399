//! Detects the node's public address and NAT type with STUN, from the socket of the tunnel, and keeps them current.

mod message;

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::Weak;
use std::time::Duration;

use raven_plan::NatType;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use self::message::ChangeRequest;
pub(crate) use self::message::{Response, binding_response, is_stun};

const MAX_ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The refresh interval, below the 30 s after which NATs may forget a mapping.
const REFRESH_INTERVAL: Duration = Duration::from_secs(25);
const REDETECT_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DetectedNat {
    pub(crate) nat: NatType,
    pub(crate) address: SocketAddrV4,
}

/// The current state of NAT detection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DetectionState {
    /// The last result. It is kept while no server responds.
    pub(crate) detected: Option<DetectedNat>,
    pub(crate) error: Option<String>,
}

pub(crate) struct Client {
    socket: Weak<UdpSocket>,
    responses: mpsc::Receiver<(SocketAddrV4, Response)>,
}

/// One Binding transaction: the response and where it came from.
trait Binding {
    async fn binding(
        &mut self,
        server: SocketAddrV4,
        change: ChangeRequest,
    ) -> Option<(SocketAddrV4, Response)>;
}

impl Binding for Client {
    async fn binding(
        &mut self,
        server: SocketAddrV4,
        change: ChangeRequest,
    ) -> Option<(SocketAddrV4, Response)> {
        let mut id = [0; 12];
        getrandom::fill(&mut id).ok()?;
        for _ in 0..MAX_ATTEMPTS {
            self.socket
                .upgrade()?
                .send_to(&message::request(id, change), server)
                .ok()?;
            let response = timeout(ATTEMPT_TIMEOUT, async {
                loop {
                    let (from, response) = self.responses.recv().await?;
                    if response.id == id {
                        return Some((from, response));
                    }
                }
            });
            if let Ok(response) = response.await {
                return response;
            }
        }
        None
    }
}

impl Client {
    pub(crate) fn new(socket: Weak<UdpSocket>, responses: mpsc::Receiver<(SocketAddrV4, Response)>) -> Self {
        Self { socket, responses }
    }

    /// Runs NAT detection against `servers`, unless the list is empty, until the channel closes.
    pub(crate) async fn run(
        mut self,
        node_ip: Ipv4Addr,
        mut servers: watch::Receiver<Vec<String>>,
        state: watch::Sender<DetectionState>,
    ) {
        loop {
            let names = servers.borrow_and_update().clone();
            tokio::select! {
                () = self.detect_and_refresh(&names, node_ip, &state) => {}
                changed = servers.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Detects once, and returns when the result needs another check.
    async fn detect_and_refresh(
        &mut self,
        names: &[String],
        node_ip: Ipv4Addr,
        state: &watch::Sender<DetectionState>,
    ) {
        if names.is_empty() {
            state.send_replace(DetectionState::default());
            return std::future::pending().await;
        }
        let Some((server, detected)) = detect(self, &resolve(names).await, node_ip).await else {
            let error = format!("no STUN server responds: {}", names.join(", "));
            state.send_modify(|state| state.error = Some(error));
            return tokio::time::sleep(RETRY_DELAY).await;
        };
        state.send_replace(DetectionState {
            detected: Some(detected),
            error: None,
        });
        let until = Instant::now() + REDETECT_INTERVAL;
        while Instant::now() < until {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let response = self.binding(server, ChangeRequest::Nothing).await;
            if response.is_none_or(|(_, response)| response.mapped != detected.address) {
                return;
            }
        }
    }
}

async fn resolve(names: &[String]) -> Vec<SocketAddrV4> {
    let mut servers = Vec::new();
    for name in names {
        if let Ok(Ok(mut addresses)) = timeout(DNS_TIMEOUT, tokio::net::lookup_host(name)).await {
            servers.extend(addresses.find_map(|address| match address {
                SocketAddr::V4(address) => Some(address),
                SocketAddr::V6(_) => None,
            }));
        }
    }
    servers
}

/// Detects the NAT type with the tests of RFC 5780, section 4. Returns the server that responded, and the result.
///
/// Detecting a symmetric NAT needs a second server address, and detecting a permissive filter needs one server with
/// two addresses. If these are not available, the most common type is assumed: a port-restricted cone.
async fn detect(
    client: &mut impl Binding,
    servers: &[SocketAddrV4],
    node_ip: Ipv4Addr,
) -> Option<(SocketAddrV4, DetectedNat)> {
    let mut servers = servers.iter().copied();
    let (server, first) = loop {
        let server = servers.next()?;
        if let Some((_, response)) = client.binding(server, ChangeRequest::Nothing).await {
            break (server, response);
        }
    };
    let result = |nat| {
        Some((
            server,
            DetectedNat {
                nat,
                address: first.mapped,
            },
        ))
    };
    if *first.mapped.ip() == node_ip {
        return result(NatType::None);
    }
    // Test filtering first, because the mapping test opens the NAT's filter for the server's other address. A repeated
    // detection may still find that filter open and mistake a restricted cone for a full cone. That is harmless,
    // because hole punching works the same for both.
    let mut cone = NatType::PortRestrictedCone;
    if first.other_address.is_some() {
        let response = client.binding(server, ChangeRequest::AddressAndPort).await;
        if response.is_some_and(|(from, _)| from.ip() != server.ip()) {
            cone = NatType::FullCone;
        } else if client
            .binding(server, ChangeRequest::Port)
            .await
            .is_some_and(|(from, _)| from != server)
        {
            cone = NatType::RestrictedCone;
        }
    }
    // Send to the server's other IP address, but not to its other port. The NAT's filter must stay closed to that port
    // for the next detection.
    let other = first
        .other_address
        .map(|other| SocketAddrV4::new(*other.ip(), server.port()));
    for second in other.into_iter().chain(servers).filter(|it| *it != server) {
        if let Some((_, response)) = client.binding(second, ChangeRequest::Nothing).await {
            return result(if response.mapped == first.mapped {
                cone
            } else {
                NatType::Symmetric
            });
        }
    }
    result(cone)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A NAT in front of servers on 203.0.113.1 and .2, which may be one server with both addresses.
    struct SimulatedNat {
        nat: NatType,
        one_server: bool,
        contacted: Vec<SocketAddrV4>,
    }

    fn server(last_octet: u8, port: u16) -> SocketAddrV4 {
        SocketAddrV4::new(Ipv4Addr::new(203, 0, 113, last_octet), port)
    }

    const NODE: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 2);

    impl Binding for SimulatedNat {
        async fn binding(
            &mut self,
            to: SocketAddrV4,
            change: ChangeRequest,
        ) -> Option<(SocketAddrV4, Response)> {
            let last_octet = to.ip().octets()[3];
            self.contacted.push(to);
            let from = match change {
                ChangeRequest::Nothing => to,
                ChangeRequest::Port => server(last_octet, 3479),
                ChangeRequest::AddressAndPort => server(3 - last_octet, 3479),
            };
            let (passes_filter, mapped) = match self.nat {
                NatType::None | NatType::Undefined => (true, SocketAddrV4::new(NODE, 4500)),
                NatType::FullCone => (true, server(9, 4500)),
                NatType::RestrictedCone => (
                    self.contacted.iter().any(|it| it.ip() == from.ip()),
                    server(9, 4500),
                ),
                NatType::PortRestrictedCone => (self.contacted.contains(&from), server(9, 4500)),
                NatType::Symmetric => (from == to, server(9, last_octet.into())),
            };
            let other_address = self.one_server.then(|| server(2, 3479));
            (passes_filter && last_octet <= 2).then_some((
                from,
                Response {
                    id: [0; 12],
                    mapped,
                    other_address,
                },
            ))
        }
    }

    #[tokio::test]
    async fn detects_the_nat_types_that_the_servers_can_distinguish() {
        use NatType::{FullCone, PortRestrictedCone, RestrictedCone, Symmetric};
        for (nat, one_server, servers, expected) in [
            (NatType::None, true, &[1][..], Some(NatType::None)),
            (FullCone, true, &[1], Some(FullCone)),
            (RestrictedCone, true, &[1], Some(RestrictedCone)),
            (PortRestrictedCone, true, &[1], Some(PortRestrictedCone)),
            (Symmetric, true, &[7, 1], Some(Symmetric)),
            (Symmetric, false, &[1, 7, 2], Some(Symmetric)),
            (Symmetric, false, &[1], Some(PortRestrictedCone)),
            (FullCone, false, &[1, 2], Some(PortRestrictedCone)),
            (FullCone, true, &[7], None),
        ] {
            let mut model = SimulatedNat {
                nat,
                one_server,
                contacted: Vec::new(),
            };
            let addresses: Vec<_> = servers
                .iter()
                .map(|last_octet| server(*last_octet, 3478))
                .collect();
            let detected = detect(&mut model, &addresses, NODE).await.map(|(_, it)| it.nat);
            assert_eq!(detected, expected, "{nat:?} {one_server} {servers:?}");
        }
    }
}
