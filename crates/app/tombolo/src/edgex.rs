//! The `simulate-edgex` command: an in-memory EdgeX, to try `iot` without a real one.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::Context as _;
use iot::simulator::{BODY_LIMIT, Simulator};
use kube_http::plain::serve;
use runtime::CancellationToken;

#[derive(Debug, clap::Args)]
pub(crate) struct SimulateEdgexArgs {
    /// How many thermostats it starts with.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(..=100_000))]
    devices: u32,
    /// Where core-metadata listens.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:59881")]
    core_metadata_address: SocketAddr,
    /// Where core-command listens.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:59882")]
    core_command_address: SocketAddr,
}

pub(crate) async fn run(args: SimulateEdgexArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listen = async |flag: &str, address: SocketAddr| {
        kube_http::listen::bind(address)
            .await
            .with_context(|| format!("{flag}: cannot listen on {address}"))
    };
    let simulator = Simulator::with_thermostats(args.devices as usize);
    let metadata = listen("--core-metadata-address", args.core_metadata_address).await?;
    let command = listen("--core-command-address", args.core_command_address).await?;
    writeln!(
        std::io::stdout(),
        "A simulated EdgeX with {} thermostats is running. Synchronize it with:\n  \
         tombolo iot --nodepool POOL --core-metadata-address {} --core-command-address {}",
        args.devices,
        metadata.local_addr()?,
        command.local_addr()?,
    )?;
    let clone = simulator.clone();
    tokio::select! {
        () = serve(metadata, BODY_LIMIT, move |request| simulator.metadata(request)) => {}
        () = serve(command, BODY_LIMIT, move |request| clone.command(request)) => {}
        () = shutdown.cancelled() => {}
    }
    Ok(())
}
