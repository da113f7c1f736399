//! The proxy's own inputs: its Node, its two ConfigMaps, the Services and pool members for the topology filter, and the
//! tenant's token. Each comes from an ordinary stream under the node's identity, so it is known offline too.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::MutexExt as _;
use edge_api::keys::{CONFIG_MAP_NAME_LABEL, NODE_POOL_LABEL, config_map_name_label};
use edge_policy::filter::{self, Filter, FilterSelector, FilterSet, Topology};
use edge_policy::leaders::{self, Leadership};
use edge_policy::scope::Scope;
use http::HeaderValue;
use kube_http::{BoxError, RequestInfo};
use machinery::json::items;
use machinery::selector::{FieldSelector, LabelSelector};
use mirror::{Mirror, NODE_PRINCIPAL, Object};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Proxy;
use super::stream::{Phase, Stream};
use super::streams::collection_key;
use crate::config::{Config, Mode};

/// The ConfigMap that assigns filters to further clients.
const FILTER_CONFIG_MAP: &str = "yurt-hub-cfg";
/// The cache key of the last known nodes of the pool, one per line.
const POOL_NODES_KEY: &str = "pool-nodes";
/// How long requests wait for an input that is not stored yet.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(20);

/// A one-shot signal, which is set by cancelling the token.
type Latch = CancellationToken;

pub(super) struct Inputs {
    /// The node as filters see it. Its pool comes from the Node's label, or from `--nodepool-name` until the Node has
    /// been labeled.
    pub node: watch::Sender<filter::Node>,
    pub leadership: watch::Sender<Leadership>,
    pub topology: watch::Sender<Arc<Topology>>,
    /// The cloud's Kubernetes minor version, 0 if unknown.
    pub cloud_minor_version: AtomicU32,
    /// Set once the ConfigMaps have been read or found unreadable.
    pub config_maps_read: Latch,
    /// Set once the Node has been read or found unreadable. The other `_read` latches do the same for their inputs.
    node_read: Latch,
    filter_selector: Mutex<FilterSelector>,
    tenant_token: Mutex<Option<HeaderValue>>,
    tenant_read: Latch,
    /// Set once a client needs the topology. Until then no Services are mirrored for it.
    topology_needed: Latch,
    services_read: Latch,
    pool_read: Latch,
}

/// The cache key of the Node's last pool label. It includes `--nodepool-name`, so that changing the flag takes effect.
fn pool_label_key(config: &Config) -> String {
    format!("pool-label/{}", config.pool_name)
}

fn default_leadership(config: &Config) -> Leadership {
    Leadership {
        resources: config.pool_scope.clone(),
        ..Leadership::default()
    }
}

impl Inputs {
    pub(super) fn new(config: &Config, mirror: &Mirror) -> Result<Self, BoxError> {
        let mut disabled = FilterSet::parse(config.disabled_filters.iter().map(String::as_str))?;
        if matches!(config.mode, Mode::Cloud) {
            disabled = disabled.union(FilterSet::EDGE_ONLY);
        }
        let stored = |key: &str| String::from_utf8(mirror.cache_get(key)?.to_vec()).ok();
        let mut topology = Topology::default();
        topology.pool_nodes = stored(POOL_NODES_KEY)
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect();
        topology.ignores_pools = !config.node_pool_topology && !config.node_bucket_topology;
        Ok(Self {
            node: watch::Sender::new(filter::Node {
                name: config.node_name.clone(),
                pool: stored(&pool_label_key(config)).unwrap_or_else(|| config.pool_name.clone()),
                ips: Vec::new(),
                proxy_ips: config.pod_facing_ips(),
                proxy_port: config.secure_port,
            }),
            leadership: watch::Sender::new(default_leadership(config)),
            topology: watch::Sender::new(Arc::new(topology)),
            cloud_minor_version: AtomicU32::new(0),
            config_maps_read: Latch::new(),
            node_read: Latch::new(),
            filter_selector: Mutex::new(FilterSelector::new(disabled)),
            tenant_token: Mutex::default(),
            tenant_read: Latch::new(),
            topology_needed: Latch::new(),
            services_read: Latch::new(),
            pool_read: Latch::new(),
        })
    }
}

impl Proxy {
    /// The filters for a request, once their inputs are loaded.
    pub(super) async fn filters(&self, user_agent: &str, info: &RequestInfo) -> FilterSet {
        let inputs = &self.inputs;
        let filters =
            inputs
                .filter_selector
                .locked()
                .filters(user_agent, &info.verb, &info.group, &info.resource);
        if filters.contains(Filter::ServiceTopology) {
            inputs.topology_needed.cancel();
            inputs.services_read.cancelled().await;
            inputs.pool_read.cancelled().await;
        }
        filters
    }

