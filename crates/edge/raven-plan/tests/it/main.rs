//! Table-driven tests of the plans for small fleets.

mod diagnosis;
mod lease;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use edge_api::gateway::Gateway;
use edge_api::raven::EXTRA_CIDRS_ANNOTATION;
use ipnet::Ipv4Net;
use proptest::prelude::*;
use raven_plan::network::{Network, REMOTE_TABLE, Route, Rule, diff};
use raven_plan::report::{PathKind, PeerState, Report};
use raven_plan::{Host, NatType, Plan, PublicKey, Role, Settings, read_gateway};
use serde_json::{Value, json};

const CONE: Option<NatType> = Some(NatType::PortRestrictedCone);
const SYMMETRIC: Option<NatType> = Some(NatType::Symmetric);

/// Gateway `gN`, created at second N, at 203.0.113.N. Its node `nN-I` is 192.168.N.I with 10.N.I.0/24; the first is elected.
fn gateway(n: u8, nat: Option<NatType>, nodes: u8) -> Value {
    let node = |i| {
        json!({
            "nodeName": format!("n{n}-{i}"), "privateIP": format!("192.168.{n}.{i}"),
            "subnets": [format!("10.{n}.{i}.0/24")],
        })
    };
    let endpoint = json!({
        "nodeName": format!("n{n}-1"), "type": "tunnel", "port": 4500, "underNAT": nat.is_some(),
        "natType": nat.map(NatType::name), "publicIP": format!("203.0.113.{n}"),
        "config": {"publicKey": PublicKey([n; 32]).to_string()},
    });
    json!({
        "metadata": {"name": format!("g{n}"), "creationTimestamp": format!("2026-01-01T00:{:02}:{:02}Z", n / 60, n % 60)},
        "spec": {"endpoints": [endpoint], "tunnelConfig": {"Replicas": 1}},
        "status": {
            "nodes": (1..=nodes).map(node).collect::<Vec<_>>(),
            "activeEndpoints": [endpoint],
            "agents": {format!("n{n}-1"): {"mtu": 1420}},
        },
    })
}

fn with_field(mut gateway: Value, pointer: &str, value: Value) -> Value {
    *gateway.pointer_mut(pointer).expect(pointer) = value;
    gateway
}

/// Adds the extra CIDR annotation, and appends the CIDR to the elected node as the controller does.
fn with_extra_cidr(mut gateway: Value, cidr: &str) -> Value {
    gateway["metadata"]["annotations"] = json!({EXTRA_CIDRS_ANNOTATION: format!(" {cidr},")});
    let subnets = gateway["status"]["nodes"][0]["subnets"].as_array_mut();
    subnets.expect("subnets").push(json!(cidr));
    gateway
}

/// Plans node `nN-I` of Gateway `gN`, after `adjust` has changed its settings or its host.
fn plan_with(gateways: &[Value], (n, i): (u8, u8), adjust: impl FnOnce(&mut Settings, &mut Host)) -> Plan {
    let gateways: Vec<Gateway> = gateways
        .iter()
        .map(|it| read_gateway(it.clone()).expect("a Gateway"))
        .collect();
    let addresses = [format!("192.168.{n}.{i}/24"), format!("10.{n}.{i}.1/24")];
    let mut host = Host {
        addresses: addresses.iter().map(|it| it.parse().expect("a CIDR")).collect(),
        lan_mtu: 1500,
        uplink_mtu: 1500,
        path_mtus: BTreeMap::new(),
    };
    let mut settings = Settings {
        node: format!("n{n}-{i}"),
        nat_traversal: true,
        forward_node_ip: false,
        port: 4500,
        mac_prefix: [0xaa, 0x0f],
        tunnel_mtu: None,
    };
    adjust(&mut settings, &mut host);
    raven_plan::plan(&gateways.iter().collect::<Vec<_>>(), &host, &settings)
}

fn plan(gateways: &[Value], node: (u8, u8)) -> Plan {
    plan_with(gateways, node, |_, _| {})
}

