//! Where Argo CD has the credentials of repositories, and which URLs each is for.

use fleet_api::roots::ARGOCD_SECRET_TYPE;
use fleet_api::secret;
use machinery::meta;
use serde_json::Value;

use super::SECRET_TYPE;

/// The values of [`SECRET_TYPE`] for a repository and for a credential template.
pub const TYPES: [&str; 2] = ["repository", "repo-creds"];
/// The ConfigMap whose key `ssh_known_hosts` has the SSH host keys.
pub const KNOWN_HOSTS: &str = "argocd-ssh-known-hosts-cm";
/// The ConfigMap with a CA for each host name.
pub const CERTIFICATES: &str = "argocd-tls-certs-cm";

/// Returns the type of such a Secret, or of its copy.
pub fn secret_type(secret: &Value) -> Option<&str> {
    meta::label(secret, SECRET_TYPE)
        .or(meta::annotation(secret, ARGOCD_SECRET_TYPE))
        .filter(|it| TYPES.contains(it))
}

fn field(secret: &Value, key: &str) -> Option<String> {
    secret::text(secret, key)
        .map(|it| it.trim().to_owned())
        .filter(|it| !it.is_empty())
}

/// Returns the prefix of the URLs that it is for. Argo CD writes that of a chart registry without a scheme.
pub fn url(secret: &Value) -> Option<String> {
    let url = field(secret, "url")?;
    let is_oci = field(secret, "enableOCI").is_some_and(|it| it == "true")
        || field(secret, "type").is_some_and(|it| it == "oci");
    Some(if is_oci && !url.contains("://") {
        format!("oci://{url}")
    } else {
        url
    })
}

/// Returns the only AppProject that may use it.
pub fn project(secret: &Value) -> Option<String> {
    field(secret, "project")
}
