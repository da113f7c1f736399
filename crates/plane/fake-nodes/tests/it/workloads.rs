//! Runs workloads against a naive model of an API server until they converge.

use std::collections::BTreeMap;
use std::sync::Arc;

use fake_nodes::action::Action;
use fake_nodes::snapshot::Snapshot;
use fake_nodes::{NodeSpec, plan};
use jiff::{SignedDuration, Timestamp};
use machinery::patch::merge_patch;
use serde_json::{Value, json};

/// Objects by (plural, namespace, name), and a clock.
struct Cluster {
    node_specs: Vec<NodeSpec>,
    objects: BTreeMap<(String, String, String), Value>,
    now: Timestamp,
    last_uid: u32,
    pass_count: u64,
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        let node_specs = (0..nodes)
            .map(|index| NodeSpec::named(format!("node-{index}")))
            .collect();
        let now = "2026-01-01T00:00:00Z".parse().expect("the timestamp is valid");
        Self {
            node_specs,
            objects: BTreeMap::new(),
            now,
            last_uid: 0,
            pass_count: 0,
        }
    }

    fn snapshot(&self) -> Snapshot {
        let list = |plural: &str| -> Vec<Arc<Value>> {
            self.objects
                .iter()
                .filter(|((resource, ..), _)| resource == plural)
                .map(|(_, value)| Arc::new(value.clone()))
                .collect()
        };
        Snapshot {
            nodes: list("nodes"),
            pods: list("pods"),
            claims: list("persistentvolumeclaims"),
            deployments: list("deployments"),
            replica_sets: list("replicasets"),
            stateful_sets: list("statefulsets"),
            daemon_sets: list("daemonsets"),
            jobs: list("jobs"),
            budgets: list("poddisruptionbudgets"),
        }
    }

    fn create(&mut self, plural: &str, mut object: Value) {
        self.last_uid += 1;
        object["metadata"]["uid"] = json!(format!("uid-{}", self.last_uid));
        object["metadata"]["generation"] = json!(1);
        object["metadata"]["creationTimestamp"] = json!(self.now.to_string());
        let text = |pointer: &str| {
            object
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let key = (
            plural.to_owned(),
            text("/metadata/namespace"),
            text("/metadata/name"),
        );
        self.objects.entry(key).or_insert(object);
    }

    fn apply(&mut self, action: Action) {
        match action {
            Action::Create { resource, object, .. } => self.create(&resource.plural, object),
            Action::Patch {
                resource,
                namespace,
                name,
                patch,
                ..
            } => {
                let key = (resource.plural.to_string(), namespace.unwrap_or_default(), name);
                merge_patch(self.objects.get_mut(&key).expect("patched objects exist"), &patch);
            }
            Action::Bind {
                namespace,
                name,
                node,
            } => {
                let key = ("pods".to_owned(), namespace, name);
                self.objects.get_mut(&key).expect("bound pods exist")["spec"]["nodeName"] = json!(node);
            }
            Action::Delete {
                resource,
                namespace,
                name,
                immediate,
                ..
            } => {
                let key = (resource.plural.to_string(), namespace, name);
                if immediate {
                    self.objects.remove(&key);
                } else if let Some(object) = self.objects.get_mut(&key) {
                    object["metadata"]["deletionTimestamp"] = json!(self.now.to_string());
                }
            }
        }
    }

    /// Plans and applies until idle, advancing the clock to each timer until none is due soon.
    fn converge(&mut self) {
        for _ in 0..400 {
            self.pass_count += 1;
            let plan = plan(&self.node_specs, &self.snapshot(), self.now, self.pass_count);
            if !plan.actions.is_empty() {
                plan.actions.into_iter().for_each(|action| self.apply(action));
            } else if let Some(due) = plan.wake_at {
                self.now = due;
            } else {
                return;
            }
        }
        panic!("the cluster does not converge");
    }

    /// Plans and applies until there are no more actions and every pod is running.
    fn converge_until_running(&mut self) {
        for _ in 0..400 {
            self.pass_count += 1;
            let plan = plan(&self.node_specs, &self.snapshot(), self.now, self.pass_count);
            let running = |pod: &&Value| pod["status"]["phase"] == "Running";
            if !plan.actions.is_empty() {
                plan.actions.into_iter().for_each(|action| self.apply(action));
            } else if self.pods().iter().all(running) {
                return;
            } else if let Some(due) = plan.wake_at {
                self.now = due;
            }
        }
        panic!("the pods never reach Running");
    }

    fn get(&self, plural: &str, name: &str) -> &Value {
        &self.objects[&(plural.to_owned(), "demo".to_owned(), name.to_owned())]
    }

    fn pods(&self) -> Vec<&Value> {
        self.objects
            .iter()
            .filter(|((resource, ..), _)| resource == "pods")
            .map(|(_, pod)| pod)
            .collect()
    }

    fn patch(&mut self, plural: &str, name: &str, patch: Value) {
        let key = (plural.to_owned(), "demo".to_owned(), name.to_owned());
        let object = self.objects.get_mut(&key).expect("the object exists");
        merge_patch(object, &patch);
        object["metadata"]["generation"] = json!(object["metadata"]["generation"].as_i64().unwrap_or(0) + 1);
    }
}

