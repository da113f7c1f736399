use super::status::Report;
use super::*;
use serde_json::json;

const MAIN: &str = "refs/heads/main";

fn source(name: &str, patch: &Value) -> Value {
    let mut source = json!({"metadata": {"namespace": "shop", "name": name}, "spec": {"url": "https://h/r"}});
    machinery::patch::merge_patch(&mut source, patch);
    source
}

fn applied() -> AppliedCommit {
    AppliedCommit {
        id: "old".into(),
        url: "https://h/r".into(),
        resolved_ref: MAIN.into(),
        settings_digest: settings_digest(&Value::Null),
        rendered_digest: "ab".into(),
        ..AppliedCommit::default()
    }
}

/// Runs the plan for a Source that has applied the objects `a` and `b` of the commit `old`. `world` has what differs from
/// a next commit with the same objects. Returns the facts that were asked for, and the decision.
fn trace(world: &Value) -> String {
    let text = |key: &str, default: &'static str| world[key].as_str().unwrap_or(default).to_owned();
    let own = source("web", world.get("source").unwrap_or(&json!({})));
    let mut snapshot = Snapshot {
        applied: Some(AppliedCommit {
            settings_digest: settings_digest(&world["applied"]),
            translation: (world["translated"] == true).then_some(TRANSLATION),
            ..applied()
        }),
        has_new_keys: world["newKeys"] == true,
        has_delivered: true,
        has_variants: world["variants"].is_null().then_some(true),
        has_failed_rollout: world["failed"] == true,
        dependencies: Vec::from_iter(
            world
                .get("dependency")
                .map(|it| Arc::new(SourceInfo::new(&source("db", it)))),
        ),
        ..Snapshot::new(&own, Target::new(MAIN, &text("commit", "new")))
    };
    let build = BuildSummary {
        digest: text("objects", "ab"),

        ..BuildSummary::default()
    };
    let mut steps = Vec::new();
    let decision = loop {
        let fact = match next(&snapshot) {
            Step::Gather(fact) => fact,
            Step::Decide(decision) => break *decision,
        };
        assert!(!steps.contains(&format!("{fact:?}")), "{fact:?} after {steps:?}");
        steps.push(format!("{fact:?}"));
        match fact {
            Fact::Content if world["interrupted"] == true => snapshot.content = Some(Content::Incomplete),
            Fact::Content => snapshot.content = Some(Content::Complete(text("content", ""))),
            Fact::Variants => snapshot.has_variants = world["variants"].as_bool(),
            Fact::Commit => {
                snapshot.commit = Some(crate::fetch::commits::commit("", "", ""));
                snapshot.parents = vec![text("parent", "old")];
                snapshot.build = (world["cached"] == true).then(|| build.clone());
            }
            Fact::Signature => {
                snapshot.signature = Some(world.get("signed").map(drop).ok_or_else(String::new))
            }
            Fact::Ancestry => snapshot.is_fast_forward = Some(world["parent"] != "rewritten"),
            Fact::Build => (snapshot.build, snapshot.has_objects) = (Some(build.clone()), true),
            Fact::Difference => {
                snapshot.difference = Some(Difference {
                    dropped: Vec::new(),
                    ..Difference::default()
                })
            }
        }
    };
    steps.push(
        if let Decision::Refuse(cause) | Decision::AwaitDependency(_, Some(cause)) = &decision {
            format!("{:?}", cause.reason)
        } else {
            format!("{decision:?}").split('(').next().unwrap().to_owned()
        },
    );
    steps.join(" ")
}

#[test]
fn asks_only_for_the_facts_that_its_decision_needs() {
    let forced = json!({"metadata": {"annotations": {FORCE: "1"}}});
    for (world, expected) in [
        (json!({"commit": "old"}), "Content Keep"),
        (
            json!({"commit": "old", "variants": true}),
            "Content Variants Keep",
        ),
        (
            json!({"commit": "old", "variants": false}),
            "Content Variants Commit Build Difference Apply",
        ),
        (
            json!({"commit": "old", "variants": false, "content": "undone"}),
            "Content Keep",
        ),
        (
            json!({"variants": false, "failed": true}),
            "Commit Build Content Advance",
        ),
        (
            json!({"commit": "old", "newKeys": true}),
            "Commit Build Content Advance",
        ),
        (
            json!({"commit": "old", "source": {"spec": {"verify": {}}}}),
            "Commit Signature Unverified",
        ),
        (
            json!({"commit": "old", "signed": true, "source": {"spec": {"verify": {}}}}),
            "Commit Signature Content Keep",
        ),
        (
            json!({"cached": true, "source": {"spec": {"verify": {}}}}),
            "Commit Signature Unverified",
        ),
        (
            json!({"source": {"metadata": forced["metadata"], "spec": {"verify": {}}}}),
            "Commit Signature Unverified",
        ),
        (
            json!({"commit": "old", "interrupted": true}),
            "Content Commit Build Difference Apply",
        ),
        (
            json!({"commit": "old", "source": {"spec": {"path": "x"}}}),
            "Commit Build Difference Apply",
        ),
        (json!({"cached": true}), "Commit Content Advance"),
        (
            json!({"cached": true, "interrupted": true}),
            "Commit Content Build Difference Apply",
        ),
        (json!({}), "Commit Build Content Advance"),
        (json!({"objects": "abc"}), "Commit Build Difference Apply"),
        (
            json!({"objects": "a", "source": {"spec": {"target": "hub"}}}),
            "Commit Build ApplyToHub",
        ),
        (
            json!({"parent": "between"}),
            "Commit Ancestry Build Content Advance",
        ),
        (
            json!({"parent": "rewritten", "cached": true}),
            "Commit Ancestry ForcePushed",
        ),
        (
            json!({"parent": "rewritten", "source": {"spec": {"allowForcePush": true}}}),
            "Commit Build Content Advance",
        ),
        (
            json!({"parent": "rewritten", "cached": true, "dependency": {}, "source": forced}),
            "Commit Build Apply",
        ),
    ] {
        assert_eq!(trace(&world), expected, "{world}");
    }
}

