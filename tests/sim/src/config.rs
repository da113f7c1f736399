//! What a run simulates: its seed, its scenario and the size of its fleet.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

pub(crate) const DEFAULT_CLUSTERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// An application is deployed, changed, moved and deleted while clusters leave and join
    Fleet,
    /// Sources deliver random commits, reverts and force-pushes
    Git,
    /// Manifests and Helm releases change owners
    Handover,
    /// Two Teams share the fleet
    Teams,
    /// Dependencies, steps, approvals and windows
    Order,
    /// Two applications have the same object names
    Applications,
    /// Rollbacks, undos and reverts, with claims, Jobs and failing uninstalls
    GoingBack,
    /// The first two steps of going-back
    GoingBackShort,
    /// Clusters are paused during waves, rollbacks and deletions
    Pause,
    /// The hub or the agents are killed after each write of an edit whose objects are Payloads
    Payloads,
    /// Replicas and weights, and then feeds, are edited in quick succession
    PairedEdits,
}

/// The configuration of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SimConfig {
    pub(crate) seed: u64,
    /// The maximum number of faults in the first phase of a run; later phases have half as many. Default 6;
    /// [`Self::default_faults`] grows with the fleet.
    pub(crate) faults: usize,
    /// The number of member clusters. Default 3.
    pub(crate) clusters: usize,
    /// How long, in virtual time, the scenario keeps repeating its steps; `None` for only the steps that every run has.
    pub(crate) duration: Option<Duration>,
    /// `None` lets the seed select one.
    pub(crate) scenario: Option<Scenario>,
}

impl SimConfig {
    /// Returns the default maximum number of faults in the first phase, for a fleet of this size.
    pub(crate) fn default_faults(clusters: usize) -> usize {
        (clusters / 20).max(6)
    }

    /// Returns the default configuration for a seed.
    #[cfg(test)]
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            faults: Self::default_faults(DEFAULT_CLUSTERS),
            clusters: DEFAULT_CLUSTERS,
            duration: None,
            scenario: None,
        }
    }

    /// Returns the scenario that was asked for, or else the one that the seed selects.
    pub(crate) fn scenario(&self) -> Scenario {
        if let Some(scenario) = self.scenario {
            return scenario;
        }
        match self.seed {
            _ if self.clusters != DEFAULT_CLUSTERS => Scenario::Fleet,
            seed if matches!(seed % 32, 17 | 18 | 20 | 22) => Scenario::Git,
            seed if seed % 4 == 3 => Scenario::Handover,
            _ if self.duration.is_some() => Scenario::Fleet,
            seed if seed % 16 == 10 => Scenario::Teams,
            seed if seed % 16 == 12 => Scenario::Order,
            seed if seed % 16 == 8 => Scenario::Applications,
            seed if seed % 16 == 5 => Scenario::GoingBack,
            seed if seed % 32 == 16 => Scenario::Pause,
            seed if seed % 64 == 9 => Scenario::Payloads,
            _ => Scenario::Fleet,
        }
    }
}

/// Formats the configuration as the flags of `cargo xtask sim`.
impl fmt::Display for SimConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            faults,
            clusters,
            duration,
            scenario,
        } = self;
        write!(f, "--seed {seed} --faults {faults}")?;
        if *clusters != DEFAULT_CLUSTERS {
            write!(f, " --clusters {clusters}")?;
        }
        if let Some(value) = scenario.and_then(|it| it.to_possible_value()) {
            write!(f, " --scenario {}", value.get_name())?;
        }
        duration.map_or(Ok(()), |duration| write!(f, " --for {}s", duration.as_secs()))
    }
}
