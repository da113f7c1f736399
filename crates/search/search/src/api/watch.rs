//! Watches across the fleet, from the catalog's journal. Their resourceVersions are the journal's sequence numbers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use catalog::{Event, ObjectRow};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Response;
use kube_http::negotiate::{Encoding, Form};
use kube_http::present::{Presenter, json_watch_event};
use kube_http::{Body, BoxError, respond};
use machinery::{ApiError, Reason};
use query::Query;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use super::access::DECISION_CACHE_TTL;
use super::convert::in_version;
use super::list::pages;
use super::{SearchRequest, item, storage_error};

/// The maximum number of journal entries read at once.
const EVENTS_PER_READ: usize = 500;

struct Watch {
    request: SearchRequest,
    presenter: Presenter,
    allows_bookmarks: bool,
}

struct JournalFollower {
    watch: Arc<Watch>,
    /// The last sequence number processed for the client.
    after: u64,
    newest: Receiver<u64>,
    deadline: Instant,
    /// When the next bookmark is due, and access is reviewed again.
    next_bookmark_at: Instant,
    has_ended: bool,
}

pub(super) async fn watch(
    mut request: SearchRequest,
    presenter: Presenter,
    parameters: &kube_http::query::Query,
) -> Result<Response<Body>, ApiError> {
    request.query.check_watchable()?;
    request.query.limit = None;
    let after = match parameters.get("resourceVersion").unwrap_or_default() {
        "" | "0" => None,
        text => Some(
            text.parse()
                .map_err(|_| ApiError::bad_request(format!("resourceVersion: {text:?} is not a number")))?,
        ),
    };
    let seconds = parameters
        .number("timeoutSeconds")?
        .and_then(|seconds| u64::try_from(seconds).ok());
    let limit = request.api.config.watch_limit;
    let lifetime = seconds
        .filter(|seconds| *seconds > 0)
        .map_or(limit, |seconds| Duration::from_secs(seconds).min(limit));
    let send_initial_events = parameters.flag("sendInitialEvents");
    let (catalog, encoding) = (request.api.catalog.clone(), request.accepted.encoding);
    let watch = Arc::new(Watch {
        request,
        presenter,
        allows_bookmarks: parameters.is_on("allowWatchBookmarks"),
    });
    let newest = catalog.sequence();
    let (mut initial_frames, mut after) = (stream::empty().boxed(), after);
    if send_initial_events.unwrap_or(after.is_none()) {
        let (page, rest) = pages(&watch.request).await?;
        let (sequence, framer) = (page.sequence, watch.clone());
        // Send the initial events with resourceVersion "0". They are not in sequence order, so a watch cannot resume
        // from one of them. With "0", a client that disconnects midway receives them all again.
        let added = move |rows: Vec<ObjectRow>| {
            Bytes::from(
                rows.iter()
                    .map(|row| framer.frame("ADDED", &row.json, 0))
                    .collect::<Vec<_>>()
                    .concat(),
            )
        };
        let end = watch.allows_bookmarks.then(|| {
            Ok(watch
                .presenter
                .bookmark(&sequence.to_string(), send_initial_events == Some(true)))
        });
        initial_frames = stream::iter([Ok(page.rows)])
            .chain(stream::iter(rest).flatten())
            .map_ok(added)
            .chain(stream::iter(end))
            .boxed();
        after = Some(sequence);
    }
    let (now, current) = (Instant::now(), *newest.borrow());
    let follower = JournalFollower {
        watch,
        after: after.unwrap_or(current),
        newest,
        deadline: now + lifetime,
        next_bookmark_at: now + DECISION_CACHE_TTL,
        has_ended: false,
    };
    let live_frames = stream::unfold(follower, |mut follower| async move {
        if follower.has_ended {
            return None;
        }
        let frames = follower.next().await.unwrap_or_else(|error| {
            follower.has_ended = true;
            follower.watch.presenter.error_event(&error)
        });
        Some((Ok(frames), follower))
    });
    let frames = initial_frames
        .chain(live_frames)
        .try_filter(|frames| std::future::ready(!frames.is_empty()));
    Ok(respond::watch(
        encoding,
        Body::from_stream(frames.map_err(BoxError::from)),
    ))
}

impl JournalFollower {
    /// Waits for the next watch frames; the result may be empty.
    async fn next(&mut self) -> Result<Bytes, ApiError> {
        let (watch, now) = (&self.watch, Instant::now());
        let request = &watch.request;
        self.has_ended = now >= self.deadline || request.api.shutdown.is_cancelled();
        if self.has_ended || now >= self.next_bookmark_at {
            self.next_bookmark_at = now + DECISION_CACHE_TTL;
            if !self.has_ended && request.is_outdated().await? {
                return Err(ApiError::new(
                    Reason::Expired,
                    "the clusters that this user may search, or their versions, have changed",
                ));
            }
            return Ok(if watch.allows_bookmarks {
                watch.presenter.bookmark(&self.after.to_string(), false)
            } else {
                Bytes::new()
            });
        }
        self.newest.mark_unchanged();
        let batch = request
            .api
            .catalog
            .events(&request.query.resources, self.after, EVENTS_PER_READ)
            .await
            .map_err(storage_error)?;
        if batch.sequence == self.after {
            let changed =
                tokio::time::timeout_at(self.next_bookmark_at.min(self.deadline), self.newest.changed());
            self.has_ended = matches!(
                request.api.shutdown.run_until_cancelled(changed).await,
                Some(Ok(Err(_)))
            );
        }
        self.after = batch.sequence;
        let frames = batch.events.iter().filter_map(|event| {
            let (event_type, json) = classify(&request.query, event)?;
            let json = in_version(json, &event.stream.gvr, request.version());
            Some(watch.frame(event_type, &json, event.sequence))
        });
        Ok(frames.collect::<Vec<_>>().concat().into())
    }
}

/// Maps a change to a watch event. An object that starts or stops matching the query is `ADDED` or `DELETED`.
fn classify<'a>(query: &Query, event: &'a Event) -> Option<(&'static str, &'a Bytes)> {
    let (cluster, gvr) = (&event.stream.cluster, &event.stream.gvr);
    if !query.includes_cluster(cluster) || !query.includes_resource(gvr) {
        return None;
    }
    let matching = |json: &'a Option<Bytes>| {
        json.as_ref()
            .filter(|json| item::parse(json).is_ok_and(|object| query.matches(cluster, gvr, &object)))
    };
    match (matching(&event.old), matching(&event.new)) {
        (None, Some(new)) => Some(("ADDED", new)),
        (Some(_), Some(new)) => Some(("MODIFIED", new)),
        (Some(old), None) => Some(("DELETED", old)),
        (None, None) => None,
    }
}

impl Watch {
    fn frame(&self, event_type: &str, json: &Bytes, sequence: u64) -> Bytes {
        let json = if self.request.query.only_metadata {
            item::only_metadata(json)
        } else {
            json.clone()
        };
        let json = item::with_sequence(&json, sequence);
        if (self.request.accepted.form, self.request.accepted.encoding) == (Form::Object, Encoding::Json) {
            return json_watch_event(event_type, &json);
        }
        item::parse(&json).map_or_else(
            |error| self.presenter.error_event(&error),
            |object| self.presenter.event(event_type, object),
        )
    }
}
