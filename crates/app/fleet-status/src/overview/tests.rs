//! Reports of small fleets, built object by object.

use fleet_api::cause::{self, Cause, Group, Reason};
use fleet_api::feed::Feed;
use serde_json::json;

use super::*;

const START: &str = "2026-01-01T00:00:00Z";

fn at(seconds: i64) -> Timestamp {
    START.parse::<Timestamp>().unwrap() + jiff::SignedDuration::from_secs(seconds)
}

fn cond(kind: &str, status: &str, message: &str) -> Value {
    json!({"type": kind, "status": status, "message": message, "lastTransitionTime": START})
}

fn cluster(name: &str, ready: &str) -> Arc<Value> {
    Arc::new(json!({
        "metadata": {"namespace": format!("ns-{name}"), "name": name, "labels": {"site": name}},
        "spec": {"clusterId": name},
        "status": {"useSocket": true, "conditions": [cond("Ready", ready, "no heartbeat")]},
    }))
}

fn web() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"})
}

/// Returns Subscription `default/web` on clusters `a` and `b`, unavailable in the `broken` ones.
fn fleet(broken: &[&str]) -> Snapshot {
    let available = if broken.is_empty() { "True" } else { "False" };
    let mut feed = web();
    feed["feedStatusSummary"] = json!({"available": broken.is_empty()});
    feed["feedStatusDetails"] =
        json!(["a", "b"].map(|it| json!({"clusterId": it, "available": !broken.contains(&it)})));
    let subscription = json!({
        "kind": "Subscription", "metadata": {"namespace": "default", "name": "web", "uid": "u", "generation": 1},
        "spec": {"feeds": [web()]},
        "status": {
            "bindingClusters": ["ns-a/a", "ns-b/b"], "completedReleases": 2 - broken.len(), "aggregatedStatuses": [feed],
            "conditions": [cond("Applied", "True", ""), cond("Available", available, "x; y")],
        },
    });
    Snapshot {
        clusters: Some(vec![cluster("a", "True"), cluster("b", "True")]),
        subscriptions: vec![Arc::new(subscription)],
        now: at(5),
        ..Snapshot::default()
    }
}

fn edit(snapshot: &mut Snapshot, patch: Value) {
    machinery::patch::merge_patch(Arc::make_mut(&mut snapshot.subscriptions[0]), &patch);
}

fn reasons(snapshot: &Snapshot) -> Vec<&'static str> {
    report(snapshot).problems.iter().map(|it| it.reason).collect()
}

fn commands(snapshot: &Snapshot) -> Vec<String> {
    let hints = report(snapshot).problems.into_iter().flat_map(|it| it.hints);
    hints.map(|it| it.command).collect()
}

fn pod(name: &str, status: Value) -> Value {
    json!({"metadata": {"namespace": "shop", "name": name, "creationTimestamp": name}, "status": status})
}

fn waiting(reason: &str) -> Value {
    json!({"containerStatuses": [{"name": "app", "state": {"waiting": {"reason": reason, "message": "m"}}}]})
}

/// Sets this pod as the result of every probe.
fn set_probe_results(snapshot: &mut Snapshot, pod: &Value, events: &[Value]) {
    let failing = FailingPod {
        pod: pod.clone(),
        events: events.to_vec(),
        stateful_set: Value::Null,
    };
    snapshot.pods = probes(snapshot)
        .into_iter()
        .map(|it| (it, Ok(Some(failing.clone()))))
        .collect();
}

#[test]
fn conditions_determine_a_subscriptions_health() {
    let conditions = |all: Value| json!({"status": {"conditions": all}});
    let mut old = cond("Available", "True", "");
    old["observedGeneration"] = json!(0);
    for (patch, expected, healthy) in [
        (json!({}), &[][..], true),
        (json!({"status": null}), &["NotScheduled"], false),
        (
            conditions(json!([cond("Scheduled", "False", "")])),
            &["NotScheduled"],
            false,
        ),
        (conditions(json!([old])), &["Progressing"], false),
        (
            conditions(json!([
                cond("Available", "True", ""),
                cond("Applied", "False", "")
            ])),
            &["NotApplied"],
            false,
        ),
        (
            conditions(json!([
                cond("Available", "True", ""),
                cond("Warnings", "True", "")
            ])),
            &["Warnings"],
            true,
        ),
        (
            json!({"metadata": {"deletionTimestamp": START}}),
            &["Deleting"],
            true,
        ),
        // Clusternet's controllers report only counts.
        (conditions(Value::Null), &[], true),
        (
            json!({"status": {"conditions": null, "completedReleases": 1}}),
            &["NotAvailable"],
            false,
        ),
    ] {
        let mut snapshot = fleet(&[]);
        edit(&mut snapshot, patch.clone());
        assert_eq!(
            (&reasons(&snapshot)[..], report(&snapshot).healthy),
            (expected, healthy),
            "{patch}"
        );
    }
}

