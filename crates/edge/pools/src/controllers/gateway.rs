//! The four controllers of Gateways: the election, the hosts file, and the internal and the public Services.

use std::sync::{Arc, Mutex, OnceLock};

use clock::MutexExt as _;
use edge_api::Rule;
use edge_api::builtin::{CONFIG_MAPS, ENDPOINTS, LEASES, NODES, SERVICES};
use edge_api::gateway::Gateway;
use edge_api::raven::{
    AGENT_CONFIG_MAP, GATEWAY_LABEL, GATEWAYS, GROUP, HOSTS_CONFIG_MAP, INTERNAL_SERVICE, REPORT_NAMESPACE,
    SWITCHES_CONFIG_MAP,
};
use k8s_client::controller::{Handle, Index, Watch};
use k8s_client::{Cache, CacheOptions, Change, ObjectKey};
use machinery::{ApiResource, meta};
use pools_plan::gateway::liveness::{self, AgentMonitor};
use pools_plan::gateway::subnets::{BLOCK_AFFINITIES, GatewaySubnets, project_gateway_node};
use pools_plan::gateway::{election, hosts, parse_gateway, services};
use pools_plan::project;
use serde_json::Value;
use tokio::time::Instant;

use super::{ControllerHost, ControllerRegistration};

const LIST_AND_WATCH: &[&str] = &["list", "watch"];
const WATCH_GATEWAYS: Rule = Rule::new(GROUP, &["gateways"], LIST_AND_WATCH);
const WATCH_NODES: Rule = Rule::new("", &["nodes"], LIST_AND_WATCH);
const WATCH_SERVICES: Rule = Rule::new("", &["services"], LIST_AND_WATCH).in_working_namespace();
const WATCH_SETTINGS: Rule = Rule::new("", &["configmaps"], LIST_AND_WATCH)
    .named(&[SWITCHES_CONFIG_MAP, AGENT_CONFIG_MAP])
    .in_working_namespace();
const MANAGE_SERVICES: Rule = Rule::new(
    "",
    &["services", "endpoints"],
    &["list", "watch", "create", "patch", "delete"],
)
.in_working_namespace();

pub(super) const ELECTION: ControllerRegistration = ControllerRegistration {
    alias: "gatewaypickup",
    name: "gateway-pickup-controller",
    rules: &[
        WATCH_GATEWAYS,
        WATCH_NODES,
        WATCH_SERVICES,
        WATCH_SETTINGS,
        Rule::new(GROUP, &["gateways/status"], &["patch"]),
        Rule::new("coordination.k8s.io", &["leases"], LIST_AND_WATCH),
        Rule::new("crd.projectcalico.org", &["blockaffinities"], LIST_AND_WATCH),
    ],
    run: |host| Box::pin(run_election(host)),
};

pub(super) const DNS: ControllerRegistration = ControllerRegistration {
    alias: "gatewaydns",
    name: "gateway-dns-controller",
    rules: &[
        WATCH_GATEWAYS,
        WATCH_NODES,
        WATCH_SERVICES,
        WATCH_SETTINGS,
        Rule::new("", &["configmaps"], &["create"]).in_working_namespace(),
        Rule::new("", &["configmaps"], &["list", "watch", "patch"])
            .named(&[HOSTS_CONFIG_MAP])
            .in_working_namespace(),
    ],
    run: |host| Box::pin(run_hosts_file(host)),
};

pub(super) const INTERNAL: ControllerRegistration = ControllerRegistration {
    alias: "gatewayinternalservice",
    name: "gateway-internal-service-controller",
    rules: &[WATCH_GATEWAYS, WATCH_SETTINGS, MANAGE_SERVICES],
    run: |host| Box::pin(run_internal_service(host)),
};

pub(super) const PUBLIC: ControllerRegistration = ControllerRegistration {
    alias: "gatewaypublicservice",
    name: "gateway-public-service-controller",
    rules: &[WATCH_GATEWAYS, WATCH_SETTINGS, MANAGE_SERVICES],
    run: |host| Box::pin(run_public_services(host)),
};

/// The informer of one object in the working namespace.
fn informer_by_name(host: &ControllerHost, resource: ApiResource, name: &str) -> Cache {
    let options = CacheOptions {
        field_selector: format!("metadata.name={name}"),
        project: project::strip_managed_fields,
        ..CacheOptions::namespace(&host.config.working_namespace)
    };
    host.context.informer(resource, options)
}

/// The informer of the objects in the working namespace that belong to a Gateway.
fn informer_by_gateway_label(host: &ControllerHost, resource: ApiResource) -> Cache {
    let options = CacheOptions {
        label_selector: GATEWAY_LABEL.to_owned(),
        project: project::strip_managed_fields,
        ..CacheOptions::namespace(&host.config.working_namespace)
    };
    host.context.informer(resource, options)
}

fn single_object(informer: &Cache) -> Option<Arc<Value>> {
    informer.list().pop()
}

