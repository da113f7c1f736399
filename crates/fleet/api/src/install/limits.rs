//! What a child may not change of its own ManagedCluster although it may write it: who it is, and what is selected by.
//! Nor the owners of anything of the parent's that it may write but not delete: garbage collection would do that for it.
//! RBAC knows no fields, so an API server is told twice: a real one by a policy of admission, the embedded one by a
//! function that says the same.

use machinery::ApiResource;
use serde_json::{Value, json};

use crate::{apps, clusters};

/// Name of the policy and of its binding.
pub const POLICY: &str = "tombolo-children";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";

/// What the parent makes for a child, which may update it but not delete it.
static KEPT: [ApiResource; 3] = [
    clusters::MANAGED_CLUSTERS,
    apps::DESCRIPTIONS,
    apps::HELM_RELEASES,
];

/// What is said of a change that is refused.
const SPEC: &str = "a member cluster may not change the spec of its ManagedCluster";
const LABELS: &str =
    "a member cluster may change only those labels of its ManagedCluster that it aggregates from its nodes";
const FINALIZERS: &str = "a member cluster may not change the finalizers of its ManagedCluster";
const OWNERS: &str = "a member cluster may not change the owner references of this object";

/// The policy for a real parent, and its binding. `prefixes` are those of the labels that children take over.
pub(super) fn policy(prefixes: &[String]) -> Vec<Value> {
    let (now, was) = (
        "object.metadata.?labels.orValue({})",
        "oldObject.metadata.?labels.orValue({})",
    );
    let list = json!(prefixes);
    let own = format!("{list}.exists(p, k.startsWith(p))");
    let labels = format!(
        "{now}.all(k, {own} || (k in {was} && {was}[k] == {now}[k])) && {was}.all(k, {own} || k in {now})"
    );
    let same =
        |list: &str| format!("object.metadata.?{list}.orValue([]) == oldObject.metadata.?{list}.orValue([])");
    let of_clusters = |rule: &str| {
        format!(
            "request.resource.resource != '{}' || ({rule})",
            clusters::MANAGED_CLUSTERS.plural
        )
    };
    let updates = KEPT.each_ref().map(|kept| {
        json!({
            "apiGroups": [&*kept.group], "apiVersions": ["*"],
            "operations": ["UPDATE"], "resources": [&*kept.plural],
        })
    });
    vec![
        json!({
            "apiVersion": ADMISSION, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": POLICY},
            "spec": {
                "failurePolicy": "Fail",
                "matchConstraints": {"resourceRules": updates},
                "matchConditions": [{
                    "name": "by-the-child",
                    "expression": "request.userInfo.username.startsWith('system:serviceaccount:' + request.namespace + ':')",
                }],
                "validations": [
                    {"expression": of_clusters("object.spec == oldObject.spec"), "message": SPEC, "reason": "Forbidden"},
                    {"expression": of_clusters(&labels), "message": LABELS, "reason": "Forbidden"},
                    {"expression": of_clusters(&same("finalizers")), "message": FINALIZERS, "reason": "Forbidden"},
                    {"expression": same("ownerReferences"), "message": OWNERS, "reason": "Forbidden"},
                ],
            },
        }),
        json!({
            "apiVersion": ADMISSION, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": POLICY},
            "spec": {"policyName": POLICY, "validationActions": ["Deny"]},
        }),
    ]
}

/// Why a user may not make `new` of `old`, an object of a kind as `GROUP/PLURAL`; `None` if this says nothing against it.
/// `prefixes` are as for [`policy`].
pub fn refusal(
    prefixes: &[String],
    user: &str,
    kind: &str,
    old: &Value,
    new: &Value,
) -> Option<&'static str> {
    let (group, plural) = kind.split_once('/')?;
    let resource = KEPT
        .iter()
        .find(|kept| kept.plural == plural && kept.group == group)?;
    if !is_child(user, new) {
        return None;
    }
    let changes = |list: &str| {
        let [old, new] = [old, new].map(|object| {
            object["metadata"][list]
                .as_array()
                .filter(|items| !items.is_empty())
        });
        old != new
    };
    if changes("ownerReferences") {
        return Some(OWNERS);
    }
    if *resource != clusters::MANAGED_CLUSTERS {
        return None;
    }
    if old["spec"] != new["spec"] {
        return Some(SPEC);
    }
    if selected(old, prefixes) != selected(new, prefixes) {
        return Some(LABELS);
    }
    changes("finalizers").then_some(FINALIZERS)
}

