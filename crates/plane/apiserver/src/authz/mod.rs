//! Authorization: RBAC over the source's roles and bindings, the types of access reviews, and escalation checks.
//! Independent of HTTP. The entry types are [`Authorizer`] and [`Rbac`].

mod escalation;
#[cfg(test)]
pub(crate) mod fake;
mod index;
mod node;
mod polled_watch;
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
pub(crate) use rules::{path_matches, uncovered_rules};

/// A reference to a Role or ClusterRole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleRef {
    /// `Role` or `ClusterRole`.
    pub kind: String,
    pub name: String,
}

pub trait Authorizer: Send + Sync + std::fmt::Debug {
    /// Returns the authorization decision for a user's action.
    ///
    /// # Errors
    /// 500 or 503 if no decision can be made.
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>>;

    /// Every rule that applies to a user in a namespace (empty: cluster-wide ones only).
    ///
    /// # Errors
    /// As [`Authorizer::authorize`].
    fn rules<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Rule>, ApiError>>;

    /// The rules of a role, `None` if it does not exist.
    ///
    /// # Errors
    /// As [`Authorizer::authorize`].
    fn role<'a>(
        &'a self,
        role: &'a RoleRef,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<Rule>>, ApiError>>;
}

/// Fails with 403 unless the user is authorized.
///
/// # Errors
/// 403 with Kubernetes' message; the authorizer's own errors.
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

/// Allows everything: for sources that do their own authorization, and tests.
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
