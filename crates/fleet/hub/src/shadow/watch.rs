//! Watches templates by rewriting the events of a Manifest watch.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use fleet_api::feed::Feed;
use fleet_api::resolver::Slot;
use futures::stream;
use http::Response;
use k8s_client::{WatchEvent, WatchOptions, WatchStream};
use kube_http::options::ListOptions;
use kube_http::present::Presenter;
use kube_http::{Body, BoxError};
use machinery::ApiError;
use machinery::json::text;
use machinery::selector::FieldSelector;
use runtime::CancellationToken;
use serde_json::Value;

use super::feeds::Scope;
use super::output::View;
use super::{Context, Shadow, read};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

struct WatchState {
    presenter: Presenter,
    view: View,
    fields: FieldSelector,
    /// The application as it was at the start, with the copies that it has gained and lost since.
    application: Option<Scope>,
    is_endpoint: bool,
    bookmarks: bool,
    pending: VecDeque<Bytes>,
    events: Option<WatchStream>,
    shutdown: CancellationToken,
}

impl Shadow {
    pub(super) async fn watch(
        &self,
        ctx: &Context<'_>,
        request: &ListOptions,
    ) -> Result<Response<Body>, ApiError> {
        self.require_watcher(ctx).await?;
        let (presenter, view) = (ctx.presenter()?, ctx.view());
        let mut pending = VecDeque::new();
        let mut resource_version = request.revision.clone();
        if request.initial_events == Some(true) {
            // The client requested initial events, so list first and watch from the list's resource version.
            let list = self.read_all(ctx, request).await?;
            pending.extend(
                read::items(ctx, &list, request)
                    .map(|manifest| presenter.event("ADDED", view.object(manifest))),
            );
            resource_version = text(&list["metadata"]["resourceVersion"]).to_owned();
            if request.bookmarks {
                pending.push_back(presenter.bookmark(&resource_version, true));
            }
        }
        let options = WatchOptions {
            label_selector: read::selector(ctx, request)?,
            resource_version,
            timeout: timeout(request),
            ..WatchOptions::default()
        };
        let events = self
            .client
            .watch_manifests(&options)
            .await
            .map_err(|error| ctx.translate(error, ""))?;
        let state = WatchState {
            presenter,
            view,
            fields: request.fields.clone(),
            application: ctx.application.clone(),
            is_endpoint: ctx.is_endpoint(),
            bookmarks: request.bookmarks,
            pending,
            events: Some(events),
            shutdown: self.shutdown.clone(),
        };
        let frames = stream::unfold(state, |mut state| async move {
            let frame = state.next().await?;
            Some((Ok::<_, BoxError>(frame), state))
        });
        Ok(kube_http::respond::watch(
            ctx.accepted.encoding,
            Body::from_stream(frames),
        ))
    }

    /// Serves a watch with no events. A streaming list still gets the final bookmark that its informer waits for.
    pub(super) fn empty_watch(
        &self,
        ctx: &Context<'_>,
        request: &ListOptions,
    ) -> Result<Response<Body>, ApiError> {
        let presenter = ctx.presenter()?;
        let is_streaming_list = request.initial_events == Some(true) && request.bookmarks;
        let bookmark = stream::iter(is_streaming_list.then(|| Ok(presenter.bookmark("1", true))));
        let (shutdown, timeout) = (self.shutdown.clone(), timeout(request));
        let idle = stream::once(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = tokio::time::sleep(timeout) => {}
            }
            Ok::<_, BoxError>(Bytes::new())
        });
        Ok(kube_http::respond::watch(
            ctx.accepted.encoding,
            Body::from_stream(futures::StreamExt::chain(bookmark, idle)),
        ))
    }
}

fn timeout(request: &ListOptions) -> Duration {
    const MAX_SECONDS: u64 = 24 * 3_600;
    match request.timeout {
        None | Some(0) => DEFAULT_TIMEOUT,
        Some(seconds) => Duration::from_secs(u64::try_from(seconds).unwrap_or(0).clamp(1, MAX_SECONDS)),
    }
}

impl WatchState {
    fn matches(&self, manifest: &Value) -> bool {
        read::matches_fields(manifest, &self.fields)
    }

    /// Whether an event is of the watch's application. Once that has a copy, the shared template is not.
    fn is_own(&mut self, event: &WatchEvent) -> bool {
        let (
            Some(scope),
            WatchEvent::Added(manifest) | WatchEvent::Modified(manifest) | WatchEvent::Deleted(manifest),
        ) = (&mut self.application, event)
        else {
            return true;
        };
        let slot = Slot::of_stored(manifest);
        let is_own_copy = slot.owner() == Some(&scope.key);
        if let (Some(subscription), Some(feed)) = (
            scope.subscription.as_mut().filter(|_| is_own_copy),
            Feed::from_template(manifest),
        ) {
            let is_deleted = matches!(event, WatchEvent::Deleted(_));
            let slot = if is_deleted { Slot::Shared } else { slot };
            slot.assign(&mut std::sync::Arc::make_mut(subscription).object, &feed);
        }
        is_own_copy || read::is_listed(scope, self.is_endpoint, manifest)
    }

    fn frame(&self, event_type: &str, manifest: &Value) -> Bytes {
        self.presenter.event(event_type, self.view.object(manifest))
    }

    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.pending.pop_front() {
                return Some(frame);
            }
            let events = self.events.as_mut()?;
            let event = tokio::select! {
                biased;
                () = self.shutdown.cancelled() => return None,
                event = events.next() => event?,
            };
            if event.as_ref().is_ok_and(|it| !self.is_own(it)) {
                continue;
            }
            match event {
                Ok(WatchEvent::Added(manifest)) if self.matches(&manifest) => {
                    return Some(self.frame("ADDED", &manifest));
                }
                Ok(WatchEvent::Modified(manifest)) if self.matches(&manifest) => {
                    return Some(self.frame("MODIFIED", &manifest));
                }
                Ok(WatchEvent::Deleted(manifest)) if self.matches(&manifest) => {
                    return Some(self.frame("DELETED", &manifest));
                }
                // It may have matched before the change. Clients ignore deletions of unknown objects.
                Ok(WatchEvent::Modified(manifest)) => return Some(self.frame("DELETED", &manifest)),
                Ok(WatchEvent::Bookmark(version)) if self.bookmarks => {
                    return Some(self.presenter.bookmark(&version, false));
                }
                Ok(WatchEvent::Added(_) | WatchEvent::Deleted(_) | WatchEvent::Bookmark(_)) => {}
                Err(error) => {
                    self.events = None;
                    return Some(self.presenter.error_event(&extension::to_api_error(error)));
                }
            }
        }
    }
}
