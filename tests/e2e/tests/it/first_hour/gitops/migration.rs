//! A hook of Argo CD on a real kubelet.

use std::fs;

use e2e::Site;
use serde_json::json;

use super::super::clusters;
use super::{Terminal, expect};

/// The Deployment exits unless the Job has written its version to the node.
fn commit(terminal: &mut Terminal, version: u8, migration: &str) {
    let pod = |script: String, restart: &str| {
        let container = json!({"name": "main", "image": "busybox:1.37", "command": ["sh", "-ec", script],
            "volumeMounts": [{"name": "db", "mountPath": "/db"}]});
        let volume =
            json!({"name": "db", "hostPath": {"path": "/var/lib/shop-db", "type": "DirectoryOrCreate"}});
        json!({"containers": [container], "volumes": [volume], "restartPolicy": restart, "terminationGracePeriodSeconds": 1})
    };
    let job = json!({"apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"generateName": "migrate-", "annotations": {"argocd.argoproj.io/hook": "PreSync"}},
        "spec": {"backoffLimit": 0, "template": {"spec": pod(format!("sleep 3; {migration}; touch /db/{version}"), "Never")}}});
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": pod(format!("ls /db/{version}; sleep 3600"), "Always")});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template}});
    fs::write(
        terminal.home.join("deploy/app.yaml"),
        format!("--- {deployment}\n--- {job}\n"),
    )
    .unwrap();
    terminal.run(&format!("commit 'Version {version}'"));
}

#[test]
fn a_migration_runs_before_its_deployment() {
    let Some(site) = Site::enter(
        "first_hour::gitops::migration::a_migration_runs_before_its_deployment",
        &[],
    ) else {
        return;
    };
    let terminal = &mut super::open(&site);
    let _west = clusters(&site, terminal, ["west"], &[]);
    terminal.until(
        "tombolo up --without search,pools --allow-local-sources 2>hub.log &",
        &["kubeconfig"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig; west() { kubectl --kubeconfig .kube/west \"$@\"; }");
    terminal.run("tombolo join --name west --parent-url https://127.0.0.1:8443 > west.yaml && git init -qb main deploy");
    terminal.run("tombolo agent --join-file west.yaml --kubeconfig .kube/west --secure-port 0 2>agent.log &");
    let pods = "west get pods -l app=web -o jsonpath='{..command[2]} restarts={..restartCount} {..ready}'";
    let ready = "kubectl wait source web --for=condition=Ready --timeout=2m";

    commit(terminal, 1, "true");
    terminal.run(&format!(
        "tombolo source add web --url ~/deploy --to-all && {ready}"
    ));
    expect(terminal, pods, "ls /db/1; sleep 3600 restarts=0 true");

    commit(terminal, 2, "false");
    terminal.run("tombolo source sync web");
    terminal.until(
        "! tombolo status web",
        &["Job default/migrate", "BackoffLimitExceeded"],
    );
    expect(terminal, pods, "ls /db/1; sleep 3600 restarts=0 true");

    commit(terminal, 3, "true");
    terminal.run(&format!("tombolo source sync web && {ready}"));
    terminal.until(pods, &["ls /db/3; sleep 3600 restarts=0 true"]);
}
