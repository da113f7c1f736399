//! The selection and settings of the controllers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use distribution::cleanup::protection::InUse;
use distribution::dividing::replicas::CustomKinds;
use fleet_api::gates::{self, GateError};
use fleet_api::install::Controller;
use fleet_api::settle;
use k8s_client::ElectorConfig;

/// An invalid configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "unknown controller \"{0}\"; choose from *, crrapprover, clusterlifecycle, deployer, serviceimport, \
         clusterdiscovery, clusterprofile"
    )]
    UnknownController(String),
    #[error(transparent)]
    Gates(#[from] GateError),
}

/// The settings of the controllers.
#[derive(Debug, Clone)]
pub struct Config {
    /// The enabled controllers. Default: all.
    pub controllers: BTreeSet<Controller>,
    /// The number of objects that each controller reconciles concurrently. Default 10, at least 1.
    pub workers: usize,
    /// Whether to create FeedInventories (the `FeedInventory` gate). If not, another controller must. Default true.
    pub feed_inventory: bool,
    /// The user-defined kinds whose replicas can be divided. Default none.
    pub custom_kinds: CustomKinds,
    /// What happens to a template that is deleted while in use (the `FeedInUseProtection` gate). Default: it is
    /// protected.
    pub in_use: InUse,
    /// Whether new clusters wait for their init workload (the gate `ClusterInit`). Default false.
    pub cluster_init: bool,
    /// Whether ServiceImports are reconciled (the `MultiClusterService` gate). Default false, which deletes the objects
    /// derived from them.
    pub multi_cluster_service: bool,
    /// How long to wait for further edits before updating existing Descriptions. A Subscription can override it.
    /// Default 250 ms.
    pub settle: Duration,
    /// The [retention period](fleet_api::retention) of the Subscriptions that have none. By default, data is deleted at once.
    pub retain_data: Option<String>,
    /// The namespace that holds the Manifests and the revisions that Rollouts can roll back to. Default
    /// `clusternet-reserved`.
    pub reserved_namespace: String,
    /// The namespace of the ClusterProfiles. Default `clusternet-system`.
    pub profile_namespace: String,
    /// The hub's URL in the ClusterProfiles. Default `https://kubernetes.default.svc`.
    pub profile_server: String,
    /// Where Teams exist, the namespaces whose Subscriptions are unconfined. Default: every namespace of no Team.
    pub admin_namespaces: Option<Vec<String>>,
    /// The Helm binary, which verifies charts and installs them in Push mode. Default none.
    pub helm: helm::Helm,
    /// These run beside the deployer. Default none.
    pub extensions: Vec<std::sync::Arc<dyn crate::Extension>>,
    /// The leader election settings, or `None` for a single process. Default `None`.
    pub election: Option<ElectorConfig>,
    /// The metrics of pushing to members. Keep a clone to serve them.
    pub metrics: ::deployer::Metrics,
    /// How often a Base was rendered.
    pub renderings: Arc<AtomicU64>,
    /// The controllers' `workqueue_*` metrics. Keep a clone to serve them.
    pub queue_metrics: k8s_client::controller::Metrics,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            controllers: BTreeSet::from(Controller::ALL),
            workers: 10,
            feed_inventory: true,
            custom_kinds: CustomKinds::default(),
            in_use: InUse::Protect,
            cluster_init: false,
            multi_cluster_service: false,
            settle: settle::DEFAULT,
            retain_data: None,
            reserved_namespace: fleet_api::names::RESERVED_NAMESPACE.to_owned(),
            profile_namespace: fleet_api::names::SYSTEM_NAMESPACE.to_owned(),
            profile_server: "https://kubernetes.default.svc".to_owned(),
            helm: helm::Helm::default(),
            election: None,
            extensions: Vec::new(),
            admin_namespaces: None,
            metrics: ::deployer::Metrics::default(),
            renderings: Arc::default(),
            queue_metrics: k8s_client::controller::Metrics::default(),
        }
    }
}

impl Config {
    /// Returns a function that renders the metrics of the deployer and the extensions.
    pub fn metrics_renderer(&self) -> impl Fn() -> String + Send + Sync + use<> {
        let (metrics, extensions) = (self.metrics.clone(), self.extensions.clone());
        let renderings = Arc::clone(&self.renderings);
        move || {
            let (name, count) = ("tombolo_base_renderings", renderings.load(Ordering::Relaxed));
            let own = format!(
                "# HELP {name} Times that a Base was rendered.\n# TYPE {name} counter\n{name}_total {count}\n"
            );
            metrics.render() + &own + &String::from_iter(extensions.iter().map(|it| it.metrics()))
        }
    }