fn template(annotations: Value) -> Value {
    json!({
        "metadata": {"labels": {"app": "web"}, "annotations": annotations},
        "spec": {"containers": [{"name": "web", "image": "nginx:1", "resources": {"requests": {"cpu": "100m"}}}]},
    })
}

fn workload(kind: &str, replicas: i64, annotations: Value) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web", "namespace": "demo"},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template(annotations),
        },
    })
}

#[test]
fn nodes_are_marked_as_simulated() {
    let mut cluster = Cluster::new(2);
    cluster.converge();
    let snapshot = cluster.snapshot();
    assert_eq!(snapshot.nodes.len(), 2);
    for node in &snapshot.nodes {
        assert_eq!(node["status"]["nodeInfo"]["kubeletVersion"], "v1.34.0-simulated");
        assert_eq!(node["status"]["conditions"][3]["status"], "True");
    }
}

#[test]
fn pods_start_despite_a_clock_step_back() {
    for steps in 0..10 {
        let mut cluster = Cluster::new(1);
        cluster.create("deployments", workload("Deployment", 1, json!({})));
        for step in 0..steps {
            let plan = plan(&cluster.node_specs, &cluster.snapshot(), cluster.now, step);
            plan.actions.into_iter().for_each(|action| cluster.apply(action));
        }
        cluster.now -= SignedDuration::from_hours(1);
        let deadline = cluster.now + SignedDuration::from_mins(1);
        cluster.converge_until_running();
        assert!(cluster.now < deadline, "after {steps} steps");
    }
}

#[test]
fn a_deployment_starts_scales_and_rolls_out() {
    let mut cluster = Cluster::new(2);
    cluster.create("deployments", workload("Deployment", 3, json!({})));
    cluster.converge();
    assert_eq!(cluster.get("deployments", "web")["status"]["readyReplicas"], 3);
    assert_eq!(cluster.pods().len(), 3);

    cluster.patch("deployments", "web", json!({"spec": {"replicas": 1}}));
    cluster.converge();
    assert_eq!(cluster.pods().len(), 1);
    assert_eq!(
        cluster.get("deployments", "web")["status"]["observedGeneration"],
        2
    );

    cluster.patch("deployments", "web", json!({"spec": {"replicas": 4}}));
    cluster.converge();
    let new_template = json!({"spec": {"template": {"metadata": {"labels": {"v": "2"}}}}});
    cluster.patch("deployments", "web", new_template);
    cluster.converge();
    let status = &cluster.get("deployments", "web")["status"];
    assert_eq!(
        (&status["updatedReplicas"], &status["availableReplicas"]),
        (&json!(4), &json!(4))
    );
    assert!(
        cluster
            .pods()
            .iter()
            .all(|pod| pod["metadata"]["labels"]["v"] == "2")
    );
}

