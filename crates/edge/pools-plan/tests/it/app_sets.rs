//! YurtAppSets: rendering, plans, rollouts, admission and conversion.

use std::collections::BTreeMap;
use std::sync::Arc;

use edge_api::builtin::{CONTROLLER_REVISIONS, DEPLOYMENTS};
use edge_api::keys::{NODE_POOL_LABEL, POOL_NAME_LABEL, RENDERED_ANNOTATION, REVISION_HASH_LABEL};
use edge_api::{NODE_POOLS, YURT_APP_SETS};
use jiff::Timestamp;
use machinery::conditions::condition;
use machinery::json::items;
use machinery::patch::merge_patch;
use machinery::reconcile::Plan;
use machinery::{ApiError, meta};
use pools_plan::admission::{Lookups, Operation, Request, WEBHOOKS};
use pools_plan::app_set::{self, DesiredState, Snapshot, WorkloadOperation};
use pools_plan::conversion::convert;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node_pools::property_config;
use crate::objects::Objects;

const ALPHA: &str = "apps.openyurt.io/v1alpha1";
const BETA: &str = "apps.openyurt.io/v1beta1";
const IMAGE_POINTER: &str = "/spec/template/spec/containers/0/image";

fn template(image: &str) -> Value {
    json!({"spec": {
        "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {
            "containers": [{"name": "nginx", "image": image}], "initContainers": [{"name": "init", "image": "init:1"}],
        }},
    }})
}

fn with_image(image: &str) -> Value {
    json!({"workload": {"workloadTemplate": {"deploymentTemplate": template(image)}}})
}

fn with_tweaks(tweaks: Value) -> Value {
    json!({"workload": {"workloadTweaks": tweaks}})
}

/// A set for the pools `a`, `b` and `c`, with a merge patch of its spec.
fn set(spec: Value) -> Value {
    let mut set = json!({
        "apiVersion": BETA, "kind": "YurtAppSet", "spec": with_image("nginx:1"),
        "metadata": {"name": "web", "namespace": "shop", "uid": "set", "generation": 1},
    });
    set["spec"]["pools"] = json!(["a", "b", "c"]);
    merge_patch(&mut set["spec"], &spec);
    set
}

struct Cluster {
    objects: Objects,
    now: i64,
}

impl Cluster {
    fn new(spec: Value) -> Self {
        let mut cluster = Self {
            objects: Objects::default(),
            now: 1_800_000_000,
        };
        cluster.objects.insert(&YURT_APP_SETS, set(spec));
        for (pool, tier) in [("a", "gold"), ("b", "gold"), ("c", "iron")] {
            cluster.set_pool(pool, tier, 1);
        }
        cluster.converge();
        cluster
    }

    fn set_pool(&mut self, name: &str, tier: &str, ready: u32) {
        let pool =
            json!({"metadata": {"name": name, "labels": {"tier": tier}}, "status": {"readyNodeNum": ready}});
        self.objects.insert(&NODE_POOLS, pool);
    }

    fn set(&self) -> Value {
        self.objects.get(&YURT_APP_SETS, "shop", "web").unwrap().clone()
    }

    fn edit_spec(&mut self, spec: Value) -> Vec<String> {
        let mut set = self.set();
        merge_patch(&mut set["spec"], &spec);
        set["metadata"]["generation"] = json!(meta::generation(&set) + 1);
        self.objects.insert(&YURT_APP_SETS, set);
        self.converge()
    }

    /// Reconciles until nothing is written, and returns the steps other than relabelling.
    fn converge(&mut self) -> Vec<String> {
        let mut steps = Vec::new();
        for _ in 0..6 {
            let (set, pools) = (self.set(), self.objects.list(&NODE_POOLS));
            let projected =
                |resource: &machinery::ApiResource, project: fn(Value) -> Value| -> Vec<Arc<Value>> {
                    self.objects
                        .list(resource)
                        .iter()
                        .map(|it| Arc::new(project((**it).clone())))
                        .collect()
                };
            let workloads = projected(&DEPLOYMENTS, app_set::project_workload);
            let revisions = projected(&CONTROLLER_REVISIONS, app_set::project_revision);
            let (desired, now) = (
                DesiredState::new(&set, &pools).unwrap(),
                Timestamp::from_second(self.now).unwrap(),
            );
            assert!(desired.is_fresh(&set, &pools));
            let set_plan = app_set::plan(Snapshot {
                set: &set,
                desired: &desired,
                pools: &pools,
                workloads: &workloads,
                revisions: &revisions,
                now,
            });
            let mut plan = Plan::from_iter(set_plan.revision_actions.clone());
            for step in &set_plan.steps {
                let live = match set_plan
                    .fallback_revision()
                    .filter(|_| step.operation == WorkloadOperation::Create)
                {
                    Some(name) => self.objects.get(&CONTROLLER_REVISIONS, "shop", name),
                    None => self.objects.get(&DEPLOYMENTS, "shop", &step.target.name),
                };
                let live = live.unwrap_or(&Value::Null);
                plan.push(set_plan.action(step, live).unwrap());
                steps.extend(
                    (step.operation != WorkloadOperation::Relabel)
                        .then(|| format!("{:?} {}", step.operation, step.pool)),
                );
            }
            if set_plan.steps.is_empty() {
                plan.actions.extend(set_plan.plan_status(&[]).actions);
            }
            if !plan.has_writes() {
                return steps;
            }
            self.objects.apply(plan);
            // Increment the generation, as the API server does on a spec change.
            for step in set_plan
                .steps
                .iter()
                .filter(|step| step.operation == WorkloadOperation::Update)
            {
                let generation = meta::generation(&self.workload(&step.pool)) + 1;
                self.patch_workload(&step.pool, json!({"metadata": {"generation": generation}}));
            }
        }
        panic!("the reconcile does not converge: {steps:?}");
    }

