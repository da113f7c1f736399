//! Deletes Events some time after they last occurred.

use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use jiff::Timestamp;
use machinery::json::items;
use serde_json::Value;
use storage_api::{Change, Error, Expect, ObjectSource, Resource, Write};
use tokio_util::sync::CancellationToken;

use crate::stored;

pub(super) const DEFAULT_TTL: Duration = Duration::from_hours(1);
const SWEEP_PERIOD: Duration = Duration::from_secs(120);

/// Removes expired Events every two minutes.
pub(super) async fn sweep(
    source: Arc<dyn ObjectSource>,
    ttl: Duration,
    env: Env,
    shutdown: CancellationToken,
) {
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(SWEEP_PERIOD) => {}
        }
        match sweep_once(source.as_ref(), ttl, env.now()).await {
            Ok(()) => {}
            Err(Error::Closed(_)) => return,
            Err(error) => tracing::warn!(%error, "old events could not be removed"),
        }
    }
}

async fn sweep_once(source: &dyn ObjectSource, ttl: Duration, now: Timestamp) -> Result<(), Error> {
    let resource = Resource::new("", "events");
    for object in stored::list_all(source, &resource).await?.objects {
        let event: Value = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
        if !is_expired(&event, ttl, now) {
            continue;
        }
        let write = Write {
            key: object.key.clone(),
            expect: Expect::Revision(object.revision),
            change: Change::Delete,
        };
        match source.write(write).await {
            Ok(_) | Err(Error::NotFound(_) | Error::Conflict { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether an Event's last occurrence and last write are both older than the TTL. Future timestamps are
/// ignored.
fn is_expired(event: &Value, ttl: Duration, now: Timestamp) -> bool {
    let managed_fields = items(&event["metadata"]["managedFields"]);
    [
        &event["series"]["lastObservedTime"],
        &event["lastTimestamp"],
        &event["metadata"]["creationTimestamp"],
    ]
    .into_iter()
    .chain(managed_fields.map(|entry| &entry["time"]))
    .filter_map(|time| time.as_str()?.parse::<Timestamp>().ok())
    .filter(|time| *time <= now)
    .max()
    .is_some_and(|last| now.duration_since(last).unsigned_abs() > ttl)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::authz::fake::FakeSource;

    #[tokio::test]
    async fn deletes_expired_events() {
        let source = FakeSource::default();
        let event = |name: &str, created: &str, last: Value| {
            let metadata = json!({"namespace": "a", "name": name, "creationTimestamp": created});
            json!({"metadata": metadata, "lastTimestamp": last})
        };
        source.put("events", &event("old", "2026-01-01T00:00:00Z", Value::Null));
        source.put(
            "events",
            &event("repeated", "2026-01-01T00:00:00Z", json!("2026-01-01T01:30:00Z")),
        );
        source.put(
            "events",
            &event("future", "2026-01-01T00:00:00Z", json!("2999-01-01T00:00:00Z")),
        );
        source.put("events", &event("new", "2026-01-01T01:10:00Z", Value::Null));
        source.put(
            "events",
            &json!({"metadata": {"namespace": "a", "name": "undated"}}),
        );
        sweep_once(&source, DEFAULT_TTL, "2026-01-01T02:00:00Z".parse().unwrap())
            .await
            .unwrap();
        let resource = Resource::new("", "events");
        let remaining: Vec<String> = stored::list_all(&source, &resource)
            .await
            .unwrap()
            .objects
            .iter()
            .map(|object| object.key.name.to_string())
            .collect();
        assert_eq!(remaining, ["new", "repeated", "undated"]);
    }
}
