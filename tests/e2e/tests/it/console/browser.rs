//! A user's walk through the demo. With `TOMBOLO_SCREENSHOTS`, the pages are saved in that folder.

use std::time::SystemTime;

use e2e::{Bench, Browser, ENTER, Up, contains, wait_for};
use serde_json::json;

use super::hostile::{self, MARKUP};
use super::{LIMIT, apply, check_page, login_in};

const TEMPLATES: &str = include_str!("../../../../../examples/rollout/templates.yaml");
const SUBSCRIPTION: &str = include_str!("../../../../../examples/rollout/subscription.yaml");
const ROLLOUT: &str = include_str!("../../../../../examples/rollout/rollout.yaml");

struct Visit {
    browser: Browser,
    origin: String,
    up: Up,
}

impl Visit {
    fn open(&self, path: &str) {
        self.browser.open(&format!("{}{path}", self.origin));
    }

    fn check_page(&self, name: &str) {
        check_page(&self.browser, name);
    }

    /// Reads the preview that a button leads to, and confirms it.
    fn confirm(&self, button: &str, input: &str, expected: &str) {
        self.browser.follow(button);
        if !input.is_empty() {
            self.browser.await_text("label", "");
            self.browser
                .evaluate("document.querySelector('label input').value = ''");
            self.browser.press("label input", &format!("{input}{ENTER}"));
        }
        self.browser.await_text("main:has(#confirm)", expected);
        self.check_page(&button.to_lowercase());
        self.browser.press("#confirm button", ENTER);
        self.browser.await_text("#live", "Live");
    }
}

#[test]
fn a_user_undoes_a_broken_rollout_searches_and_sees_markup_as_text() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--demo"]);
    let Some(browser) = Browser::start(up.folder.path()) else {
        return;
    };
    let (login, origin) = wait_for("the console's URL", LIMIT, || login_in(&up.process.output()));
    contains(
        &up.process.output(),
        &["web 1/1 in airport, web 3/3 in harbor", "pods in 3 clusters"],
    );
    let mut visit = Visit { browser, origin, up };
    visit.open("/");
    visit.browser.await_text("main", "tombolo console");
    visit.check_page("login");
    visit.browser.open(&login);
    visit.browser.await_text("#clusters .ok", "member-3");

    on_call(&visit);
    broken_rollout(&visit);
    search(&visit);
    search_views(&visit);
    lists_and_actions(&visit);
    edge(&visit);
    secrets_overrides_and_history(&visit);
    markup(&visit);

    frozen_hub(&visit);
    restart_with_default_permissions(&mut visit);
    visit.browser.press("footer button", ENTER);
    visit.browser.await_text("h1", "Log in");
}

