//! `spec.report`: the statuses that a Git host gets while commits are delivered.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use e2e::cli::{eventually, expect};
use e2e::{Up, wait_for};
use fleet_api::kubernetes::SECRETS;
use fleet_client::{Hub, HubLocation, Namespaces};
use http::StatusCode;
use machinery::json::text;
use serde_json::{Value, json};

use super::revisions::{await_value, own, settings, write};
use super::{bench, git};

#[derive(Default)]
struct Host {
    /// As `PATH STATE: DESCRIPTION LINK`.
    posts: Vec<String>,
    is_down: bool,
}

fn serve(runtime: &tokio::runtime::Runtime, host: Arc<Mutex<Host>>) -> String {
    let listener = runtime
        .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
        .unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    runtime.spawn(kube_http::plain::serve(listener, 1 << 20, move |request| {
        let (mut host, body) = (
            host.locked(),
            serde_json::from_slice::<Value>(request.body()).unwrap(),
        );
        if host.is_down {
            return kube_http::plain::respond(StatusCode::BAD_GATEWAY, "text/plain", "");
        }
        let [state, description, link] = ["state", "description", "target_url"].map(|it| text(&body[it]));
        host.posts
            .push(format!("{} {state}: {description} {link}", request.uri()));
        kube_http::plain::respond(StatusCode::CREATED, "application/json", "{}")
    }));
    url
}

fn commit(up: &Up, object: Value) -> String {
    write(up, "deploy/app.yaml", &[object]);
    git(up, "-C deploy add .");
    git(up, "-C deploy commit --allow-empty -m change");
    let head = std::fs::read_to_string(up.folder.path().join("deploy/.git/refs/heads/main"));
    head.unwrap().trim().to_owned()
}

#[test]
fn each_commit_gets_its_status_once() {
    let (runtime, host) = (tokio::runtime::Runtime::new().unwrap(), Arc::default());
    let url = serve(&runtime, Arc::clone(&host));
    let await_post = |commit: &str, status: &str| {
        wait_for(status, Duration::from_mins(2), || {
            super::containing(
                host.locked().posts.join("\n"),
                &[&format!("/deploy/statuses/{commit} {status}")],
            )
        })
    };
    let mut up = Up::start(
        &bench(),
        &[
            "--members",
            "2",
            "--without=search,pools",
            "--allow-local-sources",
            "--console-listen=127.0.0.1:0",
            "--console-url=http://localhost:1",
        ],
    );
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "git"}, "stringData": {"token": "hunter2"}});
    runtime.block_on(async {
        let location = HubLocation {
            data_dir: Some(up.data()),
            ..HubLocation::default()
        };
        let hub = Hub::connect(&location, Namespaces::FromContext).await.unwrap();
        hub.client
            .create(&SECRETS, Some("default"), &secret)
            .await
            .unwrap();
    });
    git(&up, "init -b main deploy");
    let rollout = json!({"subscription": "web", "waves": [{"count": 1}, {"count": 1, "approval": true}]});
    write(&up, "deploy/rollout.yaml", &[own("Rollout", "web", &rollout)]);
    let first = commit(&up, settings("app", "1"));
    let add = format!(
        "source add web --to-all --url {}/deploy --insecure --report github --report-secret git --report-url {url}",
        up.folder.path().display()
    );
    expect(&up, &add, 0, &[]);
    eventually(&up, "get source web -o yaml", 0, &["reason: InvalidSpec"]);
    expect(&up, &format!("{add} --remote {url}"), 0, &[]);
    let waiting = "pending: wave 2 of 2, 1 of 2 clusters; waiting for approval http://localhost:1/applications/default/web";
    await_post(&first, waiting);

    let unchanged = commit(&up, settings("app", "1"));
    expect(&up, "source sync web", 0, &[]);
    await_post(&first, "error: superseded by main@");
    await_post(&unchanged, waiting);
    let broken = commit(&up, settings("Not_Valid", "2"));
    expect(&up, "source sync web", 1, &[]);
    await_post(&broken, "failure: ");
    wait_for("the posts are recorded", Duration::from_mins(2), || {
        let source = up.ours(&["get", "source", "web", "-o", "yaml"]);
        (!source.contains("posted: false")).then_some(()).ok_or(source)
    });

    host.locked().posts.clear();
    up.kill_and(|_| {});
    expect(&up, "source sync web", 1, &[]);
    host.locked().is_down = true;
    expect(&up, "rollout approve web", 0, &[]);
    await_value(&up, "app", ["1", "1"]);
    eventually(
        &up,
        "get source web -o yaml",
        0,
        &["reason: Unreachable", "state: Success"],
    );
    host.locked().is_down = false;
    let posts = await_post(&unchanged, "success: available in 2 of 2 clusters");
    assert_eq!(posts.lines().count(), 1, "{posts}");
    assert!(!up.process.output().contains("hunter2"));
}
