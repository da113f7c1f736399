//! Front proxy (request header) authentication. The headers are trusted only if the front proxy CA signed the
//! connection's client certificate.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;

use super::{AuthnError, CertificateVerifier};
use crate::pki::PkiError;
use crate::query::user_extra_key;
use crate::user::{Peer, UserInfo};

/// The names of the headers that carry a user, in order of preference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrontProxyHeaders {
    pub user: Vec<String>,
    pub uid: Vec<String>,
    pub group: Vec<String>,
    pub extra_prefix: Vec<String>,
}

impl Default for FrontProxyHeaders {
    /// Returns the names that Kubernetes uses.
    fn default() -> Self {
        let single = |name: &str| vec![name.to_owned()];
        Self {
            user: single("X-Remote-User"),
            uid: single("X-Remote-Uid"),
            group: single("X-Remote-Group"),
            extra_prefix: single("X-Remote-Extra-"),
        }
    }
}

impl FrontProxyHeaders {
    /// Removes the identity headers from a request, trusted or not, and returns the user that they name.
    ///
    /// # Errors
    /// Fails if an identity header is not UTF-8. The header is not skipped, because that would yield a different user.
    pub fn take(&self, headers: &mut HeaderMap) -> Result<Option<UserInfo>, AuthnError> {
        let is_identity = |name: &&HeaderName| {
            let mut configured = self.user.iter().chain(&self.uid).chain(&self.group);
            configured.any(|candidate| candidate.eq_ignore_ascii_case(name.as_str()))
                || self.strip_extra_prefix(name.as_str()).is_some()
        };
        let present: Vec<HeaderName> = headers.keys().filter(is_identity).cloned().collect();
        if present.is_empty() {
            return Ok(None);
        }
        let user = self.read(headers);
        for header in present {
            headers.remove(header);
        }
        user
    }

    fn strip_extra_prefix<'a>(&self, header: &'a str) -> Option<&'a str> {
        self.extra_prefix.iter().find_map(|prefix| {
            let (start, rest) = header.split_at_checked(prefix.len())?;
            (!prefix.is_empty() && start.eq_ignore_ascii_case(prefix)).then_some(rest)
        })
    }

    fn read(&self, headers: &HeaderMap) -> Result<Option<UserInfo>, AuthnError> {
        let all = |names: &[String]| -> Result<Vec<String>, AuthnError> {
            let values = names.iter().flat_map(|name| headers.get_all(name));
            values.map(text).collect()
        };
        let first = |names: &[String]| all(names).map(|all| all.into_iter().find(|value| !value.is_empty()));
        let name = first(&self.user)?;
        let uid = first(&self.uid)?.unwrap_or_default();
        let groups = all(&self.group)?;
        let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (header, value) in headers {
            if let Some(key) = self.strip_extra_prefix(header.as_str()) {
                extra.entry(user_extra_key(key)).or_default().push(text(value)?);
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

fn text(value: &HeaderValue) -> Result<String, AuthnError> {
    String::from_utf8(value.as_bytes().to_vec()).map_err(|_| AuthnError::FrontProxy)
}

/// Decides which front proxies are trusted.
#[derive(Debug)]
pub struct FrontProxy {
    headers: FrontProxyHeaders,
    verifier: CertificateVerifier,
    allowed_names: Vec<String>,
}

impl FrontProxy {
    /// Trusts certificates that these CAs signed and whose common name is in `allowed_names` (any name if empty).
    ///
    /// # Errors
    /// [`PkiError`] if the CA bundle is invalid.
    pub fn new(
        ca_pem: &str,
        allowed_names: Vec<String>,
        headers: FrontProxyHeaders,
    ) -> Result<Self, PkiError> {
        Ok(Self {
            headers,
            verifier: CertificateVerifier::new(ca_pem)?,
            allowed_names,
        })
    }

    pub fn headers(&self) -> &FrontProxyHeaders {
        &self.headers
    }

    pub fn is_trusted(&self, peer: &Peer, now: Timestamp) -> bool {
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
    fn extra_headers_are_merged_across_prefixes() {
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
            ("x-unrelated", "unchanged"),
        ] {
            headers.append(name, value.parse().unwrap());
        }
        let user = names.take(&mut headers).unwrap().unwrap();
        let expected = [
            ("", &["none"][..]),
            ("%zz%20", &["raw"]),
            ("scopes", &["a", "b", "c"]),
        ];
        let actual: Vec<(&str, Vec<&str>)> = user
            .extra
            .iter()
            .map(|(key, values)| (key.as_str(), values.iter().map(String::as_str).collect()))
            .collect();
        assert_eq!(actual, expected.map(|(key, values)| (key, values.to_vec())));
        assert_eq!(headers.len(), 1);
    }
}
