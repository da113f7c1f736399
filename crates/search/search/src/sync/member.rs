//! Connects to a fleet member, through the hub's proxy if the member has a tunnel.
//!
//! The token that the member's agent publishes has write access. Search therefore exchanges it for a token of the
//! read-only ServiceAccount that `join` creates.
//!
//! The published token is still used in two cases. One is a member that lacks the read-only account. The other is a
//! resource that is selected for the whole fleet but that the account may not read, because the hub cannot change a
//! member's RBAC.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_client::Client;
use machinery::{ApiResource, meta};
use search_api::{MANAGED_CLUSTERS, ManagedClusterRef, PediaClusterSpec};
use serde_json::{Value, json};

use super::cluster::Connection;
use super::health::LinkType;
use super::{SECRETS, endpoint, error_message};

pub(super) const NAMESPACES: ApiResource = ApiResource::cluster("", "v1", "namespaces", "Namespace");
const SERVICE_ACCOUNTS: ApiResource = ApiResource::namespaced("", "v1", "serviceaccounts", "ServiceAccount");
const CLUSTER_ID_LABEL: &str = "clusters.clusternet.io/cluster-id";
const PUBLISHED_SECRET: &str = "child-cluster-deployer";
const READER_NAMESPACE: &str = "clusternet-system";
const READER_ACCOUNT: &str = "tombolo-search-reader";
/// The requested token lifetime. It is long because each renewal restarts all watches. The read-write token that the
/// agent publishes has the same lifetime.
const TOKEN_SECONDS: u64 = 24 * 3_600;
/// The shortest token lifetime that is assumed. kube-apiserver cannot be configured to cap tokens below one hour.
const MIN_TOKEN_LIFETIME: Duration = Duration::from_hours(1);
/// How often to reconnect while using the published token. Reconnecting picks up the agent's newest token, and
/// switches to the read-only account if that has been created since.
const PUBLISHED_TOKEN_RECONNECT: Duration = Duration::from_mins(10);

/// Connects to a member, using `token` if given. An empty token connects anonymously.
pub(crate) async fn connect(
    host: &Client,
    member: &ManagedClusterRef,
    token: Option<&str>,
) -> Result<Connection, String> {
    let namespace = Some(member.namespace.as_str());
    let cluster = host
        .get(&MANAGED_CLUSTERS, namespace, &member.name)
        .await
        .map_err(error_message)?;
    // The cluster ID comes from the Namespace label: a member can edit its ManagedCluster, but not the Namespace.
    let member_namespace = host
        .get(&NAMESPACES, None, &member.namespace)
        .await
        .map_err(error_message)?;
    let id =
        meta::label(&member_namespace, CLUSTER_ID_LABEL).filter(|id| cluster["spec"]["clusterId"] == *id);
    let id = id.ok_or_else(|| {
        format!("spec.clusterId of the ManagedCluster differs from its namespace's label {CLUSTER_ID_LABEL}")
    })?;
    let secret = host
        .get(&SECRETS, namespace, PUBLISHED_SECRET)
        .await
        .map_err(error_message)?;
    let data = |key: &str| {
        let value = secret["data"][key].as_str().filter(|value| !value.is_empty());
        value.ok_or_else(|| format!("the Secret {}/{PUBLISHED_SECRET} has no {key}", member.namespace))
    };
    let client = async |token: &str| {
        if cluster["status"]["useSocket"] == true {
            return host
                .proxied_to_member(id, token)
                .map_err(|error| runtime::Chain(&error).to_string());
        }
        let kubeconfig = endpoint::kubeconfig_from_fields(&PediaClusterSpec {
            apiserver: endpoint::decode_base64_field(
                "apiserver-advertise-url",
                data("apiserver-advertise-url")?,
            )?,
            ca_data: data("ca.crt")?.to_owned(),
            token_data: STANDARD.encode(token),
            ..PediaClusterSpec::default()
        })?;
        endpoint::client(&kubeconfig).await.map_err(error_message)
    };
    let connection = |client, fallback_client, renew_after| Connection {
        client,
        fallback_client,
        cluster_id: id.to_owned(),
        renew_after,
        link: link_type_of(&cluster),
        published_secret_version: meta::resource_version(&secret).to_owned(),
    };
    if let Some(token) = token {
        return Ok(connection(client(token).await?, None, None));
    }
    let published_token_client =
        client(endpoint::decode_base64_field("token", data("token")?)?.trim()).await?;
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": TOKEN_SECONDS},
    });
    let issued = published_token_client
        .create_subresource(
            &SERVICE_ACCOUNTS,
            Some(READER_NAMESPACE),
            READER_ACCOUNT,
            "token",
            &request,
        )
        .await;
    let (client, fallback_client, renew_after) = match issued {
        Ok(issued) => {
            let token = issued["status"]["token"].as_str().unwrap_or_default();
            // The server may have shortened the lifetime.
            let lifetime = Duration::from_secs(
                issued["spec"]["expirationSeconds"]
                    .as_u64()
                    .unwrap_or(0)
                    .min(TOKEN_SECONDS),
            );
            (
                client(token).await?,
                Some(published_token_client),
                lifetime.max(MIN_TOKEN_LIFETIME) * 3 / 4,
            )
        }
        Err(error) if error.is_forbidden() || error.is_not_found() => {
            (published_token_client, None, PUBLISHED_TOKEN_RECONNECT)
        }
        Err(error) => return Err(error_message(error)),
    };
    Ok(connection(client, fallback_client, Some(renew_after)))
}

/// Reads the features that a ManagedCluster's agent announces. Only Tombolo's has `demand`, and detects dead connections.
fn link_type_of(cluster: &Value) -> LinkType {
    let has = |feature: &str| machinery::json::items(&cluster["status"]["features"]).any(|it| it == feature);
    match (
        cluster["status"]["useSocket"] == true && has("demand"),
        has("metered"),
    ) {
        (false, _) => LinkType::Unmonitored,
        (true, false) => LinkType::Monitored,
        (true, true) => LinkType::Metered,
    }
}

/// A connected member's state as recorded on the hub.
#[derive(Default)]
pub(super) struct ReportedState {
    /// The link type or the credential has changed since connecting.
    pub(super) is_outdated: bool,
    /// The member's link is monitored, and its agent reports a ready API server.
    pub(super) is_ready: bool,
    pub(super) version: String,
}

/// Reads the ManagedCluster, and the published credential if `uses_published_token`. This causes no traffic to the
/// member.
pub(super) async fn read_reported_state(
    host: &Client,
    member: &ManagedClusterRef,
    connection: &Connection,
    uses_published_token: bool,
) -> Result<ReportedState, k8s_client::Error> {
    let namespace = Some(member.namespace.as_str());
    let cluster = host.get(&MANAGED_CLUSTERS, namespace, &member.name).await?;
    let is_replaced = uses_published_token
        && meta::resource_version(&host.get(&SECRETS, namespace, PUBLISHED_SECRET).await?)
            != connection.published_secret_version;
    Ok(ReportedState {
        is_outdated: is_replaced || link_type_of(&cluster) != connection.link,
        is_ready: connection.link != LinkType::Unmonitored && cluster["status"]["readyz"] == true,
        version: machinery::json::text(&cluster["status"]["k8sVersion"]).to_owned(),
    })
}
