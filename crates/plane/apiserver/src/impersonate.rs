//! Handles the `Impersonate-*` headers. The caller needs the `impersonate` verb for each value. The keys of
//! `Impersonate-Extra-*` headers are percent-decoded, which proxies rely on to pass credentials as extras.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName};
use kube_http::query::user_extra_key;
use kube_http::user::{AUTHENTICATED, UNAUTHENTICATED, UserInfo};
use machinery::ApiError;
use machinery::names::{is_dns1123_label, is_dns1123_subdomain};

use crate::audit;
use crate::authz::{Attributes, Authorizer, require};

const USER_HEADER: &str = "impersonate-user";
const UID_HEADER: &str = "impersonate-uid";
const GROUP_HEADER: &str = "impersonate-group";
const EXTRA_HEADER_PREFIX: &str = "impersonate-extra-";
const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
const ANONYMOUS: &str = "system:anonymous";
/// The maximum number of impersonation values. Each costs an authorization check.
const MAX_VALUES: usize = 512;

/// The identity requested by the impersonation headers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Impersonation {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) groups: Vec<String>,
    pub(crate) extra: BTreeMap<String, Vec<String>>,
}

/// Returns the impersonated user, or else the caller, and strips the impersonation headers.
///
/// # Errors
/// 403 with Kubernetes' message if impersonation is forbidden; 400 for malformed headers.
pub async fn apply(
    authorizer: &dyn Authorizer,
    caller: UserInfo,
    headers: &mut HeaderMap,
) -> Result<UserInfo, ApiError> {
    let Some(requested) = take_headers(headers)? else {
        return Ok(caller);
    };
    let account = parse_service_account(&requested.name);
    for attributes in required_permissions(&requested, account) {
        require(authorizer, &caller, &attributes).await?;
    }
    let user = into_user(requested);
    audit::record_impersonation(&user);
    Ok(user)
}

/// Parses and removes the impersonation headers.
pub(crate) fn take_headers(headers: &mut HeaderMap) -> Result<Option<Impersonation>, ApiError> {
    let header_names: Vec<HeaderName> = headers
        .keys()
        .filter(|name| name.as_str().starts_with("impersonate-"))
        .cloned()
        .collect();
    if header_names.is_empty() {
        return Ok(None);
    }
    let mut requested = Impersonation::default();
    let mut count = 0;
    for name in header_names {
        let mut values = Vec::new();
        for value in headers.get_all(&name) {
            let text = String::from_utf8(value.as_bytes().to_vec())
                .map_err(|_| ApiError::bad_request(format!("the header {name} is not UTF-8")))?;
            values.push(text);
        }
        headers.remove(&name);
        count += values.len();
        if count > MAX_VALUES {
            return Err(ApiError::bad_request(format!(
                "the request asks to impersonate more than {MAX_VALUES} values"
            )));
        }
        match name.as_str() {
            USER_HEADER => requested.name = values.swap_remove(0),
            UID_HEADER => requested.uid = values.swap_remove(0),
            GROUP_HEADER => requested.groups = values,
            other => {
                if let Some(key) = other.strip_prefix(EXTRA_HEADER_PREFIX).map(user_extra_key) {
                    // Control characters would corrupt the header when the key is forwarded.
                    if key.contains(char::is_control) {
                        return Err(ApiError::bad_request(format!(
                            "the header {name} decodes to a key with control characters: remove them"
                        )));
                    }
                    requested.extra.entry(key).or_default().extend(values);
                }
            }
        }
    }
    if !requested.name.is_empty() {
        return Ok(Some(requested));
    }
    if requested == Impersonation::default() {
        return Ok(None);
    }
    Err(ApiError::bad_request(
        "the request asks to impersonate groups, a uid or extra values without impersonating a user",
    ))
}

/// The permissions that the caller needs for this impersonation.
fn required_permissions(requested: &Impersonation, account: Option<(&str, &str)>) -> Vec<Attributes> {
    let impersonate = |group: &str, resource: &str, namespace: &str, name: &str| {
        Attributes::resource("impersonate", group, resource, namespace, name)
    };
    let mut permissions = vec![match account {
        Some((namespace, name)) => impersonate("", "serviceaccounts", namespace, name),
        None => impersonate("", "users", "", &requested.name),
    }];
    permissions.extend(
        requested
            .groups
            .iter()
            .map(|group| impersonate("", "groups", "", group)),
    );
    if !requested.uid.is_empty() {
        permissions.push(impersonate(AUTHENTICATION_GROUP, "uids", "", &requested.uid));
    }
    for (key, values) in &requested.extra {
        let resource = format!("userextras/{key}");
        let resource = resource.trim_end_matches('/');
        permissions.extend(
            values
                .iter()
                .map(|value| impersonate(AUTHENTICATION_GROUP, resource, "", value)),
        );
    }
    permissions
}

