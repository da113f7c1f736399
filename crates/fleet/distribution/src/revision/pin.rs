//! Pins the version ranges of a revision's charts to the versions that they resolved to.

use fleet_api::apps::{Globalization, HelmChart};
use fleet_api::overrides::Override;
use fleet_api::{chart_version, releases};
use serde_json::{Value, json};

use super::Content;
use crate::feed::Feed;
use crate::render::chart;

/// Returns the parts of a HelmChart that say what its version ranges have resolved to.
pub fn resolution(feed: &Feed, chart: &Value) -> Value {
    let frozen = chart::frozen(chart);
    let options = HelmChart::view(&frozen).spec().options();
    let mut resolution =
        json!({"feed": feed.to_value(), "spec": {"repo": options.repo(), "version": options.version()}});
    chart::copy_resolved_versions(&frozen, &mut resolution);
    resolution
}

/// Returns a HelmChart or an override with exact versions in place of its ranges.
pub(super) fn pinned(object: &Value, resolutions: &[Value]) -> Value {
    if fleet_api::overrides::is_override(object) {
        return pinned_override(object, resolutions);
    }
    let id = Feed::from_object(object);
    let is_override = fleet_api::overrides::resource_of(&id).is_some();
    let feed = if is_override {
        Globalization::view(object).target()
    } else {
        id
    };
    let mut object = object.clone();
    match resolutions
        .iter()
        .find(|it| Feed::from_value(&it["feed"]).is_same(&feed))
    {
        Some(resolved) if is_override => object = chart::pin_ranges(&object, resolved),
        Some(resolved) => {
            let mut ranges = releases::ranges(&object);
            for (key, spec) in &mut ranges {
                if let Some(version) = chart::override_version(resolved, key) {
                    spec["version"] = json!(version);
                }
            }
            releases::set_ranges(&mut object, ranges);
            let [written, resolved] = [&object, resolved].map(chart_version::from_spec);
            if chart_version::is_exact(resolved) && !chart_version::is_exact(written) {
                object["spec"]["version"] = json!(resolved);
            }
        }
        None => {}
    }
    object
}

fn pinned_override(object: &Value, resolutions: &[Value]) -> Value {
    let feeds = Vec::from_iter(resolutions.iter().map(|it| Feed::from_value(&it["feed"])));
    let exact = || {
        let range = Override::view(object).spec().version()?.trim();
        let target = crate::overrides::scoped::check(object, &feeds).ok()?;
        chart::override_version(&resolutions[feeds.iter().position(|it| it == target)?], range)
    };
    let mut pinned = object.clone();
    if let Some(version) = exact() {
        pinned["spec"]["version"] = json!(version);
    }
    pinned
}

/// Pins the version ranges of a revision, since by now they may resolve to the bad version. An object that needs no
/// write keeps its range.
pub fn pin(content: &mut Content, live: &Content) {
    let overrides = content
        .overrides
        .iter_mut()
        .chain(&mut content.other_overrides)
        .flatten();
    for object in overrides.chain(&mut content.templates) {
        let exact = pinned(object, &content.resolved);
        if live.find(object) != Some(object) || pinned(object, &live.resolved) != exact {
            *object = exact;
        }
    }
}
