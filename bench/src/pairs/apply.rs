//! Times `tombolo apply --subscription` of 50 objects, on an embedded hub that has other applications.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use serde_json::{Value, json};

use super::create;
use super::embedded::await_quiet;
use crate::figures::{Figures, quantile};
use crate::servers;
use crate::tunnels::{Agents, Hub, await_tunnels, bootstrap_token, write_ca};

const OBJECTS: usize = 50;
const RUNS: usize = 7;
/// What is measured, and the version of the first object and of the others.
const STEPS: [(&str, [u8; 2]); 4] = [
    ("the first apply, ms", [1, 1]),
    ("all objects change, ms", [2, 2]),
    ("one object changes, ms", [3, 2]),
    ("nothing changes, ms", [3, 2]),
];

fn files(run: usize, versions: [u8; 2]) -> String {
    let object = |index: usize| -> Value {
        let data = json!({"version": versions[index.min(1)].to_string(), "fill": "x".repeat(1_000)});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("run-{run}-{index}")}, "data": data})
    };
    Vec::from_iter((0..OBJECTS).map(|it| object(it).to_string())).join("\n---\n")
}

pub(super) async fn run(others: usize, scratch: &Path) -> anyhow::Result<Figures> {
    let (scratch, mut figures) = (&scratch.join(format!("apply-{others}")), Figures::default());
    std::fs::create_dir(scratch)?;
    let hub = Hub::start(scratch).await?;
    write_ca(&scratch.join("hub/kubeconfig"), &scratch.join("ca.pem"))?;
    let _agents = Agents::start(1, &bootstrap_token(&hub.client).await?, scratch)?;
    await_tunnels(&hub, 1).await?;
    create(&hub.client, 0..others, |_| json!({})).await?;
    for (title, versions) in STEPS {
        let mut times = Vec::new();
        for run in 0..RUNS {
            std::fs::write(scratch.join("app.yaml"), files(run, versions))?;
            await_quiet(&hub).await?;
            let start = Instant::now();
            let applied = Command::new(servers::tombolo()?)
                .args(["apply", "--to-all", &format!("--subscription=run-{run}"), "-f"])
                .arg(scratch.join("app.yaml"))
                .arg("--data-dir")
                .arg(scratch.join("hub"))
                .output()?;
            ensure!(
                applied.status.success() && applied.stderr.is_empty(),
                "{applied:?}"
            );
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
        figures.add(title, quantile(&times, 0.5));
    }
    Ok(figures)
}
