//! Keeps the objects that the node's pods reference stored and current, whether or not a client reads them.
//!
//! Each referenced object has its own single-object stream under the node's identity. That stream is pinned, which
//! exempts it from garbage collection. It also serves the kubelet's list and watch of the object.
//!
//! A watch costs memory in both the proxy and the API server. The proxy therefore opens only a few watches itself, and
//! polls the metadata of the other objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use clock::Backoff;
use data_encoding::HEXLOWER;
use edge_policy::references::{self, Kind, Reference};
use edge_policy::scope::Scope;
use machinery::selector::FieldSelector;
use mirror::{NODE_PRINCIPAL, Object, StreamKey};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::Proxy;
use super::stream::{INEXACT_CURSOR, Phase, Stream, Subscription};
use super::streams::collection_key;
use super::sync::ObjectDetail;
use super::verify::same_metadata;
use super::wire::{self, UpstreamError};
use crate::config::Mode;

/// Secrets and ConfigMaps are watched if the pods reference at most this many.
const WATCH_LIMIT: usize = 16;
/// The minimum interval between two polls of the same object, in seconds. With more references than this, the interval
/// is as many seconds as there are references, so that the proxy polls about one object per second.
const POLL_SECONDS: u64 = 60;
/// The poll interval for a ServiceAccount or CSINode that is already stored. These are polled rarely, because a pod
/// can start offline even if the stored copy is outdated.
const SLOW_POLL_PERIOD: Duration = Duration::from_mins(15);
/// After a pod changes, the proxy waits this long for further changes before it recomputes the references.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// Exempts a stream from garbage collection for as long as it is held.
struct PinnedStream {
    stream: Arc<Stream>,
    watch: Option<Subscription>,
    /// When the next poll is due.
    next_poll: Instant,
    backoff: Backoff,
}

impl PinnedStream {
    fn new(stream: Arc<Stream>) -> Self {
        stream.state().is_pinned = true;
        Self {
            stream,
            watch: None,
            next_poll: Instant::now(),
            backoff: Backoff::new(Duration::from_secs(1), Duration::from_hours(1)),
        }
    }
}

impl Proxy {
    /// The stream of the pods that are bound to this node.
    pub(super) fn pod_stream(&self) -> Arc<Stream> {
        let fields = FieldSelector::parse(&format!("spec.nodeName={}", self.config.node_name));
        let scope = Scope {
            fields: fields.expect("a node's name is a valid selector value"),
            ..Scope::default()
        };
        self.stream(&collection_key(NODE_PRINCIPAL, "", "v1", "pods"), &scope)
    }

    /// The pods that are bound to this node; `None` if they are not mirrored.
    pub fn node_pods(&self) -> Option<Vec<Arc<Object>>> {
        Some(self.pod_stream().snapshot()?.objects)
    }

    /// Returns (pod, reference) pairs: the objects that a pod requires and that could not be served offline. The pod
    /// is given as `NAMESPACE/NAME`. An object that is known not to exist in the cloud is not reported here.
    pub fn missing_references(&self) -> Vec<(String, Reference)> {
        let is_missing = |reference: &Reference| {
            let stored = || {
                self.last_known_state(
                    &self.collection_of(reference.kind),
                    &reference.namespace,
                    &reference.name,
                )
            };
            reference.kind.is_required() && stored().is_none()
        };
        let find_for_pod = |pod: &Arc<Object>| {
            let name = format!("{}/{}", pod.namespace, pod.name);
            let missing = self.references(pod).into_iter().filter(is_missing);
            missing.map(move |reference| (name.clone(), reference))
        };
        self.node_pods().iter().flatten().flat_map(find_for_pod).collect()
    }

