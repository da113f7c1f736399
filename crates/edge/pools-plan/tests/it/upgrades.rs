//! Upgrades of static pods and DaemonSets, and image preheat.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use edge_api::YURT_STATIC_SETS;
use edge_api::builtin::{CONFIG_MAPS, JOBS, PODS};
use edge_api::keys::{
    MAX_UNAVAILABLE_ANNOTATION, STATIC_POD_HASH_ANNOTATION, UPDATE_STRATEGY_ANNOTATION,
    UPGRADE_CONFIRMED_ANNOTATION,
};
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta::{self, OwnerReference};
use machinery::reconcile::{Action, Next, Plan};
use pools_plan::daemon_set::{self, preheat};
use pools_plan::platform::ROLE_BINDINGS;
use pools_plan::static_set::{self, ROLES, WorkerImage};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::app_sets::{admit, warnings};
use crate::node_pools::property_config;
use crate::objects::{Objects, merged};

const NAMESPACE: &str = "kube-system";
const EMPTY: [&str; 0] = [];

fn now() -> Timestamp {
    "2027-01-01T00:00:00Z".parse().unwrap()
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    items(&object["status"]["conditions"])
        .find(|it| it["type"] == kind)
        .unwrap_or(&Value::Null)
}

fn pod_template() -> Value {
    json!({"metadata": {"labels": {"app": "hub"}}, "spec": {"containers": [{"name": "hub", "image": "hub:2", "args": ["-v"]}]}})
}

fn pod(name: &str, node: &str, is_ready: bool) -> Value {
    let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }, "lastTransitionTime": "2026-12-31T23:59:50Z"});
    json!({"metadata": {"name": name, "namespace": NAMESPACE, "uid": name}, "spec": {"nodeName": node}, "status": {"conditions": [ready]}})
}

fn projected_pods(objects: &Objects, project: fn(Value) -> Value) -> Vec<Arc<Value>> {
    objects
        .list(&PODS)
        .iter()
        .map(|it| Arc::new(project((**it).clone())))
        .collect()
}

/// Nodes whose names begin with `off` are not ready.
fn is_node_ready(name: &str) -> bool {
    !name.starts_with("off")
}

fn static_set(spec: Value) -> Value {
    json!({
        "apiVersion": "apps.openyurt.io/v1alpha1", "kind": "YurtStaticSet",
        "metadata": {"name": "hub", "namespace": NAMESPACE, "uid": "set"},
        "spec": merged(json!({"staticPodManifest": "yurthub", "template": pod_template()}), spec),
    })
}

struct StaticSetFixture {
    objects: Objects,
}

impl StaticSetFixture {
    fn new(spec: Value) -> Self {
        let mut fixture = Self {
            objects: Objects::default(),
        };
        fixture.objects.insert(&YURT_STATIC_SETS, static_set(spec));
        fixture.converge();
        fixture
    }

    fn set(&self) -> &Value {
        self.objects.get(&YURT_STATIC_SETS, NAMESPACE, "hub").unwrap()
    }

    fn config_map(&self) -> Option<&Value> {
        self.objects.get(&CONFIG_MAPS, NAMESPACE, "yurt-static-set-hub")
    }

    fn hash(&self) -> String {
        meta::annotation(self.config_map().unwrap(), STATIC_POD_HASH_ANNOTATION)
            .unwrap()
            .to_owned()
    }

    fn set_mirror_pod(&mut self, node: &str, hash: &str, is_ready: bool) {
        let annotations = json!({"kubernetes.io/config.mirror": "x", STATIC_POD_HASH_ANNOTATION: hash});
        self.objects.insert(
            &PODS,
            merged(
                pod(&format!("hub-{node}"), node, is_ready),
                json!({"metadata": {"annotations": annotations}}),
            ),
        );
    }

    fn workers(&self) -> Vec<Arc<Value>> {
        self.objects
            .list(&PODS)
            .into_iter()
            .filter(|pod| meta::controller(pod).is_some())
            .collect()
    }

    fn finish_worker(&mut self, status: Value) {
        self.objects.insert(
            &PODS,
            merged((*self.workers()[0]).clone(), json!({"status": status})),
        );
    }

