//! The flags of the console.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use super::HubArgs;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    /// Serve the console on this loopback address, also for a `tombolo up` [default: 127.0.0.1:8480, or a free port if
    /// that is taken].
    #[arg(long, value_name = "ADDR:PORT", value_parser = loopback)]
    pub(crate) listen: Option<SocketAddr>,
    /// The scheduler's configuration, if it has one, so that placements are explained as it decides them.
    #[arg(long, value_name = "FILE")]
    pub(crate) scheduler_config: Option<PathBuf>,
}

/// Parses a loopback address. The console speaks plain HTTP, so it must not be reachable from a network.
pub(super) fn loopback(text: &str) -> Result<SocketAddr, String> {
    let literal = text.replacen("localhost:", "127.0.0.1:", 1);
    let address: SocketAddr = literal
        .parse()
        .map_err(|_| "expected an address such as 127.0.0.1:8480")?;
    if address.ip().is_loopback() {
        return Ok(address);
    }
    Err("the console listens on loopback only; from another machine, run `tombolo console` there or use `ssh -L`".into())
}
