//! Detects a database restore before the sync controller reports it in the PediaClusters' statuses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use catalog::Catalog;
use clock::MutexExt as _;
use k8s_client::CancellationToken;
use machinery::ApiError;
use tokio::sync::watch;
use tokio::time::Instant;

use super::storage_error;

/// The largest increase of the sequence number that counts as normal. A larger jump means that a writer has already
/// detected a restore and restarted the journal.
const MAX_SEQUENCE_JUMP: u64 = 100_000;

pub(super) struct RestoreDetector {
    sequence: watch::Receiver<u64>,
    /// The last sequence number seen, and when it last decreased or jumped.
    last_observed: Mutex<(u64, Option<Instant>)>,
}

impl RestoreDetector {
    pub(super) fn follow(mut sequence: watch::Receiver<u64>, shutdown: CancellationToken) -> Arc<Self> {
        let detector = Arc::new(Self {
            sequence: sequence.clone(),
            last_observed: Mutex::new((*sequence.borrow(), None)),
        });
        let task_detector = detector.clone();
        tokio::spawn(shutdown.run_until_cancelled_owned(async move {
            while sequence.changed().await.is_ok() {
                task_detector.observe();
            }
        }));
        detector
    }

    fn observe(&self) -> (u64, Option<Instant>) {
        let mut last_observed = self.last_observed.locked();
        let newest = *self.sequence.borrow();
        let (previous, detected_at) = *last_observed;
        let is_continuous = (previous..=previous + MAX_SEQUENCE_JUMP).contains(&newest);
        *last_observed = (
            newest,
            if is_continuous {
                detected_at
            } else {
                Some(Instant::now())
            },
        );
        *last_observed
    }

    /// Returns whether the database was restored within the last `period`. This queries the database, because a
    /// restore may have happened since the last poll.
    pub(super) async fn restored_within(
        &self,
        catalog: &dyn Catalog,
        period: Duration,
    ) -> Result<bool, ApiError> {
        let (sequence, detected_at) = self.observe();
        let stored = catalog.journal_range().await.map_err(storage_error)?;
        Ok(!stored.contains(&sequence) || detected_at.is_some_and(|at| at.elapsed() < period))
    }
}
