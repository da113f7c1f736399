//! Serves gets of single objects. A forwarded response is stored in the mirror's key-value cache, unless a live stream
//! has the object.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use edge_policy::scope::Scope;
use http::{Method, Response, StatusCode};
use kube_http::Body;
use kube_http::negotiate::Form;
use machinery::ApiError;
use mirror::{NODE_PRINCIPAL, Object, StreamKey};

use super::forward::{BUFFER_LIMIT, collection_path, json_request, percent_encode};
use super::stream::{INEXACT_CURSOR, Phase, Stream, StreamContents};
use super::streams::collection_key;
use super::sync::ObjectDetail;
use super::wire::{self, ListPage, UpstreamError};
use super::{ApiCall, Proxy, ProxyResult, pool};

/// How long the proxy's own read of an object may take on a slow link.
const GET_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The stored state of an object.
pub(super) struct StoredObject {
    /// The object, empty if it did not exist.
    pub json: Bytes,
    /// The resourceVersion at which this state was observed.
    observed_version: u64,
    /// Whether a live stream keeps the object current.
    is_live: bool,
}

impl StoredObject {
    fn from_cache_entry(entry: &Bytes) -> Option<Self> {
        let end = memchr::memchr(b'\n', entry)?;
        Some(Self {
            observed_version: wire::parse_version(std::str::from_utf8(&entry[..end]).ok()?),
            json: entry.slice(end + 1..),
            is_live: false,
        })
    }
}

fn cache_key_prefix(key: &StreamKey) -> String {
    // The principal is quoted, because it is the only one of these parts that can contain a slash.
    format!(
        "object/{}/{}/{}/{:?}/",
        key.group, key.version, key.resource, key.principal
    )
}

/// The cache key of a read's cached error `Status`.
fn cached_error_key(call: &ApiCall) -> String {
    let fields = call.query.get("fieldSelector").unwrap_or_default();
    format!(
        "refusal/{:?}{}?{fields}",
        call.collection.principal, call.info.path
    )
}

/// The cache key of an object. Its value is a resourceVersion, a newline, and the JSON if the object exists.
pub(super) fn cache_key(key: &StreamKey, namespace: &str, name: &str) -> String {
    format!("{}{namespace}/{name}", cache_key_prefix(key))
}

impl Proxy {
    pub(super) async fn get(self: &Arc<Self>, call: &ApiCall) -> ProxyResult {
        let renderer = self.renderer(call, false)?;
        let (key, namespace, name) = (&call.collection, call.namespace(), call.info.name.as_str());
        let mut failure = None;
        if self.cloud.is_online() && self.replay_pending_write(call).await {
            if let Some(requested_version) = call
                .query
                .get("resourceVersion")
                .and_then(|text| text.parse::<u64>().ok())
                && renderer.can_render_locally()
                && let Some(stored) = self.stored_object(key, namespace, name)
                && stored.is_live
                && stored.observed_version >= requested_version
            {
                return renderer.object(StatusCode::OK, stored.json);
            }
            let form = renderer.accepted.form;
            match self
                .forward_buffered(call, call.outgoing_for_objects(Bytes::new(), form), BUFFER_LIMIT)
                .await
            {
                Ok(response) if form == Form::Table && response.status().is_success() => {
                    for object in ListPage::parse(response.body())
                        .into_iter()
                        .flat_map(|page| page.items)
                    {
                        self.store_object(key, &object);
                    }
                    return Ok(renderer.forwarded_table(response));
                }
                Ok(response) => {
                    self.store_get_response(call, response.status(), response.body());
                    self.cache_api_error(call, &response);
                    return renderer.forwarded_object(response);
                }
                Err(UpstreamError::TooLarge(_)) if call.filters.is_empty() => {
                    return self.forward_streaming(call, Body::empty(), None).await;
                }
                Err(other) => failure = Some(other),
            }
        }
        let shared = (key.principal != NODE_PRINCIPAL && self.was_allowed_to_read(key, namespace))
            .then(|| self.last_known_state(&pool::node_stream_key(key), namespace, name));
        let candidates = self
            .last_known_state(key, namespace, name)
            .into_iter()
            .chain(shared.flatten());
        match candidates.max_by_key(|stored| stored.observed_version) {
            None => Err(self.cached_error_or_miss(call, failure)),
            Some(stored) if stored.json.is_empty() => {
                Err(ApiError::not_found(&key.group, &key.resource, name))
            }
            Some(stored) => renderer.object(StatusCode::OK, self.with_queued_status(call, stored.json)),
        }
    }

    /// Stores the cloud's response to a get.
    fn store_get_response(&self, call: &ApiCall, status: StatusCode, body: &[u8]) {
        let (key, namespace, name) = (&call.collection, call.namespace(), call.info.name.as_str());
        match status {
            StatusCode::OK => {
                if let Ok(object) = Object::from_json(body) {
                    self.store_object(key, &object);
                }
            }
            StatusCode::NOT_FOUND if call.info.subresource.is_empty() => {
                self.store_not_found(key, namespace, name);
            }
            StatusCode::FORBIDDEN if call.info.subresource.is_empty() => {
                self.evict_forbidden(key, &Scope::object(namespace, name));
                self.remove_cached_object(key, namespace, name);
            }
            _ => {}
        }
    }

