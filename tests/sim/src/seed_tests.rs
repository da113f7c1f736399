//! Runs the simulation for a few seeds that must pass, and checks that a seed determines its run.

use std::time::Duration;

use crate::config::{Scenario, SimConfig};
use crate::report::SimReport;
use crate::simulation::run;
use crate::trace::Trace;

fn run_ok(config: SimConfig) -> SimReport {
    run(&config, Trace::default()).unwrap_or_else(|failure| panic!("{failure}"))
}

/// With this seed, one member's clock is minutes ahead and another's minutes behind, and neither may be marked lost.
#[test]
fn the_same_seed_gives_the_same_trace() {
    let (first, second) = (run_ok(SimConfig::new(6)), run_ok(SimConfig::new(6)));
    for (number, (left, right)) in first.trace.iter().zip(&second.trace).enumerate() {
        assert_eq!(left, right, "line {number} differs");
    }
    assert_eq!(first, second);
}

/// Editing replicas and weights 10 ms apart, in either order, restarts nothing, and a feed that is removed immediately
/// stays removed.
#[test]
fn edits_that_are_made_together_take_effect_together() {
    run_ok(SimConfig {
        faults: 0,
        scenario: Some(Scenario::PairedEdits),
        ..SimConfig::new(5)
    });
}

#[test]
fn nothing_of_a_team_reaches_anothers_namespaces_or_clusters() {
    let report = run_ok(SimConfig::new(10));
    assert!(
        report
            .trace
            .iter()
            .any(|line| line.contains("apps.tombolo.io/teams"))
    );
}

#[test]
fn dependencies_steps_approvals_and_windows_hold_under_faults() {
    let report = run_ok(SimConfig::new(12));
    assert!(
        report
            .trace
            .iter()
            .any(|line| line.contains("apps.tombolo.io/rollouts"))
    );
}

#[test]
fn nothing_changes_in_a_paused_cluster_and_it_converges_after_the_resume() {
    for (seed, under_way, canaries) in [(48, 3, 0), (152_821_296, 3, 1)] {
        let report = run_ok(SimConfig::new(seed));
        let count = |line| report.trace.iter().filter(|it| it.ends_with(line)).count();
        assert_eq!(
            (count("is resumed"), count("the step is under way")),
            (3, under_way)
        );
        assert_eq!(
            count("is in a recovery"),
            if u64::is_multiple_of(seed, 3) { 2 } else { 0 }
        );
        assert_eq!(count("wait for the canary"), canaries);
    }
}

#[test]
fn two_applications_with_the_same_names_never_change_each_other() {
    let report = run_ok(SimConfig::new(8));
    for expected in ["configmaps.web.own.for-", "store.for-", "is killed"] {
        assert!(
            report.trace.iter().any(|line| line.contains(expected)),
            "{expected}"
        );
    }
}

fn go_back(seed: u64, steps: [&str; 2]) {
    let report = run_ok(SimConfig {
        scenario: Some(Scenario::GoingBackShort),
        ..SimConfig::new(seed)
    });
    for step in steps.map(|it| format!("{it} begins")) {
        assert!(report.trace.iter().any(|it| it.ends_with(&step)), "{step}");
    }
}

#[test]
fn neither_a_rollback_nor_a_reverted_uninstall_loses_data() {
    go_back(3541, ["FailPods", "FailUninstall"]);
}

#[test]
fn a_missing_image_reaches_no_workload_and_no_pull_pod_stays() {
    go_back(1557, ["FailPull", "Undo"]);
}

#[test]
fn an_undo_skips_no_migration_and_retained_data_stays_until_its_deadline() {
    go_back(229, ["FailMigration", "Revert"]);
}

fn kill_after_each_write(seed: u64, victim: &str) -> SimReport {
    let report = run_ok(SimConfig::new(seed));
    let kills = report.faults.iter().filter(|it| it.contains(victim));
    assert!(kills.count() >= 20, "{:?}", report.faults);
    report
}

