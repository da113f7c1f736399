//! The programs that the build and the tests start, and which of them this machine lacks.

use std::process::Command;

use anyhow::ensure;

use self::Need::{Build, Checks, Kubernetes, SomeTests};
use crate::shell;

/// What cannot run without a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// `cargo run` and `cargo test`.
    Build,
    /// `cargo xtask check` and `cargo xtask test`.
    Checks,
    /// The tests on real Kubernetes, as a whole.
    Kubernetes,
    /// Single tests, which skip.
    SomeTests,
}

/// Each program and its purpose. It is looked for on `PATH`, unless [`PROBES`] has its name.
const PROGRAMS: &[(Need, &str, &str)] = &[
    (Build, "rustc", "builds everything"),
    (Build, "cc", "compiles AWS-LC and SQLite"),
    (Build, "git", "reads Sources, and lists the files for tidy"),
    (Checks, "rustfmt", "checks the formatting"),
    (Checks, "clippy", "runs the lints"),
    (Checks, "nice", "runs steps in the background"),
    (Kubernetes, "go", "builds etcd, kwok and the test servers"),
    (
        Kubernetes,
        "micromamba",
        "downloads Kubernetes, Helm, Flux, kustomize, sops and age",
    ),
    (
        Kubernetes,
        "apt-get",
        "downloads a registry, Git servers and Prometheus",
    ),
    (Kubernetes, "dpkg-deb", "unpacks them"),
    (Kubernetes, "bash", "runs the scripts in tests/realkube"),
    (Kubernetes, "awk", "is used by those scripts"),
    (Kubernetes, "flock", "is used by those scripts"),
    (Kubernetes, "setsid", "is used by those scripts"),
    (Kubernetes, "openssl", "creates certificates"),
    (Kubernetes, "gpg", "signs commits, and creates keys for SOPS"),
    (Kubernetes, "curl", "probes servers"),
    (Kubernetes, "ps", "reads the state of processes"),
    (Kubernetes, "kill", "signals processes"),
    (Kubernetes, "script", "gives a command a terminal"),
    (
        SomeTests,
        "npm",
        "installs ESLint and TypeScript for the console's script",
    ),
    (SomeTests, "chromedriver", "drives Chromium for the console"),
    (SomeTests, "PostgreSQL", "is a database of search"),
    (SomeTests, "MariaDB", "is a database of search"),
    (SomeTests, "mosquitto", "is the message bus of devices"),
    (SomeTests, "systemd-analyze", "verifies the systemd unit"),
    (SomeTests, "lua5.1", "runs Argo CD's health script, with dkjson"),
    (SomeTests, "ssh", "reads Sources over SSH"),
    (SomeTests, "python3", "serves charts"),
    (SomeTests, "unshare", "creates namespaces"),
    (SomeTests, "ip", "connects network namespaces"),
    (
        SomeTests,
        "containerd",
        "runs pods; .ci/run names the other packages of real nodes",
    ),
    (
        SomeTests,
        "systemd",
        "is process 1 of the machines that kubeadm joins",
    ),
    (SomeTests, "mkfs.ext4", "formats their disks"),
    (SomeTests, "losetup", "finds their loop devices"),
    (SomeTests, "tinyproxy", "is the HTTPS proxy of one of them"),
    (SomeTests, "nft", "writes the rules of the pod network"),
    (SomeTests, "turnserver", "is its STUN server"),
    (SomeTests, "wireguard-go", "is its stock peer"),
    (SomeTests, "wg", "configures that peer"),
    (SomeTests, "iperf3", "sends traffic through its tunnels"),
];

/// Shell commands that succeed if a program, or a substitute for it, is installed.
const PROBES: [(&str, &str); 7] = [
    ("rustfmt", "cargo fmt --version"),
    ("clippy", "cargo clippy --version"),
    (
        "micromamba",
        "command -v micromamba || { command -v flux && command -v kustomize && command -v sops && command -v age-keygen; }",
    ),
    ("PostgreSQL", "tests/realkube/postgres.sh find"),
    ("MariaDB", "tests/realkube/mysql.sh find"),
    ("systemd", "test -x /lib/systemd/systemd"),
    ("lua5.1", "lua5.1 -l dkjson -e ''"),
];

fn is_installed(program: &str) -> bool {
    let Some((_, probe)) = PROBES.iter().find(|(name, _)| *name == program) else {
        return testkit::is_on_path(program);
    };
    let output = Command::new("sh")
        .args(["-c", probe])
        .current_dir(shell::root())
        .output();
    output.is_ok_and(|it| it.status.success())
}

/// Returns the names of the missing programs with these needs.
pub(crate) fn missing(needs: &[Need]) -> Vec<&'static str> {
    let needed = PROGRAMS.iter().filter(|(need, ..)| needs.contains(need));
    needed.map(|it| it.1).filter(|it| !is_installed(it)).collect()
}

/// Fails if a program with one of these needs is missing.
pub(crate) fn require(needs: &[Need]) -> anyhow::Result<()> {
    let missing = missing(needs).join(", ");
    ensure!(
        missing.is_empty(),
        "not installed: {missing}; see `cargo xtask doctor`"
    );
    Ok(())
}

pub(crate) fn run() -> anyhow::Result<()> {
    for group in PROGRAMS.chunk_by(|left, right| left.0 == right.0) {
        shell::say(match group[0].0 {
            Build => "Needed by `cargo run` and `cargo test`:",
            Checks => "Needed by `cargo xtask check` and `cargo xtask test`:",
            Kubernetes => "Without one of these, all tests on real Kubernetes skip:",
            SomeTests => "Without one of these, the tests that start it skip:",
        });
        for (_, program, purpose) in group {
            let verdict = if is_installed(program) { "ok" } else { "MISSING" };
            shell::say(&format!("  {verdict:7}  {program:15}  {purpose}"));
        }
    }
    require(&[Build, Checks])
}
