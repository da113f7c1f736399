use super::*;
use crate::Limits;

const START: Duration = Duration::ZERO;

fn config(role: Role) -> Config {
    Config {
        role,
        cluster_id: "edge-7".to_owned(),
        session_id: 9,
        first_frame_id: 100,
        limits: Limits {
            pause_above: 100,
            resume_below: 20,
            stream_unread_hard_limit: 400,
            session_unread_soft_limit: 300,
            session_unread_hard_limit: 600,
            stream_unsent_limit: 50,
            max_streams: 3,
            ..Limits::default()
        },
    }
}

/// A session that has sent its first ping.
fn session(role: Role) -> Session {
    let mut session = Session::new(config(role), START);
    assert_eq!(drain_frames(&mut session), ["ping"]);
    session
}

fn receive(session: &mut Session, stream: i64, kind: Kind) {
    let frame = Frame {
        id: 1,
        stream: StreamId(stream),
        kind,
    };
    session.handle_message(Incoming::Binary(frame.encode()), START);
}

fn connect(session: &mut Session, stream: i64, target: &str) {
    receive(
        session,
        stream,
        Kind::Connect(Bytes::copy_from_slice(target.as_bytes())),
    );
}

fn receive_data(session: &mut Session, stream: i64, size: usize) {
    receive(session, stream, Kind::Data(vec![7; size].into()));
}

/// Drains the session's outgoing frames, formatted as `STREAM_ID:FRAME`.
fn drain_frames(session: &mut Session) -> Vec<String> {
    std::iter::from_fn(|| session.poll_transmit())
        .map(|message| match message {
            Outgoing::Ping(_) => "ping".to_owned(),
            Outgoing::Close => "close".to_owned(),
            Outgoing::Frame(bytes) => {
                let frame = Frame::decode(bytes).unwrap();
                let description = match frame.kind {
                    Kind::Data(bytes) => format!("data {}", bytes.len()),
                    Kind::Connect(target) => format!("connect {}", String::from_utf8_lossy(&target)),
                    Kind::Error(text) => format!("error {text}"),
                    Kind::Pause => "pause".to_owned(),
                    Kind::Resume => "resume".to_owned(),
                    Kind::AddClient | Kind::RemoveClient | Kind::Unknown(_) => {
                        panic!("a session never sends this")
                    }
                };
                format!("{}:{description}", frame.stream)
            }
        })
        .collect()
}

fn drain_events(session: &mut Session) -> Vec<Event> {
    std::iter::from_fn(|| session.poll_event()).collect()
}

#[test]
fn a_hub_numbers_streams_from_two_and_writes_at_once() {
    let mut hub = session(Role::Hub);
    let first = hub.dial("tcp", "10.0.0.1:443").unwrap();
    assert_eq!(hub.write(first, b"hello"), Write::Accepted(5));
    assert_eq!(hub.write(first, b" again"), Write::Accepted(6));
    hub.dial("tcp", "b:1").unwrap();
    assert_eq!(
        drain_frames(&mut hub),
        ["2:connect tcp/10.0.0.1:443", "3:connect tcp/b:1", "2:data 11"]
    );
}

#[test]
fn a_hub_refuses_to_dial_for_an_agent() {
    let mut hub = session(Role::Hub);
    connect(&mut hub, 2, "tcp/internal:443");
    assert_eq!(
        hub.ended(),
        Some(&SessionEnd::Protocol("an agent asked the hub to dial"))
    );
    assert_eq!(drain_frames(&mut hub), ["close"]);
    assert_eq!(session(Role::Agent).dial("tcp", "a:1"), Err(DialError::Role));
}

#[test]
fn a_protocol_violation_ends_the_session() {
    let mut agent = session(Role::Agent);
    agent.handle_message(Incoming::Text, START);
    assert_eq!(
        agent.ended(),
        Some(&SessionEnd::Protocol("a message is not binary"))
    );
    let mut agent = session(Role::Agent);
    connect(&mut agent, 2, "noslash");
    assert!(matches!(agent.ended(), Some(SessionEnd::Protocol(_))));
    let mut agent = session(Role::Agent);
    agent.handle_message(Incoming::Binary(Bytes::from_static(&[0x80])), START);
    assert!(matches!(agent.ended(), Some(SessionEnd::Frame(_))));
    let mut agent = session(Role::Agent);
    agent.handle_message(Incoming::Binary(vec![0; (4 << 20) + 1].into()), START);
    assert!(matches!(agent.ended(), Some(SessionEnd::Frame(_))));
}

