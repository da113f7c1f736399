//! The tunnel's wire format and session state machine, without sockets, clocks or threads.
//!
//! A hub reaches a cluster through a WebSocket that the cluster's agent opened, shared by many byte streams. [`Frame`]
//! is one binary message in the format of `rancher/remotedialer` v0.3.0, so Clusternet's agents and hubs can be the
//! peer. [`Session`] is the state of one end. The caller moves messages between socket and session and supplies the
//! time. The session decides who may open streams, when the peer is paused or dead, and how much memory it may use
//! ([`Limits`]).
//!
//! WebSocket framing, TLS, dialing and reconnecting belong to `tunnel`. Hub-to-hub peering is not supported.

mod frame;
pub mod fuzz;
mod limits;
mod payload;
mod ping;
mod receive_buffer;
mod session;
mod varint;

pub use frame::{Frame, FrameError, Kind, MAX_TEXT, StreamId};
pub use limits::Limits;
pub use payload::Payload;
pub use session::{
    CloseReason, Config, DialError, Event, Incoming, Outgoing, Read, Role, Session, SessionEnd, Stats, Write,
};
