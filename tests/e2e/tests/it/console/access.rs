//! Who gets in, and with which permissions.

use e2e::{Bench, Process, Up, contains, tombolo, wait_for};
use serde_json::json;

use super::visitor::Visitor;
use super::{LIMIT, apply, login_in};

impl Visitor {
    fn log_in(&self, url: &str) -> u16 {
        self.status(url, &[])
    }
}

const PAUSE: &str = "/applications/default/shop/pause?rollout=shop";

#[test]
fn only_a_login_gets_in_and_only_with_its_own_permissions() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &[]);
    let (login, origin) = login_in(&up.process.output()).unwrap();
    let visitor = |origin: &str, name: &str| Visitor {
        origin: origin.to_owned(),
        jar: up.folder.path().join(name),
    };
    let (admin, stranger) = (visitor(&origin, "admin"), visitor(&origin, "stranger"));
    assert_eq!(admin.log_in(&login), 303);
    assert_eq!(stranger.log_in(&login), 401);
    for arguments in [
        &[][..],
        &["-H", "Accept: text/event-stream"],
        &["-d", "csrf="],
        &["-X", "POST", "-H", "Authorization: Bearer guess"],
    ] {
        for path in [
            "/",
            "/search?q=a",
            "/clusters/a",
            "/object",
            "/login",
            "/nothing",
            PAUSE,
        ] {
            assert_eq!(stranger.status(path, arguments), 401, "{path} {arguments:?}");
        }
    }
    let empty = admin.request("/", &[]);
    contains(
        &empty,
        &["default-src 'none'", "no-store", "tombolo join", "tombolo apply"],
    );
    assert_eq!(admin.status("/", &["-H", "Host: rebound.example.com"]), 403);
    for path in [
        "/nothing",
        "/clusters/none",
        "/applications/default/none",
        "/applications/..%2F..%2Fx/y",
    ] {
        assert_eq!(admin.status(path, &[]), 404, "{path}");
    }
    assert_eq!(stranger.log_in(up.ours(&["console"]).trim()), 303);
    assert_eq!(stranger.status("/logout", &["-d", &stranger.csrf()]), 303);
    assert_eq!(stranger.status("/", &[]), 401);

    writes_need_a_token_and_permission(&up, &admin);
}

fn writes_need_a_token_and_permission(up: &Up, admin: &Visitor) {
    for text in [
        include_str!("../../../../../examples/rollout/rollout.yaml"),
        include_str!("../../../../../examples/rollout/subscription.yaml"),
    ] {
        apply(up, text, &[]);
    }
    let paused = || up.kubectl().run("get rollout shop -o jsonpath={.spec.paused}") == "true";
    let csrf = admin.csrf();
    for arguments in [
        &["-d", ""][..],
        &["-d", "csrf=0"],
        &["-d", &csrf, "-H", "Origin: http://127.0.0.1:1"],
        &["-d", &csrf, "-X", "PUT"],
    ] {
        assert_eq!(admin.status(PAUSE, arguments), 403, "{arguments:?}");
    }
    contains(
        &admin.request(PAUSE, &[]),
        &[" 200 ", "No further cluster is updated"],
    );
    let stale = admin.request(
        "/applications/default/shop/undo?rollout=shop&version=old",
        &["-d", &csrf],
    );
    contains(&stale, &[" 409 ", "newer version"]);
    assert_eq!(
        admin.status("/applications/default/shop/undo?revision=1", &["-d", &csrf]),
        409
    );

    let served = serve_for_a_viewer(up);
    let (login, origin) = wait_for("its URL", LIMIT, || login_in(&served.output()));
    let viewer = Visitor {
        origin,
        jar: up.folder.path().join("viewer"),
    };
    assert_eq!(viewer.log_in(&login), 303);
    contains(
        &viewer.request("/", &[]),
        &[
            "default/shop",
            "No access",
            "managedclusters across namespaces (forbidden)",
        ],
    );
    contains(
        &viewer.request("/applications/default/shop", &[]),
        &[" 200 ", "To see all overrides"],
    );
    contains(
        &viewer.request("/search?q=a", &[]),
        &["The search failed", "forbidden"],
    );
    contains(
        &viewer.request(PAUSE, &["-d", &viewer.csrf()]),
        &[" 403 ", "cannot patch"],
    );
    assert!(!paused());
    assert_eq!(admin.status(PAUSE, &["-d", &csrf]), 303);
    assert!(paused());

    // Its watches are still open.
    up.kubectl().run("delete rolebinding viewer");
    wait_for("the permission is gone", LIMIT, || {
        let page = viewer.request("/applications/default/shop", &[]);
        page.starts_with("HTTP/1.1 403").then_some(()).ok_or(page)
    });
}

/// `tombolo console` for a user who may read the Subscriptions and Rollouts of one namespace.
fn serve_for_a_viewer(up: &Up) -> Process {
    let kubectl = up.kubectl();
    kubectl.run("create serviceaccount viewer");
    kubectl.run("create role viewer --verb=get,list,watch --resource=subscriptions,rollouts");
    kubectl.run("create rolebinding viewer --role=viewer --serviceaccount=default:viewer");
    let mut config: serde_json::Value =
        serde_json::from_str(&kubectl.run("config view --raw -o json")).unwrap();
    config["users"][0]["user"] = json!({"token": kubectl.run("create token viewer").trim()});
    // Beside the admin's, where the key of up's console is.
    let file = up.data().join("viewer.kubeconfig");
    std::fs::write(&file, config.to_string()).unwrap();
    Process::start(
        "console",
        tombolo(&up.bench, &["console", "--kubeconfig"]).arg(file),
        up.folder.path(),
    )
}
