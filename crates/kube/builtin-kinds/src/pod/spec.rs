//! Validates a `PodSpec`: its own fields and the constraints across its containers.

use std::collections::BTreeSet;

use serde_json::Value;

use super::container::PodContext;
use super::{item_names, resources, scheduling, security, volumes};
use crate::Field;
use crate::formats::{Format, dns_label, dns_subdomain, ip, qualified_name};

const NAME_FIELD_FORMATS: [(&str, Format); 6] = [
    ("serviceAccountName", dns_subdomain),
    ("nodeName", dns_subdomain),
    ("hostname", dns_label),
    ("subdomain", dns_label),
    ("priorityClassName", dns_subdomain),
    ("runtimeClassName", dns_subdomain),
];

pub(super) fn validate(spec: Field) {
    let pod_context = PodContext {
        spec,
        volumes: volumes::validate(spec.at("volumes")),
        claims: item_names(&spec.value["resourceClaims"])
            .filter(|name| !name.is_empty())
            .collect(),
    };
    spec.at("resourceClaims")
        .unique_by("name")
        .each(validate_resource_claim);
    validate_containers(spec, &pod_context);
    resources::validate_pod_level_resources(spec, &pod_context.claims);
    spec.at("restartPolicy").one_of(&["Always", "OnFailure", "Never"]);
    validate_dns(spec);
    security::validate_pod(spec);
    scheduling::validate(spec);
    for (name, format) in NAME_FIELD_FORMATS {
        spec.at(name).is(format);
    }
    for gate in spec.at("readinessGates").items() {
        gate.at("conditionType").or_empty().is(qualified_name);
    }
    spec.at("activeDeadlineSeconds").between(1, i32::MAX.into());
    spec.at("overhead").then(resources::validate_overhead);
}

fn validate_resource_claim(claim: Field) {
    claim.at("name").required().is(dns_label);
    let sources = ["resourceClaimName", "resourceClaimTemplateName"];
    match claim.count_set_fields(&sources) {
        0 => claim.invalid("must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"),
        1 => {}
        _ => claim
            .invalid("at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"),
    }
    for source in sources {
        claim.at(source).is(dns_subdomain);
    }
}

fn validate_containers(spec: Field, pod_context: &PodContext) {
    let [regular, init, ephemeral] =
        ["containers", "initContainers", "ephemeralContainers"].map(|list| spec.at(list));
    let mut host_ports = BTreeSet::new();
    for container in regular.required().items() {
        pod_context.validate_regular(container);
        validate_host_ports(container, &mut host_ports);
        if spec.at("hostNetwork").is_true() {
            container.at("ports").each(validate_port_on_host_network);
        }
    }
    for container in init.items() {
        pod_context.validate_init(container);
        // Init containers run sequentially, and Kubernetes reports each at index 0.
        validate_host_ports(init.item(0).with_value(container.value), &mut BTreeSet::new());
    }
    let mut seen_names = BTreeSet::new();
    for container in regular.items().chain(init.items()).chain(ephemeral.items()) {
        if !seen_names.insert(container.text_at("name")) {
            container.at("name").or_empty().duplicate();
        }
    }
    let targets: BTreeSet<&str> = item_names(regular.value).chain(item_names(init.value)).collect();
    for container in ephemeral.items() {
        pod_context.validate_ephemeral(container);
        if let Some(target) = container.get("targetContainerName")
            && !targets.contains(target.text())
        {
            target.not_found();
        }
    }
}

fn validate_host_ports(container: Field, host_ports: &mut BTreeSet<String>) {
    for port in container.at("ports").items() {
        let Some(number) = port.get("hostPort") else {
            continue;
        };
        let key = format!(
            "{}/{}/{}",
            port.text_at("protocol"),
            port.text_at("hostIP"),
            number.value
        );
        if let Some(key) = host_ports.replace(key) {
            number.with_value(&Value::from(key)).duplicate();
        }
    }
}

fn validate_port_on_host_network(port: Field) {
    if let Some(number) = port.get("hostPort")
        && number.value != port.at("containerPort").value
    {
        number.invalid("must match `containerPort` when `hostNetwork` is true");
    }
}

fn validate_dns(spec: Field) {
    for alias in spec.at("hostAliases").items() {
        alias.at("ip").or_empty().is(ip);
        alias.at("hostnames").all(dns_subdomain);
    }
    let policy = spec
        .at("dnsPolicy")
        .one_of(&["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"]);
    let config = spec.at("dnsConfig");
    let (servers, searches) = (config.at("nameservers"), config.at("searches"));
    if policy.text() == "None" && !config.is_set() {
        return config.report_required("must provide `dnsConfig` when `dnsPolicy` is None");
    }
    if policy.text() == "None" && servers.is_empty() {
        return servers.report_required("must provide at least one DNS nameserver when `dnsPolicy` is None");
    }
    servers
        .must(servers.len() <= 3, "must not have more than 3 nameservers")
        .all(ip);
    let length_with_spaces: usize = searches.items().map(|search| search.len() + 1).sum();
    searches
        .must(searches.len() <= 32, "must not have more than 32 search paths")
        .must(
            length_with_spaces <= 2_049,
            "must not have more than 2048 characters (including spaces) in the search list",
        )
        .all(search_domain_problems);
    for option in config
        .at("options")
        .items()
        .filter(|option| option.at("name").is_empty())
    {
        option.report_required("must not be empty");
    }
}

/// Validates a DNS search domain: `.`, or a subdomain with an optional trailing dot whose labels may contain
/// underscores, except at their ends.
fn search_domain_problems(text: &str) -> Vec<String> {
    if text == "." {
        return Vec::new();
    }
    let labels = text.strip_suffix('.').unwrap_or(text).split('.');
    let stripped_labels: Vec<&str> = labels
        .map(|label| label.strip_prefix('_').unwrap_or(label))
        .collect();
    dns_subdomain(&stripped_labels.join(".").replace('_', "-"))
}
