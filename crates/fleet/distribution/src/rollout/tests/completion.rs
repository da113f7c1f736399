//! Tests of when a wave or a rollback counts as complete. Every plan starts from the stored objects alone, as after a
//! restart of the controllers.

use super::*;

impl Fleet {
    fn heartbeat(&mut self, name: char) {
        let (namespace, name) = (format!("ns-{name}"), name.to_string());
        let current = self.world.get(&clusters::MANAGED_CLUSTERS, &namespace, &name);
        let mut cluster = Value::clone(current.unwrap());
        cluster["status"]["lastObservedTime"] = json!(self.now.to_string());
        self.world.put(&clusters::MANAGED_CLUSTERS, cluster);
    }

    fn owes_heartbeat(&self, name: &str) -> bool {
        clusters::owes_heartbeat(
            self.world
                .get(&clusters::MANAGED_CLUSTERS, &format!("ns-{name}"), name)
                .unwrap(),
        )
    }

    #[track_caller]
    fn check_after(&mut self, seconds: u64, expected: &str) {
        self.pass_time(seconds);
        self.check(expected);
    }

    #[track_caller]
    fn check_message(&self, expected: &str) {
        let message = self.condition("Progressing");
        assert!(message.contains(expected), "{message}");
    }
}

fn selecting(stage: &str, optional: bool) -> Value {
    json!({"waves": [{"name": "canary", "optional": optional, "clusterSelector": {"matchLabels": {"stage": stage}}}],
        "progressDeadline": "5m"})
}

#[test]
fn a_selector_that_matches_nothing_holds_unless_the_wave_is_optional() {
    for (fixed, note) in [
        (selecting("canary", false), "completed all waves"),
        (selecting("canray", true), "(no clusters in canary)"),
    ] {
        let mut fleet = stable("abc", &selecting("canray", false));
        fleet.set_image("2");
        fleet.converge();
        fleet.check_after(100_000, "Progressing 1/2 0/3 a=1 b=1 c=1");
        fleet.check_message("False RolloutBlocked: the clusterSelector of wave canary matches none");
        fleet.set_rollout("ro", &fixed);
        fleet.check("Complete 2/2 3/3 a=2 b=2 c=2");
        fleet.check_message(note);
    }
}

#[test]
fn skips_waves_that_earlier_ones_emptied() {
    let canary = json!({"clusterSelector": {"matchLabels": {"stage": "canary"}}});
    let mut fleet = stable(
        "ac",
        &json!({"waves": [{"count": 0}, {"count": 2}, canary, {"count": "50%"}]}),
    );
    fleet.set_image("2");
    fleet.check("Complete 4/4 2/2 a=2 c=2");
}

#[test]
fn a_wave_without_an_available_cluster_holds_unless_it_is_optional() {
    for optional in [false, true] {
        let mut fleet = stable("abc", &selecting("canary", optional));
        fleet.set_ready('c', false);
        fleet.set_image("2");
        fleet.check("Progressing 1/2 0/3 a=1 b=1 c=1");
        if optional {
            fleet.check_after(300, "Complete 2/2 2/3 a=2 b=2 c=2");
        } else {
            fleet.check_after(100_000, "Progressing 1/2 0/3 a=1 b=1 c=1");
            fleet.check_message("False RolloutBlocked: no cluster of wave canary is available (c)");
        }
        let wave = fleet.rollout()["status"]["waves"][0].clone();
        assert_eq!((&wave["unreachable"], &wave["failed"]), (&json!(1), &json!(0)));
        fleet.set_ready('c', true);
        fleet.check("Complete 2/2 3/3 a=2 b=2 c=2");
    }
}

#[test]
fn a_wave_whose_clusters_all_failed_within_the_threshold_holds() {
    let mut spec = selecting("canary", false);
    spec["failureThreshold"] = json!(1);
    let mut fleet = stable("abc", &spec);
    fleet.set_image("bad");
    fleet.converge();
    fleet.check_after(300, "Progressing 1/2 1/3 a=1 b=1 c=bad");
    fleet.check_message("no cluster of wave canary is available (c)");
}

