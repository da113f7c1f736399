//! Approvals, windows and dependencies. The clock starts at midnight.

use super::*;

const HOUR: u64 = 3_600;

fn approve(fleet: &mut Fleet, seen: &Value) {
    let (version, wave) = (
        seen["status"]["targetVersion"].as_str().unwrap(),
        rollouts::Rollout::view(seen).unapproved_wave().unwrap(),
    );
    let mut rollout = Value::clone(&fleet.rollout());
    meta::set_annotation(&mut rollout, annotations::APPROVE, &format!("{version}/{wave}"));
    fleet.world.put(&rollouts::ROLLOUTS, rollout);
}

fn at(hour: u8) -> Value {
    json!([{"schedule": format!("0 {hour} * * *"), "duration": "1h"}])
}

#[test]
fn an_approval_covers_one_version_and_one_wave() {
    let gated = json!({"count": 1, "approval": true});
    let mut fleet = stable("abc", &json!({"waves": [{"count": 1}, gated, gated]}));
    fleet.set_image("2");
    fleet.check("Progressing 2/3 1/3 a=2 b=1 c=1");
    let outdated = fleet.rollout();
    fleet.set_image("3");
    fleet.converge();
    approve(&mut fleet, &outdated);
    fleet.pass_time(30 * 24 * HOUR);
    fleet.check("Progressing 2/3 1/3 a=3 b=1 c=1");
    assert!(
        fleet
            .condition("Progressing")
            .ends_with("waiting for the approval of wave wave-2 (b)")
    );
    for expected in ["Progressing 3/3 2/3 a=3 b=3 c=1", "Complete 3/3 3/3 a=3 b=3 c=3"] {
        let seen = fleet.rollout();
        approve(&mut fleet, &seen);
        fleet.check(expected);
    }
    fleet.annotate(annotations::UNDO);
    fleet.check("RolledBack 3/3 0/3 a=1 b=1 c=1");
    fleet.annotate(annotations::RETRY);
    fleet.check("Progressing 2/3 1/3 a=3 b=1 c=1");
}

#[test]
fn updates_start_only_inside_a_window_and_rollbacks_at_once() {
    let mut fleet = stable(
        "abc",
        &json!({"waves": [{"count": 1, "windows": at(1)}], "windows": at(3), "maxConcurrent": 1}),
    );
    fleet.set_image("bad-c");
    fleet.check("Progressing 1/2 0/3 a=1 b=1 c=1");
    assert!(
        fleet
            .condition("Progressing")
            .ends_with("opens at 2026-03-01T01:00:00Z (a)")
    );
    fleet.pass_time(HOUR);
    fleet.check("Progressing 2/2 1/3 a=bad-c b=1 c=1");
    fleet.pass_time(2 * HOUR);
    fleet.step();
    fleet.pass_time(HOUR);
    fleet.check("Progressing 2/2 2/3 a=bad-c b=bad-c c=1");
    fleet.pass_time(23 * HOUR);
    fleet.converge();
    fleet.pass_time(2 * HOUR);
    fleet.check("RolledBack 2/2 0/3 a=1 b=1 c=1");
}

#[test]
fn a_returning_cluster_waits_for_a_window_and_a_new_one_does_not() {
    let mut fleet = stable("ab", &json!({"windows": at(0)}));
    fleet.set_ready('b', false);
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(HOUR / 2);
    fleet.check("Complete 1/1 1/2 a=2 b=1");
    fleet.pass_time(HOUR);
    fleet.set_ready('b', true);
    fleet.join('c');
    fleet.bind("abc");
    fleet.check("Complete 1/1 2/3 a=2 b=1 c=2");
    assert!(
        fleet
            .condition("Progressing")
            .starts_with("False WaitingForWindow")
    );
    fleet.pass_time(23 * HOUR);
    fleet.check("Complete 1/1 3/3 a=2 b=2 c=2");
}

#[test]
fn waiting_for_a_dependency_is_no_failure_and_takes_no_slot() {
    let mut fleet = stable("abc", &json!({"maxConcurrent": 1}));
    fleet.lacks_dependency = "ns-a";
    fleet.set_image("2");
    fleet.converge();
    fleet.pass_time(HOUR);
    fleet.check("Progressing 1/1 2/3 a=1 b=2 c=2");
    assert!(fleet.condition("Progressing").ends_with("waiting for dns (a)"));
    fleet.lacks_dependency = "";
    fleet.check("Complete 1/1 3/3 a=2 b=2 c=2");
}

pub(super) fn annotate_cluster(fleet: &mut Fleet, name: &str, key: &str, value: Option<&str>) {
    let cluster = fleet
        .world
        .get(&clusters::MANAGED_CLUSTERS, &format!("ns-{name}"), name);
    let mut cluster = Value::clone(cluster.unwrap());
    machinery::patch::merge_patch(&mut cluster, &json!({"metadata": {"annotations": {key: value}}}));
    fleet.world.put(&clusters::MANAGED_CLUSTERS, cluster);
}

#[test]
fn each_cluster_has_its_window_in_its_own_time_zone() {
    let mut windows = at(2);
    windows[0]["timeZone"] = json!("Cluster");
    let mut fleet = stable("abcd", &json!({"windows": windows}));
    for (name, zone) in [("a", "America/New_York"), ("b", "Europe/Berlin"), ("c", "Berlin")] {
        annotate_cluster(&mut fleet, name, annotations::TIME_ZONE, Some(zone));
    }
    fleet.set_image("2");
    fleet.check("Progressing 1/1 0/4 a=1 b=1 c=1 d=1");
    fleet.pass_time(HOUR);
    for (name, waiting) in [("d", "which is \"\" (d)"), ("c", "which is \"Berlin\" (c)")] {
        fleet.check("Progressing 1/1 1/4 a=1 b=2 c=1 d=1");
        assert!(fleet.condition("Progressing").ends_with(waiting));
        annotate_cluster(&mut fleet, name, annotations::TIME_ZONE, Some("UTC"));
    }
    fleet.pass_time(HOUR);
    fleet.check("Progressing 1/1 3/4 a=1 b=2 c=2 d=2");
    assert!(
        fleet
            .condition("Progressing")
            .ends_with("opens at 2026-03-01T07:00:00Z (a)")
    );
    fleet.pass_time(5 * HOUR);
    fleet.check("Complete 1/1 4/4 a=2 b=2 c=2 d=2");
}

#[test]
fn pausing_the_only_canary_neither_fails_it_nor_releases_an_untested_version() {
    let mut fleet = stable("abc", &json!({"waves": [{"count": 1}]}));
    fleet.set_image("bad");
    fleet.converge();
    annotate_cluster(&mut fleet, "a", fleet_api::pause::CLUSTER, Some("{}"));
    fleet.pass_time(HOUR);
    fleet.check("Progressing 1/2 1/3 a=bad b=1 c=1");
    assert!(fleet.condition("Progressing").contains("are paused (a)"));
    // Another cluster is the canary of the next version.
    fleet.set_image("2");
    fleet.converge();
    assert!(
        fleet
            .condition("Progressing")
            .ends_with("completed all waves; skipping paused clusters (a)")
    );
}

#[test]
fn a_gate_holds_only_its_cluster() {
    let mut fleet = stable(
        "abc",
        &json!({"waves": [{"count": 1}], "clusterGates": [{"clusters": ["c"], "approval": true}]}),
    );
    fleet.set_image("2");
    fleet.check("Progressing 2/2 2/3 a=2 b=2 c=1");
    let seen = fleet.rollout();
    approve(&mut fleet, &seen);
    fleet.check("Complete 2/2 3/3 a=2 b=2 c=2");
}
