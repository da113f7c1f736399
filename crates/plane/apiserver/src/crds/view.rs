//! [`VersionView`] presents a custom resource in one version. It is an [`ObjectSource`] that wraps the store. Handlers
//! therefore see every object in the requested version, pruned and defaulted by the current schema.
//!
//! When an object is written, the CRD's generation is recorded in the object's indexed metadata
//! (see [`generation_field`]). While the CRD still has that generation, the view of the storage version returns the
//! stored bytes unchanged.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};

use clock::MutexExt as _;
use futures::future::BoxFuture;
use machinery::meta;
use serde_json::Value;
use smol_str::{SmolStr, ToSmolStr as _};
use storage_api::{
    Change, Draft, EncodingCache, Error, Event, Key, ListRequest, Object, ObjectSource, Page, Revision,
    Watch, WatchRequest, Write,
};
use tokio_util::sync::CancellationToken;

use super::conversion::Conversion;
use super::event_cache::EventCache;
use super::webhook::ConversionWebhook;
use crate::object;
use crate::registry::ServedResource;
use crate::stored::parse;

/// The indexed field that holds the generation. It sorts first, and no selector can name it.
const GENERATION_FIELD: &str = "";
/// The generation marker of an object whose stored form is outdated.
const OUTDATED_MARKER: &str = "0";
/// The maximum number of objects parsed at once and sent in one webhook call.
const BATCH_SIZE: usize = 64;
/// The size limit of a multi-object batch. Parsed objects may use 128 times as much memory.
const BATCH_BYTES: usize = 256 << 10;

/// Returns the generation field for a newly written object's indexed metadata.
pub(crate) fn generation_field(served: &ServedResource) -> Option<(SmolStr, SmolStr)> {
    Some((
        GENERATION_FIELD.into(),
        served.custom.as_ref()?.generation?.to_smolstr(),
    ))
}

/// Returns whether a converted object is marked as outdated. An update must rewrite such an object even if it changes
/// nothing, because no-op updates are how clients migrate objects to a new storage version.
pub(crate) fn is_outdated(converted: &Object) -> bool {
    converted.metadata.field(GENERATION_FIELD) == Some(OUTDATED_MARKER)
}

/// Forces the next update to rewrite the object.
pub(crate) fn mark_outdated(draft: &mut Draft) {
    let others = draft
        .metadata
        .fields
        .iter()
        .filter(|(path, _)| path != GENERATION_FIELD)
        .cloned();
    draft.metadata.fields = std::iter::once((GENERATION_FIELD.into(), OUTDATED_MARKER.into()))
        .chain(others)
        .collect();
}

/// Signals that a CRD's `spec` was superseded.
#[derive(Debug, Default)]
pub(super) struct WatchEndSignal {
    last_revision: OnceLock<Revision>,
    signal: CancellationToken,
}

impl WatchEndSignal {
    /// Makes watches deliver their events up to a revision, and then end.
    pub(super) fn end_at(&self, at: Revision) {
        self.last_revision.get_or_init(|| at);
        self.signal.cancel();
    }
}

#[derive(Debug, Clone)]
pub(crate) struct VersionView {
    shared: Arc<SharedCrdState>,
    /// The index of this view's version in the conversion.
    index: usize,
    event_cache: Arc<EventCache>,
    /// Lists and watches skip objects with other names.
    name: Option<SmolStr>,
}

#[derive(Debug)]
struct SharedCrdState {
    conversion: Conversion,
    store: Arc<dyn ObjectSource>,
    superseded: Arc<WatchEndSignal>,
    /// The revisions of objects that were written under an earlier CRD generation, but that the current schema is
    /// known to leave unchanged.
    known_current: Mutex<BTreeSet<Revision>>,
}

