//! Measures the embedded control plane against etcd (with fsync) + kube-apiserver and against a null server that
//! answers canned bytes: same client, same TLS, one machine, one run; and the scheduler against Clusternet's over a fleet
//! (`fleet`). `cargo xtask bench` builds all it needs.
//!
//! What the null server reaches is what the client and TLS leave: nothing measured here can be faster.

mod agents;
mod client;
mod console;
mod console_users;
mod demo;
mod discarding;
mod edge;
mod figures;
mod fleet;
mod hop;
mod iot;
mod null;
mod page;
mod pairs;
mod phases;
mod plane;
mod pools;
mod raven;
mod report;
mod scale;
mod search;
mod servers;
mod tunnels;
mod writes;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;

/// The same as the program under test has: neither the client nor the null server shall be slower for want of it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error.into()),
    };
    let outcome = match words.as_slice() {
        ["null-server", folder] => runtime.block_on(null::serve(&PathBuf::from(folder))),
        [] => runtime.block_on(the_plane(&[])),
        ["api" | "apiserver", names @ ..] => runtime.block_on(the_plane(names)),
        ["hop"] => runtime.block_on(the_hop()),
        ["tunnels"] => runtime.block_on(the_tunnels(tunnels::CLUSTERS)),
        ["tunnels", count] => match count.parse() {
            Ok(count) => runtime.block_on(the_tunnels(count)),
            Err(_) => Err(anyhow::anyhow!("{count:?} is no number of clusters")),
        },
        [
            command @ ("agents" | "discarding-agents"),
            count,
            url,
            token,
            ca_file,
        ] => match count.parse() {
            Ok(count) => runtime.block_on(agents::run(
                agents::Members::from_command(command),
                count,
                url,
                token,
                &PathBuf::from(ca_file),
            )),
            Err(_) => Err(anyhow::anyhow!("{count:?} is no number of agents")),
        },
        ["pairs", parts @ ..] => {
            folders().and_then(|(realkube, scratch)| runtime.block_on(pairs::run(parts, &realkube, &scratch)))
        }
        ["fleet", parts @ ..] => runtime.block_on(the_fleet(parts)),
        ["soak", commits @ ..] => folders().and_then(|(realkube, scratch)| {
            runtime.block_on(fleet::monorepo::soak::run(commits, &realkube, &scratch))
        }),
        ["pools", parts @ ..] => runtime.block_on(the_pools(parts)),
        ["edge", size @ ..] => runtime.block_on(the_edge(size)),
        ["raven", parts @ ..] => runtime.block_on(the_pod_network(parts)),
        ["console", size @ ..] => runtime.block_on(the_console(size)),
        ["iot", size @ ..] => runtime.block_on(the_devices(size)),
        ["search", parts @ ..] => runtime.block_on(the_search(parts)),
        _ => Err(anyhow::anyhow!(
            "known benchmarks: api [SERVER…] [PHASE…], fleet [PART…], pairs [PART…], search [PART…], edge [small], pools [small], raven [small], iot [small], console [small], tunnels [CLUSTERS], soak [COMMITS], hop"
        )),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

#[expect(clippy::print_stderr, reason = "a command line tool's complaint")]
fn fail(error: &anyhow::Error) -> ExitCode {
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

/// The folder with Kubernetes, and an empty one for what is measured.
fn folders() -> anyhow::Result<(PathBuf, PathBuf)> {
    let realkube =
        PathBuf::from(std::env::var_os("TOMBOLO_REALKUBE").context("TOMBOLO_REALKUBE is not set")?);
    let scratch = realkube.join("bench");
    if scratch.exists() {
        std::fs::remove_dir_all(&scratch)?;
    }
    std::fs::create_dir_all(&scratch)?;
    Ok((realkube, scratch))
}

async fn the_fleet(parts: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    fleet::run(parts, &realkube, &scratch).await
}

async fn the_search(parts: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    search::run(parts, &realkube, &scratch).await
}

async fn the_edge(size: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    edge::run(size, &realkube, &scratch).await
}

async fn the_devices(size: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    iot::run(size, &realkube, &scratch).await
}

async fn the_pools(parts: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    pools::run(parts, &realkube, &scratch).await
}

async fn the_pod_network(parts: &[&str]) -> anyhow::Result<()> {
    let (_, scratch) = folders()?;
    raven::run(parts, &scratch.canonicalize()?).await
}

async fn the_console(size: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    console::run(size, &realkube, &scratch).await
}

async fn the_tunnels(count: usize) -> anyhow::Result<()> {
    let (_, scratch) = folders()?;
    tunnels::run(count, &scratch).await
}

async fn the_hop() -> anyhow::Result<()> {
    let (_, scratch) = folders()?;
    hop::run(&scratch).await
}

async fn the_plane(names: &[&str]) -> anyhow::Result<()> {
    let (realkube, scratch) = folders()?;
    plane::run(names, &realkube, &scratch).await
}
