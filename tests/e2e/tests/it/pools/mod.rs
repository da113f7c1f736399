//! `tombolo pools` on one real control plane with kwok's nodes, installed as the docs say, and inside `tombolo up`.

mod box_life;
mod devices;
mod machine;
mod networks;
mod node_pools;
mod nodes;
mod offline_check;
mod raven_proxy;
mod real_nodes;
pub(crate) mod regions;
mod shop;
mod traffic;
mod upgrades;
mod workloads;

use std::process::Command;
use std::time::Duration;

use e2e::{Bench, ControlPlane, Kubectl, Process, Up, contains, free_ports, tombolo, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(120);

/// A cluster whose pools are managed by a process with the shipped RBAC rules.
struct Site {
    bench: Bench,
    kubectl: Kubectl,
    plane: ControlPlane,
    folder: tempfile::TempDir,
}

/// One replica of `tombolo pools`.
struct Replica {
    process: Process,
    /// Of the webhooks; health checks and metrics have the next two.
    port: u16,
}

impl Site {
    fn install(bench: Bench, plane: ControlPlane) -> Self {
        let kubectl = plane.kubectl();
        let manifests = tombolo(&bench, &["install", "--components=edge"])
            .output()
            .unwrap();
        kubectl.with_input(
            "apply --server-side -f -",
            &String::from_utf8(manifests.stdout).unwrap(),
        );
        kubectl.wait_until_served(&["nodepools.apps.openyurt.io", "nodebuckets.apps.openyurt.io"]);
        let folder = tempfile::tempdir().unwrap();
        Self {
            bench,
            kubectl,
            plane,
            folder,
        }
    }

    /// Starts a replica, and waits until the API server calls its webhooks.
    fn start(&self, name: &str, flags: &[&str]) -> Replica {
        let (port, folder) = (free_ports(), self.folder.path());
        let account = self
            .plane
            .service_account_kubeconfig("kube-system", "tombolo-pools", folder);
        let mut command = tombolo(
            &self.bench,
            &[
                "pools",
                "--bind-address=127.0.0.1",
                "--webhook-host=127.0.0.1",
                "-v=2",
            ],
        );
        command
            .args([
                "--leader-elect-lease-duration=150s",
                "--leader-elect-renew-deadline=120s",
            ])
            .arg(format!("--image={}", e2e::IMAGE))
            .arg(format!("--webhook-port={port}"))
            .arg(format!("--health-probe-addr=127.0.0.1:{}", port + 1))
            .arg(format!("--metrics-addr=127.0.0.1:{}", port + 2))
            .args(flags)
            .arg("--kubeconfig")
            .arg(account);
        let replica = Replica {
            process: Process::start(name, &mut command, folder),
            port,
        };
        wait_for("readiness", LIMIT, || http_get(port + 1, "/readyz"));
        wait_for("the webhooks", LIMIT, || {
            let create = |spec| {
                self.kubectl.try_with_input(
                    "create --dry-run=server -o json -f -",
                    &pool("v1beta1", "probe", spec).to_string(),
                )
            };
            let (defaulted, refused) = (create(json!({}))?, create(json!({"type": "Fog"})));
            (defaulted.contains("\"Edge\"") && refused.is_err_and(|why| why.contains("spec.type")))
                .then_some(())
                .ok_or(defaulted)
        });
        replica
    }

    fn apply(&self, object: &Value) {
        self.kubectl.with_input("apply -f -", &object.to_string());
    }

    /// An edge node that kwok keeps ready, with the InternalIP `address`.
    fn add_node(&self, name: &str, pool: &str, address: &str) {
        let mut node = node(name, json!({"apps.openyurt.io/nodepool": pool}), address);
        node["metadata"]["annotations"] = json!({"kwok.x-k8s.io/node": "fake"});
        self.apply(&node);
    }

    /// Waits until `kubectl get WHAT` is as expected.
    fn await_object(&self, what: &str, expected: impl Fn(&Value) -> bool) -> Value {
        await_object(&self.kubectl, what, expected)
    }

    /// Waits for a warning about an object, and returns its message.
    fn await_warning(&self, name: &str, reason: &str) -> String {
        let what =
            format!("events -A --field-selector=type=Warning,involvedObject.name={name},reason={reason}");
        self.await_object(&what, |it| it["items"][0].is_object())["items"][0]["message"].to_string()
    }
}

fn await_object(kubectl: &Kubectl, what: &str, expected: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, LIMIT, || {
        let object = kubectl.json(what)?;
        if expected(&object) {
            Ok(object)
        } else {
            Err(object.to_string())
        }
    })
}

fn http_get(port: u16, path: &str) -> Result<String, String> {
    let url = format!("http://127.0.0.1:{port}{path}");
    let output = Command::new("curl")
        .args(["-sSf", "--noproxy", "*", "--max-time", "10", &url])
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stderr))
    }
}

fn pool(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("apps.openyurt.io/{version}"), "kind": "NodePool", "metadata": {"name": name}, "spec": spec})
}

fn node(name: &str, mut labels: Value, address: &str) -> Value {
    labels["openyurt.io/is-edge-worker"] = json!("true");
    labels["kubernetes.io/hostname"] = json!(name);
    let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110"});
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels},
        "status": {"addresses": [{"type": "InternalIP", "address": address}], "allocatable": resources, "capacity": resources},
    })
}

#[test]
fn every_controller_and_webhook_works_on_a_real_control_plane() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let plane = ControlPlane::start(&bench, "pools", "api kcm scheduler kwok");
    let site = Site::install(bench, plane);
    let mut first = site.start("first", &[]);

    node_pools::steps(&site);
    nodes::steps(&site);
    traffic::steps(&site);
    workloads::steps(&site);
    devices::steps(&site);
    site.await_object("configmaps -n kube-system", |it| {
        let names = it.to_string();
        names.contains("leader-hub-north") && !names.contains("leader-hub-old")
    });

    contains(
        &http_get(first.port + 2, "/metrics").unwrap(),
        &["workqueue_adds_total{name=\"nodepool-controller\"}"],
    );
    let log = first.process.output();
    assert!(
        !log.contains("is forbidden: User"),
        "an RBAC rule is missing:\n{log}"
    );
    node_pools::failover(&site, &mut first);
}

#[test]
fn up_defaults_validates_and_converts_pools_also_after_a_restart() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let mut up = Up::start(&bench, &[]);
    node_pools::admission(&up.kubectl());
    workloads::example(&up.kubectl());
    up.restart();
    node_pools::versions(&up.kubectl());
    contains(
        &up.kubectl().run("get --raw /metrics"),
        &["name=\"nodepool-controller\"", "name=\"member-import\""],
    );
}