#[test]
fn deployment_templates_get_revisions() {
    let mut cluster = Cluster::new(2);
    cluster.create("deployments", workload("Deployment", 2, json!({})));
    let revisions = |cluster: &mut Cluster, version: &str| {
        let patch = json!({"spec": {"template": {"metadata": {"labels": {"v": version}}}}});
        cluster.patch("deployments", "web", patch);
        cluster.converge();
        let revision_of = |object: &Value| {
            object["metadata"]["annotations"]["deployment.kubernetes.io/revision"]
                .as_str()
                .unwrap()
                .to_owned()
        };
        let mut sets: Vec<String> = cluster
            .objects
            .iter()
            .filter(|((resource, ..), _)| resource == "replicasets")
            .map(|(_, set)| revision_of(set))
            .collect();
        sets.sort();
        (revision_of(cluster.get("deployments", "web")), sets.join(","))
    };
    let check = |cluster: &mut Cluster, version: &str, current: &str, sets: &str| {
        assert_eq!(
            revisions(cluster, version),
            (current.to_owned(), sets.to_owned()),
            "template {version}"
        );
    };
    check(&mut cluster, "1", "1", "1");
    check(&mut cluster, "2", "2", "1,2");
    // Rolling back to the first template gives it the newest revision.
    check(&mut cluster, "1", "3", "2,3");
    cluster.patch("deployments", "web", json!({"spec": {"revisionHistoryLimit": 2}}));
    check(&mut cluster, "4", "4", "2,3,4");
    check(&mut cluster, "5", "5", "3,4,5");
    cluster.patch("deployments", "web", json!({"spec": {"revisionHistoryLimit": 0}}));
    check(&mut cluster, "6", "6", "6");
}

#[test]
fn failing_rollout_respects_max_unavailable() {
    let mut cluster = Cluster::new(2);
    cluster.create("deployments", workload("Deployment", 4, json!({})));
    cluster.converge();
    let crash_annotations = json!({"members.tombolo.io/fail": "CrashLoopBackOff"});
    cluster.patch(
        "deployments",
        "web",
        json!({"spec": {"template": {"metadata": {"annotations": crash_annotations}}}}),
    );
    cluster.converge();
    let status = &cluster.get("deployments", "web")["status"];
    assert_eq!(
        status["availableReplicas"], 3,
        "maxUnavailable 25% of 4 allows one unavailable pod: {status}"
    );
    assert_eq!(status["conditions"][0]["status"], "True");
}

#[test]
fn recreate_deletes_the_old_pods_before_it_starts_new_ones() {
    let mut cluster = Cluster::new(1);
    let mut deployment = workload("Deployment", 2, json!({}));
    deployment["spec"]["strategy"] = json!({"type": "Recreate"});
    cluster.create("deployments", deployment);
    cluster.converge();
    let labels = json!({"spec": {"template": {"metadata": {"labels": {"v": "2"}}}}});
    cluster.patch("deployments", "web", labels);
    cluster.converge();
    assert_eq!(cluster.get("deployments", "web")["status"]["updatedReplicas"], 2);
    assert_eq!(cluster.pods().len(), 2);
}

#[test]
fn enforces_the_cluster_pod_limit() {
    let mut cluster = Cluster::new(1);
    let huge_count = i64::from(i32::MAX);
    cluster.create("replicasets", workload("ReplicaSet", huge_count, json!({})));
    let mut parallel = workload("StatefulSet", huge_count, json!({}));
    parallel["spec"]["podManagementPolicy"] = json!("Parallel");
    cluster.create("statefulsets", parallel);
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "web", "namespace": "demo"},
        "spec": {"completions": huge_count, "parallelism": huge_count, "template": template(json!({}))},
    });
    cluster.create("jobs", job);
    let plan = plan(&cluster.node_specs, &cluster.snapshot(), cluster.now, 1);
    let is_pod_create =
        |action: &&Action| matches!(action, Action::Create { resource, .. } if resource.plural == "pods");
    assert_eq!(plan.actions.iter().filter(is_pod_create).count(), 3_000);
    plan.actions
        .into_iter()
        .filter(|action| !is_pod_create(&action))
        .for_each(|action| cluster.apply(action));
    let failure = &cluster.get("replicasets", "web")["status"]["conditions"][0];
    assert_eq!(failure["reason"], "FailedCreate", "{failure}");
}

