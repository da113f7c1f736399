//! Removes a cluster from the fleet. Its delivered objects are either deleted or left in place, unmanaged.

mod objects;

use fleet_api::{annotations, clusters, finalizers, kubernetes, labels, mcs, names};
use helm::Helm;
use k8s_client::{Client, DeleteOptions, ListOptions, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::error::Error;
use crate::identity;

#[derive(Debug, Clone)]
pub struct LeaveOptions {
    /// The agent's namespace in the member.
    pub namespace: String,
    /// Whether to delete the objects that Descriptions applied. If not, they stay and lose their ownership markers.
    pub remove_objects: bool,
    /// Uninstalls releases.
    pub helm: Helm,
}

impl Default for LeaveOptions {
    fn default() -> Self {
        Self {
            namespace: names::SYSTEM_NAMESPACE.to_owned(),
            remove_objects: true,
            helm: Helm::default(),
        }
    }
}

/// The result of [`leave`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaveReport {
    /// What was removed, in order.
    pub removed: Vec<String>,
    /// The delivered objects that stay in the member, unmanaged.
    pub kept: Vec<String>,
    /// What could not be removed, with the cause.
    pub remaining: Vec<String>,
    /// Whether something remains on the hub. The member then keeps its ID, so that a retry can find it.
    pub remains_on_hub: bool,
}

impl LeaveReport {
    fn record(&mut self, object: String, result: Result<(), k8s_client::Error>) {
        match result {
            Ok(()) => self.removed.push(object),
            Err(error) if error.is_not_found() => {}
            Err(error) => self
                .remaining
                .push(format!("{object}: {}", crate::error::chain(&error))),
        }
    }
}

/// Removes a cluster from the fleet. Idempotent. The agent should be stopped first.
///
/// It cleans up the hub (only if `hub` is given), then the objects delivered to the member, and last the agent's own
/// state.
///
/// # Errors
/// [`Error::Request`] if the member's identity cannot be read. Anything that cannot be removed is listed in the
/// [`LeaveReport`].
pub async fn leave(
    member: &Client,
    hub: Option<&Client>,
    options: &LeaveOptions,
) -> Result<LeaveReport, Error> {
    let mut report = LeaveReport::default();
    let namespace = Some(options.namespace.as_str());
    let lease = member
        .get_opt(&kubernetes::LEASES, namespace, names::AGENT)
        .await
        .map_err(Error::context("read the agent's Lease"))?;
    let secret = member
        .get_opt(&kubernetes::SECRETS, namespace, names::PARENT_CLUSTER_SECRET)
        .await
        .map_err(Error::context("read the stored credential"))?;
    let from_secret = secret
        .as_ref()
        .and_then(|secret| meta::label(secret, labels::CLUSTER_ID));
    let cluster_id = from_secret
        .or(lease.as_ref().map(identity::cluster_id))
        .map(str::to_owned);
    let hub_and_id = hub.zip(cluster_id.as_deref());
    // Check the preconditions before anything is deleted.
    if !objects::prepare(member, hub_and_id, options, &mut report).await {
        report.remains_on_hub = true;
        return Ok(report);
    }
    // Revoke the hub's access to the member.
    for (resource, name) in [
        (&kubernetes::SECRETS, names::APP_DEPLOYER),
        (&kubernetes::SERVICE_ACCOUNTS, names::APP_DEPLOYER),
    ] {
        delete(member, resource, namespace, name, &mut report).await;
    }
    // An agent that is still running would delete marked objects as soon as their Descriptions are deleted.
    if !options.remove_objects && !objects::dispose(member, options, &mut report).await {
        report.remains_on_hub = true;
        return Ok(report);
    }
    if let Some((hub, cluster_id)) = hub_and_id {
        let before = report.remaining.len();
        clean_up_hub(hub, cluster_id, options, &mut report).await;
        report.remains_on_hub = report.remaining.len() > before;
    }
    release_exports(member, &mut report).await;
    // Kept objects are released a second time, because such an agent may have adopted them again.
    objects::dispose(member, options, &mut report).await;
    report.remaining.sort();
    report.remaining.dedup();
    if report.remains_on_hub {
        return Ok(report);
    }
    let system = Some(names::SYSTEM_NAMESPACE);
    let records = member
        .list_all(
            &kubernetes::SECRETS,
            system,
            &k8s_client::ListOptions::labels(fleet_api::recovery::JOB_RECORD_LABEL),
        )
        .await;
    for record in records.unwrap_or_default().items {
        delete(
            member,
            &kubernetes::SECRETS,
            system,
            machinery::meta::name(&record),
            &mut report,
        )
        .await;
    }
    for (resource, name) in [
        (&kubernetes::SECRETS, fleet_api::recovery::RECORD_SECRET),
        (&kubernetes::SECRETS, names::PARENT_CLUSTER_SECRET),
        (&kubernetes::SECRETS, names::AGENT_KEY_SECRET),
        (&kubernetes::LEASES, names::AGENT),
    ] {
        delete(member, resource, namespace, name, &mut report).await;
    }
    Ok(report)
}

async fn delete(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
    name: &str,
    report: &mut LeaveReport,
) {
    let result = client
        .delete(resource, namespace, name, &DeleteOptions::background())
        .await;
    report.record(format!("{} {name}", resource.kind), result);
}

