//! Chooses the containers whose logs are read.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::apps::Subscription;
use fleet_api::clusters::{ManagedCluster, is_ready};
use fleet_api::feed::Feed;
use fleet_client::{Error, Hub};
use futures::future::join_all;
use k8s_client::Client;
use machinery::json::{items, text};
use machinery::meta;
use machinery::names::is_dns1123_subdomain;
use runtime::Chain;
use serde_json::Value;

use super::MAX_STREAMS;
use crate::overview::{is_failing, qualified_name, unavailable_feeds};
use crate::read::{pods_of, workloads_in};

/// How long one member may take to list its pods.
const DEADLINE: Duration = Duration::from_secs(8);

/// Workloads in some clusters.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// The UID of the Subscription, by which the workloads of its charts are found.
    pub subscription: String,
    pub feeds: Vec<Feed>,
    /// ManagedClusters, the most important first.
    pub clusters: Vec<Arc<Value>>,
    /// Only the workload with this `NAME` or `KIND/NAME`.
    pub workload: Option<String>,
    /// Only the containers of this name.
    pub container: Option<String>,
}

/// A container in a member. It displays as `CLUSTER/POD/CONTAINER`.
#[derive(Debug, Clone)]
pub struct Container {
    pub(super) member: Client,
    pub(super) cluster: Arc<Value>,
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) name: String,
    is_failing: bool,
}

impl Container {
    /// Returns `CLUSTER/POD` if its pod is failing.
    pub fn failing_pod(&self) -> Option<String> {
        self.is_failing
            .then(|| format!("{}/{}", meta::name(&self.cluster), self.pod))
    }
}

impl fmt::Display for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", meta::name(&self.cluster), self.pod, self.name)
    }
}

/// At most 20 containers.
#[derive(Debug, Default)]
pub struct Selection {
    pub containers: Vec<Container>,
    /// The clusters that could not be read, each with its error.
    pub failures: Vec<String>,
    /// Says what the limit has left out.
    pub omitted: Option<String>,
}

impl Target {
    /// Returns a Subscription's workloads in those of `clusters` that it is bound to, first where it is unavailable.
    pub fn of_subscription(subscription: &Value, clusters: &[Arc<Value>]) -> Self {
        let members = clusters.iter().map(|it| (qualified_name(it), it)).collect();
        let unavailable = unavailable_feeds(subscription, &members)
            .into_iter()
            .flat_map(|it| it.1);
        let unavailable = BTreeSet::from_iter(unavailable.map(meta::namespace));
        let bound = Subscription::view(subscription)
            .status()
            .binding_clusters()
            .iter();
        let mut bound = Vec::from_iter(bound.filter_map(|it| members.get(it).copied()));
        bound.sort_by_cached_key(|it| {
            (
                !unavailable.contains(meta::namespace(it)),
                !is_ready(it),
                meta::name(it),
            )
        });
        Self {
            subscription: meta::uid(subscription).to_owned(),
            feeds: Feed::all_from_spec(subscription),
            clusters: bound.into_iter().cloned().collect(),
            ..Self::default()
        }
    }

    /// Lists the pods with the user's permissions. Failing pods come first, and then the clusters take turns.
    pub async fn select(&self, hub: &Hub) -> Selection {
        let asked = &self.clusters[..self.clusters.len().min(MAX_STREAMS)];
        let lists = Vec::from_iter(
            asked
                .iter()
                .map(|it| tokio::time::timeout(DEADLINE, self.containers_in(hub, it))),
        );
        let (mut ranked, mut failures) = (Vec::new(), Vec::new());
        for (listed, cluster) in join_all(lists).await.into_iter().zip(asked) {
            let name = meta::name(cluster);
            match listed {
                Ok(Ok(containers)) => ranked.extend(containers.into_iter().enumerate()),
                Ok(Err(error)) => failures.push(format!("{name}: {}", Chain(&error))),
                Err(_) => failures.push(format!("{name}: no response within {}s", DEADLINE.as_secs())),
            }
        }
        ranked.sort_by_key(|(rank, it)| (!it.is_failing, *rank));
        let (found, clusters) = (ranked.len(), self.clusters.len());
        ranked.truncate(MAX_STREAMS);
        let omitted = format!(
            "only {} of the {found} containers in {} of {clusters} clusters are read, failing ones first: \
             choose a cluster or a workload",
            ranked.len(),
            asked.len()
        );
        Selection {
            omitted: (found.max(clusters) > MAX_STREAMS).then_some(omitted),
            containers: ranked.into_iter().map(|it| it.1).collect(),
            failures,
        }
    }

    fn includes(&self, workload: &Feed) -> bool {
        self.workload.as_deref().is_none_or(|wanted| {
            let (kind, name) = wanted.split_once('/').unwrap_or((&workload.kind, wanted));
            name == workload.name && kind.eq_ignore_ascii_case(&workload.kind)
        })
    }

    /// An init container that has succeeded is read only by its name.
    fn container_names<'a>(&self, pod: &'a Value) -> Vec<&'a str> {
        let init = items(&pod["status"]["initContainerStatuses"])
            .filter(|it| self.container.is_some() || it["state"]["terminated"]["exitCode"] != 0);
        let names = init
            .chain(items(&pod["spec"]["containers"]))
            .map(|it| text(&it["name"]));
        names
            .filter(|name| self.container.as_ref().is_none_or(|it| it == name))
            .collect()
    }

    async fn containers_in(&self, hub: &Hub, cluster: &Arc<Value>) -> Result<Vec<Container>, Error> {
        let (namespace, id) = (
            meta::namespace(cluster),
            ManagedCluster::view(cluster).spec().cluster_id(),
        );
        let member = fleet_client::member_client(hub, namespace, id).await?;
        let mut workloads = workloads_in(hub, namespace, &self.subscription, &self.feeds).await?;
        workloads.retain(|it| self.includes(&it.1));
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        for (resource, workload) in workloads {
            for pod in pods_of(&member, &resource, &workload).await? {
                // The member's names become part of a path on the hub.
                let is_valid = [meta::namespace(&pod), meta::name(&pod)]
                    .iter()
                    .all(|it| is_dns1123_subdomain(it).is_ok());
                if is_valid && seen.insert(qualified_name(&pod)) {
                    all.extend(self.container_names(&pod).into_iter().map(|name| Container {
                        member: member.clone(),
                        cluster: cluster.clone(),
                        namespace: meta::namespace(&pod).to_owned(),
                        pod: meta::name(&pod).to_owned(),
                        name: name.to_owned(),
                        is_failing: is_failing(&pod),
                    }));
                }
            }
        }
        all.sort_by_key(|it| !it.is_failing);
        Ok(all)
    }
}
