//! Objects, lists and watch events in the form that a client accepts: whole, as metadata, or as a Table.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clock::Env;
use machinery::ApiError;
use serde_json::{Value, json};

use crate::negotiate::{Accepted, Encoding, Form};
use crate::query::Query;
use crate::resource::Descriptor;
use crate::table::{self, IncludeObject, Subject};
use crate::{respond, validation};

/// Computes a cell from an object.
pub type Cell = fn(&Value) -> Value;

/// Writes the objects of one resource for one request.
#[derive(Debug)]
pub struct Presenter {
    resource: Arc<Descriptor>,
    subject: Subject,
    accepted: Accepted,
    include: IncludeObject,
    env: Env,
    first_column: Option<(&'static str, Cell)>,
    /// Only the first Table of a watch names its columns.
    sent_columns: AtomicBool,
}

impl Presenter {
    /// For a request with this query.
    ///
    /// # Errors
    /// 400 if a Table is wanted with an unknown `includeObject`.
    pub fn new(
        resource: Arc<Descriptor>,
        subject: Subject,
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
            subject,
            accepted,
            include,
            env,
            first_column: None,
            sent_columns: AtomicBool::new(false),
        })
    }

    /// With a column of text before those of the kind.
    pub fn with_first_column(self, name: &'static str, cell: Cell) -> Self {
        Self {
            first_column: Some((name, cell)),
            ..self
        }
    }

    /// One object.
    pub fn object(&self, object: Value) -> Value {
        match self.accepted.form {
            Form::Object => object,
            Form::Metadata => partial(&object),
            Form::Table => {
                let metadata = version_of(&object);
                self.table(vec![object], metadata)
            }
        }
    }

    /// A `Scale`.
    pub fn scale(&self, scale: Value) -> Value {
        if self.accepted.form != Form::Table {
            return self.object(scale);
        }
        let metadata = version_of(&scale);
        table::scale(scale, metadata, self.include, self.env.now())
    }

    /// A list, with its `ListMeta`.
    pub fn list(&self, items: Vec<Value>, metadata: Value) -> Value {
        let (api_version, kind, items) = match self.accepted.form {
            Form::Table => return self.table(items, metadata),
            Form::Metadata => (
                "meta.k8s.io/v1",
                "PartialObjectMetadataList",
                items.iter().map(partial).collect(),
            ),
            Form::Object => (&*self.resource.api_version, &*self.resource.list_kind, items),
        };
        let mut list = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
        list["items"] = Value::Array(items);
        list
    }

    fn table(&self, items: Vec<Value>, metadata: Value) -> Value {
        let Some((name, cell)) = self.first_column else {
            return self.table_of_kind(items, metadata);
        };
        let cells: Vec<Value> = items.iter().map(cell).collect();
        let mut table = self.table_of_kind(items, metadata);
        let prepend = |list: &mut Value, value| list.as_array_mut().map(|list| list.insert(0, value));
        let column = json!({"name": name, "type": "string", "format": "", "description": "", "priority": 0});
        prepend(&mut table["columnDefinitions"], column);
        for (row, cell) in table["rows"].as_array_mut().into_iter().flatten().zip(cells) {
            prepend(&mut row["cells"], cell);
        }
        table
    }

    fn table_of_kind(&self, items: Vec<Value>, metadata: Value) -> Value {
        let (resource, include, now) = (&*self.resource, self.include, self.env.now());
        let with_columns = !self.sent_columns.swap(true, Ordering::Relaxed);
        match self.subject {
            Subject::Objects => table::table(resource, items, metadata, include, now, with_columns),
            // The cells show defaults, as a cluster's would; the objects in the rows are as written.
            Subject::Templates => {
                let defaulted = items.iter().map(|item| validation::defaulted(resource, item));
                let mut table = table::templates(resource, defaulted, metadata, include, now, with_columns);
                for (row, item) in table["rows"].as_array_mut().into_iter().flatten().zip(items) {
                    match include {
                        IncludeObject::None => {}
                        IncludeObject::Metadata => row["object"] = partial(&item),
                        IncludeObject::Object => row["object"] = item,
                    }
                }
                table
            }
        }
    }

    /// The frame of a watch event: `ADDED`, `MODIFIED` or `DELETED`.
    pub fn event(&self, event_type: &str, object: Value) -> Bytes {
        self.frame(event_type, &self.object(object))
    }

    /// The frame of a bookmark. `initial_end` marks the end of the initial events of a streaming list.
    pub fn bookmark(&self, resource_version: &str, initial_end: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": resource_version, "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let bookmark = match self.accepted.form {
            Form::Object => json!({
                "kind": &*self.resource.kind, "apiVersion": &*self.resource.api_version, "metadata": metadata,
            }),
            Form::Metadata => partial(&json!({"metadata": metadata})),
            Form::Table => table::bookmark(&metadata),
        };
        self.frame("BOOKMARK", &bookmark)
    }

    /// The last frame of a watch that cannot go on.
    pub fn failure(&self, error: &ApiError) -> Bytes {
        self.frame("ERROR", &error.to_value())
    }

    fn frame(&self, event_type: &str, value: &Value) -> Bytes {
        let value = &*self.accepted.in_version(value);
        match self.accepted.encoding {
            Encoding::Json | Encoding::Yaml => json_frame(event_type, value.to_string().as_bytes()),
            Encoding::Protobuf => codec::protobuf::encode_watch_event(event_type, value)
                .or_else(|error| {
                    codec::protobuf::encode_watch_event("ERROR", &respond::unencodable(error).to_value())
                })
                .unwrap_or_default(),
        }
    }
}

fn version_of(object: &Value) -> Value {
    json!({"resourceVersion": object["metadata"]["resourceVersion"]})
}

/// An object's metadata as `PartialObjectMetadata`.
pub fn partial(object: &Value) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": object["metadata"]})
}

/// The frame of a watch event about an object that is JSON already.
pub fn json_frame(event_type: &str, json: &[u8]) -> Bytes {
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
