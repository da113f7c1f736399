//! Applications go to a real member with one command, stay quiet there, take an edit, and leave it as it was.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use e2e::{Bench, ControlPlane, Kubectl, Process, Up, agent_in, contains, tombolo, wait_for};
use machinery::json::items;
use serde_json::{Value, json};

const OPERATOR: &str = include_str!("../../data/operator.yaml");
const LIMIT: Duration = Duration::from_secs(180);
/// For how long the deployer must not write.
const QUIET: Duration = Duration::from_secs(30);
/// Records the writes of the agent and of the parent in Push mode, but for the agent's own state.
const AUDIT_POLICY: &str = "\
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - {level: None, namespaces: [clusternet-system]}
  - level: Metadata
    userGroups: [system:serviceaccounts:clusternet-system]
    verbs: [create, update, patch, delete]
";

/// `tombolo up` and a real Kubernetes that has joined it.
struct Fleet {
    _agent: Process,
    hub: Up,
    member: Kubectl,
    _plane: ControlPlane,
}

impl Fleet {
    fn start(bench: &Bench, name: &str, agent_flags: &[&str]) -> Self {
        let hub = Up::start(bench, &[]);
        let folder = hub.folder.path();
        std::fs::write(folder.join("policy.yaml"), AUDIT_POLICY).expect("a file can be written");
        let flags = format!(
            "--audit-policy-file={0}/policy.yaml --audit-log-path={0}/audit.log",
            folder.display()
        );
        let plane = ControlPlane::start_with(
            bench,
            &format!("delivery-{name}"),
            "api kcm scheduler kwok",
            &flags,
        );
        let member = plane.kubectl();
        plane.add_nodes(2);
        let server = hub
            .kubectl()
            .run("config view -o jsonpath={.clusters[0].cluster.server}");
        let manifests = hub.ours(&[
            "join",
            "--name",
            "real",
            "--parent-url",
            server.trim(),
            "--allow-all",
        ]);
        member.with_input("apply -f -", &manifests);
        member.run("-n clusternet-system scale deployment clusternet-agent --replicas=0");
        let agent = agent_in(bench, &plane.kubeconfig(), folder, agent_flags);
        wait_for("the member is ready", LIMIT, || {
            hub.kubectl()
                .try_run("wait mcls -A --all --for=condition=Ready --timeout=5s")
        });
        Self {
            _agent: agent,
            hub,
            member,
            _plane: plane,
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.hub.folder.path().join(name)
    }

    /// Runs a command on the application's file; answers its warnings.
    fn run(&self, verb: &str, flags: &[&str]) -> String {
        let file = self.file("app.yaml").display().to_string();
        let mut command = tombolo(&self.hub.bench, &[verb, "-f", &file, "--subscription", "app"]);
        let output = command
            .args(flags)
            .env("TOMBOLO_DATA_DIR", self.hub.data())
            .output()
            .expect("it starts");
        let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{verb}: {warnings}");
        warnings
    }

    /// The one command; then waits until the member has applied something new.
    fn deliver(&self, manifests: &str) {
        let generation = |description: &Value| description["metadata"]["generation"].as_i64();
        let before = generation(&self.description());
        std::fs::write(self.file("app.yaml"), manifests).expect("a file can be written");
        self.run("apply", &["--to-all"]);
        wait_for("the application is applied", LIMIT, || {
            let description = self.description();
            let (status, now) = (&description["status"], generation(&description));
            let is_applied =
                now > before && status["observedGeneration"].as_i64() == now && status["phase"] == "Success";
            is_applied
                .then_some(())
                .ok_or_else(|| status["conditions"].to_string())
        });
        self.hub
            .kubectl()
            .run("wait subscription app --for=condition=Applied --timeout=120s");
    }

    fn description(&self) -> Value {
        self.hub
            .kubectl()
            .json("descriptions -A")
            .expect("the hub answers")["items"][0]
            .clone()
    }

    /// The deployer's writes so far, as `VERB PATH`.
    fn writes(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.file("audit.log")).expect("the member writes its audit log");
        let events = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events
            .map(|event| format!("{} {}", event["verb"], event["requestURI"]))
            .collect()
    }

    fn stays_quiet(&self) {
        let (before, start) = (self.writes().len(), Instant::now());
        assert!(before > 0, "the audit log sees the deployer");
        wait_for("the quiet period is over", LIMIT, || {
            assert_eq!(
                self.writes()[before..],
                [""; 0],
                "writes to a settled application"
            );
            (start.elapsed() >= QUIET).then_some(()).ok_or_else(String::new)
        });
    }

