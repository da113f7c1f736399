//! A console for two Teams, with a real OpenID provider.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use e2e::{Bench, Browser, ENTER, Process, Up, contains, free_ports, tombolo, wait_for};
use serde_json::json;

use super::visitor::Visitor;
use super::{LIMIT, apply, check_page};

const TEAMS: &str = include_str!("../../../../../examples/teams/teams.yaml");
const APP: &str = include_str!("../../../../../examples/teams/app.yaml");
const WEB: &str = "/applications/store/web";
/// The provider puts users into the group of their domain.
const STORE_USER: &str = "developer@store-developers";
const BILLING_USER: &str = "developer@billing-developers";

struct Provider {
    url: String,
    folder: tempfile::TempDir,
    _process: Process,
}

impl Provider {
    fn start(bench: &Bench) -> Self {
        let (port, folder) = (free_ports(), tempfile::tempdir().unwrap());
        let mut command = Command::new(bench.realkube.join("bin/oidc-provider"));
        let process = Process::start("provider", command.arg(port.to_string()), folder.path());
        // As an editor on Windows saves it.
        std::fs::write(folder.path().join("secret"), "\u{feff}console-secret\r\n").unwrap();
        let provider = Self {
            url: format!("http://127.0.0.1:{port}"),
            folder,
            _process: process,
        };
        provider
            .visitor(&provider.url, "probe")
            .await_text("/oidc/.well-known/openid-configuration", "jwks_uri");
        provider
    }

    fn flags(&self, prefix: &str) -> Vec<String> {
        vec![
            format!("--{prefix}oidc-issuer-url={}/oidc", self.url),
            format!("--{prefix}oidc-client-id=console"),
            format!(
                "--{prefix}oidc-client-secret-file={}",
                self.folder.path().join("secret").display()
            ),
        ]
    }

    fn visitor(&self, origin: &str, name: &str) -> Visitor {
        Visitor {
            origin: origin.to_owned(),
            jar: self.folder.path().join(name),
        }
    }

    /// Returns the URL that the provider sends the user back to.
    fn authorize(visitor: &Visitor, next: &str, user: &str) -> String {
        let callback = |url: String| visitor.location(&format!("{url}&user={user}"));
        let mut url = visitor.location(&format!("/login?next={next}"));
        // The first sign-in shows the console that this provider wants consent.
        if !url.contains("prompt=consent") {
            url = visitor.location(&callback(url));
        }
        callback(url)
    }

    fn sign_in(&self, origin: &str, user: &str) -> Visitor {
        let visitor = self.visitor(origin, user);
        assert_eq!(
            visitor.location(&Self::authorize(&visitor, "/hub", user)),
            format!("{origin}/hub")
        );
        visitor
    }

    fn post(&self, path: &str) {
        assert_eq!(
            self.visitor(&self.url, "probe").status(path, &["-X", "POST"]),
            200
        );
    }
}

/// Gives each Team an application. That of `store` has a new version, whose second wave waits for approval.
fn deliver(up: &Up) {
    let kubectl = up.kubectl();
    let teams = TEAMS.replace(
        "ServiceAccount, namespace: default, name: store-developer",
        "Group, name: store-developers",
    );
    kubectl.with_input("apply -f -", &teams);
    kubectl.run("wait team store billing --for=condition=Ready --timeout=2m");
    kubectl
        .run("-n store create rolebinding approvers --clusterrole=tombolo:approver --group=store-developers");
    apply(
        up,
        &APP.replace("name: web", "name: invoices"),
        &["-n", "billing", "--subscription", "invoices", "--to-all"],
    );
    apply(up, APP, &["-n", "store", "--subscription", "web", "--to-all"]);
    kubectl.run("-n store wait subscription web --for=condition=Available --timeout=2m");
    let spec = json!({"subscription": "web", "waves": [{"name": "canary", "count": 1}, {"name": "rest", "count": 1, "approval": true}]});
    let rollout = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Rollout", "metadata": {"name": "web"}, "spec": spec});
    kubectl.with_input("-n store apply -f -", &rollout.to_string());
    kubectl.run("-n store wait rollout web --for=jsonpath={.status.phase}=Complete --timeout=2m");
    let next = APP
        .replace("nginx:1.28", "nginx:1.29")
        .replace("example-password", "example-passphrase");
    apply(up, &next, &["-n", "store", "--subscription", "web"]);
    kubectl.run("-n store wait rollout web --for=jsonpath={.status.currentWave}=2 --timeout=2m");
}

