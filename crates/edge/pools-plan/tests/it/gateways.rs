//! The election, the Services, the hosts file, the webhooks and the conversion of Gateways.

use std::sync::Arc;
use std::time::Duration;

use edge_api::builtin::{CONFIG_MAPS, ENDPOINTS, SERVICES};
use edge_api::raven::{EXTRA_CIDRS_ANNOTATION, GATEWAYS, INTERNAL_SERVICE};
use jiff::Timestamp;
use machinery::json::items;
use machinery::meta;
use machinery::reconcile::Action;
use pools_plan::admission::{Lookups, Operation, Request, WEBHOOKS};
use pools_plan::conversion::convert;
use pools_plan::gateway::liveness::AgentMonitor;
use pools_plan::gateway::subnets::{GatewaySubnets, project_gateway_node};
use pools_plan::gateway::{election, hosts, parse_gateway, services};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::objects::Objects;

const PUBLIC_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

fn raven_config(value: &str) -> Value {
    json!({"data": {"enable-l7-proxy": value, "enable-l3-tunnel": value}})
}

/// `1t 2p` is a tunnel endpoint on `node-1` and a proxy endpoint on `node-2`.
fn endpoints(words: &str) -> Value {
    let endpoint = |word: &str| {
        let (number, layer) = word.split_at(1);
        json!({"nodeName": format!("node-{number}"), "type": if layer == "t" { "tunnel" } else { "proxy" }})
    };
    words.split_whitespace().map(endpoint).collect()
}

fn gateway(candidates: &str, active: &str) -> Value {
    json!({
        "apiVersion": "raven.openyurt.io/v1beta1", "kind": "Gateway", "metadata": {"name": "gw"},
        "spec": {"endpoints": endpoints(candidates), "proxyConfig": {"Replicas": 1}, "tunnelConfig": {"Replicas": 1}},
        "status": {"activeEndpoints": endpoints(active)},
    })
}

fn node(number: u8, ready: bool) -> Value {
    json!({
        "metadata": {"name": format!("node-{number}")}, "spec": {"podCIDR": format!("10.244.{number}.0/24")},
        "status": {
            "addresses": [{"type": "InternalIP", "address": format!("192.168.0.{number}")}],
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "Unknown" }}],
        },
    })
}

struct Cluster {
    nodes: Vec<Value>,
    agents: AgentMonitor,
    raven_config: Option<Value>,
    services: Vec<Arc<Value>>,
    blocks: Option<Vec<Arc<Value>>>,
    other_subnets: Vec<Arc<GatewaySubnets>>,
}

impl Cluster {
    /// Creates three nodes. Only the nodes listed in `numbers` are ready.
    fn with_ready_nodes(numbers: &[u8]) -> Self {
        Self {
            nodes: (1..=3).map(|it| node(it, numbers.contains(&it))).collect(),
            agents: AgentMonitor::default(),
            raven_config: Some(raven_config("True")),
            services: Vec::new(),
            blocks: None,
            other_subnets: Vec::new(),
        }
    }

    /// The Gateway after a reconcile, and the reasons of the events. A second reconcile must do nothing.
    fn reconcile(&self, gateway: Value) -> (Value, Vec<String>) {
        let members: Vec<_> = self
            .nodes
            .iter()
            .map(|it| Arc::new(project_gateway_node(it.clone())))
            .collect();
        let snapshot = election::Snapshot {
            members: &members,
            agents: &self.agents,
            raven_config: self.raven_config.as_ref(),
            services: &self.services,
            blocks: self.blocks.as_deref(),
            subnets: &self.other_subnets,
            now: Timestamp::UNIX_EPOCH,
        };
        let plan = election::plan(&gateway, &snapshot);
        let reason = |action: &Action| {
            if let Action::Event { reason, .. } = action {
                Some(reason.clone())
            } else {
                None
            }
        };
        let events = plan.actions.iter().filter_map(reason).collect();
        let mut objects = Objects::default();
        objects.insert(&GATEWAYS, gateway);
        objects.apply(plan);
        let gateway = objects.get(&GATEWAYS, "", "gw").unwrap().clone();
        assert_eq!(election::plan(&gateway, &snapshot).actions, []);
        (gateway, events)
    }
}

