//! The history of `spec.workload` in ControllerRevisions, in the form that Yurt-Manager writes and reads.

use std::sync::Arc;

use edge_api::app_set::{Workload, YurtAppSet};
use edge_api::builtin::CONTROLLER_REVISIONS;
use edge_api::keys::APP_SET_LABEL;
use edge_api::view::unsigned;
use machinery::meta::{self, OwnerReference};
use machinery::reconcile::Action;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::render::Template;
use crate::template;
use crate::upgrade::{is_controlled_by, owner_references_with};

pub(super) const DEFAULT_HISTORY_LIMIT: u64 = 10;

/// Hashes a `spec.workload`, ignoring the empty Go fields that Yurt-Manager adds when it saves one.
pub(super) fn digest(workload: &Value) -> String {
    let parsed = Workload::deserialize(workload).unwrap_or_default();
    let Some(template) = Template::of(&parsed.workload_template) else {
        return template::digest(workload);
    };
    let object = template::with_defaults(&template.resource, template.object().clone());
    template::digest(&json!([object, parsed.workload_tweaks]))
}

/// Returns the `spec.workload` that a ControllerRevision has saved.
pub(super) fn workload(revision: &Value) -> &Value {
    YurtAppSet::view(&revision["data"]).spec().workload().json()
}

/// Projects a ControllerRevision for the informer cache, replacing its data with a digest.
pub fn project_revision(revision: Value) -> Value {
    let metadata = &revision["metadata"];
    json!({
        "metadata": {
            "name": metadata["name"], "namespace": metadata["namespace"], "uid": metadata["uid"],
            "resourceVersion": metadata["resourceVersion"], "ownerReferences": metadata["ownerReferences"],
        },
        "set": meta::label(&revision, APP_SET_LABEL),
        "revision": revision["revision"],
        "digest": digest(workload(&revision)),
    })
}

/// Returns the name of the current revision, and the ControllerRevision writes. The writes save the current revision
/// and prune old ones, except those in `in_use`.
pub(super) fn plan(
    set: &Value,
    digest: &str,
    revisions: &[Arc<Value>],
    in_use: &[&str],
) -> (String, Vec<Action>) {
    let spec = YurtAppSet::view(set).spec();
    let number = |revision: &Value| revision["revision"].as_i64().unwrap_or_default();
    let mut history: Vec<&Value> = revisions.iter().map(Arc::as_ref).collect();
    history.retain(|revision| is_controlled_by(revision, set) || meta::controller(revision).is_none());
    history.sort_by_key(|revision| (number(revision), meta::name(revision)));
    let next_number = history.last().map_or(1, |newest| number(newest) + 1);
    let mut actions = Vec::new();
    let name = if let Some(index) = history.iter().rposition(|revision| revision["digest"] == digest) {
        let current = history.remove(index);
        let mut patch = json!({"metadata": {"resourceVersion": meta::resource_version(current)}});
        let (is_rollback, is_orphan) = (index < history.len(), !is_controlled_by(current, set));
        if is_rollback {
            patch["revision"] = json!(next_number);
        }
        if is_orphan {
            patch["metadata"]["ownerReferences"] = owner_references_with(current, set);
        }
        if is_rollback || is_orphan {
            actions.push(Action::patch(&CONTROLLER_REVISIONS, current, patch));
        }
        meta::name(current).to_owned()
    } else {
        // The name becomes a label value.
        let name = template::truncated_name(63, meta::name(set), digest);
        let mut revision = json!({
            "apiVersion": "apps/v1", "kind": "ControllerRevision",
            "metadata": {
                "name": name, "namespace": meta::namespace(set), "labels": set["metadata"]["labels"],
                "ownerReferences": [OwnerReference::controller_of(set).to_value()],
            },
            "revision": next_number,
            "data": {"spec": {"workload": spec.workload().json()}},
        });
        revision["data"]["spec"]["workload"]["$patch"] = json!("replace");
        meta::set_label(&mut revision, APP_SET_LABEL, meta::name(set));
        actions.push(Action::Create {
            resource: CONTROLLER_REVISIONS,
            object: revision,
        });
        name
    };
    history.retain(|revision| is_controlled_by(revision, set));
    let limit = unsigned(spec.revision_history_limit()).unwrap_or(DEFAULT_HISTORY_LIMIT);
    let excess = (history.len() + 1).saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    let unused = history
        .into_iter()
        .take(excess)
        .filter(|revision| !in_use.contains(&meta::name(revision)));
    actions.extend(unused.map(|revision| Action::delete(&CONTROLLER_REVISIONS, revision)));
    (name, actions)
}
