//! The command line: parses, starts what it names, maps the outcome to an exit code. No logic.

mod cli;
mod console;
mod edgex;
mod out;
mod pools;
mod products;
mod recovery;
mod roles;
mod run;
mod status;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use tombolo_node::process::{complain, prepare};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (words, passed_over) = cli::read(std::env::args_os().collect());
    let matches = cli::command().get_matches_from(words);
    let cli = cli::Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Err(error) = prepare(cli.logging(), &passed_over) {
        return complain(&error, 2);
    }
    match run::run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(run::Failure { error: None, code }) => ExitCode::from(code),
        Err(run::Failure {
            error: Some(error),
            code,
        }) => complain(&error, code),
    }
}
