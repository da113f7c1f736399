//! The flags of the console.

use std::net::SocketAddr;
use std::path::PathBuf;

use ::console::{OidcSettings, Origin};
use clap::Args;
use standalone::OidcConfig;

use super::HubArgs;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    /// The scheduler's configuration, if it has one, so that placements are explained as it decides them.
    #[arg(long, value_name = "FILE")]
    pub(crate) scheduler_config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) serving: ServingArgs,
    #[command(flatten)]
    pub(crate) protocol: tombolo_node::tls::ProtocolArgs,
}

/// How the console is served, whichever command has the flags.
#[derive(Debug)]
pub(crate) struct Serving {
    /// What the names of the flags start with.
    pub(crate) prefix: &'static str,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) url: Option<Origin>,
    /// The files of the certificate and the key.
    pub(crate) tls: Option<(PathBuf, PathBuf)>,
    pub(crate) is_behind_tls_proxy: bool,
    pub(crate) oidc: Option<OidcSettings>,
}

/// All that have a public key. The provider's key decides which one applies.
const ALGORITHMS: [&str; 8] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384",
];

/// Defines the flags with a prefix, which clap cannot add to a flattened struct.
macro_rules! serving_args {
    ($name:ident, $prefix:literal) => {
        #[derive(Debug, Args)]
        #[command(next_help_heading = "Console")]
        pub(crate) struct $name {
            /// The address to serve the console on. Beyond loopback it needs a URL and TLS [default: 127.0.0.1:8480, or
            /// a free port if that is taken].
            #[arg(long = concat!($prefix, "listen"), value_name = "ADDR:PORT", value_parser = address)]
            console_listen: Option<SocketAddr>,
            /// The URL at which browsers reach the console, such as `https://fleet.example.com`.
            #[arg(long = concat!($prefix, "url"), value_name = "URL")]
            console_url: Option<Origin>,
            /// Serve the console over TLS with this PEM certificate. A changed file is read within 10 s.
            #[arg(long = concat!($prefix, "tls-cert-file"), value_name = "FILE", requires_all = ["console_key", "console_url"])]
            console_certificate: Option<PathBuf>,
            /// The key of that certificate.
            #[arg(long = concat!($prefix, "tls-private-key-file"), value_name = "FILE", requires = "console_certificate")]
            console_key: Option<PathBuf>,
            /// Serve plain HTTP beyond loopback, to an Ingress or another proxy that terminates TLS.
            #[arg(long = concat!($prefix, "behind-tls-proxy"), requires = "console_url", conflicts_with = "console_certificate")]
            console_behind_proxy: bool,
            /// Let users sign in at this OpenID Connect issuer. The console impersonates them. Its redirect URL is its
            /// own with the path /callback.
            #[arg(long = concat!($prefix, "oidc-issuer-url"), value_name = "URL", requires = "console_client")]
            console_issuer: Option<String>,
            /// The console's client ID at the issuer.
            #[arg(long = concat!($prefix, "oidc-client-id"), value_name = "ID", requires = "console_issuer")]
            console_client: Option<String>,
            /// A file with the client's secret, unless it is a public client.
            #[arg(long = concat!($prefix, "oidc-client-secret-file"), value_name = "FILE", requires = "console_issuer")]
            console_secret: Option<PathBuf>,
            /// The CA bundle that verifies the issuer's certificate [default: the system's].
            #[arg(
                long = concat!($prefix, "oidc-ca-file"), value_name = "FILE", requires = "console_issuer",
                value_parser = |path: &str| std::fs::read_to_string(path)
            )]
            console_ca: Option<String>,
            /// The scopes to request besides openid [default: those of email, profile, groups and offline_access that
            /// the issuer lists].
            #[arg(long = concat!($prefix, "oidc-scopes"), value_name = "SCOPE", value_delimiter = ',', requires = "console_issuer")]
            console_scopes: Vec<String>,
            /// The claim to use as the user name.
            #[arg(long = concat!($prefix, "oidc-username-claim"), value_name = "CLAIM", default_value = "email")]
            console_username_claim: String,
            /// A prefix for user names, `-` for none [default: the issuer and `#`; none for the claim `email`].
            #[arg(long = concat!($prefix, "oidc-username-prefix"), value_name = "PREFIX")]
            console_username_prefix: Option<String>,
            /// The claim to use as the user's groups.
            #[arg(long = concat!($prefix, "oidc-groups-claim"), value_name = "CLAIM", default_value = "groups")]
            console_groups_claim: String,
            /// A prefix for group names.
            #[arg(long = concat!($prefix, "oidc-groups-prefix"), value_name = "PREFIX")]
            console_groups_prefix: Option<String>,
            /// Keep only these of a user's groups, named with their prefix. A trailing `*` matches anything.
            #[arg(long = concat!($prefix, "oidc-groups"), value_name = "GROUP", value_delimiter = ',')]
            console_groups: Vec<String>,
        }

        impl From<&$name> for Serving {
            fn from(args: &$name) -> Self {
                let oidc = args.console_issuer.clone().zip(args.console_client.clone());
                let oidc = oidc.map(|(issuer, client_id)| OidcSettings {
                    tokens: OidcConfig {
                        issuer,
                        client_id,
                        ca_pem: args.console_ca.clone(),
                        algorithms: ALGORITHMS.iter().filter_map(|it| it.parse().ok()).collect(),
                        username_claim: args.console_username_claim.clone(),
                        username_prefix: args.console_username_prefix.clone().unwrap_or_default(),
                        groups_claim: Some(args.console_groups_claim.clone()),
                        groups_prefix: args.console_groups_prefix.clone().unwrap_or_default(),
                        required_claims: Vec::new(),
                    },
                    client_secret_file: args.console_secret.clone(),
                    groups: args.console_groups.clone(),
                    scopes: args.console_scopes.clone(),
                });
                Self {
                    prefix: concat!("--", $prefix),
                    listen: args.console_listen,
                    url: args.console_url.clone(),
                    tls: args.console_certificate.clone().zip(args.console_key.clone()),
                    is_behind_tls_proxy: args.console_behind_proxy,
                    oidc,
                }
            }
        }
    };
}