fn active_endpoints(gateway: &Value) -> String {
    let word = |endpoint: &Value| {
        format!(
            "{}{:.1}",
            &endpoint["nodeName"].as_str().unwrap()[5..],
            endpoint["type"].as_str().unwrap()
        )
    };
    Vec::from_iter(items(&gateway["status"]["activeEndpoints"]).map(word)).join(" ")
}

fn condition(gateway: &Value, name: &str) -> String {
    let entry = items(&gateway["status"]["conditions"])
        .find(|it| it["type"] == name)
        .unwrap();
    ["status", "reason", "message"]
        .map(|it| entry[it].as_str().unwrap())
        .join(" ")
}

#[test]
fn an_endpoint_whose_agent_is_down_fails_over_only_to_an_agent_that_may_be_running() {
    // For each node, the time in seconds of its agent's last renewal; none for an agent whose Lease has no duration.
    for (renewals, after, reason) in [
        ([Some(41), Some(60), Some(60)], "1p 1t", "True Elected"),
        ([Some(40), Some(52), Some(60)], "2p 2t", "True Elected"),
        ([Some(40), Some(0), Some(60)], "3p 3t", "True Elected"),
        ([None, Some(60), Some(60)], "1p 1t", "True Elected"),
        ([Some(40), None, Some(60)], "3p 3t", "True Elected"),
        ([Some(40), None, Some(0)], "2p 2t", "True Elected"),
        // The whole region lost the API server at second 48.
        ([Some(40), Some(48), Some(44)], "1p 1t", "False AgentDown"),
    ] {
        let mut cluster = Cluster::with_ready_nodes(&[1, 2, 3]);
        for second in 0..=60 {
            let lease = |(number, last): (u8, Option<u64>)| {
                let spec = json!({"renewTime": last.map(|it| it.min(second)), "leaseDurationSeconds": last.map(|_| 20)});
                Arc::new(json!({"metadata": {"name": format!("node-{number}")}, "spec": spec}))
            };
            let leases: Vec<_> = (1..).zip(renewals).map(lease).collect();
            cluster.agents.observe(Duration::from_secs(second), &leases);
        }
        let (gateway, _) = cluster.reconcile(gateway("1t 2t 3t 1p 2p 3p", "1p 1t"));
        assert_eq!(active_endpoints(&gateway), after, "{renewals:?}");
        assert!(
            condition(&gateway, "TunnelElected").starts_with(reason),
            "{gateway}"
        );
    }
}

#[test]
fn an_endpoint_stays_active_while_ready_and_a_candidate() {
    for (candidates, proxies, before, ready, after, events) in [
        ("1t", 1, "1t", &[][..], "", "Lost"),
        (
            "1t 1p 2t 2p",
            1,
            "1p 1t",
            &[2],
            "2p 2t",
            "Lost Lost Elected Elected",
        ),
        ("1p 2p 3p", 2, "1p", &[2, 3], "2p 3p", "Lost Elected Elected"),
        ("1t 2t 1p", 1, "", &[], "", ""),
        ("1t 2t", 1, "2t", &[1, 2], "2t", ""),
        ("2t 1t", 1, "", &[1, 2], "2t", "Elected"),
        ("1t", 1, "2t", &[1, 2], "1t", "Lost Elected"),
        ("1p 2p 3p", 1, "2p 3p", &[1, 2, 3], "2p", "Lost"),
        ("1p 1p 2p", 2, "", &[1, 2], "1p 2p", "Elected Elected"),
        ("1p 1t", 0, "1p 1t", &[1], "1t", "Lost"),
    ] {
        let mut gateway = gateway(candidates, before);
        gateway["spec"]["proxyConfig"]["Replicas"] = json!(proxies);
        let (gateway, reasons) = Cluster::with_ready_nodes(ready).reconcile(gateway);
        let actual = (
            active_endpoints(&gateway),
            reasons.join(" ").replace("ActiveEndpoint", ""),
        );
        assert_eq!(
            actual,
            (after.to_owned(), events.to_owned()),
            "{candidates} | {before}"
        );
    }
}

