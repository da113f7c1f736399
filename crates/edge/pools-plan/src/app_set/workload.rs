//! One pool's Deployment or StatefulSet: its observed state, and the writes that create and update it.

use builtin_kinds::set_field;
use edge_api::keys::{APP_SET_LABEL, POOL_NAME_LABEL, RENDERED_ANNOTATION, REVISION_HASH_LABEL};
use jiff::Timestamp;
use machinery::meta::{self, OwnerReference};
use machinery::patch::merge_diff;
use machinery::workload::{Counts, desired_replicas};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::render::ensure_object_at;
use crate::template;
use crate::upgrade::{condition, is_controlled_by, owner_references_with};

/// The last-applied state of a workload, stored in an annotation. Annotations from older releases must stay readable,
/// so new fields need defaults and existing fields must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LastApplied {
    /// The applied revision. If the workload's revision label differs from it, Yurt-Manager has updated the workload
    /// since, and this whole record is ignored.
    revision: String,
    /// The digest of the rendered workload.
    workload: String,
    /// The digest of the pod template.
    pods: String,
    sets_replicas: bool,
    /// The keys of the applied labels.
    labels: Vec<String>,
    /// The keys of the applied annotations.
    annotations: Vec<String>,
    /// When the spec was last updated, in Unix seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at: Option<i64>,
}

impl LastApplied {
    fn of(workload: &Value) -> Option<Self> {
        let record: Self = serde_json::from_str(meta::annotation(workload, RENDERED_ANNOTATION)?).ok()?;
        (meta::label(workload, REVISION_HASH_LABEL) == Some(&record.revision)).then_some(record)
    }

    fn new(rendered: &Value, revision: &str, updated_at: Option<i64>) -> Self {
        let keys = |map: Option<&Map<String, Value>>| map.into_iter().flat_map(Map::keys).cloned().collect();
        Self {
            revision: revision.to_owned(),
            workload: template::digest(rendered),
            pods: template::digest(&rendered["spec"]["template"]),
            sets_replicas: !rendered["spec"]["replicas"].is_null(),
            labels: keys(meta::labels(rendered)),
            annotations: keys(meta::annotations(rendered)),
            updated_at,
        }
    }

    fn store_in(&self, workload: &mut Value) {
        meta::set_label(workload, REVISION_HASH_LABEL, &self.revision);
        meta::set_annotation(workload, RENDERED_ANNOTATION, &json!(self).to_string());
    }
}

/// The rollout progress of a Deployment or StatefulSet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WorkloadProgress {
    /// Some pods are of an older template.
    #[default]
    Updating,
    /// All pods are updated, and some are not available.
    Starting,
    Complete,
    /// The Deployment has exceeded its own progress deadline.
    Stalled,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct WorkloadMetadata {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) uid: String,
    pub(super) resource_version: String,
    pub(super) creation_timestamp: String,
    pub(super) deletion_timestamp: Option<String>,
}

/// Desired, existing and ready pods.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Replicas(i64, i64, i64);

impl Replicas {
    pub(crate) fn desired(self) -> i64 {
        self.0
    }

    pub(super) fn existing(self) -> i64 {
        self.1
    }

    pub(crate) fn ready(self) -> i64 {
        self.2
    }
}

/// The workload fields that planning needs. It is flat, because a JSON map costs far more memory than its entries.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ObservedWorkload {
    pub(super) metadata: WorkloadMetadata,
    /// The name of the YurtAppSet.
    set: String,
    pub(crate) pool: String,
    pub(super) revision: String,
    /// The UID of the workload's controller.
    pub(crate) owner: Option<String>,
    /// The digest from the workload's [`LastApplied`].
    pub(super) digest: Option<String>,
    pub(super) updated_at: Option<i64>,
    pub(crate) replicas: Replicas,
    pub(crate) progress: WorkloadProgress,
}

/// Projects a Deployment or StatefulSet for the informer cache.
pub fn project_workload(workload: Value) -> Value {
    json!(ObservedWorkload::of(&workload))
}

