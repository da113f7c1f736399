//! The version skew of docs/reference/operate/upgrade.md: a hub and an agent of different releases, with a real member.
//!
//! `tests/e2e/skew.sh` builds the previous release and runs these tests.

use std::path::PathBuf;
use std::time::Duration;

use e2e::cli::eventually;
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

/// Returns 0.4.0, which lacks payload indexes and retention, and the current release.
fn releases_since_0_4() -> Option<(Bench, Bench)> {
    let (mut old, new) = releases()?;
    let earlier = std::env::var_os("TOMBOLO_EARLIER_BINARIES").unwrap_or_default();
    let is_0_4 = |it: &PathBuf| it.to_string_lossy().contains("05a4b817");
    let Some(binary) = std::env::split_paths(&earlier).find(is_0_4) else {
        testkit::skip("TOMBOLO_EARLIER_BINARIES lacks 0.4.0; tests/e2e/skew.sh builds it");
        return None;
    };
    old.binary = binary;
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

/// How a Description stores its objects.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    Inline,
    References,
    Indexed,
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
    fn start(name: &str, hub: &Bench, agent: &Bench, mode: &'static str) -> Self {
        let charts = Charts::start(hub, "helm4");
        charts.publish("web", "1.0.0", None);
        let plane = ControlPlane::start(
            hub,
            &format!("skew-{name}-{}", mode.to_lowercase()),
            "api kcm scheduler kwok",
        );
        plane.add_nodes(1);
        let mut hub = Up::start(hub, &[&charts.flag()]);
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
        fleet.run_agent(agent);
        fleet.apply(
            "base",
            &[json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "suite"}})],
            &[],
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

    fn apply(&self, name: &str, objects: &[Value], flags: &[&str]) {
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
        self.hub.ours(&[&line, flags].concat());
    }

    /// Delivers a version of a Deployment, a Secret and a chart, and reads it back through the tunnel. No version
    /// changes a pod template.
    fn deliver(&self, name: &str, version: &str) {
        let (admin, release) = (self.hub.kubectl(), format!("{name}-chart"));
        let mut workload = deployment(name, 1, 1);
        workload["metadata"]["labels"]["version"] = json!(version);
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "suite", "name": name},
            "stringData": {"version": version}});
        self.apply(name, &[workload, secret], &[]);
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
        self.await_deletion(name);
    }

    fn await_deletion(&self, name: &str) {
        wait_for("the objects are deleted", LIMIT, || {
            let left = self
                .member
                .try_run("-n suite get deployments,pods,secrets,configmaps -o name")?;
            (!left.contains(name)).then_some(()).ok_or(left)
        });
    }

    /// Delivers, changes and deletes, and leaves the application `shop` running.
    fn exercise(&self) {
        self.deliver("shop", "first");
        self.deliver("shop", "changed");
        self.deliver("temporary", "first");
        self.delete("temporary");
    }

    /// Returns the UIDs of the cluster and of the objects in it, except Helm's revisions.
    fn uids(&self) -> String {
        let columns = "-o custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid";
        let objects = self.member.run(&format!(
            "-n suite get deployments,pods,secrets,configmaps -l owner!=helm {columns}"
        ));
        contains(&objects, &["Deployment", "Pod", "Secret", "shop-chart"]);
        objects + &self.hub.kubectl().run(&format!("get mcls -A {columns}"))
    }
}

fn old_agent(mode: &'static str) {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("agent", &new, &old, mode);
    fleet.exercise();
    let uids = fleet.uids();
    fleet.run_agent(&new);
    fleet.deliver("shop", "upgraded");
    assert_eq!(fleet.uids(), uids);
    fleet.delete("shop");
}

fn old_hub(mode: &'static str) {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("hub", &old, &new, mode);
    fleet.exercise();
    let uids = fleet.uids();
    fleet.hub.bench = new;
    fleet.hub.restart();
    fleet.deliver("shop", "upgraded");
    assert_eq!(fleet.uids(), uids);
    fleet.delete("shop");
}

#[test]
fn an_old_agent_pulls_from_a_new_hub() {
    old_agent("Pull");
}

#[test]
fn a_new_hub_pushes_through_an_old_agent() {
    old_agent("Push");
}

#[test]
fn a_new_agent_pulls_from_an_old_hub() {
    old_hub("Pull");
}