#[test]
fn a_condition_explains_why_no_endpoint_is_elected() {
    let mut cluster = Cluster::with_ready_nodes(&[2]);
    let mut empty = gateway("1t 7t", "");
    empty["status"]["activeEndpoints"] = Value::Null;
    let (reconciled, _) = cluster.reconcile(empty);
    assert_eq!(
        condition(&reconciled, "TunnelElected"),
        "False NoCandidate Node \"node-1\" is not ready; Node \"node-7\" does not exist, or lacks the label raven.openyurt.io/gateway=gw"
    );
    assert!(condition(&reconciled, "ProxyElected").ends_with("no endpoint of type proxy"));
    for disabled_config in [None, Some(raven_config("no"))] {
        cluster.raven_config = disabled_config;
        let (reconciled, _) = cluster.reconcile(gateway("2t 2p", "2p 2t"));
        assert_eq!(active_endpoints(&reconciled), "");
        assert!(condition(&reconciled, "TunnelElected").starts_with("False Disabled enable-l3-tunnel"));
    }
}

#[test]
fn agent_reports_and_load_balancers_fill_in_empty_spec_fields() {
    let mut cluster = Cluster::with_ready_nodes(&[1]);
    let mut gateway = gateway("1t", "");
    gateway["spec"]["endpoints"][0]["config"] = json!({"publicKey": "stale"});
    let report = json!({"publicKey": PUBLIC_KEY, "publicIP": "192.0.2.1", "publicPort": 9, "natType": "Full cone NAT"});
    gateway["status"]["agents"] = json!({"node-1": report, "node-2": report});
    let (reconciled, _) = cluster.reconcile(gateway.clone());
    let expected = json!([{
        "nodeName": "node-1", "type": "tunnel", "publicIP": "192.0.2.1", "publicPort": 9, "natType": "Full cone NAT",
        "config": {"publicKey": PUBLIC_KEY, "enable-l3-tunnel": "true"},
    }]);
    assert_eq!(reconciled["status"]["activeEndpoints"], expected);
    assert_eq!(reconciled["status"]["agents"], json!({"node-1": report}));

    gateway["spec"]["exposeType"] = json!("LoadBalancer");
    cluster.services.push(Arc::new(json!({
        "metadata": {"labels": {"raven.openyurt.io/gateway-type": "tunnel", "raven.openyurt.io/endpoints-name": "node-1"}},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.2"}]}},
    })));
    let address = |gateway: &Value| {
        cluster.reconcile(gateway.clone()).0["status"]["activeEndpoints"][0]["publicIP"].clone()
    };
    assert_eq!(address(&gateway), "192.0.2.2");
    gateway["spec"]["endpoints"][0]["publicIP"] = json!("192.0.2.3");
    assert_eq!(address(&gateway), "192.0.2.3");
}

fn subnets(gateway: &Value) -> Value {
    items(&gateway["status"]["nodes"])
        .map(|it| it["subnets"].clone())
        .collect()
}

#[test]
fn malformed_fields_are_ignored_and_reported_in_a_condition() {
    let mut cluster = Cluster::with_ready_nodes(&[1]);
    cluster.nodes[1]["spec"] = json!({"podCIDR": ""});
    cluster.nodes[2]["spec"]["podCIDRs"] = json!(["10.244.3.0/24", "fd00:3::/64"]);
    let mut gateway = gateway("1t", "");
    assert!(condition(&cluster.reconcile(gateway.clone()).0, "Valid").starts_with("True"));
    meta::set_annotation(&mut gateway, EXTRA_CIDRS_ANNOTATION, " 172.16.0.9/16, nonsense,");
    gateway["status"]["agents"] = json!({"node-1": {"publicKey": "c2hvcnQ=", "publicIP": "abc"}});
    let (reconciled, _) = cluster.reconcile(gateway);
    assert_eq!(
        subnets(&reconciled),
        json!([
            ["10.244.1.0/24", "172.16.0.0/16"],
            [],
            ["10.244.3.0/24", "fd00:3::/64"]
        ])
    );
    let endpoint = json!({"nodeName": "node-1", "type": "tunnel", "config": {"enable-l3-tunnel": "true"}});
    assert_eq!(reconciled["status"]["activeEndpoints"], json!([endpoint]));
    let valid = condition(&reconciled, "Valid");
    for part in [
        "False MalformedAddress",
        "\"abc\"",
        "the public key of endpoint \"node-1\"",
        "\"nonsense\" in the annotation",
    ] {
        assert!(valid.contains(part), "{valid}");
    }
}

