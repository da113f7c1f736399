//! Handles writes. An object that the cloud returns is stored for the writer. A write that is accepted offline is
//! queued durably, one entry for each object, and replayed with the writer's credential when the cloud returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use edge_policy::route::OfflineWrite;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use kube_http::Body;
use kube_http::decode::{self, BodyFormat};
use kube_http::negotiate::Form;
use machinery::patch::{self, TypeInfo};
use machinery::{ApiError, Gvk, meta};
use mirror::{NODE_PRINCIPAL, Object, QueuedWrite};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::forward::{BUFFER_LIMIT, CALL_TIMEOUT, JSON, collection_path, json_request, percent_encode};
use super::leases::LEASE_TIMEOUT;
use super::wire::{self, UpstreamError, unavailable};
use super::{ApiCall, Proxy, ProxyResult};
use crate::config::Mode;

const STRATEGIC_MERGE: &str = "application/strategic-merge-patch+json";
const MERGE: &str = "application/merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
/// The prefix for the queue key of a create. It keeps a queued create and a queued status update of the same object
/// from replacing each other.
const CREATE_KEY_PREFIX: &str = "create/";
/// The interval between replay attempts while writes remain queued.
const REPLAY_PERIOD: Duration = Duration::from_secs(2);
/// How often a queued write that gets 403 is retried before it is dropped. The node authorizer of a restarted API
/// server denies requests for a moment.
const FORBIDDEN_ATTEMPTS: u32 = 10;
/// The number of replay attempts (ten minutes online) after which a write without a credential is dropped.
const UNAUTHORIZED_ATTEMPTS: u32 = 300;
/// The fields of an Event that change when it recurs.
const RECURRING_EVENT_FIELDS: [&str; 4] = ["count", "lastTimestamp", "message", "series"];

/// A queued write, as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredWrite {
    /// The writer: the node, or one user.
    #[serde(rename = "class")]
    principal: String,
    /// The URL path of the object's collection.
    collection: String,
    name: String,
    change: PendingChange,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum PendingChange {
    /// The whole Event.
    Event(Value),
    /// A strategic merge patch of the status subresource, with all changes since the cloud last saw the object.
    Status(Value),
    /// The kubelet's Node or mirror pod.
    Create(Value),
    /// A whole Lease, with the resourceVersion that the cloud last had.
    Update(Value),
}

impl ApiCall {
    pub(super) fn decode(&self, body: &[u8]) -> Result<Value, ApiError> {
        let (object, _) = decode::decode(BodyFormat::from_content_type(self.header(CONTENT_TYPE))?, body)?;
        validate_structure(object)
    }

    /// Applies the request's update or patch to an object.
    fn applied_to(&self, current: &Value, body: &[u8]) -> Result<Value, ApiError> {
        if self.method != Method::PATCH {
            return self.decode(body);
        }
        let patch = || decode::json(body).map(|(patch, _)| patch);
        validate_structure(
            match self
                .header(CONTENT_TYPE)
                .split(';')
                .next()
                .unwrap_or_default()
                .trim()
            {
                STRATEGIC_MERGE => patch::strategic_merge(current, &patch()?, schema(current)?)?,
                JSON_PATCH => patch::json_patch(current, &patch()?)?,
                MERGE => {
                    let mut patched = current.clone();
                    patch::merge_patch(&mut patched, &patch()?);
                    patched
                }
                other => {
                    return Err(unavailable(&format!(
                        "a patch of type {other:?} needs the API server, which is unreachable"
                    )));
                }
            },
        )
    }

    fn queue_key(&self, name: &str) -> String {
        let key = &self.collection;
        format!(
            "{}/{}/{}/{name}/{}",
            key.resource,
            key.group,
            self.namespace(),
            key.principal
        )
    }
}

