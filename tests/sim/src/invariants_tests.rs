//! Tests a healthy world, and for each invariant a broken world that only this invariant must catch.

use serde_json::json;

use super::*;
use fleet_api::annotations;

use crate::world::Write;

/// Returns the writes that set up a fleet of two clusters with an application, as cluster and object.
fn setup_writes() -> Vec<(&'static str, Value)> {
    let deployment = |replicas: u64| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "nginx", "namespace": "web"}, "spec": {"replicas": replicas}})
    };
    let raw = |replicas: u64| {
        use base64::Engine as _;
        json!([base64::engine::general_purpose::STANDARD.encode(deployment(replicas).to_string())])
    };
    let feed = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "web", "name": "nginx"});
    let labels = json!({"apps.clusternet.io/subs.uid": "s", "apps.clusternet.io/config.uid": "b"});
    let mut writes = vec![(
        HUB,
        json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Manifest",
            "metadata": {"name": "deployments.web.nginx", "namespace": "templates", "uid": "t"}}),
    )];
    for (name, cluster_namespace) in [("one", "ns-one"), ("two", "ns-two")] {
        writes.extend([
            (
                HUB,
                json!({"apiVersion": "clusters.clusternet.io/v1beta1", "kind": "ManagedCluster",
                    "metadata": {"name": name, "namespace": cluster_namespace, "uid": name, "labels": {"demo": "nginx"}},
                    "status": {"nodeStatistics": {"readyNodes": 1},
                        "conditions": [{"type": "Ready", "status": "True"}]}}),
            ),
            (
                HUB,
                json!({"apiVersion": "clusters.clusternet.io/v1beta1", "kind": "ClusterRegistrationRequest",
                    "metadata": {"name": name, "uid": format!("request-{name}")}}),
            ),
            (
                HUB,
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": cluster_namespace, "uid": cluster_namespace,
                    "labels": {"clusters.clusternet.io/cluster-id": name}}}),
            ),
        ]);
    }
    let detail = |name: &str, ready: u64| json!({"clusterName": name, "available": true, "replicaStatus": {"replicas": ready, "readyReplicas": ready}});
    let mut status = feed.clone();
    status["feedStatusDetails"] = json!([detail("one", 3), detail("two", 3)]);
    status["feedStatusSummary"] =
        json!({"available": true, "replicaStatus": {"replicas": 6, "readyReplicas": 6}});
    writes.push((
        HUB,
        json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Subscription",
            "metadata": {"name": "nginx", "namespace": "default", "uid": "s", "generation": 1,
                "annotations": {"apps.tombolo.io/min-available": "80%"}},
            "spec": {"schedulingStrategy": "Dividing", "feeds": [feed],
                "subscribers": [{"clusterAffinity": {"matchLabels": {"demo": "nginx"}}}]},
            "status": {"bindingClusters": ["ns-one/one", "ns-two/two"],
                "conditions": [{"type": "Applied", "status": "True", "message": "all"}],
                "replicas": {"apps/v1/Deployment/web/nginx": [3, 3]}, "aggregatedStatuses": [status]}}),
    ));
    for (name, cluster_namespace) in [("one", "ns-one"), ("two", "ns-two")] {
        let metadata = |kind: &str| {
            json!({"name": "nginx", "namespace": cluster_namespace, "generation": 1,
            "uid": if kind == "Base" { "b" } else { "d" }, "labels": labels})
        };
        writes.push((
            HUB,
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Base", "metadata": metadata("Base")}),
        ));
        writes.push((
            HUB,
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Description",
                "metadata": metadata("Description"), "spec": {"raw": raw(3)}}),
        ));
        writes.push((
            name,
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "web", "uid": "web"}}),
        ));
        let mut live = deployment(3);
        live["metadata"]["uid"] = json!("live");
        live["metadata"]["annotations"] =
            json!({annotations::OWNED_BY_DESCRIPTION: format!("{cluster_namespace}.nginx")});
        live["status"] = json!({"replicas": 3, "readyReplicas": 3});
        writes.push((name, live));
        for pod in ["a", "b", "c"] {
            writes.push((
                name,
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod, "namespace": "web", "uid": pod}}),
            ));
        }
        writes.push((
            name,
            json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "b"},
                "metadata": {"name": "theirs", "namespace": FOREIGN_NAMESPACE, "uid": "theirs"}}),
        ));
    }
    writes
}

fn goal() -> Goal {
    let both = ["one", "two"].map(str::to_owned);
    Goal {
        fleet: both.clone().map(|name| (name, 1)).into(),
        application: Some(Application {
            weights: both.map(|name| (name, 1)).into(),
            divided: true,
            replicas: 6,
            notes: BTreeMap::new(),
            objects: vec![crate::world::deployment("web", "nginx")],
        }),
    }
}

