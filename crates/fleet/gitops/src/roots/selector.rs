//! Narrows a root's selector to the clusters of one application. Pure.

use std::collections::BTreeSet;

use fleet_api::clusters::ManagedCluster;
use fleet_api::labels::CLUSTER_ID;
use fleet_api::sources::Source;
use machinery::json::{entries, items};
use machinery::meta;
use serde_json::{Value, json};

/// It prefers a label that the root's path reads, so that a relabelled cluster loses and gains its applications at the same moment,
/// and their objects move in place. A Rollout knows a narrowed selector by its expression for the cluster ID.
pub(super) fn narrow<'a>(
    root: &Value,
    selected: &[&'a Value],
    all: impl Iterator<Item = &'a Value>,
) -> Value {
    let (spec, id) = (Source::view(root).spec(), |it| {
        ManagedCluster::view(it).spec().cluster_id()
    });
    let (mut selector, ids) = (
        spec.cluster_selector().clone(),
        BTreeSet::from_iter(selected.iter().copied().map(id)),
    );
    let others = Vec::from_iter(all.filter(|it| !ids.contains(id(*it))));
    let Some(other) = others.first() else {
        return selector;
    };
    let is_read = |key: &&String| {
        [format!("labels.{key}"), format!("{key:?}")]
            .iter()
            .any(|it| fleet_api::roots::variant_path(root).contains(it))
    };
    let by_label = entries(&other["metadata"]["labels"])
        .map(|it| it.0)
        .filter(is_read)
        .find_map(|key| {
            let values: BTreeSet<_> = others
                .iter()
                .map(|it| meta::label(it, key))
                .collect::<Option<_>>()?;
            let separates = selected
                .iter()
                .filter_map(|it| meta::label(it, key))
                .all(|it| !values.contains(it));
            separates.then(|| {
                vec![
                    json!({"key": key, "operator": "NotIn", "values": values}),
                    json!({"key": CLUSTER_ID, "operator": "Exists"}),
                ]
            })
        });
    let own = by_label.unwrap_or_else(|| vec![json!({"key": CLUSTER_ID, "operator": "In", "values": ids})]);
    selector["matchExpressions"] = items(&selector["matchExpressions"]).cloned().chain(own).collect();
    selector
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_of_the_path_is_used_if_it_separates_the_clusters() {
        let [a, b, c] = [("a", "dev"), ("b", "prod"), ("c", "prod")]
            .map(|(id, env)| json!({"metadata": {"labels": {"env": env}}, "spec": {"clusterId": id}}));
        for (path, selected, expected) in [
            ("{{ .cluster.labels.env }}", vec![&a], json!(["prod"])),
            ("{{ .cluster.labels.env }}", vec![&a, &b], json!(["a", "b"])),
            ("{{ .cluster.name }}", vec![&a], json!(["a"])),
            ("{{ .cluster.name }}", vec![&a, &b, &c], Value::Null),
        ] {
            let selector = narrow(
                &json!({"spec": {"path": path, "clusterSelector": {}}}),
                &selected,
                [&a, &b, &c].into_iter(),
            );
            assert_eq!(selector["matchExpressions"][0]["values"], expected, "{path}");
        }
    }
}
