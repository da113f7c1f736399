//! Two sessions over a simulated link, checked against a model: each reader sees a prefix of what the other end wrote
//! (all of it after an orderly shutdown), and no stream stalls once both ends read.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proptest::prelude::*;
use tunnel_proto::{
    CloseReason, Config, Event, Incoming, Limits, Outgoing, Read, Role, Session, StreamId, Write,
};

/// One step. `end` is 0 for the hub and 1 for the agent, and `stream` is an index into the open streams.
#[derive(Debug, Clone)]
enum Op {
    Dial,
    Write {
        end: usize,
        stream: usize,
        size: usize,
    },
    Read {
        end: usize,
        stream: usize,
        size: usize,
    },
    Shutdown {
        end: usize,
        stream: usize,
    },
    Fail {
        end: usize,
        stream: usize,
    },
    /// Delivers a number of messages from one end.
    Deliver {
        end: usize,
        messages: usize,
    },
    Advance {
        millis: u64,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let end = 0..2_usize;
    let stream = 0..6_usize;
    prop_oneof![
        2 => Just(Op::Dial),
        8 => (end.clone(), stream.clone(), 1..400_usize)
            .prop_map(|(end, stream, size)| Op::Write { end, stream, size }),
        6 => (end.clone(), stream.clone(), 1..400_usize)
            .prop_map(|(end, stream, size)| Op::Read { end, stream, size }),
        1 => (end.clone(), stream.clone()).prop_map(|(end, stream)| Op::Shutdown { end, stream }),
        1 => (end.clone(), stream).prop_map(|(end, stream)| Op::Fail { end, stream }),
        8 => (end, 1..6_usize).prop_map(|(end, messages)| Op::Deliver { end, messages }),
        1 => (1..4_000_u64).prop_map(|millis| Op::Advance { millis }),
    ]
}

/// The expected state of one direction of one stream.
#[derive(Debug, Default)]
struct Direction {
    written: u64,
    read: u64,
    /// The writer shut down gracefully.
    is_shut_down: bool,
    /// The stream was aborted or the reader's end closed, so bytes may be lost.
    lossy: bool,
}

struct Simulation {
    /// The hub (end 0) and the agent (end 1).
    ends: [Session; 2],
    /// The messages in flight from each end.
    links: [VecDeque<Outgoing>; 2],
    streams: Vec<StreamId>,
    /// The streams whose Connect the agent has received.
    opened: Vec<StreamId>,
    model: BTreeMap<(usize, StreamId), Direction>,
    now: Duration,
}

fn limits() -> Limits {
    Limits {
        pause_above: 500,
        resume_below: 100,
        stream_unread_hard_limit: 1 << 20,
        session_unread_soft_limit: 1_200,
        session_unread_hard_limit: 1 << 20,
        stream_unsent_limit: 300,
        session_unsent_limit: 800,
        max_payload: 128,
        max_streams: 64,
        ..Limits::default()
    }
}

/// Returns the expected byte at an offset in one direction of a stream.
fn byte_at(end: usize, stream: StreamId, offset: u64) -> u8 {
    (offset.wrapping_mul(31) ^ (stream.0 as u64).wrapping_mul(7) ^ (end as u64)) as u8
}

impl Simulation {
    fn new() -> Self {
        let end = |role| {
            let config = Config {
                role,
                cluster_id: "c".to_owned(),
                session_id: 1,
                first_frame_id: i64::MAX - 5,
                limits: limits(),
            };
            Session::new(config, Duration::ZERO)
        };
        Self {
            ends: [end(Role::Hub), end(Role::Agent)],
            links: [VecDeque::new(), VecDeque::new()],
            streams: Vec::new(),
            opened: Vec::new(),
            model: BTreeMap::new(),
            now: Duration::ZERO,
        }
    }

    fn opened_stream_id(&self, end: usize, stream: usize) -> Option<StreamId> {
        let ids = if end == 0 { &self.streams } else { &self.opened };
        ids.get(stream % ids.len().max(1)).copied()
    }

    fn write(&mut self, end: usize, stream: StreamId, size: usize) {
        let direction = self.model.entry((end, stream)).or_default();
        let bytes: Vec<u8> = (0..size as u64)
            .map(|n| byte_at(end, stream, direction.written + n))
            .collect();
        match self.ends[end].write(stream, &bytes) {
            Write::Accepted(accepted) => direction.written += accepted as u64,
            Write::Blocked => assert!(
                self.ends[end].stats().unsent_bytes > 0,
                "a write blocked although the send buffer is empty"
            ),
            Write::Closed(_) => {}
        }
    }

    /// Returns whether anything was read.
    fn read(&mut self, end: usize, stream: StreamId, size: usize) -> bool {
        let direction = self.model.entry((1 - end, stream)).or_default();
        match self.ends[end].read(stream, size) {
            Read::Bytes(bytes) => {
                assert!(!bytes.is_empty() && bytes.len() <= size);
                for byte in bytes {
                    assert_eq!(
                        byte,
                        byte_at(1 - end, stream, direction.read),
                        "at {}",
                        direction.read
                    );
                    direction.read += 1;
                }
                assert!(direction.read <= direction.written);
                true
            }
            Read::Blocked => false,
            Read::Closed(reason) => {
                if !direction.lossy {
                    assert_eq!(reason, CloseReason::Eof);
                    assert!(direction.is_shut_down);
                    assert_eq!(
                        direction.read, direction.written,
                        "a graceful close loses no bytes"
                    );
                }
                false
            }
        }
    }