fn broken_rollout(visit: &Visit) {
    let (browser, kubectl) = (&visit.browser, visit.up.kubectl());
    let rollout = ROLLOUT.replace("onFailure: RollBack", "onFailure: Pause");
    kubectl.with_input(
        "apply -f -",
        &rollout.replace("progressDeadline: 10s", "progressDeadline: 10m"),
    );
    apply(&visit.up, TEMPLATES, &[]);
    kubectl.with_input("apply -f -", SUBSCRIPTION);
    // The link appears without a reload.
    browser.follow("default/shop");
    browser.await_text("#rollout dd .ok", "Complete");
    browser.await_text("#readiness .ok", "2/2 ready");
    browser.await_text("#placement", "chosen");
    visit.confirm("Pause", "", "nothing rolls back by itself");
    visit.confirm("Resume", "", "continues");
    browser.await_text("#pause", "Pause");

    browser.evaluate("window.isSameDocument = true");
    let annotations = "      annotations: {members.tombolo.io/fail: ImagePullBackOff}\n    spec:";
    apply(
        &visit.up,
        &TEMPLATES
            .replace("nginx:1.28", "nginx:1.82")
            .replace("    spec:", annotations),
        &[],
    );
    browser.await_text("#problems .error", "ImagePullBackOff");
    browser.await_text("#heading .error", "still serving");
    browser.await_text("#serving tr:has(.error)", "member-1");
    browser.await_text("#serving", "because onFailure is Pause");
    browser.await_text("#serving .deadline", "in ");
    browser.await_text(".waves .error", "1 failing");
    kubectl.run(r#"patch rollout shop --type=merge -p {"spec":{"progressDeadline":"1s"}}"#);
    browser.await_text("#rollout dd .error", "Failed");
    browser.await_text(".waves .error", "1 failed");
    assert_eq!(browser.evaluate("window.isSameDocument"), true);
    browser.emulate(1280, "light");
    let color = browser.evaluate("getComputedStyle(document.querySelector('#heading .error .state')).color");
    assert_eq!(color, "rgb(196, 38, 46)");
    visit.check_page("application");
    visit.open("/");
    browser.await_text("#problems", "ImagePullBackOff");
    browser.await_text("#rollouts .error", "Failed");
    browser.await_text("#clusters .tiles .error", "1 application failing");
    visit.check_page("overview");

    browser.follow("Rollout default/shop failed");
    kubectl.run(r#"patch rollout shop --type=merge -p {"spec":{"progressDeadline":"10m"}}"#);
    visit.confirm("Undo", "", "image: nginx:1.82");
    browser.await_text("#rollout dd", "Rolled back");
    browser.await_text("#heading .ok", "Available");
    let image = "-n shop get deployment web -o jsonpath={.spec.template.spec.containers[0].image}";
    assert_eq!(visit.up.member("member-1").run(image), "nginx:1.28");
}

/// From the overview to a failing pod's log, and what can be done from there.
fn on_call(visit: &Visit) {
    let (browser, member) = (&visit.browser, visit.up.member("member-1"));
    let crashing = "nginx:1.28\n          command: [echo, no database]";
    let app = TEMPLATES.replace("shop", "till").replace("nginx:1.28", crashing);
    apply(&visit.up, &app, &["--subscription", "till", "--to-all"]);
    visit.open("/");
    browser.await_text("#problems li.error:first-child", "CrashLoopBackOff");
    browser.follow("default/till");
    browser.press("#objects tr:has(.depth-2):has(.error) a[href^='/logs']", ENTER);
    browser.await_text(".merged", "no database");
    browser.await_text("#logs", "from 1 container.");

    let pod = browser.evaluate("document.querySelector('h1').innerText");
    browser.await_text("#logs .notice.error", "is failing");
    browser.follow("Pod");
    browser.await_text("#summary", "Restarts");
    let pod_page = browser.evaluate("location.href");
    visit.confirm("Delete", "", "replaces it");
    browser.await_text(".context", "ReplicaSet");
    wait_for("the deleted pod's page", LIMIT, || {
        let html = browser
            .evaluate(&format!("fetch({pod_page}).then(it => it.text())"))
            .to_string();
        html.contains("Last status").then_some(()).ok_or(html)
    });
    // The pod is not found between its deletion and the record of that.
    browser.errors();
    browser.open(pod_page.as_str().unwrap());
    visit.check_page("deleted");
    browser.follow("History");
    browser.await_text(".timeline", "deleted in member-");
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "oom"}, "type": "Warning", "reason": "SystemOOM",
        "message": MARKUP, "involvedObject": {"kind": "Node", "name": "member-1-node-1"},
    });
    member.with_input("create -f -", &event.to_string());
    visit.open("/clusters/member-1");
    browser.await_text("#unhealthy-pods", "CrashLoopBackOff");
    browser.await_text("#warning-events", MARKUP);
    visit.check_page("unhealthy");
    visit.open("/applications/default/till");
    browser.follow("All logs");
    wait_for("the pod's replacement", LIMIT, || {
        let text = browser.evaluate("document.body.innerText").to_string();
        (text.contains("from 6 containers") && !text.contains(pod.as_str().unwrap()))
            .then_some(())
            .ok_or(text)
    });
    visit.check_page("logs");
    browser.press("#filter input", "MEMBER-2 simulated");
    browser.await_text("#download[href*=simulated]", "");
    assert_eq!(
        browser.evaluate("document.querySelectorAll('.merged span').length"),
        2
    );
    let file = browser.evaluate("fetch(document.querySelector('#download').href).then(it => it.text())");
    let lines = file.as_str().unwrap().lines();
    assert_eq!(
        Vec::from_iter(lines.map(|it| it.contains("[member-2/web-"))),
        [true; 2],
        "{file}"
    );
    browser.follow("Stop following");
    browser.await_text("html:not(:has(script)) .merged", "member-2/web-");

    visit.open("/object?cluster=member-1&apiVersion=apps/v1&kind=Deployment&namespace=till&name=web");
    visit.confirm("Restart", "", "rolling update");
    visit.open("/applications/default/till?cluster=member-1");
    browser.await_text("#objects tr:has([href*=Deployment])", "As delivered");
    visit
        .up
        .ours(&["clusters", "pause", "member-1", "--reason", MARKUP]);
    member.run("-n till set image deployment/web web=nginx:fixed");
    browser.await_text("#objects .diff .added", "image: nginx:fixed");
    browser.await_text("#problems .warning", "paused by kubernetes-admin since");
    visit.check_page("objects");
    visit.open("/clusters/member-1");
    browser.await_text("#connection", MARKUP);
    visit.check_page("paused");
    visit.up.ours(&["clusters", "resume", "member-1", "--yes"]);
    member.run("-n till wait deployment web --timeout=2m --for=jsonpath={..containers[0].image}=nginx:1.28");
    contains(
        &member.run("-n till get deployment web -o yaml"),
        &["restartedAt"],
    );
    e2e::cli::expect(&visit.up, "delete -f app.yaml --subscription till", 0, &[]);
}

