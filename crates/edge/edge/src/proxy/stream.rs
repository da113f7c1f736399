//! One shared list-and-watch: its objects in the mirror, its cursor (resourceVersion), its recent changes and its
//! subscribers. The `sync` module keeps it current. The entry type is [`Stream`].

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use edge_policy::scope::{Scope, selectable_subset};
use machinery::ApiError;
use mirror::{Event, Integrity, Mirror, Object, StreamKey};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::history::{ChangeKind, WatchHistory};
use super::identity::AUTH_CACHE_TTL;
use super::objects::cache_key;
use super::verify::Verification;
use super::wire::{self, WatchEvent};

/// The placeholder cursor for contents that may not match any state of the cloud exactly. Such contents were imported
/// from YurtHub, were damaged on disk, or predate a restore of the cloud. They are served to clients, but a watch on
/// the cloud cannot resume from this cursor.
pub(super) const INEXACT_CURSOR: u64 = 1;
/// How long an unfinished paged list can be continued.
const PAGED_LIST_TTL: Duration = Duration::from_secs(120);
/// The maximum number of unfinished paged lists per stream.
const MAX_PAGED_LISTS: usize = 8;
/// How long after a restore clients may still present a resourceVersion from before it.
const PRE_RESTORE_VERSION_TTL: Duration = Duration::from_mins(5);
/// How long a leader may take to detect a restore. Followers treat data received within this time as unverified.
const LEADER_LAG: Duration = Duration::from_mins(2);

/// A stream's sync state.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Phase {
    /// The stream has no subscribers and no sync task.
    #[default]
    Dormant,
    /// The sync task is listing or catching up, and has not failed yet.
    Starting,
    /// A watch on the cloud or a leader is open and has caught up.
    Live,
    /// No source is reachable; the task keeps trying.
    Disconnected,
    /// The cloud rejected the list or the watch.
    Refused(ApiError),
}

/// A stream's objects at one resourceVersion, ordered by namespace and name.
#[derive(Debug)]
pub(super) struct StreamContents {
    pub version: u64,
    pub objects: Vec<Arc<Object>>,
}

/// The first pages of a list that a client is reading from the cloud.
#[derive(Debug)]
pub(super) struct PartialList {
    pub continue_token: String,
    pub items: Vec<Object>,
    pub updated: Instant,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub phase: Phase,
    /// The resourceVersion of the contents; `None` until there has been a whole list.
    pub cursor: Option<u64>,
    /// The highest resourceVersion that the cloud is known to have reached.
    pub cloud_version: u64,
    /// The resourceVersion of the last list that was forwarded to a client.
    pub last_forwarded_version: u64,
    pub history: WatchHistory,
    pub subscribers: usize,
    /// When the last subscriber left.
    pub idle_since: Option<Instant>,
    /// When the source last sent anything.
    pub last_message: Option<Instant>,
    /// When the source last accepted the stream's watch.
    pub authorized_at: Option<Instant>,
    /// The leader that the stream reads from.
    pub leader: Option<String>,
    pub partial_list: Option<PartialList>,
    pub verification: Verification,
    /// Whether the contents may be wrong, so that the next sync attempt must relist, from the cloud if it is
    /// reachable.
    pub must_list: bool,
    /// Whether a pod of the node references the stream's object.
    /// Such a stream is never garbage-collected.
    pub is_pinned: bool,
    /// When a restore of the cloud was noticed, and the cursor until then.
    last_restore: Option<(Instant, u64)>,
    /// The snapshots that clients are paging through.
    paging_snapshots: VecDeque<(Instant, Arc<StreamContents>)>,
}

impl State {
    /// Records that the contents have just matched a list from the source.
    pub(super) fn mark_listed(&mut self) {
        let now = Some(Instant::now());
        (
            self.verification.verified_since,
            self.verification.audited_at,
            self.verification.interruption,
        ) = (now, now, None);
    }

    /// Whether a client's resourceVersion may be from the history that a restore has discarded.
    pub(super) fn may_predate_restore(&self, version: u64) -> bool {
        let is_recent =
            |(time, last): (Instant, u64)| version <= last && time.elapsed() < PRE_RESTORE_VERSION_TTL;
        self.last_restore.is_some_and(is_recent)
            && self.cursor != Some(version)
            && self.last_forwarded_version != version
    }

    /// Starts a new history. Open watches end with 410, so that their clients list again.
    fn reset_history(&mut self, version: u64) {
        let last = self.cursor.replace(version).unwrap_or(0).max(self.cloud_version);
        let earlier = self.last_restore.map_or(0, |(_, last)| last);
        (self.last_restore, self.cloud_version) = (Some((Instant::now(), last.max(earlier))), 0);
        self.history.reset(version);
        self.paging_snapshots.clear();
    }
}

