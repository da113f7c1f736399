//! Explains what a terminating Subscription is waiting for.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::{Description, DescriptionPhase};
use fleet_api::cause::{Message, Reason};
use fleet_api::{finalizers, reasons};
use machinery::meta;
use serde_json::Value;

use super::causes::Causes;
use super::{View, health, report};
use crate::dividing::moves;
use crate::rows::{BaseRow, DescriptionState};

/// Returns the message for its conditions, or `None` if nothing blocks the deletion.
pub(super) fn waiting_message(view: &View<'_>) -> Option<String> {
    let descriptions = moves::by_namespace(view.descriptions);
    let bases: BTreeMap<&str, &Arc<BaseRow>> = view.bases.iter().map(|it| (&*it.namespace, it)).collect();
    if bases.is_empty() {
        return foreign_finalizers(view.subscription).map(|cause| format!("waiting for deletion: {cause}"));
    }
    let mut causes = Causes::default();
    for (namespace, base) in &bases {
        let cause = match descriptions.get(namespace).and_then(|it| it.first()) {
            Some(row) => match (&base.blocked, &row.state.notices.deletion) {
                (Some(blocked), _) => blocked.to_string(),
                (None, Some(message)) => message.to_string(),
                (None, None) => "the cluster has not confirmed that its objects are removed".to_owned(),
            },
            None => base
                .finalizers
                .as_deref()
                .unwrap_or("its Base is not deleted yet")
                .to_owned(),
        };
        causes.add(&cause, &base.cluster);
    }
    Some(format!("waiting for deletion in {}", causes.to_text(bases.len())))
}

/// Returns what a Description's deletion is known to wait for.
pub(super) fn description_cause(description: &Value) -> Option<Message> {
    if fleet_api::pause::in_effect(description).is_some() {
        return Some(Reason::Paused.into());
    }
    if !meta::has_finalizer(description, finalizers::APP)
        && let Some(cause) = foreign_finalizers(description)
    {
        return Some(Reason::Other(cause).into());
    }
    let status = Description::view(description).status();
    let applied = health::condition(status.json(), reasons::APPLIED)
        .filter(|_| status.phase() == DescriptionPhase::Uninstalling);
    let message = applied
        .and_then(|it| it["message"].as_str())
        .filter(|text| !text.is_empty());
    let text = report::without_namespace(description, message?);
    report::reported(description).or(Some(Message::Text(text)))
}

/// Returns why the last charts that have left a cluster's content are not uninstalled yet.
pub(super) fn pending_uninstall(descriptions: &[&DescriptionState]) -> Option<Message> {
    let leaving = descriptions.iter().find(|it| it.is_deleting && it.is_helm)?;
    let cause = leaving.notices.deletion.clone();
    Some(cause.unwrap_or_else(|| Reason::Other("its releases are being uninstalled".to_owned()).into()))
}

/// Names the finalizers that others have put on an object.
pub(crate) fn foreign_finalizers(object: &Value) -> Option<String> {
    let foreign: Vec<&str> = meta::finalizers(object)
        .filter(|it| *it != finalizers::APP)
        .collect();
    let (kind, name) = (meta::kind(object), meta::name(object));
    (!foreign.is_empty()).then(|| format!("{kind} {name} has finalizer {}", foreign.join(", ")))
}
