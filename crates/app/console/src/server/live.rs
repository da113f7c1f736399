//! Live updates of an open page, as server-sent events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderValue, Response, StatusCode, Uri};
use kube_http::{Body, BoxError, respond};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Console, page_or_failure};
use crate::view::{Main, to_html};
use crate::{pages, sessions};

/// The shortest and the longest pause between two renders of an open page.
const PAUSE: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(10));
/// The pause as a multiple of the render time, so that all open pages together render a quarter of the time.
const PAUSE_FACTOR: u32 = 3;
/// The script takes the console for frozen after it has missed several of these.
const HEARTBEAT: Duration = Duration::from_secs(2);

struct OpenPage {
    console: Console,
    uri: Uri,
    session: String,
    /// The digest of the last HTML that was sent.
    sent: String,
    render_times: [Duration; 2],
    open_pages: Arc<AtomicU32>,
}

impl Drop for OpenPage {
    fn drop(&mut self) {
        self.open_pages.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OpenPage {
    /// Waits until the page has changed; `None` when the session ends.
    async fn next_update(&mut self) -> Option<Value> {
        loop {
            if !self.sent.is_empty() {
                // A single slow render, such as one that filled a cache, does not lengthen the pause.
                let render_time = self.render_times[0].min(self.render_times[1]);
                let pause = render_time * PAUSE_FACTOR * self.open_pages.load(Ordering::Relaxed);
                sleep(pause.clamp(PAUSE.0, PAUSE.1)).await;
            }
            let (visitor, started) = (self.console.visitor(&self.session).await?, Instant::now());
            let page = async { pages::load(&self.console.source(&visitor).await?, &self.uri).await };
            let ((status, page), csrf) = (
                page_or_failure(page.await, &visitor),
                sessions::csrf_token(&self.session),
            );
            let html = to_html(&Main {
                page: &page,
                csrf: &csrf,
            });
            self.render_times = [self.render_times[1], started.elapsed()];
            let digest = sessions::digest(&html);
            if std::mem::replace(&mut self.sent, digest) != self.sent {
                return Some(json!({"title": page.tab(), "html": html, "failing": status.is_server_error()}));
            }
        }
    }
}

impl Console {
    /// Sends a page whenever it has changed, and whether the hub responds, until the session ends.
    pub(super) fn stream(self, uri: Uri, session: String) -> Response<Body> {
        let open_pages = self.0.open_pages.clone();
        open_pages.fetch_add(1, Ordering::Relaxed);
        let page = OpenPage {
            console: self.clone(),
            uri,
            session,
            sent: String::new(),
            render_times: [Duration::ZERO; 2],
            open_pages,
        };
        let updates = stream::unfold(page, async |mut page| Some((page.next_update().await, page)));
        let heartbeats = stream::unfold(self, async |console| {
            sleep(HEARTBEAT).await;
            Some((
                Some(json!({"responding": console.0.sources.is_hub_responding()})),
                console,
            ))
        });
        let events = stream::select(updates, heartbeats).take_while(|it| std::future::ready(it.is_some()));
        let events =
            events.map(|it| Ok::<_, BoxError>(Bytes::from(format!("data: {}\n\n", it.unwrap_or_default()))));
        let mut response = respond::bytes(StatusCode::OK, "text/event-stream", Bytes::new());
        // nginx would hold the events back.
        response
            .headers_mut()
            .insert("x-accel-buffering", HeaderValue::from_static("no"));
        response.map(|_| Body::from_stream(events))
    }
}
