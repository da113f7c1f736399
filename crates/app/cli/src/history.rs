//! Prints a Subscription's revisions, and what a rollback changed.

use std::io::Write;

use application::history::{HistoryError, Undone, revision_log};
use fleet_api::apps::SUBSCRIPTIONS;
use jiff::Timestamp;
use machinery::json::{strings, text};
use serde_json::Value;

use crate::output::{print_objects, print_table};
use crate::{Error, Format};
use fleet_client::Hub;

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
        return print_objects(out, format, log, false);
    }
    let row = |revision: &Value| {
        let mut changes = Vec::from_iter(strings(&revision["changes"]).map(str::to_owned));
        // Changes that name images are the most informative, so they come first.
        changes.sort_by_key(|it| !it.ends_with(')'));
        if *format != Format::Wide && changes.len() > 3 {
            let more = changes.split_off(2).len();
            changes.push(format!("{more} more"));
        }
        let restored = revision["restored"]
            .as_u64()
            .map(|it| format!("rollback to {it}"));
        changes.splice(..0, restored.or(revision["commit"].as_str().map(str::to_owned)));
        vec![
            revision["revision"].to_string(),
            machinery::age::since(text(&revision["creationTimestamp"]), now),
            changes.join(", "),
        ]
    };
    let rows = Vec::from_iter(log.iter().map(row));
    print_table(out, &["REVISION", "AGE", "CHANGES"].map(str::to_owned), &rows)
}

/// Prints the rollback of the Subscription `name`.
pub(crate) fn print_undone(name: &str, undone: &Undone, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    for change in &undone.changes {
        writeln!(out, "{}", fleet_client::sanitize(&change.summary()))?;
    }
    Ok(writeln!(
        out,
        "subscription.{}/{name} rolled back to revision {}",
        SUBSCRIPTIONS.group, undone.number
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
