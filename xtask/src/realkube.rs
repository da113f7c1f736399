//! A real Kubernetes for the end-to-end tests and the bench, built from Go modules.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell;

/// What makes a cluster.
pub(crate) const CLUSTER: [&str; 6] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
    "kwok",
];

/// Kubernetes' own tests, and the servers that they deploy.
pub(crate) const SUITE: [&str; 4] = ["e2e.test", "ginkgo", "agnhost", "sample-apiserver"];

/// What else is run against the embedded control plane.
pub(crate) const PROGRAMS: [&str; 6] = [
    "agnhost",
    "sample-apiserver",
    "converter",
    "informer",
    "helm3",
    "helm4",
];

/// Builds binaries into the folder that also holds the state of the tests, and names that.
pub(crate) fn build(binaries: &[&str]) -> anyhow::Result<PathBuf> {
    let directory = std::env::var_os("TOMBOLO_REALKUBE")
        .map_or_else(|| shell::root().join("target").join("realkube"), PathBuf::from);
    shell::step("build Kubernetes from its Go modules", || {
        build_into(&directory, binaries)
    })?;
    Ok(directory)
}

/// Builds what is missing or outdated. With a warm Go build cache this only links.
pub(crate) fn build_into(directory: &Path, binaries: &[&str]) -> anyhow::Result<()> {
    let script = shell::root().join("tests/realkube/build.sh");
    shell::run(Command::new("bash").arg(script).arg(directory).args(binaries))
}