    /// Returns (pod, missing object) pairs: the objects and keys that a pod needs to start, but that do not exist in
    /// the cloud. The pod is given as `NAMESPACE/POD`.
    pub fn nonexistent_references(&self) -> Vec<(String, String)> {
        let stored = |reference: &Reference| {
            let stored = self.last_known_state(
                &self.collection_of(reference.kind),
                &reference.namespace,
                &reference.name,
            )?;
            Some(serde_json::from_slice(&stored.json).unwrap_or_default())
        };
        let mut nonexistent = Vec::new();
        for pod in self.node_pods().unwrap_or_default() {
            let object: Value = serde_json::from_slice(&pod.bytes).unwrap_or_default();
            if !matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) {
                let name = format!("{}/{}", pod.namespace, pod.name);
                let absent = references::nonexistent_dependencies(&object, stored).into_iter();
                nonexistent.extend(absent.map(|description| (name.clone(), description)));
            }
        }
        nonexistent
    }

    /// Flushes the mirror, so that the status reflects any write error.
    pub(crate) async fn sync_mirror(&self) {
        drop(self.mirror.sync().await);
    }

    fn collection_of(&self, kind: Kind) -> StreamKey {
        let version = match (kind, self.inputs.cloud_minor_version.load(Ordering::Relaxed)) {
            (Kind::ResourceClaim, 1..34) => "v1beta1",
            _ => "v1",
        };
        let (group, resource) = kind.resource();
        collection_key(NODE_PRINCIPAL, group, version, resource)
    }

    fn references(&self, pod: &Object) -> BTreeSet<Reference> {
        let stored = |reference: &Reference| {
            let stored = self.stored_object(
                &self.collection_of(reference.kind),
                &reference.namespace,
                &reference.name,
            )?;
            serde_json::from_slice(&stored.json).ok()
        };
        let sha256 = |text: &str| HEXLOWER.encode(digest(&SHA256, text.as_bytes()).as_ref());
        let pod = serde_json::from_slice(&pod.bytes).unwrap_or_default();
        references::referenced_objects(&pod, stored, sha256)
    }

    /// Watches the node's pods and polls their references, one request at a time, uncached objects first.
    pub(super) async fn sync_references(self: &Arc<Self>) {
        if matches!(self.config.mode, Mode::Cloud) {
            return;
        }
        let pods = self.pod_stream();
        self.seed_from_wider_stream(&pods);
        let pods = self.subscribe(&pods, None);
        let (mut changes, mut connectivity) = (pods.changes(), self.cloud.connectivity());
        let (mut pins, mut pod_uids, mut are_pins_outdated) = (BTreeMap::new(), BTreeSet::new(), true);
        loop {
            if std::mem::take(&mut are_pins_outdated) {
                self.reconcile_pins(&mut pins, &mut pod_uids);
            }
            let period = Duration::from_secs(POLL_SECONDS.max(pins.len() as u64));
            let is_watchable =
                |reference: &Reference| matches!(reference.kind, Kind::Secret | Kind::ConfigMap);
            let may_watch = pins.keys().filter(|reference| is_watchable(reference)).count() <= WATCH_LIMIT;
            let (now, is_online) = (Instant::now(), connectivity.borrow_and_update().online);
            let next = pins.iter_mut().min_by_key(|(_, pin)| {
                (
                    pin.next_poll > now || pin.stream.cursor().is_some(),
                    pin.next_poll,
                )
            });
            let next_poll = next.as_ref().map(|(_, pin)| pin.next_poll).filter(|_| is_online);
            if let Some((reference, pin)) =
                next.filter(|_| next_poll.is_some_and(|next_poll| next_poll <= now))
            {
                let result = self.poll_object(&pin.stream).await;
                let is_slow = matches!(reference.kind, Kind::ServiceAccount | Kind::CsiNode)
                    && pin
                        .stream
                        .snapshot()
                        .is_some_and(|contents| !contents.objects.is_empty());
                pin.next_poll = Instant::now()
                    + if is_slow {
                        period.max(SLOW_POLL_PERIOD)
                    } else {
                        period
                    };
                match result {
                    Ok(()) => pin.backoff.reset(),
                    Err(error) => {
                        tracing::debug!(%reference, %error, "cannot read an object that a pod references");
                        // Retry with backoff. A failure is normal for a new pod, because the node authorizer denies
                        // access to an object until it has seen the pod that references it.
                        let delay = pin.backoff.next_delay(self.env.random_u64());
                        let is_urgent = reference.kind.is_required();
                        pin.next_poll = Instant::now() + if is_urgent { delay.min(period) } else { delay };
                    }
                }
                if !(may_watch && is_watchable(reference) && pin.stream.cursor().is_some()) {
                    pin.watch = None;
                } else if pin.watch.is_none() {
                    pin.watch = Some(self.subscribe(&pin.stream, None));
                }
                are_pins_outdated = changes.has_changed().unwrap_or(false)
                    || matches!(
                        reference.kind,
                        Kind::PersistentVolumeClaim | Kind::PersistentVolume
                    );
            } else {
                tokio::select! {
                    biased;
                    _ = changes.changed() => {
                        sleep(DEBOUNCE).await;
                        are_pins_outdated = true;
                    }
                    _ = connectivity.changed() => {}
                    () = sleep_until(next_poll.unwrap_or(now)), if next_poll.is_some() => {}
                }
            }
            if are_pins_outdated {
                changes.mark_unchanged();
            }
        }
    }

    /// Pins the objects that the pods reference and releases the rest. While the pods are unknown, nothing is released.
    /// `pod_uids` holds the pod UIDs from the previous call.
    fn reconcile_pins(&self, pins: &mut BTreeMap<Reference, PinnedStream>, pod_uids: &mut BTreeSet<String>) {
        let Some(pods) = self.node_pods() else { return };
        let mut old_pins = std::mem::take(pins);
        // The kubelet reads its CSINode only when it starts, and is not ready without it.
        let csi_node = Reference {
            kind: Kind::CsiNode,
            namespace: String::new(),
            name: self.config.node_name.clone(),
        };
        for reference in pods.iter().flat_map(|pod| self.references(pod)).chain([csi_node]) {
            let scope = Scope::object(&reference.namespace, &reference.name);
            let stream = self.stream(&self.collection_of(reference.kind), &scope);
            pins.entry(reference).or_insert_with_key(|reference| {
                match old_pins.get(reference) {
                    // Keep the old pin only if it is for the same stream. The stream changes if an upgrade of the
                    // cloud changes the kind's API version.
                    Some(pin) if Arc::ptr_eq(&pin.stream, &stream) => old_pins.remove(reference),
                    Some(_) | None => None,
                }
                .unwrap_or_else(|| PinnedStream::new(stream))
            });
        }
        // Poll the references of new pods immediately. An object may have been recreated together with its pod, as
        // happens to a StatefulSet's PersistentVolumeClaim.
        let new_pods = pods.iter().filter(|pod| !pod_uids.contains(pod.uid.as_str()));
        for reference in new_pods.flat_map(|pod| self.references(pod)) {
            if let Some(pin) = pins.get_mut(&reference) {
                pin.next_poll = pin.next_poll.min(Instant::now());
            }
        }
        *pod_uids = pods.iter().map(|pod| pod.uid.to_string()).collect();
        for PinnedStream { stream, .. } in old_pins.into_values() {
            stream.state().is_pinned = false;
            self.mirror.touch(&stream.key);
        }
    }

    /// Refreshes a single-object stream with a get, the only read verb that a node has on PVCs and PVs.
    pub(super) async fn poll_object(&self, stream: &Stream) -> Result<(), UpstreamError> {
        let (key, name) = (&stream.key, stream.scope.fields.exact_name().unwrap_or_default());
        if stream.phase() == Phase::Live {
            return Ok(());
        }
        // Read the pod stream's cursor before the get. The get returns a state at least that recent, so a watch of the
        // object can later start from this cursor.
        let pods_cursor = self.pod_stream().verified_cursor().unwrap_or(INEXACT_CURSOR + 1);
        let (cursor_before, cached) = (stream.cursor(), self.mirror.get(key, &key.namespace, name));
        let can_resume_watch = cursor_before > Some(INEXACT_CURSOR);
        let get = |detail| self.get_as_principal(key, &key.namespace, name, detail);
        let is_same = match cached.as_ref().filter(|_| can_resume_watch) {
            Some(cached) => get(ObjectDetail::Metadata)
                .await?
                .is_some_and(|metadata| same_metadata(&metadata, cached)),
            None => false,
        };
        let object = if is_same {
            cached.as_deref().cloned()
        } else {
            get(ObjectDetail::Full).await?
        };
        if stream.phase() == Phase::Live || stream.cursor() != cursor_before {
            return Ok(());
        }
        let object_version = object
            .as_ref()
            .map(|object| wire::parse_version(&object.resource_version));
        let is_served = self.stored_object(key, &key.namespace, name).is_some();
        if !can_resume_watch || object.as_ref() != cached.as_deref() || is_served != object.is_some() {
            let version = object_version.or(cursor_before).unwrap_or(0).max(pods_cursor);
            // Passing `cursor_before` lets `store_list` detect a restore of the cloud. A changed object is always
            // newer than the cursor, unless the cloud was restored.
            self.store_list(stream, object.into_iter().collect(), version, cursor_before);
            self.remove_cached_object(key, &key.namespace, name);
        }
        Ok(())
    }
}
