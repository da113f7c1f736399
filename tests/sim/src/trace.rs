//! Records a run: every committed write and every fault in order, and the log.

use std::collections::VecDeque;
use std::fmt;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard};

use clock::MutexExt as _;
use sha2::{Digest as _, Sha256};
use storage_api::Key;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::SimConfig;
use super::invariants::WRITE_CHECKS;
use super::world::{World, Write};

/// The write limit per hour for ten clusters; see [`Trace::max_writes`].
const MAX_WRITES_PER_HOUR: u64 = 200_000;
/// The maximum number of trace lines that are kept, enough for a whole run with few clusters.
const MAX_LINES: usize = 1_000_000;
/// The number of log lines that are kept for a failure's report.
const LOG_LINES: usize = 15;
/// The maximum length of each log line, in characters.
const LOG_WIDTH: usize = 240;

/// The record of a run. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trace(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// Set when the run begins, on its own runtime.
    start: Option<Instant>,
    /// The latest lines, at most [`MAX_LINES`].
    lines: VecDeque<String>,
    /// The number of earlier lines that were dropped.
    dropped: usize,
    /// The hash of all lines, including dropped ones.
    hash: Sha256,
    faults: Vec<String>,
    log: VecDeque<String>,
    /// The violations, in order.
    violations: Vec<String>,
    /// While above zero, error events are expected.
    errors_expected: u32,
    /// The objects in the clusters.
    world: World,
    /// The limit on a cluster's writes in a run, excluding heartbeats.
    max_writes: u64,
    progress: ProgressSink,
    /// Counts the writes of what is delivered, and of the objects on the hub that deliver it.
    delivery_writes: watch::Sender<u64>,
}

/// The callback for progress messages, if any.
#[derive(Clone, Default)]
pub(crate) struct ProgressSink(pub(crate) Option<Arc<ProgressFn>>);

type ProgressFn = dyn Fn(&str) + Send + Sync;

impl fmt::Debug for ProgressSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Teller")
    }
}

impl Trace {
    /// Creates an empty trace that reports progress.
    pub(crate) fn with_progress(progress: ProgressSink) -> Self {
        let trace = Self::default();
        trace.inner().progress = progress;
        trace
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.locked()
    }

    /// Starts the clock of the run.
    pub(crate) fn begin(&self, config: &SimConfig) {
        let hours = config.duration.unwrap_or_default().as_secs() / 3_600 + 1;
        let mut inner = self.inner();
        inner.start = Some(Instant::now());
        inner.max_writes = MAX_WRITES_PER_HOUR * (1 + config.clusters as u64 / 10) * hours;
    }

    /// Returns the limit on a cluster's writes in a run, excluding heartbeats. Exceeding it indicates a write loop.
    pub(crate) fn max_writes(&self) -> u64 {
        self.inner().max_writes
    }

    /// Returns the virtual milliseconds since the start.
    pub(crate) fn elapsed_ms(&self) -> u64 {
        let start = self.inner().start;
        start.map_or(0, |start| start.elapsed().as_millis() as u64)
    }

    /// Adds a line.
    pub(crate) fn line(&self, cluster: &str, text: &str) {
        let at = self.elapsed_ms();
        let line = format!("{at:>8} {cluster:<8} {text}");
        let mut inner = self.inner();
        inner.hash.update(line.as_bytes());
        inner.hash.update(b"\n");
        if inner.lines.len() == MAX_LINES {
            inner.lines.pop_front();
            inner.dropped += 1;
        }
        inner.lines.push_back(line);
        drop(inner);
        if cluster == "-" {
            self.report_progress(text);
        }
    }

    /// Reports progress without adding it to the trace.
    pub(crate) fn report_progress(&self, text: &str) {
        let progress = self.inner().progress.clone();
        if let ProgressSink(Some(progress)) = progress {
            let seconds = self.elapsed_ms() / 1_000;
            progress(&format!("{:>3}:{:02} {text}", seconds / 60, seconds % 60));
        }
    }

    /// Adds a fault.
    pub(crate) fn fault(&self, cluster: &str, text: &str) {
        self.line(cluster, &format!("!! {text}"));
        let at = self.elapsed_ms();
        self.inner()
            .faults
            .push(format!("{:.3}s {cluster}: {text}", at as f64 / 1_000.0));
    }

