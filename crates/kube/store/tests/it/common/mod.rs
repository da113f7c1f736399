//! A workload and a naive model that the store's tests share.

pub(crate) mod hooks;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use clock::disk::Disk;
use futures::future::{join, join_all, maybe_done};
use storage_api::conformance::draft;
use storage_api::{Change, Error, Expect, Key, ListRequest, Object, ObjectSource, Resource, Revision, Write};
use store::encryption::{Encryption, NamedKey, Provider, Resources, Rule};
use store::{Mode, OpenError, Options, Store};

use hooks::SyncGate;

/// Serializes the tests that spawn a process or reopen a real directory. A child process shares all of its parent's
/// open files until it calls `exec`. It could therefore keep holding the lock on a directory that another test has
/// just closed.
pub(crate) static REAL_DIRECTORY_MUTEX: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Small files, so that a short workload rotates segments and takes snapshots.
pub(crate) fn small_options() -> Options {
    Options {
        segment_bytes: 1_500,
        snapshot_bytes: 4_000,
        reserve_bytes: 600,
        ..Options::default()
    }
}

/// Like [`small_options`], with these providers (`identity` or `NAME=SECRET`) for all resources.
pub(crate) fn encrypted_options(providers: &str) -> Options {
    let provider = |word: &str| match word.split_once('=') {
        Some((name, secret)) => Provider::Key(NamedKey::new(name, secret.as_bytes())),
        None => Provider::Identity,
    };
    let rule = Rule {
        resources: Resources::All,
        providers: providers.split(' ').map(provider).collect(),
    };
    Options {
        encryption: Encryption::new(vec![rule]),
        ..small_options()
    }
}

