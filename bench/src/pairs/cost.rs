//! What one pair costs the hub and its agent. Each member is a control plane in a process of its own, with a `tombolo agent`.
//! Members run no pods, so the benchmark writes the status of Deployments.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::kubernetes::{CONFIG_MAPS, DEPLOYMENTS};
use fleet_api::reasons::APPLIED;
use k8s_client::{Client, Patch};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::shape::{self, Shape};
use super::{await_each, each, name};
use crate::agents::{VERSION, cluster_name};
use crate::figures::Figures;
use crate::servers::{self, Process};
use crate::tunnels::{
    Hub, LISTEN, TEMPLATES, await_all, await_ready, await_tunnels, bootstrap_token, metric, write_ca,
};

const FIRST_MEMBER_PORT: usize = 17_400;
/// The rows of a [`Sample`], and the factors that give them in these units.
const ROWS: [(&str, f64); 5] = [
    ("the hub's CPU time, ms", 1e3),
    ("the agent's, ms", 1e3),
    ("stored, KB", 1e-3),
    ("written to the log, KB", 1e-3),
    ("sent to the agent, KB", 1e-3),
];

type Sample = [f64; ROWS.len()];

struct Fleet {
    hub: Hub,
    members: Vec<(Process, Client)>,
    agents: Vec<Process>,
    /// The bytes that the agents have received.
    sent: Arc<AtomicU64>,
    _relay: JoinSet<std::io::Result<()>>,
}

/// Forwards connections to the hub, and counts what it sends.
async fn relay(listener: TcpListener, sent: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        let (agent, sent) = (listener.accept().await?.0, Arc::clone(&sent));
        connections.spawn(async move {
            let hub = TcpStream::connect(LISTEN).await?;
            [&agent, &hub].into_iter().try_for_each(|it| it.set_nodelay(true))?;
            let ((mut from_agent, mut to_agent), (mut from_hub, mut to_hub)) = (agent.into_split(), hub.into_split());
            let down = async {
                let mut buffer = vec![0; 64 << 10];
                while let count @ 1.. = from_hub.read(&mut buffer).await? {
                    sent.fetch_add(count as u64, Ordering::Relaxed);
                    to_agent.write_all(&buffer[..count]).await?;
                }
                Ok::<_, std::io::Error>(())
            };
            tokio::select! { ended = down => ended, ended = tokio::io::copy(&mut from_agent, &mut to_hub) => ended.map(drop) }
        });
    }
}

impl Fleet {
    async fn start(program: &Path, clusters: usize, scratch: &Path) -> anyhow::Result<Self> {
        if scratch.exists() {
            std::fs::remove_dir_all(scratch)?;
        }
        std::fs::create_dir(scratch)?;
        let hub = Hub::start_program(program, &[], scratch).await?;
        write_ca(&scratch.join("hub/kubeconfig"), &scratch.join("ca.pem"))?;
        let (token, listener) = (
            bootstrap_token(&hub.client).await?,
            TcpListener::bind("127.0.0.1:0").await?,
        );
        let (url, sent, mut tasks) = (
            format!("https://{}", listener.local_addr()?),
            Arc::default(),
            JoinSet::new(),
        );
        tasks.spawn(relay(listener, Arc::clone(&sent)));
        let (mut members, mut agents) = (Vec::new(), Vec::new());
        for index in 0..clusters {
            let (data, mut up, mut agent) = (
                scratch.join(cluster_name(index)),
                Command::new(servers::tombolo()?),
                Command::new(program),
            );
            up.args(["up", "--without=scheduler,controllers,search,pools,console"]);
            up.arg(format!("--listen=127.0.0.1:{}", FIRST_MEMBER_PORT + index))
                .arg("--data-dir")
                .arg(&data);
            members.push((
                servers::start(&mut up, scratch)?,
                await_ready(&data.join("kubeconfig")).await?,
            ));
            agent.args([
                "agent",
                "--secure-port=0",
                "--cluster-reg-parent-url",
                &url,
                "--cluster-reg-token",
                &token,
            ]);
            // Its election is no part of a pair's cost.
            agent.args([
                "--leader-elect-lease-duration=1500s",
                "--leader-elect-renew-deadline=1000s",
                "--leader-elect-retry-period=200s",
            ]);
            agent
                .args([
                    "--cluster-reg-name",
                    &cluster_name(index),
                    "--cluster-reg-parent-ca",
                ])
                .arg(scratch.join("ca.pem"));
            agents.push(servers::start(
                agent.arg("--kubeconfig").arg(data.join("kubeconfig")),
                scratch,
            )?);
        }
        await_tunnels(&hub, clusters).await?;
        Ok(Self {
            hub,
            members,
            agents,
            sent,
            _relay: tasks,
        })
    }

    /// Takes a sample once the hub has been nearly idle for 3 s.
    async fn sample(&self) -> anyhow::Result<Sample> {
        let hub = &self.hub;
        await_all(|| async {
            let before = hub.process.processor_seconds()?;
            tokio::time::sleep(Duration::from_secs(3)).await;
            let is_idle =
                hub.process.processor_seconds()? - before < 0.045 + 0.0004 * self.agents.len() as f64;
            Ok((!is_idle).then(|| "the hub stays busy".to_owned()))
        })
        .await?;
        Ok([
            hub.process.processor_seconds()?,
            self.agents
                .iter()
                .map(Process::processor_seconds)
                .sum::<anyhow::Result<f64>>()?,
            metric(&hub.client, &["tombolo_store_object_bytes "]).await?,
            metric(&hub.client, &["tombolo_store_log_bytes_total "]).await?,
            self.sent.load(Ordering::Relaxed) as f64,
        ])
    }

