//! The policies in `examples/search`, with only the permissions that their files grant.

use clock::Env;
use import::{ExplainOptions, Explanation};
use machinery::{ApiResource, meta};
use search_api::{LIFECYCLES, MANAGED_CLUSTERS, PEDIA_CLUSTERS};
use serde_json::{Value, json};

use crate::account::{PODS, kubeconfig_of, may_list, start_member};
use crate::fixture::{BINDINGS, Fixture, ROLES, SECRETS, base64, secret};
use crate::platforms::{CAPI, KARMADA, with_condition};

const ARGOCD_FILE: &str = include_str!("../../../../../examples/search/argocd-policy.yaml");
const CAPI_FILE: &str = include_str!("../../../../../examples/search/cluster-api-policy.yaml");
const CLUSTERNET_FILE: &str = include_str!("../../../../../examples/search/clusternet-policy.yaml");
const KARMADA_FILE: &str = include_str!("../../../../../examples/search/karmada-policy.yaml");
const OCM_FILE: &str = include_str!("../../../../../examples/search/ocm-policy.yaml");
const VCLUSTER_FILE: &str = include_str!("../../../../../examples/search/vcluster-policy.yaml");

const CAPI_V1BETA2: ApiResource =
    ApiResource::namespaced("cluster.x-k8s.io", "v1beta2", "clusters", "Cluster");
const OCM: ApiResource = ApiResource::cluster(
    "cluster.open-cluster-management.io",
    "v1",
    "managedclusters",
    "ManagedCluster",
);
const SERVICES: ApiResource = ApiResource::namespaced("", "v1", "services", "Service");

const UPDATED: &str = "Updating=True/PediaClusterUpdated";
const WAITING: &str = "Created=False/WaitCreationCondition";
const INVALID_ADMIN: &str = "Updating=False/InvalidAdminKubeConfig";

/// The policy, ClusterRole and ClusterRoleBinding of a file.
fn objects_of(file: &str) -> [Value; 3] {
    codec::yaml::parse(file).unwrap().try_into().unwrap()
}

/// Installs the CRDs, applies a file, and starts the controllers.
async fn start(env: Env, crds: &[ApiResource], file: &str) -> Fixture {
    let mut fixture = Fixture::new(env).await;
    for resource in crds {
        fixture.install_crd(resource).await;
    }
    let [policy, role, mut binding] = objects_of(file);
    binding["subjects"] = json!([{"kind": "ServiceAccount", "namespace": "search", "name": "import"}]);
    fixture.create(&ROLES, None, &role).await;
    fixture.create(&BINDINGS, None, &binding).await;
    fixture.add_policy(&policy).await;
    fixture.run(import::Config::default());
    fixture
}

/// Runs a file's policy offline.
fn explain(file: &str, source: Value, references: &[Value]) -> Explanation {
    let options = ExplainOptions {
        show_credentials: true,
        ..ExplainOptions::default()
    };
    import::explain(&objects_of(file)[0], &[source], references, options)
}

/// The cluster and the user of the kubeconfig that a dry run prints, without their null fields.
fn connection(explanation: &Explanation) -> Value {
    let text = &explanation.text;
    let (_, printed) = text
        .split_once("Imported as:\n")
        .unwrap_or_else(|| panic!("{text}"));
    let kubeconfig = kubeconfig_of(&codec::yaml::parse_one(printed).unwrap());
    let mut connection = json!({});
    machinery::patch::merge_patch(&mut connection, &kubeconfig["clusters"][0]["cluster"]);
    machinery::patch::merge_patch(&mut connection, &kubeconfig["users"][0]["user"]);
    connection
}

/// The server, the CA in base64, and the token of a test member's kubeconfig.
fn parts(kubeconfig: &Value) -> [&str; 3] {
    let (cluster, user) = (
        &kubeconfig["clusters"][0]["cluster"],
        &kubeconfig["users"][0]["user"],
    );
    [
        &cluster["server"],
        &cluster["certificate-authority-data"],
        &user["token"],
    ]
    .map(|field| field.as_str().unwrap())
}

