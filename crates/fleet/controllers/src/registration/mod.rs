//! Approves ClusterRegistrationRequests, and maintains what approved clusters were granted ([`upkeep`]).

pub mod plan;
pub mod rbac;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use distribution::{EventKind, Next};
use fleet_api::clusters::ClusterRegistrationRequest;
use fleet_api::{agent_cas, clusters, kubernetes, labels, names, recovery, secret};
use k8s_client::controller::Controller;
use k8s_client::{Error, ListOptions, ObjectKey, Outcome, Queue, QueueOptions};
use machinery::{ApiResource, meta};
use runtime::{CancellationToken, Chain};
use serde_json::{Value, json};

use crate::index::{Index, IndexKey};
use crate::shared::Shared;

/// The event reason for a request that makes no progress.
const FAILED_APPROVING: &str = "FailedApproving";
/// The event reason for an approved request whose cluster gets no new credential.
const NO_CREDENTIAL: &str = "NoCredential";
/// The message for a token Secret that stays empty.
const NO_TOKEN: &str =
    "its ServiceAccount's token Secret is not populated: is the hub cluster's token controller running?";
/// The number of retries, with exponential backoff, after which a missing token is reported.
const TOKEN_WARNING_RETRIES: u32 = 6;
/// A registration takes a few passes. More than this means that another writer is reverting it.
const MAX_PASSES: usize = 16;

/// Runs the controller until the token is cancelled.
pub(crate) async fn run(shared: &Arc<Shared>, workers: usize, stop: &CancellationToken) {
    tokio::join!(
        run_approver(shared, workers, stop),
        upkeep::run(shared, workers, stop)
    );
}

async fn run_approver(shared: &Shared, workers: usize, stop: &CancellationToken) {
    let options = QueueOptions {
        base: Duration::from_millis(50),
        max: Duration::from_secs(15),
    };
    // Key the queue by the requested name, so that the second of two clusters with one name sees the first.
    let queue = shared.context.queue::<String>("crrapprover", options);
    let open = Index::new(shared.cache(&clusters::REGISTRATION_REQUESTS), |it| {
        let name = plan::is_open(it).then(|| IndexKey::Cluster(plan::cluster_name(it).to_owned()));
        name.into_iter().collect()
    });
    Controller::for_queue(&queue, workers)
        .watches_changes(shared.cache(&clusters::REGISTRATION_REQUESTS), |change| {
            // Otherwise the index would retain old states of requests until the next one is open.
            open.catch_up();
            let request = change.new.as_deref().filter(|it| plan::is_open(it));
            Vec::from_iter(request.map(|it| plan::cluster_name(it).to_owned()))
        })
        .serve(stop, |name| reconcile(shared, &open, &queue, name))
        .await;
}

/// Reconciles every open request for a cluster name, oldest first.
async fn reconcile(shared: &Shared, open: &Index, queue: &Queue<String>, name: String) -> Outcome {
    let mut open = open.find(&IndexKey::Cluster(name.clone()));
    open.sort_by(|one, other| plan::creation_order(one).cmp(&plan::creation_order(other)));
    let retries = queue.failures(&name);
    let mut outcome = Outcome::Done;
    for request in open {
        if !reconcile_request(shared, &request, &name, retries).await {
            outcome = Outcome::Retry;
        }
    }
    outcome
}

/// Advances one request and returns whether it is done. `retries` counts the requeues of its name.
async fn reconcile_request(shared: &Shared, request: &Value, name: &str, retries: u32) -> bool {
    // A request that has been renamed in the meantime belongs to another worker.
    let has_name = |request: &Value| plan::cluster_name(request) == name;
    match converge(shared, request, plan::plan, has_name).await {
        // A token either arrives soon or needs an operator's attention.
        Ok(Next::RequeueAfter(_)) => {
            if retries >= TOKEN_WARNING_RETRIES {
                report_blocked(shared, request, NO_TOKEN).await;
            }
            false
        }
        Ok(Next::Done) => {
            let requests = shared.cache(&clusters::REGISTRATION_REQUESTS);
            let latest = requests.get_key(&ObjectKey::from_object(request));
            if let Some(approved) =
                latest.filter(|it| ClusterRegistrationRequest::view(it).status().result() == Some("Approved"))
            {
                let namespace = ClusterRegistrationRequest::view(&approved)
                    .status()
                    .dedicated_namespace();
                tracing::info!(target: "joined::hub", name, namespace, "member cluster joined");
            }
            true
        }
        Ok(Next::Blocked(message)) => {
            report_blocked(shared, request, &message).await;
            false
        }
        Err(error) if error.is_conflict() => false,
        Err(error) => {
            let message = Chain(&error).to_string();
            tracing::warn!(name = %meta::name(request), error = %message, "registration is not progressing, retrying");
            report_blocked(shared, request, &message).await;
            false
        }
    }
}

