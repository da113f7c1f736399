//! Tests of a Rollout's phases: waves, failures, rollbacks and new content.

use super::*;

#[test]
fn the_first_version_goes_wave_by_wave() {
    let mut fleet = Fleet::new("abcd", &three_waves());
    fleet.check("Progressing 1/3 1/4 a=- b=- c=1 d=-");
    fleet.pass_time(59);
    fleet.check("Progressing 1/3 1/4 a=- b=- c=1 d=-");
    fleet.pass_time(1);
    fleet.check("Progressing 2/3 2/4 a=1 b=- c=1 d=-");
    fleet.pass_time(60);
    fleet.check("Progressing 3/3 4/4 a=1 b=1 c=1 d=1");
    fleet.pass_time(60);
    fleet.check("Complete 3/3 4/4 a=1 b=1 c=1 d=1");
    assert!(fleet.condition("Healthy").starts_with("True"));
    assert_eq!(
        fleet
            .world
            .events
            .iter()
            .filter(|it| it.starts_with("Wave") || it.starts_with("Roll"))
            .collect::<Vec<_>>(),
        [
            "RolloutStarted",
            "WaveStarted",
            "WaveCompleted",
            "WaveStarted",
            "WaveCompleted",
            "WaveStarted",
            "WaveCompleted",
            "RolloutComplete"
        ]
    );
}

#[test]
fn new_content_waits_for_its_wave() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("2");
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    fleet.pass_time(60);
    fleet.check("Progressing 2/3 2/4 a=2 b=1 c=2 d=1");
    fleet.join('e');
    fleet.bind("abcde");
    fleet.check("Progressing 2/3 2/5 a=2 b=1 c=2 d=1 e=1");
    fleet.pass_time(60);
    fleet.check("Progressing 3/3 5/5 a=2 b=2 c=2 d=2 e=2");
    fleet.pass_time(60);
    fleet.check("Complete 3/3 5/5 a=2 b=2 c=2 d=2 e=2");
    fleet.join('f');
    fleet.bind("abcdef");
    fleet.check("Complete 3/3 6/6 a=2 b=2 c=2 d=2 e=2 f=2");
}

#[test]
fn a_failing_canary_rolls_back_before_other_waves() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("bad");
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.pass_time(299);
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.pass_time(1);
    fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
    let status = fleet.rollout()["status"].clone();
    assert_eq!(status["failedVersion"], status["targetVersion"]);
    assert_eq!(
        status["failures"],
        json!([{"cluster": "c", "reason": "Deployment shop/web has 0 of 1 replicas ready"}])
    );
    assert_eq!(status["waves"][0]["failed"], 1);
    assert_eq!(
        fleet.condition("Healthy"),
        "False ClustersFailed: 1 cluster(s) failed (threshold 0): c: Deployment shop/web has 0 of 1 replicas ready"
    );
    // The failed version is not retried automatically.
    fleet.pass_time(100_000);
    fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
    fleet.set_image("3");
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=3 d=1");
    assert!(fleet.condition("Healthy").starts_with("True"));
    fleet.set_image("bad");
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=bad d=1");
}

#[test]
fn a_failing_later_wave_rolls_back_earlier_ones() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("bad-b");
    for _ in 0..2 {
        fleet.converge();
        fleet.pass_time(60);
    }
    fleet.check("Progressing 3/3 4/4 a=bad-b b=bad-b c=bad-b d=bad-b");
    fleet.pass_time(300);
    fleet.check("RolledBack 3/3 0/4 a=1 b=1 c=1 d=1");
}

