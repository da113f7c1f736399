//! Upgrades the proxies of edge nodes: one pool at a time for each image, and a few nodes at a time in that pool. A
//! failed Job stays, and stops the upgrade to its image, until the request changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use edge_api::builtin::{JOBS, NODES};
use edge_api::keys::NODE_CONVERSION_FINALIZER;
use edge_api::node_pool::{NodeFailure, ProxyUpgrade};
use edge_api::proxy_upgrade::{
    CONFIG_MAP, IMAGE_ANNOTATION, Reason, Request, SKIP_LABEL, VERSION_ANNOTATION, reported_version,
};
use jiff::Timestamp;
use machinery::meta;
use machinery::reconcile::{Action, Plan};
use serde_json::{Value, json};

use super::upgrade_status::{self, Report};
use super::{Stage, delete_job, is_edge, job, upgrade_job};
use crate::node::{self, is_ready};
use crate::upgrade::is_controlled_by;

/// The inputs for planning the upgrades of all pools.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The ConfigMap of the requests, or null.
    pub requests: &'a Value,
    pub pools: &'a [Arc<Value>],
    pub nodes: &'a [Arc<Value>],
    /// The conversion Jobs.
    pub jobs: &'a [Arc<Value>],
    /// Their pods.
    pub pods: &'a [Arc<Value>],
    /// The namespace of the Jobs.
    pub namespace: &'a str,
    /// The controller's own image.
    pub image: Option<&'a str>,
    pub now: Timestamp,
}

/// Whether an update of a Node can change the plan.
pub fn is_relevant_node_update(old: &Value, new: &Value) -> bool {
    is_ready(old) != is_ready(new)
        || meta::labels(old) != meta::labels(new)
        || image_of(old) != image_of(new)
        || reported_version(old) != reported_version(new)
}

pub fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let (mut plan, mut reports, mut pools) = (Plan::default(), Vec::new(), BTreeMap::new());
    for pool in snapshot.pools {
        let problem = match (
            Request::of_pool(snapshot.requests, meta::name(pool)),
            snapshot.image,
        ) {
            (Some(Ok(request)), Some(own_image)) => {
                let upgrade = PoolUpgrade {
                    pool,
                    stored: upgrade_status::state(pool, &request),
                    request,
                    own_image,
                    nodes: Progress::default(),
                };
                pools.insert(meta::name(pool), upgrade);
                continue;
            }
            (Some(Ok(request)), None) => {
                Some(request.message_prefix() + "the controller has no --image for a Job")
            }
            (Some(Err(error)), _) => Some(format!(
                "the pool's entry in ConfigMap {CONFIG_MAP} is invalid: {error}"
            )),
            (None, _) => None,
        };
        reports.push((
            &**pool,
            problem.map(|message| Report {
                reason: Reason::UpgradeFailed,
                message,
                state: None,
            }),
        ));
    }

    let jobs: BTreeMap<_, _> = snapshot
        .jobs
        .iter()
        .map(|job| (job::node_of(job), &**job))
        .collect();
    let nodes: BTreeMap<_, _> = snapshot
        .nodes
        .iter()
        .map(|node| (meta::name(node), node))
        .collect();
    for (name, node) in nodes {
        let job = jobs.get(&Some(name)).copied();
        plan.actions.extend(add_node(snapshot, node, job, &mut pools));
    }

    for upgrade in pools.values_mut().filter(|it| it.nodes.failure.is_none()) {
        upgrade.nodes.failure = upgrade.failure_of_departed_node(snapshot.nodes);
    }

    // The turn is with a pool that has failed, else with one that has Jobs, else with the first by name that is not held.
    let mut upgrades = Vec::from_iter(pools.values().map(|it| (it, it.held_by(&pools))));
    upgrades.sort_by_key(|(it, held_by)| {
        (
            it.nodes.failure.is_none(),
            it.nodes.active.is_empty(),
            it.nodes.pending.is_empty() || held_by.is_some(),
        )
    });
    let mut turns = BTreeMap::new();
    for (upgrade, held_by) in upgrades {
        let name = meta::name(upgrade.pool);
        let first = *turns.entry(&upgrade.request.image).or_insert(upgrade);
        let has_turn = meta::name(first.pool) == name && held_by.is_none();
        let mut reason = upgrade.nodes.reason();
        if has_turn && matches!(reason, Reason::Waiting | Reason::Upgrading) {
            reason = Reason::Upgrading;
            upgrade.start_jobs(snapshot.namespace, &mut plan);
        }
        let failed = first.nodes.failure.as_ref().map(|_| meta::name(first.pool));
        let held_by = failed
            .or(held_by)
            .filter(|_| matches!(reason, Reason::Waiting | Reason::NodesOffline));
        reports.push((upgrade.pool, Some(upgrade.report(reason, held_by))));
    }
    // The conditions come first, so that they are written even if the API server refuses a Job.
    let reports = reports
        .into_iter()
        .filter_map(|(pool, report)| upgrade_status::write(pool, report, snapshot.now));
    reports.chain(plan.actions).collect()
}

