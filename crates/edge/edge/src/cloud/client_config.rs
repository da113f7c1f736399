//! The CA and the node's credential as one comparable value, and the clients built from it.

use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_client::{BoxError, Client, ConfigOverrides, Kubeconfig};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};

/// The kubeconfig user fields that hold a file path. Each has an inline variant with the suffix `-data`.
const CERTIFICATE_FIELDS: [&str; 2] = ["client-certificate", "client-key"];

/// The CA, connection settings and node credential for the API servers.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct ClientConfig {
    /// The cluster CA, PEM.
    pub(crate) ca_pem: String,
    /// A kubeconfig's user, with its certificate and key inline.
    pub(crate) user: Value,
    tls_server_name: Option<String>,
    proxy_url: Option<String>,
    /// Whether to ignore `HTTPS_PROXY`, which leads to the cloud and not to the site's other nodes.
    is_direct: bool,
}

impl fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientConfig")
    }
}

impl ClientConfig {
    /// Authenticates with PEM data that holds both a client certificate and its key.
    pub(crate) fn with_certificate(ca_pem: &str, pem: &str) -> Self {
        let data = STANDARD.encode(pem);
        Self {
            ca_pem: ca_pem.to_owned(),
            user: json!({"client-certificate-data": data, "client-key-data": data}),
            ..Self::default()
        }
    }

    /// Authenticates with a bearer token.
    pub(crate) fn with_token(ca_pem: &str, token: &str) -> Self {
        Self {
            ca_pem: ca_pem.to_owned(),
            user: json!({"token": token}),
            ..Self::default()
        }
    }

    /// Reads a kubeconfig's current context, and also returns its server. The CA is empty if the context has none.
    pub(crate) fn from_kubeconfig(path: &Path) -> Result<(Self, String), BoxError> {
        let mut config = Kubeconfig::read(&[path.to_owned()])?.with_server_path(
            &ConfigOverrides::default(),
            "",
            "node",
        )?;
        let mut cluster = config["clusters"][0]["cluster"].take();
        let mut user = config["users"][0]["user"].take();
        inline_file(&mut cluster, "certificate-authority")?;
        for field in CERTIFICATE_FIELDS {
            inline_file(&mut user, field)?;
        }
        let text = |field: &str| cluster[field].as_str().map(str::to_owned);
        let ca = text("certificate-authority-data").unwrap_or_default();
        let ca = STANDARD.decode(ca.replace(['\r', '\n'], ""));
        let ca = ca.map_err(|_| "certificate-authority-data is not base64")?;
        let client_config = Self {
            ca_pem: String::from_utf8_lossy(&ca).into_owned(),
            user,
            tls_server_name: text("tls-server-name"),
            proxy_url: text("proxy-url"),
            is_direct: false,
        };
        Ok((client_config, text("server").unwrap_or_default()))
    }

    /// A client of an API server with the node's credential.
    pub(crate) fn client(&self, server: &str) -> Result<Client, BoxError> {
        let connect = if self.is_direct {
            Client::direct
        } else {
            Client::from_config
        };
        Ok(connect(self.kube_config(server)?)?)
    }

    /// Whether a server is reached through a web proxy.
    pub(crate) fn is_proxied(&self, server: &str) -> bool {
        self.kube_config(server)
            .is_ok_and(|config| Client::is_proxied(&config))
    }

    fn kube_config(&self, server: &str) -> Result<kube::Config, BoxError> {
        let mut config = kube::Config::new(server.parse()?);
        let cas =
            CertificateDer::pem_slice_iter(self.ca_pem.as_bytes()).map(|der| der.map(|der| der.to_vec()));
        let cas = cas
            .collect::<Result<Vec<_>, _>>()
            .ok()
            .filter(|cas| !cas.is_empty());
        config.root_cert = Some(cas.ok_or("the cluster CA is missing or not a PEM certificate")?);
        if !self.user.is_null() {
            // Drop serde's error, which may quote a secret.
            let user = serde_json::from_value(self.user.clone());
            config.auth_info = user.map_err(|_| "the kubeconfig's user cannot be read")?;
        }
        config.tls_server_name.clone_from(&self.tls_server_name);
        config.proxy_url = self.proxy_url.as_deref().map(str::parse).transpose()?;
        config.disable_compression = true;
        Ok(config)
    }

    /// Returns a copy with the credential of `other`.
    pub(crate) fn with_user_of(&self, other: Self) -> Self {
        Self {
            user: other.user,
            ..self.clone()
        }
    }

    /// The client certificate; empty if there is none.
    pub(crate) fn certificate_pem(&self) -> Vec<u8> {
        let data = self.user["client-certificate-data"].as_str().unwrap_or_default();
        STANDARD
            .decode(data.replace(['\r', '\n'], ""))
            .unwrap_or_default()
    }

    /// Returns a copy without a credential.
    pub(super) fn anonymous(&self) -> Self {
        Self {
            user: Value::Null,
            ..self.clone()
        }
    }

    /// Returns a copy for connections to other nodes, with the client certificate as its only credential. A token is
    /// left out, because the receiving node could reuse it.
    pub(super) fn for_peer(&self) -> Self {
        let fields = CERTIFICATE_FIELDS.map(|field| format!("{field}-data"));
        let fields = fields.map(|field| (field.clone(), self.user[&field].clone()));
        Self {
            ca_pem: self.ca_pem.clone(),
            user: Value::from_iter(fields.into_iter().filter(|(_, value)| !value.is_null())),
            is_direct: true,
            ..Self::default()
        }
    }
}

/// Replaces a field that names a file with its `-data` counterpart, so that a rotated file compares as different.
fn inline_file(entry: &mut Value, field: &str) -> Result<(), String> {
    let data_field = format!("{field}-data");
    let file = entry.as_object_mut().and_then(|entry| entry.remove(field));
    if let Some(Value::String(file)) = file
        && entry[&data_field].is_null()
    {
        let bytes = std::fs::read(&file).map_err(|error| format!("{field} {file}: {error}"))?;
        entry[&data_field] = STANDARD.encode(bytes).into();
    }
    Ok(())
}
