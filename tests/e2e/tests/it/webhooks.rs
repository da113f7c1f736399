//! Admission with the webhooks of Kubernetes' own test image (`agnhost`), unmodified and over TLS, and with policies.
//! The same assertions hold for the embedded control plane and for a real kube-apiserver.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, ControlPlane, Kubectl, Process, Up, contains, wait_for};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn the_embedded_control_plane_admits_as_kube_apiserver_does() {
    if let Some(bench) = Bench::find() {
        let up = Up::start(&bench, &[]);
        check(&bench, &up.kubectl());
    }
}

#[test]
fn kube_apiserver_admits_the_same() {
    if let Some(bench) = Bench::find() {
        let plane = ControlPlane::start(&bench, "webhooks", "api");
        check(&bench, &plane.kubectl());
    }
}

fn check(bench: &Bench, kubectl: &Kubectl) {
    let folder = tempfile::tempdir().unwrap();
    let ca_bundle = certificates(folder.path());
    let (_webhook, url) = agnhost(bench, folder.path());
    let manifests = include_str!("../../data/webhooks.yaml")
        .replace("$CA_BUNDLE", &ca_bundle)
        .replace("$URL", &url);
    kubectl.with_input("create -f -", &manifests);
    config_maps_are_changed_in_turn_and_judged(kubectl);
    pods_are_changed_and_guarded(kubectl);
    failures_follow_their_policy(kubectl);
    custom_resources_are_admitted_in_the_version_that_is_asked_for(kubectl);
}

/// Writes `tls.crt` and `tls.key` for loopback; returns their CA as a `caBundle`.
fn certificates(folder: &Path) -> String {
    let openssl = |line: &str| {
        let output = Command::new("openssl")
            .args(line.split(' '))
            .current_dir(folder)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    openssl(&format!("{new} -subj /CN=ca -keyout ca.key -out ca.crt"));
    openssl(&format!(
        "{new} -subj /CN=webhook -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    ));
    openssl("base64 -A -in ca.crt").trim().to_owned()
}

/// A running webhook, and its URL.
fn agnhost(bench: &Bench, folder: &Path) -> (Process, String) {
    let name = "webhook";
    let address = SocketAddr::from(([127, 0, 0, 1], e2e::free_ports()));
    let mut command = Command::new(bench.realkube.join("bin/agnhost"));
    command.args([name, "--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key"]);
    command
        .arg(format!("--port={}", address.port()))
        .current_dir(folder);
    let process = Process::start(name, &mut command, folder);
    wait_for(name, PATIENCE, || {
        TcpStream::connect(address).map_err(|error| error.to_string())
    });
    (process, format!("https://{address}"))
}

/// Creates an object with the label `case`, by which webhooks select.
fn create(kubectl: &Kubectl, flags: &str, case: &str, mut object: Value) -> Result<Value, String> {
    object["metadata"] = json!({"namespace": "hooked", "name": case, "labels": {"case": case}});
    let made = kubectl.try_with_input(&format!("create -o json {flags} -f -"), &object.to_string())?;
    Ok(serde_json::from_str(&made).unwrap())
}

/// Tries a create until it is refused in some words: kube-apiserver takes a moment to follow its configuration.
fn refused(kubectl: &Kubectl, case: &str, object: &Value, words: &str) {
    wait_for(words, PATIENCE, || {
        match create(
            kubectl,
            "--dry-run=server --warnings-as-errors",
            case,
            object.clone(),
        ) {
            Err(complaint) if complaint.contains(words) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

fn config_map(key: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {key: value}})
}

fn config_maps_are_changed_in_turn_and_judged(kubectl: &Kubectl) {
    let denied = "admission webhook \"maps.example.com\" denied the request: the configmap";
    refused(
        kubectl,
        "bad",
        &config_map("webhook-e2e-test", "webhook-disallow"),
        denied,
    );
    kubectl.run("create configmap elsewhere --from-literal=webhook-e2e-test=webhook-disallow");
    create(
        kubectl,
        "",
        "kept",
        config_map("webhook-e2e-test", "webhook-nondeletable"),
    )
    .unwrap();
    for line in [
        r#"patch configmap kept -p '{"data": {"webhook-e2e-test": "webhook-disallow"}}'"#,
        "delete configmap kept",
        "delete --raw /api/v1/namespaces/hooked/configmaps?labelSelector=case",
    ] {
        contains(
            &kubectl.try_run(&format!("-n hooked {line}")).unwrap_err(),
            &[denied],
        );
    }
    // Each call of the first webhook takes one stage; it is called again only if the second changes something.
    for (case, second_stage) in [("once", Value::Null), ("labelled", json!("yes"))] {
        let made = create(kubectl, "", case, config_map("mutation-start", "yes")).unwrap();
        assert_eq!(made["data"]["mutation-stage-1"], "yes");
        assert_eq!(made["data"]["mutation-stage-2"], second_stage);
    }
}

fn pods_are_changed_and_guarded(kubectl: &Kubectl) {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {
        "serviceAccountName": "robot", "containers": [{"name": "container1", "image": "nginx"}],
    }});
    let made = create(kubectl, "", "webhook-to-be-mutated", pod.clone()).unwrap();
    let added = made["spec"]["initContainers"][0].to_string();
    contains(
        &added,
        &[
            "webhook-added-init-container",
            "/dev/termination-log",
            "kube-api-access-",
        ],
    );
    create(kubectl, "", "to-be-attached-pod", pod).unwrap();
    let attach =
        "get --raw /api/v1/namespaces/hooked/pods/to-be-attached-pod/attach?stdin=true&container=container1";
    contains(
        &kubectl.try_run(attach).unwrap_err(),
        &["attaching to pod 'to-be-attached-pod' is not allowed"],
    );
}

fn failures_follow_their_policy(kubectl: &Kubectl) {
    let map = config_map("a", "b");
    refused(
        kubectl,
        "slow",
        &map,
        "Internal error occurred: failed calling webhook \"slow.example.com\"",
    );
    refused(kubectl, "untrusted", &map, "certificate");
    create(kubectl, "", "ignored", map).unwrap();
}

fn custom_resources_are_admitted_in_the_version_that_is_asked_for(kubectl: &Kubectl) {
    let tab = |port: u16| json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab", "port": port});
    let denied = "ValidatingAdmissionPolicy 'ports' with binding 'deny' denied request: port 22, sent as v1, is below 80";
    refused(kubectl, "low", &tab(22), denied);
    let warned =
        "Warning: Validation failed for ValidatingAdmissionPolicy 'ports' with binding 'warn': port 443";
    refused(kubectl, "middle", &tab(443), warned);
    let made = create(kubectl, "--warnings-as-errors", "labelled", tab(8080)).unwrap();
    assert_eq!(made["apiVersion"], "stable.example.com/v1");
    assert_eq!(made["metadata"]["labels"]["added-label"], "yes");
}
