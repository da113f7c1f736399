//! Services: defaults, and what an update keeps or drops. Between preparation and validation the server allocates
//! addresses and ports from a [`Pool`].

mod allocation;
mod families;
#[cfg(test)]
mod tests;
mod validation;

use std::collections::{BTreeMap, BTreeSet};

use machinery::json::text;
use serde_json::{Value, json};

pub use allocation::{AllocationError, Claim, Pool, claims};

use crate::formats::dns1035_label;
use crate::{HiddenFields, Problems, Strategy, default_field, field_mut, ip, items_mut, set_field};

pub(crate) static SERVICE: Strategy = Strategy {
    name: dns1035_label,
    default: Some(default),
    update: Some(update),
    validate: Some(validation::validate),
    validate_update: Some(validation::validate_update),
    validate_status: Some(validation::validate_status),
    warn: Some(validation::warn),
    warn_status: Some(ip::warn_load_balancer),
    returns_deleted: true,
    create_on_update: true,
    create_on_status_update: true,
    hidden: Some(HiddenFields {
        marker: "ExternalName",
        hide: |service| {
            if let Some(spec) = service.get_mut("spec").filter(|spec| !has_cluster_ip(spec)) {
                set_field(spec, "internalTrafficPolicy", Value::Null);
            }
        },
    }),
    ..Strategy::PLAIN
};

/// Stands in for allocation when a defaulted Service is validated without a cluster. It checks that addresses and node
/// ports are well formed, but not that they are in range or free.
pub fn assume_allocated(service: &mut Value, problems: &mut Problems) {
    let Some(spec) = service.get_mut("spec") else {
        return;
    };
    if let Some(address) = spec.get("clusterIP").cloned() {
        default_field(spec, "clusterIPs", json!([address]));
    }
    if needs_health_check_node_port(spec) {
        default_field(spec, "healthCheckNodePort", 1);
    }
    problems.check(service, None, |service| {
        families::check_well_formed(service.at("spec"));
        for port in service.at("spec.ports").items() {
            if let Some(node_port) = port.get("nodePort") {
                node_port.validate_port();
            }
        }
    });
}

/// A predicate on a Service spec.
type SpecPredicate = fn(&Value) -> bool;

/// Fields that apply only to some Services, each with a predicate that says whether they apply. If an update makes the
/// predicate false, the fields are cleared, unless the same update also changes them.
const DEPENDENT_FIELDS: [(SpecPredicate, &[&str]); 7] = [
    (has_cluster_ip, &["clusterIP", "clusterIPs"]),
    (has_cluster_ip, &["ipFamilies"]),
    (has_cluster_ip, &["ipFamilyPolicy"]),
    (needs_health_check_node_port, &["healthCheckNodePort"]),
    (is_load_balancer, &["allocateLoadBalancerNodePorts"]),
    (is_load_balancer, &["loadBalancerClass"]),
    (is_externally_accessible, &["externalTrafficPolicy"]),
];

/// Fields that the server allocates, each with a predicate that says whether the Service needs the field. If an update
/// omits a field that is still needed, the stored value is kept.
const ALLOCATED_FIELDS: [(SpecPredicate, &str); 4] = [
    (has_cluster_ip, "clusterIP"),
    (has_cluster_ip, "clusterIPs"),
    (has_cluster_ip, "ipFamilyPolicy"),
    (needs_health_check_node_port, "healthCheckNodePort"),
];

fn has_cluster_ip(spec: &Value) -> bool {
    spec["type"] != "ExternalName"
}

fn is_headless(spec: &Value) -> bool {
    spec["clusterIPs"][0] == "None" && spec["clusterIPs"][1].is_null()
}

fn is_load_balancer(spec: &Value) -> bool {
    spec["type"] == "LoadBalancer"
}

fn may_have_node_ports(spec: &Value) -> bool {
    spec["type"] == "NodePort" || is_load_balancer(spec)
}

fn allocates_node_ports(spec: &Value) -> bool {
    spec["type"] == "NodePort" || is_load_balancer(spec) && spec["allocateLoadBalancerNodePorts"] != false
}

fn needs_health_check_node_port(spec: &Value) -> bool {
    is_load_balancer(spec) && spec["externalTrafficPolicy"] == "Local"
}

