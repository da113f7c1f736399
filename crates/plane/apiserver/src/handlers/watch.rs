//! Watches: filters and frames the source's events, and adds bookmarks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, StreamExt};
use http::Response;
use kube_http::body::{Body, BoxError};
use kube_http::metrics::InFlight;
use kube_http::negotiate::{Accepted, Encoding, Form};
use kube_http::options::ListOptions;
use kube_http::present::{Presenter, json_watch_event};
use kube_http::respond;
use machinery::ApiError;
use prometheus_client::metrics::counter::Counter;
use storage_api::{Error, Event, EventKind, ListRequest, Object, Revision, Watch, WatchRequest};
use tokio::time::{Instant, Sleep};

use super::{ApiCall, list, present};
use crate::registry::ServedResource;
use crate::selection::Selection;
use crate::{error, object};

/// The cache slot of an event's JSON frame.
const JSON_SLOT: usize = 0;
/// The cache slot of an event's protobuf frame.
const PROTOBUF_SLOT: usize = 1;
/// The cache slot of an event's frame with metadata alone.
const METADATA_SLOT: usize = 2;
/// The chunk size for initial events.
const CHUNK_BYTES: usize = 32 * 1_024;
/// The bookmark interval of an idle watch.
const BOOKMARK_PERIOD: Duration = Duration::from_secs(60);
/// A short watch gets its first bookmark this long before its timeout, or at once if it is shorter still.
const BOOKMARK_LEAD: Duration = Duration::from_secs(2);
/// A watch without a timeout lasts between this long and twice as long.
const MIN_TIMEOUT_SECONDS: u64 = 1_800;
/// Caps the requested timeout, so that the deadline cannot overflow.
const MAX_TIMEOUT_SECONDS: u64 = u32::MAX as u64;

pub(super) async fn watch(call: &mut ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let options = ListOptions::from_query(true, call.query)?;
    let selection = if call.info.name.is_empty() {
        Selection::new(&call.served, &options)?
    } else {
        Selection::for_name(&call.info.name)
    };
    let view = selection.view(&call.served);
    let source = call.source_for_view(view.as_ref());
    let namespace = match (call.served.namespaced, call.info.namespace.as_str()) {
        (false, _) => None,
        (true, "") => selection.exact_namespace().map(str::to_owned),
        (true, namespace) => Some(namespace.to_owned()),
    };
    let after = match options.revision.as_str() {
        "" | "0" => None,
        text => Some(list::parse_revision(text)?),
    };
    let encoder = FrameEncoder {
        served: call.served.clone(),
        accepted: call.accepted,
        presenter: present::presenter(call)?,
    };
    let send_initial = options.initial_events.unwrap_or(after.is_none());
    let (mut initial_objects, mut trailing_frame) = (Vec::new(), None);
    let from = if send_initial {
        if let Some(after) = after
            && after > source.revision()
        {
            return Err(error::from_source(Error::Future {
                requested: after,
                newest: source.revision(),
            }));
        }
        let filter = |object: &Object| selection.matches(object);
        let page = source
            .list(&ListRequest {
                resource: &call.served.storage,
                namespace: namespace.as_deref(),
                filter: &filter,
                at: None,
                after: None,
                limit: 0,
            })
            .await
            .map_err(error::from_source)?;
        initial_objects = page.objects;
        if options.initial_events == Some(true) && options.bookmarks {
            trailing_frame = Some(encoder.bookmark(page.revision, true));
        }
        page.revision
    } else {
        after.unwrap_or_else(|| source.revision())
    };
    let watch = source
        .watch(&WatchRequest {
            resource: &call.served.storage,
            namespace: namespace.as_deref(),
            after: from,
        })
        .await;
    let watch = match watch {
        Ok(watch) => Some(watch),
        // Clients expect this error inside the stream.
        Err(expired @ Error::Expired { .. }) => {
            initial_objects.clear();
            trailing_frame = Some(encoder.presenter.error_event(&error::from_source(expired)));
            None
        }
        Err(other) => return Err(error::from_source(other)),
    };
    let lifetime = timeout(call, &options);
    let now = Instant::now();
    let first_bookmark = now + BOOKMARK_PERIOD.min(lifetime.saturating_sub(BOOKMARK_LEAD));
    let stream = WatchStream {
        watch,
        encoder: Arc::new(encoder),
        selection,
        deadline: Box::pin(tokio::time::sleep_until(now + lifetime)),
        bookmark_timer: options
            .bookmarks
            .then(|| Box::pin(tokio::time::sleep_until(first_bookmark))),
        sent_revision: from,
        events_sent: call
            .server
            .metrics
            .watch_events(&call.served.group, &call.served.plural),
        _in_flight: call
            .server
            .metrics
            .long_running(&call.served.group, &call.served.plural),
    };
    Ok(stream_response(call, initial_objects, trailing_frame, stream))
}

