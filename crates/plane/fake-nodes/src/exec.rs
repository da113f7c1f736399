//! `exec`, `attach` and `portforward` for simulated pods.
//!
//! Commands use `v4.channel.k8s.io` or `v5.channel.k8s.io` over WebSocket (KEP-4006: each binary message starts with a
//! channel byte: 0 stdin, 1 stdout, 2 stderr, 3 the final `Status`, 255 (v5) closes a channel), or v4 over SPDY, as
//! kubectl does before 1.31. Port forwarding uses SPDY, directly or inside a WebSocket (also KEP-4006).

use apiserver::ConnectTarget;
use futures::stream::{self, BoxStream};
use futures::{SinkExt, StreamExt};
use http::{Request, Response};
use kube_http::options::ForwardOptions;
use kube_http::{Body, RequestInfo};
use machinery::ApiError;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::protocol::Message;

use crate::backend::{container, query};
use crate::commands;
use crate::container_logs::{self, LogEvent};
use crate::snapshot::is_pod_ready;
use crate::streams::{Exec, Forward, Task, echo_input};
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
pub(crate) fn handle(
    info: &RequestInfo,
    target: ConnectTarget,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    check_running(info, &target.object)?;
    let query = query(&request);
    let container = container(&target.object, query.get("container").unwrap_or_default())?.clone();
    let protocol = upgrade::negotiate(request.headers(), &EXEC_WEBSOCKET, &EXEC_SPDY)?;
    let terminal = query.is_on("tty");
    // A TTY merges stderr into stdout.
    let requested: Vec<&'static str> = ["stdin", "stdout", "stderr"]
        .into_iter()
        .filter(|name| query.is_on(name) && !(*name == "stderr" && terminal))
        .collect();
    let (task, events) = if info.subresource == "exec" {
        let command: Vec<String> = query.all("command").map(ToOwned::to_owned).collect();
        let task = task(&target.object, &command);
        (task, stream::pending().boxed())
    } else {
        let printed = container_logs::command_output(&target.object, &container);
        let echoes = printed.is_none() && container["stdin"] == true;
        let has_heartbeat = printed.is_none() && !echoes;
        let task = Task::Running {
            banner: container_logs::banner(&target.object, &container) + "\n",
            printed: printed.unwrap_or_default(),
            echoes,
        };
        (task, container_logs::follow(target, &container, has_heartbeat))
    };
    let task = if terminal { task.on_terminal() } else { task };
    upgrade::switch(&mut request, protocol, move |connection| async move {
        match connection {
            Connection::WebSocket(socket) => {
                Ok(serve_channels(*socket, &task, terminal, &requested, events).await?)
            }
            Connection::Raw(_) => {
                let requested = [&["error"], &requested[..]].concat();
                upgrade::serve(connection, Exec::new(task, terminal, requested), events).await
            }
        }
    })
}

/// Returns the task that simulates a command.
pub(crate) fn task(pod: &Value, command: &[String]) -> Task {
    if commands::reads_input(command) {
        Task::Running {
            banner: String::new(),
            printed: String::new(),
            echoes: true,
        }
    } else {
        Task::Finished(commands::run(pod, command))
    }
}

/// Handles a request to forward ports.
pub(crate) fn forward(
    info: &RequestInfo,
    pod: Value,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    check_running(info, &pod)?;
    ForwardOptions::from_query(&query(&request))?;
    let protocol = upgrade::negotiate(request.headers(), &FORWARD_WEBSOCKET, &FORWARD_SPDY)?;
    upgrade::switch(&mut request, protocol, move |connection| {
        upgrade::serve(connection, Forward::new(pod), stream::pending())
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
    task: &Task,
    terminal: bool,
    requested: &[&str],
    events: BoxStream<'static, LogEvent>,
) -> Result<(), Error> {
    let banner_channel = if requested.contains(&"stderr") {
        STDERR
    } else {
        STDOUT
    };
    let (parts, code) = match task {
        Task::Finished(output) => ([(STDOUT, &output.stdout), (STDERR, &output.stderr)], output.code),
        Task::Running { banner, printed, .. } => ([(banner_channel, banner), (STDOUT, printed)], 0),
    };
    for (channel, text) in parts {
        if !text.is_empty() {
            socket.send(frame(channel, text.as_bytes())).await?;
        }
    }
    if let Task::Running { echoes, .. } = task {
        relay(&mut socket, *echoes, terminal, events).await?;
    }
    socket
        .send(frame(STATUS, exit_status(code).to_string().as_bytes()))
        .await?;
    upgrade::close(&mut socket).await
}

/// Relays input and output until either ends or the client disconnects.
async fn relay<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut WebSocketStream<S>,
    echoes: bool,
    terminal: bool,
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
            Some(Message::Binary(bytes)) if echoes && bytes.first() == Some(&STDIN) => {
                let (line, is_eof) = echo_input(&bytes[1..], terminal);
                socket.send(frame(STDOUT, &line)).await?;
                if is_eof {
                    return Ok(());
                }
            }
            Some(Message::Binary(bytes)) if echoes && bytes.first() == Some(&CLOSE) => return Ok(()),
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
