//! 10,000 pairs on etcd and kube-apiserver, from Subscriptions to Descriptions, beside Clusternet.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use fleet_api::apps::{MANIFESTS, SUBSCRIPTIONS};
use fleet_api::kubernetes::{CONFIG_MAPS, NAMESPACES};
use fleet_api::names::{RESERVED_NAMESPACE, SYSTEM_NAMESPACE};
use futures::future::try_join_all;
use serde_json::json;

use super::{CLUSTERS_PER_APPLICATION, application, peak_mb};
use crate::figures::Figures;
use crate::fleet::data::install_crds;
use crate::fleet::setup::{add_clusters, count_descriptions, create};
use crate::servers::{self, Kind, Process, Server};

const APPLICATIONS: usize = 100;
/// A run ends after this long, even if Descriptions are missing.
const LIMIT: Duration = Duration::from_mins(5);
/// Counting costs etcd a scan of all Descriptions' keys.
const POLL_PERIOD: Duration = Duration::from_millis(500);

pub(super) async fn run(realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let program = servers::tombolo()?;
    let ours = measure(
        [
            (program.clone(), &["scheduler", "--secure-port=0"]),
            (program, &["controllers", "--secure-port=0"]),
        ],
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
    let theirs = measure(programs, realkube, scratch).await?;
    crate::page::write(
        "pairs kubernetes",
        "One run",
        &Figures::print_columns(&[("Tombolo", &ours), ("Clusternet", &theirs)]),
    )
}

async fn measure(
    programs: [(PathBuf, &[&str]); 2],
    realkube: &Path,
    scratch: &Path,
) -> anyhow::Result<Figures> {
    let server = Server::start(Kind::Kubernetes, realkube, scratch).await?;
    let mut clients = try_join_all((0..8).map(|_| server.target.connect())).await?;
    install_crds(&mut clients[0]).await?;
    create(
        &clients,
        NAMESPACES,
        2,
        |it| json!({"metadata": {"name": ([RESERVED_NAMESPACE, SYSTEM_NAMESPACE][it])}}),
    )
    .await?;
    add_clusters(&clients, CLUSTERS_PER_APPLICATION).await?;
    let object = |index, part: usize| application(index, &json!({}))[part].take();
    let manifest = move |it: usize| {
        hub::shadow::to_manifest(
            &[NAMESPACES, CONFIG_MAPS][it % 2],
            RESERVED_NAMESPACE,
            object(it / 2, it % 2),
            None,
        )
    };
    create(&clients, MANIFESTS, 2 * APPLICATIONS, manifest).await?;
    create(&clients, SUBSCRIPTIONS, APPLICATIONS, move |it| object(it, 2)).await?;

    let (before, start, mut processes) = (server.processor_seconds()?, Instant::now(), Vec::new());
    for (program, arguments) in programs {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .args(["--leader-elect=false", "--kubeconfig"])
            .arg(&server.kubeconfig);
        processes.push(Process::start(&mut command, scratch)?);
    }
    let mut found = 0;
    while found < (APPLICATIONS * CLUSTERS_PER_APPLICATION) as u64 && start.elapsed() < LIMIT {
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
    figures.add(
        "until 10,000 Descriptions exist, s (300 at most)",
        start.elapsed().as_secs_f64(),
    );
    figures.add("Descriptions by then", found as f64);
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
