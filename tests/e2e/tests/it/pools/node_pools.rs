//! NodePools through kubectl: admission, versions, membership and leaders.

use e2e::{Kubectl, contains};
use serde_json::{Value, json};

use super::{LIMIT, Replica, Site, await_object, node, pool};

const POOL_LABEL: &str = "apps.openyurt.io/nodepool";

pub(super) fn steps(site: &Site) {
    admission(&site.kubectl);
    versions(&site.kubectl);
    membership_and_leaders(site);
    deleted_node(site);
}

/// Registers with the node's own identity, to which NodeRestriction applies.
fn deleted_node(site: &Site) {
    const EDGE_LABEL: &str = "openyurt.io/is-edge-worker";
    site.apply(&node("back", json!({POOL_LABEL: "kiosks"}), "10.1.0.10"));
    site.await_object("configmap edge-node-back -n kube-system", |it| {
        it["data"]["pool"] == "kiosks"
    });
    site.kubectl.run("delete node back");
    let mark = json!({"edge.tombolo.io/registered-by-proxy": "true"});
    for (mut metadata, pool, edge) in [
        (json!({"annotations": mark}), "kiosks", Some("true")),
        (
            json!({"annotations": mark, "labels": {POOL_LABEL: "north"}}),
            "kiosks",
            Some("true"),
        ),
        (
            json!({"labels": {POOL_LABEL: "north", EDGE_LABEL: "true"}}),
            "kiosks",
            Some("true"),
        ),
        // Another machine with the same name.
        (json!({"labels": {POOL_LABEL: "north"}}), "north", None),
    ] {
        metadata["name"] = json!("back");
        let created = site.kubectl.try_with_input(
            "create --dry-run=server --validate=false -o json --as=system:node:back --as-group=system:nodes -f -",
            &json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}).to_string(),
        );
        let created: Value = serde_json::from_str(&created.unwrap()).unwrap();
        let labels = [POOL_LABEL, EDGE_LABEL].map(|key| created["metadata"]["labels"][key].as_str());
        assert_eq!(labels, [Some(pool), edge], "{metadata}");
    }
}

/// Leaves the host-network pool `kiosks` with its node `kiosk`.
pub(super) fn admission(kubectl: &Kubectl) {
    let create = |object: &Value| kubectl.try_with_input("create -o json -f -", &object.to_string());
    let created = |object: &Value| serde_json::from_str::<Value>(&create(object).unwrap()).unwrap();
    let refused = create(&pool(
        "v1beta2",
        "bad",
        json!({"type": "Cloud", "hostNetwork": true, "labels": {"a b": "c"}}),
    ));
    contains(
        &refused.unwrap_err(),
        &[
            "spec.hostNetwork: Invalid value: true",
            "spec.labels: Invalid value: \"a b\"",
        ],
    );
    let kiosks = created(&pool("v1beta2", "kiosks", json!({"hostNetwork": true})));
    assert_eq!(
        (&kiosks["spec"]["type"], &kiosks["spec"]["leaderReplicas"]),
        (&json!("Edge"), &json!(1))
    );

    let kiosk = created(&node(
        "kiosk",
        json!({"apps.openyurt.io/desired-nodepool": "kiosks"}),
        "10.1.0.9",
    ));
    let labels = &kiosk["metadata"]["labels"];
    assert_eq!(
        [&labels[POOL_LABEL], &labels["nodepool.openyurt.io/hostnetwork"]],
        ["kiosks", "true"]
    );
    await_object(kubectl, "np kiosks", |it| {
        it["status"]["nodes"] == json!(["kiosk"])
    });
    for (line, why) in [
        ("delete np kiosks", "it still has nodes"),
        (
            r#"patch np kiosks --type=merge -p '{"spec":{"hostNetwork":false}}'"#,
            "spec.hostNetwork is immutable",
        ),
        (
            "label node kiosk --overwrite apps.openyurt.io/nodepool=other",
            "remove the label, then add it",
        ),
        (
            "label node kiosk openyurt.io/is-edge-worker-",
            "only the node itself",
        ),
    ] {
        contains(&kubectl.try_run(line).unwrap_err(), &[why]);
    }
    let overrides = r#"--overrides '{"spec":{"serviceAccountName":"tombolo-pools"}}'"#;
    let run = format!("run web -n kube-system --image=nginx --dry-run=server -o json {overrides}");
    let excluded = kubectl.run(&format!(
        "{run} --annotations=apps.openyurt.io/exclude-host-network-pool=true"
    ));
    contains(&excluded, &["nodepool.openyurt.io/hostnetwork", "NotIn"]);
    assert!(!kubectl.run(&run).contains("NotIn"));
}

