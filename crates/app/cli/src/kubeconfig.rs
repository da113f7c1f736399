//! The `kubeconfig CLUSTER` and `kubeconfig --templates` commands.
//!
//! An administrator's kubeconfig of a member cluster holds a token that the hub has bound to that person. Where the hub
//! issues none, it has Clusternet's form, with one token for the ServiceAccount that may only use the cluster proxy, and one
//! for the member's own. A user who may not read the deployer's Secret gets one with the user's own credential instead.

use std::io::Write;

use fleet_api::clusters::ManagedCluster;
use fleet_api::kubernetes::{SECRETS, SERVICE_ACCOUNTS};
use fleet_api::names::{APP_DEPLOYER, CHILD_DEPLOYER_SECRET, HUB_PROXY, SYSTEM_NAMESPACE};
use fleet_api::proxies::{self, AS_PERSON, MEMBER_TOKEN};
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
    let context = format!("cannot get a token for cluster {cluster:?}");
    let document = match request_token(hub, Request::post(proxies::path(MEMBER_TOKEN, id)), &json!({})).await
    {
        Ok(response) => {
            let user = json!({"token": response_token(&response)?});
            document(&hub.endpoint, cluster, &proxies::path(AS_PERSON, id), &user)
        }
        // Clusternet's hub, a role without this permission, or a full disk.
        Err(error) if error.api().is_some_and(|it| matches!(it.code, 403 | 404 | 507)) => {
            let document = shared_kubeconfig(hub, cluster, id, &secret).await?;
            hub.warn(&format!(
                "this kubeconfig acts under a shared name, because the hub binds no token to you: {error}"
            ));
            document
        }
        Err(error) => return Err(Error::hub(context)(error)),
    };
    Ok(write!(out, "{}", codec::yaml::to_string(&document))?)
}

async fn shared_kubeconfig(hub: &Hub, cluster: &str, id: &str, secret: &Value) -> Result<Value, Error> {
    let namespace = meta::namespace(secret);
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
    let stored_token = fleet_api::secret::text(secret, "token")
        .ok_or_else(|| Error::Missing(format!("Secret {namespace}/{CHILD_DEPLOYER_SECRET} has no token")))?;
    let proxy = format!("/apis/proxies.clusternet.io/v1alpha1/sockets/{id}/proxy/direct");
    let account = SERVICE_ACCOUNTS.path(Some(SYSTEM_NAMESPACE), Some(APP_DEPLOYER));
    let as_deployer = Request::post(format!("{proxy}{account}/token"))
        .header("impersonate-user", "clusternet")
        .header("impersonate-extra-clusternet-token", stored_token.trim());
    let member_token = request_token(hub, as_deployer, &request).await;
    let member_token = member_token.map_err(Error::hub(format!(
        "cannot create a token in cluster {cluster:?} through the hub"
    )))?;
    let user = json!({
        "token": response_token(&proxy_token)?, "as": "clusternet",
        "as-user-extra": {"clusternet-token": [response_token(&member_token)?]},
    });
    Ok(document(&hub.endpoint, cluster, &proxy, &user))
}

/// The settings of the `kubectl oidc-login` plugin.
#[derive(Debug, Clone, Default)]
pub struct OidcLogin {
    pub issuer_url: String,
    pub client_id: String,
    pub extra_scopes: Vec<String>,
    /// The hub's URL and CA, if people reach it in another way than the current kubeconfig.
    pub server: Option<String>,
    pub ca: Option<Vec<u8>>,
}

/// Prints a kubeconfig that holds no credential: for the hub, or for a member under the person's own identity.
///
/// # Errors
/// Returns an [`Error`] if there is no such cluster, or it does not accept the hub's users.
pub async fn oidc_kubeconfig(
    hub: &Hub,
    cluster: Option<&str>,
    login: OidcLogin,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut path = String::new();
    if let Some(name) = cluster {
        let found = find(hub, name).await?;
        if !fleet_api::teams::is_supported(&found) {
            return Err(Error::Failed(format!(
                "cluster {name:?} does not accept the hub's users; an administrator enables that with `tombolo join --teams`"
            )));
        }
        path = proxies::as_caller_path(ManagedCluster::view(&found).spec().cluster_id());
    }
    let scopes = login
        .extra_scopes
        .iter()
        .map(|it| format!("--oidc-extra-scope={it}"));
    let flags = [
        format!("--oidc-issuer-url={}", login.issuer_url),
        format!("--oidc-client-id={}", login.client_id),
    ];
    let args = ["oidc-login", "get-token"]
        .map(str::to_owned)
        .into_iter()
        .chain(flags)
        .chain(scopes);
    let user = json!({"exec": {
        "apiVersion": "client.authentication.k8s.io/v1", "command": "kubectl", "args": Vec::from_iter(args),
        "interactiveMode": "IfAvailable",
    }});
    // Another URL usually has another CA, or a public one.
    let endpoint = Endpoint {
        ca: login
            .ca
            .or_else(|| hub.endpoint.ca.clone().filter(|_| login.server.is_none())),
        server: login.server.unwrap_or_else(|| hub.endpoint.server.clone()),
    };
    let document = document(&endpoint, cluster.unwrap_or("tombolo"), &path, &user);
    Ok(write!(out, "{}", codec::yaml::to_string(&document))?)
}

async fn caller_kubeconfig(
    hub: &Hub,
    cluster: &str,
    id: &str,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let path = proxies::as_caller_path(id);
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

async fn request_token(
    hub: &Hub,
    request: http::request::Builder,
    body: &Value,
) -> Result<Value, k8s_client::Error> {
    let request = request
        .header("content-type", "application/json")
        .body(body.to_string().into_bytes());
    let request =
        request.map_err(|error| k8s_client::Error::Api(ApiError::bad_request(error.to_string())))?;
    let response = hub.client.request(request).await?;
    if !response.status().is_success() {
        return Err(k8s_client::Error::Api(ApiError::from_body(
            response.status().as_u16(),
            response.body(),
        )));
    }
    Ok(serde_json::from_slice(response.body()).unwrap_or_default())
}

fn document(hub: &Endpoint, name: &str, path: &str, user: &Value) -> Value {
    let ca = hub.ca.as_ref().map(fleet_api::secret::encode);
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": name,
        "clusters": [{"name": name, "cluster": {"server": format!("{}{path}", hub.server), "certificate-authority-data": ca}}],
        "users": [{"name": name, "user": user}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
    })
}
