//! Fuzz test bodies: nothing that members write about themselves may cause a panic.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use crate::lifecycle::init::Init;
use crate::{lifecycle, registration};

/// Runs the plans on a JSON array of a ClusterRegistrationRequest, a ManagedCluster, its namespace and an object that
/// stands in for every related kind.
pub fn fuzz_plans(bytes: &[u8]) {
    let Ok(Value::Array(parts)) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let part = |index: usize| parts.get(index).cloned();
    let view = registration::plan::View {
        is_uninvited: false,
        suffix: "x7k2p".to_owned(),
        request: part(0).unwrap_or_default(),
        waits_for_init: true,
        now: Timestamp::UNIX_EPOCH,
        namespace: part(2),
        cluster: part(1),
        name_conflict: part(1),
        service_account: part(3),
        token: part(3),
        ca: part(3).map(|it| it.to_string()),
        further_cas: String::new(),
        cluster_role: part(3),
        cluster_role_binding: part(3),
        role: part(3),
        role_binding: part(3),
    };
    let fresh = registration::plan::View {
        cluster: None,
        ..view.clone()
    };
    let cluster = part(1).unwrap_or_default();
    let others = [Arc::new(part(3).unwrap_or_default())];
    let inits = [
        Init::Off,
        Init::On {
            bases: &others,
            descriptions: &others,
        },
    ];
    let plan_health = |init| {
        lifecycle::plan::plan(&lifecycle::plan::View {
            cluster: &cluster,
            now: Timestamp::UNIX_EPOCH,
            heartbeat_age: std::time::Duration::ZERO,
            init,
        })
    };
    let plans = [
        registration::plan::plan(&view),
        registration::plan::plan(&fresh),
        registration::plan::maintain(&view),
        lifecycle::deregister::plan(&lifecycle::deregister::View {
            withdrawals: Vec::new(),
            subscriptions: Vec::new(),
            cluster: cluster.clone(),
            is_only_cluster: true,
            namespace: part(2),
            bases: Vec::new(),
            descriptions: Vec::new(),
            request: part(0),
            role: part(3),
            binding: part(3),
            credential: part(3),
            access: Vec::new(),
            remaining: part(3)
                .map(|it| (fleet_api::kubernetes::SECRETS, it))
                .into_iter()
                .collect(),
        }),
    ];
    drop((plans, inits.map(plan_health)));
}
