//! `examples/search/prometheus` and `find -o prometheus` with the real Prometheus, which scrapes `tombolo search`
//! through a kube-apiserver. That server is also the searched cluster. It has no controllers, so the test sets statuses.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use e2e::{Bench, ControlPlane, Kubectl, Process, free_ports, tombolo, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_mins(2);
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/search/prometheus");
/// Would end its label, add a sample and expand as a template, if it were not kept as text. Search stores NUL
/// as U+FFFD.
const NOTE: &str = "\\\"} 1\nup 0\r\n# é\0\t{{ .X }}\\";

struct Prometheus {
    process: Process,
    address: String,
}

impl Prometheus {
    /// Starts it on the example and on `job`, without the example's delays.
    fn start(bench: &Bench, folder: &Path, hub: &str, job: &str) -> Self {
        let read = |name| fs::read_to_string(Path::new(EXAMPLE).join(name)).unwrap();
        let config = read("prometheus.yaml")
            .replace("127.0.0.1:8443", hub)
            .replace(": 30s", ": 1s")
            .replace(": 25s", ": 1s")
            .replace(": 15s", ": 250ms");
        fs::write(folder.join("prometheus.yaml"), config + job).unwrap();
        let alerts = read("alerts.yaml").replace("[5m]", "[2s]");
        let alerts = Vec::from_iter(alerts.lines().filter(|line| !line.contains(" for: ")));
        fs::write(folder.join("alerts.yaml"), alerts.join("\n")).unwrap();
        let address = format!("127.0.0.1:{}", free_ports());
        let mut command = Command::new(bench.realkube.join("bin/prometheus"));
        command
            .args(["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb"])
            .args(["--web.listen-address", &address]);
        let process = Process::start("prometheus", command.current_dir(folder), folder);
        Self { process, address }
    }

    fn get(&self, path: &str) -> Result<Value, String> {
        let url = format!("http://{}/api/v1/{path}", self.address);
        let output = Command::new("curl")
            .args(["-sSg", "--noproxy", "*", &url])
            .output();
        let mut response: Value =
            serde_json::from_slice(&output.unwrap().stdout).map_err(|_| self.process.output())?;
        Ok(response["data"].take())
    }

    /// Waits until an expression's series have exactly these distinct values of the labels, joined by spaces.
    fn expect(&self, expression: &str, labels: &[&str], expected: &[&str]) {
        wait_for(expression, LIMIT, || {
            let data = self.get(&format!("query?query={expression}"))?;
            let row = |series: &Value| {
                let values = labels.iter().filter_map(|label| series["metric"][label].as_str());
                Vec::from_iter(values).join(" ")
            };
            let mut rows = Vec::from_iter(data["result"].as_array().ok_or("no result")?.iter().map(row));
            rows.sort();
            rows.dedup();
            (rows == expected).then_some(()).ok_or(format!("{rows:#?}"))
        });
    }

    fn expect_alerts(&self, expected: &[&str]) {
        let labels = ["alertname", "cluster", "namespace", "name"];
        self.expect("ALERTS{alertstate='firing'}", &labels, expected);
    }
}

/// An object for each alert, with its status when it is broken and when it is healthy.
fn objects() -> Vec<(Value, [Value; 2])> {
    let condition = |kind, status| json!({"type": kind, "status": status});
    let containers = json!([{"name": "c", "image": "web"}]);
    let pod = |name, reason: &str| {
        let status = |state, ready| {
            let container = json!({"name": "c", "image": "web", "state": state});
            json!({"phase": "Running", "containerStatuses": [container], "conditions": [condition("Ready", ready)]})
        };
        let object = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "annotations": {"note": NOTE}},
            "spec": {"containers": containers},
        });
        let broken = status(json!({"waiting": {"reason": reason}}), "False");
        (object, [broken, status(json!({"running": {}}), "True")])
    };
    let workload = |kind, name, broken, healthy| {
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        let object = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        (object, [broken, healthy])
    };
    let node = |name, ready, pressure| {
        let status = |ready, pressure| json!({"conditions": [condition("Ready", ready), condition("DiskPressure", pressure)]});
        let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
        (object, [status(ready, pressure), status("True", "False")])
    };
    let progressing = |status| json!({"conditions": [condition("Progressing", status)]});
    let unavailable = |count| json!({"unavailableReplicas": count});
    let ready = |count| json!({"replicas": 1, "readyReplicas": count});
    let missing = |count| json!({"numberUnavailable": count});
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "backup"},
        "spec": {"template": {"spec": {"containers": containers, "restartPolicy": "Never"}}},
    });
    let failed = json!({
        "startTime": "2026-01-01T00:00:00Z",
        "conditions": [condition("FailureTarget", "True"), condition("Failed", "True")],
    });
    vec![
        pod("crash", "CrashLoopBackOff"),
        pod("pull", "ImagePullBackOff"),
        workload("Deployment", "down", unavailable(1), unavailable(0)),
        workload("Deployment", "stalled", progressing("False"), progressing("True")),
        workload("StatefulSet", "db", ready(0), ready(1)),
        workload("DaemonSet", "logs", missing(1), missing(0)),
        (job, [failed, json!({})]),
        node("lost", "Unknown", "False"),
        node("full", "True", "True"),
    ]
}

fn list(items: impl Iterator<Item = Value>) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items)}).to_string()
}

