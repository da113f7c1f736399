//! Search configuration and feature gates.

use std::sync::Arc;
use std::time::Duration;

use catalog::Retention;
use machinery::quantity::Quantity;
use search_api::NAMESPACE;

use crate::Applications;

/// Settings of the synchronization and of the API.
#[derive(Debug, Clone)]
pub struct Config {
    /// Clusterpedia's feature gates.
    pub gates: Gates,
    /// Which requests are forwarded to clusters, behind the gate `AllowProxyRequestToClusters`.
    pub forwarding: Forwarding,
    /// The namespace of the Secrets that `authenticationFrom` names.
    pub namespace: String,
    /// The shard whose clusters are synchronized; empty by default.
    pub sharding_name: String,
    /// Objects in one page of a list from a member. Default 500.
    pub page_size: u32,
    /// Accept kubeconfigs with `exec`, `auth-provider` or file paths.
    pub allow_unsafe_kubeconfigs: bool,
    /// Authorize each query by cluster, namespace and resource.
    pub authorize_objects: bool,
    /// The most changes that a watch can resume across. Default 100,000.
    pub journal_length: u64,
    /// How much history is kept; none if its age is zero. Default 7 days and 1 GiB.
    pub history: Retention,
    /// Watches end after this long at the latest. Default 30 minutes.
    pub watch_limit: Duration,
    /// The interval between a cluster's health checks, plus up to 50% jitter. Default 5 s.
    pub health_period: Duration,
    /// Who delivers objects; without it, no object has an application.
    pub applications: Option<Arc<dyn Applications>>,
    /// Troubleshooting advice returned to clients when the database fails.
    pub storage_advice: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            gates: Gates::default(),
            forwarding: Forwarding::default(),
            namespace: NAMESPACE.to_owned(),
            sharding_name: String::new(),
            page_size: 500,
            allow_unsafe_kubeconfigs: false,
            authorize_objects: false,
            journal_length: 100_000,
            history: Retention {
                age: Duration::from_hours(7 * 24),
                bytes: 1 << 30,
            },
            watch_limit: Duration::from_mins(30),
            health_period: Duration::from_secs(5),
            applications: None,
            storage_advice: "check the log of search".to_owned(),
        }
    }
}

impl Config {
    /// Checks that the settings are consistent.
    ///
    /// # Errors
    /// [`FlagError::ForwardingGateRequired`] for forwarding without its gate.
    pub fn check(self) -> Result<Self, FlagError> {
        let Forwarding {
            subresources,
            enable_proxy_path,
            allow_unsynced_resources,
            use_cluster_credential: _,
        } = &self.forwarding;
        let forwards = !subresources.is_empty() || *enable_proxy_path || *allow_unsynced_resources;
        if forwards && !self.gates.allow_proxy_request_to_clusters {
            return Err(FlagError::ForwardingGateRequired);
        }
        Ok(self)
    }

    /// Applies the values of `--history-retention` and `--history-size`.
    ///
    /// # Errors
    /// [`FlagError::HistoryRetention`] or [`FlagError::HistorySize`].
    pub fn with_history(mut self, retention: &str, size: &str) -> Result<Self, FlagError> {
        let micros = query::duration_micros(retention).or((retention == "0").then_some(0));
        let micros = micros.ok_or_else(|| FlagError::HistoryRetention(retention.to_owned()))?;
        let bytes = Quantity::parse(size)
            .ok()
            .and_then(|size| u64::try_from(size.value()).ok());
        let bytes = bytes.filter(|bytes| *bytes >= 1 << 20);
        self.history = Retention {
            age: Duration::from_micros(micros.cast_unsigned()),
            bytes: bytes.ok_or_else(|| FlagError::HistorySize(size.to_owned()))?,
        };
        Ok(self)
    }

    pub(crate) fn keeps_history(&self) -> bool {
        !self.history.age.is_zero()
    }
}

/// The subresources that can be forwarded.
const SUBRESOURCES: [&str; 7] = [
    "pods/proxy",
    "pods/log",
    "pods/exec",
    "pods/attach",
    "pods/portforward",
    "nodes/proxy",
    "services/proxy",
];

