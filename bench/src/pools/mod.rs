//! The pool controllers beside Yurt-Manager: each is started on a fresh kube-apiserver that holds the same objects.

mod data;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use edge_api::builtin::{CONFIG_MAPS, CRDS, DEPLOYMENTS, MUTATING_WEBHOOKS, NODES, VALIDATING_WEBHOOKS};
use edge_api::{NODE_BUCKETS, NODE_POOLS, YURT_APP_SETS};
use fleet_api::kubernetes::CLUSTER_ROLE_BINDINGS;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_client::{Cache, CacheOptions, Client, ConfigOverrides, Kubeconfig, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use self::data::{NODES_PER_POOL, SITE_LABEL, Size};
use crate::servers::{self, Kind, Server};

const EVENTS: &str = "resource=\"events\"";
const WEBHOOK_PORT: &str = "17310";
/// For both programs: the controllers that both run by default, and a limit that Yurt-Manager's clients do not reach.
/// Tombolo also runs those that only it has.
const FLAGS: [&str; 6] = [
    "--controllers=-nodelifecycle,-gatewaypickup,-gatewaydns,-gatewayinternalservice,-gatewaypublicservice,-platformadmin,*",
    "--leader-elect=false",
    "--rest-config-qps=2000",
    "--rest-config-burst=4000",
    "--metrics-addr=127.0.0.1:17311",
    "--health-probe-addr=127.0.0.1:17312",
];
const LIMIT: Duration = Duration::from_mins(10);
/// Longer than the period at which either program checks its webhook configurations.
const IDLE: Duration = Duration::from_secs(70);
/// How often a kubelet reports a status that has not changed.
const STATUS_PERIOD: Duration = Duration::from_mins(5);

/// The rows of the table, with their decimals.
const ROWS: [(&str, usize); 6] = [
    ("start until converged, s", 1),
    ("processor time until then, s", 2),
    ("peak resident memory, MB", 1),
    ("writes until then", 0),
    ("writes in the next 70 s", 0),
    ("processor time in those 70 s, s", 2),
];
type Figures = [f64; ROWS.len()];

/// Measures both sizes and, with Yurt-Manager, writes its section of the performance page. `small` measures only a tenth.
#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(parts: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let size = match parts {
        [] => Size::FULL,
        ["small"] => Size::TENTH,
        _ => bail!("unknown part {parts:?}: the only one is small"),
    };
    let peer = std::env::var_os("TOMBOLO_YURT_MANAGER").map(PathBuf::from);
    let (mut tenth, mut theirs) = (None, None);
    if parts.is_empty() {
        tenth = Some(measure(None, Size::TENTH, realkube, &scratch.join("tenth")).await?);
    }
    let ours = measure(None, size, realkube, &scratch.join("ours")).await?;
    if let Some(peer) = &peer {
        theirs = Some(
            measure(Some(peer), size, realkube, &scratch.join("peer"))
                .await
                .context("Yurt-Manager")?,
        );
    }
    let text = table(size, tenth, ours, theirs)?;
    print!("{text}");
    if parts.is_empty() && peer.is_some() {
        crate::page::write("pools", "One run", &text)?;
    }
    Ok(())
}

fn table(
    size: Size,
    tenth: Option<Figures>,
    ours: Figures,
    theirs: Option<Figures>,
) -> anyhow::Result<String> {
    let mut text = format!(
        "\n| {} nodes in {} pools, {} YurtAppSets of {} pools | Tombolo at a tenth | Tombolo | Yurt-Manager |\n|---|--:|--:|--:|\n",
        size.nodes(),
        size.pools,
        size.sets,
        size.pools_per_set,
    );
    for (row, (name, decimals)) in ROWS.into_iter().enumerate() {
        let [tenth, ours, theirs] = [tenth, Some(ours), theirs]
            .map(|it| it.map_or_else(|| "-".to_owned(), |it| format!("{:.decimals$}", it[row])));
        writeln!(text, "| {name} | {tenth} | {ours} | {theirs} |")?;
    }
    Ok(text)
}