    fn deliver(&mut self, end: usize, messages: usize) -> bool {
        let mut progressed = false;
        for _ in 0..messages {
            if let Some(message) = self.ends[end].poll_transmit() {
                self.links[end].push_back(message);
                progressed = true;
            }
        }
        for _ in 0..messages {
            let Some(message) = self.links[end].pop_front() else {
                break;
            };
            progressed = true;
            let message = match message {
                Outgoing::Frame(bytes) => Incoming::Binary(bytes),
                Outgoing::Ping(payload) => Incoming::Ping(payload),
                Outgoing::Close => panic!("unexpected close message"),
            };
            self.ends[1 - end].handle_message(message, self.now);
        }
        self.take_events();
        progressed
    }

    fn take_events(&mut self) {
        for end in 0..2 {
            while let Some(event) = self.ends[end].poll_event() {
                match event {
                    Event::Opened {
                        stream,
                        proto,
                        address,
                    } => {
                        assert_eq!((proto.as_str(), address.as_str()), ("tcp", "a:1"));
                        self.opened.push(stream);
                    }
                    Event::Readable(_) | Event::Writable(_) => {}
                    Event::Ended(reason) => panic!("end {end}: {reason}"),
                }
            }
        }
    }

    fn apply(&mut self, op: &Op) {
        match *op {
            Op::Dial => {
                if self.streams.len() < 6 {
                    self.streams
                        .push(self.ends[0].dial("tcp", "a:1").expect("below the stream limit"));
                }
            }
            Op::Write { end, stream, size } => {
                if let Some(stream) = self.opened_stream_id(end, stream) {
                    self.write(end, stream, size);
                }
            }
            Op::Read { end, stream, size } => {
                if let Some(stream) = self.opened_stream_id(end, stream) {
                    self.read(end, stream, size);
                }
            }
            Op::Shutdown { end, stream } => {
                if let Some(stream) = self.opened_stream_id(end, stream) {
                    self.ends[end].shutdown(stream);
                    self.model.entry((end, stream)).or_default().is_shut_down = true;
                    self.model.entry((1 - end, stream)).or_default().lossy = true;
                }
            }
            Op::Fail { end, stream } => {
                if let Some(stream) = self.opened_stream_id(end, stream) {
                    self.ends[end].fail(stream, "failed");
                    self.model.entry((end, stream)).or_default().lossy = true;
                    self.model.entry((1 - end, stream)).or_default().lossy = true;
                }
            }
            Op::Deliver { end, messages } => {
                self.deliver(end, messages);
            }
            Op::Advance { millis } => {
                self.now += Duration::from_millis(millis);
                for end in 0..2 {
                    // Keep the link alive. Peer timeouts have their own tests.
                    self.ends[end].handle_message(Incoming::Pong, self.now);
                    self.ends[end].handle_timeout(self.now);
                }
            }
        }
        for session in &self.ends {
            let stats = session.stats();
            assert!(stats.unsent_bytes <= 800 + 300 * 6, "{stats:?}");
        }
        self.take_events();
    }

    /// Reads all streams until there is no more progress.
    fn drain(&mut self) {
        for _ in 0..10_000 {
            let mut progressed = self.deliver(0, 50) | self.deliver(1, 50);
            for stream in self.streams.clone() {
                progressed |= self.read(0, stream, 64);
                if self.opened.contains(&stream) {
                    progressed |= self.read(1, stream, 64);
                }
            }
            if !progressed {
                return;
            }
        }
        panic!("the link never becomes idle");
    }

    fn check_drained(&mut self) {
        for stream in &self.streams {
            let failed = self
                .model
                .get(&(0, *stream))
                .is_some_and(|direction| direction.lossy);
            assert!(
                failed || self.opened.contains(stream),
                "stream {stream} never arrived"
            );
        }
        for ((end, stream), direction) in &self.model {
            if !direction.lossy {
                assert_eq!(
                    direction.read, direction.written,
                    "stream {stream} from end {end} is stuck"
                );
            }
        }
        for stream in self.streams.clone() {
            for end in 0..2 {
                self.ends[end].release(stream, self.now);
            }
        }
        while self.deliver(0, 50) | self.deliver(1, 50) {}
        for end in &self.ends {
            let stats = end.stats();
            assert_eq!(
                (stats.streams, stats.unread_bytes, stats.unsent_bytes),
                (0, 0, 0),
                "{stats:?}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn streams_keep_order_and_never_stall(ops in prop::collection::vec(op(), 1..200)) {
        let mut sim = Simulation::new();
        for op in &ops {
            sim.apply(op);
        }
        sim.drain();
        sim.check_drained();
    }
}
