//! Deletions on the hub finish in every order, and report what they wait for and what they leave behind.

use fleet_api::{annotations, apps, clusters, finalizers, kubernetes, labels, names};
use k8s_client::{DeleteOptions, ListOptions, Patch, WatchEvent};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::harness::Fleet;

/// Starts a hub with a namespace controller and an application's templates.
async fn hub() -> Fleet {
    let fleet = Fleet::start().await;
    fleet.start_gc().await;
    fleet.manifest("v1", "Namespace", "", "shop").await;
    fleet.manifest("v1", "ConfigMap", "shop", "prices").await;
    fleet
}

/// Adds a cluster that got the application and whose agent has stopped since. Returns the cluster's namespace and the name
/// of its Description.
async fn deliver(fleet: &Fleet) -> (String, String) {
    let cluster_namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&cluster_namespace, "edge-7").await;
    let credential =
        json!({"metadata": {"name": names::CHILD_DEPLOYER_SECRET, "finalizers": [finalizers::APP]}});
    fleet
        .create(&kubernetes::SECRETS, Some(&cluster_namespace), &credential)
        .await;
    fleet.subscribe(&[&cluster_namespace]).await;
    let description = fleet.await_one(&apps::DESCRIPTIONS, &cluster_namespace).await;
    (cluster_namespace, meta::name(&description).to_owned())
}

async fn all(fleet: &Fleet, resource: &ApiResource) -> Vec<Value> {
    let selector = ListOptions::labels(labels::CLUSTER_ID);
    fleet.client.list(resource, None, &selector).await.unwrap().items
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Cluster,
    ForceCluster,
    Namespace,
    Subscription,
    Request,
}

impl Step {
    async fn run(self, fleet: &Fleet, cluster_namespace: &str, request: &str) {
        let (client, managed) = (&fleet.client, &clusters::MANAGED_CLUSTERS);
        let options = DeleteOptions::background();
        let result = match self {
            Self::Cluster => {
                client
                    .delete(managed, Some(cluster_namespace), "edge-7", &options)
                    .await
            }
            Self::ForceCluster => {
                let patch = json!({"metadata": {"finalizers": null}});
                client
                    .patch(
                        managed,
                        Some(cluster_namespace),
                        "edge-7",
                        None,
                        Patch::Merge,
                        &patch,
                    )
                    .await
                    .map(drop)
            }
            Self::Namespace => {
                client
                    .delete(&kubernetes::NAMESPACES, None, cluster_namespace, &options)
                    .await
            }
            Self::Subscription => {
                client
                    .delete(&apps::SUBSCRIPTIONS, Some("default"), "app", &options)
                    .await
            }
            Self::Request => {
                client
                    .delete(&clusters::REGISTRATION_REQUESTS, None, request, &options)
                    .await
            }
        };
        if let Err(error) = result {
            assert!(error.is_not_found() || error.is_conflict(), "{self:?}: {error}");
        }
    }
}

fn permutations(steps: &[Step]) -> Vec<Vec<Step>> {
    if steps.is_empty() {
        return vec![Vec::new()];
    }
    let starting_with = |first: usize| {
        let mut rest = steps.to_vec();
        let first = rest.remove(first);
        permutations(&rest)
            .into_iter()
            .map(move |order| [vec![first], order].concat())
    };
    (0..steps.len()).flat_map(starting_with).collect()
}