    /// The `Authorization` header of the tenant's default service account.
    pub(super) async fn tenant_token(&self) -> Option<HeaderValue> {
        self.inputs.tenant_read.cancelled().await;
        self.inputs.tenant_token.locked().clone()
    }

    pub(super) async fn watch_inputs(self: &Arc<Self>) {
        let wait_until_needed = || self.inputs.topology_needed.cancelled();
        let services = async {
            wait_until_needed().await;
            self.watch_services().await;
        };
        let watch_pool_inputs = async {
            self.inputs.node_read.cancelled().await;
            let mut node = self.inputs.node.subscribe();
            loop {
                let pool = node.borrow_and_update().pool.clone();
                let members = async {
                    wait_until_needed().await;
                    self.watch_pool(&pool).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    _ = async { tokio::join!(self.watch_config_maps(&pool), members) } => {}
                    _ = node.changed() => {}
                }
            }
        };
        tokio::join!(
            self.watch_node(),
            self.watch_tenant_token(),
            services,
            watch_pool_inputs
        );
    }

    pub fn pool(&self) -> String {
        self.inputs.node.borrow().pool.clone()
    }

    /// The node as filters see it, once the Node has been read or found unreadable.
    pub(crate) async fn node(&self) -> filter::Node {
        self.inputs.node_read.cancelled().await;
        self.inputs.node.borrow().clone()
    }

    async fn watch_node(self: &Arc<Self>) {
        let stream = self.input_stream(
            ["", "v1", "nodes"],
            "",
            "",
            FieldSelector::name(&self.config.node_name),
        );
        let update = |objects: Vec<Arc<Object>>| {
            let node = objects
                .first()
                .and_then(|object| serde_json::from_slice::<Value>(&object.bytes).ok());
            let pool = node
                .as_ref()
                .and_then(|node| machinery::meta::label(node, NODE_POOL_LABEL));
            if let Some(pool) = pool.filter(|pool| !pool.is_empty() && *pool != self.pool()) {
                tracing::info!(pool, previous = self.pool(), "the Node's pool label changed");
                self.inputs
                    .node
                    .send_modify(|node| pool.clone_into(&mut node.pool));
            }
            let ips = node.as_ref().map(internal_ips).unwrap_or_default();
            if self.inputs.node.borrow().ips != ips {
                tracing::info!(?ips, "the Node's addresses changed");
                self.inputs.node.send_modify(|node| node.ips = ips);
            }
            self.mirror
                .cache_put(&pool_label_key(&self.config), self.pool().as_bytes());
        };
        self.watch_input(stream, &self.inputs.node_read, update).await;
    }

    /// The node's stream of `GROUP/VERSION/RESOURCE`, unless a name in the selectors is invalid.
    pub(super) fn input_stream(
        &self,
        resource: [&str; 3],
        namespace: &str,
        labels: &str,
        fields: FieldSelector,
    ) -> Option<Arc<Stream>> {
        let labels = LabelSelector::parse(labels);
        let labels = labels
            .inspect_err(|error| tracing::warn!(%error, resource = resource[2], "cannot watch an input"));
        let scope = Scope {
            namespace: namespace.to_owned(),
            labels: labels.ok()?,
            fields,
        };
        Some(self.stream(
            &collection_key(NODE_PRINCIPAL, resource[0], resource[1], resource[2]),
            &scope,
        ))
    }

