//! Tracks the jobs to requeue when a cluster reports. Replicas are held in one cluster until they have started, or
//! stopped, in another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use clock::MutexExt as _;

use super::Job;

/// The waiting jobs, by Subscription UID.
#[derive(Debug, Default)]
pub(super) struct Waits(Mutex<BTreeMap<String, BTreeSet<Job>>>);

impl Waits {
    /// Registers a job that may have to wait. Call this before reading anything, so that no report is missed.
    pub(super) fn begin(&self, subscription: &str, job: &Job) {
        let mut inner = self.0.locked();
        inner
            .entry(subscription.to_owned())
            .or_default()
            .insert(job.clone());
    }

    /// Unregisters a job that has nothing to wait for.
    pub(super) fn end(&self, subscription: &str, job: &Job) {
        let mut inner = self.0.locked();
        if let Some(jobs) = inner.get_mut(subscription) {
            jobs.remove(job);
            if jobs.is_empty() {
                inner.remove(subscription);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.locked().is_empty()
    }

    /// Removes and returns the waiting jobs. They register again when they run.
    pub(super) fn take(&self, subscription: &str) -> BTreeSet<Job> {
        self.0.locked().remove(subscription).unwrap_or_default()
    }
}
