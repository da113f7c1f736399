//! Admission of the fleet's kinds: the permissions that RBAC cannot express, and the hub's webhooks.

use machinery::ApiResource;
use serde_json::{Value, json};

use crate::annotations::APPROVE;
use crate::authors;
use crate::names::{HUB, SYSTEM_NAMESPACE};
use crate::revisions::AUTHOR;
use crate::rollouts::GROUP;
use crate::sources::MANAGED;

const ADMISSION: &str = "admissionregistration.k8s.io";
pub const POLICIES: ApiResource = ApiResource::cluster(
    ADMISSION,
    "v1",
    "validatingadmissionpolicies",
    "ValidatingAdmissionPolicy",
);
pub const BINDINGS: ApiResource = ApiResource::cluster(
    ADMISSION,
    "v1",
    "validatingadmissionpolicybindings",
    "ValidatingAdmissionPolicyBinding",
);

/// The name of the hub's two webhook configurations.
pub const WEBHOOK: &str = "tombolo-hub";
pub const WEBHOOK_PATH: &str = "/validate";
/// The path of the webhook that [stamps authors](crate::authors).
pub const AUTHORS_PATH: &str = "/authors";

/// Returns the ValidatingAdmissionPolicies and their bindings.
pub fn policies() -> Vec<Value> {
    [
        approvals(),
        checks(),
        values_sources(),
        sources(),
        source_subscriptions(),
        revision_authors(),
        chart_copies(),
        owner_references(),
    ]
    .concat()
}

/// Returns the expression for an annotation of `object` or `oldObject`, which is empty if either is missing.
fn annotation(state: &str, key: &str) -> String {
    format!("({state} == null ? '' : {state}.metadata.?annotations[?'{key}'].orValue(''))")
}

fn revision_authors() -> [Value; 2] {
    let (new, old) = (annotation("object", AUTHOR), annotation("oldObject", AUTHOR));
    let mut resources = resource_rules(&["subscriptions"], &["CREATE", "UPDATE"]);
    resources[0]["apiGroups"] = json!([crate::apps::SUBSCRIPTIONS.group]);
    let expression = format!("{new} in ['', {old}, request.userInfo.username]");
    let message = format!("the annotation {AUTHOR} may name only the user who writes it");
    policy("tombolo-revision-authors", &resources, [(expression, message)])
}

/// The hub checks the same for the copies of templates.
fn chart_copies() -> [Value; 2] {
    let subscriptions = &crate::apps::SUBSCRIPTIONS.group;
    let rules = ["object", "oldObject"].map(|state| {
        let owner = annotation(state, crate::copies::OWNER);
        let expression = format!(
            "!{owner}.contains('/') || has(namespaceObject.metadata.deletionTimestamp) || authorizer.group('{subscriptions}')\
             .resource('subscriptions').namespace({owner}.split('/')[0]).name({owner}.split('/')[1]).check('patch').allowed()"
        );
        let message = format!("this HelmChart belongs to the Subscription in its annotation {}, and changing it needs permission to patch that", crate::copies::OWNER);
        (expression, message)
    });
    let mut resources = resource_rules(&["helmcharts"], &["CREATE", "UPDATE", "DELETE"]);
    resources[0]["apiGroups"] = json!([subscriptions]);
    policy("tombolo-chart-copies", &resources, rules)
}

/// Operators and approvers may patch these kinds and not delete them, which the garbage collector would do for a missing owner.
fn owner_references() -> [Value; 2] {
    let expression = "object.metadata.?ownerReferences.orValue([]) == oldObject.metadata.?ownerReferences.orValue([]) || \
         authorizer.group(request.resource.group).resource(request.resource.resource).namespace(request.namespace)\
         .name(request.name).check('delete').allowed()";
    let message = "changing metadata.ownerReferences needs permission to delete the object";
    let clusters = &crate::clusters::MANAGED_CLUSTERS;
    let mut resources = resource_rules(&["rollouts", &clusters.plural], &["UPDATE"]);
    resources[0]["apiGroups"] = json!([GROUP, clusters.group]);
    policy(
        "tombolo-owner-references",
        &resources,
        [(expression.to_owned(), message.to_owned())],
    )
}

