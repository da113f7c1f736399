//! Lists: from a live stream if the client allows stale data, else forwarded and stored; from the mirror as a last resort.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use edge_policy::scope::Scope;
use http::Response;
use kube_http::Body;
use kube_http::negotiate::Form;
use kube_http::options::{ListOptions, Match};
use machinery::selector::FieldSelector;
use machinery::{ApiError, Reason};
use mirror::Object;
use serde_json::json;
use tokio::time::Instant;

use super::forward::BUFFER_LIMIT;
use super::present::ResponseRenderer;
use super::stream::{INEXACT_CURSOR, PartialList, Phase, Stream, StreamContents};
use super::sync::LIST_LIMIT;
use super::wire::{ListPage, UpstreamError};
use super::{ApiCall, Proxy, ProxyResult};

/// The prefix of the proxy's own continue tokens. The cloud's are base64, which has no dot.
const CONTINUE_TOKEN_PREFIX: &str = "edge.";

/// The resourceVersion of a paged list, and the namespace and name of the last object returned.
type Continuation = (u64, String, String);

/// Returns a 410 error, which makes the client relist.
pub(super) fn expired_error(message: &str) -> ApiError {
    ApiError::new(Reason::Expired, message)
}

impl ApiCall {
    pub(super) fn scope(&self, options: &ListOptions) -> Scope {
        // The deprecated `/watch/` paths name one object.
        let name_selector = (!self.info.name.is_empty()).then(|| FieldSelector::name(&self.info.name));
        Scope {
            namespace: self.namespace().to_owned(),
            labels: options.labels.clone(),
            fields: name_selector.unwrap_or_else(|| options.fields.clone()),
        }
    }
}

impl Proxy {
    pub(super) async fn list(self: &Arc<Self>, call: &ApiCall) -> ProxyResult {
        let (options, renderer) = (
            ListOptions::from_query(false, &call.query)?,
            self.renderer(call, true)?,
        );
        let scope = call.scope(&options);
        let pool_stream = self.shared_stream(call, &scope, None).await?;
        let stream = pool_stream
            .as_deref()
            .cloned()
            .unwrap_or_else(|| self.stream(&call.collection, &scope));
        if call.is_follower || options.token.starts_with(CONTINUE_TOKEN_PREFIX) {
            return serve_page(renderer, &stream, &scope, &options, |contents| contents)
                .unwrap_or_else(|| Err(expired_error("the continue token has expired")));
        }
        let min_version = options.revision.parse::<u64>().ok();
        if min_version.is_some()
            && options.version_match != Some(Match::Exact)
            && options.token.is_empty()
            && renderer.can_render_locally()
        {
            let is_live = match &pool_stream {
                Some(pool_stream) => pool_stream.phase() == Phase::Live,
                None => {
                    self.cloud.is_online()
                        && self.subscribe(&stream, None).wait_for_sync().await == Phase::Live
                }
            };
            if is_live && stream.cursor() >= min_version {
                return serve_page(renderer, &stream, &scope, &options, |contents| contents)
                    .unwrap_or_else(|| Err(self.cache_miss_error(call, None)));
            }
        }
        let mut failure = None;
        if self.cloud.is_online() {
            let cursor_before = stream.cursor();
            // An unfiltered list that exceeds the buffer limit is streamed instead. Filters cannot be applied to a
            // streamed response, so a filtered list gets a higher limit.
            let limit = if call.filters.is_empty() {
                BUFFER_LIMIT
            } else {
                LIST_LIMIT
            };
            match self
                .forward_buffered(
                    call,
                    call.outgoing_for_objects(Bytes::new(), renderer.accepted.form),
                    limit,
                )
                .await
            {
                Ok(response) => {
                    let page = ListPage::parse(response.body())
                        .ok()
                        .filter(|_| response.status().is_success());
                    if matches!(response.status().as_u16(), 403 | 404) {
                        self.evict_forbidden(&call.collection, &scope);
                    }
                    self.cache_api_error(call, &response);
                    let Some(page) = page else {
                        return Ok(response.map(Body::from));
                    };
                    self.store_kind(&call.collection, &page.kind);
                    let converted = convert_forwarded_list(renderer, response, &page);
                    self.store_page(&stream, cursor_before, &options, page, pool_stream.is_none());
                    self.mirror.touch(&stream.key);
                    return converted;
                }
                Err(UpstreamError::TooLarge(_)) if call.filters.is_empty() => {
                    return self.forward_streaming(call, Body::empty(), None).await;
                }
                Err(other) => failure = Some(other),
            }
        }
        if !options.token.is_empty() {
            return Err(expired_error(
                "the API server is unreachable, so this list cannot be continued",
            ));
        }
        if stream.phase() != Phase::Live {
            self.seed_from_wider_stream(&stream);
        }
        self.mirror.touch(&stream.key);
        let overlay_cached_objects = |contents| match pool_stream {
            Some(_) => contents,
            None => self.with_newer_cached_objects(&stream, contents),
        };
        serve_page(renderer, &stream, &scope, &options, overlay_cached_objects)
            .unwrap_or_else(|| Err(self.cached_error_or_miss(call, failure)))
    }

