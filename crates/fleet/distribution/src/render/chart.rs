//! Chart version ranges. The controllers resolve each range once and record the result in the HelmChart's status, so
//! that every cluster gets the same exact version.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::apps::{Globalization, HelmChart, OverrideConfig, OverrideConfigView};
use fleet_api::{chart_version, releases};

use machinery::meta;
use serde_json::{Value, json};

use crate::feed::Feed;
use crate::overrides;

/// The field of the status that holds what the ranges in overrides resolved to.
const OVERRIDE_VERSIONS: &str = "overrideVersions";

/// Returns the ranges with which Globalizations and Localizations override a chart's version.
pub fn override_ranges(policies: &[Arc<Value>], feed: &Feed) -> BTreeSet<String> {
    let all = overrides::sorted(policies, feed)
        .into_iter()
        .flat_map(|it| Globalization::view(it).spec().overrides());
    all.filter_map(range_of).map(|(range, _)| range).collect()
}

/// Returns the range that an override sets as the chart's version, and the override's parsed value.
fn range_of(item: OverrideConfigView<'_>) -> Option<(String, Value)> {
    let text = item.changes_chart().then(|| item.value())?;
    let changes = codec::yaml::parse_one(text).ok()?;
    changes["spec"].get("version")?;
    let range = chart_version::from_spec(&changes).to_owned();
    (!chart_version::is_exact(&range)).then_some((range, changes))
}

/// Returns a Globalization or Localization with its ranges replaced by the versions in a HelmChart's status.
pub fn pin_ranges(policy: &Value, chart: &Value) -> Value {
    let (mut policy, frozen) = (policy.clone(), frozen(chart));
    let all = policy
        .pointer_mut("/spec/overrides")
        .and_then(Value::as_array_mut);
    for item in all.into_iter().flatten() {
        // Ranges are resolved in the chart's own repository only.
        if let Some((range, mut changes)) = range_of(OverrideConfig::view(item))
            && let Some(version) = override_version(&frozen, &range)
            && ["", repository(chart)].contains(&repository(&changes))
        {
            changes["spec"]["version"] = json!(version);
            item["value"] = json!(changes.to_string());
        }
    }
    policy
}

/// Returns `spec.repo` of a HelmChart.
pub(crate) fn repository(chart: &Value) -> &str {
    HelmChart::view(chart).spec().options().repo()
}

/// Returns a HelmChart pinned to the versions resolved so far, so that it no longer counts as pending.
pub fn frozen(chart: &Value) -> Value {
    let mut frozen = chart.clone();
    if let Some(version) = chart_version::resolved(chart) {
        frozen["spec"]["version"] = json!(version);
    }
    if is_stale(chart) {
        frozen["status"] = Value::Null;
    }
    meta::ensure_metadata(&mut frozen).remove("generation");
    frozen
}

/// Copies the part of a [`frozen`] chart's status that rendering needs into its stripped `content`.
pub(crate) fn copy_resolved_versions(frozen: &Value, content: &mut Value) {
    let versions = HelmChart::view(frozen).status().override_versions();
    if !versions.is_empty() {
        content["status"] = json!({OVERRIDE_VERSIONS: versions.json()});
    }
}

/// Returns whether a chart's own range, or that of one of its variants, has yet to be resolved.
pub(crate) fn is_pending(chart: &Value) -> bool {
    meta::generation(chart) > 0 && chart_version::is_pending(chart)
        || releases::ranges(chart)
            .keys()
            .any(|it| is_override_pending(chart, it))
}

/// Replaces the range of a root's chart by the version that its `stored` HelmChart has for it.
pub(crate) fn pin_variant(variant: &mut Value, stored: &Value) {
    let Some(key) = releases::range_key(variant) else {
        return;
    };
    // An undo has pinned it.
    let spec = releases::ranges(stored).remove(&key).unwrap_or_default();
    let pinned = spec["version"].as_str().filter(|it| chart_version::is_exact(it));
    if let Some(version) = pinned.or(override_version(stored, &key)) {
        variant["spec"]["version"] = json!(version);
    }
}

/// Returns whether an override's range has yet to be resolved. Clusternet's CRD does not track such ranges.
pub(crate) fn is_override_pending(chart: &Value, range: &str) -> bool {
    let status = HelmChart::view(chart).status();
    let is_tracked = status.observed_generation().is_some() || !status.is_checked();
    meta::generation(chart) > 0
        && is_tracked
        && (is_stale(chart) || status.override_versions().at(range).is_none())
}

/// Returns the version that an override's range resolved to in a [`frozen`] chart.
pub(crate) fn override_version<'a>(frozen: &'a Value, range: &str) -> Option<&'a str> {
    HelmChart::view(frozen)
        .status()
        .override_versions()
        .at(range)
        .filter(|it| !it.is_empty())
}

pub(crate) fn resolving_message(feed: &Feed, range: &str) -> String {
    match range {
        "" => format!("resolving the latest version of {feed}"),
        range => format!("resolving the version range {range:?} of {feed}"),
    }
}

