//! Handlers for the streams of a SPDY session: port forwarding and commands.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::commands::Output;
use crate::container_logs::LogEvent;
use crate::exec::exit_status;
use crate::snapshot::{name, namespace};
use crate::spdy::{Event, Session, StreamHeaders};

/// The maximum number of open streams per session.
const MAX_STREAMS: usize = 256;

/// Handles a session's events.
pub(crate) trait StreamHandler: Send {
    fn handle(&mut self, event: Event, session: &mut Session);

    /// Forwards container output to the client.
    fn on_output(&mut self, event: LogEvent, session: &mut Session);

    /// Whether all output has been sent.
    fn is_done(&self) -> bool;
}

/// The simulated process of an `exec` or `attach` session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// A command that has run.
    Finished(Output),
    /// A running process. It prints its initial output, and may echo its input.
    Running {
        /// The notice that the container is simulated; empty for a command.
        banner: String,
        /// The output so far.
        printed: String,
        /// Whether stdin is echoed to stdout.
        echoes: bool,
    },
}

impl Task {
    /// Adapts the task to a TTY: merges stderr into stdout, and uses CRLF line endings.
    pub(crate) fn on_terminal(self) -> Self {
        let lines = |text: String| text.replace('\n', "\r\n");
        match self {
            Self::Finished(output) => Self::Finished(Output {
                stdout: lines(output.stdout + &output.stderr),
                stderr: String::new(),
                code: output.code,
            }),
            Self::Running {
                banner,
                printed,
                echoes,
            } => Self::Running {
                banner: lines(banner),
                printed: lines(printed),
                echoes,
            },
        }
    }
}

/// Returns the echo of the input, and whether it ends the session (Ctrl-C or Ctrl-D on a TTY).
pub(crate) fn echo_input(bytes: &[u8], terminal: bool) -> (Vec<u8>, bool) {
    if !terminal {
        return (bytes.to_vec(), false);
    }
    let end = bytes.iter().position(|byte| matches!(byte, 3 | 4));
    let line: Vec<u8> = bytes[..end.unwrap_or(bytes.len())]
        .iter()
        .flat_map(|byte| {
            if *byte == b'\r' {
                &b"\r\n"[..]
            } else {
                std::slice::from_ref(byte)
            }
        })
        .copied()
        .collect();
    (line, end.is_some())
}

/// Forwarded connections (`portforward.k8s.io`). Each has a data stream and an error stream with one request ID.
pub(crate) struct Forward {
    pod: Value,
    /// Open data streams.
    connections: BTreeMap<u32, Connection>,
    /// Streams for errors, by request id.
    errors: BTreeMap<String, u32>,
    done: bool,
}

struct Connection {
    port: String,
    request: String,
    /// The HTTP request head received so far; `None` once bytes are echoed.
    head: Option<Vec<u8>>,
}

/// The maximum length of the request ID that pairs two streams. Clients use a counter.
const MAX_REQUEST_ID: usize = 64;
/// The maximum size of an HTTP request head.
const MAX_HEAD: usize = 16 << 10;
const METHODS: [&[u8]; 7] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"PATCH ",
    b"DELETE ",
    b"OPTIONS ",
];

impl Forward {
    pub(crate) fn new(pod: Value) -> Self {
        Self {
            pod,
            connections: BTreeMap::new(),
            errors: BTreeMap::new(),
            done: false,
        }
    }

    fn open(&mut self, stream: u32, headers: &StreamHeaders, session: &mut Session) {
        let header = |name: &str| headers.get(name).map(String::as_str).unwrap_or_default();
        let (port, request) = (header("port").parse::<u16>(), header("requestid").to_owned());
        let full = self.connections.len() + self.errors.len() >= MAX_STREAMS;
        let Ok(port) = port.map(|port| port.to_string()) else {
            return session.reject(stream);
        };
        if full || request.len() > MAX_REQUEST_ID {
            return session.reject(stream);
        }
        match header("streamtype") {
            "error" => {
                session.accept(stream);
                self.errors.insert(request, stream);
            }
            "data" => {
                session.accept(stream);
                if self.listens_on(&port) {
                    let connection = Connection {
                        port,
                        request,
                        head: Some(Vec::new()),
                    };
                    self.connections.insert(stream, connection);
                } else {
                    let text = format!(
                        "pod \"{}/{}\" is simulated by tombolo and declares no port {port}: connection refused",
                        namespace(&self.pod),
                        name(&self.pod)
                    );
                    self.end(stream, &request, &text, session);
                }
            }
            _ => session.reject(stream),
        }
    }

