//! Prints a Subscription's revisions, and what a rollback changed.

use std::io::Write;

use application::history::{HistoryError, Undone, revision_log};
use distribution::revision::abbreviate;
use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::revisions::RevisionSpec;
use fleet_api::rollouts::short_version;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::output::{print_objects, print_table};
use crate::{Error, Format};
use fleet_client::Hub;

const MAX_CHANGES: usize = 3;

/// Prints the revisions of a Subscription.
pub(crate) async fn print(
    hub: &Hub,
    subscription: &Value,
    format: &Format,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let log = revision_log(hub, subscription).await?;
    if log.is_empty() {
        return Err(application::Error::from(HistoryError::empty(subscription)).into());
    }
    if !matches!(format, Format::Table | Format::Wide) {
        return print_objects(out, format, log.iter().map(document).collect(), false);
    }
    let is_wide = *format == Format::Wide;
    let mut rows = Vec::new();
    for revision in &log {
        let mut changes = revision.changes.clone();
        abbreviate(&mut changes, if is_wide { usize::MAX } else { MAX_CHANGES });
        let restored = revision.restored.map(|it| format!("rollback to {it}"));
        changes.splice(..0, restored.or(revision.commit.clone()));
        let mut row = vec![
            revision.number.to_string(),
            machinery::age::since(&revision.created_at, now),
        ];
        let details = [
            revision.version.as_deref().map(short_version),
            revision.author.as_deref(),
        ];
        row.extend(
            details
                .iter()
                .filter(|_| is_wide)
                .map(|it| it.unwrap_or("-").to_owned()),
        );
        let blank = vec![String::new(); row.len()];
        rows.push([row, vec![changes.join(", ")]].concat());
        // The first one names the revision.
        rows.extend(
            revision
                .commits
                .iter()
                .skip(1)
                .map(|it| [&blank[..], &[format!("after {it}")]].concat()),
        );
    }
    let header: &[&str] = if is_wide {
        &["REVISION", "AGE", "VERSION", "AUTHOR", "CHANGES"]
    } else {
        &["REVISION", "AGE", "CHANGES"]
    };
    print_table(
        out,
        &Vec::from_iter(header.iter().map(|it| (*it).to_owned())),
        &rows,
    )
}

fn document(it: &RevisionSpec) -> Value {
    json!({
        "revision": it.number, "creationTimestamp": it.created_at, "changes": it.changes, "restored": it.restored,
        "commit": it.commit, "commitId": it.commit_id, "commits": it.commits, "author": it.author, "version": it.version,
    })
}

/// Prints the rollback of the Subscription `name`.
pub(crate) fn print_undone(name: &str, undone: &Undone, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    for change in &undone.changes {
        writeln!(out, "{}", fleet_client::sanitize(&change.summary()))?;
    }
    Ok(writeln!(
        out,
        "subscription.{}/{name} rolled back to {}",
        SUBSCRIPTIONS.group, undone.revision
    )?)
}

/// Words an error for the command line.
pub(crate) fn message(error: &HistoryError) -> String {
    if matches!(error, HistoryError::Empty { .. }) {
        return format!(
            "{error}, which `tombolo apply --subscription`, a Source or a write through its kubeconfig starts. To roll \
             back, apply the previous files again"
        );
    }
    error.to_string()
}
