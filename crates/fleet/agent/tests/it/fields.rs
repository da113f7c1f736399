//! The deployer owns the fields of the template and no others.

use std::time::Duration;

use fleet_api::{annotations, apps, names};
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};
use crate::member::{annotated, config_map, deployment, message, object, pvc, queue, queue_crd, with};

fn webhook(bundle: Option<&str>) -> Value {
    let client = with(
        json!({"service": {"name": "hook", "namespace": "shop"}}),
        json!({"caBundle": bundle}),
    );
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "check"},
        "webhooks": [{"name": "check.x.io", "admissionReviewVersions": ["v1"], "sideEffects": "None", "clientConfig": client}]})
}

/// Writes a CA into [`webhook`], as an injector does.
async fn inject(fixture: &Fixture) {
    let mut hooks = fixture.live(&webhook(None)).await.unwrap()["webhooks"].clone();
    hooks[0]["clientConfig"]["caBundle"] = json!("Q0E=");
    fixture
        .patch_as("injector", &webhook(None), json!({"webhooks": hooks}))
        .await;
}

fn edited(objects: &[Value]) -> Vec<Value> {
    objects
        .iter()
        .map(|it| annotated(it.clone(), "edit", "1"))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn keeps_fields_that_the_member_fills_in() {
    let (fixture, agent) = Fixture::joined().await;
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "sum"},
        "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"part": "true"}}]}, "rules": []});
    let part = with(
        role.clone(),
        json!({"metadata": {"name": "part", "labels": {"part": "true"}}, "aggregationRule": null,
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]}),
    );
    let revision = "deployment.kubernetes.io/revision";
    let objects = [
        namespace("shop"),
        annotated(deployment(), revision, "7"),
        role.clone(),
        part.clone(),
        webhook(None),
    ];
    fixture.deliver("app", &objects).await;
    let scaled = json!({"metadata": {"annotations": {revision: "1"}}, "spec": {"replicas": 3}});
    fixture
        .patch_as("kube-controller-manager", &deployment(), scaled)
        .await;
    fixture
        .patch_as("kube-controller-manager", &role, json!({"rules": part["rules"]}))
        .await;
    inject(&fixture).await;
    fixture.assert_no_writes().await;
    fixture.deliver("app", &edited(&objects)).await;
    let web = fixture.live(&deployment()).await.unwrap();
    assert_eq!(
        (&web["spec"]["replicas"], meta::annotation(&web, revision)),
        (&json!(3), Some("1"))
    );
    assert_eq!(fixture.live(&role).await.unwrap()["rules"], part["rules"]);
    assert_eq!(
        fixture.live(&webhook(None)).await.unwrap()["webhooks"][0]["clientConfig"]["caBundle"],
        "Q0E="
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn applies_normalized_fields_once() {
    let (fixture, agent) = Fixture::joined().await;
    let container = json!({"name": "main", "image": "web:1", "args": [], "resources": {"limits": {"cpu": 0.5, "memory": "1024Mi"}}});
    let pod = json!({"spec": {"template": {"spec": {"hostNetwork": false, "containers": [container]}}}});
    let secret = object("v1", "Secret", "s", json!({"stringData": {"a": "b"}}));
    fixture
        .deliver("app", &[namespace("shop"), with(deployment(), pod), secret])
        .await;
    fixture.assert_no_writes().await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_conflict_backs_off_is_reported_and_ends_with_an_annotation() {
    let (fixture, agent) = Fixture::joined().await;
    let placeholder = webhook(Some("Cg=="));
    fixture.deliver("app", std::slice::from_ref(&placeholder)).await;
    let mut writes = 0;
    for _ in 0..150 {
        inject(&fixture).await;
        writes += fixture.writes_during(Duration::from_secs(2)).await.len();
    }
    assert!((4..=8).contains(&writes), "{writes} writes in five minutes");
    let description = fixture.await_phase("app", "Failure").await;
    let field =
        r#"field manager "injector" keeps changing .webhooks[name="check.x.io"].clientConfig.caBundle"#;
    assert!(message(&description, "Applied").contains(field), "{description}");

    let ignoring = [annotated(
        placeholder.clone(),
        annotations::IGNORE_FIELDS,
        "/webhooks/*/clientConfig/caBundle",
    )];
    fixture.deliver("app", &ignoring).await;
    inject(&fixture).await;
    fixture.assert_no_writes().await;
    fixture.deliver("app", &edited(&ignoring)).await;
    assert_eq!(
        fixture.live(&placeholder).await.unwrap()["webhooks"][0]["clientConfig"]["caBundle"],
        "Q0E="
    );

    fixture
        .set_description(
            "app",
            &[annotated(
                placeholder,
                annotations::IGNORE_FIELDS,
                "spec.replicas",
            )],
        )
        .await;
    let description = fixture.await_phase("app", "Failure").await;
    assert!(message(&description, "Applied").contains(r#""spec.replicas" is not a JSON pointer"#));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_conflict_ends_when_the_other_writer_stops() {
    let (fixture, agent) = Fixture::joined().await;
    let map = config_map("c", json!({"a": "ours"}));
    fixture.deliver("app", &[namespace("shop"), map.clone()]).await;
    for _ in 0..5 {
        fixture.await_live(&map, |it| it["data"]["a"] == "ours").await;
        fixture
            .patch_as("cleaner", &map, json!({"data": {"a": null, "own": "x"}}))
            .await;
    }
    let description = fixture.await_phase("app", "Failure").await;
    assert!(
        message(&description, "Applied").contains(r#""cleaner") keeps removing .data.a"#),
        "{description}"
    );
    fixture.writes_during(Duration::from_mins(3)).await;
    fixture.await_phase("app", "Success").await;
    assert_eq!(fixture.live(&map).await.unwrap()["data"]["a"], "ours");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn recreates_an_object_deleted_right_after_creation() {
    for polls in 0..4 {
        let (fixture, agent) = Fixture::joined().await;
        fixture.deliver("base", &[namespace("shop")]).await;
        // A watch that starts late misses both the creation and the deletion.
        let late = (polls % 2 == 1).then(|| "GET /api/v1/secrets".to_owned());
        fixture.forbidden.lock().unwrap().extend(late);
        let secret = object("v1", "Secret", "s", json!({}));
        fixture
            .set_description("app", std::slice::from_ref(&secret))
            .await;
        let first = fixture.await_live(&secret, |_| true).await;
        fixture.writes_during(Duration::from_millis(polls * 150)).await;
        fixture.remove(&secret).await;
        fixture.forbidden.lock().unwrap().clear();
        let start = tokio::time::Instant::now();
        fixture
            .await_live(&secret, |it| meta::uid(it) != meta::uid(&first))
            .await;
        assert!(start.elapsed() < Duration::from_secs(10), "{polls}");
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn reports_dropped_fields_and_applies_the_rest() {
    let (fixture, agent) = Fixture::joined().await;
    let base = [namespace("shop"), queue_crd(&[("v1", true)])];
    for known in [deployment(), queue("q")] {
        let newer = with(known.clone(), json!({"spec": {"fromTheFuture": 1}}));
        for object in [newer.clone(), annotated(newer, "edit", "1")] {
            fixture
                .set_description("app", &[&base[..], std::slice::from_ref(&object)].concat())
                .await;
            let is_reported = |it: &Value| {
                it["status"]["observedGeneration"] == meta::generation(it)
                    && it["status"]["phase"] == "Failure"
            };
            let description = fixture.await_description("app", is_reported).await;
            assert!(
                message(&description, "Applied").contains(r#"unknown field "spec.fromTheFuture""#),
                "{description}"
            );
            let live = fixture.live(&known).await.unwrap();
            assert_eq!(meta::annotation(&live, "edit"), meta::annotation(&object, "edit"));
        }
        let description = fixture
            .deliver("app", &[&base[..], std::slice::from_ref(&known)].concat())
            .await;
        assert_eq!(message(&description, "Warnings"), "");
        assert_eq!(
            meta::annotation(&fixture.live(&known).await.unwrap(), "edit"),
            None
        );
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn migrates_client_side_objects_in_place() {
    let (fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    // Templates as an older hub stored them, with defaults and server-side state.
    let pod = json!({"metadata": {"creationTimestamp": null, "labels": {"job-name": "j"}},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "j:1"}]}});
    let job = object(
        "batch/v1",
        "Job",
        "j",
        json!({"spec": {"selector": {"matchLabels": {}}, "template": pod}}),
    );
    let bound = with(pvc(), json!({"spec": {"volumeName": "pv-1"}}));
    let bound = annotated(bound, "pv.kubernetes.io/bound-by-controller", "yes");
    let web = with(
        deployment(),
        json!({"spec": {"replicas": 1, "minReadySeconds": 5, "revisionHistoryLimit": 10}}),
    );
    let objects = [namespace("shop"), web, job, bound];
    let mut before = Vec::new();
    for object in &objects {
        before.push(fixture.create_client_side(object).await);
    }
    fixture.set_description("app", &objects).await;
    let agent = fixture.agent();
    fixture.deliver("app", &objects).await;
    for old in &before {
        let new = fixture.live(old).await.unwrap();
        assert_eq!((meta::uid(&new), &new["spec"]), (meta::uid(old), &old["spec"]));
        let managers = items(&new["metadata"]["managedFields"]).filter(|it| it["subresource"].is_null());
        let managers: Vec<_> = managers.map(|it| (&it["manager"], &it["operation"])).collect();
        assert_eq!(
            managers,
            [(&json!(names::FIELD_MANAGER), &json!("Apply"))],
            "{new}"
        );
    }
    fixture.assert_no_writes().await;
    fixture
        .patch_as(
            "kube-controller-manager",
            &deployment(),
            json!({"spec": {"replicas": 3}}),
        )
        .await;
    fixture.deliver("app", &[namespace("shop"), deployment()]).await;
    let new = fixture.live(&deployment()).await.unwrap();
    assert_eq!(
        new["spec"]["minReadySeconds"],
        Value::Null,
        "fields written client-side can be removed"
    );
    assert_eq!(new["spec"]["template"], before[1]["spec"]["template"]);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_workload_is_recreated_for_an_immutable_field_only_on_request() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver("app", &[namespace("shop"), deployment()]).await;
    let before = fixture.live(&deployment()).await.unwrap();
    let labels = json!({"tier": "front"});
    let moved = with(
        deployment(),
        json!({"spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}}}),
    );
    let forced = annotated(moved.clone(), annotations::RECREATE, "true");
    let invalid = with(forced.clone(), json!({"spec": {"replicas": -1}}));
    for (object, expected) in [(moved, annotations::RECREATE), (invalid, "spec.replicas")] {
        fixture.set_description("app", &[namespace("shop"), object]).await;
        fixture
            .await_description("app", |it| message(it, "Applied").contains(expected))
            .await;
        assert_eq!(
            meta::uid(&fixture.live(&before).await.unwrap()),
            meta::uid(&before)
        );
    }
    fixture.deliver("app", &[namespace("shop"), forced]).await;
    assert_eq!(
        fixture.live(&before).await.unwrap()["spec"]["selector"]["matchLabels"]["tier"],
        "front"
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_is_not_drift() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver("app", &[namespace("shop"), deployment()]).await;
    let restart = json!({"kubectl.kubernetes.io/restartedAt": "2026-01-01T00:00:00Z"});
    let patch = json!({"spec": {"template": {"metadata": {"annotations": restart}}}});
    fixture.patch_as("kubectl-rollout", &deployment(), patch).await;
    fixture.assert_no_writes().await;
    let scaled = with(deployment(), json!({"spec": {"replicas": 7}}));
    let description = fixture.deliver("app", &[namespace("shop"), scaled]).await;
    assert_eq!(message(&description, "Warnings"), "");
    let live = fixture.live(&deployment()).await.unwrap();
    assert_eq!(live["spec"]["template"]["metadata"]["annotations"], restart);
    agent.stop().await;
}

fn autoscaler(kind: &str, name: &str) -> Value {
    let spec =
        json!({"maxReplicas": 9, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": kind, "name": name}});
    object(
        "autoscaling/v2",
        "HorizontalPodAutoscaler",
        "scaler",
        json!({"spec": spec}),
    )
}

#[tokio::test(start_paused = true)]
async fn replicas_that_are_left_to_an_autoscaler_keep_their_value() {
    let (fixture, agent) = Fixture::joined().await;
    let mut crd = queue_crd(&[("v1", true)]);
    crd["spec"]["versions"][0]["subresources"] =
        json!({"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let keda = json!({"metadata": {"name": "scaledobjects.keda.sh"}, "spec": {"group": "keda.sh",
        "names": {"plural": "scaledobjects", "kind": "ScaledObject"},
        "versions": [{"name": "v1alpha1", "served": true, "storage": true, "schema": schema}]}});
    fixture
        .deliver("base", &[namespace("shop"), with(crd.clone(), keda), crd])
        .await;
    let scaled_object = json!({"spec": {"scaleTargetRef": {"name": "web"}}});
    let scaled_object = object("keda.sh/v1alpha1", "ScaledObject", "web", scaled_object);
    let ignoring = annotated(deployment(), annotations::IGNORE_FIELDS, "/spec/replicas");
    let client_side = annotated(deployment(), annotations::SERVER_SIDE, "false");
    let for_web = [autoscaler("Deployment", "web")];
    let none = &[][..];
    // The workload, the autoscalers that come with the edit, those that the member has, and the result.
    for (workload, delivered, existing, expected) in [
        (deployment(), &for_web[..], none, 6),
        (deployment(), none, &for_web[..], 6),
        (deployment(), &[scaled_object], none, 6),
        (client_side, &for_web, none, 6),
        (ignoring, none, none, 6),
        (queue("q"), &[autoscaler("Queue", "q")], none, 6),
        (deployment(), &[autoscaler("StatefulSet", "web")], none, 1),
    ] {
        let field = if meta::kind(&workload) == "Queue" {
            "size"
        } else {
            "replicas"
        };
        let sized = |count: Value| with(workload.clone(), json!({"spec": {field: count}}));
        fixture.deliver("app", &[sized(json!(6))]).await;
        for object in existing {
            fixture.create_as("kubectl", object).await;
        }
        let objects = [&[sized(Value::Null)], delivered].concat();
        for objects in [objects.clone(), edited(&objects[..1])] {
            fixture.deliver("app", &objects).await;
            assert_eq!(
                fixture.live(&workload).await.unwrap()["spec"][field],
                expected,
                "{objects:?}"
            );
        }
        for count in 2..8 {
            fixture
                .patch_as("autoscaler", &workload, json!({"spec": {field: count}}))
                .await;
            fixture.writes_during(Duration::from_secs(1)).await;
            assert_eq!(fixture.live(&workload).await.unwrap()["spec"][field], count);
        }
        fixture.assert_no_writes().await;
        fixture.withdraw("app").await;
        for object in existing {
            fixture.remove(object).await;
        }
    }
    agent.stop().await;
}

fn with_container(fields: Value) -> Value {
    let container = with(json!({"name": "main", "image": "web:1"}), fields);
    with(
        deployment(),
        json!({"spec": {"template": {"spec": {"containers": [container]}}}}),
    )
}

/// Changes the pod template of [`deployment`] as `manager`.
async fn edit_pod(fixture: &Fixture, manager: &'static str, edit: impl Fn(&mut Value)) {
    let mut pod = fixture.live(&deployment()).await.unwrap()["spec"]["template"].take();
    edit(&mut pod);
    fixture
        .patch_as(manager, &deployment(), json!({"spec": {"template": pod}}))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_field_that_blocks_an_edit_is_named_with_its_manager() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver("app", &[namespace("shop"), deployment()]).await;
    edit_pod(&fixture, "operator", |pod| {
        pod["spec"]["containers"][0]["env"] =
            json!([{"name": "A", "value": "1"}, {"name": "B", "value": "1"}]);
    })
    .await;
    let from_field =
        json!({"env": [{"name": "B", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]});
    fixture
        .set_description("app", &[namespace("shop"), with_container(from_field)])
        .await;
    let description = fixture.await_phase("app", "Failure").await;
    let expected = r#"field manager "operator" has set .spec.template.spec.containers[name="main"].env[name="B"].value, which"#;
    assert!(
        message(&description, "Applied").contains(expected),
        "{description}"
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn additions_with_kubectl_are_warnings_until_a_sync_is_forced() {
    let (fixture, agent) = Fixture::joined().await;
    let ignored = "/spec/template/spec/containers/*/args";
    let web = annotated(deployment(), annotations::IGNORE_FIELDS, ignored);
    fixture.deliver("app", &[namespace("shop"), web]).await;
    edit_pod(&fixture, "operator", |pod| {
        pod["spec"]["containers"][0]["env"] = json!([{"name": "A", "value": "1"}]);
    })
    .await;
    edit_pod(&fixture, "kubectl-edit", |pod| {
        pod["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/restartedAt": "now"});
        pod["spec"]["containers"][0]["args"] = json!(["-v"]);
    })
    .await;
    let expected = fixture.live(&deployment()).await.unwrap()["spec"].take();
    let add = |pod: &mut Value| {
        pod["metadata"]["annotations"]["debug"] = json!("1");
        let main = &mut pod["spec"]["containers"][0];
        main["command"] = json!(["sleep"]);
        main["env"] =
            json!([{"name": "B", "value": "1"}, {"name": "A", "value": "1"}, {"name": "C", "value": "1"}]);
    };
    edit_pod(&fixture, "kubectl-edit", add).await;
    let is_reported = |it: &Value| message(it, "Warnings").contains(r#"containers[name="main"].command"#);
    let description = fixture.await_description("app", is_reported).await;
    let warning = message(&description, "Warnings");
    assert!(
        warning.contains(r#""kubectl-edit""#) && !warning.contains("args"),
        "{warning}"
    );

    let live = fixture.live(&deployment()).await.unwrap();
    let time = items(&live["metadata"]["managedFields"])
        .filter_map(|it| it["time"].as_str())
        .max()
        .unwrap();
    let sync = async |request: String| {
        let patch = json!({"metadata": {"annotations": {annotations::SYNC: request}}});
        fixture
            .patch(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app", &patch)
            .await;
    };
    for request in [
        time.to_owned(),
        format!("1970-01-01T00:00:00Z{}", annotations::SYNC_FORCE),
    ] {
        sync(request).await;
        fixture.assert_no_writes().await;
    }
    sync(format!("{time}{}", annotations::SYNC_FORCE)).await;
    fixture
        .await_description("app", |it| message(it, "Warnings").is_empty())
        .await;
    assert_eq!(fixture.live(&deployment()).await.unwrap()["spec"], expected);

    edit_pod(&fixture, "kubectl-edit", add).await;
    fixture.await_description("app", is_reported).await;
    fixture.assert_no_writes().await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_an_adopted_object_was_installed_with_is_no_addition() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver("base", &[namespace("shop")]).await;
    let installed = with_container(json!({"args": ["-v"]}));
    fixture.create_as("kubectl-client-side-apply", &installed).await;
    let description = fixture.deliver("app", &[deployment()]).await;
    assert_eq!(message(&description, "Warnings"), "");
    agent.stop().await;
}