fn search(visit: &Visit) {
    let browser = &visit.browser;
    visit.open("/search");
    visit.check_page("search-empty");
    browser.press("input", "kind:deployment ns:web");
    browser.await_text("#results h2", "3 objects");
    assert_eq!(
        browser.evaluate("location.search"),
        "?q=kind%3Adeployment+ns%3Aweb"
    );
    visit
        .up
        .ours(&["scale", "deployment/nginx", "-n", "web", "--replicas", "3"]);
    browser.await_text("#results .ok", "3/3 ready");
    assert_eq!(
        browser.evaluate("document.activeElement.value"),
        "kind:deployment ns:web"
    );
    visit.check_page("search");
    browser.follow("nginx");
    browser.await_text("#yaml", "image: nginx:1.29");
    browser.await_text("#dependents", "ReplicaSet");
    visit.check_page("deployment");
    browser.press("#dependents tr:last-child a", ENTER);
    browser.await_text("#owners", "Deployment");
    browser.await_text("#logs", "simulated by tombolo");
    browser.await_text("#summary", "nginx:1.29");
    visit.check_page("pod");
    visit.open("/search?q=staus.phase:Running");
    browser.await_text("#results .warning", "staus.phase");
}

fn search_views(visit: &Visit) {
    let browser = &visit.browser;
    visit.open("/search?q=kind:pod");
    browser.follow("Counts");
    browser.follow("image");
    browser.await_text(".bars", "nginx:1.29\n9");
    visit.check_page("counts");
    let download = "fetch(document.querySelector('#download-csv').href).then(it => it.text())";
    contains(
        browser.evaluate(download).as_str().unwrap(),
        &["IMAGE,COUNT\r\n", "nginx:1.29,9\r\n"],
    );
    visit.open("/search?q=kind:deployment+ns:web&since=1h");
    browser.await_text(".timeline", "spec.replicas: 2 -> 3");
    visit.check_page("history");
    visit
        .up
        .member("member-2")
        .run("-n web label deployment nginx local=yes");
    visit.open("/object?cluster=member-1&apiVersion=apps/v1&kind=Deployment&namespace=web&name=nginx");
    browser.follow("Compare");
    browser.await_text("#results tr:has(.warning)", "member-2");
    browser.await_text("#results tr:has(.warning)", "labels.local");
    visit.check_page("comparison");
}

