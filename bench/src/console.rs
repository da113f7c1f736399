//! The console of `tombolo up` over a large fleet: how soon pages are served, and how soon a change is on an open one.
//! And the demo.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::clusters::MANAGED_CLUSTERS;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_client::{Client, ListOptions, Patch};
use machinery::{ApiResource, meta};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::agents::NAMESPACE;
use crate::figures::quantile;
use crate::search::members::Members;
use crate::search::{count, import, until};
use crate::servers;
use crate::tunnels::{Agents, LISTEN, await_ready, bootstrap_token, write_ca};

const TEMPLATES: ApiResource = ApiResource::namespaced("shadow", "v1alpha1", "configmaps", "ConfigMap");
/// Pods in each searched cluster.
const PODS: usize = 100;
/// The objects of the application that goes to every member.
const OBJECTS: usize = 10;
const ROUNDS: usize = 41;
const CHANGES: usize = 10;
/// After this long the console shows an unavailable application as broken.
const SETTLING: Duration = Duration::from_secs(30);
/// Title, path, and what a complete page has in it.
const PAGES: [(&str, &str, &str); 9] = [
    ("overview", "/", "default/all"),
    ("cluster", "/clusters/member-7", "default/all"),
    (
        "application in all members",
        "/applications/default/all",
        "chosen",
    ),
    ("search: all pods", "/search?q=kind:pod", "and more"),
    ("search: by image", "/search?q=kind:pod+image:*log4j*", "pod-7"),
    (
        "search: by a field that no pod has",
        "/search?q=kind:pod+status.phase:Failed",
        "No object matches",
    ),
    (
        "search: by a name that no object has",
        "/search?q=no-such-name",
        "No object matches",
    ),
    (
        "pod",
        "/object?cluster=c3&apiVersion=v1&kind=Pod&namespace=ns-7&name=pod-7",
        "log4j",
    ),
    (
        "logs of the application in all members",
        "/logs?application=default/all",
        "There are more",
    ),
];

/// A client that has logged in.
pub(crate) struct Visitor {
    address: String,
    cookie: String,
}

impl Visitor {
    pub(crate) async fn log_in(data_dir: &Path) -> anyhow::Result<Self> {
        let output = Command::new(servers::tombolo()?)
            .args(["console", "--data-dir"])
            .arg(data_dir)
            .output()?;
        let url: http::Uri = String::from_utf8(output.stdout)?
            .trim()
            .parse()
            .context("no login")?;
        Self::follow(&url, String::new()).await.map(|it| it.0)
    }

    /// Signs a user in at the test provider.
    pub(crate) async fn sign_in(address: &str, user: &str) -> anyhow::Result<Self> {
        let (mut visitor, mut url) =
            Self::follow(&format!("http://{address}/login").parse()?, String::new()).await?;
        while url.contains("code_challenge") {
            let (_, callback) = Self::follow(&format!("{url}&user={user}").parse()?, String::new()).await?;
            (visitor, url) = Self::follow(&callback.parse()?, visitor.cookie).await?;
        }
        Ok(visitor)
    }

    /// Returns a visitor with the first cookie that a URL sets, and where it redirects to.
    async fn follow(url: &http::Uri, cookie: String) -> anyhow::Result<(Self, String)> {
        let mut visitor = Self {
            address: url.authority().context("no host")?.to_string(),
            cookie,
        };
        let response = visitor
            .get(url.path_and_query().context("no path")?.as_str(), "text/html")
            .await?;
        let text = |name| response.headers().get(name).and_then(|it| it.to_str().ok());
        let cookie = text(header::SET_COOKIE).and_then(|it| it.split(';').next());
        cookie.unwrap_or_default().clone_into(&mut visitor.cookie);
        Ok((visitor, text(header::LOCATION).context("no redirect")?.to_owned()))
    }