    /// Stores a 403 response to a get or list, or a 404 response to a list, so that it can be repeated offline. Some
    /// clients carry on after those errors, but not after a 503.
    pub(super) fn cache_api_error(&self, call: &ApiCall, response: &Response<Bytes>) {
        let (key, code) = (cached_error_key(call), response.status().as_u16());
        if code == 403 || (code == 404 && call.info.name.is_empty()) {
            let status = ApiError::from_body(code, response.body()).to_value();
            self.mirror.cache_put(&key, status.to_string().as_bytes());
        } else if response.status().is_success() && self.mirror.cache_get(&key).is_some() {
            self.mirror.cache_remove(&key);
        }
    }

    /// Returns the error for a read that has no stored data. This is the cloud's last error for the same read if one
    /// is cached, and a cache miss otherwise.
    pub(super) fn cached_error_or_miss(&self, call: &ApiCall, failure: Option<UpstreamError>) -> ApiError {
        let cached_error = self.mirror.cache_get(&cached_error_key(call)).and_then(|status| {
            let code = serde_json::from_slice::<serde_json::Value>(&status).ok()?["code"].as_u64()?;
            Some(ApiError::from_body(code.try_into().ok()?, &status))
        });
        cached_error.unwrap_or_else(|| self.cache_miss_error(call, failure))
    }

    /// Stores a state of an object that the cloud has just returned.
    pub(super) fn store_object(&self, key: &StreamKey, object: &Object) {
        let mut version = wire::parse_version(&object.resource_version);
        let is_object_stream = |stream: &Stream| {
            stream.scope.namespace == object.namespace
                && stream.scope.fields.exact_name() == Some(&object.name)
        };
        let is_pinned = || {
            self.streams_of(key, is_object_stream)
                .iter()
                .any(|stream| stream.state().is_pinned)
        };
        match self.last_known_state(key, &object.namespace, &object.name) {
            Some(stored) if stored.observed_version < version => {}
            Some(stored) if stored.is_live && !stored.json.is_empty() => return,
            // An object that a pod references is already stored and pinned.
            Some(stored) if stored.json == object.bytes && is_pinned() => return,
            // The cloud has just returned this object, so store it as the newest state even if its resourceVersion is
            // not higher. That happens after the cloud is restored from a backup.
            Some(stored) if !stored.is_live => {
                version = stored.observed_version + u64::from(stored.json != object.bytes)
            }
            Some(_) | None => {}
        }
        let entry_key = cache_key(key, &object.namespace, &object.name);
        self.cache_object(&entry_key, version, &object.bytes);
    }

    /// Records that the cloud reported an object as not found.
    pub(super) fn store_not_found(&self, key: &StreamKey, namespace: &str, name: &str) {
        let stored = self.last_known_state(key, namespace, name);
        if stored.as_ref().is_none_or(|stored| !stored.json.is_empty()) {
            let version = stored.map_or(INEXACT_CURSOR, |stored| stored.observed_version) + 1;
            self.cache_object(&cache_key(key, namespace, name), version, b"");
        }
    }

    pub(super) fn remove_cached_object(&self, key: &StreamKey, namespace: &str, name: &str) {
        self.mirror.cache_remove(&cache_key(key, namespace, name));
    }

    fn cache_object(&self, entry_key: &str, version: u64, json: &[u8]) {
        self.mirror
            .cache_put(entry_key, &[format!("{version}\n").as_bytes(), json].concat());
    }

    /// Marks every cached object as stale, so that the next read replaces it.
    pub(super) fn mark_cached_objects_stale(&self) {
        for (key, entry) in self.mirror.cache_entries("object/") {
            if let Some(stored) = StoredObject::from_cache_entry(&entry) {
                self.cache_object(&key, INEXACT_CURSOR, &stored.json);
            }
        }
    }

    /// The collection, namespace and name of each cached object that has not been read since it was marked stale.
    pub(super) fn stale_cached_objects(&self) -> Vec<(StreamKey, String, String)> {
        let parse = |key: &str| {
            let [_, group, version, resource, rest] = key.splitn(5, '/').collect::<Vec<_>>()[..] else {
                return None;
            };
            let [name, namespace, principal] = rest.rsplitn(3, '/').collect::<Vec<_>>()[..] else {
                return None;
            };
            let principal: String = serde_json::from_str(principal).ok()?;
            let key = collection_key(&principal, group, version, resource);
            Some((key, namespace.to_owned(), name.to_owned()))
        };
        let entries = self.mirror.cache_entries("object/").into_iter();
        entries
            .filter(|(_, entry)| {
                StoredObject::from_cache_entry(entry)
                    .is_some_and(|stored| stored.observed_version == INEXACT_CURSOR)
            })
            .filter_map(|(key, _)| parse(&key))
            .collect()
    }