#[derive(Debug)]
pub(super) struct Stream {
    pub key: StreamKey,
    pub scope: Scope,
    /// Makes the task start a new attempt at once.
    pub restart: Notify,
    /// Notified when the stream's [`Verification`] changes.
    pub recheck: Notify,
    mirror: Mirror,
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

impl Stream {
    /// A dormant stream with whatever the mirror holds for its key.
    pub(super) fn new(key: StreamKey, scope: Scope, mirror: Mirror) -> Self {
        let cursor = mirror.stream(&key).and_then(|stored| match stored.integrity {
            Integrity::Synced if wire::parse_version(&stored.resource_version) > INEXACT_CURSOR => {
                Some(wire::parse_version(&stored.resource_version))
            }
            // An incomplete stream does not prove that there are no objects.
            Integrity::Incomplete if stored.objects == 0 => None,
            _ if stored.objects == 0 && scope.fields.exact_name().is_some() => None,
            // The kubelet kills every pod that is missing from its list.
            Integrity::Incomplete if key.resource == "pods" => None,
            Integrity::Synced | Integrity::Stale | Integrity::Incomplete | Integrity::Imported => {
                Some(INEXACT_CURSOR)
            }
        });
        let mut state = State {
            cursor,
            ..State::default()
        };
        state.history.reset(cursor.unwrap_or(0));
        Self {
            key,
            scope,
            restart: Notify::new(),
            recheck: Notify::new(),
            mirror,
            state: Mutex::new(state),
            changed: watch::Sender::new(()),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    pub(super) fn cursor(&self) -> Option<u64> {
        self.state().cursor
    }

    /// The cursor, if it is known to belong to the cloud's present history.
    pub(super) fn verified_cursor(&self) -> Option<u64> {
        let state = self.state();
        let is_verified =
            state.verification.verified_since.is_some() && state.verification.interruption.is_none();
        state
            .cursor
            .filter(|cursor| is_verified && *cursor > INEXACT_CURSOR)
    }

    pub(super) fn phase(&self) -> Phase {
        self.state().phase.clone()
    }

    /// Fires when the phase, the cursor or the contents change.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        let mut state = self.state();
        if state.phase != phase {
            state.phase = phase;
            self.changed.send_replace(());
        }
    }

    /// Whether followers may read from this stream. It must be live and read directly from the cloud, so that leaders
    /// cannot form a cycle by reading from each other.
    pub(super) fn serves_followers(&self) -> bool {
        let state = self.state();
        state.phase == Phase::Live && state.leader.is_none()
    }

    /// Whether the cloud must reauthorize a user before another request is served from this stream.
    pub(super) fn needs_authorization(&self, state: &State) -> bool {
        self.key.principal != mirror::NODE_PRINCIPAL
            && state
                .authorized_at
                .is_none_or(|time| time.elapsed() > AUTH_CACHE_TTL)
    }

    pub(super) fn record_cloud_version(&self, version: u64) {
        let mut state = self.state();
        state.cloud_version = state.cloud_version.max(version);
    }

    /// Returns the contents. Holding the state lock keeps them consistent with the history.
    pub(super) fn contents(&self, state: &State) -> Option<StreamContents> {
        Some(StreamContents {
            version: state.cursor?,
            objects: self.mirror.snapshot(&self.key)?.objects,
        })
    }

    pub(super) fn snapshot(&self) -> Option<StreamContents> {
        self.contents(&self.state())
    }

    /// Keeps contents for the later pages of a list.
    pub(super) fn retain_for_paging(&self, contents: &Arc<StreamContents>) {
        let paging_snapshots = &mut self.state().paging_snapshots;
        paging_snapshots.retain(|(_, retained)| retained.version != contents.version);
        paging_snapshots.truncate(MAX_PAGED_LISTS - 1);
        paging_snapshots.push_front((Instant::now(), contents.clone()));
    }

    pub(super) fn paging_snapshot(&self, version: u64) -> Option<Arc<StreamContents>> {
        let state = self.state();
        let entry = state
            .paging_snapshots
            .iter()
            .find(|(_, retained)| retained.version == version);
        entry.map(|(_, retained)| retained.clone())
    }

    /// Frees expired history and paging state.
    pub(super) fn trim(&self, now: Instant) {
        let mut state = self.state();
        state.history.trim(now);
        state
            .paging_snapshots
            .retain(|(since, _)| now - *since < PAGED_LIST_TTL);
        state
            .partial_list
            .take_if(|partial_list| now - partial_list.updated > PAGED_LIST_TTL);
    }

    /// Records that a watch without bookmarks is still open.
    pub(super) fn mark_current(&self) {
        let mut state = self.state();
        state.last_message = Some(Instant::now());
        if let Some(cursor) = state.cursor {
            self.mirror.bookmark(&self.key, &cursor.to_string());
        }
    }

    /// Applies a watch event from the source, ignoring events older than the contents.
    pub(super) fn apply(&self, event: WatchEvent) {
        let mut state = self.state();
        let Some(cursor) = state.cursor else { return };
        let key = &self.key;
        match event {
            WatchEvent::Bookmark(version) if version > cursor => {
                self.mirror.bookmark(key, &version.to_string());
                state.cursor = Some(version);
            }
            WatchEvent::Put(object) if wire::parse_version(&object.resource_version) > cursor => {
                let version_text = object.resource_version.clone();
                let version = wire::parse_version(&version_text);
                if let Some(event) = self.mirror.apply(key, mirror::Change::Put(object), &version_text) {
                    self.record_changes(&mut state.history, vec![event], cursor);
                }
                state.cursor = Some(version);
            }
            // Accept a deletion at the cursor itself, not only after it. When a leader finds a deletion by relisting,
            // it sends the event with its cursor from before the relist.
            WatchEvent::Delete(object) if wire::parse_version(&object.resource_version) >= cursor => {
                let version = wire::parse_version(&object.resource_version);
                let (namespace, name) = (object.namespace.clone(), object.name.clone());
                let change = mirror::Change::Delete { namespace, name };
                state.cursor = Some(version);
                if self.mirror.apply(key, change, &object.resource_version).is_some() {
                    self.record_deletion(&mut state.history, version.max(cursor + 1), object);
                }
            }
            WatchEvent::Bookmark(_) | WatchEvent::Put(_) | WatchEvent::Delete(_) => return,
        }
        self.changed.send_replace(());
    }

    /// Replaces the contents with objects that were taken from a wider stream or from the object cache. Does nothing
    /// if `version` is older than the cursor.
    pub(super) fn replace(&self, objects: Vec<Object>, version: u64) {
        let mut state = self.state();
        if state.cursor <= Some(version) {
            state.verification.verified_since = None;
            self.set_contents(&mut state, objects, version);
        }
    }

    /// Replaces the contents with a list from the source, and returns whether the list reveals a restore of the cloud.
    ///
    /// `before` is the cursor before the list was requested. The list reveals a restore if it is older than `before`,
    /// or if it contradicts the changes received up to the cursor. A list that is older only because the stream
    /// advanced during the request is ignored.
    pub(super) fn store(&self, objects: Vec<Object>, version: u64, before: Option<u64>) -> bool {
        let version = version.max(INEXACT_CURSOR);
        let mut state = self.state();
        if state.cursor > Some(version) && before <= Some(version) {
            return false;
        }
        state.must_list = false;
        state.mark_listed();
        self.set_contents(&mut state, objects, version)
    }

    /// Sets the contents, and sends the differences to the watchers. If the new contents show that the cloud's history
    /// was rewritten, ends the watches with 410 instead and returns true.
    fn set_contents(&self, state: &mut State, objects: Vec<Object>, version: u64) -> bool {
        let events = self.mirror.replace(&self.key, objects, &version.to_string());
        let cursor = state.cursor.unwrap_or(0);
        let is_rewritten = cursor > INEXACT_CURSOR
            && version > INEXACT_CURSOR
            && (version < cursor || events.iter().any(|event| contradicts_history(event, cursor)));
        if is_rewritten {
            state.reset_history(version);
        } else if state.cursor.replace(version).is_none() || version == INEXACT_CURSOR {
            // Lists without a resourceVersion, such as those of metrics, cannot be watched.
            state.history.reset(version);
        } else {
            self.record_changes(&mut state.history, events, cursor);
            state.history.record_relist_gap(cursor, version);
        }
        self.changed.send_replace(());
        is_rewritten
    }

    /// Records that the stream's watch broke or could not be renewed.
    pub(super) fn record_interruption(&self) {
        let mut state = self.state();
        let lag = LEADER_LAG * u32::from(state.verification.is_from_leader);
        let Some(time) = Instant::now().checked_sub(lag) else {
            return state.verification = Verification::default();
        };
        let interruption = (time, state.cursor.unwrap_or(0));
        state.verification.interruption.get_or_insert(interruption);
        state.verification.resumed_at = None;
    }

    /// Makes the sync task relist.
    pub(super) fn relist(&self) {
        self.state().must_list = true;
        self.record_interruption();
        self.restart.notify_one();
    }

    /// Marks the stream as unverified. A running stream is compared with a new list from the cloud. A dormant one keeps
    /// its objects, but not its resourceVersion.
    pub(super) fn mark_stale(&self) {
        let mut state = self.state();
        state.verification.verified_since = None;
        self.recheck.notify_one();
        if state.phase == Phase::Dormant && state.cursor > Some(INEXACT_CURSOR) {
            self.mirror.bookmark(&self.key, &INEXACT_CURSOR.to_string());
            state.reset_history(INEXACT_CURSOR);
        }
    }

    /// Drops the contents after the cloud has denied the principal access to them. A pinned stream keeps its contents,
    /// because the node authorizer of an API server that has just started denies everything for a moment.
    pub(super) fn clear_unless_pinned(&self) {
        if !self.state().is_pinned {
            self.clear();
        }
    }

    /// Drops the contents. Open watches end with 410.
    pub(super) fn clear(&self) {
        let mut state = self.state();
        self.mirror.remove_stream(&self.key);
        (state.cursor, state.cloud_version) = (None, 0);
        state.history.reset(0);
        state.paging_snapshots.clear();
        self.changed.send_replace(());
    }

    /// Appends changes that happened after `cursor` to the history. Deletions come first, with `cursor` as their
    /// resourceVersion. The other changes follow in order of resourceVersion, so that a client never sees the
    /// resourceVersion decrease.
    fn record_changes(&self, history: &mut WatchHistory, events: Vec<Event>, cursor: u64) {
        let mut upserts = Vec::new();
        let mut delete = |old: &Object| {
            let json = wire::with_version(&old.bytes, cursor);
            let last = Object::new(&old.namespace, &old.name, &old.uid, &cursor.to_string(), &json);
            self.record_deletion(history, cursor + 1, last);
        };
        for event in events {
            match event {
                Event::Added(new) => upserts.push((ChangeKind::Added, new)),
                Event::Modified { old, new } if old.uid != new.uid => {
                    delete(&old);
                    upserts.push((ChangeKind::Added, new));
                }
                // A list and a watch may serialize the same state differently.
                Event::Modified { old, new }
                    if old.resource_version == new.resource_version && cursor != INEXACT_CURSOR => {}
                Event::Modified { old, new } => {
                    let previous = selectable_subset(&self.key.group, &self.key.resource, &old.bytes);
                    upserts.push((ChangeKind::Modified { previous }, new));
                }
                Event::Deleted(old) => delete(&old),
            }
        }
        upserts.sort_by_key(|(_, object)| wire::parse_version(&object.resource_version));
        for (kind, object) in upserts {
            history.push(
                wire::parse_version(&object.resource_version).max(cursor + 1),
                kind,
                object,
            );
        }
    }

    fn record_deletion(&self, history: &mut WatchHistory, effective_version: u64, object: Object) {
        self.mirror
            .cache_remove(&cache_key(&self.key, &object.namespace, &object.name));
        history.push(effective_version, ChangeKind::Deleted, Arc::new(object));
    }
}

/// Whether a change found by a relist should already have been delivered by the watch up to `cursor`.
fn contradicts_history(event: &Event, cursor: u64) -> bool {
    let value = |object: &Object| serde_json::from_slice::<serde_json::Value>(&object.bytes).ok();
    let is_past = |object: &Object| (1..=cursor).contains(&wire::parse_version(&object.resource_version));
    match event {
        Event::Added(new) => is_past(new),
        Event::Modified { old, new } => is_past(new) && value(old) != value(new),
        Event::Deleted(_) => false,
    }
}

/// Keeps a stream current for as long as it is held.
#[derive(Debug)]
pub(super) struct Subscription(Arc<Stream>);

impl Subscription {
    /// Adds a subscriber. `state` must be this stream's locked state.
    pub(super) fn new(stream: &Arc<Stream>, state: &mut State) -> Self {
        state.subscribers += 1;
        state.idle_since = None;
        Self(stream.clone())
    }

    /// Waits until the stream is live or has failed, and returns its phase. The wait is short if stored contents can be
    /// served.
    pub(super) async fn wait_for_sync(&self) -> Phase {
        let time_limit = Duration::from_secs(if self.cursor().is_some() { 3 } else { 50 });
        let deadline = Instant::now() + time_limit;
        let mut changes = self.changes();
        loop {
            let phase = self.phase();
            if phase != Phase::Starting
                || tokio::time::timeout_at(deadline, changes.changed())
                    .await
                    .is_err()
            {
                return phase;
            }
        }
    }
}

impl std::ops::Deref for Subscription {
    type Target = Arc<Stream>;

    fn deref(&self) -> &Arc<Stream> {
        &self.0
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.subscribers -= 1;
        if state.subscribers == 0 {
            state.idle_since = Some(Instant::now());
        }
    }
}
