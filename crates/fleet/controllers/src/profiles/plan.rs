//! Plans the ClusterProfile of one ManagedCluster.

use fleet_api::clusters::ManagedCluster;
use fleet_api::{clusters, reasons};
use k8s_client::controller::{Action, Plan};
use machinery::conditions::condition;
use machinery::json::{items, list};
use machinery::patch::merge_diff;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

/// The name of the cluster manager and of its access provider.
const MANAGER: &str = "tombolo";

/// Returns the newest known version that the ClusterProfile CRD serves.
pub(super) fn served_resource(crd: &Value) -> Option<ApiResource> {
    let is_served =
        |name: &&str| items(&crd["spec"]["versions"]).any(|it| it["name"] == *name && it["served"] == true);
    let version = ["v1alpha2", "v1alpha1"].into_iter().find(is_served)?;
    (condition(crd, "Established")?["status"] == "True" && !meta::is_deleting(crd)).then(|| {
        ApiResource::namespaced(
            "multicluster.x-k8s.io",
            version,
            "clusterprofiles",
            "ClusterProfile",
        )
    })
}

/// Where the profiles are, and how their consumers reach the hub.
pub(super) struct Inventory<'a> {
    pub(super) resource: &'a ApiResource,
    pub(super) namespace: &'a str,
    pub(super) server: &'a str,
    pub(super) ca: Option<&'a str>,
}

impl Inventory<'_> {
    pub(super) fn plan(&self, cluster: Option<&Value>, profile: Option<&Value>) -> Plan {
        match (cluster.filter(|it| !meta::is_deleting(it)), profile) {
            (None, None) => Plan::default(),
            (_, Some(profile))
                if profile["spec"]["clusterManager"]["name"] != MANAGER || meta::is_deleting(profile) =>
            {
                Plan::default()
            }
            (None, Some(profile)) => Plan::from_iter([Action::delete(self.resource, profile)]),
            (Some(cluster), None) => Plan::from_iter([Action::Create {
                resource: self.resource.clone(),
                object: self.profile(cluster),
            }]),
            (Some(cluster), Some(profile)) => {
                let owned = |it: &Value| json!({"metadata": {"labels": it["metadata"]["labels"]}, "spec": it["spec"]});
                let (current, desired) = (owned(profile), owned(&self.profile(cluster)));
                let status = self.status(cluster, profile["status"].clone());
                let actions = [
                    (status != profile["status"])
                        .then(|| Action::patch_status(self.resource, profile, status)),
                    (current != desired)
                        .then(|| Action::patch(self.resource, profile, merge_diff(&current, &desired))),
                ];
                actions.into_iter().flatten().collect()
            }
        }
    }

    fn profile(&self, cluster: &Value) -> Value {
        let mut profile = json!({
            "apiVersion": self.resource.api_version(), "kind": self.resource.kind,
            "metadata": {"namespace": self.namespace, "name": meta::namespace(cluster), "labels": meta::labels(cluster)},
            "spec": {"displayName": meta::name(cluster), "clusterManager": {"name": MANAGER}},
        });
        let standard = [
            ("x-k8s.io/cluster-manager", MANAGER),
            (
                "multicluster.x-k8s.io/inventory-member-id",
                ManagedCluster::view(cluster).spec().cluster_id(),
            ),
        ];
        for (key, value) in clusters::identity_labels(cluster).chain(standard) {
            meta::set_label(&mut profile, key, value);
        }
        profile
    }

    /// Updates a status, keeping what other controllers added.
    fn status(&self, cluster: &Value, mut status: Value) -> Value {
        let server = self.server.trim_end_matches('/').to_owned()
            + &fleet_api::proxies::as_caller_path(ManagedCluster::view(cluster).spec().cluster_id());
        let mut provider = json!({"name": MANAGER, "cluster": {"server": server}});
        if let Some(ca) = self.ca {
            provider["cluster"]["certificate-authority-data"] = json!(fleet_api::secret::encode(ca));
        }
        upsert(&mut status["accessProviders"], "name", provider);
        if let Some(version) = ManagedCluster::view(cluster)
            .status()
            .k8s_version()
            .filter(|it| !it.is_empty())
        {
            status["version"]["kubernetes"] = json!(version.trim_start_matches('v'));
        }
        if let Some(ready) = condition(cluster, reasons::READY) {
            let healthy = json!({
                "type": "ControlPlaneHealthy", "status": ready["status"], "reason": ready["reason"],
                "message": ready["message"], "lastTransitionTime": ready["lastTransitionTime"],
            });
            upsert(&mut status["conditions"], "type", healthy);
        }
        status
    }
}

fn upsert(entries: &mut Value, key: &str, entry: Value) {
    let mut all = list(entries).to_vec();
    match all.iter_mut().find(|it| it[key] == entry[key]) {
        Some(known) => *known = entry,
        None => all.push(entry),
    }
    *entries = all.into();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Executes plans until there is nothing left to do.
    fn reconcile(cluster: Option<&Value>, mut profile: Option<Value>) -> Option<Value> {
        let crd = json!({
            "spec": {"versions": [{"name": "v1alpha1", "served": true}, {"name": "v1alpha2", "served": false}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        let inventory = Inventory {
            resource: &served_resource(&crd).unwrap(),
            namespace: "inventory",
            server: "https://hub/",
            ca: Some("A"),
        };
        for _ in 0..2 {
            for action in inventory.plan(cluster, profile.as_ref()).actions {
                match action {
                    Action::Create { object, .. } => profile = Some(object),
                    Action::Patch { patch, .. } => {
                        machinery::patch::merge_patch(profile.as_mut().unwrap(), &patch)
                    }
                    Action::Delete { .. } => profile = None,
                    Action::Apply { .. } | Action::Event { .. } => panic!("{action:?}"),
                }
            }
        }
        assert_eq!(inventory.plan(cluster, profile.as_ref()), Plan::default());
        profile
    }

    fn cluster(labels: Value, ready: &str) -> Value {
        json!({
            "metadata": {"namespace": "clusternet-x", "name": "east", "labels": labels}, "spec": {"clusterId": "id"},
            "status": {"k8sVersion": "v1.34.0", "conditions": [{"type": "Ready", "status": ready}]},
        })
    }

    #[test]
    fn a_profile_follows_its_cluster_and_keeps_the_providers_of_others() {
        let mut profile = reconcile(Some(&cluster(json!({"env": "prod"}), "True")), None).unwrap();
        assert_eq!(meta::gvk(&profile).version, "v1alpha1");
        assert_eq!(meta::label(&profile, "env"), Some("prod"));
        profile["status"]["accessProviders"] = json!([{"name": "other"}]);
        let profile = reconcile(Some(&cluster(Value::Null, "Unknown")), Some(profile)).unwrap();
        assert_eq!(meta::label(&profile, "env"), None);
        assert_eq!(
            condition(&profile, "ControlPlaneHealthy").unwrap()["status"],
            "Unknown"
        );
        let server = format!("https://hub{}", fleet_api::proxies::as_caller_path("id"));
        let ours =
            json!({"name": "tombolo", "cluster": {"server": server, "certificate-authority-data": "QQ=="}});
        assert_eq!(
            profile["status"]["accessProviders"],
            json!([{"name": "other"}, ours])
        );
        assert_eq!(reconcile(None, Some(profile)), None);
    }

    #[test]
    fn leaves_the_profiles_of_other_managers() {
        let foreign = Some(json!({"spec": {"clusterManager": {"name": "other"}}}));
        for cluster in [None, Some(&cluster(Value::Null, "True"))] {
            assert_eq!(reconcile(cluster, foreign.clone()), foreign);
        }
    }
}
