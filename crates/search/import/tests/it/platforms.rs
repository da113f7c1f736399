//! Tests of the import policies that Clusterpedia ships, unchanged.

use machinery::{ApiResource, meta};
use search_api::{LIFECYCLES, PEDIA_CLUSTERS};
use serde_json::{Value, json};

use crate::fixture::{Fixture, SECRETS, base64, shipped_policy};

pub(crate) const CAPI: ApiResource =
    ApiResource::namespaced("cluster.x-k8s.io", "v1beta1", "clusters", "Cluster");
pub(crate) const KARMADA: ApiResource =
    ApiResource::cluster("cluster.karmada.io", "v1alpha1", "clusters", "Cluster");

async fn fixture_with(source: &ApiResource, policy: &Value) -> Fixture {
    let fixture = Fixture::start().await;
    fixture.install_crd(source).await;
    fixture.grant_read_access(source).await;
    fixture.add_policy(policy).await;
    fixture
}

pub(crate) fn with_condition(kind: &str, status: &str) -> Value {
    json!({"status": {"conditions": [{"type": kind, "status": status}]}})
}

#[tokio::test(start_paused = true)]
async fn cluster_api_waits_for_its_secret_and_its_control_plane() {
    let Some(policy) = shipped_policy("cluster_api") else {
        return;
    };
    let (fixture, name) = (fixture_with(&CAPI, &policy).await, "capi-default-quick");
    fixture
        .create(&CAPI, Some("default"), &json!({"metadata": {"name": "quick"}}))
        .await;
    fixture
        .await_lifecycle_condition(name, "Created=False/ReferenceResourceNotFound")
        .await;
    let lifecycle = fixture.get(&LIFECYCLES, None, name).await;
    assert_eq!(
        lifecycle["status"]["references"],
        json!([{"group": "", "version": "v1", "resource": "secrets", "namespace": "default", "name": "quick-kubeconfig"}])
    );
    assert_eq!(lifecycle["spec"]["source"]["version"], "v1beta1");
    assert!(
        meta::controller(&lifecycle).is_some_and(|it| it.name == "cluster-api" && it.block_owner_deletion)
    );

    fixture
        .add_secret("quick-kubeconfig", json!({"value": "KIND"}))
        .await;
    fixture
        .await_lifecycle_condition(name, "Created=False/WaitCreationCondition")
        .await;
    fixture
        .patch(
            &CAPI,
            Some("default"),
            "quick",
            &with_condition("ControlPlaneInitialized", "True"),
        )
        .await;
    let cluster = fixture.await_cluster_field(name, "kubeconfig", "S0lORA==").await;
    let owners = meta::owner_references(&cluster);
    assert!(matches!(&owners[..], [it] if it.uid == meta::uid(&lifecycle) && !it.controller));
    fixture
        .await_lifecycle_condition(name, "Created=True/PediaClusterCreated")
        .await;

    fixture
        .edit_secret("quick-kubeconfig", json!({"stringData": {"value": "new"}}))
        .await;
    fixture
        .await_cluster_field(name, "kubeconfig", &base64("new"))
        .await;
    fixture
        .await_lifecycle_condition(name, "Updating=True/PediaClusterUpdated")
        .await;

    fixture
        .delete(&SECRETS, Some("default"), "quick-kubeconfig")
        .await;
    fixture
        .await_lifecycle_condition(name, "Updating=False/ReferenceResourceNotFound")
        .await;
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await, [name]);
}

