//! The explorer of deletion faults, with the programs that it needs.

use std::process::Command;

use crate::{realkube, shell};

/// Runs the explorer with arguments. Builds the program under test, unless `--binary` names one.
pub(crate) fn run(arguments: &[&str]) -> anyhow::Result<()> {
    let mut binaries = vec!["kubectl", "helm3", "helm4", "kustomize"];
    if arguments.contains(&"--real") {
        binaries.extend(realkube::CLUSTER.iter().filter(|it| **it != "kubectl"));
    }
    let kit = realkube::build(&binaries)?.join("bin");
    // With the whole workspace's features, so that nothing is built twice.
    let mut build = shell::cargo(&["build", "--quiet", "--locked", "--workspace", "--bin", "explorer"]);
    if !arguments.iter().any(|it| it.starts_with("--binary")) {
        build.args(["--bin", "tombolo"]);
    }
    shell::run(&mut build)?;
    let programs = shell::target().join("debug");
    let mut explorer = Command::new(programs.join("explorer"));
    explorer
        .arg("--kit")
        .arg(kit)
        .arg("--binary")
        .arg(programs.join("tombolo"));
    shell::run(explorer.args(arguments))
}
