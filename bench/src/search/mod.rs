//! Search: beside Clusterpedia on PostgreSQL, and alone on SQLite with up to a million objects.

mod applications;
pub(crate) mod members;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use fleet_api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
use k8s_client::{Client, ConfigOverrides, Kubeconfig, ResponseFormat, WatchEvent};
use machinery::meta;
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use self::members::{Members, SENT};
use crate::servers::{self, Kind, Process, Server};

const API: &str = "/apis/clusterpedia.io/v1beta1";
const PODS: &str = "resources/api/v1/pods";
const GET: &str = "resources/clusters/c3/api/v1/namespaces/ns-17/pods/pod-777";
const PORT: u16 = 17_300;
const DATABASE_PORT: &str = "17302";
const SYNC_LIMIT: Duration = Duration::from_mins(15);

/// Runs the parts `postgres` and `sqlite`, or both; a run of both with Clusterpedia writes its section of the performance page.
#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(parts: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    if let ["applications", parts @ ..] = parts {
        return applications::run(parts, scratch).await;
    }
    if let Some(unknown) = parts.iter().find(|part| !["postgres", "sqlite"].contains(part)) {
        bail!("unknown part {unknown:?}: postgres, sqlite or applications");
    }
    let peer = std::env::var_os("TOMBOLO_CLUSTERPEDIA_BIN").map(PathBuf::from);
    let mut text = String::new();
    if parts.is_empty() || parts.contains(&"postgres") {
        let ours = on_postgres(None, realkube, &scratch.join("ours")).await?;
        let theirs = match &peer {
            Some(peer) => Some(
                on_postgres(Some(peer), realkube, &scratch.join("peer"))
                    .await
                    .context("Clusterpedia")?,
            ),
            None => None,
        };
        text += &comparison(ours, theirs)?;
    }
    if parts.is_empty() || parts.contains(&"sqlite") {
        let small = on_sqlite(1_000, &scratch.join("small")).await?;
        text += &growth(small, on_sqlite(10_000, &scratch.join("large")).await?)?;
    }
    print!("{text}");
    if parts.is_empty() && peer.is_some() {
        crate::page::write("search", "One run", &text)?;
    }
    Ok(())
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn comparison(ours: [f64; 5], theirs: Option<[f64; 5]>) -> anyhow::Result<String> {
    let mut text = "\n| PostgreSQL, 10 clusters of 10,000 pods | Tombolo | Clusterpedia | times better |\n|---|--:|--:|--:|\n".to_owned();
    let names = [
        "first sync, s",
        "peak resident memory in it, MB",
        "a page of 500, ms",
        "a list of 10,000, ms",
        "a get, ms",
    ];
    for (index, (name, ours)) in names.into_iter().zip(ours).enumerate() {
        match theirs.map(|theirs| theirs[index]) {
            Some(theirs) => writeln!(
                text,
                "| {name} | {ours:.2} | {theirs:.2} | {:.1} |",
                theirs / ours
            )?,
            None => writeln!(text, "| {name} | {ours:.2} | - | - |")?,
        }
    }
    Ok(text)
}

fn growth(small: [f64; 12], large: [f64; 12]) -> anyhow::Result<String> {
    let mut text = "\n| SQLite, 100 clusters | 100,000 pods | 1,000,000 pods |\n|---|--:|--:|\n".to_owned();
    let rows = [
        "first sync, s",
        "a page of 500 by label, ms",
        "a get, ms",
        "`find` by image, up to 500, ms",
        "`find status:CrashLoopBackOff`, up to 500, ms",
        "`find status:Running`, 500, ms",
        "`find is:unhealthy`, up to 500, ms",
        "`find --count-by image`, ms",
        "the last hour's history after the first sync, ms",
        "longest delay to a watch at 2,000 changes / s, ms",
        "the last hour's history after 20,000 changes, 500, ms",
        "peak resident memory, MB",
    ];
    for ((name, small), large) in rows.into_iter().zip(small).zip(large) {
        writeln!(text, "| {name} | {small:.2} | {large:.2} |")?;
    }
    Ok(text)
}