#[test]
fn a_subscription_without_feeds_is_a_warning() {
    for patch in [
        json!({"spec": {"feeds": []}}),
        json!({"spec": {"feeds": null}, "status": null}),
    ] {
        let mut snapshot = fleet(&["a", "b"]);
        edit(&mut snapshot, patch);
        assert_eq!(reasons(&snapshot), ["NoFeeds"]);
        assert_eq!(
            commands(&snapshot),
            ["tombolo delete subscription web -n default"]
        );
        assert!(report(&snapshot).healthy);
    }
}

#[test]
fn a_missing_permission_becomes_a_complete_command() {
    let missing = |it: &str| Cause::needs_permission(Some(it), "denied");
    let all = "--allow-all";
    for (causes, clusters, context, flags) in [
        (
            vec![missing("a.io/bs")],
            &["b", "a"][..],
            "b",
            &[all, "--allow a.io/bs"][..],
        ),
        (
            ["nodes", "a.io/bs", "nodes"].map(missing).to_vec(),
            &["a"],
            "a",
            &[all, "--allow a.io/bs --allow nodes"],
        ),
        (
            ["nodes", "rbac.authorization.k8s.io/clusterroles"]
                .map(missing)
                .to_vec(),
            &["a"],
            "a",
            &[all],
        ),
        (vec![Cause::needs_permission(None, "denied")], &["a"], "a", &[all]),
        (vec![missing("a b")], &["unknown"], "CONTEXT", &[all]),
        (
            vec![Reason::Other("is invalid".to_owned()).into()],
            &["a"],
            "",
            &[],
        ),
    ] {
        let (mut snapshot, cause) = (fleet(&["a", "b"]), cause::join(&causes));
        edit(
            &mut snapshot,
            unavailable_because(&[in_clusters(causes, clusters)]),
        );
        let command =
            |it| format!("tombolo join --print-rights {it} | kubectl --context {context} apply -f -");
        assert_eq!(
            commands(&snapshot),
            flags.iter().map(command).collect::<Vec<_>>(),
            "{cause}"
        );
    }
}

#[test]
fn a_cluster_that_is_down_is_not_blamed_on_the_application() {
    let mut snapshot = fleet(&["b"]);
    snapshot.clusters = Some(vec![
        cluster("a", "True"),
        cluster("b", "Unknown"),
        cluster("c", "True"),
    ]);
    (snapshot.now, snapshot.undo_targets) = (at(600), [("u".to_owned(), 1)].into());
    snapshot.tunnels = Some(BTreeSet::from(["a".to_owned()]));
    assert_eq!(
        reasons(&snapshot),
        ["ClusterNotReady", "TunnelLost", "ClustersNotReady"]
    );
    assert!(probes(&snapshot).is_empty() && !commands(&snapshot).join("\n").contains("undo"));
    assert_eq!(
        report(&snapshot).clusters,
        Some(ClusterCounts { total: 3, ready: 1 })
    );
    snapshot.scope = Scope::Subscriptions;
    assert_eq!(reasons(&snapshot), ["ClusterNotReady", "ClustersNotReady"]);
}

