//! The `source` commands.

mod application;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use api::sources::{FETCH, FORCE, SOURCES, SYNCED, Source, self};
use jiff::Timestamp;
use kubeio::Patch;
use machinery::json::text;
use machinery::meta;
use serde_json::{Value, json};

pub use self::application::Application;
pub(crate) use self::application::check_exclusive;
use fleet_client::sanitize;
use crate::{ClusterSelector, Error, Hub, Lister as _, SubscriptionName};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub enum Operation {
    /// Creates a Source with this `spec`, in which nulls are absent fields.
    Add {
        spec: Value,
        to: ClusterSelector,
    },
    Sync {
        force: bool,
        now: Timestamp,
    },
    Suspend,
    Resume,
}

/// Gets the Source of a Subscription, if it has one that the user may read.
///
/// # Errors
/// Returns an [`Error`] if the hub does not respond.
pub async fn of_subscription(hub: &Hub, name: &SubscriptionName) -> Result<Option<Value>, Error> {
    match hub
        .client
        .get_opt(&SOURCES, Some(&name.namespace), &name.name)
        .await
    {
        Err(error) if error.is_forbidden() => Ok(None),
        found => found.map_err(Error::hub(format!("cannot get Source {name}"))),
    }
}

/// Lists the Sources of a Source's Team, or those outside Teams.
///
/// # Errors
/// Returns an [`Error`] if the hub does not respond.
pub async fn of_same_team(hub: &Hub, source: &Value) -> Result<Vec<Arc<Value>>, Error> {
    let listed = match hub.client.objects(&SOURCES, None, "").await {
        Err(error) if error.is_forbidden() => {
            hub.client
                .objects(&SOURCES, Some(meta::namespace(source)), "")
                .await
        }
        listed => listed,
    };
    let mut all = match listed {
        Err(error) if error.is_forbidden() => Vec::new(),
        listed => listed.map_err(Error::hub("cannot list Sources"))?,
    };
    let tenancy = fleet_client::teams::tenancy(&hub.client).await?;
    let team = |it: &Value| {
        tenancy
            .owner(meta::namespace(it))
            .team()
            .map(|it| it.team.clone())
    };
    all.retain(|it| team(it) == team(source));
    Ok(all)
}

/// Changes a Source and, for at most `wait`, waits until the controllers have acted on that.
///
/// # Errors
/// Returns an [`Error`] if the write is refused, or the newest revision cannot be applied.
pub async fn run(
    hub: &Hub,
    name: &SubscriptionName,
    operation: Operation,
    wait: Option<Duration>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let namespace = hub
        .scope
        .namespace_for(&SOURCES, if name.is_bare { "" } else { &name.namespace })?;
    let (name, is_suspend) = (&*name.name, matches!(operation, Operation::Suspend));
    let title = format!("Source {}/{name}", namespace.unwrap_or_default());
    let patch = |patch: Value| async move {
        hub.client
            .patch(&SOURCES, namespace, name, None, Patch::Merge, &patch)
            .await
    };
    let (written, action) = match operation {
        Operation::Add { spec, to } => {
            let mut source = json!({
                "apiVersion": SOURCES.api_version(), "kind": SOURCES.kind,
                "metadata": {"name": name}, "spec": {"clusterSelector": to.0},
            });
            machinery::patch::merge_patch(&mut source["spec"], &spec);
            sources::Spec::parse(&source).map_err(|problem| Error::Usage(format!("{title}: {problem}")))?;
            (hub.client.create(&SOURCES, namespace, &source).await, "created")
        }
        Operation::Sync { force, now } => {
            let annotations = json!({FETCH: now.to_string(), FORCE: force.then(|| now.to_string())});
            (
                patch(json!({"metadata": {"annotations": annotations}})).await,
                "sync requested",
            )
        }
        Operation::Suspend => (patch(json!({"spec": {"suspend": true}})).await, "suspended"),
        Operation::Resume => (patch(json!({"spec": {"suspend": null}})).await, "resumed"),
    };
    let mut source = written.map_err(Error::hub(format!("cannot write {title}")))?;
    writeln!(out, "source.{}/{name} {action}", SOURCES.group)?;
    let (Some(wait), started) = (wait, tokio::time::Instant::now()) else {
        return Ok(());
    };
    while Source::view(&source).status().observed_generation() != Some(meta::generation(&source))
        || Source::view(&source).status().last_handled_fetch() != meta::annotation(&source, FETCH)
    {
        if started.elapsed() > wait {
            return Err(Error::Failed(format!(
                "the controllers have not reported on {title} within {wait:?} (--timeout)"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        source = hub
            .client
            .get(&SOURCES, namespace, name)
            .await
            .map_err(Error::hub(format!("cannot get {title}")))?;
    }
    let synced = overview::condition(&source, SYNCED);
    let message = sanitize(text(&synced["message"]));
    match synced["status"] == "True" {
        _ if is_suspend => Ok(()),
        true => Ok(writeln!(out, "{message}")?),
        false => Err(Error::Failed(format!("{title} is not synced: {message}"))),
    }
}
