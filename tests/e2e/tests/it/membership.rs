//! Cordoning and removing clusters, one cluster's status, the hub's own state, and objects that need care.

use std::time::Duration;

use e2e::cli::{eventually, expect};
use e2e::helm::{self, Charts};
use e2e::{Bench, Process, Up, contains, free_ports, tombolo, wait_for};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(120);
const HUB: &str = "--without=search,pools,console";
const MEMBER: &str = "--without=scheduler,controllers,search,pools,console";
const CLAIM: &str = "get pvc data -n shop -o jsonpath={.metadata.uid}{.metadata.deletionTimestamp}";

fn write(up: &Up, file: &str, objects: &[Value]) {
    let documents: Vec<String> = objects.iter().map(|it| format!("---\n{it}\n")).collect();
    std::fs::write(up.folder.path().join(file), documents.concat()).unwrap();
}

fn object(kind: &str, name: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (json!("v1"), json!(kind));
    fields["metadata"]["name"] = json!(name);
    if kind != "Namespace" {
        fields["metadata"]["namespace"] = json!("shop");
    }
    fields
}

fn shop() -> [Value; 2] {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    [
        object("Namespace", "shop", json!({})),
        object("PersistentVolumeClaim", "data", json!({"spec": spec})),
    ]
}

/// Starts the agent of the cluster `edge`, with a token that stays valid.
fn agent(hub: &Up, member: &Up, flags: &[&str]) -> Process {
    let port = format!("--secure-port={}", free_ports());
    let mut command = tombolo(&hub.bench, &["agent", &port]);
    command
        .args(flags)
        .arg("--join-file")
        .arg(hub.folder.path().join("join.yaml"));
    command.arg("--kubeconfig").arg(member.data().join("kubeconfig"));
    Process::start("agent", &mut command, member.folder.path())
}

fn await_removed(agent: &Process) {
    wait_for("the agent says why it stays out", PATIENCE, || {
        let output = agent.output();
        let says =
            output.contains("was removed from the fleet; to add it again, run `tombolo join --name edge`");
        says.then_some(()).ok_or(output)
    });
}

fn removed_clusters_stay_out(flags: &[&str]) {
    let Some(bench) = Bench::find() else { return };
    let (mut hub, member) = (Up::start(&bench, &[HUB]), Up::start(&bench, &[MEMBER]));
    hub.stay_here(&[HUB]);
    let url = hub
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    let join = |hub: &Up| {
        hub.ours(&[
            "join",
            "--name",
            "edge",
            "--parent-url",
            url.trim(),
            "--allow-all",
        ])
    };
    std::fs::write(hub.folder.path().join("join.yaml"), join(&hub)).unwrap();
    // An agent notices its removal at its next heartbeat.
    let mut running = agent(
        &hub,
        &member,
        &[flags, &["--cluster-status-update-frequency=2s"]].concat(),
    );
    write(&hub, "shop.yaml", &shop());
    expect(&hub, "apply -f shop.yaml --subscription shop --to-all", 0, &[]);
    eventually(&hub, "status --cluster edge", 0, &["1/1 ready", "1/1 available"]);
    let claim = member.kubectl().run(CLAIM);

    expect(
        &hub,
        "clusters remove edge --keep-objects",
        0,
        &["cluster edge removed; its objects stay"],
    );
    await_removed(&running);
    running.stop(Duration::from_secs(30)).unwrap();
    hub.restart();
    let running = agent(&hub, &member, flags);
    await_removed(&running);
    expect(&hub, "clusters", 0, &["No clusters yet"]);
    assert_eq!(member.kubectl().run(CLAIM), claim);

    join(&hub);
    write(&hub, "new.yaml", &[object("ConfigMap", "new", json!({}))]);
    expect(&hub, "apply -f new.yaml --subscription new --to-all", 0, &[]);
    eventually(&hub, "status --cluster edge", 0, &["1/1 ready", "2/2 available"]);
    assert_eq!(member.kubectl().run(CLAIM), claim);
    expect(
        &hub,
        "clusters remove edge",
        0,
        &["cluster edge removed; `tombolo join"],
    );
    contains(
        &member.kubectl().try_run("get configmap new -n shop").unwrap_err(),
        &["not found"],
    );
}

#[test]
fn a_removed_cluster_stays_out_until_it_is_joined_again() {
    removed_clusters_stay_out(&[]);
}

#[test]
fn a_removed_cluster_stays_out_in_push_mode() {
    removed_clusters_stay_out(&["--cluster-sync-mode=Push", "--feature-gates=AppPusher=true"]);
}