fn validate_structure(mut object: Value) -> Result<Value, ApiError> {
    let metadata = object
        .as_object_mut()
        .map(|fields| fields.entry("metadata").or_insert_with(|| json!({})));
    if metadata.is_some_and(|metadata| metadata.is_object()) {
        Ok(object)
    } else {
        Err(ApiError::bad_request("the body and its metadata must be objects"))
    }
}

fn schema(object: &Value) -> Result<&'static TypeInfo, ApiError> {
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let gvk = Gvk::new(text("apiVersion"), text("kind"));
    machinery::builtin::schema(&gvk)
        .ok_or_else(|| ApiError::bad_request(format!("the kind {gvk} is unknown")))
}

fn parse_stored_write(write: &QueuedWrite) -> Option<StoredWrite> {
    serde_json::from_slice(&write.value).ok()
}

fn is_event(write: &QueuedWrite) -> bool {
    write.key.starts_with("events/")
}

impl Proxy {
    pub(super) async fn write(
        self: &Arc<Self>,
        call: &ApiCall,
        body: Body,
        offline_policy: OfflineWrite,
    ) -> ProxyResult {
        let key = &call.collection;
        // Do not store Events and Leases, to limit disk wear.
        let is_lease = key.group == "coordination.k8s.io" && key.resource == "leases";
        if is_lease && self.config.offline_leases.is_empty() {
            return self.forward_streaming(call, body, None).await;
        }
        // The writer has asked not to download the object, so there is nothing to store.
        if offline_policy == OfflineWrite::Unavailable
            && call.info.subresource == "status"
            && call.query.get("includeObject") == Some("None")
            && self
                .renderer(call, false)
                .is_ok_and(|renderer| !renderer.can_render_locally())
        {
            return self.forward_streaming(call, body, None).await;
        }
        let (renderer, body) = (
            self.renderer(call, false)?,
            kube_http::read_body(body, &key.principal).await?,
        );
        let mut failure = UpstreamError::unreachable("the node is offline");
        if self.cloud.is_online() && self.replay_pending_write(call).await {
            match self
                .forward_buffered(
                    call,
                    call.outgoing_for_objects(body.clone(), Form::Object),
                    BUFFER_LIMIT,
                )
                .await
            {
                Ok(response) => {
                    if offline_policy != OfflineWrite::Event
                        && response.status().is_success()
                        && let Ok(object) = Object::from_json(response.body())
                        && (!is_lease || self.is_offline_lease(call, &object.name))
                    {
                        self.store_object(key, &object);
                        if is_lease {
                            self.store_holder(call, &object.name, &object.bytes);
                        }
                    }
                    return renderer.forwarded_object(response);
                }
                Err(other) => failure = other,
            }
        }
        let object = match offline_policy {
            _ if matches!(self.config.mode, Mode::Cloud) => return Err(failure.into()),
            OfflineWrite::Event => self.queue_event(call, &body).await?,
            OfflineWrite::Status => self.queue_status(call, &body).await?,
            OfflineWrite::Registration if key.principal == NODE_PRINCIPAL => {
                self.queue_create(call, &body).await?.ok_or(failure)?
            }
            OfflineWrite::Lease if self.is_offline_lease(call, &call.info.name) => {
                self.queue_lease(call, &body).await?
            }
            OfflineWrite::Registration | OfflineWrite::Lease | OfflineWrite::Unavailable => {
                return Err(failure.into());
            }
        };
        let status = if call.method == Method::POST {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        };
        renderer.object(status, object.to_string().into())
    }

