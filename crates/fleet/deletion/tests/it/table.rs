//! Enumerates causes, marks and kinds. The reference has the table of the result.

use deletion::{Cause, GoneBack, KeepReason, ObjectId, Reason, Verdict};
use fleet_api::annotations::{HELM_RESOURCE_POLICY, KEEP, ORIGIN};
use fleet_api::retention::USED_WITH_CLAIM;
use serde_json::{Value, json};

use crate::world::{World, annotated, claim, ours, owned, with};

const PAGE: &str = include_str!("../../../../../docs/reference/fleet/deletion.md");

/// Returns each kind of object, with what it owns or contains.
fn kinds() -> Vec<(&'static str, Value, Option<Value>)> {
    let set = with(
        ours("StatefulSet", "db"),
        &json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}}),
    );
    let database = ours("Database", "db");
    vec![
        ("most objects", ours("Deployment", "web"), None),
        ("Job", ours("Job", "migrate"), None),
        ("claim", ours("PersistentVolumeClaim", "data"), None),
        (
            "Secret with data",
            annotated(ours("Secret", "key"), json!({USED_WITH_CLAIM: "true"})),
            None,
        ),
        (
            "owner of a claim",
            database.clone(),
            Some(owned(claim(), &database)),
        ),
        (
            "StatefulSet that deletes claims",
            set.clone(),
            Some(owned(claim(), &set)),
        ),
        ("Namespace with a claim", ours("Namespace", "shop"), Some(claim())),
        ("other Namespace", ours("Namespace", "shop"), None),
    ]
}

fn cell(cause: Cause, has_gone_back: bool, live: &Value, contents: Option<&Value>) -> &'static str {
    let [plain, with_period] = [None, Some("7d")].map(|period| {
        let mut world = World::new(contents.into_iter().chain([live]));
        world.hub.application.period = period.map(str::to_owned);
        world.hub.application.gone_back = has_gone_back.then(GoneBack::default);
        world.decide(cause, live)
    });
    match (plain, with_period) {
        (Verdict::Delete(_), Verdict::Delete(_)) => "goes",
        (Verdict::Delete(_), Verdict::Retain(_)) => "retained",
        (Verdict::Delete(_), Verdict::Detach(Some(_), _)) => "claims retained",
        (Verdict::Detach(None, _), Verdict::Detach(None, _)) => "claims stay",
        (Verdict::Delete(_), Verdict::Release(KeepReason::Retained)) => "goes without retention",
        (
            Verdict::Stay(Reason::LeftChart | Reason::StepBack) | Verdict::Release(KeepReason::Hook),
            Verdict::Stay(_) | Verdict::Release(_),
        ) => "stays",
        other => panic!("{cause:?} {live}: {other:?}"),
    }
}

#[test]
fn the_reference_has_the_table_of_causes_and_kinds() {
    let mut table = "| | dropped or uninstalled | rollback or undo | leaves an installed chart | failed install | `recreate` | hook |\n|---|---|---|---|---|---|---|\n".to_owned();
    for (name, live, contents) in kinds() {
        let cell = |cause, has_gone_back| cell(cause, has_gone_back, &live, contents.as_ref());
        assert_eq!(cell(Cause::Uninstall, false), cell(Cause::Drop, false), "{name}");
        let others =
            [Cause::Upgrade, Cause::FailedInstall, Cause::Recreate, Cause::Hook].map(|it| cell(it, false));
        table += &[
            "|",
            name,
            "|",
            cell(Cause::Drop, false),
            "|",
            cell(Cause::Drop, true),
            "|",
            &others.join(" | "),
            "|\n",
        ]
        .join(" ");
    }
    assert!(PAGE.contains(&table), "the page must have this table:\n{table}");
}

#[test]
fn no_cause_deletes_what_is_marked_or_not_ours() {
    let marks = [
        json!({"annotations": {KEEP: "true"}}),
        json!({"annotations": {HELM_RESOURCE_POLICY: " Keep"}}),
        json!({"annotations": {"argocd.argoproj.io/sync-options": "Validate=false, Prune=false"}}),
        json!({"annotations": {"argocd.argoproj.io/sync-options": "Delete=confirm"}}),
        json!({"annotations": {"kustomize.toolkit.fluxcd.io/reconcile": "disabled"}}),
        json!({"annotations": {"kustomize.toolkit.fluxcd.io/ssa": "Ignore"}}),
        json!({"labels": {"kustomize.toolkit.fluxcd.io/prune": "disabled"}}),
    ]
    .map(|it| json!({"metadata": it}));
    let origins = ["adopted", "pinned", "what a later release writes"]
        .map(|it| json!({"metadata": {"annotations": {ORIGIN: it}}}));
    for (cause, (name, live, contents)) in Cause::ALL
        .into_iter()
        .flat_map(|cause| kinds().into_iter().map(move |it| (cause, it)))
    {
        let mut world = World::new(&contents);
        for mark in marks.iter().chain(&origins) {
            let verdict = world.decide(cause, &with(live.clone(), mark));
            assert!(
                matches!(verdict, Verdict::Release(_)),
                "{cause:?} {name} {mark}: {verdict:?}"
            );
        }
        for (mark, contents) in marks
            .iter()
            .flat_map(|mark| contents.iter().map(move |it| (mark, it)))
        {
            let verdict = World::new([&live, &with(contents.clone(), mark)]).decide(cause, &live);
            assert!(!matches!(verdict, Verdict::Delete(_)), "{cause:?} {name} {mark}");
        }
        world.hub.application.keep = Some(KeepReason::Inherited("its Subscription"));
        let runs_again =
            ObjectId::from_object(&live).is_run() && matches!(cause, Cause::Recreate | Cause::Hook);
        assert_eq!(world.deletes(cause, &live), runs_again, "{cause:?} {name}");
    }
}

#[test]
fn without_a_recorded_origin_only_a_namespace_or_claim_stays() {
    for (name, live, _) in kinds() {
        let live = annotated(live, json!({ORIGIN: null}));
        let stays = live["kind"] == "Namespace" || name == "claim";
        assert_eq!(World::default().deletes(Cause::Drop, &live), !stays, "{name}");
    }
}