#[tokio::test(start_paused = true)]
async fn karmada_members_are_created_updated_and_deleted() {
    let Some(policy) = shipped_policy("karmada") else {
        return;
    };
    let (fixture, name) = (fixture_with(&KARMADA, &policy).await, "karmada-member1");
    fixture
        .add_secret("member1", json!({"token": "tok", "caBundle": "ca"}))
        .await;
    fixture
        .create(&KARMADA, None, &json!({"metadata": {"name": "pull"}, "spec": {}}))
        .await;
    let message = fixture
        .await_lifecycle_condition("karmada-pull", "Created=False/FailedReferenceResourceParse")
        .await;
    assert_eq!(
        message,
        "spec.references[0].nameTemplate: the resource name is empty"
    );

    let spec = json!({"secretRef": {"namespace": "default", "name": "member1"}});
    fixture
        .create(
            &KARMADA,
            None,
            &json!({"metadata": {"name": "member1"}, "spec": spec}),
        )
        .await;
    fixture
        .await_lifecycle_condition(name, "Created=False/WaitCreationCondition")
        .await;
    fixture
        .patch(
            &KARMADA,
            None,
            "member1",
            &json!({"spec": {"apiEndpoint": "https://10.0.0.1:6443"}}),
        )
        .await;
    fixture
        .patch(&KARMADA, None, "member1", &with_condition("Ready", "False"))
        .await;
    assert!(fixture.names(&PEDIA_CLUSTERS).await.is_empty());

    fixture
        .patch(&KARMADA, None, "member1", &with_condition("Ready", "True"))
        .await;
    let cluster = fixture
        .await_cluster_field(name, "apiserver", "https://10.0.0.1:6443")
        .await;
    assert_eq!(
        [&cluster["spec"]["tokenData"], &cluster["spec"]["caData"]],
        ["dG9r", "Y2E="]
    );
    assert_eq!(
        cluster["spec"]["syncResources"][1],
        json!({"group": "apps", "resources": ["*"]})
    );

    fixture
        .patch(&KARMADA, None, "member1", &with_condition("Ready", "False"))
        .await;
    fixture
        .edit_secret("member1", json!({"stringData": {"token": "new"}}))
        .await;
    let updated = fixture
        .await_cluster_field(name, "tokenData", &base64("new"))
        .await;
    assert_eq!(meta::uid(&updated), meta::uid(&cluster));

    fixture.delete(&KARMADA, None, "member1").await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, name).await;
    assert_eq!(fixture.names(&LIFECYCLES).await, ["karmada-pull"]);
}

#[tokio::test(start_paused = true)]
async fn vcluster_and_kubevela_share_secrets_as_their_source() {
    let (Some(vcluster), Some(kubevela)) = (shipped_policy("vcluster"), shipped_policy("kubevela")) else {
        return;
    };
    let fixture = Fixture::start().await;
    fixture.add_policy(&vcluster).await;
    fixture.add_policy(&kubevela).await;
    let config = ["ca", "cert", "key"].map(base64).join("\n");
    let keys = json!({"certificate-authority": "ca", "client-certificate": "cert", "client-key": "key", "config": config});
    fixture.add_secret("vc-blue", keys).await;
    fixture.add_secret("vc-other", json!({"config": "c"})).await;
    fixture.create_namespaces(&["vela-system"]).await;
    for (name, kind) in [("one", "X509Certificate"), ("two", "ServiceAccountToken")] {
        let secret = json!({
            "metadata": {"name": name, "labels": {"cluster.core.oam.dev/cluster-credential-type": kind}},
            "stringData": {"endpoint": "https://1.1.1.1", "tls.crt": "CR", "tls.key": "KE"},
        });
        fixture.create(&SECRETS, Some("vela-system"), &secret).await;
    }
    assert_eq!(
        fixture.names(&PEDIA_CLUSTERS).await,
        ["vc-default-blue", "vela-one"]
    );
    let blue = fixture
        .await_cluster_field("vc-default-blue", "apiserver", "https://blue.default.svc")
        .await;
    assert_eq!(blue["spec"]["kubeconfig"], base64(&config));
    let vela = fixture
        .await_cluster_field("vela-one", "apiserver", "https://1.1.1.1")
        .await;
    assert_eq!(
        [&vela["spec"]["certData"], &vela["spec"]["keyData"]],
        ["Q1I=", "S0U="]
    );
    assert!(vela["spec"]["caData"].is_null());
    for name in ["vcluster", "kubevela"] {
        fixture
            .await_policy_condition(name, "Reconciling=True/ReconcileSourceResourceAndLifecycle")
            .await;
    }
}
