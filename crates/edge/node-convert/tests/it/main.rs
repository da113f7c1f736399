//! Tests node conversion in a temporary directory, with an embedded API server and scripts in place of systemctl and
//! crictl.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod http_proxy;
mod kubeadm;
mod machine;
mod upgrade;

use edge_api::builtin::{NODES, PODS};
use edge_api::keys::{EDGE_WORKER_LABEL, NODE_POOL_LABEL, ZONE_LABEL};
use edge_api::proxy_upgrade::IMAGE_ANNOTATION;
use machinery::meta;
use serde_json::json;

use machine::{KUBELET_FLAGS_FILE, Machine};

#[tokio::test]
async fn leaving_restores_the_files_and_the_labels() {
    let machine = Machine::start().await;
    let before = machine.file_tree();
    machine
        .join("site", &["--edge-arg=--static-pod-path=/pods"])
        .await
        .unwrap();
    assert_eq!(
        machine.take_calls(),
        [
            "daemon-reload",
            "enable tombolo-edge.service",
            "restart tombolo-edge.service",
            "restart kubelet.service",
            "is-active kubelet.service",
        ]
    );
    assert_eq!(
        machine.labels().await,
        json!({NODE_POOL_LABEL: "site", EDGE_WORKER_LABEL: "true"})
    );
    assert!(
        machine
            .read(KUBELET_FLAGS_FILE)
            .contains("/var/lib/openyurt/kubelet.conf --bootstrap-kubeconfig=\"")
    );
    assert!(
        machine
            .read("var/lib/openyurt/kubelet.conf")
            .contains("server: http://127.0.0.1:10261")
    );
    let unit = machine.read("etc/systemd/system/tombolo-edge.service");
    assert!(unit.contains(" --node-name=n1 --nodepool-name=site "), "{unit}");
    assert_eq!(unit.matches("--static-pod-path").count(), 1, "{unit}");

    let joined = machine.file_tree();
    machine
        .join("site", &["--edge-arg=--static-pod-path=/pods"])
        .await
        .unwrap();
    assert_eq!(machine.file_tree(), joined);
    let error = machine.join("other", &[]).await.unwrap_err();
    assert!(
        error.contains("Node \"n1\" is in pool \"site\", not \"other\""),
        "{error}"
    );

    machine.write("var/lib/yurthub/pki/key", "secret");
    machine.write("etc/kubernetes/cache/pods", "pods");
    machine.take_calls();
    machine.leave(&[]).await.unwrap();
    assert_eq!(
        machine.take_calls(),
        [
            "restart kubelet.service",
            "is-active kubelet.service",
            "disable --now tombolo-edge.service",
            "daemon-reload",
        ]
    );
    assert_eq!(machine.file_tree(), before);
    assert_eq!(machine.labels().await, json!({}));
    machine.leave(&[]).await.unwrap();
    assert_eq!(machine.take_calls(), [""; 0]);
}

#[tokio::test]
async fn leaving_removes_only_a_zone_that_is_the_pool() {
    for (zone, left) in [
        ("site", json!({})),
        ("eu-west-1a", json!({ZONE_LABEL: "eu-west-1a"})),
    ] {
        let machine = Machine::start().await;
        machine.join("site", &[]).await.unwrap();
        let patch = json!({"metadata": {"labels": {ZONE_LABEL: zone}}});
        machine.plane.patch(&NODES, None, "n1", &patch).await;
        machine.leave(&[]).await.unwrap();
        assert_eq!(machine.labels().await, left);
    }
}

#[tokio::test]
async fn joining_again_forgets_the_image_of_an_upgrade() {
    let machine = Machine::start().await;
    machine.join("site", &[]).await.unwrap();
    for flags in [&[][..], &["--keep-labels"]] {
        let patch = json!({"metadata": {"annotations": {IMAGE_ANNOTATION: "tombolo:2"}}});
        machine.plane.patch(&NODES, None, "n1", &patch).await;
        machine.join("site", flags).await.unwrap();
        let node = machine.plane.get(&NODES, None, "n1").await;
        assert_eq!(meta::annotation(&node, IMAGE_ANNOTATION), None, "{flags:?}");
    }
}

#[tokio::test]
async fn a_failure_at_any_step_is_undone() {
    for step in 1..=5 {
        let machine = Machine::start().await;
        machine.write("etc/kubernetes/cache/from-before", "kept");
        let before = machine.file_tree();
        machine.fail_systemctl_call(step);
        let error = machine.join("site", &[]).await.unwrap_err();
        assert!(error.contains("failed: injected"), "{error}");
        assert_eq!(machine.file_tree(), before, "step {step}");
        assert_eq!(machine.labels().await, json!({}));
    }
}

#[tokio::test]
async fn an_interrupted_conversion_is_undone() {
    let machine = Machine::start().await;
    let before = machine.file_tree();
    machine.set_proxy_unready();
    let interrupting = async {
        while !machine
            .root()
            .join("etc/systemd/system/tombolo-edge.service")
            .exists()
        {
            tokio::task::yield_now().await;
        }
        machine.interrupt.cancel();
    };
    let (result, ()) = tokio::join!(machine.join("site", &[]), interrupting);
    assert_eq!(result.unwrap_err(), "interrupted");
    assert_eq!((machine.file_tree(), machine.labels().await), (before, json!({})));
}