/// Any edit of the waves counts as removing a gate, because it can move clusters in front of one.
fn approvals() -> [Value; 2] {
    let (new, old) = (annotation("object", APPROVE), annotation("oldObject", APPROVE));
    let approves = format!("{new} != '' && {new} != {old}");
    let is_gated =
        "oldObject != null && oldObject.spec.?waves.orValue([]).exists(w, w.?approval.orValue(false))";
    let changes_gates = "object == null ? !has(namespaceObject.metadata.deletionTimestamp) : \
         object.spec.subscription != oldObject.spec.subscription || object.spec.?waves.orValue([]) != oldObject.spec.waves \
         || object.spec.?windows.orValue([]) != oldObject.spec.?windows.orValue([])";
    let may_approve = format!(
        "authorizer.group('{GROUP}').resource('rollouts').namespace(request.namespace)\
         .name((object == null ? oldObject : object).metadata.name).check('approve').allowed()"
    );
    let rule = |condition: &str, action: &str| {
        let message = format!(
            "{action} needs the verb `approve` on rollouts, which the ClusterRole tombolo:approver grants"
        );
        (format!("!({condition}) || {may_approve}"), message)
    };
    // A root deletes the Rollout of an application only after its Subscription.
    let is_cleanup = format!(
        "object == null && oldObject.metadata.?labels[?'{}'].hasValue() && request.userInfo.username.matches('^system:serviceaccount:[^:]+:{}$')",
        crate::roots::ROOT,
        crate::sources::ACCOUNT
    );
    let removal = "deleting a Rollout that has an approval, or changing its waves, windows or subscription,";
    let rules = [
        rule(&approves, "approving"),
        rule(
            &format!("{is_gated} && ({changes_gates}) && !({is_cleanup})"),
            removal,
        ),
    ];
    policy(
        "tombolo-approvals",
        &resource_rules(&["rollouts"], &["CREATE", "UPDATE", "DELETE"]),
        rules,
    )
}

/// The controllers run a check with their own permissions, and the status names what it finds. They confine a Team's checks.
fn checks() -> [Value; 2] {
    let unchanged =
        ["subscription", "checks", "waves"].map(|it| format!("object.spec.?{it} == oldObject.spec.?{it}"));
    // A Source outside a Team may deliver anything, so its author can already read every cluster.
    let is_exempt = format!(
        "!has(object.spec.checks) && !object.spec.?waves.orValue([]).exists(w, has(w.checks)) || oldObject != null && {} \
         || namespaceObject.metadata.?labels[?'{}'].hasValue() || request.userInfo.username == '{}'",
        unchanged.join(" && "),
        crate::teams::LABEL,
        crate::sources::account_user(None)
    );
    let needed = [
        ("get", "clusterpedia.io", "collectionresources"),
        ("get", crate::proxies::GROUP, "sockets/proxy"),
        ("list", "search.tombolo.io", "*"),
    ];
    let rules = needed.map(|(verb, group, resource)| {
        let path = resource.replace('/', "').subresource('");
        (
            format!("{is_exempt} || authorizer.group('{group}').resource('{path}').check('{verb}').allowed()"),
            format!(
                "outside a Team's namespaces, checks need permission to search all clusters: {verb} on {resource} in \
                 the API group {group}"
            ),
        )
    });
    policy(
        "tombolo-checks",
        &resource_rules(&["rollouts"], &["CREATE", "UPDATE"]),
        rules,
    )
}

/// The controllers read a source with their own permissions, and a chart can reveal what it is given.
fn values_sources() -> [Value; 2] {
    let rules = [("secretKeyRef", "secrets"), ("configMapKeyRef", "configmaps")].map(|(field, resource)| {
        let expression = format!(
            "!object.spec.?valuesFrom.orValue([]).exists(s, has(s.{field}) && !s.?inCluster.orValue(false)) || oldObject != null && object.spec == oldObject.spec \
             || authorizer.group('').resource('{resource}').namespace(request.namespace).check('get').allowed()"
        );
        (expression, format!("spec.valuesFrom: a {field} needs permission to get {resource} in the Override's namespace"))
    });
    policy(
        "tombolo-values-sources",
        &resource_rules(&["overrides"], &["CREATE", "UPDATE"]),
        rules,
    )
}

/// A Source sends its Secret to its URL, and outside a Team it may write any template.
fn sources() -> [Value; 2] {
    let rule = |expression: &str, message: &str| {
        (
            format!("oldObject != null && object.spec == oldObject.spec || {expression}"),
            message.to_owned(),
        )
    };
    let is_confined = format!(
        "namespaceObject.metadata.?labels[?'{}'].hasValue()",
        crate::teams::LABEL
    );
    // Whoever created the parent Source has these permissions.
    let is_child = format!(
        "request.userInfo.username == '{}'",
        crate::sources::hub_account_user()
    );
    // The cost limit of an expression allows only two checks of the authorizer.
    let needed = ["teams", "sources"]
        .into_iter()
        .flat_map(|it| [(GROUP, it, "create"), (GROUP, it, "patch")]);
    let for_hub = needed.chain([("", "secrets", "get")]).map(|(group, resource, verb)| {
        rule(
            &format!(
                "{is_confined} || object.spec.?target.orValue('') != 'hub' || \
                 authorizer.group('{group}').resource('{resource}').check('{verb}').allowed()"
            ),
            &format!(
                "outside a Team's namespaces, target: hub needs permission to {verb} {resource} in all namespaces"
            ),
        )
    });
    let secrets = [
        "secretRef",
        "decryption.secretRef",
        "verify.secretRef",
        "report.secretRef",
    ]
    .map(|field| {
        rule(
            &format!(
                "!object.spec.?{}.hasValue() || {is_child} || authorizer.group('').resource('secrets')\
                 .namespace(request.namespace).name(object.spec.{field}.name).check('get').allowed()",
                field.replace('.', ".?")
            ),
            &format!("spec.{field} needs permission to get that Secret"),
        )
    });
    let rules = [rule(
        &format!(
            "{is_confined} || {is_child} || authorizer.group('shadow').resource('*').check('*').allowed()"
        ),
        "outside a Team's namespaces, a Source needs all permissions on templates, which the ClusterRole \
             tombolo:fleet-admin grants",
    )];
    policy(
        "tombolo-sources",
        &resource_rules(&["sources"], &["CREATE", "UPDATE"]),
        secrets.into_iter().chain(rules).chain(for_hub),
    )
}

