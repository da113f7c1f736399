//! CertificateSigningRequests. `/approval` sets the decision and `/status` the certificate; neither can be undone.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer as _, Pem, X509CertificationRequest};

use crate::formats::{Format, dns_label, dns_subdomain, path_segment};
use crate::{Field, Strategy, default_field, field_mut, items_mut, set_field};

/// The conditions that only an approver sets.
const APPROVAL_CONDITIONS: [&str; 2] = ["Approved", "Denied"];
/// The conditions that can never be removed or become false.
const IRREVERSIBLE_CONDITIONS: [&str; 3] = ["Approved", "Denied", "Failed"];
const KEY_USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

pub(crate) static SIGNING_REQUEST: Strategy = Strategy {
    name: path_segment,
    resets: &["spec", "status"],
    update_status: Some(prepare_status),
    validate: Some(validate),
    validate_status: Some(validate_status),
    status_resets: &["spec", "status.conditions"],
    ..Strategy::PLAIN
};

/// Returns the PEM blocks in a base64 field.
pub(crate) fn pem_blocks(field: Field) -> Vec<Pem> {
    let bytes = STANDARD.decode(field.text()).unwrap_or_default();
    Pem::iter_from_buffer(&bytes).map_while(Result::ok).collect()
}

fn validate(object: Field) {
    // An update cannot change the spec.
    if object.is_update() {
        return;
    }
    let spec = object.at("spec");
    let request = spec.at("request");
    if let Err(error) = verify_signature(pem_blocks(request).first()) {
        request.invalid(error);
    }
    spec.at("usages").required().unique().each(|usage| {
        usage.one_of(KEY_USAGES);
    });
    let signer = spec.at("signerName").required().then(validate_signer_name);
    signer.must(
        signer.text() != "kubernetes.io/legacy-unknown",
        "the legacy signerName is not allowed via this API version",
    );
    let lifetime = spec.at("expirationSeconds");
    lifetime.must(
        lifetime.int().is_none_or(|seconds| seconds >= 600),
        "may not specify a duration less than 600 seconds (10 minutes)",
    );
}

/// Verifies the signature of a PEM certificate request. The signature proves that the requester holds the private key.
fn verify_signature(block: Option<&Pem>) -> Result<(), String> {
    let block = block.filter(|block| block.label == "CERTIFICATE REQUEST");
    let block = block.ok_or("PEM block type must be CERTIFICATE REQUEST")?;
    let (_, request) = X509CertificationRequest::from_der(&block.contents)
        .map_err(|_| "x509: malformed certificate request")?;
    request
        .verify_signature()
        .map_err(|error| format!("x509: {error}"))
}

/// Validates a signer name, such as `example.com/name`.
pub(crate) fn validate_signer_name(name: Field) {
    let Some((domain, path)) = name
        .text()
        .split_once('/')
        .filter(|(_, path)| !path.contains('/'))
    else {
        return name
            .invalid("must be a fully qualified domain and path of the form 'example.com/signer-name'");
    };
    for (part, format) in [(domain, dns_label as Format), (path, dns_subdomain)] {
        if let Some(label) = part.split('.').find(|label| !format(label).is_empty()) {
            for problem in format(label) {
                name.with_value(&json!(part))
                    .invalid(format_args!("validating label {}: {problem}", json!(label)));
            }
        }
    }
    name.max_length(571)
        .with_value(&json!(domain))
        .max_length(253)
        .must(
            domain.contains('.'),
            "should be a domain with at least two segments separated by dots",
        );
}

fn conditions(request: &Value) -> impl Iterator<Item = &Value> {
    request["status"]["conditions"].as_array().into_iter().flatten()
}

fn count_conditions(request: &Value, kind: &str) -> usize {
    conditions(request)
        .filter(|condition| condition["type"] == kind)
        .count()
}

/// Keeps only the metadata and conditions of a write to `/approval`.
pub fn prepare_approval(new: &mut Value, old: &Value, now: Timestamp) {
    set_condition_times(new, old, now);
    set_field(new, "spec", old["spec"].clone());
    if let Some(status) = field_mut(new, "status") {
        set_field(status, "certificate", old["status"]["certificate"].clone());
    }
}

/// Discards a signer's changes to the approval conditions.
fn prepare_status(new: &mut Value, old: &Value, now: Timestamp) {
    for kind in APPROVAL_CONDITIONS {
        let old_condition = conditions(old).find(|condition| condition["type"] == kind);
        let new_condition =
            items_mut(new, &["status", "conditions"]).find(|condition| condition["type"] == kind);
        if let (Some(old_condition), Some(new_condition)) = (old_condition, new_condition) {
            new_condition.clone_from(old_condition);
        }
    }
    set_condition_times(new, old, now);
}