fn all_keys(informer: &Cache) -> Vec<ObjectKey> {
    informer
        .list()
        .iter()
        .map(|it| ObjectKey::from_object(it))
        .collect()
}

fn gateway_keys_by_label(object: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(meta::label(object, GATEWAY_LABEL).map(|name| ObjectKey::new("", name)))
}

fn gateway_keys_of_node(node: &Value) -> Vec<ObjectKey> {
    Vec::from_iter(node["gateway"].as_str().map(|name| ObjectKey::new("", name)))
}

/// The exposed Gateways, each parsed once per change.
fn exposed_gateways(gateways: &Cache) -> Index<(), Option<Arc<Gateway>>> {
    Index::with_values(gateways, key_if_exposed, |gateway| {
        parse_gateway(gateway).map(Arc::new)
    })
}

/// Indexes all exposed Gateways under the single key `()`.
fn key_if_exposed(gateway: &Value) -> Vec<()> {
    let is_exposed = !Gateway::view(gateway).spec().expose_type().is_empty();
    Vec::from_iter(is_exposed.then_some(()))
}

async fn run_election(host: ControllerHost) {
    let (gateways, services) = (
        host.informer(GATEWAYS),
        informer_by_gateway_label(&host, SERVICES),
    );
    let raven_config = informer_by_name(&host, CONFIG_MAPS, SWITCHES_CONFIG_MAP);
    let options = CacheOptions {
        project: project_gateway_node,
        ..CacheOptions::labels(GATEWAY_LABEL)
    };
    let nodes = host.context.informer(NODES, options);
    let (members, services_by_gateway) = (
        Index::new(&nodes, gateway_keys_of_node),
        Index::new(&services, gateway_keys_by_label),
    );
    let subnets = Index::with_values(&gateways, |_| vec![()], |it| Arc::new(GatewaySubnets::of(it)));
    let overlapping = |change: &Change| {
        let changed_subnets: Vec<GatewaySubnets> = change.states().map(GatewaySubnets::of).collect();
        if matches!(&changed_subnets[..], [old, new] if old == new) {
            return Vec::new();
        }
        let mut others = subnets.find(&());
        others.retain(|other| changed_subnets.iter().any(|it| it.overlap(other).is_some()));
        others.iter().map(|it| ObjectKey::new("", &it.gateway)).collect()
    };
    let controller = host
        .controller()
        .reconciles(&gateways)
        .watches_changes(&gateways, overlapping)
        .watches_changes(&raven_config, |_| all_keys(&gateways))
        .watches(&services, gateway_keys_by_label)
        .watches_changes(&nodes, |change| {
            members.catch_up();
            let states: Vec<&Value> = change.states().collect();
            let fields = ["gateway", "ready", "address", "podCIDRs", "calico"];
            if matches!(states[..], [old, new] if fields.iter().all(|it| old[it] == new[it])) {
                return Vec::new();
            }
            states.into_iter().flat_map(gateway_keys_of_node).collect()
        });
    // Only a cluster with Calico serves BlockAffinities.
    let (handle, calico_watch) = (controller.handle(), OnceLock::<Watch>::new());
    let watch_blocks = |owner: &ObjectKey| {
        let nodes = nodes.clone();
        handle.watch(owner.clone(), host.informer(BLOCK_AFFINITIES), move |block| {
            let node = block["spec"]["node"]
                .as_str()
                .and_then(|name| nodes.get(None, name));
            node.map(|node| gateway_keys_of_node(&node)).unwrap_or_default()
        })
    };
    let agents = Mutex::default();
    let elections = controller.run(|key| {
        let members = members.find(&key);
        let blocks = members.iter().any(|node| node["calico"] == true);
        let blocks = blocks.then(|| calico_watch.get_or_init(|| watch_blocks(&key)).informer());
        let blocks = blocks.filter(|it| it.has_synced()).map(Cache::list);
        let (raven_config, services, subnets) = (
            single_object(&raven_config),
            services_by_gateway.find(&key),
            subnets.find(&()),
        );
        let snapshot = election::Snapshot {
            members: &members,
            agents: &agents.locked(),
            raven_config: raven_config.as_deref(),
            services: &services,
            blocks: blocks.as_deref(),
            subnets: &subnets,
            now: host.context.env().now(),
        };
        let plan = gateways
            .get_key(&key)
            .map(|gateway| election::plan(&gateway, &snapshot));
        async { Ok(plan.unwrap_or_default()) }
    });
    tokio::select! {
        biased;
        () = elections => {}
        () = monitor_agents(&host, &nodes, &agents, &handle) => {}
    }
}

