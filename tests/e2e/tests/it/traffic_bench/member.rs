//! Members of an embedded hub, each a real control plane with one real node that runs ten applications and the agent.

use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use e2e::{ControlPlane, Kubectl, Process, RealNode, Site, tombolo, wait_for};
use serde_json::json;

use super::{Meter, baseline, disable_offload, outage, record, window};

const PATIENCE: Duration = Duration::from_mins(10);
const HUB_URL: &str = "https://10.77.0.1:7443";
const FROM_HUB: &str = "tcp sport 7443";

struct Member {
    name: String,
    _agent: Process,
    node: RealNode,
    plane: ControlPlane,
}

/// Runs a command of the CLI on the hub, and returns its output.
fn cli(site: &Site, line: &str) -> String {
    let mut command = tombolo(&site.bench, &Vec::from_iter(line.split_whitespace()));
    let output = command
        .arg("--data-dir=hub")
        .current_dir(&site.folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

impl Member {
    fn join(site: &Site, index: u8, flags: &str, clusternet: Option<&Path>) -> Self {
        let name = format!("shop-{index}");
        let plane = ControlPlane::start(&site.bench, &name, "api kcm scheduler");
        let node = RealNode::boot(site, &plane, &name, index, &[("PROXY_KUBECONFIG", "none")]);
        disable_offload();
        let manifests = cli(
            site,
            &format!("join --name {name} --parent-url {HUB_URL} {flags}"),
        );
        std::fs::write(node.folder().join("join.yaml"), &manifests).unwrap();
        let mut command = node.command(clusternet.unwrap_or(&site.bench.binary));
        if clusternet.is_some() {
            let admin = plane.kubectl();
            admin.with_input("apply -f -", &manifests);
            admin.run("-n clusternet-system delete deployment clusternet-agent");
            let account = fleet_api::names::APP_DEPLOYER;
            let token = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
                "metadata": {"name": account, "annotations": {"kubernetes.io/service-account.name": account}}});
            admin.with_input("-n clusternet-system create -f -", &token.to_string());
            let secret = admin
                .json("-n clusternet-system secret clusternet-agent-bootstrap")
                .unwrap();
            command.args([
                "--cluster-reg-token",
                &fleet_api::secret::text(&secret, "token").unwrap(),
            ]);
            command.args([
                "--cluster-reg-parent-url",
                HUB_URL,
                "--cluster-reg-name",
                &name,
                "--cert-dir=certs",
            ]);
            command.args([
                "--cluster-sync-mode=Pull",
                "--feature-gates=SocketConnection=true,AppPusher=true,Recovery=true",
            ]);
        } else {
            command.args(["agent", "--join-file=join.yaml"]);
        }
        // The election is within the member, and must not be lost on a busy machine.
        command.args([
            "--leader-elect-lease-duration=150s",
            "--leader-elect-renew-deadline=120s",
            "--kubeconfig",
        ]);
        let agent = Process::start(
            "agent",
            command.arg(plane.kubeconfig()).current_dir(node.folder()),
            &node.folder(),
        );
        Self {
            name,
            _agent: agent,
            node,
            plane,
        }
    }

    fn meter(&self, causes: &[&str]) -> Meter {
        Meter::start(&format!("rk-{}", self.name), causes)
    }

    /// Returns the match for the tunnel's packets: those of the connection that a proxied request makes grow most.
    fn tunnel(&self, hub: &Kubectl) -> String {
        let ports = self
            .node
            .shell("ss -Htn state established dport = :7443 | awk -F'[: ]+' '{print $4}'")
            .unwrap();
        let matches = Vec::from_iter(ports.lines().map(|it| format!("{FROM_HUB} tcp dport {it}")));
        let id = hub.run(&format!(
            "get mcls -A --field-selector metadata.name={} -o jsonpath={{.items[0].spec.clusterId}}",
            self.name
        ));
        let meter = self.meter(&Vec::from_iter(matches.iter().map(String::as_str)));
        // The request has no credential for the member, but even a refusal comes through the tunnel.
        let path = format!(
            "/apis/proxies.clusternet.io/v1alpha1/sockets/{id}/proxy/direct/version?{}",
            "x".repeat(20_000)
        );
        drop(hub.try_run(&format!("get --raw {path}")));
        let (tunnel, bytes) = matches
            .into_iter()
            .zip(meter.bytes())
            .max_by(|a, b| a.1.total_cmp(&b.1))
            .unwrap();
        assert!(bytes > 20_000.0, "{} has no tunnel", self.name);
        tunnel
    }

    fn await_version(&self, version: &str) {
        let line = format!("-n app-0 wait configmap web --for=jsonpath={{.data.version}}={version}");
        wait_for("the ConfigMap arrives", PATIENCE, || {
            self.plane.kubectl().try_run(&line)
        });
    }
}

