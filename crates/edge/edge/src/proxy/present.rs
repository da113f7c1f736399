//! Filters objects and encodes them as a client requests: JSON, YAML or protobuf; whole, as metadata or as a Table. The
//! entry type is [`ResponseRenderer`].

use std::sync::Arc;

use bytes::Bytes;
use edge_policy::filter::{Filter, FilterSet, Outcome, Topology};
use edge_policy::scope::Scope;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use kube_http::negotiate::{Accepted, Encoding, Form, Offer, negotiate, negotiate_lossless};
use kube_http::present::{Presenter, json_watch_event, partial_metadata, watch_event};
use kube_http::table::{IncludeObject, RowKind};
use kube_http::{Body, respond};
use machinery::ApiError;
use machinery::resource::join_api_version;
use mirror::{Object, StreamKey};
use serde_json::{Value, json};

use super::history::{Change, ChangeKind};
use super::streams::collection_key;
use super::{ApiCall, Proxy, ProxyResult, wire};

const META_API_VERSION: &str = "meta.k8s.io/v1";
/// A list with more objects than this is encoded as blocking work, so that it does not hold up other clients' watches.
const MAX_INLINE_OBJECTS: usize = 100;

/// The filters and the response format for one client's request.
pub(super) struct ResponseRenderer {
    pub proxy: Arc<Proxy>,
    pub accepted: Accepted,
    pub filters: FilterSet,
    /// The input of the service topology filter.
    pub topology: Arc<Topology>,
    collection: StreamKey,
    include: IncludeObject,
    table: Option<Presenter>,
}

fn kind_key(key: &StreamKey) -> String {
    format!("kind/{}/{}/{}", key.group, key.version, key.resource)
}

fn columns_key(key: &StreamKey) -> String {
    format!("columns/{}/{}/{}", key.group, key.version, key.resource)
}

fn builtin(key: &StreamKey) -> Option<&'static machinery::builtin::Resource> {
    machinery::builtin::resource(&key.group, &key.version, &key.resource)
}

fn parse(json: &[u8]) -> Value {
    serde_json::from_slice(json).unwrap_or_default()
}

impl Proxy {
    /// Builds the view for a request.
    ///
    /// # Errors
    /// 406 if the client accepts nothing that can be produced.
    pub(super) fn renderer(
        self: &Arc<Self>,
        call: &ApiCall,
        is_list: bool,
    ) -> Result<ResponseRenderer, ApiError> {
        let negotiate = if self.cloud_may_be_newer() {
            negotiate_lossless
        } else {
            negotiate
        };
        let negotiate_format = |protobuf| {
            negotiate(
                call.header(ACCEPT),
                Offer {
                    protobuf,
                    tables_and_metadata: true,
                },
            )
        };
        let mut accepted = negotiate_format(true)?;
        if accepted.encoding == Encoding::Protobuf {
            let has_protobuf = builtin(&call.collection)
                .is_some_and(|resource| codec::protobuf::supports(&resource.api_version(), resource.kind));
            if accepted.form == Form::Object && !has_protobuf {
                accepted = negotiate_format(false)?;
            }
        }
        accepted.check_shape(is_list)?;
        let is_table = accepted.form == Form::Table;
        let table = is_table.then(|| self.descriptor(&call.collection)).flatten();
        let table = table.map(|descriptor| {
            Presenter::new(
                descriptor,
                RowKind::Objects,
                accepted,
                &call.query,
                self.env.clone(),
            )
        });
        let mut topology = self.inputs.topology.borrow().clone();
        // Pod reports from peers have no resourceVersion, so a client that resumes a watch may have missed one. Mark
        // the pool's nodes as stale for this client, so that their endpoints are sent again.
        if call.filters.contains(Filter::ServiceTopology)
            && (!topology.reported.is_empty() || self.pod_reports.reports_changed_recently())
            && call.info.verb == "watch"
            && !matches!(call.query.get("resourceVersion"), None | Some("" | "0"))
            && !call.query.is_on("sendInitialEvents")
        {
            let members = self.pod_reports.members.borrow();
            let nodes = members.keys().chain([&self.config.node_name]);
            Arc::make_mut(&mut topology).stale_nodes = nodes.cloned().collect();
        }
        Ok(ResponseRenderer {
            proxy: self.clone(),
            accepted,
            filters: call.filters,
            topology,
            collection: call.collection.clone(),
            include: if is_table {
                IncludeObject::from_query(&call.query)?
            } else {
                IncludeObject::Metadata
            },
            table: table.transpose()?,
        })
    }

