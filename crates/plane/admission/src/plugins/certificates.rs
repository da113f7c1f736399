//! The `CertificateApproval`, `CertificateSigning` and `CertificateSubjectRestriction` plugins.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509CertificationRequest};

use crate::json::text;
use crate::{AccessCheck, EarlyExit, LookupResults, Request};

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const PEM_HEADER: &str = "-----BEGIN CERTIFICATE REQUEST";

/// Rejects client CSRs for `system:masters`, whose permissions cannot be revoked.
pub(super) fn check_subject(
    request: &Request<'_>,
    object: &Value,
    _: &LookupResults,
) -> Result<(), EarlyExit> {
    if object["spec"]["signerName"] != CLIENT_SIGNER {
        return Ok(());
    }
    let why = match organizations(text(&object["spec"]["request"])) {
        Some(groups) if groups.iter().all(|group| group != "system:masters") => return Ok(()),
        Some(_) => format!("use of {CLIENT_SIGNER} signer with system:masters group is not allowed"),
        None => "failed to parse CSR: its subject cannot be read".to_owned(),
    };
    Err(request.forbidden(object, &why).into())
}

/// Returns the organizations in a CSR's subject, or `None` if any of them cannot be read.
///
/// It also returns `None` if there is more than one PEM block. This parser could accept a damaged first block that a
/// signer skips. The signer would then sign the second block, which was never checked.
fn organizations(encoded: &str) -> Option<Vec<String>> {
    let bytes = STANDARD.decode(encoded).ok()?;
    if String::from_utf8_lossy(&bytes).matches(PEM_HEADER).count() > 1 {
        return None;
    }
    let (_, pem) = parse_x509_pem(&bytes).ok()?;
    let (_, parsed) = X509CertificationRequest::from_der(&pem.contents).ok()?;
    let names = parsed.certification_request_info.subject.iter_organization();
    names.map(|name| name.as_str().ok().map(str::to_owned)).collect()
}

/// Approving or denying requires permission to `approve` for the signer.
pub(super) fn check_approver(
    request: &Request<'_>,
    object: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    check_permission(request, object, lookups, "approve")
}

/// Changing the certificate or the conditions requires permission to `sign` for the signer.
pub(super) fn check_signer(
    request: &Request<'_>,
    object: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let is_unchanged = |field: &str| object["status"][field] == request.old["status"][field];
    if is_unchanged("certificate") && is_unchanged("conditions") {
        return Ok(());
    }
    check_permission(request, object, lookups, "sign")
}

/// Checks that the user has a permission for the CSR's signer. RBAC can grant it for the exact signer name, or for all
/// signers of a domain as `DOMAIN/*`.
fn check_permission(
    request: &Request<'_>,
    object: &Value,
    lookups: &LookupResults,
    verb: &str,
) -> Result<(), EarlyExit> {
    let signer = text(&request.old["spec"]["signerName"]);
    let domain = signer.split('/').next().unwrap_or_default();
    let access = |name: &str| AccessCheck {
        verb: verb.into(),
        group: request.group.into(),
        resource: "signers".into(),
        name: name.into(),
        ..AccessCheck::default()
    };
    if lookups.is_authorized(access(signer))? || lookups.is_authorized(access(&format!("{domain}/*")))? {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(request.forbidden(object, &why).into())
}
