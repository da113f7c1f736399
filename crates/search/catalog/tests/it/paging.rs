//! Continue tokens and counts.

use catalog::Catalog;
use clock::SplitMix;
use serde_json::json;

use crate::harness::{
    ObjectsByKey, batch, delete, key_of, names, object, put, query, replay, stored_objects,
};

pub(crate) async fn pages_by_offset(catalog: &dyn Catalog) {
    crate::lists::populate(catalog).await;
    for (url, expected, token, remaining) in [
        ("limit=2", "p1 p2", Some("2"), 3),
        ("limit=2&continue=1", "p2 p3", Some("3"), 2),
        ("limit=2&continue=3", "p4 p5", None, 0),
        ("continue=1", "p2 p3 p4 p5", None, 0),
        ("limit=-1&continue=-1", "p1 p2 p3 p4 p5", None, 0),
        ("limit=2&continue=7", "", None, -2),
        (
            "limit=1&continue=1&labelSelector=key1 in (value1,value2,value3)",
            "p2",
            Some("2"),
            1,
        ),
    ] {
        let page = catalog
            .list(&query(&format!(
                "q=kind:pods&withContinue=true&withRemainingCount=true&{url}"
            )))
            .await
            .unwrap();
        assert_eq!(
            (
                &*names(&page.rows),
                page.continue_token.as_deref(),
                page.remaining
            ),
            (expected, token, Some(remaining)),
            "{url}"
        );
    }
    let mut keyset = query("limit=4&withRemainingCount=true");
    for remaining in [5, 1, 0] {
        let page = catalog.list(&keyset).await.unwrap();
        assert_eq!(
            (page.remaining, page.continue_token.is_some()),
            (Some(remaining), remaining > 0)
        );
        keyset.resume(&page.continue_token.unwrap_or_default()).unwrap();
    }
}

/// Objects with even numbers exist throughout, and are rewritten; the others are created and deleted.
pub(crate) async fn pages_through_concurrent_writes(catalog: &dyn Catalog) {
    let streams = [("a", "pods"), ("a", "services"), ("b", "pods")];
    let numbered = |n: usize, round: usize| {
        object(
            "ns",
            &format!("o{n:02}"),
            json!({"metadata": {"labels": {"a": "b"}}, "round": round}),
        )
    };
    let mut random = SplitMix::new(1);
    for url in ["limit=7", "limit=7&labelSelector=a=b"] {
        for (cluster, resource) in streams {
            catalog
                .write(batch(cluster, resource, (0..30).map(|n| put(&numbered(n, 0)))))
                .await
                .unwrap();
        }
        let (mut query, mut listed, mut sequences) = (query(url), ObjectsByKey::new(), Vec::new());
        let (mut at_start, start) = (stored_objects(catalog).await, *catalog.sequence().borrow());
        for round in 1.. {
            let page = catalog.list(&query).await.unwrap();
            sequences.push(page.sequence);
            for row in page.rows {
                assert_eq!(
                    listed.insert(((*row.stream).clone(), key_of(&row.json)), row.json),
                    None,
                    "an object was listed twice"
                );
            }
            let Some(token) = page.continue_token else { break };
            query.resume(&token).unwrap();
            for (cluster, resource) in streams {
                let changes = [
                    delete("ns", &format!("o{:02}", random.below(15) * 2 + 1)),
                    put(&numbered(random.below(30), round)),
                ];
                catalog.write(batch(cluster, resource, changes)).await.unwrap();
            }
        }
        let stable = listed
            .keys()
            .filter(|(_, (_, name))| name.ends_with(['0', '2', '4', '6', '8']));
        assert_eq!(stable.count(), 45);
        assert!(
            sequences.len() > 6 && sequences.iter().all(|sequence| *sequence == start),
            "{sequences:?}"
        );
        let end = *catalog.sequence().borrow();
        replay(catalog, &mut at_start, start, end).await;
        assert_eq!(at_start, stored_objects(catalog).await);
    }
}

pub(crate) async fn ends_a_large_page_early(catalog: &dyn Catalog) {
    let start = *catalog.sequence().borrow();
    let data = "x".repeat(6 << 20);
    let changes = ["a", "b", "c", "d"].map(|name| put(&object("", name, json!({"data": data}))));
    catalog.write(batch("a", "nodes", changes)).await.unwrap();
    let mut query = query("limit=500");
    let page = catalog.list(&query).await.unwrap();
    assert_eq!(page.rows.len(), 3);
    query.resume(&page.continue_token.unwrap()).unwrap();
    assert_eq!(names(&catalog.list(&query).await.unwrap().rows), "d");
    let events = catalog.events(&[], start, 500).await.unwrap();
    assert_eq!((events.events.len(), events.sequence), (3, start + 3));
}
