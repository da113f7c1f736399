//! Converts a node into an edge node when it gets a pool label, and reverts it when the label is removed. The host
//! steps run in a Job; this module cordons the node meanwhile, and reports in its condition
//! `YurtNodeConversionFailed`.

mod job;
pub mod upgrade;
mod upgrade_job;
mod upgrade_status;

use std::sync::Arc;

use edge_api::builtin::{JOBS, NODES};
use edge_api::keys::{
    EDGE_WORKER_LABEL, NODE_CONVERSION_FAILED_CONDITION, NODE_CONVERSION_FINALIZER, WAS_CORDONED_ANNOTATION,
    ZONE_LABEL,
};
use edge_api::node_pool::NodePool;
use jiff::Timestamp;
use machinery::json::{items, list};
use machinery::patch::{merge_diff, merge_patch};
use machinery::reconcile::{Action, Next, Plan};
use machinery::{conditions, meta};
use serde_json::{Value, json};

pub use job::node_of;

use crate::node::pool;

const RUNNING_MESSAGE: &str = "waiting for the conversion Job";

/// The inputs for planning a node's conversion.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The Node. The informer's copy lacks most conditions, so pass the full Node if the plan's writes will be
    /// executed.
    pub node: Option<&'a Value>,
    /// The Node's conversion Job.
    pub job: Option<&'a Value>,
    pub pools: &'a [Arc<Value>],
    /// The namespace of the Job.
    pub namespace: &'a str,
    /// The image of the Job. Its entry point is `tombolo` or `tombolo-node`. Without an image, no conversion is
    /// started.
    pub image: Option<&'a str>,
    pub now: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Convert,
    Revert,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    Succeeded,
    Failed,
}

impl Direction {
    fn reason(self, stage: Stage) -> &'static str {
        match (self, stage) {
            (Self::Convert, Stage::Running) => "Converting",
            (Self::Convert, Stage::Succeeded) => "Converted",
            (Self::Convert, Stage::Failed) => "ConvertFailed",
            (Self::Revert, Stage::Running) => "Reverting",
            (Self::Revert, Stage::Succeeded) => "Reverted",
            (Self::Revert, Stage::Failed) => "RevertFailed",
        }
    }
}

fn is_edge(node: &Value) -> bool {
    meta::label(node, EDGE_WORKER_LABEL) == Some("true")
}

/// Returns the conversion that the Node's labels request.
fn requested_direction(node: &Value) -> Option<Direction> {
    match (pool(node), is_edge(node)) {
        (Some(_), false) => Some(Direction::Convert),
        (None, true) => Some(Direction::Revert),
        (Some(_), true) | (None, false) => None,
    }
}

/// Returns the conversion that has cordoned the node and not yet uncordoned it.
fn unfinished_direction(node: &Value) -> Option<Direction> {
    let condition =
        items(&node["status"]["conditions"]).find(|it| it["type"] == NODE_CONVERSION_FAILED_CONDITION)?;
    let is_in_stage = |direction: Direction, stage| condition["reason"] == direction.reason(stage);
    [Direction::Convert, Direction::Revert]
        .into_iter()
        .find(|&it| is_in_stage(it, Stage::Running) || is_in_stage(it, Stage::Failed))
}

/// Whether a conversion that has cordoned `old` ends with the edge worker label of `new`.
pub(crate) fn is_finished_by(old: &Value, new: &Value) -> bool {
    unfinished_direction(old).is_some_and(|it| is_edge(new) == (it == Direction::Convert))
}

/// Whether a node without a Job needs a plan at all.
pub fn needs_reconcile(node: &Value) -> bool {
    requested_direction(node).is_some() || unfinished_direction(node).is_some()
}

pub fn plan(snapshot: &Snapshot<'_>) -> Plan {
    let Some(node) = snapshot.node.filter(|node| !meta::is_deleting(node)) else {
        return snapshot.job.into_iter().flat_map(delete_job).collect();
    };
    let conversion = Conversion { snapshot, node };
    match snapshot.job {
        Some(job) => conversion.track_job(job),
        None => conversion.start(),
    }
}

fn delete_job(job: &Value) -> impl Iterator<Item = Action> + use<> {
    let deletion = (!meta::is_deleting(job)).then(|| Action::delete(&JOBS, job));
    remove_job_finalizer(job).into_iter().chain(deletion)
}

fn remove_job_finalizer(job: &Value) -> Option<Action> {
    Action::remove_finalizer(&JOBS, job, NODE_CONVERSION_FINALIZER)
}

struct Conversion<'a> {
    snapshot: &'a Snapshot<'a>,
    node: &'a Value,
}

