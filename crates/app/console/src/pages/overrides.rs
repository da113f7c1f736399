//! What each Override, Globalization and Localization changes in an application's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distribution::overrides::{self, Applied, OverrideError, Overrides, scoped};
use fleet_api::apps::{GLOBALIZATIONS, LOCALIZATIONS};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::feed::Feed;
use fleet_status::overview::Snapshot;
use machinery::meta;
use serde_json::{Value, json};

use super::fleet::Cluster;
use super::{Location, is_hidden, names};
use crate::view::{Block, Cell, Health};

const PER_PAGE: usize = 20;
const MAX_FIELDS: usize = 20;

/// One override, and the clusters that it selects.
struct AppliedOverride<'a> {
    feed: &'a Feed,
    /// The overrides that apply in the first cluster, in order, ending with this one.
    stack: Vec<Arc<Value>>,
    clusters: Vec<Cluster<'a>>,
}

fn render(
    feed: &Feed,
    template: &Value,
    stack: &[Arc<Value>],
    cluster: &Arc<Value>,
) -> Result<(Value, Applied), OverrideError> {
    let (globalizations, localizations) =
        stack.split_at(stack.partition_point(|it| meta::namespace(it).is_empty()));
    let all = Overrides {
        globalizations,
        localizations,
        clusters: std::slice::from_ref(cluster),
        division: None,
    };
    let mut applied = Applied::default();
    if !feed.is_chart() {
        return Ok((overrides::manifest(&all, feed, template, &mut applied)?, applied));
    }
    let (values, chart) = overrides::chart(&all, feed, template, &mut applied)?;
    let values = serde_json::from_str(&values).unwrap_or(json!({}));
    Ok((
        json!({"kind": feed.kind, "values": values, "spec": chart["spec"]}),
        applied,
    ))
}

fn changes(it: &AppliedOverride<'_>, template: Option<&Value>) -> Cell {
    let Some(template) = template else {
        return Health::Warning
            .status("No template")
            .note("it does not exist, or you may not list Manifests")
            .into();
    };
    // A Team's view leaves these fields empty for viewers.
    let is_withheld = |it: &Arc<Value>| {
        let fields =
            ["patch", "values", "overrides", "valuesFrom", "problem"].map(|field| &it["spec"][field]);
        let files = fleet_api::overrides::Override::view(it)
            .spec()
            .values_file_contents()
            .json();
        fields.iter().all(|it| it.is_null() || **it == json!({}))
            && machinery::json::entries(files).all(|(_, text)| text == "")
    };
    if it.stack.last().is_some_and(is_withheld) {
        return Health::Neutral
            .status("Not shown")
            .note("it is empty, or you may not read it")
            .into();
    }
    if it.stack.iter().any(|it| overrides::values_files::is_detached(it)) {
        return Health::Neutral
            .status("Not shown")
            .note("the values files are too large; use `tombolo render`")
            .into();
    }
    // The message of a patch may quote its values.
    let error_cell = |title: &str, reason: &str| {
        Health::Error
            .status(title)
            .note(if it.feed.kind == "Secret" { "" } else { reason })
            .into()
    };
    let [before, after] = [1, 0].map(|omitted| {
        render(
            it.feed,
            template,
            &it.stack[..it.stack.len() - omitted],
            it.clusters[0].object,
        )
    });
    let ((before, earlier), (after, applied)) = match (before, after) {
        (Ok(before), Ok(after)) => (before, after),
        (Err(error), _) | (_, Err(error)) => return error_cell("Cannot be applied", &error.to_string()),
    };
    let mut lines = application::plan::changed_fields(&before, &after);
    if lines.len() > MAX_FIELDS {
        let more = lines.split_off(MAX_FIELDS).len();
        lines.push(format!("and {more} more fields"));
    }
    match applied.dropped().get(earlier.dropped().len()) {
        Some(reason) => error_cell("Dropped", reason),
        None if lines.is_empty() => "No visible change".into(),
        None => Cell::Code(lines),
    }
}

