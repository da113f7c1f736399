//! Tests the decision to delete a PersistentVolumeClaim that Subscription `a` delivered, starting from the hub's
//! objects.

use deletion::{Cause, Facts, Holder, Member, Progress, Reason, Surroundings};
use fleet_api::annotations::{KEEP, ORIGIN};
use fleet_api::reasons::{TAINT_CORDONED, TAINT_UNSCHEDULABLE};
use fleet_api::{labels, secret};
use machinery::patch::merge_patch;
use serde_json::json;

use super::*;
use crate::demand::Snapshot;
use crate::markers;

const OWNER: &str = "a-xxxxx-generic";

fn created(kind: &str, namespace: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind,
        "metadata": {"namespace": namespace, "name": name, "annotations": {ORIGIN: "created"}}})
}

fn pvc() -> Value {
    created("PersistentVolumeClaim", "shop", "data")
}

fn merged(mut object: Value, changes: &Value) -> Value {
    merge_patch(&mut object, changes);
    object
}

/// Returns a Subscription that delivers the PVC to clusters labelled `env=ENV`.
fn subscription(name: &str, env: &str, changes: &Value) -> Value {
    let subscription = json!({"metadata": {"namespace": "default", "name": name, "uid": name}, "spec": {
        "subscribers": [{"clusterAffinity": {"matchLabels": {"env": env}}}],
        "feeds": [ObjectId::from_object(&pvc()).to_json()]}});
    merged(subscription, changes)
}

fn deleting() -> Value {
    json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
}

/// A member labelled `env=b`, in which the Base and the Description of `a` are being deleted.
struct Hub {
    cluster: Value,
    subscriptions: Vec<Value>,
    base: Value,
    other_base: Value,
    descriptions: Vec<Value>,
    releases: Vec<Value>,
    rollouts: Vec<Value>,
    tenancy: teams::Tenancy,
}

impl Hub {
    fn new(subscriptions: &[Value]) -> Self {
        let base = json!({"metadata": {"name": "a-xxxxx", "labels": {labels::SUBSCRIPTION_UID: "a"}}});
        Self {
            cluster: json!({"metadata": {"namespace": "ns", "name": "c", "labels": {"env": "b"}}}),
            subscriptions: subscriptions.to_vec(),
            base: merged(base, &deleting()),
            other_base: Value::Null,
            descriptions: vec![merged(
                json!({"metadata": {"namespace": "ns", "name": OWNER}}),
                &deleting(),
            )],
            releases: Vec::new(),
            rollouts: Vec::new(),
            tenancy: teams::Tenancy::default(),
        }
    }

    fn demand(&self) -> Demand {
        let chart =
            json!({"metadata": {"namespace": "default", "name": "db"}, "spec": {"targetNamespace": "shop"}});
        let demand = Snapshot::new(&self.subscriptions, &[chart], self.tenancy.clone())
            .with_rollouts(self.rollouts.clone())
            .demand(&self.cluster, &[self.base.clone(), self.other_base.clone()]);
        serde_json::from_value(json!(demand)).unwrap()
    }

    fn decide_for(&self, owner: &str, live: &Value) -> &'static str {
        let descriptions: Vec<_> = self.descriptions.iter().cloned().map(Arc::new).collect();
        let needs = collect(&HubState {
            owner: &ObjectKey::new("ns", owner),
            ids: &[ObjectId::from_object(live)],
            remover: None,
            descriptions: &descriptions,
            releases: &self.releases,
            clusters: std::slice::from_ref(&self.cluster),
            orphans: &BTreeMap::new(),
            parked: &|_| None,
            demand: &self.demand(),
        });
        let member = Member {
            surroundings: &Surroundings::default(),
            holder: &Holder::Gone,
            progress: &Progress::default(),
            release_has_claims: false,
            predecessor: None,
        };
        let facts = Facts {
            cause: Cause::Drop,
            hub: &needs,
            barred: &[],
            member: Some(member),
            now: jiff::Timestamp::UNIX_EPOCH,
        };
        match deletion::decide(live, &facts) {
            Verdict::Stay(Reason::StepBack) => "leave",
            Verdict::Retain(_) => "retain",
            Verdict::Delete(_) | Verdict::Detach(..) => "delete",
            Verdict::Release(_) => "release",
            Verdict::HandOver(_) => "hand over",
            Verdict::Stay(reason) if reason.is_from_hub() => "hold",
            Verdict::Stay(_) => "defer",
            Verdict::Wait(_) | Verdict::WaitForRelease(_) | Verdict::Unread => "wait",
        }
    }

    fn decide(&self, live: &Value) -> &'static str {
        self.decide_for(OWNER, live)
    }
}

