//! Tests that the controllers convert what earlier releases have stored.

use fleet_api::annotations::{APPLIED_OBJECTS, CHANGE_SET};
use fleet_api::apps::{DESCRIPTIONS, SUBSCRIPTIONS};
use fleet_api::change_set::Hold;
use fleet_api::kubernetes::SECRETS;
use machinery::meta;
use serde_json::json;

use super::harness::Fleet;

const NAMESPACE: Option<&str> = Some("default");

#[tokio::test(start_paused = true)]
async fn the_guard_of_copies_is_removed_and_a_hold_stays() {
    let mut fleet = Fleet::start().await;
    let cluster = fleet.join("edge-7").await;
    fleet.stop().await;
    fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
    let app = fleet.subscribe(&[&cluster]).await;
    let guard = format!("copies-need-newer-controllers.tombolo.{}/2", meta::uid(&app));
    let guarded = json!({"metadata": {"annotations": {CHANGE_SET: guard}}});
    fleet
        .patch(&SUBSCRIPTIONS, "default", "app", None, &guarded)
        .await;
    let hold = Hold::from("apply-1").change_set("uid");
    let held = json!({"metadata": {"name": "held", "annotations": {CHANGE_SET: hold}}, "spec": app["spec"]});
    fleet.create(&SUBSCRIPTIONS, NAMESPACE, &held).await;

    fleet.run();
    fleet.await_one(&DESCRIPTIONS, &cluster).await;
    for (name, expected) in [("app", None), ("held", Some(hold.as_str()))] {
        let subscription = fleet.get(&SUBSCRIPTIONS, NAMESPACE, name).await;
        assert_eq!(meta::annotation(&subscription, CHANGE_SET), expected, "{name}");
    }
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_standalone_history_loses_its_barrier_and_marks_its_application() {
    let mut fleet = Fleet::start().await;
    fleet.stop().await;
    fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
    let app = fleet.subscribe(&[]).await;
    let uid = meta::uid(&app);
    let revision = format!("tombolo-history.{uid}.v1");
    let barrier = format!("tombolo-history.{uid}.v2.use-a-newer-tombolo");
    for (name, number) in [(&revision, "1"), (&barrier, "2")] {
        let labels = json!({"apps.tombolo.io/history-of": uid, "apps.tombolo.io/history-revision": number});
        let secret =
            json!({"type": "apps.tombolo.io/history.v1", "metadata": {"name": name, "labels": labels}});
        fleet.create(&SECRETS, NAMESPACE, &secret).await;
    }

    fleet.run();
    fleet.await_gone(&SECRETS, NAMESPACE, &barrier).await;
    let left = fleet.await_one(&SECRETS, "default").await;
    assert_eq!(meta::name(&left), revision);
    let app = fleet.get(&SUBSCRIPTIONS, NAMESPACE, "app").await;
    assert_eq!(meta::annotation(&app, APPLIED_OBJECTS), Some("[]"));
    fleet.stop().await;
}