    fn workloads(&self) -> BTreeMap<String, Value> {
        let all = self.objects.list(&DEPLOYMENTS).into_iter();
        all.map(|workload| {
            (
                meta::label(&workload, POOL_NAME_LABEL).unwrap().to_owned(),
                (*workload).clone(),
            )
        })
        .collect()
    }

    fn workload(&self, pool: &str) -> Value {
        self.workloads()[pool].clone()
    }

    /// The value at a JSON pointer in each pool's workload.
    fn workload_values(&self, pointer: &str) -> Vec<Value> {
        self.workloads()
            .values()
            .map(|it| it.pointer(pointer).cloned().unwrap_or_default())
            .collect()
    }

    fn patch_workload(&mut self, pool: &str, patch: Value) {
        let mut workload = self.workload(pool);
        merge_patch(&mut workload, &patch);
        self.objects.insert(&DEPLOYMENTS, workload);
    }

    fn delete_workload(&mut self, pool: &str) -> Vec<String> {
        let deletion = machinery::reconcile::Action::delete(&DEPLOYMENTS, &self.workload(pool));
        self.objects.apply(Plan::from_iter([deletion]));
        self.converge()
    }

    /// Simulates the Deployment controller updating a pool's pod, with `available` pods available.
    fn roll_out_pod(&mut self, pool: &str, available: u32) -> Vec<String> {
        let status = json!({
            "observedGeneration": meta::generation(&self.workload(pool)), "replicas": 1, "updatedReplicas": 1,
            "readyReplicas": available, "availableReplicas": available,
        });
        self.patch_workload(pool, json!({"status": status}));
        self.converge()
    }

    fn with_ready_pods(spec: Value) -> Self {
        let mut cluster = Self::new(spec);
        for pool in ["a", "b", "c"] {
            cluster.roll_out_pod(pool, 1);
        }
        cluster
    }

    /// Formats a condition as `STATUS REASON: MESSAGE`.
    fn condition(&self, kind: &str) -> String {
        let set = self.set();
        let entry = condition(&set, kind).unwrap();
        let text = |field: &str| entry[field].as_str().unwrap_or_default();
        format!("{} {}: {}", text("status"), text("reason"), text("message"))
    }
}

const EMPTY: [&str; 0] = [];

#[test]
fn tweaks_apply_only_to_their_pools_regardless_of_order() {
    let tweak_a = json!({"pools": ["a"], "tweaks": {"replicas": 2}});
    let tweak_b = json!({"pools": ["b"], "tweaks": {"replicas": 3}});
    let mut cluster = Cluster::new(with_tweaks(json!([tweak_a, tweak_b])));
    assert_eq!(
        cluster.workload_values("/spec/replicas"),
        [json!(2), json!(3), Value::Null]
    );
    assert_eq!(cluster.edit_spec(with_tweaks(json!([tweak_b, tweak_a]))), EMPTY);
    let pods = cluster.workload_values("/spec/template");

    let images =
        json!([{"name": "nginx", "targetImage": "nginx-test"}, {"name": "init", "targetImage": "initNew"}]);
    let by_label =
        json!({"nodepoolSelector": {"matchLabels": {"tier": "iron"}}, "tweaks": {"containerImages": images}});
    assert_eq!(
        cluster.edit_spec(with_tweaks(json!([tweak_b, tweak_a, by_label]))),
        ["Update c"]
    );
    assert_eq!(
        cluster.workload_values(IMAGE_POINTER),
        ["nginx:1", "nginx:1", "nginx-test"]
    );
    assert_eq!(
        cluster.workload_values("/spec/template/spec/initContainers/0/image")[2],
        "initNew"
    );
    assert_eq!(
        cluster.workload_values("/spec/template")[..2],
        pods[..2],
        "pods in the other pools are not restarted"
    );
    assert_eq!(
        cluster.set()["spec"]["workload"]["workloadTemplate"]["deploymentTemplate"],
        template("nginx:1")
    );

    cluster.set_pool("a", "iron", 1);
    assert_eq!(cluster.converge(), ["Update a"]);
    assert_eq!(
        cluster.workload_values(IMAGE_POINTER),
        ["nginx-test", "nginx:1", "nginx-test"]
    );
}

