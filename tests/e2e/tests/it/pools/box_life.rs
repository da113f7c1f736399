//! A real kubeadm joins and resets a machine.

use e2e::{Machine, contains, wait_for};
use serde_json::{Value, json};

use super::machine::{Cloud, await_success, boot, enter};
use super::nodes::condition;
use super::{LIMIT, Site};

/// Lists the machine's files, without those of its container runtime and of systemd, and its services and containers.
fn state(machine: &Machine) -> String {
    machine.run(
        "find /etc /usr/local /var/lib -regex '/var/lib/\\(containerd\\|cni\\|systemd\\)' -prune \
           -o -printf '%p %m %U\\n' -type f -exec cksum {} ';' | sort
        systemctl list-units --state=active,activating --no-legend 'kubelet*' 'tombolo*'
        ctr -n k8s.io containers ls -q",
    )
}

/// Checks the guide's policy: with it, the node can neither register again nor renew its certificate.
fn block_stolen_node(site: &Site) {
    let request = &site.kubectl.json("csr").unwrap()["items"][0];
    let objects = [
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "box"}}),
        json!({"apiVersion": request["apiVersion"], "kind": request["kind"], "metadata": {"name": "renewal"}, "spec": request["spec"]}),
    ];
    let create = |object: &Value| {
        site.kubectl.try_with_input(
            "create --dry-run=server --validate=false --as system:node:box --as-group system:nodes -f -",
            &object.to_string(),
        )
    };
    for object in &objects {
        create(object).unwrap();
    }
    let policy = include_str!("../../../../../deploy/edge/stolen-nodes.yaml");
    site.kubectl
        .with_input("apply -f -", &policy.replace("NODE_NAME", "box"));
    for object in &objects {
        contains(
            &wait_for("the policy applies", LIMIT, || {
                create(object).map_or_else(Ok, Err)
            }),
            &["stolen-nodes"],
        );
    }
}

#[test]
fn kubeadm_joins_a_node_that_reboots_offline_and_is_reset() {
    let test = "pools::box_life::kubeadm_joins_a_node_that_reboots_offline_and_is_reset";
    let Some(network) = enter(test, &[]) else {
        return;
    };
    let cloud = Cloud::start(&network, "cloud");
    cloud.add_pool("site", json!({}));
    let (site, machine) = (&cloud.site, boot(&network, "machine", 1));
    let join = cloud.join_command(&machine, "site") + " --node-name box --node-labels shelf=3";
    let secret = &join.split_once("--token' '").unwrap().1[7..23];
    machine.run(
        "mkdir -p /etc/kubernetes/pki /var/lib/kubelet /var/lib/etcd
        echo data >/var/lib/etcd/unrelated",
    );
    let unpacked = state(&machine);

    machine.run("echo {} >/var/lib/kubelet/config.json");
    let before = state(&machine);
    for (flags, cause) in [
        ("--cri-socket unix:///run/missing.sock", "container runtime"),
        (
            "--discovery-token-ca-cert-hash sha256:00",
            "invalid discovery token CA certificate hash",
        ),
        (
            "--edge-arg=--no-such-flag --timeout 30s",
            "tombolo-edge.service is not healthy",
        ),
        (
            "--edge-arg=--no-such-flag & until systemctl is-enabled tombolo-edge; do kill -0 $!; sleep 0.1; done; kill $!; wait $!",
            "error: interrupted",
        ),
    ] {
        let error = machine.try_run(&format!("{join} {flags}")).unwrap_err();
        contains(&error, &[cause]);
        assert!(!error.contains(secret), "{error}");
        assert_eq!(state(&machine), before, "{error}");
        site.kubectl.run("delete node box --ignore-not-found");
    }

    let output = machine.run(&format!("{join} --timeout 2m"));
    contains(&output, &["Node \"box\" is an edge node of pool \"site\""]);
    let leaks = format!("grep -rlI {secret} /etc /var /tmp /root; journalctl | grep {secret}");
    assert_eq!(machine.try_run(&format!("set +e; {leaks}")), Err(String::new()));
    site.await_object("node box", |it| it["metadata"]["labels"]["shelf"] == "3");
    site.kubectl
        .run("create configmap till --from-literal=index.html=open");
    site.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "till"},
        "spec": {
            "nodeName": "box", "volumes": [{"name": "www", "configMap": {"name": "till"}}],
            "containers": [{
                "name": "c", "image": "localhost/busybox:1", "command": ["httpd", "-f", "-h", "/www"],
                "volumeMounts": [{"name": "www", "mountPath": "/www"}], "ports": [{"containerPort": 80, "hostPort": 80}],
            }],
        },
    }));
    site.await_object("pod till", |it| condition(it, "Ready")["status"] == "True");
    await_success(
        &machine,
        "the node is ready for an outage",
        "tombolo-node edge check",
    );
    assert_eq!(site.kubectl.run("get jobs -A -o name"), "");

    machine.cut();
    machine.power_cycle();
    let page = await_success(&machine, "the pod returns", "curl -fsS -m 5 10.77.0.101");
    assert_eq!(page, "open");

    site.kubectl.run("delete node box");
    let output = machine.run("tombolo-node leave --edge --reset");
    machine.run("systemctl disable kubelet");
    assert_eq!(state(&machine), unpacked, "{output}");
    block_stolen_node(site);
}
