//! The bodies of the fuzz targets. Parsing untrusted bytes must never panic.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::capacity::{Namespace, Requirements};
use crate::predict;
use crate::{
    ClusterKey, Config, Decision, Fleet, Inventory, Snapshot, Subscription, decide, place, status_patch,
};

/// Parses the input as a predictor's response, and as requirements that also serve as the node and the pod.
pub fn fuzz_predict(bytes: &[u8]) {
    if let Ok(estimate) = predict::parse_response(200, bytes) {
        let body = predict::response_body(&estimate).to_string();
        assert_eq!(
            predict::parse_response(200, body.as_bytes()).map(|it| it.room()),
            Ok(estimate.room())
        );
    }
    let value = serde_json::from_slice::<Value>(bytes).unwrap_or_default();
    if let Ok(requirements) = Requirements::from_value(&value) {
        let objects = std::slice::from_ref(&value);
        let namespace = Namespace {
            own_pods: objects,
            quotas: objects,
            limit_ranges: objects,
        };
        requirements.estimate([&value], [&value], &namespace, jiff::Timestamp::UNIX_EPOCH);
    }
}

/// Parses a JSON array of a Subscription, a FeedInventory, a configuration and ManagedClusters, and schedules it.
pub fn fuzz_place(bytes: &[u8]) {
    let Ok(Value::Array(parts)) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let part = |index: usize| parts.get(index).unwrap_or(&Value::Null);
    let Ok(subscription) = Subscription::from_value(part(0)) else {
        return;
    };
    let inventory = Inventory::from_value(part(1));
    let config = Config::parse(part(2)).unwrap_or_default();
    let clusters: Fleet = parts.iter().skip(3).filter_map(|it| config.cluster(it)).collect();
    let Some(profile) = config
        .profile(&subscription.scheduler_name)
        .or_else(|| config.profile("default"))
    else {
        return;
    };
    let snapshot = Snapshot {
        inventory: Some(&inventory),
        percentage_to_score: config.percentage_to_score,
        start: bytes.len(),
        now: jiff::Timestamp::from_second(bytes.len() as i64).ok(),
        ..Snapshot::new(&subscription, &clusters, profile)
    };
    let capacity = Vec::from_iter(inventory.feeds.iter().map(|entry| entry.desired.map(Into::into)));
    let predictions = if let Decision::Predict(requested) = decide(&snapshot).decision {
        let prediction = |key: &&ClusterKey| (ClusterKey::clone(key), Ok(capacity.clone()));
        requested.iter().map(prediction).collect()
    } else {
        BTreeMap::new()
    };
    let snapshot = Snapshot {
        predictions: &predictions,
        ..snapshot
    };
    let placement = place(&snapshot);
    assert_eq!(
        placement.decision,
        decide(&snapshot).decision,
        "`place` and `decide` must agree"
    );
    assert!(
        !matches!(placement.decision, Decision::Predict(_)),
        "all requested predictions were supplied"
    );
    if let Decision::Bind { binding, .. } = placement.decision {
        assert!(
            status_patch(&Value::Null, &binding).is_some(),
            "an empty status lacks a binding"
        );
    }
}
