//! The dock of `tombolo-node` between the simulated EdgeX, which runs in this process, and each kind of API server.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use edge_api::builtin::CRDS;
use edge_api::device::{DEVICES, GROUP};
use http::Method;
use iot::simulator::{BODY_LIMIT, Simulator};
use k8s_client::{Cache, CacheOptions, Client, ConfigOverrides, Kubeconfig, ListOptions, Patch};
use kube_http::plain::serve;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::figures::quantile;
use crate::servers::{self, Kind, Process, Server};

const NAMESPACE: Option<&str> = Some("default");
const LIMIT: Duration = Duration::from_mins(10);
/// Four rounds.
const IDLE: Duration = Duration::from_secs(20);
const EDITS: usize = 100;

/// The rows of the table, with their decimals.
const ROWS: [(&str, usize); 9] = [
    ("start until all are imported and synced, s", 1),
    ("processor time of the dock until then, s", 1),
    ("processor time of the API server until then, s", 1),
    ("writes to either side in 20 s without a change", 0),
    ("processor time of the dock in those 20 s, s", 2),
    ("edit of a desired value until EdgeX has it, median, ms", 1),
    ("the same, slowest of 100, ms", 1),
    ("peak resident memory of the dock, MB", 1),
    ("the same after a restart, MB", 1),
];
type Figures = [f64; ROWS.len()];

/// Measures 5,000 devices and writes its section of the performance page. `small` measures 200, and writes nothing.
#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(parts: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let devices = match parts {
        [] => 5_000,
        ["small"] => 200,
        _ => bail!("unknown part {parts:?}: the only one is small"),
    };
    let mut columns = Vec::new();
    for kind in [Kind::Tombolo, Kind::Kubernetes] {
        let folder = scratch.join(format!("{kind:?}"));
        std::fs::create_dir_all(&folder)?;
        let server = Server::start(kind, realkube, &folder).await?;
        columns.push(
            measure(&server, devices, &folder)
                .await
                .with_context(|| format!("with {kind:?}"))?,
        );
    }
    let mut text =
        format!("\n| {devices} devices | with `tombolo up` | with kube-apiserver + etcd |\n|---|--:|--:|\n");
    for (row, (title, decimals)) in ROWS.into_iter().enumerate() {
        let [ours, real] = [columns[0][row], columns[1][row]];
        writeln!(text, "| {title} | {ours:.decimals$} | {real:.decimals$} |")?;
    }
    print!("{text}");
    if parts.is_empty() {
        crate::page::write("iot", "One run", &text)?;
    }
    Ok(())
}

/// The simulator on two ports.
struct Edgex {
    flags: Vec<String>,
    /// Requests other than GET.
    writes: Arc<AtomicUsize>,
    /// When each write command arrived.
    commands: mpsc::UnboundedReceiver<Instant>,
    _servers: JoinSet<()>,
}

impl Edgex {
    async fn start(devices: usize) -> anyhow::Result<Self> {
        let (simulator, writes) = (
            Simulator::with_thermostats(devices),
            Arc::<AtomicUsize>::default(),
        );
        let ((arrived, commands), mut servers, mut flags) =
            (mpsc::unbounded_channel(), JoinSet::new(), Vec::new());
        for (name, answer) in ["metadata", "command"]
            .into_iter()
            .zip([Simulator::metadata, Simulator::command])
        {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            flags.push(format!("--core-{name}-address={}", listener.local_addr()?));
            let (simulator, writes, arrived) = (simulator.clone(), writes.clone(), arrived.clone());
            servers.spawn(serve(listener, BODY_LIMIT, move |request| {
                writes.fetch_add(usize::from(request.method() != Method::GET), Relaxed);
                if request.method() == Method::PUT {
                    arrived.send(Instant::now()).ok();
                }
                answer(&simulator, request)
            }));
        }
        Ok(Self {
            flags,
            writes,
            commands,
            _servers: servers,
        })
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) -> anyhow::Result<()> {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LIMIT, wait)
        .await
        .with_context(|| format!("waiting until {what}"))
}

