//! Plans the steps from a request to an approved cluster. Each step creates what is missing and is idempotent.
//!
//! Every well-formed request is approved automatically, as the last step and never before the credential exists. A name
//! belongs to the first cluster that requests it, so that workloads selected by name cannot be diverted to another.

use std::time::Duration;

use distribution::{Action, Next, Plan, Target};
use fleet_api::clusters::ClusterRegistrationRequest;
use fleet_api::recovery::RECOVERED;
use fleet_api::{agent_cas, annotations, clusters, kubernetes, labels, names, reasons};
use jiff::Timestamp;
use machinery::{ApiResource, meta, names as rules};
use serde_json::{Map, Value, json};

use super::rbac;
use crate::lifecycle::deregister;

/// The initial delay before checking for the token again.
const TOKEN_POLL: Duration = Duration::from_millis(100);
/// The schema's limit for a ManagedCluster's name in statuses.
const CLUSTER_NAME_LIMIT: usize = 63;
/// The type of a token Secret.
pub(super) const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";

/// The input of a plan: the objects that already exist.
#[derive(Debug, Clone, Default)]
pub struct View {
    pub request: Value,
    /// Whether a new cluster waits for its init workload (the gate `ClusterInit`).
    pub waits_for_init: bool,
    pub now: Timestamp,
    /// A random suffix for new names. With `generateName`, a create that is sent twice would create two objects.
    pub suffix: String,
    /// The cluster namespace.
    pub namespace: Option<Value>,
    pub cluster: Option<Value>,
    /// Another cluster's ManagedCluster with the same name. Only looked up while this cluster has none.
    pub name_conflict: Option<Value>,
    /// Whether a recovery is open, and `tombolo join` has issued no token for this name. Only looked up like `name_conflict`.
    pub is_uninvited: bool,
    /// The member's ServiceAccount.
    pub service_account: Option<Value>,
    /// Its token Secret.
    pub token: Option<Value>,
    /// The hub's CA bundle from its ConfigMap, in base64.
    pub ca: Option<String>,
    /// The [further CAs](agent_cas), in PEM.
    pub further_cas: String,
    pub cluster_role: Option<Value>,
    pub cluster_role_binding: Option<Value>,
    pub role: Option<Value>,
    pub role_binding: Option<Value>,
}

/// Returns whether a request is still undecided.
pub fn is_open(request: &Value) -> bool {
    !meta::is_deleting(request)
        && ClusterRegistrationRequest::view(request)
            .status()
            .result()
            .unwrap_or_default()
            .is_empty()
}

pub fn is_approved(request: &Value) -> bool {
    !meta::is_deleting(request)
        && ClusterRegistrationRequest::view(request).status().result() == Some("Approved")
}

/// Whether a request has the name that belongs to a cluster id.
pub fn is_named_after(request: &Value, id: &str) -> bool {
    !id.is_empty() && meta::name(request) == names::for_cluster(id)
}

/// Returns the cluster name that a request asks for.
pub fn cluster_name(request: &Value) -> &str {
    ClusterRegistrationRequest::view(request)
        .spec()
        .cluster_name()
        .unwrap_or_default()
}

/// Returns a sort key that orders objects by creation time, then name.
pub fn creation_order(object: &Value) -> (&str, &str) {
    (meta::creation_timestamp(object), meta::name(object))
}

/// Returns the oldest object that is not being deleted.
pub fn oldest(objects: Vec<Value>) -> Option<Value> {
    objects
        .into_iter()
        .filter(|object| !meta::is_deleting(object))
        .min_by(|one, other| creation_order(one).cmp(&creation_order(other)))
}

