//! Pulling images in advance. The tests play the controllers, which write requests, and the kubelets.

use std::time::Duration;

use fleet_api::entry::Entry;
use fleet_api::feed::Feed;
use fleet_api::kubernetes::{NODES, PODS, SECRETS};
use fleet_api::pre_pull::{LABEL, REQUEST, Request, Workload};
use fleet_api::{apps, teams};
use k8s_client::{ListOptions, Patch};
use machinery::json::text;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::harness::{Agent, Fixture, NAMESPACE, namespace};
use crate::member::object;

/// Returns a member with an application and a node for each letter.
async fn site(nodes: &str) -> (Fixture, Agent) {
    let (fixture, agent) = Fixture::joined().await;
    for name in nodes.chars() {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
        fixture.member.create(&NODES, None, &node).await.unwrap();
        set_ready(&fixture, name, "True").await;
    }
    fixture.deliver("app", &[namespace("shop")]).await;
    (fixture, agent)
}

async fn set_ready(fixture: &Fixture, node: char, status: &str) {
    let node = json!({"kind": "Node", "metadata": {"name": node}});
    let patch = json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
    fixture.patch_as("kubelet", &node, patch).await;
}

async fn set_metadata(fixture: &Fixture, metadata: Value) {
    let patch = json!({"metadata": metadata});
    fixture
        .hub
        .patch(
            &apps::DESCRIPTIONS,
            Some(NAMESPACE),
            "app",
            None,
            Patch::Merge,
            &patch,
        )
        .await
        .unwrap();
}

/// Requests an image for a DaemonSet, whose pull secret comes with it.
async fn request(fixture: &Fixture, image: &str) {
    let login = json!({"type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": "{}"}});
    let container = json!({"image": image});
    let request = Request {
        workloads: vec![Workload {
            object: Feed::from_object(&object("apps/v1", "DaemonSet", "web", json!({}))),
            pod: json!({"containers": [container], "imagePullSecrets": [{"name": "login"}], "serviceAccountName": "new"}),
            ..Workload::default()
        }],
        secrets: vec![Entry::Object(object("v1", "Secret", "login", login)).to_raw()],
        ..Request::default()
    };
    set_metadata(
        fixture,
        json!({"annotations": {REQUEST: json!(request).to_string()}}),
    )
    .await;
}

/// Returns the deployer's objects of a kind, once it has nothing more to write.
async fn settled(fixture: &Fixture, resource: &ApiResource) -> Vec<Value> {
    while !fixture.writes_during(Duration::from_secs(5)).await.is_empty() {}
    let options = ListOptions::labels(LABEL);
    fixture.member.list(resource, None, &options).await.unwrap().items
}

/// Returns the node and image of each pull pod.
async fn pulls(fixture: &Fixture) -> String {
    let describe = |it: &Value| {
        format!(
            "{}={}",
            text(&it["spec"]["nodeName"]),
            text(&it["spec"]["containers"][0]["image"])
        )
    };
    let mut all = Vec::from_iter(settled(fixture, &PODS).await.iter().map(describe));
    all.sort();
    all.join(" ")
}

async fn finish(fixture: &Fixture, node: &str) {
    let pods = settled(fixture, &PODS).await;
    let mut pod = pods
        .into_iter()
        .find(|it| it["spec"]["nodeName"] == node)
        .unwrap();
    pod["kind"] = json!("Pod");
    let status = json!({"name": "prepull-0", "image": "web", "imageID": "sha256:1", "ready": false, "restartCount": 0});
    fixture
        .patch_as(
            "kubelet",
            &pod,
            json!({"status": {"containerStatuses": [status]}}),
        )
        .await;
}

/// Waits for a phase and a number of nodes that have the image, and returns the message.
async fn await_report(fixture: &Fixture, phase: &str, pulled: i64) -> String {
    let is_expected =
        |it: &Value| it["status"]["prePull"]["phase"] == phase && it["status"]["prePull"]["pulled"] == pulled;
    text(&fixture.await_description("app", is_expected).await["status"]["prePull"]["message"]).to_owned()
}

async fn assert_nothing_is_left(fixture: &Fixture) {
    for resource in [&PODS, &SECRETS] {
        assert_eq!(settled(fixture, resource).await, [Value::Null; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_pull_at_once_and_one_that_is_offline_follows_when_it_returns() {
    let (fixture, agent) = site("abcd").await;
    request(&fixture, "web:2").await;
    assert_eq!(pulls(&fixture).await, "a=web:2 b=web:2");
    set_ready(&fixture, 'a', "Unknown").await;
    assert_eq!(pulls(&fixture).await, "a=web:2 b=web:2 c=web:2");
    for node in ["b", "c", "d"] {
        finish(&fixture, node).await;
    }
    assert_eq!(
        await_report(&fixture, "Stalled", 3).await,
        "node a: it is not ready"
    );
    assert_eq!(pulls(&fixture).await, "a=web:2");
    fixture.assert_no_writes().await;
    set_ready(&fixture, 'a', "True").await;
    finish(&fixture, "a").await;
    await_report(&fixture, "Pulled", 4).await;
    assert_nothing_is_left(&fixture).await;

    agent.stop().await;
    let agent = fixture.agent();
    fixture.assert_no_writes().await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_pull_leaves_nothing_behind() {
    let (fixture, agent) = site("a").await;
    request(&fixture, "web:2").await;
    assert_eq!(pulls(&fixture).await, "a=web:2");
    request(&fixture, "web:3").await;
    assert_eq!(pulls(&fixture).await, "a=web:3");
    let (pods, secrets) = (settled(&fixture, &PODS).await, settled(&fixture, &SECRETS).await);
    assert_eq!(
        pods[0]["spec"]["imagePullSecrets"],
        Value::from_iter(secrets.iter().map(|it| json!({"name": meta::name(it)})))
    );

    agent.stop().await;
    set_metadata(&fixture, json!({"annotations": {REQUEST: null}})).await;
    let agent = fixture.agent();
    fixture
        .await_description("app", |it| it["status"]["prePull"].is_null())
        .await;
    assert_nothing_is_left(&fixture).await;

    fixture.deliver("app", &[]).await;
    fixture.await_deleted(&namespace("shop")).await;
    request(&fixture, "web:4").await;
    assert_eq!(
        meta::namespace(&settled(&fixture, &PODS).await[0]),
        "clusternet-system"
    );
    fixture.withdraw("app").await;
    assert_nothing_is_left(&fixture).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_has_the_permissions_of_its_team_and_is_created_once_that_is_allowed() {
    let (fixture, agent) = site("a").await;
    set_metadata(&fixture, json!({"labels": {teams::LABEL: "shop"}})).await;
    request(&fixture, "web:2").await;
    let message = await_report(&fixture, "Stalled", 0).await;
    assert!(
        message.starts_with("node a: cannot create a pod for DaemonSet shop/web"),
        "{message}"
    );
    assert!(
        fixture
            .member
            .list(&PODS, None, &ListOptions::default())
            .await
            .unwrap()
            .items
            .is_empty()
    );
    set_metadata(&fixture, json!({"labels": {teams::LABEL: null}})).await;
    await_report(&fixture, "Pulling", 0).await;
    assert_eq!(pulls(&fixture).await, "a=web:2");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_image_name_that_no_pod_may_have_fails_the_pull() {
    let (fixture, agent) = site("a").await;
    request(&fixture, "web:2 ").await;
    let message = await_report(&fixture, "Failed", 0).await;
    assert!(message.contains("\"web:2 \""), "{message}");
    agent.stop().await;
}