/// Streams the initial objects, a frame that ends them, and then live events. Frames are built only as the client
/// reads.
fn stream_response(
    call: &ApiCall<'_>,
    initial_objects: Vec<Arc<Object>>,
    trailing_frame: Option<Bytes>,
    stream: WatchStream,
) -> Response<Body> {
    let encoder = stream.encoder.clone();
    let first = initial_objects
        .into_iter()
        .map(move |object| encoder.object_frame("ADDED", &object))
        .chain(trailing_frame);
    let head = stream::iter(respond::coalesce(first, CHUNK_BYTES).map(Ok::<Bytes, BoxError>));
    let tail = stream::unfold(stream, |mut stream| async move {
        let frames = stream.next().await?;
        Some((Ok::<Bytes, BoxError>(frames), stream))
    });
    respond::watch(call.accepted.encoding, Body::from_stream(head.chain(tail)))
}

/// How long a watch lasts.
fn timeout(call: &ApiCall<'_>, options: &ListOptions) -> Duration {
    match options.timeout {
        None | Some(0) => {
            Duration::from_secs(MIN_TIMEOUT_SECONDS + call.server.env().random_u64() % MIN_TIMEOUT_SECONDS)
        }
        Some(seconds) => Duration::from_secs(u64::try_from(seconds).unwrap_or(0).min(MAX_TIMEOUT_SECONDS)),
    }
}

/// One client's stream of frames.
struct WatchStream {
    /// `None` once the watch has ended.
    watch: Option<Box<dyn Watch>>,
    encoder: Arc<FrameEncoder>,
    selection: Selection,
    deadline: std::pin::Pin<Box<Sleep>>,
    bookmark_timer: Option<std::pin::Pin<Box<Sleep>>>,
    /// The last revision sent to the client.
    sent_revision: Revision,
    events_sent: Counter<u64, AtomicU64>,
    /// Counts this watch while it is open.
    _in_flight: InFlight,
}

impl WatchStream {
    /// The next frames, `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let watch = self.watch.as_mut()?;
            if !self.selection.is_everything() {
                // Yield to other tasks. Events that the selector filters out are never sent, so nothing else would
                // pause this loop, and scanning a long history would block a worker thread.
                tokio::task::yield_now().await;
            }
            let bookmark = async {
                match &mut self.bookmark_timer {
                    Some(sleep) => sleep.await,
                    None => futures::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                // Check the deadline here, or a watch that always has events ready would never time out.
                events = watch.next(), if Instant::now() < self.deadline.deadline() => match events {
                    Ok(events) => {
                        if let Some(frames) = self.frames(&events) {
                            return Some(frames);
                        }
                    }
                    Err(Error::Closed(_)) => {
                        self.watch = None;
                        return None;
                    }
                    Err(failure) => {
                        self.watch = None;
                        return Some(self.encoder.presenter.error_event(&error::from_source(failure)));
                    }
                },
                () = &mut self.deadline => {
                    let delivered_revision = watch.delivered_revision();
                    self.watch = None;
                    if self.bookmark_timer.is_some() && delivered_revision > self.sent_revision {
                        return Some(self.encoder.bookmark(delivered_revision, false));
                    }
                    return None;
                }
                () = bookmark => {
                    let delivered_revision = watch.delivered_revision();
                    if let Some(sleep) = &mut self.bookmark_timer {
                        sleep.as_mut().reset(Instant::now() + BOOKMARK_PERIOD);
                    }
                    self.sent_revision = self.sent_revision.max(delivered_revision);
                    return Some(self.encoder.bookmark(self.sent_revision, false));
                }
            }
        }
    }

    fn frames(&mut self, events: &[Arc<Event>]) -> Option<Bytes> {
        let mut frames = Vec::with_capacity(events.len());
        for event in events {
            if let Some(frame) = self.frame(event) {
                self.sent_revision = event.revision();
                self.events_sent.inc();
                frames.push(frame);
            }
        }
        match frames.len() {
            0 => None,
            1 => frames.pop(),
            _ => {
                let mut all = BytesMut::with_capacity(frames.iter().map(Bytes::len).sum());
                for frame in frames {
                    all.extend_from_slice(&frame);
                }
                Some(all.freeze())
            }
        }
    }

    /// Returns the frame for an event, or `None` if the client's selector excludes it. An object that starts to match
    /// the selector is sent as `ADDED`, and one that stops matching as `DELETED`.
    fn frame(&self, event: &Event) -> Option<Bytes> {
        if self.selection.is_everything() {
            return Some(self.encoder.event_frame(event));
        }
        let matches_now = self.selection.matches(&event.object);
        let matched_before = event
            .previous
            .as_ref()
            .is_some_and(|previous| self.selection.matches(previous));
        match (event.kind, matched_before, matches_now) {
            (EventKind::Added, _, true) | (EventKind::Modified, true, true) => {
                Some(self.encoder.event_frame(event))
            }
            (EventKind::Deleted, matched_before, matches_now) if matched_before || matches_now => {
                Some(self.encoder.event_frame(event))
            }
            (EventKind::Modified, false, true) => Some(self.encoder.object_frame("ADDED", &event.object)),
            (EventKind::Modified, true, false) => {
                let previous = event.previous.as_ref()?;
                Some(
                    self.encoder
                        .object_frame("DELETED", &previous.at(event.revision())),
                )
            }
            (EventKind::Added | EventKind::Modified | EventKind::Deleted, _, _) => None,
        }
    }
}