    /// Returns the resource descriptor for building Tables. A custom resource has its printer columns only if the
    /// caller has read its CRD.
    fn descriptor(&self, key: &StreamKey) -> Option<Arc<kube_http::resource::Descriptor>> {
        if let Some(descriptor) = kube_http::resource::builtin::find(&key.group, &key.version, &key.resource)
        {
            return Some(descriptor.clone());
        }
        let crds = collection_key(
            &key.principal,
            "apiextensions.k8s.io",
            "v1",
            "customresourcedefinitions",
        );
        let stored = self.stored_object(&crds, "", &format!("{}.{}", key.resource, key.group));
        let fallback_crd = json!({
            "spec": {"group": key.group, "names": {"plural": key.resource}, "versions": [{"name": key.version}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        let crds = stored
            .map(|crd| parse(&crd.json))
            .into_iter()
            .chain([fallback_crd]);
        let mut versions = crds.flat_map(|crd| kube_http::resource::custom::versions(&crd));
        versions
            .find(|descriptor| descriptor.version == key.version)
            .map(Arc::new)
    }

    /// Stores a custom resource's kind, which empty lists and bookmarks must include.
    pub(super) fn store_kind(&self, key: &StreamKey, kind: &str) {
        if !kind.is_empty() && builtin(key).is_none() {
            self.mirror.cache_put(&kind_key(key), kind.as_bytes());
        }
    }

    fn kind(&self, key: &StreamKey) -> String {
        let stored_kind =
            || Some(String::from_utf8_lossy(&self.mirror.cache_get(&kind_key(key))?).into_owned());
        let kind_from_objects = || {
            let streams = self.streams_of(key, |_| true);
            streams
                .iter()
                .find_map(|stream| wire::kind_of(&stream.snapshot()?.objects.first()?.bytes))
        };
        let builtin_kind = builtin(key).map(|resource| resource.kind.to_owned());
        builtin_kind
            .or_else(stored_kind)
            .or_else(kind_from_objects)
            .unwrap_or_default()
    }
}

impl ResponseRenderer {
    /// An object as the client may see it; `None` if a filter hides it.
    pub(super) fn filter(&self, object: &Object) -> Option<Bytes> {
        self.apply_filters(&self.topology, object)
    }

    /// Filters an object with an earlier topology, to find out what the client last received. Returns `None` if the
    /// object was hidden, or if the client's copy may be stale.
    pub(super) fn filter_with(&self, topology: &Topology, object: &Object) -> Option<Bytes> {
        (!topology.may_be_stale(&object.bytes)).then(|| self.apply_filters(topology, object))?
    }

    fn apply_filters(&self, topology: &Topology, object: &Object) -> Option<Bytes> {
        let node = &self.proxy.inputs.node.borrow();
        match self
            .filters
            .apply(node, topology, &object.namespace, &object.name, &object.bytes)
        {
            Outcome::Unchanged => Some(object.bytes.clone()),
            Outcome::Changed(json) => Some(json.into()),
            Outcome::Hidden => None,
        }
    }

    /// Whether the proxy can present the resource just as the cloud would. It may lack a CRD's printer columns.
    pub(super) fn can_render_locally(&self) -> bool {
        self.accepted.form != Form::Table || builtin(&self.collection).is_some()
    }

    fn is_plain_json(&self) -> bool {
        (self.accepted.encoding, self.accepted.form) == (Encoding::Json, Form::Object)
    }

    fn api_version(&self) -> String {
        join_api_version(&self.collection.group, &self.collection.version)
    }

    fn to_requested_form(&self, object: Value) -> Value {
        match (self.accepted.form, &self.table) {
            (Form::Table, Some(table)) => self.with_cloud_columns(table.object(object)),
            (Form::Metadata, _) => partial_metadata(&object),
            (Form::Object | Form::Table, _) => object,
        }
    }

    /// Substitutes the cloud's stored column definitions if the column names match. kubectl reprints the header when
    /// the definitions differ between a list and its watch.
    fn with_cloud_columns(&self, mut table: Value) -> Value {
        let names = |columns: &Value| {
            Some(Vec::from_iter(
                columns.as_array()?.iter().map(|column| column["name"].clone()),
            ))
        };
        if let Some(local_names) = names(&table["columnDefinitions"])
            && let Some(stored) = self.proxy.mirror.cache_get(&columns_key(&self.collection))
            && let cloud_columns = parse(&stored)
            && names(&cloud_columns) == Some(local_names)
        {
            table["columnDefinitions"] = cloud_columns;
        }
        table
    }

    fn encode(&self, value: &Value) -> Result<Bytes, ApiError> {
        respond::encode(self.accepted.encoding, &self.accepted.in_version(value))
    }

    pub(super) fn object(&self, status: StatusCode, json: Bytes) -> ProxyResult {
        let filtered = (!self.filters.is_empty()).then(|| {
            self.filters
                .apply_to_body(&self.proxy.inputs.node.borrow(), &self.topology, &json)
        });
        let json = filtered.flatten().map_or(json, Bytes::from);
        let body = if self.is_plain_json() {
            json
        } else {
            self.encode(&self.to_requested_form(parse(&json)))?
        };
        Ok(respond::bytes(
            status,
            self.accepted.encoding.content_type(),
            body,
        ))
    }

    /// Converts the cloud's single-object response, preserving the status and headers.
    pub(super) fn forwarded_object(&self, response: Response<Bytes>) -> ProxyResult {
        if !response.status().is_success() {
            return Ok(response.map(Body::from));
        }
        let (mut head, json) = response.into_parts();
        let converted = self.object(head.status, json)?;
        head.headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static(self.accepted.encoding.content_type()),
        );
        Ok(Response::from_parts(head, converted.into_body()))
    }

    /// Trims the row objects of the cloud's Table, which was requested with whole objects, to the client's
    /// `includeObject`.
    pub(super) fn forwarded_table(&self, response: Response<Bytes>) -> Response<Body> {
        response.map(|body| {
            let mut table = parse(&body);
            let Some(rows) = table.get_mut("rows").and_then(Value::as_array_mut) else {
                return body.into();
            };
            for object in rows.iter_mut().filter_map(|row| row.get_mut("object")) {
                match self.include {
                    IncludeObject::None => *object = Value::Null,
                    IncludeObject::Metadata => {
                        *object = self.accepted.in_version(&partial_metadata(object)).into_owned()
                    }
                    IncludeObject::Object => {}
                }
            }
            let columns = table["columnDefinitions"].to_string();
            self.proxy
                .mirror
                .cache_put(&columns_key(&self.collection), columns.as_bytes());
            table.to_string().into()
        })
    }

    /// Whether the cloud's JSON list can be passed to the client unchanged.
    pub(super) fn can_pass_list_through(&self) -> bool {
        self.is_plain_json() && self.filters.is_empty()
    }

    /// The response for a list. JSON is produced only as fast as the client reads it.
    pub(super) fn list(self, objects: Vec<Arc<Object>>, metadata: Value) -> ProxyResult {
        let (api_version, kind) = match self.accepted.form {
            Form::Metadata => (META_API_VERSION.to_owned(), "PartialObjectMetadata".to_owned()),
            Form::Object | Form::Table => (self.api_version(), self.proxy.kind(&self.collection)),
        };
        let list = json!({"kind": format!("{kind}List"), "apiVersion": api_version, "metadata": metadata});
        let content_type = self.accepted.encoding.content_type();
        if self.is_plain_json() {
            let mut head = list.to_string();
            head.replace_range(head.len() - 1.., r#","items":["#);
            let items = objects
                .into_iter()
                .filter_map(move |object| self.filter(&object))
                .enumerate();
            let items = items
                .flat_map(|(index, json)| [Bytes::from_static(if index == 0 { b"" } else { b"," }), json]);
            let parts = [Bytes::from(head)]
                .into_iter()
                .chain(items)
                .chain([Bytes::from_static(b"]}\n")]);
            return Ok(respond::parts(content_type, parts, &HeaderMap::new()));
        }
        let encode = || self.encode_list(list, &objects);
        let body = if objects.len() > MAX_INLINE_OBJECTS {
            kube_http::bulk::run_blocking(encode)
        } else {
            encode()
        }?;
        Ok(respond::bytes(StatusCode::OK, content_type, body))
    }

    /// Encodes a list, parsing one object at a time where possible, because parsed JSON takes many times its encoded
    /// size.
    fn encode_list(&self, mut list: Value, objects: &[Arc<Object>]) -> Result<Bytes, ApiError> {
        let items = objects
            .iter()
            .filter_map(|object| self.filter(object))
            .map(|json| parse(&json));
        match (&self.table, self.accepted.encoding) {
            (Some(table), _) => {
                let mut table_json = table.list(Vec::new(), list["metadata"].take());
                let rows = items.map(|item| table.object(item)["rows"][0].take());
                table_json["rows"] = rows.collect();
                self.encode(&table_json)
            }
            (None, Encoding::Protobuf) => {
                codec::protobuf::encode_list(&list, items.map(|item| self.to_requested_form(item)))
                    .map_err(respond::unencodable)
            }
            (None, Encoding::Json | Encoding::Yaml) => {
                list["items"] = items.map(|item| self.to_requested_form(item)).collect();
                self.encode(&list)
            }
        }
    }

    /// The watch event for a change, if the client's scope includes the object before or after it.
    pub(super) fn change_event(&self, scope: &Scope, change: &Change) -> Option<Bytes> {
        let object = &change.object;
        let selects = |json: &[u8]| scope.matches(&object.namespace, &object.name, json);
        let event = match (&change.kind, selects(&object.bytes)) {
            (ChangeKind::Added, true) => "ADDED",
            (ChangeKind::Modified { previous }, true) if !selects(previous) => "ADDED",
            (ChangeKind::Modified { .. }, true) => "MODIFIED",
            (ChangeKind::Modified { previous }, false) if selects(previous) => "DELETED",
            (ChangeKind::Deleted, true) => "DELETED",
            (ChangeKind::Added | ChangeKind::Modified { .. } | ChangeKind::Deleted, false) => return None,
        };
        let (event, json) = self
            .filter(object)
            .map_or_else(|| ("DELETED", object.bytes.clone()), |json| (event, json));
        if (self.accepted.encoding, self.accepted.form) == (Encoding::Protobuf, Form::Object)
            && json.as_ptr() == object.bytes.as_ptr()
            && let Some(encoded) = change
                .protobuf
                // Copy the bytes to drop spare capacity.
                .get_or_init(|| {
                    Some(Bytes::copy_from_slice(
                        &codec::protobuf::encode(&parse(&json)).ok()?,
                    ))
                })
        {
            return Some(codec::protobuf::watch_frame(event, encoded));
        }
        Some(self.event(event, &json))
    }

    /// A watch event for an object that is filtered already.
    pub(super) fn event(&self, event: &str, json: &[u8]) -> Bytes {
        if self.is_plain_json() {
            json_watch_event(event, json)
        } else {
            watch_event(&self.accepted, event, &self.to_requested_form(parse(json)))
        }
    }

    /// A bookmark. `initial_end` marks the end of a streaming list.
    pub(super) fn bookmark(&self, version: u64, initial_end: bool) -> Bytes {
        if let Some(table) = &self.table {
            return table.bookmark(&version.to_string(), initial_end);
        }
        let mut metadata = json!({"resourceVersion": version.to_string()});
        if initial_end {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let kind = self.proxy.kind(&self.collection);
        watch_event(
            &self.accepted,
            "BOOKMARK",
            &self.to_requested_form(
                json!({"kind": kind, "apiVersion": self.api_version(), "metadata": metadata}),
            ),
        )
    }

    /// Encodes the `ERROR` event that ends a watch.
    pub(super) fn error_event(&self, error: &ApiError) -> Bytes {
        watch_event(&self.accepted, "ERROR", &error.to_value())
    }
}
