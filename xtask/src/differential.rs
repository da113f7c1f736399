//! The differential suite, with a kube-apiserver of its own.

use std::process::Command;

use crate::{realkube, shell};

/// What kube-apiserver gets besides the flags of `control-plane.sh`; the page prints it.
///
/// Admission that serves running pods is not ours; the last two set what only a controller manager takes off again.
const API_FLAGS: &str = "--enable-aggregator-routing=false --disable-admission-plugins=ResourceQuota,LimitRanger,\
                         PodSecurity,TaintNodesByCondition,StorageObjectInUseProtection";

/// Runs the suite's program with arguments; with none, all committed seeds, and writes their page.
pub(crate) fn run(arguments: &[&str]) -> anyhow::Result<()> {
    let directory = realkube::build(&["etcd", "kube-apiserver"])?;
    // With the whole workspace's features, so that nothing is built twice.
    let build = "build --quiet --locked --workspace --bin differential";
    shell::run(&mut shell::cargo(&build.split(' ').collect::<Vec<_>>()))?;
    let plane = rig::ControlPlane::start(
        &directory,
        "differential",
        &[("PARTS", "api"), ("API_FLAGS", API_FLAGS)],
    )?;
    let everything = ["run", "--report", "tests/reports/differential.md"];
    let mut suite = Command::new(shell::target().join("debug/differential"));
    suite
        .args(if arguments.is_empty() {
            &everything
        } else {
            arguments
        })
        .current_dir(shell::root())
        .env("API_FLAGS", API_FLAGS)
        .env("KUBECONFIG", plane.kubeconfig());
    shell::run(&mut suite)
}
