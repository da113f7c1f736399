//! The YurtAppSet controller: one workload for each selected pool.
//!
//! The caller runs [`plan`], executes each [`WorkloadStep`] on its own, so that one pool's failure does not hold up
//! the others, and then executes [`AppSetPlan::plan_status`], which saves those failures in the status.

pub(crate) mod admission;
pub(crate) mod conversion;
mod desired;
mod render;
mod revision;
mod rollout;
mod warnings;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use edge_api::YURT_APP_SETS;
use edge_api::app_set::YurtAppSet;
use edge_api::node_pool::NodePool;
use jiff::Timestamp;
use machinery::patch::merge_diff;
use machinery::reconcile::{Action, Next, Plan, Target};
use machinery::{conditions, meta};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

pub use self::desired::DesiredState;
use self::desired::ParsedSpec;
pub use self::revision::project_revision;
pub use self::workload::project_workload;
pub(crate) use self::workload::{ObservedWorkload, WorkloadProgress};
use crate::template::join_truncated;
use crate::upgrade::{condition, new_condition};

const ROLLOUT_COMPLETE: &str = "RolloutComplete";

/// The inputs of one reconcile of a set.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    pub set: &'a Value,
    /// The set's desired state.
    pub desired: &'a DesiredState,
    pub pools: &'a [Arc<Value>],
    /// The workloads with the set's label, after [`project_workload`].
    pub workloads: &'a [Arc<Value>],
    /// The ControllerRevisions with the set's label, after [`project_revision`].
    pub revisions: &'a [Arc<Value>],
    pub now: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadOperation {
    /// The pool has no workload.
    Create,
    /// The workload's spec is outdated.
    Update,
    /// The workload's spec is current, but its revision label, last-applied annotation or owner is not.
    Relabel,
    /// The workload's pool is no longer selected, or already has an older workload.
    Delete,
}

impl WorkloadOperation {
    /// Returns the operation as used in event and condition reasons.
    pub fn as_reason(self) -> &'static str {
        match self {
            Self::Create => "CreateWorkload",
            Self::Update | Self::Relabel => "UpdateWorkload",
            Self::Delete => "DeleteWorkload",
        }
    }
}

/// Returns the reason and note of one event for each operation among the steps that were written.
pub fn success_events(kind: &str, written: &[&WorkloadStep]) -> impl Iterator<Item = (String, String)> {
    use WorkloadOperation::{Create, Delete, Update};
    [Create, Update, Delete].into_iter().filter_map(move |operation| {
        let steps = Vec::from_iter(written.iter().filter(|step| step.operation == operation));
        let note = match steps[..] {
            [] => return None,
            [step] => format!("{kind} {:?} in pool {:?}", step.target.name, step.pool),
            _ => {
                let pools = Vec::from_iter(steps.iter().map(|step| format!("{:?}", step.pool)));
                format!("{} {kind}s in pools {}", steps.len(), pools.join(", "))
            }
        };
        Some((format!("Successful {}", operation.as_reason()), note))
    })
}

/// One write to one workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadStep {
    pub operation: WorkloadOperation,
    pub pool: String,
    /// The workload. It has no uid before it is created.
    pub target: Target,
}

/// The planned writes for a set.
#[must_use]
#[derive(Debug)]
pub struct AppSetPlan<'a> {
    /// The ControllerRevision writes, which run first.
    pub revision_actions: Vec<Action>,
    /// The workload writes.
    pub steps: Vec<WorkloadStep>,
    /// Whether the plan may adopt an object that has no controller. If so, the caller must first check that the set is
    /// not being deleted. Otherwise the garbage collector would delete objects that `--cascade=orphan` should keep.
    pub adopts_orphans: bool,
    snapshot: Snapshot<'a>,
    revision: String,
    /// The last revision that was rolled out completely.
    stable_revision: Option<String>,
    /// The workloads that are not deleted, by pool.
    workloads: BTreeMap<String, ObservedWorkload>,
    rollout_condition: Option<Value>,
    requeue_after: Option<Duration>,
}

