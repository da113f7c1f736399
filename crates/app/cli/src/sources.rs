//! The `source` commands.

use std::io::Write;
use std::time::Duration;

use application::DryRunMode;
use application::source::change;
use application::write::WriteResult;
use fleet_api::sources::{REPORTED, SOURCES, SYNCED, Source};
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

use crate::Error;
pub use crate::plan::new_source::{DryRunOptions, DryRunOutput, dry_run};
pub use application::source::{Application, Operation, await_report, of_subscription};
use fleet_client::definitions::{self, Access};
use fleet_client::sanitize;
use fleet_client::{Hub, SubscriptionName};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command that configures a Source waits for its first commit status.
const COMMIT_STATUS_WAIT: Duration = Duration::from_secs(5);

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
    let mut application = None;
    if matches!(
        operation,
        Operation::Sync { .. } | Operation::Suspend | Operation::Resume
    ) {
        let namespace = if name.is_bare { "" } else { &name.namespace };
        application = definitions::find(hub, namespace, &name.name, Access::Write).await?;
    }
    let name = application.as_ref().unwrap_or(name);
    let (force, now) = match operation {
        Operation::Sync { force, now } => {
            crate::roots::sync_root_of(hub, name, now, wait).await?;
            (force, now)
        }
        Operation::Add { .. } | Operation::Set(_) | Operation::Suspend | Operation::Resume => {
            (false, clock::Env::system().now())
        }
    };
    let is_suspend = matches!(operation, Operation::Suspend);
    let is_new = matches!(operation, Operation::Add { .. });
    let is_configured = is_new || matches!(operation, Operation::Set(_));
    let WriteResult {
        object: source,
        action,
    } = change(hub, name, operation, DryRunMode::No).await?;
    let (namespace, name) = (meta::namespace(&source).to_owned(), &*name.name);
    let (title, namespace) = (format!("Source {namespace}/{name}"), Some(&*namespace));
    writeln!(out, "source.{}/{name} {action}", SOURCES.group)?;
    let is_root = Source::view(&source).is_root();
    if is_root && force {
        crate::roots::force(hub, &source, now).await?;
    }
    let Some(wait) = wait else { return Ok(()) };
    let source = await_report(hub, source, wait).await?;
    let synced = machinery::conditions::condition(&source, SYNCED).unwrap_or(&Value::Null);
    let message = sanitize(text(&synced["message"]));
    if is_configured && Source::view(&source).spec().report().is_present() {
        // A slow host is no reason to fail, and `status` shows the result later.
        let problem =
            tokio::time::timeout(wait.min(COMMIT_STATUS_WAIT), commit_status_problem(hub, &source)).await;
        if let Ok(Some(problem)) = problem {
            hub.warn(&format!("{title} cannot report its commits: {problem}"));
        }
    }
    match synced["status"] == "True" {
        _ if is_suspend => Ok(()),
        true if is_root => {
            writeln!(out, "{message}")?;
            if action == "configured" {
                crate::roots::sync_all(hub, &source, now).await?;
            }
            crate::roots::report(hub, &source, now, wait, out).await
        }
        true => {
            Source::view(&source)
                .status()
                .revision()
                .warnings()
                .iter()
                .for_each(|it| hub.warn(it));
            if is_new
                && let Ok(Some(chart)) = hub
                    .client
                    .get_opt(&fleet_api::apps::HELM_CHARTS, namespace, name)
                    .await
            {
                crate::chart::warn_of_second_release(hub, name, &chart["spec"]).await;
            }
            writeln!(out, "{message}")?;
            print_remotes(Source::view(&source).status().revision().remotes().iter(), out)
        }
        false => {
            let mut errors = Vec::from_iter(
                Source::view(&source)
                    .status()
                    .problems()
                    .iter()
                    .map(|it| sanitize(it).into_owned()),
            );
            errors.push(match errors.len() {
                0 => format!("{title} is not synced: {message}"),
                _ => format!("{title} is not synced, because of these problems"),
            });
            let hint =
                fleet_status::overview::set_command(&source).map(|it| format!("\nTo add a flag: {it}"));
            Err(Error::Failed(
                errors.join("\nerror: ") + &hint.unwrap_or_default(),
            ))
        }
    }
}

/// Waits for the condition `Reported`, and returns its message if it is false.
async fn commit_status_problem(hub: &Hub, source: &Value) -> Option<String> {
    loop {
        let live = hub
            .client
            .get(&SOURCES, Some(meta::namespace(source)), meta::name(source))
            .await
            .ok()?;
        let reported = machinery::conditions::condition(&live, REPORTED).unwrap_or_default();
        if reported["observedGeneration"] == meta::generation(&live) {
            return (reported["status"] == "False")
                .then(|| sanitize(text(&reported["message"])).into_owned());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn print_remotes<'a>(
    mut remotes: impl Iterator<Item = &'a str>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    Ok(remotes.try_for_each(|it| writeln!(out, "  with {}", sanitize(it)))?)
}
