//! Tests that a member's changes appear in the history API.

use std::time::Duration;

use catalog::Retention;
use clock::Env;
use k8s_client::DeleteOptions;
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use crate::access::get;
use crate::fleet::{
    AccessRules, CONFIG_MAPS, Fault, Host, Member, TestResponse, eventually, key, two_members,
};

const ANY_COLLECTION_PATH: &str = "collectionresources/any?groups=*";

fn changes(response: &TestResponse) -> String {
    let line = |item: &Value| {
        let late = if item["notBefore"].is_string() {
            " late"
        } else {
            ""
        };
        format!(
            "{} {}{late}",
            item["action"].as_str().unwrap(),
            key(&item["object"])
        )
    };
    Vec::from_iter(machinery::json::list(&response.body["items"]).iter().map(line)).join(", ")
}

fn searched_annotation(response: &TestResponse) -> &Value {
    &response.body["metadata"]["annotations"]["search.tombolo.io/searched-clusters"]
}

async fn await_changes(host: &Host, path: &str, expected: &str) -> TestResponse {
    eventually(async || match host.get(path).await {
        response if response.code == 200 && changes(&response) == expected => Ok(response),
        response => Err(format!("{}: {response:?}", changes(&response))),
    })
    .await
}

async fn delete(member: &Member, namespace: &str, name: &str) {
    let (client, options) = (member.plane().client, DeleteOptions::default());
    client
        .delete(&CONFIG_MAPS, Some(namespace), name, &options)
        .await
        .unwrap();
}

#[tokio::test]
async fn changes_are_listed_with_their_time_bounds() {
    let (mut host, a, b) = two_members().await;
    let path = format!(
        "{ANY_COLLECTION_PATH}&q=kind:cm&changedSince={}",
        Env::system().now()
    );
    let last_hour = host
        .get(&format!("{ANY_COLLECTION_PATH}&q=kind:cm&changedSince=1h"))
        .await;
    assert_eq!(
        (&*changes(&last_hour), searched_annotation(&last_hour)),
        ("", &json!("0/2")),
        "{last_hour:?}"
    );
    assert!(
        last_hour.warnings[0]
            .starts_with("history does not cover the whole period in a (configmaps: since 20"),
        "{last_hour:?}"
    );

    a.put_config_map("web", "new", "front").await;
    a.put_config_map("web", "same", "back").await;
    delete(&a, "db", "only").await;
    let watched = "Created a/web/new, Changed a/web/same, Deleted a/db/only";
    let response = await_changes(&host, &path, watched).await;
    assert_eq!(
        (response.warnings.len(), searched_annotation(&response)),
        (0, &json!("2/2")),
        "{response:?}"
    );
    let tiers =
        ["oldObject", "object"].map(|key| &response.body["items"][1][key]["metadata"]["labels"]["tier"]);
    assert_eq!(tiers, ["front", "back"]);
    let by_label = format!("{ANY_COLLECTION_PATH}&q=label:tier=back&changedSince=1h&limit=1");
    let first = await_changes(&host, &by_label, "Changed a/web/same").await;
    let next = format!("{by_label}&continue={}", first.body["continue"].as_str().unwrap());
    await_changes(&host, &next, "Deleted a/db/only").await;

    // A resumed watch replays missed changes; after an outage of the member a relist finds them.
    host.stop_sync().await;
    a.put_config_map("web", "new", "back").await;
    host.start_sync();
    let replayed = format!("{watched}, Changed a/web/new late");
    await_changes(&host, &path, &replayed).await;
    b.switch_to(b.plane(), Fault::Down);
    delete(&b, "web", "same").await;
    b.put_config_map("web", "same", "back").await;
    eventually(async || {
        let response = host.get(&path).await;
        let is_warned =
            searched_annotation(&response) == "1/2" && response.warnings[0].starts_with("b is not ready");
        is_warned.then_some(()).ok_or_else(|| format!("{response:?}"))
    })
    .await;
    b.switch_to(b.plane(), Fault::None);
    await_changes(&host, &path, &format!("{replayed}, Recreated b/web/same late")).await;

    host.config.authorize_objects = true;
    host.restart_api(AccessRules::with_search_access(vec![[
        "team",
        "list",
        "configmaps",
        "db",
        "",
    ]]));
    let team = get(&host, "team", &format!("{path}&namespaces=web,db")).await;
    assert_eq!(changes(&team), "Deleted a/db/only", "{team:?}");
    assert_eq!(get(&host, "no-access", &path).await.code, 403);
}