    /// Calls `update` with a stream's objects whenever they may have changed.
    pub(super) async fn watch_input(
        self: &Arc<Self>,
        stream: Option<Arc<Stream>>,
        first_read: &Latch,
        mut update: impl FnMut(Vec<Arc<Object>>),
    ) {
        let Some(stream) = stream else {
            return first_read.cancel();
        };
        self.seed_from_wider_stream(&stream);
        let stream = self.subscribe(&stream, None);
        if stream.cursor().is_none() {
            drop(tokio::time::timeout(FIRST_READ_TIMEOUT, stream.wait_for_sync()).await);
        }
        let (mut changes, mut has_warned) = (stream.changes(), false);
        loop {
            if let Phase::Refused(error) = stream.phase()
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(resource = stream.key.resource, %error, "the proxy cannot read one of its inputs and uses defaults");
            }
            update(
                stream
                    .snapshot()
                    .map(|contents| contents.objects)
                    .unwrap_or_default(),
            );
            first_read.cancel();
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn watch_config_maps(self: &Arc<Self>, pool: &str) {
        let (config, inputs) = (&self.config, &self.inputs);
        let leader_map = format!("leader-hub-{pool}");
        let leader_label = config_map_name_label(&leader_map);
        let labels = format!("{CONFIG_MAP_NAME_LABEL} in ({leader_label},{FILTER_CONFIG_MAP})");
        let stream = self.input_stream(
            ["", "v1", "configmaps"],
            &config.namespace,
            &labels,
            FieldSelector::everything(),
        );
        let update = |objects: Vec<Arc<Object>>| {
            let config_map_json = |name: &str| {
                objects
                    .iter()
                    .find(|object| object.name == name)
                    .map(|object| &object.bytes[..])
            };
            inputs
                .filter_selector
                .locked()
                .configure(config_map_json(FILTER_CONFIG_MAP));
            let map =
                config_map_json(&leader_map).and_then(|json| serde_json::from_slice::<Value>(json).ok());
            let leadership = match &map {
                Some(map) => Leadership::parse(&map["data"], &config.node_name),
                None => default_leadership(config),
            };
            let members = leaders::members(&map.unwrap_or_default()["data"]);
            if *self.pod_reports.members.borrow() != members {
                self.pod_reports.members.send_replace(members);
            }
            if *inputs.leadership.borrow() != leadership {
                inputs.leadership.send_replace(leadership);
            }
        };
        self.watch_input(stream, &inputs.config_maps_read, update).await;
    }

    async fn watch_services(self: &Arc<Self>) {
        let stream = self.input_stream(["", "v1", "services"], "", "", FieldSelector::everything());
        let mut previous: Vec<Arc<Object>> = Vec::new();
        let update = |objects: Vec<Arc<Object>>| {
            let mut deleted: BTreeMap<_, _> = previous
                .iter()
                .map(|service| ((&service.namespace, &service.name), service))
                .collect();
            let mut changes = Vec::new();
            for object in &objects {
                if !deleted
                    .remove(&(&object.namespace, &object.name))
                    .is_some_and(|old| Arc::ptr_eq(old, object))
                {
                    changes.push((object, Some(&object.bytes[..])));
                }
            }
            changes.extend(deleted.into_values().map(|object| (object, None)));
            if !changes.is_empty() {
                self.change_topology(|topology| {
                    let changed = changes.iter().filter(|(service, json)| {
                        topology.set_service(&service.namespace, &service.name, *json)
                    });
                    changed.count() > 0
                });
            }
            previous = objects;
        };
        self.watch_input(stream, &self.inputs.services_read, update).await;
    }

    async fn watch_pool(self: &Arc<Self>, pool: &str) {
        let config = &self.config;
        let stream = if config.node_bucket_topology {
            let labels = format!("openyurt.io/pool-name={pool}");
            self.input_stream(
                ["apps.openyurt.io", "v1alpha1", "nodebuckets"],
                "",
                &labels,
                FieldSelector::everything(),
            )
        } else if config.node_pool_topology {
            self.input_stream(
                ["apps.openyurt.io", "v1beta2", "nodepools"],
                "",
                "",
                FieldSelector::name(pool),
            )
        } else {
            None
        };
        let update = |objects: Vec<Arc<Object>>| {
            self.change_topology(|topology| {
                topology.set_pool(objects.iter().map(|object| &object.bytes[..]))
            });
            let nodes = Vec::from_iter(self.inputs.topology.borrow().pool_nodes.clone());
            self.mirror.cache_put(POOL_NODES_KEY, nodes.join("\n").as_bytes());
        };
        self.watch_input(stream, &self.inputs.pool_read, update).await;
    }

    /// Applies `change` to a copy of the topology, and publishes the copy if `change` returns true.
    pub(super) fn change_topology(&self, change: impl FnOnce(&mut Topology) -> bool) {
        let mut topology = Topology::clone(&self.inputs.topology.borrow());
        if change(&mut topology) {
            self.inputs.topology.send_replace(Arc::new(topology));
        }
    }

    async fn watch_tenant_token(self: &Arc<Self>) {
        let stream = self.config.tenant().and_then(|tenant| {
            self.input_stream(["", "v1", "secrets"], tenant, "", FieldSelector::everything())
        });
        let update = |objects: Vec<Arc<Object>>| {
            *self.inputs.tenant_token.locked() =
                objects.iter().find_map(|object| default_token(&object.bytes));
        };
        self.watch_input(stream, &self.inputs.tenant_read, update).await;
    }
}

fn internal_ips(node: &Value) -> Vec<IpAddr> {
    let addresses = items(&node["status"]["addresses"]).filter(|address| address["type"] == "InternalIP");
    addresses
        .filter_map(|address| address["address"].as_str()?.parse().ok())
        .collect()
}

/// The `Authorization` header for a Secret, if it holds the token of the service account `default`.
fn default_token(json: &[u8]) -> Option<HeaderValue> {
    let secret: Value = serde_json::from_slice(json).ok()?;
    let is_default = secret["type"] == "kubernetes.io/service-account-token"
        && secret["metadata"]["annotations"]["kubernetes.io/service-account.name"] == "default";
    let token = STANDARD
        .decode(secret["data"]["token"].as_str().filter(|_| is_default)?)
        .ok()?;
    HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat()).ok()
}
