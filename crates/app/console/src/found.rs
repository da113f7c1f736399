//! One page of search results, and keeping it current with a watch. A query on a field reads every object, so it is too
//! expensive to repeat for each rendering.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use commands::{cluster_of, search_error, search_path};
use kubeio::{Client, Form, WatchEvent};
use machinery::{ApiError, Reason, meta};
use overview::text;
use serde_json::Value;
use tokio::sync::watch;

use crate::source::api_error;

const PAGE: usize = 100;
/// A watch outlasts the time for which its results are used.
const WATCH: Duration = Duration::from_secs(25);

#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) objects: Vec<Value>,
    /// The token of the next page; empty on the last.
    pub(crate) next: String,
    pub(crate) warnings: Vec<String>,
    resource_version: String,
}

/// The order of search.
fn key(object: &Value) -> [&str; 4] {
    [
        cluster_of(object),
        meta::namespace(object),
        meta::name(object),
        meta::kind(object),
    ]
}

impl Found {
    /// An invalid query is a 400, and a hub without search a 404.
    pub(crate) async fn list(client: &Client, parameters: &[(&str, &str)]) -> Result<Self, ApiError> {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let heard = warnings.clone();
        let client = client
            .clone()
            .with_warning_handler(move |it| heard.lock().expect("no holder panics").push(it.to_owned()));
        let path = search_path(&[parameters, &[("limit", &PAGE.to_string())]].concat());
        let mut page = client.get_path(&path).await.map_err(|error| {
            let reason = error.api().map_or(Reason::ServiceUnavailable, |it| it.reason);
            ApiError::new(reason, api_error(&search_error(error)).message)
        })?;
        let mut objects = page["items"]
            .as_array_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        // A custom resource may be stored in several versions.
        let mut seen = BTreeSet::new();
        objects.retain(|it| seen.insert(key(it).map(str::to_owned)));
        Ok(Self {
            objects,
            next: text(&page["continue"]).to_owned(),
            warnings: warnings.lock().expect("no holder panics").clone(),
            resource_version: meta::resource_version(&page).to_owned(),
        })
    }

    /// Lists the page of a query that starts at `token`, and follows its changes for a while.
    pub(crate) async fn follow(
        client: Client,
        query: String,
        token: String,
    ) -> Result<watch::Receiver<Self>, ApiError> {
        let found = Self::list(&client, &[("q", &query), ("continue", &token)]).await?;
        let seconds = WATCH.as_secs().to_string();
        let path = search_path(&[
            ("q", &query),
            ("watch", "true"),
            ("timeoutSeconds", &seconds),
            ("resourceVersion", &found.resource_version),
        ]);
        let (sender, receiver) = watch::channel(found);
        tokio::spawn(async move {
            // After a failure, the next list brings the changes.
            let changes = async {
                let mut events = client.watch_path(&path, Form::Objects, WATCH).await.ok()?;
                while let Some(Ok(event)) = events.next().await {
                    sender.send_modify(|found| found.apply(event, token.is_empty()));
                }
                Some(())
            };
            tokio::select! {
                _ = changes => {}
                () = sender.closed() => {}
            }
        });
        Ok(receiver)
    }

    /// An object that belongs on another page is ignored, and so are additions beyond twice a page's size.
    fn apply(&mut self, event: WatchEvent, is_first_page: bool) {
        let (object, is_gone) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => (object, false),
            WatchEvent::Deleted(object) => (object, true),
            WatchEvent::Bookmark(_) => return,
        };
        let is_here = |index: usize| {
            (is_first_page || index > 0) && (self.next.is_empty() || index < self.objects.len())
        };
        match self.objects.iter().position(|it| key(it) == key(&object)) {
            Some(index) if is_gone => drop(self.objects.remove(index)),
            Some(index) => self.objects[index] = object,
            None => {
                let index = self.objects.partition_point(|it| key(it) < key(&object));
                if !is_gone && is_here(index) && self.objects.len() < 2 * PAGE {
                    self.objects.insert(index, object);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_page_takes_the_changes_of_its_own_range_only() {
        let object = |name: &str| json!({"metadata": {"name": name}});
        for (is_first, next, expected) in [
            (true, "", "abcfg"),
            (true, "more", "abcf"),
            (false, "", "bcfg"),
            (false, "more", "bcf"),
        ] {
            let mut found = Found {
                objects: ["b", "d", "f"].map(object).into(),
                next: next.into(),
                ..Found::default()
            };
            let changes = ["a", "c", "f", "g"].map(|it| WatchEvent::Modified(object(it)));
            for event in changes
                .into_iter()
                .chain(["d", "e"].map(|it| WatchEvent::Deleted(object(it))))
            {
                found.apply(event, is_first);
            }
            assert_eq!(found.objects.iter().map(meta::name).collect::<String>(), expected);
        }
    }
}