#[test]
fn an_old_hub_pushes_through_a_new_agent() {
    old_hub("Push");
}

#[test]
fn a_fleet_is_upgraded_and_goes_back_as_the_guide_says() {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("guide", &old, &old, "Pull");
    fleet.deliver("shop", "first");
    let uids = fleet.uids();
    let backup = fleet.hub.folder.path().join("hub.backup").display().to_string();
    fleet.hub.ours(&["backup", &backup]);

    fleet.hub.bench = new.clone();
    fleet.hub.restart();
    fleet.deliver("shop", "new-hub");
    fleet.run_agent(&new);
    fleet.deliver("shop", "new-agent");

    fleet.hub.bench = old.clone();
    fleet.hub.kill_and(|hub| {
        std::fs::remove_dir_all(hub.data()).unwrap();
        hub.ours(&["restore", &backup]);
    });
    until(
        &fleet.member,
        "-n suite get deployment shop --show-labels",
        "version=first",
    );
    fleet.run_agent(&old);
    fleet.deliver("shop", "back");
    assert_eq!(fleet.uids(), uids);
}

#[test]
fn an_upgrade_moves_no_replica() {
    let Some((old, new)) = releases() else { return };
    let mut hub = Up::start(&old, &["--members", "2"]);
    hub.stay_here(&["--members", "2"]);
    hub.suite().store(1);
    hub.suite().subscribe();
    hub.suite().divide_as_clusternet();
    hub.suite().divide_by_room();
    hub.bench = new;
    hub.restart();
    hub.suite().keeps_clusternets_shares();
    hub.suite().divide_by_room();
}

#[test]
fn newer_features_behave_as_documented_with_an_old_agent() {
    let Some((old, new)) = releases() else { return };
    let fleet = Fleet::start("features", &new, &old, "Pull");
    let (admin, member) = (fleet.hub.kubectl(), &fleet.member);
    let create = |kind: &str, name: &str, spec: Value| {
        let object = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        admin.with_input("create -f -", &object.to_string());
    };
    let is_absent = |what: &str| member.run(&format!("get {what} --ignore-not-found")).is_empty();

    // Dependencies and Overrides need only the hub.
    fleet.apply("later", &[config_map("suite", "later")], &["--depends-on=shop"]);
    until(
        &admin,
        "get subscription later -o jsonpath={.status}",
        "InvalidDependencies",
    );
    assert!(is_absent("-n suite configmap later"));
    fleet.deliver("shop", "first");
    create(
        "Override",
        "patch",
        json!({"subscription": "later", "target": {"kind": "ConfigMap", "name": "later"},
        "template": true, "patch": {"data": {"cluster": "{{ .cluster.name }}"}}}),
    );
    until(
        member,
        "-n suite get configmap later -o jsonpath={.data.cluster}",
        "real",
    );

    // Orphaning works, and so does Helm's policy on a template.
    fleet
        .hub
        .ours(&["delete", "--subscription=later", "--cascade=orphan"]);
    assert!(!is_absent("-n suite configmap later"));
    let mut policy = config_map("suite", "policy");
    policy["metadata"]["annotations"] = json!({"helm.sh/resource-policy": "keep"});
    fleet.apply("policy", &[policy], &[]);
    until(member, "-n suite get configmap policy", "policy");
    admin.run("delete subscription policy --timeout=3m");
    assert!(!is_absent("-n suite configmap policy"));

    // An application's copy is delivered and rolled back, while another application has the shared template.
    let version = |value: &str| {
        let mut object = config_map("suite", "both");
        object["data"] = json!({"v": value});
        [object]
    };
    fleet.apply("elsewhere", &version("shared"), &[]);
    until(
        member,
        "-n suite get configmap both -o jsonpath={.data.v}",
        "shared",
    );
    fleet.apply("own", &version("first"), &[]);
    admin.run("delete subscription elsewhere --timeout=3m");
    fleet.apply("own", &version("second"), &[]);
    until(
        member,
        "-n suite get configmap both -o jsonpath={.data.v}",
        "second",
    );
    fleet.hub.ours(&["rollout", "undo", "own"]);
    until(
        member,
        "-n suite get configmap both -o jsonpath={.data.v}",
        "first",
    );

    // Drift of a template's object is repaired.
    member.run("-n suite delete secret shop");
    until(member, "-n suite get secret shop", "shop");

    // Values from a Secret are delivered, and Teams need a cluster that was joined for them.
    admin.run("create secret generic values '--from-literal=values.yaml=greeting: private'");
    create(
        "Override",
        "values",
        json!({"subscription": "shop-chart",
        "valuesFrom": [{"secretKeyRef": {"name": "values", "key": "values.yaml"}}]}),
    );
    until(member, "-n suite get deployment,configmap -o yaml", "private");
    create(
        "Team",
        "blue",
        json!({"namespaces": ["blue"], "clusterSelector": {}}),
    );
    until(&admin, "get team blue -o jsonpath={.status}", "--teams");
    fleet.apply("blue/app", &[config_map("blue", "app")], &[]);
    until(
        &admin,
        "-n blue get subscription app -o jsonpath={.status}",
        "--teams",
    );
    assert!(is_absent("namespace blue"));

    fleet.hub.ours(&["clusters", "remove", "real", "--keep-objects"]);
    admin.run("wait mcls -A --all --for=delete --timeout=3m");
    member.run("-n suite get deployment shop shop-chart");
}

