//! The differential suite, with a kube-apiserver of its own.

use std::path::Path;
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
        .env("KUBECONFIG", directory.join("cp/differential/admin.kubeconfig"));
    let port = shell::free_ports()?.to_string();
    control_plane("down", &port, &directory)?;
    let outcome = control_plane("up", &port, &directory).and_then(|()| shell::run(&mut suite));
    outcome.and(control_plane("down", &port, &directory))
}

fn control_plane(verb: &str, port: &str, directory: &Path) -> anyhow::Result<()> {
    shell::run(
        Command::new("bash")
            .arg(shell::root().join("tests/realkube/control-plane.sh"))
            .args([verb, "differential", port])
            .arg(directory)
            .envs([("PARTS", "api"), ("PURGE", "1"), ("API_FLAGS", API_FLAGS)]),
    )
}
