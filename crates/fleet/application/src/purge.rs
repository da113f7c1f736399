//! Asks member clusters to delete the data that they retain, ahead of its deadline.

use fleet_api::clusters::{MANAGED_CLUSTERS, RetainedData};
use fleet_api::retention::{self, PURGE};
use fleet_client::Hub;
use k8s_client::Patch;
use machinery::meta;
use serde_json::{Value, json};

use crate::Error;

/// Which of a cluster's retained data is meant.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// `NAME` or `NAMESPACE/NAME`. The Subscription need not exist any more.
    pub subscription: Option<String>,
    /// `KIND/NAME` or `KIND/NAMESPACE/NAME` of each object; empty for all.
    pub objects: Vec<String>,
}

impl Filter {
    /// Returns the matching data of a ManagedCluster. A bare name is that of a Subscription in `namespace`.
    pub fn select(&self, cluster: &Value, namespace: &str) -> Vec<RetainedData> {
        let mut all = retention::reported(cluster);
        all.retain(|data| {
            let feed = &data.feed;
            let is_from = |name: &String| {
                *name == data.subscription || format!("{namespace}/{name}") == data.subscription
            };
            let is_named = |text: &String| {
                text.split_once('/').is_some_and(|(kind, name)| {
                    let is_kind = kind.eq_ignore_ascii_case(&feed.kind)
                        || kind == "pvc" && feed.kind == "PersistentVolumeClaim";
                    is_kind && (name == feed.name || name == format!("{}/{}", feed.namespace, feed.name))
                })
            };
            self.subscription.as_ref().is_none_or(is_from)
                && (self.objects.is_empty() || self.objects.iter().any(is_named))
        });
        all
    }
}

/// Adds data to a ManagedCluster's request. Its deployer deletes it at once, or when the cluster returns.
///
/// # Errors
/// Returns an [`Error`] if the hub rejects the update.
pub async fn request(hub: &Hub, cluster: &Value, data: &[RetainedData]) -> Result<(), Error> {
    let earlier = Vec::from_iter(retention::purge_requests(cluster));
    let reported = retention::reported(cluster);
    let tokens = reported
        .iter()
        .filter(|it| data.contains(it) || earlier.contains(&&*it.token()))
        .map(RetainedData::token);
    let patch = json!({"metadata": {"annotations": {PURGE: Vec::from_iter(tokens).join(",")}}});
    let (namespace, name) = (Some(meta::namespace(cluster)), meta::name(cluster));
    let patched = hub
        .client
        .patch(&MANAGED_CLUSTERS, namespace, name, None, Patch::Merge, &patch)
        .await;
    patched
        .map(drop)
        .map_err(Error::hub(format!("cannot annotate cluster {name:?}")))
}

#[test]
fn a_filter_selects_by_subscription_and_object() {
    let entry = |kind, name, subscription| json!({"apiVersion": "v1", "kind": kind, "namespace": "shop", "name": name, "uid": name, "subscription": subscription});
    let cluster = json!({"status": {"retainedData": [
        entry("PersistentVolumeClaim", "a", "default/web"),
        entry("Database", "b", "default/web"),
        entry("PersistentVolumeClaim", "c", "team/web"),
    ]}});
    for (subscription, objects, expected) in [
        (None, &[][..], "abc"),
        (Some("web"), &[], "ab"),
        (Some("team/web"), &[], "c"),
        (None, &["pvc/shop/c", "database/b"], "bc"),
        (Some("web"), &["pvc/c", "a"], ""),
    ] {
        let filter = Filter {
            subscription: subscription.map(str::to_owned),
            objects: objects.iter().map(|it| (*it).to_owned()).collect(),
        };
        let found = String::from_iter(filter.select(&cluster, "default").into_iter().map(|it| it.uid));
        assert_eq!(found, expected, "{filter:?}");
    }
}