/// The application `large`, whose objects are worth storing as Payloads.
impl Fleet {
    fn apply_large(&self, version: &str) {
        let settings = (0..14).map(|index| {
            let mut object = config_map("suite", &format!("large-{index}"));
            let version = if index == 0 { version } else { "unchanged" };
            object["data"] = json!({"version": version, "file": "setting: value\n".repeat(200)});
            object
        });
        let objects: Vec<_> = settings.chain([deployment("large", 1, 1)]).collect();
        self.apply("large", &objects, &[]);
        until(
            &self.member,
            "-n suite get configmap large-0 -o jsonpath={.data.version}",
            version,
        );
        self.hub
            .kubectl()
            .run("wait subscription large --for=condition=Available --timeout=3m");
    }

    fn await_form(&self, expected: Form) {
        wait_for("the Description has the expected form", LIMIT, || {
            let size = self.hub.kubectl().try_run(
                "get descriptions -A -l apps.clusternet.io/subs.name=large -o jsonpath={.items[0].spec.raw}",
            )?.len();
            let form = match size {
                ..2_000 => Form::Indexed,
                2_000..18_000 => Form::References,
                _ => Form::Inline,
            };
            (form == expected).then_some(()).ok_or(format!("{size} bytes"))
        });
    }

    /// Returns the UID and resource version of each object that no version changes.
    fn unchanged_objects(&self) -> String {
        self.member.run(
            "-n suite get deployment/large configmap/large-1 configmap/large-2 configmap/large-3 configmap/large-4 \
             -o custom-columns=UID:.metadata.uid,VERSION:.metadata.resourceVersion",
        )
    }

    fn restart_hub_with(&mut self, flags: &[&str]) {
        let charts = self.charts.flag();
        self.hub.stay_here(&[&[charts.as_str()], flags].concat());
        self.hub.restart();
    }
}

#[test]
fn converting_to_payloads_and_back_applies_nothing_again() {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("convert", &old, &new, "Pull");
    fleet.restart_hub_with(&["--no-shared-payloads"]);
    fleet.apply_large("first");
    fleet.await_form(Form::Inline);
    let before = fleet.unchanged_objects();

    fleet.hub.bench = new;
    fleet.restart_hub_with(&[]);
    until(
        &fleet.hub.kubectl(),
        "get mcls -A -o jsonpath={.items[0].status.features}",
        "payload-indexes",
    );
    fleet.apply_large("second");
    fleet.await_form(Form::Indexed);
    assert_eq!(fleet.unchanged_objects(), before);

    fleet.restart_hub_with(&["--no-shared-payloads"]);
    fleet.await_form(Form::Inline);
    fleet.apply_large("third");
    assert_eq!(fleet.unchanged_objects(), before);
}

#[test]
fn an_old_agent_keeps_every_object_of_a_description_with_payloads() {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("payloads", &new, &new, "Pull");
    fleet.restart_hub_with(&["--no-payload-indexes"]);
    fleet.apply_large("first");
    fleet.await_form(Form::References);
    let before = fleet.unchanged_objects();

    fleet.restart_hub_with(&["--without=controllers,scheduler"]);
    fleet.run_agent(&old);
    // The repair shows that the old agent has processed the Description.
    fleet.member.run("-n suite delete configmap large-5");
    until(&fleet.member, "-n suite get configmap large-5", "large-5");
    fleet.await_form(Form::References);
    assert_eq!(fleet.unchanged_objects(), before);

    fleet.restart_hub_with(&[]);
    fleet.apply_large("second");
    assert_eq!(fleet.unchanged_objects(), before);
}

