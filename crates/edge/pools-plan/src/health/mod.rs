//! The health of a cluster's sites. Checks turn a [`Snapshot`] into findings, and [`Reporter`] publishes those that last.
//!
//! An offline pool is one finding: what its nodes last reported is stale, so its workloads and region are not judged.

mod pools;
mod report;
mod services;
mod workloads;

use std::sync::Arc;

use edge_api::health::Subject;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use self::pools::Pools;
pub use self::report::{INTERVAL, Reporter};
pub use self::services::{is_checked_service, project_slice};
pub use self::workloads::{needs_pods, project_pod};

/// How long a failure must last, because informers see the parts of one change at different times.
const CONFIRMATION_PERIOD: SignedDuration = SignedDuration::from_secs(2);
/// How long pods may be unready with no known failure.
const START_PERIOD: SignedDuration = SignedDuration::from_secs(30);

/// The objects of a cluster, each as its controller projects it.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub pools: Vec<Arc<Value>>,
    pub nodes: Vec<Arc<Value>>,
    pub gateways: Vec<Arc<Value>>,
    /// The Leases of Raven's agents, if there is a Gateway.
    pub agent_leases: Vec<Arc<Value>>,
    pub app_sets: Vec<Arc<Value>>,
    /// The Deployments and StatefulSets of YurtAppSets.
    pub workloads: Vec<Arc<Value>>,
    /// Their pods after [`project_pod`], if one of them [`needs_pods`].
    pub pods: Vec<Arc<Value>>,
    pub static_sets: Vec<Arc<Value>>,
    /// The pods in the namespaces of the YurtStaticSets.
    pub static_pods: Vec<Arc<Value>>,
    pub platform_admins: Vec<Arc<Value>>,
    /// The Services that pass [`is_checked_service`].
    pub services: Vec<Arc<Value>>,
    /// Their EndpointSlices, after [`project_slice`].
    pub slices: Vec<Arc<Value>>,
    /// The published report.
    pub lease: Option<Arc<Value>>,
    pub now: Timestamp,
}

/// A problem in one pool, as one snapshot shows it.
#[derive(Debug)]
struct Finding {
    subject: Subject,
    /// Empty if it concerns no particular pool.
    pool: String,
    /// It has no counters or times, so that it stays the same while the problem does and causes no traffic.
    message: String,
    /// How long it must last to be reported.
    grace: SignedDuration,
}

impl Finding {
    fn new(subject: Subject, pool: &str, message: impl Into<String>) -> Self {
        Self {
            subject,
            pool: pool.to_owned(),
            message: message.into(),
            grace: CONFIRMATION_PERIOD,
        }
    }

    /// Marks a state that every start passes through.
    fn may_be_starting(self) -> Self {
        Self {
            grace: START_PERIOD,
            ..self
        }
    }
}

fn findings(snapshot: &Snapshot) -> Vec<Finding> {
    let (pools, mut found) = (Pools::new(&snapshot.nodes), Vec::new());
    workloads::check_app_sets(snapshot, &pools, &mut found);
    workloads::check_static_sets(snapshot, &pools, &mut found);
    workloads::check_platforms(snapshot, &mut found);
    pools::check_regions(snapshot, &mut found);
    found.retain(|it| !pools.is_offline(&it.pool));
    pools.check(&mut found);
    pools::check_upgrades(snapshot, &mut found);
    services::check(snapshot, &pools, &mut found);
    found
}
