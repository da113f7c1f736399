//! EdgeX's system events. An event only identifies which object to read again; its content is never stored.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::Kind;

/// A change in core-metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: Kind,
    /// The object's name in EdgeX.
    pub name: String,
    pub is_deletion: bool,
}

/// Reads a JSON message envelope, whose payload is base64 in EdgeX 3 and an object in EdgeX 4.
pub fn parse(message: &[u8]) -> Option<Event> {
    let mut envelope: Value = serde_json::from_slice(message).ok()?;
    let mut event = envelope.get_mut("payload")?.take();
    if let Some(encoded) = event.as_str() {
        event = serde_json::from_slice(&STANDARD.decode(encoded).ok()?).ok()?;
    }
    Some(Event {
        kind: Kind::from_path_segment(event["type"].as_str()?)?,
        name: event["details"]["name"]
            .as_str()
            .filter(|name| !name.is_empty())?
            .to_owned(),
        is_deletion: event["action"] == "delete",
    })
}
