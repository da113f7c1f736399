//! The command line of the differential suite.

use std::io::{Write as _, stdout};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use differential::{Depth, Judge, Kind, Suite, cases};

/// Compares the embedded API server with a real kube-apiserver.
#[derive(Debug, Parser)]
struct Arguments {
    /// An administrator's kubeconfig of a kube-apiserver that is there for tests, without a controller manager.
    #[arg(long, env = "KUBECONFIG", global = true)]
    kubeconfig: Option<PathBuf>,
    /// Groups, plurals or GROUP/PLURAL; `core` and `custom` are groups too [default: all].
    #[arg(long, value_delimiter = ',', global = true)]
    kinds: Vec<String>,
    /// Compare messages and warnings too.
    #[arg(long, global = true)]
    messages: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Send random sequences to both servers, and group the differences.
    Run(Run),
    /// Tell one sequence in full.
    Show { kind: String, seed: u64 },
    /// Replay the recorded cases; needs no real server.
    Replay,
}

#[derive(Debug, Args)]
struct Run {
    /// One sequence for each, of the kinds in turn.
    #[arg(long, default_value = "0..10000", value_parser = range)]
    seeds: Range<u64>,
    /// Keep an example of each difference as a test.
    #[arg(long)]
    record: bool,
    /// Write a page in Markdown.
    #[arg(long, value_name = "FILE", requires = "api_flags")]
    report: Option<PathBuf>,
    /// The further flags with which `control-plane.sh` started the real server, for that page.
    #[arg(long, env = "API_FLAGS", allow_hyphen_values = true)]
    api_flags: Option<String>,
}

fn range(text: &str) -> Result<Range<u64>> {
    let (start, end) = text.split_once("..").context("expected START..END")?;
    Ok(start.parse()?..end.parse()?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let Arguments {
        kubeconfig,
        kinds,
        messages,
        command,
    } = Arguments::parse();
    let judge = Judge::new(if messages { Depth::Wording } else { Depth::Meaning })?;
    let kubeconfig = kubeconfig.context("name the real server with --kubeconfig");
    let is_clean = match command {
        Command::Run(options) => {
            let suite = Suite::open(&kubeconfig?, Kind::chosen(&kinds)?, judge).await?;
            let outcome = run(&suite, options).await;
            suite.close().await?;
            outcome?
        }
        Command::Show { kind, seed } => {
            let suite = Suite::open(&kubeconfig?, Kind::chosen(&[kind])?, judge).await?;
            let told = suite.show(seed).await;
            suite.close().await?;
            write!(stdout(), "{}", told?)?;
            true
        }
        Command::Replay => {
            let (count, failures) = cases::replay(&Kind::chosen(&kinds)?, &judge).await?;
            writeln!(
                stdout(),
                "{}{} of {count} cases fail",
                failures.concat(),
                failures.len()
            )?;
            failures.is_empty()
        }
    };
    Ok(if is_clean {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

async fn run(suite: &Suite, options: Run) -> Result<bool> {
    let report = suite.run(options.seeds).await?;
    writeln!(stdout(), "{report}")?;
    if let Some((file, api_flags)) = options.report.zip(options.api_flags) {
        let git = std::process::Command::new("git")
            .args(["describe", "--always", "--dirty"])
            .output()?;
        std::fs::write(
            file,
            report.markdown(String::from_utf8(git.stdout)?.trim(), &api_flags),
        )?;
    }
    let is_clean = report.is_clean();
    if options.record {
        cases::record(report).await?;
    }
    Ok(is_clean)
}
