//! Points the API server at the webhooks: their two configurations, and the conversion of the CRDs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use edge_api::CONVERSION_PATH;
use edge_api::builtin::{CRDS, MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS};
use k8s_client::{Client, Error, Patch};
use machinery::json::list;
use machinery::patch::merge_diff;
use serde_json::{Value, json};

use crate::Config;
use crate::install::{CONVERTED_CRDS, MUTATING_CONFIGURATION, VALIDATING_CONFIGURATION};

/// How the API server reaches the webhooks.
#[derive(Debug, Clone)]
pub enum Endpoint {
    /// Through port 443 of the Service with this name, in the working namespace.
    Service(String),
    /// Directly, by URL.
    Url {
        /// A DNS name or an IP address.
        host: String,
        port: u16,
    },
}

impl Endpoint {
    /// The SAN that the serving certificate must have.
    pub(super) fn host(&self, namespace: &str) -> String {
        match self {
            Self::Service(name) => format!("{name}.{namespace}.svc"),
            Self::Url { host, .. } => host.clone(),
        }
    }

    fn client_config(&self, namespace: &str, path: &str, ca_bundle: &str) -> Value {
        match self {
            Self::Service(name) => {
                json!({"caBundle": ca_bundle, "service": {"namespace": namespace, "name": name, "path": path, "port": 443}})
            }
            Self::Url { host, port } => {
                let host = if host.contains(':') {
                    format!("[{host}]")
                } else {
                    host.clone()
                };
                json!({"caBundle": ca_bundle, "url": format!("https://{host}:{port}{path}")})
            }
        }
    }
}

/// Registers the webhooks, writing only changed objects. A CRD that is not installed is skipped.
pub(super) async fn register(
    client: &Client,
    config: &Config,
    endpoint: &Endpoint,
    ca_pem: &str,
) -> Result<(), Error> {
    let ca_bundle = STANDARD.encode(ca_pem);
    let client_config = |path: &str| endpoint.client_config(&config.working_namespace, path, &ca_bundle);
    let conversion = json!({
        "strategy": "Webhook",
        "webhook": {"clientConfig": client_config(CONVERSION_PATH), "conversionReviewVersions": ["v1", "v1beta1"]},
    });
    for name in CONVERTED_CRDS {
        if let Some(crd) = client.get_opt(&CRDS, None, name).await?
            && crd["spec"]["conversion"] != conversion
        {
            let patch = json!({"spec": {"conversion": merge_diff(&crd["spec"]["conversion"], &conversion)}});
            client
                .patch(&CRDS, None, name, None, Patch::Merge, &patch)
                .await?;
        }
    }
    for (resource, name) in [
        (MUTATING_WEBHOOKS, MUTATING_CONFIGURATION),
        (VALIDATING_WEBHOOKS, VALIDATING_CONFIGURATION),
    ] {
        let enabled = config
            .enabled_webhooks()
            .filter(|it| it.is_mutating() == (resource == MUTATING_WEBHOOKS));
        let webhooks: Vec<Value> = enabled
            .map(|it| it.configuration_entry(client_config(&it.path())))
            .collect();
        // Update an existing configuration with a merge patch, which replaces the whole list, including Yurt-Manager's
        // entries. Create a missing one with server-side apply, because RBAC rules that are restricted to a name do
        // not allow a plain create.
        let patch = match client.get_opt(&resource, None, name).await? {
            Some(stored) if list(&stored["webhooks"]) == webhooks => continue,
            Some(_) => Patch::Merge,
            None => Patch::Apply {
                manager: edge_api::SERVICE_ACCOUNT.to_owned(),
                force: true,
            },
        };
        let object = json!({
            "apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": name}, "webhooks": webhooks,
        });
        client.patch(&resource, None, name, None, patch, &object).await?;
        tracing::info!(name, "updated the webhook configuration");
    }
    Ok(())
}
