//! Keeps the [`Graph`] of each cluster that has been asked about. It is read from the catalog on first use, and then
//! follows the journal, so the database stores nothing for it and the synchronization pays nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use catalog::{Catalog, Error, Event, ResourceStream};
use machinery::meta;
use query::{Filter, Gvr, Pattern, Period, Query, ResourceFilter, Test};
use serde_json::Value;

use super::graph::{Graph, Node, Resolved};
use crate::Applications;
use crate::api::clusters::Cluster;
use crate::api::item;
use crate::api::list::PAGE_SIZE;

/// How long a deleted object stays, and what was read from the history after its last use, in microseconds.
const KEEP_MICROS: i64 = 10 * 60 * 1_000_000;
/// How long after a change is noticed it may still be on its way to the history.
const LATE_MICROS: i64 = 60 * 1_000_000;

struct Loaded {
    graph: Graph,
    /// The resources that the graph has objects of.
    resources: BTreeSet<Gvr>,
    /// The graph has the deleted owners and the earlier versions from this time until `history_read_at`.
    history_since: i64,
    /// When a query last asked for the history.
    history_read_at: i64,
}

pub(in crate::api) struct Index {
    catalog: Arc<dyn Catalog>,
    applications: Option<Arc<dyn Applications>>,
    /// The last change of the journal that the graphs have.
    sequence: u64,
    clusters: BTreeMap<String, Loaded>,
}

impl Index {
    pub(in crate::api) fn new(
        catalog: Arc<dyn Catalog>,
        applications: Option<Arc<dyn Applications>>,
    ) -> Self {
        Self {
            catalog,
            applications,
            sequence: 0,
            clusters: BTreeMap::new(),
        }
    }

    /// Applies the journal. If that has a gap, the graphs are read again when they are next used.
    pub(super) async fn catch_up(&mut self, now: i64) -> Result<(), Error> {
        let newest = *self.catalog.journal_range().await?.end();
        while self.sequence != newest && !self.clusters.is_empty() {
            match self.catalog.events(&[], self.sequence, PAGE_SIZE).await {
                Err(Error::Expired { .. }) => self.clusters.clear(),
                Err(error) => return Err(error),
                Ok(batch) => {
                    batch.events.iter().for_each(|event| self.apply(event, now));
                    if std::mem::replace(&mut self.sequence, batch.sequence) == batch.sequence
                        || batch.sequence > newest
                    {
                        return Ok(());
                    }
                }
            }
        }
        self.sequence = newest;
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.clusters.is_empty()
    }

    /// Drops the deleted objects that no query needs, and the clusters that have left search. A cluster that has lost a
    /// resource is dropped too, because its graph lacks the pods of those owners.
    pub(super) fn expire(
        &mut self,
        find: impl Fn(&str) -> Option<Arc<Cluster>>,
        history_start: i64,
        now: i64,
    ) {
        self.clusters.retain(|name, loaded| {
            let is_current = |it: Arc<Cluster>| {
                loaded
                    .resources
                    .is_subset(&it.resources.iter().map(|it| it.gvr.clone()).collect())
            };
            find(name).is_some_and(is_current)
        });
        for cluster in self.clusters.values_mut() {
            let recent = now - KEEP_MICROS;
            let before = if cluster.history_read_at < recent {
                cluster.history_since = i64::MAX;
                recent
            } else {
                history_start.min(recent)
            };
            cluster.graph.expire(before);
        }
    }

    fn apply(&mut self, event: &Event, now: i64) {
        let ResourceStream { cluster, gvr } = &*event.stream;
        let Some(Loaded { graph, resources, .. }) =
            self.clusters.get_mut(cluster).filter(|_| !gvr.is_events())
        else {
            return;
        };
        if !resources.contains(gvr) {
            resources.insert(gvr.clone());
        }
        let [old, new] = [&event.old, &event.new].map(|json| json.as_ref().map(|it| parse(gvr, it)));
        if let Some(old) = old.filter(|old| new.as_ref().map(meta::uid) != Some(meta::uid(old))) {
            graph.delete(meta::uid(&old), &gvr.version, now);
        }
        if let Some(new) = new {
            graph.put(Node::new(&new, self.applications.as_deref()), &gvr.version);
        }
    }

