//! `pools` and `edge` together on two machines, one of them converted by command and the other by label.

use e2e::{ControlPlane, Machine, contains, wait_for};
use serde_json::{Value, json};

use super::machine::{Cloud, boot, prepare};
use super::nodes::condition;
use super::{LIMIT, Site};

const DURATION: &str = "node.openyurt.io/autonomy-duration";

/// Lists the files that a conversion may change.
fn files(machine: &Machine) -> String {
    machine.run(
        "find /etc /usr/local /var/lib /var/lib/kubelet/kubeadm-flags.env \
           -regex '/var/lib/\\(containerd\\|cni\\|systemd\\|kubelet\\)\\|/etc/kubernetes/manifests' -prune \
           -o -type f -exec cksum {} + | sort -k3",
    )
}

/// Changes the pool label of node `b`, and waits for the conversion Job.
fn label(site: &Site, change: &str, reason: &str) {
    site.kubectl
        .run(&format!("label node b apps.openyurt.io/nodepool{change}"));
    site.await_object("node b", |it| {
        condition(it, "YurtNodeConversionFailed")["reason"] == reason && it["spec"]["unschedulable"].is_null()
    });
}

/// Upgrades a static pod outside the working namespace through the proxy of node `a`.
fn upgrade_over_the_air(site: &Site, machine: &Machine) {
    let spec = |seconds: &str| {
        let container = json!({"name": "c", "image": "localhost/busybox:1", "command": ["sleep", seconds]});
        json!({"containers": [container], "terminationGracePeriodSeconds": 1})
    };
    let object = |version, kind, spec| json!({"apiVersion": version, "kind": kind, "metadata": {"name": "sensor", "namespace": "default"}, "spec": spec});
    let pod = object("v1", "Pod", spec("1000"));
    machine.run(&format!("echo '{pod}' >/etc/kubernetes/manifests/sensor.yaml"));
    let set = json!({"staticPodManifest": "sensor", "upgradeStrategy": {"type": "OTA"}, "template": {"spec": spec("2000")}});
    site.apply(&object("apps.openyurt.io/v1alpha1", "YurtStaticSet", set));
    let post = "curl -s -X POST 127.0.0.1:10267/openyurt.io/v1/namespaces/default/pods/sensor-a/upgrade";
    wait_for("the upgrade starts", LIMIT, || {
        let answer = machine.try_run(post)?;
        (answer.trim() == "Start updating pod default/sensor-a")
            .then_some(())
            .ok_or(answer)
    });
    site.await_object("pod sensor-a", |it| {
        it["spec"]["containers"][0]["command"][1] == "2000"
    });
}

/// Starts a Pod that is evicted a second after its node is tainted, unless the node is autonomous.
pub(super) fn run_pod(site: &Site, name: &str, node: &str) -> Value {
    site.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "till"}},
        "spec": {
            "nodeName": node, "containers": [{"name": "c", "image": "localhost/busybox:1", "command": ["sleep", "3600"]}],
            "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}],
        },
    }));
    ready_container(site, name)
}

pub(super) fn ready_container(site: &Site, pod: &str) -> Value {
    let pod = site.await_object(&format!("pod {pod}"), |it| {
        condition(it, "Ready")["status"] == "True"
    });
    assert_eq!(pod["metadata"]["deletionTimestamp"], Value::Null);
    pod["status"]["containerStatuses"][0]["containerID"].clone()
}

fn assert_endpoints_stay_ready(site: &Site) {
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
}