pub(crate) fn open(
    disk: &(impl Disk + Clone + 'static),
    options: Options,
    mode: Mode,
) -> Result<Arc<Store>, OpenError> {
    Store::open(Arc::new(disk.clone()), options, mode)
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(&Resource::new("", "pods"), "default", name)
}

pub(crate) fn put(name: &str, content: &str) -> Write {
    Write {
        key: key(name),
        expect: Expect::Any,
        change: Change::Put(draft(name, "l", content)),
    }
}

pub(crate) fn delete(name: &str) -> Write {
    Write {
        key: key(name),
        expect: Expect::Present,
        change: Change::Delete,
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Op {
    /// The object's index and the length of its content.
    Put(usize, usize),
    /// The object's index.
    Delete(usize),
}

impl Op {
    pub(crate) fn write(&self) -> Write {
        match self {
            Self::Put(index, length) => put(&object_name(*index), &"x".repeat(*length)),
            Self::Delete(index) => delete(&object_name(*index)),
        }
    }

    /// Applies the operation to the model at a revision. Returns `false` if it is rejected.
    fn apply(&self, objects: &mut ObjectsByName, revision: Revision) -> bool {
        match self {
            Self::Put(index, length) => {
                let draft = draft(&object_name(*index), "l", &"x".repeat(*length));
                let mut json = draft.json.to_vec();
                json.splice(
                    draft.revision_offset..draft.revision_offset,
                    revision.to_string().bytes(),
                );
                objects.insert(object_name(*index), (revision, json));
                true
            }
            Self::Delete(index) => objects.remove(&object_name(*index)).is_some(),
        }
    }
}

pub(crate) fn object_name(index: usize) -> String {
    format!("object-{index}")
}

/// Returns a fixed workload that rotates several segments and takes several snapshots.
pub(crate) fn workload() -> Vec<Op> {
    let mut ops = Vec::new();
    for round in 0..70 {
        ops.push(Op::Put(round % 11, 20 + (round * 37) % 400));
        if round % 4 == 3 {
            ops.push(Op::Delete((round * 5) % 11));
        }
    }
    ops
}

/// Maps names to revision and JSON.
pub(crate) type ObjectsByName = BTreeMap<String, (Revision, Vec<u8>)>;

pub(crate) async fn list_objects(store: &Store) -> ObjectsByName {
    let resource = Resource::new("", "pods");
    let request = ListRequest {
        resource: &resource,
        namespace: None,
        filter: &|_| true,
        at: None,
        after: None,
        limit: 0,
    };
    let page = store.list(&request).await.expect("the store is open");
    let entry = |object: &Arc<Object>| {
        (
            object.key.name.to_string(),
            (object.revision, object.json.to_vec()),
        )
    };
    page.objects.iter().map(entry).collect()
}

/// Tracks which writes the store acknowledged, and the objects and revision that must result from them.
#[derive(Debug, Default, Clone)]
pub(crate) struct WriteTracker {
    pub(crate) expected: ObjectsByName,
    pub(crate) revision: Revision,
    /// The writes that were started but not acknowledged, in order.
    pub(crate) pending: Vec<Op>,
    pub(crate) error: Option<Error>,
}

impl WriteTracker {
    fn record(&mut self, op: &Op, result: Result<Arc<Object>, Error>) {
        match result {
            Ok(object) => {
                assert!(
                    self.pending.is_empty(),
                    "a write was acknowledged after an unacknowledged one"
                );
                assert!(object.revision > self.revision, "revisions must increase");
                assert!(
                    op.apply(&mut self.expected, object.revision),
                    "the store accepted {op:?}, but the model rejects it"
                );
                self.revision = object.revision;
            }
            Err(Error::NotFound(_)) => {
                let is_missing =
                    matches!(op, Op::Delete(index) if !self.expected.contains_key(&object_name(*index)));
                assert!(is_missing, "{op:?} failed with NotFound unexpectedly");
            }
            // A write rejected as `Full` must never reappear.
            Err(error @ Error::Full) => self.error = Some(error),
            Err(error) => {
                self.pending.push(op.clone());
                self.error = Some(error);
            }
        }
    }
}

/// Writes until the first disk failure.
pub(crate) async fn run_ops(store: &Store, ops: &[Op], tracker: &mut WriteTracker) {
    for op in ops {
        tracker.record(op, store.write(op.write()).await);
        if tracker.error.is_some() {
            return;
        }
    }
}

/// Writes the batches in order. To make the store group writes, this blocks the sync of each batch's first write until
/// the other writes are queued. Stops when the disk fails. A full disk does not stop it, and is only recorded in the
/// tracker's `error`.
pub(crate) async fn run_batches(
    store: &Store,
    gate: &SyncGate,
    batches: &[Vec<Op>],
    tracker: &mut WriteTracker,
) {
    for batch in batches {
        let (first, others) = batch.split_first().expect("a batch has writes");
        gate.set_closed(true);
        let mut first_write = maybe_done(store.write(first.write()));
        // The write may also be rejected before any sync.
        tokio::select! {
            biased;
            () = &mut first_write => {}
            () = gate.wait_until_blocked() => {}
        }
        let mut rest = maybe_done(join_all(others.iter().map(|op| store.write(op.write()))));
        // One poll enqueues all the writes.
        tokio::select! {
            biased;
            () = &mut rest => {}
            () = std::future::ready(()) => {}
        }
        gate.set_closed(false);
        join(&mut first_write, &mut rest).await;
        let (first_write, rest) = (
            Pin::new(&mut first_write).take_output(),
            Pin::new(&mut rest).take_output(),
        );
        for (op, result) in batch
            .iter()
            .zip(first_write.into_iter().chain(rest.into_iter().flatten()))
        {
            tracker.record(op, result);
        }
        if !tracker.pending.is_empty() {
            return;
        }
    }
}

/// Returns whether applying some of the pending writes, in order, turns `start` into `actual`.
fn is_reachable(
    start: (&ObjectsByName, Revision),
    pending: &[Op],
    actual: (&ObjectsByName, Revision),
) -> bool {
    let (objects, revision) = start;
    if revision >= actual.1 {
        return start == actual;
    }
    let Some((op, rest)) = pending.split_first() else {
        return false;
    };
    let next = Revision(revision.0 + 1);
    let mut applied = objects.clone();
    (op.apply(&mut applied, next) && is_reachable((&applied, next), rest, actual))
        || is_reachable(start, rest, actual)
}

/// Checks that a reopened store has all acknowledged writes, and each pending one completely or not at all.
pub(crate) async fn check_recovered(store: &Store, tracker: &mut WriteTracker, context: &str) {
    let (actual, revision) = (list_objects(store).await, store.revision());
    let acknowledged = Revision(tracker.revision.0.max(1));
    assert!(
        is_reachable(
            (&tracker.expected, acknowledged),
            &tracker.pending,
            (&actual, revision)
        ),
        "{context}: got {actual:#?} at {revision}, expected {:#?} at {acknowledged} plus a subset of {:?}",
        tracker.expected,
        tracker.pending
    );
    tracker.expected = actual;
    tracker.revision = revision;
    tracker.pending.clear();
    tracker.error = None;
}
