//! Only what the deployer created is deleted, in reverse order of dependency.

use agent::{Leaving, leave};
use api::{annotations, kubernetes, reasons};
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{NAMESPACE, World, namespace};
use crate::member::{annotated, claim, config_map, deployment, message, object, queue, queues, with};

/// What an object says, apart from what every write changes.
fn content(mut live: Value) -> Value {
    meta::ensure_metadata(&mut live)
        .retain(|key, _| !["managedFields", "resourceVersion", "generation"].contains(&key.as_str()));
    live
}

async fn is_kept(world: &World, object: &Value, why: &str) {
    let live = world.live(object).await.unwrap();
    assert!(!meta::is_deleting(&live), "{live}");
    assert_eq!(meta::annotation(&live, annotations::OWNED_BY_DESCRIPTION), None);
    let is_it = |event: &Value| {
        let note = event["message"].as_str().unwrap();
        event["reason"] == reasons::OBJECT_KEPT && note.starts_with(meta::kind(object)) && note.contains(why)
    };
    world.wait_one(&kubernetes::EVENTS, Some(NAMESPACE), is_it).await;
}

#[tokio::test(start_paused = true)]
async fn what_existed_before_is_released_as_it_was() {
    let (world, agent) = World::joined().await;
    let labelled = |object, labels: Value| with(object, json!({"metadata": {"labels": labels}}));
    let existing = [
        labelled(namespace("shop"), json!({"team": "a"})),
        config_map("old", json!({"a": "b"})),
        deployment(),
        claim(),
        object("v1", "Secret", "unrelated", json!({})),
    ];
    let mut before = vec![world.live(&namespace("default")).await.unwrap()];
    for object in &existing {
        before.push(world.create_as("kubectl", object).await);
    }
    let new = config_map("new", json!({}));
    let mut wanted = [&[namespace("default"), new.clone()], &existing[..4]].concat();
    for label in ["first", "second"] {
        for object in &mut wanted {
            meta::set_label(object, label, "yes");
        }
        world.deliver("app", &wanted).await;
    }
    world.withdraw("app").await;
    assert_eq!(world.live(&new).await, None);
    for object in before {
        assert_eq!(content(world.live(&object).await.unwrap()), content(object));
    }
    is_kept(&world, &deployment(), "it existed before").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_annotation_keeps_an_object_with_its_namespace_and_crd() {
    let (world, agent) = World::joined().await;
    let (definition, kept) = (
        queues(&[("v1", true)]),
        annotated(queue("kept"), annotations::KEEP, "true"),
    );
    world
        .deliver("base", &[namespace("shop"), definition.clone()])
        .await;
    world
        .deliver("app", &[kept.clone(), claim(), queue("other")])
        .await;
    // In the member it counts as it does in the template.
    world
        .patch_as(
            "kubectl",
            &claim(),
            json!({"metadata": {"annotations": {annotations::KEEP: "true"}}}),
        )
        .await;
    world.withdraw("app").await;
    world.withdraw("base").await;
    assert_eq!(world.live(&queue("other")).await, None);
    is_kept(&world, &kept, annotations::KEEP).await;
    is_kept(&world, &claim(), annotations::KEEP).await;
    is_kept(&world, &namespace("shop"), "contains an object that was kept").await;
    is_kept(&world, &definition, "would delete Queue shop/kept").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_crd_goes_only_with_objects_that_go_anyway() {
    for (place, stays) in [("shop", false), ("default", true)] {
        let (world, agent) = World::joined().await;
        let definition = queues(&[("v1", true)]);
        world
            .deliver("app", &[namespace("shop"), definition.clone()])
            .await;
        world
            .create_as(
                "kubectl",
                &with(queue("q"), json!({"metadata": {"namespace": place}})),
            )
            .await;
        world.withdraw("app").await;
        assert_eq!(world.live(&definition).await.is_some(), stays, "{place}");
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_and_a_crd_wait_for_the_objects_of_every_description() {
    for restart in [false, true] {
        let (world, mut agent) = World::joined().await;
        let base = [namespace("shop"), queues(&[("v1", true)])];
        world.deliver("base", &base).await;
        world.deliver("app", &[queue("q")]).await;
        let before = world.live(&queue("q")).await;
        world.withdraw("base").await;
        if restart {
            agent.stop().await;
            agent = world.agent();
        }
        world.stays_quiet().await;
        assert_eq!(world.live(&queue("q")).await, before);
        world.withdraw("app").await;
        for object in &base {
            world.until_gone(object).await;
        }
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_that_leaves_the_feeds_stays_while_its_objects_are_fed() {
    let (world, agent) = World::joined().await;
    world.deliver("app", &[namespace("shop"), claim()]).await;
    let before = world.live(&claim()).await;
    world.deliver("app", &[claim()]).await;
    world.stays_quiet().await;
    assert_eq!(world.live(&claim()).await, before);
    world.withdraw("app").await;
    world.until_gone(&namespace("shop")).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_outlives_its_objects_and_a_wait_names_the_finalizer() {
    let (world, agent) = World::joined().await;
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
        queues(&[("v1", true)]),
        namespace("shop"),
    ];
    world.deliver("app", &order).await;
    for object in &order {
        world
            .patch_as(
                "operator",
                object,
                json!({"metadata": {"finalizers": ["x.io/drain"]}}),
            )
            .await;
    }
    world.start_withdrawal("app").await;
    for (index, object) in order.iter().enumerate() {
        let names_it = |it: &Value| {
            let text = message(it, "Applied");
            text.starts_with(meta::kind(object)) && text.contains("finalizer x.io/drain")
        };
        world.described("app", names_it).await;
        for later in &order[index + 1..] {
            assert!(!meta::is_deleting(&world.live(later).await.unwrap()), "{later}");
        }
        world
            .patch_as("operator", object, json!({"metadata": {"finalizers": null}}))
            .await;
    }
    world
        .gone(&world.parent, &api::apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_object_is_deleted_after_its_api_version_was_withdrawn() {
    let (world, agent) = World::joined().await;
    world.create_as("kubectl", &namespace("shop")).await;
    let definition = world
        .create_as("kubectl", &queues(&[("v1beta1", true), ("v1", true)]))
        .await;
    world
        .deliver("app", &[with(queue("q"), json!({"apiVersion": "x.io/v1beta1"}))])
        .await;
    let spec = &queues(&[("v1beta1", false), ("v1", true)])["spec"];
    world
        .patch_as("kubectl", &definition, json!({"spec": spec}))
        .await;
    assert!(world.live(&queue("q")).await.is_some());
    world.withdraw("app").await;
    assert_eq!(world.live(&queue("q")).await, None);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_an_applied_object_is_not_ours() {
    let (world, agent) = World::joined().await;
    let original = config_map("c", json!({"a": "b"}));
    world.deliver("app", &[namespace("shop"), original.clone()]).await;
    let elsewhere = json!({"metadata": {"namespace": "default", "resourceVersion": null, "uid": null}});
    let copy = world
        .create_as(
            "replicator",
            &with(world.live(&original).await.unwrap(), elsewhere),
        )
        .await;
    agent.stop().await;
    let agent = world.agent();
    world.stays_quiet().await;
    world.withdraw("app").await;
    assert_eq!(world.live(&copy).await, Some(copy));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn of_what_an_earlier_agent_applied_namespaces_and_claims_are_kept() {
    let (world, agent) = World::joined().await;
    let objects = [namespace("shop"), claim(), deployment()];
    agent.stop().await;
    for object in &objects {
        world.create_client_side(object).await;
    }
    world.describe("app", &objects).await;
    let agent = world.agent();
    world.deliver("app", &objects).await;
    world.withdraw("app").await;
    assert_eq!(world.live(&deployment()).await, None);
    for object in &objects[..2] {
        is_kept(&world, object, "did not record whether it existed before").await;
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaving_the_fleet_deletes_by_the_same_rules() {
    let (world, agent) = World::joined().await;
    world.create_as("kubectl", &namespace("shop")).await;
    world.deliver("app", &[namespace("shop"), deployment()]).await;
    agent.stop().await;
    let left = leave(&world.child, None, &Leaving::default()).await.unwrap();
    assert_eq!(
        left.kept,
        ["Namespace shop: it existed before it was first applied"]
    );
    assert_eq!(world.live(&deployment()).await, None);
    assert!(!meta::is_deleting(&world.live(&namespace("shop")).await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn an_annotated_object_of_somebody_else_keeps_our_namespace() {
    for foreign in [claim(), queue("q")] {
        let (world, agent) = World::joined().await;
        world
            .deliver("app", &[namespace("shop"), queues(&[("v1", true)])])
            .await;
        let kept = world
            .create_as("kubectl", &annotated(foreign, annotations::KEEP, "true"))
            .await;
        world.withdraw("app").await;
        is_kept(
            &world,
            &namespace("shop"),
            &format!("would delete {}", meta::kind(&kept)),
        )
        .await;
        assert_eq!(world.live(&kept).await, Some(kept));
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_with_the_objects_keeps_them_from_an_agent_that_still_runs() {
    let (world, agent) = World::joined().await;
    let objects = [
        namespace("shop"),
        deployment(),
        queues(&[("v1", true)]),
        queue("q"),
    ];
    world.deliver("app", &objects).await;
    let keeping = Leaving {
        remove_objects: false,
        ..Leaving::default()
    };
    assert_eq!(
        leave(&world.child, None, &keeping).await.unwrap().kept.len(),
        objects.len()
    );
    world.withdraw("app").await;
    for object in &objects {
        let live = world.live(object).await.unwrap();
        assert!(
            !meta::is_deleting(&live) && !live.to_string().contains("clusternet.io/created-by"),
            "{live}"
        );
    }
    agent.stop().await;
}
