//! Encodes objects, lists and watch events in the negotiated form: complete, metadata only, or as a Table.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clock::Env;
use machinery::ApiError;
use serde_json::{Value, json};

use crate::negotiate::{Accepted, Encoding, Form};
use crate::query::Query;
use crate::resource::Descriptor;
use crate::table::{self, IncludeObject, RowKind};
use crate::{respond, validation};

/// Computes a cell from an object.
pub type Cell = fn(&Value) -> Value;

/// Presents the objects of one resource for one request.
#[derive(Debug)]
pub struct Presenter {
    resource: Arc<Descriptor>,
    row_kind: RowKind,
    accepted: Accepted,
    include: IncludeObject,
    env: Env,
    first_column: Option<(&'static str, Cell)>,
    /// Only the first Table of a watch has column definitions.
    sent_columns: AtomicBool,
}

impl Presenter {
    /// # Errors
    /// 400 if a Table is requested with an unknown `includeObject`.
    pub fn new(
        resource: Arc<Descriptor>,
        row_kind: RowKind,
        accepted: Accepted,
        query: &Query,
        env: Env,
    ) -> Result<Self, ApiError> {
        let include = match accepted.form {
            Form::Table => IncludeObject::from_query(query)?,
            Form::Object | Form::Metadata => IncludeObject::Metadata,
        };
        Ok(Self {
            resource,
            row_kind,
            accepted,
            include,
            env,
            first_column: None,
            // kube-apiserver reads the undocumented `-` as `TableOptions.NoHeaders`.
            sent_columns: AtomicBool::new(query.is_on("-")),
        })
    }

    /// Adds a string column before the kind's columns.
    pub fn with_first_column(self, name: &'static str, cell: Cell) -> Self {
        Self {
            first_column: Some((name, cell)),
            ..self
        }
    }

    pub fn object(&self, object: Value) -> Value {
        match self.accepted.form {
            Form::Object => object,
            Form::Metadata => partial_metadata(&object),
            Form::Table => {
                let metadata = list_metadata(&object);
                self.table(vec![object], metadata)
            }
        }
    }

    pub fn scale(&self, scale: Value) -> Value {
        if self.accepted.form != Form::Table {
            return self.object(scale);
        }
        let metadata = list_metadata(&scale);
        table::scale(scale, metadata, self.include, self.env.now())
    }

    /// `metadata` is the `ListMeta`.
    pub fn list(&self, items: Vec<Value>, metadata: Value) -> Value {
        let (api_version, kind, items) = match self.accepted.form {
            Form::Table => return self.table(items, metadata),
            Form::Metadata => (
                "meta.k8s.io/v1",
                "PartialObjectMetadataList",
                items.iter().map(partial_metadata).collect(),
            ),
            Form::Object => (&*self.resource.api_version, &*self.resource.list_kind, items),
        };
        let mut list = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
        list["items"] = Value::Array(items);
        list
    }

    fn table(&self, items: Vec<Value>, metadata: Value) -> Value {
        let Some((name, cell)) = self.first_column else {
            return self.kind_table(items, metadata);
        };
        let cells: Vec<Value> = items.iter().map(cell).collect();
        let mut table = self.kind_table(items, metadata);
        let prepend = |list: &mut Value, value| list.as_array_mut().map(|list| list.insert(0, value));
        let column = json!({"name": name, "type": "string", "format": "", "description": "", "priority": 0});
        prepend(&mut table["columnDefinitions"], column);
        for (row, cell) in table["rows"].as_array_mut().into_iter().flatten().zip(cells) {
            prepend(&mut row["cells"], cell);
        }
        table
    }

    fn kind_table(&self, items: Vec<Value>, metadata: Value) -> Value {
        let (resource, include, now) = (&*self.resource, self.include, self.env.now());
        let with_columns = !self.sent_columns.swap(true, Ordering::Relaxed);
        match self.row_kind {
            RowKind::Objects => table::table(resource, items, metadata, include, now, with_columns),
            // Cells show defaults, as in a cluster; the objects in the rows are not defaulted.
            RowKind::Templates => {
                let defaulted = items.iter().map(|item| validation::defaulted(resource, item));
                let mut table =
                    table::template_table(resource, defaulted, metadata, include, now, with_columns);
                for (row, item) in table["rows"].as_array_mut().into_iter().flatten().zip(items) {
                    match include {
                        IncludeObject::None => {}
                        IncludeObject::Metadata => row["object"] = partial_metadata(&item),
                        IncludeObject::Object => row["object"] = item,
                    }
                }
                table
            }
        }
    }

    /// Encodes an `ADDED`, `MODIFIED` or `DELETED` event.
    pub fn event(&self, event_type: &str, object: Value) -> Bytes {
        watch_event(&self.accepted, event_type, &self.object(object))
    }

    /// Encodes a bookmark. `initial_end` marks the end of a streaming list's initial events.
    pub fn bookmark(&self, resource_version: &str, initial_end: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": resource_version, "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let bookmark = match self.accepted.form {
            Form::Object => json!({
                "kind": &*self.resource.kind, "apiVersion": &*self.resource.api_version, "metadata": metadata,
            }),
            Form::Metadata => partial_metadata(&json!({"metadata": metadata})),
            Form::Table => table::bookmark(&metadata),
        };
        watch_event(&self.accepted, "BOOKMARK", &bookmark)
    }

    /// Encodes the `ERROR` event that ends a watch.
    pub fn error_event(&self, error: &ApiError) -> Bytes {
        watch_event(&self.accepted, "ERROR", &error.to_value())
    }
}

fn list_metadata(object: &Value) -> Value {
    json!({"resourceVersion": object["metadata"]["resourceVersion"]})
}

pub fn partial_metadata(object: &Value) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": object["metadata"]})
}

/// Encodes a watch event for an object that is already serialized.
pub fn json_watch_event(event_type: &str, json: &[u8]) -> Bytes {
    [
        b"{\"type\":\"",
        event_type.as_bytes(),
        b"\",\"object\":",
        json,
        b"}\n",
    ]
    .concat()
    .into()
}

/// Encodes a watch event in the negotiated version and encoding.
pub fn watch_event(accepted: &Accepted, event_type: &str, value: &Value) -> Bytes {
    let value = &*accepted.in_version(value);
    match accepted.encoding {
        Encoding::Json | Encoding::Yaml => json_watch_event(event_type, value.to_string().as_bytes()),
        Encoding::Protobuf => codec::protobuf::encode_watch_event(event_type, value)
            .or_else(|error| {
                codec::protobuf::encode_watch_event("ERROR", &respond::unencodable(error).to_value())
            })
            .unwrap_or_default(),
    }
}
