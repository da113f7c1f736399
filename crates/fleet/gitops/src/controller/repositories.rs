//! Lets one Source at a time use a repository, so that a slow server occupies one worker, and then wakes the others.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use clock::MutexExt as _;
use k8s_client::ObjectKey;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;

use super::{Job, Reconciler, SourceKey, key_of};
use crate::backend::Remote;
use crate::fetch::repository::{Repository, Updates};
use crate::plan::siblings::repository_of;

/// How long the Sources that a commit changes have the hub to themselves, before the others write their status.
const HEAD_START: Duration = Duration::from_secs(1);

pub(crate) struct SharedRepository {
    repository: Arc<tokio::sync::Mutex<Repository>>,
    /// The Sources that found it in use.
    waiting: Mutex<BTreeSet<ObjectKey>>,
}

/// Dropping it requeues the Sources that have waited, and those that have a new commit.
pub(crate) struct RepositoryGuard<'a> {
    pub(crate) repository: OwnedMutexGuard<Repository>,
    shared: Arc<SharedRepository>,
    reconciler: &'a Reconciler,
    holder: &'a Value,
}

impl Reconciler {
    pub(crate) fn repository(&self, remote: &Remote<'_>) -> Arc<SharedRepository> {
        let mut all = self.repositories.locked();
        all.get(&remote.key()).and_then(Weak::upgrade).unwrap_or_else(|| {
            let repository = Repository::new(Arc::clone(&self.backend), self.context.env().random_u64());
            let shared = Arc::new(SharedRepository {
                repository: Arc::new(repository.into()),
                waiting: Mutex::default(),
            });
            all.retain(|_, it| it.strong_count() > 0);
            all.insert(remote.key(), Arc::downgrade(&shared));
            shared
        })
    }
}

impl SharedRepository {
    /// Returns `None` if the repository is in use. The Source is then requeued when it is free.
    pub(crate) fn try_lock<'a>(
        self: &Arc<Self>,
        reconciler: &'a Reconciler,
        source: &'a Value,
    ) -> Option<RepositoryGuard<'a>> {
        // The workers share one task, so the holder cannot finish between these two statements.
        let Ok(repository) = Arc::clone(&self.repository).try_lock_owned() else {
            self.waiting.locked().insert(ObjectKey::from_object(source));
            return None;
        };
        Some(RepositoryGuard {
            repository,
            shared: Arc::clone(self),
            reconciler,
            holder: source,
        })
    }
}

impl Drop for RepositoryGuard<'_> {
    fn drop(&mut self) {
        let (reconciler, waiting) = (
            self.reconciler,
            std::mem::take(&mut *self.shared.waiting.locked()),
        );
        let Updates {
            has_new_refs,
            download,
        } = std::mem::take(&mut self.repository.updates);
        reconciler.remotes.evict_unused();
        if waiting.is_empty() && !has_new_refs && download.is_none() {
            return;
        }
        for source in reconciler
            .source_index
            .find(&SourceKey::Repository(repository_of(self.holder).to_owned()))
        {
            let (key, applied) = (key_of(&source), &source.applied);
            let checkout = download.as_ref().map(|it| &it.checkout);
            let next =
                checkout.filter(|it| it.target.reference == applied.reference && it.target.id != applied.id);
            match next {
                _ if source.has_request && waiting.contains(&key) => {
                    reconciler.queue.add(Job::Reconcile(key))
                }
                Some(next) if reconciler.is_changed_by(&source, next) => {
                    reconciler.queue.add(Job::Reconcile(key))
                }
                Some(_) => reconciler.queue.add_after(Job::Resync(key), HEAD_START),
                None if has_new_refs || waiting.contains(&key) => {
                    reconciler.queue.add_to_backlog(Job::Reconcile(key))
                }
                None => {}
            }
        }
    }
}
