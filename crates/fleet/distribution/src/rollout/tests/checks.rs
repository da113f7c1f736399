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
            .ends_with("holds wave wave-1: b is not synchronized")
    );
    assert_eq!(fleet.rollout()["status"]["waves"][1]["serving"], 1);
    fleet.search = Default::default();
    fleet.check("Complete 2/2 3/3 a=2 b=2 c=2");
    assert_eq!(fleet.rollout()["status"]["failures"][0]["cluster"], "a");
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
