//! Over-the-air (OTA) pod upgrades, which are triggered on the node itself, and pre-pulling of the new image.

use http::StatusCode;
use k8s_client::{Client, DeleteOptions, Patch};
use machinery::conditions::condition;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::HttpError;
use crate::config::Config;
use crate::files;

static PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
const CONFIG_MAPS: ApiResource = ApiResource::namespaced("", "v1", "configmaps", "ConfigMap");
const IMAGE_READY: &str = "PodImageReady";
const REVISION_PREFIX: &str = "controllerrevision: ";

/// How a pod is upgraded.
#[derive(Debug, PartialEq, Eq)]
enum Upgrade<'a> {
    /// Delete the pod, so that its DaemonSet creates the new one.
    Delete,
    /// Replace the manifest with the manifest of the named YurtStaticSet.
    ReplaceManifest(&'a str),
}

pub(super) async fn upgrade(
    config: &Config,
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<String, HttpError> {
    let pod = client
        .get(&PODS, Some(namespace), name)
        .await
        .map_err(internal_error)?;
    match plan(&pod, &config.node_name)? {
        Upgrade::Delete => {
            let options = DeleteOptions {
                uid: Some(meta::uid(&pod).to_owned()),
                ..DeleteOptions::default()
            };
            client
                .delete(&PODS, Some(namespace), name, &options)
                .await
                .map_err(internal_error)?;
        }
        Upgrade::ReplaceManifest(set) => {
            let source = format!("yurt-static-set-{set}");
            let config_map = client
                .get_opt(&CONFIG_MAPS, Some(namespace), &source)
                .await
                .map_err(internal_error)?;
            let config_map = config_map
                .ok_or_else(|| forbidden(format!("ConfigMap {namespace}/{source} does not exist")))?;
            replace_manifest(config, &config_map)?;
        }
    }
    // Scripts match YurtHub's text, here and in `pull_image`.
    Ok(format!("Start updating pod {namespace}/{name}"))
}

/// Requests an image preheat in the pod's status. A controller in the cloud then pulls the image with a Job.
pub(super) async fn pull_image(
    config: &Config,
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<String, HttpError> {
    let pod = client
        .get(&PODS, Some(namespace), name)
        .await
        .map_err(internal_error)?;
    let message = format!("{REVISION_PREFIX}{}", next_revision(&pod, &config.node_name)?);
    let condition = json!({"type": IMAGE_READY, "status": "False", "reason": null, "message": message});
    let patch = json!({"status": {"conditions": [condition]}});
    let patched = client.patch(
        &PODS,
        Some(namespace),
        name,
        Some("status"),
        Patch::Strategic,
        &patch,
    );
    patched.await.map_err(internal_error)?;
    Ok(format!("Image pre-pull requested for pod {namespace}/{name}"))
}

fn plan<'a>(pod: &'a Value, node: &str) -> Result<Upgrade<'a>, HttpError> {
    let next = next_revision(pod, node)?;
    if condition(pod, IMAGE_READY).is_some_and(|image| image["status"] != "True" || revision(image) != next) {
        return Err(forbidden(
            "the image of the pod's next revision is not yet pulled",
        ));
    }
    match pod["metadata"]["ownerReferences"][0]["kind"].as_str() {
        Some("DaemonSet") => Ok(Upgrade::Delete),
        Some("Node") => meta::name(pod)
            .strip_suffix(&format!("-{node}"))
            .map(Upgrade::ReplaceManifest)
            .ok_or_else(|| forbidden(format!("the name of a static pod must end in -{node}"))),
        _ => Err((
            StatusCode::BAD_REQUEST,
            "the pod is neither a DaemonSet pod nor a static pod".to_owned(),
        )),
    }
}

fn next_revision<'a>(pod: &'a Value, node: &str) -> Result<&'a str, HttpError> {
    if meta::is_deleting(pod) {
        return Err(forbidden("the pod is being deleted"));
    }
    if pod["spec"]["nodeName"] != node {
        return Err(forbidden(format!("the pod does not run on node {node}")));
    }
    let pending_upgrade = condition(pod, "PodNeedUpgrade").filter(|condition| condition["status"] == "True");
    pending_upgrade
        .map(revision)
        .ok_or_else(|| forbidden("the pod needs no upgrade"))
}

fn revision(condition: &Value) -> &str {
    let message = condition["message"].as_str().unwrap_or_default();
    message.strip_prefix(REVISION_PREFIX).unwrap_or(message)
}

