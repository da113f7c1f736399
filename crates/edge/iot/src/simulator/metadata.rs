//! The simulator's core-metadata.

use std::hash::BuildHasher as _;

use bytes::Bytes;
use http::Request;
use iot_plan::Kind;
use machinery::json::{items, list};
use serde_json::{Value, json};

use super::{ErrorResponse, HandlerResult, State, envelope, error_envelope, success_response, text};

/// EdgeX's `MaxResultCount`.
const MAX_PAGE_SIZE: usize = 1024;
const DEFAULT_PAGE_SIZE: i64 = 20;

pub(super) fn route(state: &mut State, segments: &[&str], request: &Request<Bytes>) -> Option<HandlerResult> {
    let (kind, rest) = segments.split_first()?;
    let kind = Kind::from_path_segment(kind)?;
    let update = if kind == Kind::Profile { "PUT" } else { "PATCH" };
    Some(match (request.method().as_str(), rest) {
        ("GET", ["all"]) => state.list_page(kind, request.uri().query().unwrap_or_default()),
        ("GET", ["name", name]) => state
            .get(kind, name)
            .map(|it| success_response(json!({kind.json_field(): it}))),
        ("DELETE", ["name", name]) => state.delete(kind, name),
        (method, []) if method == "POST" || method == update => {
            state.write_batch(kind, method, request.body())
        }
        _ => return None,
    })
}

/// Returns the first field that fails EdgeX's validation. For a patch, only the present fields are checked.
fn invalid_field(kind: Kind, object: &Value, is_patch: bool) -> Option<&'static str> {
    let is_non_blank = |it: &Value| !text(it).trim().is_empty();
    let has_valid_read_write = |it: &Value| ["R", "W", "RW", "WR"].contains(&text(&it["readWrite"]));
    let is_valid = |field: &str, value: &Value| match field {
        "adminState" => ["LOCKED", "UNLOCKED"].contains(&text(value)),
        "operatingState" => ["UP", "DOWN", "UNKNOWN"].contains(&text(value)),
        "protocols" => value.as_object().is_some_and(|it| !it.is_empty()),
        "baseAddress" => text(value).contains(':'),
        "deviceResources" => list(value).iter().all(|resource| {
            is_non_blank(&resource["name"])
                && is_non_blank(&resource["properties"]["valueType"])
                && has_valid_read_write(&resource["properties"])
        }),
        "deviceCommands" => list(value).iter().all(|command| {
            let operations = list(&command["resourceOperations"]);
            let exists = |operation: &Value| {
                items(&object["deviceResources"])
                    .any(|resource| resource["name"] == operation["deviceResource"])
            };
            is_non_blank(&command["name"])
                && has_valid_read_write(command)
                && !operations.is_empty()
                && operations.iter().all(exists)
        }),
        _ => is_non_blank(value),
    };
    let fields: &[&'static str] = match kind {
        Kind::Profile => &["name", "deviceResources", "deviceCommands"],
        Kind::Service => &["name", "baseAddress", "adminState"],
        Kind::Device => &[
            "name",
            "serviceName",
            "profileName",
            "adminState",
            "operatingState",
            "protocols",
        ],
    };
    let mut checked = fields
        .iter()
        .copied()
        .filter(|field| !is_patch || *field == "name" || !object[field].is_null());
    checked.find(|field| !is_valid(field, &object[field]))
}

