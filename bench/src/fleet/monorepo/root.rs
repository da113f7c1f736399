//! A root of Flux with many Kustomizations and clusters: its first sync, how soon a commit reaches the first wave, and what a plan costs.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::roots::{FLUX_SYSTEM, application_name};
use fleet_api::sources::SOURCES;
use k8s_client::{ListOptions, Patch};
use machinery::meta;
use serde_json::json;

use super::members::Fleet;
use super::repository::{NAMESPACE, directory, name};
use crate::agents::{self, cluster_name};
use crate::figures::{Figures, quantile};
use crate::fleet::repositories::{count_lines, install_programs};
use crate::fleet::sources::shell;
use crate::pairs::{await_quiet, each, peak_mb};

pub(super) const VARIANTS: usize = 5;
const FIRST_WAVE: usize = 5;

/// Starts a fleet, and writes a repository whose directories all have the same Kustomizations. Each adds one of [`VARIANTS`]
/// patches to them, so an application needs that many builds.
async fn start(
    count: usize,
    clusters: usize,
    directories: usize,
    realkube: &Path,
    folder: &Path,
) -> anyhow::Result<Fleet> {
    std::fs::create_dir_all(folder)?;
    install_programs(realkube, folder)?;
    let fleet = Fleet::start(clusters, realkube, folder).await?;
    let (repository, hub) = (&fleet.repository, &fleet.hub.client);
    for index in 0..count {
        repository.write_config_map(index, &name(index), 1)?;
        repository.write(
            &directory(index),
            "kustomization.yaml",
            &format!("resources: [{}.yaml]", name(index)),
        )?;
    }
    for site in 0..directories {
        let patch = json!([{"op": "add", "path": "/data/variant", "value": (site % VARIANTS).to_string()}]);
        let definition = |index| {
            let spec = json!({
                "interval": "10m", "prune": true, "path": directory(index), "sourceRef": {"kind": "GitRepository", "name": FLUX_SYSTEM},
                "patches": [{"target": {"kind": "ConfigMap"}, "patch": patch.to_string()}],
            });
            let metadata = json!({"namespace": FLUX_SYSTEM, "name": name(index)});
            format!(
                "---\napiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nmetadata: {metadata}\nspec: {spec}\n"
            )
        };
        let path = format!("clusters/{}", cluster_name(site));
        repository.write(&path, "all.yaml", &String::from_iter((0..count).map(definition)))?;
        repository.write(&path, "kustomization.yaml", "resources: [all.yaml]")?;
    }
    let all = hub
        .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
        .await?
        .items;
    each(0..clusters, async |index| {
        let patch = json!({"metadata": {"labels": {"site": cluster_name(index % directories)}}});
        hub.patch(
            &MANAGED_CLUSTERS,
            Some(meta::namespace(&all[index])),
            meta::name(&all[index]),
            None,
            Patch::Merge,
            &patch,
        )
        .await
    })
    .await?;
    Ok(fleet)
}

/// Adds the root, and waits until the hub has all its applications. Returns the commit.
async fn sync(fleet: &Fleet, count: usize, folder: &Path, figures: &mut Figures) -> anyhow::Result<String> {
    let (mut root, commit, start) = (
        fleet.repository.source(0, &json!({})),
        fleet.repository.push()?,
        Instant::now(),
    );
    let spec = json!({"format": "flux", "path": "clusters/{{ .cluster.labels.site }}", "rollout": {"waves": [{"count": FIRST_WAVE}]}});
    machinery::patch::merge_patch(&mut root["spec"], &spec);
    fleet.hub.client.create(&SOURCES, Some(NAMESPACE), &root).await?;
    let applications = (0..count).map(|it| application_name(&name(0), FLUX_SYSTEM, &name(it)));
    fleet
        .syncs
        .await_commit(applications.collect(), &commit, |_| true)
        .await?;
    figures.add(
        "the first sync, until the hub has every application, s",
        start.elapsed().as_secs_f64(),
    );
    figures.add("… kustomize processes", count_lines(folder, "builds")?);
    Ok(commit)
}

