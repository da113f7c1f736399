//! A shared console in a process of its own, with 50 users who each keep a page open.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fleet_api::kubernetes::CLUSTER_ROLE_BINDINGS;
use fleet_api::teams::TEAMS;
use http_body_util::BodyExt as _;
use k8s_client::Client;
use serde_json::json;

use crate::console::{Visitor, fill, pages};
use crate::search::until;
use crate::servers;
use crate::tunnels::Hub;

const CLUSTERS: usize = 1_000;
const USERS: usize = 50;
const CONSOLE: &str = "127.0.0.1:18480";
const PROVIDER_PORT: &str = "18481";
/// Users take these groups in turn. The Teams have all clusters.
const GROUPS: [&str; 5] = ["fleet-admin", "fleet-viewer", "team-a", "team-b", "team-c"];
/// Long enough for every cache and permission to be reloaded.
const SETTLING: Duration = Duration::from_secs(40);
/// Title, path, and what a complete page has in it.
const PAGES: [(&str, &str, &str); 5] = [
    ("overview", "/", "member-7"),
    ("list of clusters", "/clusters?sort=name", "member-7"),
    ("list of applications", "/applications", "Applications"),
    ("cluster", "/clusters/member-7", "Connected"),
    (
        "application in all members",
        "/applications/default/all",
        "chosen",
    ),
];

async fn grant(hub: &Client) -> anyhow::Result<()> {
    for name in GROUPS {
        let subjects = json!([{"kind": "Group", "name": name}]);
        let (resource, mut object) = if name.starts_with("team") {
            (
                TEAMS,
                json!({"spec": {"namespaces": [name], "clusterSelector": {}, "members": subjects}}),
            )
        } else {
            let role = json!({"apiGroup": CLUSTER_ROLE_BINDINGS.group, "kind": "ClusterRole", "name": format!("tombolo:{name}")});
            (
                CLUSTER_ROLE_BINDINGS,
                json!({"roleRef": role, "subjects": subjects}),
            )
        };
        let head =
            json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": name}});
        machinery::patch::merge_patch(&mut object, &head);
        hub.create(&resource, None, &object).await?;
    }
    Ok(())
}

/// Signs a user in, shows them each of their pages, and keeps one open.
async fn visit(index: usize) -> anyhow::Result<Visitor> {
    let group = GROUPS[index % GROUPS.len()];
    let visitor = Visitor::sign_in(CONSOLE, &format!("user-{index}@{group}")).await?;
    let own = &PAGES[..PAGES.len() - usize::from(group.starts_with("team"))];
    for (title, path, expected) in own {
        until(title, async || {
            Ok(visitor.page(path).await.is_ok_and(|it| it.contains(expected)))
        })
        .await?;
    }
    let mut events = visitor
        .get(own[index / GROUPS.len() % own.len()].1, "text/event-stream")
        .await?
        .into_body();
    tokio::spawn(async move { while events.frame().await.is_some() {} });
    Ok(visitor)
}

#[expect(clippy::print_stdout, reason = "the figures are the output")]
pub(crate) async fn run(realkube: &Path, scratch: &Path) -> anyhow::Result<()> {
    let hub = Hub::start(scratch).await?;
    let _agents = fill(&hub.client, CLUSTERS, scratch).await?;
    grant(&hub.client).await?;
    let folder = scratch.join("shared-console");
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("secret"), "console-secret")?;
    let _provider = servers::start(
        Command::new(realkube.join("bin/oidc-provider")).arg(PROVIDER_PORT),
        &folder,
    )?;
    let mut command = Command::new(servers::tombolo()?);
    command.args(["console", "--listen", CONSOLE, "--oidc-client-id=console"]);
    command.arg(format!("--oidc-issuer-url=http://127.0.0.1:{PROVIDER_PORT}/oidc"));
    command
        .arg("--oidc-client-secret-file")
        .arg(folder.join("secret"));
    let console = servers::start(command.arg("--data-dir").arg(scratch.join("hub")), &folder)?;
    until("the console", async || {
        Ok(Visitor::sign_in(CONSOLE, "nobody@nowhere").await.is_ok())
    })
    .await?;

    let (mut visitors, mut megabytes) = (Vec::new(), Vec::new());
    for users in [1, GROUPS.len(), USERS] {
        for index in visitors.len()..users {
            visitors.push(visit(index).await?);
        }
        tokio::time::sleep(SETTLING).await;
        megabytes.push(console.memory_kib("VmRSS")? * 1_024.0 / 1e6);
    }
    let mut text = format!(
        "\n| page with {USERS} others open, ms | median | 9 of 10 | first view |\n|---|--:|--:|--:|\n"
    );
    text += &pages(&visitors[0], &PAGES).await?;
    text += &pages(&visitors[2], &[("overview of a Team", PAGES[0].1, PAGES[0].2)]).await?;
    writeln!(
        text,
        "\n| memory of the shared console | MB |\n|---|--:|\n| with an administrator | {:.0} |\n\
         | with a viewer and a member of each of 3 Teams too | {:.0} |\n| with {USERS} users | {:.0} |\n| for each of those further users | {:.2} |",
        megabytes[0],
        megabytes[1],
        megabytes[2],
        (megabytes[2] - megabytes[1]) / (USERS - GROUPS.len()) as f64,
    )?;
    print!("{text}");
    crate::page::write("console users", "One run", &text)
}