/// Runs the steps in every order, each after the controllers have reacted to the one before.
#[expect(
    clippy::print_stderr,
    reason = "a failure shows the order that it happened in"
)]
async fn check_every_order(steps: &[Step]) {
    let mut fleet = hub().await;
    for order in permutations(steps) {
        eprintln!("{order:?}");
        let (cluster_namespace, _) = deliver(&fleet).await;
        let request = all(&fleet, &clusters::REGISTRATION_REQUESTS).await.remove(0);
        for step in &order {
            step.run(&fleet, &cluster_namespace, meta::name(&request)).await;
            fleet.idle().await;
        }
        fleet.env.advance(30);
        fleet
            .await_gone(&apps::SUBSCRIPTIONS, Some("default"), "app")
            .await;
        fleet
            .await_gone(&kubernetes::NAMESPACES, None, &cluster_namespace)
            .await;
        fleet.idle().await;
        // A denied request stays, with the permission to read it and no other.
        assert!(
            all(&fleet, &clusters::REGISTRATION_REQUESTS)
                .await
                .iter()
                .all(clusters::is_removed)
        );
        for role in all(&fleet, &kubernetes::CLUSTER_ROLES).await {
            assert_eq!(machinery::json::list(&role["rules"]).len(), 1, "{role}");
        }
        for resource in [
            &clusters::REGISTRATION_REQUESTS,
            &kubernetes::CLUSTER_ROLES,
            &kubernetes::CLUSTER_ROLE_BINDINGS,
        ] {
            for remaining in all(&fleet, resource).await {
                assert!(!remaining.to_string().contains(&cluster_namespace), "{remaining}");
                fleet.delete(resource, None, meta::name(&remaining)).await;
            }
        }
        let messages = fleet
            .await_events("Subscription", "app", "ObjectsLeftBehind")
            .await;
        assert!(messages[0].starts_with("cluster \"edge-7\" "), "{messages:?}");
        assert!(
            messages[0].ends_with("Namespace shop, ConfigMap shop/prices"),
            "{messages:?}"
        );
        let events = fleet
            .client
            .list(&kubernetes::EVENTS, None, &ListOptions::default())
            .await;
        for event in events.unwrap().items {
            fleet
                .delete(
                    &kubernetes::EVENTS,
                    Some(meta::namespace(&event)),
                    meta::name(&event),
                )
                .await;
        }
    }
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn every_deletion_order_finishes_and_reports_leftovers() {
    use Step::{Cluster, ForceCluster, Namespace, Request, Subscription};
    check_every_order(&[Cluster, ForceCluster, Namespace, Subscription, Request]).await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_namespace_deregisters_its_cluster() {
    check_every_order(&[Step::Namespace, Step::Subscription]).await;
}

#[tokio::test(start_paused = true)]
async fn a_release_without_a_description_does_not_hold_a_namespace() {
    let mut fleet = hub().await;
    let (cluster_namespace, _) = deliver(&fleet).await;
    let release = json!({"metadata": {"name": "sql", "finalizers": [finalizers::APP]},
        "spec": {"repo": "https://charts.example.com", "chart": "sql", "targetNamespace": "db"}});
    fleet
        .create(&apps::HELM_RELEASES, Some(&cluster_namespace), &release)
        .await;
    fleet
        .delete(&kubernetes::NAMESPACES, None, &cluster_namespace)
        .await;
    fleet.env.advance(30);
    fleet
        .await_gone(&kubernetes::NAMESPACES, None, &cluster_namespace)
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_cluster_leaves_though_no_scheduler_unbinds_it() {
    let mut fleet = hub().await;
    let (cluster_namespace, description) = deliver(&fleet).await;
    fleet
        .delete(&clusters::MANAGED_CLUSTERS, Some(&cluster_namespace), "edge-7")
        .await;
    fleet.finalize(&cluster_namespace, &description).await;
    fleet
        .await_gone(&kubernetes::NAMESPACES, None, &cluster_namespace)
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_namespace_that_only_loses_its_label_keeps_its_cluster() {
    let mut fleet = hub().await;
    let (cluster_namespace, _) = deliver(&fleet).await;
    let patch = json!({"metadata": {"labels": {labels::CREATED_BY: null}}});
    let namespaces = &kubernetes::NAMESPACES;
    fleet
        .client
        .patch(namespaces, None, &cluster_namespace, None, Patch::Merge, &patch)
        .await
        .unwrap();
    fleet.idle().await;
    assert_eq!(all(&fleet, &clusters::REGISTRATION_REQUESTS).await.len(), 1);
    assert_eq!(all(&fleet, &kubernetes::CLUSTER_ROLES).await.len(), 1);
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_objects_left_in_an_expelled_cluster() {
    let mut fleet = hub().await;
    let (cluster_namespace, _) = deliver(&fleet).await;
    let managed = &clusters::MANAGED_CLUSTERS;
    let expel = json!({"metadata": {"annotations": {annotations::EXPEL: "true"}}});
    fleet
        .patch(managed, &cluster_namespace, "edge-7", None, &expel)
        .await;
    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    fleet.delete(managed, Some(&cluster_namespace), "edge-7").await;
    assert_eq!(
        fleet
            .await_events("Subscription", "app", "ObjectsLeftBehind")
            .await,
        [
            "cluster \"edge-7\" did not confirm the removal (it is expelled); 2 object(s) may remain in it: \
          Namespace shop, ConfigMap shop/prices"
        ]
    );
    fleet
        .await_gone(&kubernetes::NAMESPACES, None, &cluster_namespace)
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_subscription_reports_blockers_and_leftovers() {
    let mut fleet = hub().await;
    let (cluster_namespace, description) = deliver(&fleet).await;
    let held = json!({"metadata": {"finalizers": [finalizers::APP, "example.com/audit"]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &held)
        .await;
    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    let applied = fleet
        .await_condition("Applied", "False", "has not confirmed")
        .await;
    assert_eq!(applied["reason"], "Deleting");

    let message = "ConfigMap shop/prices: waits for finalizer example.com/backup";
    let removing = json!({"phase": "Uninstalling",
        "manifestStatuses": [{"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "prices"}],
        "conditions": [{"type": "Applied", "status": "False", "reason": "Removing", "message": message,
                        "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
    fleet.report(&cluster_namespace, &description, &removing).await;
    let expected = format!("waiting for deletion in 1 of 1 cluster(s): {message} (edge-7)");
    fleet.await_condition("Applied", "False", &expected).await;
    fleet.await_condition("Available", "False", &expected).await;

    let messages = fleet
        .await_events("Subscription", "app", "ObjectsLeftBehind")
        .await;
    assert!(
        messages[0].ends_with("(Ready is Unknown)); 1 object(s) may remain in it: ConfigMap shop/prices"),
        "{messages:?}"
    );
    fleet
        .await_condition(
            "Applied",
            "False",
            "Subscription app has finalizer example.com/audit",
        )
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_agent_sees_a_deletion_when_its_cluster_keeps_its_objects() {
    let mut fleet = hub().await;
    let (cluster_namespace, _) = deliver(&fleet).await;
    let release = json!({"metadata": {"name": "db", "finalizers": [finalizers::APP]},
        "spec": {"repo": "https://charts.example", "chart": "db", "targetNamespace": "shop"}});
    fleet
        .create(&apps::HELM_RELEASES, Some(&cluster_namespace), &release)
        .await;
    let mut watches = Vec::new();
    for resource in [&apps::DESCRIPTIONS, &apps::HELM_RELEASES] {
        let watch = fleet
            .client
            .watch(
                resource,
                Some(&cluster_namespace),
                &k8s_client::WatchOptions::default(),
            )
            .await;
        watches.push(watch.unwrap());
    }
    let managed = &clusters::MANAGED_CLUSTERS;
    let keep = json!({"metadata": {"annotations": {annotations::KEEP: "true"}}});
    fleet
        .patch(managed, &cluster_namespace, "edge-7", None, &keep)
        .await;
    fleet.delete(managed, Some(&cluster_namespace), "edge-7").await;
    fleet
        .await_gone(&kubernetes::NAMESPACES, None, &cluster_namespace)
        .await;
    for mut watch in watches {
        loop {
            match watch.next().await.unwrap().unwrap() {
                WatchEvent::Added(it) | WatchEvent::Modified(it) => assert!(!meta::is_deleting(&it), "{it}"),
                WatchEvent::Deleted(it) => break assert!(!meta::is_deleting(&it), "{it}"),
                WatchEvent::Bookmark(_) => {}
            }
        }
    }
    assert!(clusters::is_removed(
        &all(&fleet, &clusters::REGISTRATION_REQUESTS).await[0]
    ));
    fleet.stop().await;
}

/// No Subscription, template or cluster leads the controllers to these objects.
#[tokio::test(start_paused = true)]
async fn finalizes_stray_objects_that_were_deleted_while_the_controllers_were_down() {
    let mut fleet = Fleet::start().await;
    fleet.stop().await;
    for (resource, spec) in [
        (&apps::BASES, json!({"feeds": []})),
        (&apps::DESCRIPTIONS, json!({"deployer": "Generic"})),
        (&apps::DESCRIPTIONS, json!({"deployer": "Helm"})),
    ] {
        let object = json!({"metadata": {"name": "stray", "finalizers": [finalizers::APP]}, "spec": spec});
        fleet.create(resource, Some("default"), &object).await;
        fleet.delete(resource, Some("default"), "stray").await;
        fleet.get(resource, Some("default"), "stray").await;
        fleet.run();
        fleet.await_gone(resource, Some("default"), "stray").await;
        fleet.stop().await;
    }
}
