//! Which proxy a server is reached through: the kubeconfig's `proxy-url`, else `HTTPS_PROXY` and `NO_PROXY`.
//!
//! The rules are those of Go (`golang.org/x/net/http/httpproxy`), because kubectl reads the same variables.
//! hyper-util's matcher differs: it proxies loopback, and does not support ports, `*.example.com`, or `*` for IP
//! addresses.

use std::net::IpAddr;

use http::Uri;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

use crate::error::{BoxError, Error};

/// Looks up an environment variable.
pub(crate) type Variables<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

pub(crate) fn process_variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// A proxy. It has no `Debug`, because it holds a password.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(super) protocol: Protocol,
    /// `http://HOST:PORT`, or `https://` if the connection to the proxy itself uses TLS.
    pub(super) address: Uri,
    /// User name and password.
    pub(super) login: Option<(String, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Connect,
    Socks5,
}

impl Proxy {
    /// Returns the proxy for a configuration's server, if any.
    pub(crate) fn from_config(config: &kube::Config) -> Result<Option<Self>, Error> {
        Self::from_config_in(config, &process_variable)
    }

    /// Like [`Proxy::from_config`], in an environment that may not be this process's.
    pub(crate) fn from_config_in(
        config: &kube::Config,
        variable: Variables<'_>,
    ) -> Result<Option<Self>, Error> {
        let proxy = match &config.proxy_url {
            Some(url) => Self::parse("proxy-url", &url.to_string()).map(Some),
            None => Self::from_variables(&config.cluster_url, variable),
        };
        proxy.map_err(Error::Config)
    }

    fn from_variables(server: &Uri, get: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, BoxError> {
        let first_set = |names: [&str; 2]| names.into_iter().filter_map(&get).find(|value| !value.is_empty());
        let no_proxy = first_set(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        first_set(["HTTPS_PROXY", "https_proxy"])
            .filter(|_| server.scheme_str() == Some("https") && !bypasses_proxy(server, &no_proxy))
            .map(|url| Self::parse("HTTPS_PROXY", &url))
            .transpose()
    }

    fn parse(field: &str, text: &str) -> Result<Self, BoxError> {
        let invalid = || {
            let without_login = text.rsplit('@').next().unwrap_or_default();
            format!(
                "{field}: the URL of {without_login:?} needs the scheme http, https or socks5, a host, and any user name \
                 and password percent-encoded"
            )
        };
        let default_scheme = if text.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{default_scheme}{text}")).map_err(|_| invalid())?;
        // After an unescaped `/` or `#` in a password, the user name would be taken for the host.
        if url[Position::BeforePath..].contains('@') {
            return Err(invalid().into());
        }
        let (protocol, transport, default_port) = match url.scheme() {
            "http" => (Protocol::Connect, "http", 80),
            "https" => (Protocol::Connect, "https", 443),
            "socks5" | "socks5h" => (Protocol::Socks5, "http", 1080),
            _ => return Err(invalid().into()),
        };
        let (host, port) = (
            url.host_str().ok_or_else(invalid)?,
            url.port().unwrap_or(default_port),
        );
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = (
            decoded(url.username()),
            decoded(url.password().unwrap_or_default()),
        );
        Ok(Self {
            protocol,
            address: format!("{transport}://{host}:{port}").parse()?,
            login: url.authority().contains('@').then_some(login),
        })
    }
}

/// Whether an HTTPS server is reached directly although `HTTPS_PROXY` is set.
fn bypasses_proxy(server: &Uri, no_proxy: &str) -> bool {
    let host = server.host().unwrap_or_default().to_ascii_lowercase();
    let address = parse_ip(&host);
    let port = server.port_u16().unwrap_or(443);
    let matches = |entry: &str| {
        if let Some((network, bits)) = entry.split_once('/') {
            return address.is_some_and(|address| in_network(address, network, bits) == Some(true));
        }
        let name = match entry.rsplit_once(':').filter(|_| parse_ip(entry).is_none()) {
            Some((name, entry_port)) if entry_port.parse() == Ok(port) => name,
            Some(_) => return false,
            None => entry,
        };
        if address.is_some() {
            return parse_ip(name) == address;
        }
        match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
            Some(domain) => host.ends_with(&format!(".{domain}")),
            None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
        }
    };
    let no_proxy = no_proxy.to_ascii_lowercase();
    let mut entries = no_proxy.split(',').map(str::trim);
    host == "localhost"
        || address.is_some_and(|address| address.is_loopback())
        || entries.any(|entry| entry == "*" || matches(entry))
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

fn in_network(address: IpAddr, network: &str, bits: &str) -> Option<bool> {
    let (common_bits, max_bits) = match (address, parse_ip(network)?) {
        (IpAddr::V4(one), IpAddr::V4(other)) => ((one.to_bits() ^ other.to_bits()).leading_zeros(), 32),
        (IpAddr::V6(one), IpAddr::V6(other)) => ((one.to_bits() ^ other.to_bits()).leading_zeros(), 128),
        _ => return None,
    };
    let bits: u32 = bits.parse().ok()?;
    Some(bits <= max_bits && common_bits >= bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_no_proxy_like_go() {
        for (host, no_proxy, is_bypassed) in [
            ("api.example.com", "", false),
            ("localhost:6443", "", true),
            ("127.0.0.2", "", true),
            ("[::1]:6443", "", true),
            ("10.0.0.1", "*", true),
            ("api.example.com", "other, EXAMPLE.com", true),
            ("example.com", "example.com", true),
            ("badexample.com", "example.com", false),
            ("example.com", ".example.com", false),
            ("api.example.com", ".example.com", true),
            ("api.example.com", "*.example.com", true),
            ("api.example.com", "example.com:443", true),
            ("api.example.com:6443", "example.com:443", false),
            ("10.96.0.1", "10.96.0.0/12", true),
            ("10.112.0.1", "10.96.0.0/12", false),
            ("10.96.0.1", "10.96.0.1/33,::/0,0.1", false),
            ("10.96.0.1:6443", "10.96.0.1:6443", true),
            ("[fd00::1]", "fd00::/8", true),
            ("[fd00::1]", "fd00:0::1", true),
            ("[fd00::1]:6443", "[fd00::1]:6443", true),
            ("[fd00::1]:6443", "[fd00::1]:443", false),
        ] {
            let server = format!("https://{host}").parse().unwrap();
            let proxy = Proxy::from_variables(&server, |name| match name {
                "HTTPS_PROXY" => Some(String::new()),
                "https_proxy" => Some("proxy:3128".to_owned()),
                "no_proxy" => Some(no_proxy.to_owned()),
                _ => None,
            });
            assert_eq!(proxy.unwrap().is_none(), is_bypassed, "{host} with {no_proxy:?}");
        }
    }

    #[test]
    fn a_proxy_url_has_defaults_and_its_password_stays_out_of_errors() {
        for (url, protocol, address) in [
            ("proxy:3128", Protocol::Connect, "http://proxy:3128/"),
            ("https://u:p@proxy/", Protocol::Connect, "https://proxy:443/"),
            ("socks5://[fd00::1]", Protocol::Socks5, "http://[fd00::1]:1080/"),
        ] {
            let proxy = Proxy::parse("proxy-url", url).unwrap();
            assert_eq!((proxy.protocol, &*proxy.address.to_string()), (protocol, address));
        }
        for url in [
            "ftp://u:secret@proxy",
            "http://u:secret@",
            "u:secret@a b",
            "u:1#secret@proxy",
        ] {
            let error = Proxy::parse("proxy-url", url).err().unwrap().to_string();
            assert!(
                error.starts_with("proxy-url: ") && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
