//! Batches, cursors and the journal.

use catalog::{Batch, Catalog, Change, Cursor, Error, ObjectRecord, WriteCounts};
use clock::SplitMix;
use query::ResourceFilter;
use serde_json::json;

use crate::harness::{
    ObjectsByKey, batch, delete, gvr, list_all, names, object, put, query, replay, stored_objects, stream,
};

pub(crate) fn cursor(resource_version: &str) -> Cursor {
    Cursor {
        resource_version: resource_version.into(),
        fingerprint: "f".into(),
    }
}

pub(crate) async fn writes_gets_and_deletes(catalog: &dyn Catalog) {
    let start = *catalog.sequence().borrow();
    assert!(start > 1);
    let version = |label: &str, version: &str| {
        object(
            "ns",
            "foo",
            json!({"metadata": {"labels": {"a": label}, "resourceVersion": version}, "z": 1.0}),
        )
    };
    let (first, restored, pods) = (version("old", "9"), version("new", "3"), stream("a", "pods"));
    let written = catalog
        .write(Batch {
            cursor: Some(cursor("9")),
            ..batch("a", "pods", [put(&first)])
        })
        .await;
    assert_eq!(
        written,
        Ok(WriteCounts {
            added: 1,
            ..WriteCounts::default()
        })
    );
    assert_eq!(
        catalog
            .write(batch("a", "pods", [put(&first), delete("ns", "absent")]))
            .await,
        Ok(WriteCounts::default())
    );
    assert_eq!(
        catalog.write(batch("b", "pods", [delete("ns", "foo")])).await,
        Ok(WriteCounts::default())
    );
    assert_eq!(*catalog.sequence().borrow(), start + 1);
    assert_eq!(
        catalog
            .write(batch("a", "pods", [put(&restored)]))
            .await
            .unwrap()
            .updated,
        1
    );

    let row = catalog.get(&pods, "ns", "foo").await.unwrap().unwrap();
    assert_eq!(
        (&*row.json, &*row.kind, row.sequence),
        (restored.to_string().as_bytes(), "POD", start + 2)
    );
    assert_eq!(list_all(catalog, query("labelSelector=a=new")).await, [row]);
    assert_eq!(list_all(catalog, query("labelSelector=a=old")).await, []);
    for (stream, namespace, name) in [
        (&pods, "", "foo"),
        (&pods, "", ""),
        (&pods, "ns", "foo\0"),
        (&stream("b", "pods"), "ns", "foo"),
        (&stream("a", "x"), "ns", "foo"),
    ] {
        assert_eq!(catalog.get(stream, namespace, name).await, Ok(None));
    }
    assert_eq!(
        catalog.streams(None).await.unwrap(),
        [
            (pods.clone(), cursor("9")),
            (stream("b", "pods"), Cursor::default())
        ]
    );
    assert_eq!(
        catalog.streams(Some("a")).await.unwrap(),
        [(pods.clone(), cursor("9"))]
    );

    let written = catalog
        .write(batch(
            "a",
            "pods",
            [
                delete("ns", "foo"),
                put(&first),
                put(&restored),
                delete("ns", "foo"),
            ],
        ))
        .await;
    assert_eq!(
        written,
        Ok(WriteCounts {
            added: 1,
            updated: 1,
            deleted: 2
        })
    );
    assert_eq!(catalog.get(&pods, "ns", "foo").await, Ok(None));
}

