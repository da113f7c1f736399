//! Tests that objects are created, repaired, updated and deleted as their Descriptions specify.

use fleet_api::entry::{Digest, Entry, Reference};
use fleet_api::{annotations, apps, clusters, finalizers, kubernetes, labels, names};
use k8s_client::{ListOptions, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};

const WIDGETS: ApiResource = ApiResource::namespaced("x.io", "v1", "widgets", "Widget");

fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "shop"}, "data": {"key": value}})
}

fn deployment(replicas: u32) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": {
            "metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "nginx", "resources": {"limits": {"cpu": "1000m"}}}]}}}})
}

fn crd() -> Value {
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "widgets.x.io"},
        "spec": {"group": "x.io", "scope": "Namespaced", "names": {"plural": "widgets", "singular": "widget", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema":
                {"type": "object", "properties": {"spec": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}}}]}})
}

#[tokio::test(start_paused = true)]
async fn applies_objects_in_dependency_order() {
    let (fixture, agent) = Fixture::joined().await;
    let widget = json!({"apiVersion": "x.io/v1", "kind": "Widget", "metadata": {"name": "w", "namespace": "shop"}, "spec": {"a": 1}});
    // Each object depends on a later one.
    fixture
        .set_description(
            "app.v1-generic",
            &[
                widget,
                deployment(3),
                config_map("c", "1"),
                namespace("shop"),
                crd(),
            ],
        )
        .await;
    let description = fixture.await_phase("app.v1-generic", "Success").await;
    assert_eq!(
        description["status"]["manifestStatuses"]
            .as_array()
            .unwrap()
            .len(),
        5
    );
    for (resource, name) in [
        (&WIDGETS, "w"),
        (&kubernetes::DEPLOYMENTS, "web"),
        (&kubernetes::CONFIG_MAPS, "c"),
    ] {
        let object = fixture.member.get(resource, Some("shop"), name).await.unwrap();
        assert_eq!(
            meta::annotation(&object, annotations::OWNED_BY_DESCRIPTION),
            Some("clusternet-abcde.app.v1-generic")
        );
        assert!(meta::annotation(&object, annotations::LAST_APPLIED).is_some());
    }
    let event = fixture
        .wait_one(&kubernetes::EVENTS, Some(NAMESPACE), |it| {
            it["reason"] == "SuccessfullyDeployed"
        })
        .await;
    assert_eq!(event["source"]["component"], "clusternet-agent");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_status_that_is_edited_by_hand_is_corrected() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.set_description("app", &[namespace("shop")]).await;
    fixture.await_phase("app", "Success").await;
    let (hub, descriptions, namespace) = (&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE));
    let condition = json!({"type": "Applied", "status": "False", "reason": "Edited", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    for (field, value) in [
        ("phase", json!("Failure")),
        ("reason", json!("edited")),
        ("observedGeneration", json!(7)),
        ("conditions", json!([condition])),
    ] {
        let patch = json!({"status": {field: value}});
        let edited = hub
            .patch(
                descriptions,
                namespace,
                "app",
                Some("status"),
                Patch::Merge,
                &patch,
            )
            .await;
        assert_eq!(edited.unwrap()["status"][field], value);
        fixture
            .wait(hub, descriptions, namespace, "app", |it| {
                it["status"][field] != value
            })
            .await;
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn drift_is_undone_and_status_flows_back() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description("app", &[namespace("shop"), deployment(3), config_map("c", "1")])
        .await;
    fixture.await_phase("app", "Success").await;
    let (deployments, maps) = (&kubernetes::DEPLOYMENTS, &kubernetes::CONFIG_MAPS);

    // Fields that others add stay, and the template's fields are restored.
    let drift = json!({"spec": {"replicas": 9, "revisionHistoryLimit": 4}});
    fixture
        .patch(&fixture.member, deployments, Some("shop"), "web", &drift)
        .await;
    let repaired = fixture
        .wait(&fixture.member, deployments, Some("shop"), "web", |it| {
            it["spec"]["replicas"] == 3
        })
        .await;
    assert_eq!(repaired["spec"]["revisionHistoryLimit"], 4);
    fixture.delete(&fixture.member, maps, Some("shop"), "c").await;
    fixture
        .wait(&fixture.member, maps, Some("shop"), "c", |it| {
            it["data"]["key"] == "1"
        })
        .await;

    let status = json!({"status": {"replicas": 3, "readyReplicas": 2}});
    fixture
        .member
        .patch(
            deployments,
            Some("shop"),
            "web",
            Some("status"),
            Patch::Merge,
            &status,
        )
        .await
        .unwrap();
    let description = fixture
        .wait(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
            it["status"]["manifestStatuses"][1]["observedStatus"]["readyReplicas"] == 2
        })
        .await;
    assert_eq!(description["status"]["phase"], "Success");

    // A late report, or one from another writer, is corrected.
    let mut old = description["status"].clone();
    old["manifestStatuses"][1]["observedStatus"] = json!({"replicas": 3});
    let late = json!({"status": old});
    let (hub, namespace) = (&fixture.hub, Some(NAMESPACE));
    hub.patch(
        &apps::DESCRIPTIONS,
        namespace,
        "app",
        Some("status"),
        Patch::Merge,
        &late,
    )
    .await
    .unwrap();
    let again = fixture
        .wait(hub, &apps::DESCRIPTIONS, namespace, "app", |it| {
            it["status"] == description["status"]
        })
        .await;
    assert!(again["metadata"]["resourceVersion"] != description["metadata"]["resourceVersion"]);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_object_moves_from_client_side_to_server_side_apply() {
    let (fixture, agent) = Fixture::joined().await;
    let map = |server_side: bool, data: Value| {
        let mut object = config_map("c", "1");
        object["data"] = data;
        if !server_side {
            meta::set_annotation(&mut object, annotations::SERVER_SIDE, "false");
        }
        object
    };
    let maps = &kubernetes::CONFIG_MAPS;
    let deliver = |object: Value| {
        let (fixture, expected) = (&fixture, object["data"]["key"].clone());
        async move {
            fixture.set_description("app", &[namespace("shop"), object]).await;
            let matches = |it: &Value| it["data"]["key"] == expected;
            fixture
                .wait(&fixture.member, maps, Some("shop"), "c", matches)
                .await;
        }
    };
    // Fields first applied client-side are still owned after the move.
    deliver(map(false, json!({"key": "1", "first": "x"}))).await;
    let others = json!({"data": {"others": "x"}});
    fixture
        .patch(&fixture.member, maps, Some("shop"), "c", &others)
        .await;
    deliver(map(true, json!({"key": "2", "second": "x"}))).await;
    deliver(map(true, json!({"key": "3"}))).await;
    let data = json!({"key": "3", "others": "x"});
    let object = fixture
        .wait(&fixture.member, maps, Some("shop"), "c", |it| it["data"] == data)
        .await;
    let managers = object["metadata"]["managedFields"].as_array().unwrap();
    let is_ours = |it: &Value| it["manager"] == names::FIELD_MANAGER && it["operation"] == "Apply";
    assert!(managers.iter().any(is_ours), "{managers:?}");

    fixture.delete(&fixture.member, maps, Some("shop"), "c").await;
    let recreated = fixture
        .wait(&fixture.member, maps, Some("shop"), "c", |it| {
            it["data"]["key"] == "3"
        })
        .await;
    assert_eq!(
        recreated["metadata"]["managedFields"].as_array().unwrap().len(),
        1
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn applies_changes_and_prunes_across_a_restart() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description(
            "app",
            &[
                namespace("shop"),
                deployment(3),
                config_map("c", "1"),
                config_map("d", "1"),
            ],
        )
        .await;
    fixture.await_phase("app", "Success").await;
    fixture
        .set_description("app", &[namespace("shop"), deployment(5), config_map("c", "2")])
        .await;
    let maps = &kubernetes::CONFIG_MAPS;
    fixture
        .wait(&fixture.member, maps, Some("shop"), "c", |it| {
            it["data"]["key"] == "2"
        })
        .await;
    fixture.await_gone(&fixture.member, maps, Some("shop"), "d").await;

    agent.stop().await;
    let before = fixture.member.get(maps, Some("shop"), "c").await.unwrap();
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "2")])
        .await;
    let agent = fixture.agent();
    fixture
        .await_gone(&fixture.member, &kubernetes::DEPLOYMENTS, Some("shop"), "web")
        .await;
    fixture
        .wait(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
            it["status"]["manifestStatuses"]
                .as_array()
                .is_some_and(|all| all.len() == 2)
        })
        .await;
    let after = fixture.member.get(maps, Some("shop"), "c").await.unwrap();
    assert_eq!(
        meta::resource_version(&after),
        meta::resource_version(&before),
        "nothing was written again"
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_finalizers() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "1")])
        .await;
    fixture.await_phase("app", "Success").await;
    let maps = &kubernetes::CONFIG_MAPS;
    let hold = json!({"metadata": {"finalizers": ["x.io/hold"]}});
    fixture
        .patch(&fixture.member, maps, Some("shop"), "c", &hold)
        .await;
    fixture
        .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    let terminating = fixture.await_phase("app", "Uninstalling").await;
    assert!(
        terminating["status"]["reason"]
            .as_str()
            .unwrap()
            .contains("ConfigMap shop/c"),
        "{terminating}"
    );
    assert!(meta::has_finalizer(&terminating, finalizers::APP));
    let no_finalizers = json!({"metadata": {"finalizers": null}});
    fixture
        .patch(&fixture.member, maps, Some("shop"), "c", &no_finalizers)
        .await;
    fixture
        .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture.await_gone(&fixture.member, maps, Some("shop"), "c").await;
    assert!(
        fixture
            .member
            .get_opt(&kubernetes::NAMESPACES, None, "shop")
            .await
            .unwrap()
            .is_none()
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_a_missing_permission_and_recovers() {
    let (fixture, agent) = Fixture::joined().await;
    let creating = "PATCH /apis/apps/v1/namespaces/shop/deployments".to_owned();
    fixture.forbidden.lock().unwrap().push(creating);
    fixture
        .set_description("app", &[namespace("shop"), deployment(1), config_map("c", "1")])
        .await;
    let failed = fixture.await_phase("app", "Failure").await;
    let reason = failed["status"]["reason"].as_str().unwrap();
    assert!(
        reason.contains("the deployer may not create deployments of group apps"),
        "{reason}"
    );
    fixture
        .member
        .get(&kubernetes::CONFIG_MAPS, Some("shop"), "c")
        .await
        .expect("the others are applied");
    fixture.forbidden.lock().unwrap().clear();
    fixture.await_phase("app", "Success").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_object_that_was_never_applied_blocks_nothing() {
    let (fixture, agent) = Fixture::joined().await;
    let verbs = ["GET", "POST", "PATCH", "DELETE"];
    let forbid = verbs.map(|verb| format!("{verb} /apis/apps/v1/namespaces/shop/deployments"));
    fixture.forbidden.lock().unwrap().extend(forbid);
    let objects = [namespace("shop"), config_map("c", "1"), deployment(1)];
    for name in ["dropped", "deleted"] {
        fixture.set_description(name, &objects).await;
        let failed = fixture.await_phase(name, "Failure").await;
        let entries = failed["status"]["manifestStatuses"].as_array().unwrap();
        let seen: Vec<bool> = entries
            .iter()
            .map(|entry| entry["observedStatus"].is_object())
            .collect();
        assert_eq!(seen, [true, true, false], "{failed}");

        // First prune it from the feeds, then delete the whole Description.
        if name == "dropped" {
            fixture.set_description(name, &objects[..2]).await;
            let done = fixture.await_phase(name, "Success").await;
            assert_eq!(done["status"]["manifestStatuses"].as_array().unwrap().len(), 2);
        }
        fixture
            .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name)
            .await;
        fixture
            .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name)
            .await;
        fixture
            .await_gone(&fixture.member, &kubernetes::NAMESPACES, None, "shop")
            .await;
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_applied_object_that_is_now_forbidden_blocks_deletion() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "1")])
        .await;
    fixture.await_phase("app", "Success").await;
    agent.stop().await;
    let verbs = ["GET", "POST", "PATCH", "DELETE"];
    let forbid = verbs.map(|verb| format!("{verb} /api/v1/namespaces/shop/configmaps"));
    fixture.forbidden.lock().unwrap().extend(forbid);
    // The new agent never sees the object itself, and reconciles once before the deletion.
    let agent = fixture.agent();
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "2")])
        .await;
    fixture.await_phase("app", "Failure").await;
    fixture
        .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture.await_phase("app", "Uninstalling").await;
    tokio::time::sleep(std::time::Duration::from_mins(10)).await;
    let waiting = fixture.await_phase("app", "Uninstalling").await;
    let reason = waiting["status"]["reason"].as_str().unwrap();
    assert!(
        reason.contains("ConfigMap shop/c: missing RBAC permission: the deployer may not get configmaps"),
        "{reason}"
    );
    fixture.forbidden.lock().unwrap().clear();
    fixture
        .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture
        .await_gone(&fixture.member, &kubernetes::CONFIG_MAPS, Some("shop"), "c")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_agent_follows_the_sync_mode_of_its_cluster() {
    let (mut fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    fixture.config.gates.app_pusher = true;
    let agent = fixture.agent();
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "1")])
        .await;
    fixture.await_phase("app", "Success").await;
    let mode = |mode: &str| json!({"spec": {"syncMode": mode}});
    let (managed, maps) = (&clusters::MANAGED_CLUSTERS, &kubernetes::CONFIG_MAPS);
    fixture
        .patch(&fixture.hub, managed, Some(NAMESPACE), "edge-7", &mode("Push"))
        .await;
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "2")])
        .await;
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    let map = fixture.member.get(maps, Some("shop"), "c").await.unwrap();
    assert_eq!(map["data"]["key"], "1", "the agent does not apply in Push mode");
    fixture
        .patch(&fixture.hub, managed, Some(NAMESPACE), "edge-7", &mode("Pull"))
        .await;
    fixture
        .wait(&fixture.member, maps, Some("shop"), "c", |it| {
            it["data"]["key"] == "2"
        })
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_finishes_when_no_deployer_applies() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description("app", &[namespace("shop"), config_map("c", "1")])
        .await;
    fixture.await_phase("app", "Success").await;
    let push = json!({"spec": {"syncMode": "Push"}});
    let managed = &clusters::MANAGED_CLUSTERS;
    fixture
        .patch(&fixture.hub, managed, Some(NAMESPACE), "edge-7", &push)
        .await;
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    fixture
        .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture
        .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture
        .await_gone(&fixture.member, &kubernetes::NAMESPACES, None, "shop")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn two_descriptions_do_not_fight_over_an_object() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .set_description("first", &[namespace("shop"), config_map("c", "1")])
        .await;
    fixture.await_phase("first", "Success").await;
    fixture.set_description("second", &[config_map("c", "2")]).await;
    let failed = fixture.await_phase("second", "Failure").await;
    assert!(
        failed["status"]["reason"]
            .as_str()
            .unwrap()
            .contains("belongs to Description clusternet-abcde/first")
    );
    let map = fixture
        .member
        .get(&kubernetes::CONFIG_MAPS, Some("shop"), "c")
        .await
        .unwrap();
    assert_eq!(map["data"]["key"], "1");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn shares_identical_objects_until_the_last_description_is_deleted() {
    let (fixture, agent) = Fixture::joined().await;
    let (namespaces, maps) = (&kubernetes::NAMESPACES, &kubernetes::CONFIG_MAPS);
    let (hub, own_namespace) = (&fixture.hub, Some(NAMESPACE));
    fixture
        .set_description("first", &[namespace("shop"), config_map("c", "1")])
        .await;
    fixture.await_phase("first", "Success").await;
    fixture
        .set_description("second", &[namespace("shop"), config_map("d", "1")])
        .await;
    let second = fixture.await_phase("second", "Success").await;
    let seen = &second["status"]["manifestStatuses"][0]["observedStatus"];
    assert_eq!(seen["phase"], "Active", "a shared object has a status");
    let owner = |object: &Value| object["metadata"]["annotations"][annotations::OWNED_BY_DESCRIPTION].clone();
    let shop = fixture.member.get(namespaces, None, "shop").await.unwrap();
    assert_eq!(owner(&shop), format!("{NAMESPACE}.first"));

    // A Description with a conflicting namespace still gets the objects in it.
    let mut conflicting = namespace("shop");
    conflicting["metadata"]["labels"] = json!({"pod-security.kubernetes.io/enforce": "privileged"});
    fixture
        .set_description("third", &[conflicting, config_map("e", "1")])
        .await;
    let third = fixture.await_phase("third", "Failure").await;
    assert!(
        third["status"]["reason"]
            .as_str()
            .unwrap()
            .contains("Namespace shop")
    );
    fixture
        .wait(&fixture.member, maps, Some("shop"), "e", |_| true)
        .await;
    fixture
        .delete(hub, &apps::DESCRIPTIONS, own_namespace, "third")
        .await;
    fixture
        .await_gone(hub, &apps::DESCRIPTIONS, own_namespace, "third")
        .await;

    fixture
        .delete(hub, &apps::DESCRIPTIONS, own_namespace, "first")
        .await;
    fixture
        .await_gone(hub, &apps::DESCRIPTIONS, own_namespace, "first")
        .await;
    fixture.await_gone(&fixture.member, maps, Some("shop"), "c").await;
    let kept = fixture
        .wait(&fixture.member, namespaces, None, "shop", |it| {
            owner(it) == format!("{NAMESPACE}.second")
        })
        .await;
    assert_eq!(kept["metadata"]["uid"], shop["metadata"]["uid"]);
    fixture.member.get(maps, Some("shop"), "d").await.unwrap();
    fixture
        .delete(hub, &apps::DESCRIPTIONS, own_namespace, "second")
        .await;
    fixture
        .await_gone(&fixture.member, namespaces, None, "shop")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_helm_a_chart_reports_the_missing_binary_and_can_be_deleted() {
    let (fixture, agent) = Fixture::joined().await;
    let releases = &apps::HELM_RELEASES;
    let spec = json!({"repo": "https://charts.example.com", "chart": "sql", "targetNamespace": "foo"});
    let description = json!({
        "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Description",
        "metadata": {"name": "app-helm", "namespace": NAMESPACE, "finalizers": [finalizers::APP]},
        "spec": {"deployer": "Helm", "charts": [{"namespace": "foo", "name": "sql"}], "raw": ["IA=="],
            "chartRaw": [fleet_api::secret::encode(json!({"spec": spec}).to_string())]},
    });
    let description = fixture
        .hub
        .create(&apps::DESCRIPTIONS, Some(NAMESPACE), &description)
        .await
        .unwrap();
    fixture.await_phase("app-helm", "Pending").await;

    // The hub creates the release a little later.
    let owner = machinery::meta::OwnerReference::controller_of(&description).to_value();
    let release = json!({
        "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmRelease", "spec": spec,
        "metadata": {"name": "app-helm-foo-sql", "finalizers": [finalizers::APP], "ownerReferences": [owner],
            "labels": {labels::CONFIG_UID: description["metadata"]["uid"]}},
    });
    fixture
        .hub
        .create(releases, Some(NAMESPACE), &release)
        .await
        .unwrap();
    let failed = fixture.await_phase("app-helm", "Failure").await;
    assert_eq!(failed["status"]["conditions"][0]["reason"], "ChartsNotExecuted");
    let message = failed["status"]["reason"].as_str().unwrap();
    assert!(
        message.starts_with("HelmChart foo/sql: ") && message.contains("--helm-binary"),
        "{message}"
    );
    let name = "app-helm";
    fixture
        .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), name)
        .await;
    fixture
        .delete(&fixture.hub, releases, Some(NAMESPACE), "app-helm-foo-sql")
        .await;
    fixture
        .await_gone(&fixture.hub, releases, Some(NAMESPACE), "app-helm-foo-sql")
        .await;
    agent.stop().await;
}

