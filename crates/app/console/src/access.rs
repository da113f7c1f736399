//! One-time logins, sessions, and the Host and Origin checks. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use clock::Env;
use http::uri::Authority;
use http::{HeaderMap, header};
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};

const LOGIN_LIFETIME: SignedDuration = SignedDuration::from_mins(15);
pub(crate) const SESSION_LIFETIME: SignedDuration = SignedDuration::from_hours(12);

/// A random token of about 190 bits.
pub(crate) fn token(env: &Env) -> String {
    env.suffix(40)
}

/// Tokens are compared by digest, so that timing reveals nothing about them.
pub(crate) fn digest(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// Returns the CSRF token for a session's forms. It does not reveal the session token.
pub(crate) fn csrf_token(session: &str) -> String {
    let digest = digest(&format!("csrf {session}"));
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// When each token expires, by digest.
type Tokens = BTreeMap<[u8; 32], Timestamp>;

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    logins: Tokens,
    sessions: Tokens,
}

fn issue(tokens: &mut Tokens, lifetime: SignedDuration, env: &Env) -> String {
    let (token, now) = (token(env), env.now());
    tokens.retain(|_, expires| *expires > now);
    tokens.insert(digest(&token), now + lifetime);
    token
}

impl Sessions {
    pub(crate) fn new_login(&mut self, env: &Env) -> String {
        issue(&mut self.logins, LOGIN_LIFETIME, env)
    }

    pub(crate) fn log_in(&mut self, login: &str, env: &Env) -> Option<String> {
        let expires = self.logins.remove(&digest(login))?;
        (expires > env.now()).then(|| issue(&mut self.sessions, SESSION_LIFETIME, env))
    }

    pub(crate) fn is_valid(&self, session: &str, now: Timestamp) -> bool {
        self.sessions
            .get(&digest(session))
            .is_some_and(|expires| *expires > now)
    }

    pub(crate) fn log_out(&mut self, session: &str) {
        self.sessions.remove(&digest(session));
    }
}

/// Returns the Host header if it names loopback. Any other name may be a DNS rebinding attack. Any port is accepted,
/// because SSH may forward a different one.
pub(crate) fn loopback_host(headers: &HeaderMap) -> Option<Authority> {
    let authority: Authority = headers.get(header::HOST)?.to_str().ok()?.parse().ok()?;
    let address = authority.host().trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback =
        authority.host().eq_ignore_ascii_case("localhost") || address.is_ok_and(|it| it.is_loopback());
    (is_loopback && !authority.as_str().contains('@')).then_some(authority)
}

/// Whether a request has no Origin, or the console's own.
pub(crate) fn is_same_origin(headers: &HeaderMap, host: &Authority) -> bool {
    headers
        .get(header::ORIGIN)
        .is_none_or(|origin| *origin == format!("http://{host}"))
}

/// Browsers share cookies across the ports of a host, so the name includes the port.
pub(crate) fn cookie_name(host: &Authority) -> String {
    format!("tombolo-console-{}", host.port_u16().unwrap_or(80))
}

pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // Another program's cookie may not be ASCII.
    let pairs = headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    pairs
        .filter_map(|pair| str::from_utf8(pair).ok())
        .find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(name: header::HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_bytes(value.as_bytes()).unwrap())])
    }

    #[test]
    fn a_login_works_once_and_both_kinds_of_token_expire() {
        let (env, clock) = Env::standing_at(0);
        let mut sessions = Sessions::default();
        let [first, late] = [(); 2].map(|()| sessions.new_login(&env));
        assert!(!sessions.is_valid(&first, env.now()));
        let session = sessions.log_in(&first, &env).unwrap();
        assert_eq!(sessions.log_in(&first, &env), None);
        assert_eq!(sessions.log_in(&session, &env), None);
        *clock.0.lock().unwrap() += LOGIN_LIFETIME;
        assert_eq!(sessions.log_in(&late, &env), None);
        assert!(sessions.is_valid(&session, env.now()));
        assert!(!sessions.is_valid(&session, env.now() + SESSION_LIFETIME));
        sessions.log_out(&session);
        assert!(!sessions.is_valid(&session, env.now()));
    }

    #[test]
    fn only_loopback_names_pass_the_host_check() {
        for host in ["localhost:8480", "LOCALHOST", "127.0.0.1:9", "[::1]:8480"] {
            assert!(loopback_host(&headers(header::HOST, host)).is_some(), "{host}");
        }
        for host in [
            "",
            "example.com",
            "localhost.example.com:8480",
            "127.0.0.1.example.com",
            "a@localhost",
            "0.0.0.0",
        ] {
            assert!(loopback_host(&headers(header::HOST, host)).is_none(), "{host}");
        }
        assert!(loopback_host(&HeaderMap::new()).is_none());
    }

    #[test]
    fn the_cookie_is_found_among_others() {
        let all = headers(header::COOKIE, "name=Zoë; c-80=a; c-8=b");
        assert_eq!([cookie(&all, "c-8"), cookie(&all, "c")], [Some("b"), None]);
    }
}
