//! The size limit of a status.

use super::*;

/// Returns a Subscription with these numbers of clusters and Deployments, and its clusters' reports. `ready_in` returns
/// how many of a Deployment's 3 replicas are ready.
fn fleet(clusters: usize, feeds: usize, ready_in: impl Fn(usize, usize) -> i64) -> (Value, Vec<Arc<Value>>) {
    let feeds: Vec<Value> = (0..feeds)
        .map(|feed| json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": format!("web-{feed}")}))
        .collect();
    let bound: Vec<String> = (0..clusters)
        .map(|cluster| format!("ns-edge-{cluster:05}/edge-{cluster:05}"))
        .collect();
    let reports = (0..clusters).map(|cluster| {
        let entries = feeds.iter().enumerate().map(|(index, feed)| {
            let ready = ready_in(cluster, index);
            let mut entry = feed.clone();
            entry["observedStatus"] = json!({"observedGeneration": 1, "replicas": 3, "updatedReplicas": 3,
                "readyReplicas": ready, "availableReplicas": ready, "unavailableReplicas": 3 - ready});
            entry
        });
        let entries: Vec<Value> = entries.collect();
        Arc::new(
            json!({"metadata": {"namespace": format!("ns-edge-{cluster:05}"), "name": "app-x-generic"},
            "status": {"phase": "Success", "manifestStatuses": entries}}),
        )
    });
    let reports = reports.collect();
    let subscription = json!({"kind": "Subscription",
        "metadata": {"namespace": "default", "name": "app", "uid": "u", "resourceVersion": "1"},
        "spec": {"feeds": feeds}, "status": {"bindingClusters": bound}});
    (subscription, reports)
}

#[test]
fn truncates_the_status_of_5000_clusters() {
    let (mut subscription, reports) = fleet(5_000, 2, |cluster, feed| match (cluster, feed) {
        (7 | 9, 0) => 1,
        (cluster, 0) if cluster % 100 == 50 => 0,
        _ => 3,
    });
    let status = written(&subscription, &reports);
    assert!(shorten::size(&status) <= 100_000, "{}", shorten::size(&status));
    assert_eq!(status["completedReleases"], 4_948);
    let web = &status["aggregatedStatuses"][0];
    assert_eq!(web["feedStatusSummary"]["available"], false);
    assert_eq!(
        web["feedStatusSummary"]["replicaStatus"]["readyReplicas"],
        3 * 5_000 - 2 * 2 - 3 * 50
    );
    let listed: Vec<&str> = web["feedStatusDetails"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|detail| detail["available"] == false)
        .map(|detail| detail["clusterName"].as_str().unwrap())
        .collect();
    assert!(
        listed.contains(&"edge-00007") && listed.contains(&"edge-00009") && listed.contains(&"edge-00050")
    );
    assert_eq!(
        listed.len(),
        12,
        "both clusters with the rare cause, and ten with the common one"
    );
    assert_eq!(
        condition(&status, "Available")["message"],
        "50 of 5000 cluster(s): Deployment shop/web-0 has 0 of 3 replicas ready (edge-00050, edge-00150, \
         edge-00250, …); 2 of 5000 cluster(s): Deployment shop/web-0 has 1 of 3 replicas ready (edge-00007, \
         edge-00009)"
    );
    assert_eq!(
        condition(&status, "Shortened")["message"],
        "details are truncated to the first examples of each cause: 32 of 10000 in all, and 2 of 2 feed(s); \
         totals cover all clusters"
    );
    // Once written, the status is stable, and `Shortened` is removed when everything fits again.
    for (field, value) in status.as_object().unwrap() {
        subscription["status"][field] = value.clone();
    }
    assert_eq!(run(&subscription, &reports), Plan::default());
    subscription["status"]["bindingClusters"] = json!(["ns-edge-00001/edge-00001"]);
    let status = written(&subscription, &reports);
    let kinds: Vec<&Value> = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["type"])
        .collect();
    assert_eq!(kinds, ["Applied", "Available", "Ready"]);
}

#[test]
fn a_status_that_cannot_be_stored_leaves_the_old_one() {
    let (mut subscription, reports) = fleet(20, 1, |_, _| 3);
    subscription["spec"]["pad"] = json!("x".repeat(MAX_OBJECT_BYTES));
    let plan = run(&subscription, &reports);
    assert!(!plan.has_writes());
    let Next::Blocked(message) = &plan.next else {
        panic!()
    };
    assert!(
        message.contains("status not updated") && message.contains("1400000"),
        "{message}"
    );
    let [Action::Event { reason, note, .. }] = plan.actions.as_slice() else {
        panic!()
    };
    assert_eq!(
        (reason.as_str(), note),
        (reasons::FAILED_AGGREGATE_STATUS, message)
    );
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(12))]

    /// For any clusters, feeds and reports, the status is bounded, independent of input order, and has exact sums.
    #[test]
    fn is_bounded_and_deterministic(clusters in 0_usize..300, feeds in 0_usize..30, seed in 0_usize..1_000) {
        let ready_in = |cluster: usize, feed: usize| ((cluster * 31 + feed * 17 + seed) % 5).min(3) as i64;
        let (subscription, mut reports) = fleet(clusters, feeds, ready_in);
        let status = written(&subscription, &reports);
        proptest::prop_assert!(shorten::size(&status) <= 100_000);
        proptest::prop_assert!(shorten::size(&status["aggregatedStatuses"]) <= shorten::BUDGET);
        reports.reverse();
        proptest::prop_assert_eq!(&written(&subscription, &reports), &status);
        for (feed, entry) in status["aggregatedStatuses"].as_array().into_iter().flatten().enumerate() {
            let ready: i64 = (0..clusters).map(|cluster| ready_in(cluster, feed)).sum();
            let actual = entry["feedStatusSummary"]["replicaStatus"]["readyReplicas"].as_i64();
            proptest::prop_assert_eq!(actual.unwrap_or(0), ready);
        }
    }
}

#[test]
fn truncation_prefers_unavailable_feeds() {
    let (subscription, reports) = fleet(2, 1_000, |_, feed| if feed == 900 { 0 } else { 3 });
    let status = written(&subscription, &reports);
    assert!(shorten::size(&status) <= 100_000);
    let feeds = status["aggregatedStatuses"].as_array().unwrap();
    assert!(feeds.len() < 1_000);
    let unavailable = feeds.iter().find(|feed| feed["name"] == "web-900").unwrap();
    assert_eq!(unavailable["feedStatusDetails"].as_array().unwrap().len(), 2);
    assert!(
        condition(&status, "Shortened")["message"]
            .as_str()
            .unwrap()
            .contains(&format!("{} of 1000 feed(s)", feeds.len()))
    );
}