/// The member's namespaces have no Team's label if the application is older than its Team.
#[test]
fn a_team_that_excludes_the_member_deletes_no_data_there() {
    let retention = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}});
    let data = [
        pvc(),
        created("Namespace", "", "shop"),
        merged(created("StatefulSet", "shop", "db"), &retention),
    ];
    for (env, has_base, expected) in [
        ("x", true, "release"),
        ("x", false, "release"),
        ("b", true, "delete"),
    ] {
        let mut hub = Hub::new(&[subscription("a", "b", &deleting())]);
        let team = json!({"metadata": {"name": "t"}, "spec": {"namespaces": ["default"], "clusterSelector": {"matchLabels": {"env": env}}}});
        let namespace = json!({"metadata": {"name": "default", "labels": {teams::LABEL: "t"}}});
        hub.tenancy = teams::Tenancy::new(&[Arc::new(team)], &[Arc::new(namespace)]);
        if !has_base {
            hub.base = Value::Null;
        }
        assert_eq!(
            data.each_ref().map(|it| hub.decide(it)),
            [expected; 3],
            "{env} {has_base}"
        );
        assert_eq!(hub.decide(&created("Secret", "shop", "db")), "delete");
    }
}

#[test]
fn keeps_objects_that_a_subscription_still_needs() {
    let bound = json!({"status": {"bindingClusters": ["ns/c"]}});
    let dividing =
        json!({"spec": {"schedulingStrategy": "Dividing", "dividingScheduling": {"type": "Static"}}});
    let divided = merged(
        dividing.clone(),
        &json!({"status": {"specHash": 1, "bindingClusters": []}}),
    );
    let none = json!({});
    for (name, env, changes, taint, expected) in [
        ("b", "b", &none, "", "hold"),
        ("b", "b", &none, TAINT_UNSCHEDULABLE, "hold"),
        ("b", "b", &none, TAINT_CORDONED, "hold"),
        ("b", "b", &none, "dedicated", "delete"),
        ("b", "b", &deleting(), "", "delete"),
        ("b", "b", &json!({"spec": {"feeds": []}}), "", "delete"),
        ("b", "other", &none, "", "delete"),
        ("b", "other", &bound, "", "hold"),
        ("b", "b", &dividing, "", "hold"),
        ("b", "b", &divided, "", "wait"),
        ("b", "b", &divided, TAINT_UNSCHEDULABLE, "hold"),
        // The member's label was changed and then restored.
        ("a", "b", &none, "", "hold"),
        // Its replicas have failed over.
        ("a", "b", &divided, TAINT_UNSCHEDULABLE, "delete"),
    ] {
        let mut hub = Hub::new(&[subscription(name, env, changes)]);
        if !taint.is_empty() {
            hub.cluster["spec"] = json!({"taints": [{"key": taint, "effect": "NoSchedule"}]});
        }
        for live in [pvc(), created("Namespace", "", "shop")] {
            assert_eq!(
                hub.decide(&live),
                expected,
                "{name} {env} {changes} {taint} {live}"
            );
        }
        merge_patch(&mut hub.cluster, &deleting());
        assert_eq!(hub.decide(&pvc()), "delete");
    }
}

