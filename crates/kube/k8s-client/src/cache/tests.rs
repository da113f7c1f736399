use super::*;
use crate::ListOptions;
use crate::fake::{FakeServer, json_response, object, status_response};
use serde_json::json;

const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");

fn list(version: &str, items: Vec<Value>) -> Value {
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {"resourceVersion": version}, "items": items})
}

fn names(cache: &Cache) -> Vec<String> {
    cache
        .list()
        .iter()
        .map(|object| ObjectKey::from_object(object).to_string())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn lists_then_watches_and_notifies_subscribers() {
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list(
        "5",
        vec![object("a", "x", "3"), object("a", "y", "4")],
    )));
    let watch = fake.queue_watch();
    let cache = Cache::start(fake.client(), PODS, CacheOptions::default());
    cache.ready().await;
    assert_eq!(names(&cache), ["a/x", "a/y"]);
    let mut changes = cache.subscribe();
    assert_eq!(changes.next().await.key.name, "x");
    assert_eq!(changes.next().await.key.name, "y");

    watch.event("MODIFIED", &object("a", "x", "6"));
    let change = changes.next().await;
    assert_eq!(change.old.unwrap()["metadata"]["resourceVersion"], "3");
    assert_eq!(change.new.unwrap()["metadata"]["resourceVersion"], "6");
    watch.event("DELETED", &object("a", "y", "7"));
    let change = changes.next().await;
    assert_eq!((change.key.name.as_str(), change.new), ("y", None));
    assert_eq!(names(&cache), ["a/x"]);
    assert!(changes.try_next().is_none());
}

#[tokio::test(start_paused = true)]
async fn resumes_a_broken_watch() {
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list("5", vec![])));
    let first = fake.queue_watch();
    fake.queue_response(json_response(&list(
        "13",
        vec![object("a", "x", "9"), object("a", "z", "13")],
    )));
    let second = fake.queue_watch();
    let cache = Cache::start(fake.client(), PODS, CacheOptions::default());
    let mut changes = cache.subscribe();
    first.event("ADDED", &object("a", "x", "9"));
    changes.next().await;
    first.event("BOOKMARK", &json!({"metadata": {"resourceVersion": "12"}}));
    first.fail();
    second.event("ADDED", &object("a", "z", "13"));
    assert_eq!(changes.next().await.key.name, "z");
    let requests = fake.requests();
    assert!(requests[3].contains("resourceVersion=12"), "{requests:?}");
    assert_eq!(names(&cache), ["a/x", "a/z"]);
}

#[tokio::test(start_paused = true)]
async fn relists_after_410_and_notifies_the_diff() {
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list(
        "5",
        vec![object("a", "x", "3"), object("a", "y", "4")],
    )));
    fake.queue_response(status_response(410, "Expired"));
    let cache = Cache::start(fake.client(), PODS, CacheOptions::default());
    cache.ready().await;
    let mut changes = cache.subscribe();
    changes.next().await;
    changes.next().await;
    fake.queue_response(json_response(&list(
        "50",
        vec![object("a", "y", "4"), object("a", "z", "44")],
    )));
    fake.queue_watch();
    let mut received = [changes.next().await, changes.next().await];
    received.sort_by(|a, b| a.key.cmp(&b.key));
    assert_eq!(received[0].key.name, "x");
    assert_eq!(received[0].new, None);
    assert_eq!(received[1].key.name, "z");
    assert!(changes.try_next().is_none(), "y did not change");
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_sees_only_the_latest_state() {
    let store = Store::default();
    let apply = |object: Value| {
        let entry = Entry {
            revision: parse_revision(&object),
            size: 0,
            object: StoredObject::Plain(Arc::new(object.clone())),
        };
        store.apply(ObjectKey::from_object(&object), entry, |_| true);
    };
    let pending = Arc::new(PendingChanges::new(BTreeMap::new()));
    store.subscribers.lock().unwrap().push(Arc::downgrade(&pending));
    let mut changes = Changes { pending };
    for version in ["1", "2", "3"] {
        apply(object("a", "x", version));
    }
    apply(object("a", "gone", "4"));
    store.delete(ObjectKey::new("a", "gone"), |_| true);
    let change = changes.next().await;
    assert_eq!((change.key.name.as_str(), change.old.is_none()), ("x", true));
    assert_eq!(change.new.unwrap()["metadata"]["resourceVersion"], "3");
    assert!(
        changes.try_next().is_none(),
        "an add followed by a delete yields no change"
    );
    apply(object("a", "x", "3"));
    assert!(changes.try_next().is_none(), "nothing changed");
}