impl State {
    fn list_page(&self, kind: Kind, query: &str) -> HandlerResult {
        let number = |name: &str, default: i64| {
            let value = query
                .split('&')
                .find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            value.map_or(Some(default), |it| it.parse().ok())
        };
        let limit = number("limit", DEFAULT_PAGE_SIZE).and_then(|requested| {
            if requested == -1 {
                Some(MAX_PAGE_SIZE)
            } else {
                requested.try_into().ok()
            }
        });
        let offset = number("offset", 0).and_then(|it| usize::try_from(it).ok());
        let (Some(limit @ ..=MAX_PAGE_SIZE), Some(offset)) = (limit, offset) else {
            return Err((
                400,
                format!("offset must be 0 or more, and limit from -1 to {MAX_PAGE_SIZE}"),
            ));
        };
        let objects = &self.objects[kind as usize];
        if offset > objects.len() {
            return Err((416, format!("offset {offset} is past the end")));
        }
        let items = Vec::from_iter(objects.values().skip(offset).take(limit).map(String::as_str)).join(",");
        let (total, field) = (objects.len(), kind.json_field());
        Ok((
            200,
            format!(r#"{{"apiVersion":"v3","statusCode":200,"totalCount":{total},"{field}s":[{items}]}}"#),
        ))
    }

    fn write_batch(&mut self, kind: Kind, method: &str, body: &[u8]) -> HandlerResult {
        let items: Vec<Value> = serde_json::from_slice(body).map_err(|error| (400, error.to_string()))?;
        // One invalid item fails the whole batch.
        if let Some(field) = items
            .iter()
            .find_map(|it| invalid_field(kind, &it[kind.json_field()], method == "PATCH"))
        {
            return Err((400, format!("the field {field} is not valid")));
        }
        let results = items.iter().map(|item| {
            let object = item[kind.json_field()].clone();
            let result = if method == "POST" {
                self.create(kind, object)
            } else {
                self.update(kind, object)
            };
            result.unwrap_or_else(error_envelope)
        });
        Ok((207, results.collect::<Value>().to_string()))
    }

    pub(super) fn create(&mut self, kind: Kind, mut object: Value) -> Result<Value, ErrorResponse> {
        if self.objects[kind as usize].contains_key(text(&object["name"])) {
            return Err((
                409,
                format!("{} {} already exists", kind.path_segment(), object["name"]),
            ));
        }
        let random = self.id_hasher.hash_one(self.write_count) >> 32;
        let id = format!("{random:08x}-0000-4000-8000-{:012x}", self.write_count);
        object["id"] = json!(id);
        self.store(kind, object)?;
        Ok(envelope(201, json!({"id": id})))
    }

    fn update(&mut self, kind: Kind, changes: Value) -> Result<Value, ErrorResponse> {
        let mut object = self.get(kind, text(&changes["name"]))?;
        if changes.get("id").is_some_and(|id| *id != object["id"]) {
            return Err((400, "the id belongs to another object".to_owned()));
        }
        if kind == Kind::Profile {
            object = json!({"id": object["id"]});
        }
        for (field, value) in machinery::json::entries(&changes).filter(|(_, value)| !value.is_null()) {
            object[field] = value.clone();
        }
        self.store(kind, object)?;
        Ok(envelope(200, json!({})))
    }

    fn store(&mut self, kind: Kind, mut object: Value) -> Result<(), ErrorResponse> {
        if kind == Kind::Device {
            self.get(Kind::Service, text(&object["serviceName"]))
                .map_err(|(_, message)| (400, message))?;
            self.get(Kind::Profile, text(&object["profileName"]))?;
        }
        self.write_count += 1;
        object["modified"] = json!(self.write_count);
        self.objects[kind as usize].insert(text(&object["name"]).to_owned(), object.to_string());
        Ok(())
    }

    fn delete(&mut self, kind: Kind, name: &str) -> HandlerResult {
        self.get(kind, name)?;
        if kind == Kind::Device {
            self.values.remove(name);
        } else {
            let (field, mut devices) = (
                format!("{}Name", kind.json_field()),
                self.objects[Kind::Device as usize].keys(),
            );
            if devices.any(|device| self.get(Kind::Device, device).is_ok_and(|it| it[&field] == name)) {
                return Err((
                    409,
                    format!("{} {name:?} is in use by a device", kind.path_segment()),
                ));
            }
        }
        self.objects[kind as usize].remove(name);
        Ok(success_response(json!({})))
    }
}
