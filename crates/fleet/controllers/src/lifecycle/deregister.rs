//! Deregisters a deleted ManagedCluster.
//!
//! First the agent, if it still responds, deletes its objects. Then its permissions are revoked, then its namespace is
//! deleted, and last the ManagedCluster itself. Its registration request stays, denied, so that the agent cannot
//! register again until `tombolo join` deletes the request.
//!
//! An expelled cluster is not waited for, since it may be compromised: its permissions are revoked first, and then
//! whatever it blocks with its own finalizers is removed. The same applies to a cluster that keeps its objects, which
//! is also [detached](detach).

use std::sync::Arc;
use std::time::Duration;

use distribution::{Action, Next, Plan, cleanup::description};
use fleet_api::{annotations, apps, clusters, finalizers, kubernetes, labels};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::registration::{plan::status_patch, rbac};

/// The finalizer that keeps a ManagedCluster until it is deregistered.
pub const FINALIZER: &str = finalizers::DEREGISTRATION;

/// The polling interval for an expelled cluster's remaining objects.
const POLL_PERIOD: Duration = Duration::from_millis(200);

/// The input of [`plan`].
#[derive(Debug, Clone)]
pub struct View {
    /// The ManagedCluster that is deleted.
    pub cluster: Value,
    /// Whether no other ManagedCluster lives in its namespace.
    pub is_only_cluster: bool,
    /// Its cluster namespace.
    pub namespace: Option<Value>,
    /// The Bases in it.
    pub bases: Vec<Arc<Value>>,
    /// The Descriptions in it.
    pub descriptions: Vec<Arc<Value>>,
    /// All Subscriptions, if the cluster is expelled.
    pub subscriptions: Vec<Arc<Value>>,
    /// The writes that take it out of the upgrades of agents.
    pub withdrawals: Vec<Action>,
    /// Its ClusterRegistrationRequest.
    pub request: Option<Value>,
    /// Its ClusterRole.
    pub role: Option<Value>,
    /// Its ClusterRoleBinding.
    pub binding: Option<Value>,
    /// The Secret that it published.
    pub credential: Option<Value>,
    /// If it is expelled: its ServiceAccounts, its RoleBindings and its bootstrap tokens.
    pub access: Vec<(ApiResource, Value)>,
    /// If it is expelled: the objects in the namespace whose deletion it could block.
    pub remaining: Vec<(ApiResource, Value)>,
}

/// Returns whether a cluster is deregistered without waiting for its agent.
pub fn is_expelled(cluster: &Value) -> bool {
    meta::annotation(cluster, annotations::EXPEL) == Some("true")
}

/// Returns whether a deregistered cluster keeps the objects delivered to it.
pub fn keeps_objects(cluster: &Value) -> bool {
    meta::annotation(cluster, annotations::KEEP) == Some("true")
}

/// Plans the next steps of deregistering a cluster.
pub fn plan(view: &View) -> Plan {
    let mut plan = Plan::default();
    if is_expelled(&view.cluster) || (keeps_objects(&view.cluster) && view.is_only_cluster) {
        expel(view, &mut plan);
        if plan.has_writes() {
            plan.next = Next::RequeueAfter(POLL_PERIOD);
            return plan;
        }
    } else if !view.is_only_cluster {
        // Everything else in the namespace belongs to the other cluster.
        plan.push(remove_finalizer(
            &clusters::MANAGED_CLUSTERS,
            &view.cluster,
            FINALIZER,
        ));
        return plan;
    } else if !view.bases.is_empty() || !view.descriptions.is_empty() {
        // No scheduler unbinds a Base that is hand-made, orphaned, or of a frozen Subscription.
        let (resource, objects) = if view.bases.is_empty() {
            (&apps::DESCRIPTIONS, &view.descriptions)
        } else {
            (&apps::BASES, &view.bases)
        };
        let live = objects.iter().filter(|it| !meta::is_deleting(it));
        plan.actions.extend(live.map(|it| Action::delete(resource, it)));
        let count = view.bases.len() + view.descriptions.len();
        plan.next = Next::Blocked(format!(
            "waiting for {count} Base(s) and Description(s) in its namespace to be deleted"
        ));
        return plan;
    }
    revoke([&view.request, &view.role, &view.binding], &mut plan);
    plan.actions.extend(view.withdrawals.iter().cloned());
    if let Some(credential) = &view.credential
        && meta::has_finalizer(credential, finalizers::APP)
    {
        plan.push(remove_finalizer(
            &kubernetes::SECRETS,
            credential,
            finalizers::APP,
        ));
    }
    if let Some(namespace) = &view.namespace
        && view.is_only_cluster
        && meta::label(namespace, labels::CREATED_BY) == Some(labels::CREATED_BY_AGENT)
        && !meta::is_deleting(namespace)
    {
        plan.push(Action::delete(&kubernetes::NAMESPACES, namespace));
    }
    plan.push(remove_finalizer(
        &clusters::MANAGED_CLUSTERS,
        &view.cluster,
        FINALIZER,
    ));
    plan
}

