//! Search by application, on a real member whose own controllers copy annotations and create the pods.

use std::time::Duration;

use e2e::cli::{eventually, expect, run};
use e2e::helm::{Charts, Member, chart, subscription, values};
use e2e::{Bench, Up, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_mins(2);

fn deployment(name: &str) -> Value {
    let labels = json!({"app": name});
    let pod = json!({"tolerations": [{"operator": "Exists"}], "containers": [{"name": "main", "image": "log4j:2.14"}]});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    })
}

fn deliver(hub: &Up, name: &str, objects: &[Value]) {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    std::fs::write(hub.folder.path().join("app.json"), list.to_string()).unwrap();
    expect(
        hub,
        &format!("apply -f app.json --subscription {name} --to-all --prune --yes"),
        0,
        &[],
    );
}

/// Waits for a complete answer with these rows, in any order.
fn await_rows(hub: &Up, terms: &str, expected: &[&str]) {
    let line = format!("find {terms} --strict --no-headers");
    wait_for(&format!("{line} is {expected:?}"), LIMIT, || {
        let (code, text) = run(hub, &line);
        let rows = text
            .lines()
            .take_while(|it| !it.starts_with("searched ") && !it.starts_with("No objects"));
        let mut rows = Vec::from_iter(rows.map(|it| Vec::from_iter(it.split_whitespace()).join(" ")));
        rows.sort();
        (code == 0 && rows == expected).then_some(()).ok_or(text)
    });
}

fn copies_prove_nothing(member: &Member) {
    for name in ["shop", "cache"] {
        let mut copy = member.kubectl.json(&format!("-n web deployment {name}")).unwrap();
        copy["metadata"]["name"] = json!(format!("{name}-copy"));
        copy["metadata"]["resourceVersion"].take();
        copy["spec"] = deployment(&format!("{name}-copy"))["spec"].take();
        member.kubectl.with_input("create -f -", &copy.to_string());
    }
    let expected = ["<none> 1", "<unknown> 1", "default/charts 2", "default/shop 1"];
    await_rows(&member.hub, "kind:pod ns:web --count-by app", &expected);
    let expected = ["real/web/deployment/shop-copy"];
    await_rows(&member.hub, "is:unmanaged -kind:namespace -o name", &expected);
}

fn names_are_hidden_without_permission(hub: &Up) {
    let admin = hub.kubectl();
    admin.run("create clusterrole finder --verb=get --resource=collectionresources.clusterpedia.io");
    let rule =
        json!({"apiGroups": ["proxies.clusternet.io"], "resources": ["sockets/proxy"], "verbs": ["get"]});
    let patch = json!([{"op": "add", "path": "/rules/-", "value": rule}]);
    admin.run(&format!("patch clusterrole finder --type=json -p '{patch}'"));
    admin.run("create clusterrolebinding finder --clusterrole=finder --user=finder");
    let find = |parameters: &str| {
        admin.try_run(&format!("--as=finder get --raw /apis/clusterpedia.io/v1beta1/collectionresources/any?groups=*&{parameters}"))
    };
    let counts = wait_for("the role applies", LIMIT, || find("q=kind:pod&countBy=app"));
    assert!(
        counts.contains("<hidden>") && !counts.contains("default/"),
        "{counts}"
    );
    let pods = find("q=kind:pod&withApplications=true").unwrap();
    assert!(
        pods.contains("<hidden>") && !pods.contains("default/shop"),
        "{pods}"
    );
    assert!(
        find("q=app:shop")
            .unwrap_err()
            .contains("no application is called")
    );
    assert!(!find("q=app:sh*").unwrap().contains("\"items\""));
}

fn an_unsynchronized_owner_makes_the_answer_incomplete(member: &Member) {
    let (hub, mut controller) = (&member.hub, deployment("legacy"));
    (controller["apiVersion"], controller["kind"]) = (json!("v1"), json!("ReplicationController"));
    controller["spec"]["selector"] = json!({"app": "legacy"});
    deliver(hub, "legacy", &[controller]);
    eventually(
        hub,
        "find kind:pod app:legacy --strict",
        3,
        &["resources: [replicationcontrollers]"],
    );
    let resources = ["replicationcontrollers", "persistentvolumeclaims"];
    let more = json!({
        "apiVersion": "cluster.clusterpedia.io/v1alpha2", "kind": "ClusterSyncResources", "metadata": {"name": "fleet-members"},
        "spec": {"syncResources": [{"group": "", "resources": resources}]},
    });
    hub.kubectl().with_input("apply -f -", &more.to_string());
    await_rows(
        hub,
        "app:legacy --count-by kind",
        &["Pod 1", "ReplicationController 1"],
    );
}

