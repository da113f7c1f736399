//! `join --edge ADDRESS` and `leave --edge --reset`, with a script in place of kubeadm.

use std::fs;

use edge_api::builtin::NODES;
use edge_api::keys::NODE_POOL_LABEL;
use serde_json::{Value, json};

use crate::machine::Machine;

const SECRET: &str = "0123456789abcdef";
const JOIN: &str = "a:6443 --token=abcdef.0123456789abcdef --discovery-token-ca-cert-hash=sha256:00";
const WRITE_FILES: &str = "cp -r kubernetes root/etc; cp -r kubelet/. root/var/lib/kubelet";

/// A machine that is not a node. Its owner has put registry credentials where `kubeadm reset` deletes them.
async fn new_machine() -> Machine {
    let machine = Machine::start().await;
    for (from, to) in [("etc/kubernetes", "kubernetes"), ("var/lib/kubelet", "kubelet")] {
        fs::rename(machine.root().join(from), machine.path_outside_root(to)).unwrap();
    }
    machine.write("data/config.json", "credentials");
    std::os::unix::fs::symlink("../../data", machine.root().join("var/lib/kubelet")).unwrap();
    fs::create_dir(machine.path_outside_root("bin")).unwrap();
    machine.script("bin/kubelet", "");
    fs::create_dir(machine.root().join("run")).unwrap();
    let runtime = tokio::net::UnixListener::bind(machine.root().join("run/cri-dockerd.sock")).unwrap();
    tokio::spawn(async move { while runtime.accept().await.is_ok() {} });
    set_kubeadm(&machine, "v1.34.0", WRITE_FILES);
    machine
}

