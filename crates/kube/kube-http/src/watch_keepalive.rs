//! Lets a proxy keep an idle JSON watch alive without any traffic between the proxy and the API server.
//!
//! The client sends [`HEADER`] to indicate that it needs bookmarks only as keepalives. A proxy that supports the
//! header requests no bookmarks from the server, and sends empty lines to the client instead. Other proxies forward the
//! bookmarks.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, Request, Response, header};
use http_body_util::BodyExt as _;

use crate::Body;

pub const HEADER: HeaderName = HeaderName::from_static("x-tombolo-quiet-watch");
const BOOKMARKS: &str = "&allowWatchBookmarks=true";
const PERIOD: Duration = Duration::from_secs(45);

/// If a request has [`HEADER`], rewrites it so that it no longer asks for bookmarks. Returns whether its response
/// needs [`keep_alive`].
pub fn remove_bookmarks<B>(request: &mut Request<B>) -> bool {
    let target = request
        .headers_mut()
        .remove(HEADER)
        .map(|_| request.uri().to_string());
    let target = target.filter(|it| it.contains(BOOKMARKS));
    let Some(uri) = target.and_then(|it| it.replace(BOOKMARKS, "").parse().ok()) else {
        return false;
    };
    *request.uri_mut() = uri;
    request.headers_mut().remove(header::ACCEPT_ENCODING);
    true
}

/// Inserts an empty line whenever a watch has been idle for a while, but never inside an event.
pub fn keep_alive(response: Response<Body>) -> Response<Body> {
    if !response.status().is_success() {
        return response;
    }
    let next = |(mut body, is_between_events): (Body, bool)| async move {
        let chunk = tokio::select! {
            biased;
            frame = body.frame() => frame?.map(|it| it.into_data().unwrap_or_default()),
            () = tokio::time::sleep(PERIOD), if is_between_events => Ok(Bytes::from_static(b"\n")),
        };
        let last = chunk.as_ref().ok().and_then(|it| it.last().copied());
        Some((chunk, (body, last.map_or(is_between_events, |it| it == b'\n'))))
    };
    response.map(|body| Body::from_stream(futures::stream::unfold((body, true), next)))
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    #[test]
    fn only_a_watch_with_the_header_loses_its_bookmarks() {
        let watch = "/p?watch=true&allowWatchBookmarks=true&resourceVersion=7";
        for (target, name, expected) in [
            (watch, HEADER, "/p?watch=true&resourceVersion=7"),
            (watch, header::ACCEPT, watch),
            ("/p?limit=1", HEADER, "/p?limit=1"),
        ] {
            let mut request = Request::get(target).header(name, "true").body(()).unwrap();
            assert_eq!(remove_bookmarks(&mut request), target != expected);
            assert_eq!(request.uri(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn empty_lines_never_split_an_event() {
        let chunks = futures::stream::iter(["{\"a", "", "\":1}\n", "{}\n"]).then(|chunk| async move {
            tokio::time::sleep(Duration::from_secs(60)).await;
            Ok(Bytes::from(chunk))
        });
        let body = keep_alive(Response::new(Body::from_stream(chunks))).into_body();
        assert_eq!(body.read(100).await.unwrap(), "\n{\"a\":1}\n\n{}\n");
    }
}