#[test]
fn patches_apply_after_tweaks_and_defaults_and_cannot_change_the_pool() {
    let patches = json!([
        {"operation": "replace", "path": IMAGE_POINTER, "value": "tomcat:1.18"},
        {"operation": "add", "path": "/spec/template/spec/volumes", "value": [{"name": "v", "configMap": {"name": "{{nodepool-name}}-configmap"}}]},
        {"operation": "replace", "path": "/spec/strategy/rollingUpdate/maxSurge", "value": 2},
        {"operation": "replace", "path": "/spec/template/spec/nodeSelector", "value": {NODE_POOL_LABEL: "b", "disk": "ssd"}},
        {"operation": "add", "path": "/metadata/namespace", "value": "kube-system"},
    ]);
    let later =
        json!({"pools": ["a"], "tweaks": {"containerImages": [{"name": "nginx", "targetImage": "other"}]}});
    let workload = Cluster::new(with_tweaks(
        json!([{"pools": ["a"], "tweaks": {"patches": patches}}, later]),
    ))
    .workload("a");
    let pod = &workload["spec"]["template"]["spec"];
    assert_eq!(workload.pointer(IMAGE_POINTER).unwrap(), "tomcat:1.18");
    assert_eq!(pod["volumes"][0]["configMap"]["name"], "a-configmap");
    assert_eq!(
        workload["spec"]["strategy"]["rollingUpdate"],
        json!({"maxSurge": 2})
    );
    assert_eq!(pod["nodeSelector"], json!({NODE_POOL_LABEL: "a", "disk": "ssd"}));
    assert_eq!(meta::namespace(&workload), "shop");
}

#[test]
fn only_listed_or_selected_pools_have_workloads() {
    let mut cluster = Cluster::new(json!({"pools": ["a", "c"]}));
    let mut spec = with_image("nginx:2");
    spec["pools"] = json!(["a", "b"]);
    assert_eq!(cluster.edit_spec(spec), ["Create b", "Delete c", "Update a"]);
    let spec = json!({"pools": ["a", "missing"], "nodepoolSelector": {"matchLabels": {"tier": "iron"}}});
    assert_eq!(cluster.edit_spec(spec), ["Create c", "Delete b"]);
    assert_eq!(
        cluster.condition("PoolFound"),
        r#"True FindPools: selected: "a", "c"; in spec.pools but not found: "missing""#
    );
    cluster.edit_spec(json!({"pools": null, "nodepoolSelector": null}));
    assert_eq!(
        cluster.condition("PoolFound"),
        "False NoFindPools: no NodePool is selected"
    );
    assert_eq!(cluster.condition("AppReady"), "False NoWorkloadFound: ");
}

#[test]
fn a_workload_is_ready_with_all_of_its_pods_or_scaled_to_zero() {
    let mut cluster = Cluster::new(with_tweaks(json!([{"pools": ["c"], "tweaks": {"replicas": 0}}])));
    assert_eq!(
        cluster.condition("AppReady"),
        r#"False NotAllWorkloadsReady: not ready in "a", "b""#
    );
    cluster.roll_out_pod("a", 1);
    cluster.roll_out_pod("b", 0);
    assert_eq!(cluster.set()["status"]["readyWorkloads"], 2);
    cluster.roll_out_pod("b", 1);
    assert_eq!(cluster.condition("AppReady"), "True AllWorkloadsReady: ");
    assert_eq!(
        cluster.set()["status"]["poolReplicas"],
        json!({"a": 1, "b": 1, "c": 0})
    );
}

#[test]
fn an_update_keeps_unowned_fields_and_removes_dropped_fields() {
    let labelled = |labels: Value| json!({"workload": {"workloadTemplate": {"deploymentTemplate": {"metadata": {"labels": labels}}}}});
    let mut cluster = Cluster::new(labelled(json!({"team": "x"})));
    cluster.patch_workload(
        "a",
        json!({"metadata": {"labels": {"foreign": "1"}}, "spec": {"replicas": 7}}),
    );
    let pods = cluster.workload_values("/spec/template");
    cluster.edit_spec(with_tweaks(json!([{"pools": ["b"], "tweaks": {"replicas": 5}}])));
    cluster.edit_spec(labelled(json!({"team": null})));
    assert_eq!(
        cluster.workload_values("/spec/replicas"),
        [json!(7), json!(5), Value::Null]
    );
    let workload = cluster.workload("a");
    assert_eq!(
        (meta::label(&workload, "team"), meta::label(&workload, "foreign")),
        (None, Some("1"))
    );
    cluster.edit_spec(with_tweaks(Value::Null));
    assert_eq!(
        cluster.workload_values("/spec/replicas"),
        [json!(7), Value::Null, Value::Null]
    );
    assert_eq!(cluster.workload_values("/spec/template"), pods);
}

