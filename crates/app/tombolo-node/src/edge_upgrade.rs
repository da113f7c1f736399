//! `edge upgrade`, which asks the pool controllers to upgrade the proxies, and the two commands that their Job runs.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use edge_api::NODE_POOLS;
use edge_api::builtin::CONFIG_MAPS;
use edge_api::proxy_upgrade::{CONDITION, CONFIG_MAP, Reason, Request};
use k8s_client::{Client, ConfigOverrides, Kubeconfig, ListOptions, Patch};
use machinery::json::text;
use machinery::{conditions, meta};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::edge_status::write_stdout;
use crate::flags::{ClusterArgs, duration};

/// How long the controllers may take to report on a request.
const REPORT_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, Args)]
pub(crate) struct EdgeUpgradeArgs {
    /// The Tombolo image whose program the nodes get. It may be of the previous release.
    #[arg(long, value_parser = image)]
    image: String,
    /// The NodePools to upgrade, separated by commas [default: all].
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pool: Vec<String>,
    /// How many nodes of a pool are upgraded at a time, after the first has succeeded.
    #[arg(long, value_name = "N", default_value = "3")]
    max_unavailable: NonZeroUsize,
    /// How long a node waits for the new proxy to be ready and connected, before it puts the previous one back.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = seconds)]
    rollback_after: NonZeroU64,
    /// Print the progress until every node that is online is upgraded. Exits with 1 if one fails.
    #[arg(long)]
    wait: bool,
    /// The --working-namespace of the pool controllers.
    #[arg(short, long, value_name = "NAME", default_value = edge_api::NAMESPACE)]
    namespace: String,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The kubeconfig context of the nodes' cluster.
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

fn image(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected an image such as registry.example.com/tombolo:0.7.0")
}

fn seconds(text: &str) -> anyhow::Result<NonZeroU64> {
    let seconds = NonZeroU64::new(duration("--rollback-after", text)?.as_secs());
    seconds
        .filter(|seconds| seconds.get() >= 10)
        .context("expected at least 10s")
}

pub(crate) async fn run(args: &EdgeUpgradeArgs) -> anyhow::Result<()> {
    let client = connect(args).await?;
    let requests = write_requests(&client, args).await?;
    let (mut printed, mut last_report) = (BTreeMap::new(), Instant::now());
    loop {
        sleep(Duration::from_secs(2)).await;
        let (mut reasons, mut unreported) = (BTreeMap::new(), None);
        for pool in list_pools(&client).await? {
            let Some((name, request)) = requests.get_key_value(meta::name(&pool)) else {
                continue;
            };
            let condition = conditions::condition(&pool, CONDITION).unwrap_or(&Value::Null);
            let Some(message) = text(&condition["message"]).strip_prefix(&request.message_prefix()) else {
                ensure!(
                    !printed.contains_key(name),
                    "the upgrade of NodePool {name:?} was replaced or canceled"
                );
                unreported = Some(name);
                continue;
            };
            let line = format!("{name}: {}: {message}\n", text(&condition["reason"]));
            if printed.insert(name, line.clone()).as_ref() != Some(&line) {
                write_stdout(&line)?;
                last_report = Instant::now();
            }
            reasons.insert(name, Reason::deserialize(&condition["reason"])?);
        }
        if let Some((name, _)) = reasons
            .iter()
            .find(|(_, reason)| **reason == Reason::UpgradeFailed)
        {
            bail!(
                "the upgrade has stopped in NodePool {name:?}; run this command again to retry, or with another --image"
            );
        }
        match unreported {
            Some(name) => ensure!(
                last_report.elapsed() < REPORT_TIMEOUT,
                "no controller reports on NodePool {name:?}: `tombolo pools` must run, with the controller \
                 yurtnodeconversion; the request stays in ConfigMap {}/{CONFIG_MAP}",
                args.namespace
            ),
            None if args.wait
                && reasons
                    .values()
                    .any(|it| matches!(it, Reason::Waiting | Reason::Upgrading)) => {}
            None => return Ok(()),
        }
    }
}

async fn connect(args: &EdgeUpgradeArgs) -> anyhow::Result<Client> {
    let mut files = args.cluster.files();
    if files.is_empty() {
        files.extend(
            std::env::home_dir()
                .map(|home| home.join(".kube/config"))
                .filter(|file| file.exists()),
        );
    }
    if files.is_empty() && args.context.is_none() {
        return crate::flags::client(&args.cluster).await;
    }
    let overrides = ConfigOverrides {
        context: args.context.clone(),
        user: None,
    };
    Ok(Kubeconfig::read(&files)?.resolve(&overrides).await?.client)
}

async fn list_pools(client: &Client) -> anyhow::Result<Vec<Value>> {
    let pools = client.list_all(&NODE_POOLS, None, &ListOptions::default()).await;
    Ok(pools.context("cannot list the NodePools")?.items)
}

/// Stores the requests of all selected pools in one write, and returns them by pool.
async fn write_requests(
    client: &Client,
    args: &EdgeUpgradeArgs,
) -> anyhow::Result<BTreeMap<String, Request>> {
    let pools = list_pools(client).await?;
    let names = Vec::from_iter(pools.iter().map(|pool| meta::name(pool).to_owned()));
    if let Some(unknown) = args.pool.iter().find(|name| !names.contains(name)) {
        bail!("--pool {unknown:?}: the cluster has no such NodePool");
    }
    ensure!(
        !names.is_empty(),
        "the cluster has no NodePools; choose the nodes' cluster with --context"
    );

    let namespace = Some(args.namespace.as_str());
    let failed = || format!("cannot update ConfigMap {}/{CONFIG_MAP}", args.namespace);
    let stored = client
        .get_opt(&CONFIG_MAPS, namespace, CONFIG_MAP)
        .await
        .with_context(failed)?;
    let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG_MAP}});
    let mut requests = BTreeMap::new();
    for name in if args.pool.is_empty() { &names } else { &args.pool } {
        let previous = stored
            .as_ref()
            .and_then(|stored| Request::of_pool(stored, name)?.ok());
        let request = Request {
            image: args.image.clone(),
            revision: previous.map_or(1, |previous| previous.revision.wrapping_add(1)),
            max_unavailable: args.max_unavailable,
            rollback_after_seconds: args.rollback_after,
        };
        object["data"][name] = json!(serde_json::to_string(&request)?);
        requests.insert(name.clone(), request);
    }
    let written = match stored {
        Some(_) => {
            client
                .patch(&CONFIG_MAPS, namespace, CONFIG_MAP, None, Patch::Merge, &object)
                .await
        }
        None => client.create(&CONFIG_MAPS, namespace, &object).await,
    };
    written.map(|_| requests).with_context(failed)
}

pub(crate) fn copy_program(destination: &Path) -> anyhow::Result<()> {
    let copied = std::env::current_exe().and_then(|program| std::fs::copy(program, destination));
    copied
        .map(drop)
        .with_context(|| format!("cannot copy the running program to {}", destination.display()))
}

pub(crate) async fn replace_program(args: &node_convert::HostArgs) -> anyhow::Result<()> {
    let programs = ["/usr/local/bin/tombolo-node", "/usr/local/bin/tombolo"].map(Path::new);
    let program = programs.into_iter().find(|program| program.exists());
    let program = program.context("the image has neither tombolo-node nor tombolo in /usr/local/bin")?;
    Ok(node_convert::upgrade(args, program, &mut std::io::stdout()).await?)
}
