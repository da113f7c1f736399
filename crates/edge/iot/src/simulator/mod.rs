//! An in-memory EdgeX, for trials, tests and benchmarks: the part of core-metadata's and core-command's API that the
//! dock uses, with EdgeX 3.1's status codes. Reading a device property returns the last value written to it.

mod command;
mod metadata;

use std::collections::BTreeMap;
use std::hash::RandomState;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clock::MutexExt as _;
use http::{Request, Response, StatusCode};
use iot_plan::Kind;
use kube_http::plain::respond;
use machinery::json::text;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

/// The maximum request body size, in bytes.
pub const BODY_LIMIT: usize = 4 << 20;

/// A simulated EdgeX. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Simulator {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The objects by kind and name.
    objects: [BTreeMap<String, String>; 3],
    /// The device values by device and resource.
    values: BTreeMap<String, BTreeMap<String, String>>,
    /// Counts writes, for ids and `modified`.
    write_count: u64,
    /// Randomizes ids, so that they are unique across simulators, as real EdgeX ids are.
    id_hasher: RandomState,
}

/// A status code and a message.
type ErrorResponse = (u16, String);

impl Simulator {
    /// Creates a simulator with the service `device-virtual`, a profile `Thermostat`, and devices numbered from
    /// `Thermostat-1`.
    pub fn with_thermostats(count: usize) -> Self {
        let resource = |name: &str, kind: &str, access: &str, default: &str| json!({"name": name, "properties": {"valueType": kind, "readWrite": access, "defaultValue": default}});
        let profile = json!({"name": "Thermostat", "manufacturer": "Example", "model": "T1", "deviceResources": [
            resource("Temperature", "Float32", "R", "19.5"),
            resource("Setpoint", "Float32", "RW", "20"),
            resource("FanSpeed", "Uint8", "RW", "1"),
        ]});
        let service = json!({"name": "device-virtual", "baseAddress": "http://edgex-device-virtual:59900", "adminState": "UNLOCKED"});
        let devices = (1..=count).map(|number| {
            json!({
                "name": format!("Thermostat-{number}"), "description": "A simulated thermostat", "labels": ["simulated"],
                "serviceName": "device-virtual", "profileName": "Thermostat", "adminState": "UNLOCKED",
                "operatingState": "UP", "protocols": {"other": {"Address": format!("thermostat-{number}"), "Port": 300}},
            })
        });
        let mut state = State::default();
        let all = [(Kind::Profile, profile), (Kind::Service, service)].into_iter();
        for (kind, object) in all.chain(devices.map(|device| (Kind::Device, device))) {
            state
                .create(kind, object)
                .expect("names are unique, and the profile and service exist");
        }
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    pub fn metadata(&self, request: &Request<Bytes>) -> Response<Bytes> {
        self.handle(request, metadata::route)
    }

    pub fn command(&self, request: &Request<Bytes>) -> Response<Bytes> {
        self.handle(request, command::route)
    }

    fn handle(&self, request: &Request<Bytes>, route: Route) -> Response<Bytes> {
        let path = request.uri().path().strip_prefix("/api/v3/").unwrap_or_default();
        let decoded = Vec::from_iter(
            path.split('/')
                .map(|it| percent_decode_str(it).decode_utf8_lossy()),
        );
        let segments = Vec::from_iter(decoded.iter().map(|it| &**it));
        let result = match segments.as_slice() {
            ["ping"] => Some(Ok(success_response(json!({"serviceName": "simulator"})))),
            segments => route(&mut self.state.locked(), segments, request),
        };
        let (code, body) = match result {
            Some(Ok(result)) => result,
            Some(Err((code, message))) => (code, error_envelope((code, message)).to_string()),
            None => (404, json!({"message": "Not Found"}).to_string()),
        };
        respond(
            StatusCode::from_u16(code).unwrap_or_default(),
            "application/json",
            body,
        )
    }
}

/// A status code and a body.
type HandlerResult = Result<(u16, String), ErrorResponse>;
/// A request handler, which returns `None` for an unknown path.
type Route = fn(&mut State, &[&str], &Request<Bytes>) -> Option<HandlerResult>;

fn envelope(code: u16, mut fields: Value) -> Value {
    fields["apiVersion"] = json!("v3");
    fields["statusCode"] = json!(code);
    fields
}

fn success_response(fields: Value) -> (u16, String) {
    (200, envelope(200, fields).to_string())
}

fn error_envelope((code, message): ErrorResponse) -> Value {
    envelope(code, json!({"message": message}))
}

impl State {
    fn get(&self, kind: Kind, name: &str) -> Result<Value, ErrorResponse> {
        let object = self.objects[kind as usize]
            .get(name)
            .and_then(|it| serde_json::from_str(it).ok());
        object.ok_or_else(|| (404, format!("{} {name:?} does not exist", kind.path_segment())))
    }
}
