//! Builds the registration request, parses the hub's decision and encodes the Secret that stores it. Pure.

use fleet_api::clusters::ClusterRegistrationRequest;
use fleet_api::{clusters, labels, names, secret};
use machinery::meta;
use serde_json::{Value, json};

use crate::config::Config;
use crate::hub::Credential;

/// The hub's decision on a registration request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// There is no decision yet, or it is incomplete.
    Pending,
    /// The request is approved, but the hub has withdrawn the credential because an agent with this ID is reporting.
    InUse,
    Approved(Membership),
    /// Not approved, for this reason. The hub may still approve it later.
    Rejected(String),
}

/// What an approved member gets from the hub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The cluster namespace.
    pub namespace: String,
    /// The name of the ManagedCluster. Empty if the status predates that field.
    pub cluster: String,
    pub credential: Credential,
}

/// Builds the ClusterRegistrationRequest.
pub fn request(config: &Config, cluster_id: &str, cluster_name: &str) -> Value {
    let mut request = json!({
        "apiVersion": clusters::REGISTRATION_REQUESTS.api_version(),
        "kind": clusters::REGISTRATION_REQUESTS.kind,
        "metadata": {
            "name": names::for_cluster(cluster_id),
            "labels": {
                labels::REGISTERED_BY: labels::CREATED_BY_AGENT,
                labels::CLUSTER_ID: cluster_id,
                labels::CLUSTER_NAME: cluster_name,
            },
        },
        "spec": {
            "clusterId": cluster_id,
            "clusterName": cluster_name,
            "clusterType": config.cluster_type,
            "syncMode": config.sync_mode.as_str(),
        },
    });
    if let Some(namespace) = &config.cluster_namespace {
        request["spec"]["clusterNamespace"] = json!(namespace);
    }
    if !config.cluster_labels.is_empty() {
        request["spec"]["clusterLabels"] = json!(config.cluster_labels);
    }
    request
}

/// Parses the hub's decision from a request's status.
pub fn decision(request: &Value) -> Decision {
    let status = fleet_api::clusters::ClusterRegistrationRequest::view(request).status();
    match status.result().unwrap_or_default() {
        "" => match status.error_message().unwrap_or_default() {
            "" => Decision::Pending,
            message => Decision::Rejected(message.to_owned()),
        },
        "Approved"
            if status.token().is_null() && !status.dedicated_namespace().unwrap_or_default().is_empty() =>
        {
            Decision::InUse
        }
        "Approved" => {
            let (Some(token), Some(ca)) = (
                secret::decode(status.token()),
                secret::decode(status.ca_certificate()),
            ) else {
                return Decision::Pending;
            };
            let Ok(token) = String::from_utf8(token) else {
                return Decision::Rejected(
                    "the token in the registration status is not valid UTF-8".to_owned(),
                );
            };
            if status.dedicated_namespace().unwrap_or_default().is_empty() || token.is_empty() {
                return Decision::Pending;
            }
            Decision::Approved(Membership {
                namespace: status.dedicated_namespace().unwrap_or_default().to_owned(),
                cluster: status.managed_cluster_name().unwrap_or_default().to_owned(),
                credential: Credential {
                    token,
                    ca: Some(ca).filter(|ca| !ca.is_empty()),
                },
            })
        }
        other => Decision::Rejected(match status.error_message().unwrap_or_default() {
            "" => other.to_owned(),
            message => format!("{other}: {message}"),
        }),
    }
}

/// The name under which a request was approved, if the agent is configured with another one.
pub fn approved_under_other_name<'a>(config: &Config, request: &'a Value) -> Option<&'a str> {
    let (configured, approved) = (
        config.cluster_name.as_deref()?,
        ClusterRegistrationRequest::view(request).spec().cluster_name()?,
    );
    // The label keeps the requested name when an operator renames a pending request.
    let is_same = configured == approved || meta::label(request, labels::CLUSTER_NAME) == Some(configured);
    (ClusterRegistrationRequest::view(request).status().result() == Some("Approved") && !is_same)
        .then_some(approved)
}

