//! NetworkPolicies.

use serde_json::Value;

use crate::formats::cidr;
use crate::ip::{self, parse_network, strictly_contains};
use crate::paths::{self, Literal::Text};
use crate::{Field, Generation, Strategy, default_field, field_mut};

/// The rule lists, each with the name of its peers field.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "from"), ("egress", "to")];
const POLICY_TYPES: [&str; 2] = ["Ingress", "Egress"];

pub(crate) static NETWORK_POLICY: Strategy = Strategy {
    default: Some(default),
    validate: Some(validate),
    warn: Some(|policy| {
        each_rule(policy, |_, peers| {
            peers.each(|peer| {
                ip::warn_cidr(peer.at("ipBlock.cidr"));
                peer.at("ipBlock.except").each(ip::warn_cidr);
            });
        });
    }),
    generation: Generation::Spec,
    ..Strategy::PLAIN
};

fn default(policy: &mut Value) {
    let Some(spec) = field_mut(policy, "spec") else {
        return;
    };
    let types = if spec["egress"].is_null() {
        &POLICY_TYPES[..1]
    } else {
        &POLICY_TYPES
    };
    default_field(spec, "policyTypes", types);
    paths::apply_defaults(
        spec,
        &[
            ("ingress.*.ports.*.protocol", Text("TCP")),
            ("egress.*.ports.*.protocol", Text("TCP")),
        ],
    );
}

/// Visits the ports and the peers of every rule.
fn each_rule(policy: Field, visit: fn(Field, Field)) {
    for (direction, peers) in DIRECTIONS {
        policy
            .at("spec")
            .at(direction)
            .each(|rule| visit(rule.at("ports"), rule.at(peers)));
    }
}

fn validate(policy: Field) {
    policy.at("spec.podSelector").validate_label_selector();
    each_rule(policy, |ports, peers| {
        ports.each(validate_port_range);
        peers.each(validate_peer);
    });
    let types = policy.at("spec.policyTypes");
    if types.len() > POLICY_TYPES.len() {
        return types.invalid("may not specify more than two policyTypes");
    }
    for kind in types.items() {
        kind.one_of(&POLICY_TYPES);
    }
}

fn validate_port_range(range: Field) {
    range.at("protocol").one_of(&["TCP", "UDP", "SCTP"]);
    let start_port = range.at("port").validate_port();
    let Some(end_port) = range.get("endPort") else {
        return;
    };
    if start_port.int().is_some() {
        end_port
            .must(
                end_port.int() >= start_port.int(),
                "must be greater than or equal to `port`",
            )
            .validate_port();
    } else {
        let state = if start_port.is_set() {
            "non-numeric"
        } else {
            "not specified"
        };
        end_port.invalid(format_args!("may not be specified when `port` is {state}"));
    }
}

fn validate_peer(peer: Field) {
    let selectors = ["podSelector", "namespaceSelector"].map(|name| peer.at(name).validate_label_selector());
    match (
        selectors.iter().any(Field::is_set),
        peer.at("ipBlock").then(validate_ip_block).is_set(),
    ) {
        (false, false) => peer.report_required("must specify a peer"),
        (true, true) => peer.forbidden("may not specify both ipBlock and another peer"),
        (true, false) | (false, true) => {}
    }
}

fn validate_ip_block(block: Field) {
    let Some(network) = parse_network(block.at("cidr").required().is(cidr).text()) else {
        return;
    };
    block.at("except").each(|except| {
        let excluded = parse_network(except.is(cidr).text());
        except.must(
            excluded.is_none_or(|excluded| strictly_contains(network, excluded)),
            "must be a strict subset of `cidr`",
        );
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::rejections;

    #[test]
    fn end_port_requires_a_numeric_port_that_is_not_higher() {
        for (port, rejected) in [
            (json!(80), ""),
            (json!(81), "Invalid endPort"),
            (json!("web"), "Invalid endPort"),
        ] {
            assert_eq!(
                rejections(validate_port_range, &json!({"port": port, "endPort": 80}), None),
                rejected
            );
        }
    }
}
