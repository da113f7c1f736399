//! One-time logins and sessions. They are kept in memory only.

use std::collections::BTreeMap;
use std::sync::Arc;

use clock::Env;
use data_encoding::HEXLOWER;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};

use crate::oidc::SignIn;

pub(crate) const LOGIN_LIFETIME: SignedDuration = SignedDuration::from_mins(15);
pub(crate) const SESSION_LIFETIME: SignedDuration = SignedDuration::from_hours(12);

/// A random token of about 190 bits.
pub(crate) fn token(env: &Env) -> String {
    env.suffix(40)
}

/// Tokens are compared by digest, so that timing reveals nothing about them.
pub(crate) fn digest(token: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(token))
}

/// Returns the CSRF token for a session's forms. It does not reveal the session token.
pub(crate) fn csrf_token(session: &str) -> String {
    digest(&format!("csrf {session}"))
}

/// Whose permissions a session has.
#[derive(Clone)]
pub(crate) enum Principal {
    /// Those of the console's own kubeconfig, after a one-time login.
    Console,
    User(Arc<SignIn>),
}

/// The expiry and the principal of each token, by digest.
type Tokens = BTreeMap<String, (Timestamp, Principal)>;

#[derive(Default)]
pub(crate) struct Sessions {
    logins: Tokens,
    sessions: Tokens,
}

fn issue(tokens: &mut Tokens, principal: Principal, lifetime: SignedDuration, env: &Env) -> String {
    let (token, now) = (token(env), env.now());
    tokens.retain(|_, (expires, _)| *expires > now);
    tokens.insert(digest(&token), (now + lifetime, principal));
    token
}

impl Sessions {
    pub(crate) fn new_login(&mut self, env: &Env) -> String {
        issue(&mut self.logins, Principal::Console, LOGIN_LIFETIME, env)
    }

    pub(crate) fn log_in(&mut self, login: &str, env: &Env) -> Option<String> {
        let (expires, principal) = self.logins.remove(&digest(login))?;
        (expires > env.now()).then(|| self.start(principal, env))
    }

    pub(crate) fn start(&mut self, principal: Principal, env: &Env) -> String {
        issue(&mut self.sessions, principal, SESSION_LIFETIME, env)
    }

    pub(crate) fn get(&self, session: &str, now: Timestamp) -> Option<Principal> {
        let (expires, principal) = self.sessions.get(&digest(session))?;
        (*expires > now).then(|| principal.clone())
    }

    pub(crate) fn log_out(&mut self, session: &str) {
        self.sessions.remove(&digest(session));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_works_once_and_both_kinds_of_token_expire() {
        let (env, clock) = Env::with_manual_clock(0);
        let mut sessions = Sessions::default();
        let [first, late] = [(); 2].map(|()| sessions.new_login(&env));
        assert!(sessions.get(&first, env.now()).is_none());
        let session = sessions.log_in(&first, &env).unwrap();
        assert_eq!(sessions.log_in(&first, &env), None);
        assert_eq!(sessions.log_in(&session, &env), None);
        *clock.0.lock().unwrap() += LOGIN_LIFETIME;
        assert_eq!(sessions.log_in(&late, &env), None);
        assert!(sessions.get(&session, env.now()).is_some());
        assert!(sessions.get(&session, env.now() + SESSION_LIFETIME).is_none());
        sessions.log_out(&session);
        assert!(sessions.get(&session, env.now()).is_none());
    }
}
