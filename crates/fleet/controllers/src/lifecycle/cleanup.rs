//! Finishes deletions that did not go through a ManagedCluster's finalizer ([`super::deregister`]).
//!
//! The Secret that a cluster publishes carries our finalizer, so that the hub can still remove what it pushed. The
//! finalizer is removed as soon as nothing needs the Secret. When a cluster namespace without a ManagedCluster is
//! deleted, the cluster's registration request is denied and its HelmReleases stop waiting for an agent.

use std::sync::Arc;

use fleet_api::{apps, clusters, finalizers, kubernetes, labels, names, reasons};
use k8s_client::controller::{Controller, Plan};
use k8s_client::{CacheOptions, Error, ListOptions};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::deregister::{remove_finalizer, revoke};
use crate::shared::Shared;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// The published Secret of a namespace.
    Credential(String),
    /// A cluster namespace that is terminating or gone.
    Namespace { name: String, cluster_id: String },
}

/// Runs until the context is stopped.
pub(super) async fn run(shared: &Shared, workers: usize) {
    let options = CacheOptions {
        field_selector: format!("metadata.name={}", names::CHILD_DEPLOYER_SECRET),
        project: project_secret,
        ..CacheOptions::default()
    };
    let secrets = &shared.context.informer(kubernetes::SECRETS, options);
    let (namespaces, descriptions) = (
        shared.cache(&kubernetes::NAMESPACES),
        shared.cache(&apps::DESCRIPTIONS),
    );
    let credential = |namespace: &str| secrets.get(Some(namespace), names::CHILD_DEPLOYER_SECRET);
    Controller::new("cluster_cleanup", &shared.context)
        .workers(workers)
        .watches(secrets, |secret| {
            Vec::from_iter(
                meta::is_deleting(secret).then(|| Job::Credential(meta::namespace(secret).to_owned())),
            )
        })
        .watches_keys(descriptions, |change| {
            Vec::from_iter(
                change
                    .new
                    .is_none()
                    .then(|| Job::Credential(change.key.namespace.clone())),
            )
        })
        .watches_changes(namespaces, |change| {
            let is_deleted = change.new.as_deref().is_none_or(meta::is_deleting);
            Vec::from_iter(namespace_job(change.object()).filter(|_| is_deleted))
        })
        .watches_changes(shared.cache(&clusters::MANAGED_CLUSTERS), |change| {
            let namespace = namespaces.get(None, &change.key.namespace);
            let emptied = namespace.filter(|it| change.new.is_none() && meta::is_deleting(it));
            Vec::from_iter(emptied.and_then(|it| namespace_job(&it)))
        })
        .on_error(|job, error| {
            let object = match job {
                Job::Credential(namespace) => credential(namespace),
                Job::Namespace { name, .. } => Some(Arc::new(
                    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
                )),
            };
            if let Some(object) = object {
                shared
                    .context
                    .record_error(&object, reasons::FAILED_SYNCED, error);
            }
        })
        .run(|job| async move {
            match job {
                Job::Credential(namespace) => Ok(credential(&namespace)
                    .filter(|secret| meta::is_deleting(secret))
                    .map(|secret| plan_credential(&secret, &descriptions.list_namespace(&namespace)))
                    .unwrap_or_default()),
                Job::Namespace { name, cluster_id } => plan_namespace(shared, &name, &cluster_id).await,
            }
        })
        .await;
}

fn namespace_job(namespace: &Value) -> Option<Job> {
    Some(Job::Namespace {
        name: meta::name(namespace).to_owned(),
        cluster_id: meta::label(namespace, labels::CLUSTER_ID)?.to_owned(),
    })
}

/// Removes the finalizer of a deleted credential once no Description remains that the hub may need it for.
fn plan_credential(secret: &Value, descriptions: &[Arc<Value>]) -> Plan {
    let mut plan = Plan::default();
    if meta::is_deleting(secret) && meta::has_finalizer(secret, finalizers::APP) && descriptions.is_empty() {
        plan.push(remove_finalizer(&kubernetes::SECRETS, secret, finalizers::APP));
    }
    plan
}

/// Plans the cleanup after a deleted cluster namespace. Reads are uncached: this is rare, and a stale read could revoke
/// a working cluster's permissions.
async fn plan_namespace(shared: &Shared, namespace: &str, cluster_id: &str) -> Result<Plan, Error> {
    let (client, mut plan) = (&shared.client, Plan::default());
    let list = async |resource: &ApiResource| {
        let listed = client
            .list_all(resource, Some(namespace), &ListOptions::default())
            .await;
        listed.map(|listed| listed.items)
    };
    // A namespace also leaves the cache when it loses its label.
    let live = client.get_opt(&kubernetes::NAMESPACES, None, namespace).await?;
    if live.is_some_and(|it| !meta::is_deleting(&it)) || !list(&clusters::MANAGED_CLUSTERS).await?.is_empty()
    {
        return Ok(plan);
    }
    for helm_release in list(&apps::HELM_RELEASES).await? {
        if meta::has_finalizer(&helm_release, finalizers::APP) {
            plan.push(remove_finalizer(
                &apps::HELM_RELEASES,
                &helm_release,
                finalizers::APP,
            ));
        }
    }
    // A cluster that has registered again has objects of the same names, which refer to its new namespace.
    let name = names::for_cluster(cluster_id);
    let binding = client
        .get_opt(&kubernetes::CLUSTER_ROLE_BINDINGS, None, &name)
        .await?;
    let binding = binding.filter(|it| it["subjects"][0]["namespace"] == namespace);
    let role = client.get_opt(&kubernetes::CLUSTER_ROLES, None, &name).await?;
    let role = role.filter(|_| binding.is_some());
    let request = client
        .get_opt(&clusters::REGISTRATION_REQUESTS, None, &name)
        .await?;
    let request = request.filter(|it| {
        clusters::ClusterRegistrationRequest::view(it)
            .status()
            .dedicated_namespace()
            == Some(namespace)
    });
    revoke([&request, &role, &binding], &mut plan);
    Ok(plan)
}

/// Keeps only the metadata needed to remove a Secret's finalizer.
fn project_secret(mut secret: Value) -> Value {
    let mut metadata = secret["metadata"].take();
    if let Some(metadata) = metadata.as_object_mut() {
        metadata.retain(|field, _| !["managedFields", "labels", "annotations"].contains(&field.as_str()));
    }
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata})
}
