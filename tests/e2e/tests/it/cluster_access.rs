//! Users and tools that have no credential but their own for the hub.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Up, contains, tombolo, wait_for};
use serde_json::json;

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a hub with the Team `shop`. Returns it with the kubeconfig and the token of the Team's only member.
fn start(bench: &Bench) -> (Up, PathBuf, String) {
    let up = Up::start(bench, &["--members=1", "--without=pools,console"]);
    let admin = up.kubectl();
    admin.run("create serviceaccount tool");
    let team = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Team", "metadata": {"name": "shop"}, "spec": {
        "namespaces": ["shop"], "clusterSelector": {},
        "members": [{"kind": "ServiceAccount", "namespace": "default", "name": "tool"}],
    }});
    admin.with_input("apply -f -", &team.to_string());
    admin.run("wait team/shop --for=jsonpath={.status.clusters}=1/1 --timeout=60s");
    let token = admin.run("create token tool").trim().to_owned();
    let mut config: serde_json::Value =
        serde_json::from_str(&admin.run("config view --flatten --minify -o json")).unwrap();
    config["users"][0]["user"] = json!({"token": token});
    config["contexts"][0]["context"]["namespace"] = json!("shop");
    let path = write(&up, "tool", &config.to_string());
    (up, path, token)
}

fn write(up: &Up, name: &str, text: &str) -> PathBuf {
    let path = up.folder.path().join(name);
    std::fs::write(&path, text).unwrap();
    path
}

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    output
        .status
        .success()
        .then(|| text(output.stdout))
        .ok_or(text(output.stderr))
}

fn run_as(bench: &Bench, kubeconfig: &Path, line: &str) -> String {
    let mut command = tombolo(bench, &Vec::from_iter(line.split(' ')));
    command
        .env("KUBECONFIG", kubeconfig)
        .env("TOMBOLO_KUBECTL", bench.realkube.join("bin/kubectl"));
    wait_for(line, PATIENCE, || output(&mut command))
}

#[test]
fn a_team_member_installs_with_helm_and_reaches_its_pods() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let (up, user, _) = start(&bench);
    let ours = |line: &str| run_as(&bench, &user, line);
    let member = bench.kubectl(write(&up, "member", &ours("kubeconfig member-1")));
    contains(
        &member.run("auth whoami"),
        &["tombolo:hub:system:serviceaccount:default:tool"],
    );
    contains(&member.try_run("get pods -A").unwrap_err(), &["forbidden"]);

    let templates = write(
        &up,
        "templates",
        &ours("kubeconfig --templates --subscription shop/app --to-all"),
    );
    let helm = |program: &str, line: &str| {
        let mut command = Command::new(bench.realkube.join("bin").join(program));
        command
            .env_clear()
            .env("HOME", up.folder.path())
            .env("KUBECONFIG", &templates);
        output(command.current_dir(up.folder.path()).args(line.split(' '))).unwrap()
    };
    let mut watch = member.start("get deployments -w -o name --request-timeout=1m");
    helm("helm3", "create web");
    helm("helm3", "install web ./web");
    contains(&watch.line(), &["web"]);
    ours("logs --cluster member-1 deployment/web");
    contains(
        &ours("exec --cluster member-1 deployment/web -- echo hello"),
        &["hello"],
    );
    let mut forward = member.start("port-forward --address 127.0.0.1 deployment/web :80");
    contains(&forward.line(), &["Forwarding from"]);

    helm("helm4", "upgrade web ./web --set replicaCount=2");
    let kubectl = bench.kubectl(&templates);
    kubectl.run("scale deployment web --current-replicas=2 --replicas=3");
    contains(&kubectl.try_run("get secrets -A").unwrap_err(), &["forbidden"]);
    helm("helm4", "uninstall web");
    member.run("wait deployment/web --for=delete --timeout=60s");
}

#[test]
fn a_cluster_inventory_client_lists_pods_through_the_tunnel() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let (up, user, token) = start(&bench);
    up.member("member-1")
        .run("-n shop create deployment web --image nginx");
    let admin = up.kubectl();
    let crd = std::fs::read_to_string(bench.realkube.join("bin/clusterprofiles.yaml")).unwrap();
    admin.with_input("create -f -", &crd);
    admin.run("create clusterrole inventory --verb=list --resource=*.multicluster.x-k8s.io");
    admin.run("create clusterrolebinding inventory --clusterrole=inventory --serviceaccount=default:tool");
    let version = "client.authentication.k8s.io/v1";
    let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": {"token": token}});
    let exec = json!({"apiVersion": version, "command": "echo", "args": [credential.to_string()]});
    let providers = json!({"providers": [{"name": "tombolo", "execConfig": exec}]});
    let mut client = Command::new(bench.realkube.join("bin/inventory"));
    client
        .arg(user)
        .arg(write(&up, "providers", &providers.to_string()))
        .arg("shop");
    wait_for("the client lists the pod", PATIENCE, || {
        let pods = output(&mut client)?;
        pods.starts_with("member-1 web-").then_some(()).ok_or(pods)
    });
    admin.run("delete managedclusters --all -A --wait=false");
    wait_for("the profile is deleted", PATIENCE, || {
        let left = admin.try_run("get clusterprofiles.multicluster.x-k8s.io -A -o name")?;
        left.is_empty().then_some(()).ok_or(left)
    });
}
