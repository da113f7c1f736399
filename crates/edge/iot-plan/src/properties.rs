//! Decides which device properties are read, which desired values are written, and what the status reports.
//!
//! A desired value is written when the reading differs from it. The status then records it as `writtenValue`, and it
//! is not written again until a reading has shown it. A device that is slow, rounds the value or cannot be read
//! therefore gets only one write. If the reading matches and later drifts, the value is written again.

use edge_api::device::{ActualProperty, DesiredProperty, DesiredPropertyView, Device, common_spec};
use machinery::json::list;
use serde_json::{Map, Value, json};

use crate::status::Problem;
use crate::value::{as_text, matches_desired_value};
use crate::{entries, text, truncate};

/// How many bytes of a reading the status holds.
pub const MAX_VALUE_BYTES: usize = 4096;
/// How many bytes of a device's property names a message quotes.
const MAX_QUOTED_NAMES_BYTES: usize = 400;

/// Which properties are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All properties except binary ones.
    All,
    /// The properties in `spec.deviceProperties`.
    Listed,
}

/// One property of a device, with its commands from core-command.
#[derive(Debug, Clone, PartialEq)]
pub struct Property<'a> {
    /// The property name, which is also the name of its read command.
    pub name: &'a str,
    read_command: Option<&'a Value>,
    set_command: Option<&'a Value>,
    /// The desired value; empty if there is none.
    desired: &'a str,
    /// All commands of the device.
    commands: &'a [Value],
}

/// A request that sets a property.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteCommand<'a> {
    pub command: &'a str,
    /// Values by resource.
    pub body: Value,
}

/// Whether a Device's spec names any property.
pub fn lists_properties(object: &Value) -> bool {
    spec_properties(object).next().is_some()
}

/// Whether a reconcile must synchronize the device's properties. That is the case if the spec lists properties, or if
/// the spec was just edited and the status still has some.
pub fn needs_sync(object: &Value) -> bool {
    lists_properties(object)
        || (crate::status::is_spec_edited(object)
            && Device::view(object).status().device_properties().is_present())
}

/// The name and entry of each property in the spec.
fn spec_properties(object: &Value) -> impl Iterator<Item = (&str, DesiredPropertyView<'_>)> {
    let properties = Device::view(object).spec().device_properties().iter();
    properties.map(|(key, entry)| match entry.name() {
        "" => (key, entry),
        name => (name, entry),
    })
}

/// Returns the problem, if any, for which EdgeX would reject every command for a device.
pub fn blocking_problem(device: &Value) -> Option<Problem> {
    let (reason, state) = match (text(&device["adminState"]), text(&device["operatingState"])) {
        ("LOCKED", _) => ("DeviceLocked", "LOCKED"),
        (_, "DOWN") => ("DeviceDown", "DOWN"),
        _ => return None,
    };
    let message = format!("no property is read or written while the device is {state}");
    Some(Problem { reason, message })
}

/// Returns a Device's properties, starting with the ones in its spec. `commands` are its `coreCommands`.
pub fn select<'a>(object: &'a Value, commands: &'a [Value], scope: Scope) -> Vec<Property<'a>> {
    let find = |name: &str, verb: &str| commands.iter().find(|it| it["name"] == name && it[verb] == true);
    // Binary readings, such as camera images, do not belong in a status.
    let get = |name: &str| {
        find(name, "get").filter(|it| parameters(it).all(|(_, value_type)| value_type != "Binary"))
    };
    let mut selected: Vec<Property<'a>> = Vec::new();
    let device_commands = commands
        .iter()
        .map(|it| (text(&it["name"]), DesiredProperty::view(&Value::Null)));
    for (name, entry) in spec_properties(object)
        .chain(device_commands.filter(|(name, _)| scope == Scope::All && get(name).is_some()))
    {
        let named_by_url = entry
            .put_url()
            .unwrap_or_default()
            .rsplit('/')
            .next()
            .filter(|it| !it.is_empty());
        if selected.iter().all(|it| it.name != name) {
            selected.push(Property {
                name,
                read_command: get(name),
                set_command: find(named_by_url.unwrap_or(name), "set"),
                desired: entry.desired_value(),
                commands,
            });
        }
    }
    selected
}

/// The resource names and value types of a command.
fn parameters(command: &Value) -> impl Iterator<Item = (&str, &str)> {
    let all = list(&command["parameters"]).iter();
    all.map(|it| (text(&it["resourceName"]), text(&it["valueType"])))
}

fn only_parameter(command: &Value) -> Option<(&str, &str)> {
    parameters(command)
        .next()
        .filter(|_| parameters(command).count() == 1)
}

impl<'a> Property<'a> {
    pub fn is_readable(&self) -> bool {
        self.read_command.is_some()
    }

    /// Extracts the value from a read command's event; a JSON object for a command with several resources.
    pub fn value_from_event(&self, event: &Value) -> Option<String> {
        let reading_text = |reading: &Value| as_text(reading.get("objectValue").unwrap_or(&reading["value"]));
        let readings = list(&event["readings"]);
        if let Some((resource, _)) = only_parameter(self.read_command?) {
            return readings
                .iter()
                .find(|it| it["resourceName"] == resource)
                .map(reading_text);
        }
        let values: Value = readings
            .iter()
            .map(|it| (text(&it["resourceName"]), reading_text(it)))
            .collect();
        (!readings.is_empty()).then(|| values.to_string())
    }

