//! Computed Table cells.

use jiff::Timestamp;
use machinery::age::human_duration;
use machinery::json::{items, list, text};
use machinery::selector::LabelSelector;
use machinery::status_column::{condition, job_status, node_status, pod_status};
use serde_json::{Map, Value};

use super::age::since;
use super::pods;

fn or_placeholder(text: String, placeholder: &str) -> String {
    if text.is_empty() {
        placeholder.to_owned()
    } else {
        text
    }
}

fn join_items<'a>(items: impl IntoIterator<Item = &'a Value>, separator: &str) -> String {
    items.into_iter().map(text).collect::<Vec<_>>().join(separator)
}

/// Computes the cell of a column whose definition in `columns.rs` is `!name`.
pub(super) fn cell(name: &str, object: &Value, now: Timestamp) -> Value {
    let spec = &object["spec"];
    let status = &object["status"];
    Value::from(match name {
        "pod-ready" => pods::ready_cell(object),
        "pod-status" => pod_status(object),
        "pod-restarts" => pods::restarts_cell(object, now),
        "pod-readiness-gates" => pods::readiness_gates_cell(object),
        "containers" => join_items(containers(object).iter().map(|container| &container["name"]), ","),
        "images" => join_items(
            containers(object).iter().map(|container| &container["image"]),
            ",",
        ),
        "pod-labels" => format_labels(&object["template"]["metadata"]["labels"]),
        "selector" => format_selector(&spec["selector"]),
        "pod-selector" => format_selector(&spec["podSelector"]),
        "node-selector" => format_labels(&spec["template"]["spec"]["nodeSelector"]),
        "replicas-ready" => format!(
            "{}/{}",
            status["readyReplicas"].as_i64().unwrap_or(0),
            spec["replicas"].as_i64().unwrap_or(0)
        ),
        "phase" if !object["metadata"]["deletionTimestamp"].is_null() => "Terminating".to_owned(),
        "phase" => text(&status["phase"]).to_owned(),
        "claim-ref" => match (&spec["claimRef"]["namespace"], &spec["claimRef"]["name"]) {
            (Value::String(namespace), Value::String(name)) => format!("{namespace}/{name}"),
            _ => String::new(),
        },
        "access-modes" if object["kind"] == "PersistentVolume" => format_access_modes(spec),
        "access-modes" => format_access_modes(status),
        "endpoints" => format_endpoints(object),
        "config-map-key-count" => {
            let count = |map: &str| object[map].as_object().map_or(0, Map::len);
            return Value::from(count("data") + count("binaryData"));
        }
        "endpoint-slice-ports" => format_slice_ports(object),
        "endpoint-slice-addresses" => or_placeholder(
            truncated_list(
                items(&object["endpoints"])
                    .flat_map(|endpoint| list(&endpoint["addresses"]))
                    .map(text),
            ),
            "<unset>",
        ),
        "node-status" | "node-roles" | "node-internal-ip" | "node-external-ip" => node_cell(name, object),
        "service-external-ip" => format_external_ips(object),
        "service-ports" => format_service_ports(object),
        "event-last-seen" | "event-first-seen" | "event-object" | "event-source" => {
            event_cell(name, object, now)
        }
        "event-count" => {
            let count = object["series"]["count"].as_i64().or(object["count"].as_i64());
            return Value::from(count.unwrap_or(1));
        }
        "job-status" | "job-completions" | "job-duration" => job_cell(name, object, now),
        "last-schedule" => match status["lastScheduleTime"].as_str() {
            Some(time) => since(time, now),
            None => "<none>".to_owned(),
        },
        _ => return Value::from(uncommon_cell(name, object)),
    })
}

/// The placeholder for status cells of templates.
pub(super) const NO_STATUS: &str = "<none>";

