//! `adminKubeConfig`, against a member that listens on loopback with TLS, tokens and RBAC.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::Env;
use k8s_client::{CancellationToken, Client, ConfigOverrides, Kubeconfig, ListOptions, Patch};
use kube_http::pki::{Pki, ServingCertificate, server_config};
use machinery::ApiResource;
use search_api::{CLUSTER_SYNC_RESOURCES, PEDIA_CLUSTERS};
use serde_json::{Value, json};
use testplane::{START_TIME, TestPlane};

use crate::fixture::{Fixture, ROLES, SECRETS, base64, grant, install_crd, policy, start_plane};

pub(crate) const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
const NODES: ApiResource = ApiResource::cluster("", "v1", "nodes", "Node");
const ACCOUNTS: ApiResource = ApiResource::namespaced("", "v1", "serviceaccounts", "ServiceAccount");

/// Starts a member, and returns it with its administrator's kubeconfig.
pub(crate) async fn start_member(env: &Env) -> (TestPlane, Value) {
    let member = start_plane(env).await;
    member
        .create(
            &ACCOUNTS,
            Some("default"),
            &json!({"metadata": {"name": "admin"}}),
        )
        .await;
    let everything = json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]);
    grant(
        &member,
        "system:serviceaccount:default:admin",
        "everything",
        everything,
    )
    .await;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 864_000}});
    let response = member
        .client
        .create_subresource(&ACCOUNTS, Some("default"), "admin", "token", &request)
        .await
        .unwrap();
    let pki = Pki::ephemeral(&["127.0.0.1".to_owned()], &Env::system()).unwrap();
    let ca = pki.ca.certificate_pem();
    let tls = server_config(ServingCertificate::new(&pki.serving).unwrap(), &[ca]).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(
        member
            .server
            .clone()
            .serve(listener, tls, CancellationToken::new()),
    );
    let kubeconfig = json!({
        "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": server, "certificate-authority-data": base64(ca)}}],
        "users": [{"name": "u", "user": {"token": response["status"]["token"]}}],
    });
    (member, kubeconfig)
}

pub(crate) fn kubeconfig_of(cluster: &Value) -> Value {
    serde_json::from_slice(
        &STANDARD
            .decode(cluster["spec"]["kubeconfig"].as_str().unwrap())
            .unwrap(),
    )
    .unwrap()
}

async fn client_of(cluster: &Value) -> Client {
    let kubeconfig = Kubeconfig::from_value(kubeconfig_of(cluster)).unwrap();
    kubeconfig
        .resolve(&ConfigOverrides::default())
        .await
        .unwrap()
        .client
}

pub(crate) async fn may_list(cluster: &Value, resource: &ApiResource) -> bool {
    client_of(cluster)
        .await
        .list(resource, None, &ListOptions::default())
        .await
        .is_ok()
}

#[tokio::test]
async fn an_admin_kubeconfig_yields_a_read_only_token_that_is_renewed() {
    let (env, clock) = Env::with_manual_clock(START_TIME);
    let (_, admin) = start_member(&env).await;
    let admin_token = admin["users"][0]["user"]["token"].as_str().unwrap();
    let mut fixture = Fixture::new(env).await;
    fixture.grant_read_access(&SECRETS).await;
    fixture.run(import::Config::default());

    let wrong = admin.to_string().replace(admin_token, "wrong-token");
    fixture
        .add_secret("a", json!({"token": admin_token, "config": wrong}))
        .await;
    let template = "spec: {tokenData: '{{ .source.data.token }}', syncResources: [{resources: [Pod]}], syncResourcesRefName: more}";
    fixture
        .add_policy(&policy(
            "p",
            json!({"template": template, "adminKubeConfig": "{{ .source.data.config }}"}),
        ))
        .await;
    let message = fixture
        .await_lifecycle_condition("p-a", "Created=False/FailedCreateAccount")
        .await;
    assert!(
        message.contains("401") && !message.contains("wrong-token"),
        "{message}"
    );

    fixture
        .edit_secret("a", json!({"stringData": {"config": admin.to_string()}}))
        .await;
    fixture
        .await_lifecycle_condition("p-a", "Updating=True/PediaClusterUpdated")
        .await;
    let first = fixture.cluster("p-a").await;
    assert!(first["spec"]["tokenData"].is_null());
    assert!(!kubeconfig_of(&first).to_string().contains(admin_token));
    assert!(
        may_list(&first, &PODS).await && !may_list(&first, &NODES).await && !may_list(&first, &SECRETS).await
    );
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}});
    assert!(
        client_of(&first)
            .await
            .create(&PODS, Some("default"), &pod)
            .await
            .unwrap_err()
            .is_forbidden()
    );

    let changed = async |old: &Value| {
        fixture
            .await_object(&PEDIA_CLUSTERS, None, "p-a", |object| {
                object["metadata"]["annotations"] != old["metadata"]["annotations"]
            })
            .await
    };
    let extra_resources = json!({"metadata": {"name": "more"}, "spec": {"syncResources": [{"group": "", "resources": ["nodes"]}]}});
    fixture
        .create(&CLUSTER_SYNC_RESOURCES, None, &extra_resources)
        .await;
    let second = changed(&first).await;
    assert!(may_list(&second, &NODES).await);

    clock.advance(13 * 3_600);
    // Timers do not follow this clock, so an edit causes the reconcile.
    fixture
        .edit_secret("a", json!({"metadata": {"labels": {"a": "b"}}}))
        .await;
    let third = changed(&second).await;
    clock.advance(12 * 3_600 - 60);
    assert!(may_list(&third, &PODS).await && !may_list(&second, &PODS).await);
}

