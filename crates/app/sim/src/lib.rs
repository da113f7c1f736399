//! The `sim` command: a whole fleet on one thread, with virtual time, simulated disks and network, and faults. A seed
//! determines a run, down to the bytes of its trace.
//!
//! The hub, scheduler, controllers and agents run the production code; only time, randomness, disks and the network are
//! simulated. An application is deployed, changed, moved and deleted while clusters leave and join, tunnels are cut,
//! members are partitioned, clocks jump, stores crash and roles die between two writes.
//!
//! Safety invariants are checked at each write, and convergence after each period without faults (`invariants.rs`). No
//! acknowledged write may be lost, and no component may write without need.
//!
//! Every fourth seed runs another scenario instead, in which manifests and Helm releases change owners (`handover.rs`).
//! Every sixteenth runs that of two Teams (`teams.rs`), as many that of dependencies and gates (`order.rs`), and as many that
//! of two applications with the same object names (`applications.rs`).
//! Every sixteenth also goes back by rollbacks, undos and reverts, with claims, Jobs and failing uninstalls (`going_back.rs`).
//! Every eighth delivers from Git, with random commits (`git.rs`); [`SimConfig::git`] makes every seed do so.
//! Every 32nd pauses clusters during waves, rollbacks and deletions (`pause.rs`).
//! Every 64th kills the hub and the agents after each write of an edit whose objects are Payloads (`payloads.rs`).
//! [`run_paired_edits`] runs another, with edits that belong together. The entry points are [`run()`],
//! [`run_with_progress`], [`run_paired_edits`], [`run_going_back`] and [`run_seeds`].

mod applications;
mod cluster;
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
mod run;
mod scenario;
mod teams;
mod trace;
mod transport;
mod world;

use std::fmt;
use std::io::Write;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Builder;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;

use self::trace::{LogLayer, ProgressSink, Trace};

/// What this build's simulation lacks, if anything.
pub const LIMITATION: Option<&str> = if cfg!(tokio_unstable) {
    None
} else {
    Some(
        "this program was built without `--cfg tokio_unstable`, so a seed may not reproduce its run and a panic in a task \
         does not end it; build it in a checkout for both",
    )
};

const DEFAULT_CLUSTERS: usize = 3;
/// The number of trace lines that a failure shows.
const TAIL_LINES: usize = 40;

/// The configuration of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimConfig {
    pub seed: u64,
    /// The maximum number of faults in the first phase of a run; later phases have half as many. Default 6;
    /// [`Self::default_faults`] grows with the fleet.
    pub faults: usize,
    /// The number of member clusters. Default 3.
    pub clusters: usize,
    /// How long, in virtual time, the scenario keeps repeating its steps; `None` for only the steps that every run has.
    pub duration: Option<Duration>,
    /// Whether to run the scenario of Git, whichever the seed would select.
    pub git: bool,
}

impl SimConfig {
    /// Returns the default maximum number of faults in the first phase, for a fleet of this size.
    pub fn default_faults(clusters: usize) -> usize {
        (clusters / 20).max(6)
    }

    /// Returns the default configuration for a seed.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            faults: 6,
            clusters: DEFAULT_CLUSTERS,
            duration: None,
            git: false,
        }
    }
}

/// Formats the configuration as the flags of `tombolo sim`.
impl fmt::Display for SimConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            faults,
            clusters,
            duration,
            git,
        } = self;
        write!(f, "--seed {seed} --faults {faults}")?;
        if *clusters != DEFAULT_CLUSTERS {
            write!(f, " --clusters {clusters}")?;
        }
        if *git {
            f.write_str(" --git")?;
        }
        duration.map_or(Ok(()), |duration| write!(f, " --for {}s", duration.as_secs()))
    }
}

/// The result of a successful run.
#[derive(Debug, Clone, PartialEq)]
pub struct SimReport {
    pub seed: u64,
    /// SHA-256 of its trace, in hexadecimal.
    pub trace_hash: String,
    /// Every committed write and every fault: virtual milliseconds, cluster and description.
    pub trace: Vec<String>,
    /// The virtual duration of the run.
    pub virtual_seconds: f64,
    /// The injected faults.
    pub faults: Vec<String>,
}

