//! The result of a run, and how it is printed.

use std::fmt;

use crate::config::SimConfig;

/// The number of trace lines that a failure shows.
const TAIL_LINES: usize = 40;

/// The result of a successful run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SimReport {
    pub(crate) seed: u64,
    /// SHA-256 of its trace, in hexadecimal.
    pub(crate) trace_hash: String,
    /// Every committed write and every fault: virtual milliseconds, cluster and description.
    pub(crate) trace: Vec<String>,
    /// The virtual duration of the run.
    pub(crate) virtual_seconds: f64,
    /// The injected faults.
    pub(crate) faults: Vec<String>,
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
pub(crate) struct SimFailure {
    pub(crate) config: SimConfig,
    /// The violated invariant.
    pub(crate) violation: String,
    /// The injected faults.
    pub(crate) faults: Vec<String>,
    /// The whole trace.
    pub(crate) trace: Vec<String>,
    /// The last warnings and errors that were logged.
    pub(crate) log: Vec<String>,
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
        write!(f, "replay: cargo xtask sim {config} --trace")
    }
}

/// Whether a trace line is a periodic write that never stops, such as a Lease renewal.
pub(crate) fn is_heartbeat(line: &str) -> bool {
    const PATTERNS: [&str; 3] = [
        " coordination.k8s.io/leases ",
        " clusters.clusternet.io/managedclusters ",
        " configmaps \"default/count\"",
    ];
    PATTERNS.iter().any(|pattern| line.contains(pattern))
}
