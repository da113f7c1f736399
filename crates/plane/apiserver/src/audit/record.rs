//! The audit record of one request, and its events. The last event is emitted on drop.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::{HeaderMap, Request, Response};
use jiff::Timestamp;
use kube_http::body::Body;
use kube_http::decode::{BodyFormat, decode};
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;
use kube_http::user::{Caller, UserInfo};
use machinery::{ApiError, Reason};
use serde::Serialize;
use serde_json::{Value, json};

use super::policy::{AuditConfig, Level, Stage};
use super::{AUDIT_ID, Auditor};
use crate::authz::{Attributes, Target};

/// Larger response bodies are omitted.
const RESPONSE_LIMIT: usize = 4 << 20;
/// Client-supplied strings are truncated to this many characters.
const MAX_TEXT_CHARS: usize = 1_024;
/// Marks an event that lacks objects which its level requires.
const TRUNCATED_ANNOTATION: &str = "audit.k8s.io/truncated";

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    kind: &'static str,
    api_version: &'static str,
    level: Level,
    #[serde(rename = "auditID")]
    audit_id: String,
    stage: Option<Stage>,
    #[serde(rename = "requestURI")]
    request_uri: String,
    verb: String,
    user: UserInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<UserInfo>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "Vec::is_empty")]
    source_ips: Vec<IpAddr>,
    #[serde(skip_serializing_if = "String::is_empty")]
    user_agent: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    object_ref: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "Value::is_null")]
    response_status: Value,
    /// Both objects are kept as JSON text, which is far smaller than a `Value`.
    #[serde(skip)]
    request_object: Option<String>,
    #[serde(skip)]
    response_object: Option<String>,
    request_received_timestamp: String,
    stage_timestamp: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

impl Event {
    /// Sets a field of `objectRef` unless it is already set.
    fn fill_object_ref(&mut self, field: &'static str, value: &str) {
        if !value.is_empty() {
            self.object_ref.entry(field).or_insert_with(|| truncate(value));
        }
    }
}

/// The part of a response body sent so far.
struct ResponseBody {
    format: BodyFormat,
    is_gzip: bool,
    chunks: Vec<Bytes>,
    size: usize,
}

impl ResponseBody {
    /// Decodes the body; `None` if it is too large or incomplete.
    fn into_object(self) -> Option<Value> {
        let mut bytes = (self.size <= RESPONSE_LIMIT).then(|| self.chunks.concat())?;
        if self.is_gzip {
            let compressed = std::mem::take(&mut bytes);
            GzDecoder::new(&compressed[..])
                .take(RESPONSE_LIMIT as u64)
                .read_to_end(&mut bytes)
                .ok()?;
        }
        decode(self.format, &bytes).ok().map(|(object, _)| object)
    }
}

pub(super) struct AuditRecord {
    auditor: Arc<Auditor>,
    action: Attributes,
    is_long_running: bool,
    /// The settings that the audit policy selects for this request. Until the request is authenticated, the policy is
    /// evaluated for an empty user.
    config: AuditConfig,
    event: Event,
    request_format: BodyFormat,
    response_body: Option<ResponseBody>,
    /// The stages that are recorded at the end.
    final_stages: &'static [Stage],
}

impl AuditRecord {
    pub(super) fn new(auditor: Arc<Auditor>, request: &Request<Body>, caller: &Caller) -> Self {
        let (uri, headers) = (request.uri(), request.headers());
        let query = Query::parse(uri.query().unwrap_or_default());
        let info = RequestInfo::parse(request.method(), uri.path(), &query);
        let action = Attributes::from_request(&info);
        let mut event = Event {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            audit_id: header(headers, AUDIT_ID),
            request_uri: uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            verb: action.verb.to_string(),
            source_ips: source_ips(headers, caller),
            user_agent: header(headers, "user-agent"),
            request_received_timestamp: format_micro_time(auditor.env.now()),
            ..Event::default()
        };
        if let Target::Resource {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        } = &action.target
        {
            event.fill_object_ref("apiGroup", group);
            event.fill_object_ref("apiVersion", version);
            event.fill_object_ref("resource", resource);
            event.fill_object_ref("subresource", subresource);
            event.fill_object_ref("namespace", namespace);
            event.fill_object_ref("name", name);
        }
        Self {
            config: auditor.policy.evaluate(&event.user, &action),
            auditor,
            action,
            is_long_running: info.is_long_running(),
            event,
            // Every patch format parses as YAML.
            request_format: format_of(headers).unwrap_or(BodyFormat::Yaml),
            response_body: None,
            // Kubernetes records only this stage for a failed authentication.
            final_stages: &[Stage::ResponseStarted],
        }
    }

