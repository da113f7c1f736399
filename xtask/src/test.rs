//! Everything that must hold before a change lands.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, bail};

use crate::{check, differential, realkube, shell};

/// How long fresh seeds are simulated.
const SIMULATION_SECONDS: u64 = 60;

/// The part of the committed seeds of the differential suite that is run.
const DIFFERENTIAL_SEEDS: &str = "0..200";

/// Makes cargo run tests in a network namespace.
const OWN_NETWORK: &str = r#"target."cfg(all())".runner = "tests/realkube/own-network.sh""#;

pub(crate) fn run() -> anyhow::Result<()> {
    let start = Instant::now();
    let outcome = steps();
    shell::print_times(start);
    outcome
}

fn steps() -> anyhow::Result<()> {
    build()?;
    shell::step("the demo", demo)?;
    check::run(&[])?;
    shell::step("the small simulation with fresh seeds", simulate)?;
    real_kubernetes()
}

/// Runs the chosen end-to-end tests of Kubernetes that have `part` in their names, or `all`.
pub(crate) fn conformance(part: &str) -> anyhow::Result<()> {
    build()?;
    let directory = realkube::build(&[&realkube::CLUSTER[..], &realkube::SUITE].concat())?;
    let targets = ["--test", "conformance", "--config", OWN_NETWORK];
    shell::step("Kubernetes' own end-to-end tests", || {
        shell::run(end_to_end(&directory, &targets).env("TOMBOLO_CONFORMANCE", part))
    })
}

/// Delivers each file to a real member, checks that it stays quiet, edits it and removes it.
pub(crate) fn applications(files: &[&str]) -> anyhow::Result<()> {
    let files = files
        .iter()
        .map(|file| std::fs::canonicalize(file).with_context(|| format!("cannot read {file}")));
    let files = std::env::join_paths(files.collect::<anyhow::Result<Vec<_>>>()?)?;
    build()?;
    let directory = realkube::build(&realkube::CLUSTER)?;
    let targets = [
        "--test",
        "delivery",
        "--config",
        OWN_NETWORK,
        "other_peoples_applications",
    ];
    shell::run(end_to_end(&directory, &targets).env("TOMBOLO_APPLICATIONS", files))
}

/// Builds the program with the features that the tests need, so that they share its build.
fn build() -> anyhow::Result<()> {
    let line = "build --quiet --locked --workspace --tests --bins";
    shell::step("build the program and its tests", || {
        shell::run(&mut shell::cargo(&line.split(' ').collect::<Vec<_>>()))
    })
}

fn binary() -> PathBuf {
    shell::target().join("debug/tombolo")
}

/// Runs the demo twice on the same folder: the second start must find everything as it was.
fn demo() -> anyhow::Result<()> {
    let directory = shell::root().join("target").join("demo");
    if directory.exists() {
        std::fs::remove_dir_all(&directory)?;
    }
    // One address for both, as users have: agents whose parent moved register anew.
    let listen = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    for round in ["first start", "second start"] {
        shell::say(round);
        shell::run(
            Command::new(binary())
                .args([
                    "up",
                    "--demo",
                    "--exit-when-ready",
                    "--listen",
                    &listen,
                    "--data-dir",
                ])
                .arg(&directory),
        )?;
    }
    Ok(())
}

fn simulate() -> anyhow::Result<()> {
    let first = SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(1, |elapsed| elapsed.as_secs());
    shell::run(Command::new(binary()).args([
        "sim",
        "--seed",
        &first.to_string(),
        "--fresh-seeds-for",
        &format!("{SIMULATION_SECONDS}s"),
    ]))
}

fn real_kubernetes() -> anyhow::Result<()> {
    if !shell::has("go", "version") {
        if shell::in_ci() {
            bail!("Go is missing, and CI is set: the real-Kubernetes tests may not be skipped");
        }
        shell::say(
            "SKIPPED: the tests against real Kubernetes, and those against the original tunnel library, need Go, which is not on this machine",
        );
        return Ok(());
    }
    let directory = realkube::build(&[&realkube::CLUSTER[..], &realkube::PROGRAMS].concat())?;
    shell::step("the differential suite", || {
        differential::run(&["run", "--seeds", DIFFERENTIAL_SEEDS])
    })?;
    shell::step("end to end on real Kubernetes", || {
        shell::run(&mut end_to_end(&directory, &[]))
    })?;
    shell::say(&format!(
        "Of the differential suite the seeds {DIFFERENTIAL_SEEDS} ran, and none of Kubernetes' own tests. After a change \
         of crates/plane or crates/kube, run `cargo xtask differential` and `cargo xtask conformance`."
    ));
    Ok(())
}

fn end_to_end(directory: &Path, targets: &[&str]) -> Command {
    let mut command = shell::cargo(&[
        "test",
        "--quiet",
        "--package",
        "e2e",
        "--locked",
        "--no-fail-fast",
    ]);
    command
        .args(targets)
        .args(["--", "--test-threads=1", "--nocapture"])
        .env("TOMBOLO_REALKUBE", directory)
        .env("TOMBOLO_BINARY", binary());
    command
}
