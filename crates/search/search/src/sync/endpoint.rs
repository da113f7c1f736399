//! Builds a client for a PediaCluster from its spec and Secrets.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_client::{Client, ConfigOverrides, Kubeconfig};
use search_api::{ManagedClusterRef, PediaClusterSpec, SecretKey};
use serde_json::{Value, json};

use crate::Config;

/// A cluster's address and credential.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A parsed kubeconfig.
    Kubeconfig(Value),
    /// A member of this fleet.
    Member(ManagedClusterRef),
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Endpoint")
    }
}

impl Endpoint {
    /// Chooses among a spec's credentials in Clusterpedia's order. The error names a field and never holds its value.
    pub(crate) fn from_spec(
        spec: &PediaClusterSpec,
        secret: &dyn Fn(&str) -> Option<Arc<Value>>,
        config: &Config,
    ) -> Result<Self, String> {
        if let Some(member) = &spec.managed_cluster {
            return Ok(Self::Member(member.clone()));
        }
        let mut spec = spec.clone();
        if let Some(from) = spec
            .authentication_from
            .take()
            .filter(|_| spec.kubeconfig.is_empty() && !has_credential(&spec))
        {
            if !config.gates.cluster_authentication_from_secret {
                return Err(
                    "authenticationFrom needs the feature gate ClusterAuthenticationFromSecret".to_owned(),
                );
            }
            let read = |field: &str, key: &Option<SecretKey>| {
                let Some(SecretKey { name, key }) = key else {
                    return Ok(String::new());
                };
                let error_prefix = format!("authenticationFrom.{field}: Secret {}/{name}", config.namespace);
                let secret = secret(name).ok_or_else(|| format!("{error_prefix} is not found"))?;
                let value = secret["data"][key].as_str().filter(|value| !value.is_empty());
                value
                    .map(str::to_owned)
                    .ok_or_else(|| format!("{error_prefix} has no value for the key {key:?}"))
            };
            spec.kubeconfig = read("kubeconfig", &from.kubeconfig)?;
            if spec.kubeconfig.is_empty() {
                (spec.token_data, spec.ca_data) = (read("token", &from.token)?, read("ca", &from.ca)?);
                (spec.cert_data, spec.key_data) = (read("cert", &from.cert)?, read("key", &from.key)?);
            }
        }
        if spec.kubeconfig.is_empty() {
            return kubeconfig_from_fields(&spec).map(Self::Kubeconfig);
        }
        // The parser's error is dropped, because it may quote credentials from the kubeconfig.
        let kubeconfig = codec::yaml::parse_one(&decode_base64_field("kubeconfig", &spec.kubeconfig)?)
            .ok()
            .filter(Value::is_object);
        let kubeconfig = kubeconfig.ok_or("kubeconfig is not a YAML or JSON object")?;
        if !config.allow_unsafe_kubeconfigs {
            search_api::check_kubeconfig(&kubeconfig).map_err(|error| error.to_string())?;
        }
        Ok(Self::Kubeconfig(kubeconfig))
    }
}

fn has_credential(spec: &PediaClusterSpec) -> bool {
    !spec.token_data.is_empty() || !(spec.cert_data.is_empty() || spec.key_data.is_empty())
}

pub(super) fn decode_base64_field(field: &str, base64: &str) -> Result<String, String> {
    let bytes = STANDARD
        .decode(base64)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    bytes.ok_or_else(|| format!("{field} is not text in base64"))
}

/// Without `caData` the server is not verified, as in Clusterpedia.
pub(super) fn kubeconfig_from_fields(spec: &PediaClusterSpec) -> Result<Value, String> {
    if spec.apiserver.is_empty() {
        return Err("one of kubeconfig, apiserver and managedCluster is required".to_owned());
    }
    if !has_credential(spec) {
        return Err("apiserver needs tokenData, or certData and keyData".to_owned());
    }
    let scheme = if spec.apiserver.contains("://") {
        ""
    } else {
        "https://"
    };
    let mut cluster = json!({"server": format!("{scheme}{}", spec.apiserver)});
    match spec.ca_data.as_str() {
        "" => cluster["insecure-skip-tls-verify"] = json!(true),
        data => cluster["certificate-authority-data"] = json!(data),
    }
    let mut user = json!({});
    if !spec.token_data.is_empty() {
        user["token"] = json!(decode_base64_field("tokenData", &spec.token_data)?.trim());
    }
    if !spec.cert_data.is_empty() && !spec.key_data.is_empty() {
        (user["client-certificate-data"], user["client-key-data"]) =
            (json!(spec.cert_data), json!(spec.key_data));
    }
    Ok(json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "member",
        "clusters": [{"name": "member", "cluster": cluster}], "users": [{"name": "member", "user": user}],
        "contexts": [{"name": "member", "context": {"cluster": "member", "user": "member"}}],
    }))
}

/// A client of a kubeconfig's current context.
pub(crate) async fn client(kubeconfig: &Value) -> Result<Client, k8s_client::Error> {
    let kubeconfig = Kubeconfig::from_value(kubeconfig.clone())?;
    Ok(kubeconfig.resolve(&ConfigOverrides::default()).await?.client)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(mut spec: Value, config: &Config) -> Result<Value, String> {
        spec["syncResources"] = json!([]);
        let secret = |name: &str| {
            (name == "s").then(|| Arc::new(json!({"data": {"token": STANDARD.encode("stored\n")}})))
        };
        match Endpoint::from_spec(&serde_json::from_value(spec).unwrap(), &secret, config)? {
            Endpoint::Kubeconfig(kubeconfig) => Ok(kubeconfig["users"][0]["user"].clone()),
            Endpoint::Member(member) => Ok(json!(member.name)),
        }
    }

    #[test]
    fn credentials_are_chosen_in_order() {
        let kubeconfig = STANDARD.encode("users: [{name: u, user: {token: whole}}]");
        let (token, from) = (
            STANDARD.encode("own"),
            json!({"token": {"name": "s", "key": "token"}}),
        );
        for (spec, expected) in [
            (
                json!({"kubeconfig": kubeconfig, "apiserver": "a", "tokenData": token}),
                "whole",
            ),
            (
                json!({"apiserver": "a", "tokenData": token, "authenticationFrom": from}),
                "own",
            ),
            (
                json!({"apiserver": "a", "certData": token, "authenticationFrom": from}),
                "stored",
            ),
        ] {
            assert_eq!(endpoint(spec, &Config::default()).unwrap()["token"], expected);
        }
    }

    #[test]
    fn errors_name_the_field_without_leaking_secrets() {
        let from = |name: &str, key: &str| json!({"apiserver": "a", "authenticationFrom": {"token": {"name": name, "key": key}}});
        let exec =
            json!({"kubeconfig": STANDARD.encode("users: [{name: u, user: {exec: {command: hunter2}}}]")});
        for (spec, expected) in [
            (json!({}), "is required"),
            (json!({"apiserver": "a"}), "needs tokenData"),
            (
                json!({"kubeconfig": STANDARD.encode("hunter2: [")}),
                "kubeconfig is not",
            ),
            (from("gone", "token"), "clusterpedia-system/gone is not found"),
            (from("s", "other"), "no value for the key \"other\""),
            (exec.clone(), "exec"),
        ] {
            let error = endpoint(spec, &Config::default()).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        assert!(
            endpoint(
                exec,
                &Config {
                    allow_unsafe_kubeconfigs: true,
                    ..Config::default()
                }
            )
            .is_ok()
        );
    }
}
