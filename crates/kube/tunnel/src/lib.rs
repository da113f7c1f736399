//! Byte streams through a WebSocket that the agent opened: the I/O layer around `tunnel_proto::Session`.
//!
//! A hub keeps a [`Registry`] of upgraded sockets, one per cluster, and dials through them. An agent runs
//! [`client::run`], which connects, reconnects forever and dials the targets that its [`Dialer`] allows. Upgrades
//! (exec, attach, port-forward) pass as opaque bytes. Sockets come from a [`Connector`], so that a simulation can
//! supply pipes; timers use Tokio's clock.
//!
//! HTTP through the tunnel, authentication and the set of clusters belong to `hub`.
//!
//! # Interoperability
//! `tests/it/interop.rs` runs this crate against `github.com/rancher/remotedialer` v0.3.0 in both roles: sessions and
//! pings work, 16 MiB streams pass under back-pressure, and dial errors arrive. remotedialer has one flag for "paused
//! by the peer" and "pausing the peer", so it stalls forever on a stream with more than 2 MiB of back-pressure in
//! *both* directions. This cannot happen when both ends are Tombolo.

mod bridge;
pub mod client;
mod connector;
mod dialer;
mod handshake;
mod link;
mod metrics;
mod progress;
mod registry;
mod stream;

pub use connector::{BoxIo, Connector, Io, TlsConnector};
pub use dialer::{AllowList, Dialer, DialerError, TcpDialer};
pub use handshake::{HandshakeError, is_upgrade, switch_protocols};
pub use metrics::Metrics;
pub use registry::{ConnectedCluster, DialFailure, Registry};
pub use stream::TunnelStream;
pub use tunnel_proto::{CloseReason, Limits, SessionEnd, Stats};
