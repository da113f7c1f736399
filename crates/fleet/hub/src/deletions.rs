//! Reports who has deleted an object, in an Event and in the log.

use std::time::Duration;

use clock::Env;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::EVENTS;
use k8s_client::Client;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

/// The pauses between checks of an admitted deletion, which may still fail.
const CHECKS_MS: [u64; 4] = [50, 200, 750, 2_000];

/// Returns whether an object exists and is not terminating, or `None` if that cannot be read.
pub(crate) async fn is_intact(client: &Client, resource: &ApiResource, object: &Value) -> Option<bool> {
    let namespace = resource.namespaced.then(|| meta::namespace(object));
    let live = client
        .get_opt(resource, namespace, meta::name(object))
        .await
        .ok()?;
    Some(live.is_some_and(|it| meta::uid(&it) == meta::uid(object) && !meta::is_deleting(&it)))
}

/// Reports a deletion that admission has allowed, once it has taken effect.
pub async fn report_deletion(client: Client, env: Env, user: String, resource: ApiResource, object: Value) {
    for pause in CHECKS_MS {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        if is_intact(&client, &resource, &object).await != Some(false) {
            continue;
        }
        let (kind, name) = (resource.kind.as_ref(), meta::name(&object));
        tracing::info!(kind, namespace = meta::namespace(&object), name, user, "deleted");
        // A cluster's namespace is deleted with it.
        let namespace =
            (resource.namespaced && resource != MANAGED_CLUSTERS).then_some(meta::namespace(&object));
        let now = conditions::time(env.now());
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("deleted.{}", meta::uid(&object))},
            "involvedObject": {"apiVersion": resource.api_version(), "kind": kind, "namespace": namespace, "name": name, "uid": meta::uid(&object)},
            "type": "Normal", "reason": "Deleted", "message": format!("deleted by {user}"), "count": 1,
            "source": {"component": fleet_api::names::HUB}, "firstTimestamp": now, "lastTimestamp": now,
        });
        if let Err(error) = client
            .create(&EVENTS, namespace.or(Some("default")), &event)
            .await
        {
            tracing::debug!(kind, name, error = %runtime::Chain(&error), "cannot record the deletion");
        }
        return;
    }
}
