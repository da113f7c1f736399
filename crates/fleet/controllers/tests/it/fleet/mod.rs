//! The controllers against a server in this process, with the test as scheduler, agent and token controller.

mod change_sets;
mod conditions;
mod conversion;
mod deletion;
mod harness;
mod indexes;
mod moves;
mod packing;
mod policies;
mod rollouts;
mod roots;
mod services;

use std::sync::atomic::Ordering;
use std::time::Duration;

use fleet_api::{apps, clusters, kubernetes, labels};
use machinery::json::items;
use machinery::meta;
use serde_json::json;

use harness::Fleet;

#[tokio::test(start_paused = true)]
async fn approves_a_request_once_its_token_is_there() {
    let mut fleet = Fleet::start().await;
    let id = fleet.request("edge-7").await;
    let name = format!("clusternet-{id}");
    let request = fleet
        .await_object(&clusters::REGISTRATION_REQUESTS, None, &name, |it| {
            it["status"]["result"] == "Approved"
        })
        .await;
    let cluster_namespace = request["status"]["dedicatedNamespace"].as_str().unwrap();
    assert!(
        cluster_namespace.starts_with("clusternet-") && cluster_namespace.len() == 16,
        "{cluster_namespace}"
    );
    assert_eq!(request["status"]["managedClusterName"], "edge-7");
    assert_eq!(request["status"]["token"], harness::TOKEN);
    let cluster = fleet
        .get(&clusters::MANAGED_CLUSTERS, Some(cluster_namespace), "edge-7")
        .await;
    assert_eq!(cluster["metadata"]["labels"]["region"], "north");
    for (resource, namespace, name) in [
        (&kubernetes::CLUSTER_ROLES, None, name.as_str()),
        (&kubernetes::CLUSTER_ROLE_BINDINGS, None, name.as_str()),
        (
            &kubernetes::ROLES,
            Some(cluster_namespace),
            "clusternet-managedcluster-role",
        ),
        (
            &kubernetes::ROLE_BINDINGS,
            Some(cluster_namespace),
            "clusternet-managedcluster-role",
        ),
    ] {
        fleet.get(resource, namespace, name).await;
    }
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn repairs_rbac_drift_and_publishes_a_new_credential() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    let role = "clusternet-managedcluster-role";
    let before = fleet
        .get(&kubernetes::ROLES, Some(&cluster_namespace), role)
        .await;

    // The Role drifts while the controllers are down, as after an upgrade or a manual edit.
    fleet.stop().await;
    fleet
        .patch(
            &kubernetes::ROLES,
            &cluster_namespace,
            role,
            None,
            &json!({"rules": []}),
        )
        .await;
    fleet.run();
    let is_restored = |it: &serde_json::Value| it["rules"] == before["rules"];
    fleet
        .await_object(&kubernetes::ROLES, Some(&cluster_namespace), role, is_restored)
        .await;
    fleet
        .patch(
            &kubernetes::ROLES,
            &cluster_namespace,
            role,
            None,
            &json!({"rules": []}),
        )
        .await;
    fleet
        .await_object(&kubernetes::ROLES, Some(&cluster_namespace), role, is_restored)
        .await;
    fleet
        .delete(&kubernetes::ROLE_BINDINGS, Some(&cluster_namespace), role)
        .await;
    fleet
        .await_object(&kubernetes::ROLE_BINDINGS, Some(&cluster_namespace), role, |_| {
            true
        })
        .await;

    let service_account = fleet
        .await_one(&kubernetes::SERVICE_ACCOUNTS, &cluster_namespace)
        .await;
    let account = service_account["metadata"]["name"].as_str().unwrap();
    let new = json!({"data": {"token": "bmV3", "ca.crt": "Y2E="}});
    fleet
        .patch(&kubernetes::SECRETS, &cluster_namespace, account, None, &new)
        .await;
    let id = service_account["metadata"]["labels"][labels::CLUSTER_ID]
        .as_str()
        .unwrap();
    let request = format!("clusternet-{id}");
    fleet
        .await_object(&clusters::REGISTRATION_REQUESTS, None, &request, |it| {
            it["status"]["token"] == "bmV3"
        })
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replaces_a_secret_that_has_the_tokens_name() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    let account = fleet
        .await_one(&kubernetes::SERVICE_ACCOUNTS, &cluster_namespace)
        .await;
    let name = account["metadata"]["name"].as_str().unwrap();
    let secrets = &kubernetes::SECRETS;
    fleet.stop().await;
    fleet.delete(secrets, Some(&cluster_namespace), name).await;
    let other =
        json!({"type": "Opaque", "metadata": {"name": name, "labels": account["metadata"]["labels"]}});
    fleet.create(secrets, Some(&cluster_namespace), &other).await;
    fleet.run();
    fleet
        .await_object(secrets, Some(&cluster_namespace), name, |it| {
            it["type"] == "kubernetes.io/service-account-token" && it["data"]["token"] == harness::TOKEN
        })
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_a_missing_token_once() {
    let mut fleet = Fleet::start().await;
    fleet.fills_tokens.store(false, Ordering::SeqCst);
    let name = format!("clusternet-{}", fleet.request("edge-7").await);
    let (requests, kind) = (&clusters::REGISTRATION_REQUESTS, "ClusterRegistrationRequest");
    let error_message = |it: &serde_json::Value| it["status"]["errorMessage"].as_str().map(str::to_owned);
    let waiting = fleet
        .await_object(requests, None, &name, |it| error_message(it).is_some())
        .await;
    assert!(
        error_message(&waiting).unwrap().contains("token controller"),
        "{waiting}"
    );
    tokio::time::sleep(Duration::from_mins(5)).await;
    assert_eq!(fleet.await_events(kind, &name, "FailedApproving").await.len(), 1);
    fleet.fills_tokens.store(true, Ordering::SeqCst);
    let approved = |it: &serde_json::Value| it["status"]["result"] == "Approved";
    let decided = fleet.await_object(requests, None, &name, approved).await;
    assert_eq!(error_message(&decided), None);

    let cluster_namespace = decided["status"]["dedicatedNamespace"].as_str().unwrap();
    let account = fleet
        .await_one(&kubernetes::SERVICE_ACCOUNTS, cluster_namespace)
        .await;
    let account = account["metadata"]["name"].as_str().unwrap();
    fleet.fills_tokens.store(false, Ordering::SeqCst);
    fleet
        .delete(&kubernetes::SECRETS, Some(cluster_namespace), account)
        .await;
    assert_eq!(fleet.await_events(kind, &name, "NoCredential").await.len(), 1);
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_why_a_request_is_blocked() {
    let mut fleet = Fleet::start().await;
    fleet
        .create(
            &kubernetes::NAMESPACES,
            None,
            &json!({"metadata": {"name": "taken"}}),
        )
        .await;
    let id = "00000000-0000-4000-8000-00000000000f";
    let name = format!("clusternet-{id}");
    let request = json!({
        "metadata": {"name": name}, "spec": {"clusterId": id, "clusterName": "edge-7", "clusterNamespace": "taken"},
    });
    fleet
        .create(&clusters::REGISTRATION_REQUESTS, None, &request)
        .await;
    let request = fleet
        .await_object(&clusters::REGISTRATION_REQUESTS, None, &name, |it| {
            it["status"]["errorMessage"]
                .as_str()
                .is_some_and(|message| message.contains("already exists"))
        })
        .await;
    assert!(request["status"]["result"].is_null());
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_name_is_taken_until_its_cluster_is_deleted() {
    let mut fleet = Fleet::start().await;
    let requests = &clusters::REGISTRATION_REQUESTS;
    // Send both concurrently, so that only their order distinguishes them.
    let (first, second) = tokio::join!(fleet.request("edge-7"), fleet.request("edge-7"));
    let mut results = Vec::new();
    for id in [first, second] {
        let decided = |it: &serde_json::Value| !it["status"].is_null();
        results.push(
            fleet
                .await_object(requests, None, &format!("clusternet-{id}"), decided)
                .await,
        );
    }
    let (approved, waiting): (Vec<_>, Vec<_>) = results
        .into_iter()
        .partition(|it| it["status"]["errorMessage"].is_null());
    let ([approved], [waiting]) = (approved.as_slice(), waiting.as_slice()) else {
        panic!("one of each: {approved:?} {waiting:?}")
    };
    let message = waiting["status"]["errorMessage"].as_str().unwrap();
    assert!(
        message.contains("edge-7") && message.contains("another cluster"),
        "{message}"
    );
    let id = approved["spec"]["clusterId"].as_str().unwrap();
    let has_namespace = |it: &serde_json::Value| it["status"]["dedicatedNamespace"].is_string();
    let approved = fleet
        .await_object(requests, None, &format!("clusternet-{id}"), has_namespace)
        .await;
    let cluster_namespace = approved["status"]["dedicatedNamespace"].as_str().unwrap();

    // A cluster cannot change its identity through its labels.
    let spoofed = json!({"metadata": {"labels":
        {labels::CLUSTER_NAME: "member-1", labels::CLUSTER_ID: "another", "region": "south"}}});
    fleet
        .patch(
            &clusters::MANAGED_CLUSTERS,
            cluster_namespace,
            "edge-7",
            None,
            &spoofed,
        )
        .await;
    let expected = json!({labels::CLUSTER_NAME: "edge-7", labels::CLUSTER_ID: id, "region": "south"});
    fleet
        .await_object(
            &clusters::MANAGED_CLUSTERS,
            Some(cluster_namespace),
            "edge-7",
            |it| {
                let labels = &it["metadata"]["labels"];
                expected
                    .as_object()
                    .unwrap()
                    .iter()
                    .all(|(key, value)| labels[key] == *value)
            },
        )
        .await;

    fleet
        .delete(&clusters::MANAGED_CLUSTERS, Some(cluster_namespace), "edge-7")
        .await;
    fleet
        .await_object(
            requests,
            None,
            waiting["metadata"]["name"].as_str().unwrap(),
            |it| it["status"]["result"] == "Approved",
        )
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn delivers_aggregates_status_and_deletes() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    let subscription = fleet.subscribe(&[&cluster_namespace]).await;
    let uid = subscription["metadata"]["uid"].as_str().unwrap().to_owned();

    let description = fleet.await_one(&apps::DESCRIPTIONS, &cluster_namespace).await;
    let raw = description["spec"]["raw"].as_array().unwrap();
    assert_eq!(raw.len(), 2);
    let manifest = fleet
        .get(
            &apps::MANIFESTS,
            Some("clusternet-reserved"),
            "deployments.foo.web",
        )
        .await;
    assert_eq!(manifest["metadata"]["labels"][&uid], "Subscription");

    let name = description["metadata"]["name"].as_str().unwrap().to_owned();
    let ready = json!({"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2, "readyReplicas": 2, "availableReplicas": 2});
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "foo", "name": "web", "observedStatus": ready});
    fleet
        .report(
            &cluster_namespace,
            &name,
            &json!({"phase": "Success", "manifestStatuses": [web]}),
        )
        .await;
    let subscription = fleet
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", |it| {
            it["status"]["completedReleases"] == 1
        })
        .await;
    let status = subscription["status"].clone();
    assert_eq!(
        status["aggregatedStatuses"][1]["feedStatusSummary"]["replicaStatus"]["readyReplicas"],
        2
    );

    // An earlier write that lands late is corrected.
    let late = json!({"status": {"aggregatedStatuses": [], "completedReleases": 0}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", Some("status"), &late)
        .await;
    fleet
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", |it| {
            it["status"]["aggregatedStatuses"] == status["aggregatedStatuses"]
        })
        .await;

    fleet
        .delete(
            &apps::MANIFESTS,
            Some("clusternet-reserved"),
            "deployments.foo.web",
        )
        .await;
    fleet
        .await_object(
            &apps::MANIFESTS,
            Some("clusternet-reserved"),
            "deployments.foo.web",
            |it| it["metadata"]["annotations"]["apps.clusternet.io/feed-protection"].is_string(),
        )
        .await;

    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    fleet.finalize(&cluster_namespace, &name).await;
    fleet
        .await_gone(&apps::SUBSCRIPTIONS, Some("default"), "app")
        .await;
    fleet
        .await_gone(
            &apps::MANIFESTS,
            Some("clusternet-reserved"),
            "deployments.foo.web",
        )
        .await;
    let manifest = fleet
        .get(&apps::MANIFESTS, Some("clusternet-reserved"), "namespaces.foo")
        .await;
    assert_eq!(manifest["metadata"]["labels"][&uid], serde_json::Value::Null);
    fleet.stop().await;
}

/// These are Clusternet's labels, which users query to find who uses a template.
#[tokio::test(start_paused = true)]
async fn labels_a_template_with_exactly_its_users() {
    let mut fleet = Fleet::start().await;
    let namespaces = fleet.join_many(5).await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    let namespaces: Vec<&str> = namespaces.iter().map(String::as_str).collect();
    let users = |it: &serde_json::Value, kind: &str| {
        let labels = meta::labels(it).into_iter().flatten();
        labels.filter(|(_, value)| *value == kind).count()
    };
    let reserved = Some("clusternet-reserved");
    let await_users = async |bases: usize, subscriptions: usize| {
        let matches =
            |it: &serde_json::Value| (users(it, "Base"), users(it, "Subscription")) == (bases, subscriptions);
        fleet
            .await_object(&apps::MANIFESTS, reserved, "namespaces.foo", matches)
            .await
    };
    fleet.subscribe(&namespaces).await;
    let labelled = await_users(5, 1).await;
    for cluster_namespace in &namespaces {
        let base = fleet.await_one(&apps::BASES, cluster_namespace).await;
        assert_eq!(meta::label(&labelled, meta::uid(&base)), Some("Base"));
    }
    let mut descriptions = Vec::new();
    for cluster_namespace in &namespaces {
        let description = fleet.await_one(&apps::DESCRIPTIONS, cluster_namespace).await;
        descriptions.push(meta::name(&description).to_owned());
    }
    fleet.bind(&namespaces[..2]).await;
    for (cluster_namespace, description) in namespaces.iter().zip(&descriptions).skip(2) {
        fleet.finalize(cluster_namespace, description).await;
    }
    await_users(2, 1).await;
    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    for (cluster_namespace, description) in namespaces.iter().zip(&descriptions).take(2) {
        fleet.finalize(cluster_namespace, description).await;
    }
    await_users(0, 0).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn marks_an_unreachable_cluster_unknown_and_finalizes_its_descriptions() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&cluster_namespace, "edge-7").await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.subscribe(&[&cluster_namespace]).await;
    let description = fleet.await_one(&apps::DESCRIPTIONS, &cluster_namespace).await;
    fleet.bind(&[]).await;
    let name = description["metadata"]["name"].as_str().unwrap();
    fleet
        .await_object(&apps::DESCRIPTIONS, Some(&cluster_namespace), name, |it| {
            it["metadata"]["deletionTimestamp"].is_string()
        })
        .await;
    fleet.env.advance(3_600);
    let cluster = fleet
        .await_object(
            &clusters::MANAGED_CLUSTERS,
            Some(&cluster_namespace),
            "edge-7",
            |it| it["spec"]["taints"][0]["value"] == "ClusterStatusUnknown",
        )
        .await;
    assert_eq!(cluster["status"]["conditions"][0]["status"], "Unknown");
    fleet
        .await_gone(&apps::DESCRIPTIONS, Some(&cluster_namespace), name)
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deregisters_a_deleted_cluster() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    let cluster = fleet
        .get(&clusters::MANAGED_CLUSTERS, Some(&cluster_namespace), "edge-7")
        .await;
    let id = cluster["metadata"]["labels"][labels::CLUSTER_ID]
        .as_str()
        .unwrap();
    let name = format!("clusternet-{id}");
    fleet
        .delete(&clusters::MANAGED_CLUSTERS, Some(&cluster_namespace), "edge-7")
        .await;
    fleet
        .await_gone(&clusters::MANAGED_CLUSTERS, Some(&cluster_namespace), "edge-7")
        .await;
    let request = fleet.get(&clusters::REGISTRATION_REQUESTS, None, &name).await;
    let message = "the cluster was removed from the fleet; to add it again, run `tombolo join --name edge-7`";
    assert_eq!(
        request["status"],
        json!({"result": "Denied", "errorMessage": message})
    );
    let namespace = fleet
        .client
        .get_opt(&kubernetes::NAMESPACES, None, &cluster_namespace)
        .await
        .unwrap();
    assert!(namespace.is_none_or(|it| it["metadata"]["deletionTimestamp"].is_string()));
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deregistering_a_cluster_affects_no_other() {
    let mut fleet = Fleet::start().await;
    let (cluster_namespace, other) = (fleet.join("edge-7").await, fleet.join("edge-8").await);
    let managed = &clusters::MANAGED_CLUSTERS;
    let id = |cluster: &serde_json::Value| cluster["spec"]["clusterId"].as_str().unwrap().to_owned();
    let own = id(&fleet.get(managed, Some(&cluster_namespace), "edge-7").await);
    let theirs = id(&fleet.get(managed, Some(&other), "edge-8").await);

    let spoofed = json!({"spec": {"clusterId": theirs}});
    let patched = fleet
        .client
        .patch(
            managed,
            Some(&cluster_namespace),
            "edge-7",
            None,
            k8s_client::Patch::Merge,
            &spoofed,
        )
        .await;
    assert!(patched.unwrap_err().is_invalid(), "clusterId is immutable");
    let spoofed = json!({"metadata": {"labels": {labels::CLUSTER_ID: theirs}}});
    fleet
        .patch(managed, &cluster_namespace, "edge-7", None, &spoofed)
        .await;
    fleet.delete(managed, Some(&cluster_namespace), "edge-7").await;
    fleet
        .await_gone(managed, Some(&cluster_namespace), "edge-7")
        .await;
    for (id, is_removed) in [(own, true), (theirs, false)] {
        let name = format!("clusternet-{id}");
        let request = fleet.get(&clusters::REGISTRATION_REQUESTS, None, &name).await;
        assert_eq!(clusters::is_removed(&request), is_removed);
        let binding = fleet.get(&kubernetes::CLUSTER_ROLE_BINDINGS, None, &name).await;
        assert_eq!(binding["subjects"][0]["kind"] == "Group", is_removed);
    }
    fleet.stop().await;
}

/// Reports, as Tombolo's agent would, that charts are not executed and the manifests are applied. Returns which feeds
/// are available.
async fn availability_without_the_chart(
    fleet: &Fleet,
    cluster_namespace: &str,
    name: &str,
    helm: &str,
) -> Vec<bool> {
    // The status that Tombolo's agent writes for charts it does not execute.
    let message = "HelmChart default/mysql is not deployed";
    let declined = json!({"phase": "Failure", "reason": message, "conditions": [
        {"type": "Applied", "status": "False", "reason": "ChartsNotExecuted", "message": message,
         "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
    fleet.report(cluster_namespace, helm, &declined).await;
    let messages = fleet
        .await_events("Subscription", "app", "ChartsNotExecuted")
        .await;
    assert_eq!(messages, [message]);
    // All manifests are applied, and the chart is not.
    let ready = json!({"observedGeneration": 1, "replicas": 5, "updatedReplicas": 5, "readyReplicas": 5, "availableReplicas": 5});
    let entries = json!([
        {"apiVersion": "v1", "kind": "Namespace", "name": "foo", "observedStatus": {}},
        {"apiVersion": "v1", "kind": "Service", "name": "my-nginx-svc", "namespace": "foo", "observedStatus": {}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "name": "my-nginx", "namespace": "foo", "observedStatus": ready},
    ]);
    let status = json!({"phase": "Success", "manifestStatuses": entries});
    fleet.report(cluster_namespace, name, &status).await;
    let subscription = fleet
        .await_object(&apps::SUBSCRIPTIONS, Some("default"), "app", |it| {
            it["status"]["aggregatedStatuses"][3]["feedStatusSummary"]["available"] == true
        })
        .await;
    assert_eq!(subscription["status"]["completedReleases"], 0);
    subscription["status"]["aggregatedStatuses"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["feedStatusSummary"]["available"] == true)
        .collect()
}

/// Drops every feed but `kept`, and checks that the HelmRelease is deleted before its Description.
async fn withdraw_chart(fleet: &Fleet, cluster_namespace: &str, helm: &str, kept: &serde_json::Value) {
    let release = format!("{helm}-default-mysql");
    let feeds = json!({"spec": {"feeds": [kept]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &feeds)
        .await;
    fleet
        .await_object(&apps::HELM_RELEASES, Some(cluster_namespace), &release, |it| {
            it["metadata"]["deletionTimestamp"].is_string()
        })
        .await;
    fleet
        .get(&apps::DESCRIPTIONS, Some(cluster_namespace), helm)
        .await;
    let gone = json!({"metadata": {"finalizers": null}});
    fleet
        .patch(&apps::HELM_RELEASES, cluster_namespace, &release, None, &gone)
        .await;
    fleet
        .await_gone(&apps::DESCRIPTIONS, Some(cluster_namespace), helm)
        .await;
}

/// A Subscription of a chart and of manifests, with overrides for both, as Clusternet's example for replication has it.
#[tokio::test(start_paused = true)]
async fn delivers_a_chart_with_the_manifests() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&cluster_namespace, "edge-7").await;
    let chart = json!({"metadata": {"name": "mysql"}, "spec": {"repo": "https://charts.example.com/stable",
        "chart": "mysql", "version": "9.2.0", "targetNamespace": "abc"}});
    fleet.create(&apps::HELM_CHARTS, Some("default"), &chart).await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.manifest("v1", "Service", "foo", "my-nginx-svc").await;
    fleet.manifest("apps/v1", "Deployment", "foo", "my-nginx").await;
    let template = json!({"template": {"metadata": {"labels": {"app": "nginx", "some-other-label": "x"}},
        "spec": {"replicas": 3, "template": {"spec": {"containers": [{"name": "nginx", "image": "nginx:1.14.2"}]}}}}});
    fleet
        .patch(
            &apps::MANIFESTS,
            "clusternet-reserved",
            "deployments.foo.my-nginx",
            None,
            &template,
        )
        .await;
    let mysql = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "name": "mysql", "namespace": "default"});
    let nginx =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "my-nginx", "namespace": "foo"});
    let global = json!([
        {"name": "labels", "type": "MergePatch", "value": "metadata:\n  labels:\n    some-label: some-value"},
        {"name": "unlabel", "type": "MergePatch", "value": r#"{"metadata":{"labels":{"some-other-label":null}}}"#},
    ]);
    let local = json!([
        {"name": "scale", "type": "JSONPatch", "value": r#"[{"path": "/spec/replicas", "value": 5, "op": "replace"}]"#},
        {"name": "image", "type": "JSONPatch",
         "value": "- path: /spec/template/spec/containers/0/image\n  value: nginx:alpine\n  op: replace"},
    ]);
    let values = json!([{"name": "tag", "type": "Helm", "value": "image:\n  tag: 8.0.26"}]);
    for (resource, namespace, name, feed, overrides) in [
        (&apps::GLOBALIZATIONS, None, "nginx", &nginx, &global),
        (&apps::GLOBALIZATIONS, None, "mysql", &mysql, &values),
        (
            &apps::LOCALIZATIONS,
            Some(cluster_namespace.as_str()),
            "nginx",
            &nginx,
            &local,
        ),
        (
            &apps::LOCALIZATIONS,
            Some(cluster_namespace.as_str()),
            "mysql",
            &mysql,
            &values,
        ),
    ] {
        let policy = json!({"metadata": {"name": name}, "spec": {"priority": 600, "feed": feed, "overrides": overrides}});
        fleet.create(resource, namespace, &policy).await;
    }
    let subscription = json!({"metadata": {"name": "app"}, "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": [
        mysql, {"apiVersion": "v1", "kind": "Namespace", "name": "foo"},
        {"apiVersion": "v1", "kind": "Service", "name": "my-nginx-svc", "namespace": "foo"}, nginx]}});
    fleet
        .create(&apps::SUBSCRIPTIONS, Some("default"), &subscription)
        .await;
    fleet.bind(&[&cluster_namespace]).await;

    let base = fleet.await_one(&apps::BASES, &cluster_namespace).await;
    let base = base["metadata"]["name"].as_str().unwrap();
    let (name, helm) = (format!("{base}-generic"), format!("{base}-helm"));
    let description = fleet
        .await_object(&apps::DESCRIPTIONS, Some(&cluster_namespace), &name, |_| true)
        .await;
    let objects = harness::objects(&description);
    let kinds: Vec<&str> = objects.iter().filter_map(|it| it["kind"].as_str()).collect();
    assert_eq!(kinds, ["Namespace", "Service", "Deployment"]);
    let deployment = &objects[2];
    assert_eq!(deployment["spec"]["replicas"], 5);
    assert_eq!(
        deployment["spec"]["template"]["spec"]["containers"][0]["image"],
        "nginx:alpine"
    );
    assert_eq!(
        deployment["metadata"]["labels"],
        json!({"app": "nginx", "some-label": "some-value"})
    );

    let release = fleet.await_one(&apps::HELM_RELEASES, &cluster_namespace).await;
    assert_eq!(release["metadata"]["name"], format!("{helm}-default-mysql"));
    let spec = &release["spec"];
    assert_eq!(
        (&spec["chart"], &spec["releaseName"]),
        (&json!("mysql"), &json!("mysql"))
    );
    assert_eq!(
        fleet_api::secret::decode(&spec["overrides"]).unwrap(),
        br#"{"image":{"tag":"8.0.26"}}"#
    );

    let available = availability_without_the_chart(&fleet, &cluster_namespace, &name, &helm).await;
    assert_eq!(available, [false, true, true, true]);
    withdraw_chart(&fleet, &cluster_namespace, &helm, &nginx).await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reports_a_missing_feed_once() {
    let mut fleet = Fleet::start().await;
    let namespaces = [fleet.join("edge-7").await, fleet.join("edge-8").await];
    for (cluster_namespace, name) in namespaces.iter().zip(["edge-7", "edge-8"]) {
        fleet.heartbeat(cluster_namespace, name).await;
    }
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.subscribe(&[&namespaces[0], &namespaces[1]]).await;
    fleet.await_one(&apps::DESCRIPTIONS, &namespaces[0]).await;
    let feeds = json!({"spec": {"feeds": [
        {"apiVersion": "v1", "kind": "Namespace", "name": "foo"},
        {"apiVersion": "v1", "kind": "Service", "name": "web", "namespace": "foo"}]}});
    fleet
        .patch(&apps::SUBSCRIPTIONS, "default", "app", None, &feeds)
        .await;
    let messages = fleet
        .await_events("Subscription", "app", "NonexistentService")
        .await;
    assert_eq!(messages, ["Service foo/web in v1 does not exist"]);
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    let messages = fleet
        .await_events("Subscription", "app", "NonexistentService")
        .await;
    assert_eq!(messages.len(), 1, "one event for all clusters");

    // The Subscription is not applied, although everything that was delivered is.
    for cluster_namespace in &namespaces {
        let description = fleet.await_one(&apps::DESCRIPTIONS, cluster_namespace).await;
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "name": "foo", "observedStatus": {}});
        let status = json!({"phase": "Success", "observedGeneration": 9, "conditions": [], "manifestStatuses": [namespace]});
        let name = description["metadata"]["name"].as_str().unwrap();
        fleet.report(cluster_namespace, name, &status).await;
    }
    let applied_starts_with = |it: &serde_json::Value, prefix: &str| {
        let applied = items(&it["status"]["conditions"]).find(|it| it["type"] == "Applied");
        applied.is_some_and(|it| it["message"].as_str().unwrap().starts_with(prefix))
    };
    let subscriptions = &apps::SUBSCRIPTIONS;
    fleet
        .await_object(subscriptions, Some("default"), "app", |it| {
            applied_starts_with(it, "1 of 2 cluster(s): Service foo/web in v1 does not exist")
                || applied_starts_with(it, "2 of 2 cluster(s): Service foo/web in v1 does not exist")
        })
        .await;
    // The message clears once the template exists.
    fleet.manifest("v1", "Service", "foo", "web").await;
    fleet
        .await_object(subscriptions, Some("default"), "app", |it| {
            !applied_starts_with(it, "1 of 2 cluster(s): Service foo/web in v1 does not exist")
                && !applied_starts_with(it, "2 of 2 cluster(s): Service foo/web in v1 does not exist")
        })
        .await;
    fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn writes_nothing_after_a_restart() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    fleet.heartbeat(&cluster_namespace, "edge-7").await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.subscribe(&[&cluster_namespace]).await;
    fleet.await_one(&apps::DESCRIPTIONS, &cluster_namespace).await;
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    let before = fleet.resource_versions().await;
    fleet.stop().await;
    fleet.run();
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    assert_eq!(fleet.resource_versions().await, before);
    fleet.stop().await;
}

/// A member may write its Descriptions, but cannot detach them from the hub that way.
#[tokio::test(start_paused = true)]
async fn restores_a_description_that_its_member_modified() {
    let mut fleet = Fleet::start().await;
    let cluster_namespace = fleet.join("edge-7").await;
    fleet.manifest("v1", "Namespace", "", "foo").await;
    fleet.manifest("apps/v1", "Deployment", "foo", "web").await;
    fleet.subscribe(&[&cluster_namespace]).await;
    let original = fleet.await_one(&apps::DESCRIPTIONS, &cluster_namespace).await;
    let name = original["metadata"]["name"].as_str().unwrap();
    let (uid, subscription) = ("apps.clusternet.io/config.uid", "apps.clusternet.io/subs.uid");
    for tampered in [
        json!({"metadata": {"labels": {uid: null}}}),
        json!({"metadata": {"labels": {subscription: null}}}),
        json!({"metadata": {"ownerReferences": null}}),
        json!({"metadata": {"finalizers": null}}),
        json!({"metadata": {"labels": {uid: "another", subscription: "another"}}}),
        json!({"metadata": {"labels": null, "ownerReferences": null, "finalizers": null}, "spec": {"raw": ["e30="]}}),
    ] {
        fleet
            .patch(&apps::DESCRIPTIONS, &cluster_namespace, name, None, &tampered)
            .await;
        fleet
            .await_object(&apps::DESCRIPTIONS, Some(&cluster_namespace), name, |it| {
                ["labels", "ownerReferences", "finalizers"]
                    .into_iter()
                    .all(|field| it["metadata"][field] == original["metadata"][field])
                    && it["spec"] == original["spec"]
            })
            .await;
    }
    // Nor can it escape their deletion, even if both happen at the same time.
    let disowned = json!({"metadata": {"labels": null, "ownerReferences": null}});
    fleet.stop().await;
    fleet
        .patch(&apps::DESCRIPTIONS, &cluster_namespace, name, None, &disowned)
        .await;
    fleet.delete(&apps::SUBSCRIPTIONS, Some("default"), "app").await;
    fleet.run();
    fleet.finalize(&cluster_namespace, name).await;
    fleet
        .await_gone(&apps::SUBSCRIPTIONS, Some("default"), "app")
        .await;
    fleet.stop().await;
}