pub fn plan(snapshot: Snapshot<'_>) -> AppSetPlan<'_> {
    let Snapshot { set, desired, .. } = snapshot;
    let mut observed: Vec<ObservedWorkload> = snapshot
        .workloads
        .iter()
        .filter_map(|it| ObservedWorkload::deserialize(&**it).ok())
        .collect();
    observed.retain(|it| !it.pool.is_empty() && it.owner.as_ref().is_none_or(|uid| uid == meta::uid(set)));
    observed.sort_by_cached_key(|it| (it.metadata.creation_timestamp.clone(), it.metadata.name.clone()));
    let stable = YurtAppSet::view(set).status().common().stable_revision();
    let mut in_use: Vec<&str> = observed.iter().map(|it| it.revision.as_str()).collect();
    in_use.extend(stable.filter(|_| desired.rollout.is_some()));
    let (revision, revision_actions) = revision::plan(set, &desired.digest, snapshot.revisions, &in_use);
    let mut set_plan = AppSetPlan {
        adopts_orphans: false,
        revision_actions,
        steps: Vec::new(),
        snapshot,
        revision,
        stable_revision: stable.map(str::to_owned),
        workloads: BTreeMap::new(),
        rollout_condition: None,
        requeue_after: None,
    };
    let (terminating, live): (Vec<_>, Vec<_>) = observed
        .into_iter()
        .partition(|it| it.metadata.deletion_timestamp.is_some());
    let mut surplus = Vec::new();
    for workload in live {
        if desired.pools.iter().any(|pool| pool.name == workload.pool)
            && !set_plan.workloads.contains_key(&workload.pool)
        {
            set_plan.workloads.insert(workload.pool.clone(), workload);
        } else if workload.owner.is_some() {
            surplus.push(workload_step(WorkloadOperation::Delete, &workload));
        }
    }
    for pool in desired.pools.iter().filter(|pool| pool.digest.is_ok()) {
        if !set_plan.workloads.contains_key(&pool.name) && terminating.iter().all(|it| it.pool != pool.name) {
            set_plan.steps.push(WorkloadStep {
                operation: WorkloadOperation::Create,
                pool: pool.name.clone(),
                target: Target {
                    namespace: meta::namespace(set).to_owned(),
                    name: workload::name(set, &pool.name, &desired.resource.kind),
                    uid: String::new(),
                },
            });
        }
    }
    // Update or delete workloads only if the spec can be rendered for every pool.
    if desired.pools.iter().all(|pool| pool.digest.is_ok()) {
        set_plan.steps.extend(surplus);
        set_plan.plan_updates();
    } else if desired.rollout.is_some() {
        let message = "the rollout has stopped: a workload cannot be rendered";
        set_plan.rollout_condition = Some(new_condition(
            ROLLOUT_COMPLETE,
            false,
            "RenderFailed",
            message,
            snapshot.now,
        ));
    }
    set_plan.adopts_orphans = set_plan
        .revision_actions
        .iter()
        .any(|action| matches!(action, Action::Patch { .. }))
        || (!set_plan.steps.is_empty() && set_plan.workloads.values().any(|it| it.owner.is_none()));
    set_plan
}

fn workload_step(operation: WorkloadOperation, workload: &ObservedWorkload) -> WorkloadStep {
    WorkloadStep {
        operation,
        pool: workload.pool.clone(),
        target: Target {
            namespace: workload.metadata.namespace.clone(),
            name: workload.metadata.name.clone(),
            uid: workload.metadata.uid.clone(),
        },
    }
}

impl AppSetPlan<'_> {
    /// Whether the saved status shows that the rollout of the current revision has stopped.
    fn has_rollout_failed(&self) -> bool {
        let set = self.snapshot.set;
        condition(set, ROLLOUT_COMPLETE)["reason"] == "PoolFailed"
            && YurtAppSet::view(set).status().common().current_revision() == self.revision
    }

    /// Returns the last fully rolled out ControllerRevision, if the rollout is paused or has stopped. Missing
    /// workloads are then created from that revision, so that the new template does not reach more pools.
    pub fn fallback_revision(&self) -> Option<&str> {
        let Snapshot {
            desired, revisions, ..
        } = self.snapshot;
        let is_halted = desired.rollout.as_ref()?.paused || self.has_rollout_failed();
        self.stable_revision.as_deref().filter(|name| {
            is_halted && *name != self.revision && revisions.iter().any(|it| meta::name(it) == *name)
        })
    }

    /// Renders a pool's workload from a ControllerRevision, if possible.
    fn render_revision(&self, revision: &Value, pool: &str) -> Option<Value> {
        let mut set = self.snapshot.set.clone();
        set["spec"]["workload"] = revision::workload(revision).clone();
        let pool = self.snapshot.pools.iter().find(|it| meta::name(it) == pool)?;
        let desired = DesiredState::new(&set, std::slice::from_ref(pool)).ok()?;
        ParsedSpec::of(&set)
            .ok()?
            .render(&set, desired.pools.first()?)
            .ok()
    }

    fn plan_updates(&mut self) {
        let Snapshot {
            set,
            desired,
            pools,
            now,
            ..
        } = self.snapshot;
        let mut rollout_pools = Vec::new();
        for pool in &desired.pools {
            let (Some(workload), Ok(digest)) = (self.workloads.get(&pool.name), &pool.digest) else {
                continue;
            };
            let is_current = workload.is_current(digest, &self.revision);
            if is_current
                && (workload.revision != self.revision
                    || workload.digest.is_none()
                    || workload.owner.is_none())
            {
                self.steps
                    .push(workload_step(WorkloadOperation::Relabel, workload));
            }
            let has_nodes =
                |it: &Arc<Value>| meta::name(it) == pool.name && NodePool::view(it).has_ready_node();
            rollout_pools.push(rollout::RolloutPool {
                workload,
                is_current,
                has_ready_node: desired.rollout.is_some() && pools.iter().any(has_nodes),
            });
        }
        let workloads_to_update = if let Some(policy) = &desired.rollout {
            let saved = condition(set, ROLLOUT_COMPLETE);
            // Keep a failed rollout stopped while any pool has no workload. The missing workload may be the one that
            // failed, and deleting it must not count as success.
            if self.has_rollout_failed() && rollout_pools.len() < desired.pools.len() {
                return;
            }
            let since = saved["lastTransitionTime"]
                .as_str()
                .filter(|_| saved["status"] == "False");
            let rollout_step =
                rollout::advance(policy, &rollout_pools, since.and_then(|it| it.parse().ok()), now);
            self.rollout_condition = Some(new_condition(
                ROLLOUT_COMPLETE,
                rollout_step.is_complete,
                rollout_step.reason,
                &rollout_step.message,
                now,
            ));
            self.requeue_after = rollout_step.requeue_after;
            if rollout_step.is_complete && rollout_pools.iter().any(|rollout_pool| rollout_pool.is_current) {
                self.stable_revision = Some(self.revision.clone());
            }
            rollout_step.workloads_to_update
        } else {
            self.stable_revision = Some(self.revision.clone());
            rollout_pools
                .iter()
                .filter(|rollout_pool| !rollout_pool.is_current)
                .map(|rollout_pool| rollout_pool.workload)
                .collect()
        };
        self.steps.extend(
            workloads_to_update
                .into_iter()
                .map(|workload| workload_step(WorkloadOperation::Update, workload)),
        );
    }

    /// Returns whether the remaining updates of this reconcile are skipped after one fails.
    pub fn stops_after_failed_update(&self) -> bool {
        self.snapshot.desired.rollout.is_some()
    }

    /// Returns the write that executes a step.
    ///
    /// For [`WorkloadOperation::Update`] and [`WorkloadOperation::Relabel`], `live` must be the whole workload. The
    /// result is `None` if that workload now needs a different step. For [`WorkloadOperation::Create`], `live` must be
    /// the whole ControllerRevision named by [`AppSetPlan::fallback_revision`], if there is one.
    pub fn action(&self, step: &WorkloadStep, live: &Value) -> Option<Action> {
        let Snapshot {
            set, desired, now, ..
        } = self.snapshot;
        let (resource, target) = (desired.resource.clone(), step.target.clone());
        if step.operation == WorkloadOperation::Delete {
            return Some(Action::Delete { resource, target });
        }
        let pool = desired.pools.iter().find(|pool| pool.name == step.pool)?;
        let rendered = ParsedSpec::of(set).ok()?.render(set, pool).ok()?;
        if step.operation == WorkloadOperation::Create {
            let stable = self.fallback_revision();
            let stable = stable.and_then(|name| Some((self.render_revision(live, &step.pool)?, name)));
            let (rendered, revision) = stable.unwrap_or((rendered, &self.revision));
            let object = workload::new_object(set, &step.pool, rendered, revision);
            return Some(Action::Create { resource, object });
        }
        let is_current = ObservedWorkload::of(live).is_current(pool.digest.as_ref().ok()?, &self.revision);
        (is_current == (step.operation == WorkloadOperation::Relabel)).then(|| Action::Patch {
            resource,
            target,
            subresource: None,
            patch: workload::update_patch(set, live, &rendered, &self.revision, now),
        })
    }

    /// Plans the status update, given the failed steps and their errors.
    pub fn plan_status(&self, failures: &[(WorkloadStep, String)]) -> Plan {
        let Snapshot {
            set, desired, now, ..
        } = self.snapshot;
        let count = |predicate: &dyn Fn(&ObservedWorkload) -> bool| {
            self.workloads.values().filter(|it| predicate(it)).count()
        };
        let is_updated = |workload: &ObservedWorkload| {
            let digest = desired
                .pools
                .iter()
                .find(|pool| pool.name == workload.pool)
                .and_then(|pool| pool.digest.as_ref().ok());
            digest.is_some_and(|digest| workload.is_current(digest, &self.revision))
                && matches!(
                    workload.progress,
                    WorkloadProgress::Starting | WorkloadProgress::Complete
                )
        };
        let pool_replicas: Map<String, Value> = self
            .workloads
            .iter()
            .map(|(pool, it)| (pool.clone(), json!(it.replicas.desired())))
            .collect();
        let mut status = json!({
            "currentRevision": self.revision,
            "totalWorkloads": self.workloads.len(),
            "readyWorkloads": count(&ObservedWorkload::is_ready),
            "updatedWorkloads": count(&is_updated),
            "replicas": self.workloads.values().map(|it| it.replicas.existing()).sum::<i64>(),
            "readyReplicas": self.workloads.values().map(|it| it.replicas.ready()).sum::<i64>(),
            "poolReplicas": pool_replicas,
        });
        if let Some(stable) = &self.stable_revision {
            status["stableRevision"] = json!(stable);
        }
        let mut conditions = vec![self.pool_found_condition()];
        for (condition_type, operation) in [
            ("AppDispatched", WorkloadOperation::Create),
            ("AppUpdated", WorkloadOperation::Update),
            ("AppDeleted", WorkloadOperation::Delete),
        ] {
            let failed = failures
                .iter()
                .filter(|(step, _)| step.operation.as_reason() == operation.as_reason());
            let failed = join_truncated(failed.map(|(step, why)| format!("pool {:?}: {why}", step.pool)));
            // For a pool without a workload, a render error counts as a failed create.
            let unrendered = desired.pools.iter().filter(|pool| match operation {
                WorkloadOperation::Create => !self.workloads.contains_key(&pool.name),
                WorkloadOperation::Update | WorkloadOperation::Relabel => true,
                WorkloadOperation::Delete => false,
            });
            let unrendered =
                join_truncated(unrendered.filter_map(|pool| {
                    Some(format!("pool {:?}: {}", pool.name, pool.digest.as_ref().err()?))
                }));
            conditions.push(match (unrendered.as_str(), failed.as_str()) {
                ("", "") => new_condition(condition_type, true, "", "", now),
                ("", failed) => new_condition(
                    condition_type,
                    false,
                    &format!("{}Error", operation.as_reason()),
                    failed,
                    now,
                ),
                (unrendered, _) => new_condition(condition_type, false, "RenderFailed", unrendered, now),
            });
        }
        let unready = desired.pools.iter().filter(|pool| {
            !self
                .workloads
                .get(&pool.name)
                .is_some_and(ObservedWorkload::is_ready)
        });
        conditions.push(
            match join_truncated(unready.map(|pool| format!("{:?}", pool.name))).as_str() {
                _ if self.workloads.is_empty() => {
                    new_condition("AppReady", false, "NoWorkloadFound", "", now)
                }
                "" => new_condition("AppReady", true, "AllWorkloadsReady", "", now),
                pools => new_condition(
                    "AppReady",
                    false,
                    "NotAllWorkloadsReady",
                    &format!("not ready in {pools}"),
                    now,
                ),
            },
        );
        conditions.extend(self.rollout_condition.clone());
        let mut plan = plan_status_update(set, status, conditions);
        plan.next = self.requeue_after.map_or(Next::Done, Next::RequeueAfter);
        plan
    }

    fn pool_found_condition(&self) -> Value {
        let Snapshot { desired, now, .. } = self.snapshot;
        let mut message =
            match join_truncated(desired.pools.iter().map(|pool| format!("{:?}", pool.name))).as_str() {
                "" => "no NodePool is selected".to_owned(),
                pools => format!("selected: {pools}"),
            };
        let missing = join_truncated(desired.missing_pools().map(|name| format!("{name:?}")));
        if !missing.is_empty() {
            message += &format!("; in spec.pools but not found: {missing}");
        }
        let is_found = !desired.pools.is_empty();
        new_condition(
            "PoolFound",
            is_found,
            if is_found { "FindPools" } else { "NoFindPools" },
            &message,
            now,
        )
    }
}