fn set_kubeadm(machine: &Machine, version: &str, join: &str) {
    let script = format!(
        r#"echo "$*" >>kubeadm-calls
        case $1 in
          version) echo {version} ;;
          join) cp "$3" config; cat "$3" >&2; {join} ;;
          reset) rm -rf root/etc/kubernetes/kubelet.conf root/var/lib/kubelet/* ;;
        esac"#
    );
    machine.script("bin/kubeadm", &script);
}

fn kubeadm_flag(machine: &Machine) -> String {
    format!("--kubeadm={}", machine.path_outside_root("bin/kubeadm").display())
}

fn recorded(machine: &Machine, name: &str) -> String {
    fs::read_to_string(machine.path_outside_root(name)).unwrap_or_default()
}

/// Joins, and checks that the token is in no message, argument list or file.
async fn join(machine: &Machine, line: &str) -> Result<String, String> {
    let line = format!("{line} {}", kubeadm_flag(machine));
    let result = machine.join("site", &Vec::from_iter(line.split(' '))).await;
    let traces = format!(
        "{result:?} {} {:?}",
        recorded(machine, "kubeadm-calls"),
        machine.file_tree()
    );
    assert!(!traces.contains(SECRET), "{traces}");
    result
}

async fn reset(machine: &Machine) -> Result<String, String> {
    machine
        .leave(&["--reset", "-f", "--cri-socket=/cri", &kubeadm_flag(machine)])
        .await
}

#[tokio::test]
async fn a_machine_joins_with_the_flags_of_yurtadm_and_is_reset_without_its_cluster() {
    for (version, api, labels) in [
        ("v1.30.2", "v1beta3", json!({"node-labels": "a=1,b=2"})),
        (
            "v1.31.0",
            "v1beta4",
            json!([{"name": "node-labels", "value": "a=1,b=2"}]),
        ),
    ] {
        let machine = new_machine().await;
        set_kubeadm(&machine, version, WRITE_FILES);
        let flags = "--node-type=edge --reuse-cni-bin --node-name=n1 --node-labels=a=1,b=2 --cri-socket=unix:///run/cri-dockerd.sock --ignore-preflight-errors=Swap";
        join(&machine, &format!("https://[::1]:443,{JOIN} {flags}"))
            .await
            .unwrap();
        let config: Value = serde_json::from_str(&recorded(&machine, "config")).unwrap();
        assert_eq!(config["apiVersion"], format!("kubeadm.k8s.io/{api}"));
        assert_eq!(
            config["discovery"]["bootstrapToken"],
            json!({
                "apiServerEndpoint": "[::1]:443", "token": format!("abcdef.{SECRET}"),
                "caCertHashes": ["sha256:00"], "unsafeSkipCAVerification": null,
            })
        );
        assert_eq!(
            config["nodeRegistration"],
            json!({"name": "n1", "criSocket": "unix:///run/cri-dockerd.sock", "ignorePreflightErrors": ["Swap"], "kubeletExtraArgs": labels})
        );
        assert_eq!(machine.labels().await[NODE_POOL_LABEL], "site");
        assert!(
            machine
                .take_calls()
                .contains(&"enable kubelet.service".to_owned())
        );
        let unit = machine.read("etc/systemd/system/tombolo-edge.service");
        assert!(
            unit.contains("--server-addr=https://[::1]:443,https://a:6443"),
            "{unit}"
        );

        machine.write("etc/kubernetes/kubelet.conf", "no cluster");
        machine.write("var/lib/yurthub/mirror.key", "key");
        machine.write("var/lib/tombolo-join/kubeadm.yaml", "from a join that was killed");
        assert!(reset(&machine).await.unwrap().contains("is reset"));
        assert!(recorded(&machine, "kubeadm-calls").ends_with("--cri-socket /cri\n"));
        assert!(machine.file_tree().values().all(|(_, text)| text.is_empty()));
        assert!(reset(&machine).await.unwrap().contains("not a kubeadm node"));
        join(
            &machine,
            "--discovery-token-unsafe-skip-ca-verification a:1 --token=abcdef.0123456789abcdef\r",
        )
        .await
        .unwrap();
    }
}

#[tokio::test]
async fn a_join_that_fails_at_any_step_is_undone() {
    let machine = new_machine().await;
    let before = machine.file_tree();
    for (script, resets) in [("true", false), (WRITE_FILES, true)] {
        set_kubeadm(
            &machine,
            "v1.34.0",
            &format!("{script}; echo refused >&2; exit 1"),
        );
        machine.take_calls();
        // The second call asks whether the kubelet is enabled.
        machine.fail_systemctl_call(2);
        assert!(join(&machine, JOIN).await.unwrap_err().contains("refused"));
        assert_eq!(machine.file_tree(), before);
        assert_eq!(recorded(&machine, "kubeadm-calls").contains("reset"), resets);
        assert_eq!(
            machine
                .take_calls()
                .contains(&"disable kubelet.service".to_owned()),
            resets
        );
    }
    set_kubeadm(&machine, "v1.34.0", WRITE_FILES);
    for step in 3..=8 {
        machine.fail_systemctl_call(step);
        assert!(join(&machine, JOIN).await.unwrap_err().contains("injected"));
        assert_eq!(machine.file_tree(), before, "step {step}");
        assert!(
            !machine
                .take_calls()
                .contains(&"disable kubelet.service".to_owned())
        );
    }
}

#[tokio::test]
async fn a_join_waits_for_its_node_and_can_be_interrupted() {
    let machine = new_machine().await;
    let before = machine.file_tree();
    let line = format!("{JOIN} --node-name=late");
    let error = join(&machine, &format!("{line} --timeout=0s")).await.unwrap_err();
    assert!(error.contains("cannot get Node \"late\""), "{error}");

    machine.set_proxy_unready();
    let (result, ()) = tokio::join!(join(&machine, &line), async {
        machine
            .plane
            .create(&NODES, None, &json!({"metadata": {"name": "late"}}))
            .await;
        while !recorded(&machine, "calls").contains("restart tombolo-edge") {
            tokio::task::yield_now().await;
        }
        machine.interrupt.cancel();
    });
    assert_eq!(result.unwrap_err(), "interrupted");
    assert_eq!(machine.file_tree(), before);
}

#[tokio::test]
async fn bad_flags_and_missing_programs_are_named() {
    let machine = new_machine().await;
    let before = machine.file_tree();
    for (line, expected) in [
        (JOIN.replace(":6443", ""), "HOST:PORT"),
        (JOIN.replace("a:6443 ", ""), "<ADDRESS>"),
        (JOIN.replace("=abcdef", "=abc"), "--token must have the form"),
        (format!("a:1 --token=abcdef.{SECRET}"), "pass either"),
        (
            format!("{JOIN} --discovery-token-unsafe-skip-ca-verification"),
            "pass either",
        ),
        (
            format!("{JOIN} --node-labels={NODE_POOL_LABEL}=a"),
            "use --nodepool-name",
        ),
        (format!("{JOIN} --node-type=local"), "--node-type"),
        (format!("fd00::1:6443,{JOIN}"), "in brackets"),
        (
            format!("{JOIN} --pause-image=p"),
            "not supported: set the sandbox image",
        ),
    ] {
        let error = join(&machine, &line).await.unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    assert!(
        machine
            .leave(&["--reset"])
            .await
            .unwrap_err()
            .contains("--root needs --kubeadm")
    );
    assert!(machine.leave(&["-f"]).await.unwrap_err().contains("--reset"));
    fs::remove_dir_all(machine.path_outside_root("bin")).unwrap();
    machine.fail_systemctl_call(1);
    let error = join(&machine, &format!("{JOIN} --cri-socket=/none"))
        .await
        .unwrap_err();
    for missing in [
        "runtime answers at /none",
        "bin/kubeadm",
        "bin/kubelet",
        "kubelet.service",
    ] {
        assert!(error.contains(missing), "{error}");
    }
    assert_eq!(machine.file_tree(), before);
}

#[tokio::test]
async fn a_machine_that_is_in_use_is_left_alone() {
    for (file, expected, is_ours) in [
        ("etc/kubernetes/kubelet.conf", "has joined before", true),
        ("var/lib/yurthub/mirror.key", "has joined before", true),
        ("var/lib/tombolo-join/kubeadm.yaml", "another join", true),
        ("var/lib/kubelet/pods/uid", "another kubelet", false),
        ("etc/kubernetes/manifests/etcd.yaml", "control plane", false),
        ("etc/systemd/system/tombolo-edge.service", "by hand", false),
    ] {
        let machine = new_machine().await;
        machine.write(file, "");
        let before = machine.file_tree();
        let error = join(&machine, JOIN).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(machine.file_tree(), before);
        let result = reset(&machine).await;
        assert_eq!(machine.file_tree() != before, is_ours, "{file}: {result:?}");
    }
}

#[tokio::test]
async fn kubeadm_and_the_kubelet_get_the_proxy_whichever_has_it() {
    const URL: &str = "http://u:hunter2@web:3128";
    let kubelet_variables = "etc/systemd/system/kubelet.service.d/tombolo-proxy.env";
    for (is_in_shell, ending) in [(true, "true"), (true, "false"), (false, "true")] {
        let mut machine = new_machine().await;
        if is_in_shell {
            machine.shell = vec![("HTTPS_PROXY", URL.to_owned())];
        } else {
            machine.write(
                "etc/systemd/system/kubelet.service",
                &format!("Environment=HTTPS_PROXY={URL}"),
            );
        }
        let before = machine.file_tree();
        let script = format!(
            r#"echo "uses proxy \"$HTTPS_PROXY\"" >&2; cp root/{kubelet_variables} seen; {WRITE_FILES}; {ending}"#
        );
        set_kubeadm(&machine, "v1.34.0", &script);
        let (Ok(text) | Err(text)) = join(&machine, JOIN).await;
        assert!(
            text.contains("uses proxy \"http://…@web:3128\"") && !text.contains("hunter2"),
            "{text}"
        );
        assert_eq!(recorded(&machine, "seen").contains(URL), is_in_shell);
        if ending == "false" {
            assert_eq!(machine.file_tree(), before);
            continue;
        }
        // Without the edge proxy, the kubelet needs them again.
        machine.leave(&[]).await.unwrap();
        assert_eq!(machine.root().join(kubelet_variables).exists(), is_in_shell);
        reset(&machine).await.unwrap();
        assert!(
            !machine
                .root()
                .join("etc/systemd/system/kubelet.service.d")
                .exists()
        );
    }
}
