//! Reports the objects that stayed in the members when a Subscription was deleted, based on the deployers' events. A
//! user who may not read Descriptions or events gets no report.

use std::collections::BTreeMap;

use fleet_api::apps::DESCRIPTIONS;
use fleet_api::{kubernetes, labels, reasons};
use k8s_client::ListOptions;
use machinery::json::text;
use machinery::meta;

use fleet_client::Hub;
use fleet_client::resolve::ObjectRef;

/// Returns the UIDs of a Subscription's Descriptions.
pub(crate) async fn description_uids(hub: &Hub, subscription: &ObjectRef) -> Vec<String> {
    let namespace = subscription.namespace.as_deref();
    let Ok(live) = hub
        .client
        .get(&subscription.resource, namespace, &subscription.name)
        .await
    else {
        return Vec::new();
    };
    let selector = ListOptions::labels(format!("{}={}", labels::SUBSCRIPTION_UID, meta::uid(&live)));
    let listed = hub
        .client
        .list_all(&DESCRIPTIONS, None, &selector)
        .await
        .unwrap_or_default();
    listed.items.iter().map(|it| meta::uid(it).to_owned()).collect()
}

/// Warns of each object that these Descriptions have released.
pub(crate) async fn warn(hub: &Hub, descriptions: &[String]) {
    if descriptions.is_empty() {
        return;
    }
    let options = ListOptions {
        field_selector: format!("reason={}", reasons::OBJECT_KEPT),
        ..ListOptions::default()
    };
    let events = hub
        .client
        .list_all(&kubernetes::EVENTS, None, &options)
        .await
        .unwrap_or_default();
    let mut clusters: BTreeMap<&str, usize> = BTreeMap::new();
    for event in &events.items {
        if descriptions
            .iter()
            .any(|uid| event["involvedObject"]["uid"] == **uid)
        {
            *clusters.entry(text(&event["message"])).or_default() += 1;
        }
    }
    for (message, count) in clusters {
        hub.warn(&format!("in {count} cluster(s), {message}"));
    }
}
