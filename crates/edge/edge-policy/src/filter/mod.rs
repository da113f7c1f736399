//! Response filters: per-client rewrites of the cloud's objects on an edge node.
//!
//! [`FilterSelector`] picks the filters for a request, and [`FilterSet::apply`] runs them on one object's JSON. Objects
//! are edited as untyped JSON, so fields newer than this release survive. Nothing here changes what is stored.

mod reported;
mod rules;
mod selection;
mod topology;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::net::IpAddr;

use machinery::raw::{self, Fields};
use serde::Deserialize;
use serde_json::Value;

pub(crate) use reported::is_endpoint_address;
pub use reported::{PodState, PodStates, PodsByNode};
use rules::Effect;
pub use selection::FilterSelector;
pub use topology::{Topology, service_of};

/// A response filter. Filters run in declaration order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filter {
    /// Keeps a Service's endpoints on this node or in its pool, and updates them from pod reports in an outage.
    ServiceTopology,
    /// Points the `kubernetes` Service at the proxy.
    MasterService,
    /// Hides Services that are only of use in the cloud.
    DiscardCloudService,
    /// Makes kube-proxy use the in-cluster configuration.
    InClusterConfig,
    /// Hides NodePort and LoadBalancer Services from pools that should not listen for them.
    NodePortIsolation,
    /// Points the `kubernetes` EndpointSlice at the proxy.
    ForwardKubeSvcTraffic,
    /// Points a pod's own `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT` at the proxy.
    ServiceEnvUpdater,
}

impl Filter {
    const ALL: [Self; 7] = [
        Self::ServiceTopology,
        Self::MasterService,
        Self::DiscardCloudService,
        Self::InClusterConfig,
        Self::NodePortIsolation,
        Self::ForwardKubeSvcTraffic,
        Self::ServiceEnvUpdater,
    ];

    /// Returns the filter's name in `--disabled-resource-filters` and in the ConfigMap.
    pub fn name(self) -> &'static str {
        match self {
            Self::ServiceTopology => "servicetopology",
            Self::MasterService => "masterservice",
            Self::DiscardCloudService => "discardcloudservice",
            Self::InClusterConfig => "inclusterconfig",
            Self::NodePortIsolation => "nodeportisolation",
            Self::ForwardKubeSvcTraffic => "forwardkubesvctraffic",
            Self::ServiceEnvUpdater => "serviceenvupdater",
        }
    }

    const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// The error for an unknown filter name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown filter {0:?}; the filters are {names}", names = Filter::ALL.map(Filter::name).join(", "))]
pub struct UnknownFilter(pub String);

/// The node that the filters run on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// The node's NodePool; empty for none.
    pub pool: String,
    /// The Node's InternalIPs.
    pub ips: Vec<IpAddr>,
    /// The addresses at which pods can reach the proxy: one or two, and at most one of each IP family.
    pub proxy_ips: Vec<IpAddr>,
    pub proxy_port: u16,
}

impl Node {
    /// The proxy's address in the IP family of one of `peers`, or else its first.
    pub fn proxy_ip(&self, peers: &[IpAddr]) -> IpAddr {
        let has_peer = |ip: &&IpAddr| peers.iter().any(|peer| peer.is_ipv4() == ip.is_ipv4());
        *self.proxy_ips.iter().find(has_peer).unwrap_or(&self.proxy_ips[0])
    }
}

/// The ClusterIP of a Service.
pub fn cluster_ip(service: &Value) -> Option<IpAddr> {
    service["spec"]["clusterIP"].as_str()?.parse().ok()
}

/// The result of filtering an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The object is unchanged.
    Unchanged,
    /// The object is replaced with this JSON.
    Changed(Vec<u8>),
    /// The object is hidden: a list leaves it out, and a watch sends `DELETED` with the unfiltered object.
    Hidden,
}

/// A set of filters, with one bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilterSet(u8);

impl FilterSet {
    /// No filter.
    pub const EMPTY: Self = Self(0);
    /// Every filter.
    pub const ALL: Self = Self((1 << Filter::ALL.len()) - 1);
    /// The filters that are off in cloud mode.
    pub const EDGE_ONLY: Self = Self(
        Filter::DiscardCloudService.bit()
            | Filter::ForwardKubeSvcTraffic.bit()
            | Filter::ServiceEnvUpdater.bit(),
    );

