//! The controller of PediaClusterLifecycles. It has watches of its own, so credentials stay current while a policy is
//! invalid.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use clock::MutexExt as _;
use k8s_client::controller::{
    Action, Controller, EventKind, Handle, Index, Next, Plan, Watch, controller_key, is_stale,
};
use k8s_client::{Cache, CacheOptions, Error, ObjectKey};
use machinery::{ApiError, ApiResource, Reason, meta};
use runtime::Chain;
use search_api::{
    CLUSTER_SYNC_RESOURCES, IMPORT_POLICIES, LIFECYCLES, LifecycleSpec, ObjectRef, PediaCluster,
    PediaClusterLifecycle,
};
use serde_json::Value;
use tokio::time::Instant;

use super::{RETRY_DELAY, SharedState, WORKERS, plan_finalizer_removal, provision};
use crate::account::{self, Token};
use crate::lifecycle::{self, CREDENTIAL_FIELDS, LifecyclePlan, LifecycleStep, PlanInputs};
use crate::policy::qualified_name;
use crate::problem::Problem;

const FINALIZER: &str = "clusterpedia.io/pediacluster-lifecycle-controller";
const NOT_SYNCED: &str = "WaitDependentResourceSynced";
/// The resync interval, needed because templates may read the time.
const RESYNC_PERIOD: Duration = Duration::from_mins(5);
/// The poll interval while a new informer syncs. The wait is reported only after [`RETRY_DELAY`].
const SYNC_POLL: Duration = Duration::from_millis(250);

/// An object that a lifecycle reads.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Dependency {
    resource: String,
    key: ObjectKey,
}

/// Returns the objects that a lifecycle reads: its source, and the references listed in its status. A referenced
/// object may be created before the status lists it. That is not missed, because writing the status triggers another
/// reconcile.
fn dependencies(lifecycle: &Value) -> Vec<Dependency> {
    let lifecycle = PediaClusterLifecycle::view(lifecycle);
    let references = lifecycle.status().references().iter();
    references
        .chain([lifecycle.spec().source()])
        .map(|object| Dependency {
            resource: qualified_name(object.group(), object.resource()),
            key: ObjectKey::new(object.namespace(), object.name()),
        })
        .collect()
}

/// A watch shared by the lifecycles that read a resource. It stops when the last one releases it.
struct SharedWatch {
    watch: Watch,
    started_at: Instant,
}

struct LifecycleController<'a> {
    state: &'a SharedState,
    handle: Handle,
    cluster_sync_resources: Cache,
    dependents: Arc<Index<Dependency, ()>>,
    watches: Mutex<BTreeMap<ApiResource, Weak<SharedWatch>>>,
    watches_in_use: Mutex<BTreeMap<ObjectKey, Vec<Arc<SharedWatch>>>>,
}

pub(super) async fn run(state: &SharedState) {
    let cluster_sync_resources = state
        .context
        .informer(CLUSTER_SYNC_RESOURCES, CacheOptions::default());
    let dependents = Arc::new(Index::with_values(&state.lifecycles, dependencies, |_| ()));
    let controller = Controller::new("import-lifecycle", &state.context)
        .workers(WORKERS)
        .reconciles(&state.lifecycles)
        .reconciles(&state.clusters)
        .watches_changes(&state.policies, |change| {
            if change.old.is_some() && change.new.is_some() {
                return Vec::new();
            }
            matching_keys(&state.lifecycles, |object| {
                controller_key(object, &IMPORT_POLICIES).as_ref() == Some(&change.key)
            })
        })
        .watches(&cluster_sync_resources, |list| {
            matching_keys(&state.clusters, |object| {
                PediaCluster::view(object).spec().sync_resources_ref_name() == meta::name(list)
            })
        });
    let lifecycles = LifecycleController {
        state,
        handle: controller.handle(),
        cluster_sync_resources,
        dependents,
        watches: Mutex::default(),
        watches_in_use: Mutex::default(),
    };
    controller.run(|key| lifecycles.reconcile(key)).await;
}

fn matching_keys(informer: &Cache, matches: impl Fn(&Value) -> bool) -> Vec<ObjectKey> {
    informer
        .list()
        .iter()
        .filter(|it| matches(it))
        .map(|it| ObjectKey::from_object(it))
        .collect()
}

