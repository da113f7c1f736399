//! Determines the version that the clusters run when their Subscription gets its first Rollout. It is the rollback
//! target and may differ from the templates, because one edit can add both the Rollout and new content.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::entry::{self, Entry};
use fleet_api::{apps, secret};
use serde_json::{Value, json};

use super::View;
use super::member::Member;
use crate::feed::Feed;
use crate::revision::version::Version;

/// How many revisions are tried before the version is rebuilt from a cluster's Descriptions.
const RECENT_REVISIONS: usize = 2;

/// Returns the version that runs in all clusters that have Descriptions. Returns `None` if no version reproduces them
/// exactly, for example because they differ by more than their overrides.
pub(super) fn running_version(
    view: &View<'_>,
    subscription: &Value,
    members: &[Member],
    current: &Version,
) -> Option<Version> {
    let deployed: Vec<&Member> = members.iter().filter(|it| !it.descriptions.is_empty()).collect();
    let changed_feeds = |version: &Version| -> BTreeSet<Feed> {
        let bases = deployed.iter().filter_map(|it| it.base.as_deref());
        bases
            .flat_map(|base| (view.changed_feeds)(base, version))
            .collect()
    };
    let first = deployed.first()?;
    let changed = changed_feeds(current);
    if changed.is_empty() {
        return Some(current.clone());
    }
    let recent = view
        .history
        .iter()
        .filter(|it| it.0 != current.name())
        .take(RECENT_REVISIONS);
    let mut recent =
        recent.filter_map(|it| Version::load(&it.0, subscription, &|name| view.secret(name)).ok());
    if let Some(version) = recent.find(|it| changed_feeds(it).is_empty()) {
        return Some(version);
    }
    let descriptions = Vec::from_iter(first.descriptions.iter().filter_map(|it| (view.description)(it)));
    let version = reconstruct(view, subscription, &descriptions, current, &changed)?;
    changed_feeds(&version).is_empty().then_some(version)
}

/// Builds a version from one cluster's copies of the changed objects. That fails for a sealed object, whose previous
/// content the hub cannot read.
fn reconstruct(
    view: &View<'_>,
    subscription: &Value,
    descriptions: &[Arc<Value>],
    current: &Version,
    changed: &BTreeSet<Feed>,
) -> Option<Version> {
    let is_changed = |feed: &Feed| changed.iter().any(|it| it.is_same(feed));
    let current_template = |feed: &Feed| {
        let mut templates = current.templates();
        templates
            .find(|(it, _)| it.is_same(feed))
            .map(|(_, it)| it.clone())
    };
    let to_template = |object: Value| json!({"apiVersion": apps::MANIFESTS.api_version(), "kind": apps::MANIFESTS.kind, "template": object});
    let mut templates = Vec::new();
    for description in descriptions {
        let spec = Description::view(description).spec();
        for (index, chart) in spec.charts().iter().enumerate() {
            let feed = chart.feed();
            let template = if is_changed(&feed) {
                serde_json::from_slice(&secret::decode(spec.chart_raw().at(index))?).ok()?
            } else {
                current_template(&feed)?
            };
            templates.push((feed, template));
        }
        let manifests = entry::entries(description).filter(|_| !spec.charts().is_present());
        for manifest in manifests {
            let feed = manifest.feed();
            let template = match manifest {
                _ if !is_changed(&feed) => current_template(&feed)?,
                Entry::Object(object) => to_template(object),
                // Asks for all of them before it gives up.
                Entry::Reference(reference) => (view.payload)(&reference).map_or(Value::Null, to_template),
                Entry::Sealed(_) => return None,
            };
            templates.push((feed, template));
        }
    }
    // An archive is not among a Description's entries.
    let is_incomplete = |(feed, it): &(Feed, Value)| {
        it.is_null() || feed.is_chart() && fleet_api::chart_archive::archive_of(it).is_some()
    };
    if templates.iter().any(is_incomplete) {
        return None;
    }
    // The delivered objects already have their overrides applied.
    let globalizations = current.globalizations().iter();
    let others = globalizations.filter(|it| !is_changed(&fleet_api::apps::Globalization::view(it).target()));
    Some(Version::from_parts(
        subscription,
        templates,
        others.cloned().collect(),
    ))
}