#[tokio::test]
async fn warns_about_dropped_history() {
    let (mut host, a, b) = two_members().await;
    let path = format!(
        "{ANY_COLLECTION_PATH}&q=kind:cm&changedSince={}",
        Env::system().now()
    );
    a.put_config_map("db", "only", "front").await;
    await_changes(&host, &path, "Changed a/db/only").await;
    b.put_config_map("web", "same", "front").await;
    await_changes(&host, &path, "Changed a/db/only, Changed b/web/same").await;

    // Objects that a new filter excludes are hidden, not reported as deleted.
    let entry = json!({"group": "", "resources": ["configmaps"], "excludeNamespaces": ["db"]});
    host.plane
        .patch(
            &PEDIA_CLUSTERS,
            None,
            "a",
            &json!({"spec": {"syncResources": [entry]}}),
        )
        .await;
    host.await_names("resources/api/v1/configmaps", "a/web/same b/web/same")
        .await;
    let response = await_changes(&host, &path, "Changed b/web/same").await;
    assert!(
        response.warnings[0].contains("period in a (configmaps: since "),
        "{response:?}"
    );
    assert_eq!(searched_annotation(&response), "1/2");

    // Without a warning, a query that names no kind would silently omit a resource that is no longer synchronized.
    let sync = async |resource: &str| {
        let spec = json!({"spec": {"syncResources": [{"group": "", "resources": [resource]}]}});
        host.plane.patch(&PEDIA_CLUSTERS, None, "b", &spec).await;
    };
    let recent = format!(
        "{ANY_COLLECTION_PATH}&clusters=b&changedSince={}",
        Env::system().now()
    );
    let empty_selection = json!({"spec": {"syncResources": []}});
    host.plane
        .patch(&PEDIA_CLUSTERS, None, "b", &empty_selection)
        .await;
    eventually(async || {
        let response = host.get(&recent).await;
        let is_warned = response
            .warnings
            .iter()
            .any(|it| it.contains("in b (") && it.contains(": dropped at 20"));
        is_warned.then_some(()).ok_or_else(|| format!("{response:?}"))
    })
    .await;
    sync("configmaps").await;
    host.await_names("resources/api/v1/configmaps", "a/web/same b/web/same")
        .await;
    a.put_config_map("web", "same", "back").await;
    await_changes(&host, &path, "Changed a/web/same").await;

    host.stop_sync().await;
    host.config.history = Retention {
        age: Duration::from_micros(1),
        ..host.config.history
    };
    host.start_sync();
    let response = await_changes(&host, &path, "").await;
    assert!(
        response.warnings[0].contains("has been removed: see --history-retention"),
        "{response:?}"
    );
    assert_eq!(searched_annotation(&response), "0/2");

    host.stop_sync().await;
    host.config.history.age = Duration::ZERO;
    host.start_sync();
    let none = "history does not cover the whole period in a (configmaps: none), b (configmaps: none)";
    host.await_warnings(&path, &[none]).await;

    // As after an upgrade: the watches resume, and history starts without a change or a list.
    host.stop_sync().await;
    host.config.history.age = Duration::from_hours(1);
    host.start_sync();
    host.await_warnings(&format!("{ANY_COLLECTION_PATH}&q=kind:cm&changedSince=0s"), &[])
        .await;

    for (path, problem) in [
        (format!("{path}&watch=true"), "watch cannot"),
        (format!("{path}&orderby=name"), "orderby cannot"),
        (format!("{path}&countBy=cluster"), "countBy cannot"),
        (format!("{path}&clusters=a&ownerUID=x"), "an owner search cannot"),
        (
            "resources/api/v1/configmaps?changedSince=1h".into(),
            "served by collectionresources",
        ),
    ] {
        let response = host.get(&path).await;
        assert!(
            response.code == 400 && response.body["message"].as_str().unwrap().contains(problem),
            "{response:?}"
        );
    }
}