/// Waits for an import, and checks that its credential is a read-only account's.
async fn await_read_only(fixture: &Fixture, name: &str) -> Value {
    fixture.await_lifecycle_condition(name, UPDATED).await;
    let cluster = fixture.cluster(name).await;
    assert!(may_list(&cluster, &PODS).await && !may_list(&cluster, &SECRETS).await);
    cluster
}

async fn assert_unchanged(fixture: &Fixture, cluster: &Value) {
    assert_eq!(
        fixture.get(&PEDIA_CLUSTERS, None, meta::name(cluster)).await,
        *cluster
    );
}

#[tokio::test]
async fn cluster_api_clusters_are_imported_once_initialized_in_either_version() {
    let (_member, admin) = start_member(&Env::system()).await;
    for resource in [CAPI, CAPI_V1BETA2] {
        let fixture = start(Env::system(), std::slice::from_ref(&resource), CAPI_FILE).await;
        fixture.create_namespaces(&["a", "a-b"]).await;
        for (namespace, name) in [("a", "b-c"), ("a-b", "c"), ("a", "c")] {
            let object = json!({"metadata": {"name": name}});
            fixture.create(&resource, Some(namespace), &object).await;
            let lifecycle = format!("capi-{namespace}.{name}");
            fixture
                .await_lifecycle_condition(&lifecycle, "Created=False/ReferenceResourceNotFound")
                .await;
        }
        let kubeconfig = json!({
            "metadata": {"name": "c-kubeconfig"}, "type": "cluster.x-k8s.io/secret",
            "stringData": {"value": codec::yaml::to_string(&admin)},
        });
        fixture.create(&SECRETS, Some("a"), &kubeconfig).await;
        fixture.await_lifecycle_condition("capi-a.c", WAITING).await;
        let initialized = with_condition("ControlPlaneInitialized", "True");
        fixture.patch(&resource, Some("a"), "c", &initialized).await;
        let cluster = await_read_only(&fixture, "capi-a.c").await;

        let emptied = json!({"stringData": {"value": ""}});
        fixture.patch(&SECRETS, Some("a"), "c-kubeconfig", &emptied).await;
        fixture.await_lifecycle_condition("capi-a.c", INVALID_ADMIN).await;
        assert_unchanged(&fixture, &cluster).await;

        fixture.delete(&resource, Some("a"), "c").await;
        fixture.await_deleted(&PEDIA_CLUSTERS, None, "capi-a.c").await;
    }
}

#[tokio::test]
async fn a_karmada_member_stays_while_it_is_not_ready_or_has_no_endpoint() {
    const NAME: &str = "karmada-one";
    let (_member, admin) = start_member(&Env::system()).await;
    let [server, ca, token] = parts(&admin);
    let fixture = start(Env::system(), &[KARMADA], KARMADA_FILE).await;
    let credentials = json!({"metadata": {"name": "one"}, "data": {"caBundle": ca, "token": base64(token)}});
    fixture.create(&SECRETS, Some("default"), &credentials).await;
    let spec = json!({"syncMode": "Push", "apiEndpoint": server, "secretRef": {"namespace": "default", "name": "one"}});
    fixture
        .create(
            &KARMADA,
            None,
            &json!({"metadata": {"name": "one"}, "spec": spec}),
        )
        .await;
    fixture.await_lifecycle_condition(NAME, WAITING).await;
    let edit = async |patch: Value| fixture.patch(&KARMADA, None, "one", &patch).await;
    edit(with_condition("Ready", "True")).await;
    let cluster = await_read_only(&fixture, NAME).await;

    edit(with_condition("Ready", "False")).await;
    edit(json!({"spec": {"apiEndpoint": null}})).await;
    fixture.await_lifecycle_condition(NAME, INVALID_ADMIN).await;
    edit(json!({"spec": {"secretRef": null}})).await;
    fixture
        .await_lifecycle_condition(NAME, "Updating=False/FailedReferenceResourceParse")
        .await;
    assert_unchanged(&fixture, &cluster).await;
}

