//! Writes, revisions, lists and pages.
//!
//! The helpers store an object's content in its label `n` too, and `object.metadata` is its parsed metadata.

use super::*;

pub(super) async fn writes_check_preconditions(source: &dyn ObjectSource) {
    let key = pod("a", "x");
    let is_not_found =
        |result: Result<Arc<Object>, Error>| matches!(result, Err(Error::NotFound(actual)) if actual == key);
    assert!(is_not_found(put(source, &key, Expect::Present, "1").await));
    assert!(is_not_found(
        put(source, &key, Expect::Revision(Revision(1)), "1").await
    ));
    assert!(is_not_found(delete(source, &key, Expect::Any).await));
    assert!(get(source, &key).await.is_none());
    let first = create(source, &key, "1").await;
    let second_create = put(source, &key, Expect::Absent, "2").await;
    assert!(matches!(second_create, Err(Error::AlreadyExists(actual)) if actual == key));
    let second = put(source, &key, Expect::Revision(first.revision), "2")
        .await
        .expect("the revision precondition holds");
    for result in [
        put(source, &key, Expect::Revision(first.revision), "3").await,
        delete(source, &key, Expect::Revision(first.revision)).await,
    ] {
        assert!(matches!(result, Err(Error::Conflict { found, .. }) if found == second.revision));
    }
    let third = put(source, &key, Expect::Any, "3")
        .await
        .expect("an unconditional write succeeds");
    let newest = get(source, &key).await.expect("the object exists");
    assert_eq!(newest.revision, third.revision);
    assert_eq!(newest.json, third.json);
    delete(source, &key, Expect::Revision(third.revision))
        .await
        .expect("the revision precondition holds");
    assert!(get(source, &key).await.is_none());
    assert!(is_not_found(delete(source, &key, Expect::Present).await));
}

pub(super) async fn objects_carry_their_revision(source: &dyn ObjectSource) {
    // Write enough objects for the revision to gain a decimal digit.
    for index in 0..120 {
        let key = pod("a", &format!("x{index}"));
        let object = create(source, &key, "c").await;
        assert_matches_draft(&object, &draft(&key.name, "c", "c"));
        assert_eq!(object.key, key);
        let read = get(source, &key).await.expect("the object exists");
        assert_matches_draft(&read, &draft(&key.name, "c", "c"));
        let deleted = delete(source, &key, Expect::Present)
            .await
            .expect("the object exists");
        assert!(
            deleted.revision > object.revision,
            "a delete has its own revision"
        );
        assert_matches_draft(&deleted, &draft(&key.name, "c", "c"));
    }
}

pub(super) async fn only_changes_advance_the_revision(source: &dyn ObjectSource) {
    let start = source.revision();
    assert!(start > Revision(0), "0 means \"any\" to clients");
    let key = pod("a", "x");
    let created = create(source, &key, "1").await.revision;
    assert!(created > start);
    assert_eq!(source.revision(), created);
    put(source, &key, Expect::Absent, "2")
        .await
        .expect_err("the object already exists");
    assert_eq!(
        source.revision(),
        created,
        "a rejected write does not advance the revision"
    );
    let other = Key::new(&Resource::new("apps", "deployments"), "a", "x");
    let other_revision = create(source, &other, "1").await.revision;
    assert!(other_revision > created, "all resources share one counter");
    let deleted = delete(source, &key, Expect::Any)
        .await
        .expect("the object exists")
        .revision;
    assert!(deleted > other_revision);
    assert_eq!(list(source, unfiltered_request(&pods())).await.revision, deleted);
}

pub(super) async fn lists_are_ordered_filtered_and_scoped(source: &dyn ObjectSource) {
    let resource = pods();
    assert_eq!(
        object_names(&list(source, unfiltered_request(&resource)).await),
        [""; 0]
    );
    for (namespace, name, content) in [
        ("b", "y", "1"),
        ("a", "z", "2"),
        ("b", "x", "2"),
        ("a-b", "w", "1"),
        ("", "v", "2"),
    ] {
        create(source, &pod(namespace, name), content).await;
    }
    create(source, &Key::new(&Resource::new("", "nodes"), "", "n"), "1").await;
    let all = list(source, unfiltered_request(&resource)).await;
    assert_eq!(object_names(&all), ["/v", "a/z", "a-b/w", "b/x", "b/y"]);
    assert!(!all.more);
    let scoped = ListRequest {
        namespace: Some("b"),
        ..unfiltered_request(&resource)
    };
    assert_eq!(object_names(&list(source, scoped).await), ["b/x", "b/y"]);
    let empty_namespace = ListRequest {
        namespace: Some("c"),
        ..unfiltered_request(&resource)
    };
    assert_eq!(object_names(&list(source, empty_namespace).await), [""; 0]);
    let filter = |object: &Object| object.metadata.label("n") == Some("2");
    let limited = ListRequest {
        filter: &filter,
        limit: 2,
        ..unfiltered_request(&resource)
    };
    let first = list(source, limited).await;
    assert_eq!(
        object_names(&first),
        ["/v", "a/z"],
        "filtered objects do not count towards the limit"
    );
    assert!(first.more);
    let rest = ListRequest {
        filter: &filter,
        limit: 1,
        after: Some(("a", "z")),
        ..unfiltered_request(&resource)
    };
    let rest = list(source, rest).await;
    assert_eq!(object_names(&rest), ["b/x"]);
    assert!(!rest.more, "no matching objects remain");
}