/// Returns whether a Service is reachable from outside the cluster.
fn is_externally_accessible(spec: &Value) -> bool {
    may_have_node_ports(spec) || spec["type"] == "ClusterIP" && !spec["externalIPs"].is_null()
}

fn ports(spec: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    spec["ports"].as_array().into_iter().flatten()
}

fn node_ports(spec: &Value) -> BTreeSet<i64> {
    ports(spec).filter_map(|port| port["nodePort"].as_i64()).collect()
}

fn default(service: &mut Value) {
    let Some(spec) = field_mut(service, "spec") else {
        return;
    };
    default_field(spec, "type", "ClusterIP");
    default_field(spec, "sessionAffinity", "None");
    if spec["sessionAffinity"] == "None" {
        set_field(spec, "sessionAffinityConfig", Value::Null);
    } else if spec["sessionAffinity"] == "ClientIP"
        && let Some(config) =
            field_mut(spec, "sessionAffinityConfig").and_then(|config| field_mut(config, "clientIP"))
    {
        default_field(config, "timeoutSeconds", 3 * 60 * 60);
    }
    for port in items_mut(spec, &["ports"]) {
        default_field(port, "protocol", "TCP");
        let (target, number) = (&port["targetPort"], port["port"].as_i64().unwrap_or(0));
        if target.is_null() || target == 0 || target == "" {
            set_field(port, "targetPort", number);
        }
    }
    if is_externally_accessible(spec) {
        default_field(spec, "externalTrafficPolicy", "Cluster");
    }
    if has_cluster_ip(spec) {
        default_field(spec, "internalTrafficPolicy", "Cluster");
    }
    if is_load_balancer(spec) {
        default_field(spec, "allocateLoadBalancerNodePorts", true);
        for ingress in items_mut(service, &["status", "loadBalancer", "ingress"])
            .filter(|ingress| ingress["ip"].is_string())
        {
            default_field(ingress, "ipMode", "VIP");
        }
    }
}

fn update(new: &mut Value, old: &Value) {
    let (Some(spec), old_spec) = (new.get_mut("spec"), &old["spec"]) else {
        return;
    };
    for (applies, field) in ALLOCATED_FIELDS {
        if applies(old_spec) && applies(spec) && spec[field].is_null() {
            set_field(spec, field, old_spec[field].clone());
        }
    }
    sync_cluster_ips(spec, old_spec);
    for (applies, fields) in DEPENDENT_FIELDS {
        if applies(old_spec) && !applies(spec) && fields.iter().all(|field| spec[field] == old_spec[field]) {
            for field in fields {
                set_field(spec, field, Value::Null);
            }
        }
    }
    carry_node_ports(spec, old_spec);
    if !is_load_balancer(spec)
        && let Some(status) = field_mut(new, "status")
    {
        set_field(status, "loadBalancer", json!({}));
    }
}

/// Syncs `clusterIPs` with `clusterIP` for clients that know only the latter.
fn sync_cluster_ips(spec: &mut Value, old_spec: &Value) {
    if spec["clusterIPs"] == old_spec["clusterIPs"] || spec["clusterIPs"].is_null() {
        let list = spec.get("clusterIP").map(|address| json!([address]));
        set_field(spec, "clusterIPs", list);
    }
}

/// Carries node ports over by port name, or clears them if the new Service type has none.
fn carry_node_ports(spec: &mut Value, old_spec: &Value) {
    let requested_ports = node_ports(spec);
    if allocates_node_ports(old_spec) && allocates_node_ports(spec) {
        let reusable: BTreeMap<&str, i64> = ports(old_spec)
            .filter_map(|port| Some((text(&port["name"]), port["nodePort"].as_i64()?)))
            .filter(|(_, number)| !requested_ports.contains(number))
            .collect();
        for port in items_mut(spec, &["ports"]) {
            if let Some(number) = reusable.get(text(&port["name"])).copied() {
                default_field(port, "nodePort", number);
            }
        }
    } else if may_have_node_ports(old_spec)
        && !may_have_node_ports(spec)
        && requested_ports.is_subset(&node_ports(old_spec))
    {
        for port in items_mut(spec, &["ports"]) {
            set_field(port, "nodePort", Value::Null);
        }
    }
}
