//! What keeps an object in the member: its users, its contents, and reads that fail.

use deletion::{Cause, Gap, Holder, Interest, KeepReason, ObjectId, Reason, Verdict};
use fleet_api::annotations::{APPLIED_HASH, HELM_RESOURCE_POLICY, KEEP};
use fleet_api::retention::{self, GUARDED, UNTIL};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use crate::world::{World, annotated, claim, foreign, ours, owned, with};

const DROPS: [Cause; 4] = [
    Cause::Drop,
    Cause::Uninstall,
    Cause::Upgrade,
    Cause::FailedInstall,
];

fn id(object: &Value) -> ObjectId {
    ObjectId::from_object(object)
}

fn user(kind: &str, spec: &Value) -> Value {
    let template = json!({"template": {"spec": spec}});
    let spec = match kind {
        "Pod" => spec.clone(),
        "CronJob" => json!({"jobTemplate": {"spec": template}}),
        _ => template,
    };
    with(foreign(kind, "user"), &json!({"spec": spec}))
}

fn mounting(kind: &str) -> Value {
    user(
        kind,
        &json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}, {"secret": {"secretName": "key"}}]}),
    )
}

fn retained(object: Value, second: i64) -> Value {
    annotated(
        object,
        json!({UNTIL: Timestamp::from_second(second).unwrap().to_string()}),
    )
}

#[test]
fn no_drop_deletes_what_a_pod_or_workload_uses() {
    let uses = [
        ("ServiceAccount", json!({"serviceAccountName": "a"})),
        ("ConfigMap", json!({"volumes": [{"configMap": {"name": "a"}}]})),
        (
            "ConfigMap",
            json!({"initContainers": [{"envFrom": [{"configMapRef": {"name": "a"}}]}]}),
        ),
        (
            "ConfigMap",
            json!({"containers": [{"env": [{"valueFrom": {"configMapKeyRef": {"name": "a"}}}]}]}),
        ),
        (
            "Secret",
            json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "a"}}}]}]}),
        ),
        (
            "Secret",
            json!({"volumes": [{"projected": {"sources": [{"secret": {"name": "a"}}]}}]}),
        ),
        ("Secret", json!({"imagePullSecrets": [{"name": "a"}]})),
        (
            "PersistentVolumeClaim",
            json!({"volumes": [{"persistentVolumeClaim": {"claimName": "a"}}]}),
        ),
    ];
    for (kind, spec) in &uses {
        for by in [
            "Pod",
            "Job",
            "CronJob",
            "ReplicaSet",
            "Deployment",
            "StatefulSet",
            "DaemonSet",
        ] {
            let world = World::new([&user(by, spec)]);
            assert!(
                DROPS.iter().all(|it| !world.deletes(*it, &ours(kind, "a"))),
                "{by} {spec}"
            );
            assert!(
                world.deletes(Cause::Drop, &ours(kind, "b"))
                    && world.deletes(Cause::Drop, &ours("Service", "a"))
            );
        }
    }
    let set = with(
        foreign("StatefulSet", "db"),
        &json!({"spec": {"template": {"spec": {}}, "volumeClaimTemplates": [claim()]}}),
    );
    let world = World::new([&set, &with(claim(), &json!({"spec": {"volumeName": "disk"}}))]);
    let objects = [
        ("PersistentVolumeClaim", "data-db-12"),
        ("PersistentVolumeClaim", "data-db-old"),
        ("PersistentVolume", "disk"),
    ];
    assert_eq!(
        objects.map(|it| world.deletes(Cause::Drop, &ours(it.0, it.1))),
        [false, true, false]
    );
}

#[test]
fn what_has_finished_or_is_going_uses_nothing() {
    let (live, deployment) = (
        ours("PersistentVolumeClaim", "data"),
        foreign("Deployment", "web"),
    );
    let old = |replicas| {
        with(
            owned(mounting("ReplicaSet"), &deployment),
            &json!({"spec": {"replicas": 0}, "status": {"replicas": replicas}}),
        )
    };
    for (user, is_free) in [
        (
            with(mounting("Pod"), &json!({"status": {"phase": "Succeeded"}})),
            true,
        ),
        (
            with(
                mounting("Pod"),
                &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            ),
            true,
        ),
        (
            with(
                mounting("Job"),
                &json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}}),
            ),
            true,
        ),
        (owned(mounting("Pod"), &foreign("Job", "gone")), true),
        (owned(mounting("Pod"), &foreign("Database", "unlisted")), false),
        (
            with(mounting("Deployment"), &json!({"spec": {"replicas": 0}})),
            false,
        ),
        (old(0), true),
        (old(1), false),
    ] {
        let mut world = World::new([&user, &deployment]);
        world.surroundings.add_gap("example.com", "", Gap::Skipped);
        assert_eq!(world.deletes(Cause::Drop, &live), is_free, "{user}");
    }
    let mut world = World::new([&old(1), &deployment]);
    assert_eq!(
        world.decide(Cause::Drop, &live),
        Verdict::Stay(Reason::UsedBy(id(&deployment)))
    );
    world.progress.going.insert(meta::uid(&deployment).to_owned());
    assert!(world.deletes(Cause::Drop, &live));
}