    /// Stores one page of a list that was forwarded to the cloud.
    ///
    /// When the last page has arrived, the list replaces the stream's contents. This happens only if the list has the
    /// same scope as the stream, and no watch keeps the stream current. `cursor_before` is the stream's cursor before
    /// the request was sent.
    fn store_page(
        &self,
        stream: &Stream,
        cursor_before: Option<u64>,
        options: &ListOptions,
        mut page: ListPage,
        has_stream_scope: bool,
    ) {
        let version = page.version();
        let is_consistent = options.revision.is_empty() && options.token.is_empty();
        if is_consistent && version > INEXACT_CURSOR && cursor_before > Some(version) {
            stream.mark_stale();
            if stream.phase() != Phase::Dormant {
                stream.relist();
            }
            self.handle_restore(stream);
        }
        stream.record_cloud_version(version);
        let mut state = stream.state();
        state.last_forwarded_version = version;
        if !has_stream_scope || matches!(state.phase, Phase::Live | Phase::Starting) {
            return;
        }
        let mut items: Vec<Object> = match state
            .partial_list
            .take_if(|partial| partial.continue_token == options.token)
        {
            Some(partial) => partial.items,
            None if options.token.is_empty() => Vec::new(),
            None => return,
        };
        items.append(&mut page.items);
        if page.continue_token().is_empty() {
            drop(state);
            self.store_list(stream, items, version, None);
        } else if items.iter().map(|item| item.bytes.len()).sum::<usize>() <= LIST_LIMIT {
            let (continue_token, updated) = (page.continue_token().to_owned(), Instant::now());
            state.partial_list = Some(PartialList {
                continue_token,
                items,
                updated,
            });
        }
    }
}

/// Converts the cloud's list to the format that the client requested.
fn convert_forwarded_list(
    renderer: ResponseRenderer,
    response: Response<Bytes>,
    page: &ListPage,
) -> ProxyResult {
    if renderer.can_pass_list_through() {
        return Ok(response.map(Body::from));
    }
    if renderer.accepted.form == Form::Table {
        return Ok(renderer.forwarded_table(response));
    }
    let mut converted = renderer.list(
        page.items.iter().cloned().map(Arc::new).collect(),
        page.metadata.clone(),
    )?;
    for warning in response.headers().get_all(http::header::WARNING) {
        converted
            .headers_mut()
            .append(http::header::WARNING, warning.clone());
    }
    Ok(converted)
}

/// One page of a stream's contents; `None` if it has none.
fn serve_page(
    renderer: ResponseRenderer,
    stream: &Stream,
    scope: &Scope,
    options: &ListOptions,
    adjust: impl FnOnce(StreamContents) -> StreamContents,
) -> Option<ProxyResult> {
    let (contents, after) = match options.token.strip_prefix(CONTINUE_TOKEN_PREFIX) {
        None => (Arc::new(adjust(stream.snapshot()?)), Default::default()),
        Some(token) => {
            let (version, namespace, name): Continuation =
                serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
            (stream.paging_snapshot(version)?, (namespace, name))
        }
    };
    let (requested_version, version) = (options.revision.parse().unwrap_or(0), contents.version);
    if requested_version > version
        || (options.version_match == Some(Match::Exact) && requested_version != version)
    {
        return Some(Err(expired_error(&format!(
            "resourceVersion {requested_version} is not stored on this node ({version})"
        ))));
    }
    // kube-apiserver ignores the limit for resourceVersion 0 too.
    let limit = usize::try_from(options.limit)
        .ok()
        .filter(|limit| *limit > 0 && options.revision != "0");
    let start = contents
        .objects
        .partition_point(|object| (&*object.namespace, &*object.name) <= (&*after.0, &*after.1));
    let has_stream_scope = *scope == stream.scope;
    let selected = contents.objects[start..].iter();
    let mut selected = selected
        .filter(|object| has_stream_scope || scope.matches(&object.namespace, &object.name, &object.bytes));
    let objects: Vec<_> = selected
        .by_ref()
        .take(limit.unwrap_or(usize::MAX))
        .cloned()
        .collect();
    let mut metadata = json!({"resourceVersion": version.to_string()});
    if let (Some(last), Some(_)) = (objects.last(), selected.next()) {
        let token = json!([version, &*last.namespace, &*last.name]).to_string();
        metadata["continue"] = format!("{CONTINUE_TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(token)).into();
        stream.retain_for_paging(&contents);
    }
    Some(renderer.list(objects, metadata))
}
