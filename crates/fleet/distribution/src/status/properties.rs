//! Checks that status from shared rows, which are derived only when an object changes, equals a full computation.

use proptest::prelude::*;

use super::*;
use crate::rows::Rows;

const CLUSTERS: usize = 6;

fn templates(replicas: u8) -> [Value; 3] {
    let object = |api_version: &str, kind: &str, spec: Value| json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "shop", "name": "web"}, "spec": spec});
    [
        object("apps/v1", "Deployment", json!({"replicas": replicas})),
        object("v1", "Service", json!({})),
        object("batch/v1", "Job", json!({})),
    ]
}

/// Returns a cluster's Description, with each aspect chosen by one number. `time` differs among clusters, and no row has it.
fn description(cluster: usize, [replicas, ready, phase, job, extra]: [u8; 5], time: usize) -> Arc<Value> {
    let objects = templates(replicas);
    let statuses = [
        json!({"observedGeneration": 1 + extra % 2, "replicas": 2, "updatedReplicas": 2, "readyReplicas": ready, "availableReplicas": ready,
            "conditions": [{"type": "Progressing", "status": if job == 2 { "False" } else { "True" }, "lastUpdateTime": time}]}),
        json!({"loadBalancer": if extra == 1 { json!({}) } else { json!({"ingress": [{"ip": time}]}) }}),
        json!({"conditions": [{"type": (["Complete", "Failed", "Suspended"][usize::from(job)]), "status": "True"}]}),
    ];
    let reported = objects
        .iter()
        .zip(statuses)
        .take(if extra == 2 { 2 } else { 3 })
        .map(|(object, status)| {
            let mut entry = Feed::from_object(object).to_value();
            entry["observedStatus"] = status;
            entry
        });
    let raw = objects
        .iter()
        .map(|it| fleet_api::entry::Entry::Object(it.clone()).to_raw());
    let status = json!({
        "phase": if phase == 2 { "Failure" } else { "Success" }, "observedGeneration": if phase == 1 { 1 } else { 2 },
        "reason": if phase == 2 { format!("Description ns-{cluster}/app failed") } else { String::new() },
        "conditions": [], "manifestStatuses": Vec::from_iter(reported),
    });
    Arc::new(
        json!({"metadata": {"namespace": format!("ns-{cluster}"), "name": "app-generic", "generation": 2},
        "spec": {"deployer": "Generic", "raw": Vec::from_iter(raw)}, "status": status}),
    )
}

/// Returns the writes to the Subscription and its templates, and the number of groups.
fn plans(rows: &[Arc<DescriptionRow>], descriptions: &[Arc<Value>], offline: usize) -> (Vec<Plan>, usize) {
    let feeds = templates(2).map(|it| Feed::from_object(&it).to_value());
    let bound = Vec::from_iter((0..CLUSTERS).map(|it| format!("ns-{it}/{it}")));
    let view = View {
        subscription: &json!({"metadata": {"name": "app"}, "spec": {"feeds": feeds}, "status": {"bindingClusters": bound}}),
        descriptions: rows,
        bases: &[],
        is_outdated: &|_| false,
        cluster: &|_, name| {
            let ready = if name == offline.to_string() {
                "Unknown"
            } else {
                "True"
            };
            Some(Arc::new(
                json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}}),
            ))
        },
        template: &|_| Some(Arc::new(json!({}))),
        generation: None,
        revision: None,
        dependency_problem: None,
        now: Timestamp::UNIX_EPOCH,
    };
    let reads = std::cell::RefCell::new(std::collections::BTreeSet::new());
    let description = |row: &DescriptionRow| {
        assert!(
            reads.borrow_mut().insert(row.namespace.to_string()),
            "a Description is read again"
        );
        descriptions
            .iter()
            .find(|it| *meta::namespace(it) == *row.namespace)
            .cloned()
    };
    let mut lookups = template::Lookups::new(&|namespace| namespace != "ns-4", &description);
    let clusters = Clusters::new(&view);
    let for_templates = templates(2).map(|it| {
        let manifest = json!({"metadata": {"name": "m", "generation": 1}, "template": it});
        template::plan(&manifest, &[template::fold(&clusters, &manifest, &mut lookups)])
    });
    (
        for_templates.into_iter().chain([plan(&view)]).collect(),
        clusters.groups.len(),
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn incremental_status_equals_a_full_computation(
        states in prop::array::uniform3(prop::array::uniform5(0..3_u8)),
        changes in prop::collection::vec((0..CLUSTERS, 0..3_usize, 0..2 * CLUSTERS), 12),
    ) {
        let mut shared = Rows::default();
        let mut descriptions = Vec::from_iter((0..CLUSTERS).map(|it| description(it, [2, 2, 0, 0, 0], it)));
        let mut rows = Vec::from_iter(descriptions.iter().map(|it| Arc::new(shared.description(it, None))));
        prop_assert_eq!(plans(&rows, &descriptions, CLUSTERS).1, 1, "clusters in one state are one group");
for (time, (cluster, state, offline)) in changes.into_iter().enumerate() {
            descriptions[cluster] = description(cluster, states[state], time);
            rows[cluster] = Arc::new(shared.description(&descriptions[cluster], None));
            let fresh = Vec::from_iter(descriptions.iter().map(|it| Arc::new(DescriptionRow::new(it))));
            let (incremental, _) = plans(&rows, &descriptions, offline);
            prop_assert_eq!((incremental, CLUSTERS), plans(&fresh, &descriptions, offline));

        }
    }
}