#[test]
fn a_karmada_member_gets_its_tls_and_proxy_settings_or_a_reason() {
    let run = |changes: Value| {
        let mut source = json!({
            "apiVersion": KARMADA.api_version(), "kind": "Cluster", "metadata": {"name": "one"},
            "spec": {"syncMode": "Pull", "apiEndpoint": "https://one", "secretRef": {"namespace": "default", "name": "one"}},
            "status": with_condition("Ready", "True")["status"],
        });
        machinery::patch::merge_patch(&mut source, &changes);
        explain(
            KARMADA_FILE,
            source,
            &[secret("one", json!({"caBundle": "ca", "token": "admin"}))],
        )
    };
    let proxied = run(json!({"spec": {"insecureSkipTLSVerification": true, "proxyURL": "socks5://proxy"}}));
    assert_eq!(
        connection(&proxied),
        json!({"server": "https://one", "insecure-skip-tls-verify": true, "proxy-url": "socks5://proxy", "token": "issued-by-the-cluster"})
    );
    for (changes, reason) in [
        (json!({"spec": {"apiEndpoint": null}}), "has no spec.apiEndpoint"),
        (json!({"spec": {"apiEndpoint": ""}}), "has no spec.apiEndpoint"),
        (json!({"spec": {"secretRef": null}}), "has no spec.secretRef"),
        (
            json!({"spec": {"proxyURL": "http://proxy", "proxyHeader": {"a": "b"}}}),
            "proxyHeader is not supported",
        ),
        (
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            "WaitCreationCondition",
        ),
    ] {
        let text = run(changes).text;
        assert!(text.contains(reason), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_ocm_cluster_follows_its_rotated_token_while_it_is_unavailable() {
    const NAME: &str = "ocm-default";
    let fixture = start(testplane::paused_env(), &[OCM], OCM_FILE).await;
    let mut source = with_condition("ManagedClusterConditionAvailable", "True");
    source["metadata"] = json!({"name": "default"});
    source["spec"] = json!({"hubAcceptsClient": true});
    fixture.create(&OCM, None, &source).await;
    fixture
        .add_secret("tombolo-search", json!({"ca.crt": "internal", "token": "first"}))
        .await;
    let message = fixture
        .await_lifecycle_condition(NAME, "Created=False/FailedResolveAndDecodePediaCluster")
        .await;
    assert!(
        message.contains("has no spec.managedClusterClientConfigs"),
        "{message}"
    );

    let edit = async |patch: Value| fixture.patch(&OCM, None, "default", &patch).await;
    let endpoint = json!({"url": "https://one:6443", "caBundle": base64("ca")});
    edit(json!({"spec": {"managedClusterClientConfigs": [endpoint]}})).await;
    let first = fixture.cluster(NAME).await;
    assert_eq!(
        parts(&kubeconfig_of(&first)),
        ["https://one:6443", "Y2E=", "first"]
    );

    edit(with_condition("ManagedClusterConditionAvailable", "Unknown")).await;
    fixture
        .edit_secret("tombolo-search", json!({"stringData": {"token": "second"}}))
        .await;
    let second = fixture
        .await_object(&PEDIA_CLUSTERS, None, NAME, |cluster| {
            cluster["spec"] != first["spec"]
        })
        .await;
    assert_eq!(parts(&kubeconfig_of(&second))[2], "second");
    assert_eq!(meta::uid(&second), meta::uid(&first));

    fixture.delete(&SECRETS, Some("default"), "tombolo-search").await;
    assert_eq!(fixture.names(&PEDIA_CLUSTERS).await, [NAME]);
    fixture.delete(&OCM, None, "default").await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, NAME).await;
}

fn vcluster_service(name: &str, app: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": "default", "name": name, "labels": {"app": app, "release": "blue"}},
        "spec": {"ports": [{"name": "kubelet", "port": 10_250}, {"name": "https", "port": 444}]},
    })
}

