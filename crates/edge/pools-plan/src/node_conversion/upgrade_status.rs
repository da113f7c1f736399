//! Reads and writes what a NodePool's status says about its upgrade: the state, and the condition for people.

use edge_api::NODE_POOLS;
use edge_api::node_pool::{NodePool, ProxyUpgrade};
use edge_api::proxy_upgrade::{CONDITION, Reason, Request};
use jiff::Timestamp;
use machinery::conditions;
use machinery::json::text;
use machinery::patch::merge_diff;
use machinery::reconcile::Action;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::upgrade::new_condition;

pub(super) struct Report {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// `None` if the request cannot be carried out.
    pub(super) state: Option<ProxyUpgrade>,
}

/// Returns the state of a request that has not begun.
pub(super) fn initial_state(request: &Request) -> ProxyUpgrade {
    ProxyUpgrade {
        image: request.image.clone(),
        revision: request.revision.cast_signed(),
        ..ProxyUpgrade::default()
    }
}

/// Returns the pool's state for this request.
pub(super) fn state(pool: &Value, request: &Request) -> ProxyUpgrade {
    let initial = initial_state(request);
    let stored = ProxyUpgrade::deserialize(NodePool::view(pool).status().proxy_upgrade().json());
    let stored = stored
        .ok()
        .filter(|it| it.image == initial.image && it.revision == initial.revision);
    stored.unwrap_or(initial)
}

/// Writes the condition and the state together, or removes both.
pub(super) fn write(pool: &Value, report: Option<Report>, now: Timestamp) -> Option<Action> {
    let status = NodePool::view(pool).status();
    let (old_conditions, old_state) = (status.conditions().as_slice(), status.proxy_upgrade().json());
    let (conditions, state) = match report {
        Some(Report {
            reason,
            message,
            state,
        }) => {
            let condition = new_condition(
                CONDITION,
                reason == Reason::Upgraded,
                text(&json!(reason)),
                &message,
                now,
            );
            (conditions::merge(old_conditions, condition), json!(state))
        }
        None => (
            old_conditions
                .iter()
                .filter(|it| it["type"] != CONDITION)
                .cloned()
                .collect(),
            Value::Null,
        ),
    };
    (conditions != old_conditions || state != *old_state).then(|| {
        let status = json!({"conditions": conditions, "proxyUpgrade": merge_diff(old_state, &state)});
        Action::patch_status(&NODE_POOLS, pool, status)
    })
}
