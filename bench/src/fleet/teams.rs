//! What Teams add to scheduling and rendering on the embedded hub: the same Subscriptions with and without them.

use std::path::Path;
use std::time::Instant;

use fleet_api::teams::TEAMS;
use fleet_api::{apps, kubernetes};
use futures::future::try_join_all;
use machinery::ApiResource;
use serde_json::{Value, json};

use super::data;
use super::setup::{add_clusters, create, wait_for_descriptions};
use crate::servers::{Server, Up};

const TEAM_COUNT: usize = 200;
/// Each Team, and each of its Subscriptions, selects a tenth of them.
const CLUSTERS: usize = 100;
const SUBSCRIPTIONS: usize = 1_000;
const RUNS: usize = 3;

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
    add_clusters(&clients, CLUSTERS).await?;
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
    wait_for_descriptions(&mut clients[0], teams * CLUSTERS / data::VALUES).await?;

    let (start, before) = (Instant::now(), server.processor_seconds()?);
    create(&clients, apps::SUBSCRIPTIONS, SUBSCRIPTIONS, |index| {
        let mut feed = metadata(index);
        (feed["apiVersion"], feed["kind"]) = (json!("v1"), json!("ConfigMap"));
        json!({"metadata": metadata(index), "spec": {"subscribers": [{"clusterAffinity": selector(index)}], "feeds": [feed]}})
    })
    .await?;
    wait_for_descriptions(&mut clients[0], (teams + SUBSCRIPTIONS) * CLUSTERS / data::VALUES).await?;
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