impl VersionView {
    /// The versions that are served, each with its view. Their watches end with `superseded`.
    pub(super) fn for_served_versions(
        conversion: Conversion,
        store: &Arc<dyn ObjectSource>,
        superseded: &Arc<WatchEndSignal>,
    ) -> Vec<ServedResource> {
        let shared = Arc::new(SharedCrdState {
            conversion,
            store: store.clone(),
            superseded: superseded.clone(),
            known_current: Mutex::default(),
        });
        let attach = |(index, mut version): (usize, ServedResource)| {
            version.custom.as_ref().filter(|custom| custom.served)?;
            version.view = Some(Self {
                shared: shared.clone(),
                index,
                event_cache: Arc::default(),
                name: None,
            });
            Some(version)
        };
        shared
            .conversion
            .versions
            .iter()
            .cloned()
            .enumerate()
            .filter_map(attach)
            .collect()
    }

    /// Returns a view restricted to one name, if given, so that lists and watches convert no other object.
    pub(crate) fn for_name(&self, name: Option<&str>) -> Self {
        Self {
            name: name.map(SmolStr::new),
            ..self.clone()
        }
    }

    fn matches_name_filter(&self, stored: &Object) -> bool {
        self.name.as_ref().is_none_or(|name| *name == stored.key.name)
    }

    /// All versions of the resource, served or not.
    pub(crate) fn versions(&self) -> &[ServedResource] {
        &self.shared.conversion.versions
    }

