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

/// The log targets of earlier releases, mapped to their current names.
const RENAMED_LOG_TARGETS: [(&str, &[&str]); 17] = [
    ("api", &["fleet_api"]),
    ("assembly", &["standalone", "sim"]),
    ("assembly::sim", &["sim"]),
    ("charts", &["helm_plan"]),
    (
        "commands",
        &["cli", "application", "fleet_client", "fleet_status", "find"],
    ),
    ("convert", &["node_convert"]),
    ("kubeio", &["k8s_client"]),
    ("members", &["fake_nodes"]),
    ("monitoring", &["fleet_status::monitoring"]),
    ("netplan", &["raven_plan"]),
    ("overview", &["fleet_status::overview"]),
    ("pooling", &["pools_plan"]),
    ("rest", &["kube_http"]),
    ("source", &["storage_api"]),
    ("strategy", &["builtin_kinds"]),
    ("subprocess", &["runtime::subprocess"]),
    ("twin", &["iot_plan"]),
];

/// Makes a log filter that uses old target names keep working. For each directive that names a renamed target, this
/// adds a copy for each of the target's current names. The original directive is kept too, because targets match by
/// prefix: `api` also selects `apiserver`.
fn expand_renamed_targets(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        for (former, current) in RENAMED_LOG_TARGETS {
            let rest = directive.trim_start().strip_prefix(former);
            if let Some(rest) = rest.filter(|rest| rest.is_empty() || rest.starts_with([':', '=', '['])) {
                directives.extend(current.iter().map(|target| format!("{target}{rest}")));
            }
        }
        directives.push(directive.to_owned());
    }
    directives.join(",")
}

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
        .with(EnvFilter::try_new(expand_renamed_targets(filter))?)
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
    fn filters_accept_the_old_names_of_renamed_crates() {
        for (filter, expected) in [
            ("warn,kubeio=debug", "warn,k8s_client=debug,kubeio=debug"),
            ("rest::listen=off", "kube_http::listen=off,rest::listen=off"),
            ("members", "fake_nodes,members"),
            ("apiserver=debug,tunnel", "apiserver=debug,tunnel"),
            ("", ""),
        ] {
            assert_eq!(expand_renamed_targets(filter), expected);
        }
    }

    #[test]
    fn a_thread_logs_a_callsite_that_a_thread_without_a_subscriber_reached_first() {
        let is_logged = || tracing::enabled!(tracing::Level::INFO);
        let _guard = trace_thread(tracing_subscriber::registry());
        assert!(!std::thread::spawn(is_logged).join().unwrap());
        assert!(is_logged());
    }
}
