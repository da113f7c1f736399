//! Runs `git` and `kustomize` within limits.

use std::path::Path;
use std::time::Duration;

use runtime::CancellationToken;
use runtime::subprocess::{Error, Limits, Workspace};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::fetch::tree::MAX_BYTES;

fn find(program: &str) -> Option<std::fs::Metadata> {
    runtime::subprocess::find(program.as_ref())?.metadata().ok()
}

/// Returns a text that changes when a program is upgraded, without running it.
pub(crate) fn identity(program: &str) -> String {
    format!("{:?}", find(program).map(|it| (it.len(), it.modified().ok())))
}

/// Checks that a program is on `PATH`.
pub(crate) fn require(program: &str) -> Result<(), String> {
    let origin = match program {
        _ if find(program).is_some() => return Ok(()),
        "git" => "the package git, 2.32 or later",
        "gpg" => "the package gpg",
        "sops" => "version 3.11 or later from https://getsops.io",
        "ssh" | "ssh-keygen" => "the package openssh-client",
        _ => "it from https://kubectl.docs.kubernetes.io/installation/kustomize/",
    };
    Err(format!("{program} is not on PATH: install {origin}"))
}

pub(crate) fn workspace() -> Result<Workspace, String> {
    Workspace::new("source").map_err(|error| error.to_string())
}

pub(crate) fn limits(time: Duration) -> Limits {
    Limits {
        time,
        memory: 1 << 30,
        size: Some(MAX_BYTES),
    }
}

/// Returns a program's output, or its error on one line.
pub(crate) async fn run(
    workspace: &Workspace,
    program: &str,
    arguments: &[&str],
    time: Duration,
) -> Result<String, String> {
    require(program)?;
    match workspace
        .run(
            Path::new(program),
            arguments,
            b"",
            limits(time),
            &CancellationToken::new(),
        )
        .await
    {
        Err(Error::Exit { stderr, .. }) if !stderr.trim().is_empty() => {
            // These begin kustomize's deprecation warnings and ssh's banners.
            let lines = stderr.lines().filter(|it| !it.starts_with(['#', '@']));
            Err(format!(
                "{program}: {}",
                Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ")
            ))
        }
        result => result.map_err(|error| format!("{program} {error}")),
    }
}

/// Runs file operations off the async workers.
pub(crate) async fn blocking<T: Send + 'static, E: From<String> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    // A runtime with one thread is a simulation, whose order of events another thread would upset.
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return work();
    }
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| E::from(error.to_string()))?
}
