//! Which filters a request gets: the defaults, plus the components that the ConfigMap `yurt-hub-cfg` adds.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Filter, FilterSet};

/// Selects filters by component, verb and resource. A component is a User-Agent up to its first `/`, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilterSelector {
    disabled: FilterSet,
    /// The filters that the ConfigMap gives to each component.
    added_by_component: BTreeMap<String, FilterSet>,
}

impl FilterSelector {
    /// Creates the default selection, without the `disabled` filters.
    pub fn new(disabled: FilterSet) -> Self {
        Self {
            disabled,
            added_by_component: BTreeMap::new(),
        }
    }

    /// Loads the JSON of the ConfigMap, or `None` if there is none. Returns whether the selection changed.
    pub fn configure(&mut self, config_map: Option<&[u8]>) -> bool {
        let config_map: Value = config_map
            .and_then(|json| serde_json::from_slice(json).ok())
            .unwrap_or_default();
        let mut added_by_component = BTreeMap::<_, FilterSet>::new();
        for filter in FilterSet::ALL.iter() {
            let list = config_map["data"][filter.name()].as_str().unwrap_or_default();
            for name in list
                .split([',', '\n'])
                .map(component)
                .filter(|name| !name.is_empty())
            {
                added_by_component.entry(name).or_default().0 |= filter.bit();
            }
        }
        let changed = added_by_component != self.added_by_component;
        self.added_by_component = added_by_component;
        changed
    }

    /// The filters for a request. `verb` is the Kubernetes verb, such as `list`.
    pub fn filters(&self, user_agent: &str, verb: &str, group: &str, resource: &str) -> FilterSet {
        let component = component(user_agent);
        // Other proxies get the cloud's objects and filter them for their own node.
        if component == "yurthub" || component.starts_with("multiplexer-proxy-") {
            return FilterSet::EMPTY;
        }
        let added = self
            .added_by_component
            .get(&component)
            .copied()
            .unwrap_or_default();
        let selected = FilterSet::ALL.iter().filter(|&filter| {
            !self.disabled.contains(filter)
                && applies_to(filter, verb, group, resource)
                && (added.contains(filter) || default_components(filter).contains(&component.as_str()))
        });
        selected.collect()
    }
}

fn component(user_agent: &str) -> String {
    user_agent
        .split('/')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase()
}

fn default_components(filter: Filter) -> &'static [&'static str] {
    match filter {
        Filter::ServiceTopology => &["kube-proxy", "coredns", "nginx-ingress-controller"],
        Filter::MasterService | Filter::InClusterConfig | Filter::ServiceEnvUpdater => &["kubelet"],
        Filter::DiscardCloudService | Filter::NodePortIsolation | Filter::ForwardKubeSvcTraffic => {
            &["kube-proxy"]
        }
    }
}

fn applies_to(filter: Filter, verb: &str, group: &str, resource: &str) -> bool {
    const SLICES: (&str, &str) = ("discovery.k8s.io", "endpointslices");
    let (resources, extra_verbs): (&[_], &[&str]) = match filter {
        Filter::ServiceTopology => (&[SLICES, ("", "endpoints")], &[]),
        Filter::MasterService | Filter::DiscardCloudService | Filter::NodePortIsolation => {
            (&[("", "services")], &[])
        }
        Filter::InClusterConfig => (&[("", "configmaps")], &["get"]),
        Filter::ForwardKubeSvcTraffic => (&[SLICES], &[]),
        Filter::ServiceEnvUpdater => (&[("", "pods")], &["get", "patch"]),
    };
    resources.contains(&(group, resource))
        && (matches!(verb, "list" | "watch") || extra_verbs.contains(&verb))
}
