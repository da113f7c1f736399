//! Tables for the pure parts, and posts to mocks that enforce each host's rules.

use bytes::Bytes;
use fleet_api::sources::CommitState::{self, Canceled, Failure, Pending, Success};
use http::{Request, Response};
use jiff::Timestamp;
use machinery::json::text;
use machinery::patch::merge_patch;

use super::progress::{APPLYING, Progress};
use super::*;
use crate::Target;
use crate::fetch::credentials::Credentials;

const TOKEN: &str = "hunter2";

fn source(patch: &Value) -> Value {
    let mut spec = json!({"url": "https://git.example/acme/app.git", "report": {"provider": "github", "secretRef": {"name": "git"}}});
    merge_patch(&mut spec, patch);
    json!({"metadata": {"namespace": "shop", "name": "web", "generation": 1}, "spec": spec})
}

fn update(all: &mut Vec<CommitStatus>, second: i64, id: &str, progress: Progress) -> Option<Duration> {
    outbox::update(
        all,
        &[(Target::new("refs/heads/main", id), progress)],
        Timestamp::from_second(second).unwrap(),
    )
}

fn status(state: CommitState, message: &str) -> CommitStatus {
    let mut all = Vec::new();
    update(&mut all, 0, "abc", Progress::new(state, "Any", message));
    all.remove(0)
}

/// Marks all statuses as posted, and describes those that were not.
fn drain(all: &mut [CommitStatus]) -> String {
    let posts = all.iter_mut().filter(|it| !it.posted).map(|it| {
        (it.posted, it.post_count) = (true, it.post_count + 1);
        format!("{} {:?} {}", it.id, it.state, it.message)
    });
    Vec::from_iter(posts).join(", ")
}

#[test]
fn only_news_about_a_commit_are_posted() {
    let mut all = Vec::new();
    for (second, id, state, reason, message, expected) in [
        (0, "a", Pending, "Progressing", "1", "a Pending 1"),
        (1, "a", Pending, "Progressing", "2", ""),
        (15, "a", Pending, "Progressing", "3", "a Pending 3"),
        (16, "a", Pending, "WaitingForApproval", "3", "a Pending 3"),
        (900, "a", Pending, APPLYING, "restart", ""),
        (901, "a", Pending, "WaitingForApproval", "3", ""),
        (
            902,
            "b",
            Success,
            "Available",
            "4",
            "a Canceled superseded by main@b, b Success 4",
        ),
        (999, "b", Failure, "NotAvailable", "a cluster fails later", ""),
        (999, "b", Success, "Available", "5", ""),
        (999, "b", Failure, "Modified", "undone", "b Failure undone"),
        (999, "a", Pending, APPLYING, "reset", "a Pending reset"),
    ] {
        update(&mut all, second, id, Progress::new(state, reason, message));
        assert_eq!(drain(&mut all), expected, "{second} {message}");
    }
    assert_eq!(all.len(), 1);
}

#[test]
fn a_commit_that_flaps_for_a_month_stays_within_githubs_limit() {
    let mut all = Vec::new();
    for step in 0..9_000 {
        update(
            &mut all,
            step * 300,
            "a",
            Progress::new([Pending, Failure][step as usize % 2], "Any", ""),
        );
        drain(&mut all);
    }
    update(
        &mut all,
        9_000 * 300,
        "a",
        Progress::new(Success, "Available", "done"),
    );
    assert_eq!(drain(&mut all), "a Success done");
    assert!(all[0].post_count < 1_000);
}

#[test]
fn a_long_outage_keeps_the_commit_that_the_host_shows_as_pending() {
    let mut all = vec![status(Pending, "")];
    drain(&mut all);
    for id in 0..200 {
        update(
            &mut all,
            id,
            &id.to_string(),
            Progress::new(Success, "Available", "done"),
        );
    }
    assert_eq!((all.len(), all[0].state, &*all[50].id), (51, Canceled, "199"));
}

#[test]
fn a_root_describes_its_worst_application() {
    let application = |name: &str, mut status: Value, reason: &str| {
        let is_synced = if reason == "Synced" { "True" } else { "False" };
        status["observedGeneration"] = json!(1);
        status["conditions"] = json!(
            ["Synced", "Ready"]
                .map(|it| json!({"type": it, "status": is_synced, "reason": reason, "message": "b: why"}))
        );
        let spec = json!({"format": (name == "root").then_some("flux")});
        let source = json!({"metadata": {"name": name, "generation": 1}, "spec": spec, "status": status});
        Application {
            source: source.into(),
            ..Application::default()
        }
    };
    let applied = |name, id| application(name, json!({"revision": {"id": id}}), "Synced");
    let refused = |id, reason| application("db", json!({"attemptedRevision": {"id": id}}), reason);
    let blocked = "1 of 3 applications available, 1 suspended; db: why";
    for (other, state, message) in [
        (
            applied("db", "b"),
            Success,
            "2 of 3 applications available, 1 suspended",
        ),
        (applied("db", "a"), Pending, "applying"),
        (Application::default(), Pending, "applying"),
        (refused("a", "Held"), Pending, "applying"),
        (refused("b", "Held"), Failure, blocked),
        (refused("b", "WaitingForDependency"), Pending, blocked),
    ] {
        let root = Application {
            children: vec![applied("web", "b"), other],
            suspended_children: 1,
            ..applied("root", "b")
        };
        let (_, found) = root.commits(&[]).remove(0);
        assert_eq!((found.state, &*found.message), (state, message));
    }
}