pub(super) fn versions(kubectl: &Kubectl) {
    let old = pool(
        "v1alpha1",
        "old",
        json!({"selector": {"matchLabels": {"a": "b"}}}),
    );
    kubectl.with_input("create -f -", &old.to_string());
    kubectl
        .run(r#"patch np old --type=merge -p '{"spec":{"enableLeaderElection":true,"leaderReplicas":2}}'"#);
    // Read, modify and write through a version without these fields.
    await_object(kubectl, "np old", |it| {
        it["status"]["conditions"][0]["reason"] == "NoCandidate" && it["status"]["readyNodeNum"] == 0
    });
    let mut read = kubectl.json("nodepools.v1beta1.apps.openyurt.io old").unwrap();
    assert_eq!(read["spec"], json!({"type": "Edge"}));
    read["spec"]["labels"] = json!({"c": "d"});
    kubectl.with_input("replace -f -", &read.to_string());
    let edit = pool("v1beta1", "old", json!({"annotations": {"e": "f"}}));
    kubectl.with_input(
        "apply --server-side --field-manager=other -f -",
        &edit.to_string(),
    );

    let stored = kubectl.json("np old").unwrap();
    let spec = &stored["spec"];
    assert_eq!(
        json!([
            spec["enableLeaderElection"],
            spec["leaderReplicas"],
            spec["labels"],
            spec["annotations"]
        ]),
        json!([true, 2, {"c": "d"}, {"e": "f"}])
    );
    assert_eq!(
        kubectl.json("nodepools.v1alpha1.apps.openyurt.io old").unwrap()["spec"]["selector"],
        old["spec"]["selector"]
    );
    // The garbage collector is to remove it with its pool.
    await_object(
        kubectl,
        "configmap leader-hub-old -n kube-system",
        Value::is_object,
    );
    kubectl.run("delete np old");
}

fn membership_and_leaders(site: &Site) {
    let taint = json!({"key": "site", "value": "north", "effect": "PreferNoSchedule"});
    site.apply(&pool(
        "v1beta2",
        "north",
        json!({"enableLeaderElection": true, "labels": {"site": "north"}, "taints": [taint]}),
    ));
    let leaders = |expected: &str| {
        site.await_object("configmap leader-hub-north -n kube-system", |it| {
            it["data"]["leaders"] == expected
        })
    };
    site.add_node("north-1", "north", "10.1.0.1");
    leaders("north-1/10.1.0.1");
    site.add_node("north-2", "north", "10.1.0.2");
    let north = site.await_object("np north", |it| it["status"]["readyNodeNum"] == 2);
    assert_eq!(north["status"]["leaderEndpoints"][0]["nodeName"], "north-1");
    contains(&site.kubectl.run("get np"), &["READYNODES", "LEADERNODES"]);
    site.await_object("node north-2", |it| {
        it["metadata"]["labels"]["site"] == "north" && it["spec"]["taints"] == json!([taint])
    });
    site.await_object("nb -l openyurt.io/pool-name=north", |it| {
        it["items"][0]["numNodes"] == 2
    });
    site.await_object("clusterrole yurt-hub-multiplexer", |it| {
        it["rules"][1]["resources"] == json!(["endpointslices"])
    });
    site.kubectl
        .run("get nb --as=system:node:north-2 --as-group=system:nodes");

    site.kubectl.run(&format!("label node north-1 {POOL_LABEL}-"));
    leaders("north-2/10.1.0.2");
    site.await_object("node north-1", |it| {
        it["metadata"]["labels"]["site"].is_null() && !it["spec"]["taints"].to_string().contains("site")
    });
    site.await_object("nb -l openyurt.io/pool-name=north", |it| {
        it["items"][0]["nodes"] == json!([{"name": "north-2"}])
    });
}

/// Without the server the cluster goes on working, and the next replica takes over with the same CA.
pub(super) fn failover(site: &Site, first: &mut Replica) {
    let ca = || {
        site.kubectl.json("crd nodepools.apps.openyurt.io").unwrap()["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"].clone()
    };
    let before = ca();
    assert!(first.process.stop(LIMIT).unwrap().success());
    site.add_node("north-3", "north", "10.1.0.3");
    site.kubectl.run("label node north-3 a=b");
    let refused = site
        .kubectl
        .try_with_input("create -f -", &pool("v1beta2", "late", json!({})).to_string());
    contains(&refused.unwrap_err(), &["failed calling webhook"]);

    // An upgrade, over the URLs that the first replica has registered.
    let manifests = e2e::tombolo(&site.bench, &["install", "--components=edge"]).output();
    let manifests = String::from_utf8(manifests.unwrap().stdout).unwrap();
    site.kubectl
        .with_input("apply --server-side --force-conflicts -f -", &manifests);
    let _second = site.start("second", &[]);
    site.await_object("node north-3", |it| it["metadata"]["labels"]["site"] == "north");
    assert_eq!(ca(), before);
}