    pub(crate) async fn get(&self, path: &str, accept: &str) -> anyhow::Result<Response<Incoming>> {
        let stream = TokioIo::new(TcpStream::connect(&self.address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        tokio::spawn(connection);
        let request = Request::get(path)
            .header(header::HOST, &self.address)
            .header(header::COOKIE, &self.cookie);
        Ok(sender
            .send_request(
                request
                    .header(header::ACCEPT, accept)
                    .body(Empty::<Bytes>::new())?,
            )
            .await?)
    }

    pub(crate) async fn page(&self, path: &str) -> anyhow::Result<String> {
        let (head, body) = self.get(path, "text/html").await?.into_parts();
        let text = String::from_utf8(body.collect().await?.to_bytes().into())?;
        ensure!(head.status.is_success(), "{path}: {text}");
        Ok(text)
    }

    /// The slowest milliseconds from the start of a change until an open page has the text that the change returns.
    async fn delay(
        &self,
        path: &str,
        change: impl AsyncFn(usize) -> anyhow::Result<String>,
    ) -> anyhow::Result<f64> {
        let (mut events, mut slowest) = (self.get(path, "text/event-stream").await?.into_body(), 0.0_f64);
        for round in 0..CHANGES {
            // Changes meet the page's own rhythm at different moments.
            let pause = async { while events.frame().await.is_some() {} };
            timeout(Duration::from_millis(1_000 + 37 * round as u64), pause)
                .await
                .ok();
            let (start, mut received) = (Instant::now(), Vec::new());
            let wanted = change(round).await?;
            while memchr::memmem::find(&received, wanted.as_bytes()).is_none() {
                ensure!(
                    start.elapsed() < Duration::from_secs(60),
                    "{path} does not show {wanted:?}"
                );
                received.extend(
                    events
                        .frame()
                        .await
                        .context("the stream has ended")??
                        .into_data()
                        .unwrap_or_default(),
                );
            }
            slowest = slowest.max(start.elapsed().as_secs_f64() * 1e3);
        }
        Ok(slowest)
    }
}

/// Joins the members, and delivers the application.
pub(crate) async fn fill(hub: &Client, clusters: usize, scratch: &Path) -> anyhow::Result<Agents> {
    write_ca(&scratch.join("hub/kubeconfig"), &scratch.join("ca.pem"))?;
    let agents = Agents::start(clusters, &bootstrap_token(hub).await?, scratch)?;
    let mut feeds = Vec::new();
    for name in (0..OBJECTS).map(|index| format!("object-{index}")) {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"fill": "x".repeat(900)}});
        hub.create(&TEMPLATES, Some(NAMESPACE), &object).await?;
        feeds.push(json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": NAMESPACE, "name": name}));
    }
    let all = json!({"metadata": {"name": "all"}, "spec": {"subscribers": [{"clusterAffinity": {}}], "feeds": feeds}});
    hub.create(&SUBSCRIPTIONS, Some("default"), &typed(all)).await?;
    until("the delivery", async || {
        Ok(hub.get(&SUBSCRIPTIONS, Some("default"), "all").await?["status"]["completedReleases"] == clusters)
    })
    .await?;
    Ok(agents)
}

fn typed(mut subscription: serde_json::Value) -> serde_json::Value {
    (subscription["apiVersion"], subscription["kind"]) =
        (SUBSCRIPTIONS.api_version().into(), json!(SUBSCRIPTIONS.kind));
    subscription
}