    /// Converts objects to another version of the resource.
    pub(crate) async fn convert(
        &self,
        mut objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, Error> {
        self.shared.conversion.convert(&mut objects, api_version).await?;
        Ok(objects)
    }

    /// Whether the CRD has a conversion webhook.
    pub(crate) fn has_webhook(&self) -> bool {
        self.shared.conversion.webhook.is_some()
    }

    /// Returns the object as it would be read back after a write.
    pub(crate) async fn dry_run(&self, object: Value) -> Result<Value, Error> {
        let mut stored = self.for_storage(object).await?;
        self.shared.conversion.prune_and_default(&mut stored)?;
        Ok(self
            .convert(vec![stored], &self.version().api_version)
            .await?
            .remove(0))
    }

    async fn for_storage(&self, object: Value) -> Result<Value, Error> {
        Ok(self
            .convert(vec![object], &self.version().storage_version)
            .await?
            .remove(0))
    }

    /// Converts a draft to the storage version. That version's defaults are applied on read, not here.
    async fn storage_draft(&self, draft: &Draft) -> Result<Draft, Error> {
        let object = self
            .for_storage(serde_json::from_slice(&draft.json).unwrap_or_default())
            .await?;
        let mut draft = object::draft(
            self.shared.conversion.version(&self.version().storage_version)?,
            &object,
        );
        let mut read_back = object.clone();
        self.shared.conversion.prune_and_default(&mut read_back)?;
        if read_back != object {
            mark_outdated(&mut draft);
        }
        Ok(draft)
    }

    fn version(&self) -> &ServedResource {
        &self.shared.conversion.versions[self.index]
    }

    fn is_storage_version(&self) -> bool {
        self.version().api_version == self.version().storage_version
    }

    /// Whether every object is served exactly as stored.
    fn serves_all_as_stored(&self) -> bool {
        self.is_storage_version() && generation_field(self.version()).is_none()
    }

    /// Whether an object's stored form is known to be up to date.
    fn is_current(&self, stored: &Object) -> bool {
        generation_field(self.version()).is_none_or(|(field, generation)| {
            stored.metadata.field(&field) == Some(&generation)
                || self.shared.known_current.locked().contains(&stored.revision)
        })
    }

    fn is_served_as_stored(&self, stored: &Object) -> bool {
        self.is_storage_version() && self.is_current(stored)
    }

    /// Parses a stored object, and applies its own version's current schema.
    fn parse_with_current_schema(&self, stored: &Object) -> Result<Value, Error> {
        let mut value = parse(stored);
        if self.is_current(stored) {
            return Ok(value);
        }
        let before = value.clone();
        self.shared.conversion.prune_and_default(&mut value)?;
        let version = self.shared.conversion.version(meta::api_version(&value))?;
        let is_indexed = version
            .selectable
            .iter()
            .all(|path| stored.metadata.field(path).is_some());
        if version.api_version == version.storage_version
            && is_indexed
            && !is_outdated(stored)
            && value == before
        {
            self.shared.known_current.locked().insert(stored.revision);
        }
        Ok(value)
    }

    /// Converts stored objects to this version in place.
    async fn convert_stored(&self, mut objects: Vec<&mut Arc<Object>>) -> Result<(), Error> {
        objects.retain(|stored| !self.is_served_as_stored(stored));
        let webhook = self.shared.conversion.webhook.as_ref();
        let (mut converted_count, mut max_batch) = (0, BATCH_SIZE);
        while converted_count < objects.len() {
            let count = batch_length(&objects[converted_count..]).min(max_batch);
            let batch = &mut objects[converted_count..converted_count + count];
            let values = batch
                .iter()
                .map(|stored| self.parse_with_current_schema(stored))
                .collect::<Result<_, _>>()?;
            let values = match Box::pin(self.convert(values, &self.version().api_version)).await {
                Ok(values) => values,
                // Retry with half the batch. It may have exceeded the webhook's request size limit or our response
                // size limit.
                Err(_) if count > 1 && !webhook.is_none_or(ConversionWebhook::is_stalled) => {
                    max_batch = count / 2;
                    continue;
                }
                Err(error) => return Err(error),
            };
            for (stored, value) in batch.iter_mut().zip(values) {
                let mut draft = object::draft(self.version(), &value);
                if !self.is_current(stored) {
                    mark_outdated(&mut draft);
                }
                **stored = Arc::new(Object::new(stored.key.clone(), stored.revision, &draft));
            }
            converted_count += count;
            if converted_count < objects.len() || count == BATCH_SIZE {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Filters apply to converted objects, so one page may need several reads of the store.
    async fn read_page(&self, request: &ListRequest<'_>) -> Result<Page, Error> {
        let filter = |stored: &Object| {
            self.matches_name_filter(stored)
                && (!self.is_served_as_stored(stored) || (request.filter)(stored))
        };
        let (mut selected, mut at, mut last) = (Vec::new(), request.at, None::<Key>);
        loop {
            let after = last
                .as_ref()
                .map(|key| (key.namespace.as_str(), key.name.as_str()))
                .or(request.after);
            let mut page = self
                .shared
                .store
                .list(&ListRequest {
                    filter: &filter,
                    at,
                    after,
                    ..*request
                })
                .await?;
            (at, last) = (
                Some(page.revision),
                page.objects.last().map(|object| object.key.clone()),
            );
            self.convert_stored(page.objects.iter_mut().collect()).await?;
            for object in page.objects.drain(..) {
                if !(request.filter)(&object) {
                    page.remaining = None;
                } else if request.limit == 0 || selected.len() < request.limit {
                    selected.push(object);
                } else {
                    (page.more, page.remaining) = (true, None);
                }
            }
            if !page.more || selected.len() == request.limit {
                return Ok(Page {
                    objects: selected,
                    ..page
                });
            }
        }
    }

    /// Converts stored events to this version.
    pub(super) async fn convert_events(self, stored: Vec<Arc<Event>>) -> Result<Vec<Arc<Event>>, Error> {
        let copy = |event: &Arc<Event>| Event {
            kind: event.kind,
            object: event.object.clone(),
            previous: event.previous.clone(),
            encodings: EncodingCache::default(),
        };
        let mut events: Vec<Event> = stored.iter().map(copy).collect();
        let mut objects = Vec::new();
        for event in &mut events {
            objects.push(&mut event.object);
            objects.extend(&mut event.previous);
        }
        self.convert_stored(objects).await?;
        Ok(events.into_iter().map(Arc::new).collect())
    }
}

/// The number of leading objects that fit in a batch; at least one.
fn batch_length(objects: &[&mut Arc<Object>]) -> usize {
    let mut bytes = 0;
    let fitting = objects.iter().take(BATCH_SIZE).take_while(|object| {
        bytes += object.json.len();
        bytes <= BATCH_BYTES
    });
    fitting.count().max(1)
}

impl ObjectSource for VersionView {
    fn revision(&self) -> Revision {
        self.shared.store.revision()
    }

    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Arc<Object>>, Error>> {
        let found = self.shared.store.get(key);
        if self.serves_all_as_stored() {
            return found;
        }
        Box::pin(async move {
            let mut found = found.await?;
            self.convert_stored(found.iter_mut().collect()).await?;
            Ok(found)
        })
    }

    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        if self.serves_all_as_stored() {
            return self.shared.store.list(request);
        }
        Box::pin(self.read_page(request))
    }

    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        Box::pin(async move {
            let stored = self.shared.store.watch(request).await?;

            Ok(Box::new(ViewWatch {
                view: self.clone(),
                stored,
                converting: None,
            }) as Box<dyn Watch>)
        })
    }

    fn write(&self, mut write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>> {
        if self.serves_all_as_stored() {
            return self.shared.store.write(write);
        }
        Box::pin(async move {
            if let Change::Put(draft) = &mut write.change
                && !self.is_storage_version()
            {
                *draft = Box::pin(self.storage_draft(draft)).await?;
            }
            let mut written = self.shared.store.write(write).await?;
            self.convert_stored(vec![&mut written]).await?;
            Ok(written)
        })
    }
}

type NextEvents<'a> = BoxFuture<'a, Result<Vec<Arc<Event>>, Error>>;

struct ViewWatch {
    view: VersionView,
    stored: Box<dyn Watch>,

    /// The conversion in progress, with the revision that the watch had reached before those events. It is stored here
    /// so that no events are lost if the caller cancels `next` to send a bookmark.
    converting: Option<(Revision, NextEvents<'static>)>,
}

impl ViewWatch {
    /// Returns the store's next events. Once the CRD's `spec` has changed, it returns the events from before the
    /// change, and then fails with `Error::Closed`.
    async fn stored_events(&mut self) -> Result<Vec<Arc<Event>>, Error> {
        let end_signal = &self.view.shared.superseded;
        let mut events = tokio::select! {
            biased;
            events = self.stored.next() => events?,
            () = end_signal.signal.cancelled() => Vec::new(),
        };
        events.retain(|event| {
            end_signal
                .last_revision
                .get()
                .is_none_or(|end| event.revision() <= *end)
        });
        if events.is_empty() {
            return Err(Error::Closed("the CRD has changed".to_owned()));
        }
        Ok(events)
    }
}

impl Watch for ViewWatch {
    fn next(&mut self) -> NextEvents<'_> {
        Box::pin(async move {
            loop {
                if let Some((_, converting)) = &mut self.converting {
                    let events = converting.await;
                    self.converting = None;
                    return events;
                }
                let mut events = self.stored_events().await?;
                events.retain(|event| self.view.matches_name_filter(&event.object));
                if events.is_empty() {
                    continue;
                }
                let needs_no_conversion = |event: &Arc<Event>| {
                    event
                        .previous
                        .iter()
                        .chain([&event.object])
                        .all(|stored| self.view.is_served_as_stored(stored))
                };
                if events.iter().all(needs_no_conversion) {
                    return Ok(events);
                }
                let before = Revision(events[0].revision().0 - 1);
                let converted = self
                    .view
                    .event_cache
                    .clone()
                    .get_or_convert(events, self.view.clone());
                self.converting = Some((before, Box::pin(converted)));
            }
        })
    }

    fn delivered_revision(&self) -> Revision {
        let pending_revision = self.converting.iter().map(|(before, _)| before);
        pending_revision
            .chain(self.view.shared.superseded.last_revision.get())
            .copied()
            .fold(self.stored.delivered_revision(), Ord::min)
    }
}