#[test]
fn a_rollback_is_suggested_once_a_pod_fails_or_a_minute_has_passed() {
    let undo = ["tombolo rollout undo web -n default --to-revision 1"];
    let mut snapshot = fleet(&["a", "b"]);
    snapshot.undo_targets.insert("u".to_owned(), 1);
    set_probe_results(&mut snapshot, &pod("p", waiting("ContainerCreating")), &[]);
    assert!(commands(&snapshot).is_empty());
    snapshot.now = at(61);
    assert_eq!(commands(&snapshot), undo);
    snapshot.now = at(5);
    set_probe_results(&mut snapshot, &pod("p", waiting("ImagePullBackOff")), &[]);
    assert_eq!(commands(&snapshot), undo);
    assert_eq!(
        serde_json::to_value(&report(&snapshot).problems).unwrap(),
        json!([{
            "severity": "Error", "reason": "NotAvailable", "kind": "Subscription", "objects": ["default/web"],
            "summary": "Subscription default/web is not available in 2 of 2 clusters", "since": START,
            "causes": ["x; y"],
            "pods": [{"feed": "Deployment shop/web", "clusters": ["a", "b"], "namespace": "shop", "pod": "p",
                "container": "app", "reason": "ImagePullBackOff", "message": "m"}],
            "hints": [{"purpose": "Roll back", "command": undo[0]}],
        }])
    );
    snapshot.undo_targets.clear();
    assert!(commands(&snapshot).is_empty());
}

#[test]
fn a_node_that_is_offline_is_no_reason_for_a_rollback() {
    let mut snapshot = fleet(&["a", "b"]);
    (snapshot.now, snapshot.undo_targets) = (at(600), [("u".to_owned(), 1)].into());
    let mut offline = pod("p", json!({}));
    offline["status"] = json!({"phase": "Running", "reason": "NodeNotReady", "message": "Node is not ready"});
    set_probe_results(&mut snapshot, &offline, &[]);
    assert_eq!(reasons(&snapshot), ["NotAvailable"]);
    assert!(commands(&snapshot).is_empty());
}

#[test]
fn an_undo_goes_to_the_last_revision_that_was_available() {
    // Each letter is the content of a revision.
    for (contents, available, is_edited, expected) in [
        ("ab", json!([1]), false, Some(1)),
        ("abc", json!([1]), false, Some(1)),
        ("abcb", json!([1]), false, Some(1)),
        ("abc", json!([1, 2, 3]), false, Some(2)),
        ("ab", json!([1, 2]), true, Some(2)),
        ("ab", json!([]), false, None),
        ("aba", json!([1]), false, None),
        ("aba", json!([1, 2]), false, None),
        ("a", json!([1]), false, None),
    ] {
        let history = Vec::from_iter((1..).zip(contents.chars()).map(|(number, it)| {
            fleet_api::revisions::RevisionSpec {
                number,
                content: it.to_string(),
                ..Default::default()
            }
        }));
        let subscription = json!({"status": {"availableRevisions": available}});
        assert_eq!(
            undo_target(&subscription, &history, is_edited),
            expected,
            "{contents} {available}"
        );
    }
}

#[test]
fn a_rollout_is_undone_only_to_a_revision_that_was_available() {
    let mut snapshot = fleet(&["a"]);
    snapshot.rollouts = vec![Arc::new(json!({
        "kind": "Rollout", "metadata": {"namespace": "default", "name": "web"}, "spec": {"subscription": "web"},
        "status": {"phase": "Failed", "stableVersion": "s", "targetVersion": "t",
            "revisions": [{"version": "s", "number": 4, "commit": "main@1a2b"}]},
    }))];
    let retry = "tombolo rollout retry web -n default";
    assert_eq!(commands(&snapshot), [retry]);
    edit(&mut snapshot, json!({"status": {"availableRevisions": [4]}}));
    let undo = "tombolo rollout undo web -n default  # to revision 4 (main@1a2b)";
    assert_eq!(commands(&snapshot), [undo, retry]);
}

#[test]
fn a_stateful_sets_outdated_pod_must_be_deleted_if_it_fails() {
    let delete = "kubectl --context a -n shop delete pod web-1";
    let undo = "tombolo rollout undo web -n default --to-revision 1";
    for (name, hash, reason, partition, expected) in [
        ("web-1", "old", "ImagePullBackOff", 0, delete),
        ("web-1", "new", "ImagePullBackOff", 0, undo),
        ("web-1", "old", "ContainerCreating", 0, undo),
        ("web-1", "old", "ImagePullBackOff", 2, undo),
        ("a;b-1", "old", "ImagePullBackOff", 0, undo),
    ] {
        let (mut snapshot, mut pod) = (fleet(&["a"]), pod(name, waiting(reason)));
        (snapshot.now, snapshot.undo_targets) = (at(600), [("u".to_owned(), 1)].into());
        meta::set_label(&mut pod, "controller-revision-hash", hash);
        set_probe_results(&mut snapshot, &pod, &[]);
        for failing in snapshot.pods.values_mut().flatten().flatten() {
            failing.stateful_set = json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": partition}}},
                "status": {"updateRevision": "new"}});
        }
        assert_eq!(
            commands(&snapshot),
            [expected],
            "{name} {hash} {reason} {partition}"
        );
    }
}

