//! Tests Rollouts through the real controllers, including restarts. The test plays the scheduler and the agents.

use fleet_api::{annotations, apps, kubernetes, labels, rollouts};
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::{Value, json};

use super::harness::{Fleet, objects};

const MANIFEST: (&str, &str) = ("clusternet-reserved", "configmaps.foo.settings");

async fn revisions(fleet: &Fleet) -> usize {
    let selector = ListOptions::labels(labels::REVISION);
    let listed = fleet
        .client
        .list(&kubernetes::SECRETS, Some(MANIFEST.0), &selector)
        .await;
    let items = listed.unwrap().items;
    assert!(
        items
            .iter()
            .all(|it| it["type"] == rollouts::REVISION_TYPE && it["immutable"] == true)
    );
    items.len()
}

/// Updates the template.
async fn set_text(fleet: &Fleet, text: &str) {
    let patch = json!({"template": {"data": {"text": text}}});
    fleet
        .patch(&apps::MANIFESTS, MANIFEST.0, MANIFEST.1, None, &patch)
        .await;
}

fn text(description: &Value) -> String {
    machinery::json::text(&objects(description)[0]["data"]["text"]).to_owned()
}

/// Waits until a cluster's Description has this text, then reports `phase` for it.
async fn await_and_report(fleet: &Fleet, namespace: &str, expected: &str, phase: &str) -> Value {
    let name = meta::name(&fleet.await_one(&apps::DESCRIPTIONS, namespace).await).to_owned();
    let description = fleet
        .await_object(&apps::DESCRIPTIONS, Some(namespace), &name, |it| {
            text(it) == expected
        })
        .await;
    let status = json!({"phase": phase, "reason": "readiness probe failed",
        "observedGeneration": meta::generation(&description)});
    fleet.report(namespace, &name, &status).await;
    description
}

