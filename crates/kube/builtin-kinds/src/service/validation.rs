//! Validation and warnings for a Service after allocation.

use std::collections::BTreeSet;

use serde_json::json;

use super::{
    has_cluster_ip, is_externally_accessible, is_headless, is_load_balancer, may_have_node_ports,
    needs_health_check_node_port,
};
use crate::formats::{cidr, dns_subdomain, qualified_name};
use crate::{Field, endpoints, ip};

/// The values of both traffic policies.
const TRAFFIC_POLICIES: &[&str] = &["Cluster", "Local"];
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
/// The former name of [`TOPOLOGY_MODE`].
const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";

pub(super) fn validate(service: Field) {
    let (spec, annotations) = (service.at("spec"), service.at("metadata.annotations"));
    let (mode, hints) = (annotations.key(TOPOLOGY_MODE), annotations.key(TOPOLOGY_HINTS));
    if mode.is_set() && hints.is_set() {
        mode.must(
            mode.value == hints.value,
            format_args!("must match annotations[{TOPOLOGY_HINTS}] when both are specified"),
        );
    }
    if spec.has("clusterIP") {
        spec.at("clusterIPs").required();
    }
    validate_by_type(spec);
    validate_ports(spec);
    validate_traffic(spec);
    validate_load_balancer(spec, annotations);
    spec.at("selector").labels();
    spec.at("externalIPs").each(|address| {
        address.is(ip::routable_ip_problems);
    });
}

fn validate_by_type(spec: Field) {
    let kind = spec
        .at("type")
        .one_of(&["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"])
        .text();
    if kind == "ExternalName" {
        for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            spec.at(field)
                .forbid_if_set("may not be set for ExternalName services");
        }
        let name = spec.at("externalName");
        let relative = json!(name.text().strip_suffix('.').unwrap_or(name.text()));
        name.with_value(&relative).required().is(dns_subdomain);
    } else if !is_headless(spec.value) {
        spec.at("ports").required();
    } else if may_have_node_ports(spec.value) {
        spec.at("clusterIPs")
            .item(0)
            .invalid(format_args!("may not be set to 'None' for {kind} services"));
    }
}

fn validate_ports(spec: Field) {
    let ports = spec.at("ports").unique_by("name").then(endpoints::validate_ports);
    let (mut service_ports, mut node_ports) = (BTreeSet::new(), BTreeSet::new());
    for port in ports.items() {
        let (protocol, node_port) = (port.text_at("protocol"), port.at("nodePort"));
        port.at("targetPort").validate_port();
        if spec.text_at("type") == "ClusterIP" {
            node_port.forbid_if_set("may not be used when `type` is 'ClusterIP'");
        }
        if node_port.is_set() && !node_ports.insert((protocol, node_port.int())) {
            node_port.duplicate();
        }
        if !service_ports.insert((protocol, port.at("port").int())) {
            port.duplicate();
        }
    }
}

fn validate_traffic(spec: Field) {
    if spec.at("sessionAffinity").one_of(&["ClientIP", "None"]).text() == "ClientIP" {
        let timeout = spec.at("sessionAffinityConfig.clientIP.timeoutSeconds");
        timeout.must(
            matches!(timeout.int(), Some(1..=86_400)),
            "must be greater than 0 and less than 86400",
        );
    }
    let external_policy = spec.at("externalTrafficPolicy");
    if is_externally_accessible(spec.value) {
        external_policy.one_of(TRAFFIC_POLICIES);
    } else if external_policy.is_set() {
        external_policy.invalid("may only be set for externally-accessible services");
    }
    if let Some(port) = spec.get("healthCheckNodePort") {
        port.validate_port().must(
            needs_health_check_node_port(spec.value),
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'",
        );
    } else if needs_health_check_node_port(spec.value) {
        spec.at("healthCheckNodePort").required();
    }
    spec.at("internalTrafficPolicy").one_of(TRAFFIC_POLICIES);
    spec.at("trafficDistribution")
        .one_of(&["PreferClose", "PreferSameZone", "PreferSameNode"]);
}

