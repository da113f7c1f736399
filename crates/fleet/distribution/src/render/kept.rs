//! Records on a Description the removed objects that are annotated `keep`, in case the member has not seen the
//! annotation.
//!
//! The deployer reads `keep` from the live object. A user can annotate a template and remove it before a debounce
//! period ends, a wave starts or an offline member returns, so the annotation may never be applied.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::annotations::KEEP;
use fleet_api::apps::Manifest;
use fleet_api::apps::{Deployer, Description, DescriptionSpec, DescriptionSpecView};
use fleet_api::data::{is_annotated, is_marked};
use fleet_api::entry::Entry;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::feed::Feed;

/// On a Description: the removed objects and charts that must not be deleted, as a JSON list of feeds.
pub const ANNOTATION: &str = "apps.tombolo.io/kept-objects";

/// Returns a stand-in for the Manifest or HelmChart of an object that must be kept.
pub(crate) fn annotated_template() -> Arc<Value> {
    let metadata = json!({"annotations": {KEEP: "true"}});
    Arc::new(json!({"metadata": metadata, "template": {"metadata": metadata}}))
}

/// Returns the feeds in a Description's annotation.
pub fn listed(description: &Value) -> Vec<Feed> {
    let feeds = meta::annotation(description, ANNOTATION).and_then(|text| serde_json::from_str(text).ok());
    items(&feeds.unwrap_or_default()).map(Feed::from_value).collect()
}

/// Returns the annotation for a Description that is updated to the spec `desired`, or deleted if that is null.
pub(crate) fn annotation(
    current: &Value,
    desired: &Value,
    template: &dyn Fn(&Feed) -> Option<Arc<Value>>,
) -> Option<String> {
    let (description, desired) = (Description::view(current), DescriptionSpec::view(desired));
    let is_applied = description.is_success() && description.is_observed();
    let mut kept: BTreeSet<Feed> = listed(current).into_iter().filter(|_| !is_applied).collect();
    for (feed, is_rendered) in removed_entries(description.spec(), desired) {
        let is_template_annotated = || {
            template(&feed).is_some_and(|it| {
                if feed.is_chart() {
                    is_annotated(&it)
                } else {
                    is_marked(Manifest::view(&it).template())
                }
            })
        };
        let may_be_unseen = match is_rendered {
            Some(true) => !is_applied,
            Some(false) | None => is_template_annotated(),
        };
        if may_be_unseen {
            kept.insert(feed);
        }
    }
    if !kept.is_empty() {
        for (feed, _) in removed_entries(desired, description.spec()) {
            kept.remove(&feed);
        }
    }
    (!kept.is_empty()).then(|| json!(kept.iter().map(Feed::to_value).collect::<Vec<_>>()).to_string())
}

/// Returns the entries of `spec` that `other` lacks, each with whether it is annotated (`None` if it is sealed).
fn removed_entries(
    spec: DescriptionSpecView<'_>,
    other: DescriptionSpecView<'_>,
) -> Vec<(Feed, Option<bool>)> {
    let is_helm = spec.deployer() == Deployer::Helm;
    let [entries, others] = [spec, other].map(|it| if is_helm { it.chart_raw() } else { it.raw() });
    let others = BTreeSet::from_iter(others.iter().map(Value::as_str));
    let changed = entries
        .iter()
        .enumerate()
        .filter(|(_, raw)| !others.contains(&raw.as_str()));
    let read = |(index, raw): (usize, &Value)| {
        let entry = Entry::read(raw).ok()?;
        let feed = if is_helm {
            spec.charts().at(index).feed()
        } else {
            entry.feed()
        };
        Some((feed, entry.into_visible().map(|it| is_annotated(&it))))
    };
    changed.filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(keep: bool) -> Value {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data", "annotations": {KEEP: keep.to_string()}}})
    }

    fn spec(claims: &[Value]) -> Value {
        json!({"raw": claims.iter().map(|it| Entry::Object(it.clone()).to_raw()).collect::<Vec<_>>()})
    }

    #[test]
    fn lists_objects_removed_before_keep_was_applied() {
        for (case, rendered, observed, in_template, desired, expected) in [
            ("never kept", false, 1, false, Value::Null, false),
            ("applied", true, 2, true, Value::Null, false),
            ("not rendered", false, 2, true, Value::Null, true),
            ("not applied", true, 1, false, spec(&[]), true),
            ("being rendered", false, 2, true, spec(&[claim(true)]), false),
            ("keep removed", true, 1, false, spec(&[claim(false)]), false),
        ] {
            let mut current = json!({"metadata": {"generation": 2}, "spec": spec(&[claim(rendered)]),
                "status": {"phase": "Success", "observedGeneration": observed}});
            let template = |_: &Feed| Some(Arc::new(json!({"template": claim(in_template)})));
            let text = annotation(&current, &desired, &template);
            assert_eq!(text.is_some(), expected, "{case}");
            // The annotation survives further edits until the member has applied one.
            current["metadata"] = json!({"generation": 3, "annotations": {ANNOTATION: text}});
            current["spec"] = spec(&[]);
            assert_eq!(annotation(&current, &spec(&[]), &|_| None), text, "{case}");
            current["status"]["observedGeneration"] = json!(3);
            assert_eq!(annotation(&current, &spec(&[]), &|_| None), None, "{case}");
        }
    }
}
