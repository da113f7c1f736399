//! Deregisters a deleted ManagedCluster.
//!
//! First the agent, if it still answers, deletes its objects; then its permissions are revoked, then its namespace is
//! deleted, and last the ManagedCluster itself. Its registration request stays, denied, so that the agent cannot
//! register again until `tombolo join` deletes that.
//!
//! An expelled cluster is not waited for, since it may be compromised: its permissions go first, and then whatever it
//! blocks with its own finalizers. So it is for one that keeps its objects, which is also [detached](detach).

use std::sync::Arc;
use std::time::Duration;

use api::{annotations, apps, clusters, finalizers, kubernetes, labels};
use distribution::{Action, Next, Plan, description};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::registration::{plan::answer, rights};

/// On every ManagedCluster: its departure is seen through.
pub const FINALIZER: &str = finalizers::DEREGISTRATION;

/// Before the next look at what an expelled cluster leaves.
const LOOK_PERIOD: Duration = Duration::from_millis(200);

/// What one plan may look at.
#[derive(Debug, Clone)]
pub struct View {
    /// The ManagedCluster that is deleted.
    pub cluster: Value,
    /// Whether no other ManagedCluster lives in its namespace.
    pub alone: bool,
    /// Its dedicated namespace.
    pub namespace: Option<Value>,
    /// The Bases in it.
    pub bases: Vec<Arc<Value>>,
    /// The Descriptions in it.
    pub descriptions: Vec<Arc<Value>>,
    /// Of one that is expelled: every Subscription.
    pub subscriptions: Vec<Arc<Value>>,
    /// Its ClusterRegistrationRequest.
    pub request: Option<Value>,
    /// Its ClusterRole.
    pub role: Option<Value>,
    /// Its ClusterRoleBinding.
    pub binding: Option<Value>,
    /// The Secret that it published.
    pub credential: Option<Value>,
    /// Of one that is expelled: its accounts, its bindings in the namespace, and what it could join with again.
    pub granted: Vec<(ApiResource, Value)>,
    /// Of one that is expelled: what it may hold up in the namespace.
    pub left: Vec<(ApiResource, Value)>,
}

/// Whether a cluster that leaves is not waited for.
pub fn is_expelled(cluster: &Value) -> bool {
    meta::annotation(cluster, annotations::EXPEL) == Some("true")
}

/// Whether a cluster that leaves keeps what was delivered to it.
pub fn keeps_objects(cluster: &Value) -> bool {
    meta::annotation(cluster, annotations::KEEP) == Some("true")
}

/// What to do about a cluster that leaves.
pub fn plan(view: &View) -> Plan {
    let mut plan = Plan::default();
    if is_expelled(&view.cluster) || (keeps_objects(&view.cluster) && view.alone) {
        expel(view, &mut plan);
        if plan.writes() {
            plan.next = Next::Again(LOOK_PERIOD);
            return plan;
        }
    } else if !view.alone {
        // Everything else in the namespace is the other cluster's.
        plan.push(release(&clusters::MANAGED_CLUSTERS, &view.cluster, FINALIZER));
        return plan;
    } else if !view.bases.is_empty() || !view.descriptions.is_empty() {
        // No scheduler unbinds a Base that is hand-made, orphaned, or of a frozen Subscription.
        let (resource, objects) = if view.bases.is_empty() {
            (&apps::DESCRIPTIONS, &view.descriptions)
        } else {
            (&apps::BASES, &view.bases)
        };
        let living = objects.iter().filter(|it| !meta::is_deleting(it));
        plan.actions.extend(living.map(|it| Action::delete(resource, it)));
        let count = view.bases.len() + view.descriptions.len();
        plan.next = Next::Blocked(format!(
            "waiting for {count} Base(s) and Description(s) in its namespace to be deleted"
        ));
        return plan;
    }
    disown([&view.request, &view.role, &view.binding], &mut plan);
    if let Some(credential) = &view.credential
        && meta::has_finalizer(credential, finalizers::APP)
    {
        plan.push(release(&kubernetes::SECRETS, credential, finalizers::APP));
    }
    if let Some(namespace) = &view.namespace
        && view.alone
        && meta::label(namespace, labels::CREATED_BY) == Some(labels::CREATED_BY_AGENT)
        && !meta::is_deleting(namespace)
    {
        plan.push(Action::delete(&kubernetes::NAMESPACES, namespace));
    }
    plan.push(release(&clusters::MANAGED_CLUSTERS, &view.cluster, FINALIZER));
    plan
}