#[test]
fn a_commit_that_waits_keeps_its_status_while_the_repository_is_not_listed() {
    for (reason, expected) in [
        ("FetchFailed", ""),
        ("Suspended", ""),
        ("Synced", "abc Canceled superseded by a"),
    ] {
        let mut all = vec![
            CommitStatus {
                id: "a".to_owned(),
                ..status(Success, "")
            },
            status(Pending, ""),
        ];
        drain(&mut all);
        let synced = json!({"type": "Synced", "status": if reason == "Synced" { "True" } else { "False" }, "reason": reason});
        let source = json!({"status": {"revision": {"id": "a"}, "conditions": [synced]}}).into();
        let current = Application {
            source,
            ..Application::default()
        }
        .commits(&all);
        outbox::update(&mut all, &current, Timestamp::UNIX_EPOCH);
        assert_eq!(drain(&mut all), expected, "{reason}");
    }
}

#[test]
fn progress_comes_from_the_subscription_while_the_sources_status_lags() {
    let conditions = json!([{"type": "Synced", "status": "True"}, {"type": "Ready", "status": "False", "message": "outdated"}]);
    for (ready, expected) in [("False", "1 of 2 clusters; starting"), ("True", "applying")] {
        let ready = json!({"type": "Ready", "status": ready, "message": "starting"});
        let application = Application {
            source: json!({"status": {"revision": {"id": "a"}, "conditions": conditions}}).into(),
            subscription: json!({"status": {"bindingClusters": ["a/a", "b/b"], "completedReleases": 1, "conditions": [ready]}}).into(),
            ..Application::default()
        };
        assert_eq!(application.commits(&[])[0].1.message, expected);
    }
}

#[test]
fn the_api_follows_from_the_repository() {
    let table = "github git@github.com:a/b.git https://api.github.com/repos/a/b
        github https://x.ghe.com/a/b https://api.x.ghe.com/repos/a/b
        github https://h:8443/a/b/ https://h:8443/api/v3/repos/a/b
        gitlab ssh://git@h:2222/a/b/c.git https://h/api/v4/projects/a%2Fb%2Fc
        gitlab https://h/lab/a/b https://h/lab/api/v4/projects/a%2Fb https://h/lab/api/v4
        gitea https://h/a/b https://h/api/v1/repos/a/b
        gitea https://h/tea/a/b.git https://h/tea/api/v1/repos/a/b";
    for row in table.lines().map(|it| Vec::from_iter(it.split_whitespace())) {
        let source = source(&json!({"url": row[1], "report": {"provider": row[0], "url": row.get(3)}}));
        let request = Endpoint::new(&source, Some("shop"), None)
            .unwrap()
            .request(&status(Success, ""), TOKEN)
            .unwrap();
        assert_eq!(request.uri().to_string(), format!("{}/statuses/abc", row[2]));
        assert!(!format!("{request:?}").contains(TOKEN));
    }
}

#[test]
fn the_url_follows_the_rules_of_remotes() {
    let hook = |url: &str| json!({"remotes": ["https://h/a", "http://h/a"], "report": {"provider": "webhook", "url": url}});
    assert!(Endpoint::new(&source(&hook("https://h/a/b")), Some("shop"), None).is_ok());
    for (spec, team, expected) in [
        (hook("https://h/ab"), None, "--remote https://h/ab"),
        (hook("https://h/a/../b"), None, "must not have `..`"),
        (hook("https://hunter2@h/a"), None, "credentials"),
        (hook("https://h/a?key=hunter2"), None, "query"),
        (hook("http://h/a"), None, "--insecure"),
        (hook("/a"), None, "must begin with https://"),
        (
            json!({"url": "http://h/a/b", "insecure": true}),
            Some("shop"),
            "only over HTTPS",
        ),
        (
            json!({"report": {"url": "https://h/api"}}),
            None,
            "--remote https://h/api",
        ),
        (json!({"report": {"provider": "webhook"}}), None, "--report-url"),
        (
            json!({"report": {"secretRef": {"name": "../a"}}}),
            None,
            "spec.report.secretRef",
        ),
        (json!({"url": "oci://h/a/b"}), None, "use webhook"),
        (json!({"url": "https://h/a"}), None, "OWNER/REPOSITORY"),
    ] {
        let error = Endpoint::new(&source(&spec), team, None).err().unwrap();
        assert!(error.contains(expected) && !error.contains(TOKEN), "{error}");
    }
}

