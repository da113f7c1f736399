//! What 500 idle Sources cost, how fast a push arrives, and how often a template's status is written.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use fleet_api::apps::{DESCRIPTIONS, MANIFESTS};
use fleet_api::sources::SOURCES;
use futures::future::try_join_all;
use http::Method;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use super::setup::{JSON, add_clusters, create, wait_for_descriptions};
use crate::client::Client;
use crate::servers::{self, Server, Up};

const IDLE: Duration = Duration::from_secs(120);
const REPOSITORIES: &str = r"for repository in $(seq 0 49); do git init -qb main work/$repository; cd work/$repository
for n in $(seq $repository 50 499); do mkdir $n; printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: app-%s}\ndata:\n  a: b\n' $n > $n/map.yaml; done
git add .; git commit -qm First; git clone -q --bare . ../../repos/$repository.git; cd ../..; done";

/// Prints and returns the table.
#[expect(clippy::print_stdout, reason = "the result of a command line tool")]
pub(super) async fn run(realkube: &Path, scratch: &Path) -> anyhow::Result<String> {
    let sources = sources(realkube, tempfile::tempdir_in(scratch)?.path()).await?;
    let table = format!(
        "\n| | |\n|---|--:|\n{sources}{}",
        status_writes(tempfile::tempdir_in(scratch)?.path()).await?
    );
    print!("{table}");
    Ok(table)
}

pub(super) fn shell(folder: &Path, script: &str) -> anyhow::Result<()> {
    let script = format!(
        "git() {{ command git -c user.name=Bench -c user.email=bench@example.com \"$@\"; }}; {script}"
    );
    ensure!(
        Command::new("sh")
            .args(["-ec", &script])
            .current_dir(folder)
            .status()?
            .success(),
        "failed: {script}"
    );
    Ok(())
}

async fn get(client: &mut Client, path: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(
        &client.call(Method::GET, path, JSON, Bytes::new()).await?,
    )?)
}

pub(super) async fn until(
    client: &mut Client,
    path: &str,
    pause: Duration,
    is_done: impl Fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    let start = Instant::now();
    loop {
        let found = get(client, path).await?;
        if is_done(&found) {
            return Ok(found);
        }
        ensure!(
            start.elapsed() < Duration::from_mins(10),
            "timed out waiting for {path}"
        );
        tokio::time::sleep(pause).await;
    }
}

async fn sources(realkube: &Path, folder: &Path) -> anyhow::Result<String> {
    let [git, webhook] = [
        TcpListener::bind("127.0.0.1:0")?,
        TcpListener::bind("127.0.0.1:0")?,
    ]
    .map(|it| it.local_addr());
    let (git, webhook) = (git?, webhook?.to_string());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/realkube/git-server.sh");
    shell(
        folder,
        &format!("TOMBOLO_REALKUBE={realkube:?} {script:?} install; {REPOSITORIES}"),
    )?;
    let _git = servers::start(
        Command::new(script)
            .arg(folder)
            .arg(git.port().to_string())
            .env("TOMBOLO_REALKUBE", realkube),
        &folder.join("work"),
    )?;
    let server = Server::up_with(
        folder,
        &[
            "--without=search,pools",
            "--members=1",
            "--source-webhook-address",
            &webhook,
        ],
    )
    .await?;
    let clients = [server.target.connect().await?];
    create(
        &clients,
        fleet_api::kubernetes::SECRETS,
        1,
        |_| json!({"metadata": {"namespace": "default", "name": "hook"}, "stringData": {"token": "bench"}}),
    )
    .await?;
    let start = Instant::now();
    create(&clients, SOURCES, 500, move |n| {
        let spec = json!({"url": format!("http://{git}/{}.git", n % 50), "path": n.to_string(), "clusterSelector": {}, "webhookSecretRef": {"name": "hook"}});
        json!({"metadata": {"namespace": "default", "name": format!("app-{n}")}, "spec": spec})
    }).await?;
    let ([mut client], all) = (clients, SOURCES.path(None, None));
    let is_ready = |list: &Value| {
        items(&list["items"])
            .all(|it| fleet_api::kstatus::Health::of(it) == fleet_api::kstatus::Health::Ready)
    };
    let before = until(&mut client, &all, Duration::from_secs(2), is_ready).await?;
    let (ready, cpu) = (
        start.elapsed().as_secs(),
        server.processor_seconds_with_children()?,
    );
    tokio::time::sleep(IDLE).await;
    let idle = (server.processor_seconds_with_children()? - cpu) / IDLE.as_secs_f64() * 100.0;
    let after = get(&mut server.target.connect().await?, &all).await?;
    let applied = items(&before["items"])
        .zip(items(&after["items"]))
        .filter(|(a, b)| a["status"]["revision"] != b["status"]["revision"])
        .count();

    shell(
        folder,
        &format!(
            "{:?} kubeconfig member-1 --kubeconfig {:?} > member",
            servers::tombolo()?,
            server.kubeconfig
        ),
    )?;
    let mut slowest = Duration::ZERO;
    for repository in 0..5 {
        let n = repository + 450;
        shell(
            folder,
            &format!(
                "cd work/{repository}; echo '  pushed: c' >> {n}/map.yaml; git commit -qam Second; git push -q ../../repos/{repository}.git main"
            ),
        )?;
        let (start, kubectl) = (Instant::now(), realkube.join("bin/kubectl"));
        shell(folder, &format!("curl -sSfo response -d '' -H 'X-Gitlab-Token: bench' {webhook}/sources/default/app-{repository}
            {kubectl:?} --kubeconfig member wait configmap app-{n} --for=jsonpath={{.data.pushed}} > response"))?;
        slowest = slowest.max(start.elapsed());
    }
    Ok(format!(
        "| 500 new Sources are ready, s | {ready} |\n| idle, % of a core | {idle:.1} |\n| revisions applied while idle | {applied} |\n\
         | from a webhook to the member, slowest of 5, s | {:.2} |\n",
        slowest.as_secs_f64()
    ))
}

async fn status_writes(folder: &Path) -> anyhow::Result<String> {
    let server = Server::up(folder, Up::Fleet).await?;
    let (clients, mut client) = (
        try_join_all((0..8).map(|_| server.target.connect())).await?,
        server.target.connect().await?,
    );
    add_clusters(&clients, 1_000).await?;
    super::overrides::deliver(&clients).await?;
    wait_for_descriptions(&mut client, 1_000).await?;
    let descriptions = get(&mut client, &DESCRIPTIONS.path(None, None)).await?;
    let (start, mut seen) = (Instant::now(), BTreeSet::new());
    for description in items(&descriptions["items"]) {
        let status = json!({"observedGeneration": 1, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": 1});
        let entry = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "default", "name": "web", "observedStatus": status});
        let report = json!({"status": {"phase": "Success", "manifestStatuses": [entry]}});
        let path =
            DESCRIPTIONS.path(Some(meta::namespace(description)), Some(meta::name(description))) + "/status";
        client
            .call(
                Method::PATCH,
                &path,
                "application/merge-patch+json",
                report.to_string().into(),
            )
            .await?;
        let manifests = get(&mut client, &MANIFESTS.path(None, None)).await?;
        seen.insert(
            meta::annotation(&manifests["items"][0], fleet_api::annotations::STATUS).map(str::to_owned),
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(format!(
        "| writes of a template's status while 1,000 clusters report | {} in {:.1} s |\n",
        seen.len() - 1,
        start.elapsed().as_secs_f64()
    ))
}
