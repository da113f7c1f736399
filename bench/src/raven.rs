//! The pod network beside `wireguard-go`, between network namespaces (`tests/realkube/regions.sh`). It needs root.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use edge_api::builtin::{CONFIG_MAPS, NODES};
use edge_api::raven::{ENABLE_TUNNEL, GATEWAY_LABEL, GATEWAYS, SWITCHES_CONFIG_MAP};
use k8s_client::{Client, Patch};
use machinery::ApiResource;
use serde_json::{Value, json};

use crate::figures::quantile;
use crate::servers::{self, Process};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/realkube");
const LIMIT: Duration = Duration::from_secs(60);

/// Name, Gateway, address, router. The pods of the Nth are in 10.244.N.0/24.
const AGENTS: [(&str, &str, &str, &str); 4] = [
    ("c1", "cloud", "10.77.0.10", ""),
    ("w1", "west", "10.77.0.11", ""),
    ("p1", "plant", "192.168.21.11", "nat"),
    ("p2", "plant", "192.168.21.12", "nat"),
];
/// The nodes of `wireguard-go`, with the number of their pod subnet and of their address.
const PEERS: [(&str, u8); 2] = [("g1", 31), ("g2", 32)];

/// Runs itself again in new namespaces, measures, and with `wireguard-go` writes the page. `small` is one short round.
#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(parts: &[&str], scratch: &Path) -> anyhow::Result<()> {
    let (rounds, seconds) = match parts {
        [] => (5, 5),
        ["small"] => (1, 2),
        _ => bail!("unknown part {parts:?}: the only one is small"),
    };
    if !Path::new("/run/realkube-site").exists() {
        let mut site = Command::new("bash");
        site.args([&format!("{SCRIPTS}/node.sh"), "site"])
            .arg(std::env::current_exe()?);
        ensure!(
            site.arg("raven").args(parts).status()?.success(),
            "the benchmark failed; it needs root"
        );
        return Ok(());
    }
    let peer = std::env::var_os("TOMBOLO_WIREGUARD_GO").map(PathBuf::from);
    let planning = planning()?;
    let mut network = Network::start(scratch).await?;
    let theirs = peer
        .as_deref()
        .map(|peer| wireguard_go(peer, scratch))
        .transpose()?;
    let (mut our_rates, mut their_rates) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        our_rates.push(throughput("c1", "w1", 1, seconds, scratch).await?);
        if theirs.is_some() {
            their_rates.push(throughput("g1", "g2", PEERS[1].1, seconds, scratch).await?);
        }
    }
    let memory = (
        peak_mib(&network.agents[..2])?,
        theirs.as_deref().map(peak_mib).transpose()?,
    );
    let rate = (
        quantile(&our_rates, 0.5),
        theirs.map(|_| quantile(&their_rates, 0.5)),
    );
    let recovery = network.recovery(rounds).await?;

    let mut text = "\n| | Tombolo | wireguard-go |\n|---|--:|--:|\n".to_owned();
    let mut row = |title: &str, (ours, theirs): (f64, Option<f64>)| {
        let theirs = theirs.map_or_else(|| "-".to_owned(), |it| format!("{it:.1}"));
        writeln!(text, "| {title} | {ours:.1} | {theirs} |")
    };
    row("one TCP stream, median, Mbit/s", rate)?;
    row("peak resident memory of the larger end, MiB", memory)?;
    let outages = [
        "a restart of the public endpoint",
        "a restart of the endpoint behind NAT",
        "an election",
    ];
    for (title, seconds) in outages.iter().zip(recovery) {
        row(&format!("outage at {title}, worst, s"), (seconds, None))?;
    }
    row(
        "planning 200 Gateways with 5,000 nodes, median, ms",
        (planning, None),
    )?;
    print!("{text}");
    if parts.is_empty() && peer.is_some() {
        crate::page::write("raven", &format!("{rounds} rounds"), &text)?;
    }
    Ok(())
}

