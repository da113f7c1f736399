//! Runs predictions in the background, so that waiting for predictors blocks no other Subscription.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_client::ObjectKey;
use placement::queue::Item;
use placement::{Cluster, ClusterKey, Inventory, Prediction, PredictorArgs};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

use crate::metrics::Metrics;
use crate::predictors::SharedPredictors;

/// One scheduling cycle, from dequeuing to binding.
#[derive(Debug, Clone)]
pub(crate) struct Cycle {
    pub(crate) item: Item<ObjectKey>,
    /// The start time on the scheduler's clock.
    pub(crate) started: Duration,
    /// The offset at which cluster sampling starts. It is reused after predictions arrive, because they cover this
    /// sample.
    pub(crate) sample_start: usize,
    /// The version of the reservations at the start.
    pub(crate) reservations: u64,
}

pub(crate) struct PredictionRound {
    pub(crate) cycle: Cycle,
    pub(crate) inventory: Arc<Inventory>,
    pub(crate) predictions: BTreeMap<ClusterKey, Prediction>,
}

/// Predictions in flight, by Subscription. A new one replaces the previous one.
pub(crate) struct PredictionTasks {
    predictors: SharedPredictors,
    tasks: JoinSet<PredictionRound>,
    /// With the [`Cycle::reservations`] of each.
    running: BTreeMap<ObjectKey, (AbortHandle, u64)>,
    metrics: Metrics,
}

impl PredictionTasks {
    pub(crate) fn new(predictors: SharedPredictors, metrics: Metrics) -> Self {
        Self {
            predictors,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            metrics,
        }
    }

    pub(crate) fn start(
        &mut self,
        mut round: PredictionRound,
        args: PredictorArgs,
        requests: Vec<Option<Vec<u8>>>,
        clusters: Vec<Arc<Cluster>>,
    ) {
        self.cancel(&round.cycle.item.key);
        let predictors = self.predictors.clone();
        let (key, reservations) = (round.cycle.item.key.clone(), round.cycle.reservations);
        let handle = self.tasks.spawn(async move {
            round
                .predictions
                .extend(predictors.predict_all(&args, &requests, &clusters).await);
            round
        });
        self.running.insert(key, (handle, reservations));
        self.metrics.set_predicting(self.running.len());
    }

    pub(crate) fn cancel(&mut self, key: &ObjectKey) {
        if let Some((handle, _)) = self.running.remove(key) {
            handle.abort();
            self.metrics.set_predicting(self.running.len());
        }
    }

    /// Returns the oldest version of the reservations that a running prediction needs.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.running.values().map(|it| it.1).min()
    }

    /// Waits for the next completed prediction. Never returns while none is running.
    pub(crate) async fn next(&mut self) -> PredictionRound {
        loop {
            match self.tasks.join_next_with_id().await {
                Some(joined) => {
                    if let Some(round) = self.finish(joined) {
                        return round;
                    }
                }
                None => std::future::pending().await,
            }
        }
    }

    pub(crate) fn try_next(&mut self) -> Option<PredictionRound> {
        while let Some(joined) = self.tasks.try_join_next_with_id() {
            if let Some(round) = self.finish(joined) {
                return Some(round);
            }
        }
        None
    }

    /// Returns `None` for a cancelled or superseded task.
    fn finish(&mut self, joined: Result<(Id, PredictionRound), JoinError>) -> Option<PredictionRound> {
        let (id, round) = match joined {
            Ok(joined) => joined,
            Err(error) => {
                if error.is_panic() {
                    std::panic::resume_unwind(error.into_panic());
                }
                return None;
            }
        };
        let is_latest = self
            .running
            .get(&round.cycle.item.key)
            .is_some_and(|(handle, _)| handle.id() == id);
        if !is_latest {
            return None;
        }
        self.running.remove(&round.cycle.item.key);
        self.metrics.set_predicting(self.running.len());
        Some(round)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{Request, Response};
    use http_body_util::Full;
    use k8s_client::{BoxError, Client};

    use super::*;
    use crate::predictors::Predictors;

    #[tokio::test(start_paused = true)]
    async fn gauge_tracks_predictions_in_flight() {
        let service = tower::service_fn(|_: Request<Full<Bytes>>| {
            std::future::pending::<Result<Response<Full<Bytes>>, BoxError>>()
        });
        let metrics = Metrics::default();
        let mut tasks = PredictionTasks::new(
            Arc::new(Predictors::new(
                &Client::from_service(service),
                crate::direct_access::DirectAccess::default(),
            )),
            metrics.clone(),
        );
        let key = ObjectKey::new("ns", "app");
        let round = || PredictionRound {
            cycle: Cycle {
                item: Item {
                    key: key.clone(),
                    priority: 0,
                    attempts: 0,
                },
                started: Duration::ZERO,
                sample_start: 0,
                reservations: 0,
            },
            inventory: Arc::default(),
            predictions: BTreeMap::new(),
        };
        let assert_in_flight = |expected: usize| {
            let line = format!("clusternet_scheduler_scheduler_goroutines{{work=\"predict\"}} {expected}\n");
            assert!(metrics.render().contains(&line), "{line} {}", metrics.render());
        };
        tasks.start(round(), PredictorArgs::default(), Vec::new(), Vec::new());
        assert_in_flight(1);
        tasks.start(round(), PredictorArgs::default(), Vec::new(), Vec::new());
        assert_in_flight(1);
        tasks.cancel(&key);
        assert_in_flight(0);
        tasks.start(round(), PredictorArgs::default(), Vec::new(), Vec::new());
        tasks.next().await;
        assert_in_flight(0);
    }
}
