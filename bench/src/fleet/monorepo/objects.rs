//! What an edit of one object costs, by the number of objects in its application.

use std::path::Path;

use fleet_api::sources::SOURCES;
use serde_json::json;

use super::members::Fleet;
use super::observe::settle;
use super::repository::{NAMESPACE, name};
use crate::figures::{Figures, quantile};
use crate::tunnels::Times;

const EDITS: usize = 5;

pub(super) async fn run(count: usize, realkube: &Path, folder: &Path) -> anyhow::Result<Figures> {
    let (fleet, mut figures) = (Fleet::start(1, realkube, folder).await?, Figures::default());
    let Fleet {
        hub,
        agents,
        repository,
        syncs,
    } = &fleet;
    for index in 0..count {
        repository.write_config_map(0, &name(index), 1)?;
    }
    let member_cpu = || Times::of(hub, agents).map(|it| it.agents);
    let cpu = || Ok(hub.process.processor_seconds_with_children()? + member_cpu()?);
    let (commit, start) = (repository.push()?, settle(cpu).await?);
    hub.client
        .create(&SOURCES, Some(NAMESPACE), &repository.source(0, &json!({})))
        .await?;
    syncs.await_ready([0], &commit).await?;
    fleet
        .verify(&(0..count).map(|it| (0, name(it))).collect())
        .await?;
    let (before, member_before) = (settle(cpu).await?, member_cpu()?);
    figures.add("the first sync, CPU ms", (before - start) * 1e3);

    let mut times = Vec::new();
    for version in 2..2 + EDITS {
        times.push(fleet.edit(0, version, 1).await?.1);
        settle(cpu).await?;
    }
    let [total, member] = [cpu()? - before, member_cpu()? - member_before].map(|it| it * 1e3 / EDITS as f64);
    figures.add(format!("an edit of one object, mean of {EDITS}, CPU ms"), total);
    figures.add("… of the hub and its child processes", total - member);
    figures.add("… of the agent and its cluster", member);
    figures.add(
        "… from the webhook to the cluster, median, s",
        quantile(&times, 0.5),
    );
    figures.add(
        "… other objects rewritten in the cluster",
        agents.drain().len() as f64,
    );
    Ok(figures)
}