#[test]
fn an_old_agent_holds_an_indexed_description_until_it_is_converted() {
    let Some((old, new)) = releases_since_0_4() else {
        return;
    };
    let mut fleet = Fleet::start("index", &new, &new, "Pull");
    fleet.apply_large("first");
    fleet.await_form(Form::Indexed);
    let before = fleet.unchanged_objects();

    fleet.restart_hub_with(&["--without=controllers,scheduler"]);
    fleet.run_agent(&old);
    let status = "get descriptions -A -l apps.clusternet.io/subs.name=large -o jsonpath={..status}";
    until(&fleet.hub.kubectl(), status, "PayloadUnavailable");
    // This start finds the status that the old agent has written itself.
    fleet.run_agent(&old);
    assert_eq!(fleet.unchanged_objects(), before);

    fleet.restart_hub_with(&[]);
    fleet.await_form(Form::References);
    fleet.apply_large("second");
    assert_eq!(fleet.unchanged_objects(), before);
}

#[test]
fn a_downgrade_from_indexed_descriptions_applies_nothing_again() {
    downgrade_from_indexes("Pull");
    downgrade_from_indexes("Push");
}

fn downgrade_from_indexes(mode: &'static str) {
    let Some((old, new)) = releases_since_0_4() else {
        return;
    };
    let mut fleet = Fleet::start("unindex", &old, &old, mode);
    fleet.apply_large("first");
    let before = fleet.unchanged_objects();
    fleet.hub.bench = new.clone();
    fleet.hub.restart();
    fleet.run_agent(&new);
    until(
        &fleet.hub.kubectl(),
        "get mcls -A -o jsonpath={..features}",
        "payload-indexes",
    );
    fleet.apply_large("second");
    fleet.await_form(Form::Indexed);

    fleet.restart_hub_with(&["--no-payload-indexes"]);
    fleet.await_form(Form::References);
    fleet.run_agent(&old);
    fleet.hub.bench = old;
    fleet.restart_hub_with(&[]);
    fleet.apply_large("third");
    assert_eq!(fleet.unchanged_objects(), before);
}

#[test]
fn an_old_agent_deletes_nothing_that_a_pause_holds() {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("pause", &new, &new, "Pull");
    fleet.deliver("shop", "first");
    let (admin, before) = (fleet.hub.kubectl(), fleet.uids());
    fleet.hub.ours(&["clusters", "pause", "real", "--timeout=2m"]);
    admin.run("delete subscription shop shop-chart --wait=false");

    fleet.run_agent(&old);
    // A new request returns once the old agent has reconciled and confirmed it.
    fleet.hub.ours(&["clusters", "pause", "real", "--timeout=2m"]);
    assert_eq!(fleet.uids(), before);

    fleet
        .hub
        .ours(&["clusters", "resume", "real", "--yes", "--timeout=1s"]);
    fleet.await_deletion("shop");
}