    fn matches_desired(&self, actual: &str) -> bool {
        let Some(command) = self.read_command else {
            return false;
        };
        if let Some((_, value_type)) = only_parameter(command) {
            return matches_desired_value(value_type, self.desired, actual);
        }
        let [desired, actual] =
            [self.desired, actual].map(|it| serde_json::from_str::<Value>(it).unwrap_or_default());
        let matches_reading = |(resource, value): (&String, &Value)| {
            let value_type = parameters(command).find(|(name, _)| name == resource);
            value_type.is_some_and(|(_, value_type)| {
                matches_desired_value(value_type, &as_text(value), text(&actual[resource]))
            })
        };
        desired.is_object() && entries(&desired).all(matches_reading)
    }

    fn write_command(&self) -> Result<WriteCommand<'a>, (&'static str, String)> {
        let command = self
            .set_command
            .ok_or(("ReadOnlyProperty", "it cannot be written".to_owned()))?;
        let to_typed_json = |value_type: &str, value: &str| match serde_json::from_str::<Value>(value) {
            Ok(parsed) if value_type.starts_with("Object") => parsed,
            Ok(_) | Err(_) => json!(value),
        };
        let body = match only_parameter(command) {
            Some((resource, value_type)) => json!({resource: to_typed_json(value_type, self.desired)}),
            None => {
                let desired_json: Value = serde_json::from_str(self.desired).unwrap_or_default();
                let values = parameters(command).filter_map(|(name, value_type)| {
                    Some((name, to_typed_json(value_type, &as_text(desired_json.get(name)?))))
                });
                let body: Value = values.collect();
                if entries(&body).count() != entries(&desired_json).count().max(1) {
                    let names = Vec::from_iter(parameters(command).map(|(name, _)| name)).join(", ");
                    return Err((
                        "InvalidValue",
                        format!("desiredValue must be a JSON object with keys from: {names}"),
                    ));
                }
                body
            }
        };
        Ok(WriteCommand {
            command: text(&command["name"]),
            body,
        })
    }
}

/// The property status that one sync of a device builds up.
#[derive(Debug, Clone, PartialEq)]
pub struct PropertyReport {
    /// `status.deviceProperties`. A value stays until a reading replaces it.
    pub values: Map<String, Value>,
    /// The first problem's reason, with the messages of all problems.
    pub problem: Option<Problem>,
    is_managed: bool,
}

impl PropertyReport {
    /// Starts from a Device's status.
    pub fn new(object: &Value) -> Self {
        let stored = Device::view(object).status().device_properties();
        Self {
            values: stored.json().as_object().cloned().unwrap_or_default(),
            problem: None,
            is_managed: common_spec(object).is_managed(),
        }
    }

    /// Drops the values of all other properties.
    pub fn retain_properties(&mut self, properties: &[Property<'_>]) {
        self.values
            .retain(|name, _| properties.iter().any(|it| it.name == name));
    }

    /// Adds a problem with one property.
    pub fn add_problem(&mut self, property: &Property<'_>, reason: &'static str, why: &str) {
        let problem = self.problem.get_or_insert_with(|| Problem {
            reason,
            message: String::new(),
        });
        let separator = if problem.message.is_empty() { "" } else { "; " };
        problem.message += &format!("{separator}property {:?}: {why}", property.name);
    }

    /// Records a reading; `actual` is `None` if the property cannot be read. Returns the command that writes the
    /// desired value, if a write is needed.
    pub fn record_reading<'a>(
        &mut self,
        property: &Property<'a>,
        actual: Option<&str>,
    ) -> Option<WriteCommand<'a>> {
        let Property {
            name,
            read_command,
            set_command,
            desired,
            commands,
        } = *property;
        if read_command.is_none() && set_command.is_none() {
            let names = Vec::from_iter(commands.iter().map(|it| text(&it["name"]))).join(", ");
            let message = format!(
                "the profile has no such resource or command that is visible and not binary (it has: {})",
                truncate(&names, MAX_QUOTED_NAMES_BYTES)
            );
            self.add_problem(property, "UnknownProperty", &message);
            return None;
        }
        let needs_write =
            !desired.is_empty() && !actual.is_some_and(|actual| property.matches_desired(actual));
        let was_written = needs_write
            && self
                .values
                .get(name)
                .is_some_and(|it| ActualProperty::view(it).written_value() == Some(desired));
        let mut entry =
            json!({"name": name, "actualValue": truncate(actual.unwrap_or_default(), MAX_VALUE_BYTES)});
        if let Some(command) = read_command {
            entry["getURL"] = json!(format!("{}{}", text(&command["url"]), text(&command["path"])));
        }
        if was_written {
            entry["writtenValue"] = json!(desired);
        }
        self.values.insert(name.to_owned(), entry);
        let (reason, message) = match actual {
            _ if !needs_write => return None,
            _ if !self.is_managed => (
                "NotManaged",
                "a desired value is written only with spec.managed: true".to_owned(),
            ),
            None if was_written => return None,
            Some(_) if was_written => (
                "ValueDiffers",
                format!("{desired:?} was written, but the device reports another value"),
            ),
            None | Some(_) => match property.write_command() {
                Ok(write) => return Some(write),
                Err(problem) => problem,
            },
        };
        self.add_problem(property, reason, &message);
        None
    }

    /// Records that the write which [`PropertyReport::record_reading`] returned has succeeded.
    pub fn record_write(&mut self, property: &Property<'_>) {
        if let Some(entry) = self.values.get_mut(property.name) {
            entry["writtenValue"] = json!(property.desired);
        }
    }
}
