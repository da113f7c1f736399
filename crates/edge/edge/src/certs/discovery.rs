//! Finds the cluster CA with a bootstrap token, as `kubeadm join` does
//! (<https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/#configmap-signing>).

use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use data_encoding::HEXLOWER;
use k8s_client::{BoxError, Client, Connection, ReadLimits, Trust};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::Value;
use tracing::subscriber::NoSubscriber;

/// Fetches and verifies the CA from a server's `cluster-info` ConfigMap.
pub(super) async fn discover(server: &str, token: &str) -> Result<String, BoxError> {
    // Send the request from a dedicated thread with logging disabled. The TLS library would otherwise warn that it
    // skips verification, although the token's signature and the CA hash verify the server instead. The warning comes
    // from a client task, so only a separate thread can suppress it without hiding other messages.
    let (server, (sender, info)) = (server.to_owned(), tokio::sync::oneshot::channel());
    std::thread::Builder::new().spawn(move || {
        let _logging_disabled = runtime::trace_thread(NoSubscriber::default());
        let built_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let result = built_runtime
            .map_err(BoxError::from)
            .and_then(|tokio_runtime| tokio_runtime.block_on(cluster_info(server)));
        drop(sender.send(result));
    })?;
    verified_ca(&info.await??, token)
}

/// Reads `kube-public/cluster-info` from a server that is not yet trusted, which therefore is not sent the token.
async fn cluster_info(server: String) -> Result<Value, BoxError> {
    let client = Client::from_token(&Connection {
        server,
        trust: Trust::Insecure,
        token: String::new(),
    })?;
    let client = client.with_read_limits(ReadLimits {
        response_bytes: 2 << 20,
        ..ReadLimits::default()
    });
    let info = client.get_path("/api/v1/namespaces/kube-public/configmaps/cluster-info");
    Ok(info.await?)
}

/// Verifies the token's signature on `cluster-info`, and returns the CA.
fn verified_ca(info: &Value, token: &str) -> Result<String, BoxError> {
    let (id, secret) = token.split_once('.').unwrap_or_default();
    let kubeconfig = info["data"]["kubeconfig"].as_str().unwrap_or_default();
    let jws = info["data"][format!("jws-kubeconfig-{id}")].as_str();
    let (header, signature) = jws.and_then(|jws| jws.split_once("..")).ok_or_else(|| {
        format!(
            "cluster-info is not signed for the token {id}: it has expired, or lacks usage-bootstrap-signing"
        )
    })?;
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(kubeconfig));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    hmac::verify(&key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature)?)
        .map_err(|_| format!("the signature of cluster-info does not match the token {id}"))?;
    let kubeconfig = codec::yaml::parse_one(kubeconfig)?;
    let ca = kubeconfig["clusters"][0]["cluster"]["certificate-authority-data"].as_str();
    Ok(String::from_utf8(
        STANDARD.decode(ca.ok_or("cluster-info contains no CA")?)?,
    )?)
}

/// Returns the CAs of a bundle whose public key hash is in `hashes`. If `hashes` is empty, returns all of them.
pub(super) fn filter_pinned_cas(bundle: &str, hashes: &[String]) -> Result<String, BoxError> {
    let (mut pinned_pem, mut bundle_hashes) = (String::new(), Vec::new());
    for der in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        let der = der?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der)?;
        let hash = digest::digest(&digest::SHA256, parsed.public_key().raw);
        let hash = format!("sha256:{}", HEXLOWER.encode(hash.as_ref()));
        if hashes.is_empty() || hashes.iter().any(|pin| pin.eq_ignore_ascii_case(&hash)) {
            pinned_pem.push_str(&super::csr::pem("CERTIFICATE", &der));
        }
        bundle_hashes.push(hash);
    }
    if pinned_pem.is_empty() {
        return Err(format!(
            "no CA matches --discovery-token-ca-cert-hash: the cluster has {bundle_hashes:?}"
        )
        .into());
    }
    Ok(pinned_pem)
}

#[cfg(test)]
mod tests {
    use clock::Env;
    use kube_http::pki::CertificateAuthority;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_cluster_info_that_is_signed_with_the_token_is_trusted() {
        let kubeconfig = "clusters: [{cluster: {certificate-authority-data: Y2E=}}]";
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"0123456789abcdef");
        let signature = hmac::sign(
            &key,
            format!("e30.{}", URL_SAFE_NO_PAD.encode(kubeconfig)).as_bytes(),
        );
        let jws = format!("e30..{}", URL_SAFE_NO_PAD.encode(signature));
        let info =
            |kubeconfig: &str| json!({"data": {"kubeconfig": kubeconfig, "jws-kubeconfig-abcdef": jws}});
        assert_eq!(
            verified_ca(&info(kubeconfig), "abcdef.0123456789abcdef").unwrap(),
            "ca"
        );
        for (kubeconfig, token, expected) in [
            (kubeconfig, "abcdef.0000000000000000", "does not match"),
            (kubeconfig, "other1.0123456789abcdef", "not signed"),
            (
                &kubeconfig.replace("Y2E=", "eHg="),
                "abcdef.0123456789abcdef",
                "does not match",
            ),
        ] {
            let error = verified_ca(&info(kubeconfig), token).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn unpinned_cas_in_the_bundle_are_not_trusted() {
        let env = Env::system();
        let [pinned, other] =
            ["pinned", "other"].map(|name| CertificateAuthority::create(name, env.now(), &env).unwrap());
        let (pinned, other) = (pinned.certificate_pem(), other.certificate_pem());
        let error_message = filter_pinned_cas(pinned, &["sha256:00".to_owned()])
            .unwrap_err()
            .to_string();
        let hash = error_message.split('"').nth(1).unwrap().to_uppercase();
        let bundle = format!("{other}{pinned}");
        assert_eq!(filter_pinned_cas(&bundle, &[hash]).unwrap(), pinned);
        assert_eq!(filter_pinned_cas(&bundle, &[]).unwrap(), bundle);
    }
}