    /// Overlays a stream's contents with newer versions from the object cache. The cache holds the objects that the
    /// stream's principal has read or written individually.
    pub(super) fn with_newer_cached_objects(
        &self,
        stream: &Stream,
        contents: StreamContents,
    ) -> StreamContents {
        let (key, scope, version) = (&stream.key, &stream.scope, contents.version);
        let prefix = cache_key_prefix(key);
        let keyed_by_name = |object: Arc<Object>| ((object.namespace.clone(), object.name.clone()), object);
        let mut objects: BTreeMap<_, _> = contents.objects.into_iter().map(keyed_by_name).collect();
        for (entry_key, entry) in self.mirror.cache_entries(&prefix) {
            if let Some(stored) =
                StoredObject::from_cache_entry(&entry).filter(|stored| stored.observed_version > version)
                && let Some((namespace, name)) = entry_key[prefix.len()..].split_once('/')
            {
                let was_listed = objects.remove(&(namespace.into(), name.into())).is_some();
                let is_selected = if scope.can_match_locally(&key.group, &key.resource) {
                    scope.matches(namespace, name, &stored.json)
                } else {
                    was_listed
                };
                let object = Object::from_json(&stored.json).ok().filter(|_| is_selected);
                objects.extend(object.map(Arc::new).map(keyed_by_name));
            }
        }
        let objects = objects.into_values().collect();
        StreamContents { version, objects }
    }

    /// Reads an object from the cloud with a credential of the key's principal; `None` if it does not exist.
    pub(super) async fn get_as_principal(
        &self,
        key: &StreamKey,
        namespace: &str,
        name: &str,
        detail: ObjectDetail,
    ) -> Result<Option<Object>, UpstreamError> {
        let target = format!("{}/{}", collection_path(key, namespace), percent_encode(name));
        let request = || detail.with_accept(json_request(Method::GET, &target, Bytes::new()), "");
        let get = async {
            wire::buffer(
                self.send_as_principal(&key.principal, request).await?,
                BUFFER_LIMIT,
            )
            .await
        };
        match tokio::time::timeout(GET_TIMEOUT, get)
            .await
            .map_err(UpstreamError::unreachable)?
        {
            Err(UpstreamError::Status(error)) if error.code == 404 => Ok(None),
            response => Object::from_json(response?.body())
                .map(Some)
                .map_err(UpstreamError::unreachable),
        }
    }

    /// Returns the newest stored state of an object for a principal, unless the object is known not to exist.
    pub(super) fn stored_object(&self, key: &StreamKey, namespace: &str, name: &str) -> Option<StoredObject> {
        self.last_known_state(key, namespace, name)
            .filter(|stored| !stored.json.is_empty())
    }

    /// Returns the newest stored state of an object for a principal.
    pub(super) fn last_known_state(
        &self,
        key: &StreamKey,
        namespace: &str,
        name: &str,
    ) -> Option<StoredObject> {
        let entry = self.mirror.cache_get(&cache_key(key, namespace, name));
        let entry = entry.as_ref().and_then(StoredObject::from_cache_entry);
        let object_scope = Scope::object(namespace, name);
        let streams = self.streams_of(key, |stream| {
            let scope = &stream.scope;
            (scope.namespace.is_empty() || scope.namespace == namespace)
                && scope
                    .fields
                    .exact_name()
                    .is_none_or(|selected_name| selected_name == name)
        });
        let from_streams = streams.iter().filter_map(|stream| {
            let state = stream.state();
            let object = self.mirror.get(&stream.key, namespace, name);
            let object_version = object
                .as_ref()
                .map(|object| wire::parse_version(&object.resource_version));
            let observed_version = state.cursor.or(object_version)?;
            (object.is_some() || (observed_version > INEXACT_CURSOR && stream.scope.covers(&object_scope)))
                .then(|| StoredObject {
                    json: object.map(|object| object.bytes.clone()).unwrap_or_default(),
                    observed_version,
                    is_live: state.phase == Phase::Live && !stream.needs_authorization(&state),
                })
        });
        entry
            .into_iter()
            .chain(from_streams)
            .max_by_key(|stored| (stored.observed_version, stored.is_live))
    }

    /// Evicts all stored data that could serve a read that the cloud has just denied.
    pub(super) fn evict_forbidden(&self, key: &StreamKey, scope: &Scope) {
        self.invalidate_decisions(key, &scope.namespace);
        for stream in self.streams_of(key, |stream| stream.scope.covers(scope)) {
            if stream.phase() == Phase::Live {
                // The stream's own watch is denied too, unless only this verb is forbidden.
                stream.restart.notify_one();
            } else {
                stream.clear_unless_pinned();
            }
        }
    }
}