/// Denies a cluster's request. Its ClusterRole and ClusterRoleBinding are reduced to letting a join token read the
/// denial, and later notice that the request is gone. Without a request they are deleted.
pub(super) fn revoke(objects: [&Option<Value>; 3], plan: &mut Plan) {
    let [request, role, binding] = objects.map(|it| it.as_ref().filter(|it| !meta::is_deleting(it)));
    let (roles, bindings) = (&kubernetes::CLUSTER_ROLES, &kubernetes::CLUSTER_ROLE_BINDINGS);
    let Some(request) = request else {
        plan.actions
            .extend(binding.map(|it| Action::delete(bindings, it)));
        plan.actions.extend(role.map(|it| Action::delete(roles, it)));
        return;
    };
    let spec = clusters::ClusterRegistrationRequest::view(request).spec();
    let name = spec.cluster_name().unwrap_or_default();
    for (resource, current, field, desired) in [
        (
            roles,
            role,
            "rules",
            json!([rbac::read_request(spec.cluster_id())]),
        ),
        (bindings, binding, "subjects", json!(rbac::join_subjects(name))),
    ] {
        if let Some(current) = current.filter(|current| current[field] != desired) {
            // The annotation lets a new registration restore it.
            let patch =
                json!({"metadata": {"annotations": {annotations::AUTO_UPDATE: "true"}}, field: desired});
            plan.push(Action::patch(resource, current, patch));
        }
    }
    if !clusters::is_removed(request) {
        let message = format!(
            "{}; to add it again, run `tombolo join --name {name}`",
            clusters::REMOVED_PREFIX
        );
        let status = json!({
            "result": "Denied", "errorMessage": message,
            "token": null, "caCertificate": null, "dedicatedNamespace": null, "managedClusterName": null,
        });
        plan.push(status_patch(request, status));
    }
}

/// Keeps agents from deleting anything, even those that ignore the `keep` annotation. A watch outlives its credential,
/// and agents act on a deletion timestamp. So Descriptions and HelmReleases lose their finalizers first, and are then
/// deleted without ever having a timestamp. The scheduler unbinds the cluster only after that.
fn detach(view: &View, plan: &mut Plan) {
    let is_detached = |object: &Value| meta::annotation(object, annotations::DETACHED) == Some("true");
    for (resource, object) in &view.remaining {
        if [apps::DESCRIPTIONS, apps::HELM_RELEASES].contains(resource) && !is_detached(object) {
            let patch =
                json!({"metadata": {"finalizers": [], "annotations": {annotations::DETACHED: "true"}}});
            plan.push(Action::patch(resource, object, patch));
        }
    }
    if !plan.has_writes() && !is_detached(&view.cluster) {
        let message = "the cluster is being removed and keeps its objects";
        let markers = json!({annotations::DETACHED: "true", annotations::HOLD_ORPHANS: message});
        let patch = json!({"metadata": {"annotations": markers}});
        plan.push(Action::patch(&clusters::MANAGED_CLUSTERS, &view.cluster, patch));
    }
}

/// Plans the next step of expelling a cluster, if any: revoke its access, delete the objects it could block, then
/// remove their finalizers.
fn expel(view: &View, plan: &mut Plan) {
    revoke([&view.request, &view.role, &view.binding], plan);
    let delete = |objects: &[(ApiResource, Value)], plan: &mut Plan| {
        for (resource, object) in objects.iter().filter(|(_, object)| !meta::is_deleting(object)) {
            plan.push(Action::delete(resource, object));
        }
    };
    delete(&view.access, plan);
    let keep = keeps_objects(&view.cluster);
    if keep && !plan.has_writes() {
        detach(view, plan);
    }
    if plan.has_writes() {
        return;
    }
    delete(&view.remaining, plan);
    let has_descriptions = view
        .remaining
        .iter()
        .any(|(resource, _)| *resource == apps::DESCRIPTIONS);
    for (resource, object) in view
        .remaining
        .iter()
        .filter(|(_, object)| meta::is_deleting(object))
    {
        // The Base keeps its Subscription alive for the event.
        if *resource == apps::BASES && has_descriptions {
            continue;
        }
        let owner = meta::label(object, labels::SUBSCRIPTION_UID);
        if *resource == apps::DESCRIPTIONS
            && !keep
            && meta::has_finalizer(object, finalizers::APP)
            && let Some(subscription) = view.subscriptions.iter().find(|it| Some(meta::uid(it)) == owner)
        {
            plan.push(description::left_behind_event(
                subscription,
                object,
                "it is expelled",
            ));
        }
        if meta::finalizers(object).next().is_some() {
            plan.push(Action::patch(
                resource,
                object,
                json!({"metadata": {"finalizers": []}}),
            ));
        }
    }
}

