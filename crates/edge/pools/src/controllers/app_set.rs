//! Runs [`pools_plan::app_set`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use edge_api::app_set::YurtAppSet;
use edge_api::builtin::{CONTROLLER_REVISIONS, DEPLOYMENTS, STATEFUL_SETS};
use edge_api::keys::APP_SET_LABEL;
use edge_api::node_pool::NodePool;
use edge_api::{APPS_GROUP, Rule, YURT_APP_SETS};
use futures::future::join_all;
use k8s_client::controller::{Context, EventKind, Index, Plan, is_stale};
use k8s_client::{Cache, CacheOptions, Change, Error, ObjectKey};
use machinery::{ApiResource, meta};
use pools_plan::app_set::{self, AppSetPlan, DesiredState, Snapshot, WorkloadOperation, WorkloadStep};
use runtime::Chain;
use serde_json::Value;

use super::{ControllerHost, ControllerRegistration};

/// How many workloads of one set are written at a time.
const CONCURRENT_WRITES: usize = 10;

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "yurtappset",
    name: "yurt-app-set-controller",
    rules: &[
        Rule::new(APPS_GROUP, &["yurtappsets"], &["get", "list", "watch"]),
        Rule::new(APPS_GROUP, &["yurtappsets/status"], &["patch"]),
        // For `blockOwnerDeletion`, where OwnerReferencesPermissionEnforcement is on.
        Rule::new(APPS_GROUP, &["yurtappsets/finalizers"], &["update"]),
        Rule::new(APPS_GROUP, &["nodepools"], &["list", "watch"]),
        Rule::new(
            "apps",
            &["deployments", "statefulsets"],
            &["get", "list", "watch", "create", "patch", "delete"],
        ),
        Rule::new(
            "apps",
            &["controllerrevisions"],
            &["get", "list", "watch", "create", "patch", "delete"],
        ),
    ],
    run: |host| Box::pin(run(host)),
};

/// Returns the YurtAppSet that a projected workload or revision belongs to.
fn set_of(object: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(
        object["set"]
            .as_str()
            .map(|name| ObjectKey::new(meta::namespace(object), name)),
    )
}

async fn run(host: ControllerHost) {
    let labelled_informer = |resource, project| {
        host.context.informer(
            resource,
            CacheOptions {
                project,
                ..CacheOptions::labels(APP_SET_LABEL)
            },
        )
    };
    let deployments = labelled_informer(DEPLOYMENTS, app_set::project_workload);
    let stateful_sets = labelled_informer(STATEFUL_SETS, app_set::project_workload);
    let revisions = labelled_informer(CONTROLLER_REVISIONS, app_set::project_revision);
    let reconciler = Reconciler {
        context: host.context.clone(),
        sets: host.informer(YURT_APP_SETS),
        pools: host.pools(),
        deployments: Index::new(&deployments, set_of),
        stateful_sets: Index::new(&stateful_sets, set_of),
        revisions: Index::new(&revisions, set_of),
        desired: Mutex::default(),
    };
    host.controller()
        .reconciles(&reconciler.sets)
        .watches_changes(&reconciler.pools, |change| reconciler.sets_affected_by(change))
        .watches(&deployments, set_of)
        .watches(&stateful_sets, set_of)
        .watches(&revisions, set_of)
        .run(|key| reconciler.reconcile(key))
        .await;
}

struct Reconciler {
    context: Context,
    sets: Cache,
    pools: Cache,
    deployments: Index<ObjectKey>,
    stateful_sets: Index<ObjectKey>,
    revisions: Index<ObjectKey>,
    desired: Mutex<BTreeMap<ObjectKey, Arc<DesiredState>>>,
}

impl Reconciler {
    /// Returns the sets to reconcile after a NodePool has changed. Creating, deleting or relabelling a pool affects
    /// all sets. A pool that gains its first ready node or loses its last one affects only the sets with a rollout.
    fn sets_affected_by(&self, pool: &Change) -> Vec<ObjectKey> {
        let affects_all = match (&pool.old, &pool.new) {
            (Some(old), Some(new)) if meta::labels(old) == meta::labels(new) => {
                if NodePool::view(old).has_ready_node() == NodePool::view(new).has_ready_node() {
                    return Vec::new();
                }
                false
            }
            _ => true,
        };
        let sets = self.sets.list().into_iter();
        sets.filter(|set| affects_all || YurtAppSet::view(set).spec().rollout().is_present())
            .map(|set| ObjectKey::from_object(&set))
            .collect()
    }

