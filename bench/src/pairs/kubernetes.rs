//! Pairs on etcd and kube-apiserver, from Subscriptions to Descriptions, beside Clusternet.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use fleet_api::apps::{MANIFESTS, SUBSCRIPTIONS};
use fleet_api::kubernetes::NAMESPACES;
use fleet_api::names::{AGENT_VERSION_PREFIX, RESERVED_NAMESPACE, SYSTEM_NAMESPACE};
use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};

use super::shape::{self, Shape};
use super::{CLUSTERS_PER_APPLICATION, application, name, peak_mb};
use crate::client::Client;
use crate::figures::Figures;
use crate::fleet::data::install_crds;
use crate::fleet::setup::{JSON, add_clusters, count_descriptions, create, patch_cluster_status};
use crate::phases::each;
use crate::servers::{self, Kind, Process, Server};

/// A run ends after this long, even if Descriptions are missing.
const LIMIT: Duration = Duration::from_mins(5);
/// Counting costs etcd a scan of all Descriptions' keys.
const POLL_PERIOD: Duration = Duration::from_millis(500);
/// The base point of X25519. Nothing here decrypts.
const ENCRYPTION_KEY: &str = "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// The applications of a run, each on all clusters.
#[derive(Debug, Clone, Copy)]
pub(super) enum Workload {
    /// 10,000 small pairs.
    Small,
    /// 2,000 realistic pairs.
    Realistic,
}

impl Workload {
    fn section(self) -> &'static str {
        match self {
            Self::Small => "pairs kubernetes",
            Self::Realistic => "pairs etcd",
        }
    }

    /// Returns the objects of each application.
    fn applications(self) -> Vec<Vec<Value>> {
        match self {
            Self::Small => Vec::from_iter((0..100).map(|it| application(it, &json!({}))[..2].to_vec())),
            Self::Realistic => Vec::from_iter((0..20).map(|it| Shape::Realistic.objects(&name(it)))),
        }
    }
}

pub(super) async fn run(workload: Workload, realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let program = servers::tombolo()?;
    let ours = measure(
        [
            (program.clone(), &["scheduler", "--secure-port=0"]),
            (program, &["controllers", "--secure-port=0"]),
        ],
        workload,
        realkube,
        scratch,
    )
    .await?;
    let Some(folder) = std::env::var_os("TOMBOLO_CLUSTERNET_BIN").map(PathBuf::from) else {
        ours.print();
        return Ok(());
    };
    let (qps, burst) = ("--kube-api-qps=100000", "--kube-api-burst=100000");
    let programs: [(PathBuf, &[&str]); 2] = [
        (
            folder.join("clusternet-scheduler"),
            &[qps, burst, "--secure-port=0"],
        ),
        // It does not start without a port.
        (
            folder.join("clusternet-controller-manager"),
            &[
                qps,
                burst,
                "--bind-address=127.0.0.1",
                "--secure-port=17192",
                "--feature-gates=Deployer=true",
                "--controllers=*",
            ],
        ),
    ];
    let theirs = measure(programs, workload, realkube, scratch).await?;
    crate::page::write(
        workload.section(),
        "One run",
        &Figures::print_columns(&[("Tombolo", &ours), ("Clusternet", &theirs)]),
    )
}

/// Creates the clusters, the templates and the Subscriptions.
async fn fill(clients: &[Client], applications: &[Vec<Value>]) -> anyhow::Result<()> {
    create(
        clients,
        NAMESPACES,
        2,
        |it| json!({"metadata": {"name": ([RESERVED_NAMESPACE, SYSTEM_NAMESPACE][it])}}),
    )
    .await?;
    add_clusters(clients, CLUSTERS_PER_APPLICATION).await?;
    let agent_status = || json!({"features": [fleet_api::proxies::DEMAND_FEATURE], "encryptionKey": ENCRYPTION_KEY, "agentVersion": AGENT_VERSION_PREFIX});
    patch_cluster_status(clients, CLUSTERS_PER_APPLICATION, move |_| agent_status()).await?;
    let mut requests = Vec::new();
    for (index, objects) in applications.iter().enumerate() {
        for object in objects {
            let manifest = hub::shadow::to_manifest(
                &shape::resource(object)?,
                RESERVED_NAMESPACE,
                object.clone(),
                None,
            );
            requests.push((MANIFESTS.path(Some(RESERVED_NAMESPACE), None), manifest));
        }
        let subscription = shape::subscription(&name(index), objects, &json!({}));
        requests.push((SUBSCRIPTIONS.path(Some("default"), None), subscription));
    }
    let requests = std::sync::Arc::new(requests);
    each(clients, 0..requests.len(), move |index| {
        let (path, object) = &requests[index];
        (Method::POST, path.clone(), JSON, object.to_string().into())
    })
    .await
}

/// Returns the size of etcd's database. It includes earlier revisions, which kube-apiserver compacts after 5 minutes.
async fn database_bytes(client: &mut Client) -> anyhow::Result<f64> {
    let metrics = client
        .call(Method::GET, "/metrics", "text/plain", Bytes::new())
        .await?;
    let metrics = String::from_utf8_lossy(&metrics);
    let line = metrics
        .lines()
        .find(|it| it.starts_with("apiserver_storage_size_bytes"));
    let value = line.and_then(|it| it.rsplit(' ').next());
    Ok(value.context("kube-apiserver reports no storage size")?.parse()?)
}

async fn measure(
    programs: [(PathBuf, &[&str]); 2],
    workload: Workload,
    realkube: &Path,
    scratch: &Path,
) -> anyhow::Result<Figures> {
    let server = Server::start(Kind::Kubernetes, realkube, scratch).await?;
    let mut clients = try_join_all((0..8).map(|_| server.target.connect())).await?;
    install_crds(&mut clients[0]).await?;
    let applications = workload.applications();
    fill(&clients, &applications).await?;
    let pairs = applications.len() * CLUSTERS_PER_APPLICATION;
    let bytes_before = database_bytes(&mut clients[0]).await?;

    let (before, start, mut processes) = (server.processor_seconds()?, Instant::now(), Vec::new());
    for (program, arguments) in programs {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .args(["--leader-elect=false", "--kubeconfig"])
            .arg(&server.kubeconfig);
        processes.push(servers::start(&mut command, scratch)?);
    }
    let mut found = 0;
    while found < pairs as u64 && start.elapsed() < LIMIT {
        tokio::time::sleep(POLL_PERIOD).await;
        found = count_descriptions(&mut clients[0]).await?;
        anyhow::ensure!(
            found > 0 || start.elapsed() < LIMIT * 2 / 3,
            "no Description was rendered; see the log in {}",
            scratch.display()
        );
    }
    let (mut figures, sum) = (
        Figures::default(),
        |figure: fn(&Process) -> anyhow::Result<f64>| {
            processes.iter().map(figure).sum::<anyhow::Result<f64>>()
        },
    );
    let seconds = start.elapsed().as_secs_f64();
    figures.add("until all Descriptions exist, s (300 at most)", seconds);
    figures.add("Descriptions by then", found as f64);
    figures.add("Descriptions per second", found as f64 / seconds);
    let growth = database_bytes(&mut clients[0]).await? - bytes_before;
    figures.add(
        "growth of etcd's database for each, KB",
        growth / found as f64 / 1e3,
    );
    figures.add(
        "peak memory of the scheduler and the controllers, MB",
        sum(peak_mb)?,
    );
    figures.add("their CPU time, s", sum(Process::processor_seconds)?);
    figures.add(
        "that of etcd and kube-apiserver, s",
        server.processor_seconds()? - before,
    );
    Ok(figures)
}
