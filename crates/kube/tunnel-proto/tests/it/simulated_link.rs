//! Two sessions over a simulated link, checked against a model: each reader sees a prefix of what the other end wrote
//! (all of it after an orderly shutdown), and no stream stalls once both ends read.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proptest::prelude::*;
use tunnel_proto::{
    CloseReason, Config, ConnId, Event, Incoming, Limits, Outgoing, Read, Role, Session, Write,
};

#[derive(Debug, Clone)]
enum Op {
    Dial,
    Write {
        end: usize,
        conn: usize,
        size: usize,
    },
    Read {
        end: usize,
        conn: usize,
        size: usize,
    },
    Shutdown {
        end: usize,
        conn: usize,
    },
    Fail {
        end: usize,
        conn: usize,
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
    let conn = 0..6_usize;
    prop_oneof![
        2 => Just(Op::Dial),
        8 => (end.clone(), conn.clone(), 1..400_usize).prop_map(|(end, conn, size)| Op::Write { end, conn, size }),
        6 => (end.clone(), conn.clone(), 1..400_usize).prop_map(|(end, conn, size)| Op::Read { end, conn, size }),
        1 => (end.clone(), conn.clone()).prop_map(|(end, conn)| Op::Shutdown { end, conn }),
        1 => (end.clone(), conn).prop_map(|(end, conn)| Op::Fail { end, conn }),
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
    ends: [Session; 2],
    links: [VecDeque<Outgoing>; 2],
    conns: Vec<ConnId>,
    /// The streams whose Connect the agent has received.
    opened: Vec<ConnId>,
    model: BTreeMap<(usize, ConnId), Direction>,
    now: Duration,
}

fn limits() -> Limits {
    Limits {
        pause_above: 500,
        resume_below: 100,
        conn_inbox_hard: 1 << 20,
        session_inbox_soft: 1_200,
        session_inbox_hard: 1 << 20,
        conn_outbox: 300,
        session_outbox: 800,
        max_payload: 128,
        max_conns: 64,
        ..Limits::default()
    }
}

/// Returns the expected byte at an offset in one direction of a stream.
fn byte_at(end: usize, conn: ConnId, offset: u64) -> u8 {
    (offset.wrapping_mul(31) ^ (conn.0 as u64).wrapping_mul(7) ^ (end as u64)) as u8
}

impl Simulation {
    fn new() -> Self {
        let end = |role| {
            let config = Config {
                role,
                client_key: "c".to_owned(),
                session_key: 1,
                first_frame: i64::MAX - 5,
                limits: limits(),
            };
            Session::new(config, Duration::ZERO)
        };
        Self {
            ends: [end(Role::Hub), end(Role::Agent)],
            links: [VecDeque::new(), VecDeque::new()],
            conns: Vec::new(),
            opened: Vec::new(),
            model: BTreeMap::new(),
            now: Duration::ZERO,
        }
    }

    fn opened_conn_id(&self, end: usize, conn: usize) -> Option<ConnId> {
        let ids = if end == 0 { &self.conns } else { &self.opened };
        ids.get(conn % ids.len().max(1)).copied()
    }

    fn write(&mut self, end: usize, conn: ConnId, size: usize) {
        let direction = self.model.entry((end, conn)).or_default();
        let bytes: Vec<u8> = (0..size as u64)
            .map(|n| byte_at(end, conn, direction.written + n))
            .collect();
        match self.ends[end].write(conn, &bytes) {
            Write::Accepted(accepted) => direction.written += accepted as u64,
            Write::Blocked => assert!(
                self.ends[end].stats().outbox_bytes > 0,
                "a write blocked although the outbox is empty"
            ),
            Write::Closed(_) => {}
        }
    }

    /// Returns whether anything was read.
    fn read(&mut self, end: usize, conn: ConnId, size: usize) -> bool {
        let direction = self.model.entry((1 - end, conn)).or_default();
        match self.ends[end].read(conn, size) {
            Read::Bytes(bytes) => {
                assert!(!bytes.is_empty() && bytes.len() <= size);
                for byte in bytes {
                    assert_eq!(
                        byte,
                        byte_at(1 - end, conn, direction.read),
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
                    Event::Opened { conn, proto, address } => {
                        assert_eq!((proto.as_str(), address.as_str()), ("tcp", "a:1"));
                        self.opened.push(conn);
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
                if self.conns.len() < 6 {
                    self.conns
                        .push(self.ends[0].dial("tcp", "a:1").expect("below the stream limit"));
                }
            }
            Op::Write { end, conn, size } => {
                if let Some(conn) = self.opened_conn_id(end, conn) {
                    self.write(end, conn, size);
                }
            }
            Op::Read { end, conn, size } => {
                if let Some(conn) = self.opened_conn_id(end, conn) {
                    self.read(end, conn, size);
                }
            }
            Op::Shutdown { end, conn } => {
                if let Some(conn) = self.opened_conn_id(end, conn) {
                    self.ends[end].shutdown(conn);
                    self.model.entry((end, conn)).or_default().is_shut_down = true;
                    self.model.entry((1 - end, conn)).or_default().lossy = true;
                }
            }
            Op::Fail { end, conn } => {
                if let Some(conn) = self.opened_conn_id(end, conn) {
                    self.ends[end].fail(conn, "failed");
                    self.model.entry((end, conn)).or_default().lossy = true;
                    self.model.entry((1 - end, conn)).or_default().lossy = true;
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
            assert!(stats.outbox_bytes <= 800 + 300 * 6, "{stats:?}");
        }
        self.take_events();
    }

    /// Reads all streams until there is no more progress.
    fn drain(&mut self) {
        for _ in 0..10_000 {
            let mut progressed = self.deliver(0, 50) | self.deliver(1, 50);
            for conn in self.conns.clone() {
                progressed |= self.read(0, conn, 64);
                if self.opened.contains(&conn) {
                    progressed |= self.read(1, conn, 64);
                }
            }
            if !progressed {
                return;
            }
        }
        panic!("the link never becomes idle");
    }

    fn check_drained(&mut self) {
        for conn in &self.conns {
            let failed = self
                .model
                .get(&(0, *conn))
                .is_some_and(|direction| direction.lossy);
            assert!(
                failed || self.opened.contains(conn),
                "stream {conn} never arrived"
            );
        }
        for ((end, conn), direction) in &self.model {
            if !direction.lossy {
                assert_eq!(
                    direction.read, direction.written,
                    "stream {conn} from end {end} is stuck"
                );
            }
        }
        for conn in self.conns.clone() {
            for end in 0..2 {
                self.ends[end].release(conn, self.now);
            }
        }
        while self.deliver(0, 50) | self.deliver(1, 50) {}
        for end in &self.ends {
            let stats = end.stats();
            assert_eq!(
                (stats.conns, stats.inbox_bytes, stats.outbox_bytes),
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