/// The milliseconds of one plan on the relay. The subnets are scattered, so that none can be merged.
fn planning() -> anyhow::Result<f64> {
    let mut gateways = Vec::new();
    for region in 0..200_u8 {
        let node = |i| {
            let (ip, subnet) = (format!("172.16.{region}.{i}"), format!("10.{i}.{region}.0/24"));
            json!({"nodeName": format!("n{region}-{i}"), "privateIP": ip, "subnets": [subnet]})
        };
        let endpoint = json!({
            "nodeName": format!("n{region}-1"), "type": "tunnel", "underNAT": region > 0,
            "publicIP": format!("203.0.113.{region}"), "config": {"publicKey": raven_plan::PublicKey([region; 32]).to_string()},
        });
        let status = json!({"nodes": (1..=25).map(node).collect::<Vec<_>>(), "activeEndpoints": [endpoint]});
        gateways.push(serde_json::from_value(
            json!({"metadata": {"name": format!("g{region}")}, "status": status}),
        )?);
    }
    let host = raven_plan::Host {
        addresses: Vec::new(),
        lan_mtu: 1500,
        uplink_mtu: 1500,
        path_mtus: [].into(),
    };
    let settings = raven_plan::Settings {
        node: "n0-1".into(),
        nat_traversal: true,
        forward_node_ip: false,
        port: 4500,
        mac_prefix: [0xaa, 0x0f],
        tunnel_mtu: None,
    };
    let mut times = Vec::new();
    for _ in 0..21 {
        let start = Instant::now();
        let plan = raven_plan::plan(&gateways.iter().collect::<Vec<_>>(), &host, &settings);
        times.push(start.elapsed().as_secs_f64() * 1e3);
        ensure!(
            plan.network.routes.len() == 4_999,
            "the plan is incomplete: {:?}",
            plan.problems.first()
        );
    }
    Ok(quantile(&times, 0.5))
}

fn inside(namespace: &str, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}")).arg(program);
    command
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn regions(line: &str) -> anyhow::Result<String> {
    output(
        Command::new("bash")
            .arg(format!("{SCRIPTS}/regions.sh"))
            .args(line.split_whitespace()),
    )
}

async fn retry<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < LIMIT => tokio::time::sleep(Duration::from_millis(20)).await,
            outcome => return outcome,
        }
    }
}

/// Waits until the pod of a node gets an answer from the pod in subnet number `to`.
async fn await_ping(from: &str, to: usize) -> anyhow::Result<()> {
    let ping = ["0.1", "busybox", "ping", "-c", "1", &format!("10.244.{to}.2")].map(str::to_owned);
    retry(async || output(inside(&format!("{from}-pod"), "timeout").args(&ping)).map(drop)).await
}

async fn throughput(from: &str, to: &str, subnet: u8, seconds: u32, scratch: &Path) -> anyhow::Result<f64> {
    await_ping(from, subnet.into()).await?;
    let _server = servers::start(inside(&format!("{to}-pod"), "iperf3").arg("-s"), scratch)?;
    let line = format!("60 iperf3 --json -c 10.244.{subnet}.2 -t {seconds}");
    retry(async || {
        let result: Value = serde_json::from_str(&output(
            inside(&format!("{from}-pod"), "timeout").args(line.split(' ')),
        )?)?;
        let rate = result["end"]["sum_received"]["bits_per_second"].as_f64();
        Ok(rate.with_context(|| format!("iperf3: {}", result["error"]))? / 1e6)
    })
    .await
}

fn peak_mib(processes: &[Process]) -> anyhow::Result<f64> {
    processes.iter().try_fold(0.0, |most, it| {
        Ok(f64::max(most, it.memory_kib("VmHWM")? / 1024.0))
    })
}

fn wireguard_go(program: &Path, scratch: &Path) -> anyhow::Result<Vec<Process>> {
    let mut processes = Vec::new();
    for (node, n) in PEERS {
        regions(&format!("node {node} 10.77.0.{n} {n}"))?;
        output(
            Command::new("bash")
                .args(["-c", &format!("umask 077; wg genkey >{node}.key")])
                .current_dir(scratch),
        )?;
        processes.push(servers::start(
            inside(node, program).args(["-f", &format!("wg-{node}")]),
            scratch,
        )?);
    }
    for ((node, _), (other, n)) in PEERS.into_iter().zip(PEERS.into_iter().rev()) {
        let setup = format!(
            "for _ in $(seq 100); do wg show wg-{node} >/dev/null 2>&1 && break; sleep 0.1; done
             wg set wg-{node} listen-port 4500 private-key {node}.key peer $(wg pubkey <{other}.key) \
                 endpoint 10.77.0.{n}:4500 allowed-ips 10.244.{n}.0/24
             ip link set wg-{node} up; ip route add 10.244.{n}.0/24 dev wg-{node}
             iptables -t nat -I POSTROUTING -o wg-{node} -j ACCEPT"
        );
        output(inside(node, "bash").args(["-ec", &setup]).current_dir(scratch))?;
    }
    Ok(processes)
}

/// `tombolo up` as the control plane, and `tombolo-node raven` on each of [`AGENTS`].
struct Network {
    agents: Vec<Process>,
    client: Client,
    scratch: PathBuf,
    _up: Process,
}

