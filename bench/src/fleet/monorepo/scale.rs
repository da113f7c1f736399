//! Thousands of Sources, each for a few clusters: how soon a commit to one arrives, and the hub's memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use fleet_api::labels::CLUSTER_NAME;
use fleet_api::sources::SOURCES;
use serde_json::json;

use super::members::Fleet;
use super::repository::{NAMESPACE, name};
use crate::agents::cluster_name;
use crate::figures::Figures;
use crate::pairs::{await_quiet, each, peak_mb};

const CLUSTERS_PER_SOURCE: usize = 3;

pub(super) async fn run(
    count: usize,
    clusters: usize,
    realkube: &Path,
    folder: &Path,
) -> anyhow::Result<Figures> {
    anyhow::ensure!(count > clusters, "--sources must be more than --clusters");
    let (fleet, mut figures) = (
        Fleet::start(clusters, realkube, folder).await?,
        Figures::default(),
    );
    let Fleet {
        hub,
        agents,
        repository,
        syncs,
    } = &fleet;
    let selected = |index: usize| (index..index + CLUSTERS_PER_SOURCE).map(|it| it % clusters);
    let mut expected = BTreeSet::new();
    for index in 0..count {
        for name in [name(index), name(index) + "-more"] {
            repository.write_config_map(index, &name, 1)?;
            expected.extend(selected(index).map(|it| (it, name.clone())));
        }
    }
    let cpu = || {
        hub.process
            .processor_seconds_with_children()
            .map(|it| it * 1e3 / count as f64)
    };

    let add_cost = async |figures: &mut Figures, commit: &str, cpu_before: f64, start: Instant| {
        syncs.await_ready(0..count, commit).await?;
        figures.add(
            "… until all Sources report the commit, s",
            start.elapsed().as_secs_f64(),
        );
        await_quiet(hub).await?;
        figures.add("… the hub's CPU ms for each Source", cpu()? - cpu_before);
        anyhow::Ok(())
    };

    let (commit, before, start) = (repository.push()?, cpu()?, Instant::now());
    each(0..count, async |index| {
        let names = Vec::from_iter(selected(index).map(cluster_name));
        let selector =
            json!({"matchExpressions": [{"key": CLUSTER_NAME, "operator": "In", "values": names}]});
        hub.client
            .create(&SOURCES, Some(NAMESPACE), &repository.source(index, &selector))
            .await
    })
    .await?;
    syncs.await_ready(0..count, &commit).await?;
    figures.add(
        format!("the first sync to {clusters} clusters, s"),
        start.elapsed().as_secs_f64(),
    );
    fleet.verify(&expected).await?;
    await_quiet(hub).await?;
    figures.add("… the hub's CPU ms for each Source", cpu()? - before);
    figures.add("… its peak memory, MB", peak_mb(&hub.process)?);

    let (before, start) = (cpu()?, Instant::now());
    let (commit, seconds) = fleet.edit(count - 1, 2, CLUSTERS_PER_SOURCE).await?;
    figures.add(
        "a commit to one Source, from the webhook to its clusters, s",
        seconds,
    );
    add_cost(&mut figures, &commit, before, start).await?;

    let (_, seconds) = fleet.edit(count / 2, 3, CLUSTERS_PER_SOURCE).await?;
    figures.add("a commit to another Source reaches its clusters, s", seconds);
    let (commit, seconds) = fleet.edit(count * 3 / 4, 4, CLUSTERS_PER_SOURCE).await?;
    figures.add("… and one that follows it at once, s", seconds);
    figures.add(
        "other objects rewritten in the clusters",
        agents.drain().len() as f64,
    );

    // The Source that follows after as many as there are clusters has the same ones.
    syncs.await_ready(0..count, &commit).await?;
    await_quiet(hub).await?;
    let (moved, before, start) = (name(0) + "-more", cpu()?, Instant::now());
    repository.remove_config_map(0, &moved)?;
    let (commit, seconds) = fleet.deliver(clusters, &moved, 5, CLUSTERS_PER_SOURCE).await?;
    figures.add(
        "a commit that moves an object to another Source and edits it, s",
        seconds,
    );
    add_cost(&mut figures, &commit, before, start).await?;
    figures.add("the hub's peak memory after all that, MB", peak_mb(&hub.process)?);
    Ok(figures)
}
