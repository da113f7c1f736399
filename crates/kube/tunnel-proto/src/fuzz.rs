//! Fuzz target bodies: arbitrary bytes from a peer, and the invariants that must hold afterwards.

use std::time::Duration;

use bytes::Bytes;

use crate::{Config, Event, Frame, Incoming, Kind, Limits, Outgoing, Read, Role, Session};

/// Decodes one message. Decoding must not panic, and a decoded frame must round-trip.
pub fn fuzz_frame(bytes: &[u8]) {
    if let Ok(frame) = Frame::decode(Bytes::copy_from_slice(bytes)) {
        let decoded = Frame::decode(frame.encode()).expect("an encoded frame decodes");
        assert_eq!(frame, decoded);
        if let Kind::Data(payload) = &frame.kind {
            assert!(bytes.ends_with(payload));
        }
    }
}

/// Feeds messages to a session of each role, and checks that memory stays bounded. Each message has a prefix byte: the
/// low bits are its length, and the highest bit marks a ping.
pub fn fuzz_session(bytes: &[u8]) {
    let limits = Limits {
        pause_above: 64,
        resume_below: 16,
        stream_unread_hard_limit: 256,
        session_unread_soft_limit: 256,
        session_unread_hard_limit: 512,
        max_streams: 4,
        ..Limits::default()
    };
    for role in [Role::Hub, Role::Agent] {
        let config = Config {
            role,
            cluster_id: "fuzz".to_owned(),
            session_id: 1,
            first_frame_id: 7,
            limits: limits.clone(),
        };
        let mut session = Session::new(config, Duration::ZERO);
        let mut now = Duration::ZERO;
        if role == Role::Hub {
            session.dial("tcp", "a:1").expect("a new session can dial");
        }
        let mut rest = bytes;
        while let Some((length, tail)) = rest.split_first() {
            let (is_ping, length) = (*length & 0x80 != 0, *length & 0x7f);
            let (message, tail) = tail.split_at(tail.len().min(usize::from(length)));
            rest = tail;
            now += Duration::from_millis(u64::from(length));
            let message = Bytes::copy_from_slice(message);
            let message = if is_ping {
                Incoming::Ping(message)
            } else {
                Incoming::Binary(message)
            };
            session.handle_message(message, now);
            session.handle_timeout(now);
            drain(&mut session, now, length % 3);
            let stats = session.stats();
            assert!(
                stats.unread_bytes <= limits.session_unread_hard_limit,
                "{stats:?}"
            );
            assert!(stats.streams <= limits.max_streams, "{stats:?}");
        }
    }
}

fn drain(session: &mut Session, now: Duration, reaction: u8) {
    while let Some(event) = session.poll_event() {
        match event {
            Event::Opened { stream, .. } => match reaction {
                0 => session.fail(stream, "refused"),
                1 => session.release(stream, now),
                _ => {
                    session.write(stream, b"hello");
                    assert!(
                        !matches!(session.read(stream, 8), Read::Bytes(_)),
                        "a new stream has no data"
                    );
                }
            },
            Event::Readable(stream) => while let Read::Bytes(_) = session.read(stream, 8) {},
            Event::Writable(_) | Event::Ended(_) => {}
        }
    }
    while let Some(message) = session.poll_transmit() {
        if let Outgoing::Frame(bytes) = message {
            Frame::decode(bytes).expect("a session sends only valid frames");
        }
    }
}
