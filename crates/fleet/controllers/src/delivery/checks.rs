//! Runs the searches of Rollouts' checks through the search API, and keeps their latest answers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use distribution::Feed;
use distribution::rollout::checks::{Answer, Change, INTERVAL, Request};
use fleet_api::pre_pull;
use fleet_api::teams::Owner;
use jiff::Timestamp;
use k8s_client::{Client, ListOptions, query_string};
use machinery::json::{items, text};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

use crate::shared::Shared;

const SEARCH_PATH: &str = "/apis/clusterpedia.io/v1beta1/collectionresources/any";
const PEDIA_CLUSTERS: ApiResource = ApiResource::cluster(
    "cluster.clusterpedia.io",
    "v1alpha2",
    "pediaclusters",
    "PediaCluster",
);
/// The clusters that an answer covers in full and those in its scope, as `48/50`.
const SEARCHED: &str = "search.tombolo.io/searched-clusters";
/// A namespace or kind that the query asks for in vain, because the search is confined to other namespaces.
const OUTSIDE_NAMESPACES: &str = "search.tombolo.io/outside-namespaces";
/// For all searches of a wave.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The changes that are kept of one answer.
const MAX_CHANGES: usize = 50_000;
/// The cluster names in one URL, which may have 64 KiB.
const MAX_NAME_BYTES: usize = 48 << 10;

/// The searches for one Subscription's current wave.
#[derive(Default)]
pub(super) struct Searches {
    /// What the last plan asked for, by query.
    requests: Mutex<BTreeMap<String, Request>>,
    /// By query.
    answers: BTreeMap<String, Arc<Answer>>,
    due: Option<Instant>,
    /// Each member's name in search, by cluster namespace. It differs from its own if that was taken.
    names: BTreeMap<String, String>,
}

