//! The events of an object, and the warning events of a cluster.

use std::sync::Arc;

use fleet_client::Objects;
use k8s_client::CacheOptions;
use machinery::json::text;
use machinery::{ApiResource, meta};
use serde_json::Value;

use super::href::Object;
use super::{ROWS, blocks, is_name, time};
use crate::search_results::SearchResults;
use crate::source::{Loaded, Server, Source};
use crate::view::{Block, Cell, Health, link};

const EVENTS: ApiResource = ApiResource::namespaced("", "v1", "events", "Event");
const MAX_WARNINGS: usize = 10;

/// A member's API server, or `None` for a search-only cluster.
pub(super) type Member = Option<Loaded<Server>>;

/// Returns the events, newest first.
async fn read(source: &Source, member: &Member, cluster: &str, options: CacheOptions) -> Loaded<Objects> {
    let events = match member.clone() {
        Some(Some(Ok(server))) => source.list(&server, &EVENTS, options).await?,
        Some(loaded) => loaded?.map(|_| Vec::new()),
        // Search has the events if the PediaCluster syncs them.
        None => {
            let parameters = [
                ("clusters", cluster),
                ("q", "kind:event"),
                ("fieldSelector", &options.field_selector),
                ("orderby", "created_at desc"),
            ];
            let found = SearchResults::<Value>::list(&source.hub.client, &parameters).await;
            found.map(|it| it.objects.into_iter().map(Arc::new).collect())
        }
    };
    Some(events.map(|mut events| {
        events.sort_by(|a, b| last_seen(b).cmp(last_seen(a)));
        events
    }))
}

fn last_seen(event: &Value) -> &str {
    let times = [
        &event["series"]["lastObservedTime"],
        &event["lastTimestamp"],
        &event["eventTime"],
    ];
    times
        .into_iter()
        .find_map(Value::as_str)
        .unwrap_or(meta::creation_timestamp(event))
}

fn cells(event: &Value) -> [Cell; 3] {
    let health = if event["type"] == "Warning" {
        Health::Warning
    } else {
        Health::Neutral
    };
    [
        health.status(text(&event["reason"])).into(),
        text(&event["message"]).into(),
        time(Some(last_seen(event))),
    ]
}

pub(super) async fn of_object(source: &Source, member: &Member, cluster: &str, object: &Value) -> Vec<Block> {
    let (uid, namespace) = (
        meta::uid(object),
        Some(meta::namespace(object)).filter(|it| !it.is_empty()),
    );
    if !namespace.into_iter().chain([uid]).all(is_name) {
        return Vec::new();
    }
    let options = CacheOptions {
        namespace: namespace.map(str::to_owned),
        field_selector: format!("involvedObject.uid={uid}"),
        ..CacheOptions::default()
    };
    let events = read(source, member, cluster, options).await;
    if member.is_none() && matches!(events, Some(Err(_))) {
        return Vec::new();
    }
    blocks("its events", events, |events| {
        let rows = events.iter().take(ROWS).map(|it| cells(it));
        Vec::from_iter((!events.is_empty()).then(|| Block::table(["Reason", "Message", "Last seen"], rows)))
    })
}

pub(super) async fn warnings(source: &Source, member: &Member, cluster: &str) -> Vec<Block> {
    let options = CacheOptions {
        field_selector: "type=Warning".to_owned(),
        ..CacheOptions::default()
    };
    let row = |event: &Arc<Value>| {
        let [api_version, kind, namespace, name] =
            ["apiVersion", "kind", "namespace", "name"].map(|it| text(&event["involvedObject"][it]));
        // A kubelet's reference to its Node has no apiVersion.
        let api_version = if api_version.is_empty() { "v1" } else { api_version };
        let object = Object {
            cluster,
            api_version,
            kind,
            namespace,
            name,
        };
        let [reason, message, time] = cells(event);
        [
            reason,
            link(object.feed().to_string(), object.href()).into(),
            message,
            time,
        ]
    };
    match read(source, member, cluster, options).await {
        Some(Err(error)) if error.code == 403 => vec![Block::text("You may not list this cluster's events.")],
        Some(Err(error)) if member.is_none() => vec![Block::text(format!("Not checked: {}", error.message))],
        Some(Ok(events)) if events.is_empty() => Vec::new(),
        events => blocks("its events", events, |events| {
            let table = Block::table(
                ["Reason", "Object", "Message", "Last seen"],
                events.iter().take(MAX_WARNINGS).map(row),
            );
            let more = (events.len() > MAX_WARNINGS)
                .then(|| Block::text(format!("These are the newest {MAX_WARNINGS}.")));
            [table].into_iter().chain(more).collect()
        }),
    }
}
