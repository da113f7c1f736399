//! A simulated container's output, for logs and `attach`.

use std::time::Duration;

use apiserver::ConnectTarget;
use futures::stream::{self, BoxStream, StreamExt};
use serde_json::Value;

use crate::commands;
use crate::snapshot::{name, namespace, text};

/// The interval between heartbeat lines and checks for container exit.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// A container's output or exit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LogEvent {
    Line(String),
    Exited,
}

/// The log line that identifies the container as simulated.
pub(crate) fn banner(pod: &Value, container: &Value) -> String {
    format!(
        "{}/{} {}: simulated by tombolo, nothing runs here",
        namespace(pod),
        name(pod),
        text(container, "/name")
    )
}

/// Returns the output of the container's command, or `None` if the simulation does not support the command. A
/// container with an unsupported command keeps running.
pub(crate) fn command_output(pod: &Value, container: &Value) -> Option<String> {
    commands::container_output(pod, container).map(|output| output.stdout + &output.stderr)
}

/// Streams a container's output until it exits: one line a second if `has_heartbeat` is set.
pub(crate) fn follow(
    target: ConnectTarget,
    container: &Value,
    has_heartbeat: bool,
) -> BoxStream<'static, LogEvent> {
    let container = text(container, "/name").to_owned();
    let stream_state = Some((target, container));
    stream::unfold(stream_state, move |stream_state| async move {
        let (target, container) = stream_state?;
        loop {
            tokio::time::sleep(POLL_PERIOD).await;
            let latest = target.latest().await;
            if !latest.is_some_and(|pod| is_running(&pod, &container)) {
                return Some((LogEvent::Exited, None));
            }
            if has_heartbeat {
                let line = format!("{container}: still simulated\n");
                return Some((LogEvent::Line(line), Some((target, container))));
            }
        }
    })
    .boxed()
}

/// The name and details of a container's state, or of its last state while it waits for a restart.
pub(crate) fn container_state<'a>(pod: &'a Value, container: &str) -> Option<(&'a str, &'a Value)> {
    let statuses = pod["status"]["containerStatuses"].as_array()?;
    let status = statuses.iter().find(|status| status["name"] == container)?;
    [
        ("state", "running"),
        ("state", "terminated"),
        ("lastState", "terminated"),
    ]
    .into_iter()
    .find_map(|(field, state_name)| Some((state_name, status.get(field)?.get(state_name)?)))
}

fn is_running(pod: &Value, container: &str) -> bool {
    container_state(pod, container).is_some_and(|(state_name, _)| state_name == "running")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    fn pod(state: &Value) -> Value {
        json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "1"},
            "status": {"containerStatuses": [{"name": "a", "state": state}]},
        })
    }

    #[tokio::test(start_paused = true)]
    async fn logs_stream_until_the_container_or_pod_ends() {
        let running = pod(&json!({"running": {}}));
        let mut recreated = running.clone();
        recreated["metadata"]["uid"] = json!("2");
        for final_state in [
            None,
            Some(pod(&json!({"terminated": {}}))),
            Some(pod(&json!({}))),
            Some(recreated),
        ] {
            for (has_heartbeat, line_count) in [(true, 2), (false, 0)] {
                let pod_states = Arc::new(Mutex::new(vec![
                    final_state.clone(),
                    Some(running.clone()),
                    Some(running.clone()),
                ]));
                let target = ConnectTarget::new(running.clone(), move || {
                    let next = pod_states.lock().expect("the lock is not poisoned").pop();
                    std::future::ready(next.flatten()).boxed()
                });
                let events: Vec<LogEvent> = follow(target, &json!({"name": "a"}), has_heartbeat)
                    .collect()
                    .await;
                let (last, lines) = events.split_last().expect("there is at least one event");
                assert_eq!(
                    (last, lines.len()),
                    (&LogEvent::Exited, line_count),
                    "{final_state:?}"
                );
            }
        }
    }
}
