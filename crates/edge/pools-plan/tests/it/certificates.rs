//! Tests which certificate requests are approved.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use edge_api::builtin::CSRS;
use edge_api::keys::EDGE_WORKER_LABEL;
use jiff::Timestamp;
use machinery::reconcile::{Action, Plan};
use pools_plan::csr::{self, CLIENT_SIGNER, SERVING_SIGNER, Snapshot};
use serde_json::{Value, json};

use crate::node_pools::apply_plan;

const PROXY_SUBJECT: &str = "O=openyurt:yurthub O=system:nodes CN=system:node:n1";
const SERVER_SUBJECT: &str = "O=system:nodes CN=system:node:n1";
const NODE_REQUESTER: &str = "system:node:n1 system:nodes";
const OTHER_NODE_REQUESTER: &str = "system:node:n2 system:nodes";
const BOOTSTRAP_REQUESTER: &str = "system:bootstrap:abcdef system:bootstrappers";
const RAVEN_REQUESTER: &str = "system:serviceaccount:kube-system:raven-agent-account";

/// Encodes a DER element with this tag and the concatenated `parts` as its content.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let length = match u16::try_from(body.len()).unwrap().to_be_bytes() {
        [0, short @ ..0x80] => vec![short],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &length, &body].concat()
}

/// Builds a CSR from space-separated `KEY=value` pairs. It is encoded by hand because certificate libraries reject
/// some of the tested subjects. Its key and signature are not valid.
fn pem(subject_and_names: &str) -> String {
    // DER tags: 0x30 SEQUENCE, 0x31 SET, 2 INTEGER, 3 BIT STRING, 4 OCTET STRING, 6 OID, 12 UTF8String, 0xa0
    // attributes.
    // Alternative name tags: 0x82 DNS name, 0x86 URI, 0x87 IP address.
    let (mut subject, mut names) = (Vec::new(), Vec::new());
    for (kind, value) in subject_and_names
        .split(' ')
        .map(|word| word.split_once('=').unwrap())
    {
        let attribute = |id| {
            der(
                0x31,
                &[&der(0x30, &[&[6, 3, 0x55, 4, id], &der(12, &[value.as_bytes()])])],
            )
        };
        match (kind, value.parse()) {
            ("CN", _) => subject.extend(attribute(3)),
            ("O", _) => subject.extend(attribute(10)),
            ("IP", Ok(std::net::IpAddr::V4(ip))) => names.extend(der(0x87, &[&ip.octets()])),
            ("IP", Ok(std::net::IpAddr::V6(ip))) => names.extend(der(0x87, &[&ip.octets()])),
            ("URI", _) => names.extend(der(0x86, &[value.as_bytes()])),
            _ => names.extend(der(0x82, &[value.as_bytes()])),
        }
    }
    let alternative_names = der(
        0x30,
        &[&[6, 3, 0x55, 0x1d, 0x11], &der(4, &[&der(0x30, &[&names])])],
    );
    let extension_request = [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
    let attribute = der(
        0x30,
        &[
            &extension_request,
            &der(0x31, &[&der(0x30, &[&alternative_names])]),
        ],
    );
    let attributes = der(0xa0, &[if names.is_empty() { &[] } else { &attribute }]);
    let (ed25519, bits) = ([0x30, 5, 6, 3, 0x2b, 0x65, 0x70], der(3, &[&[0; 33]]));
    let info = der(
        0x30,
        &[
            &[2, 1, 0],
            &der(0x30, &[&subject]),
            &der(0x30, &[&ed25519, &bits]),
            &attributes,
        ],
    );
    let body = STANDARD.encode(der(0x30, &[&info, &ed25519, &bits]));
    format!("-----BEGIN CERTIFICATE REQUEST-----\n{body}\n-----END CERTIFICATE REQUEST-----\n")
}

/// `requester` is a user name and then groups.
fn request(signer: &str, requester: &str, subject_and_names: &str) -> Value {
    let usage = if signer == CLIENT_SIGNER {
        "client auth"
    } else {
        "server auth"
    };
    let requester: Vec<&str> = requester.split(' ').collect();
    json!({"metadata": {"name": "csr"}, "spec": {
        "signerName": signer, "username": requester[0], "groups": requester[1..],
        "request": STANDARD.encode(pem(subject_and_names)),
        "usages": ["key encipherment", usage, "digital signature"],
    }})
}

fn node(name: &str, is_edge: bool, addresses: &[&str]) -> Value {
    let addresses: Vec<Value> = addresses.iter().map(|it| json!({"address": it})).collect();
    json!({"metadata": {"name": name, "labels": {EDGE_WORKER_LABEL: is_edge.to_string()}}, "status": {"addresses": addresses}})
}

fn plan(request: &Value, requester_node: Option<&Value>) -> Plan {
    let snapshot = Snapshot {
        node: requester_node,
        nodes: &[
            node("master", false, &["10.0.0.2"]),
            node("edge", true, &["192.168.1.9"]),
        ]
        .map(Arc::new),
        api_service: Some(&json!({"spec": {"clusterIP": "10.96.0.1"}})),
        gateways: &[
            json!({"spec": {"exposeType": "PublicIP", "endpoints": [{"nodeName": "master", "type": "proxy"}, {"nodeName": "vpn", "type": "tunnel"}]}}),
            json!({"spec": {"endpoints": [{"nodeName": "edge", "type": "proxy"}]}}),
        ],
        working_namespace: "kube-system",
        now: Timestamp::UNIX_EPOCH,
    };
    csr::plan(request, &snapshot)
}

/// Asserts the outcome: `approved`, `ignored`, or a substring of the reason for not approving.
#[track_caller]
fn assert_outcome(request: &Value, requester_node: Option<&Value>, expected: &str) {
    let planned = plan(request, requester_node);
    let outcome = match &planned.actions[..] {
        [] => "ignored".to_owned(),
        [Action::Event { note, .. }] => note.replace("approved", ""),
        _ => {
            let approved = apply_plan(&CSRS, request, planned);
            assert_eq!(approved["status"]["conditions"][0]["reason"], "AutoApproved");
            assert_eq!(plan(&approved, requester_node), Plan::default());
            "approved".to_owned()
        }
    };
    assert!(outcome.contains(expected), "{outcome:?}, expected {expected:?}");
}

#[test]
fn a_client_csr_is_approved_for_its_node_or_a_bootstrap_token() {
    let tenant = format!("{PROXY_SUBJECT} O=openyurt:tenant:shop");
    for (requester, subject_and_names, expected) in [
        (NODE_REQUESTER, PROXY_SUBJECT, "approved"),
        (BOOTSTRAP_REQUESTER, PROXY_SUBJECT, "approved"),
        (BOOTSTRAP_REQUESTER, &tenant, "approved"),
        (
            &format!("{NODE_REQUESTER} openyurt:tenant:shop"),
            &tenant,
            "approved",
        ),
        (
            NODE_REQUESTER,
            &tenant,
            "not in the group \"openyurt:tenant:shop\"",
        ),
        (
            OTHER_NODE_REQUESTER,
            PROXY_SUBJECT,
            "the requester \"system:node:n2\" is not the node \"system:node:n1\"",
        ),
        ("system:node:n1", PROXY_SUBJECT, "is not the node"),
        (
            "system:serviceaccount:shop:default system:serviceaccounts",
            PROXY_SUBJECT,
            "is not the node",
        ),
        (
            BOOTSTRAP_REQUESTER,
            &format!("{PROXY_SUBJECT} DNS=n1"),
            "alternative names",
        ),
        (
            BOOTSTRAP_REQUESTER,
            &format!("{PROXY_SUBJECT} O=system:masters"),
            "ignored",
        ),
        (
            BOOTSTRAP_REQUESTER,
            &format!("{PROXY_SUBJECT} CN=admin"),
            "ignored",
        ),
        (
            BOOTSTRAP_REQUESTER,
            "O=openyurt:yurthub O=system:nodes CN=admin",
            "ignored",
        ),
        (BOOTSTRAP_REQUESTER, SERVER_SUBJECT, "ignored"),
    ] {
        assert_outcome(
            &request(CLIENT_SIGNER, requester, subject_and_names),
            None,
            expected,
        );
    }
}

#[test]
fn a_serving_certificate_has_only_the_names_of_its_node_and_of_the_proxy() {
    let registered = node("n1", true, &["192.168.1.5", "2001:db8::5", "n1.example.com"]);
    let proxy = "DNS=kubernetes DNS=kubernetes.default.svc.cluster.local IP=10.96.0.1 IP=169.254.2.1 IP=fd00::2:1 IP=127.0.0.1";
    for (requester, requester_node, names, expected) in [
        (NODE_REQUESTER, Some(&registered), "DNS=n1", "approved"),
        (
            NODE_REQUESTER,
            Some(&registered),
            &format!("{proxy} IP=192.168.1.5 IP=2001:db8:0::5 DNS=N1.example.com"),
            "approved",
        ),
        (
            NODE_REQUESTER,
            Some(&registered),
            "IP=192.168.1.6",
            "192.168.1.6 is not in status.addresses of Node \"n1\"",
        ),
        (
            NODE_REQUESTER,
            Some(&registered),
            "DNS=n1 DNS=shop.example.com",
            "\"shop.example.com\" is not a name",
        ),
        (
            NODE_REQUESTER,
            Some(&registered),
            "DNS=n1 URI=spiffe://n1",
            "ignored",
        ),
        (
            OTHER_NODE_REQUESTER,
            Some(&registered),
            "DNS=n1",
            "is not the node",
        ),
        (BOOTSTRAP_REQUESTER, None, "DNS=n1", "is not the node"),
        (
            NODE_REQUESTER,
            None,
            &format!("{proxy} IP=192.168.1.9"),
            "approved",
        ),
        (
            NODE_REQUESTER,
            None,
            "IP=192.168.1.5 IP=192.168.1.6",
            "192.168.1.6 is not in status.addresses",
        ),
        (NODE_REQUESTER, None, "IP=192.168.1.5 IP=2001:db8::5", "approved"),
        (
            NODE_REQUESTER,
            None,
            "IP=2001:db8::5 IP=2001:db8::6",
            "2001:db8::6 is not in status.addresses",
        ),
        (
            NODE_REQUESTER,
            None,
            "IP=2001:db8::5 IP=10.0.0.2",
            "is the address of Node",
        ),
        (
            NODE_REQUESTER,
            None,
            "IP=10.0.0.2",
            "10.0.0.2 is the address of Node \"master\"",
        ),
    ] {
        assert_outcome(
            &request(SERVING_SIGNER, requester, &format!("{SERVER_SUBJECT} {names}")),
            requester_node,
            expected,
        );
    }
    assert_outcome(
        &request(SERVING_SIGNER, NODE_REQUESTER, SERVER_SUBJECT),
        None,
        "ignored",
    );
}

#[test]
fn raven_csrs_are_approved_for_the_raven_service_account() {
    let server = "O=system:nodes CN=system:node:tunnel-proxy-server IP=203.0.113.7";
    for (signer, subject_and_names) in [
        (CLIENT_SIGNER, "O=openyurt:yurttunnel CN=tunnel-proxy-client"),
        (
            CLIENT_SIGNER,
            "O=openyurt:yurttunnel CN=tunnel-agent-client DNS=n1",
        ),
        (SERVING_SIGNER, server),
    ] {
        assert_outcome(
            &request(signer, RAVEN_REQUESTER, subject_and_names),
            None,
            "approved",
        );
        assert_outcome(
            &request(signer, NODE_REQUESTER, subject_and_names),
            None,
            "raven-agent-account",
        );
    }
    for name in ["DNS=kubernetes.default.svc", "DNS=*.default.svc", "IP=10.96.0.1"] {
        assert_outcome(
            &request(SERVING_SIGNER, RAVEN_REQUESTER, &format!("{server} {name}")),
            None,
            "the API server",
        );
    }
}

#[test]
fn a_raven_agent_gets_only_the_certificates_of_its_own_node() {
    let agent = "O=openyurt:yurttunnel CN=tunnel-agent-client DNS=edge";
    let user = "O=openyurt:yurttunnel CN=tunnel-proxy-client";
    let server = "O=system:nodes CN=system:node:tunnel-proxy-server IP=203.0.113.7";
    for (node, signer, subject_and_names, expected) in [
        ("edge", CLIENT_SIGNER, agent, "approved"),
        ("master", CLIENT_SIGNER, agent, "requests the name \"edge\""),
        ("master", CLIENT_SIGNER, user, "approved"),
        ("master", SERVING_SIGNER, server, "approved"),
        ("edge", CLIENT_SIGNER, user, "not a proxy endpoint"),
        ("vpn", CLIENT_SIGNER, user, "not a proxy endpoint"),
        ("edge", SERVING_SIGNER, server, "not a proxy endpoint"),
    ] {
        let mut request = request(signer, RAVEN_REQUESTER, subject_and_names);
        request["spec"]["extra"] = json!({"authentication.kubernetes.io/node-name": [node]});
        assert_outcome(&request, None, expected);
    }
}

#[test]
fn decided_malformed_and_foreign_requests_are_ignored() {
    let two_blocks = STANDARD.encode(pem(PROXY_SUBJECT) + &pem(PROXY_SUBJECT));
    for (change, expected) in [
        (
            json!({"spec": {"usages": ["digital signature", "client auth"]}}),
            "approved",
        ),
        (
            json!({"spec": {"usages": ["digital signature", "client auth", "server auth"]}}),
            "ignored",
        ),
        (json!({"spec": {"signerName": "example.com/signer"}}), "ignored"),
        (
            json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}}),
            "ignored",
        ),
        (
            json!({"spec": {"request": STANDARD.encode("not PEM")}}),
            "ignored",
        ),
        (json!({"spec": {"request": two_blocks}}), "ignored"),
        (
            json!({"status": {"conditions": [{"type": "Denied", "status": "True"}]}}),
            "ignored",
        ),
    ] {
        let mut csr = request(CLIENT_SIGNER, NODE_REQUESTER, PROXY_SUBJECT);
        machinery::patch::merge_patch(&mut csr, &change);
        assert_outcome(&csr, None, expected);
    }
}
