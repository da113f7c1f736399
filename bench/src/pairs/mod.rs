//! Many applications on many clusters. A small application is a Namespace and a ConfigMap of 1 KB, on 100 clusters. The others are
//! in [`shape`].

mod agent;
mod apply;
mod cost;
mod embedded;
mod joins;
mod kubernetes;
mod memory;
mod shape;

use std::path::Path;

use anyhow::{Context as _, ensure};
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::kstatus::Health;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_client::Client;
use machinery::ApiResource;
use serde_json::{Value, json};

pub(crate) use self::embedded::await_quiet;
use self::kubernetes::Workload;
pub(crate) use self::shape::deployment_status;
use crate::agents::VERSION;
use crate::figures::Figures;
use crate::page;
use crate::servers::Process;
use crate::tunnels::{TEMPLATES, await_all};

const CLUSTERS_PER_APPLICATION: usize = 100;
const GROUP_LABEL: &str = "group";
const NAMESPACE_TEMPLATES: ApiResource =
    ApiResource::cluster("shadow", "v1alpha1", "namespaces", "Namespace");

const PARTS: [&str; 9] = [
    "realistic",
    "cost",
    "growth",
    "embedded",
    "joins",
    "apply",
    "agent",
    "kubernetes",
    "etcd",
];

/// Parses `APPLICATIONSxCLUSTERS`.
fn parse_size(text: &str) -> anyhow::Result<(usize, usize)> {
    let parsed = text
        .split_once('x')
        .and_then(|(left, right)| left.parse().ok().zip(right.parse().ok()));
    parsed.with_context(|| format!("{text:?} is not APPLICATIONSxCLUSTERS"))
}

/// Runs all parts, or the named ones. A number is one embedded run with so many clusters. `realistic=` and `cost=` take a size.
pub(crate) async fn run(parts: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    for part in if parts.is_empty() { &PARTS } else { parts } {
        match part.split_once('=') {
            Some(("realistic", size)) => drop(memory::realistic(parse_size(size)?, scratch).await?.print()),
            Some(("cost", size)) => drop(cost::realistic(parse_size(size)?, scratch).await?),
            Some(_) | None => run_part(part, realkube, scratch).await?,
        }
    }
    Ok(())
}

async fn run_part(part: &str, realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    match part {
        "realistic" => page::write(
            "pairs realistic",
            "One run",
            &memory::realistic((100, 1_000), scratch).await?.print(),
        )?,
        "cost" => {
            if let Some(table) = cost::realistic((10, 100), scratch).await? {
                page::write("pairs cost", "One run", &table)?;
            }
        }
        "growth" => {
            page::write("pairs growth", "One run", &cost::by_objects(scratch).await?)?;
        }
        "embedded" => {
            let (tenth, whole) = (
                embedded::run(100, scratch).await?,
                embedded::run(1_000, scratch).await?,
            );
            page::write(
                "pairs",
                "One run",
                &Figures::print_columns(&[("10,000 pairs", &tenth), ("100,000 pairs", &whole)]),
            )?;
        }
        "joins" => {
            let (few, many) = (joins::run(250, scratch).await?, joins::run(1_000, scratch).await?);
            let table = Figures::print_columns(&[("250 clusters", &few), ("1,000 clusters", &many)]);
            page::write("pairs joins", "One run", &table)?;
        }
        "apply" => {
            let (none, many) = (apply::run(0, scratch).await?, apply::run(200, scratch).await?);
            let table = Figures::print_columns(&[("a new hub", &none), ("200 other Subscriptions", &many)]);
            page::write("pairs apply", "One run", &table)?;
        }
        "agent" => page::write("pairs agent", "One run", &agent::run(scratch).await?.print())?,
        "kubernetes" => kubernetes::run(Workload::Small, realkube, scratch).await?,
        "etcd" => kubernetes::run(Workload::Realistic, realkube, scratch).await?,
        size => {
            let size: usize = size
                .parse()
                .with_context(|| format!("the parts are {}, or a number of clusters", PARTS.join(", ")))?;
            ensure!(
                size > 0 && size.is_multiple_of(CLUSTERS_PER_APPLICATION),
                "{size} is not a multiple of 100"
            );
            embedded::run(size, scratch).await?.print();
        }
    }
    Ok(())
}

fn name(application: usize) -> String {
    format!("app-{application:04}")
}

/// Returns the Namespace, the ConfigMap and the Subscription.
fn application(index: usize, selector: &Value) -> [Value; 3] {
    let name = name(index);
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    // It does not compress much better than real settings.
    let fill =
        String::from_iter((0..62).map(|it| format!("{:016x}", clock::fnv1a(format!("{it} {name}").bytes()))));
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": name, "name": name}, "data": {VERSION: "1", "fill": fill}});
    let subscription = shape::subscription(&name, &[namespace.clone(), map.clone()], selector);
    [namespace, map, subscription]
}

pub(crate) async fn each<T>(
    range: std::ops::Range<usize>,
    request: impl AsyncFn(usize) -> Result<T, k8s_client::Error>,
) -> anyhow::Result<()> {
    let requests = futures::stream::iter(range)
        .map(|it| request(it))
        .buffer_unordered(16);
    Ok(requests.map_ok(drop).try_collect().await?)
}

async fn create(
    hub: &Client,
    range: std::ops::Range<usize>,
    selector: impl Fn(usize) -> Value,
) -> anyhow::Result<()> {
    each(range, async |index| {
        let [namespace, map, subscription] = application(index, &selector(index));
        hub.create(&NAMESPACE_TEMPLATES, None, &namespace).await?;
        hub.create(&TEMPLATES, Some(&name(index)), &map).await?;
        hub.create(&SUBSCRIPTIONS, Some("default"), &subscription).await
    })
    .await
}

/// Creates applications, and waits until all are available.
async fn deliver(
    hub: &Client,
    range: std::ops::Range<usize>,
    selector: impl Fn(usize) -> Value,
) -> anyhow::Result<()> {
    create(hub, range.clone(), selector).await?;
    await_each(hub, &SUBSCRIPTIONS, range.end, |it| {
        Health::of(it) == Health::Ready
    })
    .await
}

/// Polls one object at a time, which costs the hub next to nothing.
async fn await_each(
    hub: &Client,
    resource: &ApiResource,
    count: usize,
    is_done: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    for name in (0..count).map(name) {
        await_one(hub, resource, &name, &is_done).await?;
    }
    Ok(())
}

async fn await_one(
    hub: &Client,
    resource: &ApiResource,
    name: &str,
    is_done: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    await_all(|| async {
        let object = hub.get(resource, Some("default"), name).await?;
        Ok((!is_done(&object)).then(|| format!("{name}: {}", object["status"]["conditions"])))
    })
    .await
}

pub(crate) fn peak_mb(process: &Process) -> anyhow::Result<f64> {
    Ok(process.memory_kib("VmHWM")? * 1_024.0 / 1e6)
}
