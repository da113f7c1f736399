//! `cargo xtask sim`: a whole fleet on one thread, with virtual time, simulated disks and network, and faults. A seed
//! determines a run, down to the bytes of its trace.
//!
//! The hub, scheduler, controllers and agents run the production code; only time, randomness, disks and the network are
//! simulated. Each [`Scenario`] makes its edits while tunnels are cut, members are partitioned, clocks jump, stores crash
//! and roles die between two writes.
//!
//! Safety invariants are checked at each write, and convergence after each period without faults (`invariants.rs`). No
//! acknowledged write may be lost, and no component may write without need.

mod applications;
mod cluster;
mod config;
mod fault;
mod fixtures;
mod fleet;
mod git;
mod going_back;
mod handover;
mod helm;
mod invariants;
mod link;
mod order;
mod paired_edits;
mod pause;
mod payloads;
mod recorded;
mod recovery;
mod report;
mod run;
mod scenario;
#[cfg(test)]
mod seed_tests;
mod simulation;
mod teams;
mod trace;
mod transport;
mod world;

use std::io::Write as _;
use std::sync::Arc;

use clap::Parser;
use clock::Env;
use jiff::SignedDuration;

use self::config::{DEFAULT_CLUSTERS, Scenario, SimConfig};
use self::trace::{ProgressSink, Trace};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs with up to this many clusters finish too quickly to need progress messages.
const SMALL_FLEET: usize = 30;

/// Runs a deterministic simulation of a fleet with injected faults. A failure prints the command that replays it.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask sim")]
struct Args {
    /// The seed [default: 1, or a random first seed with --fresh-seeds-for]
    #[arg(long)]
    seed: Option<u64>,
    /// Run one seed after another for this much real time, such as `60s`, and stop at the first failure
    #[arg(long, value_name = "DURATION")]
    fresh_seeds_for: Option<SignedDuration>,
    /// The scenario [default: the seed selects one]
    #[arg(long)]
    scenario: Option<Scenario>,
    /// The maximum number of faults in the first phase; later phases have half as many [default: 6, or one per 20
    /// clusters if that is more]
    #[arg(long, value_name = "N")]
    faults: Option<usize>,
    /// The number of member clusters, at most 5,000; each needs 5 to 10 MB of memory
    #[arg(long, value_name = "N", default_value_t = DEFAULT_CLUSTERS)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=5_000))]
    clusters: usize,
    /// Keep generating changes for this much virtual time, such as `1h` [default: one short scenario]
    #[arg(long = "for", value_name = "DURATION")]
    duration: Option<SignedDuration>,
    /// Print the trace: every write and fault, up to the last million
    #[arg(long)]
    trace: bool,
}

impl Args {
    fn config(&self, seed: u64) -> SimConfig {
        SimConfig {
            seed,
            scenario: self.scenario,
            faults: self.faults.unwrap_or(SimConfig::default_faults(self.clusters)),
            clusters: self.clusters,
            duration: self.duration.map(SignedDuration::unsigned_abs),
        }
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let Some(time_limit) = args.fresh_seeds_for else {
        return run_seed(&args, args.seed.unwrap_or(1));
    };
    let env = Env::system();
    // Keep the seed short enough to type.
    let first = args.seed.unwrap_or_else(|| env.random_u64() % 1_000_000_000);
    let end = env.now() + time_limit;
    let mut runs = 0;
    while runs == 0 || env.now() < end {
        run_seed(&args, first.wrapping_add(runs))?;
        runs += 1;
    }
    writeln!(std::io::stdout(), "{runs} seeds passed, starting at {first}")?;
    Ok(())
}

fn run_seed(args: &Args, seed: u64) -> anyhow::Result<()> {
    let trace = if args.clusters > SMALL_FLEET || args.duration.is_some() {
        // Progress messages are best effort.
        let progress = |line: &str| drop(writeln!(std::io::stderr(), "{line}"));
        Trace::with_progress(ProgressSink(Some(Arc::new(progress))))
    } else {
        Trace::default()
    };
    let outcome = simulation::run(&args.config(seed), trace);
    let mut out = std::io::stdout();
    if args.trace {
        let lines = match &outcome {
            Ok(report) => &report.trace,
            Err(failure) => &failure.trace,
        };
        writeln!(out, "{}", lines.join("\n"))?;
    }
    writeln!(out, "{}", outcome?)?;
    Ok(())
}
