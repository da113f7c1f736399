//! Authenticates agents and callers, and authorizes access to nodes by the kubelet's rules.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use clock::{Env, MutexExt as _};
use edge_api::raven::{AGENT_USER, USER_GROUP};
use extension::ReviewClient;
use extension::delegated::{AccessReviewer, TokenReviewer};
use http::{Method, Request};
use k8s_client::Client;
use kube_http::authn::{CertificateVerifier, MAX_BEARER_BYTES};
use kube_http::authz::Attributes;
use kube_http::pki::PkiError;
use kube_http::{Peer, UserInfo};
use machinery::{ApiError, Reason};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use x509_parser::prelude::GeneralName;

/// How long a successful review is cached.
const REVIEW_TTL: Duration = Duration::from_mins(1);
/// The maximum number of cached reviews of each kind.
const MAX_CACHED_REVIEWS: usize = 50_000;

pub(super) struct AccessControl {
    certificates: CertificateVerifier,
    reviews: ReviewClient,
    env: Env,
    users_by_token: TtlCache<UserInfo>,
    allowed_requests: TtlCache<()>,
}

impl AccessControl {
    pub(super) fn new(client_ca: &str, client: Client, env: Env) -> Result<Self, PkiError> {
        Ok(Self {
            certificates: CertificateVerifier::new(client_ca)?,
            reviews: ReviewClient::new(client),
            env,
            users_by_token: TtlCache {
                entries: Mutex::default(),
            },
            allowed_requests: TtlCache {
                entries: Mutex::default(),
            },
        })
    }

    /// The node that an agent's certificate names.
    pub(super) fn agent_node(&self, peer: &Peer) -> Result<String, ApiError> {
        let user = self
            .certificates
            .user(&peer.certificates, self.env.now())
            .map_err(unauthorized)?;
        let name = || {
            let (_, parsed) = x509_parser::parse_x509_certificate(peer.certificates.first()?).ok()?;
            let names = parsed.subject_alternative_name().ok()??;
            let dns = |general_name: &GeneralName| {
                if let GeneralName::DNSName(name) = general_name {
                    Some((*name).to_owned())
                } else {
                    None
                }
            };
            names.value.general_names.iter().find_map(dns)
        };
        let node = name().filter(|_| user.name == AGENT_USER && user.is_in_group(USER_GROUP));
        node.ok_or_else(|| {
            ApiError::new(
                Reason::Forbidden,
                format!("user {:?} is not a Raven agent", user.name),
            )
        })
    }

    /// The user of a client certificate, or else of a bearer token.
    pub(super) async fn authenticate(
        &self,
        peer: &Peer,
        token: Option<String>,
    ) -> Result<UserInfo, ApiError> {
        let token = match (self.certificates.user(&peer.certificates, self.env.now()), token) {
            (Ok(user), _) => return Ok(user),
            (Err(_), Some(token)) if token.len() <= MAX_BEARER_BYTES => token,
            (Err(denial), _) => {
                return Err(unauthorized(format!("{denial}, and there is no bearer token")));
            }
        };
        if let Some(user) = self.users_by_token.get(&token) {
            return Ok(user);
        }
        let user = TokenReviewer::review(&self.reviews, &token).await?;
        let user = user.ok_or_else(|| unauthorized("the bearer token is not valid"))?;
        self.users_by_token.put(&token, user.clone());
        Ok(user)
    }

    /// Succeeds if the user has at least one of the permissions. Otherwise the error names the last permission.
    pub(super) async fn authorize(&self, user: &UserInfo, any_of: &[Attributes]) -> Result<(), ApiError> {
        let key = format!("{user:?} {any_of:?}");
        if self.allowed_requests.get(&key).is_some() {
            return Ok(());
        }
        let mut denial = ApiError::new(Reason::Forbidden, "no permission covers this request");
        for attributes in any_of {
            let decision = AccessReviewer::review(&self.reviews, user, attributes).await?;
            if decision.is_allowed() {
                self.allowed_requests.put(&key, ());
                return Ok(());
            }
            denial = attributes.forbidden(user, &decision.reason);
        }
        Err(denial)
    }
}

