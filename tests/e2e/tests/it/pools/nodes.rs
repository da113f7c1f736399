//! Certificates, conversion and autonomy, with kube-controller-manager's signer, Jobs and endpoints.

use std::process::Command;

use e2e::{contains, tombolo};
use serde_json::{Value, json};

use super::{Site, node, pool};

pub(super) fn steps(site: &Site) {
    let annotations = json!({"node.openyurt.io/autonomy-duration": "2h"});
    site.apply(&pool("v1beta2", "far", json!({"annotations": annotations})));
    conversion(site);
    certificates(site);
    autonomy(site);
    mistakes(site);
}

/// Events are the only sign of these.
fn mistakes(site: &Site) {
    let mut stray = node("stray", json!({}), "10.2.0.9");
    stray["metadata"] = json!({"name": "stray", "annotations": {"kwok.x-k8s.io/node": "fake"}});
    site.apply(&stray);
    for (verb, change, reason, why) in [
        (
            "label",
            "apps.openyurt.io/nodepool=fra",
            "NodePoolNotFound",
            "fra",
        ),
        (
            "annotate",
            "node.openyurt.io/autonomy-duration=48h",
            "NotAnEdgeNode",
            "is-edge-worker",
        ),
    ] {
        site.kubectl
            .run(&format!("{verb} node stray --overwrite {change}"));
        contains(&site.await_warning("stray", reason), &[why]);
    }
    site.kubectl.run("delete node stray");
    let annotations = json!({"node.openyurt.io/autonomy-duration": "1w"});
    site.apply(&pool("v1beta2", "far", json!({"annotations": annotations})));
    contains(&site.await_warning("far-1", "InvalidAutonomyDuration"), &["1w"]);
}

pub(super) fn condition<'a>(object: &'a Value, r#type: &str) -> &'a Value {
    let mut all = object["status"]["conditions"].as_array().into_iter().flatten();
    all.find(|it| it["type"] == r#type).unwrap_or(&Value::Null)
}

/// kwok completes the Pods of the Jobs without running them. Leaves the edge node `far-1`.
fn conversion(site: &Site) {
    let mut plain = node("far-1", json!({}), "10.2.0.1");
    plain["metadata"] = json!({"name": "far-1", "annotations": {"kwok.x-k8s.io/node": "fake"}});
    site.apply(&plain);
    for (change, reason, edge) in [
        ("=far", "Converted", Some("true")),
        ("-", "Reverted", None),
        ("=far", "Converted", Some("true")),
    ] {
        site.kubectl
            .run(&format!("label node far-1 apps.openyurt.io/nodepool{change}"));
        let node = site.await_object("node far-1", |it| {
            condition(it, "YurtNodeConversionFailed")["reason"] == reason
        });
        assert_eq!(
            node["metadata"]["labels"]["openyurt.io/is-edge-worker"].as_str(),
            edge
        );
        assert_eq!(node["spec"]["unschedulable"], Value::Null);

        // The program takes the Job's command line. With a missing directory in place of the host's, it gets no further.
        let job = site
            .kubectl
            .json("job node-servant-conversion-far-1 -n kube-system")
            .unwrap();
        let args = job["spec"]["template"]["spec"]["containers"][0]["args"]
            .as_array()
            .unwrap();
        let args = args
            .iter()
            .map(|arg| arg.as_str().unwrap())
            .filter(|arg| !arg.starts_with("--chroot="));
        let missing = format!("--chroot={}", site.folder.path().join("missing").display());
        let output = tombolo(&site.bench, &args.chain([&*missing]).collect::<Vec<_>>())
            .output()
            .unwrap();
        contains(
            &String::from_utf8_lossy(&output.stderr),
            &["cannot change the root directory to"],
        );
    }
}

fn certificates(site: &Site) {
    let request = |name: &str, requester: &str, organizations: &str, names: Option<&str>| {
        let script = r#"openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key "$@" | base64 | tr -d '\n'"#;
        let mut openssl = Command::new("sh");
        openssl
            .current_dir(site.folder.path())
            .args(["-c", script, "sh", "-subj"]);
        openssl.arg(format!("{organizations}/O=system:nodes/CN=system:node:far-1"));
        let (signer, usage) = match names {
            Some(names) => {
                openssl.arg("-addext").arg(format!("subjectAltName={names}"));
                ("kubernetes.io/kubelet-serving", "server auth")
            }
            None => ("kubernetes.io/kube-apiserver-client", "client auth"),
        };
        let pem = String::from_utf8(openssl.output().unwrap().stdout).unwrap();
        let csr = json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name},
            "spec": {"request": pem, "signerName": signer, "usages": ["digital signature", usage]},
        });
        let create =
            format!("create --validate=false --as=system:node:{requester} --as-group=system:nodes -f -");
        site.kubectl.with_input(&create, &csr.to_string());
    };
    request("other-node", "far-2", "/O=openyurt:yurthub", None);
    request("other-address", "far-1", "", Some("IP:10.2.0.77"));
    request("client", "far-1", "/O=openyurt:yurthub", None);
    request(
        "serving",
        "far-1",
        "",
        Some("DNS:kubernetes.default.svc,IP:10.96.0.1,IP:169.254.2.1,IP:10.2.0.1"),
    );
    for name in ["client", "serving"] {
        site.await_object(&format!("csr {name}"), |it| {
            it["status"]["certificate"].is_string()
        });
    }
    for (name, why) in [("other-node", "far-2"), ("other-address", "10.2.0.77")] {
        contains(&site.await_warning(name, "NotAutoApproved"), &[why]);
        let csr = site.kubectl.json(&format!("csr {name}")).unwrap();
        assert_eq!(csr["status"], json!({}));
    }
}

/// Marks Pods as kube-controller-manager does when their node goes silent.
fn autonomy(site: &Site) {
    let kubectl = &site.kubectl;
    kubectl.run("create service clusterip till --tcp=80");
    for name in ["failing", "silenced"] {
        kubectl.run(&format!(
            r#"run {name} --image=nginx -l app=till --overrides '{{"spec":{{"nodeName":"far-1"}}}}'"#
        ));
        site.await_object(&format!("pod {name}"), |it| {
            it["spec"]["tolerations"][1]["tolerationSeconds"] == 7200
                && condition(it, "Ready")["status"] == "True"
        });
    }
    for (name, containers) in [("silenced", "True"), ("failing", "False")] {
        let conditions =
            json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": containers}]);
        kubectl.run(&format!(
            "patch pod {name} --subresource=status -p '{}'",
            json!({"status": {"conditions": conditions}})
        ));
    }
    // Whoever has seen the second change has seen the first.
    let name = |address: &Value| address["targetRef"]["name"].clone();
    let endpoints = site.await_object("endpoints till", |it| {
        name(&it["subsets"][0]["notReadyAddresses"][0]) == "failing"
    });
    assert_eq!(name(&endpoints["subsets"][0]["addresses"][0]), "silenced");
    site.await_object("endpointslices -l kubernetes.io/service-name=till", |it| {
        let all = it["items"][0]["endpoints"].as_array().into_iter().flatten();
        let mut states: Vec<String> = all
            .map(|it| format!("{} {}", name(it), it["conditions"]["ready"]))
            .collect();
        states.sort();
        states == [r#""failing" false"#, r#""silenced" true"#]
    });
    assert_eq!(
        condition(&kubectl.json("pod silenced").unwrap(), "Ready")["status"],
        "False"
    );
}