#[test]
fn stateful_pods_use_ordinals_and_scale_down_in_reverse() {
    let mut cluster = Cluster::new(1);
    cluster.create("statefulsets", workload("StatefulSet", 3, json!({})));
    cluster.converge();
    let names = |cluster: &Cluster| -> Vec<String> {
        cluster
            .pods()
            .iter()
            .map(|pod| {
                pod["metadata"]["name"]
                    .as_str()
                    .expect("the object has a name")
                    .to_owned()
            })
            .collect()
    };
    assert_eq!(names(&cluster), ["web-0", "web-1", "web-2"]);
    cluster.patch("statefulsets", "web", json!({"spec": {"replicas": 1}}));
    cluster.converge();
    assert_eq!(names(&cluster), ["web-0"]);
    assert_eq!(cluster.get("statefulsets", "web")["status"]["readyReplicas"], 1);
}

#[test]
fn stateful_pods_get_a_volume_for_each_pvc() {
    let mut cluster = Cluster::new(1);
    let mut set = workload("StatefulSet", 1, json!({}));
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}}]);
    set["spec"]["template"]["spec"]["volumes"] =
        json!([{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]);
    cluster.create("statefulsets", set);
    cluster.converge();
    let volumes = &cluster.pods()[0]["spec"]["volumes"];
    assert_eq!(
        *volumes,
        json!([
            {"name": "tmp", "emptyDir": {}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "data-web-0"}},
        ])
    );
}

#[test]
fn a_daemon_set_has_a_pod_on_each_node() {
    let mut cluster = Cluster::new(3);
    cluster.create("daemonsets", workload("DaemonSet", 0, json!({})));
    cluster.converge();
    assert_eq!(cluster.get("daemonsets", "web")["status"]["numberReady"], 3);
    assert_eq!(cluster.pods().len(), 3);
    // A duplicate pod is deleted.
    let mut duplicate = Value::clone(cluster.pods()[0]);
    let first = duplicate["metadata"]["name"].clone();
    duplicate["metadata"]["name"] = json!("a-duplicate");
    cluster.now += jiff::SignedDuration::from_secs(10);
    cluster.create("pods", duplicate);
    cluster.converge();
    let names: Vec<Value> = cluster
        .pods()
        .iter()
        .map(|pod| pod["metadata"]["name"].clone())
        .collect();
    assert!(names.len() == 3 && names.contains(&first), "{names:?}");
    assert_eq!(
        cluster.get("daemonsets", "web")["status"]["currentNumberScheduled"],
        3
    );
}

#[test]
fn replacement_pods_get_new_names_except_in_stateful_sets() {
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "web", "namespace": "demo"},
        "spec": {"template": template(json!({"members.tombolo.io/exit-after": "9m"}))},
    });
    for (plural, object, keeps_name) in [
        ("deployments", workload("Deployment", 2, json!({})), false),
        ("replicasets", workload("ReplicaSet", 2, json!({})), false),
        ("daemonsets", workload("DaemonSet", 0, json!({})), false),
        ("jobs", job, false),
        ("statefulsets", workload("StatefulSet", 2, json!({})), true),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.create(plural, object);
        cluster.converge_until_running();
        let names = |cluster: &Cluster| -> Vec<String> {
            let pods = cluster.pods().into_iter();
            pods.map(|pod| {
                pod["metadata"]["name"]
                    .as_str()
                    .expect("the object has a name")
                    .to_owned()
            })
            .collect()
        };
        let before = names(&cluster);
        cluster.patch(
            "pods",
            &before[0],
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        );
        cluster.converge_until_running();
        let after = names(&cluster);
        assert_eq!(after.len(), before.len(), "{plural}");
        assert_eq!(
            after.contains(&before[0]),
            keeps_name,
            "{plural}: {before:?} {after:?}"
        );
    }
}