/// Plans the next steps for a request. Execute them and plan again until there is nothing to write.
pub fn plan(view: &View) -> Plan {
    let mut plan = Plan::default();
    let request = &view.request;
    if !is_open(request) {
        return plan;
    }
    let id = ClusterRegistrationRequest::view(request).spec().cluster_id();
    if !is_named_after(request, id) {
        let message = format!(
            "ClusterRegistrationRequest must be named \"{}\", after spec.clusterId",
            names::for_cluster(id)
        );
        plan.push(status_patch(
            request,
            json!({"result": "Denied", "errorMessage": message}),
        ));
        return plan;
    }
    if let Some(message) = validation_error(request) {
        plan.next = Next::Blocked(message);
        return plan;
    }
    if view.cluster.is_none() && view.name_conflict.is_some() {
        plan.next = Next::Blocked(name_taken_message(request));
        return plan;
    }
    // Every member may create requests, and could take the name or ID of a cluster that has yet to return.
    let is_recovered = |it: &&Value| meta::annotation(it, RECOVERED).is_some();
    if view.is_uninvited
        || view
            .cluster
            .as_ref()
            .filter(is_recovered)
            .is_some_and(|it| meta::name(it) != cluster_name(request))
    {
        plan.next = Next::Blocked(
            "while a recovery is open, a cluster needs its record or a token of `tombolo join`".to_owned(),
        );
        return plan;
    }
    let Some(namespace) = &view.namespace else {
        plan.push(create(&kubernetes::NAMESPACES, new_namespace(view)));
        return plan;
    };
    if view.cluster.is_none() {
        plan.push(create(&clusters::MANAGED_CLUSTERS, new_cluster(view, namespace)));
    }
    if let Some(account) = ensure_account(view, id, namespace, &mut plan)
        && let Some(secret) = ensure_token(view, account, &mut plan)
        && !plan.has_writes()
    {
        approve(view, secret, &mut plan);
    }
    plan
}

/// Returns whether a ready cluster's agent holds an expiring token that it renews itself, so that the long-lived token
/// must not exist. Once the cluster is not ready, its agent may come back with only a bootstrap token.
pub fn renews_own_token(cluster: &Value, now: Timestamp) -> bool {
    let expires = meta::annotation(cluster, annotations::CREDENTIAL_EXPIRY);
    let is_valid = expires
        .and_then(|text| text.parse::<Timestamp>().ok())
        .is_some_and(|expires| now < expires);
    is_valid && clusters::is_ready(cluster)
}

/// Plans the upkeep of an approved request: its ServiceAccount, its RBAC objects as this version defines them, and the
/// long-lived token in the Secret and the status, which is revoked while the agent does not need it. Plans nothing for
/// a cluster that is being deregistered, which loses all of this on purpose.
pub fn maintain(view: &View) -> Plan {
    let mut plan = Plan::default();
    let request = &view.request;
    let id = ClusterRegistrationRequest::view(request).spec().cluster_id();
    if !is_approved(request) || !is_named_after(request, id) {
        return plan;
    }
    let (Some(namespace), Some(cluster)) = (&view.namespace, &view.cluster) else {
        return plan;
    };
    let Some(account) = ensure_account(view, id, namespace, &mut plan) else {
        return plan;
    };
    if renews_own_token(cluster, view.now) {
        revoke_token(view, account, &mut plan);
    } else if let Some(secret) = ensure_token(view, account, &mut plan) {
        publish_token(view, secret, &mut plan);
    }
    plan
}

/// Ensures the cluster's ServiceAccount and RBAC objects on the hub. Returns the account once it exists.
fn ensure_account<'a>(view: &'a View, id: &str, namespace: &Value, plan: &mut Plan) -> Option<&'a Value> {
    let Some(account) = &view.service_account else {
        plan.push(create(
            &kubernetes::SERVICE_ACCOUNTS,
            new_account(view, namespace),
        ));
        return None;
    };
    ensure_rbac(view, id, namespace, account, plan);
    Some(account)
}

/// Ensures the account's long-lived token Secret, and returns it once it exists.
fn ensure_token<'a>(view: &'a View, account: &Value, plan: &mut Plan) -> Option<&'a Value> {
    let Some(token) = &view.token else {
        plan.push(create(&kubernetes::SECRETS, new_token(&view.request, account)));
        return None;
    };
    if is_token_of(token, account) {
        return Some(token);
    }
    // The member may write Secrets. Any other Secret with the token's name would never be populated, so delete it.
    if meta::is_deleting(token) {
        plan.next = Next::RequeueAfter(TOKEN_POLL);
    } else {
        plan.push(Action::delete(&kubernetes::SECRETS, token));
    }
    None
}

