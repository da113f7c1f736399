//! Lists and watches the objects that match.

use std::collections::BTreeSet;
use std::time::Duration;

use fleet_client::Hub;
use k8s_client::WatchEvent;
use machinery::meta;
use serde_json::Value;

use crate::sort::SortBy;
use crate::{Error, Order, PAGE_SIZE, Search, cluster_of, continue_token, search_error, take_items};

/// The duration of one watch request. Each request returns the current warnings about stale clusters.
const WATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a watch is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What happened to the objects that a watch reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
}

impl Search<'_> {
    /// Returns the objects that match, by default sorted by cluster, namespace, kind and name. With `min_count`, it may
    /// return only the start of the list, with more objects than that.
    ///
    /// # Errors
    /// Returns an [`Error`] if the search fails or the objects cannot be sorted.
    pub async fn list(
        &mut self,
        order: Option<Order<'_>>,
        min_count: Option<usize>,
    ) -> Result<Vec<Value>, Error> {
        let Some(order) = order else {
            return Ok(read(self, &[], min_count).await?.0);
        };
        let sort_by = SortBy::parse(order.field)?;
        let (objects, _) = read(self, sort_by.parameter().as_slice(), None).await?;
        sort_by.sort(objects, order.reverse)
    }

    /// Reports the objects that match as added, and then each change. It resumes after a lost connection.
    ///
    /// # Errors
    /// Returns only if the server rejects the search or `report` fails.
    pub async fn watch<E: From<Error>>(
        &mut self,
        mut report: impl FnMut(EventType, Vec<Value>) -> Result<(), E>,
    ) -> Result<(), E> {
        let hub = self.hub;
        loop {
            let (objects, mut version) = read(self, &[], None).await?;
            report(EventType::Added, objects)?;
            loop {
                let path = self.path(&[
                    ("watch", "true"),
                    ("allowWatchBookmarks", "true"),
                    ("timeoutSeconds", &WATCH_TIMEOUT.as_secs().to_string()),
                    ("resourceVersion", &version),
                ]);
                let earliest = tokio::time::Instant::now() + RETRY_DELAY;
                match follow(hub, &path, &mut version, &mut report).await? {
                    Some(error) if error.is_expired() => break,
                    Some(error) if error.api().is_some_and(|error| error.code < 500) => {
                        return Err(search_error(error).into());
                    }
                    Some(_) => {
                        hub.warn("the connection to the hub was lost; the watch resumes when it is back")
                    }
                    None => {}
                }
                tokio::time::sleep_until(earliest).await;
            }
            hub.warn(
                "the watch fell too far behind, or the database was replaced; listing all objects again",
            );
        }
    }
}

/// Lists the objects, sorted by cluster, namespace, kind and name, and returns the list's resourceVersion. With
/// `min_count`, it may stop once it has more than that many.
async fn read(
    search: &mut Search<'_>,
    parameters: &[(&str, &str)],
    min_count: Option<usize>,
) -> Result<(Vec<Value>, String), Error> {
    let (mut objects, mut token, mut seen) = (Vec::new(), String::new(), BTreeSet::new());
    let version = loop {
        let mut page = search
            .get(&[parameters, &[("limit", PAGE_SIZE), ("continue", &token)]].concat())
            .await?;
        // A custom resource may be stored in several versions.
        let is_new = |object: &Value| {
            seen.insert([cluster_of(object), meta::uid(object), meta::name(object)].map(str::to_owned))
        };
        objects.extend(take_items(&mut page).into_iter().filter(is_new));
        token = continue_token(&page);
        // The server sorts a namespace by name, so the first objects by kind are known only at the end of the
        // namespace.
        let last_wanted = min_count.and_then(|count| objects.get(count.saturating_sub(1)));
        let has_enough = last_wanted
            .zip(objects.last())
            .is_some_and(|(wanted, last)| sort_key(wanted)[..2] != sort_key(last)[..2]);
        if token.is_empty() || has_enough {
            break meta::resource_version(&page).to_owned();
        }
    };
    objects.sort_by_cached_key(|object| sort_key(object).map(str::to_owned));
    Ok((objects, version))
}

pub(crate) fn sort_key(object: &Value) -> [&str; 4] {
    [
        cluster_of(object),
        meta::namespace(object),
        meta::kind(object),
        meta::name(object),
    ]
}

/// Reports the events of one watch request, and returns the error that ended it, if any.
async fn follow<E>(
    hub: &Hub,
    path: &str,
    version: &mut String,
    report: &mut impl FnMut(EventType, Vec<Value>) -> Result<(), E>,
) -> Result<Option<k8s_client::Error>, E> {
    let mut events = match hub
        .client
        .watch_path(path, k8s_client::ResponseFormat::Objects, WATCH_TIMEOUT)
        .await
    {
        Ok(events) => events,
        Err(error) => return Ok(Some(error)),
    };
    loop {
        let event = match events.next().await.transpose() {
            Ok(Some(event)) => event,
            ended => return Ok(ended.err()),
        };
        event.resource_version().clone_into(version);
        let (event, object) = match event {
            WatchEvent::Added(object) => (EventType::Added, object),
            WatchEvent::Modified(object) => (EventType::Modified, object),
            WatchEvent::Deleted(object) => (EventType::Deleted, object),
            WatchEvent::Bookmark(_) => continue,
        };
        report(event, vec![object])?;
    }
}
