//! `logs --subscription`: prints the logs of an application's pods in several clusters.

use std::io::Write;
use std::sync::Arc;

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_client::definitions::Access;
use fleet_client::{Hub, Lister as _, sanitize};
use fleet_status::logs::{self, Event, Options, Target};

use crate::Error;

/// What `logs --subscription` reads.
#[derive(Debug, Clone)]
pub struct LogsOptions {
    /// `NAME` or `NAMESPACE/NAME`.
    pub subscription: String,
    /// One cluster, by name, `NAMESPACE/NAME` or id; `None` for all.
    pub cluster: Option<String>,
    /// One workload, as `NAME` or `KIND/NAME`.
    pub workload: Option<String>,
    pub container: Option<String>,
    /// The number of last lines of each container; `None` for all.
    pub tail: Option<usize>,
    pub previous: bool,
    pub follow: bool,
}

/// Prints each line after its cluster, pod and container.
///
/// # Errors
/// Returns an [`Error`] if a name matches nothing or, after the others are printed, if a log could not be read.
pub async fn logs(hub: &Hub, options: LogsOptions, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let LogsOptions {
        subscription: name,
        cluster,
        workload,
        container,
        tail,
        previous,
        follow,
    } = options;
    let subscription = fleet_client::subscriptions::get(hub, &name, Access::Read).await?;
    let clusters = match &cluster {
        Some(name) => vec![Arc::new(fleet_client::clusters::find(hub, name).await?)],
        None => hub
            .client
            .objects(&MANAGED_CLUSTERS, None, "")
            .await
            .map_err(Error::hub("cannot list the clusters"))?,
    };
    let target = Target {
        workload,
        container,
        ..Target::of_subscription(&subscription, &clusters)
    };
    if target.clusters.is_empty() {
        let cluster = cluster.map_or("any cluster".to_owned(), |it| format!("cluster {it:?}"));
        return Err(Error::Missing(format!(
            "Subscription {name} is not bound to {cluster}: `tombolo explain` says why"
        )));
    }
    let mut failures = Vec::new();
    let mut print = |event: Event<'_>| {
        match event {
            Event::Line(container, line) => {
                // `sanitize` would drop what follows a line break.
                let text = format!("[{container}] {}", line.text).replace(['\r', '\u{b}', '\u{c}'], " ");
                writeln!(out, "{}", sanitize(&text))?;
            }
            Event::Failure(text) if !follow => failures.push(Error::Failed(sanitize(&text).into_owned())),
            Event::Failure(text) | Event::Omitted(text) => hub.warn(&sanitize(&text)),
        }
        out.flush()
    };
    logs::follow(
        hub,
        &target,
        Options {
            tail,
            after: None,
            previous,
            follow,
        },
        &mut print,
    )
    .await?;
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Error::Several(failures))
    }
}
