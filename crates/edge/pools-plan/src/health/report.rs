//! Groups the findings that last into problems, and publishes them in the Lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use edge_api::NAMESPACE;
use edge_api::builtin::LEASES;
use edge_api::health::{LEASE, PROBLEMS_ANNOTATION, Problem, Reason, Subject};
use jiff::{SignedDuration, Timestamp};
use machinery::json::text;
use machinery::reconcile::{Action, Next, Plan};
use machinery::{conditions, meta};
use serde_json::json;

use super::{Finding, Snapshot};

/// The time between two snapshots. Each covers the whole cluster, so a burst of changes must not cause more of them.
pub const INTERVAL: Duration = Duration::from_secs(3);
const RENEW_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
/// After this, readers take the controller for stopped.
const LEASE_SECONDS: u32 = 300;
/// How many problems of one reason are listed. One more entry has the pools of the others.
const MAX_PROBLEMS: usize = 15;
const MAX_POOLS: usize = 20;
const MAX_MESSAGE_BYTES: usize = 400;

/// The pools of a problem, and when it began.
type Extent = (BTreeSet<String>, Timestamp);

/// Remembers since when each subject has had a finding in each pool.
#[derive(Debug, Default)]
pub struct Reporter {
    /// `None` before the first snapshot.
    first_seen: Option<BTreeMap<(Subject, String), Timestamp>>,
}

impl Reporter {
    /// Plans the write of the Lease, and an Event for each Service that has lost a pool. A cluster without sites has no Lease.
    pub fn plan(&mut self, snapshot: &Snapshot) -> Plan {
        let (lease, now) = (snapshot.lease.as_deref(), snapshot.now);
        let stored = lease.and_then(|it| meta::annotation(it, PROBLEMS_ANNOTATION));
        let published: Vec<Problem> = stored
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default();
        let problems = summarize(self.observe(super::findings(snapshot), &published, now));
        let encoded = json!(problems).to_string();
        let renewed = lease.and_then(|it| text(&it["spec"]["renewTime"]).parse().ok());
        let has_sites =
            !snapshot.pools.is_empty() || snapshot.nodes.iter().any(|it| crate::node::pool(it).is_some());
        let mut plan = Plan {
            actions: Vec::new(),
            next: Next::RequeueAfter(INTERVAL),
        };
        if !has_sites && problems.is_empty() {
            plan.actions.extend(lease.map(|it| Action::delete(&LEASES, it)));
        } else if stored != Some(&encoded)
            || renewed.is_none_or(|it| now.duration_since(it).abs() >= RENEW_INTERVAL)
        {
            let object = json!({
                "apiVersion": LEASES.api_version(), "kind": LEASES.kind,
                "metadata": {"namespace": NAMESPACE, "name": LEASE, "annotations": {PROBLEMS_ANNOTATION: encoded}},
                "spec": {"renewTime": format!("{now:.6}"), "leaseDurationSeconds": LEASE_SECONDS},
            });
            plan.push(Action::Apply {
                resource: LEASES,
                object,
            });
            let new = problems.iter().filter(|it| !published.contains(it));
            plan.actions
                .extend(new.filter_map(|it| service_event(it, snapshot)));
        }
        plan
    }

    /// Returns the findings that have outlasted their grace period, by subject and message.
    fn observe(
        &mut self,
        findings: Vec<Finding>,
        published: &[Problem],
        now: Timestamp,
    ) -> BTreeMap<(Subject, String), Extent> {
        let earlier = self.first_seen.take();
        let first_seen = self.first_seen.insert(BTreeMap::new());
        let mut lasting = BTreeMap::new();
        for finding in findings {
            let key = (finding.subject.clone(), finding.pool.clone());
            // What the last leader has published keeps its age, and does not vanish for a grace period.
            let published_since = published
                .iter()
                .find(|it| covers(it, &finding))
                .and_then(|it| it.since.parse().ok());
            let since = earlier
                .as_ref()
                .map_or(published_since, |it| it.get(&key).copied())
                .unwrap_or(now);
            first_seen.insert(key, since);
            if now.duration_since(since) >= finding.grace || published_since.is_some() && since < now {
                let pools = BTreeSet::from_iter(Some(finding.pool).filter(|it| !it.is_empty()));
                let extent = lasting.entry((finding.subject, finding.message));
                extend(extent.or_insert((BTreeSet::new(), since)), (pools, since));
            }
        }
        lasting
    }
}

fn covers(problem: &Problem, finding: &Finding) -> bool {
    problem.subject == finding.subject
        && (finding.pool.is_empty()
            || problem.pools.contains(&finding.pool)
            || problem.pool_count > problem.pools.len())
}

fn extend(extent: &mut Extent, (pools, since): Extent) {
    extent.0.extend(pools);
    extent.1 = extent.1.min(since);
}

fn summarize(lasting: BTreeMap<(Subject, String), Extent>) -> Vec<Problem> {
    let problem = |subject, message: &str, (pools, since): Extent| Problem {
        subject,
        message: message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned(),
        pool_count: pools.len(),
        pools: pools.into_iter().take(MAX_POOLS).collect(),
        since: conditions::time(since),
    };
    // Every object gets its first entry before any gets a second, so that one with many messages hides no other.
    let mut counts = BTreeMap::<Subject, usize>::new();
    let mut by_reason = BTreeMap::<Reason, Vec<_>>::new();
    for ((subject, message), extent) in lasting {
        let rank = counts.entry(subject.clone()).or_default();
        *rank += 1;
        by_reason
            .entry(subject.reason)
            .or_default()
            .push((*rank, subject, message, extent));
    }
    let mut problems = Vec::new();
    for (reason, mut all) in by_reason {
        all.sort();
        let others = all.split_off(all.len().min(MAX_PROBLEMS));
        problems.extend(
            all.into_iter()
                .map(|(_, subject, message, extent)| problem(subject, &message, extent)),
        );
        if !others.is_empty() {
            let message = format!("and {} more, which the report omits", others.len());
            let mut extent = (BTreeSet::new(), Timestamp::MAX);
            others.into_iter().for_each(|it| extend(&mut extent, it.3));
            problems.push(problem(Subject::new(reason), &message, extent));
        }
    }
    problems
}

/// The other kinds have their problems in their own status.
fn service_event(problem: &Problem, snapshot: &Snapshot) -> Option<Action> {
    let mut services = snapshot.services.iter();
    let service =
        services.find(|it| Subject::of(Reason::NoEndpointInPool, "Service", it) == problem.subject)?;
    let regarding = json!({"apiVersion": "v1", "kind": "Service", "metadata": service["metadata"]});
    let (count, pools) = (problem.pool_count, problem.pools.join(", "));
    let note = format!(
        "no endpoint in {count} NodePool(s) ({pools}): {}",
        problem.message
    );
    Some(Action::warning(&regarding, "NoEndpointInPool", note))
}