    /// The filters with these names; `*` is all of them. Blank names are ignored.
    ///
    /// # Errors
    /// For the first unknown name.
    pub fn parse<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, UnknownFilter> {
        names
            .into_iter()
            .try_fold(Self::EMPTY, |set, name| match name.trim() {
                "" => Ok(set),
                "*" => Ok(Self::ALL),
                name => {
                    let filter = Self::ALL
                        .iter()
                        .find(|filter| filter.name().eq_ignore_ascii_case(name));
                    Ok(Self(
                        set.0 | filter.ok_or_else(|| UnknownFilter(name.to_owned()))?.bit(),
                    ))
                }
            })
    }

    pub fn is_empty(self) -> bool {
        self == Self::EMPTY
    }

    pub fn contains(self, filter: Filter) -> bool {
        self.0 & filter.bit() != 0
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Iterates over the filters in the order in which they run.
    pub fn iter(self) -> impl Iterator<Item = Filter> {
        Filter::ALL
            .into_iter()
            .filter(move |filter| self.contains(*filter))
    }

    /// Runs the filters on one object. The object should belong to the resource for which this set was selected; any
    /// other JSON is left unchanged.
    pub fn apply(
        self,
        node: &Node,
        topology: &Topology,
        namespace: &str,
        name: &str,
        json: &[u8],
    ) -> Outcome {
        let mut parsed = None;
        let mut changed = false;
        for filter in self.iter() {
            if !rules::may_match(filter, topology, namespace, name, json) {
                continue;
            }
            let object =
                parsed.get_or_insert_with(|| serde_json::from_slice::<Value>(json).unwrap_or_default());
            match rules::apply(filter, node, topology, object) {
                Effect::None => {}
                Effect::Changed => changed = true,
                Effect::Hidden => return Outcome::Hidden,
            }
        }
        match parsed {
            Some(object) if changed => Outcome::Changed(object.to_string().into_bytes()),
            Some(_) | None => Outcome::Unchanged,
        }
    }

    /// Filters a response that is one object or a list; `None` if it is unchanged. A single object is never hidden.
    pub fn apply_to_body(self, node: &Node, topology: &Topology, json: &[u8]) -> Option<Vec<u8>> {
        let apply = |json: &[u8]| match PartialObject::of(json) {
            Some(PartialObject { metadata, .. }) => {
                self.apply(node, topology, &metadata.namespace, &metadata.name, json)
            }
            None => Outcome::Unchanged,
        };
        if self.is_empty() {
            return None;
        }
        let fields = Fields::from_json(json).ok()?;
        let Some(items) = fields.0.get("items") else {
            return match apply(json) {
                Outcome::Changed(json) => Some(json),
                Outcome::Unchanged | Outcome::Hidden => None,
            };
        };
        let mut visible_items = Vec::new();
        let mut changed = false;
        for item in raw::items(items).ok()? {
            let outcome = apply(item.as_bytes());
            changed |= outcome != Outcome::Unchanged;
            match outcome {
                Outcome::Unchanged => visible_items.push(Cow::Borrowed(item)),
                Outcome::Changed(json) => visible_items.push(Cow::Owned(String::from_utf8(json).ok()?)),
                Outcome::Hidden => {}
            }
        }
        let items = format!("[{}]", changed.then_some(visible_items)?.join(","));
        let mut fields = fields;
        fields.0.insert("items".into(), &items);
        Some(fields.to_json().into_bytes())
    }
}

impl FromIterator<Filter> for FilterSet {
    fn from_iter<T: IntoIterator<Item = Filter>>(filters: T) -> Self {
        Self(filters.into_iter().fold(0, |bits, filter| bits | filter.bit()))
    }
}

/// The few fields by which filters recognize an object. The other fields are skipped without allocating.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialObject {
    metadata: Metadata,
    /// Set in an EndpointSlice.
    address_type: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    namespace: String,
    name: String,
    labels: Value,
    annotations: Value,
}

impl PartialObject {
    fn of(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}