/// Applies a write at a time, and returns the violations.
fn write(world: &mut World, at: u64, cluster: &str, key: &Key, new: Option<&Value>) -> Vec<String> {
    let bytes = new.map(|new| new.to_string().into_bytes());
    let mut violations = Vec::new();
    let write = Write {
        at,
        cluster,
        key,
        new: bytes.as_deref(),
    };
    world.write(&write, |world, change| {
        violations.extend(WRITE_CHECKS.iter().filter_map(|check| check(world, change)));
    });
    violations
}

fn healthy_world() -> World {
    let mut world = World::default();
    for (at, (cluster, object)) in (0..).zip(setup_writes()) {
        let violations = write(&mut world, at, cluster, &key_of(&object), Some(&object));
        assert_eq!(violations, Vec::<String>::new(), "{object}");
    }
    world
}

/// Returns an object of the setup, with a change applied.
fn changed(cluster: &str, kind: &str, index: usize, change: impl FnOnce(&mut Value)) -> Value {
    let mut all = setup_writes()
        .into_iter()
        .filter(|(at, it)| *at == cluster && it["kind"] == kind);
    let (_, mut object) = all.nth(index).unwrap();
    change(&mut object);
    object
}

/// An hour later, when no component acts on stale state.
const LATER: u64 = 3_600_000;

#[test]
fn a_healthy_world_meets_its_goals() {
    assert_eq!(unmet_goals(&healthy_world(), &goal()), Vec::<String>::new());
}

#[test]
fn catches_each_invalid_write() {
    let annotation = annotations::OWNED_BY_DESCRIPTION;
    let with =
        |cluster, kind, index, change: &dyn Fn(&mut Value)| (cluster, changed(cluster, kind, index, change));
    let rows: [((&str, Value), &str); 12] = [
        (
            with(HUB, "Subscription", 0, &|it| {
                it["metadata"]["uid"] = json!("another")
            }),
            "became another object",
        ),
        (
            with(HUB, "Subscription", 0, &|it| {
                it["metadata"]["generation"] = json!(0)
            }),
            "went back from generation 1 to 0",
        ),
        (
            with(HUB, "Subscription", 0, &|it| {
                it["spec"]["schedulingStrategy"] = json!("Replication");
                it["status"]["bindingClusters"] = json!(["ns-one/one"]);
            }),
            "is not bound to ns-two/two any more",
        ),
        (
            with(HUB, "Base", 0, &|it| {
                it["metadata"]["name"] = json!("new");
                it["metadata"]["labels"]["apps.clusternet.io/subs.uid"] = json!("gone");
            }),
            "a Subscription that is gone",
        ),
        (
            with(HUB, "Base", 0, &|it| {
                it["metadata"]["namespace"] = json!("ns-three")
            }),
            "was never bound to",
        ),
        (
            with("one", "Deployment", 0, &|it| {
                it["metadata"]["annotations"][annotation] = json!("ns-two.nginx");
            }),
            "another cluster's Description",
        ),
        (
            with("one", "Deployment", 0, &|it| {
                it["metadata"]["annotations"][annotation] = json!("ns-one.other");
            }),
            "a Description that never was",
        ),
        (
            with("one", "Deployment", 0, &|it| {
                it["metadata"]["name"] = json!("other")
            }),
            "was never asked for",
        ),
        (
            with("one", "ConfigMap", 0, &|it| it["data"] = json!({"a": "c"})),
            "is foreign, and was changed",
        ),
        (
            with("one", "Deployment", 0, &|it| it["spec"]["replicas"] = json!(1)),
            "4 replicas of apps/deployments \"web/nginx\" are ready in all clusters, and 5 must be",
        ),
        (
            with("one", "Deployment", 0, &|it| {
                it["status"]["readyReplicas"] = json!(0)
            }),
            "3 replicas of",
        ),
        (
            with(HUB, "Description", 0, &|it| {
                use base64::Engine as _;
                let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "y"}});
                let raw = base64::engine::general_purpose::STANDARD.encode(map.to_string());
                it["spec"]["raw"] = json!([raw]);
                it["metadata"]["generation"] = json!(2);
            }),
            "which its Subscription never fed",
        ),
    ];
    for ((cluster, object), expected) in rows {
        let violations = write(
            &mut healthy_world(),
            LATER,
            cluster,
            &key_of(&object),
            Some(&object),
        );
        assert!(
            violations.len() == 1 && violations[0].contains(expected),
            "{expected}: {violations:?}"
        );
    }
}