    /// Reconciles until nothing is written, and returns the nodes that have a worker.
    fn converge(&mut self) -> Vec<String> {
        for _ in 0..6 {
            let plan = static_set::plan(&static_set::Snapshot {
                set: self.set(),
                config_map: self.config_map(),
                rbac_objects: Some(&[ROLES, ROLE_BINDINGS].map(|it| self.objects.list(&it).pop())),
                pods: &projected_pods(&self.objects, static_set::project_pod),
                is_node_ready: &is_node_ready,
                image: Some(WorkerImage::Tombolo("tombolo")),
                now: now(),
            });
            if !plan.has_writes() {
                return self
                    .workers()
                    .iter()
                    .map(|it| it["spec"]["nodeName"].as_str().unwrap().to_owned())
                    .collect();
            }
            self.objects.apply(plan);
        }
        panic!("the reconcile does not converge");
    }

    fn total_ready_upgraded(&self) -> [u64; 3] {
        ["totalNumber", "readyNumber", "upgradedNumber"].map(|it| self.set()["status"][it].as_u64().unwrap())
    }
}

#[test]
fn nodes_are_never_bound_to_an_unowned_role() {
    for resource in [ROLES, ROLE_BINDINGS] {
        let mut fixture = StaticSetFixture::new(json!({"upgradeStrategy": {"type": "OTA"}}));
        let foreign = json!({"metadata": {"name": "yurt-static-set-hub", "namespace": NAMESPACE}});
        fixture.objects.insert(&resource, foreign);
        let rbac = |fixture: &StaticSetFixture| [ROLES, ROLE_BINDINGS].map(|it| fixture.objects.list(&it));
        let before = rbac(&fixture);
        for hash in ["old".to_owned(), fixture.hash()] {
            fixture.set_mirror_pod("a", &hash, true);
            fixture.converge();
            assert_eq!(rbac(&fixture), before);
        }
    }
}

#[test]
fn static_sets_are_defaulted_and_validated() {
    let strategy = |strategy: Value| json!({"upgradeStrategy": strategy});
    for (spec, field) in [
        (json!({"staticPodManifest": null}), "spec.staticPodManifest"),
        (
            json!({"staticPodManifest": "../kubelet"}),
            "spec.staticPodManifest",
        ),
        (json!({"staticPodManifest": ".hidden"}), "spec.staticPodManifest"),
        (json!({"staticPodManifest": "hub.yaml"}), "spec.staticPodManifest"),
        (
            strategy(json!({"type": "InvalidStrategyType"})),
            "spec.upgradeStrategy.type",
        ),
        (
            strategy(json!({"maxUnavailable": "half"})),
            "spec.upgradeStrategy.maxUnavailable",
        ),
        (
            json!({"template": {"spec": {"containers": []}}}),
            "spec.template.spec.containers",
        ),
        (
            json!({"template": {"spec": {"hostNetwork": "yes"}}}),
            "spec.template.spec.hostNetwork",
        ),
    ] {
        let error = admit(static_set(spec.clone()), Value::Null)
            .unwrap_err()
            .to_value();
        assert_eq!(error["details"]["causes"][0]["field"], field, "{error}");
        admit(static_set(json!({})), static_set(spec.clone())).unwrap();
        let stored = StaticSetFixture::new(spec);
        assert_eq!(
            (
                &condition(stored.set(), "Upgraded")["reason"],
                stored.config_map()
            ),
            (&json!("InvalidSpec"), None)
        );
    }
    let defaulted = |spec| admit(static_set(spec), Value::Null).unwrap()["spec"]["upgradeStrategy"].take();
    assert_eq!(
        defaulted(json!({})),
        json!({"type": "AdvancedRollingUpdate", "maxUnavailable": "10%"})
    );
    assert_eq!(
        defaulted(strategy(json!({"type": "ota"}))),
        json!({"type": "ota"})
    );
    assert_eq!(warnings(static_set(json!({})), Value::Null), EMPTY);
    assert_eq!(
        warnings(
            static_set(json!({"template": {"spec": {"hostNetwrk": true}}})),
            Value::Null
        ),
        [r#"unknown field "spec.template.spec.hostNetwrk""#]
    );
}

#[test]
fn static_pods_are_upgraded_on_ready_nodes_and_confirmed_when_ready() {
    let mut fixture = StaticSetFixture::new(json!({}));
    let hash = fixture.hash();
    for node in ["n1", "n2", "off"] {
        fixture.set_mirror_pod(node, "old", true);
    }
    // The static pod of the set `hub-cloud`.
    let other = merged(
        pod("hub-cloud-n1", "n1", true),
        json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}),
    );
    fixture.objects.insert(&PODS, other);
    assert_eq!(
        (fixture.converge(), fixture.total_ready_upgraded()),
        (vec!["n1".to_owned()], [3, 3, 0])
    );
    for is_ready in [false, true] {
        fixture.set_mirror_pod("n1", &hash, is_ready);
        assert_eq!(fixture.converge(), ["n1"]);
        assert_eq!(
            meta::annotation(&fixture.workers()[0], UPGRADE_CONFIRMED_ANNOTATION),
            is_ready.then_some(hash.as_str())
        );
    }
    fixture.finish_worker(json!({"phase": "Succeeded"}));
    assert_eq!(fixture.converge(), ["n2"]);
    fixture.set_mirror_pod("n2", &hash, true);
    fixture.finish_worker(json!({"phase": "Succeeded"}));
    assert_eq!(
        (fixture.converge(), fixture.total_ready_upgraded()),
        (vec![], [3, 3, 2])
    );
    assert_eq!(
        condition(fixture.set(), "Upgraded")["message"],
        r#"nodes left: "off""#
    );
}

