//! The ValidatingAdmissionPolicies that refuse a Team's writes outside its bounds. Pure.
//!
//! Rendering checks Subscriptions and HelmCharts again. Only admission knows who wrote an override. Values enter CEL as
//! JSON, whose literals CEL reads alike.

use fleet_api::apps;
pub(super) use fleet_api::install::admission::{BINDINGS, POLICIES};
use fleet_api::teams::{self, Bounds, Team};
use serde_json::{Value, json};

use super::rbac::{PREFIX, identity, object};

pub(super) fn objects(team: &Value, bounds: &Bounds) -> Vec<Value> {
    let policy = |(suffix, spec): (&str, Value)| {
        let name = format!("{PREFIX}-{}.{suffix}", bounds.team);
        let binding = json!({"policyName": name, "validationActions": ["Deny"]});
        [(POLICIES, spec), (BINDINGS, binding)]
            .map(|(resource, spec)| object(&resource, &bounds.team, "", &name, json!({"spec": spec})))
    };
    let specs = [
        ("applications", applications(team, bounds)),
        ("overrides", overrides(team, bounds)),
    ];
    specs.into_iter().flat_map(policy).collect()
}

/// Checks the Subscriptions and HelmCharts in the Team's namespaces, whoever writes them.
fn applications(team: &Value, bounds: &Bounds) -> Value {
    let own = json!(bounds.namespaces);
    let outside = bounds.outside_namespaces("");
    let feeds = format!(
        "dyn(object).spec.?feeds.orValue([]).filter(f, !((f.kind == 'Namespace' ? f.name : {FEED_NAMESPACE}) in {own}))\
         .map(f, 'spec.feeds: ' + {FEED_TEXT})"
    );
    let namespace_in = |field: &str, value: &str| {
        refuse_any(
            &format!("[{value}.orValue('')].filter(n, n != '' && !(n in {own})).map(n, '{field}: ' + n)"),
            &outside,
        )
    };
    let mut validations = vec![
        refuse_any(&feeds, &outside),
        namespace_in("spec.targetNamespace", "dyn(object).spec.?targetNamespace"),
        namespace_in(
            "spec.chartPullSecret.namespace",
            "dyn(object).spec.?chartPullSecret[?'namespace']",
        ),
    ];
    // Any other selector may match some of the Team's clusters, and the scheduler narrows it to those.
    for (key, value) in machinery::json::entries(&Team::view(team).spec().cluster_selector()["matchLabels"]) {
        let (label, prefix) = (json!(key), json!(format!("spec.subscribers: {key}=")));
        let contradicting = format!(
            "dyn(object).spec.?subscribers.orValue([]).map(s, s.?clusterAffinity.?matchLabels[?{label}].orValue({value}))\
             .filter(v, v != {value}).map(v, {prefix} + v)"
        );
        validations.push(refuse_any(&contradicting, &bounds.outside_clusters("")));
    }
    json!({
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {teams::LABEL: bounds.team}},
            "resourceRules": rules(&["subscriptions", "helmcharts"], &["CREATE", "UPDATE"]),
        },
        // Finalizers must stay removable after the bounds have shrunk.
        "matchConditions": [{"name": "spec-changes", "expression": "oldObject == null || object.spec != oldObject.spec"}],
        "validations": validations,
    })
}

/// Lets the Team's members override only feeds in namespaces where they may create Subscriptions. That includes the
/// namespaces of their other Teams, and all of them for an administrator.
fn overrides(team: &Value, bounds: &Bounds) -> Value {
    let [users, groups] = ["User", "Group"].map(|kind| {
        let people = Team::view(team).spec().members().iter().map(identity);
        Value::from_iter(people.filter(|it| it.0 == kind).map(|it| it.1))
    });
    let is_member =
        format!("request.userInfo.username in {users} || request.userInfo.groups.exists(g, g in {groups})");
    let validations = ["object", "oldObject"].map(|state| {
        let feeds = format!("({state} != null && has({state}.spec.feed) ? [dyn({state}.spec.feed)] : [])");
        json!({
            "expression": format!(
                "{feeds}.all(f, authorizer.group('{}').resource('subscriptions').namespace({FEED_NAMESPACE})\
                 .check('create').allowed())",
                apps::GROUP
            ),
            "messageExpression": format!("{feeds}.map(f, 'spec.feed: ' + {FEED_TEXT})[0] + {}", json!(bounds.outside_namespaces(""))),
            "reason": "Forbidden",
        })
    });
    json!({
        "matchConstraints": {"resourceRules": rules(&["localizations", "globalizations"], &["CREATE", "UPDATE", "DELETE"])},
        "matchConditions": [{"name": "by-a-member", "expression": is_member}],
        "validations": validations,
    })
}

/// CEL for the namespace of the feed `f`, and for its kind and name.
const FEED_NAMESPACE: &str = "f[?'namespace'].orValue('')";
const FEED_TEXT: &str = "f.kind + ' ' + ('namespace' in f ? f['namespace'] + '/' : '') + f.name";

/// Returns a validation that fails unless the CEL list `offenders` is empty. Its message is the first one and `suffix`.
fn refuse_any(offenders: &str, suffix: &str) -> Value {
    json!({
        "expression": format!("size({offenders}) == 0"),
        "messageExpression": format!("{offenders}[0] + {}", json!(suffix)),
        "reason": "Forbidden",
    })
}

fn rules(resources: &[&str], operations: &[&str]) -> Value {
    json!([{"apiGroups": [apps::GROUP], "apiVersions": ["*"], "operations": operations, "resources": resources, "scope": "*"}])
}
