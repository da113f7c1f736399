//! Member cluster credentials, which a caller passes in its impersonation extras.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderName, HeaderValue};
use machinery::ApiError;

const PREFIX: &str = "clusternet-";

/// A client certificate and its key, as PEM.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub(crate) certificate: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity")
    }
}

#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) identity: Option<Identity>,
    /// The `Authorization` header and the other extras, with their prefix removed.
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    /// Parses `clusternet-token`, `clusternet-certificate` with `clusternet-privatekey`, and any other
    /// `clusternet-NAME`, which becomes the header `NAME`. Keys are case-insensitive, because API servers lowercase
    /// them (Clusternet overlooks this for `clusternet-NAME`).
    ///
    /// # Errors
    /// 400 for an invalid extra.
    pub(crate) fn from_extra(extra: &BTreeMap<String, Vec<String>>) -> Result<Self, ApiError> {
        let mut credentials = Self::default();
        let (mut certificate, mut key) = (None, None);
        for (name, values) in extra {
            let lower = name.to_ascii_lowercase();
            let Some(rest) = lower.strip_prefix(PREFIX) else {
                continue;
            };
            let first = values.first().map(String::as_str).unwrap_or_default();
            match rest {
                "token" if first.is_empty() => {}
                "token" => {
                    let value = header_value(&lower, &format!("Bearer {first}"))?;
                    credentials.headers.push((http::header::AUTHORIZATION, value));
                }
                "certificate" => certificate = Some(decode(&lower, first)?),
                "privatekey" => key = Some(decode(&lower, first)?),
                _ => {
                    let header = HeaderName::try_from(rest).map_err(|_| {
                        ApiError::bad_request(format!("extra {name:?} is not a valid header name"))
                    })?;
                    if kube_http::relay::is_hop_by_hop(&header) {
                        return Err(ApiError::bad_request(format!(
                            "extra {name:?} cannot be forwarded"
                        )));
                    }
                    for value in values {
                        credentials
                            .headers
                            .push((header.clone(), header_value(&lower, value)?));
                    }
                }
            }
        }
        credentials.identity = match (certificate, key) {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            (None, None) => None,
            (Some(_), None) => {
                return Err(ApiError::bad_request(
                    "clusternet-certificate needs clusternet-privatekey",
                ));
            }
            (None, Some(_)) => {
                return Err(ApiError::bad_request(
                    "clusternet-privatekey needs clusternet-certificate",
                ));
            }
        };
        Ok(credentials)
    }
}

fn header_value(name: &str, text: &str) -> Result<HeaderValue, ApiError> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| {
        ApiError::bad_request(format!(
            "extra {name:?} contains characters that are not allowed in a header"
        ))
    })?;
    value.set_sensitive(true);
    Ok(value)
}

fn decode(name: &str, text: &str) -> Result<Vec<u8>, ApiError> {
    STANDARD
        .decode(text.trim())
        .map_err(|_| ApiError::bad_request(format!("extra {name:?} is not base64")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &[&str])]) -> Result<Credentials, ApiError> {
        let extra = pairs
            .iter()
            .map(|(key, values)| {
                (
                    (*key).to_owned(),
                    values.iter().map(|value| (*value).to_owned()).collect(),
                )
            })
            .collect();
        Credentials::from_extra(&extra)
    }

    fn headers(credentials: &Credentials) -> Vec<String> {
        let pairs = credentials.headers.iter();
        pairs
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect()
    }

    #[test]
    fn token_becomes_authorization_header() {
        for key in ["clusternet-token", "Clusternet-Token"] {
            assert_eq!(
                headers(&parse(&[(key, &["abc"])]).unwrap()),
                ["authorization: Bearer abc"]
            );
        }
        assert_eq!(
            headers(&parse(&[("scopes", &["x"])]).unwrap()),
            Vec::<String>::new()
        );
    }

    /// Clusternet compares these keys case-sensitively, so it never forwards them.
    #[test]
    fn forwards_other_extras_without_prefix() {
        let credentials = parse(&[
            ("clusternet-impersonate-group", &["a", "b"]),
            ("Clusternet-Impersonate-User", &["jane"]),
        ]);
        assert_eq!(
            headers(&credentials.unwrap()),
            [
                "impersonate-user: jane",
                "impersonate-group: a",
                "impersonate-group: b"
            ]
        );
    }

    #[test]
    fn requires_base64_certificate_and_key() {
        let identity = parse(&[
            ("clusternet-certificate", &["QQ=="]),
            ("clusternet-privatekey", &["Qg=="]),
        ]);
        assert_eq!(identity.unwrap().identity.unwrap().key, b"B");
        for invalid in [
            &[("clusternet-certificate", &["QQ=="] as &[&str])] as &[(&str, &[&str])],
            &[("clusternet-privatekey", &["QQ=="])],
            &[
                ("clusternet-certificate", &["?"]),
                ("clusternet-privatekey", &["Qg=="]),
            ],
            &[("clusternet-token", &["a\nb"])],
            &[("clusternet-", &["a"])],
            &[("clusternet-transfer-encoding", &["chunked"])],
            &[("clusternet-host", &["a"])],
        ] {
            assert_eq!(parse(invalid).unwrap_err().code, 400, "{invalid:?}");
        }
    }
}
