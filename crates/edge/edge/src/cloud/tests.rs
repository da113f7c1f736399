use std::sync::atomic::AtomicU16;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::{Instant, sleep};

use super::*;
use crate::config::Probing;

/// A fake server's behavior is an HTTP status or one of these constants.
const REFUSES_CONNECTIONS: u16 = 0;
const HANGS: u16 = 1;

/// Creates fake servers that return their index in a header. `/watch` never ends; `/list` sends a byte each second.
fn cloud(count: usize, balance: Balance) -> (Cloud, Vec<Arc<AtomicU16>>) {
    let states: Vec<_> = (0..count).map(|_| Arc::new(AtomicU16::new(200))).collect();
    let server = |(index, state): (usize, &Arc<AtomicU16>)| {
        let state = Arc::clone(state);
        let transport: Transport = Arc::new(move |_, request| {
            let state = state.load(Ordering::Relaxed);
            Box::pin(async move {
                let body = match (state, request.uri().path()) {
                    (REFUSES_CONNECTIONS, _) => return Err("connection refused".into()),
                    (HANGS, _) => std::future::pending().await,
                    (_, "/watch") => Body::from_stream(futures::stream::pending()),
                    (_, "/list") => Body::from_stream(futures::stream::iter(0..60).then(|_| async {
                        sleep(Duration::from_secs(1)).await;
                        Ok(Bytes::from("x"))
                    })),
                    _ => Body::empty(),
                };
                Ok(Response::builder()
                    .status(state)
                    .header("index", index)
                    .body(body)?)
            })
        });
        Server::new(index.to_string(), transport)
    };
    let servers: Vec<_> = states.iter().enumerate().map(server).collect();
    let fake_transport = Some(servers[0].transport());
    (
        Cloud::from_servers(
            servers,
            balance,
            ClientConfig::default(),
            fake_transport,
            Env::system(),
        ),
        states,
    )
}

async fn send(cloud: &Cloud, method: Method, path: &str) -> Result<Response<Body>, CloudError> {
    let request = Request::builder().method(method).uri(path).body(Bytes::new());
    cloud.send(Identity::Node, request.unwrap()).await
}

async fn cloud_with_probes(states: &[u16]) -> (Cloud, Vec<Arc<AtomicU16>>) {
    let (cloud, behaviors) = cloud(states.len(), Balance::Priority);
    for (behavior, state) in behaviors.iter().zip(states) {
        behavior.store(*state, Ordering::Relaxed);
    }
    let probed = cloud.clone();
    tokio::spawn(async move { probed.probe("/lease", Probing::default()).await });
    sleep(Duration::from_secs(3)).await;
    (cloud, behaviors)
}

async fn time_until(cloud: &Cloud, online: bool) -> Duration {
    let (start, mut connectivity) = (Instant::now(), cloud.connectivity());
    let changed = connectivity.wait_for(|connectivity| connectivity.online == online);
    drop(
        tokio::time::timeout(Duration::from_mins(5), changed)
            .await
            .unwrap(),
    );
    start.elapsed()
}

