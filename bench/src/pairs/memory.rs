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