fn await_images(up: &Up, expected: [&str; 2]) {
    wait_for("the images", LIMIT, || {
        let get = |it| {
            up.member(it)
                .run("-n store get deployment web -o jsonpath={..image}")
        };
        let mut images = ["member-1", "member-2"].map(get);
        images.sort();
        (images == expected).then_some(()).ok_or(format!("{images:?}"))
    });
}

fn action(up: &Up, verb: &str) -> String {
    let version = up
        .kubectl()
        .run("-n store get rollout web -o jsonpath={.status.targetVersion}");
    format!("{WEB}/{verb}?rollout=web&version={version}")
}

fn assert_lacks(page: &str, texts: &[&str]) {
    texts
        .iter()
        .for_each(|text| assert!(!page.contains(text), "{text:?} in {page}"));
}

fn tls_flags(folder: &Path) -> [String; 2] {
    let [certificate, key] = ["tls.crt", "tls.key"].map(|it| folder.join(it).display().to_string());
    let line = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=console -out";
    let created = Command::new("openssl")
        .args(line.split(' '))
        .args([&certificate, "-keyout", &key])
        .output();
    assert!(created.unwrap().status.success());
    [
        format!("--console-tls-cert-file={certificate}"),
        format!("--console-tls-private-key-file={key}"),
    ]
}

#[test]
fn two_teams_share_a_console_in_the_browser() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let (provider, address) = (Provider::start(&bench), format!("127.0.0.1:{}", free_ports()));
    let Some(browser) = Browser::start(provider.folder.path()) else {
        return;
    };
    let origin = format!("https://{address}");
    let mut flags = provider.flags("console-");
    flags.extend(tls_flags(provider.folder.path()));
    flags.extend([
        format!("--console-listen={address}"),
        format!("--console-url={origin}"),
    ]);
    flags.extend(["--members=3", "--admin-namespaces=default"].map(str::to_owned));
    let up = Up::start(&bench, &Vec::from_iter(flags.iter().map(String::as_str)));
    deliver(&up);
    strangers_learn_nothing(&up, &provider, &origin);
    let open = |path: &str| browser.open(&format!("{origin}{path}"));
    let sign_in = |path: &str, user: &str| {
        open(path);
        browser.follow("Sign in");
        browser.press("input[name=user]", &format!("{user}{ENTER}"));
        browser.await_text("#user", user);
    };
    let source = || browser.evaluate("document.documentElement.outerHTML").to_string();

    sign_in("/", BILLING_USER);
    browser.await_text("#clusters", "member-3");
    browser.await_text("#applications", "billing/invoices");
    assert_lacks(&source(), &["store", "member-1"]);
    for verb in ["approve", "undo"] {
        open(&action(&up, verb));
        browser.await_text("h1", "Not allowed");
        let post = "fetch(location.href, {method: 'POST', body: `csrf=${document.querySelector('[name=csrf]').value}`}).then(it => it.status)";
        assert_eq!(browser.evaluate(post), 403, "{verb}");
    }
    browser.press("footer button", ENTER);
    browser.await_text("h1", "Log in");
    check_page(&browser, "sign-in");
    await_images(&up, ["nginx:1.28", "nginx:1.29"]);

    sign_in(WEB, STORE_USER);
    browser.await_text("#readiness", "approval");
    check_page(&browser, "approval");
    browser.follow("Approve");
    browser.await_text(".diff .added", "image: nginx:1.29");
    browser.await_text(".diff .added", "*** (after)");
    assert_lacks(&source(), &["example-pass", "ZXhhbXBsZS1wYXNz"]);
    check_page(&browser, "approve");
    browser.press("#confirm button", ENTER);
    browser.await_text("#rollout dd .ok", "Complete");
    await_images(&up, ["nginx:1.29"; 2]);
    browser.follow("Undo");
    browser.await_text(".diff .removed", "image: nginx:1.29");
    browser.await_text(".diff .added", "image: nginx:1.28");
    browser.press("#confirm button", ENTER);
    browser.await_text("#rollout dd", "Rolled back");
    await_images(&up, ["nginx:1.28"; 2]);
    contains(&up.process.output(), &["console action", STORE_USER]);

    open("/");
    browser.await_text("#applications", "store/web");
    assert_lacks(&source(), &["billing", "member-3"]);
    up.kubectl()
        .run(r#"patch team store --type=merge -p {"spec":{"members":[]}}"#);
    let revoked = Instant::now();
    browser.await_text("main", "you have no role");
    assert!(revoked.elapsed() < Duration::from_secs(60));
    check_page(&browser, "no-role");

    // The one-time login stays.
    browser.open(up.ours(&["console"]).trim());
    browser.await_text("#applications", "billing/invoices");
}