    /// A container listens on the ports that it declares; one that declares none listens on all.
    fn listens_on(&self, port: &str) -> bool {
        let containers = self.pod["spec"]["containers"].as_array().into_iter().flatten();
        let mut ports = containers
            .filter_map(|container| container["ports"].as_array())
            .flatten()
            .map(|declared| declared["containerPort"].to_string())
            .peekable();
        ports.peek().is_none() || ports.any(|declared| declared == port)
    }

    fn on_data(&mut self, stream: u32, bytes: &[u8], session: &mut Session) {
        let Some(connection) = self.connections.get_mut(&stream) else {
            return;
        };
        let Some(head) = &mut connection.head else {
            return session.send(stream, bytes);
        };
        head.extend_from_slice(bytes);
        if !METHODS.iter().any(|method| head.starts_with(method)) || head.len() > MAX_HEAD {
            session.send(stream, head);
            connection.head = None;
            return;
        }
        if !head.windows(4).any(|end| end == b"\r\n\r\n") {
            return;
        }
        let text = format!(
            "{}/{} port {}: simulated by tombolo, nothing runs here\n",
            namespace(&self.pod),
            name(&self.pod),
            connection.port
        );
        let body = if head.starts_with(b"HEAD ") { "" } else { &text };
        let response = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            text.len()
        );
        session.send(stream, response.as_bytes());
        let request = connection.request.clone();
        self.end(stream, &request, "", session);
    }

    /// Ends a connection, with an error if there is one.
    fn end(&mut self, stream: u32, request: &str, error: &str, session: &mut Session) {
        self.connections.remove(&stream);
        if let Some(errors) = self.errors.remove(request) {
            session.send(errors, error.as_bytes());
            session.finish(errors);
        }
        session.finish(stream);
    }
}

impl StreamHandler for Forward {
    fn handle(&mut self, event: Event, session: &mut Session) {
        match event {
            Event::Opened { stream, headers } => self.open(stream, &headers, session),
            Event::Data { stream, bytes } => self.on_data(stream, &bytes, session),
            Event::Finished { stream } | Event::Reset { stream } => {
                // Clients normally half-close the error stream, so only data streams matter here.
                if let Some(connection) = self.connections.get(&stream) {
                    let request = connection.request.clone();
                    self.end(stream, &request, "", session);
                }
            }
            Event::GoAway => self.done = true,
        }
    }

    fn on_output(&mut self, _: LogEvent, _: &mut Session) {}

    fn is_done(&self) -> bool {
        self.done
    }
}

/// A command, or a container that a client attaches to (`v4.channel.k8s.io`): stdin, stdout, stderr and the exit status
/// each have their own stream.
pub(crate) struct Exec {
    task: Task,
    terminal: bool,
    /// The streams that the client requested.
    expected: Vec<&'static str>,
    open: BTreeMap<String, u32>,
    /// Input that came before all streams were open.
    early_input: Vec<u8>,
    input_ended: bool,
    exited: bool,
    state: State,
}

#[derive(PartialEq, Eq)]
enum State {
    /// Waiting for all streams to open.
    Opening,
    /// Running until the process exits or its echoed input closes.
    Running,
    /// All output has been sent.
    Done,
}

impl Exec {
    /// `expected` names the streams that the client opens.
    pub(crate) fn new(task: Task, terminal: bool, expected: Vec<&'static str>) -> Self {
        Self {
            task,
            terminal,
            expected,
            open: BTreeMap::new(),
            early_input: Vec::new(),
            input_ended: false,
            exited: false,
            state: State::Opening,
        }
    }

