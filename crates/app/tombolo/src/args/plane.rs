//! The control plane flags of `up`. Those that kube-apiserver also has use its names.

use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use standalone::Settings;

use super::local::{EncryptionArgs, MemberPolicyArgs, positive_duration};
use super::security::{AuditArgs, OidcArgs};

#[derive(Debug, Args)]
pub(crate) struct ControlPlaneArgs {
    #[command(flatten)]
    member_policy: MemberPolicyArgs,
    #[command(flatten)]
    encryption: EncryptionArgs,
    /// An additional host name or IP address for the generated certificate, which is served for it even if
    /// --tls-cert-file has that name too. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = subject_name)]
    tls_san: Vec<String>,
    /// How long Events are kept, also in simulated member clusters.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = positive_duration)]
    event_ttl: Duration,
    #[command(flatten)]
    pub(crate) tls: tombolo_node::tls::TlsArgs,
    #[command(flatten)]
    oidc: OidcArgs,
    #[command(flatten)]
    audit: AuditArgs,
}

impl From<ControlPlaneArgs> for Settings {
    fn from(args: ControlPlaneArgs) -> Self {
        Self {
            encryption_config: args.encryption.encryption_provider_config,
            member_label_prefixes: args.member_policy.child_label_prefix,
            admin_namespaces: args.member_policy.teams.admin_namespaces,
            event_ttl: Some(args.event_ttl),
            oidc: args.oidc.into_config(),
            audit: args.audit.into_settings(),
            tls_sans: args.tls_san,
            tls: args.tls.options(),
        }
    }
}

/// Normalizes an IP address or a host name for use in a certificate.
fn subject_name(text: &str) -> Result<String, &'static str> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.to_ascii_lowercase();
    let is_host = machinery::names::is_dns1123_subdomain(name.strip_prefix("*.").unwrap_or(&name)).is_ok();
    is_host
        .then_some(name)
        .ok_or("must be an IP address or a host name, without scheme or port")
}