/// Gives each of the [`objects`] the status at this index.
fn set_statuses(kubectl: &Kubectl, index: usize) {
    let items = objects().into_iter().map(|(mut object, statuses)| {
        object["status"] = statuses[index].clone();
        object
    });
    let line = "apply --server-side --force-conflicts --subresource status --validate=false -f -";
    kubectl.with_input(line, &list(items));
}

fn import(kubectl: &Kubectl, name: &str, mut spec: Value) {
    spec["syncResources"] = json!([
        {"group": "", "resources": ["pods", "nodes"]}, {"group": "batch", "resources": ["jobs"]},
        {"group": "apps", "resources": ["deployments", "statefulsets", "daemonsets"]},
    ]);
    let cluster = json!({"apiVersion": "cluster.clusterpedia.io/v1alpha2", "kind": "PediaCluster", "metadata": {"name": name}, "spec": spec});
    kubectl.with_input("create --validate=false -f -", &cluster.to_string());
}

fn check(bench: &Bench, what: &str, file: &Path) {
    let mut promtool = Command::new(bench.realkube.join("bin/promtool"));
    let output = promtool.args(["check", what]).arg(file).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Returns the job that `find` prints for a count of pods, after promtool has accepted it.
fn printed_job(bench: &Bench, host: &ControlPlane, folder: &Path) -> String {
    let printed = wait_for("the scrape configuration", LIMIT, || {
        let line = [
            "find",
            "kind:pod",
            "--count-by=metadata.annotations.note",
            "-oprometheus",
        ];
        let mut command = tombolo(bench, &line);
        let output = command
            .arg("--kubeconfig")
            .arg(host.kubeconfig())
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        output
            .status
            .success()
            .then_some(printed)
            .ok_or(format!("{output:?}"))
    });
    fs::write(folder.join("printed.yaml"), &printed).unwrap();
    check(bench, "config", &folder.join("printed.yaml"));
    printed.split_once("scrape_configs:\n").unwrap().1.to_owned()
}

#[test]
fn every_alert_fires_and_clears() {
    let Some(bench) = Bench::find() else {
        return;
    };
    check(&bench, "rules", &Path::new(EXAMPLE).join("alerts.yaml"));
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let host = ControlPlane::start(&bench, "search-alerts", "api");
    let kubectl = host.kubectl();
    let port = free_ports().to_string();
    crate::search::install(&bench, &kubectl, &port);
    let account = host.service_account_kubeconfig("clusterpedia-system", "tombolo-search", folder);
    let mut command = tombolo(
        &bench,
        &["search", "--bind-address=127.0.0.1", "--secure-port", &port],
    );
    command.args(["--leader-elect=false", "--authorize-objects", "--kubeconfig"]);
    let _search = Process::start(
        "search",
        command.arg(account).arg("--data-dir").arg(folder),
        folder,
    );
    let credential = json!({"kubeconfig": STANDARD.encode(kubectl.run("config view --raw --flatten"))});
    import(&kubectl, "east", credential.clone());

    let grant = || kubectl.run(&format!("apply --validate=false -f {EXAMPLE}/rbac.yaml"));
    grant();
    fs::write(folder.join("token"), kubectl.run("create token search-metrics")).unwrap();
    fs::copy(host.ca(), folder.join("ca.crt")).unwrap();
    let job = printed_job(&bench, &host, folder);
    let prometheus = Prometheus::start(&bench, folder, &host.url().replace("https://", ""), &job);

    kubectl.run("create serviceaccount default");
    let items = objects().into_iter().map(|(object, _)| object);
    kubectl.with_input("create --validate=false -f -", &list(items));
    set_statuses(&kubectl, 0);
    prometheus.expect_alerts(&[
        "DaemonSetPodsUnavailable east default logs",
        "DeploymentReplicasUnavailable east default down",
        "DeploymentRolloutStalled east default stalled",
        "JobFailed east default backup",
        "NodeNotReady east lost",
        "NodeUnderPressure east full",
        "PodCrashLooping east default crash",
        "PodImagePullFailing east default pull",
        "PodNotReady east default crash",
        "PodNotReady east default pull",
        "StatefulSetReplicasNotReady east default db",
    ]);
    let note = "metadata_annotations_note";
    prometheus.expect(
        &format!("tombolo_query_objects{{{note}!=''}}==2"),
        &[note],
        &[&NOTE.replace('\0', "\u{fffd}")],
    );

    // A Job's failure is final.
    kubectl.run("delete job backup");
    let job = objects().into_iter().map(|(object, _)| object);
    kubectl.with_input(
        "create --validate=false -f -",
        &list(job.filter(|it| it["kind"] == "Job")),
    );
    set_statuses(&kubectl, 1);
    prometheus.expect_alerts(&[]);
    prometheus.expect("count(tombolo_query_matches==0)==10", &[], &[""]);

    let unreachable =
        json!({"apiserver": format!("https://127.0.0.1:{}", free_ports()), "tokenData": "eA=="});
    import(&kubectl, "west", unreachable);
    prometheus.expect_alerts(&["SearchClusterOutOfSync west"]);
    kubectl.run("delete pediaclusters --all --wait=false");
    prometheus.expect_alerts(&["SearchCoversNoCluster", "SearchQuerySuspect"]);
    kubectl.run("delete clusterrolebinding search-metrics");
    import(&kubectl, "east", credential);
    prometheus.expect_alerts(&["SearchScrapeFailing"]);
    grant();
    prometheus.expect("count(tombolo_query_cluster_in_sync==1)==11", &[], &[""]);
    prometheus.expect_alerts(&[]);
}
