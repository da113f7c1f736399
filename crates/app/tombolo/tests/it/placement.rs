//! Placement keeps an application where its data is.

use e2e::Up;
use e2e::cli::{eventually, expect};
use fleet_api::kubernetes::PERSISTENT_VOLUME_CLAIMS;
use serde_json::{Value, json};

use super::revisions::{await_object, write};
use super::start_fleet;

fn stateful_set(name: &str) -> Value {
    let labels = json!({"app": name});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "replicas": 1, "serviceName": name, "selector": {"matchLabels": labels},
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "db"}]}},
    }})
}

fn subscription(name: &str, feed: &str, mut spec: Value) -> Value {
    spec["feeds"] =
        json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "namespace": "default", "name": feed}]);
    json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Subscription", "metadata": {"name": name}, "spec": spec})
}

fn claim(up: &Up, name: &str) -> Value {
    let key = ("default", name);
    await_object(up, "member-2", &PERSISTENT_VOLUME_CLAIMS, key, Value::is_object)["metadata"]["uid"].take()
}

fn apply(up: &Up, objects: &[Value]) {
    write(up, "app.yaml", objects);
    expect(up, "apply -f app.yaml", 0, &[]);
}

#[test]
fn placement_heeds_claims() {
    let up = start_fleet("2", &[]);
    plan_names_the_claims_that_new_weights_delete(&up);
    a_renamed_subscription_stays_in_the_cluster_that_has_its_claim(&up);
}

fn a_renamed_subscription_stays_in_the_cluster_that_has_its_claim(up: &Up) {
    let subscriber = json!({"clusterAffinity": {}, "subGroupStrategy": {"minClusters": 1}});
    let spec = json!({"schedulingBySubGroup": true, "subscribers": [subscriber]});
    // Each member in turn is the only one that a new application could get.
    expect(up, "clusters cordon member-1", 0, &[]);
    apply(
        up,
        &[stateful_set("store"), subscription("old", "store", spec.clone())],
    );
    let uid = claim(up, "data-store-0");
    expect(up, "clusters uncordon member-1", 0, &[]);
    expect(up, "clusters cordon member-2", 0, &[]);

    write(up, "new.yaml", &[subscription("new", "store", spec)]);
    let planned = expect(up, "plan -f new.yaml", 1, &["member-2"]);
    assert!(!planned.contains("member-1"), "{planned}");
    expect(up, "apply -f new.yaml", 0, &[]);
    eventually(up, "status new", 0, &["Available   1/1"]);
    expect(up, "delete subscription old", 0, &[]);
    eventually(up, "get subscription old", 1, &[]);
    assert_eq!(claim(up, "data-store-0"), uid);
}

fn plan_names_the_claims_that_new_weights_delete(up: &Up) {
    let weighted = |weights: [u32; 2]| {
        let subscribers = ["member-1", "member-2"].into_iter().zip(weights).map(|(name, weight)| {
            json!({"clusterAffinity": {"matchLabels": {"clusters.clusternet.io/cluster-name": name}}, "weight": weight})
        });
        let spec = json!({"schedulingStrategy": "Dividing", "subscribers": Vec::from_iter(subscribers)});
        subscription("db", "db", spec)
    };
    apply(up, &[stateful_set("db"), weighted([1, 9])]);
    claim(up, "data-db-0");
    write(up, "app.yaml", &[weighted([9, 1])]);
    let warning = "deletes the claims of the replicas of StatefulSet default/db that leave (in member-2)";
    expect(up, "plan -f app.yaml", 1, &[warning]);
}