/// Whether a user is an account of the object's own namespace.
fn is_child(user: &str, object: &Value) -> bool {
    let account = user.strip_prefix("system:serviceaccount:");
    let home = account.and_then(|account| account.split_once(':'));
    home.is_some_and(|(namespace, _)| object["metadata"]["namespace"] == namespace)
}

/// The labels that are not taken over from nodes.
fn selected<'a>(object: &'a Value, prefixes: &[String]) -> Vec<(&'a String, &'a Value)> {
    let labels = object["metadata"]["labels"].as_object();
    labels
        .into_iter()
        .flatten()
        .filter(|(key, _)| !prefixes.iter().any(|prefix| key.starts_with(prefix)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: &str = "clusters.clusternet.io/managedclusters";

    /// The changes, by whom, and whether they are refused. The end-to-end tests try the same on a real API server.
    #[test]
    fn a_child_does_not_say_what_it_is_selected_by() {
        let cluster = json!({
            "metadata": {
                "name": "edge-7", "namespace": "clusternet-x", "finalizers": ["f"],
                "labels": {"env": "test", "node.clusternet.io/zone": "a", "site/zone": "a"},
            },
            "spec": {"clusterId": "id", "syncMode": "Pull", "taints": [{"key": "a", "effect": "NoSchedule"}]},
        });
        let (child, other) = (
            "system:serviceaccount:clusternet-x:clusternet-y",
            "system:serviceaccount:clusternet-system:clusternet-controller-manager",
        );
        let prefixes = ["node.clusternet.io/", "topology/"].map(str::to_owned);
        for (change, refused) in [
            (json!({}), None),
            (json!({"metadata": {"annotations": {"a": "b"}}}), None),
            (
                json!({"metadata": {"labels": {"node.clusternet.io/zone": "b"}}}),
                None,
            ),
            (
                json!({"metadata": {"labels": {"node.clusternet.io/zone": null, "node.clusternet.io/rack": "c"}}}),
                None,
            ),
            (json!({"metadata": {"labels": {"topology/zone": "b"}}}), None),
            (json!({"metadata": {"labels": {"site/zone": "b"}}}), Some(LABELS)),
            (json!({"status": {"platform": "x"}}), None),
            (json!({"metadata": {"labels": {"env": "prod"}}}), Some(LABELS)),
            (json!({"metadata": {"labels": {"env": null}}}), Some(LABELS)),
            (json!({"metadata": {"labels": {"tier": "gold"}}}), Some(LABELS)),
            (json!({"metadata": {"labels": null}}), Some(LABELS)),
            (json!({"metadata": {"finalizers": []}}), Some(FINALIZERS)),
            (json!({"metadata": {"finalizers": ["f", "g"]}}), Some(FINALIZERS)),
            (
                json!({"metadata": {"ownerReferences": [{"uid": "gone"}]}}),
                Some(OWNERS),
            ),
            (json!({"spec": {"taints": null}}), Some(SPEC)),
            (json!({"spec": {"syncMode": "Push"}}), Some(SPEC)),
        ] {
            let mut changed = cluster.clone();
            machinery::patch::merge_patch(&mut changed, &change);
            let refusal = |user: &str, kind: &str| super::refusal(&prefixes, user, kind, &cluster, &changed);
            assert_eq!(refusal(child, KIND), refused, "{change}");
            for kind in [
                "apps.clusternet.io/descriptions",
                "apps.clusternet.io/helmreleases",
            ] {
                assert_eq!(
                    refusal(child, kind),
                    refused.filter(|why| *why == OWNERS),
                    "{change}"
                );
            }
            for (user, kind) in [
                (other, KIND),
                ("admin", KIND),
                (other, "apps.clusternet.io/descriptions"),
                (child, "discovery.k8s.io/endpointslices"),
            ] {
                assert_eq!(refusal(user, kind), None, "{user} {change}");
            }
        }
    }
}
