//! The OpenID Connect flags of `up` and `kubeconfig`, and those of the audit log, named as in kube-apiserver.

use std::path::PathBuf;

use clap::Args;
use jiff::SignedDuration;
use standalone::{AuditPolicy, AuditSettings, OidcConfig, Rotation, SigningAlgorithm};

#[derive(Debug, Args)]
#[group(requires_all = ["oidc_issuer_url", "oidc_client_id"])]
pub(super) struct OidcArgs {
    /// Accept ID tokens of this OpenID Connect issuer.
    #[arg(long, value_name = "URL", value_parser = issuer)]
    oidc_issuer_url: Option<String>,
    /// The client ID that tokens must have as their audience.
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// The CA bundle that verifies the issuer's certificate [default: the system's].
    #[arg(long, value_name = "FILE", value_parser = |path: &str| std::fs::read_to_string(path))]
    oidc_ca_file: Option<String>,
    /// The accepted signing algorithms.
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "RS256")]
    oidc_signing_algs: Vec<SigningAlgorithm>,
    /// The claim to use as the user name.
    #[arg(long, value_name = "CLAIM", default_value = "sub")]
    oidc_username_claim: String,
    /// A prefix for user names, `-` for none [default: the issuer and `#`; none for the claim `email`].
    #[arg(long, value_name = "PREFIX")]
    oidc_username_prefix: Option<String>,
    /// The claim to use as the user's groups.
    #[arg(long, value_name = "CLAIM")]
    oidc_groups_claim: Option<String>,
    /// A prefix for group names. Without one, the issuer can grant `system:masters`.
    #[arg(long, value_name = "PREFIX")]
    oidc_groups_prefix: Option<String>,
    /// A claim and value that tokens must have. May be repeated.
    #[arg(long, value_name = "CLAIM=VALUE", value_parser = claim)]
    oidc_required_claim: Vec<(String, String)>,
}

impl OidcArgs {
    pub(super) fn into_config(self) -> Option<OidcConfig> {
        Some(OidcConfig {
            issuer: self.oidc_issuer_url?,
            client_id: self.oidc_client_id?,
            ca_pem: self.oidc_ca_file,
            algorithms: self.oidc_signing_algs,
            username_claim: self.oidc_username_claim,
            username_prefix: self.oidc_username_prefix.unwrap_or_default(),
            groups_claim: self.oidc_groups_claim,
            groups_prefix: self.oidc_groups_prefix.unwrap_or_default(),
            required_claims: self.oidc_required_claim,
        })
    }
}

#[derive(Debug, Args)]
#[group(requires = "oidc")]
pub(crate) struct OidcLoginArgs {
    /// For a person who signs in with the `kubectl oidc-login` plugin. It holds no credential. With CLUSTER, it reaches that
    /// member under the person's own identity.
    #[arg(long, requires_all = ["oidc_issuer_url", "oidc_client_id"], conflicts_with_all = ["search", "node", "templates"])]
    oidc: bool,
    /// With --oidc: the issuer that the hub trusts.
    #[arg(long, value_name = "URL", value_parser = issuer)]
    oidc_issuer_url: Option<String>,
    /// With --oidc: the client ID that the hub expects.
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// With --oidc: further scopes, separated by commas, such as `email,groups`.
    #[arg(long, value_name = "SCOPE", value_delimiter = ',')]
    oidc_extra_scope: Vec<String>,
    /// With --oidc: the hub's API server as people reach it [default: as in your kubeconfig].
    #[arg(long, value_name = "URL")]
    parent_url: Option<cli::HubUrl>,
    /// With --oidc: the CA (PEM) of its certificate [default: with --parent-url the system's, or else your kubeconfig's].
    #[arg(long, value_name = "FILE", value_parser = ca_file)]
    parent_ca: Option<String>,
}

impl OidcLoginArgs {
    pub(crate) fn into_login(self) -> Option<cli::OidcLogin> {
        Some(cli::OidcLogin {
            issuer_url: self.oidc_issuer_url.filter(|_| self.oidc)?,
            client_id: self.oidc_client_id?,
            extra_scopes: self.oidc_extra_scope,
            server: self.parent_url.map(|it| it.as_str().to_owned()),
            ca: self.parent_ca.map(String::into_bytes),
        })
    }
}

/// Reads the certificates of a PEM file, without the private key that it may also hold.
pub(super) fn ca_file(path: &str) -> anyhow::Result<String> {
    let text = String::from_utf8_lossy(&std::fs::read(path)?).into_owned();
    fleet_api::agent_cas::certificates(&text)
        .ok_or_else(|| anyhow::anyhow!("it is not a complete PEM certificate"))
}

fn issuer(url: &str) -> Result<String, &'static str> {
    let is_plain = url.starts_with("https://") && !url.contains(['?', '#', '@']);
    is_plain
        .then(|| url.to_owned())
        .ok_or("must begin with https:// and have no user, query or fragment")
}

fn claim(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected CLAIM=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[derive(Debug, Args)]
#[group(requires_all = ["audit_policy_file", "audit_log_path"])]
pub(super) struct AuditArgs {
    /// The audit policy file (audit.k8s.io/v1 Policy).
    #[arg(long, value_name = "FILE", value_parser = policy)]
    audit_policy_file: Option<AuditPolicy>,
    /// The audit log file, one event per line; `-` is standard output.
    #[arg(long, value_name = "FILE")]
    audit_log_path: Option<PathBuf>,
    /// The size at which the audit log is rotated.
    #[arg(long, value_name = "MIB", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    audit_log_maxsize: u32,
    /// The number of rotated files to keep; 0 keeps all.
    #[arg(long, value_name = "N", default_value_t = 0)]
    audit_log_maxbackup: usize,
    /// How long to keep rotated files; 0 for no limit.
    #[arg(long, value_name = "DAYS", default_value_t = 0)]
    audit_log_maxage: u32,
}

impl AuditArgs {
    pub(super) fn into_settings(self) -> Option<AuditSettings> {
        let (backups, days) = (self.audit_log_maxbackup, i64::from(self.audit_log_maxage));
        Some(AuditSettings {
            policy: self.audit_policy_file?,
            path: self.audit_log_path?,
            rotation: Rotation {
                max_bytes: u64::from(self.audit_log_maxsize) << 20,
                max_backups: (backups > 0).then_some(backups),
                max_age: (days > 0).then(|| SignedDuration::from_hours(24 * days)),
            },
        })
    }
}

fn policy(path: &str) -> anyhow::Result<AuditPolicy> {
    Ok(AuditPolicy::parse(&std::fs::read_to_string(path)?)?)
}
