//! Tests that watches are complete, ordered and resumable, or else expire.
//!
//! `Watch::delivered_revision` is the revision up to which a watch has delivered all events, which bookmarks report.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use super::*;

pub(super) async fn watches_deliver_every_change_once_in_order(source: &dyn ObjectSource) {
    let start = source.revision();
    let mut all = watch(source, None, start)
        .await
        .expect("a watch can start at the current revision");
    let mut scoped = watch(source, Some("b"), start)
        .await
        .expect("a watch can start at the current revision");
    let (a, b) = (pod("a", "x"), pod("b", "x"));
    let first = create(source, &a, "1").await;
    let second = create(source, &b, "1").await;
    create(source, &Key::new(&Resource::new("", "nodes"), "", "n"), "1").await;
    let third = update(source, &a, "2").await;
    let fourth = delete(source, &b, Expect::Any).await.expect("the object exists");
    let events = next_events(&mut all, 4).await;
    let described: Vec<_> = events.iter().map(|event| describe_event(event)).collect();
    let expected = [
        format!("Added a/x {}", first.revision),
        format!("Added b/x {}", second.revision),
        format!("Modified a/x {}", third.revision),
        format!("Deleted b/x {}", fourth.revision),
    ];
    assert_eq!(described, expected);
    assert!(events[0].previous.is_none());
    assert_eq!(
        events[2].previous.as_ref().map(|object| object.revision),
        Some(first.revision)
    );
    assert_eq!(
        events[3].previous.as_ref().map(|object| object.revision),
        Some(second.revision)
    );
    assert_matches_draft(&events[3].object, &draft("x", "1", "1"));
    let described: Vec<_> = next_events(&mut scoped, 2)
        .await
        .iter()
        .map(|event| describe_event(event))
        .collect();
    assert_eq!(described, [&*expected[1], &*expected[3]]);
    assert_eq!(all.delivered_revision(), source.revision());
}

pub(super) async fn watches_resume_from_any_revision(source: &dyn ObjectSource) {
    let start = source.revision();
    let mut expected = Vec::new();
    for index in 0..5 {
        let key = pod("a", &format!("x{index}"));
        let object = create(source, &key, "1").await;
        expected.push((object.revision, EventKind::Added));
        let object = update(source, &key, "2").await;
        expected.push((object.revision, EventKind::Modified));
    }
    for skipped_events in 0..expected.len() {
        let after = skipped_events
            .checked_sub(1)
            .map_or(start, |index| expected[index].0);
        let mut watch = watch(source, None, after)
            .await
            .expect("the revision has not expired");
        let events = next_events(&mut watch, expected.len() - skipped_events).await;
        let received: Vec<_> = events
            .iter()
            .map(|event| (event.revision(), event.kind))
            .collect();
        assert_eq!(received, expected[skipped_events..]);
    }
}

pub(super) async fn watches_wake_up(source: Arc<dyn ObjectSource>) {
    let start = source.revision();
    let mut watchers = Vec::new();
    for _ in 0..20 {
        let mut watch = watch(&*source, None, start)
            .await
            .expect("a watch can start at the current revision");
        watchers.push(tokio::spawn(
            async move { next_events(&mut watch, 30).await.len() },
        ));
    }
    for index in 0..30 {
        create(&*source, &pod("a", &format!("x{index}")), "1").await;
        tokio::task::yield_now().await;
    }
    for watch in watchers {
        assert_eq!(watch.await.expect("the watcher task does not panic"), 30);
    }
}

pub(super) async fn bookmarks_advance_for_idle_resources(source: &dyn ObjectSource) {
    let mut idle = watch(source, None, source.revision())
        .await
        .expect("a watch can start at the current revision");
    let nodes = Resource::new("", "nodes");
    for index in 0..5 {
        create(source, &Key::new(&nodes, "", &format!("n{index}")), "1").await;
    }
    assert_eq!(
        idle.delivered_revision(),
        source.revision(),
        "an idle watch advances to the current revision"
    );
    let object = create(source, &pod("a", "x"), "1").await;
    assert!(
        idle.delivered_revision() < object.revision,
        "the event has not been delivered yet"
    );
    next_events(&mut idle, 1).await;
    assert_eq!(idle.delivered_revision(), object.revision);
}