#[test]
fn reports_why_a_pod_does_not_run() {
    let container =
        |it: Value| json!({"phase": "Running", "containerStatuses": [{"name": "ok", "ready": true}, it]});
    let killed = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
    let event = |reason: &str| json!({"type": "Warning", "reason": reason, "message": "e"});
    let mut unschedulable = cond("PodScheduled", "False", "0/3 nodes");
    unschedulable["reason"] = json!("Unschedulable");
    let mut init = waiting("PodInitializing");
    init["initContainerStatuses"] = json!([
        {"name": "done", "state": {"terminated": {"exitCode": 0}}},
        {"name": "migrate", "state": {"terminated": {"exitCode": 2, "reason": "Error"}}},
    ]);
    for (status, events, expected) in [
        (
            waiting("CreateContainerConfigError"),
            vec![event("Failed")],
            "app CreateContainerConfigError m",
        ),
        (
            container(
                json!({"name": "app", "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": killed}),
            ),
            vec![],
            "app CrashLoopBackOff exit code 137 (OOMKilled)",
        ),
        (
            container(json!({"name": "app", "state": {"running": {}}, "lastState": killed})),
            vec![],
            "app Restarting exit code 137 (OOMKilled)",
        ),
        (
            container(json!({"name": "app", "state": {"running": {}}})),
            vec![event("Unhealthy")],
            "app Unhealthy e",
        ),
        (
            waiting("ContainerCreating"),
            vec![event("FailedMount")],
            "app FailedMount e",
        ),
        (
            waiting("ContainerCreating"),
            vec![event("FailedScheduling")],
            "app ContainerCreating m",
        ),
        (
            container(json!({"name": "app", "state": killed, "lastState": killed})),
            vec![],
            "app CrashLoopBackOff exit code 137 (OOMKilled)",
        ),
        (init, vec![], "migrate Terminated exit code 2 (Error)"),
        (
            json!({"conditions": [unschedulable]}),
            vec![],
            " Unschedulable 0/3 nodes",
        ),
        (
            json!({"phase": "Failed", "reason": "Evicted", "message": "disk"}),
            vec![],
            " Evicted disk",
        ),
        (json!({}), vec![], " Pending "),
    ] {
        let mut snapshot = fleet(&["a"]);
        set_probe_results(&mut snapshot, &pod("p", status), &events);
        let found = report(&snapshot).problems.remove(0).pods.remove(0);
        assert_eq!(
            [found.container.unwrap_or_default(), found.reason, found.message].join(" "),
            expected
        );
    }
}

#[test]
fn the_newest_failing_pod_explains_a_workload() {
    let ready = pod("4", json!({"conditions": [cond("Ready", "True", "")]}));
    let pods = [
        ("1", "ErrImagePull"),
        ("2", "CrashLoopBackOff"),
        ("3", "ContainerCreating"),
    ];
    let mut pods: Vec<Value> = pods.map(|(name, reason)| pod(name, waiting(reason))).to_vec();
    pods.push(ready.clone());
    assert_eq!(meta::name(&failing_pod(pods).unwrap()), "2");
    assert_eq!(failing_pod(vec![ready]), None);
}

#[test]
fn hints_contain_only_valid_names() {
    for (name, expected) in [
        ("p", &["tombolo logs --cluster a -n shop p -c app"][..]),
        ("p; id", &[]),
    ] {
        let mut snapshot = fleet(&["a"]);
        set_probe_results(&mut snapshot, &pod(name, waiting("CrashLoopBackOff")), &[]);
        assert_eq!(commands(&snapshot), expected);
    }
}