#[test]
fn data_of_the_newest_revision_stays_unless_an_override_renames_it() {
    let version = |name: &str| json!({"metadata": {"annotations": {VERSION: name}}});
    let live = json!({"metadata": {"deletionTimestamp": null}});
    let overridden = merged(
        live.clone(),
        &json!({"metadata": {"annotations": {OVERRIDES: "rename", MOVED_OBJECTS: "renamed"}}}),
    );
    for (case, base, description, expected) in [
        ("deleted by hand", json!({}), json!({}), "hold"),
        ("deleted by hand in a rollout", version("1"), version("1"), "hold"),
        ("deleted by a rollback", version("1"), version("2"), "hold"),
        (
            "the feed is back and not rendered yet",
            json!({}),
            live.clone(),
            "hold",
        ),
        (
            "pruned by a rollback",
            version("1"),
            merged(live.clone(), &version("1")),
            "hold",
        ),
        (
            "its version is not rendered yet",
            version("1"),
            merged(live.clone(), &version("2")),
            "hold",
        ),
        ("renamed by an override", json!({}), overridden, "delete"),
    ] {
        let mut hub = Hub::new(&[subscription("a", "b", &json!({}))]);
        hub.base = merged(merged(hub.base, &live), &base);
        merge_patch(&mut hub.descriptions[0], &description);
        assert_eq!(hub.decide(&pvc()), expected, "{case}");
    }
}

/// Returns a member whose live Base and Description have this version, of a Subscription without the claim.
fn running(version: Option<&str>, annotations: &Value) -> Hub {
    let changes = json!({"metadata": {"annotations": annotations}, "spec": {"feeds": []}});
    let mut hub = Hub::new(&[subscription("a", "b", &changes)]);
    let live = json!({"metadata": {"deletionTimestamp": null, "annotations": {VERSION: version}}});
    merge_patch(&mut hub.base, &live);
    merge_patch(&mut hub.descriptions[0], &live);
    hub
}

#[test]
fn a_rollout_deletes_data_only_once_it_is_complete() {
    for (phase, stable, expected) in [
        ("Progressing", "0", "hold"),
        ("Failed", "0", "hold"),
        ("RollingBack", "1", "leave"),
        ("RolledBack", "1", "leave"),
        ("Complete", "0", "hold"),
        ("Complete", "1", "delete"),
    ] {
        let mut hub = running(Some("1"), &json!({}));
        hub.rollouts.push(
            json!({"metadata": {"namespace": "default", "name": "a"}, "spec": {"subscription": "a"},
            "status": {"phase": phase, "stableVersion": stable}}),
        );
        assert_eq!(hub.decide(&pvc()), expected, "{phase} {stable}");
        assert_eq!(hub.decide(&created("Secret", "shop", "a")), "delete");
        let is_held_by_earlier_agents = hub.demand().subscriptions[0].may_roll_back;
        assert_eq!(
            is_held_by_earlier_agents,
            expected != "delete",
            "{phase} {stable}"
        );
    }
}

/// The Rollout is still complete while it has not seen a revert.
#[test]
fn what_the_newest_revision_has_stays_unless_that_is_rolled_back() {
    for (phase, expected) in [
        ("Complete", "hold"),
        ("Progressing", "hold"),
        ("RolledBack", "delete"),
    ] {
        let (mut hub, live) = (running(Some("1"), &json!({})), created("Service", "shop", "web"));
        hub.subscriptions[0]["spec"]["feeds"] = json!([ObjectId::from_object(&live).to_json()]);
        hub.rollouts.push(
            json!({"metadata": {"namespace": "default", "name": "a"}, "spec": {"subscription": "a"},
            "status": {"phase": phase, "stableVersion": "1"}}),
        );
        assert_eq!(hub.decide(&live), expected, "{phase}");
    }
}

#[test]
fn a_rollback_keeps_what_the_failed_version_has_taken_over() {
    for (earlier, is_in_newest, expected) in [
        ("b-yyyyy-generic", true, "hold"),
        ("b-yyyyy-generic", false, "delete"),
        (OWNER, true, "delete"),
    ] {
        let (mut hub, mut live) = (running(Some("1"), &json!({})), created("Service", "shop", "web"));
        for owner in [earlier, OWNER, OWNER] {
            live = merged(
                live.clone(),
                &markers::hand_over_patch(&live, &ObjectKey::new("ns", owner)),
            );
        }
        hub.subscriptions[0]["spec"]["feeds"] =
            Value::from_iter(is_in_newest.then(|| ObjectId::from_object(&live).to_json()));
        hub.rollouts.push(
            json!({"metadata": {"namespace": "default", "name": "a"}, "spec": {"subscription": "a"},
            "status": {"phase": "RolledBack", "stableVersion": "1"}}),
        );
        assert_eq!(hub.decide(&live), expected, "{earlier} {is_in_newest}");
    }
}