    fn start(&mut self, session: &mut Session) {
        if self.state != State::Opening || !self.expected.iter().all(|name| self.open.contains_key(*name)) {
            return;
        }
        match &self.task {
            Task::Finished(output) => {
                self.print("stdout", output.stdout.as_bytes(), session);
                self.print("stderr", output.stderr.as_bytes(), session);
                let code = output.code;
                self.end(code, session);
            }
            Task::Running {
                banner,
                printed,
                echoes,
            } => {
                let output_stream = if self.open.contains_key("stderr") {
                    "stderr"
                } else {
                    "stdout"
                };
                self.print(output_stream, banner.as_bytes(), session);
                self.print("stdout", printed.as_bytes(), session);
                self.input_ended |= *echoes && !self.open.contains_key("stdin");
                self.state = State::Running;
                let early_input = std::mem::take(&mut self.early_input);
                self.echo(&early_input, session);
                if self.exited {
                    self.end(0, session);
                }
            }
        }
    }

    fn print(&self, name: &str, bytes: &[u8], session: &mut Session) {
        if let Some(stream) = self.open.get(name).filter(|_| !bytes.is_empty()) {
            session.send(*stream, bytes);
        }
    }

    fn echoes(&self) -> bool {
        matches!(self.task, Task::Running { echoes: true, .. })
    }

    fn echo(&mut self, bytes: &[u8], session: &mut Session) {
        if !self.echoes() {
            return;
        }
        let (line, is_eof) = echo_input(bytes, self.terminal);
        self.print("stdout", &line, session);
        if is_eof || self.input_ended {
            self.end(0, session);
        }
    }

    fn end(&mut self, code: i32, session: &mut Session) {
        if std::mem::replace(&mut self.state, State::Done) == State::Done {
            return;
        }
        if let Some(status) = self.open.get("error") {
            session.send(*status, exit_status(code).to_string().as_bytes());
        }
        for stream in self.open.values() {
            session.finish(*stream);
        }
    }
}

impl StreamHandler for Exec {
    fn handle(&mut self, event: Event, session: &mut Session) {
        let is_input = |open: &BTreeMap<String, u32>, stream: u32| open.get("stdin") == Some(&stream);
        match event {
            Event::Opened { stream, headers } => {
                let kind = headers.get("streamtype").cloned().unwrap_or_default();
                if self.open.len() >= 5 || self.open.contains_key(&kind) {
                    return session.reject(stream);
                }
                session.accept(stream);
                self.open.insert(kind, stream);
                self.start(session);
            }
            Event::Data { stream, bytes } if is_input(&self.open, stream) => match self.state {
                // Bound the buffer: a well-behaved client never sends this much before all streams are open.
                State::Opening if self.early_input.len() < 1 << 20 => self.early_input.extend(bytes),
                State::Running => self.echo(&bytes, session),
                State::Opening | State::Done => {}
            },
            Event::Finished { stream } if is_input(&self.open, stream) => {
                self.input_ended = true;
                if self.state == State::Running && self.echoes() {
                    self.end(0, session);
                }
            }
            Event::Data { .. } | Event::Finished { .. } | Event::Reset { .. } => {}
            Event::GoAway => self.state = State::Done,
        }
    }

    fn on_output(&mut self, event: LogEvent, session: &mut Session) {
        match (&self.state, event) {
            (State::Running, LogEvent::Line(line)) => self.print("stdout", line.as_bytes(), session),
            (State::Running, LogEvent::Exited) => self.end(0, session),
            (State::Opening, LogEvent::Exited) => self.exited = true,
            (State::Opening | State::Done, _) => {}
        }
    }

