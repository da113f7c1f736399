//! Serves gets of single objects. A forwarded response is stored as a record, unless a live stream has the object.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use edge_policy::scope::Scope;
use http::{Method, Response, StatusCode};
use kube_http::Body;
use kube_http::negotiate::Form;
use machinery::ApiError;
use mirror::{NODE_CLASS, Object, StreamKey};

use super::forward::{BUFFER_LIMIT, json_request, path_of, percent_encode};
use super::stream::{Contents, INEXACT_CURSOR, Phase, Stream};
use super::streams::collection;
use super::sync::Detail;
use super::wire::{self, Failure, Page};
use super::{Call, Proxy, ProxyResult, pool};

/// How long the proxy's own read of an object may take on a slow link.
const GET_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The stored state of an object.
pub(super) struct StoredObject {
    /// The object, empty if it did not exist.
    pub json: Bytes,
    /// The resourceVersion at which this state was observed.
    as_of: u64,
    /// Whether a live stream keeps the object current.
    is_live: bool,
}

impl StoredObject {
    fn from_record(record: &Bytes) -> Option<Self> {
        let end = memchr::memchr(b'\n', record)?;
        Some(Self {
            as_of: wire::version(std::str::from_utf8(&record[..end]).ok()?),
            json: record.slice(end + 1..),
            is_live: false,
        })
    }
}

fn record_prefix(key: &StreamKey) -> String {
    // Of these parts only the class can hold a slash.
    format!(
        "object/{}/{}/{}/{:?}/",
        key.group, key.version, key.resource, key.class
    )
}

/// The record key of a read's cached error `Status`.
fn cached_error_key(call: &Call) -> String {
    let fields = call.query.get("fieldSelector").unwrap_or_default();
    format!("refusal/{:?}{}?{fields}", call.collection.class, call.info.path)
}

/// The key of an object's record. Its value is a resourceVersion, a newline, and the JSON if the object exists.
pub(super) fn record_key(key: &StreamKey, namespace: &str, name: &str) -> String {
    format!("{}{namespace}/{name}", record_prefix(key))
}

impl Proxy {
    pub(super) async fn get(self: &Arc<Self>, call: &Call) -> ProxyResult {
        let view = self.view(call, false)?;
        let (key, namespace, name) = (&call.collection, call.namespace(), call.info.name.as_str());
        let mut failure = None;
        if self.cloud.is_online() && self.flush(call).await {
            if let Some(requested_version) = call
                .query
                .get("resourceVersion")
                .and_then(|text| text.parse::<u64>().ok())
                && view.can_render_locally()
                && let Some(stored) = self.stored_object(key, namespace, name)
                && stored.is_live
                && stored.as_of >= requested_version
            {
                return view.object(StatusCode::OK, stored.json);
            }
            let form = view.accepted.form;
            match self
                .fetch(call, call.outgoing_for_objects(Bytes::new(), form), BUFFER_LIMIT)
                .await
            {
                Ok(response) if form == Form::Table && response.status().is_success() => {
                    for object in Page::parse(response.body())
                        .into_iter()
                        .flat_map(|page| page.items)
                    {
                        self.store_object(key, &object);
                    }
                    return Ok(view.forwarded_table(response));
                }
                Ok(response) => {
                    self.store_get_response(call, response.status(), response.body());
                    self.cache_api_error(call, &response);
                    return view.forwarded_object(response);
                }
                Err(Failure::TooLarge(_)) if call.filters.is_empty() => {
                    return self.relay(call, Body::empty(), None).await;
                }
                Err(other) => failure = Some(other),
            }
        }
        let shared = (key.class != NODE_CLASS && self.was_allowed_to_read(key, namespace))
            .then(|| self.lookup(&pool::node_stream_key(key), namespace, name));
        let candidates = self
            .lookup(key, namespace, name)
            .into_iter()
            .chain(shared.flatten());
        match candidates.max_by_key(|stored| stored.as_of) {
            None => Err(self.cached_error_or_miss(call, failure)),
            Some(stored) if stored.json.is_empty() => {
                Err(ApiError::not_found(&key.group, &key.resource, name))
            }
            Some(stored) => view.object(StatusCode::OK, self.with_queued_status(call, stored.json)),
        }
    }

