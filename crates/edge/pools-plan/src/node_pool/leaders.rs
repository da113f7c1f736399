//! The election of a pool's leaders, whose edge proxies watch the pool-scope resources for all its nodes.
//!
//! A leader change makes every proxy in the pool relist, so the election is sticky: a leader stays while it is ready,
//! and while its pool is disconnecting, offline or reconnecting.

use std::sync::Arc;

use edge_api::NODE_POOLS;
use edge_api::node_pool::{Leader, NodePool, SpecView};
use edge_api::view::{List, unsigned};
use jiff::{SignedDuration, Timestamp};
use machinery::reconcile::{Action, Next, Plan};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::stable_hash;
use crate::node;

const LEADER_READY_CONDITION: &str = "LeaderReady";
/// A leader is replaced only after it has been not ready for this long, and only by a node that has been ready for
/// this long. The delay is needed because the nodes of a pool that loses or regains its link do not all change
/// readiness at once.
const STABILIZATION_WINDOW: SignedDuration = SignedDuration::from_secs(30);

/// A leader candidate, whether or not it is ready.
struct Candidate<'a> {
    name: &'a str,
    address: &'a str,
    is_ready: bool,
    /// The remaining [`STABILIZATION_WINDOW`] time, for a node whose readiness has only just changed.
    stable_in: Option<SignedDuration>,
}

/// Returns whether a Node update can change the plan.
pub fn is_relevant_node_update(old: &Value, new: &Value) -> bool {
    node::is_ready(old) != node::is_ready(new)
        || node::internal_ip(old) != node::internal_ip(new)
        || meta::labels(old) != meta::labels(new)
        || meta::is_deleting(old) != meta::is_deleting(new)
}

/// Elects the leaders among a pool's nodes, and reports them in its status.
pub fn plan(pool: &Value, nodes: &[Arc<Value>], now: Timestamp) -> Plan {
    let (spec, status) = (NodePool::view(pool).spec(), NodePool::view(pool).status());
    let stored = status.leader_endpoints();
    let mut plan = Plan::default();
    let mut conditions = status.conditions().as_slice().to_vec();
    let mut leaders = Vec::new();
    if spec.enable_leader_election() == Some(true) {
        let leader_count = unsigned(spec.leader_replicas()).unwrap_or(1_usize).max(1);
        let mut eligible: Vec<Candidate> = nodes
            .iter()
            .filter_map(|node| to_candidate(spec, node, now))
            .collect();
        eligible.sort_by_cached_key(|it| (stable_hash(meta::name(pool), it.name), it.name));
        let elected = elect(stored, &eligible, leader_count);
        if elected.iter().any(|it| !it.is_ready)
            && let Some(wait) = eligible.iter().filter_map(|it| it.stable_in).min()
        {
            plan.next = Next::RequeueAfter(wait.unsigned_abs());
        }
        leaders.extend(
            elected
                .iter()
                .map(|it| json!({"nodeName": it.name, "address": it.address})),
        );
        conditions = conditions::merge(
            &conditions,
            leader_ready_condition(pool, &elected, leader_count, now),
        );
    } else {
        conditions.retain(|condition| condition["type"] != LEADER_READY_CONDITION);
    }

    let is_leader_num_current = unsigned::<usize>(status.leader_num()).unwrap_or(0) == leaders.len();
    if leaders == stored.as_slice() && is_leader_num_current && conditions == status.conditions().as_slice() {
        return plan;
    }
    let mut patch = json!({"leaderEndpoints": leaders, "leaderNum": leaders.len(), "conditions": conditions});
    if leaders != stored.as_slice() {
        patch["leaderLastElectedTime"] = json!(conditions::time(now));
    }
    plan.push(Action::patch_status(&NODE_POOLS, pool, patch));
    plan
}

fn to_candidate<'a>(spec: SpecView<'_>, node: &'a Value, now: Timestamp) -> Option<Candidate<'a>> {
    let mut required_labels = spec.leader_node_label_selector().iter();
    let is_marked = required_labels.all(|(key, value)| meta::label(node, key) == Some(value));
    if meta::is_deleting(node) || (spec.leader_election_strategy() == Some("mark") && !is_marked) {
        return None;
    }
    let is_ready = node::is_ready(node);
    let since = node::ready_condition(node)["lastTransitionTime"]
        .as_str()
        .and_then(|time| time.parse().ok());
    // The node's clock may be far ahead of ours.
    let age = since
        .map(|since| now.duration_since(since))
        .filter(|age| age.abs() < STABILIZATION_WINDOW);
    Some(Candidate {
        name: meta::name(node),
        address: node::internal_ip(node)?,
        is_ready,
        stable_in: age.map(|age| STABILIZATION_WINDOW - age),
    })
}

/// Returns the retained leaders in their existing order, followed by the newly elected leaders.
fn elect<'a>(
    stored: List<'_, Leader>,
    eligible: &'a [Candidate<'a>],
    leader_count: usize,
) -> Vec<&'a Candidate<'a>> {
    let leader_index = |node: &Candidate| stored.iter().position(|leader| leader.node_name() == node.name);
    let is_pool_up = eligible.iter().any(|it| it.is_ready && it.stable_in.is_none());
    let mut elected: Vec<&Candidate> = eligible
        .iter()
        .filter(|it| it.is_ready || (leader_index(it).is_some() && (!is_pool_up || it.stable_in.is_some())))
        .collect();
    elected.sort_by_key(|candidate| {
        (
            leader_index(candidate).is_none(),
            !candidate.is_ready,
            leader_index(candidate),
            candidate.stable_in.is_some(),
        )
    });
    elected.truncate(leader_count);
    elected.sort_by_key(|it| leader_index(it).unwrap_or(usize::MAX));
    elected
}

fn leader_ready_condition(
    pool: &Value,
    elected: &[&Candidate],
    leader_count: usize,
    now: Timestamp,
) -> Value {
    let ready = elected.iter().filter(|it| it.is_ready).count();
    let (status, reason, message) = if elected.is_empty() {
        let selected = if NodePool::view(pool).spec().leader_election_strategy() == Some("mark") {
            " that leaderNodeLabelSelector selects"
        } else {
            ""
        };
        (
            "False",
            "NoCandidate",
            format!("no node of the pool{selected} is ready and has an InternalIP"),
        )
    } else if ready == 0 {
        (
            "False",
            "LeaderNotReady",
            "the leaders are not ready; they are replaced after 30 s if another node has been ready for 30 s"
                .to_owned(),
        )
    } else {
        (
            "True",
            "LeaderElected",
            format!("{ready} of {leader_count} leaders are ready"),
        )
    };
    json!({
        "type": LEADER_READY_CONDITION, "status": status, "reason": reason, "message": message,
        "observedGeneration": meta::generation(pool), "lastTransitionTime": conditions::time(now),
    })
}