/// Queues the Gateway of each agent whose liveness changes. Elections do not wait for the Leases.
async fn monitor_agents(host: &ControllerHost, nodes: &Cache, agents: &Mutex<AgentMonitor>, queue: &Handle) {
    let options = CacheOptions {
        project: liveness::project,
        ..CacheOptions::namespace(REPORT_NAMESPACE)
    };
    let (leases, started) = (host.context.informer(LEASES, options), Instant::now());
    loop {
        // While the informer is not ready, missing renewals prove nothing.
        let current = if leases.is_ready() {
            leases.list()
        } else {
            Vec::new()
        };
        let changed = agents.locked().observe(started.elapsed(), &current);
        let members = changed.iter().filter_map(|name| nodes.get(None, name));
        members
            .flat_map(|node| gateway_keys_of_node(&node))
            .for_each(|key| queue.add(key));
        tokio::time::sleep(liveness::PERIOD).await;
    }
}

async fn run_hosts_file(host: ControllerHost) {
    let (gateways, nodes) = (host.informer(GATEWAYS), host.nodes());
    let [raven_config, stored] =
        [SWITCHES_CONFIG_MAP, HOSTS_CONFIG_MAP].map(|name| informer_by_name(&host, CONFIG_MAPS, name));
    let (service, exposed) = (
        informer_by_name(&host, SERVICES, INTERNAL_SERVICE),
        exposed_gateways(&gateways),
    );
    host.controller()
        .watches(&raven_config, |_| vec![()])
        .watches(&stored, |_| vec![()])
        .watches(&service, |_| vec![()])
        .watches(&gateways, |gateway| {
            exposed.catch_up();
            key_if_exposed(gateway)
        })
        .watches_changes(&nodes, |change| {
            let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().map(hosts::node_address));
            Vec::from_iter((old != new && single_object(&stored).is_some()).then_some(()))
        })
        .run(|()| {
            let (raven_config, service, nodes) = (
                single_object(&raven_config),
                single_object(&service),
                nodes.list(),
            );
            let gateways = Vec::from_iter(exposed.find(&()).into_iter().flatten());
            let snapshot = hosts::Snapshot {
                raven_config: raven_config.as_deref(),
                service: service.as_deref(),
                gateways: &gateways,
                nodes: &nodes,
                namespace: &host.config.working_namespace,
            };
            let plan = hosts::plan(single_object(&stored).as_deref(), &snapshot);
            async { Ok(plan) }
        })
        .await;
}

async fn run_internal_service(host: ControllerHost) {
    let gateways = host.informer(GATEWAYS);
    let [raven_config, config] =
        [SWITCHES_CONFIG_MAP, AGENT_CONFIG_MAP].map(|name| informer_by_name(&host, CONFIG_MAPS, name));
    let [service, endpoints] =
        [SERVICES, ENDPOINTS].map(|resource| informer_by_name(&host, resource, INTERNAL_SERVICE));
    let exposed = exposed_gateways(&gateways);
    let controller = host.controller().watches(&gateways, |gateway| {
        exposed.catch_up();
        key_if_exposed(gateway)
    });
    [&raven_config, &config, &service, &endpoints]
        .into_iter()
        .fold(controller, |controller, informer| {
            controller.watches(informer, |_| vec![()])
        })
        .run(|()| {
            let (config, services, endpoints) = (single_object(&config), service.list(), endpoints.list());
            let snapshot = services::Snapshot {
                agent_config: config.as_deref(),
                services: &services,
                endpoints: &endpoints,
                namespace: &host.config.working_namespace,
            };
            let gateways = Vec::from_iter(exposed.find(&()).into_iter().flatten());
            let plan = services::plan_internal(&gateways, single_object(&raven_config).as_deref(), &snapshot);
            async { Ok(plan) }
        })
        .await;
}

async fn run_public_services(host: ControllerHost) {
    let (gateways, config) = (
        host.informer(GATEWAYS),
        informer_by_name(&host, CONFIG_MAPS, AGENT_CONFIG_MAP),
    );
    let stored = [SERVICES, ENDPOINTS].map(|resource| informer_by_gateway_label(&host, resource));
    let by_gateway = stored
        .each_ref()
        .map(|informer| Index::new(informer, gateway_keys_by_label));
    host.controller()
        .reconciles(&gateways)
        .watches(&stored[0], gateway_keys_by_label)
        .watches(&stored[1], gateway_keys_by_label)
        .watches_changes(&config, |_| all_keys(&gateways))
        .run(|key| {
            let [services, endpoints] = by_gateway.each_ref().map(|index| {
                let mut objects = index.find(&key);
                objects.retain(|it| services::is_public(it));
                objects
            });
            let config = single_object(&config);
            let snapshot = services::Snapshot {
                agent_config: config.as_deref(),
                services: &services,
                endpoints: &endpoints,
                namespace: &host.config.working_namespace,
            };
            let plan = match gateways.get_key(&key).map(|it| parse_gateway(&it)) {
                // A Gateway that cannot be decoded keeps its load balancers.
                Some(None) => k8s_client::controller::Plan::default(),
                gateway => services::plan_public(gateway.flatten().as_ref(), &snapshot),
            };
            async { Ok(plan) }
        })
        .await;
}
