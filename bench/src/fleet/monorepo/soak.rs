//! Whether a hub's memory, data directory and open files level off under a long series of commits to a root.

use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use fleet_api::roots::{FLUX_SYSTEM, application_name};
use fleet_api::sources::SOURCES;
use k8s_client::Client;
use serde_json::json;

use super::observe::{Syncs, retry};
use super::repository::{NAMESPACE, Repository, create_webhook_secret, directory, name};
use crate::figures::Figures;
use crate::servers::{self, Process};
use crate::tunnels::await_ready;

const COMMITS: usize = 3_000;
const APPLICATIONS: usize = 30;
/// After so many commits, an application is replaced by one of another name.
const REPLACE_EVERY: usize = 25;
/// Logs and caches fill and are compacted, so the peaks of this many periods are compared.
const PERIODS: usize = 6;
const FLAGS: [&str; 5] = [
    "--members=3",
    "--listen=127.0.0.1:0",
    "--history-retention=5m",
    "--event-ttl=5m",
    "--retain-data=5m",
];
const MEASURES: [&str; 3] = ["resident memory, MB", "data directory, MB", "open files"];

/// Runs `[COMMITS]`. Without that, it writes its section of the performance page.
pub(crate) async fn run(arguments: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let commits = arguments.first().map_or(Ok(COMMITS), |it| it.parse());
    let (commits, folder) = (
        commits.context("usage: soak [COMMITS]")?,
        &scratch.canonicalize()?,
    );
    let repository = Repository::serve(&realkube.canonicalize()?, folder).await?;
    std::os::unix::fs::symlink(realkube.canonicalize()?.join("bin"), folder.join("bin"))?;
    let mut command = std::process::Command::new(servers::tombolo()?);
    command.arg("up").args(FLAGS).arg(repository.webhook_flag());
    command.env("TOMBOLO_DATA_DIR", folder.join("hub"));
    let process = servers::start(&mut command, folder)?;
    let hub = await_ready(&folder.join("hub/kubeconfig")).await?;
    let syncs = Syncs::sources(&hub).await;

    let mut names = Vec::from_iter(0..APPLICATIONS);
    names
        .iter()
        .try_for_each(|it| write_application(&repository, *it, 0))?;
    write_definitions(&repository, &names)?;
    let first = repository.push()?;
    add_root(&hub, &repository).await?;
    syncs.await_ready([0], &first).await?;

    let (mut periods, start) = (Vec::new(), Instant::now());
    let mut peaks = [0.0_f64; MEASURES.len()];
    for commit in 1..=commits {
        let application = &mut names[commit % APPLICATIONS];
        if commit.is_multiple_of(REPLACE_EVERY) {
            repository.remove_application(*application)?;
            *application = APPLICATIONS + commit;
        }
        write_application(&repository, *application, commit)?;
        let source = application_name(&name(0), FLUX_SYSTEM, &name(*application));
        write_definitions(&repository, &names)?;
        let id = repository.push()?;
        repository.call_webhook()?;
        if commit.is_multiple_of(APPLICATIONS) {
            syncs.await_ready([0], &id).await?;
        } else {
            syncs.await_commit([source].into(), &id, |_| true).await?;
        }
        for (peak, sample) in peaks.iter_mut().zip(sample(&process, folder)?) {
            *peak = peak.max(sample);
        }
        if commit.is_multiple_of(commits.div_ceil(PERIODS)) {
            let mut figures = Figures::default();
            for (title, peak) in MEASURES.iter().zip(std::mem::take(&mut peaks)) {
                figures.add(format!("peak {title}"), peak);
            }
            figures.add(
                "minutes since the first commit",
                start.elapsed().as_secs_f64() / 60.0,
            );
            periods.push((format!("to commit {commit}"), figures));
        }
    }
    let table = Figures::print_columns(&Vec::from_iter(periods.iter().map(|it| (&*it.0, &it.1))));
    if arguments.is_empty() {
        crate::page::write("soak", "One run", &table)?;
    }
    Ok(())
}

async fn add_root(hub: &Client, repository: &Repository) -> anyhow::Result<()> {
    create_webhook_secret(hub).await?;
    let mut root = repository.source(0, &json!({}));
    machinery::patch::merge_patch(&mut root["spec"], &json!({"format": "flux", "path": "clusters"}));
    retry(async || Ok(hub.create(&SOURCES, Some(NAMESPACE), &root).await.map(drop)?)).await
}

/// Each version has another image and another generated ConfigMap, so it replaces pods and deletes an object.
fn write_application(repository: &Repository, application: usize, version: usize) -> anyhow::Result<()> {
    let (name, directory) = (name(application), directory(application));
    let labels = json!({"app": name});
    let container = json!({"name": "web", "image": format!("nginx:1.{version}"), "envFrom": [{"configMapRef": {"name": name}}]});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": 2, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
    }});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {
        "selector": labels, "ports": [{"port": 80}],
    }});
    let kustomization = json!({
        "namespace": NAMESPACE, "resources": ["all.yaml"],
        "configMapGenerator": [{"name": name, "literals": [format!("VERSION={version}")]}],
    });
    repository.write(
        &directory,
        "all.yaml",
        &format!("---\n{deployment}\n---\n{service}\n"),
    )?;
    repository.write(&directory, "kustomization.yaml", &kustomization.to_string())
}

fn write_definitions(repository: &Repository, applications: &[usize]) -> anyhow::Result<()> {
    let definition = |application: &usize| {
        let object = json!({
            "apiVersion": "kustomize.toolkit.fluxcd.io/v1", "kind": "Kustomization",
            "metadata": {"namespace": FLUX_SYSTEM, "name": name(*application)},
            "spec": {
                "interval": "10m", "prune": true, "path": directory(*application),
                "sourceRef": {"kind": "GitRepository", "name": FLUX_SYSTEM},
            },
        });
        format!("---\n{object}\n")
    };
    repository.write(
        "clusters",
        "all.yaml",
        &String::from_iter(applications.iter().map(definition)),
    )
}

/// Returns the [`MEASURES`].
fn sample(hub: &Process, folder: &Path) -> anyhow::Result<[f64; MEASURES.len()]> {
    Ok([
        hub.memory_kib("VmRSS")? * 1_024.0 / 1e6,
        size(&folder.join("hub")) as f64 / 1e6,
        std::fs::read_dir(format!("/proc/{}/fd", hub.id()))?.count() as f64,
    ])
}

/// Returns the bytes in a directory. Files that vanish meanwhile count as empty.
fn size(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(it) if it.is_dir() => size(&entry.path()),
        found => found.map_or(0, |it| it.len()),
    });
    sizes.sum()
}