/// Like [`cell`] for a template (a manifest stored on the hub), which has no status: `0/3` becomes `-/3`.
pub(super) fn template_cell(name: &str, object: &Value, now: Timestamp) -> Value {
    let value = cell(name, object, now);
    match name {
        "replicas-ready" | "pod-ready" | "pod-readiness-gates" | "job-completions" => {
            let desired = value.as_str().and_then(|text| text.strip_prefix("0/"));
            desired.map_or(value.clone(), |desired| Value::from(format!("-/{desired}")))
        }
        "pod-status"
        | "pod-restarts"
        | "phase"
        | "node-status"
        | "node-internal-ip"
        | "node-external-ip"
        | "job-status"
        | "job-duration"
        | "last-schedule"
        | "csr-condition"
        | "api-service-available"
        | "missing-priority-level"
        | "resource-claim-state" => Value::from(NO_STATUS),
        "access-modes" => Value::from(format_access_modes(&object["spec"])),
        "service-external-ip" if value == "<pending>" => Value::from(NO_STATUS),
        _ => value,
    }
}

fn uncommon_cell(name: &str, object: &Value) -> String {
    let spec = &object["spec"];
    let status = &object["status"];
    match name {
        "csr-duration" => match spec["expirationSeconds"].as_i64() {
            Some(seconds) => human_duration(jiff::SignedDuration::from_secs(seconds)),
            None => "<none>".to_owned(),
        },
        "csr-condition" => csr_condition(object),
        "component-status" if object["conditions"][0]["status"] == "True" => "Healthy".to_owned(),
        "component-status" => "Unhealthy".to_owned(),
        "component-message" => text(&object["conditions"][0]["message"]).to_owned(),
        "component-error" => text(&object["conditions"][0]["error"]).to_owned(),
        "role-ref" => format!(
            "{}/{}",
            text(&object["roleRef"]["kind"]),
            text(&object["roleRef"]["name"])
        ),
        "subject-users" => format_subjects(object, "User"),
        "subject-groups" => format_subjects(object, "Group"),
        "subject-service-accounts" => format_subjects(object, "ServiceAccount"),
        "api-service" => match (
            spec["service"]["namespace"].as_str(),
            spec["service"]["name"].as_str(),
        ) {
            (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
            _ => "Local".to_owned(),
        },
        "api-service-available" => match condition(object, "Available") {
            Some(condition) if condition["status"] == "True" => "True".to_owned(),
            Some(condition) => format!("{} ({})", text(&condition["status"]), text(&condition["reason"])),
            None => "Unknown".to_owned(),
        },
        "controller" => items(&object["metadata"]["ownerReferences"])
            .find(|owner| owner["controller"] == true)
            .map_or_else(|| "<none>".to_owned(), format_controller),
        "hpa-scale-target" => format!(
            "{}/{}",
            text(&spec["scaleTargetRef"]["kind"]),
            text(&spec["scaleTargetRef"]["name"])
        ),
        "hpa-targets" => super::autoscalers::format_targets(object),
        "resource-claim-state" => resource_claim_state(object),
        "param-kind" => format_param_kind(&spec["paramKind"]),
        "param-ref" => format_param_ref(&spec["paramRef"]),
        "storage-class" => {
            let annotated = object["metadata"]["annotations"].get("volume.beta.kubernetes.io/storage-class");
            text(annotated.unwrap_or(&spec["storageClassName"])).to_owned()
        }
        "storage-class-name" => storage_class_name(&object["metadata"]),
        "quota-requests" => format_quota(object, false),
        "quota-limits" => format_quota(object, true),
        "ingress-hosts" => or_placeholder(
            truncated_list(
                items(&spec["rules"])
                    .map(|rule| text(&rule["host"]))
                    .filter(|host| !host.is_empty()),
            ),
            "*",
        ),
        "ingress-address" => format_addresses(&status["loadBalancer"]["ingress"]),
        "ingress-ports" if list(&spec["tls"]).is_empty() => "80".to_owned(),
        "ingress-ports" => "80, 443".to_owned(),
        "ingress-class-parameters" => match spec["parameters"]["kind"].as_str() {
            Some(kind) => {
                let group = text(&spec["parameters"]["apiGroup"]);
                let dot = if group.is_empty() { "" } else { "." };
                format!("{kind}{dot}{group}/{}", text(&spec["parameters"]["name"]))
            }
            None => "<none>".to_owned(),
        },
        "missing-priority-level" => match condition(object, "Dangling") {
            Some(condition) => text(&condition["status"]).to_owned(),
            None => "?".to_owned(),
        },
        "parent-ref" => format_parent_ref(&spec["parentRef"]),
        "cidrs" => join_items(list(&spec["cidrs"]), ","),
        "volume-lifecycle-modes" => {
            or_placeholder(join_items(list(&spec["volumeLifecycleModes"]), ","), "<none>")
        }
        "token-requests" => or_placeholder(
            join_items(
                items(&spec["tokenRequests"]).map(|request| &request["audience"]),
                ",",
            ),
            "<unset>",
        ),
        _ => String::new(),
    }
}

fn containers(object: &Value) -> &[Value] {
    let template = if object["template"].is_object() {
        &object["template"]
    } else if object["spec"]["jobTemplate"].is_object() {
        &object["spec"]["jobTemplate"]["spec"]["template"]
    } else {
        &object["spec"]["template"]
    };
    list(&template["spec"]["containers"])
}

/// Formats a map as `a=b,c=d`.
fn format_labels(value: &Value) -> String {
    let empty = Map::new();
    let map = value.as_object().unwrap_or(&empty);
    let pairs: Vec<String> = map
        .iter()
        .map(|(key, value)| format!("{key}={}", text(value)))
        .collect();
    or_placeholder(pairs.join(","), "<none>")
}

fn format_selector(value: &Value) -> String {
    let is_label_selector = value.get("matchLabels").is_some() || value.get("matchExpressions").is_some();
    if !is_label_selector {
        return format_labels(value);
    }
    let selector = LabelSelector::from_value(value).map(|selector| selector.to_string());
    or_placeholder(selector.unwrap_or_else(|_| "<error>".to_owned()), "<none>")
}

fn format_param_kind(kind: &Value) -> String {
    match kind["kind"].as_str() {
        Some(name) => format!("{}/{name}", text(&kind["apiVersion"])),
        None => "<unset>".to_owned(),
    }
}

fn format_param_ref(reference: &Value) -> String {
    match (text(&reference["namespace"]), text(&reference["name"])) {
        (_, "") if reference["selector"].is_null() => "<unset>".to_owned(),
        (_, "") => format_selector(&reference["selector"]),
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

/// Joins the first three items and counts the rest.
fn truncated_list<'a>(entries: impl Iterator<Item = &'a str>) -> String {
    let entries: Vec<&str> = entries.collect();
    let shown = entries.iter().take(3).copied().collect::<Vec<_>>().join(",");
    match entries.len().checked_sub(3) {
        Some(more) if more > 0 => format!("{shown} + {more} more..."),
        _ => shown,
    }
}

fn format_slice_ports(slice: &Value) -> String {
    let format_port = |port: &Value| {
        port["port"]
            .as_i64()
            .map_or_else(|| text(&port["name"]).to_owned(), |number| number.to_string())
    };
    let ports: Vec<String> = items(&slice["ports"]).map(format_port).collect();
    or_placeholder(truncated_list(ports.iter().map(String::as_str)), "<unset>")
}

fn format_access_modes(spec_or_status: &Value) -> String {
    const SHORT: [(&str, &str); 4] = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let present = SHORT
        .iter()
        .filter(|(long, _)| items(&spec_or_status["accessModes"]).any(|mode| mode == long));
    present.map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

/// Shows three address and port pairs. There can be millions, so the rest are only counted.
fn format_endpoints(object: &Value) -> String {
    let (mut shown, mut count) = (Vec::new(), 0);
    for subset in list(&object["subsets"]) {
        let addresses = list(&subset["addresses"]);
        let ports = match list(&subset["ports"]) {
            [] => &[Value::Null],
            ports => ports,
        };
        count += addresses.len() * ports.len();
        let pairs = ports.iter().flat_map(|port| {
            addresses
                .iter()
                .map(|address| (text(&address["ip"]), port["port"].as_i64()))
        });
        shown.extend(pairs.take(3 - shown.len()).map(|pair| match pair {
            (ip, None) => ip.to_owned(),
            (ip, Some(port)) if ip.contains(':') => format!("[{ip}]:{port}"),
            (ip, Some(port)) => format!("{ip}:{port}"),
        }));
    }
    match count - shown.len() {
        0 if list(&object["subsets"]).is_empty() => "<none>".to_owned(),
        0 => shown.join(","),
        more => format!("{} + {more} more...", shown.join(",")),
    }
}

fn node_cell(name: &str, object: &Value) -> String {
    let address = |kind: &str| {
        items(&object["status"]["addresses"])
            .find(|address| address["type"] == kind)
            .map_or_else(
                || "<none>".to_owned(),
                |address| text(&address["address"]).to_owned(),
            )
    };
    match name {
        "node-internal-ip" => address("InternalIP"),
        "node-external-ip" => address("ExternalIP"),
        "node-roles" => {
            let mut roles = Vec::new();
            for (key, value) in object["metadata"]["labels"].as_object().into_iter().flatten() {
                if let Some(role) = key.strip_prefix("node-role.kubernetes.io/") {
                    roles.push(role);
                } else if key == "kubernetes.io/role" {
                    roles.push(text(value));
                }
            }
            roles.retain(|role| !role.is_empty());
            roles.sort_unstable();
            or_placeholder(roles.join(","), "<none>")
        }
        _ => node_status(object),
    }
}

fn format_addresses(ingress: &Value) -> String {
    list(ingress)
        .iter()
        .map(|entry| match text(&entry["ip"]) {
            "" => text(&entry["hostname"]),
            ip => ip,
        })
        .collect::<Vec<_>>()
        .join(",")
}

fn format_external_ips(object: &Value) -> String {
    let spec = &object["spec"];
    let external = join_items(list(&spec["externalIPs"]), ",");
    match text(&spec["type"]) {
        "ExternalName" => text(&spec["externalName"]).to_owned(),
        "LoadBalancer" => {
            let balancers = format_addresses(&object["status"]["loadBalancer"]["ingress"]);
            let all = [balancers, external]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(",");
            or_placeholder(all, "<pending>")
        }
        _ => or_placeholder(external, "<none>"),
    }
}

fn format_service_ports(object: &Value) -> String {
    let ports: Vec<String> = items(&object["spec"]["ports"])
        .map(|port| {
            let protocol = match text(&port["protocol"]) {
                "" => "TCP",
                protocol => protocol,
            };
            match port["nodePort"].as_i64() {
                Some(node) if node > 0 => format!("{}:{node}/{protocol}", port["port"]),
                _ => format!("{}/{protocol}", port["port"]),
            }
        })
        .collect();
    or_placeholder(ports.join(","), "<none>")
}

fn event_cell(name: &str, object: &Value, now: Timestamp) -> String {
    let first = [&object["firstTimestamp"], &object["eventTime"]]
        .into_iter()
        .find_map(Value::as_str);
    let last = [&object["series"]["lastObservedTime"], &object["lastTimestamp"]]
        .into_iter()
        .find_map(Value::as_str)
        .or(first);
    let age = |time: Option<&str>| time.map_or_else(|| "<unknown>".to_owned(), |time| since(time, now));
    let involved = &object["involvedObject"];
    match name {
        "event-last-seen" => age(last),
        "event-first-seen" => age(first),
        "event-object" if text(&involved["name"]).is_empty() => text(&involved["kind"]).to_lowercase(),
        "event-object" => format!(
            "{}/{}",
            text(&involved["kind"]).to_lowercase(),
            text(&involved["name"])
        ),
        _ => {
            let component = match text(&object["source"]["component"]) {
                "" => text(&object["reportingComponent"]),
                component => component,
            };
            let host = match text(&object["source"]["host"]) {
                "" => text(&object["reportingInstance"]),
                host => host,
            };
            [component, host]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(", ")
        }
    }
}

fn job_cell(name: &str, object: &Value, now: Timestamp) -> String {
    let (spec, status) = (&object["spec"], &object["status"]);
    match name {
        "job-completions" => {
            let done = status["succeeded"].as_i64().unwrap_or(0);
            match (spec["completions"].as_i64(), spec["parallelism"].as_i64()) {
                (Some(desired), _) => format!("{done}/{desired}"),
                (None, Some(parallel)) if parallel > 1 => format!("{done}/1 of {parallel}"),
                (None, _) => format!("{done}/1"),
            }
        }
        "job-duration" => match (status["startTime"].as_str(), status["completionTime"].as_str()) {
            (None, _) => String::new(),
            (Some(start), None) => since(start, now),
            (Some(start), Some(end)) => end
                .parse()
                .map_or_else(|_| String::new(), |end| since(start, end)),
        },
        _ => job_status(object).to_owned(),
    }
}

fn format_parent_ref(reference: &Value) -> String {
    let optional = |separator: char, field: &str| {
        reference[field]
            .as_str()
            .map(|part| format!("{separator}{part}"))
            .unwrap_or_default()
    };
    let resource = format!("{}{}", text(&reference["resource"]), optional('.', "group"));
    format!(
        "{}{}/{}",
        resource.to_lowercase(),
        optional('/', "namespace"),
        text(&reference["name"])
    )
}

fn csr_condition(object: &Value) -> String {
    let has_condition = |kind: &str| condition(object, kind).is_some();
    let mut states = Vec::new();
    if has_condition("Denied") {
        states.push("Denied");
    } else if has_condition("Approved") {
        states.push("Approved");
    } else {
        states.push("Pending");
    }
    if has_condition("Failed") {
        states.push("Failed");
    }
    if !text(&object["status"]["certificate"]).is_empty() {
        states.push("Issued");
    }
    states.join(",")
}

fn format_subjects(object: &Value, kind: &str) -> String {
    items(&object["subjects"])
        .filter(|subject| subject["kind"] == kind)
        .map(|subject| match (kind, text(&subject["namespace"])) {
            ("ServiceAccount", namespace) => format!("{namespace}/{}", text(&subject["name"])),
            _ => text(&subject["name"]).to_owned(),
        })
        .collect::<Vec<_>>()
        .join(", ")
}

fn format_controller(owner: &Value) -> String {
    let kind = text(&owner["kind"]).to_lowercase();
    match text(&owner["apiVersion"]).split_once('/') {
        Some((group, _)) => format!("{kind}.{group}/{}", text(&owner["name"])),
        None => format!("{kind}/{}", text(&owner["name"])),
    }
}

fn resource_claim_state(claim: &Value) -> String {
    let deleted = machinery::meta::is_deleting(claim);
    let allocated = claim["status"]["allocation"].is_object();
    let reserved = !list(&claim["status"]["reservedFor"]).is_empty();
    let states = [
        deleted.then_some("deleted"),
        (!deleted && !allocated).then_some("pending"),
        allocated.then_some("allocated"),
        reserved.then_some("reserved"),
    ];
    states.into_iter().flatten().collect::<Vec<_>>().join(",")
}

fn storage_class_name(metadata: &Value) -> String {
    let annotations = [
        "storageclass.kubernetes.io/is-default-class",
        "storageclass.beta.kubernetes.io/is-default-class",
    ];
    let is_default = annotations
        .iter()
        .any(|key| metadata["annotations"][key] == "true");
    format!(
        "{}{}",
        text(&metadata["name"]),
        if is_default { " (default)" } else { "" }
    )
}

fn format_quota(object: &Value, limits: bool) -> String {
    let empty = Map::new();
    object["status"]["hard"]
        .as_object()
        .unwrap_or(&empty)
        .iter()
        .filter(|(name, _)| name.starts_with("limits.") == limits)
        .map(|(name, hard)| {
            let used = &object["status"]["used"][name.as_str()];
            format!("{name}: {}/{}", used.as_str().unwrap_or("0"), text(hard))
        })
        .collect::<Vec<_>>()
        .join(", ")
}
