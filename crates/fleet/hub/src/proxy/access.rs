//! Authorizes a person, and goes on doing so for as long as a watch or a shell is open.

use std::sync::Arc;
use std::time::Duration;

use extension::ReviewClient;
use extension::delegated::AccessReviewer as _;
use kube_http::UserInfo;
use kube_http::authz::{Attributes, Verdict};
use machinery::ApiError;

const RECHECK_PERIOD: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(super) struct Access(pub(super) Arc<ReviewClient>);

/// As an extension of a request: the permission without which its response ends.
#[derive(Clone)]
pub(super) struct Grant {
    access: Access,
    user: UserInfo,
    permission: Attributes,
}

impl Access {
    /// Fails with 403 unless the user has the permission.
    pub(super) async fn require(&self, user: &UserInfo, permission: &Attributes) -> Result<(), ApiError> {
        self.0.review(user, permission).await?.enforce(user, permission)
    }

    pub(super) fn grant(&self, user: UserInfo, permission: Attributes) -> Grant {
        Grant {
            access: self.clone(),
            user,
            permission,
        }
    }
}

/// Returns once the user has lost the permission. An outage of the API server is no reason to close a shell.
pub(super) async fn revoked(grant: Option<Grant>) {
    let Some(Grant {
        access,
        user,
        permission,
    }) = grant
    else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(RECHECK_PERIOD).await;
        let decision = access.0.review(&user, &permission).await;
        if decision.is_ok_and(|it| it.verdict != Verdict::Allowed) {
            return tracing::info!(
                user = user.name,
                "closing a stream to a member, because its user has lost access"
            );
        }
    }
}