/// Repeats snapshot, plan and execute until nothing is left to write or `is_applicable` rejects the request.
async fn converge(
    shared: &Shared,
    request: &Value,
    plan: fn(&plan::View) -> distribution::Plan,
    is_applicable: impl Fn(&Value) -> bool,
) -> Result<Next, Error> {
    let key = ObjectKey::from_object(request);
    let mut cluster_namespace = ClusterRegistrationRequest::view(request)
        .status()
        .dedicated_namespace()
        .map(str::to_owned);
    for _ in 0..MAX_PASSES {
        // Reread the request to see the previous pass's writes.
        let Some(request) = shared.cache(&clusters::REGISTRATION_REQUESTS).get_key(&key) else {
            return Ok(Next::Done);
        };
        if !is_applicable(&request) {
            return Ok(Next::Done);
        }
        let view = snapshot(shared, &request, cluster_namespace.as_deref()).await?;
        cluster_namespace = view.namespace.as_ref().map(|it| meta::name(it).to_owned());
        let plan = plan(&view);
        let (writes, next) = (plan.has_writes(), plan.next.clone());
        shared.execute(plan).await?;
        if !writes || next != Next::Done {
            return Ok(next);
        }
    }
    Ok(Next::Blocked(
        "another writer keeps reverting the registration's objects".to_owned(),
    ))
}

/// Reports on the request why it is blocked. The result stays unset.
async fn report_blocked(shared: &Shared, request: &Value, message: &str) {
    if ClusterRegistrationRequest::view(request).status().error_message() == Some(message) {
        return;
    }
    shared
        .context
        .record(request, EventKind::Warning, FAILED_APPROVING, message);
    let patch = json!({"metadata": {"uid": meta::uid(request)}, "status": {"errorMessage": message}});
    let written = shared
        .client
        .patch(
            &clusters::REGISTRATION_REQUESTS,
            None,
            meta::name(request),
            Some("status"),
            k8s_client::Patch::Merge,
            &patch,
        )
        .await;
    if let Err(error) = written {
        tracing::debug!(name = %meta::name(request), error = %Chain(&error), "cannot update the request's status");
    }
}

