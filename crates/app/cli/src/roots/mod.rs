//! What the `source` commands do for a [root](fleet_api::roots).

mod argocd_clusters;
mod argocd_repositories;
mod copy;
mod hand_back;

mod originals;
pub(crate) mod survey;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use std::time::Duration;

use application::DryRunMode;
use application::source::{Operation, await_report, change, has_reported, roots};
use fleet_api::sources::{EXCLUDED, MODIFIED, SOURCES, SUSPENDED, SYNCED, Source};
use fleet_client::{Hub, Lister as _, SubscriptionName, sanitize, subscriptions};
use fleet_status::overview::{condition, source_tree};
use jiff::Timestamp;
use machinery::json::text;
use machinery::meta;
use serde_json::Value;

pub use self::argocd_clusters::{ClusterSecrets, copy_from_argocd};
pub(crate) use self::argocd_repositories::missing_credentials;
pub(crate) use self::copy::preview_copies;
pub use self::copy::{CopyOptions, copy};
pub use self::hand_back::hand_back;
pub(crate) use self::originals::warn_of_copies;
use crate::Error;

pub use crate::plan::root::plan_checkout;

/// Reads a root's `spec.rollout` from a file that has a Rollout, or only its spec.
///
/// # Errors
/// If it has anything else.
pub fn read_rollout(path: &Path) -> Result<Value, Error> {
    let invalid = |problem: &str| Error::Usage(format!("--rollout {}: {problem}", path.display()));
    let bytes = std::fs::read(path).map_err(crate::objects::read_error(path))?;
    let documents = application::documents(&bytes, &mut drop).map_err(|it| invalid(&it))?;
    let spec = match &documents[..] {
        [only] => only.get("spec").unwrap_or(only).as_object().cloned(),
        _ => None,
    };
    let mut spec = spec.ok_or_else(|| invalid("expected one Rollout, or its spec"))?;
    spec.remove("subscription");
    let spec = spec.into();
    fleet_api::selectors::check_within(&spec, "spec").map_err(|it| invalid(&it))?;
    Ok(spec)
}

/// Indents with spaces, so that scripts still find the name in its column.
pub(crate) fn indent(depth: usize, name: &str) -> String {
    "  ".repeat(depth) + name
}

/// Orders and indents a Table of Sources as a tree.
pub(crate) async fn arrange_table(hub: &Hub, table: &mut Value, selector: &str) -> Result<(), Error> {
    let is_application = |row: &Value| meta::label(&row["object"], fleet_api::roots::ROOT).is_some();
    let Some(rows) = table["rows"]
        .as_array_mut()
        .filter(|it| it.iter().any(is_application))
    else {
        return Ok(());
    };
    let mut all = Vec::new();
    for namespace in hub.list_namespaces(&SOURCES).await? {
        all.extend(
            hub.client
                .objects(&SOURCES, namespace.as_deref(), selector)
                .await
                .map_err(Error::hub("cannot list Sources"))?,
        );
    }
    let tree = source_tree(all.iter().map(|it| &**it)).into_iter().enumerate();
    let places =
        BTreeMap::from_iter(tree.map(|(index, (depth, it))| (meta::namespaced_name(it), (index, depth))));
    let place = |row: &Value| {
        places
            .get(&meta::namespaced_name(&row["object"]))
            .copied()
            .unwrap_or_default()
    };
    rows.sort_by_cached_key(place);
    for row in rows {
        row["cells"][0] = indent(place(row).1, meta::name(&row["object"])).into();
    }
    Ok(())
}

fn namespace<'a>(hub: &'a Hub, name: &'a SubscriptionName) -> Result<Option<&'a str>, Error> {
    Ok(hub
        .scope
        .namespace_for(&SOURCES, if name.is_bare { "" } else { &name.namespace })?)
}

/// Gets a root, and refuses any other Source.
async fn get(hub: &Hub, name: &SubscriptionName) -> Result<Option<Value>, Error> {
    let found = hub
        .client
        .get_opt(&SOURCES, namespace(hub, name)?, &name.name)
        .await;
    match found.map_err(Error::hub(format!("cannot get Source {}", name.name)))? {
        Some(it) if !Source::view(&it).is_root() => {
            let hint = Source::view(&it).root().map(|it| format!("; its root is {it}"));
            Err(Error::Usage(format!(
                "Source {} is not a root{}",
                meta::namespaced_name(&it),
                hint.unwrap_or_default()
            )))
        }
        found => Ok(found),
    }
}