#[test]
fn same_seed_plans_the_same_pods() {
    for (plural, object) in [
        ("replicasets", workload("ReplicaSet", 3, json!({}))),
        ("daemonsets", workload("DaemonSet", 0, json!({}))),
    ] {
        let mut cluster = Cluster::new(3);
        cluster.converge();
        cluster.create(plural, object);
        let stale_snapshot = cluster.snapshot();
        let mut planned = |snapshot: &Snapshot, seed: u64| -> Vec<String> {
            let actions = plan(&cluster.node_specs, snapshot, cluster.now, seed).actions;
            let mut names = Vec::new();
            for action in actions {
                if let Action::Create { object, .. } = &action {
                    names.push(
                        object["metadata"]["name"]
                            .as_str()
                            .expect("the object has a name")
                            .to_owned(),
                    );
                }
                cluster.apply(action);
            }
            names
        };
        let first = planned(&stale_snapshot, 7);
        assert_eq!(first.len(), 3, "{plural}");
        // The writes were applied, but are not in the snapshot yet.
        assert_eq!(planned(&stale_snapshot, 7), first, "{plural}");
        assert_eq!(cluster.pods().len(), 3, "{plural}");
    }
}

#[test]
fn jobs_complete_or_fail_at_the_backoff_limit() {
    let mut cluster = Cluster::new(1);
    let job = |name: &str, annotations: Value| {
        json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name, "namespace": "demo"},
            "spec": {"completions": 3, "parallelism": 2, "backoffLimit": 1, "template": template(annotations)},
        })
    };
    cluster.create("jobs", job("good", json!({})));
    cluster.create("jobs", job("bad", json!({"members.tombolo.io/exit-code": "1"})));
    cluster.converge();
    let status = |name: &str| cluster.get("jobs", name)["status"].clone();
    assert_eq!(
        (
            &status("good")["succeeded"],
            &status("good")["conditions"][1]["type"]
        ),
        (&json!(3), &json!("Complete"))
    );
    assert_eq!(status("bad")["conditions"][1]["type"], "Failed");
}

#[test]
fn exited_pods_terminate_or_back_off() {
    for (command, policy, phase, state) in [
        (&["echo", "hi"][..], "Never", "Succeeded", "terminated"),
        (&["echo", "hi"], "OnFailure", "Succeeded", "terminated"),
        (&["echo", "hi"], "Always", "Running", "waiting"),
        (&["false"], "Never", "Failed", "terminated"),
        (&["false"], "OnFailure", "Running", "waiting"),
        (&["sleep", "9"], "Always", "Running", "running"),
        (&["sleep", "9"], "Never", "Running", "running"),
    ] {
        let mut cluster = Cluster::new(1);
        let containers = json!([{"name": "c", "image": "busybox", "args": command}]);
        let pod = json!({
            "metadata": {"name": "x", "namespace": "demo"},
            "spec": {"containers": containers, "restartPolicy": policy},
        });
        cluster.create("pods", pod);
        cluster.converge();
        let status = &cluster.get("pods", "x")["status"];
        let container = &status["containerStatuses"][0];
        assert_eq!(status["phase"], phase, "{command:?} {policy}");
        assert!(
            container["state"][state].is_object(),
            "{command:?} {policy}: {container}"
        );
        let waits = state == "waiting";
        assert_eq!(
            container["lastState"]["terminated"].is_object(),
            waits,
            "{container}"
        );
    }
    // A workload whose command exits gets no replacement pods.
    let mut cluster = Cluster::new(1);
    let mut deployment = workload("Deployment", 2, json!({}));
    deployment["spec"]["template"]["spec"]["containers"][0]["command"] = json!(["true"]);
    cluster.create("deployments", deployment);
    cluster.converge();
    assert_eq!(cluster.pods().len(), 2);
    let status = &cluster.get("deployments", "web")["status"];
    assert_eq!(status["availableReplicas"], 0, "{status}");
}

