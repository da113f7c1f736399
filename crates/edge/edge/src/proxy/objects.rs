//! Reads of one object. What a forwarded read returns is kept as a record, unless a live stream has it.

use std::sync::Arc;

use bytes::Bytes;
use edge_policy::scope::Scope;
use http::StatusCode;
use machinery::ApiError;
use mirror::{NODE_CLASS, Object, StreamKey};
use rest::Body;
use rest::negotiate::Form;

use super::forward::BUFFER_LIMIT;
use super::stream::{INEXACT, Phase};
use super::streams::collection;
use super::wire::{self, Failure, Page};
use super::{Answer, Call, Proxy, pool};

/// What the mirror knows about an object.
pub(super) struct Stored {
    /// The object, empty if it did not exist.
    pub json: Bytes,
    /// The resourceVersion at which that was true.
    as_of: u64,
    /// A live stream keeps it current.
    is_live: bool,
}

fn record_prefix(key: &StreamKey) -> String {
    // Of these parts only the class can hold a slash.
    format!(
        "object/{}/{}/{}/{:?}/",
        key.group, key.version, key.resource, key.class
    )
}

/// The key of an object's record. Its value is a resourceVersion, a newline, and the JSON if the object exists.
pub(super) fn record_key(key: &StreamKey, namespace: &str, name: &str) -> String {
    format!("{}{namespace}/{name}", record_prefix(key))
}

impl Proxy {
    pub(super) async fn get(self: &Arc<Self>, call: &Call) -> Answer {
        let view = self.view(call, false)?;
        let (key, namespace, name) = (&call.collection, call.namespace(), call.info.name.as_str());
        let mut failure = None;
        if self.cloud.is_online() && self.flush(call).await {
            if let Some(wanted) = call
                .query
                .get("resourceVersion")
                .and_then(|text| text.parse::<u64>().ok())
                && view.is_exact()
                && let Some(stored) = self.stored_object(key, namespace, name)
                && stored.is_live
                && stored.as_of >= wanted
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
                        self.remember(key, &object);
                    }
                    return Ok(view.forwarded_table(response));
                }
                Ok(response) => {
                    self.learn(call, response.status(), response.body());
                    return view.forwarded_object(response);
                }
                Err(Failure::TooLarge(_)) if call.filters.is_empty() => {
                    return self.relay(call, Body::empty(), None).await;
                }
                Err(other) => failure = Some(other),
            }
        }
        let shared = (key.class != NODE_CLASS && self.could_read(key, namespace))
            .then(|| self.lookup(&pool::of_node(key), namespace, name));
        let known = self
            .lookup(key, namespace, name)
            .into_iter()
            .chain(shared.flatten());
        match known.max_by_key(|stored| stored.as_of) {
            None => Err(self.not_stored(call, failure)),
            Some(stored) if stored.json.is_empty() => {
                Err(ApiError::not_found(&key.group, &key.resource, name))
            }
            Some(stored) => view.object(StatusCode::OK, self.with_queued_status(call, stored.json)),
        }
    }

    /// Stores what the cloud answered to a get.
    fn learn(&self, call: &Call, status: StatusCode, body: &[u8]) {
        let (key, namespace, name) = (&call.collection, call.namespace(), call.info.name.as_str());
        match status {
            StatusCode::OK => {
                if let Ok(object) = Object::from_json(body) {
                    self.remember(key, &object);
                }
            }
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN if call.info.subresource.is_empty() => {
                if status == StatusCode::FORBIDDEN {
                    self.revoke(key, &Scope::object(namespace, name));
                }
                if let Some(stored) = self.stored_object(key, namespace, name) {
                    let absent = format!("{}\n", stored.as_of + 1);
                    self.mirror
                        .put_record(&record_key(key, namespace, name), absent.as_bytes());
                }
            }
            _ => {}
        }
    }

    pub(super) fn remember(&self, key: &StreamKey, object: &Object) {
        let version = wire::version(&object.resource_version);
        let known = self.stored_object(key, &object.namespace, &object.name);
        if !known.is_some_and(|known| known.is_live && known.as_of >= version) {
            let record = [format!("{version}\n").as_bytes(), &object.bytes].concat();
            self.mirror
                .put_record(&record_key(key, &object.namespace, &object.name), &record);
        }
    }

    /// The newest state of an object that a class has read, unless it is known to be gone.
    pub(super) fn stored_object(&self, key: &StreamKey, namespace: &str, name: &str) -> Option<Stored> {
        self.lookup(key, namespace, name)
            .filter(|stored| !stored.json.is_empty())
    }

    fn lookup(&self, key: &StreamKey, namespace: &str, name: &str) -> Option<Stored> {
        let record = self
            .mirror
            .record(&record_key(key, namespace, name))
            .and_then(|record| {
                let end = memchr::memchr(b'\n', &record)?;
                Some(Stored {
                    as_of: wire::version(std::str::from_utf8(&record[..end]).ok()?),
                    json: record.slice(end + 1..),
                    is_live: false,
                })
            });
        let wanted = Scope::object(namespace, name);
        let streams = self.streams_of(key, |stream| {
            let scope = &stream.scope;
            (scope.namespace.is_empty() || scope.namespace == namespace)
                && scope.fields.exact_name().is_none_or(|only| only == name)
        });
        let from_streams = streams.iter().filter_map(|stream| {
            let state = stream.state();
            let object = self.mirror.get(&stream.key, namespace, name);
            let own_version = object
                .as_ref()
                .map(|object| wire::version(&object.resource_version));
            let as_of = state.cursor.max(own_version)?;
            (object.is_some() || (as_of > INEXACT && stream.scope.covers(&wanted))).then(|| Stored {
                json: object.map(|object| object.bytes.clone()).unwrap_or_default(),
                as_of,
                is_live: state.phase == Phase::Live && !stream.needs_authorization(&state),
            })
        });
        record
            .into_iter()
            .chain(from_streams)
            .max_by_key(|stored| (stored.as_of, stored.is_live))
    }

    /// Drops everything stored that would answer a read that the cloud has just refused.
    pub(super) fn revoke(&self, key: &StreamKey, scope: &Scope) {
        self.forget_verdicts(key, &scope.namespace);
        for stream in self.streams_of(key, |stream| stream.scope.covers(scope)) {
            if stream.phase() == Phase::Live {
                // Its own watch is refused too, unless only this verb is forbidden.
                stream.restart.notify_one();
            } else {
                stream.clear();
            }
        }
    }

    /// Marks as used what the kubelet reads only when it or a pod starts, so that other records are evicted first.
    pub(super) fn retain_volume_records(&self) {
        for (group, resource) in [
            ("storage.k8s.io", "csinodes"),
            ("", "persistentvolumes"),
            ("", "persistentvolumeclaims"),
        ] {
            for (key, _) in self
                .mirror
                .records(&record_prefix(&collection(NODE_CLASS, group, "v1", resource)))
            {
                self.mirror.record(&key);
            }
        }
    }
}