#[test]
fn neither_a_deadline_nor_a_purge_deletes_what_is_used_or_wanted() {
    let live = retained(ours("PersistentVolumeClaim", "data"), 0);
    let token = retention::token(meta::uid(&live), meta::annotation(&live, UNTIL));
    let [used, mut wanted, mut held, free] = [vec![mounting("Pod")], vec![], vec![], vec![]].map(|it| {
        let mut world = World::new(&it);
        world.hub.purged.push(token.clone());
        world
    });
    wanted
        .hub
        .interests
        .push((id(&live), Interest::Demanded("default/other".to_owned())));
    held.holder = Holder::Wanted(ObjectId::release("shop", "db"));
    let stays = [used, wanted, held, free].map(|it| {
        it.decide(Cause::Drop, &live)
            .reason()
            .map(Reason::yields_to_purge)
    });
    assert_eq!(stays, [Some(false), Some(false), Some(false), None]);
}

#[test]
fn only_a_purge_deletes_what_has_left_a_chart() {
    let live = annotated(
        ours("PersistentVolumeClaim", "data"),
        json!({GUARDED: "true", HELM_RESOURCE_POLICY: "keep", APPLIED_HASH: null}),
    );
    let mut world = World::new([&live]);
    assert_eq!(world.decide(Cause::Drop, &live), Verdict::Stay(Reason::LeftChart));
    assert_eq!(
        world.decide(Cause::Drop, &ours("Namespace", "shop")),
        Verdict::Stay(Reason::Takes(id(&live)))
    );
    world.hub.purged.push(retention::token(meta::uid(&live), None));
    assert!(world.deletes(Cause::Drop, &live));
    assert!(!world.deletes(Cause::Drop, &annotated(live, json!({KEEP: "true"}))));
}

#[test]
fn a_secret_that_was_used_with_a_claim_is_retained() {
    let finished = with(mounting("Pod"), &json!({"status": {"phase": "Succeeded"}}));
    let mut world = World::new([&finished]);
    world.hub.application.period = Some("10s".to_owned());
    let deadlines = ["key", "other"].map(|it| {
        world
            .decide(Cause::Drop, &ours("Secret", it))
            .deadline()
            .map(Timestamp::as_second)
    });
    assert_eq!(deadlines, [Some(1010), None]);
}

#[test]
fn an_owner_waits_for_what_must_stay_at_any_depth() {
    let live = ours("Database", "db");
    let set = owned(foreign("StatefulSet", "db"), &live);
    let (plain, marked) = (
        owned(claim(), &set),
        annotated(owned(foreign("Secret", "key"), &set), json!({KEEP: "true"})),
    );
    for (others, expected) in [
        (vec![marked.clone()], Some(&marked)),
        (vec![plain.clone(), mounting("Pod")], Some(&plain)),
        (vec![plain.clone(), owned(mounting("Pod"), &set)], None),
        (
            vec![annotated(
                owned(foreign("Pod", "db-0"), &set),
                json!({KEEP: "true"}),
            )],
            None,
        ),
    ] {
        let verdict = World::new(others.iter().chain([&live, &set])).decide(Cause::Drop, &live);
        assert_eq!(
            verdict.reason(),
            expected.map(|it| Reason::Takes(id(it))).as_ref(),
            "{others:?}"
        );
    }
}

#[test]
fn other_peoples_objects_protect_their_crd_and_not_their_namespace() {
    let (namespace, crd) = (
        ours("Namespace", "shop"),
        ours("CustomResourceDefinition", "databases"),
    );
    let world = World::new([&foreign("Database", "db")]);
    assert!(world.deletes(Cause::Drop, &namespace));
    assert!(matches!(
        world.decide(Cause::Drop, &crd),
        Verdict::Release(KeepReason::Instance(_))
    ));
    let of_release = annotated(
        foreign("Database", "db"),
        json!({"meta.helm.sh/release-namespace": "ops", "meta.helm.sh/release-name": "db"}),
    );
    for delivered in [ours("Database", "db"), of_release] {
        let mut world = World::new([&delivered]);
        world
            .hub
            .interests
            .push((ObjectId::release("ops", "db"), Interest::Present));
        for container in [&namespace, &crd] {
            assert_eq!(
                world.decide(Cause::Drop, container),
                Verdict::Stay(Reason::Takes(id(&delivered)))
            );
        }
    }
}

