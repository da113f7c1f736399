//! Gets and lists of one resource.

use std::collections::BTreeMap;

use bytes::Bytes;
use catalog::{ObjectRow, Page, ResourceStream};
use futures::{Stream as AsyncStream, StreamExt as _, TryStreamExt as _, stream};
use http::{Response, StatusCode};
use kube_http::negotiate::{Encoding, Form};
use kube_http::present::Presenter;
use kube_http::{Body, BoxError, respond};
use machinery::{ApiError, meta};
use query::{Gvr, Query, ResourceFilter};
use serde_json::{Value, json};

use super::convert::in_version;
use super::{SearchRequest, item, storage_error};

/// The maximum number of objects read at once for a request without a limit.
pub(super) const PAGE_SIZE: usize = 1_000;
/// The size limit of a buffered response. Only JSON lists are streamed.
const BUFFERED_BYTES: usize = 128 << 20;
const EVENTS_ANNOTATION: &str = "shadow.clusterpedia.io/events";

/// Returns the first page of a query and, if the request has no limit, a stream of the remaining pages.
pub(super) async fn pages(
    request: &SearchRequest,
) -> Result<
    (
        Page,
        Option<impl AsyncStream<Item = Result<Vec<ObjectRow>, ApiError>> + Send + use<>>,
    ),
    ApiError,
> {
    let (catalog, mut query) = (request.api.catalog.clone(), request.query.clone());
    let version = request.version().map(str::to_owned);
    let convert = move |mut rows: Vec<ObjectRow>| {
        for row in &mut rows {
            row.json = in_version(&row.json, &row.stream.gvr, version.as_deref());
        }
        rows
    };
    let is_unlimited = query.limit.is_none();
    query.with_continue &= !is_unlimited;
    query.limit.get_or_insert(PAGE_SIZE);
    let mut first = catalog.list(&query).await.map_err(storage_error)?;
    first.rows = convert(first.rows);
    if !is_unlimited {
        return Ok((first, None));
    }
    first.remaining = first.remaining.map(|remaining| remaining.min(0));
    query.with_remaining_count = false;
    let token = first.continue_token.take();
    let rest = token.map(|token| {
        stream::try_unfold(
            (catalog, query, Some(token)),
            |(catalog, mut query, token)| async move {
                let Some(token) = token else {
                    return Ok(None);
                };
                query.resume(&token)?;
                let page = catalog.list(&query).await.map_err(storage_error)?;
                Ok(Some((page.rows, (catalog, query, page.continue_token))))
            },
        )
        .map_ok(convert)
    });
    Ok((first, rest))
}

/// Reads all requested pages into memory.
pub(super) async fn read_all(request: &SearchRequest) -> Result<Page, ApiError> {
    let (mut page, rest) = pages(request).await?;
    let mut rest = std::pin::pin!(stream::iter(rest).flatten());
    let mut bytes = 0;
    while let Some(rows) = rest.try_next().await? {
        bytes += rows.iter().map(|row| row.json.len()).sum::<usize>();
        if bytes > BUFFERED_BYTES {
            let limit = BUFFERED_BYTES >> 20;
            return Err(ApiError::bad_request(format!(
                "limit: required, as the result has more than {limit} MiB"
            )));
        }
        page.rows.extend(rows);
    }
    Ok(page)
}

/// Converts rows to list items.
#[derive(Clone, Copy)]
pub(super) struct ItemConverter {
    /// Whether the list may span several clusters. If so, each item's resourceVersion is replaced by the fleet's
    /// sequence number. A list of a single cluster keeps that cluster's resourceVersions.
    spans_clusters: bool,
    only_metadata: bool,
}

impl ItemConverter {
    pub(super) fn for_query(query: &Query) -> Self {
        let spans_clusters = query
            .confined_clusters()
            .is_none_or(|clusters| clusters.len() != 1);
        Self {
            spans_clusters,
            only_metadata: query.only_metadata,
        }
    }

    pub(super) fn json(self, row: &ObjectRow) -> Bytes {
        let json = if self.only_metadata {
            item::only_metadata(&row.json)
        } else {
            row.json.clone()
        };
        if self.spans_clusters {
            item::with_sequence(&json, row.sequence)
        } else {
            json
        }
    }

    pub(super) fn values(self, rows: &[ObjectRow]) -> Result<Vec<Value>, ApiError> {
        rows.iter().map(|row| item::parse(&self.json(row))).collect()
    }
}

pub(super) fn list_metadata(page: &Page) -> Value {
    let mut metadata = json!({"resourceVersion": page.sequence.to_string()});
    if let Some(token) = &page.continue_token {
        metadata["continue"] = json!(token);
    }
    if let Some(remaining) = page.remaining {
        metadata["remainingItemCount"] = json!(remaining);
    }
    metadata
}

