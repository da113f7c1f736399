//! A real Kubernetes for the end-to-end tests and the bench, from conda-forge or built from Go modules.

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

/// What only the long tests run.
pub(crate) const LONG: [&str; 9] = [
    "kubeadm",
    "crictl",
    "agnhost",
    "sample-apiserver",
    "converter",
    "inventory",
    "fluxwait",
    "flux-controllers",
    "informer",
];

/// What else is run against the embedded control plane.
pub(crate) const PROGRAMS: [&str; 13] = [
    "oidc-provider",
    "argocd",
    "redis-server",
    "helm3",
    "helm4",
    "flux",
    "kustomize",
    "sops",
    "age-keygen",
    "docker-registry",
    "git-server",
    "prometheus",
    "nginx",
];

/// What runs on a real node.
pub(crate) const NODE: [&str; 5] = ["kubelet", "kube-proxy", "coredns", "flanneld", "flannel-cni"];

/// The folder with `bin/`, which also holds the state of the tests.
pub(crate) fn directory() -> PathBuf {
    std::env::var_os("TOMBOLO_REALKUBE")
        .map_or_else(|| shell::root().join("target").join("realkube"), PathBuf::from)
}

/// Puts binaries into [`directory`], and names that.
pub(crate) fn build(binaries: &[&str]) -> anyhow::Result<PathBuf> {
    let directory = directory();
    shell::step("get Kubernetes", || {
        shell::run(&mut command(&directory, binaries))
    })?;
    Ok(directory)
}

/// Puts binaries of another version in `tests/realkube/versions` into a folder of their own, and returns that.
pub(crate) fn build_version(version: &str, binaries: &[&str]) -> anyhow::Result<PathBuf> {
    let directory = directory().join(version);
    shell::step(&format!("get the {version} Kubernetes"), || {
        shell::run(command(&directory, binaries).env("TOMBOLO_KUBERNETES", version))
    })?;
    Ok(directory)
}

/// Downloads or builds what is missing or outdated. With a warm Go build cache a build only links.
pub(crate) fn command(directory: &Path, binaries: &[&str]) -> Command {
    let mut command = Command::new("bash");
    command
        .arg(shell::root().join("tests/realkube/build.sh"))
        .arg(directory)
        .args(binaries);
    command
}
