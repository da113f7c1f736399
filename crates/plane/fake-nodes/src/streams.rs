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
/// The stream types of an exec session: error, stdin, stdout, stderr and resize.
const MAX_EXEC_STREAMS: usize = 5;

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
pub(crate) enum SimulatedProcess {
    /// A command that has run.
    Finished(Output),
    /// A running process. It prints its initial output, and may echo its input.
    Running {
        /// The notice that the container is simulated; empty for a command.
        banner: String,
        /// The output so far.
        initial_output: String,
        /// Whether stdin is echoed to stdout.
        echoes_stdin: bool,
    },
}

impl SimulatedProcess {
    /// Adapts the process to a TTY: merges stderr into stdout, and uses CRLF line endings.
    pub(crate) fn with_tty(self) -> Self {
        let to_crlf = |text: String| text.replace('\n', "\r\n");
        match self {
            Self::Finished(output) => Self::Finished(Output {
                stdout: to_crlf(output.stdout + &output.stderr),
                stderr: String::new(),
                code: output.code,
            }),
            Self::Running {
                banner,
                initial_output,
                echoes_stdin,
            } => Self::Running {
                banner: to_crlf(banner),
                initial_output: to_crlf(initial_output),
                echoes_stdin,
            },
        }
    }
}

/// Returns the echo of the input, and whether it ends the session (Ctrl-C or Ctrl-D on a TTY).
pub(crate) fn echo_input(bytes: &[u8], has_tty: bool) -> (Vec<u8>, bool) {
    if !has_tty {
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
pub(crate) struct PortForwardHandler {
    pod: Value,
    /// Open data streams.
    connections: BTreeMap<u32, Connection>,
    /// Streams for errors, by request id.
    error_streams: BTreeMap<String, u32>,
    done: bool,
}

struct Connection {
    port: String,
    request_id: String,
    /// The HTTP request head received so far; `None` once bytes are echoed.
    http_head: Option<Vec<u8>>,
}

/// The maximum length of the request ID that pairs two streams. Clients use a counter.
const MAX_REQUEST_ID_BYTES: usize = 64;
/// The maximum size of an HTTP request head.
const MAX_HTTP_HEAD_BYTES: usize = 16 << 10;
const HTTP_METHOD_PREFIXES: [&[u8]; 7] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"PATCH ",
    b"DELETE ",
    b"OPTIONS ",
];

impl PortForwardHandler {
    pub(crate) fn new(pod: Value) -> Self {
        Self {
            pod,
            connections: BTreeMap::new(),
            error_streams: BTreeMap::new(),
            done: false,
        }
    }

    fn open(&mut self, stream: u32, headers: &StreamHeaders, session: &mut Session) {
        let header = |name: &str| headers.get(name).map(String::as_str).unwrap_or_default();
        let (port, request_id) = (header("port").parse::<u16>(), header("requestid").to_owned());
        let is_at_stream_limit = self.connections.len() + self.error_streams.len() >= MAX_STREAMS;
        let Ok(port) = port.map(|port| port.to_string()) else {
            return session.reject(stream);
        };
        if is_at_stream_limit || request_id.len() > MAX_REQUEST_ID_BYTES {
            return session.reject(stream);
        }
        match header("streamtype") {
            "error" => {
                session.accept(stream);
                self.error_streams.insert(request_id, stream);
            }
            "data" => {
                session.accept(stream);
                if self.listens_on(&port) {
                    let connection = Connection {
                        port,
                        request_id,
                        http_head: Some(Vec::new()),
                    };
                    self.connections.insert(stream, connection);
                } else {
                    let text = format!(
                        "pod \"{}/{}\" is simulated by tombolo and declares no port {port}: connection refused",
                        namespace(&self.pod),
                        name(&self.pod)
                    );
                    self.close_connection(stream, &request_id, &text, session);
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
        let Some(http_head) = &mut connection.http_head else {
            return session.send(stream, bytes);
        };
        http_head.extend_from_slice(bytes);
        if !HTTP_METHOD_PREFIXES
            .iter()
            .any(|method| http_head.starts_with(method))
            || http_head.len() > MAX_HTTP_HEAD_BYTES
        {
            session.send(stream, http_head);
            connection.http_head = None;
            return;
        }
        if !http_head.windows(4).any(|end| end == b"\r\n\r\n") {
            return;
        }
        let text = format!(
            "{}/{} port {}: simulated by tombolo, nothing runs here\n",
            namespace(&self.pod),
            name(&self.pod),
            connection.port
        );
        let body = if http_head.starts_with(b"HEAD ") {
            ""
        } else {
            &text
        };
        let response = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            text.len()
        );
        session.send(stream, response.as_bytes());
        let request_id = connection.request_id.clone();
        self.close_connection(stream, &request_id, "", session);
    }

    /// Ends a connection, with an error if there is one.
    fn close_connection(&mut self, stream: u32, request_id: &str, error: &str, session: &mut Session) {
        self.connections.remove(&stream);
        if let Some(error_stream) = self.error_streams.remove(request_id) {
            session.send(error_stream, error.as_bytes());
            session.half_close(error_stream);
        }
        session.half_close(stream);
    }
}

impl StreamHandler for PortForwardHandler {
    fn handle(&mut self, event: Event, session: &mut Session) {
        match event {
            Event::Opened { stream, headers } => self.open(stream, &headers, session),
            Event::Data { stream, bytes } => self.on_data(stream, &bytes, session),
            Event::HalfClosed { stream } | Event::Reset { stream } => {
                // Clients normally half-close the error stream, so only data streams matter here.
                if let Some(connection) = self.connections.get(&stream) {
                    let request_id = connection.request_id.clone();
                    self.close_connection(stream, &request_id, "", session);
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
pub(crate) struct ExecHandler {
    process: SimulatedProcess,
    has_tty: bool,
    /// The streams that the client requested.
    requested_streams: Vec<&'static str>,
    /// The IDs of the open streams, by stream type.
    open_streams: BTreeMap<String, u32>,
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

impl ExecHandler {
    /// `requested_streams` names the streams that the client opens.
    pub(crate) fn new(
        process: SimulatedProcess,
        has_tty: bool,
        requested_streams: Vec<&'static str>,
    ) -> Self {
        Self {
            process,
            has_tty,
            requested_streams,
            open_streams: BTreeMap::new(),
            early_input: Vec::new(),
            input_ended: false,
            exited: false,
            state: State::Opening,
        }
    }

    fn start(&mut self, session: &mut Session) {
        if self.state != State::Opening
            || !self
                .requested_streams
                .iter()
                .all(|name| self.open_streams.contains_key(*name))
        {
            return;
        }
        match &self.process {
            SimulatedProcess::Finished(output) => {
                self.print("stdout", output.stdout.as_bytes(), session);
                self.print("stderr", output.stderr.as_bytes(), session);
                let code = output.code;
                self.exit(code, session);
            }
            SimulatedProcess::Running {
                banner,
                initial_output,
                echoes_stdin,
            } => {
                let output_stream = if self.open_streams.contains_key("stderr") {
                    "stderr"
                } else {
                    "stdout"
                };
                self.print(output_stream, banner.as_bytes(), session);
                self.print("stdout", initial_output.as_bytes(), session);
                self.input_ended |= *echoes_stdin && !self.open_streams.contains_key("stdin");
                self.state = State::Running;
                let early_input = std::mem::take(&mut self.early_input);
                self.echo(&early_input, session);
                if self.exited {
                    self.exit(0, session);
                }
            }
        }
    }

    fn print(&self, name: &str, bytes: &[u8], session: &mut Session) {
        if let Some(stream) = self.open_streams.get(name).filter(|_| !bytes.is_empty()) {
            session.send(*stream, bytes);
        }
    }

    fn echoes_stdin(&self) -> bool {
        matches!(
            self.process,
            SimulatedProcess::Running {
                echoes_stdin: true,
                ..
            }
        )
    }

    fn echo(&mut self, bytes: &[u8], session: &mut Session) {
        if !self.echoes_stdin() {
            return;
        }
        let (line, is_eof) = echo_input(bytes, self.has_tty);
        self.print("stdout", &line, session);
        if is_eof || self.input_ended {
            self.exit(0, session);
        }
    }

    fn exit(&mut self, code: i32, session: &mut Session) {
        if std::mem::replace(&mut self.state, State::Done) == State::Done {
            return;
        }
        if let Some(status) = self.open_streams.get("error") {
            session.send(*status, exit_status(code).to_string().as_bytes());
        }
        for stream in self.open_streams.values() {
            session.half_close(*stream);
        }
    }
}

impl StreamHandler for ExecHandler {
    fn handle(&mut self, event: Event, session: &mut Session) {
        let is_input = |open: &BTreeMap<String, u32>, stream: u32| open.get("stdin") == Some(&stream);
        match event {
            Event::Opened { stream, headers } => {
                let kind = headers.get("streamtype").cloned().unwrap_or_default();
                if self.open_streams.len() >= MAX_EXEC_STREAMS || self.open_streams.contains_key(&kind) {
                    return session.reject(stream);
                }
                session.accept(stream);
                self.open_streams.insert(kind, stream);
                self.start(session);
            }
            Event::Data { stream, bytes } if is_input(&self.open_streams, stream) => match self.state {
                // Bound the buffer: a well-behaved client never sends this much before all streams are open.
                State::Opening if self.early_input.len() < 1 << 20 => self.early_input.extend(bytes),
                State::Running => self.echo(&bytes, session),
                State::Opening | State::Done => {}
            },
            Event::HalfClosed { stream } if is_input(&self.open_streams, stream) => {
                self.input_ended = true;
                if self.state == State::Running && self.echoes_stdin() {
                    self.exit(0, session);
                }
            }
            Event::Data { .. } | Event::HalfClosed { .. } | Event::Reset { .. } => {}
            Event::GoAway => self.state = State::Done,
        }
    }

    fn on_output(&mut self, event: LogEvent, session: &mut Session) {
        match (&self.state, event) {
            (State::Running, LogEvent::Line(line)) => self.print("stdout", line.as_bytes(), session),
            (State::Running, LogEvent::Exited) => self.exit(0, session),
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
    use crate::exec::simulate_command;
    use crate::spdy::tests::TestClient;

    /// A test client connected to a session and its handler.
    struct TestSession<S> {
        client: TestClient,
        session: Session,
        handler: S,
    }

    impl<S: StreamHandler> TestSession<S> {
        fn new(handler: S) -> Self {
            Self {
                client: TestClient::new(),
                session: Session::new(),
                handler,
            }
        }

        /// Performs a client action and returns the events that the client receives: `STREAM text`, `STREAM end`,
        /// `STREAM refused`.
        fn exchange(&mut self, act: impl FnOnce(&mut TestClient) -> Vec<u8>) -> Vec<String> {
            let bytes = act(&mut self.client);
            self.session.receive(&bytes);
            while let Some(event) = self.session.poll_event().unwrap() {
                self.handler.handle(event, &mut self.session);
            }
            let output = self.session.take_output();
            let received = self.client.read(&output).into_iter();
            received
                .map(|event| match event {
                    Event::Data { stream, bytes } => {
                        format!("{stream} {}", String::from_utf8(bytes).unwrap())
                    }
                    Event::HalfClosed { stream } => format!("{stream} end"),
                    Event::Reset { stream } => format!("{stream} refused"),
                    other @ (Event::Opened { .. } | Event::GoAway) => panic!("{other:?}"),
                })
                .collect()
        }

        /// Returns the events that the client receives for container output.
        fn on_output(&mut self, event: LogEvent) -> Vec<String> {
            self.handler.on_output(event, &mut self.session);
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

    fn connect(harness: &mut TestSession<PortForwardHandler>, error_stream: u32, port: &str) -> Vec<String> {
        let id = error_stream.to_string();
        let mut received = harness.open(
            error_stream,
            &[("streamtype", "error"), ("port", port), ("requestid", &id)],
        );
        received.extend(harness.exchange(|client| client.half_close(error_stream)));
        received.extend(harness.open(
            error_stream + 2,
            &[("streamtype", "data"), ("port", port), ("requestid", &id)],
        ));
        received
    }

    #[test]
    fn a_forwarded_port_serves_http_and_echoes_other_traffic() {
        let mut harness = TestSession::new(PortForwardHandler::new(pod()));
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
        assert_eq!(
            harness.exchange(|client| client.half_close(7)),
            ["5 end", "7 end"]
        );
    }

    #[test]
    fn undeclared_port_refuses_connections() {
        let mut harness = TestSession::new(PortForwardHandler::new(pod()));
        let received = connect(&mut harness, 1, "81");
        assert!(
            received[0].contains("declares no port 81: connection refused"),
            "{received:?}"
        );
        assert_eq!(received[1..], ["1 end", "3 end"]);
        let mut without_ports = pod();
        without_ports["spec"]["containers"][0]["ports"] = Value::Null;
        let mut harness = TestSession::new(PortForwardHandler::new(without_ports));
        assert!(connect(&mut harness, 1, "81").is_empty());
        assert_eq!(harness.open(5, &[("streamtype", "video")]), ["5 refused"]);
    }

    fn exec(command: &[&str], expected: &[&'static str]) -> TestSession<ExecHandler> {
        let command: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        TestSession::new(ExecHandler::new(
            simulate_command(&pod(), &command),
            false,
            expected.to_vec(),
        ))
    }

    #[test]
    fn a_command_starts_once_its_streams_are_open() {
        let mut harness = exec(&["echo", "hi"], &["error", "stdout"]);
        assert!(harness.open(1, &[("streamtype", "error")]).is_empty());
        let received = harness.open(3, &[("streamtype", "stdout")]);
        assert_eq!(received[0], "3 hi\n");
        assert!(received[1].contains("\"Success\""), "{received:?}");
        assert_eq!(received[2..], ["1 end", "3 end"]);
        assert!(harness.handler.is_done());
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
        let final_events = harness.exchange(|client| client.half_close(3));
        assert!(
            final_events[0].contains("\"Success\"") && harness.handler.is_done(),
            "{final_events:?}"
        );
        let mut without_input = exec(&["cat"], &["error"]);
        let final_events = without_input.open(1, &[("streamtype", "error")]);
        assert!(final_events[0].contains("\"Success\""), "{final_events:?}");
    }

    fn attach_session(
        initial_output: &str,
        echoes_stdin: bool,
        has_tty: bool,
        expected: &[&'static str],
    ) -> TestSession<ExecHandler> {
        let process = SimulatedProcess::Running {
            banner: "simulated\n".to_owned(),
            initial_output: initial_output.to_owned(),
            echoes_stdin,
        };
        let mut harness = TestSession::new(ExecHandler::new(process, has_tty, expected.to_vec()));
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
        assert!(harness.exchange(|client| client.half_close(3)).is_empty());
        let received = harness.on_output(LogEvent::Line("more\n".to_owned()));
        assert_eq!(received, ["5 more\n"]);
        let final_events = harness.on_output(LogEvent::Exited);
        assert!(
            final_events[0].contains("\"Success\"") && harness.handler.is_done(),
            "{final_events:?}"
        );
        assert!(harness.on_output(LogEvent::Exited).is_empty());

        let mut exits_early = attach_session("hi\n", false, true, &["error", "stdout"]);
        assert!(exits_early.on_output(LogEvent::Exited).is_empty());
        let received = exits_early.open(3, &[("streamtype", "stdout")]);
        assert_eq!(received[..2], ["3 simulated\n", "3 hi\n"]);
        assert!(exits_early.handler.is_done());
    }

    #[test]
    fn terminal_translates_newlines_and_eof() {
        let mut harness = attach_session("", true, true, &["error", "stdin", "stdout"]);
        assert_eq!(harness.open(5, &[("streamtype", "stdout")]), ["5 simulated\n"]);
        assert_eq!(harness.exchange(|client| client.send(3, b"ls\r")), ["5 ls\r\n"]);
        let final_events = harness.exchange(|client| client.send(3, b"x\x04y"));
        assert_eq!(final_events[0], "5 x");
        assert!(harness.handler.is_done(), "{final_events:?}");
        let failed = simulate_command(&pod(), &["nginx".to_owned()]).with_tty();
        let SimulatedProcess::Finished(output) = failed else {
            panic!("{failed:?}");
        };
        assert!(
            output.stdout.ends_with("exit\r\n") && output.stderr.is_empty(),
            "{output:?}"
        );
        for (bytes, has_tty, expected) in [
            (&b"a\r\x03b"[..], true, (&b"a\r\n"[..], true)),
            (b"a\r\x04b", false, (b"a\r\x04b", false)),
            (b"", true, (b"", false)),
        ] {
            let (line, is_eof) = echo_input(bytes, has_tty);
            assert_eq!((&line[..], is_eof), expected, "{bytes:?}");
        }
    }
}