#[test]
fn unknown_streams_get_one_error_for_data_and_other_frames_are_ignored() {
    let mut hub = session(Role::Hub);
    receive_data(&mut hub, 55, 1);
    receive_data(&mut hub, 55, 1);
    receive(&mut hub, 56, Kind::Pause);
    receive(&mut hub, 56, Kind::Error("EOF".to_owned()));
    receive(&mut hub, 56, Kind::Unknown(99));
    assert_eq!(drain_frames(&mut hub), ["55:error no stream edge-7/9/55"]);
    assert_eq!(hub.ended(), None);
}

#[test]
fn a_peers_error_is_echoed_once_and_read_after_the_buffered_bytes() {
    let mut hub = session(Role::Hub);
    let stream = hub.dial("tcp", "a:1").unwrap();
    drain_frames(&mut hub);
    assert_eq!(hub.read(stream, 10), Read::Blocked);
    receive_data(&mut hub, 2, 5);
    receive(&mut hub, 2, Kind::Error("dial tcp a:1: refused".to_owned()));
    receive(&mut hub, 2, Kind::Error("dial tcp a:1: refused".to_owned()));
    assert_eq!(drain_frames(&mut hub), ["2:error dial tcp a:1: refused"]);
    assert_eq!(drain_events(&mut hub), [Event::Readable(stream)]);
    let reason = CloseReason::Error("dial tcp a:1: refused".to_owned());
    assert_eq!(hub.write(stream, b"x"), Write::Closed(reason.clone()));
    assert_eq!(hub.read(stream, 10), Read::Bytes(Bytes::from_static(&[7; 5])));
    assert_eq!(hub.read(stream, 10), Read::Closed(reason));
    hub.release(stream, START);
    assert_eq!(hub.stats().streams, 0);
}

#[test]
fn shutdown_sends_the_last_bytes_then_eof() {
    let mut hub = session(Role::Hub);
    let stream = hub.dial("tcp", "a:1").unwrap();
    hub.write(stream, b"bye");
    hub.shutdown(stream);
    assert_eq!(hub.write(stream, b"x"), Write::Closed(CloseReason::Local));
    assert_eq!(
        drain_frames(&mut hub),
        ["2:connect tcp/a:1", "2:data 3", "2:error EOF"]
    );
    assert_eq!(hub.read(stream, 10), Read::Closed(CloseReason::Local));
}

#[test]
fn a_released_stream_waits_for_a_live_pausing_peer() {
    let mut agent = session(Role::Agent);
    connect(&mut agent, 2, "tcp/a:1");
    receive(&mut agent, 2, Kind::Pause);
    agent.write(StreamId(2), b"bye");
    agent.release(StreamId(2), START);
    for minute in 1..600 {
        let now = Duration::from_mins(minute);
        agent.handle_message(Incoming::Pong, now);
        agent.handle_timeout(now);
        assert_eq!(drain_frames(&mut agent), ["ping"], "minute {minute}");
    }
    receive(&mut agent, 2, Kind::Resume);
    assert_eq!(drain_frames(&mut agent), ["2:data 3", "2:error EOF"]);
    assert_eq!(agent.stats().streams, 0);
}

#[test]
fn evicts_the_oldest_released_stream_under_pressure() {
    const EVICTED: &str = "error evicted as the oldest closed stream with unsent data, to free capacity";
    // The limits are three streams and 100 bytes. Each stream holds 50.
    let full_session = |released: &[i64]| {
        let mut agent = session(Role::Agent);
        agent.config.limits.session_unsent_limit = 100;
        for stream in 2..5 {
            connect(&mut agent, stream, "tcp/a:1");
            receive(&mut agent, stream, Kind::Pause);
        }
        agent.write(StreamId(2), &[0; 50]);
        agent.write(StreamId(3), &[0; 50]);
        for (second, stream) in (1..).zip(released) {
            agent.release(StreamId(*stream), Duration::from_secs(second));
        }
        drain_frames(&mut agent);
        agent
    };
    for (released, evicted) in [(&[3, 2][..], Some(3)), (&[2], Some(2)), (&[], None)] {
        let expected_errors: Vec<String> = evicted
            .iter()
            .map(|stream| format!("{stream}:{EVICTED}"))
            .collect();
        let mut agent = full_session(released);
        agent.write(StreamId(4), b"x");
        assert_eq!(
            drain_frames(&mut agent),
            expected_errors,
            "evicted at the byte limit, {released:?}"
        );
        let mut agent = full_session(released);
        connect(&mut agent, 5, "tcp/a:1");
        let rejected = vec!["5:error too many streams (limit 3)".to_owned()];
        let expected = if expected_errors.is_empty() {
            rejected
        } else {
            expected_errors
        };
        assert_eq!(
            drain_frames(&mut agent),
            expected,
            "evicted at the stream limit, {released:?}"
        );
    }
}

