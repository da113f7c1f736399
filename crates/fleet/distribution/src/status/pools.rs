//! The health of OpenYurt's workload kinds, which have no condition `Ready`. The fleet does not import their types.

use machinery::json::{items, text};
use machinery::resource::split_api_version;
use serde_json::Value;

use super::health::{condition, require_true_if_present};
use super::report::FeedReport;
use crate::feed::Feed;

/// Returns `None` for any other kind.
pub(super) fn judge(feed: &Feed, status: &Value, generation: Option<i64>) -> Option<FeedReport> {
    let reason = |kind| condition(status, kind).map_or("", |it| text(&it["reason"]));
    let unmet = |kinds: &[&str]| kinds.iter().find_map(|it| require_true_if_present(status, it));
    let shortfall = |part: &str, whole: &str, what: &str| {
        let [part, whole] = [part, whole].map(|it| status[it].as_i64().unwrap_or(0));
        (part < whole).then(|| format!("has {part} of {whole} {what}"))
    };
    let cause = match (split_api_version(&feed.api_version).0, &*feed.kind) {
        ("apps.openyurt.io", "YurtAppSet") => unmet(&["AppDispatched", "AppUpdated", "RolloutComplete"])
            .or_else(|| {
                // A rollout that has deferred the offline pools has verified all others.
                let is_done =
                    reason("RolloutComplete") == "PoolsDeferred" || reason("PoolFound") == "NoFindPools";
                let outdated = shortfall("updatedWorkloads", "totalWorkloads", "pools updated");
                unmet(&["AppReady"]).or(outdated).filter(|_| !is_done)
            }),
        ("apps.openyurt.io", "YurtStaticSet") => unmet(&["Upgraded"])
            .filter(|_| !["AwaitingOTA", "NoStaticPod"].contains(&reason("Upgraded")))
            .or_else(|| shortfall("readyNumber", "totalNumber", "pods ready")),
        ("iot.openyurt.io", "PlatformAdmin") => unmet(&["ConfigmapAvailable", "ComponentAvailable"]),
        _ => return None,
    };
    let observed = items(&status["conditions"])
        .filter_map(|it| it["observedGeneration"].as_i64())
        .max();
    if status.as_object().is_none_or(|it| it.is_empty()) || observed.is_some() && observed < generation {
        return Some(FeedReport::without_numbers(Some(
            "has not observed its latest generation",
        )));
    }
    Some(FeedReport {
        has_failed: reason("RolloutComplete") == "PoolFailed" || reason("Upgraded") == "WorkerFailed",
        cause,
        ..FeedReport::default()
    })
}

#[test]
fn a_pool_workload_is_available_once_its_generation_runs_in_every_pool() {
    use serde_json::json;

    let updated = |count| json!({"totalWorkloads": 2, "updatedWorkloads": count});
    let ready = |count| json!({"totalNumber": 2, "readyNumber": count});
    for (kind, mut status, conditions, expected) in [
        ("YurtAppSet", updated(2), "AppReady True AllWorkloadsReady", None),
        (
            "YurtAppSet",
            updated(1),
            "AppReady True AllWorkloadsReady",
            Some("has 1 of 2 pools updated"),
        ),
        (
            "YurtAppSet",
            updated(2),
            "AppReady False NotAllWorkloadsReady",
            Some("has AppReady=False: NotAllWorkloadsReady"),
        ),
        (
            "YurtAppSet",
            updated(2),
            "AppUpdated False RenderFailed",
            Some("has AppUpdated=False: RenderFailed"),
        ),
        (
            "YurtAppSet",
            updated(1),
            "AppReady False NotAllWorkloadsReady,RolloutComplete True PoolsDeferred",
            None,
        ),
        (
            "YurtAppSet",
            json!({}),
            "AppReady False NoWorkloadFound,PoolFound False NoFindPools",
            None,
        ),
        ("YurtStaticSet", ready(2), "Upgraded False AwaitingOTA", None),
        (
            "YurtStaticSet",
            ready(2),
            "Upgraded False InProgress",
            Some("has Upgraded=False: InProgress"),
        ),
        (
            "YurtStaticSet",
            ready(1),
            "Upgraded True AllNodesUpgraded",
            Some("has 1 of 2 pods ready"),
        ),
        ("PlatformAdmin", json!({}), "ComponentAvailable True ", None),
        (
            "PlatformAdmin",
            json!({}),
            "ComponentAvailable False Unsupported",
            Some("has ComponentAvailable=False: Unsupported"),
        ),
    ] {
        let conditions = conditions.split(',').map(|it| Vec::from_iter(it.split(' ')));
        status["conditions"] = conditions
            .map(|it| json!({"type": it[0], "status": it[1], "reason": it[2], "observedGeneration": 1}))
            .collect();
        let group = if kind == "PlatformAdmin" { "iot" } else { "apps" };
        let feed =
            Feed::from_value(&json!({"apiVersion": format!("{group}.openyurt.io/v1beta1"), "kind": kind}));
        let cause = |status, generation| judge(&feed, status, Some(generation)).unwrap().cause;
        assert_eq!(cause(&status, 1).as_deref(), expected);
        assert!(cause(&status, 2).is_some() && cause(&Value::Null, 1).is_some());
    }
}
