//! The conformance suite for object sources: call [`check`] from a test.
//!
//! It panics on the first violation.

mod objects;
mod watches;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::{
    Change, Draft, Error, Event, EventKind, Expect, IndexedMetadata, Key, ListRequest, Object, ObjectSource,
    Page, Resource, Revision, Watch, WatchRequest, Write,
};

/// The configuration of the source for one test case.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// The number of events that the source retains.
    pub history_events: usize,
}

/// Longer than any correct operation takes, even on a loaded machine.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs every case, each against a new and empty source from `factory`.
///
/// # Panics
/// If the source breaks the contract.
pub async fn check<F, R>(factory: F)
where
    F: Fn(Setup) -> R,
    R: Future<Output = Arc<dyn ObjectSource>>,
{
    let long_history = Setup {
        history_events: 10_000,
    };
    objects::writes_check_preconditions(&*factory(long_history).await).await;
    objects::objects_carry_their_revision(&*factory(long_history).await).await;
    objects::only_changes_advance_the_revision(&*factory(long_history).await).await;
    objects::lists_are_ordered_filtered_and_scoped(&*factory(long_history).await).await;
    objects::pages_read_at_the_first_pages_revision(&*factory(long_history).await).await;
    watches::watches_deliver_every_change_once_in_order(&*factory(long_history).await).await;
    watches::watches_resume_from_any_revision(&*factory(long_history).await).await;
    watches::watches_wake_up(factory(long_history).await).await;
    watches::bookmarks_advance_for_idle_resources(&*factory(long_history).await).await;
    objects::rejects_future_revisions(&*factory(long_history).await).await;
    watches::a_list_then_a_watch_misses_nothing(factory(long_history).await).await;
    objects::concurrent_writers_lose_no_updates(factory(long_history).await).await;
    let short_history = Setup { history_events: 8 };
    watches::old_revisions_expire(&*factory(short_history).await).await;
    watches::other_namespaces_neither_wake_nor_expire_a_watch(&*factory(short_history).await).await;
}

/// Builds an object to write, with a name, a label `n` and some content. `revision_offset` is the offset in its JSON
/// at which the source inserts the resource version, and `metadata` is its parsed metadata.
pub fn draft(name: &str, label: &str, content: &str) -> Draft {
    let json_prefix = format!(r#"{{"metadata":{{"name":"{name}","resourceVersion":""#);
    let revision_offset = json_prefix.len();
    let json = format!(r#"{json_prefix}","labels":{{"n":"{label}"}}}},"content":"{content}"}}"#);
    Draft {
        json: Bytes::from(json),
        revision_offset,
        metadata: IndexedMetadata {
            uid: format!("uid-of-{name}").into(),
            labels: [("n".into(), label.into())].into(),
            ..IndexedMetadata::default()
        },
    }
}

fn pods() -> Resource {
    Resource::new("", "pods")
}

fn pod(namespace: &str, name: &str) -> Key {
    Key::new(&pods(), namespace, name)
}

async fn put(
    source: &dyn ObjectSource,
    key: &Key,
    expect: Expect,
    content: &str,
) -> Result<Arc<Object>, Error> {
    let write = Write {
        key: key.clone(),
        expect,
        change: Change::Put(draft(&key.name, content, content)),
    };
    source.write(write).await
}

async fn create(source: &dyn ObjectSource, key: &Key, content: &str) -> Arc<Object> {
    put(source, key, Expect::Absent, content)
        .await
        .expect("the object does not exist yet")
}

async fn update(source: &dyn ObjectSource, key: &Key, content: &str) -> Arc<Object> {
    put(source, key, Expect::Present, content)
        .await
        .expect("the object exists")
}

async fn delete(source: &dyn ObjectSource, key: &Key, expect: Expect) -> Result<Arc<Object>, Error> {
    let write = Write {
        key: key.clone(),
        expect,
        change: Change::Delete,
    };
    source.write(write).await
}

async fn get(source: &dyn ObjectSource, key: &Key) -> Option<Arc<Object>> {
    source.get(key).await.expect("a get does not fail")
}

/// Returns an unfiltered list request.
fn unfiltered_request(resource: &Resource) -> ListRequest<'_> {
    ListRequest {
        resource,
        namespace: None,
        filter: &|_| true,
        at: None,
        after: None,
        limit: 0,
    }
}

fn object_names(page: &Page) -> Vec<String> {
    let name = |object: &Arc<Object>| format!("{}/{}", object.key.namespace, object.key.name);
    page.objects.iter().map(name).collect()
}

async fn list(source: &dyn ObjectSource, request: ListRequest<'_>) -> Page {
    source.list(&request).await.expect("a list does not fail")
}

async fn watch(
    source: &dyn ObjectSource,
    namespace: Option<&str>,
    after: Revision,
) -> Result<Box<dyn Watch>, Error> {
    let resource = pods();
    let request = WatchRequest {
        resource: &resource,
        namespace,
        after,
    };
    source.watch(&request).await
}

async fn next_batch(watch: &mut Box<dyn Watch>) -> Vec<Arc<Event>> {
    tokio::time::timeout(WATCH_TIMEOUT, watch.next())
        .await
        .expect("the watch returns before the timeout")
        .expect("the watch stays open")
}

/// The next `count` events.
async fn next_events(watch: &mut Box<dyn Watch>, count: usize) -> Vec<Arc<Event>> {
    let mut events = Vec::new();
    while events.len() < count {
        let batch = next_batch(watch).await;
        assert!(!batch.is_empty(), "a batch holds at least one event");
        events.extend(batch);
    }
    assert_eq!(events.len(), count, "no more events than changes");
    events
}

fn describe_event(event: &Event) -> String {
    let key = &event.object.key;
    format!(
        "{:?} {}/{} {}",
        event.kind,
        key.namespace,
        key.name,
        event.revision()
    )
}

/// Asserts that the object's JSON is the draft's, with the revision inserted at `revision_offset`.
fn assert_matches_draft(object: &Object, draft: &Draft) {
    let digits = object.revision.to_string();
    let mut expected = draft.json.to_vec();
    expected.splice(draft.revision_offset..draft.revision_offset, digits.bytes());
    assert_eq!(object.revision_offset, draft.revision_offset);
    assert_eq!(object.json, expected);
    assert_eq!(object.metadata.unpack(), draft.metadata);
}