#[test]
fn a_set_that_cannot_be_rendered_for_one_pool_changes_no_workload() {
    let mut cluster = Cluster::with_ready_pods(json!({}));
    let before = cluster.workloads();
    let mut spec = with_image("nginx:2");
    spec["pools"] = json!(["a", "b"]);
    spec["workload"]["workloadTweaks"] = json!([{"pools": ["b"], "tweaks": {"patches": [{"operation": "remove", "path": "/spec/nothing/here"}]}}]);
    assert_eq!(cluster.edit_spec(spec), EMPTY);
    assert_eq!(cluster.workloads(), before);
    let condition = cluster.condition("AppUpdated");
    assert!(
        condition.starts_with(
            r#"False RenderFailed: pool "b": spec.workload.workloadTweaks[0].tweaks.patches[0].path: "#
        ),
        "{condition}"
    );
}

#[test]
fn revisions_are_reused_and_pruned() {
    let mut cluster = Cluster::new(json!({"revisionHistoryLimit": 2}));
    let numbers = |cluster: &Cluster| {
        let mut numbers: Vec<_> = cluster
            .objects
            .list(&CONTROLLER_REVISIONS)
            .iter()
            .map(|it| it["revision"].as_i64().unwrap())
            .collect();
        numbers.sort_unstable();
        numbers
    };
    let first = cluster.set()["status"]["currentRevision"].clone();
    cluster.edit_spec(with_image("nginx:2"));
    cluster.edit_spec(with_image("nginx:1"));
    assert_eq!(
        (numbers(&cluster), &cluster.set()["status"]["currentRevision"]),
        (vec![2, 3], &first)
    );
    cluster.edit_spec(with_image("nginx:3"));
    assert_eq!(numbers(&cluster), [3, 4]);
}

#[test]
fn workloads_of_yurt_manager_are_taken_over_without_a_restart() {
    // Yurt-Manager names its revisions differently, and saves them with Go's empty fields.
    let mut saved = set(json!({}))["spec"]["workload"].clone();
    let go_empty_fields = json!({"metadata": {"creationTimestamp": null}, "spec": {"strategy": {}, "template": {"metadata": {"creationTimestamp": null}}}});
    merge_patch(
        &mut saved["workloadTemplate"]["deploymentTemplate"],
        &go_empty_fields,
    );
    saved["$patch"] = json!("replace");
    for keeps_history in [true, false] {
        let mut cluster = Cluster::new(json!({}));
        let own_revision = cluster.objects.list(&CONTROLLER_REVISIONS).remove(0);
        cluster
            .objects
            .apply(Plan::from_iter([machinery::reconcile::Action::delete(
                &CONTROLLER_REVISIONS,
                &own_revision,
            )]));
        if keeps_history {
            let mut yurt_manager_revision = (*own_revision).clone();
            (
                yurt_manager_revision["metadata"]["name"],
                yurt_manager_revision["data"],
            ) = (json!("web-7c9f"), json!({"spec": {"workload": saved}}));
            cluster
                .objects
                .insert(&CONTROLLER_REVISIONS, yurt_manager_revision);
        }
        let labels = json!({REVISION_HASH_LABEL: "web-7c9f"});
        for pool in ["a", "b", "c"] {
            let pods = json!({"metadata": {"labels": labels}, "spec": {"dnsPolicy": "ClusterFirst"}});
            cluster.patch_workload(pool, json!({"metadata": {"labels": labels, "annotations": {RENDERED_ANNOTATION: null}}, "spec": {"template": pods}}));
        }
        let pods = cluster.workload_values("/spec/template");
        cluster.converge();
        assert_eq!(cluster.workload_values("/spec/template"), pods);
        assert_eq!(
            cluster.set()["status"]["currentRevision"] == "web-7c9f",
            keeps_history
        );
        assert_eq!(cluster.edit_spec(with_image("nginx:2")).len(), 3);
    }
}

#[test]
fn the_last_applied_annotation_of_the_first_release_is_parsed() {
    let mut cluster = Cluster::new(json!({}));
    let revision = cluster.set()["status"]["currentRevision"].clone();
    let record = json!({"revision": revision, "workload": "0", "pods": "0", "setsReplicas": true, "labels": ["old"], "annotations": [], "updatedAt": 1});
    cluster.patch_workload("a", json!({"metadata": {"labels": {"old": "1"}, "annotations": {RENDERED_ANNOTATION: record.to_string()}}}));
    let pods = cluster.workload_values("/spec/template");
    assert_eq!(cluster.converge(), ["Update a"]);
    assert_eq!(
        (
            meta::label(&cluster.workload("a"), "old"),
            cluster.workload_values("/spec/template")
        ),
        (None, pods)
    );
}