fn lists_and_actions(visit: &Visit) {
    let (browser, kubectl) = (&visit.browser, visit.up.kubectl());
    visit.open("/clusters/member-2");
    browser.follow("Label");
    browser.press("label input", &format!("demo-{ENTER}"));
    browser.await_text("#changes tr:has(.warning)", "default/nginx");
    browser.await_text("#effect .error", "Namespace web (in member-2)");
    browser.press("label input", " more=input");
    assert_eq!(
        browser.evaluate("document.querySelector('#confirm').checkVisibility()"),
        false
    );
    browser.follow("Cancel");
    visit.confirm("Label", "env=prod", "labels.env");
    visit.confirm("Cordon", "", "default/nginx");
    visit.open("/clusters?group=env&sort=-name");
    browser.await_text("tbody tr:first-child", "env=prod");
    browser.await_text("tbody tr:nth-child(2)", "Cordoned");
    browser.await_text("tbody tr:nth-child(4)", "member-3");
    visit.check_page("clusters");
    browser.follow("member-2");
    visit.confirm("Uncordon", "", "placed here again");

    visit.open("/applications");
    browser.await_text("tr:has([href$=checkout]) .ok", "Available");
    browser.await_text("tr:has([href$=baseline])", "Add the baseline");
    assert_eq!(browser.evaluate("document.querySelectorAll('.tabs').length"), 0);
    visit.check_page("applications");
    browser.follow("default/baseline");
    visit.confirm("Suspend", "", "Add the baseline");
    assert_eq!(
        kubectl.run("get source baseline -o jsonpath={.spec.suspend}"),
        "true"
    );
    visit.confirm("Resume", "", "fetched now");
    kubectl.run("annotate subscription nginx apps.tombolo.io/depends-on=baseline");
    visit.open("/applications/default/nginx");
    visit.confirm("Scale", "1", "from 3 to 1, in each of 3 clusters");
    browser.await_text("#readiness tbody tr:only-child", "1/1 ready");
    visit.confirm("Sync", "", "In 3 clusters");
    contains(
        &kubectl.run("get subscription nginx -o yaml"),
        &["apps.tombolo.io/sync"],
    );
    assert_eq!(
        browser.evaluate("document.querySelector('#dependencies svg').ariaLabel"),
        "nginx depends on baseline"
    );
    visit.check_page("dependencies");
}

/// The console of `up` freezes with its hub. One in another process notices that the hub has.
fn frozen_hub(visit: &Visit) {
    let browser = &visit.browser;
    let mut command = e2e::tombolo(
        &visit.up.bench,
        &["console", "--listen=127.0.0.1:0", "--data-dir"],
    );
    let separate = e2e::Process::start("console", command.arg(visit.up.data()), visit.up.folder.path());
    let (login, _) = wait_for("its URL", LIMIT, || login_in(&separate.output()));
    for (url, expected) in [
        (&login, "The hub does not respond"),
        (&visit.origin, "Disconnected"),
    ] {
        browser.open(url);
        for (signal, state) in [("-CONT", "Live"), ("-STOP", expected), ("-CONT", "Live")] {
            let mut kill = std::process::Command::new("kill");
            assert!(
                kill.args([signal, &visit.up.process.id().to_string()])
                    .status()
                    .unwrap()
                    .success()
            );
            browser.await_text("#live", state);
        }
    }
}

