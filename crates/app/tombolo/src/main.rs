//! The command line: parses, starts what it names, maps the outcome to an exit code. No logic.

mod cli;
mod out;
mod pools;
mod products;
mod recovery;
mod roles;
mod run;

use std::process::ExitCode;

use clap::Parser as _;
use tombolo_node::process::{complain, prepare};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (words, passed_over) = cli::read(std::env::args_os().collect());
    let cli = cli::Cli::parse_from(words);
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