/// Adds a node to its pool's progress. `job` is its upgrade or its conversion.
fn add_node<'a>(
    snapshot: &Snapshot<'_>,
    node: &'a Value,
    job: Option<&'a Value>,
    pools: &mut BTreeMap<&str, PoolUpgrade<'a>>,
) -> Vec<Action> {
    let (name, is_skipped) = (meta::name(node), meta::label(node, SKIP_LABEL) == Some("true"));
    let pool =
        node::pool(node).filter(|it| is_edge(node) && !meta::is_deleting(node) && pools.contains_key(it));
    let running = job.zip(job.and_then(upgrade_job::request));
    if let (None, false, Some((job, request))) = (pool, is_skipped, &running) {
        // The node has left its pool during the upgrade, whose result still tells whether the image works.
        let former = pools
            .values_mut()
            .filter(|it| it.request == *request)
            .max_by_key(|it| it.stored.active);
        if let Some(PoolUpgrade { nodes, .. }) = former {
            let cause = upgrade_job::failure(job, &pods_of(snapshot, job));
            nodes.failure = nodes.failure.take().or(cause.map(|cause| NodeFailure {
                node_name: name.to_owned(),
                cause,
            }));
            nodes.active.push(name.to_owned());
        }
    }
    let mut upgrade = pool.and_then(|it| pools.get_mut(it));
    if let Some(upgrade) = upgrade.take_if(|_| is_skipped) {
        upgrade.nodes.skipped.push(name);
    }
    match (running, upgrade) {
        (Some((job, request)), upgrade) => return track_job(snapshot, node, job, &request, upgrade),
        (None, Some(upgrade)) if image_of(node) == Some(&upgrade.request.image) => {
            upgrade.nodes.upgraded += 1;
            return Vec::from_iter(record_image(node, image_of(node)));
        }
        (None, Some(upgrade)) if is_ready(node) => upgrade.nodes.pending.push((node, job)),
        (None, Some(upgrade)) => upgrade.nodes.offline.push(name),
        (None, None) if is_edge(node) => {}
        (None, None) => return Vec::from_iter(record_image(node, None)),
    }
    Vec::new()
}

fn pods_of<'a>(snapshot: &Snapshot<'a>, job: &Value) -> Vec<&'a Value> {
    let pods = snapshot.pods.iter().map(|pod| &**pod);
    pods.filter(|pod| is_controlled_by(pod, job)).collect()
}

/// Adds a node that has a Job for `request` to its pool's progress, and deletes the Job when it is no longer needed.
fn track_job(
    snapshot: &Snapshot<'_>,
    node: &Value,
    job: &Value,
    request: &Request,
    upgrade: Option<&mut PoolUpgrade<'_>>,
) -> Vec<Action> {
    let pods = pods_of(snapshot, job);
    let is_wanted = upgrade
        .as_ref()
        .is_some_and(|upgrade| upgrade.request == *request);
    let mut started = pods.iter().filter(|pod| upgrade_job::may_have_started(pod));
    let stage = job::stage(job);
    let is_kept = match stage {
        Stage::Succeeded => false,
        Stage::Failed => is_wanted,
        // A node that goes offline after the start keeps its slot, because the new proxy may be the cause.
        Stage::Running if is_wanted => is_ready(node) || started.next().is_some(),
        // A superseded upgrade may finish, but it does not hold up the next one from an offline node.
        Stage::Running => is_ready(node) && started.any(|pod| pod["status"]["phase"] != "Failed"),
    };
    if let Some(PoolUpgrade { nodes, .. }) = upgrade {
        let (name, note) = (meta::name(node), if is_ready(node) { "" } else { " (not ready)" });
        nodes.active.push(format!("{name}{note}"));
        if let Some(cause) = upgrade_job::failure(job, &pods).filter(|_| is_kept) {
            nodes.failure.get_or_insert(NodeFailure {
                node_name: name.to_owned(),
                cause,
            });
        }
    }
    let record = record_image(node, Some(&request.image)).filter(|_| stage == Stage::Succeeded);
    record
        .into_iter()
        .chain(delete_job(job).filter(|_| !is_kept))
        .collect()
}

struct PoolUpgrade<'a> {
    pool: &'a Value,
    request: Request,
    /// The state that the last plan has left.
    stored: ProxyUpgrade,
    own_image: &'a str,
    nodes: Progress<'a>,
}

