//! An in-memory object source for this crate's tests. It keeps its whole history.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::BoxFuture;
use machinery::json::items;
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::{
    Change, Draft, EncodingCache, Error, Event, EventKind, Expect, IndexedMetadata, Key, ListRequest, Object,
    ObjectSource, Page, Resource, Revision, Watch, WatchRequest, Write,
};
use tokio::sync::Notify;

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<Key, Arc<Object>>,
    history: Vec<Arc<Event>>,
    /// The history is compacted up to this revision.
    compacted_revision: usize,
    closed: bool,
}

#[derive(Debug, Default, Clone)]
pub(crate) struct FakeSource {
    state: Arc<Mutex<State>>,
    notify: Arc<Notify>,
}

impl FakeSource {
    /// Stores an object unconditionally.
    pub(crate) fn put(&self, resource: &str, value: &Value) {
        let mut value = value.clone();
        value["metadata"]["resourceVersion"] = Value::from("");
        let metadata = &value["metadata"];
        let text = |key: &str| metadata[key].as_str().unwrap_or_default();
        let key = Key::new(&Resource::from(resource), text("namespace"), text("name"));
        let json = value.to_string();
        let revision_offset = json.find("\"resourceVersion\":\"\"").unwrap() + "\"resourceVersion\":\"".len();
        let indexed_metadata = IndexedMetadata {
            uid: SmolStr::new(text("uid")),
            owners: items(&metadata["ownerReferences"])
                .map(|owner| SmolStr::new(owner["uid"].as_str().unwrap_or_default()))
                .collect(),
            deleting: !metadata["deletionTimestamp"].is_null(),
            ..IndexedMetadata::default()
        };
        let draft = Draft {
            json: Bytes::from(json),
            revision_offset,
            metadata: indexed_metadata,
        };
        self.apply(key, Expect::Any, Change::Put(draft)).unwrap();
    }

    pub(crate) fn remove(&self, resource: &str, namespace: &str, name: &str) {
        let key = Key::new(&Resource::from(resource), namespace, name);
        self.apply(key, Expect::Present, Change::Delete).unwrap();
    }

    /// Makes all further reads fail, as when a store's disk has failed.
    pub(crate) fn close(&self) {
        self.state.lock().unwrap().closed = true;
    }

    /// Discards all events so far, so that lagging watches must relist.
    pub(crate) fn compact(&self) {
        let mut state = self.state.lock().unwrap();
        state.compacted_revision = state.history.len();
    }

    /// Returns a copy truncated at a revision, to simulate a crash.
    pub(crate) fn as_of(&self, revision: u64) -> Self {
        let copy = Self::default();
        for event in &self.state.lock().unwrap().history[..revision as usize] {
            let (mut state, key) = (copy.state.lock().unwrap(), &event.object.key);
            match event.kind {
                EventKind::Added | EventKind::Modified => {
                    state.objects.insert(key.clone(), event.object.clone())
                }
                EventKind::Deleted => state.objects.remove(key),
            };
            state.history.push(event.clone());
        }
        copy
    }

    fn apply(&self, key: Key, expect: Expect, change: Change) -> Result<Arc<Object>, Error> {
        let mut state = self.state.lock().unwrap();
        let previous = state.objects.get(&key).cloned();
        match (expect, &previous) {
            (Expect::Absent, Some(_)) => return Err(Error::AlreadyExists(key)),
            (Expect::Present | Expect::Revision(_), None) => return Err(Error::NotFound(key)),
            (Expect::Revision(expected), Some(found)) if found.revision != expected => {
                return Err(Error::Conflict {
                    key,
                    found: found.revision,
                });
            }
            _ => {}
        }
        let revision = Revision(state.history.len() as u64 + 1);
        let (draft, kind) = match (change, &previous) {
            (Change::Put(draft), None) => (draft, EventKind::Added),
            (Change::Put(draft), Some(_)) => (draft, EventKind::Modified),
            (Change::Delete, None) => return Err(Error::NotFound(key)),
            (Change::Delete, Some(last)) => {
                let digits = last.revision.to_string().len();
                let json = [
                    &last.json[..last.revision_offset],
                    &last.json[last.revision_offset + digits..],
                ]
                .concat();
                let draft = Draft {
                    json: Bytes::from(json),
                    revision_offset: last.revision_offset,
                    metadata: last.metadata.unpack(),
                };
                (draft, EventKind::Deleted)
            }
        };
        let object = Arc::new(Object::new(key.clone(), revision, &draft));
        if kind == EventKind::Deleted {
            state.objects.remove(&key);
        } else {
            state.objects.insert(key, object.clone());
        }
        state.history.push(Arc::new(Event {
            kind,
            object: object.clone(),
            previous,
            encodings: EncodingCache::default(),
        }));
        drop(state);
        self.notify.notify_waiters();
        Ok(object)
    }
}

impl ObjectSource for FakeSource {
    fn revision(&self) -> Revision {
        Revision(self.state.lock().unwrap().history.len() as u64)
    }

    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Arc<Object>>, Error>> {
        let state = self.state.lock().unwrap();
        let result = if state.closed {
            Err(Error::Closed("its disk failed".to_owned()))
        } else {
            Ok(state.objects.get(key).cloned())
        };
        Box::pin(async move { result })
    }

    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        let state = self.state.lock().unwrap();
        let objects = state
            .objects
            .values()
            .filter(|object| object.key.resource == *request.resource)
            .filter(|object| {
                request
                    .namespace
                    .is_none_or(|namespace| object.key.namespace == namespace)
            })
            .filter(|object| (request.filter)(object))
            .cloned()
            .collect();
        let page = Page {
            objects,
            revision: Revision(state.history.len() as u64),
            more: false,
            remaining: None,
        };
        Box::pin(async move { Ok(page) })
    }

    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        let watch: Box<dyn Watch> = Box::new(FakeWatch {
            source: self.clone(),
            resource: request.resource.clone(),
            namespace: request.namespace.map(str::to_owned),
            position: usize::try_from(request.after.0).unwrap(),
        });
        Box::pin(async move { Ok(watch) })
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>> {
        let result = self.apply(write.key, write.expect, write.change);
        Box::pin(async move { result })
    }
}

struct FakeWatch {
    source: FakeSource,
    resource: Resource,
    namespace: Option<String>,
    position: usize,
}

impl Watch for FakeWatch {
    fn next(&mut self) -> BoxFuture<'_, Result<Vec<Arc<Event>>, Error>> {
        Box::pin(async move {
            loop {
                let source = self.source.clone();
                let notified = source.notify.notified();
                let events = {
                    let state = source.state.lock().unwrap();
                    if self.position < state.compacted_revision {
                        return Err(Error::Expired {
                            requested: Revision(self.position as u64),
                            oldest: Revision(state.compacted_revision as u64),
                        });
                    }
                    let events: Vec<_> = state.history[self.position..]
                        .iter()
                        .filter(|event| event.object.key.resource == self.resource)
                        .filter(|event| {
                            self.namespace
                                .as_ref()
                                .is_none_or(|namespace| event.object.key.namespace == namespace.as_str())
                        })
                        .cloned()
                        .collect();
                    self.position = state.history.len();
                    events
                };
                if !events.is_empty() {
                    return Ok(events);
                }
                notified.await;
            }
        })
    }

    fn delivered_revision(&self) -> Revision {
        Revision(self.position as u64)
    }
}