#[test]
fn catches_the_deletion_of_a_desired_object_regardless_of_owner() {
    let key = key_of(&changed("one", "Namespace", 0, |_| {}));
    let mut world = healthy_world();
    world.desired.insert(("one".to_owned(), key.clone()));
    assert_eq!(write(&mut world, LATER, "two", &key, None), Vec::<String>::new());
    let violations = write(&mut world, LATER, "one", &key, None);
    assert!(
        violations.len() == 1 && violations[0].contains("lost its UID"),
        "{violations:?}"
    );
}

#[test]
fn catches_each_unjustified_deletion() {
    for (cluster, kind, expected) in [
        (HUB, "Subscription", "nobody asked for that"),
        (HUB, "ManagedCluster", "nobody asked for that"),
        (HUB, "Manifest", "nobody asked for that"),
        (HUB, "Base", "its Subscription is bound to the cluster"),
        (HUB, "Description", "is there"),
        ("one", "ConfigMap", "is foreign, and was deleted"),
    ] {
        let object = changed(cluster, kind, 0, |_| {});
        let violations = write(&mut healthy_world(), LATER, cluster, &key_of(&object), None);
        assert!(
            violations.len() == 1 && violations[0].contains(expected),
            "{kind}: {violations:?}"
        );
        let terminating = changed(cluster, kind, 0, |it| {
            it["metadata"]["deletionTimestamp"] = json!("now")
        });
        let violations = write(
            &mut healthy_world(),
            LATER,
            cluster,
            &key_of(&terminating),
            Some(&terminating),
        );
        assert!(
            violations.len() == 1 && violations[0].contains(expected),
            "terminating {kind}: {violations:?}"
        );
    }
    // Deleting the application's Deployment also violates its minimum availability.
    let object = changed("one", "Deployment", 0, |_| {});
    let violations = write(&mut healthy_world(), LATER, "one", &key_of(&object), None);
    assert!(
        violations[0].contains("the Description ns-one.nginx asks for it"),
        "{violations:?}"
    );
}

#[test]
fn catches_a_namespace_that_is_deleted_with_its_release() {
    let (mut world, namespace) = (healthy_world(), changed("one", "Namespace", 0, |_| {}));
    let revision = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "v1", "namespace": "web",
        "labels": {"owner": "helm", "name": "store"}, "annotations": {annotations::OWNED_BY_DESCRIPTION: "ns-one.nginx"}}});
    write(&mut world, LATER, "one", &key_of(&revision), Some(&revision));
    let violations = write(&mut world, LATER, "one", &key_of(&namespace), None);
    assert!(
        violations.len() == 1 && violations[0].contains("before the release"),
        "{violations:?}"
    );
}

#[test]
fn allows_justified_deletions() {
    let mut world = healthy_world();
    let deployment = changed("one", "Deployment", 0, |_| {});
    world.allow_manual_change("one", key_of(&deployment));
    let violations = write(&mut world, LATER, "one", &key_of(&deployment), None);
    assert_eq!(violations, Vec::<String>::new(), "manual deletion");

    let mut world = healthy_world();
    let subscription = changed(HUB, "Subscription", 0, |it| {
        it["metadata"]["deletionTimestamp"] = json!("now");
    });
    world.allow_manual_change(HUB, key_of(&subscription));
    let mut violations = write(
        &mut world,
        LATER,
        HUB,
        &key_of(&subscription),
        Some(&subscription),
    );
    for (cluster, kind) in [(HUB, "Base"), (HUB, "Description"), ("one", "Deployment")] {
        let terminating = changed(cluster, kind, 0, |it| {
            it["metadata"]["deletionTimestamp"] = json!("now")
        });
        violations.extend(write(
            &mut world,
            LATER,
            cluster,
            &key_of(&terminating),
            Some(&terminating),
        ));
    }
    assert_eq!(violations, Vec::<String>::new(), "cascading deletion");

    // It must not be recreated.
    let deployment = changed("one", "Deployment", 0, |_| {});
    let description = changed(HUB, "Description", 0, |_| {});
    write(&mut world, LATER, "one", &key_of(&deployment), None);
    write(&mut world, LATER, HUB, &key_of(&description), None);
    let violations = write(&mut world, LATER, "one", &key_of(&deployment), Some(&deployment));
    assert!(
        violations[0].contains("made again after the end of"),
        "{violations:?}"
    );
}

#[test]
fn allows_deleting_a_recently_dropped_object() {
    for (later, expected) in [(LATER + 1_000, false), (2 * LATER, true)] {
        let mut world = healthy_world();
        // The Description requests nothing, and then everything again.
        for (generation, empty) in [(2, true), (3, false)] {
            let description = changed(HUB, "Description", 0, |it| {
                it["metadata"]["generation"] = json!(generation);
                if empty {
                    it["spec"]["raw"] = json!([]);
                }
            });
            write(&mut world, LATER, HUB, &key_of(&description), Some(&description));
        }
        let deployment = changed("one", "Deployment", 0, |_| {});
        let violations = write(&mut world, later, "one", &key_of(&deployment), None);
        let caught = violations.iter().any(|it| it.contains("asks for it"));
        assert_eq!(caught, expected, "{later}: {violations:?}");
    }
}

