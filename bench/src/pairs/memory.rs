//! The hub's memory for large applications on many clusters. The agents are a second process, whose members discard what is
//! applied and answer that each Deployment is available.

use std::path::Path;
use std::time::Instant;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::kstatus::Health;
use serde_json::json;

use super::embedded::await_quiet;
use super::shape::{self, Shape};
use super::{await_each, name, peak_mb};
use crate::agents::Members;
use crate::figures::Figures;
use crate::tunnels::{Agents, Hub, await_tunnels, bootstrap_token, metric, write_ca};

/// The number of applications that are being delivered at a time.
const IN_FLIGHT: usize = 5;

async fn start(clusters: usize, scratch: &Path) -> anyhow::Result<(Hub, Agents)> {
    std::fs::create_dir(scratch)?;
    let hub = Hub::start(scratch).await?;
    write_ca(&scratch.join("hub/kubeconfig"), &scratch.join("ca.pem"))?;
    let agents = Agents::start_with(
        Members::Discarding,
        clusters,
        &bootstrap_token(&hub.client).await?,
        scratch,
    )?;
    await_tunnels(&hub, clusters).await?;
    await_quiet(&hub).await?;
    Ok((hub, agents))
}

/// Delivers applications to all clusters, and waits until they are available.
async fn deliver(hub: &Hub, shape: Shape, applications: usize) -> anyhow::Result<()> {
    let is_ready = |it: &serde_json::Value| Health::of(it) == Health::Ready;
    for index in 0..applications {
        let objects = shape.objects(&name(index));
        shape::create_templates(&hub.client, &objects).await?;
        let subscription = shape::subscription(&name(index), &objects, &json!({}));
        hub.client
            .create(&SUBSCRIPTIONS, Some("default"), &subscription)
            .await?;
        if let Some(earlier) = (index + 1).checked_sub(IN_FLIGHT) {
            super::await_one(&hub.client, &SUBSCRIPTIONS, &name(earlier), is_ready).await?;
        }
    }
    await_each(&hub.client, &SUBSCRIPTIONS, applications, is_ready).await?;
    await_quiet(hub).await
}

/// Delivers realistic applications, and then kills the hub.
pub(super) async fn realistic(
    (applications, clusters): (usize, usize),
    scratch: &Path,
) -> anyhow::Result<Figures> {
    let (scratch, mut figures, pairs) = (
        &scratch.join("memory"),
        Figures::default(),
        (applications * clusters) as f64,
    );
    let (hub, _agents) = start(clusters, scratch).await?;
    let (before, start) = (hub.process.processor_seconds()?, Instant::now());
    deliver(&hub, Shape::Realistic, applications).await?;
    figures.add("all available, s", start.elapsed().as_secs_f64());
    figures.add(
        "the hub's CPU time for a pair, ms",
        (hub.process.processor_seconds()? - before) * 1e3 / pairs,
    );
    figures.add(
        "its objects as JSON, MB",
        metric(&hub.client, &["tombolo_store_object_bytes "]).await? / 1e6,
    );
    figures.add("its peak memory, MB", peak_mb(&hub.process)?);
    drop(hub);
    let (start, hub) = (Instant::now(), Hub::start(scratch).await?);
    await_tunnels(&hub, clusters).await?;
    await_quiet(&hub).await?;
    figures.add("a killed hub is quiet again, s", start.elapsed().as_secs_f64());
    figures.add("… its peak memory, MB", peak_mb(&hub.process)?);
    Ok(figures)
}

/// Returns what a further pair adds to the hub's memory, for 50 objects of two sizes.
pub(super) async fn by_bytes(scratch: &Path) -> anyhow::Result<String> {
    const APPLICATIONS: usize = 10;
    const CLUSTERS: [usize; 2] = [400, 1_000];
    let mut columns = Vec::new();
    for (title, bytes) in [("50 objects of 1 KB", 1_000), ("of 10 KB", 10_000)] {
        let mut added = Vec::new();
        for clusters in CLUSTERS {
            let (hub, _agents) = start(clusters, &scratch.join(format!("{bytes}-{clusters}"))).await?;
            let before = hub.process.memory_kib("RssAnon")?;
            deliver(&hub, Shape::ConfigMaps(50, bytes), APPLICATIONS).await?;
            added.push((hub.process.memory_kib("RssAnon")? - before) * 1.024);
        }
        let mut figures = Figures::default();
        let pairs = APPLICATIONS * (CLUSTERS[1] - CLUSTERS[0]);
        figures.add(
            "the hub's memory for a further pair, KB",
            (added[1] - added[0]) / pairs as f64,
        );
        columns.push((title, figures));
    }
    Ok(Figures::print_columns(&Vec::from_iter(
        columns.iter().map(|it| (it.0, &it.1)),
    )))
}
