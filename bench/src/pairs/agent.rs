//! One agent in a process of its own. Its cluster is a second embedded control plane.

use std::path::Path;
use std::process::Command;

use k8s_client::Client;
use serde_json::json;

use super::{deliver, peak_mb};
use crate::figures::Figures;
use crate::servers::{self, Server};
use crate::tunnels::{Hub, LISTEN, await_tunnels, metric};

pub(super) async fn run(scratch: &Path) -> anyhow::Result<Figures> {
    let (hub, file) = (Hub::start(scratch).await?, scratch.join("join.yaml"));
    let member = Server::up_with(
        scratch,
        &["--without", "scheduler,controllers,search,pools,console"],
    )
    .await?;
    let client = Client::from_kubeconfig_file(&member.kubeconfig).await?;
    let mut join = Command::new(servers::tombolo()?);
    join.args([
        "join",
        "--name=one",
        &format!("--parent-url=https://{LISTEN}"),
        "--data-dir",
    ])
    .arg(scratch.join("hub"));
    std::fs::write(&file, join.output()?.stdout)?;
    let mut command = Command::new(servers::tombolo()?);
    command
        .args(["agent", "--secure-port=0", "--join-file"])
        .arg(file)
        .arg("--kubeconfig")
        .arg(&member.kubeconfig);
    let watches = || metric(&client, &["apiserver_longrunning_requests"]);
    let (before, mut figures) = (watches().await?, Figures::default());
    let agent = servers::start(&mut command, scratch)?;
    await_tunnels(&hub, 1).await?;
    for range in [0..50, 50..500] {
        deliver(&hub.client, range.clone(), |_| json!({})).await?;
        figures.add(
            format!("an agent's peak memory with {} applications, MB", range.end),
            peak_mb(&agent)?,
        );
        figures.add("… its watches in the cluster", watches().await? - before);
    }
    Ok(figures)
}
