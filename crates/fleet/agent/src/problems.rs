//! Collects the problems within the member for its status report: those of its sites, and exports that nobody serves.

use std::sync::Arc;

use fleet_api::kubernetes::LEASES;
use fleet_api::mcs;
use fleet_api::problems::{
    self, EXPORT_NOT_SERVED, LEASE, LEASE_NAMESPACE, ProblemReport, ReportedProblem, SITES_NOT_CHECKED,
};
use jiff::Timestamp;
use k8s_client::{Client, ListOptions};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use crate::config::Config;
use crate::error::chain;

const POOLS_GROUP: &str = "apps.openyurt.io";
const POOL_LABEL: &str = "apps.openyurt.io/nodepool";

/// The last known problems, which stand while the member fails to answer.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    sites: Vec<ReportedProblem>,
    exports: Option<ReportedProblem>,
    /// Whether the last sample found the sites unchecked. One sample does not count, because their controllers may be starting.
    was_unchecked: bool,
}

impl Problems {
    /// Reads them again. `groups` is the member's APIGroupList.
    pub(crate) async fn refresh(
        &mut self,
        config: &Config,
        member: &Client,
        groups: &Value,
        nodes: &[Arc<Value>],
        now: Timestamp,
    ) {
        let is_served = |group: &str| items(&groups["groups"]).any(|it| it["name"] == group);
        if !is_served(mcs::GROUP) || config.gates.multi_cluster_service {
            self.exports = None;
        } else if let Ok(exports) = unserved_exports(member).await {
            self.exports = exports;
        }
        if !is_served(POOLS_GROUP) {
            self.sites.clear();
        } else if let Ok(sites) = site_problems(member, nodes, now).await {
            let is_unchecked = sites.iter().any(|it| it.reason == SITES_NOT_CHECKED);
            if std::mem::replace(&mut self.was_unchecked, is_unchecked) || !is_unchecked {
                self.sites = sites;
            }
        }
    }

    /// Returns `status.problemReport`.
    pub(crate) fn report(&self, config: &Config) -> Option<ProblemReport> {
        let problems = Vec::from_iter(self.exports.iter().chain(&self.sites).cloned());
        (!problems.is_empty()).then(|| ProblemReport {
            agent_version: config.version.clone(),
            problems,
        })
    }
}

async fn site_problems(
    member: &Client,
    nodes: &[Arc<Value>],
    now: Timestamp,
) -> Result<Vec<ReportedProblem>, k8s_client::Error> {
    let why = match member.get(&LEASES, Some(LEASE_NAMESPACE), LEASE).await {
        Ok(lease) => return Ok(problems::from_lease(&lease, now)),
        Err(error) if error.is_not_found() => {
            "it has node pools, and the controller sitehealth is not running".to_owned()
        }
        Err(error) if error.is_forbidden() => chain(&error),
        Err(error) => return Err(error),
    };
    let has_pools = nodes
        .iter()
        .any(|it| meta::label(it, POOL_LABEL).is_some_and(|pool| !pool.is_empty()));
    Ok(Vec::from_iter(
        has_pools.then(|| ReportedProblem::new(SITES_NOT_CHECKED, why)),
    ))
}

async fn unserved_exports(member: &Client) -> Result<Option<ReportedProblem>, k8s_client::Error> {
    let exports = match member
        .list_all(&mcs::SERVICE_EXPORTS, None, &ListOptions::default())
        .await
    {
        Err(error) if error.is_not_found() || error.is_forbidden() => return Ok(None),
        listed => listed?.items,
    };
    // Another implementation of the API, such as GKE's or Submariner, sets conditions on the exports that it serves.
    let is_unserved = |it: &&Value| {
        !meta::is_deleting(it) && items(&it["status"]["conditions"]).all(|it| it["status"] != "True")
    };
    let names = Vec::from_iter(exports.iter().filter(is_unserved).map(meta::namespaced_name));
    let message = format!(
        "the agent has the feature gate MultiClusterService disabled, and ignores {}",
        placement::explain::examples(&names)
    );
    Ok((!names.is_empty()).then(|| ReportedProblem::new(EXPORT_NOT_SERVED, message)))
}
