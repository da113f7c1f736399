//! Tests seats, queues and their configuration.

use std::time::Duration;

use futures::future::join_all;
use http::{Request, Response};
use kube_http::{Body, Caller, UserInfo};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{CONFIG_MAPS, TestServer, advance, config_map, expect_status};

const SECOND: Duration = Duration::from_secs(1);

/// Starts create requests whose bodies never arrive.
async fn stalled_creates(
    fixture: &TestServer,
    user: &'static str,
    count: usize,
) -> Vec<JoinHandle<Response<Body>>> {
    let send = |fixture: TestServer| {
        tokio::spawn(async move {
            fixture
                .send(
                    user,
                    "POST",
                    CONFIG_MAPS,
                    Body::from_stream(futures::stream::pending()),
                )
                .await
        })
    };
    let requests = vec![fixture.clone(); count].into_iter().map(send).collect();
    advance(SECOND).await;
    requests
}

/// How many requests of the default level run, and how many wait.
fn running_and_queued(fixture: &TestServer) -> [u64; 2] {
    ["executing", "inqueue"].map(|state| {
        fixture.metric(&format!(
            "apiserver_flowcontrol_current_{state}_requests{{priority_level=\"global-default\""
        ))
    })
}

#[tokio::test(start_paused = true)]
async fn slow_request_flood_times_out_without_blocking_other_users() {
    let fixture = TestServer::start().await;
    let flood = stalled_creates(&fixture, "noisy", 400).await;
    assert_eq!(running_and_queued(&fixture), [4, 300]);
    let start = Instant::now();
    let rejected = fixture.get("noisy", CONFIG_MAPS).await;
    assert_eq!(rejected.headers()["retry-after"], "1");
    assert_eq!(expect_status(429, rejected).await["reason"], "TooManyRequests");
    expect_status(201, fixture.post(CONFIG_MAPS, config_map(200_000)).await).await;
    for (user, uri) in [
        ("other", CONFIG_MAPS),
        ("noisy", "/readyz"),
        ("noisy", "/apis/coordination.k8s.io/v1/leases"),
    ] {
        assert_eq!(fixture.get(user, uri).await.status(), 200, "{user} {uri}");
    }
    let in_process = Request::get(CONFIG_MAPS).body(Body::empty()).unwrap();
    expect_status(
        200,
        fixture
            .server
            .handle(in_process, Caller::User(UserInfo::new("noisy", &[])))
            .await,
    )
    .await;
    assert_eq!(start.elapsed(), Duration::ZERO);
    let responses = join_all(flood).await;
    let count = |code: u16| {
        responses
            .iter()
            .flatten()
            .filter(|response| response.status() == code)
            .count()
    };
    assert_eq!(
        (count(429), count(504), running_and_queued(&fixture)),
        (396, 4, [0, 0])
    );
}

#[tokio::test(start_paused = true)]
async fn slow_writes_leave_seats_for_others() {
    let fixture = TestServer::start().await;
    for (size, count, expected) in [(1, 100, [64, 36]), (200_000, 6, [4, 2])] {
        let slow = config_map(size).to_string().replace("map-", "slow-");
        let flood =
            join_all((0..count).map(|_| fixture.send("noisy", "POST", CONFIG_MAPS, slow.clone().into())));
        let other = async {
            advance(3 * SECOND).await;
            assert_eq!(running_and_queued(&fixture), expected);
            expect_status(
                201,
                fixture
                    .post(&format!("{CONFIG_MAPS}?timeout=1ms"), config_map(size))
                    .await,
            )
            .await;
        };
        let (responses, ()) = tokio::join!(flood, other);
        assert!(responses.iter().all(|response| response.status() == 201));
    }
}

#[tokio::test(start_paused = true)]
async fn disconnects_free_seats_and_queue_slots() {
    let fixture = TestServer::start().await;
    let flood = stalled_creates(&fixture, "noisy", 10).await;
    flood.iter().for_each(JoinHandle::abort);
    join_all(flood).await;
    assert_eq!(running_and_queued(&fixture), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn serves_five_thousand_concurrent_users() {
    let fixture = TestServer::start().await;
    let users: Vec<String> = (0..5_000).map(|index| format!("agent-{index}")).collect();
    let responses = join_all(users.iter().map(|user| fixture.get(user, CONFIG_MAPS))).await;
    assert!(responses.iter().all(|response| response.status() == 200));
}

#[tokio::test(start_paused = true)]
async fn watches_hold_no_seats_and_are_bounded_for_each_user() {
    let fixture = TestServer::start().await;
    let (uri, mut open) = ("/api/v1/pods?watch=1", Vec::new());
    for _ in 0..12_000 {
        open.push(fixture.get("noisy", uri).await);
    }
    assert!(open.iter().all(|response| response.status() == 200));
    assert_eq!(running_and_queued(&fixture), [0, 0]);
    assert_eq!(fixture.get("noisy", uri).await.status(), 429);
    assert_eq!(fixture.get("other", uri).await.status(), 200);
    open.pop();
    assert_eq!(fixture.get("noisy", uri).await.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn long_list_holds_its_seat_until_read_or_timeout() {
    let fixture = TestServer::start().await;
    fixture.create_config_maps(30).await;
    let (read, unread) = (
        fixture.get("noisy", CONFIG_MAPS).await,
        fixture.get("noisy", CONFIG_MAPS).await,
    );
    assert_eq!(running_and_queued(&fixture), [2, 0]);
    expect_status(200, read).await;
    assert_eq!(running_and_queued(&fixture), [1, 0]);
    advance(61 * SECOND).await;
    assert_eq!(running_and_queued(&fixture), [0, 0]);
    assert!(unread.into_body().read(usize::MAX).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn flow_schema_needs_its_level_and_defaults_are_recreated() {
    const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
    const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";
    let fixture = TestServer::start().await;
    let dangling = async |name: &str| {
        advance(SECOND).await;
        let schema = expect_status(200, fixture.get("other", &format!("{SCHEMAS}/{name}")).await).await;
        schema["status"]["conditions"][0]["status"].clone()
    };
    let schema = json!({"metadata": {"name": "tight"}, "spec": {
        "matchingPrecedence": 500, "priorityLevelConfiguration": {"name": "tight"},
        "rules": [{
            "subjects": [{"kind": "User", "user": {"name": "noisy"}}],
            "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}],
        }],
    }});
    let schema = expect_status(201, fixture.post(SCHEMAS, schema).await).await;
    assert_eq!(dangling("tight").await, "True");
    let level = json!({"metadata": {"name": "tight"}, "spec": {
        "type": "Limited", "limited": {"nominalConcurrencyShares": 1, "limitResponse": {"type": "Reject"}},
    }});
    let level = expect_status(201, fixture.post(LEVELS, level).await).await;
    assert_eq!(dangling("tight").await, "False");
    stalled_creates(&fixture, "noisy", 1).await;
    let rejected = fixture.get("noisy", CONFIG_MAPS).await;
    assert_eq!(rejected.status(), 429);
    for (header_kind, object) in [("flowschema", schema), ("prioritylevel", level)] {
        let header = &rejected.headers()[format!("x-kubernetes-pf-{header_kind}-uid")];
        assert_eq!(header.to_str().unwrap(), object["metadata"]["uid"]);
    }
    expect_status(200, fixture.send("other", "DELETE", LEVELS, Body::empty()).await).await;
    assert_eq!(dangling("catch-all").await, "False");
    assert_eq!(fixture.get("noisy", CONFIG_MAPS).await.status(), 200);
}