/// Starts a host on loopback, and returns a Source that reports to it.
async fn serve(
    provider: &str,
    handle: impl Fn(&Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
) -> Value {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(kube_http::plain::serve(listener, 1 << 20, handle));
    source(&json!({"insecure": true, "remotes": [url], "report": {"provider": provider, "url": url}}))
}

async fn send(source: &Value, status: &CommitStatus) -> Result<(), Problem> {
    let backend = crate::Tools {
        helm: helm::Helm::new(helm::Options::default()),
    };
    let credentials =
        Credentials::from_secret(&json!({"data": {"bearerToken": fleet_api::secret::encode(TOKEN)}}))
            .unwrap();
    let endpoint = Endpoint::new(source, None, Some("https://console.example")).unwrap();
    post::post(&backend, &endpoint, &credentials, status, Timestamp::UNIX_EPOCH).await
}

fn response(code: u16, message: &str) -> Response<Bytes> {
    Response::builder()
        .status(code)
        .body(json!({"message": message}).to_string().into())
        .unwrap()
}

#[tokio::test]
async fn each_host_accepts_every_state_and_any_text() {
    for (provider, path, limit, expected) in [
        (
            "github",
            "/repos/acme/app/statuses/abc",
            140,
            "pending pending failure pending error success",
        ),
        (
            "gitea",
            "/repos/acme/app/statuses/abc",
            255,
            "pending pending failure pending warning success",
        ),
        (
            "gitlab",
            "/projects/acme%2Fapp/statuses/abc",
            255,
            "running canceled running failed running canceled success",
        ),
        (
            "webhook",
            "/",
            500,
            "pending pending failure pending canceled success",
        ),
    ] {
        let accepted = Arc::new(Mutex::new(Vec::<String>::new()));
        let states = Arc::clone(&accepted);
        let source = serve(provider, move |request| {
            let body: Value = serde_json::from_slice(request.body()).unwrap();
            let (mut states, description) = (states.locked(), text(&body["description"]));
            assert_eq!(request.uri().path(), path);
            assert_eq!(
                request.headers().contains_key("authorization"),
                provider != "webhook"
            );
            assert!(
                crate::webhook::is_authentic(request, TOKEN) && request.headers().contains_key("user-agent")
            );
            if description.chars().count() > limit || provider == "github" && description.contains('🐛') {
                return response(422, "Validation Failed");
            } else if body["state"] == "running" && states.last().is_some_and(|it| it == "running") {
                return response(400, "Cannot transition status via :run from :running");
            }
            states.push(text(&body["state"]).to_owned());
            response(201, "")
        })
        .await;
        for state in [Pending, Pending, Failure, Pending, Canceled, Success] {
            send(&source, &status(state, &"é🐛\"\n".repeat(300)))
                .await
                .unwrap();
        }
        assert_eq!(accepted.locked().join(" "), expected);
    }
}

#[tokio::test]
async fn a_refusal_has_a_reason_and_no_token_and_no_redirect_is_followed() {
    for (code, headers, message, reason, seconds) in [
        (307, "location=/moved", "", Reason::Rejected, 0),
        (401, "", "invalid token hunter2", Reason::Unauthorized, 0),
        (
            403,
            "x-ratelimit-remaining=9;x-ratelimit-reset=90",
            "",
            Reason::Unauthorized,
            0,
        ),
        (
            403,
            "x-ratelimit-remaining=0;x-ratelimit-reset=90",
            "",
            Reason::RateLimited,
            90,
        ),
        (
            403,
            "",
            "You have exceeded a secondary rate limit",
            Reason::RateLimited,
            60,
        ),
        (429, "retry-after=7", "", Reason::RateLimited, 7),
        (
            429,
            "retry-after=Thu, 01 Jan 1970 00:02:00 GMT",
            "",
            Reason::RateLimited,
            120,
        ),
        (429, "retry-after=999999999999", "", Reason::RateLimited, 3_600),
        (422, "", "No commit found for SHA", Reason::Rejected, 0),
        (503, "", "", Reason::Unreachable, 0),
    ] {
        let source = serve("github", move |request| {
            let mut response = response(if request.uri() == "/moved" { 201 } else { code }, message);
            for (name, value) in headers.split(';').filter_map(|it| it.split_once('=')) {
                response.headers_mut().insert(name, value.parse().unwrap());
            }
            response
        })
        .await;
        let problem = send(&source, &status(Success, "")).await.unwrap_err();
        assert_eq!(
            (problem.reason, problem.retry_after.as_secs()),
            (reason, seconds),
            "{code} {headers}"
        );
        assert!(
            problem.message.contains(&message.replace(TOKEN, "***")),
            "{problem:?}"
        );
    }
}
