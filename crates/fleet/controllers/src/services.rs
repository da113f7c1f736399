//! The ServiceImport controller, which executes the plans of `distribution::services::import`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use distribution::services::backends::{self, Backends};
use distribution::services::import::{self, SourceCluster, View};
use distribution::services::outage::Outage;
use distribution::services::{self, ServiceId};
use fleet_api::{apps, clusters, kubernetes, labels, mcs, reasons};
use k8s_client::controller::{Action, Controller, EventKind, Index, Next, Plan};
use k8s_client::{Change, Error, ListOptions, ObjectKey};
use machinery::meta;
use runtime::CancellationToken;
use serde_json::Value;

use crate::shared::Shared;

/// The requeue delay of a blocked import, whose blocker is not watched.
const BLOCKED_RETRY: Duration = Duration::from_mins(1);

/// One unit of work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// Reconciles a Service that a namespace imports.
    Import { namespace: String, id: ServiceId },
    /// Checks whether the exporting clusters agree about a Service.
    Compare(ServiceId),
}

/// The indexes are by the Service that an object's labels name, or by a namespace of the member clusters.
struct Imports<'a> {
    shared: &'a Shared,
    imports: Index<ServiceId>,
    slices: Index<ServiceId>,
    imports_by_namespace: Index<String>,
    manifests: Index<String>,
    subscriptions: Index<String>,
}

/// Runs the controller until the context is stopped.
pub(crate) async fn run(shared: &Shared, workers: usize) {
    let version = tokio::select! {
        biased;
        () = shared.context.stop().cancelled() => return,
        version = shared.client.await_version(Duration::from_secs(30), &shared.env) => version,
    };
    if !services::is_supported_version(&version) {
        tracing::warn!(
            version,
            "cannot import Services: the hub cluster must run Kubernetes 1.21 or later"
        );
        return shared.context.stop().cancelled().await;
    }
    let (imports, slices) = (
        shared.cache(&mcs::SERVICE_IMPORTS),
        shared.cache(&kubernetes::ENDPOINT_SLICES),
    );
    let (manifests, subscriptions) = (shared.cache(&apps::MANIFESTS), shared.cache(&apps::SUBSCRIPTIONS));
    let service = |object: &Value| Vec::from_iter(ServiceId::from_labels(object));
    let this = Imports {
        shared,
        imports: Index::new(imports, service),
        slices: Index::new(slices, service),
        imports_by_namespace: Index::new(imports, |it| {
            Vec::from_iter(ServiceId::from_labels(it).map(|id| id.namespace))
        }),
        manifests: Index::new(manifests, |it| Vec::from_iter(backends::manifest_namespace(it))),
        subscriptions: Index::new(subscriptions, backends::feed_namespaces),
    };
    this.manifests.fill().await;
    this.subscriptions.fill().await;
    Controller::new("serviceimport", &shared.context)
        .workers(workers)
        .watches_changes(imports, |change| this.import_changed(change))
        .watches(slices, |slice| this.jobs_of_slice(slice))
        .watches(shared.cache(&kubernetes::SERVICES), import_job)
        .watches_changes(shared.cache(&clusters::MANAGED_CLUSTERS), |change| {
            this.cluster_changed(change, &change.key.namespace)
        })
        .watches_changes(shared.cache(&kubernetes::NAMESPACES), |change| {
            this.cluster_changed(change, &change.key.name)
        })
        .watches(manifests, |manifest| {
            this.manifests.catch_up();
            this.jobs_of_namespaces(backends::manifest_namespace(manifest))
        })
        .watches_changes(subscriptions, |change| this.subscription_changed(change))
        .on_error(|job, error| {
            if let Job::Import { namespace, id } = job
                && let Some(import) = this.imports_in(namespace, id).first()
            {
                shared
                    .context
                    .record_error(import, reasons::FAILED_IMPORTING_SERVICE, error);
            }
        })
        .run(|job| this.plan(job))
        .await;
}

/// Deletes the objects derived while the gate was enabled, since nothing maintains them any more.
pub(crate) async fn clean_up(shared: &Shared, stop: &CancellationToken) {
    let max_backoff = Duration::from_mins(5);
    let done = k8s_client::poll_until_some(
        "taking derived services back",
        max_backoff,
        &shared.env,
        || async { remove_derived(shared).await.map(Some) },
    );
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = done => {}
    }
}

async fn remove_derived(shared: &Shared) -> Result<(), Error> {
    let (service_label, creator_label) = (labels::MULTI_CLUSTER_SERVICE_NAME, labels::CREATED_BY);
    let derived = ListOptions::labels(format!(
        "{service_label},{creator_label}={}",
        labels::CREATED_BY_CONTROLLERS
    ));
    let mut plan = Plan::default();
    for resource in [&kubernetes::ENDPOINT_SLICES, &kubernetes::SERVICES] {
        let listed = shared.client.list_all(resource, None, &derived).await?;
        plan.actions
            .extend(listed.items.iter().map(|it| Action::delete(resource, it)));
    }
    shared.execute(plan).await
}

/// Returns the job for an object in the namespace that a Service is imported into.
fn import_job(object: &Value) -> Vec<Job> {
    let namespace = meta::namespace(object).to_owned();
    Vec::from_iter(ServiceId::from_labels(object).map(|id| Job::Import { namespace, id }))
}

