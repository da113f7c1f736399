//! The binary for small machines: parses the command line, runs the component, and maps the result to an exit code.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tombolo_node::agent::{self, AgentArgs};
use tombolo_node::edge::{self, EdgeArgs};
use tombolo_node::flags::GlobalArgs;
use tombolo_node::iot::{self, IotArgs};
use tombolo_node::process::{Failure, prepare, report_error, shutdown_on_signal};
use tombolo_node::raven::{self, RavenArgs};
use tombolo_node::{compat, conversion, memory};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Each thread has its own heap, so more workers would cost memory on a machine with many cores.
const WORKERS: usize = 2;

/// The Tombolo components for small machines. They take the same flags as in `tombolo`.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    global: GlobalArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the proxy of an edge node (replaces YurtHub); `edge status` shows its state.
    #[command(version)]
    Edge(Box<EdgeArgs>),
    /// Run the agent of the pod network across regions (replaces Raven's); `raven diagnose` shows its paths.
    #[command(version)]
    Raven(Box<RavenArgs>),
    /// Synchronize the devices of a node pool with EdgeX (replaces YurtIoTDock).
    Iot(Box<IotArgs>),
    /// Run the agent of a member cluster.
    #[command(version)]
    Agent(Box<AgentArgs>),
    /// Convert this machine to an edge node; with an address, join the cluster first.
    #[command(mut_arg("edge", |arg| arg.required(true)))]
    Join(Box<node_convert::JoinArgs>),
    /// Revert this edge node; with --reset, leave the cluster too.
    #[command(mut_arg("edge", |arg| arg.required(true)))]
    Leave(Box<node_convert::LeaveArgs>),
}

fn main() -> ExitCode {
    memory::shorten_purge_delay();
    let (argv, ignored) = compat::filter_args(std::env::args_os().collect());
    let cli = Cli::parse_from(argv);
    let log_args = match &cli.command {
        Command::Edge(args) => Some(&args.log),
        Command::Raven(args) => Some(&args.log),
        Command::Agent(args) => Some(&args.log),
        Command::Iot(args) => Some(&args.log),
        Command::Join(_) | Command::Leave(_) => None,
    };
    let prepared = prepare(cli.global.logging(log_args), &ignored).map_err(Failure::Usage);
    match prepared.and_then(|()| run(cli.command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Usage(error)) => report_error(&error, 2),
        Err(Failure::Failed(error)) => report_error(&error, 1),
    }
}

fn run(command: Command) -> Result<(), Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(WORKERS).enable_all().build();
    runtime.map_err(anyhow::Error::from)?.block_on(async {
        tokio::spawn(memory::purge_while_idle());
        match command {
            Command::Edge(args) => edge::run(*args, shutdown_on_signal()?).await,
            Command::Raven(args) => raven::run(*args, shutdown_on_signal()?).await,
            Command::Agent(args) => agent::run(*args, shutdown_on_signal()?).await,
            Command::Iot(args) => iot::run(*args, shutdown_on_signal()?).await,
            Command::Join(args) => Ok(conversion::join(&args, &mut std::io::stdout()).await?),
            Command::Leave(args) => Ok(conversion::leave(&args, &mut std::io::stdout()).await?),
        }
    })
}
