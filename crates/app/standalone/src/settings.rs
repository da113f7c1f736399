//! The settings of an embedded control plane: plain values, filled from the flags of `up`.

use crate::{AuditSettings, OidcConfig};

/// The settings of a [`ControlPlane`](crate::ControlPlane).
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The file of an `EncryptionConfiguration`; without one nothing is encrypted at rest.
    pub encryption_config: Option<std::path::PathBuf>,
    /// The prefixes of the labels that a member may change on its ManagedCluster.
    pub member_label_prefixes: Vec<String>,
    /// The controllers' `--admin-namespaces`.
    pub admin_namespaces: Option<Vec<String>>,
    /// See [`apiserver::bootstrap_policy::Bootstrap::event_ttl`].
    pub event_ttl: Option<std::time::Duration>,
    /// The OpenID Connect provider whose tokens are accepted.
    pub oidc: Option<OidcConfig>,
    /// The audit log.
    pub audit: Option<AuditSettings>,
    /// Host names and addresses of the serving certificate, besides the loopback ones and the one listened on.
    pub tls_sans: Vec<String>,
    /// The operator's own certificates, and the allowed versions and cipher suites.
    pub tls: kube_http::pki::TlsOptions,
}

impl Settings {
    /// Lists the TLS flags that are not in effect, and the certificates that expire soon.
    pub(crate) fn tls_problems(&self, now: jiff::Timestamp) -> Vec<String> {
        let shadowed = self.tls_sans.iter().filter(|it| self.tls.has_certificate_for(it));
        let shadowed = shadowed.map(|name| {
            format!("{name} keeps the generated certificate; remove it from --tls-san once all agents have your CA")
        });
        self.tls.warnings(now).into_iter().chain(shadowed).collect()
    }
}