fn validate_load_balancer(spec: Field, annotations: Field) {
    let mut source_ranges = spec
        .at("loadBalancerSourceRanges")
        .reported_as("LoadBalancerSourceRanges")
        .each(|range| {
            range.check_text(range.text().trim(), cidr);
        });
    if !source_ranges.is_set() {
        source_ranges = annotations.key("service.beta.kubernetes.io/load-balancer-source-ranges");
        let list = source_ranges.text().trim();
        for range in list.split(',').filter(|_| !list.is_empty()) {
            source_ranges.check_text(range.trim(), cidr);
        }
    }
    let class = spec.at("loadBalancerClass");
    if is_load_balancer(spec.value) {
        class.is(qualified_name);
    } else {
        for field in [source_ranges, spec.at("allocateLoadBalancerNodePorts"), class] {
            field.forbid_if_set("may only be used when `type` is 'LoadBalancer'");
        }
    }
}

pub(super) fn validate_update(service: Field) {
    const IMMUTABLE_ONCE_SET: &str = "may not change once set";
    let spec = service.at("spec");
    let holds_before_and_after = |holds: super::SpecPredicate| holds(spec.old()) && holds(spec.value);
    let (addresses, class) = (spec.at("clusterIPs"), spec.at("loadBalancerClass"));
    if holds_before_and_after(has_cluster_ip) && addresses.changed() && !addresses.old().is_null() {
        addresses
            .item(0)
            .with_value(addresses.value)
            .invalid(IMMUTABLE_ONCE_SET);
    }
    class.must(
        !holds_before_and_after(is_load_balancer) || !class.changed(),
        IMMUTABLE_ONCE_SET,
    );
    let port = spec.at("healthCheckNodePort");
    if holds_before_and_after(needs_health_check_node_port) && port.changed() && !port.old().is_null() {
        port.forbidden("field is immutable");
    }
}

pub(super) fn validate_status(service: Field) {
    let ingress_points = service.at("status.loadBalancer.ingress");
    if !is_load_balancer(&service.value["spec"]) {
        ingress_points.forbid_if_set("may only be used when `spec.type` is 'LoadBalancer'");
        return;
    }
    ingress_points
        .each(ip::validate_load_balancer_ingress)
        .each(|point| {
            let mode = point.at("ipMode");
            if !point.has("ip") {
                mode.forbid_if_set("may not be specified when `ip` is not set");
            } else if !mode.one_of(&["Proxy", "VIP"]).is_set() {
                mode.report_required("must be specified when `ip` is set");
            }
        });
}

pub(super) fn warn(service: Field) {
    if service.at("metadata.annotations").key(TOPOLOGY_HINTS).is_set() {
        service.warn(format_args!(
            "annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    let spec = service.at("spec");
    let warn_ignored = |field: Field, when: &str| {
        field.then(|field| service.warn(format_args!("{field} is ignored {when}")));
    };
    spec.at("clusterIPs").each(ip::warn_ip);
    if is_headless(spec.value) {
        let affinity = spec.at("sessionAffinity").reported_as("SessionAffinity");
        for field in [spec.at("loadBalancerIP"), spec.at("externalIPs"), affinity] {
            warn_ignored(field, "for headless services");
        }
    }
    spec.at("externalIPs").each(ip::warn_ip);
    ip::warn_ip(spec.at("loadBalancerIP"));
    spec.at("loadBalancerSourceRanges").each(ip::warn_cidr);
    if has_cluster_ip(spec.value) {
        warn_ignored(spec.at("externalName"), "when spec.type is not \"ExternalName\"");
    } else {
        warn_ignored(spec.at("externalIPs"), "when spec.type is \"ExternalName\"");
    }
}