#[test]
fn the_period_of_a_namespace_starts_after_that_of_its_contents() {
    let own = retained(ours("PersistentVolumeClaim", "own"), 2000);
    for (contents, expected) in [
        (vec![claim()], 1010),
        (vec![own.clone()], 2000),
        (vec![own, claim()], 2010),
    ] {
        let mut world = World::new(&contents);
        world.hub.application.period = Some("10s".to_owned());
        let deadline = world.decide(Cause::Drop, &ours("Namespace", "shop")).deadline();
        assert_eq!(deadline.map(Timestamp::as_second), Some(expected));
    }
}

#[test]
fn workloads_outlive_a_dropped_release_that_a_rollback_may_need() {
    let mut world = World::default();
    world
        .hub
        .interests
        .push((ObjectId::release("shop", "db"), Interest::Dropped));
    for may_roll_back in [true, false] {
        world.hub.application.may_roll_back = may_roll_back;
        assert_eq!(
            ["Deployment", "Service"].map(|it| world.deletes(Cause::Drop, &ours(it, "a"))),
            [!may_roll_back, true]
        );
    }
}

#[test]
fn workloads_and_rbac_outlive_a_dropped_custom_object() {
    let mut world = World::default();
    world
        .hub
        .interests
        .push((id(&ours("Database", "db")), Interest::Dropped));
    for cause in DROPS {
        assert_eq!(
            ["Deployment", "Role", "Service"].map(|it| world.deletes(cause, &ours(it, "a"))),
            [false, false, true]
        );
    }
}

#[test]
fn a_manifest_outlives_the_release_that_it_has_left() {
    let mut world = World::default();
    world
        .hub
        .interests
        .push((ObjectId::release("shop", "web"), Interest::Removing));
    let marks = json!({
        "apps.tombolo.io/applied-hash": "1", "meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop",
    });
    for kind in ["Deployment", "Role", "ConfigMap"] {
        let verdict = world.decide(DROPS[0], &annotated(ours(kind, "a"), marks.clone()));
        assert!(matches!(verdict, Verdict::Wait(_)), "{kind}: {verdict:?}");
    }
}

#[test]
fn a_failed_read_means_waiting() {
    let kinds = ["ConfigMap", "Database", "Namespace"];
    for (group, kind, gap, expected) in [
        ("", "Pod", Gap::Failed("timeout".to_owned()), [false; 3]),
        (
            "other.io",
            "Queue",
            Gap::Broken("no conversion webhook".to_owned()),
            [true, false, false],
        ),
        ("", "Pod", Gap::Forbidden("no".to_owned()), [true; 3]),
        // Whatever could have a claim is retained.
        (
            "",
            "PersistentVolumeClaim",
            Gap::Forbidden("no".to_owned()),
            [true, false, false],
        ),
    ] {
        let mut world = World::default();
        world.hub.application.period = Some("1d".to_owned());
        world.surroundings.add_gap(group, kind, gap.clone());
        for cause in [Cause::Drop, Cause::Uninstall, Cause::Recreate] {
            assert_eq!(
                kinds.map(|it| world.deletes(cause, &ours(it, "shop"))),
                expected,
                "{cause:?} {gap:?}"
            );
        }
    }
}

#[test]
fn data_does_not_expire_while_its_source_is_not_synced() {
    let live = annotated(
        retained(ours("PersistentVolumeClaim", "data"), 0),
        json!({retention::FROM: "default/shop"}),
    );
    for (source, expires) in [("default/shop", false), ("default/other", true)] {
        let mut world = World::default();
        world.hub.unsynced.push(source.to_owned());
        assert_eq!(world.deletes(Cause::Drop, &live), expires, "{source}");
    }
}

#[test]
fn a_rollback_offers_to_purge_only_the_data_that_it_has_created() {
    for (taken_over, can_purge) in [(json!("true"), false), (Value::Null, true)] {
        let live = annotated(
            ours("PersistentVolumeClaim", "data"),
            json!({fleet_api::annotations::TAKEN_OVER: taken_over}),
        );
        let mut world = World::default();
        world.hub.application.gone_back = Some(deletion::GoneBack::default());
        world.hub.interests.push((id(&live), Interest::Newest));
        assert_eq!(
            world
                .decide(Cause::Drop, &live)
                .reason()
                .map(Reason::yields_to_purge),
            Some(can_purge)
        );
        world.hub.purged.push(retention::token(meta::uid(&live), None));
        assert_eq!(world.deletes(Cause::Drop, &live), can_purge);
    }
}

