//! All streams (shared list-and-watches), running or dormant (without subscribers): subscribing, deriving one from a
//! wider one, and garbage collection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use edge_policy::scope::Scope;
use jiff::SignedDuration;
use machinery::selector::{FieldSelector, LabelSelector};
use mirror::{Mirror, Object, StreamKey};
use tokio::time::Instant;

use super::stream::{INEXACT_CURSOR, Phase, Stream, Subscription};
use super::verify::Verification;
use super::{Proxy, sync};
use crate::status::StreamStatus;

/// How often memory is freed.
const SWEEP_PERIOD: Duration = Duration::from_secs(10);
/// A stream that was listed this recently is not compared with the cloud again when it starts.
const SKIP_AUDIT_WINDOW: Duration = Duration::from_secs(10);
/// How long an unused dormant stream is kept, unless a pod references it or runs as its user. Only the time during which the proxy runs is
/// counted.
const RETENTION: SignedDuration = SignedDuration::from_hours(30 * 24);
/// The retention of a dormant stream that holds Secrets.
const SECRET_RETENTION: SignedDuration = SignedDuration::from_hours(24);
/// The limits on the number of dormant streams and on the number of their objects. The least recently used streams are
/// evicted first, except that streams of the node's identity are evicted last.
const MAX_DORMANT_STREAMS: usize = 5_000;
const MAX_DORMANT_OBJECTS: usize = 100_000;

pub(super) type Streams = BTreeMap<StreamKey, Arc<Stream>>;

/// The streams that the mirror holds.
pub(super) fn load_stored(mirror: &Mirror) -> Streams {
    let stored = mirror.streams().into_iter().filter_map(|info| {
        let scope = Scope {
            namespace: info.key.namespace.clone(),
            labels: LabelSelector::parse(&info.key.label_selector).ok()?,
            fields: FieldSelector::parse(&info.key.field_selector).ok()?,
        };
        Some((
            info.key.clone(),
            Arc::new(Stream::new(info.key, scope, mirror.clone())),
        ))
    });
    stored.collect()
}

/// The key of all objects of a resource, as a principal sees them.
pub(super) fn collection_key(principal: &str, group: &str, version: &str, resource: &str) -> StreamKey {
    StreamKey {
        principal: principal.to_owned(),
        group: group.to_owned(),
        version: version.to_owned(),
        resource: resource.to_owned(),
        ..StreamKey::default()
    }
}

impl Proxy {
    /// The stream of a collection within a scope. A new one is dormant and has no contents.
    pub(super) fn stream(&self, collection: &StreamKey, scope: &Scope) -> Arc<Stream> {
        let key = StreamKey {
            namespace: scope.namespace.clone(),
            label_selector: scope.labels.to_string(),
            field_selector: scope.fields.to_string(),
            ..collection.clone()
        };
        let new = |key: &StreamKey| Arc::new(Stream::new(key.clone(), scope.clone(), self.mirror.clone()));
        self.streams.locked().entry(key).or_insert_with_key(new).clone()
    }

    /// The streams of a collection that satisfy a condition.
    pub(super) fn streams_of(
        &self,
        collection: &StreamKey,
        predicate: impl Fn(&Stream) -> bool,
    ) -> Vec<Arc<Stream>> {
        let streams = self.streams.locked();
        let same_collection = streams.range(collection..).take_while(|(key, _)| {
            (&key.principal, &key.group, &key.version, &key.resource)
                == (
                    &collection.principal,
                    &collection.group,
                    &collection.version,
                    &collection.resource,
                )
        });
        same_collection
            .map(|(_, stream)| stream)
            .filter(|stream| predicate(stream))
            .cloned()
            .collect()
    }