#[test]
fn becoming_unavailable_again_restarts_the_deadline() {
    let mut fleet = stable(
        "abcd",
        &json!({"waves": [{"count": 1}], "successTime": "1h", "progressDeadline": "5m"}),
    );
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(1_800);
    fleet.converge();
    let set_available = |fleet: &mut Fleet, available: i64| {
        let found = fleet.world.list(&apps::DESCRIPTIONS);
        let mut description = Value::clone(found.iter().find(|it| meta::namespace(it) == "ns-a").unwrap());
        description["status"]["manifestStatuses"][0]["observedStatus"]["availableReplicas"] =
            json!(available);
        fleet.world.put(&apps::DESCRIPTIONS, description);
        fleet.reconcile_rollout();
    };
    set_available(&mut fleet, 0);
    fleet.pass_time(299);
    fleet.reconcile_rollout();
    assert!(
        fleet.summary().starts_with("Progressing"),
        "failed before the deadline: {}",
        fleet.summary()
    );
    set_available(&mut fleet, 1);
    fleet.pass_time(299);
    set_available(&mut fleet, 0);
    fleet.pass_time(299);
    fleet.reconcile_rollout();
    assert!(fleet.summary().starts_with("Progressing"), "{}", fleet.summary());
    fleet.pass_time(1);
    fleet.reconcile_rollout();
    assert!(fleet.summary().starts_with("RollingBack"), "{}", fleet.summary());
}

#[test]
fn tolerates_failures_within_the_threshold() {
    let mut spec = three_waves();
    spec["failureThreshold"] = json!("25%");
    let mut fleet = stable("abcd", &spec);
    fleet.set_image("bad-a");
    fleet.converge();
    fleet.pass_time(60);
    fleet.converge();
    fleet.pass_time(300);
    fleet.check("RolledBack 2/3 0/4 a=1 b=1 c=1 d=1");
    spec["failureThreshold"] = json!(1);
    spec["waves"][1]["optional"] = json!(true);
    fleet.set_rollout("ro", &spec);
    fleet.set_image("bad-ab");
    fleet.converge();
    fleet.pass_time(60);
    fleet.converge();
    fleet.pass_time(300);
    fleet.check("Progressing 2/3 2/4 a=bad-ab b=1 c=bad-ab d=1");
    fleet.pass_time(60);
    fleet.check("Progressing 3/3 4/4 a=bad-ab b=bad-ab c=bad-ab d=bad-ab");
    fleet.pass_time(300);
    fleet.check("RolledBack 3/3 0/4 a=1 b=1 c=1 d=1");
}

#[test]
fn fails_in_place_without_a_stable_version() {
    let mut fleet = Fleet::new("abcd", &three_waves());
    fleet.set_image("bad");
    fleet.converge();
    fleet.pass_time(300);
    fleet.check("Failed 1/3 1/4 a=- b=- c=bad d=-");
    fleet.set_image("2");
    fleet.check("Progressing 1/3 1/4 a=- b=- c=2 d=-");
}