pub(crate) async fn stores_any_string(catalog: &dyn Catalog) {
    let mut random = SplitMix::new(3);
    let long: String = (0..800)
        .map(|_| char::from(b'!' + random.below(90) as u8))
        .collect();
    let unusual = object(
        &long,
        &long,
        json!({"metadata": {"labels": {"a\0": "\0"}, "resourceVersion": "\0"}, "data": {"k\0": "\\\0", "text": "\\u0000", "v": "😀'"}}),
    );
    let changes = [put(&unusual), delete("\0", "\0")];
    catalog
        .write(Batch {
            kind: "\0".into(),
            cursor: Some(cursor("\0")),
            ..batch(&long, "pods", changes)
        })
        .await
        .unwrap();
    for url in ["", "q=data.v:😀\\'", "q=data.text:\\\\u0000", "orderby=data.v"] {
        assert_eq!(
            list_all(catalog, query(url)).await[0].json,
            unusual.to_string(),
            "{url}"
        );
    }
    assert_eq!(catalog.streams(None).await.unwrap()[0].1, cursor("\0"));
    for invalid in [
        json!([]),
        object("", "", json!({})),
        object("", "a\0", json!({})),
        object(&format!("{long}x"), "a", json!({})),
    ] {
        assert!(
            matches!(ObjectRecord::new(&invalid), Err(Error::Unstorable(_))),
            "{invalid}"
        );
    }
    assert!(matches!(
        catalog.write(batch("\0", "pods", [])).await,
        Err(Error::Unstorable(_))
    ));
}

/// A few changes among few objects, so that keys repeat within a batch.
pub(crate) fn random_batch(random: &mut SplitMix) -> Batch {
    let (cluster, resource) = (["a", "b"][random.below(2)], ["pods", "services"][random.below(2)]);
    let count = random.below(12);
    let change = |_| -> Change {
        let name = format!("o{}", random.below(8));
        let content = json!({"metadata": {"labels": {"n": random.below(3).to_string()}}});
        if random.below(4) == 0 {
            delete("ns", &name)
        } else {
            put(&object("ns", &name, content))
        }
    };
    batch(cluster, resource, (0..count).map(change))
}

pub(crate) async fn replaying_the_journal_reproduces_the_table(catalog: &dyn Catalog) {
    let mut random = SplitMix::new(5);
    let (mut replayed, mut after) = (ObjectsByKey::new(), *catalog.sequence().borrow());
    let start = after;
    for _ in 0..10 {
        let writes = (0..10).map(|_| catalog.write(random_batch(&mut random)));
        let written = futures::future::try_join_all(writes).await.unwrap();
        let until = after
            + written
                .iter()
                .map(|result| result.added + result.updated + result.deleted)
                .sum::<u64>();
        assert_eq!(*catalog.sequence().borrow(), until);
        replay(catalog, &mut replayed, after, until).await;
        assert_eq!(replayed, stored_objects(catalog).await);
        after = until;
    }
    let mut from_the_start = ObjectsByKey::new();
    replay(catalog, &mut from_the_start, start, after).await;
    assert_eq!(from_the_start, replayed);
    let mut all = catalog.events(&[], start, 10_000).await.unwrap();
    all.events.retain(|event| event.stream.gvr == gvr("pods"));
    assert_eq!(
        catalog
            .events(&[ResourceFilter::from(&gvr("pods"))], start, 10_000)
            .await,
        Ok(all)
    );
}

pub(crate) async fn compacts_the_journal(catalog: &dyn Catalog) {
    let versions = (0..2_500).map(|n| put(&object("", "a", json!({"n": n}))));
    catalog.write(batch("a", "nodes", versions)).await.unwrap();
    let newest = *catalog.sequence().borrow();
    let retained = catalog.events(&[], newest - 3, 10).await.unwrap();
    assert_eq!(retained.events.len(), 3);
    for keep in [u64::MAX, 3, 100] {
        catalog.compact(keep).await.unwrap();
        assert_eq!(catalog.events(&[], newest - 3, 10).await.as_ref(), Ok(&retained));
    }
    assert_eq!(catalog.journal_range().await, Ok(newest - 3..=newest));
    for requested in [0, newest - 4, newest + 1, u64::MAX] {
        assert_eq!(
            catalog.events(&[], requested, 10).await,
            Err(Error::Expired {
                requested,
                oldest: newest - 3,
                newest
            })
        );
    }
    assert_eq!(catalog.events(&[], newest, 10).await.unwrap().events, []);
}