    /// Every object in the member with its labels and annotations, but for what Kubernetes and the agent keep changing.
    fn inventory(&self) -> Result<BTreeSet<String>, String> {
        let kinds = self.member.try_run("api-resources --verbs=list,delete -o name")?;
        let is_stable =
            |kind: &&str| !kind.starts_with("events") && !kind.starts_with("leases") && *kind != "nodes";
        let kinds: Vec<&str> = kinds.lines().filter(is_stable).collect();
        let all = self.member.json(&format!("{} -A", kinds.join(",")))?;
        let objects = items(&all["items"]);
        let objects = objects.filter(|it| it["metadata"]["namespace"] != "clusternet-system");
        // The controller manager creates these in its own time after its start. What we apply has a label.
        let objects = objects.filter(|it| {
            let is_automatic = it["kind"] == "ServiceAccount" || it["metadata"]["name"] == "kube-root-ca.crt";
            !is_automatic || !it["metadata"]["labels"].is_null()
        });
        let line = |it: &Value| {
            let fields =
                ["namespace", "name", "uid", "labels", "annotations"].map(|field| &it["metadata"][field]);
            format!("{} {}", it["kind"], json!(fields))
        };
        Ok(objects.map(line).collect())
    }

    fn returns_to(&self, before: &BTreeSet<String>) {
        wait_for("the member is as it was", LIMIT, || {
            let now = self.inventory()?;
            let differing: Vec<_> = now.symmetric_difference(before).collect();
            differing
                .is_empty()
                .then_some(())
                .ok_or_else(|| format!("{differing:#?}"))
        });
        assert_eq!(
            self.hub
                .kubectl()
                .run("get subs,manifests,descriptions -A -o name"),
            ""
        );
    }

    /// Waits until a field of an object in the namespace `shop` has a value.
    fn has(&self, object: &str, pointer: &str, expected: Value) {
        wait_for(&format!("{object} has {pointer} = {expected}"), LIMIT, || {
            let live = self.member.json(&format!("-n shop {object}"))?;
            (*live.pointer(pointer).unwrap_or(&Value::Null) == expected)
                .then_some(())
                .ok_or(live.to_string())
        });
    }

    /// Waits until the Job has succeeded and is cleaned up, and checks how often it was created.
    fn has_migrated(&self, runs: usize) {
        wait_for("the Job has run", LIMIT, || {
            let status = self.description()["status"].take();
            let mut entries = items(&status["manifestStatuses"]);
            let has_run = entries.any(|it| it["kind"] == "Job" && it["observedStatus"]["succeeded"] == 1);
            (has_run && self.member.try_run("-n shop get jobs -o name")?.is_empty())
                .then_some(())
                .ok_or(status.to_string())
        });
        let created = self
            .writes()
            .into_iter()
            .filter(|it| it.starts_with("\"create\"") && it.contains("/jobs"));
        assert_eq!(created.count(), runs);
    }
}