#[tokio::test]
async fn a_vcluster_is_imported_once_with_its_exported_server() {
    const NAME: &str = "vcluster-default.blue";
    let (_member, admin) = start_member(&Env::system()).await;
    let fixture = start(Env::system(), &[], VCLUSTER_FILE).await;
    for (name, app) in [
        ("blue-headless", "vcluster"),
        ("blue-etcd", "vcluster-etcd"),
        ("blue", "vcluster"),
    ] {
        fixture
            .create(&SERVICES, Some("default"), &vcluster_service(name, app))
            .await;
    }
    fixture
        .add_secret("vc-blue", json!({"config": codec::yaml::to_string(&admin)}))
        .await;
    let cluster = await_read_only(&fixture, NAME).await;
    assert_eq!(fixture.list(&LIFECYCLES, None).await.len(), 1);

    fixture.delete(&SECRETS, Some("default"), "vc-blue").await;
    fixture
        .await_lifecycle_condition(NAME, "Updating=False/ReferenceResourceNotFound")
        .await;
    assert_unchanged(&fixture, &cluster).await;
    fixture.delete(&SERVICES, Some("default"), "blue").await;
    fixture.await_deleted(&PEDIA_CLUSTERS, None, NAME).await;
}

#[test]
fn a_vcluster_kubeconfig_for_localhost_is_pointed_at_the_service() {
    let config = "\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: Y2E=
    server: https://localhost:8443
  name: kubernetes
contexts:
- context:
    cluster: kubernetes
    user: admin
  name: admin@kubernetes
current-context: admin@kubernetes
kind: Config
";
    let kubeconfig = secret("vc-blue", json!({"config": config}));
    assert_eq!(
        connection(&explain(
            VCLUSTER_FILE,
            vcluster_service("blue", "vcluster"),
            &[kubeconfig]
        )),
        json!({
            "server": "https://blue.default.svc:444", "tls-server-name": "localhost",
            "certificate-authority-data": "Y2E=", "token": "issued-by-the-cluster",
        })
    );
}

fn argocd_secret(server: &str, config: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"namespace": "argocd", "name": "one", "labels": {"argocd.argoproj.io/secret-type": "cluster"}},
        "stringData": {"name": "arn:aws:eks:eu-west-1:1:cluster/One", "server": server, "config": config.to_string()},
    })
}

#[tokio::test]
async fn an_argocd_cluster_stays_through_changes_of_its_name_namespaces_and_credential() {
    const NAME: &str = "argocd-one";
    let (_member, admin) = start_member(&Env::system()).await;
    let [server, ca, token] = parts(&admin);
    let fixture = start(Env::system(), &[], ARGOCD_FILE).await;
    fixture.create_namespaces(&["argocd"]).await;
    let config = json!({"bearerToken": token, "tlsClientConfig": {"insecure": false, "caData": ca}});
    fixture
        .create(&SECRETS, Some("argocd"), &argocd_secret(server, &config))
        .await;
    let first = await_read_only(&fixture, NAME).await;

    let edit = async |data: Value| {
        fixture
            .patch(&SECRETS, Some("argocd"), "one", &json!({"stringData": data}))
            .await
    };
    let await_entries = async |count: usize| {
        let has_count = |cluster: &Value| cluster["spec"]["syncResources"].as_array().unwrap().len() == count;
        fixture.await_object(&PEDIA_CLUSTERS, None, NAME, has_count).await
    };
    edit(json!({"name": "renamed", "namespaces": "shop, web,"})).await;
    let restricted = await_entries(3).await;
    assert_eq!(
        restricted["spec"]["syncResources"][2]["includeNamespaces"],
        json!(["shop", "web"])
    );
    assert_eq!(parts(&kubeconfig_of(&restricted)), [server, ca, token]);
    assert_eq!(
        restricted["metadata"]["annotations"],
        json!({"kubernetes.io/description": "Argo CD cluster renamed"})
    );

    edit(json!({"namespaces": ""})).await;
    await_entries(4).await;
    let cluster = await_read_only(&fixture, NAME).await;
    assert_eq!(meta::uid(&cluster), meta::uid(&first));

    edit(json!({"config": json!({"awsAuthConfig": {"clusterName": "one"}}).to_string()})).await;
    fixture.await_lifecycle_condition(NAME, INVALID_ADMIN).await;
    assert_unchanged(&fixture, &cluster).await;
}

