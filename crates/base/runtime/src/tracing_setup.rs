//! Configures log output, once per process or temporarily for one thread.

use std::io::IsTerminal as _;
use std::sync::LazyLock;

use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The verbosity cap that applies on top of any filter. `kube`'s client logs failures that its caller handles and
/// reports, and the protocol crates log headers, including tokens, at trace level.
const MAX_VERBOSITY_FILTER: &str = "debug,kube_client::client::builder=off";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Sends log lines to standard error. `filter` is a list of directives such as `info,tunnel=debug`.
///
/// # Errors
/// When the filter cannot be parsed, or a subscriber is installed already.
pub fn init_tracing(filter: &str, format: LogFormat) -> Result<(), super::BoxError> {
    // An event must pass both filters, so the verbosity cap enables nothing by itself.
    let registry = tracing_subscriber::registry()
        .with(EnvFilter::try_new(filter)?)
        .with(EnvFilter::try_new(MAX_VERBOSITY_FILTER)?);
    match format {
        LogFormat::Text => {
            let colours = std::io::stderr().is_terminal();
            let layer = fmt::layer().with_ansi(colours).with_writer(std::io::stderr);
            registry.with(layer).try_init()?;
        }
        LogFormat::Json => registry
            .with(fmt::layer().json().with_writer(std::io::stderr))
            .try_init()?,
    }
    Ok(())
}

/// Sends the log lines of this thread to a subscriber, until the guard is dropped.
#[expect(
    clippy::disallowed_methods,
    reason = "this function is the wrapper that replaces set_default"
)]
pub fn trace_thread(subscriber: impl Subscriber + Send + Sync + 'static) -> DefaultGuard {
    // Keep a second, disabled subscriber alive. With only one subscriber, `tracing` asks the first thread that reaches
    // a log statement whether it is enabled, and caches the answer. If that thread has no subscriber, the statement is
    // disabled for all threads. With two subscribers, `tracing` asks both of them instead.
    static DISABLED_SUBSCRIBER: LazyLock<Dispatch> =
        LazyLock::new(|| Dispatch::new(tracing_subscriber::registry().with(LevelFilter::OFF)));
    LazyLock::force(&DISABLED_SUBSCRIBER);
    tracing::subscriber::set_default(subscriber)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_logs_a_callsite_that_a_thread_without_a_subscriber_reached_first() {
        let is_logged = || tracing::enabled!(tracing::Level::INFO);
        let _guard = trace_thread(tracing_subscriber::registry());
        assert!(!std::thread::spawn(is_logged).join().unwrap());
        assert!(is_logged());
    }
}
