//! Four steps on a real kubelet. Each finishes only when the test creates the file of its name on the node.

use std::fs;

use e2e::Site;
use fleet_api::run::STEP;
use serde_json::{Value, json};

use super::super::clusters;

/// Marks the Database ready, through `kubectl proxy`.
const OPERATOR: &str = r#"until test -e /gates/database; do sleep 0.2; done
body='{"status":{"ready":true}}'
path=/apis/example.com/v1/namespaces/default/databases/database/status
while true; do
  { printf 'PATCH %s HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/merge-patch+json\r\nContent-Length: %s\r\n\r\n%s' $path ${#body} "$body"; sleep 1; } | nc 10.77.0.1 8001
done"#;

const AGENT: &str = "tombolo agent --join-file west.yaml --kubeconfig .kube/west --secure-port 0 \
    --leader-elect-lease-duration=8s --leader-elect-renew-deadline=6s --leader-elect-retry-period=1s 2>>agent.log & agent=$!";

fn objects() -> [Value; 6] {
    let object = |api: &str, kind: &str, name: &str, step: &str, spec: Value| json!({"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": {"part": name}, "annotations": {STEP: step}}, "spec": spec});
    let pod = |name: &str, script: &str, restart: &str| {
        let probe = json!({"exec": {"command": ["ls", format!("/gates/{name}")]}, "periodSeconds": 1, "timeoutSeconds": 30});
        let container = json!({"name": "main", "image": "busybox:1.37", "command": ["sh", "-c", script],
            "readinessProbe": probe, "volumeMounts": [{"name": "gates", "mountPath": "/gates"}]});
        let volume =
            json!({"name": "gates", "hostPath": {"path": "/var/lib/gates", "type": "DirectoryOrCreate"}});
        json!({"metadata": {"labels": {"app": name}},
            "spec": {"containers": [container], "volumes": [volume], "restartPolicy": restart, "hostNetwork": true}})
    };
    let deployment = |name: &str, step, script| {
        let spec =
            json!({"selector": {"matchLabels": {"app": name}}, "template": pod(name, script, "Always")});
        object("apps/v1", "Deployment", name, step, spec)
    };
    let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let crd = json!({"group": "example.com", "scope": "Namespaced", "names": {"kind": "Database", "plural": "databases"}, "versions": [version]});
    let migration = pod(
        "migrate",
        "until test -e /gates/migrate; do sleep 0.2; done",
        "Never",
    );
    [
        deployment("web", "3", "sleep 3600"),
        object("batch/v1", "Job", "migrate", "2", json!({"template": migration})),
        object("example.com/v1", "Database", "database", "1", json!({})),
        deployment("operator", "0", OPERATOR),
        object(
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            "databases.example.com",
            "0",
            crd,
        ),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}),
    ]
}

#[test]
fn four_steps_keep_their_order_when_the_agent_is_killed_at_each() {
    let Some(site) = Site::enter(
        "first_hour::gitops::steps::four_steps_keep_their_order_when_the_agent_is_killed_at_each",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    let [west] = clusters(&site, terminal, ["west"], &[]);
    terminal.until(
        "tombolo up --without search,pools --allow-local-sources 2>hub.log &",
        &["kubeconfig"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig; west() { kubectl --kubeconfig .kube/west \"$@\"; }");
    terminal.until("west proxy --address 10.77.0.1 &", &["8001"]);
    terminal.run("tombolo join --name west --allow-all --parent-url https://127.0.0.1:8443 > west.yaml && git init -qb main deploy");
    fs::write(
        terminal.home.join("deploy/app.yaml"),
        objects().map(|it| format!("--- {it}\n")).concat(),
    )
    .unwrap();
    terminal.run(AGENT);
    terminal.run("commit Shop && tombolo source add shop --url ~/deploy --to-all");
    let rule = json!({"apiVersion": "example.com/v1", "kind": "Database", "current": "has(status.ready)"});
    terminal.run(&format!(
        "kubectl patch source shop --type merge -p '{}'",
        json!({"spec": {"healthCheckExprs": [rule]}})
    ));
    terminal.until("kubectl get descriptions -A -o yaml", &["has(status.ready)"]);

    let steps = [
        (
            "operator",
            "Deployment default/operator has 0 of 1 replicas ready, so step 1 waits",
        ),
        ("database", "current: has(status.ready), so step 2 waits"),
        (
            "migrate",
            "Job default/migrate must complete first, so step 3 waits",
        ),
        ("web", "has 0 of 1 replicas ready"),
    ];
    let parts = "west get deployments,databases,jobs -l part -o jsonpath='{.items[*].metadata.uid}'";
    let mut earlier = String::new();
    for (index, (name, waiting)) in steps.into_iter().enumerate() {
        terminal.until("! tombolo status shop", &[waiting]);
        // The repair shows that the new agent has reconciled.
        terminal.run(&format!(
            "kill -9 $agent; west delete configmap settings; {AGENT}"
        ));
        terminal.until("west get configmap settings", &[]);
        terminal.until("! tombolo status shop", &[waiting]);
        let uids = terminal.run(parts);
        assert_eq!(uids.split_whitespace().count(), index + 1, "{name}");
        assert!(earlier.split_whitespace().all(|it| uids.contains(it)), "{name}");
        earlier = uids;
        west.node
            .shell(&format!("mkdir -p /var/lib/gates && touch /var/lib/gates/{name}"))
            .unwrap();
    }
    terminal.run("kubectl wait source shop --for=condition=Ready --timeout=2m");
    assert_eq!(terminal.run(parts), earlier);
}