#[test]
fn workers_start_only_on_ready_nodes_and_are_deleted_only_when_finished() {
    let mut fixture = StaticSetFixture::new(json!({"upgradeStrategy": {"maxUnavailable": "100%"}}));
    let hash = fixture.hash();
    for node in ["n1", "n2", "n3", "off"] {
        fixture.set_mirror_pod(node, "old", false);
    }
    assert_eq!(fixture.converge(), ["n1", "n2", "n3"]);
    fixture.set_mirror_pod("n1", &hash, true);
    fixture.set_mirror_pod("n4", &hash, false);
    fixture.finish_worker(json!({"phase": "Succeeded"}));
    assert_eq!(fixture.converge(), ["n2", "n3"]);
    assert_eq!(fixture.total_ready_upgraded(), [5, 1, 2]);
}

#[test]
fn a_failed_worker_stops_the_upgrade_until_the_template_changes() {
    let mut fixture = StaticSetFixture::new(json!({"upgradeStrategy": {"maxUnavailable": 2}}));
    fixture.set_mirror_pod("n1", "old", true);
    fixture.converge();
    fixture.finish_worker(json!({"phase": "Failed", "reason": "DeadlineExceeded"}));
    assert_eq!(fixture.converge(), ["n1"]);
    assert!(
        fixture.workers()[0]["status"].is_null(),
        "a worker that never ran is replaced"
    );
    let terminated = json!({"terminated": {"exitCode": 1, "message": "starting\nerror: restored\n"}});
    fixture.finish_worker(json!({"phase": "Failed", "containerStatuses": [{"state": terminated}]}));
    fixture.set_mirror_pod("n2", "old", true);
    assert_eq!(fixture.converge(), ["n1"]);
    let upgraded = condition(fixture.set(), "Upgraded");
    assert!(
        upgraded["message"]
            .as_str()
            .unwrap()
            .ends_with(r#"on node "n1": error: restored"#),
        "{upgraded}"
    );
    let fixed = merged(
        fixture.set().clone(),
        json!({"spec": {"template": {"spec": {"hostNetwork": true}}}}),
    );
    fixture.objects.insert(&YURT_STATIC_SETS, fixed);
    assert_eq!(fixture.converge(), ["n1", "n2"]);
}

#[test]
fn ota_offers_the_upgrade_to_outdated_static_pods() {
    let mut fixture = StaticSetFixture::new(json!({"upgradeStrategy": {"type": "OTA"}}));
    let (hash, container) = (
        fixture.hash(),
        |fields: Value| json!({"spec": {"containers": [merged(pod_template()["spec"]["containers"][0].clone(), fields)]}}),
    );
    let annotated = |hash: &str| json!({"metadata": {"annotations": {STATIC_POD_HASH_ANNOTATION: hash}}});
    for (difference, needs_upgrade) in [
        (annotated(&hash), "False"),
        (annotated("other"), "True"),
        (
            json!({"spec": {"priority": 0, "tolerations": [{"operator": "Exists"}]}}),
            "False",
        ),
        (container(json!({"image": "hub:1"})), "True"),
        (container(json!({"args": null})), "True"),
        (container(json!({"args": ["-v", "-x"]})), "True"),
        (json!({"metadata": {"labels": {"app": "other"}}}), "True"),
    ] {
        let mirror = merged(
            merged(pod("hub-n1", "n1", true), pod_template()),
            json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}),
        );
        fixture.objects.insert(&PODS, merged(mirror, difference.clone()));
        assert_eq!(fixture.converge(), EMPTY);
        let mirror = fixture.objects.get(&PODS, NAMESPACE, "hub-n1").unwrap();
        assert_eq!(
            (
                &condition(mirror, "PodNeedUpgrade")["status"],
                &condition(mirror, "Ready")["status"]
            ),
            (&json!(needs_upgrade), &json!("True")),
            "{difference}"
        );
    }
}

