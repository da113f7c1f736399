//! The entry point: parses the command line, runs the command, and maps its result to an exit code.

mod agent_upgrade;
mod args;
mod console;
mod edgex;
mod output;
mod pools;
mod products;
mod recovery;
mod roles;
mod run;
mod sources;
mod status;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use tombolo_node::process::{prepare, report_error};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let [_, command, settings] = &Vec::from_iter(std::env::args_os())[..]
        && command == helm::post_render::COMMAND
    {
        return helm::post_render::run(settings.as_ref())
            .map_or_else(|it| report_error(&it.into(), 1), |()| ExitCode::SUCCESS);
    }
    let (args, ignored_flags) = args::preprocess_args(std::env::args_os().collect());
    let matches = args::command().get_matches_from(args);
    let cli = args::Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Err(error) = prepare(cli.logging(), &ignored_flags) {
        return report_error(&error, 2);
    }
    match run::run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(run::Failure { error: None, code }) => ExitCode::from(code),
        Err(run::Failure {
            error: Some(error),
            code,
        }) => report_error(&error, code),
    }
}