/// This run and the next are by far the longest. Tests start in the order of their names, so they start early.
#[test]
fn a_killed_hub_leaves_no_referenced_payload_missing() {
    let report = kill_after_each_write(9, "killed: Hub");
    let is_collection = |line: &&String| line.contains("delete apps.tombolo.io/payloads");
    assert!(report.trace.iter().filter(is_collection).count() >= 3);
}

#[test]
fn a_killed_agent_leaves_no_referenced_payload_missing() {
    kill_after_each_write(73, "killed: Agents");
}

#[test]
fn a_desired_object_keeps_its_uid_when_it_changes_owner() {
    let report = run_ok(SimConfig::new(11));
    assert!(
        report
            .trace
            .iter()
            .any(|line| line.contains("sh.helm.release.v1.store.v2"))
    );
}

#[test]
fn an_adopted_release_survives_two_subscriptions_deleted_at_once() {
    run_ok(SimConfig::new(1051));
}

/// The agent dies between `helm install` and marking the release, and the member's clock is behind the hub's.
#[test]
fn a_release_whose_install_was_interrupted_is_uninstalled() {
    run_ok(SimConfig {
        faults: 6,
        ..SimConfig::new(40083)
    });
}

fn run_git(seed: u64, steps: &[&str]) {
    let report = run_ok(SimConfig {
        scenario: Some(Scenario::Git),
        ..SimConfig::new(seed)
    });
    for step in steps {
        assert!(report.trace.iter().any(|it| it.contains(step)), "{step}");
    }
}

#[test]
fn a_ready_source_runs_its_commit_through_reverts_force_pushes_and_rollbacks() {
    run_git(
        63,
        &[
            ": revert",
            ": force-push",
            "undo of base: done",
            "controllers died",
        ],
    );
}

#[test]
fn data_survives_changes_of_the_chart_mode() {
    run_git(48, &["charts as objects: true", "charts as objects: false"]);
}

#[test]
fn sources_with_a_directory_for_each_cluster_swap_objects() {
    run_git(7, &["PerSide", "swap item-3 of app-2"]);
}

#[test]
fn a_source_is_not_ready_while_a_deletion_waits_for_an_uninstall() {
    run_git(
        900_016,
        &["Ready=False NotAvailable: 1 of 3 cluster(s): release item-4 is being uninstalled"],
    );
}

#[test]
fn a_swap_is_reverted_while_half_of_it_is_applied() {
    run_git(100_528, &[": revert", "force-push: swap"]);
}

#[test]
fn a_source_is_not_ready_before_a_removal_has_reached_its_clusters() {
    run_git(200_441, &["remove item-4", "PowerLoss"]);
}

#[test]
fn data_that_an_undo_has_left_moves_to_a_source_that_does_not_build() {
    run_git(
        201_424,
        &["undo of base: done", "swap item-7", "break app-2: Syntax"],
    );
}

#[test]
fn a_renamed_release_is_uninstalled_and_blocks_nothing() {
    run_git(201_609, &["move item-4", "rename item-4"]);
}

#[test]
fn an_object_moves_back_while_the_watch_of_its_cluster_lags() {
    run_git(
        300_161,
        &["move item-5 from app-2 to base", "agent died", "force-push"],
    );
}

#[test]
fn an_edited_claim_moves_from_a_source_to_its_dependency() {
    run_git(46, &["is_dependent: true", "with item-4 of app-2", "edit item-4"]);
}

#[test]
fn a_larger_fleet_runs_for_five_minutes() {
    let report = run_ok(SimConfig {
        clusters: 6,
        duration: Some(Duration::from_mins(5)),
        ..SimConfig::new(1)
    });
    assert!(report.virtual_seconds > 300.0, "{report}");
}

#[test]
fn an_overwritten_status_report_is_rewritten() {
    run_ok(SimConfig::new(1_796_071_198));
}

#[test]
fn does_not_converge_while_the_hub_reports_unapplied_objects() {
    run_ok(SimConfig {
        faults: 6,
        ..SimConfig::new(1_796_101_213)
    });
}

#[test]
fn a_root_renames_and_removes_its_applications() {
    run_git(118, &["Some(Flux)", "rename Source app-2 to app-6", ": revert"]);
}