#[test]
fn a_cluster_that_was_offline_before_is_only_unreachable() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_ready('a', false);
    fleet.set_image("2");
    fleet.converge();
    // The wave's count skips the offline cluster.
    fleet.check_after(60, "Progressing 2/3 2/4 a=1 b=2 c=2 d=1");
    fleet.check_after(60, "Progressing 3/3 3/4 a=1 b=2 c=2 d=2");
    fleet.check_after(300, "Progressing 3/3 3/4 a=1 b=2 c=2 d=2");
    fleet.check_after(60, "Complete 3/3 3/4 a=2 b=2 c=2 d=2");
    // It never ran the version, so a rollback does not wait for it.
    fleet.annotate(annotations::UNDO);
    fleet.check("RolledBack 3/3 0/4 a=1 b=1 c=1 d=1");
}

#[test]
fn a_cluster_lost_after_its_update_fails_and_delays_the_rollback() {
    for (has_reported, optional) in [(false, false), (true, false), (true, true)] {
        let mut spec = selecting("canary", optional);
        spec["successTime"] = json!("1m");
        let mut fleet = stable("abc", &spec);
        fleet.set_image("2");
        fleet.reconcile_rollout();
        fleet.reconcile_bases();
        if has_reported {
            fleet.converge();
        }
        fleet.set_ready('c', false);
        fleet.converge();
        let updated = u8::from(has_reported);
        fleet.check_after(299, &format!("Progressing 1/2 {updated}/3 a=1 b=1 c=2"));
        fleet.check_after(1, "RollingBack 1/2 0/3 a=1 b=1 c=1");
        assert!(
            fleet
                .condition("Healthy")
                .contains("c: the cluster stopped being ready")
        );
        fleet.check_after(100_000, "RollingBack 1/2 0/3 a=1 b=1 c=1");
        fleet.check_message("; waiting for c (");
        fleet.set_ready('c', true);
        fleet.check("RolledBack 1/2 0/3 a=1 b=1 c=1");
    }
}

#[test]
fn a_short_or_late_outage_is_not_a_failure() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("2");
    fleet.converge();
    fleet.set_ready('c', false);
    fleet.converge();
    fleet.pass_time(299);
    fleet.set_ready('c', true);
    fleet.check("Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    fleet.check_after(60, "Progressing 2/3 2/4 a=2 b=1 c=2 d=1");
    fleet.set_ready('c', false);
    fleet.converge();
    fleet.check_after(400, "Progressing 3/3 4/4 a=2 b=2 c=2 d=2");
    fleet.check_after(400, "Complete 3/3 4/4 a=2 b=2 c=2 d=2");
}

#[test]
fn an_unreachable_cluster_counts_toward_max_concurrent() {
    let mut fleet = stable("abc", &json!({"maxConcurrent": 1}));
    fleet.set_image("2");
    fleet.reconcile_rollout();
    fleet.set_ready('a', false);
    fleet.check("Progressing 1/1 0/3 a=2 b=1 c=1");
}