    /// Returns the deliveries of a cluster. With `since`, they include the owners as they were since then. Call
    /// [`Index::catch_up`] first: a graph that is read now may be ahead of the journal, but never behind it.
    pub(super) async fn resolve(
        &mut self,
        cluster: &Cluster,
        since: Option<i64>,
        now: i64,
    ) -> Result<Arc<Resolved>, Error> {
        let (name, [cluster_namespace, _]) = (&*cluster.name, cluster.managed_cluster_key());
        let reader = Reader {
            catalog: &*self.catalog,
            applications: self.applications.as_deref(),
            cluster: name,
        };
        if !self.clusters.contains_key(name) {
            let streams = self.catalog.streams(Some(name)).await?;
            let resources = streams.into_iter().map(|(stream, _)| stream.gvr).collect();
            let graph = reader.graph(&resources).await?;
            self.clusters.insert(
                name.to_owned(),
                Loaded {
                    graph,
                    resources,
                    history_since: i64::MAX,
                    history_read_at: 0,
                },
            );
        }
        let cluster = self.clusters.get_mut(name).expect("it was inserted above");
        if let Some(since) = since {
            // The journal has no times, so the changes since the last query are read too.
            let unread = if since < cluster.history_since {
                since
            } else {
                cluster.history_read_at - LATE_MICROS
            };
            reader.add_history(&mut cluster.graph, unread).await?;
            (cluster.history_since, cluster.history_read_at) = (cluster.history_since.min(since), now);
        }
        reader.add_owning_pods(&mut cluster.graph).await?;
        let inventory = self
            .applications
            .as_ref()
            .map(|it| it.inventory(cluster_namespace));
        Ok(cluster.graph.resolve(inventory))
    }
}

/// Parses what a [`Node`] needs. The catalog stores only valid JSON.
fn parse(gvr: &Gvr, json: &Bytes) -> Value {
    let metadata = (gvr.resource != "statefulsets").then(|| item::only_metadata(json));
    item::parse(metadata.as_ref().unwrap_or(json)).unwrap_or_default()
}

fn pods() -> Gvr {
    Gvr {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "pods".to_owned(),
    }
}

/// Reads one cluster's objects from the catalog.
struct Reader<'a> {
    catalog: &'a dyn Catalog,
    applications: Option<&'a dyn Applications>,
    cluster: &'a str,
}

impl Reader<'_> {
    fn node(&self, gvr: &Gvr, json: &Bytes) -> Node {
        Node::new(&parse(gvr, json), self.applications)
    }

    fn query(&self, filter: Filter) -> Query {
        Query {
            filters: vec![Test::Cluster(vec![Pattern::exact(self.cluster)]).into(), filter],
            limit: Some(PAGE_SIZE),
            ..Query::default()
        }
    }

    async fn graph(&self, resources: &BTreeSet<Gvr>) -> Result<Graph, Error> {
        let mut graph = Graph::default();
        let of_resource = |gvr: &Gvr| self.query(Test::Resource(vec![gvr.into()]).into());
        for gvr in resources.iter().filter(|it| !it.is_pods() && !it.is_events()) {
            self.add_all(&mut graph, of_resource(gvr)).await?;
        }
        let mut other_pods = of_resource(&pods());
        other_pods
            .filters
            .push(!Filter::from(Test::Controller(graph.uids().cloned().collect())));
        self.add_all(&mut graph, other_pods).await?;
        Ok(graph)
    }

    async fn add_all(&self, graph: &mut Graph, mut query: Query) -> Result<(), Error> {
        loop {
            let page = self.catalog.list(&query).await?;
            for row in &page.rows {
                graph.put(self.node(&row.stream.gvr, &row.json), &row.stream.gvr.version);
            }
            let Some(token) = page.continue_token else {
                return Ok(());
            };
            query.resume(&token).map_err(Error::Query)?;
        }
    }

    async fn add_owning_pods(&self, graph: &mut Graph) -> Result<(), Error> {
        let stream = ResourceStream {
            cluster: self.cluster.to_owned(),
            gvr: pods(),
        };
        for (namespace, name) in graph.missing_pods() {
            if let Some(row) = self.catalog.get(&stream, &namespace, &name).await? {
                graph.put_owner(self.node(&stream.gvr, &row.json));
            }
        }
        Ok(())
    }

    async fn add_history(&self, graph: &mut Graph, since: i64) -> Result<(), Error> {
        let query = self.query(!Filter::from(Test::Resource(vec![ResourceFilter::from(&pods())])));
        let mut period = Period {
            since,
            before: i64::MAX,
            with_status: false,
            after: None,
        };
        loop {
            let history = self.catalog.history(&query, &period).await?;
            for entry in &history.entries {
                let node = |json: &Option<Bytes>| Some(self.node(&entry.stream.gvr, json.as_ref()?));
                match (node(&entry.old), node(&entry.new)) {
                    (Some(old), Some(new)) if old.object.uid == new.object.uid => {
                        graph.put_change(old, &new, entry.noticed_at);
                    }
                    (Some(old), _) => graph.put_deleted(old, entry.noticed_at),
                    (None, _) => {}
                }
            }
            let Some(token) = history.continue_token else {
                return Ok(());
            };
            period.resume(&token).map_err(Error::Query)?;
        }
    }
}