async fn await_phase(fleet: &Fleet, phase: &str) -> Value {
    fleet
        .await_object(&rollouts::ROLLOUTS, Some("default"), "careful", |it| {
            it["status"]["phase"] == phase
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn rolls_out_in_waves_and_rolls_back_across_a_restart() {
    let mut fleet = Fleet::start().await;
    let (canary, edge) = (fleet.join("canary").await, fleet.join("edge").await);
    fleet.heartbeat(&canary, "canary").await;
    fleet.heartbeat(&edge, "edge").await;
    fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
    set_text(&fleet, "one").await;
    let rollout = json!({"metadata": {"name": "careful"}, "spec": {
        "subscription": "app", "progressDeadline": "30s",
        "waves": [{"name": "canary", "clusterSelector": {"matchLabels": {labels::CLUSTER_NAME: "canary"}}}],
    }});
    fleet.create(&rollouts::ROLLOUTS, Some("default"), &rollout).await;
    fleet.subscribe(&[]).await;
    let bound = json!({"status": {"bindingClusters": [format!("{canary}/canary"), format!("{edge}/edge")]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &bound)
        .await;

    // The first version.
    fleet.await_one(&apps::BASES, &edge).await;
    let first = await_and_report(&fleet, &canary, "one", "Pending").await;
    let none = fleet
        .client
        .list(&apps::DESCRIPTIONS, Some(&edge), &ListOptions::default())
        .await
        .unwrap();
    assert!(none.items.is_empty(), "its wave has not started");
    await_and_report(&fleet, &canary, "one", "Success").await;
    await_and_report(&fleet, &edge, "one", "Success").await;
    let complete = await_phase(&fleet, "Complete").await;
    let version = meta::annotation(&first, annotations::VERSION).unwrap();
    assert_eq!(complete["status"]["stableVersion"], version);
    assert_eq!(
        revisions(&fleet).await,
        3,
        "a template, and the indexes of content and version"
    );

    // A bad version, with a controller restart halfway through.
    set_text(&fleet, "bad").await;
    await_and_report(&fleet, &canary, "bad", "Failure").await;
    fleet.stop().await;
    fleet.env.advance(31);
    fleet.heartbeat(&canary, "canary").await;
    fleet.heartbeat(&edge, "edge").await;
    fleet.run();
    await_and_report(&fleet, &canary, "one", "Success").await;
    let rolled_back = await_phase(&fleet, "RolledBack").await;
    assert_eq!(
        rolled_back["status"]["failures"],
        json!([{"cluster": "canary", "reason": "readiness probe failed"}])
    );
    let messages = fleet.await_events("Rollout", "careful", "RollingBack").await;
    assert!(
        messages[0].contains("canary: readiness probe failed"),
        "{messages:?}"
    );
    let at_edge = fleet.await_one(&apps::DESCRIPTIONS, &edge).await;
    assert_eq!(
        (text(&at_edge).as_str(), meta::generation(&at_edge)),
        ("one", 1),
        "the bad version never reached it"
    );

    // Without the Rollout, the current template is delivered directly.
    fleet
        .delete(&rollouts::ROLLOUTS, Some("default"), "careful")
        .await;
    for namespace in [&canary, &edge] {
        let description = await_and_report(&fleet, namespace, "bad", "Success").await;
        assert_eq!(meta::annotation(&description, annotations::VERSION), None);
    }
    let again = fleet.await_one(&apps::BASES, &edge).await;
    assert_eq!(meta::annotation(&again, annotations::VERSION), None);

    // The history stays until its Subscription is gone.
    fleet
        .wait("both revisions to be recorded", async || {
            (revisions(&fleet).await == 6).then_some(())
        })
        .await;
    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    let released = json!({"metadata": {"finalizers": null}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &released)
        .await;
    fleet
        .wait("the revision Secrets to be deleted", async || {
            (revisions(&fleet).await == 0).then_some(())
        })
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn delivers_a_version_whichever_watch_lags() {
    for plural in [
        "secrets",
        "bases",
        "descriptions",
        "rollouts",
        "manifests",
        "subscriptions",
    ] {
        let mut fleet = Fleet::start().await;
        let namespace = fleet.join("canary").await;
        fleet.heartbeat(&namespace, "canary").await;
        fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
        set_text(&fleet, "one").await;
        let rollout = json!({"metadata": {"name": "careful"}, "spec": {"subscription": "app"}});
        fleet.create(&rollouts::ROLLOUTS, Some("default"), &rollout).await;
        fleet.stop().await;
        fleet.lagging = Some(plural);
        fleet.run();
        fleet.subscribe(&[]).await;
        let bound = json!({"status": {"bindingClusters": [format!("{namespace}/canary")]}});
        fleet
            .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &bound)
            .await;
        let versions = async {
            await_and_report(&fleet, &namespace, "one", "Success").await;
            await_phase(&fleet, "Complete").await;
            set_text(&fleet, "two").await;
            await_and_report(&fleet, &namespace, "two", "Success").await;
        };
        // On paused time, and less than any periodic resync.
        let done = tokio::time::timeout(std::time::Duration::from_secs(55), versions).await;
        assert!(done.is_ok(), "the rollout stalls when {plural} lag");
        fleet.stop().await;
    }
}

/// A dropped feed has no share any more, but a cluster that waits for its wave keeps the share it has.
#[tokio::test(start_paused = true)]
async fn a_feed_that_was_dropped_keeps_its_share_until_the_wave_comes() {
    for with_first_rollout in [false, true] {
        for lagging in [None, Some("secrets")] {
            drop_a_feed(with_first_rollout, lagging).await;
        }
    }
}

/// With `with_first_rollout`, the feed is dropped as the first Rollout is created, so only the clusters' Descriptions
/// still record it.
async fn drop_a_feed(with_first_rollout: bool, lagging: Option<&'static str>) {
    let mut fleet = Fleet::start().await;
    fleet.stop().await;
    fleet.lagging = lagging;
    fleet.run();
    let (canary, edge) = (fleet.join("canary").await, fleet.join("edge").await);
    fleet.heartbeat(&canary, "canary").await;
    fleet.heartbeat(&edge, "edge").await;
    for name in ["api", "web"] {
        fleet.manifest("apps/v1", "Deployment", "foo", name).await;
        let (namespace, name) = (MANIFEST.0, format!("deployments.foo.{name}"));
        let ten = json!({"template": {"spec": {"replicas": 10}}});
        fleet.patch(&apps::MANIFESTS, namespace, &name, None, &ten).await;
    }
    let feed =
        |name: &str| json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": name});
    let subscription = json!({"metadata": {"name": "app"}, "spec": {"schedulingStrategy": "Dividing",
        "dividingScheduling": {"type": "Static"}, "subscribers": [{"clusterAffinity": {}, "weight": 1}],
        "feeds": [feed("web"), feed("api")]}});
    fleet
        .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
        .await;
    let divide = async |shares: Value| {
        let bound = [format!("{canary}/canary"), format!("{edge}/edge")];
        let status = json!({"status": {"bindingClusters": bound, "replicas": shares}});
        fleet
            .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &status)
            .await;
    };
    let (web, api) = ("apps/v1/Deployment/foo/web", "apps/v1/Deployment/foo/api");
    divide(json!({web: [2, 8], api: [2, 8]})).await;
    let await_replicas = async |namespace: &str, expected: &[i64]| {
        let name = meta::name(&fleet.await_one(&apps::DESCRIPTIONS, namespace).await).to_owned();
        let replicas = |it: &Value| -> Vec<i64> {
            objects(it)
                .iter()
                .filter_map(|it| it["spec"]["replicas"].as_i64())
                .collect()
        };
        fleet
            .await_object(&apps::DESCRIPTIONS, Some(namespace), &name, |it| {
                replicas(it) == expected
            })
            .await;
    };
    await_replicas(&canary, &[2, 2]).await;
    await_replicas(&edge, &[8, 8]).await;
    let rollout = json!({"metadata": {"name": "careful"}, "spec": {"subscription": "app",
        "waves": [{"name": "canary", "clusterSelector": {"matchLabels": {labels::CLUSTER_NAME: "canary"}}}]}});
    fleet.create(&rollouts::ROLLOUTS, Some("default"), &rollout).await;
    if !with_first_rollout {
        await_phase(&fleet, "Complete").await;
    }
    let dropped = json!({"spec": {"feeds": [feed("web")]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &dropped)
        .await;
    divide(json!({web: [4, 6], api: null})).await;
    await_replicas(&canary, &[4]).await;
    await_replicas(&edge, &[6, 8]).await;
    let rollout = await_phase(&fleet, "Progressing").await;
    let (target, stable) = (
        &rollout["status"]["targetVersion"],
        &rollout["status"]["stableVersion"],
    );
    assert!(stable.is_string() && stable != target, "{rollout}");
    fleet.stop().await;
}

/// Sets up a canary and another cluster that run the text `one` under a Rollout with a success time. Returns their
/// namespaces.
async fn start_with_success_time(fleet: &Fleet) -> [String; 2] {
    let (canary, edge) = (fleet.join("canary").await, fleet.join("edge").await);
    fleet.heartbeat(&canary, "canary").await;
    fleet.heartbeat(&edge, "edge").await;
    fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
    set_text(fleet, "one").await;
    fleet.subscribe(&[]).await;
    let bound = json!({"status": {"bindingClusters": [format!("{canary}/canary"), format!("{edge}/edge")]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &bound)
        .await;
    for namespace in [&canary, &edge] {
        await_and_report(fleet, namespace, "one", "Success").await;
    }
    let rollout = json!({"metadata": {"name": "careful"}, "spec": {
        "subscription": "app", "successTime": "30s", "progressDeadline": "40s",
        "waves": [{"name": "canary", "clusterSelector": {"matchLabels": {labels::CLUSTER_NAME: "canary"}}}],
    }});
    fleet.create(&rollouts::ROLLOUTS, Some("default"), &rollout).await;
    await_phase(fleet, "Complete").await;
    [canary, edge]
}

async fn await_wave(fleet: &Fleet, condition: impl Fn(&Value) -> bool) {
    let matches = |it: &Value| condition(&it["status"]["waves"][0]);
    fleet
        .await_object(&rollouts::ROLLOUTS, Some("default"), "careful", matches)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_canary_needs_a_heartbeat_after_the_success_time() {
    for is_alive in [true, false] {
        let mut fleet = Fleet::start().await;
        let [canary, edge] = start_with_success_time(&fleet).await;
        set_text(&fleet, "two").await;
        await_and_report(&fleet, &canary, "two", "Success").await;
        await_wave(&fleet, |it| it["availableSince"].is_string()).await;
        fleet.stop().await;
        fleet.env.advance(31);
        fleet.run();
        fleet.idle().await;
        assert_eq!(text(&fleet.await_one(&apps::DESCRIPTIONS, &edge).await), "one");
        if is_alive {
            fleet.heartbeat(&canary, "canary").await;
            fleet.idle().await;
            assert_eq!(text(&fleet.await_one(&apps::DESCRIPTIONS, &edge).await), "two");
        } else {
            await_wave(&fleet, |it| it["unreachable"] == 1).await;
            fleet.idle().await;
            fleet.stop().await;
            fleet.env.advance(40);
            fleet.run();
            let rolled_back = await_phase(&fleet, "RollingBack").await;
            assert_eq!(rolled_back["status"]["failures"][0]["cluster"], "canary");
            fleet.heartbeat(&canary, "canary").await;
            await_and_report(&fleet, &canary, "one", "Success").await;
            await_phase(&fleet, "RolledBack").await;
            assert_eq!(
                meta::generation(&fleet.await_one(&apps::DESCRIPTIONS, &edge).await),
                1
            );
        }
        fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_releases_neither_half_a_change_set_nor_a_paused_version() {
    let mut fleet = Fleet::start().await;
    let [canary, _] = start_with_success_time(&fleet).await;
    let set = json!({"metadata": {"annotations": {annotations::CHANGE_SET: "next/2"}}});
    let pause = |paused: bool| json!({"spec": {"paused": paused}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &set)
        .await;
    set_text(&fleet, "two").await;
    for phase in ["Complete", "Paused"] {
        fleet.idle().await;
        fleet.stop().await;
        fleet.run();
        fleet.idle().await;
        let rollout = fleet.get(&rollouts::ROLLOUTS, Some("default"), "careful").await;
        assert_eq!(rollout["status"]["phase"], phase);
        assert_eq!(text(&fleet.await_one(&apps::DESCRIPTIONS, &canary).await), "one");
        fleet
            .patch(
                &rollouts::ROLLOUTS,
                "default",
                "careful",
                None,
                &pause(phase == "Complete"),
            )
            .await;
        fleet
            .patch(
                &apps::MANIFESTS,
                MANIFEST.0,
                MANIFEST.1,
                None,
                &json!({"template": set}),
            )
            .await;
    }
    await_and_report(&fleet, &canary, "two", "Success").await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_override_goes_out_in_waves_and_is_rolled_back_and_a_restart_writes_nothing() {
    let mut fleet = Fleet::start().await;
    let (canary, edge) = (fleet.join("canary").await, fleet.join("edge").await);
    fleet.heartbeat(&canary, "canary").await;
    fleet.heartbeat(&edge, "edge").await;
    fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
    let overrides = &fleet_api::overrides::OVERRIDES;
    let object = |text: &str| {
        json!({"metadata": {"name": "text"}, "spec": {
            "subscription": "app", "target": {"kind": "ConfigMap", "name": "settings"},
            "template": true, "patch": {"data": {"text": text}},
        }})
    };
    let rollout = json!({"metadata": {"name": "careful"}, "spec": {"subscription": "app", "progressDeadline": "30s",
        "waves": [{"name": "canary", "clusterSelector": {"matchLabels": {labels::CLUSTER_NAME: "canary"}}}],
    }});
    for (resource, object) in [
        (overrides, object("{{ .cluster.name }}")),
        (&rollouts::ROLLOUTS, rollout),
    ] {
        fleet.create(resource, Some("default"), &object).await;
    }
    fleet.subscribe(&[]).await;
    let bound = json!({"status": {"bindingClusters": [format!("{canary}/canary"), format!("{edge}/edge")]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &bound)
        .await;
    await_and_report(&fleet, &canary, "canary", "Success").await;
    await_and_report(&fleet, &edge, "edge", "Success").await;
    await_phase(&fleet, "Complete").await;

    fleet.idle().await;
    let before = fleet.resource_versions().await;
    fleet.stop().await;
    fleet.run();
    fleet.idle().await;
    assert_eq!(fleet.resource_versions().await, before);

    fleet
        .patch(overrides, "default", "text", None, &object("broken"))
        .await;
    await_and_report(&fleet, &canary, "broken", "Failure").await;
    assert_eq!(text(&fleet.await_one(&apps::DESCRIPTIONS, &edge).await), "edge");
    fleet.stop().await;
    fleet.env.advance(31);
    fleet.run();
    await_and_report(&fleet, &canary, "canary", "Success").await;
}

#[tokio::test(start_paused = true)]
async fn a_wave_waits_for_flux_to_stop() {
    let mut fleet = Fleet::start().await;
    let edge = fleet.join("edge-7").await;
    fleet.heartbeat(&edge, "edge-7").await;
    fleet.manifest("v1", "ConfigMap", "foo", "settings").await;
    let rollout =
        json!({"metadata": {"name": "careful"}, "spec": {"subscription": "app", "waves": [{"count": 1}]}});
    fleet.create(&rollouts::ROLLOUTS, Some("default"), &rollout).await;
    fleet.subscribe(&[&edge]).await;
    let description = await_and_report(&fleet, &edge, "", "Failure").await;
    let held = json!({"reason": "stop Flux", "conditions": [{
        "type": "Applied", "status": "False", "reason": fleet_api::flux::RUNNING, "message": "", "lastTransitionTime": "2027-01-01T00:00:00Z",
    }]});
    fleet.report(&edge, meta::name(&description), &held).await;
    let is_blocked = |it: &Value| {
        machinery::json::items(&it["status"]["conditions"]).any(|it| it["message"] == "stop Flux (edge-7)")
    };
    fleet
        .await_object(&rollouts::ROLLOUTS, Some("default"), "careful", is_blocked)
        .await;
    fleet
        .report(
            &edge,
            meta::name(&description),
            &json!({"phase": "Success", "conditions": null}),
        )
        .await;
    await_phase(&fleet, "Complete").await;
    fleet.stop().await;
}
