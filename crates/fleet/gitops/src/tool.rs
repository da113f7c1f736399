//! Runs `git` and `kustomize` within limits.

use std::path::Path;
use std::time::Duration;

use runtime::CancellationToken;
use runtime::subprocess::{Error, Limits, Workspace};

use crate::checkout::MAX_BYTES;

/// Checks that a program is on `PATH`.
pub(crate) fn require(program: &str) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let origin = match program {
        _ if std::env::split_paths(&path).any(|it| it.join(program).is_file()) => return Ok(()),
        "git" => "the package git, 2.32 or later",
        "ssh" => "the package openssh-client",
        _ => "it from https://kubectl.docs.kubernetes.io/installation/kustomize/",
    };
    Err(format!("{program} is not on PATH: install {origin}"))
}

pub(crate) fn workspace() -> Result<Workspace, String> {
    Workspace::new("source").map_err(|error| error.to_string())
}

/// Returns a program's output, or its error on one line.
pub(crate) async fn run(
    workspace: &Workspace,
    program: &str,
    arguments: &[&str],
    time: Duration,
) -> Result<String, String> {
    require(program)?;
    let limits = Limits {
        time,
        memory: 1 << 30,
        size: Some(MAX_BYTES),
    };
    match workspace
        .run(
            Path::new(program),
            arguments,
            b"",
            limits,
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
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())?
}
