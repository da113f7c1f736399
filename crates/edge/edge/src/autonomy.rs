//! The Node's condition `Autonomy`: whether its pods would survive a reboot without the cloud.

use std::time::Duration;

use clock::Env;
use kubeio::{Client, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::cloud::Cloud;

const NODES: ApiResource = ApiResource::cluster("", "v1", "nodes", "Node");

/// Keeps the condition current, for ever. `local` reads through the mirror, so a period costs the cloud nothing.
pub(crate) async fn run(
    name: &str,
    period: Duration,
    local: Client,
    cloud: &Cloud,
    storage_error: impl Fn() -> Option<String>,
    env: &Env,
) {
    let path = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}&resourceVersion=0");
    loop {
        tokio::time::sleep(period).await;
        cloud.online().await;
        let report = async {
            let nodes = local.get_path(&path).await?;
            let now = format!("{:.0}", env.now());
            let node = nodes["items"].get(0);
            if let Some(condition) = node.and_then(|node| plan(node, storage_error().as_deref(), &now)) {
                let (client, patch) = (cloud.client(), json!({"status": {"conditions": [condition]}}));
                client
                    .patch(&NODES, None, name, Some("status"), Patch::Strategic, &patch)
                    .await?;
            }
            Ok::<_, kubeio::Error>(())
        };
        if let Err(error) = report.await {
            tracing::debug!(error = %runtime::Chain(&error), "cannot report the Autonomy condition");
        }
    }
}

/// The condition to write, unless the Node has it.
fn plan(node: &Value, storage_error: Option<&str>, now: &str) -> Option<Value> {
    let is_asked = meta::annotation(node, "node.beta.openyurt.io/autonomy") == Some("true")
        || meta::annotation(node, "node.openyurt.io/autonomy-duration").is_some();
    let is_enabled = is_asked && meta::label(node, "openyurt.io/is-edge-worker") == Some("true");
    let (status, reason, message) = match storage_error {
        _ if !is_enabled => (
            "False",
            "autonomy disabled",
            "The node lacks an autonomy annotation or the label openyurt.io/is-edge-worker=true.",
        ),
        Some(error) => ("Unknown", "cache failed", error),
        None => (
            "True",
            "autonomy enabled successfully",
            "The node's objects are stored on its disk.",
        ),
    };
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let old = conditions.find(|it| it["type"] == "Autonomy" && it["status"] == status);
    if old.is_some_and(|old| old["reason"] == reason && old["message"] == message) {
        return None;
    }
    Some(json!({
        "type": "Autonomy", "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now,
        "lastTransitionTime": old.and_then(|old| old["lastTransitionTime"].as_str()).unwrap_or(now),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_follows_the_annotations_and_the_disk_and_is_written_once() {
        let old = json!({"node.beta.openyurt.io/autonomy": "true"});
        let new = json!({"node.openyurt.io/autonomy-duration": "0"});
        for (annotations, edge_worker, error, expected) in [
            (&json!({}), "true", None, "False"),
            (&json!({}), "true", Some("disk full"), "False"),
            (&old, "false", None, "False"),
            (&old, "", None, "False"),
            (&old, "true", None, "True"),
            (&new, "true", None, "True"),
            (&old, "true", Some("disk full"), "Unknown"),
        ] {
            let labels = json!({"openyurt.io/is-edge-worker": edge_worker});
            let mut node = json!({"metadata": {"annotations": annotations, "labels": labels}});
            let condition = plan(&node, error, "then").unwrap();
            assert_eq!(condition["status"], expected, "{node} {error:?}");
            node["status"] = json!({"conditions": [condition]});
            assert_eq!(plan(&node, error, "now"), None);
        }
    }
}