#[test]
fn a_region_with_ipv6_is_told_that_the_network_is_ipv4_only() {
    for (address, status, value) in [
        ("192.168.1.3", "True IPv4Only", "fd00:3::/64"),
        ("2001:db8::3", "False IPv6NotSupported", "2001:db8::3"),
    ] {
        let mut cluster = Cluster::with_ready_nodes(&[1]);
        cluster.nodes[2]["spec"]["podCIDRs"] = json!(["10.244.3.0/24", "fd00:3::/64"]);
        cluster.nodes[2]["status"]["addresses"] = json!([{"type": "InternalIP", "address": address}]);
        let valid = condition(&cluster.reconcile(gateway("1t", "")).0, "Valid");
        assert!(
            [status, "is IPv4 only", value]
                .iter()
                .all(|it| valid.contains(it)),
            "{valid}"
        );
    }
}

#[test]
fn subnets_that_overlap_another_gateways_are_reported() {
    for (name, cidr, overlaps) in [
        ("other", "10.244.2.0/24", true),
        ("other", "10.244.2.128/25", true),
        ("other", "10.244.0.0/16", true),
        ("other", "10.244.4.0/24", false),
        ("other", "::/0", false),
        ("gw", "10.244.2.0/24", false),
    ] {
        let mut cluster = Cluster::with_ready_nodes(&[1]);
        let other = json!({"metadata": {"name": name}, "status": {"nodes": [{"subnets": ["", cidr]}]}});
        cluster.other_subnets.push(Arc::new(GatewaySubnets::of(&other)));
        let valid = condition(&cluster.reconcile(gateway("1t", "")).0, "Valid");
        let is_named = valid.starts_with("False OverlappingSubnets")
            && valid.ends_with(&format!("{cidr} of Gateway \"other\""));
        assert_eq!(is_named, overlaps, "{valid}");
    }
}

#[test]
fn calico_blocks_replace_the_pod_cidr_and_survive_a_restart() {
    let mut cluster = Cluster::with_ready_nodes(&[1]);
    for node in &mut cluster.nodes {
        meta::set_annotation(node, "projectcalico.org/IPv4Address", "x");
    }
    let block =
        |cidr: &str, state: &str| Arc::new(json!({"spec": {"node": "node-2", "cidr": cidr, "state": state}}));
    cluster.blocks = Some(vec![
        block("10.9.0.0/26", "confirmed"),
        block("10.9.1.0/26", "pending"),
    ]);
    let (reconciled, _) = cluster.reconcile(gateway("1t", ""));
    assert_eq!(
        subnets(&reconciled),
        json!([["10.244.1.0/24"], ["10.9.0.0/26"], ["10.244.3.0/24"]])
    );
    cluster.blocks = None;
    assert_eq!(
        subnets(&cluster.reconcile(reconciled.clone()).0),
        subnets(&reconciled)
    );
}

fn exposed_gateway(expose_type: &str, candidates: &str) -> Value {
    let mut gateway = gateway(candidates, "");
    gateway["spec"]["exposeType"] = json!(expose_type);
    Cluster::with_ready_nodes(&[1, 2]).reconcile(gateway).0
}

#[test]
fn the_hosts_file_maps_proxied_nodes_to_the_proxy() {
    let mut nodes = [10, 2, 4, 5, 6].map(|it| node(it, true));
    nodes[2]["status"]["addresses"][0]["type"] = json!("ExternalIP");
    nodes[3]["status"]["addresses"] = json!([]);
    nodes[4]["status"]["addresses"][0]["address"] = json!("192.0.2.1 kubernetes\n192.0.2.1");
    let (nodes, service) = (nodes.map(Arc::new), json!({"spec": {"clusterIP": "10.96.0.9"}}));
    let cloud = [Arc::new(
        parse_gateway(&exposed_gateway("PublicIP", "1p")).unwrap(),
    )];
    let direct = "192.168.0.10\tnode-10\n192.168.0.2\tnode-2\n192.168.0.4\tnode-4";
    let proxied =
        |names: &[u8]| Vec::from_iter(names.iter().map(|it| format!("10.96.0.9\tnode-{it}"))).join("\n");
    for (proxy_enabled, service, gateways, expected) in [
        ("false", Some(&service), &[][..], direct.to_owned()),
        ("true", None, &[], direct.to_owned()),
        ("true", Some(&service), &[], proxied(&[10, 2, 4, 5, 6])),
        (
            "true",
            Some(&service),
            &cloud,
            proxied(&[10, 4, 5, 6]) + "\n192.168.0.2\tnode-2",
        ),
    ] {
        let raven_config = raven_config(proxy_enabled);
        let snapshot = hosts::Snapshot {
            raven_config: Some(&raven_config),
            service,
            gateways,
            nodes: &nodes,
            namespace: "ns",
        };
        let mut objects = Objects::default();
        objects.apply(hosts::plan(None, &snapshot));
        let stored = objects.get(&CONFIG_MAPS, "ns", "edge-tunnel-nodes");
        assert_eq!(stored.unwrap()["data"]["tunnel-nodes"], expected);
        assert_eq!(hosts::plan(stored, &snapshot).actions, []);
        assert_eq!(
            hosts::plan(
                None,
                &hosts::Snapshot {
                    raven_config: None,
                    ..snapshot
                }
            )
            .actions,
            []
        );
    }
}