fn claim(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "suite", "name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

#[test]
fn an_old_agent_keeps_data_through_a_rollback_and_for_a_retention_period() {
    let Some((old, new)) = releases_since_0_4() else {
        return;
    };
    let mut fleet = Fleet::start("data", &new, &old, "Pull");
    let admin = fleet.hub.kubectl();
    let rollout = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout", "metadata": {"name": "waves"},
        "spec": {"subscription": "waves", "waves": [{"name": "all", "count": "100%"}]}});
    let stable = [rollout, config_map("suite", "stable")];
    for objects in [
        stable.to_vec(),
        [&stable[..], &[claim("newest"), config_map("suite", "newest")]].concat(),
    ] {
        fleet.apply("waves", &objects, &[]);
        until(
            &fleet.member,
            "-n suite get configmaps",
            objects.last().unwrap()["metadata"]["name"].as_str().unwrap(),
        );
        until(&admin, "get rollout waves", "Complete");
    }
    fleet.hub.ours(&["rollout", "undo", "waves"]);
    until(&admin, "get rollout waves", "RolledBack");
    fleet.await_deletion("newest");

    fleet.apply("kept", &[claim("marked")], &[]);
    fleet.apply("retained", &[claim("retained")], &[]);
    admin.run("annotate subscription kept retained apps.tombolo.io/retain-data=7d");
    for name in ["marked", "retained"] {
        until(
            &fleet.member,
            &format!("-n suite get pvc {name} -o yaml"),
            "apps.tombolo.io/keep",
        );
    }
    let claims = "-n suite get pvc newest marked retained -o jsonpath={..uid}{..deletionTimestamp}";
    let before = fleet.member.run(claims);
    admin.run("delete subscription kept --timeout=3m");

    fleet.run_agent(&new);
    until(
        &fleet.member,
        "-n suite get pvc retained -o yaml",
        "retain-data: 7d",
    );
    admin.run("delete subscription retained --timeout=3m");
    until(
        &admin,
        "get mcls -A -o jsonpath={..retainedData[*].name}",
        "retained newest",
    );
    assert_eq!(fleet.member.run(claims), before);
}

#[test]
fn an_upgrade_deletes_and_reruns_nothing() {
    let Some((old, new)) = releases() else { return };
    let mut fleet = Fleet::start("reruns", &old, &old, "Pull");
    let admin = fleet.hub.kubectl();
    let job = |when: &str| {
        json!({"apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"namespace": "suite", "name": when, "annotations": {"apps.tombolo.io/run": when}},
            "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "task:1"}]}}}})
    };
    fleet.deliver("shop", "first");
    fleet.apply(
        "jobs",
        &[
            job("before"),
            job("after"),
            claim("data"),
            deployment("jobs", 1, 1),
        ],
        &[],
    );
    admin.run("wait subscription jobs --for=condition=Available --timeout=3m");
    let state =
        "-n suite get jobs,pvc,deployments,pods,secrets -o jsonpath={..metadata.uid}{..metadata.generation}";
    let (before, runs) = (fleet.member.run(state), fleet.charts.runs());

    fleet.hub.bench = new.clone();
    fleet.hub.restart();
    fleet.run_agent(&new);
    until(&admin, "get mcls -A -o jsonpath={..features}", "retain-data");
    // This delivery shows that the new agent has reconciled.
    fleet.apply("probe", &[config_map("suite", "probe")], &[]);
    until(&fleet.member, "-n suite get configmap probe", "probe");
    admin.run("wait subscription --all --for=condition=Available --timeout=3m");
    assert_eq!(fleet.member.run(state), before);
    let changes = |runs: Vec<String>| {
        runs.iter()
            .filter(|it| it.contains("install") || it.contains("upgrade"))
            .count()
    };
    assert_eq!(changes(fleet.charts.runs()), changes(runs));
}

#[test]
fn status_warns_until_an_agent_that_does_not_confine_teams_is_replaced() {
    let Some((old, new)) = releases() else { return };
    let (hub, member) = (Up::start(&new, &[]), Up::start(&new, &[]));
    let url = hub
        .kubectl()
        .run("config view -o jsonpath={.clusters[0].cluster.server}");
    let file = hub.folder.path().join("join.yaml");
    std::fs::write(
        &file,
        hub.ours(&["join", "--name=west", "--teams", "--parent-url", &url]),
    )
    .unwrap();
    let start = |release: &Bench| {
        let mut command = tombolo(release, &["agent", "--join-file"]);
        command
            .arg(&file)
            .arg("--kubeconfig")
            .arg(member.data().join("kubeconfig"));
        Process::start("agent", &mut command, member.folder.path())
    };
    let mut agent = start(&old);
    eventually(&hub, "status", 0, &["No problems", "1/1 ready"]);
    let team = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Team", "metadata": {"name": "blue"},
        "spec": {"namespaces": ["blue"], "clusterSelector": {}}});
    hub.kubectl().with_input("create -f -", &team.to_string());
    let warning = "does not confine Teams";
    eventually(&hub, "status", 0, &[warning, "west"]);

    agent.stop(LIMIT).unwrap();
    let _agent = start(&new);
    eventually(&hub, "clusters -o wide", 0, &[env!("CARGO_PKG_VERSION")]);
    assert!(!eventually(&hub, "status", 0, &["1/1 ready"]).contains(warning));
}
