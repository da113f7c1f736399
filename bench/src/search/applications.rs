//! Search by application, in 100 members of a fleet: its queries on each database, and its cost beside an earlier build.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use fleet_api::apps::{DESCRIPTIONS, SUBSCRIPTIONS};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::{NAMESPACES, SECRETS};
use fleet_api::labels;
use futures::future::try_join_all;
use k8s_client::{Client, Patch};
use machinery::ApiResource;
use machinery::json::{items, text};
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use super::members::{
    APPLICATIONS, Members, REVISIONS, application_name, application_namespace, application_of,
};
use super::{Database, fetch, median_ms, until, up, wait_until_synced};
use crate::figures::{Figures, quantile};
use crate::servers::{self, Process};

const CLUSTERS: usize = 100;
const PODS: usize = 1_000_000;
const FIND: &str = "collectionresources/any?groups=*&limit=500";
const BY_IMAGE: &str = "q=kind:pod+image:*log4j*";
const BY_APPLICATION: &str = "q=kind:pod+app:log4j-app";
/// The controllers would collect Descriptions without a Base, and import the members a second time.
const FLAGS: [&str; 2] = ["--without=scheduler,controllers,console", "--no-member-import"];
const SYNC_ROUNDS: usize = 2;

/// Runs `DATABASE[=PODS]…` or `upgrade[=PODS]`. Without any, it measures all databases and writes its section of the page.
pub(super) async fn run(parts: &[&str], scratch: &Path) -> anyhow::Result<()> {
    let all = ["sqlite", "postgres", "mysql"];
    let mut columns = Vec::new();
    for part in if parts.is_empty() { &all } else { parts } {
        let (name, pods) = match part.split_once('=') {
            Some((name, pods)) => (name, pods.parse().context("the number of pods")?),
            None => (*part, PODS),
        };
        let members = Members::start_with_workloads(pods / CLUSTERS).await?;
        let _stop = members.stop.clone().drop_guard();
        let (title, database) = match name {
            "upgrade" => return upgrade(&members, scratch).await,
            "sqlite" => ("SQLite", None),
            "postgres" => ("PostgreSQL", Some(Database::postgres()?)),
            "mysql" => ("MariaDB", Some(Database::mysql()?)),
            _ => bail!("unknown part {name:?}: sqlite, postgres, mysql or upgrade"),
        };
        columns.push((title, queries(&members, database.as_ref(), scratch).await?));
    }
    let table = Figures::print_columns(&Vec::from_iter(columns.iter().map(|it| (it.0, &it.1))));
    if parts.is_empty() {
        crate::page::write("search applications", "One run", &table)?;
    }
    Ok(())
}

async fn create(
    hub: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
    mut object: Value,
) -> anyhow::Result<Value> {
    (object["apiVersion"], object["kind"]) = (json!(resource.api_version()), json!(resource.kind));
    Ok(hub.create(resource, namespace, &object).await?)
}

/// Creates what the hub has for its members and for the applications in each.
async fn register(hub: &Client, members: &Members) -> anyhow::Result<()> {
    let names = Vec::from_iter((0..APPLICATIONS).map(application_name));
    let feeds = |name: &String| {
        let namespace = names.iter().position(|it| it == name).map(application_namespace);
        json!([{"apiVersion": "apps/v1", "kind": "Deployment", "namespace": namespace, "name": name}])
    };
    for name in &names {
        let spec = json!({"feeds": feeds(name), "subscribers": [{"clusterAffinity": {}}]});
        let subscription = json!({"metadata": {"name": name}, "spec": spec});
        create(hub, &SUBSCRIPTIONS, Some("default"), subscription).await?;
    }
    for number in 0..CLUSTERS {
        let (namespace, id) = (
            format!("clusternet-c{number}"),
            format!("{number:08x}-3333-4000-8000-000000000000"),
        );
        let metadata = json!({"name": namespace, "labels": {labels::CLUSTER_ID: id}});
        create(hub, &NAMESPACES, None, json!({"metadata": metadata})).await?;
        let cluster = json!({"metadata": {"name": format!("c{number}")}, "spec": {"clusterId": id, "syncMode": "Pull"}});
        create(hub, &MANAGED_CLUSTERS, Some(&namespace), cluster).await?;
        create(hub, &SECRETS, Some(&namespace), members.credential(number)).await?;
        let describe = async |name: &String| {
            let labels = json!({labels::SUBSCRIPTION_NAME: name, labels::SUBSCRIPTION_NAMESPACE: "default"});
            let full_name = format!("{name}-x44s8-generic");
            let description =
                json!({"metadata": {"name": full_name, "labels": labels}, "spec": {"deployer": "Generic"}});
            create(hub, &DESCRIPTIONS, Some(&namespace), description).await?;
            let mut entries = feeds(name);
            entries[0]["observedStatus"] = json!({});
            let status = json!({"status": {"manifestStatuses": entries}});
            hub.patch(
                &DESCRIPTIONS,
                Some(&namespace),
                &full_name,
                Some("status"),
                Patch::Merge,
                &status,
            )
            .await?;
            anyhow::Ok(())
        };
        try_join_all(names.iter().map(describe)).await?;
    }
    Ok(())
}

