use super::*;
use crate::fake::{FakeServer, json_response, status_response};

fn config() -> ElectorConfig {
    ElectorConfig::new("system", "agent", "me")
}

fn lease(holder: &str, version: &str) -> Value {
    let now: Timestamp = "2026-01-02T03:04:05.6Z".parse().unwrap();
    json!({"metadata": {"name": "agent", "namespace": "system", "uid": "u-1", "resourceVersion": version},
           "spec": lease_spec(holder, Duration::from_secs(15), now, now, 3)})
}

#[test]
fn the_next_lease_record_matches_client_go() {
    let now: Timestamp = "2026-01-02T03:04:05.123456789Z".parse().unwrap();
    let seconds = Duration::from_secs;
    let holder = |holder: &str, age| next_record(&lease(holder, "1")["spec"], &config(), now, age);
    assert_eq!(holder("other", seconds(14)), None);
    assert_eq!(holder("other", seconds(15)).unwrap()["leaseTransitions"], 4);
    assert_eq!(holder("", seconds(0)).unwrap()["holderIdentity"], "me");
    let renewed = holder("me", seconds(0)).unwrap();
    assert_eq!(renewed["leaseTransitions"], 3);
    assert_eq!(renewed["acquireTime"], "2026-01-02T03:04:05.600000Z");
    assert_eq!(renewed["renewTime"], "2026-01-02T03:04:05.123456Z");
}

#[tokio::test(start_paused = true)]
async fn creates_the_lease_leads_and_releases_it_at_shutdown() {
    let fake = FakeServer::default();
    fake.queue_response(status_response(404, "NotFound"));
    fake.queue_response(json_response(&lease("me", "1")));
    let shutdown = CancellationToken::new();
    let elector = Elector::new(fake.client(), Env::system(), config());
    let stop = shutdown.clone();
    let uid = elector
        .run(&shutdown, |leadership| {
            fake.queue_response(json_response(&lease("me", "1")));
            fake.queue_response(json_response(&lease("", "2")));
            stop.cancel();
            async move {
                leadership.lost.cancelled().await;
                machinery::meta::uid(&leadership.lease).to_owned()
            }
        })
        .await;
    assert_eq!(uid.as_deref(), Some("u-1"));
    let requests = fake.requests();
    assert_eq!(requests.len(), 4, "{requests:?}");
    assert_eq!(fake.request_body(3)["spec"]["holderIdentity"], "");
    assert_eq!(fake.request_body(3)["spec"]["leaseDurationSeconds"], 1);
}

#[tokio::test(start_paused = true)]
async fn busy_work_does_not_delay_the_renewal() {
    let fake = FakeServer::default();
    fake.queue_response(status_response(404, "NotFound"));
    for _ in 0..4 {
        fake.queue_response(json_response(&lease("me", "1")));
    }
    let elector = Elector::new(fake.client(), Env::system(), config());
    let work = |_| async {
        tokio::spawn(tokio::time::advance(config().retry_period * 2));
        for _ in 0..10_000 {
            tokio::task::consume_budget().await;
        }
        fake.requests().len()
    };
    let requests = elector.run(&CancellationToken::new(), work).await;
    assert!(requests > Some(2), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn works_with_and_without_an_election() {
    for election in [None, Some(config())] {
        let fake = FakeServer::default();
        let elected = election.is_some();
        if elected {
            fake.queue_response(status_response(404, "NotFound"));
            fake.queue_response(json_response(&lease("me", "1")));
        }
        let shutdown = CancellationToken::new();
        let mut runs = 0;
        Elector::lead(election, &fake.client(), &Env::system(), &shutdown, |stop| {
            runs += 1;
            if elected {
                fake.queue_response(json_response(&lease("me", "1")));
                fake.queue_response(json_response(&lease("", "2")));
            }
            shutdown.cancel();
            async move { stop.cancelled().await }
        })
        .await;
        assert_eq!(runs, 1);
        assert_eq!(fake.requests().len(), if elected { 4 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn acquires_an_expired_lease() {
    let fake = FakeServer::default();
    let elector = Elector::new(fake.client(), Env::system(), config());
    let start = Instant::now();
    let mut observed = None;
    fake.queue_response(json_response(&lease("other", "1")));
    assert!(
        elector
            .try_acquire_or_renew(&mut observed)
            .await
            .unwrap()
            .is_none()
    );
    tokio::time::advance(Duration::from_secs(15)).await;
    fake.queue_response(json_response(&lease("other", "1")));
    fake.queue_response(json_response(&lease("me", "2")));
    assert!(
        elector
            .try_acquire_or_renew(&mut observed)
            .await
            .unwrap()
            .is_some()
    );
    assert_eq!(start.elapsed(), Duration::from_secs(15));
}

#[tokio::test(start_paused = true)]
async fn gives_up_after_the_renew_deadline() {
    let fake = FakeServer::default();
    for _ in 0..20 {
        fake.queue_response(status_response(500, "InternalError"));
    }
    let elector = Elector::new(fake.client(), Env::system(), config());
    let start = Instant::now();
    elector.renew_until_lost(lease("me", "1")).await;
    assert!(
        start.elapsed() >= Duration::from_secs(10),
        "{:?}",
        start.elapsed()
    );
    assert!(start.elapsed() < Duration::from_secs(13), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn conflicts_are_retried_until_the_renew_deadline() {
    let fake = FakeServer::default();
    for is_conflict in [true, false, true, true, true, true, true] {
        fake.queue_response(json_response(&lease("me", "1")));
        fake.queue_response(if is_conflict {
            status_response(409, "Conflict")
        } else {
            json_response(&lease("me", "2"))
        });
    }
    let start = Instant::now();
    Elector::new(fake.client(), Env::system(), config())
        .renew_until_lost(lease("me", "1"))
        .await;
    assert_eq!(start.elapsed(), Duration::from_secs(4 + 10));
}
