//! The demo: how soon it has shown everything, and how much memory it takes at most with its console open.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::console::Visitor;
use crate::phases::REST;
use crate::servers;

/// The last line of the demo.
const DONE: &str = "Ctrl-C stops everything";
const LIMIT: Duration = Duration::from_secs(60);

/// Starts `up --demo` in an empty folder. Returns the seconds until its last line, and its peak memory in MB.
pub(crate) async fn measure(scratch: &Path) -> anyhow::Result<(f64, f64)> {
    let folder = scratch.join("demo");
    std::fs::create_dir_all(&folder)?;
    let mut command = Command::new(servers::tombolo()?);
    command
        .args(["up", "--demo", "--listen", "127.0.0.1:0", "--data-dir"])
        .arg(folder.join("data"));
    let start = Instant::now();
    let process = servers::start(&mut command, &folder)?;
    loop {
        let said = std::fs::read_to_string(folder.join(servers::LOG))?;
        if said.contains(DONE) {
            break;
        } else if start.elapsed() > LIMIT {
            bail!("the demo did not end its output within {LIMIT:?}:\n{said}");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let seconds = start.elapsed().as_secs_f64();
    let visitor = Visitor::log_in(&folder.join("data")).await?;
    for path in [
        "/",
        "/clusters/member-3",
        "/applications/default/nginx",
        "/search?q=kind:pod",
    ] {
        visitor.page(path).await?;
    }
    tokio::time::sleep(REST).await;
    Ok((seconds, process.memory_kib("VmHWM")? * 1_024.0 / 1e6))
}