pub(crate) async fn removes_a_stream(catalog: &dyn Catalog) {
    let pod = |n: usize| {
        put(&object(
            ["a", "b"][n % 2],
            &format!("o{n:04}"),
            json!({"spec": {"containers": [{"image": "nginx"}]}}),
        ))
    };
    catalog
        .write(Batch {
            cursor: Some(cursor("1")),
            ..batch("a", "pods", (0..2_100).map(pod))
        })
        .await
        .unwrap();
    catalog.write(batch("b", "pods", [pod(1)])).await.unwrap();
    let (pods, before) = (stream("a", "pods"), *catalog.sequence().borrow());
    let key = |namespace: &str, name: &str| (namespace.to_owned(), name.to_owned());
    assert_eq!(catalog.keys(&pods, None, 1).await.unwrap(), [key("a", "o0000")]);
    assert_eq!(
        catalog.keys(&pods, Some(&key("a", "o2096")), 2).await.unwrap(),
        [key("a", "o2098"), key("b", "o0001")]
    );
    for _ in 0..2 {
        catalog.remove_stream(&pods).await.unwrap();
    }
    assert_eq!(
        catalog.streams(None).await.unwrap(),
        [(stream("b", "pods"), Cursor::default())]
    );
    assert_eq!(names(&list_all(catalog, query("q=image:nginx")).await), "o0001");
    let events = catalog.events(&[], before, 10_000).await.unwrap().events;
    assert!(
        events.len() == 2_100
            && events
                .iter()
                .all(|event| event.old.is_some() && event.new.is_none())
    );
}

pub(crate) async fn resource_versions_from_an_earlier_database_are_expired(catalog: &dyn Catalog) {
    let folder = tempfile::tempdir().unwrap();
    let newer_catalog =
        crate::harness::open(&catalog::StorageConfig::sqlite(folder.path().join("new.db"))).await;
    let (old, new) = (*catalog.sequence().borrow(), *newer_catalog.sequence().borrow());
    let objects = || (0..9).map(|n| put(&object("", "a", json!({"n": n}))));
    for (database, other_databases_sequence) in [(&*newer_catalog, old), (catalog, new)] {
        database.write(batch("a", "nodes", objects())).await.unwrap();
        let result = database.events(&[], other_databases_sequence, 10).await;
        assert!(matches!(result, Err(Error::Expired { .. })), "{result:?}");
    }
}

pub(crate) async fn refuses_a_batch_that_continues_from_another_cursor(catalog: &dyn Catalog) {
    let write = |cluster: &str, after: Option<&str>, version: &str| {
        catalog.write(Batch {
            expected_cursor: after.map(cursor),
            cursor: Some(cursor(version)),
            ..batch(cluster, "pods", [put(&object("ns", version, json!({})))])
        })
    };
    assert_eq!(write("a", Some("1"), "2").await, Err(Error::Diverged));
    write("a", None, "1").await.unwrap();
    let before_divergence = *catalog.sequence().borrow();
    // These batches may share a commit.
    let outcomes = futures::future::join_all([
        write("a", Some("1"), "2"),
        write("a", Some("1"), "lost"),
        write("b", Some("2"), "lost"),
        write("a", Some("2"), "3"),
    ]);
    let errors: Vec<_> = outcomes.await.into_iter().map(Result::err).collect();
    assert_eq!(errors, [None, Some(Error::Diverged), Some(Error::Diverged), None]);
    assert_eq!(
        catalog.streams(None).await.unwrap(),
        [(stream("a", "pods"), cursor("3"))]
    );
    let stored = stored_objects(catalog).await;
    assert_eq!(
        Vec::from_iter(stored.keys().map(|(_, (_, name))| name)),
        ["1", "2", "3"]
    );
    assert!(matches!(
        catalog.events(&[], before_divergence, 10).await,
        Err(Error::Expired { .. })
    ));
}
