//! `kubeconfig --node`: a client certificate for `system:node:NAME` in `system:nodes`.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use clock::Env;
use edge::csr::{CSRS, CsrSpec};
use k8s_client::{BoxError, Client, Patch};
use kube_http::pki::{CertificateAuthority, Credential, Identity, Kubeconfig, LEAF_LIFETIME};
use serde_json::json;

use crate::Error;
use fleet_client::{Hub, HubLocation, Namespaces};

const NODES_GROUP: &str = "system:nodes";
/// How long a cluster may take to sign.
const SIGNING_DEADLINE: Duration = Duration::from_secs(30);

/// Prints a kubeconfig with a node's identity. `tombolo up` signs no client CSRs, so the CA in its data directory signs
/// the certificate. Any other cluster gets a CertificateSigningRequest, which the caller approves.
///
/// # Errors
/// Returns [`Error::Usage`] for an invalid node name, and [`Error::Failed`] if no certificate is issued.
pub async fn node_kubeconfig(
    location: &HubLocation,
    node: &str,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    machinery::names::is_dns1123_subdomain(node)
        .map_err(|problem| Error::Usage(format!("--node {node:?}: {problem}")))?;
    let hub = Hub::connect(location, Namespaces::FromContext).await?;
    let ca = hub
        .endpoint
        .ca
        .as_deref()
        .map(|pem| String::from_utf8_lossy(pem).into_owned());
    let user = format!("system:node:{node}");
    let files = location.files()?;
    let issued = match files.iter().find_map(|file| load_local_ca(file, ca.as_deref()?)) {
        Some(signer) => signer
            .issue_client(&user, &[NODES_GROUP.to_owned()], LEAF_LIFETIME, env)
            .map_err(BoxError::from),
        None => request(&hub.client, node, env).await,
    };
    let identity = issued.map_err(|error| {
        Error::Failed(format!(
            "cannot get a certificate for node {node:?}: {}",
            runtime::Chain(&*error)
        ))
    })?;
    let kubeconfig = Kubeconfig {
        cluster: "cloud".to_owned(),
        server: hub.endpoint.server,
        certificate_authority_pem: ca,
        user,
        credential: Credential::Certificate(identity),
        namespace: None,
    };
    Ok(out.write_all(kubeconfig.to_text().as_bytes())?)
}

/// Loads the CA of the data directory that contains a kubeconfig, if the kubeconfig trusts it.
fn load_local_ca(kubeconfig: &Path, trusted: &str) -> Option<CertificateAuthority> {
    let read = |name| std::fs::read_to_string(kubeconfig.with_file_name("pki").join(name)).ok();
    let certificate = read("ca.crt").filter(|pem| trusted.contains(pem.trim()))?;
    CertificateAuthority::from_pem(&certificate, &read("ca.key")?).ok()
}

async fn request(client: &Client, node: &str, env: &Env) -> Result<Identity, BoxError> {
    let csr = CsrSpec {
        node: node.to_owned(),
        signer: "kubernetes.io/kube-apiserver-client-kubelet",
        organizations: vec![NODES_GROUP.to_owned()],
        ..CsrSpec::default()
    };
    let pending = csr.submit(client).await?;
    let approved = json!({"type": "Approved", "status": "True", "reason": "TomboloKubeconfig"});
    let patch = json!({"status": {"conditions": [approved]}});
    client
        .patch(&CSRS, None, &pending.name, Some("approval"), Patch::Merge, &patch)
        .await?;
    let issued = tokio::time::timeout(SIGNING_DEADLINE, pending.issued(client, env)).await;
    issued.map_err(|_| {
        format!(
            "CertificateSigningRequest {} was not signed within {SIGNING_DEADLINE:?}; if the hub is `tombolo up`, \
             pass its --data-dir",
            pending.name
        )
    })?
}