    /// Applies the values of `--controllers`: `*` enables all, `NAME` enables one and `-NAME` disables one. An empty
    /// list keeps the current set, which is all by default.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn with_controllers<'a>(
        mut self,
        args: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, ConfigError> {
        let (mut on, mut off, mut any) = (BTreeSet::new(), BTreeSet::new(), false);
        for arg in args {
            any = true;
            let (name, set) = match arg.strip_prefix('-') {
                Some(name) => (name, &mut off),
                None => (arg, &mut on),
            };
            if name == "*" {
                set.extend(Controller::ALL);
            } else if let Some(controller) = Controller::ALL
                .into_iter()
                .find(|it| it.registration().name == name)
            {
                set.insert(controller);
            } else {
                return Err(ConfigError::UnknownController(arg.to_owned()));
            }
        }
        if any {
            self.controllers = &on - &off;
        }
        Ok(self)
    }

    /// Applies the value of `--feature-gates`.
    ///
    /// # Errors
    /// For the first invalid pair.
    pub fn with_gates(mut self, text: &str) -> Result<Self, ConfigError> {
        let known = [
            "ClusterInit",
            "Deployer",
            "FeedInUseProtection",
            "FeedInventory",
            "MultiClusterService",
        ];
        let gates = gates::parse(text, &known)?;
        if let Some(on) = gates.get("ClusterInit") {
            self.cluster_init = *on;
        }
        if gates.get("Deployer") == Some(&false) {
            self.controllers.remove(&Controller::Deployer);
        }
        if let Some(on) = gates.get("FeedInUseProtection") {
            self.in_use = if *on { InUse::Protect } else { InUse::Drop };
        }
        if let Some(on) = gates.get("FeedInventory") {
            self.feed_inventory = *on;
        }
        if let Some(on) = gates.get("MultiClusterService") {
            self.multi_cluster_service = *on;
        }
        Ok(self)
    }

    /// Returns whether both the ServiceImport controller and its gate are enabled.
    pub(crate) fn imports_services(&self) -> bool {
        self.multi_cluster_service && self.controllers.contains(&Controller::ServiceImport)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_gates() {
        let read = |text: &str| {
            let config = Config::default().with_gates(text).unwrap();
            (
                config.feed_inventory,
                config.in_use,
                config.cluster_init,
                config.imports_services(),
            )
        };
        for (text, expected) in [
            ("", (true, InUse::Protect, false, false)),
            (
                "FeedInventory=false,Deployer=true",
                (false, InUse::Protect, false, false),
            ),
            (
                "FeedInUseProtection=false,ClusterInit=true",
                (true, InUse::Drop, true, false),
            ),
            ("MultiClusterService=true", (true, InUse::Protect, false, true)),
        ] {
            assert_eq!(read(text), expected, "{text:?}");
        }
        assert!(Config::default().with_gates("ClusterInit").is_err());
        for (text, is_enabled) in [("", true), ("Deployer=true", true), ("Deployer=false", false)] {
            let config = Config::default().with_gates(text).unwrap();
            assert_eq!(
                config.controllers.contains(&Controller::Deployer),
                is_enabled,
                "{text:?}"
            );
        }
    }

    #[test]
    fn reads_the_list_of_controllers() {
        use Controller::{Approver, ClusterDiscovery, ClusterProfile, Deployer, Lifecycle, ServiceImport};
        for (args, expected) in [
            ("", Controller::ALL.to_vec()),
            ("*", Controller::ALL.to_vec()),
            (
                "* -deployer",
                vec![
                    Approver,
                    Lifecycle,
                    ServiceImport,
                    ClusterDiscovery,
                    ClusterProfile,
                ],
            ),
            (
                "-deployer -clusterdiscovery *",
                vec![Approver, Lifecycle, ServiceImport, ClusterProfile],
            ),
            ("crrapprover clusterdiscovery", vec![Approver, ClusterDiscovery]),
            ("deployer", vec![Deployer]),
            ("serviceimport", vec![ServiceImport]),
        ] {
            let config = Config::default()
                .with_controllers(args.split_whitespace())
                .unwrap();
            assert_eq!(
                config.controllers.into_iter().collect::<Vec<_>>(),
                expected,
                "{args}"
            );
        }
        let error = Config::default().with_controllers(["-depoyer"]).unwrap_err();
        assert_eq!(error, ConfigError::UnknownController("-depoyer".to_owned()));
    }
}
