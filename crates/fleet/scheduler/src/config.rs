//! The scheduler's configuration.

use std::time::Duration;

use fleet_api::gates::{self, GateError};
use fleet_api::settle;
use k8s_client::ElectorConfig;
use placement::{FailOver, Tolerance};

use crate::direct_access::DirectAccess;
use crate::metrics::Metrics;

#[derive(Debug, Clone)]
pub struct Config {
    /// Profiles and percentages; default: one profile named `default`.
    pub placement: placement::Config,
    /// The gate `FailOver`; default on.
    pub fail_over: FailOver,
    /// The gate `FeasibleClustersToleration`: whether predictions may fail for `percentageOfClustersToTolerate` of the
    /// clusters. Default on.
    pub feasible_clusters_toleration: bool,
    /// The debounce delay for edits of a bound Subscription that does not set its own. Default 250 ms.
    pub settle: Duration,
    /// The addresses at which a cluster's predictor may be queried without the tunnel.
    pub direct_access: DirectAccess,
    /// The leader election settings. The default, `None`, is for a single process.
    pub election: Option<ElectorConfig>,
    pub metrics: Metrics,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            placement: placement::Config::default(),
            fail_over: FailOver::On,
            feasible_clusters_toleration: true,
            settle: settle::DEFAULT,
            direct_access: DirectAccess::default(),
            election: None,
            metrics: Metrics::default(),
        }
    }
}

impl Config {
    /// Applies the value of `--feature-gates`.
    ///
    /// # Errors
    /// Fails on the first invalid pair.
    pub fn with_gates(mut self, text: &str) -> Result<Self, GateError> {
        let gates = gates::parse(text, &["FailOver", "FeasibleClustersToleration"])?;
        if let Some(on) = gates.get("FailOver") {
            self.fail_over = if *on { FailOver::On } else { FailOver::Off };
        }
        if let Some(on) = gates.get("FeasibleClustersToleration") {
            self.feasible_clusters_toleration = *on;
        }
        Ok(self)
    }

    pub(crate) fn tolerance(&self) -> Tolerance {
        if self.feasible_clusters_toleration {
            Tolerance::Percent(self.placement.percentage_to_tolerate)
        } else {
            Tolerance::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_feature_gates() {
        let read = |text: &str| {
            let config = Config::default().with_gates(text).unwrap();
            (config.fail_over, config.tolerance())
        };
        for (text, expected) in [
            ("", (FailOver::On, Tolerance::Percent(10))),
            ("FailOver=false", (FailOver::Off, Tolerance::Percent(10))),
            (
                "FeasibleClustersToleration=false,Recovery=true",
                (FailOver::On, Tolerance::None),
            ),
        ] {
            assert_eq!(read(text), expected, "{text:?}");
        }
        assert!(Config::default().with_gates("Failover=true").is_err());
    }
}