#[test]
fn catches_a_reverted_deletion() {
    let mut world = healthy_world();
    let terminating = changed(HUB, "Base", 0, |it| {
        it["metadata"]["deletionTimestamp"] = json!("now")
    });
    write(&mut world, LATER, HUB, &key_of(&terminating), Some(&terminating));
    let reverted = changed(HUB, "Base", 0, |_| {});
    let violations = write(&mut world, LATER, HUB, &key_of(&reverted), Some(&reverted));
    assert!(
        violations[0].contains("was to go, and is to stay"),
        "{violations:?}"
    );
}

#[test]
fn reports_each_unmet_goal() {
    type Mutation = fn(&mut Value);
    let rows: [(&str, &str, Mutation, &str); 12] = [
        (
            HUB,
            "ManagedCluster",
            |it| it["status"]["conditions"] = json!([]),
            "one is not ready",
        ),
        (
            HUB,
            "ManagedCluster",
            |it| it["spec"]["taints"] = json!([{"key": "x"}]),
            "one has taints",
        ),
        (
            HUB,
            "ManagedCluster",
            |it| it["status"]["nodeStatistics"]["readyNodes"] = json!(7),
            "one has 1 nodes and says 7",
        ),
        (
            HUB,
            "Manifest",
            |it| it["metadata"]["deletionTimestamp"] = json!("now"),
            "has been going since",
        ),
        (
            HUB,
            "Subscription",
            |it| it["status"]["bindingClusters"] = json!(["ns-one/one"]),
            "the Subscription is not bound to two",
        ),
        (
            HUB,
            "Subscription",
            |it| it["status"]["replicas"]["apps/v1/Deployment/web/nginx"] = json!([4, 2]),
            "two is to have 2 of 6 with weight 1 of 2",
        ),
        (
            HUB,
            "Subscription",
            |it| {
                it["status"]["aggregatedStatuses"][0]["feedStatusDetails"][0]["replicaStatus"]["readyReplicas"] =
                    json!(2);
            },
            "the parent says 2 readyReplicas of apps/deployments \"web/nginx\" in one",
        ),
        (
            HUB,
            "Subscription",
            |it| it["status"]["conditions"][0]["status"] = json!("False"),
            "the parent does not say that everything is applied: \"all\"",
        ),
        (
            HUB,
            "Subscription",
            |it| it["status"]["aggregatedStatuses"][0]["feedStatusSummary"]["available"] = json!(false),
            "is not available",
        ),
        (
            HUB,
            "Subscription",
            |it| it["status"]["aggregatedStatuses"][0]["feedStatusSummary"]["replicaStatus"] = json!({}),
            "the parent says 0 replicas of apps/deployments \"web/nginx\" in all, where 6 are",
        ),
        (
            "one",
            "Deployment",
            |it| it["status"]["readyReplicas"] = json!(2),
            "one runs 2/3 of 3",
        ),
        (
            "one",
            "Deployment",
            |it| it["metadata"]["annotations"][NOTE] = json!("x"),
            "is noted Some(\"x\") instead of None",
        ),
    ];
    for (cluster, kind, mutate, expected) in rows {
        let mut world = healthy_world();
        let object = changed(cluster, kind, 0, mutate);
        write(&mut world, LATER, cluster, &key_of(&object), Some(&object));
        let unmet = unmet_goals(&world, &goal());
        assert!(
            unmet.iter().any(|it| it.contains(expected)),
            "{expected}: {unmet:?}"
        );
    }
}

#[test]
fn reports_each_missing_object() {
    for (cluster, kind, expected) in [
        (HUB, "Base", "1 apps.clusternet.io/bases instead of 2"),
        (HUB, "Description", "which does not ask for it"),
        (HUB, "ManagedCluster", "one is not registered"),
        (HUB, "Manifest", "the templates are not as many"),
        ("one", "Deployment", "one has no apps/deployments"),
        ("one", "Pod", "2 pods of 3 in one"),
    ] {
        let mut world = healthy_world();
        let object = changed(cluster, kind, 0, |_| {});
        write(&mut world, LATER, cluster, &key_of(&object), None);
        let unmet = unmet_goals(&world, &goal());
        assert!(
            unmet.iter().any(|it| it.contains(expected)),
            "{expected}: {unmet:?}"
        );
    }
    let deleted = Goal {
        application: None,
        ..goal()
    };
    let unmet = unmet_goals(&healthy_world(), &deleted);
    assert!(unmet.iter().any(|it| it.contains("is left with")), "{unmet:?}");
}