impl fmt::Display for SimReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: passed after {:.0} virtual seconds and {} faults, {} lines of trace, hash {}",
            self.seed,
            self.virtual_seconds,
            self.faults.len(),
            self.trace.len(),
            &self.trace_hash[..16]
        )
    }
}

/// The result of a failed run.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub struct SimFailure {
    pub config: SimConfig,
    /// The violated invariant.
    pub violation: String,
    /// The injected faults.
    pub faults: Vec<String>,
    /// The whole trace.
    pub trace: Vec<String>,
    /// The last warnings and errors that were logged.
    pub log: Vec<String>,
}

impl fmt::Display for SimFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            config,
            violation,
            faults,
            trace,
            log,
        } = self;
        writeln!(f, "seed {}: {violation}", config.seed)?;
        writeln!(f, "faults:")?;
        faults.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        let shown: Vec<&String> = trace.iter().filter(|line| !is_heartbeat(line)).collect();
        writeln!(
            f,
            "the last of {} lines of trace, without heartbeats:",
            trace.len()
        )?;
        shown[shown.len().saturating_sub(TAIL_LINES)..]
            .iter()
            .try_for_each(|line| writeln!(f, "  {line}"))?;
        writeln!(f, "the last warnings:")?;
        log.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        write!(f, "replay: tombolo sim {config} --trace")
    }
}

/// Whether a trace line is a periodic write that never stops, such as a Lease renewal.
fn is_heartbeat(line: &str) -> bool {
    const PATTERNS: [&str; 3] = [
        " coordination.k8s.io/leases ",
        " clusters.clusternet.io/managedclusters ",
        " configmaps \"default/count\"",
    ];
    PATTERNS.iter().any(|pattern| line.contains(pattern))
}

/// Runs one seed. Must not be called on a runtime, since it starts its own.
///
/// # Errors
/// Returns the violation and the trace that led to it.
pub fn run(config: &SimConfig) -> Result<SimReport, Box<SimFailure>> {
    record(config, Trace::default(), main_scenario)
}

/// Like [`run()`], and calls `progress` with the virtual time and each milestone.
///
/// # Errors
/// Returns the violation and the trace that led to it.
pub fn run_with_progress(
    config: &SimConfig,
    progress: impl Fn(&str) + Send + Sync + 'static,
) -> Result<SimReport, Box<SimFailure>> {
    record(
        config,
        Trace::with_progress(ProgressSink(Some(Arc::new(progress)))),
        main_scenario,
    )
}

/// Runs the paired-edits scenario for one seed: replicas and weights, and then feeds, are repeatedly edited in quick
/// succession. Must not be called on a runtime, since it starts its own.
///
/// # Errors
/// Returns the violation and the trace that led to it.
pub fn run_paired_edits(seed: u64) -> Result<SimReport, Box<SimFailure>> {
    let config = SimConfig {
        faults: 0,
        ..SimConfig::new(seed)
    };
    record(&config, Trace::default(), |config, trace| {
        Box::pin(paired_edits::run_scenario(config, trace))
    })
}

/// Runs only the first two steps of the scenario of going back, which takes half the time. Must not be called on a runtime,
/// since it starts its own.
///
/// # Errors
/// Returns the violation and the trace that led to it.
pub fn run_going_back(seed: u64) -> Result<SimReport, Box<SimFailure>> {
    record(&SimConfig::new(seed), Trace::default(), |config, trace| {
        Box::pin(going_back::run_scenario(config, trace, 2))
    })
}

/// The function that drives a run.
type Scenario =
    for<'a> fn(&'a SimConfig, &'a Trace) -> futures::future::LocalBoxFuture<'a, Result<(), String>>;

