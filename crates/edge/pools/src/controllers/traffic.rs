//! The controllers of service topology and of load balancers in several pools.

use edge_api::builtin::{ENDPOINT_SLICES, ENDPOINTS, SERVICES};
use edge_api::{APPS_GROUP, NETWORK_GROUP, POOL_SERVICES, Rule};
use k8s_client::controller::Index;
use k8s_client::{Cache, Change, ObjectKey};
use machinery::{ApiResource, meta};
use pools_plan::{load_balancer, topology};
use serde_json::Value;

use super::{ControllerHost, ControllerRegistration};

const READ_SERVICES: Rule = Rule::new("", &["services"], &["list", "watch"]);

pub(super) const ENDPOINTS_TOPOLOGY: ControllerRegistration = ControllerRegistration {
    alias: "servicetopologyendpoints",
    name: "service-topology-endpoints-controller",
    rules: &[
        READ_SERVICES,
        Rule::new("", &["endpoints"], &["list", "watch", "patch"]),
    ],
    run: |host| Box::pin(run_topology(host, ENDPOINTS, topology::project_endpoints)),
};

pub(super) const SLICE_TOPOLOGY: ControllerRegistration = ControllerRegistration {
    alias: "servicetopologyendpointslices",
    name: "service-topology-endpointslice-controller",
    rules: &[
        READ_SERVICES,
        Rule::new(
            "discovery.k8s.io",
            &["endpointslices"],
            &["list", "watch", "patch"],
        ),
    ],
    run: |host| Box::pin(run_topology(host, ENDPOINT_SLICES, topology::project_slice)),
};

pub(super) const LOAD_BALANCER_SET: ControllerRegistration = ControllerRegistration {
    alias: "loadbalancerset",
    name: "load-balancer-set-controller",
    rules: &[
        READ_SERVICES,
        Rule::new("", &["services", "services/status"], &["patch"]),
        Rule::new(APPS_GROUP, &["nodepools"], &["list", "watch"]),
        Rule::new(
            NETWORK_GROUP,
            &["poolservices"],
            &["list", "watch", "create", "patch", "delete"],
        ),
        // Owner references with `blockOwnerDeletion` need these permissions.
        Rule::new("", &["services/finalizers"], &["update"]),
        Rule::new(APPS_GROUP, &["nodepools/finalizers"], &["update"]),
    ],
    run: |host| Box::pin(run_load_balancers(host)),
};

pub(super) fn services(host: &ControllerHost) -> Cache {
    host.projected_informer(SERVICES, load_balancer::project)
}

fn service_of(object: &Value) -> Option<ObjectKey> {
    object["service"]
        .as_str()
        .map(|name| ObjectKey::new(meta::namespace(object), name))
}

async fn run_topology(host: ControllerHost, resource: ApiResource, project: fn(Value) -> Value) {
    let (services, objects) = (
        services(&host),
        host.projected_informer(resource.clone(), project),
    );
    let by_service = Index::new(&objects, |object| Vec::from_iter(service_of(object)));
    host.controller()
        .reconciles(&objects)
        .watches_changes(&services, |change| {
            Vec::from_iter(by_service.keys(std::slice::from_ref(&change.key)))
        })
        .run(|key| {
            by_service.catch_up();
            let plan = objects.get_key(&key).and_then(|object| {
                let service = services.get_key(&service_of(&object)?)?;
                Some(topology::plan(
                    &resource,
                    &object,
                    &service,
                    host.context.env().now(),
                ))
            });
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}

fn possible_owner_services(pool_service: &Value) -> Vec<ObjectKey> {
    let names = load_balancer::possible_owner_services(pool_service);
    names
        .map(|name| ObjectKey::new(meta::namespace(pool_service), name))
        .collect()
}

async fn run_load_balancers(host: ControllerHost) {
    let (services, pools, pool_services) = (services(&host), host.pools(), host.informer(POOL_SERVICES));
    let by_service = Index::new(&pool_services, possible_owner_services);
    let services_with_selector = Index::new(&services, |service| {
        Vec::from_iter(load_balancer::pool_selector(service).map(drop))
    });
    let selection_changes = |change: &Change| {
        let [old, new] = [&change.old, &change.new].map(|pool| {
            pool.as_deref()
                .map(|it| (meta::uid(it), meta::labels(it), meta::is_deleting(it)))
        });
        if old == new {
            Vec::new()
        } else {
            Vec::from_iter(services_with_selector.keys(&[()]))
        }
    };
    host.controller()
        .reconciles(&services)
        .watches(&pool_services, possible_owner_services)
        .watches_changes(&pools, selection_changes)
        .run(|key| {
            services_with_selector.catch_up();
            let candidates = by_service.find(&key);
            let plan = services
                .get_key(&key)
                .map(|service| load_balancer::plan(&service, &pools.list(), &candidates));
            async { Ok(plan.unwrap_or_default()) }
        })
        .await;
}