impl Network {
    async fn start(scratch: &Path) -> anyhow::Result<Self> {
        let mut up = Command::new(servers::tombolo()?);
        up.args(["up", "--members", "0", "--listen", "10.77.0.1:6443", "--data-dir"])
            .arg(scratch.join("data"));
        let up = servers::start(&mut up, scratch)?;
        let files = vec![scratch.join("data/kubeconfig")];
        let client = retry(async || Ok(Client::from_kubeconfig_files(files.clone()).await?)).await?;
        let mut network = Self {
            agents: Vec::new(),
            client,
            scratch: scratch.to_owned(),
            _up: up,
        };
        let switches = json!({"data": {ENABLE_TUNNEL: "true"}});
        network
            .apply(&CONFIG_MAPS, Some("kube-system"), SWITCHES_CONFIG_MAP, switches)
            .await?;
        regions("router nat 21")?;
        regions("nat nat cone")?;
        for (index, (node, gateway, address, router)) in AGENTS.into_iter().enumerate() {
            regions(&format!("node {node} {address} {index} {router}"))?;
            let object = json!({
                "metadata": {"labels": {GATEWAY_LABEL: gateway}},
                "spec": {"podCIDR": format!("10.244.{index}.0/24")},
            });
            network.apply(&NODES, None, node, object).await?;
            network.set_ready(index, "True").await?;
            let endpoints = AGENTS.iter().filter(|it| it.1 == gateway);
            let endpoints = endpoints
                .map(|it| json!({"nodeName": it.0, "type": "tunnel", "underNAT": !router.is_empty()}));
            let spec = json!({"endpoints": endpoints.collect::<Vec<_>>(), "tunnelConfig": {"Replicas": 1}});
            network
                .apply(&GATEWAYS, None, gateway, json!({"spec": spec}))
                .await?;
            network.agents.push(network.agent(index)?);
        }
        await_ping("c1", 3).await?;
        Ok(network)
    }

    async fn apply(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        name: &str,
        mut object: Value,
    ) -> anyhow::Result<()> {
        (object["apiVersion"], object["kind"]) = (json!(resource.api_version()), json!(resource.kind));
        object["metadata"]["name"] = json!(name);
        retry(async || {
            let apply = Patch::Apply {
                manager: "bench".into(),
                force: true,
            };
            Ok(self
                .client
                .patch(resource, namespace, name, None, apply, &object)
                .await
                .map(drop)?)
        })
        .await
    }

    async fn set_ready(&self, index: usize, status: &str) -> anyhow::Result<()> {
        let (node, _, address, _) = AGENTS[index];
        let patch = json!({"status": {
            "addresses": [{"type": "InternalIP", "address": address}], "conditions": [{"type": "Ready", "status": status}],
        }});
        self.client
            .patch(&NODES, None, node, Some("status"), Patch::Merge, &patch)
            .await?;
        Ok(())
    }

    fn agent(&self, index: usize) -> anyhow::Result<Process> {
        let (node, _, address, _) = AGENTS[index];
        let mut command = inside(node, servers::tombolo_node()?);
        command.args(["raven", "--node-name", node, "--node-ip", address]);
        command.arg("--state-dir").arg(self.scratch.join(node));
        servers::start(
            command
                .arg("--kubeconfig")
                .arg(self.scratch.join("data/kubeconfig")),
            &self.scratch,
        )
    }

    /// Kills an agent, and starts it again or has the other candidate elected. The worst seconds until pods connect.
    async fn recovery(&mut self, rounds: u32) -> anyhow::Result<[f64; 3]> {
        let (mut worst, mut elected, mut standby) = ([0.0_f64; 3], 2, 3);
        for _ in 0..rounds {
            for (case, worst) in worst.iter_mut().enumerate() {
                // An agent saves the addresses of its peers twice a second.
                tokio::time::sleep(Duration::from_secs(1)).await;
                let (victim, start) = (if case == 0 { 0 } else { elected }, Instant::now());
                drop(self.agents.remove(victim));
                if case == 2 {
                    self.set_ready(victim, "False").await?;
                    await_ping("c1", standby).await?;
                    *worst = worst.max(start.elapsed().as_secs_f64());
                    self.set_ready(victim, "True").await?;
                    (elected, standby) = (standby, elected);
                }
                self.agents.insert(victim, self.agent(victim)?);
                await_ping("c1", standby).await?;
                if case < 2 {
                    *worst = worst.max(start.elapsed().as_secs_f64());
                }
            }
        }
        Ok(worst)
    }
}
