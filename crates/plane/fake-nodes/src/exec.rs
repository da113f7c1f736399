//! `exec`, `attach` and `portforward` for simulated pods.
//!
//! Commands use `v4.channel.k8s.io` or `v5.channel.k8s.io` over WebSocket (KEP-4006: each binary message starts with a
//! channel byte: 0 stdin, 1 stdout, 2 stderr, 3 the final `Status`, 255 (v5) closes a channel), or v4 over SPDY, as
//! kubectl does before 1.31. Port forwarding uses SPDY, directly or inside a WebSocket (also KEP-4006).

use apiserver::ConnectTarget;
use futures::stream::{self, BoxStream};
use futures::{SinkExt, StreamExt};
use http::{Request, Response};
use kube_http::options::PortForwardOptions;
use kube_http::{Body, RequestInfo};
use machinery::ApiError;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::protocol::Message;

use crate::backend::{query, select_container};
use crate::commands;
use crate::container_logs::{self, LogEvent};
use crate::snapshot::is_pod_ready;
use crate::streams::{ExecHandler, PortForwardHandler, SimulatedProcess, echo_input};
use crate::upgrade::{self, Connection};

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const CLOSE: u8 = 255;

const EXEC_WEBSOCKET: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
const EXEC_SPDY: [&str; 1] = ["v4.channel.k8s.io"];
const FORWARD_WEBSOCKET: [&str; 1] = ["SPDY/3.1+portforward.k8s.io"];
const FORWARD_SPDY: [&str; 1] = ["portforward.k8s.io"];

/// Handles an `exec` or `attach` request.
pub(crate) fn exec_or_attach(
    info: &RequestInfo,
    target: ConnectTarget,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    check_running(info, &target.object)?;
    let query = query(&request);
    let container = select_container(&target.object, query.get("container").unwrap_or_default())?.clone();
    let protocol = upgrade::negotiate(request.headers(), &EXEC_WEBSOCKET, &EXEC_SPDY)?;
    let has_tty = query.is_on("tty");
    // A TTY merges stderr into stdout.
    let requested_streams: Vec<&'static str> = ["stdin", "stdout", "stderr"]
        .into_iter()
        .filter(|name| query.is_on(name) && !(*name == "stderr" && has_tty))
        .collect();
    let (process, events) = if info.subresource == "exec" {
        let command: Vec<String> = query.all("command").map(ToOwned::to_owned).collect();
        let process = simulate_command(&target.object, &command);
        (process, stream::pending().boxed())
    } else {
        let initial_output = container_logs::command_output(&target.object, &container);
        let echoes_stdin = initial_output.is_none() && container["stdin"] == true;
        let has_heartbeat = initial_output.is_none() && !echoes_stdin;
        let process = SimulatedProcess::Running {
            banner: container_logs::banner(&target.object, &container) + "\n",
            initial_output: initial_output.unwrap_or_default(),
            echoes_stdin,
        };
        (process, container_logs::follow(target, &container, has_heartbeat))
    };
    let process = if has_tty { process.with_tty() } else { process };
    upgrade::switch_protocols(&mut request, protocol, move |connection| async move {
        match connection {
            Connection::WebSocket(socket) => {
                Ok(serve_channels(*socket, &process, has_tty, &requested_streams, events).await?)
            }
            Connection::Spdy(_) => {
                let requested_streams = [&["error"], &requested_streams[..]].concat();
                upgrade::serve_spdy(
                    connection,
                    ExecHandler::new(process, has_tty, requested_streams),
                    events,
                )
                .await
            }
        }
    })
}

/// Returns the process that simulates a command.
pub(crate) fn simulate_command(pod: &Value, command: &[String]) -> SimulatedProcess {
    if commands::reads_input(command) {
        SimulatedProcess::Running {
            banner: String::new(),
            initial_output: String::new(),
            echoes_stdin: true,
        }
    } else {
        SimulatedProcess::Finished(commands::run(pod, command))
    }
}

/// Handles a request to forward ports.
pub(crate) fn port_forward(
    info: &RequestInfo,
    pod: Value,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    check_running(info, &pod)?;
    PortForwardOptions::from_query(&query(&request))?;
    let protocol = upgrade::negotiate(request.headers(), &FORWARD_WEBSOCKET, &FORWARD_SPDY)?;
    upgrade::switch_protocols(&mut request, protocol, move |connection| {
        upgrade::serve_spdy(connection, PortForwardHandler::new(pod), stream::pending())
    })
}

fn check_running(info: &RequestInfo, pod: &Value) -> Result<(), ApiError> {
    if is_pod_ready(pod) {
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "container of pod \"{}\" is not running",
        info.name
    )))
}

/// Serves the stdio of a command or container over WebSocket channels, until either side ends.
pub(crate) async fn serve_channels<S: AsyncRead + AsyncWrite + Unpin>(
    mut socket: WebSocketStream<S>,
    process: &SimulatedProcess,
    has_tty: bool,
    requested_streams: &[&str],
    events: BoxStream<'static, LogEvent>,
) -> Result<(), Error> {
    let banner_channel = if requested_streams.contains(&"stderr") {
        STDERR
    } else {
        STDOUT
    };
    let (parts, code) = match process {
        SimulatedProcess::Finished(output) => {
            ([(STDOUT, &output.stdout), (STDERR, &output.stderr)], output.code)
        }
        SimulatedProcess::Running {
            banner,
            initial_output,
            ..
        } => ([(banner_channel, banner), (STDOUT, initial_output)], 0),
    };
    for (channel, text) in parts {
        if !text.is_empty() {
            socket.send(frame(channel, text.as_bytes())).await?;
        }
    }
    if let SimulatedProcess::Running { echoes_stdin, .. } = process {
        relay(&mut socket, *echoes_stdin, has_tty, events).await?;
    }
    socket
        .send(frame(STATUS, exit_status(code).to_string().as_bytes()))
        .await?;
    upgrade::close(&mut socket).await
}

/// Relays input and output until either ends or the client disconnects.
async fn relay<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut WebSocketStream<S>,
    echoes_stdin: bool,
    has_tty: bool,
    mut events: BoxStream<'static, LogEvent>,
) -> Result<(), Error> {
    loop {
        let message = tokio::select! {
            event = events.next() => match event {
                Some(LogEvent::Line(line)) => {
                    socket.send(frame(STDOUT, line.as_bytes())).await?;
                    continue;
                }
                Some(LogEvent::Exited) | None => return Ok(()),
            },
            message = socket.next() => message.transpose()?,
        };
        match message {
            Some(Message::Binary(bytes)) if echoes_stdin && bytes.first() == Some(&STDIN) => {
                let (line, is_eof) = echo_input(&bytes[1..], has_tty);
                socket.send(frame(STDOUT, &line)).await?;
                if is_eof {
                    return Ok(());
                }
            }
            Some(Message::Binary(bytes)) if echoes_stdin && bytes.first() == Some(&CLOSE) => return Ok(()),
            None | Some(Message::Close(_)) => return Ok(()),
            Some(
                Message::Binary(_)
                | Message::Text(_)
                | Message::Ping(_)
                | Message::Pong(_)
                | Message::Frame(_),
            ) => {}
        }
    }
}

fn frame(channel: u8, bytes: &[u8]) -> Message {
    let mut data = Vec::with_capacity(bytes.len() + 1);
    data.push(channel);
    data.extend_from_slice(bytes);
    Message::Binary(data.into())
}

/// The `Status` for an exit code.
pub(crate) fn exit_status(code: i32) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({
        "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}
