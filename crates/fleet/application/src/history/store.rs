//! Reads a Subscription's history, and adds to it where the controllers do not.

use std::collections::BTreeMap;
use std::sync::Arc;

use distribution::revision::{self, Content, Entry, MAX_REVISIONS, Snapshot, standalone};
use fleet_api::kubernetes::SECRETS;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_api::names::RESERVED_NAMESPACE;
use fleet_api::revisions::{Origin, REVISIONS};
use fleet_client::{Hub, Lister as _};
use hub::shadow::revisions_path;
use jiff::Timestamp;
use k8s_client::{DeleteOptions, Patch};
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::HistoryError;
use crate::Error;

fn selector(subscription: &Value) -> String {
    format!("{SUBSCRIPTION_UID}={}", meta::uid(subscription))
}

async fn records(hub: &Hub, subscription: &Value) -> Result<Vec<Arc<Value>>, k8s_client::Error> {
    let listed = match hub
        .client
        .objects(
            &REVISIONS,
            Some(meta::namespace(subscription)),
            &selector(subscription),
        )
        .await
    {
        // The user's role may be older than the kind.
        Err(error) if error.is_forbidden() => {
            let served = hub.client.get_path(&revisions_path(subscription, None)).await;
            served.map(|it| items(&it["items"]).cloned().map(Arc::new).collect())
        }
        listed => listed,
    };
    match listed {
        Err(error)
            if error.is_not_found()
                || error.is_forbidden() && !fleet_api::revisions::is_supported(subscription) =>
        {
            Ok(Vec::new())
        }
        listed => listed,
    }
}

/// Returns a Subscription's revisions, oldest first. A user who may not list Secrets gets only those that have a record.
pub(super) async fn history(hub: &Hub, subscription: &Value) -> Result<Vec<Entry>, Error> {
    let records = records(hub, subscription)
        .await
        .map_err(Error::hub("cannot list the revisions"))?;
    let (namespace, selector) = (
        Some(meta::namespace(subscription)),
        standalone::selector(subscription),
    );
    let secrets = match hub.client.objects(&SECRETS, namespace, &selector).await {
        Err(error) if error.is_forbidden() && !records.is_empty() => Vec::new(),
        listed => listed.map_err(Error::hub("cannot list the Secrets of the revision history"))?,
    };
    Ok(revision::history(&records, &secrets))
}

/// Reads the content of a revision.
pub(super) async fn content(hub: &Hub, subscription: &Value, entry: &Entry) -> Result<Content, Error> {
    let number = entry.spec.number;
    let corrupt = |problem: String| Error::from(HistoryError::Corrupt { number, problem });
    if entry.is_standalone() {
        return standalone::content(&entry.object)
            .ok_or_else(|| corrupt(format!("cannot decode Secret {:?}", meta::name(&entry.object))));
    }
    let failed = || Error::hub(format!("cannot read revision {number}"));
    match hub
        .client
        .get_path(&revisions_path(subscription, Some(number)))
        .await
    {
        // Clusternet's hub does not serve it.
        Err(error) if error.is_not_found() => {}
        served => {
            return serde_json::from_value(served.map_err(failed())?).map_err(|it| corrupt(it.to_string()));
        }
    }
    let pieces = hub
        .client
        .objects(&SECRETS, Some(RESERVED_NAMESPACE), &selector(subscription))
        .await;
    let pieces = pieces.map_err(failed())?;
    let pieces = BTreeMap::from_iter(pieces.iter().map(|it| (meta::name(it), it)));
    let loaded = Snapshot::load(&entry.spec, subscription, &|it| pieces.get(it).copied().cloned());
    Ok(loaded.map_err(|it| corrupt(it.to_string()))?.content)
}

/// Stores `current` in a Secret, unless it equals the newest revision, and deletes the oldest such Secrets.
pub(super) async fn append(
    hub: &Hub,
    subscription: &Value,
    current: Content,
    origin: &Origin,
) -> Result<(), Error> {
    let (all, namespace) = (
        history(hub, subscription).await?,
        Some(meta::namespace(subscription)),
    );
    let snapshot = |content| Snapshot {
        content,
        version: None,
    };
    let (current, newest) = (snapshot(current), all.last());
    let before = match newest.map(|it| content(hub, subscription, it)) {
        None => None,
        Some(read) => match read.await {
            Err(Error::History(_)) => None,
            read => Some(snapshot(read?)),
        },
    };
    // The Secret's own creation time counts.
    let next = revision::next(
        subscription,
        newest.map(|it| (&it.spec, before.as_ref())),
        &current,
        origin,
        Timestamp::UNIX_EPOCH,
    );
    let Some(spec) = next else {
        if let Some(newest) = newest.filter(|it| it.is_standalone())
            && let Some(patch) = standalone::resolution_patch(&newest.object, &current.content)
        {
            let patched = hub
                .client
                .patch(
                    &SECRETS,
                    namespace,
                    meta::name(&newest.object),
                    None,
                    Patch::Merge,
                    &patch,
                )
                .await;
            patched.map_err(Error::hub(format!(
                "cannot note the chart versions of revision {}",
                newest.spec.number
            )))?;
        }
        return Ok(());
    };
    let created = hub
        .client
        .create(
            &SECRETS,
            namespace,
            &standalone::secret(subscription, &spec, &current.content),
        )
        .await;
    created.map_err(Error::hub(format!("cannot store revision {}", spec.number)))?;
    for old in all
        .iter()
        .rev()
        .skip(MAX_REVISIONS - 1)
        .filter(|it| it.is_standalone())
    {
        match hub
            .client
            .delete(
                &SECRETS,
                namespace,
                meta::name(&old.object),
                &DeleteOptions::background(),
            )
            .await
        {
            Err(error) if error.is_not_found() => {}
            deleted => deleted.map_err(Error::hub(format!("cannot delete revision {}", old.spec.number)))?,
        }
    }
    Ok(())
}
