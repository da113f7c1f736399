//! Who a request is from.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use serde::Serialize;

/// The group of everybody who proved an identity.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of everybody who did not.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The group that may do anything.
pub const MASTERS: &str = "system:masters";

/// A user, as authentication (or impersonation) found it. Its JSON is Kubernetes' `UserInfo`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct UserInfo {
    /// The user's name.
    #[serde(rename = "username", skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The user's uid, empty if unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The groups the user is in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Further facts, such as the pod that a token is bound to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

impl UserInfo {
    /// A user with a name and groups; `system:authenticated` is added.
    pub fn new(name: impl Into<String>, groups: &[&str]) -> Self {
        let mut groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        if !groups.iter().any(|group| group == AUTHENTICATED) {
            groups.push(AUTHENTICATED.to_owned());
        }
        Self {
            name: name.into(),
            groups,
            ..Self::default()
        }
    }

    /// Whoever has no credentials.
    pub fn anonymous() -> Self {
        Self {
            name: "system:anonymous".to_owned(),
            groups: vec![UNAUTHENTICATED.to_owned()],
            ..Self::default()
        }
    }

    /// A service account, as its tokens authenticate.
    pub fn service_account(namespace: &str, name: &str) -> Self {
        Self::new(
            format!("system:serviceaccount:{namespace}:{name}"),
            &[
                "system:serviceaccounts",
                &format!("system:serviceaccounts:{namespace}"),
            ],
        )
    }

    /// The control plane itself.
    pub fn loopback() -> Self {
        Self::new("system:apiserver", &[MASTERS])
    }

    /// The same in `system:authenticated`, unless it is said to be nobody.
    pub fn authenticated(mut self) -> Self {
        if self.name != "system:anonymous" && !self.is_in(AUTHENTICATED) && !self.is_in(UNAUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    /// Notes by which JSON Web Token the user came, if that has an id.
    pub fn note_token_id(&mut self, id: &str) {
        if !id.is_empty() {
            let key = "authentication.kubernetes.io/credential-id";
            self.extra.insert(key.to_owned(), vec![format!("JTI={id}")]);
        }
    }

    /// Whether the user is in a group.
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|candidate| candidate == group)
    }
}

/// The other end of a connection. Cheap to clone: every request has its own.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// Its address, `None` for in-process callers.
    pub address: Option<SocketAddr>,
    /// The certificates it presented, its own first; proof of possession is done, trust is not yet decided.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// Where a request comes from.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A connection: the request's own credentials decide who it is.
    Peer(Peer),
    /// A part of this process that acts as a known user.
    User(UserInfo),
}

impl Caller {
    /// The address at the other end of its connection, if it has one.
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Peer(peer) => peer.address.map(|address| address.ip().to_canonical()),
            Self::User(_) => None,
        }
    }
}
