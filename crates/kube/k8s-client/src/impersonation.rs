//! Clients that act as another user.
//!
//! Impersonation does not nest: an API server authorizes it for the credential's own user, and reads one name. So a client
//! that impersonates cannot be made to impersonate again, except through the hub's proxy, where a second server does it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use machinery::ApiResource;
use machinery::json::{items, text};
use serde_json::{Value, json};

use crate::{BoxError, Client, Error};

pub(crate) const USER: HeaderName = HeaderName::from_static("impersonate-user");
const GROUP: HeaderName = HeaderName::from_static("impersonate-group");
/// Clusternet's proxy takes the headers for a member from the extras of this user.
const PROXY_USER: &str = "clusternet";
const PROXY_EXTRA: &str = "impersonate-extra-clusternet-";
const REVIEWS: ApiResource = ApiResource::cluster(
    "authentication.k8s.io",
    "v1",
    "selfsubjectreviews",
    "SelfSubjectReview",
);

/// What a client knows about impersonation at its server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Impersonation {
    /// The user that its requests impersonate.
    user: Option<Arc<str>>,
    /// The users, each followed by its groups, that the server has confirmed to the client or a clone.
    verified: Arc<Mutex<BTreeSet<Vec<String>>>>,
}

impl Impersonation {
    pub(crate) fn new(user: Option<&str>) -> Self {
        Self {
            user: user.map(Arc::from),
            ..Self::default()
        }
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }
}

/// Why a client cannot act as a user.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "the client already impersonates {0:?}; use a kubeconfig without `as` that reaches the API server directly"
    )]
    Nested(String),
    #[error("the name or credential is not a valid header value")]
    InvalidHeader,
    #[error("the API server did not confirm the identity")]
    Unconfirmed(#[source] machinery::ApiError),
    #[error(
        "the API server sees user {user:?} in the groups {groups:?}; a proxy in front of it may replace the identity"
    )]
    Mismatch { user: String, groups: Vec<String> },
}

impl IdentityError {
    fn of(self, user: &str) -> Error {
        Error::Identity {
            user: user.to_owned(),
            source: Box::new(self),
        }
    }
}

impl Client {
    pub fn is_impersonating(&self) -> bool {
        self.impersonation.user().is_some()
    }

    /// Returns a client that impersonates a user with these groups.
    ///
    /// # Errors
    /// [`Error::Identity`] if this client impersonates already, or a name is not a valid header value.
    pub fn impersonating(&self, user: &str, groups: &[&str]) -> Result<Self, Error> {
        if let Some(current) = self.impersonation.user() {
            return Err(IdentityError::Nested(current.to_owned()).of(user));
        }
        let mut added = HeaderMap::new();
        for (name, value) in std::iter::once((USER, &user)).chain(groups.iter().map(|it| (GROUP, it))) {
            let value = HeaderValue::from_bytes(value.as_bytes())
                .map_err(|_| IdentityError::InvalidHeader.of(user))?;
            added.append(name, value);
        }
        let mut client = self.clone().with_headers(move |headers| {
            headers.extend(added.clone());
            Ok(())
        });
        client.impersonation = Impersonation::new(Some(user));
        Ok(client)
    }

    /// Like [`Client::impersonating`], but [verifies](Client::verify_identity) the identity at its first use.
    ///
    /// # Errors
    /// Those of both functions.
    pub fn impersonating_verified(
        &self,
        user: &str,
        groups: &[&str],
    ) -> BoxFuture<'static, Result<Self, Error>> {
        let client = self.impersonating(user, groups);
        let verified = Arc::clone(&self.impersonation.verified);
        let names = Vec::from_iter([user].iter().chain(groups).map(|it| (*it).to_owned()));
        Box::pin(async move {
            let client = client?;
            if !verified.locked().contains(&names) {
                client.verify_identity(&names[0], &names[1..]).await?;
                verified.locked().insert(names);
            }
            Ok(client)
        })
    }

    /// Asks the server who this client is. That must be `user`, in no groups but these and the implicit ones.
    ///
    /// # Errors
    /// [`Error::Identity`] if the server refuses the question, or gives another answer.
    pub async fn verify_identity(&self, user: &str, groups: &[String]) -> Result<(), Error> {
        let review = json!({"apiVersion": REVIEWS.api_version(), "kind": REVIEWS.kind});
        match self.create(&REVIEWS, None, &review).await {
            Ok(review) => {
                check_identity(&review["status"]["userInfo"], user, groups).map_err(|it| it.of(user))
            }
            // A caller must not take this 403 or 404 for an answer about its own object.
            Err(Error::Api(error)) => Err(IdentityError::Unconfirmed(error).of(user)),
            Err(error) => Err(error),
        }
    }

    /// Returns a client of a member cluster, which reaches it through this hub's proxy and authenticates with the member's
    /// `token`. It can impersonate in the member.
    ///
    /// # Errors
    /// [`Error::Identity`] if this client impersonates already, or the token is not a valid header value.
    pub fn proxied_to_member(&self, cluster_id: &str, token: &str) -> Result<Self, Error> {
        let mut token =
            HeaderValue::try_from(token).map_err(|_| IdentityError::InvalidHeader.of(PROXY_USER))?;
        token.set_sensitive(true);
        let path = format!("/apis/proxies.clusternet.io/v1alpha1/sockets/{cluster_id}/proxy/direct");
        let proxy = self.impersonating(PROXY_USER, &[])?.with_prefix(&path);
        let mut member = proxy.with_headers(move |headers| move_to_extras(headers, &token));
        member.impersonation = Impersonation::default();
        Ok(member)
    }
}