#[tokio::test]
async fn picks_among_the_healthy_servers() {
    // `expected` has the index of the server that gets each of five requests, or `-` if there is none.
    for (balance, count, unhealthy_indexes, expected) in [
        (Balance::RoundRobin, 4, &[0_usize; 0][..], "01230"),
        (Balance::RoundRobin, 3, &[1], "02020"),
        (Balance::RoundRobin, 2, &[0, 1], "-----"),
        (Balance::Priority, 4, &[0, 1], "22222"),
        (Balance::Priority, 1, &[0], "-----"),
    ] {
        let (cloud, _) = cloud(count, balance);
        for index in unhealthy_indexes {
            let server: &Server = &cloud.0.servers[*index];
            server.set_health_problem(Some(Problem::Unreachable("down".to_owned())));
        }
        let mut picks = String::new();
        for _ in 0..5 {
            match send(&cloud, Method::GET, "/").await {
                Ok(response) => picks.push_str(response.headers()["index"].to_str().unwrap()),
                Err(CloudError::Offline) => picks.push('-'),
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(picks, expected, "{balance:?} without {unhealthy_indexes:?}");
    }
}

#[tokio::test]
async fn only_a_read_is_tried_on_another_server() {
    let (cloud, states) = cloud(2, Balance::Priority);
    states[0].store(REFUSES_CONNECTIONS, Ordering::Relaxed);
    assert_eq!(
        send(&cloud, Method::GET, "/").await.unwrap().headers()["index"],
        "1"
    );
    assert!(matches!(
        send(&cloud, Method::POST, "/").await,
        Err(CloudError::Failed(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn the_first_probe_sets_each_servers_health() {
    let states = [200, 404, 403, 429, 401, 500, 503, REFUSES_CONNECTIONS, HANGS];
    let (cloud, _) = cloud_with_probes(&states).await;
    let healthy: Vec<bool> = cloud
        .servers()
        .iter()
        .map(|server| server.problem.is_none())
        .collect();
    assert_eq!(
        healthy,
        [true, true, true, true, false, false, false, false, false]
    );
    assert!(cloud.is_online());
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_link_ends_watches_and_recovers_quickly() {
    let (cloud, states) = cloud_with_probes(&[200]).await;
    let watch = send(&cloud, Method::GET, "/watch").await.unwrap();
    states[0].store(HANGS, Ordering::Relaxed);
    let detection_time = time_until(&cloud, false).await;
    assert!((6..=17).contains(&detection_time.as_secs()), "{detection_time:?}");
    assert!(watch.into_body().read(1).await.is_err());
    assert!(matches!(
        send(&cloud, Method::GET, "/").await,
        Err(CloudError::Offline)
    ));

    states[0].store(200, Ordering::Relaxed);
    assert!(time_until(&cloud, true).await < Duration::from_secs(5));
    let watch = send(&cloud, Method::GET, "/watch").await.unwrap().into_body();
    assert!(
        tokio::time::timeout(Duration::from_mins(1), watch.read(1))
            .await
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn renewals_replace_probes_until_they_stop() {
    let (cloud, states) = cloud_with_probes(&[200]).await;
    // Any probe between two renewals would fail.
    for _ in 0..10 {
        states[0].store(200, Ordering::Relaxed);
        send(&cloud, Method::PATCH, "/lease").await.unwrap();
        states[0].store(REFUSES_CONNECTIONS, Ordering::Relaxed);
        sleep(Duration::from_secs(10)).await;
        assert!(cloud.is_online());
    }
    states[0].store(HANGS, Ordering::Relaxed);
    assert!(time_until(&cloud, false).await < Duration::from_secs(8));
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_triggers_an_immediate_probe() {
    let (cloud, states) = cloud_with_probes(&[200]).await;
    states[0].store(REFUSES_CONNECTIONS, Ordering::Relaxed);
    send(&cloud, Method::GET, "/").await.unwrap_err();
    assert!(time_until(&cloud, false).await < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn one_good_probe_is_not_enough_to_go_online() {
    let (cloud, states) = cloud_with_probes(&[REFUSES_CONNECTIONS]).await;
    let connectivity = cloud.connectivity();
    states[0].store(200, Ordering::Relaxed);
    // The next probe is due at 4 s and succeeds. The server fails again before the confirming probe at 4.2 s.
    sleep(Duration::from_millis(1_100)).await;
    states[0].store(REFUSES_CONNECTIONS, Ordering::Relaxed);
    sleep(Duration::from_secs(30)).await;
    assert!(!connectivity.has_changed().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_saturated_link_stays_online() {
    let (cloud, states) = cloud_with_probes(&[200]).await;
    let list = send(&cloud, Method::GET, "/list").await.unwrap();
    states[0].store(HANGS, Ordering::Relaxed);
    assert_eq!(list.into_body().read(100).await.unwrap().len(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_handshake_that_takes_longer_than_a_probe_still_completes() {
    let connected = Arc::new(tokio::sync::OnceCell::new());
    let cloud = Cloud::from_fn(Env::system(), String::new(), move |_, _| {
        let connected = Arc::clone(&connected);
        Box::pin(async move {
            connected.get_or_init(|| sleep(Duration::from_secs(5))).await;
            Ok(Response::default())
        })
    });
    tokio::select! {
        () = cloud.probe("/lease", Probing::default()) => unreachable!(),
        () = sleep(Duration::from_secs(10)) => assert!(cloud.is_online()),
    }
}

#[test]
fn tokens_are_never_sent_to_peers() {
    assert_eq!(
        ClientConfig::with_token("ca", "secret").for_peer().user,
        serde_json::json!({})
    );
    let certificate_config = ClientConfig::with_certificate("ca", "pem");
    assert_eq!(certificate_config.for_peer().user, certificate_config.user);
}