/// Which requests are forwarded to clusters.
#[derive(Debug, Clone, Default)]
pub struct Forwarding {
    /// Subresources that are always forwarded, such as `pods/log`.
    pub subresources: Vec<&'static str>,
    /// Whether `/clusters/NAME/proxy/…` forwards.
    pub enable_proxy_path: bool,
    /// Whether requests about resources that are not synchronized are forwarded.
    pub allow_unsynced_resources: bool,
    /// Whether a request without a credential gets the PediaCluster's.
    pub use_cluster_credential: bool,
}

impl Forwarding {
    /// Sets the forwarded subresources, each `RESOURCE/SUBRESOURCE` or `SUBRESOURCE`.
    ///
    /// # Errors
    /// [`FlagError::UnknownSubresource`].
    pub fn with_subresources(mut self, words: &[String]) -> Result<Self, FlagError> {
        for word in words {
            // Accept Clusterpedia's former misspelling.
            let name = word.trim().replace("portfowrd", "portforward");
            let is_named = |supported: &&str| {
                *supported == name
                    || supported
                        .split_once('/')
                        .is_some_and(|(_, supported)| supported == name)
            };
            let before = self.subresources.len();
            self.subresources
                .extend(SUBRESOURCES.into_iter().filter(is_named));
            if self.subresources.len() == before {
                return Err(FlagError::UnknownSubresource(word.clone()));
            }
        }
        Ok(self)
    }

    pub(crate) fn forwards_subresource(&self, info: &kube_http::RequestInfo) -> bool {
        info.group.is_empty() && self.subresources.contains(&info.qualified_resource().as_str())
    }
}

/// Clusterpedia's feature gates, one field per gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gates {
    pub(crate) prune_managed_fields: bool,
    pub(crate) prune_last_applied_configuration: bool,
    pub(crate) allow_sync_all_custom_resources: bool,
    pub(crate) allow_sync_all_resources: bool,
    pub(crate) ignore_sync_lease: bool,
    pub(crate) cluster_authentication_from_secret: bool,
    pub(crate) allow_proxy_request_to_clusters: bool,
    pub(crate) allow_raw_sql_query: bool,
    pub(crate) allow_parameterized_sql_query: bool,
    pub(crate) remaining_item_count: bool,
}

impl Default for Gates {
    fn default() -> Self {
        Self {
            prune_managed_fields: true,
            prune_last_applied_configuration: true,
            allow_sync_all_custom_resources: false,
            allow_sync_all_resources: false,
            ignore_sync_lease: false,
            cluster_authentication_from_secret: true,
            allow_proxy_request_to_clusters: false,
            allow_raw_sql_query: false,
            allow_parameterized_sql_query: false,
            remaining_item_count: false,
        }
    }
}

/// Clusterpedia feature gates that are accepted but have no effect here.
const IGNORED_GATES: [&str; 4] = [
    "ForcePaginatedListForResourceSync",
    "HealthCheckerWithStandaloneTCP",
    "NotConvertToMemoryVersion",
    "StreamHandlePaginatedListForResourceSync",
];

/// An invalid flag value or combination of flags.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// The value is not `NAME=true` or `NAME=false`.
    #[error("--feature-gates: {0:?} is not NAME=true or NAME=false")]
    GateSyntax(String),
    /// There is no such gate.
    #[error("--feature-gates: unknown gate {0:?}; the gates are {known}", known = Gates::default().by_name().map(|(name, _)| name).join(", "))]
    UnknownGate(String),
    /// A forwarding flag is set without its feature gate.
    #[error("the forwarding flags need --feature-gates=AllowProxyRequestToClusters=true")]
    ForwardingGateRequired,
    /// There is no such subresource.
    #[error("--allowed-proxy-subresources: {0:?} is not one of {known}", known = SUBRESOURCES.join(", "))]
    UnknownSubresource(String),
    /// The value is not a duration.
    #[error("--history-retention: {0:?} is not a duration such as 7d or 36h, nor 0 for no history")]
    HistoryRetention(String),
    /// The value is not a quantity, or too small.
    #[error("--history-size: {0:?} is not a size of at least 1Mi, such as 500Mi or 2Gi")]
    HistorySize(String),
}

