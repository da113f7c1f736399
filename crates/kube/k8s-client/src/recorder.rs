//! Records core/v1 Events in the background without blocking the caller.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::{Env, MutexExt as _};
use jiff::Timestamp;
use machinery::ApiResource;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::Client;
use crate::options::Patch;

const EVENTS: ApiResource = ApiResource::namespaced("", "v1", "events", "Event");
const NOTE_LIMIT: usize = 1_024;
/// The number of queued events beyond which new ones are dropped.
const MAX_QUEUED: usize = 256;
/// How many events are remembered so that a repeat only increments a count.
const MAX_RECENT: usize = 512;
/// The rate limit of routine (frequent, normal) events, per reason: this burst, then one event per interval.
const ROUTINE_BURST: u32 = 10;
const ROUTINE_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventType {
    Normal,
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// Records events as one component. Clones share its writer.
#[derive(Debug, Clone)]
pub struct Recorder {
    sender: mpsc::Sender<QueuedEvent>,
    /// The time at which each routine event reason has its full burst allowance again.
    refilled_at: Arc<Mutex<BTreeMap<String, Instant>>>,
}

/// Identifies repeats of an event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EventKey {
    uid: String,
    name: String,
    event_type: EventType,
    reason: String,
    note: String,
}

#[derive(Debug)]
struct QueuedEvent {
    reference: Value,
    event_type: EventType,
    reason: String,
    note: String,
}

impl Recorder {
    /// Starts the writer on the current runtime. It stops when the last clone is dropped.
    pub fn start(client: Client, env: Env, component: &'static str) -> Self {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED);
        let writer = Writer {
            client,
            env,
            component,
            recorded: BTreeMap::new(),
            oldest_first: VecDeque::new(),
        };
        tokio::spawn(writer.run(receiver));
        Self {
            sender,
            refilled_at: Arc::default(),
        }
    }

    /// Records a normal event, subject to a rate limit per reason.
    pub fn record_routine(&self, object: &Value, reason: &str, note: &str) {
        let (now, mut by_reason) = (Instant::now(), self.refilled_at.locked());
        let refilled_at = by_reason.entry(reason.to_owned()).or_insert(now);
        if *refilled_at < now + ROUTINE_INTERVAL * ROUTINE_BURST {
            *refilled_at = now.max(*refilled_at) + ROUTINE_INTERVAL;
            self.record(object, EventType::Normal, reason, note);
        }
    }

    /// Records an event about an object, of which the kind, namespace, name and UID are read. Never blocks: the event
    /// is dropped if the backlog is full.
    pub fn record(&self, object: &Value, event_type: EventType, reason: &str, note: &str) {
        let entry = QueuedEvent {
            reference: object_reference(object),
            event_type,
            reason: reason.to_owned(),
            note: truncate(note),
        };
        if self.sender.try_send(entry).is_err() {
            tracing::debug!(reason, "event dropped, too many are waiting");
        }
    }
}

fn object_reference(object: &Value) -> Value {
    let meta = &object["metadata"];
    let mut reference = json!({
        "apiVersion": object["apiVersion"],
        "kind": object["kind"],
        "name": meta["name"],
    });
    for field in ["namespace", "uid", "resourceVersion"] {
        // Plans give a cluster-scoped object the empty namespace.
        if let Some(text) = meta[field].as_str().filter(|text| !text.is_empty()) {
            reference[field] = json!(text);
        }
    }
    reference
}

fn truncate(note: &str) -> String {
    if note.len() <= NOTE_LIMIT {
        return note.to_owned();
    }
    let mut end = NOTE_LIMIT - 3;
    while !note.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}...", &note[..end])
}

struct RecordedEvent {
    namespace: String,
    name: String,
    count: u64,
}

struct Writer {
    client: Client,
    env: Env,
    component: &'static str,
    recorded: BTreeMap<EventKey, RecordedEvent>,
    oldest_first: VecDeque<EventKey>,
}

impl Writer {
    async fn run(mut self, mut entries: mpsc::Receiver<QueuedEvent>) {
        while let Some(entry) = entries.recv().await {
            self.write(entry).await;
        }
    }

