//! Watches across the fleet.

use std::time::Duration;

use k8s_client::{ResponseFormat, WatchEvent, WatchStream};
use machinery::meta;

use crate::fleet::{API_PREFIX, AccessRules, CONFIG_MAPS, Host, key, two_members};

async fn watch(host: &Host, query: &str) -> WatchStream {
    let path = format!("{API_PREFIX}/resources/api/v1/configmaps?watch=true&{query}");
    host.plane
        .client
        .watch_path(&path, ResponseFormat::Objects, Duration::from_mins(1))
        .await
        .unwrap()
}

/// Returns a summary of the next event, and its resourceVersion.
async fn next_event(events: &mut WatchStream) -> (String, String) {
    let event = events.next().await.unwrap().unwrap();
    let summary = match &event {
        WatchEvent::Added(object) => format!("+{}", key(object)),
        WatchEvent::Modified(object) => format!("~{}", key(object)),
        WatchEvent::Deleted(object) => format!("-{}", key(object)),
        WatchEvent::Bookmark(_) => "bookmark".to_owned(),
    };
    (summary, event.resource_version().to_owned())
}

#[tokio::test]
async fn watches_same_named_objects_in_two_clusters_and_resumes_after_a_restart() {
    let (mut host, a, b) = two_members().await;
    let listed = host
        .get("resources/api/v1/configmaps?labelSelector=tier%3Dfront")
        .await;
    let from = |version: &str| format!("labelSelector=tier%3Dfront&resourceVersion={version}");
    let mut events = watch(&host, &from(meta::resource_version(&listed.body))).await;
    b.put_config_map("web", "same", "front").await;
    assert_eq!(next_event(&mut events).await.0, "+b/web/same");
    a.put_config_map("web", "same", "back").await;
    let (removal, version) = next_event(&mut events).await;
    assert_eq!(removal, "-a/web/same");

    host.stop_sync().await;
    b.plane()
        .patch(
            &CONFIG_MAPS,
            Some("web"),
            "same",
            &serde_json::json!({"data": {"k": "v"}}),
        )
        .await;
    b.plane().delete(&CONFIG_MAPS, Some("web"), "same").await;
    host.restart_api(AccessRules(Vec::new()));
    host.start_sync();
    let mut events = watch(&host, &from(&version)).await;
    assert_eq!(
        [next_event(&mut events).await.0, next_event(&mut events).await.0],
        ["~b/web/same", "-b/web/same"]
    );
}

#[tokio::test]
async fn a_streaming_list_ends_its_initial_events_with_a_bookmark() {
    let (host, a, _) = two_members().await;
    let query =
        "namespaces=web&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut events = watch(&host, query).await;
    for expected in ["+a/web/same", "+b/web/same", "bookmark"] {
        assert_eq!(next_event(&mut events).await.0, expected);
    }
    a.put_config_map("web", "new", "front").await;
    assert_eq!(next_event(&mut events).await.0, "+a/web/new");
}

#[tokio::test]
async fn a_resource_version_outside_the_journal_is_expired() {
    let (host, ..) = two_members().await;
    host.catalog.compact(1).await.unwrap();
    for version in [2, 1_000_000] {
        let mut events = watch(&host, &format!("resourceVersion={version}")).await;
        assert!(
            events.next().await.unwrap().unwrap_err().is_expired(),
            "{version}"
        );
    }
}