/// Applies a Service plan, and asserts that replanning yields no writes.
fn apply_service_plan(
    objects: &mut Objects,
    config: &Value,
    plan: impl Fn(&services::Snapshot<'_>) -> machinery::reconcile::Plan,
) {
    for is_converged in [false, true] {
        let (services, endpoints) = (objects.list(&SERVICES), objects.list(&ENDPOINTS));
        let plan = plan(&services::Snapshot {
            agent_config: Some(config),
            services: &services,
            endpoints: &endpoints,
            namespace: "ns",
        });
        assert_eq!(plan.has_writes(), !is_converged, "{plan:?}");
        objects.apply(plan);
    }
}

#[test]
fn the_internal_service_has_each_port_once_and_only_active_endpoints() {
    let (mut objects, enabled_config) = (Objects::default(), raven_config("true"));
    let mut gateways = [
        exposed_gateway("PublicIP", "1p"),
        exposed_gateway("PublicIP", "2p 1t"),
        exposed_gateway("", "1p"),
    ];
    for (gateway, (http, https)) in gateways.iter_mut().zip([
        ("10266,10267, 10255,9100", "10250,9445"),
        ("9100,x,10250", "10250"),
        ("80", "443"),
    ]) {
        gateway["spec"]["proxyConfig"] =
            json!({"Replicas": 1, "proxyHTTPPort": http, "proxyHTTPSPort": https});
    }
    let typed = |all: &[Value]| Vec::from_iter(all.iter().map(|it| Arc::new(parse_gateway(it).unwrap())));
    apply_service_plan(&mut objects, &Value::Null, |snapshot| {
        services::plan_internal(&typed(&gateways), Some(&enabled_config), snapshot)
    });
    let ports = items(&objects.get(&SERVICES, "ns", INTERNAL_SERVICE).unwrap()["spec"]["ports"]);
    let ports =
        Vec::from_iter(ports.map(|it| format!("{}>{}", it["name"].as_str().unwrap(), it["targetPort"])))
            .join(" ");
    assert_eq!(
        ports,
        "http-10255>10264 http-10266>10264 http-10267>10264 http-9100>10264 https-10250>10263 https-9445>10263"
    );
    let subsets =
        |objects: &Objects| objects.get(&ENDPOINTS, "ns", INTERNAL_SERVICE).unwrap()["subsets"].clone();
    let addresses =
        json!([{"ip": "192.168.0.1", "nodeName": "node-1"}, {"ip": "192.168.0.2", "nodeName": "node-2"}]);
    assert_eq!(subsets(&objects)[0]["addresses"], addresses);

    apply_service_plan(&mut objects, &Value::Null, |snapshot| {
        services::plan_internal(
            &typed(&[exposed_gateway("PublicIP", "3p")]),
            Some(&enabled_config),
            snapshot,
        )
    });
    assert_eq!(subsets(&objects), json!([]));
    apply_service_plan(&mut objects, &Value::Null, |snapshot| {
        services::plan_internal(&typed(&gateways), None, snapshot)
    });
    assert_eq!(objects, Objects::default());
}

#[test]
fn a_public_service_keeps_its_name_and_server_assigned_fields() {
    let mut objects = Objects::default();
    let labels = json!({"raven.openyurt.io/gateway": "gw", "raven.openyurt.io/gateway-type": "proxy", "raven.openyurt.io/endpoints-name": "node-1"});
    let spec = |target: u16| {
        json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "clusterIP": "10.96.1.42", "healthCheckNodePort": 30_123,
            "ports": [{"protocol": "TCP", "port": 10_262, "targetPort": target, "nodePort": 30_001}],
        })
    };
    objects.insert(
        &SERVICES,
        json!({"metadata": {"namespace": "ns", "name": "older", "labels": labels}, "spec": spec(10_262)}),
    );
    let mut gateway = exposed_gateway("LoadBalancer", "1p 2t");
    gateway["metadata"]["name"] = json!("a.b".repeat(21));
    let (gateway, config) = (
        parse_gateway(&gateway),
        json!({"data": {"proxy-external-addr": ":10263", "tunnel-bind-addr": "abc"}}),
    );
    apply_service_plan(&mut objects, &config, |it| {
        services::plan_public(gateway.as_ref(), it)
    });
    let (services, endpoints) = (objects.list(&SERVICES), objects.list(&ENDPOINTS));
    assert_eq!(services[0]["spec"], spec(10_263));
    assert_eq!(
        services[1]["spec"]["ports"],
        json!([{"protocol": "UDP", "port": 4_500, "targetPort": 4_500}])
    );
    machinery::names::is_dns1035_label(meta::name(&services[1])).unwrap();
    assert_eq!(
        [0, 1].map(|at| meta::name(&endpoints[at])),
        ["older", meta::name(&services[1])]
    );
    apply_service_plan(&mut objects, &config, |it| services::plan_public(None, it));
    assert_eq!(objects, Objects::default());
}

