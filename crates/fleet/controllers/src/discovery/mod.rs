//! Joins Cluster API clusters automatically: a ClusterResourceSet installs the agent in each provisioned cluster.
//!
//! The management cluster may differ from the hub, so it has its own client. [`plan`] decides what a namespace needs.

pub mod plan;

use std::sync::Arc;
use std::time::Duration;

use fleet_api::{kubernetes, reasons};
use k8s_client::controller::{Action, Context, Controller, EventKind, Plan};
use k8s_client::{Cache, CacheOptions, DiscoveredResource, Error, QueueOptions};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use plan::{SETTINGS, SETTINGS_NAMESPACE, Settings};

/// The supported API versions.
const VERSIONS: [&str; 3] = ["v1beta1", "v1beta2", "v1alpha4"];

/// How often the preferred versions are looked up again.
const DISCOVERY_PERIOD: Duration = Duration::from_mins(1);

/// The number of namespaces reconciled concurrently.
const WORKERS: usize = 2;

struct Discovery<'a> {
    context: &'a Context,
    clusters: Cache,
    settings: Cache,
    sets: ApiResource,
}

/// Reconciles each namespace with clusters in a management cluster, in the API versions that it prefers.
pub(crate) async fn run(context: &Context) {
    let mut resources = tokio::select! {
        biased;
        () = context.stop().cancelled() => return,
        found = wait_for_resources(context) => found,
    };
    loop {
        let changed = async {
            loop {
                tokio::time::sleep(DISCOVERY_PERIOD).await;
                let found = wait_for_resources(context).await;
                if found != resources {
                    return found;
                }
            }
        };
        resources = tokio::select! {
            biased;
            () = reconcile(context, resources.clone()) => return,
            found = changed => found,
        };
        tracing::info!(version = %resources.0.version, "the preferred version of Cluster API has changed");
    }
}

/// Waits until Clusters and ClusterResourceSets are served.
async fn wait_for_resources(context: &Context) -> (ApiResource, ApiResource) {
    k8s_client::poll_until_some(
        "the kinds of Cluster API",
        DISCOVERY_PERIOD,
        context.env(),
        || async {
            let served = context.client().discover().await?.resources;
            let sets = preferred_version(&served, "addons.cluster.x-k8s.io", "clusterresourcesets");
            Ok(preferred_version(&served, "cluster.x-k8s.io", "clusters").zip(sets))
        },
    )
    .await
}

async fn reconcile(context: &Context, (clusters, sets): (ApiResource, ApiResource)) {
    let settings = CacheOptions {
        namespace: Some(SETTINGS_NAMESPACE.to_owned()),
        field_selector: format!("metadata.name={SETTINGS}"),
        ..CacheOptions::default()
    };
    let discovery = Discovery {
        context,
        clusters: context.informer(clusters, CacheOptions::default()),
        settings: context.informer(kubernetes::SECRETS, settings),
        sets,
    };
    let backoff = QueueOptions {
        base: Duration::from_millis(100),
        max: Duration::from_mins(1),
    };
    let namespace = |cluster: &Value| meta::namespace(cluster).to_owned();
    Controller::with_backoff("clusterdiscovery", context, backoff)
        .workers(WORKERS)
        .watches(&discovery.clusters, |cluster| vec![namespace(cluster)])
        .watches(&discovery.settings, |_| {
            discovery.clusters.list().iter().map(|it| namespace(it)).collect()
        })
        .on_error(|namespace, error| discovery.report(namespace, error))
        .run(|namespace| discovery.plan(namespace))
        .await;
}

/// Returns the first supported version of a resource. Discovery lists the preferred one first.
fn preferred_version(served: &[DiscoveredResource], group: &str, plural: &str) -> Option<ApiResource> {
    let mut resources = served.iter().map(|it| &it.resource);
    resources
        .find(|it| it.group == group && it.plural == plural && VERSIONS.contains(&&*it.version))
        .cloned()
}

impl Discovery<'_> {
    fn provisioned(&self, namespace: &str) -> Vec<Arc<Value>> {
        let mut clusters = self.clusters.list_namespace(namespace);
        clusters.retain(|cluster| plan::is_provisioned(cluster));
        clusters
    }

    async fn plan(&self, namespace: String) -> Result<Plan, Error> {
        let (clusters, mut plan) = (self.provisioned(&namespace), Plan::default());
        // Creating the Secret later requeues the namespace.
        let Some(secret) = self.settings.get(Some(SETTINGS_NAMESPACE), SETTINGS) else {
            tracing::debug!(
                namespace,
                "clusters wait for Secret {SETTINGS_NAMESPACE}/{SETTINGS}"
            );
            return Ok(plan);
        };
        if clusters.is_empty() {
            return Ok(plan);
        }
        let settings = match Settings::from_secret(&secret) {
            Ok(settings) => settings,
            Err(fault) => {
                tracing::warn!(fault, "cannot join Cluster API clusters");
                plan.push(Action::warning(&secret, reasons::FAILED_CLUSTER_DISCOVERY, fault));
                return Ok(plan);
            }
        };
        let client = self.context.client();
        for (resource, object) in plan::desired_objects(&settings, &self.sets, &namespace) {
            let current = client
                .get_opt(&resource, Some(&namespace), meta::name(&object))
                .await?;
            plan.actions.extend(match current {
                None => Some(Action::Create { resource, object }),
                Some(current) => {
                    plan::update_patch(&current, &object).map(|it| Action::patch(&resource, &current, it))
                }
            });
        }
        for cluster in &clusters {
            let label =
                plan::label_patch(cluster).map(|it| Action::patch(self.clusters.resource(), cluster, it));
            plan.actions.extend(label);
        }
        Ok(plan)
    }

    /// A 404 is reported too: here it means that a CRD or the namespace is missing.
    fn report(&self, namespace: &str, error: &Error) {
        if error.is_conflict() || error.is_already_exists() {
            return;
        }
        let (reason, note) = (reasons::FAILED_CLUSTER_DISCOVERY, Chain(error).to_string());
        for cluster in self.provisioned(namespace) {
            self.context.record(&cluster, EventKind::Warning, reason, &note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_the_preferred_supported_version() {
        let served = |versions: &[&str]| -> Vec<DiscoveredResource> {
            let discovered = |version: &&str| DiscoveredResource {
                resource: ApiResource {
                    group: "cluster.x-k8s.io".into(),
                    version: (*version).to_owned().into(),
                    plural: "clusters".into(),
                    kind: "Cluster".into(),
                    namespaced: true,
                },
                verbs: Vec::new(),
                short_names: Vec::new(),
                categories: Vec::new(),
                subresources: Vec::new(),
            };
            versions.iter().map(discovered).collect()
        };
        for (versions, expected) in [
            (&["v9", "v1beta1", "v1alpha4"][..], Some("v1beta1")),
            (&["v1beta2", "v1beta1"], Some("v1beta2")),
            (&["v1beta2"], Some("v1beta2")),
            (&["v1alpha4"], Some("v1alpha4")),
            (&["v1alpha3"], None),
            (&[], None),
        ] {
            let chosen = preferred_version(&served(versions), "cluster.x-k8s.io", "clusters");
            assert_eq!(
                chosen.map(|it| it.version.to_string()).as_deref(),
                expected,
                "{versions:?}"
            );
            assert_eq!(
                preferred_version(&served(versions), "other.x-k8s.io", "clusters"),
                None
            );
        }
    }
}
