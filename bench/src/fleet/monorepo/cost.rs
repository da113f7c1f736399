//! The CPU time of an embedded hub for each Source, with its simulated member and its child processes.

use std::path::Path;

use anyhow::ensure;
use fleet_api::kubernetes::{CONFIG_MAPS, EVENTS};
use fleet_api::sources::SOURCES;
use k8s_client::{Client, ListOptions};
use serde_json::json;

use super::observe::{Syncs, retry, settle, verify};
use super::repository::{NAMESPACE, Repository, create_webhook_secret, name, object};
use crate::figures::Figures;
use crate::fleet::repositories::{command, count_lines, install_programs};
use crate::servers::Server;

const CREATES: usize = 1_000;

pub(super) async fn run(count: usize, realkube: &Path, folder: &Path) -> anyhow::Result<Figures> {
    let (repository, mut figures) = (Repository::serve(realkube, folder).await?, Figures::default());
    for index in 0..count {
        repository.write_kustomization(index, 1)?;
        let source = repository.source(index, &json!({}));
        repository.write("hub", &format!("{index}.yaml"), &source.to_string())?;
    }
    install_programs(realkube, folder)?;
    let flags = [
        "--without=search,console,pools",
        "--members=1",
        &repository.webhook_flag(),
    ];
    let server = Server::up_with(folder, &flags).await?;
    let member = retry(async || {
        command(&server, folder, "t kubeconfig member-1 > member 2>> servers.log")?;
        let member = Client::from_kubeconfig_file(&folder.join("member")).await?;
        member.get_path("/api").await?;
        Ok(member)
    })
    .await?;
    let hub = Client::from_kubeconfig_file(&server.kubeconfig).await?;
    create_webhook_secret(&hub).await?;
    let (syncs, cpu) = (Syncs::sources(&hub).await, || {
        server.processor_seconds_with_children()
    });

    let before = settle(cpu).await?;
    for index in 0..CREATES {
        let map = object(
            &CONFIG_MAPS,
            &format!("plain-{index}"),
            json!({"data": {"v": "1"}}),
        );
        hub.create(&CONFIG_MAPS, Some(NAMESPACE), &map).await?;
    }
    figures.add(
        "one plain create, CPU ms",
        (cpu()? - before) * 1e3 / CREATES as f64,
    );

    let mut step = async |title: &str, shares: usize, version: usize, parent: Option<serde_json::Value>| {
        let (builds, events) = (count_lines(folder, "builds")?, count_events(&hub).await?);
        let (before, commit) = (cpu()?, repository.push()?);
        match parent {
            Some(parent) => drop(hub.create(&SOURCES, Some(NAMESPACE), &parent).await?),
            None => repository.call_webhook()?,
        }
        syncs.await_ready(0..count, &commit).await?;
        figures.add(title, (settle(cpu).await? - before) * 1e3 / shares as f64);
        figures.add(
            "… kustomize processes in all",
            count_lines(folder, "builds")? - builds,
        );
        figures.add("… Events in all", count_events(&hub).await? - events);
        verify(&member, count, version).await
    };
    let parent = object(
        &SOURCES,
        "all",
        json!({"spec": {"url": repository.url, "path": "hub", "target": "hub"}}),
    );
    step("the first sync, CPU ms for each Source", count, 1, Some(parent)).await?;
    ensure!(
        count_lines(folder, "builds")? > 0.0,
        "kustomize's processes are not counted"
    );
    repository.write(".", "README.md", "Hello\n")?;
    step("a commit to the README, CPU ms for each Source", count, 1, None).await?;
    repository.write_config_map(count - 1, &name(count - 1), 2)?;
    step("a commit to one application, CPU ms in all", 1, 2, None).await?;
    Ok(figures)
}

/// Includes the repetitions of an Event.
async fn count_events(hub: &Client) -> anyhow::Result<f64> {
    let events = hub.list_all(&EVENTS, None, &ListOptions::default()).await?.items;
    Ok(events.iter().map(|it| it["count"].as_f64().unwrap_or(1.0)).sum())
}