impl PoolUpgrade<'_> {
    fn report(&self, reason: Reason, held_by: Option<&str>) -> Report {
        let hold = held_by.map(|pool| format!("; pool {pool} has failed"));
        Report {
            reason,
            message: self.request.message_prefix() + &self.nodes.message() + &hold.unwrap_or_default(),
            state: Some(ProxyUpgrade {
                active: !self.nodes.active.is_empty() || self.nodes.failure.is_some(),
                failure: self.nodes.failure.clone(),
                held_by: held_by.map(str::to_owned),
                ..upgrade_status::initial_state(&self.request)
            }),
        }
    }

    /// Returns the pool whose failure this request has waited for, until that pool has the image. Taking it back, or
    /// deleting it, makes the image no better.
    fn held_by(&self, pools: &BTreeMap<&str, Self>) -> Option<&str> {
        let failed = self.stored.held_by.as_deref()?;
        let is_repaired = pools.get(failed).is_some_and(|it| {
            it.request.image == self.request.image
                && it.nodes.upgraded > 0
                && matches!(it.nodes.reason(), Reason::Upgraded | Reason::NodesOffline)
        });
        (!is_repaired).then_some(failed)
    }

    /// Returns the reported failure if its node has left the pool. Its Job goes with it, and the image is no better for that.
    fn failure_of_departed_node(&self, nodes: &[Arc<Value>]) -> Option<NodeFailure> {
        let failure = self.stored.failure.as_ref()?;
        let is_member = |it: &Arc<Value>| {
            meta::name(it) == failure.node_name
                && node::pool(it) == Some(meta::name(self.pool))
                && is_edge(it)
                && !meta::is_deleting(it)
        };
        (!nodes.iter().any(is_member)).then(|| failure.clone())
    }

    fn start_jobs(&self, namespace: &str, plan: &mut Plan) {
        let limit = if self.nodes.upgraded == 0 {
            1
        } else {
            self.request.max_unavailable.get()
        };
        for (node, conversion) in self
            .nodes
            .pending
            .iter()
            .take(limit.saturating_sub(self.nodes.active.len()))
        {
            match conversion {
                Some(job) if meta::has_finalizer(job, NODE_CONVERSION_FINALIZER) => {}
                Some(finished) => plan.actions.extend(delete_job(finished)),
                None => {
                    // If the Job is deleted, the node may have either program.
                    plan.actions.extend(record_image(node, None));
                    let object = upgrade_job::new(&self.request, node, namespace, self.own_image);
                    plan.push(Action::Create {
                        resource: JOBS,
                        object,
                    });
                }
            }
        }
    }
}

/// The edge nodes of a pool, by their state.
#[derive(Default)]
struct Progress<'a> {
    upgraded: usize,
    /// The nodes that have an upgrade Job.
    active: Vec<String>,
    /// The first failure among those.
    failure: Option<NodeFailure>,
    /// The ready nodes that need a Job, each with what is left of its conversion.
    pending: Vec<(&'a Value, Option<&'a Value>)>,
    offline: Vec<&'a str>,
    skipped: Vec<&'a str>,
}

impl Progress<'_> {
    fn reason(&self) -> Reason {
        match (
            &self.failure,
            self.active.len(),
            self.pending.len(),
            self.offline.len(),
        ) {
            (Some(_), ..) => Reason::UpgradeFailed,
            (None, 0, 0, 0) => Reason::Upgraded,
            (None, 0, 0, _) => Reason::NodesOffline,
            (None, 0, ..) => Reason::Waiting,
            (None, ..) => Reason::Upgrading,
        }
    }

    fn message(&self) -> String {
        let Self {
            upgraded,
            active,
            failure,
            pending,
            offline,
            skipped,
        } = self;
        let total = upgraded + active.len() + pending.len() + offline.len();
        let list = |state: &str, names: &[&str]| match names.len() {
            0 => None,
            1..=3 => Some(format!("{state}: {}", names.join(", "))),
            count => Some(format!(
                "{state}: {} and {} more",
                names[..3].join(", "),
                count - 3
            )),
        };
        let active = Vec::from_iter(active.iter().map(String::as_str));
        let parts = [
            Some(format!("{upgraded} of {total} nodes upgraded")),
            list("offline", offline),
            list("skipped", skipped),
            failure
                .as_ref()
                .map(ToString::to_string)
                .or_else(|| list("upgrading", &active)),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join("; ")
    }
}

/// Returns the image that a node's proxy came from, unless it reports another version since: root may have replaced it.
fn image_of(node: &Value) -> Option<&str> {
    let versions = meta::annotation(node, VERSION_ANNOTATION).zip(reported_version(node));
    meta::annotation(node, IMAGE_ANNOTATION).filter(|_| versions.is_none_or(|(then, now)| then == now))
}

fn record_image(node: &Value, image: Option<&str>) -> Option<Action> {
    let version = image.and(reported_version(node).or(meta::annotation(node, VERSION_ANNOTATION)));
    let recorded = [IMAGE_ANNOTATION, VERSION_ANNOTATION].map(|it| meta::annotation(node, it));
    let patch = json!({"metadata": {"annotations": {IMAGE_ANNOTATION: image, VERSION_ANNOTATION: version}}});
    (recorded != [image, version]).then(|| Action::patch(&NODES, node, patch))
}
