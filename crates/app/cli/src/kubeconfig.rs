//! The `kubeconfig CLUSTER` and `kubeconfig --templates` commands.
//!
//! The kubeconfig of a member cluster has the same form as Clusternet's. It holds the hub's CA and two tokens that
//! expire after an hour: one for the ServiceAccount that may only use the cluster proxy, and one for the member's own
//! ServiceAccount. A user who may not read the deployer's Secret gets one with the user's own credential instead.

use std::io::Write;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fleet_api::clusters::ManagedCluster;
use fleet_api::kubernetes::{SECRETS, SERVICE_ACCOUNTS};
use fleet_api::names::{APP_DEPLOYER, CHILD_DEPLOYER_SECRET, HUB_PROXY, SYSTEM_NAMESPACE};
use http::Request;
use hub::shadow::endpoint_path;
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use crate::Error;
use application::subscription::SubscriptionArgs;
use fleet_client::Endpoint;
use fleet_client::Hub;
use fleet_client::clusters::find;

const TOKEN_LIFETIME_SECS: u32 = 3_600;

/// Prints a kubeconfig with the user's own credential, in which the standard URLs address templates: all of them, or
/// those of a Subscription. A missing Subscription is created first if `subscribe` has a cluster selector.
///
/// # Errors
/// Returns an [`Error`] if the hub does not serve the endpoint, or if the Subscription cannot be created or has another
/// selector.
pub async fn templates_kubeconfig(
    hub: &Hub,
    subscribe: Option<&SubscriptionArgs>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let subscription = subscribe.map(|it| (it.name.namespace.as_str(), it.name.name.as_str()));
    let path = endpoint_path(subscription);
    match hub.client.get_path(&format!("{path}/api")).await {
        Ok(_) => {}
        Err(error) if error.is_not_found() || error.is_forbidden() => {
            let context = "the hub does not serve the templates endpoint; upgrade it, and apply `tombolo install` again";
            return Err(Error::hub(context)(error));
        }
        Err(error) => return Err(Error::hub("cannot reach the hub's templates endpoint")(error)),
    }
    if let Some(subscribe) = subscribe {
        subscribe.ensure(hub).await?;
    }
    let name = subscription.map_or("templates".to_owned(), |(namespace, name)| {
        format!("templates/{namespace}/{name}")
    });
    print_with_path(hub, &path, &name, out)
}

/// Prints the user's own kubeconfig with `path` appended to the server's URL.
fn print_with_path(hub: &Hub, path: &str, name: &str, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let (kubeconfig, overrides) = hub.kubeconfig()?;
    let document = kubeconfig.with_server_path(overrides, path, name);
    let document = document.map_err(Error::hub("cannot copy the kubeconfig"))?;
    Ok(write!(out, "{}", codec::yaml::to_string(&document))?)
}

/// Prints a kubeconfig for a member cluster.
///
/// # Errors
/// Returns an [`Error`] if there is no such cluster or no credential can be obtained for it.
pub async fn kubeconfig(hub: &Hub, cluster: &str, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let found = find(hub, cluster).await?;
    let id = ManagedCluster::view(&found).spec().cluster_id();
    let namespace = meta::namespace(&found);
    let secret = match hub
        .client
        .get(&SECRETS, Some(namespace), CHILD_DEPLOYER_SECRET)
        .await
    {
        Err(error) if error.is_forbidden() => return caller_kubeconfig(hub, cluster, id, out).await,
        Err(error) if error.is_not_found() => {
            return Err(Error::hub(format!(
                "cluster {cluster:?} has not published a credential yet"
            ))(error));
        }
        secret => secret.map_err(Error::hub(format!(
            "cannot read the credential of cluster {cluster:?}"
        )))?,
    };
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"expirationSeconds": TOKEN_LIFETIME_SECS},
    });
    let proxy_token = hub
        .client
        .create_subresource(
            &SERVICE_ACCOUNTS,
            Some(SYSTEM_NAMESPACE),
            HUB_PROXY,
            "token",
            &request,
        )
        .await
        .map_err(Error::hub(format!(
            "cannot create a token for the hub's ServiceAccount {HUB_PROXY:?}"
        )))?;
    let stored_token = secret["data"]["token"]
        .as_str()
        .and_then(|token| STANDARD.decode(token).ok());
    let stored_token = stored_token
        .and_then(|token| String::from_utf8(token).ok())
        .ok_or_else(|| Error::Missing(format!("Secret {namespace}/{CHILD_DEPLOYER_SECRET} has no token")))?;
    let proxy = format!("/apis/proxies.clusternet.io/v1alpha1/sockets/{id}/proxy/direct");
    let member = member_token(hub, cluster, &proxy, stored_token.trim(), &request).await?;
    let document = document(hub, cluster, &proxy, &response_token(&proxy_token)?, &member);
    write!(out, "{}", codec::yaml::to_string(&document))?;
    Ok(())
}

async fn caller_kubeconfig(
    hub: &Hub,
    cluster: &str,
    id: &str,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let path = fleet_api::proxies::as_caller_path(id);
    // kubectl would fail in discovery, where it does not show the hub's message.
    let reached = hub.client.get_path(&format!("{path}/version")).await;
    reached.map_err(Error::hub(format!(
        "cannot reach cluster {cluster:?} with your own identity"
    )))?;
    print_with_path(hub, &path, cluster, out)
}

fn response_token(response: &Value) -> Result<String, Error> {
    let token = response["status"]["token"].as_str();
    token
        .map(ToOwned::to_owned)
        .ok_or_else(|| Error::Missing("the TokenRequest response has no token".into()))
}

/// Requests a short-lived token from the member, through the hub.
async fn member_token(
    hub: &Hub,
    cluster: &str,
    proxy: &str,
    stored_token: &str,
    request: &Value,
) -> Result<String, Error> {
    let path = format!(
        "{proxy}{}/token",
        SERVICE_ACCOUNTS.path(Some(SYSTEM_NAMESPACE), Some(APP_DEPLOYER))
    );
    let context = format!("cannot create a token in cluster {cluster:?} through the hub");
    let request = Request::post(path)
        .header("content-type", "application/json")
        .header("impersonate-user", "clusternet")
        .header("impersonate-extra-clusternet-token", stored_token)
        .body(request.to_string().into_bytes())
        .map_err(|error| Error::Missing(format!("{context}: {error}")))?;
    let response = hub
        .client
        .request(request)
        .await
        .map_err(Error::hub(context.clone()))?;
    if !response.status().is_success() {
        let error = ApiError::from_body(response.status().as_u16(), response.body());
        return Err(Error::Client(fleet_client::Error::Hub {
            context,
            source: k8s_client::Error::Api(error),
        }));
    }
    let body = serde_json::from_slice(response.body())
        .map_err(|error| Error::Missing(format!("{context}: the response is not JSON: {error}")))?;
    response_token(&body)
}

fn document(hub: &Hub, cluster: &str, proxy: &str, proxy_token: &str, member: &str) -> Value {
    let Endpoint { server, ca } = &hub.endpoint;
    let ca = ca.as_ref().map(|pem| STANDARD.encode(pem));
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": cluster,
        "clusters": [{"name": cluster, "cluster": {
            "server": format!("{server}{proxy}"),
            "certificate-authority-data": ca,
        }}],
        "users": [{"name": cluster, "user": {
            "token": proxy_token, "as": "clusternet", "as-user-extra": {"clusternet-token": [member]},
        }}],
        "contexts": [{"name": cluster, "context": {"cluster": cluster, "user": cluster}}],
    })
}
