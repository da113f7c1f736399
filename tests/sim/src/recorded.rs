//! A store that records every committed write, and whose process dies when its disk crashes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use clock::MutexExt as _;
use clock::disk::SimDisk;
use futures::future::BoxFuture;
use runtime::CancellationToken;
use storage_api::{
    Change, Error, Expect, Key, ListRequest, Object, ObjectSource, Page, Revision, Watch, WatchRequest, Write,
};
use store::Store;

use super::trace::Trace;

/// The resources that are written periodically for as long as a run lasts.
const HEARTBEAT_RESOURCES: [&str; 2] = ["coordination.k8s.io/leases", super::world::CLUSTERS];

/// The writes that a cluster has acknowledged to its clients.
#[derive(Debug, Default)]
pub(crate) struct AcknowledgedWrites {
    /// The revision of each object's acknowledged version; `None` for a deleted one.
    objects: BTreeMap<Key, Option<Revision>>,
    /// The newest acknowledged revision.
    newest: Revision,
    /// The write that was in flight when the disk failed; it may or may not have been committed.
    in_doubt: Option<Key>,
    /// The outcome of that write, once it is known.
    pub(crate) resolved: Option<(Key, Option<Arc<Object>>)>,
    writes: u64,
}

impl AcknowledgedWrites {
    /// Checks a reopened store against the acknowledged writes, and adopts its contents as the new baseline.
    pub(crate) async fn check(&mut self, store: &Store) -> Vec<String> {
        let mut violations = Vec::new();
        if store.revision() < self.newest {
            violations.push(format!(
                "the revision went back from {} to {}",
                self.newest,
                store.revision()
            ));
        }
        let in_doubt = self.in_doubt.take();
        for (key, expected) in &mut self.objects {
            let found = match store.get(key).await {
                Ok(found) => found.map(|object| object.revision),
                Err(error) => {
                    violations.push(format!("{key} cannot be read: {error}"));
                    continue;
                }
            };
            if found != *expected && in_doubt.as_ref() != Some(key) {
                violations.push(format!(
                    "{key} was acknowledged at {expected:?} and is at {found:?}"
                ));
            }
            *expected = found;
        }
        if let Some(key) = in_doubt {
            let found = store.get(&key).await.ok().flatten();
            let revision = found.as_ref().map(|object| object.revision);
            self.objects.insert(key.clone(), revision);
            self.resolved = Some((key, found));
        }
        self.newest = store.revision();
        violations
    }
}

/// The store of a running cluster.
pub(crate) struct RecordingStore {
    cluster: String,
    store: Arc<Store>,
    disk: SimDisk,
    trace: Trace,
    acknowledged: Arc<Mutex<AcknowledgedWrites>>,
    /// Cancelled when the process dies, and by this store if its disk fails. No request is served afterwards.
    dead: CancellationToken,
}

impl fmt::Debug for RecordingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorded")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl RecordingStore {
    pub(crate) fn new(
        cluster: &str,
        store: Arc<Store>,
        disk: SimDisk,
        trace: Trace,
        acknowledged: Arc<Mutex<AcknowledgedWrites>>,
        dead: CancellationToken,
    ) -> Self {
        Self {
            cluster: cluster.to_owned(),
            store,
            disk,
            trace,
            acknowledged,
            dead,
        }
    }

    fn acknowledged(&self) -> MutexGuard<'_, AcknowledgedWrites> {
        self.acknowledged.locked()
    }

    fn check_alive(&self) -> Result<(), Error> {
        if self.dead.is_cancelled() {
            return Err(Error::Closed("its process is gone".to_owned()));
        }
        Ok(())
    }

    fn record(&self, key: &Key, verb: &str, deleted: bool, object: &Object) {
        let mut acknowledged = self.acknowledged();
        if object.revision > acknowledged.newest {
            acknowledged.newest = object.revision;
        } else {
            self.trace.violation(format!(
                "{} gave revision {} twice or back",
                self.cluster, object.revision
            ));
        }
        acknowledged
            .objects
            .insert(key.clone(), (!deleted).then_some(object.revision));
        if !HEARTBEAT_RESOURCES.contains(&key.resource.as_str()) {
            acknowledged.writes += 1;
        }
        if acknowledged.writes > self.trace.max_writes() {
            self.trace.violation(format!(
                "{} got {} writes: something does not end",
                self.cluster, acknowledged.writes
            ));
        }
        drop(acknowledged);
        let text = format!(
            "{verb} {key} r{} {:016x}",
            object.revision,
            clock::fnv1a(object.json.iter().copied())
        );
        self.trace.line(&self.cluster, &text);
        let new = (!deleted).then_some(&*object.json);
        self.trace.observe_write(&self.cluster, key, new);
    }
}