fn main_scenario<'a>(
    config: &'a SimConfig,
    trace: &'a Trace,
) -> futures::future::LocalBoxFuture<'a, Result<(), String>> {
    let is_git_seed = matches!(config.seed % 32, 17 | 18 | 20 | 22);
    if config.git || is_git_seed && config.clusters == DEFAULT_CLUSTERS {
        return Box::pin(git::run_scenario(config, trace));
    }
    if config.seed % 4 == 3 && config.clusters == DEFAULT_CLUSTERS {
        return Box::pin(handover::run_scenario(config, trace));
    }
    if config.seed % 16 == 10 && config.clusters == DEFAULT_CLUSTERS && config.duration.is_none() {
        return Box::pin(teams::run_scenario(config, trace));
    }
    if config.seed % 16 == 12 && config.clusters == DEFAULT_CLUSTERS && config.duration.is_none() {
        return Box::pin(order::run_scenario(config, trace));
    }
    if config.seed % 16 == 8 && config.clusters == DEFAULT_CLUSTERS && config.duration.is_none() {
        return Box::pin(applications::run_scenario(config, trace));
    }
    if config.seed % 16 == 5 && config.clusters == DEFAULT_CLUSTERS && config.duration.is_none() {
        return Box::pin(going_back::run_scenario(config, trace, usize::MAX));
    }
    if config.seed % 32 == 16 && config.clusters == DEFAULT_CLUSTERS && config.duration.is_none() {
        return Box::pin(pause::run_scenario(config, trace));
    }
    if config.seed % 64 == 9 && config.clusters == DEFAULT_CLUSTERS && config.duration.is_none() {
        return Box::pin(payloads::run_scenario(config, trace));
    }
    Box::pin(scenario::run_scenario(config, trace))
}

fn record(config: &SimConfig, trace: Trace, scenario: Scenario) -> Result<SimReport, Box<SimFailure>> {
    let subscriber = tracing_subscriber::registry()
        .with(LevelFilter::WARN)
        .with(LogLayer(trace.clone()));
    let _guard = runtime::trace_thread(subscriber);
    // A panic in any task ends the run here.
    let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| run_on_runtime(config, &trace, scenario)));
    let outcome = match outcome {
        Ok(Ok(virtual_seconds)) => trace.first_violation().map_or(Ok(virtual_seconds), Err),
        Ok(Err(violation)) => Err(violation),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(format!("a task panicked: {}", text.unwrap_or_default()))
        }
    };
    match outcome {
        Ok(virtual_seconds) => Ok(SimReport {
            seed: config.seed,
            trace_hash: trace.hash(),
            trace: trace.take_lines(),
            virtual_seconds,
            faults: trace.faults(),
        }),
        Err(violation) => Err(Box::new(SimFailure {
            config: *config,
            violation,
            faults: trace.faults(),
            trace: trace.take_lines(),
            log: trace.log(),
        })),
    }
}

fn run_on_runtime(config: &SimConfig, trace: &Trace, scenario: Scenario) -> Result<f64, String> {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    {
        let seed = clock::SplitMix::named(config.seed, "tokio").next();
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        builder.unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
    }
    let runtime = builder
        .enable_time()
        .start_paused(true)
        .build()
        .map_err(|error| format!("cannot start a runtime: {error}"))?;
    runtime.block_on(async {
        trace.begin(config);
        scenario(config, trace).await?;
        Ok(trace.elapsed_ms() as f64 / 1_000.0)
    })
}

/// Runs consecutive seeds, starting with that of `first`, at least once and then while `should_continue` returns true.
/// Writes one line per run, and returns the number of runs.
///
/// # Errors
/// Returns the first failure.
pub fn run_seeds(
    first: SimConfig,
    mut should_continue: impl FnMut() -> bool,
    out: &mut dyn Write,
) -> Result<u64, Box<SimFailure>> {
    let mut runs = 0;
    loop {
        let report = run(&SimConfig {
            seed: first.seed.wrapping_add(runs),
            ..first
        })?;
        // A closed output does not affect the runs.
        writeln!(out, "{report}").ok();
        runs += 1;
        if !should_continue() {
            return Ok(runs);
        }
    }
}