#[test]
fn a_rollout_goes_pool_by_pool_in_order_and_can_be_paused() {
    let mut cluster =
        Cluster::with_ready_pods(json!({"pools": ["c"], "nodepoolSelector": {}, "rollout": {}}));
    assert_eq!(cluster.edit_spec(with_image("nginx:2")), ["Update c"]);
    assert_eq!(
        cluster.condition("RolloutComplete"),
        r#"False InProgress: updating "c"; pools left: 2"#
    );
    assert_eq!(cluster.roll_out_pod("c", 0), EMPTY);
    cluster.edit_spec(json!({"rollout": {"paused": true}}));
    assert_eq!(cluster.roll_out_pod("c", 1), EMPTY);
    assert_eq!(
        cluster.edit_spec(json!({"rollout": {"paused": false, "maxConcurrentPools": 2}})),
        ["Update a", "Update b"]
    );
    cluster.roll_out_pod("a", 1);
    cluster.roll_out_pod("b", 1);
    assert_eq!(cluster.condition("RolloutComplete"), "True AllPoolsUpdated: ");
}

#[test]
fn a_rollout_stops_at_a_failure_and_a_rollback_repairs_that_pool_first() {
    let mut cluster = Cluster::with_ready_pods(json!({"rollout": {"progressDeadlineSeconds": 60}}));
    cluster.edit_spec(with_image("nginx:2"));
    assert_eq!(cluster.roll_out_pod("a", 1), ["Update b"]);
    // The update takes the pool's nodes down, which must not cause the rollout to skip the pool.
    cluster.set_pool("b", "gold", 0);
    cluster.now += 60;
    assert_eq!(cluster.roll_out_pod("b", 0), EMPTY);
    assert!(
        cluster
            .condition("RolloutComplete")
            .starts_with("False PoolFailed: ")
    );
    let unrelated = with_tweaks(json!([{"pools": ["c"], "tweaks": {"replicas": 1}}]));
    assert_eq!(cluster.edit_spec(unrelated), EMPTY);
    assert_eq!(
        cluster.workload_values(IMAGE_POINTER),
        ["nginx:2", "nginx:2", "nginx:1"]
    );
    assert_eq!(cluster.edit_spec(with_image("nginx:1")), ["Update b"]);
    assert_eq!(cluster.roll_out_pod("b", 1), ["Update a"]);
}

#[test]
fn a_stopped_or_paused_rollout_creates_missing_workloads_from_the_stable_revision() {
    let mut spec = with_tweaks(json!([{"pools": ["c"], "tweaks": {"replicas": 1}}]));
    (spec["rollout"], spec["revisionHistoryLimit"]) = (json!({"progressDeadlineSeconds": 60}), json!(1));
    let mut cluster = Cluster::with_ready_pods(spec);
    cluster.edit_spec(with_image("broken"));
    cluster.now += 60;
    cluster.roll_out_pod("a", 0);
    let set = cluster.set();
    let first_false = items(&set["status"]["conditions"]).find(|it| it["status"] == "False");
    assert_eq!(
        first_false.unwrap()["reason"],
        "PoolFailed",
        "the condition shown in the MESSAGE column"
    );
    assert_eq!(cluster.delete_workload("c"), ["Create c"]);
    assert_eq!(
        cluster.workload_values(IMAGE_POINTER),
        ["broken", "nginx:1", "nginx:1"]
    );
    assert_eq!(cluster.workload_values("/spec/replicas")[2], 1);
    // The pool that failed is tried again before any other.
    assert_eq!(cluster.delete_workload("a"), ["Create a", "Update a"]);

    let mut spec = with_image("nginx:3");
    (spec["rollout"], spec["pools"]) = (json!({"paused": true}), json!(["a"]));
    cluster.edit_spec(spec);
    // No workload has the stable revision by now.
    assert_eq!(cluster.edit_spec(json!({"pools": ["a", "b"]})), ["Create b"]);
    assert_eq!(cluster.workload_values(IMAGE_POINTER), ["broken", "nginx:1"]);
    assert_eq!(
        cluster.edit_spec(json!({"rollout": {"paused": false}})),
        ["Update a"]
    );
    cluster.roll_out_pod("a", 1);
    cluster.roll_out_pod("b", 1);
    let mut spec = with_image("nginx:4");
    spec["rollout"] = json!({"paused": true});
    cluster.edit_spec(spec);
    cluster.delete_workload("b");
    assert_eq!(cluster.workload_values(IMAGE_POINTER), ["nginx:3"; 2]);
}

