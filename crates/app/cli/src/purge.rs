//! The command `clusters purge`.

use std::io::Write;

use application::data_loss::HEADING;
use application::purge::{Filter, request};
use fleet_client::{Hub, sanitize};
use machinery::meta;

use crate::{Confirm, Error};

/// Has the named or selected clusters, or else all, delete the retained data that matches a filter.
///
/// # Errors
/// Returns an [`Error`] if nothing matches, the user declines or the hub refuses.
pub async fn purge(
    hub: &Hub,
    names: &[String],
    selector: Option<&str>,
    filter: &Filter,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if names.is_empty() && selector.is_none() && filter.subscription.is_none() {
        return Err(Error::Usage(
            "name the clusters, or use --selector or --subscription".into(),
        ));
    }
    let clusters = crate::clusters::select_or_all(hub, names, selector).await?;
    let namespace = hub.scope.context_namespace();
    let mut found = Vec::from_iter(clusters.iter().map(|it| (it, filter.select(it, namespace))));
    let mut blocked = Vec::new();
    for (cluster, all) in &mut found {
        for data in all.extract_if(.., |it| it.blocked) {
            let line = format!(
                "{} (in {}) stays: {}",
                data.feed,
                meta::name(cluster),
                data.reason.unwrap_or_default()
            );
            blocked.push(sanitize(&line).to_string());
        }
    }
    found.retain(|it| !it.1.is_empty());
    let lines = |(cluster, all): &(&serde_json::Value, Vec<fleet_api::clusters::RetainedData>)| {
        Vec::from_iter(
            all.iter()
                .map(|it| format!("{} (in {})", it.feed, meta::name(cluster))),
        )
    };
    if found.is_empty() && blocked.is_empty() {
        return Err(Error::Missing("no retained data matches".into()));
    } else if found.is_empty() {
        return Err(Error::Several(blocked.into_iter().map(Error::Failed).collect()));
    }
    for line in blocked {
        writeln!(out, "{line}")?;
    }
    confirm.ask(HEADING, &Vec::from_iter(found.iter().flat_map(lines)))?;
    for selected in &found {
        request(hub, selected.0, &selected.1).await?;
        for line in lines(selected) {
            writeln!(out, "{} will be deleted", sanitize(&line))?;
        }
    }
    Ok(())
}
