//! The edge proxy: `tombolo-node edge` beside YurtHub on one real API server, then alone and as a pool.

mod clients;
mod cloud;
mod link;
mod node;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use memchr::memmem;
use tokio::time::sleep;

use self::clients::{Clients, USER_AGENTS};
use self::cloud::{CONFIG_MAPS, Cloud, SECRETS};
use self::link::Link;
use self::node::{Node, Program};
use crate::client::Target;
use crate::figures::quantile;

const POOL: &str = "bench";
const TIME_LIMIT: Duration = Duration::from_mins(2);
/// How long a proxy is left alone before its memory is read or it is killed.
const SETTLE: Duration = Duration::from_secs(3);
/// Connections that send gets, one at a time each.
const READERS: usize = 8;

#[derive(Debug, Clone, Copy)]
struct Size {
    services: usize,
    nodes: usize,
    /// Pods on one node.
    pods: usize,
    /// How long a rate is measured.
    phase: Duration,
}

const FULL: Size = Size {
    services: 1_000,
    nodes: 20,
    pods: 110,
    phase: Duration::from_secs(5),
};
/// For trying the benchmark itself.
const SMALL: Size = Size {
    services: 100,
    nodes: 3,
    pods: 11,
    phase: Duration::from_secs(1),
};

/// A full run with YurtHub writes its section of the performance page.
#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(arguments: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let size = match arguments {
        [] | ["pods"] => FULL,
        ["small"] => SMALL,
        _ => bail!("unknown arguments {arguments:?}: none, \"small\" or \"pods\""),
    };
    let peer = std::env::var_os("TOMBOLO_YURTHUB").map(PathBuf::from);
    let cloud = Cloud::start(size.nodes, realkube, scratch).await?;
    let bench = Bench { cloud, size, scratch };
    let mut text = String::new();
    if arguments != ["pods"] {
        text = bench.comparison(peer.as_deref()).await? + &bench.alone().await?;
    }
    text += &bench.with_pods().await.context("a node with pods")?;
    print!("{text}");
    if arguments.is_empty() && peer.is_some() {
        crate::page::write("edge", "One run", &text)?;
    }
    Ok(())
}

struct Bench<'a> {
    cloud: Cloud,
    size: Size,
    scratch: &'a Path,
}

