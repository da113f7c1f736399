//! The address at which a browser reaches the console, and the Host and Origin checks. Pure.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use http::uri::Authority;
use http::{HeaderMap, Request, Uri, header};

/// A scheme, a host and a port, as browsers write them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    is_https: bool,
    host: String,
    port: u16,
}

fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

impl Origin {
    fn new(is_https: bool, authority: &Authority) -> Option<Self> {
        (!authority.as_str().contains('@') && !authority.host().is_empty()).then(|| Self {
            is_https,
            host: authority.host().to_ascii_lowercase(),
            port: authority.port_u16().unwrap_or(default_port(is_https)),
        })
    }

    /// Returns the origin of a URL, unless it would carry credentials over a network in clear.
    pub(crate) fn of_secure_url(url: &Uri) -> Option<Self> {
        let scheme = url.scheme_str().filter(|it| ["http", "https"].contains(it))?;
        Self::new(scheme == "https", url.authority()?).filter(|it| it.is_https || it.is_loopback())
    }

    /// Returns the origin of a request if that is `public` or loopback. Any other name may be a DNS rebinding attack.
    /// Any loopback port is accepted, because SSH may forward a different one.
    pub(crate) fn of_request<B>(request: &Request<B>, public: &Self) -> Option<Self> {
        let authority = match request.headers().get(header::HOST) {
            Some(host) => host.to_str().ok()?.parse().ok()?,
            None => request.uri().authority()?.clone(),
        };
        let as_public = Self::new(public.is_https, &authority).filter(|it| it == public);
        as_public.or_else(|| Self::new(false, &authority).filter(Self::is_loopback))
    }

    pub fn is_https(&self) -> bool {
        self.is_https
    }

    fn is_loopback(&self) -> bool {
        let address = self.host.trim_matches(['[', ']']).parse::<IpAddr>();
        self.host == "localhost" || address.is_ok_and(|it| it.is_loopback())
    }

    /// Whether a request has this Origin header, or none.
    pub(crate) fn has_sent(&self, headers: &HeaderMap) -> bool {
        headers
            .get(header::ORIGIN)
            .is_none_or(|it| *it == self.to_string())
    }

    /// Browsers share cookies across the ports of a host, so the name includes the port. `__Host-` keeps sibling
    /// domains from setting it.
    fn cookie_name(&self, suffix: &str) -> String {
        let prefix = if self.is_https { "__Host-" } else { "" };
        format!("{prefix}tombolo-console-{}{suffix}", self.port)
    }

    /// Returns the value of a Set-Cookie header.
    pub(crate) fn set_cookie(&self, suffix: &str, value: &str, seconds: i64) -> String {
        let (name, secure) = (
            self.cookie_name(suffix),
            if self.is_https { "; Secure" } else { "" },
        );
        format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
    }

    pub(crate) fn cookie<'a>(&self, suffix: &str, headers: &'a HeaderMap) -> Option<&'a str> {
        let name = self.cookie_name(suffix);
        // Another program's cookie may not be ASCII.
        let pairs = headers.get_all(header::COOKIE).iter();
        pairs
            .flat_map(|it| it.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|pair| str::from_utf8(pair).ok())
            .find_map(|pair| pair.trim().strip_prefix(&name)?.strip_prefix('='))
    }
}

impl From<SocketAddr> for Origin {
    fn from(address: SocketAddr) -> Self {
        let host = match address.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        Self {
            is_https: false,
            host,
            port: address.port(),
        }
    }
}

impl FromStr for Origin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let url = text
            .parse::<Uri>()
            .ok()
            .filter(|it| it.path() == "/" && it.query().is_none());
        let origin = url.as_ref().and_then(Self::of_secure_url);
        origin.ok_or("expected https://HOST[:PORT] without a path; http is only for loopback")
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            if self.is_https { "https" } else { "http" },
            self.host
        )?;
        if self.port == default_port(self.is_https) {
            return Ok(());
        }
        write!(f, ":{}", self.port)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_the_public_name_and_loopback_pass_the_host_check() {
        let public: Origin = "https://Fleet.example.com:443/".parse().unwrap();
        for (host, expected) in [
            ("fleet.example.com", "https://fleet.example.com"),
            ("FLEET.example.com:443", "https://fleet.example.com"),
            ("LOCALHOST", "http://localhost"),
            ("127.0.0.1:9", "http://127.0.0.1:9"),
            ("[::1]:8480", "http://[::1]:8480"),
            ("", ""),
            ("fleet.example.com:8443", ""),
            ("localhost.example.com:8480", ""),
            ("127.0.0.1.example.com", ""),
            ("a@localhost", ""),
            ("0.0.0.0", ""),
        ] {
            let request = Request::get("/").header(header::HOST, host).body(()).unwrap();
            let origin = Origin::of_request(&request, &public).map(|it| it.to_string());
            assert_eq!(origin.unwrap_or_default(), expected, "{host}");
        }
        assert_eq!(Origin::of_request(&Request::new(()), &public), None);
    }

    #[test]
    fn a_public_url_needs_tls_and_no_path() {
        for url in [
            "http://example.com",
            "https://example.com/console",
            "example.com",
            "https://a@b",
            "ftp://localhost",
        ] {
            assert!(url.parse::<Origin>().is_err(), "{url}");
        }
    }

    #[test]
    fn the_cookie_is_found_among_others() {
        let origin: Origin = "http://localhost:8".parse().unwrap();
        let value = "name=Zoë; tombolo-console-80=a; tombolo-console-8-x=b; tombolo-console-8=c";
        let headers =
            HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_bytes(value.as_bytes()).unwrap())]);
        assert_eq!(
            ["", "-x", "-y"].map(|it| origin.cookie(it, &headers)),
            [Some("c"), Some("b"), None]
        );
    }
}
