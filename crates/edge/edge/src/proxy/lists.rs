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
use super::present::View;
use super::stream::{Contents, INEXACT_CURSOR, PartialList, Phase, Stream};
use super::sync::LIST_LIMIT;
use super::wire::{Failure, Page};
use super::{Call, Proxy, ProxyResult};

/// The prefix of the proxy's own continue tokens. The cloud's are base64, which has no dot.
const TOKEN_PREFIX: &str = "edge.";

/// The resourceVersion of a paged list, and the namespace and name of the last object returned.
type Continuation = (u64, String, String);

/// Returns a 410 error, which makes the client relist.
pub(super) fn expired_error(message: &str) -> ApiError {
    ApiError::new(Reason::Expired, message)
}

impl Call {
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
    pub(super) async fn list(self: &Arc<Self>, call: &Call) -> ProxyResult {
        let (options, view) = (
            ListOptions::from_query(false, &call.query)?,
            self.view(call, true)?,
        );
        let scope = call.scope(&options);
        let shared = self.shared_stream(call, &scope, None).await?;
        let stream = shared
            .as_deref()
            .cloned()
            .unwrap_or_else(|| self.stream(&call.collection, &scope));
        if call.is_follower || options.token.starts_with(TOKEN_PREFIX) {
            return serve_page(view, &stream, &scope, &options, |contents| contents)
                .unwrap_or_else(|| Err(expired_error("the continue token has expired")));
        }
        let min_version = options.revision.parse::<u64>().ok();
        if min_version.is_some()
            && options.version_match != Some(Match::Exact)
            && options.token.is_empty()
            && view.can_render_locally()
        {
            let is_live = match &shared {
                Some(shared) => shared.phase() == Phase::Live,
                None => {
                    self.cloud.is_online()
                        && self.subscribe(&stream, None).wait_for_sync().await == Phase::Live
                }
            };
            if is_live && stream.cursor() >= min_version {
                return serve_page(view, &stream, &scope, &options, |contents| contents)
                    .unwrap_or_else(|| Err(self.cache_miss_error(call, None)));
            }
        }
        let mut failure = None;
        if self.cloud.is_online() {
            let before = stream.cursor();
            // A response that is too large to buffer is streamed, which filters cannot be applied to.
            let limit = if call.filters.is_empty() {
                BUFFER_LIMIT
            } else {
                LIST_LIMIT
            };
            match self
                .fetch(
                    call,
                    call.outgoing_for_objects(Bytes::new(), view.accepted.form),
                    limit,
                )
                .await
            {
                Ok(response) => {
                    let page = Page::parse(response.body())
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
                    let converted = convert_forwarded_list(view, response, &page);
                    self.store(&stream, before, &options, page, shared.is_none());
                    self.mirror.touch(&stream.key);
                    return converted;
                }
                Err(Failure::TooLarge(_)) if call.filters.is_empty() => {
                    return self.relay(call, Body::empty(), None).await;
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
        let overlay_newer_records = |contents| match shared {
            Some(_) => contents,
            None => self.with_newer_records(&stream, contents),
        };
        serve_page(view, &stream, &scope, &options, overlay_newer_records)
            .unwrap_or_else(|| Err(self.cached_error_or_miss(call, failure)))
    }

    /// Stores a forwarded page. The contents are replaced when the last page has arrived, if the list has the stream's
    /// scope and no watch keeps the stream current. `before` is the cursor before the request.
    fn store(
        &self,
        stream: &Stream,
        before: Option<u64>,
        options: &ListOptions,
        mut page: Page,
        has_stream_scope: bool,
    ) {
        let version = page.version();
        let is_consistent = options.revision.is_empty() && options.token.is_empty();
        if is_consistent && version > INEXACT_CURSOR && before > Some(version) {
            stream.mark_stale();
            if stream.phase() != Phase::Dormant {
                stream.relist();
            }
            self.handle_restore(stream);
        }
        stream.confirm(version);
        let mut state = stream.state();
        state.listed = version;
        if !has_stream_scope || matches!(state.phase, Phase::Live | Phase::Starting) {
            return;
        }
        let mut items: Vec<Object> = match state.partial.take_if(|partial| partial.next == options.token) {
            Some(partial) => partial.items,
            None if options.token.is_empty() => Vec::new(),
            None => return,
        };
        items.append(&mut page.items);
        if page.next().is_empty() {
            drop(state);
            self.store_list(stream, items, version, None);
        } else if items.iter().map(|item| item.bytes.len()).sum::<usize>() <= LIST_LIMIT {
            let (next, updated) = (page.next().to_owned(), Instant::now());
            state.partial = Some(PartialList { next, items, updated });
        }
    }
}

/// Converts the cloud's list to the format that the client requested.
fn convert_forwarded_list(view: View, response: Response<Bytes>, page: &Page) -> ProxyResult {
    if view.can_pass_list_through() {
        return Ok(response.map(Body::from));
    }
    if view.accepted.form == Form::Table {
        return Ok(view.forwarded_table(response));
    }
    let mut converted = view.list(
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
    view: View,
    stream: &Stream,
    scope: &Scope,
    options: &ListOptions,
    adjust: impl FnOnce(Contents) -> Contents,
) -> Option<ProxyResult> {
    let (contents, after) = match options.token.strip_prefix(TOKEN_PREFIX) {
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
        metadata["continue"] = format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(token)).into();
        stream.retain_for_paging(&contents);
    }
    Some(view.list(objects, metadata))
}
