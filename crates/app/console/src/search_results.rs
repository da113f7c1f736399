//! One page of search results, kept current by a watch. A field query reads every object, so it is too expensive to
//! repeat for each render.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use find::{WITH_APPLICATIONS, application_of, cluster_of, search_error, search_path};
use fleet_status::overview::text;
use k8s_client::{Client, ResponseFormat, WatchEvent};
use machinery::{ApiError, Reason, meta};
use serde_json::Value;
use tokio::sync::watch;

use crate::source::api_error;
use crate::view::Status;

const PAGE_SIZE: usize = 100;
/// Outlasts the time for which the cache serves one set of results.
const WATCH_TIMEOUT: Duration = Duration::from_secs(25);

/// What a table shows of an object. Many users' results are kept, so whole objects would take too much memory.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    /// Cluster, namespace, name, kind and API group, by which search sorts.
    pub(crate) key: [String; 5],
    pub(crate) api_version: String,
    pub(crate) created: String,
    pub(crate) status: Option<Status>,
    /// A pod's readiness, restarts and node.
    pub(crate) pod: [String; 3],
    /// Only a list names it, so it is empty for an object that a watch has added.
    pub(crate) application: String,
}

impl From<&Value> for Row {
    fn from(object: &Value) -> Self {
        Self {
            key: key(object).map(str::to_owned),
            api_version: meta::api_version(object).to_owned(),
            created: meta::creation_timestamp(object).to_owned(),
            status: crate::pages::object_status(object),
            pod: find::pod_cells(object),
            application: String::new(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct SearchResults<T = Row> {
    pub(crate) objects: Vec<T>,
    /// The token of the next page; empty on the last.
    pub(crate) next: String,
    pub(crate) warnings: Vec<String>,
    resource_version: String,
}

fn key(object: &Value) -> [&str; 5] {
    [
        cluster_of(object),
        meta::namespace(object),
        meta::name(object),
        meta::kind(object),
        find::group_of(meta::api_version(object)),
    ]
}

impl SearchResults<Value> {
    /// An invalid query is a 400, and a hub without search a 404.
    pub(crate) async fn list(client: &Client, parameters: &[(&str, &str)]) -> Result<Self, ApiError> {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let sink = warnings.clone();
        let client = client
            .clone()
            .with_warning_handler(move |it| sink.locked().push(it.to_owned()));
        let path = search_path(&[parameters, &[("limit", &PAGE_SIZE.to_string())]].concat());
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
            warnings: warnings.locked().clone(),
            resource_version: meta::resource_version(&page).to_owned(),
        })
    }
}

impl SearchResults {
    /// Lists the page of a query that starts at `token`, and watches it for [`WATCH_TIMEOUT`].
    pub(crate) async fn follow(
        client: Client,
        query: String,
        token: String,
    ) -> Result<watch::Receiver<Self>, ApiError> {
        let listed =
            SearchResults::list(&client, &[("q", &query), ("continue", &token), WITH_APPLICATIONS]).await?;
        let row = |object| Row {
            application: application_of(object).to_owned(),
            ..Row::from(object)
        };
        let results = Self {
            objects: listed.objects.iter().map(row).collect(),
            next: listed.next,
            warnings: listed.warnings,
            resource_version: listed.resource_version,
        };
        let seconds = WATCH_TIMEOUT.as_secs().to_string();
        let path = search_path(&[
            ("q", &query),
            ("watch", "true"),
            ("timeoutSeconds", &seconds),
            ("resourceVersion", &results.resource_version),
        ]);
        let (sender, receiver) = watch::channel(results);
        tokio::spawn(async move {
            // After a failure, the next list picks up the changes.
            let changes = async {
                let mut events = client
                    .watch_path(&path, ResponseFormat::Objects, WATCH_TIMEOUT)
                    .await
                    .ok()?;
                while let Some(Ok(event)) = events.next().await {
                    sender.send_modify(|results| results.apply(event, token.is_empty()));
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
        let (object, is_deleted) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => (object, false),
            WatchEvent::Deleted(object) => (object, true),
            WatchEvent::Bookmark(_) => return,
        };
        let object = Row::from(&object);
        let is_on_page = |index: usize| {
            (is_first_page || index > 0) && (self.next.is_empty() || index < self.objects.len())
        };
        match self.objects.iter().position(|it| it.key == object.key) {
            Some(index) if is_deleted => drop(self.objects.remove(index)),
            Some(index) => {
                let application = std::mem::take(&mut self.objects[index].application);
                self.objects[index] = Row {
                    application,
                    ..object
                };
            }
            None => {
                let index = self.objects.partition_point(|it| it.key < object.key);
                if !is_deleted && is_on_page(index) && self.objects.len() < 2 * PAGE_SIZE {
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
    fn an_event_changes_only_the_object_of_its_api_group() {
        let object =
            |version: &str| json!({"apiVersion": version, "kind": "Cluster", "metadata": {"name": "x"}});
        let mut results = SearchResults {
            objects: Vec::new(),
            next: String::new(),
            warnings: Vec::new(),
            resource_version: String::new(),
        };
        for version in ["a.io/v1", "b.io/v1", "b.io/v2", "c.io/v1"] {
            results.apply(WatchEvent::Added(object(version)), true);
        }
        results.apply(WatchEvent::Deleted(object("c.io/v1")), true);
        assert_eq!(
            Vec::from_iter(results.objects.iter().map(|it| &it.api_version)),
            ["a.io/v1", "b.io/v2"]
        );
    }

    #[test]
    fn an_event_neither_removes_nor_claims_an_application() {
        let object = |name: &str| json!({"metadata": {"name": name, "annotations": {"search.tombolo.io/application": "x/forged"}}});
        let listed = Row {
            application: "a/shop".into(),
            ..Row::from(&object("a"))
        };
        let mut results = SearchResults {
            objects: vec![listed],
            next: String::new(),
            warnings: Vec::new(),
            resource_version: String::new(),
        };
        for name in ["a", "b"] {
            results.apply(WatchEvent::Modified(object(name)), true);
        }
        assert_eq!(
            Vec::from_iter(results.objects.iter().map(|it| &it.application)),
            ["a/shop", ""]
        );
    }

    #[test]
    fn applies_only_changes_within_the_page() {
        let object = |name: &str| json!({"metadata": {"name": name}});
        for (is_first, next, expected) in [
            (true, "", "abcfg"),
            (true, "more", "abcf"),
            (false, "", "bcfg"),
            (false, "more", "bcf"),
        ] {
            let mut results = SearchResults {
                objects: ["b", "d", "f"].map(|it| Row::from(&object(it))).into(),
                next: next.into(),
                warnings: Vec::new(),
                resource_version: String::new(),
            };
            let changes = ["a", "c", "f", "g"].map(|it| WatchEvent::Modified(object(it)));
            for event in changes
                .into_iter()
                .chain(["d", "e"].map(|it| WatchEvent::Deleted(object(it))))
            {
                results.apply(event, is_first);
            }
            assert_eq!(
                results.objects.iter().map(|it| &*it.key[2]).collect::<String>(),
                expected
            );
        }
    }
}
