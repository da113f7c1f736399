//! Nothing is lost when an application, a release or a cluster changes hands: with the real Helm and a real member, in
//! both sync modes. The scenarios of a mode share one hub and one member.
//!
//! `TOMBOLO_HANDOVER_CHART="URL NAME VERSION [VERSION]"` runs only the promotion and `leave --keep-objects`, with that
//! chart and the JSON values in `TOMBOLO_HANDOVER_VALUES`. `TOMBOLO_HANDOVER_ROUNDS` is the number of promotions.

use std::time::Duration;

use e2e::helm::{Charts, Member, object};
use e2e::{Bench, Kubectl, contains, tombolo, wait_for};
use fleet_api::{annotations, labels};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(180);

/// The short case. The simulation has these scenarios with a model of Helm, and the long tests have all of them.
#[test]
fn a_release_changes_owner_and_another_is_uninstalled() {
    if let Some(bench) = Bench::find() {
        let fleet = Fleet::start(&bench, "handover-short", "helm4", &[]);
        fleet.promotion(&format!("{} journal 1.0.0 1.1.0", fleet.charts.url));
        fleet.a_release_goes_before_its_namespace();
    }
}

#[test]
fn nothing_is_lost_in_pull_mode() {
    if let Some(bench) = Bench::find() {
        Fleet::start(&bench, "handover-pull", "helm4", &[]).run();
    }
}

#[test]
fn nothing_is_lost_in_push_mode() {
    if let Some(bench) = Bench::find() {
        let push = ["--cluster-sync-mode=Push", "--feature-gates=AppPusher=true"];
        Fleet::start(&bench, "handover-push", "helm3", &push).run();
    }
}

/// Waits until kubectl prints exactly this.
fn until(kubectl: &Kubectl, line: &str, wanted: &str) {
    wait_for(&format!("{line} shows {wanted:?}"), LIMIT, || {
        let shown = kubectl.try_run(line)?;
        if shown.trim() == wanted {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

fn claim(namespace: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": namespace},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

/// The CRD of the kind `Safe` in a group, with one version.
fn crd(group: &str, version: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("safes.{group}")},
        "spec": {"group": group, "scope": "Namespaced", "names": {"kind": "Safe", "plural": "safes"},
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}]},
    })
}

fn safe(api_version: &str, name: &str) -> Value {
    json!({"apiVersion": api_version, "kind": "Safe", "metadata": {"name": name, "namespace": "default"}})
}

fn annotated(mut object: Value, annotation: &str) -> Value {
    object["metadata"]["annotations"][annotation] = json!("true");
    object
}

fn feed(object: &Value) -> Value {
    let mut feed = json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "name": object["metadata"]["name"]});
    if let Some(namespace) = object["metadata"].get("namespace") {
        feed["namespace"] = namespace.clone();
    }
    feed
}

/// A hub with the real member `real` and two simulated ones.
struct Fleet {
    member: Member,
    charts: Charts,
    hub: Kubectl,
    /// The real member's administrator.
    real: Kubectl,
}

impl Fleet {
    fn start(bench: &Bench, name: &str, helm: &str, mode: &[&str]) -> Self {
        let charts = Charts::start(bench, helm);
        for version in ["0.9.0", "1.0.0", "1.1.0"] {
            charts.publish("journal", version, None);
        }
        let flag = charts.flag();
        let (hub, agent) = (
            [&flag, "--without=search,pools,console", "--members=2"],
            [mode, &[&flag]].concat(),
        );
        let member = Member::start(bench, name, [&hub, &["--allow-all"], &agent]);
        Self {
            hub: member.hub.kubectl(),
            real: member.plane.kubectl(),
            member,
            charts,
        }
    }

