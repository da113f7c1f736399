//! A hub and a member that have only IPv6 addresses, in a network namespace.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Process, contains, tombolo, wait_for};

const TEST: &str = "ipv6::an_agent_registers_gets_objects_and_opens_its_tunnel_over_ipv6";
const INSIDE: &str = "TOMBOLO_IN_IPV6_NAMESPACE";
const PATIENCE: Duration = Duration::from_mins(2);
const APP: &str =
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: default}, data: {a: delivered}}";

/// Runs the test again in a namespace of its own.
fn enter() {
    let script =
        "ip link set lo up && ip address add fd00::1/128 dev lo && ip address add fd00::2/128 dev lo";
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", script]).env(INSIDE, "1");
        command.env_remove("HTTPS_PROXY").env_remove("https_proxy");
        command
    };
    if !unshare(script).output().is_ok_and(|it| it.status.success()) {
        return testkit::skip("a network namespace with IPv6 needs root, unshare and ip");
    }
    let mut command = unshare(&format!("{script} && exec \"$0\" --exact {TEST} --nocapture"));
    let output = command.arg(std::env::current_exe().unwrap()).output().unwrap();
    contains(
        &String::from_utf8_lossy(&[output.stdout, output.stderr].concat()),
        &["ok. 1 passed"],
    );
}

fn command(bench: &Bench, folder: &Path, line: &str) -> Command {
    let mut command = tombolo(bench, &Vec::from_iter(line.split(' ')));
    command.current_dir(folder).env("TOMBOLO_DATA_DIR", "hub");
    command
}

#[test]
fn an_agent_registers_gets_objects_and_opens_its_tunnel_over_ipv6() {
    let Some(bench) = Bench::find() else { return };
    if std::env::var_os(INSIDE).is_none() {
        return enter();
    }
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let start = |name, line| Process::start(name, &mut command(&bench, folder, line), folder);
    let until = |line, wanted| {
        wait_for(line, PATIENCE, || {
            let output = command(&bench, folder, line).output().unwrap();
            let [text, error] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
            if output.status.success() && text.contains(wanted) {
                Ok(text)
            } else {
                Err(text + &error)
            }
        })
    };
    let planes = [
        start(
            "hub",
            "up --listen [fd00::1]:8443 --console-listen 0.0.0.0:8480 --console-url https://console.invalid --console-behind-tls-proxy",
        ),
        start(
            "member",
            "up --listen [fd00::2]:6443 --data-dir member --without console,search,pools",
        ),
    ];
    for plane in &planes {
        wait_for("it is ready", PATIENCE, || {
            Some(plane.output())
                .filter(|it| !it.contains("kubeconfig: "))
                .map_or(Ok(()), Err)
        });
    }
    let joining = until(
        "join --name edge --parent-url https://[fd00::1]:8443 --allow-all",
        "",
    );
    std::fs::write(folder.join("join.yaml"), joining).unwrap();
    let _agent = start(
        "agent",
        "agent --join-file join.yaml --kubeconfig member/kubeconfig --secure-port 10650",
    );
    until("clusters", "Connected");

    std::fs::write(folder.join("app.yaml"), APP).unwrap();
    until("apply -f app.yaml --subscription app --to-all", "");
    std::fs::write(
        folder.join("tunnel"),
        until("kubeconfig edge", "https://[fd00::1]:8443/"),
    )
    .unwrap();
    let tunnel = bench.kubectl(folder.join("tunnel"));
    let delivered = wait_for("the object is read through the tunnel", PATIENCE, || {
        tunnel.json("configmap settings -n default")
    });
    assert_eq!(delivered["data"]["a"], "delivered");
    // A kubelet probes the agent and the console at the pod's address, although they listen on 0.0.0.0.
    for port in [10_650, 8_480] {
        TcpStream::connect(("fd00::2", port)).unwrap();
    }
}
