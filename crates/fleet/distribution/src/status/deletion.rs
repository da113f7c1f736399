//! Explains what a terminating Subscription is waiting for.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::{Description, DescriptionPhase};
use fleet_api::{annotations, finalizers, labels, reasons};
use machinery::meta;
use serde_json::Value;

use super::causes::Causes;
use super::{View, health, report};
use crate::dividing::moves::{self, ReplicaCounts};

/// Returns the message for its conditions, or `None` if nothing blocks the deletion.
pub(super) fn waiting_message(view: &View<'_>) -> Option<String> {
    let counts = moves::by_namespace(view.descriptions);
    let bases: BTreeMap<&str, &Arc<Value>> = view.bases.iter().map(|it| (meta::namespace(it), it)).collect();
    if bases.is_empty() {
        return foreign_finalizers(view.subscription).map(|cause| format!("waiting for deletion: {cause}"));
    }
    let mut causes = Causes::default();
    for (namespace, base) in &bases {
        let own = counts.get(namespace).into_iter().flatten();
        let cause = own
            .copied()
            .map(ReplicaCounts::description)
            .map(|it| description_cause(it))
            .next();
        let dependent = meta::annotation(base, annotations::BLOCKED).filter(|_| cause.is_some());
        let cause = dependent
            .map(str::to_owned)
            .or(cause)
            .or_else(|| foreign_finalizers(base));
        let cluster = meta::label(base, labels::CLUSTER_NAME).unwrap_or(namespace);
        causes.add(cause.as_deref().unwrap_or("its Base is not deleted yet"), cluster);
    }
    Some(format!("waiting for deletion in {}", causes.to_text(bases.len())))
}

fn description_cause(description: &Value) -> String {
    if !meta::has_finalizer(description, finalizers::APP)
        && let Some(cause) = foreign_finalizers(description)
    {
        return cause;
    }
    let status = Description::view(description).status();
    let applied = health::condition(status.json(), reasons::APPLIED)
        .filter(|_| status.phase() == DescriptionPhase::Uninstalling);
    let message = applied
        .and_then(|it| it["message"].as_str())
        .filter(|text| !text.is_empty());
    message.map_or_else(
        || "the cluster has not confirmed that its objects are removed".to_owned(),
        |message| report::without_namespace(description, message),
    )
}

fn foreign_finalizers(object: &Value) -> Option<String> {
    let foreign: Vec<&str> = meta::finalizers(object)
        .filter(|it| *it != finalizers::APP)
        .collect();
    let (kind, name) = (meta::kind(object), meta::name(object));
    (!foreign.is_empty()).then(|| format!("{kind} {name} has finalizer {}", foreign.join(", ")))
}