#[test]
fn leaving_deletes_nothing_while_an_agent_with_a_join_file_runs() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let charts = Charts::start(&bench, "helm4");
    charts.publish("journal", "1.0.0", None);
    let (hub, member) = (
        Up::start(&bench, &[HUB, &charts.flag()]),
        Up::start(&bench, &[MEMBER]),
    );
    let url = hub
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    let join = hub.ours(&[
        "join",
        "--name",
        "edge",
        "--parent-url",
        url.trim(),
        "--allow-all",
    ]);
    std::fs::write(hub.folder.path().join("join.yaml"), join).unwrap();
    let mut running = agent(
        &hub,
        &member,
        &[&charts.flag(), "--cluster-status-update-frequency=2s"],
    );
    let spec = json!({"repo": charts.url, "chart": "journal", "version": "1.0.0", "targetNamespace": "shop"});
    let [namespace, claim] = shop();
    write(
        &hub,
        "shop.yaml",
        &[
            namespace,
            claim,
            helm::object("HelmChart", "default", "journal", &spec),
        ],
    );
    expect(&hub, "apply -f shop.yaml --subscription shop --to-all", 0, &[]);
    hub.kubectl()
        .run("wait subscription shop --for=condition=Applied --timeout=2m");
    let kubeconfig = member.data().join("kubeconfig");
    let state = || {
        let claims =
            "get pvc -n shop -o 'jsonpath={.items[*].metadata.uid}{.items[*].metadata.deletionTimestamp}'";
        (
            member.kubectl().run(claims),
            charts.helm(Some(&kubeconfig), "list --deployed --short -n shop"),
        )
    };
    let before = state();
    assert_eq!((before.0.split(' ').count(), before.1.trim()), (2, "journal"));

    let said = hub.ours(&[
        "leave",
        "--keep-objects",
        "--child-kubeconfig",
        kubeconfig.to_str().unwrap(),
    ]);
    contains(&said, &["shop/data kept, no longer managed"]);
    eventually(&hub, "clusters", 0, &["No clusters yet"]);
    running.stop(PATIENCE).unwrap();
    assert_eq!(state(), before);
}

#[test]
fn a_cordoned_cluster_keeps_what_it_has_and_gets_nothing_new() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let mut up = Up::start(&bench, &["--members=2", "--without=pools,console"]);
    write(&up, "shop.yaml", &shop());
    expect(&up, "apply -f shop.yaml --subscription shop --to-all", 0, &[]);
    eventually(&up, "status", 0, &["1/1 available"]);
    expect(&up, "clusters cordon member-2 nowhere", 1, &["nowhere"]);
    expect(&up, "clusters cordon member-2", 0, &["cluster member-2 cordoned"]);
    expect(&up, "clusters", 0, &["True,Cordoned"]);
    write(&up, "new.yaml", &[object("ConfigMap", "new", json!({}))]);
    expect(&up, "apply -f new.yaml --subscription new --to-all", 0, &[]);
    eventually(
        &up,
        "status --cluster member-1",
        0,
        &["No problems", "2/2 available"],
    );
    expect(
        &up,
        "status --cluster member-2",
        0,
        &["1 cluster is cordoned", "1/1 available"],
    );
    expect(
        &up,
        "status new --cluster member-2",
        2,
        &["is not bound to cluster"],
    );
    expect(&up, "explain shop", 0, &["is cordoned"]);
    expect(&up, "explain new", 0, &["tombolo clusters uncordon member-2"]);
    expect(&up, "clusters uncordon member-2", 0, &["uncordoned"]);
    eventually(
        &up,
        "status --cluster member-2",
        0,
        &["No problems", "2/2 available"],
    );

    // One cluster's fault is not the other's.
    expect(&up, "clusters label member-1 env=a", 0, &[]);
    let containers = json!([{"name": "a", "image": "a"}]);
    let metadata = json!({"annotations": {"members.tombolo.io/fail": "ImagePullBackOff"}});
    write(
        &up,
        "bad.yaml",
        &[object(
            "Pod",
            "bad",
            json!({"metadata": metadata, "spec": {"containers": containers}}),
        )],
    );
    expect(&up, "apply -f bad.yaml --subscription bad --to env=a", 0, &[]);
    eventually(
        &up,
        "status --cluster member-1",
        1,
        &["ImagePullBackOff in Pod shop/bad", "2/3 available"],
    );
    expect(&up, "status --cluster member-2", 0, &["No problems"]);
    expect(&up, "clusters label member-1 env-", 0, &[]);
    eventually(
        &up,
        "status bad",
        1,
        &[
            "keeps its application in the 1 cluster that it had",
            "member-1: kept",
        ],
    );

    // Simulated members share a token, and `up` does not wait for one that was removed.
    expect(&up, "clusters remove member-2", 0, &["removed"]);
    up.restart_until("1 clusters, all ready");
    expect(&up, "status --cluster member-2", 2, &["member-2"]);
}

