//! Authorization: RBAC over the source's roles and bindings, the types of access reviews, and escalation checks. Knows
//! nothing of HTTP. The entry types are [`Authorizer`] and [`Rbac`].

mod escalation;
#[cfg(test)]
pub(crate) mod fake;
mod follower;
mod index;
mod node;
mod rbac;
mod rules;

use futures::future::BoxFuture;
use kube_http::user::UserInfo;
use machinery::ApiError;

pub use escalation::{check_binding, check_role};
pub(crate) use kube_http::authz::{Attributes, Decision, Target, Verdict, forbidden};
pub use node::NodeAuthorizer;
pub(crate) use node::{check_node_write, node_name};
pub use rbac::Rbac;
pub use rules::{Rule, RuleKind};
pub(crate) use rules::{missing, path_matches};

/// Which rights are looked up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRef {
    /// `Role` or `ClusterRole`.
    pub kind: String,
    pub name: String,
}

pub trait Authorizer: Send + Sync + std::fmt::Debug {
    /// Whether a user may do something.
    ///
    /// # Errors
    /// 500 or 503 if that cannot be found out.
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>>;

    /// Every rule that holds for a user in a namespace (empty: cluster-wide ones only).
    ///
    /// # Errors
    /// As [`Authorizer::authorize`].
    fn rules<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Rule>, ApiError>>;

    /// The rules of a role, `None` if it is not there.
    ///
    /// # Errors
    /// As [`Authorizer::authorize`].
    fn role<'a>(
        &'a self,
        role: &'a RoleRef,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<Rule>>, ApiError>>;
}

/// Ends in 403 unless a user may do something.
///
/// # Errors
/// 403 in Kubernetes' words; the authorizer's own errors.
pub async fn require(
    authorizer: &dyn Authorizer,
    user: &UserInfo,
    attributes: &Attributes,
) -> Result<(), ApiError> {
    authorizer
        .authorize(user, attributes)
        .await?
        .enforce(user, attributes)
}

/// Allows everything: for sources that guard themselves, and tests.
#[derive(Debug, Clone, Copy)]
pub struct AllowAll;

impl Authorizer for AllowAll {
    fn authorize<'a>(
        &'a self,
        _: &'a UserInfo,
        _: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        Box::pin(async { Ok(Decision::allowed("everything is allowed here")) })
    }

    fn rules<'a>(&'a self, _: &'a UserInfo, _: &'a str) -> BoxFuture<'a, Result<Vec<Rule>, ApiError>> {
        Box::pin(async { Ok(Rule::everything()) })
    }

    fn role<'a>(&'a self, _: &'a RoleRef, _: &'a str) -> BoxFuture<'a, Result<Option<Vec<Rule>>, ApiError>> {
        Box::pin(async { Ok(Some(Vec::new())) })
    }
}

#[cfg(test)]
mod tests;