/// A database server that ends with its handle.
struct Database {
    /// The name of its script, and its type in a storage configuration.
    kind: &'static str,
    dsn: String,
    folder: tempfile::TempDir,
}

impl Database {
    fn postgres() -> anyhow::Result<Self> {
        let login = "user=postgres password=postgres dbname=postgres sslmode=disable";
        Self::start("postgres", format!("host=127.0.0.1 port={DATABASE_PORT} {login}"))
    }

    fn mysql() -> anyhow::Result<Self> {
        let dsn = format!("tombolo:tombolo@tcp(127.0.0.1:{DATABASE_PORT})/search");
        let database = Self::start("mysql", dsn)?;
        database.script("sql", &["CREATE DATABASE search"])?;
        Ok(database)
    }

    fn start(kind: &'static str, dsn: String) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let database = Self { kind, dsn, folder };
        database.script("up", &[])?;
        Ok(database)
    }

    fn script(&self, verb: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let mut script = Command::new(root().join(format!("tests/realkube/{}.sh", self.kind)));
        let status = script
            .args([verb, DATABASE_PORT])
            .arg(self.folder.path())
            .args(arguments)
            .stdout(Stdio::null())
            .status()?;
        ensure!(status.success(), "{}.sh {verb} failed", self.kind);
        Ok(())
    }

    /// Returns the file for `--storage-config`.
    fn write_config(&self, scratch: &Path) -> anyhow::Result<PathBuf> {
        let file = scratch.join("storage.yaml");
        std::fs::write(&file, json!({"type": self.kind, "dsn": self.dsn}).to_string())?;
        Ok(file)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // A server that is left makes the next start fail, and says why.
        self.script("crash", &[]).ok();
    }
}

/// Measures Tombolo, or Clusterpedia's programs in a folder, on a fresh host cluster and database.
async fn on_postgres(peer: Option<&Path>, realkube: &Path, scratch: &Path) -> anyhow::Result<[f64; 5]> {
    std::fs::create_dir_all(scratch)?;
    let (server, postgres) = (
        Server::start(Kind::Kubernetes, realkube, scratch).await?,
        Database::postgres()?,
    );
    let host = client(&server.kubeconfig, None).await?;
    for crd in search_api::crds() {
        host.create(&CUSTOM_RESOURCE_DEFINITIONS, None, &crd).await?;
    }
    host.create(
        &fleet_api::kubernetes::NAMESPACES,
        None,
        &json!({"metadata": {"name": search_api::NAMESPACE}}),
    )
    .await?;
    let storage = postgres.write_config(scratch)?;
    let start = |program: PathBuf, flags: &[&str]| {
        let mut command = Command::new(program);
        command
            .args(flags)
            .arg("--kubeconfig")
            .arg(&server.kubeconfig)
            .arg("--storage-config")
            .arg(&storage);
        servers::start(command.current_dir(scratch), scratch)
    };
    let (port, kubeconfig) = (format!("--secure-port={PORT}"), server.kubeconfig.display());
    let delegation =
        ["authentication", "authorization"].map(|flag| format!("--{flag}-kubeconfig={kubeconfig}"));
    let serving = ["--bind-address=127.0.0.1", &port, &delegation[0], &delegation[1]];
    let api = match peer {
        Some(folder) => start(folder.join("apiserver"), &serving)?,
        None => start(
            servers::tombolo()?,
            &[&["search", "--leader-elect=false"], &serving[..]].concat(),
        )?,
    };
    let search = client(&server.kubeconfig, Some(PORT)).await?;
    until("the search API", async || {
        Ok(fetch(&search, "collectionresources").await.is_ok())
    })
    .await?;
    let synchro = [
        "--leader-elect=false",
        "--metrics-host=127.0.0.1",
        "--metrics-port=17301",
    ];
    let synchro = peer
        .map(|folder| start(folder.join("clustersynchro-manager"), &synchro))
        .transpose()?;
    let members = Members::start(10_000).await?;
    let _stop = members.stop.clone().drop_guard();
    let began = import(&host, &members, 10).await?;
    until("the first sync", async || {
        Ok(count(&search).await == Some(100_000))
    })
    .await?;
    let (seconds, peak) = (
        began.elapsed().as_secs_f64(),
        peak_mb(synchro.as_ref().unwrap_or(&api))?,
    );
    Ok([
        seconds,
        peak,
        median_ms(&search, &format!("{PODS}?limit=500"), 500, 41).await?,
        median_ms(&search, "resources/clusters/c3/api/v1/pods", 10_000, 7).await?,
        median_ms(&search, GET, 0, 201).await?,
    ])
}

