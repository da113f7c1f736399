//! Access, rules, token and self-subject reviews. Each maps the valid posted object to the response, and stores
//! nothing.

use kube_http::request_info::NODE_FIELD;
use kube_http::user::UserInfo;
use machinery::json::text;
use machinery::selector::{FieldSelector, LabelSelector};
use machinery::{ApiError, Reason};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::authn::{self, AuthFilter};
use crate::authz::{Attributes, Authorizer, Rule, RuleKind, Target, Verdict, node_name};
use crate::error;
use crate::handlers::timestamp;

/// Handles a review created by `user`.
pub(crate) async fn handle(
    auth: &AuthFilter,
    now: jiff::Timestamp,
    user: &UserInfo,
    mut review: Value,
) -> Result<Value, ApiError> {
    let (authorizer, spec) = (auth.authorizer(), &review["spec"]);
    review["status"] = match text(&review["kind"]) {
        "SubjectAccessReview" | "LocalSubjectAccessReview" => {
            review_access(authorizer, &subject(spec), spec).await?
        }
        "SelfSubjectAccessReview" => review_access(authorizer, user, spec).await?,
        "TokenReview" => review_token(auth, spec, &review["status"]).await?,
        "SelfSubjectRulesReview" => {
            let status = review_rules(authorizer, user, text(&spec["namespace"])).await?;
            (review["metadata"], review["spec"]) = (json!({}), json!({}));
            status
        }
        "SelfSubjectReview" => {
            review["metadata"] = json!({"creationTimestamp": timestamp(now)});
            json!({"userInfo": user})
        }
        _ => return Err(error::no_such_verb()),
    };
    Ok(review)
}

fn parse_or_default<T: DeserializeOwned + Default>(value: &Value) -> T {
    T::deserialize(value).unwrap_or_default()
}

/// The user that a review checks.
fn subject(spec: &Value) -> UserInfo {
    UserInfo {
        name: parse_or_default(&spec["user"]),
        uid: parse_or_default(&spec["uid"]),
        groups: parse_or_default(&spec["groups"]),
        extra: parse_or_default(&spec["extra"]),
    }
}