    /// Returns what `work` costs for each pair of so many applications.
    async fn cost(
        &self,
        applications: usize,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Sample> {
        let (before, pairs) = (self.sample().await?, (applications * self.members.len()) as f64);
        work.await?;
        let after = self.sample().await?;
        Ok(std::array::from_fn(|row| {
            (after[row] - before[row]) * ROWS[row].1 / pairs
        }))
    }

    async fn await_applied(&self, applications: usize) -> anyhow::Result<()> {
        let is_applied = |it: &Value| {
            machinery::conditions::condition(it, APPLIED).is_some_and(|it| it["status"] == "True")
        };
        await_each(&self.hub.client, &SUBSCRIPTIONS, applications, is_applied).await
    }

    /// Creates the templates, and returns the cost of delivering them.
    async fn deliver(&self, shape: Shape, applications: std::ops::Range<usize>) -> anyhow::Result<Sample> {
        let (hub, mut subscriptions) = (&self.hub.client, Vec::new());
        for name in applications.clone().map(name) {
            let objects = shape.objects(&name);
            shape::create_templates(hub, &objects).await?;
            subscriptions.push(shape::subscription(&name, &objects, &json!({})));
        }
        self.cost(applications.len(), async {
            for subscription in &subscriptions {
                hub.create(&SUBSCRIPTIONS, Some("default"), subscription).await?;
            }
            self.await_applied(applications.end).await
        })
        .await
    }

    /// Makes one Deployment of each pair available.
    async fn change_status(&self, applications: usize) -> anyhow::Result<()> {
        for namespace in (0..applications).map(name) {
            let patch = json!({"status": shape::deployment_status(&machinery::conditions::time(clock::Env::system().now()))});
            for (_, member) in &self.members {
                member
                    .patch(
                        &DEPLOYMENTS,
                        Some(&namespace),
                        "svc0",
                        Some("status"),
                        Patch::Merge,
                        &patch,
                    )
                    .await?;
            }
        }
        Ok(())
    }

    async fn edit(&self, applications: usize) -> anyhow::Result<()> {
        let patch = json!({"data": {VERSION: "2"}});
        each(0..applications, async |it| {
            self.hub
                .client
                .patch(&TEMPLATES, Some(&name(it)), "c0", None, Patch::Merge, &patch)
                .await
        })
        .await?;
        for namespace in (0..applications).map(name) {
            for (_, member) in &self.members {
                await_all(|| async {
                    let object = member.get(&CONFIG_MAPS, Some(&namespace), "c0").await?;
                    Ok((object["data"][VERSION] != "2")
                        .then(|| format!("the edit of {namespace} does not arrive")))
                })
                .await?;
            }
        }
        self.await_applied(applications).await
    }
}

async fn measure(
    program: &Path,
    (applications, clusters): (usize, usize),
    scratch: &Path,
) -> anyhow::Result<Figures> {
    let (fleet, mut figures) = (
        Fleet::start(program, clusters, &scratch.join("cost")).await?,
        Figures::default(),
    );
    let mut add = |phase: &str, sample: Sample, rows: &[usize]| {
        for (position, row) in rows.iter().enumerate() {
            let prefix = if position == 0 {
                format!("{phase}:")
            } else {
                "…".to_owned()
            };
            figures.add(format!("{prefix} {}", ROWS[*row].0), sample[*row]);
        }
    };
    add(
        "the first delivery",
        fleet.deliver(Shape::Realistic, 0..applications).await?,
        &[0, 1, 2, 3, 4],
    );
    add(
        "one Deployment's status changes",
        fleet
            .cost(applications, fleet.change_status(applications))
            .await?,
        &[0, 1, 3, 4],
    );
    add(
        "one key of a 1.5 KB ConfigMap is edited",
        fleet.cost(applications, fleet.edit(applications)).await?,
        &[0, 1, 3, 4],
    );
    figures.add(
        "the hub's peak memory in all, MB",
        super::peak_mb(&fleet.hub.process)?,
    );
    Ok(figures)
}

/// Returns the costs of the realistic application, beside those of `TOMBOLO_PREVIOUS_BINARY` if that is set.
pub(super) async fn realistic(size: (usize, usize), scratch: &Path) -> anyhow::Result<Option<String>> {
    let ours = measure(&servers::tombolo()?, size, scratch).await?;
    let Some(previous) = std::env::var_os("TOMBOLO_PREVIOUS_BINARY").map(PathBuf::from) else {
        ours.print();
        return Ok(None);
    };
    let theirs = measure(&previous, size, scratch).await?;
    Ok(Some(Figures::print_columns(&[
        ("Tombolo", &ours),
        ("the previous release", &theirs),
    ])))
}

/// Returns how the time for a pair grows with the number of its objects.
pub(super) async fn by_objects(scratch: &Path) -> anyhow::Result<String> {
    let (fleet, mut columns, mut first) = (
        Fleet::start(&servers::tombolo()?, 20, &scratch.join("cost")).await?,
        Vec::new(),
        0,
    );
    for (title, objects, applications) in [("10 objects", 10, 50), ("100", 100, 5), ("1,000", 1_000, 1)] {
        let (sample, mut figures) = (
            fleet
                .deliver(Shape::ConfigMaps(objects, 1_000), first..first + applications)
                .await?,
            Figures::default(),
        );
        figures.add("the hub's CPU time for a pair, ms", sample[0]);
        figures.add("the agent's, ms", sample[1]);
        columns.push((title, figures));
        first += applications;
    }
    Ok(Figures::print_columns(&Vec::from_iter(
        columns.iter().map(|it| (it.0, &it.1)),
    )))
}