/// Returns the overrides that apply only in `failing` clusters while others are fine, and then all of them. `failing`
/// has cluster namespaces.
pub(super) fn blocks(
    subscription: &Value,
    clusters: &[Cluster<'_>],
    failing: &BTreeSet<&str>,
    snapshot: &Snapshot,
    location: &Location,
) -> (Option<Block>, Vec<Block>) {
    let mut feeds = Feed::all_from_spec(subscription);
    let globalizations = [
        &snapshot.globalizations[..],
        &scoped::resolve(subscription, &snapshot.overrides, &|_| {
            overrides::values_from::Lookup::Skipped
        }),
    ]
    .concat();
    let targets: Vec<Feed> = globalizations
        .iter()
        .chain(&snapshot.localizations)
        .map(|it| fleet_api::apps::Globalization::view(it).target())
        .collect();
    feeds.retain(|feed| targets.iter().any(|it| it.is_same(feed)));
    let mut local: BTreeMap<&str, Vec<Arc<Value>>> = BTreeMap::new();
    for policy in &snapshot.localizations {
        local
            .entry(meta::namespace(policy))
            .or_default()
            .push(policy.clone());
    }
    // By the policy's namespace, and its kind and name.
    let mut entries: BTreeMap<(String, String), AppliedOverride<'_>> = BTreeMap::new();
    for (feed, cluster) in feeds
        .iter()
        .flat_map(|feed| clusters.iter().map(move |it| (feed, it)))
    {
        let all = Overrides {
            globalizations: &globalizations,
            localizations: local.get(meta::namespace(cluster.object)).map_or(&[], |it| it),
            clusters: std::slice::from_ref(cluster.object),
            division: None,
        };
        let policies = overrides::policies(&all, feed).unwrap_or_default();
        for (index, policy) in policies.iter().enumerate() {
            let first = || AppliedOverride {
                feed,
                stack: policies[..=index].iter().copied().cloned().collect(),
                clusters: Vec::new(),
            };
            let key = (
                meta::namespace(policy).to_owned(),
                format!("{} {}", meta::kind(policy), meta::name(policy)),
            );
            entries.entry(key).or_insert_with(first).clusters.push(*cluster);
        }
    }
    let is_hidden = [
        fleet_api::overrides::OVERRIDES,
        GLOBALIZATIONS,
        LOCALIZATIONS,
        MANAGED_CLUSTERS,
    ]
    .iter()
    .any(|it| is_hidden(snapshot, it));
    let hidden = is_hidden.then(|| {
        Block::text(
            "To see all overrides, you need to list Overrides, Globalizations, Localizations and ManagedClusters.",
        )
    });
    if entries.is_empty() {
        return (
            None,
            vec![hidden.unwrap_or_else(|| Block::text("No override changes these objects."))],
        );
    }
    let mut entries: Vec<_> = entries.into_iter().collect();
    // In the order in which they are applied, so a later one wins.
    entries.sort_by_key(|((namespace, _), it)| (it.feed, !namespace.is_empty(), it.stack.len()));
    let table = |entries: &[&((String, String), AppliedOverride<'_>)]| {
        let rows = entries.iter().map(|((_, title), it)| {
            let template = snapshot
                .templates
                .as_ref()
                .and_then(|all| all.get(subscription, it.feed));
            let clusters = names(it.clusters.iter().map(|it| it.link()));
            [
                title.clone().into(),
                it.feed.to_string().into(),
                clusters,
                changes(it, template.map(|it| &**it)),
            ]
        });
        Block::table(["Override", "Object", "Clusters", "Changes"], rows)
    };
    let is_suspect = |it: &AppliedOverride<'_>| {
        failing.len() < clusters.len()
            && it
                .clusters
                .iter()
                .all(|it| failing.contains(meta::namespace(it.object)))
    };
    let suspects = Vec::from_iter(entries.iter().filter(|it| is_suspect(&it.1)).take(PER_PAGE));
    let entries = Vec::from_iter(&entries);
    let (shown, pager) = location.paginate("overrides", &entries, PER_PAGE);
    let all = [table(shown)].into_iter().chain(pager).chain(hidden);
    ((!suspects.is_empty()).then(|| table(&suspects)), all.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(template: &Value, patches: &[(&str, Value)]) -> String {
        let (feed, cluster) = (
            Feed::from_object(template),
            Arc::new(json!({"metadata": {"name": "c"}})),
        );
        let policy = |(kind, value): &(&str, Value)| {
            let overrides = json!([{"name": "o", "type": kind, "value": value.to_string()}]);
            Arc::new(
                json!({"kind": "Globalization", "metadata": {"name": "g"}, "spec": {"feed": feed.to_value(), "overrides": overrides}}),
            )
        };
        let manifest = json!({"template": template});
        let it = AppliedOverride {
            feed: &feed,
            stack: patches.iter().map(policy).collect(),
            clusters: vec![Cluster {
                object: &cluster,
                pedia_cluster: None,
            }],
        };
        format!(
            "{:?}",
            changes(&it, Some(if feed.is_chart() { template } else { &manifest }))
        )
    }

    #[test]
    fn an_override_shows_what_it_changes_on_top_of_those_before_it() {
        let template = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"x": "one", "y": "one"}});
        let patches = [
            json!({"data": {"x": "two", "y": "two"}}),
            json!({"data": {"x": "three"}}),
        ]
        .map(|it| ("MergePatch", it));
        assert_eq!(changed(&template, &patches), r#"Code(["data.x: two -> three"])"#);
    }

    #[test]
    fn an_override_of_a_chart_shows_its_values_but_no_password() {
        let chart = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "metadata": {"name": "a"}, "spec": {}});
        let shown = changed(
            &chart,
            &[("Helm", json!({"replicas": 2, "db": {"password": "hunter2"}}))],
        );
        assert!(
            shown.contains("values.replicas: (none) -> 2") && !shown.contains("hunter"),
            "{shown}"
        );
    }

    #[test]
    fn never_shows_secret_values() {
        let template = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "stringData": {"p": "hunter1"}});
        for (patch, expected) in [
            (
                ("MergePatch", json!({"stringData": {"p": "hunter2"}})),
                "stringData.p: changed",
            ),
            (
                (
                    "JSONPatch",
                    json!([{"op": "replace", "path": "/hunter3/x", "value": "hunter2"}]),
                ),
                "Dropped",
            ),
            (
                ("JSONPatch", json!([{"op": "hunter2", "path": "/x"}])),
                "Cannot be applied",
            ),
        ] {
            let shown = changed(&template, &[patch]);
            assert!(shown.contains(expected) && !shown.contains("hunter"), "{shown}");
        }
    }
}
