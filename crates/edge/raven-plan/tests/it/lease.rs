//! Tests the Leases of g2, in a fleet with the public g1 and other regions behind NAT.

use raven_plan::diagnosis::EndpointReports;
use raven_plan::lease::COUNTERS_ANNOTATION;
use raven_plan::report::{ANNOTATION, PathKind, PeerState, Report};
use raven_plan::{PublicKey, read_gateway};
use serde_json::json;

use super::{CONE, gateway, plan};

/// Returns the report of gN at `time`. The paths to regions 1 to `open` are open, and the other paths are idle.
fn report(n: u8, regions: u8, open: u8, time: u32) -> Report {
    let gateways = Vec::from_iter((1..=regions).map(|n| gateway(n, CONE.filter(|_| n > 1), 1)));
    let peers = (1..=regions).map(|n| {
        let state = PeerState {
            alive: n <= open,
            idle: n > open,
            address: format!("203.0.113.{n}:4500").parse().ok(),
            handshake_age_seconds: Some(n.into()),
            sent_bytes: if n == 1 { time.into() } else { 0 },
            ..PeerState::default()
        };
        (PublicKey([n; 32]), state)
    });
    Report::new(
        &format!("n{n}-1"),
        &plan(&gateways, (n, 1)),
        &peers.collect(),
        time.into(),
    )
}

#[test]
fn renewals_keep_a_report_current_and_do_not_grow_with_idle_regions() {
    assert_eq!(report(2, 4, 1, 100).counters(), report(2, 200, 1, 100).counters());
    let lease = |key: &str, value: String| json!({"metadata": {"annotations": {key: value}}});
    for (before, after) in [(1, 4), (4, 1), (3, 3)] {
        let (old, new) = (report(2, 4, before, 100), report(2, 4, after, 900));
        assert_eq!(old.without_counters(), new.without_counters());
        for (stored, heartbeat) in [
            (&old, lease(COUNTERS_ANNOTATION, new.counters())),
            (&new, lease(COUNTERS_ANNOTATION, old.counters())),
            (&new, lease(COUNTERS_ANNOTATION, "{".into())),
        ] {
            let leases =
                json!({"n2-1": heartbeat, "n2-1.raven-report": lease(ANNOTATION, stored.to_annotation())});
            assert_eq!(
                Report::from_leases("n2-1", |name| leases.get(name)).as_ref(),
                Some(&new)
            );
        }
    }
}

#[test]
fn an_idle_path_is_up_only_while_the_relay_reaches_both_ends() {
    for (open_from_g2, open_from_relay, expected) in [
        (1, 3, PathKind::Punched),
        (1, 2, PathKind::Down),
        (0, 3, PathKind::Down),
    ] {
        let reports = [("g1".to_owned(), Some(report(1, 3, open_from_relay, 100)))].into();
        let checked =
            EndpointReports { reports, now: 100 }.check(report(2, 3, open_from_g2, 100), Some("n2-1"));
        assert_eq!(checked.paths[1].kind, expected);
    }
}

#[test]
fn a_standby_renews_often_only_if_an_election_needs_it() {
    let endpoints =
        |nodes: &str| Vec::from_iter(nodes.chars().map(|it| json!({"nodeName": it, "type": "proxy"})));
    // Each letter is a node, and the report is that of node a. The expected values are the renewal interval and the
    // Lease duration, in seconds.
    // The agent of x has never run.
    for (candidates, active, reason, expected) in [
        ("a", "a", "Elected", (600, 1800)),
        ("bc", "b", "AgentDown", (600, 1800)),
        ("ab", "a", "Elected", (10, 22)),
        ("ab", "b", "Elected", (600, 22)),
        ("ab", "b", "AgentDown", (10, 22)),
        ("abc", "b", "Elected", (600, 22)),
        ("abc", "bc", "Elected", (10, 22)),
        ("abx", "b", "Elected", (10, 22)),
    ] {
        let condition = json!({"type": "ProxyElected", "status": "", "reason": reason, "message": ""});
        let status = json!({"activeEndpoints": endpoints(active), "conditions": [condition], "agents": {"b": {}, "c": {}}});
        let gateway = read_gateway(json!({"spec": {"endpoints": endpoints(candidates)}, "status": status}));
        let mut report = Report {
            node: "a".into(),
            ..Report::default()
        };
        report.set_candidacy(&gateway.unwrap());
        let (renewal, duration) = report.lease_timing();
        assert_eq!(
            (renewal.as_secs(), duration.as_secs()),
            expected,
            "{candidates} {active} {reason}"
        );
    }
}