#[test]
fn a_pool_without_a_ready_node_is_updated_when_it_returns() {
    let mut cluster =
        Cluster::with_ready_pods(json!({"pools": ["a", "b", "c"], "rollout": {"maxConcurrentPools": 2}}));
    cluster.set_pool("a", "gold", 0);
    assert_eq!(cluster.edit_spec(with_image("nginx:2")), ["Update b", "Update c"]);
    cluster.roll_out_pod("b", 1);
    cluster.roll_out_pod("c", 1);
    assert_eq!(
        cluster.condition("RolloutComplete"),
        r#"True PoolsDeferred: updated once they have a ready node: "a""#
    );
    cluster.now += 3_600;
    cluster.roll_out_pod("b", 0);
    cluster.set_pool("a", "gold", 1);
    assert_eq!(cluster.converge(), ["Update a"]);
}

/// Runs the mutating and then the validating webhook of an object's kind.
pub(crate) fn admit(mut object: Value, old: Value) -> Result<Value, ApiError> {
    let operation = if old.is_null() {
        Operation::Create
    } else {
        Operation::Update
    };
    let kind = meta::kind(&object).to_owned();
    for webhook in WEBHOOKS.iter().filter(|it| it.resource.kind == kind) {
        let request = Request {
            operation,
            user: "alice".to_owned(),
            object,
            old_object: old.clone(),
            working_namespace: String::new(),
        };
        object = webhook.admit(&request, &Lookups::default())?;
    }
    Ok(object)
}

/// The warnings for an object that is admitted. Only the pools `gold` and `iron` exist.
pub(crate) fn warnings(object: Value, old: Value) -> Vec<String> {
    let request = Request {
        operation: Operation::Update,
        user: "alice".to_owned(),
        object: admit(object, old.clone()).unwrap(),
        old_object: old,
        working_namespace: String::new(),
    };
    let lookups = ["gold", "iron"]
        .into_iter()
        .fold(Lookups::default(), |all, name| {
            all.with_object(
                &NODE_POOLS,
                json!({"metadata": {"name": name, "labels": {"tier": name}}}),
            )
        });
    let webhooks = WEBHOOKS
        .iter()
        .filter(|it| it.resource.kind == meta::kind(&request.object));
    webhooks.flat_map(|it| it.warnings(&request, &lookups)).collect()
}

#[test]
fn fields_without_effect_are_admitted_with_a_warning() {
    let in_template =
        |template: Value| json!({"workload": {"workloadTemplate": {"deploymentTemplate": template}}});
    let tweak = |tweaks: Value| with_tweaks(json!([{"pools": ["a"], "tweaks": tweaks}]));
    let patch = |path: &str| tweak(json!({"patches": [{"operation": "add", "path": path, "value": "x"}]}));
    let image = |name: &str| tweak(json!({"containerImages": [{"name": name, "targetImage": "x"}]}));
    let selecting = |pool: &str| {
        let mut spec = with_tweaks(json!([{"pools": [pool], "tweaks": {}}]));
        spec["nodepoolSelector"] = json!({"matchLabels": {"tier": "gold"}});
        spec
    };
    let misspelt = json!([{"name": "nginx", "image": "x", "resouces": {}}]);
    for (spec, expected) in [
        (json!({}), ""),
        (
            in_template(json!({"spec": {"replica": 3}})),
            "deploymentTemplate.spec.replica\"",
        ),
        (
            in_template(json!({"metadata": {"lables": {}}})),
            "deploymentTemplate.metadata.lables\"",
        ),
        (
            in_template(json!({"spec": {"template": {"spec": {"containers": misspelt}}}})),
            "containers[0].resouces\"",
        ),
        (patch(IMAGE_POINTER), ""),
        (patch("/metadata/labels/site"), ""),
        (
            patch("/spec/template/spec/hostnam"),
            "[0].tweaks.patches: unknown field \"spec.template.spec.hostnam\"",
        ),
        (
            patch("spec/replicas"),
            "[0].tweaks.patches: the path \"spec/replicas\"",
        ),
        (
            patch("/metadata/name"),
            "[0].tweaks.patches: the path \"/metadata/name\"",
        ),
        (image("init"), ""),
        (
            image("ngnix"),
            "[0].tweaks.containerImages: the template has no container \"ngnix\"",
        ),
        (
            with_tweaks(json!([{"tweaks": {"replicas": 2}}])),
            "[0]: has neither",
        ),
        (with_tweaks(json!([{"nodepoolSelector": {}, "tweaks": {}}])), ""),
        (
            with_tweaks(json!([{"pools": ["a", "gold"], "tweaks": {}}])),
            "[0].pools: the set selects no NodePool \"gold\"",
        ),
        (selecting("gold"), ""),
        (selecting("iron"), "no NodePool \"iron\""),
        (selecting("glod"), "no NodePool \"glod\""),
    ] {
        let actual = warnings(set(spec.clone()), Value::Null);
        assert!(
            actual.len() == usize::from(!expected.is_empty()) && actual.concat().contains(expected),
            "{spec}: {actual:?}"
        );
        let stored = admit(set(spec), Value::Null).unwrap();
        assert_eq!(warnings(stored.clone(), stored), EMPTY);
    }
}

