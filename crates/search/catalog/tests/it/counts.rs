//! Counts by attributes. `model` and `properties` check them for generated queries.

use std::collections::BTreeMap;

use catalog::{Catalog, Counts, Error};
use serde_json::json;

use crate::harness::{batch, object, put, query};

/// Computes the expected counts from each object's attribute values.
pub(crate) fn expected_counts(objects: impl Iterator<Item = Vec<Vec<String>>>) -> Counts {
    let mut counts = Counts {
        groups: BTreeMap::new(),
        total: 0,
    };
    for lists in objects {
        let mut groups = vec![Vec::new()];
        for list in lists {
            let mut values: Vec<_> = list.into_iter().map(Some).collect();
            values.sort();
            values.dedup();
            values.resize(values.len().max(1), None);
            let extend = |group: &Vec<_>| {
                Vec::from_iter(
                    values
                        .iter()
                        .map(|it| [&group[..], std::slice::from_ref(it)].concat()),
                )
            };
            groups = groups.iter().flat_map(extend).collect();
        }
        counts.total += 1;
        for group in groups {
            *counts.groups.entry(group).or_default() += 1;
        }
    }
    counts
}

pub(crate) async fn counts_agree_with_lists(catalog: &dyn Catalog) {
    let pod = |name: &str, owner: &str, images: &[&str]| {
        let containers: Vec<_> = images.iter().map(|image| json!({"image": image})).collect();
        let metadata =
            json!({"ownerReferences": [{"uid": owner, "controller": true}], "labels": {"app": owner}});
        put(&object(
            "ns",
            name,
            json!({"metadata": metadata, "spec": {"containers": containers}}),
        ))
    };
    let pods = [
        pod("twice", "", &["web", "web", "docker.io/library/web:latest"]),
        pod("both", "x", &["web:latest", "corp.io/db:1"]),
        pod("none", "x", &[]),
    ];
    catalog.write(batch("a", "pods", pods)).await.unwrap();
    let node = put(&object("", "node", json!({})));
    catalog.write(batch("b", "nodes", [node])).await.unwrap();
    // The expected text is `TOTAL: VALUES=COUNT ...`, with `-` for an absent value.
    for (url, expected) in [
        (
            "countBy=image&limit=1",
            "4: -=2 corp.io/db:1=1 docker.io/library/web:latest=2",
        ),
        (
            "countBy=image&q=image:db",
            "1: corp.io/db:1=1 docker.io/library/web:latest=1",
        ),
        ("countBy=kind,ns", "4: NODE,-=1 POD,ns=3"),
        ("countBy=label:app", "4: -=1 =1 x=2"),
        ("countBy=spec.containers", "4: -=4"),
        ("countBy=name&clusters=a&ownerUID=x", "2: both=1 none=1"),
        ("countBy=cluster&whereSQL=name LIKE 'no%'", "2: a=1 b=1"),
        ("countBy=status&clusters=c", "0:"),
    ] {
        let counts = catalog.count(&query(url)).await.unwrap();
        let groups = counts.groups.iter().map(|(values, count)| {
            let values: Vec<&str> = values.iter().map(|it| it.as_deref().unwrap_or("-")).collect();
            format!(" {}={count}", values.join(","))
        });
        assert_eq!(
            format!("{}:{}", counts.total, groups.collect::<String>()),
            expected,
            "{url}"
        );
    }

    for (cluster, version) in [("a", "v1"), ("b", "v2")] {
        let mut custom = batch(cluster, "nodes", [put(&object("", "node", json!({})))]);
        custom.stream.gvr.group = "longhorn.io".into();
        custom.stream.gvr.version = version.into();
        catalog.write(custom).await.unwrap();
    }
    for (url, expected) in [
        ("countBy=kind", "NODE=1 NODE.longhorn.io=2 POD=3"),
        ("countBy=kind,.spec.absent", "NODE=1 NODE.longhorn.io=2 POD=3"),
        ("countBy=kind&clusters=a", "NODE=1 POD=3"),
    ] {
        let groups = catalog.count(&query(url)).await.unwrap().groups;
        let groups = groups
            .iter()
            .map(|(values, count)| format!("{}={count}", values[0].as_ref().unwrap()));
        assert_eq!(Vec::from_iter(groups).join(" "), expected, "{url}");
    }
}

pub(crate) async fn refuses_too_many_groups(catalog: &dyn Catalog) {
    let numbers = |count: usize| Vec::from_iter(0..count);
    let spec = json!({"a": numbers(250), "b": numbers(200), "c": numbers(201), "long": "x".repeat(100_000)});
    let node = put(&object("", "node", json!({"spec": spec})));
    catalog.write(batch("a", "nodes", [node])).await.unwrap();
    let counts = catalog.count(&query("countBy=spec.a,spec.b")).await.unwrap();
    assert_eq!((counts.total, counts.groups.len()), (1, 50_000));
    for url in ["countBy=spec.a,spec.c", "countBy=spec.a,spec.long"] {
        let error = catalog
            .count(&query(url))
            .await
            .map(|it| it.groups.len())
            .unwrap_err();
        assert!(
            matches!(&error, Error::Query(it) if it.message.contains("more than 50000 groups or 16 MiB")),
            "{error}"
        );
    }
}