/// Denies a cluster's request. Its ClusterRole and ClusterRoleBinding are cut down to letting a join token read that
/// answer, and later notice that it is gone; without a request they are deleted.
pub(super) fn disown(objects: [&Option<Value>; 3], plan: &mut Plan) {
    let [request, role, binding] = objects.map(|it| it.as_ref().filter(|it| !meta::is_deleting(it)));
    let (roles, bindings) = (&kubernetes::CLUSTER_ROLES, &kubernetes::CLUSTER_ROLE_BINDINGS);
    let Some(request) = request else {
        plan.actions
            .extend(binding.map(|it| Action::delete(bindings, it)));
        plan.actions.extend(role.map(|it| Action::delete(roles, it)));
        return;
    };
    let text = |field: &str| request["spec"][field].as_str().unwrap_or_default();
    let name = text("clusterName");
    for (resource, have, field, wanted) in [
        (
            roles,
            role,
            "rules",
            json!([rights::read_request(text("clusterId"))]),
        ),
        (bindings, binding, "subjects", json!(rights::join_subjects(name))),
    ] {
        if let Some(have) = have.filter(|have| have[field] != wanted) {
            // The annotation lets a new registration restore it.
            let patch =
                json!({"metadata": {"annotations": {annotations::AUTO_UPDATE: "true"}}, field: wanted});
            plan.push(Action::patch(resource, have, patch));
        }
    }
    if !clusters::is_removed(request) {
        let why = format!(
            "{}; to add it again, run `tombolo join --name {name}`",
            clusters::REMOVED_PREFIX
        );
        let status = json!({
            "result": "Denied", "errorMessage": why,
            "token": null, "caCertificate": null, "dedicatedNamespace": null, "managedClusterName": null,
        });
        plan.push(answer(request, status));
    }
}

/// Makes sure that no agent deletes anything, also one that does not know the annotation `keep`. A watch outlives its
/// credential, and agents act on a deletion timestamp, so Descriptions and HelmReleases lose their finalizers before
/// anything deletes them: they then vanish without one. The scheduler unbinds the cluster only after that.
fn detach(view: &View, plan: &mut Plan) {
    let is_detached = |object: &Value| meta::annotation(object, annotations::DETACHED) == Some("true");
    for (resource, object) in &view.left {
        if [apps::DESCRIPTIONS, apps::HELM_RELEASES].contains(resource) && !is_detached(object) {
            let patch =
                json!({"metadata": {"finalizers": [], "annotations": {annotations::DETACHED: "true"}}});
            plan.push(Action::patch(resource, object, patch));
        }
    }
    if !plan.writes() && !is_detached(&view.cluster) {
        let why = "the cluster is being removed and keeps its objects";
        let marks = json!({annotations::DETACHED: "true", annotations::HOLD_ORPHANS: why});
        let patch = json!({"metadata": {"annotations": marks}});
        plan.push(Action::patch(&clusters::MANAGED_CLUSTERS, &view.cluster, patch));
    }
}