fn strangers_learn_nothing(up: &Up, provider: &Provider, origin: &str) {
    let stranger = provider.visitor(origin, "stranger");
    let (approve, revision) = (action(up, "approve"), format!("{WEB}/revisions/1"));
    let paths = [
        "/",
        "/hub",
        "/clusters",
        "/clusters/member-1",
        "/applications",
        WEB,
        &approve,
        &revision,
        "/logout",
        "/metrics",
        "/logs.txt?application=store/web",
        "/search?q=kind:pod",
        "/search.csv?q=kind:pod",
        "/object?cluster=member-1&apiVersion=v1&kind=Namespace&name=store",
    ];
    // Only the link back to the requested page differs.
    let body = |path: &str, arguments: &[&str]| {
        let response = stranger.request(path, arguments);
        assert!(
            response.starts_with("HTTP/2 401"),
            "{path} {arguments:?}: {response}"
        );
        let lines = response.split_once("\r\n\r\n").unwrap().1.lines();
        String::from_iter(lines.filter(|it| !it.contains("/login?next=")))
    };
    let expected = body("/nothing", &[]);
    for arguments in [&[][..], &["-H", "Accept: text/event-stream"], &["-d", "csrf="]] {
        paths
            .iter()
            .for_each(|path| assert_eq!(body(path, arguments), expected));
    }
    for path in ["/livez", "/readyz", "/static/console.css"] {
        assert_eq!(stranger.status(path, &[]), 200, "{path}");
    }
    // A callback works once, in the browser that started it, and returns only to the console.
    let user = provider.visitor(origin, "user");
    let callback = Provider::authorize(&user, "//example.com", STORE_USER);
    assert_eq!(stranger.status(&callback, &[]), 400);
    let response = user.request(&callback, &[]);
    contains(
        &response,
        &[
            &format!("location: {origin}/"),
            "__Host-",
            "HttpOnly; SameSite=Lax; Secure",
        ],
    );
    assert_eq!(user.status(&callback, &[]), 400);
    assert_eq!(
        stranger.status(&Provider::authorize(&stranger, "/", "system:admin"), &[]),
        403
    );
    assert_eq!(stranger.status("/", &[]), 401);
}

/// Runs `tombolo console` with only the permissions that the chart gives it.
fn serve_as_in_the_chart(up: &Up, provider: &Provider, address: &str) -> Process {
    let values = "image=none,console.enabled=true,console.url=https://none,console.issuerURL=none,console.clientID=none";
    let mut helm = Command::new(up.bench.realkube.join("bin/helm4"));
    helm.args(["template", "-s", "templates/console.yaml", "--set", values])
        .env("KUBECONFIG", up.data().join("kubeconfig"));
    let rendered = helm
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../deploy/charts/tombolo"
        ))
        .output()
        .unwrap();
    assert!(rendered.status.success(), "{rendered:?}");
    let kubectl = up.kubectl();
    kubectl.with_input("apply -f -", str::from_utf8(&rendered.stdout).unwrap());
    let mut config: serde_json::Value =
        serde_json::from_str(&kubectl.run("config view --raw -o json")).unwrap();
    config["users"][0]["user"] =
        json!({"token": kubectl.run("-n clusternet-system create token tombolo-console").trim()});
    let file = up.folder.path().join("console.kubeconfig");
    std::fs::write(&file, config.to_string()).unwrap();
    let mut command = tombolo(&up.bench, &["console", "--listen", address, "--kubeconfig"]);
    Process::start(
        "console",
        command.arg(file).args(provider.flags("")),
        up.folder.path(),
    )
}

