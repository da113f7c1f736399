//! Tests that data outlives its Description for the retention period, and no longer.

use std::time::Duration;

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::PERSISTENT_VOLUME_CLAIMS;
use fleet_api::{apps, retention};
use machinery::meta::{self, OwnerReference};
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};
use crate::member::{deployment, object, pvc, queue, queue_crd, with};

const APP: &str = "shop-abcde-generic";
const PERIOD: Duration = Duration::from_mins(10);

impl Fixture {
    /// Delivers objects with a retention period, and waits until the first has it.
    async fn deliver_retained(&self, objects: &[Value]) {
        self.deliver(APP, objects).await;
        let patch = json!({"metadata": {"annotations": {retention::PERIOD: "10m"}}});
        self.patch(&self.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), APP, &patch)
            .await;
        self.await_live(&objects[0], |it| retention::period(it) == Some("10m"))
            .await;
    }

    /// Waits until the ManagedCluster lists these names, in any order.
    async fn await_retained(&self, names: &[&str]) -> Value {
        self.await_cluster(|it| {
            let mut listed = Vec::from_iter(retention::reported(it).into_iter().map(|it| it.feed.name));
            listed.sort();
            listed == names
        })
        .await
    }

    /// Creates a claim as the controller of its owner does.
    async fn create_owned_claim(&self, name: &str, owner: &Value) -> Value {
        let owner = OwnerReference::controller_of(&self.live(owner).await.unwrap()).to_value();
        let claim = with(
            pvc(),
            json!({"metadata": {"name": name, "ownerReferences": [owner]}}),
        );
        self.member
            .create(&PERSISTENT_VOLUME_CLAIMS, Some("shop"), &claim)
            .await
            .unwrap()
    }

    async fn uid_of(&self, object: &Value) -> Option<String> {
        let live = self.live(object).await.filter(|it| !meta::is_deleting(it));
        live.map(|it| meta::uid(&it).to_owned())
    }
}

