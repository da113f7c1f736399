//! The PVC protection controller: keeps a deleted PersistentVolumeClaim while a scheduled pod uses it.
//!
//! This controller also adds the finalizer, so a control plane that does not run it has no claims that wait for it.

use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::action::Action;
use crate::snapshot::{CLAIMS, Snapshot, is_terminating, name, namespace, text};

pub(crate) const FINALIZER: &str = "kubernetes.io/pvc-protection";

pub(crate) fn plan(snapshot: &Snapshot, actions: &mut Vec<Action>) {
    for claim in &snapshot.claims {
        let is_protected = meta::has_finalizer(claim, FINALIZER);
        let others = meta::finalizers(claim).filter(|finalizer| *finalizer != FINALIZER);
        let is_user = |pod: &Value| !text(pod, "/spec/nodeName").is_empty() && mounts(pod, claim);
        if !is_terminating(claim) && !is_protected {
            actions.push(patch_metadata(
                claim,
                "finalizers",
                others.chain([FINALIZER]).collect(),
            ));
        } else if is_terminating(claim) && is_protected && !snapshot.pods.iter().any(|pod| is_user(pod)) {
            actions.push(patch_metadata(claim, "finalizers", others.collect()));
        }
    }
}

pub(crate) fn mounts(pod: &Value, claim: &Value) -> bool {
    namespace(pod) == namespace(claim)
        && items(&pod["spec"]["volumes"])
            .any(|volume| volume["persistentVolumeClaim"]["claimName"] == name(claim))
}

/// Replaces a list in a claim's metadata, unless the claim has changed since the snapshot.
pub(crate) fn patch_metadata(claim: &Value, field: &str, list: Value) -> Action {
    Action::Patch {
        resource: &CLAIMS,
        namespace: Some(namespace(claim).to_owned()),
        name: name(claim).to_owned(),
        subresource: None,
        patch: json!({"metadata": {"resourceVersion": meta::resource_version(claim), field: list}}),
    }
}