/// Starts `tombolo up` with the folder `data` in `scratch`.
async fn up(program: &Path, flags: &[&str], scratch: &Path) -> anyhow::Result<(Process, Client)> {
    std::fs::create_dir_all(scratch)?;
    let (mut command, kubeconfig) = (Command::new(program), scratch.join("data/kubeconfig"));
    // That of an earlier start has another port.
    std::fs::remove_file(&kubeconfig).ok();
    command
        .args(["up", "--listen", "127.0.0.1:0", "--data-dir"])
        .arg(scratch.join("data"));
    let process = servers::start(command.args(flags), scratch)?;
    until("up", async || Ok(kubeconfig.exists())).await?;
    Ok((process, client(&kubeconfig, None).await?))
}

async fn wait_until_synced(host: &Client) -> anyhow::Result<()> {
    until("the first sync", async || {
        let clusters = host
            .list_all(&PEDIA_CLUSTERS, None, &k8s_client::ListOptions::default())
            .await?
            .items;
        Ok(clusters.iter().all(|it| {
            machinery::json::list(&it["status"]["conditions"])
                .iter()
                .any(|it| it["reason"] == "Synced")
        }))
    })
    .await
}

/// Measures `tombolo up` with 100 clusters of so many pods.
async fn on_sqlite(pods: usize, scratch: &Path) -> anyhow::Result<[f64; 12]> {
    let (process, host) = up(&servers::tombolo()?, &[], scratch).await?;
    let members = Members::start(pods).await?;
    let _stop = members.stop.clone().drop_guard();
    let began = import(&host, &members, 100).await?;
    wait_until_synced(&host).await?;
    let seconds = began.elapsed().as_secs_f64();
    ensure!(
        count(&host).await == Some(100 * pods as u64),
        "not all pods are stored"
    );
    let find = async |parameters: &str, items: usize| {
        let path = format!("collectionresources/any?groups=*&limit=500&{parameters}");
        median_ms(&host, &path, items, 11).await
    };
    let rare = (100 * pods.div_ceil(1_000)).min(500);
    let figures = [
        seconds,
        median_ms(
            &host,
            &format!("{PODS}?limit=500&labelSelector=app%3Dapp-7"),
            500,
            41,
        )
        .await?,
        median_ms(&host, GET, 0, 201).await?,
        find("q=kind:pod+image:*log4j*", rare).await?,
        find("q=status:CrashLoopBackOff", rare).await?,
        find("q=status:Running", 500).await?,
        find("q=is:unhealthy", rare).await?,
        find("countBy=image", 101).await?,
        find("changedSince=1h", 0).await?,
        longest_delay_ms(&host, &members).await?,
        find("changedSince=1h", 500).await?,
        peak_mb(&process)?,
    ];
    drop(process);
    std::fs::remove_dir_all(scratch.join("data"))?;
    Ok(figures)
}

