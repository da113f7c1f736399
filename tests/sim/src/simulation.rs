//! Runs one seed on a runtime of its own, with a seeded scheduler and paused time.

use std::panic::AssertUnwindSafe;

use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;

use crate::config::{Scenario, SimConfig};
use crate::report::{SimFailure, SimReport};
use crate::trace::{LogLayer, Trace};
use crate::{applications, git, going_back, handover, order, paired_edits, pause, payloads, scenario, teams};

/// Runs one seed. Must not be called on a runtime.
///
/// # Errors
/// Returns the violation and the trace that led to it.
pub(crate) fn run(config: &SimConfig, trace: Trace) -> Result<SimReport, Box<SimFailure>> {
    record(config, trace, play)
}

/// The function that drives a run.
type Driver = for<'a> fn(&'a SimConfig, &'a Trace) -> LocalBoxFuture<'a, Result<(), String>>;

/// Like [`run`], with any driver in place of the configuration's scenario.
pub(crate) fn record(config: &SimConfig, trace: Trace, driver: Driver) -> Result<SimReport, Box<SimFailure>> {
    let subscriber = tracing_subscriber::registry()
        .with(LevelFilter::WARN)
        .with(LogLayer(trace.clone()));
    let _guard = runtime::trace_thread(subscriber);
    // A panic in any task ends the run here.
    let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| run_on_runtime(config, &trace, driver)));
    let outcome = match outcome {
        Ok(Ok(virtual_seconds)) => trace.first_violation().map_or(Ok(virtual_seconds), Err),
        Ok(Err(violation)) => Err(violation),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(format!("a task panicked: {}", text.unwrap_or_default()))
        }
    };
    match outcome {
        Ok(virtual_seconds) => Ok(SimReport {
            seed: config.seed,
            trace_hash: trace.hash(),
            trace: trace.take_lines(),
            virtual_seconds,
            faults: trace.faults(),
        }),
        Err(violation) => Err(Box::new(SimFailure {
            config: *config,
            violation,
            faults: trace.faults(),
            trace: trace.take_lines(),
            log: trace.log(),
        })),
    }
}

fn run_on_runtime(config: &SimConfig, trace: &Trace, driver: Driver) -> Result<f64, String> {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    {
        let seed = clock::SplitMix::named(config.seed, "tokio").next();
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        builder.unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
    }
    let runtime = builder
        .enable_time()
        .start_paused(true)
        .build()
        .map_err(|error| format!("cannot start a runtime: {error}"))?;
    runtime.block_on(async {
        trace.begin(config);
        driver(config, trace).await?;
        Ok(trace.elapsed_ms() as f64 / 1_000.0)
    })
}

fn play<'a>(config: &'a SimConfig, trace: &'a Trace) -> LocalBoxFuture<'a, Result<(), String>> {
    match config.scenario() {
        Scenario::Fleet => Box::pin(scenario::run_scenario(config, trace)),
        Scenario::Git => Box::pin(git::run_scenario(config, trace)),
        Scenario::Handover => Box::pin(handover::run_scenario(config, trace)),
        Scenario::Teams => Box::pin(teams::run_scenario(config, trace)),
        Scenario::Order => Box::pin(order::run_scenario(config, trace)),
        Scenario::Applications => Box::pin(applications::run_scenario(config, trace)),
        Scenario::GoingBack => Box::pin(going_back::run_scenario(config, trace, usize::MAX)),
        Scenario::GoingBackShort => Box::pin(going_back::run_scenario(config, trace, 2)),
        Scenario::Pause => Box::pin(pause::run_scenario(config, trace)),
        Scenario::Payloads => Box::pin(payloads::run_scenario(config, trace)),
        Scenario::PairedEdits => Box::pin(paired_edits::run_scenario(config, trace)),
    }
}