#[test]
fn what_leaves_a_chart_waits_for_its_commit_and_for_a_revert() {
    let marks = json!({APPLIED_HASH: null, "meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    // Whether the upgrade deletes it, and whether a later pass does.
    for (state, expected) in [
        ("", [true, true]),
        ("awaited", [false, false]),
        ("changing", [true, false]),
        ("back", [true, true]),
        ("back awaited", [true, false]),
        ("taken", [true, true]),
        ("back taken", [false, false]),
    ] {
        let mut live = annotated(ours("Deployment", "web"), marks.clone());
        let mut world = World::default();
        let release = (
            ObjectId::release("shop", "web"),
            Interest::Demanded("default/a".to_owned()),
        );
        world.hub.interests.push(release);
        world.hub.application.is_changing = state.contains("changing");
        world.hub.application.gone_back = state.contains("back").then(deletion::GoneBack::default);
        if state.contains("taken") {
            meta::set_annotation(&mut live, fleet_api::annotations::TAKEN_OVER, "true");
        }
        world
            .hub
            .awaited
            .extend(state.contains("awaited").then(|| deletion::Awaited {
                objects: Some(Vec::new()),
                of_charts: true,
                wait: fleet_api::drops::Wait {
                    receiver: "default/b".to_owned(),
                    is_data_only: true,
                },
                is_unread: false,
                failure: String::new(),
            }));
        assert_eq!(
            [Cause::Upgrade, Cause::Drop].map(|it| world.deletes(it, &live)),
            expected,
            "{state}"
        );
    }
}

#[test]
fn an_object_waits_with_its_chart_if_that_is_dropped_or_moved() {
    let marks = json!({APPLIED_HASH: null, "meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    for (chart, expected) in [("web", false), ("other", true)] {
        let feed = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "name": chart});
        let mut world = World::default();
        world.hub.awaited.push(deletion::Awaited {
            objects: Some(vec![fleet_api::feed::Feed::from_value(&feed)]),
            of_charts: false,
            wait: fleet_api::drops::Wait::default(),
            is_unread: false,
            failure: String::new(),
        });
        let live = annotated(ours("Deployment", "web"), marks.clone());
        assert_eq!(world.deletes(Cause::Drop, &live), expected, "{chart}");
        let moved = (
            ObjectId::release("shop", "web"),
            Interest::Demanded("default/b".to_owned()),
        );
        world.hub.interests.push(moved);
        assert_eq!(world.deletes(Cause::Upgrade, &live), expected, "{chart}");
    }
}

#[test]
fn a_roots_namespace_waits_for_the_workloads_that_the_old_tool_has_delivered() {
    let labels = json!({"kustomize.toolkit.fluxcd.io/namespace": "flux-system", "kustomize.toolkit.fluxcd.io/name": "held"});
    let mut world = World::new([&with(
        foreign("Deployment", "web"),
        &json!({"metadata": {"labels": labels}}),
    )]);
    assert!(world.deletes(Cause::Drop, &ours("Namespace", "shop")));
    world.predecessor = Some(fleet_api::sources::SourceFormat::Flux);
    assert!(!world.deletes(Cause::Drop, &ours("Namespace", "shop")));
}

#[test]
fn a_namespace_keeps_its_deadline_while_its_retained_contents_are_not_decided_on() {
    let claim = retained(ours("PersistentVolumeClaim", "data"), 1500);
    let mut world = World::new([&claim]);
    world.hub.interests.push((id(&claim), Interest::Present));
    let verdict = world.decide(Cause::Drop, &retained(ours("Namespace", "shop"), 2000));
    assert_eq!(verdict.deadline().map(Timestamp::as_second), Some(2000));
    let verdict = world.decide(Cause::Uninstall, &ours("Namespace", "shop"));
    assert!(matches!(verdict, Verdict::Wait(_)), "{verdict:?}");
}

#[test]
fn an_adopted_or_marked_object_that_moves_into_a_chart_passes_to_its_release() {
    let release = ObjectId::release("shop", "db");
    let protections = [
        (fleet_api::annotations::ORIGIN, "adopted", KeepReason::Adopted),
        (fleet_api::annotations::KEEP, "true", KeepReason::Annotated),
    ];
    let kinds = ["ConfigMap", "PersistentVolumeClaim", "Deployment"];
    for (kind, (key, value, reason)) in kinds
        .into_iter()
        .flat_map(|kind| protections.clone().map(|it| (kind, it)))
    {
        let moved =
            json!({key: value, "meta.helm.sh/release-name": "db", "meta.helm.sh/release-namespace": "shop"});
        let (mut world, live) = (World::default(), annotated(ours(kind, "a"), moved));
        assert_eq!(world.decide(Cause::Drop, &live), Verdict::Release(reason));
        world.hub.interests.push((release.clone(), Interest::Newest));
        let taken = KeepReason::TakenOver(release.clone().into());
        assert_eq!(
            world.decide(Cause::Drop, &live),
            Verdict::Release(taken),
            "{kind}"
        );
    }
}