#[tokio::test]
async fn a_pool_that_does_not_exist_is_named_in_a_warning() {
    let machine = Machine::start().await;
    let output = machine.join("stie", &["--keep-containers"]).await.unwrap();
    assert!(output.contains("Warning: --nodepool-name \"stie\""), "{output}");
}

#[tokio::test]
async fn an_interrupted_leave_can_be_repeated() {
    for step in 1..=4 {
        let machine = Machine::start().await;
        let before = machine.file_tree();
        machine.join("site", &[]).await.unwrap();
        machine.take_calls();
        machine.fail_systemctl_call(step);
        machine.leave(&[]).await.unwrap_err();
        machine.leave(&[]).await.unwrap();
        assert!(
            machine.take_calls()[step - 1..].len() > 1 || step == 4,
            "step {step} is not repeated"
        );
        assert_eq!(machine.file_tree(), before, "step {step}");
    }
}

#[tokio::test]
async fn the_kubelet_is_not_touched_unless_the_proxy_becomes_ready() {
    let machine = Machine::start().await;
    let before = machine.file_tree();
    machine.set_proxy_unready();
    let error = machine.join("site", &["--timeout=0s"]).await.unwrap_err();
    assert!(
        error.contains("status 500: no certificate; see `journalctl -u tombolo-edge.service`"),
        "{error}"
    );
    assert!(!machine.take_calls().iter().any(|call| call.contains("kubelet")));
    assert_eq!(machine.file_tree(), before);
}

#[tokio::test]
async fn bad_input_changes_nothing() {
    for (pool, flag, file, expected) in [
        ("Site A", "--keep-containers", None, "--nodepool-name \"Site A\""),
        ("site", "--node-name=ghost", None, "cannot get Node \"ghost\""),
        (
            "site",
            "--keep-containers",
            Some(KUBELET_FLAGS_FILE),
            "does not set KUBELET_KUBEADM_ARGS",
        ),
        (
            "site",
            "--keep-containers",
            Some("etc/systemd/system/yurthub.service"),
            "yurthub.service is installed",
        ),
    ] {
        let machine = Machine::start().await;
        if let Some(file) = file {
            machine.write(file, "");
        }
        let before = machine.file_tree();
        let error = machine.join(pool, &[flag]).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!((machine.file_tree(), machine.take_calls()), (before, Vec::new()));
    }
}

#[tokio::test]
async fn a_proxy_that_was_installed_by_hand_is_left_alone() {
    let machine = Machine::start().await;
    machine.write("etc/systemd/system/tombolo-edge.service", "[Unit]\n");
    let before = machine.file_tree();
    for result in [machine.join("site", &[]).await, machine.leave(&[]).await] {
        assert!(result.unwrap_err().contains("was installed by hand"));
    }
    assert_eq!((machine.file_tree(), machine.take_calls()), (before, Vec::new()));
}

#[tokio::test]
async fn leaving_removes_yurthub() {
    let machine = Machine::start().await;
    let before = machine.file_tree();
    let redirected = format!(
        " --kubeconfig={}/var/lib/openyurt/kubelet.conf --bootstrap-kubeconfig=\"\n",
        machine.root().display()
    );
    machine.write(
        KUBELET_FLAGS_FILE,
        &machine.read(KUBELET_FLAGS_FILE).replace("\"\n", &redirected),
    );
    for file in [
        "var/lib/openyurt/kubelet.conf",
        "usr/local/bin/yurthub",
        "etc/systemd/system/yurthub.service",
        "etc/systemd/system/yurthub.service.d/10-yurthub.conf",
    ] {
        machine.write(file, "");
    }
    let labels = json!({NODE_POOL_LABEL: "site"});
    machine
        .plane
        .patch(&NODES, None, "n1", &json!({"metadata": {"labels": labels}}))
        .await;
    machine.leave(&["--keep-labels"]).await.unwrap();
    assert!(
        machine
            .take_calls()
            .contains(&"disable --now yurthub.service".to_owned())
    );
    assert_eq!((machine.file_tree(), machine.labels().await), (before, labels));
}

#[tokio::test]
async fn only_containers_that_always_restart_are_stopped() {
    let machine = Machine::start().await;
    let mut containers = vec![json!({"id": "static", "labels": {"io.kubernetes.pod.uid": "hash"}})];
    for policy in ["Always", "OnFailure", "Never"] {
        let spec =
            json!({"nodeName": "n1", "restartPolicy": policy, "containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"metadata": {"name": policy.to_lowercase()}, "spec": spec});
        let pod = machine.plane.create(&PODS, Some("default"), &pod).await;
        containers.push(json!({"id": policy, "labels": {"io.kubernetes.pod.uid": meta::uid(&pod)}}));
    }
    let output = machine.join("site", &[]).await.unwrap();
    assert!(
        output.contains("Warning: containers were not restarted"),
        "{output}"
    );
    let crictl = machine.crictl(&json!({"containers": containers}));
    let output = machine.leave(&[&crictl]).await.unwrap();
    assert!(output.contains("Containers restarted: 1"), "{output}");
    assert!(
        machine
            .take_calls()
            .contains(&"stop --timeout=30 Always".to_owned())
    );
}
