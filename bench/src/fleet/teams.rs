//! What Teams add to scheduling and rendering on the embedded hub: the same Subscriptions with and without them.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use api::teams::{FEATURE, TEAMS};
use api::{apps, clusters, kubernetes};
use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::data;
use crate::client::Client;
use crate::phases::each;
use crate::servers::{Server, Up};

const TEAM_COUNT: usize = 200;
/// Each Team, and each of its Subscriptions, selects a tenth of them.
const CLUSTERS: usize = 100;
const SUBSCRIPTIONS: usize = 1_000;
const RUNS: usize = 3;
const JSON: &str = "application/json";

/// Prints and returns the table, with the medians of alternating runs.
#[expect(clippy::print_stdout, reason = "the result of a command line tool")]
pub(super) async fn run(scratch: &Path) -> anyhow::Result<String> {
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..RUNS {
        for (teams, runs) in [0, TEAM_COUNT].into_iter().zip(&mut runs) {
            runs.push(measure(tempfile::tempdir_in(scratch)?.path(), teams).await?);
        }
    }
    let mut table = format!("\n| | no Teams | {TEAM_COUNT} Teams | ratio |\n|---|--:|--:|--:|\n");
    for (index, title) in ["all rendered, s", "CPU time of the whole process, s"]
        .into_iter()
        .enumerate()
    {
        let [without, with] = runs.each_mut().map(|runs| {
            runs.sort_by(|left, right| left[index].total_cmp(&right[index]));
            runs[RUNS / 2][index]
        });
        table += &format!("| {title} | {without:.1} | {with:.1} | {:.2} |\n", with / without);
    }
    print!("{table}");
    Ok(table)
}

/// Returns the wall time and the CPU time from the first Subscription to the last Description, in seconds.
async fn measure(scratch: &Path, teams: usize) -> anyhow::Result<[f64; 2]> {
    let server = Server::up(scratch, Up::Fleet).await?;
    let mut clients = try_join_all((0..8).map(|_| server.target.connect())).await?;
    create(&clients, kubernetes::NAMESPACES, CLUSTERS, |index| {
        let cluster = data::cluster(index);
        let labels = json!({api::labels::CREATED_BY: api::labels::CREATED_BY_AGENT, api::labels::CLUSTER_ID: clusters::id(&cluster)});
        json!({"metadata": {"name": meta::namespace(&cluster), "labels": labels}})
    })
    .await?;
    create(&clients, clusters::MANAGED_CLUSTERS, CLUSTERS, data::cluster).await?;
    each(&clients, 0..CLUSTERS, |index| {
        let cluster = data::cluster(index);
        let path = clusters::MANAGED_CLUSTERS.path(Some(meta::namespace(&cluster)), Some(meta::name(&cluster)));
        let status = json!({"status": {
            "conditions": cluster["status"]["conditions"], "features": [FEATURE], "heartbeatFrequencySeconds": 3_600,
            "lastObservedTime": machinery::conditions::time(clock::Env::system().now()),
        }});
        (Method::PATCH, format!("{path}/status"), "application/merge-patch+json", status.to_string().into())
    })
    .await?;
    create(
        &clients,
        kubernetes::NAMESPACES,
        TEAM_COUNT,
        |index| json!({"metadata": {"name": team(index)}}),
    )
    .await?;
    let templates = ApiResource::namespaced("shadow", "v1alpha1", "configmaps", "ConfigMap");
    create(
        &clients,
        templates,
        SUBSCRIPTIONS,
        |index| json!({"apiVersion": "v1", "metadata": metadata(index), "data": {"text": "x".repeat(1_000)}}),
    )
    .await?;
    create(&clients, TEAMS, teams, |index| {
        let members = [json!({"kind": "Group", "name": team(index)})];
        let spec =
            json!({"namespaces": [team(index)], "clusterSelector": selector(index), "members": members});
        json!({"metadata": {"name": team(index)}, "spec": spec})
    })
    .await?;
    wait_for_descriptions(&mut clients[0], teams).await?;

    let (start, before) = (Instant::now(), server.processor_seconds()?);
    create(&clients, apps::SUBSCRIPTIONS, SUBSCRIPTIONS, |index| {
        let mut feed = metadata(index);
        (feed["apiVersion"], feed["kind"]) = (json!("v1"), json!("ConfigMap"));
        json!({"metadata": metadata(index), "spec": {"subscribers": [{"clusterAffinity": selector(index)}], "feeds": [feed]}})
    })
    .await?;
    wait_for_descriptions(&mut clients[0], teams + SUBSCRIPTIONS).await?;
    Ok([
        start.elapsed().as_secs_f64(),
        server.processor_seconds()? - before,
    ])
}

fn team(index: usize) -> String {
    format!("team-{}", index % TEAM_COUNT)
}

fn metadata(index: usize) -> Value {
    json!({"namespace": team(index), "name": format!("app-{index}")})
}

fn selector(index: usize) -> Value {
    data::subscription(index % TEAM_COUNT)["spec"]["subscribers"][0]["clusterAffinity"].take()
}

async fn create(
    clients: &[Client],
    resource: ApiResource,
    count: usize,
    fields: fn(usize) -> Value,
) -> anyhow::Result<()> {
    each(clients, 0..count, move |index| {
        let mut object = json!({"apiVersion": resource.api_version(), "kind": resource.kind});
        machinery::patch::merge_patch(&mut object, &fields(index));
        let path = resource.path(object["metadata"]["namespace"].as_str(), None);
        (Method::POST, path, JSON, object.to_string().into())
    })
    .await
}

/// Waits until so many Teams and Subscriptions have a Description in each of their clusters.
async fn wait_for_descriptions(client: &mut Client, owners: usize) -> anyhow::Result<()> {
    let (start, path) = (
        Instant::now(),
        format!("{}?limit=1", apps::DESCRIPTIONS.path(None, None)),
    );
    let expected = (owners * CLUSTERS / data::VALUES) as u64;
    loop {
        let page: Value =
            serde_json::from_slice(&client.call(Method::GET, &path, JSON, Bytes::new()).await?)?;
        let found = page["metadata"]["remainingItemCount"]
            .as_u64()
            .map_or(0, |it| it + 1);
        if found == expected {
            return Ok(());
        }
        ensure!(
            start.elapsed() < Duration::from_mins(5),
            "{found} of {expected} Descriptions exist"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