impl ObservedWorkload {
    pub(super) fn of(workload: &Value) -> Self {
        let label = |key| meta::label(workload, key).unwrap_or_default().to_owned();
        let counts = Counts::from_status(&workload["status"]).or_zero();
        let (desired, existing) = (desired_replicas(workload).unwrap_or(1), counts.total);
        // The pods that the StatefulSet's update strategy excludes from the update.
        let strategy = &workload["spec"]["updateStrategy"];
        let excluded_pods = match strategy["type"].as_str() {
            Some("OnDelete") => existing,
            _ => strategy["rollingUpdate"]["partition"]
                .as_i64()
                .unwrap_or_default(),
        };
        let progress = if counts.observed_generation < meta::generation(workload) && existing > 0 {
            WorkloadProgress::Updating
        } else if condition(workload, "Progressing")["reason"] == "ProgressDeadlineExceeded" {
            WorkloadProgress::Stalled
        } else if counts.updated + excluded_pods < existing {
            WorkloadProgress::Updating
        } else if existing == desired && counts.available >= desired {
            WorkloadProgress::Complete
        } else {
            WorkloadProgress::Starting
        };
        let record = LastApplied::of(workload);
        Self {
            metadata: WorkloadMetadata {
                name: meta::name(workload).to_owned(),
                namespace: meta::namespace(workload).to_owned(),
                uid: meta::uid(workload).to_owned(),
                resource_version: meta::resource_version(workload).to_owned(),
                creation_timestamp: meta::creation_timestamp(workload).to_owned(),
                deletion_timestamp: meta::deletion_timestamp(workload).map(str::to_owned),
            },
            set: label(APP_SET_LABEL),
            pool: label(POOL_NAME_LABEL),
            revision: label(REVISION_HASH_LABEL),
            owner: meta::controller(workload).map(|owner| owner.uid),
            updated_at: record.as_ref().and_then(|record| record.updated_at),
            digest: record.map(|record| record.workload),
            replicas: Replicas(desired, existing, counts.ready),
            progress,
        }
    }

    /// Returns whether the workload has the desired spec. A workload written by Yurt-Manager has no [`LastApplied`]
    /// record, so its revision is compared instead.
    pub(super) fn is_current(&self, digest: &str, revision: &str) -> bool {
        self.digest
            .as_ref()
            .map_or(self.revision == revision, |applied| applied == digest)
    }

    pub(super) fn is_ready(&self) -> bool {
        let Replicas(desired, existing, ready) = self.replicas;
        ready == existing && (ready > 0 || desired == 0)
    }
}

/// The name of a new workload. It is derived from the set and the pool, so that a repeated create makes no duplicate.
pub(super) fn name(set: &Value, pool: &str, kind: &str) -> String {
    // A StatefulSet's name plus an 11-character hash suffix is used as a label value, which has at most 63 characters.
    let limit = if kind == "StatefulSet" { 52 } else { 63 };
    let stem = format!("{}-{pool}", meta::name(set)).replace('.', "-");
    template::truncated_name(
        limit,
        &stem,
        &template::digest(&json!([meta::name(set), pool]))[..5],
    )
}

/// A rendered workload, ready to be created.
pub(super) fn new_object(set: &Value, pool: &str, mut rendered: Value, revision: &str) -> Value {
    LastApplied::new(&rendered, revision, None).store_in(&mut rendered);
    meta::set_label(
        ensure_object_at(&mut rendered, &["spec", "template"]),
        REVISION_HASH_LABEL,
        revision,
    );
    rendered["metadata"]["name"] = json!(name(set, pool, meta::kind(&rendered)));
    rendered["metadata"]["namespace"] = json!(meta::namespace(set));
    rendered["metadata"]["ownerReferences"] = json!([OwnerReference::controller_of(set).to_value()]);
    rendered
}

/// Returns the merge patch that updates a live workload to a revision. If the spec is current, only metadata changes.
pub(super) fn update_patch(
    set: &Value,
    live: &Value,
    rendered: &Value,
    revision: &str,
    now: Timestamp,
) -> Value {
    let old = LastApplied::of(live).unwrap_or_default();
    let mut new = LastApplied::new(rendered, revision, old.updated_at);
    let mut patch = json!({"metadata": {"resourceVersion": meta::resource_version(live)}});
    if !ObservedWorkload::of(live).is_current(&new.workload, revision) {
        new.updated_at = Some(now.as_second());
        let mut spec = rendered["spec"].clone();
        if old.pods == new.pods || has_same_pod_template(&live["spec"]["template"], &spec["template"]) {
            // The pods keep the label of the revision that last changed them, and are not restarted.
            spec["template"] = live["spec"]["template"].clone();
        } else {
            meta::set_label(&mut spec["template"], REVISION_HASH_LABEL, revision);
        }
        if !new.sets_replicas && !old.sets_replicas {
            // An autoscaler may own the replica count.
            set_field(&mut spec, "replicas", live["spec"]["replicas"].clone());
        }
        patch["spec"] = merge_diff(&live["spec"], &spec);
        for (field, old_keys) in [("labels", &old.labels), ("annotations", &old.annotations)] {
            let entries = meta::ensure_map(&mut patch["metadata"], field);
            entries.extend(old_keys.iter().map(|key| (key.clone(), Value::Null)));
            entries.extend(
                rendered["metadata"][field]
                    .as_object()
                    .cloned()
                    .unwrap_or_default(),
            );
        }
    }
    new.store_in(&mut patch);
    if !is_controlled_by(live, set) {
        patch["metadata"]["ownerReferences"] = owner_references_with(live, set);
    }
    patch
}

fn has_same_pod_template(live: &Value, rendered: &Value) -> bool {
    let mut live = live.clone();
    meta::ensure_labels(&mut live).remove(REVISION_HASH_LABEL);
    template::canonical_pod(&live) == template::canonical_pod(rendered)
}
