//! Compares two revisions.

use std::collections::BTreeMap;

use fleet_api::apps::HelmChart;
use fleet_api::releases;
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::Content;
use super::version::Version;
use crate::directories;
use crate::feed::Feed;

/// A template or override in two states. `None` where it is absent.
#[derive(Debug, Clone, PartialEq)]
pub struct ObjectChange {
    pub feed: Feed,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

impl ObjectChange {
    pub fn verb(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "added",
            (_, None) => "removed",
            _ => "changed",
        }
    }

    /// Such as `changed Deployment shop/web (nginx:1.29)`.
    pub fn summary(&self) -> String {
        if let Some(subject) = directories::describe_input(self) {
            return format!("{} {subject}", self.verb());
        }
        let [old, new] = [&self.before, &self.after].map(|template| {
            let containers = template
                .iter()
                .flat_map(|it| items(&it["spec"]["template"]["spec"]["containers"]));
            Vec::from_iter(containers.filter_map(|it| it["image"].as_str()))
        });
        if new.is_empty() || new == old {
            return format!("{} {}", self.verb(), self.feed);
        }
        format!("{} {} ({})", self.verb(), self.feed, new.join(", "))
    }
}

/// Compares two contents.
pub fn changes(before: &Content, after: &Content) -> Vec<ObjectChange> {
    let identity = |object: &Value| Feed::from_object(object).identity_text();
    let [old, new] =
        [before, after].map(|content| BTreeMap::from_iter(content.objects().map(|it| (identity(it), it))));
    let change = |object: &Value| ObjectChange {
        feed: Feed::from_object(object),
        before: old.get(&identity(object)).copied().cloned(),
        after: new.get(&identity(object)).copied().cloned(),
    };
    let written = after.objects().filter(|it| old.get(&identity(it)) != Some(it));
    let removed = before.objects().filter(|it| !new.contains_key(&identity(it)));
    written.chain(removed).map(change).collect()
}

/// Describes the differences of two versions that are not among the `written` changes: other Globalizations, the values
/// that Overrides take from Secrets and ConfigMaps, and what version ranges resolve to.
pub(super) fn indirect(before: &Version, after: &Version, written: &[ObjectChange]) -> Vec<String> {
    let [old, new] = [before, after].map(|version| {
        let policies = version.globalizations().iter();
        let policies = policies.map(|it| ((meta::kind(it), meta::name(it)), (&it["spec"], None)));
        let charts = version.templates().filter(|it| it.0.is_chart());
        let charts = charts.map(|(feed, chart)| {
            let followed = releases::is_translated(chart)
                .then(|| HelmChart::view(chart).status().override_versions().json());
            (
                (feed.kind.as_str(), feed.name.as_str()),
                (&chart["spec"], followed),
            )
        });
        BTreeMap::from_iter(policies.chain(charts))
    });
    let removed = old.keys().filter(|it| !new.contains_key(it));
    let differing = new.keys().filter(|it| old.get(it) != new.get(it)).chain(removed);
    let is_listed = |(kind, name): &(&str, &str)| {
        written
            .iter()
            .any(|it| it.feed.kind == *kind && it.feed.name == *name)
    };
    let describe = |key @ (kind, name): &(&str, &str)| match (old.contains_key(key), new.contains_key(key)) {
        (false, _) => format!("added {kind} {name}"),
        (_, false) => format!("removed {kind} {name}"),
        _ if *kind == fleet_api::overrides::OVERRIDES.kind => format!("changed the values of {kind} {name}"),
        _ => format!("changed {kind} {name}"),
    };
    differing.filter(|it| !is_listed(it)).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_version_in_the_range_of_a_variant_is_a_change() {
        let [old, new] = ["1.0.0", "1.1.0"].map(|version| {
let chart = std::sync::Arc::new(json!({
"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart",
"metadata": {"namespace": "default", "name": "shop.web", "annotations": {releases::ANNOTATION: "{}"}},
"spec": {"version": "1.0.0"}, "status": {"overrideVersions": {"oci://example.com/web 1.x": version}},
}));
let subscription = json!({"spec": {"feeds": [Feed::from_object(&chart).to_value()]}});
Version::current(&subscription, &|_| Some(std::sync::Arc::clone(&chart)), &[]).unwrap()
});
        assert_eq!(indirect(&old, &new, &[]), ["changed HelmChart shop.web"]);
    }

    fn deployment(name: &str, image: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": name},
            "spec": {"template": {"spec": {"containers": [{"image": image}]}}}})
    }

    fn summaries(before: &Value, after: &Value) -> Vec<String> {
        let [before, after] = [before, after].map(|it| serde_json::from_value(it.clone()).unwrap());
        changes(&before, &after)
            .iter()
            .map(ObjectChange::summary)
            .collect()
    }

    #[test]
    fn lists_the_changes_of_a_revision() {
        let before =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:1"), deployment("c", "x:1")]});
        let after =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:2"), deployment("d", "y")]});
        assert_eq!(
            summaries(&before, &after),
            [
                "changed Deployment shop/b (x:2)",
                "added Deployment shop/d (y)",
                "removed Deployment shop/c"
            ]
        );
    }

    #[test]
    fn an_image_is_named_only_if_it_changed() {
        let (old, mut new) = (deployment("a", "x:1"), deployment("a", "x:1"));
        new["spec"]["replicas"] = json!(2);
        assert_eq!(
            summaries(&json!({"templates": [old]}), &json!({"templates": [new]})),
            ["changed Deployment shop/a"]
        );
    }
}