/// A Source would create its Subscription again after the clusters have deleted the data.
fn source_subscriptions() -> [Value; 2] {
    let expression = format!(
        "!oldObject.metadata.?annotations[?'{MANAGED}'].hasValue() || has(namespaceObject.metadata.deletionTimestamp) \
         || !oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.kind == 'Source')"
    );
    let message = format!(
        "its Source would create it again, without the data; delete the Source instead, or first remove the annotation {MANAGED}"
    );
    let mut resources = resource_rules(&["subscriptions"], &["DELETE"]);
    resources[0]["apiGroups"] = json!([crate::apps::SUBSCRIPTIONS.group]);
    policy(
        "tombolo-source-subscriptions",
        &resources,
        [(expression, message)],
    )
}

fn resource_rules(resources: &[&str], operations: &[&str]) -> Value {
    json!([{"apiGroups": [GROUP], "apiVersions": ["*"], "operations": operations, "resources": resources, "scope": "*"}])
}

/// `rules` are expressions with their messages.
fn policy(name: &str, resources: &Value, rules: impl IntoIterator<Item = (String, String)>) -> [Value; 2] {
    let validations = Vec::from_iter(rules.into_iter().map(
        |(expression, message)| json!({"expression": expression, "message": message, "reason": "Forbidden"}),
    ));
    let specs = [
        (
            POLICIES,
            json!({"matchConstraints": {"resourceRules": resources}, "validations": validations[..]}),
        ),
        (
            BINDINGS,
            json!({"policyName": name, "validationActions": ["Deny"]}),
        ),
    ];
    specs.map(|(it, spec)| json!({"apiVersion": it.api_version(), "kind": it.kind, "metadata": {"name": name}, "spec": spec}))
}

/// The hub injects its CA bundle. Writes pass while it is down, because the controllers report the same errors, and
/// an author is not worth an outage.
pub(super) fn webhooks(port: u16) -> [Value; 2] {
    let configuration = |kind: &str, name: &str, path: &str, rules: Value| {
        json!({
            "apiVersion": POLICIES.api_version(), "kind": kind, "metadata": {"name": WEBHOOK},
            "webhooks": [{
                "name": format!("{name}.{GROUP}"), "admissionReviewVersions": ["v1"], "sideEffects": "None",
                "failurePolicy": "Ignore", "timeoutSeconds": 5, "rules": rules,
                "clientConfig": {"service": {"namespace": SYSTEM_NAMESPACE, "name": HUB, "port": port, "path": path}},
            }],
        })
    };
    let of_authors = |operations: &[&str]| {
        let groups = std::collections::BTreeSet::from_iter(authors::RESOURCES.map(|it| it.group.to_string()));
        let mut rules = resource_rules(&[], operations);
        (rules[0]["apiGroups"], rules[0]["resources"]) = (
            json!(groups),
            json!(authors::RESOURCES.map(|it| it.plural.to_string())),
        );
        rules
    };
    let mut writes = of_authors(&["CREATE", "UPDATE"]);
    writes[0]["resources"] = json!([
        "globalizations",
        "overrides",
        "rollouts",
        "sources",
        "subscriptions",
        "teams"
    ]);
    let rules = json!([writes[0], of_authors(&["DELETE"])[0]]);
    let mut validating = configuration("ValidatingWebhookConfiguration", "validate", WEBHOOK_PATH, rules);
    // A deletion is reported in an Event.
    validating["webhooks"][0]["sideEffects"] = json!("NoneOnDryRun");
    let is_by_user = authors::by_user_expression();
    let is_checked_for_all =
        "request.operation != 'DELETE' && request.resource.resource in ['overrides', 'rollouts', 'sources']";
    validating["webhooks"][0]["matchConditions"] =
        json!([{"name": "not-a-cleanup", "expression": format!("{is_checked_for_all} || {is_by_user}")}]);
    let mut mutating = configuration(
        "MutatingWebhookConfiguration",
        "authors",
        AUTHORS_PATH,
        of_authors(&["CREATE", "UPDATE"]),
    );
    mutating["webhooks"][0]["matchConditions"] = json!([{"name": "by-a-user", "expression": is_by_user}]);
    [validating, mutating]
}
