//! What an operator chooses about search.

use std::time::Duration;

use search_api::NAMESPACE;

/// Settings of the synchronization and of the API.
#[derive(Debug, Clone)]
pub struct Config {
    /// Clusterpedia's feature gates.
    pub gates: Gates,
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
    /// Changes that a watch can resume across. Default 100,000.
    pub journal_length: u64,
    /// Watches end after this long at the latest. Default 30 minutes.
    pub watch_limit: Duration,
    /// Between two health checks of a cluster, plus up to half as much. Default 5 s.
    pub health_period: Duration,
    /// Watches that were resumed at the start are verified by a list after this long, plus up to half. Default 20 minutes.
    pub verify_after: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            gates: Gates::default(),
            namespace: NAMESPACE.to_owned(),
            sharding_name: String::new(),
            page_size: 500,
            allow_unsafe_kubeconfigs: false,
            authorize_objects: false,
            journal_length: 100_000,
            watch_limit: Duration::from_mins(30),
            health_period: Duration::from_secs(5),
            verify_after: Duration::from_mins(20),
        }
    }
}

/// Clusterpedia's feature gates, each a field of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gates {
    pub(crate) prune_managed_fields: bool,
    pub(crate) prune_last_applied_configuration: bool,
    pub(crate) allow_sync_all_custom_resources: bool,
    pub(crate) allow_sync_all_resources: bool,
    pub(crate) ignore_sync_lease: bool,
    pub(crate) cluster_authentication_from_secret: bool,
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
            allow_raw_sql_query: false,
            allow_parameterized_sql_query: false,
            remaining_item_count: false,
        }
    }
}

/// Gates that tune what Clusterpedia does differently; any value is accepted.
const WITHOUT_EFFECT: [&str; 4] = [
    "ForcePaginatedListForResourceSync",
    "HealthCheckerWithStandaloneTCP",
    "NotConvertToMemoryVersion",
    "StreamHandlePaginatedListForResourceSync",
];

/// A `--feature-gates` value that cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateError {
    /// It is not `NAME=true` or `NAME=false`.
    #[error("--feature-gates: {0:?} is not NAME=true or NAME=false")]
    Syntax(String),
    /// There is no such gate.
    #[error("--feature-gates: unknown gate {0:?}; docs/search.md lists them")]
    Unknown(String),
}

impl Gates {
    /// The defaults, changed by `NAME=true|false` separated by commas.
    ///
    /// # Errors
    /// See [`GateError`].
    pub fn parse(text: &str) -> Result<Self, GateError> {
        let mut gates = Self::default();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let syntax = || GateError::Syntax(pair.to_owned());
            let (name, value) = pair.split_once('=').ok_or_else(syntax)?;
            let value = value.trim().to_ascii_lowercase().parse().map_err(|_| syntax())?;
            *match name.trim() {
                "PruneManagedFields" => &mut gates.prune_managed_fields,
                "PruneLastAppliedConfiguration" => &mut gates.prune_last_applied_configuration,
                "AllowSyncAllCustomResources" => &mut gates.allow_sync_all_custom_resources,
                "AllowSyncAllResources" => &mut gates.allow_sync_all_resources,
                "IgnoreSyncLease" => &mut gates.ignore_sync_lease,
                "ClusterAuthenticationFromSecret" => &mut gates.cluster_authentication_from_secret,
                "AllowRawSQLQuery" => &mut gates.allow_raw_sql_query,
                "AllowParameterizedSQLQuery" => &mut gates.allow_parameterized_sql_query,
                "RemainingItemCount" => &mut gates.remaining_item_count,
                name if WITHOUT_EFFECT.contains(&name) => continue,
                name => return Err(GateError::Unknown(name.to_owned())),
            } = value;
        }
        Ok(gates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_read_or_refused_by_name() {
        let gates =
            Gates::parse("AllowRawSQLQuery=true, PruneManagedFields=False,NotConvertToMemoryVersion=true");
        let expected = Gates {
            allow_raw_sql_query: true,
            prune_managed_fields: false,
            ..Gates::default()
        };
        assert_eq!(gates, Ok(expected));
        assert_eq!(Gates::parse("Nope=true"), Err(GateError::Unknown("Nope".into())));
        assert_eq!(
            Gates::parse("IgnoreSyncLease"),
            Err(GateError::Syntax("IgnoreSyncLease".into()))
        );
    }
}
