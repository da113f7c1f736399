//! Tests cluster discovery against a simulated Cluster API management cluster.

use clock::Env;
use controllers::{Clients, Config};
use fleet_api::{kubernetes, secret};
use machinery::ApiResource;
use runtime::CancellationToken;
use serde_json::{Value, json};
use testplane::{START_TIME, TestPlane};

const CLUSTERS: ApiResource = ApiResource::namespaced("cluster.x-k8s.io", "v1beta1", "clusters", "Cluster");
const SETS: ApiResource = ApiResource::namespaced(
    "addons.cluster.x-k8s.io",
    "v1beta1",
    "clusterresourcesets",
    "ClusterResourceSet",
);

/// Returns a CRD that accepts any object.
fn crd_for(resource: &ApiResource) -> Value {
    json!({
        "metadata": {"name": format!("{}.{}", resource.plural, resource.group)},
        "spec": {
            "group": resource.group, "scope": "Namespaced",
            "names": {
                "plural": resource.plural, "kind": resource.kind,
                "singular": resource.kind.to_lowercase(), "listKind": format!("{}List", resource.kind),
            },
            "versions": [{
                "name": resource.version, "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
            }],
        },
    })
}

fn settings(image: &str) -> Value {
    json!({
        "metadata": {"name": "clusternet-cluster-api", "namespace": "capi-system"},
        "data": {
            "image": secret::encode(image), "parentURL": secret::encode("https://hub.example.com"),
            "regToken": secret::encode("abcdef.0123456789abcdef"),
        },
    })
}

async fn provision(plane: &TestPlane, namespace: &str, name: &str) {
    let cluster = json!({"metadata": {"name": name, "namespace": namespace}});
    plane.create(&CLUSTERS, Some(namespace), &cluster).await;
    plane
        .patch_status(&CLUSTERS, Some(namespace), name, &json!({"phase": "Provisioned"}))
        .await;
}

#[tokio::test(start_paused = true)]
async fn provisioned_clusters_get_the_agent_and_follow_the_settings() {
    let (env, _) = Env::with_manual_clock(START_TIME);
    let hub = TestPlane::start_hub(&env).await;
    let management = TestPlane::start(&env).await;
    for resource in [&CLUSTERS, &SETS] {
        management
            .create(&kubernetes::CUSTOM_RESOURCE_DEFINITIONS, None, &crd_for(resource))
            .await;
    }
    management.create_namespaces(&["capi-system", "old", "new"]).await;
    // This cluster exists before the controller starts.
    provision(&management, "old", "first").await;

    let stop = CancellationToken::new();
    let clients = Clients {
        hub: hub.client.clone(),
        cluster_api: Some(management.client.clone()),
    };
    let config = Config::default().with_controllers(["clusterdiscovery"]).unwrap();
    let running = tokio::spawn(controllers::run(config, clients, env, stop.clone()));

    // Incomplete settings are reported.
    let mut incomplete = settings("tombolo:1");
    incomplete["data"]["regToken"] = json!("");
    let namespace = Some("capi-system");
    management
        .create(&kubernetes::SECRETS, namespace, &incomplete)
        .await;
    management
        .await_any(&kubernetes::EVENTS, namespace, |event| {
            event["reason"] == "FailedClusterDiscovery"
                && event["message"].as_str().unwrap().contains("\"regToken\"")
        })
        .await;
    assert!(management.list(&SETS, Some("old")).await.is_empty());

    let name = "clusternet-cluster-api";
    let complete = settings("tombolo:1");
    management
        .patch(&kubernetes::SECRETS, namespace, name, &complete)
        .await;
    let set = management.await_object(&SETS, Some("old"), name, |_| true).await;
    for reference in set["spec"]["resources"].as_array().unwrap() {
        let resource = match reference["kind"].as_str().unwrap() {
            "Secret" => kubernetes::SECRETS,
            _ => kubernetes::CONFIG_MAPS,
        };
        let name = reference["name"].as_str().unwrap();
        management.get(&resource, Some("old"), name).await;
    }
    management
        .await_object(&CLUSTERS, Some("old"), "first", |cluster| {
            cluster["metadata"]["labels"]["cluster.x-k8s.io/cluster-name"] == "first"
        })
        .await;

    // A cluster that is provisioned later.
    provision(&management, "new", "second").await;
    management.await_object(&SETS, Some("new"), name, |_| true).await;
    management
        .patch(&kubernetes::SECRETS, namespace, name, &settings("tombolo:2"))
        .await;
    for namespace in ["old", "new"] {
        management
            .await_object(
                &kubernetes::CONFIG_MAPS,
                Some(namespace),
                "clusternet-agent-deploy",
                |map| map["data"]["deploy.yaml"].as_str().unwrap().contains("tombolo:2"),
            )
            .await;
    }

    // An upgrade of Cluster API stops serving v1beta1.
    let [clusters, sets] = [CLUSTERS, SETS].map(|old| ApiResource {
        version: "v1beta2".into(),
        ..old
    });
    for resource in [&clusters, &sets] {
        let mut crd = crd_for(resource);
        let new = crd["spec"]["versions"][0].take();
        let mut old = new.clone();
        (old["name"], old["served"], old["storage"]) = (json!("v1beta1"), json!(false), json!(false));
        crd["spec"]["versions"] = json!([old, new]);
        let crds = &kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
        management
            .patch(crds, None, machinery::meta::name(&crd), &crd)
            .await;
    }
    tokio::time::sleep(std::time::Duration::from_mins(2)).await;
    management.create_namespaces(&["later"]).await;
    let third = json!({"metadata": {"name": "third"}});
    management.create(&clusters, Some("later"), &third).await;
    management
        .patch_status(
            &clusters,
            Some("later"),
            "third",
            &json!({"phase": "Provisioned"}),
        )
        .await;
    management
        .await_object(&sets, Some("later"), name, |_| true)
        .await;

    stop.cancel();
    running.await.unwrap().unwrap();
}