#[test]
fn an_undo_deletes_only_confirmed_data_and_retention_applies_to_that() {
    let confirmed = json!([ObjectId::from_object(&pvc()).to_feed()]).to_string();
    for (annotations, expected) in [
        (json!({}), "delete"),
        (json!({retention::UNDONE: "[]"}), "leave"),
        (json!({retention::UNDONE: "garbled"}), "leave"),
        (json!({retention::UNDONE: confirmed}), "delete"),
        (
            json!({retention::UNDONE: confirmed, retention::DEFAULT_PERIOD: "1d"}),
            "retain",
        ),
    ] {
        assert_eq!(
            running(None, &annotations).decide(&pvc()),
            expected,
            "{annotations}"
        );
    }
}

#[test]
fn data_that_moves_to_a_subscription_survives_an_undo_of_that_one() {
    let applied = r#"[["v1","PersistentVolumeClaim","shop","data"],["v1","ConfigMap","shop","conf"]]"#;
    let confirmed = json!([ObjectId::from_object(&pvc()).to_feed()]).to_string();
    for (env, undone, expected) in [
        ("b", Some("[]"), "hold"),
        ("b", None, "delete"),
        ("b", Some(&*confirmed), "delete"),
        ("x", Some("[]"), "delete"),
    ] {
        let annotations =
            json!({retention::UNDONE: undone, fleet_api::annotations::APPLIED_OBJECTS: applied});
        let changes = json!({"metadata": {"annotations": annotations}, "spec": {"feeds": []}});
        let hub = Hub::new(&[subscription("b", env, &changes)]);
        assert_eq!(hub.decide(&pvc()), expected, "{env} {undone:?}");
        assert_eq!(hub.decide(&created("ConfigMap", "shop", "conf")), "delete");
    }
}

#[test]
fn the_marks_of_other_tools_protect_a_live_object() {
    for metadata in [
        json!({"annotations": {"argocd.argoproj.io/sync-options": "Validate=false, Prune=false"}}),
        json!({"annotations": {"argocd.argoproj.io/sync-options": "Delete=confirm"}}),
        json!({"labels": {"kustomize.toolkit.fluxcd.io/prune": "disabled"}}),
        json!({"annotations": {"kustomize.toolkit.fluxcd.io/reconcile": "disabled"}}),
    ] {
        let (mut hub, marked) = (Hub::new(&[]), json!({"metadata": metadata}));
        assert_eq!(hub.decide(&merged(pvc(), &marked)), "release", "{marked}");
        // There the mark is about the ManagedCluster itself.
        merge_patch(&mut hub.cluster, &marked);
        assert_eq!(hub.decide(&pvc()), "delete", "{marked}");
    }
}

#[test]
fn a_leftover_waits_for_the_charts_of_its_application() {
    let raw = secret::encode(json!({"spec": {"targetNamespace": "shop"}}).to_string());
    let entry = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "default", "name": "db"});
    for (status, expected) in [
        (json!({}), ["wait", "wait"]),
        (
            json!({"phase": "Success", "observedGeneration": 1, "manifestStatuses": [entry]}),
            ["wait", "wait"],
        ),
        (
            json!({"phase": "Failure", "observedGeneration": 2}),
            ["wait", "delete"],
        ),
        (
            json!({"phase": "Upgrading", "observedGeneration": 2, "manifestStatuses": [entry]}),
            ["delete", "delete"],
        ),
    ] {
        let mut hub = running(None, &json!({}));
        hub.descriptions.push(json!({"metadata": {"namespace": "ns", "name": "a-xxxxx-helm", "generation": 2}, "status": status,
            "spec": {"deployer": "Helm", "charts": [{"namespace": "default", "name": "db"}], "chartRaw": [raw]}}));
        assert_eq!(
            [pvc(), created("Secret", "shop", "a")].map(|it| hub.decide(&it)),
            expected,
            "{status}"
        );
    }
}

