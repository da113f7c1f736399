//! The commands `clusters pause` and `clusters resume`.

use std::io::Write;
use std::time::Duration;

use application::pause::Scope;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::pause::Pause;
use fleet_client::definitions::Access;
use fleet_client::{Hub, sanitize};
use jiff::Timestamp;
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::Value;

use crate::{Confirm, Error};

/// A Subscription stores the reason once for each cluster.
const MAX_REASON_CHARS: usize = 200;

/// What `clusters pause` and `clusters resume` apply to.
#[derive(Debug, Clone)]
pub struct PauseOptions {
    pub names: Vec<String>,
    pub selector: Option<String>,
    pub subscription: Option<String>,
    /// How long to wait for the clusters' deployers.
    pub timeout: Duration,
}

impl PauseOptions {
    async fn scope(&self, hub: &Hub) -> Result<Scope, Error> {
        Ok(Scope {
            clusters: crate::clusters::select(hub, &self.names, self.selector.as_deref()).await?,
            subscription: match &self.subscription {
                Some(name) => Some(fleet_client::subscriptions::get(hub, name, Access::Write).await?),
                None => None,
            },
        })
    }
}

fn title(subscription: Option<&Value>, cluster: &Value) -> String {
    let prefix = subscription.map(|it| format!("subscription {} in ", meta::namespaced_name(it)));
    format!("{}cluster {}", prefix.unwrap_or_default(), meta::name(cluster))
}

/// Pauses clusters, for `length` or until they are resumed.
///
/// # Errors
/// [`Error::Failed`] if an agent is too old, or a cluster does not confirm. The pause is stored in the second case.
pub async fn pause(
    hub: &Hub,
    options: &PauseOptions,
    length: Option<Duration>,
    reason: Option<&str>,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if let Some(count) = reason
        .map(|it| it.chars().count())
        .filter(|it| *it > MAX_REASON_CHARS)
    {
        return Err(Error::Usage(format!(
            "--reason has {count} characters (limit {MAX_REASON_CHARS})"
        )));
    }
    let end = |length: Duration| {
        let end = now.checked_add(length).ok().filter(|_| length.as_secs() > 0);
        end.ok_or_else(|| Error::Usage(format!("--for {length:?}: must be at least 1s")))
    };
    let (until, scope) = (length.map(end).transpose()?, options.scope(hub).await?);
    let reports = scope.pause(hub, (now, until), reason, options.timeout).await?;
    let end = until.map(|it| format!(" until {it:.0}")).unwrap_or_default();
    for (cluster, report) in scope.clusters.iter().zip(&reports) {
        let state = if report.is_confirmed {
            "paused"
        } else {
            "has not confirmed the pause"
        };
        writeln!(
            out,
            "{} {state}{end}",
            title(scope.subscription.as_ref(), cluster)
        )?;
    }
    match reports.iter().filter(|it| !it.is_confirmed).count() {
        0 => Ok(()),
        count => Err(Error::Failed(format!(
            "the pause is stored, but {count} cluster(s) may revert changes until they confirm it; check them and the \
             controllers with `tombolo status`, and run this command again"
        ))),
    }
}

/// Shows what a resume changes in the clusters, asks, and resumes them.
///
/// # Errors
/// Returns an [`Error`] if the user declines or the hub refuses.
pub async fn resume(
    hub: &Hub,
    options: &PauseOptions,
    confirm: Confirm,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    const HEADING: &str = "Resuming makes these changes:";
    let selected = options.scope(hub).await?;
    let mut scope = selected.clone();
    scope.clusters.retain(|it| selected.pause_of(it).is_some());
    let (reports, mut changes) = (scope.preview(hub, now, options.timeout).await?, Vec::new());
    for (cluster, report) in scope.clusters.iter().zip(reports) {
        let unknown =
            (!report.is_confirmed).then(|| "did not answer, so other changes are possible".to_owned());
        changes.extend(
            report
                .changes
                .into_iter()
                .chain(unknown)
                .map(|it| format!("{}: {it}", meta::name(cluster))),
        );
    }
    confirm.ask(HEADING, &changes)?;
    if confirm == Confirm::Skip && !changes.is_empty() {
        writeln!(out, "{HEADING}")?;
        changes
            .iter()
            .try_for_each(|it| writeln!(out, "  {}", sanitize(it)))?;
    }
    scope.resume(hub).await?;
    for cluster in &selected.clusters {
        let state = if selected.pause_of(cluster).is_some() {
            "resumed"
        } else {
            "has no pause"
        };
        writeln!(out, "{} {state}", title(scope.subscription.as_ref(), cluster))?;
    }
    warn_of_other_pauses(hub, &selected).await;
    Ok(())
}

/// The pause of a cluster and those of its Subscriptions end separately.
async fn warn_of_other_pauses(hub: &Hub, scope: &Scope) {
    let warn = |title: String, pause: Pause| hub.warn(&sanitize(&format!("{title} stays {pause}")));
    if scope
        .clusters
        .iter()
        .any(|it| meta::annotation(it, fleet_api::recovery::RECOVERED).is_some())
    {
        hub.warn(
            "a recovery pauses the applications that would change a cluster; see `tombolo recovery status`",
        );
    }
    if scope.subscription.is_some() {
        for cluster in &scope.clusters {
            Pause::of_cluster(cluster)
                .into_iter()
                .for_each(|it| warn(title(None, cluster), it));
        }
        return;
    }
    let all = hub
        .client
        .list_all(&SUBSCRIPTIONS, None, &ListOptions::default())
        .await;
    for subscription in &all.unwrap_or_default().items {
        for (namespace, pause) in Pause::of_subscription(subscription) {
            if let Some(cluster) = scope.clusters.iter().find(|it| meta::namespace(it) == namespace) {
                warn(title(Some(subscription), cluster), pause);
            }
        }
    }
}
