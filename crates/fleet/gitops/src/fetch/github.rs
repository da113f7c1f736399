//! Exchanges the key of a GitHub App for the token of one of its installations.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use clock::MutexExt as _;
use data_encoding::BASE64URL_NOPAD;
use jiff::Timestamp;
use machinery::json::text;
use runtime::Chain;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use super::credentials::Credentials;
use super::oci;
use crate::plan::status;

pub(crate) const KEYS: [&str; 3] = ["githubAppID", "githubAppInstallationID", "githubAppPrivateKey"];
const DEFAULT_API: &str = "https://api.github.com";
/// A token is valid for an hour, and a fetch may take ten minutes.
const REUSE: Duration = Duration::from_mins(45);

/// Returns the App's JSON Web Token. GitHub accepts at most ten minutes, and its clock may be behind.
fn sign(app: &str, pem: &str, now: Timestamp) -> Option<String> {
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    let key = if matches!(key, PrivateKeyDer::Pkcs1(_)) {
        RsaKeyPair::from_der(key.secret_der())
    } else {
        RsaKeyPair::from_pkcs8(key.secret_der())
    };
    let claims = json!({"iss": app, "iat": now.as_second() - 60, "exp": now.as_second() + 480});
    let parts = [json!({"alg": "RS256", "typ": "JWT"}), claims]
        .map(|it| BASE64URL_NOPAD.encode(it.to_string().as_bytes()));
    let (key, message) = (key.ok()?, parts.join("."));
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        message.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some(format!("{message}.{}", BASE64URL_NOPAD.encode(&signature)))
}

/// Returns the ID of the App's installation in an organization, or for a user.
async fn find_installation(
    client: &reqwest::Client,
    api: &str,
    owner: &str,
    token: &str,
) -> Result<u64, String> {
    if !owner
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    {
        return Err(format!(
            "key githubAppInstallationOwner: {owner:?} is not an organization or user"
        ));
    }
    for kind in ["orgs", "users"] {
        let request = client
            .get(format!("{api}/{kind}/{owner}/installation"))
            .bearer_auth(token);
        let response = request
            .send()
            .await
            .map_err(|it| format!("cannot find the GitHub App's installation: {}", Chain(&it)))?;
        let answer: Value =
            serde_json::from_slice(&helm::registry::body(response).await?).unwrap_or_default();
        if let Some(id) = answer["id"].as_u64() {
            return Ok(id);
        }
    }
    Err(format!("GitHub knows no installation of the App for {owner}"))
}

async fn request_token(
    credentials: &Credentials,
    scope: Scope,
    insecure: bool,
    now: Timestamp,
) -> Result<String, String> {
    let owner = credentials.get("githubAppInstallationOwner").map(str::trim);
    let [app, installation, key] = KEYS.map(|key| {
        credentials
            .get(key)
            .map(str::trim)
            .ok_or_else(|| format!("a GitHub App needs the key {key}"))
    });
    let token = sign(app?, key?, now).ok_or_else(|| format!("key {} is not an RSA key in PEM", KEYS[2]))?;
    let api = credentials
        .get("githubAppBaseURL")
        .unwrap_or(DEFAULT_API)
        .trim()
        .trim_end_matches('/');
    if !(api.starts_with("https://") || insecure && api.starts_with("http://")) {
        return Err(
            "key githubAppBaseURL must begin with https://, or with http:// if spec.insecure is set"
                .to_owned(),
        );
    }
    let failed = |error: reqwest::Error| format!("cannot get a token for the GitHub App: {}", Chain(&error));
    let client = oci::http_builder(credentials)?;
    // The token can do nothing else, whatever the App may.
    let (client, permissions) = match scope {
        Scope::ReadContents => (client, json!({"contents": "read"})),
        Scope::WriteStatuses => (
            client.redirect(reqwest::redirect::Policy::none()),
            json!({"statuses": "write"}),
        ),
    };
    let client = client.build().map_err(failed)?;
    let installation: u64 = match (installation, owner) {
        (Err(_), Some(owner)) => find_installation(&client, api, owner, &token).await?,
        (Err(problem), None) => return Err(format!("{problem} or githubAppInstallationOwner")),
        (Ok(id), _) => id
            .parse()
            .map_err(|_| format!("key {}: {id:?} is not a number", KEYS[1]))?,
    };
    let request = client.post(format!("{api}/app/installations/{installation}/access_tokens"));
    let body = json!({"permissions": permissions}).to_string();
    let request = request
        .bearer_auth(token)
        .header("Accept", "application/vnd.github+json")
        .body(body);
    let response = request.send().await.map_err(failed)?;
    let code = response.status();
    let answer: Value = serde_json::from_slice(&helm::registry::body(response).await?).unwrap_or_default();
    match answer["token"]
        .as_str()
        .filter(|it| code.is_success() && !it.contains(char::is_control))
    {
        Some(token) => Ok(token.to_owned()),
        None => Err(format!(
            "GitHub gives the App no token ({code}): {}",
            status::one_line(text(&answer["message"]), 200)
        )),
    }
}

#[derive(Default, Clone, Copy)]
enum Scope {
    #[default]
    ReadContents,
    WriteStatuses,
}

/// The tokens that are in use, by the credentials of their Apps.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<BTreeMap<Credentials, (String, Timestamp)>>, Scope);

impl Tokens {
    /// Returns tokens that post commit statuses instead of fetching.
    pub(crate) fn for_statuses() -> Self {
        Self(Mutex::default(), Scope::WriteStatuses)
    }

    /// Returns the credentials to fetch with. Those of a GitHub App get a token.
    pub(crate) async fn complete(
        &self,
        credentials: Credentials,
        insecure: bool,
        now: Timestamp,
    ) -> Result<Credentials, String> {
        if KEYS.iter().all(|it| credentials.get(it).is_none()) {
            return Ok(credentials);
        }
        self.0
            .locked()
            .retain(|_, (_, issued)| now.duration_since(*issued).unsigned_abs() < REUSE);
        let cached = self.0.locked().get(&credentials).cloned();
        let (token, _) = match cached {
            Some(cached) => cached,
            None => {
                let token = request_token(&credentials, self.1, insecure, now).await?;
                // Sources with one token share their fetches.
                self.0
                    .locked()
                    .entry(credentials.clone())
                    .or_insert((token, now))
                    .clone()
            }
        };
        Ok(credentials.with_installation_token(token))
    }
}