#[test]
fn keep_on_a_subscription_or_cluster_releases_everything() {
    let keep = json!({"metadata": {"annotations": {KEEP: "true"}}});
    let hub = Hub::new(&[subscription("a", "b", &merged(keep.clone(), &deleting()))]);
    assert_eq!(hub.decide(&pvc()), "release");
    let mut hub = Hub::new(&[subscription("b", "other", &keep)]);
    assert_eq!(hub.decide(&pvc()), "delete");
    merge_patch(&mut hub.cluster, &keep);
    assert_eq!(hub.decide(&pvc()), "release");
}

#[test]
fn keep_applies_before_it_reaches_the_member() {
    let chart = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "name": "db"});
    let mut hub = Hub::new(&[]);
    let listed = json!([ObjectId::from_object(&pvc()).to_json(), chart]).to_string();
    meta::set_annotation(
        &mut hub.descriptions[0],
        distribution::render::kept::ANNOTATION,
        &listed,
    );
    assert_eq!([hub.decide(&pvc()), hub.decide(&release())], ["release"; 2]);
    assert_eq!(hub.decide(&created("Secret", "shop", "data")), "delete");
}

fn release() -> Value {
    release::object(&json!({"metadata": {"namespace": "shop", "labels": {"name": "db", ORIGIN: "created"}}}))
}

#[test]
fn a_release_is_held_and_handed_over_like_an_object() {
    let chart = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "default", "name": "db"});
    let mut hub = Hub::new(&[]);
    assert_eq!(hub.decide_for("a-xxxxx-helm", &release()), "delete");
    hub.subscriptions
        .push(subscription("b", "b", &json!({"spec": {"feeds": [chart]}})));
    assert_eq!(hub.decide_for("a-xxxxx-helm", &release()), "hold");
    assert_eq!(hub.decide(&created("Namespace", "", "shop")), "hold");
    let raw = secret::encode(json!({"spec": {"targetNamespace": "shop"}}).to_string());
    hub.descriptions
        .push(json!({"metadata": {"namespace": "ns", "name": "b-xxxxx-helm"},
        "spec": {"deployer": "Helm", "charts": [{"name": "db"}], "chartRaw": [raw]}}));
    assert_eq!(hub.decide_for("a-xxxxx-helm", &release()), "hand over");
}

#[test]
fn deletes_custom_resources_then_releases_then_the_rest() {
    let vault = merged(
        created("Vault", "default", "v"),
        &json!({"apiVersion": "example.com/v1"}),
    );
    let mut hub = Hub::new(&[subscription("a", "b", &deleting())]);
    hub.descriptions[0]["status"] = json!({"manifestStatuses": [ObjectId::from_object(&vault).to_json()]});
    assert_eq!(hub.decide_for("a-xxxxx-helm", &release()), "wait");
    hub.releases.push(json!({
        "metadata": {"namespace": "ns", "name": "r", "ownerReferences": [
            {"apiVersion": "v1", "kind": "Description", "name": "a-xxxxx-helm", "uid": "u", "controller": true}]},
        "spec": {"releaseName": "db", "targetNamespace": "shop"}, "status": {"namespace": "shop"}}));
    assert_eq!(hub.decide(&vault), "delete");
    assert_eq!(hub.decide(&pvc()), "wait");
    assert_eq!(hub.decide(&created("Namespace", "", "shop")), "wait");
    assert_eq!(hub.decide_for("b-xxxxx-generic", &pvc()), "delete");
    assert_eq!(
        hub.decide_for("b-xxxxx-generic", &created("Namespace", "", "shop")),
        "defer"
    );
}

#[test]
fn a_subscription_yields_a_cluster_that_it_no_longer_selects() {
    let bound = json!({"status": {"bindingClusters": ["ns/c"]}});
    for (env, expected) in [("a", true), ("b", false)] {
        assert_eq!(
            Hub::new(&[subscription("a", env, &bound)]).demand().yields(OWNER),
            expected
        );
    }
}