/// The status of a set for which [`DesiredState::new`] fails. Its workloads stay as they are.
pub fn plan_invalid_spec_status(set: &Value, why: &str, now: Timestamp) -> Plan {
    // The CRD schema requires these status fields.
    let mut status = json!({"currentRevision": "", "totalWorkloads": 0, "readyWorkloads": 0});
    machinery::patch::merge_patch(
        &mut status,
        &json!(set["status"].as_object().cloned().unwrap_or_default()),
    );
    let mut conditions = vec![new_condition("AppUpdated", false, "InvalidSpec", why, now)];
    if YurtAppSet::view(set).spec().rollout().is_present() {
        conditions.push(new_condition(ROLLOUT_COMPLETE, false, "InvalidSpec", why, now));
    }
    plan_status_update(set, status, conditions)
}

/// Writes fields of the status and merges conditions, with a warning for each problem that is new.
fn plan_status_update(set: &Value, fields: Value, new_conditions: Vec<Value>) -> Plan {
    let old = Value::Object(set["status"].as_object().cloned().unwrap_or_default());
    let mut merged = YurtAppSet::view(set)
        .status()
        .common()
        .conditions()
        .as_slice()
        .to_vec();
    merged.retain(|it| it["type"] != ROLLOUT_COMPLETE || YurtAppSet::view(set).spec().rollout().is_present());
    let mut warnings = Vec::new();
    for mut new in new_conditions {
        let text = |field: &str| new[field].as_str().unwrap_or_default();
        let is_problem =
            ["NoFindPools", "RenderFailed", "InvalidSpec", "PoolFailed"].contains(&text("reason"));
        if is_problem && condition(set, text("type"))["reason"] != new["reason"] {
            warnings.push(Action::warning(set, text("reason"), text("message")));
        }
        new["observedGeneration"] = json!(meta::generation(set));
        merged = conditions::merge(&merged, new);
    }
    // The MESSAGE column shows the first false condition. Sort `AppReady` last, because the others are its causes.
    merged.sort_by_key(|it| it["type"] == "AppReady");
    let mut status = old.clone();
    for (field, value) in fields.as_object().into_iter().flatten() {
        status[field] = value.clone();
    }
    status["observedGeneration"] = json!(meta::generation(set));
    status["conditions"] = merged.into();
    if status == old {
        return Plan::default();
    }
    warnings.dedup();
    let write = Action::patch_status(&YURT_APP_SETS, set, merge_diff(&old, &status));
    std::iter::once(write).chain(warnings).collect()
}
