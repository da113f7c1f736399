//! What can be chosen about an embedded control plane: values only, filled from the flags of `up`.

use crate::{AuditSettings, OidcConfig};

/// How a [`Plane`](crate::Plane) differs from the default one.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The file of an `EncryptionConfiguration`; without one nothing is encrypted at rest.
    pub encryption_config: Option<std::path::PathBuf>,
    /// Prefixes of the labels of its ManagedCluster that a child may change.
    pub child_label_prefixes: Vec<String>,
    /// The OpenID Connect provider whose tokens are accepted.
    pub oidc: Option<OidcConfig>,
    /// The audit log.
    pub audit: Option<AuditSettings>,
    /// Host names and addresses of the serving certificate, besides the loopback ones and the one listened on.
    pub tls_sans: Vec<String>,
}