fn into_user(requested: Impersonation) -> UserInfo {
    let Impersonation {
        name,
        uid,
        mut groups,
        extra,
    } = requested;
    if let (true, Some((namespace, account))) = (groups.is_empty(), parse_service_account(&name)) {
        groups = UserInfo::service_account(namespace, account).groups;
    }
    let has_group = |group: &str| groups.iter().any(|member_of| member_of == group);
    if name == ANONYMOUS {
        if !has_group(UNAUTHENTICATED) {
            groups.push(UNAUTHENTICATED.to_owned());
        }
    } else if !has_group(AUTHENTICATED) && !has_group(UNAUTHENTICATED) {
        groups.push(AUTHENTICATED.to_owned());
    }
    UserInfo {
        name,
        uid,
        groups,
        extra,
    }
}

/// Namespace and name of a service account's user name.
pub(crate) fn parse_service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (is_dns1123_label(namespace).is_ok() && is_dns1123_subdomain(name).is_ok()).then_some((namespace, name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::HeaderValue;
    use serde_json::json;

    use super::*;
    use crate::authz::Rbac;
    use crate::authz::fake::FakeSource;

    fn rbac() -> Rbac {
        let source = FakeSource::default();
        source.put(
            "rbac.authorization.k8s.io/clusterroles",
            &json!({"metadata": {"name": "acts"}, "rules": [
                {"verbs": ["impersonate"], "apiGroups": [""], "resources": ["users"], "resourceNames": ["clusternet", "jörg"]},
                {"verbs": ["impersonate"], "apiGroups": [""], "resources": ["groups"], "resourceNames": ["dev"]},
                {"verbs": ["impersonate"], "apiGroups": [""], "resources": ["serviceaccounts"]},
                {"verbs": ["impersonate"], "apiGroups": [AUTHENTICATION_GROUP],
                 "resources": ["userextras/clusternet-token"]},
            ]}),
        );
        source.put(
            "rbac.authorization.k8s.io/clusterrolebindings",
            &json!({"metadata": {"name": "acts"}, "roleRef": {"kind": "ClusterRole", "name": "acts"},
                    "subjects": [{"kind": "Group", "name": UNAUTHENTICATED}]}),
        );
        Rbac::new(Arc::new(source))
    }

    async fn check(pairs: &[(&'static str, &str)], expected: &str) {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        let actual = match apply(&rbac(), UserInfo::anonymous(), &mut headers).await {
            Ok(user) => {
                assert!(headers.is_empty());
                format!("{} [{}] {:?}", user.name, user.groups.join(" "), user.extra)
            }
            Err(error) => format!("{} {}", error.code, error.message),
        };
        assert_eq!(actual, expected, "{pairs:?}");
    }

    #[tokio::test]
    async fn impersonates_when_authorized() {
        check(&[], "system:anonymous [system:unauthenticated] {}").await;
        check(
            &[(USER_HEADER, "clusternet")],
            "clusternet [system:authenticated] {}",
        )
        .await;
        check(&[(USER_HEADER, "jörg")], "jörg [system:authenticated] {}").await;
        check(
            &[
                (USER_HEADER, "clusternet"),
                ("impersonate-extra-Clusternet-Token", "a"),
                ("impersonate-extra-clusternet%2dtoken", "b"),
            ],
            r#"clusternet [system:authenticated] {"clusternet-token": ["a", "b"]}"#,
        )
        .await;
        check(
            &[(USER_HEADER, "clusternet"), (GROUP_HEADER, "dev")],
            "clusternet [dev system:authenticated] {}",
        )
        .await;
        check(
            &[(USER_HEADER, "system:serviceaccount:shop:robot")],
            "system:serviceaccount:shop:robot [system:serviceaccounts system:serviceaccounts:shop system:authenticated] {}",
        )
        .await;
    }

    #[tokio::test]
    async fn rejects_unauthorized_impersonation() {
        check(
            &[(USER_HEADER, "root")],
            r#"403 users "root" is forbidden: User "system:anonymous" cannot impersonate resource "users" in API group "" at the cluster scope"#,
        )
        .await;
        check(
            &[(USER_HEADER, "clusternet"), (GROUP_HEADER, "dev"), (GROUP_HEADER, "system:masters")],
            r#"403 groups "system:masters" is forbidden: User "system:anonymous" cannot impersonate resource "groups" in API group "" at the cluster scope"#,
        )
        .await;
        check(
            &[(USER_HEADER, "clusternet"), ("impersonate-extra-", "x")],
            r#"403 userextras.authentication.k8s.io "x" is forbidden: User "system:anonymous" cannot impersonate resource "userextras" in API group "authentication.k8s.io" at the cluster scope"#,
        )
        .await;
        check(
            &[(USER_HEADER, "clusternet"), ("impersonate-extra-other", "x")],
            r#"403 userextras.authentication.k8s.io "x" is forbidden: User "system:anonymous" cannot impersonate resource "userextras/other" in API group "authentication.k8s.io" at the cluster scope"#,
        )
        .await;
        check(
            &[(USER_HEADER, "clusternet"), ("impersonate-extra-a%0Ab", "x")],
            "400 the header impersonate-extra-a%0ab decodes to a key with control characters: remove them",
        )
        .await;
        check(
            &[(GROUP_HEADER, "dev")],
            "400 the request asks to impersonate groups, a uid or extra values without impersonating a user",
        )
        .await;
    }
}