/// A row for each page, after it has been complete once.
pub(crate) async fn pages(visitor: &Visitor, pages: &[(&str, &str, &str)]) -> anyhow::Result<String> {
    let mut text = String::new();
    for (title, path, expected) in pages {
        let start = Instant::now();
        while !visitor.page(path).await?.contains(expected) {
            ensure!(
                start.elapsed() < Duration::from_secs(120),
                "{title} lacks {expected:?}"
            );
            sleep(Duration::from_millis(20)).await;
        }
        let (first, mut times) = (start.elapsed().as_secs_f64() * 1e3, Vec::new());
        for _ in 0..ROUNDS {
            sleep(Duration::from_millis(100)).await;
            let start = Instant::now();
            ensure!(
                visitor.page(path).await?.contains(expected),
                "{title} lacks {expected:?}"
            );
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
        let [median, most] = [0.5, 0.9].map(|share| quantile(&times, share));
        writeln!(text, "| {title} | {median:.0} | {most:.0} | {first:.0} |")?;
    }
    Ok(text)
}

async fn changes(visitor: &Visitor, hub: &Client, searched: &Members) -> anyhow::Result<String> {
    let members = hub
        .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
        .await?
        .items;
    let member = members
        .iter()
        .find(|it| meta::name(it) == "member-7")
        .context("no member-7")?;
    let create = async |round| {
        let name = format!("new-{round}");
        let subscription = json!({"metadata": {"name": name}, "spec": {"subscribers": [{"clusterAffinity": {"matchLabels": {"no": "such"}}}], "feeds": []}});
        hub.create(&SUBSCRIPTIONS, Some("default"), &typed(subscription))
            .await?;
        Ok(name)
    };
    let label = async |round| {
        let patch = json!({"metadata": {"labels": {"round": format!("r{round}")}}});
        hub.patch(
            &MANAGED_CLUSTERS,
            Some(meta::namespace(member)),
            meta::name(member),
            None,
            Patch::Merge,
            &patch,
        )
        .await?;
        Ok(format!("round=r{round}"))
    };
    let feed = async |round| {
        let name = format!("missing-{round}");
        let feed = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": NAMESPACE, "name": name});
        let patch = json!([{"op": "add", "path": "/spec/feeds/0", "value": feed}]);
        hub.patch(&SUBSCRIPTIONS, Some("default"), "all", None, Patch::Json, &patch)
            .await?;
        Ok(name)
    };
    let pod = async |round| {
        searched.change_one(round);
        Ok(format!("pod-{round}<"))
    };
    let mut text =
        format!("\n| from a change until an open page has it, ms | slowest of {CHANGES} |\n|---|--:|\n");
    for (title, delay) in [
        (
            "a new Subscription, on the overview",
            visitor.delay("/", create).await?,
        ),
        (
            "a label, on its cluster's page",
            visitor.delay(PAGES[1].1, label).await?,
        ),
        (
            "a pod in its cluster, among search results",
            visitor
                .delay("/search?q=kind:pod+metadata.resourceVersion:%3E100", pod)
                .await?,
        ),
        (
            "a feed of the application in all members, on its page",
            visitor.delay(PAGES[2].1, feed).await?,
        ),
    ] {
        writeln!(text, "| {title} | {delay:.0} |")?;
    }
    Ok(text)
}

/// Measures 1,000 clusters and writes its section of the performance page. `small` measures 50, and writes nothing.
#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(parts: &[&str], realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let clusters = match parts {
        [] => 1_000,
        ["small"] => 50,
        ["users"] => return crate::console_users::run(realkube, scratch).await,
        _ => bail!("unknown part {parts:?}: they are small and users"),
    };
    let (seconds, megabytes) = crate::demo::measure(scratch).await?;
    let mut command = Command::new(servers::tombolo()?);
    command
        .args(["up", "--no-member-import", "--listen", LISTEN, "--data-dir"])
        .arg(scratch.join("hub"));
    let _hub = servers::start(&mut command, scratch)?;
    let (hub, searched) = (
        await_ready(&scratch.join("hub/kubeconfig")).await?,
        Members::start(PODS).await?,
    );
    let _agents = fill(&hub, clusters, scratch).await?;
    import(&hub, &searched, clusters).await?;
    until("search", async || {
        Ok(count(&hub).await == Some((clusters * PODS) as u64))
    })
    .await?;
    let visitor = Visitor::log_in(&scratch.join("hub")).await?;
    let mut text = "\n| page, ms | median | 9 of 10 | first view |\n|---|--:|--:|--:|\n".to_owned();
    text += &pages(&visitor, &PAGES).await?;
    let changes = changes(&visitor, &hub, &searched).await?;
    // The last changes have left the application with feeds that have no template.
    sleep(SETTLING).await;
    text += &pages(
        &visitor,
        &[(
            "application that is broken in all members",
            PAGES[2].1,
            "Not available",
        )],
    )
    .await?;
    text += &changes;
    writeln!(
        text,
        "\n| `up --demo` | |\n|---|--:|\n| until its last line, ms | {:.0} |\n| peak memory with the console open, MB | {megabytes:.0} |",
        seconds * 1e3,
    )?;
    print!("{text}");
    if parts.is_empty() {
        crate::page::write("console", "One run", &text)?;
    }
    Ok(())
}