#[test]
fn a_subscription_yields_only_the_objects_that_it_has_dropped() {
    for (changes, expected) in [
        (json!({}), false),
        (json!({"spec": {"feeds": []}}), true),
        (deleting(), false),
    ] {
        let demand = Hub::new(&[subscription("a", "b", &changes)]).demand();
        assert_eq!(
            demand.has_dropped(OWNER, &ObjectId::from_object(&pvc())),
            expected,
            "{changes}"
        );
    }
}

#[test]
fn data_is_held_until_the_charts_of_other_sources_are_deployed() {
    let chart = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "default", "name": "db"});
    let source = |name, feeds: &[Value]| {
        let metadata = json!({"annotations": {fleet_api::sources::MANAGED: "true"}});
        subscription(
            name,
            "b",
            &json!({"metadata": metadata, "spec": {"feeds": feeds}}),
        )
    };
    let mut hub = Hub::new(&[source("a", &[]), source("b", &[chart])]);
    assert_eq!(hub.decide(&pvc()), "hold");
    assert_eq!(
        hub.decide(&created("PersistentVolumeClaim", "other", "data")),
        "hold"
    );
    let period = json!({"metadata": {"annotations": {retention::PERIOD: "7d"}}});
    assert_eq!(
        hub.decide(&merged(
            created("PersistentVolumeClaim", "other", "data"),
            &period
        )),
        "retain"
    );
    assert_eq!(hub.decide(&created("ConfigMap", "shop", "data")), "delete");
    hub.other_base = json!({"metadata": {"name": "b-xxxxx", "labels": {labels::SUBSCRIPTION_UID: "b"}}});
    hub.descriptions.push(
        json!({"metadata": {"namespace": "ns", "name": "b-xxxxx-helm", "generation": 2},
        "spec": {"deployer": "Helm", "charts": [{"name": "db"}]}}),
    );
    for (generation, phase, expected) in [
        (1, "Success", "hold"),
        (2, "Failure", "hold"),
        (2, "Success", "delete"),
    ] {
        hub.descriptions[1]["status"] = json!({"observedGeneration": generation, "phase": phase});
        assert_eq!(hub.decide(&pvc()), expected, "{generation} {phase}");
    }
    meta::set_annotation(
        &mut hub.other_base,
        fleet_api::annotations::WAITING_FOR,
        "a dependency",
    );
    assert_eq!(hub.decide(&pvc()), "hold");
    let owner = json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Source", "name": "a", "uid": "s", "controller": true});
    hub.subscriptions[0] = subscription(
        "a",
        "b",
        &merged(deleting(), &json!({"metadata": {"ownerReferences": [owner]}})),
    );
    assert_eq!(hub.decide(&pvc()), "hold");
    hub.subscriptions.remove(0);
    assert_eq!(hub.decide(&pvc()), "hold");
    meta::ensure_annotations(&mut hub.subscriptions[0]).clear();
    assert_eq!(hub.decide(&pvc()), "delete");
}