    async fn reconcile(&self, key: ObjectKey) -> Result<Plan, Error> {
        let (deployments, stateful_sets) = (self.deployments.find(&key), self.stateful_sets.find(&key));
        let revisions = self.revisions.find(&key);
        let cached = self.desired.locked().remove(&key);
        let Some(set) = self.sets.get_key(&key).filter(|set| !meta::is_deleting(set)) else {
            return Ok(Plan::default());
        };
        let (pools, now) = (self.pools.list(), self.context.env().now());
        let cached = cached.filter(|desired| desired.is_fresh(&set, &pools));
        let desired = match cached.map_or_else(|| DesiredState::new(&set, &pools).map(Arc::new), Ok) {
            Ok(desired) => desired,
            Err(why) => return Ok(app_set::plan_invalid_spec_status(&set, &why, now)),
        };
        self.desired.locked().insert(key.clone(), desired.clone());
        let mut set_plan = app_set::plan(Snapshot {
            set: &set,
            desired: &desired,
            pools: &pools,
            workloads: if *desired.resource() == DEPLOYMENTS {
                &deployments
            } else {
                &stateful_sets
            },
            revisions: &revisions,
            now,
        });
        if set_plan.adopts_orphans {
            let fresh = self
                .context
                .client()
                .get(&YURT_APP_SETS, key.namespace(), &key.name)
                .await?;
            if meta::is_deleting(&fresh) || meta::uid(&fresh) != meta::uid(&set) {
                return Ok(Plan::default());
            }
        }
        // `AlreadyExists` means that the informer has not delivered the revision yet.
        if let Err(failed) = self
            .context
            .execute_actions(std::mem::take(&mut set_plan.revision_actions))
            .await
            && !failed.error.is_already_exists()
        {
            self.context
                .record_error(&set, "FailedRevisionProvision", &failed.error);
            return Err(failed.error);
        }
        self.execute(&set, desired.resource(), &set_plan).await
    }

    async fn execute(
        &self,
        set: &Value,
        resource: &ApiResource,
        set_plan: &AppSetPlan<'_>,
    ) -> Result<Plan, Error> {
        let (mut failures, mut last_error) = (Vec::new(), None);
        for (step, error) in self.write_workloads(set, resource, set_plan).await {
            if !is_stale(&error) || self.is_name_taken(set, resource, step, &error).await {
                let mut message = error
                    .api()
                    .map_or_else(|| Chain(&error).to_string(), |it| it.message.clone());
                if message.contains("field is immutable") || message.contains("updates to statefulset spec") {
                    message += "; undo the change, or delete the workload to have it created again";
                }
                self.context.record(
                    set,
                    EventKind::Warning,
                    &format!("Failed {}", step.operation.as_reason()),
                    &message,
                );
                failures.push((step.clone(), message));
            }
            last_error = Some(error);
        }
        match last_error {
            Some(error) => {
                if !failures.is_empty() {
                    self.context.execute(set_plan.plan_status(&failures)).await?;
                }
                Err(error)
            }
            None if set_plan.steps.is_empty() => Ok(set_plan.plan_status(&[])),
            // Each write causes another reconcile, which reports the result.
            None => Ok(Plan::default()),
        }
    }

    /// Executes the steps, records the successful ones as events, and returns those that failed.
    async fn write_workloads<'a>(
        &self,
        set: &Value,
        resource: &ApiResource,
        set_plan: &'a AppSetPlan<'_>,
    ) -> Vec<(&'a WorkloadStep, Error)> {
        let is_ordered = set_plan.stops_after_failed_update();
        let (mut written, mut failed) = (Vec::new(), Vec::new());
        for batch in set_plan
            .steps
            .chunks(if is_ordered { 1 } else { CONCURRENT_WRITES })
        {
            let mut writes = Vec::new();
            for step in batch {
                writes.push(self.write_workload(resource, set_plan, step));
            }
            for (step, result) in batch.iter().zip(join_all(writes).await) {
                match result {
                    Ok(is_written) => written.extend(is_written.then_some(step)),
                    Err(error) => failed.push((step, error)),
                }
            }
            if is_ordered
                && failed
                    .last()
                    .is_some_and(|(step, _)| step.operation == WorkloadOperation::Update)
            {
                break;
            }
        }
        for (reason, note) in app_set::success_events(&resource.kind, &written) {
            self.context.record(set, EventKind::Normal, &reason, &note);
        }
        failed
    }

    /// Returns whether the step needed a write.
    async fn write_workload(
        &self,
        resource: &ApiResource,
        set_plan: &AppSetPlan<'_>,
        step: &WorkloadStep,
    ) -> Result<bool, Error> {
        let target = &step.target;
        let (client, namespace) = (self.context.client(), Some(target.namespace.as_str()));
        let live = match (step.operation, set_plan.fallback_revision()) {
            (WorkloadOperation::Update | WorkloadOperation::Relabel, _) => {
                client.get(resource, namespace, &target.name).await?
            }
            (WorkloadOperation::Create, Some(name)) => {
                client.get(&CONTROLLER_REVISIONS, namespace, name).await?
            }
            (WorkloadOperation::Create | WorkloadOperation::Delete, _) => Value::Null,
        };
        let Some(action) = set_plan.action(step, &live) else {
            return Ok(false);
        };
        self.context.execute(Plan::from_iter([action])).await?;
        Ok(true)
    }

    /// Returns whether a create failed because an object that does not belong to this set has the same name.
    async fn is_name_taken(
        &self,
        set: &Value,
        resource: &ApiResource,
        step: &WorkloadStep,
        error: &Error,
    ) -> bool {
        if !error.is_already_exists() {
            return false;
        }
        let other = self
            .context
            .client()
            .get(resource, Some(&step.target.namespace), &step.target.name)
            .await;
        other.is_ok_and(|other| {
            meta::label(&other, APP_SET_LABEL) != Some(meta::name(set))
                || meta::controller(&other).is_some_and(|owner| owner.uid != meta::uid(set))
        })
    }
}
