//! Only what the deployer created is deleted, in reverse order of dependency.

use agent::{LeaveOptions, leave};
use fleet_api::{annotations, kubernetes, reasons};
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};
use crate::member::{annotated, config_map, deployment, message, object, pvc, queue, queue_crd, with};

/// Returns an object without the metadata that every write changes.
fn content(mut live: Value) -> Value {
    meta::ensure_metadata(&mut live)
        .retain(|key, _| !["managedFields", "resourceVersion", "generation"].contains(&key.as_str()));
    live
}

async fn assert_kept(fixture: &Fixture, object: &Value, reason: &str) {
    let live = fixture.live(object).await.unwrap();
    assert!(!meta::is_deleting(&live), "{live}");
    assert_eq!(meta::annotation(&live, annotations::OWNED_BY_DESCRIPTION), None);
    let matches = |event: &Value| {
        let message = event["message"].as_str().unwrap();
        event["reason"] == reasons::OBJECT_KEPT
            && message.starts_with(meta::kind(object))
            && message.contains(reason)
    };
    fixture
        .wait_one(&kubernetes::EVENTS, Some(NAMESPACE), matches)
        .await;
}

#[tokio::test(start_paused = true)]
async fn releases_adopted_objects_unchanged() {
    let (fixture, agent) = Fixture::joined().await;
    let labelled = |object, labels: Value| with(object, json!({"metadata": {"labels": labels}}));
    let existing = [
        labelled(namespace("shop"), json!({"team": "a"})),
        config_map("old", json!({"a": "b"})),
        deployment(),
        pvc(),
        object("v1", "Secret", "unrelated", json!({})),
    ];
    let mut before = vec![fixture.live(&namespace("default")).await.unwrap()];
    for object in &existing {
        before.push(fixture.create_as("kubectl", object).await);
    }
    let new = config_map("new", json!({}));
    let mut desired = [&[namespace("default"), new.clone()], &existing[..4]].concat();
    for label in ["first", "second"] {
        for object in &mut desired {
            meta::set_label(object, label, "yes");
        }
        fixture.deliver("app", &desired).await;
    }
    fixture.withdraw("app").await;
    assert_eq!(fixture.live(&new).await, None);
    for object in before {
        assert_eq!(content(fixture.live(&object).await.unwrap()), content(object));
    }
    assert_kept(&fixture, &deployment(), "it existed before").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_annotation_keeps_an_object_with_its_namespace_and_crd() {
    let (fixture, agent) = Fixture::joined().await;
    let (crd, kept) = (
        queue_crd(&[("v1", true)]),
        annotated(queue("kept"), annotations::KEEP, "true"),
    );
    fixture.deliver("base", &[namespace("shop"), crd.clone()]).await;
    fixture
        .deliver("app", &[kept.clone(), pvc(), queue("other")])
        .await;
    // The annotation also works when it is set on the live object.
    fixture
        .patch_as(
            "kubectl",
            &pvc(),
            json!({"metadata": {"annotations": {annotations::KEEP: "true"}}}),
        )
        .await;
    fixture.withdraw("app").await;
    fixture.withdraw("base").await;
    assert_eq!(fixture.live(&queue("other")).await, None);
    assert_kept(&fixture, &kept, annotations::KEEP).await;
    assert_kept(&fixture, &pvc(), annotations::KEEP).await;
    assert_kept(&fixture, &namespace("shop"), "contains an object that was kept").await;
    assert_kept(&fixture, &crd, "would delete Queue shop/kept").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletes_a_crd_only_if_its_objects_are_deleted_anyway() {
    for (instance_namespace, stays) in [("shop", false), ("default", true)] {
        let (fixture, agent) = Fixture::joined().await;
        let crd = queue_crd(&[("v1", true)]);
        fixture.deliver("app", &[namespace("shop"), crd.clone()]).await;
        fixture
            .create_as(
                "kubectl",
                &with(queue("q"), json!({"metadata": {"namespace": instance_namespace}})),
            )
            .await;
        fixture.withdraw("app").await;
        assert_eq!(fixture.live(&crd).await.is_some(), stays, "{instance_namespace}");
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_and_a_crd_wait_for_the_objects_of_every_description() {
    for restart in [false, true] {
        let (fixture, mut agent) = Fixture::joined().await;
        let base = [namespace("shop"), queue_crd(&[("v1", true)])];
        fixture.deliver("base", &base).await;
        fixture.deliver("app", &[queue("q")]).await;
        let before = fixture.live(&queue("q")).await;
        fixture.withdraw("base").await;
        if restart {
            agent.stop().await;
            agent = fixture.agent();
        }
        fixture.assert_no_writes().await;
        assert_eq!(fixture.live(&queue("q")).await, before);
        fixture.withdraw("app").await;
        for object in &base {
            fixture.await_deleted(object).await;
        }
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_namespace_stays_while_it_has_desired_objects() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver("app", &[namespace("shop"), pvc()]).await;
    let before = fixture.live(&pvc()).await;
    fixture.deliver("app", &[pvc()]).await;
    fixture.assert_no_writes().await;
    assert_eq!(fixture.live(&pvc()).await, before);
    fixture.withdraw("app").await;
    fixture.await_deleted(&namespace("shop")).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletes_in_reverse_order_and_reports_blocking_finalizers() {
    let (fixture, agent) = Fixture::joined().await;
    let binding = object(
        "rbac.authorization.k8s.io/v1",
        "RoleBinding",
        "operator",
        json!({"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"}}),
    );
    let order = [
        queue("q"),
        deployment(),
        binding,
        queue_crd(&[("v1", true)]),
        namespace("shop"),
    ];
    fixture.deliver("app", &order).await;
    for object in &order {
        fixture
            .patch_as(
                "operator",
                object,
                json!({"metadata": {"finalizers": ["x.io/drain"]}}),
            )
            .await;
    }
    fixture.start_withdrawal("app").await;
    for (index, object) in order.iter().enumerate() {
        let is_blocker = |it: &Value| {
            let text = message(it, "Applied");
            text.starts_with(meta::kind(object)) && text.contains("finalizer x.io/drain")
        };
        fixture.await_description("app", is_blocker).await;
        for later in &order[index + 1..] {
            assert!(!meta::is_deleting(&fixture.live(later).await.unwrap()), "{later}");
        }
        fixture
            .patch_as("operator", object, json!({"metadata": {"finalizers": null}}))
            .await;
    }
    fixture
        .await_gone(
            &fixture.hub,
            &fleet_api::apps::DESCRIPTIONS,
            Some(NAMESPACE),
            "app",
        )
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_object_is_deleted_after_its_api_version_was_withdrawn() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.create_as("kubectl", &namespace("shop")).await;
    let crd = fixture
        .create_as("kubectl", &queue_crd(&[("v1beta1", true), ("v1", true)]))
        .await;
    fixture
        .deliver("app", &[with(queue("q"), json!({"apiVersion": "x.io/v1beta1"}))])
        .await;
    let spec = &queue_crd(&[("v1beta1", false), ("v1", true)])["spec"];
    fixture.patch_as("kubectl", &crd, json!({"spec": spec})).await;
    assert!(fixture.live(&queue("q")).await.is_some());
    fixture.withdraw("app").await;
    assert_eq!(fixture.live(&queue("q")).await, None);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn ignores_a_copy_of_an_applied_object() {
    let (fixture, agent) = Fixture::joined().await;
    let original = config_map("c", json!({"a": "b"}));
    fixture
        .deliver("app", &[namespace("shop"), original.clone()])
        .await;
    let elsewhere = json!({"metadata": {"namespace": "default", "resourceVersion": null, "uid": null}});
    let copy = fixture
        .create_as(
            "replicator",
            &with(fixture.live(&original).await.unwrap(), elsewhere),
        )
        .await;
    agent.stop().await;
    let agent = fixture.agent();
    fixture.assert_no_writes().await;
    fixture.withdraw("app").await;
    assert_eq!(fixture.live(&copy).await, Some(copy));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keeps_namespaces_and_pvcs_of_an_older_agent() {
    let (fixture, agent) = Fixture::joined().await;
    let objects = [namespace("shop"), pvc(), deployment()];
    agent.stop().await;
    for object in &objects {
        fixture.create_client_side(object).await;
    }
    fixture.set_description("app", &objects).await;
    let agent = fixture.agent();
    fixture.deliver("app", &objects).await;
    fixture.withdraw("app").await;
    assert_eq!(fixture.live(&deployment()).await, None);
    for object in &objects[..2] {
        assert_kept(&fixture, object, "did not record whether it existed before").await;
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaving_the_fleet_deletes_by_the_same_rules() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.create_as("kubectl", &namespace("shop")).await;
    fixture.deliver("app", &[namespace("shop"), deployment()]).await;
    agent.stop().await;
    let report = leave(&fixture.member, None, &LeaveOptions::default())
        .await
        .unwrap();
    assert_eq!(
        report.kept,
        ["Namespace shop: it existed before it was first applied"]
    );
    assert_eq!(fixture.live(&deployment()).await, None);
    assert!(!meta::is_deleting(
        &fixture.live(&namespace("shop")).await.unwrap()
    ));
}

#[tokio::test(start_paused = true)]
async fn a_foreign_object_annotated_keep_protects_its_namespace() {
    for foreign in [pvc(), queue("q")] {
        let (fixture, agent) = Fixture::joined().await;
        fixture
            .deliver("app", &[namespace("shop"), queue_crd(&[("v1", true)])])
            .await;
        let kept = fixture
            .create_as("kubectl", &annotated(foreign, annotations::KEEP, "true"))
            .await;
        fixture.withdraw("app").await;
        assert_kept(
            &fixture,
            &namespace("shop"),
            &format!("would delete {}", meta::kind(&kept)),
        )
        .await;
        assert_eq!(fixture.live(&kept).await, Some(kept));
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_agent_does_not_delete_objects_kept_on_leaving() {
    let (fixture, agent) = Fixture::joined().await;
    let objects = [
        namespace("shop"),
        deployment(),
        queue_crd(&[("v1", true)]),
        queue("q"),
    ];
    fixture.deliver("app", &objects).await;
    let keeping = LeaveOptions {
        remove_objects: false,
        ..LeaveOptions::default()
    };
    assert_eq!(
        leave(&fixture.member, None, &keeping).await.unwrap().kept.len(),
        objects.len()
    );
    fixture.withdraw("app").await;
    for object in &objects {
        let live = fixture.live(object).await.unwrap();
        assert!(
            !meta::is_deleting(&live) && !live.to_string().contains("clusternet.io/created-by"),
            "{live}"
        );
    }
    agent.stop().await;
}
