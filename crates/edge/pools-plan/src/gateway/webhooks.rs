//! The defaults and the validation of Gateways.

use std::collections::BTreeSet;
use std::net::IpAddr;

use builtin_kinds::formats::label_value;
use builtin_kinds::{Field, Problems};
use edge_api::gateway::{Endpoint, parse_ports};
use edge_api::raven::{
    EXPOSE_LOAD_BALANCER, EXPOSE_PUBLIC_IP, GATEWAY_LABEL, GATEWAYS, PROXY, PROXY_PORT, TUNNEL, TUNNEL_PORT,
};
use machinery::patch::merge_patch;
use machinery::{ApiError, meta, names};
use serde_json::{Value, json};

use crate::admission::{
    DisableFlag, FailurePolicy, Handler, Lookups, Operation, Request, Webhook, reject_if_invalid,
};

pub(crate) const MUTATE: Webhook = Webhook {
    name: "mutate.gateway.v1beta1.raven.openyurt.io",
    resource: GATEWAYS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("gatewaypickup"),
    match_condition: None,
    rules: &[],
    handler: Handler::Mutate(|_, _, gateway| {
        set_defaults(gateway);
        Ok(())
    }),
};

pub(crate) const VALIDATE: Webhook = Webhook {
    name: "validate.gateway.v1beta1.raven.openyurt.io",
    resource: GATEWAYS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("gatewaypickup"),
    match_condition: None,
    rules: &[],
    handler: Handler::Validate(validate),
};

fn set_defaults(gateway: &mut Value) {
    let selector = json!({"spec": {"nodeSelector": {"matchLabels": {GATEWAY_LABEL: meta::name(gateway)}}}});
    merge_patch(gateway, &selector);
    let endpoints = gateway
        .pointer_mut("/spec/endpoints")
        .and_then(Value::as_array_mut);
    for endpoint in endpoints.into_iter().flatten() {
        let port = match Endpoint::view(endpoint).r#type() {
            PROXY => PROXY_PORT,
            TUNNEL => TUNNEL_PORT,
            _ => continue,
        };
        if Endpoint::view(endpoint).port().unwrap_or(0) == 0 {
            endpoint["port"] = json!(port);
        }
    }
}

fn validate(request: &Request, _: &Lookups) -> Result<(), ApiError> {
    let gateway = &request.object;
    // Allow removing finalizers from a Gateway that was stored before a rule existed.
    if request.operation == Operation::Update {
        let mut old = request.old_object.clone();
        set_defaults(&mut old);
        if old["spec"] == gateway["spec"] {
            return Ok(());
        }
    }
    let mut problems = Problems::default();
    problems.check(gateway, None, |gateway| {
        // The name is used as a label value on the Gateway's nodes.
        gateway.at("metadata.name").is(label_value);
        validate_spec(gateway.at("spec"));
    });
    reject_if_invalid(&GATEWAYS, gateway, problems.into_causes())
}

fn validate_spec(spec: Field) {
    let expose_type = spec.text_at("exposeType");
    spec.at("exposeType")
        .optional()
        .one_of(&[EXPOSE_PUBLIC_IP, EXPOSE_LOAD_BALANCER]);
    spec.at("tunnelConfig.Replicas").between(0, 1);

    let (endpoints, mut seen_endpoints) = (spec.at("endpoints"), BTreeSet::new());
    let first_is_under_nat = endpoints
        .list()
        .first()
        .is_some_and(|it| Endpoint::view(it).under_nat());
    for endpoint in endpoints.items() {
        endpoint
            .at("nodeName")
            .required()
            .is(names::dns1123_subdomain_problems);
        if expose_type == EXPOSE_LOAD_BALANCER {
            // The node name becomes a label value on the Service.
            endpoint.at("nodeName").is(label_value);
        }
        endpoint.at("type").required().one_of(&[TUNNEL, PROXY]);
        endpoint.at("port").between(0, 65_535);
        endpoint.at("publicPort").between(0, 65_535);
        let address = endpoint.text_at("publicIP");
        let is_address = address.is_empty() || address.parse::<IpAddr>().is_ok();
        endpoint.at("publicIP").must(is_address, "must be an IP address");
        let under_nat = endpoint.at("underNAT");
        if under_nat.is_true() && !expose_type.is_empty() {
            under_nat.invalid("must be false when spec.exposeType is set");
        } else if under_nat.is_true() != first_is_under_nat {
            under_nat
                .with_value(&json!(under_nat.is_true()))
                .invalid("must be the same for all endpoints");
        }
        if !seen_endpoints.insert((endpoint.text_at("nodeName"), endpoint.text_at("type"))) {
            endpoint.at("nodeName").duplicate();
        }
    }

    let proxies = endpoints
        .list()
        .iter()
        .filter(|it| Endpoint::view(it).r#type() == PROXY)
        .count();
    let has_enough_proxies = spec.int_at("proxyConfig.Replicas") <= proxies.max(1) as i64;
    spec.at("proxyConfig.Replicas").not_negative().must(
        has_enough_proxies,
        format!("must not exceed the number of proxy endpoints ({proxies})"),
    );
    for path in ["proxyConfig.proxyHTTPPort", "proxyConfig.proxyHTTPSPort"] {
        if let Some(entry) = parse_ports(spec.text_at(path)).find_map(Result::err) {
            spec.at(path)
                .invalid(format!("{entry:?} is not a port between 1 and 65535"));
        }
    }
}