#[test]
fn reports_a_member_that_cannot_be_probed() {
    let mut snapshot = fleet(&["b"]);
    snapshot.pods = probes(&snapshot)
        .into_iter()
        .map(|it| (it, Err("forbidden".to_owned())))
        .collect();
    assert_eq!(
        report(&snapshot).problems[0].causes[1],
        "cannot inspect the pods in b: forbidden"
    );
}

#[test]
fn probes_are_limited_and_spread_over_the_subscriptions() {
    let mut snapshot = fleet(&["a", "b"]);
    let copy = |index: usize| {
        let mut copy = Value::clone(&snapshot.subscriptions[0]);
        copy["metadata"]["uid"] = json!(index.to_string());
        Arc::new(copy)
    };
    snapshot.subscriptions = (0..50).map(copy).collect();
    let probes = probes(&snapshot);
    let probed: BTreeSet<&String> = probes.iter().map(|it| &it.subscription).collect();
    assert_eq!((probes.len(), probed.len()), (60, 50));
}

#[test]
fn a_chart_resolves_to_the_workloads_of_its_release() {
    let mut status = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "n", "name": "c"});
    status["observedStatus"] = json!({"workloads": [web()]});
    let found = workloads(
        &Feed::from_value(&status),
        &[json!({"status": {"manifestStatuses": [status]}})],
    );
    assert_eq!(
        found.iter().map(|(_, it)| it.to_string()).collect::<Vec<_>>(),
        ["Deployment shop/web"]
    );
}

#[test]
fn suggests_the_next_rollout_command() {
    for (status, expected, verbs) in [
        (json!({"phase": "Complete"}), &[][..], &[][..]),
        (json!({"phase": "Progressing"}), &[], &[]),
        (
            json!({"phase": "Paused"}),
            &["RolloutPaused"],
            &["rollout resume r"],
        ),
        (
            json!({"phase": "Failed", "targetVersion": "b"}),
            &["RolloutFailed"],
            &["sync web", "rollout retry r"],
        ),
        (
            json!({"phase": "Failed", "stableVersion": "a", "targetVersion": "b"}),
            &["RolloutFailed"],
            &["rollout retry r"],
        ),
        (
            json!({"phase": "RolledBack"}),
            &["RolledBack"],
            &["rollout retry r"],
        ),
        (
            json!({"phase": "Complete", "conditions": [{"type": "Progressing", "reason": "RolloutBlocked"}]}),
            &["RolloutBlocked"],
            &[],
        ),
    ] {
        let mut snapshot = fleet(&[]);
        snapshot.rollouts = vec![Arc::new(json!({
            "kind": "Rollout", "metadata": {"namespace": "default", "name": "r"}, "spec": {"subscription": "web"}, "status": status,
        }))];
        let expected_commands: Vec<String> = verbs
            .iter()
            .map(|it| format!("tombolo {it} -n default"))
            .collect();
        assert_eq!(
            (&reasons(&snapshot)[..], commands(&snapshot)),
            (expected, expected_commands),
            "{status}"
        );
    }
}

/// The healthy fleet with a Globalization that sets `spec.paused` in cluster `a`.
fn with_override(spec: Value) -> Snapshot {
    let object = |spec: Value| json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": "web"}, "spec": spec});
    let mut snapshot = fleet(&[]);
    let mut policy = json!({"kind": "Globalization", "metadata": {"name": "g"}, "spec": {
        "feed": web(), "clusterAffinity": {"matchLabels": {"site": "a"}},
        "overrides": [{"type": "MergePatch", "value": "spec: {paused: true}"}],
    }});
    machinery::patch::merge_patch(&mut policy["spec"], &spec);
    snapshot.globalizations = vec![Arc::new(policy)];
    let labels = [
        ("group", "apps"),
        ("version", "v1"),
        ("kind", "Deployment"),
        ("namespace", "shop"),
        ("name", "web"),
    ];
    let labels =
        BTreeMap::from(labels.map(|(key, value)| (format!("apps.clusternet.io/config.{key}"), value)));
    let manifest = json!({"metadata": {"labels": labels}, "template": object(json!({"replicas": 4}))});
    snapshot
        .templates
        .get_or_insert_default()
        .insert(&Arc::new(manifest));
    snapshot
}

