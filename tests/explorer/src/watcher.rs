//! Watches the hub and the members once for all histories, and files each event under its history.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rig::{Api, lock, pause, retry};
use serde_json::Value;

use crate::model::Kind;
use crate::observed::{self, Event, text};
use crate::plan::{ROLLOUTS, SOURCES, SUBSCRIPTIONS};
use crate::render::collection;

const KINDS: [Kind; 12] = [
    Kind::Namespace,
    Kind::Crd,
    Kind::ConfigMap,
    Kind::Secret,
    Kind::ServiceAccount,
    Kind::RoleBinding,
    Kind::Claim,
    Kind::Deployment,
    Kind::StatefulSet,
    Kind::ReplicaSet,
    Kind::Job,
    Kind::Pod,
];

/// What the watches have delivered for one history.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// By the index of the member, and ordered by resource version.
    pub(crate) events: BTreeMap<usize, Vec<Event>>,
    /// The hub's objects, by collection and name.
    pub(crate) hub: BTreeMap<(&'static str, String), Value>,
    pub(crate) last_event: Duration,
}

#[derive(Debug)]
pub(crate) struct Watcher {
    start: Instant,
    records: Mutex<BTreeMap<String, Arc<Mutex<Record>>>>,
    /// Why a watch has ended. Events may be missing from then on.
    failure: Mutex<Option<String>>,
}

impl Watcher {
    /// Calls `bind` for each new claim, because no member has a provisioner.
    pub(crate) fn start(
        hub: &Api,
        members: &[Api],
        bind: fn(&Api, &Value) -> anyhow::Result<()>,
    ) -> Arc<Self> {
        let watcher = Arc::new(Self {
            start: Instant::now(),
            records: Mutex::default(),
            failure: Mutex::default(),
        });
        for path in [SOURCES, SUBSCRIPTIONS, ROLLOUTS] {
            watcher.follow(hub, path.to_owned(), move |watcher, event| {
                watcher.note_hub(path, event);
                Ok(())
            });
        }
        for (member, api) in members.iter().enumerate() {
            for kind in KINDS {
                let (client, mut defined) = (api.clone(), Vec::new());
                watcher.follow(api, collection(kind, "", None), move |watcher, event| {
                    let (object, id) = (&event["object"], watcher.note_member(member, kind, event));
                    let is_established = observed::list(&object["status"]["conditions"])
                        .iter()
                        .any(|it| it["type"] == "Established" && it["status"] == "True");
                    if let Some(id) =
                        id.filter(|_| is_established && !defined.contains(&object["metadata"]["uid"]))
                    {
                        defined.push(object["metadata"]["uid"].clone());
                        watcher.follow_widgets(&client, member, &id);
                    }
                    if kind == Kind::Claim && event["type"] == "ADDED" {
                        retry("a claim", || bind(&client, object))?;
                    }
                    Ok(())
                });
            }
        }
        watcher
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn register(&self, id: &str) -> Arc<Mutex<Record>> {
        Arc::clone(lock(&self.records).entry(id.to_owned()).or_default())
    }

    pub(crate) fn forget(&self, id: &str) {
        lock(&self.records).remove(id);
    }

    pub(crate) fn check(&self) -> anyhow::Result<()> {
        lock(&self.failure)
            .as_ref()
            .map_or(Ok(()), |it| Err(anyhow::anyhow!("a watch has failed: {it}")))
    }

    /// Handles a collection's events on a thread of its own, and resumes when the server ends the watch.
    fn follow(
        self: &Arc<Self>,
        api: &Api,
        path: String,
        mut handle: impl FnMut(&Arc<Self>, &Value) -> anyhow::Result<()> + Send + 'static,
    ) {
        let (watcher, api) = (Arc::clone(self), api.clone());
        std::thread::spawn(move || {
            let mut version = String::new();
            let mut watch = || -> anyhow::Result<()> {
                for event in retry("a watch", || api.watch(&path, &version)?.context("not found"))? {
                    // A hub that is killed sooner than it sends bookmarks compacts versions that this watch has passed.
                    if let Some(oldest) = oldest_version(&event) {
                        oldest.clone_into(&mut version);
                        break;
                    }
                    ensure!(event["type"] != "ERROR", "{}", event["object"]["message"]);
                    text(&event["object"]["metadata"]["resourceVersion"]).clone_into(&mut version);
                    handle(&watcher, &event)?;
                }
                Ok(())
            };
            let error = std::iter::repeat_with(&mut watch).find_map(Result::err);
            *lock(&watcher.failure) = error.map(|it| format!("{path}: {it:#}"));
        });
    }

    /// Watches a history's custom objects while their CRD exists. After an error event, it begins again with the objects that exist.
    fn follow_widgets(self: &Arc<Self>, api: &Api, member: usize, id: &str) {
        let (watcher, api, id) = (Arc::clone(self), api.clone(), id.to_owned());
        std::thread::spawn(move || {
            let mut version = String::new();
            while lock(&watcher.records).contains_key(&id) {
                if let Ok(Some(events)) = api.watch(&collection(Kind::Widget, &id, None), &version.clone()) {
                    for event in events {
                        text(&event["object"]["metadata"]["resourceVersion"]).clone_into(&mut version);
                        watcher.note_member(member, Kind::Widget, &event);
                    }
                }
                pause(Duration::from_millis(500));
            }
        });
    }

    fn record(&self, id: &str) -> Option<Arc<Mutex<Record>>> {
        lock(&self.records).get(id).cloned()
    }

    fn note_hub(&self, path: &'static str, event: &Value) {
        let name = text(&event["object"]["metadata"]["name"]);
        if let Some(record) = name.split_once('-').and_then(|(id, _)| self.record(id)) {
            let hub = &mut lock(&record).hub;
            if event["type"] == "DELETED" {
                hub.remove(&(path, name.to_owned()));
            } else {
                hub.insert((path, name.to_owned()), event["object"].clone());
            }
        }
    }

    /// Returns the ID of the event's history.
    fn note_member(&self, member: usize, kind: Kind, event: &Value) -> Option<String> {
        let (id, object) = observed::parse(kind, &event["object"])?;
        let resource_version = text(&event["object"]["metadata"]["resourceVersion"])
            .parse()
            .ok()?;
        let (record, time) = (self.record(&id)?, self.now());
        let mut record = lock(&record);
        record.last_event = time;
        let events = record.events.entry(member).or_default();
        let position = events.partition_point(|it| it.resource_version <= resource_version);
        events.insert(
            position,
            Event {
                resource_version,
                time,
                object,
                is_gone: event["type"] == "DELETED",
            },
        );
        Some(id)
    }
}

/// Returns the oldest resource version that the server has, if an event says that the watch has expired.
fn oldest_version(event: &Value) -> Option<&str> {
    let versions = text(&event["object"]["message"]).strip_prefix("too old resource version: ")?;
    versions.split_once('(')?.1.strip_suffix(')')
}
