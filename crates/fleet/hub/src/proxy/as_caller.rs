//! Forwards a request to a member's API server under the caller's own identity.
//!
//! The hub authenticates with the deployer's published token, and impersonates the caller's user and groups. Each name
//! gets a prefix, so that no name on the hub, such as `system:masters`, has its usual meaning in the member.

use fleet_api::teams::{self, IDENTITY_PREFIX};
use http::header::{COOKIE, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use kube_http::authz::Attributes;
use kube_http::{Body, RequestInfo, UserInfo};
use machinery::{ApiError, meta};

use super::Proxy;

/// The prefix of the WebSocket subprotocol in which browsers send a bearer token.
const BEARER_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

impl Proxy {
    pub(super) async fn forward_as_caller(
        &self,
        info: &RequestInfo,
        user: &UserInfo,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let id = info.name.as_str();
        let path_and_query = member_path(info, &request, &fleet_api::proxies::as_caller_path(id))?;
        let cluster = self.cluster(id).await?;
        let name = meta::name(&cluster);
        if !teams::is_supported(&cluster) {
            return Err(ApiError::bad_request(format!(
                "cluster {name:?} does not accept the hub's users; an administrator enables that with `tombolo join --teams`"
            )));
        }
        remove_browser_credentials(request.headers_mut());
        let grant = self.access.grant(user.clone(), Attributes::from_request(info));
        request.extensions_mut().insert(grant);
        self.members
            .send(&cluster, path_and_query, impersonation(user)?, request)
            .await
    }
}

/// Returns the path and query in the member of a request below `prefix`.
pub(super) fn member_path(
    info: &RequestInfo,
    request: &Request<Body>,
    prefix: &str,
) -> Result<String, ApiError> {
    let path = request.uri().path_and_query().map_or("", |it| it.as_str());
    // The API server's URL may have a path, which the request must stay below.
    let path = path
        .strip_prefix(prefix)
        .filter(|_| !info.rest.split('/').any(|it| it == ".."));
    let path = path.ok_or_else(kube_http::error::no_such_path)?;
    Ok(format!("/{}", path.trim_start_matches('/')))
}

pub(super) fn impersonation(user: &UserInfo) -> Result<Vec<(HeaderName, HeaderValue)>, ApiError> {
    let groups = user.groups.iter().map(|group| ("impersonate-group", group));
    let header = |(header, name): (&'static str, &String)| match HeaderValue::try_from(
        format!("{IDENTITY_PREFIX}{name}").into_bytes(),
    ) {
        // HTTP drops trailing whitespace, which would leave somebody else's name.
        Ok(value) if name.trim_end() == name => Ok((HeaderName::from_static(header), value)),
        Ok(_) | Err(_) => Err(ApiError::bad_request(format!(
            "cannot impersonate {name:?}: it is not a valid header value"
        ))),
    };
    groups
        .chain([("impersonate-user", &user.name)])
        .map(header)
        .collect()
}

/// Removes the credentials that [`super::forward`] leaves for the applications behind the other proxy paths.
pub(super) fn remove_browser_credentials(headers: &mut HeaderMap) {
    headers.remove(COOKIE);
    let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
    let offered = offered.flat_map(|it| it.to_str().unwrap_or_default().split(','));
    let kept = Vec::from_iter(
        offered
            .map(str::trim)
            .filter(|it| !it.starts_with(BEARER_PROTOCOL)),
    )
    .join(", ");
    match HeaderValue::try_from(kept) {
        Ok(kept) if !kept.is_empty() => headers.insert(SEC_WEBSOCKET_PROTOCOL, kept),
        Ok(_) | Err(_) => headers.remove(SEC_WEBSOCKET_PROTOCOL),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_every_name_and_refuses_those_that_a_header_would_change() {
        let headers =
            impersonation(&UserInfo::new("system:serviceaccount:a:b", &["system:masters"])).unwrap();
        assert!(
            headers
                .iter()
                .all(|(_, value)| value.as_bytes().starts_with(b"tombolo:hub:system:"))
        );
        assert!(
            headers
                .iter()
                .any(|(name, value)| name == "impersonate-group" && value == "tombolo:hub:system:masters")
        );
        let headers = impersonation(&UserInfo::new("zoë", &["équipe"])).unwrap();
        assert!(
            headers
                .iter()
                .any(|it| it.1.as_bytes() == "tombolo:hub:zoë".as_bytes())
        );
        for (name, group) in [("ann ", "dev"), ("ann", "dev\t"), ("a\nb", "dev")] {
            assert_eq!(
                impersonation(&UserInfo::new(name, &[group])).unwrap_err().code,
                400
            );
        }
    }
}
