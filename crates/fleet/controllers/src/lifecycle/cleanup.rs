//! Finishes deletions that did not go through a ManagedCluster's finalizer ([`super::leave`]).
//!
//! The Secret that a cluster publishes carries our finalizer, so that the parent can still remove what it pushed. It is
//! released as soon as nothing needs it. A dedicated namespace that is deleted without a ManagedCluster in it takes the
//! cluster's RBAC objects and its request along, and no HelmRelease in it waits for an agent.

use std::sync::Arc;
use std::time::Duration;

use api::{apps, clusters, finalizers, kubernetes, labels, names, reasons};
use distribution::{Action, Plan};
use kubeio::{Cache, CacheOptions, Error, ListOptions, Outcome, Queue, QueueOptions};
use machinery::{ApiResource, meta};
use runtime::CancellationToken;
use serde_json::{Value, json};

use super::leave::release;
use crate::shared::Shared;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// The published Secret of a namespace.
    Credential(String),
    /// A dedicated namespace that is terminating or gone.
    Namespace { name: String, cluster_id: String },
}

/// Runs until the token is cancelled.
pub(super) async fn run(shared: &Arc<Shared>, workers: usize, stop: &CancellationToken) {
    let options = CacheOptions {
        field_selector: format!("metadata.name={}", names::CHILD_DEPLOYER_SECRET),
        project: project_secret,
        ..CacheOptions::default()
    };
    let secrets = Cache::start(shared.client.clone(), kubernetes::SECRETS, options);
    let queue = Queue::new(QueueOptions {
        base: Duration::from_millis(50),
        max: Duration::from_secs(30),
    });
    tokio::select! {
        biased;
        () = route(shared, &secrets, &queue) => {}
        () = queue.serve(workers, stop, |job| reconcile(shared, &secrets, job)) => {}
    }
}

async fn route(shared: &Shared, secrets: &Cache, queue: &Queue<Job>) {
    let all_namespaces = shared.cache(&kubernetes::NAMESPACES);
    let (mut credentials, mut namespaces) = (secrets.subscribe(), all_namespaces.subscribe());
    let mut descriptions = shared.cache(&apps::DESCRIPTIONS).subscribe();
    let mut members = shared.cache(&clusters::MANAGED_CLUSTERS).subscribe();
    let add_namespace = |namespace: &Value| {
        if let Some(id) = meta::label(namespace, labels::CLUSTER_ID) {
            let (name, cluster_id) = (meta::name(namespace).to_owned(), id.to_owned());
            queue.add(Job::Namespace { name, cluster_id });
        }
    };
    loop {
        tokio::select! {
            biased;
            change = credentials.next() => {
                if change.new.as_deref().is_some_and(meta::is_deleting) {
                    queue.add(Job::Credential(change.key.namespace.to_string()));
                }
            }
            change = descriptions.next() => {
                if change.new.is_none() {
                    queue.add(Job::Credential(change.key.namespace.to_string()));
                }
            }
            change = namespaces.next() => {
                if change.new.as_deref().is_none_or(meta::is_deleting) {
                    add_namespace(change.object());
                }
            }
            change = members.next() => {
                if change.new.is_none()
                    && let Some(namespace) = all_namespaces.get(None, &change.key.namespace)
                    && meta::is_deleting(&namespace)
                {
                    add_namespace(&namespace);
                }
            }
        }
    }
}

async fn reconcile(shared: &Shared, secrets: &Cache, job: Job) -> Outcome {
    let (about, plan) = match job {
        Job::Credential(namespace) => {
            let Some(secret) = secrets.get(Some(&namespace), names::CHILD_DEPLOYER_SECRET) else {
                return Outcome::Done;
            };
            let descriptions = shared.cache(&apps::DESCRIPTIONS).list_namespace(&namespace);
            (Value::clone(&secret), Ok(plan_credential(&secret, &descriptions)))
        }
        Job::Namespace { name, cluster_id } => (
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
            plan_namespace(shared, &name, &cluster_id).await,
        ),
    };
    match async { shared.carry_out(plan?).await }.await {
        Ok(()) => Outcome::Done,
        Err(error) => shared.failed(&about, reasons::FAILED_SYNCED, &error),
    }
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
    if let Some(binding) = binding.filter(|it| it["subjects"][0]["namespace"] == namespace) {
        let role = client.get_opt(&kubernetes::CLUSTER_ROLES, None, &name).await?;
        plan.actions
            .extend(role.map(|role| Action::delete(&kubernetes::CLUSTER_ROLES, &role)));
        plan.push(Action::delete(&kubernetes::CLUSTER_ROLE_BINDINGS, &binding));
    }
    let request = client
        .get_opt(&clusters::REGISTRATION_REQUESTS, None, &name)
        .await?;
    if let Some(request) = request.filter(|it| it["status"]["dedicatedNamespace"] == namespace) {
        plan.push(Action::delete(&clusters::REGISTRATION_REQUESTS, &request));
    }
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