fn operator_lives_and_leaves(fleet: &Fleet) {
    let member = &fleet.member;
    member.run("create namespace legacy");
    member.run("-n legacy create secret generic precious --from-literal a=b");
    wait_for("the namespace is set up", LIMIT, || {
        member.try_run("-n legacy get sa/default cm/kube-root-ca.crt")
    });
    let before = fleet.inventory().expect("the member answers");

    fleet.deliver(OPERATOR);
    let bundle = "/webhooks/0/clientConfig/caBundle";
    let inject = json!([{"op": "replace", "path": bundle, "value": "Q0E="}]);
    member.run(&format!(
        "patch validatingwebhookconfiguration shop --type=json -p '{inject}'"
    ));
    member.run(
        r#"-n shop patch queue orders --type=merge -p '{"metadata":{"finalizers":["shop.example/drain"]}}'"#,
    );
    fleet.has("deployment operator", "/status/readyReplicas", json!(3));
    fleet.has(
        "clusterrole shop:operator",
        "/rules/0/resources/0",
        json!("queues"),
    );
    fleet.has("service dns", "/spec/ports/0/nodePort", json!(30053));
    fleet.has_migrated(1);
    fleet.stays_quiet();
    contains(
        &fleet.hub.kubectl().run("get subscription app -o yaml"),
        &["APIService v1.usage.shop.example", "hides previous definition"],
    );

    let edits = [
        ("# port", "- {name: tcp, port: 53, protocol: TCP}"),
        ("# strategy", "strategy: {type: Recreate}"),
        ("serviceAccountName: operator", ""),
        (", oldKey: x", ""),
        ("migrate:1", "migrate:2"),
        ("sideEffects: None", "sideEffects: NoneOnDryRun"),
    ];
    fleet.deliver(
        &edits
            .iter()
            .fold(OPERATOR.to_owned(), |text, (old, new)| text.replace(old, new)),
    );
    fleet.has("service dns", "/spec/ports/1/protocol", json!("TCP"));
    fleet.has(
        "deployment operator",
        "/spec/strategy",
        json!({"type": "Recreate"}),
    );
    fleet.has(
        "deployment operator",
        "/spec/template/spec/serviceAccountName",
        Value::Null,
    );
    fleet.has("deployment operator", "/spec/replicas", json!(3));
    fleet.has("secret credentials", "/data", json!({"user": "c2hvcA=="}));
    fleet.has(
        "validatingwebhookconfiguration shop",
        "/webhooks/0/sideEffects",
        json!("NoneOnDryRun"),
    );
    fleet.has("validatingwebhookconfiguration shop", bundle, json!("Q0E="));
    fleet.has_migrated(2);

    std::thread::scope(|scope| {
        scope.spawn(|| {
            contains(
                &fleet.run("delete", &[]),
                &["Namespace legacy is not deleted: it existed before"],
            )
        });
        wait_for("the deletion names the finalizer", LIMIT, || {
            let subscription = fleet.hub.kubectl().try_run("get subscription app -o yaml")?;
            subscription
                .contains("shop.example/drain")
                .then_some(())
                .ok_or(subscription)
        });
        fleet.has("deployment operator", "/metadata/deletionTimestamp", Value::Null);
        member.run(r#"-n shop patch queue orders --type=merge -p '{"metadata":{"finalizers":null}}'"#);
    });
    fleet.returns_to(&before);
}

#[test]
fn an_operator_is_pulled() {
    if let Some(bench) = Bench::find() {
        operator_lives_and_leaves(&Fleet::start(&bench, "pull", &[]));
    }
}

#[test]
fn an_operator_is_pushed() {
    if let Some(bench) = Bench::find() {
        let flags = ["--cluster-sync-mode=Push", "--feature-gates=AppPusher=true"];
        operator_lives_and_leaves(&Fleet::start(&bench, "push", &flags));
    }
}

/// The files that `TOMBOLO_APPLICATIONS` lists; `cargo xtask applications` runs this in a network namespace, because the
/// member calls their webhooks and aggregated APIs.
#[test]
#[expect(clippy::print_stderr, reason = "progress must be seen")]
fn other_peoples_applications() {
    let (Some(files), Some(bench)) = (std::env::var_os("TOMBOLO_APPLICATIONS"), Bench::find()) else {
        return testkit::skip("run it with `cargo xtask applications FILE...`");
    };
    let fleet = Fleet::start(&bench, "applications", &[]);
    for file in std::env::split_paths(&files) {
        let before = fleet.inventory().expect("the member answers");
        let manifests = std::fs::read_to_string(&file).expect("the file can be read");
        fleet.deliver(&manifests);
        fleet.stays_quiet();
        let count = edit_every_object(&fleet, &file);
        fleet.run("delete", &[]);
        fleet.returns_to(&before);
        eprintln!(
            "{}: {count} objects delivered, quiet for {QUIET:?}, edited and removed",
            file.display()
        );
    }
}

/// Annotates every object and pod template of a file, delivers that and finds it in the member; answers how many.
fn edit_every_object(fleet: &Fleet, file: &Path) -> usize {
    let patch = json!({"metadata": {"annotations": {"example.com/edit": "1"}}});
    let edited = fleet.member.run(&format!(
        "patch --local -f {} --type=merge -p '{patch}' -o json",
        file.display()
    ));
    let objects = serde_json::Deserializer::from_str(&edited).into_iter::<Value>();
    let mut objects: Vec<Value> = objects.map(|it| it.expect("kubectl prints JSON")).collect();
    for pod in objects
        .iter_mut()
        .filter_map(|it| it.pointer_mut("/spec/template"))
    {
        pod["metadata"]["annotations"]["example.com/edit"] = json!("1");
    }
    fleet.deliver(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
    wait_for("the edit has arrived", LIMIT, || {
        // Jobs may be cleaned up already.
        let live = fleet
            .member
            .json(&format!("--ignore-not-found -f {}", file.display()))?;
        let live = items(&live["items"]).filter(|it| it["kind"] != "Job");
        let is_edited = |it: &Value| it["metadata"]["annotations"]["example.com/edit"] == "1";
        let edited = live
            .filter(|it| is_edited(it) && it.pointer("/spec/template").is_none_or(is_edited))
            .count();
        let wanted = objects.iter().filter(|it| it["kind"] != "Job").count();
        (edited == wanted)
            .then_some(())
            .ok_or(format!("{edited} of {wanted} objects"))
    });
    objects.len()
}