    fn is_done(&self) -> bool {
        self.state == State::Done
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::exec::task;
    use crate::spdy::tests::TestClient;

    /// A test client connected to a session and its handler.
    struct TestSession<S> {
        client: TestClient,
        session: Session,
        streams: S,
    }

    impl<S: StreamHandler> TestSession<S> {
        fn new(streams: S) -> Self {
            Self {
                client: TestClient::new(),
                session: Session::new(),
                streams,
            }
        }

        /// Performs a client action and returns the events that the client receives: `STREAM text`, `STREAM end`,
        /// `STREAM refused`.
        fn exchange(&mut self, act: impl FnOnce(&mut TestClient) -> Vec<u8>) -> Vec<String> {
            let bytes = act(&mut self.client);
            self.session.receive(&bytes);
            while let Some(event) = self.session.poll_event().unwrap() {
                self.streams.handle(event, &mut self.session);
            }
            let output = self.session.take_output();
            let received = self.client.read(&output).into_iter();
            received
                .map(|event| match event {
                    Event::Data { stream, bytes } => {
                        format!("{stream} {}", String::from_utf8(bytes).unwrap())
                    }
                    Event::Finished { stream } => format!("{stream} end"),
                    Event::Reset { stream } => format!("{stream} refused"),
                    other @ (Event::Opened { .. } | Event::GoAway) => panic!("{other:?}"),
                })
                .collect()
        }

        /// Returns the events that the client receives for container output.
        fn on_output(&mut self, event: LogEvent) -> Vec<String> {
            self.streams.on_output(event, &mut self.session);
            self.exchange(|_| Vec::new())
        }

        fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Vec<String> {
            self.exchange(|client| client.open(stream, headers))
        }
    }

    fn pod() -> Value {
        json!({"metadata": {"name": "web", "namespace": "shop"},
            "spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80}]}]}})
    }

    fn connect(harness: &mut TestSession<Forward>, first: u32, port: &str) -> Vec<String> {
        let id = first.to_string();
        let mut received = harness.open(
            first,
            &[("streamtype", "error"), ("port", port), ("requestid", &id)],
        );
        received.extend(harness.exchange(|client| client.finish(first)));
        received.extend(harness.open(
            first + 2,
            &[("streamtype", "data"), ("port", port), ("requestid", &id)],
        ));
        received
    }

    #[test]
    fn a_forwarded_port_serves_http_and_echoes_other_traffic() {
        let mut harness = TestSession::new(Forward::new(pod()));
        assert!(connect(&mut harness, 1, "80").is_empty());
        assert!(
            harness
                .exchange(|client| client.send(3, b"GET / HTTP/1.1\r\n"))
                .is_empty()
        );
        let page = harness.exchange(|client| client.send(3, b"host: x\r\n\r\n"));
        assert!(page[0].starts_with("3 HTTP/1.1 200 OK"), "{page:?}");
        assert!(
            page[0].ends_with("shop/web port 80: simulated by tombolo, nothing runs here\n"),
            "{page:?}"
        );
        assert_eq!(page[1..], ["1 end", "3 end"]);
        assert!(connect(&mut harness, 5, "80").is_empty());
        assert_eq!(harness.exchange(|client| client.send(7, b"hello")), ["7 hello"]);
        assert_eq!(harness.exchange(|client| client.send(7, b"GET ")), ["7 GET "]);
        assert_eq!(harness.exchange(|client| client.finish(7)), ["5 end", "7 end"]);
    }

    #[test]
    fn undeclared_port_refuses_connections() {
        let mut harness = TestSession::new(Forward::new(pod()));
        let received = connect(&mut harness, 1, "81");
        assert!(
            received[0].contains("declares no port 81: connection refused"),
            "{received:?}"
        );
        assert_eq!(received[1..], ["1 end", "3 end"]);
        let mut without_ports = pod();
        without_ports["spec"]["containers"][0]["ports"] = Value::Null;
        let mut harness = TestSession::new(Forward::new(without_ports));
        assert!(connect(&mut harness, 1, "81").is_empty());
        assert_eq!(harness.open(5, &[("streamtype", "video")]), ["5 refused"]);
    }

    fn exec(command: &[&str], expected: &[&'static str]) -> TestSession<Exec> {
        let command: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        TestSession::new(Exec::new(task(&pod(), &command), false, expected.to_vec()))
    }

    #[test]
    fn a_command_starts_once_its_streams_are_open() {
        let mut harness = exec(&["echo", "hi"], &["error", "stdout"]);
        assert!(harness.open(1, &[("streamtype", "error")]).is_empty());
        let received = harness.open(3, &[("streamtype", "stdout")]);
        assert_eq!(received[0], "3 hi\n");
        assert!(received[1].contains("\"Success\""), "{received:?}");
        assert_eq!(received[2..], ["1 end", "3 end"]);
        assert!(harness.streams.is_done());
        let mut failing = exec(&["false"], &["error"]);
        let received = failing.open(1, &[("streamtype", "error")]);
        assert!(received[0].contains("NonZeroExitCode"), "{received:?}");
    }

    #[test]
    fn cat_echoes_stdin_until_eof() {
        let mut harness = exec(&["cat"], &["error", "stdin", "stdout"]);
        harness.open(1, &[("streamtype", "error")]);
        harness.open(3, &[("streamtype", "stdin")]);
        assert!(harness.exchange(|client| client.send(3, b"early ")).is_empty());
        assert_eq!(harness.open(5, &[("streamtype", "stdout")]), ["5 early "]);
        assert_eq!(harness.exchange(|client| client.send(3, b"late")), ["5 late"]);
        let end = harness.exchange(|client| client.finish(3));
        assert!(
            end[0].contains("\"Success\"") && harness.streams.is_done(),
            "{end:?}"
        );
        let mut without_input = exec(&["cat"], &["error"]);
        let end = without_input.open(1, &[("streamtype", "error")]);
        assert!(end[0].contains("\"Success\""), "{end:?}");
    }

    fn attach_session(
        printed: &str,
        echoes: bool,
        terminal: bool,
        expected: &[&'static str],
    ) -> TestSession<Exec> {
        let task = Task::Running {
            banner: "simulated\n".to_owned(),
            printed: printed.to_owned(),
            echoes,
        };
        let mut harness = TestSession::new(Exec::new(task, terminal, expected.to_vec()));
        for (stream, name) in [1, 3, 5, 7].into_iter().zip(&expected[..expected.len() - 1]) {
            assert!(harness.open(stream, &[("streamtype", *name)]).is_empty());
        }
        harness
    }

    #[test]
    fn attach_streams_output_until_the_container_exits() {
        let mut harness = attach_session("hi\n", false, false, &["error", "stdin", "stdout", "stderr"]);
        let received = harness.open(7, &[("streamtype", "stderr")]);
        assert_eq!(received, ["7 simulated\n", "5 hi\n"]);
        assert!(harness.exchange(|client| client.send(3, b"unread")).is_empty());
        assert!(harness.exchange(|client| client.finish(3)).is_empty());
        let received = harness.on_output(LogEvent::Line("more\n".to_owned()));
        assert_eq!(received, ["5 more\n"]);
        let end = harness.on_output(LogEvent::Exited);
        assert!(
            end[0].contains("\"Success\"") && harness.streams.is_done(),
            "{end:?}"
        );
        assert!(harness.on_output(LogEvent::Exited).is_empty());

        let mut exits_early = attach_session("hi\n", false, true, &["error", "stdout"]);
        assert!(exits_early.on_output(LogEvent::Exited).is_empty());
        let received = exits_early.open(3, &[("streamtype", "stdout")]);
        assert_eq!(received[..2], ["3 simulated\n", "3 hi\n"]);
        assert!(exits_early.streams.is_done());
    }

    #[test]
    fn terminal_translates_newlines_and_eof() {
        let mut harness = attach_session("", true, true, &["error", "stdin", "stdout"]);
        assert_eq!(harness.open(5, &[("streamtype", "stdout")]), ["5 simulated\n"]);
        assert_eq!(harness.exchange(|client| client.send(3, b"ls\r")), ["5 ls\r\n"]);
        let end = harness.exchange(|client| client.send(3, b"x\x04y"));
        assert_eq!(end[0], "5 x");
        assert!(harness.streams.is_done(), "{end:?}");
        let failed = task(&pod(), &["nginx".to_owned()]).on_terminal();
        let Task::Finished(output) = failed else {
            panic!("{failed:?}");
        };
        assert!(
            output.stdout.ends_with("exit\r\n") && output.stderr.is_empty(),
            "{output:?}"
        );
        for (bytes, terminal, expected) in [
            (&b"a\r\x03b"[..], true, (&b"a\r\n"[..], true)),
            (b"a\r\x04b", false, (b"a\r\x04b", false)),
            (b"", true, (b"", false)),
        ] {
            let (line, is_eof) = echo_input(bytes, terminal);
            assert_eq!((&line[..], is_eof), expected, "{bytes:?}");
        }
    }
}
