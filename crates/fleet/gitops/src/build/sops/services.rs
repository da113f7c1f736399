//! The key services that a SOPS file can name: their URLs, and their credentials as `sops` takes them. Pure.

use machinery::json::text;
use serde_json::{Value, json};

/// The domains of Azure Key Vault. `sops` would follow the redirects of any other server.
const AZURE_VAULTS: [&str; 4] = [
    ".vault.azure.net",
    ".managedhsm.azure.net",
    ".vault.azure.cn",
    ".vault.usgovcloudapi.net",
];
const AZURE_AUTHORITIES: [&str; 3] = [
    "https://login.microsoftonline.com",
    "https://login.microsoftonline.us",
    "https://login.chinacloudapi.cn",
];

/// Environment variables.
pub(super) type Variables = Vec<(&'static str, String)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    Vault,
    Aws,
    Azure,
    Gcp,
}

/// Each service with its field in a file's metadata, and its key in the Secret.
pub(super) const SERVICES: [(Service, &str, &str); 4] = [
    (Service::Vault, "hc_vault", "sops.vault-token"),
    (Service::Aws, "kms", "sops.aws-kms"),
    (Service::Azure, "azure_kv", "sops.azure-kv"),
    (Service::Gcp, "gcp_kms", "sops.gcp-kms"),
];

fn is_plain(text: &str, punctuation: &str) -> bool {
    text.chars()
        .all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}

impl Service {
    /// Returns the URL of a key in a file's metadata, unless `sops` might request another.
    pub(super) fn url(self, key: &Value) -> Option<String> {
        let field = |name: &str| text(&key[name]).trim_end_matches('/');
        let url = match self {
            Self::Vault => {
                let address = Some(field("vault_address"))
                    .filter(|it| it.starts_with("https://") || it.starts_with("http://"))?;
                format!(
                    "{address}/v1/{}/decrypt/{}",
                    field("engine_path"),
                    field("key_name")
                )
            }
            Self::Aws => {
                let [_, partition, _, region, _, _] = Vec::from_iter(field("arn").split(':'))[..] else {
                    return None;
                };
                let country = if partition == "aws-cn" { ".cn" } else { "" };
                is_plain(region, "-").then(|| format!("https://kms.{region}.amazonaws.com{country}/"))?
            }
            Self::Azure => {
                let host = field("vault_url")
                    .strip_prefix("https://")
                    .filter(|it| is_plain(it, ".-"))?;
                AZURE_VAULTS
                    .iter()
                    .any(|it| host.ends_with(it))
                    .then(|| format!("https://{host}/keys/{}", field("name")))?
            }
            Self::Gcp => format!("https://cloudkms.googleapis.com/v1/{}", field("resource_id")),
        };
        (is_plain(&url, ":/._-[]") && !url.contains("..")).then_some(url)
    }

    /// Reads static credentials in Flux's format. Other forms can name the hub's identity, its files, or any URL.
    pub(super) fn credentials(self, content: &str) -> Result<Variables, String> {
        // A parser's error could quote the content.
        let parsed = serde_json::from_str(content)
            .or_else(|_| codec::yaml::parse_one(content))
            .unwrap_or_default();
        let field = |name: &str| {
            let value = parsed[name].as_str().filter(|it| !it.is_empty());
            value
                .map(str::to_owned)
                .ok_or_else(|| format!("it must be YAML or JSON with the field {name}"))
        };
        Ok(match self {
            Self::Vault => vec![("VAULT_TOKEN", content.trim().to_owned())],
            Self::Aws => vec![
                ("AWS_ACCESS_KEY_ID", field("aws_access_key_id")?),
                ("AWS_SECRET_ACCESS_KEY", field("aws_secret_access_key")?),
                (
                    "AWS_SESSION_TOKEN",
                    field("aws_session_token").unwrap_or_default(),
                ),
            ],
            Self::Azure => {
                let authority = field("authorityHost").unwrap_or_else(|_| AZURE_AUTHORITIES[0].to_owned());
                if !AZURE_AUTHORITIES.contains(&authority.trim_end_matches('/')) {
                    return Err(format!(
                        "authorityHost must be one of {}",
                        AZURE_AUTHORITIES.join(", ")
                    ));
                }
                vec![
                    (
                        "AZURE_CLIENT_SECRET",
                        field("password").or(field("clientSecret"))?,
                    ),
                    ("AZURE_CLIENT_ID", field("appId").or(field("clientId"))?),
                    ("AZURE_TENANT_ID", field("tenant").or(field("tenantId"))?),
                    ("AZURE_AUTHORITY_HOST", authority),
                    // Prevents the fallback to a managed identity.
                    ("AZURE_TOKEN_CREDENTIALS", "EnvironmentCredential".to_owned()),
                ]
            }
            Self::Gcp => {
                let account = json!({
                    "type": "service_account", "private_key": field("private_key")?,
                    "private_key_id": field("private_key_id")?, "client_email": field("client_email")?,
                });
                vec![("GOOGLE_CREDENTIALS", account.to_string())]
            }
        })
    }

    /// Returns the variables by which a cloud gives a pod its identity.
    pub(super) fn identity_variables(self) -> Option<&'static [&'static str]> {
        match self {
            Self::Vault => None,
            Self::Aws => Some(&[
                "AWS_ROLE_ARN",
                "AWS_WEB_IDENTITY_TOKEN_FILE",
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            ]),
            Self::Azure => Some(&[
                "AZURE_CLIENT_ID",
                "AZURE_TENANT_ID",
                "AZURE_AUTHORITY_HOST",
                "AZURE_FEDERATED_TOKEN_FILE",
            ]),
            Self::Gcp => Some(&["GOOGLE_APPLICATION_CREDENTIALS"]),
        }
    }
}