#[test]
fn odd_keys_and_secret_values_are_safe_and_a_corrupt_database_is_reported() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let mut up = Up::start(&bench, &["--members=1", "--without=pools,console"]);
    let member = up.member("member-1");
    let csi =
        json!({"driver": "none.example.com", "volumeAttributes": {"$serde_json::private::RawValue": "x"}});
    let spec = json!({"containers": [{"name": "a", "image": "a"}], "volumes": [{"name": "v", "csi": csi}]});
    let client_side = json!({"annotations": {"apps.tombolo.io/server-side-apply": "false"}});
    let deliver = |data: Value| {
        write(
            &up,
            "app.yaml",
            &[
                object("Namespace", "shop", json!({})),
                object("Pod", "odd", json!({"spec": spec})),
                object("Secret", "server", json!({"stringData": data})),
                object(
                    "Secret",
                    "client",
                    json!({"stringData": data, "metadata": client_side}),
                ),
            ],
        );
        expect(&up, "apply -f app.yaml --subscription app --to-all", 0, &[]);
    };
    let await_secrets = |member: &e2e::Kubectl, data: Value| {
        wait_for("the Secrets have their data, and only there", PATIENCE, || {
            let secrets = member.json("secrets server client -n shop")?;
            let is_right =
                |it: &Value| it["data"] == data && !it["metadata"].to_string().contains("aHVudGVyMg");
            let are_right = secrets["items"].as_array().unwrap().iter().all(is_right);
            are_right.then_some(()).ok_or(secrets.to_string())
        });
    };
    deliver(json!({"a": "hunter2", "b": "x"}));
    await_secrets(&member, json!({"a": "aHVudGVyMg==", "b": "eA=="}));
    deliver(json!({"a": "hunter2"}));
    await_secrets(&member, json!({"a": "aHVudGVyMg=="}));
    // As an earlier agent left it.
    let earlier = object("Secret", "server", json!({"data": {"a": "aHVudGVyMg=="}})).to_string();
    let patch = json!({"metadata": {"annotations": {fleet_api::annotations::LAST_APPLIED: earlier}}});
    member.run(&format!("patch secret server -n shop --type merge -p '{patch}'"));
    up.kill_and(|_| {});
    let member = up.member("member-1");
    await_secrets(&member, json!({"a": "aHVudGVyMg=="}));

    eventually(
        &up,
        "find kind:pod name:odd -o json",
        0,
        &["$serde_json::private::RawValue"],
    );
    contains(
        &member.run("get pods -A --field-selector spec.restartPolicy=Always"),
        &["odd"],
    );

    assert_eq!(
        up.kubectl().run("get --raw /tombolo/state").trim(),
        r#"{"backupError":null,"diskFull":false,"externalRoles":[],"tlsProblems":[]}"#
    );
    up.kill_and(|up| {
        for file in ["search.db", "search.db-wal"] {
            std::fs::write(up.data().join(file), [7; 8_192]).unwrap();
        }
    });
    expect(
        &up,
        "status",
        1,
        &["search is unavailable", "search.db", "delete it", "0/1 in sync"],
    );
    expect(&up, "find kind:pod", 1, &["search.db", "delete it"]);
}

#[test]
fn status_reports_a_role_that_stopped_outside_the_embedded_hub() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(
        &bench,
        &["--members", "1", "--without", "scheduler,search,pools,console"],
    );
    let add_stale_lease = |name: &str| {
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": name, "namespace": "clusternet-system"},
            "spec": {"holderIdentity": "gone", "renewTime": "2020-01-01T00:00:00.000000Z"}});
        up.kubectl().with_input("create -f -", &lease.to_string());
    };
    // The controllers run in this process, so their Lease is a leftover.
    add_stale_lease("clusternet-controller-manager");
    eventually(&up, "status", 0, &["No problems"]);
    add_stale_lease("clusternet-scheduler");
    expect(&up, "status", 1, &["clusternet-scheduler is not running"]);
}

#[test]
fn kubectl_wait_does_not_succeed_on_an_edit_that_no_controller_has_seen() {
    const WAIT: &str = "wait subscription shop --for=condition=Available --timeout";
    let Some(bench) = Bench::find() else {
        return;
    };
    let running = ["--members=1", HUB];
    let mut up = Up::start(&bench, &running);
    let apply = |up: &Up, value: &str| {
        let settings = object("ConfigMap", "settings", json!({"data": {"a": value}}));
        write(
            up,
            "shop.yaml",
            &[object("Namespace", "shop", json!({})), settings],
        );
        expect(up, "apply -f shop.yaml --subscription shop --to-all", 0, &[]);
    };
    apply(&up, "1");
    up.kubectl().run(&format!("{WAIT}=60s"));

    up.stay_here(&["--without=search,pools,console,controllers"]);
    up.restart();
    apply(&up, "2");
    let refused = up.kubectl().try_run(&format!("{WAIT}=1s")).unwrap_err();
    contains(&refused, &["timed out"]);
    expect(
        &up,
        "status shop",
        1,
        &["has a stale status", "a template was edited"],
    );

    up.stay_here(&running);
    up.restart();
    up.kubectl().run(&format!("{WAIT}=60s"));
    let delivered = "get configmap settings -n shop -o jsonpath={.data.a}";
    assert_eq!(up.member("member-1").run(delivered), "2");
}