#[test]
fn load_balancers_survive_failovers_until_scaled_down() {
    let (mut objects, mut names) = (Objects::default(), std::collections::BTreeSet::new());
    for (active, replicas, reason, current_count, total_created) in [
        ("1p", 1, "Elected", 1, 1),
        ("2p", 1, "Elected", 1, 1),
        ("", 1, "NoCandidate", 1, 1),
        ("3p", 1, "Elected", 1, 1),
        ("1p 3p", 2, "Elected", 2, 2),
        ("1p", 2, "Elected", 2, 2),
        ("1p 2p", 2, "Elected", 2, 2),
        ("2p", 1, "Elected", 1, 2),
        ("", 1, "Disabled", 0, 2),
    ] {
        let mut gateway = exposed_gateway("LoadBalancer", "1p 2p 3p");
        gateway["status"]["activeEndpoints"] = endpoints(active);
        gateway["spec"]["proxyConfig"]["Replicas"] = json!(replicas);
        gateway["status"]["conditions"] =
            json!([{"type": "ProxyElected", "status": "", "reason": reason, "message": ""}]);
        let gateway = parse_gateway(&gateway).unwrap();
        apply_service_plan(&mut objects, &json!({}), |snapshot| {
            services::plan_public(Some(&gateway), snapshot)
        });
        let (services, backends) = (objects.list(&SERVICES), objects.list(&ENDPOINTS));
        names.extend(services.iter().map(|it| meta::name(it).to_owned()));
        assert_eq!(
            (services.len(), names.len()),
            (current_count, total_created),
            "{active}"
        );
        let mut nodes = Vec::from_iter(
            backends
                .iter()
                .filter_map(|it| it["subsets"][0]["addresses"][0]["nodeName"].as_str()),
        );
        nodes.sort_unstable();
        assert_eq!(
            nodes,
            Vec::from_iter(gateway.active("proxy").map(|it| it.node_name.as_str()))
        );
    }
}

fn admit(spec: Value, old_object: Value) -> Result<Value, String> {
    let mut request = Request {
        operation: if old_object.is_null() {
            Operation::Create
        } else {
            Operation::Update
        },
        user: "admin".to_owned(),
        object: gateway("", ""),
        old_object,
        working_namespace: "kube-system".to_owned(),
    };
    request.object["spec"] = spec;
    for webhook in WEBHOOKS.iter().filter(|it| it.resource == GATEWAYS) {
        request.object = webhook
            .admit(&request, &Lookups::default())
            .map_err(|it| it.to_value().to_string())?;
    }
    Ok(request.object["spec"].take())
}