fn changes_stay_with_the_application_of_their_time(member: &Member) {
    let (hub, changes) = (&member.hub, "find kind:pod --changed-since 1h");
    expect(hub, &format!("{changes} app:shop"), 0, &["Changed", "shop-"]);
    expect(hub, &format!("{changes} app:store"), 0, &["No changes"]);

    // The release stays in the member, without an application.
    let changes = "find kind:deployment name:*cache --changed-since 1h";
    hub.kubectl()
        .run("annotate subscription charts apps.tombolo.io/keep=true");
    hub.kubectl().run("delete subscription charts --timeout=2m");
    await_rows(
        hub,
        "kind:deployment name:*cache is:unmanaged --count-by kind",
        &["Deployment 1"],
    );
    expect(
        hub,
        &format!("{changes} is:unmanaged"),
        0,
        &["No changes", "have no known application"],
    );
    expect(hub, &format!("{changes} app:\"<unknown>\""), 0, &["Changed"]);
}

fn dropped_data_is_retained(hub: &Up) {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "web"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    hub.kubectl()
        .run("annotate subscription store apps.tombolo.io/retain-data=1d");
    deliver(hub, "store", &[deployment("shop"), claim]);
    await_rows(hub, "kind:pvc -is:retained --count-by app", &["default/store 1"]);
    deliver(hub, "store", &[deployment("shop")]);
    await_rows(hub, "is:retained --count-by app,name", &["default/store data 1"]);
}

#[test]
fn objects_belong_to_the_application_that_delivered_them() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm4");
    let flag = charts.flag();
    let mut member = Member::start(
        &bench,
        "applications",
        [&[&flag, "--without=pools,console"], &[], &[&flag]],
    );
    charts.publish("web", "1.0.0", None);
    member.kubectl.run("create namespace web");
    let documents = [
        chart("cache", &charts.url, &json!({})),
        values("", "cache", &json!({"hook": true})),
        subscription("charts", &["cache"]),
    ];
    member.hub.kubectl().with_input("apply -f -", &documents.concat());
    deliver(&member.hub, "shop", &[deployment("shop")]);
    let workload = ["Deployment 1", "Pod 1", "ReplicaSet 1"];
    await_rows(&member.hub, "app:shop --count-by kind", &workload);
    await_rows(
        &member.hub,
        "app:default/charts --count-by kind",
        &["Deployment 1", "Job 1", "Pod 2", "ReplicaSet 1"],
    );
    copies_prove_nothing(&member);
    names_are_hidden_without_permission(&member.hub);
    an_unsynchronized_owner_makes_the_answer_incomplete(&member);

    member
        .kubectl
        .run("-n web label pods,deployments --all reviewed=true");
    for changes in ["kind:pod app:shop", "kind:deployment app:charts"] {
        eventually(
            &member.hub,
            &format!("find {changes} label:reviewed --changed-since 1h"),
            0,
            &["Changed"],
        );
    }

    // The pod follows a move, though it does not change.
    deliver(&member.hub, "store", &[deployment("shop")]);
    member.hub.kubectl().run("delete subscription shop --timeout=2m");
    await_rows(&member.hub, "app:store --count-by kind", &workload);
    expect(
        &member.hub,
        "find app:shop",
        2,
        &["no application is called \"shop\""],
    );
    changes_stay_with_the_application_of_their_time(&member);
    dropped_data_is_retained(&member.hub);

    // After a restart, only the history has the pod's owners.
    member.hub.kubectl().run("delete subscription store --timeout=2m");
    await_rows(&member.hub, "kind:pod,replicaset label:app=shop", &[]);
    member.hub.restart();
    eventually(
        &member.hub,
        "find kind:pod app:store --changed-since 1h",
        0,
        &["Deleted", "shop-"],
    );
    await_rows(
        &member.hub,
        "is:retained --count-by app,name",
        &["default/store data 1"],
    );
}