impl Imports<'_> {
    fn import_changed(&self, change: &Change) -> Vec<Job> {
        self.imports_by_namespace.catch_up();
        if let Some(import) = change.new.as_deref()
            && ServiceId::from_labels(import).is_none()
            && !meta::is_deleting(import)
        {
            let note = format!(
                "the labels {} and {} are required to import a Service",
                labels::MULTI_CLUSTER_SERVICE_NAME,
                labels::MULTI_CLUSTER_SERVICE_NAMESPACE
            );
            let reason = reasons::IMPORT_WITHOUT_LABELS;
            self.shared
                .context
                .record(import, EventKind::Warning, reason, &note);
        }
        change.states().flat_map(import_job).collect()
    }

    /// Returns the jobs for an EndpointSlice that an agent exported, or that was derived from one.
    fn jobs_of_slice(&self, slice: &Value) -> Vec<Job> {
        if meta::label(slice, labels::CREATED_BY) != Some(labels::CREATED_BY_AGENT) {
            return import_job(slice);
        }
        let Some(id) = ServiceId::from_labels(slice) else {
            return Vec::new();
        };
        let imports = self.imports.find(&id);
        let jobs = imports.iter().flat_map(|import| import_job(import));
        jobs.chain([Job::Compare(id)]).collect()
    }

    fn subscription_changed(&self, change: &Change) -> Vec<Job> {
        self.subscriptions.catch_up();
        if change.old.as_deref().map(backends::schedule) == change.new.as_deref().map(backends::schedule) {
            return Vec::new();
        }
        self.jobs_of_namespaces(change.states().flat_map(backends::feed_namespaces))
    }

    /// Returns the jobs for the imports of any Service in these namespaces of the member clusters.
    fn jobs_of_namespaces(&self, namespaces: impl IntoIterator<Item = String>) -> Vec<Job> {
        let imports = namespaces
            .into_iter()
            .flat_map(|it| self.imports_by_namespace.find(&it));
        imports.flat_map(|import| import_job(&import)).collect()
    }

    /// Handles a change to a ManagedCluster or cluster namespace, which decides whether the slices in it count. A
    /// heartbeat yields no job.
    fn cluster_changed(&self, change: &Change, namespace: &str) -> Vec<Job> {
        let view = |it: &Arc<Value>| {
            let id = meta::label(it, labels::CLUSTER_ID).map(str::to_owned);
            (
                fleet_api::clusters::ManagedCluster::view(it)
                    .spec()
                    .cluster_id()
                    .to_owned(),
                id,
                meta::is_deleting(it),
                Outage::of_cluster(it),
            )
        };
        if change.old.as_ref().map(view) == change.new.as_ref().map(view) {
            return Vec::new();
        }
        let slices = self
            .shared
            .cache(&kubernetes::ENDPOINT_SLICES)
            .list_namespace(namespace);
        slices
            .iter()
            .flat_map(|slice| self.jobs_of_slice(slice))
            .collect()
    }

    fn imports_in(&self, namespace: &str, id: &ServiceId) -> Vec<Arc<Value>> {
        let mut imports = self.imports.find(id);
        imports.retain(|it| meta::namespace(it) == namespace);
        imports
    }

    async fn plan(&self, job: Job) -> Result<Plan, Error> {
        let mut plan = match job {
            Job::Import { namespace, id } => self.plan_import(&namespace, &id).await?,
            Job::Compare(id) => import::plan_conflicts(&id, &self.slices.find(&id), &|namespace| {
                self.cluster_of(namespace)
            }),
        };
        if matches!(plan.next, Next::Blocked(_)) {
            plan.next = Next::RequeueAfter(BLOCKED_RETRY);
        }
        Ok(plan)
    }

    async fn plan_import(&self, namespace: &str, id: &ServiceId) -> Result<Plan, Error> {
        let (shared, imports) = (self.shared, &self.imports_in(namespace, id));
        // Other slices in the namespace can conflict by name.
        let in_namespace = shared
            .cache(&kubernetes::ENDPOINT_SLICES)
            .list_namespace(namespace);
        let of_service = self.slices.find(id);
        let all = in_namespace.into_iter().chain(of_service);
        let slices: BTreeMap<ObjectKey, Arc<Value>> =
            all.map(|it| (ObjectKey::from_object(&it), it)).collect();
        let name = id.derived_name();
        let cached = shared.cache(&kubernetes::SERVICES).get(Some(namespace), &name);
        let service = match cached {
            Some(service) => Some(service),
            // A Service that someone else created is not in the cache.
            None if !imports.is_empty() => {
                let services = &kubernetes::SERVICES;
                let found = shared.client.get_opt(services, Some(namespace), &name).await?;
                found.map(Arc::new)
            }
            None => None,
        };
        Ok(import::plan(&View {
            id,
            namespace,
            imports,
            slices: &slices.into_values().collect::<Vec<_>>(),
            source_cluster: &|namespace| self.cluster_of(namespace),
            backends: &|| self.backends(id),
            service: service.as_deref(),
        }))
    }

    fn backends(&self, id: &ServiceId) -> Backends {
        let mut manifests = self.manifests.find(&id.namespace);
        manifests.retain(|it| meta::namespace(it) == self.shared.reserved_namespace);
        Backends::find(id, &manifests, &self.subscriptions.find(&id.namespace))
    }

    /// Returns the cluster that a cluster namespace belongs to.
    fn cluster_of(&self, namespace: &str) -> Option<SourceCluster> {
        let cluster_namespace = self.shared.cache(&kubernetes::NAMESPACES).get(None, namespace)?;
        let members = self.shared.cache(&clusters::MANAGED_CLUSTERS);
        import::source_cluster(Some(&cluster_namespace), &members.list_namespace(namespace))
    }
}
