//! Fuzz targets for client input to simulated pods, and for pod annotations.

use std::sync::Arc;

use futures::{StreamExt, stream};
use jiff::Timestamp;
use machinery::Gvk;
use machinery::patch::merge_patch;
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};

use crate::action::Action;
use crate::behaviour::Behaviour;
use crate::container_logs;
use crate::exec::{serve_channels, simulate_command};
use crate::snapshot::{Snapshot, containers};
use crate::spdy::Session;
use crate::streams::{ExecHandler, PortForwardHandler, StreamHandler};
use crate::upgrade::web_socket;
use crate::{commands, plan};

/// Fuzzes the SPDY sessions of port forwarding and exec. Checks that nothing panics, and that the output is not much
/// larger than the input.
pub fn fuzz_spdy(bytes: &[u8]) {
    let pod = json!({"metadata": {"name": "web", "namespace": "shop"},
        "spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80}]}]}});
    let exec_handler = |has_tty| {
        let requested = vec!["error", "stdin", "stdout"];
        ExecHandler::new(simulate_command(&pod, &["cat".to_owned()]), has_tty, requested)
    };
    let handlers: [Box<dyn StreamHandler>; 3] = [
        Box::new(PortForwardHandler::new(pod.clone())),
        Box::new(exec_handler(false)),
        Box::new(exec_handler(true)),
    ];
    for mut handler in handlers {
        let mut session = Session::new();
        session.receive(bytes);
        while let Ok(Some(event)) = session.poll_event() {
            handler.handle(event, &mut session);
        }
        let output_len = session.take_output().len();
        assert!(
            output_len <= 64 * bytes.len(),
            "{output_len} output bytes for {} input bytes",
            bytes.len()
        );
    }
}

/// Fuzzes exec over WebSocket. The response must consist of complete messages on output channels, have at most one exit
/// status, at the end, and not be much larger than the input.
pub fn fuzz_channels(bytes: &[u8]) {
    let pod =
        json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"containers": [{"name": "c"}]}});
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    let runtime = runtime.expect("building a runtime without I/O succeeds");
    for (command, has_tty) in [("cat", false), ("cat", true), ("false", true)] {
        let process = simulate_command(&pod, &[command.to_owned()]);
        let process = if has_tty { process.with_tty() } else { process };
        let (response_len, messages) = runtime.block_on(async {
            let mut response = Vec::new();
            let socket = web_socket(tokio::io::join(bytes, &mut response)).await;
            let requested = ["stdin", "stdout", "stderr"];
            let _result =
                serve_channels(socket, &process, has_tty, &requested, stream::pending().boxed()).await;
            let received = tokio::io::join(&response[..], tokio::io::sink());
            let client = WebSocketStream::from_raw_socket(received, Role::Client, None).await;
            let messages: Vec<_> = client.collect().await;
            (response.len(), messages)
        });
        assert!(
            response_len <= 2 * bytes.len() + 1_024,
            "{response_len} output bytes for {} input bytes",
            bytes.len()
        );
        let replies = messages.into_iter().filter_map(Result::ok);
        let channels: Vec<u8> = replies
            .filter_map(|message| match message {
                Message::Binary(data) => Some(*data.first().expect("a message starts with a channel byte")),
                Message::Text(_) => panic!("unexpected text message"),
                Message::Ping(_) | Message::Pong(_) | Message::Close(_) | Message::Frame(_) => None,
            })
            .collect();
        // Channel 1 is stdout, 2 is stderr and 3 is the exit status.
        let outputs = channels.strip_suffix(&[3]).unwrap_or(&channels);
        assert!(
            outputs.iter().all(|channel| matches!(channel, 1 | 2)),
            "{channels:?}"
        );
    }
}

/// Fuzzes a pod in line format (see [`kube_http::fuzz::apply_edits`]) and parses its behaviour. For a valid pod, the
/// kubelet must converge in a few steps and write only valid statuses.
pub fn fuzz_behaviour(bytes: &[u8]) {
    let mut pod = json!({});
    kube_http::fuzz::apply_edits(&mut pod, &String::from_utf8_lossy(bytes));
    let behaviour = Behaviour::from_pod(&pod);
    assert!(!behaviour.restarts || pod["spec"]["restartPolicy"] != "Never");
    for container in containers(&pod) {
        container_logs::banner(&pod, container);
        let initial_output = container_logs::command_output(&pod, container);
        assert_eq!(
            initial_output.is_some(),
            commands::container_output(&pod, container).is_some()
        );
        assert!(initial_output.is_none_or(|text| text.len() <= bytes.len() + 64));
    }
    let schema = machinery::builtin::schema(&Gvk::new("v1", "Pod")).expect("pods have a schema");
    let is_valid_pod = |pod: &Value| schema.validate(pod).is_empty();
    if !is_valid_pod(&pod) {
        return;
    }
    let node = Arc::new(json!({"metadata": {"name": "node"}}));
    let mut now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("the timestamp is valid");
    for _ in 0..8 {
        let snapshot = Snapshot {
            nodes: vec![Arc::clone(&node)],
            pods: vec![Arc::new(pod.clone())],
            ..Snapshot::default()
        };
        let pass = plan(&[], &snapshot, now, 1);
        let patch = pass.actions.into_iter().find_map(|action| match action {
            Action::Patch { patch, .. } => Some(patch),
            Action::Bind { node, .. } => Some(json!({"spec": {"nodeName": node}})),
            Action::Create { .. } | Action::Delete { .. } => None,
        });
        match (patch, pass.wake_at) {
            (Some(patch), _) => merge_patch(&mut pod, &patch),
            (None, Some(wake)) => now = wake,
            (None, None) => return,
        }
        assert!(is_valid_pod(&pod), "{:?}: {pod}", schema.validate(&pod));
    }
    panic!("{pod} does not converge");
}
