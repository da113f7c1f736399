//! A real kubeadm joins and resets a real node. It runs only on that node, which has its own `/etc`, `/usr` and
//! `/var/lib`.

use e2e::{ControlPlane, RealNode, contains, wait_for};
use serde_json::{Value, json};

use super::nodes::condition;
use super::{LIMIT, Site, pool};

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

fn run(node: &RealNode, line: &str) -> Result<String, String> {
    node.shell(&format!(
        "set -e; PATH=/usr/local/bin:$PATH; cd '{}'; {line}",
        node.folder().display()
    ))
}

fn start_services(node: &RealNode) {
    run(
        node,
        &format!("bash '{TESTS}/../realkube/box.sh' \"$PWD\" \"$PWD/../../bin\""),
    )
    .unwrap();
}

/// Lists the node's files, without those of its container runtime, and its services and containers.
fn state(node: &RealNode) -> String {
    let line = "find overlay lib '(' -name containerd -o -name cni ')' -prune -o -printf '%p %m %U\\n' -type f -exec cksum {} ';' | sort
        systemctl is-active kubelet || systemctl is-active tombolo-edge || ctr -n k8s.io containers ls -q";
    run(node, line).unwrap()
}

/// Prepares the cluster as `kubeadm init` does, and returns the arguments of the `kubeadm join` that it prints.
fn join_arguments(node: &RealNode, plane: &ControlPlane) -> String {
    let line = format!(
        "admin=--kubeconfig='{}'
        for phase in bootstrap-token 'upload-config all'; do
          kubeadm init phase $phase \"$admin\" --config '{TESTS}/data/kubeadm.yaml' >&2
        done
        kubeadm token create \"$admin\" --print-join-command",
        plane.kubeconfig().display()
    );
    run(node, &line).unwrap().trim().replace("kubeadm join ", "")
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
    let Some(network) = e2e::Site::enter(test, &[]) else {
        return;
    };
    let plane = ControlPlane::start(&network.bench, "box", "api kcm");
    let mut node = RealNode::boot(
        &network,
        &plane,
        "box",
        1,
        &[("KUBELET", "none"), ("PROXY_KUBECONFIG", "none")],
    );
    start_services(&node);
    let arguments = join_arguments(&node, &plane);
    let secret = &arguments.split_once("--token ").unwrap().1[7..23];
    let site = Site::install(network.bench.clone(), plane);
    let _pools = site.start("pools", &["--controllers=-nodelifecycle,*"]);
    site.apply(&pool(
        "v1beta2",
        "site",
        json!({"annotations": {"node.openyurt.io/autonomy-duration": "1h"}}),
    ));
    // SystemVerification depends on this machine's kernel.
    let setup = format!(
        "strip -o /usr/local/bin/tombolo '{}'
        echo exec tombolo join --edge {arguments} --nodepool-name site --node-name box --node-labels shelf=3 \
          --ignore-preflight-errors SystemVerification '\"$@\"' >join
        mkdir -p /etc/kubernetes/manifests /etc/kubernetes/pki /var/lib/kubelet /var/lib/etcd
        echo data >/var/lib/etcd/unrelated",
        network.bench.binary.display()
    );
    run(&node, &setup).unwrap();
    let unpacked = state(&node);

    run(&node, "echo {} >/var/lib/kubelet/config.json").unwrap();
    let before = state(&node);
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
        let error = run(&node, &format!("sh join {flags}")).unwrap_err();
        contains(&error, &[cause]);
        assert!(!error.contains(secret), "{error}");
        assert_eq!(state(&node), before, "{error}");
        site.kubectl.run("delete node box --ignore-not-found");
    }

    let output = run(&node, "sh join --timeout 2m").unwrap();
    contains(&output, &["Node \"box\" is an edge node of pool \"site\""]);
    run(&node, &format!("! grep -rI {secret} overlay lib log")).unwrap();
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
    wait_for("the node is ready for an outage", LIMIT, || {
        run(&node, "tombolo edge check")
    });
    assert_eq!(site.kubectl.run("get jobs -A -o name"), "");

    node.cut();
    node.power_off();
    node.power_on();
    start_services(&node);
    let page = wait_for("the pod returns", LIMIT, || {
        run(&node, &format!("curl -fsS -m 5 {}", node.ip()))
    });
    assert_eq!(page, "open");

    site.kubectl.run("delete node box");
    let output = run(&node, "tombolo leave --edge --reset").unwrap();
    run(&node, "systemctl disable kubelet").unwrap();
    assert_eq!(state(&node), unpacked, "{output}");
    block_stolen_node(&site);
}
