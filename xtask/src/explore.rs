//! The simulation, the explorer of deletion faults and the twin tests, with the programs that they need.

use std::path::Path;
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
    let kit = realkube::build(&binaries)?;
    // With the whole workspace's features, so that nothing is built twice.
    let mut build = shell::cargo(&["build", "--quiet", "--locked", "--workspace", "--bin", program]);
    if !arguments.iter().any(|it| it.starts_with("--binary")) {
        build.args(["--bin", "tombolo"]);
    }
    shell::run(&mut build)?;
    let binary = shell::target().join("debug/tombolo");
    shell::run(command(program, &kit, &binary).args(arguments))
}

/// Returns the command of the built explorer or twin tests. `kit` is the folder with `bin/`, and `binary` the program under test.
pub(crate) fn command(program: &str, kit: &Path, binary: &Path) -> Command {
    let mut command = Command::new(shell::target().join("debug").join(program));
    command.arg("--kit").arg(kit.join("bin"));
    command.arg("--binary").arg(binary);
    command
}

/// Runs the twin tests with arguments.
pub(crate) fn twins(arguments: &[&str]) -> anyhow::Result<()> {
    let original = ["flux-controllers", "argocd", "redis-server", "git-server"];
    let is_original = arguments.contains(&"--original");
    start("twins", if is_original { &original } else { &[] }, arguments)
}