#[test]
fn an_override_without_a_template_is_reported_with_the_likely_feed() {
    for (feed, expected) in [
        (
            json!({"name": "wep"}),
            Some("spec.feed is Deployment shop/wep (apps/v1); did you mean Deployment shop/web (apps/v1)?"),
        ),
        (
            json!({"namespace": null}),
            Some("spec.feed is Deployment web (apps/v1); did you mean Deployment shop/web (apps/v1)?"),
        ),
        (
            json!({"kind": "Job", "name": "x"}),
            Some("spec.feed is Job shop/x (apps/v1)"),
        ),
        (Value::Null, Some("spec.feed is not set")),
        (json!({"apiVersion": "apps/v1beta2"}), None),
    ] {
        let snapshot = with_override(json!({"feed": feed, "overridePolicy": "ApplyNow"}));
        let problems = report(&snapshot).problems;
        assert_eq!(problems.first().map(|it| &*it.causes[0]), expected);
    }
}

#[test]
fn search_lag_and_denied_registrations_are_warnings() {
    let pedia = |name: &str, conditions: Value| {
        Arc::new(json!({"metadata": {"name": name}, "status": {"conditions": conditions}}))
    };
    let mut unreachable = cond("ClusterHealthy", "False", "timeout");
    unreachable["reason"] = json!("NotReachable");
    let request = |status: Value| Arc::new(json!({"spec": {"clusterName": "a"}, "status": status}));
    let report = report(&Snapshot {
        pedia_clusters: vec![
            pedia("a", json!([cond("ResourcesSynced", "True", "")])),
            pedia("b", json!([cond("Ready", "True", "")])),
            pedia("c", json!([unreachable, cond("ResourcesSynced", "False", "")])),
        ],
        requests: vec![
            request(json!({"result": "Approved"})),
            request(json!({"result": "Denied", "errorMessage": fleet_api::clusters::REMOVED_PREFIX})),
            request(json!({"result": "Denied", "errorMessage": "taken"})),
        ],
        ..Snapshot::default()
    });
    let causes: Vec<&String> = report.problems.iter().flat_map(|it| &it.causes).collect();
    assert_eq!(causes, ["a: taken", "c: NotReachable: timeout"]);
    assert_eq!(
        report.search,
        Some(SearchStatus {
            total: 3,
            synced: 2,
            stale_since: Some(at(0))
        })
    );
    assert!(report.healthy);
}

#[test]
fn hub_problems_are_listed_first() {
    let mut snapshot = fleet(&[]);
    let synced = json!({"status": {"conditions": [cond("ResourcesSynced", "True", "")]}});
    snapshot.pedia_clusters = vec![Arc::new(synced)];
    snapshot.hub = HubState {
        is_disk_full: true,
        search_error: Some("not a database".into()),
        ..HubState::default()
    };
    let patch = json!({
        "metadata": {"annotations": {fleet_api::annotations::HOLD_ORPHANS: "restored from a backup"}},
        "spec": {"taints": [{"key": fleet_api::reasons::TAINT_CORDONED}]},
    });
    machinery::patch::merge_patch(Arc::make_mut(&mut snapshot.clusters.as_mut().unwrap()[0]), &patch);
    assert_eq!(
        reasons(&snapshot),
        ["HubDiskFull", "SearchUnavailable", "Cordoned", "OrphansHeld"]
    );
    let report = report(&snapshot);
    assert_eq!((report.healthy, report.search.unwrap().synced), (false, 0));
    assert_eq!(report.problems[3].causes, ["a: restored from a backup"]);
}

#[test]
fn an_interrupted_command_is_an_error() {
    let mut snapshot = fleet(&[]);
    let hold = fleet_api::change_set::Hold::from("apply").change_set("u");
    edit(
        &mut snapshot,
        json!({"metadata": {"annotations": {fleet_api::annotations::CHANGE_SET: hold}}}),
    );
    assert_eq!(reasons(&snapshot), ["Unfinished"]);
}