#[test]
fn invalid_sets_are_rejected_with_the_field_path() {
    let in_template =
        |spec: Value| json!({"workload": {"workloadTemplate": {"deploymentTemplate": {"spec": spec}}}});
    let tweak = |tweaks: Value| {
        with_tweaks(json!([{"pools": ["a"], "tweaks": {}}, {"pools": ["b"], "tweaks": tweaks}]))
    };
    let patch = |path: &str, value: Value| {
        tweak(json!({"patches": [{"operation": "add", "path": path, "value": value}]}))
    };
    let templates = "spec.workload.workloadTemplate";
    for (spec, field) in [
        (
            json!({"workload": {"workloadTemplate": {"statefulSetTemplate": template("x")}}}),
            templates.to_owned(),
        ),
        (
            json!({"workload": {"workloadTemplate": {"deploymentTemplate": null}}}),
            templates.to_owned(),
        ),
        (
            with_image(""),
            format!("{templates}.deploymentTemplate.spec.template.spec.containers[0].image"),
        ),
        (
            in_template(json!({"replicas": "two"})),
            format!("{templates}.deploymentTemplate.spec.replicas"),
        ),
        (
            in_template(json!({"template": 3})),
            format!("{templates}.deploymentTemplate.spec.template"),
        ),
        (
            in_template(json!({"selector": {"matchLabels": {"app": "db"}}})),
            format!("{templates}.deploymentTemplate.spec.template.metadata.labels"),
        ),
        (
            json!({"nodepoolSelector": {"matchExpressions": [{"key": "k", "operator": "Near"}]}}),
            "spec.nodepoolSelector".to_owned(),
        ),
        (json!({"pools": ["a", "No Pool"]}), "spec.pools[1]".to_owned()),
        (
            tweak(json!({"replicas": -1})),
            "spec.workload.workloadTweaks[1].tweaks.replicas".to_owned(),
        ),
        (
            patch("/spec/no/where", json!(1)),
            "spec.workload.workloadTweaks[1].tweaks.patches[0].path".to_owned(),
        ),
        (
            patch("/spec/minReadySeconds", json!(-4)),
            "spec.workload.workloadTweaks[1].tweaks".to_owned(),
        ),
        (
            patch("/spec", json!([])),
            "spec.workload.workloadTweaks[1].tweaks".to_owned(),
        ),
    ] {
        let error = admit(set(spec.clone()), Value::Null).unwrap_err().to_value();
        assert_eq!(
            (&error["code"], &error["details"]["causes"][0]["field"]),
            (&json!(422), &json!(field)),
            "{spec}: {error}"
        );
        admit(set(json!({})), set(spec)).unwrap();
    }
    let other_kind = json!({"workload": {"workloadTemplate": {"deploymentTemplate": null, "statefulSetTemplate": template("x")}}});
    admit(set(other_kind.clone()), Value::Null).unwrap();
    assert!(
        admit(set(other_kind), set(json!({})))
            .unwrap_err()
            .message
            .contains("cannot be changed")
    );
}

#[test]
fn tweaks_may_complete_the_template_and_each_other() {
    let mut spec = with_image("");
    let add = |path: &str, value: Value| json!({"patches": [{"operation": "add", "path": format!("/spec/template/spec/{path}"), "value": value}]});
    spec["workload"]["workloadTweaks"] = json!([
        {"nodepoolSelector": {}, "tweaks": {"containerImages": [{"name": "nginx", "targetImage": "nginx"}]}},
        {"pools": ["a"], "tweaks": add("tolerations", json!([{"operator": "Exists"}]))},
        {"pools": ["a"], "tweaks": add("tolerations/-", json!({"key": "k", "operator": "Exists"}))},
    ]);
    assert_eq!(
        admit(set(spec), Value::Null).unwrap()["spec"]["revisionHistoryLimit"],
        10
    );
}