impl Conversion<'_> {
    fn find_pool(&self, name: &str) -> Option<&Arc<Value>> {
        self.snapshot.pools.iter().find(|pool| meta::name(pool) == name)
    }

    /// Returns the requested conversion, unless the pool is missing or a cloud pool.
    fn desired_direction(&self) -> Option<Direction> {
        let is_edge_pool = |name| {
            self.find_pool(name)
                .is_some_and(|pool| NodePool::view(pool).spec().common().r#type() != Some("Cloud"))
        };
        requested_direction(self.node).filter(|_| pool(self.node).is_none_or(is_edge_pool))
    }

    fn start(&self) -> Plan {
        let node = self.node;
        match (self.desired_direction(), unfinished_direction(node)) {
            (Some(direction), _) => {
                let Some(image) = self.snapshot.image else {
                    let note = "the controller has no --image for a Job; run `tombolo join --edge` or `tombolo leave --edge` on the node";
                    return Plan::from_iter([Action::warning(node, "NoConversionImage", note)]);
                };
                let mut plan = self.cordon(direction, Stage::Running, RUNNING_MESSAGE);
                let object = job::new(direction, node, self.snapshot.namespace, image);
                plan.push(Action::Create {
                    resource: JOBS,
                    object,
                });
                plan
            }
            (None, Some(direction)) if is_edge(node) == (direction == Direction::Convert) => {
                self.finish(direction)
            }
            (None, Some(_)) => {
                self.uncordon_and_report(json!({}), "Canceled", "the labels no longer request a conversion")
            }
            (None, None) => Plan::default(),
        }
    }

    /// Tracks a Job, which runs to completion even if the labels change meanwhile.
    fn track_job(&self, job: &Value) -> Plan {
        let name = format!("Job {}/{}", meta::namespace(job), meta::name(job));
        let Some(direction) = job::direction(job) else {
            return Plan {
                actions: Vec::new(),
                next: Next::Blocked(format!("{name} neither converts nor reverts")),
            };
        };
        // The finalizer keeps the Job until its result is recorded in the Node.
        let is_unrecorded = meta::has_finalizer(job, NODE_CONVERSION_FINALIZER);
        let mut plan = match job::stage(job) {
            Stage::Succeeded if is_unrecorded => self.finish(direction),
            Stage::Succeeded if needs_reconcile(self.node) => return delete_job(job).collect(),
            Stage::Succeeded => Plan::default(),
            Stage::Running | Stage::Failed if meta::is_deleting(job) => Plan::default(),
            Stage::Running => return self.cordon(direction, Stage::Running, RUNNING_MESSAGE),
            Stage::Failed if self.desired_direction() != Some(direction) => return delete_job(job).collect(),
            Stage::Failed if is_unrecorded => {
                let message = format!(
                    "{name} failed ({}); read its log, and delete it to try again",
                    job::failure_reason(job)
                );
                let mut plan = self.cordon(direction, Stage::Failed, &message);
                plan.push(Action::warning(
                    self.node,
                    direction.reason(Stage::Failed),
                    message,
                ));
                plan
            }
            Stage::Failed => Plan::default(),
        };
        plan.actions.extend(remove_job_finalizer(job));
        plan
    }

    /// Cordons the node. The writes are ordered so that a crash between them is safe. The first records whether an
    /// administrator had already cordoned the node, the second sets the condition, and the third cordons the node.
    fn cordon(&self, direction: Direction, stage: Stage, message: &str) -> Plan {
        let is_cordoned = self.node["spec"]["unschedulable"] == true;
        let cordon_annotation =
            json!({"metadata": {"annotations": {WAS_CORDONED_ANNOTATION: is_cordoned.then_some("true")}}});
        let status = if stage == Stage::Failed { "True" } else { "False" };
        let actions = [
            self.patch_node(&cordon_annotation)
                .filter(|_| unfinished_direction(self.node).is_none()),
            self.set_condition(status, direction.reason(stage), message),
            self.patch_node(&json!({"spec": {"unschedulable": true}})),
        ];
        actions.into_iter().flatten().collect()
    }

    fn finish(&self, direction: Direction) -> Plan {
        let zone = meta::label(self.node, ZONE_LABEL);
        let (edge, zone, message) = match direction {
            Direction::Convert => (
                Some("true"),
                zone.or(pool(self.node)),
                "the kubelet uses the edge proxy",
            ),
            Direction::Revert => {
                let zone = zone.filter(|zone| self.find_pool(zone).is_none());
                (None, zone, "the kubelet uses the API server directly")
            }
        };
        self.uncordon_and_report(
            json!({EDGE_WORKER_LABEL: edge, ZONE_LABEL: zone}),
            direction.reason(Stage::Succeeded),
            message,
        )
    }

    fn uncordon_and_report(&self, labels: Value, reason: &str, message: &str) -> Plan {
        let mut change = json!({"metadata": {"labels": labels}});
        if unfinished_direction(self.node).is_some()
            && meta::annotation(self.node, WAS_CORDONED_ANNOTATION).is_none()
        {
            change["spec"] = json!({"unschedulable": null});
        }
        let actions = [
            self.patch_node(&change),
            self.set_condition("False", reason, message),
            self.patch_node(&json!({"metadata": {"annotations": {WAS_CORDONED_ANNOTATION: null}}})),
        ];
        actions.into_iter().flatten().collect()
    }

    /// Returns a patch with only the fields that change the Node, or `None` if there are none.
    fn patch_node(&self, change: &Value) -> Option<Action> {
        let mut before = self.node.clone();
        merge_patch(
            &mut before,
            &json!({"metadata": {"labels": {}, "annotations": {}}, "spec": {}}),
        );
        let mut after = before.clone();
        merge_patch(&mut after, change);
        (after != before).then(|| {
            let mut patch = merge_diff(&before, &after);
            patch["metadata"]["resourceVersion"] = json!(meta::resource_version(self.node));
            Action::patch(&NODES, self.node, patch)
        })
    }

    fn set_condition(&self, status: &str, reason: &str, message: &str) -> Option<Action> {
        let (current, now) = (
            list(&self.node["status"]["conditions"]),
            conditions::time(self.snapshot.now),
        );
        let merged = conditions::merge(
            current,
            json!({
                "type": NODE_CONVERSION_FAILED_CONDITION, "status": status, "reason": reason, "message": message,
                "lastHeartbeatTime": now, "lastTransitionTime": now,
            }),
        );
        (merged != current).then(|| Action::patch_status(&NODES, self.node, json!({"conditions": merged})))
    }
}
