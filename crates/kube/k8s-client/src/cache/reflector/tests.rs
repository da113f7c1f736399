use serde_json::json;

use super::*;
use crate::Cache;
use crate::fake::{FakeServer, json_response, object, status_response};

const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");

fn queue_list(fake: &FakeServer, next: &str, items: &[Value]) {
    let metadata = json!({"resourceVersion": "5", "continue": next});
    fake.queue_response(json_response(
        &json!({"kind": "PodList", "metadata": metadata, "items": items}),
    ));
}

fn start(fake: &FakeServer) -> Cache {
    Cache::start(fake.client(), PODS, CacheOptions::default())
}

/// Advances paused time until `count` requests have arrived.
async fn wait_for_requests(fake: &FakeServer, count: usize) -> Vec<String> {
    while fake.requests().len() < count {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    fake.requests()
}

#[tokio::test(start_paused = true)]
async fn lists_again_after_any_watch_error_but_429() {
    type Failure = fn(&FakeServer);
    let cases: [(&str, Failure, bool); 7] = [
        (
            "504",
            |fake| fake.queue_response(status_response(504, "Timeout")),
            true,
        ),
        (
            "500",
            |fake| fake.queue_response(status_response(500, "InternalError")),
            true,
        ),
        (
            "504 event",
            |fake| {
                fake.queue_watch()
                    .event("ERROR", &json!({"kind": "Status", "code": 504}))
            },
            true,
        ),
        (
            "unknown event",
            |fake| fake.queue_watch().event("NEW", &json!({})),
            true,
        ),
        ("closes immediately", |fake| drop(fake.queue_watch()), true),
        (
            "unreachable",
            |fake| fake.queue_error(io::ErrorKind::HostUnreachable),
            true,
        ),
        (
            "429",
            |fake| fake.queue_response(status_response(429, "TooManyRequests")),
            false,
        ),
    ];
    for (case, fail, expect_relist) in cases {
        let fake = FakeServer::default();
        queue_list(&fake, "", &[]);
        fail(&fake);
        let _cache = start(&fake);
        assert_eq!(
            !wait_for_requests(&fake, 3).await[2].contains("watch=true"),
            expect_relist,
            "{case}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_watch_resumes_unless_the_server_may_have_been_restored() {
    let pod = |name, version| object("a", name, version);
    for (case, latest, items, resumes) in [
        ("unchanged", "5", vec![pod("x", "3")], true),
        ("later writes", "9", vec![pod("x", "7"), pod("y", "8")], true),
        ("server is behind the cache", "4", vec![pod("x", "3")], false),
        ("a lost update", "9", vec![pod("x", "2")], false),
        ("another update", "9", vec![pod("x", "4")], false),
        ("a lost creation", "9", vec![], false),
        ("a lost deletion", "9", vec![pod("x", "3"), pod("y", "1")], false),
    ] {
        for is_silent in [false, true] {
            let fake = FakeServer::default();
            queue_list(&fake, "", &[pod("x", "3")]);
            let _stream = is_silent.then(|| fake.queue_watch());
            if !is_silent {
                fake.queue_error(io::ErrorKind::ConnectionRefused);
            }
            fake.queue_response(json_response(
                &json!({"metadata": {"resourceVersion": latest}, "items": items}),
            ));
            let _cache = start(&fake);
            tokio::time::sleep(Duration::from_secs(320)).await;
            assert_eq!(
                fake.requests()[3].contains("resourceVersion=5"),
                resumes,
                "{case}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_always_fails_does_not_cause_a_storm_of_lists() {
    let fake = FakeServer::default();
    for _ in 0..8 {
        queue_list(&fake, "", &[]);
        fake.queue_response(status_response(403, "Forbidden"));
    }
    let (_cache, started) = (start(&fake), Instant::now());
    wait_for_requests(&fake, 16).await;
    assert!(
        started.elapsed() > Duration::from_secs(12),
        "{:?}",
        started.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_keeps_failing_warns_once_and_is_not_ready_until_it_recovers() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(log.reopen().unwrap())
        .with_max_level(tracing::Level::WARN);
    let _tracing = runtime::trace_thread(subscriber.finish());
    let fake = FakeServer::default();
    queue_list(&fake, "", &[object("a", "x", "3")]);
    for _ in 0..14 {
        fake.queue_error(io::ErrorKind::ConnectionRefused);
    }
    queue_list(&fake, "", &[object("a", "x", "3")]);
    let _stream = fake.queue_watch();
    let (cache, started) = (start(&fake), Instant::now());
    cache.ready().await;
    let mut readiness = cache.readiness();
    readiness.wait_for(|it| *it == Freshness::Stale).await.unwrap();
    assert!(started.elapsed() >= STALE_AFTER);
    assert!(!cache.is_ready() && cache.has_synced());
    assert_eq!(cache.list().len(), 1);
    readiness.changed().await.unwrap();
    assert!(cache.is_ready());
    assert_eq!(
        std::fs::read_to_string(log.path())
            .unwrap()
            .matches("list and watch keep failing")
            .count(),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_page_is_projected_before_the_next_is_requested() {
    let (fake, transformed) = (FakeServer::default(), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&transformed);
    let count = move |_| counter.fetch_add(1, Ordering::SeqCst);
    let cache = Cache::start_with_transform(fake.client(), PODS, CacheOptions::default(), count);
    for page in 1..=6 {
        let pods: Vec<Value> = (0..500)
            .map(|n| object("a", &format!("{page}-{n}"), "3"))
            .collect();
        assert!(!cache.has_synced() && cache.list().is_empty());
        queue_list(&fake, if page < 6 { "next" } else { "" }, &pods);
        wait_for_requests(&fake, page + 1).await;
        assert_eq!(transformed.load(Ordering::SeqCst), page * 500);
    }
    assert_eq!(cache.list().len(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn a_too_deep_object_does_not_block_sync() {
    let nested = |name: &str, version: &str, depth: usize| {
        let mut object = object("a", name, version);
        object["spec"] = (1..depth).fold(json!(1), |inner, _| Value::Array(vec![inner]));
        if depth > 128 {
            object["metadata"]["managedFields"] = object["spec"].clone();
        }
        object
    };
    let names = |cache: &Cache| -> Vec<String> {
        cache
            .list()
            .iter()
            .map(|it| ObjectKey::from_object(it).name)
            .collect()
    };
    let fake = FakeServer::default();
    queue_list(
        &fake,
        "",
        &[
            nested("deep", "2", 200),
            nested("edge", "3", 127),
            object("a", "x", "4"),
        ],
    );
    let stream = fake.queue_watch();
    let cache = start(&fake);
    cache.ready().await;
    assert_eq!(names(&cache), ["edge", "x"]);
    stream.event("ADDED", &nested("y", "6", 127));
    stream.event("MODIFIED", &nested("x", "7", 200));
    stream.event("DELETED", &nested("deep", "8", 200));
    stream.event("ADDED", &nested("z", "9", 200));
    drop(stream);
    assert!(wait_for_requests(&fake, 3).await[2].contains("resourceVersion=9"));
    assert_eq!(names(&cache), ["edge", "y"]);
}

#[tokio::test(start_paused = true)]
async fn jitter_is_random_for_network_clients_and_deterministic_in_process() {
    let time_of_retries = async |client: Client| {
        let fake = FakeServer::default();
        let mut times = Vec::new();
        let started = Instant::now();
        let _cache = Cache::start(
            client.with_transport(fake.client().transport()),
            PODS,
            CacheOptions::default(),
        );
        for count in 2..8 {
            fake.queue_response(status_response(500, "InternalError"));
            wait_for_requests(&fake, count).await;
            times.push(started.elapsed());
        }
        times
    };
    let local = || FakeServer::default().client();
    assert_eq!(time_of_retries(local()).await, time_of_retries(local()).await);
    // The client's transport is replaced before it sends any request.
    let network = || Client::from_config(kube::Config::new("http://127.0.0.1".parse().unwrap())).unwrap();
    assert_ne!(time_of_retries(network()).await, time_of_retries(network()).await);
}

#[tokio::test]
async fn a_refused_connection_is_recognized_through_the_real_transport() {
    // Bound to reserve the port, but not listening.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let client = Client::from_config(kube::Config::new(url.parse().unwrap())).unwrap();
    let error = client
        .watch(&PODS, None, &WatchOptions::default())
        .await
        .unwrap_err();
    assert!(
        matches!(step_after_error(&error, "5".to_owned()), Step::Verify { .. }),
        "{error:?}"
    );
}