/// Starts a hub in an empty folder. Also returns the elapsed and the processor time of its first sync, in seconds.
async fn first_sync(
    program: &Path,
    members: &Members,
    flags: &[&str],
    scratch: &Path,
) -> anyhow::Result<(Process, Client, [f64; 2])> {
    if scratch.join("data").exists() {
        std::fs::remove_dir_all(scratch.join("data"))?;
    }
    let (process, hub) = up(program, &[&FLAGS, flags].concat(), scratch).await?;
    register(&hub, members).await?;
    let (began, before) = (Instant::now(), process.processor_seconds()?);
    for number in 0..CLUSTERS {
        let name = format!("c{number}");
        let cluster = json!({"metadata": {"name": name}, "spec": {
            "managedCluster": {"namespace": format!("clusternet-{name}"), "name": name},
            "syncResources": [{"group": "", "resources": ["pods"]}, {"group": "apps", "resources": ["deployments", "replicasets"]}],
        }});
        create(&hub, &PEDIA_CLUSTERS, None, cluster).await?;
    }
    wait_until_synced(&hub).await?;
    let times = [
        began.elapsed().as_secs_f64(),
        process.processor_seconds()? - before,
    ];
    let stored = super::count(&hub).await;
    ensure!(
        stored == Some((CLUSTERS * members.pods) as u64),
        "{stored:?} pods are stored"
    );
    Ok((process, hub, times))
}

async fn queries(members: &Members, database: Option<&Database>, scratch: &Path) -> anyhow::Result<Figures> {
    let storage = database.map(|it| it.write_config(scratch)).transpose()?;
    let flag = storage.map(|it| format!("--storage-config={}", it.display()));
    let (process, hub, [seconds, _]) =
        first_sync(&servers::tombolo()?, members, flag.as_deref().as_slice(), scratch).await?;
    let mut figures = Figures::default();
    figures.add("pods", (CLUSTERS * members.pods) as f64);
    figures.add("first sync, s", seconds);
    let began = Instant::now();
    fetch(&hub, &format!("{FIND}&{BY_APPLICATION}")).await?;
    figures.add(
        "the first `find app:NAME` after the start, ms",
        began.elapsed().as_secs_f64() * 1e3,
    );
    let rounds = if database.is_some() { 3 } else { 21 };
    for (title, parameters, count) in [
        ("`find image:PATTERN`, up to 500, ms", BY_IMAGE, rare(members)),
        ("`find app:NAME`, up to 500, ms", BY_APPLICATION, rare(members)),
        ("`find --count-by image`, ms", "countBy=image", APPLICATIONS),
        ("`find --count-by app`, ms", "countBy=app", APPLICATIONS),
    ] {
        figures.add(
            title,
            median_ms(&hub, &format!("{FIND}&{parameters}"), count, rounds).await?,
        );
    }
    check_counts(&hub, members).await?;
    figures.add("peak resident memory, MB", super::peak_mb(&process)?);
    drop(process);
    std::fs::remove_dir_all(scratch.join("data"))?;
    Ok(figures)
}

/// The number of items in a page of pods with the log4j image.
fn rare(members: &Members) -> usize {
    (CLUSTERS * members.pods.div_ceil(1_000)).min(500)
}