#[test]
fn pause_blocks_the_writer_until_resume() {
    let mut hub = session(Role::Hub);
    let stream = hub.dial("tcp", "a:1").unwrap();
    drain_frames(&mut hub);
    receive(&mut hub, 2, Kind::Pause);
    assert_eq!(hub.write(stream, &[0; 80]), Write::Accepted(50));
    assert_eq!(hub.write(stream, &[0; 30]), Write::Blocked);
    assert_eq!(drain_frames(&mut hub), Vec::<String>::new());
    receive(&mut hub, 2, Kind::Resume);
    assert_eq!(drain_frames(&mut hub), ["2:data 50"]);
    assert_eq!(drain_events(&mut hub), [Event::Writable(stream)]);
}

#[test]
fn both_ends_may_pause_each_other_at_once() {
    let mut hub = session(Role::Hub);
    let stream = hub.dial("tcp", "a:1").unwrap();
    drain_frames(&mut hub);
    receive(&mut hub, 2, Kind::Pause);
    receive_data(&mut hub, 2, 101);
    assert_eq!(
        drain_frames(&mut hub),
        ["2:pause"],
        "a paused end still pauses its peer"
    );
    hub.write(stream, b"x");
    assert!(matches!(hub.read(stream, 90), Read::Bytes(_)));
    assert_eq!(
        drain_frames(&mut hub),
        ["2:resume"],
        "resuming the peer does not resume this end"
    );
    receive(&mut hub, 2, Kind::Resume);
    assert_eq!(drain_frames(&mut hub), ["2:data 1"]);
}

#[test]
fn a_peer_that_ignores_pause_loses_the_stream_only() {
    let mut agent = session(Role::Agent);
    connect(&mut agent, 2, "tcp/a:1");
    connect(&mut agent, 3, "tcp/b:1");
    for _ in 0..5 {
        receive_data(&mut agent, 2, 100);
    }
    let out = drain_frames(&mut agent);
    assert_eq!(
        out,
        ["2:pause", "2:error more than 400 bytes unread: pause was ignored"]
    );
    assert_eq!(agent.stats().unread_bytes, 0);
    receive_data(&mut agent, 3, 10);
    assert!(matches!(agent.read(StreamId(3), 10), Read::Bytes(_)));
}

#[test]
fn the_session_limit_ends_the_largest_stream() {
    let mut agent = session(Role::Agent);
    for stream in 2..5 {
        connect(&mut agent, stream, "tcp/a:1");
    }
    for _ in 0..4 {
        receive_data(&mut agent, 2, 60);
        receive_data(&mut agent, 3, 59);
    }
    receive_data(&mut agent, 4, 30);
    drain_frames(&mut agent);
    receive_data(&mut agent, 4, 100);
    receive_data(&mut agent, 4, 10);
    let out = drain_frames(&mut agent);
    assert_eq!(out, ["2:error more than 600 bytes unread: pause was ignored"]);
    assert!(agent.stats().unread_bytes <= 600);
}

#[test]
fn session_pressure_pauses_and_resumes_small_streams() {
    let mut agent = session(Role::Agent);
    for stream in 2..5 {
        connect(&mut agent, stream, "tcp/a:1");
    }
    for stream in 2..5 {
        receive_data(&mut agent, stream, 100);
    }
    receive_data(&mut agent, 4, 1);
    assert_eq!(drain_frames(&mut agent), ["4:pause"]);
    agent.read(StreamId(4), 95);
    assert_eq!(
        drain_frames(&mut agent),
        Vec::<String>::new(),
        "the session is still under memory pressure"
    );
    agent.read(StreamId(2), 100);
    assert_eq!(drain_frames(&mut agent), ["4:resume"]);
}

#[test]
fn rejects_streams_beyond_the_limit() {
    let mut agent = session(Role::Agent);
    for stream in 2..6 {
        connect(&mut agent, stream, "tcp/a:1");
    }
    assert_eq!(drain_frames(&mut agent), ["5:error too many streams (limit 3)"]);
    connect(&mut agent, 6, &format!("tcp/{}", "a".repeat(100)));
    assert_eq!(
        drain_frames(&mut agent),
        ["6:error the address is longer than 100 bytes"]
    );
    let mut hub = session(Role::Hub);
    assert_eq!(
        hub.dial("tcp", &"a".repeat(97)),
        Err(DialError::TargetTooLong { size: 101 })
    );
    for _ in 0..3 {
        hub.dial("tcp", "a:1").unwrap();
    }
    assert_eq!(
        hub.dial("tcp", "a:1"),
        Err(DialError::TooManyStreams { limit: 3 })
    );
}

