//! Checks, against a scripted history.

use super::*;
use crate::rollout::checks::{Change, validate};

/// Returns a fleet whose first wave, a and b, has just been updated.
fn updated(max: u8, threshold: u8) -> Fleet {
    let wave =
        json!({"count": 2, "successTime": "1m", "checks": [{"query": "status:OOMKilled", "max": max}]});
    let mut fleet = stable("abc", &json!({"waves": [wave], "failureThreshold": threshold}));
    fleet.set_image("2");
    fleet.check("Progressing 1/2 2/3 a=2 b=2 c=1");
    fleet
}

fn record(fleet: &mut Fleet, (cluster, pod, seconds, matched_before): (char, &str, i64, bool)) {
    let time = fleet.now + jiff::SignedDuration::from_secs(seconds);
    fleet.search.0.push(Change {
        cluster_namespace: format!("ns-{cluster}"),
        object: format!("Pod shop/{pod}"),
        uid: pod.to_owned(),
        earliest: time,
        latest: time,
        matched_before,
        matches_after: !matched_before,
    });
}

#[test]
fn only_objects_that_start_to_match_during_the_wave_count() {
    for (max, history, fails) in [
        (0, vec![('a', "x", 10, false), ('a', "x", 30, true)], true),
        (
            0,
            vec![('a', "x", -5, false), ('a', "x", 10, true), ('a', "x", 20, false)],
            false,
        ),
        (
            0,
            vec![('a', "x", -9, false), ('a', "x", -5, true), ('a', "x", 20, false)],
            true,
        ),
        (0, vec![('a', "x", 90, false), ('c', "y", 10, false)], false),
        (1, vec![('a', "x", 10, false), ('a', "x", 20, false)], false),
        (1, vec![('a', "x", 10, false), ('b', "y", 20, false)], true),
    ] {
        let mut fleet = updated(max, 0);
        history.iter().for_each(|it| record(&mut fleet, *it));
        fleet.pass_time(100);
        fleet.converge();
        let status = &fleet.rollout()["status"];
        assert_eq!(
            status["phase"],
            if fails { "RolledBack" } else { "Complete" },
            "{history:?}"
        );
        assert_eq!(
            fleet
                .condition("Healthy")
                .contains("a: Pod shop/x matched the check"),
            fails
        );
    }
}

#[test]
fn an_incomplete_answer_holds_the_wave_and_a_tolerated_failure_is_remembered() {
    let mut fleet = updated(0, 1);
    record(&mut fleet, ('a', "x", 10, false));
    fleet.search.1 = Some("b is not synchronized".to_owned());
    fleet.converge();
    assert!(fleet.condition("Progressing").starts_with("True WaveStarted"));
    fleet.pass_time(3_600);
    fleet.check("Progressing 1/2 2/3 a=2 b=2 c=1");
    assert!(
        fleet
            .condition("Progressing")
            .ends_with("blocks wave wave-1: b is not synchronized")
    );
    assert_eq!(fleet.rollout()["status"]["waves"][1]["serving"], 1);
    fleet.search = Default::default();
    fleet.check("Complete 2/2 3/3 a=2 b=2 c=2");
    assert_eq!(fleet.rollout()["status"]["failures"][0]["cluster"], "a");
}

#[test]
fn a_retry_forgives_only_what_has_recovered() {
    for (has_recovered, phase) in [(false, "Failed"), (true, "Complete")] {
        let mut fleet = updated(0, 0);
        let mut spec = fleet.rollout()["spec"].clone();
        spec["onFailure"] = json!("Pause");
        fleet.set_rollout("ro", &spec);
        record(&mut fleet, ('a', "x", 10, false));
        if has_recovered {
            record(&mut fleet, ('a', "x", 20, true));
        }
        fleet.pass_time(30);
        fleet.check("Failed 1/2 2/3 a=2 b=2 c=1");
        fleet.annotate(annotations::RETRY);
        // This starts the wave, and the next plan judges its checks.
        let retry = fleet.plan();
        fleet.world.apply(&retry);
        fleet.converge();
        fleet.pass_time(100);
        fleet.converge();
        assert_eq!(fleet.rollout()["status"]["phase"], phase);
    }
}

#[test]
fn a_resume_judges_what_happened_during_the_pause() {
    let mut fleet = updated(0, 0);
    let pause = |fleet: &mut Fleet, value| {
        for name in ["a", "b"] {
            super::gates::annotate_cluster(fleet, name, fleet_api::pause::CLUSTER, value);
        }
    };
    pause(&mut fleet, Some("{}"));
    fleet.converge();
    record(&mut fleet, ('a', "x", 200, false));
    fleet.pass_time(300);
    fleet.check("Progressing 1/2 2/3 a=2 b=2 c=1");
    pause(&mut fleet, None);
    fleet.check("RolledBack 1/2 0/3 a=1 b=1 c=1");
}

#[test]
fn errors_name_the_field() {
    let [good, bad, empty] = ["a", "(", " "].map(|it| json!([{"query": it}]));
    for (spec, field) in [
        (json!({"checks": good, "successTime": "0s"}), "successTime"),
        (json!({"waves": [{"checks": good}]}), "waves[0].successTime"),
        (
            json!({"checks": good, "successTime": "1m", "waves": [{"successTime": "0s"}]}),
            "waves[0].successTime",
        ),
        (json!({"checks": empty, "successTime": "1m"}), "checks[0].query"),
        (
            json!({"waves": [{"checks": bad}], "successTime": "1m"}),
            "waves[0].checks[0].query",
        ),
    ] {
        let error = validate(&json!({"spec": spec}), |it| {
            if it == "(" { Err(String::new()) } else { Ok(()) }
        });
        assert_eq!(error.unwrap_err().field, field);
    }
}
