//! The identity of a request's sender.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use serde::Serialize;

pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The superuser group, which bypasses authorization.
pub const MASTERS: &str = "system:masters";

/// An authenticated or impersonated user. Serializes as Kubernetes' `UserInfo`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct UserInfo {
    #[serde(rename = "username", skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Empty if unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Extra attributes, such as the pod that a token is bound to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

impl UserInfo {
    /// Creates a user in `groups` and `system:authenticated`.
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

    pub fn anonymous() -> Self {
        Self {
            name: "system:anonymous".to_owned(),
            groups: vec![UNAUTHENTICATED.to_owned()],
            ..Self::default()
        }
    }

    pub fn service_account(namespace: &str, name: &str) -> Self {
        Self::new(
            format!("system:serviceaccount:{namespace}:{name}"),
            &[
                "system:serviceaccounts",
                &format!("system:serviceaccounts:{namespace}"),
            ],
        )
    }

    /// Returns the control plane's own user.
    pub fn loopback() -> Self {
        Self::new("system:apiserver", &[MASTERS])
    }

    /// Adds `system:authenticated`, unless the user is anonymous or unauthenticated.
    pub fn authenticated(mut self) -> Self {
        if self.name != "system:anonymous"
            && !self.is_in_group(AUTHENTICATED)
            && !self.is_in_group(UNAUTHENTICATED)
        {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    /// Records a JWT's ID, if not empty, as the credential ID.
    pub fn set_token_id(&mut self, id: &str) {
        if !id.is_empty() {
            let key = "authentication.kubernetes.io/credential-id";
            self.extra.insert(key.to_owned(), vec![format!("JTI={id}")]);
        }
    }

    pub fn is_in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|candidate| candidate == group)
    }
}

/// The remote end of a connection. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// `None` for in-process callers.
    pub address: Option<SocketAddr>,
    /// The presented chain, leaf first. Key possession is proved, but the chain is not verified yet.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// The origin of a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A connection; the request's credentials determine the user.
    Peer(Peer),
    /// An in-process component that acts as a known user.
    User(UserInfo),
}

impl Caller {
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Peer(peer) => peer.address.map(|address| address.ip().to_canonical()),
            Self::User(_) => None,
        }
    }
}