    async fn write(&mut self, entry: QueuedEvent) {
        let now = self.env.now();
        let key = EventKey {
            uid: entry.reference["uid"].as_str().unwrap_or_default().to_owned(),
            name: entry.reference["name"].as_str().unwrap_or_default().to_owned(),
            event_type: entry.event_type,
            reason: entry.reason.clone(),
            note: entry.note.clone(),
        };
        if let Some(recorded) = self.recorded.get_mut(&key) {
            recorded.count += 1;
            let patch = json!({"count": recorded.count, "lastTimestamp": machinery::conditions::time(now)});
            let result = self
                .client
                .patch(
                    &EVENTS,
                    Some(&recorded.namespace),
                    &recorded.name,
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await;
            match result {
                Ok(_) => return,
                // The Event has expired, so create it again.
                Err(error) if error.is_not_found() => {
                    self.recorded.remove(&key);
                    self.oldest_first.retain(|other| other != &key);
                }
                Err(error) => {
                    tracing::debug!(reason = %entry.reason, %error, "event not updated");
                    return;
                }
            }
        }
        let namespace = entry.reference["namespace"]
            .as_str()
            .unwrap_or("default")
            .to_owned();
        let name = format!("{}.{:016x}", key.name, self.env.random_u64());
        let event = build_event(&entry, self.component, &namespace, &name, now);
        match self.client.create(&EVENTS, Some(&namespace), &event).await {
            Ok(_) => self.remember(key, namespace, name),
            Err(error) => tracing::debug!(reason = %entry.reason, %error, "event not written"),
        }
    }

    fn remember(&mut self, key: EventKey, namespace: String, name: String) {
        if self.oldest_first.len() >= MAX_RECENT
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.recorded.remove(&oldest);
        }
        self.oldest_first.push_back(key.clone());
        self.recorded.insert(
            key,
            RecordedEvent {
                namespace,
                name,
                count: 1,
            },
        );
    }
}

fn build_event(entry: &QueuedEvent, component: &str, namespace: &str, name: &str, now: Timestamp) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": entry.reference,
        "type": entry.event_type.as_str(),
        "reason": entry.reason,
        "message": entry.note,
        "source": {"component": component},
        "reportingComponent": component,
        "firstTimestamp": machinery::conditions::time(now),
        "lastTimestamp": machinery::conditions::time(now),
        "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{FakeServer, json_response, status_response};

    fn involved_object() -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "a", "name": "x", "uid": "u"}})
    }

    async fn wait_for_requests(fake: &FakeServer, count: usize) {
        while fake.requests().len() < count {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn a_cluster_scoped_object_is_referred_to_without_a_namespace() {
        for metadata in [json!({"name": "n"}), json!({"name": "n", "namespace": ""})] {
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata});
            assert_eq!(object_reference(&node).get("namespace"), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn counts_repeats_and_recreates_an_expired_event() {
        let fake = FakeServer::default();
        for response in [
            json_response(&json!({})),
            json_response(&json!({})),
            status_response(404, "NotFound"),
            json_response(&json!({})),
        ] {
            fake.queue_response(response);
        }
        let recorder = Recorder::start(fake.client(), Env::system(), "tester");
        for _ in 0..3 {
            recorder.record(&involved_object(), EventType::Normal, "Done", "succeeded");
        }
        wait_for_requests(&fake, 4).await;
        let requests = fake.requests();
        assert!(
            requests[0].starts_with("POST /api/v1/namespaces/a/events"),
            "{requests:?}"
        );
        assert!(requests[1].starts_with("PATCH"), "{requests:?}");
        assert_eq!(fake.request_body(1)["count"], 2);
        assert!(requests[3].starts_with("POST"), "{requests:?}");
        assert_eq!(fake.request_body(0)["involvedObject"]["uid"], "u");
        assert_eq!(fake.request_body(0)["source"]["component"], "tester");
    }

    #[test]
    fn truncates_notes_at_a_character_boundary() {
        let long = "ü".repeat(1_000);
        let note = truncate(&long);
        assert!(note.len() <= NOTE_LIMIT && note.ends_with("..."));
        assert_eq!(truncate("short"), "short");
    }
}