#[test]
fn budget_reports_allowed_disruptions() {
    for (spec, expected_pods, desired_healthy, allowed_disruptions) in [
        (json!({"minAvailable": 2}), 3, 2, 1),
        (json!({"minAvailable": 5}), 3, 5, 0),
        (json!({"minAvailable": "50%"}), 3, 2, 1),
        (json!({"maxUnavailable": 1}), 3, 2, 1),
        (json!({"maxUnavailable": "34%"}), 3, 1, 2),
        (json!({"maxUnavailable": 0}), 3, 3, 0),
        (json!({"maxUnavailable": 9}), 3, 0, 3),
    ] {
        for (plural, kind) in [("deployments", "Deployment"), ("statefulsets", "StatefulSet")] {
            let mut cluster = Cluster::new(1);
            let mut budget = json!({"metadata": {"name": "web", "namespace": "demo"}, "spec": spec});
            budget["spec"]["selector"] = json!({"matchLabels": {"app": "web"}});
            cluster.create("poddisruptionbudgets", budget);
            cluster.create(plural, workload(kind, 3, json!({})));
            cluster.converge();
            let status = &cluster.get("poddisruptionbudgets", "web")["status"];
            let numbers = [
                "currentHealthy",
                "expectedPods",
                "desiredHealthy",
                "disruptionsAllowed",
                "observedGeneration",
            ];
            let actual = numbers.map(|field| status[field].as_i64().unwrap_or(-1));
            assert_eq!(
                actual,
                [3, expected_pods, desired_healthy, allowed_disruptions, 1],
                "{plural} {spec}"
            );
        }
    }
}

#[test]
fn evicted_pod_is_disrupted_until_deletion_or_timeout() {
    let mut cluster = Cluster::new(1);
    let selector = json!({"matchLabels": {"app": "web"}});
    let budget = json!({
        "metadata": {"name": "web", "namespace": "demo"}, "spec": {"selector": selector, "minAvailable": 1},
    });
    cluster.create("poddisruptionbudgets", budget);
    cluster.create("statefulsets", workload("StatefulSet", 2, json!({})));
    cluster.converge();
    let allowed = |cluster: &Cluster| {
        cluster.get("poddisruptionbudgets", "web")["status"]["disruptionsAllowed"].clone()
    };
    assert_eq!(allowed(&cluster), 1);
    let evicted = json!({"web-1": cluster.now.to_string(), "gone": cluster.now.to_string()});
    let status = json!({"status": {"disruptionsAllowed": 0, "disruptedPods": evicted}});
    cluster.patch("poddisruptionbudgets", "web", status);
    let plan = plan(&cluster.node_specs, &cluster.snapshot(), cluster.now, 0);
    assert!(plan.wake_at.is_some());
    plan.actions.into_iter().for_each(|action| cluster.apply(action));
    let budget = cluster.get("poddisruptionbudgets", "web");
    assert!(budget["status"]["disruptedPods"]["web-1"].is_string(), "{budget}");
    assert!(budget["status"]["disruptedPods"]["gone"].is_null(), "{budget}");
    assert_eq!(allowed(&cluster), 0);
    cluster.converge();
    assert_eq!(allowed(&cluster), 1);
}

#[test]
fn unschedulable_pods_stay_pending() {
    let mut cluster = Cluster::new(1);
    let mut deployment = workload("Deployment", 3, json!({}));
    deployment["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("3");
    cluster.create("deployments", deployment);
    cluster.converge();
    let bound = cluster
        .pods()
        .iter()
        .filter(|pod| pod["spec"]["nodeName"].is_string())
        .count();
    assert_eq!(bound, 2, "an 8-core node fits two pods that request 3 cores each");
}

#[test]
fn a_cordoned_or_tainted_node_gets_no_pods() {
    let mut cluster = Cluster::new(2);
    cluster.converge();
    let key = |name: &str| ("nodes".to_owned(), String::new(), name.to_owned());
    merge_patch(
        cluster.objects.get_mut(&key("node-0")).expect("the node exists"),
        &json!({"spec": {"unschedulable": true}}),
    );
    let taint = json!({"spec": {"taints": [{"key": "a", "value": "b", "effect": "NoSchedule"}]}});
    merge_patch(
        cluster.objects.get_mut(&key("node-1")).expect("the node exists"),
        &taint,
    );
    cluster.create("deployments", workload("Deployment", 1, json!({})));
    cluster.converge();
    assert!(cluster.pods()[0]["spec"]["nodeName"].is_null());
    cluster.now = cluster
        .now
        .checked_add(SignedDuration::from_secs(1))
        .expect("in range");
    merge_patch(
        cluster.objects.get_mut(&key("node-0")).expect("the node exists"),
        &json!({"spec": {"unschedulable": null}}),
    );
    cluster.converge();
    assert_eq!(cluster.pods()[0]["spec"]["nodeName"], "node-0");
}