/// The action that a review checks.
fn action(spec: &Value) -> Attributes {
    let (attributes, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
    if attributes.is_null() {
        return Attributes::path(text(&path["verb"]), text(&path["path"]));
    }
    let field = |name: &str| text(&attributes[name]).into();
    let selector = &attributes["fieldSelector"];
    let raw = FieldSelector::parse(text(&selector["rawSelector"])).ok();
    let node = requirements(selector)
        .filter(|requirement| requirement["key"] == NODE_FIELD && requirement["operator"] == "In")
        .find_map(only_value)
        .or_else(|| raw.as_ref()?.exact(NODE_FIELD));
    Attributes {
        verb: field("verb"),
        target: Target::Resource {
            group: field("group"),
            version: field("version"),
            resource: field("resource"),
            subresource: field("subresource"),
            namespace: field("namespace"),
            name: field("name"),
        },
        selected_node: node.unwrap_or_default().into(),
    }
}

fn requirements(selector: &Value) -> impl Iterator<Item = &Value> {
    selector["requirements"].as_array().into_iter().flatten()
}

fn only_value(requirement: &Value) -> Option<&str> {
    let values = &requirement["values"];
    values[0].as_str().filter(|_| values.get(1).is_none())
}

/// Returns a message if all or part of a review's selector is not understood, and is therefore ignored. Ignoring it is
/// safe, because the review then checks broader access than was asked for.
fn selector_problem(
    spec: &Value,
    name: &str,
    parses: fn(&str) -> bool,
    is_supported: fn(&Value) -> bool,
) -> Option<String> {
    let selector = &spec["resourceAttributes"][name];
    if parses(text(&selector["rawSelector"])) && requirements(selector).all(is_supported) {
        return None;
    }
    let how = if requirements(selector).any(is_supported) {
        "partially ignored"
    } else {
        "ignored"
    };
    Some(format!("spec.resourceAttributes.{name} {how} due to parse error"))
}

async fn review_access(
    authorizer: &dyn Authorizer,
    user: &UserInfo,
    spec: &Value,
) -> Result<Value, ApiError> {
    let decision = authorizer.authorize(user, &action(spec)).await?;
    let mut status = json!({"allowed": decision.is_allowed()});
    if decision.verdict == Verdict::Denied {
        status["denied"] = true.into();
    }
    let problems = [
        Some(decision.evaluation_error).filter(|problem| !problem.is_empty()),
        selector_problem(
            spec,
            "fieldSelector",
            |raw| FieldSelector::parse(raw).is_ok(),
            |requirement| {
                matches!(text(&requirement["operator"]), "In" | "NotIn") && only_value(requirement).is_some()
            },
        ),
        selector_problem(
            spec,
            "labelSelector",
            |raw| LabelSelector::parse(raw).is_ok(),
            |requirement| {
                matches!(
                    text(&requirement["operator"]),
                    "In" | "NotIn" | "Exists" | "DoesNotExist"
                )
            },
        ),
    ];
    let problems: Vec<String> = problems.into_iter().flatten().collect();
    for (field, message) in [
        ("reason", decision.reason),
        ("evaluationError", problems.join("; ")),
    ] {
        if !message.is_empty() {
            status[field] = message.into();
        }
    }
    Ok(status)
}

async fn review_rules(
    authorizer: &dyn Authorizer,
    user: &UserInfo,
    namespace: &str,
) -> Result<Value, ApiError> {
    if namespace.is_empty() {
        return Err(ApiError::bad_request("no namespace on request"));
    }
    let rules = authorizer.rules(user, namespace).await?;
    let (resources, paths): (Vec<Rule>, Vec<Rule>) = rules
        .into_iter()
        .partition(|rule| rule.kind() == RuleKind::Resources);
    let mut status = json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": false});
    if node_name(user).is_some() {
        status["incomplete"] = true.into();
        status["evaluationError"] = "node authorizer does not support user rule resolution".into();
    }
    Ok(status)
}

async fn review_token(auth: &AuthFilter, spec: &Value, request_status: &Value) -> Result<Value, ApiError> {
    let token = text(&spec["token"]);
    if token.is_empty() {
        return Err(ApiError::bad_request(
            "token is required for TokenReview in authentication",
        ));
    }
    let Some(authenticator) = auth.authenticator() else {
        return Err(ApiError::new(
            Reason::ServiceUnavailable,
            "this server does not authenticate tokens",
        ));
    };
    let mut audiences: Vec<String> = parse_or_default(&spec["audiences"]);
    if audiences.is_empty() {
        audiences = authenticator.tokens().audiences().to_vec();
    }
    match authenticator
        .authenticate_token(token.trim_end(), &audiences)
        .await
    {
        Ok(identity) => {
            Ok(json!({"authenticated": true, "user": identity.user, "audiences": identity.audiences}))
        }
        // If the lookup failed, return 503 instead of `authenticated: false`, which would make the caller reject a
        // token that may be valid.
        Err(rejection) if rejection.is_inconclusive() => Err(authn::unavailable()),
        Err(rejection) => {
            // As in Kubernetes, other status fields from the request are echoed.
            let mut status = request_status.as_object().cloned().unwrap_or_default();
            status.remove("authenticated");
            status.insert("error".to_owned(), rejection.review_message().into());
            Ok(status.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::authz::fake::FakeSource;
    use crate::authz::{NodeAuthorizer, Rbac};

    #[tokio::test]
    async fn reviews_report_permissions_and_identity() {
        let source = Arc::new(FakeSource::default());
        let rule = json!({"verbs": ["get"], "nonResourceURLs": ["/metrics"]});
        let role = json!({"metadata": {"name": "r"}, "rules": [rule]});
        let binding = json!({
            "metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
            "subjects": [{"kind": "User", "name": "eve"}, {"kind": "Group", "name": "dev"}],
        });
        source.put("rbac.authorization.k8s.io/clusterroles", &role);
        source.put("rbac.authorization.k8s.io/clusterrolebindings", &binding);
        let auth = AuthFilter::new(
            None,
            Arc::new(NodeAuthorizer::new(source.clone(), Rbac::new(source))),
        );
        let metrics = json!({"user": "bob", "nonResourceAttributes": {"verb": "get", "path": "/metrics"}});
        let pods_of = |nodes: &[&str]| {
            json!({"user": "system:node:n", "groups": ["system:nodes"], "resourceAttributes": {
                "verb": "list", "resource": "pods",
                "fieldSelector": {"requirements": [{"key": NODE_FIELD, "operator": "In", "values": nodes}]},
            }})
        };
        let reason = r#"RBAC: allowed by ClusterRoleBinding "b" of ClusterRole "r" to Group "dev""#;
        for (kind, spec, expected) in [
            ("SubjectAccessReview", metrics.clone(), json!({"allowed": false})),
            (
                "SelfSubjectAccessReview",
                metrics,
                json!({"allowed": true, "reason": reason}),
            ),
            ("SubjectAccessReview", pods_of(&["n"]), json!({"allowed": true})),
            (
                "SubjectAccessReview",
                pods_of(&["n", "m"]),
                json!({
                    "allowed": false, "reason": "can only list/watch pods with spec.nodeName field selector",
                    "evaluationError": "spec.resourceAttributes.fieldSelector ignored due to parse error",
                }),
            ),
            (
                "SelfSubjectRulesReview",
                json!({"namespace": "shop"}),
                json!({"resourceRules": [], "nonResourceRules": [rule], "incomplete": false}),
            ),
            (
                "SelfSubjectReview",
                json!({}),
                json!({"userInfo": {"username": "ann", "groups": ["dev", "system:authenticated"]}}),
            ),
            ("SelfSubjectRulesReview", json!({}), json!(400)),
            ("TokenReview", json!({}), json!(400)),
            ("TokenReview", json!({"token": "x"}), json!(503)),
        ] {
            let (ann, review) = (
                UserInfo::new("ann", &["dev"]),
                json!({"kind": kind, "spec": spec}),
            );
            let response = handle(&auth, jiff::Timestamp::UNIX_EPOCH, &ann, review).await;
            let actual =
                response.map_or_else(|error| error.code.into(), |mut review| review["status"].take());
            assert_eq!(actual, expected, "{kind} {spec}");
        }
    }
}
