//! Authenticates, impersonates and authorizes each request in one call.

use std::sync::Arc;

use http::HeaderMap;
use kube_http::request_info::RequestInfo;
use kube_http::user::{Caller, UserInfo};
use machinery::ApiError;

use super::Authenticator;
use crate::audit;
use crate::authz::{Attributes, Authorizer, Decision};
use crate::impersonate;

/// Paths that everybody may ask, as Kubernetes has it: a prober has no rights yet when a control plane starts.
const ALWAYS_ALLOWED: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// Authentication, impersonation and authorization, in that order.
#[derive(Debug, Clone)]
pub struct AuthFilter {
    authenticator: Option<Arc<Authenticator>>,
    authorizer: Arc<dyn Authorizer>,
}

impl AuthFilter {
    /// Without an authenticator whoever comes over a connection is anonymous.
    pub fn new(authenticator: Option<Arc<Authenticator>>, authorizer: Arc<dyn Authorizer>) -> Self {
        Self {
            authenticator,
            authorizer,
        }
    }

    /// Lets a request in, as the user it acts for. Takes all credentials and impersonation out of its headers.
    ///
    /// # Errors
    /// 401 for credentials that are not accepted, 403 for what the user may not do.
    pub async fn check(
        &self,
        caller: Caller,
        headers: &mut HeaderMap,
        info: &RequestInfo,
    ) -> Result<UserInfo, ApiError> {
        let user = match (caller, &self.authenticator) {
            (Caller::User(user), _) => user,
            (Caller::Peer(peer), Some(authenticator)) => authenticator.authenticate(&peer, headers).await?,
            (Caller::Peer(_), None) => UserInfo::anonymous(),
        };
        audit::authenticated(&user);
        let user = impersonate::apply(self.authorizer.as_ref(), user, headers).await?;
        let action = Attributes::from_request(info);
        let decision = if !info.is_resource_request && ALWAYS_ALLOWED.contains(&info.path.as_str()) {
            Decision::allowed("")
        } else {
            self.authorizer.authorize(&user, &action).await?
        };
        let verdict = if decision.is_allowed() { "allow" } else { "forbid" };
        audit::annotate("authorization.k8s.io/decision", verdict);
        audit::annotate("authorization.k8s.io/reason", &decision.reason);
        decision.enforce(&user, &action)?;
        Ok(user)
    }

    /// Who decides about tokens, if anybody does.
    pub fn authenticator(&self) -> Option<&Arc<Authenticator>> {
        self.authenticator.as_ref()
    }

    /// Who decides about rights.
    pub fn authorizer(&self) -> &dyn Authorizer {
        self.authorizer.as_ref()
    }
}