fn edge(visit: &Visit) {
    let (browser, kubectl) = (&visit.browser, visit.up.kubectl());
    visit.open("/clusters/member-3");
    browser.await_text("#connection", "Connected");
    browser.await_text("#applications", "default/nginx");
    browser.await_text("#node-pools", "2 of 2 ready");
    browser.await_text("#node-pools .ok", "member-3-node-3");
    browser.await_text("#workloads-per-pool .ok", "Ready");
    visit.check_page("cluster");
    visit.open("/clusters/member-1");
    browser.await_text("#node-pools", "No node pools");

    // The hub's own edge, where the test can write what kubelets, agents and a dock would.
    visit.open("/hub");
    kubectl.run("create namespace raven-system");
    kubectl.run("-n kube-system create configmap raven-cfg --from-literal=enable-l3-tunnel=true");
    let create = |object: serde_json::Value| kubectl.with_input("create -f -", &object.to_string());
    create(
        json!({"apiVersion": "apps.openyurt.io/v1beta2", "kind": "NodePool", "metadata": {"name": "north"}, "spec": {"type": "Cloud", "enableLeaderElection": true}}),
    );
    let regions = ["cloud", "plant", "shop", "annex"];
    for (index, name) in regions.into_iter().enumerate() {
        let ready = json!({"type": "Ready", "status": if name == "annex" { "Unknown" } else { "True" }});
        create(json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": name, "labels": {"apps.openyurt.io/nodepool": "north", "raven.openyurt.io/gateway": name}},
            "status": {"conditions": [ready], "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{index}")}]},
        }));
        let endpoint = json!({"nodeName": name, "type": "tunnel", "underNAT": index > 0, "publicIP": format!("203.0.113.1{index}")});
        create(json!({
            "apiVersion": "raven.openyurt.io/v1beta1", "kind": "Gateway", "metadata": {"name": name},
            "spec": {"tunnelConfig": {"Replicas": 1}, "endpoints": [endpoint]},
        }));
    }
    for name in &regions[..3] {
        let paths = regions
            .iter()
            .filter(|it| *it != name)
            .map(|other| match [*name, *other] {
                [_, "annex"] => {
                    json!({"gateway": other, "kind": "Down", "cause": "it has no elected endpoint"})
                }
                ["cloud", _] | [_, "cloud"] => json!({"gateway": other, "node": other, "kind": "Direct"}),
                _ => json!({"gateway": other, "node": other, "kind": "Relayed", "relay": "cloud"}),
            });
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let report = json!({"node": name, "endpoint": name, "gateway": name, "time": time, "paths": paths.collect::<Vec<_>>()});
        let metadata = json!({"namespace": "raven-system", "name": format!("{name}.raven-report"), "annotations": {"raven.openyurt.io/report": report.to_string()}});
        create(json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata}));
    }
    browser.await_text("#gateways td .warning", "relayed by cloud");
    assert_eq!(
        browser.evaluate("document.querySelectorAll('.network line').length"),
        6
    );
    kubectl.with_input(
        "apply -f -",
        include_str!("../../../../../examples/devices/valve.yaml"),
    );
    let status = json!({"status": {"synced": true, "deviceProperties": {"Opening": {"name": "Opening", "actualValue": "70"}}}});
    kubectl.run(&format!(
        "patch device main-valve --subresource=status --type=merge -p {status}"
    ));
    browser.await_text("#devices", "Opening = 70 (desired 75)");
    browser.await_text("#node-pools .warning", "annex");
    browser.await_text("#node-pools .ok", "");
    visit.check_page("hub");
}

