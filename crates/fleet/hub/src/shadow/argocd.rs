//! Keeps Argo CD, which takes the templates endpoint for a cluster, from harming the fleet or failing on it.

use fleet_api::annotations::{ALLOW_ARGOCD_MANAGER, KUBECTL_LAST_APPLIED};
use fleet_api::apps::{BASES, DESCRIPTIONS, HELM_RELEASES, MANIFESTS};
use fleet_api::payloads::PAYLOADS;
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, meta};
use serde_json::{Value, json};

use super::Context;

/// Refuses the first request of `argocd cluster add`, which would deliver a cluster-admin account and its token.
pub(super) fn refuse_manager(ctx: &Context<'_>, object: &Value) -> Result<(), ApiError> {
    let is_manager = (meta::kind(object), ctx.namespace(), meta::name(object))
        == ("ServiceAccount", "kube-system", "argocd-manager");
    let is_intended = meta::annotation(object, KUBECTL_LAST_APPLIED).is_some()
        || meta::annotation(object, ALLOW_ARGOCD_MANAGER) == Some("true");
    match ctx.scope().filter(|_| is_manager && !is_intended) {
        Some(scope) => Err(ApiError::bad_request(format!(
            "`argocd cluster add` would deliver ServiceAccount kube-system/argocd-manager, with cluster-admin permissions, to every \
             cluster of subscription {:?}; register this endpoint with a cluster Secret instead, or annotate the ServiceAccount with \
             {ALLOW_ARGOCD_MANAGER}=true to deliver it",
            scope.key
        ))),
        None => Ok(()),
    }
}

/// Returns the verbs to advertise for a kind that the hub generates. Argo CD caches every kind that has `list` and `watch`, and
/// would prune the objects that have copied its tracking label. kubectl lists and watches them regardless.
pub(super) fn verbs_of_generated(resource: &ApiResource) -> Option<&'static [&'static str]> {
    [MANIFESTS, BASES, DESCRIPTIONS, HELM_RELEASES, PAYLOADS]
        .contains(resource)
        .then_some(&["create", "delete", "get", "patch", "update"])
}

/// Returns whether a request is Argo CD's. The manager of a read is its user agent.
pub(super) fn is_client(ctx: &Context<'_>) -> bool {
    ctx.manager().starts_with("argocd")
}

/// Drops the status fields that the fleet adds to a kind for kstatus. Argo CD's server-side diff parses objects by their schema.
pub(super) fn prune_status(schema: &Schema, object: &mut Value) {
    let mut pruned = json!({"status": object["status"]});
    schema.prune(&mut pruned);
    builtin_kinds::set_field(object, "status", pruned["status"].take());
}
