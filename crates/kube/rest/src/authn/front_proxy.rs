//! The word of a front proxy: it authenticated the user and says so in headers. Believed only over a connection
//! whose certificate the proxies' own authority signed.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;

use super::{CertificateVerifier, Refusal};
use crate::pki::PkiError;
use crate::query::extra_key;
use crate::user::{Peer, UserInfo};

/// The names of the headers that carry a user, in order of preference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrontProxyHeaders {
    /// Carries the name.
    pub user: Vec<String>,
    /// Carries the uid.
    pub uid: Vec<String>,
    /// Carry a group each.
    pub group: Vec<String>,
    /// Prefixes of headers that carry extra values.
    pub extra_prefix: Vec<String>,
}

impl Default for FrontProxyHeaders {
    /// The names that Kubernetes uses.
    fn default() -> Self {
        let one = |name: &str| vec![name.to_owned()];
        Self {
            user: one("X-Remote-User"),
            uid: one("X-Remote-Uid"),
            group: one("X-Remote-Group"),
            extra_prefix: one("X-Remote-Extra-"),
        }
    }
}

impl FrontProxyHeaders {
    /// Takes the user out of a request's headers. All of them go, believed or not.
    ///
    /// # Errors
    /// One of them is not UTF-8: without it the user would be another one.
    pub fn take(&self, headers: &mut HeaderMap) -> Result<Option<UserInfo>, Refusal> {
        let is_one = |name: &&HeaderName| {
            let mut named = self.user.iter().chain(&self.uid).chain(&self.group);
            named.any(|known| known.eq_ignore_ascii_case(name.as_str()))
                || self.extra(name.as_str()).is_some()
        };
        let gone: Vec<HeaderName> = headers.keys().filter(is_one).cloned().collect();
        if gone.is_empty() {
            return Ok(None);
        }
        let said = self.read(headers);
        for header in gone {
            headers.remove(header);
        }
        said
    }

    /// What stands behind the prefix of a header with an extra value.
    fn extra<'a>(&self, header: &'a str) -> Option<&'a str> {
        self.extra_prefix.iter().find_map(|prefix| {
            let (start, rest) = header.split_at_checked(prefix.len())?;
            (!prefix.is_empty() && start.eq_ignore_ascii_case(prefix)).then_some(rest)
        })
    }

    fn read(&self, headers: &HeaderMap) -> Result<Option<UserInfo>, Refusal> {
        let all = |names: &[String]| -> Result<Vec<String>, Refusal> {
            let values = names.iter().flat_map(|name| headers.get_all(name));
            values.map(text).collect()
        };
        let first = |names: &[String]| all(names).map(|all| all.into_iter().find(|value| !value.is_empty()));
        let name = first(&self.user)?;
        let uid = first(&self.uid)?.unwrap_or_default();
        let groups = all(&self.group)?;
        let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (header, value) in headers {
            if let Some(key) = self.extra(header.as_str()) {
                extra.entry(extra_key(key)).or_default().push(text(value)?);
            }
        }
        Ok(name.map(|name| {
            UserInfo {
                name,
                uid,
                groups,
                extra,
            }
            .authenticated()
        }))
    }
}

fn text(value: &HeaderValue) -> Result<String, Refusal> {
    String::from_utf8(value.as_bytes().to_vec()).map_err(|_| Refusal::FrontProxy)
}

/// Which proxies are believed.
#[derive(Debug)]
pub struct FrontProxy {
    headers: FrontProxyHeaders,
    verifier: CertificateVerifier,
    allowed_names: Vec<String>,
}

impl FrontProxy {
    /// Believes holders of certificates of an authority whose common name is allowed (all if none is named).
    ///
    /// # Errors
    /// [`PkiError`] if the authorities are no certificates.
    pub fn new(
        authorities_pem: &str,
        allowed_names: Vec<String>,
        headers: FrontProxyHeaders,
    ) -> Result<Self, PkiError> {
        Ok(Self {
            headers,
            verifier: CertificateVerifier::new(authorities_pem)?,
            allowed_names,
        })
    }

    /// The headers that it uses.
    pub fn headers(&self) -> &FrontProxyHeaders {
        &self.headers
    }

    /// Whether a connection's other end is such a proxy.
    pub fn vouches(&self, peer: &Peer, now: Timestamp) -> bool {
        !peer.certificates.is_empty()
            && self
                .verifier
                .user(&peer.certificates, now)
                .is_ok_and(|proxy| self.allowed_names.is_empty() || self.allowed_names.contains(&proxy.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_headers() {
        let names = FrontProxyHeaders {
            extra_prefix: vec!["X-Remote-Extra-".to_owned(), "X-Other-".to_owned()],
            ..FrontProxyHeaders::default()
        };
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("x-remote-user", "jane"),
            ("x-remote-extra-scopes", "a"),
            ("x-remote-extra-scopes", "b"),
            ("x-other-scopes", "c"),
            ("x-remote-extra-", "none"),
            ("x-remote-extra-%zz%20", "raw"),
            ("x-stranger", "stays"),
        ] {
            headers.append(name, value.parse().unwrap());
        }
        let user = names.take(&mut headers).unwrap().unwrap();
        let expected = [
            ("", &["none"][..]),
            ("%zz%20", &["raw"]),
            ("scopes", &["a", "b", "c"]),
        ];
        let got: Vec<(&str, Vec<&str>)> = user
            .extra
            .iter()
            .map(|(key, values)| (key.as_str(), values.iter().map(String::as_str).collect()))
            .collect();
        assert_eq!(got, expected.map(|(key, values)| (key, values.to_vec())));
        assert_eq!(headers.len(), 1);
    }
}
