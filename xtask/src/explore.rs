//! The simulation, the explorer of deletion faults and the twin tests, with the programs that they need.

use std::process::Command;

use crate::{realkube, shell};

/// Runs the simulation with arguments.
pub(crate) fn simulate(arguments: &[&str]) -> anyhow::Result<()> {
    shell::run(shell::cargo(&["run", "--quiet", "--locked", "--bin", "sim", "--"]).args(arguments))
}

/// Runs the explorer with arguments.
pub(crate) fn run(arguments: &[&str]) -> anyhow::Result<()> {
    start("explorer", &[], arguments)
}

/// Builds the program under test, unless `--binary` names one. `peers` run on real Kubernetes.
fn start(program: &str, peers: &[&'static str], arguments: &[&str]) -> anyhow::Result<()> {
    let mut binaries = [&["kubectl", "helm3", "helm4", "kustomize"], peers].concat();
    if arguments.contains(&"--real") || !peers.is_empty() {
        binaries.extend(realkube::CLUSTER.iter().filter(|it| **it != "kubectl"));
    }
    let kit = realkube::build(&binaries)?.join("bin");
    // With the whole workspace's features, so that nothing is built twice.
    let mut build = shell::cargo(&["build", "--quiet", "--locked", "--workspace", "--bin", program]);
    if !arguments.iter().any(|it| it.starts_with("--binary")) {
        build.args(["--bin", "tombolo"]);
    }
    shell::run(&mut build)?;
    let programs = shell::target().join("debug");
    let mut command = Command::new(programs.join(program));
    command
        .arg("--kit")
        .arg(kit)
        .arg("--binary")
        .arg(programs.join("tombolo"));
    shell::run(command.args(arguments))
}

/// Runs the twin tests with arguments.
pub(crate) fn twins(arguments: &[&str]) -> anyhow::Result<()> {
    let original = ["flux-controllers", "argocd", "redis-server", "git-server"];
    let is_original = arguments.contains(&"--original");
    start("twins", if is_original { &original } else { &[] }, arguments)
}
