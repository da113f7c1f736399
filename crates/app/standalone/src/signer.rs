//! Signs approved CSRs for `kubernetes.io/kubelet-serving`, which an edge proxy needs to become ready. Client
//! certificates are left to a kube-controller-manager.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::Env;
use clock::disk::Disk;
use edge_api::builtin::CSRS;
use jiff::Timestamp;
use k8s_client::controller::{Action, Context, Controller, Manager, Plan};
use k8s_client::{BoxError, CacheOptions, ObjectKey};
use kube_http::pki::{CertificateAuthority, LEAF_LIFETIME};
use machinery::json::items;
use rcgen::{
    CertificateSigningRequestParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use runtime::{Chain, Supervisor};
use serde_json::{Value, json};

use crate::{ControlPlane, Error};

const NAME: &str = "csr-signer";
const SIGNER: &str = "kubernetes.io/kubelet-serving";
/// Certificates are backdated for clocks that lag, as in kube-controller-manager.
const BACKDATE_SECS: i64 = 300;

pub(crate) fn start(plane: &ControlPlane, env: &Env, tasks: &mut Supervisor) {
    let manager = Manager::new(plane.admin_client(), env.clone(), NAME);
    let (keys, shutdown) = (plane.keys.clone(), tasks.shutdown().clone());
    tasks.spawn(NAME, async move {
        manager
            .run(&shutdown, |context| reconcile(context, keys.clone()))
            .await;
        Ok::<(), Error>(())
    });
}

async fn reconcile(context: Context, keys: Arc<dyn Disk>) {
    // Read each time, because the CA rotates.
    let ca = || {
        let read = |name| Ok::<_, BoxError>(String::from_utf8_lossy(&keys.read(name)?).into_owned());
        Ok::<_, BoxError>(CertificateAuthority::from_pem(
            &read("ca.crt")?,
            &read("ca.key")?,
        )?)
    };
    let requests = context.informer(CSRS, CacheOptions::default());
    let plan = |key: ObjectKey| {
        let csr = requests.get_key(&key).filter(|csr| needs_signing(csr));
        let action = csr.map(
            |csr| match ca().and_then(|ca| sign(&csr, &ca, context.env().now())) {
                Ok(pem) => Action::patch_status(&CSRS, &csr, json!({"certificate": STANDARD.encode(pem)})),
                Err(error) => Action::warning(&csr, "SignerValidationFailure", Chain(&*error).to_string()),
            },
        );
        async { Ok(Plan::from_iter(action)) }
    };
    Controller::new(NAME, &context)
        .reconciles(&requests)
        .run(plan)
        .await;
}

fn needs_signing(csr: &Value) -> bool {
    let has = |kind: &str| {
        items(&csr["status"]["conditions"]).any(|it| it["type"] == kind && it["status"] == "True")
    };
    csr["spec"]["signerName"] == SIGNER
        && csr["status"]["certificate"].is_null()
        && has("Approved")
        && !has("Denied")
        && !has("Failed")
}

/// Issues a serving certificate that takes only the key, the common name and the alternative names from the request.
fn sign(csr: &Value, ca: &CertificateAuthority, now: Timestamp) -> Result<String, BoxError> {
    let pem = STANDARD.decode(csr["spec"]["request"].as_str().unwrap_or_default())?;
    let mut request = CertificateSigningRequestParams::from_pem(&String::from_utf8(pem)?)?;
    let params = &mut request.params;
    let name = match params.distinguished_name.get(&DnType::CommonName) {
        Some(DnValue::Utf8String(name)) => name.clone(),
        Some(DnValue::PrintableString(name)) => name.as_str().to_owned(),
        _ => String::new(),
    };
    if !name.starts_with("system:node:") {
        return Err(format!("spec.request: the common name {name:?} is not that of a node").into());
    }
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let lifetime = csr["spec"]["expirationSeconds"]
        .as_i64()
        .unwrap_or(i64::MAX)
        .min(LEAF_LIFETIME.as_secs());
    let at = |offset: i64| {
        rcgen::date_time_ymd(1970, 1, 1)
            + Duration::from_secs((now.as_second() + offset).try_into().unwrap_or(0))
    };
    (params.not_before, params.not_after) = (at(-BACKDATE_SECS), at(lifetime));
    let key = KeyPair::from_pem(ca.key_pem().expose())?;
    Ok(request
        .signed_by(&Issuer::from_ca_cert_pem(ca.certificate_pem(), key)?)?
        .pem())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_only_approved_serving_requests_of_nodes() {
        let env = Env::system();
        let ca = CertificateAuthority::create("ca", env.now(), &env).unwrap();
        let csr = |name: &str, signer: &str, conditions: &[&str]| {
            let mut params = rcgen::CertificateParams::new(["n1".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            let pem = params
                .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap()
                .pem()
                .unwrap();
            let conditions: Value = conditions
                .iter()
                .map(|it| json!({"type": it, "status": "True"}))
                .collect();
            json!({"spec": {"request": STANDARD.encode(pem), "signerName": signer}, "status": {"conditions": conditions}})
        };
        for (name, signer, conditions, expected) in [
            ("system:node:n1", SIGNER, &["Approved"][..], true),
            ("system:node:n1", SIGNER, &[], false),
            ("system:node:n1", SIGNER, &["Approved", "Failed"], false),
            (
                "system:node:n1",
                "kubernetes.io/kube-apiserver-client",
                &["Approved"],
                false,
            ),
            ("admin", SIGNER, &["Approved"], false),
        ] {
            let csr = csr(name, signer, conditions);
            assert_eq!(
                needs_signing(&csr) && sign(&csr, &ca, env.now()).is_ok(),
                expected,
                "{name} {signer} {conditions:?}"
            );
        }
    }
}