#[test]
fn reports_retained_clusters_and_successors_when_unschedulable() {
    let mut snapshot = fleet(&[]);
    let mut other = Value::clone(&snapshot.subscriptions[0]);
    other["metadata"]["name"] = json!("next");
    other["status"] = json!({"bindingClusters": ["ns-b/b"], "completedReleases": 1,
        "conditions": [cond("Scheduled", "True", "")]});
    snapshot.subscriptions.push(Arc::new(other));
    let mut unschedulable = cond("Scheduled", "False", "0/2 clusters are available");
    unschedulable["reason"] = json!("Unschedulable");
    edit(&mut snapshot, json!({"status": {"conditions": [unschedulable]}}));
    let problem = report(&snapshot).problems.remove(0);
    assert!(
        problem
            .summary
            .ends_with("keeps its application in the 2 clusters that it had")
    );
    assert_eq!(
        problem.causes[1..],
        [
            "a: kept until a cluster fits, or the Subscription is deleted",
            "b: Subscription default/next takes over what both feed; the rest is kept",
        ]
    );
}

/// Returns causes in some of two clusters.
fn in_clusters(causes: Vec<Cause>, clusters: &[&str]) -> Group {
    Group::new(
        causes,
        (clusters.len(), 2),
        clusters.iter().map(|it| (*it).to_owned()).collect(),
    )
}

fn unavailable_because(groups: &[Group]) -> Value {
    let mut available = cond("Available", "False", "");
    cause::set(&mut available, groups);
    json!({"status": {"conditions": [available]}})
}

fn no_replicas() -> Cause {
    Cause::about(
        Feed::from_value(&web()),
        Reason::Unavailable("has 0 of 2 replicas ready".to_owned()),
    )
}

#[test]
fn failures_come_before_deliveries_and_equal_causes_are_one_entry() {
    let mut snapshot = fleet(&["a"]);
    let template = snapshot.subscriptions.remove(0);
    for index in (0..40).rev() {
        let cause = match index {
            37 => no_replicas(),
            38.. => Reason::Other("the webhook is down".to_owned()).into(),
            _ => Reason::NothingDelivered.into(),
        };
        snapshot.subscriptions.insert(0, template.clone());
        edit(
            &mut snapshot,
            json!({"metadata": {"name": format!("app-{index}")}}),
        );
        edit(
            &mut snapshot,
            unavailable_because(&[in_clusters(vec![cause], &[&format!("c{index}")])]),
        );
    }
    let entries = |snapshot: &Snapshot| {
        Vec::from_iter(
            report(snapshot)
                .problems
                .iter()
                .map(|it| (it.objects.len(), it.in_progress)),
        )
    };
    assert_eq!(
        (entries(&snapshot), report(&snapshot).healthy),
        (vec![(40, true)], false)
    );
    snapshot.now = at(120);
    assert_eq!(entries(&snapshot), [(1, false), (2, false), (37, true)]);
    assert_eq!(
        (&*report(&snapshot).subscriptions[0].name, probes(&snapshot).len()),
        ("app-37", 3)
    );
    snapshot.now = at(600);
    assert_eq!(entries(&snapshot), [(37, false), (1, false), (2, false)]);
}

#[test]
fn an_outage_or_a_pause_does_not_hide_a_known_failure() {
    for (ready, reason, state) in [
        (
            "Unknown",
            Reason::ClusterNotReady("Unknown".to_owned()),
            "ClustersNotReady",
        ),
        ("True", Reason::Paused, "Paused"),
    ] {
        let groups = [reason.into(), no_replicas()].map(|it| in_clusters(vec![it], &["b"]));
        for (groups, state) in [(&groups[..1], state), (&groups[..], "NotAvailable")] {
            let mut snapshot = fleet(&["b"]);
            snapshot.clusters = Some(vec![cluster("a", "True"), cluster("b", ready)]);
            edit(&mut snapshot, unavailable_because(groups));
            let report = report(&snapshot);
            assert_eq!(
                (report.subscriptions[0].state, report.healthy),
                (state, state == "Paused")
            );
        }
    }
}