#[test]
fn the_webhooks_default_ports_and_report_invalid_fields() {
    let spec = admit(json!({"endpoints": endpoints("1t 1p")}), Value::Null).unwrap();
    assert_eq!(
        [&spec["endpoints"][0]["port"], &spec["endpoints"][1]["port"]],
        [4_500, 10_262]
    );
    assert_eq!(
        spec["nodeSelector"]["matchLabels"],
        json!({"raven.openyurt.io/gateway": "gw"})
    );
    admit(Value::Null, Value::Null).unwrap();
    let endpoints_with = |field: &str, value: Value| {
        let mut all = endpoints("1t 2t");
        all[0][field] = value;
        all
    };
    for (spec, field) in [
        (json!({"exposeType": "NodePort"}), "spec.exposeType"),
        (
            json!({"tunnelConfig": {"Replicas": 2}}),
            "spec.tunnelConfig.Replicas",
        ),
        (
            json!({"proxyConfig": {"Replicas": 3}, "endpoints": endpoints("1p 2p 3t")}),
            "spec.proxyConfig.Replicas",
        ),
        (
            json!({"proxyConfig": {"Replicas": 1, "proxyHTTPSPort": "10250;1"}}),
            "spec.proxyConfig.proxyHTTPSPort",
        ),
        (
            json!({"exposeType": "PublicIP", "endpoints": endpoints_with("underNAT", json!(true))}),
            "spec.endpoints[0].underNAT",
        ),
        (
            json!({"endpoints": endpoints_with("underNAT", json!(true))}),
            "spec.endpoints[1].underNAT",
        ),
        (
            json!({"endpoints": endpoints_with("publicIP", json!("abc"))}),
            "spec.endpoints[0].publicIP",
        ),
        (
            json!({"endpoints": endpoints_with("type", json!("vpn"))}),
            "spec.endpoints[0].type",
        ),
        (
            json!({"endpoints": endpoints_with("nodeName", json!(""))}),
            "spec.endpoints[0].nodeName",
        ),
        (
            json!({"endpoints": endpoints_with("nodeName", json!("node-2"))}),
            "spec.endpoints[1].nodeName",
        ),
        (
            json!({"endpoints": endpoints_with("port", json!(70_000))}),
            "spec.endpoints[0].port",
        ),
    ] {
        let error = admit(spec.clone(), Value::Null).unwrap_err();
        assert!(
            error.contains("\"code\":422") && error.contains(field),
            "{spec}: {error}"
        );
        admit(spec.clone(), json!({"metadata": {"name": "gw"}, "spec": spec})).unwrap();
    }
}

const ALPHA: &str = "raven.openyurt.io/v1alpha1";
const BETA: &str = "raven.openyurt.io/v1beta1";

#[test]
fn v1alpha1_shows_and_edits_the_tunnel_endpoints() {
    let endpoint = json!({"nodeName": "node-1", "underNAT": true});
    let alpha = json!({
        "apiVersion": ALPHA, "kind": "Gateway", "metadata": {"name": "gw"},
        "spec": {"endpoints": [endpoint]}, "status": {"activeEndpoint": endpoint},
    });
    let beta = convert(alpha.clone(), BETA).unwrap();
    let converted = json!([{"nodeName": "node-1", "underNAT": true, "type": "tunnel", "port": 4_500}]);
    assert_eq!(
        beta["spec"],
        json!({"endpoints": converted, "proxyConfig": {"Replicas": 1}, "tunnelConfig": {"Replicas": 1}})
    );
    assert_eq!(beta["status"], json!({"activeEndpoints": converted}));
    assert_eq!(convert(beta.clone(), ALPHA).unwrap(), alpha);
    for damaged in [
        "[]",
        "1",
        r#"{"spec":{"proxyConfig":7}}"#,
        r#"{"spec":[]}"#,
        r#"{"spec":{"endpoints":[["a","proxy"]]}}"#,
    ] {
        let mut alpha = alpha.clone();
        meta::set_annotation(&mut alpha, edge_api::keys::CONVERSION_ANNOTATION, damaged);
        assert_eq!(convert(alpha, BETA).unwrap(), beta, "{damaged}");
    }

    let mut edited = convert(gateway("1t 1p 2t", "1p"), ALPHA).unwrap();
    edited["spec"]["endpoints"] = json!([{"nodeName": "node-2", "publicIP": "192.0.2.1"}]);
    let mut expected = endpoints("2t 1p");
    expected[0]["publicIP"] = json!("192.0.2.1");
    assert_eq!(convert(edited, BETA).unwrap()["spec"]["endpoints"], expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn a_gateway_round_trips_through_v1alpha1(candidates in "([1-3][tp] ){0,5}", removed in "proxyConfig|endpoints|none") {
        let mut beta = exposed_gateway("PublicIP", &candidates);
        beta["spec"].as_object_mut().unwrap().remove(&removed);
        prop_assert_eq!(convert(convert(beta.clone(), ALPHA).unwrap(), BETA).unwrap(), beta);
    }
}
