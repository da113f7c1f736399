//! `pools` and `edge` together on two real nodes. The host steps work on a temporary tree.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use e2e::{ControlPlane, RealNode, contains, wait_for};
use serde_json::{Value, json};

use super::nodes::condition;
use super::{LIMIT, Site, pool};

const FLAGS: &str = "KUBELET_KUBEADM_ARGS=\"--node-labels=rack=1\"\n";

/// Does for the two services what systemd would. It is in the node's folder, beside `root`.
const SYSTEMCTL: &str = r#"#!/bin/bash
set -eu; cd "$(dirname "$0")"
stop() { [ -e "/run/$1.pid" ] || return 0; pid=$(cat "/run/$1.pid"); kill "$pid"; while [ -e "/proc/$pid" ]; do sleep 0.1; done; }
case $* in
  "restart kubelet.service")
    . root/var/lib/kubelet/kubeadm-flags.env; echo "$KUBELET_KUBEADM_ARGS" >kubelet.flags; stop kubelet ;;
  "restart tombolo-edge.service")
    $(sed -n 's/^ExecStart=//p' root/etc/systemd/system/tombolo-edge.service) >>edge.log 2>&1 </dev/null &
    echo $! >/run/edge.pid ;;
  "disable --now tombolo-edge.service") stop edge; rm /run/edge.pid ;;
  "is-active kubelet.service") kill -0 "$(cat /run/kubelet.pid)" ;;
  daemon-reload | "enable tombolo-edge.service") ;;
  *) exit 1 ;;
esac
"#;

struct Machine {
    node: RealNode,
    program: PathBuf,
}

impl Machine {
    /// Lays out what `kubeadm join` leaves.
    fn new(node: RealNode, program: PathBuf) -> Self {
        let folder = node.folder();
        let kubeconfig = fs::read_to_string(folder.join("kubelet.kubeconfig")).unwrap();
        for (file, text) in [
            ("root/var/lib/kubelet/kubeadm-flags.env", FLAGS),
            ("root/etc/kubernetes/kubelet.conf", &kubeconfig),
            ("systemctl", SYSTEMCTL),
        ] {
            fs::create_dir_all(folder.join(file).parent().unwrap()).unwrap();
            fs::write(folder.join(file), text).unwrap();
        }
        fs::set_permissions(folder.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
        Self { node, program }
    }

    fn tombolo(&self, line: &str) {
        let (program, folder) = (self.program.display(), self.node.folder());
        let host = format!(
            "--edge --root={0}/root --systemctl={0}/systemctl --keep-containers --timeout=2m",
            folder.display()
        );
        if let Err(complaint) = self.node.shell(&format!("{program} {line} {host}")) {
            panic!(
                "{complaint}\n{}",
                fs::read_to_string(folder.join("edge.log")).unwrap_or_default()
            );
        }
    }

    fn files(&self) -> String {
        let list = format!(
            "cd {}/root && find . -type f | sort | xargs cksum",
            self.node.folder().display()
        );
        self.node.shell(&list).unwrap()
    }

    fn status(&self) -> Result<String, String> {
        self.node
            .shell(&format!("{} edge status", self.program.display()))
    }
}

/// Starts a Pod that is evicted a second after its node is tainted, unless the node is autonomous.
fn run_pod(site: &Site, name: &str, node: &str) -> Value {
    site.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "till"}},
        "spec": {
            "nodeName": node, "containers": [{"name": "c", "image": "localhost/busybox:1", "command": ["sleep", "3600"]}],
            "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}],
        },
    }));
    ready_container(site, name)
}

fn ready_container(site: &Site, pod: &str) -> Value {
    let pod = site.await_object(&format!("pod {pod}"), |it| {
        condition(it, "Ready")["status"] == "True"
    });
    assert_eq!(pod["metadata"]["deletionTimestamp"], Value::Null);
    pod["status"]["containerStatuses"][0]["containerID"].clone()
}