#[test]
fn each_role_sees_only_its_own_and_follows_the_provider() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let (provider, address) = (Provider::start(&bench), format!("127.0.0.1:{}", free_ports()));
    let (up, origin) = (
        Up::start(&bench, &["--members=3", "--admin-namespaces=default"]),
        format!("http://{address}"),
    );
    deliver(&up);
    for role in ["admin", "operator"] {
        up.kubectl().run(&format!(
            "create clusterrolebinding {role}s --clusterrole=tombolo:fleet-{role} --group={role}s"
        ));
    }
    up.kubectl()
        .run(r#"patch team store --type=merge -p {"spec":{"viewers":[{"kind":"Group","name":"support"}]}}"#);
    let console = serve_as_in_the_chart(&up, &provider, &address);
    provider.visitor(&origin, "probe").await_text("/readyz", "ok");
    assert_lacks(&console.output(), &["token="]);
    let [admin, operator, viewer, store, billing, nobody] = [
        "a@admins",
        "a@operators",
        "a@support",
        STORE_USER,
        BILLING_USER,
        "a@guests",
    ]
    .map(|user| provider.sign_in(&origin, user));

    // The administrator fills every cache first.
    let pod = up
        .member("member-1")
        .run("-n store get pods -o jsonpath={.items[-1].metadata.name}");
    let pod = format!("/object?cluster=member-1&apiVersion=v1&kind=Pod&namespace=store&name={pod}");
    let approve = action(&up, "approve");
    for (path, text) in [
        ("/", "store/web"),
        ("/applications", "store/web"),
        ("/clusters", "member-1"),
        ("/clusters/member-2", "store/web"),
        (WEB, "nginx:1.29"),
        (&format!("{WEB}/revisions/2"), "nginx:1.29"),
        (&approve, "nginx:1.29"),
        (&pod, "simulated by tombolo"),
        (WEB, "As delivered"),
        ("/logs?application=store/web&follow=false", "simulated by tombolo"),
        (&pod.replace("/object", "/logs.txt"), "simulated by tombolo"),
    ] {
        admin.await_text(path, text);
        assert_lacks(
            &store.await_text(path, text),
            &["billing", "member-3", "example-pass"],
        );
        for outsider in [&billing, &nobody] {
            assert_lacks(&outsider.request(path, &[]), &[text]);
        }
    }
    for (path, text) in [
        ("/search?q=kind:pod", "<td>store<"),
        ("/search?q=kind:pod&count=namespace", "<dt>store<"),
        ("/search.csv?q=kind:pod", ",store,"),
    ] {
        admin.await_text(path, text);
        store.await_text(path, text);
        assert_lacks(&billing.await_text(path, "billing"), &[text]);
    }
    for visitor in [&operator, &viewer] {
        contains(
            &visitor.await_text(&approve, "nginx:1.29"),
            &["You may not read its content"],
        );
    }
    assert_lacks(&viewer.await_text(WEB, "approval"), &["Approve…", "Undo…"]);
    assert_eq!(viewer.status(&approve, &["-d", &viewer.csrf()]), 403);

    nobody.await_text("/", "with the groups guests");
    only_members_delete_a_pod(&pod, &store, [&viewer, &billing]);

    provider.post(&format!("/groups?user={STORE_USER}&group=billing-developers"));
    provider.post(&format!("/revoke?user={BILLING_USER}"));
    let changed = Instant::now();
    assert_lacks(&store.await_text("/", "billing/invoices"), &["store/web"]);
    billing.await_text("/", " 401 ");
    assert!(changed.elapsed() < Duration::from_secs(60));
    drop(provider._process);
    admin.await_text("/", "store/web");
}

fn only_members_delete_a_pod(pod: &str, member: &Visitor, others: [&Visitor; 2]) {
    let page = member.await_text(pod, "Delete…");
    let path = page
        .split(['"', '?'])
        .find(|it| it.ends_with("/delete-pod"))
        .unwrap();
    let action = pod.replace("/object", path);
    for other in others {
        let status = other.status(&action, &["-d", &other.csrf()]);
        assert!([403, 404].contains(&status), "{status}");
    }
    assert_lacks(
        &member.await_text(&action, "replaces it"),
        &["deployer", "may not"],
    );
    assert_eq!(member.status(&action, &["-d", &member.csrf()]), 303);
}