fn apply(site: &Site, index: usize, version: &str) {
    let name = format!("app-{index}");
    let (metadata, labels) = (json!({"name": "web", "namespace": name}), json!({"app": "web"}));
    let container = json!({"name": "c", "image": "localhost/busybox:1", "command": ["sleep", "1000000"]});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}},
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"version": version}},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"selector": labels, "ports": [{"port": 80}]}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        }},
    ]});
    std::fs::write(site.folder.join("app.json"), objects.to_string()).unwrap();
    cli(site, &format!("apply -f app.json --subscription {name} --to-all"));
}

/// Adds (`-I`) or removes (`-D`) the rules that drop the packets between the members and the hub.
fn drop_packets(verb: &str) {
    for rule in [
        "INPUT -i rk0 -p tcp --dport 7443",
        "OUTPUT -o rk0 -p tcp --sport 7443",
    ] {
        let status = Command::new("iptables")
            .arg(verb)
            .args(rule.split(' '))
            .args(["-j", "DROP"])
            .status();
        assert!(status.unwrap().success());
    }
}

#[test]
fn members() {
    let Some(site) = Site::enter("traffic_bench::member::members", &[]) else {
        return;
    };
    let mut up = tombolo(
        &site.bench,
        &[
            "up",
            "--listen=10.77.0.1:7443",
            "--data-dir=hub",
            "--without=pools,console",
        ],
    );
    let up = Process::start("up", up.current_dir(&site.folder), &site.folder);
    let kubeconfig = site.folder.join("hub/kubeconfig");
    wait_for("the hub starts", PATIENCE, || {
        kubeconfig.exists().then_some(()).ok_or_else(|| up.output())
    });
    let hub = site.bench.kubectl(kubeconfig);
    let mut columns = vec![("Tombolo", "", None), ("metered", "--metered", None)];
    columns.extend(
        baseline("TOMBOLO_CLUSTERNET_AGENT")
            .map(|it| ("Clusternet's agent, without search", "--allow-all", Some(it))),
    );
    let members = Vec::from_iter(
        (1..)
            .zip(&columns)
            .map(|(index, (_, flags, program))| Member::join(&site, index, flags, program.as_deref())),
    );
    (0..10).for_each(|index| apply(&site, index, "1"));
    for member in &members {
        wait_for("the applications run", PATIENCE, || {
            let ready = member
                .plane
                .kubectl()
                .try_run("wait pod -A -l app=web --for=condition=Ready")?;
            (ready.lines().count() == 10).then_some(()).ok_or(ready)
        });
    }
    if let Some(member) = members.get(2) {
        cli(
            &site,
            &format!("clusters label {} search.tombolo.io/import=false", member.name),
        );
    }
    let await_search = || {
        wait_for("search is current", PATIENCE, || {
            hub.try_run("wait pediacluster shop-1 shop-2 --for=condition=Ready")
        })
    };
    await_search();
    let tunnels = Vec::from_iter(members.iter().map(|it| it.tunnel(&hub)));
    sleep(Duration::from_secs(90));

    let meters = Vec::from_iter(
        members
            .iter()
            .zip(&tunnels)
            .map(|(it, tunnel)| it.meter(&[tunnel, FROM_HUB])),
    );
    sleep(window());
    let idle = Vec::from_iter(meters.iter().map(Meter::daily));
    let causes = [
        ("idle, MB a day", 0..2),
        ("… the tunnel, with search", 0..1),
        ("… the agent's reports and watches", 1..2),
    ];
    let mut rows = Vec::from(causes.map(|(title, range)| {
        (
            title.to_owned(),
            idle.iter().map(|it| it[range.clone()].iter().sum()).collect(),
        )
    }));
    let columns = Vec::from_iter(columns.iter().map(|it| it.0));
    let mut count = |title: &str, action: &dyn Fn()| {
        let meters = Vec::from_iter(members.iter().map(|it| it.meter(&[FROM_HUB])));
        action();
        rows.push((
            title.to_owned(),
            meters.iter().map(|it| it.bytes()[0] / 1e3).collect(),
        ));
        record("member", &columns, &rows);
    };
    count("an edit of a ConfigMap and the next 10 s, KB", &|| {
        apply(&site, 0, "2");
        members.iter().for_each(|it| it.await_version("2"));
        sleep(Duration::from_secs(10));
    });
    drop_packets("-I");
    sleep(outage());
    count("the first 3 minutes after an hour offline, KB", &|| {
        drop_packets("-D");
        sleep(Duration::from_mins(3));
        await_search();
    });
}
