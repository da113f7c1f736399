//! Reads the Secrets of `spec.decryption` and `spec.verify`.

use fleet_api::kubernetes::SECRETS;
use fleet_api::sources::Source;
use k8s_client::Client;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use crate::{Keys, Signers};

async fn read<T>(
    client: &Client,
    source: &Value,
    name: &str,
    parse: impl FnOnce(&Value) -> Result<T, String>,
) -> Result<T, String> {
    let namespace = meta::namespace(source);
    let secret = client
        .get(&SECRETS, Some(namespace), name)
        .await
        .map_err(|error| Chain(&error).to_string());
    secret
        .and_then(|it| parse(&it))
        .map_err(|problem| format!("Secret {namespace}/{name}: {problem}"))
}

/// Returns the keys of a Source that decrypts. `identity` is the controllers' own, if the Source may use that.
pub(crate) async fn keys(
    client: &Client,
    source: &Value,
    identity: Option<&Keys>,
) -> Result<Option<Keys>, String> {
    let (decryption, identity) = (Source::view(source).spec().decryption(), identity.cloned());
    let keys = match decryption.secret_ref().name() {
        _ if !decryption.is_present() => return Ok(None),
        "" => identity.ok_or_else(|| "it is required in a Team's namespace, and unless the controllers run with --sops-cloud-identity".to_owned()),
        name => read(client, source, name, |it| identity.unwrap_or_default().with_secret(it)).await,
    };
    keys.map(Some)
        .map_err(|problem| format!("spec.decryption.secretRef: {problem}"))
}

/// Returns the signers of a Source that verifies.
pub(crate) async fn signers(client: &Client, source: &Value) -> Result<Option<Signers>, String> {
    let verify = Source::view(source).spec().verify();
    if !verify.is_present() {
        return Ok(None);
    }
    let signers = read(client, source, verify.secret_ref().name(), Signers::from_secret).await;
    signers
        .map(Some)
        .map_err(|problem| format!("spec.verify.secretRef: {problem}"))
}
