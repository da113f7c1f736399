//! The `workqueue_*` metrics, with the names, the `name` label and the buckets that client-go's queues have.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use clock::MutexExt as _;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

/// Upper bounds, in seconds.
const BUCKETS: [f64; 10] = [1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 0.01, 0.1, 1.0, 10.0];

/// The metrics of named queues; clones share them. A registry can register them as a collector.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    queues: Arc<Mutex<BTreeMap<&'static str, Arc<QueueSeries>>>>,
}

#[derive(Debug)]
struct QueueSeries {
    depth: Gauge,
    adds: Counter,
    retries: Counter,
    queue_duration: Histogram,
    work_duration: Histogram,
    /// The start time of each running reconcile.
    running: Mutex<Vec<Instant>>,
}

impl QueueSeries {
    fn running(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.running.locked()
    }

    fn running_seconds(&self) -> impl Iterator<Item = f64> {
        let running = self.running().clone();
        running.into_iter().map(|since| since.elapsed().as_secs_f64())
    }
}

impl Metrics {
    /// Renders all series in the text format, without the closing `# EOF`.
    pub fn render(&self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self.clone()));
        encode_registry(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }

    /// Returns the series for a name, which one queue uses at a time. Counters persist across leadership terms.
    pub(super) fn queue(&self, name: &'static str) -> QueueMetrics {
        let mut queues = self.queues.locked();
        let series = queues.entry(name).or_insert_with(|| {
            Arc::new(QueueSeries {
                depth: Gauge::default(),
                adds: Counter::default(),
                retries: Counter::default(),
                queue_duration: Histogram::new(BUCKETS),
                work_duration: Histogram::new(BUCKETS),
                running: Mutex::default(),
            })
        });
        QueueMetrics(Arc::clone(series))
    }

    fn encode_family<M: EncodeMetric>(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        metric: impl Fn(&QueueSeries) -> M,
    ) -> fmt::Result {
        let queues = self.queues.locked();
        let Some(first) = queues.values().next() else {
            return Ok(());
        };
        let mut family = encoder.encode_descriptor(name, help, None, metric(first).metric_type())?;
        for (queue, series) in queues.iter() {
            metric(series).encode(family.encode_family(&[("name", *queue)])?)?;
        }
        Ok(())
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        self.encode_family(
            encoder,
            "workqueue_depth",
            "Current depth of the work queue.",
            |series| series.depth.clone(),
        )?;
        self.encode_family(
            encoder,
            "workqueue_adds",
            "Total adds to the work queue.",
            |series| series.adds.clone(),
        )?;
        self.encode_family(encoder, "workqueue_retries", "Total delayed requeues.", |it| {
            it.retries.clone()
        })?;
        let help = "How long a key waits for a worker.";
        self.encode_family(encoder, "workqueue_queue_duration_seconds", help, |series| {
            series.queue_duration.clone()
        })?;
        let help = "How long a reconcile takes.";
        self.encode_family(encoder, "workqueue_work_duration_seconds", help, |series| {
            series.work_duration.clone()
        })?;
        let help = "Total elapsed time of the reconciles in progress.";
        self.encode_family(encoder, "workqueue_unfinished_work_seconds", help, |series| {
            ConstGauge::new(series.running_seconds().fold(0.0, |sum, seconds| sum + seconds))
        })?;
        let help = "How long the oldest running reconcile has taken.";
        self.encode_family(
            encoder,
            "workqueue_longest_running_processor_seconds",
            help,
            |series| ConstGauge::new(series.running_seconds().fold(0.0, f64::max)),
        )
    }
}

/// A queue's handle to its series. Dropping it resets the gauges.
#[derive(Debug)]
pub(crate) struct QueueMetrics(Arc<QueueSeries>);

impl QueueMetrics {
    pub(crate) fn record_added(&self) {
        self.0.adds.inc();
        self.0.depth.inc();
    }

    pub(crate) fn record_removed(&self) {
        self.0.depth.dec();
    }

    pub(crate) fn record_retried(&self) {
        self.0.retries.inc();
    }

    pub(crate) fn record_started(&self, added: Instant, now: Instant) {
        self.0.depth.dec();
        self.0.queue_duration.observe((now - added).as_secs_f64());
        self.0.running().push(now);
    }

    pub(crate) fn record_finished(&self, started: Instant) {
        self.0.work_duration.observe(started.elapsed().as_secs_f64());
        let mut running = self.0.running();
        if let Some(at) = running.iter().position(|since| *since == started) {
            running.swap_remove(at);
        }
    }
}

impl Drop for QueueMetrics {
    fn drop(&mut self) {
        self.0.depth.set(0);
        self.0.running().clear();
    }
}
