//! `kubeconfig CLUSTER` and `kubeconfig --templates`.
//!
//! The kubeconfig of a member cluster has the form of Clusternet's. It holds the hub's CA and two tokens that expire after
//! an hour: one of the ServiceAccount that may only use the cluster proxy, and one of the member's own ServiceAccount.

use std::io::Write;

use api::kubernetes::{SECRETS, SERVICE_ACCOUNTS};
use api::names::{APP_DEPLOYER, CHILD_DEPLOYER_SECRET, HUB_PROXY, SYSTEM_NAMESPACE};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use hub::shadow::{endpoint_path, split_endpoint_url};
use kubeio::{Choice, Kubeconfig};
use machinery::{ApiError, meta};
use serde_json::{Value, json};

use crate::clusters::find;
use crate::hub::Door;
use crate::{Error, Hub, Subscribe};

const SECONDS: u32 = 3_600;

/// Prints a kubeconfig with the user's own credential, in which the standard URLs address templates: all of them, or those
/// of a Subscription, which is created first if it is missing and `subscribe` says where it goes.
///
/// # Errors
/// [`Error`] if the hub does not serve the endpoint, or the Subscription cannot be created or has another selector.
pub async fn templates_kubeconfig(
    hub: &Hub,
    subscribe: Option<&Subscribe>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let subscription = subscribe.map(|it| (it.name.namespace.as_str(), it.name.name.as_str()));
    let path = endpoint_path(subscription);
    match hub.client.get_path(&format!("{path}/api")).await {
        Ok(_) => {}
        Err(error) if error.is_not_found() || error.is_forbidden() => {
            let doing = "the hub does not serve the templates endpoint; upgrade it, and apply `tombolo install` again";
            return Err(Error::hub(doing)(error));
        }
        Err(error) => return Err(Error::hub("cannot reach the hub's templates endpoint")(error)),
    }
    if let Some(subscribe) = subscribe {
        subscribe.ensure(hub).await?;
    }
    let name = subscription.map_or("templates".to_owned(), |(namespace, name)| {
        format!("templates/{namespace}/{name}")
    });
    let (kubeconfig, choice) = &hub.source;
    let document = kubeconfig.below(choice, &path, &name);
    let document = document.map_err(Error::hub("cannot copy the kubeconfig"))?;
    Ok(write!(out, "{}", codec::yaml::to_string(&document))?)
}

/// The hub's own kubeconfig for one that [`templates_kubeconfig`] printed, with its Subscription; any other as it is.
/// So our commands work while `KUBECONFIG` names a templates kubeconfig.
pub(crate) fn above_templates(
    kubeconfig: Kubeconfig,
    choice: &Choice,
) -> (Kubeconfig, Choice, Option<String>) {
    let above = || {
        let mut document = kubeconfig.below(choice, "", "hub").ok()?;
        let server = &mut document["clusters"][0]["cluster"]["server"];
        let (hub, subscription) = split_endpoint_url(server.as_str()?)?;
        let subscription = subscription.map(|(namespace, name)| format!("{namespace}/{name}"));
        *server = json!(hub);
        Some((
            Kubeconfig::from_value(document).ok()?,
            Choice::default(),
            subscription,
        ))
    };
    above().unwrap_or_else(|| (kubeconfig, choice.clone(), None))
}

/// Prints a kubeconfig for a member cluster.
///
/// # Errors
/// [`Error`] if there is no such cluster, or no credential for it can be had.
pub async fn kubeconfig(hub: &Hub, cluster: &str, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let found = find(hub, cluster).await?;
    let id = found["spec"]["clusterId"].as_str().unwrap_or_default();
    let namespace = meta::namespace(&found);
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"expirationSeconds": SECONDS},
    });
    let door = hub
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
    let secret = hub
        .client
        .get(&SECRETS, Some(namespace), CHILD_DEPLOYER_SECRET)
        .await
        .map_err(Error::hub(format!(
            "cluster {cluster:?} has not published a credential yet"
        )))?;
    let stored = secret["data"]["token"]
        .as_str()
        .and_then(|token| STANDARD.decode(token).ok());
    let stored = stored
        .and_then(|token| String::from_utf8(token).ok())
        .ok_or_else(|| Error::Missing(format!("Secret {namespace}/{CHILD_DEPLOYER_SECRET} has no token")))?;
    let proxy = format!("/apis/proxies.clusternet.io/v1alpha1/sockets/{id}/proxy/direct");
    let member = member_token(hub, cluster, &proxy, stored.trim(), &request).await?;
    let document = document(hub, cluster, &proxy, &token(&door)?, &member);
    write!(out, "{}", codec::yaml::to_string(&document))?;
    Ok(())
}

fn token(answer: &Value) -> Result<String, Error> {
    let token = answer["status"]["token"].as_str();
    token
        .map(ToOwned::to_owned)
        .ok_or_else(|| Error::Missing("the TokenRequest response has no token".into()))
}

/// Asks the member, through the hub, for a short-lived token.
async fn member_token(
    hub: &Hub,
    cluster: &str,
    proxy: &str,
    stored: &str,
    request: &Value,
) -> Result<String, Error> {
    let path = format!(
        "{proxy}{}/token",
        SERVICE_ACCOUNTS.path(Some(SYSTEM_NAMESPACE), Some(APP_DEPLOYER))
    );
    let doing = format!("cannot create a token in cluster {cluster:?} through the hub");
    let request = Request::post(path)
        .header("content-type", "application/json")
        .header("impersonate-user", "clusternet")
        .header("impersonate-extra-clusternet-token", stored)
        .body(request.to_string().into_bytes())
        .map_err(|error| Error::Missing(format!("{doing}: {error}")))?;
    let response = hub
        .client
        .request(request)
        .await
        .map_err(Error::hub(doing.clone()))?;
    if !response.status().is_success() {
        let error = ApiError::from_body(response.status().as_u16(), response.body());
        return Err(Error::Hub {
            doing,
            source: kubeio::Error::Api(error),
        });
    }
    let answer = serde_json::from_slice(response.body())
        .map_err(|error| Error::Missing(format!("{doing}: the response is not JSON: {error}")))?;
    token(&answer)
}

fn document(hub: &Hub, cluster: &str, proxy: &str, door: &str, member: &str) -> Value {
    let Door { server, authority } = &hub.door;
    let authority = authority.as_ref().map(|pem| STANDARD.encode(pem));
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": cluster,
        "clusters": [{"name": cluster, "cluster": {
            "server": format!("{server}{proxy}"),
            "certificate-authority-data": authority,
        }}],
        "users": [{"name": cluster, "user": {
            "token": door, "as": "clusternet", "as-user-extra": {"clusternet-token": [member]},
        }}],
        "contexts": [{"name": cluster, "context": {"cluster": cluster, "user": cluster}}],
    })
}
