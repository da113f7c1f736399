//! `status`: prints the report of [`overview`], once or whenever it changes.

mod approval;
mod text;

use std::io::Write;
use std::time::Duration;

use clock::Env;
use fleet_client::Hub;
use fleet_status::overview::{self, Report};
use jiff::Timestamp;
use runtime::Chain;

use self::text::Detail;
use crate::output::print_objects;
use crate::{Error, Format};

/// The shortest time between two snapshots of a watch.
const INTERVAL: Duration = Duration::from_secs(2);
/// A watch pauses this many times as long as a snapshot took, so that it does not load a large hub.
const PAUSE_FACTOR: u32 = 4;

/// What `status` shows.
#[derive(Debug, Clone, Default)]
pub struct StatusOptions {
    /// One Subscription, as `NAME`, `NAMESPACE/NAME` or `subscription/NAME`; `None` for the fleet.
    pub subscription: Option<String>,
    /// One cluster, by name, `NAMESPACE/NAME` or id; `None` for all.
    pub cluster: Option<String>,
    /// Whether to print the report again whenever it changes.
    pub watch: bool,
    /// [`Format::Wide`] lifts the limits that keep the text on one screen.
    pub format: Format,
}

/// Prints the health of the fleet or of a Subscription, and returns whether it is healthy. A watch does not return.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read. A watch that has printed a report retries instead.
pub async fn status(
    hub: &Hub,
    options: &StatusOptions,
    env: &Env,
    out: &mut (dyn Write + Send),
) -> Result<bool, Error> {
    if options.format == Format::Name {
        return Err(Error::Usage(
            "--output name: the status is not an object; use json, yaml, wide or jsonpath".into(),
        ));
    }
    let (subscription, cluster) = (options.subscription.as_deref(), options.cluster.as_deref());
    let mut printed: Option<Report> = None;
    let mut is_failing = false;
    loop {
        let started = tokio::time::Instant::now();
        match fleet_status::read_with_causes(hub, subscription, cluster, env.now()).await {
            Ok(snapshot) => {
                let report = overview::report(&snapshot);
                if std::mem::take(&mut is_failing) || printed.as_ref() != Some(&report) {
                    print(&report, options, snapshot.now, out)?;
                    if subscription.is_some()
                        && report.sources.len() < 2
                        && matches!(options.format, Format::Table | Format::Wide)
                    {
                        approval::print(hub, &snapshot, out).await?;
                    }
                }
                if !options.watch {
                    let roots = snapshot.sources.iter().filter(|it| {
                        subscription.is_some() && fleet_api::sources::Source::view(it).is_root()
                    });
                    for root in roots {
                        crate::roots::warn_of_copies(hub, root).await;
                    }
                    return Ok(report.healthy);
                }
                printed = Some(report);
            }
            Err(error) if printed.is_none() => return Err(error.into()),
            Err(error) => {
                is_failing = true;
                hub.warn(&format!("{}; retrying", Chain(&error)));
            }
        }
        tokio::time::sleep(INTERVAL.max(started.elapsed() * PAUSE_FACTOR)).await;
    }
}

fn print(
    report: &Report,
    options: &StatusOptions,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let format = &options.format;
    if matches!(format, Format::Table | Format::Wide) {
        if options.watch {
            writeln!(out, "--- {}", machinery::conditions::time(now))?;
        }
        let detail = Detail {
            unlimited: *format == Format::Wide,
            feeds: options.subscription.is_some() && report.sources.len() < 2,
        };
        text::print(report, detail, now, out)?;
    } else {
        if options.watch && *format == Format::Yaml {
            writeln!(out, "---")?;
        }
        let document = serde_json::to_value(report).expect("a report has only string keys");
        print_objects(out, format, vec![document], true)?;
    }
    Ok(out.flush()?)
}