/// If a name is that of an application, has its root check the repository.
pub(crate) async fn sync_root_of(
    hub: &Hub,
    name: &SubscriptionName,
    now: Timestamp,
    wait: Option<Duration>,
) -> Result<(), Error> {
    let source = subscriptions::of_root(hub, namespace(hub, name)?, &name.name)
        .await
        .unwrap_or_default();
    if let Some(root) = Source::view(&source).root() {
        let name = SubscriptionName {
            name: root.to_owned(),
            ..name.clone()
        };
        let root = change(hub, &name, Operation::Sync { force: false, now }, DryRunMode::No)
            .await?
            .object;
        if let Some(wait) = wait {
            let root = await_report(hub, root, wait).await?;
            let synced = condition(&root, SYNCED);
            if synced["status"] == "False" {
                hub.warn(&format!(
                    "its root {} is not synced: {}",
                    name.name,
                    sanitize(text(&synced["message"]))
                ));
            }
        }
    }
    Ok(())
}

async fn sync_where(
    hub: &Hub,
    root: &Value,
    operation: Operation,
    is_wanted: fn(&Value) -> bool,
) -> Result<(), Error> {
    for source in roots::applications(hub, root)
        .await?
        .iter()
        .filter(|it| is_wanted(it))
    {
        match change(
            hub,
            &SubscriptionName::of(source),
            operation.clone(),
            DryRunMode::No,
        )
        .await
        {
            Err(error) if error.request_error().is_some_and(k8s_client::Error::is_not_found) => {}
            result => drop(result?),
        }
    }
    Ok(())
}

/// Restores the applications that were edited or rolled back on the hub.
pub(crate) async fn force(hub: &Hub, root: &Value, now: Timestamp) -> Result<(), Error> {
    sync_where(hub, root, Operation::Sync { force: true, now }, |it| {
        condition(it, SYNCED)["reason"] == MODIFIED
    })
    .await
}

/// Makes [`report`] wait for every application, because new settings come without a new commit.
pub(crate) async fn sync_all(hub: &Hub, root: &Value, now: Timestamp) -> Result<(), Error> {
    sync_where(hub, root, Operation::Sync { force: false, now }, has_reported).await
}

/// Waits until the applications have acted on their root's commit, and fails with those that are held or refused.
pub(crate) async fn report(
    hub: &Hub,
    root: &Value,
    now: Timestamp,
    wait: Duration,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    // Only the answer to a request tells a current failure from an earlier one.
    sync_where(hub, root, Operation::Sync { force: false, now }, |it| {
        has_reported(it)
            && (condition(it, SYNCED)["status"] == "False"
                || Source::view(it).status().revision().correction().is_present())
    })
    .await?;
    let commit = Source::view(root).status().revision();
    let is_done = |it: &Value| {
        let own = Source::view(it).status().revision();
        let is_current = own.id() == commit.id() || own.applied_at() > commit.applied_at();
        meta::is_deleting(it)
            || has_reported(it) && (is_current || condition(it, SYNCED)["status"] == "False")
    };
    let (mut counts, mut problems) = (BTreeMap::new(), adoption::Findings::default());
    for source in roots::await_all(hub, root, wait, is_done)
        .await?
        .iter()
        .filter(|it| !meta::is_deleting(it))
    {
        let (synced, warnings) = (
            condition(source, SYNCED),
            Source::view(source).status().revision().warnings(),
        );
        let reason = text(&synced["reason"]);
        warnings
            .iter()
            .filter(|_| reason != EXCLUDED)
            .for_each(|it| hub.warn(&sanitize(it)));
        *counts.entry(reason.to_owned()).or_insert(0) += 1;
        if ![SYNCED, SUSPENDED, EXCLUDED, MODIFIED, "WaitingForDependency"].contains(&reason) {
            problems.add(format!("{}: {}", meta::name(source), text(&synced["message"])));
        }
    }
    let counts = Vec::from_iter(counts.iter().map(|(reason, count)| format!("{count} {reason}")));
    writeln!(
        out,
        "Applications: {}",
        if counts.is_empty() {
            "none".to_owned()
        } else {
            counts.join(", ")
        }
    )?;
    if problems.is_empty() {
        commit.warnings().iter().for_each(|it| hub.warn(&sanitize(it)));
    } else {
        problems.add(adoption::Findings::from_iter(commit.warnings().iter()));
    }
    Ok(problems.finish()?)
}
