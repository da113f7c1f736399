//! Lossless conversion between the versions of Gateway. v1alpha1 shows the tunnel endpoints; the rest is stored in an
//! annotation.

use edge_api::gateway::{Endpoint, Gateway};
use edge_api::raven::{TUNNEL, TUNNEL_PORT};
use edge_api::view::List;
use machinery::json::items;
use machinery::meta;
use machinery::resource::split_api_version;
use serde_json::{Value, json};

use crate::conversion::{stash, take_stash};

/// The fields of an endpoint in v1alpha1.
const COMMON_FIELDS: [&str; 4] = ["nodeName", "underNAT", "publicIP", "config"];
/// The fields that v1alpha1 lacks, or has only a part of.
const STASHED_FIELDS: [(&str, &str); 6] = [
    ("spec", "endpoints"),
    ("spec", "proxyConfig"),
    ("spec", "tunnelConfig"),
    ("status", "activeEndpoints"),
    ("status", "agents"),
    ("status", "conditions"),
];

pub(crate) fn convert(gateway: Value, to: &str) -> Result<Value, String> {
    match (split_api_version(meta::api_version(&gateway)).1, to) {
        ("v1alpha1", "v1beta1") => Ok(to_beta(gateway)),
        ("v1beta1", "v1alpha1") => Ok(to_alpha(gateway)),
        ("v1alpha1" | "v1beta1", unknown) | (unknown, _) => Err(format!("unknown version {unknown:?}")),
    }
}

fn take_field(gateway: &mut Value, section: &str, field: &str) -> Option<Value> {
    gateway.get_mut(section)?.as_object_mut()?.remove(field)
}

fn to_alpha(original: Value) -> Value {
    let (mut gateway, mut to_stash) = (original.clone(), json!({}));
    for (section, field) in STASHED_FIELDS {
        if let Some(value) = take_field(&mut gateway, section, field) {
            to_stash[section][field] = value;
        }
    }
    let tunnels = |endpoints: List<'_, Endpoint>| -> Vec<Value> {
        let all = endpoints.iter().filter(|it| it.r#type() == TUNNEL);
        all.map(|it| with_common_fields(json!({}), it.json())).collect()
    };
    let removed = Gateway::view(&to_stash);
    if gateway["spec"].is_object() {
        gateway["spec"]["endpoints"] = json!(tunnels(removed.spec().endpoints()));
    }
    if let Some(active) = tunnels(removed.status().active_endpoints()).into_iter().next() {
        gateway["status"]["activeEndpoint"] = active;
    }
    if to_beta(gateway.clone()) != original {
        stash(&mut gateway, to_stash);
    }
    gateway
}

fn to_beta(mut gateway: Value) -> Value {
    // Ignore stashed data that does not match the schema. The API server does not validate the result of a conversion,
    // and one field of the wrong type would break every list of Gateways.
    let stashed = take_stash(&mut gateway).filter(matches_schema);
    let mut fields = stashed.unwrap_or_else(|| {
        let spec = json!({"proxyConfig": {"Replicas": 1}, "tunnelConfig": {"Replicas": 1}});
        json!({"spec": spec})
    });
    let active = Value::from_iter(take_field(&mut gateway, "status", "activeEndpoint"));
    let endpoints = take_field(&mut gateway, "spec", "endpoints").unwrap_or_default();
    for (section, field, alpha_endpoints) in [
        ("spec", "endpoints", endpoints),
        ("status", "activeEndpoints", active),
    ] {
        let merged = merge_endpoints(&fields[section][field], &alpha_endpoints);
        if !merged.is_empty() || fields[section][field].is_array() {
            fields[section][field] = json!(merged);
        }
    }
    for (section, field) in STASHED_FIELDS {
        if let Some(value) =
            take_field(&mut fields, section, field).filter(|it| !it.is_null() && gateway[section].is_object())
        {
            gateway[section][field] = value;
        }
    }
    gateway
}

/// Whether a value fits the schema. Serde alone would also accept a JSON array in place of a struct.
fn matches_schema(data: &Value) -> bool {
    fn has_shape(value: &Value, typed: &Value) -> bool {
        match typed {
            Value::Object(map) => {
                value.is_object()
                    && map.iter().all(|(key, expected)| {
                        value.get(key).is_none_or(|actual| has_shape(actual, expected))
                    })
            }
            Value::Array(list) => items(value)
                .zip(list)
                .all(|(actual, expected)| has_shape(actual, expected)),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
        }
    }
    super::parse_gateway(data).is_some_and(|gateway| has_shape(data, &json!(gateway)))
}

/// Returns the stashed endpoints, with the tunnel endpoints replaced by those of the v1alpha1 object.
fn merge_endpoints(stashed: &Value, alpha_endpoints: &Value) -> Vec<Value> {
    let is_tunnel = |endpoint: &Value| Endpoint::view(endpoint).r#type() == TUNNEL;
    let mut unused: Vec<&Value> = items(stashed).filter(|it| is_tunnel(it)).collect();
    let mut tunnels = items(alpha_endpoints).map(|endpoint| {
        let node = Endpoint::view(endpoint).node_name();
        let position = unused
            .iter()
            .position(|it| Endpoint::view(it).node_name() == node);
        let base = position.map_or_else(
            || json!({"type": TUNNEL, "port": TUNNEL_PORT}),
            |at| unused.remove(at).clone(),
        );
        with_common_fields(base, endpoint)
    });
    let replace_tunnel = |endpoint: &Value| {
        if is_tunnel(endpoint) {
            tunnels.next()
        } else {
            Some(endpoint.clone())
        }
    };
    let mut merged: Vec<Value> = items(stashed).filter_map(replace_tunnel).collect();
    merged.extend(tunnels);
    merged
}

/// Copies the [`COMMON_FIELDS`] of `from` into `endpoint`.
fn with_common_fields(mut endpoint: Value, from: &Value) -> Value {
    if let Some(map) = endpoint.as_object_mut() {
        for field in COMMON_FIELDS {
            match from.get(field) {
                Some(value) => map.insert(field.to_owned(), value.clone()),
                None => map.remove(field),
            };
        }
    }
    endpoint
}
