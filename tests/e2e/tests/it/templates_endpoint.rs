//! Unmodified kubectl, Helm and client-go with `tombolo kubeconfig --templates`, on both kinds of hub.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Fleet, Kubectl, Make, Part, Process, Settings, Suite, Up, contains, wait_for};
use serde_json::json;

const PATIENCE: Duration = Duration::from_secs(120);

#[test]
fn standard_tools_manage_templates_on_the_embedded_hub() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--members", "2"]);
    Tools(&bench, up.suite()).run();
}

#[test]
fn standard_tools_manage_templates_on_a_real_hub() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let settings = Settings {
        prefix: "tools-",
        gates: "MultiClusterService=false",
        mode: "Pull",
        install: &[],
    };
    let mut fleet = Fleet::start(&bench, settings);
    for part in [Part::Hub, Part::Scheduler, Part::Controllers] {
        fleet.run(part, &Make::Ours);
    }
    fleet.wait_for_the_hub();
    fleet.run(Part::Agent(0), &Make::Ours);
    Tools(&bench, fleet.suite()).run();
}

struct Tools<'a>(&'a Bench, Suite<'a>);

fn data(path: &str) -> String {
    format!("{}/data/{path}", env!("CARGO_MANIFEST_DIR"))
}

impl Tools<'_> {
    fn run(&self) {
        let all = self.kubeconfig("all", &[]);
        self.a_new_subscription_keeps_its_selector_and_says_what_to_do();
        self.kubectl_edits_and_watches(&all);
        self.callers_keep_their_own_permissions(&all);
        self.a_chart_brings_its_crd(&all);
        self.kustomize_delivers_and_prunes();
        for helm in ["helm3", "helm4"] {
            self.helm_delivers_and_uninstalls(helm);
        }
    }

    fn kubeconfig(&self, name: &str, flags: &[&str]) -> PathBuf {
        let path = self.1.folder.join(format!("{name}.kubeconfig"));
        let line = [&["kubeconfig", "--templates"], flags].concat();
        let text = wait_for("the endpoint is served", PATIENCE, || (self.1.ours)(&line));
        std::fs::write(&path, text).unwrap();
        path
    }

    /// For a new Subscription that goes to the first member.
    fn scoped(&self, name: &str) -> PathBuf {
        let to = format!("clusters.clusternet.io/cluster-name={}", self.1.clusters[0].0);
        self.kubeconfig(name, &["--subscription", name, "--to", &to])
    }

    fn helm(&self, program: &str, kubeconfig: &Path, line: &str) -> Result<String, String> {
        let output = Command::new(self.0.realkube.join("bin").join(program))
            .args(line.split(' '))
            .env_clear()
            .env("HOME", &self.1.folder)
            .env("KUBECONFIG", kubeconfig)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    fn member_shows(&self, line: &str, expected: &str) {
        wait_for(&format!("the member has {expected:?}"), PATIENCE, || {
            let shown = self.1.clusters[0].1.try_run(line)?;
            let words: Vec<&str> = shown.split_whitespace().collect();
            (words.join(" ") == expected).then_some(()).ok_or(shown)
        });
    }

    fn a_new_subscription_keeps_its_selector_and_says_what_to_do(&self) {
        let ours = |line: &str| (self.1.ours)(&line.split(' ').collect::<Vec<_>>());
        for name in ["created", "repeated"] {
            self.kubeconfig(name, &["--subscription", "fresh", "--to", "no=cluster"]);
        }
        for to in ["--to no=other", "--to-all"] {
            let refused = ours(&format!("kubeconfig --templates --subscription fresh {to}"));
            contains(
                &refused.unwrap_err(),
                &["no=cluster", "tombolo edit subscription"],
            );
        }
        let selector = "get subs fresh -o jsonpath={..clusterAffinity.matchLabels.no}";
        assert_eq!(self.1.admin.run(selector), "cluster");
        contains(&ours("rollout undo fresh").unwrap_err(), &["previous files"]);
        let remove = "delete subscription fresh -n default";
        contains(&ours("status fresh").unwrap(), &["has no feeds", remove]);
        ours(remove).unwrap();
        let file = data("kustomize/base/deployment.yaml");
        contains(
            &(self.1.ours)(&["plan", "-n", "draft", "-f", &file]).unwrap(),
            &["--subscription NAME --to SELECTOR"],
        );
    }

    fn kubectl_edits_and_watches(&self, all: &Path) {
        let kubectl = self.0.kubectl(all);
        let informers = [("listing", "false"), ("streaming", "true")].map(|(name, streams)| {
            let mut command = Command::new(self.0.realkube.join("bin/informer"));
            command
                .env("KUBE_FEATURE_WatchListClient", streams)
                .arg(all)
                .arg("draft");
            Process::start(name, &mut command, &self.1.folder)
        });
        let informers_agree = || {
            let stored = kubectl.run("-n draft get cm -o 'jsonpath=holds: {range .items[*]}{.metadata.name}@{.metadata.resourceVersion}{end}'");
            informers
                .iter()
                .all(|it| it.output().lines().rfind(|it| it.starts_with("holds:")) == Some(&stored))
                .then_some(())
                .ok_or(informers[0].output() + &informers[1].output())
        };
        // kubectl's generators send protobuf.
        kubectl.run("-n draft create configmap first --from-literal=a=b");
        let mut watch = kubectl.start("-n draft get configmaps -w --no-headers --request-timeout=2m");
        contains(&watch.line(), &["first"]);
        kubectl.run("-n draft create configmap second");
        while !watch
            .line()
            .split_once(' ')
            .expect("the watch goes on")
            .0
            .contains("second")
        {}
        kubectl.run("-n draft delete configmap first");
        wait_for("the informers hold the templates", PATIENCE, informers_agree);

        kubectl.run(&format!(
            "-n draft apply -f {}",
            data("kustomize/base/deployment.yaml")
        ));
        kubectl.run(r#"-n draft patch deploy web -p '{"spec":{"minReadySeconds":7}}'"#);
        kubectl.run("-n draft set image deploy/web web=web:9");
        contains(
            &kubectl.run("-n draft describe deploy web"),
            &["1 desired", "MinReadySeconds:        7", "web:9"],
        );
        assert_eq!(
            kubectl.run("-n draft get deploy web -o jsonpath={.spec.replicas}"),
            ""
        );
        kubectl.run("-n draft scale deploy web --replicas=2");
        contains(&kubectl.run("-n draft get all"), &["deployment.apps/web", "-/2"]);
        contains(&kubectl.run("explain deployment.spec.replicas"), &["integer"]);
        assert_eq!(
            self.1.admin.run("get deployments.apps -A -o name"),
            "",
            "nothing runs on the hub"
        );

        // Subscriptions address themselves, and a deleted template leaves their feeds.
        let subscription = |namespace: &str| {
            let feeds =
                json!([{"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "draft", "name": "web"}]);
            json!({
                "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Subscription",
                "metadata": {"namespace": namespace, "name": "draft"},
                "spec": {"subscribers": [{"clusterAffinity": {"matchLabels": {"no": "cluster"}}}], "feeds": feeds},
            })
            .to_string()
        };
        let misplaced = kubectl.try_with_input("apply -f -", &subscription("draft"));
        contains(&misplaced.unwrap_err(), &["stored on the hub itself"]);
        kubectl.with_input("apply -f -", &subscription("default"));
        contains(
            &kubectl
                .start("get subs -w --no-headers --request-timeout=2m")
                .line(),
            &["draft"],
        );
        kubectl.run("-n draft delete deploy web --timeout=2m");
        assert_eq!(self.1.admin.run("get subs draft -o jsonpath={.spec.feeds}"), "[]");
        let ours = e2e::tombolo(self.0, &["-n", "draft", "get", "cm", "--show-labels"])
            .env("KUBECONFIG", all)
            .output();
        contains(
            &String::from_utf8_lossy(&ours.unwrap().stdout),
            &["LABELS", "second"],
        );
    }

    fn callers_keep_their_own_permissions(&self, all: &Path) {
        let admin = &self.1.admin;
        let rules = json!([{"apiGroups": ["shadow"], "resources": ["configmaps"], "verbs": ["get", "list", "create"]}]);
        let role = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "author"},
            "rules": rules,
        });
        admin.with_input("apply -f -", &role.to_string());
        admin.run("create rolebinding ann --clusterrole=author --user=ann");
        admin.run("-n clusternet-reserved create role author --verb=create --resource=configmaps");
        admin.run("-n clusternet-reserved create rolebinding ann --role=author --user=ann");
        let as_ann = |path: &Path| -> Kubectl {
            let mut config = self
                .0
                .kubectl(path)
                .run("config view --raw -o json")
                .parse::<serde_json::Value>()
                .unwrap();
            config["users"][0]["user"]["as"] = json!("ann");
            config["users"][0]["user"]["as-user-extra"] =
                json!({"oid": ["ann-oid"], "example.com/other": ["x"]});
            let path = path.with_extension("ann");
            std::fs::write(&path, config.to_string()).unwrap();
            self.0.kubectl(path)
        };
        let ann = as_ann(all);
        wait_for("the bindings take effect", PATIENCE, || {
            ann.try_run("create configmap note")
        });
        assert_eq!(ann.run("auth can-i list configmaps").trim(), "yes");
        contains(&ann.try_run("auth can-i list secrets").unwrap_err(), &["no"]);
        contains(&ann.run("auth whoami"), &["ann", "ann-oid"]);
        for line in [
            "get secrets",
            "-n draft get cm",
            "delete cm note",
            "get subs",
            "get manifests -A",
        ] {
            contains(&ann.try_run(line).unwrap_err(), &["Forbidden", "\"ann\""]);
        }
        let refused = as_ann(&self.scoped("theirs")).try_run("create configmap smuggled");
        contains(
            &refused.unwrap_err(),
            &["cannot patch resource \"subscriptions\""],
        );
        assert_eq!(ann.run("get cm -o name").trim(), "configmap/note");
    }

    fn a_chart_brings_its_crd(&self, all: &Path) {
        let kubectl = self.0.kubectl(all);
        for helm in ["helm3", "helm4"] {
            let line = format!(
                "install store {} -n crd --set=voucher=true,pages=0",
                data("charts/store")
            );
            self.helm(helm, all, &line).unwrap();
            kubectl.wait_until_served(&["vouchers.store.example.com"]);
            contains(&kubectl.run("-n crd get vo -o yaml"), &["percent: 10"]);
            contains(&kubectl.run("explain voucher.percent"), &["The discount."]);
            self.helm(helm, all, "uninstall store -n crd").unwrap();
            assert_eq!(kubectl.run("-n crd get vo,secrets,deploy -o name"), "");
            kubectl.run("delete crd vouchers.store.example.com --timeout=2m");
        }
    }

    fn kustomize_delivers_and_prunes(&self) {
        let (kubectl, other) = (
            self.0.kubectl(self.scoped("site")),
            self.0.kubectl(self.scoped("other")),
        );
        kubectl.run("create namespace site");
        // The same namespace and label in another Subscription: pruning must not reach it.
        other.run("create namespace site");
        let theirs = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "theirs"}});
        other.with_input("-n site apply -f -", &theirs.to_string());
        for (overlay, image) in [("base", "web:1"), ("production", "web:2")] {
            let line = format!(
                "-n site apply --prune --all -k {}",
                data(&format!("kustomize/{overlay}"))
            );
            assert_eq!(kubectl.run(&line).contains(" pruned"), overlay == "production");
            let settings = kubectl.run("-n site get cm -o name");
            self.member_shows(
                "-n site get cm -l clusternet.io/created-by -o name",
                &format!("{} configmap/theirs", settings.trim()),
            );
            self.member_shows("-n site get deploy web -o jsonpath={..image}", image);
        }
    }

    fn a_second_release_of_the_same_name_changes_nothing(&self, helm: &str, first: &Path) {
        let (name, chart) = (format!("{helm}-staging"), data("charts/store"));
        let second = self.kubeconfig(&name, &["--subscription", &name, "--to", "no=cluster"]);
        let run = |kubeconfig: &Path, line: &str| {
            self.helm(helm, kubeconfig, &format!("{line} -n {helm}")).unwrap()
        };
        let greeting = |kubeconfig: &Path| {
            self.0
                .kubectl(kubeconfig)
                .run(&format!("-n {helm} get deploy -o jsonpath={{..args[0]}}"))
        };
        let history = run(first, "history store");
        for (line, expected) in [
            (
                format!("install store {chart} --create-namespace --skip-crds --set=greeting=moin,pages=1"),
                "moin",
            ),
            (
                format!("upgrade store {chart} --set=greeting=servus,pages=2"),
                "servus",
            ),
            ("rollback store 1".to_owned(), "moin"),
            ("uninstall store".to_owned(), ""),
        ] {
            run(&second, &line);
            assert_eq!([greeting(first), greeting(&second)], ["ahoy", expected], "{line}");
            assert_eq!(run(first, "history store"), history, "{line}");
        }
        self.1.admin.run(&format!("delete subscription {name}"));
    }

    fn helm_delivers_and_uninstalls(&self, helm: &str) {
        let kubeconfig = self.scoped(helm);
        let run = |line: &str| self.helm(helm, &kubeconfig, &format!("{line} -n {helm}"));
        let chart = data("charts/store");
        let greets = |greeting| {
            self.member_shows(
                &format!("-n {helm} get deploy store -o jsonpath={{..args[0]}}"),
                greeting,
            );
        };
        run(&format!("install store {chart} --create-namespace --skip-crds")).unwrap();
        self.1.admin.run(&format!(
            "wait subscription {helm} --for=condition=Available --timeout=2m"
        ));
        greets("hello");
        self.member_shows(
            &format!("-n {helm} get cm -l app -o jsonpath={{.items[11].kind}}"),
            "ConfigMap",
        );
        run(&format!("upgrade store {chart} --set=greeting=ahoy,pages=1")).unwrap();
        greets("ahoy");
        self.member_shows(&format!("-n {helm} get cm -l app -o name"), "configmap/page-0");
        contains(&run("list").unwrap(), &["store", "deployed"]);
        self.a_second_release_of_the_same_name_changes_nothing(helm, &kubeconfig);
        let hook = run(&format!("upgrade store {chart} --set=hook=true --timeout=1m"));
        contains(&hook.unwrap_err(), &["--no-hooks"]);
        run("rollback store 1").unwrap();
        greets("hello");
        self.member_shows(&format!("-n {helm} get secrets -o name"), "secret/store");
        let feeds = || {
            self.1
                .admin
                .run(&format!("get subs {helm} -o jsonpath={{.spec.feeds[*].name}}"))
        };
        assert!(!feeds().contains("sh.helm"), "{}", feeds());
        run("uninstall store").unwrap();
        assert_eq!(feeds(), helm, "as in a cluster, the namespace stays");
        self.member_shows(
            &format!("-n {helm} get deploy,secrets,cm -l clusternet.io/created-by -o name"),
            "",
        );
        self.0
            .kubectl(&kubeconfig)
            .run(&format!("delete namespace {helm} --timeout=2m"));
        self.member_shows(&format!("get namespace {helm} --ignore-not-found -o name"), "");
    }
}