    fn run(mut self) {
        if let Ok(chart) = std::env::var("TOMBOLO_HANDOVER_CHART") {
            self.promotion(&chart);
            return self.leave_keeping_objects_and_join();
        }
        self.promotion(&format!("{} journal 1.0.0 1.1.0", self.charts.url));
        self.a_crd_with_foreign_objects_is_not_recreated();
        self.releases_that_existed_or_are_kept_survive();
        self.a_subscription_with_keep_releases_everything();
        self.one_file_of_an_application_deletes_nothing_without_pruning();
        self.a_release_goes_before_its_namespace();
        self.a_custom_object_goes_before_the_release();
        self.another_subscription_takes_over_from_one_without_clusters();
        self.values_reach_helm_unchanged();
        self.an_upgrade_drops_no_claim();
        self.values_stay_with_a_chart_that_changes_hands();
        self.going_back_needs_no_repository();
        self.leave_keeping_objects_and_join();
        self.leave_uninstalls_without_an_agent();
        self.a_deleted_cluster_stays_out();
    }

    /// A HelmChart of `journal` whose release and target namespace have one name.
    fn chart(&self, name: &str, version: &str) -> Value {
        let spec =
            json!({"repo": self.charts.url, "chart": "journal", "version": version, "targetNamespace": name});
        object("HelmChart", "default", name, &spec)
    }