serving_args!(ServingArgs, "");
serving_args!(UpConsoleArgs, "console-");

fn address(text: &str) -> Result<SocketAddr, &'static str> {
    let literal = text.replacen("localhost:", "127.0.0.1:", 1);
    literal
        .parse()
        .map_err(|_| "expected an address such as 127.0.0.1:8480")
}

impl Serving {
    /// Refuses to send sessions over a network in clear.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        let (prefix, has_tls) = (self.prefix, self.tls.is_some() || self.is_behind_tls_proxy);
        if let Some(address) = self.listen.filter(|it| !it.ip().is_loopback() && !has_tls) {
            anyhow::bail!(
                "{prefix}listen {address}: beyond loopback the console needs {prefix}url, and {prefix}tls-cert-file or \
                 {prefix}behind-tls-proxy"
            );
        }
        if let Some(url) = self.url.as_ref().filter(|it| has_tls && !it.is_https()) {
            anyhow::bail!("{prefix}url {url}: with TLS it must start with https");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        serving: ServingArgs,
    }

    #[test]
    fn plain_http_stays_on_loopback_unless_a_proxy_is_declared() {
        for (flags, is_valid) in [
            ("--listen localhost:1", true),
            ("--listen 0.0.0.0:1", false),
            ("--listen 0.0.0.0:1 --url https://a", false),
            ("--listen 0.0.0.0:1 --url https://a --behind-tls-proxy", true),
            (
                "--listen 0.0.0.0:1 --url http://localhost --behind-tls-proxy",
                false,
            ),
            (
                "--listen [::]:1 --url https://a --tls-cert-file c --tls-private-key-file k",
                true,
            ),
        ] {
            let parsed = Flags::parse_from(["console"].into_iter().chain(flags.split(' ')));
            assert_eq!(
                Serving::from(&parsed.serving).validate().is_ok(),
                is_valid,
                "{flags}"
            );
        }
    }
}