#[test]
fn only_a_heartbeat_after_the_success_time_completes_a_wave() {
    let mut fleet = stable("abcd", &three_waves());
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(30);
    fleet.heartbeat('c');
    fleet.converge();
    // The cluster sends no more heartbeats but is still `Ready`.
    fleet.check_after(30, "Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    fleet.check_after(400, "Progressing 1/3 1/4 a=1 b=1 c=2 d=1");
    fleet.check_message("waiting for the next heartbeat of c");
    assert!(!fleet.owes_heartbeat("c"));
    let mut metered = Value::clone(fleet.world.get(&clusters::MANAGED_CLUSTERS, "ns-c", "c").unwrap());
    metered["status"]["features"] = json!([fleet_api::proxies::METERED_FEATURE]);
    fleet.world.put(&clusters::MANAGED_CLUSTERS, metered);
    fleet.converge();
    assert!(fleet.owes_heartbeat("c"));
    fleet.heartbeat('c');
    fleet.check("Progressing 2/3 2/4 a=2 b=1 c=2 d=1");
    // The next version needs a new heartbeat.
    fleet.set_image("3");
    fleet.converge();
    fleet.check_after(60, "Progressing 1/3 1/4 a=2 b=1 c=3 d=1");
}

#[test]
fn a_rollback_completes_when_the_clusters_run_the_old_version() {
    for (field, value) in [
        ("/status/phase", json!("Failure")),
        (
            "/status/manifestStatuses/0/observedStatus/availableReplicas",
            json!(0),
        ),
    ] {
        let mut fleet = stable("abcd", &three_waves());
        fleet.set_image("bad");
        fleet.converge();
        fleet.pass_time(300);
        fleet.step();
        let description = fleet.world.get(&apps::DESCRIPTIONS, "ns-c", "app-x-generic");
        let mut description = Value::clone(description.unwrap());
        *description.pointer_mut(field).unwrap() = value;
        fleet.world.put(&apps::DESCRIPTIONS, description);
        fleet.pass_time(100_000);
        fleet.reconcile_rollout();
        assert!(
            fleet.summary().starts_with("RollingBack"),
            "{field}: {}",
            fleet.summary()
        );
        fleet.check_message("; waiting for c (");
        fleet.check("RolledBack 1/3 0/4 a=1 b=1 c=1 d=1");
    }
}

#[test]
fn a_disconnected_cluster_is_no_canary_fails_nothing_and_keeps_to_its_window() {
    let windows = json!([{"schedule": "0 0 * * *", "duration": "1h"}]);
    let mut fleet = stable(
        "abc",
        &json!({"waves": [{"count": 1}], "progressDeadline": "5m", "windows": windows}),
    );
    fleet.heartbeat('a');
    fleet.disconnected.insert("ns-a", fleet.now);
    fleet.set_image("2");
    fleet.check("Progressing 2/2 2/3 a=1 b=2 c=2");
    fleet.check_message("waiting for the tunnel or a heartbeat of a");
    assert!(fleet.owes_heartbeat("a"));
    fleet.check_after(301, "Complete 2/2 2/3 a=1 b=2 c=2");
    fleet.disconnected.clear();
    fleet.check_after(3_600, "Complete 2/2 2/3 a=1 b=2 c=2");
    fleet.check_after(23 * 3_600, "Complete 2/2 3/3 a=2 b=2 c=2");
}

#[test]
fn a_brief_disconnection_late_in_a_wave_skips_no_cluster() {
    let mut fleet = stable("ab", &json!({"progressDeadline": "5m"}));
    fleet.lacks_dependency = "ns-b";
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(3_600);
    fleet.lacks_dependency = "";
    fleet
        .disconnected
        .extend([("ns-a", fleet.now), ("ns-b", fleet.now)]);
    fleet.check_after(60, "Progressing 1/1 1/2 a=2 b=1");
    fleet.disconnected.clear();
    fleet.check("Complete 1/1 2/2 a=2 b=2");
}

#[test]
fn a_roots_wave_may_lack_the_clusters_of_a_narrowed_application() {
    use fleet_api::{apps::SUBSCRIPTIONS, labels::CLUSTER_ID, rollouts::ROLLOUTS};
    for (key, expected) in [
        ("region", "Progressing 1/2 0/2 a=1 b=1"),
        (CLUSTER_ID, "Complete 2/2 2/2 a=2 b=2"),
    ] {
        let mut fleet = stable("ab", &selecting("canary", false));
        let (mut rollout, mut subscription) = (
            Value::clone(fleet.world.get(&ROLLOUTS, "default", "ro").unwrap()),
            fleet.subscription(),
        );
        machinery::meta::set_label(&mut rollout, fleet_api::roots::ROOT, "platform");
        subscription["spec"]["subscribers"] =
            json!([{"clusterAffinity": {"matchExpressions": [{"key": key}]}}]);
        fleet.world.put(&ROLLOUTS, rollout);
        fleet.world.put(&SUBSCRIPTIONS, subscription);
        fleet.set_image("2");
        fleet.check(expected);
    }
}
