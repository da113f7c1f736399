//! Tests `diagnose` with a public Gateway g1 that relays between g2 and g3.

use raven_plan::PublicKey;
use raven_plan::diagnosis::EndpointReports;
use raven_plan::report::PathKind::{self, Direct, Down, Relayed, Unknown};
use raven_plan::report::{PeerState, Report};
use serde_json::{Value, json};

use super::{SYMMETRIC, gateway, plan, with_extra_cidr, with_field};

const NOW: i64 = 1000;

fn three_gateways() -> [Value; 3] {
    [
        gateway(1, None, 1),
        gateway(2, SYMMETRIC, 1),
        gateway(3, SYMMETRIC, 1),
    ]
}

/// Returns the report of gN, written `age` seconds ago, in which `live_peers` are alive.
fn report(gateways: &[Value], n: u8, live_peers: &[u8], age: i64) -> Report {
    let peers = live_peers.iter().map(|n| {
        let state = PeerState {
            alive: true,
            address: format!("203.0.113.{n}:4500").parse().ok(),
            ..PeerState::default()
        };
        (PublicKey([*n; 32]), state)
    });
    Report::new(
        &format!("n{n}-1"),
        &plan(gateways, (n, 1)),
        &peers.collect(),
        NOW - age,
    )
}

/// Returns the endpoints' reports with the given ages. g1 sees `relay_peers` alive, and g2 and g3 see g1 alive.
fn endpoints(gateways: &[Value], relay_peers: &[u8], ages: [i64; 3]) -> EndpointReports {
    let reports = (1..=3).zip(ages).map(|(n, age)| {
        let live_peers = if n == 1 { relay_peers } else { &[1] };
        (format!("g{n}"), Some(report(gateways, n, live_peers, age)))
    });
    EndpointReports {
        reports: reports.collect(),
        now: NOW,
    }
}

fn diagnose(endpoints: &EndpointReports, n: u8) -> Report {
    let report = endpoints.reports[&format!("g{n}")].clone().expect("a report");
    endpoints.check(report, Some(&format!("n{n}-1")))
}

fn kinds(report: &Report) -> Vec<PathKind> {
    report.paths.iter().map(|path| path.kind).collect()
}

fn cause(report: &Report, path: usize) -> &str {
    report.paths[path].cause.as_deref().unwrap_or_default()
}

#[test]
fn a_path_is_up_only_if_fresh_reports_confirm_every_hop() {
    for (relay_peers, ages, viewer, expected, expected_text) in [
        (&[2, 3][..], [5, 20, 29], 2, [Direct, Relayed], "no hole"),
        // The agent of g3 has died, and its last report is not stale yet.
        (
            &[2][..],
            [5, 5, 60],
            2,
            [Direct, Down],
            "the relay g1 has no path to g3",
        ),
        (
            &[2][..],
            [5, 5, 60],
            3,
            [Down, Down],
            "the relay g1 has no path to g3",
        ),
        (
            &[2, 3][..],
            [5, 91, 5],
            2,
            [Unknown, Unknown],
            "this report is stale",
        ),
        (
            &[2, 3][..],
            [91, 5, 5],
            2,
            [Unknown, Unknown],
            "\"n1-1\" is stale",
        ),
        (&[2, 3][..], [5, 5, 91], 2, [Direct, Unknown], "\"n3-1\" is stale"),
    ] {
        let report = diagnose(&endpoints(&three_gateways(), relay_peers, ages), viewer);
        assert_eq!(kinds(&report), expected, "{ages:?}");
        assert!(cause(&report, 1).contains(expected_text), "{report:?}");
        assert_eq!(report.is_impaired(), expected != [Direct, Relayed]);
    }
}

#[test]
fn a_missing_report_is_ignored_for_peers_without_an_agent() {
    let mut endpoints = endpoints(&three_gateways(), &[2, 3], [0; 3]);
    endpoints.reports.insert("g3".into(), None);
    assert_eq!(kinds(&diagnose(&endpoints, 1)), [Direct, Unknown]);
    endpoints.reports.remove("g3");
    assert!(!diagnose(&endpoints, 1).is_impaired());
}

#[test]
fn a_former_endpoint_is_not_reported_as_elected() {
    let endpoints = endpoints(&three_gateways(), &[2, 3], [0; 3]);
    for elected in [Some("n2-2"), None] {
        let report = endpoints.check(report(&three_gateways(), 2, &[1], 9), elected);
        assert!(report.is_impaired() && report.endpoint.is_none() && report.paths.is_empty());
    }
}

#[test]
fn an_unrouted_subnet_is_reported_at_both_ends() {
    let [g1, g2, g3] = three_gateways();
    for (g3, kind, subnet) in [
        // Only g1 has a node in this subnet.
        (
            with_extra_cidr(g3.clone(), "192.168.1.0/24"),
            Direct,
            "192.168.1.0/24",
        ),
        (
            with_field(g3, "/status/nodes/0/subnets", json!(["10.1.1.0/24"])),
            Down,
            "10.1.1.0/24",
        ),
    ] {
        let endpoints = endpoints(&[g1.clone(), g2.clone(), g3], &[2, 3], [0; 3]);
        let report = diagnose(&endpoints, 1);
        assert_eq!(kinds(&report), [Direct, kind]);
        assert_eq!(cause(&report, 1), format!("subnet {subnet} is not routed"));
        assert!(report.is_impaired() && diagnose(&endpoints, 3).is_impaired());
    }
}

#[test]
fn the_cause_describes_the_failure() {
    let mut cut_off = report(&three_gateways(), 2, &[], 0);
    assert!(cause(&cut_off, 0).starts_with("no response from UDP 203.0.113.1:4500"));
    assert!(cause(&cut_off, 1).starts_with("the relay g1 is down"));
    cut_off.mark_starting();
    assert!(cause(&cut_off, 0).contains("just started") && cut_off.is_impaired());

    for (age, expected_text) in [(4, "pre-shared keys differ"), (40, "is not connected")] {
        let state = PeerState {
            handshake_age_seconds: Some(age),
            ..PeerState::default()
        };
        let peers = [(PublicKey([2; 32]), state)].into();
        let report = Report::new("n1-1", &plan(&three_gateways(), (1, 1)), &peers, NOW);
        assert!(cause(&report, 0).contains(expected_text), "{report:?}");
    }

    let [g1, g2, _] = three_gateways();
    let g3 = with_field(
        gateway(3, None, 1),
        "/status/activeEndpoints/0/publicIP",
        json!(""),
    );
    assert!(cause(&report(&[g1, g2, g3], 2, &[1], 0), 1).contains("set publicIP or underNAT"));
}

#[test]
fn a_cached_peer_address_does_not_hide_a_wrong_gateway_address() {
    assert!(report(&three_gateways(), 2, &[1], 0).warnings.is_empty());
    for (field, value, expected) in [
        ("port", json!(4501), "203.0.113.1:4501"),
        ("publicIP", json!(""), "192.168.1.1:4500"),
    ] {
        let [g1, g2, g3] = three_gateways();
        let g1 = with_field(g1, &format!("/status/activeEndpoints/0/{field}"), value);
        let report = report(&[g1, g2, g3], 2, &[1], 0);
        let expected_text =
            format!("sends from 203.0.113.1:4500, but new regions will connect to {expected}");
        assert!(report.warnings.concat().contains(&expected_text), "{report:?}");
        assert!(!report.is_impaired());
    }
}