/// Each peer with the addresses that are dialed, then the relay.
fn peers(plan: &Plan) -> String {
    let peer = |peer: &raven_plan::Peer| {
        let addresses = peer
            .lan
            .iter()
            .chain(&peer.public)
            .map(|it| format!("@{}", it.ip()));
        format!("g{}{}", peer.key.0[0], addresses.collect::<String>())
    };
    let relay = plan.tunnel.relay.map(|key| format!("relay=g{}", key.0[0]));
    plan.tunnel
        .peers
        .iter()
        .map(peer)
        .chain(relay)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Formats each route as `TABLE SUBNET NEXT-HOP MTU`.
fn routes(plan: &Plan) -> Vec<String> {
    let route = |((table, subnet), route): (&(u32, Ipv4Net), &Route)| {
        let via = route.via.map_or("tunnel".to_owned(), |via| via.to_string());
        format!("{table} {subnet} {via} {}", route.mtu)
    };
    plan.network.routes.iter().map(route).collect()
}

fn problems(plan: &Plan) -> String {
    plan.problems
        .iter()
        .map(|it| format!("{}: {}\n", it.gateway, it.message))
        .collect()
}

#[test]
fn nat_types_determine_dialed_peers_and_the_relay() {
    let full = Some(NatType::FullCone);
    for (nats, expected) in [
        ([None, None, None], "g2@203.0.113.2 g3@203.0.113.3"),
        ([None, CONE, CONE], "g2 g3"),
        ([None, CONE, None], "g2 g3@203.0.113.3"),
        ([CONE, None, None], "g2@203.0.113.2 g3@203.0.113.3 relay=g2"),
        ([CONE, None, CONE], "g2@203.0.113.2 g3@203.0.113.3 relay=g2"),
        ([CONE, None, SYMMETRIC], "g2@203.0.113.2 g3 relay=g2"),
        ([SYMMETRIC, None, CONE], "g2@203.0.113.2 g3 relay=g2"),
        ([SYMMETRIC, None, SYMMETRIC], "g2@203.0.113.2 g3 relay=g2"),
        ([SYMMETRIC, None, full], "g2@203.0.113.2 g3@203.0.113.3 relay=g2"),
        (
            [full, None, Some(NatType::Undefined)],
            "g2@203.0.113.2 g3 relay=g2",
        ),
        ([SYMMETRIC, CONE, CONE], "g2 g3"),
    ] {
        // Newest first: the order of the list must not matter.
        let gateways = [
            gateway(3, nats[2], 1),
            gateway(2, nats[1], 1),
            gateway(1, nats[0], 1),
        ];
        assert_eq!(peers(&plan(&gateways, (1, 1))), expected, "{nats:?}");
    }
}

#[test]
fn hole_punching_requires_nat_traversal() {
    let gateways = [gateway(1, CONE, 1), gateway(2, None, 1), gateway(3, CONE, 1)];
    let plan = plan_with(&gateways, (1, 1), |settings, _| settings.nat_traversal = false);
    assert_eq!(peers(&plan), "g2@203.0.113.2 g3 relay=g2");
    assert!(plan.remotes[1].cause.contains("nat-traversal is off"));
}

#[test]
fn private_addresses_are_tried_where_they_may_work() {
    let (public_ip, private_ip) = ("/status/activeEndpoints/0/publicIP", "/status/nodes/0/privateIP");
    for (nat, pointer, value, expected) in [
        (SYMMETRIC, public_ip, "203.0.113.1", "g2@192.168.2.1"),
        (SYMMETRIC, public_ip, "", "g2@192.168.2.1"),
        (None, public_ip, "", "g2@192.168.2.1 relay=g2"),
        (
            None,
            private_ip,
            "192.168.1.7",
            "g2@192.168.1.7@203.0.113.2 relay=g2",
        ),
        (None, private_ip, "192.168.1.1", "g2@203.0.113.2 relay=g2"),
    ] {
        let gateways = [
            gateway(1, CONE, 1),
            with_field(gateway(2, nat, 1), pointer, json!(value)),
        ];
        assert_eq!(peers(&plan(&gateways, (1, 1))), expected, "{pointer}={value}");
    }
}

#[test]
fn the_endpoint_and_its_members_route_to_each_other_over_vxlan() {
    let gateways = [gateway(1, CONE, 2), gateway(2, None, 3)];
    let (endpoint, member) = (plan(&gateways, (1, 1)), plan(&gateways, (1, 2)));
    // The two adjacent subnets of g2 are merged.
    let expected = [
        "9030 10.2.1.0/24 tunnel 1420",
        "9030 10.2.2.0/23 tunnel 1420",
        "9031 10.1.2.0/24 192.168.1.2 1450",
    ];
    assert_eq!(routes(&endpoint), expected);
    assert_eq!(endpoint.network.rules, [Rule::Remote, Rule::Members].into());
    assert_eq!(
        routes(&member),
        [
            "9030 10.2.1.0/24 192.168.1.1 1420",
            "9030 10.2.2.0/23 192.168.1.1 1420"
        ]
    );
    assert_eq!(
        (&member.role, member.network.tunnel_mtu),
        (&Role::Member("n1-1".into()), None)
    );
    assert!(
        member
            .network
            .routes
            .values()
            .all(|it| it.source == Some(Ipv4Addr::new(10, 1, 2, 1)))
    );
    let [endpoint, member] = [endpoint, member].map(|plan| plan.network.vxlan.expect("VXLAN"));
    assert_eq!(member.mac, [0xaa, 0x0f, 192, 168, 1, 2]);
    assert_eq!(endpoint.neighbors, [(member.local, member.mac)].into());
    assert_eq!(member.neighbors, [(endpoint.local, endpoint.mac)].into());
    assert_eq!(
        plan(&[gateway(1, CONE, 1), gateway(2, None, 1)], (1, 1))
            .network
            .vxlan,
        None
    );
}

#[test]
fn a_route_has_the_smallest_mtu_on_its_path() {
    let small = |n, nat, mtu| {
        with_field(
            gateway(n, nat, 2),
            &format!("/status/agents/n{n}-1/mtu"),
            json!(mtu),
        )
    };
    for (mtus, node, lan_mtu, expected) in [
        ([1420, 1420, 1300], 1, 1500, [1420, 1300]),
        ([1420, 1350, 1420], 1, 1500, [1350, 1350]),
        ([1200, 1420, 1420], 2, 1500, [1200, 1200]),
        ([1420, 1420, 1420], 2, 1400, [1350, 1350]),
        ([1420, 1420, -5], 1, 1500, [1420, 1420]),
    ] {
        let gateways = [
            small(1, CONE, mtus[0]),
            small(2, None, mtus[1]),
            small(3, CONE, mtus[2]),
        ];
        let routes = plan_with(&gateways, (1, node), |_, host| host.lan_mtu = lan_mtu)
            .network
            .routes;
        let mtu = |subnet: &str| routes[&(REMOTE_TABLE, subnet.parse().unwrap())].mtu;
        assert_eq!([mtu("10.2.1.0/24"), mtu("10.3.1.0/24")], expected, "{mtus:?}");
    }
}

#[test]
fn a_probed_mtu_lowers_route_mtus_and_the_relay_mtu_is_published() {
    let gateways = [gateway(1, CONE, 1), gateway(2, None, 1), gateway(3, CONE, 1)];
    for (peer, expected, published) in [(2, [1216, 1216], 1216), (3, [1420, 1216], 1420)] {
        let plan = plan_with(&gateways, (1, 1), |_, host| {
            host.path_mtus = [(PublicKey([peer; 32]), 1216)].into()
        });
        assert_eq!(
            Vec::from_iter(plan.network.routes.values().map(|it| it.mtu)),
            expected
        );
        assert_eq!(plan.candidate.unwrap().mtu, published);
        // The probes still aim for the planned MTU. Otherwise the MTU could never rise again.
        assert!(plan.tunnel.peers.iter().all(|it| it.mtu == Some(1420)));
    }
}

#[test]
fn failed_hole_punching_suggests_a_symmetric_nat() {
    let plan = plan(
        &[gateway(1, CONE, 1), gateway(2, None, 1), gateway(3, CONE, 1)],
        (1, 1),
    );
    assert_eq!(
        [0, 1].map(|at| plan.remotes[at].cause.contains("may be symmetric")),
        [false, true]
    );
}

#[test]
fn without_a_gateway_or_an_elected_endpoint_nothing_is_set_up() {
    let proxy = json!([{"nodeName": "n1-1", "type": "proxy"}]);
    for (pointer, value) in [
        ("/status/nodes", json!([])),
        ("/status/activeEndpoints", json!(null)),
        ("/status/activeEndpoints", json!([])),
        ("/status/activeEndpoints", proxy),
        ("/status", json!(null)),
    ] {
        let gateways = [
            with_field(gateway(1, None, 1), pointer, value),
            gateway(2, None, 1),
            gateway(3, None, 1),
        ];
        let own = plan(&gateways, (1, 1));
        assert!(matches!(own.role, Role::Idle(_)), "{pointer}");
        assert_eq!(own.network, Network::default());
        assert_eq!(routes(&plan(&gateways, (2, 1))), ["9030 10.3.1.0/24 tunnel 1420"]);
    }
}

#[test]
fn malformed_or_overlapping_fields_are_reported_and_isolated() {
    let (subnets, endpoint) = ("/status/nodes/1/subnets", "/status/activeEndpoints/0");
    let field = |name: &str| format!("{endpoint}/{name}");
    for (pointer, value, problem, peer_count) in [
        (
            subnets.to_owned(),
            json!([""]),
            "subnet \"\" of node \"n3-2\" is not a CIDR",
            2,
        ),
        (subnets.to_owned(), json!(["invalid-cidr"]), "\"invalid-cidr\"", 2),
        (
            subnets.to_owned(),
            json!(["10.1.1.128/25"]),
            "overlaps 10.1.1.0/24 of Gateway \"g1\"",
            2,
        ),
        (
            subnets.to_owned(),
            json!(["10.2.0.0/16"]),
            "overlaps 10.2.1.0/24 of Gateway \"g2\"",
            2,
        ),
        (subnets.to_owned(), json!(["0.0.0.0/0"]), "overlaps", 2),
        (
            subnets.to_owned(),
            json!(["192.168.1.0/24"]),
            "contains the node address 192.168.1.1",
            2,
        ),
        (
            subnets.to_owned(),
            json!(["203.0.113.0/24"]),
            "contains the public address",
            2,
        ),
        (
            "/status/nodes/1/privateIP".to_owned(),
            json!(""),
            "privateIP \"\"",
            2,
        ),
        (field("publicIP"), json!("abc"), "publicIP \"abc\"", 2),
        (field("port"), json!(70_000), "port 70000", 2),
        (field("config/publicKey"), json!("c2hvcnQ="), "is not 32 bytes", 1),
        (
            field("config/publicKey"),
            json!(PublicKey([2; 32]).to_string()),
            "also used by Gateway \"g2\"",
            1,
        ),
    ] {
        let gateways = [
            gateway(1, None, 1),
            gateway(2, None, 1),
            with_field(gateway(3, None, 2), &pointer, value),
        ];
        let plan = plan(&gateways, (1, 1));
        assert!(
            problems(&plan).starts_with("g3: ") && problems(&plan).contains(problem),
            "{}",
            problems(&plan)
        );
        assert_eq!(
            routes(&plan)[..2],
            ["9030 10.2.1.0/24 tunnel 1420", "9030 10.3.1.0/24 tunnel 1420"]
        );
        assert_eq!(
            (plan.problems.len(), plan.tunnel.peers.len()),
            (1, peer_count),
            "{problem}"
        );
    }
    let error = read_gateway(with_field(gateway(3, None, 1), "/status/nodes", json!("x"))).unwrap_err();
    assert_eq!(error.gateway, "g3");
    let dual_stack = with_field(
        gateway(2, None, 1),
        "/status/nodes/0/subnets",
        json!([" 10.2.1.7/24", "fd00::/64"]),
    );
    let plan = plan(&[gateway(1, None, 1), dual_stack], (1, 1));
    assert_eq!(
        (routes(&plan), problems(&plan)),
        (vec!["9030 10.2.1.0/24 tunnel 1420".into()], String::new())
    );
}

#[test]
fn an_oversized_or_duplicate_subnet_displaces_no_other_route() {
    let healthy = [gateway(1, None, 1), gateway(2, CONE, 1), gateway(3, CONE, 1)];
    for faulty in 0..3 {
        let (own, other) = (healthy[faulty].clone(), (faulty + 1) % 3 + 1);
        let extra = [
            "0.0.0.0/0".to_owned(),
            "10.0.0.0/8".to_owned(),
            format!("10.{other}.0.0/16"),
            format!("10.{other}.1.0/24"),
            format!("10.{other}.1.128/25"),
        ];
        let extra = extra.map(|cidr| {
            (
                with_extra_cidr(own.clone(), &cidr),
                format!("{cidr} of the annotation"),
            )
        });
        let subnets = json!([format!("10.{}.1.0/24", faulty + 1), "10.0.0.0/8"]);
        let wide = with_field(own, "/status/nodes/0/subnets", subnets);
        for (gateway, description) in extra.into_iter().chain([(wide, "10.0.0.0/8 of node".to_owned())]) {
            let mut gateways = healthy.clone();
            gateways[faulty] = gateway;
            for viewer in 1..=3 {
                let (plan, expected) = (plan(&gateways, (viewer, 1)), plan(&healthy, (viewer, 1)));
                let problem = format!("g{}: subnet {description}", faulty + 1);
                assert!(problems(&plan).starts_with(&problem), "{}", problems(&plan));
                assert_eq!(
                    (plan.problems.len(), plan.tunnel, plan.network),
                    (1, expected.tunnel, expected.network),
                    "{problem} on g{viewer}"
                );
            }
        }
    }
}

#[test]
fn an_extra_cidr_may_contain_its_own_region_and_malformed_cidrs_are_reported() {
    let mut remote = with_extra_cidr(gateway(2, None, 3), "10.2.0.0/16");
    remote["metadata"]["annotations"][EXTRA_CIDRS_ANNOTATION] = json!("10.2.0.0/16,10.9.0.0/33");
    let plan = plan(&[gateway(1, None, 1), remote], (1, 1));
    assert_eq!(routes(&plan), ["9030 10.2.0.0/16 tunnel 1420"]);
    assert_eq!(
        problems(&plan),
        format!("g2: subnet \"10.9.0.0/33\" of the annotation {EXTRA_CIDRS_ANNOTATION} is not a CIDR\n")
    );
}

#[test]
fn node_addresses_are_routed_on_request_unless_they_are_public_or_on_our_link() {
    let remote = with_field(
        gateway(2, None, 3),
        "/status/nodes/0/privateIP",
        json!("203.0.113.2"),
    );
    let remote = with_field(remote, "/status/nodes/2/privateIP", json!("192.168.1.9"));
    let plan = plan_with(&[gateway(1, CONE, 1), remote], (1, 1), |settings, _| {
        settings.forward_node_ip = true
    });
    assert_eq!(routes(&plan)[2..], ["9030 192.168.2.2/32 tunnel 1420"]);
    assert!(
        plan.tunnel
            .local_subnets
            .contains(&"192.168.1.1/32".parse().unwrap())
    );
    assert_eq!(plan.network.rules, [Rule::RemoteExceptPort(4500)].into());
    assert_eq!(problems(&plan), "");
}

#[test]
fn the_nftables_table_grows_linearly_also_on_the_relay() {
    let size = |regions: u8| {
        let others = (2..=regions).map(|n| gateway(n, CONE, 25));
        let gateways: Vec<Value> = [gateway(1, None, 25)].into_iter().chain(others).collect();
        let table = plan(&gateways, (1, 1)).network.nftables.unwrap();
        (table.lines().count(), table.matches('/').count())
    };
    let [small, medium, large] = [20, 110, 200].map(size);
    assert_eq!(large, (small.0, 2 * medium.1 - small.1));
}

#[test]
fn a_diff_deletes_keeps_replaces_and_adds() {
    let current = BTreeMap::from([("unwanted", 1), ("equal", 1), ("changed", 1)]);
    let desired = BTreeMap::from([("equal", 1), ("changed", 2), ("new", 1)]);
    assert_eq!(
        diff(&current, &desired),
        (vec!["unwanted"], vec![("changed", 2), ("new", 1)])
    );
    assert_eq!(diff(&desired, &desired), (vec![], vec![]));
}

#[test]
fn a_public_region_is_reached_directly_however_its_address_is_given() {
    for (public_ip, address) in [
        ("", "192.168.2.1"),
        ("192.168.2.1", "192.168.2.1"),
        ("203.0.113.2", "203.0.113.2"),
    ] {
        let public = with_field(
            gateway(2, None, 1),
            "/status/activeEndpoints/0/publicIP",
            json!(public_ip),
        );
        let plan = plan(&[gateway(1, CONE, 1), public], (1, 1));
        let state = PeerState {
            alive: true,
            address: format!("{address}:4500").parse().ok(),
            ..PeerState::default()
        };
        let report = Report::new("n1-1", &plan, &[(PublicKey([2; 32]), state)].into(), 0);
        assert_eq!(report.paths[0].kind, PathKind::Direct, "{public_ip:?}");
    }
}

#[test]
fn a_report_lists_each_path_and_the_cause_of_indirect_paths() {
    use PathKind::{Direct, Down, Lan, Punched, Relayed};
    let gateways = [
        gateway(1, CONE, 1),
        gateway(2, None, 1),
        gateway(3, CONE, 1),
        gateway(4, SYMMETRIC, 1),
        with_field(gateway(5, CONE, 1), "/status/activeEndpoints", json!([])),
        with_field(
            gateway(6, CONE, 1),
            "/status/nodes/0/privateIP",
            json!("192.168.1.6"),
        ),
        json!({"metadata": {"name": "layer-7-only"}}),
    ];
    let plan = plan(&gateways, (1, 1));
    let alive = |n: u8, address: &str| {
        let address = address.parse().ok();
        let state = PeerState {
            alive: true,
            address,
            handshake_age_seconds: Some(n.into()),
            ..PeerState::default()
        };
        (PublicKey([n; 32]), state)
    };
    let mut peers = BTreeMap::from([
        alive(2, "203.0.113.2:4500"),
        alive(3, "203.0.113.3:4500"),
        alive(6, "192.168.1.6:4500"),
    ]);
    let paths = Report::new("n1-1", &plan, &peers, 100).paths;
    assert_eq!(
        paths.iter().map(|it| it.kind).collect::<Vec<_>>(),
        [Direct, Punched, Relayed, Down, Lan]
    );
    assert_eq!(
        (paths[2].relay.as_deref(), paths[2].handshake),
        (Some("g2"), Some(98))
    );
    assert!(
        paths[2]
            .cause
            .as_ref()
            .unwrap()
            .contains("Port Restricted cone NAT and Symmetric NAT")
    );
    assert!(
        paths[3]
            .cause
            .as_ref()
            .unwrap()
            .contains("no active tunnel endpoint")
    );
    peers.remove(&PublicKey([2; 32]));
    let paths = Report::new("n1-1", &plan, &peers, 100).paths;
    assert_eq!(
        paths.iter().map(|it| it.kind).collect::<Vec<_>>(),
        [Down, Punched, Down, Down, Lan]
    );
    assert!(
        paths[0]
            .cause
            .as_ref()
            .unwrap()
            .contains("no response from UDP 203.0.113.2:4500")
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128, failure_persistence: None, ..ProptestConfig::default()
    })]

    /// nftables rejects a set whose elements overlap, and WireGuard could not choose a peer.
    #[test]
    fn accepted_subnets_are_disjoint_and_rejected_subnets_are_reported(
        claims in prop::collection::vec(prop::collection::vec((0..32_u8, 20..=24_u8), 0..4), 4),
    ) {
        let subnet = |(third, length): &(u8, u8)| Ipv4Net::new(Ipv4Addr::new(10, 0, *third, 0), *length).unwrap().trunc();
        let gateways: Vec<Value> = (1..).zip(&claims).map(|(n, claims)| {
            let subnets: Vec<String> = claims.iter().map(|it| subnet(it).to_string()).collect();
            with_field(gateway(n, None, 1), "/status/nodes/0/subnets", json!(subnets))
        }).collect();
        let plan = plan(&gateways, (1, 1));
        let owners: Vec<&Vec<Ipv4Net>> =
            [&plan.tunnel.local_subnets].into_iter().chain(plan.tunnel.peers.iter().map(|it| &it.subnets)).collect();
        let all: Vec<&Ipv4Net> = owners.iter().copied().flatten().collect();
        for (index, a) in all.iter().enumerate() {
            prop_assert!(all[..index].iter().all(|b| !a.contains(*b) && !b.contains(*a)));
        }
        for ((n, claims), accepted) in (1..).zip(&claims).zip(owners) {
            for claim in claims.iter().map(subnet) {
                let is_reported = problems(&plan).contains(&format!("g{n}: subnet {claim} "));
                prop_assert_ne!(accepted.iter().any(|it| it.contains(&claim)), is_reported);
            }
        }
    }
}