/// Encodes frames in one client's format.
struct FrameEncoder {
    served: Arc<ServedResource>,
    accepted: Accepted,
    presenter: Presenter,
}

impl FrameEncoder {
    /// An event's frame. In the storage version, it is shared by all watchers of this format.
    fn event_frame(&self, event: &Event) -> Bytes {
        let event_type = match event.kind {
            EventKind::Added => "ADDED",
            EventKind::Modified => "MODIFIED",
            EventKind::Deleted => "DELETED",
        };
        let slot = match (self.accepted.form, self.accepted.encoding) {
            // `beta` means that the client accepts `meta.k8s.io/v1beta1`, which has no cached encoding.
            _ if self.accepted.beta => return self.object_frame(event_type, &event.object),
            (Form::Object, Encoding::Json | Encoding::Yaml) => JSON_SLOT,
            (Form::Object, Encoding::Protobuf) => PROTOBUF_SLOT,
            (Form::Metadata, Encoding::Json | Encoding::Yaml) => METADATA_SLOT,
            (Form::Metadata, Encoding::Protobuf) | (Form::Table, _) => {
                return self.object_frame(event_type, &event.object);
            }
        };
        if slot != METADATA_SLOT && !object::is_stored_in_version(&self.served, &event.object) {
            return self.object_frame(event_type, &event.object);
        }
        event
            .encodings
            .get_or_encode(slot, || self.object_frame(event_type, &event.object))
    }

    /// Encodes a frame for a stored object.
    fn object_frame(&self, event_type: &str, object: &Object) -> Bytes {
        match (self.accepted.form, self.accepted.encoding) {
            _ if self.accepted.beta => self.reencoded_frame(event_type, &object.json),
            (Form::Object, Encoding::Json | Encoding::Yaml) => {
                json_watch_event(event_type, &object::in_version(&self.served, object))
            }
            (Form::Metadata, Encoding::Json | Encoding::Yaml) => {
                json_watch_event(event_type, &present::cached_metadata(object))
            }
            (Form::Object, Encoding::Protobuf) => match present::cached_protobuf(&self.served, object) {
                Ok(bytes) => codec::protobuf::watch_frame(event_type, &bytes),
                Err(error) => self.presenter.error_event(&error),
            },
            (Form::Metadata, Encoding::Protobuf) | (Form::Table, _) => {
                self.reencoded_frame(event_type, &object.json)
            }
        }
    }

    /// Encodes a frame for an object's JSON.
    fn reencoded_frame(&self, event_type: &str, json: &[u8]) -> Bytes {
        match object::parse_visible(&self.served, json) {
            Ok(value) => self.presenter.event(event_type, value),
            Err(error) => self.presenter.error_event(&error),
        }
    }

    fn bookmark(&self, revision: Revision, initial_end: bool) -> Bytes {
        self.presenter.bookmark(&revision.to_string(), initial_end)
    }
}