/// Reads the input of one pass without caches: registrations are rare, and a stale read would create duplicates.
/// `cluster_namespace` is the last known name of the cluster namespace, which avoids listing all namespaces.
async fn snapshot(
    shared: &Shared,
    request: &Value,
    cluster_namespace: Option<&str>,
) -> Result<plan::View, Error> {
    let id = ClusterRegistrationRequest::view(request).spec().cluster_id();
    let mut view = plan::View {
        request: request.clone(),
        waits_for_init: shared.cluster_init,
        now: shared.env.now(),
        suffix: shared.env.suffix(5),
        ..plan::View::default()
    };
    if !plan::is_named_after(request, id) {
        return Ok(view);
    }
    let client = &shared.client;
    let selector = format!(
        "{}={},{}={id}",
        labels::CREATED_BY,
        labels::CREATED_BY_AGENT,
        labels::CLUSTER_ID
    );
    let selector = ListOptions::labels(selector);
    let list = async |resource: &ApiResource, namespace: Option<&str>| -> Result<Vec<Value>, Error> {
        Ok(client.list(resource, namespace, &selector).await?.items)
    };
    let name = names::for_cluster(id);
    view.cluster_role = client.get_opt(&kubernetes::CLUSTER_ROLES, None, &name).await?;
    view.cluster_role_binding = client
        .get_opt(&kubernetes::CLUSTER_ROLE_BINDINGS, None, &name)
        .await?;
    if let Some(cluster_namespace) = cluster_namespace {
        let found = client
            .get_opt(&kubernetes::NAMESPACES, None, cluster_namespace)
            .await?;
        view.namespace = found.filter(|it| {
            meta::label(it, labels::CREATED_BY) == Some(labels::CREATED_BY_AGENT)
                && meta::label(it, labels::CLUSTER_ID) == Some(id)
                && !meta::is_deleting(it)
        });
    }
    if view.namespace.is_none() {
        view.namespace = plan::oldest(list(&kubernetes::NAMESPACES, None).await?);
    }
    let Some(cluster_namespace) = view
        .namespace
        .as_ref()
        .map(|namespace| meta::name(namespace).to_owned())
    else {
        view.name_conflict = find_name_conflict(shared, request, id).await?;
        view.is_uninvited = is_uninvited(shared, request).await?;
        return Ok(view);
    };
    let cluster_namespace = Some(cluster_namespace.as_str());
    // Match on the immutable cluster ID, because the member can modify the labels.
    let mut members = client
        .list(
            &clusters::MANAGED_CLUSTERS,
            cluster_namespace,
            &ListOptions::default(),
        )
        .await?
        .items;
    members.retain(|member| clusters::ManagedCluster::view(member).spec().cluster_id() == id);
    view.cluster = plan::oldest(members);
    if view.cluster.is_none() {
        view.name_conflict = find_name_conflict(shared, request, id).await?;
    }
    view.service_account = plan::oldest(list(&kubernetes::SERVICE_ACCOUNTS, cluster_namespace).await?);
    view.role = client
        .get_opt(&kubernetes::ROLES, cluster_namespace, names::MANAGED_CLUSTER_ROLE)
        .await?;
    view.role_binding = client
        .get_opt(
            &kubernetes::ROLE_BINDINGS,
            cluster_namespace,
            names::MANAGED_CLUSTER_ROLE,
        )
        .await?;
    if let Some(account) = &view.service_account {
        view.token = client
            .get_opt(&kubernetes::SECRETS, cluster_namespace, meta::name(account))
            .await?;
    }
    view.ca = config_map(shared, names::ROOT_CA_CONFIG_MAP)
        .await?
        .as_ref()
        .and_then(encoded_ca);
    view.further_cas = agent_cas::pem(
        &config_map(shared, agent_cas::CONFIG_MAP)
            .await?
            .unwrap_or_default(),
    );
    Ok(view)
}

/// Returns whether a request arrives in an open recovery without a token for its name.
async fn is_uninvited(shared: &Shared, request: &Value) -> Result<bool, Error> {
    let (client, system) = (&shared.client, Some(names::SYSTEM_NAMESPACE));
    let fleet = shared.cache(&clusters::MANAGED_CLUSTERS).list();
    if fleet
        .iter()
        .all(|it| meta::annotation(it, recovery::RECOVERED).is_none())
        || plan::validation_error(request).is_some()
        || client
            .get_opt(&kubernetes::SECRETS, system, recovery::OPEN_SECRET)
            .await?
            .is_none()
    {
        return Ok(false);
    }
    let named = ListOptions::labels(format!(
        "{}={}",
        labels::CLUSTER_NAME,
        plan::cluster_name(request)
    ));
    Ok(client
        .list(&kubernetes::SECRETS, Some("kube-system"), &named)
        .await?
        .items
        .is_empty())
}

async fn config_map(shared: &Shared, name: &str) -> Result<Option<Value>, Error> {
    let namespace = Some(names::SYSTEM_NAMESPACE);
    shared
        .client
        .get_opt(&kubernetes::CONFIG_MAPS, namespace, name)
        .await
}

/// Returns the hub's CA bundle from a ConfigMap, base64-encoded as in a request's status.
fn encoded_ca(config_map: &Value) -> Option<String> {
    config_map["data"]["ca.crt"].as_str().map(secret::encode)
}

/// Finds a ManagedCluster with another ID that has the name an open request asks for. This lists clusters in all
/// namespaces, so call it only when the result matters.
async fn find_name_conflict(shared: &Shared, request: &Value, id: &str) -> Result<Option<Value>, Error> {
    if !plan::is_open(request) || plan::validation_error(request).is_some() {
        return Ok(None);
    }
    let named = ListOptions {
        field_selector: format!("metadata.name={}", plan::cluster_name(request)),
        ..ListOptions::default()
    };
    let members = shared
        .client
        .list(&clusters::MANAGED_CLUSTERS, None, &named)
        .await?
        .items;
    Ok(members
        .into_iter()
        .find(|member| clusters::ManagedCluster::view(member).spec().cluster_id() != id))
}