#[test]
fn converted_nodes_keep_their_pods_through_an_outage_and_are_reverted() {
    let test = "pools::real_nodes::converted_nodes_keep_their_pods_through_an_outage_and_are_reverted";
    let Some(network) = e2e::Site::enter(
        test,
        &[(
            "KCM_FLAGS",
            "--node-monitor-grace-period=30s --node-monitor-period=1s --node-eviction-rate=10",
        )],
    ) else {
        return;
    };
    let plane = ControlPlane::start(&network.bench, "pools", "api kcm kwok");
    let nodes = [("a", 1), ("b", 2)]
        .map(|(name, index)| RealNode::boot(&network, &plane, name, index, &[("PROXY_KUBECONFIG", "none")]));
    let machines = nodes.map(|node| Machine::new(node, network.bench.binary.clone()));
    // While no node at all is ready, Kubernetes evicts nothing anyway.
    plane.add_nodes(1);
    let site = Site::install(network.bench.clone(), plane);
    let _pools = site.start("pools", &["--controllers=-nodelifecycle,*"]);
    let annotations = json!({"node.openyurt.io/autonomy-duration": "0"});
    site.apply(&pool(
        "v1beta2",
        "site",
        json!({"enableLeaderElection": true, "interConnectivity": true, "annotations": annotations}),
    ));
    site.kubectl.run("create service clusterip till --tcp=80");

    let before = machines[0].files();
    for (machine, name) in machines.iter().zip(["a", "b"]) {
        site.await_object(&format!("node {name}"), |it| {
            condition(it, "Ready")["status"] == "True"
        });
        machine.tombolo("join --nodepool-name=site --edge-arg=--enable-dummy-if=false --edge-arg=--heartbeat-interval-seconds=2");
        site.await_object(&format!("node {name}"), |it| {
            it["metadata"]["annotations"]["node.openyurt.io/autonomy-duration"] == "0"
        });
    }
    let containers = ["a", "b"].map(|name| run_pod(&site, name, name));
    let pool = site.await_object("np site", |it| it["status"]["leaderNum"] == 1);
    let leader = pool["status"]["leaderEndpoints"][0]["nodeName"].as_str().unwrap();
    for machine in &machines {
        wait_for("the proxy knows the leader", LIMIT, || {
            let status = machine.status()?;
            let names_leader = |line: &str| {
                line.to_lowercase().contains("leader") && line.split_whitespace().any(|word| word == leader)
            };
            status.lines().any(names_leader).then_some(()).ok_or(status)
        });
    }

    machines.iter().for_each(|machine| machine.node.cut());
    for name in ["a", "b"] {
        site.await_object(&format!("node {name}"), |it| {
            it["spec"]["taints"].to_string().contains("NoExecute")
        });
        site.await_object(&format!("pod {name}"), |it| {
            condition(it, "Ready")["status"] == "False"
        });
    }
    // The new port shows that the slice was written after the Pods were marked.
    site.kubectl.run(r#"patch service till --type=json -p '[{"op":"replace","path":"/spec/ports/0/targetPort","value":81}]'"#);
    let slices = site.await_object("endpointslices -l kubernetes.io/service-name=till", |it| {
        let mut all = it["items"].as_array().into_iter().flatten();
        all.all(|slice| slice["ports"][0]["port"] == 81) && it["items"][0]["endpoints"][1].is_object()
    });
    for index in 0..2 {
        assert_eq!(
            slices["items"][0]["endpoints"][index]["conditions"]["ready"], true,
            "{slices}"
        );
    }
    contains(&machines[0].status().unwrap().to_lowercase(), &["offline"]);

    machines.iter().for_each(|machine| machine.node.restore());
    assert_eq!(["a", "b"].map(|name| ready_container(&site, name)), containers);

    site.await_object("node a", |it| {
        !it["spec"]["taints"].to_string().contains("NoExecute")
    });
    machines[0].tombolo("leave");
    assert_eq!(machines[0].files(), before);
    let labels = site.kubectl.json("node a").unwrap()["metadata"]["labels"].to_string();
    assert!(!labels.contains("openyurt.io"), "{labels}");
    run_pod(&site, "afterwards", "a");
    assert_eq!(ready_container(&site, "a"), containers[0]);
}