#[tokio::test(start_paused = true)]
async fn data_and_what_holds_it_stay_until_the_deadline_also_across_a_restart() {
    let (fixture, agent) = Fixture::joined().await;
    let staying = [
        pvc(),
        namespace("shop"),
        queue_crd(&[("v1", true)]),
        queue("db"),
        deployment(),
    ];
    let leaving = [queue("stateless"), namespace("empty")];
    fixture.deliver_retained(&[&staying[..], &leaving].concat()).await;
    let owned = fixture.create_owned_claim("db-1", &queue("db")).await;
    fixture.withdraw(APP).await;
    for object in &leaving {
        assert_eq!(fixture.live(object).await, None);
    }
    let names = ["data", "db", "queues.x.io", "shop", "web"];
    let listed = retention::reported(&fixture.await_retained(&names).await);
    agent.stop().await;
    let agent = fixture.agent();
    tokio::time::sleep(PERIOD.checked_sub(Duration::from_mins(2)).unwrap()).await;
    assert_eq!(retention::reported(&fixture.await_retained(&names).await), listed);
    for object in staying.iter().chain([&owned]) {
        assert!(fixture.uid_of(object).await.is_some(), "{object}");
    }
    tokio::time::sleep(Duration::from_mins(2)).await;
    for object in &staying {
        fixture.await_deleted(object).await;
    }
    fixture.await_retained(&[]).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retained_data_that_is_wanted_again_keeps_its_uid_and_gets_a_new_deadline() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver_retained(&[pvc(), namespace("shop")]).await;
    let uid = fixture.uid_of(&pvc()).await;
    for taker in [APP, APP, "other-abcde-generic"] {
        fixture.deliver(APP, &[namespace("shop")]).await;
        fixture.await_retained(&["data"]).await;
        fixture.assert_no_writes().await;
        fixture.set_description(taker, &[pvc(), namespace("shop")]).await;
        fixture
            .await_live(&pvc(), |it| retention::deadline(it).is_none())
            .await;
        fixture.await_retained(&[]).await;
        tokio::time::sleep(PERIOD).await;
        assert_eq!(fixture.uid_of(&pvc()).await, uid, "{taker}");
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_period_applies_to_a_description_that_went_while_the_agent_was_away() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .deliver_retained(&[pvc(), namespace("shop"), deployment()])
        .await;
    agent.stop().await;
    fixture.start_withdrawal(APP).await;
    let patch = json!({"metadata": {"finalizers": []}});
    fixture
        .patch(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), APP, &patch)
        .await;
    let agent = fixture.agent();
    let cluster = fixture.await_retained(&["data", "shop"]).await;
    assert_eq!(fixture.live(&deployment()).await, None);

    // A Namespace is purged only after the data in it.
    let purge = async |data: &[fleet_api::clusters::RetainedData]| {
        let tokens = Vec::from_iter(data.iter().map(|it| it.token())).join(",");
        let patch = json!({"metadata": {"annotations": {retention::PURGE: tokens}}});
        fixture
            .patch(&fixture.hub, &MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7", &patch)
            .await;
    };
    let mut listed = retention::reported(&cluster);
    listed.sort_by_key(|it| it.feed.kind != "Namespace");
    purge(&listed[..1]).await;
    fixture.assert_no_writes().await;
    purge(&listed).await;
    fixture.await_deleted(&namespace("shop")).await;
    fixture.await_retained(&[]).await;
    fixture
        .await_cluster(|it| retention::purge_requests(it).next().is_none())
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_goes_without_its_claims_and_gets_them_back() {
    let (fixture, agent) = Fixture::joined().await;
    let mut spec = deployment()["spec"].take();
    spec["persistentVolumeClaimRetentionPolicy"] = json!({"whenDeleted": "Delete"});
    let all = [
        object("apps/v1", "StatefulSet", "db", json!({"spec": spec})),
        namespace("shop"),
    ];
    fixture.deliver_retained(&all).await;
    let claim = fixture.create_owned_claim("data-db-0", &all[0]).await;
    fixture.deliver(APP, &all[1..]).await;
    fixture.await_deleted(&all[0]).await;
    fixture.await_retained(&["data-db-0"]).await;

    fixture.deliver(APP, &all).await;
    fixture.await_retained(&[]).await;
    tokio::time::sleep(PERIOD).await;
    let live = fixture.live(&claim).await.unwrap();
    assert_eq!(
        (meta::uid(&live), retention::deadline(&live)),
        (meta::uid(&claim), None)
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_period_runs_only_while_nothing_uses_the_claim_and_the_wait_needs_no_hub() {
    let (fixture, agent) = Fixture::joined().await;
    let volumes = json!([{"name": "a", "persistentVolumeClaim": {"claimName": "data"}}]);
    let user = with(
        deployment(),
        json!({"spec": {"template": {"spec": {"volumes": volumes}}}}),
    );
    fixture.deliver_retained(&[pvc(), namespace("shop")]).await;
    fixture.deliver(APP, &[namespace("shop")]).await;
    fixture.await_retained(&["data"]).await;
    fixture.create_as("somebody", &user).await;
    fixture
        .await_live(&pvc(), |it| retention::deadline(it).is_none())
        .await;
    let reasons = |it: &Value| Vec::from_iter(retention::reported(it).into_iter().filter_map(|it| it.reason));
    fixture
        .await_cluster(|it| reasons(it) == ["Deployment shop/web uses it"])
        .await;

    // A pass that needs the hub would fail, and say so in the Description.
    fixture
        .unavailable
        .lock()
        .unwrap()
        .push("helmreleases".to_owned());
    tokio::time::sleep(PERIOD * 4).await;
    let description = fixture.await_description(APP, |_| true).await;
    assert!(
        !description["status"].to_string().contains("hub to confirm"),
        "{description}"
    );
    fixture.unavailable.lock().unwrap().clear();

    fixture.remove(&user).await;
    tokio::time::sleep(PERIOD.checked_sub(Duration::from_secs(1)).unwrap()).await;
    assert!(
        fixture
            .live(&pvc())
            .await
            .is_some_and(|it| retention::deadline(&it).is_some())
    );
    tokio::time::sleep(PERIOD).await;
    fixture.await_deleted(&pvc()).await;
    agent.stop().await;
}