#[test]
fn the_hash_of_yurt_manager_is_kept_while_the_template_is_the_same() {
    let mut fixture = StaticSetFixture::new(json!({}));
    let annotations = json!({STATIC_POD_HASH_ANNOTATION: "5d8f"});
    let go_defaults = json!({"metadata": {"name": "hub", "annotations": annotations}, "spec": {"dnsPolicy": "ClusterFirst"}, "status": {}});
    let mut manifest = merged(pod_template(), go_defaults);
    manifest["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
    let text = codec::yaml::to_string(&manifest);
    let yurt_manager_config_map = json!({"metadata": {"name": "yurt-static-set-hub", "namespace": NAMESPACE, "annotations": annotations}, "data": {"old-name": text}});
    fixture.objects.insert(&CONFIG_MAPS, yurt_manager_config_map);
    fixture.set_mirror_pod("n1", "5d8f", true);
    assert_eq!(
        (fixture.converge(), fixture.total_ready_upgraded()),
        (vec![], [1, 1, 1])
    );
    assert_eq!(fixture.config_map().unwrap()["data"], json!({"yurthub": text}));
    assert_eq!(
        meta::controller(fixture.config_map().unwrap()).unwrap().uid,
        "set"
    );
}

#[test]
fn dropping_a_pull_policy_that_the_user_set_is_a_change() {
    let mut template = pod_template();
    template["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
    let mut fixture = StaticSetFixture::new(json!({"template": template}));
    let before = fixture.hash();
    fixture.objects.insert(&YURT_STATIC_SETS, static_set(json!({})));
    fixture.converge();
    assert_ne!(fixture.hash(), before);
}

struct DaemonSetFixture {
    set: Value,
    objects: Objects,
    deleted: BTreeSet<String>,
}

impl DaemonSetFixture {
    /// Creates a DaemonSet with one pod for each `(node, hash, is ready)`. The hash of the template is `new`.
    fn new(strategy: &str, max_unavailable: &str, pods: &[(&str, &str, bool)]) -> Self {
        let annotations =
            json!({UPDATE_STRATEGY_ANNOTATION: strategy, MAX_UNAVAILABLE_ANNOTATION: max_unavailable});
        let set = json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet",
            "metadata": {"name": "hub", "namespace": NAMESPACE, "uid": "set", "annotations": annotations},
            "spec": {"template": pod_template(), "updateStrategy": {"type": "OnDelete"}},
            "status": {"desiredNumberScheduled": pods.len()},
        });
        let mut objects = Objects::default();
        for (node, hash, is_ready) in pods {
            objects.insert(
                &PODS,
                merged(pod(node, node, *is_ready), owned_metadata(&set, hash)),
            );
        }
        Self {
            set,
            objects,
            deleted: BTreeSet::new(),
        }
    }

    fn revisions(&self) -> Vec<Arc<Value>> {
        // The newest revision has another template: the informer has not seen the rollback yet.
        let other = merged(pod_template(), json!({"spec": {"hostNetwork": true}}));
        let revision = |(number, hash, template): (u32, &str, Value)| {
            let data = json!({"spec": {"template": merged(template, json!({"$patch": "replace"}))}});
            Arc::new(daemon_set::project_revision(merged(
                owned_metadata(&self.set, hash),
                json!({"revision": number, "data": data}),
            )))
        };
        [(1, "new", pod_template()), (2, "old", other)]
            .map(revision)
            .into()
    }

    fn plan(&self) -> Plan {
        daemon_set::plan(&daemon_set::Snapshot {
            set: &self.set,
            revisions: &self.revisions(),
            pods: &projected_pods(&self.objects, daemon_set::project_pod),
            deleted_uids: &self.deleted,
            is_node_ready: &is_node_ready,
            now: now(),
        })
    }

    fn deletions(&self) -> Vec<String> {
        let actions = self.plan().actions.into_iter();
        actions
            .filter_map(|action| {
                if let Action::Delete { target, .. } = action {
                    Some(target.name)
                } else {
                    None
                }
            })
            .collect()
    }

    fn preheat(&mut self, job_pods: &[Arc<Value>]) {
        let plan = preheat::plan(&preheat::Snapshot {
            set: &self.set,
            revisions: &self.revisions(),
            pods: &projected_pods(&self.objects, daemon_set::project_pod),
            jobs: &self.objects.list(&JOBS),
            job_pods,
            now: now(),
        });
        self.objects.apply(plan);
    }

    fn condition(&self, pod: &str, kind: &str) -> &Value {
        condition(self.objects.get(&PODS, NAMESPACE, pod).unwrap(), kind)
    }
}