/// Deletes the cluster's objects on the hub, and removes the finalizers that its agent would have handled.
async fn clean_up_hub(hub: &Client, cluster_id: &str, options: &LeaveOptions, report: &mut LeaveReport) {
    let selector = ListOptions::labels(format!("{}={cluster_id}", labels::CLUSTER_ID));
    let listed = hub.list_all(&kubernetes::NAMESPACES, None, &selector).await;
    let namespaces = match listed {
        Ok(listed) => listed.items,
        Err(error) => {
            report.record("the dedicated namespace".to_owned(), Err(error));
            Vec::new()
        }
    };
    for namespace in &namespaces {
        let cluster_namespace = meta::name(namespace);
        if !options.remove_objects
            && let Err(error) = prevent_deletion(hub, cluster_id, cluster_namespace).await
        {
            report.record("ManagedCluster".to_owned(), Err(error));
            continue;
        }
        for resource in [
            clusters::MANAGED_CLUSTERS,
            fleet_api::apps::BASES,
            fleet_api::apps::HELM_RELEASES,
            fleet_api::apps::DESCRIPTIONS,
            kubernetes::SECRETS,
        ] {
            let listed = hub
                .list_all(&resource, Some(cluster_namespace), &ListOptions::default())
                .await;
            let listed = match listed {
                Ok(listed) => listed.items,
                Err(error) => {
                    report.record(
                        format!("every {} in {cluster_namespace}", resource.kind),
                        Err(error),
                    );
                    continue;
                }
            };
            for object in listed {
                if resource == kubernetes::SECRETS && meta::name(&object) != names::CHILD_DEPLOYER_SECRET {
                    continue;
                }
                delete(
                    hub,
                    &resource,
                    Some(cluster_namespace),
                    meta::name(&object),
                    report,
                )
                .await;
                let released = remove_finalizer(hub, &resource, &object).await;
                if let Err(error) = released
                    && !error.is_not_found()
                {
                    report.record(format!("{} {}", resource.kind, meta::name(&object)), Err(error));
                }
            }
        }
        // Delete only a namespace created for this cluster. One that a user chose holds other things too.
        if meta::label(namespace, labels::CREATED_BY) == Some(labels::CREATED_BY_AGENT) {
            delete(hub, &kubernetes::NAMESPACES, None, cluster_namespace, report).await;
        }
    }
    let name = names::for_cluster(cluster_id);
    for resource in [
        kubernetes::CLUSTER_ROLE_BINDINGS,
        kubernetes::CLUSTER_ROLES,
        clusters::REGISTRATION_REQUESTS,
    ] {
        delete(hub, &resource, None, &name, report).await;
    }
}

/// Keeps the hub and a running agent from deleting the member's objects. For agents that ignore the `keep` annotation,
/// it also revokes the RBAC permissions on the hub that an uninstall needs.
async fn prevent_deletion(
    hub: &Client,
    cluster_id: &str,
    cluster_namespace: &str,
) -> Result<(), k8s_client::Error> {
    let (managed, everything) = (&clusters::MANAGED_CLUSTERS, ListOptions::default());
    let reason = "the cluster is leaving and keeps its objects";
    let patch = json!({
        "metadata": {"annotations": {annotations::HOLD_ORPHANS: reason, annotations::KEEP: "true"}},
        "spec": {"syncMode": clusters::SyncMode::Pull.as_str()},
    });
    for cluster in hub
        .list_all(managed, Some(cluster_namespace), &everything)
        .await?
        .items
    {
        let (namespace, name) = (Some(cluster_namespace), meta::name(&cluster));
        hub.patch(managed, namespace, name, None, Patch::Merge, &patch)
            .await?;
    }
    let request = names::for_cluster(cluster_id);
    // Delete the request first, or the controllers would restore the RoleBinding.
    for (resource, namespace, name) in [
        (&clusters::REGISTRATION_REQUESTS, None, request.as_str()),
        (
            &kubernetes::ROLE_BINDINGS,
            Some(cluster_namespace),
            names::MANAGED_CLUSTER_ROLE,
        ),
    ] {
        match hub
            .delete(resource, namespace, name, &DeleteOptions::background())
            .await
        {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Removes our finalizer from an object.
async fn remove_finalizer(
    hub: &Client,
    resource: &ApiResource,
    object: &Value,
) -> Result<(), k8s_client::Error> {
    if !meta::has_finalizer(object, finalizers::APP) {
        return Ok(());
    }
    let remaining: Vec<&str> = meta::finalizers(object)
        .filter(|finalizer| *finalizer != finalizers::APP)
        .collect();
    let namespace = Some(meta::namespace(object));
    let patch = json!({"metadata": {"finalizers": remaining}});
    hub.patch(
        resource,
        namespace,
        meta::name(object),
        None,
        Patch::Merge,
        &patch,
    )
    .await
    .map(drop)
}

/// Removes our finalizer from the ServiceExports, which no agent will reconcile any more.
async fn release_exports(member: &Client, report: &mut LeaveReport) {
    let exports = &mcs::SERVICE_EXPORTS;
    match member.list_all(exports, None, &ListOptions::default()).await {
        Ok(listed) => {
            for export in listed.items {
                let released = remove_finalizer(member, exports, &export).await;
                if let Err(error) = released
                    && !error.is_not_found()
                {
                    report.record(format!("ServiceExport {}", meta::name(&export)), Err(error));
                }
            }
        }
        Err(error) => report.record("the ServiceExports".to_owned(), Err(error)),
    }
}