/// Deletes the long-lived token and removes it from the status. The status keeps the hub's current CA, which agents
/// follow.
fn revoke_token(view: &View, account: &Value, plan: &mut Plan) {
    let long_lived = view.token.as_ref().filter(|token| is_token_of(token, account));
    if let Some(token) = long_lived.filter(|token| !meta::is_deleting(token)) {
        plan.push(Action::delete(&kubernetes::SECRETS, token));
    }
    let (status, mut changes) = (
        ClusterRegistrationRequest::view(&view.request).status(),
        Map::new(),
    );
    if !status.token().is_null() {
        changes.insert("token".to_owned(), Value::Null);
    }
    let ca = view
        .ca
        .as_deref()
        .map(|it| agent_cas::bundle(it, &view.further_cas));
    if let Some(ca) = ca.filter(|it| status.ca_certificate() != it) {
        changes.insert("caCertificate".to_owned(), ca.into());
    }
    if !changes.is_empty() {
        plan.push(status_patch(&view.request, Value::Object(changes)));
    }
}

/// Returns whether a Secret is the token Secret of an account.
fn is_token_of(secret: &Value, account: &Value) -> bool {
    secret["type"] == TOKEN_TYPE
        && meta::annotation(secret, annotations::SERVICE_ACCOUNT_NAME) == Some(meta::name(account))
}

/// Updates the credential in a request's status if it differs from the Secret's.
fn publish_token(view: &View, secret: &Value, plan: &mut Plan) {
    let request = &view.request;
    let Some((token, ca)) = credential(view, secret) else {
        plan.next = Next::RequeueAfter(TOKEN_POLL);
        return;
    };
    let status = ClusterRegistrationRequest::view(request).status();
    if *status.token() != token || *status.ca_certificate() != ca {
        plan.push(status_patch(
            request,
            json!({"token": token, "caCertificate": ca}),
        ));
    }
}

/// Returns the base64 token and CA bundle, once the token Secret is populated.
fn credential<'a>(view: &View, secret: &'a Value) -> Option<(&'a str, String)> {
    let data = |key: &str| secret["data"][key].as_str().filter(|text| !text.is_empty());
    Some((
        data("token")?,
        agent_cas::bundle(data("ca.crt")?, &view.further_cas),
    ))
}

/// Returns why a request cannot be approved as it is. It may still be corrected.
pub fn validation_error(request: &Value) -> Option<String> {
    let name = cluster_name(request);
    if name.is_empty() {
        return Some("spec.clusterName: Required value".to_owned());
    }
    if name.len() > CLUSTER_NAME_LIMIT {
        return Some(format!(
            "spec.clusterName: \"{name}\" is too long (limit {CLUSTER_NAME_LIMIT})"
        ));
    }
    rules::is_dns1123_label(name)
        .err()
        .map(|problem| format!("spec.clusterName: Invalid value: \"{name}\": {problem}"))
}

/// Returns the message for a name that another cluster has. It must not identify that cluster, because anyone who knows
/// its ID may read its credential with any bootstrap token.
fn name_taken_message(request: &Value) -> String {
    let name = cluster_name(request);
    format!(
        "spec.clusterName: \"{name}\" is the name of another cluster: choose a unique name, or delete the \
         ManagedCluster of that name if this cluster replaces it"
    )
}

/// Approves the request once the credential is populated.
fn approve(view: &View, secret: &Value, plan: &mut Plan) {
    let Some((token, ca)) = credential(view, secret) else {
        plan.next = Next::RequeueAfter(TOKEN_POLL);
        return;
    };
    let (Some(namespace), Some(cluster)) = (&view.namespace, &view.cluster) else {
        return;
    };
    plan.push(status_patch(
        &view.request,
        json!({
            "result": "Approved", "errorMessage": null,
            "dedicatedNamespace": meta::name(namespace), "managedClusterName": meta::name(cluster),
            "token": token, "caCertificate": ca,
        }),
    ));
}

pub(crate) fn status_patch(request: &Value, status: Value) -> Action {
    Action::Patch {
        resource: clusters::REGISTRATION_REQUESTS,
        target: Target::from_object(request),
        subresource: Some("status"),
        patch: json!({"status": status}),
    }
}