#[test]
fn converted_nodes_keep_their_pods_through_an_outage_and_are_reverted() {
    let test = "pools::real_nodes::converted_nodes_keep_their_pods_through_an_outage_and_are_reverted";
    let kcm = "--node-monitor-grace-period=30s --node-monitor-period=1s --node-eviction-rate=10";
    if !Machine::is_supported() {
        return;
    }
    let Some(network) = e2e::Site::enter_with_image(test, &[("KCM_FLAGS", kcm)]) else {
        return;
    };
    prepare(&network);
    let plane = ControlPlane::start(&network.bench, "cloud", "api kcm kwok");
    // Only b is converted by label. Importing the image takes a while.
    let b = boot(&network, "b", 2);
    std::fs::remove_file(network.folder.join("images/tombolo.tar")).unwrap();
    let machines = [boot(&network, "a", 1), b];
    // While no node at all is ready, Kubernetes evicts nothing anyway.
    plane.add_nodes(1);
    let cloud = Cloud::on(&network, "cloud", plane);
    let site = &cloud.site;
    cloud.add_pool(
        "site",
        json!({"enableLeaderElection": true, "interConnectivity": true}),
    );
    site.kubectl.run("create service clusterip till --tcp=80");

    machines.iter().for_each(|machine| cloud.kubeadm_join(machine));
    let before = machines.each_ref().map(files);
    machines[0].run("tombolo-node join --edge --nodepool-name=site");
    label(site, "=site", "Converted");
    for (machine, name) in machines.iter().zip(["a", "b"]) {
        contains(
            &machine.run("pgrep --list-full --exact kubelet"),
            &["var/lib/openyurt/kubelet.conf"],
        );
        site.await_object(&format!("node {name}"), |it| {
            it["metadata"]["annotations"][DURATION] == "1h"
        });
    }
    upgrade_over_the_air(site, &machines[0]);
    let containers = ["a", "b"].map(|name| run_pod(site, name, name));
    let pool = site.await_object("np site", |it| it["status"]["leaderNum"] == 1);
    let leader = pool["status"]["leaderEndpoints"][0]["nodeName"].as_str().unwrap();
    for machine in &machines {
        wait_for("the proxy knows the leader", LIMIT, || {
            let status = machine.try_run("tombolo-node edge status")?;
            let names_leader = |line: &str| {
                line.to_lowercase().contains("leader") && line.split_whitespace().any(|word| word == leader)
            };
            status.lines().any(names_leader).then_some(()).ok_or(status)
        });
    }

    machines.iter().for_each(Machine::cut);
    for name in ["a", "b"] {
        site.await_object(&format!("node {name}"), |it| {
            it["spec"]["taints"].to_string().contains("NoExecute")
        });
        site.await_object(&format!("pod {name}"), |it| {
            condition(it, "Ready")["status"] == "False"
        });
    }
    let raised = json!({"spec": {"annotations": {DURATION: "7d"}}});
    site.kubectl
        .run(&format!("patch np site --type=merge -p {raised}"));
    site.await_object("events --field-selector=reason=TaintManagerEviction", |it| {
        it.to_string().contains("Cancelling deletion of Pod default/b")
    });
    assert_endpoints_stay_ready(site);
    contains(
        &machines[0].run("tombolo-node edge status").to_lowercase(),
        &["offline"],
    );

    machines.iter().for_each(Machine::restore);
    assert_eq!(["a", "b"].map(|name| ready_container(site, name)), containers);

    for name in ["a", "b"] {
        site.await_object(&format!("node {name}"), |it| {
            !it["spec"]["taints"].to_string().contains("NoExecute")
        });
    }
    site.await_object("pod b", |it| {
        it["spec"]["tolerations"][0]["tolerationSeconds"] == 7 * 86_400
    });
    machines[0].run("tombolo-node leave --edge --keep-containers");
    label(site, "-", "Reverted");
    assert_eq!(machines.each_ref().map(files), before);
    for name in ["a", "b"] {
        let node = site.kubectl.json(&format!("node {name}")).unwrap();
        let (labels, conditions) = (
            node["metadata"]["labels"].to_string(),
            node["status"]["conditions"].to_string(),
        );
        assert!(
            !conditions.contains("Autonomy") && !conditions.contains("OfflineReady"),
            "{conditions}"
        );
        assert!(!labels.contains("openyurt.io"), "{labels}");
    }
    run_pod(site, "afterwards", "a");
    assert_eq!(ready_container(site, "a"), containers[0]);
    site.await_object("pod b", |it| {
        it["status"]["containerStatuses"][0]["restartCount"] == 1
    });
}