/// Checks the size of each group. Most are equal, so it also checks in one cluster that each has its own image.
async fn check_counts(hub: &Client, members: &Members) -> anyhow::Result<()> {
    let mut sizes = [1 + REVISIONS; APPLICATIONS];
    (0..members.pods).for_each(|index| sizes[application_of(index)] += 1);
    for (parameters, clusters, columns) in [
        ("countBy=app", CLUSTERS, 1),
        ("countBy=app,image&q=cluster:c3", 1, 2),
    ] {
        let answer: Value = serde_json::from_slice(&fetch(hub, &format!("{FIND}&{parameters}")).await?)?;
        let found = BTreeMap::from_iter(items(&answer["counts"]).map(|group| {
            let values = items(&group["values"]).map(|it| text(it).to_owned());
            (values.collect(), group["count"].as_u64())
        }));
        let expected = BTreeMap::from_iter(sizes.iter().enumerate().map(|(number, size)| {
            let name = application_name(number);
            let values = [format!("default/{name}"), format!("registry.example/{name}:1.0")];
            (values[..columns].to_vec(), Some((clusters * size) as u64))
        }));
        ensure!(found == expected, "{parameters}: wrong groups: {found:?}");
    }
    Ok(())
}

/// Alternates first syncs of this build and an earlier one on SQLite, and then upgrades the earlier one's database.
async fn upgrade(members: &Members, scratch: &Path) -> anyhow::Result<()> {
    let previous =
        std::env::var_os("TOMBOLO_PREVIOUS_BINARY").context("TOMBOLO_PREVIOUS_BINARY is not set")?;
    let programs = [
        ("this", servers::tombolo()?),
        ("the previous", std::path::absolute(previous)?),
    ];
    let (mut figures, mut times) = (Figures::default(), [[0.0; SYNC_ROUNDS]; 4]);
    for round in 0..SYNC_ROUNDS {
        for (position, (title, program)) in programs.iter().enumerate() {
            let (_process, hub, [elapsed, processor]) = first_sync(program, members, &[], scratch).await?;
            figures.add(format!("first sync of {title} build, s"), elapsed);
            figures.add("its processor time, s", processor);
            (times[position][round], times[2 + position][round]) = (elapsed, processor);
            members.change(1, 100).await;
            wait_for_history(&hub).await?;
        }
    }
    let medians = times.map(|it| f64::midpoint(quantile(&it, 0.49), quantile(&it, 0.51)));
    figures.add("ratio of the median times, %", medians[0] / medians[1] * 100.0);
    figures.add(
        "ratio of the median processor times, %",
        medians[2] / medians[3] * 100.0,
    );
    for (title, index) in [("upgrade", 20), ("restart", 40)] {
        let began = Instant::now();
        let (_process, hub) = up(&programs[0].1, &FLAGS, scratch).await?;
        wait_for_history(&hub).await?;
        figures.add(
            format!("{title}: until the history answers, s"),
            began.elapsed().as_secs_f64(),
        );
        let pod = format!("resources/clusters/c0/api/v1/namespaces/ns-0/pods/pod-{index}");
        let (before, mut latencies) = (fetch(&hub, &pod).await?, Vec::new());
        until("a write", async || {
            let began = Instant::now();
            median_ms(&hub, &format!("{FIND}&{BY_IMAGE}"), rare(members), 1).await?;
            latencies.push(began.elapsed().as_secs_f64() * 1e3);
            members.change_one(index);
            Ok(fetch(&hub, &pod).await? != before)
        })
        .await?;
        figures.add(
            format!("{title}: until a change is stored, s"),
            began.elapsed().as_secs_f64(),
        );
        figures.add(
            format!("{title}: the slowest pair of `image:` queries meanwhile, ms"),
            quantile(&latencies, 1.0),
        );
        check_counts(&hub, members).await?;
    }
    std::fs::remove_dir_all(scratch.join("data"))?;
    figures.print();
    Ok(())
}

/// Waits until the history has the change that [`upgrade`] makes.
async fn wait_for_history(hub: &Client) -> anyhow::Result<()> {
    until("the history", async || {
        let answer = fetch(hub, &format!("{FIND}&changedSince=1h"))
            .await
            .unwrap_or_default();
        Ok(memchr::memmem::find(&answer, b"\"pod-0\"").is_some())
    })
    .await
}
