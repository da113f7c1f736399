//! What clusters have when their Subscription gets its first Rollout. It is what can be gone back to, whatever the templates
//! say by then: the same edit may have brought both the Rollout and new content.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::entry::{self, Entry};
use api::{apps, secret};
use serde_json::{Value, json};

use super::View;
use super::member::Member;
use crate::feed::{self, Feed};
use crate::version::Version;

/// The version that is in all clusters that have something, given what is distributed now. `None` if none would make
/// exactly what is there, as where clusters differ by more than overrides do.
pub(super) fn running(
    view: &View<'_>,
    subscription: &Value,
    members: &[Member],
    current: &Version,
) -> Option<Version> {
    let there: Vec<&Member> = members.iter().filter(|it| !it.descriptions.is_empty()).collect();
    let changes = |version: &Version| -> BTreeSet<Feed> {
        let bases = there.iter().filter_map(|it| it.base.as_deref());
        bases.flat_map(|base| (view.changes)(base, version)).collect()
    };
    let first = there.first()?;
    let changed = changes(current);
    if changed.is_empty() {
        return Some(current.clone());
    }
    let version = delivered(subscription, &first.descriptions, current, &changed)?;
    changes(&version).is_empty().then_some(version)
}

/// The version with what a cluster has of the objects that changed. Of an object that only the cluster can read, the parent
/// has none but the new state.
fn delivered(
    subscription: &Value,
    descriptions: &[Arc<Value>],
    current: &Version,
    changed: &BTreeSet<Feed>,
) -> Option<Version> {
    let is_changed = |feed: &Feed| changed.iter().any(|it| it.is_same(feed));
    let now = |feed: &Feed| {
        let mut templates = current.templates();
        templates
            .find(|(it, _)| it.is_same(feed))
            .map(|(_, it)| it.clone())
    };
    let mut templates = Vec::new();
    for description in descriptions {
        let spec = &description["spec"];
        for (index, chart) in spec["charts"].as_array().into_iter().flatten().enumerate() {
            let feed = feed::of_chart(chart);
            let template = if is_changed(&feed) {
                serde_json::from_slice(&secret::decode(&spec["chartRaw"][index])?).ok()?
            } else {
                now(&feed)?
            };
            templates.push((feed, template));
        }
        let manifests = entry::entries(description).filter(|_| spec["charts"].is_null());
        for manifest in manifests {
            let feed = manifest.feed();
            let template = match manifest {
                _ if !is_changed(&feed) => now(&feed)?,
                Entry::Object(object) => {
                    json!({"apiVersion": apps::MANIFESTS.api_version(), "kind": apps::MANIFESTS.kind, "template": object})
                }
                Entry::Reference(_) | Entry::Sealed(_) => return None,
            };
            templates.push((feed, template));
        }
    }
    // What was changed on its way has been already.
    let globalizations = current.globalizations().iter();
    let others = globalizations.filter(|it| !is_changed(&Feed::from_value(&it["spec"]["feed"])));
    Some(Version::made_of(
        subscription,
        templates,
        others.cloned().collect(),
    ))
}
