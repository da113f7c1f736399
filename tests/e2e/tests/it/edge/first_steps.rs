//! An edge proxy with kubectl as its client, without root or a kubelet.

use std::process::Command;

use e2e::{Bench, Kubectl, Process, Up, contains, free_ports, tombolo};

use super::{PATIENCE, curl, wait_until};

#[test]
fn a_watch_and_lists_outlast_the_cloud_and_a_restart() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let flags = ["--without=scheduler,search,console"];
    let mut up = Up::start(&bench, &flags);
    up.stay_here(&flags);
    let (admin, folder) = (up.kubectl(), tempfile::tempdir().unwrap());
    let folder = folder.path();
    std::fs::write(folder.join("n"), up.ours(&["kubeconfig", "--node", "edge-1"])).unwrap();
    let node = bench.kubectl(folder.join("n"));
    contains(&node.run("auth whoami"), &["system:node:edge-1", "system:nodes"]);
    contains(&node.try_run("get secrets -A").unwrap_err(), &["Forbidden"]);

    admin.with_input(
        "create -f -",
        "---\n{apiVersion: v1, kind: Node, metadata: {name: edge-1}}",
    );

    let port = free_ports();
    let own_port = (port + 1).to_string();
    let line = format!(
        "edge --kubeconfig n --node-name edge-1 --nodepool-name site-a --enable-dummy-if=false --root-dir R \
         --disk-cache-path C --proxy-port {port} --serve-port {own_port} --proxy-secure-port {} --multiplexer-port {}",
        port + 2,
        port + 3
    );
    let words: Vec<&str> = line.split_whitespace().collect();
    let start = || Process::start("edge", tombolo(&bench, &words).current_dir(folder), folder);
    let status = || {
        let output = tombolo(&bench, &["edge", "status", "--serve-port", &own_port])
            .output()
            .unwrap();
        Ok(String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    // kubectl does not start a watch again, so whatever it prints came over one.
    let kubectl = |more: &[&str]| {
        let mut command = bench.kubectl_command();
        command.args([
            "--kubeconfig",
            "/dev/null",
            "--server",
            &format!("http://127.0.0.1:{port}"),
        ]);
        command.args(["get", "services", "-A"]).args(more);
        command
    };
    let watch = |name: &str| {
        let watch = Process::start(name, &mut kubectl(&["--watch"]), folder);
        wait_until("the watch starts", "kubernetes", || Ok(watch.output()));
        watch
    };
    let create = |name: &str, watch: &Process| {
        admin.run(&format!("create service clusterip {name} --tcp 80"));
        wait_until("the watch goes on", name, || Ok(watch.output()));
    };
    let list_offline = |wanted: &str| {
        contains(
            &wait_until("it is offline", "offline since", status),
            &["services", "Queued writes", " yes\n"],
        );
        let output = kubectl(&[]).output().unwrap();
        contains(
            &String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
            &["CLUSTER-IP", wanted],
        );
    };

    let mut edge = start();
    wait_until("it is ready", "Ready: yes", || {
        Ok(Vec::from_iter(status()?.split_whitespace()).join(" "))
    });
    let first = watch("first");
    create("before", &first);
    up.kill_and(|_| list_offline("before"));
    create("between", &first);

    let mut second = None;
    up.kill_and(|_| {
        assert!(edge.stop(PATIENCE).unwrap().success());
        edge = start();
        list_offline("between");
        second = Some(watch("second"));
    });
    create("after", &second.unwrap());
    contains(&status().unwrap(), &["online since"]);
    admin_routes(&own_port);
    follow_new_addresses(&admin, &node, port + 3);
    check_fails_without_a_kubelet(&bench, &admin, &own_port);
}

fn check_fails_without_a_kubelet(bench: &Bench, admin: &Kubectl, own_port: &str) {
    let check = tombolo(bench, &["edge", "check", "--serve-port", own_port])
        .output()
        .unwrap();
    assert_eq!(check.status.code(), Some(1));
    contains(
        &String::from_utf8(check.stdout).unwrap(),
        &["no kubelet renews", "the serving certificate expires at"],
    );
    let condition = wait_until("the verdict is published", "OfflineCheckFailed", || {
        admin.try_run("get node edge-1 -o jsonpath={.status.conditions}")
    });
    contains(
        &condition,
        &[
            "OfflineReady",
            "tombolo-edge ",
            "0 queued writes",
            "no kubelet renews",
        ],
    );
}

/// The pool's port is served, with a valid certificate, at each address that the Node gets.
fn follow_new_addresses(admin: &Kubectl, node: &Kubectl, pool_port: u16) {
    for address in ["127.0.0.5", "127.0.0.6"] {
        let request = || {
            let server = format!("https://{address}:{pool_port}");
            node.try_run(&format!("--server {server} get --raw /api/v1/services"))
        };
        contains(&request().unwrap_err(), &["certificate is valid for"]);
        let status =
            serde_json::json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        admin.run(&format!(
            "patch node edge-1 --subresource status --type merge -p '{status}'"
        ));
        wait_until("the certificate has the address", "ServiceList", request);
    }
}

fn admin_routes(own_port: &str) {
    let own = |path: &str, more: &[&str]| {
        curl(
            Command::new("curl"),
            &[&[&*format!("http://127.0.0.1:{own_port}{path}")], more].concat(),
        )
    };
    assert_eq!(own("/v1/healthz", &[]), ("200".to_owned(), "OK".to_owned()));
    contains(
        &own("/metrics", &[]).1,
        &[
            "node_yurthub_server_healthy_status{",
            "client=\"kubectl\"",
            "node_yurthub_error_keys_count 0",
            "openyurt_version_info{",
            "node_yurthub_offline_ready 0",
            "node_yurthub_queued_writes 0",
            "expiration_timestamp_seconds{certificate=\"serving\"}",
        ],
    );
    for (path, body, code) in [
        ("/v1/token", "{}", "400"),
        ("/v1/token", "{", "400"),
        ("/v1/token", r#"{"jointoken": "abcdef.0123456789abcdef"}"#, "200"),
        ("/v1/token", &"x".repeat(100_000), "413"),
        (
            "/openyurt.io/v1/namespaces/default/pods/missing/upgrade",
            "",
            "500",
        ),
        (
            "/openyurt.io/v1/namespaces/default/pods/missing/imagepull",
            "",
            "500",
        ),
        (
            "/openyurt.io/v1/namespaces/default/pods/%2e%2e/upgrade",
            "",
            "400",
        ),
    ] {
        let answer = own(path, &["--data-binary", body]);
        assert_eq!(answer.0, code, "{path}: {}", answer.1);
    }
}