impl Searches {
    /// Records a request, and returns the latest answer to its query.
    pub(super) fn answer(&self, request: &Request) -> Option<Arc<Answer>> {
        self.requests
            .locked()
            .insert(request.query.clone(), request.clone());
        self.answers.get(&request.query).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    /// Runs the recorded requests if they are due, and returns whether it did. `owner` is that of the Rollout's namespace.
    pub(super) async fn refresh(&mut self, shared: &Shared, owner: &Owner) -> bool {
        let (requests, started) = (std::mem::take(&mut *self.requests.locked()), Instant::now());
        self.answers.retain(|query, _| requests.contains_key(query));
        if requests.is_empty() || self.due > Some(started) {
            return false;
        }
        for (query, request) in requests {
            let mut answer = Answer {
                request,
                time: shared.env.now(),
                changes: Vec::new(),
                problem: None,
            };
            let searching = Box::pin(self.search(&shared.client, owner, &mut answer));
            let result = tokio::time::timeout_at(started + TIMEOUT, searching).await;
            if let Err(problem) =
                result.unwrap_or_else(|_| Err(format!("search did not answer within {TIMEOUT:?}")))
            {
                answer.problem = Some(problem);
            }
            self.answers.insert(query, Arc::new(answer));
        }
        // A slow search must leave the worker to other Subscriptions most of the time.
        self.due = Some(started + INTERVAL.max(started.elapsed() * 5));
        true
    }

    async fn search(&mut self, client: &Client, owner: &Owner, answer: &mut Answer) -> Result<(), String> {
        let namespaces = match owner {
            Owner::Admin => String::new(),
            Owner::Team(bounds) => Vec::from_iter(bounds.namespaces.iter().map(String::as_str)).join(","),
            Owner::Frozen(reason) => return Err(reason.clone()),
        };
        if answer
            .request
            .clusters
            .keys()
            .any(|it| !self.names.contains_key(it))
        {
            let listed = client
                .list_all(&PEDIA_CLUSTERS, None, &ListOptions::default())
                .await;
            let name = |it: &Value| {
                (
                    text(&it["spec"]["managedCluster"]["namespace"]).to_owned(),
                    meta::name(it).to_owned(),
                )
            };
            self.names = listed
                .map_err(|it| failure(&it))?
                .items
                .iter()
                .map(name)
                .collect();
        }
        let (mut batches, mut bytes) = (BTreeMap::<usize, BTreeMap<&str, &str>>::new(), 0);
        for (namespace, cluster) in &answer.request.clusters {
            let Some((namespace, name)) = self.names.get_key_value(namespace) else {
                answer.problem = Some(format!("search does not know cluster {cluster}"));
                continue;
            };
            bytes += name.len() + "%2C".len();
            batches
                .entry(bytes / MAX_NAME_BYTES)
                .or_default()
                .insert(name, namespace);
        }
        for clusters in batches.values() {
            read_history(client, clusters, &namespaces, answer).await?;
        }
        Ok(())
    }
}

/// Adds the changes in some clusters to an answer. `clusters` maps their names in search to their namespaces.
async fn read_history(
    client: &Client,
    clusters: &BTreeMap<&str, &str>,
    namespaces: &str,
    answer: &mut Answer,
) -> Result<(), String> {
    let warning = Arc::new(Mutex::new(None));
    let first = Arc::clone(&warning);
    let client = client.clone().with_warning_handler(move |text| {
        first.locked().get_or_insert_with(|| text.to_owned());
    });
    let names = Vec::from_iter(clusters.keys().copied()).join(",");
    let (since, mut token) = (answer.request.since.to_string(), String::new());
    loop {
        let parameters = query_string(&[
            ("groups", "*"),
            ("q", &answer.request.query),
            ("clusters", &names),
            ("namespaces", namespaces),
            ("changedSince", &since),
            ("statusChanges", "true"),
            ("onlyMetadata", "true"),
            ("continue", &token),
        ]);
        let page = client
            .get_path(&format!("{SEARCH_PATH}{parameters}"))
            .await
            .map_err(|it| failure(&it))?;
        let changes = changes(&page, clusters);
        let coverage = meta::annotation(&page, SEARCHED).and_then(|it| it.split_once('/'));
        let (Some(changes), Some((searched, all)), "ChangeList") = (changes, coverage, meta::kind(&page))
        else {
            return Err("this version of search does not support checks; upgrade it".to_owned());
        };
        answer.changes.extend(changes);
        if searched != all {
            let cause = warning.locked().clone().unwrap_or_default();
            answer.problem = Some(format!("search covers {searched} of {all} cluster(s): {cause}"));
        }
        if let Some(outside) = meta::annotation(&page, OUTSIDE_NAMESPACES) {
            answer.problem = Some(format!(
                "it names {outside}, but its Team can search only the namespaces {namespaces}"
            ));
        }
        text(&page["continue"]).clone_into(&mut token);
        if token.is_empty() {
            return Ok(());
        }
        if answer.changes.len() > MAX_CHANGES {
            return Err(format!(
                "it matches more than {MAX_CHANGES} changes; narrow the query"
            ));
        }
    }
}

/// Reads a `ChangeList`. It leaves out the pods of a pre-pull, which fail to start by design.
fn changes(page: &Value, clusters: &BTreeMap<&str, &str>) -> Option<Vec<Change>> {
    let others = items(&page["items"]).filter(|item| meta::label(&item["object"], pre_pull::LABEL).is_none());
    others.map(|item| change(item, clusters)).collect()
}

/// Reads an item of a `ChangeList`.
fn change(item: &Value, clusters: &BTreeMap<&str, &str>) -> Option<Change> {
    let latest = text(&item["time"]).parse().ok()?;
    let not_before = text(&item["notBefore"]).parse().unwrap_or(Timestamp::MIN);
    Some(Change {
        cluster_namespace: (*clusters.get(text(&item["cluster"]))?).to_owned(),
        object: Feed::from_object(&item["object"]).to_string(),
        uid: meta::uid(&item["object"]).to_owned(),
        earliest: if item["late"] == true { not_before } else { latest },
        latest,
        matched_before: item["matchedBefore"].as_bool()?,
        matches_after: item["matchesAfter"] != false,
    })
}

fn failure(error: &k8s_client::Error) -> String {
    if error.is_not_found() {
        return "the hub has no search; install it, or remove the check".to_owned();
    }
    format!("search failed: {}", Chain(error))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::Full;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pods_of_a_pre_pull_fail_no_check() {
        let item = |name: &str, label: &str| {
            let object =
                json!({"kind": "Pod", "metadata": {"name": name, "uid": name, "labels": {label: "x"}}});
            json!({"cluster": "a", "time": "2027-01-01T00:00:00Z", "matchedBefore": false, "object": object})
        };
        let page = json!({"items": [item("pre-pull-1", pre_pull::LABEL), item("web", "app")]});
        let found = changes(&page, &[("a", "ns-a")].into()).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|change| &change.uid)), ["web"]);
    }

    #[tokio::test]
    async fn a_wave_of_a_thousand_clusters_costs_one_query() {
        let uris = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&uris);
        let client = Client::from_service(tower::service_fn(move |request: http::Request<Full<Bytes>>| {
            recorded.locked().push(request.uri().to_string());
            let page = json!({"kind": "ChangeList", "metadata": {"annotations": {SEARCHED: "1000/1000"}}});
            let response = kube_http::respond::json(http::StatusCode::OK, &page);
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        }));
        let names = BTreeMap::from_iter(
            (0..1_000).map(|it| (format!("ns-{it}"), format!("production-eu-west-shop-{it}"))),
        );
        let mut answer = Answer {
            request: Request {
                query: "status:OOMKilled".to_owned(),
                clusters: names.clone(),
                since: Timestamp::UNIX_EPOCH,
            },
            time: Timestamp::UNIX_EPOCH,
            changes: Vec::new(),
            problem: None,
        };
        let mut searches = Searches {
            names,
            ..Searches::default()
        };
        searches
            .search(&client, &Owner::Admin, &mut answer)
            .await
            .unwrap();
        assert_eq!(
            Vec::from_iter(uris.locked().iter().map(|it| it.matches("shop-").count())),
            [1_000]
        );
        assert_eq!(answer.problem, None);
    }
}