    pub(super) fn record_user(&mut self, user: &UserInfo) {
        self.config = self.auditor.policy.evaluate(user, &self.action);
        self.event.user = self.without_secrets(user);
        self.final_stages = if self.is_long_running {
            &[Stage::ResponseStarted, Stage::ResponseComplete]
        } else {
            &[Stage::ResponseComplete]
        };
        self.emit(Stage::RequestReceived);
    }

    pub(super) fn record_impersonation(&mut self, user: &UserInfo) {
        self.event.impersonated_user = Some(self.without_secrets(user));
    }

    pub(super) fn record_panic(&mut self) {
        self.final_stages = &[Stage::Panic];
    }

    pub(super) fn annotate(&mut self, level: Level, key: &str, value: &str) {
        if self.config.level >= level {
            self.event
                .annotations
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }

    pub(super) fn record_request_body(&mut self, body: &[u8]) {
        let body_is_object = matches!(self.action.verb.as_str(), "create" | "update");
        let min_level = if body_is_object {
            Level::Metadata
        } else {
            Level::Request
        };
        if self.config.level < min_level || body.is_empty() {
            return;
        }
        let Ok((object, _)) = decode(self.request_format, body) else {
            return;
        };
        if body_is_object {
            for field in ["name", "namespace", "uid", "resourceVersion"] {
                self.event
                    .fill_object_ref(field, object["metadata"][field].as_str().unwrap_or_default());
            }
        }
        self.event.request_object = self.encode_object(Level::Request, object);
    }

    pub(super) fn record_response_head(&mut self, response: &Response<Body>) {
        let (code, headers) = (response.status().as_u16(), response.headers());
        self.event.response_status = json!({"metadata": {}, "code": code});
        if code < 400 && self.is_long_running {
            self.final_stages = &[Stage::ResponseComplete];
            return self.emit(Stage::ResponseStarted);
        }
        let object_ref = &self.event.object_ref;
        let may_be_status = code >= 400
            || self.action.verb == "delete"
            || (self.action.verb == "create" && object_ref.contains_key("subresource"));
        let is_needed = match self.config.level {
            Level::None => false,
            Level::Metadata | Level::Request => may_be_status,
            Level::RequestResponse => may_be_status || !object_ref.is_empty(),
        };
        self.response_body = format_of(headers)
            .filter(|_| is_needed)
            .map(|format| ResponseBody {
                format,
                is_gzip: header(headers, "content-encoding") == "gzip",
                chunks: Vec::new(),
                size: 0,
            });
    }

    pub(super) fn record_response_chunk(&mut self, chunk: &Bytes) {
        if let Some(response_body) = &mut self.response_body {
            response_body.size += chunk.len();
            response_body.chunks.push(chunk.clone());
            if response_body.size > RESPONSE_LIMIT {
                response_body.chunks.clear();
            }
        }
    }

    fn record_response(&mut self, response_body: ResponseBody) {
        let Some(mut object) = response_body.into_object() else {
            return self.annotate(Level::RequestResponse, TRUNCATED_ANNOTATION, "true");
        };
        if object["kind"] == "Status" {
            // Redact this error. It contains the impersonated extra value that was rejected, which may be a
            // credential.
            if object["details"]["kind"] == "userextras" {
                object["message"] = "an extra value may not be impersonated".into();
                object["details"]["name"] = "".into();
            }
            for field in ["status", "message", "reason", "details"] {
                if let Some(value) = object.get(field) {
                    self.event.response_status[field] = value.clone();
                }
            }
        }
        self.event.response_object = self.encode_object(Level::RequestResponse, object);
    }

    fn without_secrets(&self, user: &UserInfo) -> UserInfo {
        let mut user = user.clone();
        for (_, values) in user
            .extra
            .iter_mut()
            .filter(|(key, _)| (self.auditor.is_secret_extra)(key))
        {
            *values = vec!["(redacted)".to_owned()];
        }
        user
    }

    /// Serializes an object for an event, if the request is audited at `level` or above.
    fn encode_object(&self, level: Level, mut object: Value) -> Option<String> {
        if self.config.level < level {
            return None;
        }
        if self.config.omit_managed_fields {
            omit_managed_fields(&mut object);
        }
        Some(object.to_string())
    }

    fn emit(&mut self, stage: Stage) {
        if self.config.level == Level::None || self.config.omit_stages.contains(&stage) {
            return;
        }
        let event = &mut self.event;
        (event.level, event.stage) = (self.config.level, Some(stage));
        event.stage_timestamp = format_micro_time(self.auditor.env.now());
        let objects = event.request_object.iter().chain(&event.response_object);
        let size: usize = objects.map(String::len).sum();
        if size > 0 && !self.auditor.has_capacity_for_objects(size) {
            (event.request_object, event.response_object) = (None, None);
            event
                .annotations
                .insert(TRUNCATED_ANNOTATION.to_owned(), "true".to_owned());
        }
        let encode = |event: &Event| {
            let mut line = serde_json::to_vec(event).expect("an event has only string keys");
            for (key, object) in [
                (r#","requestObject":"#, &event.request_object),
                (r#","responseObject":"#, &event.response_object),
            ] {
                if let Some(object) = object {
                    line.pop();
                    for part in [key, object, "}"] {
                        line.extend_from_slice(part.as_bytes());
                    }
                }
            }
            line
        };
        let mut line = encode(event);
        // Error messages echo their input, so a client can make one as large as an object.
        if let Some(message) = event.response_status["message"].as_str()
            && line.len() > 4 * MAX_TEXT_CHARS
            && !self.auditor.has_capacity_for_objects(line.len())
        {
            let message = truncate(message);
            event.response_status["message"] = message.into();
            event.response_status["details"] = json!({});
            event
                .annotations
                .insert(TRUNCATED_ANNOTATION.to_owned(), "true".to_owned());
            line = encode(event);
        }
        line.push(b'\n');
        self.auditor.send(line.into());
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        if let Some(response_body) = self.response_body.take_if(|response_body| response_body.size > 0) {
            self.record_response(response_body);
        }
        if self.event.response_status.is_null() {
            let why = "the client disconnected before the response; a write may have happened";
            self.event.response_status = ApiError::new(Reason::Timeout, why).to_value();
        }
        for stage in self.final_stages {
            self.emit(*stage);
        }
    }
}

/// Removes `managedFields` from an object, or from the items of a list or table.
fn omit_managed_fields(object: &mut Value) {
    for path in ["/metadata", "/object/metadata"] {
        if let Some(metadata) = object.pointer_mut(path).and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
    }
    for field in ["items", "rows"] {
        let parts = object.get_mut(field).and_then(Value::as_array_mut);
        parts.into_iter().flatten().for_each(omit_managed_fields);
    }
}

/// Returns the forwarded-for chain. Only the last address is observed; the others are client-supplied.
fn source_ips(headers: &HeaderMap, caller: &Caller) -> Vec<IpAddr> {
    let forwarded = header(headers, "x-forwarded-for");
    let mut hops: Vec<IpAddr> = forwarded
        .split(',')
        .filter_map(|hop| hop.trim().parse().ok())
        .collect();
    hops.extend(
        header(headers, "x-real-ip")
            .parse::<IpAddr>()
            .ok()
            .filter(|real| !hops.contains(real)),
    );
    hops.extend(caller.ip().filter(|peer_ip| hops.last() != Some(peer_ip)));
    hops
}

fn header(headers: &HeaderMap, name: &str) -> String {
    let value = headers.get(name);
    value
        .map(|value| truncate(&String::from_utf8_lossy(value.as_bytes())))
        .unwrap_or_default()
}

fn format_of(headers: &HeaderMap) -> Option<BodyFormat> {
    BodyFormat::from_content_type(&header(headers, "content-type")).ok()
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

fn format_micro_time(time: Timestamp) -> String {
    format!("{time:.6}")
}
