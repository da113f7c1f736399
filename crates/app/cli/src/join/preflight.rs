//! The checks that `join` runs before it writes anything.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use fleet_api::clusters::REGISTRATION_REQUESTS;
use fleet_api::install::MIN_KUBERNETES_MINOR;
use http::Uri;
use k8s_client::{Client, Connection, Trust};
use runtime::Chain;
use rustls::CertificateError::{Expired, ExpiredContext, NotValidForName, NotValidForNameContext};

use super::JoinOptions;
use crate::Error;
use fleet_client::Hub;

/// How long one connection to the hub's URL may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the hub and its URL. Returns the CA (PEM) that the agent must trust, or `None` for the system's CAs.
pub(super) async fn check(hub: &Hub, options: &JoinOptions) -> Result<Option<Vec<u8>>, Error> {
    check_is_hub(hub).await?;
    check_version(hub).await?;
    let url = options.hub_url.0.as_str();
    if is_loopback(url) {
        let problem = format!("--parent-url {url} is a loopback address, which the agent's pod cannot reach");
        if options.image.is_some() {
            return Err(Error::Usage(format!(
                "{problem}: give an address of the hub that the member cluster can reach (for `tombolo up`, see \
                 --listen and --tls-san)"
            )));
        }
        hub.warn(&format!(
            "{problem}: run the agent on this machine, with `tombolo agent --join-file`"
        ));
    }
    check_certificate(hub, url, options.hub_ca.as_deref()).await
}

async fn check_is_hub(hub: &Hub) -> Result<(), Error> {
    let server = &hub.endpoint.server;
    let path = format!("/apis/{}", REGISTRATION_REQUESTS.api_version());
    match hub.client.get_path(&path).await {
        Ok(_) => Ok(()),
        Err(error) if error.is_not_found() => Err(Error::Missing(format!(
            "the cluster at {server} is not a hub: it has no CRDs of {}; select the hub with --context or \
             --kubeconfig, or apply the output of `tombolo install` first",
            REGISTRATION_REQUESTS.group
        ))),
        Err(error) => Err(Error::hub(format!("cannot query the hub at {server}"))(error)),
    }
}

/// Checks that a cluster's Kubernetes version is recent enough for a hub.
///
/// # Errors
/// Returns [`Error::Missing`] if it is too old, and [`Error::Client`] if it does not respond.
pub async fn check_version(hub: &Hub) -> Result<(), Error> {
    let server = &hub.endpoint.server;
    let version = hub.client.get_path("/version").await;
    let version = version.map_err(Error::hub(format!("cannot read the version of {server}")))?;
    let version = version["gitVersion"].as_str().unwrap_or_default();
    if is_too_old(version) {
        return Err(Error::Missing(format!(
            "the cluster at {server} runs Kubernetes {version}, and a hub needs 1.{MIN_KUBERNETES_MINOR} or later: \
             without ValidatingAdmissionPolicy a member cluster can change the labels that it is selected by"
        )));
    }
    Ok(())
}

fn is_too_old(version: &str) -> bool {
    machinery::builtin::minor_version(version).is_some_and(|minor| minor < MIN_KUBERNETES_MINOR)
}

fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(url: &str) -> bool {
    let host = host(&url.parse().unwrap_or_default()).to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
    }
}

