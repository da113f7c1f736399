//! How a Team's setup and its namespaces interact with the other Descriptions in a member.

use fleet_api::{annotations, apps, clusters, labels, teams};
use k8s_client::Patch;
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};
use crate::member::{annotated, config_map, object, with};

fn labelled(object: Value, key: &str) -> Value {
    with(object, json!({"metadata": {"labels": {key: "shop"}}}))
}

async fn set_up(fixture: &Fixture, objects: &[Value]) {
    fixture.deliver("setup", &[]).await;
    let patch = labelled(json!({}), teams::SETUP_LABEL);
    fixture
        .hub
        .patch(
            &apps::DESCRIPTIONS,
            Some(NAMESPACE),
            "setup",
            None,
            Patch::Merge,
            &patch,
        )
        .await
        .unwrap();
    fixture.deliver("setup", objects).await;
}

fn team_namespace() -> Value {
    annotated(
        labelled(namespace("shop"), teams::LABEL),
        annotations::KEEP,
        "true",
    )
}

#[tokio::test(start_paused = true)]
async fn a_team_takes_over_a_delivered_namespace_with_its_labels() {
    let (fixture, agent) = Fixture::joined().await;
    let mut delivered = labelled(namespace("shop"), "injection");
    meta::set_label(&mut delivered, labels::CREATED_BY, labels::CREATED_BY_HUB);
    fixture.deliver("app", std::slice::from_ref(&delivered)).await;
    set_up(&fixture, &[team_namespace()]).await;
    fixture
        .deliver("setup", &[labelled(team_namespace(), "edited")])
        .await;
    fixture
        .deliver("app", &[delivered.clone(), config_map("new", json!({}))])
        .await;
    fixture.withdraw("app").await;
    let live = fixture.live(&delivered).await.unwrap();
    for key in [teams::LABEL, "injection", "edited"] {
        assert_eq!(meta::label(&live, key), Some("shop"), "{live}");
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_teams_bindings_are_replaced_and_revoked_although_objects_are_kept() {
    let (fixture, agent) = Fixture::joined().await;
    let cluster = fixture.await_cluster(|_| true).await;
    let keep = annotated(json!({}), annotations::KEEP, "true");
    let name = meta::name(&cluster);
    fixture
        .hub
        .patch(
            &clusters::MANAGED_CLUSTERS,
            Some(NAMESPACE),
            name,
            None,
            Patch::Merge,
            &keep,
        )
        .await
        .unwrap();
    let objects = |role: &str| {
        let body = json!({"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}});
        let binding = |name| {
            labelled(
                object("rbac.authorization.k8s.io/v1", "RoleBinding", name, body.clone()),
                teams::LABEL,
            )
        };
        [
            team_namespace(),
            binding("members"),
            with(binding("cleanup"), keep.clone()),
        ]
    };
    set_up(&fixture, &objects("edit")).await;
    fixture.deliver("setup", &objects("view")).await;
    fixture.withdraw("setup").await;
    let [_, members, cleanup] = objects("view");
    assert_eq!(fixture.live(&members).await, None);
    assert_eq!(fixture.live(&cleanup).await.unwrap()["roleRef"]["name"], "view");
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_default_pod_security_level_never_weakens_a_namespace() {
    const KEY: &str = "pod-security.kubernetes.io/enforce";
    let enforcing = |object, level: &str| with(object, json!({"metadata": {"labels": {KEY: level}}}));
    for (existing, is_default, expected) in [
        ("restricted", "true", "restricted"),
        ("privileged", "true", "baseline"),
        ("restricted", "false", "baseline"),
    ] {
        let (fixture, agent) = Fixture::joined().await;
        let live = fixture
            .create_as("kubectl", &enforcing(namespace("shop"), existing))
            .await;
        set_up(
            &fixture,
            &[annotated(
                enforcing(team_namespace(), "baseline"),
                teams::DEFAULT_POD_SECURITY,
                is_default,
            )],
        )
        .await;
        assert_eq!(
            meta::label(&fixture.live(&live).await.unwrap(), KEY),
            Some(expected)
        );
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_forged_owner_in_a_teams_namespace_stalls_no_deletion() {
    let (fixture, agent) = Fixture::joined().await;
    set_up(&fixture, &[team_namespace()]).await;
    let metadata = json!({
        "labels": {labels::CREATED_BY: labels::CREATED_BY_CONTROLLERS},
        "annotations": {annotations::OWNED_BY_DESCRIPTION: format!("{NAMESPACE}.platform")},
        "finalizers": ["example.com/forever"],
    });
    let own = config_map("own", json!({}));
    fixture.deliver("platform", std::slice::from_ref(&own)).await;
    fixture
        .create_as(
            "kubectl",
            &with(config_map("forged", json!({})), json!({"metadata": metadata})),
        )
        .await;
    fixture
        .deliver("platform", &[config_map("own", json!({"a": "b"}))])
        .await;
    fixture.withdraw("platform").await;
    assert_eq!(fixture.live(&own).await, None);
    agent.stop().await;
}
