//! The `join` command: prints the manifests of a member cluster, with a token of its own.

mod preflight;
mod token;

use std::io::Write;
use std::str::FromStr;

use fleet_api::clusters::{REGISTRATION_REQUESTS, is_removed};

use clock::Env;
use http::Uri;
use jiff::SignedDuration;
use k8s_client::{DeleteOptions, ListOptions};
use machinery::meta;

pub use self::preflight::check_version;
use self::token::Token;
pub(crate) use self::token::{TOKEN_TYPE, is_accepted};
use crate::Error;
use crate::manifests::print;
use fleet_client::Hub;

/// The hub's address as the member cluster sees it: an HTTPS URL with a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubUrl(String);

impl HubUrl {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for HubUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |problem: &str| {
            Error::Usage(format!(
                "{text:?} {problem}: give the URL at which the member cluster reaches the hub's API server, such as \
                 https://hub.example.com:6443"
            ))
        };
        let uri: Uri = text.parse().map_err(|_| invalid("is not a URL"))?;
        match (uri.scheme_str(), uri.authority()) {
            (Some("https"), Some(authority)) if authority.as_str().contains('@') => {
                Err(invalid("has a user name"))
            }
            (Some("https"), Some(authority)) if authority.host().is_empty() => Err(invalid("has no host")),
            (Some("https"), Some(authority))
                if authority.as_str() != authority.host()
                    && authority.port_u16().is_none_or(|port| port == 0) =>
            {
                Err(invalid("has an invalid port"))
            }
            (Some("https"), Some(_)) if uri.query().is_some() || text.contains('#') => {
                Err(invalid("has a query or a fragment"))
            }
            (Some("https"), Some(_)) => Ok(Self(text.trim_end_matches('/').to_owned())),
            (Some("http"), _) => Err(invalid("would send the token unencrypted")),
            _ => Err(invalid("is not an https URL")),
        }
    }
}

#[derive(Debug, Clone)]
pub struct JoinOptions {
    /// The member cluster's name.
    pub name: String,
    /// The hub's address as the member cluster sees it.
    pub hub_url: HubUrl,
    /// The CA (PEM) that verifies that address, if it is not the kubeconfig's.
    pub hub_ca: Option<Vec<u8>>,
    /// The agent's image, if one was given.
    pub image: Option<String>,

    /// How long the token is valid.
    pub token_lifetime: SignedDuration,

    /// Whether to skip the checks of the hub and its URL.
    pub skip_checks: bool,
}

/// Creates the cluster's token on the hub, or extends its existing one, and prints what `render` makes of the
/// token and the hub's CA. Safe to repeat.
///
/// # Errors
/// Returns an [`Error`] if a preflight check fails, before anything is written, or if the hub rejects the token.
pub async fn join(
    hub: &Hub,
    env: &Env,
    options: &JoinOptions,
    render: impl FnOnce(&str, Option<&str>) -> Vec<serde_json::Value>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    machinery::names::is_dns1123_label(&options.name)
        .map_err(|problem| Error::Usage(format!("--name {:?}: {problem}", options.name)))?;
    let ca = if options.skip_checks {
        options.hub_ca.clone().or_else(|| hub.endpoint.ca.clone())
    } else {
        preflight::check(hub, options).await?
    };
    let ca = ca.as_deref().map(String::from_utf8_lossy);
    let token = Token::issue(hub, env, options).await?;
    let objects = render(&token.text, ca.as_deref());
    let printed = print(out, &objects).and_then(|()| Ok(out.flush()?));
    if printed.is_err() {
        token.revoke(hub).await?;
    }
    printed?;
    if let Err(error) = readmit(hub, &options.name).await {
        hub.warn(&format!(
            "cannot check whether a cluster of this name was removed, and stays out: {error}"
        ));
    }
    Ok(())
}

/// Deletes the denied registration requests that block removed clusters of this name from joining again.
async fn readmit(hub: &Hub, name: &str) -> Result<(), k8s_client::Error> {
    let requests = hub
        .client
        .list_all(&REGISTRATION_REQUESTS, None, &ListOptions::default())
        .await?;
    for request in requests.items.iter().filter(|it| {
        fleet_api::clusters::ClusterRegistrationRequest::view(it)
            .spec()
            .cluster_name()
            == Some(name)
            && is_removed(it)
    }) {
        let options = DeleteOptions::background();
        hub.client
            .delete(&REGISTRATION_REQUESTS, None, meta::name(request), &options)
            .await?;
        hub.warn(&format!(
            "cluster {name:?} was removed earlier: if its agent still runs, it joins again within minutes"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hubs_address_is_an_https_url_with_a_host() {
        for (text, expected) in [
            ("https://hub.example.com:6443", "https://hub.example.com:6443"),
            ("https://10.0.0.1/", "https://10.0.0.1"),
            (
                "https://[fd00::1]:8443/clusters/a",
                "https://[fd00::1]:8443/clusters/a",
            ),
        ] {
            assert_eq!(text.parse::<HubUrl>().expect(text).0, expected);
        }
        for (text, part) in [
            ("", "is not a URL"),
            ("foo", "is not an https URL"),
            ("hub.example.com:6443", "is not an https URL"),
            ("/foo", "is not an https URL"),
            ("http://hub.example.com", "unencrypted"),
            ("ftp://hub.example.com", "is not an https URL"),
            ("https://", "is not a URL"),
            ("https://:6443", "has no host"),
            ("https://a:b", "has an invalid port"),
            ("https://a:99999", "has an invalid port"),
            ("https://a:", "has an invalid port"),
            ("https://u:p@a", "has a user name"),
            ("https://a/?b=c", "has a query or a fragment"),
            ("https://a/#b", "has a query or a fragment"),
            ("https://a b", "is not a URL"),
        ] {
            let error = text.parse::<HubUrl>().expect_err(text).to_string();
            assert!(error.contains(part), "{text:?}: {error}");
            assert!(error.contains("such as https://hub.example.com:6443"), "{error}");
        }
    }
}
