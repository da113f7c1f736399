//! Watching templates: a watch of Manifests, each event rewritten.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use http::Response;
use kubeio::{WatchEvent, WatchOptions, WatchStream};
use machinery::ApiError;
use machinery::selector::FieldSelector;
use rest::options::ListOptions;
use rest::present::Presenter;
use rest::{Body, BoxError};
use runtime::CancellationToken;
use serde_json::Value;

use super::output::View;
use super::{Call, Shadow, read};

/// How long a watch lasts if the client does not say.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

struct Watching {
    presenter: Presenter,
    view: View,
    fields: FieldSelector,
    bookmarks: bool,
    waiting: VecDeque<Bytes>,
    events: Option<WatchStream>,
    shutdown: CancellationToken,
}

impl Shadow {
    pub(super) async fn watch(
        &self,
        call: &Call<'_>,
        asked: &ListOptions,
    ) -> Result<Response<Body>, ApiError> {
        let (presenter, view) = (call.presenter()?, call.view());
        let mut waiting = VecDeque::new();
        let mut from = asked.revision.clone();
        if asked.initial == Some(true) {
            // The list and the watch after it make one stream: the client asked to start with all that is there.
            let list = self.read_all(call, asked).await?;
            waiting.extend(
                read::items(&list, asked).map(|manifest| presenter.event("ADDED", view.object(manifest))),
            );
            from = list["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            if asked.bookmarks {
                waiting.push_back(presenter.bookmark(&from, true));
            }
        }
        let options = WatchOptions {
            label_selector: read::selector(call, asked)?,
            resource_version: from,
            timeout: timeout(asked),
            ..WatchOptions::default()
        };
        let events = self
            .parent
            .watch_manifests(&options)
            .await
            .map_err(|error| call.translate(error, ""))?;
        let watching = Watching {
            presenter,
            view,
            fields: asked.fields.clone(),
            bookmarks: asked.bookmarks,
            waiting,
            events: Some(events),
            shutdown: self.shutdown.clone(),
        };
        let frames = stream::unfold(watching, |mut watching| async move {
            let frame = watching.next().await?;
            Some((Ok::<_, BoxError>(frame), watching))
        });
        Ok(rest::respond::watch(
            call.accepted.encoding,
            Body::from_stream(frames),
        ))
    }

    /// A watch that sees nothing. A streaming list is told that this was all: its informer waits for that.
    pub(super) fn silent_watch(
        &self,
        call: &Call<'_>,
        asked: &ListOptions,
    ) -> Result<Response<Body>, ApiError> {
        let presenter = call.presenter()?;
        let streams = asked.initial == Some(true) && asked.bookmarks;
        let end = stream::iter(streams.then(|| Ok(presenter.bookmark("1", true))));
        let (shutdown, timeout) = (self.shutdown.clone(), timeout(asked));
        let nothing = stream::once(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = tokio::time::sleep(timeout) => {}
            }
            Ok::<_, BoxError>(Bytes::new())
        });
        Ok(rest::respond::watch(
            call.accepted.encoding,
            Body::from_stream(futures::StreamExt::chain(end, nothing)),
        ))
    }
}

fn timeout(asked: &ListOptions) -> Duration {
    const LONGEST: u64 = 24 * 3_600;
    match asked.timeout {
        None | Some(0) => DEFAULT_TIMEOUT,
        Some(seconds) => Duration::from_secs(u64::try_from(seconds).unwrap_or(0).clamp(1, LONGEST)),
    }
}

impl Watching {
    fn selects(&self, manifest: &Value) -> bool {
        read::has_fields(manifest, &self.fields)
    }

    fn frame(&self, event_type: &str, manifest: &Value) -> Bytes {
        self.presenter.event(event_type, self.view.object(manifest))
    }

    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.waiting.pop_front() {
                return Some(frame);
            }
            let events = self.events.as_mut()?;
            let event = tokio::select! {
                biased;
                () = self.shutdown.cancelled() => return None,
                event = events.next() => event?,
            };
            match event {
                Ok(WatchEvent::Added(manifest)) if self.selects(&manifest) => {
                    return Some(self.frame("ADDED", &manifest));
                }
                Ok(WatchEvent::Modified(manifest)) if self.selects(&manifest) => {
                    return Some(self.frame("MODIFIED", &manifest));
                }
                Ok(WatchEvent::Deleted(manifest)) if self.selects(&manifest) => {
                    return Some(self.frame("DELETED", &manifest));
                }
                // It may have matched before the change; clients ignore the deletion of what they do not hold.
                Ok(WatchEvent::Modified(manifest)) => return Some(self.frame("DELETED", &manifest)),
                Ok(WatchEvent::Bookmark(version)) if self.bookmarks => {
                    return Some(self.presenter.bookmark(&version, false));
                }
                Ok(WatchEvent::Added(_) | WatchEvent::Deleted(_) | WatchEvent::Bookmark(_)) => {}
                Err(error) => {
                    self.events = None;
                    return Some(self.presenter.failure(&extension::from_parent(error)));
                }
            }
        }
    }
}