/// Replaces a static pod manifest with the one in a ConfigMap, and saves a backup under the root directory. The
/// ConfigMap must have exactly one key: the manifest's file name without `.yaml`.
fn replace_manifest(config: &Config, config_map: &Value) -> Result<(), HttpError> {
    let entries: Vec<_> = config_map["data"].as_object().into_iter().flatten().collect();
    let (stem, manifest) = match entries[..] {
        [(stem, Value::String(manifest))] if machinery::names::config_key_problems(stem).is_empty() => {
            (stem, manifest)
        }
        _ => {
            let why = format!(
                "ConfigMap {} must have one key, the manifest's name",
                meta::name(config_map)
            );
            return Err((StatusCode::INTERNAL_SERVER_ERROR, why));
        }
    };
    let path = config.static_pod_dir.join(format!("{stem}.yaml"));
    let old = files::read(&path).map_err(internal_error)?;
    if old != *manifest {
        let backup = config.root_dir.join(format!("manifests/{stem}.bak"));
        files::write(&backup, old.as_bytes()).map_err(internal_error)?;
        files::write(&path, manifest.as_bytes()).map_err(internal_error)?;
    }
    Ok(())
}

fn forbidden(why: impl Into<String>) -> HttpError {
    (StatusCode::FORBIDDEN, why.into())
}

pub(super) fn internal_error(error: impl std::error::Error + 'static) -> HttpError {
    (
        StatusCode::INTERNAL_SERVER_ERROR,
        runtime::Chain(&error).to_string(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_pods_with_a_pending_upgrade_are_upgraded() {
        let upgrade_condition = json!({"type": "PodNeedUpgrade", "status": "True", "message": "r2"});
        let image = |status: &str, revision: &str| {
            let image = json!({"type": IMAGE_READY, "status": status, "message": format!("{REVISION_PREFIX}{revision}")});
            json!([upgrade_condition, image])
        };
        for (pointer, value, expected) in [
            ("/spec/nodeName", json!("n1"), Ok(Upgrade::Delete)),
            ("/spec/nodeName", json!("n2"), Err(403)),
            (
                "/metadata/deletionTimestamp",
                json!("2026-01-01T00:00:00Z"),
                Err(403),
            ),
            ("/status/conditions/0/status", json!("False"), Err(403)),
            ("/status/conditions", json!([]), Err(403)),
            ("/status/conditions", image("True", "r2"), Ok(Upgrade::Delete)),
            ("/status/conditions", image("True", "r1"), Err(403)),
            ("/status/conditions", image("False", "r2"), Err(403)),
            ("/metadata/ownerReferences", json!([]), Err(400)),
            ("/metadata/ownerReferences/0/kind", json!("ReplicaSet"), Err(400)),
            (
                "/metadata/ownerReferences/0/kind",
                json!("Node"),
                Ok(Upgrade::ReplaceManifest("web")),
            ),
        ] {
            let mut pod = json!({
                "metadata": {"name": "web-n1", "deletionTimestamp": null, "ownerReferences": [{"kind": "DaemonSet"}]},
                "spec": {"nodeName": "n1"},
                "status": {"conditions": [upgrade_condition]},
            });
            *pod.pointer_mut(pointer).unwrap() = value;
            assert_eq!(
                plan(&pod, "n1").map_err(|(code, _)| code.as_u16()),
                expected,
                "{pod}"
            );
        }
    }

    #[test]
    fn only_an_existing_manifest_is_replaced_and_the_old_one_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::for_node("n1", "a");
        (config.root_dir, config.static_pod_dir) = (folder.path().join("root"), folder.path().join("pods"));
        let (manifest, outside) = (
            config.static_pod_dir.join("web.yaml"),
            folder.path().join("outside.yaml"),
        );
        for file in [&manifest, &outside] {
            files::write(file, b"old").unwrap();
        }
        for data in [
            json!({}),
            json!({"other": "x"}),
            json!({"web": "x", "b": "x"}),
            json!({"../outside": "x"}),
        ] {
            replace_manifest(&config, &json!({"data": data})).unwrap_err();
        }
        for _ in 0..2 {
            replace_manifest(&config, &json!({"data": {"web": "new"}})).unwrap();
        }
        let backup = config.root_dir.join("manifests/web.bak");
        assert_eq!(
            [manifest, backup, outside].map(|file| files::read(&file).unwrap()),
            ["new", "old", "old"]
        );
        assert_eq!(std::fs::read_dir(&config.static_pod_dir).unwrap().count(), 1);
    }
}