#[test]
fn pauses_on_failure_until_retry_or_undo() {
    let mut spec = three_waves();
    spec["onFailure"] = json!("Pause");
    let mut fleet = stable("abcd", &spec);
    fleet.set_image("bad");
    fleet.converge();
    fleet.pass_time(300);
    fleet.check("Failed 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.annotate(annotations::RETRY);
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=bad d=1");
    assert_eq!(meta::annotation(&fleet.rollout(), annotations::RETRY), None);
    fleet.pass_time(300);
    fleet.check("Failed 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.annotate(annotations::UNDO);
    fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
    fleet.annotate(annotations::RETRY);
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.annotate(annotations::UNDO);
    fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
}

#[test]
fn a_completed_rollout_can_be_undone_once() {
    let mut fleet = stable("abcd", &json!({}));
    fleet.annotate(annotations::UNDO);
    fleet.check("Complete 1/1 4/4 a=1 b=1 c=1 d=1");
    assert!(fleet.world.events.iter().any(|it| it == reasons::ROLLOUT_BLOCKED));
    fleet.set_image("2");
    fleet.check("Complete 1/1 4/4 a=2 b=2 c=2 d=2");
    fleet.annotate(annotations::UNDO);
    fleet.check("RolledBack 1/1 0/4 a=1 b=1 c=1 d=1");
    fleet.annotate(annotations::RETRY);
    fleet.check("Complete 1/1 4/4 a=2 b=2 c=2 d=2");
}

#[test]
fn adopts_content_delivered_before_the_rollout() {
    let mut fleet = Fleet::new("abcd", &three_waves());
    fleet.world.delete(&rollouts::ROLLOUTS, "default", "ro");
    fleet.check("gone a=1 b=1 c=1 d=1");
    fleet.set_rollout("ro", &three_waves());
    fleet.check("Complete 3/3 4/4 a=1 b=1 c=1 d=1");
    fleet.set_image("2");
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
}

/// If one edit adds the first Rollout and new content, the running version is the rollback target.
#[test]
fn rolls_back_to_the_running_version() {
    for (edit, image_in_d, expected, outcome) in [
        (
            "2",
            "1",
            "Progressing 1/3 1/4 a=1 b=1 c=2 d=1",
            "Complete 3/3 4/4 a=2 b=2 c=2 d=2",
        ),
        (
            "bad",
            "1",
            "Progressing 1/3 1/4 a=1 b=1 c=bad d=1",
            "RolledBack 1/3 0/4 a=1 b=1 c=1 d=1",
        ),
        // The clusters do not share one version.
        (
            "bad",
            "0",
            "Progressing 1/3 1/4 a=1 b=1 c=bad d=0",
            "Failed 1/3 1/4 a=1 b=1 c=bad d=0",
        ),
    ] {
        let mut fleet = Fleet::new("abcd", &three_waves());
        fleet.world.delete(&rollouts::ROLLOUTS, "default", "ro");
        fleet.check("gone a=1 b=1 c=1 d=1");
        let mut description = Value::clone(
            fleet
                .world
                .get(&apps::DESCRIPTIONS, "ns-d", "app-x-generic")
                .unwrap(),
        );
        let mut object = Fleet::delivered(&description).unwrap();
        object["spec"]["image"] = json!(image_in_d);
        description["spec"]["raw"] = json!([fleet_api::secret::encode(object.to_string())]);
        fleet.world.put(&apps::DESCRIPTIONS, description);
        fleet.set_image(edit);
        fleet.set_rollout("ro", &three_waves());
        fleet.check(expected);
        for _ in 0..6 {
            fleet.pass_time(60);
            fleet.converge();
        }
        assert_eq!(fleet.summary(), outcome);
    }
}

#[test]
fn discards_status_from_another_subscription() {
    let mut fleet = Fleet::new("abcd", &three_waves());
    fleet.world.delete(&rollouts::ROLLOUTS, "default", "ro");
    fleet.check("gone a=1 b=1 c=1 d=1");
    fleet.set_rollout("ro", &three_waves());
    let mut rollout = Value::clone(&fleet.rollout());
    rollout["status"] =
        json!({"phase": "Complete", "targetVersion": "x", "stableVersion": "x", "wave": "1/1"});
    fleet.world.put(&rollouts::ROLLOUTS, rollout);
    fleet.check("Complete 3/3 4/4 a=1 b=1 c=1 d=1");
}

#[test]
fn deleting_the_rollout_updates_all_clusters_and_deletes_versions() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("2");
    fleet.converge();
    assert_eq!(fleet.world.list(&kubernetes::SECRETS).len(), 4);
    fleet.world.delete(&rollouts::ROLLOUTS, "default", "ro");
    fleet.check("gone a=2 b=2 c=2 d=2");
    assert_eq!(fleet.world.list(&kubernetes::SECRETS), []);
    for object in fleet
        .world
        .list(&apps::BASES)
        .iter()
        .chain(&fleet.world.list(&apps::DESCRIPTIONS))
    {
        assert_eq!(meta::annotation(object, annotations::VERSION), None);
    }
}

#[test]
fn reverted_content_is_delivered_without_waves() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(60);
    fleet.check("Progressing 2/3 2/4 a=2 b=1 c=2 d=1");
    fleet.set_image("1");
    fleet.check("Complete 3/3 4/4 a=1 b=1 c=1 d=1");
    assert_eq!(
        fleet.world.list(&kubernetes::SECRETS).len(),
        2,
        "the abandoned version is deleted"
    );
}