/// The next step of expelling, if one is left: the rights; then what it could hold up is deleted, and let go.
fn expel(view: &View, plan: &mut Plan) {
    disown([&view.request, &view.role, &view.binding], plan);
    let delete = |objects: &[(ApiResource, Value)], plan: &mut Plan| {
        for (resource, object) in objects.iter().filter(|(_, object)| !meta::is_deleting(object)) {
            plan.push(Action::delete(resource, object));
        }
    };
    delete(&view.granted, plan);
    let keeps = keeps_objects(&view.cluster);
    if keeps && !plan.writes() {
        detach(view, plan);
    }
    if plan.writes() {
        return;
    }
    delete(&view.left, plan);
    let has_descriptions = view
        .left
        .iter()
        .any(|(resource, _)| *resource == apps::DESCRIPTIONS);
    for (resource, object) in view.left.iter().filter(|(_, object)| meta::is_deleting(object)) {
        // A Base keeps its Subscription there for the event.
        if *resource == apps::BASES && has_descriptions {
            continue;
        }
        let owner = meta::label(object, labels::SUBSCRIPTION_UID);
        if *resource == apps::DESCRIPTIONS
            && !keeps
            && meta::has_finalizer(object, finalizers::APP)
            && let Some(subscription) = view.subscriptions.iter().find(|it| Some(meta::uid(it)) == owner)
        {
            plan.push(description::left_behind(subscription, object, "it is expelled"));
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

/// The patch that removes one finalizer.
pub(super) fn release(resource: &ApiResource, object: &Value, finalizer: &str) -> Action {
    let left: Vec<&str> = meta::finalizers(object).filter(|it| *it != finalizer).collect();
    let mut patch = json!({"metadata": {"finalizers": left}});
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
            alone: true,
            namespace: Some(namespace),
            bases: Vec::new(),
            descriptions: Vec::new(),
            subscriptions: Vec::new(),
            request: None,
            role: Some(object("role")),
            binding: Some(object("binding")),
            credential: Some(credential),
            granted: Vec::new(),
            left: Vec::new(),
        }
    }

    #[test]
    fn an_expelled_cluster_is_not_waited_for() {
        let object =
            |name: &str, finalizers: &[&str]| json!({"metadata": {"name": name, "finalizers": finalizers}});
        let description = object("description", &[finalizers::APP, "of.the.child/own"]);
        let mut expelled = View {
            descriptions: vec![Arc::new(description.clone())],
            granted: vec![
                (kubernetes::SERVICE_ACCOUNTS, object("account", &[])),
                (kubernetes::ROLE_BINDINGS, object("home", &[])),
            ],
            left: vec![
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
            "nothing else while it could still write"
        );
        (expelled.binding, expelled.role, expelled.request) = (None, None, None);
        expelled.granted.clear();
        assert_eq!(steps(&expelled), ["delete description", "delete secret"]);
        assert_eq!(plan(&expelled).next, Next::Again(LOOK_PERIOD));
        expelled.left.pop();
        expelled.left[0].1["metadata"]["deletionTimestamp"] = json!("now");
        assert_eq!(steps(&expelled), ["description []"]);
        expelled.left.clear();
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
                Action::Apply { .. } => panic!("nothing is applied"),
                Action::Delete { target, .. } => format!("delete {}", target.name),
                Action::Patch { target, patch, .. } => {
                    format!("{} {}", target.name, patch["metadata"]["finalizers"])
                }
                Action::Create { .. } | Action::Event { .. } => "?".to_owned(),
            })
            .collect();
        if let Next::Blocked(why) = plan.next {
            steps.push(why);
        }
        steps
    }

    #[test]
    fn without_a_request_nothing_stays_behind() {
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
    fn waits_for_the_objects_in_the_child() {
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
    fn goes_on_where_it_was_interrupted_and_spares_what_is_not_its_own() {
        let mut late = View {
            binding: None,
            role: None,
            request: None,
            credential: None,
            ..view()
        };
        assert_eq!(steps(&late), ["delete ns", "edge-7 []"]);
        late.alone = false;
        assert_eq!(steps(&late), ["edge-7 []"]);
        let foreign = json!({"metadata": {"name": "ns"}});
        assert_eq!(
            steps(&View {
                alone: true,
                namespace: Some(foreign),
                ..late
            }),
            ["edge-7 []"]
        );
    }
}