fn owned_metadata(owner: &Value, hash: &str) -> Value {
    json!({"metadata": {"labels": {"controller-revision-hash": hash}, "ownerReferences": [OwnerReference::controller_of(owner).to_value()]}})
}

const ROLLING: &str = "advancedrollingupdate";

#[test]
fn a_rolling_update_skips_nodes_that_are_not_ready() {
    let (old, new) = (
        |node| (node, "old", true),
        |node, is_ready| (node, "new", is_ready),
    );
    for (limit, pods, expected) in [
        ("1", vec![("off", "old", false), old("a"), old("b")], &["a"][..]),
        ("50%", vec![old("a"), old("b"), old("c")], &["a", "b"]),
        ("1", vec![old("a"), new("b", false)], &[]),
        ("1", vec![old("a"), new("off", false), new("b", true)], &["a"]),
        (
            "1",
            vec![old("a"), ("b", "old", false), ("c", "old", false)],
            &["b", "c"],
        ),
    ] {
        assert_eq!(
            DaemonSetFixture::new(ROLLING, limit, &pods).deletions(),
            expected,
            "{pods:?}"
        );
    }
}

#[test]
fn a_rolling_update_waits_for_its_deletions_and_for_min_ready_seconds() {
    let mut fixture = DaemonSetFixture::new(
        ROLLING,
        "1",
        &[("a", "old", true), ("b", "old", true), ("c", "new", true)],
    );
    fixture.deleted.insert("b".to_owned());
    assert_eq!(fixture.deletions(), EMPTY);
    fixture.deleted.clear();
    fixture.set["spec"]["minReadySeconds"] = json!(25);
    fixture.objects.insert(
        &PODS,
        merged(pod("a", "off", true), owned_metadata(&fixture.set, "old")),
    );
    assert_eq!(fixture.plan().next, Next::RequeueAfter(Duration::from_secs(15)));
}

#[test]
fn a_wrong_annotation_is_a_warning_and_deletes_nothing() {
    for (strategy, limit, expected) in [("Sideways", "1", "\"Sideways\""), (ROLLING, "most", "\"most\"")] {
        let plan = DaemonSetFixture::new(strategy, limit, &[("a", "old", true)]).plan();
        assert!(
            matches!(&plan.actions[..], [Action::Event { note, .. }] if note.contains(expected)),
            "{plan:?}"
        );
    }
}

