//! The version skew of docs/reference/operate/upgrade.md: an upgrade from the previous release, with a real member.
//!
//! `tests/e2e/skew.sh` builds the previous release and runs these tests.

use std::time::Duration;

use e2e::helm::{Charts, chart, subscription, values};
use e2e::{Bench, ControlPlane, Kubectl, Process, Up, agent_in, contains, deployment, tombolo, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(180);

/// Returns the previous release and the current one.
fn releases() -> Option<(Bench, Bench)> {
    let Some(binary) = std::env::var_os("TOMBOLO_PREVIOUS_BINARY") else {
        testkit::skip("TOMBOLO_PREVIOUS_BINARY is not set; tests/e2e/skew.sh builds the previous release");
        return None;
    };
    let new = Bench::find()?;
    let mut old = new.clone();
    old.binary = binary.into();
    Some((old, new))
}

fn until(kubectl: &Kubectl, line: &str, wanted: &str) {
    wait_for(&format!("{line} shows {wanted:?}"), LIMIT, || {
        let shown = kubectl.try_run(line)?;
        shown.contains(wanted).then_some(()).ok_or(shown)
    });
}

fn config_map(namespace: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": namespace, "name": name}})
}

struct Fleet {
    agent: Option<Process>,
    hub: Up,
    plane: ControlPlane,
    member: Kubectl,
    charts: Charts,
    mode: &'static str,
}

impl Fleet {
    fn start(release: &Bench, mode: &'static str) -> Self {
        let charts = Charts::start(release, "helm4");
        charts.publish("web", "1.0.0", None);
        let plane = ControlPlane::start(
            release,
            &format!("skew-{}", mode.to_lowercase()),
            "api kcm scheduler kwok",
        );
        plane.add_nodes(1);
        let mut hub = Up::start(release, &[&charts.flag()]);
        hub.stay_here(&[&charts.flag()]);
        let member = plane.kubectl();
        let mut fleet = Self {
            agent: None,
            hub,
            plane,
            member,
            charts,
            mode,
        };
        fleet.run_agent(release);
        fleet.apply(
            "base",
            &[json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "suite"}})],
        );
        until(&fleet.member, "get namespace suite", "Active");
        fleet
    }

    /// Applies the `join` of a release, and replaces the agent with that release's.
    fn run_agent(&mut self, release: &Bench) {
        if let Some(mut agent) = self.agent.take() {
            agent.stop(LIMIT).unwrap();
        }
        let admin = self.hub.kubectl();
        let url = admin.run("config view -o jsonpath={.clusters[0].cluster.server}");
        let mut join = tombolo(
            release,
            &["join", "--name=real", "--parent-url", &url, "--data-dir"],
        );
        let join = join.arg(self.hub.data()).output().unwrap();
        assert!(join.status.success(), "{join:?}");
        self.member
            .with_input("apply -f -", &String::from_utf8_lossy(&join.stdout));
        let flags = [
            &self.charts.flag(),
            &format!("--cluster-sync-mode={}", self.mode),
            "--feature-gates=AppPusher=true",
            "--cluster-status-update-frequency=20s",
        ];
        self.agent = Some(agent_in(
            release,
            &self.plane.kubeconfig(),
            self.hub.folder.path(),
            &flags,
        ));
        until(
            &admin,
            "wait mcls -A --all --for=condition=Ready --timeout=5s",
            "real",
        );
    }

    fn apply(&self, name: &str, objects: &[Value]) {
        let file = self.hub.folder.path().join("objects.yaml");
        let documents: Vec<_> = objects.iter().map(Value::to_string).collect();
        std::fs::write(&file, format!("---\n{}", documents.join("\n---\n"))).unwrap();
        let line = [
            "apply",
            "-f",
            file.to_str().unwrap(),
            "--to-all",
            "--subscription",
            name,
        ];
        self.hub.ours(&line);
    }

    /// Delivers a version of a Deployment, a Secret and a chart, and reads it back through the tunnel. No version
    /// changes a pod template.
    fn deliver(&self, name: &str, version: &str) {
        let (admin, release) = (self.hub.kubectl(), format!("{name}-chart"));
        let mut workload = deployment(name, 1, 1);
        workload["metadata"]["labels"]["version"] = json!(version);
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "suite", "name": name},
            "stringData": {"version": version}});
        self.apply(name, &[workload, secret]);
        let documents = [
            chart(&release, &self.charts.url, &json!({"targetNamespace": "suite"})),
            values("", &release, &json!({"greeting": version})),
            subscription(&release, &[&release]),
        ];
        admin.with_input("apply -f -", &documents.concat());
        let tunnel = self.hub.member("real");
        for (object, field) in [
            (format!("deployment/{name}"), ".metadata.labels.version"),
            (format!("secret/{name}"), ".data.version|base64decode"),
            (format!("configmap/{release}"), ".data.greeting"),
        ] {
            until(
                &tunnel,
                &format!("-n suite get {object} -o go-template={{{{{field}}}}}"),
                version,
            );
        }
        admin.run(&format!(
            "wait subscription {name} {release} --for=condition=Available --timeout=3m"
        ));
    }

    fn delete(&self, name: &str) {
        self.hub
            .kubectl()
            .run(&format!("delete subscription {name} {name}-chart --timeout=3m"));
        wait_for("the objects are deleted", LIMIT, || {
            let left = self
                .member
                .try_run("-n suite get deployments,pods,secrets,configmaps -o name")?;
            (!left.contains(name)).then_some(()).ok_or(left)
        });
    }

    /// Delivers an application with Jobs and a claim.
    fn deliver_jobs(&self) {
        let job = |when: &str| {
            json!({"apiVersion": "batch/v1", "kind": "Job",
                "metadata": {"namespace": "suite", "name": when, "annotations": {"apps.tombolo.io/run": when}},
                "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "task:1"}]}}}})
        };
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "suite", "name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        self.apply(
            "jobs",
            &[job("before"), job("after"), claim, deployment("jobs", 1, 1)],
        );
        self.hub
            .kubectl()
            .run("wait subscription jobs --for=condition=Available --timeout=3m");
    }

    /// Delivers a version of ConfigMaps that are worth storing as Payloads, with an index.
    fn deliver_large(&self, version: &str) {
        let settings = (0..14).map(|index| {
            let mut object = config_map("suite", &format!("large-{index}"));
            object["data"] = json!({"version": version, "file": "setting: value\n".repeat(200)});
            object
        });
        self.apply("large", &Vec::from_iter(settings));
        until(
            &self.member,
            "-n suite get configmap large-0 -o jsonpath={.data.version}",
            version,
        );
        self.hub
            .kubectl()
            .run("wait subscription --all --for=condition=Available --timeout=3m");
    }

    /// Changes two applications, and delivers and deletes another.
    fn exercise(&self, version: &str) {
        self.deliver("shop", version);
        self.deliver_large(version);
        self.deliver("temporary", version);
        self.delete("temporary");
    }

    /// Returns the UIDs of the cluster and of the objects in it, except Helm's revisions.
    fn uids(&self) -> String {
        let columns = "-o custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid";
        let objects = self.member.run(&format!(
            "-n suite get deployments,jobs,pods,pvc,secrets,configmaps -l owner!=helm {columns}"
        ));
        contains(&objects, &["Deployment", "Job", "Pod", "Secret", "shop-chart"]);
        objects + &self.hub.kubectl().run(&format!("get mcls -A {columns}"))
    }

    /// Returns how often Helm has installed or upgraded a release.
    fn helm_changes(&self) -> usize {
        let is_change = |it: &&String| it.contains("install") || it.contains("upgrade");
        self.charts.runs().iter().filter(is_change).count()
    }
}