fn create(resource: &ApiResource, object: Value) -> Action {
    Action::Create {
        resource: resource.clone(),
        object,
    }
}

/// Returns the labels that identify all objects of a member.
fn member_labels(request: &Value) -> Map<String, Value> {
    let spec = ClusterRegistrationRequest::view(request).spec();
    Map::from_iter([
        (labels::CREATED_BY.to_owned(), json!(labels::CREATED_BY_AGENT)),
        (labels::CLUSTER_ID.to_owned(), json!(spec.cluster_id())),
        (labels::CLUSTER_NAME.to_owned(), json!(spec.cluster_name())),
    ])
}

fn new_name(view: &View) -> String {
    format!("{}{}", names::PREFIX, view.suffix)
}

fn new_namespace(view: &View) -> Value {
    let requested = ClusterRegistrationRequest::view(&view.request)
        .spec()
        .cluster_namespace();
    let name = requested
        .filter(|name| !name.is_empty())
        .map_or_else(|| new_name(view), str::to_owned);
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": member_labels(&view.request)}})
}

fn new_cluster(view: &View, namespace: &Value) -> Value {
    let request = &view.request;
    let spec = ClusterRegistrationRequest::view(request).spec();
    // A member chooses its labels, but cannot override those that identify it.
    let mut all = spec
        .cluster_labels()
        .json()
        .as_object()
        .cloned()
        .unwrap_or_default();
    all.extend(member_labels(request));
    let mut cluster = json!({
        "apiVersion": clusters::MANAGED_CLUSTERS.api_version(), "kind": clusters::MANAGED_CLUSTERS.kind,
        "metadata": {
            "namespace": meta::name(namespace), "name": spec.cluster_name(), "labels": all,
            "finalizers": [deregister::FINALIZER],
        },
        "spec": {"clusterId": spec.cluster_id()},
    });
    for field in ["clusterType", "syncMode"] {
        if let Some(value) = spec.json().get(field).filter(|it| !it.is_null()) {
            cluster["spec"][field] = value.clone();
        }
    }
    if let Some(message) = meta::annotation(request, annotations::HOLD_ORPHANS) {
        meta::set_annotation(&mut cluster, annotations::HOLD_ORPHANS, message);
    }
    // Taint the cluster from creation, so that nothing is scheduled before it is ready or to a cluster that never
    // reports. Registering many clusters must not attract a share of other clusters' workloads.
    let taint = |key: &str, value: &str| json!({"key": key, "value": value, "effect": "NoSchedule"});
    let mut taints = vec![taint(
        reasons::TAINT_UNSCHEDULABLE,
        reasons::CLUSTER_STATUS_NEVER_UPDATED,
    )];
    if view.waits_for_init {
        taints.push(taint(
            reasons::TAINT_INITIALIZATION,
            reasons::CLUSTER_INIT_WAITING,
        ));
    }
    cluster["spec"]["taints"] = json!(taints);
    cluster
}

fn new_account(view: &View, namespace: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"namespace": meta::name(namespace), "name": new_name(view), "labels": member_labels(&view.request)},
    })
}

fn new_token(request: &Value, account: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": TOKEN_TYPE,
        "metadata": {
            "namespace": meta::namespace(account), "name": meta::name(account), "labels": member_labels(request),
            "annotations": {annotations::SERVICE_ACCOUNT_NAME: meta::name(account)},
        },
    })
}

