//! Runs [`pools_plan::health`], on the informers of the other controllers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use edge_api::builtin::{DEPLOYMENTS, ENDPOINT_SLICES, LEASES, PODS, STATEFUL_SETS};
use edge_api::health::LEASE;
use edge_api::keys::{APP_SET_LABEL, POOL_NAME_LABEL};
use edge_api::platform_admin::PLATFORM_ADMINS;
use edge_api::raven::GATEWAYS;
use edge_api::{APPS_GROUP, NAMESPACE, Rule, YURT_APP_SETS, YURT_STATIC_SETS, device, raven};
use k8s_client::controller::{Next, Plan};
use k8s_client::{Cache, CacheOptions};
use machinery::{ApiResource, meta};
use pools_plan::gateway::liveness;
use pools_plan::health::{self, Reporter, Snapshot};
use pools_plan::{app_set, project, static_set};
use serde_json::Value;

use super::{ControllerHost, ControllerRegistration, traffic};

const WATCH: &[&str] = &["list", "watch"];
const SYNC_POLL: Duration = Duration::from_secs(1);

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "sitehealth",
    name: "site-health-controller",
    rules: &[
        Rule::new("", &["nodes", "pods", "services"], WATCH),
        Rule::new("apps", &["deployments", "statefulsets"], WATCH),
        Rule::new("discovery.k8s.io", &["endpointslices"], WATCH),
        Rule::new(APPS_GROUP, &["nodepools", "yurtappsets", "yurtstaticsets"], WATCH),
        Rule::new(device::GROUP, &["platformadmins"], WATCH),
        Rule::new(raven::GROUP, &["gateways"], WATCH),
        Rule::new(
            "coordination.k8s.io",
            &["leases"],
            &["list", "watch", "create", "patch", "delete"],
        )
        .named(&[LEASE]),
        Rule::new("coordination.k8s.io", &["leases"], WATCH),
    ],
    run: |host| Box::pin(run(host)),
};

async fn run(host: ControllerHost) {
    let (reporter, in_use) = (Mutex::new(Reporter::default()), Mutex::new(Vec::new()));
    let controller = host.controller();
    controller.handle().add(());
    let plan = |()| {
        let mut reader = Reader {
            host: &host,
            informers: Vec::new(),
            is_complete: true,
        };
        let snapshot = reader.snapshot();
        // An informer that this snapshot did not need stops here.
        *in_use.locked() = reader.informers;
        // The Lease expires if a kind cannot be listed, so a partial view is never taken for health.
        std::future::ready(Ok(if reader.is_complete {
            reporter.locked().plan(&snapshot)
        } else {
            Plan {
                actions: Vec::new(),
                next: Next::RequeueAfter(SYNC_POLL),
            }
        }))
    };
    controller.run(plan).await;
}

/// Reads one snapshot, and starts the informers that it needs.
struct Reader<'a> {
    host: &'a ControllerHost,
    informers: Vec<Cache>,
    is_complete: bool,
}

impl Reader<'_> {
    fn list(&mut self, informer: Cache) -> Vec<Arc<Value>> {
        self.is_complete &= informer.is_ready();
        let mut objects = informer.list();
        objects.retain(|it| !meta::is_deleting(it));
        self.informers.push(informer);
        objects
    }

    fn select(
        &mut self,
        resource: ApiResource,
        options: CacheOptions,
        project: fn(Value) -> Value,
    ) -> Vec<Arc<Value>> {
        self.list(
            self.host
                .context
                .informer(resource, CacheOptions { project, ..options }),
        )
    }

    fn snapshot(&mut self) -> Snapshot {
        let host = self.host;
        let lease = CacheOptions {
            field_selector: format!("metadata.name={LEASE}"),
            ..CacheOptions::namespace(NAMESPACE)
        };
        let mut snapshot = Snapshot {
            pools: self.list(host.pools()),
            nodes: self.list(host.nodes()),
            gateways: self.list(host.informer(GATEWAYS)),
            app_sets: self.list(host.informer(YURT_APP_SETS)),
            workloads: [DEPLOYMENTS, STATEFUL_SETS]
                .map(|it| self.select(it, CacheOptions::labels(APP_SET_LABEL), app_set::project_workload))
                .concat(),
            static_sets: self.list(host.informer(YURT_STATIC_SETS)),
            platform_admins: self.list(host.informer(PLATFORM_ADMINS)),
            services: self.list(traffic::services(host)),
            lease: self.select(LEASES, lease, project::strip_managed_fields).pop(),
            now: host.context.env().now(),
            ..Snapshot::default()
        };
        if !snapshot.gateways.is_empty() {
            let options = CacheOptions::namespace(raven::REPORT_NAMESPACE);
            snapshot.agent_leases = self.select(LEASES, options, liveness::project);
        }
        if snapshot.workloads.iter().any(|it| health::needs_pods(it)) {
            snapshot.pods = self.select(PODS, CacheOptions::labels(POOL_NAME_LABEL), health::project_pod);
        }
        for namespace in BTreeSet::from_iter(snapshot.static_sets.iter().map(|it| meta::namespace(it))) {
            let pods = self.select(PODS, CacheOptions::namespace(namespace), static_set::project_pod);
            snapshot.static_pods.extend(pods);
        }
        snapshot.services.retain(|it| health::is_checked_service(it));
        if !snapshot.services.is_empty() {
            snapshot.slices = self.select(ENDPOINT_SLICES, CacheOptions::default(), health::project_slice);
        }
        snapshot
    }
}