/// A client with the administrator's certificate; of the search API's own port, if one is given.
async fn client(kubeconfig: &Path, port: Option<u16>) -> anyhow::Result<Client> {
    let mut document = Kubeconfig::read(&[kubeconfig.to_owned()])?.with_server_path(
        &ConfigOverrides::default(),
        "",
        "bench",
    )?;
    let cluster = &mut document["clusters"][0]["cluster"];
    if let Some(port) = port {
        *cluster = json!({"server": format!("https://127.0.0.1:{port}"), "insecure-skip-tls-verify": true});
    }
    cluster["disable-compression"] = json!(true);
    Ok(Kubeconfig::from_value(document)?
        .resolve(&ConfigOverrides::default())
        .await?
        .client)
}

pub(crate) async fn import(host: &Client, members: &Members, clusters: usize) -> anyhow::Result<Instant> {
    let began = Instant::now();
    for number in 0..clusters {
        host.create(&PEDIA_CLUSTERS, None, &members.cluster(number))
            .await?;
    }
    Ok(began)
}

pub(crate) async fn until(
    what: &str,
    mut holds: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    while !holds().await? {
        ensure!(
            began.elapsed() < SYNC_LIMIT,
            "{what} took longer than {SYNC_LIMIT:?}"
        );
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    Ok(())
}

async fn fetch(client: &Client, path: &str) -> anyhow::Result<bytes::Bytes> {
    let response = client
        .request(http::Request::get(format!("{API}/{path}")).body(Vec::new())?)
        .await?;
    ensure!(
        response.status().is_success(),
        "{path}: {}",
        String::from_utf8_lossy(response.body())
    );
    Ok(response.into_body())
}

pub(crate) async fn count(client: &Client) -> Option<u64> {
    let list = fetch(client, &format!("{PODS}?limit=1&withRemainingCount=true"))
        .await
        .ok()?;
    Some(serde_json::from_slice::<Value>(&list).ok()?["metadata"]["remainingItemCount"].as_u64()? + 1)
}

fn peak_mb(process: &Process) -> anyhow::Result<f64> {
    Ok(process.memory_kib("VmHWM")? * 1_024.0 / 1e6)
}

/// The median time to the last byte of an answer, which must have so many items or groups.
async fn median_ms(client: &Client, path: &str, items: usize, rounds: usize) -> anyhow::Result<f64> {
    let answer: Value = serde_json::from_slice(&fetch(client, path).await?)?;
    let found = machinery::json::list(answer.get("counts").unwrap_or(&answer["items"])).len();
    ensure!(found == items, "{path}: {found} items, not {items}");
    let mut times = Vec::new();
    for _ in 0..rounds {
        let began = Instant::now();
        fetch(client, path).await?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times[rounds / 2].as_secs_f64() * 1e3)
}

/// From a change in a member to its event in a watch of all pods, over 10 s of 2,000 changes a second.
async fn longest_delay_ms(client: &Client, members: &Members) -> anyhow::Result<f64> {
    const CHANGES: usize = 20_000;
    let list: Value = serde_json::from_slice(&fetch(client, &format!("{PODS}?limit=1")).await?)?;
    let path = format!(
        "{API}/{PODS}?watch=true&timeoutSeconds=120&resourceVersion={}",
        meta::resource_version(&list)
    );
    let mut events = client
        .watch_path(&path, ResponseFormat::Objects, Duration::from_mins(2))
        .await?;
    let watching = async {
        let mut longest = Duration::ZERO;
        for seen in 0..CHANGES {
            let Some(WatchEvent::Modified(pod)) = events.next().await.transpose()? else {
                bail!("the watch delivered {seen} of {CHANGES} changes");
            };
            let sent = Duration::from_micros(meta::annotation(&pod, SENT).unwrap_or_default().parse()?);
            longest = longest.max(members.began.elapsed() - sent);
        }
        Ok(longest.as_secs_f64() * 1e3)
    };
    tokio::join!(watching, members.change(CHANGES, 2_000)).0
}
