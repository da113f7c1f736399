//! Finishes deletions that did not go through a ManagedCluster's finalizer ([`super::leave`]).
//!
//! The Secret that a cluster publishes carries our finalizer, so that the parent can still remove what it pushed. It is
//! released as soon as nothing needs it. A dedicated namespace that is deleted without a ManagedCluster in it also
//! gets the cluster's request denied, and no HelmRelease in it waits for an agent.

use std::sync::Arc;

use api::{apps, clusters, finalizers, kubernetes, labels, names, reasons};
use kubeio::controller::{Controller, Plan};
use kubeio::{CacheOptions, Error, ListOptions};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::leave::{disown, release};
use crate::shared::Shared;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// The published Secret of a namespace.
    Credential(String),
    /// A dedicated namespace that is terminating or gone.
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
        .watches_changes(descriptions, |change| {
            Vec::from_iter(
                change
                    .new
                    .is_none()
                    .then(|| Job::Credential(change.key.namespace.clone())),
            )
        })
        .watches_changes(namespaces, |change| {
            let goes = change.new.as_deref().is_none_or(meta::is_deleting);
            Vec::from_iter(namespace_job(change.object()).filter(|_| goes))
        })
        .watches_changes(shared.cache(&clusters::MANAGED_CLUSTERS), |change| {
            let namespace = namespaces.get(None, &change.key.namespace);
            let emptied = namespace.filter(|it| change.new.is_none() && meta::is_deleting(it));
            Vec::from_iter(emptied.and_then(|it| namespace_job(&it)))
        })
        .on_error(|job, error| {
            let about = match job {
                Job::Credential(namespace) => credential(namespace),
                Job::Namespace { name, .. } => Some(Arc::new(
                    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
                )),
            };
            if let Some(about) = about {
                shared.context.record_error(&about, reasons::FAILED_SYNCED, error);
            }
        })
        .run(|job| async move {
            match job {
                Job::Credential(namespace) => Ok(credential(&namespace)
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

/// Releases a deleted credential once no Description is left that the parent may have to remove with it.
fn plan_credential(secret: &Value, descriptions: &[Arc<Value>]) -> Plan {
    let mut plan = Plan::default();
    if meta::is_deleting(secret) && meta::has_finalizer(secret, finalizers::APP) && descriptions.is_empty() {
        plan.push(release(&kubernetes::SECRETS, secret, finalizers::APP));
    }
    plan
}

/// What is left of the cluster of a deleted namespace. Read live: this is rare, and a stale answer would take a working
/// cluster's permissions away.
async fn plan_namespace(shared: &Shared, namespace: &str, cluster_id: &str) -> Result<Plan, Error> {
    let (client, mut plan) = (&shared.client, Plan::default());
    let list = async |resource: &ApiResource| {
        let listed = client
            .list_all(resource, Some(namespace), &ListOptions::default())
            .await;
        listed.map(|listed| listed.items)
    };
    // It also leaves the cache when it loses its label.
    let live = client.get_opt(&kubernetes::NAMESPACES, None, namespace).await?;
    if live.is_some_and(|it| !meta::is_deleting(&it)) || !list(&clusters::MANAGED_CLUSTERS).await?.is_empty()
    {
        return Ok(plan);
    }
    for helm_release in list(&apps::HELM_RELEASES).await? {
        if meta::has_finalizer(&helm_release, finalizers::APP) {
            plan.push(release(&apps::HELM_RELEASES, &helm_release, finalizers::APP));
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
    let request = request.filter(|it| it["status"]["dedicatedNamespace"] == namespace);
    disown([&request, &role, &binding], &mut plan);
    Ok(plan)
}

/// Keeps what releasing a Secret takes, and none of its content.
fn project_secret(mut secret: Value) -> Value {
    let mut metadata = secret["metadata"].take();
    if let Some(metadata) = metadata.as_object_mut() {
        metadata.retain(|field, _| !["managedFields", "labels", "annotations"].contains(&field.as_str()));
    }
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata})
}