#[test]
fn an_argocd_secret_is_imported_whole_or_not_at_all() {
    let run = |config: Value, changes: Value| {
        let mut source = argocd_secret("https://one", &config);
        machinery::patch::merge_patch(&mut source, &changes);
        explain(ARGOCD_FILE, source, &[])
    };
    let restricted = || json!({"stringData": {"namespaces": "shop"}});
    let config = json!({
        "proxyUrl": "http://proxy", "bearerToken": "",
        "tlsClientConfig": {"insecure": true, "serverName": "api", "caData": "", "certData": "Y3J0", "keyData": "a2V5"},
    });
    let endpoint = json!({"server": "https://one", "proxy-url": "http://proxy", "insecure-skip-tls-verify": true, "tls-server-name": "api"});
    for (changes, mut expected) in [
        (json!({}), json!({"token": "issued-by-the-cluster"})),
        (
            restricted(),
            json!({"client-certificate-data": "Y3J0", "client-key-data": "a2V5"}),
        ),
    ] {
        machinery::patch::merge_patch(&mut expected, &endpoint);
        assert_eq!(connection(&run(config.clone(), changes)), expected);
    }

    let token = || json!({"bearerToken": "private"});
    let exec = || json!({"bearerToken": "private", "execProviderConfig": {"command": "private"}});
    for (config, changes, reason) in [
        (exec(), json!({}), "are not supported"),
        (exec(), restricted(), "are not supported"),
        (
            json!({"username": "a", "password": "private"}),
            restricted(),
            "needs a server, and",
        ),
        (
            json!({"tlsClientConfig": {"certData": "private"}}),
            json!({}),
            "needs a server, and",
        ),
        (token(), json!({"stringData": null}), "needs a server, and"),
        (
            token(),
            json!({"stringData": {"config": "private"}}),
            "invalid JSON",
        ),
        (
            json!({}),
            json!({"stringData": {"server": "https://kubernetes.default.svc"}}),
            "Not selected",
        ),
        (
            token(),
            json!({"metadata": {"namespace": "tenant"}}),
            "Not selected",
        ),
        (token(), json!({"metadata": {"labels": null}}), "Not selected"),
        (
            token(),
            json!({"metadata": {"labels": {"argocd.argoproj.io/secret-type": "repository"}}}),
            "Not selected",
        ),
    ] {
        let text = run(config, changes).text;
        assert!(text.contains(reason) && !text.contains("private"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn clusternet_members_are_imported_once_ready() {
    let fixture = start(testplane::paused_env(), &[MANAGED_CLUSTERS], CLUSTERNET_FILE).await;
    let data = json!({"token": "tok", "ca.crt": "ca", "apiserver-advertise-url": "https://a:6443"});
    fixture.add_secret("child-cluster-deployer", data).await;
    fixture
        .create(
            &MANAGED_CLUSTERS,
            Some("default"),
            &json!({"metadata": {"name": "a"}}),
        )
        .await;
    fixture.await_lifecycle_condition("clusternet-a", WAITING).await;
    fixture
        .patch(
            &MANAGED_CLUSTERS,
            Some("default"),
            "a",
            &json!({"status": {"readyz": true}}),
        )
        .await;
    let cluster = fixture
        .await_cluster_field("clusternet-a", "apiserver", "https://a:6443")
        .await;
    assert_eq!(
        [&cluster["spec"]["tokenData"], &cluster["spec"]["caData"]],
        ["dG9r", "Y2E="]
    );
}