/// Creates or updates the roles and bindings.
fn ensure_rbac(view: &View, id: &str, namespace: &Value, account: &Value, plan: &mut Plan) {
    let cluster_namespace = meta::name(namespace);
    let desired = [
        (
            &kubernetes::CLUSTER_ROLES,
            &view.cluster_role,
            rbac::cluster_role(id),
            "rules",
        ),
        (
            &kubernetes::CLUSTER_ROLE_BINDINGS,
            &view.cluster_role_binding,
            rbac::cluster_role_binding(id, account, cluster_name(&view.request)),
            "subjects",
        ),
        (
            &kubernetes::ROLES,
            &view.role,
            rbac::role(id, cluster_namespace, account),
            "rules",
        ),
        (
            &kubernetes::ROLE_BINDINGS,
            &view.role_binding,
            rbac::role_binding(id, cluster_namespace, account),
            "subjects",
        ),
    ];
    for (resource, current, object, field) in desired {
        match current {
            None => plan.push(create(resource, object)),
            Some(current) => {
                if let Some(patch) = rbac::update_patch(current, &object, field) {
                    plan.push(Action::patch(resource, current, patch));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "00000000-0000-4000-8000-000000000001";

    fn request() -> Value {
        json!({
            "apiVersion": "clusters.clusternet.io/v1beta1", "kind": "ClusterRegistrationRequest",
            "metadata": {"name": format!("clusternet-{ID}"), "uid": "r"},
            "spec": {"clusterId": ID, "clusterName": "edge-7", "clusterType": "EdgeCluster", "syncMode": "Dual",
                     "clusterLabels": {"region": "north", labels::CLUSTER_ID: "somebody-else"}},
        })
    }

    fn slot<'a>(view: &'a mut View, resource: &ApiResource) -> &'a mut Option<Value> {
        match &*resource.plural {
            "namespaces" => &mut view.namespace,
            "managedclusters" => &mut view.cluster,
            "serviceaccounts" => &mut view.service_account,
            "secrets" => &mut view.token,
            "clusterroles" => &mut view.cluster_role,
            "clusterrolebindings" => &mut view.cluster_role_binding,
            "roles" => &mut view.role,
            "rolebindings" => &mut view.role_binding,
            other => panic!("{other}"),
        }
    }

    /// Applies a plan to the view, as the server would.
    fn apply(view: &mut View, plan: &Plan) {
        for action in &plan.actions {
            match action {
                Action::Create { resource, object } => {
                    assert_ne!(meta::name(object), "", "generateName is not idempotent");
                    let slot = slot(view, resource);
                    assert!(slot.is_none(), "{} twice", resource.plural);
                    *slot = Some(object.clone());
                }
                Action::Patch { resource, patch, .. } if *resource == clusters::REGISTRATION_REQUESTS => {
                    machinery::patch::merge_patch(&mut view.request, patch);
                }
                Action::Patch { resource, patch, .. } => {
                    machinery::patch::merge_patch(slot(view, resource).as_mut().unwrap(), patch);
                }
                Action::Apply { .. } => panic!("unexpected Apply"),
                Action::Delete { resource, .. } => {
                    assert_eq!(*resource, kubernetes::SECRETS, "only Secrets are deleted");
                    view.token = None;
                }
                Action::Event { .. } => panic!("unexpected Event"),
            }
        }
    }

    fn converge(view: &mut View) -> Next {
        converge_with(plan, view)
    }

    fn converge_with(plan: fn(&View) -> Plan, view: &mut View) -> Next {
        view.suffix = "x7k2p".to_owned();
        for _ in 0..10 {
            let plan = plan(view);
            if !plan.has_writes() {
                return plan.next;
            }
            apply(view, &plan);
        }
        panic!("did not converge");
    }

    fn credential_of(token: &str) -> Value {
        json!({"token": token, "ca.crt": "Y2E="})
    }

    /// The name of a test case, and the change that it makes to the view.
    type Case = (&'static str, fn(&mut View));

    /// A view of a cluster that was approved.
    fn approved() -> View {
        let mut view = View {
            request: request(),
            ..View::default()
        };
        converge(&mut view);
        view.token.as_mut().unwrap()["data"] = credential_of("dG9r");
        converge(&mut view);
        assert!(is_approved(&view.request));
        view
    }

    #[test]
    fn copies_hold_orphans_from_the_request() {
        for message in [None, Some("restored")] {
            let mut view = View {
                request: request(),
                ..View::default()
            };
            if let Some(message) = message {
                meta::set_annotation(&mut view.request, annotations::HOLD_ORPHANS, message);
            }
            converge(&mut view);
            let cluster = view.cluster.as_ref().unwrap();
            assert_eq!(meta::annotation(cluster, annotations::HOLD_ORPHANS), message);
        }
    }

    /// Before Kubernetes 1.24, the hub creates a token Secret for each ServiceAccount and lists it there. The plan does
    /// not check the version.
    #[test]
    fn issues_a_token_whether_or_not_the_hub_generates_one() {
        for secrets in [Value::Null, json!([{"name": "made-by-the-parent"}])] {
            let mut view = approved();
            view.request = request();
            view.token = None;
            view.service_account.as_mut().unwrap()["secrets"] = secrets.clone();
            converge(&mut view);
            view.token.as_mut().unwrap()["data"] = credential_of("dG9r");
            converge(&mut view);
            assert_eq!(view.request["status"]["token"], "dG9r", "{secrets}");
        }
    }

    #[test]
    fn restores_the_objects_of_an_approved_cluster() {
        let complete = approved();
        assert_eq!(maintain(&complete), Plan::default());
        let drifts: [Case; 11] = [
            ("another Secret in place of the token", |it| {
                let name = it.token.as_ref().unwrap()["metadata"]["name"].clone();
                it.token = Some(
                    json!({"type": "Opaque", "metadata": {"name": name}, "data": credential_of("bWluZQ==")}),
                );
            }),
            ("the token of another account", |it| {
                let token = it.token.as_mut().unwrap();
                meta::set_annotation(token, annotations::SERVICE_ACCOUNT_NAME, "default");
                token["data"] = credential_of("b3RoZXI=");
            }),
            ("other rules", |it| it.role.as_mut().unwrap()["rules"] = json!([])),
            ("other cluster rules", |it| {
                it.cluster_role.as_mut().unwrap()["rules"] = json!([]);
            }),
            ("another subject", |it| {
                it.role_binding.as_mut().unwrap()["subjects"] = json!([]);
            }),
            ("no role", |it| it.role = None),
            ("no cluster role", |it| it.cluster_role = None),
            ("no binding", |it| it.role_binding = None),
            ("no cluster binding", |it| it.cluster_role_binding = None),
            ("no token", |it| it.token = None),
            ("no account", |it| (it.service_account, it.token) = (None, None)),
        ];
        for (case, drift) in drifts {
            let mut view = complete.clone();
            drift(&mut view);
            let mut next = converge_with(maintain, &mut view);
            if next == Next::RequeueAfter(TOKEN_POLL) {
                view.token.as_mut().unwrap()["data"] = credential_of("bmV3");
                next = converge_with(maintain, &mut view);
                assert_eq!(view.request["status"]["token"], "bmV3", "{case}");
            }
            assert_eq!(next, Next::Done, "{case}");
            assert_eq!(view.role, complete.role, "{case}");
            assert_eq!(view.cluster_role, complete.cluster_role, "{case}");
            assert_eq!(view.role_binding, complete.role_binding, "{case}");
            assert_eq!(view.cluster_role_binding, complete.cluster_role_binding, "{case}");
            assert_eq!(view.request["status"]["result"], "Approved", "{case}");
        }
    }

    #[test]
    fn keeps_the_long_lived_token_only_while_it_is_needed() {
        let now: Timestamp = "2026-12-01T00:00:00Z".parse().unwrap();
        for (expires, ready, is_revoked) in [
            (None, Some("True"), false),
            (Some("2026-12-02T00:00:00Z"), Some("True"), true),
            (Some("2026-12-02T00:00:00Z"), Some("Unknown"), false),
            (Some("2026-12-02T00:00:00Z"), Some("False"), false),
            (Some("2026-12-02T00:00:00Z"), None, false),
            (Some("2026-12-01T00:00:00Z"), Some("True"), false),
            (Some("soon"), Some("True"), false),
        ] {
            let case = format!("{expires:?} {ready:?}");
            let mut view = View { now, ..approved() };
            let conditions: Vec<Value> = ready
                .iter()
                .map(|status| json!({"type": "Ready", "status": status}))
                .collect();
            let cluster = view.cluster.as_mut().unwrap();
            if let Some(expires) = expires {
                meta::set_annotation(cluster, annotations::CREDENTIAL_EXPIRY, expires);
            }
            cluster["status"]["conditions"] = json!(conditions);
            assert_eq!(converge_with(maintain, &mut view), Next::Done, "{case}");
            let is_absent = view.token.is_none() && view.request["status"]["token"].is_null();
            assert_eq!(is_absent, is_revoked, "{case}");
            assert!(
                view.role_binding.is_some() && view.request["status"]["caCertificate"].is_string(),
                "{case}"
            );
            // A new CA is published in either case, from the Secret if there is one.
            view.ca = Some("bmV4dA==".to_owned());
            if let Some(token) = &mut view.token {
                token["data"]["ca.crt"] = json!("bmV4dA==");
            }
            assert_eq!(converge_with(maintain, &mut view), Next::Done, "{case}");
            assert_eq!(view.request["status"]["caCertificate"], "bmV4dA==", "{case}");
            // Once the cluster is no longer ready, it gets a token again.
            view.cluster.as_mut().unwrap()["status"]["conditions"] = json!([]);
            if converge_with(maintain, &mut view) == Next::RequeueAfter(TOKEN_POLL) {
                view.token.as_mut().unwrap()["data"] = credential_of("bmV3");
                assert_eq!(converge_with(maintain, &mut view), Next::Done, "{case}");
            }
            assert!(view.request["status"]["token"].is_string(), "{case}");
        }
    }

    #[test]
    fn waits_for_a_terminating_secret() {
        let mut view = approved();
        view.token = Some(json!({"type": "Opaque", "metadata": {"deletionTimestamp": "x"}}));
        let plan = maintain(&view);
        assert_eq!(
            (plan.has_writes(), plan.next),
            (false, Next::RequeueAfter(TOKEN_POLL))
        );
    }

    #[test]
    fn publishes_a_new_credential_in_the_status() {
        let mut view = approved();
        view.token.as_mut().unwrap()["data"] = credential_of("bmV3");
        assert_eq!(converge_with(maintain, &mut view), Next::Done);
        assert_eq!(view.request["status"]["token"], "bmV3");
        assert_eq!(view.request["status"]["dedicatedNamespace"], "clusternet-x7k2p");
    }

    #[test]
    fn restores_nothing_for_removed_or_unapproved_clusters() {
        let cases: [Case; 4] = [
            ("its cluster is gone", |it| it.cluster = None),
            ("its namespace is gone", |it| it.namespace = None),
            ("its request is terminating", |it| {
                it.request["metadata"]["deletionTimestamp"] = json!("x");
            }),
            ("it was denied", |it| {
                it.request["status"]["result"] = json!("Denied")
            }),
        ];
        for (case, change) in cases {
            let mut view = approved();
            (view.role, view.cluster_role, view.token) = (None, None, None);
            change(&mut view);
            assert_eq!(maintain(&view), Plan::default(), "{case}");
        }
    }

    #[test]
    fn approves_only_when_the_credential_is_there() {
        let mut view = View {
            request: request(),
            ..View::default()
        };
        assert_eq!(converge(&mut view), Next::RequeueAfter(TOKEN_POLL));
        assert!(is_open(&view.request));
        view.token.as_mut().unwrap()["data"] = json!({"token": "dG9r"});
        assert_eq!(
            converge(&mut view),
            Next::RequeueAfter(TOKEN_POLL),
            "the CA is missing"
        );
        view.token.as_mut().unwrap()["data"] = json!({"token": "dG9r", "ca.crt": "Y2E="});
        assert_eq!(converge(&mut view), Next::Done);
        assert_eq!(
            view.request["status"],
            json!({"result": "Approved", "dedicatedNamespace": "clusternet-x7k2p", "managedClusterName": "edge-7",
                   "token": "dG9r", "caCertificate": "Y2E="})
        );
        assert_eq!(plan(&view), Plan::default());
    }

    #[test]
    fn a_cluster_cannot_impersonate_another() {
        let mut view = View {
            request: request(),
            ..View::default()
        };
        converge(&mut view);
        let cluster = view.cluster.unwrap();
        assert_eq!(meta::label(&cluster, labels::CLUSTER_ID), Some(ID));
        assert_eq!(meta::label(&cluster, "region"), Some("north"));
        assert_eq!(
            cluster["spec"],
            json!({"clusterId": ID, "clusterType": "EdgeCluster", "syncMode": "Dual", "taints": [
                {"key": reasons::TAINT_UNSCHEDULABLE, "value": "ClusterStatusNeverUpdated", "effect": "NoSchedule"},
            ]})
        );
        let secret = view.token.unwrap();
        assert_eq!(meta::name(&secret), meta::name(&view.service_account.unwrap()));
        assert_eq!(secret["type"], "kubernetes.io/service-account-token");
    }

    #[test]
    fn blocks_a_duplicate_cluster_name() {
        let name_conflict = json!({
            "metadata": {"namespace": "clusternet-aaaaa", "name": "edge-7"}, "spec": {"clusterId": "id-of-another"}});
        let mut view = View {
            request: request(),
            name_conflict: Some(name_conflict.clone()),
            ..View::default()
        };
        let Next::Blocked(message) = converge(&mut view) else {
            panic!("expected Blocked")
        };
        for (part, expected) in [
            ("spec.clusterName", true),
            ("edge-7", true),
            ("clusternet-aaaaa", false),
            ("id-of-another", false),
        ] {
            assert_eq!(message.contains(part), expected, "{part} in {message}");
        }
        assert!(
            view.namespace.is_none() && view.cluster.is_none(),
            "nothing is created"
        );
        view.name_conflict = None;
        assert_ne!(
            converge(&mut view),
            Next::Blocked(message.clone()),
            "the name is free again"
        );
        assert!(view.cluster.is_some());
        view.name_conflict = Some(name_conflict);
        assert_ne!(
            converge(&mut view),
            Next::Blocked(message),
            "it has the name already"
        );
    }

    #[test]
    fn denies_a_request_with_a_wrong_name() {
        let mut object = request();
        object["metadata"]["name"] = json!("clusternet-other");
        let mut view = View {
            request: object,
            ..View::default()
        };
        converge(&mut view);
        assert_eq!(view.request["status"]["result"], "Denied");
        assert!(
            view.request["status"]["errorMessage"]
                .as_str()
                .unwrap()
                .contains(ID)
        );
        assert!(view.namespace.is_none());
        view.request["status"] = json!({"result": "Approved"});
        assert_eq!(plan(&view), Plan::default(), "a result is final");
    }

    #[test]
    fn reports_an_invalid_cluster_name() {
        for (name, problem) in [
            ("", "spec.clusterName: Required value"),
            ("Edge_7", "spec.clusterName: Invalid value: \"Edge_7\": "),
            (&"a".repeat(64), "is too long (limit 63)"),
        ] {
            let mut object = request();
            object["spec"]["clusterName"] = json!(name);
            let Next::Blocked(message) = plan(&View {
                request: object,
                ..View::default()
            })
            .next
            else {
                panic!("{name}")
            };
            assert!(message.contains(problem), "{message}");
        }
    }

    #[test]
    fn uses_the_requested_namespace() {
        let mut object = request();
        object["spec"]["clusterNamespace"] = json!("edges");
        let Action::Create { object, .. } = &plan(&View {
            request: object,
            ..View::default()
        })
        .actions[0] else {
            panic!()
        };
        assert_eq!(object["metadata"]["name"], "edges");
    }

    #[test]
    fn creates_clusters_with_their_initial_taints() {
        let taints = |waits_for_init: bool| {
            let view = View {
                request: request(),
                waits_for_init,
                namespace: Some(json!({"metadata": {"name": "clusternet-abcde"}})),
                ..View::default()
            };
            let Action::Create { object, .. } = &plan(&view).actions[0] else {
                panic!()
            };
            assert_eq!(object["kind"], "ManagedCluster");
            object["spec"]["taints"].clone()
        };
        let keys = |taints: &Value| -> Vec<String> {
            let taints = taints.as_array().unwrap().iter();
            taints
                .map(|taint| taint["key"].as_str().unwrap().to_owned())
                .collect()
        };
        let (unschedulable, waiting) = (
            "clusters.clusternet.io/unschedulable",
            "clusters.clusternet.io/initialization",
        );
        assert_eq!(keys(&taints(false)), [unschedulable]);
        assert_eq!(keys(&taints(true)), [unschedulable, waiting]);
    }
}