    /// Subscribes to a stream, and starts its sync task if that is not running. A stream without contents first lists
    /// at `start_version`, so that a client watch from that version misses no change.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        stream: &Arc<Stream>,
        start_version: Option<u64>,
    ) -> Subscription {
        self.mirror.touch(&stream.key);
        let mut state = stream.state();
        match state.phase {
            Phase::Dormant => {
                state.phase = Phase::Starting;
                state.verification.resumed_at = None;
                if state
                    .verification
                    .audited_at
                    .is_none_or(|last| last.elapsed() > SKIP_AUDIT_WINDOW)
                {
                    state.verification = Verification::default();
                }
                tokio::spawn(sync::run(self.clone(), stream.clone(), start_version));
            }
            Phase::Live if !stream.needs_authorization(&state) => {}
            // Permissions change: for example, the node authorizer grants a Secret only once it has seen the pod.
            Phase::Live | Phase::Refused(_) => {
                state.phase = Phase::Starting;
                stream.restart.notify_one();
            }
            Phase::Starting | Phase::Disconnected => {}
        }
        Subscription::new(stream, &mut state)
    }

    /// Fills a stream that cannot reach its source with objects from a wider stream. The wider stream must have the
    /// same principal, cover this stream's scope and have a newer cursor.
    pub(super) fn seed_from_wider_stream(&self, stream: &Stream) {
        let (key, scope) = (&stream.key, &stream.scope);
        let collection = collection_key(&key.principal, &key.group, &key.version, &key.resource);
        let evaluable = scope.can_match_locally(&key.group, &key.resource);
        let wider = self.streams_of(&collection, |other| evaluable && other.scope.covers(scope));
        let newest = wider.iter().max_by_key(|other| other.cursor());
        if let Some(newest) = newest.filter(|newest| newest.cursor() > stream.cursor())
            && let Some(contents) = newest.snapshot()
        {
            self.mirror.touch(&newest.key);
            let selected = contents
                .objects
                .iter()
                .filter(|object| scope.matches(&object.namespace, &object.name, &object.bytes));
            let objects: Vec<Object> = selected.map(|object| Object::clone(object)).collect();
            // Never derive an empty list from inexact contents. They may lack objects, and the kubelet kills every pod
            // that is missing from its list.
            if !(objects.is_empty() && contents.version == INEXACT_CURSOR) {
                stream.replace(objects, contents.version);
            }
        }
        if let Some(name) = scope.fields.exact_name()
            && *scope == Scope::object(&scope.namespace, name)
            && stream.cursor().is_none()
            && !self.cloud.is_online()
            && let Some(cached) = self.last_known_state(&collection, &scope.namespace, name)
        {
            stream.replace(
                Object::from_json(&cached.json).into_iter().collect(),
                INEXACT_CURSOR,
            );
        }
    }

    pub(super) fn stream_statuses(&self) -> Vec<StreamStatus> {
        let streams: Vec<_> = self.streams.locked().values().cloned().collect();
        let statuses = streams.iter().filter_map(|stream| {
            let (key, stored, state) = (&stream.key, self.mirror.stream(&stream.key)?, stream.state());
            let stored_age = self
                .env
                .now()
                .duration_since(stored.last_updated)
                .as_secs()
                .max(0)
                .unsigned_abs();
            let selectors = format!("{},{}", key.label_selector, key.field_selector);
            Some(StreamStatus {
                resource: format!("{}.{}", key.resource, key.group)
                    .trim_end_matches('.')
                    .to_owned(),
                namespace: key.namespace.clone(),
                selector: selectors.trim_matches(',').to_owned(),
                user: key.principal.clone(),
                source: match (state.phase == Phase::Live, &state.leader) {
                    (true, Some(_)) => "leader",
                    (true, None) => "cloud",
                    (false, _) => "disk",
                }
                .to_owned(),
                objects: stored.objects,
                watchers: state.subscribers,
                age_seconds: state
                    .last_message
                    .map_or(stored_age, |last_message| last_message.elapsed().as_secs()),
            })
        });
        statuses.collect()
    }

    /// Frees memory every few seconds, and collects garbage every `--gc-frequency` while online.
    pub(super) async fn run_garbage_collection(&self) {
        let mut last_gc = Instant::now();
        loop {
            tokio::time::sleep(SWEEP_PERIOD).await;
            let now = Instant::now();
            self.streams.locked().retain(|_, stream| {
                stream.trim(now);
                let state = stream.state();
                Arc::strong_count(stream) > 1 || state.cursor.is_some() || state.partial_list.is_some()
            });
            let is_gc_due = self.cloud.is_online() && now - last_gc >= self.config.gc_period;
            if is_gc_due {
                last_gc = now;
            }
            if is_gc_due || self.mirror.stats().streams > MAX_DORMANT_STREAMS {
                self.collect_garbage();
            }
        }
    }

    fn collect_garbage(&self) {
        let mut stored = self.mirror.streams();
        stored.sort_by_key(|info| {
            (
                info.key.principal != mirror::NODE_PRINCIPAL,
                std::cmp::Reverse(info.last_used),
            )
        });
        let (mut stream_count, mut object_count) = (0, 0);
        let (pod_principals, mut evicted_principals) = (self.pod_principals(), BTreeSet::new());
        for info in stored {
            let Some(stream) = self.streams.locked().get(&info.key).cloned() else {
                self.mirror.remove_stream(&info.key);
                continue;
            };
            if stream.state().is_pinned {
                continue;
            }
            if stream.phase() != Phase::Dormant {
                self.mirror.touch(&info.key);
                continue;
            }
            let retention = if info.key.resource == "secrets" {
                SECRET_RETENTION
            } else {
                RETENTION
            };
            // A pod may read a list only when it starts, and needs it again after a reboot.
            if (self.cloud.is_online()
                && !pod_principals.contains(&info.key.principal)
                && self.mirror.running_time().duration_since(info.last_used) > retention)
                || stream_count == MAX_DORMANT_STREAMS
                || object_count + info.objects > MAX_DORMANT_OBJECTS
            {
                stream.clear();
                evicted_principals.insert(info.key.principal);
            } else {
                stream_count += 1;
                object_count += info.objects;
            }
        }
        self.record_loss(|principal| evicted_principals.contains(principal));
    }
}
