//! Prevents privilege escalation: a user may grant only RBAC permissions that they hold.

use kube_http::user::{MASTERS, UserInfo};
use machinery::ApiError;
use serde_json::Value;

use super::rbac::GROUP;
use super::rules::{Rule, uncovered_rules};
use super::{Attributes, Authorizer, RoleRef, forbidden};

/// The size limit of expanded rules: about 50,000 individual permissions. `admin` has 500.
const MAX_EXPANDED_BYTES: usize = 16 << 20;

/// Checks that a user may write a Role or ClusterRole. The user must either have the `escalate` verb, or hold every
/// permission in the new role (in the role's namespace, or cluster-wide for a ClusterRole).
///
/// The check also applies if only labels change, because labels can aggregate the role's rules into other roles.
/// `escalate` is authorized for the name in the request path, which is empty for a POST.
///
/// # Errors
/// 403 with Kubernetes' message; the authorizer's own errors.
pub async fn check_role(
    authorizer: &dyn Authorizer,
    user: &UserInfo,
    plural: &str,
    name_in_path: &str,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), ApiError> {
    if is_exempt(user, old, new) {
        return Ok(());
    }
    let (namespace, name) = namespace_and_name(plural == "roles", new);
    let escalate = Attributes::resource("escalate", GROUP, plural, namespace, name_in_path);
    if authorizer.authorize(user, &escalate).await?.is_allowed() {
        return Ok(());
    }
    let user_rules = authorizer.rules(user, namespace).await?;
    require_permissions_held(user, plural, name, &user_rules, &Rule::from_role(new))?;
    // Only a user with all permissions may write a role with an `aggregationRule`, because such a role can gain any
    // rule later.
    let aggregates = |role: &Value| !role["aggregationRule"].is_null();
    if (aggregates(new) || old.is_some_and(aggregates))
        && !uncovered_rules(&user_rules, &Rule::everything()).is_empty()
    {
        let why = "must have cluster-admin privileges to use the aggregationRule";
        return Err(forbidden(GROUP, plural, name, why));
    }
    Ok(())
}

/// Checks that a user may write a RoleBinding or ClusterRoleBinding. The user must either have the `bind` verb on the
/// referenced role, or hold every permission in that role.
///
/// # Errors
/// 403 with Kubernetes' message, 404 for a missing role; the authorizer's own errors.
pub async fn check_binding(
    authorizer: &dyn Authorizer,
    user: &UserInfo,
    plural: &str,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), ApiError> {
    if is_exempt(user, old, new) {
        return Ok(());
    }
    let (namespace, name) = namespace_and_name(plural == "rolebindings", new);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let role = RoleRef {
        kind: text(&new["roleRef"]["kind"]),
        name: text(&new["roleRef"]["name"]),
    };
    let role_plural = if role.kind == "ClusterRole" {
        "clusterroles"
    } else {
        "roles"
    };
    let bind = Attributes::resource("bind", GROUP, role_plural, namespace, &role.name);
    if authorizer.authorize(user, &bind).await?.is_allowed() {
        return Ok(());
    }
    let Some(requested) = authorizer.role(&role, namespace).await? else {
        return Err(ApiError::not_found(GROUP, plural, &role.name));
    };
    let user_rules = authorizer.rules(user, namespace).await?;
    require_permissions_held(user, plural, name, &user_rules, &requested)
}

/// Exempts `system:masters`, and updates that change only garbage collection fields.
fn is_exempt(user: &UserInfo, old: Option<&Value>, new: &Value) -> bool {
    let permission_fields = [
        "/rules",
        "/aggregationRule",
        "/roleRef",
        "/subjects",
        "/metadata/labels",
        "/metadata/annotations",
    ];
    user.is_in_group(MASTERS)
        || old.is_some_and(|old| {
            permission_fields
                .iter()
                .all(|path| old.pointer(path) == new.pointer(path))
        })
}

fn namespace_and_name(namespaced: bool, object: &Value) -> (&str, &str) {
    let text = |value: &'static str| object["metadata"][value].as_str().unwrap_or_default();
    let namespace = if namespaced { text("namespace") } else { "" };
    (namespace, text("name"))
}

fn require_permissions_held(
    user: &UserInfo,
    plural: &str,
    name: &str,
    user_rules: &[Rule],
    requested: &[Rule],
) -> Result<(), ApiError> {
    if requested
        .iter()
        .map(Rule::expanded_size)
        .fold(0, usize::saturating_add)
        > MAX_EXPANDED_BYTES
    {
        let why = "the role has too many permissions to compare: writing it requires the escalate verb, \
                   and binding it requires the bind verb";
        return Err(forbidden(GROUP, plural, name, why));
    }
    let missing = uncovered_rules(user_rules, requested);
    if missing.is_empty() {
        return Ok(());
    }
    let groups: Vec<String> = user.groups.iter().map(|group| format!("{group:?}")).collect();
    let mut rules: Vec<String> = missing.iter().map(Rule::to_compact_string).collect();
    rules.sort();
    let why = format!(
        "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        groups.join(" "),
        rules.join("\n")
    );
    Err(forbidden(GROUP, plural, name, &why))
}