pub(super) async fn pages_read_at_the_first_pages_revision(source: &dyn ObjectSource) {
    let resource = pods();
    for index in 0..10 {
        create(source, &pod("a", &format!("x{index}")), "old").await;
    }
    let first = ListRequest {
        limit: 3,
        ..unfiltered_request(&resource)
    };
    let first = list(source, first).await;
    assert_eq!(object_names(&first), ["a/x0", "a/x1", "a/x2"]);
    assert!(first.more);
    assert!(first.remaining.is_none_or(|remaining| remaining == 7));
    // Later updates, deletes, recreations and creates must not be visible at that revision.
    update(source, &pod("a", "x4"), "new").await;
    delete(source, &pod("a", "x5"), Expect::Any)
        .await
        .expect("the object exists");
    delete(source, &pod("a", "x6"), Expect::Any)
        .await
        .expect("the object exists");
    create(source, &pod("a", "x6"), "new").await;
    create(source, &pod("a", "x55"), "new").await;
    update(source, &pod("a", "x4"), "newer").await;
    let mut listed = object_names(&first);
    let mut after = ("a".to_owned(), "x2".to_owned());
    loop {
        let request = ListRequest {
            at: Some(first.revision),
            after: Some((&after.0, &after.1)),
            limit: 3,
            ..unfiltered_request(&resource)
        };
        let page = list(source, request).await;
        assert_eq!(page.revision, first.revision);
        for object in &page.objects {
            assert!(object.revision <= first.revision);
            assert_eq!(object.metadata.label("n"), Some("old"));
        }
        listed.extend(object_names(&page));
        if !page.more {
            break;
        }
        let last = &page
            .objects
            .last()
            .expect("a page that is not the last has objects")
            .key;
        after = (last.namespace.to_string(), last.name.to_string());
    }
    let expected: Vec<_> = (0..10).map(|index| format!("a/x{index}")).collect();
    assert_eq!(listed, expected);
    let current_names = object_names(&list(source, unfiltered_request(&resource)).await);
    assert_eq!(current_names.len(), 10);
    assert!(current_names.contains(&"a/x55".to_owned()) && !current_names.contains(&"a/x5".to_owned()));
}

pub(super) async fn rejects_future_revisions(source: &dyn ObjectSource) {
    let current = source.revision();
    let future = Revision(current.0 + 1);
    let resource = pods();
    let request = ListRequest {
        at: Some(future),
        ..unfiltered_request(&resource)
    };
    let is_future = |error: &Error| {
        matches!(error, Error::Future { requested, newest }
            if *requested == future && *newest == current)
    };
    let error = source
        .list(&request)
        .await
        .expect_err("a list at a future revision fails");
    assert!(is_future(&error), "{error}");
    match watch(source, None, future).await {
        Ok(_) => panic!("a watch from a future revision must fail"),
        Err(error) => assert!(is_future(&error), "{error}"),
    }
}

pub(super) async fn concurrent_writers_lose_no_updates(source: Arc<dyn ObjectSource>) {
    let key = pod("a", "counter");
    create(&*source, &key, "0").await;
    let mut writers = Vec::new();
    for _ in 0..8 {
        let (source, key) = (source.clone(), key.clone());
        writers.push(tokio::spawn(async move {
            let mut increments = 0;
            while increments < 10 {
                let object = get(&*source, &key).await.expect("the object exists");
                let count: u64 = object
                    .metadata
                    .label("n")
                    .and_then(|n| n.parse().ok())
                    .expect("the label is a number");
                let expect = Expect::Revision(object.revision);
                match put(&*source, &key, expect, &(count + 1).to_string()).await {
                    Ok(_) => increments += 1,
                    Err(Error::Conflict { .. }) => tokio::task::yield_now().await,
                    Err(error) => panic!("{error}"),
                }
            }
        }));
    }
    for writer in writers {
        writer.await.expect("the writer task does not panic");
    }
    let object = get(&*source, &key).await.expect("the object exists");
    assert_eq!(object.metadata.label("n"), Some("80"), "no update is lost");
}