async fn install(server: &Server) -> anyhow::Result<Client> {
    let client = Kubeconfig::read(std::slice::from_ref(&server.kubeconfig))?
        .resolve(&ConfigOverrides::default())
        .await?
        .client;
    for crd in edge_api::crds().iter().filter(|it| it["spec"]["group"] == GROUP) {
        client.create_or_get(&CRDS, None, crd).await?;
    }
    // kube-apiserver delays writes for the first 5 s of a CRD.
    sleep(Duration::from_secs(6)).await;
    Ok(client)
}

async fn measure(server: &Server, devices: usize, folder: &Path) -> anyhow::Result<Figures> {
    let client = install(server).await?;
    // Whether a device is synced, and whether its properties have been read.
    let states = Cache::start_with_transform(client.clone(), DEVICES, CacheOptions::default(), |it| {
        (
            it["status"]["synced"] == true,
            it["status"]["deviceProperties"].is_object(),
        )
    });
    states.ready().await;
    let mut edgex = Edgex::start(devices).await?;
    let mut command = Command::new(servers::tombolo_node()?);
    command.args([
        "iot",
        "--nodepool=harbor",
        "--metrics-bind-address=0",
        "--health-probe-bind-address=0",
    ]);
    command
        .args(&edgex.flags)
        .arg("--kubeconfig")
        .arg(&server.kubeconfig);

    let (start, server_before) = (Instant::now(), server.processor_seconds()?);
    let dock = servers::start(&mut command, folder)?;
    until("all are synced", || {
        states.list().iter().filter(|it| it.0).count() == devices
    })
    .await?;
    let (import, dock_time, server_time) = (
        start.elapsed(),
        dock.processor_seconds()?,
        server.processor_seconds()? - server_before,
    );
    until("all are read", || states.list().iter().all(|it| it.1)).await?;

    let versions = async || {
        let all = client
            .list_all(&DEVICES, NAMESPACE, &ListOptions::default())
            .await?
            .items;
        anyhow::Ok(Vec::from_iter(
            all.iter()
                .map(|it| machinery::meta::resource_version(it).to_owned()),
        ))
    };
    let (before, time_before) = (versions().await?, dock.processor_seconds()?);
    sleep(IDLE).await;
    let idle_time = dock.processor_seconds()? - time_before;
    let idle_writes = before
        .iter()
        .zip(versions().await?)
        .filter(|(old, new)| *old != new)
        .count()
        + edgex.writes.load(Relaxed);

    let mut latencies = Vec::new();
    for number in 1..=EDITS {
        let name = format!("harbor-thermostat-{}", number * devices / EDITS);
        let patch = json!({"spec": {"managed": true, "deviceProperties": {"Setpoint": {"name": "Setpoint", "desiredValue": "22.5"}}}});
        let start = Instant::now();
        client
            .patch(&DEVICES, NAMESPACE, &name, None, Patch::Merge, &patch)
            .await?;
        let arrived = timeout(LIMIT, edgex.commands.recv())
            .await?
            .context("the simulator has stopped")?;
        latencies.push((arrived - start).as_secs_f64() * 1e3);
    }
    let megabytes = |dock: &Process| anyhow::Ok(dock.memory_kib("VmHWM")? * 1_024.0 / 1e6);
    let peak = megabytes(&dock)?;
    drop(dock);
    let dock = servers::start(&mut command, folder)?;
    sleep(IDLE).await;
    ensure!(
        edgex.writes.load(Relaxed) == EDITS,
        "each desired value must be written once, and nothing else"
    );
    Ok([
        import.as_secs_f64(),
        dock_time,
        server_time,
        idle_writes as f64,
        idle_time,
        quantile(&latencies, 0.5),
        quantile(&latencies, 1.0),
        peak,
        megabytes(&dock)?,
    ])
}