#[test]
fn a_v1alpha1_set_keeps_its_replicas_tolerations_and_patches() {
    let mut template = template("nginx:1");
    let selector = template["spec"].as_object_mut().unwrap().remove("selector");
    let by_label = json!({"matchExpressions": [{"key": NODE_POOL_LABEL, "operator": "In", "values": ["a"]}]});
    let patch =
        json!({"spec": {"template": {"spec": {"containers": [{"name": "nginx", "image": "nginx:2"}]}}}});
    let alpha = json!({
        "apiVersion": ALPHA, "kind": "YurtAppSet", "metadata": {"name": "web"},
        "spec": {"selector": selector, "workloadTemplate": {"deploymentTemplate": template}, "topology": {"pools": [
            {"name": "first", "nodeSelectorTerm": by_label, "replicas": 2, "patch": patch},
            {"name": "b", "nodeSelectorTerm": {"matchExpressions": []}, "replicas": 3, "tolerations": [{"operator": "Exists"}]},
        ]}},
    });
    let beta = convert(alpha.clone(), BETA).unwrap();
    let mut spec = beta["spec"].clone();
    spec["workload"]["workloadTemplate"]["deploymentTemplate"]["spec"]["replicas"] = json!(9);
    let cluster = Cluster::new(spec);
    assert_eq!(cluster.workload_values("/spec/replicas"), [2, 3]);
    assert_eq!(cluster.workload_values(IMAGE_POINTER), ["nginx:2", "nginx:1"]);
    assert_eq!(
        cluster.workload_values("/spec/template/spec/tolerations/0/operator"),
        [Value::Null, json!("Exists")]
    );
    assert_eq!(convert(beta, ALPHA).unwrap(), alpha);
}

#[test]
fn an_edit_through_v1alpha1_changes_only_the_edited_fields() {
    let images =
        json!({"pools": ["a"], "tweaks": {"containerImages": [{"name": "nginx", "targetImage": "nginx:2"}]}});
    let mut spec = with_tweaks(json!([images, {"pools": ["a"], "tweaks": {"replicas": 2}}]));
    spec["rollout"] = json!({"paused": true});
    let mut alpha = convert(Cluster::with_ready_pods(spec).set(), ALPHA).unwrap();
    assert_eq!(
        (
            &alpha["status"]["readyReplicas"],
            &alpha["status"]["templateType"]
        ),
        (&json!(3), &json!("Deployment"))
    );
    let pools = &mut alpha["spec"]["topology"]["pools"];
    assert_eq!(
        (&pools[0]["replicas"], &pools[1]["replicas"]),
        (&json!(2), &json!(1))
    );
    pools[0]["replicas"] = json!(4);
    let spec = convert(alpha, BETA).unwrap()["spec"].take();
    assert_eq!(
        spec["workload"]["workloadTweaks"],
        json!([images, {"pools": ["a"], "tweaks": {"replicas": 4}}])
    );
    assert_eq!(spec["rollout"]["paused"], true);
}

fn any_target() -> impl Strategy<Value = Value> {
    let selector = prop::sample::select(vec![
        Value::Null,
        json!({}),
        json!({"matchLabels": {"tier": "gold"}}),
    ]);
    (
        prop::sample::subsequence(vec!["a", "b", "c", "d"], 0..4),
        selector,
    )
        .prop_map(|(pools, selector)| {
            let mut target = json!({});
            merge_patch(
                &mut target,
                &json!({"pools": (!pools.is_empty()).then_some(pools), "nodepoolSelector": selector}),
            );
            target
        })
}

/// A merge patch that replaces pools, image and tweaks.
fn any_spec() -> impl Strategy<Value = Value> {
    let changes = prop::sample::select(vec![
        json!({"replicas": 2}),
        json!({"replicas": 0, "containerImages": [{"name": "nginx", "targetImage": "other"}]}),
        json!({"patches": [{"operation": "add", "path": "/metadata/labels/site", "value": "{{nodepool-name}}"}]}),
    ]);
    let tweak = (any_target(), changes).prop_map(|(mut tweak, changes)| {
        tweak["tweaks"] = changes;
        tweak
    });
    (any_target(), prop::collection::vec(tweak, 0..3), 1..3).prop_map(|(target, tweaks, version)| {
        let mut spec = with_image(&format!("nginx:{version}"));
        spec["workload"]["workloadTweaks"] = json!((!tweaks.is_empty()).then_some(tweaks));
        (spec["pools"], spec["nodepoolSelector"]) =
            (target["pools"].clone(), target["nodepoolSelector"].clone());
        spec
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..property_config() })]

    /// This also tests that plans are idempotent: `converge` fails if a plan still has writes after it was applied.
    #[test]
    fn workloads_depend_on_the_last_spec_alone(specs in prop::collection::vec(any_spec(), 1..4)) {
        let mut edited = Cluster::new(json!({}));
        for spec in specs {
            edited.edit_spec(spec);
        }
        let mut spec = edited.set()["spec"].clone();
        // An absent field becomes null, which removes the default pools.
        spec["pools"] = spec.get("pools").cloned().unwrap_or_default();
        let fresh = Cluster::new(spec);
        for pointer in [IMAGE_POINTER, "/spec/replicas", "/metadata/labels", "/metadata/name"] {
            prop_assert_eq!(edited.workload_values(pointer), fresh.workload_values(pointer));
        }
    }

    #[test]
    fn a_round_trip_through_v1alpha1_loses_nothing(spec in any_spec()) {
        let beta = set(spec);
        prop_assert_eq!(convert(convert(beta.clone(), ALPHA).unwrap(), BETA).unwrap(), beta);
    }
}