#[tokio::test(start_paused = true)]
async fn expired_page_falls_back_to_a_full_list() {
    let fake = FakeServer::default();
    let mut first = list("5", vec![object("a", "x", "3")]);
    first["metadata"]["continue"] = json!("next");
    fake.queue_response(json_response(&first));
    fake.queue_response(status_response(410, "Expired"));
    fake.queue_response(json_response(&list(
        "8",
        vec![object("a", "x", "3"), object("a", "y", "7")],
    )));
    let listed = fake
        .client()
        .list_all(&PODS, None, &ListOptions::default())
        .await
        .unwrap();
    assert_eq!((listed.items.len(), listed.resource_version.as_str()), (2, "8"));
    assert_eq!(
        fake.requests(),
        [
            "GET /api/v1/pods?limit=500",
            "GET /api/v1/pods?continue=next&limit=500",
            "GET /api/v1/pods"
        ]
    );
    assert_eq!(listed.items[0]["kind"], "Pod");
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_clone_stops_the_task() {
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list("5", vec![])));
    let watch = fake.queue_watch();
    let cache = Cache::start(fake.client(), PODS, CacheOptions::default());
    cache.ready().await;
    drop(cache);
    watch.closed().await;
}

#[tokio::test(start_paused = true)]
async fn bounded_cache_empties_over_its_limit_and_refills() {
    let read_limits = crate::ReadLimits {
        response_bytes: 16 << 10,
        total_bytes: 4 << 10,
        page_size: 2,
    };
    let large = |name: &str, version: &str| {
        let mut large = object("a", name, version);
        large["data"] = json!("x".repeat(2 << 10));
        large
    };
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list("5", vec![object("a", "x", "3")])));
    let watch = fake.queue_watch();
    let cache = Cache::start(
        fake.client().with_read_limits(read_limits),
        PODS,
        CacheOptions::default(),
    );
    let mut changes = cache.subscribe();
    // A large object fits as a replacement for another, but not in addition to it.
    for (name, version, expected) in [("y", "6", "y"), ("y", "7", "y"), ("z", "8", "x")] {
        watch.event("MODIFIED", &large(name, version));
        while changes.next().await.key.name != expected {}
    }
    assert!(!cache.is_ready());
    assert_eq!(names(&cache), Vec::<String>::new());

    // A list over the total limit, one over the response limit, and one that fits.
    fake.queue_response(json_response(&list("9", vec![large("y", "7"), large("z", "8")])));
    fake.queue_response(json_response(&list(
        "9",
        vec![json!("x".repeat(read_limits.response_bytes))],
    )));
    fake.queue_response(json_response(&list("9", vec![large("y", "7")])));
    fake.queue_watch();
    cache.ready().await;
    assert_eq!(names(&cache), ["a/y"]);
    assert!(fake.requests()[0].ends_with("limit=2"));
}

#[tokio::test(start_paused = true)]
async fn expired_page_of_a_large_list_is_an_error() {
    let fake = FakeServer::default();
    let mut page = list("5", vec![object("a", "x", "3")]);
    page["metadata"]["continue"] = json!("next");
    let read_limits = crate::ReadLimits {
        response_bytes: 3 * page.to_string().len(),
        ..crate::ReadLimits::default()
    };
    fake.queue_response(json_response(&page));
    fake.queue_response(status_response(410, "Expired"));
    let client = fake.client().with_read_limits(read_limits);
    let error = client.list_all(&PODS, None, &ListOptions::default()).await;
    assert!(error.unwrap_err().is_expired());
    assert_eq!(fake.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn rejects_pages_whose_total_is_too_large() {
    let read_limits = crate::ReadLimits {
        total_bytes: 200,
        ..crate::ReadLimits::default()
    };
    let fake = FakeServer::default();
    let mut page = list("5", vec![object("a", "x", "3")]);
    page["metadata"]["continue"] = json!("next");
    for _ in 0..2 {
        fake.queue_response(json_response(&page));
    }
    let client = fake.client().with_read_limits(read_limits);
    let error = client.list_all(&PODS, None, &ListOptions::default()).await;
    assert!(error.unwrap_err().is_too_large());
}

#[tokio::test(start_paused = true)]
async fn stores_the_transformed_object() {
    let labelled = |version: &str, label: &str| {
        let mut object = object("a", "x", version);
        object["metadata"]["labels"] = json!({"k": label});
        object
    };
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list("5", vec![labelled("3", "one")])));
    let watch = fake.queue_watch();
    let transform = |object: Value| object["metadata"]["labels"]["k"].as_str().map(str::to_owned);
    let cache = Cache::start_with_transform(fake.client(), PODS, CacheOptions::default(), transform);
    let mut changes = cache.subscribe();
    let label = |state: Option<Arc<Option<String>>>| state.and_then(|it| Option::clone(&it));
    assert_eq!(label(changes.next().await.new).as_deref(), Some("one"));
    // The first event differs only in fields that the transform drops.
    watch.event("MODIFIED", &labelled("6", "one"));
    watch.event("MODIFIED", &labelled("7", "two"));
    let change = changes.next().await;
    assert_eq!(
        (label(change.old).as_deref(), label(change.new).as_deref()),
        (Some("one"), Some("two"))
    );
    cache.put(labelled("6", "old"));
    assert!(
        changes.try_next().is_none(),
        "a put with an older resource version is ignored"
    );
    cache.put(labelled("8", "mine"));
    assert_eq!(label(changes.next().await.new).as_deref(), Some("mine"));
}