/// An object that is dropped soon after it was added is never left behind.
#[tokio::test(start_paused = true)]
async fn rapid_edits_leave_nothing_behind() {
    let (fixture, mut agent) = Fixture::joined().await;
    let env = testplane::paused_env();
    let pause = async || tokio::time::sleep(std::time::Duration::from_millis(env.random_u64() % 100)).await;
    let kept = [namespace("shop"), config_map("b", "1")];
    let both = [namespace("shop"), config_map("b", "1"), config_map("a", "1")];
    for round in 0..200 {
        fixture.set_description("app", &both).await;
        pause().await;
        fixture.set_description("app", &kept).await;
        pause().await;
        if round == 100 {
            agent.stop().await;
            fixture.set_description("app", &both).await;
            fixture.set_description("app", &kept).await;
            agent = fixture.agent();
        }
    }
    let description = fixture
        .hub
        .get(&apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await
        .unwrap();
    let generation = meta::generation(&description);
    fixture
        .wait(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
            let status = &it["status"];
            let recorded = status["manifestStatuses"].as_array().map_or(0, Vec::len);
            status["phase"] == "Success" && status["observedGeneration"] == generation && recorded == 2
        })
        .await;
    let maps = fixture
        .member
        .list(&kubernetes::CONFIG_MAPS, Some("shop"), &ListOptions::default())
        .await
        .unwrap();
    let names: Vec<&str> = maps.items.iter().map(meta::name).collect();
    assert_eq!(names, ["b"]);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn fetches_referenced_objects_from_the_hub() {
    let (fixture, agent) = Fixture::joined().await;
    let reference = |object: &Value| {
        let text = object.to_string();
        let digest = Digest::from_bytes(text.as_bytes());
        let raw = Entry::Reference(Reference {
            digest: digest.clone(),
            size: text.len() as u64,
            object: fleet_api::feed::Feed::from_object(object),
            outline: serde_json::Map::new(),
        })
        .to_raw();
        (digest.to_string(), text.into_bytes(), raw)
    };
    let shop = Entry::Object(namespace("shop")).to_raw();
    let (old, new) = (config_map("c", "1"), config_map("c", &"2".repeat(1_000_000)));
    let (digest, bytes, raw) = reference(&old);
    fixture.payloads.lock().unwrap().insert(digest, bytes);
    let dropped = Entry::Object(config_map("dropped", "1")).to_raw();
    fixture
        .set_raw_description("app", vec![shop.clone(), raw, dropped])
        .await;
    fixture.await_phase("app", "Success").await;
    let maps = &kubernetes::CONFIG_MAPS;
    let applied = fixture.member.get(maps, Some("shop"), "c").await.unwrap();
    assert_eq!(applied["data"]["key"], "1");

    // A missing or mismatched payload leaves the object unchanged, and nothing is deleted.
    let (digest, bytes, raw) = reference(&new);
    fixture.set_raw_description("app", vec![shop, raw]).await;
    let description = fixture.await_phase("app", "Failure").await;
    assert_eq!(
        description["status"]["reason"],
        "ConfigMap shop/c: its content cannot be fetched: the hub returned 404: there is no such payload"
    );
    fixture
        .payloads
        .lock()
        .unwrap()
        .insert(digest.clone(), old.to_string().into_bytes());
    let description = fixture
        .wait(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
            it["status"]["reason"]
                .as_str()
                .is_some_and(|it| it.contains("damaged"))
        })
        .await;
    assert!(
        description["status"]["manifestStatuses"][1]["observedStatus"].is_object(),
        "the object still exists"
    );
    let applied = fixture.member.get(maps, Some("shop"), "c").await.unwrap();
    assert_eq!(applied["data"]["key"], "1");
    assert!(fixture.member.get(maps, Some("shop"), "dropped").await.is_ok());
    // Its status stays that of the member.
    fixture.delete(&fixture.member, maps, Some("shop"), "c").await;
    fixture
        .wait(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app", |it| {
            it["status"]["manifestStatuses"][1]
                == json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "c"})
        })
        .await;
    fixture.payloads.lock().unwrap().insert(digest, bytes);
    fixture.await_phase("app", "Success").await;
    fixture
        .await_gone(&fixture.member, maps, Some("shop"), "dropped")
        .await;
    let applied = fixture.member.get(maps, Some("shop"), "c").await.unwrap();
    assert_eq!(applied["data"], new["data"]);

    // Deleting the object does not need its payload.
    agent.stop().await;
    fixture.payloads.lock().unwrap().clear();
    let agent = fixture.agent();
    fixture
        .delete(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    fixture.await_gone(&fixture.member, maps, Some("shop"), "c").await;
    fixture
        .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn opens_only_entries_sealed_to_the_cluster() {
    let mut fixture = Fixture::start().await;
    fixture.config.report_interval = std::time::Duration::from_secs(30);
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    let await_key = async |other_than: &str| -> String {
        let cluster = fixture
            .await_cluster(|it| {
                it["status"]["encryptionKey"]
                    .as_str()
                    .is_some_and(|key| key != other_than)
            })
            .await;
        cluster["status"]["encryptionKey"].as_str().unwrap().to_owned()
    };
    let fingerprints = sealing::Fingerprints::new(&[7; 32]).unwrap();
    let seal = |key: &str, value: &str| {
        let object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key", "namespace": "shop"},
            "stringData": {"password": value}});
        let key: sealing::PublicKey = key.parse().unwrap();
        let feed = fleet_api::feed::Feed::from_object(&object);
        let sealed = key.seal(&feed, object.to_string().as_bytes(), &fingerprints);
        Entry::Sealed(sealed.unwrap()).to_raw()
    };
    let shop = Entry::Object(namespace("shop")).to_raw();
    let first = await_key("").await;
    fixture
        .set_raw_description("app", vec![shop.clone(), seal(&first, "hunter2")])
        .await;
    fixture.await_phase("app", "Success").await;
    let secrets = &kubernetes::SECRETS;
    let await_password = async |value: &str| {
        fixture
            .wait(&fixture.member, secrets, Some("shop"), "key", |it| {
                it["data"]["password"] == value
            })
            .await
    };
    await_password("aHVudGVyMg==").await;

    // The key survives an agent restart, and is replaced when its Secret is deleted.
    agent.stop().await;
    let agent = fixture.agent();
    let foreign_key = sealing::KeyPair::from_random([1; 32])
        .unwrap()
        .public()
        .to_string();
    fixture
        .set_raw_description("app", vec![shop.clone(), seal(&foreign_key, "hunter3")])
        .await;
    let description = fixture.await_phase("app", "Failure").await;
    let status = &description["status"];
    assert_eq!(status["conditions"][0]["reason"], "NotOpened");
    let reason = status["reason"].as_str().unwrap();
    assert!(
        reason.starts_with("Secret shop/key: its content cannot be read: it is encrypted to key"),
        "{reason}"
    );
    fixture
        .set_raw_description("app", vec![shop.clone(), seal(&first, "hunter4")])
        .await;
    fixture.await_phase("app", "Success").await;
    await_password("aHVudGVyNA==").await;
    let own_namespace = Some(fixture.config.namespace.as_str());
    fixture
        .delete(
            &fixture.member,
            secrets,
            own_namespace,
            fleet_api::names::AGENT_KEY_SECRET,
        )
        .await;
    let second = await_key(&first).await;
    fixture
        .set_raw_description("app", vec![shop, seal(&second, "hunter5")])
        .await;
    await_password("aHVudGVyNQ==").await;
    let events = fixture
        .hub
        .list(&kubernetes::EVENTS, None, &ListOptions::default())
        .await
        .unwrap();
    assert!(!json!(events.items).to_string().contains("hunter"));
    agent.stop().await;
}