pub(super) async fn get(
    request: &SearchRequest,
    presenter: &Presenter,
    stream: &ResourceStream,
    namespace: &str,
    name: &str,
) -> Result<Response<Body>, ApiError> {
    let Gvr { group, resource, .. } = &stream.gvr;
    let grants = request.query.grants.as_deref();
    let is_granted = grants.is_none_or(|grants| {
        grants
            .iter()
            .any(|grant| grant.allows(&stream.cluster, &stream.gvr, namespace))
    });
    let row = request
        .api
        .catalog
        .get(stream, namespace, name)
        .await
        .map_err(storage_error)?;
    let row = row
        .filter(|_| is_granted)
        .ok_or_else(|| ApiError::not_found(group, resource, name))?;
    let json = in_version(&row.json, &stream.gvr, request.version());
    if (request.accepted.form, request.accepted.encoding) == (Form::Object, Encoding::Json) {
        return Ok(respond::bytes(
            StatusCode::OK,
            Encoding::Json.content_type(),
            json,
        ));
    }
    Ok(request.respond(&presenter.object(item::parse(&json)?)))
}

pub(super) async fn list(request: &SearchRequest, presenter: &Presenter) -> Result<Response<Body>, ApiError> {
    let items = ItemConverter::for_query(&request.query);
    if (request.accepted.form, request.accepted.encoding) != (Form::Object, Encoding::Json)
        || request.query.inject_events
    {
        let page = read_all(request).await?;
        let mut values = items.values(&page.rows)?;
        if request.query.inject_events {
            inject_events(request, &page.rows, &mut values).await?;
        }
        return Ok(request.respond(&presenter.list(values, list_metadata(&page))));
    }
    let (page, rest) = pages(request).await?;
    let empty = presenter.list(Vec::new(), list_metadata(&page));
    let head = format!(
        r#"{{"kind":{},"apiVersion":{},"metadata":{},"items":["#,
        empty["kind"], empty["apiVersion"], empty["metadata"]
    );
    let joined = move |rows: Vec<ObjectRow>| {
        rows.into_iter()
            .flat_map(move |row| [Bytes::from_static(b","), items.json(&row)])
    };
    let first = std::iter::once(Bytes::from(head)).chain(joined(page.rows).skip(1));
    let end = Bytes::from_static(b"]}\n");
    let Some(rest) = rest else {
        return Ok(respond::parts(
            Encoding::Json.content_type(),
            first.chain([end]),
            &request.headers,
        ));
    };
    let rest = rest
        .map_ok(move |rows| Bytes::from(joined(rows).collect::<Vec<_>>().concat()))
        .map_err(BoxError::from);
    let first = Bytes::from(first.collect::<Vec<_>>().concat());
    let body = stream::iter([Ok(first)])
        .chain(rest)
        .chain(stream::iter([Ok(end)]));
    Ok(
        respond::bytes(StatusCode::OK, Encoding::Json.content_type(), Bytes::new())
            .map(|_| Body::from_stream(body)),
    )
}

/// Puts the synchronized Events about each object into an annotation.
async fn inject_events(
    request: &SearchRequest,
    rows: &[ObjectRow],
    values: &mut [Value],
) -> Result<(), ApiError> {
    for (rows, values) in rows.chunks(PAGE_SIZE).zip(values.chunks_mut(PAGE_SIZE)) {
        let is_plain =
            |uid: &&str| !uid.is_empty() && uid.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let uids: Vec<&str> = values.iter().map(meta::uid).filter(is_plain).collect();
        let parameters = [(
            "fieldSelector".to_owned(),
            format!("involvedObject.uid in ({})", uids.join(",")),
        )];
        let mut query = request
            .api
            .parse(&parameters, &request.visible_clusters, None, None)
            .await?;
        query.resources = vec![ResourceFilter {
            group: Some(String::new()),
            version: None,
            resource: Some("events".to_owned()),
        }];
        query.grants.clone_from(&request.user_grants);
        query.limit = Some(10 * PAGE_SIZE);
        let mut events: BTreeMap<(String, String), Vec<Value>> = BTreeMap::new();
        for row in request
            .api
            .catalog
            .list(&query)
            .await
            .map_err(storage_error)?
            .rows
        {
            let event = item::parse(&row.json)?;
            let uid = event["involvedObject"]["uid"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            events
                .entry((row.stream.cluster.clone(), uid))
                .or_default()
                .push(event);
        }
        for (row, value) in rows.iter().zip(values) {
            if let Some(events) = events.remove(&(row.stream.cluster.clone(), meta::uid(value).to_owned())) {
                meta::set_annotation(value, EVENTS_ANNOTATION, &Value::from(events).to_string());
            }
        }
    }
    Ok(())
}