#[test]
fn ota_marks_old_pods_and_preheat_reports_the_pull() {
    let pulled = json!({"metadata": {"ownerReferences": [{"uid": "job", "controller": true}]}, "status": {"containerStatuses": [{"imageID": "sha256:1"}]}});
    for (job_condition, job_pods, reason) in [
        ("Complete", vec![], "PullImageSuccess"),
        ("Failed", vec![], "PullImageFail"),
        ("Failed", vec![Arc::new(pulled)], "PullImageSuccess"),
    ] {
        let mut fixture = DaemonSetFixture::new(
            "OTA",
            "1",
            &[("a", "old", true), ("off", "old", false), ("c", "new", true)],
        );
        fixture.objects.apply(fixture.plan());
        assert!(!fixture.plan().has_writes());
        assert_eq!(
            ["a", "off", "c"].map(|pod| &fixture.condition(pod, "PodNeedUpgrade")["status"]),
            ["True", "True", "False"]
        );
        let offer = fixture.condition("a", "PodNeedUpgrade").clone();
        assert_eq!(offer["message"], "controllerrevision: new");

        let request = json!({"type": "PodImageReady", "status": "False", "message": offer["message"]});
        let requesting_pod = merged(
            fixture.objects.get(&PODS, NAMESPACE, "a").unwrap().clone(),
            json!({"status": {"conditions": [offer, request]}}),
        );
        fixture.objects.insert(&PODS, requesting_pod);
        fixture.preheat(&[]);
        fixture.preheat(&[]);
        let job = fixture
            .objects
            .get(&JOBS, NAMESPACE, "image-pre-pull-a-new")
            .unwrap()
            .clone();
        let spec = &job["spec"]["template"]["spec"];
        assert_eq!(
            (&spec["nodeName"], &spec["containers"][0]["image"]),
            (&json!("a"), &json!("hub:2"))
        );
        let ended = json!({"metadata": {"uid": "job"}, "status": {"conditions": [{"type": job_condition, "status": "True"}]}});
        fixture.objects.insert(&JOBS, merged(job, ended));
        fixture.preheat(&job_pods);
        fixture.preheat(&[]);
        assert_eq!(
            (
                &fixture.condition("a", "PodImageReady")["reason"],
                fixture.objects.list(&JOBS).len()
            ),
            (&json!(reason), 0)
        );
    }
}

/// Generates nodes as `(name, pod is current, pod is ready)`.
fn any_nodes() -> impl Strategy<Value = Vec<(String, bool, bool)>> {
    prop::collection::vec(any::<(bool, bool, bool)>(), 0..8).prop_map(|nodes| {
        let named = |(index, (is_on, is_current, is_ready))| {
            (
                format!("{}{index}", if is_on { "on" } else { "off" }),
                is_current,
                is_ready,
            )
        };
        nodes.into_iter().enumerate().map(named).collect()
    })
}

proptest! {
    #![proptest_config(property_config())]

    #[test]
    fn a_rolling_update_stays_within_its_limit_and_converges(nodes in any_nodes(), limit in 1..4_usize) {
        let pods: Vec<_> = nodes.iter().map(|(node, is_current, is_ready)| (node.as_str(), if *is_current { "new" } else { "old" }, *is_ready)).collect();
        let mut fixture = DaemonSetFixture::new(ROLLING, &limit.to_string(), &pods);
        let deleted = fixture.deletions();
        let down = |deleted: &[String]| nodes.iter().filter(|(node, _, is_ready)| is_node_ready(node) && (!is_ready || deleted.contains(node))).count();
        prop_assert!(down(&deleted) <= limit.max(down(&[])));
        prop_assert!(deleted.iter().all(|node| is_node_ready(node)));
        fixture.objects.apply(fixture.plan());
        prop_assert!(!fixture.plan().has_writes());
    }

    #[test]
    fn workers_stay_within_their_limit(nodes in any_nodes(), limit in 1..4_usize) {
        let mut fixture = StaticSetFixture::new(json!({"upgradeStrategy": {"maxUnavailable": limit}}));
        let hash = fixture.hash();
        for (node, is_current, is_ready) in &nodes {
            fixture.set_mirror_pod(node, if *is_current { &hash } else { "old" }, *is_ready);
        }
        let workers = fixture.converge();
        prop_assert!(workers.len() <= limit);
        prop_assert!(nodes.iter().all(|(node, is_current, _)| !workers.contains(node) || (is_node_ready(node) && !is_current)));
    }
}
