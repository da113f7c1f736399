//! The mirror through its public API, on a simulated disk and on a real one.
#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod faults;
mod files;
mod memory;
mod yurthub;

use std::collections::BTreeMap;
use std::sync::Arc;

use clock::disk::SimDisk;
use clock::{Env, SeededRandom};
use mirror::{Integrity, Mirror, Object, StreamKey};

const LOG: &str = "mirror.log";

fn env() -> Env {
    Env {
        random: Arc::new(SeededRandom::named(1, "mirror")),
        ..Env::with_manual_clock(1_700_000_000).0
    }
}

fn open(disk: &SimDisk) -> Mirror {
    Mirror::open(Arc::new(disk.clone()), b"secret", &env()).unwrap()
}

fn stream_key(principal: &str, resource: &str) -> StreamKey {
    StreamKey {
        principal: principal.into(),
        version: "v1".into(),
        resource: resource.into(),
        ..StreamKey::default()
    }
}

/// An object whose bytes are derived from its name and version.
fn object(name: &str, version: u64, size: usize) -> Object {
    let bytes = format!("content of {name} at {version}{}", ".".repeat(size));
    Object::new(
        "default",
        name,
        &format!("uid-{name}"),
        &version.to_string(),
        bytes.as_bytes(),
    )
}

/// The contents of one table, read through the public API.
#[derive(Debug, Clone, Default, PartialEq)]
struct Table {
    resource_version: String,
    integrity: Integrity,
    objects: Vec<Arc<Object>>,
}

/// Every table by name. Cache entries and queued writes appear as objects.
fn tables_by_name(mirror: &Mirror) -> BTreeMap<String, Table> {
    let mut tables = BTreeMap::new();
    for info in mirror.streams() {
        let snapshot = mirror.snapshot(&info.key).unwrap();
        let table = Table {
            resource_version: snapshot.resource_version.into(),
            integrity: snapshot.integrity,
            objects: snapshot.objects,
        };
        tables.insert(format!("{}/{}", info.key.principal, info.key.resource), table);
    }
    let cache_entries = mirror
        .cache_entries("")
        .into_iter()
        .map(|(key, value)| Object::new("", &key, "", "", &value));
    let queue = mirror
        .queued()
        .into_iter()
        .map(|write| Object::new("", &write.key, "", "", &write.value));
    for (name, objects) in [
        ("cache", cache_entries.map(Arc::new).collect()),
        ("queue", queue.map(Arc::new).collect()),
    ] {
        tables.insert(
            name.into(),
            Table {
                objects,
                ..Table::default()
            },
        );
    }
    tables
}
