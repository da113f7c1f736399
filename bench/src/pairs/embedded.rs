//! An embedded hub, with as many applications as clusters. The agents and their clusters are a second process.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::rollouts::ROLLOUTS;
use k8s_client::{ListOptions, Patch};
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{CLUSTERS_PER_APPLICATION, GROUP_LABEL, await_each, deliver, each, name, peak_mb};
use crate::agents::{self, VERSION};
use crate::console::Visitor;
use crate::figures::{Figures, quantile};
use crate::servers;
use crate::tunnels::{
    Agents, Hub, TEMPLATES, Times, await_all, await_tunnels, bootstrap_token, metric, write_ca,
};

/// Agents that joined together also report together, so a shorter sample of the idle hub is arbitrary.
const REPORT_INTERVAL: Duration = Duration::from_mins(3);

pub(super) async fn run(size: usize, scratch: &Path) -> anyhow::Result<Figures> {
    let (scratch, mut figures) = (&scratch.join(size.to_string()), Figures::default());
    std::fs::create_dir(scratch)?;
    let hub = Hub::start(scratch).await?;
    write_ca(&scratch.join("hub/kubeconfig"), &scratch.join("ca.pem"))?;
    let agents = Agents::start(size, &bootstrap_token(&hub.client).await?, scratch)?;
    await_tunnels(&hub, size).await?;
    let group = |index: usize| json!({GROUP_LABEL: (index % (size / CLUSTERS_PER_APPLICATION)).to_string()});
    let clusters = hub
        .client
        .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
        .await?
        .items;
    each(0..size, async |index| {
        let (cluster, patch) = (&clusters[index], json!({"metadata": {"labels": group(index)}}));
        hub.client
            .patch(
                &MANAGED_CLUSTERS,
                Some(meta::namespace(cluster)),
                meta::name(cluster),
                None,
                Patch::Merge,
                &patch,
            )
            .await
    })
    .await?;
    await_quiet(&hub).await?;

    let (pairs, writes) = ((size * CLUSTERS_PER_APPLICATION) as f64, || {
        metric(&hub.client, &["tombolo_store_writes_total"])
    });
    let (written, before, start) = (writes().await?, Times::of(&hub, &agents)?, Instant::now());
    deliver(&hub.client, 0..size, |index| json!({"matchLabels": group(index)})).await?;
    figures.add("all available, s", start.elapsed().as_secs_f64());
    await_quiet(&hub).await?;
    let (after, arrived) = (Times::of(&hub, &agents)?, agents.drain().len());
    ensure!(
        arrived as f64 == pairs,
        "the members had {arrived} writes of ConfigMaps"
    );
    figures.add(
        "the hub's CPU time for a pair, ms",
        (after.hub - before.hub) * 1e3 / pairs,
    );
    figures.add(
        "… that of the agents and their clusters, ms",
        (after.agents - before.agents) * 1e3 / pairs,
    );
    figures.add("the hub's writes for a pair", (writes().await? - written) / pairs);
    figures.add(
        "the deployer's reconciles for a pair",
        reconciles(&hub).await? / pairs,
    );
    figures.add("the hub's peak memory until then, MB", peak_mb(&hub.process)?);
    sleep(REPORT_INTERVAL).await;
    figures.add(
        "the hub, idle, % of a core",
        (hub.process.processor_seconds()? - after.hub) * 100.0 / REPORT_INTERVAL.as_secs_f64(),
    );

    let mut times = Vec::new();
    for index in size - 5..size {
        times.push(time_edit(&hub, &agents, index, "2", agents::now()).await?);
    }
    figures.add(
        "an edit reaches its 100 clusters, slowest of 5, s",
        quantile(&times, 1.0),
    );
    await_quiet(&hub).await?;
    read(&scratch.join("hub"), &mut figures).await?;
    roll_out(&hub, size / 10, &mut figures).await?;
    figures.add("the hub's peak memory after all that, MB", peak_mb(&hub.process)?);

    agents.drain();
    drop(hub);
    let start = agents::now();
    let hub = Hub::start(scratch).await?;
    figures.add(
        "a killed hub has delivered an edit to 100 clusters, s",
        time_edit(&hub, &agents, size - 1, "3", start).await?,
    );
    await_tunnels(&hub, size).await?;
    await_quiet(&hub).await?;
    figures.add("… is quiet, s", agents::now().saturating_sub(start).as_secs_f64());
    figures.add(
        "… other objects rewritten in the members",
        agents.drain().len() as f64,
    );
    let patched = |resource| metric(&hub.client, resource);
    let rendered = patched(&["request_total", "PATCH", r#""descriptions",subresource="""#]).await?
        + patched(&["request_total", "PATCH", r#""bases""#]).await?;
    figures.add(
        "… other Descriptions and Bases rewritten",
        rendered - CLUSTERS_PER_APPLICATION as f64,
    );
    figures.add("… its peak memory, MB", peak_mb(&hub.process)?);
    Ok(figures)
}

/// Waits for a second in which the hub uses less than a quarter of a core.
pub(crate) async fn await_quiet(hub: &Hub) -> anyhow::Result<()> {
    await_all(|| async {
        let before = hub.process.processor_seconds()?;
        sleep(Duration::from_secs(1)).await;
        Ok((hub.process.processor_seconds()? - before > 0.25).then(|| "the hub stays busy".to_owned()))
    })
    .await
}

async fn edit(hub: &Hub, index: usize, version: &str) -> Result<Value, k8s_client::Error> {
    let (name, patch) = (name(index), json!({"data": {VERSION: version}}));
    hub.client
        .patch(&TEMPLATES, Some(&name), &name, None, Patch::Merge, &patch)
        .await
}

async fn time_edit(
    hub: &Hub,
    agents: &Agents,
    index: usize,
    version: &str,
    start: Duration,
) -> anyhow::Result<f64> {
    edit(hub, index, version).await?;
    Ok(quantile(
        &agents.await_version(&name(index), version, CLUSTERS_PER_APPLICATION, start)?,
        1.0,
    ))
}

async fn read(data_dir: &Path, figures: &mut Figures) -> anyhow::Result<()> {
    let mut times = Vec::new();
    for _ in 0..5 {
        let start = Instant::now();
        let status = Command::new(servers::tombolo()?)
            .args(["status", "--data-dir"])
            .arg(data_dir)
            .output()?;
        ensure!(status.status.success(), "{status:?}");
        times.push(start.elapsed().as_secs_f64());
    }
    figures.add("`tombolo status`, median of 5, s", quantile(&times, 0.5));
    let visitor = Visitor::log_in(data_dir).await?;
    for title in ["the console's first page, first view, ms", "… next view, ms"] {
        let start = Instant::now();
        await_all(|| async {
            Ok((!visitor.page("/").await?.contains(&name(0))).then(|| "the page is incomplete".to_owned()))
        })
        .await?;
        figures.add(title, start.elapsed().as_secs_f64() * 1e3);
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Gives applications a Rollout of three waves, and measures from an edit of each until all are complete.
async fn roll_out(hub: &Hub, count: usize, figures: &mut Figures) -> anyhow::Result<()> {
    each(0..count, async |index| {
        let spec = json!({"subscription": name(index), "waves": [{"count": 1}, {"count": "25%"}]});
        let rollout = json!({"apiVersion": ROLLOUTS.api_version(), "kind": ROLLOUTS.kind, "metadata": {"name": name(index)}, "spec": spec});
        hub.client.create(&ROLLOUTS, Some("default"), &rollout).await
    })
    .await?;
    let is_complete = |it: &Value| it["status"]["phase"] == "Complete";
    await_each(&hub.client, &ROLLOUTS, count, is_complete).await?;
    await_quiet(hub).await?;
    let (before, start) = (reconciles(hub).await?, Instant::now());
    each(0..count, async |index| edit(hub, index, "rolled").await).await?;
    await_each(&hub.client, &ROLLOUTS, count, |it| {
        is_complete(it) && it["status"]["previousVersion"].is_string()
    })
    .await?;
    figures.add(
        "a tenth of the applications roll out at once, s",
        start.elapsed().as_secs_f64(),
    );
    await_quiet(hub).await?;
    figures.add(
        "… the deployer's reconciles for each of their pairs",
        (reconciles(hub).await? - before) / (count * CLUSTERS_PER_APPLICATION) as f64,
    );
    Ok(())
}

async fn reconciles(hub: &Hub) -> anyhow::Result<f64> {
    metric(&hub.client, &["workqueue_adds_total", r#""deployer""#]).await
}