/// Builds the Secret that stores a membership in the member.
pub fn credential_secret(
    config: &Config,
    cluster_id: &str,
    cluster_name: &str,
    membership: &Membership,
) -> Value {
    let Membership {
        namespace,
        cluster: _,
        credential,
    } = membership;
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque",
        "metadata": {
            "name": names::PARENT_CLUSTER_SECRET,
            "namespace": config.namespace,
            "labels": {
                labels::BOOTSTRAPPING: labels::CREDENTIALS_AUTO,
                labels::CLUSTER_ID: cluster_id,
                labels::CLUSTER_NAME: cluster_name,
            },
        },
        "data": {
            "ca.crt": secret::encode(credential.ca.as_deref().unwrap_or_default()),
            "token": secret::encode(&credential.token),
            "namespace": secret::encode(namespace),
            names::ADVERTISE_URL_KEY: secret::encode(&config.hub_url),
        },
    })
}

/// Parses a stored membership. Returns `None` if it is incomplete or for another hub.
pub fn load(config: &Config, cluster_id: &str, secret: &Value) -> Option<Membership> {
    let (url, membership) = load_with_url(cluster_id, secret)?;
    (url == config.hub_url).then_some(membership)
}

/// Parses a stored membership and the hub URL that it was last used with.
pub fn load_with_url(cluster_id: &str, stored: &Value) -> Option<(String, Membership)> {
    let text = |field: &str| secret::text(stored, field);
    // A different ID means that the Lease was recreated, which makes this a new cluster.
    let same_cluster = meta::label(stored, labels::CLUSTER_ID).is_none_or(|id| id == cluster_id);
    if !same_cluster {
        return None;
    }
    let membership = Membership {
        namespace: text("namespace")?,
        cluster: String::new(),
        credential: Credential {
            token: text("token")?,
            ca: secret::bytes(stored, "ca.crt"),
        },
    };
    Some((text(names::ADVERTISE_URL_KEY)?, membership))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        let mut config = Config::new("https://parent:6443", "abcdef.0123456789abcdef", "host_1");
        config.cluster_labels.insert("region".into(), "north".into());
        config
    }

    fn approved() -> Value {
        json!({"status": {"result": "Approved", "dedicatedNamespace": "clusternet-x7k2p", "managedClusterName": "edge-7",
            "token": secret::encode("t"), "caCertificate": secret::encode("pem")}})
    }

    #[test]
    fn builds_the_request_in_clusternets_format() {
        let request = request(&config(), "id-1", "edge-7");
        assert_eq!(request["metadata"]["name"], "clusternet-id-1");
        assert_eq!(
            request["metadata"]["labels"]["clusters.clusternet.io/registered-by"],
            "clusternet-agent"
        );
        assert_eq!(
            request["spec"],
            json!({"clusterId": "id-1", "clusterName": "edge-7", "clusterType": "StandardCluster", "syncMode": "Pull", "clusterLabels": {"region": "north"}})
        );
    }

    #[test]
    fn approval_requires_a_credential() {
        assert_eq!(decision(&json!({})), Decision::Pending);
        let Decision::Approved(membership) = decision(&approved()) else {
            panic!("expected Approved")
        };
        assert_eq!(membership.credential.token, "t");
        let mut withdrawn = approved();
        withdrawn["status"]["token"] = Value::Null;
        assert_eq!(decision(&withdrawn), Decision::InUse);
        for field in ["caCertificate", "dedicatedNamespace"] {
            let mut early = approved();
            early["status"].as_object_mut().unwrap().remove(field);
            assert_eq!(decision(&early), Decision::Pending, "without {field}");
        }
        let open = json!({"status": {"errorMessage": "the name is taken"}});
        assert_eq!(
            decision(&open),
            Decision::Rejected("the name is taken".to_owned())
        );
        let denied = json!({"status": {"result": "Denied", "errorMessage": "wrong name"}});
        assert_eq!(
            decision(&denied),
            Decision::Rejected("Denied: wrong name".to_owned())
        );
    }

    #[test]
    fn loads_a_membership_only_for_the_same_hub_and_cluster() {
        let Decision::Approved(membership) = decision(&approved()) else {
            panic!("expected Approved")
        };
        let secret = credential_secret(&config(), "id-1", "edge-7", &membership);
        let mut expected = membership.clone();
        expected.cluster.clear();
        assert_eq!(load(&config(), "id-1", &secret), Some(expected));
        assert_eq!(load(&config(), "id-2", &secret), None);
        let mut other_hub = config();
        other_hub.hub_url = "https://other".to_owned();
        assert_eq!(load(&other_hub, "id-1", &secret), None);
        let mut empty = secret;
        empty["data"]["token"] = json!("");
        assert_eq!(load(&config(), "id-1", &empty), None);
    }
}