impl Bench<'_> {
    async fn node(
        &self,
        program: Program<'_>,
        index: usize,
        link: &Link,
        phase: &str,
    ) -> anyhow::Result<Node> {
        let name = match program {
            Program::Tombolo => "tombolo",
            Program::YurtHub(_) => "yurthub",
        };
        let folder = self.scratch.join(format!("{name}-{phase}-{index}"));
        Node::start(program, index, &self.cloud, link.address, folder).await
    }

    async fn clients(&self, node: &Node, count: usize) -> anyhow::Result<Clients> {
        Clients::start(node, &USER_AGENTS[..count], self.size.services, self.cloud.began).await
    }

    async fn comparison(&self, peer: Option<&Path>) -> anyhow::Result<String> {
        let programs: Vec<_> = [Some(Program::Tombolo), peer.map(Program::YurtHub)]
            .into_iter()
            .flatten()
            .collect();
        let mut columns = Vec::new();
        for program in &programs {
            let link = Link::to(self.cloud.address).await?;
            let node = self.node(*program, 0, &link, "idle").await?;
            sleep(SETTLE).await;
            columns.push(vec![node.memory_mb("VmRSS")?]);
        }
        self.cloud.create_services(self.size.services).await?;
        for (program, column) in programs.iter().zip(&mut columns) {
            column.extend(
                self.under_load(*program)
                    .await
                    .with_context(|| format!("{program:?}"))?,
            );
        }
        let (services, updates) = (self.size.services, self.size.services / 2);
        let titles = [
            "resident when idle, MB".into(),
            format!("resident with {services} Services of 50 endpoints and 5 clients, MB"),
            "peak resident until then, MB".into(),
            format!("p99 from write to watch event in a burst of {updates} updates, ms"),
            "cached gets a second, offline".into(),
        ];
        let mut text = "\n| | Tombolo | YurtHub |\n|---|--:|--:|\n".to_owned();
        for (row, title) in titles.into_iter().enumerate() {
            let theirs = columns.get(1).map_or("-".into(), |it| format!("{:.1}", it[row]));
            writeln!(text, "| {title} | {:.1} | {theirs} |", columns[0][row])?;
        }
        Ok(text)
    }

    /// Resident and peak memory, watch latency, and the rate of offline gets.
    async fn under_load(&self, program: Program<'_>) -> anyhow::Result<[f64; 4]> {
        let link = Link::to(self.cloud.address).await?;
        let node = self.node(program, 0, &link, "load").await?;
        let mut clients = self.clients(&node, USER_AGENTS.len()).await?;
        sleep(SETTLE).await;
        self.cloud.update_slices(self.size.services / 2).await?;
        let delays = clients.receive(self.size.services / 2).await?;
        node.connect("kubelet")
            .await?
            .drain(&format!("{CONFIG_MAPS}/cm-0"))
            .await?;
        sleep(SETTLE).await;
        let (resident, peak) = (node.memory_mb("VmRSS")?, node.memory_mb("VmHWM")?);
        link.cut();
        node.until_offline().await?;
        Ok([
            resident,
            peak,
            quantile(&delays, 0.99),
            self.gets_through(&node).await?,
        ])
    }

    async fn gets_through(&self, node: &Node) -> anyhow::Result<f64> {
        let connections = try_join_all((0..READERS).map(|_| node.connect("kubelet"))).await?;
        self.rate(connections, async |connection, path| {
            connection.drain(path).await.map(drop)
        })
        .await
    }

    /// Gets of one ConfigMap a second, over all connections.
    async fn rate<C>(
        &self,
        connections: Vec<C>,
        get: impl AsyncFn(&mut C, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        let (began, path) = (Instant::now(), format!("{CONFIG_MAPS}/cm-0"));
        let read = async |mut connection: C| {
            let mut count = 0.0;
            while began.elapsed() < self.size.phase {
                get(&mut connection, &path).await?;
                count += 1.0;
            }
            anyhow::Ok(count)
        };
        let counts = try_join_all(connections.into_iter().map(read)).await?;
        Ok(counts.iter().sum::<f64>() / began.elapsed().as_secs_f64())
    }

    async fn alone(&self) -> anyhow::Result<String> {
        let floor = self.direct_latency().await?;
        let (direct, forwarded) = self.forwarding().await.context("forwarded reads")?;
        let (list, catch_up, ready) = self.outage().await.context("an outage")?;
        let without = self.pool("leaderless").await.context("a pool without a leader")?;
        self.cloud.elect_leader().await?;
        let with = self.pool("pool").await.context("a pool with a leader")?;
        let Size { services, nodes, .. } = self.size;
        let rows = [
            (
                "p99 in the same burst with one watch straight on the API server, ms".into(),
                floor,
            ),
            ("gets a second straight from the API server".into(), direct),
            ("forwarded gets, % of that".into(), 100.0 * forwarded / direct),
            (
                format!(
                    "start to ready, offline with {} stored objects, ms",
                    10 * services
                ),
                ready,
            ),
            (
                "the first list of Services and EndpointSlices, kB from the cloud".into(),
                list / 1e3,
            ),
            (
                "catching up after an outage in which 1 % changed, % of that".into(),
                100.0 * catch_up / list,
            ),
            (
                format!("{nodes} nodes without a leader, kB from the cloud"),
                without / 1e3,
            ),
            ("with a leader, % of that".into(), 100.0 * with / without),
        ];
        let mut text = "\n| | Tombolo |\n|---|--:|\n".to_owned();
        for (title, figure) in rows {
            writeln!(text, "| {title} | {figure:.1} |")?;
        }
        Ok(text)
    }

    /// The memory of a node that is full of pods, whose kubelet reads each Secret once or watches it.
    async fn with_pods(&self) -> anyhow::Result<String> {
        let (count, secrets) = (self.size.pods, self.cloud.create_pods(self.size.pods).await?);
        let mut text = format!(
            "\n| resident with {count} pods that each use three Secrets, MB | Tombolo |\n|---|--:|\n"
        );
        for verb in ["gets", "watches"] {
            let link = Link::to(self.cloud.address).await?;
            let node = self.node(Program::Tombolo, 0, &link, verb).await?;
            let mut watches = Vec::new();
            let mut watch = async |target: String| {
                let mut connection = node.connect("kubelet").await?;
                connection.drain(&format!("{target}&resourceVersion=0")).await?;
                watches.push((
                    connection
                        .get(&format!("{target}&watch=true"), node::PROTOBUF)
                        .await?,
                    connection,
                ));
                anyhow::Ok(())
            };
            watch(format!(
                "/api/v1/pods?fieldSelector=spec.nodeName%3D{}",
                node::name(0)
            ))
            .await?;
            let mut kubelet = node.connect("kubelet").await?;
            for name in &secrets {
                // The node authorizer may not have seen the pod yet.
                until(async || match verb {
                    "gets" => kubelet.drain(&format!("{SECRETS}/{name}")).await.map(drop),
                    _ => watch(format!("{SECRETS}?fieldSelector=metadata.name%3D{name}")).await,
                })
                .await?;
            }
            sleep(2 * SETTLE).await;
            writeln!(
                text,
                "| the kubelet {verb} each Secret | {:.1} |",
                node.memory_mb("VmRSS")?
            )?;
            link.cut();
            node.until_offline().await?;
            let mut kubelet = node.connect("kubelet").await?;
            for name in &secrets {
                kubelet
                    .drain(&format!("{SECRETS}/{name}"))
                    .await
                    .context("offline")?;
            }
        }
        Ok(text)
    }

    /// The part of the watch latency that no proxy can avoid.
    async fn direct_latency(&self) -> anyhow::Result<f64> {
        let mut client = Clients::direct(&self.cloud, self.size.services).await?;
        self.cloud.update_slices(self.size.services / 2).await?;
        Ok(quantile(&client.receive(self.size.services / 2).await?, 0.99))
    }

    /// Gets a second with the node's certificate, straight and through the proxy. No link is in between.
    async fn forwarding(&self) -> anyhow::Result<(f64, f64)> {
        let folder = self.scratch.join("tombolo-forwarding");
        let node = Node::start(Program::Tombolo, 0, &self.cloud, self.cloud.address, folder).await?;
        let direct = Target::from_kubeconfig(&node.kubeconfig())?.connect().await?;
        let direct = self.rate(vec![direct; READERS], async |client, path| {
            client
                .drain(Method::GET, path, "application/json", Bytes::new())
                .await
                .map(drop)
        });
        Ok((direct.await?, self.gets_through(&node).await?))
    }

    /// The bytes of the first list and of catching up, and the milliseconds to restart offline.
    async fn outage(&self) -> anyhow::Result<(f64, f64, f64)> {
        let link = Link::to(self.cloud.address).await?;
        let mut node = self.node(Program::Tombolo, 0, &link, "outage").await?;
        let mut clients = self.clients(&node, 1).await?;
        let (list, changed) = (link.take_bytes(), self.size.services / 100);
        link.cut();
        node.until_offline().await?;
        self.cloud.update_slices(changed).await?;
        link.restore();
        clients.receive(changed).await?;
        sleep(SETTLE).await;
        let catch_up = link.take_bytes();

        let config_maps = 8 * self.size.services;
        self.cloud.create_config_maps(1..config_maps).await?;
        let has_all = async |node: &Node| {
            let list = node
                .connect("kubelet")
                .await?
                .drain(&format!("{CONFIG_MAPS}?resourceVersion=0"))
                .await?;
            let found = memmem::find_iter(&list, r#""name":"cm-"#).count();
            ensure!(
                found == config_maps,
                "the list has {found} of {config_maps} ConfigMaps"
            );
            Ok(())
        };
        until(async || has_all(&node).await).await?;
        sleep(SETTLE).await;
        link.cut();
        let ready = node.restart().await?;
        has_all(&node).await.context("after the restart")?;
        self.clients(&node, 1).await.context("after the restart")?;
        Ok((list, catch_up, ready.as_secs_f64() * 1e3))
    }

    /// All bytes from the cloud while a pool starts with one client on each node and a tenth of the slices change.
    async fn pool(&self, phase: &str) -> anyhow::Result<f64> {
        let link = Link::to(self.cloud.address).await?;
        let mut running = Vec::new();
        for index in 0..self.size.nodes {
            let node = self.node(Program::Tombolo, index, &link, phase).await?;
            running.push((self.clients(&node, 1).await?, node));
        }
        self.cloud.update_slices(self.size.services / 10).await?;
        for (clients, _) in &mut running {
            clients.receive(self.size.services / 10).await?;
        }
        Ok(link.take_bytes())
    }
}

/// Repeats an attempt until it succeeds. The pause grows with the time waited, so it adds at most 5 % to a timing.
async fn until(mut attempt: impl AsyncFnMut() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < TIME_LIMIT => sleep(began.elapsed() / 20).await,
            done => return done,
        }
    }
}