    /// Records a violated invariant.
    pub(crate) fn violation(&self, text: impl Into<String>) {
        let text = text.into();
        self.line("-", &format!("VIOLATED {text}"));
        self.inner().violations.push(text);
    }

    pub(crate) fn first_violation(&self) -> Option<String> {
        self.inner().violations.first().cloned()
    }

    /// Expects error events from now until the matching [`Self::expect_no_errors`].
    pub(crate) fn expect_errors(&self) {
        self.inner().errors_expected += 1;
    }

    /// Ends one [`Self::expect_errors`].
    pub(crate) fn expect_no_errors(&self) {
        let mut inner = self.inner();
        inner.errors_expected = inner.errors_expected.saturating_sub(1);
    }

    /// Records a write in a cluster and checks the per-write invariants. `new` is `None` if the object was deleted.
    pub(crate) fn observe_write(&self, cluster: &str, key: &Key, new: Option<&[u8]>) {
        let at = self.elapsed_ms();
        if key.resource.as_str().starts_with("apps.") || key.namespace == super::world::APP_NAMESPACE {
            self.inner().delivery_writes.send_modify(|it| *it += 1);
        }
        if key.resource.as_str() == super::world::SOURCES
            && let Some(Ok(source)) = new.map(serde_json::from_slice)
        {
            self.line(cluster, &super::git::checks::describe(&source));
        }
        let mut violations = Vec::new();
        self.inner().world.write(
            &Write {
                at,
                cluster,
                key,
                new,
            },
            |world, change| {
                violations.extend(WRITE_CHECKS.iter().filter_map(|check| check(world, change)));
            },
        );
        for violation in violations {
            self.violation(violation);
        }
    }

    pub(crate) fn delivery_writes(&self) -> watch::Receiver<u64> {
        self.inner().delivery_writes.subscribe()
    }

    /// Calls `f` with the model of the clusters' objects.
    pub(crate) fn with_world<T>(&self, f: impl FnOnce(&mut World) -> T) -> T {
        f(&mut self.inner().world)
    }

    /// Returns the number of lines so far, including dropped ones.
    pub(crate) fn len(&self) -> usize {
        let inner = self.inner();
        inner.dropped + inner.lines.len()
    }

    /// Returns the kept lines from a position on.
    pub(crate) fn lines_from(&self, position: usize) -> Vec<String> {
        let inner = self.inner();
        let skipped = position.saturating_sub(inner.dropped);
        inner.lines.iter().skip(skipped).cloned().collect()
    }

    /// Removes and returns the kept lines.
    pub(crate) fn take_lines(&self) -> Vec<String> {
        let mut inner = self.inner();
        std::mem::take(&mut inner.lines).into()
    }

    pub(crate) fn faults(&self) -> Vec<String> {
        self.inner().faults.clone()
    }

    /// Returns the latest log lines.
    pub(crate) fn log(&self) -> Vec<String> {
        self.inner().log.iter().cloned().collect()
    }

    /// Returns a hash of all lines, which is the same on every machine.
    pub(crate) fn hash(&self) -> String {
        let hash = self.inner().hash.clone();
        hash.finalize()
            .iter()
            .fold(String::with_capacity(64), |mut text, byte| {
                write!(text, "{byte:02x}").expect("writing into a String never fails");
                text
            })
    }
}

/// Captures the components' logs. An unexpected error event is a violation.
pub(crate) struct LogLayer(pub(crate) Trace);

impl<S: Subscriber> Layer<S> for LogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level > Level::WARN {
            return;
        }
        let mut text = String::new();
        event.record(&mut Fields(&mut text));
        let at = self.0.elapsed_ms();
        let target = event.metadata().target();
        let shown: String = text.chars().take(LOG_WIDTH).collect();
        let line = format!("{at:>8} {level} {target}: {shown}");
        let mut inner = self.0.inner();
        if inner.log.len() == LOG_LINES {
            inner.log.pop_front();
        }
        inner.log.push_back(line);
        if level == Level::ERROR && inner.errors_expected == 0 {
            inner.violations.push(format!(
                "an error was logged that no fault explains: {target}: {text}"
            ));
        }
    }
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        let written = if field.name() == "message" {
            write!(self.0, "{value:?}")
        } else {
            write!(self.0, "{}={value:?}", field.name())
        };
        written.expect("writing into a String never fails");
    }
}