fn is_stale(chart: &Value) -> bool {
    let (observed, generation) = (
        HelmChart::view(chart).status().observed_generation(),
        meta::generation(chart),
    );
    generation > 0 && observed.is_some_and(|observed| observed != generation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed;
    use crate::overrides::{Applied, Overrides};
    use crate::revision::version::Version;

    fn web() -> Feed {
        fleet_api::apps::ChartReference::view(&json!({"namespace": "team", "name": "web"})).feed()
    }

    fn chart(version: &str, status: &Value) -> Value {
        json!({"kind": "HelmChart", "metadata": {"namespace": "team", "name": "web", "generation": 2},
            "spec": {"repo": "https://a", "chart": "web", "version": version, "targetNamespace": "web"}, "status": status})
    }

    fn policies(change: &str) -> Vec<Arc<Value>> {
        let item = json!({"name": "o", "type": "Helm", "overrideChart": true, "value": change});
        vec![Arc::new(
            json!({"metadata": {"name": "g"}, "spec": {"feed": web().to_value(), "overrides": [item]}}),
        )]
    }

    /// Returns the version that a cluster gets directly and through a Rollout, or `None` while it is pending.
    fn delivered(chart: &Value, change: &str) -> [Option<String>; 2] {
        let globalizations = policies(change);
        let render = |chart: &Value| {
            let overrides = Overrides {
                globalizations: &globalizations,
                ..Overrides::default()
            };
            let (_, rendered) = overrides::chart(&overrides, &web(), chart, &mut Applied::default()).ok()?;
            assert_eq!(rendered.get("status"), None);
            Some(chart_version::from_spec(&rendered).to_owned())
        };
        let subscription = json!({"spec": {"feeds": [web().to_value()]}});
        let version =
            Version::current(&subscription, &|_| Some(Arc::new(chart.clone())), &globalizations).ok();
        [
            render(chart).filter(|_| feed::blocker(&web(), Some(chart)).is_none()),
            version.and_then(|version| render(version.templates().next()?.1)),
        ]
    }

    #[test]
    fn delivers_a_pinned_version_regardless_of_status() {
        let resolved =
            json!({"phase": "Found", "observedGeneration": 2, "overrideVersions": {"^2": "2.1.0"}});
        let pinned = pin_ranges(&policies("spec: {version: ^2}")[0], &chart("^1", &resolved));
        let pinned = pinned["spec"]["overrides"][0]["value"].as_str().unwrap();
        for status in [
            json!({"phase": "Found", "observedGeneration": 1, "version": "9.0.0"}),
            json!({"phase": "NotFound", "observedGeneration": 2, "reason": "withdrawn"}),
            json!({"phase": "NotFound", "reason": "withdrawn"}),
            json!({"observedGeneration": 2, "reason": "connection refused"}),
        ] {
            for (change, expected) in [("", "1.0.0"), (pinned, "2.1.0")] {
                let expected = Some(expected.to_owned());
                let actual = delivered(&chart("1.0.0", &status), change);
                assert_eq!(actual, [expected.clone(), expected], "{status} {change}");
            }
        }
    }

    #[test]
    fn every_cluster_gets_the_version_that_a_range_resolved_to() {
        let found = json!({"phase": "Found", "observedGeneration": 2, "version": "1.4.0",
            "overrideVersions": {"^2": "2.1.0", "^9": "", "": "3.0.0"}});
        let mut stale = found.clone();
        stale["observedGeneration"] = json!(1);
        let absent = json!({"phase": "NotFound", "observedGeneration": 2, "reason": "no such version"});
        for (version, status, change, expected) in [
            ("^1", &found, "", Some("1.4.0")),
            ("^1", &Value::Null, "", None),
            ("^1", &stale, "", None),
            ("^1", &absent, "", Some("^1")),
            ("1.0.0", &Value::Null, "", Some("1.0.0")),
            ("1.0.0", &stale, "", Some("1.0.0")),
            ("^1", &found, "spec: {repo: 'oci://mirror'}", Some("1.4.0")),
            ("^1", &found, "spec: {version: 2.0.0}", Some("2.0.0")),
            ("^1", &found, "spec: {version: ^2}", Some("2.1.0")),
            ("^1", &found, "spec: {version: null}", Some("3.0.0")),
            ("^1", &found, "spec: {version: ^9}", Some("^9")),
            (
                "^1",
                &found,
                "spec: {version: ^2, repo: 'oci://other'}",
                Some("^2"),
            ),
            ("^1", &found, "spec: {version: ^3}", None),
            ("1.0.0", &stale, "spec: {version: ^2}", None),
            (
                "^1",
                &json!({"phase": "Found"}),
                "spec: {version: ^2}",
                Some("^2"),
            ),
            ("^1", &found, "spec: {version: 1.2}", None),
        ] {
            let expected = expected.map(str::to_owned);
            assert_eq!(
                delivered(&chart(version, status), change),
                [expected.clone(), expected],
                "{version} {status} {change}"
            );
        }
    }
}
