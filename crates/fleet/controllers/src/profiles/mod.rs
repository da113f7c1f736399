//! Publishes each member as a ClusterProfile of SIG Multicluster's inventory API, while that CRD is installed.

mod plan;

use fleet_api::{clusters, kubernetes, names};
use futures::StreamExt as _;
use k8s_client::controller::{Controller, changes};
use k8s_client::{CacheOptions, ObjectKey};
use machinery::{ApiResource, meta};

use crate::Config;
use crate::shared::Shared;

/// Runs the controller until the context is stopped.
pub(crate) async fn run(shared: &Shared, config: &Config) {
    let options = CacheOptions {
        field_selector: format!("metadata.name={}", names::CLUSTER_PROFILE_CRD),
        ..CacheOptions::default()
    };
    let crds = shared
        .context
        .informer(kubernetes::CUSTOM_RESOURCE_DEFINITIONS, options);
    let mut crd_changes = changes(&crds);
    loop {
        let publishing = async {
            match crds
                .get(None, names::CLUSTER_PROFILE_CRD)
                .and_then(|crd| plan::served_resource(&crd))
            {
                Some(resource) => publish(shared, config, &resource).await,
                None => shared.context.stop().cancelled().await,
            }
        };
        tokio::select! {
            biased;
            _ = crd_changes.next() => {}
            () = publishing => return,
        }
    }
}

/// A profile has the name of its cluster's namespace, because cluster names are not unique.
async fn publish(shared: &Shared, config: &Config, resource: &ApiResource) {
    let profiles = shared.context.informer(resource.clone(), CacheOptions::default());
    let options = CacheOptions {
        field_selector: format!("metadata.name={}", names::ROOT_CA_CONFIG_MAP),
        ..CacheOptions::namespace(names::SYSTEM_NAMESPACE)
    };
    let root_ca = shared.context.informer(kubernetes::CONFIG_MAPS, options);
    let members = shared.cache(&clusters::MANAGED_CLUSTERS);
    let namespaces = shared.cache(&kubernetes::NAMESPACES);
    let key_of = |cluster_namespace: &str| ObjectKey::new(&config.profile_namespace, cluster_namespace);
    Controller::new("clusterprofile", &shared.context)
        .reconciles(&profiles)
        .watches(members, |cluster| vec![key_of(meta::namespace(cluster))])
        .watches(namespaces, |namespace| vec![key_of(meta::name(namespace))])
        .watches(&root_ca, |_| {
            members
                .list()
                .iter()
                .map(|it| key_of(meta::namespace(it)))
                .collect()
        })
        .run(|key| {
            let namespace = namespaces.get(None, &key.name);
            let mut candidates = members.list_namespace(&key.name).into_iter();
            let cluster = candidates.find(|it| clusters::trusted_id(it, namespace.as_deref()).is_some());
            let cluster = cluster.filter(|_| key == key_of(&key.name));
            let ca = root_ca.get(Some(names::SYSTEM_NAMESPACE), names::ROOT_CA_CONFIG_MAP);
            let inventory = plan::Inventory {
                resource,
                namespace: &config.profile_namespace,
                server: &config.profile_server,
                ca: ca.as_ref().and_then(|it| it["data"]["ca.crt"].as_str()),
            };
            std::future::ready(Ok(
                inventory.plan(cluster.as_deref(), profiles.get_key(&key).as_deref())
            ))
        })
        .await;
}