#[tokio::test(start_paused = true)]
async fn ignores_events_older_than_a_put() {
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list("5", vec![object("a", "x", "3")])));
    let watch = fake.queue_watch();
    let cache = Cache::start(fake.client(), PODS, CacheOptions::default());
    let mut changes = cache.subscribe();
    changes.next().await;
    cache.put(object("a", "x", "9"));
    changes.next().await;
    // Another client's write, a deletion and a recreation, all older than the put.
    watch.event("MODIFIED", &object("a", "x", "6"));
    watch.event("DELETED", &object("a", "x", "7"));
    watch.event("ADDED", &object("a", "x", "8"));
    watch.event("MODIFIED", &object("a", "x", "9"));
    watch.event("ADDED", &object("a", "y", "10"));
    let change = changes.next().await;
    assert_eq!((change.key.name.as_str(), change.old), ("y", None));
    assert_eq!(names(&cache), ["a/x", "a/y"]);
    watch.event("DELETED", &object("a", "x", "11"));
    assert_eq!(changes.next().await.new, None);
}

/// A watch event that arrives while `put` transforms its object wins.
#[tokio::test(start_paused = true)]
async fn put_does_not_undo_a_concurrent_event() {
    type Race = fn(&Store<Value>);
    let deleted: Race = |store| {
        store.delete(ObjectKey::new("a", "x"), |_| true);
    };
    let newer: Race = |store| {
        let entry = Entry {
            revision: Some(9),
            size: 0,
            object: StoredObject::Plain(Arc::new(object("a", "x", "9"))),
        };
        store.apply(ObjectKey::new("a", "x"), entry, |_| true);
    };
    for (race, expected) in [(deleted, None), (newer, Some("9"))] {
        let fake = FakeServer::default();
        fake.queue_response(json_response(&list("5", vec![object("a", "x", "3")])));
        let _watch = fake.queue_watch();
        let store = Arc::new(std::sync::OnceLock::<Arc<Store<Value>>>::new());
        let shared_store = Arc::clone(&store);
        let transform = move |object: Value| {
            if object["metadata"]["resourceVersion"] == "8" {
                race(shared_store.get().unwrap());
            }
            object
        };
        let cache = Cache::start_with_transform(fake.client(), PODS, CacheOptions::default(), transform);
        cache.ready().await;
        store.set(Arc::clone(&cache.store)).ok().unwrap();
        cache.put(object("a", "x", "8"));
        let cached = cache.get(Some("a"), "x");
        let version = |it: &Arc<Value>| it["metadata"]["resourceVersion"].as_str().map(str::to_owned);
        assert_eq!(cached.as_ref().and_then(version).as_deref(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn bounded_cache_ignores_put() {
    let read_limits = crate::ReadLimits {
        total_bytes: 4 << 10,
        ..crate::ReadLimits::default()
    };
    let fake = FakeServer::default();
    fake.queue_response(json_response(&list("5", vec![object("a", "x", "3")])));
    let watch = fake.queue_watch();
    let cache = Cache::start(
        fake.client().with_read_limits(read_limits),
        PODS,
        CacheOptions::default(),
    );
    let mut changes = cache.subscribe();
    changes.next().await;
    let mut large = object("a", "x", "8");
    large["data"] = json!("x".repeat(2 << 10));
    cache.put(large);
    // The cache ignored the `put`, so this event must not subtract the large object's size from the memory usage.
    watch.event("MODIFIED", &object("a", "x", "9"));
    assert_eq!(changes.next().await.object()["metadata"]["resourceVersion"], "9");
    watch.event("ADDED", &object("a", "y", "10"));
    assert_eq!(changes.next().await.key.name, "y");
    assert!(cache.is_ready());
}