/// Verifies the hub's certificate for the URL as the agent will: with the given CA, or else with the kubeconfig's or the
/// system's.
async fn check_certificate(hub: &Hub, url: &str, given: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
    let ca = given.map(<[u8]>::to_vec).or_else(|| hub.endpoint.ca.clone());
    let trust = ca.clone().map_or(Trust::System, Trust::Ca);
    let mut probe = Probe {
        url: url.to_owned(),
        address: None,
    };
    let mut outcome = probe.connect(trust.clone()).await;
    if let Some(error) = outcome.as_ref().err().filter(|error| !is_tls_error(*error)) {
        hub.warn(&format!(
            "{url} cannot be reached from this machine; make sure that the member cluster can reach it: {}",
            Chain(error)
        ));
        if let Some(other) = Probe::through_kubeconfig(hub, url).await {
            outcome = other.connect(trust).await;
            probe = other;
        }
    }
    let Some(tls_error) = outcome.err().filter(|error| is_tls_error(error)) else {
        return Ok(ca);
    };
    if ca.is_some() && given.is_none() && probe.connect(Trust::System).await.is_ok() {
        return Ok(None);
    }
    let remedy = match tls_cause(&tls_error) {
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
            "use a name that the certificate has, or add this one to it (`tombolo up --tls-san NAME`; kubeadm: certSANs)"
        }
        Some(rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. })) => "renew the certificate",
        Some(_) | None if given.is_some() => {
            "--parent-ca must hold its root CA, and the server must send the intermediate ones"
        }
        Some(_) | None => "give the CA that signed it with --parent-ca FILE",
    };
    Err(Error::Failed(format!(
        "the agent could not verify the hub's certificate at {url}: {}; {remedy}; --skip-checks joins anyway",
        Chain(&tls_error)
    )))
}

/// Whether a server was reached and the TLS handshake failed, which rustls reports as invalid data.
fn is_tls_error(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<io::Error>() {
        // `io::Error::source` would skip the wrapped error.
        Some(error) => {
            error.kind() == io::ErrorKind::InvalidData
                || error.get_ref().is_some_and(|inner| is_tls_error(inner))
        }
        None => error.source().is_some_and(is_tls_error),
    }
}

fn tls_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    match error.downcast_ref::<io::Error>() {
        Some(error) => tls_cause(error.get_ref()?),
        None => error.downcast_ref().or_else(|| tls_cause(error.source()?)),
    }
}

/// A request without credentials, to see whether TLS works.
struct Probe {
    url: String,
    /// Dialled instead of the URL's host.
    address: Option<IpAddr>,
}

impl Probe {
    /// Creates a probe that dials the kubeconfig's server with the URL's host name, which may resolve only in the
    /// member cluster.
    async fn through_kubeconfig(hub: &Hub, url: &str) -> Option<Self> {
        let (server, url): (Uri, Uri) = (hub.endpoint.server.parse().ok()?, url.parse().ok()?);
        let port = server.port_u16().unwrap_or(443);
        let address = tokio::net::lookup_host((host(&server), port))
            .await
            .ok()?
            .next()?;
        Some(Self {
            url: format!("https://{}:{port}", url.host()?),
            address: Some(address.ip()),
        })
    }

    async fn connect(&self, trust: Trust) -> Result<(), k8s_client::Error> {
        let connection = Connection {
            server: self.url.clone(),
            trust,
            token: String::new(),
        };
        let client = match self.address {
            Some(address) => Client::from_token_at(&connection, address)?,
            None => Client::from_token(&connection)?,
        };
        match tokio::time::timeout(PROBE_TIMEOUT, client.get_path("/version")).await {
            Ok(Err(error @ k8s_client::Error::Transport { .. })) => Err(error),
            Ok(_any_response) => Ok(()),
            Err(_) => Err(k8s_client::Error::Timeout {
                request: "GET /version".into(),
                limit: PROBE_TIMEOUT,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_distributions_report_them() {
        for (version, expected) in [
            ("v1.29.15", true),
            ("v1.9.0", true),
            ("v1.28.9-eks-036c24b", true),
            ("v1.30.0", false),
            ("v1.34.1+k3s1", false),
            ("v2.0.0", false),
            ("", false),
        ] {
            assert_eq!(is_too_old(version), expected, "{version}");
        }
    }

    #[test]
    fn loopback_urls_are_recognized() {
        for host in [
            "127.0.0.1:8443",
            "127.1.2.3",
            "LOCALHOST",
            "hub.localhost.",
            "[::1]:1",
            "0.0.0.0:1",
            "[::]",
        ] {
            assert!(is_loopback(&format!("https://{host}")), "{host}");
        }
        for host in ["10.0.0.1", "localhost.example.com", "notlocalhost", "[fd00::1]:1"] {
            assert!(!is_loopback(&format!("https://{host}")), "{host}");
        }
    }
}
