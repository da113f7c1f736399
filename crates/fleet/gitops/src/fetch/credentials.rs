//! The credentials in a Source's Secret, under the keys that Flux or Argo CD uses.

use std::collections::BTreeMap;

use distribution::mask::Redactor;
use helm::Helm;
use helm_plan::docker;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

const KEYS: [&str; 15] = [
    "username",
    "password",
    "bearerToken",
    "identity",
    "known_hosts",
    "ca.crt",
    "caFile",
    "tls.crt",
    "tls.key",
    ".dockerconfigjson",
    "githubAppID",
    "githubAppInstallationID",
    "githubAppInstallationOwner",
    "githubAppPrivateKey",
    "githubAppBaseURL",
];

/// The keys that Argo CD calls otherwise.
const ARGOCD_KEYS: [(&str, &str); 4] = [
    ("identity", "sshPrivateKey"),
    ("tls.crt", "tlsClientCertData"),
    ("tls.key", "tlsClientCertKey"),
    ("githubAppBaseURL", "githubAppEnterpriseBaseUrl"),
];

/// Returns all entries of a Secret as text.
pub(crate) fn texts(secret: &Value) -> Result<Vec<(&str, String)>, String> {
    machinery::json::entries(&secret["data"])
        .map(|(key, value)| {
            let bytes = fleet_api::secret::decode(value).unwrap_or_default();
            let text =
                machinery::encoding::decode(&bytes).map_err(|problem| format!("key {key}: {problem}"))?;
            Ok((&**key, text.to_string()))
        })
        .collect()
}

/// It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Credentials(BTreeMap<&'static str, String>);

impl Credentials {
    pub(crate) fn from_secret(secret: &Value) -> Result<Self, String> {
        Self::read(secret)?.ok_or_else(|| format!("it has none of the keys {}", KEYS.join(", ")))
    }

    /// Returns `None` if a Secret has no credentials.
    pub(crate) fn read(secret: &Value) -> Result<Option<Self>, String> {
        let mut values = BTreeMap::new();
        for key in KEYS {
            let alias = ARGOCD_KEYS.iter().find(|it| it.0 == key).map(|it| it.1);
            let read = |name| {
                Some((
                    name,
                    fleet_api::secret::bytes(secret, name).filter(|it| !it.is_empty())?,
                ))
            };
            let Some((name, bytes)) = [key].into_iter().chain(alias).find_map(read) else {
                continue;
            };
            let text =
                machinery::encoding::decode(&bytes).map_err(|problem| format!("key {name}: {problem}"))?;
            let text = text.replace("\r\n", "\n").trim_end_matches('\n').to_owned();
            if matches!(key, "username" | "password" | "bearerToken") && text.contains(char::is_control) {
                return Err(format!("key {key} must be one line"));
            }
            let text = super::ssh_key::to_openssh(&text)
                .filter(|_| key == "identity")
                .unwrap_or(text);
            values.extend((!text.is_empty()).then_some((key, text)));
        }
        Ok((!values.is_empty()).then_some(Self(values)))
    }

    pub(crate) fn set_default(&mut self, key: &'static str, value: &str) {
        self.0.entry(key).or_insert_with(|| value.to_owned());
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Returns these credentials with the token of a GitHub App's installation as the password.
    pub(crate) fn with_installation_token(&self, token: String) -> Self {
        let mut values = self.0.clone();
        values.remove("bearerToken");
        values.extend([("username", "x-access-token".to_owned()), ("password", token)]);
        Self(values)
    }

    /// Returns what may be sent to a host other than the Source's: its entry in `.dockerconfigjson`.
    pub(crate) fn for_other_host(&self, host: &str) -> Self {
        let mut listed = self.clone();
        listed.0.retain(|key, _| *key == ".dockerconfigjson");
        Self(
            listed
                .basic(host)
                .into_iter()
                .flat_map(|it| [("username", it.0), ("password", it.1)])
                .collect(),
        )
    }

    pub(crate) fn ca(&self) -> Option<&str> {
        self.get("ca.crt").or_else(|| self.get("caFile"))
    }

    /// Returns the user name and password for a host.
    pub(crate) fn basic(&self, host: &str) -> Option<(String, String)> {
        if let Some(password) = self.get("password") {
            return Some((
                self.get("username").unwrap_or("git").to_owned(),
                password.to_owned(),
            ));
        }
        docker::login_in_config(self.get(docker::CONFIG_KEY)?, host)
    }

    /// Adds the login from the credential helper of an `oci://` URL, unless `.dockerconfigjson` has one for its host.
    pub(crate) async fn add_helper_login(&mut self, helm: &Helm, url: &str) -> Result<(), String> {
        let config = self.get(docker::CONFIG_KEY).unwrap_or_default();
        if let Some(helper) = helm
            .credential_helper(url)
            .filter(|_| docker::login_in_config(config, url).is_none())
        {
            let ((username, password), mut config) = (
                helper.login().await?,
                serde_json::from_str(config).unwrap_or_default(),
            );
            merge_patch(
                &mut config,
                &json!({"auths": {url: {"username": username, "password": password}}}),
            );
            self.0.insert(docker::CONFIG_KEY, config.to_string());
        }
        Ok(())
    }

    /// Masks the credentials for a host that a server has quoted in an error.
    pub(crate) fn redact(&self, host: &str, message: &str) -> String {
        let basic = self
            .basic(host)
            .into_iter()
            .flat_map(|(user, password)| [fleet_api::secret::encode(format!("{user}:{password}")), password]);
        Redactor::new(&basic.chain(self.get("bearerToken").map(str::to_owned)).collect()).apply(message)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_keys_of_argo_cd_are_read_as_those_of_flux() {
        let read = |key: &str| {
            Credentials::from_secret(&json!({"data": {key: fleet_api::secret::encode("value")}})).unwrap()
        };
        for (flux, argocd) in ARGOCD_KEYS {
            assert!(read(flux) == read(argocd), "{argocd}");
            assert_eq!(read(argocd).get(flux), Some("value"));
        }
    }

    #[test]
    fn passwords_are_read_as_they_are_saved_and_masked() {
        for (key, value) in [
            ("password", "\u{feff}hunter2\r\n"),
            (
                ".dockerconfigjson",
                r#"{"auths": {"other": {"auth": "YTpi"}, "https://index.docker.io/v1/": {"auth": "Z2l0Omh1bnRlcjI="}}}"#,
            ),
        ] {
            let credentials =
                Credentials::from_secret(&json!({"data": {key: fleet_api::secret::encode(value)}})).unwrap();
            assert_eq!(
                credentials.basic("docker.io"),
                Some(("git".into(), "hunter2".into()))
            );
            assert_eq!(
                credentials.redact("docker.io", "hunter2, Z2l0Omh1bnRlcjI="),
                "***, ***"
            );
        }
    }
}