impl LifecycleController<'_> {
    async fn reconcile(&self, key: ObjectKey) -> Result<Plan, Error> {
        self.dependents.catch_up();
        let cached = self.state.lifecycles.get_key(&key);
        let Some(object) = cached.clone().filter(|it| !meta::is_deleting(it)) else {
            self.watches_in_use.locked().remove(&key);
            return Ok(plan_finalizer_removal(&LIFECYCLES, cached, FINALIZER));
        };
        let cluster = self.state.clusters.get_key(&key);
        let (cluster, now) = (cluster.as_deref(), self.state.context.env().now());
        let stop = |problem, delay| {
            let status = LifecyclePlan::failed(problem).status(&object, cluster, now);
            Ok(Plan {
                actions: Vec::from_iter(status),
                next: Next::RequeueAfter(delay),
            })
        };
        if controller_key(&object, &IMPORT_POLICIES)
            .and_then(|it| self.state.policies.get_key(&it))
            .is_none()
        {
            self.watches_in_use.locked().remove(&key);
            return stop(
                Problem::new(
                    "OrphanLifecycle",
                    "no ClusterImportPolicy controls this lifecycle",
                ),
                RESYNC_PERIOD,
            );
        }
        let spec: LifecycleSpec = match serde_json::from_value(object["spec"].clone()) {
            Ok(spec) => spec,
            Err(error) => {
                return stop(
                    Problem::new("InvalidLifecycle", format!("spec: {error}")),
                    RESYNC_PERIOD,
                );
            }
        };
        let watches = match self.watch(&key, &spec).await? {
            Ok(watches) => watches,
            Err(message) => return stop(Problem::new(NOT_SYNCED, message), RETRY_DELAY),
        };
        if let Some(waiting) = watches.iter().find(|it| !it.watch.informer().is_ready()) {
            if waiting.started_at.elapsed() < RETRY_DELAY {
                return Ok(Plan {
                    actions: Vec::new(),
                    next: Next::RequeueAfter(SYNC_POLL),
                });
            }
            let resource = waiting.watch.informer().resource();
            let name = qualified_name(&resource.group, &resource.plural);
            return stop(
                Problem::new(
                    NOT_SYNCED,
                    format!("{name} are not listed yet; see the policy's conditions"),
                ),
                RETRY_DELAY,
            );
        }
        let plan = |token: Option<&Token>| {
            let find = |desired: &ObjectRef| {
                let mut informers = watches.iter().map(|it| it.watch.informer());
                let informer = informers.find(|it| is_resource_of(it.resource(), desired))?;
                informer.get(Some(&desired.namespace), &desired.name)
            };
            lifecycle::plan(&PlanInputs {
                lifecycle: &object,
                spec: &spec,
                cluster,
                find: &find,
                cluster_sync_resources: &|name| self.cluster_sync_resources.get(None, name),
                token,
                config: self.state.config,
                now,
            })
        };
        let mut planned = plan(None);
        if let LifecycleStep::NeedsToken(request, current) = &planned.step {
            match provision::provision_token(request, current.as_ref(), now).await {
                Ok(token) => planned = plan(Some(&token)),
                Err(message) => {
                    return self
                        .fail(
                            &object,
                            cluster,
                            planned,
                            Problem::new("FailedCreateAccount", message),
                        )
                        .await;
                }
            }
        }
        self.execute(&object, cluster, planned).await
    }

    /// Holds a watch for the source and each reference, or reports which resource is not served.
    async fn watch(
        &self,
        key: &ObjectKey,
        spec: &LifecycleSpec,
    ) -> Result<Result<Vec<Arc<SharedWatch>>, String>, Error> {
        let mut desired = vec![(&spec.source.group, &spec.source.resource, &spec.source.version)];
        desired.extend(
            spec.references
                .iter()
                .map(|it| (&it.target.group, &it.target.resource, &it.version)),
        );
        let mut watches = Vec::new();
        for (group, name, version) in desired {
            match self
                .state
                .resolve_resource(group, name, std::slice::from_ref(version))
                .await?
            {
                Ok(resource) => watches.push(self.shared_watch(resource)),
                Err(message) => {
                    self.watches_in_use.locked().remove(key);
                    return Ok(Err(message));
                }
            }
        }
        self.watches_in_use.locked().insert(key.clone(), watches.clone());
        Ok(Ok(watches))
    }

    fn shared_watch(&self, resource: ApiResource) -> Arc<SharedWatch> {
        let mut watches = self.watches.locked();
        watches.retain(|_, it| it.strong_count() > 0);
        if let Some(shared) = watches.get(&resource).and_then(Weak::upgrade) {
            return shared;
        }
        let (name, dependents) = (
            qualified_name(&resource.group, &resource.plural),
            self.dependents.clone(),
        );
        let map = move |object: &Value| {
            Vec::from_iter(dependents.keys(&[Dependency {
                resource: name.clone(),
                key: ObjectKey::from_object(object),
            }]))
        };
        let informer = self
            .state
            .context
            .informer(resource.clone(), CacheOptions::default());
        // Register the watch under an empty key, because it is shared and has no single owner. A lifecycle that waits
        // for the watch to sync requeues itself.
        let watch = self.handle.watch(ObjectKey::new("", ""), informer, map);
        let shared = Arc::new(SharedWatch {
            watch,
            started_at: Instant::now(),
        });
        watches.insert(resource, Arc::downgrade(&shared));
        shared
    }

    async fn execute(
        &self,
        object: &Value,
        cluster: Option<&Value>,
        plan: LifecyclePlan,
    ) -> Result<Plan, Error> {
        let context = &self.state.context;
        if let Some(action) = plan.action(cluster) {
            let (success_reason, failure_reason) = match plan.step {
                LifecycleStep::Create(_) => ("PediaClusterCreated", "CreationFailure"),
                LifecycleStep::Delete => ("PediaClusterDeleted", "FailedDeletePediaCluster"),
                LifecycleStep::Update(_)
                | LifecycleStep::NeedsToken(..)
                | LifecycleStep::Wait(_)
                | LifecycleStep::Fail(_) => ("PediaClusterUpdated", "FailedPatchPediaCluster"),
            };
            if let Err(failure) = context.execute_actions(vec![action]).await {
                if is_stale(&failure.error) {
                    return Err(failure.error);
                }
                let problem = Problem::new(
                    failure_reason,
                    write_failure_message(&failure.error, &failure.action),
                );
                return self.fail(object, cluster, plan, problem).await;
            }
            tracing::info!(
                cluster = meta::name(object),
                reason = success_reason,
                "import changed a PediaCluster"
            );
            context.record(
                object,
                EventKind::Normal,
                success_reason,
                &format!("PediaCluster {}", meta::name(object)),
            );
        }
        let now = context.env().now();
        let due = cluster
            .and_then(account::renew_at)
            .and_then(|at| Duration::try_from(at.duration_since(now)).ok());
        let next = Next::RequeueAfter(due.map_or(RESYNC_PERIOD, |due| due.clamp(SYNC_POLL, RESYNC_PERIOD)));
        Ok(Plan {
            actions: Vec::from_iter(plan.status(object, cluster, now)),
            next,
        })
    }

    /// Reports a failed step and returns an error, so that it is retried with back-off.
    async fn fail(
        &self,
        object: &Value,
        cluster: Option<&Value>,
        mut plan: LifecyclePlan,
        problem: Problem,
    ) -> Result<Plan, Error> {
        let error = ApiError::new(Reason::Unknown, problem.message.clone());
        plan.step = LifecycleStep::Fail(problem);
        let status = plan.status(object, cluster, self.state.context.env().now());
        self.state.context.execute(Plan::from_iter(status)).await?;
        Err(error.into())
    }
}

fn is_resource_of(resource: &ApiResource, object: &ObjectRef) -> bool {
    resource.group == object.group && resource.version == object.version && resource.plural == object.resource
}

/// Why a write failed. Validation errors quote values, so only their fields are named.
fn write_failure_message(error: &Error, action: &Action) -> String {
    if let Some(api_error) = error.api().filter(|it| [400, 422].contains(&it.code)) {
        let fields: Vec<&str> = api_error.causes.iter().map(|it| it.field.as_str()).collect();
        return format!(
            "the API server refuses the PediaCluster as invalid; fields: [{}]",
            fields.join(", ")
        );
    }
    let mut message = Chain(error).to_string();
    if let Action::Create { object: sent, .. } | Action::Patch { patch: sent, .. } = action {
        for credential in CREDENTIAL_FIELDS
            .iter()
            .filter_map(|field| sent["spec"][field].as_str())
        {
            message = message.replace(credential, "<redacted>");
        }
    }
    message
}
