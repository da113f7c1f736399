//! An application's objects as one member has them, with what the hub delivers there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fleet_api::apps::DESCRIPTIONS;
use fleet_api::entry::{self, Entry};
use fleet_api::feed::Feed;
use fleet_api::kubernetes::PODS;
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_status::overview::{self, text};
use fleet_status::selected_by;
use futures::future::join_all;
use k8s_client::{Client, ListOptions};
use machinery::json::items;
use machinery::resource::split_api_version;
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::Value;

use super::{Loaded, MEMBER_WAIT, RECHECK, Server, Source, api_error, timed_out, with_timeout};
use crate::pages::is_name;
use crate::refresh_cache::RefreshPolicy;

const REPLICA_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "replicasets", "ReplicaSet");
/// For discovery and payloads, which rarely or never change.
const SLOW_POLL: Duration = Duration::from_secs(30);

/// An object and what it owns.
pub(crate) struct Node {
    pub(crate) feed: Feed,
    /// Null for a chart.
    pub(crate) live: Result<Value, ApiError>,
    /// `None` if the hub does not deliver it as an object, or its content is secret or unreadable.
    pub(crate) delivered: Option<Value>,
    pub(crate) children: Result<Vec<Node>, ApiError>,
}

/// Returns the nodes of the objects that `owner` controls, down to `depth` levels. Emptied ReplicaSets are left out.
fn controlled_by(owner: &Value, objects: &[Value], depth: u8) -> Vec<Node> {
    let own = objects
        .iter()
        .filter(|it| depth > 0 && meta::controller(it).is_some_and(|it| it.uid == meta::uid(owner)));
    own.filter_map(|it| {
        let children = controlled_by(it, objects, depth - 1);
        (it["spec"]["replicas"] != 0 || !children.is_empty()).then(|| Node {
            feed: Feed::from_object(it),
            live: Ok(it.clone()),
            delivered: None,
            children: Ok(children),
        })
    })
    .collect()
}

async fn dependents(member: &Client, workload: &Value) -> Result<Vec<Node>, fleet_client::Error> {
    let mut objects = selected_by(member, workload, &PODS).await?;
    if meta::kind(workload) == "Deployment" {
        objects.extend(selected_by(member, workload, &REPLICA_SETS).await?);
    }
    Ok(controlled_by(workload, &objects, 2))
}

impl Source {
    /// Reads an object of any kind from a member.
    pub(crate) async fn live(&self, member: &Server, object: &Feed) -> Result<Value, ApiError> {
        let Feed {
            api_version,
            kind,
            namespace,
            name,
        } = object;
        let (group, version) = split_api_version(api_version);
        if ![group, namespace]
            .into_iter()
            .filter(|it| !it.is_empty())
            .chain([version, name])
            .all(is_name)
        {
            return Err(ApiError::new(
                Reason::NotFound,
                format!("{kind} {name:?} not found"),
            ));
        }
        let base = format!("/{}/{api_version}", if group.is_empty() { "api" } else { "apis" });
        let (client, path) = (member.client.clone(), base.clone());
        let discover = async move { client.get_path(&path).await.map_err(|error| api_error(&error)) };
        let discovery = self
            .poll(
                &self.hub_server(),
                &format!("{} {base}", member.id),
                SLOW_POLL,
                |_| discover,
            )
            .await
            .ok_or_else(timed_out)??;
        let resource =
            items(&discovery["resources"]).find(|it| it["kind"] == *kind && is_name(text(&it["name"])));
        let resource = resource
            .ok_or_else(|| ApiError::new(Reason::NotFound, format!("the cluster has no kind {kind:?}")))?;
        let scope = if resource["namespaced"] == true {
            format!("/namespaces/{namespace}")
        } else {
            String::new()
        };
        let path = format!("{base}{scope}/{}/{name}", text(&resource["name"]));
        member
            .client
            .get_path(&path)
            .await
            .map_err(|error| api_error(&error))
    }

    /// The console reads a payload with its own identity, for a user who may read the entry that stands for it.
    async fn content(&self, entry: Option<&Entry>) -> Option<Value> {
        match entry.filter(|it| it.feed().kind != "Secret")?.clone() {
            Entry::Object(object) => Some(object),
            Entry::Sealed(_) => None,
            Entry::Reference(it) => {
                let (reader, key) = (self.console.as_deref().unwrap_or(self), it.digest.to_string());
                let read = |client| async move {
                    let object = application::plan::read_payload(&client, &it.digest, it.size).await;
                    object.map(Value::from).map_err(|error| api_error(&error))
                };
                reader
                    .poll(&reader.hub_server(), &key, SLOW_POLL, read)
                    .await?
                    .ok()
                    .filter(Value::is_object)
            }
        }
    }

    async fn object_node(&self, member: &Server, feed: Feed, entry: Option<&Entry>) -> Node {
        let live = self.live(member, &feed).await;
        let children = match &live {
            Ok(workload) if overview::workload_resource(&feed).is_some() => {
                dependents(&member.client, workload)
                    .await
                    .map_err(|error| api_error(&error))
            }
            Ok(_) | Err(_) => Ok(Vec::new()),
        };
        Node {
            feed,
            live,
            delivered: self.content(entry).await,
            children,
        }
    }

    async fn feed_node(
        &self,
        member: &Server,
        feed: Feed,
        entry: Option<&Entry>,
        descriptions: &[Value],
    ) -> Node {
        if !feed.is_chart() {
            return self.object_node(member, feed, entry).await;
        }
        let workloads = overview::workloads(&feed, descriptions).into_iter();
        let children = Vec::from_iter(workloads.map(|it| self.object_node(member, it.1, None)));
        Node {
            feed,
            live: Ok(Value::Null),
            delivered: None,
            children: Ok(join_all(children).await),
        }
    }

    /// Returns a node for each of these feeds of a Subscription.
    pub(crate) async fn tree(
        self: &Arc<Self>,
        subscription: &Value,
        cluster: &Arc<Value>,
        mut feeds: Vec<Feed>,
    ) -> Loaded<Arc<Vec<Node>>> {
        feeds.sort();
        let selector = format!("{SUBSCRIPTION_UID}={}", meta::uid(subscription));
        let key = format!("{selector} {} {feeds:?}", meta::namespace(cluster));
        let (source, cluster) = (self.clone(), cluster.clone());
        let load = async move {
            let member = source.member(&cluster).await.ok_or_else(timed_out)??;
            // The shared caches of Teams have no content.
            let listed = source
                .hub
                .client
                .list(
                    &DESCRIPTIONS,
                    Some(meta::namespace(&cluster)),
                    &ListOptions::labels(selector),
                )
                .await;
            let mut descriptions = listed.map_err(|error| api_error(&error))?.items;
            // Without an index the tree shows no drift, as without a payload.
            let reader = source.console.as_ref().unwrap_or(&source);
            application::plan::expand_all(&reader.hub.client, &mut descriptions)
                .await
                .ok();
            let entries = BTreeMap::from_iter(
                descriptions
                    .iter()
                    .flat_map(entry::entries)
                    .map(|it| (it.feed(), it)),
            );
            let nodes = Vec::from_iter(
                feeds
                    .iter()
                    .map(|it| source.feed_node(&member, it.clone(), entries.get(it), &descriptions)),
            );
            Ok(Arc::new(join_all(nodes).await))
        };
        let policy = RefreshPolicy {
            interval: RECHECK,
            max_wait: MEMBER_WAIT,
        };
        self.trees.get(key, policy, |_| with_timeout(load)).await
    }
}