/// Fills in the times of conditions.
fn set_condition_times(new: &mut Value, old: &Value, now: Timestamp) {
    let now = format!("{now:.0}");
    let type_and_status =
        |condition: &Value| (condition["type"].to_string(), condition["status"].to_string());
    let old_transition_times: BTreeMap<_, _> = conditions(old)
        .filter_map(|condition| {
            Some((
                type_and_status(condition),
                condition["lastTransitionTime"].as_str()?,
            ))
        })
        .collect();
    for condition in items_mut(new, &["status", "conditions"]) {
        let transition = old_transition_times
            .get(&type_and_status(condition))
            .copied()
            .unwrap_or(&now);
        default_field(condition, "lastTransitionTime", transition);
        default_field(condition, "lastUpdateTime", now.as_str());
    }
}

/// Validates a write to `/approval`.
pub fn validate_approval(request: Field) {
    let (list, mut condition_types) = (request.at("status.conditions"), BTreeSet::new());
    for condition in list.items() {
        let kind = condition.text_at("type");
        condition.at("type").required();
        let allowed_statuses: &[&str] = if IRREVERSIBLE_CONDITIONS.contains(&kind) {
            &["True"]
        } else {
            &["False", "True", "Unknown"]
        };
        condition.at("status").required().one_of(allowed_statuses);
        if !condition_types.insert(kind) {
            condition.at("type").duplicate();
        }
    }
    list.must(
        !APPROVAL_CONDITIONS
            .iter()
            .all(|kind| condition_types.contains(kind)),
        "Approved and Denied conditions are mutually exclusive",
    );
    for kind in IRREVERSIBLE_CONDITIONS {
        if !condition_types.contains(kind) && count_conditions(request.old(), kind) > 0 {
            list.forbidden(format_args!(
                "updates may not remove a condition of type \"{kind}\""
            ));
        }
    }
}

fn validate_status(request: Field) {
    validate_approval(request);
    for kind in APPROVAL_CONDITIONS {
        if count_conditions(request.value, kind) > count_conditions(request.old(), kind) {
            request
                .at("status.conditions")
                .forbidden(format_args!("updates may not add a condition of type \"{kind}\""));
        }
    }
    let certificate = request.at("status.certificate");
    if certificate.changed() {
        certificate.optional().then(validate_certificate_chain);
        if !certificate.old().is_null() {
            certificate.forbidden("updates may not modify existing certificate content");
        }
    }
}

fn validate_certificate_chain(certificate: Field) {
    let (blocks, redacted) = (pem_blocks(certificate), json!("<certificate data>"));
    let error_field = certificate.with_value(&redacted);
    if let Some(other) = blocks.iter().find(|block| block.label != "CERTIFICATE") {
        return error_field.invalid(format_args!(
            "only CERTIFICATE PEM blocks are allowed, found {}",
            json!(other.label)
        ));
    }
    error_field
        .must(
            !blocks.is_empty(),
            "must contain at least one CERTIFICATE PEM block",
        )
        .must(
            blocks.iter().all(|block| block.parse_x509().is_ok()),
            "x509: malformed certificate",
        );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    fn with_conditions(kinds: &[&str]) -> Value {
        let conditions: Value = kinds
            .iter()
            .map(|kind| json!({"type": kind, "status": "True"}))
            .collect();
        json!({"status": {"conditions": conditions}})
    }

    #[test]
    fn a_request_is_signed_by_its_own_key() {
        let mut block = Pem::iter_from_buffer(include_bytes!("../fixtures/request.pem"))
            .next()
            .unwrap()
            .unwrap();
        assert_eq!(verify_signature(Some(&block)), Ok(()));
        *block.contents.last_mut().unwrap() ^= 1;
        assert!(verify_signature(Some(&block)).is_err());
    }

    #[test]
    fn only_an_approver_sets_approval_conditions_and_they_are_final() {
        let (pending, approved) = (with_conditions(&[]), with_conditions(&["Approved"]));
        assert_eq!(rejections(validate_approval, &approved, Some(&pending)), "");
        assert_eq!(
            rejections(validate_status, &approved, Some(&pending)),
            "Forbidden status.conditions"
        );
        assert_eq!(
            rejections(validate_approval, &pending, Some(&approved)),
            "Forbidden status.conditions"
        );
        assert_eq!(
            rejections(
                validate_approval,
                &with_conditions(&APPROVAL_CONDITIONS),
                Some(&approved)
            ),
            "Invalid status.conditions"
        );
    }

    #[test]
    fn an_approver_cannot_set_the_certificate() {
        let mut new = with_conditions(&["Approved"]);
        new["status"]["certificate"] = json!("YQ==");
        prepare_approval(&mut new, &with_conditions(&[]), Timestamp::UNIX_EPOCH);
        assert!(new["status"]["certificate"].is_null());
        assert_eq!(
            new["status"]["conditions"][0]["lastUpdateTime"],
            "1970-01-01T00:00:00Z"
        );
    }
}
