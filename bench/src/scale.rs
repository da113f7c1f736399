//! A control plane with much to carry: many objects, many watches, many heartbeats, a flooding user.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::{Client, Target};
use crate::figures::quantile;
use crate::phases::{JSON, REST, clients, each, fill, paced, path};
use crate::report::{Metric, Report};
use crate::servers::Server;

const OBJECTS: usize = 100_000;
/// 10,000 watches; kube-apiserver takes 100 on a connection.
const WATCH_CONNECTIONS: usize = 100;
const WATCH_STREAMS: usize = 100;
const LEASES: usize = 10_000;
/// Between two heartbeats, if each Lease is renewed every 10 s as a kubelet's is.
const HEARTBEAT_GAP: Duration = Duration::from_millis(1);
/// On each of the usual connections the flooding user keeps so many lists under way, of so many objects.
const FLOOD_STREAMS: usize = 8;
const FLOOD_OBJECTS: usize = 1_000;
/// How long the quiet user is measured, and its pause between two requests.
const QUIET_TIME: Duration = Duration::from_secs(3);
const QUIET_GAP: Duration = Duration::from_millis(5);

const NAMESPACE: &str = "default";

async fn resident_mb(server: &Server) -> anyhow::Result<f64> {
    tokio::time::sleep(REST).await;
    Ok(server.resident_mib()? * 1.048_576)
}

async fn get(client: &mut Client, path: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(
        &client.call(Method::GET, path, JSON, Bytes::new()).await?,
    )?)
}

/// Memory with many objects, and how soon all of them are served again after the process is killed.
pub(crate) async fn objects(
    server: Server,
    realkube: &Path,
    folder: &Path,
    report: &mut Report,
) -> anyhow::Result<()> {
    let kind = server.kind;
    fill(&clients(&server.target).await?, NAMESPACE, OBJECTS).await?;
    report.add(Metric::ObjectsMb, kind, resident_mb(&server).await?);
    drop(server);
    let start = Instant::now();
    let server = Server::start(kind, realkube, folder).await?;
    let page = get(
        &mut server.target.connect().await?,
        &format!("{}?limit=1", path(NAMESPACE, None)),
    )
    .await?;
    report.add(Metric::RestartSeconds, kind, start.elapsed().as_secs_f64());
    let more = page["metadata"]["remainingItemCount"].as_u64().unwrap_or(0);
    ensure!(more + 1 >= OBJECTS as u64, "objects were lost: {more} are left");
    report.add(Metric::RestartedMb, kind, resident_mb(&server).await?);
    Ok(())
}

/// Memory with many open watches, each of which has shown by an event that it works.
pub(crate) async fn watches(server: &Server, report: &mut Report) -> anyhow::Result<()> {
    let uri = format!(
        "{}?watch=1&resourceVersion=0&labelSelector=app",
        path(NAMESPACE, None)
    );
    let open = (0..WATCH_CONNECTIONS).map(async |_| {
        let (mut client, mut bodies) = (server.target.connect().await?, Vec::new());
        for _ in 0..WATCH_STREAMS {
            let response = client.send(Method::GET, &uri, JSON, Bytes::new()).await?;
            ensure!(
                response.status().is_success(),
                "a watch was refused: {}",
                response.status()
            );
            bodies.push(response.into_body());
        }
        Ok((client, bodies))
    });
    let mut open = try_join_all(open).await?;
    let writer = [server.target.connect().await?];
    let start = Instant::now();
    fill(&writer, NAMESPACE, 1).await?;
    for body in open.iter_mut().flat_map(|(_, bodies)| bodies) {
        let frame = body.frame().await.context("a watch ended")??;
        ensure!(
            frame
                .data_ref()
                .is_some_and(|data| data.starts_with(br#"{"type":"ADDED""#)),
            "a watch told {frame:?}"
        );
    }
    report.add(
        Metric::WatchesEventMs,
        server.kind,
        start.elapsed().as_secs_f64() * 1e3,
    );
    report.add(Metric::WatchesMb, server.kind, resident_mb(server).await?);
    Ok(())
}

/// Processor time for one round of heartbeats at their usual pace.
pub(crate) async fn heartbeats(server: &Server, report: &mut Report) -> anyhow::Result<()> {
    const PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let mut clients = clients(&server.target).await?;
    each(&clients, 0..LEASES, |index| {
        let name = format!("node-{index}");
        let lease = json!({"metadata": {"name": name}, "spec": {
            "holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": "2030-01-01T00:00:00.000000Z",
        }});
        (Method::POST, PATH.to_owned(), JSON, lease.to_string().into())
    })
    .await?;
    let leases = get(&mut clients[0], PATH).await?;
    let before = server.processor_seconds()?;
    paced(&clients, LEASES, HEARTBEAT_GAP, move |index| {
        let mut lease = leases["items"][index].clone();
        lease["spec"]["renewTime"] = json!("2030-01-01T00:00:10.000000Z");
        (
            Method::PUT,
            format!("{PATH}/{}", machinery::meta::name(&lease)),
            JSON,
            lease.to_string().into(),
        )
    })
    .await?;
    report.add(
        Metric::HeartbeatSeconds,
        server.kind,
        server.processor_seconds()? - before,
    );
    Ok(())
}

/// How long one user's gets take, alone and while another lists as much as it can. Neither is exempt from flow control.
pub(crate) async fn flood(server: &Server, report: &mut Report) -> anyhow::Result<()> {
    let mut admins = clients(&server.target).await?;
    let binding = json!({
        "metadata": {"name": "bench"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "quiet"}, {"kind": "User", "name": "noisy"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    admins[0]
        .call(Method::POST, bindings, JSON, binding.to_string().into())
        .await?;
    fill(&admins, NAMESPACE, FLOOD_OBJECTS).await?;
    report.add(Metric::QuietMs, server.kind, quiet(server.target.clone()).await?);
    let mut flood = JoinSet::new();
    for client in admins.iter().flat_map(|client| [client; FLOOD_STREAMS]) {
        flood.spawn(list_for_ever(client.clone().acting_as("noisy")));
    }
    report.add(
        Metric::FloodedMs,
        server.kind,
        quiet(server.target.clone()).await?,
    );
    flood.try_join_next().transpose()?.unwrap_or(Ok(()))
}

async fn list_for_ever(mut client: Client) -> anyhow::Result<()> {
    loop {
        let mut response = client
            .send(Method::GET, &path(NAMESPACE, None), JSON, Bytes::new())
            .await?;
        let status = response.status();
        ensure!(
            matches!(status, StatusCode::OK | StatusCode::TOO_MANY_REQUESTS),
            "the flood got {status}"
        );
        while response.frame().await.transpose()?.is_some() {}
    }
}

/// The 99th percentile in ms. On a thread of its own, so that it does not wait for the flood in this process.
async fn quiet(target: Target) -> anyhow::Result<f64> {
    let measure = async move {
        let mut client = target.connect().await?.acting_as("quiet");
        let (start, mut times) = (Instant::now(), Vec::new());
        while start.elapsed() < QUIET_TIME {
            let sent = Instant::now();
            get(&mut client, &path(NAMESPACE, Some("filled-0"))).await?;
            times.push(sent.elapsed().as_secs_f64() * 1e3);
            tokio::time::sleep(QUIET_GAP).await;
        }
        Ok(quantile(&times, 0.99))
    };
    let apart = move || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(measure)
    };
    tokio::task::spawn_blocking(apart).await?
}