#[test]
fn new_content_restarts_the_rollout() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(60);
    fleet.check("Progressing 2/3 2/4 a=2 b=1 c=2 d=1");
    fleet.set_image("bad");
    fleet.check("Progressing 1/3 1/4 a=2 b=1 c=bad d=1");
    fleet.pass_time(300);
    fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
}

#[test]
fn removes_a_failed_version_when_the_next_starts() {
    let mut fleet = stable(
        "abcd",
        &json!({"waves": [{"count": 1}, {"count": 1}], "progressDeadline": "5m",
        "onFailure": "Pause"}),
    );
    fleet.set_image("bad-b");
    fleet.converge();
    fleet.pass_time(300);
    fleet.check("Failed 2/3 2/4 a=bad-b b=bad-b c=1 d=1");
    fleet.set_image("bad");
    fleet.check("Progressing 1/3 1/4 a=bad b=1 c=1 d=1");
}

#[test]
fn respects_max_concurrent() {
    let mut fleet = stable("abcdefgh", &json!({"maxConcurrent": "25%"}));
    fleet.set_image("2");
    for expected in [
        "Progressing 1/1 0/8 a=2 b=2 c=1 d=1 e=1 f=1 g=1 h=1",
        "Progressing 1/1 2/8 a=2 b=2 c=2 d=2 e=1 f=1 g=1 h=1",
        "Progressing 1/1 4/8 a=2 b=2 c=2 d=2 e=2 f=2 g=1 h=1",
        "Progressing 1/1 6/8 a=2 b=2 c=2 d=2 e=2 f=2 g=2 h=2",
        "Complete 1/1 8/8 a=2 b=2 c=2 d=2 e=2 f=2 g=2 h=2",
    ] {
        fleet.step();
        assert_eq!(fleet.summary(), expected);
    }
}

#[test]
fn nothing_moves_while_it_is_paused() {
    let mut fleet = stable("abcd", &three_waves());
    let mut paused = three_waves();
    paused["paused"] = json!(true);
    fleet.set_rollout("ro", &paused);
    fleet.set_image("bad");
    fleet.check("Paused 1/3 0/4 a=1 b=1 c=1 d=1");
    fleet.set_rollout("ro", &three_waves());
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.set_rollout("ro", &paused);
    fleet.pass_time(1_000);
    fleet.check("Paused 1/3 1/4 a=1 b=1 c=bad d=1");
    fleet.set_rollout("ro", &three_waves());
    fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
}

#[test]
fn the_older_of_two_rollouts_is_active() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_rollout("another", &json!({}));
    fleet.set_image("2");
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    let another = fleet
        .world
        .get(&rollouts::ROLLOUTS, "default", "another")
        .unwrap();
    let condition = &another["status"]["conditions"][0];
    assert_eq!(condition["reason"], reasons::ANOTHER_ROLLOUT);
    assert_eq!(
        condition["message"],
        "ignored: the older Rollout ro controls this Subscription"
    );
    fleet.world.delete(&rollouts::ROLLOUTS, "default", "ro");
    fleet.check("gone a=2 b=2 c=2 d=2");
}

#[test]
fn an_invalid_spec_or_missing_feed_updates_nothing() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_rollout("ro", &json!({"waves": [{}]}));
    fleet.set_image("2");
    fleet.check("Complete 3/3 4/4 a=1 b=1 c=1 d=1");
    assert_eq!(
        fleet.condition("Progressing"),
        "False InvalidRollout: spec.waves[0]: set either clusterSelector or count"
    );
    fleet.set_rollout("ro", &three_waves());
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    fleet.world.delete(&apps::MANIFESTS, RESERVED, "web");
    fleet.pass_time(60);
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    assert_eq!(
        fleet.condition("Progressing"),
        "False RolloutBlocked: Deployment shop/web in apps/v1 does not exist"
    );
    fleet.set_image("2");
    fleet.pass_time(60);
    fleet.check("Progressing 2/3 2/4 a=2 b=1 c=2 d=1");
}