    /// Stores the cloud's response to a get.
    fn store_get_response(&self, call: &Call, status: StatusCode, body: &[u8]) {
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
                self.remove_object_record(key, namespace, name);
            }
            _ => {}
        }
    }

    /// Stores the cloud's 403 to a read, or its 404 to a list: some clients proceed after those, but not after 503.
    pub(super) fn cache_api_error(&self, call: &Call, response: &Response<Bytes>) {
        let (key, code) = (cached_error_key(call), response.status().as_u16());
        if code == 403 || (code == 404 && call.info.name.is_empty()) {
            let status = ApiError::from_body(code, response.body()).to_value();
            self.mirror.put_record(&key, status.to_string().as_bytes());
        } else if response.status().is_success() && self.mirror.record(&key).is_some() {
            self.mirror.remove_record(&key);
        }
    }

    /// Returns the error for a read without stored data: the cloud's cached error, if any.
    pub(super) fn cached_error_or_miss(&self, call: &Call, failure: Option<Failure>) -> ApiError {
        let cached_error = self.mirror.record(&cached_error_key(call)).and_then(|status| {
            let code = serde_json::from_slice::<serde_json::Value>(&status).ok()?["code"].as_u64()?;
            Some(ApiError::from_body(code.try_into().ok()?, &status))
        });
        cached_error.unwrap_or_else(|| self.cache_miss_error(call, failure))
    }

    /// Stores a state of an object that the cloud has just returned.
    pub(super) fn store_object(&self, key: &StreamKey, object: &Object) {
        let mut version = wire::version(&object.resource_version);
        let is_object_stream = |stream: &Stream| {
            stream.scope.namespace == object.namespace
                && stream.scope.fields.exact_name() == Some(&object.name)
        };
        let is_pinned = || {
            self.streams_of(key, is_object_stream)
                .iter()
                .any(|stream| stream.state().is_pinned)
        };
        match self.lookup(key, &object.namespace, &object.name) {
            Some(stored) if stored.as_of < version => {}
            Some(stored) if stored.is_live && !stored.json.is_empty() => return,
            // An object that a pod references is already stored and pinned.
            Some(stored) if stored.json == object.bytes && is_pinned() => return,
            // This is the current state even if its resourceVersion says otherwise, as after a restore.
            Some(stored) if !stored.is_live => {
                version = stored.as_of + u64::from(stored.json != object.bytes)
            }
            Some(_) | None => {}
        }
        let record = record_key(key, &object.namespace, &object.name);
        self.put_object_record(&record, version, &object.bytes);
    }

    /// Records that the cloud reported an object as not found.
    pub(super) fn store_not_found(&self, key: &StreamKey, namespace: &str, name: &str) {
        let stored = self.lookup(key, namespace, name);
        if stored.as_ref().is_none_or(|stored| !stored.json.is_empty()) {
            let version = stored.map_or(INEXACT_CURSOR, |stored| stored.as_of) + 1;
            self.put_object_record(&record_key(key, namespace, name), version, b"");
        }
    }

    pub(super) fn remove_object_record(&self, key: &StreamKey, namespace: &str, name: &str) {
        self.mirror.remove_record(&record_key(key, namespace, name));
    }

    fn put_object_record(&self, record: &str, version: u64, json: &[u8]) {
        self.mirror
            .put_record(record, &[format!("{version}\n").as_bytes(), json].concat());
    }

    /// Marks every record as stale, so that the next read replaces it.
    pub(super) fn mark_records_stale(&self) {
        for (key, record) in self.mirror.records("object/") {
            if let Some(stored) = StoredObject::from_record(&record) {
                self.put_object_record(&key, INEXACT_CURSOR, &stored.json);
            }
        }
    }

    /// The collection, namespace and name of each record that has not been read since it was marked stale.
    pub(super) fn recorded_objects(&self) -> Vec<(StreamKey, String, String)> {
        let parse = |key: &str| {
            let [_, group, version, resource, rest] = key.splitn(5, '/').collect::<Vec<_>>()[..] else {
                return None;
            };
            let [name, namespace, class] = rest.rsplitn(3, '/').collect::<Vec<_>>()[..] else {
                return None;
            };
            let class: String = serde_json::from_str(class).ok()?;
            let key = collection(&class, group, version, resource);
            Some((key, namespace.to_owned(), name.to_owned()))
        };
        let records = self.mirror.records("object/").into_iter();
        records
            .filter(|(_, record)| {
                StoredObject::from_record(record).is_some_and(|stored| stored.as_of == INEXACT_CURSOR)
            })
            .filter_map(|(key, _)| parse(&key))
            .collect()
    }

    /// Overlays a stream's contents with the newer objects that its credential class has read or written.
    pub(super) fn with_newer_records(&self, stream: &Stream, contents: Contents) -> Contents {
        let (key, scope, version) = (&stream.key, &stream.scope, contents.version);
        let prefix = record_prefix(key);
        let keyed_by_name = |object: Arc<Object>| ((object.namespace.clone(), object.name.clone()), object);
        let mut objects: BTreeMap<_, _> = contents.objects.into_iter().map(keyed_by_name).collect();
        for (record_key, record) in self.mirror.records(&prefix) {
            if let Some(stored) = StoredObject::from_record(&record).filter(|stored| stored.as_of > version)
                && let Some((namespace, name)) = record_key[prefix.len()..].split_once('/')
            {
                let was_listed = objects.remove(&(namespace.into(), name.into())).is_some();
                let is_selected = if scope.is_evaluable(&key.group, &key.resource) {
                    scope.matches(namespace, name, &stored.json)
                } else {
                    was_listed
                };
                let object = Object::from_json(&stored.json).ok().filter(|_| is_selected);
                objects.extend(object.map(Arc::new).map(keyed_by_name));
            }
        }
        let objects = objects.into_values().collect();
        Contents { version, objects }
    }

    /// Reads an object from the cloud with a credential of the key's credential class; `None` if it does not exist.
    pub(super) async fn get_as_class(
        &self,
        key: &StreamKey,
        namespace: &str,
        name: &str,
        detail: Detail,
    ) -> Result<Option<Object>, Failure> {
        let target = format!("{}/{}", path_of(key, namespace), percent_encode(name));
        let request = || detail.with_accept(json_request(Method::GET, &target, Bytes::new()), "");
        let get = async { wire::buffer(self.send_as_class(&key.class, request).await?, BUFFER_LIMIT).await };
        match tokio::time::timeout(GET_TIMEOUT, get)
            .await
            .map_err(Failure::unreachable)?
        {
            Err(Failure::Status(error)) if error.code == 404 => Ok(None),
            response => Object::from_json(response?.body())
                .map(Some)
                .map_err(Failure::unreachable),
        }
    }

    /// Returns the newest stored state of an object for a credential class, unless the object is known not to exist.
    pub(super) fn stored_object(&self, key: &StreamKey, namespace: &str, name: &str) -> Option<StoredObject> {
        self.lookup(key, namespace, name)
            .filter(|stored| !stored.json.is_empty())
    }

    /// Returns the newest stored state of an object for a credential class.
    pub(super) fn lookup(&self, key: &StreamKey, namespace: &str, name: &str) -> Option<StoredObject> {
        let record = self.mirror.record(&record_key(key, namespace, name));
        let record = record.as_ref().and_then(StoredObject::from_record);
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
                .map(|object| wire::version(&object.resource_version));
            let as_of = state.cursor.or(object_version)?;
            (object.is_some() || (as_of > INEXACT_CURSOR && stream.scope.covers(&object_scope))).then(|| {
                StoredObject {
                    json: object.map(|object| object.bytes.clone()).unwrap_or_default(),
                    as_of,
                    is_live: state.phase == Phase::Live && !stream.needs_authorization(&state),
                }
            })
        });
        record
            .into_iter()
            .chain(from_streams)
            .max_by_key(|stored| (stored.as_of, stored.is_live))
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