/// Returns the patch that removes one finalizer.
pub(super) fn remove_finalizer(resource: &ApiResource, object: &Value, finalizer: &str) -> Action {
    let remaining: Vec<&str> = meta::finalizers(object).filter(|it| *it != finalizer).collect();
    let mut patch = json!({"metadata": {"finalizers": remaining}});
    if !meta::resource_version(object).is_empty() {
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(object));
    }
    Action::patch(resource, object, patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> View {
        let object = |name: &str| json!({"metadata": {"name": name, "uid": name}});
        let mut credential = object("child-cluster-deployer");
        credential["metadata"]["finalizers"] = json!([finalizers::APP]);
        let mut namespace = object("ns");
        namespace["metadata"]["labels"] = json!({labels::CREATED_BY: labels::CREATED_BY_AGENT});
        let mut cluster = object("edge-7");
        cluster["metadata"]["finalizers"] = json!([FINALIZER]);
        View {
            cluster,
            is_only_cluster: true,
            namespace: Some(namespace),
            bases: Vec::new(),
            descriptions: Vec::new(),
            subscriptions: Vec::new(),
            withdrawals: Vec::new(),
            request: None,
            role: Some(object("role")),
            binding: Some(object("binding")),
            credential: Some(credential),
            access: Vec::new(),
            remaining: Vec::new(),
        }
    }

    #[test]
    fn an_expelled_cluster_is_not_waited_for() {
        let object =
            |name: &str, finalizers: &[&str]| json!({"metadata": {"name": name, "finalizers": finalizers}});
        let description = object("description", &[finalizers::APP, "of.the.child/own"]);
        let mut expelled = View {
            descriptions: vec![Arc::new(description.clone())],
            access: vec![
                (kubernetes::SERVICE_ACCOUNTS, object("account", &[])),
                (kubernetes::ROLE_BINDINGS, object("home", &[])),
            ],
            remaining: vec![
                (apps::DESCRIPTIONS, description),
                (kubernetes::SECRETS, object("secret", &[])),
            ],
            ..view()
        };
        meta::set_annotation(&mut expelled.cluster, annotations::EXPEL, "false");
        assert_eq!(
            steps(&expelled),
            [
                "delete description",
                "waiting for 1 Base(s) and Description(s) in its namespace to be deleted"
            ]
        );
        meta::set_annotation(&mut expelled.cluster, annotations::EXPEL, "true");
        assert_eq!(
            steps(&expelled),
            ["delete binding", "delete role", "delete account", "delete home"],
            "access is revoked before anything else"
        );
        (expelled.binding, expelled.role, expelled.request) = (None, None, None);
        expelled.access.clear();
        assert_eq!(steps(&expelled), ["delete description", "delete secret"]);
        assert_eq!(plan(&expelled).next, Next::RequeueAfter(POLL_PERIOD));
        expelled.remaining.pop();
        expelled.remaining[0].1["metadata"]["deletionTimestamp"] = json!("now");
        assert_eq!(steps(&expelled), ["description []"]);
        expelled.remaining.clear();
        assert_eq!(
            steps(&expelled),
            ["child-cluster-deployer []", "delete ns", "edge-7 []"]
        );
    }

    fn steps(view: &View) -> Vec<String> {
        let plan = plan(view);
        let mut steps: Vec<String> = plan
            .actions
            .iter()
            .map(|action| match action {
                Action::Apply { .. } => panic!("unexpected Apply"),
                Action::Delete { target, .. } => format!("delete {}", target.name),
                Action::Patch { target, patch, .. } => {
                    format!("{} {}", target.name, patch["metadata"]["finalizers"])
                }
                Action::Create { .. } | Action::Event { .. } => "?".to_owned(),
            })
            .collect();
        if let Next::Blocked(message) = plan.next {
            steps.push(message);
        }
        steps
    }

    #[test]
    fn deletes_everything_without_a_request() {
        assert_eq!(
            steps(&view()),
            [
                "delete binding",
                "delete role",
                "child-cluster-deployer []",
                "delete ns",
                "edge-7 []"
            ]
        );
    }

    #[test]
    fn waits_for_the_objects_in_the_member() {
        let waiting = View {
            bases: vec![Arc::new(json!({"metadata": {"name": "base"}}))],
            ..view()
        };
        assert_eq!(
            steps(&waiting),
            [
                "delete base",
                "waiting for 1 Base(s) and Description(s) in its namespace to be deleted"
            ]
        );
    }

    #[test]
    fn resumes_after_an_interruption_and_spares_foreign_objects() {
        let mut resumed = View {
            binding: None,
            role: None,
            request: None,
            credential: None,
            ..view()
        };
        assert_eq!(steps(&resumed), ["delete ns", "edge-7 []"]);
        resumed.is_only_cluster = false;
        assert_eq!(steps(&resumed), ["edge-7 []"]);
        let foreign = json!({"metadata": {"name": "ns"}});
        assert_eq!(
            steps(&View {
                is_only_cluster: true,
                namespace: Some(foreign),
                ..resumed
            }),
            ["edge-7 []"]
        );
    }
}