#[test]
fn a_recreated_subscription_starts_from_scratch() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.bind("");
    fleet.world.delete(&apps::SUBSCRIPTIONS, "default", "app");
    fleet.converge();
    assert_eq!(
        fleet.condition("Progressing"),
        "False SubscriptionNotFound: Subscription app does not exist"
    );
    assert_eq!(fleet.world.list(&kubernetes::SECRETS), []);
    fleet.set_image("1");
    fleet.check("- - -");
    fleet.bind("abcd");
    fleet.check("Progressing 1/3 1/4 a=- b=- c=1 d=-");
}

#[test]
fn recreates_or_forgets_deleted_versions() {
    let mut fleet = stable("abcd", &three_waves());
    let all = |fleet: &Fleet| fleet.world.list(&kubernetes::SECRETS);
    let delete_secrets = |fleet: &mut Fleet| {
        for secret in all(fleet) {
            fleet
                .world
                .delete(&kubernetes::SECRETS, RESERVED, meta::name(&secret));
        }
    };
    delete_secrets(&mut fleet);
    fleet.reconcile_rollout();
    assert_eq!(all(&fleet).len(), 2);
    delete_secrets(&mut fleet);
    fleet.set_image("bad");
    fleet.reconcile_rollout();
    let status = fleet.rollout()["status"].clone();
    assert!(status["stableVersion"].is_null(), "{status}");
    assert_eq!(all(&fleet).len(), 2);
}

#[test]
fn determines_a_bases_assignment() {
    let bare = json!({"metadata": {"name": "b"}});
    let assigned = json!({"metadata": {"name": "b", "annotations": {annotations::VERSION: "v"}}});
    let rollout = Arc::new(json!({"metadata": {"name": "ro"}}));
    let deleting = Arc::new(json!({"metadata": {"name": "ro", "deletionTimestamp": "x"}}));
    for (base, rollouts, expected) in [
        (&bare, vec![], Assignment::Current),
        (&assigned, vec![], Assignment::Current),
        (
            &bare,
            vec![Arc::clone(&rollout)],
            Assignment::Wait("waiting for its wave of Rollout ro".into()),
        ),
        (
            &assigned,
            vec![Arc::clone(&rollout)],
            Assignment::Version("v".into()),
        ),
        (&assigned, vec![deleting], Assignment::Current),
    ] {
        let guarded = json!({"metadata": {"annotations": {NEEDS_ROLLOUT: "true"}}});
        assert_ne!(assignment(base, &guarded, &rollouts), Assignment::Current);
        assert_eq!(
            assignment(base, &Value::Null, &rollouts),
            expected,
            "{base} {rollouts:?}"
        );
    }
}

#[test]
fn the_status_predicts_when_a_version_fails() {
    for (image, threshold, fails) in [
        ("bad-a", json!(0), true),
        ("bad-a", json!(1), false),
        ("bad-ab", json!(1), true),
        ("bad-ab", json!("50%"), false),
        ("2", json!(0), false),
    ] {
        let mut fleet = stable(
            "abcd",
            &json!({"progressDeadline": "5m", "failureThreshold": threshold}),
        );
        fleet.set_image(image);
        for seconds in [0, 299] {
            fleet.pass_time(seconds);
            fleet.converge();
            assert_eq!(
                fleet.rollout()["status"]["failsAt"].as_str(),
                fails.then_some("2026-03-01T00:05:00Z"),
                "{image} {threshold}"
            );
        }
        fleet.pass_time(1);
        fleet.converge();
        assert_eq!(
            fleet.summary().starts_with("RolledBack"),
            fails,
            "{image} {threshold}"
        );
        assert_eq!(fleet.rollout()["status"]["failsAt"], Value::Null);
    }
}