#[test]
fn a_manifest_makes_room_only_for_a_release_that_may_have_failed_on_it() {
    let of_chart = json!({"metadata": {"labels": {"app.kubernetes.io/managed-by": "Helm"}}});
    for (reason, changes, expected) in [
        (reasons::HELM_RELEASE_FAILURE, json!({}), "delete"),
        (reasons::HELM_RELEASE_FAILURE, of_chart, "wait"),
        (reasons::CHART_LOCATE_FAILURE, json!({}), "wait"),
    ] {
        let mut hub = Hub::new(&[]);
        hub.descriptions.push(json!({"metadata": {"namespace": "ns", "name": "a-xxxxx-helm", "generation": 1},
            "spec": {"deployer": "Helm", "charts": [{"name": "db"}], "chartRaw": [secret::encode(r#"{"spec": {"targetNamespace": "shop"}}"#)]},
            "status": {"observedGeneration": 1, "phase": "Failure", "conditions": [{"type": reasons::APPLIED, "reason": reason}]}}));
        assert_eq!(
            hub.decide(&merged(created("Service", "shop", "db"), &changes)),
            expected,
            "{reason}"
        );
    }
}

#[test]
fn an_operator_outlives_the_custom_objects_that_its_dependents_drop() {
    let operator = merged(
        created("Deployment", "shop", "operator"),
        &json!({"apiVersion": "apps/v1"}),
    );
    let queue = json!({"apiVersion": "x.io/v1", "kind": "Queue", "name": "q", "observedStatus": {}});
    for (requires, is_dropped, is_undefined, expected) in [
        ("x,a", true, false, "wait"),
        ("x,a", false, true, "wait"),
        ("x,a", false, false, "delete"),
        ("x", true, true, "delete"),
    ] {
        let feeds = json!({"spec": {"feeds": Vec::from_iter((!is_dropped).then_some(&queue))}});
        let mut hub = Hub::new(&[subscription("a", "b", &json!({})), subscription("b", "b", &feeds)]);
        hub.other_base = json!({"metadata": {"name": "b-xxxxx", "labels": {labels::SUBSCRIPTION_UID: "b"}}});
        hub.descriptions[0]["metadata"]["annotations"] =
            json!({terms::LEAVING: is_undefined.then_some("true")});
        hub.descriptions.push(json!({
            "metadata": {"namespace": "ns", "name": "b-xxxxx-generic", "annotations": {terms::REQUIRES: requires}},
            "status": {"manifestStatuses": [queue]},
        }));
        assert_eq!(
            hub.decide(&operator),
            expected,
            "{requires} {is_dropped} {is_undefined}"
        );
        assert_eq!(hub.decide(&created("Secret", "shop", "other")), "delete");
    }
}

/// The member missed the time in which `b` had the object, so `a` still owns it.
#[test]
fn a_waiting_drop_holds_its_objects_whoever_owns_them() {
    let (listed, other) = (created("Secret", "shop", "a"), created("Secret", "shop", "b"));
    let feeds = Some(vec![ObjectId::from_object(&listed).to_feed()]);
    for (objects, has_arrived, expected) in [
        (feeds.clone(), false, "hold"),
        (feeds, true, "delete"),
        (None, false, "delete"),
    ] {
        let drop = fleet_api::drops::Drop {
            objects,
            reader: Some("default/c".into()),
            ..Default::default()
        };
        let source = |name, waiting: Value| {
            let annotations =
                json!({fleet_api::sources::MANAGED: "true", fleet_api::drops::WAITING: waiting.to_string()});
            subscription(
                name,
                "b",
                &json!({"metadata": {"annotations": annotations}, "spec": {"feeds": []}}),
            )
        };
        let mut hub = Hub::new(&[source("a", json!([])), source("b", json!([drop]))]);
        hub.other_base = json!({"metadata": {"name": "b-xxxxx", "labels": {labels::SUBSCRIPTION_UID: "b"}}});
        let progress = has_arrived.then(|| json!({drop.key(): null}).to_string());
        hub.descriptions
            .push(json!({"metadata": {"namespace": "ns", "name": "b-xxxxx-generic",
            "annotations": {fleet_api::drops::PROGRESS: progress}}}));
        // A chart of the receiver could not take it over once it is released.
        let marked = merged(
            listed.clone(),
            &json!({"metadata": {"annotations": {KEEP: "true"}}}),
        );
        assert_eq!(hub.decide(&marked), expected.replace("delete", "release"));
        let mut with_mark = Hub {
            descriptions: hub.descriptions.clone(),
            other_base: hub.other_base.clone(),
            ..Hub::new(&hub.subscriptions)
        };
        let kept = json!([ObjectId::from_object(&listed).to_json()]).to_string();
        meta::set_annotation(
            &mut with_mark.descriptions[0],
            distribution::render::kept::ANNOTATION,
            &kept,
        );
        assert_eq!(with_mark.decide(&marked), hub.decide(&marked));
        assert_eq!(with_mark.decide(&listed), "release");
        assert_eq!(
            [hub.decide(&listed), hub.decide(&other)],
            [expected, "delete"],
            "{drop:?} {has_arrived}"
        );
    }
}