    /// Queues the create of this Node or of a mirror pod. The kubelet registers only once, so without the replay a Node
    /// that was deleted meanwhile would never return.
    async fn queue_create(&self, call: &ApiCall, body: &[u8]) -> Result<Option<Value>, ApiError> {
        let mut object = call.decode(body)?;
        let name = meta::name(&object).to_owned();
        let (kind, is_own) = match call.collection.resource.as_str() {
            "nodes" => ("Node", name == self.config.node_name),
            _ => (
                "Pod",
                meta::annotation(&object, "kubernetes.io/config.mirror").is_some(),
            ),
        };
        if !is_own || machinery::names::is_dns1123_subdomain(&name).is_err() {
            return Ok(None);
        }
        (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
        self.enqueue(call, &name, PendingChange::Create(object.clone()))
            .await?;
        Ok(Some(object))
    }

    async fn queue_event(&self, call: &ApiCall, body: &[u8]) -> Result<Value, ApiError> {
        let _guard = self.write_queue_lock.lock().await;
        let (info, key) = (&call.info, &call.collection);
        let queued = self
            .mirror
            .queued_write(&call.queue_key(&info.name))
            .as_ref()
            .and_then(parse_stored_write);
        let mut event = match queued.map(|entry| entry.change) {
            Some(PendingChange::Event(event)) => call.applied_to(&event, body)?,
            // Return 404 for a patch of an Event that is not queued. client-go's recorder then creates the Event
            // again, with all its fields.
            _ if call.method == Method::PATCH => {
                return Err(ApiError::not_found(&key.group, &key.resource, &info.name));
            }
            _ => call.decode(body)?,
        };
        let metadata = &event["metadata"];
        let name = match (
            info.name.as_str(),
            metadata["name"].as_str(),
            metadata["generateName"].as_str(),
        ) {
            ("", None | Some(""), Some(prefix)) if !prefix.is_empty() => {
                format!("{prefix}{}", self.env.suffix(5))
            }
            ("", name, _) => name.unwrap_or_default().to_owned(),
            (name, _, _) => name.to_owned(),
        };
        if name.is_empty()
            || !machinery::names::path_segment_problems(&name).is_empty()
            || info.namespace.is_empty()
        {
            return Err(ApiError::bad_request(format!(
                "an Event needs a namespace and a valid metadata.name, not {name:?}"
            )));
        }
        event["apiVersion"] = machinery::resource::join_api_version(&key.group, &key.version).into();
        event["kind"] = "Event".into();
        event["metadata"]["name"] = name.as_str().into();
        event["metadata"]["namespace"] = info.namespace.as_str().into();
        event["metadata"]["resourceVersion"] = "".into();
        self.enqueue(call, &name, PendingChange::Event(event.clone()))
            .await?;
        Ok(event)
    }

    async fn queue_status(&self, call: &ApiCall, body: &[u8]) -> Result<Value, ApiError> {
        let _guard = self.write_queue_lock.lock().await;
        let (key, name) = (&call.collection, call.info.name.as_str());
        let stored = self
            .stored_object(key, call.namespace(), name)
            .ok_or_else(|| self.cache_miss_error(call, None))?;
        let value = |json: &[u8]| decode::json(json).map(|(value, _)| value);
        let (current, mut desired) = (
            value(&stored.json)?,
            value(&self.with_queued_status(call, stored.json))?,
        );
        let mut written = call.applied_to(&desired, body)?;
        let uid = &current["metadata"]["uid"];
        if written["metadata"]
            .get("uid")
            .is_some_and(|written| written != uid)
        {
            return Err(ApiError::conflict(
                &key.group,
                &key.resource,
                name,
                "metadata.uid does not match the stored object",
            ));
        }
        desired["status"] = written["status"].take();
        for field in ["annotations", "labels"] {
            if let Some(value) = written["metadata"].get_mut(field) {
                desired["metadata"][field] = value.take();
            }
        }
        // Reject an object that cannot be encoded as protobuf. If it were queued, every later get by a protobuf client
        // would fail.
        codec::protobuf::encode(&desired).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let mut patch = patch::strategic_diff(&current, &desired, &current, schema(&current)?)?;
        // The UID keeps the patch from applying to another object of the same name.
        patch["metadata"]["uid"] = uid.clone();
        self.enqueue(call, name, PendingChange::Status(patch)).await?;
        self.notify_status_queued();
        Ok(desired)
    }

    /// Queues a write and waits until it is on disk. A full queue drops its oldest Events.
    pub(super) async fn enqueue(
        &self,
        call: &ApiCall,
        name: &str,
        change: PendingChange,
    ) -> Result<(), ApiError> {
        let prefix = if matches!(change, PendingChange::Create(_)) {
            CREATE_KEY_PREFIX
        } else {
            ""
        };
        let entry = StoredWrite {
            principal: call.collection.principal.clone(),
            collection: collection_path(&call.collection, call.namespace()),
            name: name.to_owned(),
            change,
        };
        let (key, value) = (
            format!("{prefix}{}", call.queue_key(name)),
            json!(entry).to_string(),
        );
        while let Err(queue_full) = self.mirror.enqueue(&key, value.as_bytes()) {
            let principal_suffix = format!("/{}", entry.principal);
            let mut events: Vec<_> = self.mirror.queued().into_iter().filter(is_event).collect();
            events
                .retain(|write| entry.principal == NODE_PRINCIPAL || write.key.ends_with(&principal_suffix));
            let oldest = events
                .first()
                .ok_or_else(|| unavailable(&queue_full.to_string()))?;
            self.mirror.dequeue(&oldest.key, oldest.sequence);
        }
        let synced = self.mirror.sync().await;
        synced.map_err(|error| unavailable(&format!("cannot store the write: {}", runtime::Chain(&error))))
    }

    /// Overlays the caller's queued status or Lease update on an object.
    pub(super) fn with_queued_status(&self, call: &ApiCall, json: Bytes) -> Bytes {
        let patched = || {
            let change =
                parse_stored_write(&self.mirror.queued_write(&call.queue_key(&call.info.name))?)?.change;
            let object: Value = serde_json::from_slice(&json).ok()?;
            let patch = match change {
                PendingChange::Status(patch) => patch,
                PendingChange::Update(mut lease) => {
                    lease["metadata"] = object["metadata"].clone();
                    return Some(lease);
                }
                PendingChange::Event(_) | PendingChange::Create(_) => return None,
            };
            let is_same = object["metadata"]["uid"] == patch["metadata"]["uid"];
            is_same.then(|| patch::strategic_merge(&object, &patch, schema(&object).ok()?).ok())?
        };
        patched().map_or(json, |object| object.to_string().into())
    }

    /// Replays the write that the caller has queued for the requested object. Returns whether none remains.
    pub(super) async fn replay_pending_write(&self, call: &ApiCall) -> bool {
        let key = call.queue_key(&call.info.name);
        if self.mirror.queued_write(&key).is_none() {
            return true;
        }
        let is_lease = self.is_offline_lease(call, &call.info.name);
        let time_limit = if is_lease { LEASE_TIMEOUT } else { Duration::MAX };
        matches!(
            tokio::time::timeout(time_limit, self.replay_one(&key, true)).await,
            Ok(Ok(()))
        )
    }

    /// Empties the queue whenever the cloud is reachable: creates first and Events last, each in the order of writing.
    pub(super) async fn replay_queued_writes(&self) {
        let mut rejection_counts = BTreeMap::<String, u32>::new();
        loop {
            self.cloud.wait_until_online().await;
            let mut writes = self.mirror.queued();
            writes.sort_by_key(|write| (is_event(write), !write.key.starts_with(CREATE_KEY_PREFIX)));
            if writes.is_empty() {
                rejection_counts.clear();
            }
            for write in writes {
                let attempts = rejection_counts.get(&*write.key).copied().unwrap_or(0);
                match self.replay_one(&write.key, attempts >= FORBIDDEN_ATTEMPTS).await {
                    Err(UpstreamError::Status(error)) if error.code == 403 => {
                        rejection_counts.insert(write.key.to_string(), attempts + 1);
                    }
                    // This writer has no valid token. Look for one, and continue with the other writes meanwhile.
                    Err(UpstreamError::Status(error)) if error.code == 401 => {
                        rejection_counts.insert(write.key.to_string(), attempts + 1);
                        self.find_writer_credential(&write, attempts);
                    }
                    Err(UpstreamError::Status(error)) if error.code != 429 => {}
                    Err(_) => break,
                    Ok(()) => {}
                }
            }
            tokio::time::sleep(REPLAY_PERIOD).await;
        }
    }

    /// Finds a credential with which to replay a queued write.
    ///
    /// Tokens are not stored on disk. After a restart, the write therefore needs either a token for a pod that runs as
    /// the writer's service account, or the token in the writer's next request. The write is dropped if no token turns
    /// up soon, because a late replay would overwrite newer changes.
    fn find_writer_credential(&self, write: &QueuedWrite, attempts: u32) {
        let Some(StoredWrite {
            principal,
            collection,
            name,
            ..
        }) = parse_stored_write(write)
        else {
            return;
        };
        if attempts >= UNAUTHORIZED_ATTEMPTS {
            tracing::warn!(
                user = principal,
                collection,
                name,
                "a queued write is dropped: its writer has presented no valid token"
            );
            self.mirror.dequeue(&write.key, write.sequence);
        } else if attempts.is_multiple_of(30)
            && let Some(credential) = self.credential_of_pod(&principal)
        {
            self.auth_cache
                .locked()
                .record_credential(&principal, &credential);
        }
    }

    /// Sends one queued write to the cloud and removes it from the queue. The write stays queued if it failed and a
    /// later attempt may succeed.
    async fn replay_one(&self, key: &str, is_last_attempt: bool) -> Result<(), UpstreamError> {
        let _guard = self.write_queue_lock.lock().await;
        let Some(write) = self.mirror.queued_write(key) else {
            return Ok(());
        };
        if let Some(entry) = parse_stored_write(&write) {
            match tokio::time::timeout(CALL_TIMEOUT, self.send_entry(&entry))
                .await
                .map_err(UpstreamError::unreachable)?
            {
                Err(UpstreamError::Status(error))
                    if matches!(error.code, 400 | 404..=422) || (error.code == 403 && is_last_attempt) =>
                {
                    tracing::warn!(collection = entry.collection, name = entry.name, %error, "the cloud rejected a queued write");
                }
                result => result?,
            }
        }
        self.mirror.dequeue(key, write.sequence);
        Ok(())
    }

    async fn send_entry(&self, entry: &StoredWrite) -> Result<(), UpstreamError> {
        let path = format!("{}/{}", entry.collection, percent_encode(&entry.name));
        let send = async |method: Method, path: &str, content_type: &'static str, body: &Value| {
            let body = Bytes::from(body.to_string());
            let request = || {
                let mut request = json_request(method.clone(), path, body.clone());
                request
                    .headers_mut()
                    .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
                request
            };
            wire::buffer(
                self.send_as_principal(&entry.principal, request).await?,
                BUFFER_LIMIT,
            )
            .await
            .map(drop)
        };
        match &entry.change {
            PendingChange::Status(patch) => {
                send(Method::PATCH, &format!("{path}/status"), STRATEGIC_MERGE, patch).await
            }
            PendingChange::Create(object) => {
                match send(Method::POST, &entry.collection, JSON, object).await {
                    Err(UpstreamError::Status(error)) if error.code == 409 => Ok(()),
                    result => result,
                }
            }
            PendingChange::Update(object) => send(Method::PUT, &path, JSON, object).await,
            PendingChange::Event(event) => match send(Method::POST, &entry.collection, JSON, event).await {
                Err(UpstreamError::Status(error)) if error.code == 409 => {
                    let fields = RECURRING_EVENT_FIELDS
                        .iter()
                        .filter_map(|field| Some((*field, event.get(field)?.clone())));
                    send(Method::PATCH, &path, MERGE, &fields.collect()).await
                }
                result => result,
            },
        }
    }
}
