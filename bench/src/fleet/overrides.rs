//! What a templated Override costs an embedded hub with 1,000 clusters, and what it rewrites.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use fleet_api::apps;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::overrides::OVERRIDES;
use futures::future::try_join_all;
use http::Method;
use machinery::json::items;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::data;
use super::setup::{JSON, add_clusters, create, wait_for_descriptions};
use crate::client::Client;
use crate::servers::{Server, Up};

const CLUSTERS: usize = 1_000;
const LABEL: &str = "bench.example/all";

/// Prints and returns the table.
#[expect(clippy::print_stdout, reason = "the result of a command line tool")]
pub(super) async fn run(scratch: &Path) -> anyhow::Result<String> {
    let folder = tempfile::tempdir_in(scratch)?;
    let mut server = Server::up(folder.path(), Up::Fleet).await?;
    let clients = try_join_all((0..8).map(|_| server.target.connect())).await?;
    add_clusters(&clients, CLUSTERS).await?;
    deliver(&clients).await?;
    wait_for_descriptions(&mut server.target.connect().await?, CLUSTERS).await?;
    cpu_when_idle(&server).await?;

    let mut table = "\n| | CPU time of the whole process, s | Descriptions written | Bases written |\n|---|--:|--:|--:|\n".to_owned();
    for (step, title) in ["creating the Override", "relabelling one cluster", "a restart"]
        .into_iter()
        .enumerate()
    {
        let (old, mut before) = (versions(&server).await?, server.processor_seconds()?);
        match step {
            0 => create(&clients, OVERRIDES, 1, host_override).await?,
            1 => {
                let cluster = data::cluster(0);
                let path = MANAGED_CLUSTERS.path(Some(meta::namespace(&cluster)), Some(meta::name(&cluster)));
                let patch = json!({"metadata": {"labels": {LABEL: "other"}}}).to_string();
                server
                    .target
                    .connect()
                    .await?
                    .call(Method::PATCH, &path, "application/merge-patch+json", patch.into())
                    .await?;
            }
            _ => {
                drop(server);
                (server, before) = (Server::up(folder.path(), Up::Fleet).await?, 0.0);
            }
        }
        let (cpu, new) = (cpu_when_idle(&server).await? - before, versions(&server).await?);
        let [descriptions, bases] = [0, 1].map(|it| new[it].difference(&old[it]).count());
        table += &format!("| {title} | {cpu:.2} | {descriptions} | {bases} |\n");
    }
    print!("{table}");
    Ok(table)
}

pub(super) async fn deliver(clients: &[Client]) -> anyhow::Result<()> {
    let templates = ApiResource::namespaced("shadow", "v1alpha1", "deployments", "Deployment");
    create(clients, templates, 1, |_| {
        let pod = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "nginx:1.29"}]}});
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": pod});
        json!({"apiVersion": "apps/v1", "metadata": {"namespace": "default", "name": "web"}, "spec": spec})
    })
    .await?;
    create(clients, apps::SUBSCRIPTIONS, 1, |_| {
        let feed = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "default", "name": "web"});
        json!({"metadata": {"namespace": "default", "name": "web"}, "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": [feed]}})
    })
    .await
}

fn host_override(_: usize) -> Value {
    let host = format!("{{{{ .cluster.name }}}}.{{{{ index .cluster.labels {LABEL:?} }}}}.example.com");
    let pod = json!({"spec": {"containers": [{"name": "web", "env": [{"name": "HOST", "value": host}]}]}});
    json!({
        "metadata": {"namespace": "default", "name": "host"},
        "spec": {"subscription": "web", "target": {"kind": "Deployment", "name": "web"}, "template": true, "patch": {"spec": {"template": pod}}},
    })
}

/// Returns the resource versions of the Descriptions and of the Bases.
async fn versions(server: &Server) -> anyhow::Result<Vec<BTreeSet<String>>> {
    let (mut client, mut versions) = (server.target.connect().await?, Vec::new());
    for resource in [apps::DESCRIPTIONS, apps::BASES] {
        let list: Value = serde_json::from_slice(
            &client
                .call(Method::GET, &resource.path(None, None), JSON, Bytes::new())
                .await?,
        )?;
        versions.push(
            items(&list["items"])
                .map(|it| meta::resource_version(it).to_owned())
                .collect(),
        );
    }
    Ok(versions)
}

/// Returns the server's CPU time in seconds, once it has used less than 2 % of a core for five seconds.
async fn cpu_when_idle(server: &Server) -> anyhow::Result<f64> {
    for _ in 0..60 {
        let before = server.processor_seconds()?;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let after = server.processor_seconds()?;
        if after - before < 0.1 {
            return Ok(after);
        }
    }
    bail!("the hub does not become idle")
}