    /// Writes templates, HelmCharts and other objects of the hub.
    fn apply(&self, objects: &[Value]) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text: String = objects.iter().map(|it| format!("---\n{it}\n")).collect();
        std::fs::write(&file, text).unwrap();
        self.member
            .hub
            .ours(&["apply", "-f", file.path().to_str().unwrap()]);
    }

    fn set_values(&self, chart: &Value, values: &str) {
        let overrides = [json!({"name": "values", "type": "Helm", "value": values})];
        let spec = json!({"feed": feed(chart), "overridePolicy": "ApplyNow", "overrides": overrides});
        let name = format!(
            "{}-{}",
            machinery::meta::namespace(chart),
            machinery::meta::name(chart)
        );
        self.hub.with_input(
            "create -f -",
            &object("Globalization", "", &name, &spec).to_string(),
        );
    }

    fn subscribe(&self, name: &str, (key, value): (&str, &str), objects: &[Value]) {
        self.apply(objects);
        let feeds: Vec<Value> = objects.iter().map(feed).collect();
        let spec =
            json!({"subscribers": [{"clusterAffinity": {"matchLabels": {key: value}}}], "feeds": feeds});
        self.hub.with_input(
            "apply -f -",
            &object("Subscription", "default", name, &spec).to_string(),
        );
    }

    /// Delivers objects to the real member, and waits until they are applied.
    fn deliver(&self, name: &str, objects: &[Value]) {
        self.subscribe(name, (labels::CLUSTER_NAME, "real"), objects);
        self.until_reported(name, &["\"Applied\"=True"]);
    }

    fn unsubscribe(&self, name: &str) {
        self.hub.run(&format!("delete subscription {name} --timeout=3m"));
    }

    /// Waits until a Subscription's conditions have all these texts.
    fn until_reported(&self, name: &str, wanted: &[&str]) {
        let path = r#"{range .status.conditions[*]}"{.type}"={.status} {.message};{end}"#;
        wait_for(&format!("{name} reports {wanted:?}"), LIMIT, || {
            let shown = self
                .hub
                .try_run(&format!("get subscription {name} -o 'jsonpath={path}'"))?;
            wanted
                .iter()
                .all(|it| shown.contains(it))
                .then_some(())
                .ok_or(shown)
        });
    }

    fn label(&self, cluster: &str, label: &str) {
        let selector = format!("{}={cluster}", labels::CLUSTER_NAME);
        self.hub
            .run(&format!("label mcls -A -l {selector} --overwrite {label}"));
    }

    /// The claims of the real member that kubectl's flags select: name, UID, and whether they are being deleted.
    fn claims(&self, flags: &str) -> String {
        let path = "{range .items[*]}{.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp};{end}";
        let claims = self.real.run(&format!("get pvc {flags} -o 'jsonpath={path}'"));
        assert_ne!(claims, "", "no claim in {flags}");
        claims
    }

    fn helm(&self, line: &str) -> String {
        self.charts.helm(Some(&self.member.plane.kubeconfig()), line)
    }

    /// The deployed releases of a namespace.
    fn releases(&self, namespace: &str) -> String {
        let names = self.helm(&format!("list --deployed --short -n {namespace}"));
        names.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Waits until the Subscription `swap-SIDE` has everything in the real member, and the other one nothing.
    fn until_promoted(&self, side: &str) {
        wait_for(&format!("only swap-{side} is in the member"), LIMIT, || {
            let list = "get descriptions,helmreleases -o 'jsonpath={range .items[*]}{.metadata.name}={.status.phase} {end}'";
            let shown = self
                .hub
                .try_run(&format!("-n {} {list}", self.member.namespace))?;
            let ours: Vec<&str> = shown.split(' ').filter(|it| it.starts_with("swap-")).collect();
            let is_done = |it: &&str| {
                it.starts_with(&format!("swap-{side}-"))
                    && (it.ends_with("=Success") || it.ends_with("=deployed"))
            };
            (ours.len() == 4 && ours.iter().all(is_done))
                .then_some(())
                .ok_or(shown.clone())
        });
    }

    /// Two Subscriptions feed the same manifests, the release `same` from one HelmChart, and the release `differs` each
    /// from its own. Each keeps a simulated member while the real one moves between them.
    fn promotion(&self, chart: &str) {
        let words: Vec<&str> = chart.split_whitespace().collect();
        let [repo, name, versions @ ..] = words.as_slice() else {
            panic!("TOMBOLO_HANDOVER_CHART is {chart:?}, not URL NAME VERSION [VERSION]");
        };
        let variable = |name: &str| std::env::var(format!("TOMBOLO_HANDOVER_{name}")).ok();
        let chart = |namespace: &str, release: &str, version: &str| {
            let spec = json!({"repo": repo, "chart": name, "version": version, "targetNamespace": "swap"});
            let chart = object("HelmChart", namespace, release, &spec);
            variable("VALUES").inspect(|values| self.set_values(&chart, values));
            chart
        };
        let sides = [("a", versions[0]), ("b", versions[versions.len() - 1])];
        let same = chart("default", "same", versions[0]);
        for (index, (side, version)) in (1..).zip(sides) {
            self.hub.run(&format!("create namespace {side}"));
            self.label(&format!("member-{index}"), &format!("env={side}"));
            let objects = [
                namespace("swap"),
                claim("swap"),
                same.clone(),
                chart(side, "differs", version),
            ];
            self.subscribe(&format!("swap-{side}"), ("env", side), &objects);
        }
        let mut first = None;
        for round in 0..=variable("ROUNDS").map_or(3, |it| it.parse().unwrap()) {
            let (side, version) = sides[round % 2];
            self.label("real", &format!("env={side}"));
            self.until_promoted(side);
            let claims = self.claims("-n swap");
            assert!(claims.matches(';').count() >= 3, "{claims}");
            assert_eq!(
                first.get_or_insert_with(|| claims.clone()),
                &claims,
                "promotion {round}"
            );
            contains(
                &self.helm("get metadata differs -n swap"),
                &[&format!("\nVERSION: {version}\n")],
            );
        }
    }

    fn a_crd_with_foreign_objects_is_not_recreated(&self) {
        let group = "drop.example.com";
        self.deliver("crd", &[crd(group, "v1beta1")]);
        let theirs = safe(&format!("{group}/v1beta1"), "theirs").to_string();
        wait_for("the CRD is served", LIMIT, || {
            self.real.try_with_input("create -f -", &theirs)
        });
        let uid = || {
            self.real
                .run(&format!("get safes.{group} theirs -o jsonpath={{.metadata.uid}}"))
        };
        let before = uid();
        self.apply(&[crd(group, "v1")]);
        self.until_reported("crd", &["\"Applied\"=False", "migrat"]);
        let status = self.hub.run("get subscription crd -o jsonpath={.status}");
        assert!(!status.contains(annotations::RECREATE), "{status}");
        self.apply(&[annotated(crd(group, "v1"), annotations::RECREATE)]);
        self.until_reported("crd", &["\"Applied\"=False", "not recreated", "theirs"]);
        assert_eq!(uid(), before);
        self.unsubscribe("crd");
        assert_eq!(uid(), before);
    }

    fn releases_that_existed_or_are_kept_survive(&self) {
        self.helm("install legacy journal-1.0.0.tgz -n legacy --create-namespace");
        let legacy = self.claims("-n legacy");
        // An upgrade does not make the release ours.
        let kept = annotated(self.chart("kept", "1.0.0"), annotations::KEEP);
        self.deliver(
            "survivors",
            &[self.chart("legacy", "1.1.0"), kept, self.chart("plain", "1.0.0")],
        );
        let kept = self.claims("-n kept");
        self.unsubscribe("survivors");
        assert_eq!([self.claims("-n legacy"), self.claims("-n kept")], [legacy, kept]);
        assert_eq!(
            ["legacy", "kept", "plain"].map(|it| self.releases(it)),
            ["legacy", "kept", ""]
        );
    }

    fn a_subscription_with_keep_releases_everything(&self) {
        self.deliver(
            "orphan",
            &[
                namespace("orphan"),
                claim("orphan"),
                self.chart("orphan", "1.0.0"),
            ],
        );
        let before = self.claims("-n orphan");
        self.hub.run(&format!(
            "annotate subscription orphan {}=true",
            annotations::KEEP
        ));
        self.unsubscribe("orphan");
        assert_eq!(
            (self.claims("-n orphan"), self.releases("orphan")),
            (before, "orphan".to_owned())
        );
        let objects = self.real.run("get -n orphan namespace/orphan pvc/data -o json");
        assert!(
            !objects.contains(&format!("\"{}\":", annotations::OWNED_BY_DESCRIPTION)),
            "{objects}"
        );
    }

    fn one_file_of_an_application_deletes_nothing_without_pruning(&self) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let to = format!("--to={}=real", labels::CLUSTER_NAME);
        let apply = |text: String, flag: &str| {
            std::fs::write(&file, text).unwrap();
            let path = file.path().to_str().unwrap();
            self.member
                .hub
                .ours(&["apply", "-f", path, "--subscription=files", flag]);
        };
        apply(format!("{}\n---\n{}", namespace("files"), claim("files")), &to);
        self.until_reported("files", &["\"Applied\"=True"]);
        let before = self.claims("-n files");
        let one = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "one", "namespace": "files"}});
        apply(one.to_string(), "--prune=false");
        until(&self.real, "get configmap one -n files -o name", "configmap/one");
        assert_eq!(self.claims("-n files"), before);
    }

    /// A terminating namespace would refuse the pre-delete hook, and the ClusterRole would stay.
    fn a_release_goes_before_its_namespace(&self) {
        let chart = self.chart("hooked", "1.0.0");
        self.set_values(&chart, "operator: true");
        self.deliver("hooked", &[namespace("hooked"), chart]);
        self.real.run("get clusterrole hooked");
        self.unsubscribe("hooked");
        assert_eq!(self.real.run("get clusterrole hooked --ignore-not-found"), "");
        until(&self.real, "get namespace hooked --ignore-not-found", "");
    }

    /// The test plays the operator, which has to run until it has removed its finalizer.
    fn a_custom_object_goes_before_the_release(&self) {
        let group = "order.example.com";
        self.real.with_input("create -f -", &crd(group, "v1").to_string());
        self.hub.with_input("create -f -", &crd(group, "v1").to_string());
        self.hub.wait_until_served(&[&format!("safes.{group}")]);
        self.deliver(
            "operator",
            &[
                self.chart("operator", "1.0.0"),
                safe(&format!("{group}/v1"), "ours"),
            ],
        );
        let finalizers = |list: Value| {
            let patch = json!({"metadata": {"finalizers": list}});
            self.real
                .run(&format!("patch safes.{group} ours --type=merge -p '{patch}'"));
        };
        finalizers(json!(["example.com/cleanup"]));
        self.hub.run("delete subscription operator --wait=false");
        self.until_reported("operator", &["example.com/cleanup"]);
        assert_eq!(self.releases("operator"), "operator");
        assert!(
            !self
                .charts
                .runs()
                .concat()
                .contains("uninstall --namespace=operator ")
        );
        finalizers(json!([]));
        until(&self.hub, "get subscription operator --ignore-not-found", "");
        assert_eq!(self.releases("operator"), "");
    }

    fn another_subscription_takes_over_from_one_without_clusters(&self) {
        let version = "get pvc -n last -o jsonpath={.items[*].metadata.labels.version}";
        self.label("real", "stage=old");
        self.subscribe("last-old", ("stage", "old"), &[self.chart("last", "1.0.0")]);
        self.until_reported("last-old", &["\"Applied\"=True"]);
        let before = self.claims("-n last");
        self.label("real", "stage=new");
        self.hub.run("create namespace successor");
        let mut successor = self.chart("last", "1.1.0");
        successor["metadata"]["namespace"] = json!("successor");
        self.subscribe("last-new", ("stage", "new"), &[successor]);
        self.until_reported("last-new", &["\"Applied\"=True"]);
        until(&self.real, version, "1.1.0");
        self.unsubscribe("last-old");
        assert_eq!(
            (self.claims("-n last"), self.releases("last")),
            (before, "last".to_owned())
        );
    }

    fn values_reach_helm_unchanged(&self) {
        // 4,096 bytes as JSON; and what YAML forbids, folds or limits.
        let block = json!({"a": "x".repeat(4_096 - r#"{"a":""}"#.len())}).to_string();
        let odd = format!(
            r#"{{"a": "\u007f \u0085 \u009f \u2028 \u2029 \ufeff \uffff 😀", "<<": {{"b": "null"}}, "c": 1e30, "{}": "~"}}"#,
            "k".repeat(1_100)
        );
        let cases = [("block", block), ("odd", odd)];
        let charts = cases.each_ref().map(|(name, values)| {
            let chart = self.chart(name, "1.0.0");
            self.set_values(&chart, values);
            chart
        });
        self.deliver("values", &charts);
        for (name, values) in cases {
            let stored = self.helm(&format!("get values {name} -n {name} -o json"));
            let [stored, given] = [stored, values].map(|it| serde_json::from_str::<Value>(&it).unwrap());
            assert_eq!(stored, given);
        }
    }

    fn an_upgrade_drops_no_claim(&self) {
        let chart = self.chart("shrinks", "1.0.0");
        self.deliver("shrinks", std::slice::from_ref(&chart));
        let before = self.claims("-n shrinks");
        let revision =
            "get secrets -n shrinks -l status=deployed -o jsonpath={.items[*].metadata.labels.version}";
        self.set_values(&chart, "ephemeral: true");
        until(&self.real, revision, "2");
        assert_eq!(self.claims("-n shrinks"), before);
        self.hub.run("delete globalization default-shrinks");
        until(&self.real, revision, "3");
        assert_eq!(self.claims("-n shrinks"), before);
        // Back in the manifest, it goes with the release.
        self.unsubscribe("shrinks");
        until(&self.real, "get pvc -n shrinks -o name", "");
    }

    fn values_stay_with_a_chart_that_changes_hands(&self) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (path, to) = (
            file.path().to_str().unwrap(),
            format!("{}=real", labels::CLUSTER_NAME),
        );
        let ours = |words: &[&str]| {
            self.member
                .hub
                .ours(&[words, &["-f", path, "--subscription=former"]].concat())
        };
        for name in ["moved", "renamed"] {
            let chart = self.chart(name, "1.0.0");
            let spec =
                json!({"feed": feed(&chart), "overrides": [{"name": "v", "type": "Helm", "value": "a: 1"}]});
            std::fs::write(
                &file,
                format!("{chart}\n---\n{}", object("Globalization", "", name, &spec)),
            )
            .unwrap();
            // The second apply drops the first chart.
            ours(&["apply", "--to", &to]);
            self.deliver(name, &[chart]);
        }
        ours(&["delete"]);
        let path = "jsonpath={.items[*].metadata.name}{.items[*].metadata.deletionTimestamp}";
        assert_eq!(
            self.hub
                .run(&format!("get globalizations moved renamed -o {path}"))
                .trim(),
            "moved renamed"
        );
    }

    fn going_back_needs_no_repository(&mut self) {
        let version = "get pvc -n back -o jsonpath={.items[*].metadata.labels.version}";
        self.deliver("back", &[self.chart("back", "0.9.0")]);
        let before = self.claims("-n back");
        self.apply(&[self.chart("back", "1.0.0")]);
        until(&self.real, version, "1.0.0");
        self.until_reported("back", &["\"Applied\"=True"]);
        self.charts.withdraw("journal", "0.9.0");
        // Both keep the charts that they have pulled in memory.
        self.member.agent.stop(LIMIT).unwrap();
        self.member.hub.restart();
        self.member.start_agent();
        self.apply(&[self.chart("back", "0.9.0")]);
        until(&self.real, version, "0.9.0");
        self.until_reported("back", &["\"Applied\"=True"]);
        assert_eq!(self.claims("-n back"), before);
    }

    fn leave(&self, flags: &[&str]) -> String {
        let mut command = tombolo(&self.member.hub.bench, &["leave"]);
        command.args(flags).env("PATH", self.charts.folder());
        command.arg("--data-dir").arg(self.member.hub.data());
        let output = command
            .arg("--child-kubeconfig")
            .arg(self.member.plane.kubeconfig())
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    fn leave_keeping_objects_and_join(&mut self) {
        let before = (self.claims("-A"), self.helm("list --deployed --short -A"));
        self.leave(&["--keep-objects"]);
        self.member.join_again();
        self.label("real", "env=a");
        self.until_promoted("a");
        assert_eq!(
            (self.claims("-A"), self.helm("list --deployed --short -A")),
            before
        );
    }

    /// What the cluster had when it joined stays.
    fn leave_uninstalls_without_an_agent(&mut self) {
        let chart = self.chart("doomed", "1.0.0");
        self.set_values(&chart, "operator: true");
        self.deliver("doomed", &[namespace("doomed"), claim("doomed"), chart]);
        let before = self.claims("-n swap");
        self.member.agent.kill();
        contains(&self.leave(&[]), &["doomed/doomed"]);
        assert_eq!(self.real.run("get clusterrole doomed --ignore-not-found"), "");
        until(&self.real, "get namespace doomed --ignore-not-found", "");
        assert_eq!(
            (self.claims("-n swap"), self.releases("swap")),
            (before, "differs same".to_owned())
        );
    }

    /// The agent runs on, and its bootstrap token has not expired.
    fn a_deleted_cluster_stays_out(&mut self) {
        self.member.join_again();
        until(
            &self.real,
            "get pvc -n doomed -o name",
            "persistentvolumeclaim/data\npersistentvolumeclaim/doomed-data",
        );
        let seen = self.member.agent.output().len();
        self.hub.run(&format!(
            "delete mcls real -n {} --timeout=3m",
            self.member.namespace
        ));
        wait_for("the hub refuses the agent", LIMIT, || {
            let output = self.member.agent.output().split_off(seen);
            output
                .contains(fleet_api::clusters::REMOVED_PREFIX)
                .then_some(())
                .ok_or(output)
        });
        assert_eq!(
            self.hub
                .run("get mcls -A --field-selector metadata.name=real -o name"),
            ""
        );
        until(&self.real, "get pvc -n doomed -o name", "");
    }
}
