//! Clusters join an embedded hub that already has applications for all of them.

use std::path::Path;

use serde_json::json;

use super::{create, name};
use crate::agents;
use crate::figures::{Figures, quantile};
use crate::tunnels::{Agents, Hub, bootstrap_token, write_ca};

const APPLICATIONS: usize = 3;

pub(super) async fn run(size: usize, scratch: &Path) -> anyhow::Result<Figures> {
    let (scratch, mut figures) = (&scratch.join(format!("joins-{size}")), Figures::default());
    std::fs::create_dir(scratch)?;
    let hub = Hub::start(scratch).await?;
    write_ca(&scratch.join("hub/kubeconfig"), &scratch.join("ca.pem"))?;
    create(&hub.client, 0..APPLICATIONS, |_| json!({})).await?;
    let token = bootstrap_token(&hub.client).await?;
    let (before, start) = (hub.process.processor_seconds()?, agents::now());
    let agents = Agents::start(size, &token, scratch)?;
    let times = agents.await_version(&name(APPLICATIONS - 1), "1", size, start)?;
    figures.add(
        "all have joined and run the last application, s",
        quantile(&times, 1.0),
    );
    figures.add(
        "the hub's CPU time for a cluster, ms",
        (hub.process.processor_seconds()? - before) * 1e3 / size as f64,
    );
    Ok(figures)
}
