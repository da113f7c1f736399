//! The simulator's core-command, and the devices behind it.

use bytes::Bytes;
use http::{Method, Request};
use iot_plan::Kind;
use iot_plan::value::{as_text, parse_bool};
use machinery::json::{items, list};
use serde_json::{Value, json};

use super::{ErrorResponse, HandlerResult, State, success_response, text};

/// A resource or a command of a profile.
struct Command<'a> {
    name: &'a str,
    /// `R` if the command can be read, `W` if it can be written, or both.
    access: &'a str,
    resources: Vec<&'a Value>,
}

pub(super) fn route(state: &mut State, segments: &[&str], request: &Request<Bytes>) -> Option<HandlerResult> {
    match (request.method().as_str(), segments) {
        ("GET", ["device", "name", device]) => Some(state.list_commands(device)),
        ("GET" | "PUT", ["device", "name", device, command]) => {
            Some(state.execute_command(device, command, request))
        }
        _ => None,
    }
}

fn commands(profile: &Value) -> Vec<Command<'_>> {
    let resources = list(&profile["deviceResources"]);
    let is_visible = |it: &&Value| it["isHidden"] != true;
    let resource_commands = resources.iter().filter(is_visible).map(|resource| Command {
        name: text(&resource["name"]),
        access: text(&resource["properties"]["readWrite"]),
        resources: vec![resource],
    });
    let resource = |operation: &Value| {
        resources
            .iter()
            .find(|it| it["name"] == operation["deviceResource"])
    };
    let combined = items(&profile["deviceCommands"])
        .filter(is_visible)
        .map(|command| Command {
            name: text(&command["name"]),
            access: text(&command["readWrite"]),
            resources: items(&command["resourceOperations"])
                .filter_map(resource)
                .collect(),
        });
    combined.chain(resource_commands).collect()
}

fn value_type(resource: &Value) -> &str {
    text(&resource["properties"]["valueType"])
}

/// Formats a value as a reading. Returns `None` if it is not of the given type.
fn format_reading(value_type: &str, value: &str) -> Option<String> {
    // Go's `%e`, with a sign and two digits in the exponent.
    let scientific = |number: f64| {
        let text = format!("{number:.6e}");
        let (mantissa, exponent) = text.split_once('e')?;
        Some(format!("{mantissa}e{:+03}", exponent.parse::<i32>().ok()?))
    };
    let bits = |prefix| {
        value_type
            .strip_prefix(prefix)?
            .parse::<u32>()
            .ok()
            .filter(|it| (8..=64).contains(it))
    };
    let integer_within = |range: std::ops::Range<i128>| {
        value
            .parse()
            .ok()
            .filter(|it| range.contains(it))
            .map(|it| it.to_string())
    };
    match (value_type, bits("Int"), bits("Uint")) {
        ("Bool", ..) => parse_bool(value).map(|it| it.to_string()),
        ("Float32", ..) => scientific(value.parse::<f32>().ok()?.into()),
        ("Float64", ..) => scientific(value.parse().ok()?),
        (_, Some(bits), _) => integer_within(-(1 << (bits - 1))..1 << (bits - 1)),
        (_, _, Some(bits)) => integer_within(0..1 << bits),
        _ => Some(value.to_owned()),
    }
}

impl State {
    fn device_and_profile(&self, device: &str) -> Result<(Value, Value), ErrorResponse> {
        let device = self.get(Kind::Device, device)?;
        let profile = self.get(Kind::Profile, text(&device["profileName"]))?;
        Ok((device, profile))
    }

    fn list_commands(&self, device: &str) -> HandlerResult {
        let (_, profile) = self.device_and_profile(device)?;
        let entries = commands(&profile).into_iter().map(|command| {
            let parameters = command.resources.iter().map(|it| json!({"resourceName": it["name"], "valueType": value_type(it)}));
            json!({
                "name": command.name, "get": command.access.contains('R'), "set": command.access.contains('W'),
                "url": "http://edgex-core-command:59882", "path": format!("/api/v3/device/name/{device}/{}", command.name),
                "parameters": parameters.collect::<Value>(),
            })
        });
        let device_commands = json!({"deviceName": device, "profileName": profile["name"], "coreCommands": entries.collect::<Value>()});
        Ok(success_response(json!({"deviceCoreCommand": device_commands})))
    }

    fn execute_command(&mut self, name: &str, command: &str, request: &Request<Bytes>) -> HandlerResult {
        let (device, profile) = self.device_and_profile(name)?;
        let matching = commands(&profile).into_iter().find(|it| it.name == command);
        let Command {
            access, resources, ..
        } = matching.ok_or_else(|| (404, format!("command {command:?} does not exist")))?;
        if device["adminState"] == "LOCKED" || device["operatingState"] == "DOWN" {
            return Err((423, format!("device {name:?} is locked or down")));
        }
        let is_read = request.method() == Method::GET;
        if !access.contains(if is_read { 'R' } else { 'W' }) {
            return Err((405, format!("command {command:?} has the access {access}")));
        }
        if is_read {
            let readings = resources.iter().map(|resource| {
                let written = self.values.get(name).and_then(|it| it.get(text(&resource["name"])));
                let mut initial = [text(&resource["properties"]["defaultValue"]), "0"].into_iter();
                let value = written.cloned().or_else(|| initial.find_map(|it| format_reading(value_type(resource), it)));
                json!({"deviceName": name, "resourceName": resource["name"], "valueType": value_type(resource), "value": value})
            });
            let event =
                json!({"deviceName": name, "sourceName": command, "readings": readings.collect::<Value>()});
            return Ok(success_response(json!({"event": event})));
        }
        let request_values: Value =
            serde_json::from_slice(request.body()).map_err(|error| (400, error.to_string()))?;
        let values = resources.iter().map(|resource| {
            let (name, kind) = (text(&resource["name"]), value_type(resource));
            let value = as_text(
                request_values
                    .get(name)
                    .unwrap_or(&resource["properties"]["defaultValue"]),
            );
            let parsed = format_reading(kind, &value)
                .ok_or_else(|| (500, format!("{value:?} is not a valid {kind}")))?;
            Ok((name.to_owned(), parsed))
        });
        let values: Vec<_> = values.collect::<Result<_, ErrorResponse>>()?;
        self.values.entry(name.to_owned()).or_default().extend(values);
        Ok(success_response(json!({})))
    }
}