impl ObjectSource for RecordingStore {
    fn revision(&self) -> Revision {
        self.store.revision()
    }

    fn get<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Arc<Object>>, Error>> {
        Box::pin(async move {
            self.check_alive()?;
            self.store.get(key).await
        })
    }

    fn list<'a>(&'a self, request: &'a ListRequest<'a>) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async move {
            self.check_alive()?;
            self.store.list(request).await
        })
    }

    fn watch<'a>(&'a self, request: &'a WatchRequest<'a>) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        Box::pin(async move {
            self.check_alive()?;
            self.store.watch(request).await
        })
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<Arc<Object>, Error>> {
        Box::pin(async move {
            if self.check_alive().is_err() {
                // The caller is part of the dead process.
                return std::future::pending().await;
            }
            let key = write.key.clone();
            let deleted = matches!(write.change, Change::Delete);
            let verb = match (&write.change, write.expect) {
                (Change::Delete, _) => "delete",
                (Change::Put(_), Expect::Absent) => "create",
                (Change::Put(_), Expect::Revision(_) | Expect::Present | Expect::Any) => "update",
            };
            self.trace.expect_errors();
            let outcome = self.store.write(write).await;
            self.trace.expect_no_errors();
            if let Ok(object) = &outcome {
                self.record(&key, verb, deleted, object);
            }
            if self.disk.is_crashed() {
                if outcome.is_err() {
                    self.acknowledged().in_doubt = Some(key);
                }
                // The process dies with its disk.
                self.dead.cancel();
                return std::future::pending().await;
            }
            outcome
        })
    }
}

#[cfg(test)]
mod tests {
    use storage_api::Resource;
    use store::{Mode, Options};

    use super::*;

    fn acknowledged(
        objects: &[(&str, Option<u64>)],
        newest: u64,
        in_doubt: Option<&str>,
    ) -> AcknowledgedWrites {
        let key = |name: &str| Key::new(&Resource::new("", "configmaps"), "default", name);
        AcknowledgedWrites {
            objects: objects
                .iter()
                .map(|(name, revision)| (key(name), revision.map(Revision)))
                .collect(),
            newest: Revision(newest),
            in_doubt: in_doubt.map(key),
            resolved: None,
            writes: 0,
        }
    }

    #[tokio::test]
    async fn detects_lost_writes() {
        let store = Store::open(Arc::new(SimDisk::new(1)), Options::default(), Mode::Inline).unwrap();
        let now = store.revision().0;
        for (objects, newest, in_doubt, violations) in [
            (&[][..], now, None, 0),
            (&[("gone", None)], now, None, 0),
            (&[("lost", Some(now))], now, None, 1),
            (&[("doubtful", Some(now))], now, Some("doubtful"), 0),
            (
                &[("lost", Some(now)), ("doubtful", Some(now))],
                now,
                Some("doubtful"),
                1,
            ),
            (&[], now + 1, None, 1),
        ] {
            let found = acknowledged(objects, newest, in_doubt).check(&store).await;
            assert_eq!(found.len(), violations, "{found:?}");
        }
    }
}
