//! Reaches a member through the hub's proxy.

use fleet_api::kubernetes::SECRETS;
use fleet_api::names::CHILD_DEPLOYER_SECRET;
use k8s_client::{Client, ReadLimits};
use serde_json::json;

use crate::{Error, Hub};

/// The maximum size of a member's response.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// Returns a client for the member with this cluster namespace and cluster ID. It acts as the deployer if the user may
/// read that credential, and otherwise as the user.
///
/// # Errors
/// Returns an [`Error`] if the member's credential is missing or the hub fails.
pub async fn member_client(hub: &Hub, namespace: &str, id: &str) -> Result<Client, Error> {
    let secret = hub
        .client
        .get(&SECRETS, Some(namespace), CHILD_DEPLOYER_SECRET)
        .await;
    let read_limits = ReadLimits {
        response_bytes: MAX_RESPONSE_BYTES,
        ..ReadLimits::default()
    };
    // Impersonation does not nest, so the impersonator sends the deployer's credential for a user who could.
    let as_deployer = json!({"verb": "impersonate", "resource": "users", "name": "clusternet"});
    if secret.as_ref().is_err_and(k8s_client::Error::is_forbidden)
        || match hub.impersonator {
            Some(_) => !hub.is_allowed(as_deployer).await?,
            None => hub.client.is_impersonating(),
        }
    {
        let path = fleet_api::proxies::as_caller_path(id);
        return Ok(hub.client.with_prefix(&path).with_read_limits(read_limits));
    }
    let secret = secret.map_err(Error::hub("cannot read its credential"))?;
    let token = fleet_api::secret::text(&secret, "token");
    let token =
        token.ok_or_else(|| Error::Missing(format!("its Secret {CHILD_DEPLOYER_SECRET} has no token")))?;
    let client = hub.impersonator.as_ref().unwrap_or(&hub.client);
    let member = client.proxied_to_member(id, token.trim());
    Ok(member
        .map_err(Error::hub("cannot use its credential"))?
        .with_read_limits(read_limits))
}