#[tokio::test]
async fn the_role_lists_synchronized_resources_and_the_account_is_repaired() {
    const NAME: &str = "tombolo-search-p-a";
    const WIDGETS: ApiResource = ApiResource::cluster("example.io", "v1", "widgets", "Widget");
    let (member, admin) = start_member(&Env::system()).await;
    let mut fixture = Fixture::new(Env::system()).await;
    fixture.grant_read_access(&SECRETS).await;
    fixture.run(import::Config::default());
    fixture
        .add_secret("a", json!({"token": "-", "config": admin.to_string()}))
        .await;
    let spec = json!({"spec": {"syncAllCustomResources": true, "syncResources": [
        {"resources": ["*"], "excludeResources": ["secrets", "ConfigMap", "persistent*"]},
        {"resources": ["pods/exec", "nodes/proxy"]},
        {"group": "apps", "resources": ["*"], "excludeResources": ["*sets.apps"]},
    ]}});
    let changes = json!({"template": spec.to_string(), "adminKubeConfig": "{{ .source.data.config }}"});
    fixture.add_policy(&policy("p", changes)).await;
    let first = fixture.cluster("p-a").await;
    let rules = member.get(&ROLES, None, NAME).await["rules"].to_string();
    for granted in ["pods", "nodes", "deployments"] {
        assert!(rules.contains(granted), "{granted}: {rules}");
    }
    for excluded in [
        "*",
        "/",
        "secrets",
        "configmaps",
        "persistent",
        "replicasets",
        "bindings",
        "jobs",
    ] {
        assert!(!rules.contains(excluded), "{excluded}: {rules}");
    }

    // Set the status as the sync controller would.
    let report = async |message: &str| {
        let condition = json!({
            "type": "Ready", "status": "False", "reason": "Failed", "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let status = json!({"status": {"conditions": [condition]}});
        fixture
            .client
            .patch(
                &PEDIA_CLUSTERS,
                None,
                "p-a",
                Some("status"),
                Patch::Merge,
                &status,
            )
            .await
            .unwrap();
    };
    let list_error = async |resource: &ApiResource| {
        let client = client_of(&first).await;
        client
            .list(resource, None, &ListOptions::default())
            .await
            .unwrap_err()
            .to_string()
    };
    install_crd(&member, &WIDGETS).await;
    member
        .create(&WIDGETS, None, &json!({"metadata": {"name": "w"}}))
        .await;
    report(&list_error(&WIDGETS).await).await;
    member
        .await_object(&ROLES, None, NAME, |object| {
            object["rules"].to_string().contains("widgets")
        })
        .await;
    fixture
        .await_lifecycle_condition("p-a", "Updating=True/PediaClusterUpdated")
        .await;
    assert_eq!(fixture.cluster("p-a").await["spec"], first["spec"]);

    member.delete(&ACCOUNTS, Some("tombolo-search"), NAME).await;
    report("Unauthorized").await;
    let repaired = fixture
        .await_object(&PEDIA_CLUSTERS, None, "p-a", |it| it["spec"] != first["spec"])
        .await;
    assert!(may_list(&repaired, &WIDGETS).await);
    assert_eq!(list_error(&PODS).await, "Unauthorized");
}
