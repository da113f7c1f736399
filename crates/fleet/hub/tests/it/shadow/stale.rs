//! The status of Subscriptions while no controllers run.

use std::time::Duration;

use fleet_api::apps::{MANIFESTS, SUBSCRIPTIONS};
use fleet_api::kubernetes::{LEASES, NAMESPACES};
use fleet_api::names::{CONTROLLERS, SYSTEM_NAMESPACE};
use k8s_client::Patch;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use super::Fixture;

const CURRENT: [&str; 3] = ["True"; 3];
const STALE: [&str; 3] = ["Unknown", "Unknown", "False"];
const TYPES: [&str; 3] = ["Applied", "Available", "Ready"];

impl Fixture {
    async fn merge(&self, resource: &ApiResource, object: &Value, subresource: Option<&str>, patch: Value) {
        let (namespace, name) = (Some(meta::namespace(object)), meta::name(object));
        let write = (self.client).patch(resource, namespace, name, subresource, Patch::Merge, &patch);
        write.await.expect("a valid patch");
    }

    /// Creates an available Subscription of the ConfigMap with its name.
    async fn available_subscription(&self, name: &str) -> Value {
        let feed = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "default", "name": name});
        let spec = json!({"subscribers": [{"clusterAffinity": {}}], "feeds": [feed]});
        let object = json!({"apiVersion": SUBSCRIPTIONS.api_version(), "kind": "Subscription", "metadata": {"name": name}, "spec": spec});
        let created = self.client.create(&SUBSCRIPTIONS, Some("default"), &object).await;
        let created = created.expect("a valid Subscription");
        self.label_with_uid(&SUBSCRIPTIONS, &created, &created).await;
        self.make_available(&created).await;
        created
    }

    async fn label_with_uid(&self, resource: &ApiResource, object: &Value, subscription: &Value) {
        let patch = json!({"metadata": {"labels": {meta::uid(subscription): "Subscription"}}});
        self.merge(resource, object, None, patch).await;
    }

    async fn make_available(&self, subscription: &Value) {
        let all = TYPES.map(|it| json!({"type": it, "status": "True", "reason": it, "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}));
        let patch = json!({"status": {"conditions": all, "observedGeneration": 1}});
        self.merge(&SUBSCRIPTIONS, subscription, Some("status"), patch)
            .await;
    }

    async fn statuses(&self, name: &str) -> [Value; 3] {
        let object = self.client.get(&SUBSCRIPTIONS, Some("default"), name).await;
        let object = object.expect("a Subscription");
        TYPES.map(|it| conditions::condition(&object, it).expect("a condition")["status"].clone())
    }
}

#[tokio::test]
async fn an_edit_marks_the_users_of_the_template_before_it_returns() {
    let fixture = Fixture::start().await;
    let template =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}, "data": {"a": "1"}});
    fixture.create("/namespaces/default/configmaps", &template).await;
    let manifest = fixture.manifest("configmaps.default.web").await;
    // The label for the second one is wrong.
    for name in ["web", "other"] {
        let subscription = fixture.available_subscription(name).await;
        fixture.label_with_uid(&MANIFESTS, &manifest, &subscription).await;
    }
    let merge = [("content-type", "application/merge-patch+json")];
    for (query, value, expected) in [
        ("", "1", CURRENT),
        ("?dryRun=All", "2", CURRENT),
        ("", "2", STALE),
    ] {
        let path = format!("/namespaces/default/configmaps/web{query}");
        let (status, body) = fixture
            .send("PATCH", &path, &merge, &json!({"data": {"a": value}}))
            .await;
        assert_eq!(status, 200, "{body}");
        assert_eq!(fixture.statuses("web").await, expected, "{query} {value}");
        assert_eq!(fixture.statuses("other").await, CURRENT);
    }
}

#[tokio::test(start_paused = true)]
async fn each_outage_of_the_controllers_marks_all_subscriptions_once() {
    let fixture = Fixture::start_in(testplane::paused_env(), None).await;
    let subscription = fixture.available_subscription("web").await;
    fixture.hub.watch_controllers();
    let after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        fixture.statuses("web").await
    };
    assert_eq!(after(120).await, CURRENT, "they run without leader election");

    let namespace = json!({"metadata": {"name": SYSTEM_NAMESPACE}});
    fixture
        .client
        .create(&NAMESPACES, None, &namespace)
        .await
        .unwrap();
    let lease = json!({"metadata": {"name": CONTROLLERS}, "spec": {"leaseDurationSeconds": 15}});
    let lease = fixture
        .client
        .create(&LEASES, Some(SYSTEM_NAMESPACE), &lease)
        .await
        .unwrap();
    for outage in 0..2 {
        // The times are those of a clock that is far behind.
        for renewal in 0..3 {
            let spec = json!({"renewTime": format!("2000-01-01T00:0{outage}:0{renewal}.000000Z")});
            fixture.merge(&LEASES, &lease, None, json!({"spec": spec})).await;
            assert_eq!(after(25).await, CURRENT);
        }
        assert_eq!(after(11).await, STALE);
        fixture.make_available(&subscription).await;
        assert_eq!(after(120).await, CURRENT);
    }
}
