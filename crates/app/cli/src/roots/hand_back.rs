//! `source hand-back`.

use std::io::Write;
use std::time::Duration;

use fleet_api::sources::SOURCES;
use fleet_client::{Hub, SubscriptionName, sanitize};
use gitops::takeover::{HandBack, HandBackError};
use jiff::Timestamp;
use machinery::meta;

use crate::Error;

impl From<HandBackError> for Error {
    fn from(error: HandBackError) -> Self {
        match error {
            HandBackError::Hub(error) => error.into(),
            HandBackError::Refused(findings) => findings.into(),
        }
    }
}

/// Hands a root back, and prints the command that starts its tool. `wait` limits each wait for the controllers.
///
/// # Errors
/// Returns an [`Error`] before any write if a cluster is unreachable or not at the newest commit.
pub async fn hand_back(
    hub: &Hub,
    name: &SubscriptionName,
    helm: &helm::Helm,
    now: Timestamp,
    wait: Duration,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let missing = || {
        Error::Missing(format!(
            "Source {} not found; if it was handed back, only Flux or Argo CD remains to be started",
            name.name
        ))
    };
    let root = &super::get(hub, name).await?.ok_or_else(missing)?;
    let begun = HandBack::begin(hub, root, helm, now, wait).await?;
    let steps = async {
        for (cluster, done) in begun.restore(now).await? {
            writeln!(out, "{cluster}: {}", sanitize(&done))?;
        }
        if let Some(mut definitions) = begun.central_definitions() {
            writeln!(
                out,
                "# If Argo CD runs outside these clusters, apply this there first, after deleting, without their finalizers, the definitions that have left Git or have another parent."
            )?;
            definitions.try_for_each(|it| write!(out, "---\n{}", codec::yaml::to_string(it)))?;
            writeln!(out, "...")?;
        }
        Ok(begun.finish(wait).await?)
    };
    let (tool, full_name) = (begun.tool.title(), meta::namespaced_name(root));
    let unfinished = format!("do not start {tool} yet; repeat `tombolo source hand-back {full_name}`");
    steps
        .await
        .map_err(|it| Error::Several(vec![it, Error::Failed(unfinished)]))?;
    writeln!(
        out,
        "source.{}/{} handed back at {}",
        SOURCES.group,
        name.name,
        begun.target.name()
    )?;
    for command in &begun.start_commands {
        writeln!(out, "Start {tool} in each cluster: {}", sanitize(command))?;
    }
    Ok(())
}