fn secrets_overrides_and_history(visit: &Visit) {
    let browser = &visit.browser;
    let app = |color: &str| {
        let metadata = json!({"namespace": "default", "name": "settings"});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"password": "hunter2"}});
        let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"color": color, "size": "small"}});
        let flags = [
            "--subscription",
            "settings",
            "--to",
            "clusters.clusternet.io/cluster-name!=member-3",
        ];
        apply(&visit.up, &format!("{secret}\n---\n{config}"), &flags);
    };
    // These come first, so that they make no revision of their own.
    for (kind, patch) in [
        ("Secret", json!({"data": {"password": "aHVudGVyMw=="}})),
        ("ConfigMap", json!({"data": {"size": "large"}})),
    ] {
        let feed = json!({"apiVersion": "v1", "kind": kind, "namespace": "default", "name": "settings"});
        let overrides = json!([{"name": "o", "type": "MergePatch", "value": patch.to_string()}]);
        let policy = json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Globalization", "metadata": {"name": kind.to_lowercase()},
            "spec": {"overridePolicy": "ApplyNow", "feed": feed, "overrides": overrides},
        });
        visit.up.kubectl().with_input("apply -f -", &policy.to_string());
    }
    app("green");
    app("purple");
    let has_no_secret = || {
        let html = browser.evaluate("document.documentElement.outerHTML").to_string();
        assert!(!html.contains("hunter") && !html.contains("aHVudGVy"), "{html}");
    };
    visit.open("/applications/default/settings");
    browser.await_text("#overrides", "data.size: small -> large");
    browser.await_text("#overrides", "data.password: ");
    browser.await_text("#placement", "unmatched");
    browser.await_text("#heading .ok", "Available");
    has_no_secret();
    visit.check_page("overrides");
    browser.await_text("#revisions", "admin");
    browser.await_text("#serving", "revision 2");
    browser.follow("Undo");
    browser.await_text(".diff .added", "color: green");
    app("orange");
    browser.press("#confirm button", ENTER);
    browser.await_text("main", "has changed since the preview");
    browser.follow("Back");
    browser.follow("Revision 3");
    browser.await_text(".diff .added", "color: orange");
    visit.check_page("revision");
    browser.follow("settings");
    visit.confirm("Undo", "", "color: purple");
    wait_for("the previous revision", LIMIT, || {
        let color = visit
            .up
            .member("member-1")
            .run("get configmap settings -o jsonpath={.data.color}");
        (color == "purple").then_some(()).ok_or(color)
    });
    // Search does not have Secrets, so this one comes from the member.
    browser.press("#readiness a[href*='kind=Secret']", ENTER);
    browser.await_text("#yaml", "password: (masked)");
    has_no_secret();
}

/// Only the demo's members allow everything.
fn restart_with_default_permissions(visit: &mut Visit) {
    visit.up.stay_here(&["--members", "3"]);
    let browser = &visit.browser;
    visit
        .up
        .kill_and(|_| browser.await_text("#live.error", "Disconnected"));
    (_, visit.origin) = wait_for("the console's URL", LIMIT, || {
        login_in(&visit.up.process.output())
    });
    browser.open(visit.up.ours(&["console"]).trim());
    visit.open("/clusters/member-3");
    browser.await_text("#node-pools", "2 of 2 ready");
    browser.await_text("#devices", "There are none");
    visit.open("/clusters/member-1");
    browser.await_text("#node-pools", "No node pools");

    let role = |name: &str| json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}});
    apply(
        &visit.up,
        &format!("{}\n---\n{}", role("one"), role("two")),
        &["--subscription", "roles", "--to-all"],
    );
    visit.open("/applications/default/roles");
    browser.await_text("#readiness .error", "clusterroles");
    assert_eq!(
        browser.evaluate("document.querySelector('#readiness tbody').innerText.includes('ClusterRole ')"),
        false
    );
    visit.check_page("refused");
}

fn markup(visit: &Visit) {
    let browser = &visit.browser;
    visit
        .up
        .kubectl()
        .with_input("apply -f -", &hostile::start().to_string());
    visit.open("/search?q=kind:pod+cluster:hostile");
    browser.await_text("#results", MARKUP);
    visit.check_page("hostile-search");
    browser.follow("marked");
    browser.await_text("#labels", MARKUP);
    browser.await_text("#events", MARKUP);
    visit.check_page("hostile-pod");

    let container = json!({"name": "c", "image": "busybox", "command": ["echo", MARKUP]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "talker"}, "spec": {"restartPolicy": "Never", "containers": [container]}});
    visit
        .up
        .member("member-1")
        .with_input("create -f -", &pod.to_string());
    visit.open("/object?cluster=member-1&apiVersion=v1&kind=Pod&namespace=default&name=talker");
    browser.await_text("#logs", MARKUP);
    visit.check_page("hostile-log");
    browser.follow("All logs");
    browser.await_text(".merged", MARKUP);
}