#[test]
fn a_new_translation_delivers_nothing_until_a_change_or_a_sync() {
    let application = json!({"spec": {"definition": {"root": "r"}}});
    for (commit, is_held, is_requested, is_translated, expected) in [
        ("old", false, false, false, "Advance"),
        ("old", false, true, false, "Apply"),
        ("new", false, false, false, "Apply"),
        ("old", false, false, true, "Apply"),
        ("new", true, false, false, "Held"),
        ("new", true, true, false, "Apply"),
        ("new", true, false, true, "Apply"),
    ] {
        let mut own = application.clone();
        if is_held {
            own["status"] = json!({"conditions": [{"type": SYNCED, "status": "False", "reason": "Held"}]});
        }
        if is_requested {
            meta::set_annotation(&mut own, FETCH, "1");
        }
        let world = json!({"source": own, "applied": source("web", &application), "commit": commit,
            "objects": "corrected", "translated": is_translated});
        assert_eq!(trace(&world).rsplit(' ').next(), Some(expected), "{world}");
    }
}

/// Writes a Source's status, and returns the number of Events.
fn report(source: &mut Value, applied: &AppliedCommit, unsynced: Option<&Unsynced>) -> usize {
    let plan = |source: &Value| {
        let (applied, now) = (Some(applied), jiff::Timestamp::UNIX_EPOCH);
        Report {
            applications: None,
            source,
            applied,
            unsynced,
            subscription: None,
            rollouts: &[],
            now,
        }
        .plan()
        .1
    };
    let actions = plan(source);
    let machinery::reconcile::Action::Patch { patch, .. } = &actions[0] else {
        panic!("{actions:?}")
    };
    machinery::patch::merge_patch(source, patch);
    assert!(plan(source).is_empty(), "{source}");
    actions.len() - 1
}

#[test]
fn waits_for_a_dependency_that_will_apply_the_same_commit() {
    for (spec, id, unsynced, expected) in [
        (json!({}), "old", None, " AwaitDependency"),
        (json!({}), "new", None, " Apply"),
        (
            json!({"url": "https://h/r.git/"}),
            "old",
            None,
            " AwaitDependency",
        ),
        (json!({"url": "https://h/other"}), "old", None, " Apply"),
        (json!({"suspend": true}), "old", None, " Apply"),
        (json!({}), "old", Some(Reason::Modified.with("")), " Apply"),
        (
            json!({}),
            "old",
            Some(Reason::RenderFailed.with("")),
            " WaitingForDependency",
        ),
    ] {
        let mut dependency = source("db", &json!({"spec": spec}));
        report(
            &mut dependency,
            &AppliedCommit {
                id: id.into(),
                ..applied()
            },
            unsynced.as_ref(),
        );
        let traced = trace(&json!({"objects": "abc", "dependency": dependency}));
        assert!(traced.ends_with(expected), "{dependency}: {traced}");
    }
}

#[test]
fn a_status_replaces_the_last_and_only_an_unrelated_commit_has_no_event() {
    let mut source = source("web", &json!({}));
    for (name, applied_at, warning, unsynced, events) in [
        ("a", "1", Some("w"), None, 1),
        ("b", "1", None, None, 0),
        ("b", "1", None, Some(Reason::RenderFailed.with("")), 1),
        ("d", "1", None, None, 1),
        ("e", "2", None, None, 1),
    ] {
        let revision = AppliedCommit {
            name: name.into(),
            applied_at: applied_at.into(),
            warnings: Vec::from_iter(warning.map(str::to_owned)),
            ..applied()
        };
        assert_eq!(
            report(&mut source, &revision, unsynced.as_ref()),
            events,
            "{name}"
        );
    }
}

#[test]
fn only_an_unhealthy_application_revokes_ready() {
    let with = |kind: &str, ready: &str| {
        let condition = json!({"type": "Ready", "status": ready, "reason": kind});
        json!({"kind": kind, "metadata": {"generation": 1}, "status": {"observedGeneration": 1, "conditions": [condition]}})
    };
    for (source, subscription, rollout, expected) in [
        ("True", "True", "True", None),
        ("True", "False", "True", Some("Subscription")),
        ("True", "True", "False", Some("Rollout")),
        ("False", "False", "True", None),
    ] {
        let rollouts = [Arc::new(with("Rollout", rollout))];
        let write = status::revoke_ready(
            &with("Source", source),
            &with("Subscription", subscription),
            &rollouts,
            jiff::Timestamp::UNIX_EPOCH,
        );
        let ready = write.map(|it| {
            let machinery::reconcile::Action::Patch { patch, .. } = it else {
                panic!("{it:?}")
            };
            ["status", "reason"].map(|field| patch["status"]["conditions"][0][field].clone())
        });
        assert_eq!(ready, expected.map(|it| [json!("False"), json!(it)]));
    }
}