#[test]
fn pings_and_notices_a_dead_peer() {
    let seconds = Duration::from_secs;
    let mut hub = session(Role::Hub);
    let stream = hub.dial("tcp", "a:1").unwrap();
    drain_frames(&mut hub);
    hub.read(stream, 1);
    assert_eq!(hub.poll_timeout(), Some(seconds(20)));
    hub.handle_timeout(seconds(20));
    assert_eq!(drain_frames(&mut hub), ["ping"]);
    hub.handle_message(Incoming::Pong, seconds(21));
    hub.handle_timeout(seconds(40));
    assert_eq!(drain_frames(&mut hub), ["ping"]);
    assert_eq!(hub.poll_timeout(), Some(seconds(50)));
    hub.handle_timeout(seconds(50));
    let end = SessionEnd::PeerSilent {
        silent_for: seconds(29),
    };
    assert_eq!(
        drain_events(&mut hub),
        [Event::Readable(stream), Event::Ended(end.clone())]
    );
    assert_eq!(hub.read(stream, 1), Read::Closed(CloseReason::Session(end)));
    assert_eq!(hub.poll_timeout(), None);
    assert_eq!(drain_frames(&mut hub), ["close"]);
}

#[test]
fn the_silence_limit_follows_the_announced_interval() {
    let cases: [(&[u8], u64); 6] = [
        (b"", 29_000),
        (b"every-ms=2000", 29_000),
        (b"every-ms=50000", 59_000),
        (b"every-ms=0", 29_000),
        (b"every-ms=4294967295", 69_000),
        (b"anything else", 29_000),
    ];
    for (payload, on_hub) in cases {
        for (role, expected) in [(Role::Hub, on_hub), (Role::Agent, 29_000)] {
            let mut session = session(role);
            session.handle_message(Incoming::Ping(Bytes::from_static(payload)), START);
            let mut now = START;
            while session.ended().is_none() {
                now = session.poll_timeout().unwrap();
                session.handle_timeout(now);
            }
            let payload = String::from_utf8_lossy(payload);
            assert_eq!(now, Duration::from_millis(expected), "{role:?} {payload:?}");
        }
    }
}

#[test]
fn a_hub_pings_only_when_the_agents_ping_is_overdue() {
    for (role, expected) in [(Role::Hub, &[82][..]), (Role::Agent, &[20, 40, 60, 80])] {
        let mut session = session(role);
        let pings = (0..=85).filter(|second| {
            let now = Duration::from_secs(*second);
            session.handle_timeout(now);
            if [0, 20, 40, 60].contains(second) {
                session.handle_message(Incoming::Ping(Bytes::new()), now);
            }
            drain_frames(&mut session) == ["ping"]
        });
        assert_eq!(pings.collect::<Vec<_>>(), expected, "{role:?}");
    }
}

#[test]
fn a_payload_arrives_intact_for_any_size_and_window() {
    for size in [1, 1_000, Limits::PAYLOAD - 1, Limits::PAYLOAD] {
        for unsent_limit in [999, Limits::PAYLOAD - 1, Limits::PAYLOAD] {
            let mut hub = session(Role::Hub);
            hub.config.limits.stream_unsent_limit = unsent_limit;
            let stream = hub.dial("tcp", "a:1").unwrap();
            drain_frames(&mut hub);
            let bytes: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
            let (mut payload, mut arrived) = (Payload::default(), Vec::new());
            bytes::BufMut::put_slice(&mut payload.spare(), &bytes);
            while !payload.bytes().is_empty() {
                hub.write_payload(stream, &mut payload);
                let Some(Outgoing::Frame(frame)) = hub.poll_transmit() else {
                    panic!("{size} in {unsent_limit}: nothing is sent");
                };
                if let Kind::Data(part) = Frame::decode(frame).unwrap().kind {
                    arrived.extend_from_slice(&part);
                }
            }
            assert!(arrived == bytes, "{size} in {unsent_limit}");
            assert_eq!(hub.stats().unsent_bytes, 0);
        }
    }
}

#[test]
fn write_progress_on_a_full_socket_counts_as_liveness() {
    let mut hub = session(Role::Hub);
    hub.handle_progress(Duration::from_secs(10));
    hub.handle_timeout(Duration::from_secs(35));
    assert_eq!(hub.ended(), None);
}

#[test]
fn a_hundred_thousand_one_byte_frames_stay_bounded() {
    let mut agent = session(Role::Agent);
    connect(&mut agent, 2, "tcp/a:1");
    for stream in 0..100_000 {
        receive_data(&mut agent, 2, 1);
        receive_data(&mut agent, 10 + stream, 1);
        receive(&mut agent, 10 + stream, Kind::Error("x".to_owned()));
    }
    let stats = agent.stats();
    assert!(stats.unread_bytes <= 400);
    assert!(drain_frames(&mut agent).len() < 2 * MAX_QUEUED_ERRORS);
    for stream in 0..100_000 {
        connect(&mut agent, 1_000 + stream, "tcp/a:1");
    }
    assert!(drain_frames(&mut agent).len() < 2 * MAX_QUEUED_ERRORS);
    assert!(agent.stats().streams <= 3);
}
