//! Reads the Secrets of `spec.secretRef`, `spec.decryption`, `spec.verify` and `spec.report`.

use fleet_api::kubernetes::SECRETS;
use fleet_api::sources::{Source, SourceFormat};
use helm::Helm;
use jiff::Timestamp;
use k8s_client::Client;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use crate::fetch::credentials::Credentials;
use crate::fetch::github::{self, Tokens};
use crate::remotes::Address;
use crate::roots::Copies;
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

/// Returns the credentials for a Source's own repository. `helpers` is `None` for a Team's Source.
pub(crate) async fn credentials(
    client: &Client,
    source: &Value,
    github: &Tokens,
    helpers: Option<&Helm>,
    now: Timestamp,
) -> Result<Credentials, String> {
    let (spec, mut credentials) = (Source::view(source).spec(), Credentials::default());
    if spec.secret_ref().is_present() {
        let name = spec.secret_ref().name();
        let stored = read(client, source, name, Credentials::from_secret).await?;
        let completed = github.complete(stored, spec.insecure() == Some(true), now).await;
        credentials = completed.map_err(|it| format!("Secret {}/{name}: {it}", meta::namespace(source)))?;
    }
    if let Some(helm) = helpers.filter(|_| {
        credentials
            .get("password")
            .or(credentials.get("bearerToken"))
            .is_none()
    }) {
        credentials.add_helper_login(helm, spec.url()).await?;
    }
    Ok(credentials)
}

/// Returns those that a Source fetches its own repository with. A root of Argo CD without `spec.secretRef` has them from its copies,
/// and `credentials` stay the only ones for the rest of that host.
pub(crate) async fn for_repository(
    client: &Client,
    source: &Value,
    credentials: Credentials,
    github: &Tokens,
    now: Timestamp,
) -> Result<Credentials, String> {
    let spec = Source::view(source).spec();
    let address = Address::parse(spec.url())
        .ok()
        .filter(|_| spec.format() == SourceFormat::Argocd && !spec.secret_ref().is_present());
    let Some(address) = address else {
        return Ok(credentials);
    };
    let prefixes = Copies::read(client, source)
        .await?
        .prefixes(source)
        .map_err(|it| it.to_string())?;
    let found = prefixes.trust(
        &address,
        prefixes.credentials(&address, "").unwrap_or(credentials),
    );
    github.complete(found, spec.insecure() == Some(true), now).await
}

/// Returns the credentials of `spec.report`, with the key `token` as `bearerToken`. `github` has the URL of GitHub's API, which
/// is the only one that an App asks for its token.
pub(crate) async fn for_report(
    client: &Client,
    source: &Value,
    github: Option<(&Tokens, &str)>,
    now: Timestamp,
) -> Result<Credentials, String> {
    let spec = Source::view(source).spec();
    let parse = |secret: &Value| {
        let has = |key: &&str| fleet_api::secret::text(secret, key).is_some_and(|it| !it.trim().is_empty());
        let mut copy = secret.clone();
        match (
            github.filter(|_| github::KEYS.iter().any(has)),
            ["token", "bearerToken", "password"].into_iter().find(has),
        ) {
            (Some((_, api)), _) => copy["data"]["githubAppBaseURL"] = fleet_api::secret::encode(api).into(),
            (None, Some(key)) => copy["data"]["bearerToken"] = secret["data"][key].clone(),
            (None, None) => return Err("it needs the key token".to_owned()),
        }
        Credentials::from_secret(&copy)
    };
    let credentials = read(client, source, spec.report().secret_ref().name(), parse).await?;
    match github {
        Some((tokens, _)) => {
            tokens
                .complete(credentials, spec.insecure() == Some(true), now)
                .await
        }
        None => Ok(credentials),
    }
}

/// Adds the helpers' logins for the registries in `spec.remotes`.
pub(crate) async fn for_remotes(
    mut credentials: Credentials,
    source: &Value,
    helpers: Option<&Helm>,
) -> Result<Credentials, String> {
    if let Some(helm) = helpers {
        for url in Vec::from_iter(Source::view(source).spec().remotes()) {
            credentials.add_helper_login(helm, url).await?;
        }
    }
    Ok(credentials)
}