/// Returns the permissions that can authorize a request; the caller needs only one of them
/// (<https://kubernetes.io/docs/reference/access-authn-authz/kubelet-authn-authz/>).
///
/// A path with `..` or `%` needs `nodes/proxy`, because it could resolve to a different path. A connection upgrade
/// needs the verb `create`, even for a `GET`.
pub(super) fn attributes<B>(request: &Request<B>, node: &str) -> Vec<Attributes> {
    let verb = match *request.method() {
        _ if kube_http::relay::requested_upgrade(request.headers()).is_some() => "create",
        Method::GET | Method::HEAD => "get",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "create",
    };
    let path = request.uri().path();
    let resources: &[&str] = match path.split('/').nth(1) {
        _ if path.contains("..") || path.contains('%') => &["nodes/proxy"],
        Some("metrics") => &["nodes/metrics"],
        Some("stats") => &["nodes/stats"],
        Some("logs") => &["nodes/log"],
        Some("pods" | "runningpods") => &["nodes/pods", "nodes/proxy"],
        Some("healthz") => &["nodes/healthz", "nodes/proxy"],
        Some("configz") => &["nodes/configz", "nodes/proxy"],
        Some(_) | None => &["nodes/proxy"],
    };
    resources
        .iter()
        .map(|it| Attributes::resource(verb, "", it, "", node))
        .collect()
}

fn unauthorized(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(
        Reason::Unauthorized,
        format!("the Raven proxy needs credentials: {why}"),
    )
}

/// A cache keyed by digest, whose entries expire after [`REVIEW_TTL`].
struct TtlCache<T> {
    entries: Mutex<BTreeMap<[u8; 32], (Instant, T)>>,
}

impl<T: Clone> TtlCache<T> {
    fn get(&self, key: &str) -> Option<T> {
        let entries = self.entries.locked();
        let (since, value) = entries.get(&<[u8; 32]>::from(Sha256::digest(key)))?;
        (since.elapsed() < REVIEW_TTL).then(|| value.clone())
    }

    fn put(&self, key: &str, value: T) {
        let mut entries = self.entries.locked();
        if entries.len() >= MAX_CACHED_REVIEWS {
            entries.clear();
        }
        entries.insert(Sha256::digest(key).into(), (Instant::now(), value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_reads_are_allowed_without_nodes_proxy() {
        for (method, path, upgrade, verb, resources) in [
            ("GET", "/metrics/cadvisor?x=%20", false, "get", "nodes/metrics"),
            ("HEAD", "/stats/summary", false, "get", "nodes/stats"),
            ("GET", "/logs/", false, "get", "nodes/log"),
            ("GET", "/pods", false, "get", "nodes/pods nodes/proxy"),
            (
                "GET",
                "/healthz/syncloop",
                false,
                "get",
                "nodes/healthz nodes/proxy",
            ),
            ("GET", "/configz", false, "get", "nodes/configz nodes/proxy"),
            ("GET", "/metricsx", false, "get", "nodes/proxy"),
            ("GET", "/metrics/../pods", false, "get", "nodes/proxy"),
            ("GET", "/metrics/%2e%2e/pods", false, "get", "nodes/proxy"),
            ("GET", "/exec/a/b/c", true, "create", "nodes/proxy"),
            ("POST", "/run/a/b/c", false, "create", "nodes/proxy"),
        ] {
            let mut request = Request::builder().method(method).uri(path);
            if upgrade {
                request = request
                    .header("connection", "Upgrade")
                    .header("upgrade", "websocket");
            }
            let expected = Vec::from_iter(
                resources
                    .split(' ')
                    .map(|it| Attributes::resource(verb, "", it, "", "n1")),
            );
            assert_eq!(attributes(&request.body(()).unwrap(), "n1"), expected, "{path}");
        }
    }
}