/// The clusters share [`VARIANTS`] directories.
pub(super) async fn variants(
    count: usize,
    clusters: usize,
    realkube: &Path,
    folder: &Path,
) -> anyhow::Result<Figures> {
    let (fleet, mut figures) = (
        start(count, clusters, VARIANTS, realkube, folder).await?,
        Figures::default(),
    );
    let (began, last) = (Instant::now(), count - 1);
    fleet
        .syncs
        .await_ready([0], &sync(&fleet, count, folder, &mut figures).await?)
        .await?;
    figures.add(
        format!("… until they run in {clusters} clusters, s"),
        began.elapsed().as_secs_f64(),
    );
    fleet
        .verify(&BTreeSet::from_iter(
            (0..clusters).flat_map(|cluster| (0..count).map(move |it| (cluster, name(it)))),
        ))
        .await?;
    await_quiet(&fleet.hub).await?;

    fleet.repository.write_config_map(last, &name(last), 2)?;
    let (builds, commit, began) = (
        count_lines(folder, "builds")?,
        fleet.repository.push()?,
        agents::now(),
    );
    fleet.repository.call_webhook()?;
    fleet.syncs.await_ready([0], &commit).await?;
    let times = fleet.agents.await_version(&name(last), "2", clusters, began)?;
    figures.add(
        format!("a commit to one, from the webhook to its first wave of {FIRST_WAVE}, s"),
        quantile(&times[..FIRST_WAVE], 1.0),
    );
    figures.add("… to all clusters, s", quantile(&times, 1.0));
    figures.add(
        "… kustomize processes for it",
        count_lines(folder, "builds")? - builds,
    );
    figures.add("the hub's peak memory, MB", peak_mb(&fleet.hub.process)?);
    Ok(figures)
}

/// Each cluster has its own directory.
pub(super) async fn directories(
    count: usize,
    clusters: usize,
    realkube: &Path,
    folder: &Path,
) -> anyhow::Result<Figures> {
    let (fleet, mut figures) = (
        start(count, clusters, clusters, realkube, folder).await?,
        Figures::default(),
    );
    let (began, paths) = (Instant::now(), " apps/*".repeat(VARIANTS));
    shell(
        &folder.join("work"),
        &format!("ls -d clusters/*{paths} | xargs -n1 -P4 {realkube:?}/bin/kustomize build >/dev/null"),
    )?;
    figures.add(
        format!("kustomize alone, for {clusters} directories and each variant, s"),
        began.elapsed().as_secs_f64(),
    );
    sync(&fleet, count, folder, &mut figures).await?;
    figures.add("the hub's peak memory, MB", peak_mb(&fleet.hub.process)?);
    Ok(figures)
}

/// Plans an edit of one line, and then the same in a copy without Git, of which everything is built.
pub(super) async fn plan(count: usize, realkube: &Path, folder: &Path) -> anyhow::Result<Figures> {
    let (fleet, mut figures) = (
        start(count, VARIANTS, 1, realkube, folder).await?,
        Figures::default(),
    );
    fleet
        .syncs
        .await_ready([0], &sync(&fleet, count, folder, &mut Figures::default()).await?)
        .await?;
    fleet
        .repository
        .write_config_map(count - 1, &name(count - 1), 2)?;
    shell(folder, "cp -r work copy; rm -rf copy/.git")?;
    for (directory, title) in [
        ("work", "a plan of one edited line"),
        ("copy", "the same without a .git"),
    ] {
        let (builds, program) = (count_lines(folder, "builds")?, crate::servers::tombolo()?);
        let plan = format!(
            "{program:?} plan -f {directory} --subscription {} --kubeconfig hub/kubeconfig",
            name(0)
        );
        let timed = format!("TIMEFORMAT=\"%U %S\"; time {plan} >plan 2>&1");
        shell(
            folder,
            &format!(
                "! PATH=$PWD/bin:$PATH bash -c '{timed}' 2>time; grep -qx '{count} application(s) unchanged' plan"
            ),
        )?;
        let times = std::fs::read_to_string(folder.join("time"))?;
        let seconds = times
            .split_whitespace()
            .map(str::parse::<f64>)
            .sum::<Result<f64, _>>()?;
        figures.add(
            format!("{title}: processor time with its child processes, s"),
            seconds,
        );
        figures.add("… kustomize processes", count_lines(folder, "builds")? - builds);
    }
    Ok(figures)
}
