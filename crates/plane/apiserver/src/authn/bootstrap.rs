//! Bootstrap tokens (`ID.SECRET`): credentials for joining, stored in Secrets in kube-system.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kube_http::user::{AUTHENTICATED, UserInfo};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The namespace of bootstrap token Secrets.
pub(crate) const NAMESPACE: &str = "kube-system";
/// The type of bootstrap token Secrets.
pub(crate) const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const GROUP: &str = "system:bootstrappers";

/// A syntactically valid bootstrap token.
pub(crate) struct BootstrapToken<'a> {
    id: &'a str,
    secret: &'a str,
}

impl<'a> BootstrapToken<'a> {
    /// Reads `[a-z0-9]{6}.[a-z0-9]{16}`.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        let is_lower_alphanumeric = |part: &str| {
            part.bytes()
                .all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase())
        };
        (id.len() == 6 && secret.len() == 16 && is_lower_alphanumeric(id) && is_lower_alphanumeric(secret))
            .then_some(Self { id, secret })
    }

    /// The name of the Secret that would hold this token.
    pub(crate) fn secret_name(&self) -> String {
        format!("bootstrap-token-{}", self.id)
    }

    /// Returns the token's user, if the Secret matches the token and allows authentication.
    pub(crate) fn user(&self, secret: &Value, now: Timestamp) -> Result<UserInfo, &'static str> {
        if secret["type"] != SECRET_TYPE {
            return Err("is in a Secret of another type");
        }
        if !secret["metadata"]["deletionTimestamp"].is_null() {
            return Err("is being deleted");
        }
        if !constant_time_eq(&data_value(secret, "token-secret"), self.secret) {
            return Err("has the wrong secret");
        }
        if data_value(secret, "token-id") != self.id {
            return Err("has the wrong ID");
        }
        if is_expired(secret, now) {
            return Err("has expired");
        }
        if data_value(secret, "usage-bootstrap-authentication") != "true" {
            return Err("may not be used to authenticate");
        }
        let mut groups = vec![GROUP.to_owned()];
        for group in data_value(secret, "auth-extra-groups").split(',').map(str::trim) {
            match group {
                "" => {}
                group if is_bootstrap_group(group) => groups.push(group.to_owned()),
                _ => return Err("names a group that is not system:bootstrappers:NAME"),
            }
        }
        groups.sort();
        groups.dedup();
        groups.push(AUTHENTICATED.to_owned());
        Ok(UserInfo {
            name: format!("system:bootstrap:{}", self.id),
            groups,
            ..UserInfo::default()
        })
    }
}

/// Whether a bootstrap token's Secret has a past or unparsable expiration.
pub(crate) fn is_expired(secret: &Value, now: Timestamp) -> bool {
    let expiration = data_value(secret, "expiration");
    !expiration.is_empty()
        && expiration
            .parse::<Timestamp>()
            .map_or(true, |expires_at| now >= expires_at)
}

/// When a bootstrap token's Secret expires.
pub(crate) fn expiration(secret: &Value) -> Option<Timestamp> {
    data_value(secret, "expiration").parse().ok()
}

/// Whether a group matches `\Asystem:bootstrappers:[a-z0-9:-]{0,255}[a-z0-9]\z`.
fn is_bootstrap_group(group: &str) -> bool {
    let Some(name) = group.strip_prefix("system:bootstrappers:") else {
        return false;
    };
    let alphanumeric = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_lowercase();
    name.len() <= 256
        && name.bytes().last().is_some_and(alphanumeric)
        && name
            .bytes()
            .all(|byte| alphanumeric(byte) || matches!(byte, b':' | b'-'))
}

fn data_value(secret: &Value, key: &str) -> String {
    secret["data"][key]
        .as_str()
        .and_then(|text| STANDARD.decode(text).ok())
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .unwrap_or_default()
}

/// Compares hashes instead of the secrets, so that timing does not reveal where they differ.
fn constant_time_eq(left: &str, right: &str) -> bool {
    Sha256::digest(left) == Sha256::digest(right)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_the_token_format() {
        for (text, is_valid) in [
            ("abcdef.0123456789abcdef", true),
            ("abcdef.0123456789abcde", false),
            ("Abcdef.0123456789abcdef", false),
            ("abcdef-0123456789abcdef", false),
            ("abcdef.0123456789abcd.f", false),
            ("abcdéf.0123456789abcde", false),
        ] {
            assert_eq!(BootstrapToken::parse(text).is_some(), is_valid, "{text}");
        }
    }

    #[test]
    fn validates_a_token_against_its_secret() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        let assert_user = |changes: &[(&str, &str)], expected: Result<&str, &str>| {
            let mut secret = json!({"type": SECRET_TYPE, "data": {}, "metadata": {}});
            let defaults = [
                ("token-id", "abcdef"),
                ("token-secret", "0123456789abcdef"),
                ("usage-bootstrap-authentication", "true"),
            ];
            for (key, value) in defaults.iter().chain(changes) {
                secret["data"][*key] = json!(STANDARD.encode(value));
            }
            let token = BootstrapToken::parse("abcdef.0123456789abcdef").unwrap();
            let actual = token
                .user(&secret, now)
                .map(|user| format!("{} {}", user.name, user.groups.join(" ")));
            assert_eq!(actual.as_deref().map_err(|why| *why), expected, "{changes:?}");
        };
        assert_user(
            &[],
            Ok("system:bootstrap:abcdef system:bootstrappers system:authenticated"),
        );
        assert_user(
            &[(
                "auth-extra-groups",
                "system:bootstrappers:a:b,system:bootstrappers:c",
            )],
            Ok(
                "system:bootstrap:abcdef system:bootstrappers system:bootstrappers:a:b system:bootstrappers:c system:authenticated",
            ),
        );
        assert_user(
            &[("auth-extra-groups", "system:masters")],
            Err("names a group that is not system:bootstrappers:NAME"),
        );
        assert_user(&[("token-secret", "x")], Err("has the wrong secret"));
        assert_user(&[("token-id", "x")], Err("has the wrong ID"));
        assert_user(&[("expiration", "2020-01-01T00:00:00Z")], Err("has expired"));
        assert_user(&[("expiration", "soon")], Err("has expired"));
        assert_user(
            &[("expiration", "2999-01-01T00:00:00Z")],
            Ok("system:bootstrap:abcdef system:bootstrappers system:authenticated"),
        );
        assert_user(
            &[("usage-bootstrap-authentication", "false")],
            Err("may not be used to authenticate"),
        );
    }
}