pub(super) async fn a_list_then_a_watch_misses_nothing(source: Arc<dyn ObjectSource>) {
    let writer = {
        let source = source.clone();
        tokio::spawn(async move {
            for round in 0..200 {
                let key = pod("a", &format!("x{}", round % 7));
                if round % 3 == 2 {
                    // The object may not exist.
                    drop(delete(&*source, &key, Expect::Any).await);
                } else {
                    put(&*source, &key, Expect::Any, "1")
                        .await
                        .expect("an unconditional write succeeds");
                }
                tokio::task::yield_now().await;
            }
        })
    };
    for _ in 0..20 {
        tokio::task::yield_now().await;
        let page = list(&*source, unfiltered_request(&pods())).await;
        let mut client_cache: BTreeMap<Key, Revision> = BTreeMap::new();
        for object in &page.objects {
            assert!(object.revision <= page.revision);
            client_cache.insert(object.key.clone(), object.revision);
        }
        let mut watch = watch(&*source, None, page.revision)
            .await
            .expect("a watch can start at the list's revision");
        let target_revision = source.revision();
        while watch.delivered_revision() < target_revision {
            for event in next_batch(&mut watch).await {
                assert!(event.revision() > page.revision);
                let key = event.object.key.clone();
                let previous_revision = match event.kind {
                    EventKind::Added | EventKind::Modified => client_cache.insert(key, event.revision()),
                    EventKind::Deleted => client_cache.remove(&key),
                };
                assert_eq!(
                    previous_revision,
                    event.previous.as_ref().map(|object| object.revision)
                );
            }
        }
    }
    writer.await.expect("the writer task does not panic");
}

pub(super) async fn old_revisions_expire(source: &dyn ObjectSource) {
    let resource = pods();
    let key = pod("a", "x");
    let start = source.revision();
    let mut slow = watch(source, None, start)
        .await
        .expect("a watch can start at the current revision");
    create(source, &key, "0").await;
    let mut revisions = Vec::new();
    for index in 0..20 {
        revisions.push(update(source, &key, &index.to_string()).await.revision);
    }
    let is_expired =
        |error: &Error| matches!(error, Error::Expired { requested, oldest } if *requested < *oldest);
    let error = slow
        .next()
        .await
        .expect_err("the watch's unread events were evicted");
    assert!(is_expired(&error), "{error}");
    match watch(source, None, start).await {
        Ok(_) => panic!("a watch from an expired revision must fail"),
        Err(error) => assert!(is_expired(&error), "{error}"),
    }
    let request = ListRequest {
        at: Some(start),
        ..unfiltered_request(&resource)
    };
    let error = source
        .list(&request)
        .await
        .expect_err("a list at an expired revision fails");
    assert!(is_expired(&error), "{error}");
    // The source retains eight events, so a watch can start at the ninth newest revision.
    let after = revisions[revisions.len() - 9];
    let mut recent = watch(source, None, after)
        .await
        .expect("the revision is still in the watch history");
    assert_eq!(next_events(&mut recent, 8).await.len(), 8);
    let request = ListRequest {
        at: Some(after),
        ..unfiltered_request(&resource)
    };
    let page = list(source, request).await;
    assert_eq!(page.objects.first().map(|object| object.revision), Some(after));
}

/// Thousands of clusters watch a namespace each: events in one must not affect the others.
pub(super) async fn other_namespaces_neither_wake_nor_expire_a_watch(source: &dyn ObjectSource) {
    #[derive(Default)]
    struct WakeRecorder(AtomicBool);
    impl Wake for WakeRecorder {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let watch_namespace = |namespace| watch(source, Some(namespace), source.revision());
    let mut idle = watch_namespace("idle")
        .await
        .expect("a watch can start at the current revision");
    let mut busy = watch_namespace("busy")
        .await
        .expect("a watch can start at the current revision");
    let woken = Arc::new(WakeRecorder::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut pending_next = idle.next();
    assert!(
        pending_next
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );
    for index in 0..20 {
        create(source, &pod("busy", &format!("p{index}")), "").await;
    }
    assert!(!woken.0.load(Ordering::SeqCst));
    drop(pending_next);
    assert_eq!(idle.delivered_revision(), source.revision());
    let idle_pod = create(source, &pod("idle", "p"), "").await;
    assert!(idle.delivered_revision() < idle_pod.revision);
    assert_eq!(next_events(&mut idle, 1).await[0].revision(), idle_pod.revision);
    assert!(matches!(busy.next().await, Err(Error::Expired { .. })));
}