#[test]
fn an_outdated_agent_is_one_error_that_hides_no_other() {
    let outdated = fleet_api::clusters::OUTDATED_AGENT;
    let group = |texts: &[&str], cluster: &str| {
        let causes = texts
            .iter()
            .map(|it| Cause::from(Reason::Other((*it).to_owned())));
        in_clusters(causes.collect(), &[cluster])
    };
    let only = group(&[outdated], "a");
    let truncated = Group {
        omitted: 1,
        ..only.clone()
    };
    for (groups, team_reason, other) in [
        (vec![only.clone()], "AgentUnsupported", None),
        (vec![only.clone()], "NamespaceConflict", Some("TeamNotReady")),
        (
            vec![only, group(&["no quota"], "b")],
            "AgentUnsupported",
            Some("NotAvailable"),
        ),
        (
            vec![group(&[outdated, "no quota"], "a")],
            "AgentUnsupported",
            Some("NotAvailable"),
        ),
        (vec![truncated], "AgentUnsupported", Some("NotAvailable")),
    ] {
        let mut snapshot = fleet(&["a"]);
        edit(&mut snapshot, unavailable_because(&groups));
        let ready = json!({"type": "Ready", "status": "False", "reason": team_reason, "message": outdated});
        snapshot.teams = vec![Arc::new(json!({
            "metadata": {"name": "shop"}, "spec": {"namespaces": ["shop"], "clusterSelector": {}},
            "status": {"conditions": [ready], "adminNamespaces": ["default"]},
        }))];
        Arc::make_mut(&mut snapshot.clusters.as_mut().unwrap()[0])["status"]["agentVersion"] =
            json!("tombolo/0.5.0");
        let expected = Vec::from_iter(std::iter::once("AgentUnsupported").chain(other));
        assert_eq!(reasons(&snapshot), expected, "{groups:?}");
        assert!(commands(&snapshot)[0].starts_with("tombolo join"));
    }
}

#[test]
fn a_pause_names_its_user_its_start_and_an_agent_that_ignores_it() {
    use fleet_api::pause::{CLUSTER, subscription_key};
    let (mut snapshot, pause) = (fleet(&[]), json!({"by": "admin", "since": START}).to_string());
    edit(
        &mut snapshot,
        json!({"metadata": {"annotations": {subscription_key("ns-b"): pause}}}),
    );
    Arc::make_mut(&mut snapshot.clusters.as_mut().unwrap()[0])["metadata"]["annotations"] =
        json!({CLUSTER: pause});
    let ignored = &report(&snapshot).problems[0];
    assert_eq!((ignored.reason, ignored.objects.len()), ("PauseIgnored", 2));
    for cluster in snapshot.clusters.as_mut().unwrap() {
        Arc::make_mut(cluster)["status"]["features"] = json!([fleet_api::proxies::DEMAND_FEATURE]);
    }
    let causes = Vec::from_iter(report(&snapshot).problems.into_iter().flat_map(|it| it.causes));
    assert_eq!(
        causes,
        ["a", "b"].map(|it| format!("{it}: paused by admin since {START}"))
    );
    assert_eq!(
        commands(&snapshot),
        ["ns-a/a", "ns-b/b --subscription default/web"].map(|it| format!("tombolo clusters resume {it}"))
    );
}

#[test]
fn each_error_of_a_cluster_is_listed_once_and_whole() {
    let names = ["x", "y", "z"];
    let feeds = names.map(|it| json!({"apiVersion": "v1", "kind": "Role", "name": it}));
    let errors = feeds.each_ref().map(Feed::from_value).map(|feed| {
        let error = Reason::Other(feed.name.repeat(400));
        Cause::about(feed, error)
    });
    let mut snapshot = fleet(&["a"]);
    edit(&mut snapshot, json!({"spec": {"feeds": feeds}}));
    let group = Group::new(errors.to_vec(), (1, 1), vec!["a".to_owned()]);
    edit(&mut snapshot, unavailable_because(&[group]));
    let expected = errors.each_ref().map(|it| format!("1 of 1 cluster(s): {it} (a)"));
    assert_eq!(report(&snapshot).problems[0].causes, expected);
    let mut applied = cond("Applied", "False", "");
    cause::set(&mut applied, &[errors.to_vec().into()]);
    let description = json!({
        "metadata": {"namespace": "ns-a", "labels": {fleet_api::labels::SUBSCRIPTION_UID: "u"}},
        "status": {"phase": "Failure", "reason": applied["message"], "conditions": [applied]},
    });
    focus(&mut snapshot, cluster("a", "True"), &[], &[Arc::new(description)]);
    let problem = report(&snapshot).problems.remove(0);
    assert_eq!((problem.causes, problem.in_progress), (expected.into(), false));
}