/// Measures Tombolo, or the Yurt-Manager at a path.
async fn measure(
    peer: Option<&Path>,
    size: Size,
    realkube: &Path,
    scratch: &Path,
) -> anyhow::Result<Figures> {
    std::fs::create_dir_all(scratch)?;
    let server = Server::start(Kind::Kubernetes, realkube, scratch).await?;
    let client = Kubeconfig::read(std::slice::from_ref(&server.kubeconfig))?
        .resolve(&ConfigOverrides::default())
        .await?
        .client;
    populate(&client, size).await?;
    let goals = goals(&client, size, peer.is_none()).await;
    let mut command = Command::new(peer.map_or_else(servers::tombolo, |peer| Ok(peer.to_owned()))?);
    if peer.is_none() {
        command.args(["pools", "--bind-address=127.0.0.1"]);
    }
    command
        .args(FLAGS)
        .arg(format!("--webhook-port={WEBHOOK_PORT}"))
        .arg("--kubeconfig")
        .arg(&server.kubeconfig)
        .envs([("WEBHOOK_HOST", "127.0.0.1"), ("WEBHOOK_PORT", WEBHOOK_PORT)])
        .env("WEBHOOK_CERT_DIR", scratch.join("certificates"));
    let (before, began) = (writes(&client, "").await?, Instant::now());
    let process = servers::start(&mut command, scratch)?;
    while let Some((informer, _)) = goals
        .iter()
        .find(|(informer, wanted)| informer.list().iter().filter(|it| ***it).count() != *wanted)
    {
        let log = scratch.join(servers::LOG);
        ensure!(
            began.elapsed() < LIMIT,
            "{} did not converge; see {}",
            informer.resource().plural,
            log.display()
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    drop(goals);
    // Events are written a little later, and belong to the work.
    let mut events = writes(&client, EVENTS).await?;
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if std::mem::replace(&mut events, writes(&client, EVENTS).await?) == events {
            break;
        }
    }
    let settled = writes(&client, "").await?;
    let busy = process.processor_seconds()?;
    let reports = report_statuses(&client, size).await?;
    Ok([
        seconds,
        busy,
        process.memory_kib("VmHWM")? * 1_024.0 / 1e6,
        (settled - before) as f64,
        (writes(&client, "").await? - settled).saturating_sub(reports) as f64,
        process.processor_seconds()? - busy,
    ])
}

async fn populate(client: &Client, size: Size) -> anyhow::Result<()> {
    let create = async |resource: &ApiResource, objects: Vec<Value>| {
        let namespace = resource.namespaced.then_some("default");
        let created =
            futures::stream::iter(&objects).map(|object| client.create(resource, namespace, object));
        created.buffer_unordered(8).try_for_each(async |_| Ok(())).await
    };
    create(&CRDS, edge_api::crds()).await?;
    // Yurt-Manager needs these two, and runs each controller under a ServiceAccount of its own.
    for (resource, kind) in [
        (MUTATING_WEBHOOKS, "mutating"),
        (VALIDATING_WEBHOOKS, "validating"),
    ] {
        create(
            &resource,
            vec![json!({"metadata": {"name": format!("yurt-manager-{kind}-webhook-configuration")}})],
        )
        .await?;
    }
    let binding = json!({
        "metadata": {"name": "bench"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "system:serviceaccounts:kube-system"}],
    });
    create(&CLUSTER_ROLE_BINDINGS, vec![binding]).await?;
    create(&NODES, (0..size.nodes()).map(data::node).collect()).await?;
    for resource in [NODE_POOLS, YURT_APP_SETS] {
        let informer = Cache::start(client.clone(), resource, CacheOptions::default());
        tokio::time::timeout(LIMIT, informer.ready())
            .await
            .context("a CRD is not served")?;
    }
    create(&NODE_POOLS, (0..size.pools).map(data::pool).collect()).await?;
    Ok(create(
        &YURT_APP_SETS,
        (0..size.sets).map(|number| data::set(number, size)).collect(),
    )
    .await?)
}

/// For each resource: whether each object is as it should be, and how many must be.
async fn goals(client: &Client, size: Size, has_node_records: bool) -> [(Cache<bool>, usize); 7] {
    let watch = |resource, holds: fn(&Value, Size) -> bool| {
        Cache::start_with_transform(client.clone(), resource, CacheOptions::default(), move |object| {
            holds(&object, size)
        })
    };
    let goals = [
        (
            watch(NODES, |node, _| meta::label(node, SITE_LABEL).is_some()),
            size.nodes(),
        ),
        (
            watch(NODE_POOLS, |pool, _| {
                pool["status"]["readyNodeNum"] == NODES_PER_POOL && pool["status"]["leaderNum"] == 1
            }),
            size.pools,
        ),
        (
            watch(NODE_BUCKETS, |bucket, _| bucket["numNodes"] == NODES_PER_POOL),
            size.pools,
        ),
        (
            watch(CONFIG_MAPS, |map, _| {
                map["data"]["leaders"].as_str().is_some_and(|it| !it.is_empty())
            }),
            size.pools,
        ),
        (
            watch(CONFIG_MAPS, |record, _| {
                let attributes = record["data"]["pool-attributes"].as_str();
                attributes.is_some_and(|it| it.contains(SITE_LABEL))
            }),
            if has_node_records { size.nodes() } else { 0 },
        ),
        (
            watch(YURT_APP_SETS, |set, size| {
                set["status"]["totalWorkloads"] == size.pools_per_set
            }),
            size.sets,
        ),
        (
            watch(DEPLOYMENTS, |it, _| {
                it["spec"]["template"]["spec"]["containers"][0]["env"][1]["name"] == "SITE"
            }),
            size.workloads(),
        ),
    ];
    for (informer, _) in &goals {
        informer.ready().await;
    }
    goals
}

/// Reports the statuses of nodes for the idle time, as their kubelets would. Returns how many.
async fn report_statuses(client: &Client, size: Size) -> anyhow::Result<u64> {
    let mut ticks = tokio::time::interval(STATUS_PERIOD / u32::try_from(size.nodes())?);
    let (began, mut sent) = (Instant::now(), 0);
    while began.elapsed() < IDLE {
        let now = machinery::conditions::time(clock::Env::system().now());
        let patch = json!({"status": {"conditions": data::conditions(&now)}});
        client
            .patch(
                &NODES,
                None,
                &data::node_name(sent),
                Some("status"),
                Patch::Merge,
                &patch,
            )
            .await?;
        sent += 1;
        ticks.tick().await;
    }
    Ok(sent as u64)
}

/// Counts the writes in the series that contain `label`.
async fn writes(client: &Client, label: &str) -> anyhow::Result<u64> {
    crate::writes::count(client, |series| series.contains(label)).await
}