/// Follows docs/operate/upgrade.md: the hub, then the agent, and back.
fn upgrade_and_go_back(mode: &'static str) {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start(&old, mode);
    fleet.deliver("shop", "first");
    fleet.deliver_jobs();
    fleet.deliver_large("first");
    let (uids, helm_changes) = (fleet.uids(), fleet.helm_changes());
    let backup = fleet.hub.folder.path().join("hub.backup").display().to_string();
    fleet.hub.ours(&["backup", &backup]);

    fleet.hub.bench = new.clone();
    fleet.hub.restart();
    fleet.deliver_large("probe");
    assert_eq!(fleet.helm_changes(), helm_changes);
    fleet.exercise("new-hub");
    assert_eq!(fleet.uids(), uids);

    let helm_changes = fleet.helm_changes();
    fleet.run_agent(&new);
    fleet.deliver_large("probe");
    assert_eq!(fleet.helm_changes(), helm_changes);
    fleet.exercise("new-agent");
    assert_eq!(fleet.uids(), uids);

    fleet.run_agent(&old);
    fleet.hub.bench = old;
    fleet.hub.kill_and(|hub| {
        std::fs::remove_dir_all(hub.data()).unwrap();
        hub.ours(&["restore", &backup]);
    });
    until(
        &fleet.member,
        "-n suite get deployment shop --show-labels",
        "version=first",
    );
    fleet.deliver("shop", "back");
    assert_eq!(fleet.uids(), uids);
}

#[test]
fn a_fleet_in_pull_mode_is_upgraded_and_goes_back() {
    upgrade_and_go_back("Pull");
}

#[test]
fn a_fleet_in_push_mode_is_upgraded_and_goes_back() {
    upgrade_and_go_back("Push");
}

#[test]
fn an_upgrade_moves_no_replica() {
    let Some((old, new)) = releases() else { return };
    let mut hub = Up::start(&old, &["--members", "2"]);
    hub.stay_here(&["--members", "2"]);
    hub.suite().store(1);
    hub.suite().subscribe();
    hub.suite().divide_by_room();
    hub.bench = new;
    hub.restart();
    hub.suite().divide_by_room();
}