/// Turns the headers that are meant for the member into user extras, which the hub's proxy restores.
fn move_to_extras(headers: &mut HeaderMap, token: &HeaderValue) -> Result<(), BoxError> {
    let extra = |name: &str| HeaderName::try_from(format!("{PROXY_EXTRA}{name}"));
    headers.insert(extra("token")?, token.clone());
    for name in [USER, GROUP] {
        for value in Vec::from_iter(headers.get_all(&name).iter().cloned()) {
            headers.append(extra(name.as_str())?, value);
        }
        headers.remove(name);
    }
    Ok(())
}

fn check_identity(seen: &Value, user: &str, groups: &[String]) -> Result<(), IdentityError> {
    let account = user
        .strip_prefix("system:serviceaccount:")
        .and_then(|it| it.split_once(':'));
    let is_implicit = |group: &str| {
        group == "system:authenticated"
            || account.is_some_and(|(namespace, _)| {
                group == "system:serviceaccounts" || group == format!("system:serviceaccounts:{namespace}")
            })
    };
    let seen_groups = Vec::from_iter(items(&seen["groups"]).map(|it| text(it).to_owned()));
    if seen["username"] == user
        && seen_groups
            .iter()
            .all(|it| is_implicit(it) || groups.contains(it))
    {
        return Ok(());
    }
    Err(IdentityError::Mismatch {
        user: text(&seen["username"]).to_owned(),
        groups: seen_groups,
    })
}

#[cfg(test)]
mod tests {
    use runtime::Chain;

    use super::*;
    use crate::fake::{FakeServer, json_response, status_response};

    const TENANT: &str = "system:serviceaccount:shop:deployer";

    fn answer(user: &str, groups: &[&str]) -> Value {
        json!({"status": {"userInfo": {"username": user, "groups": groups}}})
    }

    #[test]
    fn no_client_impersonates_twice() {
        let once = FakeServer::default()
            .client()
            .impersonating("agent", &[])
            .unwrap();
        let derived = [
            once.clone(),
            once.with_prefix("/member"),
            once.clone().with_metadata_lists().with_user_agent("other"),
        ];
        for client in derived {
            for twice in [
                client.impersonating(TENANT, &[]),
                client.proxied_to_member("id", "token"),
            ] {
                let message = Chain(&twice.unwrap_err()).to_string();
                assert!(message.contains(r#"already impersonates "agent""#), "{message}");
            }
        }
        let member = FakeServer::default()
            .client()
            .proxied_to_member("id", "token")
            .unwrap();
        let tenant = member.impersonating(TENANT, &[]).unwrap();
        tenant.impersonating("other", &[]).unwrap_err();
    }

    #[tokio::test]
    async fn an_identity_is_verified_until_the_server_has_confirmed_it() {
        let server = FakeServer::default();
        let client = server.client();
        let implicit = [
            "system:serviceaccounts",
            "system:serviceaccounts:shop",
            "system:authenticated",
        ];
        for (response, expected) in [
            (json_response(&answer("admin", &[])), r#"sees user "admin""#),
            (
                json_response(&answer(TENANT, &["system:masters"])),
                "system:masters",
            ),
            (
                json_response(&answer(TENANT, &["system:serviceaccounts:kube-system"])),
                "kube-system",
            ),
            (json_response(&json!({})), r#"sees user """#),
            (status_response(404, "NotFound"), "did not confirm"),
            (status_response(403, "Forbidden"), "did not confirm"),
        ] {
            server.queue_response(response);
            let error = client.impersonating_verified(TENANT, &[]).await.unwrap_err();
            assert!(Chain(&error).to_string().contains(expected), "{error:?}");
            assert!(!error.is_not_found() && !error.is_forbidden());
        }
        for (groups, seen) in [
            (&[][..], &implicit[..]),
            (&["cleanup"], &["cleanup", "system:authenticated"]),
        ] {
            let asked = server.requests().len();
            server.queue_response(json_response(&answer(TENANT, seen)));
            for client in [client.clone(), client.clone()] {
                client.impersonating_verified(TENANT, groups).await.unwrap();
            }
            assert_eq!(server.requests().len(), asked + 1);
        }
    }
}