impl Gates {
    /// Parses comma-separated `NAME=true|false` pairs, and applies them to the defaults.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub fn parse(text: &str) -> Result<Self, FlagError> {
        let mut gates = Self::default();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let syntax = || FlagError::GateSyntax(pair.to_owned());
            let (name, value) = pair.split_once('=').ok_or_else(syntax)?;
            let value = value.trim().to_ascii_lowercase().parse().map_err(|_| syntax())?;
            let name = name.trim();
            match gates
                .by_name()
                .into_iter()
                .find(|(gate_name, _)| *gate_name == name)
            {
                Some((_, gate)) => *gate = value,
                None if IGNORED_GATES.contains(&name) => {}
                None => return Err(FlagError::UnknownGate(name.to_owned())),
            }
        }
        Ok(gates)
    }

    fn by_name(&mut self) -> [(&'static str, &mut bool); 10] {
        [
            ("PruneManagedFields", &mut self.prune_managed_fields),
            (
                "PruneLastAppliedConfiguration",
                &mut self.prune_last_applied_configuration,
            ),
            (
                "AllowSyncAllCustomResources",
                &mut self.allow_sync_all_custom_resources,
            ),
            ("AllowSyncAllResources", &mut self.allow_sync_all_resources),
            ("IgnoreSyncLease", &mut self.ignore_sync_lease),
            (
                "ClusterAuthenticationFromSecret",
                &mut self.cluster_authentication_from_secret,
            ),
            (
                "AllowProxyRequestToClusters",
                &mut self.allow_proxy_request_to_clusters,
            ),
            ("AllowRawSQLQuery", &mut self.allow_raw_sql_query),
            (
                "AllowParameterizedSQLQuery",
                &mut self.allow_parameterized_sql_query,
            ),
            ("RemainingItemCount", &mut self.remaining_item_count),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_subresources_and_reports_unknown_ones() {
        let read = |word: &str| {
            Forwarding::default()
                .with_subresources(&[word.to_owned()])
                .map(|it| it.subresources)
        };
        for word in ["pods/portforward", "pods/portfowrd", "portforward"] {
            assert_eq!(read(word), Ok(vec!["pods/portforward"]));
        }
        for word in ["pods/trace", "foo/portforward", "pods/log/extra"] {
            assert_eq!(read(word), Err(FlagError::UnknownSubresource(word.to_owned())));
        }
    }

    #[test]
    fn parses_history_limits_and_reports_invalid_values() {
        let read = |age, size| Config::default().with_history(age, size);
        assert_eq!(read("7d", "1Gi").unwrap().history, Config::default().history);
        assert!(!read("0", "1Mi").unwrap().keeps_history());
        for age in ["", "7", "-1d", "1 week", "99999999999y"] {
            assert_eq!(
                read(age, "1Gi").err(),
                Some(FlagError::HistoryRetention(age.into()))
            );
        }
        for size in ["", "0", "500m", "1GB", "-1Gi"] {
            assert_eq!(read("7d", size).err(), Some(FlagError::HistorySize(size.into())));
        }
    }

    #[test]
    fn parses_feature_gates_and_reports_invalid_ones() {
        let gates =
            Gates::parse("AllowRawSQLQuery=true, PruneManagedFields=False,NotConvertToMemoryVersion=true");
        let expected = Gates {
            allow_raw_sql_query: true,
            prune_managed_fields: false,
            ..Gates::default()
        };
        assert_eq!(gates, Ok(expected));
        assert_eq!(
            Gates::parse("Nope=true"),
            Err(FlagError::UnknownGate("Nope".into()))
        );
        let message = FlagError::UnknownGate("Nope".into()).to_string();
        assert!(message.contains("are PruneManagedFields, Prune"), "{message}");
        assert_eq!(
            Gates::parse("IgnoreSyncLease"),
            Err(FlagError::GateSyntax("IgnoreSyncLease".into()))
        );
    }
}
